//! The `level` file, which records the cluster's level: the number that determines which formats the nodes may use.

use std::{io, path::Path};

use quorate_node::{Level, Levels};
use quorate_storage::{LevelNote, Meta, fs::Fs};

use crate::{OpenError, StartError, migration};

/// Reads the levels of a data directory, and changes nothing. Returns `None` if the directory is new.
pub(crate) fn read(fs: &dyn Fs, dir: &Path) -> Result<Option<Levels>, StartError> {
    if let Some(note) = LevelNote::try_read(fs, dir)? {
        let reached = Level::new(note.reached);
        if reached > Level::NEWEST {
            return Err(StartError::TooNew { reached });
        }
        return Ok(Some(Levels::new(reached, Level::new(note.founded))));
    }
    if Meta::read(fs, dir).map_err(OpenError::from)?.is_none() {
        return Ok(None);
    }
    let level = migration::level_without_file(fs, dir);
    Ok(Some(Levels::new(level, level)))
}

/// Reads the levels. In a new directory, this first creates the file, before any other one exists.
pub(crate) fn open(fs: &dyn Fs, dir: &Path) -> Result<Levels, StartError> {
    if let Some(levels) = read(fs, dir)? {
        return Ok(levels);
    }
    let levels = Levels::of_new_directory();
    save(fs, dir, levels)?;
    Ok(levels)
}

pub(crate) fn save(fs: &dyn Fs, dir: &Path, levels: Levels) -> io::Result<()> {
    LevelNote { reached: levels.reached.number(), founded: levels.founded.number() }.write(fs, dir)
}

#[cfg(test)]
mod tests {
    use quorate_storage::fault::FaultFs;

    use super::*;

    #[test]
    fn a_new_directory_has_the_newest_level_and_one_of_a_later_release_is_rejected() {
        let fs = FaultFs::new();
        let dir = Path::new("/data");
        fs.create_dir_all(dir).unwrap();
        assert_eq!(read(&fs, dir).unwrap(), None);
        for _ in 0..2 {
            assert_eq!(open(&fs, dir).unwrap().reached, Level::NEWEST);
        }
        save(&fs, dir, Levels::new(Level::new(99), Level::OLDEST)).unwrap();
        let error = open(&fs, dir).unwrap_err().to_string();
        assert!(error.contains("data has level 99") && error.contains("later version"), "{error}");
    }
}
