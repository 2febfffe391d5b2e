//! Tracks which part of the node waits for which response, store result or timer.
//!
//! Parts get the ids of their calls here. When a response arrives, `node/responses.rs` looks up its waiter and passes it on. A
//! request of the node to itself takes the same path as one to a peer, but does not leave the process.

mod adopted;
mod backlog;
mod held_results;
mod replies;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use quorate_histogram::Histogram;
use quorate_planted::planted;
use quorate_record::{Key, NodeId};

use self::{
    backlog::{PeerCalls, PeerLimits},
    replies::Delivery,
};
use crate::{
    NodeOptions, Output, PeerMessage, PeerRequest, PeerResponse, PutOutcome, Reply, StoreOp,
    WireFormat,
    context::{
        by_node::ByNode,
        ids::IdMap,
        waiters::{
            ClusterCall, DirectCall, HintWaiter, RoundsCall, StepWaiter, StoreWaiter, Timer,
            TransactionsCall, Waiter,
        },
    },
};

/// The sender of a request, which gets the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// This node, which calls itself like any other replica.
    Own { call: u64 },
    /// A peer, over the connection `via`.
    Peer { node: NodeId, via: u64, id: u64, format: WireFormat },
    /// The driver, with [`Command::Replica`](crate::Command::Replica).
    Outside { request: u64 },
}

/// An event that the node sends to itself. It is handled after the current step, so that no state machine is re-entered.
#[derive(Debug, PartialEq)]
pub(crate) enum Internal {
    Request { call: u64, body: PeerRequest },
    Response { call: u64, response: PeerResponse },
    Reply { request: u64, waiter: StepWaiter, reply: Box<Reply> },
    Replied { request: u64, reply_bytes: usize },
    Unsent { call: u64 },
    Tree(Box<crate::context::trees::Event>),
    Hint { waiter: HintWaiter, outcome: PutOutcome },
}

/// A request to a node whose response is pending.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) to: NodeId,
    pub(crate) waiter: Waiter,
    pub(crate) sent: Instant,
    pub(crate) format: WireFormat,
    value_bytes: usize,
    /// Whether it has been sent to a peer, and counts toward that peer's limits.
    is_sent: bool,
    /// When the call times out; `None` if its waiter has its own timer.
    deadline: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct Routing {
    id: NodeId,
    peer_limits: PeerLimits,
    /// The number of calls that wait for room, at all peers.
    backlog_len: usize,
    next_id: u64,
    calls: IdMap<Call>,
    peers: ByNode<PeerCalls>,
    store_waiters: IdMap<StoreWaiter>,
    /// The keys of all pending writes to the store. A long poll may begin while one is being synced, when reads do not see
    /// it yet, so keys that nobody watches are tracked too.
    changing: IdMap<Key>,
    timers: BTreeSet<(Instant, Timer)>,
    internal: VecDeque<Internal>,
    pub(crate) outputs: VecDeque<Output>,
    held_results: Option<held_results::HeldResults>,
    /// The open commands whose replies or messages need more than the default handling, by request id.
    deliveries: IdMap<Delivery>,
    /// 1, plus the number of times that incarnations of peers were persisted since the start. Every response carries it.
    fence: u32,
    /// The nodes that several processes run as. Responses from and to them do not count toward quorums.
    disputed: BTreeSet<NodeId>,
}

impl Origin {
    /// Whether the sender is a coordinator, which counts responses toward a quorum.
    pub(crate) fn is_coordinator(self) -> bool {
        !matches!(self, Self::Outside { .. })
    }
}

impl Routing {
    pub(crate) fn new(id: NodeId, options: &NodeOptions) -> Self {
        Self {
            id,
            peer_limits: PeerLimits {
                requests: options.max_peer_requests,
                value_bytes: options.max_peer_bytes,
            },
            backlog_len: 0,
            next_id: 0,
            calls: IdMap::default(),
            peers: ByNode::default(),
            store_waiters: IdMap::default(),
            changing: IdMap::default(),
            timers: BTreeSet::new(),
            internal: VecDeque::new(),
            outputs: VecDeque::new(),
            held_results: None,
            deliveries: IdMap::default(),
            fence: 1,
            disputed: BTreeSet::new(),
        }
    }

    pub(crate) fn fresh_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    #[inline]
    pub(crate) fn output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Queues a request to a peer. The rest of its envelope is filled in when the driver polls it.
    pub(crate) fn send(&mut self, to: NodeId, id: u64, time_left: Duration, body: PeerRequest) {
        let envelope = PeerMessage::Request { id, time_left, body }.into();
        self.output(Output::Send { to, envelope });
    }

    pub(crate) fn report(&mut self, internal: Internal) {
        self.internal.push_back(internal);
    }

    pub(crate) fn poll_internal(&mut self) -> Option<Internal> {
        self.internal.pop_front()
    }

    pub(crate) fn next_internal(&self) -> Option<&Internal> {
        self.internal.front()
    }

