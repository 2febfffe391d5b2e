//! Point-in-time backups: drives `quorate-history` with files and HTTP (decision 61).
//!
//! | module | job |
//! |---|---|
//! | `source`, `session` | run a follower against a cluster |
//! | `follow` | writes an archive |
//! | `snapshot` | follows only until one second can be written out |
//! | `files`, `archive` | the format of an archive, and reading it |
//! | `tape`, `sorter`, `replay` | turn a base and changes into states, in bounded memory |
//! | `restore`, `undo`, `versions` | what operators do with an archive |

mod archive;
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

pub use quorate_history::internal::{NotRestorable, Span};

pub use self::{
    archive::{Archive, ArchiveError, Damage, ReadProgress},
    follow::{FollowEvent, follow},
    replay::Selection,
    restore::Restore,
    snapshot::{Snapshot, SnapshotError},
    source::{Source, SourceError},
    undo::{Undo, UndoOutcome},
    versions::{KeyVersion, each_version},
};
