//! The store of one node, in memory.

use std::collections::{BTreeMap, BTreeSet};

use quorate_hints::hint_bytes;
use quorate_node::{
    GroupSketch, Notes, PeerResponse, PutOutcome, Refusal, Sketch, StoreOp, StoreResult, Symbol,
    internal::{Lookup, LookupResult, LookupResults, MAX_BATCHED_RECORD_BYTES, Wanted},
};
use quorate_record::{
    Digest, Hint, HintKind, HintSummary, HintsFound, HintsHeld, Key, NodeId, Record, Timestamp,
    Version,
};

/// A store that completes every operation immediately and loses nothing. It has no promises.
#[derive(Clone)]
pub(crate) struct Disk {
    /// The incarnation that the node is in.
    pub(crate) incarnation: u64,
    pub(crate) notes: Notes,
    frames: u64,
    pub(crate) records: BTreeMap<Key, Record>,
    hints: BTreeMap<(NodeId, Key), Hint>,
    pub(crate) ceiling: Option<Timestamp>,
    /// The keys whose records cannot be read.
    pub(crate) damaged: BTreeSet<Key>,
    pub(crate) full: bool,
    /// There is room for hints only.
    pub(crate) store_full: bool,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            incarnation: 1,
            notes: Notes::default(),
            frames: 0,
            records: BTreeMap::new(),
            hints: BTreeMap::new(),
            ceiling: None,
            damaged: BTreeSet::new(),
            full: false,
            store_full: false,
        }
    }
}

