//! The state of the reads that share a slot of the [fast path](super) (`docs/design/ring-and-quorums.md`).
//!
//! Each read takes its record from one owner, the *source*, which is this node if it owns the key. With R = 2, a second owner,
//! the *witness*, must hold the same version. All lookups for one node travel in one call, and a read ends as soon as its own
//! replicas have responded.
//!
//! If the replicas agree and `is_final` accepts the record, the read has its reply. A record that is large, damaged or not in
//! the page cache is read again as a batch of one, because only such a batch may wait for memory or for the disk. The general
//! path reads the key if the replicas differ or fail, or if the value has expired, has siblings or is locked.
//!
//! A late batch hedges once, and then passes its open keys to the general path. Overload does not break up batches, because
//! single reads would add to it: queued reads start together once enough slots are free.

use std::{
    mem,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Record, Timestamp, Version};

use crate::{
    PeerRequest, PeerResponse, StoreOp,
    api::read_batch::{Lookup, LookupResult, LookupResults, Wanted},
    request::{
        Action, KeyRequest, TimeoutScale,
        header::{Header, Mode},
    },
};

/// The options that all reads of a batch have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadTerms {
    pub(crate) quorum: Quorum,
    pub(crate) mode: Mode,
    pub(crate) purpose: Purpose,
    pub(crate) began: Instant,
    /// Counted from `began`.
    pub(crate) timeout: Duration,
    pub(crate) scale: TimeoutScale,
}

/// What the reads of a batch are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Clients,
    /// Steps of transactions. The id of each request is that of its step.
    Steps,
    /// Steps that need only versions. Each version is returned as a tombstone.
    Versions,
}

#[derive(Debug)]
pub(crate) struct ReadBatch {
    pub(crate) terms: ReadTerms,
    pub(crate) hedge_after: Duration,
    /// The number of the first call that is a hedge.
    first_hedge: Option<usize>,
    /// `None` once a read has ended.
    reads: Vec<Option<Read>>,
    open: usize,
    calls: Vec<Call>,
    /// The number of calls that have been sent. Later ones still take lookups.
    sent: usize,
}

#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) request: u64,
    pub(crate) key: Key,
    pub(crate) source: NodeId,
    /// `None` if R is 1.
    pub(crate) witness: Option<NodeId>,
    /// The source's record, once it has responded.
    pub(crate) record: Option<Option<Record>>,
    /// The witness's version, once it has responded.
    version: Option<Option<Version>>,
    /// The greatest purge horizon of the peers that have no record of the key.
    pub(crate) horizon: Timestamp,
}

/// The lookups for one node.
#[derive(Debug)]
struct Call {
    to: NodeId,
    sent: Instant,
    /// Empty once the call has ended.
    parts: Vec<Part>,
}

/// A replica's part in one read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    /// The index of the read in its batch.
    pub(crate) index: usize,
    role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Source,
    Witness,
}

/// How a read continues after a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It waits for another replica, or has ended earlier.
    Pending,
    /// Its replicas hold the same record.
    Agreed,
    /// It must start again as a batch of one.
    Skipped,
    /// Its replicas disagree or have failed, or its record cannot be returned as it is.
    NeedsCoordinator,
}

impl ReadTerms {
    /// The terms of a client's read.
    pub(crate) const fn of(read: &KeyRequest, began: Instant) -> Self {
        let KeyRequest { quorum, mode, timeout, scale, .. } = *read;
        Self { quorum, mode, purpose: Purpose::Clients, began, timeout, scale }
    }

    pub(crate) fn is_step(&self) -> bool {
        self.purpose != Purpose::Clients
    }

    pub(crate) fn header(&self, request: u64, key: Key) -> Header {
        let Self { quorum, mode, began, timeout, scale, .. } = *self;
        Header {
            request,
            key,
            quorum,
            mode,
            began,
            deadline: began + timeout,
            scale,
            commit_time: Duration::ZERO,
        }
    }

    pub(crate) fn request(&self, key: Key) -> KeyRequest {
        KeyRequest::new(key, Action::Read, self.quorum, self.mode, self.timeout, self.scale)
    }

    pub(crate) fn time_left(&self, now: Instant) -> Duration {
        (self.began + self.timeout).saturating_duration_since(now)
    }
}

impl ReadBatch {
    pub(crate) fn new(terms: ReadTerms, hedge_after: Duration, capacity: usize) -> Self {
        let reads = Vec::with_capacity(capacity);
        let calls = Vec::new();
        Self { terms, hedge_after, first_hedge: None, reads, open: 0, calls, sent: 0 }
    }

    pub(crate) fn push(&mut self, request: u64, key: Key, source: NodeId, witness: Option<NodeId>) {
        let record = None;
        let version = None;
        let horizon = Timestamp::ZERO;
        self.reads.push(Some(Read { request, key, source, witness, record, version, horizon }));
        self.open += 1;
    }

