//! Tracks the incarnation of each node, and decides whose responses count.
//!
//! A node that has lost data starts a new incarnation, and does not vote until it is rebuilt. Its responses from earlier
//! incarnations must not count either. Three rules ensure that:
//!
//! - A peer persists the new incarnation before it lets the node read anything.
//! - Every response carries its sender's *fence*: how often the sender has persisted incarnations.
//! - A coordinator counts a response only once it has a status from the sender with that fence or a later one.
//!
//! So no quorum includes a response from an incarnation that another of its members knows to be over.

mod persisted;
mod recovery;

use std::{mem, time::Instant};

use quorate_planted::planted;
use quorate_record::{Key, NodeId, Timestamp, Writer};

pub use self::recovery::RecoveryStatus;
use self::{persisted::PersistedState, recovery::Progress};
use crate::{
    Notes, Output, PeerRequest, PeerResponse, Refusal, Standing, StoreOp,
    context::{
        Context,
        by_node::ByNode,
        routing::Origin,
        waiters::{ClusterCall, ClusterStore, SavedFor},
    },
    replica::ReplicaStatus,
    timing::STATUS_TIMEOUT,
};

#[derive(Debug)]
pub(crate) struct Incarnations {
    own: Writer,
    /// The highest number of log frames that this node has reported to its peers.
    frames: u64,
    /// This node must start a new incarnation, because its data is older than its peers remember.
    is_over: bool,
    /// This node lacks data in the current epoch.
    lacks_data: bool,
    /// Whether this node may vote once it is rebuilt. The next epoch may have been decided without it.
    may_rejoin: bool,
    peers: ByNode<Peer>,
    /// How often this node has learned of a later incarnation.
    changes: u64,
    state: PersistedState,
    recovery: Progress,
}

/// The state of one peer.
#[derive(Debug, Default)]
struct Peer {
    /// Its incarnation at the start of the current or latest connection.
    connected: Option<u64>,
    /// Its latest incarnation that any node has reported.
    latest: u64,
    /// The fence of its latest status.
    fence: u32,
    status: Option<Standing>,
    is_status_requested: bool,
    /// Responses that wait for a status with their fence, each with its call id and fence.
    held: Vec<(u64, u32, PeerResponse)>,
    log: LogFrames,
    /// The digest of the incarnations in its latest status; 0 before the first.
    told: u64,
    /// The digest of this node's incarnation list that the peer has announced for its next status request; 0 if none.
    knows: u64,
}

/// The highest number of log frames that a peer has reported, and its incarnation at that time.
#[derive(Clone, Copy, Debug, Default)]
struct LogFrames {
    incarnation: u64,
    frames: u64,
}

/// The consequences of a reported incarnation.
#[must_use]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct News {
    /// The node had an earlier incarnation, and has forgotten what it promised in that one.
    pub(crate) is_new_incarnation: bool,
    /// The node's responses so far no longer count.
    pub(crate) voids_responses: bool,
}

impl Incarnations {
    pub(crate) fn new(own: Writer, state: Notes) -> Self {
        let peer = |latest| Peer { latest, ..Peer::default() };
        Self {
            own,
            frames: 0,
            is_over: false,
            lacks_data: false,
            may_rejoin: true,
            peers: state.lives.iter().map(|(&node, &latest)| (node, peer(latest))).collect(),
            changes: 0,
            state: PersistedState::new(own.node, state),
            recovery: Progress::default(),
        }
    }

    /// Whether this node votes for all of its keys, both as an owner and as a fallback.
    pub(crate) fn is_voting(&self) -> bool {
        let mut is_rebuilt = self.state.durable().counted == self.own.incarnation;
        planted!(CountsAtOnce, is_rebuilt = true);
        is_rebuilt && !self.is_over && !self.lacks_data
    }

    /// Sets the two conditions for voting that the layout determines.
    pub(crate) fn set_standing(&mut self, lacks_data: bool, may_rejoin: bool) {
        if self.lacks_data && !lacks_data {
            self.recovery.end();
        } else if lacks_data && self.is_voting() {
            self.recovery.begin();
        }
        self.lacks_data = lacks_data;
        self.may_rejoin = may_rejoin;
    }

    /// Adopts the write floor of a new epoch, and forgets the statuses of peers and the progress of the recovery.
    pub(crate) fn begin_epoch(&mut self, mut floor: Timestamp, cx: &mut Context<'_>) {
        planted!(EpochFloorIgnored | HeldBelowFloorStored, floor = Timestamp::ZERO);
        self.raise_floor(floor, cx);
        self.recovery.begin_epoch();
        for known in self.peers.values_mut() {
            known.status = None;
            known.held.clear();
        }
    }

