//! The node: owns all parts, and routes inputs to them.
//!
//! | module | routes |
//! |---|---|
//! | `commands` | commands of clients and operators |
//! | `memory` | requests with large values, once they have their memory |
//! | `space` | writes while an owner is short of disk or memory |
//! | `transactions` | transactions, and the sweeps for what they have left |
//! | `trees` | the pages of large collections |
//! | `waiters` | the reads and watches of blocking commands |
//! | `fast` | reads and writes to the fast path, and its events to the coordinator |
//! | `serving` | messages of peers, and requests of the node to itself |
//! | `responses` | responses of peers |
//! | `timers` | timers |
//! | `completions` | results of the store |
//! | `peers`, `processes`, `health` | connections, and the health of nodes |
//! | `background`, `layouts`, `levels`, `promises`, `suspensions` | work that no client waits for |
//!
//! The driver passes one input to `handle_input`, calls `poll_output` until it returns `None`, and sets a timer for `next_wake`.
//!
//! # Invariants
//!
//! - Only this part can access all others. The rules of a protocol belong in its own part.
//! - The node sends requests to its own replica as it does to a peer, and handles the responses after the current step.
//! - A response that promises durability is sent only after the store has reported the sync.
//! - The node must never do I/O, read a clock or block. The same inputs give the same outputs, which the simulator relies on.
//!
//! See `docs/design/ring-and-quorums.md`.

use std::{
    mem,
    sync::OnceLock,
    time::{Duration, Instant},
};

use quorate_membership::Membership;
use quorate_planted::buggify;
use quorate_quorum::Failure;
use quorate_record::NodeId;

pub use self::{
    reader::Reader,
    readiness::{NotReady, ReadyFor},
    status::PeerStatus,
};
use crate::{
    Counters, Input, NodeConfig, Now, Output, PeerMessage, PeerResponse, PutOutcome, Refusal,
    StoreOp, StoreResult, WireFormat,
    admission::{
        Admission,
        memory::{LargeRequests, change_buffer},
        space::Shortages,
        startup::Startup,
    },
    api::TimesFull,
    cluster::{
        absences::Absences, founding::Founding, incarnation::Incarnations, instances::Instances,
        layout::ClusterLayout, level::ClusterLevel, reachability::Reachability, reports::Reports,
        shared_scripts::SharedScripts,
    },
    context::{
        Context, CurrentEpoch, Environment,
        clock::NodeClock,
        distances::Distances,
        health::{DiskWatch, Health},
        hedge::HedgePolicy,
        memory::Ledger,
        recent_rounds::RecentRounds,
        routing::{Internal, Origin, Routing},
        waiters::{HintWaiter, Timer},
    },
    coordinator::{Coordinator, fast::FastPath},
    lists::Lists,
    logs::{LogReads, Streams},
    pubsub::PubSub,
    repair::{anti_entropy::AntiEntropy, damaged::Repair, handoff::Handoff, purge::Purge},
    replica::{
        Replica,
        delta_bases::DeltaBases,
        issuer::Issuer,
        promises::{Upkeep, adoption::Adoptions, ahead::PromisesAhead},
    },
    request::report::Report,
    trees::Trees,
    waiting::{lines::Waiters, polls::Polls, waits::Waits},
};

/// Builds the [`Context`] for a part. It is a macro because a method would borrow the parts as well.
macro_rules! context {
    ($node:ident, $now:expr) => {
        &mut $node.environment.context(
            $node.incarnations.is_voting(),
            $node.admission.load($now.instant),
            $now,
        )
    };
}

/// Builds the context for a call of the fast path. [`Node::pass_fast_events`] must follow that call.
macro_rules! fast_context {
    ($node:ident, $now:expr) => {
        &mut crate::coordinator::fast::FastContext {
            now: $now,
            environment: &mut $node.environment,
            incarnations: &$node.incarnations,
            coordinator: &$node.coordinator,
            admission: &$node.admission,
        }
    };
}

mod absent_deletes;
mod background;
mod commands;
mod completions;
mod deltas;
mod fast;
mod health;
mod history;
mod idempotency;
mod layouts;
mod levels;
mod memory;
mod peers;
mod processes;
mod promises;
mod reader;
mod readiness;
mod responses;
mod serving;
mod settling;
mod space;
mod status;
mod suspensions;
#[cfg(test)]
mod tests;
mod timers;
mod transactions;
mod trees;
mod waiters;

