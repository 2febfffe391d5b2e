//! Requests on the [fast path](crate::fast): their beginning, their usual answers, and all others, with which the coordinator
//! takes them over.

use std::time::Duration;

use quorate_membership::PeerState;
use quorate_quorum::{GetReceipt, PutReceipt, Round};
use quorate_record::{NodeId, Record};

use super::Node;
use crate::{
    Action, ClientReply, ClientRequest, Level, Message, Now, Operation, PutOutcome, Request,
    Response, StoreReply, StoreRequest, WriteDetails,
    conditional::{Asked, record_of},
    context::Environment,
    coordinator::{TakenRead, TakenWrite},
    fast::{
        Compared, FastRead, FastRequest, FastWrite, MAX_OWN_DELAY, MAX_OWNERS, call_id, is_fast,
        place_of,
    },
    message::value_bytes,
    replica,
    routing::{Origin, StoreWaiter, Waiter},
};

/// Beginning requests.
impl Node {
    /// Has the coordinator run all requests from their beginning, for comparisons. To be called before any event.
    pub fn disable_fast_path(&mut self) {
        self.fast.turn_off();
    }

    /// How many requests were answered without the coordinator.
    #[must_use]
    pub fn answered_on_fast_path(&self) -> u64 {
        self.fast.answered()
    }

    /// Begins a request that was admitted. Returns whether it is on the fast path.
    pub(super) fn begin(&mut self, request: u64, asked: Asked, now: Now) -> bool {
        if !self.may_be_fast(&asked) {
            self.coordinate(now, |it, cx| it.start(request, asked, cx));
            return false;
        }
        let Asked { body, details, is_whole } = asked;
        let refused = match body.operation {
            Operation::Get => self.begin_read((request, is_whole), body, now),
            Operation::Put(_) | Operation::Delete => {
                self.begin_write(request, body, details.as_deref(), now)
            }
        };
        let is_fast = refused.is_none();
        if let Some(body) = refused {
            let asked = Asked { body, details, is_whole };
            self.coordinate(now, |it, cx| it.start(request, asked, cx));
        }
        is_fast
    }

    /// Whether nothing is special about a request, this node and the cluster.
    fn may_be_fast(&self, asked: &Asked) -> bool {
        let Environment { epoch, level, ring, routing, .. } = &self.environment;
        self.fast.has_room()
            && asked.details.as_ref().is_none_or(|it| it.is_type_only() && *level >= Level::EXPIRY)
            && !asked.atomic
            && !asked.wait_for_owners
            && asked.quorum.n() == ring.owners()
            && ring.owners() <= MAX_OWNERS
            && epoch.is_member
            && epoch.change.is_none()
            && self.incarnations.is_voting()
            && !routing.has_disputes()
    }

    /// Begins a read of what this node owns; returns any other.
    fn begin_read(
        &mut self,
        (request, is_whole): (u64, bool),
        body: ClientRequest,
        now: Now,
    ) -> Option<ClientRequest> {
        let hedge_after = self.coordinator.hedge_after(body.timeout);
        let due = self.fast.read_due(now.instant + hedge_after);
        let Environment { id, ring, peers, routing, counters, .. } = &mut self.environment;
        let token = quorate_ring::token(body.key.as_bytes());
        let (mut is_owner, mut nearest) = (false, None);
        for &owner in ring.owners_of(token) {
            if owner == *id {
                is_owner = true;
            } else if let Some(distance) = peers.prompt_rtt(owner)
                && nearest.is_none_or(|(least, _)| distance < least)
            {
                nearest = Some((distance, owner));
            }
        }
        let nearest = match body.quorum.r() {
            1 => None,
            2 if nearest.is_some() => nearest.map(|(_, node)| node),
            _ => return Some(body),
        };
        // A read with less time than those before it is rare.
        if !is_owner || due > now.instant + body.timeout {
            return Some(body);
        }
        counters.reads += 1;
        let ClientRequest { key, quorum, timeout, .. } = body;
        let read = FastRead {
            request,
            is_whole,
            key: key.clone(),
            quorum,
            timeout,
            began: now.instant,
            hedge_after,
            nearest,
            compared: None,
        };
        let id = self.fast.insert(FastRequest::Read(read));
        self.fast.expect_read(id, due);
        routing.act(Action::Store { id, request: StoreRequest::Get { key, known: None } });
        None
    }

