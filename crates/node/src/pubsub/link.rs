//! The two streams between this node and one peer.
//!
//! A message can be missed if its sender drops the queue of an unresponsive peer, or if a subscription was confirmed without the sender.
//! The sender later reports the age of the newest such message, and all older subscribers at that peer are disconnected. Ages need no
//! common clock, and a delay can only cause a needless disconnect.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_record::NodeId;
use quorate_redis::{Message, TopicKind};

use super::{
    outbound::Outbound, removed_links::RemovedLink, subscribers::Subscribers, topics::Topics,
};
use crate::{
    PeerRequest, PeerResponse,
    api::pubsub::{MAX_SUBSCRIBER_STALL, RelayAck, RelayBatch, RelayEvent},
    context::{Context, waiters::Waiter},
};

/// How long commands wait for a peer that makes no progress, in addition to two round trips.
const PATIENCE: Duration = Duration::from_millis(300);
/// The additional time for the batch in flight, at 16 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_nanos(500);
/// A batch is sent again after this multiple of the patience, plus the time that its events have waited, up to the maximum.
const TIMEOUT_IN_PATIENCES: u32 = 3;
const MAX_EXTRA_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Link {
    peer: NodeId,
    /// The peer's process, and the one before it, whose batches may still arrive.
    process: Option<u64>,
    former_process: Option<u64>,
    pub(super) outbound: Outbound,
    sending: Sending,
    /// The position after the last event that was sent, and its value when a connection was last lost.
    sent_end: u64,
    lost_end: u64,
    /// The commands that wait for the peer, each with the position that it must acknowledge.
    waiting: VecDeque<(u64, u64)>,
    unannounced: Option<Unannounced>,
    inbound: Option<Inbound>,
    /// The number of the peer's subscribers for each topic.
    pub(super) topics: Topics<usize>,
    /// Since when `topics` is incomplete. Meanwhile the peer gets every message.
    incomplete_since: Option<Instant>,
    /// When a message was last not sent to the peer.
    filtered: Option<Instant>,
    /// The topics whose subscribers at the peer are behind, and when that report expires.
    paused: Topics<()>,
    paused_until: Option<Instant>,
}

/// One batch is in flight at a time, which keeps the order, and leaves the connection to replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sending {
    NotBefore(Instant),
    InFlight {
        call: u64,
        sent: Instant,
        /// The start and the end of the stream at that time.
        start: u64,
        end: u64,
        bytes: usize,
    },
    /// The peer runs a release without pub/sub.
    Unsupported,
}

/// Subscriptions that were confirmed before the peer knew of them.
#[derive(Clone, Copy, Debug)]
struct Unannounced {
    since: Instant,
    /// The position at which the peer knows all of them.
    end: u64,
}

#[derive(Clone, Copy, Debug)]
struct Inbound {
    start: u64,
    next: u64,
}

impl Link {
    /// `published` is the time of this node's latest message.
    pub(super) fn new(
        peer: NodeId,
        position: u64,
        published: Option<Instant>,
        removed: RemovedLink,
        own: &Subscribers,
        now: Instant,
    ) -> Self {
        let mut outbound = Outbound::starting_at(position, removed.dropped);
        outbound.restart(own.listing(), now);
        // A peer that returns to the cluster may filter by the subscriptions from before it left.
        let unannounced = own.first_confirmed().map(|first| {
            let since = removed.announced_until.map_or(first, |it| it.max(first));
            Unannounced { since, end: outbound.end() }
        });
        Self {
            peer,
            process: None,
            former_process: None,
            outbound,
            sending: Sending::NotBefore(now),
            sent_end: position,
            lost_end: position,
            waiting: VecDeque::new(),
            unannounced,
            inbound: None,
            topics: Topics::default(),
            incomplete_since: Some(now),
            filtered: published,
            paused: Topics::default(),
            paused_until: None,
        }
    }

    /// Drops the open call, because a later link to the peer would take its response for that to another batch.
    pub(super) fn close(&self, cx: &mut Context<'_>) -> RemovedLink {
        if let Sending::InFlight { call, .. } = self.sending {
            cx.drop_call(call);
        }
        RemovedLink {
            announced_until: Some(self.unannounced.map_or(cx.now.instant, |it| it.since)),
            dropped: self.outbound.newest_undelivered(),
        }
    }

