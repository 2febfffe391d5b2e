//! The rules of point-in-time backups, without I/O (`docs/design/archives.md`).
//!
//! A follower outside the cluster copies the records in every node's log into an archive. To restore a time, take each
//! key's newest record with a version below that time. If the record is locked by a transaction that had committed by
//! then, apply that transaction's write.
//!
//! | term | meaning |
//! |---|---|
//! | change file | a numbered file with the records that were read since the previous one, and the follower's state |
//! | base | a full export, to which later changes are applied |
//! | chain | successive change files that miss no write; a base can be combined only with its own chain |
//! | pack | old change files, concatenated into one |
//! | pass | one read of every member's status, and then of its log up to the end |
//! | bound | the timestamp below which all of one node's writes have been archived |
//! | gap | a part of a node's log that the follower has missed |
//! | cut | the timestamp to restore: the state includes the records below it |
//! | group | the keys that the transactions within the window of an undo connect |
//! | version time | the wall-clock part of versions; it is ahead of Unix time after the clocks have been set back |
//!
//! | module | job |
//! |---|---|
//! | `follower` | reads every member's log once per pass, and decides when to save a file and to export a base |
//! | `chain` | the follower's saved state: its cursors and gaps, and the timestamp below which it has every write |
//! | `header` | the header of a change file |
//! | `catalog` | indexes the headers of an archive: which seconds can be restored, from which files, and what may be deleted |
//! | `cut` | computes the values that a key had at a cut |
//! | `pages` | finds the pages of the large collections among those values |
//! | `commit` | reads from a journal which keys were written together |
//! | `undo` | decides which keys and groups an undo takes back, and which are conflicts |
//!
//! This crate has no stable API. `quorate-transfer` drives it with files and HTTP, and `quorate-simulator` with simulated nodes.

mod catalog;
mod chain;
mod commit;
mod cut;
mod domains;
mod follower;
mod header;
mod pages;
mod text;
mod undo;

pub use self::{
    catalog::{Catalog, NotRestorable, Plan, Retention, Span},
    chain::{Chain, ChainEnd},
    commit::{Commit, CommitId, is_expiry},
    cut::{KeyState, OpenLocks, merge},
    follower::{Action, BaseBounds, Batch, Follower, FollowerOptions, Notice},
    header::{Base, FileSummary, Header, Jump},
    pages::{FilePages, PageSearch, page_of},
    undo::{Conflict, GroupMember, GroupVerdict, KeyChange, LaterDeletes, Links, UndoOutcome},
};
pub use quorate_protocol::{HistoryRecords, HistoryRequest, HistoryResponse, put_history_record};
