//! Gets each operation of this node's clients decided exactly once (`docs/design/rounds.md`).
//!
//! An operation of a key that several nodes use goes to its preferred coordinator, so that they share rounds and do not compete.
//! Safety never depends on that choice, because CASPaxos allows any number of coordinators. An operation without a ticket runs a
//! second time only if it certainly had no effect.
//!
//! [`Forwarder::submit`] gives an operation its ticket, and chooses a coordinator with [`preference`]. Until its reply, the operation is
//! in one of these places:
//!
//! | Place | Until |
//! |---|---|
//! | Held, because the [`window`] of its key is full | Earlier operations of the key end |
//! | Queued in this node's [`Proposer`] | A round decides it, or it is [returned](Forwarder::returned) |
//! | Forwarded: a peer has a *copy* ([`forward`]) | The call ends and [`next_step`] decides, or [`take_back`] stops waiting |
//! | Awaiting a copy that was taken back ([`place`]) | That copy's late response brings the reply, or time runs out |
//! | Paused, because it is [`in_doubt`] | Its next attempt starts |
//!
//! [`serve`] is the other side, which queues the copies of peers. [`reply`] sends each outcome to the client, peer or transaction that
//! waits for it.

mod forward;
mod in_doubt;
mod next_step;
mod place;
mod preference;
mod reply;
mod serve;
mod take_back;
mod window;

use std::{collections::VecDeque, time::Instant};

use quorate_planted::{buggify, planted};
use quorate_quorum::{Repair, internal::Tickets};
use quorate_record::{Key, MAX_VALUE_BYTES, NodeId};

use self::{
    forward::SentOperation,
    place::{Place, TakenBack},
    window::Held,
};
pub(crate) use self::{preference::Preference, take_back::usual_rtt};
use super::{
    pending::{PendingOperation, RetryState, Route, Sender, indeterminate},
    proposer::{Proposer, Return},
};
use crate::{
    Expiry, KeyAction, KeyOperation, PeerResponse, Refusal, Reply,
    api::step::{Step, StepOutcome},
    context::{Context, ids::IdMap, quorums::Resize},
    direct::{ExtraOwners, WrittenInRound},
    request::{
        Action, KeyRequest, TimeoutScale, WriteExtras,
        header::{ClientOperation, Earlier, Header, Mode},
        participants::{is_too_far_ahead, majorities, sees_majority},
        plain_rounds::{self, BeforeRound},
        report::{Report, Reports},
    },
    timing::AVOID_AFTER_REJECTION,
};

/// The operations of this node's clients that need a round, and those that peers forward to it.
#[derive(Debug, Default)]
pub(crate) struct Forwarder {
    /// The operations that wait for the response of a preferred coordinator, by the id of their copy.
    sent: IdMap<SentOperation>,
    /// The operations in doubt that wait for their next attempt, by the id of their timer.
    paused: IdMap<PendingOperation>,
    taken_back: TakenBack,
    held: Held,
    /// The requests that need more than a majority, by client request id.
    extra_owners: IdMap<ExtraOwners>,
    /// What requests need after their rounds, by client request id.
    before_rounds: IdMap<BeforeRound>,
    tickets: Tickets,
    preference: Preference,
    /// When the forwarded operations are next checked for unresponsive coordinators.
    check_at: Option<Instant>,
    /// When this node last responded to a forwarded operation.
    responded: Option<Instant>,
    forwarded: u64,
    events: VecDeque<Event>,
    reports: Reports,
}

/// An operation that continues in another part of the coordinator.
#[derive(Debug)]
pub(crate) enum Event {
    /// Its key has no rounds, so it runs as an atomic write.
    Declined(Box<ClientOperation>),
    NeedsMoreOwners(Box<WrittenInRound>),
    /// Operations may leave the hold of the key with this token.
    HasRoom {
        token: u64,
    },
    /// The round of a plain write has failed. The write may take effect nevertheless.
    RepeatWrite(Box<ClientOperation>),
    /// The round of a plain read has failed.
    ReadUnrepaired {
        request: u64,
        reply: Box<Reply>,
    },
    StepEnded {
        id: u64,
        outcome: Box<StepOutcome>,
    },
}

