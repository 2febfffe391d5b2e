//! A cluster of real nodes in one thread, with virtual time.
//!
//! These invariants are checked at every event:
//!
//! - Each command gets one reply, within its timeout.
//! - Each open request is in one part of its node's `Coordinator`, whose tickets, queues and byte counts match.
//! - The memory ledger adds up, no reservation outlasts its work, and nothing waits while there is room.
//! - A replica keeps every version that it has acknowledged, or a newer one, across any restart.
//! - Acknowledged hints are kept until they are delivered, and hints stay within their size limit.
//! - No replica stores a version from the far future, or shows clients a version above that of its record.
//! - No two attempts of transactions have the same journal and number.
//! - A node reports corruption if and only if its files are corrupt.
//! - A node is connected to only one process of each peer, and to no node of another cluster.

mod acknowledged;
mod agenda;
mod attempts;
mod available;
pub(crate) mod backups;
mod clocks;
mod commands;
mod counts;
pub(crate) mod dates;
#[cfg(test)]
mod expiry_tests;
mod extra;
mod faults;
mod fences;
mod handshakes;
mod health;
mod hosts;
mod late_reads;
pub(crate) mod layouts;
pub(crate) mod log_reads;
mod memory;
mod meter;
mod nodes;
mod owed;
mod pages;
mod pending_writes;
mod plain_writes;
mod promises;
mod purges;
mod startup;
mod stores;
pub(crate) mod subscribers;
mod wires;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    time::{Duration, Instant},
};

use quorate_layout::{Grouping, Layout};
use quorate_node::{Input, Node, NodeOptions, Now};
use quorate_quorum::Quorum;
use quorate_record::{Hint, Key, NodeId, Record, Timestamp, Version};
use quorate_ring::Ring;
use quorate_storage::fault::FaultFs;

pub use self::commands::{CommandResult, Deadline, NoReply};
use self::{
    agenda::{Happening, Planned},
    commands::OpenCommand,
    handshakes::Handshake,
    layouts::{Layouts, layout},
    purges::Purges,
    startup::ClusterConfig,
};
pub(crate) use self::{clocks::CATCH_UP, plain_writes::PlainWrite, wires::HoldsBack};
use crate::{
    Coverage, FileOptions, NetworkOptions, Random, Trace,
    machine::Machine,
    network::{Network, Way, micros},
};

/// The size of a simulated cluster, and the behavior of its nodes, disks and network.
#[derive(Clone, Debug)]
pub struct WorldOptions {
    /// The seed of all random choices.
    pub seed: u64,
    /// How many nodes there are; they are called n1, n2, …
    pub nodes: usize,
    /// How many of them own each key.
    pub owners: usize,
    /// The options of every node.
    pub node: NodeOptions,
    /// The options of every node's files.
    pub files: FileOptions,
    /// The delays and fault rates of the network.
    pub network: NetworkOptions,
    /// The mean time that a log takes to write and sync one batch.
    pub sync_time: Duration,
    /// The chance that writing and syncing a batch takes up to five seconds longer.
    pub slow_turn: f64,
}

impl Default for WorldOptions {
    /// Three nodes that each own every key, and no faults.
    fn default() -> Self {
        Self {
            seed: 0,
            nodes: 3,
            owners: 3,
            node: NodeOptions::default(),
            files: FileOptions::default(),
            network: NetworkOptions::default(),
            sync_time: Duration::from_micros(500),
            slow_turn: 0.0,
        }
    }
}

