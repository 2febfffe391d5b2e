//! A replica's promises: each says that the replica accepts no record of a key below a version.
//!
//! A conditional write relies on them, because a record that a majority has promised to reject cannot appear later. The store
//! enforces promises on every path. This module serves the requests of coordinators.

pub(crate) mod adoption;
pub(crate) mod ahead;
mod upkeep;

use quorate_planted::planted;
use quorate_quorum::ReplicaRecord;
use quorate_record::{Key, Record, Timestamp, Version};

pub(crate) use self::upkeep::Upkeep;
use crate::{
    PeerResponse, PutOutcome, Refusal, StoreOp,
    api::peer::Prepare,
    context::{
        Context,
        routing::Origin,
        waiters::{PromiseRequest, ReplicaStore},
    },
    replica::{
        ReplicaStatus, {self},
    },
};

/// Converts a record to the form that a conditional write inspects.
pub(crate) fn found(record: Record) -> ReplicaRecord<Version, Record> {
    let attributes = record.attributes();
    let mut name = (!record.is_absent()).then(|| attributes.name.unwrap_or(record.version));
    if record.sibling_count() > 1 {
        // The key is present, but no client has this name, so `If-Match` never matches.
        name = Some(Version::buried(record.version.timestamp));
    }
    let version = record.version;
    let over = attributes.over;
    ReplicaRecord { version, name, over, is_held: !version.is_buried(), payload: record }
}

/// Handles a request to promise that this replica accepts no record of a key below a version.
pub(crate) fn promise(
    origin: Origin,
    prepare: Prepare,
    status: ReplicaStatus,
    cx: &mut Context<'_>,
) {
    let Prepare { key, version, condition, known, gives_way } = prepare;
    if let Err(why) = replica::check(cx.id, &key, &Record::tombstone(version), cx) {
        return cx.respond(origin, PeerResponse::Refused(why));
    }
    let ReplicaStatus { votes, write_floor: floor, .. } = status;
    let request = Box::new(PromiseRequest {
        origin,
        key,
        version,
        condition,
        known,
        gives_way,
        votes,
        floor,
        epoch: cx.epoch.number,
        is_to_settle: false,
    });
    if request.condition.is_some() {
        let read = StoreOp::Get { key: request.key.clone(), known: None };
        cx.store(read, ReplicaStore::Condition { request });
    } else {
        submit(request, cx);
    }
}

/// Makes a promise for another owner that is settling a key, even if the promise table is full. Otherwise two owners whose
/// tables are full of different open promises could never make room.
pub(crate) fn promise_to_settle(
    origin: Origin,
    key: Key,
    version: Version,
    status: ReplicaStatus,
    cx: &mut Context<'_>,
) {
    if let Err(why) = replica::check(cx.id, &key, &Record::tombstone(version), cx) {
        return cx.respond(origin, PeerResponse::Refused(why));
    }
    let ReplicaStatus { votes, write_floor: floor, .. } = status;
    if version.timestamp < floor {
        return cx.respond(origin, PeerResponse::Below(floor));
    }
    // Adoption ignores the record that is held. `promise_read` rejects the version if that record is greater.
    let promise = StoreOp::AdoptPromise { key: key.clone(), version };
    let request = PromiseRequest {
        origin,
        key,
        version,
        condition: None,
        known: None,
        gives_way: false,
        votes,
        floor,
        epoch: cx.epoch.number,
        is_to_settle: true,
    };
    cx.store(promise, ReplicaStore::Promise { request: Box::new(request) });
}

fn submit(request: Box<PromiseRequest>, cx: &mut Context<'_>) {
    let key = request.key.clone();
    let version = request.version;
    let floor = request.floor;
    let active = request.gives_way.then(|| cx.recent_rounds.active_promise(&key, cx.now.instant));
    if let Some(other) = active.flatten().filter(|it| !it.is_for(version.writer.node)) {
        return cx.respond(request.origin, PeerResponse::Taken(other.timestamp));
    }
    // Even a rejected request makes later atomic writes join the queue, so that they cannot starve the round.
    cx.note_promise(&key, version);
    let announced = cx.recent_rounds.latest_write(&key);
    if version.timestamp <= announced {
        return cx.respond(request.origin, PeerResponse::Below(announced));
    }
    let promise = StoreOp::Promise { key, version, floor };
    cx.store(promise, ReplicaStore::Promise { request });
}

