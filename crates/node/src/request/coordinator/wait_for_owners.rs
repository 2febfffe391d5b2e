//! Writes that have taken effect, and whose clients wait until further owners hold them.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use quorate_quorum::{Failure, Outcome, PutError, Quorum, Round};
use quorate_record::{Key, NodeId};

use super::{Coordinator, Report, participants};
use crate::{
    PeerRequest, PeerResponse, PutOutcome, Reply, RequestFailure, WriteReply,
    context::{
        Context,
        quorums::Resize,
        routing::{Timer, Waiter},
    },
    request::KeyRequest,
};

/// How often missing owners are polled. They may receive the record from a hint or an exchange.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// After a round, the record is already on its way. The interval then starts at this, and doubles.
const FIRST_POLL_AFTER_ROUND: Duration = Duration::from_millis(1);
/// The timeout of such a poll.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The owners that an atomic write needs beyond a majority.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExtraOwners {
    /// The write fails without this quorum.
    pub(super) quorum: Quorum,
    /// Whether the client waits for the remaining owners too, until its deadline.
    pub(super) waits_for_all: bool,
}

impl ExtraOwners {
    /// Returns `None` if a majority is enough.
    pub(super) fn new(quorum: Quorum, waits_for_all: bool) -> Option<Self> {
        (waits_for_all || quorum.w() > Quorum::majority(quorum.n()))
            .then_some(Self { quorum, waits_for_all })
    }

    pub(super) fn of(body: &KeyRequest) -> Option<Self> {
        Self::new(body.quorum, body.wait_for_owners)
    }

    pub(super) fn are_reachable(self, key: &Key, cx: &Context<'_>) -> bool {
        participants(key, self.quorum, true, cx).has_write_quorum(|it| !cx.is_marked_down(*it))
    }
}

/// A write whose client waits for further owners.
#[derive(Debug)]
pub(super) struct OwnersWait {
    request: u64,
    key: Key,
    written: WriteReply,
    deadline: Instant,
    asked: BTreeSet<NodeId>,
    poll_after: Duration,
    /// The quorum that the acks in the receipt have not reached yet.
    unmet: Option<Quorum>,
    waits_for_all: bool,
}

impl OwnersWait {
    fn new(request: u64, key: Key, written: WriteReply, deadline: Instant) -> Self {
        let (asked, poll_after) = (BTreeSet::new(), POLL_EVERY);
        Self {
            request,
            key,
            written,
            deadline,
            asked,
            poll_after,
            unmet: None,
            waits_for_all: true,
        }
    }

    /// Discards the ack of an owner that may have lost its data.
    pub(super) fn void(&mut self, owner: NodeId) {
        let receipt = &mut self.written.receipt;
        if self.unmet.is_some() && receipt.acks.contains(&owner) {
            receipt.acks.retain(|it| *it != owner);
            receipt.lacking.push(owner);
        }
    }

    /// Makes the write need `quorum` among the current owners.
    fn require(&mut self, quorum: Quorum, cx: &Context<'_>) {
        let (owners, receipt) =
            (participants(&self.key, quorum, true, cx), &mut self.written.receipt);
        receipt.acks.retain(|ack| owners.iter().any(|it| it == ack));
        receipt.lacking = owners.iter().copied().filter(|it| !receipt.acks.contains(it)).collect();
        (receipt.w, receipt.n) = owners.write_quorum();
        self.written.changing_owners = cx.changing_owners(&self.key);
        self.unmet = Some(quorum);
    }

    fn into_reply(self) -> Reply {
        if self.unmet.is_none() {
            return Reply::Written(self.written);
        }
        let receipt = self.written.receipt;
        let (needed, acked, outcome) = (receipt.w, receipt.acks.len(), Outcome::Indeterminate);
        let error = match receipt.lacking.is_empty() {
            true => PutError::TooFewReplicas { needed, acked, outcome },
            false => PutError::TimedOut { needed, acked, outcome },
        };
        let failure = RequestFailure::new(error, None, false);
        Reply::WriteFailed { failure, version: None, is_conditional: false }
    }
}

impl Coordinator {
    /// Delays the reply until all owners hold the record, or until the deadline. The receipt lists the owners that still lack it.
    pub(super) fn wait_for_owners(
        &mut self,
        id: u64,
        request: u64,
        key: Key,
        written: WriteReply,
        deadline: Instant,
        cx: &mut Context<'_>,
    ) {
        self.begin_wait(id, OwnersWait::new(request, key, written, deadline), cx);
    }

