//! Follows the pending writes of all nodes, to tell which acknowledged writes have lost their protection (`docs/design/rounds.md`).

use std::collections::BTreeMap;

use quorate_node::StoreOp;
use quorate_record::{Key, NodeId, Version};

use super::{World, name};

#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    /// The version that each node holds for each key, and the latest epoch at the time when it got the key's first one.
    held: BTreeMap<(usize, Key), (Version, u64)>,
    /// The greatest version of each key that was on a lost disk or a suspended node, or for which no node had room.
    lost: BTreeMap<Key, Version>,
}

impl PendingWrites {
    pub(super) fn disk_lost(&mut self, node: usize) {
        let (lost, kept) =
            std::mem::take(&mut self.held).into_iter().partition(|(it, _)| it.0 == node);
        self.held = kept;
        BTreeMap::into_iter(lost).for_each(|((_, key), (version, _))| self.lose(key, version));
    }

    fn lose(&mut self, key: Key, version: Version) {
        let lost = self.lost.entry(key).or_insert(version);
        *lost = version.max(*lost);
    }
}

impl World {
    pub(super) fn note_pending_write(&mut self, node: usize, op: &StoreOp) {
        let epoch = self.latest_epoch();
        match op {
            StoreOp::PersistHint { hint } if hint.target == NodeId::of_pending_writes() => {
                let version = hint.record.version;
                let held = self.pending_writes.held.entry((node, hint.key.clone()));
                let (greatest, _) = held.or_insert((version, epoch));
                *greatest = version.max(*greatest);
            }
            StoreOp::ForgetHint { target, key, version }
                if *target == NodeId::of_pending_writes() =>
            {
                let slot = (node, key.clone());
                if let Some(&(held, since)) = self.pending_writes.held.get(&slot)
                    && held <= *version
                    && !self.was_suspended_since(node, since)
                {
                    self.pending_writes.held.remove(&slot);
                }
            }
            _ => {}
        }
    }

    /// Notes a write that a node has just acknowledged, if that node reports that it had no room for a pending write.
    pub(crate) fn note_if_unprotected(&mut self, id: NodeId, key: &Key, version: Version) {
        let Some(number) = self.number_of(id) else { return };
        let since =
            self.node(number).map(|it| it.pending_writes(self.now_at(number)).since_unprotected);
        // A node that has ended after its reply can no longer tell.
        if since.is_none_or(|it| it.is_some_and(|it| it.is_zero())) {
            self.coverage.count("state: write without room for a pending write");
            self.pending_writes.lose(key.clone(), version);
        }
    }

    /// The greatest version of a key that may be lost although it was acknowledged.
    pub(crate) fn lost_pending_write(&self, key: &Key) -> Option<Version> {
        let PendingWrites { held, lost } = &self.pending_writes;
        let suspended = held.iter().filter(|((node, of), (_, since))| {
            of == key
                && (self.was_suspended_since(*node, *since) || self.has_left_since(*node, *since))
        });
        suspended.map(|(_, (version, _))| *version).chain(lost.get(key).copied()).max()
    }

    /// Describes a pending write that a member still holds.
    pub(crate) fn undelivered_pending_write(&self) -> Option<String> {
        self.members().into_iter().find_map(|node| {
            let hint =
                self.hints(node).into_iter().find(|it| it.target == NodeId::of_pending_writes())?;
            Some(format!("[hints] {} never delivers its pending write of {}", name(node), hint.key))
        })
    }
}
