//! Passes the histories of a run to the checkers, and builds its report.

use std::collections::BTreeMap;

use quorate_quorum::{Quorum, Repair};
use quorate_record::Key;

use super::{Run, RunReport, recovery::Dumps};
use crate::{
    Fault, Scenario, Told, World,
    actors::{
        archiving::is_ledger_key,
        carts::{Tolerance, is_cart},
        collections, connections, retriers, workers,
    },
    check::{self, Last, Violation},
    describe::describe_key,
    network::micros,
};

impl Run {
    /// Checks the histories of all clients.
    pub(crate) fn judge(mut self) -> (RunReport, World) {
        self.actors.pubsub.check(&mut self.world);
        self.actors.watchers.check(&mut self.world);
        // An overloaded node may delay a poll for any time.
        if !self.settings.has_small_limits {
            self.actors.workload.check_polls(&mut self.world);
        }
        let tolerance = self.tolerance();
        // The final records are meaningful only if the cluster has converged.
        if self.world.broken().is_empty() {
            self.actors.carts.judge(tolerance, &self.clocks, &mut self.world);
            self.actors.connections.judge(&mut self.world);
            self.actors.workers.judge(&mut self.world);
        }
        let (mut violations, mut tables) = match self.settings.layout_changes {
            None => self.check_history(),
            Some(_) => Default::default(),
        };
        let outbid = std::mem::take(&mut self.world.outbid_writes);
        let (swapped, swap_tables) =
            self.actors.workload.swaps.judge(&self.clocks, &outbid, self.world.coverage());
        violations.extend(swapped);
        tables.extend(swap_tables);
        let mut of_groups = self.actors.transactions.judge(&self.clocks, &mut self.world);
        of_groups.extend(self.actors.collections.judge(&self.clocks, &mut self.world));
        for (violation, table) in of_groups {
            violations.push(violation);
            tables.push(table);
        }
        self.report(violations, tables)
    }

    /// Checks the requests without conditions. Returns the violations, and a table for each of their keys.
    fn check_history(&self) -> (Vec<String>, Vec<String>) {
        let dumps = self.dumps();
        let mut last: BTreeMap<Key, Last> = BTreeMap::new();
        for (key, record) in dumps.values().flatten().filter(|(key, _)| {
            !is_cart(key)
                && !is_ledger_key(key)
                && !connections::is_key(key)
                && !workers::is_key(key)
                && !retriers::is_key(key)
                && !collections::is_key(key)
        }) {
            let value = self.actors.workload.value_of(key, record);
            let held = Last { version: record.version, value };
            let known = last.entry(key.clone()).or_insert(held);
            if known.version < held.version {
                *known = held;
            }
        }
        let history = &self.actors.workload.history;
        // A replica that lost acknowledged data to corruption violates these guarantees until it is repaired.
        let rotten = self.scenario.rots();
        let sound = |_| !rotten;
        let atomic = self.scenario.atomic;
        let blocking = self.scenario.node.read_repair == Repair::Blocking;
        let mut violations: Vec<Violation> = Vec::new();
        violations.extend(check::honest(history, |key| self.owners(key)));
        violations.extend(check::regular(history, sound));
        violations.extend(check::order(history, sound));
        // Only a majority can confirm the record of a round.
        let may_be_undone = |id| {
            let op = history.op(id);
            self.world.config.requests.is_plain_by_default
                && op.read_version().is_some_and(|it| it.is_atomic())
                && op.request.needed < Quorum::majority(history.n())
        };
        let is_ordered = |id| (atomic || (blocking && !may_be_undone(id))) && !rotten;
        violations.extend(check::read_order(history, is_ordered));
        if atomic && !rotten {
            violations.extend(check::atomic(history, false, |_| true));
        }
        // Runs with conditional writes keep a separate history, which `Swaps` checks.
        if !self.scenario.has_conditions() && !self.settings.has_transactions {
            violations.extend(check::durable(history, &last, |op| {
                history.op(op).request.needed > self.scenario.rotten
            }));
        }
        violations.extend(check::resurrection(history, &last, self.settled_us, sound));
        if let Some(bound_us) = self.ghosts_within_us() {
            violations.extend(check::ghosts(history, &last, bound_us, sound));
        }
        violations.extend(self.diverged(&dumps));

        let mut tables: BTreeMap<Key, String> = BTreeMap::new();
        for violation in &violations {
            tables
                .entry(violation.key.clone())
                .or_insert_with(|| self.table(&violation.key, &dumps));
        }
        for key in &self.world.broken_keys {
            tables.entry(key.clone()).or_insert_with(|| self.table(key, &dumps));
        }
        let violations = violations
            .iter()
            .map(|violation| format!("[{}] {violation}", violation.fault.checker()));
        (violations.collect(), tables.into_values().collect())
    }

