//! Sets the clocks of a world.

use super::{Nemesis, Plan, ms};
use crate::{Fault, World};

/// The maximum clock offset in either direction. Only the faults that set a clock far off exceed it.
const MAX_OFFSET_US: i64 = 10_000_000;

impl Nemesis {
    pub(super) fn set_up_clock(&mut self, node: usize, world: &mut World) {
        let offset_us = crate::scenario::truncated(self.of(Fault::Offset) * 1e3);
        let drift_ppm = crate::scenario::truncated(self.of(Fault::Drift));
        if offset_us > 0 {
            let ahead_us = self.either_way(offset_us);
            world.set_clock_ahead(node, ahead_us);
            world.coverage().count(Fault::Offset.name());
        }
        if drift_ppm > 0 {
            let ppm = self.either_way(drift_ppm);
            world.drift_clock(node, ppm);
            world.coverage().count(Fault::Drift.name());
        }
        self.keep_clock_in_range(node, world);
    }

    /// Shifts the clocks of `nodes` by one common amount, between a minute and a year, and schedules their correction a
    /// few seconds later.
    pub(super) fn set_far_off(&mut self, nodes: &[usize], world: &mut World) {
        const MINUTE_US: f64 = 60e6;
        const YEAR_MINUTES: f64 = 365.0 * 24.0 * 60.0;
        let by_us =
            crate::scenario::truncated(MINUTE_US * YEAR_MINUTES.powf(self.clocks.fraction()));
        let by_us = if self.clocks.chance(0.7) { by_us } else { -by_us };
        let wait = self.clocks.between(ms(500), ms(15_000));
        let at_once = self.clocks.chance(0.5);
        for &node in nodes {
            // Shifting a clock that is already far off would leave it 10 s off permanently, which is too inaccurate for
            // the TTL checks.
            if self.of(Fault::Expiry) > 0.0 && world.clock_ahead_us(node).abs() > MAX_OFFSET_US {
                continue;
            }
            let ahead_us = world.clock_ahead_us(node).clamp(-MAX_OFFSET_US, MAX_OFFSET_US);
            world.set_clock_ahead(node, ahead_us + by_us);
            let later = if at_once { ms(0) } else { self.clocks.between(ms(0), ms(10_000)) };
            self.plan_in(wait + later, Plan::SetRight { node, ahead_us }, world);
            if self.clocks.chance(0.3) {
                self.plan_in(wait + later, Plan::CrashAgain { node, times: 0 }, world);
            }
        }
    }

    pub(super) fn keep_clock_in_range(&mut self, node: usize, world: &mut World) {
        let ahead_us = world.clock_ahead_us(node).clamp(-MAX_OFFSET_US, MAX_OFFSET_US);
        if ahead_us != world.clock_ahead_us(node) {
            world.set_clock_ahead(node, ahead_us);
        }
        self.max_ahead_us = self.max_ahead_us.max(ahead_us);
        // Count offsets within 0.1 s of the limit, because few clocks reach it exactly.
        const NEARLY_US: i64 = MAX_OFFSET_US - 100_000;
        if ahead_us >= NEARLY_US {
            world.coverage().count("state: clock 10 s ahead");
        } else if ahead_us <= -NEARLY_US {
            world.coverage().count("state: clock 10 s behind");
        }
    }

    pub(super) fn either_way(&mut self, most: i64) -> i64 {
        let width = most.unsigned_abs() * 2 + 1;
        self.clocks.below(width).cast_signed() - most
    }
}
