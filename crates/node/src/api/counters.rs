/// Counts of events in a node since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Client writes started, including deletes.
    pub writes: u64,
    /// Client reads started.
    pub reads: u64,
    /// Writes that were superseded and sent again with a new version.
    pub second_rounds: u64,
    /// Replica responses that reported a newer version even after the write had been sent again
    /// with a new version. This indicates a concurrent write.
    pub superseded_again: u64,
    /// Responses of replicas that rejected a write because it was below their write floor.
    pub below: u64,
    /// Records that were replaced by tombstones because they must have been deleted: another owner
    /// lacked them, and they were older than that owner's purge horizon.
    pub buried: u64,
    /// Hedged reads: extra requests that were sent because a replica was late.
    pub hedges: u64,
    /// Read repairs: newer records that reads sent to stale replicas.
    pub read_repairs: u64,
    /// Read repairs that sent a tombstone.
    pub tombstone_repairs: u64,
    /// Damaged records that were requested from the other owners.
    pub heals: u64,
    /// Hints that were delivered to a replica that already held a newer record.
    pub hints_superseded: u64,
    /// Records rejected because their version was too far ahead of this node's clock.
    pub refused_too_far_ahead: u64,
    /// Client requests rejected because this node's versions are too far ahead, or because it cannot tell the Unix time.
    pub refused_clock_ahead: u64,
    /// Client requests rejected because too many were running or queued.
    pub refused_overloaded: u64,
    /// Requests that were not sent to a peer because it had too many in flight.
    pub peer_overloads: u64,
}

/// Counts of the work in a node's key queues since it started. Updates, conditional writes and the atomic requests that contend
/// with them wait in such a queue.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoundCounters {
    /// Rounds of CASPaxos that this node has started.
    pub rounds: u64,
    /// Operations that have been part of a round on this node, including the ones that peers have forwarded.
    pub operations: u64,
    /// Operations that this node has forwarded to the preferred coordinator of their key.
    pub forwarded: u64,
}

/// The writes that were acknowledged without a majority of their key's owners, and the requests that have given up atomicity.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingWriteStatus {
    /// The writes that this node keeps until a majority has them, or has a later write.
    pub count: u64,
    /// An upper bound for the age of the oldest one, in milliseconds; 0 if there is none.
    pub oldest_age_ms: u64,
    /// Pending writes that this node has stored again since it started, because a majority had an earlier value.
    pub restored: u64,
    /// Writes that this node has acknowledged without a majority since it started, although no node had room to keep them.
    pub unprotected: u64,
    /// The time since the last such write.
    pub since_unprotected: Option<std::time::Duration>,
}

/// The work on large collections since the node started.
#[doc(hidden)]
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeCounters {
    /// The flushes that were published.
    pub flushes: u64,
    /// The flushes that have failed, or were replaced by those of other nodes.
    pub failed_flushes: u64,
    /// The pages that flushes have written.
    pub pages_written: u64,
    /// The pages that requests have used.
    pub pages_used: u64,
    /// The pages that were fetched from a store, because the cache lacked them.
    pub pages_fetched: u64,
    /// The pages that sweeps have deleted.
    pub pages_deleted: u64,
    /// The surveys of all trees that this node has taken part in.
    pub surveys: u64,
    /// The searches of all keys for roots that this node has completed.
    pub searches: u64,
    /// The current size of the cache.
    pub cache_bytes: u64,
}
