use std::collections::BTreeMap;

use super::history::OpId;

/// Finds the greatest value among the operations of a key that ended before a given time.
///
/// Building the index takes `O(n log n)` time, and a query takes `O(log n)` for each distinct quorum size.
#[derive(Debug)]
pub(crate) struct Earlier<T> {
    by_weight: BTreeMap<usize, Vec<Ended<T>>>,
}

/// The end time of an operation, and the greatest value among all operations that had ended by then.
#[derive(Clone, Copy, Debug)]
struct Ended<T> {
    end_us: u64,
    greatest: (T, OpId),
}

impl<T: Copy + Ord> Earlier<T> {
    /// Creates the index from `(end, weight, value, op)` of each operation. The weight is the size of its quorum.
    pub(crate) fn new(ops: impl IntoIterator<Item = (u64, usize, T, OpId)>) -> Self {
        let mut by_weight: BTreeMap<usize, Vec<Ended<T>>> = BTreeMap::new();
        for (end_us, weight, what, op) in ops {
            by_weight.entry(weight).or_default().push(Ended { end_us, greatest: (what, op) });
        }
        for ended in by_weight.values_mut() {
            ended.sort_by_key(|it| it.end_us);
            for index in 1..ended.len() {
                ended[index].greatest = ended[index].greatest.max(ended[index - 1].greatest);
            }
        }
        Self { by_weight }
    }

    /// The greatest value among the operations that ended before `time_us` and had a quorum size of at least `weight`.
    pub(crate) fn greatest(&self, time_us: u64, weight: usize) -> Option<(T, OpId)> {
        let heavy = self.by_weight.range(weight..);
        heavy
            .filter_map(|(_, ended)| {
                let before = ended.partition_point(|it| it.end_us < time_us);
                before.checked_sub(1).map(|last| ended[last].greatest)
            })
            .max()
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::{Call, History, OpRequest};
    use super::*;
    use quorate_record::{Key, NodeId};

    #[test]
    fn greatest_excludes_lighter_and_later_operations() {
        let mut history = History::new(3);
        let key = Key::new("k").unwrap();
        let coordinator = NodeId::new("n1").unwrap();
        let get = OpRequest { key, coordinator, call: Call::Get, needed: 1, sloppy: false };
        let [a, b, c] = [0; 3].map(|at_us| history.invoke(get.clone(), at_us));
        let earlier = Earlier::new([(10, 2, 'b', b), (5, 2, 'c', c), (3, 1, 'z', a)]);
        assert_eq!(earlier.greatest(3, 1), None);
        assert_eq!(earlier.greatest(4, 1), Some(('z', a)));
        assert_eq!(earlier.greatest(5, 2), None);
        assert_eq!(earlier.greatest(11, 2), Some(('c', c)));
        assert_eq!(earlier.greatest(11, 3), None);
    }
}