impl Disk {
    pub(crate) fn execute(&mut self, op: StoreOp) -> StoreResult {
        match op {
            StoreOp::ReserveClock { .. }
            | StoreOp::PersistHint { .. }
            | StoreOp::SaveNotes { .. }
                if self.full =>
            {
                StoreResult::Written(PutOutcome::Refused(Refusal::DiskFull))
            }
            StoreOp::SaveNotes { notes } => {
                self.frames += 1;
                self.notes = notes;
                StoreResult::Written(PutOutcome::Stored)
            }
            StoreOp::LastSequence => StoreResult::Counted(self.frames),
            StoreOp::CountPurgeable { .. } => {
                let tombstones = self.records.values().filter(|record| record.is_tombstone());
                StoreResult::Counted(tombstones.count() as u64)
            }
            StoreOp::Purge { .. } => {
                let horizon = self.notes.horizon;
                self.records.retain(|_, record| {
                    !record.is_tombstone() || record.version.timestamp >= horizon
                });
                StoreResult::Purged { next: None }
            }
            StoreOp::Write { key, record, floor, horizon }
            | StoreOp::WriteBack { key, record, floor, horizon } => {
                StoreResult::Written(self.write(key, record, floor, horizon))
            }
            StoreOp::Merge { key, record, horizon } => {
                StoreResult::Written(self.write(key, record, Timestamp::ZERO, horizon))
            }
            StoreOp::Repair { key, record } => {
                StoreResult::Written(self.write(key, record, Timestamp::ZERO, Timestamp::ZERO))
            }
            StoreOp::Version { key } => self.execute(StoreOp::Get { key, known: None }),
            StoreOp::ReadBatch(lookups) => {
                let results = lookups.iter().map(|lookup| self.look_up(lookup)).collect();
                let batch = LookupResults { results, horizon: Timestamp::ZERO };
                StoreResult::Read(PeerResponse::ReadBatch(batch))
            }
            StoreOp::ListPromises { .. } => StoreResult::Promises(Vec::new()),
            StoreOp::ReviewPromises { .. } => StoreResult::PromiseTable(Box::default()),
            StoreOp::ListUnfinished => {
                StoreResult::Read(PeerResponse::Stamps { items: Vec::new(), complete: true })
            }
            StoreOp::ReserveClock { ceiling } => {
                self.ceiling = Some(ceiling);
                StoreResult::Written(PutOutcome::Stored)
            }
            StoreOp::PersistHint { hint } => {
                self.hints.insert((hint.target, hint.key.clone()), hint);
                StoreResult::Written(PutOutcome::Stored)
            }
            StoreOp::LookUpHint { target, key } => {
                StoreResult::Hint(Ok(self.hints.get(&(target, key)).cloned().map(Box::new)))
            }
            StoreOp::FindHint { key } => {
                let of_key = self.hints.values().filter(|hint| hint.key == key);
                let found = of_key.map(|hint| hint.record.clone()).max();
                StoreResult::Read(PeerResponse::Found(found))
            }
            StoreOp::ReadHints { target, max_hints, .. } => {
                let chosen = self.hints.values().filter(|hint| hint.target == target);
                self.read_hints(chosen.take(max_hints))
            }
            StoreOp::ReadBestEffortHints { added_until_ms, max_hints, .. } => {
                let chosen = self.hints.values().filter(|hint| {
                    hint.kind == HintKind::Courtesy && hint.added_ms <= added_until_ms
                });
                self.read_hints(chosen.take(max_hints))
            }
            StoreOp::Get { key, .. } if self.damaged.contains(&key) => {
                StoreResult::Read(PeerResponse::Refused(Refusal::Damaged))
            }
            StoreOp::Get { key, known } => {
                let found = self.records.get(&key).cloned();
                let is_known = known.is_some_and(|known| {
                    found.as_ref().is_some_and(|record| record.stamp() == known)
                });
                StoreResult::Read(if is_known {
                    PeerResponse::Version(known.map(|stamp| stamp.version))
                } else {
                    PeerResponse::Found(found)
                })
            }
            StoreOp::Digests { sets } => {
                let digest = |ranges: &Vec<_>| {
                    let mut digest = Digest::default();
                    for (token, _, record) in self.within(ranges) {
                        digest.add(record.stamp().digest_hash(token));
                    }
                    digest
                };
                StoreResult::Read(PeerResponse::Digests(sets.iter().map(digest).collect()))
            }
            StoreOp::Buckets { ranges } => {
                let mut digests: BTreeMap<u64, Digest> = BTreeMap::new();
                for range in &ranges {
                    (range.start() >> 52..=range.end() >> 52).for_each(|bucket| {
                        digests.entry(bucket).or_default();
                    });
                }
                for (token, _, record) in self.within(&ranges) {
                    let digest = digests.entry(token >> 52).or_default();
                    digest.add(record.stamp().digest_hash(token));
                }
                StoreResult::Read(PeerResponse::Digests(digests.into_values().collect()))
            }
            StoreOp::Sketches { sets, cells } => {
                let group = |ranges: &Vec<_>| {
                    let mut group =
                        GroupSketch { digest: Digest::default(), sketch: Sketch::new(cells) };
                    for (token, _, record) in self.within(ranges) {
                        let hash = record.stamp().digest_hash(token);
                        let timestamp = record.version.timestamp.bits();
                        let is_tombstone = record.is_tombstone();
                        group.digest.add(hash);
                        group.sketch.add(&Symbol::hashed(token, timestamp, hash, is_tombstone));
                    }
                    group
                };
                StoreResult::Read(PeerResponse::Sketches(sets.iter().map(group).collect()))
            }
            StoreOp::ListStamps { ranges, limit } => {
                let all = self.within(&ranges);
                let complete = all.len() <= limit;
                let items = all.into_iter().take(limit);
                let items = items.map(|(token, _, record)| (token, record.stamp())).collect();
                StoreResult::Read(PeerResponse::Stamps { items, complete })
            }
            StoreOp::Fetch { tokens, .. } => {
                let all = self.within(&[0..=u64::MAX]);
                let wanted = all.into_iter().filter(|(token, ..)| tokens.contains(token));
                let records = wanted.map(|(_, key, record)| (key.clone(), record.clone()));
                StoreResult::Read(PeerResponse::Fetched(records.collect()))
            }
            other => panic!("this store does not support {other:?}"),
        }
    }

