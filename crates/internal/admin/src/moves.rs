//! Estimates how much data a layout change moves between which nodes, and tracks its progress.
//!
//! Nodes know their total data size but not its distribution over ranges, so all byte counts are
//! estimated from shares of the ring.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_client::internal as wire;
use quorate_config::size;
use quorate_node::Usage;
use quorate_record::NodeId;
use quorate_ring::Ring;

use crate::{layouts::listed, overview::turn, pages::millis, shared_disks::disks};

/// The free space that a node needs, as a multiple of the data that it will receive. It exceeds 1
/// because the log also holds obsolete records.
const ROOM: f64 = 1.25;
/// The shortest interval over which a transfer rate is meaningful.
const MIN_SPAN: Duration = Duration::from_secs(1);

/// The shares of the ring that a layout change transfers between nodes.
#[derive(Debug)]
pub(crate) struct Moves {
    /// For each receiving node, the fraction of the ring that it gets from each source.
    to: BTreeMap<NodeId, BTreeMap<NodeId, f64>>,
    /// How many nodes own each key after the change.
    owners: usize,
    /// The estimated size of one copy of all data, or `None` if no node has reported its usage.
    copy_bytes: Option<f64>,
    /// The memory that the keys of one copy take; 0 if it is not known.
    copy_memory_bytes: f64,
}

/// The transfer progress of a node that receives data.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Filled {
    pub(crate) received_bytes: u64,
    pub(crate) left_bytes: u64,
    pub(crate) bytes_per_s: Option<u64>,
    pub(crate) left: Option<Duration>,
}

impl Moves {
    /// Computes the moves from one ring to another. `lost` nodes are never used as sources.
    pub(crate) fn between(
        before: &Ring<NodeId>,
        after: &Ring<NodeId>,
        lost: &BTreeSet<NodeId>,
        usages: &BTreeMap<NodeId, Usage>,
    ) -> Self {
        let mut to: BTreeMap<NodeId, BTreeMap<NodeId, f64>> = BTreeMap::new();
        for part in before.moved_to(after) {
            let share = turn(part.range.end() - part.range.start());
            // Pair each new owner with a departing one. If there is none, any old owner can be the
            // source.
            let mut leaving = part.losing().filter(|node| !lost.contains(node));
            let any = part.before.iter().find(|node| !lost.contains(node));
            for node in part.gaining() {
                if let Some(from) = leaving.next().or(any) {
                    *to.entry(*node).or_default().entry(*from).or_default() += share;
                }
            }
        }
        let told = before.nodes().iter().filter_map(|node| Some((node.id, usages.get(&node.id)?)));
        let mut held = 0.0;
        let mut memory = 0.0;
        let mut owned = 0.0;
        for (node, usage) in told {
            held += usage.held_bytes.saturating_sub(usage.received_bytes) as f64;
            memory += usage.key_memory_bytes as f64;
            owned += before.ownership(&node);
        }
        let copy_bytes = (owned > 0.0).then(|| held / owned);
        Self {
            to,
            owners: after.owners(),
            copy_bytes,
            copy_memory_bytes: if owned > 0.0 { memory / owned } else { 0.0 },
        }
    }

    /// An estimate of the bytes that `node` receives.
    pub(crate) fn bytes_to(&self, node: NodeId) -> Option<u64> {
        let share: f64 = self.to.get(&node).map_or(0.0, |from| from.values().sum());
        self.copy_bytes.map(|bytes| whole(bytes * share))
    }

    /// An estimate of the memory for a node's keys once it has received `share` of the ring.
    fn peak_key_memory_bytes(&self, usage: &Usage, share: f64) -> u64 {
        usage.key_memory_bytes + whole(self.copy_memory_bytes * share)
    }

    /// The moves, for the plan.
    pub(crate) fn page(&self, usages: &BTreeMap<NodeId, Usage>) -> Vec<wire::Move> {
        let moves = self.to.iter().map(|(to, from)| {
            let share: f64 = from.values().sum();
            let bytes = |share: f64| self.copy_bytes.map(|bytes| whole(bytes * share));
            let from = from.iter().map(|(node, share)| wire::MoveSource {
                node: node.to_string(),
                bytes: bytes(*share),
            });
            wire::Move {
                to: to.to_string(),
                share_of_copies: share / self.owners as f64,
                bytes: bytes(share),
                from: from.collect(),
                peak_bytes: usages.get(to).zip(bytes(share)).map(|(it, new)| it.held_bytes + new),
                peak_key_memory_bytes: usages
                    .get(to)
                    .map(|it| self.peak_key_memory_bytes(it, share)),
            }
        });
        moves.collect()
    }

