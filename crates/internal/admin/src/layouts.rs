//! Builds layouts from the changes that operators request, and reports the status of a change.

use std::collections::BTreeMap;

use quorate_client::internal as wire;
use quorate_config::size;
use quorate_http::{Elsewhere, NodeChanges};
use quorate_layout::{Epoch, Grouping, Layout, LayoutNode};
use quorate_membership::PeerState;
use quorate_node::{LayoutStatus, Usage};
use quorate_quorum::Quorum;
use quorate_record::NodeId;
use quorate_ring::RingNode;
use quorate_runtime::ready_to_join;

use crate::{
    moves::{Filled, Moves},
    overview::{rounded, share_with_fewer},
    pages::View,
};

/// The replication factor that a growing cluster reaches by default.
pub(super) const USUAL_COPIES: usize = 3;
/// The maximum number of addresses listed in a message.
const MAX_SHOWN: usize = 5;
/// See [`wire::Vnodes::Notice`].
const GROUPS_NOTICE: &str = "this cluster has replica groups: use quorate 0.1.4 or later";
const PROCESS_NOTICE: &str = "nodes of this cluster share a process: use quorate 0.1.4 or later";

/// Applies `changes` to the current layout, and returns the new one.
///
/// # Errors
/// A message for the operator if the changes are not possible.
pub(crate) fn changed(changes: &NodeChanges, status: &LayoutStatus) -> Result<Layout, String> {
    let before = &status.epoch.before;
    if let Some(after) = status.epoch.after.as_ref().filter(|_| !changes.is_forced) {
        let epoch = status.epoch.number;
        let from = listed(before.ids());
        let to = listed(after.ids());
        return Err(format!(
            "a change is in progress (epoch {epoch}: from {from} to {to}); wait for it with `quorate layout wait`, or abort it \
             with `quorate layout abort`"
        ));
    }
    let gone = |id: &NodeId| changes.remove.contains(id) || changes.lost.contains(id);
    if let Some(id) = changes.remove.iter().chain(&changes.lost).find(|id| !before.has(**id)) {
        return Err(format!("{id} is not in the layout"));
    }
    let stay = before.nodes().iter().filter(|node| !gone(&node.place.id));
    let mut nodes: Vec<LayoutNode> = stay.map(|node| node.clone().in_group(None)).collect();
    for id in &changes.add {
        if before.has(*id) {
            return Err(format!("{id} is in the layout already"));
        }
        let joining = status.joining.iter().find(|(node, _)| node == id);
        let Some((_, joining)) = joining else {
            return Err(format!(
                "{id} is not ready to join: start it with `quorate serve --id {id}` and --join or --join-as. Its data directory must be empty, \
                 or left over from an aborted change"
            ));
        };
        nodes.push(LayoutNode::new(RingNode::new(*id)).at(joining.addr.clone()));
    }
    let mut place = |id: &NodeId, set: &dyn Fn(&mut RingNode<NodeId>)| {
        let node = nodes.iter_mut().find(|node| node.place.id == *id);
        node.map(|node| set(&mut node.place))
            .ok_or_else(|| format!("{id} is not in the new layout"))
    };
    for (id, weight) in &changes.weights {
        place(id, &|place| place.weight = *weight)?;
    }
    for (id, zone) in &changes.zones {
        place(id, &|place| place.zone = Some(zone.clone()).filter(|zone| !zone.is_empty()))?;
    }
    // After losing a majority, too few nodes may remain for the old replication factor.
    let most = if changes.is_forced { nodes.len().max(1) } else { usize::MAX };
    let n = changes.n.map_or_else(|| default_copies(before, nodes.len()), Ok)?.min(most);
    if n > nodes.len() {
        return Err(format!(
            "{n} copies of each key need {n} nodes, and there would be {}: add a node first, or lower --n",
            nodes.len()
        ));
    }
    let usual = |size| if n == before.n() { size } else { Quorum::majority(n) };
    let r = changes.r.unwrap_or(usual(before.r()));
    let w = changes.w.unwrap_or(usual(before.w()));
    let layout = Layout::new(nodes, before.vnodes(), n, r, w).map_err(|error| error.to_string())?;
    let layout = layout.with_spread_zones(changes.spread_zones.unwrap_or(before.spreads_zones()));
    layout.regrouped(before, &grouping(changes)?).map_err(|error| error.to_string())
}

