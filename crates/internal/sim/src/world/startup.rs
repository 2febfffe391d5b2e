//! Starts and restarts the processes of nodes.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use quorate_layout::Layout;
use quorate_local::{Local, StartConfig, StartError, Started};
use quorate_node::{Instance, Limits, Process as ProcessId, RequestSettings};
use quorate_quorum::Quorum;
use quorate_storage::{
    DEFAULT_MAX_PROMISES, LevelNote, StoreCapacity,
    fault::{Crash, Fault, FaultKind},
};

use super::{World, name};
use crate::{
    FastPath, Loss, Random,
    process::{DATA_DIR, Process, Which},
};

/// The configuration that all nodes share. A change applies from the next start of each.
pub(crate) struct ClusterConfig {
    pub(super) founding: Layout,
    pub(crate) requests: RequestSettings,
    pub(crate) limits: Limits,
    pub(crate) store_limits: BTreeMap<StoreCapacity, usize>,
    pub(crate) max_promises: usize,
    /// Whether a search for hints to evict takes time, so that other hints have to wait for it.
    pub(crate) has_slow_sweeps: bool,
    pub(crate) fast_path: FastPath,
    pub(crate) suspend_after: Option<Duration>,
    pub(crate) max_key_memory_bytes: Option<u64>,
    /// Unless this is empty, each start of a node picks its `max_transaction_bytes` from it.
    pub(crate) transaction_bytes: Vec<usize>,
    /// Whether restarts migrate their data directories.
    pub(crate) migrates: bool,
}

impl ClusterConfig {
    /// The defaults of a server.
    pub(super) fn new(founding: Layout) -> Self {
        let quorum = Quorum::new(founding.n(), founding.r(), founding.w(), true);
        Self {
            requests: RequestSettings::new(quorum.expect("a layout has a valid quorum")),
            limits: Limits::default(),
            store_limits: BTreeMap::new(),
            max_promises: DEFAULT_MAX_PROMISES,
            has_slow_sweeps: false,
            fast_path: FastPath::default(),
            suspend_after: None,
            max_key_memory_bytes: None,
            transaction_bytes: Vec::new(),
            migrates: false,
            founding,
        }
    }
}

impl World {
    /// Starts a node with `--new-cluster` from now on.
    pub fn set_new_cluster_flag(&mut self, node: usize) {
        self.machines[node].has_new_cluster_flag = true;
    }

    /// Starts nodes, and reports a violation if one fails to start.
    pub(crate) fn start_all(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for node in nodes {
            if let Err(error) = self.start(node) {
                self.breaks(format!("{} cannot start: {error}", name(node)));
            }
        }
    }

    /// Starts a node's process, unless it is running.
    ///
    /// # Errors
    /// Why its data directory could not be opened.
    pub fn start(&mut self, node: usize) -> Result<(), String> {
        self.start_as(node, self.new_instance(node))
    }