/// One replica and coordinator. It makes all decisions of a Quorate node, and does no I/O.
///
/// A driver reports each event with [`handle_input`](Self::handle_input), executes what [`poll_output`](Self::poll_output)
/// returns until that is `None`, and reports [`Input::Woken`] at [`next_wake`](Self::next_wake). The node never blocks, reads
/// a clock or draws a random number, so the same inputs produce the same outputs.
#[derive(Debug)]
pub struct Node {
    pub(crate) environment: Environment,
    /// The timeout of the settings. The one in `environment` may be longer, because of the distance between the nodes.
    configured_timeout: Duration,
    startup: Startup,
    founding: Founding,
    reachability: Reachability,
    polls: Polls,
    waiters: Waiters,
    large_requests: LargeRequests,
    admission: Admission,
    pub(crate) fast: FastPath,
    coordinator: Coordinator,
    replica: Replica,
    issuer: Issuer,
    incarnations: Incarnations,
    pub(crate) instances: Instances,
    handoff: Handoff,
    anti_entropy: AntiEntropy,
    purge: Purge,
    pub(crate) repair: Repair,
    level: ClusterLevel,
    promises: Upkeep,
    promises_ahead: PromisesAhead,
    delta_bases: DeltaBases,
    adoptions: Adoptions,
    lists: Lists,
    waits: Waits,
    streams: Streams,
    log_reads: LogReads,
    history: crate::logs::follower::HistoryReads,
    pubsub: PubSub,
    reports: Reports,
    scripts: SharedScripts,
    layout: ClusterLayout,
    absences: Absences,
    shortages: Shortages,
    trees: Trees,
    /// The earliest timer of the parts. It is cached until they run again.
    parts_wake: OnceLock<Option<Instant>>,
    /// Whether the coordinator has reported something to other parts since they last ran.
    parts_have_work: bool,
    /// The share of keys whose owners vote, and the share whose owners accept this node's versions.
    voter_shares: readiness::KeyShares,
    clock_shares: readiness::KeyShares,
    /// The time of the latest input.
    pub(crate) now: Now,
}

impl Node {
    /// Starts a node, for the first time or after a restart.
    ///
    /// # Panics
    /// If the ring does not contain the node and there is no layout.
    #[must_use]
    pub fn start(mut config: NodeConfig, now: Now) -> Self {
        let id = config.writer.node;
        let is_in_ring = config.ring.nodes().iter().any(|node| node.id == id);
        assert!(is_in_ring || config.layout.is_some(), "the ring has no node {id}");

        let identity = config.identity;
        let layout = config.layout.take();
        let addr = config.addr.take();
        let restore = config.restore.take();
        let mut node = Self::with_parts(config, now);
        node.incarnations.expect_promises();
        if let Some(layout) = layout {
            node.start_layout(layout, addr, restore, now);
        }
        // After the layout: a node that is alone in it decides the id of the cluster.
        if let Some((process, cluster)) = identity {
            node.start_identity(process, cluster, now);
        }
        node
    }