    /// The number of reads that have not ended.
    pub(crate) const fn open(&self) -> usize {
        self.open
    }

    /// The read of a batch of one.
    pub(crate) fn single(&self) -> Option<&Read> {
        if let [read] = &self.reads[..] { read.as_ref() } else { None }
    }

    /// Prepares the call to the local store. Returns `false` if `own`, this node, is the source of no read.
    pub(crate) fn ask_store(&mut self, own: NodeId) -> bool {
        for index in 0..self.reads.len() {
            if self.reads[index].as_ref().is_some_and(|read| read.source == own) {
                self.ask(own, index, Role::Source);
            }
        }
        !self.calls.is_empty()
    }

    /// Prepares the calls to peers. They wait for the local store, so that they can name its records.
    pub(crate) fn ask_peers(&mut self) {
        for index in 0..self.reads.len() {
            let Some(Read { source, witness, ref record, .. }) = self.reads[index] else {
                continue;
            };
            if record.is_none() {
                self.ask(source, index, Role::Source);
            }
            if let Some(witness) = witness {
                self.ask(witness, index, Role::Witness);
            }
        }
    }

    /// Prepares one more lookup for each open read for which `spare` returns another owner, and returns their number. The
    /// earlier calls stay open, and the first result counts.
    pub(crate) fn hedge(&mut self, spare: impl Fn(&Read) -> Option<NodeId>) -> u64 {
        self.first_hedge = Some(self.sent);
        let mut hedged = 0;
        for index in 0..self.reads.len() {
            let Some(read) = &self.reads[index] else { continue };
            let role = if read.record.is_none() { Role::Source } else { Role::Witness };
            if let Some(to) = spare(read) {
                self.ask(to, index, role);
                hedged += 1;
            }
        }
        hedged
    }

    pub(crate) const fn has_hedged(&self) -> bool {
        self.first_hedge.is_some()
    }

    /// Whether each open read has a hedge whose response is pending.
    pub(crate) fn awaits_hedges(&self) -> bool {
        self.first_hedge.is_some_and(|first| {
            let parts = self.calls[first..].iter().flat_map(|call| &call.parts);
            parts.filter(|part| self.reads[part.index].is_some()).count() == self.open
        })
    }

    fn ask(&mut self, to: NodeId, index: usize, role: Role) {
        let part = Part { index, role };
        match self.calls[self.sent..].iter_mut().find(|call| call.to == to) {
            Some(call) => call.parts.push(part),
            None => {
                let mut parts = Vec::with_capacity(self.reads.len() - index);
                parts.push(part);
                self.calls.push(Call { to, sent: self.terms.began, parts });
            }
        }
    }

    /// The number and the receiver of the next call to send.
    pub(crate) fn next_call(&mut self, now: Instant) -> Option<(usize, NodeId)> {
        let call = self.calls.get_mut(self.sent)?;
        call.sent = now;
        self.sent += 1;
        Some((self.sent - 1, call.to))
    }

    /// The store operation of a call. A single read may wait for memory or for the disk, which a batch never does.
    pub(crate) fn store_op(&mut self, call: usize) -> StoreOp {
        match self.single() {
            Some(read) => StoreOp::Get { key: read.key.clone(), known: None },
            None => StoreOp::ReadBatch(self.lookups(call)),
        }
    }

    /// The message of a call. A single read uses those of the coordinator, which every release knows.
    pub(crate) fn request(&mut self, call: usize) -> PeerRequest {
        let Some(read) = self.single() else { return PeerRequest::ReadBatch(self.lookups(call)) };
        let Lookup { key, wanted } = read.lookup(self.calls[call].parts[0].role);
        match wanted {
            Wanted::Record => PeerRequest::Get { key, from_hints: false, known: None },
            Wanted::Version => PeerRequest::Version { key },
            Wanted::Comparison(stamp) => {
                let mut known = Some(stamp);
                planted!(KnownValueFetched, known = None);
                PeerRequest::Get { key, from_hints: false, known }
            }
        }
    }

    fn lookups(&mut self, call: usize) -> Vec<Lookup> {
        let parts = &mut self.calls[call].parts;
        let reads = &self.reads;
        let purpose = self.terms.purpose;
        let mut lookups = Vec::with_capacity(parts.len());
        parts.retain(|part| {
            lookups.extend(reads[part.index].as_ref().map(|read| match purpose {
                Purpose::Versions => Lookup { key: read.key.clone(), wanted: Wanted::Version },
                _ => read.lookup(part.role),
            }));
            reads[part.index].is_some()
        });
        lookups
    }

    /// Whether an open read has a part in a call.
    pub(crate) fn needs(&self, call: usize) -> bool {
        self.calls[call].parts.iter().any(|part| self.reads[part.index].is_some())
    }

