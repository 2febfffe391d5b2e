//! The rules of point-in-time backups, without I/O (decision 61).
//!
//! The state at a time is each key's last record below it, plus the committed writes of the locks in those records.
//!
//! | module | job |
//! |---|---|
//! | `follower` | reads every member's log once per pass, and decides when to save a file and to export a base |
//! | `chain` | the follower's saved state: its cursors and gaps, and up to which version it has every write |
//! | `catalog` | the headers of an archive's files: which seconds they restore, and which files each needs |
//! | `cut` | turns the records of a key into its values |
//!
//! This crate has no stable API. `quorate-transfer` drives it with files and HTTP, and `quorate-simulator` with simulated nodes.

mod catalog;
mod chain;
mod cut;
mod follower;
mod text;

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use quorate_node::internal::{
        HistoryRecords, HistoryRequest, HistoryResponse, put_history_record,
    };

    pub use crate::{
        catalog::{Base, Catalog, FileSummary, Header, NotRestorable, Plan, Retention, Span},
        chain::{Chain, ChainEnd},
        cut::{KeyState, OpenLocks, merge},
        follower::{Action, BaseBounds, Batch, Follower, FollowerOptions, Notice},
    };
}