    /// The limits for a write of this version to a key, and whether this node votes for the key.
    pub(crate) fn replica_status(
        &self,
        key: &Key,
        version: Timestamp,
        cx: &Context<'_>,
    ) -> ReplicaStatus {
        let votes = self.votes_for(key, cx);
        let write_floor = self.write_floor(key, version, votes, cx);
        let purge_horizon = self.purge_horizon_at(quorate_ring::token(key.as_bytes()), cx);
        ReplicaStatus { votes, write_floor, purge_horizon }
    }

    /// The purge horizon for responses: if a key has no record, its versions below the horizon were deleted. It is zero while
    /// this node is recovering, because it may have lost the record.
    pub(crate) fn purge_horizon(&self) -> Timestamp {
        if self.is_voting() { self.durable_horizon() } else { Timestamp::ZERO }
    }

    /// The [purge horizon](Self::purge_horizon) for one token.
    pub(crate) fn purge_horizon_at(&self, token: u64, cx: &Context<'_>) -> Timestamp {
        cx.horizon_at(token, self.purge_horizon())
    }

    pub(crate) fn durable_horizon(&self) -> Timestamp {
        self.state.durable().horizon
    }

    /// Raises and persists the purge horizon. Once it is durable, tombstones below it may be purged.
    pub(crate) fn raise_horizon(&mut self, horizon: Timestamp, cx: &mut Context<'_>) {
        self.state.raise_horizon(horizon, cx);
    }

    /// The durable write floor. Only this one may be reported to peers.
    pub(crate) fn durable_floor(&self) -> Timestamp {
        self.state.durable().floor
    }

    /// The write floor that this node enforces. It may not be durable yet.
    pub(crate) fn latest_floor(&self) -> Timestamp {
        self.state.write_floor()
    }

    fn raise_floor(&mut self, floor: Timestamp, cx: &mut Context<'_>) {
        self.state.raise_floor(floor);
        cx.keep_clock_above(self.state.write_floor());
    }

    /// Raises the write floor and persists it.
    pub(crate) fn persist_floor(&mut self, floor: Timestamp, cx: &mut Context<'_>) {
        if floor > self.durable_floor() {
            self.raise_floor(floor, cx);
            self.state.save(SavedFor::Floor, cx);
        }
    }

    /// Raises the write floor for a report. Returns whether it is durable; if not, it is being persisted.
    pub(crate) fn promise_floor(
        &mut self,
        floor: Timestamp,
        saved_for: SavedFor,
        cx: &mut Context<'_>,
    ) -> bool {
        self.raise_floor(floor, cx);
        let is_durable = self.durable_floor() >= self.latest_floor();
        if !is_durable {
            self.state.save(saved_for, cx);
        }
        is_durable
    }

    /// Notes that the state is durable. Returns whether it has new incarnations of peers.
    pub(crate) fn saved(&mut self, state: Notes) -> bool {
        self.state.saved(state)
    }

    /// Notes that persisting the state has failed.
    pub(crate) fn not_saved(&mut self) {
        self.state.failed();
    }

    /// The incarnation of a peer at the start of the latest connection.
    pub(crate) fn incarnation(&self, peer: NodeId) -> Option<u64> {
        self.peers.get(peer)?.connected
    }

    /// The latest known incarnation of a node, which may be this one; 0 if none is known.
    pub(crate) fn latest(&self, node: NodeId) -> u64 {
        if node == self.own.node {
            self.own.incarnation
        } else {
            self.peers.get(node).map_or(0, |known| known.latest)
        }
    }

    /// A number that rises whenever a [latest](Self::latest) incarnation does.
    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    /// The highest number of log frames that a peer has reported; 0 before its first report.
    pub(crate) fn frames(&self, peer: NodeId) -> u64 {
        self.peers.get(peer).map_or(0, |known| known.log.frames)
    }

    /// The status of a peer, if the peer has persisted the incarnation of this node.
    pub(crate) fn status(&self, peer: NodeId) -> Option<&Standing> {
        let status = self.peers.get(peer)?.status.as_ref()?;
        (status.noted == self.own.incarnation).then_some(status)
    }

    /// Whether a peer has reported that it is recovering.
    pub(crate) fn is_recovering(&self, peer: NodeId) -> bool {
        let status = self.peers.get(peer).and_then(|known| known.status.as_ref());
        status.is_some_and(|status| status.is_recovering)
    }

    /// Whether the current connection to a peer leads to an incarnation that is over.
    pub(crate) fn is_past(&self, peer: NodeId) -> bool {
        planted!(NoFence, return false);
        let is_past = |known: &Peer| known.connected.is_some_and(|it| it < known.latest);
        self.peers.get(peer).is_some_and(is_past)
    }

