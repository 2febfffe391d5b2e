//! The view that each part of the node has of the rest.
//!
//! Each part owns its state. It gets a [`Context`] with each call, through which it reads shared state and requests effects.
//! Parts do not call each other: `node.rs` passes data between them.
//!
//! | modules | hold |
//! |---|---|
//! | `routing`, `waiters` | which part waits for which response, store result or timer |
//! | `clock` | the versions that this node issues and accepts, and the time for expiry |
//! | `epoch`, `quorums`, `ranges`, `zones` | the layout, and the quorums that follow from it |
//! | `health`, `distances`, `hedge`, `load` | what is known about the speed of this node and its peers |
//! | `memory` | the ledger of the memory that requests hold or wait for |
//! | `transaction_sizes` | the cluster's limit on transactions, and which nodes are running a large one |
//! | `recent_rounds` | the recent promises and atomic writes of each key |
//! | `pages`, `trees` | the cached pages of large collections, and the events for `trees` |
//!
//! # Invariants
//!
//! - An effect is only queued here. Its result arrives after the current call has returned, so no part is re-entered.
//! - Work waits only for a later share of memory than those that it holds, so the shares cannot deadlock.
//! - Safety must never depend on `health` or `recent_rounds`, which may be incomplete or out of date.
//!
//! See `docs/design/ring-and-quorums.md`.

pub(crate) mod absent_deletes;
pub(crate) mod by_node;
pub(crate) mod clock;
pub(crate) mod distances;
mod epoch;
pub(crate) mod health;
pub(crate) mod hedge;
pub(crate) mod ids;
mod load;
pub(crate) mod memory;
mod open_writes;
pub(crate) mod pages;
pub(crate) mod quorums;
pub(crate) mod ranges;
pub(crate) mod recent_rounds;
pub(crate) mod routing;
pub(crate) mod transaction_sizes;
pub(crate) mod trees;
pub(crate) mod waiters;
mod zones;

use std::time::{Duration, Instant};

use quorate_membership::{Membership, PeerState};
use quorate_planted::{buggify, planted};
use quorate_quorum::Quorum;
use quorate_record::{ClockError, Key, NodeId, Timestamp, Version};
use quorate_ring::Ring;
use quorate_tree::PageAddress;

use self::waiters::{HintWaiter, StepWaiter};
pub(crate) use self::{
    epoch::CurrentEpoch,
    load::Load,
    zones::{local_owners, zone_in},
};
use crate::{
    Capacity, ChangingOwners, Counters, Limits, NodeOptions, Now, Output, PeerRequest,
    PeerResponse, PutOutcome, Reply, RequestSettings, StoreOp,
    api::TimesFull,
    context::{
        absent_deletes::AbsentDeletes,
        clock::{NodeClock, UnixTime},
        distances::Distances,
        health::Health,
        hedge::HedgePolicy,
        memory::Ledger,
        pages::Pages,
        recent_rounds::RecentRounds,
        routing::{Internal, Origin, Routing},
        waiters::{StoreWaiter, Timer, Waiter},
    },
    jobs::EvaluationJob,
};

/// The state that all parts share. They access it through a [`Context`].
#[derive(Debug)]
pub(crate) struct Environment {
    pub(crate) id: NodeId,
    pub(crate) options: NodeOptions,
    pub(crate) requests: RequestSettings,
    pub(crate) limits: Limits,
    pub(crate) times_full: TimesFull,
    /// The ring of the current layout. During a change it is the ring from before the change.
    pub(crate) ring: Ring<NodeId>,
    pub(crate) epoch: CurrentEpoch,
    pub(crate) peers: Membership<NodeId>,
    pub(crate) distances: Distances,
    pub(crate) health: Health,
    pub(crate) hedge: HedgePolicy,
    pub(crate) clock: NodeClock,
    pub(crate) counters: Counters,
    pub(crate) routing: Routing,
    pub(crate) recent_rounds: RecentRounds,
    pub(crate) memory: Ledger,
    pub(crate) pages: Pages,
    pub(crate) absent_deletes: AbsentDeletes,
}

