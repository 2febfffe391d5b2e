//! Dotted version vector sets, which keep the concurrent values of a key.

mod codec;
mod context;
mod history;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_planted::planted;

pub use self::context::{CausalContext, ContextError};
use self::history::History;
use crate::{Key, MediaType, Record, Timestamp, Version, lock::Lock};

/// The maximum number of values that a write may leave in a key. Merging may exceed it.
pub const MAX_SIBLINGS: usize = 32;

/// The values of a key that no write has replaced, with a summary of the writes that are known.
///
/// This is a dotted version vector set (Almeida et al., "Scalable and Accurate Causality Tracking
/// for Eventually Consistent Stores", 2014). Each value has a unique version, its *dot*. The set
/// also knows the latest dot of each writer, and a *base* version. It *covers* every version up to
/// the base, and each writer's dots up to the latest one. A value that is covered but not in the
/// set has been replaced.
///
/// An ordinary [`Record`] is the set whose base is its own version, so it replaces everything
/// older. Sets are stored and sent [as records](Self::to_record), which [`Record::merge`] merges.
///
/// A replica that [writes](Self::write) must use its own, latest set, and store the result before
/// it passes it on. Otherwise its new dot would cover earlier values that nobody has replaced.
///
/// ```
/// use quorate_record::{Key, NodeId, Record, SiblingSet, Timestamp, Version, Writer};
///
/// let [a, b] = ["a", "b"].map(|id| Writer { node: NodeId::new(id).unwrap(), incarnation: 1 });
/// let at = |writer, ms| Version { timestamp: Timestamp::from_wall_ms(ms), writer };
/// let key = Key::new("cart")?;
///
/// // Two replicas accept writes of clients that have both read the same cart.
/// let cart = SiblingSet::from(&Record::live(at(a, 1), "milk"));
/// let (mut here, mut there) = (cart.clone(), cart.clone());
/// here.write(&cart.context(&key), Record::live(at(a, 2), "milk, eggs"));
/// there.write(&cart.context(&key), Record::live(at(b, 3), "milk, tea"));
///
/// let mut merged = here.merge(there);
/// let values: Vec<_> = merged.siblings().map(|sibling| sibling.value).collect();
/// assert_eq!(values, ["milk, tea", "milk, eggs"]);
///
/// // A client that has seen both values replaces them.
/// merged.write(&merged.context(&key), Record::live(at(a, 4), "milk, eggs, tea"));
/// assert_eq!(merged.len(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiblingSet {
    /// At least every version in `history`.
    version: Version,
    /// Covers the writes of all `values`.
    history: History,
    /// The version of the latest [rewrite](Record::rewritten_write), if that is above the base. It covers the versions of earlier
    /// rounds, whose unfinished writes it has cancelled, but no other writes (`docs/design/rounds.md`).
    rewrite: Option<Version>,
    /// Records with a value and with distinct versions, oldest first.
    values: Vec<Record>,
    /// The lock of a transaction. It belongs to `version`, so a later write erases it, as it does for any other record.
    lock: Option<Lock>,
}

/// One of the concurrent values of a key, as clients see it.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The version that the write of this value was given.
    pub version: Version,
    /// The value.
    pub value: Bytes,
    /// The media type that the client supplied with the value.
    pub media_type: Option<MediaType>,
    /// When the value expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

impl Sibling {
    /// A value without a media type that never expires.
    #[must_use]
    pub const fn new(version: Version, value: Bytes) -> Self {
        Self { version, value, media_type: None, expires_ms: None }
    }
}

impl Default for SiblingSet {
    /// The set of a key that was never written.
    fn default() -> Self {
        let history = History::default();
        Self { version: history.base, history, rewrite: None, values: Vec::new(), lock: None }
    }
}

impl From<&Record> for SiblingSet {
    fn from(record: &Record) -> Self {
        let write = record.rewritten_write();
        codec::decode(record).unwrap_or_else(|| Self {
            version: record.version,
            history: History::up_to(write.unwrap_or(record.version)),
            rewrite: write.map(|_| record.version),
            lock: None,
            values: Vec::from_iter((!record.is_absent()).then(|| {
                if record.is_locked() {
                    record.rewritten(record.version, None)
                } else {
                    record.clone()
                }
            })),
        })
    }
}

