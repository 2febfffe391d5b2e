//! A sorted set of all key names, for listing. The index does not store keys, and the log is in write order.
//!
//! New names are collected in memory, and written to a sorted file when there are enough of them. Files of similar
//! size are merged, so there are few files and each name is rewritten only a few times. The files are unlinked as
//! soon as they are created, so they disappear when the process exits; the log has all keys.
//!
//! Writes never wait for these files, and the index decides which keys exist. They are rebuilt after each start: keeping
//! them would save a scan, but they would have to be recovered along with the log. With more than 1 GiB of records, the
//! rebuild waits for the first list request, because many clusters never send one.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, PoisonError},
};

use super::{LogMark, name_table::NameTable};
use crate::{
    fs::{File, Fs},
    sync::Mutex,
};

/// The size of the blocks in which files are read and written. A block has a checksum, length-prefixed names, and
/// zero padding.
const BLOCK_BYTES: usize = if cfg!(test) { 1_100 } else { 16 << 10 };
const CHECKSUM_BYTES: usize = 4;
const LENGTH_BYTES: usize = 2;
const _: () = assert!(CHECKSUM_BYTES + LENGTH_BYTES + quorate_record::MAX_KEY_BYTES <= BLOCK_BYTES);

/// The directory in which name files are created.
pub(super) struct Folder {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    /// Locked from the creation of a file until it is unlinked.
    creating: Mutex<()>,
}

impl Folder {
    pub(super) fn new(fs: Arc<dyn Fs>, path: PathBuf) -> Self {
        Self { fs, path, creating: Mutex::default() }
    }

    /// Creates an unlinked temporary file, which disappears when it is closed.
    fn create(&self) -> io::Result<Arc<dyn File>> {
        let _alone = self.creating.lock().unwrap_or_else(PoisonError::into_inner);
        let path = self.path.join("names.tmp");
        let file = self.fs.create(&path)?;
        self.fs.remove(&path)?;
        Ok(file)
    }
}

/// The names of all keys in the index, and possibly of some keys that have since been removed.
#[derive(Default)]
pub(super) struct Names {
    /// Where the search for the names of existing keys continues.
    pub(super) scan: Scan,
    /// The total number of names ever added.
    pub(super) added: u64,
    recent: NameTable,
    /// The size that `recent` may reach during the scan, even if that exceeds its usual limit.
    pub(super) scan_memory_bytes: u64,
    files: Vec<NameFile>,
}

/// The progress of the search for the keys that existed before the names were first needed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Scan {
    /// The log is read in order, and has been read up to this mark.
    Log(LogMark),
    /// The records are read in the order of the index, starting at this shard.
    Index(usize),
    #[default]
    Done,
}

/// A sorted file of names. Its tier counts the merges that produced it, so higher tiers are larger.
#[derive(Clone)]
pub(super) struct NameFile {
    tier: u32,
    blocks: u64,
    file: Arc<dyn File>,
}

impl Names {
    pub(super) fn new(scan: Scan) -> Self {
        Self { scan, ..Self::default() }
    }

    pub(super) fn has_room_for_scan(&self) -> bool {
        self.is_scanning() && (self.recent_bytes() as u64) < self.scan_memory_bytes
    }

    pub(super) fn is_scanning(&self) -> bool {
        self.scan != Scan::Done
    }

    pub(super) fn add(&mut self, name: &[u8]) {
        self.recent.push(name);
        self.added += 1;
    }

    /// Sorts the in-memory names now, so that the next list call does not have to.
    pub(super) fn sort(&mut self) {
        self.recent.sort();
    }

    /// The memory used by the names that are not in a file yet.
    pub(super) fn recent_bytes(&self) -> usize {
        self.recent.memory_bytes()
    }

    /// Moves the in-memory names to a new file.
    pub(super) fn save(&mut self, folder: &Folder) -> io::Result<()> {
        let mut file = Writer::create(folder, 0)?;
        self.recent.sorted_from(&[]).try_for_each(|name| file.push(name))?;
        self.files.push(file.finish()?);
        // Reuse the allocation, because freed memory stays resident. Free it only if a scan was allowed to exceed the limit.
        match self.scan_memory_bytes {
            0 => self.recent.clear(),
            _ => self.recent = NameTable::default(),
        }
        Ok(())
    }

    /// The files of the lowest tier that has at least `count`. They should be merged.
    pub(super) fn to_merge(&self, count: usize) -> Option<Vec<NameFile>> {
        let of_tier = |tier| self.files.iter().filter(move |file| file.tier == tier);
        let greatest = self.files.iter().map(|file| file.tier).max()?;
        let tier = (0..=greatest).find(|tier| of_tier(*tier).count() >= count)?;
        Some(of_tier(tier).cloned().collect())
    }

    pub(super) fn files(&self) -> Vec<NameFile> {
        self.files.clone()
    }

    /// Replaces the files `old` with `new`. Does nothing if any of them has already been replaced.
    pub(super) fn replace(&mut self, old: &[NameFile], new: NameFile) {
        let is_old = |file: &NameFile| old.iter().any(|it| Arc::ptr_eq(&it.file, &file.file));
        if self.files.iter().filter(|file| is_old(file)).count() == old.len() {
            self.files.retain(|file| !is_old(file));
            self.files.push(new);
        }
    }

    /// Iterates over the names in byte order, starting at `from`.
    pub(super) fn from(&mut self, from: &[u8]) -> io::Result<Sorted<'_>> {
        Sorted::new(&self.files, Box::new(self.recent.sorted_from(from)), from)
    }
}

