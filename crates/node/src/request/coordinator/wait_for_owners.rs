//! Writes whose clients wait until all owners hold them.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use quorate_quorum::{Failure, Round};
use quorate_record::{Key, NodeId};

use super::{Coordinator, Report};
use crate::{
    PeerRequest, PeerResponse, PutOutcome, Reply, WriteReply,
    context::{
        Context,
        routing::{Timer, Waiter},
    },
};

/// How often missing owners are polled. They may receive the record from a hint or an exchange.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// The timeout of such a poll.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A write that has met its quorum, and whose client waits for the remaining owners.
#[derive(Debug)]
pub(super) struct OwnersWait {
    request: u64,
    key: Key,
    written: WriteReply,
    deadline: Instant,
    asked: BTreeSet<NodeId>,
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
        // The write releases its admission slot, but still counts as open.
        self.reports.push_back(Report::Left);
        let wait = OwnersWait { request, key, written, deadline, asked: BTreeSet::new() };
        self.owners_waits.insert(id, wait);
        cx.set_timer(deadline.min(cx.now.instant + POLL_EVERY), Timer::WaitForOwners(id));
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
        // A recovering owner holds what it reports, too.
        let outcome = outcome.as_ref().map(PeerResponse::counted);
        if matches!(outcome, Ok(PeerResponse::Version(held)) if *held >= Some(wait.written.receipt.version))
        {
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
        cx.set_timer(wait.deadline.min(now + POLL_EVERY), Timer::WaitForOwners(id));
    }

    /// Stops waiting for nodes that no longer own the key.
    pub(super) fn relocate_owners_wait(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        wait.asked.clear();
        wait.written.receipt.lacking.retain(|owner| cx.owns(*owner, &wait.key));
        if wait.written.receipt.lacking.is_empty() {
            self.end_wait(id, cx);
        }
    }

    fn owner_holds_it(&mut self, id: u64, owner: NodeId, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        wait.written.receipt.lacking.retain(|lacking| *lacking != owner);
        if wait.written.receipt.lacking.is_empty() {
            self.end_wait(id, cx);
        }
    }

    /// Replies to the client. The timer may stay set: it does nothing when it fires.
    fn end_wait(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(OwnersWait { request, written, .. }) = self.owners_waits.remove(&id) {
            cx.reply(request, Reply::Written(written));
        }
    }
}
