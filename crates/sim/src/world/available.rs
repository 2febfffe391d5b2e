//! The invariant `available`.
//!
//! A request for a key succeeds if its node and a quorum of the key's owners have been healthy and connected from shortly before
//! it began, its timeout allows the round trips, and no stated limit is reached. A node for which this holds for half of the keys
//! reports that it is ready. [`exceptions`](crate::exceptions) lists the failures that are accepted.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use quorate_node::{
    Command, Consistency, Input, Level, NotReady, PeerMessage, PeerRequest, Refusal, Rejection,
    Reply, Scope, StoreOp, internal::ReadyFor,
};
use quorate_quorum::{PutError, Quorum};
use quorate_record::{Key, NodeId};

use super::{World, name};
use crate::{
    Site,
    coverage::{CHECKED, TOUCHED},
    describe::describe_reply,
    exceptions::FailedRequest,
    network::micros,
};

/// How long before a request the faults must have ended. The failure detector needs a few pings to notice that.
const LEAD_US: u64 = 2_000_000;
/// How long a node uses a key's latest promise as the lower bound for the operations that it forwards.
const HOLD_US: u64 = 1_000_000;

/// The sites that make a healthy node reject or delay a request.
const REJECTING_SITES: [Site; 5] =
    [Site::RefuseClient, Site::QueueClient, Site::RefusePeer, Site::LooksDown, Site::CallTimesOut];

#[derive(Debug, Default)]
pub(super) struct Availability {
    is_checked: bool,
    /// Whether the run makes owners forget their recent rounds, as a restart does.
    forgets_rounds: bool,
    /// Whether the run has sites that make healthy nodes reject or delay requests.
    watches_sites: bool,
    /// When such a site has last rejected or queued a client's request at each node.
    overloads_us: BTreeMap<usize, u64>,
    open: BTreeMap<u64, Request>,
    keys: BTreeMap<Key, KeyActivity>,
    /// The last time at which open promises filled at least half of each node's promise table.
    crowded_tables_us: BTreeMap<usize, u64>,
    /// The times for which the simulator has delayed the scripts of each node.
    slow_scripts_us: BTreeMap<usize, Vec<Range<u64>>>,
}

#[derive(Debug)]
struct Request {
    node: usize,
    key: Key,
    epoch: u64,
    start_us: u64,
    /// The start of the key's oldest request that was open then, whose round this one may have joined.
    round_start_us: u64,
    /// The start of its node's oldest request that was open then, behind which this one may have been queued.
    queue_start_us: u64,
    /// The number of owners that it needs; `None` if it may fail in any case.
    needed: Option<usize>,
    /// Whether the quorum is all N owners and more than a majority. Such a request also needs all owners if N changes.
    needs_all: bool,
    is_write: bool,
    /// Whether it needs the owners in the zone of its node.
    is_local: bool,
    is_atomic: bool,
    has_context: bool,
    /// The peers whose response to a ping has reached its node since it began.
    pinged: Vec<usize>,
    /// Those of them that have then been sent a write with a context for its key.
    issuers: Vec<usize>,
    is_below_level_5: bool,
    /// Whether an injection site has made one of its replicas look faulty.
    has_injected_fault: bool,
}

#[derive(Debug, Default)]
struct KeyActivity {
    last_reply_us: u64,
    last_promise_us: Option<u64>,
    /// When an owner last received a record whose version was not promised.
    last_write_us: u64,
    /// When an owner last received a record without a promised version within `LEAD_US` of a promise for the key.
    last_write_over_round_us: Option<u64>,
    /// When an owner last had no room in its promise table.
    last_full_table_us: Option<u64>,
    /// When an owner last received a version below its write floor.
    last_below_floor_us: Option<u64>,
}

impl Availability {
    pub(super) const fn watches_sites(&self) -> bool {
        self.watches_sites
    }

