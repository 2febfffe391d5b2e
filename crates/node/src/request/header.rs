//! The part of a running request that is the same on every path.

use std::time::{Duration, Instant};

use quorate_quorum::Quorum;
use quorate_record::Key;

use crate::KeyOperation;

/// Identifies a client's request, and says which replicas it needs by when.
#[derive(Clone, Debug)]
pub(crate) struct Header {
    /// The id of the command.
    pub(crate) request: u64,
    pub(crate) key: Key,
    pub(crate) quorum: Quorum,
    /// Whether it is linearizable. The quorum is then a strict majority for reads and writes.
    pub(crate) atomic: bool,
    /// Its latency counts from this time.
    pub(crate) began: Instant,
    pub(crate) deadline: Instant,
}

impl Header {
    pub(crate) fn timeout(&self) -> Duration {
        self.deadline.saturating_duration_since(self.began)
    }

    pub(crate) fn time_left(&self, now: Instant) -> Duration {
        self.deadline.saturating_duration_since(now)
    }
}

/// A client's request, in the form in which the parts of the coordinator pass it to each other.
#[derive(Debug)]
pub(crate) struct ClientOperation {
    pub(crate) header: Header,
    pub(crate) operation: KeyOperation,
    pub(crate) wait_for_owners: bool,
}
