//! Clients that watch a prefix, and the invariant `told`: the last change of each key reaches each watcher.
//!
//! Watchers disconnect, pause and resume on other nodes. One that is told that its position is gone starts again, and is then
//! owed only later changes. That needs one of the [reasons](crate::exceptions::streams) that the guarantee states.
//!
//! `told` is checked after the replicas have converged.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_node::{Command, KeyChange, Rejection, Reply, WatchCommand, WatchPosition};
use quorate_record::{Key, Timestamp, Version, internal::JournalId};

use super::Actor;
use crate::{CommandResult, Deadline, Random, World, exceptions::streams::LostPosition};

/// The prefixes of the watchers. The last two select some keys of the layout runs and of the other runs.
const PREFIXES: [&str; 4] = ["", "", "plain1", "key1"];

const TIMEOUT: Duration = Duration::from_secs(2);

/// The longest time between two batches, as documented for keep-alives.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// How long a watcher may take to catch up after the replicas have converged.
const CATCH_UP: Duration = Duration::from_mins(2);

/// The watchers of a run. The default has none.
#[derive(Default)]
pub(crate) struct Watchers {
    watchers: Vec<Watcher>,
    is_active: bool,
    /// Whether purging is delayed for longer than the run, so that only lost data can invalidate a position.
    is_retained: bool,
}

struct Watcher {
    random: Random,
    command: WatchCommand,
    node: usize,
    request: Option<u64>,
    /// When to send the next command, or to cancel the open one.
    next_us: Option<u64>,
    /// When the first batch of the watch was received.
    opened_us: u64,
    /// The epoch of its node when the current stream was opened.
    epoch: u64,
    /// When the last batch was received.
    previous_batch_us: u64,
    /// Lower bounds for the starts of the previous and the current pass over all logs. The position has no gap from before the
    /// previous one.
    passes_us: [u64; 2],
    /// The newest version of each key that was on its way to any store when the watch began.
    before: BTreeMap<Key, Version>,
    /// The reported versions of each key, and whether they are deletes.
    told: BTreeMap<Key, BTreeSet<(Version, bool)>>,
    /// The last change of each key among those with the greatest order. A sibling set can change without a new order.
    last: BTreeMap<Key, KeyChange>,
}

impl Actor for Watchers {
    fn next_us(&self) -> Option<u64> {
        self.watchers.iter().filter(|_| self.is_active).filter_map(|it| it.next_us).min()
    }

    fn act(&mut self, world: &mut World) {
        let now_us = world.now_us();
        let is_due =
            |it: &&mut Watcher| self.is_active && it.next_us.is_some_and(|at| at <= now_us);
        for watcher in self.watchers.iter_mut().filter(is_due) {
            watcher.next_us = None;
            if let Some(request) = watcher.request {
                world.cancel(request);
                continue;
            }
            watcher.submit(world);
            if watcher.random.chance(0.05) {
                watcher.next_us = Some(now_us + watcher.random.below(500_000));
            }
        }
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let is_its = |watcher: &Watcher| watcher.request == Some(result.request);
        let Some(number) = self.watchers.iter().position(is_its) else { return false };
        world.check_accepted_as_valid(result);
        let watcher = &mut self.watchers[number];
        watcher.request = None;
        let mut pause_us = 100_000;
        match &result.reply {
            // The connection breaks before the client has received the batch.
            Ok(Reply::Changes(_)) if self.is_active && watcher.random.chance(0.02) => {}
            Ok(Reply::Changes(batch)) => {
                if watcher.command.after.is_none() {
                    watcher.before = world.newest_versions();
                    watcher.told = BTreeMap::new();
                    watcher.last.clear();
                }
                batch.changes.iter().for_each(|change| watcher.note(change, world));
                watcher.note_position(&batch.position, world.now_us());
                watcher.command.continue_after(batch);
                if !self.is_active || watcher.random.chance(0.95) {
                    watcher.next_us = Some(world.now_us());
                    return true;
                }
                pause_us = *watcher.random.pick(&[0, 300_000, 2_000_000, 10_000_000]);
            }
            Ok(Reply::Rejected(Rejection::PositionGone)) => {
                let lost = watcher.lost_position(self.is_retained, world);
                match lost.exception() {
                    Some(exception) => world.coverage().count(exception.name()),
                    None => world.breaks(format!(
                        "[told] #{} is gone without a cause: {lost:?}",
                        result.request
                    )),
                }
                world.coverage().count("state: watch position gone");
                watcher.command.after = None;
            }
            _ => {}
        }
        watcher.node = watcher.random.index(world.nodes());
        watcher.command.stream = None;
        watcher.next_us = Some(world.now_us() + pause_us);
        true
    }

    fn stop(&mut self) {
        self.is_active = false;
    }
}

impl Watchers {
    pub(crate) fn new(seed: u64, world: &World) -> Self {
        let retention = world.config.requests.watch_retention;
        let watcher = |(number, prefix): (usize, &'static str)| {
            let mut random = Random::stream(seed, &format!("watcher {number}"));
            let mut command = WatchCommand::new(prefix.into());
            command.options.timeout = Some(TIMEOUT);
            let node = random.index(world.nodes());
            let next_us = Some(random.below(1_000_000));
            let (before, told, last) = Default::default();
            Watcher {
                random,
                command,
                node,
                request: None,
                next_us,
                opened_us: 0,
                epoch: 0,
                previous_batch_us: 0,
                passes_us: [0; 2],
                before,
                told,
                last,
            }
        };
        let watchers = PREFIXES.into_iter().enumerate().map(watcher).collect();
        let is_retained = retention > Duration::from_mins(5);
        Self { watchers, is_active: true, is_retained }
    }