/// Checks the condition of a request against the stored record, and makes the promise if it holds.
///
/// The read may have waited for the disk, so the promise is subject to the current `status`.
pub(crate) fn condition_read(
    mut request: Box<PromiseRequest>,
    held: PeerResponse,
    status: ReplicaStatus,
    cx: &mut Context<'_>,
) {
    // New owners may already have adopted this node's promises, and would miss this one.
    if request.epoch != cx.epoch.number {
        return refuse(&request, Refusal::NotOwner, cx);
    }
    request.votes &= status.votes;
    request.floor = request.floor.max(status.write_floor);
    let held = match replica::with_horizon(request.origin, status.purge_horizon, held) {
        PeerResponse::Found(held) => held,
        PeerResponse::Refused(why) => return refuse(&request, why, cx),
        _ => return refuse(&request, Refusal::Malformed, cx),
    };
    let name = held.clone().and_then(|record| found(record).name);
    let condition = request.condition.as_ref();
    // The holder of a lock may have replaced the value already.
    let mut is_locked = held.as_ref().is_some_and(Record::is_locked);
    planted!(ConditionIgnoresLock, is_locked = false);
    if is_locked || condition.is_none_or(|condition| condition.holds(name.as_ref())) {
        submit(request, cx);
    } else if request.known.is_some() && request.known == held.as_ref().map(Record::stamp) {
        respond(&request, PeerResponse::Known { has_promised: false }, cx);
    } else {
        respond(&request, PeerResponse::ConditionFailed(held), cx);
    }
}

/// Handles the result of storing a promise.
pub(crate) fn promised(request: Box<PromiseRequest>, outcome: PutOutcome, cx: &mut Context<'_>) {
    match outcome {
        PutOutcome::Stored => {
            // All writes that were accepted before the promise can be read now.
            let known = request.known.filter(|known| known.version < request.version);
            let read = StoreOp::Get { key: request.key.clone(), known };
            cx.store(read, ReplicaStore::Promised { request });
        }
        PutOutcome::Below(at) => cx.respond(request.origin, PeerResponse::Below(at)),
        PutOutcome::Superseded(by) => {
            let below = PeerResponse::Below(by.timestamp);
            cx.respond(request.origin, below);
        }
        PutOutcome::Refused(why) => refuse(&request, why, cx),
    }
}

/// Responds with the record that the store holds under a new promise.
pub(crate) fn promise_read(
    request: &PromiseRequest,
    held: PeerResponse,
    horizon: Timestamp,
    cx: &mut Context<'_>,
) {
    match replica::with_horizon(request.origin, horizon, held) {
        // A newer write has arrived since.
        PeerResponse::Found(Some(record)) if record.version > request.version => {
            let below = PeerResponse::Below(record.version.timestamp);
            cx.respond(request.origin, below);
        }
        PeerResponse::Found(held) => respond(request, PeerResponse::Promised(held), cx),
        PeerResponse::Version(_) => {
            respond(request, PeerResponse::Known { has_promised: true }, cx)
        }
        // The promise may be what blocks the repair of the record. So this replica takes part like one that has lost its disk,
        // whose response is used only if too few owners vote.
        PeerResponse::Refused(Refusal::Damaged) if request.is_to_settle => {
            cx.respond(request.origin, PeerResponse::Promised(None).uncounted());
        }
        PeerResponse::Refused(why) => refuse(request, why, cx),
        _ => refuse(request, Refusal::Malformed, cx),
    }
}

fn refuse(request: &PromiseRequest, why: Refusal, cx: &mut Context<'_>) {
    cx.respond(request.origin, PeerResponse::Refused(why));
}

fn respond(request: &PromiseRequest, response: PeerResponse, cx: &mut Context<'_>) {
    let response = if request.votes { response } else { response.uncounted() };
    cx.respond(request.origin, response);
}

