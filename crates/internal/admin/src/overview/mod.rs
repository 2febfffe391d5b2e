//! The cluster overview: `/cluster` for clients, and `/admin/overview` with node details for operators.

mod archive;
mod disks;
mod figures;
mod groups;
mod history;
mod hosts;
mod purging;
mod setup;
mod summary;
mod tokens;
mod warnings;
mod zones;

use std::{
    collections::BTreeMap,
    iter::once,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use hyper::{Method, StatusCode};
use quorate_client::internal::{self as wire, Membership, Sentence, Severity, Summary};
use quorate_layout::Epoch;
use quorate_listener::{Operation, Outcome, RequestTimes};
use quorate_membership::PeerState;
use quorate_node::{Activity, PeerStatus, internal::ReadyFor};
use quorate_record::{Key, NodeId};
use quorate_ring::Ring;
use serde_json::Value;

use crate::{
    held_hints,
    pages::{View, millis},
    trees::KeyCount,
};
use summary::{Condition, NodeState};

pub(crate) use figures::{Figures, Snapshot};
pub(crate) use hosts::sloppy_with_fewer_zones;
pub(crate) use setup::{MemoryUse, SetupReport};
pub(crate) use summary::rounded;

/// The request statistics and node state changes that this process has observed.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    pub(crate) times: Arc<RequestTimes>,
    samples: Mutex<Samples>,
}

/// What the periodic tasks have last measured, for the pages to show.
#[derive(Debug, Default)]
struct Samples {
    history: history::History,
    /// The state of each node at the last sample.
    states: BTreeMap<NodeId, &'static str>,
    setups: BTreeMap<NodeId, SetupReport>,
    tokens: tokens::TokenDifferences,
    growth: purging::Growth,
    last_pause: purging::LastPause,
    /// `None` while the store has few pages.
    key_count: Option<KeyCount>,
    /// The keys of the collections that have lost pages.
    damaged_keys: Vec<quorate_record::Key>,
}

fn membership(node: NodeId, epoch: Option<&Epoch>) -> Membership {
    match epoch.and_then(|it| Some((it.before.has(node), it.after.as_ref()?.has(node)))) {
        Some((false, true)) => Membership::Joining,
        Some((true, false)) => Membership::Leaving,
        _ => Membership::Member,
    }
}

impl Observed {
    pub(crate) fn new(times: Arc<RequestTimes>) -> Self {
        Self { times, ..Self::default() }
    }

    /// Records the outcome and latency of a client request.
    pub(crate) fn answered(&self, method: &Method, status: StatusCode, took: Duration) {
        self.times.of(Operation::of(method), Outcome::of(status)).add(took);
    }

    /// The request statistics of the latest sample. The other fields are zero.
    pub(crate) fn activity(&self) -> Activity {
        self.samples().history.activity()
    }

    /// Adds this node's request statistics to the body of `/admin/overview`.
    pub(crate) fn add_history(&self, page: &mut Value) {
        let samples = self.samples();
        page["latest"] = samples.history.latest();
        page["history"] = samples.history.page();
    }

    /// Adds the memory of each node to the body of `/admin/overview`, which lists this node first.
    pub(crate) fn add_memory(&self, page: &mut Value, own: MemoryUse) {
        let samples = self.samples();
        for (index, node) in page["nodes"].as_array_mut().into_iter().flatten().enumerate() {
            let reported = || samples.setups.get(&NodeId::new(node["id"].as_str()?).ok()?);
            let memory = match index {
                0 => own,
                _ => reported().map(|it| it.memory).unwrap_or_default(),
            };
            node["memory_bytes"] = memory.resident_bytes.into();
            node["max_memory_bytes"] = memory.max_bytes.into();
        }
    }

    pub(crate) fn set_key_count(&self, count: Option<KeyCount>) {
        self.samples().key_count = count;
    }

    /// The keys of a store, without the pages of collections.
    pub(crate) fn key_count(&self, store: &quorate_storage::StoreStats) -> KeyCount {
        self.samples()
            .key_count
            .unwrap_or(KeyCount { keys: store.keys, tombstones: store.tombstones })
    }

