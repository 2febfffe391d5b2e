use quorate_record::{Sketch, Symbol};

use super::{Entry, Writers};

/// The anti-entropy sketches of a shard's buckets. If they are enabled, every change updates them.
///
/// A bucket gets a sketch once it has more than half as many records as a sketch has cells. Until then, its few
/// entries are scanned on demand, which saves each write the cache misses of a dozen cells.
#[derive(Default)]
pub(crate) struct Sketches {
    cells: usize,
    buckets: Vec<Option<Box<Sketch>>>,
}

impl Sketches {
    /// Creates the state for `buckets` buckets with `cells` cells per sketch. Zero cells disables sketches.
    pub(crate) fn new(cells: usize, buckets: usize) -> Self {
        let buckets = if cells > 0 { vec![None; buckets] } else { Vec::new() };
        Self { cells, buckets }
    }

    /// Whether a bucket with this many records should have a sketch but has none yet.
    pub(crate) fn is_due(&self, bucket: usize, records: u64) -> bool {
        // Simulated stores have few records, so lower the threshold there to exercise sketches.
        let most =
            if cfg!(feature = "buggify") && bucket.is_multiple_of(2) { 0 } else { self.cells / 2 };
        records > most as u64 && matches!(self.buckets.get(bucket), Some(None))
    }

    /// Prefetches a bucket's sketch pointer into the CPU cache.
    pub(crate) fn touch(&self, bucket: usize) {
        std::hint::black_box(self.buckets.get(bucket).map(Option::is_some));
    }

    /// Returns an empty sketch of the configured size.
    pub(crate) fn empty(&self) -> Sketch {
        Sketch::new(self.cells)
    }

    /// Installs a sketch of all of a bucket's records. Later changes keep it up to date.
    pub(crate) fn keep(&mut self, bucket: usize, sketch: Sketch) {
        self.buckets[bucket] = Some(Box::new(sketch));
    }

    /// Adds an undamaged record to its bucket's sketch, if there is one.
    pub(crate) fn add(&mut self, bucket: usize, entry: &Entry, digest_hash: u64) {
        if let Some(Some(sketch)) = self.buckets.get_mut(bucket) {
            sketch.add(&symbol(entry, digest_hash));
        }
    }

    /// Removes a record from its bucket's sketch, if there is one.
    pub(crate) fn remove(&mut self, bucket: usize, entry: &Entry, digest_hash: u64) {
        if let Some(Some(sketch)) = self.buckets.get_mut(bucket) {
            sketch.remove(&symbol(entry, digest_hash));
        }
    }

    /// Adds a bucket's sketch to `sum`. Returns `false` if the bucket has no sketch with enough cells.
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

/// Returns the symbol that represents a record in a sketch.
pub(crate) fn symbol(entry: &Entry, digest_hash: u64) -> Symbol {
    let timestamp = entry.timestamp().bits();
    Symbol::hashed(entry.token(), timestamp, digest_hash, entry.is_tombstone())
}

/// Adds each undamaged entry to `sum`.
pub(crate) fn scan<'a>(
    sum: &mut Sketch,
    entries: impl Iterator<Item = &'a Entry>,
    writers: &Writers,
) {
    entries
        .filter(|entry| !entry.is_damaged())
        .for_each(|entry| sum.add(&symbol(entry, entry.digest_hash(writers))));
}
