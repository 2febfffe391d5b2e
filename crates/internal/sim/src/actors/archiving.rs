//! Runs a follower, and keeps its archive in memory. The follower is restarted and paused, and cannot always reach every node.

mod archive;
mod export;
mod ledger;
#[cfg(any(test, feature = "planted-bugs"))]
mod scripted;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_history::{
    Action, Batch, ChainEnd, Follower, FollowerOptions, HistoryRequest, Notice, Retention,
};
use quorate_node::{
    Command, PeerResponse, Reply,
    internal::{HistoryStart, RecordsRequest},
};
use quorate_record::NodeId;

pub(crate) use self::ledger::{Ledger, is_key as is_ledger_key};
use self::{
    archive::{Archive, State},
    export::Export,
};
use super::Actor;
use crate::{
    CommandResult, Family, Fault, Loss, Random, Scenario, Settings, World,
    exceptions::archive::EndedChain, name, network::micros,
};

const START_US: u64 = 300_000;
const PASS_INTERVAL: Duration = Duration::from_millis(250);
/// A read of a log can be delayed by this long, so that things happen between the reads of one pass.
const MAX_READ_DELAY: Duration = Duration::from_millis(80);
const MEAN_TIME_BETWEEN_FAULTS: Duration = Duration::from_millis(1_500);
/// In a run without faults, a node goes down at this time, with the rest of its failure domain.
const OUTAGE_US: u64 = 5_000_000;
/// In such a run, `complete` lags by at most the write grace period, the timeout and this. The version of a lock can be a second old
/// when it is taken, and a sweep can need two more to find it.
const MAX_LAG: Duration = Duration::from_secs(3);

pub(crate) struct Archiving {
    random: Random,
    options: FollowerOptions,
    /// `None` if the run has no follower.
    follower: Option<Follower>,
    archive: Archive,
    /// The follower's ids of its open requests.
    requests: BTreeMap<u64, u64>,
    export: Option<(u64, Export)>,
    /// The latest complete export.
    exported: State,
    wake_us: Option<u64>,
    paused_until_us: u64,
    unreachable_until_us: BTreeMap<NodeId, u64>,
    /// Set in a script, whose requests go straight to their nodes: how long those for some nodes take.
    delays: Option<BTreeMap<NodeId, Duration>>,
    next_fault_us: Option<u64>,
    /// The greatest lag, in a run without faults.
    max_lag: Option<Duration>,
    outage_us: Option<u64>,
    /// Whether the run has a fault that can make a log lose frames.
    may_have_gaps: bool,
    /// The nodes that have had another incarnation than the follower's cursor.
    renewed: BTreeSet<NodeId>,
    is_stopped: bool,
}

