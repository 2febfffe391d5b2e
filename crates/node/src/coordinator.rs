//! Coordinates the client requests that the fast path does not handle.
//!
//! Five state machines do the work, and only this module knows all of them:
//!
//! - [`Direct`] sends reads and unconditional writes to the replicas.
//! - The [`Forwarder`] gets each other operation of this node's clients decided exactly once, here or at a peer.
//! - The [`Proposer`] decides the queued operations of each key in rounds of CASPaxos.
//! - [`Transactions`] runs each transaction as steps on single keys, which the other three execute.
//! - [`Deliveries`] stores pending writes with such steps.
//!
//! Calls go down, and events come up. [`Coordinator::pass_events`] delivers them once the call that caused them has returned, so
//! nothing re-enters a request or a round that is running.
//!
//! `fast` is the fast path, which hands a request over when anything unusual happens. `dispatch` delivers responses, completions
//! and timers to the five state machines. `version_wait` holds writes and rounds until the clock can issue a version.
//!
//! # Invariants
//!
//! - Each request gets exactly one reply, even if it moves between state machines.
//! - The fast path replies as the general path would. A request that it hands over continues as if the coordinator had started it.
//! - The state machines must never call up into this module.
//!
//! See `docs/design/ring-and-quorums.md`.

mod dispatch;
pub(crate) mod fast;
mod version_wait;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use quorate_quorum::internal::Ticket;
use quorate_record::{Key, MAX_EXPIRY_MS, NodeId, Record, Timestamp, Version, internal::Lock};

use self::version_wait::{VersionWait, VersionWaits};
use super::direct::{
    Direct, Entry, {self},
};
use crate::{
    Expiry, Forward, PeerResponse, PendingWriteStatus, Refusal, RoundCounters,
    api::step::StepOutcome,
    context::{
        Context,
        memory::{Holder, Share},
        pages::PageUser,
        quorums::Resize,
        routing::Origin,
        trees::Event as TreeEvent,
        waiters::{RoundsCall, Waiter},
    },
    jobs::{Evaluated, WorkResult},
    request::{
        Action, KeyRequest,
        header::{ClientOperation, Earlier},
        participants::exceeds_majority,
        report::Report,
    },
    rounds::{
        delivery::Deliveries,
        forwarder::{
            Forwarder, {self},
        },
        proposer::{
            Proposer, {self},
        },
    },
    transactions::{
        StepReads, Transactions, {self},
    },
};

/// The client requests that this node coordinates.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    direct: Direct,
    forwarder: Forwarder,
    proposer: Proposer,
    transactions: Transactions,
    deliveries: Deliveries,
    /// The reads of transactions that the node has not started yet. They share batches on the fast path.
    step_reads: Vec<StepReads>,
    /// The ids of the running steps of flushes.
    tree_steps: BTreeSet<u64>,
    /// One queue for writes and rounds, so that they get their versions in the order of their arrival.
    version_waits: VersionWaits,
}