    /// Lets each watcher catch up, and checks `told`. The replicas must have converged, and no other command may be open.
    pub(crate) fn check(&mut self, world: &mut World) {
        self.stop();
        for number in 0..self.watchers.len() {
            let until = world.now() + CATCH_UP;
            while world.broken().is_empty() {
                let watcher = &mut self.watchers[number];
                if watcher.command.after.is_none() {
                    break;
                }
                let Some(untold) = watcher.untold(world) else {
                    world.coverage().count("state: watcher told everything");
                    break;
                };
                if world.now() >= until {
                    let what =
                        format!("[told] watcher {number} misses {} of {}", untold.1, untold.0);
                    return world.breaks_about(&untold.0, what);
                }
                if watcher.request.is_none() {
                    watcher.submit(world);
                }
                world.run_for(Duration::from_millis(20));
                for result in world.take_results() {
                    self.take_result(&result, world);
                }
            }
        }
    }
}

impl Watcher {
    /// The circumstances in which its position is gone.
    fn lost_position(&self, is_retained: bool, world: &World) -> LostPosition {
        let since = self.since();
        LostPosition {
            has_lost_all_owners: world.have_all_owners_lost_data(self.epoch, self.passes_us[0]),
            is_below_horizon: world.highest_horizon() > since,
            // A node delays purging for its watchers by its clock, and forgets them when it restarts. A watch that began before
            // the first write floor of a new cluster has no bound on the versions that it may miss.
            is_retained: is_retained
                && world.is_watched_since(self.opened_us)
                && !world.has_had_clock_skew()
                && since > Timestamp::ZERO,
        }
    }

    fn since(&self) -> Timestamp {
        self.command.after.as_ref().map(WatchPosition::since).unwrap_or_default()
    }

    /// Notes the position of a batch. Its `since` advances only when a pass over all logs has ended, and the next one begins.
    fn note_position(&mut self, position: &WatchPosition, now_us: u64) {
        if self.command.after.is_none() {
            self.opened_us = now_us;
        } else if position.since() > self.since() {
            self.passes_us = [self.passes_us[1], self.previous_batch_us];
        }
        self.previous_batch_us = now_us;
    }

    fn submit(&mut self, world: &mut World) {
        if self.command.after.is_none() {
            self.passes_us = [world.now_us(); 2];
        }
        if self.command.stream.is_none() {
            self.epoch = world.node(self.node).map_or(0, quorate_node::Node::epoch);
        }
        let command = Command::Watch(self.command.clone());
        let deadline = Deadline::after(TIMEOUT);
        let wait = KEEP_ALIVE - TIMEOUT;
        self.request =
            Some(world.submit_with_deadline(self.node, command, deadline.with_wait(wait)));
    }

    fn note(&mut self, change: &KeyChange, world: &mut World) {
        let KeyChange { key, version, is_deleted, .. } = change;
        if !key.as_bytes().starts_with(&self.command.prefix) {
            world.breaks_about(key, format!("[told] {key} is reported outside of its prefix"));
        }
        self.told.entry(key.clone()).or_default().insert((*version, *is_deleted));
        if self.last.get(key).is_none_or(|last| last.order <= change.order) {
            self.last.insert(key.clone(), change.clone());
        }
    }

    /// A change since the start of the watch that has not been reported: the record that the owners hold, or else the last
    /// acknowledged write, which has been purged.
    fn untold(&self, world: &World) -> Option<(Key, Version)> {
        let keys = world.newest_versions().into_keys().filter(|key| !JournalId::is_key(key));
        keys.filter(|key| key.as_bytes().starts_with(&self.command.prefix)).find_map(|key| {
            let is_new = |version: &Version| Some(version) > self.before.get(&key);
            let mut told = self.told.get(&key).into_iter().flatten();
            let missed = match world.record(world.owners_of(&key)[0], &key) {
                Some(record) if record.version.is_buried() || !is_new(&record.version) => None,
                // A repeated delete is no change, so the watcher only has to know that the key is absent.
                Some(record) if let Some(since) = record.absent_since() => {
                    let was_never_there = since.is_buried() || !is_new(&since);
                    let knows = self.last.get(&key).map_or(was_never_there, |it| it.is_deleted);
                    (!knows).then_some(record.version)
                }
                Some(record) => {
                    let is_deleted = record.is_tombstone();
                    let last = if is_deleted { record.version } else { record.name() };
                    let is_outdated = |it: &KeyChange| {
                        it.order == record.version
                            && (it.version, it.is_deleted) != (last, is_deleted)
                    };
                    let is_told = told.any(|it| *it == (last, is_deleted))
                        && !(record.is_sibling_set()
                            && self.last.get(&key).is_some_and(is_outdated));
                    (!is_told).then_some(last)
                }
                None => {
                    let last = world.last_acknowledged(&key).filter(is_new);
                    // The version of a sibling set can be greater than those of its values.
                    let order = self.last.get(&key).map(|it| it.order).filter(Version::is_dot);
                    last.filter(|last| {
                        !told.any(|(version, _)| version >= last) && order < Some(*last)
                    })
                }
            };
            missed.map(|version| (key, version))
        })
    }
}