    /// A new listing replaces the changes that have piled up, so that the peer does not filter by outdated subscriptions.
    pub(super) fn connected(&mut self, own: &Subscribers, now: Instant) {
        if self.outbound.has_only_changes() {
            self.restart(own, now);
        }
        self.probe(now);
    }

    pub(super) const fn disconnected(&mut self) {
        self.lost_end = self.sent_end;
    }

    /// Sends at least one event, whose acknowledgement shows whether the peer still has the stream.
    fn probe(&mut self, now: Instant) {
        if self.sending == Sending::Unsupported {
            self.sending = Sending::NotBefore(now);
        }
        self.outbound.push(RelayEvent::Listed, now);
    }

    pub(super) fn is_between_members(&self, cx: &Context<'_>) -> bool {
        cx.epoch.is_member && cx.peers.state(self.peer).is_some()
    }

    pub(super) const fn knows_topics(&self) -> bool {
        self.incomplete_since.is_none()
    }

    pub(super) fn receivers(&self, message: &Message) -> usize {
        self.topics.matching(message).map(|(_, count)| count).sum()
    }

    fn wants(&self, message: &Message) -> bool {
        self.sending != Sending::Unsupported
            && (!self.knows_topics() || self.receivers(message) > 0)
    }

    /// Whether the peer has paused a message's topic, or a full batch is queued. A pause would not stop the messages in a longer queue.
    pub(super) fn must_wait(&self, message: &Message, cx: &Context<'_>) -> bool {
        (self.paused_until > Some(cx.now.instant) && self.paused.matching(message).next().is_some())
            || (self.outbound.is_full() && !self.is_unresponsive(cx) && self.wants(message))
    }

    /// Asks the peer to hold back the messages for these topics, and no others.
    pub(super) fn pause(&mut self, topics: &[(TopicKind, Bytes)], cx: &Context<'_>) {
        if !self.is_unresponsive(cx) {
            self.outbound.push(RelayEvent::Paused(topics.to_vec()), cx.now.instant);
        }
    }

    /// Queues a message if the peer may have a subscriber for it. Returns whether it has.
    pub(super) fn offer(&mut self, message: &Arc<Message>, now: Instant) -> bool {
        let is_wanted = self.wants(message);
        if is_wanted {
            self.outbound.push(RelayEvent::Message(Arc::clone(message)), now)
        } else {
            self.filtered = Some(now)
        }
        is_wanted
    }

    /// Makes a command wait until the peer has all queued events, and has listed its subscriptions.
    pub(super) fn hold(&mut self, request: u64) {
        self.waiting.push_back((request, self.outbound.end()));
    }

    /// The next command that need not wait any longer, and whether the peer has its events.
    pub(super) fn release(&mut self, cx: &Context<'_>) -> Option<(u64, bool)> {
        let &(request, position) = self.waiting.front()?;
        let is_acknowledged = position <= self.outbound.first;
        let awaits_topics =
            self.deadline(self.incomplete_since, cx).is_some_and(|at| cx.now.instant < at);
        if (is_acknowledged && !awaits_topics) || self.is_unresponsive(cx) {
            self.waiting.pop_front();
            return Some((request, is_acknowledged));
        }
        None
    }

    pub(super) fn note_unannounced(&mut self, now: Instant) {
        planted!(UnannouncedSubscriberStays, return);
        let since = self.unannounced.map_or(now, |it| it.since);
        self.unannounced = Some(Unannounced { since, end: self.outbound.end() });
    }

