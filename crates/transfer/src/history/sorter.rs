//! An external merge sort of records, by the token of their key. That is the order in which an import is fastest.

use std::{cmp::Reverse, collections::BinaryHeap, io, ops::Range, path::Path};

use bytes::{Buf, Bytes};
use quorate_history::internal::merge;
use quorate_record::{Key, Record, decode_record, decode_record_view, encode_record};

use super::tape::{Items, Tape};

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
    /// The sorted runs. Each record takes two items: a head with its token, part and key, and then the record itself.
    /// Merging thus keeps only one head per run in memory, and not one value.
    tape: Tape,
    /// The position of each run in `tape`.
    runs: Vec<Range<u64>>,
}

/// The sorted records.
pub(super) struct Sorted {
    runs: Vec<Items>,
    /// The token, the key and the part of each run's next record, and the index of the run.
    heads: BinaryHeap<Reverse<(u64, Bytes, Part, usize)>>,
}

impl Sorter {
    pub(super) fn new(directory: &Path) -> Self {
        let (encoded, entries, runs) = Default::default();
        Self { run_bytes: RUN_BYTES, encoded, entries, tape: Tape::new(directory), runs }
    }

    pub(super) fn add(&mut self, key: &Key, part: Part, record: &Record) -> io::Result<()> {
        let start = self.encoded.len();
        encode_record(key, record, &mut self.encoded);
        self.entries.push((quorate_ring::token(key.as_bytes()), part, start..self.encoded.len()));
        if self.encoded.len() >= self.run_bytes { self.write_run() } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> io::Result<Sorted> {
        self.write_run()?;
        let recording = self.tape.finish()?;
        let runs: Vec<Items> = self.runs.into_iter().map(|run| recording.items_in(run)).collect();
        let mut sorted = Sorted { runs, heads: BinaryHeap::new() };
        (0..sorted.runs.len()).try_for_each(|run| sorted.read_head(run))?;
        Ok(sorted)
    }

    fn write_run(&mut self) -> io::Result<()> {
        let encoded = Bytes::from(std::mem::take(&mut self.encoded));
        let key = |range: &Range<usize>| {
            decode_record_view(&encoded[range.clone()]).map_or(&[][..], |it| it.key)
        };
        self.entries.sort_unstable_by(|one, other| {
            one.0.cmp(&other.0).then_with(|| (key(&one.2), one.1).cmp(&(key(&other.2), other.1)))
        });
        let (start, mut head, mut merged) = (self.tape.len_bytes(), Vec::new(), Vec::new());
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
            self.tape.push(&head)?;
            if entries.len() == 1 {
                self.tape.push(&encoded[first.clone()])?;
                continue;
            }
            let (key, mut record) = decode(&encoded.slice(first.clone()))?;
            for (.., range) in &entries[1..] {
                record = merge(record, decode(&encoded.slice(range.clone()))?.1);
            }
            merged.clear();
            encode_record(&key, &record, &mut merged);
            self.tape.push(&merged)?;
        }
        self.entries.clear();
        self.runs.push(start..self.tape.len_bytes());
        Ok(())
    }
}

impl Sorted {
    /// Calls `each` with every record of the next key, and returns that key.
    pub(super) fn next_key(
        &mut self,
        mut each: impl FnMut(Part, Record),
    ) -> io::Result<Option<Key>> {
        let mut current: Option<Key> = None;
        while let Some(Reverse((_, key, part, run))) = self.heads.peek()
            && current.as_ref().is_none_or(|current| current.as_bytes() == key)
        {
            let (part, run) = (*part, *run);
            self.heads.pop();
            let (key, record) = decode(&self.runs[run].next()?.unwrap_or_default())?;
            each(part, record);
            current.get_or_insert(key);
            self.read_head(run)?;
        }
        Ok(current)
    }

    fn read_head(&mut self, run: usize) -> io::Result<()> {
        if let Some(mut head) = self.runs[run].next()? {
            let (token, part) = (head.get_u64_le(), Part::from_byte(head.get_u8()));
            self.heads.push(Reverse((token, head, part, run)));
        }
        Ok(())
    }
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
                let (mut bases, mut newest) = (0, None);
                let next = sorted.next_key(|part, record| match part {
                    Part::Base => bases += 1,
                    _ => newest = newest.take().max(Some(record)),
                });
                assert_eq!((next.unwrap(), (bases, newest)), (Some(key), parts));
            }
            assert_eq!(sorted.next_key(|_, _| {}).unwrap(), None);
        }
    }
}