    /// Checks that every receiving node has enough disk space and memory. Nodes that have not reported
    /// their usage are skipped.
    ///
    /// # Errors
    /// A message for the operator that names the node without enough space.
    pub(crate) fn check_room(&self, usages: &BTreeMap<NodeId, Usage>) -> Result<(), String> {
        for disk in disks(self.to.keys().filter_map(|node| Some((*node, *usages.get(node)?)))) {
            let bytes: u64 = disk.nodes.iter().filter_map(|node| self.bytes_to(*node)).sum();
            if (disk.free_bytes as f64) < bytes as f64 * ROOM {
                let (whose, more) = if disk.nodes.len() == 1 {
                    ("its", "nodes")
                } else {
                    ("their shared", "hosts")
                };
                return Err(format!(
                    "{} would receive about {}, but {whose} disk has only {} free: free up space there, or add more {more} at once",
                    listed(disk.nodes.iter().copied()),
                    size(bytes),
                    size(disk.free_bytes),
                ));
            }
        }
        for (node, from) in &self.to {
            let Some(usage) = usages.get(node) else { continue };
            let needed = self.peak_key_memory_bytes(usage, from.values().sum());
            if let Some(max) = usage.max_key_memory_bytes.filter(|max| needed > *max) {
                return Err(format!(
                    "{node} would need about {} of memory for its keys, but has only {}: raise its max_memory_bytes, or add more nodes at once",
                    size(needed),
                    size(max)
                ));
            }
        }
        Ok(())
    }

    /// An estimate of the bytes still to move to all nodes. A node that has not reported its usage
    /// is assumed to have received nothing.
    pub(crate) fn left_bytes(
        &self,
        usages: &BTreeMap<NodeId, Usage>,
        is_new: impl Fn(NodeId) -> bool,
    ) -> u64 {
        let filled = self.to.keys().filter_map(|&node| {
            self.filled(node, &usages.get(&node).copied().unwrap_or_default(), is_new(node))
        });
        filled.map(|filled| filled.left_bytes).sum()
    }

    /// The progress of `node`, or `None` if it receives nothing or the data size is unknown.
    /// `is_new` means that it had no data before the change.
    pub(crate) fn filled(&self, node: NodeId, usage: &Usage, is_new: bool) -> Option<Filled> {
        let all = self.bytes_to(node).filter(|_| self.to.contains_key(&node))?;
        // A restart resets `received_bytes`, but everything that a new node holds was received.
        let held = if is_new { usage.held_bytes } else { 0 };
        let left_bytes = all.saturating_sub(usage.received_bytes.max(held));
        let is_long = Duration::from_millis(usage.since_ms) >= MIN_SPAN;
        let rate = is_long.then(|| usage.received_bytes.saturating_mul(1_000) / usage.since_ms);
        let rate = rate.filter(|rate| *rate > 0);
        let left = rate.map(|rate| Duration::from_millis(left_bytes.saturating_mul(1_000) / rate));
        Some(Filled { received_bytes: usage.received_bytes, left_bytes, bytes_per_s: rate, left })
    }
}

impl Filled {
    pub(crate) fn page(&self) -> wire::TransferProgress {
        wire::TransferProgress {
            received_bytes: self.received_bytes,
            left_bytes: self.left_bytes,
            bytes_per_s: self.bytes_per_s,
            left_ms: self.left.map(millis),
        }
    }
}