/// A part's access to the shared state, and to calls, store operations and timers.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    /// This node.
    pub(crate) id: NodeId,
    pub(crate) options: &'a NodeOptions,
    pub(crate) requests: &'a RequestSettings,
    pub(crate) limits: &'a Limits,
    pub(crate) ring: &'a Ring<NodeId>,
    pub(crate) epoch: &'a CurrentEpoch,
    /// Which peers are up.
    pub(crate) peers: &'a Membership<NodeId>,
    pub(crate) distances: &'a Distances,
    pub(crate) health: &'a Health,
    /// Whether this node votes for all of its keys.
    pub(crate) is_voting: bool,
    /// The client load, to which background work yields.
    pub(crate) load: Load,
    pub(crate) recent_rounds: &'a mut RecentRounds,
    pub(crate) memory: &'a mut Ledger,
    pub(crate) pages: &'a mut Pages,
    pub(crate) absent_deletes: &'a mut AbsentDeletes,
    pub(crate) hedge: &'a mut HedgePolicy,
    pub(crate) counters: &'a mut Counters,
    times_full: &'a mut TimesFull,
    clock: &'a mut NodeClock,
    routing: &'a mut Routing,
}

impl Environment {
    pub(crate) fn context(&mut self, is_voting: bool, load: Load, now: Now) -> Context<'_> {
        Context {
            now,
            id: self.id,
            options: &self.options,
            requests: &self.requests,
            limits: &self.limits,
            ring: &self.ring,
            epoch: &self.epoch,
            peers: &self.peers,
            distances: &self.distances,
            health: &self.health,
            is_voting,
            load,
            recent_rounds: &mut self.recent_rounds,
            memory: &mut self.memory,
            pages: &mut self.pages,
            absent_deletes: &mut self.absent_deletes,
            hedge: &mut self.hedge,
            counters: &mut self.counters,
            times_full: &mut self.times_full,
            clock: &mut self.clock,
            routing: &mut self.routing,
        }
    }
}