impl Earlier {
    /// How a plain request continues if it has no time for a round.
    fn without_round(self, new: ClientOperation) -> Event {
        match self {
            Self::Read(reply) => Event::ReadUnrepaired { request: new.header.request, reply },
            _ => Event::RepeatWrite(Box::new(new)),
        }
    }
}

impl Forwarder {
    /// `seed` must differ from that of every other start of any node.
    pub(crate) fn new(seed: u64) -> Self {
        Self { tickets: Tickets::new(seed), ..Self::default() }
    }

    /// Takes over a client's operation, or a step of a transaction.
    pub(crate) fn submit(
        &mut self,
        new: ClientOperation,
        earlier: Earlier,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        let Header { request, quorum, began, mode, deadline, scale, commit_time, .. } = new.header;
        let wait_for_owners = new.wait_for_owners;
        let is_outbid = matches!(earlier, Earlier::Outbid);
        let is_plain = !mode.is_atomic();
        let (deadline, scale) = match earlier {
            Earlier::Read(_) if is_plain => {
                (plain_rounds::read_round_deadline(&new.header, cx), TimeoutScale::FIXED)
            }
            Earlier::Outbid => {
                (plain_rounds::write_round_deadline(&new.header, cx), TimeoutScale::FIXED)
            }
            _ => (Some(deadline), scale),
        };
        let Some(deadline) = deadline else {
            return self.events.push_back(earlier.without_round(new));
        };
        if is_outbid {
            let write = BeforeRound::PlainWrite { header: new.header.clone(), wait_for_owners };
            self.before_rounds.insert(request, write);
        }
        let ClientOperation { header: Header { key, .. }, operation, .. } = new;
        if operation.is_blind_write()
            && let Some(extra) = ExtraOwners::new(quorum, wait_for_owners)
        {
            self.extra_owners.insert(request, extra);
        }
        if matches!(earlier, Earlier::Read(_))
            && cx.options.read_repair == Repair::Blocking
            && let Some(extra) = ExtraOwners::of_read(quorum)
        {
            self.extra_owners.insert(request, extra);
        }
        let sender = match operation.step() {
            Some(_) => Sender::Step { id: request },
            None => Sender::Client { request },
        };
        let retry = RetryState { commit_time, ..RetryState::default() };
        let mut pending =
            PendingOperation { sender, key, operation, began, deadline, scale, retry };
        match earlier {
            Earlier::Nothing => return self.start_or_hold(pending, false, proposer, cx),
            Earlier::Declined | Earlier::Outbid => {
                return self.start_or_hold(pending, true, proposer, cx);
            }
            // It may have taken effect, so it cannot wait without a ticket.
            Earlier::Sent(version) => {
                pending.ensure_ticket(&mut self.tickets);
                pending.note_atomic_write(version);
                pending.use_commit_time(cx);
            }
            Earlier::Read(first) => {
                self.before_rounds.insert(request, BeforeRound::Read { first, is_plain });
            }
        }
        self.route(pending, proposer, cx);
    }

    /// Gives the operation of a request no further attempt, because its client has given up. A copy at a peer may still take effect.
    pub(crate) fn abandon(&mut self, request: u64, now: Instant) {
        let sent = self.sent.values_mut().map(|it| &mut it.pending);
        let others = self.taken_back.waiting_mut().chain(self.paused.values_mut());
        let mut operations = sent.chain(others).chain(self.held.operations_mut());
        if let Some(pending) = operations.find(|it| it.client_request() == Some(request)) {
            pending.end_time(now);
        }
    }

