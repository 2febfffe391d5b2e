//! Executes store operations, and checks that replicas keep what they have acknowledged.

use std::time::Duration;

use quorate_local::Lane;
use quorate_node::{Input, PutOutcome, StoreOp, StoreResult};
use quorate_record::{Key, Record, Timestamp, Version};
use quorate_storage::{
    ReadError,
    fault::{Fault, FaultKind},
};

use super::{World, agenda::Happening, name};
use crate::{
    Loss,
    exceptions::stores::OlderRecord,
    machine::Machine,
    network::micros,
    process::{Process, Which},
};

/// The mean duration of an operation that may read every key.
const SCAN_TIME: Duration = Duration::from_millis(5);

impl World {
    pub(super) fn execute_store_op(
        &mut self,
        node: usize,
        process: &mut Process,
        id: u64,
        op: StoreOp,
    ) {
        if Lane::of(&op) == Lane::Scan {
            let Machine { life, slowness, .. } = self.machines[node];
            let at_us = self.now_us + micros(self.disk.span(SCAN_TIME) * slowness);
            return self.plan(at_us, Happening::Scan { node, life, id, op: Box::new(op) });
        }
        let log = match &op {
            StoreOp::PersistHint { .. } | StoreOp::ForgetHint { .. } => Some(Which::Hints),
            op => (Lane::of(op) == Lane::Inline).then_some(Which::Store),
        };
        self.note_store_op(node, process, id, &op);
        let is_slow =
            self.config.has_slow_sweeps && matches!(op, StoreOp::ReadBestEffortHints { .. });
        let executed = match self.execute_cached(process, id, op) {
            Ok(executed) => executed,
            Err(read) => match self.queue_read(node, id, read) {
                Some(rejection) => Some(rejection),
                None => return,
            },
        };
        if let Some(result) = executed {
            if is_slow {
                let life = self.machines[node].life;
                let result = Box::new(result);
                let at_us = self.now_us + micros(self.disk.span(4 * SCAN_TIME));
                return self.plan(at_us, Happening::Stored { node, life, id, result });
            }
            self.machines[node].applying.remove(&id);
            if let Some((key, _)) = self.machines[node].promising.remove(&id)
                && process.store().promises() >= process.store().max_promises()
            {
                self.availability.note_full_table(&key, self.now_us);
            } else {
                self.count_store_result(node, &result);
            }
            self.handle(node, process, Input::Stored { id, result });
        } else if let Some(log) = log {
            self.plan_turn_of(node, &mut process.turns, log);
        }
    }

    /// Executes an operation that a server runs on another thread.
    pub(super) fn scan(&mut self, node: usize, life: u64, id: u64, op: StoreOp) {
        let machine = &self.machines[node];
        let process = machine.process.as_ref().filter(|_| machine.life == life);
        if let Some(result) = process.and_then(|process| process.data_dir.execute(id, op)) {
            match &result {
                StoreResult::Log(Ok(page)) => self.note_log_read(node, page),
                // A listing can be the first operation that meets a broken disk.
                StoreResult::Keys(Err(_)) => self.note_node_fault(node, self.now_us),
                _ => {}
            }
            self.input(node, Input::Stored { id, result });
        }
    }

    pub(crate) fn note_disk_fault(&mut self, node: usize, is_lasting: bool) {
        self.machines[node].has_broken_disk = is_lasting;
    }

    /// Passes a store operation to the invariant checks before it is executed.
    fn note_store_op(&mut self, node: usize, process: &Process, id: u64, op: &StoreOp) {
        self.availability.note_served(node, process.node.epoch(), op, self.now_us);
        self.note_pending_write(node, op);
        match op {
            StoreOp::Write { key, record, floor, .. } => {
                if !self.promised.contains(&record.version) {
                    self.availability.note_write(key, self.now_us);
                }
                self.note_record(node, process, id, (key, record), *floor);
            }
            StoreOp::Merge { key, record, .. } => {
                self.note_record(node, process, id, (key, record), Timestamp::ZERO);
                self.excuse_lost_promise(node, process, id, key);
            }
            StoreOp::Promise { key, version, .. } | StoreOp::AdoptPromise { key, version } => {
                self.machines[node].promising.insert(id, (key.clone(), *version));
            }
            StoreOp::PromiseAhead { key, record, next } => {
                let version = Version { timestamp: *next, ..*record };
                self.machines[node].promising.insert(id, (key.clone(), version));
            }
            StoreOp::ReleasePromises { promises } => {
                for (key, version) in promises {
                    self.check_unused(*version);
                    // A node that recovers learns of the release from its peers.
                    for machine in &mut self.machines {
                        if machine.promised.get(key) == Some(version) {
                            machine.promised.remove(key);
                        }
                    }
                    self.released.insert(*version);
                }
            }
            StoreOp::WriteBack { key, record, .. } if record.is_sibling_set() => {
                self.machines[node].applying.insert(id, (key.clone(), record.version, None));
            }
            StoreOp::PersistHint { hint } => self.check_hint_merged(node, process, hint),
            StoreOp::ForgetHint { target, key, version } => {
                self.note_hint_forgotten(node, *target, key, *version);
            }
            StoreOp::SaveLayout { state } => self.note_layout_saved(process.node.writer(), state),
            StoreOp::StripExpired { at_ms } => self.purges.note_stripped(*at_ms),
            StoreOp::Forget { ranges, .. } => self.machines[node].forget(ranges),
            _ => {}
        }
    }

