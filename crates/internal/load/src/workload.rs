use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::{Distribution, LoadOperation, Mix, keys::KeyChooser, random::Random};

/// The operations of a run, with their keys and values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    /// The mix of operations.
    pub mix: Mix,
    /// The distribution of keys; by default that of the mix.
    pub distribution: Option<Distribution>,
    /// The initial number of keys; at least 1.
    pub keys: u64,
    /// The prefix of all keys. Each key is this prefix followed by a number.
    pub key_prefix: String,
    /// The range of value sizes. Sizes are drawn uniformly from it.
    pub value_bytes: RangeInclusive<usize>,
    /// The random seed. Identical workloads generate the same operations in the same order.
    pub seed: u64,
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            mix: Mix::A,
            distribution: None,
            keys: 100_000,
            key_prefix: "bench-".to_owned(),
            value_bytes: 100..=100,
            seed: 1,
        }
    }
}

impl Workload {
    /// The effective key distribution: the configured one, or else the default for the mix.
    #[must_use]
    pub fn distribution(&self) -> Distribution {
        self.distribution.unwrap_or(self.mix.distribution())
    }
}

/// An operation with its key and value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedOperation {
    pub(crate) operation: LoadOperation,
    pub(crate) key: u64,
    /// The value to write; empty for operations that write none.
    pub(crate) value: Bytes,
}

/// Generates the operations of a workload.
pub(crate) struct OperationGenerator {
    mix: Mix,
    keys: KeyChooser,
    values: ValueGenerator,
    random: Random,
}

impl OperationGenerator {
    pub(crate) fn new(workload: &Workload) -> Self {
        Self {
            mix: workload.mix,
            keys: KeyChooser::new(workload.distribution(), workload.keys),
            values: ValueGenerator::new(workload),
            random: Random::new(workload.seed),
        }
    }

    pub(crate) fn next(&mut self) -> PlannedOperation {
        let operation = self.mix.draw(&mut self.random);
        let key = match operation {
            LoadOperation::Insert => self.keys.insert(),
            _ => self.keys.draw(&mut self.random),
        };
        let value = match operation {
            LoadOperation::Get | LoadOperation::Delete => Bytes::new(),
            LoadOperation::Put | LoadOperation::Insert | LoadOperation::ReadModifyWrite => {
                self.values.draw(&mut self.random)
            }
        };
        PlannedOperation { operation, key, value }
    }

    /// Reports the end of an operation, successful or not.
    pub(crate) fn done(&mut self, operation: &PlannedOperation) {
        if operation.operation == LoadOperation::Insert {
            self.keys.inserted(operation.key);
        }
    }
}

/// Generates values as slices of one buffer of random bytes, without copying.
#[derive(Clone, Debug)]
pub(crate) struct ValueGenerator {
    bytes: Bytes,
    lengths: RangeInclusive<usize>,
}

impl ValueGenerator {
    /// The number of different offsets of values in the buffer.
    const OFFSETS: usize = 64 * 1024;

    pub(crate) fn new(workload: &Workload) -> Self {
        let lengths = workload.value_bytes.clone();
        let mut random = Random::new(!workload.seed);
        let words = (lengths.end() + Self::OFFSETS).div_ceil(8);
        let bytes = (0..words).flat_map(|_| random.next().to_le_bytes()).collect();
        Self { bytes, lengths }
    }

    pub(crate) fn draw(&self, random: &mut Random) -> Bytes {
        let span = self.lengths.end().saturating_sub(*self.lengths.start()) + 1;
        let length = self.lengths.start() + below(random, span);
        let offset = below(random, Self::OFFSETS);
        self.bytes.slice(offset..offset + length)
    }
}

fn below(random: &mut Random, bound: usize) -> usize {
    usize::try_from(random.below(bound as u64)).expect("the result is below the bound")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operations(workload: &Workload, count: usize) -> Vec<PlannedOperation> {
        let mut operations = OperationGenerator::new(workload);
        (0..count).map(|_| operations.next()).collect()
    }

    #[test]
    fn the_same_seed_gives_the_same_operations() {
        let workload = Workload { value_bytes: 0..=1_000, ..Workload::default() };
        let other = Workload { seed: 2, ..workload.clone() };
        assert_eq!(operations(&workload, 100), operations(&workload, 100));
        assert_ne!(operations(&workload, 100), operations(&other, 100));
    }

    #[test]
    fn values_differ_and_have_the_requested_lengths() {
        let workload =
            Workload { mix: Mix::Put, value_bytes: 3..=5, keys: 10, ..Workload::default() };
        let operations = operations(&workload, 1_000);
        for length in 3..=5 {
            let count =
                operations.iter().filter(|operation| operation.value.len() == length).count();
            assert!((250..420).contains(&count), "{length}: {count}");
        }
        assert_ne!(operations[0].value, operations[1].value);
    }

    #[test]
    fn reads_and_deletes_have_no_value() {
        for mix in [Mix::C, Mix::Delete] {
            let workload = Workload { mix, ..Workload::default() };
            assert!(operations(&workload, 100).iter().all(|operation| operation.value.is_empty()));
        }
    }

    #[test]
    fn inserts_are_new_keys_in_order() {
        let workload = Workload { mix: Mix::Insert, keys: 10, ..Workload::default() };
        let keys: Vec<_> = operations(&workload, 3).iter().map(|operation| operation.key).collect();
        assert_eq!(keys, [10, 11, 12]);
    }
}
