//! Decides which nodes cannot reach which.

use quorate_hints::HandoffState;
use quorate_node::Node;

use super::{Nemesis, Plan, ms};
use crate::{Fault, World, name};

impl Nemesis {
    pub(super) fn part(&mut self, cuts: Vec<(usize, usize)>, world: &mut World) {
        for &(from, to) in &cuts {
            world.cut(from, to);
        }
        count_handoff(&cuts, world);
        if self.random.chance(self.of(Fault::Lasting)) {
            return world.coverage().count(Fault::Lasting.name());
        }
        let span = self.random.span(ms(3_000)).clamp(ms(100), ms(30_000));
        self.plan_in(span, Plan::Join(cuts), world);
    }

    pub(super) fn hold_up_recovery(&mut self, node: usize, world: &mut World) {
        let chance = self.of(Fault::LongRecovery);
        if chance > 0.0 && self.random.chance(chance) {
            let mut others: Vec<usize> = (0..world.nodes()).filter(|&it| it != node).collect();
            if self.random.chance(0.5) {
                others = vec![*self.random.pick(&others)];
            }
            let cuts = others.iter().flat_map(|&other| [(node, other), (other, node)]);
            let cuts: Vec<(usize, usize)> = cuts.collect();
            cuts.iter().for_each(|&(from, to)| world.cut(from, to));
            let span = self.random.between(ms(1_000), ms(10_000));
            self.plan_in(span, Plan::Join(cuts), world);
            world.coverage().count(Fault::LongRecovery.name());
        }
    }

    /// Blocks the messages of several nodes, one node after the other, and releases them in a different order.
    pub(super) fn swizzle(&mut self, world: &World) {
        let mut chosen: Vec<usize> = (0..world.nodes()).collect();
        self.random.shuffle(&mut chosen);
        chosen.truncate(2 + self.random.index(world.nodes() - 1));
        let mut places: Vec<usize> = (0..chosen.len()).collect();
        self.random.shuffle(&mut places);
        let pace = self.random.between(ms(20), ms(800));
        let times = |count: usize| pace * u32::try_from(count).expect("a few nodes");
        for (place, (&node, &freed)) in chosen.iter().zip(&places).enumerate() {
            let from = times(place);
            let to = times(chosen.len() + freed);
            self.plan_in(from, Plan::Clog { node, span: to - from }, world);
        }
    }

    /// Chooses at random, for each peer, whether the messages from `node` to it are lost, delayed or delivered
    /// normally.
    pub(super) fn ragged(&mut self, node: usize, world: &mut World) {
        let mut cuts = Vec::new();
        for other in (0..world.nodes()).filter(|&other| other != node) {
            match self.random.below(3) {
                0 => cuts.push((node, other)),
                1 => {
                    let span = self.random.between(ms(1_000), ms(10_000));
                    world.hold_up(node, other, span);
                }
                _ => {}
            }
        }
        self.part(cuts, world);
    }

    pub(super) fn halves(&mut self, nodes: usize) -> (Vec<usize>, Vec<usize>) {
        let mut all: Vec<usize> = (0..nodes).collect();
        self.random.shuffle(&mut all);
        let there = all.split_off(1 + self.random.index(nodes - 1));
        (all, there)
    }
}

/// Counts the one-way partitions between two nodes of which one is delivering hints to the other.
pub(super) fn count_handoff(cuts: &[(usize, usize)], world: &mut World) {
    let delivers = |world: &World, holder: usize, target: usize| {
        let state = |node: &Node| {
            let mut targets = node.hints().targets(0);
            targets.find(|it| it.target == name(target)).map(|it| it.state)
        };
        world.node(holder).and_then(state) == Some(HandoffState::Delivering)
    };
    for &(from, to) in cuts.iter().filter(|&&(from, to)| !cuts.contains(&(to, from))) {
        if delivers(world, from, to) || delivers(world, to, from) {
            world.coverage().count("state: one-way partition during handoff");
        }
    }
}

pub(super) fn between(here: &[usize], there: &[usize]) -> Vec<(usize, usize)> {
    here.iter().flat_map(|&a| there.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
}