/// Stores a record that an atomic read has found.
pub(crate) fn write_back(
    origin: Origin,
    key: Key,
    record: Record,
    status: ReplicaStatus,
    cx: &mut Context<'_>,
) {
    if let Err(why) = replica::check(cx.id, &key, &record, cx) {
        return cx.respond(origin, PeerResponse::Refused(why));
    }
    let ReplicaStatus { votes, write_floor: floor, purge_horizon: horizon } = status;
    let request = StoreOp::WriteBack { key, record, floor, horizon };
    cx.store(request, ReplicaStore::WriteBack { origin, votes });
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_quorum::Condition;

    use super::*;
    use crate::{
        context::{routing::Internal, waiters::StoreWaiter},
        testing::{Surroundings, id, key, record, version},
    };

    const VOTES: ReplicaStatus =
        ReplicaStatus { votes: true, write_floor: Timestamp::ZERO, purge_horizon: Timestamp::ZERO };

    /// Has n1 asked for a promise if it holds no value, and returns what waits for the store.
    fn ask_if_absent(surroundings: &mut Surroundings) -> Box<PromiseRequest> {
        let origin =
            Origin::Peer { node: id("n2"), via: 1, id: 2, format: crate::WireFormat::Base };
        let key = key("cat");
        let condition = Some(Condition::Absent);
        let prepare =
            Prepare { key, version: version(5), condition, known: None, gives_way: false };
        promise(origin, prepare, VOTES, &mut surroundings.context());
        match surroundings.stores().pop() {
            Some((
                StoreOp::Get { .. },
                StoreWaiter::Replica(ReplicaStore::Condition { request }),
            )) => request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_condition_that_fails_costs_no_promise() {
        let mut surroundings = Surroundings::new(3);
        let request = ask_if_absent(&mut surroundings);
        let held = PeerResponse::Found(Some(record(1)));
        condition_read(request, held, VOTES, &mut surroundings.context());
        assert!(surroundings.stores().is_empty());

        let request = ask_if_absent(&mut surroundings);
        let absent = PeerResponse::Found(None);
        condition_read(request, absent, VOTES, &mut surroundings.context());
        let stores = surroundings.stores();
        assert_matches!(&stores[..], [(StoreOp::Promise { .. }, _)], "{stores:?}");
    }

    #[test]
    fn a_promise_after_a_late_read_is_subject_to_the_current_floor_and_epoch() {
        let mut surroundings = Surroundings::new(3);
        let absent = || PeerResponse::Found(None);
        let floor = version(9).timestamp;
        let status = ReplicaStatus { write_floor: floor, ..VOTES };
        let request = ask_if_absent(&mut surroundings);
        condition_read(request, absent(), status, &mut surroundings.context());
        let promise = StoreOp::Promise { key: key("cat"), version: version(5), floor };
        assert_eq!(surroundings.store_requests(), [promise]);

        let mut request = ask_if_absent(&mut surroundings);
        request.epoch += 1;
        condition_read(request, absent(), VOTES, &mut surroundings.context());
        assert_eq!(surroundings.responses(), [PeerResponse::Refused(Refusal::NotOwner)]);
    }

    #[test]
    fn a_promise_to_settle_a_key_bypasses_the_limit_but_not_the_floor() {
        let mut surroundings = Surroundings::new(3);
        let status = ReplicaStatus { write_floor: version(5).timestamp, ..VOTES };
        let origin = Origin::Own { call: 1 };
        for ms in [4, 5] {
            promise_to_settle(origin, key("cat"), version(ms), status, &mut surroundings.context());
        }
        let response = PeerResponse::Below(status.write_floor);
        assert_eq!(surroundings.internal(), [Internal::Response { call: 1, response }]);
        let stores = surroundings.stores().into_iter().map(|(request, _)| request);
        let expected = StoreOp::AdoptPromise { key: key("cat"), version: version(5) };
        assert_eq!(stores.collect::<Vec<_>>(), [expected]);
    }
}
