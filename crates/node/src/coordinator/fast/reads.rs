//! Runs [batches of reads](super::read_batch) on the fast path. A read that arrives alone is a batch of one.

use std::{iter, mem, time::Duration, vec};

use quorate_planted::planted;
use quorate_quorum::{GetReceipt, Quorum};
use quorate_record::{Key, NodeId, Record, Timestamp};

use super::{
    Event, FastContext, FastPath, MAX_DISTANCE, best_owners, nearest_owners,
    read_batch::{Part, Progress, Read, ReadBatch, ReadTerms, results_of},
    slots::{call_id, place_of},
    steps::step_result,
};
use crate::{
    Now, Output, PeerResponse, ReadReply, Reply,
    api::read_batch::{LookupResult, LookupResults},
    context::{
        Environment,
        hedge::{is_hanging, responsiveness, unresponsive_for},
        waiters::{DirectCall, Waiter},
    },
    direct::{HandedOverRead, max_wait_for_node},
    timing::{MAX_BUSY_TIME, PATIENCE_DIVISOR},
};

/// The results of a call that its batch has not processed yet.
#[derive(Debug)]
pub(super) struct CallResults {
    call: u64,
    from: NodeId,
    terms: ReadTerms,
    parts: vec::IntoIter<Part>,
    results: vec::IntoIter<LookupResult>,
    horizon: Timestamp,
    /// The ids and the records of the steps whose replicas agree. They end together.
    steps: Vec<(u64, Option<Record>)>,
}

/// Starting reads.
impl FastPath {
    /// Starts admitted reads, on the fast path if their replicas qualify.
    pub(crate) fn begin_reads(
        &mut self,
        reads: impl ExactSizeIterator<Item = (u64, Key)>,
        terms: ReadTerms,
        cx: &mut FastContext<'_>,
    ) {
        let count = reads.len();
        let declined = self.begin_batch(reads, terms, cx);
        cx.environment.counters.reads += (count - declined.len()) as u64;
        for (request, key) in declined {
            self.events.push(Event::Start { request, body: terms.request(key) });
        }
    }

    /// Returns the reads that do not qualify.
    pub(super) fn begin_batch(
        &mut self,
        reads: impl ExactSizeIterator<Item = (u64, Key)>,
        terms: ReadTerms,
        cx: &mut FastContext<'_>,
    ) -> Vec<(u64, Key)> {
        let time_left = terms.time_left(cx.now.instant);
        let hedge_after = cx.environment.hedge.hedge_after(time_left);
        let due = self.slots.read_due(cx.now.instant + hedge_after);
        // Deadlines must stay sorted, which excludes the rare read with a shorter timeout than those before it.
        if due > cx.now.instant + time_left {
            return reads.collect();
        }
        let mut batch = ReadBatch::new(terms, hedge_after, reads.len());
        let mut declined = Vec::new();
        let is_shared = reads.len() > 1;
        let environment = &*cx.environment;
        let now = cx.now.instant;
        let choose = |owners| choose_replicas(owners, terms.quorum.r(), environment.id);
        let rank = |owner| responsiveness(&environment.peers, owner, now);
        for (request, key) in reads {
            let token = quorate_ring::token(key.as_bytes());
            let mut replicas = choose(nearest_owners(token, environment));
            // Under overload no peer is prompt, and the coordinator would ask the same ones key by key.
            if replicas.is_none() && is_shared {
                replicas = choose(best_owners(token, environment, rank));
            }
            match replicas {
                Some((source, witness)) => batch.push(request, key, source, witness),
                None => declined.push((request, key)),
            }
        }
        if batch.open() > 0 {
            if !batch.ask_store(cx.environment.id) {
                batch.ask_peers();
            }
            let id = self.slots.insert_batch(batch);
            self.slots.expect_read(id, due);
            cx.environment.hedge.earn();
            self.send_lookups(id, cx);
        }
        declined
    }

