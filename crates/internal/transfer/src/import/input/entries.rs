//! Reads entries from JSON lines, pretty-printed JSON and JSON arrays, and verifies that backups are complete and undamaged.

use std::io::{self, BufRead, Read};

use quorate_record::{MAX_VALUE_BYTES, internal::MAX_LARGE_VALUE_BYTES};
use serde_json::Value;

use super::decode::{decoded, foreign_format};
use crate::{
    BackupLine, Entry, EntryError, EntryReader,
    backup_format::{Trailer, checksum::Checksum},
    io_context::IoContext,
};

const NO_HEADER: &str = "this is not the header of a backup";

/// The maximum length of an entry. JSON can need six bytes for each byte of a value, as in `\u0000`. The line of a large root
/// in a base is even longer.
const MAX_ENTRY_BYTES: usize = MAX_LARGE_VALUE_BYTES / 3 * 4 + (1 << 20);
const _: () = assert!(MAX_ENTRY_BYTES >= 6 * MAX_VALUE_BYTES + (1 << 20));

/// The entries of one input.
pub struct Entries<'a> {
    input: Box<dyn BufRead + 'a>,
    name: &'a str,
    /// The current line, from 1.
    line: usize,
    in_array: bool,
    /// Whether a backup's header has been read, but not yet its trailer.
    in_backup: bool,
    has_backup: bool,
    /// The number of entries since the last header or trailer.
    values: u64,
    /// Covers the objects since the last header, each with a line feed. Other line endings therefore do not matter.
    checksum: Checksum,
    integrity: Integrity,
    has_checksum: bool,
    /// Whether any line is outside of the backups, where no checksum covers it.
    has_stray_line: bool,
    is_empty: bool,
    reader: EntryReader,
    /// Whether to reject anything but a single backup.
    pub(crate) needs_one_backup: bool,
}

/// What the checksums of the backups in an input show, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Integrity {
    /// All match.
    Intact,
    /// A backup has none.
    Unchecked,
    /// A backup was changed after it was written, or lines were added around it.
    Edited,
}

/// Why an input has no further entries.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// It cannot be read.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// It is truncated, damaged, or in another format.
    #[error("{message}")]
    Invalid {
        /// The line with the problem, from 1.
        line: usize,
        /// The problem alone.
        reason: String,
        /// The problem, with the name of the input.
        message: String,
    },
}

/// The innermost JSON object or array around a position in an entry.
#[derive(Clone, Copy)]
enum Place {
    Entry,
    List,
    Sibling,
}

impl<'a> Entries<'a> {
    /// `name` identifies the input in errors.
    pub fn new(input: impl Read + 'a, name: &'a str) -> Result<Self, InputError> {
        let (start, input) = decoded(input).with_context(|| format!("cannot read {name}"))?;
        if let Some(reason) = foreign_format(&start) {
            let message = format!("cannot read {name}: {reason}");
            return Err(InputError::Invalid { line: 1, reason: reason.into(), message });
        }
        let in_array = false;
        let in_backup = false;
        Ok(Self {
            input,
            name,
            line: 1,
            in_array,
            in_backup,
            has_backup: false,
            values: 0,
            checksum: Checksum::default(),
            integrity: Integrity::Intact,
            has_checksum: false,
            has_stray_line: false,
            is_empty: true,
            reader: EntryReader::default(),
            needs_one_backup: false,
        })
    }

    /// Whether nothing but whitespace has been read.
    pub const fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Whether the header of a backup has been read.
    pub const fn has_backup(&self) -> bool {
        self.has_backup
    }

    /// The result for the backups whose trailers have been read.
    pub const fn integrity(&self) -> Integrity {
        if self.has_checksum && self.has_stray_line { Integrity::Edited } else { self.integrity }
    }