/// A cluster of real nodes over simulated files, clocks and connections; nodes are numbered from 0.
///
/// Everything happens on the caller's thread and in virtual time, and the same calls with the same seed give the same results.
pub struct World {
    options: WorldOptions,
    pub(crate) config: ClusterConfig,
    machines: Vec<Machine>,
    /// The handshakes in progress, by connection number.
    handshakes: BTreeMap<u64, Handshake>,
    /// All versions that some node has promised in the first phase of a conditional write.
    pub(crate) promised: BTreeSet<Version>,
    /// The versions of writes outside rounds that some owner has rejected as too low.
    pub(crate) outbid_writes: BTreeSet<Version>,
    /// The promises that were released unused.
    released: BTreeSet<Version>,
    layouts: Layouts,
    /// How far ahead of true time the time was that an operator last declared with `Command::DeclareTime`.
    declared_ahead_us: i64,
    /// The periods in which a majority of clocks was wrong. The last range ends at `u64::MAX` until all clocks are right again.
    clock_outages_us: Vec<std::ops::Range<u64>>,
    /// The requests that a node with a wrong clock has served on its own.
    lone_clocks_us: Vec<std::ops::Range<u64>>,
    network: Network,
    disk: Random,
    /// How reads miss the page cache; `None` if they never do.
    late_reads: Option<late_reads::LateReads>,
    agenda: BinaryHeap<Reverse<Planned>>,
    planned: u64,
    now_us: u64,
    origin: Instant,
    open: BTreeMap<u64, OpenCommand>,
    /// The waits of blocking commands that are on their way to a node.
    arriving_waits: BTreeSet<u64>,
    next_request: u64,
    results: Vec<CommandResult>,
    pub(crate) subscribers: subscribers::Subscribers,
    /// When the first vote on the successor of each epoch began.
    votes_us: BTreeMap<u64, u64>,
    /// How many disks were replaced by empty ones or by old copies.
    pub(crate) lost_disks: u64,
    /// Whether commands take time to reach their node.
    delays_commands: bool,
    trace: Trace,
    coverage: Coverage,
    /// The variants of inputs and commands that were counted in `coverage`.
    variants: Vec<&'static str>,
    broken: Vec<String>,
    pub(crate) broken_keys: BTreeSet<Key>,
    purges: Purges,
    pages: pages::Pages,
    pending_writes: pending_writes::PendingWrites,
    attempts: attempts::Attempts,
    restarts: dates::Restarts,
    health: health::Health,
    availability: available::Availability,
    /// The work of requests; `None` while it is not being counted. Scripts take no time while it is.
    pub(crate) meter: Option<meter::Meter>,
    pub(crate) required: BTreeMap<Key, acknowledged::Acknowledged>,
    /// The greatest version of each key that a local quorum of each zone has acknowledged.
    pub(crate) required_in_zones: BTreeMap<(String, Key), Version>,
    plain_writes: BTreeMap<Key, BTreeMap<Version, PlainWrite>>,
    /// The fulfilled and open promises that an unfinished review has found, by node and process.
    reviewed_promises: BTreeMap<(usize, u64), (usize, usize)>,
    /// Requests between nodes that match this filter stay in the network until the filter changes.
    pub(crate) holds_back: Option<HoldsBack>,
    /// Whether the network never duplicates a request to store a client's write. Atomic requests rely on that
    /// (`docs/design/ring-and-quorums.md`).
    pub(crate) writes_arrive_once: bool,
    /// Whether a founding layout gets replica groups, if its zones allow that.
    pub(crate) founds_with_groups: bool,
    /// Whether the machines are on three hosts, each of which is a zone.
    pub(crate) has_hosts: bool,
    at_this_time: u32,
    /// The buffer for encoding frames, kept to reuse its allocation.
    encoded: Vec<u8>,
}

/// This many events without time passing mean a livelock.
const MAX_EVENTS_AT_A_TIME: u32 = 200_000;

impl World {
    /// A world whose nodes have just been started.
    ///
    /// # Panics
    /// If `options.nodes` and `options.owners` do not form a valid ring.
    #[must_use]
    pub fn new(options: WorldOptions) -> Self {
        let mut world = Self::before_start(options);
        world.start_all(0..world.nodes());
        world
    }