impl Coordinator {
    /// `seed` must differ from that of every other start of any node.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            forwarder: Forwarder::new(seed),
            transactions: Transactions::new(seed),
            ..Self::default()
        }
    }

    /// Starts a request that was admitted.
    pub(crate) fn start(&mut self, request: u64, mut body: KeyRequest, cx: &mut Context<'_>) {
        if let Action::Transaction(program) = body.action {
            return self.transactions.runner.start(request, *program, body.timeout, body.scale, cx);
        }
        if let Err(why) = resolve_ttl(&mut body, cx) {
            cx.counters.refused_clock_ahead += 1;
            return self.direct.reject(request, why, cx);
        }
        let context = body.extras.as_mut().and_then(|extras| extras.context.take());

        let new = body.into_operation(request, cx.now.instant);
        if new.operation.is_read() {
            cx.counters.reads += 1;
            self.direct.start_read(new.header, cx);
            return;
        }
        if let Some(context) = context {
            cx.counters.writes += 1;
            return self.direct.start_issue(new, context, cx);
        }
        let key = &new.header.key;
        let is_atomic = new.header.mode.is_atomic();
        if !new.operation.is_blind_write()
            || (is_atomic && !exceeds_majority(new.header.quorum) && self.is_contended(key, cx))
        {
            cx.counters.writes += 1;
            return self.forwarder.submit(new, Earlier::Nothing, &mut self.proposer, cx);
        }
        let entry = if is_atomic { Entry::Announced } else { Entry::New };
        self.start_write(new, entry, cx);
    }

    fn start_write(&mut self, write: ClientOperation, entry: Entry, cx: &mut Context<'_>) {
        let is_bound_for_round = entry.is_announced()
            && exceeds_majority(write.header.quorum)
            && self.is_contended(&write.header.key, cx);
        self.direct.start_write(write, entry, is_bound_for_round, cx);
    }

    /// Starts to deliver a batch of pending writes, apart from those whose owners may still respond.
    pub(crate) fn deliver(&mut self, batch: u64, writes: Vec<(Key, Record)>, cx: &mut Context<'_>) {
        self.deliveries.start(batch, writes, &self.direct.unconfirmed_versions(), cx);
    }

    /// Reads the committed state of the locked keys of a list. Ends in [`Report::CommittedKeys`].
    pub(crate) fn read_committed(
        &mut self,
        list: u64,
        keys: Vec<Key>,
        deadline: Instant,
        cx: &mut Context<'_>,
    ) {
        self.transactions.committed_reads.start(list, keys, deadline, cx);
    }

    /// Passes the outcome of a step to the part that has sent it.
    pub(crate) fn step_ended(&mut self, id: u64, outcome: StepOutcome, cx: &mut Context<'_>) {
        if self.tree_steps.remove(&id) {
            cx.report_to_trees(TreeEvent::StepEnded { id, outcome });
        } else if self.deliveries.has_step(id) {
            self.deliveries.step_ended(id, outcome, cx);
        } else {
            self.transactions.step_ended(id, outcome, cx);
        }
    }

    /// Runs a step of a flush. Ends in [`TreeEvent::StepEnded`].
    pub(crate) fn start_tree_step(&mut self, step: ClientOperation, cx: &mut Context<'_>) {
        self.tree_steps.insert(step.header.request);
        self.forwarder.submit(step, Earlier::Nothing, &mut self.proposer, cx);
    }

    /// Continues the round or the attempt that has waited for a load.
    pub(crate) fn pages_loaded(&mut self, id: u64, user: PageUser, cx: &mut Context<'_>) {
        match user {
            PageUser::Round => self.proposer.pages_loaded(id, cx),
            _ => self.transactions.runner.pages_loaded(id, cx),
        }
    }

    /// Passes the events of the parts on, until none has any. Call it after each call that takes a mutable context.
    ///
    /// A round starts only when no event is left, so that it includes the retries of the previous one.
    pub(crate) fn pass_events(&mut self, cx: &mut Context<'_>) {
        loop {
            if let Some(event) = self.proposer.poll_event() {
                self.proposer_event(event, cx);
            } else if let Some(event) = self.forwarder.poll_event() {
                self.forwarder_event(event, cx);
            } else if let Some(event) = self.direct.poll_event() {
                self.direct_event(event, cx);
            } else if let Some(event) = self.transactions.poll_event() {
                self.transaction_event(event, cx);
            } else if let Some(step) = self.deliveries.poll_step() {
                self.transaction_event(transactions::Event::Step(step), cx);
            } else if let Some(holder) = cx.memory.poll_granted(&[Share::Readers, Share::Rounds]) {
                self.memory_granted(holder, cx);
            } else if let Some(key) = self.proposer.poll_ready() {
                self.proposer.start_round(key, self.forwarder.preference(), cx);
            } else {
                return;
            }
        }
    }

    fn memory_granted(&mut self, (share, id): Holder, cx: &mut Context<'_>) {
        match share {
            Share::Readers => self.transactions.runner.memory_granted(id, cx),
            Share::Rounds => self.proposer.memory_granted(id, cx),
            _ => unreachable!("the coordinator does not wait for {share:?}"),
        }
    }

    fn proposer_event(&mut self, event: proposer::Event, cx: &mut Context<'_>) {
        match event {
            proposer::Event::Ended(pending, outcome) => {
                self.forwarder.finish(pending, outcome, &mut self.proposer, cx);
            }
            proposer::Event::Returned(pending, why) => {
                self.forwarder.returned(pending, why, &mut self.proposer, cx);
            }
            proposer::Event::Yields { to } => self.forwarder.stop_avoiding(to),
            proposer::Event::Blocked { key, lock, older_waits } => {
                self.transactions.resolver.watch(key, lock, older_waits, cx);
            }
            proposer::Event::NeedsVersions { swap } => {
                self.version_waits.push(VersionWait::Swap { swap, since: cx.now.instant }, cx);
            }
        }
    }

    fn forwarder_event(&mut self, event: forwarder::Event, cx: &mut Context<'_>) {
        match event {
            forwarder::Event::Declined(write) => {
                let is_atomic = write.header.mode.is_atomic();
                let entry = if is_atomic { Entry::LeftRounds } else { Entry::Repeated };
                self.start_write(*write, entry, cx);
            }
            forwarder::Event::HasRoom { token } => {
                self.forwarder.start_held(token, &mut self.proposer, cx)
            }
            forwarder::Event::StepEnded { id, outcome } => self.step_ended(id, *outcome, cx),
            forwarder::Event::NeedsMoreOwners(write) => self.direct.wait_after_round(*write, cx),
            forwarder::Event::RepeatWrite(write) => self.start_write(*write, Entry::Repeated, cx),
            forwarder::Event::ReadUnrepaired { request, reply } => {
                self.direct.reply_unrepaired(request, *reply, cx)
            }
        }
    }

    fn direct_event(&mut self, event: direct::Event, cx: &mut Context<'_>) {
        match event {
            direct::Event::NeedsRound(operation, earlier) => {
                self.forwarder.submit(*operation, earlier, &mut self.proposer, cx);
            }
            direct::Event::VersionTooLow(write) => {
                self.start_write(*write, Entry::AnnouncedAgain, cx);
            }
            direct::Event::Repeat(write) => self.start_write(*write, Entry::Repeated, cx),
            direct::Event::NeedsFirstVersion(write, entry) => {
                self.wait_for_first_version(write, entry, cx)
            }
            direct::Event::NeedsNextVersion { write } => {
                self.version_waits.push(VersionWait::Next { write }, cx);
            }
            direct::Event::StepEnded { id, outcome } => self.step_ended(id, *outcome, cx),
            direct::Event::Writes { key, version } => self.note_write(&key, version),
            direct::Event::OwnerLags { key, version } => {
                self.proposer.settle_key(key, version, Vec::new(), cx);
            }
        }
    }

    fn transaction_event(&mut self, event: transactions::Event, cx: &mut Context<'_>) {
        match event {
            transactions::Event::Step(step) if step.operation.is_read() => {
                match self.step_reads.last_mut().filter(|it| !it.needs_only_versions) {
                    Some(reads) => reads.headers.push(step.header),
                    None => self
                        .step_reads
                        .push(StepReads { headers: vec![step.header], needs_only_versions: false }),
                }
            }
            transactions::Event::Reads(reads) => self.step_reads.push(reads),
            transactions::Event::Step(step) => {
                self.forwarder.submit(*step, Earlier::Nothing, &mut self.proposer, cx);
            }
            transactions::Event::Unlocked { key, lock } => self.proposer.unblock(&key, lock),
            transactions::Event::JournalUnreachable(holder) => {
                self.proposer.journal_unreachable(holder, cx)
            }
            transactions::Event::Unresponsive(peer) => self.forwarder.avoid(peer, cx.now.instant),
        }
    }

    /// Continues a round or a transaction with the result of its job.
    pub(crate) fn evaluated(&mut self, evaluated: Evaluated, cx: &mut Context<'_>) {
        match evaluated.0 {
            WorkResult::Round(attempt, it) => self.proposer.evaluated(*attempt, it, cx),
            WorkResult::Transactions(run) => self.transactions.runner.evaluated(run, cx),
            WorkResult::Read(result) => cx.report_to_trees(TreeEvent::ReadEvaluated(result)),
        }
    }

    pub(crate) fn cancel(&mut self, request: u64, cx: &mut Context<'_>) {
        self.transactions.runner.cancel(request, cx);
    }

    /// Keeps a request from starting to commit, because its client has given up.
    pub(crate) fn abandon(&mut self, request: u64, cx: &mut Context<'_>) {
        self.transactions.runner.abandon(request, cx);
        self.direct.abandon_write(request, cx);
        self.forwarder.abandon(request, cx.now.instant);
        self.proposer.abandon(request, cx);
    }

    pub(crate) fn poll_step_reads(&mut self) -> Option<StepReads> {
        self.step_reads.pop()
    }

    pub(crate) fn poll_report(&mut self) -> Option<Report> {
        (self.direct.poll_report())
            .or_else(|| self.forwarder.poll_report())
            .or_else(|| self.proposer.poll_report())
            .or_else(|| self.transactions.runner.poll_report())
            .or_else(|| self.transactions.committed_reads.poll_report())
            .or_else(|| self.deliveries.poll_report())
    }

    /// Queues an operation that a peer has forwarded, unless the peer is better placed to coordinate it.
    pub(crate) fn serve_forward(
        &mut self,
        origin: Origin,
        forward: Forward,
        ticket: Option<Ticket<Timestamp, Version>>,
        is_starting: bool,
        cx: &mut Context<'_>,
    ) {
        let is_delayed = is_starting || self.version_waits.is_overdue(cx.now.instant);
        self.forwarder.serve(origin, (forward, ticket), is_delayed, &mut self.proposer, cx);
    }

    /// Tells a coordinator whether the attempt that holds a lock is running.
    pub(crate) fn check_lock(
        &mut self,
        origin: Origin,
        (key, lock): (&Key, &Lock),
        older_waits: bool,
        cx: &mut Context<'_>,
    ) {
        // Operations wait there, and would starve if this node took the next lock elsewhere.
        if let Origin::Peer { node, .. } = origin {
            self.forwarder.stop_avoiding(node);
        }
        let is_running = self.transactions.runner.check_lock(key, lock, older_waits, cx);
        cx.respond(origin, PeerResponse::LockChecked { is_running });
    }

    /// Restarts the current phase of each open request with the new owners. Deadlines do not change.
    pub(crate) fn relocate(&mut self, resize: Resize, cx: &mut Context<'_>) {
        self.version_waits.resize(resize);
        self.forwarder.resize(resize);
        self.direct.relocate(resize, cx);
        self.proposer.relocate(cx);
    }

    /// Discards the responses that open requests have received from `node`.
    pub(crate) fn void_responses(&mut self, node: NodeId, cx: &mut Context<'_>) {
        self.direct.void_responses(node, cx);
        self.proposer.void_responses(node, cx);
    }

    /// A peer was marked down. Contended requests continue without it.
    pub(crate) fn peer_down(&mut self, cx: &mut Context<'_>) {
        self.proposer.peer_down(cx);
        self.direct.peer_down(cx);
    }

    /// Notes a write outside this node's rounds.
    pub(crate) fn note_write(&mut self, key: &Key, version: Version) {
        self.proposer.note_write(key, version);
    }

    /// Declines the operations that peers forward from now on.
    pub(crate) fn stop_serving(&mut self) {
        self.forwarder.stop_serving();
    }

    /// Declines the operations that were forwarded over the connection `via` and have not been applied.
    pub(crate) fn reject_forwarded(&mut self, via: u64, cx: &mut Context<'_>) {
        self.proposer.reject_forwarded(via, cx);
    }

    /// Drops the promises that were obtained for later rounds, before the owners change.
    pub(crate) fn forget_held_promises(&mut self) {
        self.proposer.forget_held_promises();
    }

    /// Writes the current value of a key again, which fulfills this replica's open promise. Ends in [`Report::Settled`].
    pub(crate) fn settle_key(
        &mut self,
        key: Key,
        promise: Version,
        gone: Vec<NodeId>,
        cx: &mut Context<'_>,
    ) {
        self.proposer.settle_key(key, promise, gone, cx);
    }

    /// Starts the periodic sweeps for unfinished locks and journals.
    pub(crate) fn start_sweeps(&mut self, cx: &mut Context<'_>) {
        self.transactions.sweeper.start(cx);
    }
}

