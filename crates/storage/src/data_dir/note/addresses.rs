//! The file `addresses`.

use std::{io, path::Path, str::Lines};

use super::Note;
use crate::fs::Fs;

/// The addresses that the nodes of the cluster have announced, as stored in the file `addresses`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressNote(
    /// The text of the announcements: one newline-terminated line per node. This crate does not
    /// parse the lines.
    pub String,
);

impl AddressNote {
    /// Reads the `addresses` file in `dir`. Returns `None` if the file is missing, unreadable or
    /// damaged.
    #[must_use]
    pub fn read(fs: &dyn Fs, dir: &Path) -> Option<Self> {
        super::read(fs, dir)
    }

    /// Replaces the `addresses` file in `dir` atomically.
    ///
    /// # Errors
    /// Any file system error. The file then has either its old or its new content.
    pub fn write(&self, fs: &dyn Fs, dir: &Path) -> io::Result<()> {
        super::write(self, fs, dir)
    }
}

impl Note for AddressNote {
    const NAME: &str = "addresses";

    fn fields(&self) -> String {
        self.0.clone()
    }

    fn parse(mut lines: Lines<'_>) -> Option<Self> {
        lines.next_back()?; // the checksum
        Some(Self(lines.flat_map(|line| [line, "\n"]).collect()))
    }
}
