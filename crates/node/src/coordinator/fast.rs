//! The fast path for reads and writes in which nothing unusual happens.
//!
//! Usually the nearest replica holds the same version as this node, and all replicas store a write. Such a request only needs a
//! slot here, which is much cheaper than the state machines of the [coordinator](crate::coordinator). After an unexpected
//! response, a lost connection or a deadline, the request is *handed over*: the coordinator continues it as if it had run it from
//! the start.
//!
//! Reads that arrive together [share a slot](read_batch). An atomic write is a query, which finds the versions that a majority
//! holds, followed by a write with a greater version.
//!
//! [`FastPath`] changes no other part. The node polls its [events] after each call, and passes them on.

mod context;
mod events;
mod hand_over;
mod query;
mod read_batch;
mod reads;
mod remote;
mod slots;
mod steps;
mod write;

use std::{
    collections::VecDeque,
    iter,
    time::{Duration, Instant},
};

use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_quorum::Quorum;
use quorate_record::{NodeId, Timestamp};

pub(crate) use self::{
    context::FastContext,
    events::Event,
    read_batch::{Purpose, ReadTerms},
    slots::is_fast,
    steps::step_batches,
};
use self::{
    events::Events,
    slots::{Compared, FastRequest, MAX_OWNERS, Slots, place_of},
    write::are_owners_ready,
};
use crate::{
    Capacity, PeerResponse, PutOutcome, Reply, StoreResult,
    api::peer::value_bytes,
    context::Environment,
    coordinator::resolve_ttl,
    request::{Action, KeyRequest},
};

/// A node that handles a deadline later than this is itself delayed, and may not have read its peers' responses yet.
const MAX_OWN_DELAY: Duration = Duration::from_millis(2);

/// A request may start again when it is handed over, which would cost too much with a replica that is this far away.
const MAX_DISTANCE: Duration = Duration::from_millis(20);

/// The client requests, and the reads of transactions, that run without the coordinator.
#[derive(Debug, Default)]
pub(crate) struct FastPath {
    is_off: bool,
    slots: Slots,
    answered: u64,
    events: Events,
    /// One for each reply, until the node polls it.
    latencies: VecDeque<(u64, Duration)>,
}

/// Starting requests.
impl FastPath {
    pub(crate) fn turn_off(&mut self) {
        self.is_off = true;
    }

    /// Starts an admitted request. Returns it if it does not qualify.
    #[inline]
    pub(crate) fn begin(
        &mut self,
        request: u64,
        mut body: KeyRequest,
        cx: &mut FastContext<'_>,
    ) -> Option<KeyRequest> {
        let is_read = body.action == Action::Read;
        let qualifies = self.may_be_fast(&body, cx)
            && !self.is_full(cx)
            && (body.extras.is_none() || resolve_ttl(&mut body, &cx.shared()).is_ok());
        if !qualifies {
            return Some(body);
        }
        if is_read {
            let terms = ReadTerms::of(&body, cx.now.instant);
            self.begin_reads(iter::once((request, body.key)), terms, cx);
            return None;
        }
        let token = quorate_ring::token(body.key.as_bytes());
        if !body.mode.is_atomic() {
            return self.begin_write(request, body, token, None, cx.now.instant, cx);
        }
        // Rounds would reject the version for a contended key, so the write joins them.
        if cx.coordinator.is_contended(&body.key, &cx.shared())
            || !are_owners_ready(&body, token, cx.environment)
        {
            return Some(body);
        }
        self.begin_query(request, body, token, cx)
    }

    /// Whether a request with this quorum can get a slot now.
    pub(crate) fn accepts(&self, quorum: Quorum, cx: &mut FastContext<'_>) -> bool {
        self.allows(quorum, cx) && !self.is_full(cx)
    }

    /// Whether the request, this node and the cluster qualify for the fast path.
    fn may_be_fast(&self, body: &KeyRequest, cx: &FastContext<'_>) -> bool {
        body.is_plain() && !body.wait_for_owners && self.allows(body.quorum, cx)
    }