    pub(crate) fn set_damaged_keys(&self, keys: Vec<quorate_record::Key>) {
        self.samples().damaged_keys = keys;
    }

    pub(crate) fn set_setups(&self, setups: BTreeMap<NodeId, SetupReport>) {
        self.samples().setups = setups;
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl View<'_> {
    pub(crate) fn summary(&self) -> Summary {
        self.summary_of(&self.condition())
    }

    fn summary_of(&self, condition: &Condition) -> Summary {
        let zones = self.zones(condition);
        let zone_loss = zones::describe_loss(&zones);
        let warnings = self.warnings();
        let groups = self.groups();
        let mut summary = Summary { warnings, zones, zone_loss, groups, ..condition.summary() };
        self.add_archives(&mut summary);
        if let Some(outage) = self.space_outage().filter(|_| summary.outage.is_none()) {
            summary.level = Severity::Failing;
            summary.text = outage.to_owned();
            summary.health = Some(summary.text.clone().into());
            summary.outage = Some(summary.text.clone());
        }
        let id = self.node.writer().node;
        let status = self.node.layout();
        let note = if status.as_ref().is_some_and(|status| !status.is_member) {
            format!(" This node, {id}, is not a member.")
        } else if summary.level == Severity::Ok && self.ready(ReadyFor::Requests).is_err() {
            summary.level = Severity::Degraded;
            format!(" This node, {id}, is not ready; see /ready for the reason.")
        } else {
            String::new()
        };
        summary.text += &note;
        summary.health =
            summary.health.map(|it| Sentence { text: it.text + &note, brief: it.brief + &note });
        if let Some(status) = status.filter(|it| it.is_member && it.epoch.is_changing()) {
            let Sentence { text, brief } = self.layout_summary(&status);
            let [text, brief] = [text, brief].map(|it| format!("The layout is changing: {it}."));
            summary.text += &format!(" {text}");
            summary.change = Some(Sentence { text, brief });
        }
        summary
    }

    fn condition(&self) -> Condition {
        let mut nodes: Vec<_> =
            self.node.peers().map(|peer| (peer.id, self.state_of(&peer))).collect();
        let id = self.node.writer().node;
        let own = match self.node.recovery() {
            _ if self.node.is_disputed(id) => NodeState::Disputed,
            Some(_) => NodeState::Recovering,
            None => NodeState::Up,
        };
        if self.node.layout().is_none_or(|status| status.is_member) {
            nodes.push((id, own));
        }
        nodes.sort_unstable_by_key(|(id, _)| *id);
        let faulty_disks = self.faulty_disks();
        let (unreadable, unwritable) = self.unavailable_shares(&nodes, &faulty_disks);
        let hints = held_hints::count(self.node, self.now.wall_ms);
        let epoch = self.node.layout().map(|status| status.epoch);
        let with_membership = |wanted| {
            let ids = nodes.iter().map(|(id, _)| *id);
            ids.filter(|id| membership(*id, epoch.as_deref()) == wanted).collect()
        };
        let joining = with_membership(Membership::Joining);
        let leaving = with_membership(Membership::Leaving);
        // New owners differ from the others until they have received their data, which is not a fault.
        let compared = self.compared().filter(|_| !epoch.is_some_and(|it| it.is_changing()));
        Condition { nodes, faulty_disks, joining, leaving, unreadable, unwritable, hints, compared }
    }

    /// The shares of the keys that a default request cannot read, and cannot write.
    fn unavailable_shares(
        &self,
        nodes: &[(NodeId, NodeState)],
        faulty_disks: &[NodeId],
    ) -> (f64, f64) {
        let can_read = |id: &NodeId| nodes.contains(&(*id, NodeState::Up));
        let can_store = |id: &NodeId| can_read(id) && !faulty_disks.contains(id);
        let storing_nodes = || nodes.iter().map(|(id, _)| *id).filter(can_store);
        let shares_in = |ring: &Ring<NodeId>, r: usize, w: usize| {
            let majority = ring.owners() / 2 + 1;
            let least = if self.config.is_atomic_by_default { majority } else { 1 };
            let r = r.max(least);
            let w = w.max(least);
            // A strict quorum needs W of the key's owners. A sloppy quorum needs nodes in W failure domains.
            let lacks_domains = ring.count_domains(storing_nodes()) < w;
            let unwritable = if !self.config.sloppy || self.config.is_atomic_by_default {
                share_with_fewer(ring, w, can_store)
            } else if self.config.is_plain_by_default || w < majority {
                if lacks_domains { 1.0 } else { 0.0 }
            } else {
                // Fallbacks count only above the majority of an atomic write.
                share_with_fewer(ring, if lacks_domains { w } else { majority }, can_store)
            };
            (share_with_fewer(ring, r, can_read), unwritable)
        };
        let wire::Quorum { r, w, .. } = self.sizes();
        let (unreadable, unwritable) = shares_in(self.node.ring(), r, w);
        // During a change, a request also needs a quorum of the new owners.
        if storing_nodes().count() < nodes.len()
            && let Some(status) = self.node.layout()
            && let Some(after) = &status.epoch.after
        {
            let (new_unreadable, new_unwritable) = shares_in(&after.ring(), after.r(), after.w());
            return (unreadable.max(new_unreadable), unwritable.max(new_unwritable));
        }
        (unreadable, unwritable)
    }

    fn state_of(&self, peer: &PeerStatus) -> NodeState {
        match peer.state {
            PeerState::Up | PeerState::Suspect if self.node.is_disputed(peer.id) => {
                NodeState::Disputed
            }
            PeerState::Up | PeerState::Suspect if peer.is_recovering => NodeState::Recovering,
            PeerState::Up | PeerState::Suspect => NodeState::Up,
            PeerState::Down => NodeState::Down { silent_for: self.silence_of(peer.id) },
        }
    }

    fn silence_of(&self, peer: NodeId) -> Option<Duration> {
        let answered = self.node.evidence(peer, self.now)?.last_answered?;
        Some(self.now.instant.saturating_duration_since(answered))
    }

    /// Returns the total number of keys that differed in the last comparison with each peer, and the age of the
    /// oldest of those comparisons. `None` if a peer has not been compared yet.
    pub(super) fn compared(&self) -> Option<(u64, Duration)> {
        let all: Option<Vec<_>> =
            self.node.comparisons().map(|(_, comparison)| comparison).collect();
        let all = all?;
        let oldest_ms = all.iter().map(|comparison| comparison.as_of_ms).min()?;
        let ago = Duration::from_millis(self.now.wall_ms.saturating_sub(oldest_ms));
        Some((all.iter().map(|comparison| comparison.differing).sum(), ago))
    }

    /// Samples the request statistics, and records which nodes have changed state since the previous sample.
    pub(crate) fn sample(&self) {
        let states: BTreeMap<_, _> =
            self.condition().nodes.iter().map(|(id, state)| (*id, state.name())).collect();
        let usage = (!self.purge_stall().is_zero()).then(|| self.own_usage());
        let is_purging_paused = self.reason_for_no_rounds().is_some();
        let mut samples = self.observed.samples();
        samples.last_pause.sample(is_purging_paused, self.now.instant);
        samples.growth.sample(usage.as_ref(), self.now.instant);
        samples.history.sample(&self.observed.times, self.now.wall_ms);
        for (id, state) in &states {
            if samples.states.get(id).is_some_and(|before| before != state) {
                samples.history.mark(self.now.wall_ms, *id, state);
            }
        }
        samples.states = states;
        let Samples { setups, tokens, .. } = &mut *samples;
        tokens.update(setups.iter().map(|(node, it)| (*node, &it.tokens)), self.now.instant);
    }

    /// Copies what `/admin/overview` needs, so that the rest is computed without the node's lock.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let layout = self.node.layout();
        let is_counted = |peer: &PeerStatus| self.state_of(peer) == NodeState::Up;
        let own = self.node.writer().node;
        let peers = self.node.peers().map(|peer| (peer.id, is_counted(&peer)));
        let nodes: Vec<_> = once((own, self.node.recovery().is_none())).chain(peers).collect();
        let hints =
            self.node.hints().targets(self.now.wall_ms).filter(|it| held_hints::is_node(it.target));
        let received_at = |id| self.node.usage_received_at(id).unwrap_or(self.now.instant);
        Snapshot {
            admin_addrs: nodes.iter().map(|(id, _)| (*id, self.operated_at(*id))).collect(),
            received_at: nodes.iter().map(|(id, _)| (*id, received_at(*id))).collect(),
            nodes,
            usages: self.node.usages(self.now),
            hints_for: hints.map(|target| (target.target, target.count)).collect(),
            ready_to_join: layout.as_ref().map(|it| self.joining(it)).unwrap_or_default(),
            layout,
        }
    }

