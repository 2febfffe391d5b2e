//! Takes members away for seconds at a time, and asks the others to suspend them.
//!
//! A member often spends its last moments cut off together with a companion, so that only those two have some writes. The
//! companion may then lose its disk, which leaves the last copies on the absent member.

use std::collections::BTreeMap;

use quorate_layout::Suspension;
use quorate_node::Command;

use super::Actor;
use crate::{Loss, Random, Scenario, World, name};

/// Short enough to act between the fence of a member and its seal.
const STEP_US: u64 = 20_000;

pub(super) struct Absences {
    random: Random,
    next_us: Option<u64>,
    loses_disks: bool,
    /// Other faults may bring a member back earlier.
    absent: BTreeMap<usize, Absence>,
}

struct Absence {
    stage: Stage,
    until_us: u64,
    /// The links that are cut in both directions.
    cuts: Vec<(usize, usize)>,
}

#[derive(Clone, Copy)]
enum Stage {
    /// Only one member cannot reach it, so it must not be suspended.
    OneLinkCut,
    /// It reaches only its companion.
    Paired { companion: Companion },
    /// It reaches only the other nodes of its host. All of them are then away until this time.
    HostCutOff { back_us: u64 },
    /// It is stopped, or cut off from all nodes. The companion loses its disk once it is fenced.
    Away { companion: Option<Companion> },
}

#[derive(Clone, Copy)]
struct Companion {
    node: usize,
    /// The number of lost disks when all members were last known to be intact; `None` if one was not.
    intact_at: Option<u64>,
}

impl Absences {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            random: Random::stream(scenario.seed, "absences"),
            next_us: Some(0),
            loses_disks: scenario.loses_disks(),
            absent: BTreeMap::new(),
        }
    }

    fn begin(&mut self, world: &mut World) {
        let mut members = world.members();
        members.retain(|it| !self.absent.contains_key(it));
        self.random.shuffle(&mut members);
        let [node, other, ..] = members[..] else { return };
        let host = world.domain_of(node);
        if host.len() > 1 && self.absent.is_empty() && self.random.chance(0.7) {
            return self.cut_off_host(&host, world);
        }
        let absence = match self.random.below(10) {
            0 | 1 => {
                let until_us = world.now_us() + self.random.within(2_000_000..=3_000_000);
                Absence::begin(Stage::OneLinkCut, until_us, vec![(node, other)], world)
            }
            2 | 3 => self.take_away(node, None, world),
            _ => {
                // Two nodes of one zone can form a local quorum.
                let zone = |it: usize| world.zone_since(it, world.latest_epoch());
                let near = members[1..].iter().find(|it| zone(**it) == zone(node));
                self.pair(node, *near.unwrap_or(&other), world)
            }
        };
        self.absent.insert(node, absence);
    }

    fn cut_off_host(&mut self, host: &[usize], world: &mut World) {
        let until_us = world.now_us() + self.random.within(400_000..=1_200_000);
        let back_us = until_us + self.random.within(500_000..=4_000_000);
        for &node in host {
            let cuts =
                (0..world.nodes()).filter(|it| !host.contains(it)).map(|it| (node, it)).collect();
            self.absent
                .insert(node, Absence::begin(Stage::HostCutOff { back_us }, until_us, cuts, world));
        }
    }

    fn pair(&mut self, node: usize, other: usize, world: &mut World) -> Absence {
        let is_intact = [node, other].iter().all(|it| world.survives_loss_of(*it));
        let companion = Companion { node: other, intact_at: is_intact.then_some(world.lost_disks) };
        let rest = (0..world.nodes()).filter(|it| ![node, other].contains(it));
        let cuts = rest.flat_map(|it| [(node, it), (other, it)]).collect();
        let until_us = world.now_us() + self.random.within(400_000..=1_200_000);
        Absence::begin(Stage::Paired { companion }, until_us, cuts, world)
    }

    /// Stops a member, or cuts it off so that it keeps serving its clients.
    fn take_away(
        &mut self,
        node: usize,
        mut companion: Option<Companion>,
        world: &mut World,
    ) -> Absence {
        companion.take_if(|_| !self.loses_disks || self.random.chance(0.4));
        if let Some(companion) = companion.take_if(|_| self.random.chance(0.4)) {
            companion.lose_disk(node, world);
        }
        let mut cuts = Vec::new();
        if self.random.chance(0.6) {
            world.end(node, Loss::Process)
        } else {
            cuts.extend((0..world.nodes()).filter(|it| *it != node).map(|it| (node, it)))
        }
        let until_us = world.now_us() + self.random.within(500_000..=4_000_000);
        Absence::begin(Stage::Away { companion }, until_us, cuts, world)
    }

    /// Continues an absence. Returns `None` once the member is back.
    fn advance(&mut self, node: usize, mut absence: Absence, world: &mut World) -> Option<Absence> {
        if world.now_us() >= absence.until_us {
            for (one, other) in absence.cuts.drain(..) {
                world.join(one, other);
                world.join(other, one);
            }
            return match absence.stage {
                Stage::Paired { companion } => Some(self.take_away(node, Some(companion), world)),
                Stage::HostCutOff { back_us } => {
                    Some(Absence { until_us: back_us, ..self.take_away(node, None, world) })
                }
                _ => world.start(node).is_err().then_some(absence),
            };
        }
        if let Stage::Away { companion } = &mut absence.stage {
            let is_fenced = world.suspension(node) == Some(Suspension::Fenced);
            if let Some(companion) = companion.take_if(|_| is_fenced) {
                companion.lose_disk(node, world);
            } else if self.random.chance(0.1) {
                // Many are rejected.
                let asked = self.random.index(world.nodes());
                let _ = world.execute_now(asked, Command::Suspend(name(node)));
            }
        }
        Some(absence)
    }
}

impl Absence {
    fn begin(stage: Stage, until_us: u64, cuts: Vec<(usize, usize)>, world: &mut World) -> Self {
        for &(one, other) in &cuts {
            world.cut(one, other);
            world.cut(other, one);
        }
        Self { stage, until_us, cuts }
    }
}

impl Companion {
    /// Replaces its disk, unless another member may have lost data too.
    fn lose_disk(self, absent: usize, world: &mut World) {
        if self.intact_at == Some(world.lost_disks)
            && world.survives_loss_beside(self.node, Some(absent))
        {
            world.coverage().count("state: disk lost beside an absent member");
            world.lose_disk(self.node);
            world.start_all([self.node]);
        }
    }
}

impl Actor for Absences {
    fn next_us(&self) -> Option<u64> {
        self.next_us
    }

    fn act(&mut self, world: &mut World) {
        self.next_us = Some(world.now_us() + STEP_US);
        if self.random.chance(if self.absent.is_empty() { 0.04 } else { 0.001 }) {
            self.begin(world);
        }
        for (node, absence) in std::mem::take(&mut self.absent) {
            let absence = self.advance(node, absence, world);
            self.absent.extend(absence.map(|it| (node, it)));
        }
    }

    fn stop(&mut self) {
        self.next_us = None;
    }
}
