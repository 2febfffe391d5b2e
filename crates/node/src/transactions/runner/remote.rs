//! This node as the [delegate](super::delegation): runs the transactions of peers together with its own.
//!
//! It declines a transaction at the first sign of trouble. Only the client's node reserves memory for it, and reports errors.

use std::collections::BTreeSet;

use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, internal::LockHolder};

use super::{Purpose, Runner, delegation::slow_after};
use crate::{
    PeerRequest, PeerResponse, Reply,
    api::{
        delegation::{
            CommitProposal, Delegation, DelegationEnd, DelegationOutcome, MAX_DELEGATED_KEYS,
            TransactionResult,
        },
        memory::Sender,
        step::Step,
    },
    context::{Context, routing::Origin, waiters::TransactionsCall},
    request::{TimeoutScale, program::Program},
    rounds::forwarder::{Preference, usual_rtt},
    timing::TAKEOVER_PATIENCE,
    transactions::{journals::Choice, member::Place, pass::Run},
};

/// The number of peers' transactions that a node runs at once.
const MAX_REMOTE_MEMBERS: usize = 1_024;

/// The sender of a transaction that a peer has delegated.
#[derive(Debug)]
pub(super) struct Remote {
    origin: Origin,
    node: NodeId,
    /// The id of its [`Delegation`].
    id: u64,
    script_bytes: usize,
    /// See [`DelegationEnd::shared`].
    shared: Vec<u64>,
    /// The attempt whose commit has been proposed to the sender. No other attempt may run the transaction.
    proposed: Option<LockHolder>,
}

impl Remote {
    fn respond(self, outcome: Option<DelegationOutcome>, cx: &mut Context<'_>) {
        let end = outcome.map(|outcome| Box::new(DelegationEnd { outcome, shared: self.shared }));
        cx.respond(self.origin, end.map_or(PeerResponse::Declined, PeerResponse::Delegated));
    }

    pub(super) fn reply(self, reply: &Reply, cx: &mut Context<'_>) {
        let outcome = TransactionResult::of(reply).map(|result| {
            self.proposed.map_or(DelegationOutcome::Unchanged(result), DelegationOutcome::Committed)
        });
        self.respond(outcome, cx);
    }
}

impl Runner {
    pub(crate) fn start_remote(
        &mut self,
        origin: Origin,
        delegation: Delegation,
        cx: &mut Context<'_>,
    ) {
        let Delegation { id, token, timeout, age, body } = delegation;
        if timeout.is_zero() {
            self.drop_withdrawn(origin, id, cx);
            return cx.respond(origin, PeerResponse::Declined);
        }
        let script_bytes = body.script_bytes();
        let program = Program::new(body);
        let held_bytes = || self.remote.values().map(|it| it.script_bytes).sum::<usize>();
        let can_run = cx.epoch.is_member
            && self.remote.len() < MAX_REMOTE_MEMBERS
            && (script_bytes == 0
                || held_bytes() + script_bytes <= cx.memory.plan.remote_script_bytes)
            && (cx.requests.runs_scripts || !program.has_script())
            && program.declared_keys().all(|key| cx.large_bytes(key) == 0);
        let (Origin::Peer { node, .. }, true) = (origin, can_run) else {
            return cx.respond(origin, PeerResponse::Declined);
        };
        let shared = program.declared_keys().filter(|key| self.is_used_beside(node, key));
        let shared = shared.map(|key| quorate_ring::token(key.as_bytes())).collect();
        let request = Sender::inside_node(token).id(cx.fresh_id());
        self.remote
            .insert(request, Remote { origin, node, id, script_bytes, shared, proposed: None });
        let member = self.add_member(request, program, timeout, TimeoutScale::FIXED, cx);
        // Its sender has found that it needs locks.
        if !member.needs_locks() {
            member.contended = member.keys.keys().cloned().collect();
        }
        member.age = age;
        self.wait(request, cx);
        self.start_attempt(age, cx);
        if let Choice::Take { number, key } = self.journals.take_spare(cx) {
            self.steps.send(key, Step::Take, Purpose::Take(number), cx);
        }
    }

    fn drop_withdrawn(&mut self, origin: Origin, id: u64, cx: &mut Context<'_>) {
        let Origin::Peer { node, .. } = origin else { return };
        if let Some((&request, _)) =
            self.remote.iter().find(|(_, it)| (it.node, it.id) == (node, id))
        {
            self.decline(request, cx);
        }
    }

