use std::{
    collections::{BTreeMap, btree_map},
    fmt, fs,
    io::{self, BufRead, BufReader},
    path::Path,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_record::{Key, MAX_VALUE_BYTES, Timestamp};
use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, Visitor},
};

use crate::Entry;

/// Reads the data directories of mini-dynamo (the Go store), and keeps the newest record for each
/// key.
///
/// A directory contains `kv_ID.wal`, with one record per line; `kv_ID.snap.json`, a JSON object
/// that maps keys to records; and `hints_ID.wal`, whose lines add and remove hints for other nodes.
/// All data is held in memory, as it is in mini-dynamo.
#[derive(Debug, Default)]
pub struct Reference {
    newest: BTreeMap<String, Record>,
    left_out: Vec<String>,
    has_lost_records: bool,
}

#[derive(Clone, Debug, Deserialize)]
struct Record {
    key: String,
    #[serde(default, deserialize_with = "base64")]
    value: Vec<u8>,
    ts: i64,
    #[serde(default)]
    writer_id: String,
    #[serde(default)]
    deleted: bool,
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
enum Hint {
    Add { target: String, record: Record },
    Del { target: String, key: String, ts: i64, writer_id: String },
}

impl Reference {
    /// Reads a data directory. Unusable records are skipped, and reported by
    /// [`left_out`](Self::left_out).
    ///
    /// # Errors
    /// If the directory or one of its data files cannot be read, or it contains no mini-dynamo data
    /// files.
    pub fn add_folder(&mut self, folder: &Path) -> io::Result<()> {
        let mut paths: Vec<_> =
            fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        paths.sort_unstable();
        let mut found = false;
        let mut leftovers = Vec::new();
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            match name.split_once('_') {
                Some(("kv", rest)) if rest.ends_with(".wal") => self.add_log(&path)?,
                Some(("kv", rest)) if rest.ends_with(".snap.json") => self.add_snapshot(&path)?,
                Some(("hints", rest)) if rest.ends_with(".wal") => self.add_hints(&path)?,
                Some(("kv" | "hints", rest)) if rest.ends_with(".tmp") => {
                    leftovers.push(format!(
                        "{}: a temporary file that mini-dynamo did not finish writing",
                        path.display()
                    ));
                    continue;
                }
                _ => continue,
            }
            found = true;
        }
        if found {
            self.left_out.extend(leftovers);
            return Ok(());
        }
        let text =
            format!("{} contains no kv_ID.wal, kv_ID.snap.json or hints_ID.wal", folder.display());
        let text = leftovers.iter().fold(text, |text, leftover| format!("{text}; {leftover}"));
        Err(io::Error::new(io::ErrorKind::NotFound, text))
    }

    /// One message for each record, line or part of a file that was skipped.
    #[must_use]
    pub fn left_out(&self) -> &[String] {
        &self.left_out
    }

    /// Whether a record that was [left out](Self::left_out) may have been acknowledged. A crash also leaves an unfinished last line or
    /// temporary file, which loses no such record.
    #[must_use]
    pub const fn has_lost_records(&self) -> bool {
        self.has_lost_records
    }

    /// The newest entry of each key.
    pub fn into_entries(self) -> impl Iterator<Item = Entry> {
        self.newest.into_values().filter_map(Record::into_entry)
    }

    fn add_log(&mut self, path: &Path) -> io::Result<()> {
        self.lines(path, |reference, record: Record| reference.add(record, path))
    }

    fn add_hints(&mut self, path: &Path) -> io::Result<()> {
        let mut pending = BTreeMap::new();
        self.lines(path, |_, hint: Hint| match hint {
            Hint::Add { target, record } => {
                let name = (target, record.key.clone(), record.ts, record.writer_id.clone());
                pending.insert(name, record);
            }
            Hint::Del { target, key, ts, writer_id } => {
                pending.remove(&(target, key, ts, writer_id));
            }
        })?;
        pending.into_values().for_each(|record| self.add(record, path));
        Ok(())
    }

    fn add_snapshot(&mut self, path: &Path) -> io::Result<()> {
        let records = Records(|record| self.add(record, path));
        let mut json = serde_json::Deserializer::from_reader(BufReader::new(fs::File::open(path)?));
        if let Err(error) = json.deserialize_map(records) {
            self.has_lost_records = true;
            self.left_out.push(format!("the rest of {}: {error}", path.display()));
        }
        Ok(())
    }