    pub(crate) fn has_internal(&self) -> bool {
        !self.internal.is_empty()
    }

    /// Sends a request, or lets it [wait for room](backlog). Returns its id, and `false` if the peer has no room and the request may not
    /// wait. It then fails as if the peer had rejected it.
    pub(crate) fn call(
        &mut self,
        time_left: Duration,
        to: NodeId,
        body: PeerRequest,
        waiter: Waiter,
        now: Instant,
    ) -> (u64, bool) {
        let format = body.format();
        let value_bytes = body.value_bytes();
        let mut id = self.fresh_id();
        planted!(CallIdReused, id %= 64);
        // A watch lasts for seconds and costs the peer nothing. Without status requests, a slow peer would look down.
        let is_limited = to != self.id && !waiter.is_watch();
        let is_for_client = waiter.is_for_client();
        let has_room = match self
            .peers
            .get(to)
            .filter(|_| is_limited && waiter != Waiter::Cluster(ClusterCall::Status))
        {
            Some(calls) if is_for_client => calls.has_room(value_bytes, self.peer_limits),
            Some(calls) => calls.has_background_room(value_bytes, self.peer_limits),
            None => true,
        };
        let is_accepted = has_room || is_for_client;
        let mut is_sent = false;
        if !is_accepted || !body.is_within_limit() {
            self.report(Internal::Unsent { call: id });
        } else if to == self.id {
            self.report(Internal::Request { call: id, body });
        } else if has_room {
            if is_limited {
                self.peers.value(to).add(value_bytes, is_for_client);
                is_sent = true;
            }
            self.send(to, id, time_left, body);
        } else {
            self.add_to_backlog(id, to, body, now + time_left);
        }
        self.calls.insert(
            id,
            Call { to, waiter, sent: now, format, value_bytes, is_sent, deadline: None },
        );
        (id, is_accepted)
    }

    /// The number of pending requests to `peer`.
    pub(crate) fn in_flight(&self, peer: NodeId) -> usize {
        self.peers.get(peer).map_or(0, |calls| calls.requests + calls.background_requests)
    }

    /// Records a response time of `peer`.
    pub(crate) fn add_call_time(&mut self, peer: NodeId, took: Duration) {
        if peer != self.id {
            self.peers.value(peer).times.add(took);
        }
    }

    /// The response times of each peer that has responded at least once.
    pub(crate) fn call_times(&self) -> impl Iterator<Item = (NodeId, &Histogram)> {
        let times = self.peers.iter().map(|(peer, calls)| (peer, &calls.times));
        times.filter(|(_, times)| times.count() > 0)
    }

    /// The pending call with this id.
    pub(crate) fn call_with(&self, id: u64) -> Option<&Call> {
        self.calls.get(&id)
    }

    /// The ids of the pending calls to `peer`, sorted.
    pub(crate) fn calls_to(&self, peer: NodeId) -> Vec<u64> {
        let calls = self.calls.iter().filter(|(_, call)| call.to == peer);
        let mut ids: Vec<u64> = calls.map(|(&id, _)| id).collect();
        ids.sort_unstable();
        ids
    }

    /// Sets the time at which a pending call times out.
    pub(crate) fn limit_call(&mut self, id: u64, at: Instant) {
        if let Some(call) = self.calls.get_mut(&id) {
            call.deadline = Some(at);
            self.set_timer(at, Timer::Call(id));
        }
    }

    /// Removes a call, because its response has arrived or is no longer needed.
    pub(crate) fn end_call(&mut self, id: u64) -> Option<Call> {
        let call = self.calls.remove(&id)?;
        call.deadline.into_iter().for_each(|at| self.clear_timer(at, Timer::Call(id)));
        if call.is_sent {
            self.peers.value(call.to).remove(call.value_bytes, call.waiter.is_for_client());
        } else if self.has_backlog() && call.to != self.id {
            self.remove_from_backlog(id, call.to);
        }
        Some(call)
    }