/// Queries.
impl Coordinator {
    /// The number of open requests, including those that are still finishing after their reply.
    pub(crate) fn open_requests(&self) -> usize {
        self.direct.len()
            + self.forwarder.len()
            + self.proposer.len()
            + self.version_waits.len()
            + self.transactions.runner.requests().len()
    }

    /// The age of the oldest write of this node's clients that may need the outcome of an earlier attempt; zero if there is none.
    pub(crate) fn oldest_open_write(&self, now: Instant) -> Duration {
        let operations = self.forwarder.operations().chain(self.proposer.operations());
        let began = operations.filter(|it| it.is_own_write()).map(|it| it.began);
        let oldest = began.chain(self.transactions.runner.oldest_delegation()).min();
        oldest.map_or(Duration::ZERO, |at| now.saturating_duration_since(at))
    }

    pub(crate) const fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Whether the operations of a key wait for its lock on this node.
    pub(crate) fn waits_for_lock(&self, key: &Key) -> bool {
        self.proposer.is_blocked(key)
    }

    /// The counts since the start. The writes that are pending now are among the hints.
    pub(crate) fn pending_write_counts(&self, now: Instant) -> PendingWriteStatus {
        let mut status = PendingWriteStatus::default();
        self.direct.add_counts(&mut status, now);
        self.deliveries.add_counts(&mut status, now);
        status
    }