    fn lines<T: for<'a> Deserialize<'a>>(
        &mut self,
        path: &Path,
        mut add: impl FnMut(&mut Self, T),
    ) -> io::Result<()> {
        let mut lines = BufReader::new(fs::File::open(path)?).split(b'\n').enumerate().peekable();
        while let Some((number, line)) = lines.next() {
            let line = line?;
            if line.trim_ascii().is_empty() {
                continue;
            }
            match serde_json::from_slice(&line) {
                Ok(parsed) => add(self, parsed),
                Err(error) => {
                    // The last line is truncated if the process was killed while writing it.
                    let is_torn = error.is_eof() && lines.peek().is_none();
                    self.has_lost_records |= !is_torn;
                    let place = format!("{}, line {}", path.display(), number + 1);
                    self.left_out.push(format!("{place}: {error}"));
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, record: Record, path: &Path) {
        let problem = match Key::new(record.key.clone().into_bytes()) {
            Err(error) => Some(error.to_string()),
            Ok(_) if record.value.len() > MAX_VALUE_BYTES => {
                Some(format!("a value of {} bytes is too large", record.value.len()))
            }
            Ok(_) => None,
        };
        if let Some(problem) = problem {
            self.has_lost_records = true;
            let key: String = record.key.chars().take(64).collect();
            return self.left_out.push(format!("{}, key {key:?}: {problem}", path.display()));
        }
        match self.newest.entry(record.key.clone()) {
            btree_map::Entry::Vacant(place) => _ = place.insert(record),
            btree_map::Entry::Occupied(mut place) => {
                if record.order() > place.get().order() {
                    place.insert(record);
                }
            }
        }
    }
}

impl Record {
    /// The sort key of a record. As in the Go store, the writer id breaks ties between equal
    /// timestamps.
    fn order(&self) -> (i64, &str) {
        (self.ts, &self.writer_id)
    }

    fn into_entry(self) -> Option<Entry> {
        let value = (!self.deleted).then(|| Bytes::from(self.value));
        let entry = Entry::new(Key::new(self.key.into_bytes()).ok()?, value, timestamp(self.ts));
        Some(Entry { at_ns: u64::try_from(self.ts).unwrap_or(0), ..entry })
    }
}

/// Converts nanoseconds to a version timestamp, which counts milliseconds and 1/65,536 fractions of
/// a millisecond.
fn timestamp(nanoseconds: i64) -> Timestamp {
    const NS_PER_MS: u64 = 1_000_000;
    let nanoseconds = u64::try_from(nanoseconds).unwrap_or(0);
    let parts = nanoseconds % NS_PER_MS * (1 << 16) / NS_PER_MS;
    Timestamp::from_bits(Timestamp::from_wall_ms(nanoseconds / NS_PER_MS).bits() | parts)
}

/// Go writes an empty value as `null`, or not at all.
fn base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
    STANDARD.decode(text).map_err(D::Error::custom)
}

/// A visitor that passes each record of a snapshot to a callback as it is parsed.
struct Records<F>(F);

impl<'de, F: FnMut(Record)> Visitor<'de> for Records<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object that maps keys to records")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((_, record)) = map.next_entry::<String, Record>()? {
            (self.0)(record);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn entries(reference: Reference) -> Vec<(String, Option<String>)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let shown = |entry: Entry| (text(entry.key.as_bytes()), entry.value.map(|it| text(&it)));
        reference.into_entries().map(shown).collect()
    }

    fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::write(folder.path().join(name), text).unwrap();
        }
        folder
    }

    #[test]
    fn the_newest_record_wins_in_any_order() {
        let log = r#"{"key":"cat","value":"b2xk","ts":1,"writer_id":"n1"}
{"key":"cat","value":"bWVvdw==","ts":3,"writer_id":"n1"}
{"key":"dog","value":"d29vZg==","ts":2,"writer_id":"n1"}
{"key":"dog","ts":4,"writer_id":"n2","deleted":true}
{"key":"empty","ts":5,"writer_id":"n1"}
{"key":"torn","val"#;
        let snapshot = r#"{"cat":{"key":"cat","value":"b2xk","ts":2,"writer_id":"n1"},
            "fox":{"key":"fox","value":"Pw==","ts":1,"writer_id":"n1"}}"#;
        let hints = r#"{"op":"add","target":"n2","record":{"key":"cow","value":"bW9v","ts":7,"writer_id":"n1"}}
{"op":"add","target":"n2","record":{"key":"fox","value":"IQ==","ts":9,"writer_id":"n1"}}
{"op":"del","target":"n2","key":"fox","ts":9,"writer_id":"n1"}"#;
        let first = folder(&[("kv_n1.wal", log), ("kv_n1.snap.json", snapshot)]);
        let second = folder(&[("hints_n1.wal", hints), ("unrelated.txt", "")]);
        for folders in [[&first, &second], [&second, &first]] {
            let mut reference = Reference::default();
            for folder in folders {
                reference.add_folder(folder.path()).unwrap();
            }
            assert_eq!(reference.left_out().len(), 1, "{:?}", reference.left_out());
            assert!(!reference.has_lost_records());
            let expected = [
                ("cat", Some("meow")),
                ("cow", Some("moo")),
                ("dog", None),
                ("empty", Some("")),
                ("fox", Some("?")),
            ];
            let expected = expected.map(|(key, value)| (key.to_owned(), value.map(str::to_owned)));
            assert_eq!(entries(reference), expected);
        }
    }

    #[test]
    fn a_folder_without_data_is_an_error() {
        let error = Reference::default().add_folder(folder(&[("nodes.json", "{}")]).path());
        assert!(error.unwrap_err().to_string().contains("kv_ID.wal"));
    }

    #[test]
    fn a_leftover_temporary_snapshot_is_reported_and_not_read() {
        let snapshot = ("kv_n1.snap.json.tmp", r#"{"a":{"key":"a","value":"","ts":1}}"#);
        let mut reference = Reference::default();
        let error = reference.add_folder(folder(&[snapshot]).path()).unwrap_err();
        assert!(error.to_string().contains(snapshot.0), "{error}");
        reference.add_folder(folder(&[snapshot, ("kv_n1.wal", "")]).path()).unwrap();
        assert_matches!(reference.left_out(), [message] if message.contains(snapshot.0));
        assert_eq!(entries(reference), []);
    }

    #[test]
    fn times_keep_their_order() {
        let times = [-1, 0, 16, 999_999, 1_000_000, 1_797_978_072_749_000_100, i64::MAX];
        assert!(times.windows(2).all(|pair| timestamp(pair[0]) <= timestamp(pair[1])));
        assert_eq!(timestamp(1_797_978_072_749_000_100).wall_ms(), 1_797_978_072_749);
    }
}