    /// Returns the next entry, or `None` at the end of a complete input.
    pub fn read(&mut self) -> Result<Option<Entry>, InputError> {
        while self.find_object()? {
            let line = self.line;
            let object = self.read_object()?;
            let needs_header = self.needs_one_backup && !self.in_backup;
            let marker = BackupLine::from_line(&object);
            match marker {
                Some(BackupLine::BackupBeganMs(_)) => {
                    self.checksum = Checksum::default();
                    self.add_to_checksum(&object);
                }
                _ if !self.in_backup => self.has_stray_line = true,
                None => self.add_to_checksum(&object),
                _ => {}
            }
            match marker {
                _ if needs_header && self.has_backup => {
                    return Err(invalid_line(
                        self.name,
                        line,
                        "data follows the end of the backup",
                    ));
                }
                None | Some(BackupLine::BackupValues(_)) if needs_header => {
                    return Err(invalid_line(self.name, line, NO_HEADER));
                }
                Some(BackupLine::BackupValues(count)) => {
                    self.reader.finish().map_err(|error| self.invalid(line, &object, &error))?;
                    let values = self.values;
                    if count != values {
                        let reason = format!(
                            "the input contains {values} values, but the backup had {count}; if you have edited it, correct the number in this line"
                        );
                        return Err(invalid_line(self.name, line, reason));
                    }
                    self.compare_checksum(&object);
                    self.in_backup = false;
                }
                Some(_) if self.in_backup => return Err(self.truncated()),
                Some(_) => (self.in_backup, self.has_backup) = (true, true),
                None => match self.reader.read_line(&object) {
                    Ok(None) => continue,
                    Ok(entry) => {
                        self.values += 1;
                        return Ok(entry);
                    }
                    Err(error @ EntryError::Scratch(_)) => {
                        return Err(io::Error::other(error).into());
                    }
                    Err(error) => return Err(self.invalid(line, &object, &error)),
                },
            }
            self.values = 0;
        }
        if self.needs_one_backup && !self.has_backup {
            return Err(invalid_line(self.name, 1, NO_HEADER));
        }
        if self.in_backup || self.in_array {
            return Err(self.truncated());
        }
        self.reader
            .finish()
            .map_err(|error| invalid_line(self.name, self.line, error.to_string()))?;
        Ok(None)
    }

    fn add_to_checksum(&mut self, object: &[u8]) {
        self.checksum.update(object);
        self.checksum.update(b"\n");
    }

    fn compare_checksum(&mut self, trailer: &[u8]) {
        let integrity = match Trailer::from_line(trailer) {
            None => Integrity::Unchecked,
            Some(trailer) if trailer.checksum == self.checksum.to_hex() => Integrity::Intact,
            Some(_) => Integrity::Edited,
        };
        self.has_checksum |= integrity != Integrity::Unchecked;
        self.integrity = self.integrity.max(integrity);
    }

    /// Skips to the next `{`. Returns `false` at the end of the input.
    fn find_object(&mut self) -> Result<bool, InputError> {
        loop {
            let name = self.name;
            let line = self.line;
            let rest = self.input.fill_buf().with_context(|| format!("cannot read {name}"))?;
            match rest.first() {
                None => return Ok(false),
                Some(b'{') => {
                    self.is_empty = false;
                    return Ok(true);
                }
                Some(b'\n') => self.line += 1,
                // The last three form a byte order mark, which each of several concatenated files may have.
                Some(b' ' | b'\t' | b'\r' | 0xef | 0xbb | 0xbf) => {}
                Some(b'[') if !self.in_array => (self.in_array, self.is_empty) = (true, false),
                Some(b']') if self.in_array => self.in_array = false,
                Some(b',') if !self.is_empty => {}
                Some(_) => return Err(invalid_line(name, line, not_an_object(rest))),
            }
            self.input.consume(1);
        }
    }

    /// Reads up to the closing brace. Entries have no multi-line strings, and no nesting other than a list of
    /// siblings. This also stops at the first sign of anything else, and the parser reports it.
    fn read_object(&mut self) -> Result<Vec<u8>, InputError> {
        let name = self.name;
        let line = self.line;
        self.input.consume(1);
        let mut object = vec![b'{'];
        let mut in_string = false;
        let mut is_escaped = false;
        let mut place = Place::Entry;
        loop {
            let rest = self.input.fill_buf().with_context(|| format!("cannot read {name}"))?;
            if rest.is_empty() {
                return Err(self.truncated());
            }
            let end = rest.iter().position(|&byte| {
                self.line += usize::from(byte == b'\n');
                match byte {
                    b'\n' if in_string => return true,
                    _ if is_escaped => is_escaped = false,
                    b'\\' if in_string => is_escaped = true,
                    b'"' => in_string = !in_string,
                    b'}' | b'{' | b'[' | b']' if !in_string => match (place, byte) {
                        (Place::Entry, b'[') | (Place::Sibling, b'}') => place = Place::List,
                        (Place::List, b'{') => place = Place::Sibling,
                        (Place::List, b']') => place = Place::Entry,
                        _ => return true,
                    },
                    _ => {}
                }
                false
            });
            let taken = end.map_or(rest.len(), |end| end + 1);
            if object.len() + taken > MAX_ENTRY_BYTES {
                let mib = MAX_ENTRY_BYTES >> 20;
                let reason = format!("the line is too long: an entry can have at most {mib} MiB");
                return Err(invalid_line(name, line, reason));
            }
            object.extend_from_slice(&rest[..taken]);
            self.input.consume(taken);
            if end.is_some() {
                return Ok(object);
            }
        }
    }

