//! The in-memory index of hints. It stores each hint's log address in about 26 bytes.

use std::{collections::BTreeMap, hash::Hasher};

use quorate_planted::planted;
use quorate_record::{Hint, HintKind, Key, NodeId, Timestamp};
use siphasher::sip::SipHasher13;

use super::pages::Pages;
use crate::log::{frame::ALIGN_BYTES, queue::LogAddress};

/// The alignment of frames. The index stores offsets and lengths as multiples of it.
const UNIT_BYTES: u64 = ALIGN_BYTES as u64;

/// An index of all hints, by key hash and by log address.
///
/// The hashes are short and can collide, so a lookup must read each candidate to compare its key. The hash function
/// is keyed, so that a client cannot cause collisions on purpose.
pub(crate) struct Held {
    secret: [u8; 16],
    index: Pages<Entry>,
    /// The hints of each segment, by segment number. Segments without hints are omitted.
    tables: BTreeMap<u64, Table>,
    /// All target nodes. Other fields refer to a target by its index in this list.
    targets: Vec<NodeId>,
    live_bytes: u64,
}

/// The log address and size of a hint's frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spot {
    pub(crate) place: LogAddress,
    pub(crate) bytes: u32,
}

/// Totals over the hints for one target, in one segment or in the whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    /// A lower bound on the time at which the hints were added.
    pub(crate) oldest_added_ms: u64,
    /// A lower bound on the timestamps of the hints' versions.
    pub(crate) oldest_version: Timestamp,
}

/// An index entry, which maps a key hash to a log address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    hash: u32,
    /// The low 32 bits of the segment number. They suffice, because a log never has four billion segments at once.
    segment: u32,
    /// The offset in the segment, in multiples of [`UNIT_BYTES`].
    offset: u32,
}

/// The hints of one segment.
struct Table {
    /// A lower bound on the sequence numbers of the segment's hints.
    first_seq: u64,
    /// The base for [`Facts::added`], in seconds since the Unix epoch.
    base_s: u32,
    /// A lower bound on the time at which the segment's best-effort hints were added, in seconds since the Unix
    /// epoch.
    best_effort_from_s: u32,
    /// The frames, sorted by offset. Dead ones are removed lazily.
    frames: Vec<Facts>,
    dead: usize,
    shares: BTreeMap<u16, Share>,
}

/// The metadata of a frame that is kept in memory.
#[derive(Clone, Copy)]
struct Facts {
    /// The offset in the segment, in multiples of [`UNIT_BYTES`].
    offset: u32,
    /// The length in multiples of [`UNIT_BYTES`]. The top two bits are the flags `BEST_EFFORT` and `DEAD`.
    length: u32,
    target: u16,
    /// A lower bound on the time at which the hint was added, in seconds after [`Table::base_s`].
    added: u16,
}

const BEST_EFFORT: u32 = 1 << 31;
const DEAD: u32 = 1 << 30;
const LENGTH: u32 = DEAD - 1;

