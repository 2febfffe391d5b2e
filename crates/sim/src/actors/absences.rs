//! Takes members away for seconds at a time, and asks the others to suspend them.

use std::collections::BTreeMap;

use quorate_node::Command;

use super::Actor;
use crate::{Loss, Random, Scenario, World, name};

const STEP_US: u64 = 100_000;

pub(super) struct Absences {
    random: Random,
    next_us: Option<u64>,
    /// When each absent member returns. Other faults may bring it back earlier.
    absent: BTreeMap<usize, u64>,
}

impl Absences {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            random: Random::stream(scenario.seed, "absences"),
            next_us: Some(0),
            absent: BTreeMap::new(),
        }
    }

    /// Stops a member, or cuts it off so that it keeps serving its clients.
    fn take_away(&mut self, world: &mut World) {
        let node = *self.random.pick(&world.members());
        self.absent.insert(node, world.now_us() + self.random.within(500_000..=6_000_000));
        if self.random.chance(0.6) {
            return world.end(node, Loss::Process);
        }
        for other in (0..world.nodes()).filter(|other| *other != node) {
            world.cut(node, other);
            world.cut(other, node);
        }
    }
}

impl Actor for Absences {
    fn next_us(&self) -> Option<u64> {
        self.next_us
    }

    fn act(&mut self, world: &mut World) {
        self.next_us = Some(world.now_us() + STEP_US);
        if self.random.chance(if self.absent.is_empty() { 0.15 } else { 0.005 }) {
            self.take_away(world);
        }
        for (node, back_us) in self.absent.clone() {
            if world.now_us() < back_us {
                if self.random.chance(0.4) {
                    // Many are rejected.
                    let _ = world.execute_now(
                        self.random.index(world.nodes()),
                        Command::Suspend(name(node)),
                    );
                }
                continue;
            }
            for other in 0..world.nodes() {
                world.join(node, other);
                world.join(other, node);
            }
            if world.start(node).is_ok() {
                self.absent.remove(&node);
            }
        }
    }

    fn stop(&mut self) {
        self.next_us = None;
    }
}
