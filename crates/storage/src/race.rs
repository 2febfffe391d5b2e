//! Known races that the schedule tests put back, to show that they find them.
//!
//! They are not among the bugs of `quorate-planted`, because the simulator has one thread and must find all of those.

/// A race between storage threads that loses a write or a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Race {
    /// A bulk write does not wait for zeros whose job began before the file became the active segment.
    ZerosOverBulkWrite,
    /// A snapshot unpins a segment that was pinned again while it was being written.
    RenewedPinCleared,
    /// Compaction copies a record while a newer one is in flight.
    CopyAfterNewerWrite,
    /// The snapshot of `forget` does not wait for the copies of forgotten records.
    CopyAfterForget,
    /// Segments can be released after a backup has copied the snapshot, and before it copies the log.
    ReleaseDuringBackup,
}

#[cfg(all(test, quorate_shuttle))]
thread_local! {
    /// The race in the schedules of this test, whose threads all run on one system thread.
    pub(crate) static PLANTED: std::cell::Cell<Option<Race>> = const { std::cell::Cell::new(None) };
}

impl Race {
    /// Whether a schedule test has put this race back. It is constantly `false` in every other build.
    #[inline]
    pub(crate) fn is_planted(self) -> bool {
        #[cfg(all(test, quorate_shuttle))]
        return PLANTED.get() == Some(self);
        #[cfg(not(all(test, quorate_shuttle)))]
        false
    }
}
