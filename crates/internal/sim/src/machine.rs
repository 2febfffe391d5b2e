//! One simulated machine: its files, its clock, and its process if one is running.

use std::{collections::BTreeMap, ops::RangeInclusive};

use quorate_node::NodeOptions;
use quorate_record::{Key, NodeId, Version};
use quorate_storage::{
    ScrubPosition,
    fault::{Crash, FaultFs},
};

use crate::{
    FileOptions, clock::WallClock, process::Process, undelivered::Undelivered,
    world::log_reads::LogReads,
};

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The process is killed. Everything that it has written survives, synced or not.
    Process,
    /// The power fails. The argument decides which unsynced writes survive.
    Power(Crash),
}

pub(crate) struct Machine {
    pub(crate) id: NodeId,
    pub(crate) fs: FaultFs,
    pub(crate) clock: WallClock,
    /// The greatest offset from true time that the clock had when the node read it, in microseconds.
    pub(crate) most_ahead_us: i64,
    /// The smallest such offset from true time, in microseconds; negative if the clock was behind.
    pub(crate) least_ahead_us: i64,
    /// The file options for the next start. `options` likewise applies from the next start.
    pub(crate) files: FileOptions,
    pub(crate) options: NodeOptions,
    pub(crate) process: Option<Box<Process>>,
    /// Whether the node is started with `--new-cluster`.
    pub(crate) has_new_cluster_flag: bool,
    /// The generation of the process. It increases whenever a process ends, so that events for earlier ones can be
    /// ignored.
    pub(crate) life: u64,
    /// The time until which the machine is paused.
    pub(crate) paused_until_us: u64,
    /// No sync ends before this time.
    pub(crate) disk_hung_until_us: u64,
    /// When the process was started; `u64::MAX` while there is none.
    pub(crate) started_us: u64,
    /// Whether the process has announced that it will stop.
    pub(crate) is_stopping: bool,
    /// How many times longer than usual everything takes.
    pub(crate) slowness: u32,
    /// If set, the process ends after executing this many more outputs of its node.
    pub(crate) ends_after_actions: Option<(u32, Loss)>,
    /// If set, power fails after this many more file operations by the logs.
    pub(crate) power_fails_after_operations: Option<(u64, Crash)>,
    /// The versions that this replica has acknowledged. It must never hold an older one.
    pub(crate) answered_for: BTreeMap<Key, Version>,
    /// The versions that the replica acknowledged before its files were corrupted. It may lose them, but must report
    /// the damage.
    pub(crate) at_risk: BTreeMap<Key, Version>,
    /// The requests to store a hint that have no response yet, by connection and request id.
    pub(crate) asked_to_keep: BTreeMap<(u64, u64), (NodeId, Key, Version)>,
    /// The hints that it has acknowledged, by target and key. It must keep each until it is delivered.
    pub(crate) owes: BTreeMap<(NodeId, Key), Version>,
    /// The hints that it acknowledged before its files were damaged.
    pub(crate) owes_at_risk: BTreeMap<(NodeId, Key), Version>,
    pub(crate) undelivered: Undelivered,
    /// The records that it has lost to corruption, until they are repaired.
    pub(crate) lost: BTreeMap<Key, Version>,
    /// The writes that the store has not completed, by operation id: key, version, and the version that was promised
    /// for the key when the write began.
    pub(crate) applying: BTreeMap<u64, (Key, Version, Option<Version>)>,
    /// The greatest version of each key that the node has promised to a conditional write in this incarnation.
    /// `promising` holds the promises that the store has not completed, by operation id.
    pub(crate) promised: BTreeMap<Key, Version>,
    pub(crate) promising: BTreeMap<u64, (Key, Version)>,
    /// The position at which scrubbing continues.
    pub(crate) scrubbed: Option<ScrubPosition>,
    /// Whether a fault has corrupted its files, so that it may have lost any data.
    pub(crate) damaged: bool,
    /// Whether its disk is set to fail every operation until the process ends.
    pub(crate) has_broken_disk: bool,
    pub(crate) log_reads: LogReads,
}

impl Machine {
    pub(crate) fn new(id: NodeId, files: FileOptions, options: NodeOptions) -> Self {
        Self {
            id,
            fs: FaultFs::new(),
            clock: WallClock::default(),
            most_ahead_us: i64::MIN,
            least_ahead_us: i64::MAX,
            files,
            options,
            process: None,
            has_new_cluster_flag: false,
            life: 0,
            paused_until_us: 0,
            disk_hung_until_us: 0,
            started_us: u64::MAX,
            is_stopping: false,
            slowness: 1,
            ends_after_actions: None,
            power_fails_after_operations: None,
            answered_for: BTreeMap::new(),
            at_risk: BTreeMap::new(),
            asked_to_keep: BTreeMap::new(),
            owes: BTreeMap::new(),
            owes_at_risk: BTreeMap::new(),
            undelivered: Undelivered::default(),
            lost: BTreeMap::new(),
            applying: BTreeMap::new(),
            promised: BTreeMap::new(),
            promising: BTreeMap::new(),
            scrubbed: None,
            damaged: false,
            has_broken_disk: false,
            log_reads: LogReads::default(),
        }
    }

    /// Stops tracking the keys in these token ranges, which its node no longer owns.
    pub(crate) fn forget(&mut self, ranges: &[RangeInclusive<u64>]) {
        let is_kept = |key: &Key| {
            let token = quorate_ring::token(key.as_bytes());
            !ranges.iter().any(|range| range.contains(&token))
        };
        self.answered_for.retain(|key, _| is_kept(key));
        self.at_risk.retain(|key, _| is_kept(key));
        self.applying.retain(|_, (key, ..)| is_kept(key));
        self.promised.retain(|key, _| is_kept(key));
    }

    /// Replaces the disk while no process runs. The new disk is not expected to hold what the node has acknowledged.
    pub(crate) fn replace_disk(&mut self, fs: FaultFs) {
        self.fs = fs;
        self.scrubbed = None;
        self.promised.clear();
        for versions in [&mut self.answered_for, &mut self.at_risk, &mut self.lost] {
            versions.clear();
        }
        for owes in [&mut self.owes, &mut self.owes_at_risk] {
            owes.clear();
        }
    }

    /// Ends the process and leaves the files as the next one finds them.
    pub(crate) fn end(&mut self, loss: Loss) {
        let fs = match loss {
            Loss::Process => self.fs.fork(),
            Loss::Power(crash) => self.fs.crash(crash),
        };
        fs.set_fault(None);
        self.has_broken_disk = false;
        // Drop the process only after copying the files: a dropped log flushes its queue, and those writes must go to
        // the discarded files.
        self.process = None;
        self.fs = fs;
        self.life += 1;
        self.started_us = u64::MAX;
        self.is_stopping = false;
        self.paused_until_us = 0;
        self.ends_after_actions = None;
        self.power_fails_after_operations = None;
        self.applying.clear();
        self.promising.clear();
        self.asked_to_keep.clear();
    }
}