    fn look_up(&self, Lookup { key, wanted }: &Lookup) -> LookupResult {
        match (wanted, self.records.get(key)) {
            _ if self.damaged.contains(key) => LookupResult::Skipped,
            (Wanted::Comparison(stamp), Some(it)) if it.stamp() == *stamp => LookupResult::Same,
            (Wanted::Comparison(_), _) => LookupResult::Different,
            (_, None) => LookupResult::Absent,
            (Wanted::Version, Some(record)) => LookupResult::Version(record.version),
            (Wanted::Record, Some(record)) => match &record.value {
                Some(value) if value.len() > MAX_BATCHED_RECORD_BYTES => LookupResult::Skipped,
                _ => LookupResult::Record(record.clone()),
            },
        }
    }

    fn write(
        &mut self,
        key: Key,
        record: Record,
        floor: Timestamp,
        horizon: Timestamp,
    ) -> PutOutcome {
        if self.full || self.store_full {
            return PutOutcome::Refused(Refusal::DiskFull);
        }
        let held = self.records.get(&key);
        let timestamp = record.version.timestamp;
        let is_too_old = timestamp < floor || (held.is_none() && timestamp < horizon);
        if held.is_none_or(|held| *held < record) && is_too_old {
            return PutOutcome::Below(floor.max(horizon));
        }
        self.frames += 1;
        if self.records.get(&key).is_none_or(|held| record >= *held) {
            self.damaged.remove(&key);
        }
        let held = self.records.entry(key).or_insert_with(|| record.clone());
        if record < *held {
            return PutOutcome::Superseded(held.version);
        }
        *held = record;
        PutOutcome::Stored
    }

    /// Removes a delivered hint, unless a newer one has replaced it.
    pub(crate) fn forget_hint(&mut self, target: NodeId, key: Key, version: Version) {
        let place = (target, key);
        if self.hints.get(&place).is_some_and(|hint| hint.record.version <= version) {
            self.hints.remove(&place);
        }
    }

    fn read_hints<'a>(&self, chosen: impl Iterator<Item = &'a Hint>) -> StoreResult {
        let hints = chosen.cloned().collect();
        let held = self.hint_summary();
        StoreResult::Hints(Ok(HintsFound { hints, held, ..HintsFound::default() }))
    }

    pub(crate) fn hint_summary(&self) -> HintSummary {
        let mut summary = HintSummary::default();
        for hint in self.hints.values() {
            let none = HintsHeld { count: 0, bytes: 0, oldest_added_ms: u64::MAX };
            let held = summary.targets.entry(hint.target).or_insert(none);
            held.count += 1;
            held.bytes += hint_bytes(hint);
            held.oldest_added_ms = held.oldest_added_ms.min(hint.added_ms);
        }
        let versions = self.hints.values().map(|hint| hint.record.version.timestamp);
        summary.oldest_version = versions.min();
        let courtesies = self.hints.values().filter(|hint| hint.kind == HintKind::Courtesy);
        summary.courtesies_from_ms = courtesies.map(|hint| hint.added_ms).min();
        summary
    }

    /// The undamaged records in these ranges, ordered by token.
    fn within(&self, ranges: &[std::ops::RangeInclusive<u64>]) -> Vec<(u64, &Key, &Record)> {
        let token = |key: &Key| quorate_ring::token(key.as_bytes());
        let all = self.records.iter().filter(|(key, _)| !self.damaged.contains(key));
        let all = all.map(|(key, record)| (token(key), key, record));
        let mut inside: Vec<_> =
            all.filter(|(token, ..)| ranges.iter().any(|range| range.contains(token))).collect();
        inside.sort_by_key(|(token, ..)| *token);
        inside
    }
}
