//! Disks that hang, or that other programs fill up to the reserve, while their nodes keep running.

use super::{Nemesis, Plan, ms};
use crate::World;

/// With a reserve of 64 MiB, a disk with this much free space is low, full, exhausted, or closed to all large records.
const FREE_MIB: [u64; 6] = [80, 56, 56, 56, 44, 30];
const AMPLE_BYTES: u64 = 1 << 29;

impl Nemesis {
    pub(super) fn plan_sick_disk(&mut self, world: &World) {
        let wait = self.random.span(ms(3_000));
        self.plan_in(wait, Plan::SickDisk, world);
    }

    pub(super) fn make_disk_sick(&mut self, world: &mut World) {
        let node = self.random.index(world.nodes());
        let span = self.random.between(ms(200), ms(8_000));
        if self.random.chance(0.5) {
            world.hang_disk(node, span);
            world.coverage().count("fault: disk hangs");
        } else {
            world.report_free_bytes(node, *self.random.pick(&FREE_MIB) << 20);
            self.plan_in(span, Plan::FreeSpace { node }, world);
            world.coverage().count("fault: disk short of space");
        }
        self.plan_sick_disk(world);
    }
}

pub(super) fn free_space(node: usize, world: &mut World) {
    world.report_free_bytes(node, AMPLE_BYTES);
}