    /// The key of a command, or of a peer's request for a client.
    pub(super) fn key_of(&self, input: &Input) -> Option<Key> {
        let key = match input {
            Input::Command { request, .. } => &self.open.get(request)?.key,
            Input::Received { message: PeerMessage::Request { body, .. }, .. } => match body {
                PeerRequest::Get { key, .. }
                | PeerRequest::Version { key }
                | PeerRequest::VersionOrContended { key }
                | PeerRequest::Announce { key, .. }
                | PeerRequest::Put { key, .. }
                | PeerRequest::PutAndPromise { key, .. }
                | PeerRequest::Promise { key, .. }
                | PeerRequest::PromiseToSettle { key, .. }
                | PeerRequest::WriteBack { key, .. } => key,
                PeerRequest::Merge { records } if records.len() == 1 => &records[0].0,
                PeerRequest::Prepare(prepare) => &prepare.key,
                PeerRequest::PutDelta(put) => &put.key,
                PeerRequest::Issue(write) => &write.key,
                PeerRequest::Forward(it) | PeerRequest::ForwardWithTicket(it, _) => &it.key,
                _ => return None,
            },
            _ => return None,
        };
        Some(key.clone())
    }

    /// Notes the sites that have fired while a node handled an input, which concerned `key` if that is known. An input
    /// that gives the node a new epoch also resumes the peers' requests that have waited for it.
    pub(super) fn note_sites(
        &mut self,
        node: usize,
        key: Option<&Key>,
        has_new_epoch: bool,
        fired: &[Site],
        now_us: u64,
    ) {
        for site in fired {
            if matches!(site, Site::RefuseClient | Site::QueueClient) {
                self.overloads_us.insert(node, now_us);
            }
            for request in self.open.values_mut() {
                // A request that a site has queued can start during any input.
                let may_be_queued = self.overloads_us.get(&node) >= Some(&request.queue_start_us);
                let is_here = request.node == node
                    && (may_be_queued || key.is_none_or(|it| *it == request.key));
                request.has_injected_fault |= match site {
                    // A write with a context begins with pings, which have no key.
                    Site::RefusePeer => {
                        has_new_epoch || key.map_or(request.has_context, |it| *it == request.key)
                    }
                    Site::LooksDown => is_here,
                    // Of the calls that a client waits for, only write-backs and those to an issuer have a timeout of their own.
                    Site::CallTimesOut => is_here && (!request.is_write || request.has_context),
                    _ => false,
                };
            }
        }
    }

    /// Notes a store operation whose version is below the write floor.
    pub(super) fn note_floor(&mut self, op: &StoreOp, now_us: u64) {
        let (key, version, floor) = match op {
            StoreOp::Write { key, record, floor, .. }
            | StoreOp::WriteBack { key, record, floor, .. } => (key, record.version, floor),
            StoreOp::Promise { key, version, floor } => (key, *version, floor),
            _ => return,
        };
        if version.timestamp < *floor {
            self.keys.entry(key.clone()).or_default().last_below_floor_us = Some(now_us);
        }
    }

    pub(super) fn note_slow_script(&mut self, node: usize, during_us: Range<u64>) {
        self.slow_scripts_us.entry(node).or_default().push(during_us);
    }

    /// Whether the scripts of one node were delayed for more than half of this time.
    fn has_waited_for_scripts(&self, Range { start, end }: Range<u64>) -> bool {
        let overlap = |it: &Range<u64>| it.end.min(end).saturating_sub(it.start.max(start));
        self.slow_scripts_us
            .values()
            .any(|all| all.iter().map(overlap).sum::<u64>() > (end - start) / 2)
    }

    pub(super) fn note_write(&mut self, key: &Key, now_us: u64) {
        let activity = self.keys.entry(key.clone()).or_default();
        activity.last_write_us = now_us;
        if activity.last_promise_us.is_some_and(|it| now_us < it + LEAD_US) {
            activity.last_write_over_round_us = Some(now_us);
        }
    }

