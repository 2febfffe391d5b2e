//! Snapshots: the whole index in one file, written while the store keeps running.
//!
//! A snapshot is used either completely or not at all. Each block's checksum is seeded with the previous one, so the
//! last checksum covers all blocks, their order and their number.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_planted::{buggify, planted};
use quorate_record::{Key, MAX_KEY_BYTES, MAX_NODE_ID_BYTES, NodeId, Timestamp, Version, Writer};

use super::shards::{Notes, Shards, decode_promise, encode_promise};
use crate::{
    fs::{File, Fs, durable_replace},
    log::{
        frame::checksum,
        queue::{LogAddress, LogError},
        recovery::OpenError,
    },
    store::index::{ENTRY_BYTES, Entry, Expiry, SHARDS, Secret, WriterId, Writers},
};

const MAGIC: [u8; 8] = *b"QUORSNAP";
const FORMAT_VERSION: u32 = 5;
/// The format version used if no value expires, so that older binaries can read the snapshot.
const WITHOUT_EXPIRIES: u32 = 4;
/// The format version used if there are neither expiring values nor conditional-write promises.
const WITHOUT_PROMISES: u32 = 3;
const HEADER_BYTES: usize = 48;
const BLOCK_HEADER_BYTES: usize = 8;

/// The kind of a block that defines further writers.
const WRITERS: u8 = 1;
/// The kind of a block with index entries of one shard.
const ENTRIES: u8 = 2;
/// The kind of the last block.
const END: u8 = 3;
const NOTES: u8 = 4;
const PROMISES: u8 = 5;
const EXPIRIES: u8 = 6;

/// The number of entries copied per lock acquisition. It is small, so that reads and writes do not wait long.
const BATCH_ENTRIES: usize = 512;
const BATCH_WRITERS: usize = 512;
/// An upper bound on the size of a block.
const MAX_BLOCK_BYTES: usize = 64 << 10;

const PROMISES_AT_ONCE: usize = 32;
const _: () =
    assert!(PROMISES_AT_ONCE * (MAX_KEY_BYTES + MAX_NODE_ID_BYTES + 64) < MAX_BLOCK_BYTES);

const EXPIRIES_AT_ONCE: usize = 2048;
pub(super) const EXPIRY_BYTES: usize = 24;
const _: () = assert!(EXPIRIES_AT_ONCE * EXPIRY_BYTES + 1 < MAX_BLOCK_BYTES);

/// The size of each file read and write.
const BUFFER_BYTES: usize = 256 << 10;

/// A completed snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The path of the snapshot file.
    pub path: PathBuf,
    /// The snapshot's number. Later snapshots have higher numbers.
    pub number: u64,
    /// The snapshot covers all records up to this log sequence number, and possibly some later ones.
    pub seq: u64,
    /// The number of records in the snapshot.
    pub records: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
}

/// The reason why a snapshot cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadSnapshot {
    /// The file is damaged at this offset.
    #[error("it is damaged at byte {offset}")]
    Damaged { offset: u64 },
    /// The file has this unsupported format version.
    #[error("it has format version {0}, but this binary supports version {FORMAT_VERSION}")]
    Version(u32),
    /// Reading the file failed.
    #[error("it cannot be read")]
    Io(#[from] io::Error),
}

/// An error from writing a snapshot.
#[derive(Debug)]
pub(crate) enum Unpublished {
    Io(io::Error),
    Log(LogError),
}

impl From<io::Error> for Unpublished {
    fn from(error: io::Error) -> Self {
        Unpublished::Io(error)
    }
}

/// Returns the path of a snapshot file.
pub(crate) fn snapshot_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.qsnap"))
}

/// Parses the number from a snapshot's file name.
pub(crate) fn snapshot_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".qsnap")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}

/// Returns the temporary path to which a snapshot is written before it is renamed.
pub(crate) fn unfinished_path(dir: &Path) -> PathBuf {
    dir.join("snapshot.tmp")
}

