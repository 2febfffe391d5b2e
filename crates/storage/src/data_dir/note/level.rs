//! The file `level`.

use std::{io, path::Path, str::Lines};

use super::Note;
use crate::fs::Fs;

/// The cluster's feature level, as stored in the file `level`. The level is a version number that
/// determines which data and message formats the nodes may use.
///
/// This crate does not interpret the numbers. A node that has lost the file learns the level from
/// its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelNote {
    /// The feature level that the cluster has been upgraded to.
    pub reached: u32,
    /// The newest feature level supported by the binary that created the directory.
    pub founded: u32,
}

impl LevelNote {
    /// Reads the `level` file in `dir`. Returns `None` if the file is missing, unreadable or
    /// damaged.
    #[must_use]
    pub fn read(fs: &dyn Fs, dir: &Path) -> Option<Self> {
        super::read(fs, dir)
    }

    /// Reads the `level` file in `dir`. Returns `None` if the file is missing or damaged.
    ///
    /// # Errors
    /// If the file system fails. The file may be intact, so the caller should not replace it.
    pub fn try_read(fs: &dyn Fs, dir: &Path) -> io::Result<Option<Self>> {
        super::try_read(fs, dir)
    }

    /// Replaces the `level` file in `dir` atomically.
    ///
    /// # Errors
    /// Any file system error. The file then has either its old or its new content.
    pub fn write(&self, fs: &dyn Fs, dir: &Path) -> io::Result<()> {
        super::write(self, fs, dir)
    }
}

impl Note for LevelNote {
    const NAME: &str = "level";

    fn fields(&self) -> String {
        format!("reached {}\nfounded {}\n", self.reached, self.founded)
    }

    fn parse(mut lines: Lines<'_>) -> Option<Self> {
        let reached = lines.next()?.strip_prefix("reached ")?.parse().ok()?;
        let founded = lines.next()?.strip_prefix("founded ")?.parse().ok()?;
        Some(Self { reached, founded })
    }
}
