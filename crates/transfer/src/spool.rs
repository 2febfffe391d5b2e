//! Holds a whole input before any of it is imported: an external merge sort by token.
//!
//! Sorted runs go to one temporary file, which has no name and is readable only by its owner. An
//! input that fits in one run never touches the disk.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::{File, Permissions},
    io::{self, BufWriter, Seek, Write},
    os::unix::fs::{FileExt, PermissionsExt},
    path::Path,
};

use bytes::{Buf, BufMut, Bytes};
use quorate_record::{Key, MediaType, Timestamp};

use crate::{
    Entry,
    buffer::{BATCH_BYTES, BATCH_ENTRIES, Buffer, memory},
    entry::{Rank, WrittenAt, siblings_from_json, siblings_to_json},
    ledger::Id,
};

/// The memory use at which the buffered entries are written to the file.
const RUN_BYTES: usize = 32 << 20;
/// The id, the rank and the length of the body, as six numbers.
const HEAD_BYTES: usize = 6 * 8;

const HAS_VALUE: u8 = 1;
const HAS_EXPIRY: u8 = 2;
const HAS_SIBLINGS: u8 = 4;

pub(crate) struct Spool {
    run_bytes: usize,
    buffer: Buffer,
    file: Option<File>,
    /// The next entry of each run in the file. Bodies stay on disk, because they can be large.
    heads: BinaryHeap<Reverse<Head>>,
    duplicates: u64,
}

/// An entry in the file. The order of the fields puts the winning entry of each key first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    id: Id,
    rank: Reverse<Rank>,
    body_start: u64,
    body_bytes: u64,
    run_end: u64,
}

impl Default for Spool {
    fn default() -> Self {
        let (buffer, heads) = Default::default();
        Self { run_bytes: RUN_BYTES, buffer, file: None, heads, duplicates: 0 }
    }
}

impl Spool {
    pub(crate) fn insert(&mut self, entry: Entry) -> io::Result<()> {
        self.duplicates += u64::from(!self.buffer.insert(entry));
        if self.buffer.bytes() >= self.run_bytes { self.write_run() } else { Ok(()) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.heads.is_empty()
    }

    /// The number of entries dropped since the last call because their key has a better one.
    pub(crate) fn take_duplicates(&mut self) -> u64 {
        std::mem::take(&mut self.duplicates)
    }

    /// Removes and returns the next batch in token order, with one entry for each key.
    pub(crate) fn take_batch(&mut self) -> io::Result<Vec<(Id, Entry)>> {
        if self.file.is_some() && !self.buffer.is_empty() {
            self.write_run()?;
        }
        let Some(file) = &self.file else { return Ok(self.buffer.take_batch()) };
        let (mut batch, mut bytes) = (Vec::<(Id, Entry)>::new(), 0);
        while let Some(&Reverse(head)) = self.heads.peek() {
            if batch.last().is_some_and(|(id, _)| *id == head.id) {
                self.duplicates += 1;
            } else if batch.len() < BATCH_ENTRIES && bytes < BATCH_BYTES {
                let entry = read_entry(file, &head)?;
                bytes += memory(&entry);
                batch.push((head.id, entry));
            } else {
                break;
            }
            self.heads.pop();
            self.heads.extend(read_head(file, head.body_start + head.body_bytes, head.run_end)?);
        }
        Ok(batch)
    }

    fn write_run(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(private_file(&std::env::temp_dir())?),
        };
        let start = file.stream_position()?;
        let mut output = BufWriter::new(&*file);
        for (id, entry) in self.buffer.take_all() {
            write_entry(&mut output, id, &entry)?;
        }
        output.flush()?;
        drop(output);
        let end = file.stream_position()?;
        self.heads.extend(read_head(file, start, end)?);
        Ok(())
    }
}

pub(crate) fn private_file(directory: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(directory)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}

fn write_entry(output: &mut impl Write, id: Id, entry: &Entry) -> io::Result<()> {
    let value = entry.value.as_deref().unwrap_or_default();
    let mut fields = Vec::new();
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    fields.put_u8(
        flag(entry.value.is_some(), HAS_VALUE)
            | flag(entry.expires_ms.is_some(), HAS_EXPIRY)
            | flag(!entry.older.is_empty(), HAS_SIBLINGS),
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
    let Rank { at, is_live } = entry.rank();
    let body_bytes = (fields.len() + value.len()) as u64;
    for number in [id.token, id.check, at.timestamp.bits(), at.ns, is_live.into(), body_bytes] {
        output.write_all(&number.to_be_bytes())?;
    }
    output.write_all(&fields)?;
    output.write_all(value)
}

/// Reads the head of the entry at `start`; `None` at the end of the run.
fn read_head(file: &File, start: u64, run_end: u64) -> io::Result<Option<Reverse<Head>>> {
    if start == run_end {
        return Ok(None);
    }
    let mut bytes = [0; HEAD_BYTES];
    file.read_exact_at(&mut bytes, start)?;
    let mut bytes = &bytes[..];
    let id = Id { token: bytes.get_u64(), check: bytes.get_u64() };
    let at = WrittenAt { timestamp: Timestamp::from_bits(bytes.get_u64()), ns: bytes.get_u64() };
    let rank = Reverse(Rank { at, is_live: bytes.get_u64() != 0 });
    let (body_start, body_bytes) = (start + HEAD_BYTES as u64, bytes.get_u64());
    Ok(Some(Reverse(Head { id, rank, body_start, body_bytes, run_end })))
}

fn read_entry(file: &File, head: &Head) -> io::Result<Entry> {
    let mut body = vec![0; usize::try_from(head.body_bytes).map_err(io::Error::other)?];
    file.read_exact_at(&mut body, head.body_start)?;
    let mut body = Bytes::from(body);
    let (flags, expires_ms) = (body.get_u8(), body.get_u64());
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
    Ok(Entry { key, value, at, at_ns, expires_ms, media_type, older })
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, os::unix::fs::MetadataExt};

    use quorate_record::Sibling;

    use super::*;

    fn entry(number: u64) -> Entry {
        let key = Key::new((number % 20_000).to_string()).unwrap();
        let value = (!number.is_multiple_of(7)).then(|| number.to_string().into());
        let older = || Sibling::new("0000000000000001-n1.1".parse().unwrap(), "older".into());
        Entry {
            older: number.is_multiple_of(13).then(older).into_iter().collect(),
            at_ns: number % 2,
            expires_ms: number.is_multiple_of(5).then_some(u64::MAX - number),
            media_type: MediaType::new("text/csv").filter(|_| number.is_multiple_of(11)),
            ..Entry::new(key, value, Timestamp::from_bits(number / 20_000 * (number % 3) % 2))
        }
    }

    #[test]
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
            assert_eq!(spool.file.is_some(), run_bytes < RUN_BYTES);
            let mut taken = Vec::new();
            while !spool.is_empty() {
                taken.extend(spool.take_batch().unwrap());
            }
            assert!(taken.into_iter().eq(expected.clone()));
            assert_eq!(spool.take_duplicates(), 30_000);
        }
    }

    #[test]
    fn the_file_has_no_name() {
        let mut spool = Spool { run_bytes: 1, ..Spool::default() };
        spool.insert(entry(1)).unwrap();
        let metadata = spool.file.unwrap().metadata().unwrap();
        assert_eq!((metadata.nlink(), metadata.mode() & 0o777), (0, 0o600));
    }
}
