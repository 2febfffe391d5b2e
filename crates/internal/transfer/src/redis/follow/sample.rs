//! Some of the copied keys, which are compared again at the end. Redis reports nothing if the cluster is flushed, and
//! comparing all keys would delay the switch.

use std::collections::BTreeMap;

use crate::redis::{RemoteKey, report::hash};

const MAX_KEYS: usize = 512;
const MAX_BYTES: usize = 2 << 20;

/// Prefers the keys with the lowest hashes, which are spread over all databases and names.
#[derive(Default)]
pub(super) struct Sample {
    /// Each key with the size of its value, by its hash.
    keys: BTreeMap<u64, (RemoteKey, usize)>,
    bytes: usize,
    /// Whether a key has been left out.
    pub(super) is_partial: bool,
}

impl Sample {
    /// Records the size of a key's value, or that it has none.
    pub(super) fn note(&mut self, key: &RemoteKey, bytes: Option<usize>) {
        let replaced = match bytes {
            Some(bytes) => self.keys.insert(hash(key), (key.clone(), bytes)),
            None => self.keys.remove(&hash(key)),
        };
        self.bytes = self.bytes + bytes.unwrap_or(0) - replaced.map_or(0, |(_, bytes)| bytes);
        while self.keys.len() > MAX_KEYS || self.bytes > MAX_BYTES && self.keys.len() > 1 {
            self.bytes -= self.keys.pop_last().map_or(0, |(_, (_, bytes))| bytes);
            self.is_partial = true;
        }
    }

    /// The keys, grouped by database.
    pub(super) fn keys(&self) -> Vec<RemoteKey> {
        let mut keys: Vec<_> = self.keys.values().map(|(key, _)| key.clone()).collect();
        keys.sort_unstable();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> RemoteKey {
        RemoteKey { database: 0, name: number.to_string().into() }
    }

    #[test]
    fn a_full_sample_drops_the_key_with_the_highest_hash() {
        let mut sample = Sample::default();
        let mut keys = Vec::from_iter((0..=MAX_KEYS).map(key));
        keys.iter().for_each(|key| sample.note(key, Some(1)));
        keys.sort_by_key(hash);
        keys.pop();
        keys.sort();
        assert_eq!((sample.keys(), sample.is_partial), (keys, true));
    }

    #[test]
    fn replaced_and_deleted_values_free_their_space() {
        let mut sample = Sample::default();
        sample.note(&key(1), Some(MAX_BYTES));
        sample.note(&key(1), Some(1));
        sample.note(&key(2), Some(MAX_BYTES - 1));
        sample.note(&key(2), None);
        assert_eq!((sample.keys(), sample.bytes, sample.is_partial), (vec![key(1)], 1, false));
    }

    #[test]
    fn one_key_stays_however_large_its_value_is() {
        let mut sample = Sample::default();
        (0..3).for_each(|number| sample.note(&key(number), Some(MAX_BYTES + 1)));
        assert_eq!((sample.keys().len(), sample.is_partial), (1, true));
    }
}
