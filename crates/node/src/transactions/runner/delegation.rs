//! Sends the contended transactions of this node's clients to one node, the *delegate*, where they share attempts
//! (`docs/design/transactions.md`).
//!
//! The delegate commits a transaction only with this node's permission. Before that, this node can simply take it back. Afterward it
//! has the reply, and the journal of the attempt decides whether that counts.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use quorate_planted::{buggify, planted};
use quorate_quorum::{Outcome, PutError, Quorum, internal::CommitOutcome};
use quorate_record::{Key, NodeId, Record, Timestamp, Version, internal::Lock};

use super::{Purpose, Runner, stuck_locks::is_stuck};
use crate::{
    PeerRequest, PeerResponse, Reply, RequestFailure,
    api::{
        delegation::{Body, CommitProposal, Delegation, DelegationOutcome, MAX_DELEGATED_KEYS},
        memory::Sender,
        step::{Step, StepOutcome, StepReply, StepResult, journal_of},
    },
    context::{Context, memory::Share, waiters::TransactionsCall},
    request::{report::Report, steps::OpenStep},
    rounds::forwarder::{Preference, usual_rtt},
    timing::{PATIENCE_DIVISOR, TAKEOVER_PATIENCE},
    transactions::member::{Place, failure_reply},
};

/// The delegate is the preferred coordinator of this key, so that all nodes usually agree on it.
const DELEGATE_KEY: &str = "delegate";
/// How often a transaction is delegated before it stays on its own node.
const MAX_DELEGATIONS: u8 = 3;

/// A transaction that is at the delegate, or whose outcome there is being recovered.
#[derive(Debug)]
pub(super) struct Delegated {
    request: u64,
    to: NodeId,
    sent: Instant,
    /// The call that waits for the delegate; `None` during a recovery.
    call: Option<u64>,
    /// The commit that this node has allowed.
    allowed: Option<CommitProposal>,
    /// The number of open steps of a recovery that has found the commit.
    open_steps: usize,
}

impl Delegated {
    pub(super) const fn may_commit(&self) -> bool {
        self.allowed.is_some()
    }

    pub(super) fn open_since(&self) -> Option<Instant> {
        self.allowed.as_ref().map(|_| self.sent)
    }
}

/// After this time, an attempt is waiting for something other than the network.
pub(super) fn slow_after(cx: &Context<'_>) -> Duration {
    (cx.requests.timeout / PATIENCE_DIVISOR)
        .max(TAKEOVER_PATIENCE + 3 * cx.distances.to_majority(cx.id))
}

/// Noticing contention.
impl Runner {
    /// Reads a key for which an attempt has waited long, to find out whether another node has its lock.
    pub(super) fn look_for_competitor(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(running) = self.running.get(&id) else { return };
        if !running.is_inspecting
            && running.began + slow_after(cx) <= cx.now.instant
            && (running.requests.iter().any(|it| self.may_delegate(*it, cx))
                || self.has_lacked_replicas(id))
            && let Some(key) = running.keys.keys().find(|it| running.machine.waits_for(it))
        {
            self.steps.send(key.clone(), Step::Read, Purpose::Inspect(id), cx);
            self.running.get_mut(&id).expect("it is running").is_inspecting = true;
        }
    }

    pub(super) fn inspection_ended(
        &mut self,
        id: u64,
        key: &Key,
        outcome: StepOutcome,
        cx: &mut Context<'_>,
    ) {
        if let Some(running) = self.running.get_mut(&id) {
            running.is_inspecting = false;
        }
        let Ok(StepReply::Found(Some(record))) = outcome else { return };
        let Some(Lock { holder, .. }) = record.lock() else { return };
        if is_stuck(holder, cx) {
            return self.reject_behind_lock(id, key, holder, cx);
        }
        if holder.journal.node == cx.id {
            return;
        }
        if self.running.contains_key(&id) {
            self.note_conflict(id);
        }
        self.contended.insert(quorate_ring::token(key.as_bytes()), cx);
        self.schedule_review(cx);
        let running = self.running.get(&id).filter(|it| it.machine.lock(key).is_none());
        // The transactions that wait for its other keys would stay here, and compete with the delegate.
        for key in running.iter().flat_map(|it| it.keys.keys()).take(MAX_DELEGATED_KEYS) {
            self.contended.insert(quorate_ring::token(key.as_bytes()), cx);
        }
        // An attempt that goes on for other members keeps its locks, so those that left would wait for it at the delegate.
        let running = running.filter(|it| it.requests.iter().all(|it| self.may_delegate(*it, cx)));
        let requests = running.iter().flat_map(|it| it.requests.iter().copied());
        for request in requests.chain(self.waiting.requests()).collect::<Vec<_>>() {
            self.try_to_delegate(request, cx);
        }
        self.members_left(id, cx);
    }
}

