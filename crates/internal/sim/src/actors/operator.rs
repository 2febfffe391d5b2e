//! An operator who inspects a cluster while clients use it, and finishes an upgrade after a migration.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{Command, Level, PeerRequest, Reply};

use super::Actor;
use crate::{
    CommandResult, Deadline, Random, Scenario, Settings, World, actors::swaps::Swaps,
    network::micros,
};

/// The deadline for every command of the operator.
const DEADLINE: Deadline = Deadline::after(Duration::from_secs(6));

pub(crate) struct Operator {
    random: Random,
    keys: u64,
    has_anti_entropy: bool,
    next_inspection_us: Option<u64>,
    /// `None` once a node has confirmed the upgrade, or if there is none.
    next_upgrade_us: Option<u64>,
    is_stopped: bool,
    open: BTreeMap<u64, Command>,
}

impl Actor for Operator {
    fn next_us(&self) -> Option<u64> {
        [self.next_inspection_us, self.next_upgrade_us]
            .into_iter()
            .flatten()
            .min()
            .filter(|_| !self.is_stopped)
    }

    fn act(&mut self, world: &mut World) {
        let now_us = world.now_us();
        let command = if self.next_upgrade_us.is_some_and(|at_us| at_us <= now_us) {
            self.next_upgrade_us = Some(now_us + self.random.within(100_000..=1_000_000));
            Command::FinishUpgrade
        } else {
            let pause = self.random.span(Duration::from_secs(2));
            self.next_inspection_us = Some(now_us + 1 + micros(pause));
            match self.random.below(3) {
                0 if self.has_anti_entropy => Command::CompareReplicas,
                1 => Command::CollectUsage,
                _ => {
                    let key = Swaps::key(self.random.below(self.keys));
                    Command::Replica(PeerRequest::Get { key, from_hints: false, known: None })
                }
            }
        };
        let node = self.random.index(world.nodes());
        self.open.insert(world.submit_with_deadline(node, command.clone(), DEADLINE), command);
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let Some(command) = self.open.remove(&result.request) else { return false };
        match (&command, &result.reply) {
            (Command::FinishUpgrade, Ok(Reply::Upgrade(Ok(Level::NEWEST)))) => {
                world.coverage().count("state: upgrade finished under faults");
                self.next_upgrade_us = None;
            }
            (Command::FinishUpgrade, Ok(Reply::Upgrade(Err(_))))
            | (Command::CompareReplicas, Ok(Reply::Comparing(_)))
            | (Command::CollectUsage, Ok(Reply::Done))
            | (Command::Replica(_), Ok(Reply::Replica(_)))
            | (_, Err(_)) => {}
            (_, Ok(reply)) => world.breaks(format!("[answers] {command:?} ends in {reply:?}")),
        }
        true
    }

    fn stop(&mut self) {
        self.is_stopped = true;
    }
}

impl Operator {
    pub(crate) fn new(scenario: &Scenario, settings: Settings) -> Self {
        let mut random = Random::stream(scenario.seed, "operator");
        Self {
            // Inspect only in some runs, because the extra anti-entropy exchanges would hide bugs in hints and read
            // repair.
            next_inspection_us: random.chance(0.2).then_some(500_000),
            next_upgrade_us: settings.migrates.then(|| random.within(100_000..=3_000_000)),

            is_stopped: false,
            keys: scenario.keys,
            has_anti_entropy: scenario.node.anti_entropy_interval.is_some(),
            open: BTreeMap::new(),
            random,
        }
    }
}
