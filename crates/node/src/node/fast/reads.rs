//! Runs [batches of reads](crate::request::read_batch) on the fast path. A read that arrives alone is a batch of one.

use std::{iter, time::Duration};

use quorate_planted::planted;
use quorate_quorum::{GetReceipt, Quorum};
use quorate_record::{Key, NodeId, Record};

use super::{Node, is_final, nearest_owners};
use crate::{
    Command, Level, Now, Output, PeerResponse, ReadCommand, ReadReply, Reply, RequestOptions,
    api::read_batch::{LookupResults, MAX_BATCHED_READS},
    cluster::founding::Founding,
    context::{Environment, routing::Waiter},
    request::{
        direct::{HandedOverRead, is_hanging, max_wait_for_node},
        fast::{MAX_DISTANCE, call_id, place_of},
        read_batch::{Progress, Purpose, Read, ReadBatch, ReadTerms, results_of},
    },
};

/// Starting reads.
impl Node {
    /// Executes [`Input::Reads`](crate::Input::Reads). Returns whether that concerns these reads and nothing else.
    pub(in crate::node) fn read_all(
        &mut self,
        reads: Vec<(u64, Key)>,
        options: RequestOptions,
        now: Now,
    ) -> bool {
        let mut reads = reads.into_iter();
        while reads.len() > 1
            && let Some(terms) = self.batch_terms(&options, now)
        {
            let room = self.environment.options.max_requests.saturating_sub(self.open_requests());
            let wanted = reads.len().min(MAX_BATCHED_READS).min(room);
            match self.admission.admit_many(wanted, now.instant) {
                0 => break,
                admitted => self.begin_reads(reads.by_ref().take(admitted), terms, now),
            }
        }
        let mut concerns_only_requests = true;
        for (request, key) in reads {
            let read = Command::Read(ReadCommand { key, siblings: false, options });
            concerns_only_requests &= self.command(request, Box::new(read), now);
        }
        concerns_only_requests
    }

    /// Resolves the options of several reads; `None` if they must be checked, and perhaps held or rejected, one by one.
    fn batch_terms(&mut self, options: &RequestOptions, now: Now) -> Option<ReadTerms> {
        let rules = self.rules();
        let (quorum, timeout) =
            (rules.quorum(options, false).ok()?, rules.time_left(options).ok()?);
        let mode = rules.read_mode(options, quorum);
        let qualifies = self.environment.level >= Level::BATCHED_READS
            && self.environment.stores_results
            && options.trace.is_none()
            && !self.startup.is_holding()
            && matches!(self.founding, Founding::Done)
            && (!options.needs_ready_cluster || self.startup.has_had_quorum(quorum.r()))
            && self.allows_fast_path(quorum)
            && !self.is_fast_path_full();
        qualifies.then_some(ReadTerms {
            quorum,
            mode,
            purpose: Purpose::Clients,
            began: now.instant,
            timeout,
        })
    }

    /// Starts admitted reads, on the fast path if their replicas qualify.
    pub(super) fn begin_reads(
        &mut self,
        reads: impl ExactSizeIterator<Item = (u64, Key)>,
        terms: ReadTerms,
        now: Now,
    ) {
        let count = reads.len();
        let declined = self.begin_batch(reads, terms, now);
        self.environment.counters.reads += (count - declined.len()) as u64;
        for (request, key) in declined {
            self.coordinate(now, |it, cx| it.start(request, terms.request(key), cx));
        }
    }

    /// Returns the reads that do not qualify.
    pub(super) fn begin_batch(
        &mut self,
        reads: impl ExactSizeIterator<Item = (u64, Key)>,
        terms: ReadTerms,
        now: Now,
    ) -> Vec<(u64, Key)> {
        let time_left = terms.time_left(now.instant);
        let hedge_after = self.coordinator.hedge().hedge_after(time_left);
        let due = self.fast.read_due(now.instant + hedge_after);
        // Deadlines must stay sorted, which excludes the rare read with a shorter timeout than those before it.
        if due > now.instant + time_left {
            return reads.collect();
        }
        let (mut batch, mut declined) =
            (ReadBatch::new(terms, hedge_after, reads.len()), Vec::new());
        for (request, key) in reads {
            match choose_replicas(&key, terms.quorum.r(), &self.environment) {
                Some((source, witness)) => batch.push(request, key, source, witness),
                None => declined.push((request, key)),
            }
        }
        if batch.open() > 0 {
            if !batch.ask_store(self.environment.id) {
                batch.ask_peers();
            }
            let id = self.fast.insert_batch(batch);
            self.fast.expect_read(id, due);
            self.coordinator.hedge().earn();
            self.send_lookups(id, now);
        }
        declined
    }

