//! Exports and imports the data of a whole cluster.
//!
//! [`export`] writes each key as a line of JSON, and [`Import`] loads such lines into a cluster
//! of any size. [`Reference`] reads the data directories of mini-dynamo, the Go store whose API
//! Quorate implements.
//!
//! An import is safe to repeat, and directories can be imported in any order. The newest entry for
//! each key wins, and keys that clients have written or deleted in the meantime are left unchanged.
//! [`ImportOptions::overwrite`] rolls keys back instead.
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use quorate_client::{Client, ClientOptions};
//! use quorate_transfer::{Entry, Import};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::new(["127.0.0.1:9001"], ClientOptions::default())?;
//! let mut import = Import::new(Arc::new(client));
//! import.add(Entry::from_line(br#"{"key": "cat", "value": "meow"}"#)?).await?;
//! let report = import.finish().await?;
//! assert_eq!(report.written + report.left, 1);
//! # Ok(())
//! # }
//! ```

// Each row imports only from the rows below it:
//
//   backup, redis   a cluster in one file; migration from and to a Redis server
//   import          loads entries into a cluster
//   archive         point-in-time backups
//   store           directories, buckets and encryption
//   all others      entries, the export, and the requests and temporary files that the rows above share
#[cfg(feature = "history")]
mod archive;
#[cfg(feature = "history")]
mod backup;
mod backup_format;
mod collection;
mod entry;
mod error;
mod expiry_clock;
mod export;
mod import;
#[cfg(feature = "history")]
mod io_context;
mod key_write;
#[cfg(feature = "history")]
mod lease;
mod ledger;
mod limits;
mod patience;
mod probe;
#[cfg(feature = "redis")]
mod redis;
mod retry;
mod runs;
#[cfg(feature = "history")]
mod store;
mod tape;
#[cfg(all(feature = "tls", any(feature = "redis", feature = "s3")))]
mod trust;
#[cfg(feature = "history")]
mod unfinished;

pub use backup_format::BackupLine;
pub use entry::{Entry, EntryError, EntryReader, siblings_to_json};
pub use error::TransferError;
pub use export::{Exported, export, export_listed};
pub use import::{Import, ImportOptions, Imported, reference::Reference};
pub use ledger::PREFIX as LEDGER_PREFIX;

#[cfg(feature = "redis")]
pub use self::redis::*;
#[cfg(feature = "history")]
pub use self::{
    archive::*,
    backup::{
        destination::{BackupDestination, StoredBackup},
        has_age_suffix, is_named_as_encrypted,
        label::verify_checksum,
        output::Output,
        retention::Retention,
        warn_of_misleading_name,
        writer::*,
    },
    export::transaction::TransactionReadError,
    import::{input::*, run::*},
    lease::{BulkChangeError, Lease, LeaseError, QuietPeriod, UnfinishedTasks, task_name},
    store::*,
    unfinished::wait_for_transactions,
};
pub use self::{
    export::{Export, spare_for_listings},
    import::once::{OnceMarker, OnceState},
    ledger::{Namespace, STOPPING_PREFIX},
    retry::Retry,
};
