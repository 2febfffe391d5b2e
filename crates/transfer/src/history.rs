//! Point-in-time backups: drives `quorate-history` with files and HTTP (decision 61).
//!
//! That crate defines the terms: base, change file, chain, pass and cut.
//!
//! | module | job |
//! |---|---|
//! | `source`, `session` | run a follower against a cluster |
//! | `follow`, `writer` | write an archive, for `backup --follow` |
//! | `snapshot` | follows a cluster only until one second can be restored, for `backup --all` |
//! | `directory` | syncs the directory of an archive or an export |
//! | `files`, `archive` | the format of an archive, and reading it |
//! | `tape`, `sorter`, `replay` | apply changes to a base, using temporary files to bound memory |
//! | `restore`, `undo`, `versions` | implement `import --as-of`, `undo` and `history` |

mod archive;
mod directory;
mod files;
mod follow;
mod replay;
mod restore;
mod session;
mod snapshot;
mod sorter;
mod source;
mod tape;
mod undo;
mod versions;
mod writer;

pub use quorate_history::internal::{Conflict, NotRestorable, Span, UndoOutcome};

pub use self::{
    archive::{Archive, ArchiveError, Damage, ReadProgress},
    directory::sync_directory_if_supported,
    follow::{FollowEvent, follow},
    replay::Selection,
    restore::Restore,
    snapshot::{Snapshot, SnapshotError},
    source::{Source, SourceError},
    undo::{Undo, UndoScope, UndoneKey},
    versions::{KeyVersion, each_version},
};
