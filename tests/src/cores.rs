//! Limits how many CPU-heavy tests run at once.

use std::{
    num::NonZero,
    sync::{Condvar, Mutex, PoisonError},
    thread,
};

static RESERVED: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// A test's reservation of one core. Dropping it releases the core.
///
/// Most tests wait for their nodes, so more tests than cores can run at once. A test that keeps a core busy, or that
/// measures latency, holds a reservation: otherwise its neighbors of the same kind could make it time out.
#[derive(Debug)]
#[must_use = "the core is released when this is dropped"]
pub struct ReservedCore(());

impl ReservedCore {
    /// Waits until a core is free, and reserves it. A test must not hold two reservations.
    pub fn wait() -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
        let reserved = RELEASED.wait_while(reserved, |reserved| *reserved >= cores);
        *reserved.unwrap_or_else(PoisonError::into_inner) += 1;
        Self(())
    }
}

impl Drop for ReservedCore {
    fn drop(&mut self) {
        *RESERVED.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        RELEASED.notify_one();
    }
}
