//! Runs one scenario, from its first event to the checks at its end.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_planted::Armed;
use quorate_quorum::{Quorum, Repair};
use quorate_record::{Key, NodeId, Record, Version};

use crate::{
    Coverage, Fault, Loss, Random, Scenario, Settings, Told, World,
    actors::{
        carts::{Carts, Tolerance, is_cart},
        operator::Operator,
        watchers::Watchers,
        workload::Workload,
    },
    check::{self, Last, Violation},
    describe::{describe_key, describe_record},
    expiries::{ClockHistory, LONGEST_TTL_MS},
    faults::Nemesis,
    limits, name,
    network::micros,
    options,
};

/// The result of a run.
#[derive(Debug)]
pub struct RunReport {
    /// The scenario.
    pub scenario: Scenario,
    /// The hash of all events. It depends only on the scenario and the settings.
    pub hash: u64,
    /// The number of events.
    pub events: u64,
    /// How much virtual time passed.
    pub took: Duration,
    /// How many requests succeeded and failed.
    pub told: Told,
    /// The faults and rare states that occurred.
    pub coverage: Coverage,
    /// The guarantees that were violated.
    pub violations: Vec<String>,
    /// For each key with a violation: its history, and each node's final record.
    pub tables: Vec<String>,
    /// The log, if it was asked for.
    pub log: Vec<String>,
}

impl RunReport {
    /// Whether there are no violations.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }
}

/// Clients stop after this much virtual time, even if operations are left.
const LONGEST: Duration = Duration::from_secs(180);

/// How long tombstones may remain after the last fault. Versions can be seconds ahead of the clocks.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(120);

/// How long hints may take to be delivered after the last fault. A rejected hint is retried within 30 s.
const HINTS_WITHIN: Duration = Duration::from_secs(40);

/// The number of anti-entropy rounds during which converged replicas are checked for needless transfers.
const QUIET_ROUNDS: usize = 3;

/// Runs a scenario with the default [`Settings`]; see [`run_with`].
#[must_use]
pub fn run(scenario: &Scenario, with_log: bool) -> RunReport {
    run_with(scenario, Settings::default(), with_log)
}

/// Runs a scenario: clients under faults, then recovery without faults, then the checkers.
#[must_use]
pub fn run_with(scenario: &Scenario, settings: Settings, with_log: bool) -> RunReport {
    let mut run = Run::new(scenario, settings, with_log);
    run.run_with_faults();
    run.recover();
    run.judge()
}

/// The readable records of each node.
type Dumps = BTreeMap<NodeId, BTreeMap<Key, Record>>;

/// A run in progress.
pub(crate) struct Run {
    scenario: Scenario,
    pub(crate) world: World,
    pub(crate) nemesis: Nemesis,
    workload: Workload,
    operator: Operator,
    watchers: Watchers,
    carts: Carts,
    has_small_limits: bool,
    /// The time at which all replicas were found to have converged.
    settled_us: Option<u64>,
    /// The history of the clocks while clients were sending requests.
    clocks: ClockHistory,
    /// The injection sites for rare behavior, which stay enabled until the faults end.
    armed: Option<Armed>,
}