/// Sending transactions, and getting them back.
impl Runner {
    fn may_delegate(&self, request: u64, cx: &Context<'_>) -> bool {
        let member = &self.members[&request];
        self.delegate.is_some_and(|it| cx.peers.is_up(it))
            && member.delegations < MAX_DELEGATIONS
            && member.keys.len() <= MAX_DELEGATED_KEYS
            && member.program.can_be_delegated()
            && !self.remote.contains_key(&request)
            && cx.memory.held_bytes((Share::Values, request)).is_none()
    }

    /// Sends a transaction to the delegate if one of its keys is contended. The caller removes it from its attempt.
    pub(super) fn try_to_delegate(&mut self, request: u64, cx: &mut Context<'_>) {
        let is_contended = !self.contended.is_empty()
            && self.members[&request].keys.keys().any(|key| self.contended.contains(key));
        let is_wanted = is_contended || buggify!(LooksContended);
        let Some(to) = self.delegate.filter(|_| is_wanted && self.may_delegate(request, cx)) else {
            return;
        };
        let member = self.members.get_mut(&request).expect("it is open");
        let id = self.seed.wrapping_add(cx.fresh_id());
        let sent = cx.now.instant;
        self.waiting.remove(request, member);
        member.place = Place::Delegated { id };
        member.has_conflict = true;
        member.delegations += 1;
        let time_left = member.deadline.saturating_duration_since(sent);
        let token = Sender::of(request).token();
        let body = member.program.body.clone();
        // A proposal that arrives after the deadline would abort the attempt for all its transactions.
        let timeout = time_left.saturating_sub(usual_rtt(to, cx) + time_left / 64);
        let delegation = Box::new(Delegation { id, token, timeout, age: member.age, body });
        let call = Some(cx.call(
            time_left,
            to,
            PeerRequest::Delegate(delegation),
            TransactionsCall::Delegation { id },
        ));
        self.delegated
            .insert(id, Delegated { request, to, sent, call, allowed: None, open_steps: 0 });
        self.counters.delegated += 1;
    }

    /// Allows the first proposal for a transaction that is still at the delegate. Returns whether this is that one.
    pub(crate) fn allow_commit(&mut self, proposal: CommitProposal) -> bool {
        let delegated = self.delegated.get_mut(&proposal.id).filter(|it| it.allowed.is_none());
        delegated.map(|it| it.allowed = Some(proposal)).is_some()
    }

    pub(crate) fn delegate_responded(
        &mut self,
        id: u64,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        let Some(Delegated { request, allowed, .. }) = self.delegated.get(&id) else { return };
        let Some(PeerResponse::Delegated(end)) = response else {
            if response.is_some() {
                self.members.get_mut(request).expect("it is open").delegations = MAX_DELEGATIONS;
            }
            return self.take_back(id, cx);
        };
        end.shared.into_iter().for_each(|token| self.contended.insert(token, cx));
        match (end.outcome, allowed) {
            (DelegationOutcome::Unchanged(result), None) => self.end(*request, result.into(), cx),
            (DelegationOutcome::Committed(holder), Some(it)) if it.holder == holder => {
                self.end(*request, it.result.clone().into(), cx);
            }
            (DelegationOutcome::Aborted(holder), Some(it)) if it.holder == holder => {
                self.restart(id, cx)
            }
            _ => self.take_back(id, cx),
        }
    }

    /// The delegates that are late, and the owners for which the transactions of peers have waited long.
    pub(crate) fn peers_to_probe(&self, cx: &Context<'_>) -> BTreeSet<NodeId> {
        let late =
            self.delegated.values().filter(|it| it.sent + TAKEOVER_PATIENCE <= cx.now.instant);
        let keys = self.keys_that_delay_peers(cx);
        let owners = keys.iter().flat_map(|key| cx.ring.owners_of_key(key.as_bytes())).copied();
        late.map(|it| it.to)
            .chain(owners)
            .filter(|it| *it != cx.id && !cx.is_marked_down(*it))
            .collect()
    }

