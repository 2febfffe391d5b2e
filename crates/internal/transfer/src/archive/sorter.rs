//! Sorts any number of records by the token of their key. That is the order in which an import is fastest.

use std::{io, ops::Range, path::Path};

use bytes::{Buf, Bytes};
use quorate_history::merge;
use quorate_record::{Key, Record, decode_record, decode_record_view, encode_record};

use crate::{runs::Runs, tape::READ_BUFFER_BYTES};

/// The size of the records that are sorted in memory, and then written out as one run.
const RUN_BYTES: usize = 16 << 20;

/// The role of a record among those of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// One of the key's values in the base.
    Base,
    /// A placeholder that marks the key; see [`Replay::mark`](super::replay::Replay::mark).
    Mark,
    /// A change between the previous cut and the one with this index. A run merges such records of a key into one.
    Below(u8),
}

impl Part {
    const fn to_byte(self) -> u8 {
        match self {
            Self::Base => 0,
            Self::Mark => 1,
            Self::Below(cut) => 2 + cut,
        }
    }

    const fn from_byte(byte: u8) -> Self {
        match byte {
            0 => Self::Base,
            1 => Self::Mark,
            _ => Self::Below(byte - 2),
        }
    }
}

pub(super) struct Sorter {
    run_bytes: usize,
    /// The encoded records of the next run.
    encoded: Vec<u8>,
    /// The token and the part of each of those records, and its position in `encoded`.
    entries: Vec<(u64, Part, Range<usize>)>,
    runs: Runs<Head>,
}

/// The sorted records.
pub(super) struct Sorted(Runs<Head>);

/// The token, the key and the part of a record.
type Head = (u64, Bytes, Part);

impl Sorter {
    pub(super) fn new(directory: &Path) -> Self {
        let runs = Runs::new(directory, READ_BUFFER_BYTES, decode_head);
        Self { run_bytes: RUN_BYTES, encoded: Vec::new(), entries: Vec::new(), runs }
    }

    pub(super) fn add(&mut self, key: &Key, part: Part, record: &Record) -> io::Result<()> {
        let start = self.encoded.len();
        encode_record(key, record, &mut self.encoded);
        self.entries.push((quorate_ring::token(key.as_bytes()), part, start..self.encoded.len()));
        if self.encoded.len() >= self.run_bytes { self.write_run() } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> io::Result<Sorted> {
        self.write_run()?;
        self.runs.merge()?;
        Ok(Sorted(self.runs))
    }

    fn write_run(&mut self) -> io::Result<()> {
        let encoded = Bytes::from(std::mem::take(&mut self.encoded));
        let key = |range: &Range<usize>| {
            decode_record_view(&encoded[range.clone()]).map_or(&[][..], |it| it.key)
        };
        self.entries.sort_unstable_by(|one, other| {
            one.0.cmp(&other.0).then_with(|| (key(&one.2), one.1).cmp(&(key(&other.2), other.1)))
        });
        let mut run = self.runs.start_run();
        let mut head = Vec::new();
        let mut merged = Vec::new();
        let same = self.entries.chunk_by(|one, other| {
            (one.0, one.1) == (other.0, other.1)
                && matches!(one.1, Part::Below(_))
                && key(&one.2) == key(&other.2)
        });
        for entries in same {
            let (token, part, first) = &entries[0];
            head.clear();
            head.extend(token.to_le_bytes().into_iter().chain([part.to_byte()]));
            head.extend_from_slice(key(first));
            if entries.len() == 1 {
                run.push(&head, &encoded[first.clone()])?;
                continue;
            }
            let (key, mut record) = decode(&encoded.slice(first.clone()))?;
            for (.., range) in &entries[1..] {
                record = merge(record, decode(&encoded.slice(range.clone()))?.1);
            }
            merged.clear();
            encode_record(&key, &record, &mut merged);
            run.push(&head, &merged)?;
        }
        self.entries.clear();
        run.finish();
        Ok(())
    }
}

impl Sorted {
    /// Starts again at the first key.
    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.0.rewind()
    }

    /// Calls `each` with every record of the next key, and returns that key.
    pub(super) fn next_key(
        &mut self,
        mut each: impl FnMut(Part, Record),
    ) -> io::Result<Option<Key>> {
        let mut current: Option<Key> = None;
        while let Some((_, key, part)) = self.0.peek()
            && current.as_ref().is_none_or(|current| current.as_bytes() == key)
        {
            let part = *part;
            let (key, record) = decode(&self.0.pop()?)?;
            each(part, record);
            current.get_or_insert(key);
        }
        Ok(current)
    }
}

fn decode_head(mut head: Bytes) -> Head {
    let token = head.get_u64_le();
    let part = Part::from_byte(head.get_u8());
    (token, head, part)
}

pub(super) fn decode(encoded: &Bytes) -> io::Result<(Key, Record)> {
    decode_record(encoded).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn each_key_comes_once_with_its_base_values_and_its_newest_changes_from_memory_or_disk() {
        for (count, run_bytes) in [(3_000, RUN_BYTES), (60_000, 100_000)] {
            let mut sorter = Sorter { run_bytes, ..Sorter::new(&std::env::temp_dir()) };
            let mut expected = BTreeMap::<(u64, Key), (u64, Option<Record>)>::new();
            for number in 0..count {
                let key = Key::new((number % 20_011 % (count / 3)).to_string()).unwrap();
                let version = format!("{:016x}-n1.1", number * 7_919 % 100_003).parse().unwrap();
                let record = Record::live(version, vec![7; 80]);
                let part = if number % 5 == 0 { Part::Base } else { Part::Below(1) };
                sorter.add(&key, part, &record).unwrap();
                let (bases, newest) =
                    expected.entry((quorate_ring::token(key.as_bytes()), key)).or_default();
                *bases += u64::from(part == Part::Base);
                *newest = newest.take().max((part != Part::Base).then_some(record));
            }
            let mut sorted = sorter.finish().unwrap();
            for ((_, key), parts) in expected {
                let mut bases = 0;
                let mut newest = None;
                let next = sorted.next_key(|part, record| match part {
                    Part::Base => bases += 1,
                    _ => newest = newest.take().max(Some(record)),
                });
                assert_eq!((next.unwrap(), (bases, newest)), (Some(key), parts));
            }
            assert_eq!(sorted.next_key(|_, _| {}).unwrap(), None);
        }
    }

    #[test]
    fn the_records_of_a_key_come_in_the_order_of_their_parts() {
        let key = Key::new("key").unwrap();
        let record = Record::live("0000000000000001-n1.1".parse().unwrap(), vec![7]);
        let parts = [Part::Base, Part::Mark, Part::Below(0), Part::Below(1)];
        for run_bytes in [RUN_BYTES, 1] {
            let mut sorter = Sorter { run_bytes, ..Sorter::new(&std::env::temp_dir()) };
            parts.iter().rev().for_each(|part| sorter.add(&key, *part, &record).unwrap());
            let mut seen = Vec::new();
            sorter.finish().unwrap().next_key(|part, _| seen.push(part)).unwrap();
            assert_eq!(seen, parts);
        }
    }
}