    /// Begins a write to owners that are up, this node among them; returns any other.
    fn begin_write(
        &mut self,
        request: u64,
        body: ClientRequest,
        details: Option<&WriteDetails>,
        now: Now,
    ) -> Option<ClientRequest> {
        let bytes = match &body.operation {
            Operation::Put(value) => value.len(),
            _ => 0,
        };
        let Environment { id, ring, peers, clock, routing, .. } = &mut self.environment;
        let token = quorate_ring::token(body.key.as_bytes());
        let mut own_place = None;
        for (place, &owner) in ring.owners_of(token).enumerate() {
            if owner == *id {
                own_place = Some(place);
            } else if peers.state(owner) != Some(PeerState::Up) || !routing.has_room(owner, bytes) {
                return Some(body);
            }
        }
        let Some(own_place) = own_place else { return Some(body) };
        let Some(version) = clock.issue_accepted(now, routing) else { return Some(body) };
        let cx = context!(self, now);
        let status = self.incarnations.replica_status(&body.key, version.timestamp, cx);
        let (floor, horizon) = replica::limits(status, cx);

        let ClientRequest { key, operation, quorum, timeout, .. } = body;
        let record = record_of(operation, version, details);
        let bytes = value_bytes(&record); // with its type, as the end of a call counts it
        let write = FastWrite {
            request,
            key: key.clone(),
            token,
            record: record.clone(),
            quorum,
            timeout,
            began: now.instant,
            held: 0,
            is_answered: false,
        };
        let slot = self.fast.insert(FastRequest::Write(write));
        let Environment { id, ring, routing, counters, .. } = &mut self.environment;
        counters.writes += 1;
        for (place, &to) in ring.owners_of(token).enumerate() {
            if to != *id {
                routing.begin_fast_call(to, bytes);
                let (key, record) = (key.clone(), record.clone());
                let body = Request::Put { key, record, hint_for: None };
                let (id, time_left) = (call_id(slot, place), 2 * timeout);
                routing.act(Action::Send { to, message: Message::Request { id, time_left, body } });
            }
        }
        let id = call_id(slot, own_place);
        routing.note_change(id, &key);
        let request = StoreRequest::Apply { key, record, floor, horizon };
        routing.act(Action::Store { id, request });
        // A client with less time than the others is rare.
        if !self.fast.expect_write(slot, timeout / 2, now.instant) {
            self.hand_over(slot, now);
        }
        None
    }
}

/// Answers.
impl Node {
    /// This node's store has answered. Returns what the coordinator has to deal with.
    pub(super) fn fast_stored(
        &mut self,
        id: u64,
        reply: StoreReply,
        now: Now,
    ) -> Option<StoreReply> {
        let Some(request) = self.fast.get(id) else { return Some(reply) };
        let is_usual = match (request, &reply) {
            (FastRequest::Read(_), StoreReply::Read(Response::Found(Some(own)))) => {
                own.is_plain_value()
            }
            (FastRequest::Write(_), StoreReply::Applied(PutOutcome::Stored)) => true,
            _ => false,
        };
        match reply {
            _ if !is_usual => {
                self.hand_over(id, now);
                return Some(reply);
            }
            StoreReply::Read(Response::Found(Some(own))) => self.own_found(id, own, now),
            _ => self.held(id, now),
        }
        None
    }

    /// A peer has answered. Returns what the coordinator has to deal with.
    pub(super) fn fast_answered(
        &mut self,
        from: NodeId,
        id: u64,
        fence: u32,
        response: Response,
        now: Now,
    ) -> Option<Response> {
        let Some(request) = self.fast.get(id) else { return Some(response) };
        let (is_usual, sent, bytes) = match request {
            FastRequest::Read(read) => {
                let compared = read.compared.as_ref().filter(|_| read.nearest == Some(from));
                let Some(Compared { own, asked }) = compared else { return Some(response) };
                let is_same =
                    matches!(&response, Response::Version(it) if *it == Some(own.version));
                (is_same, *asked, 0)
            }
            FastRequest::Write(write) => {
                let place = place_of(id);
                let owner = self.environment.ring.owners_of(write.token).nth(place);
                if owner != Some(&from) || write.is_held(place) {
                    return Some(response);
                }
                let holds = match &response {
                    Response::Put(PutOutcome::Stored) => true,
                    Response::Put(PutOutcome::Superseded(_)) => write.is_answered,
                    _ => false,
                };
                (holds, write.began, value_bytes(&write.record))
            }
        };
        if !is_usual || !self.incarnations.counts(from, fence) {
            self.hand_over(id, now);
            return Some(response);
        }
        self.environment.routing.end_fast_call(from, bytes, sent, now.instant);
        match response {
            Response::Version(_) => {
                self.coordinator.compared(now.instant.saturating_duration_since(sent));
                self.answer_read(id, now);
            }
            _ => self.held(id, now),
        }
        None
    }