/// The replication factor for a change to `nodes` nodes that names none.
///
/// # Errors
/// If the data would be spread over more disks with only one copy.
fn default_copies(before: &Layout, nodes: usize) -> Result<usize, String> {
    let wanted = nodes.min(USUAL_COPIES);
    if nodes <= before.nodes().len() || before.n() >= wanted {
        return Ok(before.n());
    }
    match before.n() {
        // Only the size of the cluster has limited it.
        n if n == before.nodes().len() => Ok(wanted),
        1 => Err(format!(
            "each key would have only one copy, which is lost with its node; add --n {wanted}, or --n 1 to keep one copy"
        )),
        n => Ok(n),
    }
}

/// Rejects a change that declares a node lost although it responds.
pub(crate) fn check_lost(
    changes: &NodeChanges,
    responds: impl Fn(NodeId) -> bool,
) -> Result<(), String> {
    // The node itself checks a forced change, with no exception.
    if changes.accepts_running_node || changes.is_forced {
        return Ok(());
    }
    match changes.lost.iter().find(|node| responds(**node)) {
        Some(node) => Err(format!(
            "{node} is running, and --lost would discard writes that no other node has; use --remove {node} to move its \
             data instead, or to continue anyway, add --accept running-node"
        )),
        None => Ok(()),
    }
}

fn grouping(changes: &NodeChanges) -> Result<Grouping, String> {
    match (changes.has_groups, &changes.groups[..]) {
        (None, []) => Ok(Grouping::Keep),
        (Some(false), []) => Ok(Grouping::Off),
        (Some(false), _) => Err("a change cannot both assign and remove replica groups".to_owned()),
        (_, chosen) => Ok(Grouping::On(chosen.iter().cloned().collect())),
    }
}

/// Computes which data a layout change moves. Returns the plan without warnings, and the moves.
pub(crate) fn plan(
    epoch: &Epoch,
    after: &Layout,
    lost: &[NodeId],
    usages: &BTreeMap<NodeId, Usage>,
) -> (wire::LayoutPlan, Moves) {
    let lost = lost.iter().copied().collect();
    let before = epoch.before.ring();
    let moves = Moves::between(&before, &after.ring(), &lost, usages);
    // If W owners of a key are lost, they may be the only ones that acknowledged a write.
    let enough = epoch.before.n() - epoch.before.w() + 1;
    let share_at_risk = share_with_fewer(&before, enough, |node| !lost.contains(node));
    let page = wire::LayoutPlan {
        epoch: epoch.number,
        before: ids(&epoch.before),
        after: ids(after),
        after_nodes: nodes(after),
        quorum: sizes(after),
        warnings: Vec::new(),
        moves: moves.page(usages),
        share_at_risk,
    };
    (page, moves)
}

fn nodes(layout: &Layout) -> Vec<wire::LayoutEntry> {
    let node = |LayoutNode { place, addr, group, .. }: &LayoutNode| {
        let id = place.id.to_string();
        wire::LayoutEntry {
            id,
            addr: addr.clone(),
            zone: place.zone.clone(),
            weight: place.weight,
            group: group.clone(),
        }
    };
    layout.nodes().iter().map(node).collect()
}

fn sizes(layout: &Layout) -> wire::Quorum {
    wire::Quorum { n: layout.n(), r: layout.r(), w: layout.w() }
}

fn ids(layout: &Layout) -> Vec<String> {
    layout.ids().map(|id| id.to_string()).collect()
}

pub(super) fn listed(nodes: impl IntoIterator<Item = NodeId>) -> String {
    nodes.into_iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ")
}

