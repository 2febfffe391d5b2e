//! This node as the owner that adds a write with a context to a key's sibling set, under a new dot.
//!
//! A dot covers all earlier dots of its writer. So the issuer starts from its own durable record, which has seen them all,
//! and runs one such update of a key at a time. Writes that arrive meanwhile share the next one.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_record::{
    Attributes, CausalContext, Key, MAX_SIBLINGS, MediaType, Record, SiblingSet, Timestamp, Version,
};

use crate::{
    Capacity, PeerResponse, PutOutcome, Refusal, RequestSettings, StoreOp,
    context::Context,
    coordinator::is_too_far_ahead,
    replica::{self, ReplicaStatus},
    routing::{Origin, StoreWaiter},
};

/// The limit on the writers that a set remembers. Only forged contexts reach it, because each purge round lets the set
/// forget the writers before it.
const MAX_WRITERS: usize = 1_024;

/// A write with a context, as a coordinator sends it to an owner.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiblingWrite {
    /// The key.
    pub key: Key,
    /// The values that the write replaces.
    pub context: CausalContext,
    /// The new value; `None` for a delete.
    pub value: Option<Bytes>,
    /// The media type of the value.
    pub media_type: Option<MediaType>,
    /// How long the write may wait for its turn.
    pub timeout: Duration,
}

/// The size that a key would have after a write, which exceeds a limit.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the key would have {values} values with {bytes} bytes, and the limits for writes with a context are {MAX_SIBLINGS} \
     values and {limit_bytes} bytes; read its siblings, and replace them with one smaller value"
)]
pub struct SiblingOverflow {
    /// The number of values.
    pub values: usize,
    /// Their total size.
    pub bytes: usize,
    /// The limit on their total size.
    pub limit_bytes: usize,
}

/// How many values the writes with a context have left in their keys, on the owner that executed them.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiblingCounts {
    /// The number of writes by the number of values that they left.
    pub writes: BTreeMap<usize, u64>,
    /// The number of writes that were rejected because they exceeded a limit.
    pub rejected: u64,
}

impl SiblingWrite {
    /// A write without a media type.
    #[must_use]
    pub const fn new(
        key: Key,
        context: CausalContext,
        value: Option<Bytes>,
        timeout: Duration,
    ) -> Self {
        Self { key, context, value, media_type: None, timeout }
    }

    fn record(&self, version: Version) -> Record {
        let mut attributes = Attributes::default();
        attributes.media_type = self.media_type.clone();
        Record { version, expires_ms: None, value: self.value.clone() }.with_attributes(&attributes)
    }
}

