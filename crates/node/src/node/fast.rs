//! Runs requests on the [fast path](crate::request::fast), and hands them over to the coordinator when something unexpected happens.

mod hand_over;
mod remote;

use std::time::{Duration, Instant};

use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_quorum::{GetReceipt, PutReceipt, Quorum, Round};
use quorate_record::{NodeId, Record, Timestamp, Version};

use super::Node;
use crate::{
    Capacity, Level, Now, Output, PeerRequest, PeerResponse, PutOutcome, ReadReply, Reply, StoreOp,
    StoreResult, WriteReply,
    api::peer::value_bytes,
    context::Environment,
    replica,
    request::{
        Action, KeyRequest,
        coordinator::resolve_ttl,
        direct::max_wait_for_node,
        fast::{
            Compared, FastRead, FastRequest, FastWrite, MAX_DISTANCE, MAX_OWNERS, call_id, place_of,
        },
        header::{ClientOperation, Header},
        record_of,
        stored_results::marked_as_write,
    },
};

/// Starting requests.
impl Node {
    /// The number of requests that got their reply on the fast path, without the coordinator.
    #[must_use]
    pub fn answered_on_fast_path(&self) -> u64 {
        self.fast.answered()
    }

    /// Starts an admitted request.
    pub(super) fn begin(&mut self, request: u64, mut body: KeyRequest, now: Now) {
        let is_read = body.action == Action::Read;
        let qualifies = self.may_be_fast(&body)
            && !self.is_fast_path_full()
            && (body.extras.is_none() || resolve_ttl(&mut body, &*context!(self, now)).is_ok());
        let declined = match (is_read, body.atomic) {
            _ if !qualifies => Some(body),
            (true, _) => self.begin_read(request, body, now),
            (false, false) => self.begin_write(request, body, None, now.instant, now),
            // Rounds would reject its version, so it joins them.
            _ if self.coordinator.is_contended(&body.key, &*context!(self, now)) => Some(body),
            _ if self.writable_token(&body).is_none() => Some(body),
            _ => self.begin_read(request, body, now),
        };
        if let Some(body) = declined {
            self.coordinate(now, |it, cx| it.start(request, body, cx));
        }
    }

    /// Whether the request, this node and the cluster qualify for the fast path.
    fn may_be_fast(&self, body: &KeyRequest) -> bool {
        let Environment { epoch, ring, routing, level, peers, .. } = &self.environment;
        self.fast.is_on()
            && body.is_plain()
            && (body.extras.is_none() || *level >= Level::EXPIRY)
            && !body.wait_for_owners
            && !body.quorum.is_local()
            && body.quorum.n() == ring.owners()
            && ring.owners() <= MAX_OWNERS
            && epoch.is_member
            && epoch.change.is_none()
            && epoch.suspended.iter().all(|it| peers.state(*it) == Some(PeerState::Down))
            && self.incarnations.is_voting()
            && !routing.has_disputes()
    }

    fn is_fast_path_full(&mut self) -> bool {
        let is_full = self.fast.len() >= self.environment.limits.fast_slots;
        if is_full {
            self.environment.times_full.add(Capacity::FastSlots);
        }
        is_full
    }

    /// Starts a read, or the first phase of an atomic write. Returns the request if it does not qualify.
    fn begin_read(&mut self, request: u64, body: KeyRequest, now: Now) -> Option<KeyRequest> {
        let hedge_after = self.coordinator.hedge().hedge_after(body.timeout);
        let due = self.fast.read_due(now.instant + hedge_after);
        let Environment { id, ring, peers, routing, counters, distances, .. } =
            &mut self.environment;
        let token = quorate_ring::token(body.key.as_bytes());
        let (mut is_owner, mut nearest, mut second) = (false, None, None);
        for &owner in ring.owners_of(token) {
            if owner == *id {
                is_owner = true;
            } else if let Some(distance) = peers.prompt_rtt(owner) {
                if nearest.is_none_or(|(least, _)| distance < least) {
                    second = nearest.replace((distance, owner));
                } else if second.is_none_or(|(least, _)| distance < least) {
                    second = Some((distance, owner));
                }
            }
        }
        let is_read = body.action == Action::Read;
        let nearest = match if is_read { body.quorum.r() } else { body.quorum.w() } {
            1 => None,
            2 if nearest.is_some_and(|(_, node)| distances.to(node) < MAX_DISTANCE) => {
                nearest.map(|(_, node)| node)
            }
            _ => return Some(body),
        };
        // Deadlines must stay sorted, which excludes the rare read with a shorter timeout than those before it.
        if due > now.instant + body.timeout {
            return Some(body);
        }
        if !is_owner {
            let Some((first, (_, second))) = nearest.zip(second) else { return Some(body) };
            return self.begin_remote_read(request, body, [first, second], due, now);
        }
        counters.reads += u64::from(is_read);
        let header = body.header(request, now.instant);
        let (key, write) =
            if is_read { (body.key, None) } else { (body.key.clone(), Some(Box::new(body))) };
        let read = FastRead { header, write, hedge_after, nearest, compared: None };
        let id = self.fast.insert(FastRequest::Read(read));
        self.fast.expect_read(id, due);
        let op = if is_read { StoreOp::Get { key, known: None } } else { StoreOp::Version { key } };
        routing.output(Output::Store { id, op });
        None
    }

