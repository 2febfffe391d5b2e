//! Backups of a whole cluster in one file. Their header and trailer lines allow a truncated file to be
//! detected before anything is imported from it.

#[cfg(feature = "history")]
pub(crate) mod destination;
#[cfg(feature = "history")]
pub(crate) mod label;
#[cfg(feature = "history")]
mod object;
#[cfg(feature = "history")]
pub(crate) mod output;
#[cfg(feature = "history")]
pub(crate) mod retention;
#[cfg(feature = "history")]
pub(crate) mod writer;

use serde::{Deserialize, Serialize};

/// The header or trailer line of a backup file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BackupLine {
    /// The first line, with the time at which the backup began, in milliseconds since the Unix epoch.
    BackupBeganMs(u64),
    /// The last line, with the number of values before it.
    BackupValues(u64),
}

impl BackupLine {
    /// Parses a header or trailer line; `None` for any other line.
    #[must_use]
    pub fn from_line(line: &[u8]) -> Option<Self> {
        // Almost all lines are values. Checking the prefix avoids parsing those twice.
        let is_marker = line.strip_prefix(b"{")?.trim_ascii_start().starts_with(b"\"backup_");
        is_marker.then(|| serde_json::from_slice(line).ok()).flatten()
    }

    /// Serializes the line, including its trailing newline.
    #[must_use]
    pub fn to_line(self) -> Vec<u8> {
        let mut line = serde_json::to_vec(&self).expect("numbers can be written as JSON");
        line.push(b'\n');
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_are_frozen_and_values_are_none_of_them() {
        for (line, text) in [
            (BackupLine::BackupBeganMs(7), &b"{\"backup_began_ms\":7}\n"[..]),
            (BackupLine::BackupValues(1), b"{\"backup_values\":1}\n"),
        ] {
            assert_eq!(line.to_line(), text);
            assert_eq!(BackupLine::from_line(text), Some(line));
        }
        assert_eq!(BackupLine::from_line(br#"{"key":"a","value":"b"}"#), None);
        assert_eq!(BackupLine::from_line(br#"{"backup_val"#), None);
    }
}
