//! The faults that can be injected into a world.

use std::path::Path;
use std::time::Duration;

use quorate_node::{Activity, Input, MAX_BUCKETS, MAX_CELLS, Node, NodeOptions};
use quorate_storage::{
    ReadError, Step, SyncPolicy,
    fault::{Crash, FaultFs},
};

use super::{World, agenda::Happening, name};
use crate::{FileOptions, Loss, network::micros, process::Which};

/// The disk size from which nodes compute their free space.
const DISK_BYTES: u64 = 1 << 30;
/// The number and the size of the compaction steps in one maintenance run.
const COMPACTION_STEPS: usize = 8;
const COMPACTION_BYTES: u64 = 16 << 10;
/// The size of one scrubbing step.
const SCRUB_BYTES: u64 = 32 << 10;
/// The maximum number of damaged records in one report to a node.
const DAMAGED_TOKENS: usize = 1024;
/// The number of token bits within half a bucket.
const HALF_BITS: u32 = u64::MAX.count_ones() - 1 - MAX_BUCKETS.ilog2();

impl World {
    /// Repairs all disks, restores normal speed, and cancels scheduled crashes.
    pub fn mend_machines(&mut self) {
        self.options.slow_turn = 0.0;
        for machine in &mut self.machines {
            machine.ends_after_actions = None;
            machine.power_fails_after_operations = None;
            machine.slowness = 1;
            machine.disk_hung_until_us = 0;
            // A node that is not running is not paused.
            if machine.process.is_none() {
                machine.paused_until_us = 0;
            }
            machine.fs.set_fault(None);
            machine.fs.set_capacity(None);
        }
    }

    /// Drops all messages from one node to another, in this direction only. Each cut needs its own [`join`](Self::join).
    pub fn cut(&mut self, from: usize, to: usize) {
        self.remark(|| format!("cut: {} cannot reach {}", name(from), name(to)));
        self.network.wall_up(from, to);
    }

    /// Ends one [cut](Self::cut).
    pub fn join(&mut self, from: usize, to: usize) {
        self.remark(|| format!("joined: {} to {}", name(from), name(to)));
        self.network.wall_down(from, to);
    }

    /// Ends all cuts.
    pub fn join_all(&mut self) {
        self.network.all_walls_down();
    }

    /// How much longer a machine is paused.
    #[must_use]
    pub fn paused_for(&self, node: usize) -> Duration {
        Duration::from_micros(self.machines[node].paused_until_us.saturating_sub(self.now_us))
    }

    /// The time until all pauses have ended, and the messages that are delayed now have arrived.
    pub(crate) fn until_delays_end(&self) -> Duration {
        let is_late = |it: &Happening| {
            matches!(it, Happening::Arrive { replayed: false, .. } | Happening::Broken { .. })
        };
        let arrivals = self.agenda.iter().filter(|it| is_late(&it.0.what)).map(|it| it.0.at_us);
        let last_us = arrivals.chain(self.machines.iter().map(|it| it.paused_until_us)).max();
        Duration::from_micros(last_us.unwrap_or(0).saturating_sub(self.now_us))
    }

    /// Pauses a machine.
    pub fn pause(&mut self, node: usize, span: Duration) {
        self.remark(|| format!("{} is paused for {span:?}", name(node)));
        let until_us = self.now_us + micros(span);
        let machine = &mut self.machines[node];
        machine.paused_until_us = machine.paused_until_us.max(until_us);
        let until_us = machine.paused_until_us;
        self.note_node_fault(node, until_us);
        self.postpone_deadlines(node, until_us);
    }

    /// Keeps the syncs of a machine from ending for this long.
    pub(crate) fn hang_disk(&mut self, node: usize, span: Duration) {
        self.remark(|| format!("the disk of {} hangs for {span:?}", name(node)));
        self.machines[node].disk_hung_until_us = self.now_us + micros(span);
        self.note_node_fault(node, self.now_us + micros(span));
    }