    /// The token of a write's key; `None` unless all owners that are not suspended are up and have room.
    fn writable_token(&self, write: &KeyRequest) -> Option<u64> {
        let bytes = match &write.action {
            Action::Put(value) => value.len(),
            _ => 0,
        };
        let Environment { id, ring, peers, routing, epoch, .. } = &self.environment;
        let token = quorate_ring::token(write.key.as_bytes());
        let is_ready = |owner: &NodeId| {
            owner == id
                || (peers.state(*owner) == Some(PeerState::Up) && routing.has_room(*owner, bytes))
                || epoch.suspended.contains(owner)
        };
        (write.quorum.w() + epoch.suspended.len() <= ring.owners()
            && ring.owners_of(token).all(is_ready))
        .then_some(token)
    }

    /// Sends a write to all owners. Returns the request if it does not qualify.
    fn begin_write(
        &mut self,
        request: u64,
        body: KeyRequest,
        announced: Option<Timestamp>,
        began: Instant,
        now: Now,
    ) -> Option<KeyRequest> {
        let Some(token) = self.writable_token(&body) else { return Some(body) };
        let Environment { clock, routing, .. } = &mut self.environment;
        let version = match announced {
            Some(timestamp) => Some(Version { timestamp, writer: clock.writer() }),
            None => clock.issue_accepted(now, routing),
        };
        let Some(version) = version else { return Some(body) };
        self.coordinator.note_write(&body.key, version);
        let cx = context!(self, now);
        let status = self.incarnations.replica_status(&body.key, version.timestamp, cx);
        let (floor, horizon) = replica::limits(status);

        let timeout = body.timeout;
        let ClientOperation { header, operation, .. } = body.into_operation(request, began);
        let (key, record) = (header.key.clone(), record_of(operation, version));
        let record = if announced.is_some() { marked_as_write(record) } else { record };
        let bytes = value_bytes(&record); // includes the media type, as when the call ends
        let write = FastWrite {
            header,
            token,
            record: record.clone(),
            held: 0,
            sent: cx.ring.owners_of(token).filter(|it| !cx.is_suspended(**it)).count(),
            has_replied: false,
        };
        let slot = self.fast.insert(FastRequest::Write(write));
        let Environment { id, ring, routing, counters, epoch, .. } = &mut self.environment;
        counters.writes += 1;
        let mut own_call = None;
        for (place, &to) in ring.owners_of(token).enumerate() {
            if to == *id {
                own_call = Some(call_id(slot, place));
            } else if !epoch.suspended.contains(&to) {
                routing.begin_fast_call(to, bytes);
                let (key, record) = (key.clone(), record.clone());
                let body = PeerRequest::Put { key, record, hint_for: None };
                routing.send(to, call_id(slot, place), 2 * timeout, body);
            }
        }
        if let Some(id) = own_call {
            routing.note_change(id, &key);
            routing
                .output(Output::Store { id, op: StoreOp::Write { key, record, floor, horizon } });
        }
        // Deadlines must stay sorted, which excludes the rare write with a shorter timeout than those before it.
        // After a slow first phase, the usual deadline would be too late.
        if now.instant > began + timeout / 4
            || !self.fast.expect_write(slot, max_wait_for_node(timeout), now.instant)
        {
            self.hand_over(slot, now);
        }
        None
    }
}

/// Responses.
impl Node {
    /// Handles a result of the local store. Returns it if the coordinator must handle it instead.
    pub(super) fn fast_stored(
        &mut self,
        id: u64,
        reply: StoreResult,
        now: Now,
    ) -> Option<StoreResult> {
        let Some(request) = self.fast.get(id) else { return Some(reply) };
        let is_expected = match (request, &reply) {
            (FastRequest::Read(read), StoreResult::Read(PeerResponse::Found(own))) => {
                read.write.is_some()
                    || is_final(own.as_ref(), read.header.quorum, &self.environment, now)
            }
            (FastRequest::Read(read), StoreResult::Read(PeerResponse::Version(_))) => {
                read.write.is_some()
            }
            (FastRequest::Write(_), StoreResult::Written(PutOutcome::Stored)) => true,
            _ => false,
        };
        match reply {
            _ if !is_expected => {
                self.hand_over(id, now);
                return Some(reply);
            }
            StoreResult::Read(PeerResponse::Found(own)) => self.own_found(id, own, now),
            // A write needs only the version of the record.
            StoreResult::Read(PeerResponse::Version(own)) => {
                self.own_found(id, own.map(Record::tombstone), now);
            }
            _ => self.held(id, now),
        }
        None
    }

