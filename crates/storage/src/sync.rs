//! The locks, atomics and threads of the log, the store and the hint log.
//!
//! These are the standard library's, except in the tests that `scripts/check/schedules` builds. There they come from
//! shuttle, which can switch threads wherever one is used. Always import locks from here: shuttle runs all threads on
//! one system thread, which a contended standard lock would block forever.

#[cfg(not(all(test, quorate_shuttle)))]
use std as provider;

#[cfg(all(test, quorate_shuttle))]
use shuttle as provider;

pub(crate) use self::provider::{
    sync::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, atomic},
    thread, thread_local,
};

/// Whether shuttle schedules the threads.
pub(crate) const IS_SHUTTLE: bool = cfg!(all(test, quorate_shuttle));