    /// Delays the reply to an atomic write that a round has stored on a majority.
    pub(super) fn wait_after_round(
        &mut self,
        request: u64,
        key: Key,
        written: WriteReply,
        extra: ExtraOwners,
        deadline: Instant,
        cx: &mut Context<'_>,
    ) {
        let mut wait = OwnersWait {
            poll_after: FIRST_POLL_AFTER_ROUND,
            waits_for_all: extra.waits_for_all,
            ..OwnersWait::new(request, key, written, deadline)
        };
        wait.require(extra.quorum, cx);
        self.begin_wait(cx.fresh_id(), wait, cx);
    }

    fn begin_wait(&mut self, id: u64, wait: OwnersWait, cx: &mut Context<'_>) {
        // The write releases its admission slot, but still counts as open.
        self.reports.push_back(Report::Left);
        cx.set_timer(wait.deadline.min(cx.now.instant + wait.poll_after), Timer::WaitForOwners(id));
        self.owners_waits.insert(id, wait);
        self.end_wait_if_complete(id, cx);
    }

    /// Handles a late response to the write itself.
    pub(super) fn owner_responded(
        &mut self,
        id: u64,
        from: NodeId,
        round: Round,
        outcome: &Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(wait) = self.owners_waits.get(&id) else { return };
        let holds = match outcome.as_ref().map(PeerResponse::counted) {
            Ok(PeerResponse::Put(PutOutcome::Stored)) => round == wait.written.receipt.round,
            Ok(PeerResponse::Put(PutOutcome::Superseded(by))) => {
                *by >= wait.written.receipt.version
            }
            _ => false,
        };
        if holds {
            self.owner_holds_it(id, from, cx);
        }
    }

    /// Handles an owner's response to a poll for its version.
    pub(crate) fn owner_version_received(
        &mut self,
        id: u64,
        from: NodeId,
        outcome: &Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        wait.asked.remove(&from);
        // A recovering owner holds what it reports, too, but does not count toward a quorum.
        let is_voting = matches!(outcome, Ok(PeerResponse::Version(_)));
        let outcome = outcome.as_ref().map(PeerResponse::counted);
        if matches!(outcome, Ok(PeerResponse::Version(held)) if *held >= Some(wait.written.receipt.version))
        {
            let receipt = &mut wait.written.receipt;
            if wait.unmet.is_some() && is_voting && receipt.lacking.contains(&from) {
                receipt.acks.push(from);
            }
            self.owner_holds_it(id, from, cx);
        }
    }

    pub(crate) fn owners_timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        let now = cx.now.instant;
        if now >= wait.deadline {
            return self.end_wait(id, cx);
        }
        let unasked =
            wait.written.receipt.lacking.iter().filter(|owner| !wait.asked.contains(owner));
        for owner in unasked.copied().collect::<Vec<_>>() {
            if cx.is_down(owner) {
                continue;
            }
            wait.asked.insert(owner);
            let body = PeerRequest::Version { key: wait.key.clone() };
            cx.call_within(RESPONSE_TIMEOUT, owner, body, Waiter::WaitForOwners { id });
        }
        wait.poll_after = POLL_EVERY.min(2 * wait.poll_after);
        cx.set_timer(wait.deadline.min(now + wait.poll_after), Timer::WaitForOwners(id));
    }

    /// Stops waiting for nodes that no longer own the key.
    pub(super) fn relocate_owners_wait(&mut self, id: u64, resize: Resize, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        wait.asked.clear();
        match wait.unmet {
            Some(quorum) => wait.require(resize.quorum(quorum), cx),
            None => wait.written.receipt.lacking.retain(|owner| cx.owns(*owner, &wait.key)),
        }
        self.end_wait_if_complete(id, cx);
    }

    fn owner_holds_it(&mut self, id: u64, owner: NodeId, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        wait.written.receipt.lacking.retain(|lacking| *lacking != owner);
        self.end_wait_if_complete(id, cx);
    }

    fn end_wait_if_complete(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        let receipt = &wait.written.receipt;
        wait.unmet.take_if(|quorum| {
            participants(&wait.key, *quorum, true, cx)
                .has_write_quorum(|it| receipt.acks.contains(it))
        });
        if receipt.lacking.is_empty() || (wait.unmet.is_none() && !wait.waits_for_all) {
            self.end_wait(id, cx);
        }
    }

    /// Replies to the client. The timer may stay set: it does nothing when it fires.
    fn end_wait(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(wait) = self.owners_waits.remove(&id) {
            cx.reply(wait.request, wait.into_reply());
        }
    }
}