    /// A world with empty disks, in which no node has been started yet.
    ///
    /// # Panics
    /// If `options.nodes` and `options.owners` do not form a valid ring.
    #[must_use]
    pub fn before_start(options: WorldOptions) -> Self {
        let machine = |node| Machine::new(name(node), options.files, options.node.clone());
        let wires = Random::stream(options.seed, "network");
        let founding = layout(0..options.nodes, options.owners);
        Self {
            layouts: Layouts::new(founding.clone()),
            config: ClusterConfig::new(founding),
            machines: (0..options.nodes).map(machine).collect(),
            handshakes: BTreeMap::new(),
            promised: BTreeSet::new(),
            outbid_writes: BTreeSet::new(),
            released: BTreeSet::new(),
            // Reserve one more endpoint for an extra process.
            network: Network::new(options.network.clone(), options.nodes + 1, wires),
            declared_ahead_us: i64::MIN,
            clock_outages_us: Vec::new(),
            lone_clocks_us: Vec::new(),
            disk: Random::stream(options.seed, "disk"),
            late_reads: None,
            agenda: BinaryHeap::new(),
            planned: 0,
            now_us: 0,
            origin: some_instant(),
            open: BTreeMap::new(),
            arriving_waits: BTreeSet::new(),
            next_request: 0,
            results: Vec::new(),
            subscribers: subscribers::Subscribers::default(),
            votes_us: BTreeMap::new(),
            lost_disks: 0,
            delays_commands: true,
            variants: Vec::new(),
            trace: Trace::default(),
            coverage: Coverage::default(),
            broken: Vec::new(),
            broken_keys: BTreeSet::new(),
            purges: Purges::default(),
            pages: pages::Pages::default(),
            pending_writes: pending_writes::PendingWrites::default(),
            attempts: attempts::Attempts::default(),
            restarts: dates::Restarts::default(),
            health: health::Health::default(),
            availability: available::Availability::default(),
            meter: None,
            required: BTreeMap::new(),
            required_in_zones: BTreeMap::new(),
            plain_writes: BTreeMap::new(),
            reviewed_promises: BTreeMap::new(),
            holds_back: None,
            writes_arrive_once: false,
            founds_with_groups: false,
            has_hosts: false,
            at_this_time: 0,
            encoded: Vec::new(),
            options,
        }
    }

    /// Sets the default quorum and timeout of requests. Call it before any node starts.
    pub(crate) fn set_defaults(&mut self, quorum: Quorum, timeout: Duration) {
        let founding = Layout::of_ring(self.ring(), quorum.r(), quorum.w());
        self.found(founding.expect("the quorum fits the ring"));
        self.config.requests.quorum = quorum;
        self.config.requests.timeout = timeout;
    }

    fn found(&mut self, founding: Layout) {
        let mut founding = self.on_hosts(founding);
        if self.founds_with_groups {
            founding = founding.regrouped(&founding, &Grouping::On([].into())).unwrap_or(founding);
        }
        let earlier = self.config.requests;
        self.config.requests = ClusterConfig::new(founding.clone()).requests;
        self.config.requests.timeout_follows_distance = earlier.timeout_follows_distance;
        self.config.requests.watch_retention = earlier.watch_retention;
        self.config.requests.idempotency_ttl = earlier.idempotency_ttl;
        self.config.requests.is_plain_by_default = earlier.is_plain_by_default;
        self.config.requests.collection_record_bytes = earlier.collection_record_bytes;
        self.config.requests.trees = earlier.trees;
        self.layouts = Layouts::new(founding.clone());
        self.config.founding = founding;
    }