    fn note_record(
        &mut self,
        node: usize,
        process: &Process,
        id: u64,
        (key, record): (&Key, &Record),
        floor: Timestamp,
    ) {
        self.check_skew(node, record);
        // An input can write and then adopt an epoch, so the node may be ahead of this output.
        let epoch = self.adopted_by(node).unwrap_or_else(|| process.node.epoch());
        self.check_promised(epoch, key, record.version);
        self.check_floor(node, process, (key, record), floor);
        self.check_attempt(key, record);
        self.excuse_purged(node, process, key);
        self.note_submitted(node, id, key, record);
        let machine = &mut self.machines[node];
        // The repair of an unreadable record stores the same version again.
        let is_new = |_: &Version| process.store().version(key) != Some(record.version);
        let promised = machine.promised.get(key).copied().filter(is_new);
        machine.applying.insert(id, (key.clone(), record.version, promised));
    }

    /// Lets a log write and sync one batch, and reports the completions.
    pub(super) fn turn(&mut self, node: usize, life: u64, which: Which) {
        let machine = &mut self.machines[node];
        if machine.life != life {
            return;
        }
        let Some(process) = &mut machine.process else { return };
        process.turns[which as usize] = false;
        let power = machine.power_fails_after_operations;
        let at = machine.fs.operations() + power.map_or(0, |(operations, _)| operations);
        if power.is_some() {
            machine.fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: at }));
        }
        let time = Duration::from_micros(self.now_us);
        let again = match which {
            Which::Store => process.store().turn(time),
            Which::Hints => process.hint_log().turn(time),
        };
        if let Some((_, crash)) = power {
            if machine.fs.operations() > at {
                self.coverage.count("state: power lost within a turn");
                return self.end(node, Loss::Power(crash));
            }
            machine.fs.set_fault(None);
            machine.power_fails_after_operations = Some((at - machine.fs.operations(), crash));
        }
        let results: Vec<(u64, StoreResult)> = process.data_dir.completions().collect();
        let usage = process.data_dir.changed_usage();
        if let Some(again) = again {
            self.plan(micros(again).max(self.now_us), Happening::Turn { node, life, which });
        }
        self.trace.note(&[self.now_us, 10, node as u64, which as u64, results.len() as u64]);
        self.meter_sync(node, matches!(which, Which::Hints), &results);
        if let Some(usage) = usage {
            self.input(node, Input::Usage(usage));
        }
        for (id, result) in results {
            if self.machines[node].life != life {
                return; // the process ended while it handled an earlier result
            }
            self.count_store_result(node, &result);
            if let StoreResult::Written(outcome) = &result {
                self.note_stored(node, id);
                self.check_written(node, id, outcome);
                self.note_promise(node, id, outcome);
            }
            self.input(node, Input::Stored { id, result });
        }
        self.check_horizon(node);
    }

    /// Stops expecting a recovering replica to hold a tombstone that it has purged. Such a replica does not enforce its
    /// purge horizon, so it may accept an older record of that key. It does not vote until the other owners have
    /// deleted that record again.
    fn excuse_purged(&mut self, node: usize, process: &Process, key: &Key) {
        let answered_for = &mut self.machines[node].answered_for;
        let store = process.store();
        if answered_for.get(key).is_some_and(|version| version.timestamp < store.horizon())
            && process.node.recovery().is_some()
            && matches!(store.get(key), Ok(None))
        {
            answered_for.remove(key);
        }
    }

    /// Lets a rebuild copy a record below a promise that corruption has destroyed, while it still needs an exchange with another
    /// owner of the key. That owner must accept the record before the node votes with it (`docs/design/rounds.md`).
    fn excuse_lost_promise(&mut self, node: usize, process: &Process, merge: u64, key: &Key) {
        let Some(recovery) = process.node.recovery().filter(|_| self.machines[node].damaged) else {
            return;
        };
        let is_awaited = |it: &usize| *it != node && !recovery.done.contains(&name(*it));
        if self.owners_of(key).iter().any(is_awaited)
            && let Some((.., promised)) = self.machines[node].applying.get_mut(&merge)
        {
            promised.take_if(|promised| {
                let kept = process.store().list_promises(None, process.store().promises());
                !kept.iter().any(|(_, it, version)| it == key && version >= promised)
            });
        }
    }

    /// Checks that a replica that has acknowledged a version still holds that version or a greater one.
    fn check_written(&mut self, node: usize, id: u64, outcome: &PutOutcome) {
        let machine = &mut self.machines[node];
        let Some((key, applied, promised)) = machine.applying.remove(&id) else { return };
        if matches!(outcome, PutOutcome::Below(_)) && !self.promised.contains(&applied) {
            self.outbid_writes.insert(applied);
        }
        let answered = match outcome {
            PutOutcome::Stored => applied,
            PutOutcome::Superseded(version) => *version,
            _ => return,
        };
        let Some(process) = machine.process.as_ref() else { return };
        // A recovering node can copy a promise just before its release.
        let promised = promised.filter(|it| !self.released.contains(it));
        if let Some(promised) = promised
            && *outcome == PutOutcome::Stored
            && applied < promised
            && promised.timestamp >= process.store().horizon()
            && machine.answered_for.get(&key) < Some(&applied)
        {
            let node = name(node);
            let what = format!("[promise] {node} accepts {applied}, and has promised {promised}");
            return self.breaks_about(&key, what);
        }
        let before = machine.answered_for.get(&key).copied();
        let mut holds_tombstone = false;
        let held = match process.store().get(&key) {
            Ok(record) => {
                holds_tombstone = record.as_ref().is_some_and(Record::is_tombstone);
                self.purges.note_merged(&key, record.as_ref());
                record.map(|record| record.version)
            }
            // The disk has failed, or this is the first read of the record since its frame was corrupted.
            Err(ReadError::Io(_)) => before.max(Some(answered)),
            Err(_) if machine.damaged => before.max(Some(answered)),
            Err(_) => None,
        };
        let horizon = process.store().horizon();
        let is_purged = before.max(Some(answered)).is_some_and(|it| it.timestamp < horizon);
        if is_purged && held.is_none() {
            machine.answered_for.remove(&key);
            return;
        }
        let has_layout_change = process.node.layout().is_some_and(|it| it.epoch.is_changing());
        let record = OlderRecord { is_purged, is_tombstone: holds_tombstone, has_layout_change };
        if let Some(exception) = record.exception().filter(|_| held < before) {
            machine.answered_for.remove(&key);
            return self.coverage.count(exception.name());
        }
        if held < before || held.is_none() {
            let node = name(node);
            let what = format!("[held] {node} held {before:?} of {key:?} and now {held:?}");
            return self.breaks_about(&key, what);
        }
        if let Some(held) = held {
            machine.answered_for.insert(key, held);
        }
    }

    fn note_promise(&mut self, node: usize, id: u64, outcome: &PutOutcome) {
        let promise = self.machines[node].promising.remove(&id);
        let Some((key, version)) = promise.filter(|_| *outcome == PutOutcome::Stored) else {
            return;
        };
        self.coverage.count("state: promise made");
        self.note_promised_by(node, version);
        self.promised.insert(version);
        self.availability.note_promise(&key, self.now_us);
        let promised = self.machines[node].promised.entry(key).or_insert(version);
        *promised = version.max(*promised);
    }

    pub(super) fn plan_turn(&mut self, node: usize, which: Which) {
        let Some(mut process) = self.machines[node].process.take() else { return };
        self.plan_turn_of(node, &mut process.turns, which);
        self.machines[node].process = Some(process);
    }

    fn plan_turn_of(&mut self, node: usize, turns: &mut [bool; 2], which: Which) {
        if std::mem::replace(&mut turns[which as usize], true) {
            return;
        }
        let mut takes = self.disk.span(self.options.sync_time) * self.machines[node].slowness;
        if self.disk.chance(self.options.slow_turn) {
            self.coverage.count("fault: slow disk");
            takes += self.disk.span(Duration::from_secs(1)).min(Duration::from_secs(5));
        }
        let life = self.machines[node].life;
        let at_us = self.now_us.max(self.machines[node].disk_hung_until_us) + 20 + micros(takes);
        if self.is_late(at_us) {
            self.note_node_fault(node, at_us);
        }
        self.plan(at_us, Happening::Turn { node, life, which });
    }
}
