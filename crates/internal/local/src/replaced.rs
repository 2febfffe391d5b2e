//! The file `replaced`, which marks a copy that took the place of a running node's data directory (`docs/design/log.md`).
//!
//! The copy may lack writes that the node has acknowledged, so the next start treats it like a restored backup.

use std::{fs, io, path::Path, sync::Arc};

use quorate_layout::Restore;
use quorate_node::ClusterId;
use quorate_record::NodeId;
use quorate_storage::{ClusterNote, LockError, Meta, RealFs, fs::Fs, lock_dir_unchanged};

use crate::{
    OpenError, StartError, backup,
    layout_file::{self, Stored},
    level_file,
};

const REPLACED_FILE: &str = "replaced";

/// The identity of a running node, by which it recognizes a copy of its directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) meta: Meta,
    pub(crate) cluster: ClusterId,
}

impl Owner {
    /// Marks `dir` if it is a copy of this node's directory, and no other process uses it.
    pub(crate) fn mark(&self, dir: &Path, holds_lock: bool) -> io::Result<()> {
        let path = dir.join(REPLACED_FILE);
        if path.try_exists()? || !self.has_copy_in(dir)? {
            return Ok(());
        }
        let _lock = match lock_dir_unchanged(dir) {
            Err(LockError::Held { .. }) if holds_lock => None,
            Err(LockError::Held { .. }) => return Ok(()),
            lock => lock.map_err(io::Error::other)?,
        };
        RealFs.create(&path)?.sync_data()?;
        RealFs.sync_dir(dir)
    }

    fn has_copy_in(&self, dir: &Path) -> io::Result<bool> {
        // A restore writes `meta` last, and with a later incarnation.
        let is_own = Meta::read(&RealFs, dir).map_err(io::Error::other)?.is_some_and(|found| {
            (found.node, found.cluster) == (self.meta.node, self.meta.cluster)
                && found.incarnation <= self.meta.incarnation
        });
        let is_foreign = ClusterNote::try_read(&RealFs, dir)?.is_some_and(|it| {
            it.is_confirmed && self.cluster.excludes(ClusterId::confirmed(it.id))
        });
        Ok(is_own && !is_foreign)
    }
}

/// Removes the mark, if there is one.
pub(crate) fn unmark(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(REPLACED_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| RealFs.sync_dir(dir)),
    }
}

/// Turns a marked directory of `node` into a restored one, with a new incarnation. It must be locked, and not open yet.
///
/// # Errors
/// [`StartError`]. The call can be repeated, because it removes the mark last.
pub fn renew_if_replaced(dir: &Path, node: NodeId, wall_ms: u64) -> Result<(), StartError> {
    if !dir.join(REPLACED_FILE).try_exists()? {
        return Ok(());
    }
    let meta = match Meta::read(&RealFs, dir).map_err(OpenError::from)? {
        Some(meta) if meta.node == node => meta,
        None if !dir.join("log").try_exists()? => return Ok(unmark(dir)?),
        // The start rejects such a directory.
        _ => return Ok(()),
    };
    let stored = layout_file::read(Arc::new(RealFs), dir, level_file::open(&RealFs, dir)?)?;
    tracing::warn!(
        "the data directory was replaced by a copy while the node was running; it is treated as a restored backup"
    );
    let meta = meta.renew(&RealFs, dir, wall_ms).map_err(OpenError::from)?;
    // If all members are marked, none knows its vote on the layout, and they can only resume as a restored cluster.
    // The description of a restore that is still unfinished stays valid.
    if let Stored::State(state) = stored
        && backup::read_restore(Arc::new(RealFs), dir)?
            .is_none_or(|earlier| earlier.incarnation <= state.votes_in)
    {
        let restore = Restore::new(meta.incarnation, node, Some(&state));
        backup::write_restore(Arc::new(RealFs), dir, &restore)?;
    }
    Ok(unmark(dir)?)
}

#[cfg(test)]
mod tests {
    use quorate_storage::lock_dir;

    use super::*;

    fn meta(node: &str, cluster: u64, incarnation: u64) -> Meta {
        Meta { node: NodeId::new(node).unwrap(), cluster, incarnation }
    }

    fn is_marked(dir: &Path, holds_lock: bool) -> bool {
        let owner = Owner { meta: meta("n1", 1, 5), cluster: ClusterId::confirmed(7) };
        owner.mark(dir, holds_lock).unwrap();
        dir.join(REPLACED_FILE).exists()
    }

    #[test]
    fn only_a_copy_of_the_own_directory_is_marked() {
        for (found, id, expected) in [
            (meta("n1", 1, 5), 7, true),
            (meta("n1", 1, 4), 7, true),
            (meta("n1", 1, 6), 7, false),
            (meta("n2", 1, 5), 7, false),
            (meta("n1", 2, 5), 7, false),
            (meta("n1", 1, 5), 8, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            ClusterNote { id, is_confirmed: true }.write(&RealFs, dir.path()).unwrap();
            assert!(!is_marked(dir.path(), false), "a restore may be running");
            Meta::open(&RealFs, dir.path(), found).unwrap();
            assert_eq!(is_marked(dir.path(), false), expected, "{found:?} of cluster {id}");
        }
    }

    #[test]
    fn a_directory_that_another_process_uses_is_not_marked() {
        let dir = tempfile::tempdir().unwrap();
        Meta::open(&RealFs, dir.path(), meta("n1", 1, 5)).unwrap();
        let _lock = lock_dir(dir.path()).unwrap();
        assert!(!is_marked(dir.path(), false));
        assert!(is_marked(dir.path(), true));
    }

    #[test]
    fn a_mark_starts_one_new_incarnation_of_its_node() {
        let dir = tempfile::tempdir().unwrap();
        Meta::open(&RealFs, dir.path(), meta("n1", 1, 5)).unwrap();
        assert!(is_marked(dir.path(), false));
        let incarnations = ["n2", "n1", "n1"].map(|node| {
            renew_if_replaced(dir.path(), NodeId::new(node).unwrap(), 9).unwrap();
            Meta::read(&RealFs, dir.path()).unwrap().unwrap().incarnation
        });
        assert_eq!(incarnations, [5, 9, 9]);
    }
}
