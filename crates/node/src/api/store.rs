//! The operations that a node requests from its local store, and their results.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_record::{Hint, HintPlace, HintsFound, Key, NodeId, Record, Stamp, Timestamp, Version};

use crate::{
    ClusterId, KeyListEntry, Levels, LogPage, LogStart, Notes, PeerResponse, PromiseTable,
    PutOutcome, Refusal,
    internal::{LogHold, Lookup, OpenWork},
};

/// An operation on the node's data directory. `quorate-local` executes all of them.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreOp {
    /// Stores a client's write, unless it is older than the write floor or than a version promised
    /// to a conditional write. The result is [`StoreResult::Written`].
    Write {
        /// The key.
        key: Key,
        /// The record.
        record: Record,
        /// A record below this timestamp is rejected.
        floor: Timestamp,
        /// If the key is absent, a record below this timestamp is rejected.
        horizon: Timestamp,
    },
    /// Merges a record that another replica already holds, so the write floor does not apply. The
    /// result is [`StoreResult::Written`].
    Merge {
        /// The key.
        key: Key,
        /// The record.
        record: Record,
        /// If the key is absent, a record below this timestamp is rejected.
        horizon: Timestamp,
    },
    /// Merges a record that an atomic read has found. The result is [`StoreResult::Written`].
    WriteBack {
        /// The key.
        key: Key,
        /// The record.
        record: Record,
        /// The write floor. A record older than this is rejected instead of reported as superseded,
        /// because a conditional write may have ignored it.
        floor: Timestamp,
        /// If the key is absent, a record below this timestamp is rejected.
        horizon: Timestamp,
    },
    /// Replaces a damaged record that cannot be merged, because it or the new one is a sibling set.
    /// The result is [`StoreResult::Written`].
    Repair {
        /// The key.
        key: Key,
        /// The merge of the records of all other owners.
        record: Record,
    },
    /// Reads a key. The result is [`PeerResponse::Found`], or [`PeerResponse::Version`] if the store holds `known`.
    ///
    /// A record that cannot be read is [`Refusal::Damaged`], never absent: it may be newer than what other replicas hold.
    Get {
        /// The key.
        key: Key,
        /// A record that need not be read.
        known: Option<Stamp>,
    },
    /// Reads the version of a key. The result is that of [`Get`](Self::Get), except that the store may replace any record with
    /// [`PeerResponse::Version`], and so need not read it.
    Version {
        /// The key.
        key: Key,
    },
    /// Reads many keys without waiting for the disk. The result is [`PeerResponse::ReadBatch`], with about
    /// [`MAX_BATCH_BYTES`](crate::MAX_BATCH_BYTES) of values at most.
    #[doc(hidden)]
    ReadBatch(Vec<Lookup>),
    /// Computes a digest for each set of token ranges. The result is [`PeerResponse::Digests`].
    ///
    /// Digests, sketches and stamps leave out damaged records, so that peers send them again.
    Digests {
        /// One digest is computed for each set. The ranges of a set are disjoint.
        sets: Vec<Vec<RangeInclusive<u64>>>,
    },
    /// Computes a digest for each bucket of the token space, covering the part that lies in these
    /// ranges. The result is [`PeerResponse::Digests`].
    Buckets {
        /// The token ranges, which must be sorted and disjoint.
        ranges: Vec<RangeInclusive<u64>>,
    },
    /// Computes an anti-entropy sketch for each set of token ranges. The result is
    /// [`PeerResponse::Sketches`].
    Sketches {
        /// One digest and one sketch are computed for each set. The ranges of a set are disjoint.
        sets: Vec<Vec<RangeInclusive<u64>>>,
        /// The number of cells in each sketch.
        cells: usize,
    },
    /// Lists the records in token ranges. The result is [`PeerResponse::Stamps`].
    ListStamps {
        /// The token ranges, which must be sorted and disjoint.
        ranges: Vec<RangeInclusive<u64>>,
        /// The maximum number of records.
        limit: usize,
    },
    /// Reads records by token, in order. The result is [`PeerResponse::Fetched`] without the damaged ones.
    Fetch {
        /// The tokens.
        tokens: Vec<u64>,
        /// Stop after this many bytes of keys and values, but not before the first record.
        max_bytes: usize,
    },
    /// Lists keys in byte order. The result is [`StoreResult::Keys`].
    ListKeys {
        /// The prefix of the keys.
        prefix: Bytes,
        /// Continue after this key.
        after: Option<Key>,
        /// The maximum number of keys.
        limit: usize,
    },
    /// Lists the locked records and the journals with writes. The result is [`PeerResponse::Stamps`].
    #[doc(hidden)]
    ListUnfinished,
    /// Reads a part of the log, for a prefix watch. The result is [`StoreResult::Log`].
    ReadLog {
        /// The prefix of the keys.
        prefix: Bytes,
        /// Where to start.
        start: LogStart,
        /// The timestamp for [`LogStart::Since`].
        since: Timestamp,
        /// The maximum number of records.
        limit: usize,
    },
    /// Reads a part of the log for a follower, and keeps the rest for it. The result is [`StoreResult::History`].
    #[doc(hidden)]
    ReadHistory { start: LogStart, since: Timestamp, hold: LogHold },
    /// Ends the holds of [`ReadHistory`](Self::ReadHistory) that have expired by this time. Has no result.
    #[doc(hidden)]
    ExpireLogHolds { wall_ms: u64 },
    /// Finds the oldest lock and the oldest hints. The result is [`StoreResult::OpenWork`].
    #[doc(hidden)]
    ListOpenWork,
    /// Executes a [`PeerRequest::Sync`](crate::PeerRequest::Sync). The result is [`StoreResult::Read`].
    #[doc(hidden)]
    Sync(Vec<(Key, Version)>),
    /// Records a promise, for a conditional write, to reject records of a key that are older than a
    /// version. The result is [`StoreResult::Written`] once the promise is durable and all earlier
    /// writes can be read.
    Promise {
        /// The key.
        key: Key,
        /// The version. It must exceed the key's record and earlier promises.
        version: Version,
        /// The write floor, which the version must also exceed.
        floor: Timestamp,
    },
    /// Stores a conditional-write promise without any checks, even if the promise table is full.
    /// The result is [`StoreResult::Written`].
    AdoptPromise {
        /// The key.
        key: Key,
        /// The version.
        version: Version,
    },
    /// Promises `next` to the writer of the record that the previous operation has submitted, unless that was rejected or a
    /// later version is promised. The result is [`StoreResult::Written`].
    #[doc(hidden)]
    PromiseAhead { key: Key, record: Version, next: Timestamp },
    /// Lets unused promises of [`PromiseAhead`](Self::PromiseAhead) count as fulfilled. Has no result.
    #[doc(hidden)]
    ReleasePromises { promises: Vec<(Key, Version)> },
    /// Lists the promises made to conditional writes, in token order. The result is
    /// [`StoreResult::Promises`].
    ListPromises {
        /// Continue after this token.
        after: Option<u64>,
        /// The approximate number of promises.
        limit: usize,
    },
    /// Drops the conditional-write promises that the write floor has made unnecessary, and
    /// summarizes the rest. The result is [`StoreResult::PromiseTable`].
    ReviewPromises {
        /// The durable write floor.
        floor: Timestamp,
        /// The token at which to start. The review covers as many promises as take about a millisecond.
        from: u64,
    },
    /// Counts the items that are waiting to be purged: tombstones and conditional-write promises,
    /// plus one if any value has expired. The result is [`StoreResult::Counted`].
    CountPurgeable {
        /// The Unix time in milliseconds by which expiry is judged.
        at_ms: u64,
    },
    /// Drops a batch of tombstones and expired values below the durable purge horizon. The result
    /// is [`StoreResult::Purged`].
    Purge {
        /// The token to continue at; `None` for the first batch.
        from: Option<u64>,
        /// The Unix time in milliseconds by which expiry is judged.
        at_ms: u64,
    },
    /// Adds a purge to all later [`SaveNotes`](Self::SaveNotes), so that it is repeated after a restart. Has no result.
    #[doc(hidden)]
    NotePurge { horizon: Timestamp, at_ms: u64 },
    /// Lets compaction remove the contents of the values that have expired by this time. Has no result.
    #[doc(hidden)]
    StripExpired { at_ms: u64 },
    /// Removes records that the node no longer owns. The result is [`StoreResult::Forgotten`].
    Forget {
        /// The token ranges of the records, which must be sorted and disjoint.
        ranges: Vec<RangeInclusive<u64>>,
        /// The maximum number of records.
        limit: usize,
    },
    /// Returns the sequence number of the last durable frame in the log, as [`StoreResult::Counted`].
    LastSequence,
    /// Adds a hint to the hint queue. The result is [`StoreResult::Written`].
    PersistHint {
        /// The hint.
        hint: Hint,
    },
    /// Reads the durable hint for a replica and a key. The result is [`StoreResult::Hint`].
    LookUpHint {
        /// The replica that the hint is for.
        target: NodeId,
        /// The key.
        key: Key,
    },
    /// Reads the newest durable hint for a key, for any replica. The result is [`PeerResponse::Found`].
    FindHint {
        /// The key.
        key: Key,
    },
    /// Reads the durable hints for a replica in queue order, wrapping around at the end. The result
    /// is [`StoreResult::Hints`].
    ReadHints {
        /// The replica that the hints are for.
        target: NodeId,
        /// Continue after this position.
        after: Option<HintPlace>,
        /// The maximum number of hints.
        max_hints: usize,
        /// Their maximum size in the queue. A single larger hint is still read.
        max_bytes: u64,
    },
    /// Reads old best-effort hints in queue order. The result is [`StoreResult::Hints`], with a
    /// position only if more may follow.
    ReadBestEffortHints {
        /// Continue after this position.
        after: Option<HintPlace>,
        /// Only hints that were added up to this time, in milliseconds since the Unix epoch.
        added_until_ms: u64,
        /// The maximum number of hints.
        max_hints: usize,
    },
    /// Removes a hint, unless it is newer than `version`. Has no result: a hint that is delivered twice does no harm.
    ForgetHint {
        /// The replica that the hint was for.
        target: NodeId,
        /// The key.
        key: Key,
        /// The version that is no longer needed.
        version: Version,
    },
    /// Persists a clock ceiling. The result is [`StoreResult::Written`].
    ReserveClock {
        /// After a restart, the node issues only versions above this.
        ceiling: Timestamp,
    },
    /// Persists the node's own state (its `Notes`), after all earlier writes. The result is
    /// [`StoreResult::Written`].
    SaveNotes {
        /// The new state, which replaces the previous one.
        notes: Notes,
    },
    /// Persists the feature levels, which track rolling upgrades. The result is
    /// [`StoreResult::Written`].
    SaveLevels {
        /// The new feature levels, which replace the previous ones.
        levels: Levels,
    },
    /// Persists the node's view of the layout. The result is [`StoreResult::Written`].
    SaveLayout {
        /// The output of [`EpochState::encode`](quorate_layout::EpochState::encode).
        state: Vec<u8>,
    },
    /// Persists the cluster id. Has no result: a node that loses the id gets it from its peers again.
    SaveClusterId {
        /// The id.
        id: ClusterId,
    },
}

