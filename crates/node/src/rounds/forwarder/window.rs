//! Bounds the operations that this node has in progress on one key, so that the key's record can list the results of all nodes
//! (`docs/design/rounds.md`).
//!
//! A result is dropped only once all earlier operations of its node have ended. So the window begins at the oldest open operation, as
//! in TCP. Further operations wait here without a ticket, and have had no effect if they time out.

use std::collections::{BTreeMap, BTreeSet};

use quorate_planted::planted;
use quorate_quorum::internal::Ticket;

use super::Forwarder;
use crate::{
    Refusal,
    context::{Context, waiters::RoundsTimer},
    request::stored_results::max_results,
    rounds::{pending::PendingOperation, proposer::Proposer},
};

/// In a larger cluster, each node keeps the window of one with this many nodes. All of them are then unlikely to fill it at once.
const MAX_SHARES: usize = 24;
/// The smallest window. It takes effect only if `round_operations` is far below its default.
const MIN_WINDOW: usize = 8;

/// The operations that wait for room in the windows of their keys.
#[derive(Debug, Default)]
pub(super) struct Held {
    /// By id, which gives their order.
    operations: BTreeMap<u64, HeldOperation>,
    /// The token of each one's key, and its id.
    by_key: BTreeSet<(u64, u64)>,
}

#[derive(Debug)]
struct HeldOperation {
    pending: PendingOperation,
    /// Whether a coordinator has returned it before, under another ticket.
    has_returned: bool,
}

impl Held {
    pub(super) fn len(&self) -> usize {
        self.operations.len()
    }

    pub(super) fn has_key(&self, token: u64) -> bool {
        self.oldest(token).is_some()
    }

    pub(super) fn operations(&self) -> impl Iterator<Item = &PendingOperation> {
        self.operations.values().map(|it| &it.pending)
    }

    pub(super) fn operations_mut(&mut self) -> impl Iterator<Item = &mut PendingOperation> {
        self.operations.values_mut().map(|it| &mut it.pending)
    }

    fn oldest(&self, token: u64) -> Option<u64> {
        self.by_key.range((token, 0)..=(token, u64::MAX)).next().map(|(_, id)| *id)
    }

    fn remove(&mut self, id: u64) -> Option<HeldOperation> {
        let held = self.operations.remove(&id)?;
        self.by_key.remove(&(held.pending.token(), id));
        Some(held)
    }
}

/// The nodes share three quarters of the list. The rest is for the results that earlier sessions and processes have left behind.
fn window(cx: &Context<'_>) -> usize {
    planted!(OpenOperationsUnbounded, return usize::MAX);
    let shares = cx.ring.nodes().len().clamp(1, MAX_SHARES);
    (max_results(cx.limits.round_operations) * 3 / 4 / shares).max(MIN_WINDOW)
}

impl Forwarder {
    /// Starts an operation that has had no effect, unless it needs a ticket and the window of its key is full.
    pub(super) fn start_or_hold(
        &mut self,
        pending: PendingOperation,
        has_returned: bool,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        let token = pending.token();
        let held = HeldOperation { pending, has_returned };
        if held.pending.operation.is_repeatable()
            || (self.tickets.span(token) < window(cx) && !self.held.has_key(token))
        {
            return self.start(held, proposer, cx);
        }
        let id = cx.fresh_id();
        cx.set_timer(held.pending.deadline, RoundsTimer::Held(id));
        self.held.by_key.insert((token, id));
        self.held.operations.insert(id, held);
    }

    /// Starts the oldest held operations of the key with this token, as far as its window has room.
    pub(crate) fn start_held(&mut self, token: u64, proposer: &mut Proposer, cx: &mut Context<'_>) {
        while self.tickets.span(token) < window(cx)
            && let Some(id) = self.held.oldest(token)
        {
            let held = self.held.remove(id).expect("it is held");
            cx.clear_timer(held.pending.deadline, RoundsTimer::Held(id));
            if held.pending.deadline <= cx.now.instant {
                self.finish(held.pending, Err(Refusal::Overloaded), proposer, cx);
            } else {
                self.start(held, proposer, cx);
            }
        }
    }

    pub(crate) fn hold_timed_out(
        &mut self,
        id: u64,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        if let Some(held) = self.held.remove(id) {
            self.finish(held.pending, Err(Refusal::Overloaded), proposer, cx);
        }
    }

    fn start(&mut self, held: HeldOperation, proposer: &mut Proposer, cx: &mut Context<'_>) {
        let HeldOperation { mut pending, has_returned } = held;
        pending.ensure_ticket(&mut self.tickets);
        if has_returned {
            pending.retry.ticket.iter_mut().for_each(Ticket::note_return);
        }
        self.route(pending, proposer, cx);
    }
}