    /// Whether a transaction of another node than `node` uses a key.
    fn is_used_beside(&self, node: NodeId, key: &Key) -> bool {
        self.members.iter().any(|(request, member)| {
            member.keys.contains_key(key)
                && self.remote.get(request).is_none_or(|it| it.node != node)
        })
    }

    pub(crate) fn has_remote_members(&self) -> bool {
        !self.remote.is_empty()
    }

    /// Gives a transaction back if it is that of a peer. Returns whether it is.
    pub(super) fn decline(&mut self, request: u64, cx: &mut Context<'_>) -> bool {
        let Some(remote) = self.remote.remove(&request) else { return false };
        remote.respond(None, cx);
        let member = self.remove(request, cx).expect("it is open");
        self.leave_place(&member.place, cx);
        true
    }

    /// Declines the transactions of a run whose commit cannot be proposed. Returns whether there were any.
    pub(super) fn decline_unproposable(&mut self, run: &Run, cx: &mut Context<'_>) -> bool {
        let mut has_declined = false;
        for result in run.results.iter().filter(|it| it.has_written) {
            if let Some(remote) = self.remote.get(&result.request)
                && (cx.is_marked_down(remote.node)
                    || result.write_bytes > crate::MAX_TRANSACTION_BYTES
                    || result.used.len() > MAX_DELEGATED_KEYS
                    || TransactionResult::of(&result.reply).is_none())
            {
                has_declined |= self.decline(result.request, cx);
            }
        }
        has_declined
    }

    /// Asks the senders of an attempt's transactions for permission to commit. Returns the number of proposals.
    pub(super) fn propose_commit(&mut self, attempt: u64, cx: &mut Context<'_>) -> usize {
        let finishing = &self.finishing[&attempt];
        let mut count = 0;
        for request in &finishing.requests {
            if let Some(remote) = self.remote.get_mut(request)
                && let member = &self.members[request]
                && let Place::Committing { reply, has_written: true } = &member.place
            {
                let proposal = CommitProposal {
                    id: remote.id,
                    holder: *remote.proposed.insert(finishing.holder),
                    keys: member.keys.keys().cloned().collect(),
                    result: TransactionResult::of(reply).expect("it was not declined"),
                };
                let within = slow_after(cx).max(TAKEOVER_PATIENCE + 2 * usual_rtt(remote.node, cx));
                let body = PeerRequest::ProposeCommit(Box::new(proposal));
                cx.call_within(
                    within,
                    remote.node,
                    body,
                    TransactionsCall::CommitProposal { attempt },
                );
                count += 1;
            }
        }
        count
    }

    /// Queues a transaction whose attempt was aborted, or returns it to a sender that may have allowed that attempt.
    pub(super) fn retry_after_abort(&mut self, request: u64, cx: &mut Context<'_>) {
        let Some(holder) = self.remote.get(&request).and_then(|it| it.proposed) else {
            return self.wait(request, cx);
        };
        self.remove(request, cx);
        let remote = self.remote.remove(&request).expect("it has a proposal");
        remote.respond(Some(DelegationOutcome::Aborted(holder)), cx);
    }

    /// The keys and journals of the attempts, once a peer's transaction has waited long.
    pub(super) fn keys_that_delay_peers(&self, cx: &Context<'_>) -> BTreeSet<Key> {
        let mut late = self
            .remote
            .iter()
            .filter(|(request, _)| self.members[request].arrived + slow_after(cx) <= cx.now.instant)
            .peekable();
        if late.peek().is_none() {
            return BTreeSet::new();
        }
        let keys = late.flat_map(|(request, _)| self.members[request].keys.keys());
        keys.chain(self.journals.active_keys()).cloned().collect()
    }

    /// Declines the transactions that this node may be unable to finish. Their senders cannot tell, because it still responds to them.
    pub(super) fn review_remote_members(&mut self, preference: &Preference, cx: &mut Context<'_>) {
        let works = |it: &&NodeId| !cx.is_marked_down(**it) && !preference.is_unresponsive(**it);
        let is_cut_off = self.keys_that_delay_peers(cx).iter().any(|key| {
            cx.ring.owners_of_key(key.as_bytes()).filter(works).count()
                < Quorum::majority(cx.ring.owners())
        });
        let has_failed = |request: &u64| {
            self.members[request].failure.as_ref().is_some_and(|it| !it.is_contended())
        };
        let stuck = self.remote.keys().copied().filter(|it| is_cut_off || has_failed(it));
        for request in stuck.collect::<Vec<_>>() {
            self.decline(request, cx);
        }
    }
}
