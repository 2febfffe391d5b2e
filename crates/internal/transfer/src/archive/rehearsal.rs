//! Restores a second without a cluster, to prove that an archive can.

use std::collections::BTreeMap;

use quorate_protocol::root_of;

use super::{
    Archive, ArchiveError, ReadProgress, Selection,
    replay::{Replay, is_live, scratch},
};
use crate::TransferError;

/// A second that has been restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rehearsed {
    /// The id of the cluster.
    pub cluster: u64,
    /// The Unix time.
    pub at_s: u64,
    /// The number of keys that had a value.
    pub keys: u64,
}

/// Restores the last second of each cluster. If a follower prunes the files for that, this takes a newer second.
///
/// # Errors
/// [`ArchiveError`].
pub fn rehearse_ends(
    archive: &mut Archive,
    progress: &mut dyn FnMut(ReadProgress),
) -> Result<Vec<Rehearsed>, ArchiveError> {
    loop {
        let ends: BTreeMap<_, _> = archive.spans().iter().map(|it| (it.cluster, it.to_s)).collect();
        let restore = |(cluster, at_s)| {
            Ok(Rehearsed { cluster, at_s, keys: rehearse(archive, at_s, progress)? })
        };
        let outcome = ends.into_iter().map(restore).collect();
        if !archive.reopen_if_pruned()? {
            return outcome;
        }
    }
}

/// Computes the state at a second, as an import does, and returns the number of keys that had a value then. It reads every page of
/// their collections.
///
/// # Errors
/// [`ArchiveError`].
pub fn rehearse(
    archive: &mut Archive,
    at_s: u64,
    progress: &mut dyn FnMut(ReadProgress),
) -> Result<u64, ArchiveError> {
    let at_ms = at_s * 1_000;
    let (replay, plan) = Replay::load(archive, &[at_ms], &Selection::default(), progress)?;
    let mut states = replay.finish()?;
    let mut keys = 0;
    let mut partial = Vec::new();
    states.load_pages(archive, &plan, progress, |it| Vec::from_iter(it.first_alive(at_ms)))?;
    while let Some(values) = states.next()? {
        keys += u64::from(values.at[0].iter().any(|it| is_live(it, at_ms)));
        if let Some(root) = values.first_alive(at_ms).and_then(root_of)
            && !states.trees.is_whole(root).map_err(scratch(&std::env::temp_dir()))?
        {
            partial.push(values.key);
        }
    }
    TransferError::check_lost_pages(&partial)?;
    Ok(keys)
}
