//! The in-memory state of the hint for one (target, key) pair.

use quorate_planted::planted;
use quorate_record::{Hint, HintKind, Key, NodeId, Record, Version};

use crate::Offer;

/// The number of bytes that a hint counts toward
/// [`HintOptions::max_bytes`](crate::HintOptions::max_bytes). This is the size of its frame in the
/// hint log of `quorate-storage`.
#[must_use]
pub fn hint_bytes(hint: &Hint) -> u64 {
    Held::from(hint).frame_bytes()
}

/// The part of a hint's size that depends on its record.
fn record_bytes(Record { version, expires_ms, value }: &Record) -> u64 {
    let value = value.as_ref().map_or(0, |value| 4 + value.len());
    let expiry = if expires_ms.is_some() { 8 } else { 0 };
    (version.writer.node.as_str().len() + expiry + value) as u64
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) record: Record,
    pub(crate) kind: HintKind,
    pub(crate) added_ms: u64,
    /// The size of the hint's frame without padding.
    bytes: u64,
}

impl Held {
    pub(crate) const fn frame_bytes(&self) -> u64 {
        self.bytes.next_multiple_of(8)
    }

    /// Whether this hint makes `other` redundant: its record includes the other, and it is required
    /// if `other` is.
    fn covers(&self, other: &Self) -> bool {
        self.kind >= other.kind && self.record.includes(&other.record)
    }

    /// Merges two hints. The result has the merged record, and is required if either hint is.
    pub(crate) fn join(self, other: Self) -> Self {
        let kind = self.kind.max(other.kind);
        let mut merged = self.record.merge_siblings(&other.record);
        planted!(HintKeepsGreaterSet, merged = None);
        let joined = match merged {
            None if self.record >= other.record => self,
            None => other,
            Some(record) => {
                let bytes = self.bytes - record_bytes(&self.record) + record_bytes(&record);
                Self { record, kind, added_ms: self.added_ms.max(other.added_ms), bytes }
            }
        };
        Self { kind, ..joined }
    }

    pub(crate) fn to_hint(&self, target: NodeId, key: &Key) -> Hint {
        let Self { record, kind, added_ms, .. } = self;
        Hint { target, key: key.clone(), record: record.clone(), kind: *kind, added_ms: *added_ms }
    }
}

impl From<&Hint> for Held {
    fn from(hint: &Hint) -> Self {
        const FRAME_HEADER_BYTES: usize = 24;
        /// The encoded size of a hint's fixed-width fields, excluding the expiry time and the
        /// value's length.
        const FIXED_BYTES: usize = 8 + 1 + 1 + (8 + 8 + 1) + 2 + 1 + 1;
        let names = hint.target.as_str().len() + hint.key.as_bytes().len();
        Self {
            record: hint.record.clone(),
            kind: hint.kind,
            added_ms: hint.added_ms,
            bytes: (FRAME_HEADER_BYTES + FIXED_BYTES + names) as u64 + record_bytes(&hint.record),
        }
    }
}

/// The state of one (target, key) pair: its durable hint, and the pending writes that will replace
/// it. The book keeps a `Pair` in memory only while an operation on it is in progress. All other
/// hints exist only in the durable queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pair {
    /// The offers that are waiting for the lookup of the durable hint, or `None` if no lookup is
    /// pending.
    pub(crate) looking_up: Option<Vec<(u64, Held)>>,
    /// The record whose hint is to be removed after that lookup.
    pub(crate) withdrawn: Option<Record>,
    /// Whether the hint is being delivered.
    pub(crate) delivering: bool,
    /// The number of offered hints for this pair that are waiting for queue space.
    pub(crate) awaiting_space: usize,
    durable: Option<Held>,
    pending: Vec<(u64, Held)>, // writes in progress, with their request ids
}

impl Pair {
    /// Creates a pair whose durable hint has yet to be looked up.
    pub(crate) fn unknown() -> Self {
        Self { looking_up: Some(Vec::new()), ..Self::default() }
    }

    /// Creates a pair whose durable hint is known.
    pub(crate) fn holding(durable: Option<Held>) -> Self {
        Self { durable, ..Self::default() }
    }

    /// Whether no lookup, write, delivery or offer is in progress for this pair.
    pub(crate) fn is_idle(&self) -> bool {
        let waits = self.looking_up.is_some() || self.awaiting_space > 0 || self.delivering;
        !waits && self.pending.is_empty()
    }