    /// This node holds a value, so the nearest replica is asked whether it holds the same.
    fn own_found(&mut self, id: u64, own: Record, now: Now) {
        let Some(FastRequest::Read(read)) = self.fast.get(id) else { return };
        let (deadline, nearest) = (read.began + read.timeout, read.nearest);
        let (key, known) = (read.key.clone(), Some(own.stamp()));
        let time_left = deadline.saturating_duration_since(now.instant);
        let routing = &mut self.environment.routing;
        let Some(to) = nearest else {
            self.coordinator.count_read();
            read.compared = Some(Compared { own, asked: now.instant });
            return self.answer_read(id, now);
        };
        if !routing.try_fast_call(to) {
            return self.hand_over(id, now);
        }
        self.coordinator.count_read();
        read.compared = Some(Compared { own, asked: now.instant });
        let body = Request::Get { key, from_hints: false, known };
        let message = Message::Request { id: call_id(id, 1), time_left, body };
        routing.act(Action::Send { to, message });
    }

    /// Enough replicas hold the same value.
    fn answer_read(&mut self, id: u64, now: Now) {
        let Some(FastRequest::Read(read)) = self.fast.remove(id) else { return };
        let FastRead { request, is_whole, quorum, began, nearest, compared, .. } = read;
        let own = compared.map(|compared| compared.own);
        let Environment { id, clock, .. } = &mut self.environment;
        if let Some(own) = &own
            && own.version.timestamp > clock.greatest_version().timestamp
        {
            // Later versions of this node exceed it. One that is too far ahead changes nothing.
            let _ = clock.observe(own.version.timestamp, now);
        }
        let receipt = GetReceipt {
            found: if is_whole { own } else { own.map(Record::as_written) },
            r: quorum.r(),
            n: quorum.n(),
            from: std::iter::once(*id).chain(nearest).collect(),
            repaired: Vec::new(),
            sloppy: false,
        };
        let took = now.instant.saturating_duration_since(began);
        self.answer(request, ClientReply::Read(Ok(receipt)), took);
    }

    /// One more owner holds a write.
    fn held(&mut self, id: u64, now: Now) {
        let Some(FastRequest::Write(write)) = self.fast.get(id) else { return };
        write.held |= 1 << place_of(id);
        let (held, quorum) = (write.held.count_ones() as usize, write.quorum);
        if !write.is_answered && held >= quorum.w() {
            write.is_answered = true;
            let owners = self.environment.ring.owners_of(write.token).copied().enumerate();
            let mut receipt = PutReceipt {
                version: write.record.version,
                w: quorum.w(),
                n: quorum.n(),
                acks: Vec::with_capacity(held),
                hinted: Vec::new(),
                sloppy: false,
                lacking: Vec::new(),
                round: Round::First,
            };
            for (place, owner) in owners {
                let list =
                    if write.is_held(place) { &mut receipt.acks } else { &mut receipt.lacking };
                list.push(owner);
            }
            let took = now.instant.saturating_duration_since(write.began);
            let request = write.request;
            self.answer(request, ClientReply::Written(Ok(receipt)), took);
        }
        if held == quorum.n() {
            self.fast.remove(id);
        }
    }

    fn answer(&mut self, request: u64, reply: ClientReply, took: Duration) {
        self.fast.count_answer();
        self.admission.succeeded(took);
        self.admission.left();
        self.environment.routing.act(Action::Reply { request, reply: Box::new(reply) });
    }
}

/// Events that concern requests alone.
impl Node {
    /// The store has answered. Returns whether that was a replica's part in a client's request and nothing else.
    pub(super) fn stored(&mut self, id: u64, reply: StoreReply, now: Now) -> bool {
        let reply = if is_fast(id) { self.fast_stored(id, reply, now) } else { Some(reply) };
        let Some(reply) = reply else { return true };
        let Some(waiter) = self.environment.routing.end_store(id) else { return false };
        let is_of_request = matches!(
            waiter,
            StoreWaiter::Put { origin: Origin::Peer { .. }, .. }
                | StoreWaiter::Get { origin: Origin::Peer { .. }, .. }
                | StoreWaiter::Version { origin: Origin::Peer { .. }, .. }
        );
        let is_refused = matches!(reply, StoreReply::Read(Response::Refused(_)));
        self.store_answered(waiter, reply, now);
        is_of_request && !is_refused
    }