    /// Sends the next batch if it is due. `process` is this node's.
    pub(super) fn send(&mut self, process: u64, own: &Subscribers, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        // The queue of a responsive peer is bounded by `must_wait`.
        if self.outbound.exceeds_limits(cx.memory.plan.relay_bytes, 2 * cx.options.write_grace, now)
            && self.is_unresponsive(cx)
        {
            self.restart(own, now);
        }
        if let Sending::InFlight { call, sent, .. } = self.sending
            && self.was_overtaken(sent, cx)
        {
            cx.drop_call(call);
            self.sending = Sending::NotBefore(now);
        }
        if self.next_send(cx).is_some_and(|at| at <= now) {
            let batch = self.outbound.batch(process, now);
            let bytes = batch.events.iter().map(RelayEvent::size_bytes).sum();
            let start = batch.start;
            let end = self.outbound.end();
            self.sent_end = batch.first + batch.events.len() as u64;
            let body = PeerRequest::Relay(Box::new(batch));
            // A batch that is slow to transmit must not time out on every attempt.
            let waited = self.outbound.waiting_since.map_or(Duration::ZERO, |since| now - since);
            let within =
                TIMEOUT_IN_PATIENCES * self.patience(bytes, cx) + waited.min(MAX_EXTRA_TIMEOUT);
            let call = cx.call_within(within, self.peer, body, Waiter::Relay);
            self.sending = Sending::InFlight { call, sent: now, start, end, bytes };
        }
    }

    /// Whether the peer has responded to a later request, so that the batch or its response is lost.
    fn was_overtaken(&self, sent: Instant, cx: &Context<'_>) -> bool {
        let now = cx.now.instant;
        let Some(due) = self.deadline(Some(sent), cx).filter(|it| *it < now) else { return false };
        let queued = 2 * cx.peers.rtt(self.peer).unwrap_or_default();
        cx.peers.evidence(self.peer, now).and_then(|it| it.last_answered) > Some(due + queued)
    }

    pub(super) fn next_wake(&self, cx: &Context<'_>) -> Option<Instant> {
        let waits = [self.outbound.waiting_since, self.incomplete_since].into_iter();
        let deadlines = waits
            .filter(|_| !self.waiting.is_empty() || self.outbound.is_full())
            .filter_map(|it| self.deadline(it, cx));
        deadlines
            .chain(self.next_send(cx))
            .chain(self.paused_until)
            .filter(|at| *at > cx.now.instant)
            .min()
    }

    /// Handles the response to a batch; `None` if the call has failed.
    pub(super) fn responded(
        &mut self,
        response: Option<PeerResponse>,
        own: &mut Subscribers,
        cx: &mut Context<'_>,
    ) {
        let (Sending::InFlight { sent, start, end: sent_end, .. }, now) =
            (self.sending, cx.now.instant)
        else {
            return;
        };
        self.sending = match response {
            Some(PeerResponse::Relayed(_)) => Sending::NotBefore(now),
            Some(PeerResponse::Unsupported) => {
                self.forget_inbound(now);
                Sending::Unsupported
            }
            _ => Sending::NotBefore(now + RETRY_AFTER),
        };
        planted!(RelayPausesBetweenBatches, self.sending = Sending::NotBefore(now + 2 * PATIENCE));
        let Some(PeerResponse::Relayed(ack)) = response else { return };
        self.identify(ack.process, own, now);
        match ack.next {
            _ if start != self.outbound.start => self.outbound.waiting_since = Some(now),
            Some(next) => self.outbound.acknowledge(next, now),
            None => self.restart(own, now),
        }
        if let Some(Unannounced { since, end }) = self.unannounced {
            if let Some(age) = ack.filtered_age.filter(|age| *age <= now - since) {
                // A subscriber that was confirmed after that message has missed nothing.
                own.disconnect(|it| *it.end() >= since && age <= now - *it.start(), cx);
            }
            // The peer now knows the subscriptions from before the batch.
            let has_caught_up = start == self.outbound.start && sent_end <= self.outbound.first;
            let since = if has_caught_up { since.max(sent) } else { since };
            self.unannounced = (self.outbound.first < end).then_some(Unannounced { since, end });
        }
    }