    pub(crate) fn durable(&self) -> Option<&Held> {
        self.durable.as_ref()
    }

    pub(crate) fn durable_bytes(&self) -> u64 {
        self.durable.as_ref().map_or(0, Held::frame_bytes)
    }

    pub(crate) fn pending_bytes(&self) -> u64 {
        self.pending.iter().map(|(_, held)| held.frame_bytes()).sum()
    }

    /// All known hints of the pair: durable, pending and offered.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Held> {
        let looking_up = self.looking_up.iter().flatten();
        self.durable.iter().chain(self.pending.iter().chain(looking_up).map(|(_, held)| held))
    }

    /// Whether the durable hint may be dropped.
    pub(crate) fn is_droppable(&self) -> bool {
        let is_needed = self.awaiting_space > 0 || !self.pending.is_empty();
        planted!(OwedHintDropped, return !is_needed && self.durable.is_some());
        !is_needed && self.durable.as_ref().is_some_and(|held| held.kind == HintKind::BEST_EFFORT)
    }

    /// Returns the outcome of an offer if an existing hint makes it redundant, or `None` if it has
    /// to be written.
    pub(crate) fn answer(&self, offered: &Held) -> Option<Offer> {
        let durable = self.durable.iter().map(|held| (None, held));
        let pending = self.pending.iter().map(|(id, held)| (Some(*id), held));
        let (after, held) = durable.chain(pending).find(|(_, held)| held.covers(offered))?;
        Some(if held.record == offered.record {
            Offer::AlreadyHeld { after }
        } else {
            Offer::Superseded { by: held.record.version, after }
        })
    }

    /// Merges `offered` with the durable and pending hints, and returns the hint to write.
    pub(crate) fn joined(&self, offered: Held) -> Held {
        let held = self.durable.iter().chain(self.pending.iter().map(|(_, held)| held));
        held.cloned().fold(offered, |joined, held| held.join(joined))
    }

    pub(crate) fn begin(&mut self, id: u64, held: Held) {
        self.pending.push((id, held));
    }

    /// Completes the pending write with this `id`, and returns its hint. `durable` is whether the
    /// write succeeded.
    pub(crate) fn end(&mut self, id: u64, durable: bool) -> Option<Held> {
        let at = self.pending.iter().position(|(pending, _)| *pending == id)?;
        let (_, held) = self.pending.remove(at);
        if durable {
            self.durable = Some(match self.durable.take() {
                Some(before) => before.join(held.clone()),
                None => held.clone(),
            });
        }
        Some(held)
    }

    /// Discards the hints that are obsolete now that the target has accepted `taken`. Returns the
    /// version up to which the durable queue can discard them too, or `None` if the queue must not
    /// be changed.
    pub(crate) fn taken(&mut self, taken: &Record) -> Option<Version> {
        let pending = self.pending.len();
        let was_durable = self.durable.take_if(|held| taken.includes(&held.record)).is_some();
        self.pending.retain(|(_, held)| !taken.includes(&held.record));
        let mut left = self.durable.iter().chain(self.pending.iter().map(|(_, held)| held));
        let queued = left.any(|held| held.record.version <= taken.version);
        let changed = was_durable || self.pending.len() < pending;
        (changed && !queued).then_some(taken.version)
    }

    pub(crate) fn drop_durable(&mut self) -> Option<Version> {
        self.durable.take().map(|held| held.record.version)
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::{Timestamp, Writer, encode_hint};

    use super::*;

    #[test]
    fn the_size_of_a_hint_is_that_of_its_frame() {
        let writer = Writer { node: NodeId::new("node-1").unwrap(), incarnation: 1 };
        let version = Version { timestamp: Timestamp::from_wall_ms(1), writer };
        let mut record = Record::live(version, "meow");
        for value in [Some("meow".into()), Some("".into()), None] {
            for expires_ms in [None, Some(7)] {
                record.value = value.clone();
                record.expires_ms = expires_ms;
                let target = NodeId::new("n2").unwrap();
                let key = Key::new("cat").unwrap();
                let record = record.clone();
                let kind = HintKind::REQUIRED;
                let hint = Hint { target, key, record, kind, added_ms: 1 };
                let mut bytes = vec![0; 24];
                encode_hint(&hint, &mut bytes);
                assert_eq!(hint_bytes(&hint), bytes.len().next_multiple_of(8) as u64);
            }
        }
    }
}