    /// Chooses the delegate, and takes transactions back from one that is unresponsive.
    pub(super) fn review_delegations(&mut self, preference: &Preference, cx: &mut Context<'_>) {
        self.contended.expire(cx.now.instant);
        let key = Key::new(DELEGATE_KEY).expect("it is short");
        self.delegate = Some(preference.best_connected(&key, cx)).filter(|it| *it != cx.id);
        let lost = self
            .delegated
            .iter()
            .filter(|(_, it)| it.call.is_some() && preference.is_unresponsive(it.to));
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.withdraw(id, cx);
            self.take_back(id, cx);
        }
        for peer in preference.unresponsive() {
            self.reports.push(Report::Unresponsive { peer });
        }
    }

    /// Asks the delegate to drop a transaction. If it is only slow, the rejected proposal would abort the attempt for all others.
    pub(super) fn withdraw(&self, id: u64, cx: &mut Context<'_>) {
        let Some(it) = self.delegated.get(&id).filter(|it| it.allowed.is_none()) else { return };
        let timeout = Duration::ZERO;
        let body = Body::Items(Vec::new());
        let withdrawal = Box::new(Delegation { id, token: 0, timeout, age: Timestamp::ZERO, body });
        let request = PeerRequest::Delegate(withdrawal);
        let waiter = TransactionsCall::Delegation { id };
        cx.call_within(cx.requests.timeout, it.to, request, waiter);
    }

    fn take_back(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(delegated) = self.delegated.get_mut(&id) else { return };
        let Some(CommitProposal { holder, .. }) = delegated.allowed else {
            return self.restart(id, cx);
        };
        planted!(AllowedCommitRepeated, return self.restart(id, cx));
        delegated.call.take().into_iter().for_each(|call| cx.drop_call(call));
        // This names no real lock, so it returns no write.
        let key = holder.journal.key();
        let lock = Lock { version: Version::buried(Timestamp::ZERO), holder };
        self.steps.send(key.clone(), Step::Close { key, lock }, Purpose::Recover(id), cx);
    }

    /// Runs a transaction again that cannot take effect at its delegate any more.
    fn restart(&mut self, id: u64, cx: &mut Context<'_>) {
        let request = self.delegated[&id].request;
        self.forget_delegation(id, cx);
        self.wait(request, cx);
        self.dispatch(cx);
    }

    /// Returns the place that tells whether the transaction may have taken effect.
    pub(super) fn forget_delegation(&mut self, id: u64, cx: &mut Context<'_>) -> Place {
        let Delegated { call, allowed, open_steps, .. } =
            self.delegated.remove(&id).expect("it is delegated");
        call.into_iter().for_each(|call| cx.drop_call(call));
        match allowed.map(|it| it.result.into()) {
            None => Place::Delegated { id },
            Some(reply) if open_steps > 0 => Place::Committed(reply),
            Some(reply) => Place::Committing { reply, has_written: true },
        }
    }
}

/// Recovery: closing the journal, reading it, and carrying the writes to their keys.
impl Runner {
    pub(super) fn recovery_step_ended(
        &mut self,
        id: u64,
        step: OpenStep<Purpose>,
        outcome: StepOutcome,
        cx: &mut Context<'_>,
    ) {
        let Some(&Delegated { request, allowed: Some(CommitProposal { holder, .. }), .. }) =
            self.delegated.get(&id)
        else {
            return;
        };
        match outcome {
            Ok(StepReply::Applied(StepResult::Journal(journal))) => {
                match journal.outcome_of_proposal(holder.attempt) {
                    CommitOutcome::Aborted => self.restart(id, cx),
                    CommitOutcome::Committed => {
                        self.delegated.get_mut(&id).expect("it is delegated").open_steps = 1;
                        self.steps.send(step.key, Step::Read, step.purpose, cx);
                    }
                    CommitOutcome::Unknown => self.end(request, lost_result(cx), cx),
                }
            }
            Ok(StepReply::Found(journal)) => self.finish_writes(id, journal.as_ref(), cx),
            Ok(StepReply::Applied(_)) => self.finish_writes(id, None, cx),
            Err(failure) => {
                self.members.get_mut(&request).expect("it is open").failure = Some(failure);
                self.repeat(step, cx);
            }
        }
    }

    /// Counts a step, and sends the unlocks for the `journal` if it has read that. Replies after the last step.
    fn finish_writes(&mut self, id: u64, journal: Option<&Record>, cx: &mut Context<'_>) {
        let Some(Delegated { request, allowed: Some(allowed), open_steps, .. }) =
            self.delegated.get_mut(&id)
        else {
            return;
        };
        let journal =
            journal.and_then(journal_of).filter(|it| it.committed == allowed.holder.attempt);
        let journal = journal.unwrap_or_default();
        for write in journal.writes.into_iter().filter(|it| allowed.keys.contains(&it.key)) {
            let (key, unlock) = write.into_unlock(journal.greatest);
            self.steps.send(key, unlock, Purpose::Recover(id), cx);
            *open_steps += 1;
        }
        *open_steps -= 1;
        if *open_steps == 0 {
            let request = *request;
            let reply = allowed.result.clone().into();
            self.end(request, reply, cx);
        }
    }
}

/// The reply if the delegate has restarted and reused its journal before this node could read it.
fn lost_result(cx: &Context<'_>) -> Reply {
    let needed = Quorum::majority(cx.ring.owners());
    let outcome = Outcome::Indeterminate;
    let error = PutError::TooFewReplicas { needed, acked: needed, outcome };
    failure_reply(RequestFailure::new(error, None, false), outcome)
}
