//! Point-in-time backups: writes the changes of a cluster to a [store](crate::store), and reads any second back from it.
//!
//! It drives `quorate-history` with files and HTTP (`docs/design/archives.md`). That crate defines the terms: base, change file, chain, pass and cut.
//!
//! | module | job |
//! |---|---|
//! | `source`, `session` | run a follower against a cluster |
//! | `follow`, `writer`, `lock`, `blocking` | write an archive, for `backup --follow` |
//! | `snapshot` | follows a cluster only until one second can be restored, for `backup --all` |
//! | `files`, `base`, `pack` | the formats of an archive |
//! | `inventory`, `hold` | open and read it, and keep its files meanwhile |
//! | `sorter`, `replay`, `trees` | apply changes to a base, using temporary files to bound memory |
//! | `restore`, `rehearsal`, `undo`, `versions` | implement `import --as-of`, `backup --verify`, `undo` and `history` |

mod base;
mod blocking;
mod files;
mod follow;
mod hold;
mod inventory;
mod lock;
mod pack;
mod rehearsal;
mod replay;
mod restore;
mod session;
mod snapshot;
mod sorter;
mod source;
mod trees;
mod undo;
mod versions;
mod writer;

pub use quorate_history::{Conflict, NotRestorable, Span, UndoOutcome};

pub use self::{
    follow::{FollowEvent, follow},
    hold::FileHold,
    inventory::{Archive, ArchiveError, Damage, ReadProgress},
    rehearsal::{Rehearsed, rehearse, rehearse_ends},
    replay::Selection,
    restore::Restore,
    snapshot::{Snapshot, SnapshotError},
    source::{Source, SourceError},
    undo::{Undo, UndoMode, UndoScope, UndoneKey},
    versions::{KeyVersion, each_version},
    writer::{Destination, RecoveryCheck},
};