/// Writes the index to a temporary file, verifies it by reading it back, and then renames it. `sync` syncs the log.
pub(crate) fn publish(
    fs: &dyn Fs,
    dir: &Path,
    number: u64,
    shards: &Shards,
    sync: impl Fn() -> Result<(), LogError>,
) -> Result<SnapshotInfo, Unpublished> {
    let mut seq = shards.account().applied_seq;
    let unfinished = unfinished_path(dir);
    let file = fs.create(&unfinished)?;
    let version = match shards.promise_count() {
        _ if shards.has_expiries() => FORMAT_VERSION,
        0 => WITHOUT_PROMISES,
        _ => WITHOUT_EXPIRIES,
    };
    let mut writer = SnapshotWriter::begin(file, number, version, shards.secret);
    let mut batch = Vec::new();
    for shard in 0..SHARDS {
        let mut after = None;
        loop {
            let expiries = shards.copy_with_expiries(shard, after, batch_entries(), &mut batch);
            let Some(last) = batch.last() else { break };
            after = Some(last.position());
            planted!(TombstoneDroppedByAge, {
                let now_ms = shards.durable_ceiling().map_or(0, |(ceiling, _)| ceiling.wall_ms());
                let is_old = |it: &Entry| it.timestamp().wall_ms() + 3_000 < now_ms;
                batch.retain(|entry| !entry.is_tombstone() || !is_old(entry));
            });
            // Add the writers after copying the entries, so that every entry's writer is included.
            writer.add_writers(&shards.writers)?;
            writer.add_entries(shard, &batch)?;
            if version > WITHOUT_EXPIRIES {
                writer.add_expiries(&expiries)?;
            }
        }
    }
    planted!(SnapshotMissesWrites, {
        sync().map_err(Unpublished::Log)?;
        seq = shards.account().applied_seq;
    });
    if let Some((notes, place)) = shards.durable_notes() {
        writer.add_notes(&notes, place)?;
    }
    if version > WITHOUT_PROMISES {
        writer.add_promises(&shards.durable_promises())?;
    }

    let (file, records, bytes) = writer.end(seq, shards.durable_ceiling())?;
    // Unless the policy is `Always`, the snapshot may refer to frames that are not durable yet. After a crash, other
    // frames could be written at their addresses.
    sync().map_err(Unpublished::Log)?;
    file.sync_data()?;
    drop(file);
    let mut found = 0;
    let again = read(fs, &unfinished, number, &mut |block| {
        if let Block::Entries(entries, _) = block {
            found += entries.len() as u64;
        }
    })
    .map_err(io::Error::other)?;
    if (again.info.seq, again.info.bytes, found) != (seq, bytes, records) {
        return Err(
            io::Error::other("the snapshot failed verification after it was written").into()
        );
    }
    let path = snapshot_path(dir, number);
    durable_replace(fs, &unfinished, &path)?;
    Ok(SnapshotInfo { path, number, seq, records, bytes })
}

fn batch_entries() -> usize {
    if buggify!(OneRecordSnapshotted) { 1 } else { BATCH_ENTRIES }
}

/// Everything in a snapshot except its index entries.
pub(crate) struct Contents {
    pub(crate) info: SnapshotInfo,
    pub(crate) secret: Secret,
    pub(crate) writers: Writers,
    pub(crate) ceiling: Option<(Timestamp, LogAddress)>,
    /// The latest notes.
    pub(crate) notes: Option<(Notes, LogAddress)>,
    pub(crate) promises: Vec<(Key, Version, LogAddress)>,
}

/// A part of the index in a snapshot.
pub(crate) enum Block<'a> {
    Entries(&'a [Entry], &'a Writers),
    /// The expiry times of earlier entries. Some may belong to values that have been replaced or removed.
    Expiries(&'a [Expiry]),
}

