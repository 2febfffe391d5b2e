//! A crash-safe append-only log with group commit, and a record store built on it.
//!
//! Use this crate alone if you need a write-ahead log, or the storage of a replica whose versions you issue yourself. It uses files and
//! threads, and needs no async runtime. For plain `get` and `put` on one machine, use `Store` in `quorate-kv` instead.
//!
//! | Start with | To |
//! |---|---|
//! | [`Log`], [`LogOptions`] | Append opaque payloads in checksummed frames, and replay them after a crash |
//! | [`Store`], [`StoreOptions`] | Keep the newest record of each key in such a log, with an index in memory |
//! | [`HintLog`] | Store writes for replicas that are down |
//! | [`RealFs`], [`fault::FaultFs`] | Run on real files, or test with crashes and disk errors |
//!
//! # Example
//!
//! ```
//! use std::sync::Arc;
//! use quorate_storage::{Log, LogOptions, fault::FaultFs};
//!
//! let fs = Arc::new(FaultFs::new()); // `RealFs` for real files
//! let options = LogOptions::default();
//! let (log, found) = Log::open(fs.clone(), "/log".as_ref(), &options, |_| {}, |_| {})?;
//! assert_eq!(found.frames, 0);
//! let first = log.submit(1, b"never waits")?;
//! assert_eq!(log.append(1, b"waits for the sync")?, 2);
//! assert_eq!(log.wait(first)?, 1);
//! drop(log);
//!
//! let mut payloads = Vec::new();
//! Log::open(fs, "/log".as_ref(), &options, |_| {}, |frame| payloads.push(frame.payload.to_vec()))?;
//! assert_eq!(payloads, [&b"never waits"[..], b"waits for the sync"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod capacity;
mod data_dir;
pub mod doctor;
pub mod fault;
pub mod fs;
mod hint_log;
mod log;
mod probe;
mod race;
mod record_size;
#[cfg(test)]
#[cfg(quorate_shuttle)]
mod schedules;
mod store;
mod sync;

pub use capacity::{Capacities, StoreCapacity};
pub use data_dir::{
    dir_lock::{DirLock, LockError, lock_dir, lock_dir_unchanged},
    layout_file::LayoutFile,
    meta::{Meta, MetaError},
    note::{AddressNote, ClusterNote, LevelNote, ScrubNote},
};
pub use fs::RealFs;
pub use hint_log::{HintLog, HintLogOptions, HintLogStats, HintsRecovered, MaintainError};
pub use log::{
    Drive, Log, LogOptions, LogStats, OwnTurn, SyncPolicy,
    completion::Completion,
    queue::{LogAddress, LogError, Progress, Ticket, WrittenFrame},
    read::{ReadError, Walked},
    recovery::{Damage, Frame, OpenError, Recovery},
    segments::SegmentInfo,
};
pub use store::{
    Applied, Attachments, BUCKETS, BackupError, BackupInfo, Bounds, CompactError,
    DEFAULT_MAX_PROMISES, ExpiredValues, LogMark, MAX_NOTES_BYTES, PromiseSurvey, Recovered,
    Restored, Scanned, ScrubPosition, Scrubbed, SnapshotError, SnapshotInfo, Step, Store,
    StoreOptions, StoreStats, StoredChanges, StoredKey, UnfulfilledPromise, VerifiedBackup,
    remove_unfinished_backups, restore,
};

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::probe::probe_disk;
    pub use crate::store::{
        footprint::Footprint,
        promises::{KeyStatus, PromiseReview},
        reclaim::DiskPressure,
    };
}

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
