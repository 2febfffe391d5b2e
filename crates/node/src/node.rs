//! The only file that knows all parts: routes events to them, and what they report onward. So it has some lines for each of them.

use std::{
    sync::{Mutex, OnceLock},
    time::Instant,
};

use quorate_layout::Epochs;
use quorate_membership::{Membership, MembershipAction, PeerState};
use quorate_planted::{buggify, planted};
use quorate_quorum::Failure;
use quorate_record::{HintSummary, Key, NodeId, Timestamp, Writer};
use quorate_ring::Ring;

pub use self::{reader::Reader, status::PeerStatus};
use crate::{
    Action, ClientReply, Counters, Event, Level, Message, NodeOptions, Notes, Now, PutOutcome,
    Refusal, Request, Response,
    admission::Admission,
    anti_entropy::{AntiEntropy, Ended, Wanted},
    clock::NodeClock,
    conditional::Asked,
    context::{Context, Environment, PresentEpoch},
    coordinator::{Coordinator, Report},
    fast::{FastPath, is_fast},
    handoff::{Handoff, HintWaiter},
    incarnation::{self, Incarnations},
    instances::{Changes, Instances},
    layout::{ClusterLayout, DeferredRequest},
    level::ClusterLevel,
    lists::Lists,
    promises::{Upkeep, adoption::Adoptions},
    purge::{self, Purge},
    repair::Repair,
    replica::{self, Replica},
    routing::{Answer, Internal, Origin, Routing, Timer},
    waits::Waits,
};

/// What parts may read and request now. A method would borrow the parts as well.
macro_rules! context {
    ($node:ident, $now:expr) => {
        &mut $node.environment.context(
            $node.incarnations.is_voting(),
            $node.admission.load($now.instant),
            $now,
        )
    };
}

mod answers;
mod extensions;
mod fast;
mod layouts;
mod processes;
mod promises;
mod reader;
mod status;
#[cfg(test)]
mod tests;

/// One replica and coordinator: everything of a Quorate node that decides.
///
/// Report what happens with [`handle`](Self::handle), then carry out what
/// [`poll_action`](Self::poll_action) gives until it is empty, and report [`Event::Woken`] at
/// [`next_wake`](Self::next_wake). Nothing here blocks, reads a clock or draws a random number, so
/// the same events give the same actions.
///
/// The node asks itself like any other replica: its own part in a request takes the same path as a
/// peer's, except that it does not leave the machine.
#[derive(Debug)]
pub struct Node {
    environment: Environment,
    admission: Admission,
    fast: FastPath,
    coordinator: Coordinator,
    replica: Replica,
    incarnations: Incarnations,
    instances: Instances,
    handoff: Handoff,
    anti_entropy: AntiEntropy,
    purge: Purge,
    repair: Repair,
    level: ClusterLevel,
    promises: Upkeep,
    adoptions: Adoptions,
    lists: Lists,
    waits: Waits,
    layout: ClusterLayout,
    /// When a part next has something to do, since they were last run.
    parts_wake: OnceLock<Option<Instant>>,
    /// Whether all keys could be read when that was asked last.
    readable: Mutex<Option<(status::Voters, bool)>>,
}

impl Node {
    /// A node that starts, or starts again.
    ///
    /// `ceiling` is the greatest clock ceiling that was ever persisted, `notes` the last that were, `hints` what the hint
    /// queue holds, counted.
    ///
    /// # Panics
    /// If the ring does not have `writer.node`.
    #[must_use]
    pub fn new(
        writer: Writer,
        ring: Ring<NodeId>,
        options: NodeOptions,
        ceiling: Timestamp,
        notes: Notes,
        hints: &HintSummary,
        now: Now,
    ) -> Self {
        let id = writer.node;
        let has_node = ring.nodes().iter().any(|node| node.id == id);
        assert!(has_node, "the ring has no node {id}");
        Self::beside(writer, ring, options, ceiling, notes, hints, now)
    }

