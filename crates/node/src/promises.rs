//! Promises of this node as a replica: to take no record of a key below a version any more.
//!
//! A conditional write rests on them: what a majority has promised not to take cannot appear later. The store refuses what
//! is below a promise, on whichever way it comes. This part answers the requests of coordinators, lets promises go that are
//! no longer needed, and has a key settled if a promise keeps this node from taking what another replica holds.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::{Condition, Failure, ReplicaRecord};
use quorate_record::{Key, NodeId, Record, Timestamp, Version};

use crate::{
    ExtensionRequest, ExtensionResponse, ExtensionStoreRequest, PutOutcome, Refusal, Response,
    StoreRequest,
    context::Context,
    replica::{self, ReplicaStatus},
    routing::{Origin, StoreWaiter, Waiter},
};

/// How often promises are looked through. One that has been in the way for so long is settled: earlier, that would disturb
/// the write that it is for.
const TEND_EVERY: Duration = Duration::from_secs(1);

/// A node that takes longer to list its promises is asked again.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// How many promises are sent to another node at a time.
pub(crate) const PROMISES_AT_ONCE: usize = 512;

/// A request to promise something.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PromiseRequest {
    pub(crate) origin: Origin,
    pub(crate) key: Key,
    pub(crate) version: Version,
    pub(crate) condition: Option<Condition<Version>>,
    pub(crate) votes: bool,
    pub(crate) floor: Timestamp,
}

#[derive(Debug, Default)]
pub(crate) struct Promises {
    tend_at: Option<Instant>,
    is_tending: bool,
    /// Those that were in the way at the last look.
    in_the_way: Vec<(Key, Version)>,
    /// Nodes whose promises this one takes over.
    sources: BTreeMap<NodeId, Source>,
    has_failed: bool,
}

/// How far the promises of another node were taken over.
#[derive(Debug, Default)]
struct Source {
    /// So many of the last page are not durable yet.
    left: usize,
    next: Option<u64>,
}

/// What a record means to a conditional write.
pub(crate) fn found(record: Record) -> ReplicaRecord<Version, Record> {
    let attributes = record.attributes();
    let name = record.value.is_some().then(|| attributes.name.unwrap_or(record.version));
    let (version, over) = (record.version, attributes.over);
    ReplicaRecord { version, name, over, is_held: !version.is_buried(), payload: record }
}

/// Takes part in a conditional write: promises to take nothing below its version.
pub(crate) fn promise(
    origin: Origin,
    key: Key,
    version: Version,
    condition: Option<Condition<Version>>,
    status: ReplicaStatus,
    cx: &mut Context<'_>,
) {
    if let Err(why) = replica::check(cx.id, &key, &Record::tombstone(version), cx) {
        return cx.respond_extension(origin, ExtensionResponse::Refused(why));
    }
    let ReplicaStatus { votes, write_floor: floor, .. } = status;
    let request = Box::new(PromiseRequest { origin, key, version, condition, votes, floor });
    if request.condition.is_some() {
        let read = StoreRequest::Get { key: request.key.clone(), known: None };
        cx.store(read, StoreWaiter::Condition { request });
    } else {
        submit(request, cx);
    }
}

fn submit(request: Box<PromiseRequest>, cx: &mut Context<'_>) {
    let (key, version, floor) = (request.key.clone(), request.version, request.floor);
    let promise = ExtensionStoreRequest::Promise { key, version, floor };
    cx.store_extension(promise, StoreWaiter::Promise { request });
}

/// The store has told what is held, for the condition of a request.
pub(crate) fn condition_read(
    request: Box<PromiseRequest>,
    held: Response,
    horizon: Timestamp,
    cx: &mut Context<'_>,
) {
    let held = match replica::with_horizon(request.origin, horizon, held) {
        Response::Found(held) => held,
        Response::Refused(why) => return refuse(&request, why, cx),
        _ => return refuse(&request, Refusal::Malformed, cx),
    };
    let name = held.clone().and_then(|record| found(record).name);
    let condition = request.condition.as_ref();
    if condition.is_none_or(|condition| condition.holds(name.as_ref())) {
        submit(request, cx);
    } else {
        respond(&request, ExtensionResponse::Holds(held), cx);
    }
}

