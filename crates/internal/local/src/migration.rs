//! Migrates a data directory of release 0.1 when it opens (`docs/format.md`).
//!
//! Records stay as they are, because their decoders read every format. The steps are: protect the hints, write `layout`, raise the
//! version in `meta`, and write `level`. Each can be repeated, and `level` comes last, so a start after a crash runs them all again.

#[cfg(test)]
mod tests;

use std::{io, path::Path};

use quorate_node::{Level, Levels};
use quorate_record::{Hint, HintKind, NodeId};
use quorate_storage::{HintLog, LogError, Meta, fs::Fs};

use crate::{OpenError, StartError, level_file};

/// The level of the first release, which had no `level` file.
pub(crate) const FIRST_LEVEL: Level = Level::new(1);
/// The level from which every data directory has a `layout` file.
const LAYOUTS: Level = Level::new(3);
/// The level from which a write that was acknowledged without a majority is kept as a pending write.
const PENDING_WRITES: Level = Level::new(7);

/// The version of `meta` from level 10 on. A directory gets it only once it has had a `layout` file.
const CURRENT_META: u32 = 3;

const HINTS_PER_SYNC: usize = 1_024;

/// The identity in a data directory that [`start`](crate::start()) would migrate; `None` for any other directory. This changes nothing.
///
/// # Errors
/// [`StartError`] if the directory cannot be read, or belongs to a later release.
pub fn awaits_migration(fs: &dyn Fs, dir: &Path) -> Result<Option<Meta>, StartError> {
    if level_file::read(fs, dir)?.is_none_or(|it| it.reached >= Level::OLDEST) {
        return Ok(None);
    }
    Ok(Meta::read(fs, dir).map_err(OpenError::from)?)
}

/// The lowest level that a directory can have whose `level` file is missing or damaged.
pub(crate) fn level_without_file(fs: &dyn Fs, dir: &Path) -> Level {
    match Meta::version(fs, dir) {
        Some(CURRENT_META) => Level::OLDEST,
        Some(2) => Level::new(2),
        _ => FIRST_LEVEL,
    }
}

/// Whether the directory has had a `layout` file, so that its absence means that a vote may be lost.
pub(crate) fn has_had_layout(fs: &dyn Fs, dir: &Path, level: Level) -> bool {
    (LAYOUTS..Level::OLDEST).contains(&level) || Meta::version(fs, dir) == Some(CURRENT_META)
}

/// Brings an open directory with these `levels` to the oldest level at which nodes run. `save_layout` makes sure that it has its
/// `layout` file.
pub(crate) fn migrate(
    fs: &dyn Fs,
    dir: &Path,
    levels: Levels,
    hints: &HintLog,
    save_layout: impl FnOnce() -> io::Result<()>,
) -> io::Result<Levels> {
    if levels.reached < PENDING_WRITES {
        protect_hints(hints)?;
    }
    save_layout()?;
    Meta::raise_version(fs, dir).map_err(io::Error::other)?;
    let migrated = Levels { reached: Level::OLDEST, ..levels };
    level_file::save(fs, dir, migrated)?;
    tracing::info!(from = levels.reached.number(), "migrated the data directory");
    Ok(migrated)
}

/// Adds a pending write for each required hint. Its write may have been acknowledged without a majority, and a round that stores the
/// previous value again would then erase it before the hint arrives.
fn protect_hints(hints: &HintLog) -> io::Result<()> {
    let pending_writes = NodeId::of_pending_writes();
    // Replicas merge a sibling set with the record of such a round.
    let is_unprotected = |hint: &Hint| {
        hint.kind == HintKind::Owed
            && hint.target != pending_writes
            && !hint.record.is_sibling_set()
    };
    let mut after = None;
    loop {
        let page = hints.page(after, HINTS_PER_SYNC).map_err(io::Error::other)?;
        for hint in page.hints.into_iter().filter(is_unprotected) {
            let pending = Hint { target: pending_writes, ..hint };
            let added = match hints.add(0, &pending) {
                Err(LogError::Busy { .. }) => hints.sync().and_then(|()| hints.add(0, &pending)),
                added => added,
            };
            added.map_err(io::Error::other)?;
        }
        hints.sync().map_err(io::Error::other)?;
        let mut completions = Vec::new();
        hints.take_completions(&mut completions);
        completions.into_iter().try_for_each(|it| it.outcome).map_err(io::Error::other)?;
        after = page.last;
        if after.is_none() {
            return Ok(());
        }
    }
}
