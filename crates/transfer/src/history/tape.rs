//! A temporary, append-only sequence of byte strings. It stays in memory while it is small, and then spills to an
//! anonymous temporary file.

use std::{
    fs::File,
    io::{self, BufReader, Read, Write},
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

use crate::spool::private_file;

const MEMORY_BYTES: usize = 4 << 20;
const READ_BUFFER_BYTES: usize = 32 << 10;

/// The writing side. Each item is stored after its length, as a little-endian `u64`.
pub(super) struct Tape {
    directory: PathBuf,
    file: Option<File>,
    /// The end of the tape, which is not in the file yet.
    buffer: Vec<u8>,
    len_bytes: u64,
}

/// A finished [`Tape`]. Several readers can use it at different positions.
#[derive(Clone)]
pub(super) struct Recording {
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
pub(super) struct Items(BufReader<Recording>);

impl Tape {
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), file: None, buffer: Vec::new(), len_bytes: 0 }
    }

    pub(super) const fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    pub(super) fn push(&mut self, item: &[u8]) -> io::Result<()> {
        self.buffer.extend((item.len() as u64).to_le_bytes());
        self.buffer.extend_from_slice(item);
        self.len_bytes += 8 + item.len() as u64;
        if self.buffer.len() >= MEMORY_BYTES { self.write_buffer() } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> io::Result<Recording> {
        if self.file.is_some() {
            self.write_buffer()?;
        }
        let medium = self
            .file
            .map_or_else(|| Medium::Memory(self.buffer.into()), |it| Medium::File(it.into()));
        Ok(Recording { medium, range: 0..self.len_bytes })
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(private_file(&self.directory)?),
        };
        file.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

impl Recording {
    pub(super) fn items(&self) -> Items {
        self.items_in(self.range.clone())
    }

    /// The items between two values of [`Tape::len_bytes`].
    pub(super) fn items_in(&self, range: Range<u64>) -> Items {
        Items(BufReader::with_capacity(
            READ_BUFFER_BYTES,
            Self { medium: self.medium.clone(), range },
        ))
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
    pub(super) fn next(&mut self) -> io::Result<Option<Bytes>> {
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
