//! The `layout` file, which stores the node's membership state and votes.
//!
//! The file has two preallocated slots, so a full disk cannot block a vote or the completion of a change. Each update
//! is written to both slots in turn. A failed or torn write therefore leaves the previous state intact, and later
//! damage to one slot does not lose the last vote.
//!
//! After a crash between the two writes, the newer content is copied to the other slot before the node sees it.
//! Otherwise it would exist only once, and damage to that slot would make the node forget a vote.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    fs::{File, Fs, durable_replace},
    log::frame::checksum,
};

const MAGIC: [u8; 8] = *b"QUORLAY\n";
const FORMAT_VERSION: u32 = 1;
/// The size of a slot header: the magic bytes, format version, content length, sequence number, and a CRC of these
/// and the content.
const HEADER_LEN: usize = 28;
/// The minimum size of a slot. For larger content, a slot is created at least twice as large as needed.
const MIN_SLOT_BYTES: u64 = 16 << 10;

/// The `layout` file of a data directory, which durably stores the node's membership state as opaque bytes.
pub struct LayoutFile {
    path: PathBuf,
    fs: Arc<dyn Fs>,
    file: Option<Arc<dyn File>>,
    slot_bytes: u64,
    number: u64,
}

impl LayoutFile {
    /// Opens the `layout` file in `dir`. Returns a handle to the file and its latest content, which
    /// is `None` if the file does not exist.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the file has no valid content or has another format version. Any other I/O
    /// error, including a failure to bring its two copies back in sync.
    pub fn open(fs: Arc<dyn Fs>, dir: &Path) -> io::Result<(Self, Option<Vec<u8>>)> {
        Self::open_at(fs, dir.join("layout"))
    }

    /// Opens a file like [`open`](Self::open), but at the given `path` instead of under the default
    /// name.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub fn open_at(fs: Arc<dyn Fs>, path: PathBuf) -> io::Result<(Self, Option<Vec<u8>>)> {
        let file = match fs.open(&path) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let mut opened = Self { path, fs, file, slot_bytes: MIN_SLOT_BYTES, number: 0 };
        let Some(file) = &opened.file else { return Ok((opened, None)) };
        let size = file.size()?;
        opened.slot_bytes = size / 2;
        if !is_slot(size / 2) {
            return Err(damaged());
        }
        let read = |slot: u64| {
            let mut bytes = vec![0; usize::try_from(size / 2).map_err(io::Error::other)?];
            file.read_at(&mut bytes, slot * opened.slot_bytes)?;
            io::Result::Ok(decode(&bytes))
        };
        let slots = [read(0)?, read(1)?];
        let number = |slot: &Option<(u64, Vec<u8>)>| slot.as_ref().map(|(number, _)| *number);
        // The first slot is written first, so it is the newer one if a retried write left equal numbers.
        let (newest, other) = if number(&slots[0]) >= number(&slots[1]) { (0, 1) } else { (1, 0) };
        let is_in_both = slots[0] == slots[1];
        let Some((number, content)) = slots.into_iter().nth(newest).flatten() else {
            return Err(damaged());
        };
        if !is_in_both {
            file.write_at(&encode(number, &content), other as u64 * opened.slot_bytes)?;
            file.sync_data()?;
        }
        opened.number = number;
        Ok((opened, Some(content)))
    }

    /// Whether both slots of the file in `dir` are valid. If not, one was damaged or a crash tore a write.
    pub(crate) fn is_whole(fs: &dyn Fs, dir: &Path) -> bool {
        let read = || {
            let file = fs.open(&dir.join("layout"))?;
            let size = file.size()?;
            let mut bytes = vec![0; usize::try_from(size).map_err(io::Error::other)?];
            file.read_at(&mut bytes, 0)?;
            io::Result::Ok(bytes)
        };
        let is_good = |slot: &[u8]| decode(slot).is_some();
        read().is_ok_and(|bytes| {
            is_slot(bytes.len() as u64 / 2) && bytes.chunks(bytes.len() / 2).all(is_good)
        })
    }

    /// Durably replaces the file's content.
    ///
    /// # Errors
    /// Any I/O error. The file then has either its old or its new content.
    pub fn write(&mut self, content: &[u8]) -> io::Result<()> {
        let number = self.number + 1;
        let bytes = encode(number, content);
        let needed = bytes.len() as u64;
        match &self.file {
            Some(file) if needed <= self.slot_bytes => {
                for slot in [0, 1] {
                    file.write_at(&bytes, slot * self.slot_bytes)?;
                    file.sync_data()?;
                }
            }
            _ => {
                let slot_bytes = MIN_SLOT_BYTES.max((2 * needed).next_power_of_two());
                let unfinished = self.path.with_extension("tmp");
                let file = self.fs.create(&unfinished)?;
                // Write zeros instead of leaving a hole, so that later writes need no new disk space.
                let size = usize::try_from(2 * slot_bytes).map_err(io::Error::other)?;
                file.write_at(&vec![0; size], 0)?;
                file.write_at(&bytes, 0)?;
                file.write_at(&bytes, slot_bytes)?;
                file.sync_data()?;
                durable_replace(&*self.fs, &unfinished, &self.path)?;
                self.file = Some(file);
                self.slot_bytes = slot_bytes;
            }
        }
        self.number = number;
        Ok(())
    }
}

/// Whether `bytes` is a valid slot size.
fn is_slot(bytes: u64) -> bool {
    bytes >= MIN_SLOT_BYTES && bytes.is_power_of_two()
}