    /// The same for a node that need not be in the ring: it is to join the cluster, or was removed. It takes no part before
    /// [`follow_layout`](Self::follow_layout).
    #[must_use]
    pub fn beside(
        writer: Writer,
        ring: Ring<NodeId>,
        options: NodeOptions,
        ceiling: Timestamp,
        notes: Notes,
        hints: &HintSummary,
        now: Now,
    ) -> Self {
        let id = writer.node;
        let ids: Vec<NodeId> = ring.nodes().iter().map(|node| node.id).collect();
        let (nodes, max_skew_ms) = (ids.len(), options.max_clock_skew_ms);
        let (start, others) = (now.instant, ids.into_iter().filter(|&peer| peer != id));
        let mut peers = Membership::new(others, options.membership, start);
        if buggify!(PeersRest) {
            peers.set_least_rest(6 * options.membership.ping_every, start);
        }
        let mut node = Self {
            admission: Admission::new(&options),
            fast: FastPath::default(),
            parts_wake: OnceLock::new(),
            readable: Mutex::default(),
            coordinator: Coordinator::default(),
            replica: Replica::default(),
            instances: Instances::default(),
            handoff: Handoff::new(id, &options, hints, now),
            anti_entropy: AntiEntropy::new(id, &ring, &options, start),
            purge: Purge::new(&options, start),
            repair: Repair::default(),
            level: ClusterLevel::default(),
            promises: Upkeep::default(),
            adoptions: Adoptions::default(),
            lists: Lists::default(),
            waits: Waits::default(),
            layout: ClusterLayout::default(),
            environment: Environment {
                id,
                peers,
                clock: NodeClock::new(writer, nodes, max_skew_ms, ceiling, notes.floor, start),
                counters: Counters::default(),
                routing: Routing::new(id, &options),
                has_promises: false,
                level: Level::OLDEST,
                ring,
                epoch: PresentEpoch::default(),
                options,
            },
            incarnations: Incarnations::new(writer, notes),
        };
        node.incarnations.end_recovery(context!(node, now));
        node
    }

    /// Takes in one event.
    pub fn handle(&mut self, event: Event, now: Now) {
        match event {
            Event::Client { request, body } => {
                if self.client_asked(request, body, now) {
                    return self.settle_request(now);
                }
            }
            Event::Direct { request, body } => self.serve(Origin::Outside { request }, body, now),
            Event::Received { from, via, message } => {
                if self.receive_in(0, from, via, message, now) {
                    return self.settle_request(now);
                }
            }
            Event::Gone { node } => {
                self.incarnations.declare_gone(node, context!(self, now));
                if let Some(epochs) = self.layout.epochs_mut() {
                    epochs.declare_gone(node, now.instant);
                }
            }
            Event::Unsent { to, id } => {
                self.hand_over(id, now);
                if self.is_call_to(id, to) {
                    self.end_call(id, Err(Failure::Refused), now);
                }
            }
            Event::Unspoken { to, id } => {
                self.hand_over(id, now);
                let answer = Answer::Message(Response::Refused(Refusal::Malformed));
                self.answered(to, id, answer, now);
            }
            Event::Connected { peer, incarnation } => self.connected(peer, incarnation, now),
            Event::Lost { peer } => self.disconnected(peer, now),
            Event::Store { id, reply } => {
                let changed = self.environment.routing.end_change(id);
                let is_of_request = self.stored(id, reply, now);
                match changed.filter(|key| self.waits.is_watched(key)) {
                    Some(key) => self.waits.stored(&key, context!(self, now)),
                    None if is_of_request => return self.settle_request(now),
                    None => {}
                }
            }
            Event::Damaged { tokens } => {
                let cx = context!(self, now);
                self.repair.add(tokens, cx);
            }
            Event::Woken => self.woken(now),
            Event::Lagged { by } => self.admission.lagged(by),
        }
        self.settle(now);
    }