    /// Applies the new events of a batch. Returns `None` if it is from a process that has been replaced.
    pub(super) fn receive(
        &mut self,
        batch: RelayBatch,
        process: u64,
        own: &mut Subscribers,
        cx: &mut Context<'_>,
    ) -> Option<RelayAck> {
        let start = batch.start;
        let first = batch.first;
        let now = cx.now.instant;
        if self.former_process == Some(batch.process) {
            self.probe(now);
            return None;
        }
        planted!(RestartDisconnectsSubscribers, {
            own.disconnect(|_| self.process.is_some_and(|it| it != batch.process), cx);
        });
        self.identify(batch.process, own, now);
        if first == start && self.inbound.is_none_or(|it| it.start < start) {
            self.forget_inbound(now);
            self.inbound = Some(Inbound { start, next: start });
            self.probe(now);
            // The time in transit makes the message seem newer, which errs on the side of disconnecting.
            if let Some(age) = batch.dropped_age {
                own.disconnect(|confirmed| age <= now - *confirmed.start(), cx);
            }
        }
        let mut ack =
            RelayAck { process, next: None, filtered_age: self.filtered.map(|at| now - at) };
        if let Some(inbound) =
            self.inbound.as_mut().filter(|it| it.start == start && first <= it.next)
        {
            let mut known = usize::try_from(inbound.next - first).unwrap_or(usize::MAX);
            planted!(RelayedTwice, known = 0);
            inbound.next = inbound.next.max(first.saturating_add(batch.events.len() as u64));
            ack.next = Some(inbound.next);
            batch.events.into_iter().skip(known).for_each(|event| self.apply(event, own, cx));
        }
        Some(ack)
    }

    fn apply(&mut self, event: RelayEvent, own: &mut Subscribers, cx: &mut Context<'_>) {
        match event {
            RelayEvent::Subscribers { kind, name, count: 0 } => self.topics.remove(kind, &name),
            RelayEvent::Subscribers { kind, name, count } => {
                *self.topics.get_or_insert(kind, &name) = count
            }
            RelayEvent::Listed => self.incomplete_since = None,
            RelayEvent::Message(message) => _ = own.deliver(&message, cx),
            RelayEvent::Paused(topics) => {
                self.paused = Topics::default();
                topics.iter().for_each(|(kind, name)| _ = self.paused.get_or_insert(*kind, name));
                self.paused_until = Some(cx.now.instant + MAX_SUBSCRIBER_STALL);
            }
        }
    }

    /// Handles a restart of the peer. Its new subscribers get the queued messages, except those that its former process may have delivered.
    fn identify(&mut self, process: u64, own: &Subscribers, now: Instant) {
        let Some(former) = self.process.replace(process).filter(|it| *it != process) else {
            return;
        };
        self.outbound.waiting_since = Some(now);
        self.forget_inbound(now);
        if self.former_process.replace(former) == Some(process) {
            return self.restart(own, now); // it may have any of the messages
        }
        // A stream that is still at its beginning continues, because the new process may have accepted it.
        if self.outbound.first > self.outbound.start {
            self.outbound.restart_from(self.lost_end, own.listing(), now);
            self.await_new_stream();
        }
    }

    fn forget_inbound(&mut self, now: Instant) {
        self.inbound = None;
        self.topics = Topics::default();
        self.incomplete_since = Some(now);
    }

    fn restart(&mut self, own: &Subscribers, now: Instant) {
        self.outbound.restart(own.listing(), now);
        self.await_new_stream();
    }

    fn await_new_stream(&mut self) {
        let positions = self.waiting.iter_mut().map(|(_, position)| position);
        for position in positions.chain(self.unannounced.as_mut().map(|it| &mut it.end)) {
            *position = self.outbound.end();
        }
    }

    fn next_send(&self, cx: &Context<'_>) -> Option<Instant> {
        let Sending::NotBefore(at) = self.sending else { return None };
        (self.outbound.waiting_since.is_some() && !cx.is_marked_down(self.peer)).then_some(at)
    }

    fn is_unresponsive(&self, cx: &Context<'_>) -> bool {
        !self.is_between_members(cx)
            || cx.is_marked_down(self.peer)
            || self.sending == Sending::Unsupported
            || self.deadline(self.outbound.waiting_since, cx).is_some_and(|at| at <= cx.now.instant)
    }

    fn deadline(&self, since: Option<Instant>, cx: &Context<'_>) -> Option<Instant> {
        let bytes = if let Sending::InFlight { bytes, .. } = self.sending { bytes } else { 0 };
        Some(since? + self.patience(bytes, cx))
    }

