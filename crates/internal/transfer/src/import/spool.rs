//! Holds a whole input before any of it is imported, and sorts it by token.
//!
//! An input that fits in one run never touches the disk.

use std::{cmp::Reverse, collections::BTreeMap, io};

use bytes::{Buf, BufMut, Bytes};
use quorate_record::{Key, MediaType, Timestamp};

use super::buffer::{BATCH_BYTES, BATCH_ENTRIES, Buffer, memory};
use crate::{
    Entry,
    collection::Collection,
    entry::{Rank, WrittenAt, siblings_from_json, siblings_to_json},
    ledger::Id,
    runs::Runs,
};

/// The memory use at which the buffered entries are written as a run.
const RUN_BYTES: usize = 32 << 20;
/// Small, because each run has its own, and a large input has thousands of runs.
const READ_BUFFER_BYTES: usize = 1 << 10;

const HAS_VALUE: u8 = 1;
const HAS_EXPIRY: u8 = 2;
const HAS_SIBLINGS: u8 = 4;
const IS_PARTIAL: u8 = 8;

pub(crate) struct Spool {
    run_bytes: usize,
    buffer: Buffer,
    /// `None` as long as all entries fit in the buffer.
    runs: Option<Runs<Head>>,
    /// The large collections of the entries in `runs`, by their key and their summary.
    collections: BTreeMap<(Id, Option<Bytes>), Box<Collection>>,
    duplicates: u64,
}

/// The sort key of an entry. The order of the fields puts the winning entry of each key first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    id: Id,
    rank: Reverse<Rank>,
}

impl Default for Spool {
    fn default() -> Self {
        Self {
            run_bytes: RUN_BYTES,
            buffer: Buffer::default(),
            runs: None,
            collections: BTreeMap::new(),
            duplicates: 0,
        }
    }
}