    /// Handles an operation that the proposer has not decided.
    pub(crate) fn returned(
        &mut self,
        pending: PendingOperation,
        why: Return,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        match (pending.sender, why) {
            (_, Return::GaveWay) => self.retry_elsewhere(pending, proposer, cx),
            (_, Return::Outdated { since }) => {
                self.hand_back(&pending, PeerResponse::Below(since), cx);
            }
            (_, Return::NeedsMemory { bytes }) => {
                cx.learn_size(&pending.key, bytes);
                self.wait_for_memory(pending, bytes, cx);
            }
            (_, Return::ExceedsMemory { request, why }) => {
                self.end_ticket(&pending);
                self.reports.reply(request, why, cx);
            }
            (_, Return::NeedsReplyMemory { bytes }) => self.wait_for_memory(pending, bytes, cx),
            (Sender::Peer(_), Return::Declined) => {
                self.hand_back(&pending, PeerResponse::Declined, cx);
            }
            (Sender::Client { request }, Return::Declined) => self.decline(request, pending, cx),
            (Sender::Peer(_), Return::Undecided(refusal)) => {
                self.hand_back(&pending, pending.undecided_response(refusal, cx), cx);
            }
            (Sender::Step { .. }, Return::Declined) => unreachable!("only writes leave rounds"),
            (Sender::Client { .. } | Sender::Step { .. }, Return::Undecided(refusal)) => {
                self.finish(pending, Ok(indeterminate(refusal, cx)), proposer, cx);
            }
        }
    }

    /// Passes a client's operation to the queue of its key, on this node or at the preferred coordinator.
    fn route(
        &mut self,
        mut pending: PendingOperation,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        debug_assert!(
            !pending.is_from_peer(),
            "only the client's node chooses the coordinator of an operation"
        );
        pending.ensure_ticket(&mut self.tickets);
        if !pending.is_plain() {
            cx.recent_rounds.note_update(&pending.key, cx.now.instant);
        }
        // A transaction may be too large for one message, and so may the root that a seal returns.
        let is_seal = matches!(pending.operation.step(), Some(Step::Seal { .. }));
        let fits = pending.operation.value_bytes() <= MAX_VALUE_BYTES
            && !(is_seal && cx.expects_large_root(&pending.key));
        // Locks are granted by age only among the operations at one coordinator.
        let seeks_race = !pending.retry.has_followed_lock && buggify!(CoordinateLocally);
        if !fits || seeks_race {
            pending.retry.route = Route::Local;
        }
        let to = match pending.retry.route {
            Route::Local => cx.id,
            Route::Nearest if self.may_begin_locally(&pending, proposer, cx) => cx.id,
            Route::Nearest | Route::Preferred => self.preference.preferred(&pending.key, cx),
        };
        if to == cx.id {
            self.enqueue(pending, proposer, cx)
        } else {
            self.forward(pending, to, cx)
        }
    }

    /// Whether this node should try an operation itself, which saves a hop unless it meets a competitor.
    fn may_begin_locally(
        &self,
        pending: &PendingOperation,
        proposer: &Proposer,
        cx: &Context<'_>,
    ) -> bool {
        let key = &pending.key;
        if !self.preference.is_fit(cx) || cx.health.disk.is_stalled() {
            return false;
        }
        // A key leaves its rounds only if one node coordinates them, so unconditional writes start no new series of them.
        let may_be_first = !pending.operation.is_blind_write() || proposer.is_busy(key);
        let active = cx.recent_rounds.active_promise(key, cx.now.instant);
        let owners = cx.ring.owners_of(pending.token()).copied().filter(|it| cx.peers.is_up(*it));
        active.map_or(may_be_first, |it| it.is_for(cx.id))
            && sees_majority(key, cx)
            && cx.distances.is_well_placed(cx.id, owners)
            && !is_too_far_ahead(key, majorities(cx), cx)
    }

    /// Adds an operation to the queue of its key on this node.
    fn enqueue(
        &mut self,
        mut pending: PendingOperation,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        pending.ensure_ticket(&mut self.tickets);
        let expects_more = self.has_rounds(&pending.key, proposer, cx);
        let operation = self.taken_back.id_of(&pending);
        let queued = proposer.enqueue(pending, expects_more, cx);
        if let Some((operation, id)) = operation.zip(queued) {
            self.taken_back.moved(operation, Place::Queued { id });
        }
    }

