//! A size-limited cache of recently read frames.
//!
//! The server caches records of up to 32 KiB, and at most 64 MiB of them, because the page cache holds the same
//! records more compactly. Scans and compaction bypass the cache, so they still detect corruption. A cache keyed by
//! log address would need no invalidation, but would not save the index lookup.

use std::{
    collections::{HashMap, VecDeque},
    hint::black_box,
    num::Wrapping,
};

use crate::store::index::{BuildPositionHasher, Position};

/// The approximate memory overhead per cached frame.
const OVERHEAD_BYTES: u64 = 128;

/// The eviction queue is cleaned up when its length exceeds twice the number of cached frames plus this.
const SLACK: usize = 16;

/// A cache of frame payloads by position. It uses the clock algorithm, which evicts the oldest frame that has not
/// been read since it was added or last considered for eviction.
///
/// The caller must remove a cached frame whenever its key gets a different record.
pub(super) struct Cache {
    max_bytes: u64,
    bytes: u64,
    frames: HashMap<Position, Cached, BuildPositionHasher>,
    /// The eviction queue, oldest first. It may contain stale entries, so that removing a frame needs no search here.
    queue: VecDeque<(Position, Ticket)>,
    next: Ticket,
}

struct Cached {
    payload: Box<[u8]>,
    ticket: Ticket,
    /// Whether the frame has been read since it was added or last considered for eviction.
    is_used: bool,
}

/// An insertion counter that identifies stale queue entries. It wraps after four billion insertions.
type Ticket = Wrapping<u32>;

impl Cache {
    /// Creates an empty cache with a capacity of `max_bytes`.
    pub(super) fn new(max_bytes: u64) -> Self {
        Self {
            max_bytes,
            bytes: 0,
            frames: HashMap::default(),
            queue: VecDeque::new(),
            next: Wrapping(0),
        }
    }

    /// Whether a payload of this size fits in the cache.
    pub(super) fn takes(&self, payload_bytes: usize) -> bool {
        payload_bytes as u64 + OVERHEAD_BYTES <= self.max_bytes
    }

    pub(super) fn get(&mut self, position: Position) -> Option<&[u8]> {
        let cached = self.frames.get_mut(&position)?;
        cached.is_used = true;
        Some(&cached.payload)
    }

    /// Prefetches a frame into the CPU cache, and returns whether there is one. This does not count as a read.
    #[inline]
    pub(super) fn touch(&self, position: Position) -> bool {
        let Some(Cached { payload, .. }) = self.frames.get(&position) else { return false };
        let bytes = [payload.first(), payload.get(payload.len() / 2), payload.last()];
        black_box(bytes.map(|byte| byte.copied()));
        true
    }

    /// Replaces the cached frame for a position. The new payload is stored only if it [fits](Self::takes).
    pub(super) fn insert(&mut self, position: Position, payload: &[u8]) {
        self.remove(position);
        if !self.takes(payload.len()) {
            return;
        }
        let bytes = payload.len() as u64 + OVERHEAD_BYTES;
        while self.bytes + bytes > self.max_bytes {
            self.evict();
        }
        self.bytes += bytes;
        let ticket = self.next;
        self.next += 1;
        self.frames.insert(position, Cached { payload: payload.into(), ticket, is_used: false });
        self.queue.push_back((position, ticket));
        if self.queue.len() > 2 * self.frames.len() + SLACK {
            let frames = &self.frames;
            self.queue.retain(|(position, ticket)| {
                frames.get(position).is_some_and(|cached| cached.ticket == *ticket)
            });
        }
    }

    /// Removes the cached frame for a position, if there is one.
    pub(super) fn remove(&mut self, position: Position) {
        if let Some(cached) = self.frames.remove(&position) {
            self.bytes -= cached.payload.len() as u64 + OVERHEAD_BYTES;
        }
    }

    /// Evicts the oldest frame, or requeues it if it was read recently. The queue must not be empty.
    fn evict(&mut self) {
        let (position, ticket) =
            self.queue.pop_front().expect("every cached frame is in the queue");
        let Some(cached) = self.frames.get_mut(&position).filter(|it| it.ticket == ticket) else {
            return;
        };
        if std::mem::take(&mut cached.is_used) {
            self.queue.push_back((position, ticket));
        } else {
            self.remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn position(number: u64) -> Position {
        Position { token: number / 2, check: number }
    }

    #[test]
    fn what_is_asked_for_stays_and_what_is_not_goes() {
        let mut cache = Cache::new(4 * (OVERHEAD_BYTES + 8));
        for number in 0..100 {
            cache.insert(position(number), &number.to_le_bytes());
            assert!(cache.get(position(0)).is_some(), "asked for at every step");
        }
        assert_eq!(cache.get(position(99)), Some(&99_u64.to_le_bytes()[..]));
        assert_eq!(cache.get(position(50)), None);
    }

    #[test]
    fn prefetching_does_not_protect_a_frame_from_eviction() {
        let mut cache = Cache::new(2 * OVERHEAD_BYTES);
        (0..2).for_each(|number| cache.insert(position(number), &[]));
        assert!(cache.touch(position(0)));
        cache.insert(position(2), &[]);
        assert_eq!([0, 1, 2].map(|number| cache.touch(position(number))), [false, true, true]);
    }

    #[test]
    fn a_frame_that_does_not_fit_is_not_kept() {
        let mut cache = Cache::new(OVERHEAD_BYTES + 8);
        cache.insert(position(1), &[0; 8]);
        cache.insert(position(2), &[0; 9]);
        assert_eq!(cache.get(position(2)), None);
        assert!(cache.get(position(1)).is_some());
        let mut none = Cache::new(0);
        none.insert(position(1), &[]);
        assert_eq!(none.get(position(1)), None);
    }

    proptest! {
        #[test]
        fn it_has_what_was_put_in_last_or_nothing_and_keeps_its_bound(
            steps in prop::collection::vec((0_u8..3, 0_u64..30, 0_usize..200), 0..400),
        ) {
            let mut cache = Cache::new(1000);
            let mut put: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
            for (step, number, len) in steps {
                match step {
                    0 => {
                        let payload = vec![u8::try_from(len).unwrap(); len];
                        cache.insert(position(number), &payload);
                        put.insert(number, payload);
                    }
                    1 => {
                        cache.remove(position(number));
                        put.remove(&number);
                    }
                    _ => {
                        if let Some(payload) = cache.get(position(number)) {
                            prop_assert_eq!(Some(payload), put.get(&number).map(|it| &it[..]));
                        }
                    }
                }
                let held: u64 = cache.frames.values().map(|it| it.payload.len() as u64 + OVERHEAD_BYTES).sum();
                prop_assert_eq!(held, cache.bytes);
                prop_assert!(held <= 1000);
                prop_assert!(cache.queue.len() <= 2 * 30 + SLACK);
                prop_assert!(cache.frames.iter().all(|(position, it)| cache.queue.contains(&(*position, it.ticket))));
            }
        }
    }
}