    /// Sends the calls that a batch has prepared, and frees its slot if all of its reads have ended.
    fn send_lookups(&mut self, id: u64, cx: &mut FastContext<'_>) {
        while let Some(batch) = self.slots.batch(id) {
            let Some((call, to)) = batch.next_call(cx.now.instant) else { break };
            let Environment { id: own, routing, .. } = &mut *cx.environment;
            if to == *own {
                routing.output(Output::Store { id: call_id(id, call), op: batch.store_op(call) });
            } else if batch.needs(call) && routing.try_fast_call(to) {
                let time_left = batch.terms.time_left(cx.now.instant);
                routing.send(to, call_id(id, call), time_left, batch.request(call));
            } else {
                return self.take_results(call_id(id, call), to, None, cx);
            }
        }
        if self.slots.batch(id).is_some_and(|batch| batch.open() == 0) {
            self.hand_over(id, cx);
        }
    }
}

/// Responses.
impl FastPath {
    /// Handles a peer's response. Returns it if the coordinator must handle it instead.
    pub(super) fn batch_responded(
        &mut self,
        from: NodeId,
        id: u64,
        fence: u32,
        mut response: PeerResponse,
        cx: &mut FastContext<'_>,
    ) -> Option<PeerResponse> {
        let batch = self.slots.batch(id)?;
        let sent = batch.sent_at(place_of(id), from)?;
        let own = own_record(batch, cx.environment.id).map(|record| record.version);
        planted!(
            FastReadIgnoresPeer,
            if own.is_some() && matches!(response, PeerResponse::Found(_)) {
                response = PeerResponse::Version(own);
            }
        );
        planted!(
            BatchConfirmedByFirstKey,
            if let PeerResponse::ReadBatch(LookupResults { results, .. }) = &mut response
                && results.first() == Some(&LookupResult::Same)
            {
                let first = results[0].clone();
                results.fill(first);
            }
        );
        // The coordinator can continue a single read with the peer's record.
        let differs = own.is_some() && !matches!(response, PeerResponse::Version(it) if it == own);
        if differs || !cx.incarnations.counts(from, fence) {
            self.hand_over(id, cx);
            return Some(response);
        }
        cx.environment.routing.end_fast_call(from, 0, sent, cx.now.instant);
        cx.environment.hedge.answered(sent, cx.now.instant);
        self.take_results(id, from, Some(response), cx);
        None
    }

    /// Ends a call, and continues its reads. Without a response, they need the coordinator.
    pub(super) fn take_results(
        &mut self,
        call: u64,
        from: NodeId,
        response: Option<PeerResponse>,
        cx: &mut FastContext<'_>,
    ) {
        let Some(batch) = self.slots.batch(call) else { return };
        let terms = batch.terms;
        let parts = batch.end_call(place_of(call)).into_iter();
        let LookupResults { results, horizon } =
            results_of(response.unwrap_or(PeerResponse::Unsupported), parts.len());
        let results = results.into_iter();
        let steps = Vec::new();
        self.continue_batch(CallResults { call, from, terms, parts, results, horizon, steps }, cx);
    }

    /// Processes results until the batch must [pause](super::events). After the last one, sends the batch's next calls.
    pub(super) fn continue_batch(&mut self, mut rest: CallResults, cx: &mut FastContext<'_>) {
        let CallResults { call, ref from, ref terms, horizon, .. } = rest;
        let took = cx.now.instant.saturating_duration_since(terms.began);
        while !self.events.must_pause()
            && let Some(part) = rest.parts.next()
        {
            let Some(batch) = self.slots.batch(call) else { break };
            let is_final = |it: &Record| is_final(it, terms, cx.environment, cx.now);
            let progress = batch.receive(part, *from, rest.results.next(), horizon, is_final);
            if progress == Progress::Pending {
                continue;
            }
            let Some(read) = self.slots.remove_read(call, part.index) else { continue };
            match progress {
                Progress::Agreed if terms.is_step() => {
                    rest.steps.reserve(1 + rest.parts.len());
                    rest.steps.push(step_result(read, cx));
                }
                Progress::Agreed if holds_value(&read, cx) => {
                    self.reply_with_record(read, terms.quorum, took, cx)
                }
                Progress::Skipped => self.read_alone(read, *terms, cx),
                _ => self.restart_read(read.request, read.key, terms),
            }
        }
        if !rest.steps.is_empty() && !self.events.must_pause() {
            self.end_step_reads(mem::take(&mut rest.steps), cx);
        }
        if self.events.must_pause() {
            return self.events.pause(rest);
        }
        if *from == cx.environment.id
            && let Some(batch) = self.slots.batch(call)
        {
            batch.ask_peers();
        }
        self.send_lookups(call, cx);
    }

