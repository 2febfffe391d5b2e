//! Finds the writes of an attempt that belong together, so that an undo can separate unrelated transactions.
//!
//! A journal has only the last write of each key, so transactions that have written the same key form one group.

use std::collections::BTreeMap;

use quorate_record::Key;
use quorate_redis::MultiOperation;

use super::values::Writes;
use crate::request::program::Program;

/// A union-find structure over the transactions of an attempt. The default has all keys in group 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WriteGroups {
    /// The number of the last transaction that has written each key.
    writers: BTreeMap<Key, u8>,
    /// For each transaction, an earlier one of its group. The first one points to itself.
    parents: Vec<u8>,
}

impl WriteGroups {
    /// Adds the writes of a program. The requests that a pipeline has merged count as separate transactions.
    pub(super) fn add_program(&mut self, program: &Program, writes: &Writes) {
        let Some(requests) = program.redis().and_then(MultiOperation::keys_by_request) else {
            return self.add(writes.keys());
        };
        for mut keys in requests {
            keys.retain(|it| writes.contains_key(it));
            if !keys.is_empty() {
                self.add(keys.iter());
            }
        }
    }

    /// Adds a transaction that writes these keys. Any beyond the 256th share its group.
    fn add<'a>(&mut self, keys: impl Iterator<Item = &'a Key>) {
        let number = u8::try_from(self.parents.len()).unwrap_or(u8::MAX);
        self.parents.push(number);
        for key in keys {
            if let Some(earlier) = self.writers.insert(key.clone(), number) {
                let one = self.root(earlier);
                let other = self.root(number);
                self.parents[usize::from(one.max(other))] = one.min(other);
            }
        }
    }

    /// The number of the key's group.
    pub(super) fn of(&self, key: &Key) -> u8 {
        self.writers.get(key).map_or(0, |writer| self.root(*writer))
    }

    fn root(&self, mut number: u8) -> u8 {
        while self.parents[usize::from(number)] != number {
            number = self.parents[usize::from(number)];
        }
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::key;

    #[test]
    fn only_transactions_that_write_a_common_key_share_a_group() {
        let mut groups = WriteGroups::default();
        for keys in [["a", "b"], ["c", "d"], ["e", "f"], ["f", "b"]] {
            groups.add(keys.map(key).iter());
        }
        assert_eq!(
            ["a", "b", "c", "d", "e", "f"].map(|it| groups.of(&key(it))),
            [0, 0, 1, 1, 0, 0]
        );
    }
}