    /// Whether the state of this node and of the cluster allows the fast path for this quorum.
    fn allows(&self, quorum: Quorum, cx: &FastContext<'_>) -> bool {
        let Environment { epoch, ring, routing, peers, .. } = &*cx.environment;
        !self.is_off
            && !quorum.is_local()
            && quorum.n() == ring.owners()
            && ring.owners() <= MAX_OWNERS
            && epoch.is_member
            && epoch.change.is_none()
            && epoch.suspended.iter().all(|it| peers.state(*it) == Some(PeerState::Down))
            && cx.incarnations.is_voting()
            && !routing.has_disputes()
    }

    fn is_full(&self, cx: &mut FastContext<'_>) -> bool {
        let is_full = self.slots.len() >= cx.environment.limits.fast_slots;
        if is_full {
            cx.environment.times_full.add(Capacity::FastSlots);
        }
        is_full
    }
}

/// Responses.
impl FastPath {
    /// Handles a result of the local store. Returns it if the coordinator must handle it instead.
    pub(crate) fn stored(
        &mut self,
        id: u64,
        reply: StoreResult,
        cx: &mut FastContext<'_>,
    ) -> Option<StoreResult> {
        let Some(request) = self.slots.get(id) else { return Some(reply) };
        match (request, reply) {
            (FastRequest::Reads(_), StoreResult::Read(found)) => {
                self.take_results(id, cx.environment.id, Some(found), cx);
            }
            (FastRequest::Query(_), StoreResult::Read(PeerResponse::Found(own))) => {
                self.own_version_found(id, own.map(|record| record.version), cx);
            }
            (FastRequest::Query(_), StoreResult::Read(PeerResponse::Version(own))) => {
                self.own_version_found(id, own, cx);
            }
            (FastRequest::Query(query), StoreResult::VersionInRounds { version, is_locked }) => {
                if cx.environment.recent_rounds.may_have_forgotten(
                    query.token,
                    is_locked,
                    cx.now.instant,
                ) {
                    self.hand_over(id, cx)
                } else {
                    self.own_version_found(id, version, cx)
                }
            }
            (FastRequest::Write(_), StoreResult::Written(PutOutcome::Stored)) => self.held(id, cx),
            (_, reply) => {
                self.hand_over(id, cx);
                return Some(reply);
            }
        }
        None
    }

    /// Handles a peer's response. Returns it if the coordinator must handle it instead.
    pub(crate) fn responded(
        &mut self,
        from: NodeId,
        id: u64,
        fence: u32,
        mut response: PeerResponse,
        cx: &mut FastContext<'_>,
    ) -> Option<PeerResponse> {
        let Some(request) = self.slots.get(id) else { return Some(response) };
        let (is_expected, sent, bytes) = match request {
            FastRequest::Reads(_) => return self.batch_responded(from, id, fence, response, cx),
            FastRequest::Remote(_) => {
                self.remote_responded(from, id, fence, &response, cx);
                return None;
            }
            FastRequest::Query(query) => {
                let compared = query.compared.as_ref().filter(|_| query.nearest == Some(from));
                let Some(Compared { asked, .. }) = compared else { return Some(response) };
                (matches!(response, PeerResponse::Version(_) | PeerResponse::Found(_)), *asked, 0)
            }
            FastRequest::Write(write) => {
                let place = place_of(id);
                let owner = cx.environment.ring.owners_of(write.token).nth(place);
                if owner != Some(&from) || write.is_held(place) {
                    return Some(response);
                }
                planted!(
                    FastSupersededIsAck,
                    if matches!(response, PeerResponse::Put(PutOutcome::Superseded(_))) {
                        response = PeerResponse::Put(PutOutcome::Stored);
                    }
                );
                planted!(
                    FastRefusalIsAck,
                    if matches!(
                        response,
                        PeerResponse::Put(PutOutcome::Refused(_)) | PeerResponse::Refused(_)
                    ) {
                        response = PeerResponse::Put(PutOutcome::Stored);
                    }
                );
                let holds = match &response {
                    PeerResponse::Put(PutOutcome::Stored) => true,
                    PeerResponse::Put(PutOutcome::Superseded(_)) => write.has_replied,
                    _ => false,
                };
                (holds, write.header.began, value_bytes(&write.record))
            }
        };
        if !is_expected || !cx.incarnations.counts(from, fence) {
            self.hand_over(id, cx);
            return Some(response);
        }
        cx.environment.routing.end_fast_call(from, bytes, sent, cx.now.instant);
        let theirs = match response {
            PeerResponse::Version(version) => version,
            PeerResponse::Found(record) => record.map(|record| record.version),
            _ => {
                self.held(id, cx);
                return None;
            }
        };
        cx.environment.hedge.answered(sent, cx.now.instant);
        self.end_query(id, theirs, cx);
        None
    }