    /// Notes that a response to a ping has reached a node.
    pub(super) fn note_pong(&mut self, from: usize, to: usize) {
        for request in self.open.values_mut().filter(|it| it.has_context && it.node == to) {
            request.pinged.push(from);
        }
    }

    /// Notes that a node sends a write with a context to an issuer.
    pub(super) fn note_issuer(&mut self, from: usize, to: usize, key: &Key) {
        let requests = self.open.values_mut().filter(|it| it.node == from && it.key == *key);
        requests.filter(|it| it.pinged.contains(&to)).for_each(|it| it.issuers.push(to));
    }

    pub(super) fn note_full_table(&mut self, key: Key, now_us: u64) {
        self.keys.entry(key).or_default().last_full_table_us = Some(now_us);
    }

    pub(super) fn note_crowded_table(&mut self, node: usize, now_us: u64) {
        self.crowded_tables_us.insert(node, now_us);
    }

    pub(super) fn note_promise(&mut self, key: &Key, now_us: u64) {
        self.keys.entry(key.clone()).or_default().last_promise_us = Some(now_us);
    }
}

impl World {
    pub(crate) fn check_availability(&mut self, sites: &BTreeSet<Site>) {
        self.availability.forgets_rounds = sites.contains(&Site::ForgetRounds);
        self.availability.watches_sites = REJECTING_SITES.iter().any(|it| sites.contains(it));
        self.availability.is_checked = true;
    }

    /// Notes a command that a running node is about to get.
    pub(super) fn note_request(&mut self, number: usize, id: u64, command: &Command) {
        let Some(node) = self.node(number).filter(|_| self.availability.is_checked) else { return };
        let (Scope::ReadKey(key) | Scope::WriteKey(key), Some(options)) =
            (command.scope(), command.options())
        else {
            return;
        };
        let (is_round, has_context) = match command {
            Command::Write(write) => (write.condition.is_some(), write.context.is_some()),
            command => (matches!(command, Command::Update(_)), false),
        };
        let is_write = matches!(command.scope(), Scope::WriteKey(_));
        let has_time = options.timeout.is_none_or(|it| it >= self.config.requests.timeout);
        let quorum = node.rules().quorum(options, is_round).ok().filter(|_| has_time);
        let is_atomic = is_round || options.consistency == Some(Consistency::Atomic);
        let mut nodes = (0..self.machines.len()).filter_map(|it| self.node(it));
        let needed = quorum.map(|it| if is_write { it.w() } else { it.r() });
        let earlier = self.availability.open.values().filter(|it| it.key == *key);
        let at_node = self.availability.open.values().filter(|it| it.node == number);
        let request = Request {
            node: number,
            key: key.clone(),
            epoch: node.epoch(),
            start_us: self.now_us,
            round_start_us: earlier.map(|it| it.start_us).fold(self.now_us, u64::min),
            queue_start_us: at_node.map(|it| it.start_us).fold(self.now_us, u64::min),
            needed,
            needs_all: needed == quorum.map(|it| it.n())
                && needed > quorum.map(|it| Quorum::majority(it.n())),
            is_write,
            is_atomic,
            is_local: quorum.is_some_and(|it| it.is_local()),
            is_below_level_5: nodes.any(|it| it.level() < Level::STORED_RESULTS),
            has_context,
            pinged: Vec::new(),
            issuers: Vec::new(),
            has_injected_fault: false,
        };
        self.availability.open.insert(id, request);
    }

    /// Checks the end of a command.
    pub(super) fn check_available(&mut self, id: u64, reply: Option<&Reply>) {
        let Some(request) = self.availability.open.remove(&id) else { return };
        if let Some(reply) = reply.filter(|_| self.has_had_quorum(&request)) {
            let is_checked = !request.has_injected_fault;
            self.coverage.count(if is_checked { CHECKED } else { TOUCHED });
            if let Some(failure) = self.failure(&request, reply).filter(|_| is_checked) {
                match failure.exception() {
                    Some(exception) => self.coverage.count(exception.name()),
                    None => {
                        let (node, reply) = (name(request.node), describe_reply(reply));
                        self.breaks(format!("[available] #{id} fails at {node} with a healthy quorum: {reply}; {failure:?}"));
                    }
                }
            }
        }
        let activity = self.availability.keys.entry(request.key).or_default();
        activity.last_reply_us = self.now_us;
    }