    /// Lets run what an event of a request may have caused. Everything else a part does when it is due, or after an event of
    /// its own.
    pub(super) fn settle_request(&mut self, now: Now) {
        let Environment { peers, routing, epoch, .. } = &self.environment;
        let is_quiet = !routing.has_internal() && !peers.has_action() && epoch.change.is_none();
        if self.admission.queued() > 0 || !is_quiet {
            self.settle(now);
        }
    }
}

/// Handing over.
impl Node {
    /// The coordinator takes over the requests that have waited for as long as they may here.
    pub(super) fn hand_over_late(&mut self, now: Now) {
        while let Some((due, id)) = self.fast.poll_due(now.instant) {
            let is_delayed = now.instant > due + MAX_OWN_DELAY;
            if !self.waits_on(id, is_delayed, now) {
                self.hand_over(id, now);
            }
        }
    }

    /// Has a late read wait on that could not hedge now. The coordinator would wait as well. If this node `is_delayed` itself, the
    /// answer may have come already, and a hedge would only add to its work.
    fn waits_on(&mut self, id: u64, is_delayed: bool, now: Now) -> bool {
        let Some(FastRequest::Read(read)) = self.fast.get(id) else { return false };
        let (Some(peer), Some(Compared { asked, .. })) = (read.nearest, &read.compared) else {
            return false;
        };
        let (until, asked) = (read.began + read.timeout / 2, *asked);
        let waits_on = (is_delayed || !self.coordinator.may_hedge())
            && self.fast.look_again(id, until, now.instant);
        if waits_on && !is_delayed {
            self.environment.peers.overdue(peer, asked);
        }
        waits_on
    }

    /// The coordinator takes over all requests, since something has changed that it knows how to deal with.
    pub(super) fn hand_over_all(&mut self, now: Now) {
        for id in self.fast.ids() {
            self.hand_over(id, now);
        }
    }

    /// The coordinator takes over the request of which this is the slot or a call. Answers that come later are its own.
    pub(super) fn hand_over(&mut self, id: u64, now: Now) {
        match self.fast.remove(id) {
            Some(FastRequest::Read(read)) => self.hand_over_read(id, read, now),
            Some(FastRequest::Write(write)) => self.hand_over_write(id, write, now),
            None => {}
        }
    }

    fn hand_over_read(&mut self, slot: u64, read: FastRead, now: Now) {
        let FastRead {
            request,
            is_whole,
            key,
            quorum,
            timeout,
            began,
            hedge_after,
            nearest,
            compared,
        } = read;
        let (Some(to), Some(Compared { own, asked })) = (nearest, compared) else {
            // Nothing was asked of others.
            let deadline = began + timeout;
            return self.coordinate(now, |it, cx| {
                it.begin_read((request, is_whole), key, (quorum, false), timeout, deadline, cx);
            });
        };
        let routing = &mut self.environment.routing;
        let (id, call) = (routing.fresh_id(), call_id(slot, 1));
        routing.adopt_call(call, to, Waiter::Read { id }, 0, asked);
        let taken = TakenRead {
            request,
            is_whole,
            key,
            quorum,
            timeout,
            began,
            own,
            asked,
            hedge_after,
            to,
            call,
        };
        self.coordinate(now, |it, cx| it.take_over_read(id, taken, cx));
    }

    fn hand_over_write(&mut self, slot: u64, write: FastWrite, now: Now) {
        let Environment { id: own, ring, routing, .. } = &mut self.environment;
        let id = routing.fresh_id();
        let waiter = Waiter::Write { id, round: Round::First };
        let (bytes, began) = (value_bytes(&write.record), write.began);
        let mut owners = Vec::with_capacity(ring.owners());
        for (place, &owner) in ring.owners_of(write.token).enumerate() {
            let call = call_id(slot, place);
            if write.is_held(place) {
                owners.push((owner, None));
            } else if owner == *own {
                // What this node asks of its store is the answer to a call to itself.
                let (stored, call) = (call, routing.fresh_id());
                let origin = Origin::Own { call };
                routing.adopt_store(stored, StoreWaiter::Put { origin, votes: true });
                routing.adopt_call(call, owner, waiter, 0, began);
                owners.push((owner, Some(call)));
            } else {
                routing.adopt_call(call, owner, waiter, bytes, began);
                owners.push((owner, Some(call)));
            }
        }
        let FastWrite { request, key, record, quorum, timeout, is_answered, .. } = write;
        let taken =
            TakenWrite { request, key, record, quorum, timeout, began, owners, is_answered };
        self.coordinate(now, |it, cx| it.take_over_write(id, taken, cx));
    }
}