    /// The targets and timestamps of the hints below `floor` that writes may still leave. Rounds are omitted, because they leave
    /// hints only for records that a majority has stored.
    pub(crate) fn possible_hints(
        &self,
        floor: Timestamp,
        cx: &Context<'_>,
    ) -> Vec<(NodeId, Timestamp)> {
        self.direct.possible_hints(floor, cx)
    }

    pub(crate) fn round_counters(&self) -> RoundCounters {
        RoundCounters { forwarded: self.forwarder.forwarded(), ..self.proposer.counters() }
    }

    /// The id of the client request that a call belongs to.
    pub(crate) fn client_request_of(&self, waiter: Waiter) -> Option<u64> {
        match waiter {
            Waiter::Rounds(RoundsCall::Forward { id }) => self.forwarder.request_of(id),
            Waiter::Direct(call) => self.direct.request_of(call),
            _ => None,
        }
    }

    /// Whether an atomic write of this key would probably meet the promise of a round.
    pub(crate) fn is_contended(&self, key: &Key, cx: &Context<'_>) -> bool {
        self.forwarder.is_contended(key, &self.proposer, cx)
    }

    /// Whether this node holds a promise for its next round of the key, which a write of `version` would make useless.
    pub(crate) fn holds_promise_below(&self, key: &Key, version: Version) -> bool {
        self.proposer.holds_promise_below(key, version)
    }