/// The result of a [`StoreOp`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreResult {
    /// A write has completed. Its outcome is as durable as the sync policy makes it.
    Written(PutOutcome),
    /// A read has completed. Contains the response that a peer would get, which is
    /// [`PeerResponse::Refused`] if the read failed.
    Read(PeerResponse),
    /// The result of [`StoreOp::Version`] for a key that has a promise or a lock.
    #[doc(hidden)]
    VersionInRounds { version: Option<Version>, is_locked: bool },
    /// A count or a log sequence number, depending on the operation.
    Counted(u64),
    /// A batch was purged.
    Purged {
        /// The token at which the next batch starts; `None` after the last one.
        next: Option<u64>,
    },
    /// A hint, if there is one.
    Hint(Result<Option<Box<Hint>>, Refusal>),
    /// A batch of hints.
    Hints(Result<HintsFound, Refusal>),
    /// Promises, each with the token of its key.
    Promises(Vec<(u64, Key, Version)>),
    /// The state of the promise table.
    PromiseTable(Box<PromiseTable>),
    /// A page of keys, and whether more follow.
    Keys(Result<(Vec<KeyListEntry>, bool), Refusal>),
    /// A part of the log.
    Log(Result<LogPage, Refusal>),
    /// A part of the log, with its records in encoded form.
    #[doc(hidden)]
    History(Result<(LogPage, Bytes), Refusal>),
    /// The oldest lock and hints.
    #[doc(hidden)]
    OpenWork(Result<OpenWork, Refusal>),
    /// `true` if all records in the ranges are gone, and stay gone after a crash.
    Forgotten(Result<bool, Refusal>),
}

impl StoreOp {
    /// The size of the value that this operation stores as a record.
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Self::Write { record, .. }
            | Self::Merge { record, .. }
            | Self::WriteBack { record, .. }
            | Self::Repair { record, .. } => super::peer::value_bytes(record),
            _ => 0,
        }
    }
}