impl SiblingSet {
    /// The record that stores this set. It is an ordinary record if the set is no more than that.
    #[must_use]
    pub fn to_record(&self) -> Record {
        let base = self.history.base;
        let is_rewrite = self.rewrite == Some(self.version);
        let is_plain = self.version == base || (is_rewrite && self.history.latest.is_empty());
        match &self.values[..] {
            _ if self.lock.is_some() => codec::encode(self),
            [] if is_plain && is_rewrite => Record::tombstone(base).rewritten(self.version, None),
            [] if is_plain => Record::tombstone(self.version),
            [value] if is_plain && value.version == self.version => value.clone(),
            _ => codec::encode(self),
        }
    }

    /// The greatest version in the set.
    #[must_use]
    pub const fn version(&self) -> Version {
        self.version
    }

    /// The number of values.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether all values have been deleted.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// The number of writers whose latest dot the set remembers.
    #[must_use]
    pub const fn writers(&self) -> usize {
        self.history.latest.len()
    }

    /// The values, newest first.
    pub fn siblings(&self) -> impl Iterator<Item = Sibling> {
        let mut values = Vec::from_iter(&self.values);
        values.sort_by_cached_key(|value| value.name());
        values.into_iter().rev().map(|record| {
            let (Record { version, expires_ms, value }, media_type) = record.clone().into_written();
            Sibling { version, value: value.unwrap_or_default(), media_type, expires_ms }
        })
    }

    /// The context for a client that has read this set as the content of `key`.
    #[must_use]
    pub fn context(&self, key: &Key) -> CausalContext {
        let has_value =
            |dot: &Version| self.values.iter().any(|it| it.version.writer == dot.writer);
        CausalContext::new(key, &self.history, has_value)
    }

    /// Whether the set knows of every write that `context` has seen.
    #[must_use]
    pub fn covers(&self, context: &CausalContext) -> bool {
        let History { base, latest } = context.history();
        *base <= self.history.base && latest.iter().all(|dot| self.history.covers(*dot))
    }

    /// Keeps each value that both sets have, or that one has and the other does not cover. Merging
    /// is commutative, associative and idempotent.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let own = self.values.iter().filter(|value| !other.has_replaced(value));
        let others = other.values.iter().filter(|value| !self.has_replaced(value));
        let mut values: Vec<Record> = own.chain(others).cloned().collect();
        values.sort_by(|one, other| other.cmp(one));
        values.dedup_by_key(|value| value.version);
        values.reverse();
        if let Some((copy, write)) =
            values.iter().find_map(|it| Some((it.version, it.rewritten_write()?)))
        {
            // A round below level 8 may have left another copy.
            values.retain(|value| value.version >= copy || value.name() != write);
        }
        let (version, lock) = (self.version, self.lock).max((other.version, other.lock));
        let rewrite = self.rewrite.max(other.rewrite);
        let mut merged = Self { version, history: self.history, rewrite, values, lock };
        merged.learn(&other.history);
        merged
    }

    /// Replaces the values that `context` has seen with `record`, which is a tombstone for a delete.
    /// Returns the dot of the write: [`Version::to_dot`] of the record's version.
    ///
    /// # Panics
    /// If that dot is not greater than the versions of the set and of the context.
    pub fn write(&mut self, context: &CausalContext, record: Record) -> Version {
        let dot = record.version.to_dot();
        assert!(dot > self.version.max(context.version()), "a new dot must be the greatest");
        let mut seen = context.history().clone();
        planted!(DotBeforeMerge, seen.add(dot));
        // The client may have read a value before the cluster stored it again under a new version.
        self.values.retain(|value| !seen.covers(value.version) && !seen.covers(value.name()));
        self.learn(&seen);
        self.history.add(dot);
        self.values.extend(record.value.is_some().then_some(Record { version: dot, ..record }));
        self.version = dot;
        self.lock = None;
        dot
    }

    /// Declares that every value older than `horizon` that is not in this set has been replaced.
    /// The set then forgets the writers that have not written since.
    ///
    /// # Panics
    /// If `horizon` is later than the version of the set.
    pub fn raise_base(&mut self, horizon: Timestamp) {
        assert!(horizon <= self.version.timestamp, "the base must stay below the latest write");
        self.learn(&History::up_to(Version::buried(horizon)));
    }

    /// Gives the set the dot of `version` as its version, if that is greater. Unlike an ordinary
    /// record with a greater version, the result replaces nothing more than before.
    pub fn raise_version(&mut self, version: Version) {
        self.version = self.version.max(version.to_dot());
    }

    /// The same values under a [raised](Self::raise_version) version, with this lock.
    pub(crate) fn with_lock(mut self, version: Version, lock: Option<Lock>) -> Self {
        self.raise_version(version);
        Self { lock, ..self }
    }

    /// The earliest time at which a value expires, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn first_expiry_ms(&self) -> Option<u64> {
        self.values.iter().filter_map(Record::expiry_ms).min()
    }

    /// Removes the values that have expired at `wall_ms`, in milliseconds since the Unix epoch.
    pub fn remove_expired(&mut self, wall_ms: u64) {
        self.values.retain(|value| !value.has_expired(wall_ms));
    }

    fn learn(&mut self, history: &History) {
        self.history.merge(history);
        self.rewrite = self.rewrite.filter(|it| *it > self.history.base);
    }

    fn covers_version(&self, version: Version) -> bool {
        self.history.covers(version) || (version.is_of_round() && Some(version) <= self.rewrite)
    }

    /// Whether this set knows that a value of another set is gone.
    fn has_replaced(&self, value: &Record) -> bool {
        if self.covers_version(value.version) {
            return !self.has(value.version);
        }
        // A later write of a round proves nothing, because the rewrite may have cancelled it.
        let base = self.history.base;
        let knows = |write: Version| write == base || (write < base && !base.is_of_round());
        let lacks = |write| self.values.iter().all(|it| it.name() != write);
        value.rewritten_write().is_some_and(|write| knows(write) && lacks(write))
    }

    fn has(&self, version: Version) -> bool {
        self.values.binary_search_by_key(&version, |value| value.version).is_ok()
    }

    /// The newest value, or a tombstone if there is none.
    pub(crate) fn into_newest(self) -> Record {
        self.values.into_iter().max_by_key(Record::name).unwrap_or(Record::tombstone(self.version))
    }
}

