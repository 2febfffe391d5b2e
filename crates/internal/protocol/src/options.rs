//! The options of a client's request, as the client gave them.

use std::time::Duration;

use crate::TraceId;

/// Options that apply to all client commands. Options that are `None` default to the node's current
/// layout and settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestOptions {
    /// Sets the defaults of `r`, `w` and `sloppy`. A conditional write is always atomic.
    ///
    /// With `None`, a read whose R, or a write whose W, is at least a majority is linearizable unless its receipt is marked as sloppy.
    pub consistency: Option<Consistency>,
    /// How many replicas must respond to a read.
    pub r: Option<Replicas>,
    /// How many replicas must acknowledge a write.
    pub w: Option<Replicas>,
    /// Whether fallbacks may stand in for replicas that are down. `true` makes the request plain.
    pub sloppy: Option<bool>,
    /// How long the request may take.
    pub timeout: Option<Duration>,
    /// The part of the timeout that was used before the request reached the node.
    pub elapsed: Duration,
    /// Whether to reject the request with [`Rejection::NotReady`](crate::Rejection::NotReady) if
    /// the node has not yet seen enough replicas up since it started. Without this, a write to a
    /// cluster that is still forming may have an unknown outcome.
    pub needs_ready_cluster: bool,
    /// The trace that the request belongs to.
    pub trace: Option<TraceId>,
    /// If the request is an attempt of a Redis command, the part of that command's deadline that is used.
    pub command_age_ms: Option<u16>,
}

impl RequestOptions {
    /// Marks the request as an attempt of a Redis command that has used this much of its deadline. The rest bounds the time that the
    /// request gets beyond its timeout, for a script and for a late commit.
    #[doc(hidden)]
    #[must_use]
    pub fn with_command_age(mut self, age: Duration) -> Self {
        self.command_age_ms = Some(age_ms(age));
        self
    }

    /// The part of a Redis command's deadline that earlier attempts have used.
    pub fn command_age(&self) -> Option<Duration> {
        self.command_age_ms.map(|ms| Duration::from_millis(ms.into()))
    }
}

/// Ages are stored in two bytes, because every request is copied with one.
pub fn age_ms(age: Duration) -> u16 {
    u16::try_from(age.as_millis()).unwrap_or(u16::MAX)
}

/// A consistency level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// One replica is enough. Reads may be stale.
    Eventual,
    /// Atomic, with majorities as R and W unless the request has others, and without fallbacks that stand in for owners.
    Quorum,
    /// Linearizable. A request that cannot be fails.
    Atomic,
    /// A majority of the key's owners in the coordinator's zone. A read sees the writes that were acknowledged at this level in
    /// the same zone. Writes still go to all owners, but wait for no other zone.
    Local,
    /// The configured quorum, in one round trip. Requests do not wait for locks, and are not ordered with atomic ones: a write
    /// can take effect late or twice.
    Plain,
}

/// A number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replicas {
    /// Exactly this many, from 1 to N.
    Count(usize),
    /// More than half of N.
    Majority,
    /// All N.
    All,
}
