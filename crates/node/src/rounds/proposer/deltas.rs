//! Sends the record of a round as a delta to the owners that probably hold the previous one (`docs/design/rounds.md`).

use std::collections::VecDeque;

use quorate_planted::buggify;
use quorate_record::{Key, NodeId, Record, Version, internal::Delta};

use crate::{
    api::peer::value_bytes,
    context::Context,
    replica::delta_bases::{MIN_DELTA_VALUE_BYTES, is_large},
};

/// The length of a match that ends a changed part. Shorter ones occur by chance in the framing of collections.
const ANCHOR_BYTES: usize = 32;
/// The number of missing bases that are remembered.
const MAX_MISSES: usize = 64;

/// The record that a swap replaces, and what is known about its owners.
#[derive(Debug, Default)]
pub(super) struct Base {
    pub(super) record: Option<Record>,
    /// The version that each owner has reported with its promise.
    reported: Vec<(NodeId, Option<Version>)>,
}

impl Base {
    pub(super) fn note_report(&mut self, owner: NodeId, held: Option<&Record>) {
        self.reported.retain(|(other, _)| *other != owner);
        self.reported.push((owner, held.map(|record| record.version)));
    }

    /// Whether an owner has reported another record than the base of `delta`.
    pub(super) fn is_missing_on(&self, owner: NodeId, delta: &Delta) -> bool {
        self.reported.iter().any(|(other, held)| *other == owner && *held != Some(delta.base))
    }

    /// The delta that produces `record`, if that halves the message.
    pub(super) fn take_delta(&mut self, record: &Record, cx: &Context<'_>) -> Option<Delta> {
        let base = self.record.take().filter(|_| cx.ring.owners() > 1)?;
        if buggify!(SmallDeltas) {
            return Delta::between(&base, record, 1);
        }
        let bytes = value_bytes(record);
        if bytes.min(2 * value_bytes(&base)) < MIN_DELTA_VALUE_BYTES {
            return None;
        }
        Delta::between(&base, record, ANCHOR_BYTES).filter(|it| it.encoded_bytes() <= bytes / 2)
    }
}

/// Whether the next round of a key would have to fetch this large record from the owners, unless this node keeps it.
pub(super) fn is_costly_to_fetch(key: &Key, record: &Record, cx: &Context<'_>) -> bool {
    is_large(record) && !cx.owns(cx.id, key)
}

/// The owners that have recently lacked the base of a delta, with the token of its key.
///
/// Each gets the next record of that key whole. A distant owner would otherwise never catch up with a busy key, because later
/// deltas arrive before the record that it has asked for.
#[derive(Debug, Default)]
pub(super) struct Misses(VecDeque<(NodeId, u64)>);

impl Misses {
    pub(super) fn insert(&mut self, owner: NodeId, key: &Key) {
        self.remove(owner, key);
        if self.0.len() == MAX_MISSES {
            self.0.pop_front();
        }
        self.0.push_back((owner, quorate_ring::token(key.as_bytes())));
    }

    /// Returns whether the owner has had a miss for this key.
    pub(super) fn remove(&mut self, owner: NodeId, key: &Key) -> bool {
        let miss = (owner, quorate_ring::token(key.as_bytes()));
        self.0.iter().position(|it| *it == miss).and_then(|at| self.0.remove(at)).is_some()
    }
}