    /// Sends an operation to the coordinator that is preferred now, unless it has timed out.
    fn retry_elsewhere(
        &mut self,
        mut pending: PendingOperation,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        if pending.deadline <= cx.now.instant {
            return self.finish(pending, Err(Refusal::TooLate), proposer, cx);
        }
        pending.retry.route = Route::Preferred;
        self.route(pending, proposer, cx);
    }

    /// Coordinates an operation that has a ticket, or whose forwarded copy has had no effect.
    fn retry_locally(
        &mut self,
        mut pending: PendingOperation,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        if pending.deadline <= cx.now.instant {
            return self.finish(pending, Ok(super::pending::timed_out(cx)), proposer, cx);
        }
        pending.retry.route = Route::Local;
        self.enqueue(pending, proposer, cx);
    }

    /// Runs a client's write without a Paxos round, because no rounds are active for its key.
    fn decline(&mut self, request: u64, pending: PendingOperation, cx: &mut Context<'_>) {
        self.end_ticket(&pending);
        let PendingOperation { key, operation, began, deadline, scale, retry, .. } = pending;
        if !cx.owns(cx.id, &key) {
            cx.recent_rounds.note_left(&key, cx.now.instant);
        }
        let header = match self.before_rounds.remove(&request) {
            Some(BeforeRound::PlainWrite { header, .. }) => header,
            _ => Header {
                request,
                key,
                quorum: majorities(cx),
                mode: Mode::Atomic,
                began,
                deadline,
                scale,
                commit_time: retry.commit_time,
            },
        };
        let mut write = ClientOperation { header, operation, wait_for_owners: false };
        if let Some(extra) = self.extra_owners.remove(&request) {
            extra.restore(&mut write);
        }
        self.events.push_back(Event::Declined(Box::new(write)));
    }

    /// Returns a client's update to the node, which starts it again once there is room for a value of this size.
    fn wait_for_memory(&mut self, pending: PendingOperation, bytes: usize, cx: &mut Context<'_>) {
        self.end_ticket(&pending);
        let PendingOperation { sender, key, operation, deadline, scale, retry, .. } = pending;
        let KeyOperation { action, condition, expires_ms } = operation;
        let (Sender::Client { request }, KeyAction::Update(update)) = (sender, action) else {
            unreachable!("only a client's update is returned for memory");
        };
        let time_left = deadline.saturating_duration_since(cx.now.instant);
        let mut body = KeyRequest::new(
            key,
            Action::Update(update),
            majorities(cx),
            Mode::Atomic,
            time_left,
            scale,
        );
        body.commit_time = retry.commit_time;
        body.extras = WriteExtras {
            condition,
            expiry: expires_ms.map(Expiry::AtMs),
            ..WriteExtras::default()
        }
        .boxed();
        self.reports.push(Report::NeedsMemory { request, body: Box::new(body), bytes });
    }

    fn end_ticket(&mut self, pending: &PendingOperation) {
        if let Some(ticket) = &pending.retry.ticket {
            self.tickets.end(pending.token(), ticket);
            self.taken_back.forget(ticket.id);
            if self.held.has_key(pending.token()) {
                self.events.push_back(Event::HasRoom { token: pending.token() });
            }
        }
    }

    pub(crate) fn resize(&mut self, resize: Resize) {
        self.extra_owners.values_mut().for_each(|it| it.resize(resize));
        self.before_rounds.values_mut().for_each(|it| it.resize(resize));
    }

    /// Passes over a peer that has not responded in time.
    pub(crate) fn avoid(&mut self, peer: NodeId, now: Instant) {
        self.preference.avoid(peer, AVOID_AFTER_REJECTION, now);
    }

