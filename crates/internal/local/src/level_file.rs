//! The `level` file, which records the cluster's feature level: the version number that determines
//! which formats the nodes may use.

use std::{io, path::Path};

use quorate_node::{Level, Levels};
use quorate_storage::{LevelNote, Meta, fs::Fs};

use crate::{OpenError, StartError};

/// Reads the feature levels from the `level` file. In a new directory, this first creates that
/// file, before any other file exists.
pub(crate) fn open(fs: &dyn Fs, dir: &Path) -> Result<Levels, StartError> {
    if let Some(LevelNote { reached, founded }) = LevelNote::try_read(fs, dir)? {
        let [reached, founded] = [reached, founded].map(Level::new);
        if reached > Level::NEWEST {
            return Err(StartError::TooNew { reached });
        }
        return Ok(Levels::new(reached, founded));
    }
    if Meta::read(fs, dir).map_err(OpenError::from)?.is_some() {
        // Level 1 had no such file. If `meta` shows a higher level, the file was lost or damaged.
        let has_risen = Meta::excludes_older_programs(fs, dir);
        let known = if has_risen { Level::PROMISES } else { Level::OLDEST };
        let levels = Levels::new(known, known);
        let _ = note(levels).write(fs, dir); // best effort: the next start would infer the same
        return Ok(levels);
    }
    let levels = Levels::of_new_folder();
    note(levels).write(fs, dir)?;
    Ok(levels)
}

/// Persists the feature levels. For a level above 1, this first updates the `meta` file, so that
/// releases that predate levels refuse to open the directory.
pub(crate) fn save(fs: &dyn Fs, dir: &Path, levels: Levels) -> io::Result<()> {
    if levels.reached > Level::OLDEST {
        Meta::exclude_older_programs(fs, dir).map_err(io::Error::other)?;
    }
    note(levels).write(fs, dir)
}

fn note(levels: Levels) -> LevelNote {
    LevelNote { reached: levels.reached.number(), founded: levels.founded.number() }
}

#[cfg(test)]
mod tests {
    use quorate_storage::fault::FaultFs;

    use super::*;

    #[test]
    fn a_new_directory_is_founded_at_the_newest_level_and_an_old_one_stays_at_the_oldest() {
        let (fs, dir) = (FaultFs::new(), Path::new("/data"));
        fs.create_dir_all(dir).unwrap();
        for _ in 0..2 {
            assert_eq!(open(&fs, dir).unwrap(), Levels::of_new_folder());
        }
        let old = Path::new("/old");
        fs.create_dir_all(old).unwrap();
        let node = quorate_record::NodeId::new("n1").unwrap();
        Meta::open(&fs, old, Meta { node, cluster: 1, incarnation: 1 }).unwrap();
        let oldest = Levels::new(Level::OLDEST, Level::OLDEST);
        assert_eq!(open(&fs, old).unwrap(), oldest);
        save(&fs, old, Levels::new(Level::PROMISES, Level::OLDEST)).unwrap();
        fs.remove(&old.join("level")).unwrap();
        assert_eq!(open(&fs, old).unwrap(), Levels::new(Level::PROMISES, Level::PROMISES));
        save(&fs, old, Levels::new(Level::new(99), Level::OLDEST)).unwrap();
        let error = open(&fs, old).unwrap_err().to_string();
        assert!(error.contains("data has level 99") && error.contains("later version"), "{error}");
    }
}
