//! The end of a run whose layout changes: the faults end, the last change must finish, and the replicas must converge.

use std::time::Duration;

use super::Run;
use crate::{
    Random, Scenario, Settings,
    actors::{Actors, audit, swaps::Swaps},
};

/// How long a cluster may take to converge after the last fault.
const MAX_SETTLING: Duration = Duration::from_mins(2);
/// By this time after the last change, nodes have begun to remove the records that they no longer own.
const UNTIL_CLEANUP: Duration = Duration::from_secs(7);
const CHECK_EVERY: Duration = Duration::from_millis(100);

impl Run {
    /// Ends all faults. Nodes are not restarted, because that could free a change that is stuck.
    pub(super) fn end_faults(&mut self) {
        self.world.remark(|| "all faults end".to_owned());
        self.disarm();
        let machines: Vec<usize> = (0..self.world.nodes()).collect();
        self.actors.nemesis.heal_core(&mut self.world, &machines);
        self.run_for(self.world.until_delays_end());
        self.actors.workload.cancel_polls(&mut self.world);
    }

    /// Runs new actors and faults in a cluster that has recovered from a disaster.
    pub(super) fn run_again(&mut self) {
        let scenario = Scenario { seed: !self.scenario.seed, ..self.scenario.clone() };
        let settings = Settings { restores_cluster: false, ..self.settings };
        *self.world.network() = scenario.world().network;
        self.actors = Actors::new(&scenario, settings, &mut self.world);
        self.run_with_faults();
        self.recover_layout();
    }

    /// Ends all faults, and checks that the cluster converges and serves requests.
    pub(super) fn recover_layout(&mut self) {
        self.end_faults();
        self.settle();
        self.check_unblocked();
        self.finish_transactions();
        if self.settings.has_small_limits {
            self.run_for(UNTIL_CLEANUP);
        }
        self.settle();
    }

    /// Waits until no request is open, no change is in progress, and all replicas are equal.
    pub(crate) fn settle(&mut self) {
        self.wait_for(|run| run.open_request().or_else(|| audit::unsettled(&run.world)));
        if self.world.broken().is_empty() {
            audit::check_settled(&mut self.world);
        }
        self.clocks = self.world.clock_history();
    }

    pub(super) fn open_request(&self) -> Option<String> {
        (!self.actors.are_answered()).then(|| "[answers] a request is never answered".to_owned())
    }

    /// Waits until `pending` returns `None`. If that takes too long, what it returns is a violation.
    pub(super) fn wait_for(&mut self, pending: impl Fn(&Self) -> Option<String>) {
        let until = self.world.now() + MAX_SETTLING;
        while self.world.broken().is_empty() {
            if self.scenario.rots() {
                (0..self.world.nodes()).for_each(|node| self.world.scrub(node));
            }
            match pending(self) {
                Some(why) if self.world.now() >= until => self.world.breaks(why),
                Some(_) => self.run_for(CHECK_EVERY),
                None => break,
            }
        }
    }

    /// Checks that no leftover promise blocks reads or writes.
    fn check_unblocked(&mut self) {
        let mut random = Random::stream(self.scenario.seed, "last requests");
        for is_write in [false, true] {
            // The first attempt may conflict with an owner that writes the key back to resolve an earlier promise.
            if self.world.broken().is_empty()
                && !(0..2).any(|_| self.are_served(is_write, &mut random))
            {
                self.world
                    .breaks("[unblocked] atomic requests fail after the last fault".to_owned());
            }
        }
    }

    /// Sends an atomic read, or a conditional write, for each key that such requests use. Returns whether all succeed. They are
    /// sent one at a time, because a node with small limits may admit one request and have no room to queue another.
    fn are_served(&mut self, is_write: bool, random: &mut Random) -> bool {
        let failed = self.actors.workload.told.failed;
        let until = self.world.now() + MAX_SETTLING;
        for key in (0..self.scenario.keys).map(Swaps::key) {
            let node = *random.pick(&self.world.members());
            if is_write {
                self.actors.workload.write_atomically(node, key, true, &mut self.world)
            } else {
                self.actors.workload.read_atomically(node, key, &mut self.world)
            }
            while !self.actors.are_answered() && self.world.now() < until {
                self.run_for(CHECK_EVERY);
            }
        }
        self.actors.are_answered() && self.actors.workload.told.failed == failed
    }
}