impl Archiving {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, world: &World) -> Self {
        let mut random = Random::stream(scenario.seed, "follower");
        let options = FollowerOptions {
            pass_interval: PASS_INTERVAL,
            file_interval: *random.pick(&[Duration::ZERO, Duration::from_secs(1)]),
            file_bytes: *random.pick(&[2 << 10, 1 << 20]),
            base_interval: Duration::from_secs(*random.pick(&[3, 3_600])),
            export_retry: Duration::ZERO,
            ..FollowerOptions::new(1)
        };
        let is_harmless =
            |it: &Fault| matches!(it, Fault::Delay | Fault::Condition | Fault::Expiry);
        let is_calm = scenario.faults.keys().all(is_harmless) && scenario.sites.is_empty();
        let start_us =
            settings.has_follower.then(|| world.now_us() + START_US + random.below(1_000_000));
        let retention = Retention { bases: 2, interval: options.base_interval };
        let harms_logs = |it: &Fault| matches!(it.family(), Family::Disk | Family::Loss);
        Self {
            options,
            follower: start_us.map(|_| Follower::new(options, None, None, world.instant())),
            archive: Archive::new(*random.pick(&[None, Some(retention)]), is_ledger_key),
            requests: BTreeMap::new(),
            export: None,
            exported: State::new(),
            wake_us: start_us,
            paused_until_us: start_us.unwrap_or(0),
            unreachable_until_us: BTreeMap::new(),
            delays: None,
            next_fault_us: start_us.filter(|_| !is_calm),
            max_lag: is_calm.then_some(scenario.node.write_grace + scenario.timeout + MAX_LAG),
            outage_us: start_us
                .filter(|_| is_calm && scenario.quorum.w() > 1 && scenario.owners > 2)
                .map(|_| OUTAGE_US),
            may_have_gaps: settings.layout_changes.is_some()
                || scenario.faults.keys().any(harms_logs),
            renewed: BTreeSet::new(),
            is_stopped: false,
            random,
        }
    }

    /// Follows again after [`stop`](Actor::stop), without faults.
    pub(crate) fn resume(&mut self, world: &mut World) {
        self.is_stopped = false;
        self.paused_until_us = 0;
        self.max_lag = None;
        self.unreachable_until_us.clear();
        self.restart(world);
    }

    /// Whether the archive can restore a second from this time on.
    pub(crate) fn has_reached(&self, unix_ms: u64) -> bool {
        self.archive.latest_s().is_some_and(|it| 1_000 * it > unix_ms)
    }

    /// Starts an export, for [`check_last_state`](Self::check_last_state).
    pub(crate) fn begin_last_export(&mut self, world: &mut World) {
        self.follower = None;
        self.wake_us = None;
        self.export = Some((0, Export::start(world, &mut self.random)));
        self.continue_export(world);
    }

    pub(crate) fn is_exporting(&self) -> bool {
        self.export.is_some()
    }

    /// Checks every second again with all files, and compares the last one with the export.
    pub(crate) fn check_last_state(&mut self, ledger: &Ledger, world: &mut World) {
        self.archive.restore_again(world);
        self.archive.compare_with(&self.exported, self.may_have_gaps, world);
        self.archive.judge(ledger, world);
    }

    fn restart(&mut self, world: &mut World) {
        world.remark(|| "the follower restarts".to_owned());
        let (chain, base_end) = self.archive.saved_state();
        self.follower = Some(Follower::new(self.options, chain, base_end, world.instant()));
        self.export = None;
        self.requests.clear();
        self.run(world);
    }

    fn inject_fault(&mut self, world: &mut World) {
        let until_us = world.now_us() + micros(self.random.span(Duration::from_secs(1)));
        self.next_fault_us =
            Some(world.now_us() + 1 + micros(self.random.span(MEAN_TIME_BETWEEN_FAULTS)));
        match self.random.below(4) {
            0 => {
                world.coverage().count("fault: follower restarts");
                self.restart(world);
            }
            1 => {
                world.coverage().count("fault: follower pauses");
                self.paused_until_us = until_us;
            }
            _ => {
                world.coverage().count("fault: follower cannot read a node");
                let nodes = world.domain_of(self.random.index(world.nodes()));
                self.unreachable_until_us.extend(nodes.into_iter().map(|it| (name(it), until_us)));
            }
        }
    }

    /// Carries out the follower's actions, and notes when it wants to be woken.
    fn run(&mut self, world: &mut World) {
        while let Some(action) = self.follower.as_mut().and_then(Follower::poll_action) {
            match action {
                Action::Request { id, node, request } => self.send(id, node, request, world),
                Action::Export { id } => {
                    self.export = Some((id, Export::start(world, &mut self.random)));
                    self.continue_export(world);
                }
                Action::Save(batch) => self.save(&batch, world),
                Action::Notify(Notice::ChainEnded(why)) => self.check_chain_end(&why, world),
                Action::Notify(Notice::Unread(_) | Notice::HeldBack) => {}
            }
        }
        let wake = self.follower.as_ref().and_then(Follower::next_wake);
        self.wake_us =
            wake.map(|at| world.now_us() + micros(at.saturating_duration_since(world.instant())));
    }

    fn check_chain_end(&self, why: &ChainEnd, world: &mut World) {
        if self.may_have_gaps {
            world.remark(|| format!("the chain ends: {why}"));
            return world.coverage().count("state: chain ended");
        }
        let is_renewed = |node| self.renewed.contains(node);
        let chain = EndedChain {
            is_calm: self.max_lag.is_some(),
            has_base: self.archive.saved_state().1.is_some(),
            has_only_torn_logs: matches!(why, ChainEnd::Gaps(nodes) if nodes.iter().all(is_renewed)),
        };
        match chain.exception() {
            Some(exception) => world.coverage().count(exception.name()),
            None => world.breaks(format!("[followed] the chain ends without a cause: {why}")),
        }
    }

    fn send(&mut self, id: u64, node: Option<NodeId>, request: HistoryRequest, world: &mut World) {
        let until_us = node.and_then(|node| self.unreachable_until_us.get(&node));
        if until_us.is_some_and(|until_us| world.now_us() < *until_us) {
            return self.follower.iter_mut().for_each(|it| it.responded(id, None, world.instant()));
        }
        let own = (0..world.nodes()).find(|it| Some(name(*it)) == node);
        if let HistoryRequest::Records(RecordsRequest {
            start: HistoryStart::After(cursor), ..
        }) = request
            && own
                .and_then(|it| world.node(it))
                .is_some_and(|it| it.writer().incarnation != cursor.incarnation)
        {
            self.renewed.extend(node);
        }
        let is_direct = self.max_lag.is_some() || self.delays.is_some() || self.random.chance(0.8);
        let relay = own.filter(|_| is_direct).unwrap_or_else(|| self.random.index(world.nodes()));
        let scripted = self.delays.as_ref().zip(node).and_then(|(delays, node)| delays.get(&node));
        let delay = scripted
            .copied()
            .unwrap_or_else(|| self.random.between(Duration::ZERO, MAX_READ_DELAY));
        self.requests.insert(
            world.submit_after(delay, relay, Command::ReadHistory { node, request }, None),
            id,
        );
    }

    fn save(&mut self, batch: &Batch, world: &mut World) {
        let since = batch.chain.since;
        let complete = batch.chain.complete;
        world.remark(|| {
            format!(
                "the follower saves {} records: since {since:?}, complete {complete:?}, base {:?}",
                batch.count, batch.base
            )
        });
        self.archive.save(batch, &mut self.exported, world);
        let lag = Duration::from_millis(world.true_ms().saturating_sub(complete.wall_ms()));
        if self.max_lag.is_some_and(|max| lag > max) && complete.wall_ms() > 0 {
            world.breaks(format!("[followed] the archive lags by {lag:?} without a fault"));
        }
    }

    fn continue_export(&mut self, world: &mut World) {
        let Some((id, export)) = &mut self.export else { return };
        let (id, Some(outcome)) = (*id, export.poll(world, &mut self.random)) else { return };
        self.export = None;
        self.follower.iter_mut().for_each(|follower| follower.exported(id, outcome.is_some()));
        self.exported = outcome.unwrap_or_default();
    }
}