impl View<'_> {
    /// The members that clients should use instead, if this node is not a member.
    pub(crate) fn elsewhere(&self) -> Option<Elsewhere> {
        let status = self.node.layout().filter(|status| !status.is_member)?;
        let id = self.node.writer().node;
        let epoch = &status.epoch;
        let voters = epoch.voters().filter(|node| *node != id);
        let members: Vec<String> = voters.filter_map(|node| self.served_at(node)).collect();
        let state =
            if status.is_removed { "has left the cluster" } else { "is not in the cluster yet" };
        let shown = members.iter().take(MAX_SHOWN).cloned().collect::<Vec<_>>().join(", ");
        Some(Elsewhere::new(format!("{id} {state}; send requests to {shown}"), members))
    }

    /// The current N, R and W. During a layout change, these are the old values.
    pub(crate) fn sizes(&self) -> wire::Quorum {
        let quorum = self.node.rules().settings().quorum;
        wire::Quorum { n: quorum.n(), r: quorum.r(), w: quorum.w() }
    }

    /// `GET /admin/layout`: the cluster's nodes, and the progress of any layout change.
    pub(crate) fn layout(&self) -> Option<wire::LayoutView> {
        let status = self.node.layout()?;
        let summary = self.layout_summary(&status);
        let epoch = &status.epoch;
        let names = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>();
        let filled = self.filled(&status);
        let progress = status.progress.iter().map(|(node, progress)| wire::NodeProgress {
            filled: filled.get(node).map(Filled::page),
            node: node.to_string(),
            ready: progress.is_ready,
            hints: progress.hints,
            compared_with: names(&progress.done),
            not_yet_with: names(&progress.missing),
        });
        let has_groups = epoch.after.iter().chain([&epoch.before]).any(Layout::has_groups);
        let shared = self.environment.clients.process.as_ref().map(|_| PROCESS_NOTICE);
        let notice = has_groups.then_some(GROUPS_NOTICE).or(shared);
        Some(wire::LayoutView {
            node: self.node.writer().node.to_string(),
            epoch: epoch.number,
            state: if epoch.is_changing() {
                wire::LayoutState::Changing
            } else {
                wire::LayoutState::Settled
            },
            member: status.is_member,
            may_stop: status.may_stop,
            unconfirmed: names(&status.unconfirmed),
            quorum: sizes(&epoch.before),
            vnodes: match notice {
                Some(text) => wire::Vnodes::Notice(text.to_owned()),
                None => wire::Vnodes::Count(epoch.before.vnodes()),
            },
            group_vnodes: notice.map(|_| epoch.before.vnodes()),
            spread_zones: epoch.before.spreads_zones(),
            after_spread_zones: epoch.after.as_ref().map(Layout::spreads_zones),
            nodes: nodes(&epoch.before),
            after: epoch.after.as_ref().map(nodes),
            after_sizes: epoch.after.as_ref().map(sizes),
            lost: names(&epoch.lost.iter().copied().collect::<Vec<_>>()),
            suspended: epoch.suspended().map(|node| node.to_string()).collect(),
            waits_for: names(&status.waits_for),
            progress: progress.collect(),
            joining: names(&self.joining(&status)),
            addresses: self.addresses(&status),
            join: self.join_info(),
            summary: summary.text,
            summary_brief: summary.brief,
        })
    }

    /// The nodes that the current layout change adds and removes, for the status page. `None` if
    /// no change is in progress.
    pub(crate) fn change(&self) -> Option<wire::MemberChange> {
        let epoch = self.node.layout()?.epoch;
        let after = epoch.after.as_ref()?;
        let joining = after.ids().filter(|node| !epoch.before.has(*node));
        let leaving = epoch.voters().filter(|node| !after.has(*node));
        Some(wire::MemberChange {
            joining: joining.map(|node| node.to_string()).collect(),
            leaving: leaving.map(|node| node.to_string()).collect(),
            lost: epoch.lost.iter().map(NodeId::to_string).collect(),
        })
    }

    /// An estimate of the bytes that the current layout change still has to move.
    pub(crate) fn left_bytes(&self) -> u64 {
        let Some(status) = self.node.layout() else { return 0 };
        let Some((moves, usages)) = self.moves(&status) else { return 0 };
        moves.left_bytes(&usages, |node| !status.epoch.before.has(node))
    }

    /// The transfer progress of each node that receives data.
    fn filled(&self, status: &LayoutStatus) -> BTreeMap<NodeId, Filled> {
        let Some((moves, usages)) = self.moves(status) else { return BTreeMap::new() };
        let filled = usages.iter().filter_map(|(node, usage)| {
            Some((*node, moves.filled(*node, usage, !status.epoch.before.has(*node))?))
        });
        filled.collect()
    }

    /// The moves of the current layout change, and the disk usage that each node has reported.
    fn moves(&self, status: &LayoutStatus) -> Option<(Moves, BTreeMap<NodeId, Usage>)> {
        let epoch = &status.epoch;
        let after = epoch.after.as_ref()?.ring();
        let usages = self.node.usages(self.now);
        Some((Moves::between(&epoch.before.ring(), &after, &epoch.lost, &usages), usages))
    }

    /// The nodes that are ready to join and that this node is connected to.
    pub(super) fn joining(&self, status: &LayoutStatus) -> Vec<NodeId> {
        // A node that is unreachable at its address could not take part in the change.
        let is_connected =
            |node: &NodeId| self.links.get(*node).is_some_and(|link| link.is_connected());
        let joining = ready_to_join(status, self.now.instant);
        joining.map(|(node, _)| node).filter(is_connected).collect()
    }

    /// A one-line summary of the layout's state, what it is waiting for, and what the operator
    /// should do.
    pub(crate) fn layout_summary(&self, status: &LayoutStatus) -> wire::Sentence {
        wire::Sentence {
            text: self.layout_text(status, true),
            brief: self.layout_text(status, false),
        }
    }

    /// `with_estimate` adds the amount of data that is left to move.
    fn layout_text(&self, status: &LayoutStatus, with_estimate: bool) -> String {
        let id = self.node.writer().node;
        if status.may_stop {
            return format!("{id} has left the cluster, and may be stopped permanently");
        }
        if status.is_removed {
            return format!("{id} has left the cluster; {}", self.why_still_needed(status));
        }
        if !status.is_member {
            return format!(
                "{id} is not in the cluster yet; add it with: quorate layout change --add {id}"
            );
        }
        let (down, up): (Vec<_>, Vec<_>) =
            status.epoch.voters().partition(|node| self.is_down(*node));
        if down.len() >= up.len() {
            let lost = listed(down.iter().chain(&status.epoch.lost).copied()).replace(", ", ",");
            let joining = match listed(self.joining(status)) {
                none if none.is_empty() => none,
                nodes => format!("; ready to join: {nodes}"),
            };
            return format!(
                "nothing can be decided without a majority: start {}, or if their data is permanently lost, quorate layout force --lost {lost}{joining}",
                listed(down)
            );
        }
        if status.epoch.is_changing() {
            // Only voters collect progress reports, so a joining node knows only its own progress.
            let is_voter = status.epoch.is_voter(id);
            let known = || status.waits_for.iter().copied().filter(|node| is_voter || *node == id);
            let state = match known().find(|node| self.is_down(*node)).or(known().next()) {
                Some(node) => self.why_waiting(status, node, with_estimate),
                None if is_voter => "the change is about to end".to_owned(),
                None => format!("{id} has its data, and waits for the change to end"),
            };
            let state = with_faulty_disks(state, &self.faulty_disks());
            let fenced: Vec<_> = status.epoch.all_fenced().collect();
            return match fenced[..] {
                [] => state,
                [node] => format!("{node} is being suspended; {state}"),
                _ => format!("{} are being suspended; {state}", listed(status.epoch.all_fenced())),
            };
        }
        match self.joining(status) {
            joining if joining.is_empty() && !self.node.suspended().is_empty() => {
                format!("no change is in progress; suspended: {}", listed(status.epoch.suspended()))
            }
            joining if joining.is_empty() => "no change is in progress".to_owned(),
            joining => {
                let joining = listed(joining);
                format!(
                    "ready to join: {joining}; add with: quorate layout change --add {}",
                    joining.replace(", ", ",")
                )
            }
        }
    }

    /// Explains what a removed node is waiting for before it can be stopped.
    fn why_still_needed(&self, status: &LayoutStatus) -> String {
        let epoch = &status.epoch;
        if epoch.is_changing() {
            let number = epoch.number;
            return format!(
                "it waits for the change in progress (epoch {number}) to end, so keep it running"
            );
        }
        let voters = epoch.voters().count();
        let missing = Quorum::majority(voters).saturating_sub(voters - status.unconfirmed.len());
        let names = status.unconfirmed.iter().map(|node| {
            if self.is_down(*node) { format!("{node} (down)") } else { node.to_string() }
        });
        format!(
            "it waits for {missing} of {} to confirm epoch {}, so keep it running",
            names.collect::<Vec<_>>().join(", "),
            epoch.number
        )
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.node.peers().any(|peer| peer.id == node && peer.state == PeerState::Down)
    }

    fn why_waiting(&self, status: &LayoutStatus, node: NodeId, with_estimate: bool) -> String {
        if self.is_down(node) {
            return format!("waits for {node}, which is down: start it, or quorate layout abort");
        }
        let progress = status.progress.iter().find(|(other, _)| *other == node);
        let Some((_, progress)) = progress else {
            // Every change starts like this, so it is no reason to suggest an abort.
            return format!("{node} has yet to report its progress");
        };
        let down = progress.missing.iter().copied().find(|node| self.is_down(*node));
        match (down, progress.missing.is_empty(), progress.hints) {
            (Some(down), ..) => format!(
                "{node} waits for {down}, which is down: start it, or if its data is lost, quorate layout abort, then change \
                 with --lost {down}"
            ),
            (None, false, _) => {
                let missing = listed(progress.missing.iter().copied());
                let filled = with_estimate.then(|| self.filled(status).remove(&node)).flatten();
                let left = filled.filter(|it| it.left_bytes > 0).map(|it| {
                    let left = it.left.map(|left| format!(", {} left", rounded(left)));
                    let rate = it.bytes_per_s.map(|rate| format!(" at {}/s", size(rate)));
                    let rate = rate.unwrap_or_default();
                    let left = left.unwrap_or_default();
                    format!(": about {} to go{rate}{left}", size(it.left_bytes))
                });
                let left = left.unwrap_or_default();
                format!(
                    "{node} is receiving its data, and has yet to be compared with {missing}{left}"
                )
            }
            (None, true, 0) => format!("{node} has its data, and has yet to confirm it"),
            (None, true, hints) => format!("{node} has yet to deliver {hints} hints"),
        }
    }
}