    fn patience(&self, batch_bytes: usize, cx: &Context<'_>) -> Duration {
        PATIENCE + TIME_PER_BYTE.mul_f64(batch_bytes as f64) + 2 * cx.distances.to(self.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, Surroundings, id};

    fn subscribe(own: &mut Subscribers, subscriber: u64, now: Instant) {
        own.add(subscriber, None, TopicKind::Channel, &subscriber.to_string().into());
        own.confirm(subscriber, now);
    }

    #[test]
    fn a_returning_peer_disconnects_only_the_subscribers_that_it_did_not_know() {
        for was_announced in [true, false] {
            let mut surroundings = Surroundings::new(2);
            let mut own = Subscribers::default();
            let start = surroundings.now.instant;
            let mut link = Link::new(id("n2"), 0, None, RemovedLink::default(), &own, start);
            subscribe(&mut own, 1, start);
            if !was_announced {
                link.note_unannounced(start);
            }
            surroundings.pass(MS);
            let removed = link.close(&mut surroundings.context());
            subscribe(&mut own, 2, start + 2 * MS);

            surroundings.pass(10 * MS);
            let cx = &mut surroundings.context();
            let mut link = Link::new(id("n2"), 5, None, removed, &own, cx.now.instant);
            link.send(1, &own, cx);
            let ack =
                RelayAck { process: 2, next: Some(link.outbound.end()), filtered_age: Some(MS) };
            link.responded(Some(PeerResponse::Relayed(ack)), &mut own, cx);
            assert_eq!([1, 2].map(|it| own.contains(it)), [was_announced, false]);
        }
    }

    #[test]
    fn a_returning_peer_learns_of_the_messages_that_were_dropped_with_its_link() {
        let mut surroundings = Surroundings::new(2);
        let own = Subscribers::default();
        let start = surroundings.now.instant;
        let mut link = Link::new(id("n2"), 0, None, RemovedLink::default(), &own, start);
        let message = Message { is_sharded: false, channel: "news".into(), payload: "a".into() };
        assert!(link.offer(&Arc::new(message), start));
        let removed = link.close(&mut surroundings.context());
        let link = Link::new(id("n2"), 5, None, removed, &own, start + MS);
        assert_eq!(link.outbound.batch(1, start + MS).dropped_age, Some(MS));
    }

    #[test]
    fn a_closed_link_awaits_no_response() {
        let mut surroundings = Surroundings::new(2);
        let own = Subscribers::default();
        let cx = &mut surroundings.context();
        let mut link = Link::new(id("n2"), 0, None, RemovedLink::default(), &own, cx.now.instant);
        link.send(1, &own, cx);
        let Sending::InFlight { call, .. } = link.sending else { panic!("no batch is sent") };
        assert!(cx.unanswered(call).is_some());
        link.close(cx);
        assert_eq!(cx.unanswered(call), None);
    }

    #[test]
    fn a_restarted_peer_gets_the_messages_that_were_not_sent_to_its_former_process() {
        let mut surroundings = Surroundings::new(2);
        let mut own = Subscribers::default();
        let [old, new] = ["old", "new"].map(|it| {
            Arc::new(Message { is_sharded: false, channel: "news".into(), payload: it.into() })
        });
        let ack = |process, next| {
            Some(PeerResponse::Relayed(RelayAck { process, next, filtered_age: None }))
        };
        let cx = &mut surroundings.context();
        let mut link = Link::new(id("n2"), 0, None, RemovedLink::default(), &own, cx.now.instant);
        link.send(1, &own, cx);
        link.responded(ack(2, Some(1)), &mut own, cx);
        link.offer(&old, cx.now.instant);
        link.send(1, &own, cx);
        link.disconnected();
        link.responded(None, &mut own, cx);

        surroundings.pass(100 * MS);
        let cx = &mut surroundings.context();
        link.offer(&new, cx.now.instant);
        link.send(1, &own, cx);
        link.responded(ack(3, None), &mut own, cx);
        let batch = link.outbound.batch(1, cx.now.instant);
        assert_eq!(batch.events, [RelayEvent::Listed, RelayEvent::Message(new)]);
        assert_eq!(batch.dropped_age, Some(100 * MS));
    }
}