    pub(crate) fn stop_avoiding(&mut self, peer: NodeId) {
        self.preference.stop_avoiding(peer);
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub(crate) fn poll_report(&mut self) -> Option<Report> {
        self.reports.poll()
    }
}

/// Queries.
impl Forwarder {
    pub(crate) const fn preference(&self) -> &Preference {
        &self.preference
    }

    /// The operations that wait for a peer or for their next attempt, in no particular order.
    pub(crate) fn operations(&self) -> impl Iterator<Item = &PendingOperation> {
        let sent = self.sent.values().map(|it| &it.pending);
        sent.chain(self.taken_back.waiting())
            .chain(self.paused.values())
            .chain(self.held.operations())
    }

    pub(crate) fn len(&self) -> usize {
        self.sent.len() + self.taken_back.waiting().count() + self.paused.len() + self.held.len()
    }

    /// The number of copies that were sent since the start.
    pub(crate) const fn forwarded(&self) -> u64 {
        self.forwarded
    }

    /// The client request that a forwarded copy belongs to.
    pub(crate) fn request_of(&self, copy: u64) -> Option<u64> {
        self.sent.get(&copy)?.pending.client_request()
    }

    /// Whether an atomic write of this key would probably meet the promise of a round.
    pub(crate) fn is_contended(&self, key: &Key, proposer: &Proposer, cx: &Context<'_>) -> bool {
        planted!(AtomicWriteIgnoresRounds, return false);
        // The owners hear of a forwarded operation only when its coordinator asks for promises. But once a key has left its rounds,
        // the open operations are writes on their way back, which must not draw further ones in.
        self.has_rounds(key, proposer, cx)
            || (self.tickets.has_open(quorate_ring::token(key.as_bytes()))
                && !cx.recent_rounds.has_left(key, cx.now.instant))
    }

    /// Whether this node is running a round of this key, or knows of a recent one.
    fn has_rounds(&self, key: &Key, proposer: &Proposer, cx: &Context<'_>) -> bool {
        let has_had_round = cx.recent_rounds.has_recent_promise(key, cx.now.instant);
        !buggify!(ForgetRounds) && (has_had_round || proposer.is_busy(key))
    }

    /// Checks that the open tickets, the known places and the writes with extra owners match the open operations.
    pub(crate) fn verify(&self, proposer: &Proposer) {
        assert!(self.events.is_empty(), "an event of the forwarder is left");
        let operations = || self.operations().chain(proposer.operations());
        let own = operations().filter_map(|it| Some((it.token(), it.retry.ticket?)));
        let mut own: Vec<_> =
            own.filter(|(_, it)| !it.is_forwarded()).map(|(token, it)| (token, it.id)).collect();
        own.sort_unstable();
        assert!(self.tickets.open().eq(own), "the open tickets are not those of the operations");
        self.taken_back.verify(|place| match place {
            Place::Queued { id } => proposer.operation(*id),
            Place::Forwarded { copy } => self.sent.get(copy).map(|it| &it.pending),
            Place::AwaitingCopy(waiting) => Some(&waiting.pending),
            Place::Paused { id } => self.paused.get(id),
        });
        let requests = operations().filter_map(PendingOperation::client_request);
        let with_extra_owners = requests.filter(|it| self.extra_owners.contains_key(it)).count();
        assert_eq!(
            with_extra_owners,
            self.extra_owners.len(),
            "a write has left its owners behind"
        );
        let requests = operations().filter_map(PendingOperation::client_request);
        let with_state = requests.filter(|it| self.before_rounds.contains_key(it)).count();
        assert_eq!(with_state, self.before_rounds.len(), "a request has left its state behind");
    }
}

#[cfg(test)]
impl Forwarder {
    /// The forwarded copies with their ids, oldest first.
    pub(crate) fn copies(&self) -> Vec<(u64, &SentOperation)> {
        let ids = crate::context::ids::sorted(self.sent.keys());
        ids.into_iter().map(|id| (id, &self.sent[&id])).collect()
    }
}
