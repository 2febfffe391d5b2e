//! The expiry and eviction of best-effort hints.

use std::time::{Duration, Instant};

use quorate_planted::planted;
use quorate_record::{Hint, HintKind, HintPlace, HintsFound};

use super::HintBook;
use crate::{DropReason, HintAction, HintRefusal, hint_bytes};

/// The default limit on best-effort hints that are read in one sweep request.
pub(super) const MAX_SWEEP: usize = 256;
/// The delay between consecutive requests within one scan for expired hints.
const SHORT_PAUSE: Duration = Duration::from_millis(10);
/// The minimum delay between two scans for expired hints.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// The state of the scans for best-effort hints to expire or evict. At most one sweep request to
/// the durable queue is pending at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct Sweep {
    pending: Option<DropReason>,
    /// The position at which the scan for expired hints resumes.
    expired_after: Option<HintPlace>,
    /// The position at which the scan for hints to evict resumes.
    evicted_after: Option<HintPlace>,
    /// The time of the next scan for expired hints.
    at: Option<Instant>,
    /// Whether there may be any best-effort hints.
    may_find: bool,
    /// Whether the hints restored at startup exceed the size limit.
    pub(super) exceeds_limit: bool,
    /// Whether the current scan evicts every best-effort hint that it finds.
    evicts_all: bool,
}

impl Sweep {
    pub(super) fn next_wake(&self) -> Option<Instant> {
        self.at.filter(|_| self.pending.is_none())
    }

    /// Whether there may be a best-effort hint to evict.
    pub(super) fn may_find(&self) -> bool {
        self.may_find
    }
}

impl HintBook {
    /// Reports the result of a [`HintAction::Sweep`]. `found` holds the hints that were read, or is
    /// `None` if reading failed.
    pub fn swept(&mut self, found: Option<HintsFound>, now: Instant) {
        let Some(why) = self.sweep.pending.take() else { return };
        self.learn(found.as_ref());
        let Some(HintsFound { hints, last, held, .. }) = found else {
            self.sweep.expired_after = None;
            self.sweep.evicted_after = None;
            self.sweep.at = self.sweep.at.map(|_| now + LONG_PAUSE);
            return self.refuse_all_waiting();
        };
        self.sweep.may_find = held.courtesies_from_ms.is_some();
        for hint in &hints {
            match why {
                DropReason::NoSpace if !self.lacks_space() => break,
                DropReason::Expired if !self.is_expired(hint) => {}
                DropReason::NoSpace | DropReason::Expired => self.drop_hint(hint, why),
            }
            self.admit_waiting();
        }
        match why {
            DropReason::Expired => {
                self.sweep.expired_after = last;
                let from = held.courtesies_from_ms.and_then(|from_ms| self.expiry(from_ms));
                self.sweep.at = match last {
                    Some(_) => Some(now + SHORT_PAUSE),
                    None => from.map(|at| at.max(now + LONG_PAUSE)),
                };
            }
            DropReason::NoSpace => {
                self.sweep.evicted_after = last.filter(|_| self.lacks_space());
                if last.is_none() && self.lacks_space() {
                    self.refuse_all_waiting();
                }
            }
        }
        self.free_space();
    }

    /// Evicts all best-effort hints, because the node needs their space. Those that are being delivered stay, so the caller
    /// repeats this while the shortage lasts.
    #[doc(hidden)]
    pub fn evict_best_effort(&mut self) {
        self.sweep.evicts_all = self.sweep.may_find;
        self.free_space();
    }

    /// Schedules the expiry of a best-effort hint that was added at `added_ms`.
    pub(super) fn best_effort_added(&mut self, added_ms: u64) {
        self.sweep.may_find = true;
        let expiry = self.expiry(added_ms);
        self.sweep.at = [self.sweep.at, expiry].into_iter().flatten().min();
    }

    /// Starts a scan for expired hints if one is due.
    pub(super) fn expire(&mut self, now: Instant, wall_ms: u64) {
        let is_due = self.sweep.next_wake().is_some_and(|at| at <= now);
        if is_due && let Some(until_ms) = wall_ms.checked_sub(self.ttl_ms()) {
            self.search(DropReason::Expired, until_ms);
        } else if is_due {
            self.sweep.at = Some(now + LONG_PAUSE); // the wall clock was set back
        }
    }