impl SiblingOverflow {
    /// Creates the error from its fields.
    #[must_use]
    pub const fn new(values: usize, bytes: usize, limit_bytes: usize) -> Self {
        Self { values, bytes, limit_bytes }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Issuer {
    keys: BTreeMap<Key, KeyQueue>,
    /// The keys that have waiting writes, and no store operation in progress.
    ready: BTreeSet<Key>,
    /// The number of writes in `keys`.
    open: usize,
    counts: SiblingCounts,
}

#[derive(Debug, Default)]
struct KeyQueue {
    waiting: Vec<Waiting>,
    /// The writes that are being stored, each with the set that it has produced and the number of its values.
    storing: Vec<(Origin, Record, usize)>,
}

#[derive(Debug)]
struct Waiting {
    origin: Origin,
    write: SiblingWrite,
    until: Instant,
}

impl Issuer {
    pub(crate) const fn counts(&self) -> &SiblingCounts {
        &self.counts
    }

    /// Queues a coordinator's request.
    pub(crate) fn serve(&mut self, origin: Origin, write: SiblingWrite, cx: &mut Context<'_>) {
        if cx.is_full(Capacity::SiblingWrites, self.open) {
            return cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
        }
        if !self.keys.contains_key(&write.key) {
            self.ready.insert(write.key.clone());
        }
        self.open += 1;
        let until = cx.now.instant + write.timeout;
        self.keys.entry(write.key.clone()).or_default().waiting.push(Waiting {
            origin,
            write,
            until,
        });
    }

    /// Reads the keys that have waiting writes, once the clock can issue versions.
    pub(crate) fn run(&mut self, cx: &mut Context<'_>) {
        if !self.ready.is_empty() && cx.can_issue_version() {
            for key in mem::take(&mut self.ready) {
                let read = StoreOp::Get { key: key.clone(), known: None };
                cx.store(read, StoreWaiter::IssuerRead { key });
            }
        }
    }

    /// Rejects the writes that wait for the clock, because its ceiling cannot be persisted.
    pub(crate) fn refuse_waiting(&mut self, why: &Refusal, cx: &mut Context<'_>) {
        for key in mem::take(&mut self.ready) {
            self.refuse(&key, why, cx);
        }
    }

    /// Applies the waiting writes of a key to its record, and stores the result.
    pub(crate) fn key_read(
        &mut self,
        key: Key,
        held: PeerResponse,
        status: ReplicaStatus,
        settings: &RequestSettings,
        cx: &mut Context<'_>,
    ) {
        let mut set = match starting_set(&key, held, status, settings, cx) {
            Ok(set) => set,
            Err(why) => return self.refuse(&key, &why, cx),
        };
        let Some(queue) = self.keys.get_mut(&key) else { return };
        // N owners that were separated can then always merge their sets into one record.
        let limit_bytes = settings.max_value_bytes / cx.ring.owners();
        for waiting in mem::take(&mut queue.waiting) {
            let version = match next_version(&waiting, cx) {
                Ok(Some(version)) => version,
                Ok(None) => {
                    queue.waiting.push(waiting);
                    continue;
                }
                Err(why) => {
                    self.open -= 1;
                    cx.respond(waiting.origin, PeerResponse::Refused(why));
                    continue;
                }
            };
            let mut next = set.clone();
            next.write(&waiting.write.context, waiting.write.record(version));
            let mut horizon = status.purge_horizon;
            planted!(IssuerForgetsHorizon, horizon = Timestamp::ZERO);
            // Otherwise a late hint could bring back a value whose tombstone has been purged.
            next.raise_base(horizon);
            match check_limits(&next, &waiting.write, limit_bytes, cx.unix_ms()) {
                Ok(values) => {
                    queue.storing.push((waiting.origin, next.to_record(), values));
                    set = next;
                }
                Err(overflow) => {
                    self.open -= 1;
                    self.counts.rejected += 1;
                    cx.respond(waiting.origin, PeerResponse::TooManySiblings(overflow));
                }
            }
        }
        let Some((_, record, _)) = queue.storing.last() else { return self.continue_with(key) };
        let (floor, horizon) = replica::limits(status);
        let write = StoreOp::Write { key: key.clone(), record: record.clone(), floor, horizon };
        cx.store(write, StoreWaiter::IssuerWrite { key });
    }

    /// Responds to the writes that have been stored.
    pub(crate) fn key_stored(&mut self, key: Key, outcome: &PutOutcome, cx: &mut Context<'_>) {
        let Some(queue) = self.keys.get_mut(&key) else { return };
        for (origin, record, values) in mem::take(&mut queue.storing) {
            self.open -= 1;
            let response = match outcome {
                PutOutcome::Stored | PutOutcome::Superseded(_) => {
                    *self.counts.writes.entry(values).or_default() += 1;
                    PeerResponse::Issued(record)
                }
                PutOutcome::Below(at) => {
                    let _ = cx.observe_version(*at); // a version that is too far ahead is ignored
                    PeerResponse::Refused(Refusal::TooLate)
                }
                PutOutcome::Refused(why) => PeerResponse::Refused(why.clone()),
            };
            cx.respond(origin, response);
        }
        self.continue_with(key);
    }

    fn continue_with(&mut self, key: Key) {
        match self.keys.get(&key) {
            Some(queue) if !queue.waiting.is_empty() => _ = self.ready.insert(key),
            _ => _ = self.keys.remove(&key),
        }
    }

    /// Rejects all writes of a key that has no store operation in progress.
    fn refuse(&mut self, key: &Key, why: &Refusal, cx: &mut Context<'_>) {
        for Waiting { origin, .. } in self.keys.remove(key).unwrap_or_default().waiting {
            self.open -= 1;
            cx.respond(origin, PeerResponse::Refused(why.clone()));
        }
    }
}

/// Checks that this node may issue dots for a key, and advances its clock past all versions that they must exceed.
fn starting_set(
    key: &Key,
    held: PeerResponse,
    status: ReplicaStatus,
    settings: &RequestSettings,
    cx: &mut Context<'_>,
) -> Result<SiblingSet, Refusal> {
    // A node that is still receiving the key may lack dots that it issued when it last owned the key.
    if !cx.ring.owns(&cx.id, quorate_ring::token(key.as_bytes())) {
        return Err(Refusal::NotOwner);
    }
    if !status.votes {
        return Err(Refusal::Overloaded);
    }
    let mut set = match held {
        PeerResponse::Found(held) => held.as_ref().map(SiblingSet::from).unwrap_or_default(),
        PeerResponse::Refused(why) => return Err(why),
        _ => return Err(Refusal::Malformed),
    };
    let least = set.version().timestamp.max(status.write_floor).max(status.purge_horizon);
    if cx.observe_version(least).is_err() || is_too_far_ahead(key, settings.quorum, cx) {
        return Err(Refusal::ClockAhead);
    }
    planted!(IssuerIgnoresItsSet, set = SiblingSet::default());
    Ok(set)
}

/// Issues the version of a write. Returns `None` if the clock has to persist its ceiling first.
fn next_version(waiting: &Waiting, cx: &mut Context<'_>) -> Result<Option<Version>, Refusal> {
    if waiting.until <= cx.now.instant {
        return Err(Refusal::TooLate);
    }
    let seen = waiting.write.context.version().timestamp;
    cx.observe_version(seen).map_err(|_| Refusal::TooFarAhead)?;
    let mut version = cx.issue_version();
    planted!(DotsOutliveDisk, version.iter_mut().for_each(|it| it.writer.incarnation = 1));
    Ok(version)
}

/// Returns the number of values that a write has left in `set`. A delete adds none, so only a limit on writers applies to it.
fn check_limits(
    set: &SiblingSet,
    write: &SiblingWrite,
    limit_bytes: usize,
    unix_ms: u64,
) -> Result<usize, SiblingOverflow> {
    let live = set.siblings().filter(|it| it.expires_ms.is_none_or(|at_ms| at_ms > unix_ms));
    let (values, bytes) =
        live.fold((0, 0), |(values, bytes), it| (values + 1, bytes + it.value.len()));
    let is_too_large = write.value.is_some() && (values > MAX_SIBLINGS || bytes > limit_bytes);
    match is_too_large || set.writers() > MAX_WRITERS {
        true => Err(SiblingOverflow { values, bytes, limit_bytes }),
        false => Ok(values),
    }
}