/// Adds the faulty disks to the state of a change. The node that is late may only be waiting for one of them.
fn with_faulty_disks(state: String, nodes: &[NodeId]) -> String {
    match nodes {
        [] => state,
        [node] => format!("{state}; the disk of {node} hangs or fails, which can block the change"),
        _ => format!(
            "{state}; the disks of {} hang or fail, which can block the change",
            listed(nodes.iter().copied())
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::{ClusterConfig, founding_layout};

    fn config() -> ClusterConfig {
        let text = r#"{ "nodes": [
            { "id": "n1", "addr": "127.0.0.1:1" }, { "id": "n2", "addr": "127.0.0.1:2", "weight": 2 },
            { "id": "n3", "addr": "127.0.0.1:3", "zone": "b" }
        ] }"#;
        ClusterConfig::parse(text).unwrap()
    }

    #[test]
    fn the_state_of_a_change_names_faulty_disks() {
        let nodes = ["n2", "n3"].map(|id| NodeId::new(id).unwrap());
        let state = |count: usize| with_faulty_disks("n1 is late".to_owned(), &nodes[..count]);
        assert_eq!(state(0), "n1 is late");
        assert!(state(1).starts_with("n1 is late; the disk of n2 hangs"));
        assert!(state(2).starts_with("n1 is late; the disks of n2, n3 hang"));
    }

    #[test]
    fn one_more_node_of_the_same_weight_gets_its_share() {
        let founding = founding_layout(&config()).unwrap();
        let mut nodes = founding.nodes().to_vec();
        nodes.push(LayoutNode::new(RingNode::new(NodeId::new("n4").unwrap())));
        let after = Layout::new(nodes, founding.vnodes(), 3, 2, 2).unwrap();
        let (plan, _) = plan(&Epoch::founding(founding), &after, &[], &BTreeMap::new());
        assert_eq!((&*plan.moves[0].to, plan.epoch), ("n4", 0));
        let share = plan.moves[0].share_of_copies;
        assert!((0.15..0.3).contains(&share), "{plan:?}");
    }
}