    /// Handles a new connection to a peer in this incarnation.
    pub(crate) fn connected(
        &mut self,
        peer: NodeId,
        incarnation: u64,
        cx: &mut Context<'_>,
    ) -> News {
        let known = self.peers.value(peer);
        known.fence = 0;
        known.status = None;
        known.held.clear();
        known.is_status_requested = false;
        let news = self.learn(peer, incarnation, cx);
        self.peers.value(peer).connected = Some(incarnation);
        news
    }

    /// The connection to a peer has ended.
    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        if let Some(known) = self.peers.get_mut(peer) {
            known.held.clear();
            known.is_status_requested = false;
        }
    }

    /// Notes an incarnation of a node, which that node or another one has reported.
    pub(crate) fn learn(&mut self, node: NodeId, incarnation: u64, cx: &mut Context<'_>) -> News {
        let known = self.peers.value(node);
        if incarnation <= known.latest {
            return News::default();
        }
        let is_new_incarnation = mem::replace(&mut known.latest, incarnation) > 0;
        let was_connected = known.connected.is_some();
        self.changes += 1;
        let is_peer = node != self.own.node;
        if is_new_incarnation && is_peer {
            self.state.end_new_cluster(self.own, cx);
        }
        let mut voids_responses = is_peer && was_connected;
        planted!(NoFence, voids_responses = false);
        News { is_new_incarnation, voids_responses }
    }

    /// Requests the status of a peer. The request also reports this node's incarnation and the length of its log.
    pub(crate) fn request_status(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        self.peers.value(peer).is_status_requested = true;
        cx.store(StoreOp::LastSequence, ClusterStore::LogFrames { peer });
    }

    /// Sends a status request to `peer`, now that the store has returned the number of log frames.
    pub(crate) fn frames_counted(&mut self, peer: NodeId, frames: u64, cx: &mut Context<'_>) {
        self.frames = self.frames.max(frames);
        let wall_ms = cx.clock().reported_ms(cx.now);
        let incarnation = self.own.incarnation;
        let body = PeerRequest::Status { wall_ms, incarnation, progress: frames };
        cx.call_within(STATUS_TIMEOUT, peer, body, ClusterCall::Status);
    }

    /// Handles a status request, which has the peer's incarnation and its number of log frames. The response is sent once the
    /// incarnation is durable.
    pub(crate) fn status_requested(
        &mut self,
        origin: Origin,
        peer: NodeId,
        incarnation: u64,
        frames: u64,
        cx: &mut Context<'_>,
    ) {
        let known = self.peers.value(peer);
        let log = &mut known.log;
        let knows = mem::take(&mut known.knows);
        let remembered = if log.incarnation == incarnation { log.frames } else { 0 };
        if incarnation >= log.incarnation {
            *log = LogFrames { incarnation, frames: remembered.max(frames) };
        }
        if incarnation > self.state.incarnation(peer) {
            self.state.note_incarnation(peer, incarnation);
            self.state.save(SavedFor::Status { origin, frames: remembered }, cx);
        } else {
            self.state.retry_for(peer, cx);
            self.respond_with_status(origin, remembered, knows, cx);
        }
    }

    /// The digest of the incarnations in a peer's latest status; 0 before the first. The peer need not send them again.
    pub(crate) fn incarnations_digest_of(&self, peer: NodeId) -> u64 {
        self.peers.get(peer).map_or(0, |known| known.told)
    }

    /// Notes the digest of this node's incarnation list that a peer already has. It applies to the peer's next status request.
    pub(crate) fn note_knowledge(&mut self, peer: NodeId, digest: u64) {
        self.peers.value(peer).knows = digest;
    }

    /// Responds to a status request. `frames` is the length of the peer's log as this node remembered it.
    ///
    /// The list of incarnations is omitted if the peer `knows` its digest. In a large cluster the list is long, and every node
    /// requests it from all others.
    pub(crate) fn respond_with_status(
        &self,
        origin: Origin,
        frames: u64,
        knows: u64,
        cx: &mut Context<'_>,
    ) {
        let Origin::Peer { node, .. } = origin else { return };
        let Notes { floor, lives, .. } = self.state.durable();
        let is_known = knows == self.state.digest();
        // By listing its own incarnation, this node says that the cluster is new.
        let is_told = |node: NodeId| if node == cx.id { self.is_new_cluster() } else { !is_known };
        let status = Standing {
            noted: lives.get(&node).copied().unwrap_or(0),
            remembered: frames,
            notes: cx.fence(),
            lives: lives.iter().map(|(&it, &of)| (it, of)).filter(|it| is_told(it.0)).collect(),
            is_recovering: !self.is_voting(),
            floor: *floor,
            // A missing record may not have arrived yet.
            horizon: if cx.is_filled() { self.purge_horizon() } else { Timestamp::ZERO },
        };
        let wall_ms = cx.clock().reported_ms(cx.now);
        cx.respond(origin, PeerResponse::Status { wall_ms, standing: Box::new(status) });
    }

    pub(crate) fn is_new_cluster(&self) -> bool {
        self.state.is_new_cluster(self.own)
    }

    /// Notes that a status request has failed, or has returned no status.
    pub(crate) fn status_missed(&mut self, peer: NodeId) {
        self.peers.value(peer).is_status_requested = false;
    }

    /// Repeats a status request that has reached the peer too late, if open calls wait for it.
    pub(crate) fn repeat_status_request(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        if self.peers.value(peer).held.iter().any(|(call, ..)| cx.unanswered(*call).is_some()) {
            self.request_status(peer, cx);
        }
    }

    /// Handles a peer's status. The caller must then [learn](Self::learn) the incarnations in it.
    pub(crate) fn status_received(
        &mut self,
        peer: NodeId,
        status: &Standing,
        cx: &mut Context<'_>,
    ) {
        self.peers.value(peer).is_status_requested = false;
        self.note_source(peer, status, cx);
        let known = self.peers.value(peer);
        known.fence = known.fence.max(status.notes);
        if status.lives.iter().any(|(node, _)| *node != peer) {
            known.told = status.digest(peer);
        }
        known.status = Some(Standing { lives: Vec::new(), ..status.clone() });
    }

    /// Starts a new incarnation if a peer remembers more of this node than its disk has.
    pub(crate) fn compare_log(
        &mut self,
        peer: NodeId,
        incarnation: u64,
        frames: u64,
        cx: &mut Context<'_>,
    ) {
        let own = self.own.incarnation;
        if incarnation > own {
            let why = format!("{peer} knows of a later incarnation of this node");
            self.start_incarnation_above(incarnation, why, cx);
        } else if incarnation == own && frames > self.frames {
            let why = format!(
                "{peer} remembers {frames} frames in the log, and there are {}",
                self.frames
            );
            self.start_incarnation_above(own, why, cx);
        }
    }

    /// Starts a new incarnation, because this node's data may be incomplete.
    pub(crate) fn start_incarnation(&mut self, why: String, cx: &mut Context<'_>) {
        self.start_incarnation_above(self.own.incarnation, why, cx);
    }

    /// Asks the driver to restart this node in an incarnation above `above`.
    fn start_incarnation_above(&mut self, above: u64, why: String, cx: &mut Context<'_>) {
        if !mem::replace(&mut self.is_over, true) {
            cx.output(Output::Renew { above, why });
        }
    }

    /// Whether a response of a peer with this fence counts at once.
    pub(crate) fn counts(&self, peer: NodeId, fence: u32) -> bool {
        let is_present = |known: &Peer| known.connected.is_none_or(|it| it >= known.latest);
        self.peers.get(peer).is_some_and(|known| fence <= known.fence && is_present(known))
    }

    /// Returns a response if its fence allows it to count. Otherwise it is held until the next status.
    pub(crate) fn check_fence(
        &mut self,
        from: NodeId,
        call: u64,
        fence: u32,
        response: PeerResponse,
        cx: &mut Context<'_>,
    ) -> Option<PeerResponse> {
        let known = self.peers.value(from);
        // Messages about epochs carry the incarnations that their sender knows, so they need no fence. A rejection counts
        // toward nothing, and that of a status request would wait for itself.
        let is_exempt = matches!(
            response,
            PeerResponse::Status { .. }
                | PeerResponse::Pong { .. }
                | PeerResponse::Layout(_)
                | PeerResponse::Refused(Refusal::TooLate)
        );
        planted!(NoFence, return Some(response));
        if fence <= known.fence || is_exempt {
            return Some(response);
        }
        if cx.unanswered(call).is_some() {
            known.held.push((call, fence, response));
            if !known.is_status_requested {
                self.request_status(from, cx);
            }
        }
        None
    }

    /// Returns the held responses that the peer's latest status allows to count, and whether others are still held.
    pub(crate) fn release(&mut self, peer: NodeId) -> (Vec<(u64, PeerResponse)>, bool) {
        let known = self.peers.value(peer);
        let (released, held): (Vec<_>, Vec<_>) =
            mem::take(&mut known.held).into_iter().partition(|&(_, fence, _)| fence <= known.fence);
        known.held = held;
        let released = released.into_iter().map(|(call, _, response)| (call, response));
        (released.collect(), !known.held.is_empty())
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        self.recovery.next_wake()
    }
}

#[cfg(test)]
mod tests;