    /// Lets the disk of a machine report this much free space.
    pub(crate) fn report_free_bytes(&mut self, node: usize, bytes: u64) {
        self.remark(|| format!("the disk of {} has {bytes} bytes free", name(node)));
        self.files(node).report_free_bytes(Some(bytes));
    }

    /// Slows a machine down by this factor; 1 is normal speed.
    pub fn slow_down(&mut self, node: usize, times: u32) {
        self.machines[node].slowness = times.max(1);
    }

    /// How far a machine's wall clock is ahead of true time, in microseconds.
    #[must_use]
    pub fn clock_ahead_us(&self, node: usize) -> i64 {
        self.machines[node].clock.ahead_us(self.now_us)
    }

    /// Moves a machine's wall clock.
    pub fn step_clock(&mut self, node: usize, by_us: i64) {
        self.remark(|| format!("the clock of {} steps by {} ms", name(node), by_us / 1000));
        self.machines[node].clock.step(by_us, self.now_us);
    }

    /// Makes a machine's wall clock run `ppm` parts per million faster than true time; -1,000,000 freezes it.
    pub fn drift_clock(&mut self, node: usize, ppm: i64) {
        self.machines[node].clock.set_drift(ppm, self.now_us);
    }

    /// Sets a machine's wall clock `ahead_us` ahead of true time.
    pub fn set_clock_ahead(&mut self, node: usize, ahead_us: i64) {
        self.remark(|| format!("the clock of {} is set {} ms ahead", name(node), ahead_us / 1_000));
        self.machines[node].clock.set_ahead(ahead_us, self.now_us);
        self.note_clock_outage();
    }

    /// Records that a machine's file was corrupted at a byte. The invariants then allow it to have lost any data.
    pub fn note_damage(&mut self, node: usize, fault: crate::Fault, file: &Path, at: usize) {
        self.remark(|| {
            format!("{}: {} at byte {at} of {}", name(node), fault.name(), file.display())
        });
        self.put_at_risk(node);
    }

    pub(super) fn put_at_risk(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        machine.damaged = true;
        machine.at_risk.append(&mut machine.answered_for);
        machine.owes_at_risk.append(&mut machine.owes);
    }

    /// Sets a machine's options for its next start.
    pub fn reconfigure(&mut self, node: usize, files: FileOptions, options: NodeOptions) {
        let machine = &mut self.machines[node];
        machine.files = files;
        machine.options = options;
    }

    /// Delays all messages between two nodes until `span` has passed.
    pub fn clog(&mut self, one: usize, other: usize, span: Duration) {
        self.hold_up(one, other, span);
        self.hold_up(other, one, span);
    }

    /// Delays all messages from one node to another until `span` has passed.
    pub fn hold_up(&mut self, from: usize, to: usize, span: Duration) {
        let until_us = self.now_us + micros(span);
        self.remark(|| format!("what {} sends {} is held up for {span:?}", name(from), name(to)));
        self.network.clog(from, to, until_us);
    }

    /// Ends a node's process after this many more of its outputs have been executed.
    pub fn end_after_actions(&mut self, node: usize, actions: u32, loss: Loss) {
        self.machines[node].ends_after_actions = Some((actions, loss));
    }

    /// Cuts a machine's power while its logs write, after this many more file operations.
    pub fn power_fails_in_turn(&mut self, node: usize, operations: u64, crash: Crash) {
        self.machines[node].power_fails_after_operations = Some((operations, crash));
    }

    /// Whether a running node's log has failed, so that it must be restarted.
    #[must_use]
    pub fn is_poisoned(&self, node: usize) -> bool {
        self.machines[node].process.as_ref().is_some_and(|process| {
            process.store().poisoned().is_some() || process.hint_log().poisoned().is_some()
        })
    }