    /// Tries to start a node whose power fails after this many file operations. Returns whether it did fail.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with_power_failing(
        &mut self,
        node: usize,
        operations: u64,
        crash: Crash,
    ) -> Result<bool, String> {
        let machine = &mut self.machines[node];
        let at = machine.fs.operations() + operations;
        machine.at_risk.clear(); // the next start cannot detect damage that this one truncates
        machine.owes_at_risk.clear();
        machine.fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: at }));
        let started = self.open_data_dir(node, self.new_instance(node));
        let machine = &mut self.machines[node];
        if machine.fs.operations() > at {
            let fs = machine.fs.crash(crash);
            drop(started); // writes to the files that are discarded
            machine.fs = fs;
            self.note_power_failure(node);
            self.coverage.count("state: crash during recovery");
            self.trace.note(&[self.now_us, 3, node as u64]);
            self.remark(|| format!("{} loses power while it starts", name(node)));
            return Ok(true);
        }
        machine.fs.set_fault(None);
        drop(started);
        self.start(node).map(|()| false)
    }

    /// Restarts a node in a new incarnation. As in a server, the process keeps its instance id.
    pub(super) fn renew(&mut self, node: usize, above: u64) {
        self.coverage.count("state: new incarnation started");
        let process = self.node(node).and_then(|node| node.process());
        let instance = process.map_or_else(|| self.new_instance(node), |it| it.instance());
        self.end(node, Loss::Process);
        // If this fails, the nemesis starts the node later.
        if self.renew_data_dir(node, above).is_ok() {
            let _ = self.start_as(node, instance);
        }
    }

    /// Makes the next start of a node begin a new incarnation above this one.
    pub(super) fn renew_data_dir(&self, node: usize, above: u64) -> Result<(), StartError> {
        let fs = &self.machines[node].fs;
        Ok(Local::renew(fs, Path::new(DATA_DIR), above, self.wall_ms(node))?)
    }

    fn new_instance(&self, node: usize) -> Instance {
        let stream = format!("process {node} {}", self.machines[node].life);
        Instance::new(Random::stream(self.options.seed, &stream).number())
    }

    /// Makes a used data directory claim the last level without pending writes, so that its migration takes every step.
    fn lower_level(&mut self, node: usize) {
        let fs = &self.machines[node].fs;
        let dir = Path::new(DATA_DIR);
        let is_used = LevelNote::read(fs, dir).is_some();
        if is_used && (LevelNote { reached: 6, founded: 6 }).write(fs, dir).is_ok() {
            self.coverage.count("state: data directory migrated");
        }
    }

    fn open_data_dir(&self, node: usize, instance: Instance) -> Result<Started, StartError> {
        let machine = &self.machines[node];
        let cluster = &self.config;
        let founding = cluster.founding.clone();
        let process = ProcessId::new(instance, None);
        let mut config = StartConfig::new(machine.id, founding, process, machine.files.local());
        config.reported_epoch = self.reported_epoch(machine.id);
        config.options = machine.options.clone();
        config.requests = cluster.requests;
        // One node declines forwarded scripts, as an embedded node does.
        config.requests.runs_scripts = node != 1;
        if !cluster.transaction_bytes.is_empty() {
            let stream = format!("transaction bytes {node} {}", machine.life);
            config.requests.max_transaction_bytes =
                *Random::stream(self.options.seed, &stream).pick(&cluster.transaction_bytes);
        }
        config.limits = cluster.limits;
        config.store_limits = cluster.store_limits.clone();
        config.max_promises = cluster.max_promises;
        config.suspend_after = cluster.suspend_after;
        config.max_key_memory_bytes = cluster.max_key_memory_bytes;
        config.has_fast_path = match cluster.fast_path {
            FastPath::MostNodes => {
                Random::stream(self.options.seed, &format!("fast path {node}")).chance(0.8)
            }
            FastPath::AllNodes => true,
            FastPath::Off => false,
        };
        let fs = Arc::new(machine.fs.clone());
        let dir = Path::new(DATA_DIR);
        let mut started = quorate_local::start(fs, dir, config, || self.now_at(node), || {})?;
        started.node.count_large_values(started.data_dir.record_sizes());
        Ok(started)
    }

    fn start_as(&mut self, node: usize, instance: Instance) -> Result<(), String> {
        if self.is_running(node) {
            return Ok(());
        }
        self.note_clock(node);
        if self.machines[node].has_new_cluster_flag {
            // If the disk fails, the next start tries again.
            let _ = Local::declare_new_cluster(&self.machines[node].fs, Path::new(DATA_DIR));
        }
        if self.config.migrates {
            self.lower_level(node);
        }
        let started = self.open_data_dir(node, instance).map_err(|error| {
            // The next start cannot detect damage that this failed start has already truncated.
            self.machines[node].at_risk.clear();
            self.machines[node].owes_at_risk.clear();
            error_chain(&error)
        })?;
        let has_noticed_damage = self.check_recovery(node, &started);
        let machine = &mut self.machines[node];
        machine.started_us = self.now_us;
        machine.process = Some(Box::new(Process::new(started, &machine.options)));
        self.note_restart(node);
        self.check_answered_for(node);
        self.note_all_stored(node);
        self.check_owed(node);
        self.check_noticed(node, has_noticed_damage);
        for other in 0..self.machines.len() {
            for (from, to) in [(node, other), (other, node)] {
                if self.dials(from, to) && self.network.dialled(from, to).is_none() {
                    self.plan_dial(from, to, false);
                }
            }
        }
        self.plan_turn(node, Which::Store);
        self.drive(node, None);
        Ok(())
    }

    /// Checks that recovery reports damage only if there is any. Returns whether it has noticed that data may be missing.
    fn check_recovery(&mut self, node: usize, started: &Started) -> bool {
        let Started { store_found, hints_found, .. } = started;
        let truncated_bytes = store_found.truncated_bytes + hints_found.truncated_bytes;
        let damages: Vec<_> = store_found.damages.iter().chain(&hints_found.damages).collect();
        let id = name(node);
        let is_damaged = self.machines[node].damaged;
        self.trace.note(&[self.now_us, 2, node as u64, truncated_bytes]);
        self.remark(|| {
            let snapshot = store_found.snapshot.as_ref();
            format!(
                "{id} starts: {truncated_bytes} bytes truncated, {} damages, snapshot {:?}",
                damages.len(),
                snapshot.map(|info| info.seq)
            )
        });
        if truncated_bytes > 0 {
            self.coverage.count("state: torn tail cut");
        }
        if is_damaged && store_found.truncated_bytes > 0 && store_found.damages.is_empty() {
            // Corruption of the last synced batch looks like a torn write, so its promises are lost unnoticed (P7).
            self.machines[node].promised.clear();
        }
        if !damages.is_empty() {
            self.coverage.count("state: damage found in a log");
            if !is_damaged {
                self.breaks(format!("[damage] {id} reports damage without a cause: {damages:?}"));
            }
        }
        let has_bad_snapshot = !store_found.bad_snapshots.is_empty();
        if has_bad_snapshot && !is_damaged {
            // The snapshot had a read error. The older snapshot lists tombstones that have since been purged and whose
            // frames are gone, which looks like damage.
            self.put_at_risk(node);
        }
        // Some damaged records are known only from a snapshot.
        truncated_bytes > 0 || !damages.is_empty() || has_bad_snapshot
    }
}

/// An error with its causes.
fn error_chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
