//! The invariant `siblings`.
//!
//! An acknowledged value is present until a write that has read it, or a plain write with a greater version, has begun, or the
//! first clock has reached its expiry. It is gone for good once a write that has read it, or a plain write that began after it,
//! is acknowledged, and no read returns it once all clocks have passed its expiry. The checker knows nothing of dots or
//! contexts: only which client had read which values.
//!
//! Writes without a strict majority are checked only in the final records, and only in runs that lose no data.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use bytes::Bytes;
use quorate_record::Version;

use crate::{
    expiries::{ClockHistory, Span},
    world::PlainWrite,
};

/// The requests for one key.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) writes: Vec<Write>,
    pub(super) reads: Vec<Read>,
    /// The complete lists, and whether they have the key.
    pub(super) lists: Vec<(Range<u64>, bool)>,
}

#[derive(Debug)]
pub(super) struct Write {
    /// A value that no other write has; `None` for a delete.
    pub(super) value: Option<Bytes>,
    /// The values that its context has seen; `None` for a plain write.
    pub(super) saw: Option<BTreeSet<Bytes>>,
    /// The expiry in its acknowledgement, in milliseconds since the Unix epoch.
    pub(super) expires_ms: Option<u64>,
    pub(super) start_us: u64,
    pub(super) ending: Ending,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// `is_strict` is whether a majority of the owners was required.
    Acknowledged {
        at_us: u64,
        version: Version,
        is_strict: bool,
    },
    /// A replica may hold an attempt of the write until then.
    ConditionFailed {
        at_us: u64,
    },
    Rejected,
    Unknown,
}

#[derive(Debug)]
pub(super) struct Read {
    pub(super) during_us: Range<u64>,
    pub(super) is_strict: bool,
    pub(super) values: Vec<(Bytes, Version)>,
}

/// Which writes survive the faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tolerance {
    /// Corruption may destroy every copy of a write.
    Nothing,
    /// Corruption destroys fewer copies than a majority, and reads may miss a write until it is repaired.
    MajoritiesInTheEnd,
    /// Disks are lost, one at a time.
    Majorities,
    /// No data is lost.
    AllWrites,
}

struct Check<'a> {
    history: &'a History,
    by_value: BTreeMap<&'a Bytes, &'a Write>,
    plain: &'a BTreeMap<Version, PlainWrite>,
    tolerance: Tolerance,
    clocks: &'a ClockHistory,
}

impl History {
    /// The first violation. `last` is the final content of the key, and `plain` has the ordinary records that nodes have
    /// written to it.
    pub(super) fn violation(
        &self,
        last: &Read,
        plain: &BTreeMap<Version, PlainWrite>,
        tolerance: Tolerance,
        clocks: &ClockHistory,
    ) -> Option<String> {
        let by_value = self.writes.iter().filter_map(|it| Some((it.value.as_ref()?, it))).collect();
        let check = Check { history: self, by_value, plain, tolerance, clocks };
        let mut dots = BTreeMap::new();
        let of_reads = self.reads.iter().chain([last]).find_map(|read| {
            let what = check.invented(read, &mut dots).or_else(|| check.read(read))?;
            Some(format!("{what} in the read during {:?}", read.during_us))
        });
        of_reads
            .or_else(|| self.lists.iter().find_map(|(during_us, it)| check.list(during_us, *it)))
    }
}

