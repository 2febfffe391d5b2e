//! The end of a run with a fixed layout: the faults end, and the replicas must converge.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_record::{Key, NodeId, Record, Version};

use super::Run;
use crate::{
    Loss,
    check::{self, Violation},
    describe::{describe_key, describe_record},
    expiries::LONGEST_TTL_MS,
    name,
    network::micros,
};

/// How long tombstones may remain after the last fault. Versions can be seconds ahead of the clocks.
const FORGOTTEN_WITHIN: Duration = Duration::from_mins(2);

/// How long hints may take to be delivered after the last fault. A rejected hint is retried within 30 s.
const HINTS_WITHIN: Duration = Duration::from_secs(40);

/// The number of anti-entropy rounds during which converged replicas are checked for needless transfers.
const QUIET_ROUNDS: usize = 3;

/// The readable records of each node.
pub(super) type Dumps = BTreeMap<NodeId, BTreeMap<Key, Record>>;

impl Run {
    /// Ends all faults, and waits until replicas are equal and no work is left.
    pub(super) fn recover(&mut self) {
        self.clocks = self.world.clock_history();
        if self.scenario.node.anti_entropy_interval.is_none() {
            // Let open writes finish and store their hints, because without anti-entropy nothing else would deliver
            // them.
            self.world.run_for(self.actors.workload.patience());
        }
        self.world.remark(|| "all faults end".to_owned());
        self.disarm();
        self.check_subscribers();
        self.actors.nemesis.heal(&mut self.world);
        if self.scenario.rots() {
            self.actors.nemesis.rot_late(&mut self.world);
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
        self.world.run_for(self.actors.workload.patience());
        // A poll that was still in flight to a paused node was not cancelled at the end of the workload.
        self.deliver_results();
        if self.actors.workload.cancel_polls(&mut self.world) {
            self.world.run_for(self.actors.workload.patience());
        }
        self.world.declare_time_if_needed();
        let before = self.world.now();
        self.finish_transactions();
        healed += self.world.now() - before;
        if self.settings.has_transactions {
            // The last reads can write back to a majority, and leave the other owners to anti-entropy.
            healed = healed.max(self.world.now().saturating_sub(HINTS_WITHIN));
        }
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

        if self.scenario.forgets && self.world.broken().is_empty() {
            self.forget();
        }
        self.world.check_room_for_promises();
        self.deliver_results();
        self.settled_us = Some(micros(self.world.now()));
        self.world.count_healed();
        self.check_quiet(round);
    }

    /// Checks the subscribers before the final restart of all nodes, which would excuse any missing message.
    fn check_subscribers(&mut self) {
        if self.actors.pubsub.has_acted() {
            self.actors.nemesis.heal_core(&mut self.world, &[]);
            self.world.run_for(self.world.until_delays_end());
            self.deliver_results();
            self.actors.pubsub.check(&mut self.world);
        }
    }

    /// Checks that anti-entropy moves no records between equal replicas, in any of several rounds.
    fn check_quiet(&mut self, round: Duration) {
        let mut versions = self.records();
        let mut rewritten = 0;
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
        let nodes = self.world.nodes();
        let owners = self.scenario.quorum.n();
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
        let dumps = self.dumps();
        let write_us = 2 * micros(self.scenario.timeout);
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
        let due_ms = if self.scenario.corrects_clocks() {
            self.world.true_ms() + LONGEST_TTL_MS + self.scenario.node.max_clock_skew_ms
        } else {
            u64::MAX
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
                let key = describe_key(&hint.key);
                let record = describe_record(&hint.record);
                format!("{} holds a hint for {}: {key} {record}", name(holder), hint.target)
            })
            .collect();
        [hints, differing].concat().join("; ")
    }

    /// The keys whose owners differ, ignoring owners that have lost a record permanently.
    pub(super) fn diverged(&self, dumps: &Dumps) -> Vec<Violation> {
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
    pub(super) fn dumps(&self) -> Dumps {
        let may_be_purged = self.may_be_purged();
        let counts = |(_, record): &(Key, Record)| !may_be_purged(record);
        let dump =
            |node| (name(node), self.world.records(node).into_iter().filter(counts).collect());
        (0..self.world.nodes()).map(dump).collect()
    }

    pub(super) fn owners(&self, key: &Key) -> Vec<NodeId> {
        self.world.ring().owners_of_key(key.as_bytes()).copied().collect()
    }
}