    /// A node with a fixed ring.
    fn with_parts(config: NodeConfig, now: Now) -> Self {
        let NodeConfig { writer, ring, options, requests, limits, ceiling, notes, hints, .. } =
            config;
        let id = writer.node;
        let limits = limits.clamped();
        let ids: Vec<NodeId> = ring.nodes().iter().map(|node| node.id).collect();
        let nodes = ids.len();
        let max_skew_ms = options.max_clock_skew_ms;
        let start = now.instant;
        let others = ids.into_iter().filter(|&peer| peer != id);
        let mut peers = Membership::new(others, options.membership, start);
        if buggify!(PeersRest) {
            peers.set_least_rest(6 * options.membership.ping_every, start);
        }
        // Differs between the starts of a node, even if its clock or its data directory was set back.
        let instance = config.identity.map(|(process, _)| process.instance());
        let this_start = format!("{writer:?} {instance:?} {ceiling:?} {}", now.wall_ms);
        let start_id = quorate_ring::token(this_start.as_bytes());
        let mut node = Self {
            now,
            startup: Startup::new(start),
            founding: Founding::default(),
            reachability: Reachability::new(start),
            polls: Polls::default(),
            waiters: Waiters::default(),
            large_requests: LargeRequests::default(),
            admission: Admission::new(&options, &limits),
            fast: FastPath::default(),
            parts_wake: OnceLock::new(),
            parts_have_work: false,
            voter_shares: readiness::KeyShares::default(),
            clock_shares: readiness::KeyShares::default(),
            coordinator: Coordinator::new(start_id),
            replica: Replica::default(),
            issuer: Issuer::default(),
            instances: Instances::default(),
            handoff: Handoff::new(id, &options, &limits, &hints, now),
            anti_entropy: AntiEntropy::new(id, &ring, &options, limits.exchanges, start),
            purge: Purge::new(&options, start),
            repair: Repair::default(),
            level: ClusterLevel::new(config.levels),
            promises: Upkeep::default(),
            promises_ahead: PromisesAhead::default(),
            delta_bases: DeltaBases::default(),
            adoptions: Adoptions::default(),
            lists: Lists::default(),
            waits: Waits::default(),
            streams: Streams::default(),
            log_reads: LogReads::default(),
            history: crate::logs::follower::HistoryReads::new(config.continues_log_of),
            pubsub: PubSub::new(start_id),
            reports: Reports::default(),
            scripts: SharedScripts::default(),
            layout: ClusterLayout::default(),
            absences: Absences::new(config.suspend_after, start),
            shortages: Shortages::default(),
            trees: Trees::new(start_id, now.wall_ms),
            configured_timeout: requests.timeout,
            environment: Environment {
                id,
                peers,
                clock: NodeClock::new(
                    writer,
                    start_id,
                    nodes,
                    max_skew_ms,
                    ceiling,
                    notes.floor,
                    start,
                ),
                counters: Counters::default(),
                routing: Routing::new(id, &options),
                recent_rounds: RecentRounds::new(requests.timeout, start),
                ring,
                hedge: HedgePolicy::new(limits.hedge_burst),
                epoch: CurrentEpoch::default(),
                distances: Distances::default(),
                health: Health::new(id),
                memory: Ledger::new(limits.request_bytes),
                pages: Default::default(),
                absent_deletes: Default::default(),
                options,
                requests,
                limits,
                times_full: TimesFull::default(),
            },
            incarnations: Incarnations::new(writer, notes),
        };
        if !config.has_fast_path {
            node.fast.turn_off();
        }
        node.repair.expect_refill(config.damaged_segments);
        node.incarnations.end_recovery(context!(node, now));
        node
    }

    /// Processes one input.
    pub fn handle_input(&mut self, input: Input, now: Now) {
        self.now = now;
        let mut concerns_one_request = false;
        match input {
            Input::Command { request, command } => {
                concerns_one_request = self.command(request, command, now);
            }
            Input::Reads { reads, options } => {
                concerns_one_request = self.read_all(reads, *options, now);
            }
            Input::Memory { buffer, id, change } => {
                change_buffer(buffer, id, change, context!(self, now));
                concerns_one_request = true;
            }
            Input::Cancel { request } => self.cancel(request, now),
            Input::Abandon { request } => self.abandon(request, now),
            Input::AttemptStarted { request } => {
                self.waiters.attempt_started(request, context!(self, now));
            }
            Input::Received { from, via, epoch, message } => {
                concerns_one_request = self.receive_message(epoch, from, via, message, now);
            }
            Input::Stored { id, result } => concerns_one_request = self.completed(id, result, now),
            Input::Evaluated(evaluated) => {
                self.coordinate(now, |it, cx| it.evaluated(*evaluated, cx))
            }
            Input::Facts { from, facts } => return self.receive_facts(from, facts, now),
            Input::Unsent { to, id } => {
                self.hand_over(id, now);
                if self.is_call_to(id, to) {
                    self.end_call(id, Err(Failure::Refused), now);
                }
            }
            Input::Unsupported { to, id } => {
                self.hand_over(id, now);
                let response = match self.environment.routing.call_with(id).map(|it| it.format) {
                    Some(WireFormat::Tagged) => PeerResponse::Unsupported,
                    _ => PeerResponse::Refused(Refusal::Malformed),
                };
                self.answered(to, id, response, now);
            }
            Input::ConnectionOpened { connection, peer, process, is_dialled } => {
                // It may be a new process, which knows no incarnations yet.
                self.incarnations.note_knowledge(peer, 0);
                let cx = context!(self, now);
                self.instances.arrived(connection, peer, process, is_dialled, cx);
            }
            Input::ConnectionClosed { connection } => self.instances.departed(connection),
            Input::Connected { peer, incarnation } => self.connected(peer, incarnation, now),
            Input::Lost { peer } => self.disconnected(peer, now),
            Input::Damaged { tokens } => self.repair.add(tokens, context!(self, now)),
            Input::Usage(usage) => return self.usage_measured(usage, now),
            Input::Activity(activity) => return self.layout.usages.set_activity(activity),
            Input::Woken => self.woken(now),
            Input::Lagged { by } => self.admission.lagged(by),
            Input::Stopping => {
                self.coordinator.stop_serving();
                self.stop_polls(now);
            }
        }
        if concerns_one_request { self.settle_request(now) } else { self.settle(now) }
    }

