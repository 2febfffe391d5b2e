//! Notices that a round, or the read of a locked key, gets no responses from a majority, and returns the operations that other nodes may be able to finish.
//!
//! Their senders cannot tell: this node still responds to their pings, and the failure detector needs longer than a timeout.

use std::time::{Duration, Instant};

use quorate_record::{Key, NodeId};

use super::{Proposer, memory::reserved_value_bytes, swap::RunningSwap};
use crate::{
    api::step::Step,
    context::{Context, ids::sorted, waiters::RoundsTimer},
    request::participants::{majorities, participants},
    rounds::{
        forwarder::usual_rtt,
        pending::{PendingOperation, cut_off},
    },
    timing::{PATIENCE_DIVISOR, TAKEOVER_PATIENCE},
};

/// A slow link or disk moves this much in a millisecond.
const BYTES_PER_MS: u64 = 8 << 10;

impl Proposer {
    pub(super) fn watch_round_of(&mut self, pending: &PendingOperation, cx: &mut Context<'_>) {
        if !self.is_checking_rounds && delays_peer(pending) {
            self.schedule_round_check(cx);
        }
    }

    fn schedule_round_check(&mut self, cx: &mut Context<'_>) {
        self.is_checking_rounds = true;
        cx.set_timer(cx.now.instant + TAKEOVER_PATIENCE, RoundsTimer::CheckRounds);
    }

    /// `read_sent` tells when the open read of a locked key was sent. Such a key has no round.
    pub(crate) fn check_rounds(
        &mut self,
        read_sent: impl Fn(&Key) -> Option<Instant>,
        cx: &mut Context<'_>,
    ) {
        let stuck = self.swaps.iter().filter(|(id, it)| it.is_cut_off(**id, cx));
        let behind_rounds = stuck.flat_map(|(_, swapping)| {
            let members = swapping.round().into_iter().flat_map(|it| self.queues.open(&it.members));
            // Only this round knows whether the others have taken effect.
            let repeatable = members.filter(|(_, it)| it.operation.is_repeatable());
            repeatable.chain(self.queues.waiting_for(&swapping.key))
        });
        let is_unreadable =
            |key: &&Key| read_sent(key).is_some_and(|at| is_read_cut_off(key, at, cx));
        let unreadable = self.blocked.keys().filter(is_unreadable);
        let returned = behind_rounds.chain(unreadable.flat_map(|key| self.queues.waiting_for(key)));
        let returned: Vec<u64> =
            returned.filter(|(_, it)| delays_peer(it)).map(|(id, _)| id).collect();
        for id in sorted(returned.iter()) {
            let Some(pending) = self.queues.get(id) else { continue };
            match pending.operation.step().filter(|_| !pending.is_from_peer()).cloned() {
                // No other node would take this step, so it keeps its chance.
                Some(Step::Close { lock, .. }) => self.journal_unreachable(lock.holder, cx),
                _ => self.end(id, Ok(cut_off(cx)), cx),
            }
        }
        self.is_checking_rounds = false;
        if self.operations().any(delays_peer) {
            self.schedule_round_check(cx);
        }
    }
}

impl RunningSwap {
    fn is_cut_off(&self, id: u64, cx: &Context<'_>) -> bool {
        let bytes = reserved_value_bytes(id, cx);
        if self.round().is_none_or(|it| it.has_ended) || self.lacks_memory {
            return false;
        }
        let fails = |owner| {
            let mut open = self.calls.iter().filter_map(|call| cx.unanswered(*call));
            self.swap.is_recovering(&owner)
                || open.any(|(to, sent)| to == owner && is_overdue(owner, sent, bytes, cx))
        };
        lacks_majority(&self.key, fails, cx)
    }
}

fn is_read_cut_off(key: &Key, sent: Instant, cx: &Context<'_>) -> bool {
    lacks_majority(key, |owner| is_overdue(owner, sent, cx.large_bytes(key), cx), cx)
}

fn lacks_majority(key: &Key, fails: impl Fn(NodeId) -> bool, cx: &Context<'_>) -> bool {
    let works = |it: &NodeId| !cx.is_marked_down(*it) && !fails(*it);
    !participants(key, majorities(cx), true, cx).has_write_quorum(works)
}

/// How long a healthy peer may take to respond to a request that moves this many bytes.
pub(super) fn patience(peer: NodeId, bytes: usize, cx: &Context<'_>) -> Duration {
    (cx.requests.timeout / PATIENCE_DIVISOR).max(TAKEOVER_PATIENCE + 2 * usual_rtt(peer, cx))
        + Duration::from_millis(bytes as u64 / BYTES_PER_MS)
}

/// Whether an owner is late with its response, and is not merely busy with other requests.
fn is_overdue(owner: NodeId, sent: Instant, bytes: usize, cx: &Context<'_>) -> bool {
    let patience = patience(owner, bytes, cx);
    let is_old = |at| at + patience <= cx.now.instant;
    let responded = || cx.peers.evidence(owner, cx.now.instant).and_then(|it| it.last_answered);
    is_old(sent)
        && (cx.health.is_stalled(owner) || (owner != cx.id && responded().is_none_or(is_old)))
}

/// Whether a peer waits for this operation, or may wait for the lock that it is to release.
fn delays_peer(pending: &PendingOperation) -> bool {
    pending.is_from_peer() || matches!(pending.operation.step(), Some(Step::Close { .. }))
}