    fn truncated(&self) -> InputError {
        let Self { name, line, .. } = *self;
        let message = if self.in_backup {
            format!("{name} is truncated at line {line}: it has only the beginning of a backup")
        } else {
            format!("{name} is truncated: line {line} ends within a JSON object or array")
        };
        InputError::Invalid { line, reason: "the file is truncated".into(), message }
    }

    /// Describes why the object that starts at `line` is not an entry.
    fn invalid(&self, mut line: usize, object: &[u8], error: &EntryError) -> InputError {
        let mut message = error.to_string();
        // The parser counts lines from the start of the object.
        if let EntryError::Json(text) = error
            && let Some((text, position)) = text.rsplit_once(" at line ")
        {
            let within = position.split(' ').next().and_then(|it| it.parse::<usize>().ok());
            let lines = object.trim_ascii_end().split(|byte| *byte == b'\n').count();
            line += within.unwrap_or(1).clamp(1, lines) - 1;
            let is_syntax = serde_json::from_slice::<Value>(object).is_err_and(|it| it.is_syntax());
            message = format!("{}{text}", if is_syntax { "invalid JSON: " } else { "" });
        }
        let advice = if str::from_utf8(object).is_err() {
            "; the input is not UTF-8, so save it as UTF-8"
        } else if message.starts_with("unknown field `ts`") {
            "; for mini-dynamo data, pass its directory with --from-reference"
        } else if message.starts_with("invalid type") && message.ends_with("a string") {
            "; keys and values must be JSON strings"
        } else if message.ends_with("expected u64") {
            "; expires_ms must be a JSON integer"
        } else if self.in_backup {
            "; the backup is truncated or damaged"
        } else {
            ""
        };
        invalid_line(self.name, line, message + advice)
    }
}

fn invalid_line(name: &str, line: usize, reason: impl Into<String>) -> InputError {
    let reason = reason.into();
    InputError::Invalid { line, message: format!("{name}, line {line}: {reason}"), reason }
}

