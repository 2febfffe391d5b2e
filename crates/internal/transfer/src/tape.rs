//! A temporary, append-only sequence of byte strings. It stays in memory while it is small, and then spills to an
//! anonymous temporary file that only its owner can read.

use std::{
    fs::{File, Permissions},
    io::{self, BufReader, Read},
    ops::Range,
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

const MEMORY_BYTES: usize = 4 << 20;
pub(crate) const READ_BUFFER_BYTES: usize = 32 << 10;

/// The writing side. Each item is stored after its length, as a little-endian `u64`.
pub(crate) struct Tape {
    directory: PathBuf,
    file: Option<Arc<File>>,
    /// The end of the tape, which is not in the file yet.
    buffer: Vec<u8>,
    len_bytes: u64,
}

/// The contents of a [`Tape`]. Several readers can use it at different positions.
#[derive(Clone)]
pub(crate) struct Recording {
    medium: Medium,
    /// The part that is left to read.
    range: Range<u64>,
}

#[derive(Clone)]
enum Medium {
    Memory(Bytes),
    File(Arc<File>),
}

/// Reads items in order.
pub(crate) struct Items(BufReader<Recording>);

impl Tape {
    pub(crate) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), file: None, buffer: Vec::new(), len_bytes: 0 }
    }

    /// A recording in memory.
    pub(crate) fn of_item(item: &[u8]) -> Recording {
        let bytes = Bytes::from([&(item.len() as u64).to_le_bytes(), item].concat());
        Recording { range: 0..bytes.len() as u64, medium: Medium::Memory(bytes) }
    }

    /// Whether a recording still uses the file.
    pub(crate) fn is_shared(&self) -> bool {
        self.file.as_ref().is_some_and(|file| Arc::strong_count(file) > 1)
    }

    pub(crate) const fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    pub(crate) fn push(&mut self, item: &[u8]) -> io::Result<()> {
        self.buffer.extend((item.len() as u64).to_le_bytes());
        self.buffer.extend_from_slice(item);
        self.len_bytes += 8 + item.len() as u64;
        if self.buffer.len() >= MEMORY_BYTES { self.spill() } else { Ok(()) }
    }

    /// The items so far. Later ones do not change the recording.
    pub(crate) fn recording(&mut self) -> io::Result<Recording> {
        if self.file.is_some() {
            self.spill()?;
            self.buffer.shrink_to_fit();
        }
        let medium = match &self.file {
            Some(file) => Medium::File(Arc::clone(file)),
            None => Medium::Memory(Bytes::copy_from_slice(&self.buffer)),
        };
        Ok(Recording { medium, range: 0..self.len_bytes })
    }

    #[cfg(feature = "history")]
    pub(crate) fn finish(mut self) -> io::Result<Recording> {
        self.recording()
    }

    /// Moves the items so far to the file.
    pub(crate) fn spill(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(private_file(&self.directory)?.into()),
        };
        file.write_all_at(&self.buffer, self.len_bytes - self.buffer.len() as u64)?;
        self.buffer.clear();
        Ok(())
    }
}

fn private_file(directory: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(directory)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}

impl Recording {
    /// The item at a value of [`Tape::len_bytes`].
    pub(crate) fn item_at(&self, start: u64) -> io::Result<Bytes> {
        Ok(self.items_in(start..self.range.end, 0).next()?.ok_or(io::ErrorKind::UnexpectedEof)?)
    }

    /// Omits the items before a value of [`Tape::len_bytes`].
    pub(crate) const fn starting_at(mut self, start: u64) -> Self {
        self.range.start = start;
        self
    }

    pub(crate) fn items(&self) -> Items {
        self.items_in(self.range.clone(), READ_BUFFER_BYTES)
    }

    /// The items between two values of [`Tape::len_bytes`].
    pub(crate) fn items_in(&self, range: Range<u64>, buffer_bytes: usize) -> Items {
        Items(BufReader::with_capacity(buffer_bytes, Self { medium: self.medium.clone(), range }))
    }
}

impl Read for Recording {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.range.end - self.range.start).unwrap_or(usize::MAX);
        let length = left.min(buffer.len());
        match &self.medium {
            Medium::File(file) => file.read_exact_at(&mut buffer[..length], self.range.start)?,
            Medium::Memory(bytes) => {
                let start = usize::try_from(self.range.start).map_err(io::Error::other)?;
                buffer[..length].copy_from_slice(&bytes[start..start + length]);
            }
        }
        self.range.start += length as u64;
        Ok(length)
    }
}

impl Items {
    pub(crate) fn next(&mut self) -> io::Result<Option<Bytes>> {
        if self.0.buffer().is_empty() && self.0.get_ref().range.is_empty() {
            return Ok(None);
        }
        let mut length = [0; 8];
        self.0.read_exact(&mut length)?;
        let mut item =
            vec![0; usize::try_from(u64::from_le_bytes(length)).map_err(io::Error::other)?];
        self.0.read_exact(&mut item)?;
        Ok(Some(item.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn read_all(recording: &Recording) -> Vec<Bytes> {
        let mut items = recording.items_in(recording.range.clone(), 16);
        std::iter::from_fn(|| items.next().unwrap()).collect()
    }

    #[test]
    fn a_recording_has_the_items_before_it_from_memory_or_disk() {
        let items = [vec![], vec![1; 20], vec![2; MEMORY_BYTES], vec![3], vec![]];
        let mut tape = Tape::new(&std::env::temp_dir());
        let mut recordings = vec![tape.recording().unwrap()];
        for item in &items {
            tape.push(item).unwrap();
            recordings.push(tape.recording().unwrap());
        }
        for (count, recording) in recordings.iter().enumerate() {
            assert_eq!(matches!(recording.medium, Medium::File(_)), count > 2);
            assert!(read_all(recording) == items[..count], "{count}");
        }
    }

    #[test]
    fn the_file_is_private_and_has_no_name() {
        let mut tape = Tape::new(&std::env::temp_dir());
        tape.push(&vec![0; MEMORY_BYTES]).unwrap();
        let metadata = tape.file.unwrap().metadata().unwrap();
        assert_eq!((metadata.nlink(), metadata.mode() & 0o777), (0, 0o600));
    }

    #[test]
    fn only_a_large_tape_needs_its_directory() {
        let parent = tempfile::tempdir().unwrap();
        let mut tape = Tape::new(&parent.path().join("missing"));
        tape.push(b"small").unwrap();
        assert_eq!(read_all(&tape.recording().unwrap()), ["small"]);
        let error = tape.push(&vec![0; MEMORY_BYTES]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
