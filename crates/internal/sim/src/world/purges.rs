//! The invariants of write floors and purge horizons.

use std::collections::{BTreeMap, BTreeSet};

use quorate_layout::Suspension;
use quorate_record::{Key, NodeId, Record, Timestamp, Version};

use super::{World, name};
use crate::process::Process;

/// The writes against which purge horizons are checked.
#[derive(Debug, Default)]
pub(super) struct Purges {
    /// The greatest acknowledged version of each key, and the nodes whose acks were counted.
    acknowledged: BTreeMap<Key, (Version, Vec<NodeId>)>,
    /// The greatest tombstone version of each key, whether or not the delete was acknowledged.
    deleted: BTreeMap<Key, Version>,
    /// When values expire, in milliseconds since the Unix epoch.
    expiries: BTreeMap<(Key, Version), u64>,
    /// The purge horizon of each node when it was last checked.
    judged: BTreeMap<usize, Timestamp>,
    highest_horizon: Timestamp,
    /// Values that have expired by this time may have been stripped, and are then purged like tombstones.
    stripped_ms: u64,
    /// The greatest version of each key that was on its way to a store.
    newest: BTreeMap<Key, Version>,
    /// The versions that a store has held when a greater one arrived.
    replaced: BTreeSet<Version>,
}

impl Purges {
    /// Records that a store holds a sibling set. Two sets with values can merge into one that has none, or only an expiring one.
    pub(super) fn note_merged(&mut self, key: &Key, record: Option<&Record>) {
        if let Some(set) = record.filter(|record| record.is_sibling_set()) {
            self.note_end(key, set);
        }
    }

    pub(super) fn note_stripped(&mut self, at_ms: u64) {
        self.stripped_ms = self.stripped_ms.max(at_ms);
    }

    /// Records a delete or an expiry.
    fn note_end(&mut self, key: &Key, record: &Record) {
        let version = record.version;
        if record.is_tombstone() && !version.is_buried() {
            let deleted = self.deleted.entry(key.clone()).or_insert(version);
            *deleted = version.max(*deleted);
        }
        if let Some(expiry_ms) = record.expiry_ms() {
            let known_ms = self.expiries.entry((key.clone(), version)).or_insert(expiry_ms);
            *known_ms = if record.is_sibling_set() { expiry_ms } else { expiry_ms.min(*known_ms) };
        }
    }
}

/// The purge horizon that a node's responses rely on; zero while it does not count toward quorums.
fn horizon_of(process: &Process) -> Timestamp {
    if process.node.is_settled() { process.store().horizon() } else { Timestamp::ZERO }
}

impl World {
    /// Records a delete or an expiry on its way to a store. Also checks that a recovering node does not store a new
    /// version of its own below another owner's purge horizon, because all nodes have agreed to a write floor above
    /// that horizon.
    pub(super) fn check_floor(
        &mut self,
        node: usize,
        process: &Process,
        (key, record): (&Key, &Record),
        floor: Timestamp,
    ) {
        let version = record.version;
        let newest = self.purges.newest.entry(key.clone()).or_insert(version);
        *newest = version.max(*newest);
        self.purges.note_end(key, record);
        let held = process.store().version(key);
        self.purges.replaced.extend(held.filter(|it| *it < version));
        // A sealed node discards what it accepts. Once resumed, it gets versions of its own incarnation back, by merges.
        let is_void_or_old = match self.suspension(node) {
            Some(Suspension::Sealed) => true,
            _ => floor == Timestamp::ZERO && self.was_resumed(node),
        };
        let own = Version { writer: process.node.writer(), ..version };
        if is_void_or_old
            || process.node.is_settled()
            || ![own, own.to_atomic(), own.to_round()].contains(&version)
            || version.timestamp < floor
            || held >= Some(version)
        {
            return;
        }
        // If another node holds this version, may hold it, or has replaced it, it is not new: anti-entropy or a hint has
        // brought it back.
        let may_hold = |other: usize| {
            let process = self.machines[other].process.as_ref();
            process.is_none_or(|other| other.store().version(key) == Some(version))
        };
        if self.purges.replaced.contains(&version)
            || (0..self.nodes()).any(|other| other != node && may_hold(other))
        {
            return;
        }
        let is_purged = |owner: &usize| {
            let process = self.machines[*owner].process.as_ref();
            process.is_some_and(|process| version.timestamp < horizon_of(process))
        };
        if let Some(owner) = self.owners_of(key).into_iter().find(is_purged) {
            let node = name(node);
            let owner = name(owner);
            let what = format!("[floor] {node} accepts {key} {version}, which {owner} has purged");
            self.breaks_about(key, what);
        }
    }

