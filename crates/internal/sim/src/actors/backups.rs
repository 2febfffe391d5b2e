//! An operator who backs up nodes at random times.

use std::{collections::BTreeMap, time::Duration};

use super::Actor;
use crate::{Loss, Random, Scenario, Settings, World, network::micros, world::backups::Backup};

const MEAN_INTERVAL: Duration = Duration::from_millis(330);

pub(crate) struct Backups {
    random: Random,
    next_us: Option<u64>,
    latest: BTreeMap<usize, Backup>,
}

impl Backups {
    pub(crate) fn new(scenario: &Scenario, settings: Settings) -> Self {
        let mut random = Random::stream(scenario.seed, "backups");
        // In the other runs, all backups are taken at the end.
        let next_us = (settings.restores_cluster && random.chance(0.75)).then_some(0);
        Self { random, next_us, latest: BTreeMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    /// Returns the latest backup of each machine, and backs up those that have none.
    pub(crate) fn complete(&mut self, world: &mut World) -> Vec<Backup> {
        let nodes = 0..world.nodes();
        let latest = |node| {
            self.latest.remove(&node).unwrap_or_else(|| {
                // A restart ends any disk fault.
                world.end(node, Loss::Process);
                world.start_all([node]);
                world.back_up(node).expect("the disk works")
            })
        };
        nodes.map(latest).collect()
    }
}

impl Actor for Backups {
    fn next_us(&self) -> Option<u64> {
        self.next_us
    }

    fn act(&mut self, world: &mut World) {
        self.next_us = Some(world.now_us() + 1 + micros(self.random.span(MEAN_INTERVAL)));
        let node = self.random.index(world.nodes());
        if world.counts(node) {
            self.latest.extend(world.back_up(node).map(|backup| (node, backup)));
        }
    }

    fn stop(&mut self) {
        self.next_us = None;
    }
}