    /// Whether a request has had a healthy quorum in every layout since it began.
    fn has_had_quorum(&self, request: &Request) -> bool {
        let (Some(needed), since_us) = (request.needed, request.start_us.saturating_sub(LEAD_US))
        else {
            return false;
        };
        let is_fixed = self.latest_epoch() == 0;
        // A node may still be running when an operator declares it lost.
        let is_usable = |owner: &usize| {
            self.are_connected(request.node, *owner, since_us)
                && self.can_adopt_promises(*owner, request, since_us)
                && !self
                    .epochs_from(request.epoch)
                    .any(|it| self.epoch(it).lost.contains(&name(*owner)))
        };
        let mut layouts =
            self.epochs_from(request.epoch).flat_map(|it| self.owners_in(it, &request.key));
        layouts.all(|(layout, owners)| {
            if request.is_local {
                // A node that changes its zone uses the old one in both layouts.
                let own = self.zone_since(request.node, request.epoch);
                let (up, down): (Vec<_>, Vec<_>) = owners
                    .filter(|it| layout.node(name(*it)).is_some_and(|it| it.place.zone == own))
                    .partition(is_usable);
                return up.len() > down.len();
            }
            // A request that spans a change of N, R or W can need the default quorum of another layout.
            let default = if request.is_write { layout.w() } else { layout.r() };
            let needed = if is_fixed {
                needed
            } else if request.needs_all {
                layout.n()
            } else {
                needed.max(default).max(Quorum::majority(layout.n()))
            };
            owners.filter(is_usable).count() >= needed
        })
    }

    /// Whether an owner has had the key before, or reaches a majority of those that have. A new owner delays writes until it has
    /// their promises (decision 34).
    fn can_adopt_promises(&self, owner: usize, request: &Request, since_us: u64) -> bool {
        let Some((layout, earlier)) = self.owners_in(request.epoch, &request.key).next() else {
            return true;
        };
        let earlier: Vec<usize> = earlier.collect();
        let reached = earlier.iter().filter(|it| self.are_connected(owner, **it, since_us));
        !(request.is_write || request.is_atomic)
            || earlier.contains(&owner)
            || reached.count() >= Quorum::majority(layout.n())
    }