/// Queries.
impl Context<'_> {
    pub(crate) fn clock(&self) -> &NodeClock {
        self.clock
    }

    /// The Unix time by which values expire, for a request in which at least `replicas` nodes take part.
    pub(crate) fn unix_time(&self, replicas: usize) -> UnixTime {
        self.clock.unix_time(replicas, self.now)
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        self.clock.unix_ms(self.now)
    }

    /// The owners of a key in both layouts, if a change is moving it.
    pub(crate) fn changing_owners(&self, key: &Key) -> Option<Box<ChangingOwners>> {
        let change = self.epoch.change.as_ref()?;
        ChangingOwners::of(&change.placement, quorate_ring::token(key.as_bytes()))
    }

    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.is_marked_down(node) || buggify!(LooksDown)
    }

    /// Whether the failure detector reports `node` as down. Unlike [`is_down`](Self::is_down), the simulator does not falsify
    /// the result, so it is stable between the events of a request.
    pub(crate) fn is_marked_down(&self, node: NodeId) -> bool {
        self.peers.state(node) == Some(PeerState::Down)
    }

    pub(crate) fn owns(&self, node: NodeId, key: &Key) -> bool {
        self.owns_token(node, quorate_ring::token(key.as_bytes()))
    }

    /// Whether a node owns a token. During a change, either layout counts.
    pub(crate) fn owns_token(&self, node: NodeId, token: u64) -> bool {
        match &self.epoch.change {
            // `Ring::owns` compares ids as text, which is slower.
            None => self.ring.owners_of(token).any(|it| *it == node) && !self.is_suspended(node),
            Some(change) => change.placement.owns(node, token),
        }
    }

    /// The ring, and during a change also that of the new layout.
    pub(crate) fn rings(&self) -> impl Iterator<Item = &Ring<NodeId>> {
        let after = self.epoch.change.as_ref().and_then(|it| it.placement.after());
        [self.ring].into_iter().chain(after)
    }

    /// The owners of a token. During a change, those of both layouts.
    pub(crate) fn owners(&self, token: u64) -> Vec<NodeId> {
        match &self.epoch.change {
            None => {
                self.ring.owners_of(token).copied().filter(|it| !self.is_suspended(*it)).collect()
            }
            Some(change) => change.placement.owners(token).collect(),
        }
    }

    /// Whether this node has received all data that moves to it in the current change. True if there is no change.
    pub(crate) fn is_filled(&self) -> bool {
        self.epoch.change.as_ref().is_none_or(|change| change.is_filled)
    }

    /// Whether this node is being rebuilt, and its background work is not throttled for clients.
    pub(crate) fn is_idle_rebuild(&self) -> bool {
        !self.is_voting && self.load.pause.is_zero()
    }

    /// Whether this node is still receiving the records with this token. If so, a missing record does not imply a delete.
    pub(crate) fn is_receiving(&self, token: u64) -> bool {
        let change = self.epoch.change.as_ref().filter(|change| !change.is_filled);
        change.is_some_and(|change| change.placement.receives(self.id, token))
    }

    /// Whether this node owns a token only since the change began, and is still receiving its records.
    ///
    /// This is narrower than [`is_receiving`](Self::is_receiving): when N, R or W change, existing owners receive records too.
    pub(crate) fn is_new_owner(&self, token: u64) -> bool {
        self.is_receiving(token) && !self.ring.owns(&self.id, token)
    }

    /// This node's purge horizon for a token. It is zero for a new owner, whose missing records may not have arrived yet.
    pub(crate) fn horizon_at(&self, token: u64, horizon: Timestamp) -> Timestamp {
        planted!(HorizonWhileReceiving, return horizon);
        if self.is_new_owner(token) { Timestamp::ZERO } else { horizon }
    }

    /// Whether the data of a node is gone for good: an operator has declared it lost, or its suspension is sealed.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        let mut is_needed = self.epoch.fenced.contains(&node);
        planted!(RebuiltWithoutFenced, is_needed = false);
        let is_absent = self.is_suspended(node)
            || self.epoch.change.as_ref().is_some_and(|change| change.placement.is_lost(node));
        is_absent && !is_needed
    }

    pub(crate) fn is_suspended(&self, node: NodeId) -> bool {
        self.epoch.suspended.contains(&node)
    }

    /// The members that take part in requests, which may include this node.
    pub(crate) fn active_members(&self) -> impl Iterator<Item = NodeId> {
        self.peers
            .iter()
            .map(|(peer, _)| peer)
            .chain([self.id])
            .filter(|it| !self.is_suspended(*it))
    }

    /// The values that have expired by this time need no contents; 0 if none may be stripped.
    pub(crate) fn strippable_ms(&self) -> u64 {
        self.clock.expired_everywhere_ms(self.now)
    }

    /// The number of voting owners that is sure to include one with any given acknowledged write or promise.
    ///
    /// Conditional writes use a majority of the owners, whatever the cluster's W is.
    pub(crate) fn enough_owners(&self) -> usize {
        let owners = self.ring.owners();
        let w = self.options.write_quorum;
        let w = w.min(Quorum::majority(owners));
        (owners + 1).saturating_sub(w)
    }

    /// The nodes that must receive a hint for `target`, if the key is moving or `target` no longer owns it. While a member is
    /// fenced, all owners need it, because that member may have had the only other copy.
    pub(crate) fn hint_goes_to(&self, target: NodeId, key: &Key) -> Option<Vec<NodeId>> {
        if self.epoch.number == 0 {
            return None;
        }
        let token = quorate_ring::token(key.as_bytes());
        let moves = self
            .epoch
            .change
            .as_ref()
            .is_some_and(|it| !self.epoch.fenced.is_empty() || it.placement.moves(token));
        (moves || !self.owns_token(target, token)).then(|| self.owners(token))
    }

    /// Asks the driver to run a job.
    pub(crate) fn evaluate(&mut self, job: EvaluationJob) {
        self.routing.output(Output::Evaluate(Box::new(job)));
    }

    /// This node's fence; see [`Standing::notes`](crate::Standing::notes).
    pub(crate) fn fence(&self) -> u32 {
        self.routing.fence()
    }

    /// The receiver and send time of a call that is still pending.
    pub(crate) fn unanswered(&self, call: u64) -> Option<(NodeId, Instant)> {
        self.routing.call_with(call).map(|call| (call.to, call.sent))
    }
}

