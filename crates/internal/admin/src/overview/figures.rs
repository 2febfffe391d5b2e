//! The figures of all nodes in `/admin/overview`.
//!
//! They are requested from the peers only when a request needs them, so an idle cluster has no traffic for them.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_layout::Layout;
use quorate_node::{Activity, LayoutStatus, Usage};
use quorate_record::NodeId;
use quorate_ring::Ring;
use serde_json::{Value, json};

use crate::{moves::Moves, pages::millis, shared_disks::disks};

/// How long the figures are reused, however many clients request them.
const MAX_AGE: Duration = Duration::from_secs(1);

/// An older report is from a node that has stopped responding, and is left out of the totals.
const MAX_CURRENT_AGE: Duration = Duration::from_secs(2);

/// The part of the node's state that the figures are computed from.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// This node, then its peers. The flag is whether the node is up and has all of its data.
    pub(super) nodes: Vec<(NodeId, bool)>,
    pub(super) admin_addrs: BTreeMap<NodeId, Option<String>>,
    pub(super) usages: BTreeMap<NodeId, Usage>,
    /// When each of the `usages` arrived.
    pub(super) received_at: BTreeMap<NodeId, Instant>,
    /// The number of hints that this node holds for each peer.
    pub(super) hints_for: BTreeMap<NodeId, u64>,
    pub(super) ready_to_join: Vec<NodeId>,
    pub(super) layout: Option<LayoutStatus>,
}

/// The latest report of each node, and the JSON that was computed from them.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    /// Each report with the time at which it arrived. It is kept while its node is down.
    reports: BTreeMap<NodeId, (Usage, Instant)>,
    page: Value,
    updated: Option<Instant>,
}

impl Figures {
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        self.updated.is_some_and(|at| now.saturating_duration_since(at) < MAX_AGE)
    }

    pub(crate) fn page(&self) -> Value {
        self.page.clone()
    }

    pub(crate) fn update(&mut self, snapshot: &Snapshot, now: Instant) {
        for (id, usage) in &snapshot.usages {
            let received_at = snapshot.received_at.get(id).copied().unwrap_or(now);
            self.reports.insert(*id, (*usage, received_at));
        }
        self.reports.retain(|id, _| snapshot.admin_addrs.contains_key(id));
        self.updated = Some(now);

        let epoch = snapshot.layout.as_ref().map(|status| &status.epoch);
        let ring = epoch.map(|epoch| epoch.before.ring());
        let next_ring = epoch.and_then(|epoch| epoch.after.as_ref()).map(Layout::ring);
        let nodes = snapshot.nodes.iter().enumerate().map(|(index, (id, _))| {
            let mut node = self.node(*id, now);
            node["admin_addr"] = json!(snapshot.admin_addrs.get(id));
            node["next_share"] = json!(next_ring.as_ref().map(|ring| ring.share(id)));
            if index > 0 {
                node["hints_for"] = json!(snapshot.hints_for.get(id).unwrap_or(&0));
            }
            node
        });
        let rings = ring.as_ref().zip(next_ring.as_ref());
        self.page = json!({
            "nodes": nodes.collect::<Vec<_>>(),
            "totals": self.totals(snapshot, ring.as_ref(), now),
            "change": rings.and_then(|(ring, next_ring)| change(snapshot, ring, next_ring)),
            "ready_to_join": snapshot.ready_to_join.iter().map(NodeId::as_str).collect::<Vec<_>>(),
        });
    }

    fn node(&self, id: NodeId, now: Instant) -> Value {
        let report = self.reports.get(&id);
        let usage = report.map(|(usage, _)| usage);
        let activity = usage.and_then(|usage| usage.activity);
        json!({
            "id": id.as_str(),
            "age_ms": report.map(|(_, at)| millis(now.saturating_duration_since(*at))),
            "bytes": usage.map(|it| it.held_bytes),
            "disk_free_bytes": usage.map(|it| it.free_bytes),
            "key_memory_bytes": activity.and(usage).map(|it| it.key_memory_bytes),
            "max_key_memory_bytes": usage.and_then(|it| it.max_key_memory_bytes),
            "keys": activity.map(|it| it.keys),
            "tombstones": activity.map(|it| it.tombstones),
            "hints": activity.map(|it| it.hints),
            "uptime_ms": activity.map(|it| it.uptime_ms),
            "requests_per_s": activity.map(|it| per_second(it.requests, &it)),
            "failed_per_s": activity.map(|it| per_second(it.failed, &it)),
            "p50_us": activity.map(|it| it.p50_us),
            "p99_us": activity.map(|it| it.p99_us),
            "version": activity.map(|it| it.release.map(|part| part.to_string()).join(".")),
        })
    }

    /// The totals of the nodes that have just responded.
    fn totals(&self, snapshot: &Snapshot, ring: Option<&Ring<NodeId>>, now: Instant) -> Value {
        let current = |id: &NodeId| {
            let (usage, at) = self.reports.get(id)?;
            (now.saturating_duration_since(*at) <= MAX_CURRENT_AGE).then_some(*usage)
        };
        let usages = || snapshot.nodes.iter().filter_map(|(id, _)| current(id));
        let activities = || usages().filter_map(|usage| usage.activity);
        let sum = |of: fn(Usage) -> u64| usages().map(of).fold(0, u64::saturating_add);
        let disks = disks(snapshot.nodes.iter().filter_map(|(id, _)| Some((*id, current(id)?))));

        // A node that owns a fraction of the ring stores about that fraction of the keys.
        let mut keys = 0.0;
        let mut owned = 0.0;
        for (id, _) in snapshot.nodes.iter().filter(|(_, is_complete)| *is_complete) {
            let ownership = ring.map_or(0.0, |ring| ring.ownership(id));
            if let Some(activity) = current(id).and_then(|usage| usage.activity)
                && ownership > 0.0
            {
                keys += activity.keys.saturating_sub(activity.tombstones) as f64;
                owned += ownership;
            }
        }
        json!({
            "nodes": usages().count(),
            "distinct_keys": (owned > 0.0).then(|| (keys / owned).round()),
            "bytes": sum(|it| it.held_bytes),
            "disk_free_bytes": disks.iter().map(|it| it.free_bytes).fold(0, u64::saturating_add),
            "hints": sum(|it| it.activity.map_or(0, |it| it.hints)),
            "requests_per_s": activities().map(|it| per_second(it.requests, &it)).sum::<f64>(),
            "failed_per_s": activities().map(|it| per_second(it.failed, &it)).sum::<f64>(),
            "p99_us": activities().map(|it| it.p99_us).max(),
        })
    }
}

