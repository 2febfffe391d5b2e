//! The file `scrub`.

use std::{io, path::Path, str::Lines};

use super::Note;
use crate::fs::Fs;

/// The progress of the scrub (a background check of all stored records), stored in the file `scrub`
/// so that it survives a restart.
///
/// If the file is missing or stale, some records are checked a second time, which is harmless.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubNote {
    /// The start time of the current scrub, or of the last one if none is running, in milliseconds
    /// since the Unix epoch.
    pub began_ms: u64,
    /// The token (key hash) at which to [resume](crate::ScrubPosition::at) the scrub, or `None` if
    /// no scrub is running.
    pub at: Option<u64>,
}

impl ScrubNote {
    /// Reads the `scrub` file in `dir`. Returns `None` if the file is missing, unreadable or
    /// damaged.
    #[must_use]
    pub fn read(fs: &dyn Fs, dir: &Path) -> Option<Self> {
        super::read(fs, dir)
    }

    /// Replaces the `scrub` file in `dir` atomically.
    ///
    /// # Errors
    /// Any file system error. The file then has either its old or its new content.
    pub fn write(&self, fs: &dyn Fs, dir: &Path) -> io::Result<()> {
        super::write(self, fs, dir)
    }
}

impl Note for ScrubNote {
    const NAME: &str = "scrub";

    fn fields(&self) -> String {
        let at = self.at.map_or_else(|| "-".to_owned(), |at| format!("{at:016x}"));
        format!("began {:016x}\nat {at}\n", self.began_ms)
    }

    fn parse(mut lines: Lines<'_>) -> Option<Self> {
        let began_ms = u64::from_str_radix(lines.next()?.strip_prefix("began ")?, 16).ok()?;
        let at = match lines.next()?.strip_prefix("at ")? {
            "-" => None,
            token => Some(u64::from_str_radix(token, 16).ok()?),
        };
        Some(Self { began_ms, at })
    }
}