    /// Ends a node's process, if it runs.
    pub fn end(&mut self, node: usize, loss: Loss) {
        if self.machines[node].process.is_none() {
            return;
        }
        self.count_what_it_did(node);
        self.remark(|| format!("{} ends: {loss:?}", name(node)));
        self.trace.note(&[self.now_us, 1, node as u64]);
        self.machines[node].end(loss);
        if loss != Loss::Process {
            self.note_power_failure(node);
        }
        if self.machines.iter().all(|machine| machine.process.is_none()) {
            self.coverage.count("state: all nodes down at once");
        }
        self.lose_commands(node);
        let mut hung_up = Vec::new();
        for number in self.network.connections_of(node) {
            let Some(connection) = self.network.connection(number) else { continue };
            if connection.dialer == node {
                hung_up.extend(self.network.disconnect(number).map(|it| (number, it)));
                continue;
            }
            // A killed process closes its connections. A machine without power does not, so its peers notice only when
            // responses stop.
            let noticed = match loss {
                Loss::Process => self.network.delay(),
                Loss::Power(_) => self.disk.between(Duration::ZERO, Duration::from_secs(5)),
            };
            self.plan(self.now_us + micros(noticed), Happening::Broken { connection: number });
        }
        self.hang_up(node, hung_up, loss);
    }

    /// Lets a machine that acknowledges writes before it syncs them lose any of those.
    pub(super) fn note_power_failure(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        if machine.files.sync != SyncPolicy::Always {
            machine.answered_for.clear();
            machine.promised.clear();
            machine.owes.clear();
            self.coverage.count("state: power lost with a relaxed sync");
            self.note_unsynced_writes_lost();
        }
    }

    /// Whether a node is running and counts toward quorums.
    #[must_use]
    pub fn counts(&self, node: usize) -> bool {
        self.node(node).is_some_and(Node::is_settled)
    }

    /// Whether all nodes [count](Self::counts).
    #[must_use]
    pub fn all_count(&self) -> bool {
        (0..self.nodes()).all(|node| self.counts(node))
    }

    /// Ends a node's process and replaces its disk with an empty one.
    pub fn lose_disk(&mut self, node: usize) {
        self.end(node, Loss::Process);
        self.remark(|| format!("{} has lost its disk", name(node)));
        let now_us = self.now_us();
        self.lost_disks += 1;
        self.machines[node].undelivered.disk_lost(now_us);
        self.pending_writes.disk_lost(node);
        self.machines[node].replace_disk(FaultFs::new());
        self.forget_epoch(node);
    }

    /// A copy of a node's current files.
    #[must_use]
    pub fn copy_disk(&self, node: usize) -> FaultFs {
        self.machines[node].fs.fork()
    }

    /// Ends a node's process and restores an old copy of its files, in a new incarnation.
    pub fn restore_disk(&mut self, node: usize, copy: FaultFs) {
        self.end(node, Loss::Process);
        self.remark(|| format!("{} is given an old copy of its disk", name(node)));
        let now_us = self.now_us();
        self.lost_disks += 1;
        self.machines[node].undelivered.disk_lost(now_us);
        self.pending_writes.disk_lost(node);
        // The faults of the disk that was copied do not belong to its files.
        copy.set_fault(None);
        copy.set_capacity(None);
        self.machines[node].replace_disk(copy);
        self.forget_epoch(node);
        if let Err(error) = self.renew_data_dir(node, 0) {
            self.breaks(format!("{} cannot be restored: {error}", name(node)));
        }
    }