impl Check<'_> {
    /// Finds a value that no write has stored, or that was given two dots.
    fn invented<'a>(
        &self,
        read: &'a Read,
        dots: &mut BTreeMap<&'a Bytes, Version>,
    ) -> Option<String> {
        read.values.iter().find_map(|(value, version)| {
            let write = self.by_value.get(value).filter(|it| it.may_show_in(&read.during_us));
            let Some(write) = write else {
                return Some(format!("{value:?} was not written, and is"));
            };
            let is_twice =
                write.saw.is_some() && *dots.entry(value).or_insert(*version) != *version;
            is_twice.then(|| format!("{value:?} has a second dot"))
        })
    }

    fn read(&self, read: &Read) -> Option<String> {
        let mut writes = self.by_value.iter().filter(|_| read.is_strict);
        writes.find_map(|(value, write)| match read.values.iter().any(|(it, _)| it == *value) {
            true if self.has_expired(write, &read.during_us) => {
                Some(format!("{value:?} has expired, and is"))
            }
            true => self
                .must_be_gone(value, write, &read.during_us)
                .then(|| format!("{value:?} is back")),
            false => self
                .must_be_present(value, write, &read.during_us)
                .then(|| format!("{value:?} is lost")),
        })
    }

    fn list(&self, during_us: &Range<u64>, is_listed: bool) -> Option<String> {
        let mut writes = self.by_value.iter();
        let is_wrong = if is_listed {
            writes.all(|(value, write)| {
                !write.may_show_in(during_us) || self.must_be_gone(value, write, during_us)
            })
        } else {
            writes.any(|(value, write)| self.must_be_present(value, write, during_us))
        };
        is_wrong.then(|| format!("listed: {is_listed} during {during_us:?}"))
    }

    /// The version of a write, and whether it is strict, if a read during this time must reflect the write.
    fn certain(&self, write: &Write, during_us: &Range<u64>) -> Option<(Version, bool)> {
        let Ending::Acknowledged { at_us, version, is_strict } = write.ending else { return None };
        let needed = match (during_us.start == u64::MAX, is_strict) {
            (true, true) => Tolerance::MajoritiesInTheEnd,
            (true, false) => Tolerance::AllWrites,
            (false, true) => Tolerance::Majorities,
            (false, false) => return None,
        };
        (at_us < during_us.start && self.tolerance >= needed).then_some((version, is_strict))
    }

    fn expiry(&self, write: &Write) -> Option<Span> {
        Some(self.clocks.span_of(write.expires_ms?))
    }

    /// Whether a client's read must omit a value. The final records keep it until it is purged.
    fn has_expired(&self, write: &Write, during_us: &Range<u64>) -> bool {
        during_us.start < u64::MAX
            && self.expiry(write).is_some_and(|expiry| expiry.to_us < during_us.start)
    }

    fn must_be_present(&self, value: &Bytes, write: &Write, during_us: &Range<u64>) -> bool {
        let Some((version, _)) = self.certain(write, during_us) else { return false };
        let begun = || self.history.writes.iter().filter(|it| it.may_have_begun_by(during_us.end));
        let may_be_deleted = || {
            let is_earlier = |it: &Write| matches!(it.ending, Ending::Acknowledged { version: its, .. } if its < version);
            begun().any(|it| it.saw.is_none() && it.value.is_none() && !is_earlier(it))
        };
        let replaces = |plain: &PlainWrite| match &plain.value {
            _ if plain.at_us > during_us.end => false,
            Some((other, _)) if other == value => false,
            Some((_, name)) => *name > version,
            None => may_be_deleted(),
        };
        self.expiry(write).is_none_or(|expiry| during_us.end < expiry.from_us)
            && !begun().any(|it| it.has_seen(value))
            && !self.plain.range(version..).any(|(_, plain)| replaces(plain))
    }

    fn must_be_gone(&self, value: &Bytes, write: &Write, during_us: &Range<u64>) -> bool {
        // A client may have read and replaced only one version of a plain write that has several.
        let is_of_value = |it: &&PlainWrite| it.value.as_ref().is_some_and(|(it, _)| it == value);
        let has_one_version = || self.plain.values().filter(is_of_value).count() <= 1;
        self.history.writes.iter().any(|later| match self.certain(later, during_us) {
            Some(_) if later.saw.is_some() => later.has_seen(value) && has_one_version(),
            Some((_, true)) => self.certain(write, &(later.start_us..later.start_us)).is_some(),
            _ => false,
        })
    }
}

impl Write {
    fn has_seen(&self, value: &Bytes) -> bool {
        self.saw.as_ref().is_some_and(|saw| saw.contains(value))
    }

    fn may_have_begun_by(&self, at_us: u64) -> bool {
        self.start_us <= at_us && self.ending != Ending::Rejected
    }

    fn may_show_in(&self, during_us: &Range<u64>) -> bool {
        self.may_have_begun_by(during_us.end)
            && !matches!(self.ending, Ending::ConditionFailed { at_us } if at_us < during_us.start)
    }
}
