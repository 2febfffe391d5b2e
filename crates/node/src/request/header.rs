//! The part of a running request that is the same on every path.

use std::time::{Duration, Instant};

use quorate_quorum::Quorum;
use quorate_record::{Key, Version};

use super::{TimeoutScale, participants::exceeds_majority};
use crate::{KeyOperation, Reply};

/// How a request is ordered with the others of its key (`docs/design/rounds.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    /// By its version alone. It waits for no lock and for no round.
    Plain,
    /// It is linearizable, or fails. It needs a majority of the owners, and fallbacks count only toward a W above that.
    Atomic,
}

impl Mode {
    pub(crate) const fn atomic_if(is_atomic: bool) -> Self {
        if is_atomic { Self::Atomic } else { Self::Plain }
    }

    pub(crate) const fn is_atomic(self) -> bool {
        matches!(self, Self::Atomic)
    }
}

/// Identifies a client's request, and says which replicas it needs by when.
#[derive(Clone, Debug)]
pub(crate) struct Header {
    /// The id of the command.
    pub(crate) request: u64,
    pub(crate) key: Key,
    pub(crate) quorum: Quorum,
    pub(crate) mode: Mode,
    /// Its latency counts from this time.
    pub(crate) began: Instant,
    pub(crate) deadline: Instant,
    pub(crate) scale: TimeoutScale,
    /// The time beyond the deadline in which the write of a Redis command may learn its outcome.
    pub(crate) commit_time: Duration,
}

impl Header {
    /// The quorum of a write, which is strict if an atomic one needs only its majority.
    pub(crate) fn write_quorum(&self) -> Quorum {
        let counts_fallbacks = !self.mode.is_atomic() || exceeds_majority(self.quorum);
        self.quorum.with_sloppy(self.quorum.sloppy() && counts_fallbacks)
    }

    /// The quorum of a read. A hint cannot show that a value is current, so an atomic read uses none.
    pub(crate) const fn read_quorum(&self) -> Quorum {
        self.quorum.with_sloppy(self.quorum.sloppy() && !self.mode.is_atomic())
    }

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

/// What has happened to an operation before it needed a round.
#[derive(Debug)]
pub(crate) enum Earlier {
    Nothing,
    /// It must stay in a round: it was [declined](Event::Declined) and has then met another round, or this node has no version for it.
    Declined,
    /// It was sent as an atomic write with this version, which some owners may have stored.
    Sent(Version),
    /// It is a plain write, and rounds have rejected all of its versions at too many owners. Others may have stored one.
    Outbid,
    /// It is a read, and has this reply from its first responses.
    Read(Box<Reply>),
}
