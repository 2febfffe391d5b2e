use std::hint::black_box;

use quorate_record::Timestamp;

use super::{Entry, Position, expiries::Expiries, shard::SHARD_BITS};

/// The capacity of a leaf. A full leaf is split in half.
const MAX_ENTRIES: usize = BLOCKS * BLOCK_ENTRIES;

/// The number of entries per block. It is small, because each leaf wastes half a block on average.
const BLOCK_ENTRIES: usize = 16;

/// The number of blocks in a full leaf. It is even, so that a split divides whole blocks.
const BLOCKS: usize = 8;

/// Two adjacent leaves are merged if they have at most this many entries in total.
const MERGED_ENTRIES: usize = MAX_ENTRIES * 3 / 4;

/// The number of signs (compact entry references) around the estimated position that a search
/// compares. Counting them without branches is faster than a mispredicted branch.
const WINDOW: usize = 32;

/// A leaf of the index: up to 128 entries with adjacent positions.
///
/// Entries are stored in fixed-size blocks, all full except the last, which avoids heap fragmentation. An insertion
/// does not move them. Instead, a sorted array of 4-byte [signs](Sign) gives their order. The cost of a search is
/// dominated by cache misses, so each sign also holds the leading bits of its position, which decide most
/// comparisons.
///
/// The fields outside the box are the ones that scans read for many consecutive leaves.
pub(crate) struct Leaf {
    len: usize,
    /// A lower bound on the timestamps of this leaf's tombstones, or [`NO_TOMBSTONE`] if it has none.
    oldest_tombstone: Timestamp,
    rows: Box<Rows>,
    expiries: Expiries,
}

const NO_TOMBSTONE: Timestamp = Timestamp::from_bits(u64::MAX);

struct Rows {
    /// One compact reference per entry, sorted by position. Unused elements are [`Sign::GREATEST`].
    signs: [Sign; MAX_ENTRIES],
    /// Slot `i` is in block `i / BLOCK_ENTRIES`. Blocks after the last entry are not allocated.
    blocks: [Option<Box<Block>>; BLOCKS],
}

type Block = [Entry; BLOCK_ENTRIES];

/// A compact reference to an entry: the leading bits of its position in the high bits, and its slot number in the low
/// bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Sign(u32);

const SLOT_BITS: u32 = MAX_ENTRIES.ilog2();
const _: () = assert!(1 << SLOT_BITS == MAX_ENTRIES);

impl Default for Leaf {
    fn default() -> Self {
        let rows = Rows { signs: [Sign::GREATEST; MAX_ENTRIES], blocks: Default::default() };
        Self {
            len: 0,
            oldest_tombstone: NO_TOMBSTONE,
            rows: Box::new(rows),
            expiries: Expiries::default(),
        }
    }
}

