mod expiring;

use std::{
    cmp::Ordering,
    collections::BTreeSet,
    hint::black_box,
    ops::{Bound, RangeBounds, RangeInclusive},
};

use quorate_planted::planted;
use quorate_record::{Digest, Sketch, Timestamp};

use super::{
    Entry, Position, Writers,
    leaf::{Leaf, gallop},
    sketches::{self, Sketches},
};
use crate::log::queue::LogAddress;

/// The number of shards. Each covers an equal part of the token space.
pub(crate) const SHARDS: usize = 1 << SHARD_BITS;

pub(super) const SHARD_BITS: u32 = 8;

/// The number of buckets per shard. Each covers an equal part of it, and has a digest that is updated on every
/// change.
pub(crate) const BUCKETS: usize = 1 << BUCKET_BITS;

const BUCKET_BITS: u32 = 4;

/// The difference between the last and first token of a shard.
const SHARD_SPAN: u64 = u64::MAX >> SHARD_BITS;
const BUCKET_SPAN: u64 = SHARD_SPAN >> BUCKET_BITS;

/// The sorted index entries for one part of the token space, with at most one entry per position.
///
/// This is a two-level tree: an array of fence positions, and the leaves between them.
#[repr(C)] // keeps the fields that a search needs first
pub(crate) struct Shard {
    first_token: u64,
    /// Leaf `i` holds the positions from fence `i` (inclusive) to the next fence (exclusive). The first fence is the
    /// shard's smallest position. The fences are in their own array, so that a search touches few cache lines.
    fences: Vec<Position>,
    leaves: Vec<Leaf>,
    counts: Counts,
    /// The digest of each bucket. They are boxed so that the fields that reads need fit into one cache line.
    digests: Box<[Digest; BUCKETS]>,
    sketches: Sketches,
    /// The positions of the damaged entries, so that they can be listed without a full scan.
    damaged: BTreeSet<Position>,
    /// The number of entries that have an expiry time.
    expiring: u64,
    /// The positions of the locked records, and of the journals with writes.
    unfinished: BTreeSet<Position>,
}

/// Totals over the entries of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// The number of entries.
    pub(crate) entries: u64,
    /// The number of tombstones.
    pub(crate) tombstones: u64,
    /// The number of entries whose frames cannot be read. Digests exclude them.
    pub(crate) damaged: u64,
    /// The total size of the frames that are not known to be damaged.
    pub(crate) live_bytes: u64,
}

/// The result of [merging](Shard::merge) an entry into a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merged {
    /// The entry was added at a new position.
    Added,
    /// The entry replaced this older one.
    Replaced(Entry),
    /// The entry was discarded in favor of this existing one.
    Lost(Entry),
}

/// The entries to append are not sorted by position, or belong to another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("entries of the index are not in order")]
pub(crate) struct OutOfOrder;

/// Returns the number of the shard that contains `token`.
pub(crate) fn shard_of(token: u64) -> usize {
    usize::try_from(token >> (u64::BITS - SHARD_BITS)).expect("a few bits")
}

impl Shard {
    /// Creates the empty shard with this number.
    ///
    /// # Panics
    /// If `number` is not less than [`SHARDS`].
    pub(crate) fn new(number: usize) -> Self {
        assert!(number < SHARDS, "shard number out of range");
        let first_token = Self::first_token_of(number);
        Self {
            first_token,
            fences: vec![Position::first_of(first_token)],
            leaves: vec![Leaf::default()],
            counts: Counts::default(),
            digests: Box::default(),
            sketches: Sketches::default(),
            damaged: BTreeSet::new(),
            expiring: 0,
            unfinished: BTreeSet::new(),
        }
    }

    /// Returns the first token of shard `number`.
    pub(crate) fn first_token_of(number: usize) -> u64 {
        (number as u64) << (u64::BITS - SHARD_BITS)
    }

    /// Enables sketches: each large bucket maintains one with `cells` cells.
    ///
    /// # Panics
    /// If the shard is not empty.
    pub(crate) fn keeping_sketches(mut self, cells: usize) -> Self {
        assert_eq!(self.counts.entries, 0, "existing entries would be missing from the sketches");
        self.sketches = Sketches::new(cells, BUCKETS);
        self
    }

