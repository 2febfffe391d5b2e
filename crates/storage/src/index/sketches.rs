use quorate_record::{Sketch, Symbol};

use super::{Entry, Writers};

/// The sketches of the buckets of a shard, which every change updates, if they are maintained at all.
///
/// A bucket gets its sketch when it has more than half as many records as that has cells. Until then its few entries are read
/// when a sketch is asked for, and a write saves the cache misses of a dozen cells.
#[derive(Default)]
pub(crate) struct Sketches {
    cells: usize,
    buckets: Vec<Option<Box<Sketch>>>,
}

impl Sketches {
    /// Cells of each sketch; 0 if sketches are not maintained.
    pub(crate) fn new(cells: usize, buckets: usize) -> Self {
        let buckets = if cells > 0 { vec![None; buckets] } else { Vec::new() };
        Self { cells, buckets }
    }

    /// Whether a bucket with so many records is to have a sketch, and has none.
    pub(crate) fn is_due(&self, bucket: usize, records: u64) -> bool {
        // The stores of the simulator have few records, and their sketches are to be tested too.
        let most =
            if cfg!(feature = "buggify") && bucket.is_multiple_of(2) { 0 } else { self.cells / 2 };
        records > most as u64 && matches!(self.buckets.get(bucket), Some(None))
    }

    /// Loads into the cache whether a bucket has a sketch.
    pub(crate) fn touch(&self, bucket: usize) {
        std::hint::black_box(self.buckets.get(bucket).map(Option::is_some));
    }

    /// A sketch without records.
    pub(crate) fn empty(&self) -> Sketch {
        Sketch::new(self.cells)
    }

    /// Maintains this sketch of all records of a bucket from now on.
    pub(crate) fn keep(&mut self, bucket: usize, sketch: Sketch) {
        self.buckets[bucket] = Some(Box::new(sketch));
    }

    /// Adds an undamaged record.
    pub(crate) fn add(&mut self, bucket: usize, entry: &Entry, digest_hash: u64) {
        if let Some(Some(sketch)) = self.buckets.get_mut(bucket) {
            sketch.add(&symbol(entry, digest_hash));
        }
    }

    /// Removes a record that was added.
    pub(crate) fn remove(&mut self, bucket: usize, entry: &Entry, digest_hash: u64) {
        if let Some(Some(sketch)) = self.buckets.get_mut(bucket) {
            sketch.remove(&symbol(entry, digest_hash));
        }
    }

    /// Adds the sketch of a bucket to `sum`; `false` if there is none with as many cells.
    pub(crate) fn add_to(&self, sum: &mut Sketch, bucket: usize) -> bool {
        match self.buckets.get(bucket) {
            Some(Some(sketch)) if self.cells >= sum.cells().len() => {
                sum.combine(sketch);
                true
            }
            _ => false,
        }
    }
}

/// What a record adds to a sketch.
pub(crate) fn symbol(entry: &Entry, digest_hash: u64) -> Symbol {
    let timestamp = entry.timestamp().bits();
    Symbol::hashed(entry.token(), timestamp, digest_hash, entry.is_tombstone())
}

/// Adds records that can be read to `sum`, one by one.
pub(crate) fn scan<'a>(
    sum: &mut Sketch,
    entries: impl Iterator<Item = &'a Entry>,
    writers: &Writers,
) {
    entries
        .filter(|entry| !entry.is_damaged())
        .for_each(|entry| sum.add(&symbol(entry, entry.digest_hash(writers))));
}