impl Record {
    /// Whether the record stores a [`SiblingSet`], and not an ordinary value or tombstone.
    #[must_use]
    pub const fn is_sibling_set(&self) -> bool {
        codec::is_set(self.version, self.expires_ms) && self.value.is_some()
    }

    /// The number of values if the record has more than one, and otherwise 0.
    #[must_use]
    pub fn sibling_count(&self) -> usize {
        codec::decode(self).map(|set| set.len()).filter(|count| *count > 1).unwrap_or(0)
    }

    /// Whether merging `other` into this record would change nothing.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        match self.merge_siblings(other) {
            Some(merged) => merged == *self,
            None => self >= other,
        }
    }

    /// Merges two records as sibling sets. Returns `None` if that is not needed, because the
    /// result is the greater record.
    #[must_use]
    pub fn merge_siblings(&self, other: &Self) -> Option<Self> {
        let needs_merge = |set: &Self, other: &Self| {
            let has_dot_after =
                |write| SiblingSet::from(set).history.latest.iter().any(|it| *it > write);
            set.is_sibling_set()
                && (set.version >= other.version
                    || other.rewritten_write().is_some_and(has_dot_after))
        };
        (needs_merge(self, other) || needs_merge(other, self))
            .then(|| SiblingSet::from(self).merge(other.into()).to_record())
    }

    /// The version of the write that this record repeats, if it is a *rewrite*: a round has stored it for a read, a lock or a failed
    /// condition. It must not replace later siblings that the round has not seen.
    #[doc(hidden)]
    #[must_use]
    pub fn rewritten_write(&self) -> Option<Version> {
        planted!(RewriteErasesSiblings, return None);
        let name = self.version.is_of_round().then(|| self.name());
        name.filter(|name| *name < self.version && !name.is_dot())
    }

    /// The timestamp of the oldest value in the record, or of its version if it has no value.
    #[must_use]
    pub fn oldest_timestamp(&self) -> Timestamp {
        let set = codec::decode(self);
        let oldest = set.as_ref().and_then(|set| set.values.first()).unwrap_or(self);
        oldest.version.timestamp
    }
}

pub(crate) use self::codec::{decode as decode_set, is_empty_set};