impl Held {
    pub(crate) fn new(secret: [u8; 16]) -> Self {
        Self {
            secret,
            index: Pages::new(),
            tables: BTreeMap::new(),
            targets: Vec::new(),
            live_bytes: 0,
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.index.len() as u64
    }

    /// Returns the total size of the frames of all hints.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Returns a sequence number below which no frame is needed, or `None` if there are no hints.
    pub(crate) fn needed_from(&self) -> Option<u64> {
        self.tables.first_key_value().map(|(_, table)| table.first_seq)
    }

    /// Assigns `target` a number if it has none. Returns `false` if all 65,536 numbers are in use.
    pub(crate) fn names(&mut self, target: NodeId) -> bool {
        self.number_of(target).is_some()
    }

    /// Adds a hint, whose address must be greater than all others. Returns `false` if the frame cannot be indexed,
    /// which never happens with frames written by this crate.
    pub(crate) fn insert(&mut self, hint: &Hint, seq: u64, spot: Spot) -> bool {
        let Spot { place, bytes } = spot;
        let units = |bytes: u64| u32::try_from(bytes / UNIT_BYTES).ok();
        let length = units(bytes.into()).filter(|length| *length <= LENGTH);
        let facts = (units(place.offset), length, self.number_of(hint.target));
        let (Some(offset), Some(length), Some(target)) = facts else { return false };
        let added_s = u32::try_from(hint.added_ms / 1000).unwrap_or(u32::MAX);
        let table = self.tables.entry(place.segment).or_insert_with(|| Table {
            first_seq: seq,
            base_s: added_s,
            best_effort_from_s: u32::MAX,
            frames: Vec::new(),
            dead: 0,
            shares: BTreeMap::new(),
        });
        // A rewritten hint is older than its neighbors. Lowering the base makes their lower bounds too early, which
        // is safe.
        table.base_s = table.base_s.min(added_s);
        let added = u16::try_from(added_s - table.base_s).unwrap_or(u16::MAX);
        let mut is_best_effort = hint.kind == HintKind::BEST_EFFORT;
        planted!(OwedHintDropped, is_best_effort = true);
        if is_best_effort {
            table.best_effort_from_s = table.best_effort_from_s.min(added_s);
        }
        let length = length | if is_best_effort { BEST_EFFORT } else { 0 };
        if table.frames.len() == table.frames.capacity() {
            table.frames.reserve_exact(table.frames.len() / 4 + 16);
        }
        table.frames.push(Facts { offset, length, target, added });
        let share = table.shares.entry(target).or_insert(Share::NONE);
        share.add(&Share {
            count: 1,
            bytes: bytes.into(),
            oldest_added_ms: hint.added_ms,
            oldest_version: hint.record.oldest_timestamp(),
        });
        self.live_bytes += u64::from(bytes);
        let hash = self.hash(&hint.key);
        self.index.insert(Entry { hash, segment: low(place.segment), offset })
    }

    /// Removes the hint at this address, if there is one.
    pub(crate) fn remove(&mut self, key: &Key, place: LogAddress) {
        let hash = self.hash(key);
        if let Some(offset) = self.mark_dead(place) {
            self.index.remove(&Entry { hash, segment: low(place.segment), offset });
        }
    }

    /// Removes the unreadable hint at this address, and returns its target. Returns `None` if there is no hint there.
    pub(crate) fn lose(&mut self, place: LogAddress) -> Option<NodeId> {
        let table = self.tables.get(&place.segment)?;
        let target = self.targets[usize::from(table.frames[table.find(place)?].target)];
        let offset = self.mark_dead(place)?;
        // The key cannot be read, so its hash is unknown: scan the whole index.
        let segment = low(place.segment);
        let is_it = |entry: &Entry| (entry.segment, entry.offset) == (segment, offset);
        let entry = self.index.from(Entry { hash: 0, segment: 0, offset: 0 }).find(is_it);
        if let Some(entry) = entry {
            self.index.remove(&entry);
        }
        Some(target)
    }

    fn mark_dead(&mut self, place: LogAddress) -> Option<u32> {
        let table = self.tables.get_mut(&place.segment)?;
        let at = table.find(place)?;
        let facts = &mut table.frames[at];
        facts.length |= DEAD;
        let offset = facts.offset;
        let target = facts.target;
        let bytes = facts.bytes();
        self.live_bytes -= u64::from(bytes);
        table.dead += 1;
        if let Some(share) = table.shares.get_mut(&target) {
            share.count -= 1;
            share.bytes -= u64::from(bytes);
            if share.count == 0 {
                table.shares.remove(&target);
            }
        }
        if table.shares.is_empty() {
            self.tables.remove(&place.segment);
        } else if table.dead > table.frames.len() / 2 {
            table.frames.retain(|facts| !facts.is_dead());
            table.frames.shrink_to_fit();
            table.dead = 0;
        }
        Some(offset)
    }

    /// Whether there is a live hint at this address.
    pub(crate) fn is_live(&self, place: LogAddress) -> bool {
        self.tables.get(&place.segment).is_some_and(|table| table.find(place).is_some())
    }

    /// Returns the addresses of the hints whose key hash matches `key`, for one target or for all.
    pub(crate) fn candidates(&self, target: Option<NodeId>, key: &Key) -> Vec<Spot> {
        let hash = self.hash(key);
        let target = target.map(|target| self.known(target));
        let Some(base) = self.tables.first_key_value().map(|(number, _)| *number) else {
            return Vec::new();
        };
        self.index
            .from(Entry { hash, segment: 0, offset: 0 })
            .take_while(|entry| entry.hash == hash)
            .filter_map(|entry| {
                let segment = base + u64::from(entry.segment.wrapping_sub(low(base)));
                let place = LogAddress { segment, offset: u64::from(entry.offset) * UNIT_BYTES };
                let table = self.tables.get(&segment)?;
                let facts = &table.frames[table.find(place)?];
                let is_for = |target: Option<u16>| target == Some(facts.target);
                target.is_none_or(is_for).then_some(Spot { place, bytes: facts.bytes() })
            })
            .collect()
    }

    /// Returns the hints for a target in log order, starting after `after` and wrapping around. The first hint may
    /// exceed `max_bytes`.
    pub(crate) fn next(
        &self,
        target: NodeId,
        after: Option<LogAddress>,
        max_hints: usize,
        max_bytes: u64,
    ) -> Vec<Spot> {
        let Some(number) = self.known(target) else { return Vec::new() };
        let is_for = move |facts: &Facts| facts.target == number;
        let has = move |table: &Table| table.shares.contains_key(&number);
        let behind = self.spots(after, has, is_for);
        let around = after.into_iter().flat_map(move |after| {
            let upto = move |spot: &Spot| spot.place <= after;
            self.spots(None, has, is_for).take_while(upto)
        });
        take_bytes(behind.chain(around).take(max_hints), max_bytes)
    }

    /// Returns the oldest hints in the log, up to `max_bytes`.
    pub(crate) fn oldest(&self, max_bytes: u64) -> Vec<Spot> {
        take_bytes(self.spots(None, |_| true, |_| true), max_bytes)
    }

    /// Returns the hints for all targets in log order, starting after `after`. The first hint may exceed `max_bytes`.
    pub(crate) fn all(
        &self,
        after: Option<LogAddress>,
        max_hints: usize,
        max_bytes: u64,
    ) -> Vec<Spot> {
        take_bytes(self.spots(after, |_| true, |_| true).take(max_hints), max_bytes)
    }

    /// Returns the best-effort hints after `after` that may have been added by `added_until_ms` (milliseconds since
    /// the Unix epoch), within both limits. Also returns whether there may be more.
    pub(crate) fn best_effort(
        &mut self,
        after: Option<LogAddress>,
        added_until_ms: u64,
        max_hints: usize,
        max_bytes: u64,
    ) -> (Vec<Spot>, bool) {
        let until_s = u32::try_from(added_until_ms / 1000).unwrap_or(u32::MAX);
        let mut spots = Vec::new();
        let first = after.map_or(0, |after| after.segment);
        for (&segment, table) in self.tables.range_mut(first..) {
            if table.best_effort_from_s > until_s {
                continue;
            }
            // Recompute the bound, which removals may have left too early.
            table.best_effort_from_s =
                table.best_effort().map(|facts| table.added_s(facts)).min().unwrap_or(u32::MAX);
            let early = table.best_effort().filter(|facts| table.added_s(facts) <= until_s);
            let places = early.map(|facts| facts.spot(segment));
            let behind = places.filter(|spot| Some(spot.place) > after);
            spots.extend(behind.take(max_hints - spots.len()));
            if spots.len() == max_hints {
                break;
            }
        }
        let chosen = take_bytes(spots.iter().copied(), max_bytes);
        let more = spots.len() == max_hints || chosen.len() < spots.len();
        (chosen, more)
    }

    /// Returns a lower bound on the time at which the best-effort hints were added, in milliseconds since the Unix
    /// epoch, or `None` if there are none. Calling [`Self::best_effort`] tightens the bound.
    pub(crate) fn best_effort_from_ms(&self) -> Option<u64> {
        let from_s = self.tables.values().map(|table| table.best_effort_from_s).min()?;
        (from_s < u32::MAX).then_some(u64::from(from_s) * 1000)
    }

    /// Returns the totals for each target.
    pub(crate) fn shares(&self) -> BTreeMap<NodeId, Share> {
        let mut all: BTreeMap<NodeId, Share> = BTreeMap::new();
        for (&number, share) in self.tables.values().flat_map(|table| &table.shares) {
            all.entry(self.targets[usize::from(number)]).or_insert(Share::NONE).add(share);
        }
        all
    }

    /// Iterates over the live frames after `after` in log order, filtered by the `table` and `frame` predicates.
    fn spots<'a>(
        &'a self,
        after: Option<LogAddress>,
        table: impl Fn(&Table) -> bool + 'a,
        frame: impl Fn(&Facts) -> bool + Copy + 'a,
    ) -> impl Iterator<Item = Spot> + 'a {
        let first = after.map_or(0, |after| after.segment);
        let tables = self.tables.range(first..).filter(move |(_, it)| table(it));
        tables.flat_map(move |(&segment, table)| {
            let from = match after {
                Some(after) if after.segment == segment => {
                    let behind =
                        |facts: &Facts| u64::from(facts.offset) * UNIT_BYTES <= after.offset;
                    table.frames.partition_point(behind)
                }
                _ => 0,
            };
            let live = table.frames[from..].iter().filter(move |it| !it.is_dead() && frame(it));
            live.map(move |facts| facts.spot(segment))
        })
    }

    /// Returns the number of a target, if it has been assigned one.
    fn known(&self, target: NodeId) -> Option<u16> {
        let number = self.targets.iter().position(|other| *other == target)?;
        u16::try_from(number).ok()
    }

    fn number_of(&mut self, target: NodeId) -> Option<u16> {
        let known = self.known(target);
        if known.is_some() {
            return known;
        }
        let next = u16::try_from(self.targets.len()).ok()?;
        self.targets.push(target);
        Some(next)
    }

    fn hash(&self, key: &Key) -> u32 {
        let mut hasher = SipHasher13::new_with_key(&self.secret);
        hasher.write(key.as_bytes());
        low(hasher.finish())
    }
}