    fn tolerance(&self) -> Tolerance {
        let Scenario { owners, rotten, .. } = self.scenario;
        let lost = rotten + usize::from(self.scenario.loses_disks());
        match (rotten, lost) {
            (0, 0) => Tolerance::AllWrites,
            (0, _) => Tolerance::Majorities,
            _ if lost < Quorum::majority(owners) => Tolerance::MajoritiesInTheEnd,
            _ => Tolerance::Nothing,
        }
    }

    /// Builds the report. `violations` are added to those that the world has detected.
    pub(crate) fn report(
        mut self,
        violations: Vec<String>,
        tables: Vec<String>,
    ) -> (RunReport, World) {
        for fault in [Fault::Delay, Fault::Distance, Fault::Reordering, Fault::Spike] {
            if self.scenario.of(fault) > 0.0 {
                self.world.coverage().count(fault.name());
            }
        }
        for node in 0..self.world.nodes() {
            self.world.count_what_it_did(node);
        }
        let seen = self.world.broken().iter().cloned();
        let violations = seen.chain(violations).collect();
        let told =
            [self.actors.workload.told, self.actors.plain.told, self.actors.transactions.told];
        let report = RunReport {
            hash: self.world.trace().hash(),
            events: self.world.trace().events(),
            took: self.world.now(),
            told: Told {
                succeeded: told.iter().map(|it| it.succeeded).sum(),
                failed: told.iter().map(|it| it.failed).sum(),
            },
            coverage: self.world.coverage().clone(),
            violations,
            tables,
            log: self.world.trace().lines().to_vec(),
            scenario: self.scenario,
        };
        (report, self.world)
    }

    fn table(&self, key: &Key, dumps: &Dumps) -> String {
        let mut table = format!("{}\n", describe_key(key));
        table += &self.actors.workload.history.table_of_key(key).to_string();
        for (node, dump) in dumps {
            let Some(record) = dump.get(key) else { continue };
            let value = self.actors.workload.value_of(key, record);
            let value = value.map_or("a tombstone".to_owned(), |value| format!("put {value}"));
            let owner = if self.owners(key).contains(node) { "" } else { ", not an owner" };
            table += &format!("{node} holds {} {value}{owner}\n", record.version);
        }
        table
    }

    /// How much earlier than an acknowledged write an unacknowledged write may begin and still win. Its version is
    /// issued within its timeout, by a clock that may be off. `None` if nodes can stall or restart, which makes the
    /// time of issue unknown.
    fn ghosts_within_us(&self) -> Option<u64> {
        let stalls = [
            Fault::Pause,
            Fault::Slow,
            Fault::Spike,
            Fault::Kill,
            Fault::EarlyEnd,
            Fault::PowerLoss,
            Fault::CrashInActions,
            Fault::CrashInTurn,
            Fault::CrashLoop,
            Fault::AllDown,
            Fault::Clog,
            Fault::Swizzle,
            Fault::Ragged,
            Fault::Stall,
            Fault::Outage,
            Fault::LongOutage,
            // There is also no bound if clocks can be arbitrarily wrong.
            Fault::Leap,
            Fault::FarFuture,
            Fault::FarOff,
            Fault::MostFarOff,
            Fault::AllFarOff,
        ];
        if stalls.iter().any(|&fault| self.scenario.of(fault) > 0.0) {
            return None;
        }
        const LEAST_US: u64 = 2_000_000;
        let clocks = [Fault::Offset, Fault::Drift, Fault::Step, Fault::Freeze, Fault::Smear];
        let off = clocks.iter().any(|&fault| self.scenario.of(fault) > 0.0);
        Some(LEAST_US + micros(self.scenario.timeout) + if off { 2 * 10_000_000 } else { 0 })
    }
}
