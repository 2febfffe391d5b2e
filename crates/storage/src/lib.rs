//! A crash-safe append-only log with group commit, and a record store built on it.
//!
//! [`Log`] stores opaque payloads in checksummed frames. [`Store`] keeps the newest record of each key in such a log,
//! with an index in memory. [`HintLog`] stores writes for replicas that are down.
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
mod completion;
mod dir_lock;
pub mod doctor;
pub mod fault;
mod frame;
pub mod fs;
mod hint_log;
mod in_flight;
mod index;
mod layout_file;
mod log;
mod meta;
mod newest;
mod note;
mod page_cache;
mod queue;
mod read;
mod recovery;
mod release;
mod released;
mod segment;
mod segments;
mod space;
mod store;
mod writer;

pub use capacity::{Capacities, StoreCapacity};
pub use completion::Completion;
pub use dir_lock::{DirLock, LockError, lock_dir, lock_dir_unchanged};
pub use fs::RealFs;
pub use hint_log::{HintLog, HintLogOptions, HintLogStats, HintsRecovered, MaintainError};
pub use layout_file::LayoutFile;
pub use log::{Drive, Log, LogOptions, LogStats, OwnTurn, SyncPolicy};
pub use meta::{Meta, MetaError};
pub use note::{AddressNote, ClusterNote, LevelNote, ScrubNote};
pub use queue::{LogAddress, LogError, Progress, Ticket, WrittenFrame};
#[expect(deprecated, reason = "the former names are exported too")]
pub use queue::{Place, Written};
pub use read::{ReadError, Walked};
pub use recovery::{Damage, Frame, OpenError, Recovery};
pub use segments::SegmentInfo;
pub use store::{
    Applied, Attachments, BUCKETS, BackupError, BackupInfo, Bounds, CompactError,
    DEFAULT_MAX_PROMISES, ExpiredValues, LogMark, MAX_NOTES_BYTES, PromiseSurvey, Recovered,
    Restored, Scanned, ScrubPosition, Scrubbed, SnapshotError, SnapshotInfo, Step, Store,
    StoreOptions, StoreStats, StoredChanges, StoredKey, UnfulfilledPromise, VerifiedBackup,
    remove_unfinished_backups, restore,
};

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