    /// Sends the calls that a batch has prepared, and frees its slot if all of its reads have ended.
    fn send_lookups(&mut self, id: u64, now: Now) {
        while let Some(batch) = self.fast.batch(id) {
            let Some((call, to)) = batch.next_call(now.instant) else { break };
            let Environment { id: own, routing, .. } = &mut self.environment;
            if to == *own {
                routing.output(Output::Store { id: call_id(id, call), op: batch.store_op(call) });
            } else if batch.needs(call) && routing.try_fast_call(to) {
                let time_left = batch.terms.time_left(now.instant);
                routing.send(to, call_id(id, call), time_left, batch.request(call));
            } else {
                self.take_results(call_id(id, call), to, None, now);
            }
        }
        if self.fast.batch(id).is_some_and(|batch| batch.open() == 0) {
            self.hand_over(id, now);
        }
    }
}

/// Responses.
impl Node {
    /// Handles the result of the local store.
    pub(super) fn batch_stored(&mut self, id: u64, response: PeerResponse, now: Now) {
        self.take_results(id, self.environment.id, Some(response), now);
        if let Some(batch) = self.fast.batch(id) {
            batch.ask_peers();
        }
        self.send_lookups(id, now);
    }

    /// Handles a peer's response. Returns it if the coordinator must handle it instead.
    pub(super) fn batch_responded(
        &mut self,
        from: NodeId,
        id: u64,
        fence: u32,
        mut response: PeerResponse,
        now: Now,
    ) -> Option<PeerResponse> {
        let batch = self.fast.batch(id)?;
        let sent = batch.sent_at(place_of(id), from)?;
        let own = own_record(batch, self.environment.id).map(|record| record.version);
        planted!(
            FastReadIgnoresPeer,
            if own.is_some() && matches!(response, PeerResponse::Found(_)) {
                response = PeerResponse::Version(own);
            }
        );
        planted!(
            BatchConfirmedByFirstKey,
            if let PeerResponse::ReadBatch(LookupResults { results, .. }) = &mut response
                && results.first() == Some(&crate::internal::LookupResult::Same)
            {
                let first = results[0].clone();
                results.fill(first);
            }
        );
        // The coordinator can continue a single read with the peer's record.
        let differs = own.is_some() && !matches!(response, PeerResponse::Version(it) if it == own);
        if differs || !self.incarnations.counts(from, fence) {
            self.hand_over(id, now);
            return Some(response);
        }
        self.environment.routing.end_fast_call(from, 0, sent, now.instant);
        self.coordinator.hedge().answered(sent, now.instant);
        self.take_results(id, from, Some(response), now);
        self.send_lookups(id, now);
        None
    }

    /// Ends a call, and continues its reads. Without a response, they need the coordinator.
    fn take_results(&mut self, id: u64, from: NodeId, response: Option<PeerResponse>, now: Now) {
        let Some(batch) = self.fast.batch(id) else { return };
        let (terms, parts) = (batch.terms, batch.end_call(place_of(id)));
        let LookupResults { results, horizon } =
            results_of(response.unwrap_or(PeerResponse::Unsupported), parts.len());
        let (mut results, took) =
            (results.into_iter(), now.instant.saturating_duration_since(terms.began));
        let mut steps = Vec::new();
        for part in parts {
            let Some(batch) = self.fast.batch(id) else { break };
            let is_final = |it: &Record| is_final(it, &terms, &self.environment, now);
            let progress = batch.receive(part, from, results.next(), horizon, is_final);
            if progress == Progress::Pending {
                continue;
            }
            let Some(read) = self.fast.remove_read(id, part.index) else { continue };
            match progress {
                Progress::Agreed if terms.is_step() => steps.push(read),
                Progress::Agreed => self.reply_with_record(read, terms.quorum, took, now),
                Progress::Skipped => self.read_alone(read, terms, now),
                _ => self.restart_read(read.request, read.key, &terms, now),
            }
        }
        if !steps.is_empty() {
            self.end_step_reads(steps, now);
        }
    }

    fn reply_with_record(&mut self, read: Read, quorum: Quorum, took: Duration, now: Now) {
        let Read { request, source, witness, record, horizon, .. } = read;
        let found = record.flatten();
        let newest = found.as_ref().map_or(horizon, |record| record.version.timestamp);
        self.observe_newest(Some(newest), None, now);
        let from = witness.map_or_else(|| vec![source], |witness| vec![source, witness]);
        let took = self.environment.distances.delay(took, 1, &from);
        let (r, n) = (quorum.r(), quorum.n());
        let receipt = GetReceipt { found, r, n, from, repaired: Vec::new(), sloppy: false };
        self.reply_to_client(request, Reply::Read(ReadReply::new(receipt)), took);
    }

    /// Starts a read again as a batch of one, which can wait for memory and for the disk.
    fn read_alone(&mut self, Read { request, key, .. }: Read, terms: ReadTerms, now: Now) {
        let declined = match self.allows_fast_path(terms.quorum) && !self.is_fast_path_full() {
            true => self.begin_batch(iter::once((request, key)), terms, now).pop(),
            false => Some((request, key)),
        };
        if let Some((request, key)) = declined {
            self.restart_read(request, key, &terms, now);
        }
    }