impl Leaf {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len == MAX_ENTRIES
    }

    pub(crate) fn entry(&self, at: usize) -> &Entry {
        #[cfg(test)]
        VISITED.set(VISITED.get() + 1);
        let slot = self.rows.signs[at].slot();
        let block = self.rows.blocks[slot / BLOCK_ENTRIES].as_deref();
        &block.expect("every used slot has a block")[slot % BLOCK_ENTRIES]
    }

    /// Returns an entry for changing its address or damaged flag. Any other change must use
    /// [`replace`](Self::replace).
    pub(crate) fn entry_mut(&mut self, at: usize) -> &mut Entry {
        self.slot_mut(self.rows.signs[at].slot())
    }

    /// Iterates over the entries in order, starting at index `from`.
    pub(crate) fn entries(&self, from: usize) -> impl Iterator<Item = &Entry> {
        (from..self.len).map(|at| self.entry(at))
    }

    pub(crate) fn last(&self) -> Option<&Entry> {
        Some(self.entry(self.len.checked_sub(1)?))
    }

    /// Searches for a position, starting at index `guess`. Returns its index, or else the index at which it would be
    /// inserted.
    pub(crate) fn find(&self, position: Position, guess: usize) -> Result<usize, usize> {
        let least = Sign::least(position);
        black_box(self.rows.blocks[0].is_some()); // prefetch the block pointers along with the signs
        let mut at = self.below(least, guess);
        if at == self.len || !self.rows.signs[at].has_leading_of(least) {
            return Err(at);
        }
        let is_below = |at: usize| self.entry(at).position() < position;
        if is_below(at) {
            at = gallop(self.len, at, is_below);
        }
        let is_there = at < self.len && self.entry(at).position() == position;
        if is_there { Ok(at) } else { Err(at) }
    }

    /// Prefetches the entry references near `guess` and the block pointers into the CPU cache.
    pub(crate) fn touch_row(&self, guess: usize) {
        let Rows { signs, blocks } = &*self.rows;
        let start = window_start(guess);
        black_box([signs[start], signs[start + WINDOW / 2], signs[start + WINDOW - 1]]);
        black_box([blocks[0].is_some(), blocks[BLOCKS - 1].is_some()]);
    }

    /// Prefetches the entry at this position, or a neighbor if there is none, into the CPU cache.
    pub(crate) fn touch_entry(&self, position: Position, guess: usize) {
        let at = self.below(Sign::least(position), guess);
        if at < self.len {
            black_box(*self.entry(at));
        }
    }

    /// Returns the number of entry references (signs) that are less than `least`.
    fn below(&self, least: Sign, guess: usize) -> usize {
        let signs = &self.rows.signs;
        let start = window_start(guess);
        let window: &[Sign; WINDOW] =
            signs[start..].first_chunk().expect("the window is within the array");
        let count: u32 = window.iter().map(|it| u32::from(it.0 < least.0)).sum();
        let at = start + count as usize;
        let is_exact = (count > 0 || start == 0)
            && ((count as usize) < WINDOW || start + WINDOW == MAX_ENTRIES);
        if is_exact { at } else { gallop(self.len, at, |at| signs[at] < least) }
    }

    /// Inserts an entry at index `before`.
    ///
    /// # Panics
    /// If the leaf is full.
    pub(crate) fn insert(&mut self, before: usize, entry: Entry) {
        let len = self.len;
        let signs = &mut self.rows.signs;
        signs.copy_within(before..len, before + 1);
        signs[before] = Sign::least(entry.position()).with_slot(len);
        self.expiries.insert(before);
        self.push(entry);
    }

    /// Appends as many of `entries` as fit, and returns the rest.
    pub(crate) fn append<'a>(&mut self, entries: &'a [Entry]) -> &'a [Entry] {
        let (taken, rest) = entries.split_at(entries.len().min(MAX_ENTRIES - self.len));
        taken.iter().for_each(|entry| self.insert(self.len, *entry));
        rest
    }

    /// Splits a full leaf: keeps the lower half, and returns the upper one.
    pub(crate) fn split(&mut self) -> Leaf {
        debug_assert!(self.is_full());
        let all: Vec<Entry> = self.entries(0).copied().collect();
        let (lower, upper) = all.split_at(MAX_ENTRIES / 2);
        let [mut low, mut high] = [Leaf::default(), Leaf::default()];
        // Reuse the blocks.
        std::mem::swap(&mut low.rows.blocks, &mut self.rows.blocks);
        low.rows.blocks[BLOCKS / 2..].swap_with_slice(&mut high.rows.blocks[..BLOCKS / 2]);
        low.append(lower);
        high.append(upper);
        for (at, ms) in self.expiries.due(u64::MAX) {
            let half = if at < MAX_ENTRIES / 2 { &mut low } else { &mut high };
            half.set_expiry(at % (MAX_ENTRIES / 2), Some(ms));
        }
        *self = low;
        high
    }

    /// Replaces the entry at index `at` with one that has the same position.
    pub(crate) fn replace(&mut self, at: usize, entry: Entry) {
        self.note_tombstone(&entry);
        *self.entry_mut(at) = entry;
    }

    pub(crate) fn expiry(&self, at: usize) -> Option<u64> {
        self.expiries.get(at)
    }

    /// Sets the expiry time of an entry, and returns the previous one.
    pub(crate) fn set_expiry(&mut self, at: usize, ms: Option<u64>) -> Option<u64> {
        let old = self.expiries.get(at);
        self.expiries.set(at, ms, self.len);
        old
    }

    /// The entries that have expired by `at_ms`, with their expiry times.
    pub(crate) fn expired(&mut self, at_ms: u64) -> impl Iterator<Item = (&Entry, u64)> {
        self.expiries.refresh(at_ms);
        let leaf = &*self;
        leaf.expiries.due(at_ms).map(move |(at, ms)| (leaf.entry(at), ms))
    }

    /// Adds the positions of tombstones older than `horizon` to `found`, until it has `limit` elements. The caller
    /// must remove them, because later calls may skip them.
    pub(crate) fn find_tombstones(
        &mut self,
        horizon: Timestamp,
        limit: usize,
        found: &mut Vec<Position>,
    ) {
        if self.oldest_tombstone >= horizon {
            return;
        }
        let mut oldest_left = NO_TOMBSTONE;
        for tombstone in self.entries(0).filter(|entry| entry.is_tombstone()) {
            if tombstone.timestamp() < horizon && found.len() < limit {
                found.push(tombstone.position());
            } else {
                oldest_left = oldest_left.min(tombstone.timestamp());
            }
        }
        self.oldest_tombstone = oldest_left;
    }

    /// Lowers `oldest_tombstone` if necessary. The bound is not raised when a tombstone is replaced or removed,
    /// because a stale bound only costs one extra scan of this leaf.
    fn note_tombstone(&mut self, entry: &Entry) {
        if entry.is_tombstone() {
            self.oldest_tombstone = self.oldest_tombstone.min(entry.timestamp());
        }
    }

    /// Removes the entry at `at`.
    pub(crate) fn remove(&mut self, at: usize) -> Entry {
        self.expiries.remove(at);
        let last = self.len - 1;
        let freed = self.rows.signs[at].slot();
        // Move the last entry into the freed slot, so that the used slots stay contiguous.
        let moved = *self.slot_mut(last);
        let removed = std::mem::replace(self.slot_mut(freed), moved);
        let Rows { signs, blocks } = &mut *self.rows;
        let of_moved = signs[..self.len].iter_mut().find(|sign| sign.slot() == last);
        let of_moved = of_moved.expect("every slot up to the last has a sign");
        *of_moved = of_moved.with_slot(freed);
        signs.copy_within(at + 1.., at);
        signs[MAX_ENTRIES - 1] = Sign::GREATEST;
        self.len = last;
        if last.is_multiple_of(BLOCK_ENTRIES) {
            blocks[last / BLOCK_ENTRIES] = None;
        }
        removed
    }

    /// Whether this leaf should be merged with its neighbor `other`.
    pub(crate) fn should_merge(&self, other: &Leaf) -> bool {
        self.len + other.len <= MERGED_ENTRIES || self.len == 0 || other.len == 0
    }

    /// Adds all entries of the next leaf, which must fit.
    pub(crate) fn merge(&mut self, next: &Leaf) {
        let first = self.len;
        next.entries(0).for_each(|entry| self.insert(self.len, *entry));
        for (at, ms) in next.expiries.due(u64::MAX) {
            self.set_expiry(first + at, Some(ms));
        }
    }

    /// Stores an entry in the next free slot.
    fn push(&mut self, entry: Entry) {
        self.note_tombstone(&entry);
        let block = self.len / BLOCK_ENTRIES;
        let at = self.len % BLOCK_ENTRIES;
        let block =
            self.rows.blocks[block].get_or_insert_with(|| Box::new([Entry::FILLER; BLOCK_ENTRIES]));
        block[at] = entry;
        self.len += 1;
    }

    fn slot_mut(&mut self, slot: usize) -> &mut Entry {
        let block = self.rows.blocks[slot / BLOCK_ENTRIES].as_deref_mut();
        &mut block.expect("every used slot has a block")[slot % BLOCK_ENTRIES]
    }
}

