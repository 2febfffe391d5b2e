//! Stores the record of a round together with a promise for the next round, so that both share a sync.

use quorate_record::{Key, Record, Timestamp, Version};

use crate::{
    Output, PeerResponse, PutOutcome, StoreOp,
    context::{Context, ids::IdMap, routing::Origin, waiters::ReplicaStore},
    replica,
    replica::ReplicaStatus,
};

/// The requests that wait for the store.
#[derive(Debug, Default)]
pub(crate) struct PromisesAhead(IdMap<PendingRequest>);

#[derive(Debug)]
struct PendingRequest {
    origin: Origin,
    votes: bool,
    /// The outcome of the operation that has completed first.
    first: Option<PutOutcome>,
}

impl PromisesAhead {
    pub(crate) fn serve(
        &mut self,
        origin: Origin,
        key: Key,
        record: Record,
        next: Timestamp,
        status: ReplicaStatus,
        cx: &mut Context<'_>,
    ) {
        let promise = Version { timestamp: next, ..record.version };
        if promise <= record.version
            || replica::check(cx.id, &key, &Record::tombstone(promise), cx).is_err()
        {
            return replica::put(origin, key, record, status, cx);
        }
        cx.note_promise(&key, promise);
        let id = cx.fresh_id();
        let (floor, horizon) = replica::limits(status);
        self.0.insert(id, PendingRequest { origin, votes: status.votes, first: None });
        let promise = StoreOp::PromiseAhead { key: key.clone(), record: record.version, next };
        let write = StoreOp::Write { key, record, floor, horizon };
        cx.store(write, ReplicaStore::PutAndPromise { id, is_promise: false });
        cx.store(promise, ReplicaStore::PutAndPromise { id, is_promise: true });
    }

    /// Handles the outcome of the write or of the promise, and responds after both.
    pub(crate) fn stored(
        &mut self,
        id: u64,
        is_promise: bool,
        outcome: PutOutcome,
        cx: &mut Context<'_>,
    ) {
        let Some(PendingRequest { origin, votes, first }) = self.0.remove(&id) else { return };
        let Some(first) = first else {
            self.0.insert(id, PendingRequest { origin, votes, first: Some(outcome) });
            return;
        };
        let response = match if is_promise { (first, outcome) } else { (outcome, first) } {
            (PutOutcome::Stored, PutOutcome::Stored) => PeerResponse::Known { has_promised: true },
            (write, _) => PeerResponse::Put(write),
        };
        cx.respond_as_replica(votes, origin, response);
    }
}

/// Releases promises that their coordinator has not used.
pub(crate) fn release(origin: Origin, promises: Vec<(Key, Version)>, cx: &mut Context<'_>) {
    cx.output(Output::Store { id: 0, op: StoreOp::ReleasePromises { promises } });
    cx.respond(origin, PeerResponse::Released);
}