/// Truncates an estimate to whole bytes.
#[expect(clippy::cast_possible_truncation, reason = "data sizes fit in a u64")]
fn whole(bytes: f64) -> u64 {
    bytes as u64
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingNode;
    use serde_json::json;

    use super::*;

    const MB: u64 = 1_000_000;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn ring(nodes: &[&str]) -> Ring<NodeId> {
        let nodes = nodes.iter().map(|name| RingNode::new(id(name))).collect();
        Ring::new(nodes, 256, 3).unwrap()
    }

    /// Builds a test case that adds a fourth node, with `free_bytes` of free disk space, to three
    /// nodes that hold 90 MB each.
    fn one_more(free_bytes: u64) -> (Moves, BTreeMap<NodeId, Usage>) {
        let told = ["n1", "n2", "n3"].map(|name| (id(name), Usage::new(0, 90 * MB)));
        let mut usages: BTreeMap<_, _> = told.into();
        usages.insert(id("n4"), Usage::new(free_bytes, 0));
        let before = ring(&["n1", "n2", "n3"]);
        let after = ring(&["n1", "n2", "n3", "n4"]);
        (Moves::between(&before, &after, &BTreeSet::new(), &usages), usages)
    }

    #[test]
    fn a_new_node_gets_its_share_from_all_others() {
        let (moves, usages) = one_more(0);
        let page = json!(moves.page(&usages));
        assert_eq!((page.as_array().unwrap().len(), &page[0]["to"]), (1, &json!("n4")));
        let bytes = page[0]["bytes"].as_u64().unwrap();
        assert!((60 * MB..75 * MB).contains(&bytes), "three quarters of one copy: {page}");
        let from: Vec<u64> = page[0]["from"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["bytes"].as_u64().unwrap())
            .collect();
        assert!(from.len() == 3 && from.iter().sum::<u64>().abs_diff(bytes) < 3, "{page}");
    }

    #[test]
    fn a_node_holds_its_old_and_its_new_keys_at_the_peak() {
        let before = ring(&["a1", "a2", "a3", "b1", "b2", "b3"]);
        let after = before.clone().with_groups(|id| Some(id.as_str()[..1].into())).unwrap();
        let usages = before.nodes().iter().map(|it| (it.id, Usage::new(0, 100 * MB))).collect();
        let page = Moves::between(&before, &after, &BTreeSet::new(), &usages).page(&usages);
        let has_half_more =
            |it: &&wire::Move| (140 * MB..160 * MB).contains(&it.peak_bytes.unwrap());
        assert_eq!(page.iter().filter(has_half_more).count(), 6, "{page:?}");
    }

    #[test]
    fn a_disk_without_room_is_named_and_an_unknown_one_is_not() {
        let (moves, mut usages) = one_more(100 * MB);
        assert_eq!(moves.check_room(&usages), Ok(()));
        usages.insert(id("n4"), Usage::new(50 * MB, 0));
        let refused = moves.check_room(&usages).unwrap_err();
        assert!(
            refused.starts_with("n4 would receive about 6") && refused.contains("48 MiB free"),
            "{refused}"
        );
        usages.remove(&id("n4"));
        assert_eq!(moves.check_room(&usages), Ok(()));
    }

    #[test]
    fn a_shared_disk_needs_room_for_all_of_its_nodes() {
        let check = |disk_ids: [u32; 2]| {
            let (_, mut usages) = one_more(0);
            for (node, disk_id) in ["n4", "n5"].into_iter().zip(disk_ids) {
                let mut usage = Usage::new(100 * MB, 0);
                usage.disk_id = disk_id.try_into().ok();
                usages.insert(id(node), usage);
            }
            let before = ring(&["n1", "n2", "n3"]);
            let after = ring(&["n1", "n2", "n3", "n4", "n5"]);
            Moves::between(&before, &after, &BTreeSet::new(), &usages).check_room(&usages)
        };
        assert_eq!([check([1, 2]), check([0, 0])], [Ok(()), Ok(())]);
        assert!(check([1, 1]).unwrap_err().starts_with("n4, n5 would receive"));
    }

    #[test]
    fn all_is_left_for_a_node_that_does_not_answer() {
        let (moves, mut usages) = one_more(0);
        let all = moves.bytes_to(id("n4")).unwrap();
        usages.insert(id("n4"), Usage::new(0, 30 * MB));
        assert_eq!(moves.left_bytes(&usages, |_| true), all - 30 * MB);
        usages.remove(&id("n4"));
        assert_eq!(moves.left_bytes(&usages, |_| true), all);
    }

    #[test]
    fn progress_has_a_rate_and_the_time_that_is_left() {
        let (moves, _) = one_more(0);
        let usage = Usage::new(0, 30 * MB).with_received(30 * MB, 10_000);
        let filled = moves.filled(id("n4"), &usage, true).unwrap();
        assert_eq!(filled.bytes_per_s, Some(3_000_000));
        let left = filled.left.unwrap().as_secs_f64();
        assert!((left - filled.left_bytes as f64 / 3e6).abs() < 0.01, "{filled:?}");
        let restarted = Usage::new(0, 30 * MB).with_received(0, 0);
        let after = moves.filled(id("n4"), &restarted, true).unwrap();
        assert_eq!((after.left_bytes, after.bytes_per_s), (filled.left_bytes, None));
        assert_eq!(moves.filled(id("n1"), &usage, false), None, "it receives nothing");
    }
}
