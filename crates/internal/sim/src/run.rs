//! Runs one scenario, from its first event to the checks at its end.

mod collections;
mod forced;
mod history;
mod layouts;
pub(crate) mod losses;
mod recovery;
mod restore;
mod setup;
mod transactions;
mod verdict;

use std::rc::Rc;
use std::time::Duration;

use quorate_planted::Armed;

use crate::{
    Coverage, Random, Scenario, Settings, Told, World, actors::Actors, expiries::ClockHistory,
    network::micros,
};

/// The result of a run.
#[derive(Debug)]
pub struct RunReport {
    /// The scenario.
    pub scenario: Scenario,
    /// The hash of all events. It depends only on the scenario and the settings.
    pub hash: u64,
    /// The number of events.
    pub events: u64,
    /// How much virtual time passed.
    pub took: Duration,
    /// How many requests succeeded and failed.
    pub told: Told,
    /// The faults and rare states that occurred.
    pub coverage: Coverage,
    /// The guarantees that were violated.
    pub violations: Vec<String>,
    /// For each key with a violation: its history, and each node's final record.
    pub tables: Vec<String>,
    /// The log, if it was asked for.
    pub log: Vec<String>,
}

impl RunReport {
    /// Whether there are no violations.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }
}

/// Clients stop after this much virtual time, even if operations are left.
const LONGEST: Duration = Duration::from_mins(3);
/// The limit for runs whose layout changes, in which the audit makes virtual time expensive.
const LONGEST_WITH_CHANGES: Duration = Duration::from_secs(12);

/// Runs a scenario with the default [`Settings`]; see [`run_with`].
#[must_use]
pub fn run(scenario: &Scenario, with_log: bool) -> RunReport {
    run_with(scenario, Settings::default(), with_log)
}

/// Runs a scenario: clients under faults, then recovery without faults, then the checkers.
#[must_use]
pub fn run_with(scenario: &Scenario, settings: Settings, with_log: bool) -> RunReport {
    Run::new(scenario, settings, with_log).complete().0
}

/// A run in progress.
pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    settings: Settings,
    pub(crate) world: World,
    pub(crate) actors: Actors,
    /// The time at which all replicas were found to have converged.
    settled_us: Option<u64>,
    /// The history of the clocks while clients were sending requests.
    clocks: ClockHistory,
    /// The injection sites for rare behavior, which stay enabled until the faults end.
    armed: Option<Rc<Armed>>,
}

impl Run {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, with_log: bool) -> Self {
        let seed = Random::stream(scenario.seed, "visits").number();
        let armed = Some(crate::sites::arm(scenario.sites.iter().copied(), seed));
        let world = setup::world(scenario, settings, with_log);
        Self { armed, ..Self::in_world(world, scenario.clone(), settings) }
    }

    /// A run in a world that the caller has set up.
    pub(crate) fn in_world(mut world: World, scenario: Scenario, settings: Settings) -> Self {
        let actors = Actors::new(&scenario, settings, &mut world);
        let clocks = ClockHistory::default();
        Self { scenario, settings, world, actors, settled_us: None, clocks, armed: None }
    }

    /// Runs all phases, and returns the report and the final state of the world.
    pub(crate) fn complete(mut self) -> (RunReport, World) {
        self.run_with_faults();
        match self.settings.layout_changes {
            None => self.recover(),
            Some(_) if self.settings.loses_majority => self.recover_by_force(),
            Some(_) => self.recover_layout(),
        }
        self.finish_history();
        if self.settings.restores_cluster {
            self.restore();
        }
        if self.settings.loses_owners {
            self.lose_owners();
        }
        let Settings { restores_cluster, loses_majority, loses_owners, .. } = self.settings;
        if restores_cluster || loses_majority || loses_owners {
            // Keys have gone back in time, so their histories cannot be checked.
            return self.report(Vec::new(), Vec::new());
        }
        self.judge()
    }

    /// Runs the clients while faults come and go, and then stops all actors.
    pub(crate) fn run_with_faults(&mut self) {
        let end = match self.settings.layout_changes {
            None => LONGEST,
            Some(_) => self.world.now() + LONGEST_WITH_CHANGES,
        };
        while !self.actors.are_over()
            && self.world.now() < end + self.actors.nemesis.skipped
            && self.step(u64::MAX)
        {}
        self.actors.all().for_each(|actor| actor.stop());
    }

    /// Lets virtual time pass.
    pub(crate) fn run_for(&mut self, span: Duration) {
        let end_us = self.world.now_us() + micros(span);
        self.deliver_results();
        while self.step(end_us) {}
        self.world.run_until_us(end_us);
    }

    /// Runs the next actor or event that is due by `end_us`. Returns whether there was one.
    fn step(&mut self, end_us: u64) -> bool {
        let event_us = self.world.next_us().filter(|at_us| *at_us <= end_us);
        let due = self.actors.all().filter_map(|actor| Some((actor.next_us()?, actor)));
        match due.min_by_key(|(at_us, _)| *at_us) {
            Some((at_us, actor)) if at_us <= event_us.unwrap_or(end_us) => {
                self.world.run_until_us(at_us);
                actor.act(&mut self.world);
            }
            _ if event_us.is_some() => self.world.step(),
            _ => return false,
        }
        self.deliver_results();
        true
    }

    pub(crate) fn deliver_results(&mut self) {
        for result in self.world.take_results() {
            self.actors.all().any(|actor| actor.take_result(&result, &mut self.world));
        }
    }

    /// Disables all injection sites for rare behavior and the faults of reads, and adds the sites' hit counts to the coverage.
    pub(crate) fn disarm(&mut self) {
        self.world.set_read_faults(false);
        for (site, times) in self.armed.take().map(|armed| armed.fired()).unwrap_or_default() {
            self.world.coverage().add(site.name(), times);
        }
    }
}
