//! Reads that miss the page cache. As on a server's threads, they run and complete late, and in any order.

use std::time::Duration;

use quorate_local::DiskRead;
use quorate_node::{Input, StoreOp, StoreResult};

use super::{World, agenda::Happening};
use crate::{Random, network::micros, process::Process};

/// The mean duration of a step of a read: waiting for a thread, or waiting for the device.
const USUAL_TIME: Duration = Duration::from_millis(2);

/// The mean duration of a step that stalls. A purge round or a layout change can complete meanwhile.
const STALL_TIME: Duration = Duration::from_secs(1);

/// The cache misses of one run.
pub(super) struct LateReads {
    random: Random,
    /// The chance that a read misses the cache.
    miss: f64,
    /// The chance that a step of a read stalls, and that a read is rejected because too many are waiting.
    trouble: f64,
}

impl LateReads {
    fn delay_us(&mut self) -> u64 {
        let mean = if self.random.chance(self.trouble) { STALL_TIME } else { USUAL_TIME };
        micros(self.random.span(mean).min(5 * STALL_TIME))
    }
}

impl World {
    /// Makes reads miss the page cache from now on.
    pub(crate) fn delay_reads(&mut self) {
        let mut random = Random::stream(self.options.seed, "late reads");
        let miss = *random.pick(&[0.1, 0.5, 1.0]);
        self.late_reads = Some(LateReads { random, miss, trouble: 0.0 });
    }

    /// Sets whether [late reads](Self::delay_reads) may also stall or be rejected, which can make requests fail.
    pub(crate) fn set_read_faults(&mut self, are_on: bool) {
        if let Some(late) = &mut self.late_reads {
            late.trouble = if are_on { *late.random.pick(&[0.0, 0.005, 0.03]) } else { 0.0 };
        }
    }

    /// Executes an operation, unless it is a read that misses the cache.
    pub(super) fn execute_cached(
        &mut self,
        process: &Process,
        id: u64,
        op: StoreOp,
    ) -> Result<Option<StoreResult>, Box<DiskRead>> {
        let data_dir = &process.data_dir;
        let Some(late) = &mut self.late_reads else { return Ok(data_dir.execute(id, op)) };
        match DiskRead::forced(data_dir, &op).filter(|_| late.random.chance(late.miss)) {
            Some(read) => Err(Box::new(read)),
            None => data_dir.try_execute(id, &op),
        }
    }

    /// Schedules a read. Returns its result if it is rejected.
    pub(super) fn queue_read(
        &mut self,
        node: usize,
        id: u64,
        read: Box<DiskRead>,
    ) -> Option<StoreResult> {
        if self.late_reads.as_mut().is_some_and(|late| late.random.chance(late.trouble)) {
            self.coverage.count("fault: read rejected by a full queue");
            self.note_node_fault(node, self.now_us);
            return Some(read.overloaded());
        }
        let life = self.machines[node].life;
        self.plan_read_step(node, Happening::RunRead { node, life, id, read });
        None
    }

    pub(super) fn run_read(&mut self, node: usize, life: u64, id: u64, read: Box<DiskRead>) {
        let Some(process) = self.process_of(node, life) else { return };
        let result = Box::new(read.run(&process.data_dir));
        self.plan_read_step(node, Happening::FinishRead { node, life, id, read, result });
    }

    pub(super) fn finish_read(
        &mut self,
        node: usize,
        life: u64,
        id: u64,
        read: DiskRead,
        result: StoreResult,
    ) {
        let Some(process) = self.process_of(node, life) else { return };
        let finished = read.finish(&process.data_dir, result);
        let result = finished.map_or_else(|again| self.queue_read(node, id, Box::new(again)), Some);
        if let Some(result) = result {
            self.coverage.count("state: read completed late");
            self.input(node, Input::Stored { id, result });
        }
    }

    fn plan_read_step(&mut self, node: usize, step: Happening) {
        let delay_us = self.late_reads.as_mut().map_or(0, LateReads::delay_us);
        let at_us = self.now_us + delay_us;
        if self.is_late(at_us) {
            self.note_node_fault(node, at_us);
        }
        self.plan(at_us, step);
    }

    /// The process of a node, unless it has ended since `life`.
    fn process_of(&self, node: usize, life: u64) -> Option<&Process> {
        let machine = &self.machines[node];
        machine.process.as_deref().filter(|_| machine.life == life)
    }
}
