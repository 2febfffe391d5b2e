//! What nodes and `undo` share about Redis deletes of absent keys (`docs/design/archives.md`).

use std::time::Duration;

/// Nodes write this key when they skip such a delete. Only its version matters.
pub const SKIPPED_DELETES_KEY: &[u8] = b"\xffquorate/skipped-deletes";

/// A write of [`SKIPPED_DELETES_KEY`] also stands for the deletes that are skipped within this time after its version.
pub const SKIPPED_DELETES_MARGIN: Duration = Duration::from_secs(2);

/// Whether an archive follows the log of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Archival {
    /// No follower has ever read it.
    #[default]
    Never,
    /// The last follower has been gone for long, but may still continue its chain.
    Lapsed,
    /// A follower holds the log.
    Active,
}
