//! Tracks the writes that a node still has to deliver to their owners. Without anti-entropy, the owners never get them
//! if the node loses its disk.

use std::collections::BTreeMap;

use quorate_record::{Key, NodeId, Version};

/// The hints and recent writes of one node.
#[derive(Debug, Default)]
pub(crate) struct Undelivered {
    /// The hints that it keeps, by target and key.
    hints: BTreeMap<(NodeId, Key), Version>,
    /// When it first sent each of its own writes.
    sent_us: BTreeMap<Version, u64>,
    lost_hints: Vec<(NodeId, Key, Version)>,
    /// How long before the loss of the disk each write was first sent.
    lost_after_us: BTreeMap<Version, u64>,
}

impl Undelivered {
    pub(crate) fn hint_stored(&mut self, target: NodeId, key: &Key, version: Version) {
        let kept = self.hints.entry((target, key.clone())).or_insert(version);
        *kept = version.max(*kept);
    }

    pub(crate) fn hint_forgotten(&mut self, target: NodeId, key: &Key, version: Version) {
        let slot = (target, key.clone());
        if self.hints.get(&slot).is_some_and(|kept| *kept <= version) {
            self.hints.remove(&slot);
        }
    }

    pub(crate) fn write_sent(&mut self, version: Version, now_us: u64) {
        self.sent_us.entry(version).or_insert(now_us);
    }

    pub(crate) fn disk_lost(&mut self, now_us: u64) {
        let hints = std::mem::take(&mut self.hints).into_iter();
        self.lost_hints.extend(hints.map(|((target, key), version)| (target, key, version)));
        let sent = std::mem::take(&mut self.sent_us).into_iter();
        self.lost_after_us.extend(sent.map(|(version, at_us)| (version, now_us - at_us)));
    }

    /// Whether a lost disk explains why `owner` lacks this write: the disk had the hint, or the node was still coordinating
    /// the write, which takes at most `write_us`, and had not stored a hint yet.
    pub(crate) fn was_lost(
        &self,
        owner: NodeId,
        key: &Key,
        version: Version,
        write_us: u64,
    ) -> bool {
        self.lost_hints.contains(&(owner, key.clone(), version))
            || self.lost_after_us.get(&version).is_some_and(|after_us| *after_us <= write_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{actors::swaps::Swaps, name};

    fn version(number: u8) -> Version {
        format!("0191f3c2a4b7000{number}-n1.5f0c21aa").parse().unwrap()
    }

    #[test]
    fn a_lost_disk_explains_only_its_own_hints_and_unfinished_writes() {
        let mut undelivered = Undelivered::default();
        let key = Swaps::key(0);
        undelivered.hint_stored(name(1), &key, version(1));
        undelivered.hint_stored(name(2), &key, version(1));
        undelivered.hint_forgotten(name(2), &key, version(1));
        undelivered.write_sent(version(1), 0);
        undelivered.write_sent(version(2), 95);
        assert!(!undelivered.was_lost(name(1), &key, version(1), 10), "the disk is still there");

        undelivered.disk_lost(100);
        undelivered.hint_stored(name(1), &key, version(3));
        let was_lost = |owner, number| undelivered.was_lost(name(owner), &key, version(number), 10);
        assert!(was_lost(1, 1) && was_lost(2, 2));
        assert!(!was_lost(2, 1) && !was_lost(1, 3));
        assert!(!undelivered.was_lost(name(1), &Swaps::key(1), version(1), 10));
    }
}
