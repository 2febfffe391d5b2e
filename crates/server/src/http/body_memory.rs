//! The memory for request bodies (decision 63).
//!
//! A body takes memory as its bytes arrive. Otherwise a client could block others by declaring a large body and sending nothing. Partial
//! bodies can therefore use all of it, so the oldest one that waits may go beyond the limit.

use std::{pin::pin, time::Duration};

use quorate_runtime::{Budget, SMALL_VALUE_BYTES, Share};
use tokio::{
    sync::{Mutex, MutexGuard, Notify},
    time::{Instant, timeout},
};

/// Bodies that can wait leave this fraction of the memory to small ones.
const RESERVE_DIVISOR: usize = 8;

pub(super) struct BodyMemory {
    budget: Budget,
    released: Notify,
    /// Held by the body that exceeds the limit. Tokio's mutex is fair.
    overdraft: Mutex<()>,
}

/// The memory of one body, which is released when this is dropped.
pub(super) struct Reservation<'a> {
    memory: &'a BodyMemory,
    share: Share<&'a Budget>,
    overdraft: Option<MutexGuard<'a, ()>>,
    /// Without a `Content-Length`, it counts as small until it has grown.
    is_announced: bool,
    max_wait: Duration,
    /// How long the body has waited for memory.
    pub(super) waited: Duration,
}

impl BodyMemory {
    pub(super) fn new(limit_bytes: usize) -> Self {
        Self {
            budget: Budget::new(limit_bytes),
            released: Notify::new(),
            overdraft: Mutex::new(()),
        }
    }

    pub(super) const fn budget(&self) -> &Budget {
        &self.budget
    }

    /// An empty reservation for a body with this `Content-Length`, which waits for at most `max_wait` in total if it is large. Returns
    /// `None` if it cannot wait, and does not fit now.
    pub(super) fn reserve(
        &self,
        announced: Option<usize>,
        max_wait: Duration,
    ) -> Option<Reservation<'_>> {
        let max_wait = if announced.is_some_and(|it| it <= SMALL_VALUE_BYTES) {
            Duration::ZERO
        } else {
            max_wait
        };
        if max_wait.is_zero() && !self.budget.has(announced.unwrap_or(0)) {
            return None;
        }
        let share = self.budget.take(0)?;
        Some(Reservation {
            memory: self,
            share,
            overdraft: None,
            is_announced: announced.is_some(),
            max_wait,
            waited: Duration::ZERO,
        })
    }
}

impl Reservation<'_> {
    /// Adds bytes that have arrived. Returns `false` if there was no memory for them in time.
    pub(super) async fn grow(&mut self, bytes: usize) -> bool {
        if self.max_wait.is_zero()
            || self.share.amount() + bytes <= SMALL_VALUE_BYTES && !self.is_announced
        {
            return self.share.grow(bytes);
        }
        if self.try_grow(bytes) {
            return true;
        }
        let (began, time_left) = (Instant::now(), self.max_wait.saturating_sub(self.waited));
        // Boxed to keep the timer out of the future, since most bodies never need it.
        let has_grown = Box::pin(timeout(time_left, self.wait(bytes))).await.is_ok();
        self.waited += began.elapsed();
        has_grown
    }

    fn try_grow(&mut self, bytes: usize) -> bool {
        let budget = &self.memory.budget;
        self.overdraft.is_some()
            || (budget.has(bytes + budget.limit() / RESERVE_DIVISOR) && self.share.grow(bytes))
    }

    async fn wait(&mut self, bytes: usize) {
        let memory = self.memory;
        let mut turn = pin!(memory.overdraft.lock());
        loop {
            let released = memory.released.notified();
            if self.try_grow(bytes) {
                return;
            }
            tokio::select! {
                guard = &mut turn => self.overdraft = Some(guard),
                () = released => {}
            }
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if self.share.amount() > SMALL_VALUE_BYTES {
            self.share.resize(0); // release before waking the others
            self.memory.released.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const MIB: usize = 1 << 20;
    const WAIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn partial_bodies_that_fill_the_memory_finish_in_turn_and_small_ones_pass() {
        let memory = BodyMemory::new(8 * MIB);
        let [mut first, mut second] =
            [(); 2].map(|()| memory.reserve(Some(6 * MIB), WAIT).unwrap());
        assert!(first.grow(3 * MIB).await && second.grow(4 * MIB).await);
        assert!(first.grow(3 * MIB).await, "it exceeds the limit");
        let mut waiting = Box::pin(second.grow(2 * MIB));
        assert_eq!((&mut waiting).now_or_never(), None);
        assert!(memory.reserve(Some(100), WAIT).unwrap().grow(100).await);
        drop(first);
        assert!(waiting.await);
    }

    #[tokio::test]
    async fn a_body_waits_no_longer_than_it_may() {
        let (memory, max_wait) = (BodyMemory::new(MIB), Duration::from_millis(10));
        let [mut first, mut second] = [(); 2].map(|()| memory.reserve(None, max_wait).unwrap());
        assert!(first.grow(2 * MIB).await && !second.grow(2 * MIB).await);
        assert!(second.waited >= max_wait);
    }
}
