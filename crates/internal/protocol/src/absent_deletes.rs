//! Definitions for recording Redis deletes of absent keys, shared by nodes and `undo` (`docs/design/archives.md`).

use std::time::Duration;

/// Nodes write this key when they skip such a delete. Only its version matters.
pub const SKIPPED_DELETES_KEY: &[u8] = b"\xffquorate/skipped-deletes";

/// A write of [`SKIPPED_DELETES_KEY`] also covers the deletes that are skipped within this time after its version.
pub const SKIPPED_DELETES_MARGIN: Duration = Duration::from_secs(2);

/// Whether a node's log is being archived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Archival {
    /// No follower has ever read it.
    #[default]
    Never,
    /// A follower has read it before, but no archive holds it now. That follower may still resume.
    Lapsed,
    /// A follower holds the log.
    Active,
    /// A follower holds the log, but recording is paused because the node has just skipped a large delete. Used only in facts.
    Paused,
}