    /// Handles a peer's response. Returns it if the coordinator must handle it instead.
    pub(super) fn fast_responded(
        &mut self,
        from: NodeId,
        id: u64,
        fence: u32,
        mut response: PeerResponse,
        now: Now,
    ) -> Option<PeerResponse> {
        let Some(request) = self.fast.get(id) else { return Some(response) };
        let (is_expected, sent, bytes) = match request {
            FastRequest::Remote(_) => {
                self.remote_responded(from, id, fence, response, now);
                return None;
            }
            FastRequest::Read(read) => {
                let compared = read.compared.as_ref().filter(|_| read.nearest == Some(from));
                let Some(Compared { own, asked, .. }) = compared else { return Some(response) };
                planted!(
                    FastReadIgnoresPeer,
                    if matches!(response, PeerResponse::Found(_)) {
                        response = PeerResponse::Version(own.as_ref().map(|own| own.version));
                    }
                );
                let is_expected = match (&response, own) {
                    (PeerResponse::Version(_) | PeerResponse::Found(_), _)
                        if read.write.is_some() =>
                    {
                        true
                    }
                    (PeerResponse::Version(theirs), _) => {
                        *theirs == own.as_ref().map(|own| own.version)
                            && is_final(own.as_ref(), read.header.quorum, &self.environment, now)
                    }
                    (PeerResponse::Found(theirs), None) => {
                        theirs.as_ref().is_none_or(|it| it.version.is_buried())
                    }
                    _ => false,
                };
                (is_expected, *asked, 0)
            }
            FastRequest::Write(write) => {
                let place = place_of(id);
                let owner = self.environment.ring.owners_of(write.token).nth(place);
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
        if !is_expected || !self.incarnations.counts(from, fence) {
            self.hand_over(id, now);
            return Some(response);
        }
        self.environment.routing.end_fast_call(from, bytes, sent, now.instant);
        let theirs = match response {
            PeerResponse::Version(version) => version,
            PeerResponse::Found(record) => record.map(|record| record.version),
            _ => {
                self.held(id, now);
                return None;
            }
        };
        self.coordinator.hedge().answered(sent, now.instant);
        self.end_read(id, theirs, now);
        None
    }

    /// Asks the nearest replica whether it holds the same value as this node, or for its version if the request is a write.
    fn own_found(&mut self, id: u64, own: Option<Record>, now: Now) {
        let Some(FastRequest::Read(read)) = self.fast.get(id) else { return };
        let (deadline, nearest) = (read.header.deadline, read.nearest);
        let key = read.header.key.clone();
        let Environment { clock, routing, recent_rounds, stores_results, .. } =
            &mut self.environment;
        let mut announced = None;
        let body = match read.write {
            Some(_) if *stores_results => {
                let Some(Version { timestamp, .. }) = clock.issue_accepted(now, routing) else {
                    return self.hand_over(id, now);
                };
                recent_rounds.note_write(&key, timestamp);
                announced = Some(timestamp);
                PeerRequest::Announce { key, timestamp }
            }
            Some(_) => PeerRequest::Version { key },
            None => {
                let mut known = own.as_ref().map(Record::stamp);
                planted!(KnownValueFetched, known = None);
                PeerRequest::Get { key, from_hints: false, known }
            }
        };
        let time_left = deadline.saturating_duration_since(now.instant);
        let Some(to) = nearest else {
            self.coordinator.hedge().earn();
            read.compared = Some(Compared { own, asked: now.instant, announced });
            return self.end_read(id, None, now);
        };
        if !routing.try_fast_call(to) {
            return self.hand_over(id, now);
        }
        self.coordinator.hedge().earn();
        read.compared = Some(Compared { own, asked: now.instant, announced });
        routing.send(to, call_id(id, 1), time_left, body);
    }

    /// Replies to a read once R replicas are known to hold the same record, or continues an atomic write. `theirs` is the version
    /// that the nearest replica has reported.
    fn end_read(&mut self, id: u64, theirs: Option<Version>, now: Now) {
        let Some(FastRequest::Read(read)) = self.fast.remove(id) else { return };
        let FastRead { header, nearest, compared, write, .. } = read;
        let Header { request, quorum, began, .. } = header;
        let (own, announced) = compared.map_or((None, None), |it| (it.own, it.announced));
        let is_newest =
            self.observe_newest(own.as_ref().map(|own| own.version).max(theirs), announced, now);
        if let Some(write) = write {
            return self.continue_write(request, *write, is_newest, announced, began, now);
        }
        let from = std::iter::once(self.environment.id).chain(nearest).collect();
        self.reply_with_record(request, own, quorum, from, began, now);
    }

    /// Keeps later versions of this node above the newest that the replicas have, unless that is too far ahead. Returns whether the
    /// announced version, or else the next one, exceeds it.
    fn observe_newest(
        &mut self,
        seen: Option<Version>,
        announced: Option<Timestamp>,
        now: Now,
    ) -> bool {
        let (clock, seen) = (&mut self.environment.clock, seen.map(|it| it.timestamp));
        let unseen = seen.filter(|seen| *seen > clock.greatest_version().timestamp);
        unseen.is_none_or(|seen| clock.observe(seen, now).is_ok())
            && (announced.is_none() || seen < announced)
    }

    /// Starts the second phase of an atomic write.
    fn continue_write(
        &mut self,
        request: u64,
        write: KeyRequest,
        is_newest: bool,
        announced: Option<Timestamp>,
        began: Instant,
        now: Now,
    ) {
        // A round may have begun during the query, and could not tell its outcome after this write.
        let is_alone = !self.coordinator.is_contended(&write.key, &*context!(self, now));
        let declined = match is_newest && is_alone && self.may_be_fast(&write) {
            true => self.begin_write(request, write, announced, began, now),
            false => Some(write),
        };
        if let Some(write) = declined {
            self.restart_write(request, write, began, now);
        }
    }

    fn reply_with_record(
        &mut self,
        request: u64,
        found: Option<Record>,
        quorum: Quorum,
        from: Vec<NodeId>,
        began: Instant,
        now: Now,
    ) {
        let took = self.environment.distances.delay(
            now.instant.saturating_duration_since(began),
            1,
            &from,
        );
        let receipt = GetReceipt {
            found,
            r: quorum.r(),
            n: quorum.n(),
            from,
            repaired: Vec::new(),
            sloppy: false,
        };
        self.reply_to_client(request, Reply::Read(ReadReply::new(receipt)), took);
    }

    /// Counts an owner's ack, and replies once there are W.
    fn held(&mut self, id: u64, now: Now) {
        let Some(FastRequest::Write(write)) = self.fast.get(id) else { return };
        write.held |= 1 << place_of(id);
        let (held, sent, quorum) =
            (write.held.count_ones() as usize, write.sent, write.header.quorum);
        let mut needed = quorum.w();
        planted!(FastWriteAckedEarly, needed -= 1);
        if !write.has_replied && held >= needed {
            write.has_replied = true;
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
            for (place, owner) in
                owners.filter(|(_, it)| !self.environment.epoch.suspended.contains(it))
            {
                let list =
                    if write.is_held(place) { &mut receipt.acks } else { &mut receipt.lacking };
                list.push(owner);
            }
            let took = now.instant.saturating_duration_since(write.header.began);
            let took = self.environment.distances.delay(
                took,
                1 + u32::from(write.header.atomic),
                &receipt.acks,
            );
            let request = write.header.request;
            let written =
                WriteReply { expires_ms: write.record.expiry_ms(), ..WriteReply::new(receipt) };
            self.reply_to_client(request, Reply::Written(written), took);
        }
        if held == sent {
            self.fast.remove(id);
        }
    }

    fn reply_to_client(&mut self, request: u64, reply: Reply, took: Duration) {
        self.fast.count_reply();
        self.admission.succeeded(took);
        self.admission.left();
        self.environment.routing.reply(request, reply);
    }
}

/// Whether a read can return this record as it is. An expired value has to be deleted, and a sibling set merged. The
/// implicit tombstone of a purge horizon, which a replica may have stored, is hidden from clients.
fn is_final(own: Option<&Record>, quorum: Quorum, environment: &Environment, now: Now) -> bool {
    let Some(own) = own else { return true };
    if own.expires_ms.is_none() {
        return !own.version.is_buried();
    }
    planted!(FastReadIgnoresExpiry, return !own.is_sibling_set());
    let is_alive =
        |ms| environment.clock.unix_time(quorum.r(), now).has_expired(Some(ms)) == Some(false);
    !own.is_sibling_set() && own.expiry_ms().is_none_or(is_alive)
}
