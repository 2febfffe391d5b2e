//! An external merge sort: stores sorted runs on a [`Tape`], and merges them.
//!
//! An item has a head, which orders it, and a body. Bodies can be large, so the merge keeps only the next head of each run in
//! memory. Items with equal heads come in the order in which they were written.

use std::{cmp::Reverse, collections::BinaryHeap, io, ops::Range, path::Path};

use bytes::Bytes;

use crate::tape::{Items, Tape};

/// Sorted runs of items whose heads decode to `H`.
pub(crate) struct Runs<H> {
    tape: Tape,
    /// The size of each run's read buffer.
    buffer_bytes: usize,
    decode_head: fn(Bytes) -> H,
    /// The positions of the runs that are not part of the merge yet.
    waiting: Vec<Range<u64>>,
    /// The positions of the other runs.
    merged: Vec<Range<u64>>,
    readers: Vec<Items>,
    /// The next head of each reader, and the index of that reader.
    heads: BinaryHeap<Reverse<(H, usize)>>,
}

/// Writes one run. The run is discarded unless it is finished.
pub(crate) struct RunWriter<'a> {
    tape: &'a mut Tape,
    waiting: &'a mut Vec<Range<u64>>,
    start: u64,
}

impl<H: Ord> Runs<H> {
    pub(crate) fn new(directory: &Path, buffer_bytes: usize, decode_head: fn(Bytes) -> H) -> Self {
        let (waiting, merged, readers, heads) = Default::default();
        Self {
            tape: Tape::new(directory),
            buffer_bytes,
            decode_head,
            waiting,
            merged,
            readers,
            heads,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.heads.is_empty() && self.waiting.iter().all(Range::is_empty)
    }

    pub(crate) fn start_run(&mut self) -> RunWriter<'_> {
        RunWriter { start: self.tape.len_bytes(), tape: &mut self.tape, waiting: &mut self.waiting }
    }

    /// Makes the finished runs available to [`peek`](Self::peek) and [`pop`](Self::pop). More runs may follow.
    pub(crate) fn merge(&mut self) -> io::Result<()> {
        let recording = self.tape.recording()?;
        for run in std::mem::take(&mut self.waiting) {
            self.merged.push(run.clone());
            self.readers.push(recording.items_in(run, self.buffer_bytes));
            self.read_head(self.readers.len() - 1)?;
        }
        Ok(())
    }

    /// Starts the merge again at the first item.
    #[cfg(feature = "history")]
    pub(crate) fn rewind(&mut self) -> io::Result<()> {
        self.waiting.splice(..0, std::mem::take(&mut self.merged));
        (self.readers, self.heads) = Default::default();
        self.merge()
    }

    /// The smallest head.
    pub(crate) fn peek(&self) -> Option<&H> {
        self.heads.peek().map(|Reverse((head, _))| head)
    }

    /// Removes the item with the smallest head, and returns its body.
    ///
    /// # Panics
    /// If [`peek`](Self::peek) returns `None`.
    pub(crate) fn pop(&mut self) -> io::Result<Bytes> {
        let Reverse((_, reader)) = self.heads.pop().expect("the caller has seen a head");
        let body = self.readers[reader].next()?.ok_or(io::ErrorKind::UnexpectedEof)?;
        self.read_head(reader)?;
        Ok(body)
    }

    fn read_head(&mut self, reader: usize) -> io::Result<()> {
        if let Some(head) = self.readers[reader].next()? {
            self.heads.push(Reverse(((self.decode_head)(head), reader)));
        }
        Ok(())
    }
}

impl RunWriter<'_> {
    /// Appends an item, whose head must not be smaller than the previous one.
    pub(crate) fn push(&mut self, head: &[u8], body: &[u8]) -> io::Result<()> {
        self.tape.push(head)?;
        self.tape.push(body)
    }

    pub(crate) fn finish(self) {
        self.waiting.push(self.start..self.tape.len_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs() -> Runs<u8> {
        Runs::new(&std::env::temp_dir(), 16, |head| head[0])
    }

    /// The first byte of each body is its head.
    fn add(runs: &mut Runs<u8>, bodies: &[&str]) {
        let mut run = runs.start_run();
        bodies.iter().map(|it| it.as_bytes()).for_each(|it| run.push(&it[..1], it).unwrap());
        run.finish();
    }

    fn drain(runs: &mut Runs<u8>) -> Vec<Bytes> {
        runs.merge().unwrap();
        std::iter::from_fn(|| runs.peek().is_some().then(|| runs.pop().unwrap())).collect()
    }

    #[test]
    fn items_come_by_head_and_then_in_the_order_of_writing() {
        let mut runs = runs();
        add(&mut runs, &["b3", "b2", "d"]);
        add(&mut runs, &[]);
        add(&mut runs, &["a", "b1", "c"]);
        assert_eq!(drain(&mut runs), ["a", "b3", "b2", "b1", "c", "d"]);
    }

    #[test]
    fn a_run_can_join_a_merge_in_progress() {
        let mut runs = runs();
        add(&mut runs, &["b", "c"]);
        runs.merge().unwrap();
        assert_eq!(runs.pop().unwrap(), "b");
        add(&mut runs, &["a", "d"]);
        assert_eq!(drain(&mut runs), ["a", "c", "d"]);
    }

    #[test]
    fn an_unfinished_run_is_discarded() {
        let mut runs = runs();
        runs.start_run().push(b"b", b"b").unwrap();
        add(&mut runs, &["a"]);
        assert_eq!(drain(&mut runs), ["a"]);
    }
}
