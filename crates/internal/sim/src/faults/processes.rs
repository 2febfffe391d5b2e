//! Ends processes and starts them again.

use std::time::Duration;

use quorate_node::NodeOptions;
use quorate_storage::fault::{self, Crash, FaultKind};

use super::{Nemesis, Plan, ms};
use crate::{Fault, FileOptions, Loss, World, name};

impl Nemesis {
    pub(super) fn any_loss(&mut self) -> Loss {
        if self.random.chance(0.5) { Loss::Process } else { self.power_loss() }
    }

    pub(super) fn power_loss(&mut self) -> Loss {
        if self.lax { Loss::Process } else { Loss::Power(self.crash()) }
    }

    pub(super) fn crash(&mut self) -> Crash {
        match self.random.below(6) {
            0 => Crash::Nothing,
            1 => Crash::Everything,
            2 => Crash::Prefix(self.random.below(6)),
            _ => Crash::Random(self.random.number()),
        }
    }

    pub(super) fn down(&mut self, node: usize, loss: Loss, world: &mut World) {
        world.end(node, loss);
        self.plan_restart(node, world);
    }

    /// Takes a node down for days. The others serve requests for a few seconds at the start, in the middle and at the end.
    pub(super) fn begin_long_outage(&mut self, node: usize, world: &mut World) {
        const DAY: Duration = Duration::from_hours(24);
        const BUSY: Duration = Duration::from_secs(4);
        self.broken_down.insert(node);
        world.end(node, self.any_loss());
        let span = DAY.mul_f64(self.of(Fault::LongOutage) / 2.0);
        self.plan_in(BUSY, Plan::SkipTime { span }, world);
        self.plan_in(2 * BUSY, Plan::SkipTime { span }, world);
        self.plan_in(3 * BUSY, Plan::Return { node }, world);
    }

    pub(super) fn plan_restart(&mut self, node: usize, world: &World) {
        let longest = *self.random.pick(&[100, 1_000, 6_000]);
        let wait = self.random.between(ms(20), ms(longest));
        self.plan_in(wait, Plan::Start { node }, world);
    }

    pub(super) fn start(&mut self, node: usize, world: &mut World) {
        if world.is_running(node) || self.broken_down.contains(&node) {
            return;
        }
        let in_recovery = self.of(Fault::CrashInRecovery);
        let back = self.of(Fault::BackOverRestart);
        if self.clocks.chance(back) {
            let back_us = -self.either_way(8_000_000).abs();
            world.step_clock(node, back_us);
            self.keep_clock_in_range(node, world);
            world.coverage().count(Fault::BackOverRestart.name());
        }
        if self.random.chance(self.of(Fault::OtherOptions)) {
            let (files, options) = self.other_options();
            world.reconfigure(node, files, options);
            world.coverage().count(Fault::OtherOptions.name());
        }
        if world.files(node).contents("/data/meta".as_ref()).is_ok() {
            world.coverage().count("state: restart");
        }
        let error_at_start = self.random.chance(self.of(Fault::StartError));
        let started = if !self.lax && self.random.chance(in_recovery) {
            let operations = self.random.below(60);
            let crash = self.crash();
            world.start_with_power_failing(node, operations, crash).map(|failed| !failed)
        } else {
            if error_at_start {
                let files = world.files(node);
                let at = files.operations() + self.random.below(60);
                let kind = FaultKind::Io;
                let seed = self.random.number();
                let sticky = self.random.chance(0.3);
                files.set_fault(Some(fault::Fault { at, kind, sticky, seed }));
                world.coverage().count(Fault::StartError.name());
            }
            world.start(node).map(|()| true)
        };
        let failing = self.failing.remove(&node);
        match started {
            Ok(true) => world.files(node).set_fault(None),
            Ok(false) => {
                world.coverage().count(Fault::CrashInRecovery.name());
                self.plan_restart(node, world);
            }
            Err(error) => {
                world.remark(|| format!("{} cannot start: {error}", name(node)));
                world.coverage().count("state: start failed");
                if !(error_at_start || self.full.contains(&node) || failing) {
                    world.breaks(format!("{} cannot start: {error}", name(node)));
                }
                world.files(node).set_fault(None);
                self.plan_restart(node, world);
            }
        }
    }

    pub(super) fn keep_house(&mut self, node: usize, world: &mut World) {
        if world.is_poisoned(node) {
            world.coverage().count("state: log failed");
            let loss = if self.random.chance(0.7) { Loss::Process } else { self.power_loss() };
            self.down(node, loss, world);
        } else {
            let snapshot = self.random.chance(0.02);
            world.keep_house(node, snapshot);
            world.check_ready(node);
        }
        let wait = self.random.between(ms(300), ms(1_500));
        self.plan_in(wait, Plan::KeepHouse { node }, world);
    }

    /// Draws different options for one node. Cluster-wide settings and the sync policy do not change.
    pub(super) fn other_options(&mut self) -> (FileOptions, NodeOptions) {
        let random = &mut self.random;
        let least = self.files.max_payload_bytes.next_multiple_of(16 << 10);
        let files = FileOptions {
            segment_bytes: least + *random.pick(&[32 << 10, 64 << 10, 256 << 10]),
            snapshot_after_bytes: *random.pick(&[4 << 10, 32 << 10, 256 << 10]),
            ..self.files
        };
        let options = NodeOptions {
            hint_ttl: Duration::from_secs(*random.pick(&[0, 2, 10_800])),
            hint_max_bytes: *random.pick(&[1 << 12, 1 << 20, 1 << 30]),
            anti_entropy_max_per_tick: *random.pick(&[20, 200]),
            ..self.options.clone()
        };
        (files, options)
    }
}