    /// Drops the queued messages of the previous epoch, whose responses would not count. Returns the sorted ids of the calls that
    /// the parts have to end.
    pub(crate) fn begin_epoch(&mut self) -> Vec<u64> {
        let is_lasting = |waiter: &Waiter| {
            matches!(
                waiter,
                Waiter::Cluster(
                    ClusterCall::Status | ClusterCall::RaiseLevel { .. } | ClusterCall::Layout
                ) | Waiter::Direct(DirectCall::Issue { .. } | DirectCall::IssuerPing { .. })
                    | Waiter::Rounds(
                        RoundsCall::Forward { .. }
                            | RoundsCall::KeepResult { .. }
                            | RoundsCall::OwnRecord { .. }
                            | RoundsCall::Probe
                    )
                    | Waiter::Transactions(
                        TransactionsCall::Delegation { .. }
                            | TransactionsCall::CommitProposal { .. }
                    )
                    | Waiter::Relay
            )
        };
        let ended = self.calls.iter().filter(|(_, call)| !is_lasting(&call.waiter));
        let mut ended: Vec<u64> = ended.map(|(&id, _)| id).collect();
        ended.sort_unstable();
        let has_ended = |id: &u64| ended.binary_search(id).is_ok();
        self.outputs.retain(|output| {
            let (Output::Send { envelope, .. } | Output::Respond { envelope, .. }) = output else {
                return true;
            };
            match &envelope.message {
                PeerMessage::Request { id, .. } => !has_ended(id),
                PeerMessage::Response { body, .. } => matches!(
                    body,
                    PeerResponse::Status { .. }
                        | PeerResponse::Pong { .. }
                        | PeerResponse::Layout(_)
                        | PeerResponse::Level(_)
                        | PeerResponse::Issued(_)
                        | PeerResponse::TooManySiblings(_)
                        | PeerResponse::Forwarded(_)
                        | PeerResponse::Declined
                        | PeerResponse::Delegated(_)
                        | PeerResponse::CommitAllowed
                        | PeerResponse::Relayed(_)
                        | PeerResponse::Below(_)
                ),
            }
        });
        self.internal.retain(|it| !matches!(it, Internal::Request { call, .. } if has_ended(call)));
        ended
    }

    #[inline]
    pub(crate) fn store(&mut self, op: StoreOp, waiter: StoreWaiter) {
        planted!(PendingWriteWakesNoWatch, {
            if let (StoreOp::Get { key, .. }, StoreWaiter::Watch { .. }) = (&op, &waiter) {
                self.changing.retain(|_, changing| changing != key);
            }
        });
        let id = self.fresh_id();
        self.store_waiters.insert(id, waiter);
        if let StoreOp::Write { key, .. }
        | StoreOp::Merge { key, .. }
        | StoreOp::Repair { key, .. }
        | StoreOp::WriteBack { key, .. } = &op
        {
            self.note_change(id, key);
        }
        self.output(Output::Store { id, op });
    }

    /// Notes that a store operation may change a key.
    pub(crate) fn note_change(&mut self, id: u64, key: &Key) {
        self.changing.insert(id, key.clone());
    }

    /// The key that this completed store operation may have changed.
    pub(crate) fn end_change(&mut self, id: u64) -> Option<Key> {
        if self.changing.is_empty() { None } else { self.changing.remove(&id) }
    }

    pub(crate) fn store_waiter(&self, id: u64) -> Option<&StoreWaiter> {
        self.store_waiters.get(&id)
    }

    pub(crate) fn end_store(&mut self, id: u64) -> Option<StoreWaiter> {
        self.store_waiters.remove(&id)
    }

    pub(crate) fn respond(&mut self, origin: Origin, response: PeerResponse) {
        if let Some(held) = &mut self.held_results
            && matches!(response, PeerResponse::Forwarded(_) | PeerResponse::Delegated(_))
        {
            return held.responses.push((origin, response));
        }
        match origin {
            Origin::Own { call } => self.report(Internal::Response { call, response }),
            Origin::Peer { node, via, id, format } => {
                let is_disputed = self.is_disputed(node) || self.is_disputed(self.id);
                let body = if is_disputed { response.uncounted() } else { response };
                let message = PeerMessage::Response { id, fence: self.fence, format, body };
                self.output(Output::Respond { via, envelope: message.into() });
            }
            Origin::Outside { request } => self.reply(request, Reply::Replica(response)),
        }
    }

    pub(crate) fn fence(&self) -> u32 {
        self.fence
    }

    /// Raises the fence, after an incarnation of a peer was persisted.
    pub(crate) fn raise_fence(&mut self) {
        self.fence = self.fence.saturating_add(1);
    }

    pub(crate) fn is_disputed(&self, node: NodeId) -> bool {
        !self.disputed.is_empty() && self.disputed.contains(&node)
    }

    /// Sets the nodes that several processes run as. Returns those that were not disputed before.
    pub(crate) fn set_disputed(&mut self, disputed: BTreeSet<NodeId>) -> Vec<NodeId> {
        let new = disputed.difference(&self.disputed).copied().collect();
        self.disputed = disputed;
        new
    }

    pub(crate) fn set_timer(&mut self, at: Instant, timer: Timer) {
        planted!(TimerLost, self.timers.retain(|(other, _)| *other != at));
        self.timers.insert((at, timer));
    }

    pub(crate) fn clear_timer(&mut self, at: Instant, timer: Timer) {
        self.timers.remove(&(at, timer));
    }

    /// Removes and returns the next expired timer.
    pub(crate) fn poll_timer(&mut self, now: Instant) -> Option<Timer> {
        let &(at, _) = self.timers.first()?;
        if at > now { None } else { self.timers.pop_first().map(|(_, timer)| timer) }
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        self.timers.first().map(|&(at, _)| at)
    }
}