impl Sign {
    const GREATEST: Self = Self(u32::MAX);

    /// Returns the smallest sign (compact entry reference) for a position. It skips the leading
    /// bits that all positions in a shard share.
    fn least(position: Position) -> Self {
        let leading = u32::try_from(position.token << SHARD_BITS >> u32::BITS);
        Self(leading.expect("half of a token fits in a u32") >> SLOT_BITS << SLOT_BITS)
    }

    /// Returns this sign with its slot number replaced.
    fn with_slot(self, slot: usize) -> Self {
        let slot = u32::try_from(slot).expect("a slot number fits in a u32");
        Self(self.0 >> SLOT_BITS << SLOT_BITS | slot)
    }

    fn slot(self) -> usize {
        self.0 as usize % MAX_ENTRIES
    }

    fn has_leading_of(self, other: Self) -> bool {
        self.0 >> SLOT_BITS == other.0 >> SLOT_BITS
    }
}

fn window_start(guess: usize) -> usize {
    guess.saturating_sub(WINDOW / 2).min(MAX_ENTRIES - WINDOW)
}

/// Returns the partition point of `len` sorted items: the number for which `is_below` is true. Uses an exponential
/// search from `guess`, so the cost is logarithmic in the distance from `guess` to the result.
pub(crate) fn gallop(len: usize, guess: usize, is_below: impl Fn(usize) -> bool) -> usize {
    // Invariant: `is_below` is true for all items before `low`, and false from `high` on.
    let mut low = 0;
    let mut high = len;
    let mut step = 1;
    if guess < len && is_below(guess) {
        low = guess + 1;
        while low + step <= high {
            let probe = low + step - 1;
            if !is_below(probe) {
                high = probe;
                break;
            }
            low = probe + 1;
            step *= 2;
        }
    } else {
        high = guess.min(len);
        while low + step <= high {
            let probe = high - step;
            if is_below(probe) {
                low = probe + 1;
                break;
            }
            high = probe;
            step *= 2;
        }
    }
    while low < high {
        let middle = low + (high - low) / 2;
        if is_below(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

#[cfg(test)]
thread_local! {
    /// The number of entries read on this thread. Tests use it as a deterministic measure of cost.
    pub(crate) static VISITED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use quorate_record::{NodeId, Timestamp, Writer};

    use super::{super::Writers, *};

    /// A token distance at which four consecutive positions share the same leading bits.
    const STEP: u64 = 1 << (u32::BITS - SHARD_BITS + SLOT_BITS - 2);

    fn position(number: u64) -> Position {
        Position { token: number * STEP, check: 0 }
    }

    fn entry(number: u64) -> Entry {
        let writer = Writer { node: NodeId::new("n").unwrap(), incarnation: 1 };
        let writer = Writers::new().intern(&writer).unwrap();
        Entry::new(position(number), Timestamp::ZERO, writer, 0, false)
    }

    fn number(entry: &Entry) -> u64 {
        entry.token() / STEP
    }

    fn leaf(len: usize) -> Leaf {
        let entries: Vec<Entry> = (0..len as u64).map(|at| entry(2 * at)).collect();
        let mut leaf = Leaf::default();
        assert!(leaf.append(&entries).is_empty());
        leaf
    }

    fn numbers(leaf: &Leaf) -> Vec<u64> {
        assert_eq!(leaf.rows.blocks.iter().flatten().count(), leaf.len.div_ceil(BLOCK_ENTRIES));
        let (row, rest) = leaf.rows.signs.split_at(leaf.len);
        let least = leaf.entries(0).map(|entry| Sign::least(entry.position()));
        assert!(least.eq(row.iter().map(|sign| sign.with_slot(0))));
        assert!(rest.iter().all(|sign| *sign == Sign::GREATEST));
        leaf.entries(0).map(number).collect()
    }

    #[test]
    fn an_entry_is_found_whatever_the_guess() {
        for len in [0, 1, 2, 15, 16, 17, 100, MAX_ENTRIES] {
            let leaf = leaf(len);
            for number in 0..2 * len as u64 {
                let at = usize::try_from(number.div_ceil(2)).unwrap();
                let found = if number % 2 == 0 { Ok(at) } else { Err(at) };
                for guess in 0..=len + 1 {
                    assert_eq!(leaf.find(position(number), guess), found);
                }
            }
        }
    }

    #[test]
    fn inserting_and_removing_keep_all_others_in_order() {
        for len in [0, 1, 15, 16, 17, 63, MAX_ENTRIES - 1] {
            for at in 0..=len {
                let mut leaf = leaf(len);
                let mut expected = numbers(&leaf);
                leaf.insert(at, entry(777));
                expected.insert(at, 777);
                assert_eq!(numbers(&leaf), expected);
                assert_eq!(number(&leaf.remove(at)), 777);
                expected.remove(at);
                assert_eq!(numbers(&leaf), expected);
            }
        }
    }

    #[test]
    fn a_full_leaf_is_split_in_halves_and_can_take_in_its_upper_half_again() {
        let mut leaf = leaf(MAX_ENTRIES);
        let all = numbers(&leaf);
        let upper = leaf.split();
        assert_eq!((numbers(&leaf), numbers(&upper)), {
            let (low, high) = all.split_at(MAX_ENTRIES / 2);
            (low.to_vec(), high.to_vec())
        });
        assert!(!leaf.should_merge(&upper));
        leaf.merge(&upper);
        assert_eq!(numbers(&leaf), all);
    }

    #[test]
    fn what_does_not_fit_is_given_back() {
        let mut leaf = leaf(MAX_ENTRIES - 3);
        let more: Vec<Entry> = (900..905).map(entry).collect();
        assert_eq!(leaf.append(&more), &more[3..]);
        assert_eq!(leaf.last(), Some(&more[2]));
        assert!(leaf.is_full());
    }

    #[test]
    fn entries_can_be_read_from_anywhere() {
        let leaf = leaf(40);
        let all = numbers(&leaf);
        for from in 0..=40 {
            assert!(leaf.entries(from).map(number).eq(all[from..].iter().copied()));
        }
    }
}
