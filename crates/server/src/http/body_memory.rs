//! The memory for request bodies (decision 63).
//!
//! A body takes memory as its bytes arrive. Otherwise a client could block others by declaring a large body and sending nothing. Partial
//! bodies can therefore use all of it, so those that wait get the rest of their size from an *overdraft*, in the order of their arrival.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use quorate_runtime::{Budget, SMALL_VALUE_BYTES, Share};
use tokio::{
    sync::{Notify, Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout},
};

/// Bodies that can wait leave this fraction of the memory to small ones.
const RESERVE_DIVISOR: usize = 8;
/// The size of the overdraft, as a fraction of the memory.
const OVERDRAFT_DIVISOR: usize = 2;
/// A body stops waiting if for this long, only uploads have held the memory. Those may be slow, and it would keep its own part from others.
const MAX_STANDSTILL: Duration = Duration::from_secs(1);

pub(super) struct BodyMemory {
    budget: Budget,
    released: Notify,
    /// One permit for each byte. Tokio's semaphore is fair.
    overdraft: Semaphore,
    overdraft_bytes: u32,
    /// The number of large bodies that have arrived, and so are released within a timeout.
    complete: AtomicUsize,
}

/// The memory of one body, which is released when this is dropped.
pub(super) struct Reservation<'a> {
    memory: &'a BodyMemory,
    share: Share<&'a Budget>,
    /// It covers all bytes that `share` does not.
    overdraft: Option<SemaphorePermit<'a>>,
    size: BodySize,
    max_wait: Duration,
    /// Whether it counts in [`BodyMemory::complete`].
    is_complete: bool,
    /// How long the body has waited for memory.
    pub(super) waited: Duration,
}

/// What is known of a body before it arrives.
#[derive(Clone, Copy)]
pub(super) enum BodySize {
    Announced(usize),
    AtMost(usize),
}

impl BodyMemory {
    pub(super) fn new(limit_bytes: usize) -> Self {
        let overdraft_bytes = (limit_bytes / OVERDRAFT_DIVISOR)
            .min(Semaphore::MAX_PERMITS)
            .try_into()
            .unwrap_or(u32::MAX);
        Self {
            budget: Budget::new(limit_bytes),
            released: Notify::new(),
            overdraft: Semaphore::new(overdraft_bytes as usize),
            overdraft_bytes,
            complete: AtomicUsize::new(0),
        }
    }

    pub(super) const fn budget(&self) -> &Budget {
        &self.budget
    }

    /// An empty reservation for a body, which waits for at most `max_wait` in total if it is large. Returns `None` if it cannot wait, and
    /// does not fit now.
    pub(super) fn reserve(&self, size: BodySize, max_wait: Duration) -> Option<Reservation<'_>> {
        if matches!(size, BodySize::Announced(bytes) if bytes <= SMALL_VALUE_BYTES && !self.budget.has(bytes))
        {
            return None;
        }
        let (share, waited) = (self.budget.take(0)?, Duration::ZERO);
        Some(Reservation {
            memory: self,
            share,
            overdraft: None,
            size,
            max_wait,
            is_complete: false,
            waited,
        })
    }
}

impl Reservation<'_> {
    /// Adds bytes that have arrived. Returns `false` if there was no memory for them in time.
    pub(super) async fn grow(&mut self, bytes: usize) -> bool {
        if !self.is_large_with(bytes) {
            return self.share.grow(bytes);
        }
        if self.try_grow(bytes) {
            return true;
        }
        let (began, time_left) = (Instant::now(), self.max_wait.saturating_sub(self.waited));
        // Boxed to keep the timers out of the future, since most bodies never need them.
        let has_grown = Box::pin(timeout(time_left, self.wait(bytes))).await == Ok(true);
        self.waited += began.elapsed();
        has_grown
    }

    /// Notes that the whole body has arrived.
    pub(super) fn complete(mut self) -> Self {
        self.is_complete = self.is_large_with(0);
        if self.is_complete {
            self.memory.complete.fetch_add(1, Ordering::Relaxed);
        }
        self
    }

    fn is_large_with(&self, bytes: usize) -> bool {
        match self.size {
            BodySize::Announced(total) => total > SMALL_VALUE_BYTES,
            BodySize::AtMost(_) => {
                self.overdraft.is_some() || self.share.amount() + bytes > SMALL_VALUE_BYTES
            }
        }
    }

    fn try_grow(&mut self, bytes: usize) -> bool {
        let budget = &self.memory.budget;
        self.overdraft.is_some()
            || (budget.has(bytes + budget.limit() / RESERVE_DIVISOR) && self.share.grow(bytes))
    }

    async fn wait(&mut self, bytes: usize) -> bool {
        let (memory, BodySize::Announced(total) | BodySize::AtMost(total)) =
            (self.memory, self.size);
        // A body that exceeds the overdraft has it alone.
        let rest = u32::try_from(total - self.share.amount())
            .unwrap_or(u32::MAX)
            .min(memory.overdraft_bytes);
        let mut turn = pin!(memory.overdraft.acquire_many(rest));
        loop {
            let released = memory.released.notified();
            if self.try_grow(bytes) {
                return true;
            }
            tokio::select! {
                permit = &mut turn => self.overdraft = Some(permit.expect("it is never closed")),
                () = released => {}
                () = sleep(MAX_STANDSTILL) => if memory.complete.load(Ordering::Relaxed) == 0 {
                    return false;
                },
            }
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if self.is_complete {
            self.memory.complete.fetch_sub(1, Ordering::Relaxed);
        }
        if self.is_large_with(0) {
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

    fn body(memory: &BodyMemory, bytes: usize) -> Reservation<'_> {
        memory.reserve(BodySize::Announced(bytes), WAIT).unwrap()
    }

    #[tokio::test]
    async fn partial_bodies_that_fill_the_memory_finish_in_turn_and_small_ones_pass() {
        let memory = BodyMemory::new(8 * MIB);
        let [mut first, mut second] = [(); 2].map(|()| body(&memory, 6 * MIB));
        assert!(first.grow(3 * MIB).await && second.grow(4 * MIB).await);
        assert!(first.grow(3 * MIB).await, "it uses the overdraft");
        let mut waiting = Box::pin(second.grow(2 * MIB));
        assert_eq!((&mut waiting).now_or_never(), None);
        assert!(body(&memory, 100).grow(100).await);
        drop(first);
        assert!(waiting.await);
    }

    #[tokio::test]
    async fn a_slow_upload_holds_only_its_own_size_of_the_overdraft() {
        let memory = BodyMemory::new(16 * MIB);
        let [mut partial, mut slow] = [15, 4].map(|mib| body(&memory, mib * MIB));
        assert!(partial.grow(14 * MIB).await && slow.grow(1_000).await);
        assert_eq!(partial.grow(MIB).now_or_never(), Some(true));
    }

    #[tokio::test]
    async fn a_body_gives_up_early_only_if_uploads_hold_all_the_memory() {
        let memory = BodyMemory::new(MIB);
        let [mut first, mut second] = [(); 2].map(|()| body(&memory, 2 * MIB));
        assert!(first.grow(MIB).await && !second.grow(MIB).await);
        assert!(second.waited < WAIT);

        let (_first, max_wait) = (first.complete(), MAX_STANDSTILL * 3 / 2);
        let mut third = memory.reserve(BodySize::AtMost(2 * MIB), max_wait).unwrap();
        assert!(!third.grow(MIB).await && third.waited >= max_wait);
    }
}
