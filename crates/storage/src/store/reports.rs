//! The results, errors and statistics that a store reports.

use std::{io, path::PathBuf, sync::atomic::Ordering};

use quorate_record::{Timestamp, Version};

use super::{Core, snapshot::SnapshotInfo};
use crate::log::{SyncPolicy, queue::LogError, recovery::Damage};

/// The result of a completed write. A stored record is as durable as the sync policy guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The record was stored, although a newer one may have replaced it since.
    Stored,
    /// The record was not stored, because the key already has a newer record with this version.
    Superseded(Version),
    /// The record was rejected as too old. Contains the minimum timestamp that a retry needs.
    Below(Timestamp),
}

/// The result of recovering a store when it is opened.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The number of records in the snapshot, plus the number replayed from the log.
    pub records: u64,
    /// The snapshot that was loaded, if any.
    pub snapshot: Option<SnapshotInfo>,
    /// The snapshots that could not be loaded, each with the reason. The last of these files is
    /// renamed to `damaged-snapshot`.
    pub bad_snapshots: Vec<(PathBuf, String)>,
    /// The number of bytes truncated from the end of the log. The cause was either an interrupted
    /// write or damage in the last synced batch. Recovery cannot tell which, because only a later
    /// frame records what had been synced.
    pub truncated_bytes: u64,
    /// Regions of the log that were synced but are damaged or missing. If there are any, acknowledged records may
    /// have been lost.
    pub damages: Vec<Damage>,
    /// The number of keys in the snapshot whose records are missing from the log. Reading them returns
    /// [`ReadError::Damaged`](crate::ReadError::Damaged).
    pub lost_records: u64,
    /// The number of frames with a valid checksum but unrecognized content.
    pub unknown_frames: u64,
    /// The highest clock ceiling (an upper bound on the timestamps that the node has issued) that
    /// was persisted, or `None` if none was found. If `damages` is not empty, a higher one may have
    /// been lost.
    pub clock_ceiling: Option<Timestamp>,
    /// The application metadata most recently saved with
    /// [`Store::keep_notes`](crate::Store::keep_notes), or `None` if there is none.
    pub notes: Option<Vec<u8>>,
    /// Whether deleted keys may have reappeared. This is the case if tombstones were purged and the
    /// newest snapshot is unreadable, because only that snapshot shows that the keys are gone.
    /// Compare the store with other replicas before it serves reads.
    pub is_doubtful: bool,
}

impl Recovered {
    /// Returns the number of log frames known to be lost or unrecognized, counting at least one per damaged region.
    #[must_use]
    pub fn corrupt_frames(&self) -> u64 {
        let lost = |damage: &Damage| (damage.last_seq + 1).saturating_sub(damage.first_seq).max(1);
        self.unknown_frames + self.damages.iter().map(lost).sum::<u64>()
    }
}

/// An error from writing a snapshot. The store and its older snapshots are unaffected.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk is full.
    #[error("there is no space left on the disk for a snapshot")]
    NoSpace,
    /// A file could not be written, read back, renamed or removed.
    #[error("cannot write a snapshot into {dir}")]
    Io {
        /// The snapshot directory.
        dir: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The log could not be synced.
    #[error("the log cannot be synced")]
    Log(#[source] LogError),
}

/// Statistics of a store, for monitoring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreStats {
    /// The log's directory.
    pub log_dir: PathBuf,
    /// The snapshot directory.
    pub snapshot_dir: PathBuf,
    /// The sync policy.
    pub sync: SyncPolicy,
    /// The number of frames in the log.
    pub wal_ops: u64,
    /// The size of the log in bytes.
    pub wal_bytes: u64,
    /// The number of segment files.
    pub segments: u64,
    /// The number of keys, including tombstones.
    pub keys: u64,
    /// The number of tombstones.
    pub tombstones: u64,
    /// The number of keys whose record is unreadable and has not been rewritten.
    pub damaged: u64,
    /// The number of damaged records that an equal or newer record has replaced since the store was opened.
    pub healed: u64,
    /// The number of bytes that the current records of all keys occupy in the log.
    pub live_bytes: u64,
    /// The number of bytes in the log that current records do not occupy, plus the size of the
    /// newest snapshot.
    pub dead_bytes: u64,
    /// The number of segments removed by compaction since the store was opened.
    pub compacted_segments: u64,
    /// The number of bytes copied by compaction since the store was opened.
    pub compacted_bytes: u64,
    /// The number of bytes queued for writing.
    pub queued_bytes: u64,
    /// The number of snapshots written since the store was opened.
    pub snapshots: u64,
    /// The newest snapshot, or `None` if the store has none.
    pub snapshot: Option<SnapshotInfo>,
    /// The value of [`Recovered::records`] when the store was opened.
    pub recovered_records: u64,
    /// The value of [`Recovered::truncated_bytes`] when the store was opened.
    pub truncated_bytes: u64,
    /// The value of [`Recovered::corrupt_frames`] when the store was opened.
    pub corrupt_frames: u64,
}

impl Core {
    pub(super) fn stats(&self) -> StoreStats {
        let log = self.log.stats();
        let (snapshot, snapshots) = {
            let snapshots = self.lock_snapshots();
            (snapshots.newest.clone(), snapshots.made)
        };
        let counts = self.shards.counts();
        let snapshot_bytes = snapshot.as_ref().map_or(0, |info| info.bytes);
        StoreStats {
            log_dir: self.log.dir().to_path_buf(),
            snapshot_dir: self.snapshot_dir.clone(),
            sync: self.options.log.sync,
            wal_ops: log.frames,
            wal_bytes: log.bytes,
            segments: log.segments,
            keys: counts.entries,
            tombstones: counts.tombstones,
            damaged: counts.damaged,
            healed: self.shards.account().healed,
            live_bytes: counts.live_bytes,
            dead_bytes: (log.bytes + snapshot_bytes).saturating_sub(counts.live_bytes),
            compacted_segments: self.compacted.load(Ordering::Relaxed),
            compacted_bytes: self.shards.moves.written_bytes(),
            queued_bytes: log.queued_bytes,
            snapshots,
            snapshot,
            recovered_records: self.recovered.records,
            truncated_bytes: self.recovered.truncated_bytes,
            corrupt_frames: self.recovered.corrupt_frames(),
        }
    }
}

/// The values that have expired but are still stored; see [`Store::expired`](super::Store::expired).
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiredValues {
    /// The number of values that have expired but are still stored.
    pub count: u64,
    /// The earliest expiry time among the expired values, in milliseconds since the Unix epoch, or
    /// `None` if no value has expired.
    pub earliest_ms: Option<u64>,
}