/// The promise is durable, or was not made.
pub(crate) fn promised(request: Box<PromiseRequest>, outcome: PutOutcome, cx: &mut Context<'_>) {
    match outcome {
        PutOutcome::Stored => {
            // All that was accepted before the promise can be read now.
            let read = StoreRequest::Get { key: request.key.clone(), known: None };
            cx.store(read, StoreWaiter::Promised { request });
        }
        PutOutcome::Below(at) => cx.respond_extension(request.origin, ExtensionResponse::Below(at)),
        PutOutcome::Superseded(by) => {
            let below = ExtensionResponse::Below(by.timestamp);
            cx.respond_extension(request.origin, below);
        }
        PutOutcome::Refused(why) => refuse(&request, why, cx),
    }
}

/// The store has told what is held under a promise.
pub(crate) fn promise_read(
    request: &PromiseRequest,
    held: Response,
    horizon: Timestamp,
    cx: &mut Context<'_>,
) {
    match replica::with_horizon(request.origin, horizon, held) {
        // Another write with a greater version has come since.
        Response::Found(Some(record)) if record.version > request.version => {
            let below = ExtensionResponse::Below(record.version.timestamp);
            cx.respond_extension(request.origin, below);
        }
        Response::Found(held) => respond(request, ExtensionResponse::Promised(held), cx),
        Response::Refused(why) => refuse(request, why, cx),
        _ => refuse(request, Refusal::Malformed, cx),
    }
}

fn refuse(request: &PromiseRequest, why: Refusal, cx: &mut Context<'_>) {
    cx.respond_extension(request.origin, ExtensionResponse::Refused(why));
}

fn respond(request: &PromiseRequest, response: ExtensionResponse, cx: &mut Context<'_>) {
    let response = if request.votes { response } else { response.uncounted() };
    cx.respond_extension(request.origin, response);
}

/// Has the store hold what an atomic read has found.
pub(crate) fn write_back(
    origin: Origin,
    key: Key,
    record: Record,
    status: ReplicaStatus,
    cx: &mut Context<'_>,
) {
    if let Err(why) = replica::check(cx.id, &key, &record, cx) {
        return cx.respond_extension(origin, ExtensionResponse::Refused(why));
    }
    let ReplicaStatus { votes, write_floor: floor, purge_horizon: horizon } = status;
    let request = ExtensionStoreRequest::WriteBack { key, record, floor, horizon };
    cx.store_extension(request, StoreWaiter::WriteBack { origin, votes });
}

/// The store has listed promises for another node.
pub(crate) fn listed(origin: Origin, promises: Vec<(u64, Key, Version)>, cx: &mut Context<'_>) {
    let next = promises.last().filter(|_| promises.len() >= PROMISES_AT_ONCE);
    let next = next.map(|(token, ..)| *token);
    let promises = promises.into_iter().map(|(_, key, version)| (key, version)).collect();
    cx.respond_extension(origin, ExtensionResponse::Promises { promises, next });
}

impl Promises {
    pub(crate) fn next_wake(&self) -> Option<Instant> {
        self.tend_at.filter(|_| !self.is_tending)
    }

    /// Asks a node for its promises, since this one has forgotten its own.
    pub(crate) fn ask(&mut self, peer: NodeId, after: Option<u64>, cx: &mut Context<'_>) {
        if after.is_none() && self.sources.contains_key(&peer) {
            return;
        }
        self.sources.insert(peer, Source::default());
        let body = ExtensionRequest::ListPromises { after };
        cx.call_extension_within(LIST_TIMEOUT, peer, body, Waiter::Promises);
    }

    /// A node has told promises. Returns whether all of them were taken over.
    pub(crate) fn told(
        &mut self,
        from: NodeId,
        outcome: Result<ExtensionResponse, Failure>,
        cx: &mut Context<'_>,
    ) -> bool {
        let Ok(ExtensionResponse::Promises { promises, next }) = outcome else {
            self.sources.remove(&from);
            self.has_failed = true;
            return false;
        };
        let is_own =
            |(key, _): &(Key, Version)| cx.owns(cx.id, key) && !planted!(PromisesNotHandedOver);
        let own: Vec<_> = promises.into_iter().filter(is_own).collect();
        let source = Source { left: own.len(), next };
        let is_empty = source.left == 0;
        self.sources.insert(from, source);
        for (key, version) in own {
            let request = ExtensionStoreRequest::AdoptPromise { key, version };
            cx.store_extension(request, StoreWaiter::PromiseAdopted { from });
        }
        is_empty && self.page_ended(from, cx)
    }