    fn reply_with_record(
        &mut self,
        read: Read,
        quorum: Quorum,
        took: Duration,
        cx: &mut FastContext<'_>,
    ) {
        let Read { request, key, source, witness, record, horizon, .. } = read;
        let found = record.flatten();
        let newest = found.as_ref().map_or(horizon, |record| record.version.timestamp);
        cx.observe_newest(Some(newest), None);
        let from = witness.map_or_else(|| vec![source], |witness| vec![source, witness]);
        let took = cx.environment.distances.delay(took, 1, &from);
        let r = quorum.r();
        let n = quorum.n();
        let receipt = GetReceipt { found, r, n, from, repaired: Vec::new(), sloppy: false };
        self.reply_to_client(request, Reply::Read(ReadReply::of_key(&key, receipt)), took, cx);
    }

    /// Starts a read again as a batch of one, which can wait for memory and for the disk.
    fn read_alone(
        &mut self,
        Read { request, key, .. }: Read,
        terms: ReadTerms,
        cx: &mut FastContext<'_>,
    ) {
        let declined = if self.accepts(terms.quorum, cx) {
            self.begin_batch(iter::once((request, key)), terms, cx).pop()
        } else {
            Some((request, key))
        };
        if let Some((request, key)) = declined {
            self.restart_read(request, key, &terms);
        }
    }

    pub(super) fn restart_read(&mut self, request: u64, key: Key, terms: &ReadTerms) {
        let header = terms.header(request, key);
        self.events.push(if terms.is_step() {
            Event::RestartStep(header)
        } else {
            Event::RestartRead(header)
        });
    }
}

/// Late responses.
impl FastPath {
    /// Like [`keeps_waiting`](Self::keeps_waiting). A batch of several reads hedges once, even without budget if a peer hangs.
    /// It then stays on the fast path only while all its reads wait for their hedges, and the peers may just be overloaded.
    pub(super) fn batch_keeps_waiting(
        &mut self,
        id: u64,
        is_delayed: bool,
        cx: &mut FastContext<'_>,
    ) -> bool {
        let Some(batch) = self.slots.batch(id) else { return false };
        let Environment { id: own, peers, hedge, .. } = &mut *cx.environment;
        let late: Vec<_> = batch.pending_calls().map(|(_, peer, sent)| (peer, sent)).collect();
        if late.iter().any(|(node, _)| node == own) {
            return false;
        }
        let is_single = batch.single().is_some();
        let has_hedged = batch.has_hedged();
        let is_continued = own_record(batch, *own).is_some();
        let until = batch.terms.began + max_wait_for_node(batch.terms.timeout);
        let now = cx.now.instant;
        let patience = MAX_BUSY_TIME.min(batch.terms.timeout / PATIENCE_DIVISOR);
        let hangs = late.iter().any(|&(peer, sent)| is_hanging(peers, peer, sent, now));
        let hedge_may_help = || {
            (!has_hedged || batch.awaits_hedges())
                && late
                    .iter()
                    .all(|&(peer, sent)| unresponsive_for(peers, peer, sent, now) < patience)
        };
        let needs_coordinator =
            if is_single { hangs || hedge.may_spend() } else { hangs && !hedge_may_help() };
        let keeps_waiting = (is_delayed || !needs_coordinator)
            && self.slots.schedule_recheck(id, until, cx.now.instant);
        // A delay of this node says nothing about its peers, and the coordinator itself hedges a read that it continues.
        if (keeps_waiting && is_delayed) || (!keeps_waiting && is_continued) {
            return keeps_waiting;
        }
        late.into_iter().for_each(|(peer, sent)| peers.overdue(peer, sent));
        if !has_hedged && (hedge.spend() || hangs) && keeps_waiting {
            self.hedge_batch(id, cx);
            return !hangs || self.slots.batch(id).is_some_and(|it| it.awaits_hedges());
        }
        keeps_waiting
    }