    /// The next thing to do; `None` until another event has been handled.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.environment.routing.poll_action()
    }

    /// Recovery stepped over damage in so many segments of the log: the other owners have what they held. To be called
    /// before any event.
    pub fn expect_refill(&mut self, damaged_segments: u64) {
        self.repair.expect_refill(damaged_segments);
    }

    /// An operator says that versions have reached this time, in milliseconds since the Unix epoch,
    /// and that the cluster is to go on from there. To be called on every node. Nothing is lost by it, and it cannot be
    /// taken back: versions stay ahead of the wall clocks until these have got there.
    pub fn declare_time(&mut self, time_ms: u64, now: Now) {
        let Environment { peers, clock, routing, .. } = &mut self.environment;
        clock.declare(time_ms, now, routing);
        clock.compare(peers, now);
    }

    /// Has exchanges begin soon with all nodes that share ranges with this one and are up, and returns how many these are.
    /// None do without anti-entropy.
    pub fn compare_replicas(&mut self, now: Now) -> usize {
        let peers = &self.environment.peers;
        let up: Vec<_> = self.anti_entropy.co_owners().filter(|&it| peers.is_up(it)).collect();
        let compared = up.iter().filter(|&&it| self.anti_entropy.compare_soon(it, now.instant));
        let count = compared.count();
        self.settle(now);
        count
    }

    /// Lets everything run that needs no further event.
    fn settle(&mut self, now: Now) {
        self.parts_wake.take();
        loop {
            while let Some(internal) = self.environment.routing.poll_internal() {
                self.handle_internal(internal, now);
            }
            self.run_layout(now);
            while let Some((request, body)) = self.admission.next(context!(self, now)) {
                self.coordinate(now, |it, cx| it.start(request, body, cx));
            }
            self.run_membership(now);
            self.run_instances(now);
            self.handoff.run(context!(self, now));
            while let Some(target) = self.handoff.poll_dropped() {
                self.anti_entropy.compare_soon(target, now.instant);
            }
            self.run_purge(now);
            self.run_exchanges(now);
            self.repair.run(context!(self, now));
            self.run_level(now);
            self.run_promises(now);
            if !self.environment.routing.has_internal() {
                return;
            }
        }
    }

    fn handle_internal(&mut self, internal: Internal, now: Now) {
        match internal {
            Internal::Request { call, body } => self.serve(Origin::Own { call }, body, now),
            Internal::Response { call, response } => {
                self.answered(self.environment.id, call, Answer::Message(response), now);
            }
            Internal::Extension { call, body } => {
                self.serve_extension(Origin::Own { call }, body, now);
            }
            Internal::ExtensionResponse { call, response } => {
                self.answered(self.environment.id, call, Answer::Extension(response), now);
            }
            Internal::Unsent { call } => self.end_call(call, Err(Failure::Refused), now),
            Internal::Hint { waiter: HintWaiter::Fallback(origin), outcome } => {
                let cx = context!(self, now);
                cx.respond_as_replica(cx.is_voting, origin, Response::Put(outcome));
            }
            Internal::Hint { waiter: HintWaiter::Write { id, replica, round }, outcome } => {
                self.coordinate(now, |it, cx| it.hint_answered(id, replica, round, &outcome, cx));
            }
        }
    }

    fn woken(&mut self, now: Now) {
        self.hand_over_late(now);
        while let Some(timer) = self.environment.routing.poll_timer(now.instant) {
            match timer {
                Timer::Write(id) => self.coordinate(now, |it, cx| it.write_timer_fired(id, cx)),
                Timer::Read(id) => self.coordinate(now, |it, cx| it.read_timer_fired(id, cx)),
                Timer::WaitForOwners(id) => {
                    self.coordinate(now, |it, cx| it.owners_timer_fired(id, cx));
                }
                Timer::VersionWait(id) => {
                    self.coordinate(now, |it, cx| it.version_too_late(id, cx));
                }
                Timer::Swap(id) => self.coordinate(now, |it, cx| it.swap_timer_fired(id, cx)),
                Timer::SwapWait(id) => {
                    self.coordinate(now, |it, cx| it.swap_waited_too_long(id, cx));
                }
                Timer::Watch(id) => self.waits.end(id, context!(self, now)),
                Timer::QueuedList(id) => self.lists.waited_too_long(id, context!(self, now)),
                Timer::Clocks => self.coordinate(now, Coordinator::resume_writes),
                Timer::Queued(id) => self.admission.waited_too_long(id, context!(self, now)),
                Timer::Call(id) => self.end_call(id, Err(Failure::Unknown), now),
            }
        }
        self.environment.peers.tick(now.instant);
        self.incarnations.end_recovery(context!(self, now));
        self.handoff.tick(now);
    }
}

/// Requests of clients.
impl Node {
    /// Returns whether the request is on the fast path.
    fn client_asked(&mut self, request: u64, body: impl Into<Asked>, now: Now) -> bool {
        // Requests that arrived while this node was a member, including queued ones, continue with the new owners.
        if !self.environment.epoch.is_member {
            let reply = Box::new(ClientReply::Refused(Refusal::NotOwner));
            self.environment.routing.act(Action::Reply { request, reply });
            return false;
        }
        let open = self.open_requests();
        let admitted = self.admission.admit(request, body, open, context!(self, now));
        admitted.is_some_and(|asked| self.begin(request, asked, now))
    }