    /// A promise that was taken over is durable, or could not be kept. Returns whether it was the last one of that node.
    pub(crate) fn adopted(
        &mut self,
        from: NodeId,
        outcome: &PutOutcome,
        cx: &mut Context<'_>,
    ) -> bool {
        let Some(source) = self.sources.get_mut(&from) else { return false };
        if matches!(outcome, PutOutcome::Refused(_)) {
            self.sources.remove(&from);
            self.has_failed = true;
            return false;
        }
        source.left -= 1;
        source.left == 0 && self.page_ended(from, cx)
    }

    fn page_ended(&mut self, from: NodeId, cx: &mut Context<'_>) -> bool {
        let next = self.sources.get(&from).and_then(|source| source.next);
        match next {
            Some(_) => self.ask(from, next, cx),
            None => drop(self.sources.remove(&from)),
        }
        next.is_none()
    }

    /// Whether promises could not be taken over since the last call. That is tried again after a pause.
    pub(crate) fn has_failed(&mut self) -> bool {
        mem::take(&mut self.has_failed)
    }

    /// Looks promises through if it is time to.
    pub(crate) fn run(&mut self, floor: Timestamp, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        if !cx.has_promises || self.is_tending || self.tend_at.is_some_and(|at| now < at) {
            return;
        }
        self.is_tending = true;
        let request = ExtensionStoreRequest::TendPromises { floor };
        cx.store_extension(request, StoreWaiter::PromisesTended);
    }

    /// The store has told which promises are in the way. Returns those that have been for a while.
    pub(crate) fn tended(
        &mut self,
        found: Vec<(u64, Key, Version)>,
        now: Instant,
    ) -> Vec<(Key, Version)> {
        self.is_tending = false;
        self.tend_at = Some(now + TEND_EVERY);
        let found = found.into_iter().map(|(_, key, version)| (key, version)).collect();
        let due = mem::replace(&mut self.in_the_way, found);
        if planted!(PromiseInTheWay) { Vec::new() } else { due }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, Surroundings, id, key, record, version};

    const VOTES: ReplicaStatus =
        ReplicaStatus { votes: true, write_floor: Timestamp::ZERO, purge_horizon: Timestamp::ZERO };

    /// Has n1 asked for a promise if it holds no value, and returns what waits for the store.
    fn ask_if_absent(surroundings: &mut Surroundings) -> Box<PromiseRequest> {
        let origin = Origin::Peer { node: id("n2"), via: 1, id: 2 };
        let (key, condition) = (key("cat"), Some(Condition::Absent));
        promise(origin, key, version(5), condition, VOTES, &mut surroundings.context());
        match surroundings.stores().pop() {
            Some((StoreRequest::Get { .. }, StoreWaiter::Condition { request })) => request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_condition_that_fails_costs_no_promise() {
        let mut surroundings = Surroundings::new(3);
        let request = ask_if_absent(&mut surroundings);
        let held = Response::Found(Some(record(1)));
        condition_read(request, held, Timestamp::ZERO, &mut surroundings.context());
        assert!(surroundings.extension_stores().is_empty());

        let request = ask_if_absent(&mut surroundings);
        let absent = Response::Found(None);
        condition_read(request, absent, Timestamp::ZERO, &mut surroundings.context());
        let stores = surroundings.extension_stores();
        assert!(matches!(&stores[..], [(ExtensionStoreRequest::Promise { .. }, _)]), "{stores:?}");
    }

    #[test]
    fn a_key_is_written_again_once_a_promise_has_been_in_the_way_for_a_while() {
        let (mut promises, now) = (Promises::default(), crate::testing::origin());
        let found = || vec![(1, key("cat"), version(5))];
        assert_eq!(promises.tended(found(), now), []);
        assert_eq!(promises.next_wake(), Some(now + TEND_EVERY));
        assert_eq!(promises.tended(found(), now + MS), [(key("cat"), version(5))]);
    }
}
