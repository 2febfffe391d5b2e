//! Lets a script decide what the follower can read, and look at what it restores.

use std::{collections::BTreeMap, time::Duration};

use quorate_record::Key;

use super::{Archive, Archiving};
use crate::{World, name};

impl Archiving {
    /// Starts a follower that saves after every pass, takes one base, and has no faults of its own.
    pub(crate) fn begin_script(&mut self, world: &mut World) {
        self.options.file_interval = Duration::ZERO;
        self.options.base_interval = Duration::from_hours(1);
        self.archive = Archive::new(None, |_| true);
        self.delays = Some(BTreeMap::new());
        self.may_have_gaps = false;
        self.resume(world);
    }

    /// Makes the requests for these nodes fail, and no others.
    pub(crate) fn set_unreachable(&mut self, nodes: &[usize]) {
        self.unreachable_until_us = nodes.iter().map(|node| (name(*node), u64::MAX)).collect();
    }

    /// Delays the later requests for a node.
    pub(crate) fn set_delay(&mut self, node: usize, delay: Duration) {
        self.delays.get_or_insert_default().insert(name(node), delay);
    }

    /// Each second so far, in Unix milliseconds, and which keys had a value when it first became restorable.
    pub(crate) fn found<const N: usize>(&self, keys: [&Key; N]) -> Vec<(u64, [bool; N])> {
        let restored = self.archive.restored.iter();
        restored
            .filter_map(|it| Some((1_000 * it.at_s?, keys.map(|key| it.state.contains_key(key)))))
            .collect()
    }
}
