use super::lock;
use crate::{
    log::queue::LogError,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

/// Tracks the frames that compaction is copying.
#[derive(Default)]
pub(crate) struct Moves {
    /// The total size of the copies that have not completed yet.
    in_flight_bytes: AtomicU64,
    /// The total size of the copies that have been written.
    written_bytes: AtomicU64,
    /// The error of the most recent failed copy.
    failure: Mutex<Option<LogError>>,
}

impl Moves {
    /// Takes the error of a copy that has failed since the previous call, if any.
    pub(crate) fn take_failure(&self) -> Option<LogError> {
        lock(&self.failure).take()
    }

    /// Returns the total size of the copies that have not completed yet.
    pub(crate) fn in_flight_bytes(&self) -> u64 {
        self.in_flight_bytes.load(Ordering::Acquire)
    }

    /// Returns the total size of the copies written since the store was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn submitted(&self, bytes: u64) {
        self.in_flight_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records the result of a copy. Call this only after the index has been updated.
    pub(super) fn settle(&self, bytes: u64, error: Option<&LogError>) {
        match error {
            Some(error) => {
                *lock(&self.failure) = Some(error.clone());
            }
            None => {
                self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
        }
        self.in_flight_bytes.fetch_sub(bytes, Ordering::Release);
    }
}