    fn hedge_batch(&mut self, id: u64, cx: &mut FastContext<'_>) {
        let Some(batch) = self.slots.batch(id) else { return };
        let Environment { ring, peers, distances, routing, counters, .. } = &mut *cx.environment;
        counters.hedges += batch.hedge(|read| {
            let owners = ring.owners_of_key(read.key.as_bytes()).copied();
            let others = owners.filter(|it| *it != read.source && Some(*it) != read.witness);
            others
                .filter(|it| distances.to(*it) < MAX_DISTANCE && routing.has_room(*it, 0))
                .filter_map(|it| Some((responsiveness(peers, it, cx.now.instant)?, it)))
                .min()
                .map(|(_, spare)| spare)
        });
        self.send_lookups(id, cx);
    }

    /// Ends the calls of a batch, and passes its open reads to the coordinator.
    pub(super) fn hand_over_batch(
        &mut self,
        slot: u64,
        batch: ReadBatch,
        cx: &mut FastContext<'_>,
    ) {
        let Environment { id: own, routing, .. } = &mut *cx.environment;
        if let (Some(read), Some(record)) = (batch.single(), own_record(&batch, *own))
            && let Some((call, to, asked)) = batch.pending_calls().next()
        {
            let id = routing.fresh_id();
            let call = call_id(slot, call);
            routing.adopt_call(call, to, Waiter::Direct(DirectCall::Read { id }), 0, asked);
            let header = batch.terms.header(read.request, read.key.clone());
            let own = record.clone();
            let hedge_after = batch.hedge_after;
            let is_step = batch.terms.is_step();
            let read = HandedOverRead { header, own, asked, hedge_after, to, call, is_step };
            return self.events.push(Event::ContinueRead { id, read });
        }
        for (_, peer, _) in batch.pending_calls().filter(|(_, to, _)| to != own) {
            routing.drop_fast_call(peer);
        }
        let terms = batch.terms;
        for Read { request, key, .. } in batch.into_open_reads() {
            self.restart_read(request, key, &terms);
        }
    }
}

/// The source and the witness among a key's [`best_owners`]; `None` if the read needs the coordinator.
fn choose_replicas(
    owners: (bool, [Option<NodeId>; 2]),
    r: usize,
    own: NodeId,
) -> Option<(NodeId, Option<NodeId>)> {
    match (owners, r) {
        ((true, _), 1) => Some((own, None)),
        ((true, [Some(nearest), _]), 2) => Some((own, Some(nearest))),
        ((false, [Some(nearest), Some(second)]), 2) => Some((nearest, Some(second))),
        _ => None,
    }
}

/// The local record of a batch of one. With it, the coordinator can continue the read instead of starting it again.
fn own_record(batch: &ReadBatch, own: NodeId) -> Option<&Record> {
    batch.single().filter(|read| read.source == own)?.found()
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

/// Whether a client's read has the memory for the value that it has found.
fn holds_value(read: &Read, cx: &mut FastContext<'_>) -> bool {
    let bytes = read.found().map_or(0, crate::api::peer::value_bytes);
    !cx.environment.memory.sizes.is_large(bytes)
        || cx.shared().hold_value(read.request, &read.key, bytes)
}
