//! Runs requests on the [fast path](crate::request::fast), and hands them over to the coordinator when something unexpected happens.

mod hand_over;
mod reads;
mod remote;
mod steps;

use std::{
    iter,
    time::{Duration, Instant},
};

use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_quorum::{PutReceipt, Quorum, Round};
use quorate_record::{Key, NodeId, Record, Timestamp, Version};

use super::Node;
use crate::{
    Capacity, Level, Now, Output, PeerRequest, PeerResponse, PutOutcome, Reply, StoreOp,
    StoreResult, WriteReply,
    api::peer::value_bytes,
    context::Environment,
    replica,
    request::{
        Action, KeyRequest,
        coordinator::resolve_ttl,
        direct::max_wait_for_node,
        fallback,
        fast::{
            Compared, FastQuery, FastRequest, FastWrite, MAX_DISTANCE, MAX_OWNERS, call_id,
            place_of,
        },
        header::ClientOperation,
        read_batch::{Purpose, ReadTerms},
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
        let declined = match (is_read, body.mode.is_atomic()) {
            _ if !qualifies => Some(body),
            (true, _) => {
                let KeyRequest { key, quorum, mode, timeout, .. } = body;
                let terms = ReadTerms {
                    quorum,
                    mode,
                    purpose: Purpose::Clients,
                    began: now.instant,
                    timeout,
                };
                return self.begin_reads(iter::once((request, key)), terms, now);
            }
            (false, false) => self.begin_write(request, body, None, now.instant, now),
            // Rounds would reject its version, so it joins them.
            _ if self.coordinator.is_contended(&body.key, &*context!(self, now)) => Some(body),
            _ if self.writable_token(&body).is_none() => Some(body),
            _ if fallback::lacks_time(&body, &*context!(self, now)) => Some(body),
            _ => self.begin_query(request, body, now),
        };
        if let Some(body) = declined {
            self.coordinate(now, |it, cx| it.start(request, body, cx));
        }
    }

    /// Whether the request, this node and the cluster qualify for the fast path.
    fn may_be_fast(&self, body: &KeyRequest) -> bool {
        body.is_plain()
            && (body.extras.is_none() || self.environment.level >= Level::EXPIRY)
            && !body.wait_for_owners
            && self.allows_fast_path(body.quorum)
    }

    /// Whether the state of this node and of the cluster allows the fast path for this quorum.
    fn allows_fast_path(&self, quorum: Quorum) -> bool {
        let Environment { epoch, ring, routing, peers, .. } = &self.environment;
        self.fast.is_on()
            && !quorum.is_local()
            && quorum.n() == ring.owners()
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

    /// Starts the first phase of an atomic write. Returns the request if it does not qualify.
    fn begin_query(&mut self, request: u64, write: KeyRequest, now: Now) -> Option<KeyRequest> {
        let hedge_after = self.coordinator.hedge().hedge_after(write.timeout);
        let due = self.fast.read_due(now.instant + hedge_after);
        // Deadlines must stay sorted, which excludes the rare write with a shorter timeout than the requests before it.
        if due > now.instant + write.timeout {
            return Some(write);
        }
        let nearest = match (nearest_owners(&write.key, &self.environment), write.quorum.w()) {
            ((true, _), 1) => None,
            ((true, [Some(nearest), _]), 2) => Some(nearest),
            ((false, [Some(nearest), Some(second)]), 2) => {
                return self.begin_remote_query(request, write, [nearest, second], due, now);
            }
            _ => return Some(write),
        };
        let op = StoreOp::Version { key: write.key.clone() };
        let query = FastQuery { request, write, began: now.instant, nearest, compared: None };
        let id = self.fast.insert(FastRequest::Query(query));
        self.fast.expect_read(id, due);
        self.environment.routing.output(Output::Store { id, op });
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
            Some(timestamp) => Some(Version { timestamp, writer: clock.writer() }.to_atomic()),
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
            acked: 0,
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
        match (request, reply) {
            (FastRequest::Reads(_), StoreResult::Read(found)) => self.batch_stored(id, found, now),
            (FastRequest::Query(_), StoreResult::Read(PeerResponse::Found(own))) => {
                self.own_version_found(id, own.map(|record| record.version), now);
            }
            (FastRequest::Query(_), StoreResult::Read(PeerResponse::Version(own))) => {
                self.own_version_found(id, own, now);
            }
            (FastRequest::Write(_), StoreResult::Written(PutOutcome::Stored)) => self.held(id, now),
            (_, reply) => {
                self.hand_over(id, now);
                return Some(reply);
            }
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
            FastRequest::Reads(_) => return self.batch_responded(from, id, fence, response, now),
            FastRequest::Remote(_) => {
                self.remote_responded(from, id, fence, &response, now);
                return None;
            }
            FastRequest::Query(query) => {
                let compared = query.compared.as_ref().filter(|_| query.nearest == Some(from));
                let Some(Compared { asked, .. }) = compared else { return Some(response) };
                (matches!(response, PeerResponse::Version(_) | PeerResponse::Found(_)), *asked, 0)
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
        self.end_query(id, theirs, now);
        None
    }

    /// Asks the nearest replica for its version, and announces that of the write.
    fn own_version_found(&mut self, id: u64, own: Option<Version>, now: Now) {
        let Some(FastRequest::Query(query)) = self.fast.get(id) else { return };
        let (key, nearest) = (query.write.key.clone(), query.nearest);
        let Environment { clock, routing, recent_rounds, stores_results, .. } =
            &mut self.environment;
        let (body, announced) = if *stores_results {
            let Some(Version { timestamp, .. }) = clock.issue_accepted(now, routing) else {
                return self.hand_over(id, now);
            };
            recent_rounds.note_write(&key, timestamp);
            (PeerRequest::Announce { key, timestamp }, Some(timestamp))
        } else {
            (PeerRequest::Version { key }, None)
        };
        if nearest.is_some_and(|to| !routing.try_fast_call(to)) {
            return self.hand_over(id, now);
        }
        self.coordinator.hedge().earn();
        query.compared = Some(Compared { own, asked: now.instant, announced });
        let Some(to) = nearest else { return self.end_query(id, None, now) };
        let time_left = (query.began + query.write.timeout).saturating_duration_since(now.instant);
        routing.send(to, call_id(id, 1), time_left, body);
    }

    /// Continues an atomic write. `theirs` is the version that the nearest replica has reported.
    fn end_query(&mut self, id: u64, theirs: Option<Version>, now: Now) {
        let Some(FastRequest::Query(query)) = self.fast.remove(id) else { return };
        let FastQuery { request, write, began, compared, .. } = query;
        let (own, announced) = compared.map_or((None, None), |it| (it.own, it.announced));
        let seen = own.max(theirs).map(|version| version.timestamp);
        let is_newest = self.observe_newest(seen, announced, now);
        self.continue_write(request, write, is_newest, announced, began, now);
    }

    /// Keeps later versions of this node above the newest that the replicas have, unless that is too far ahead. Returns whether the
    /// announced version, or else the next one, exceeds it.
    fn observe_newest(
        &mut self,
        seen: Option<Timestamp>,
        announced: Option<Timestamp>,
        now: Now,
    ) -> bool {
        let clock = &mut self.environment.clock;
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

    /// Counts an owner's ack, and replies once there are W.
    fn held(&mut self, id: u64, now: Now) {
        let Some(FastRequest::Write(write)) = self.fast.get(id) else { return };
        let (held, sent, quorum) =
            (write.note_stored(place_of(id)), write.sent, write.header.quorum);
        let mut needed = quorum.w();
        planted!(FastWriteAckedEarly, needed -= 1);
        let majority = Quorum::majority(quorum.n());
        if quorum.w() < majority
            && (needed..majority).contains(&held)
            && self.environment.has_pending_writes()
        {
            // A nearby owner usually responds sooner than a pending write would be synced.
            let is_near = self.environment.distances.to_majority(self.environment.id).is_zero();
            return match is_near && sent >= majority {
                true if held == needed => self.fast.expect_majority(id, now.instant),
                true => {}
                false => self.hand_over(id, now),
            };
        }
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
                    if write.is_acked(place) { &mut receipt.acks } else { &mut receipt.lacking };
                list.push(owner);
            }
            let took = now.instant.saturating_duration_since(write.header.began);
            let took = self.environment.distances.delay(
                took,
                1 + u32::from(write.header.mode.is_atomic()),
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

/// Whether this node owns a key, and the two nearest other owners that respond promptly and are not [far](MAX_DISTANCE).
fn nearest_owners(key: &Key, environment: &Environment) -> (bool, [Option<NodeId>; 2]) {
    let Environment { id, ring, peers, distances, .. } = environment;
    let (mut is_owner, mut nearest, mut second) = (false, None, None);
    for owner in ring.owners_of_key(key.as_bytes()) {
        if owner == id {
            is_owner = true;
        } else if let Some(distance) = peers.prompt_rtt(*owner) {
            if nearest.is_none_or(|(least, _)| distance < least) {
                second = nearest.replace((distance, owner));
            } else if second.is_none_or(|(least, _)| distance < least) {
                second = Some((distance, owner));
            }
        }
    }
    let if_near = |found: Option<(_, &NodeId)>| {
        found.map(|(_, owner)| *owner).filter(|owner| distances.to(*owner) < MAX_DISTANCE)
    };
    (is_owner, [if_near(nearest), if_near(second)])
}

/// Whether a read can return this record as it is. An expired value must be deleted, a sibling set must be merged, and a client
/// must wait for a lock. The implicit tombstone of a purge horizon, which a replica may have stored, is hidden from clients.
fn is_final(own: &Record, terms: &ReadTerms, environment: &Environment, now: Now) -> bool {
    if own.expires_ms.is_none() {
        return !own.version.is_buried();
    }
    if own.is_locked() {
        return terms.is_step();
    }
    planted!(FastReadIgnoresExpiry, return !own.is_sibling_set());
    let is_alive = |ms| {
        environment.clock.unix_time(terms.quorum.r(), now).has_expired(Some(ms)) == Some(false)
    };
    !own.is_sibling_set() && own.expiry_ms().is_none_or(is_alive)
}
