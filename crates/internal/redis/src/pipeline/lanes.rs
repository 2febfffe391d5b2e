//! The queue of each key that has an operation running or ready.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState},
};

use quorate_record::Key;

use super::{Part, extract};

#[derive(Debug, Default)]
pub(super) struct Lanes {
    /// For each key, the operations that are queued after its running or ready one.
    queues: HashMap<Lane, VecDeque<Part>, BuildHasherDefault<Prehashed>>,
    /// The number of operations in all queues.
    queued: usize,
    secret: RandomState,
}

/// A key with its hash. Clients choose the keys, so the hash is a keyed one, which is too slow to compute for each lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lane {
    pub(super) hash: u64,
    pub(super) key: Key,
}

#[derive(Default)]
struct Prehashed(u64);

impl Lanes {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The number of operations that are running, ready or queued.
    pub(super) fn operation_count(&self) -> usize {
        self.queues.len() + self.queued
    }

    /// Opens the lane of a key. If it is open already, queues the part that `part` returns, and returns `None`.
    pub(super) fn open(&mut self, key: Key, part: impl FnOnce() -> Part) -> Option<Lane> {
        let mut hasher = self.secret.build_hasher();
        hasher.write(key.as_bytes());
        match self.queues.entry(Lane { hash: hasher.finish(), key }) {
            Entry::Occupied(queue) => {
                queue.into_mut().push_back(part());
                self.queued += 1;
                None
            }
            Entry::Vacant(queue) => {
                let lane = queue.key().clone();
                queue.insert(VecDeque::new());
                Some(lane)
            }
        }
    }

    pub(super) fn front(&self, lane: &Lane) -> Option<&Part> {
        if self.queued == 0 { None } else { self.queues.get(lane)?.front() }
    }

    pub(super) fn pop_front(&mut self, lane: &Lane) -> Option<Part> {
        self.front(lane)?;
        self.queued -= 1;
        self.queues.get_mut(lane)?.pop_front()
    }

    pub(super) fn push_front(&mut self, lane: &Lane, part: Part) {
        self.queues.get_mut(lane).expect("the lane is open").push_front(part);
        self.queued += 1;
    }

    /// Removes the queued operations of the selected slots, and returns them in the order of their commands.
    pub(super) fn extract(&mut self, is_selected: impl Fn(u64) -> bool) -> Vec<Part> {
        let queues = self.queues.values_mut();
        let mut parts =
            Vec::from_iter(queues.flat_map(|it| extract(it, |it| is_selected(it.slot))));
        parts.sort_unstable_by_key(|it| (it.slot, it.index));
        self.queued -= parts.len();
        parts
    }

    pub(super) fn close(&mut self, lane: &Lane) {
        self.queues.remove(lane);
    }

    pub(super) fn shrink_to(&mut self, capacity: usize) {
        self.queues.shrink_to(capacity);
    }
}

impl Hash for Lane {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl Hasher for Prehashed {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("a lane hashes one number");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}