    pub(super) fn restart_read(&mut self, request: u64, key: Key, terms: &ReadTerms, now: Now) {
        self.coordinate(now, |it, cx| match terms.is_step() {
            true => it.direct().start_step_read(terms.header(request, key), cx),
            false => _ = it.direct().start_read(terms.header(request, key), cx),
        });
    }
}

/// Late responses.
impl Node {
    /// Like [`keeps_waiting`](Self::keeps_waiting). A batch of several reads hedges once, and stays on the fast path unless a
    /// peer hangs.
    pub(super) fn batch_keeps_waiting(&mut self, id: u64, is_delayed: bool, now: Now) -> bool {
        let Some(batch) = self.fast.batch(id) else { return false };
        let Environment { id: own, peers, .. } = &mut self.environment;
        let late: Vec<_> = batch.pending_calls().map(|(_, peer, sent)| (peer, sent)).collect();
        if late.iter().any(|(node, _)| node == own) {
            return false;
        }
        let (is_single, has_hedged) = (batch.single().is_some(), batch.has_hedged);
        let is_continued = own_record(batch, *own).is_some();
        let until = batch.terms.began + max_wait_for_node(batch.terms.timeout);
        let hedge = self.coordinator.hedge();
        let needs_coordinator = (is_single && hedge.may_spend())
            || late.iter().any(|&(peer, sent)| is_hanging(peers, peer, sent, now.instant));
        let keeps_waiting = (is_delayed || !needs_coordinator)
            && self.fast.schedule_recheck(id, until, now.instant);
        // A delay of this node says nothing about its peers, and the coordinator itself hedges a read that it continues.
        if (keeps_waiting && is_delayed) || (!keeps_waiting && is_continued) {
            return keeps_waiting;
        }
        late.into_iter().for_each(|(peer, sent)| peers.overdue(peer, sent));
        if !has_hedged && hedge.spend() && keeps_waiting {
            self.hedge_batch(id, now);
        }
        keeps_waiting
    }

    fn hedge_batch(&mut self, id: u64, now: Now) {
        let Some(batch) = self.fast.batch(id) else { return };
        let Environment { ring, peers, distances, routing, counters, .. } = &mut self.environment;
        counters.hedges += batch.hedge(|read| {
            let owners = ring.owners_of_key(read.key.as_bytes()).copied();
            let others = owners.filter(|it| *it != read.source && Some(*it) != read.witness);
            others
                .filter(|it| distances.to(*it) < MAX_DISTANCE && routing.has_room(*it, 0))
                .filter_map(|it| Some((peers.prompt_rtt(it)?, it)))
                .min()
                .map(|(_, spare)| spare)
        });
        self.send_lookups(id, now);
    }

    /// Ends the calls of a batch, and passes its open reads to the coordinator.
    pub(super) fn hand_over_batch(&mut self, slot: u64, batch: ReadBatch, now: Now) {
        let Environment { id: own, routing, .. } = &mut self.environment;
        if let (Some(read), Some(record)) = (batch.single(), own_record(&batch, *own))
            && let Some((call, to, asked)) = batch.pending_calls().next()
        {
            let (id, call) = (routing.fresh_id(), call_id(slot, call));
            routing.adopt_call(call, to, Waiter::Read { id }, 0, asked);
            let header = batch.terms.header(read.request, read.key.clone());
            let (own, hedge_after) = (record.clone(), batch.hedge_after);
            let is_step = batch.terms.is_step();
            let taken = HandedOverRead { header, own, asked, hedge_after, to, call, is_step };
            return self.coordinate(now, |it, cx| it.direct().take_over_read(id, taken, cx));
        }
        for (_, peer, _) in batch.pending_calls().filter(|(_, to, _)| to != own) {
            routing.drop_fast_call(peer);
        }
        let terms = batch.terms;
        for Read { request, key, .. } in batch.into_open_reads() {
            self.restart_read(request, key, &terms, now);
        }
    }
}

/// The source and the witness for a key; `None` if the read needs the coordinator.
fn choose_replicas(
    key: &Key,
    r: usize,
    environment: &Environment,
) -> Option<(NodeId, Option<NodeId>)> {
    match (nearest_owners(key, environment), r) {
        ((true, _), 1) => Some((environment.id, None)),
        ((true, [Some(nearest), _]), 2) => Some((environment.id, Some(nearest))),
        ((false, [Some(nearest), Some(second)]), 2) => Some((nearest, Some(second))),
        _ => None,
    }
}

/// The local record of a batch of one. With it, the coordinator can continue the read instead of starting it again.
fn own_record(batch: &ReadBatch, own: NodeId) -> Option<&Record> {
    batch.single().filter(|read| read.source == own)?.found()
}