/// Effects.
impl Context<'_> {
    pub(crate) fn fresh_id(&mut self) -> u64 {
        self.routing.fresh_id()
    }

    /// Whether `used` has reached the limit of a capacity. If so, that is counted.
    pub(crate) fn is_full(&mut self, capacity: Capacity, used: usize) -> bool {
        let is_full = used >= self.limits.get(capacity);
        if is_full {
            self.note_full(capacity);
        }
        is_full
    }

    /// Like [`is_full`](Self::is_full), for a limit that another crate enforces.
    pub(crate) fn note_usage(&mut self, capacity: Capacity, used: usize) {
        self.is_full(capacity, used);
    }

    /// Counts that a capacity was reached.
    pub(crate) fn note_full(&mut self, capacity: Capacity) {
        self.times_full.add(capacity);
    }

    pub(crate) fn output(&mut self, output: Output) {
        self.routing.output(output);
    }

    /// Replies to a command, or to one step of it.
    pub(crate) fn reply(&mut self, request: u64, reply: impl Into<Reply>) {
        self.routing.reply(request, reply.into());
    }

    /// From now on, the replies for `request` are those of steps of a longer command. The node gets them as
    /// [`Internal::Reply`], until [`final_reply`](Self::final_reply).
    pub(crate) fn capture_replies(&mut self, request: u64, waiter: StepWaiter) {
        self.routing.delivery(request).waiter = Some(waiter);
    }

    /// Ends a command whose replies were captured.
    pub(crate) fn final_reply(&mut self, request: u64, reply: Reply) {
        self.routing.final_reply(request, Box::new(reply));
    }

    /// Ends a read that has [found a root](crate::context::trees::Event::RootRead).
    pub(crate) fn finish_root_read(&mut self, request: u64, reply: Reply) {
        self.routing.deliver(request, Box::new(reply));
    }

    /// Keeps [`Read::deleted`](crate::context::trees::Read::deleted) for a read that starts again.
    pub(crate) fn note_deleted_pages(&mut self, request: u64, pages: Vec<Vec<PageAddress>>) {
        let delivery = self.routing.delivery(request);
        delivery.deleted_pages = pages;
        delivery.waiter = None;
    }

    /// Sends a request. The caller must [drop](Self::drop_call) the call when it no longer needs the response.
    pub(crate) fn call(
        &mut self,
        time_left: Duration,
        to: NodeId,
        body: PeerRequest,
        waiter: impl Into<Waiter>,
    ) -> u64 {
        let (id, is_accepted) =
            self.routing.call(time_left, to, body, waiter.into(), self.now.instant);
        self.counters.peer_overloads += u64::from(!is_accepted);
        id
    }

    /// Fails those of these calls that still wait for room at their peers, because no client depends on them any more.
    pub(crate) fn give_up_waiting(&mut self, calls: &[u64]) {
        if self.routing.has_backlog() {
            let given_up = calls.iter().filter(|call| self.routing.give_up_waiting(**call)).count();
            self.counters.peer_overloads += given_up as u64;
        }
    }

    /// Sends a request that fails if no response arrives `within` this time.
    pub(crate) fn call_within(
        &mut self,
        within: Duration,
        to: NodeId,
        body: PeerRequest,
        waiter: impl Into<Waiter>,
    ) -> u64 {
        let id = self.call(within, to, body, waiter);
        self.limit_call(id, if buggify!(CallTimesOut) { Duration::from_millis(1) } else { within });
        id
    }

    /// Whether a request to this node with a value of this size would be sent at once.
    pub(crate) fn has_room_at(&self, node: NodeId, value_bytes: usize) -> bool {
        self.routing.has_room(node, value_bytes)
    }

    /// Sets the timeout of a pending call.
    pub(crate) fn limit_call(&mut self, id: u64, within: Duration) {
        self.routing.limit_call(id, self.now.instant + within);
    }

    pub(crate) fn drop_call(&mut self, id: u64) {
        self.routing.end_call(id);
    }

    pub(crate) fn store(&mut self, op: StoreOp, waiter: impl Into<StoreWaiter>) {
        self.routing.store(op, waiter.into());
    }

    pub(crate) fn respond(&mut self, origin: Origin, response: PeerResponse) {
        self.routing.respond(origin, response);
    }

    /// Responds as a replica. If this node does not vote for the key, the response is marked so that no coordinator counts it.
    pub(crate) fn respond_as_replica(
        &mut self,
        votes: bool,
        origin: Origin,
        response: PeerResponse,
    ) {
        let response = if votes || !origin.is_coordinator() {
            response
        } else {
            PeerResponse::Uncounted(Box::new(response))
        };
        self.respond(origin, response);
    }

    /// Reports the outcome of a hint to its waiter, after the current step.
    pub(crate) fn report_hint(&mut self, waiter: HintWaiter, outcome: PutOutcome) {
        self.routing.report(Internal::Hint { waiter, outcome });
    }

    pub(crate) fn set_timer(&mut self, at: Instant, timer: impl Into<Timer>) {
        self.routing.set_timer(at, timer.into());
    }

    /// Moves a timer to `at`. `current` is the time for which it is set, if any.
    pub(crate) fn replace_timer(
        &mut self,
        current: &mut Option<Instant>,
        at: Instant,
        timer: impl Into<Timer>,
    ) {
        let timer = timer.into();
        match current.replace(at) {
            Some(earlier) if earlier == at => return,
            Some(earlier) => self.clear_timer(earlier, timer),
            None => {}
        }
        self.set_timer(at, timer);
    }

    pub(crate) fn clear_timer(&mut self, at: Instant, timer: impl Into<Timer>) {
        self.routing.clear_timer(at, timer.into());
    }

    /// Issues the next version. Returns `None` until the clock ceiling is persisted and enough peers have reported their clocks.
    pub(crate) fn issue_version(&mut self) -> Option<Version> {
        self.clock.issue(self.now, self.routing)
    }

    /// Like [`issue_version`](Self::issue_version), for a write that is not atomic. That does not wait for a hung disk.
    pub(crate) fn issue_plain_version(&mut self) -> Option<Version> {
        self.clock.issue_plain(self.now, self.routing)
    }

    /// Whether [`issue_version`](Self::issue_version) would succeed now.
    pub(crate) fn can_issue_version(&mut self) -> bool {
        self.clock.is_ready(self.now, self.routing)
    }

    /// Notes that requests have waited too long for a version.
    pub(crate) const fn note_late_versions(&mut self) {
        self.clock.note_late_versions();
    }

    /// Advances the clock, so that this node's later versions exceed one that another node has issued.
    pub(crate) fn observe_version(&mut self, seen: Timestamp) -> Result<(), ClockError> {
        self.clock.observe(seen, self.now)
    }

    /// Like [`observe_version`](Self::observe_version), for a version that this node is about to store.
    pub(crate) fn accept_version(&mut self, seen: Timestamp) -> Result<(), ClockError> {
        self.clock.accept(seen, self.now, self.routing)
    }

    /// Notes that a coordinator has, or is about to get, a promise of `version`.
    pub(crate) fn note_promise(&mut self, key: &Key, version: Version) {
        let Version { timestamp, writer } = version;
        self.recent_rounds.note_promise(key, timestamp, Some(writer.node), self.now.instant);
    }

    /// Keeps the clock above a write floor.
    pub(crate) fn keep_clock_above(&mut self, floor: Timestamp) {
        self.clock.keep_above(floor, self.now.instant);
    }
}