impl Run {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, with_log: bool) -> Self {
        let seed = Random::stream(scenario.seed, "visits").number();
        let armed = Some(quorate_planted::arm(scenario.sites.iter().copied(), seed));
        let mut options = scenario.world();
        if settings.has_small_limits {
            limits::shrink_options(scenario.seed, &mut options.node);
        }
        if settings.stresses_polls && Random::stream(scenario.seed, "sync time").chance(0.5) {
            // With slow syncs, a watch often begins while all owners are still syncing a write.
            options.sync_time = Duration::from_millis(30);
        }
        let mut world = World::before_start(options);
        world.writes_arrive_once = scenario.atomic;
        if with_log {
            world.keep_log();
        }
        world.set_defaults(options::default_quorum(scenario), scenario.timeout);
        world.set_level(settings.level);
        world.config.fast_path = settings.fast_path;
        if settings.has_late_reads {
            world.delay_reads();
            world.set_read_faults(true);
        }
        if settings.has_small_limits {
            limits::shrink_capacities(scenario.seed, &mut world);
        }
        if scenario.has_conditions() {
            world.shrink_promise_tables(2..=2 * scenario.keys);
        }
        let mut watchers = Watchers::default();
        if settings.has_watchers {
            // A run that waits for its tombstones to be purged cannot have the default retention.
            let long = world.config.requests.watch_retention;
            let long = if scenario.forgets { Duration::from_secs(20) } else { long };
            watchers = Watchers::new(scenario.seed, &[Duration::ZERO, long], &mut world);
        }
        if !scenario.begins_in_part() {
            world.start_all(0..scenario.nodes);
        }
        let nemesis = Nemesis::new(scenario, &mut world);
        let workload = Workload::new(scenario, settings);
        Self {
            operator: Operator::new(scenario, settings),
            has_small_limits: settings.has_small_limits,
            scenario: scenario.clone(),
            carts: match settings.has_siblings {
                true => Carts::new(scenario.seed, &world),
                false => Carts::default(),
            },
            world,
            nemesis,
            workload,
            watchers,
            settled_us: None,
            clocks: ClockHistory::default(),
            armed,
        }
    }

    /// Runs the clients while faults come and go.
    pub(crate) fn run_with_faults(&mut self) {
        while !self.workload.is_over() && self.world.now() < LONGEST {
            let next = [
                self.world.next_us(),
                self.nemesis.next_us(),
                self.workload.next_us(),
                self.operator.next_us(),
                self.watchers.next_us(),
                self.carts.next_us(),
            ];
            let Some(next_us) = next.into_iter().flatten().min() else { break };
            if self.nemesis.next_us() == Some(next_us) {
                self.world.run_until_us(next_us);
                self.nemesis.act(&mut self.world);
            } else if self.workload.next_us() == Some(next_us) {
                self.world.run_until_us(next_us);
                self.workload.act(&mut self.world);
            } else if self.operator.next_us() == Some(next_us) {
                self.world.run_until_us(next_us);
                self.operator.act(&mut self.world);
            } else if self.watchers.next_us() == Some(next_us) {
                self.world.run_until_us(next_us);
                self.watchers.act(&mut self.world);
            } else if self.carts.next_us() == Some(next_us) {
                self.world.run_until_us(next_us);
                self.carts.act(&mut self.world);
            } else {
                self.world.step();
            }
            self.deliver_results();
        }
        self.carts.stop();
    }

    /// Disables all injection sites for rare behavior and the faults of reads, and adds the sites' hit counts to the coverage.
    pub(crate) fn disarm(&mut self) {
        self.world.set_read_faults(false);
        for (site, times) in self.armed.take().map(|armed| armed.fired()).unwrap_or_default() {
            self.world.coverage().add(site.name(), times);
        }
    }

    pub(crate) fn deliver_results(&mut self) {
        for result in self.world.take_results() {
            if !self.operator.take_result(&result, &mut self.world)
                && !self.watchers.take_result(&result, &mut self.world)
                && self.carts.take_result(&result, &mut self.world).is_none()
            {
                self.workload.take_result(&result, &mut self.world);
            }
        }
    }

    /// Ends all faults, and waits until replicas are equal and no work is left.
    fn recover(&mut self) {
        self.clocks = self.world.clock_history();
        if self.scenario.node.anti_entropy_interval.is_none() {
            // Let open writes finish and store their hints, because without anti-entropy nothing else would deliver
            // them.
            self.world.run_for(self.workload.patience());
        }
        self.world.remark(|| "all faults end".to_owned());
        self.disarm();
        self.nemesis.heal(&mut self.world);
        if self.scenario.rots() {
            self.nemesis.rot_late(&mut self.world);
        }
        (0..self.world.nodes()).for_each(|node| self.world.scrub(node));
        (0..self.world.nodes()).for_each(|node| self.world.check_sketches(node));
        self.deliver_results();
        let round = self.round();
        let mut healed = self.world.now();
        // Two rounds would be enough if one exchange could transfer all keys.
        let keys = usize::try_from(self.scenario.keys).unwrap_or(usize::MAX);
        let parts = keys.div_ceil(self.scenario.node.anti_entropy_max_per_tick);
        let rounds = u32::try_from(2 * parts + 4).unwrap_or(u32::MAX);
        let limit = HINTS_WITHIN + rounds * round;
        // Give the nodes time to reconnect.
        self.world.run_for(self.workload.patience());
        // A poll that was still in flight to a paused node was not cancelled at the end of the workload.
        self.deliver_results();
        if self.workload.cancel_polls(&mut self.world) {
            self.world.run_for(self.workload.patience());
        }
        self.world.declare_time_if_needed();
        while !self.is_settled() {
            if self.world.now() - healed > limit
                && self.scenario.node.anti_entropy_interval.is_none()
                && self.world.all_count()
                && self.hints_left() == 0
                && self.differs_only_by_lost_disks()
            {
                self.world.coverage().count("state: write lost with the disk that had its hint");
                self.switch_on_anti_entropy();
                healed = self.world.now();
            }
            if !self.world.broken().is_empty() {
                break; // after a violation, it may never settle
            }
            if self.world.now() - healed > limit {
                let unsettled = self.unsettled();
                let what = format!("not settled {limit:?} after all faults ended: {unsettled}");
                self.world.breaks(format!("[settled] {what}"));
                break;
            }
            self.world.run_for(Duration::from_millis(500));
        }
        self.operator.check_level(&mut self.world);
        if self.scenario.forgets && self.world.broken().is_empty() {
            self.forget();
        }
        self.world.check_room_for_promises();
        self.deliver_results();
        self.settled_us = Some(micros(self.world.now()));
        self.world.count_healed();
        self.check_quiet(round);
        self.watchers.check(&mut self.world);
    }

    /// Checks that anti-entropy moves no records between equal replicas, in any of several rounds.
    fn check_quiet(&mut self, round: Duration) {
        let (mut versions, mut rewritten) = (self.records(), 0);
        let mut moved_before = None;
        for _ in 0..=QUIET_ROUNDS {
            self.world.run_for(round);
            // A key that is written back to resolve a promise may need anti-entropy to reach some of its owners.
            let known = versions.len();
            versions.append(&mut self.records());
            rewritten += versions.len() - known;
            // Ignore the first round, because exchanges that were already running may still report transfers.
            moved_before.get_or_insert_with(|| self.moved());
        }
        let moved = self.moved() - moved_before.unwrap_or_default();
        // If a replica has permanently lost its newest record, every exchange in either direction offers it an older
        // one, which it rejects.
        let in_vain = self.lost_for_good(&self.dumps()).len() * 8 * QUIET_ROUNDS;
        // Owners purge a record at different times. Until the last one has, it offers the record to the others. If that
        // is an expired value, they make it a tombstone, which moves like a rewritten record and is purged in turn.
        let may_be_purged = self.may_be_purged();
        let purged = versions.values().filter(|record| may_be_purged(record));
        let purged: usize = purged.map(|record| if record.is_tombstone() { 1 } else { 3 }).sum();
        // Each owner may offer it to each one that has purged it earlier, in an exchange that either of them starts.
        let (nodes, owners) = (self.world.nodes(), self.scenario.quorum.n());
        let offers = nodes.max(owners * (owners - 1));
        if moved > ((in_vain + 2 * rewritten) * nodes + purged * offers) as u64 {
            let what = format!("anti-entropy moves {moved} records between equal replicas");
            self.world.breaks(format!("[settled] {what}"));
        }
    }

    /// Returns a predicate for whether some node may have purged a record by now.
    fn may_be_purged(&self) -> impl Fn(&Record) -> bool + use<> {
        let horizons = (0..self.world.nodes()).map(|node| self.world.horizon(node));
        let horizon = horizons.max().unwrap_or_default();
        let wall_ms = (0..self.world.nodes()).map(|node| self.world.wall_ms(node)).max();
        let expired_ms = horizon.wall_ms().min(wall_ms.unwrap_or(0));
        move |record| {
            let is_gone = record.is_tombstone() || record.has_expired(expired_ms);
            is_gone && record.version.timestamp < horizon
        }
    }

    /// Every record on any node.
    fn records(&self) -> BTreeMap<(Key, Version), Record> {
        let records = (0..self.world.nodes()).flat_map(|node| self.world.records(node));
        records.map(|(key, record)| ((key, record.version), record)).collect()
    }

    /// Whether a lost disk explains every owner that lacks the newest record of a key.
    fn differs_only_by_lost_disks(&self) -> bool {
        // A write may reach a replica, or become a hint, as late as twice its timeout.
        let (dumps, write_us) = (self.dumps(), 2 * micros(self.scenario.timeout));
        self.diverged(&dumps).iter().all(|Violation { key, .. }| {
            let held = |owner: &NodeId| dumps[owner].get(key).map(|record| record.version);
            let owners = self.owners(key);
            let Some(newest) = owners.iter().filter_map(held).max() else { return false };
            let mut behind = owners.iter().filter(|it| held(it) != Some(newest)).peekable();
            behind.peek().is_some()
                && behind.all(|it| self.world.was_lost_with_a_disk(*it, key, newest, write_us))
        })
    }

    /// Restarts all nodes with anti-entropy enabled. Nothing else can deliver a write whose hint was lost with a disk.
    fn switch_on_anti_entropy(&mut self) {
        self.scenario.node.anti_entropy_interval = Some(Duration::from_millis(200));
        for node in 0..self.world.nodes() {
            self.world.reconfigure(node, self.scenario.files, self.scenario.node.clone());
            self.world.end(node, Loss::Process);
            if let Err(error) = self.world.start(node) {
                self.world.breaks(format!("{} does not start: {error}", name(node)));
            }
        }
    }

    /// Waits until all nodes have purged every tombstone.
    fn forget(&mut self) {
        let until = self.world.now() + FORGOTTEN_WITHIN;
        // A value that was written while most clocks were a year ahead expires in a year.
        let due_ms = match self.scenario.corrects_clocks() {
            true => self.world.true_ms() + LONGEST_TTL_MS + self.scenario.node.max_clock_skew_ms,
            false => u64::MAX,
        };
        while self.world.now() < until && self.world.broken().is_empty() {
            let nodes = 0..self.world.nodes();
            let left: u64 = nodes.map(|node| self.world.purgeable(node, due_ms)).sum();
            if left == 0 {
                return self.world.coverage().count("state: all tombstones forgotten");
            }
            self.world.run_for(Duration::from_millis(500));
        }
        if self.world.broken().is_empty() {
            let left: Vec<u64> =
                (0..self.world.nodes()).map(|node| self.world.purgeable(node, due_ms)).collect();
            self.world.breaks(format!("[forgotten] tombstones are left on the nodes: {left:?}"));
        }
    }

    /// The duration of one anti-entropy round, in which every node has an exchange with every other.
    fn round(&self) -> Duration {
        let interval = self.scenario.node.anti_entropy_interval.unwrap_or_default();
        let peers = u32::try_from(self.scenario.nodes).unwrap_or(u32::MAX);
        (interval + Duration::from_millis(20)) * peers
    }

    /// How many records anti-entropy has moved.
    fn moved(&self) -> u64 {
        let nodes =
            (0..self.world.nodes()).filter_map(|node| self.world.node(node)?.anti_entropy());
        nodes.map(|stats| stats.total_pulled + stats.total_pushed).sum()
    }

    fn is_settled(&self) -> bool {
        self.world.all_count() && self.hints_left() == 0 && self.diverged(&self.dumps()).is_empty()
    }

    fn hints_left(&self) -> u64 {
        let nodes = (0..self.world.nodes()).filter_map(|node| self.world.node(node));
        nodes.map(|node| node.hints().stats(0).count).sum()
    }

    fn unsettled(&self) -> String {
        let differing = self.diverged(&self.dumps());
        let differing: Vec<String> = differing.iter().map(ToString::to_string).collect();
        let held = |holder: usize| self.world.hints(holder).into_iter();
        let hints: Vec<String> = (0..self.world.nodes())
            .flat_map(|holder| held(holder).map(move |hint| (holder, hint)))
            .map(|(holder, hint)| {
                let (key, record) = (describe_key(&hint.key), describe_record(&hint.record));
                format!("{} holds a hint for {}: {key} {record}", name(holder), hint.target)
            })
            .collect();
        [hints, differing].concat().join("; ")
    }

    /// The keys whose owners differ, ignoring owners that have lost a record permanently.
    fn diverged(&self, dumps: &Dumps) -> Vec<Violation> {
        let lost = self.lost_for_good(dumps);
        let able = |key: &Key| {
            let mut owners = self.owners(key);
            owners.retain(|&owner| !lost.contains(&(owner, key)));
            owners
        };
        check::converged(dumps, able)
    }

    /// The pairs of owner and key for which the owner's record is damaged and newer than every surviving copy. Such an
    /// owner keeps reporting the damaged version, because an acknowledgement may depend on it, and so rejects older
    /// records.
    fn lost_for_good<'a>(&self, dumps: &'a Dumps) -> BTreeSet<(NodeId, &'a Key)> {
        let mut greatest: BTreeMap<&Key, Version> = BTreeMap::new();
        for (key, record) in dumps.values().flatten() {
            let known = greatest.entry(key).or_insert(record.version);
            *known = record.version.max(*known);
        }
        let nodes = (0..self.world.nodes()).map(|node| (node, name(node)));
        nodes
            .flat_map(|(node, id)| greatest.iter().map(move |(key, left)| (node, id, *key, *left)))
            .filter(|&(node, id, key, left)| {
                self.world.is_damaged(node)
                    && !dumps[&id].contains_key(key)
                    && self.world.version(node, key) > Some(left)
            })
            .map(|(_, id, key, _)| (id, key))
            .collect()
    }

    /// The records of each node, without those that some node may have purged.
    fn dumps(&self) -> Dumps {
        let may_be_purged = self.may_be_purged();
        let counts = |(_, record): &(Key, Record)| !may_be_purged(record);
        let dump =
            |node| (name(node), self.world.records(node).into_iter().filter(counts).collect());
        (0..self.world.nodes()).map(dump).collect()
    }

    fn owners(&self, key: &Key) -> Vec<NodeId> {
        self.world.ring().owners_of_key(key.as_bytes()).copied().collect()
    }

    fn judge(mut self) -> RunReport {
        // An overloaded node may delay a poll for any time.
        if !self.has_small_limits {
            self.workload.check_polls(&mut self.world);
        }
        let tolerance = self.tolerance();
        self.carts.judge(tolerance, &mut self.world);
        let dumps = self.dumps();
        let mut last: BTreeMap<Key, Last> = BTreeMap::new();
        for (key, record) in dumps.values().flatten().filter(|(key, _)| !is_cart(key)) {
            let value = self.workload.value_of(key, record);
            let held = Last { version: record.version, value };
            let known = last.entry(key.clone()).or_insert(held);
            if known.version < held.version {
                *known = held;
            }
        }
        let history = &self.workload.history;
        // A replica that lost acknowledged data to corruption violates these guarantees until it is repaired.
        let rotten = self.scenario.rots();
        let sound = |_| !rotten;
        let atomic = self.scenario.atomic;
        let blocking = self.scenario.node.read_repair == Repair::Blocking;
        let mut violations: Vec<Violation> = Vec::new();
        violations.extend(check::honest(history, |key| self.owners(key)));
        violations.extend(check::regular(history, sound));
        violations.extend(check::order(history, sound));
        violations.extend(check::read_order(history, |_| (blocking || atomic) && !rotten));
        if atomic && !rotten {
            violations.extend(check::atomic(history, false, |_| true));
        }
        // Runs with conditional writes keep a separate history, which `Swaps` checks.
        if !self.scenario.has_conditions() {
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
        let (swapped, swap_tables) = self.workload.swaps.judge(&self.clocks, self.world.coverage());
        let violations = violations.chain(swapped).collect();
        self.report(violations, tables.into_values().chain(swap_tables).collect())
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
    pub(crate) fn report(mut self, violations: Vec<String>, tables: Vec<String>) -> RunReport {
        for fault in [Fault::Delay, Fault::Reordering, Fault::Spike] {
            if self.scenario.of(fault) > 0.0 {
                self.world.coverage().count(fault.name());
            }
        }
        for node in 0..self.world.nodes() {
            self.world.count_what_it_did(node);
        }
        let seen = self.world.broken().iter().cloned();
        let violations = seen.chain(violations).collect();
        RunReport {
            hash: self.world.trace().hash(),
            events: self.world.trace().events(),
            took: self.world.now(),
            told: self.workload.told,
            coverage: self.world.coverage().clone(),
            violations,
            tables,
            log: self.world.trace().lines().to_vec(),
            scenario: self.scenario,
        }
    }

    fn table(&self, key: &Key, dumps: &Dumps) -> String {
        let mut table = format!("{}\n", describe_key(key));
        table += &self.workload.history.table_of_key(key).to_string();
        for (node, dump) in dumps {
            let Some(record) = dump.get(key) else { continue };
            let value = self.workload.value_of(key, record);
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