impl Share {
    pub(crate) const NONE: Self = Self {
        count: 0,
        bytes: 0,
        oldest_added_ms: u64::MAX,
        oldest_version: Timestamp::from_bits(u64::MAX),
    };

    fn add(&mut self, other: &Self) {
        self.count += other.count;
        self.bytes += other.bytes;
        self.oldest_added_ms = self.oldest_added_ms.min(other.oldest_added_ms);
        self.oldest_version = self.oldest_version.min(other.oldest_version);
    }
}

impl Table {
    /// Returns the index in `frames` of the live frame at this address.
    fn find(&self, place: LogAddress) -> Option<usize> {
        let offset = u32::try_from(place.offset / UNIT_BYTES).ok()?;
        let at = self.frames.binary_search_by_key(&offset, |facts| facts.offset).ok()?;
        (!self.frames[at].is_dead()).then_some(at)
    }

    fn best_effort(&self) -> impl Iterator<Item = &Facts> {
        self.frames.iter().filter(|facts| facts.length & (BEST_EFFORT | DEAD) == BEST_EFFORT)
    }

    fn added_s(&self, facts: &Facts) -> u32 {
        self.base_s.saturating_add(facts.added.into())
    }
}

impl Facts {
    fn is_dead(&self) -> bool {
        self.length & DEAD != 0
    }

    fn bytes(&self) -> u32 {
        let bytes = u64::from(self.length & LENGTH) * UNIT_BYTES;
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    fn spot(&self, segment: u64) -> Spot {
        let place = LogAddress { segment, offset: u64::from(self.offset) * UNIT_BYTES };
        Spot { place, bytes: self.bytes() }
    }
}

/// Collects frames until their total size would exceed `max_bytes`. The first one is always included.
fn take_bytes(spots: impl Iterator<Item = Spot>, max_bytes: u64) -> Vec<Spot> {
    let mut bytes = 0;
    spots
        .enumerate()
        .take_while(|(place, spot)| {
            bytes += u64::from(spot.bytes);
            *place == 0 || bytes <= max_bytes
        })
        .map(|(_, spot)| spot)
        .collect()
}

fn low(number: u64) -> u32 {
    u32::try_from(number & u64::from(u32::MAX)).expect("masked to 32 bits")
}

#[cfg(test)]
mod tests;