fn damaged() -> io::Error {
    let what = "it is damaged, or was written by another version of Quorate";
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn encode(number: u64, content: &[u8]) -> Vec<u8> {
    let len = u32::try_from(content.len()).expect("a layout is short");
    let mut bytes = Vec::with_capacity(HEADER_LEN + content.len());
    bytes.extend(MAGIC);
    bytes.extend(FORMAT_VERSION.to_le_bytes());
    bytes.extend(len.to_le_bytes());
    bytes.extend(number.to_le_bytes());
    let crc = checksum(checksum(0, &bytes), content);
    bytes.extend(crc.to_le_bytes());
    bytes.extend(content);
    bytes
}

/// Returns the sequence number and content of a slot, or `None` if it is not valid.
fn decode(bytes: &[u8]) -> Option<(u64, Vec<u8>)> {
    let (header, rest) = bytes.split_at_checked(HEADER_LEN)?;
    let word = |at: usize| Some(u32::from_le_bytes(*header[at..].first_chunk()?));
    let number = u64::from_le_bytes(*header[16..].first_chunk()?);
    let content = rest.get(..usize::try_from(word(12)?).ok()?)?;
    let is_good = header[..8] == MAGIC
        && word(8)? == FORMAT_VERSION
        && checksum(checksum(0, &header[..24]), content) == word(24)?;
    is_good.then(|| (number, content.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fault::{Crash, Fault, FaultFs, FaultKind},
        fs::create_dir_durably,
    };

    const DIR: &str = "/data";

    fn written(contents: &[&[u8]]) -> (FaultFs, LayoutFile) {
        let fs = FaultFs::new();
        create_dir_durably(&fs, DIR.as_ref()).unwrap();
        let (mut file, found) = LayoutFile::open(Arc::new(fs.clone()), DIR.as_ref()).unwrap();
        assert_eq!(found, None);
        contents.iter().for_each(|content| file.write(content).unwrap());
        (fs, file)
    }

    fn found(fs: &FaultFs) -> Option<Vec<u8>> {
        LayoutFile::open(Arc::new(fs.clone()), DIR.as_ref()).unwrap().1
    }

    #[test]
    fn the_last_content_is_found_however_long_it_is() {
        let long = vec![7; 100_000];
        for contents in [&[&b"one"[..]][..], &[b"one", b"two"], &[b"one", &long, b"three"]] {
            let (fs, _) = written(contents);
            assert_eq!(found(&fs).as_deref(), contents.last().copied());
        }
    }

    #[test]
    fn a_write_that_fails_or_is_cut_off_leaves_the_content_before_or_this_one() {
        for at in 0..6 {
            let (fs, mut file) = written(&[b"one", b"two"]);
            let at = fs.operations() + at;
            fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: at }));
            let is_written = file.write(b"three").is_ok();
            for crash in [Crash::Nothing, Crash::Everything, Crash::Random(at)] {
                let found = found(&fs.crash(crash)).unwrap();
                assert!(found == b"three" || (!is_written && found == b"two"), "{at} {crash:?}");
            }
        }
    }

    #[test]
    fn what_was_read_after_a_crash_survives_the_damage_of_either_slot() {
        for slot in [0, usize::try_from(MIN_SLOT_BYTES).unwrap()] {
            let (fs, mut file) = written(&[b"one"]);
            // Crash when only the first slot has the new content.
            let at = fs.operations() + 2;
            fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: 0 }));
            file.write(b"two").unwrap_err();
            let fs = fs.crash(Crash::Nothing);
            assert_eq!(found(&fs).as_deref(), Some(&b"two"[..]));
            fs.tamper(&Path::new(DIR).join("layout"), |bytes| bytes[slot + HEADER_LEN] ^= 1)
                .unwrap();
            assert_eq!(found(&fs).as_deref(), Some(&b"two"[..]), "the older content came back");
        }
    }

    #[test]
    fn a_full_disk_does_not_block_a_later_write() {
        let (fs, mut file) = written(&[b"one"]);
        fs.set_capacity(Some(0));
        file.write(b"two").unwrap();
        assert_eq!(found(&fs).as_deref(), Some(&b"two"[..]));
    }

    #[test]
    fn a_damaged_slot_loses_nothing_and_two_are_an_error() {
        let path = Path::new(DIR).join("layout");
        for slot in [0, usize::try_from(MIN_SLOT_BYTES).unwrap()] {
            let (fs, _) = written(&[b"one", b"two"]);
            fs.tamper(&path, |bytes| bytes[slot + HEADER_LEN] ^= 1).unwrap();
            assert!(!LayoutFile::is_whole(&fs, DIR.as_ref()));
            assert_eq!(found(&fs).as_deref(), Some(&b"two"[..]));
            assert!(LayoutFile::is_whole(&fs, DIR.as_ref()), "it was repaired");
        }
        let (fs, _) = written(&[b"one", b"two"]);
        assert!(LayoutFile::is_whole(&fs, DIR.as_ref()));
        fs.tamper(&path, |bytes| bytes.fill(1)).unwrap();
        assert!(LayoutFile::open(Arc::new(fs), DIR.as_ref()).is_err());
    }

    #[test]
    fn the_format_is_frozen() {
        let bytes = encode(3, b"ab");
        assert_eq!(bytes[..16], *b"QUORLAY\n\x01\0\0\0\x02\0\0\0");
        assert_eq!(bytes[16..24], [3, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(decode(&bytes), Some((3, b"ab".to_vec())));
        assert_eq!(bytes[HEADER_LEN..], *b"ab");
    }
}