/// The progress of each node that receives data in the current layout change.
fn change(snapshot: &Snapshot, ring: &Ring<NodeId>, next_ring: &Ring<NodeId>) -> Option<Value> {
    let epoch = &snapshot.layout.as_ref()?.epoch;
    let moves = Moves::between(ring, next_ring, &epoch.lost, &snapshot.usages);
    let transfers = snapshot.nodes.iter().filter_map(|(id, _)| {
        let usage = snapshot.usages.get(id).copied().unwrap_or_default();
        let mut transfer = json!(moves.filled(*id, &usage, !epoch.before.has(*id))?.page());
        transfer["node"] = id.as_str().into();
        transfer["total_bytes"] = moves.bytes_to(*id).into();
        Some(transfer)
    });
    Some(json!({ "transfers": transfers.collect::<Vec<_>>() }))
}

fn per_second(count: u32, activity: &Activity) -> f64 {
    f64::from(count) * 1_000.0 / f64::from(activity.interval_ms.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three nodes, of which n2 runs an earlier release and n3 has sent its last report at `start`.
    fn snapshot(start: Instant, now: Instant) -> Snapshot {
        let ids = ["n1", "n2", "n3"].map(|id| NodeId::new(id).unwrap());
        let activity = Activity {
            requests: 10,
            interval_ms: 2_000,
            release: [1, 2, 3],
            ..Activity::default()
        };
        let usages = [Some(activity), None, Some(activity)];
        let usages = usages.map(|activity| Usage::new(100, 7).with_activity(activity));
        Snapshot {
            nodes: ids.map(|id| (id, true)).into(),
            admin_addrs: ids.map(|id| (id, None)).into(),
            usages: ids.into_iter().zip(usages).collect(),
            received_at: ids.into_iter().zip([now, now, start]).collect(),
            ..Snapshot::default()
        }
    }

    #[test]
    fn an_old_report_is_shown_with_its_age_and_left_out_of_the_totals() {
        let mut figures = Figures::default();
        let start = quorate_runtime::now().instant;
        figures.update(&snapshot(start, start), start);
        assert_eq!(figures.page()["totals"]["requests_per_s"], 10.0);
        assert!(figures.is_fresh(start) && !figures.is_fresh(start + MAX_AGE));

        let now = start + Duration::from_secs(3);
        figures.update(&snapshot(start, now), now);
        let page = figures.page();
        assert_eq!(page["totals"]["requests_per_s"], 5.0);
        assert_eq!(page["totals"]["bytes"], 14);
        assert_eq!(page["nodes"][2]["age_ms"], 3_000);
        assert_eq!(page["nodes"][2]["version"], "1.2.3");
    }

    #[test]
    fn a_node_of_an_earlier_release_has_only_its_disk_usage() {
        let mut figures = Figures::default();
        let now = quorate_runtime::now().instant;
        figures.update(&snapshot(now, now), now);
        let node = &figures.page()["nodes"][1];
        assert_eq!((&node["disk_free_bytes"], &node["keys"]), (&json!(100), &Value::Null));
    }
}