    /// The next action for the driver; `None` until another input is processed.
    pub fn poll_output(&mut self) -> Option<Output> {
        let routing = &mut self.environment.routing;
        if routing.has_backlog() && routing.outputs.is_empty() {
            routing.send_backlog(self.now.instant);
        }
        match self.environment.routing.outputs.front() {
            Some(Output::Send { .. } | Output::Respond { .. }) => self.complete_envelope(),
            Some(Output::Store { id, op }) => {
                self.environment.memory.sizes.note_stored(op.value_bytes());
                if self.environment.health.disk.started(*id, op) {
                    let at = self.now.instant + DiskWatch::TICK;
                    self.environment.routing.set_timer(at, Timer::Disk);
                }
            }
            Some(_) => {}
            None => self.queue_instance_output(),
        }
        self.environment.routing.poll_output()
    }

    /// Queues the next decision to accept or reject a connection. If there is none, queues the write of a new cluster id.
    fn queue_instance_output(&mut self) {
        if let Some(verdict) = self.instances.poll_verdict() {
            self.environment.routing.output(Output::Verdict(verdict));
        } else if let Some(id) = self.instances.take_new_cluster_id() {
            let op = StoreOp::SaveClusterId { id };
            self.environment.routing.output(Output::Store { id: 0, op });
        }
    }

    /// Adds the epoch, the facts and the trace to the next output, in place because outputs are large.
    fn complete_envelope(&mut self) {
        let mut outputs = mem::take(&mut self.environment.routing.outputs);
        if let Some(Output::Send { envelope, .. } | Output::Respond { envelope, .. }) =
            outputs.front_mut()
        {
            envelope.epoch = self.epoch();
            envelope.facts = self.facts_for(&envelope.message, self.now).map(Box::new);
            let routing = &self.environment.routing;
            if let PeerMessage::Request { id, .. } = envelope.message
                && routing.has_deliveries()
            {
                envelope.trace = self.client_request_of(id).and_then(|it| routing.trace_of(it));
            }
        }
        self.environment.routing.outputs = outputs;
    }

    /// Returns whether the result concerns one client request and nothing else.
    fn completed(&mut self, id: u64, result: StoreResult, now: Now) -> bool {
        self.environment.health.disk.completed(id);
        let changed = self.environment.routing.end_change(id);
        if let (Some(key), StoreResult::Written(PutOutcome::Refused(Refusal::Damaged))) =
            (&changed, &result)
        {
            self.repair.add([quorate_ring::token(key.as_bytes())], context!(self, now));
        }
        let is_within_batch = self.replica.expects_many_more(id, &self.environment.routing);
        let concerns_one_request = self.stored(id, result, now) || is_within_batch;
        if !self.log_reads.is_empty()
            && let Some(key) = &changed
        {
            self.log_reads.stored(key, context!(self, now));
        }
        if let Some(key) = &changed {
            self.note_stored(key, now);
        }
        let watched = changed.filter(|key| self.waits.is_watched(key));
        if let Some(key) = &watched {
            self.waits.stored(key, context!(self, now));
        }
        concerns_one_request && watched.is_none()
    }

