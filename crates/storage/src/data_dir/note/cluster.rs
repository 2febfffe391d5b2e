//! The file `cluster`.

use std::{io, path::Path, str::Lines};

use super::Note;
use crate::fs::Fs;

/// The random id of the cluster that a data directory belongs to, stored in the file `cluster`.
///
/// A node that has lost the file adopts the id of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterNote {
    /// The cluster's random id.
    pub id: u64,
    /// Whether all nodes of the cluster are known to have adopted this id.
    pub is_confirmed: bool,
}

impl ClusterNote {
    /// Reads the `cluster` file in `dir`. Returns `None` if the file is missing, unreadable or
    /// damaged.
    #[must_use]
    pub fn read(fs: &dyn Fs, dir: &Path) -> Option<Self> {
        super::read(fs, dir)
    }

    /// Reads the `cluster` file in `dir`. Returns `None` if the file is missing or damaged.
    ///
    /// # Errors
    /// If the file system fails. The file may be intact, so the caller should not replace it.
    pub fn try_read(fs: &dyn Fs, dir: &Path) -> io::Result<Option<Self>> {
        super::try_read(fs, dir)
    }

    /// Replaces the `cluster` file in `dir` atomically.
    ///
    /// # Errors
    /// Any file system error. The file then has either its old or its new content.
    pub fn write(&self, fs: &dyn Fs, dir: &Path) -> io::Result<()> {
        super::write(self, fs, dir)
    }
}

impl Note for ClusterNote {
    const NAME: &str = "cluster";

    fn fields(&self) -> String {
        let status = if self.is_confirmed { "confirmed" } else { "provisional" };
        format!("id {:016x}\n{status}\n", self.id)
    }

    fn parse(mut lines: Lines<'_>) -> Option<Self> {
        let id = u64::from_str_radix(lines.next()?.strip_prefix("id ")?, 16).ok()?;
        Some(Self { id, is_confirmed: lines.next()? == "confirmed" })
    }
}