    /// The circumstances of a failure; `None` if the request has succeeded or was not valid.
    fn failure(&self, request: &Request, reply: &Reply) -> Option<FailedRequest> {
        let refusal = match reply {
            Reply::ReadFailed(failure) => failure.reason.clone(),
            Reply::WriteFailed { failure, .. }
                if matches!(failure.error, PutError::ClockTooFar { .. }) =>
            {
                Some(Refusal::TooFarAhead)
            }
            Reply::WriteFailed { failure, .. } => failure.reason.clone(),
            Reply::Rejected(Rejection::Refused(refusal)) => Some(refusal.clone()),
            Reply::Rejected(
                Rejection::NeedsUpgrade(_) | Rejection::TooManySiblings(_) | Rejection::Cancelled,
            ) => return None,
            Reply::Rejected(Rejection::NotAMember)
                if self.has_left_since(request.node, request.epoch) =>
            {
                return None;
            }
            Reply::Rejected(_) => None,
            _ => return None,
        };
        let Request { node, key, start_us, .. } = request;
        let (since_us, activity) =
            (start_us.saturating_sub(LEAD_US), self.availability.keys.get(key));
        let timeout = self.config.requests.timeout;
        // Forwarded operations time out after seven eighths of their time.
        let has_timed_out = self.now_us - start_us >= micros(timeout) * 3 / 4;
        let layouts = self.epochs_from(request.epoch).flat_map(|it| self.owners_in(it, key));
        let nodes: Vec<usize> = layouts.flat_map(|(_, owners)| owners).chain([*node]).collect();
        let is_cut_off =
            |one: &usize| nodes.iter().any(|other| !self.are_connected(*one, *other, since_us));
        let is_crowded =
            |it: &usize| self.availability.crowded_tables_us.get(it) >= Some(&since_us);
        let mut peers = (0..self.machines.len()).filter(|it| it != node);
        Some(FailedRequest {
            refusal,
            has_clock_skew: self.has_had_clock_skew(),
            is_alone: !peers.any(|it| self.are_connected(*node, it, since_us)),
            is_below_floor: self.options.node.write_grace < 2 * timeout
                && activity.is_some_and(|it| it.last_below_floor_us >= Some(*start_us)),
            has_waited_for_scripts: has_timed_out
                && self.availability.has_waited_for_scripts(*start_us..self.now_us),
            has_full_table: activity.is_some_and(|it| it.last_full_table_us >= Some(*start_us)),
            has_crowded_table: nodes.iter().any(|it| is_crowded(it) && is_cut_off(it)),
            has_injected_overload: self.availability.overloads_us.get(node)
                >= Some(&request.queue_start_us),
            is_atomic: request.is_atomic,
            has_lost_issuer: request
                .issuers
                .iter()
                .any(|it| !self.are_connected(*node, *it, *start_us)),
            has_rounds: activity.is_some_and(|it| it.last_promise_us.is_some()),
            has_raced: activity.is_some_and(|it| it.last_reply_us >= *start_us)
                || self.availability.open.values().any(|other| other.key == *key),
            is_beside_write: activity.is_some_and(|it| it.last_write_us >= request.round_start_us),
            is_below_level_5: request.is_below_level_5,
            has_overlooked_round: self.availability.forgets_rounds
                && activity.and_then(|it| it.last_write_over_round_us)
                    >= Some(request.round_start_us.saturating_sub(HOLD_US)),
            has_faulty_owner: nodes.iter().any(is_cut_off),
        })
    }

    /// Whether clocks have differed so much that nodes may reject requests, as `max_clock_skew_ms` allows.
    pub(crate) fn has_had_clock_skew(&self) -> bool {
        let clocks = self.clock_history();
        clocks.ahead_us.0.abs_diff(clocks.ahead_us.1) > clocks.max_skew_us / 2
    }

    /// Checks that each healthy node that reaches a read quorum for half of the keys reports that it is ready.
    pub(crate) fn check_ready(&mut self, number: usize) {
        let since_us = self.now_us.saturating_sub(LEAD_US);
        let is_checked = self.availability.is_checked && self.is_healthy(number, since_us);
        let Some(node) = self.node(number).filter(|_| is_checked) else { return };
        let reaches = |id: &NodeId| {
            self.number_of(*id).is_some_and(|it| self.are_connected(number, it, since_us))
        };
        let why = match node.readiness_for(ReadyFor::Requests, self.now_at(number)) {
            Ok(()) => return self.coverage.count("available: nodes found ready"),
            Err(NotReady::ClockSkew) if self.has_had_clock_skew() => return,
            Err(NotReady::NotReachedBy(peers)) if !peers.iter().any(reaches) => return,
            // It is saving an epoch that changes its role.
            Err(_) if node.layout().is_some_and(|it| it.epoch.number > node.epoch()) => return,
            Err(why) => why,
        };
        let r = node.rules().settings().quorum.r();
        let served = node.ring().arcs().filter_map(|(tokens, owners)| {
            (owners.filter(|id| reaches(id)).count() >= r).then(|| tokens.end() - tokens.start())
        });
        if served.sum::<u64>() > u64::MAX / 2 {
            self.breaks(format!(
                "[available] {} can serve most keys, and is not ready: {why:?}",
                name(number)
            ));
        }
    }
}