    /// Has the coordinator do something, and passes on what it reports.
    fn coordinate(&mut self, now: Now, work: impl FnOnce(&mut Coordinator, &mut Context<'_>)) {
        work(&mut self.coordinator, context!(self, now));
        while let Some(report) = self.coordinator.poll_report() {
            match report {
                Report::Left => self.admission.left(),
                Report::Succeeded { took } => self.admission.succeeded(took),
                Report::TimedOut => self.admission.timed_out(&self.environment.peers),
                Report::Overdue { peer, sent } => self.environment.peers.overdue(peer, sent),
                Report::Settled { key, is_success } => self.promises.settled(&key, is_success),
                Report::KeepHint { hint, waiter } => {
                    let PresentEpoch { number, is_keeper, .. } = self.environment.epoch;
                    let floor = self.incarnations.latest_floor();
                    let is_late = number > 0 && hint.record.version.timestamp < floor;
                    if is_keeper && !is_late {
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

/// Requests of other nodes and of this one.
impl Node {
    /// Returns whether the message was part of a client's request and nothing else.
    fn received(&mut self, from: NodeId, via: u64, message: Message, now: Now) -> bool {
        match message {
            Message::Request { id, time_left, body } => {
                self.environment.peers.spoke(from, now.instant);
                let origin = Origin::Peer { node: from, via, id };
                // A hint is for another part as well.
                let is_hint = matches!(body, Request::Put { hint_for: Some(_), .. });
                let is_of_request = body.is_of_client() && !is_hint;
                if time_left.is_zero() || buggify!(RefusePeer) {
                    let refusal = Response::Refused(Refusal::TooLate);
                    self.environment.routing.respond(origin, refusal);
                } else {
                    self.serve(origin, body, now);
                }
                is_of_request
            }
            // Only an answer shows that messages pass in both directions.
            Message::Response { id, notes: fence, body } => {
                self.environment.peers.heard(from, now.instant);
                let body = match is_fast(id) {
                    true => self.fast_answered(from, id, fence, body, now),
                    false => Some(body),
                };
                let Some(body) = body else { return true };
                self.answer_received(from, id, fence, Answer::Message(body), now);
                false
            }
        }
    }

    fn answer_received(&mut self, from: NodeId, id: u64, fence: u32, answer: Answer, now: Now) {
        let cx = context!(self, now);
        if let Some(answer) = self.incarnations.check_fence(from, id, fence, answer, cx) {
            self.answered(from, id, answer, now);
        }
    }

    fn serve(&mut self, origin: Origin, body: Request, now: Now) {
        if body.is_of_client() && origin.is_coordinator() {
            self.admission.serves(now.instant);
        }
        let cx = context!(self, now);
        if cx.epoch.change.is_some() && self.is_untold(&body, now) {
            return self.layout.defer(DeferredRequest::Plain(origin, body));
        }
        let cx = context!(self, now);
        match body {
            Request::Ping { .. } => {
                let wall_ms = cx.clock().told_ms(now);
                cx.respond(origin, Response::Pong { wall_ms });
            }
            Request::Meet { incarnation, progress: frames, .. } => {
                let Origin::Peer { node, .. } = origin else {
                    return cx.respond(origin, Response::Refused(Refusal::Malformed));
                };
                self.learn(node, incarnation, now);
                // It may say by this that it votes now. Two recovering nodes would never let each other rest.
                if self.incarnations.is_voting() && self.incarnations.is_recovering(node) {
                    self.environment.peers.end_rest(node, now.instant);
                }
                let cx = context!(self, now);
                self.incarnations.status_requested(origin, node, incarnation, frames, cx);
            }
            // The floor that this node has promised with its vote must stay above all purge horizons.
            Request::Report
                if self.layout.epochs().is_some_and(Epochs::has_promised)
                    && !planted!(ReportsAfterPromise) =>
            {
                cx.respond(origin, Response::Refused(Refusal::Overloaded));
            }
            Request::Report => {
                let floor = purge::promised_floor(cx);
                if self.incarnations.promise_floor(floor, origin, cx) {
                    self.answer_report(origin, now);
                }
            }
            Request::Put { key, record, hint_for: None } => {
                let status = self.incarnations.replica_status(&key, record.version.timestamp, cx);
                replica::put(origin, key, record, status, cx);
            }
            Request::Put { key, record, hint_for: Some(target) } => {
                let (version, votes) = (record.version.timestamp, cx.is_voting);
                let floor = self.incarnations.write_floor(&key, version, votes, cx);
                self.handoff.accept(origin, target, key, record, floor, cx);
            }
            Request::Get { key, from_hints: true, .. } => replica::get_hint(origin, key, cx),
            Request::Get { key, from_hints: false, known } => {
                let votes = self.incarnations.votes_for(&key, cx);
                replica::get(origin, key, known, votes, cx);
            }
            Request::Version { key } => {
                let votes = self.incarnations.votes_for(&key, cx);
                replica::version(origin, key, votes, cx);
            }
            Request::Merge { records }
                if matches!(origin, Origin::Peer { .. })
                    && records.iter().any(|(key, _)| self.incarnations.is_untold(key, cx)) =>
            {
                cx.respond(origin, Response::Refused(Refusal::Overloaded));
            }
            Request::Merge { records } => {
                self.replica.merge(origin, records, self.incarnations.purge_horizon(), cx);
            }
            Request::Overview { .. }
            | Request::Sketches { .. }
            | Request::Digests { .. }
            | Request::List { .. }
            | Request::Fetch { .. } => self.anti_entropy.serve(origin, body, cx),
        }
    }

    /// Whether a request would have this node accept something that earlier owners may have promised to refuse.
    fn is_untold(&mut self, body: &Request, now: Now) -> bool {
        let records = match body {
            Request::Put { key, hint_for: None, .. } => std::slice::from_ref(key).iter().collect(),
            Request::Merge { records } => records.iter().map(|(key, _)| key).collect(),
            _ => Vec::new(),
        };
        let (floor, cx) = (self.incarnations.durable_floor(), context!(self, now));
        let token = |key: &Key| quorate_ring::token(key.as_bytes());
        records.into_iter().any(|key| self.layout.is_untold(token(key), floor, cx))
    }

    /// The write floor that this node has promised is durable. The report also covers the hints that it may still deliver.
    fn answer_report(&mut self, origin: Origin, now: Now) {
        let floor = self.incarnations.durable_floor();
        let least = self.handoff.oldest_hint().map_or(floor, |oldest| oldest.min(floor));
        let cx = context!(self, now);
        cx.respond(origin, Response::Reported(purge::limit_report(least, origin, cx)));
    }
}

/// Peers: which are up, in which incarnation, and which processes run them.
impl Node {
    fn connected(&mut self, peer: NodeId, incarnation: u64, now: Now) {
        let news = self.incarnations.connected(peer, incarnation, context!(self, now));
        self.incarnation_told(peer, news, now);
        self.environment.peers.connected(peer, now.instant);
        self.layout.set_connected(peer, true);
        self.level.parted(peer);
        self.anti_entropy.compare_soon(peer, now.instant);
        self.incarnations.request_status(peer, context!(self, now));
    }

    /// The connection to a peer is gone: nothing asked of it will be answered.
    fn disconnected(&mut self, peer: NodeId, now: Now) {
        self.hand_over_all(now);
        self.environment.peers.lost(peer, now.instant);
        self.layout.set_connected(peer, false);
        self.instances.parted(peer);
        self.level.parted(peer);
        self.incarnations.disconnected(peer);
        for call in self.environment.routing.calls_to(peer) {
            self.end_call(call, Err(Failure::Unknown), now);
        }
    }

    /// A peer was marked down. It may still be connected, so no other event ends the calls to it.
    fn peer_down(&mut self, peer: NodeId, now: Now) {
        self.handoff.target_down(peer);
        for id in self.environment.routing.calls_to(peer) {
            let call = self.environment.routing.call_with(id);
            if call.is_some_and(|call| call.waiter.fails_when_peer_is_down()) {
                self.end_call(id, Err(Failure::Unknown), now);
            }
        }
        self.coordinate(now, Coordinator::peer_down);
    }

    fn learn(&mut self, node: NodeId, incarnation: u64, now: Now) {
        let news = self.incarnations.learn(node, incarnation, context!(self, now));
        self.incarnation_told(node, news, now);
    }

    fn incarnation_told(&mut self, node: NodeId, news: incarnation::News, now: Now) {
        if news.is_new_incarnation {
            self.purge.give_up(now.instant);
        }
        if news.voids_answers {
            self.hand_over_all(now);
            self.coordinate(now, |it, cx| it.void_answers(node, cx));
        }
    }

    fn run_membership(&mut self, now: Now) {
        while let Some(action) = self.environment.peers.poll_action() {
            match action {
                MembershipAction::Ping { peer } => {
                    self.incarnations.request_status(peer, context!(self, now));
                }
                MembershipAction::Changed { peer, to, .. } => {
                    match to {
                        PeerState::Up => self.handoff.target_up(peer, now.instant),
                        PeerState::Down => self.peer_down(peer, now),
                        PeerState::Suspect => {}
                    }
                    let Environment { peers, clock, .. } = &mut self.environment;
                    clock.compare(peers, now);
                    self.instances.note_news();
                }
            }
        }
    }

    fn run_instances(&mut self, now: Now) {
        if self.instances.is_idle(now.instant) {
            return;
        }
        let cx = context!(self, now);
        let Some(Changes { is_to_tell, disputed }) = self.instances.run(cx) else { return };
        if is_to_tell {
            for (peer, _) in cx.peers.iter().filter(|(_, state)| *state == PeerState::Up) {
                self.incarnations.request_status(peer, cx);
            }
        }
        for node in self.environment.routing.set_disputed(disputed) {
            self.hand_over_all(now);
            self.coordinate(now, |it, cx| it.void_answers(node, cx));
        }
    }
}

/// Background work: exchanges, and what rests on them.
impl Node {
    fn run_purge(&mut self, now: Now) {
        if self.purge.is_due(now.instant) {
            let all_report = self.not_reporting().next().is_none();
            self.purge.begin(all_report, context!(self, now));
        }
        self.purge.run(context!(self, now));
    }

    /// Nodes that keep the purge horizon from rising: they are not up, or recovering. A recovering node may have lost the
    /// very record that a round is to collect.
    fn not_reporting(&self) -> impl Iterator<Item = NodeId> {
        let votes = |peer| {
            let status = self.incarnations.status(peer);
            status.is_some_and(|status| !status.is_recovering)
                || planted!(HorizonOfAnyPeer | RecoveringCountsForHorizon)
        };
        let peers = self.environment.peers.iter();
        peers.filter(move |&(id, state)| state != PeerState::Up || !votes(id)).map(|(id, _)| id)
    }

    fn raise_horizon(&mut self, horizon: Option<Timestamp>, now: Now) {
        if let Some(horizon) = horizon {
            self.incarnations.raise_horizon(horizon, context!(self, now));
        }
    }

    fn run_exchanges(&mut self, now: Now) {
        let floor = self.incarnations.durable_floor();
        let is_wanted = !self.incarnations.is_voting()
            || self.purge.waits_for_exchanges()
            || self.layout.comparable(floor).next().is_some();
        if !is_wanted && self.anti_entropy.is_idle(now.instant) {
            return;
        }
        let cx = context!(self, now);
        // An exchange with a recovering owner fills no new one.
        let sources =
            self.layout.comparable(floor).filter(|peer| !self.incarnations.is_recovering(*peer));
        let wanted = Wanted {
            for_recovery: self.incarnations.wanted(self.anti_entropy.co_owners(), cx),
            for_purge: self.purge.wanted().chain(sources).collect(),
        };
        let is_filled = cx.is_filled();
        let horizons = |peer| {
            let theirs = self.incarnations.status(peer).map(|status| status.horizon);
            let ours = if is_filled { self.incarnations.purge_horizon() } else { Timestamp::ZERO };
            (ours, theirs.unwrap_or_default())
        };
        for (peer, id) in self.anti_entropy.begin(wanted, horizons, cx) {
            self.incarnations.exchange_begun(peer, id);
            if self.incarnations.status(peer).is_some_and(|status| !status.is_recovering) {
                self.layout.exchange_begun(peer, id, floor);
            }
        }
        while let Some(ended) = self.anti_entropy.run(context!(self, now)) {
            self.exchange_ended(ended, now);
        }
    }

    fn exchange_ended(&mut self, ended: Ended, now: Now) {
        let Ended { peer, id, is_complete, is_aborted, is_whole } = ended;
        if is_whole {
            self.repair.compared(peer);
        }
        if is_aborted {
            self.incarnations.exchange_failed(now.instant);
        }
        self.layout.exchange_ended(peer, id, is_complete);
        self.incarnations.exchange_ended(peer, id, is_complete, context!(self, now));
        if is_complete {
            let horizon = self.purge.compared(peer, id);
            self.raise_horizon(horizon, now);
        }
    }
}