/// Merges these files into a new one, keeping only the names for which `is_wanted` returns true.
pub(super) fn merge(
    folder: &Folder,
    files: &[NameFile],
    mut is_wanted: impl FnMut(&[u8]) -> bool,
) -> io::Result<NameFile> {
    let tier = files.iter().map(|file| file.tier).max().unwrap_or_default();
    let mut merged = Writer::create(folder, tier + 1)?;
    let mut names = Sorted::new(files, Box::new(std::iter::empty()), &[])?;
    while let Some(name) = names.next()? {
        if is_wanted(name) {
            merged.push(name)?;
        }
    }
    merged.finish()
}

/// A merging iterator that yields the names of several sources in order, without duplicates.
pub(super) struct Sorted<'a> {
    /// The readers that have names left, in descending order of their current name.
    readers: Vec<Reader>,
    recent: std::iter::Peekable<Box<dyn Iterator<Item = &'a [u8]> + 'a>>,
    name: Vec<u8>,
}

impl<'a> Sorted<'a> {
    fn new(
        files: &[NameFile],
        recent: Box<dyn Iterator<Item = &'a [u8]> + 'a>,
        from: &[u8],
    ) -> io::Result<Self> {
        let readers = files.iter().map(|file| Reader::start(file, from));
        let mut readers = readers.collect::<io::Result<Vec<_>>>()?;
        readers.retain(|reader| reader.name().is_some());
        readers.sort_by(|one, other| other.name().cmp(&one.name()));
        Ok(Self { readers, recent: recent.peekable(), name: Vec::new() })
    }

    pub(super) fn next(&mut self) -> io::Result<Option<&[u8]>> {
        let next = self.readers.last().and_then(Reader::name);
        let Some(next) = next.into_iter().chain(self.recent.peek().copied()).min() else {
            return Ok(None);
        };
        self.name.clear();
        self.name.extend_from_slice(next);
        self.recent.next_if(|name| **name == *self.name);
        while let Some(mut reader) = self.readers.pop_if(|it| it.name() == Some(&self.name)) {
            reader.advance()?;
            if let name @ Some(_) = reader.name() {
                let at = self.readers.partition_point(|other| other.name() > name);
                self.readers.insert(at, reader);
            }
        }
        Ok(Some(&self.name))
    }
}

struct Reader {
    file: NameFile,
    /// The number of the next block.
    next: u64,
    block: Vec<u8>,
    /// The offset of the current name in `block`.
    at: usize,
}

impl Reader {
    /// Creates a reader positioned at the first name that is not less than `from`.
    fn start(file: &NameFile, from: &[u8]) -> io::Result<Self> {
        let mut reader = Self { file: file.clone(), next: 0, block: vec![0; BLOCK_BYTES], at: 0 };
        // Invariant: every block before `low` starts with a name that is at most `from`.
        let mut low = 0;
        let mut high = file.blocks;
        while low < high {
            let middle = low + (high - low) / 2;
            reader.load(middle)?;
            if reader.name().is_some_and(|name| name <= from) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        reader.load(low.saturating_sub(1))?;
        while reader.name().is_some_and(|name| name < from) {
            reader.advance()?;
        }
        Ok(reader)
    }

    /// Returns the current name, or `None` at the end of the file.
    fn name(&self) -> Option<&[u8]> {
        let rest = self.block.get(self.at..)?;
        let (len, rest) = rest.split_first_chunk::<LENGTH_BYTES>()?;
        let len = usize::from(u16::from_le_bytes(*len));
        rest.get(..len).filter(|name| !name.is_empty())
    }

    fn advance(&mut self) -> io::Result<()> {
        self.at += LENGTH_BYTES + self.name().map_or(0, <[u8]>::len);
        if self.name().is_none() && self.next < self.file.blocks {
            self.load(self.next)?;
        }
        Ok(())
    }

    fn load(&mut self, number: u64) -> io::Result<()> {
        self.next = number + 1;
        self.at = CHECKSUM_BYTES;
        let read = self.file.file.read_at(&mut self.block, number * BLOCK_BYTES as u64)?;
        let (sum, names) = self.block.split_at(CHECKSUM_BYTES);
        if read == BLOCK_BYTES && crc32fast::hash(names).to_le_bytes() == sum {
            Ok(())
        } else {
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a temporary file of key names is damaged",
            ))
        }
    }
}

struct Writer {
    file: NameFile,
    block: Vec<u8>,
}

impl Writer {
    fn create(folder: &Folder, tier: u32) -> io::Result<Self> {
        let file = NameFile { tier, blocks: 0, file: folder.create()? };
        Ok(Self { file, block: vec![0; CHECKSUM_BYTES] })
    }

    /// Appends a name, which must sort after all previous ones.
    fn push(&mut self, name: &[u8]) -> io::Result<()> {
        if self.block.len() + LENGTH_BYTES + name.len() > BLOCK_BYTES {
            self.write()?;
        }
        let len = u16::try_from(name.len()).expect("keys are short");
        self.block.extend(len.to_le_bytes());
        self.block.extend_from_slice(name);
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        self.block.resize(BLOCK_BYTES, 0);
        let sum = crc32fast::hash(&self.block[CHECKSUM_BYTES..]);
        self.block[..CHECKSUM_BYTES].copy_from_slice(&sum.to_le_bytes());
        self.file.file.write_at(&self.block, self.file.blocks * BLOCK_BYTES as u64)?;
        self.file.blocks += 1;
        self.block.truncate(CHECKSUM_BYTES);
        Ok(())
    }

    fn finish(mut self) -> io::Result<NameFile> {
        self.write()?;
        Ok(self.file)
    }
}
