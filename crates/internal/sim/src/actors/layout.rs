//! An operator who changes the layout, aborts changes, and empties removed nodes so that they can join again.

use std::time::Duration;

use quorate_layout::{Grouping, Layout, LayoutNode, Placement};
use quorate_node::LayoutStatus;
use quorate_quorum::Quorum;
use quorate_record::NodeId;

use super::Actor;
use crate::{ElasticMix, Random, Scenario, Settings, World, name, network::micros};

/// The operator looks at the cluster this often.
const STEP: Duration = Duration::from_millis(25);

/// Without faults, a layout change that moves no data must complete within this time.
const MAX_EMPTY_CHANGE: Duration = Duration::from_secs(1);

pub(super) struct LayoutOperator {
    mix: ElasticMix,
    random: Random,
    /// Whether the run tolerates lost disks, so that a node may be declared lost.
    loses_disks: bool,
    /// Whether changes must leave time for suspensions.
    is_slow: bool,
    /// Whether changes adopt and drop replica groups.
    has_groups: bool,
    next_us: Option<u64>,
    /// The number of the latest epoch, and its deadline if it is a layout change that moves no data.
    watched: (u64, Option<Duration>),
}

impl Actor for LayoutOperator {
    fn next_us(&self) -> Option<u64> {
        self.next_us
    }

    fn act(&mut self, world: &mut World) {
        self.next_us = Some(world.now_us() + micros(STEP));
        if self.mix == ElasticMix::Calm {
            self.watch(world);
        }
        let (changes, aborts) = match self.mix {
            _ if self.is_slow => (0.5, 0.4),
            ElasticMix::Votes => (12.0, 2.0),
            ElasticMix::Horizons => (1.5, 0.4),
            _ => (3.0, 0.4),
        };
        if self.happens(changes) {
            self.change(world);
        }
        if self.happens(aborts) {
            world.abort_layout_change(self.random.index(world.nodes()));
        }
        if self.happens(12.0) {
            self.empty(world);
        }
    }

    fn stop(&mut self) {
        self.next_us = None;
    }
}

impl LayoutOperator {
    pub(super) fn new(scenario: &Scenario, mix: ElasticMix, settings: Settings) -> Self {
        let random = Random::stream(scenario.seed, "layout operator");
        Self {
            mix,
            random,
            loses_disks: scenario.loses_disks(),
            is_slow: settings.suspends,
            has_groups: settings.has_groups,
            next_us: Some(0),
            watched: (0, None),
        }
    }

    /// Draws whether an event with an average rate of `per_second` occurs in this step.
    fn happens(&mut self, per_second: f64) -> bool {
        self.random.chance(per_second * STEP.as_secs_f64())
    }

    fn watch(&mut self, world: &mut World) {
        let Some(epoch) = world.latest() else { return };
        if epoch.number != self.watched.0 {
            let is_empty = epoch.is_changing() && Placement::new(epoch).receivers().is_empty();
            self.watched = (epoch.number, is_empty.then(|| world.now() + MAX_EMPTY_CHANGE));
        } else if self.watched.1.is_some_and(|due| world.now() > due) {
            world.breaks(format!("[ends] epoch {} moves nothing, and lasts", self.watched.0));
        }
    }

    /// Picks a random machine, and restarts it with an empty disk if its node reports that it may be stopped or was
    /// declared lost.
    fn empty(&mut self, world: &mut World) {
        let node = self.random.index(world.nodes());
        let is_lost = world.latest().is_some_and(|epoch| epoch.lost.contains(&name(node)));
        let is_idle = world.node(node).is_some_and(|node| node.open_requests() == 0);
        let may_stop = is_idle && status(world, node).is_some_and(|status| status.may_stop);
        if may_stop || (is_lost && self.random.chance(0.2)) {
            world.lose_disk(node);
            world.start_all([node]);
        }
    }

    /// Plans a layout change from one node's view of the cluster, and submits it to that node.
    fn change(&mut self, world: &mut World) {
        let asked = self.random.index(world.nodes());
        let Some(status) = status(world, asked) else { return };
        if status.epoch.is_changing() || !status.is_member {
            return;
        }
        let Some(after) = self.draw_layout(&status, world) else { return };
        let before = &status.epoch.before;
        let Ok(after) = after.regrouped(before, &self.draw_grouping(before)) else { return };
        let may_be_lost =
            |&node: &usize| node != asked && !after.has(name(node)) && world.survives_loss_of(node);
        let lost = world.members().into_iter().find(may_be_lost);
        let lost = lost.filter(|_| self.loses_disks && self.random.chance(0.3));
        let _ = world.change_layout(asked, after, lost.map(name)); // many are rejected
    }

    fn draw_grouping(&mut self, before: &Layout) -> Grouping {
        match before.has_groups() {
            true if self.random.chance(0.1) => Grouping::Off,
            false if self.has_groups && self.random.chance(0.8) => Grouping::On([].into()),
            _ => Grouping::Keep,
        }
    }

    fn draw_layout(&mut self, status: &LayoutStatus, world: &World) -> Option<Layout> {
        let before = &status.epoch.before;
        let random = &mut self.random;
        let turnover = *random.pick(&[0.0, 0.25, 0.25, 0.6]);
        let mut nodes: Vec<_> = before.nodes().iter().map(|it| it.clone().in_group(None)).collect();
        nodes.retain(|_| !random.chance(turnover));
        let joining = status.joining.iter().map(|(id, _)| *id);
        let joining: Vec<NodeId> = joining.filter(|_| random.chance(1.5 * turnover)).collect();
        nodes.extend(joining.into_iter().map(|id| LayoutNode::new(world.place_of(id))));
        for node in &mut nodes {
            if random.chance(0.1) {
                node.place.weight = *random.pick(&[0.5, 1.0, 2.0]);
            }
            if random.chance(0.1) {
                node.place.zone = Some((*random.pick(&["a", "b", "c"])).to_owned());
            }
        }
        if before.spreads_zones() {
            return in_two_zones(nodes, before, random);
        }
        let mut n = before.n();
        let mut r = before.r();
        let mut w = before.w();
        if random.chance(if self.mix == ElasticMix::Sizes { 0.7 } else { 0.05 }) {
            n = 3 + random.index(3);
            r = Quorum::majority(n);
            w = Quorum::majority(n);
            if random.chance(0.4) {
                w += random.index(n - w + 1);
                r = n + 1 - w;
            }
        }
        Layout::new(nodes, before.vnodes(), n, r, w).ok().filter(|it| it.nodes().len() >= n)
    }
}

fn status(world: &World, node: usize) -> Option<LayoutStatus> {
    world.node(node)?.layout()
}

/// A layout in which a local quorum still has two owners, so that it survives the loss of a disk.
fn in_two_zones(
    mut nodes: Vec<LayoutNode>,
    before: &Layout,
    random: &mut Random,
) -> Option<Layout> {
    const ZONES: [&str; 2] = ["zone0", "zone1"];
    for zone in nodes.iter_mut().map(|node| &mut node.place.zone) {
        if zone.as_deref().is_none_or(|it| !ZONES.contains(&it)) {
            *zone = Some((*random.pick(&ZONES)).to_owned());
        }
    }
    let has_two = ZONES
        .iter()
        .all(|zone| nodes.iter().filter(|it| it.place.zone.as_deref() == Some(zone)).count() >= 2);
    let n = if random.chance(0.3) { 4 + random.index(3) } else { before.n() };
    let layout =
        Layout::new(nodes, before.vnodes(), n, Quorum::majority(n), Quorum::majority(n)).ok()?;
    has_two.then(|| layout.with_spread_zones(true))
}