    fn reply_to_client(
        &mut self,
        request: u64,
        reply: Reply,
        took: Duration,
        cx: &mut FastContext<'_>,
    ) {
        self.answered += 1;
        self.latencies.push_back((request, took));
        cx.environment.routing.reply(request, reply);
    }

    /// The id and the latency of the next request that has succeeded, not counting the distance to its replicas.
    pub(crate) fn poll_latency(&mut self) -> Option<(u64, Duration)> {
        self.latencies.pop_front()
    }
}

/// Queries.
impl FastPath {
    /// The number of requests that got their reply on the fast path.
    pub(crate) fn answered(&self) -> u64 {
        self.answered
    }

    /// The number of open requests, including those that are still finishing after their reply.
    pub(crate) fn open_requests(&self) -> usize {
        self.slots.open_requests()
    }

    /// The token and the timestamp of each open write that has issued its version.
    pub(crate) fn issued_writes(&self) -> impl Iterator<Item = (u64, Timestamp)> {
        self.slots.issued_writes()
    }

    /// Whether a read is open.
    pub(crate) const fn has_reads(&self) -> bool {
        self.slots.has_reads()
    }

    /// The ids of the slots in use, in a fixed order.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.slots.ids()
    }

    /// The id of the client request that a call belongs to.
    pub(crate) fn client_request_of(&self, call: u64) -> Option<u64> {
        self.slots.client_request_of(call)
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        self.slots.next_wake()
    }

    /// Checks the invariants that hold between two inputs of the node.
    pub(crate) fn verify(&self) {
        assert!(
            !self.has_events() && self.latencies.is_empty(),
            "an event of the fast path is left"
        );
    }
}

/// Whether this node owns a token, and the two nearest other owners that respond promptly and are not [far](MAX_DISTANCE).
fn nearest_owners(token: u64, environment: &Environment) -> (bool, [Option<NodeId>; 2]) {
    best_owners(token, environment, |owner| environment.peers.prompt_rtt(owner))
}

/// Whether this node owns a token, and the two other owners with the lowest `rank`, unless they are [far](MAX_DISTANCE).
fn best_owners<R: Copy + Ord>(
    token: u64,
    environment: &Environment,
    rank: impl Fn(NodeId) -> Option<R>,
) -> (bool, [Option<NodeId>; 2]) {
    let Environment { id, ring, distances, health, .. } = environment;
    let mut is_owner = false;
    let mut nearest = None;
    let mut second = None;
    for owner in ring.owners_of(token) {
        if owner == id {
            is_owner = true;
        } else if let Some(rank) = rank(*owner)
            && !health.is_stalled(*owner)
        {
            if nearest.is_none_or(|(least, _)| rank < least) {
                second = nearest.replace((rank, owner));
            } else if second.is_none_or(|(least, _)| rank < least) {
                second = Some((rank, owner));
            }
        }
    }
    let if_near = |found: Option<(_, &NodeId)>| {
        found.map(|(_, owner)| *owner).filter(|owner| distances.to(*owner) < MAX_DISTANCE)
    };
    (is_owner, [if_near(nearest), if_near(second)])
}