    /// `GET /cluster`: lists the nodes. Adds the owners of `key` if it is given, and up to `max_arcs` of the
    /// ring's arcs with their owners.
    pub(crate) fn cluster(&self, key: Option<&Key>, max_arcs: usize) -> wire::ClusterView {
        let ring = self.node.ring();
        let condition = self.condition();
        let epoch = self.node.layout().map(|status| status.epoch);
        let nodes = condition.nodes.iter().map(|(id, state)| {
            let silent_for = match state {
                NodeState::Down { silent_for } => *silent_for,
                NodeState::Up | NodeState::Recovering | NodeState::Disputed => None,
            };
            let place = ring.nodes().iter().find(|node| node.id == *id);
            wire::MemberView {
                id: id.to_string(),
                addr: self.served_at(*id),
                zone: place.and_then(|node| node.zone.clone()),
                group: ring.group_of(id).map(str::to_owned),
                weight: place.map(|node| node.weight),
                share: ring.share(id),
                state: (*state).into(),
                membership: membership(*id, epoch.as_deref()),
                silent_ms: silent_for.map(millis),
            }
        });
        let mut page = wire::ClusterView {
            node: self.node.writer().node.to_string(),
            cluster_id: self.node.cluster_id().map(|id| format!("{:016x}", id.number())),
            name: self.config.cluster.clone(),
            level: self.node.level().number(),
            summary: self.summary_of(&condition),
            idempotency_ttl_ms: Some(millis(self.node.rules().settings().idempotency_ttl)),
            quorum: self.sizes(),
            place: None,
            arcs: None,
            unfinished_records: None,
            epoch: self.node.epoch(),
            changing: self.node.is_changing_layout(),
            vnodes: ring.vnodes(),
            spread_zones: ring.spreads_zones(),
            fingerprint: Some(format!("{:016x}", ring.fingerprint())),
            nodes: nodes.collect(),
        };
        let index = |id: &NodeId| condition.nodes.iter().position(|(other, _)| other == id);
        if let Some(key) = key {
            let token = quorate_ring::token(key.as_bytes());
            let owners: Vec<_> = ring.owners_of(token).filter_map(index).collect();
            page.place =
                Some(wire::KeyPlace { token: format!("{token:016x}"), at: turn(token), owners });
        }
        if max_arcs > 0 {
            let every = ring.arcs().count().div_ceil(max_arcs);
            let arcs = ring.arcs().step_by(every).map(|(tokens, owners)| {
                (turn(*tokens.start()), owners.filter_map(index).collect())
            });
            page.arcs = Some(arcs.collect());
        }
        page
    }
}

/// Returns a token's position on the ring as a fraction from 0 to 1.
pub(crate) fn turn(token: u64) -> f64 {
    const TOKENS: f64 = 18_446_744_073_709_551_616.0;
    token as f64 / TOKENS
}

/// Returns the fraction of the ring in which fewer than `needed` owners satisfy the predicate
/// `counts`.
pub(crate) fn share_with_fewer(
    ring: &Ring<NodeId>,
    needed: usize,
    counts: impl Fn(&NodeId) -> bool,
) -> f64 {
    let others = ring.nodes().iter().filter(|node| !counts(&node.id)).count();
    // Even if all nodes that fail the test own the same range, it still has enough other owners.
    if others + needed <= ring.owners() {
        return 0.0;
    }
    let lacking = ring.arcs().filter_map(|(tokens, owners)| {
        let has_fewer = owners.filter(|owner| counts(owner)).count() < needed;
        has_fewer.then(|| turn(tokens.end() - tokens.start()))
    });
    lacking.sum::<f64>().min(1.0)
}