    /// The number, the receiver and the send time of each call that has been sent and has not ended.
    pub(crate) fn pending_calls(&self) -> impl Iterator<Item = (usize, NodeId, Instant)> {
        let calls = self.calls[..self.sent].iter().enumerate();
        calls.filter(|(_, it)| !it.parts.is_empty()).map(|(call, it)| (call, it.to, it.sent))
    }

    /// When a call was sent; `None` unless it is pending, and went to `node`.
    pub(crate) fn sent_at(&self, call: usize, node: NodeId) -> Option<Instant> {
        let call = self.calls[..self.sent].get(call)?;
        (call.to == node && !call.parts.is_empty()).then_some(call.sent)
    }

    /// Ends a call, and returns the parts that its results belong to.
    pub(crate) fn end_call(&mut self, call: usize) -> Vec<Part> {
        mem::take(&mut self.calls[call].parts)
    }

    /// Takes in one result of `from`. `is_final` decides whether a read can return a record as it is.
    pub(crate) fn receive(
        &mut self,
        Part { index, role }: Part,
        from: NodeId,
        result: Option<LookupResult>,
        horizon: Timestamp,
        is_final: impl FnOnce(&Record) -> bool,
    ) -> Progress {
        let Some(read) = self.reads[index].as_mut().filter(|read| read.awaits(role)) else {
            return Progress::Pending;
        };
        if matches!(result, Some(LookupResult::Absent)) {
            read.horizon = read.horizon.max(horizon);
        }
        match (role, result) {
            (_, Some(LookupResult::Skipped)) => return Progress::Skipped,
            (Role::Source, Some(LookupResult::Absent)) => read.record = Some(None),
            (Role::Source, Some(LookupResult::Record(it))) => read.record = Some(Some(it)),
            (Role::Source, Some(LookupResult::Version(it)))
                if self.terms.purpose == Purpose::Versions =>
            {
                read.record = Some(Some(Record::tombstone(it)));
            }
            (Role::Witness, Some(LookupResult::Absent)) => read.version = Some(None),
            (Role::Witness, Some(LookupResult::Version(it))) => read.version = Some(Some(it)),
            (Role::Witness, Some(LookupResult::Same)) if read.record.is_some() => {
                read.version = Some(read.found().map(|record| record.version));
            }
            _ => return Progress::NeedsCoordinator,
        }
        match role {
            Role::Source => read.source = from,
            Role::Witness => read.witness = Some(from),
        }
        if !read.found().is_none_or(is_final) {
            return Progress::NeedsCoordinator;
        }
        if read.awaits(Role::Source) || read.awaits(Role::Witness) {
            return Progress::Pending;
        }
        let mut agree = read.version.is_none_or(|it| it == read.found().map(|own| own.version));
        planted!(FastReadTrustsOneOwner, agree = true);
        if agree { Progress::Agreed } else { Progress::NeedsCoordinator }
    }

    /// Removes a read that has not ended.
    pub(crate) fn remove(&mut self, index: usize) -> Option<Read> {
        let read = self.reads[index].take()?;
        self.open -= 1;
        Some(read)
    }

    pub(crate) fn into_open_reads(self) -> impl Iterator<Item = Read> {
        self.reads.into_iter().flatten()
    }
}

impl Read {
    pub(crate) fn found(&self) -> Option<&Record> {
        self.record.as_ref()?.as_ref()
    }

    const fn awaits(&self, role: Role) -> bool {
        match role {
            Role::Source => self.record.is_none(),
            Role::Witness => self.witness.is_some() && self.version.is_none(),
        }
    }

    fn lookup(&self, role: Role) -> Lookup {
        let wanted = match (role, self.found()) {
            (Role::Source, _) => Wanted::Record,
            (Role::Witness, Some(record)) => Wanted::Comparison(record.stamp()),
            (Role::Witness, None) => Wanted::Version,
        };
        Lookup { key: self.key.clone(), wanted }
    }
}

/// Converts the response to a call with `count` lookups. There are no results if it is a rejection, or does not count.
pub(crate) fn results_of(response: PeerResponse, count: usize) -> LookupResults {
    let (result, horizon) = match response {
        PeerResponse::ReadBatch(batch) if batch.results.len() == count => return batch,
        PeerResponse::Found(Some(Record { version, .. }))
        | PeerResponse::Version(Some(version))
            if version.is_buried() =>
        {
            (Some(LookupResult::Absent), version.timestamp)
        }
        PeerResponse::Found(found) => {
            (Some(found.map_or(LookupResult::Absent, LookupResult::Record)), Timestamp::ZERO)
        }
        PeerResponse::Version(found) => {
            (Some(found.map_or(LookupResult::Absent, LookupResult::Version)), Timestamp::ZERO)
        }
        _ => (None, Timestamp::ZERO),
    };
    LookupResults { results: result.filter(|_| count == 1).into_iter().collect(), horizon }
}
