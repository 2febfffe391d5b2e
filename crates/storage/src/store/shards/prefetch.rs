//! Prefetches parts of the index into the CPU cache before they are searched.
//!
//! A lookup follows four pointers, and in a large index each one is a cache miss. Here, several lookups take each
//! step together, so that their misses overlap.

use std::hint::black_box;

use super::{Shards, part::Part};
use crate::{
    store::index::{Position, shard_of},
    sync::MutexGuard,
};

/// The number of lookups prefetched together: about as many memory loads as a core can have in flight.
pub(super) const AT_ONCE: usize = 16;

impl Shards {
    /// Prefetches the index entries for these tokens.
    pub(crate) fn prefetch(&self, tokens: impl Iterator<Item = u64>) {
        for_each_chunk(tokens, |tokens| {
            let numbers = tokens.iter().map(|token| shard_of(*token));
            self.prefetch_parts(numbers, |at, _| Some(tokens[at]));
        });
    }

    /// Prefetches the cached records at these positions, and the index entries of those that are not cached.
    pub(crate) fn prefetch_records(&self, positions: impl Iterator<Item = Position>) {
        for_each_chunk(positions, |positions| {
            let numbers = positions.iter().map(|position| shard_of(position.token));
            self.prefetch_parts(numbers, |at, part| {
                (!part.cache.touch(positions[at])).then_some(positions[at].token)
            });
        });
    }

    /// Prefetches what is needed to complete the oldest write in flight of each of up to [`AT_ONCE`] shards.
    pub(super) fn prefetch_writes(&self, numbers: impl Iterator<Item = usize> + Clone) {
        self.prefetch_parts(numbers, |_, part| part.touch_oldest());
    }

    /// Prefetches one lookup in each of several shards. It holds their locks together but never waits for one: a
    /// locked shard is skipped.
    fn prefetch_parts(
        &self,
        numbers: impl Iterator<Item = usize> + Clone,
        token_in: impl Fn(usize, &Part) -> Option<u64>,
    ) {
        // Load each lock's cache line first. Locking would stall on the miss, whereas a plain load does not.
        let mut count = 0;
        for number in numbers.clone() {
            black_box(self.parts[number].is_poisoned());
            count += 1;
        }
        if count < 2 {
            return;
        }
        let mut parts: [Option<MutexGuard<'_, Part>>; AT_ONCE] = Default::default();
        for (part, number) in parts.iter_mut().zip(numbers) {
            *part = self.parts[number].try_lock().ok();
        }
        parts[..count].iter().flatten().for_each(|part| part.touch_fields());
        let mut searches = [None; AT_ONCE];
        for (at, part) in parts[..count].iter().enumerate() {
            searches[at] = part.as_ref().and_then(|part| Some((&part.index, token_in(at, part)?)));
        }
        let searches = searches[..count].iter().flatten();
        searches.clone().for_each(|(index, token)| index.touch_fences(*token));
        let mut leaves = [None; AT_ONCE];
        for (leaf, (index, token)) in leaves.iter_mut().zip(searches) {
            *leaf = Some((index.touch_leaf(*token), Position::first_of(*token)));
        }
        for ((leaf, guess), position) in leaves.into_iter().map_while(|leaf| leaf) {
            leaf.touch_entry(position, guess);
        }
    }
}

/// Passes the items to `visit`, up to [`AT_ONCE`] at a time.
fn for_each_chunk<T: Copy>(items: impl Iterator<Item = T>, visit: impl Fn(&[T])) {
    let mut items = items.fuse();
    while let Some(first) = items.next() {
        let mut chunk = [first; AT_ONCE];
        let mut count = 1;
        for item in items.by_ref().take(AT_ONCE - 1) {
            chunk[count] = item;
            count += 1;
        }
        visit(&chunk[..count]);
    }
}