/// Reads a snapshot, and passes its entries to `each` in order. On error, the caller must discard the entries that it
/// has received.
pub(crate) fn read(
    fs: &dyn Fs,
    path: &Path,
    number: u64,
    each: &mut dyn FnMut(Block<'_>),
) -> Result<Contents, BadSnapshot> {
    let mut reader = SnapshotReader::open(fs.open(path)?)?;
    let header = reader.take(HEADER_BYTES)?;
    let crc = checksum(0, &header[..40]);
    if header[..8] != MAGIC || u32_at(header, 40) != crc {
        return Err(BadSnapshot::Damaged { offset: 0 });
    }
    match u32_at(header, 8) {
        WITHOUT_PROMISES..=FORMAT_VERSION => {}
        version => return Err(BadSnapshot::Version(version)),
    }
    if u64_at(header, 16) != number || header[44..] != [0; 4] {
        return Err(BadSnapshot::Damaged { offset: 0 });
    }
    let secret = Secret(header[24..40].try_into().expect("sixteen bytes"));
    let writers = Writers::new();
    let mut ids = Vec::new();
    let mut entries = Vec::new();
    let mut chain = crc;
    let mut records = 0;
    let mut notes = None;
    let mut promises = Vec::new();
    let mut expiries = Vec::new();
    loop {
        let offset = reader.offset;
        let damaged = || BadSnapshot::Damaged { offset };
        let block = reader.take(BLOCK_HEADER_BYTES)?;
        let len_bytes = [block[0], block[1], block[2], block[3]];
        let crc = u32_at(block, 4);
        let len = usize::try_from(u32::from_le_bytes(len_bytes)).map_err(|_| damaged())?;
        if len == 0 || len > MAX_BLOCK_BYTES {
            return Err(damaged());
        }
        let payload = reader.take(len)?;
        chain = checksum(checksum(chain, &len_bytes), payload);
        if chain != crc {
            return Err(damaged());
        }
        let mut fields = Fields(&payload[1..]);
        match payload[0] {
            WRITERS => fields.writers(&writers, &mut ids).ok_or_else(damaged)?,
            ENTRIES => {
                entries.clear();
                fields.entries(&ids, &mut entries).ok_or_else(damaged)?;
                records += entries.len() as u64;
                each(Block::Entries(&entries, &writers));
            }
            NOTES => notes = Some(fields.notes().ok_or_else(damaged)?),
            PROMISES => fields.promises(&mut promises).ok_or_else(damaged)?,
            EXPIRIES => {
                expiries.clear();
                fields.expiries(&mut expiries).ok_or_else(damaged)?;
                each(Block::Expiries(&expiries));
            }
            END => {
                let End { seq, ceiling, records: count } = fields.end().ok_or_else(damaged)?;
                let bytes = reader.size;
                if count != records || reader.offset != bytes {
                    return Err(damaged());
                }
                let path = path.to_path_buf();
                let info = SnapshotInfo { path, number, seq, records, bytes };
                return Ok(Contents { info, secret, writers, ceiling, notes, promises });
            }
            _ => return Err(damaged()),
        }
    }
}

impl BadSnapshot {
    /// Returns the error if it must stop the store from opening, or `None` if an older snapshot can be tried instead.
    pub(crate) fn refusal(&self, path: &Path) -> Option<OpenError> {
        match self {
            BadSnapshot::Version(found) => {
                let path = path.display().to_string();
                Some(OpenError::Version { path, found: *found, supported: FORMAT_VERSION })
            }
            BadSnapshot::Damaged { .. } | BadSnapshot::Io(_) => None,
        }
    }
}

struct SnapshotWriter {
    file: Arc<dyn File>,
    buf: Vec<u8>,
    written: u64,
    chain: u32,
    records: u64,
    writers: usize,
}

impl SnapshotWriter {
    fn begin(file: Arc<dyn File>, number: u64, version: u32, Secret(secret): Secret) -> Self {
        let mut buf = Vec::with_capacity(BUFFER_BYTES + MAX_BLOCK_BYTES);
        buf.extend(MAGIC);
        buf.extend(version.to_le_bytes());
        buf.extend([0; 4]);
        buf.extend(number.to_le_bytes());
        buf.extend(secret);
        let chain = checksum(0, &buf);
        buf.extend(chain.to_le_bytes());
        buf.extend([0; 4]);
        Self { file, buf, written: 0, chain, records: 0, writers: 0 }
    }

    /// Writes the writers that were added since the previous call.
    fn add_writers(&mut self, writers: &Writers) -> io::Result<()> {
        if writers.len() == self.writers {
            return Ok(());
        }
        let all = writers.all();
        for some in all[self.writers..].chunks(BATCH_WRITERS) {
            self.block(WRITERS, |buf| {
                for Writer { node, incarnation } in some {
                    let name = node.as_str().as_bytes();
                    buf.extend(incarnation.to_le_bytes());
                    buf.push(u8::try_from(name.len()).expect("node ids are short"));
                    buf.extend(name);
                }
            })?;
        }
        self.writers = all.len();
        Ok(())
    }

    fn add_entries(&mut self, shard: usize, entries: &[Entry]) -> io::Result<()> {
        self.records += entries.len() as u64;
        let base = entries.iter().map(|entry| entry.timestamp().bits()).min().unwrap_or(0);
        self.block(ENTRIES, |buf| {
            buf.push(u8::try_from(shard).expect("a shard has the first byte of a token"));
            buf.extend(base.to_le_bytes());
            entries.iter().for_each(|entry| pack(entry, base, buf));
        })
    }

    fn add_notes(&mut self, notes: &Notes, place: LogAddress) -> io::Result<()> {
        self.block(NOTES, |buf| {
            buf.extend(place.segment.to_le_bytes());
            buf.extend(place.offset.to_le_bytes());
            notes.encode(buf);
        })
    }

    fn add_promises(&mut self, promises: &[(Key, Version, LogAddress)]) -> io::Result<()> {
        for some in promises.chunks(PROMISES_AT_ONCE) {
            self.block(PROMISES, |buf| {
                for (key, version, place) in some {
                    buf.extend(place.segment.to_le_bytes());
                    buf.extend(place.offset.to_le_bytes());
                    let length_at = buf.len();
                    buf.extend([0; 2]);
                    encode_promise(key.as_bytes(), version, buf);
                    let len = u16::try_from(buf.len() - length_at - 2).expect("keys are short");
                    buf[length_at..length_at + 2].copy_from_slice(&len.to_le_bytes());
                }
            })?;
        }
        Ok(())
    }

    fn add_expiries(&mut self, expiries: &[Expiry]) -> io::Result<()> {
        for some in expiries.chunks(EXPIRIES_AT_ONCE) {
            self.block(EXPIRIES, |buf| {
                let fields = some.iter().flat_map(|it| [it.at_ms, it.token, it.content]);
                fields.for_each(|field| buf.extend(field.to_le_bytes()));
            })?;
        }
        Ok(())
    }

    fn end(
        mut self,
        seq: u64,
        ceiling: Option<(Timestamp, LogAddress)>,
    ) -> io::Result<(Arc<dyn File>, u64, u64)> {
        let records = self.records;
        self.block(END, |buf| {
            let (ceiling, place) = ceiling.unwrap_or((Timestamp::ZERO, LogAddress::default()));
            for field in [seq, ceiling.bits(), place.segment, place.offset, records] {
                buf.extend(field.to_le_bytes());
            }
        })?;
        self.flush()?;
        Ok((self.file, records, self.written))
    }

    fn block(&mut self, kind: u8, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let start = self.buf.len();
        self.buf.extend([0; BLOCK_HEADER_BYTES]);
        self.buf.push(kind);
        encode(&mut self.buf);
        let (head, payload) = self.buf[start..].split_at_mut(BLOCK_HEADER_BYTES);
        assert!(payload.len() <= MAX_BLOCK_BYTES, "a block is too long to be read back");
        let len = u32::try_from(payload.len()).expect("below the limit");
        head[..4].copy_from_slice(&len.to_le_bytes());
        self.chain = checksum(checksum(self.chain, &head[..4]), payload);
        head[4..].copy_from_slice(&self.chain.to_le_bytes());
        if self.buf.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_at(&self.buf, self.written)?;
        self.written += self.buf.len() as u64;
        self.buf.clear();
        Ok(())
    }
}

/// The maximum size of an entry encoded by [`pack`].
const MAX_PACKED_BYTES: usize = 7 + 8 + 8 + 10 + 4 * 5;
const _: () = assert!(BATCH_ENTRIES * MAX_PACKED_BYTES + 16 < MAX_BLOCK_BYTES);

/// Encodes an entry compactly, with the timestamp relative to `base` and small fields as varints. Without this, a
/// snapshot would be a third larger.
fn pack(entry: &Entry, base: u64, buf: &mut Vec<u8>) {
    let raw = entry.encode();
    buf.extend(&raw[..7]); // the token without its top byte, which is the shard number
    buf.extend(&raw[8..16]);
    buf.extend(&raw[24..32]);
    put_short(u64_at(&raw, 16) - base, buf);
    (32..ENTRY_BYTES).step_by(4).for_each(|at| put_short(u32_at(&raw, at).into(), buf));
}

/// Appends a varint: seven bits per byte, least significant first, with the high bit set on all bytes but the last.
fn put_short(mut number: u64, buf: &mut Vec<u8>) {
    while number >= 0x80 {
        buf.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    buf.push(number.to_le_bytes()[0]);
}

/// The contents of the last block.
struct End {
    seq: u64,
    ceiling: Option<(Timestamp, LogAddress)>,
    records: u64,
}

/// The unparsed rest of a block. Each method returns `None` if the data is malformed.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn writers(&mut self, writers: &Writers, ids: &mut Vec<WriterId>) -> Option<()> {
        while !self.0.is_empty() {
            let incarnation = self.long()?;
            let len = usize::from(self.take(1)?[0]);
            let node = NodeId::new(std::str::from_utf8(self.take(len)?).ok()?).ok()?;
            ids.push(writers.intern(&Writer { node, incarnation }).ok()?);
        }
        Some(())
    }

    fn entries(&mut self, writers: &[WriterId], entries: &mut Vec<Entry>) -> Option<()> {
        let shard = self.take(1)?[0];
        let base = self.long()?;
        while !self.0.is_empty() {
            let mut raw = [0; ENTRY_BYTES];
            raw[..7].copy_from_slice(self.take(7)?);
            raw[7] = shard;
            raw[8..16].copy_from_slice(self.take(8)?);
            raw[24..32].copy_from_slice(self.take(8)?);
            raw[16..24].copy_from_slice(&base.checked_add(self.short()?)?.to_le_bytes());
            for at in (32..ENTRY_BYTES).step_by(4) {
                let number = u32::try_from(self.short()?).ok()?;
                raw[at..at + 4].copy_from_slice(&number.to_le_bytes());
            }
            entries.push(Entry::decode(&raw, writers)?);
        }
        Some(())
    }

    fn notes(&mut self) -> Option<(Notes, LogAddress)> {
        let place = LogAddress { segment: self.long()?, offset: self.long()? };
        Some((Notes::decode(self.0)?, place))
    }

    fn promises(&mut self, promises: &mut Vec<(Key, Version, LogAddress)>) -> Option<()> {
        while !self.0.is_empty() {
            let place = LogAddress { segment: self.long()?, offset: self.long()? };
            let len = u16::from_le_bytes(self.take(2)?.try_into().ok()?);
            let (key, version) = decode_promise(self.take(usize::from(len))?)?;
            promises.push((key, version, place));
        }
        Some(())
    }

    fn expiries(&mut self, expiries: &mut Vec<Expiry>) -> Option<()> {
        while !self.0.is_empty() {
            let at_ms = self.long()?;
            let token = self.long()?;
            let content = self.long()?;
            expiries.push(Expiry { at_ms, token, content });
        }
        Some(())
    }

    fn end(&mut self) -> Option<End> {
        let seq = self.long()?;
        let ceiling = Timestamp::from_bits(self.long()?);
        let place = LogAddress { segment: self.long()?, offset: self.long()? };
        let records = self.long()?;
        let ceiling = (ceiling > Timestamp::ZERO).then_some((ceiling, place));
        self.0.is_empty().then_some(End { seq, ceiling, records })
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    fn long(&mut self) -> Option<u64> {
        self.take(8).map(|bytes| u64_at(bytes, 0))
    }

    fn short(&mut self) -> Option<u64> {
        let mut number = 0;
        for (at, byte) in self.0.iter().enumerate().take(10) {
            number |= u64::from(byte & 0x7f) << (7 * at);
            if byte & 0x80 == 0 {
                self.0 = &self.0[at + 1..];
                return Some(number);
            }
        }
        None
    }
}

struct SnapshotReader {
    file: Arc<dyn File>,
    size: u64,
    offset: u64,
    buf: Vec<u8>,
    /// The number of bytes of `buf` that have been consumed.
    taken: usize,
}

impl SnapshotReader {
    fn open(file: Arc<dyn File>) -> io::Result<Self> {
        let size = file.size()?;
        Ok(Self { file, size, offset: 0, buf: Vec::new(), taken: 0 })
    }

    /// Reads the next `len` bytes.
    fn take(&mut self, len: usize) -> Result<&[u8], BadSnapshot> {
        let left = self.size - self.offset;
        if len as u64 > left {
            return Err(BadSnapshot::Damaged { offset: self.offset });
        }
        if self.buf.len() - self.taken < len {
            let wanted = usize::try_from(left).unwrap_or(usize::MAX).min(BUFFER_BYTES.max(len));
            self.buf.resize(wanted, 0);
            self.taken = 0;
            if self.file.read_at(&mut self.buf, self.offset)? < wanted {
                return Err(BadSnapshot::Damaged { offset: self.offset });
            }
        }
        let from = self.taken;
        self.taken += len;
        self.offset += len as u64;
        Ok(&self.buf[from..self.taken])
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
