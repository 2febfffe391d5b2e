//! The end of a run whose layout changes: the faults end, the last change must finish, and the replicas must converge.

use std::time::Duration;

use super::Run;
use crate::{
    Random,
    actors::{audit, swaps::Swaps},
};

/// How long a cluster may take to converge after the last fault.
const MAX_SETTLING: Duration = Duration::from_secs(120);
/// By this time after the last change, nodes have begun to remove the records that they no longer own.
const UNTIL_CLEANUP: Duration = Duration::from_secs(7);
const CHECK_EVERY: Duration = Duration::from_millis(100);

impl Run {
    /// Ends all faults. Nodes are not restarted, because that could free a change that is stuck.
    pub(super) fn recover_layout(&mut self) {
        self.world.remark(|| "all faults end".to_owned());
        self.disarm();
        let machines: Vec<usize> = (0..self.world.nodes()).collect();
        self.actors.nemesis.heal_core(&mut self.world, &machines);
        self.run_for(self.world.until_delays_end());
        self.actors.workload.cancel_polls(&mut self.world);
        self.settle();
        self.check_unblocked();
        if self.settings.has_small_limits {
            self.run_for(UNTIL_CLEANUP);
        }
        self.settle();
    }

    /// Waits until no request is open, no change is in progress, and all replicas are equal.
    pub(crate) fn settle(&mut self) {
        let until = self.world.now() + MAX_SETTLING;
        while self.world.broken().is_empty() {
            if self.scenario.rots() {
                (0..self.world.nodes()).for_each(|node| self.world.scrub(node));
            }
            let unsettled = match self.actors.are_answered() {
                true => audit::unsettled(&self.world),
                false => Some("[answers] a request is never answered".to_owned()),
            };
            match unsettled {
                Some(why) if self.world.now() >= until => self.world.breaks(why),
                Some(_) => self.run_for(CHECK_EVERY),
                None => {
                    audit::check_settled(&mut self.world);
                    break;
                }
            }
        }
        self.clocks = self.world.clock_history();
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
        let (failed, until) = (self.actors.workload.told.failed, self.world.now() + MAX_SETTLING);
        for key in (0..self.scenario.keys).map(Swaps::key) {
            let node = *random.pick(&self.world.members());
            match is_write {
                true => self.actors.workload.write_atomically(node, key, true, &mut self.world),
                false => self.actors.workload.read_atomically(node, key, &mut self.world),
            }
            while !self.actors.are_answered() && self.world.now() < until {
                self.run_for(CHECK_EVERY);
            }
        }
        self.actors.are_answered() && self.actors.workload.told.failed == failed
    }
}