    /// Stops requiring the acknowledged writes of the keys that `is_kept` does not select.
    pub(crate) fn retain_acknowledged(&mut self, is_kept: impl Fn(&Key) -> bool) {
        self.purges.acknowledged.retain(|key, _| is_kept(key));
        self.required.retain(|key, _| is_kept(key));
    }

    /// The greatest version of each key that was on its way to a store.
    pub(crate) fn newest_versions(&self) -> BTreeMap<Key, Version> {
        self.purges.newest.clone()
    }

    /// The highest purge horizon that any node has had.
    pub(crate) fn highest_horizon(&self) -> Timestamp {
        self.purges.highest_horizon
    }

    /// The greatest acknowledged version of a key.
    pub(crate) fn last_acknowledged(&self, key: &Key) -> Option<Version> {
        self.purges.acknowledged.get(key).map(|(version, _)| *version)
    }

    /// The greatest tombstone version of a key, whether or not the delete was acknowledged.
    pub(crate) fn last_delete(&self, key: &Key) -> Option<Version> {
        self.purges.deleted.get(key).copied()
    }

    /// Records an acknowledged write, and checks that every owner whose purge horizon is above its version holds it.
    pub(super) fn note_acknowledged(&mut self, key: &Key, version: Version, acks: &[NodeId]) {
        if self.purges.acknowledged.get(key).is_none_or(|(greatest, _)| *greatest < version) {
            self.purges.acknowledged.insert(key.clone(), (version, acks.to_vec()));
        }
        for owner in self.owners_of(key) {
            self.check_held_below_horizon(owner, key);
        }
    }

    /// If a node's purge horizon has risen, checks that the node holds every acknowledged write below it.
    pub(super) fn check_horizon(&mut self, node: usize) {
        let Some(process) = &self.machines[node].process else { return };
        let horizon = horizon_of(process);
        self.purges.highest_horizon = self.purges.highest_horizon.max(process.store().horizon());
        let judged = self.purges.judged.insert(node, horizon).unwrap_or_default();
        if horizon <= judged {
            return;
        }
        let keys: Vec<Key> = self.purges.acknowledged.keys().cloned().collect();
        for key in keys {
            if self.owners_of(&key).contains(&node) {
                self.check_held_below_horizon(node, &key);
            }
        }
    }

    fn check_held_below_horizon(&mut self, node: usize, key: &Key) {
        let machine = &self.machines[node];
        let Some(process) = machine.process.as_ref().filter(|_| !machine.damaged) else { return };
        let Some(&(version, ref acks)) = self.purges.acknowledged.get(key) else { return };
        let is_deleted = self.purges.deleted.get(key) >= Some(&version);
        let is_held = process.store().version(key) >= Some(version);
        let horizon = horizon_of(process);
        // The record may be missing if this value or a later one, acknowledged or not, has expired.
        let of_key = self.purges.expiries.range((key.clone(), version)..);
        let mut of_key = of_key.take_while(|((other, _), _)| other == key);
        let has_expired = of_key
            .any(|(_, expiry_ms)| *expiry_ms <= horizon.wall_ms().max(self.purges.stripped_ms));
        // A write with one ack does not survive the loss or the suspension of that node (P1).
        if version.timestamp < horizon
            && !is_held
            && !is_deleted
            && !has_expired
            && self.is_settled_owner(node, key)
            && !self.has_rotted_on_all(acks, key, version)
            && !(acks.len() == 1 && self.lost_pending_write(key) >= Some(version))
        {
            let node = name(node);
            let what = format!("[horizon] {node} takes {key} {version} for deleted");
            self.breaks_about(key, what);
        }
    }

    /// Whether corruption has destroyed the write on every node that acknowledged it, so that anti-entropy cannot
    /// restore it.
    fn has_rotted_on_all(&self, acks: &[NodeId], key: &Key, version: Version) -> bool {
        let has_rotted = |node: usize| {
            let machine = &self.machines[node];
            let read = |process: &Process| process.store().get(key).ok().flatten();
            let readable = || machine.process.as_deref().and_then(read).map(|it| it.version);
            machine.damaged && readable() < Some(version)
        };
        acks.iter().all(|id| self.number_of(*id).is_some_and(has_rotted))
    }
}
