//! An operator who inspects a cluster, and finishes its upgrade, while clients use it.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{Command, Level, PeerRequest, Reply};

use super::Actor;
use crate::{
    CommandResult, Deadline, Random, Scenario, Settings, World, actors::swaps::Swaps, name,
    network::micros,
};

/// The deadline for every command of the operator.
const DEADLINE: Deadline = Deadline::after(Duration::from_secs(6));

/// How long after the last fault the nodes may take to agree on their level.
const LEVEL_WITHIN: Duration = Duration::from_secs(10);

pub(crate) struct Operator {
    random: Random,
    settings: Settings,
    keys: u64,
    loses_disks: bool,
    has_anti_entropy: bool,
    next_inspection_us: Option<u64>,
    /// `None` once a node has confirmed the upgrade, or if there is none.
    next_upgrade_us: Option<u64>,
    has_requested_upgrade: bool,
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
            if !std::mem::replace(&mut self.has_requested_upgrade, true) {
                self.check_not_upgraded(world);
            }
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
            next_upgrade_us: settings.finishes_upgrade.then(|| random.within(100_000..=3_000_000)),
            has_requested_upgrade: false,
            is_stopped: false,
            keys: scenario.keys,
            loses_disks: scenario.loses_disks(),
            has_anti_entropy: scenario.node.anti_entropy_interval.is_some(),
            open: BTreeMap::new(),
            settings,
            random,
        }
    }

    /// Checks that all nodes are at the expected level once all faults have ended. Finishes the upgrade first if it is
    /// still pending.
    pub(crate) fn check_level(&mut self, world: &mut World) {
        if self.settings.level < Level::NEWEST && !self.settings.finishes_upgrade {
            return self.check_not_upgraded(world);
        }
        let until = world.now() + LEVEL_WITHIN;
        while world.broken().is_empty() {
            let Some((node, level)) = levels(world).find(|(_, level)| *level < Level::NEWEST)
            else {
                return;
            };
            if world.now() >= until {
                return world.breaks(format!("[level] {} stays at level {level}", name(node)));
            }
            if self.next_upgrade_us.is_some() {
                self.open
                    .insert(world.submit(node, Command::FinishUpgrade), Command::FinishUpgrade);
            }
            world.run_for(Duration::from_millis(500));
        }
    }

    /// Checks that no node has raised its level by itself: until an operator finishes the upgrade, a rollback must be
    /// possible.
    fn check_not_upgraded(&self, world: &mut World) {
        // Skip runs that lose disks: a cluster whose data directories were all replaced is new, and starts at the
        // newest level.
        let is_raised = |(_, level): &(usize, Level)| *level > self.settings.level;
        let raised = levels(world).find(is_raised).filter(|_| !self.loses_disks);
        if let Some((node, level)) = raised {
            world.breaks(format!("[level] {} rises to level {level} by itself", name(node)));
        }
    }
}

/// The levels of the running nodes.
fn levels(world: &World) -> impl Iterator<Item = (usize, Level)> {
    (0..world.nodes()).filter_map(|node| Some((node, world.node(node)?.level())))
}