    /// Admits the waiting offers that now fit. If space is still short, starts a scan for hints to
    /// evict.
    pub(super) fn free_space(&mut self) {
        self.admit_waiting();
        self.sweep.exceeds_limit &= self.used_bytes() > self.options.max_bytes;
        if self.lacks_space() && self.sweep.pending.is_none() {
            self.search(DropReason::NoSpace, u64::MAX);
        }
    }

    fn search(&mut self, why: DropReason, added_until_ms: u64) {
        self.sweep.pending = Some(why);
        self.prepare_read();
        let max_hints = self.max_sweep;
        let after = match why {
            DropReason::Expired => self.sweep.expired_after,
            DropReason::NoSpace => self.sweep.evicted_after,
        };
        self.actions.push_back(HintAction::Sweep { after, added_until_ms, max_hints });
    }

    /// Whether eviction is needed: the node needs the space, the hints restored at startup still
    /// exceed the size limit, or the first waiting offer does not fit.
    fn lacks_space(&self) -> bool {
        let first = self.awaiting_space.front();
        self.sweep.evicts_all
            || self.sweep.exceeds_limit && self.used_bytes() > self.options.max_bytes
            || first.is_some_and(|first| !self.has_space(first.bytes))
    }

    fn admit_waiting(&mut self) {
        while self.awaiting_space.front().is_some_and(|first| self.has_space(first.bytes))
            && let Some(first) = self.awaiting_space.pop_front()
        {
            self.decide(first.offer, first.target, &first.key, first.held);
            self.change(first.target, &first.key, |pair| pair.awaiting_space -= 1);
        }
    }

    /// Rejects all offers that are waiting for space. Called when nothing more can be evicted.
    fn refuse_all_waiting(&mut self) {
        self.sweep.exceeds_limit = false;
        self.sweep.evicts_all = false;
        for waiting in std::mem::take(&mut self.awaiting_space) {
            self.change(waiting.target, &waiting.key, |pair| pair.awaiting_space -= 1);
            self.refuse(waiting.offer, HintRefusal::Full);
        }
    }

    /// Drops a best-effort hint found by a sweep, unless it was modified after the sweep read it.
    fn drop_hint(&mut self, hint: &Hint, why: DropReason) {
        let target = hint.target;
        let key = hint.key.clone();
        if self.changed.contains(&(target, key.clone())) {
            return;
        }
        let mut is_required = hint.kind == HintKind::REQUIRED;
        planted!(OwedHintDropped, is_required = false);
        let version = match self.target(target).pairs.get(&key) {
            Some(pair) if !pair.is_droppable() => return,
            Some(_) => self.change(target, &key, |pair| pair.drop_durable()),
            None if is_required => return,
            None => {
                self.count_out(target, hint_bytes(hint));
                Some(hint.record.version)
            }
        };
        let Some(version) = version else { return };
        match why {
            DropReason::Expired => self.totals.expired += 1,
            DropReason::NoSpace => self.totals.evicted += 1,
        }
        self.forget(target, &key, version);
        self.actions.push_back(HintAction::Dropped { target, key, why });
    }

    fn is_expired(&self, hint: &Hint) -> bool {
        let expires_ms = hint.added_ms.saturating_add(self.ttl_ms());
        self.clock.is_some_and(|(_, wall_ms)| expires_ms <= wall_ms)
    }

    /// The instant at which a best-effort hint that was added at `added_ms` expires.
    fn expiry(&self, added_ms: u64) -> Option<Instant> {
        let (now, wall_ms) = self.clock?;
        let left_ms = added_ms.saturating_add(self.ttl_ms()).saturating_sub(wall_ms);
        now.checked_add(Duration::from_millis(left_ms))
    }

    fn ttl_ms(&self) -> u64 {
        u64::try_from(self.options.ttl.as_millis()).unwrap_or(u64::MAX)
    }
}
