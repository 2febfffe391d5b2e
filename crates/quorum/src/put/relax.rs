//! An atomic write that accepts a sloppy quorum if too few owners store its record.
//!
//! Such a write already sends its record to a fallback for each owner that is down or slow. *Relaxing* it lets those hints count.
//! The record keeps its version, and nothing is sent twice, so a slow disk costs no second write.

use std::time::Instant;

use super::{Put, Round};
use crate::error::PutError;

#[doc(hidden)]
impl<I: Clone + Ord, V: Clone + Ord> Put<I, V> {
    /// Lets an atomic write that has started at `began` count fallbacks, once too many owners have failed or are overdue.
    ///
    /// Fallbacks cannot report versions. If the query is overdue and there is a fallback, the write times out early, so that the
    /// caller has time for a write without a query.
    pub fn allow_relaxing(&mut self, began: Instant) {
        self.relax_at = Some(self.next_relax_at(began));
        self.arm();
    }

    /// Stops waiting for the owners that `is_overdue` selects, because an earlier attempt has waited for them. Their responses
    /// still count.
    pub fn skip_patience(&mut self, is_overdue: impl Fn(&I) -> bool, now: Instant) {
        self.replace_late(|waiting| is_overdue(&waiting.node), now);
        self.settle(now);
    }
}

impl<I: Clone + Ord, V: Clone + Ord> Put<I, V> {
    /// The time until which a phase that begins `now` waits for owners alone. It leaves time for a fallback to respond.
    pub(super) fn next_relax_at(&self, now: Instant) -> Instant {
        let latest = self.deadline.checked_sub(self.patience / 2).unwrap_or(now);
        latest.min(now + self.patience)
    }

    /// When [`relax_if_due`](Self::relax_if_due) has something to do.
    pub(super) fn relax_wake(&self) -> Option<Instant> {
        let is_stuck = self.round == Round::Asking && self.fallbacks.is_empty();
        self.relax_at.filter(|_| !self.replied && !is_stuck)
    }

    pub(super) fn relax_if_due(&mut self, now: Instant) {
        if self.relax_wake().is_none_or(|at| now < at) {
            return;
        }
        if self.relax() {
            let owners: Vec<I> = self.replicas.iter().map(|it| it.id.clone()).collect();
            self.replace_late(|waiting| owners.contains(&waiting.node), now);
        } else {
            let (needed, acked, outcome) = self.shortfall(self.short_layout());
            self.reply(Err(PutError::TimedOut { needed, acked, outcome }));
        }
    }

    /// Lets fallbacks count from now on. Returns `false` if that is not allowed in this phase, or is already the case.
    pub(super) fn relax(&mut self) -> bool {
        let is_allowed = self.round != Round::Asking && self.relax_at.take().is_some();
        if is_allowed {
            self.quorums.make_sloppy();
        }
        is_allowed
    }
}