    /// Runs all parts until none can continue without another input.
    pub(crate) fn settle(&mut self, now: Now) {
        self.parts_wake.take();
        loop {
            while let Some(internal) = self.environment.routing.poll_internal() {
                self.handle_internal(internal, now);
            }
            self.run_layout(now);
            self.run_waiters(now);
            self.run_large_requests(now);
            self.start_queued(now);
            self.run_issuer(now);
            self.run_membership(now);
            self.run_instances(now);
            self.run_handoff(now);
            while let Some(target) = self.handoff.poll_dropped() {
                self.anti_entropy.compare_soon(target, now.instant);
            }
            self.run_purge(now);
            self.run_exchanges(now);
            self.repair.run(context!(self, now));
            self.run_level(now);
            self.run_promises(now);
            self.run_transactions(now);
            self.run_trees(now);
            self.report_skipped_deletes(now);
            self.run_startup(now);
            self.pubsub.run(context!(self, now));
            self.begin_step_reads(now);
            if !self.environment.routing.has_internal()
                && !self.handoff.has_action()
                && !self.large_requests.has_work(&self.environment.memory)
            {
                self.parts_have_work = false;
                return;
            }
        }
    }

    fn handle_internal(&mut self, internal: Internal, now: Now) {
        match internal {
            Internal::Request { call, body } => self.serve(Origin::Own { call }, body, now),
            Internal::Response { call, response } => {
                self.answered(self.environment.id, call, response, now);
            }
            Internal::Reply { request, waiter, reply } => {
                self.step_ended(request, waiter, *reply, now)
            }
            Internal::Replied { request, reply_bytes } => {
                self.large_requests.replied(request, reply_bytes, context!(self, now));
            }
            Internal::Tree(event) => self.tree_event(*event, now),
            Internal::Unsent { call } => self.end_call(call, Err(Failure::Refused), now),
            Internal::Hint { waiter: HintWaiter::Fallback(origin), outcome } => {
                let cx = context!(self, now);
                cx.respond_as_replica(cx.is_voting, origin, PeerResponse::Put(outcome));
            }
            Internal::Hint { waiter: HintWaiter::Write { id, replica, phase }, outcome } => {
                self.coordinate(now, |it, cx| it.hint_completed(id, replica, phase, &outcome, cx));
            }
        }
    }

    /// Calls the coordinator, and passes its reports on to the other parts.
    fn coordinate(&mut self, now: Now, work: impl FnOnce(&mut Coordinator, &mut Context<'_>)) {
        let cx = context!(self, now);
        work(&mut self.coordinator, cx);
        self.coordinator.pass_events(cx);
        while let Some(report) = self.coordinator.poll_report() {
            self.parts_have_work |=
                !matches!(report, Report::Left { .. } | Report::Succeeded { .. });
            match report {
                Report::Left { request } => self.admission.ended(request, context!(self, now)),
                Report::NeedsMemory { request, body, bytes } => {
                    let cx = context!(self, now);
                    self.admission.ended(request, cx);
                    self.large_requests.restart(request, *body, bytes, cx);
                }
                Report::Busy => self.send_facts(now),
                Report::WriteGrew { request } => {
                    self.large_requests.write_grew(request, context!(self, now))
                }
                Report::Succeeded { took } => self.admission.succeeded(took),
                Report::TimedOut => self.admission.timed_out(&self.environment.peers),
                Report::Overdue { peer, sent } => self.environment.peers.overdue(peer, sent),
                Report::Unresponsive { peer } => self.note_unresponsive(peer, now),
                Report::Settled { key, is_success } => {
                    self.promises.settled(&key, is_success, &self.environment.limits)
                }
                Report::CommittedKeys { list, entries } => {
                    self.lists.locked_keys_read(list, entries, context!(self, now))
                }
                Report::Confirmed { key, record } => self.handoff.confirm(&key, record),
                Report::Delivered { batch, is_complete } => {
                    self.handoff.pending_writes_delivered(batch, is_complete, now.instant);
                }
                Report::KeepHint { hint, waiter } => {
                    let CurrentEpoch { number, is_keeper, .. } = self.environment.epoch;
                    let floor = self.incarnations.latest_floor();
                    let is_late = number > 0 && hint.record.version.timestamp < floor;
                    if is_keeper && !is_late && !self.expires_before_delivery(&hint, now) {
                        self.handoff.offer(hint, waiter, now.instant);
                    } else {
                        let refused = PutOutcome::Refused(Refusal::NoHintRoom);
                        context!(self, now).report_hint(waiter, refused);
                    }
                }
            }
        }
    }
}
