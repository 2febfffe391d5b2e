//! Limits on memory and concurrency that reject instead of waiting.

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

/// A counter for a limited resource, such as concurrent requests or bytes of memory. It works like
/// a semaphore that never waits: a caller that cannot reserve what it needs should reject its
/// request.
#[derive(Debug)]
pub struct Budget {
    used: AtomicUsize,
    limit: usize,
}

/// Units reserved from a [`Budget`]. They are released when this value is dropped.
#[derive(Debug)]
pub struct Share<B: Deref<Target = Budget>> {
    budget: B,
    amount: usize,
}

/// A share with an owned reference to its budget.
pub type Held = Share<Arc<Budget>>;

impl Budget {
    /// A budget of `limit` units, all of them free.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { used: AtomicUsize::new(0), limit }
    }

    /// Reserves `amount` units. Returns `None` if not enough are free.
    pub fn take(&self, amount: usize) -> Option<Share<&Self>> {
        Share::of(self, amount)
    }

    /// Like [`take`](Self::take), but the share owns a reference to this budget.
    pub fn hold(self: &Arc<Self>, amount: usize) -> Option<Held> {
        Share::of(Arc::clone(self), amount)
    }

    /// The total number of units.
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// Whether `amount` units are currently free.
    pub fn has(&self, amount: usize) -> bool {
        self.add(self.used.load(Ordering::Relaxed), amount).is_some()
    }

    fn add(&self, used: usize, amount: usize) -> Option<usize> {
        used.checked_add(amount).filter(|&sum| sum <= self.limit)
    }
}

impl<B: Deref<Target = Budget>> Share<B> {
    fn of(budget: B, amount: usize) -> Option<Self> {
        let mut share = Self { budget, amount: 0 };
        share.grow(amount).then_some(share)
    }

    /// Reserves `amount` more units. Returns `false` and changes nothing if not enough are free.
    pub fn grow(&mut self, amount: usize) -> bool {
        // Relaxed ordering suffices, because the counter guards no other data.
        let took = self
            .budget
            .used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |used| self.budget.add(used, amount));
        if took.is_ok() {
            self.amount += amount;
        }
        took.is_ok()
    }

    /// Reserves or releases units, so that the share has `amount`. Returns `false` and changes
    /// nothing if not enough are free.
    pub fn resize(&mut self, amount: usize) -> bool {
        if amount < self.amount {
            self.budget.used.fetch_sub(self.amount - amount, Ordering::Relaxed);
            self.amount = amount;
        }
        amount == self.amount || self.grow(amount - self.amount)
    }

    /// The number of reserved units.
    pub const fn amount(&self) -> usize {
        self.amount
    }
}

impl<B: Deref<Target = Budget>> Drop for Share<B> {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_refused_beyond_the_limit_and_given_back_when_dropped() {
        let budget = Budget::new(10);
        let mut share = budget.take(6).unwrap();
        assert!(budget.take(5).is_none());
        assert!(share.grow(4));
        assert!(!share.grow(1));
        assert!(!budget.has(1));
        assert!(share.resize(3) && budget.has(7) && !share.resize(11) && share.amount() == 3);
        drop(share);
        assert!(budget.has(10) && !budget.has(11) && !budget.has(usize::MAX));
    }
}