impl Spool {
    pub(crate) fn insert(&mut self, entry: Entry) -> io::Result<()> {
        self.duplicates += u64::from(!self.buffer.insert(entry));
        if self.buffer.bytes() >= self.run_bytes { self.write_run() } else { Ok(()) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.runs.as_ref().is_none_or(Runs::is_empty)
    }

    /// The number of entries dropped since the last call because their key has a better one.
    pub(crate) fn take_duplicates(&mut self) -> u64 {
        std::mem::take(&mut self.duplicates)
    }

    /// Removes and returns the next batch in token order, with one entry for each key.
    pub(crate) fn take_batch(&mut self) -> io::Result<Vec<(Id, Entry)>> {
        if self.runs.is_some() && !self.buffer.is_empty() {
            self.write_run()?;
        }
        let Some(runs) = &mut self.runs else { return Ok(self.buffer.take_batch()) };
        runs.merge()?;
        let mut batch = Vec::<(Id, Entry)>::new();
        let mut bytes = 0;
        while let Some(&head) = runs.peek() {
            if batch.last().is_some_and(|(id, _)| *id == head.id) {
                runs.pop()?;
                self.duplicates += 1;
            } else if batch.len() < BATCH_ENTRIES && bytes < BATCH_BYTES {
                let mut entry = decode_entry(head, runs.pop()?)?;
                entry.collection = self.collections.remove(&(head.id, entry.value.clone()));
                bytes += memory(&entry);
                batch.push((head.id, entry));
            } else {
                break;
            }
        }
        Ok(batch)
    }

    fn write_run(&mut self) -> io::Result<()> {
        let new = || Runs::new(&std::env::temp_dir(), READ_BUFFER_BYTES, decode_head);
        let mut run = self.runs.get_or_insert_with(new).start_run();
        for (id, entry) in self.buffer.take_all() {
            run.push(&encode_head(id, entry.rank()), &encode_body(&entry))?;
            self.collections.extend(entry.collection.map(|it| ((id, entry.value), it)));
        }
        run.finish();
        Ok(())
    }
}

fn encode_head(id: Id, Rank { at, is_live }: Rank) -> Vec<u8> {
    let numbers = [id.token, id.check, at.timestamp.bits(), at.ns].map(u64::to_be_bytes);
    [numbers.as_flattened(), &[is_live.into()]].concat()
}

fn decode_head(mut bytes: Bytes) -> Head {
    let id = Id { token: bytes.get_u64(), check: bytes.get_u64() };
    let at = WrittenAt { timestamp: Timestamp::from_bits(bytes.get_u64()), ns: bytes.get_u64() };
    Head { id, rank: Reverse(Rank { at, is_live: bytes.get_u8() != 0 }) }
}

fn encode_body(entry: &Entry) -> Vec<u8> {
    let mut fields = Vec::new();
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    fields.put_u8(
        flag(entry.value.is_some(), HAS_VALUE)
            | flag(entry.expires_ms.is_some(), HAS_EXPIRY)
            | flag(!entry.older.is_empty(), HAS_SIBLINGS)
            | flag(entry.is_partial, IS_PARTIAL),
    );
    fields.put_u64(entry.expires_ms.unwrap_or(0));
    let media_type = entry.media_type.as_ref().map_or("", MediaType::as_str);
    for field in [entry.key.as_bytes(), media_type.as_bytes()] {
        fields.put_u16(u16::try_from(field.len()).expect("keys and media types are short"));
        fields.put_slice(field);
    }
    if !entry.older.is_empty() {
        let older = siblings_to_json(&entry.older);
        fields.put_u64(older.len() as u64);
        fields.put_slice(older.as_bytes());
    }
    fields.put_slice(entry.value.as_deref().unwrap_or_default());
    fields
}

fn decode_entry(head: Head, mut body: Bytes) -> io::Result<Entry> {
    let flags = body.get_u8();
    let expires_ms = body.get_u64();
    let mut field = || {
        let len = body.get_u16();
        body.split_to(len.into())
    };
    let key = Key::new(field()).map_err(io::Error::other)?;
    let media_type = MediaType::new(&String::from_utf8_lossy(&field()));
    let mut older = Vec::new();
    if flags & HAS_SIBLINGS != 0 {
        let len = usize::try_from(body.get_u64()).map_err(io::Error::other)?;
        older = siblings_from_json(&body.split_to(len)).map_err(io::Error::other)?;
    }
    let WrittenAt { timestamp: at, ns: at_ns } = head.rank.0.at;
    let value = (flags & HAS_VALUE != 0).then_some(body);
    let expires_ms = (flags & HAS_EXPIRY != 0).then_some(expires_ms);
    Ok(Entry {
        key,
        value,
        at,
        at_ns,
        expires_ms,
        media_type,
        older,
        collection: None,
        is_partial: flags & IS_PARTIAL != 0,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_record::Sibling;

    use super::*;

    fn entry(number: u64) -> Entry {
        let key = Key::new((number % 20_000).to_string()).unwrap();
        let value = (!number.is_multiple_of(7)).then(|| number.to_string().into());
        let older = || Sibling::new("0000000000000001-n1.1".parse().unwrap(), "older".into());
        Entry {
            older: number.is_multiple_of(13).then(older).into_iter().collect(),
            at_ns: number % 2,
            is_partial: number.is_multiple_of(17),
            expires_ms: number.is_multiple_of(5).then_some(u64::MAX - number),
            media_type: MediaType::new("text/csv").filter(|_| number.is_multiple_of(11)),
            ..Entry::new(key, value, Timestamp::from_bits(number / 20_000 * (number % 3) % 2))
        }
    }

    #[test]
    #[ignore = "slow"]
    fn the_first_of_the_newest_entries_of_each_key_comes_back_from_memory_or_disk() {
        let mut expected = BTreeMap::new();
        for entry in (0..50_000).map(entry) {
            let best = expected.entry(Id::of(&entry.key)).or_insert(entry.clone());
            if entry.written() > best.written() {
                *best = entry;
            }
        }
        for run_bytes in [RUN_BYTES, 100_000] {
            let mut spool = Spool { run_bytes, ..Spool::default() };
            (0..50_000).for_each(|number| spool.insert(entry(number)).unwrap());
            assert_eq!(spool.runs.is_some(), run_bytes < RUN_BYTES);
            let mut taken = Vec::new();
            while !spool.is_empty() {
                taken.extend(spool.take_batch().unwrap());
            }
            assert!(taken.into_iter().eq(expected.clone()));
            assert_eq!(spool.take_duplicates(), 30_000);
        }
    }

    #[test]
    fn a_live_entry_beats_an_expired_one_of_the_same_age_in_another_run() {
        let mut spool = Spool { run_bytes: 1, ..Spool::default() };
        spool.insert(Entry { expires_ms: Some(1), ..entry(1) }).unwrap();
        spool.insert(entry(1)).unwrap();
        assert_eq!(spool.take_batch().unwrap(), [(Id::of(&entry(1).key), entry(1))]);
        assert_eq!(spool.take_duplicates(), 1);
    }

    #[test]
    fn entries_can_be_inserted_between_batches() {
        let mut spool = Spool { run_bytes: 1, ..Spool::default() };
        for entry in (0..3).map(entry) {
            spool.insert(entry.clone()).unwrap();
            assert!(!spool.is_empty());
            assert_eq!(spool.take_batch().unwrap(), [(Id::of(&entry.key), entry)]);
            assert!(spool.is_empty());
        }
    }

    #[test]
    fn large_values_come_back_from_the_file_in_batches_of_limited_size() {
        let value = Bytes::from(vec![7; BATCH_BYTES / 2]);
        let mut spool = Spool { run_bytes: 1, ..Spool::default() };
        for number in [1, 2, 3, 1, 2, 3] {
            spool.insert(Entry { value: Some(value.clone()), ..entry(number) }).unwrap();
        }
        for count in [2, 1, 0] {
            let batch = spool.take_batch().unwrap();
            assert_eq!((batch.len() as u64, spool.take_duplicates()), (count, count));
            assert!(batch.iter().all(|(_, entry)| entry.value.as_ref() == Some(&value)));
        }
    }
}
