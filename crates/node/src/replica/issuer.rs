//! This node as the owner that adds a write with a context to a key's sibling set, under a new dot.
//!
//! A dot covers all earlier dots of its writer. So the issuer starts from its own durable record, which has seen them all,
//! and runs one such update of a key at a time. Writes that arrive meanwhile share the next one.
//!
//! Whenever the store may have lost some of those dots, the issuer continues as a new writer. That includes every start,
//! because a node cannot always tell that a power failure or an old copy of its files has cost it the end of its log.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Instant,
};

use quorate_planted::planted;
use quorate_record::{
    CausalContext, Key, MAX_SIBLINGS, Record, SiblingSet, Timestamp, Version, Writer,
};

use crate::{
    Capacity, MAX_BATCH_BYTES, PeerResponse, PutOutcome, Refusal, RequestSettings, StoreOp,
    api::{
        peer::value_bytes,
        roots::sole_root,
        siblings::{SiblingCounts, SiblingOverflow, SiblingWrite},
    },
    context::{Context, routing::Origin, waiters::ReplicaStore},
    replica,
    replica::ReplicaStatus,
    request::participants::is_too_far_ahead,
};

/// A set with more writers per owner than this causes a purge round, after which it forgets the earlier ones.
const USUAL_WRITERS: usize = 4;

/// A context may not take a set beyond this many writers. Only forged contexts would.
const MAX_WRITERS: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Issuer {
    keys: BTreeMap<Key, KeyQueue>,
    /// The keys that have waiting writes, and no store operation in progress.
    ready: BTreeSet<Key>,
    /// The number of writes in `keys`.
    open: usize,
    /// The writer of this node's dots; `None` until it issues the next one.
    writer: Option<Writer>,
    wants_purge_round: bool,
    counts: SiblingCounts,
}

#[derive(Debug, Default)]
struct KeyQueue {
    waiting: Vec<Waiting>,
    /// The writes that are being stored, each with the set that it has produced and the number of its values.
    storing: Vec<(Origin, Record, usize)>,
    /// The state of this node when it last began to read the key.
    read_basis: ReadBasis,
}

/// The state that must not change while a key is read. A set that was read before the purge horizon rose may lack a
/// value below the new horizon, and raising its base would delete that value.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReadBasis {
    epoch: u64,
    votes: bool,
    purge_horizon: Timestamp,
}

impl ReadBasis {
    fn new(ReplicaStatus { votes, purge_horizon, .. }: ReplicaStatus, cx: &Context<'_>) -> Self {
        Self { epoch: cx.epoch.number, votes, purge_horizon }
    }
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

    /// Makes later dots those of a new writer, because the store may lose earlier ones.
    pub(crate) fn change_writer(&mut self) {
        self.writer = None;
    }