impl Actor for Archiving {
    fn next_us(&self) -> Option<u64> {
        let wake_us = self.wake_us.map(|it| it.max(self.paused_until_us));
        [wake_us, self.next_fault_us, self.outage_us]
            .into_iter()
            .flatten()
            .min()
            .filter(|_| !self.is_stopped)
    }

    fn act(&mut self, world: &mut World) {
        let now_us = world.now_us();
        if self.outage_us.take_if(|at_us| *at_us <= now_us).is_some() {
            for node in world.domain_of(self.random.index(world.nodes())) {
                world.end(node, Loss::Process);
            }
        }
        if self.next_fault_us.is_some_and(|at_us| at_us <= now_us) {
            self.inject_fault(world);
        }
        if let Some(follower) = self.follower.as_mut().filter(|_| now_us >= self.paused_until_us) {
            follower.tick(world.instant());
        }
        self.run(world);
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        if let Some(id) = self.requests.remove(&result.request) {
            let response = match &result.reply {
                Ok(Reply::Replica(PeerResponse::History(response))) => Some((**response).clone()),
                _ => None,
            };
            self.follower
                .iter_mut()
                .for_each(|it| it.responded(id, response.clone(), world.instant()));
        } else if self.export.as_mut().is_some_and(|(_, export)| export.take_result(result)) {
            self.continue_export(world);
        } else {
            return false;
        }
        self.run(world);
        true
    }

    fn stop(&mut self) {
        self.is_stopped = true;
        self.next_fault_us = None;
        self.outage_us = None;
        // Results are no longer delivered promptly.
        self.export = None;
        self.requests.clear();
    }
}