    /// The time since the start of the world.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_micros(self.now_us)
    }

    /// How many nodes there are, running or not.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.options.nodes
    }

    /// The ring with which the cluster was founded.
    #[must_use]
    pub fn ring(&self) -> &Ring<NodeId> {
        self.founding_ring()
    }

    /// A node, if it is running.
    #[must_use]
    pub fn node(&self, node: usize) -> Option<&Node> {
        self.machines[node].process.as_ref().map(|process| &process.node)
    }

    /// The hints in a node's queue; empty if the node is down or its disk fails.
    pub(crate) fn hints(&self, node: usize) -> Vec<Hint> {
        self.readable_hints(node).unwrap_or_default()
    }

    /// The hints in a node's queue; `None` if the node is down or its disk fails.
    pub(crate) fn readable_hints(&self, node: usize) -> Option<Vec<Hint>> {
        self.machines[node].process.as_ref()?.hints()
    }

    /// Whether a node is running, paused or not.
    #[must_use]
    pub fn is_running(&self, node: usize) -> bool {
        self.machines[node].process.is_some()
    }

    /// The owners of a key, by number.
    #[must_use]
    pub fn owners_of(&self, key: &Key) -> Vec<usize> {
        let ring = self.present_ring();
        let owners: Vec<NodeId> = ring.owners_of_key(key.as_bytes()).copied().collect();
        owners.iter().filter_map(|id| self.number_of(*id)).collect()
    }

    /// All records that a running node holds and can read.
    #[must_use]
    pub fn records(&self, node: usize) -> Vec<(Key, Record)> {
        let process = self.machines[node].process.as_ref();
        let scanned = process.map(|process| process.store().scan(None, usize::MAX));
        scanned.and_then(Result::ok).unwrap_or_default().records
    }

    /// The size of the records on a running node.
    pub(crate) fn live_bytes(&self, node: usize) -> u64 {
        self.machines[node].process.as_ref().map_or(0, |it| it.store().stats().live_bytes)
    }

    /// The number of tombstones on a running node, plus one if it holds any value with an expiry.
    #[must_use]
    pub fn tombstones(&self, node: usize) -> u64 {
        self.purgeable(node, u64::MAX)
    }

    /// The number of tombstones on a running node, plus one if it holds any value that expires by `due_ms`.
    pub(crate) fn purgeable(&self, node: usize, due_ms: u64) -> u64 {
        let store = self.machines[node].process.as_ref().map(|process| process.store());
        store.map_or(0, |store| store.tombstones() + u64::from(store.has_expired(due_ms)))
    }

    /// The wall clock of a node, in milliseconds since the Unix epoch.
    pub(crate) fn wall_ms(&self, node: usize) -> u64 {
        self.now_at(node).wall_ms
    }

    /// The purge horizon of a running node.
    #[must_use]
    pub fn horizon(&self, node: usize) -> Timestamp {
        let process = self.machines[node].process.as_ref();
        process.map(|process| process.store().horizon()).unwrap_or_default()
    }

    /// A running node's record of a key, if it is readable.
    #[must_use]
    pub fn record(&self, node: usize, key: &Key) -> Option<Record> {
        self.machines[node].process.as_ref()?.store().get(key).ok()?
    }

    /// Whether a machine's files were corrupted by a fault.
    pub(crate) fn is_damaged(&self, node: usize) -> bool {
        self.machines[node].damaged
    }

    /// The version of a running node's record of a key, even if the record is unreadable.
    #[must_use]
    pub fn version(&self, node: usize, key: &Key) -> Option<Version> {
        self.machines[node].process.as_ref()?.store().version(key)
    }

    /// The files of a machine.
    #[must_use]
    pub fn files(&self, node: usize) -> &FaultFs {
        &self.machines[node].fs
    }

    /// The events so far.
    #[must_use]
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Keeps a readable log from now on, see [`Trace::lines`].
    pub fn keep_log(&mut self) {
        self.trace.keep_lines();
    }

    /// Adds a line to the log.
    pub fn remark(&mut self, line: impl FnOnce() -> String) {
        self.trace.line(self.now_us, line);
    }

    /// The faults and states that were reached so far.
    pub fn coverage(&mut self) -> &mut Coverage {
        &mut self.coverage
    }

    /// The violations that were detected so far.
    #[must_use]
    pub fn broken(&self) -> &[String] {
        &self.broken
    }

    /// The network's options, which can be changed at any time.
    pub fn network(&mut self) -> &mut NetworkOptions {
        &mut self.network.options
    }

    /// Lets virtual time pass.
    pub fn run_for(&mut self, span: Duration) {
        let end_us = self.now_us + micros(span);
        self.run_until_us(end_us);
    }

    /// The time of the next event.
    pub(crate) fn next_us(&self) -> Option<u64> {
        self.agenda.peek().map(|planned| planned.0.at_us)
    }

    /// Identifies the process of a node that has been a member ever since `epoch`.
    pub(crate) fn member_process(&self, node: usize, epoch: u64) -> Option<u64> {
        (self.is_running(node) && !self.has_left_since(node, epoch))
            .then(|| self.machines[node].life)
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.now_us
    }

    pub(crate) fn run_until_us(&mut self, end_us: u64) {
        while self.next_us().is_some_and(|at_us| at_us <= end_us) {
            self.step();
        }
        self.advance(end_us);
    }

    /// Processes the next event.
    pub(crate) fn step(&mut self) {
        if let Some(Reverse(planned)) = self.agenda.pop() {
            self.advance(planned.at_us);
            self.at_this_time += 1;
            if self.at_this_time == MAX_EVENTS_AT_A_TIME {
                self.breaks("livelock: events follow each other without time passing".to_owned());
                return self.agenda.clear();
            }
            self.happen(planned.what);
        }
    }

    pub(crate) fn breaks(&mut self, what: String) {
        self.remark(|| format!("BROKEN: {what}"));
        self.broken.push(what);
    }

    /// Records a violation, and adds the history of its key to the report.
    pub(crate) fn breaks_about(&mut self, key: &Key, what: String) {
        self.broken_keys.insert(key.clone());
        self.breaks(what);
    }

    fn advance(&mut self, to_us: u64) {
        if to_us > self.now_us {
            self.now_us = to_us;
            self.at_this_time = 0;
        }
    }

    fn happen(&mut self, what: Happening) {
        if let Some(node) = self.concerns(&what) {
            let machine = &self.machines[node];
            if machine.paused_until_us > self.now_us && machine.process.is_some() {
                let mut until_us = machine.paused_until_us;
                if matches!(what, Happening::Command { .. }) {
                    // Check again every second, so that a client does not wait out the pause if the process has ended.
                    until_us = until_us.min(self.now_us + 1_000_000);
                }
                return self.plan(until_us, what);
            }
        }
        match what {
            Happening::Command { node, submission } => self.command_arrives(node, *submission),
            Happening::Cancel { node, request } => self.cancel_arrives(node, request),
            Happening::Abandon { node, request } => self.abandonment_arrives(node, request),
            Happening::AttemptStarted { node, request } => {
                self.start_of_attempt_arrives(node, request)
            }
            Happening::EndWait { node, request } => self.end_of_wait_arrives(node, request),
            Happening::Arrive { connection, way, frame, corrupted, replayed } => {
                self.arrive(connection, way, frame, corrupted, replayed);
            }
            Happening::Wake { node, life } => self.wake(node, life),
            Happening::Turn { node, life, which } => self.turn(node, life, which),
            Happening::Scan { node, life, id, op } => self.scan(node, life, id, *op),
            Happening::Stored { node, life, id, result } => {
                if self.machines[node].life == life {
                    self.input(node, Input::Stored { id, result: *result });
                }
            }
            Happening::RunRead { node, life, id, read } => self.run_read(node, life, id, read),
            Happening::FinishRead { node, life, id, read, result } => {
                self.finish_read(node, life, id, *read, *result);
            }
            Happening::Evaluate { node, life, job } => self.evaluate(node, life, *job),
            Happening::ReplyRead { node, life, request } => self.reply_read(node, life, request),
            Happening::Dial { from, life, to } => self.dial(from, life, to),
            Happening::Broken { connection } => self.lose(connection),
        }
    }

    /// The machine whose pause delays this event.
    fn concerns(&self, what: &Happening) -> Option<usize> {
        match what {
            Happening::Command { node, .. }
            | Happening::Cancel { node, .. }
            | Happening::Abandon { node, .. }
            | Happening::AttemptStarted { node, .. }
            | Happening::EndWait { node, .. }
            | Happening::Wake { node, .. }
            | Happening::Scan { node, .. }
            | Happening::Evaluate { node, .. }
            | Happening::ReplyRead { node, .. }
            | Happening::Stored { node, .. }
            | Happening::RunRead { node, .. }
            | Happening::FinishRead { node, .. }
            | Happening::Turn { node, .. } => Some(*node),
            Happening::Dial { from, .. } => Some(*from),
            Happening::Arrive { connection, way, .. } => {
                let connection = self.network.connection(*connection)?;
                Some(match way {
                    Way::ToAcceptor => connection.acceptor,
                    Way::ToDialer => connection.dialer,
                })
            }
            Happening::Broken { connection } => Some(self.network.connection(*connection)?.dialer),
        }
    }

    fn plan(&mut self, at_us: u64, what: Happening) {
        self.planned += 1;
        self.agenda.push(Reverse(Planned { at_us, number: self.planned, what }));
    }

    pub(crate) fn now_at(&self, node: usize) -> Now {
        let instant = self.origin + Duration::from_micros(self.now_us);
        Now { instant, wall_ms: self.machines[node].clock.wall_ms(self.now_us) }
    }

    fn number_of(&self, id: NodeId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == id)
    }
}

/// The id of the node with this number: n1 for 0, and so on.
#[must_use]
pub fn name(node: usize) -> NodeId {
    NodeId::new(&format!("n{}", node + 1)).expect("a short plain name")
}

#[expect(clippy::disallowed_methods, reason = "the instant from which virtual time counts")]
fn some_instant() -> Instant {
    Instant::now()
}
