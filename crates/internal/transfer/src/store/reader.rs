//! Reads an object as a stream, in bounded memory.

use std::{
    io::{self, BufRead, Read},
    ops::Range,
    sync::Arc,
};

use bytes::{Buf, Bytes};

use super::Store;

/// An object from its start to its end. Each piece is one request, which a bucket retries on its own.
#[derive(Debug)]
pub struct ObjectReader {
    store: Arc<dyn Store>,
    name: String,
    /// The part that has not been fetched.
    rest: Range<u64>,
    piece: Bytes,
}

impl ObjectReader {
    /// Reads an object that has `bytes` bytes.
    #[must_use]
    pub fn new(store: &Arc<dyn Store>, name: &str, bytes: u64) -> Self {
        Self::of_range(store, name, 0..bytes)
    }

    pub(crate) fn of_range(store: &Arc<dyn Store>, name: &str, range: Range<u64>) -> Self {
        Self { store: Arc::clone(store), name: name.into(), rest: range, piece: Bytes::new() }
    }

    /// The size of a read that is worth a request.
    pub(crate) fn piece_bytes(store: &dyn Store) -> u64 {
        if store.is_remote() { 8 << 20 } else { 256 << 10 }
    }
}

impl Read for ObjectReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

impl BufRead for ObjectReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.piece.is_empty() && !self.rest.is_empty() {
            let end = self.rest.end.min(self.rest.start + Self::piece_bytes(&*self.store));
            self.piece = self.store.read(&self.name, self.rest.start..end)?;
            self.rest.start = end;
        }
        Ok(&self.piece)
    }

    fn consume(&mut self, length: usize) {
        self.piece.advance(length);
    }
}