    /// Whether a peer may be waiting for the outcome of a forwarded operation.
    pub(crate) fn coordinates_for_peers(&self, now: Instant) -> bool {
        self.forwarder.has_just_responded(now)
            || self.proposer.has_forwarded()
            || self.transactions.runner.has_remote_members()
    }

    /// Whether this work is open, and may hold a reservation or wait for one.
    pub(crate) fn needs_memory(&self, (share, id): Holder) -> bool {
        match share {
            Share::Readers => self.transactions.runner.is_reader(id),
            Share::Attempts => self.transactions.runner.is_running(id),
            Share::Rounds => self.proposer.is_running(id),
            _ => false,
        }
    }

    /// Checks the invariants that hold between two inputs of the node.
    ///
    /// # Panics
    /// If a request is in two places, or if the state of a part is inconsistent.
    pub(crate) fn verify(&self) {
        assert!(self.step_reads.is_empty(), "a read of a transaction has not started");
        self.direct.verify();
        self.forwarder.verify(&self.proposer);
        self.proposer.verify();
        self.transactions.runner.verify();
        let queued = self.proposer.operations().chain(self.forwarder.operations());
        let mut requests: Vec<u64> = (self.direct.requests())
            .chain(self.version_waits.requests())
            .chain(self.transactions.runner.requests())
            .chain(queued.filter_map(|it| it.client_request()))
            .collect();
        requests.sort_unstable();
        assert!(requests.is_sorted_by(|a, b| a < b), "a request is in two places: {requests:?}");
    }
}

/// Turns the TTL of a write into an expiry time.
///
/// # Errors
/// [`Refusal::ClockAhead`] if this node cannot tell the Unix time.
pub(crate) fn resolve_ttl(body: &mut KeyRequest, cx: &Context<'_>) -> Result<(), Refusal> {
    let Some(extras) = &mut body.extras else { return Ok(()) };
    if let Some(Expiry::AfterMs(ttl_ms)) = extras.expiry {
        let now_ms = cx.unix_time(body.quorum.w()).agreed_ms().ok_or(Refusal::ClockAhead)?;
        extras.expiry = Some(Expiry::AtMs(now_ms.saturating_add(ttl_ms).min(MAX_EXPIRY_MS)));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