    /// Whether a set has had many writers since the last call.
    pub(crate) fn take_wants_purge_round(&mut self) -> bool {
        mem::take(&mut self.wants_purge_round)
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
    pub(crate) fn run(
        &mut self,
        status: impl Fn(&Key, &Context<'_>) -> ReplicaStatus,
        cx: &mut Context<'_>,
    ) {
        if !self.ready.is_empty() && cx.can_issue_version() {
            for key in mem::take(&mut self.ready) {
                if let Some(queue) = self.keys.get_mut(&key) {
                    queue.read_basis = ReadBasis::new(status(&key, cx), cx);
                }
                let read = StoreOp::Get { key: key.clone(), known: None };
                cx.store(read, ReplicaStore::IssuerRead { key });
            }
        }
    }

    /// Rejects the writes that wait for the clock, because its ceiling cannot be persisted.
    pub(crate) fn refuse_waiting(&mut self, why: &Refusal, cx: &mut Context<'_>) {
        for key in mem::take(&mut self.ready) {
            self.refuse(&key, &PeerResponse::Refused(why.clone()), cx);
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
        if self.keys.get(&key).is_some_and(|it| it.read_basis != ReadBasis::new(status, cx)) {
            return self.continue_with(key);
        }
        let set = match check_ownership(&key, status, cx) {
            Ok(()) if has_root(&held, settings, cx) => return self.refuse(&key, &held, cx),
            checked => checked.and_then(|()| starting_set(held, status, settings, cx)),
        };
        let mut set = match set {
            Ok(set) => set,
            Err(why) => return self.refuse(&key, &PeerResponse::Refused(why), cx),
        };
        let Some(queue) = self.keys.get_mut(&key) else { return };
        let mut batch_bytes = 0;
        for waiting in mem::take(&mut queue.waiting) {
            // Each write gets its own copy of the set.
            let has_room = batch_bytes < MAX_BATCH_BYTES;
            let version = match if has_room {
                next_version(&waiting, &set, settings, cx)
            } else {
                Ok(None)
            } {
                Ok(Some(version)) => with_writer(version, &mut self.writer),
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
            match check_limits(&next, &waiting.write, settings, cx.ring.owners()) {
                Ok(record) => {
                    self.wants_purge_round |= next.writers() > USUAL_WRITERS * cx.ring.owners();
                    batch_bytes += value_bytes(&record);
                    queue.storing.push((waiting.origin, record, next.len()));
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
        cx.store(write, ReplicaStore::IssuerWrite { key });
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
    fn refuse(&mut self, key: &Key, response: &PeerResponse, cx: &mut Context<'_>) {
        for Waiting { origin, .. } in self.keys.remove(key).unwrap_or_default().waiting {
            self.open -= 1;
            cx.respond(origin, response.clone());
        }
    }
}

/// Checks that this node may issue dots for a key.
fn check_ownership(key: &Key, status: ReplicaStatus, cx: &Context<'_>) -> Result<(), Refusal> {
    // A node that is still receiving the key may lack dots that it issued when it last owned the key.
    if !cx.ring.owns(&cx.id, quorate_ring::token(key.as_bytes())) || cx.is_suspended(cx.id) {
        return Err(Refusal::NotOwner);
    }
    status.votes.then_some(()).ok_or(Refusal::Overloaded)
}

/// Whether the key has a large collection, which cannot be a sibling.
fn has_root(held: &PeerResponse, settings: &RequestSettings, cx: &Context<'_>) -> bool {
    let now_ms = || cx.unix_time(settings.quorum.w()).earliest_ms();
    matches!(held, PeerResponse::Found(Some(it)) if sole_root(it).is_some() && !it.has_expired(now_ms()))
}

/// The set to which this node adds dots. Advances its clock past all versions that those must exceed.
fn starting_set(
    held: PeerResponse,
    status: ReplicaStatus,
    settings: &RequestSettings,
    cx: &mut Context<'_>,
) -> Result<SiblingSet, Refusal> {
    let mut set = match held {
        PeerResponse::Found(held) => held.as_ref().map(SiblingSet::from).unwrap_or_default(),
        PeerResponse::Refused(why) => return Err(why),
        _ => return Err(Refusal::Malformed),
    };
    let least = set.version().timestamp.max(status.write_floor).max(status.purge_horizon);
    if cx.observe_version(least).is_err() {
        return Err(Refusal::ClockAhead);
    }
    // Readers get no context for an expired value, so no write would replace it.
    if cx.unix_time(settings.quorum.w()).has_expired(set.first_expiry_ms()) == Some(true) {
        set.remove_expired(u64::MAX);
    }
    planted!(IssuerDropsExpiringValue, set.remove_expired(u64::MAX));
    planted!(IssuerIgnoresItsSet, set = SiblingSet::default());
    Ok(set)
}

/// Issues the version of a write to `set`. Returns `None` if the clock has to persist its ceiling first.
fn next_version(
    waiting: &Waiting,
    set: &SiblingSet,
    settings: &RequestSettings,
    cx: &mut Context<'_>,
) -> Result<Option<Version>, Refusal> {
    let context = &waiting.write.context;
    if waiting.until <= cx.now.instant {
        return Err(Refusal::TooLate);
    }
    // This node's own coordinator has checked that with the quorum of the request.
    let is_own = matches!(waiting.origin, Origin::Own { .. });
    if !is_own && is_too_far_ahead(&waiting.write.key, settings.quorum, cx) {
        return Err(Refusal::ClockAhead);
    }
    if set.writers() > MAX_WRITERS && !set.covers(context) {
        return Err(Refusal::Malformed);
    }
    cx.observe_version(context.version().timestamp).map_err(|_| Refusal::TooFarAhead)?;
    Ok(cx.issue_version())
}

/// Gives a version the issuer's writer. A new writer is named after the timestamp of its first dot, which is unique.
fn with_writer(version: Version, writer: &mut Option<Writer>) -> Version {
    let mut new = Writer { incarnation: version.timestamp.bits(), ..version.writer };
    planted!(DotsOutliveDisk, new.incarnation = 1);
    Version { writer: *writer.get_or_insert(new), ..version }
}

/// Returns the record of the set that a write has produced. A delete adds no value, so it only has to fit into a record.
fn check_limits(
    set: &SiblingSet,
    write: &SiblingWrite,
    settings: &RequestSettings,
    owners: usize,
) -> Result<Record, SiblingOverflow> {
    let (limit_values, limit_bytes) = if write.context.is_for_restore(&write.key) {
        // A backup can hold the merged sets of all owners, or come from a cluster with a smaller N.
        (CausalContext::MAX_RESTORED_SIBLINGS, settings.max_value_bytes)
    } else {
        // Owners that were separated can then merge their sets into one record.
        (MAX_SIBLINGS, settings.max_value_bytes / owners)
    };
    let values = set.len();
    let bytes = set.siblings().map(|sibling| sibling.value.len()).sum();
    let is_within_limits =
        write.value.is_none() || (values <= limit_values && bytes <= limit_bytes);
    let record = is_within_limits.then(|| set.to_record()).filter(Record::is_within_limit);
    record.ok_or(SiblingOverflow { values, bytes, limit_bytes })
}
