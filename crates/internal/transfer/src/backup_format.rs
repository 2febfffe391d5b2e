//! The header and trailer lines of a backup file, and of the base of an archive. They allow a truncated file to be
//! detected before anything is imported from it. From level 9 on, the trailer of a backup also has a checksum.

#[cfg(feature = "history")]
pub(crate) mod checksum;

use serde::{Deserialize, Serialize};

/// The header or trailer line of a backup file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupLine {
    /// The first line, with the time at which the backup began, in milliseconds since the Unix epoch.
    BackupBeganMs(u64),
    /// The last line, with the number of values before it.
    BackupValues(u64),
}

/// The last line of a backup from level 9 on.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Trailer {
    pub(crate) backup_values: u64,
    /// Covers all lines before this one.
    pub(crate) checksum: String,
}

impl Trailer {
    pub(crate) fn from_line(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line).ok()
    }
}

impl BackupLine {
    /// Parses a header or trailer line; `None` for any other line. This does not verify the checksum of a trailer.
    #[must_use]
    pub fn from_line(line: &[u8]) -> Option<Self> {
        // Almost all lines are values. Checking the prefix avoids parsing those twice.
        let fields = line.strip_prefix(b"{")?.trim_ascii_start();
        if !fields.starts_with(b"\"backup_") && !fields.starts_with(b"\"checksum\"") {
            return None;
        }
        let trailer = || Trailer::from_line(line).map(|it| Self::BackupValues(it.backup_values));
        serde_json::from_slice(line).ok().or_else(trailer)
    }

    /// Serializes the line, including its trailing newline.
    #[must_use]
    pub fn to_line(self) -> Vec<u8> {
        json_line(&self)
    }
}

pub(crate) fn json_line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("numbers and strings can be written as JSON");
    line.push(b'\n');
    line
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

    #[test]
    fn a_trailer_with_a_checksum_is_a_trailer_unless_the_name_of_that_field_is_damaged() {
        let line = json_line(&Trailer { backup_values: 1, checksum: "ab".into() });
        assert_eq!(line, b"{\"backup_values\":1,\"checksum\":\"ab\"}\n");
        assert_eq!(BackupLine::from_line(&line), Some(BackupLine::BackupValues(1)));
        let reordered = br#"{"checksum":"ab","backup_values":1}"#;
        assert_eq!(BackupLine::from_line(reordered), Some(BackupLine::BackupValues(1)));
        assert_eq!(BackupLine::from_line(br#"{"backup_values":1,"checksul":"ab"}"#), None);
    }
}