    /// Returns the token range that this shard covers.
    pub(crate) fn tokens(&self) -> RangeInclusive<u64> {
        self.first_token..=self.first_token + SHARD_SPAN
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    pub(crate) fn get(&self, position: Position) -> Option<&Entry> {
        let (leaf, found) = self.find(position);
        Some(self.leaves[leaf].entry(found.ok()?))
    }

    /// Inserts an entry unconditionally, and returns the one that it replaces.
    ///
    /// # Panics
    /// If the entry belongs to another shard.
    #[cfg(test)]
    pub(crate) fn put(&mut self, entry: Entry, writers: &Writers) -> Option<Entry> {
        match self.put_unless(entry, writers, |_| false) {
            Merged::Replaced(old) => Some(old),
            Merged::Added | Merged::Lost(_) => None,
        }
    }

    /// Inserts an entry unless its position already has a newer record. Of two equal records, the one later in the
    /// log wins, so the result does not depend on the order of calls. A damaged entry is always replaced by an equal
    /// one. Of two sibling sets with the same version, the later one in the log includes the other.
    ///
    /// # Panics
    /// If the entry belongs to another shard.
    pub(crate) fn merge(&mut self, entry: Entry, writers: &Writers) -> Merged {
        self.put_unless(entry, writers, |old| match old.order(&entry, writers) {
            _ if old.is_variant_of(&entry, writers) => old.place() > entry.place(),
            Ordering::Greater => true,
            Ordering::Equal => !old.is_damaged() && old.place() > entry.place(),
            Ordering::Less => false,
        })
    }

    /// Appends sorted entries that follow all existing ones. This is much faster than inserting them individually.
    ///
    /// # Errors
    /// [`OutOfOrder`] if they are not in order. Some of them may have been added.
    pub(crate) fn append(
        &mut self,
        entries: &[Entry],
        writers: &Writers,
    ) -> Result<(), OutOfOrder> {
        let mut last = self.leaves.last().and_then(Leaf::last).map(Entry::position);
        let tokens = self.tokens();
        let is_next = |entry: &Entry| {
            let follows = tokens.contains(&entry.token()) && last < Some(entry.position());
            last = Some(entry.position());
            follows
        };
        if !entries.iter().all(is_next) {
            return Err(OutOfOrder);
        }
        entries.iter().for_each(|entry| self.count_in(entry, writers));
        let mut rest = entries;
        loop {
            rest = self.leaves.last_mut().expect("a shard always has a leaf").append(rest);
            let Some(next) = rest.first() else { break };
            self.fences.push(next.position());
            self.leaves.push(Leaf::default());
        }
        (0..BUCKETS).for_each(|bucket| self.sketch_if_due(bucket, writers));
        Ok(())
    }

    /// Removes the entry of a position.
    pub(crate) fn remove(&mut self, position: Position, writers: &Writers) -> Option<Entry> {
        let (leaf, found) = self.find(position);
        self.set_expiry_at(leaf, found.ok()?, None);
        let entry = self.leaves[leaf].remove(found.ok()?);
        self.count_out(&entry, writers);
        self.tidy(leaf);
        Some(entry)
    }

    /// Removes up to `limit` tombstones older than `horizon`. Only leaves that may contain one are scanned, so the
    /// cost depends on the number removed, not on the size of the shard.
    pub(crate) fn purge(
        &mut self,
        horizon: Timestamp,
        limit: usize,
        writers: &Writers,
    ) -> Vec<Entry> {
        let mut found = Vec::new();
        for leaf in &mut self.leaves {
            if found.len() == limit {
                break;
            }
            leaf.find_tombstones(horizon, limit, &mut found);
        }
        found.into_iter().filter_map(|position| self.remove(position, writers)).collect()
    }

    /// Updates the address of a record that compaction has copied, and returns the old entry. Does nothing if the
    /// entry no longer points to `from`, or is damaged.
    pub(crate) fn relocate(
        &mut self,
        position: Position,
        from: LogAddress,
        to: LogAddress,
        bytes: u64,
    ) -> Option<Entry> {
        let (entry, old) = self.at_place(position, from)?;
        *entry = old.at(to, bytes);
        self.counts.live_bytes = self.counts.live_bytes - old.live_bytes() + bytes;
        Some(old)
    }

    /// Marks a record as damaged, and returns the old entry. Does nothing if the entry no longer points to `place`,
    /// or is already marked.
    pub(crate) fn mark_damaged(
        &mut self,
        position: Position,
        place: LogAddress,
        writers: &Writers,
    ) -> Option<Entry> {
        let (entry, old) = self.at_place(position, place)?;
        let damaged = old.damaged();
        *entry = damaged;
        self.count_out(&old, writers);
        self.count_in(&damaged, writers);
        Some(old)
    }

    /// Returns the positions of up to `limit` entries in a token range, including damaged ones.
    pub(crate) fn positions_of(&self, tokens: &RangeInclusive<u64>, limit: usize) -> Vec<Position> {
        self.entries_of(tokens).take(limit).map(Entry::position).collect()
    }

    /// Iterates over the entries in a range of positions, in order, including damaged ones.
    pub(crate) fn range(
        &self,
        positions: impl RangeBounds<Position>,
    ) -> impl Iterator<Item = &Entry> {
        let end = positions.end_bound().cloned();
        let (leaf, at) = match positions.start_bound() {
            Bound::Unbounded => (0, 0),
            Bound::Included(&from) => {
                let (leaf, found) = self.find(from);
                (leaf, found.unwrap_or_else(|at| at))
            }
            Bound::Excluded(&from) => {
                let (leaf, found) = self.find(from);
                (leaf, found.map_or_else(|at| at, |at| at + 1))
            }
        };
        let first = self.leaves[leaf].entries(at);
        let others = self.leaves[leaf + 1..].iter().flat_map(|leaf| leaf.entries(0));
        first.chain(others).take_while(move |entry| match end {
            Bound::Unbounded => true,
            Bound::Included(to) => entry.position() <= to,
            Bound::Excluded(to) => entry.position() < to,
        })
    }

    /// Iterates over the positions of damaged entries in order, starting at `from`.
    pub(crate) fn damaged(&self, from: Position) -> impl Iterator<Item = Position> {
        self.damaged.range(from..).copied()
    }

    /// Returns the digest of the undamaged records in a token range. Only the two buckets at the ends of the range
    /// are scanned; the others use their stored digests.
    pub(crate) fn digest(&self, tokens: &RangeInclusive<u64>, writers: &Writers) -> Digest {
        self.bucket_digests(tokens, writers)
            .fold(Digest::default(), |sum, (_, digest)| sum.combine(digest))
    }

    /// Returns the digest of a token range separately for each bucket that it overlaps, with the bucket's store-wide
    /// number.
    pub(crate) fn bucket_digests(
        &self,
        tokens: &RangeInclusive<u64>,
        writers: &Writers,
    ) -> impl Iterator<Item = (usize, Digest)> {
        let first = shard_of(self.first_token) * BUCKETS;
        self.buckets_of(tokens).map(move |(at, part)| {
            if is_whole(&part) {
                return (first + at, self.digests[at]);
            }
            let mut digest = Digest::default();
            self.entries_of(&part)
                .filter(|entry| !entry.is_damaged())
                .for_each(|entry| digest.add(entry.digest_hash(writers)));
            (first + at, digest)
        })
    }

    /// Adds the undamaged records in a token range to `sum`. Only the buckets at the ends of the range, and those
    /// without a large enough sketch, are scanned.
    pub(crate) fn add_to_sketch(
        &self,
        sum: &mut Sketch,
        tokens: &RangeInclusive<u64>,
        writers: &Writers,
    ) {
        for (at, part) in self.buckets_of(tokens) {
            if !is_whole(&part) || !self.sketches.add_to(sum, at) {
                sketches::scan(sum, self.entries_of(&part), writers);
            }
        }
    }

    /// Returns each bucket that overlaps `tokens`, with the overlapping range.
    fn buckets_of(
        &self,
        tokens: &RangeInclusive<u64>,
    ) -> impl Iterator<Item = (usize, RangeInclusive<u64>)> {
        let first = (*tokens.start()).max(self.first_token);
        let last = (*tokens.end()).min(self.first_token + SHARD_SPAN);
        let buckets = if first > last { 0..0 } else { bucket(first)..bucket(last) + 1 };
        buckets.map(move |at| {
            let (start, end) = self.tokens_of(at).into_inner();
            (at, first.max(start)..=last.min(end))
        })
    }

    fn tokens_of(&self, bucket: usize) -> RangeInclusive<u64> {
        let start = self.first_token + bucket as u64 * (BUCKET_SPAN + 1);
        start..=start + BUCKET_SPAN
    }

    fn entries_of(&self, tokens: &RangeInclusive<u64>) -> impl Iterator<Item = &Entry> {
        self.range(Position::first_of(*tokens.start())..=Position::last_of(*tokens.end()))
    }

    /// Inserts an entry, unless `stays` returns true for the existing entry at its position.
    pub(crate) fn put_unless(
        &mut self,
        entry: Entry,
        writers: &Writers,
        stays: impl FnOnce(&Entry) -> bool,
    ) -> Merged {
        assert!(self.tokens().contains(&entry.token()), "an entry of another shard");
        let (leaf, found) = self.find(entry.position());
        let merged = match found {
            Ok(at) => {
                let old = *self.leaves[leaf].entry(at);
                if stays(&old) {
                    return Merged::Lost(old);
                }
                self.leaves[leaf].replace(at, entry);
                if old.content() != entry.content() {
                    self.set_expiry_at(leaf, at, None);
                }
                self.count_out(&old, writers);
                Merged::Replaced(old)
            }
            Err(at) => {
                self.insert(leaf, at, entry);
                Merged::Added
            }
        };
        self.count_in(&entry, writers);
        self.sketch_if_due(bucket(entry.token()), writers);
        planted!(DigestNotUpdated, {
            if let Merged::Replaced(old) = merged {
                let digest = &mut self.digests[bucket(entry.token())];
                digest.remove(entry.digest_hash(writers));
                digest.add(old.digest_hash(writers));
            }
        });
        planted!(SketchNotUpdated, {
            if let Merged::Replaced(old) = merged {
                let bucket = bucket(entry.token());
                self.sketches.remove(bucket, &entry, entry.digest_hash(writers));
                self.sketches.add(bucket, &old, old.digest_hash(writers));
            }
        });
        merged
    }

    /// Prefetches into the CPU cache what a lookup of these positions needs. The memory loads overlap, whereas
    /// consecutive lookups would wait for each one.
    pub(crate) fn touch(&self, positions: impl Iterator<Item = Position>) {
        const AT_ONCE: usize = 16;
        let mut positions = positions.peekable();
        let mut places = [(Position::first_of(0), 0, 0); AT_ONCE];
        while positions.peek().is_some() {
            let mut count = 0;
            for (place, position) in places.iter_mut().zip(&mut positions) {
                let (leaf, guess) = self.guess(position);
                self.leaves[leaf].touch_row(guess);
                *place = (position, leaf, guess);
                count += 1;
            }
            for &(position, leaf, guess) in &places[..count] {
                self.leaves[leaf].touch_entry(position, guess);
            }
        }
    }

    /// The first prefetch step for a token: loads the fences needed to choose its leaf.
    pub(crate) fn touch_fences(&self, token: u64) {
        let guess = interpolate(token - self.first_token, SHARD_SPAN, self.fences.len());
        black_box((
            self.fences.get(guess).map(|it| it.token),
            self.leaves.get(guess).map(Leaf::len),
        ));
    }

    /// The second prefetch step for a token: loads its leaf's sorted entry references. Returns the
    /// arguments for the [last step](Leaf::touch_entry).
    pub(crate) fn touch_leaf(&self, token: u64) -> (&Leaf, usize) {
        let (leaf, guess) = self.guess(Position::first_of(token));
        self.leaves[leaf].touch_row(guess);
        (&self.leaves[leaf], guess)
    }

    /// Prefetches the counters, digest and sketch that a write at this token updates.
    pub(crate) fn touch_sums(&self, token: u64) {
        black_box((self.counts.entries, self.digests[bucket(token)].count));
        self.sketches.touch(bucket(token));
    }

    /// Returns the leaf for a position, and the entry's index in it, or else its insertion point.
    fn find(&self, position: Position) -> (usize, Result<usize, usize>) {
        // Handle tokens of other shards here, because leaves ignore the bits that identify the shard.
        if position.token < self.first_token {
            return (0, Err(0));
        }
        if position.token - self.first_token > SHARD_SPAN {
            let last = self.leaves.len() - 1;
            return (last, Err(self.leaves[last].len()));
        }
        let (leaf, guess) = self.guess(position);
        (leaf, self.leaves[leaf].find(position, guess))
    }

    /// Returns the leaf for a position in this shard, and an estimate of the entry's index in it.
    fn guess(&self, position: Position) -> (usize, usize) {
        let above_start = position.token - self.first_token;
        let guess = interpolate(above_start, SHARD_SPAN, self.fences.len());
        let above = gallop(self.fences.len(), guess, |at| self.fences[at] <= position);
        let leaf = above.saturating_sub(1);
        let low = self.fences[leaf].token;
        let high =
            self.fences.get(above).map_or(self.first_token + SHARD_SPAN, |fence| fence.token);
        let leaf_len = self.leaves[leaf].len();
        let guess =
            interpolate(position.token.saturating_sub(low), high.saturating_sub(low), leaf_len);
        (leaf, guess)
    }

    /// Inserts an entry at the insertion point returned by [`Self::find`], splitting the leaf if it is full.
    fn insert(&mut self, leaf: usize, at: usize, entry: Entry) {
        if !self.leaves[leaf].is_full() {
            self.leaves[leaf].insert(at, entry);
            return;
        }
        let mut upper = self.leaves[leaf].split();
        match at.checked_sub(self.leaves[leaf].len()) {
            Some(at) if at > 0 => upper.insert(at, entry),
            _ => self.leaves[leaf].insert(at, entry),
        }
        self.fences.insert(leaf + 1, upper.entry(0).position());
        self.leaves.insert(leaf + 1, upper);
    }

    /// Returns the entry at `position` and a copy of it, if it points to `place` and is not damaged.
    fn at_place(&mut self, position: Position, place: LogAddress) -> Option<(&mut Entry, Entry)> {
        let (leaf, found) = self.find(position);
        let entry = self.leaves[leaf].entry_mut(found.ok()?);
        let old = *entry;
        (old.place() == place && !old.is_damaged()).then_some((entry, old))
    }

    /// Merges a leaf with a neighbor if both are small.
    fn tidy(&mut self, leaf: usize) {
        for lower in [Some(leaf), leaf.checked_sub(1)].into_iter().flatten() {
            let upper = lower + 1;
            if upper < self.leaves.len() && self.leaves[lower].should_merge(&self.leaves[upper]) {
                self.fences.remove(upper);
                let next = self.leaves.remove(upper);
                self.leaves[lower].merge(&next);
                return;
            }
        }
    }

    fn sketch_if_due(&mut self, bucket: usize, writers: &Writers) {
        if self.sketches.is_due(bucket, self.digests[bucket].count) {
            let mut sketch = self.sketches.empty();
            sketches::scan(&mut sketch, self.entries_of(&self.tokens_of(bucket)), writers);
            self.sketches.keep(bucket, sketch);
        }
    }

    fn count_in(&mut self, entry: &Entry, writers: &Writers) {
        self.counts.entries += 1;
        self.counts.tombstones += u64::from(entry.is_tombstone());
        self.counts.damaged += u64::from(entry.is_damaged());
        self.counts.live_bytes += entry.live_bytes();
        if entry.is_damaged() {
            self.damaged.insert(entry.position());
        } else {
            let bucket = bucket(entry.token());
            let hash = entry.digest_hash(writers);
            self.digests[bucket].add(hash);
            self.sketches.add(bucket, entry, hash);
        }
    }

    fn count_out(&mut self, entry: &Entry, writers: &Writers) {
        self.counts.entries -= 1;
        self.counts.tombstones -= u64::from(entry.is_tombstone());
        self.counts.damaged -= u64::from(entry.is_damaged());
        self.counts.live_bytes -= entry.live_bytes();
        if entry.is_damaged() {
            self.damaged.remove(&entry.position());
        } else {
            let bucket = bucket(entry.token());
            let hash = entry.digest_hash(writers);
            self.digests[bucket].remove(hash);
            self.sketches.remove(bucket, entry, hash);
        }
    }
}

/// Whether `tokens`, which must lie within one bucket, covers that whole bucket.
fn is_whole(tokens: &RangeInclusive<u64>) -> bool {
    tokens.end() - tokens.start() == BUCKET_SPAN
}

/// Returns the index of a token's bucket within its shard.
fn bucket(token: u64) -> usize {
    usize::try_from((token & SHARD_SPAN) >> (u64::BITS - SHARD_BITS - BUCKET_BITS))
        .expect("a few bits")
}

/// Estimates how many of `len` tokens, spread evenly over a range of size `width`, lie below offset `above`.
fn interpolate(above: u64, width: u64, len: usize) -> usize {
    // Reduce both values to 32 bits, so that the product fits into 64.
    let shift = u32::BITS.saturating_sub(width.leading_zeros());
    let guess = (above >> shift) * len as u64 / ((width >> shift) + 1);
    usize::try_from(guess).map_or(len, |guess| guess.min(len))
}

#[cfg(test)]
mod tests;
