//! Finds the groups of an undo: the keys that the commits of its window connect, directly or through other keys.

use std::{collections::BTreeMap, ops::Range};

use quorate_record::{Key, Timestamp};

use crate::commit::Commit;

/// A union-find structure over the selected keys that were written together with another key.
#[derive(Debug)]
pub struct Links {
    window: Range<Timestamp>,
    indexes: BTreeMap<Key, usize>,
    /// For each index, another one of the same group. The root of a group points to itself, and is the group's number.
    parents: Vec<usize>,
    /// By the number of a group, one of its keys that is not selected. Such a group is never undone, so it does not matter
    /// which other groups that key connects.
    unselected: BTreeMap<usize, Key>,
}

impl Links {
    /// `window` is the range between the two cuts.
    #[must_use]
    pub const fn new(window: Range<Timestamp>) -> Self {
        Self { window, indexes: BTreeMap::new(), parents: Vec::new(), unselected: BTreeMap::new() }
    }

    /// Joins the keys of a commit if it is within the window. Commits may repeat, and come in any order.
    pub fn add(&mut self, commit: &Commit, is_selected: impl Fn(&Key) -> bool) {
        if !self.window.contains(&commit.at) || commit.writes.len() < 2 {
            return;
        }
        let keys = || commit.writes.iter().map(|(key, _)| key);
        let mut selected = keys().filter(|key| is_selected(key));
        let Some(group) = selected.next().map(|key| self.insert(key)) else { return };
        let mut unselected = keys().find(|key| !is_selected(key)).map(Key::detached);
        for key in selected {
            let other = self.insert(key);
            self.parents[other] = group;
            unselected = self.unselected.remove(&other).or(unselected);
        }
        if let Some(key) = unselected {
            self.unselected.entry(group).or_insert(key);
        }
    }

    /// The number of the key's group, once all commits have been added. `None` if the key can be undone by itself.
    pub fn group_of(&mut self, key: &Key) -> Option<usize> {
        let mut index = *self.indexes.get(key)?;
        while self.parents[index] != index {
            self.parents[index] = self.parents[self.parents[index]];
            index = self.parents[index];
        }
        Some(index)
    }

    /// A key of the group that is not selected, if it has one.
    #[must_use]
    pub fn unselected(&self, group: usize) -> Option<&Key> {
        self.unselected.get(&group)
    }

    /// Returns the number of the key's group, which may be a new one.
    fn insert(&mut self, key: &Key) -> usize {
        self.group_of(key).unwrap_or_else(|| {
            let index = self.parents.len();
            self.parents.push(index);
            self.indexes.insert(key.detached(), index);
            index
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::commit::tests::{commit, version};

    proptest! {
        #[test]
        fn the_commits_of_the_window_connect_their_keys_in_any_order(
            commits in Just(vec![
                (10, "a b"), (11, "c d"), (19, "b c"), (19, "b c"), (9, "d e"), (20, "a e"), (12, "e"),
                (13, "f other"), (14, "g h"), (15, "g f"),
            ]).prop_shuffle(),
        ) {
            let mut links = Links::new(Timestamp::from_bits(10)..Timestamp::from_bits(20));
            for (at, keys) in commits {
                let writes: Vec<_> = keys.split(' ').map(|key| (key, version(at))).collect();
                links.add(&commit(at, at, &writes).unwrap(), |key| key.as_bytes() != b"other");
            }
            let [a, b, c, d, e, f, g, h] =
                ["a", "b", "c", "d", "e", "f", "g", "h"].map(|it| links.group_of(&Key::new(it).unwrap()));
            prop_assert_eq!([b, c, d, e, g, h], [a, a, a, None, f, f]);
            prop_assert_eq!(links.unselected(a.unwrap()), None);
            prop_assert_eq!(links.unselected(f.unwrap()).cloned(), Key::new("other").ok());
        }
    }
}