fn not_an_object(rest: &[u8]) -> String {
    const SHOWN_BYTES: usize = 24;
    let start = &rest[..rest.len().min(SHOWN_BYTES)];
    let found = match foreign_format(rest) {
        Some(problem) => return problem.to_owned(),
        None if start.contains(&0) => {
            "binary data; use `quorate restore` for the files of a node backup".to_owned()
        }
        None => {
            let line = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
            format!("{:?}", String::from_utf8_lossy(line))
        }
    };
    format!(r#"expected a JSON object such as {{"key": "cat", "value": "meow"}}, found {found}"#)
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, io::Write};

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    const A: &str = r#"{"key":"a","value":"}\"{\\"}"#;
    const B: &str = r#"{"key":"b","siblings":[{"value":"[,]","version":"0000000000000002-n1.1"},{"value":"}","version":"0000000000000001-n1.1"}]}"#;
    const HEADER: &str = r#"{"backup_began_ms":7}"#;
    const TRAILER: &str = r#"{"backup_values":1}"#;

    /// The keys in `input`, or the error.
    fn keys(input: impl Read) -> String {
        let read = || {
            let mut entries = Entries::new(input, "input")?;
            let mut keys = String::new();
            while let Some(entry) = entries.read()? {
                keys += &entry.key.to_string();
            }
            Ok(keys)
        };
        read().unwrap_or_else(|error: InputError| error.to_string())
    }

    /// Returns one byte per read, as a slow pipe can.
    struct Trickle<'a>(&'a [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.by_ref().take(1).read(buffer)
        }
    }

    #[test]
    fn lines_arrays_pretty_printed_objects_and_concatenated_backups_are_read() {
        let backups = [HEADER, A, TRAILER, HEADER, B, TRAILER];
        let pretty = backups.map(|it| format!("{:#}", it.parse::<Value>().unwrap()));
        for text in [
            format!("{A}\n{B}"),
            format!("\u{feff}{A}\r\n\r\n\u{feff}{B}\r\n"),
            format!("[{A},{B}]"),
            format!("[{A}]\n[]\n[\n{B}\n]\n"),
            backups.join("\n"),
            format!("{A}\n{HEADER}\n{B}\n{TRAILER}\n"),
            pretty.join("\n"),
            format!("[\n{}\n]", pretty.join(",\n")),
        ] {
            assert_eq!(keys(Trickle(text.as_bytes())), "ab", "{text}");
            let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
            gzip.write_all(text.as_bytes()).unwrap();
            assert_eq!(keys(Trickle(&gzip.finish().unwrap().repeat(2))), "abab", "{text}");
        }
    }

    #[test]
    fn a_backup_or_an_array_that_is_cut_anywhere_is_rejected() {
        for text in [[HEADER, A, TRAILER].join("\n"), format!("[{A},\n{B}]")] {
            for len in 1..text.len() {
                assert!(keys(&text.as_bytes()[..len]).contains("truncated"), "{}", &text[..len]);
            }
        }
    }

    fn backup_with_checksum() -> String {
        let lines = format!("{HEADER}\n{A}\n{B}\n");
        let mut checksum = Checksum::default();
        checksum.update(lines.as_bytes());
        format!("{lines}{{\"backup_values\":2,\"checksum\":\"{}\"}}\n", checksum.to_hex())
    }

    fn integrity(input: &[u8]) -> Option<Integrity> {
        let mut entries = Entries::new(input, "input").ok()?;
        while entries.read().ok()?.is_some() {}
        Some(entries.integrity())
    }

    #[test]
    fn any_flipped_bit_is_noticed() {
        let backup = backup_with_checksum();
        for bit in 0..backup.len() * 8 {
            let mut damaged = backup.clone().into_bytes();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let integrity = integrity(&damaged);
            assert_matches!(integrity, None | Some(Integrity::Edited), "bit {bit}: {integrity:?}");
        }
    }

    #[test]
    fn each_backup_of_an_input_is_compared_with_its_own_checksum() {
        let backup = backup_with_checksum();
        let edited = backup.replace("[,]", "abc");
        for (text, expected) in [
            (format!("{backup}\n{backup}"), Integrity::Intact),
            (format!("{A}\n{backup}"), Integrity::Edited),
            (format!("{backup}{A}\n"), Integrity::Edited),
            (format!("{backup}{A}\n{backup}"), Integrity::Edited),
            (format!("{HEADER}\n{A}\n{TRAILER}\n{B}"), Integrity::Unchecked),
            (backup.replace('\n', "\r\n"), Integrity::Intact),
            (format!("{HEADER}\n{A}\n{TRAILER}\n{backup}"), Integrity::Unchecked),
            (format!("{edited}{backup}"), Integrity::Edited),
            (backup.replace(A, "").replace("values\":2", "values\":1"), Integrity::Edited),
        ] {
            assert_eq!(integrity(text.as_bytes()), Some(expected), "{text}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        let text = |text: String| text.into_bytes();
        for (input, expected) in [
            (text([HEADER, A, HEADER, B, TRAILER].join("\n")), "truncated at line 3"),
            (text([HEADER, A, B, TRAILER].join("\n")), "contains 2 values, but the backup had 1"),
            (text(format!("{A}\n{{\"key\":\"b\n{B}")), "line 2: invalid JSON: control character"),
            (text(format!("{A}\n{{\n\"key\":\"b\",\n\"ttl\":1}}")), "line 4: unknown field `ttl`"),
            (br#"{"key":"a","value":{"b":1}}"#.to_vec(), "must be JSON strings"),
            (br#"{"key":"a","value":"","ts":1}"#.to_vec(), "--from-reference"),
            (b"{\"key\":\"a\",\"value\":\"caf\xe9\"}".to_vec(), "not UTF-8"),
            (b"key,value\na,b\n".to_vec(), "found \"key,value\""),
            (b"\x28\xb5\x2f\xfd".to_vec(), "zstd -dc"),
            ([&[0; 257][..], b"ustar"].concat(), "tar archive"),
        ] {
            let error = keys(&input[..]);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn an_endless_line_is_rejected() {
        let error = keys(br#"{"key":"a","value":""#.chain(io::repeat(b'a')));
        assert!(error.contains("line 1: the line is too long"), "{error}");
    }
}