    /// Runs a server's periodic maintenance: compaction, a snapshot if one is due or `snapshot` is set, scrubbing, cleanup of
    /// the hint queue, and the report of disk usage.
    pub fn keep_house(&mut self, node: usize, snapshot: bool) {
        let Some(process) = &self.machines[node].process else { return };
        if self.machines[node].paused_until_us > self.now_us {
            return;
        }
        let store = process.store();
        for _ in 0..COMPACTION_STEPS {
            match store.compact(COMPACTION_BYTES) {
                Ok(Step::Moved { bytes: 1.. }) => self.coverage.count("state: records compacted"),
                Ok(Step::Moved { .. }) => {}
                Ok(Step::Kept { .. }) => {}
                Ok(Step::Released { .. }) => self.coverage.count("state: segment compacted"),
                Ok(Step::Idle | Step::Waiting) | Err(_) => break,
            }
        }
        if (snapshot || store.snapshot_due()) && store.snapshot().is_ok() {
            self.coverage.count("state: snapshot made");
        }
        let scrubbed = store.scrub(self.machines[node].scrubbed, SCRUB_BYTES);
        let mut usage = process.data_dir.usage();
        usage.free_bytes = DISK_BYTES.saturating_sub(self.files(node).used_bytes());
        if process.hint_log().maintain().is_ok_and(|more| more) {
            self.coverage.count("state: hints written again");
        }
        self.machines[node].scrubbed = scrubbed.ok().and_then(|scrubbed| scrubbed.next);
        self.check_damaged(node);
        self.plan_turn(node, Which::Store);
        self.plan_turn(node, Which::Hints);
        self.report_damage(node);
        self.input(node, Input::Usage(usage));
        self.input(node, Input::Activity(Activity::default()));
    }

    /// Scrubs all records of a node at once.
    pub(crate) fn scrub(&mut self, node: usize) {
        let Some(process) = &self.machines[node].process else { return };
        let mut from = None;
        let store = process.store();
        while let Ok(scrubbed) = store.scrub(from, SCRUB_BYTES) {
            from = scrubbed.next;
            if from.is_none() {
                break;
            }
        }
        let found = store.stats().damaged;
        let all = store.scan(None, usize::MAX).map(|_| store.stats().damaged);
        self.check_damaged(node);
        if all.is_ok_and(|all| all > found) {
            let node = name(node);
            self.breaks(format!(
                "[damage] {node} has damaged records that its scrub has not found"
            ));
        }
        self.report_damage(node);
    }

    /// Reports unreadable records to a node, so that it fetches them from its peers.
    fn report_damage(&mut self, node: usize) {
        let Some(process) = &self.machines[node].process else { return };
        let tokens = process.store().damaged_tokens(None, DAMAGED_TOKENS);
        if !tokens.is_empty() {
            self.input(node, Input::Damaged { tokens });
        }
    }

    /// Checks that the sketches that a store maintains match its records.
    pub(crate) fn check_sketches(&mut self, node: usize) {
        let Some(process) = &self.machines[node].process else { return };
        let store = process.store();
        let whole = vec![0..=u64::MAX];
        // Half buckets have no stored sketch, so these are computed from the records.
        let halves = (0..2 * MAX_BUCKETS as u64).map(|half| {
            let first = half << HALF_BITS;
            first..=first + ((1 << HALF_BITS) - 1)
        });
        let sums = store.sketches(&[whole, halves.collect()], MAX_CELLS);
        if sums[0] != sums[1] {
            let what = format!("[sketches] {} keeps sketches of other records", name(node));
            self.breaks(what);
        }
    }

    /// Checks that a store has damaged records only if a fault has corrupted its files.
    fn check_damaged(&mut self, node: usize) {
        let machine = &self.machines[node];
        let damaged = machine.process.as_ref().map_or(0, |it| it.store().stats().damaged);
        if damaged > 0 {
            self.coverage.count("state: damage found late");
            if !machine.damaged {
                let what = format!(
                    "[damage] {} has {damaged} damaged records without a cause",
                    name(node)
                );
                self.breaks(what);
            }
        }
    }

    pub(super) fn check_answered_for(&mut self, node: usize) {
        let machine = &self.machines[node];
        let Some(process) = &machine.process else { return };
        let lost = machine.answered_for.iter().find(|(key, version)| {
            match process.store().get(key) {
                // A missing record is allowed below the horizon, where tombstones are purged.
                Ok(None) => version.timestamp >= process.store().horizon(),
                Ok(Some(record)) => record.version < **version,
                // The node reports this loss, which is allowed if its files were corrupted.
                Err(error) => matches!(error, ReadError::Damaged) && !machine.damaged,
            }
        });
        if let Some((key, version)) = lost {
            let what = format!("[held] {} has lost {key:?} of version {version}", name(node));
            self.breaks_about(&key.clone(), what);
        }
    }
}
