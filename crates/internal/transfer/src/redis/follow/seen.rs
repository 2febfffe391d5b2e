//! The keys that have existed in Redis, as a Bloom filter of a fixed size.
//!
//! A changed name is absent from most databases. Only where it has existed can the cluster have a value to delete, so the
//! filter saves a read for each of the others. A false positive costs that read.

use crate::redis::{RemoteKey, report::hash};

/// 16 MiB, which has less than 1% of false positives for a million keys.
const WORDS: usize = 1 << 21;

pub(super) struct Seen(Vec<u64>);

impl Seen {
    pub(super) fn new() -> Self {
        Self(vec![0; WORDS])
    }

    pub(super) fn insert(&mut self, key: &RemoteKey) {
        let (word, bit) = position(key);
        self.0[word] |= bit;
    }

    pub(super) fn may_contain(&self, key: &RemoteKey) -> bool {
        let (word, bit) = position(key);
        self.0[word] & bit != 0
    }
}

fn position(key: &RemoteKey) -> (usize, u64) {
    let hash = hash(key);
    ((hash >> 32) as usize % WORDS, 1 << (hash % 64))
}
