use std::collections::{BTreeMap, BTreeSet};

use quorate_record::{Key, Version};

use super::history::{History, Op, OpId, Seen};
use super::origin::{origin, origin_of_tombstone};
use super::violation::{Violation, ViolationKind};

const BEFORE_ALL: u64 = 0;
const NEVER: u64 = u64::MAX;

/// Checks that every key is a linearizable register, by its zones (Gibbons and Korach, "Testing Shared
/// Memories", 1997).
///
/// Each value has a zone: the interval between the earliest return and the latest start of the operations that wrote or
/// read it. If the earliest return comes first (a forward zone), the register held the value during the whole zone, so
/// two forward zones must not overlap. Otherwise (a backward zone) it held the value at some moment in the zone, so the
/// zone must not lie within a forward zone. Because values are unique, these conditions are also sufficient.
///
/// An unacknowledged write has no return time, and is ignored if no read returned its value. Tombstones are
/// distinguished by their versions. A tombstone that matches no acknowledged write must come from an unacknowledged
/// delete whose version is unknown, and each such delete explains at most one tombstone.
///
/// If tombstones are never purged (`tombstones_kept`), a read that finds no record has read the initial value.
/// Otherwise it may also have read the result of any delete; if the key has a delete that could explain it, the read is
/// left to [`regular`](super::regular()).
///
/// `claimed` selects the operations that the guarantee applies to. Other reads are ignored, and a key is skipped if it
/// has any other write that was not rejected.
///
/// Runs in `O(m log m)` time for `m` operations.
pub fn atomic(
    history: &History,
    tombstones_kept: bool,
    claimed: impl Fn(OpId) -> bool,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, ops) in history.keys() {
        let mut writes = ops.iter().filter(|&&id| history.op(id).may_exist());
        if writes.all(|&id| claimed(id)) {
            let mut zones = Zones::new(history, key, ops);
            for &id in ops.iter().filter(|&&id| claimed(id)) {
                let op = history.op(id);
                if let Some(seen) = op.seen() {
                    violations.extend(zones.add_read((id, op), &seen, tombstones_kept).err());
                }
            }
            zones.judge(&mut violations);
        }
    }
    violations
}

/// Whether a violation is only a tombstone that a round may have stored again under a new version, as it does if the write-back of an
/// atomic read is blocked. That requires an earlier delete after which no value was read or acknowledged.
///
/// The simulator knows the versions of rounds. This is for histories that were recorded from outside.
#[must_use]
pub fn is_rewritten_tombstone(history: &History, violation: &Violation) -> bool {
    let ViolationKind::UnexplainedTombstone { version } = *violation.fault else { return false };
    let ops = || history.of_key(&violation.key).iter().map(|&id| history.op(id));
    let reads = || ops().filter_map(Op::seen);
    let first_read = |version| {
        let reads = ops().filter_map(|op| Some((op.seen()?, op.invoke_us)));
        reads
            .filter(|(it, _)| it.version == Some(version))
            .map(|(it, start_us)| (it.at_us, start_us))
            .min()
            .unwrap_or_default()
    };
    let deletes = || ops().filter(|op| op.is_delete() && op.may_exist());
    // The newest value that certainly preceded a tombstone, unless a delete with a known version follows it.
    let undeleted_value = |tombstone: Version| {
        let (end_us, start_us) = first_read(tombstone);
        let acked = ops()
            .filter(|op| !op.is_delete())
            .filter_map(Op::acked)
            .filter(|it| it.at_us < start_us);
        let values =
            reads().filter_map(|it| it.value.and(it.version)).chain(acked.map(|it| it.version));
        let value = values.filter(|it| *it < tombstone).max();
        let is_between = |op: &Op| value < op.version() && op.version() <= Some(tombstone);
        (!deletes().any(|op| op.invoke_us <= end_us && is_between(op))).then_some(value)
    };
    // Each such value needs a delete of its own.
    let tombstones = reads().filter(|it| it.value.is_none()).filter_map(|it| it.version);
    let values: BTreeSet<_> =
        tombstones.filter(|it| *it <= version).filter_map(undeleted_value).collect();
    let (end_us, _) = first_read(version);
    values.len() <= deletes().filter(|op| op.version().is_none() && op.invoke_us <= end_us).count()
}

/// The origin of the value that a read returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Initial,
    Write(OpId),
    /// An unacknowledged delete without a known version, which wrote the tombstone of this version.
    Tombstone(Version),
}

/// The earliest return and the latest start of the operations on one value. Times are shifted by one microsecond, so
/// that 0 precedes all operations.
#[derive(Clone, Copy, Debug)]
struct Zone {
    first_return: (u64, Option<OpId>),
    last_start: (u64, Option<OpId>),
}

/// The zones of one key.
struct Zones<'h> {
    history: &'h History,
    key: &'h Key,
    zones: BTreeMap<Source, Zone>,
    first_delete_us: u64,
    unknown_deletes: Vec<u64>, // start times of the deletes whose versions are unknown
}

impl<'h> Zones<'h> {
    fn new(history: &'h History, key: &'h Key, ops: &[OpId]) -> Self {
        let initial = Zone { first_return: (BEFORE_ALL, None), last_start: (BEFORE_ALL, None) };
        let mut zones = BTreeMap::from([(Source::Initial, initial)]);
        let mut first_delete_us = NEVER;
        let mut unknown_deletes = Vec::new();
        for &id in ops {
            let op = history.op(id);
            if op.is_delete() && op.may_exist() {
                first_delete_us = first_delete_us.min(op.invoke_us);
            }
            if op.acked().is_some() {
                zones.insert(Source::Write(id), Zone::of_write(id, op));
            } else if op.is_delete() && op.may_exist() && op.version().is_none() {
                unknown_deletes.push(late(op.invoke_us));
            }
        }
        unknown_deletes.sort_unstable();
        Self { history, key, zones, first_delete_us, unknown_deletes }
    }

    fn add_read(
        &mut self,
        read: (OpId, &Op),
        seen: &Seen,
        tombstones_kept: bool,
    ) -> Result<(), Violation> {
        let (id, op) = read;
        let source = match (seen.value, seen.version) {
            (Some(value), _) => Source::Write(origin(self.history, read, seen, value)?),
            (None, Some(version)) => self.source_of_tombstone(read, seen, version)?,
            (None, None) if !tombstones_kept && self.first_delete_us <= seen.at_us => return Ok(()),
            (None, None) => Source::Initial,
        };
        let empty = match source {
            Source::Initial | Source::Tombstone(_) => {
                Zone { first_return: (NEVER, None), last_start: (BEFORE_ALL, None) }
            }
            Source::Write(write) => Zone::of_write(write, self.history.op(write)),
        };
        let zone = self.zones.entry(source).or_insert(empty);
        zone.first_return = zone.first_return.min((late(seen.at_us), Some(id)));
        zone.last_start = zone.last_start.max((late(op.invoke_us), Some(id)));
        Ok(())
    }

    fn source_of_tombstone(
        &self,
        read: (OpId, &Op),
        seen: &Seen,
        version: Version,
    ) -> Result<Source, Violation> {
        match origin_of_tombstone(self.history, read, seen)? {
            Some(write) => Ok(Source::Write(write)),
            None => match self.history.write_of_version(&version) {
                None => Ok(Source::Tombstone(version)),
                Some(other) => {
                    let fault = ViolationKind::NoSuchDelete { version };
                    Err(Violation::new(self.key, [read.0, other], fault))
                }
            },
        }
    }

    fn judge(&self, violations: &mut Vec<Violation>) {
        let (mut forward, backward): (Vec<&Zone>, Vec<&Zone>) =
            self.zones.values().partition(|zone| zone.is_forward());
        forward.sort_by_key(|zone| zone.first_return);

        // For each forward zone, in the order of their starts: the zone up to it that ends last.
        let mut longest: Vec<&Zone> = Vec::with_capacity(forward.len());
        for zone in forward {
            let before = longest.last().copied();
            if let Some(before) = before
                && zone.first_return.0 < before.last_start.0
            {
                violations.push(self.violation(before, zone, ViolationKind::ZonesOverlap));
            }
            longest.push(before.filter(|it| it.last_start >= zone.last_start).unwrap_or(zone));
        }
        for zone in backward {
            let begun = longest.partition_point(|around| around.first_return.0 < zone.last_start.0);
            if let Some(around) = begun.checked_sub(1).map(|last| longest[last])
                && zone.first_return.0 < around.last_start.0
            {
                violations.push(self.violation(around, zone, ViolationKind::ZoneWithin));
            }
        }
        self.judge_tombstones(&longest, violations);
    }

    /// Assigns a delete to each tombstone of unknown origin.
    ///
    /// The candidates are unacknowledged deletes, which have no end time. Each tombstone therefore only requires that
    /// its delete began by a certain time, so it is enough to sort both by time and match them in order.
    fn judge_tombstones(&self, longest: &[&Zone], violations: &mut Vec<Violation>) {
        let mut needs = Vec::new();
        for (source, zone) in &self.zones {
            let Source::Tombstone(version) = source else { continue };
            let first_return = zone.first_return.0;
            // If the register held the tombstone only for an instant, no forward zone may begin before the delete and
            // end after that instant. Forward zones that contain the tombstone's whole zone were already reported.
            let ending_later =
                longest.partition_point(|around| around.last_start.0 <= first_return);
            let around = longest.get(ending_later).filter(|_| !zone.is_forward());
            let began_by = around.map_or(first_return, |it| it.first_return.0.min(first_return));
            needs.push((began_by.max(zone.last_start.0.min(first_return)), *version, zone));
        }
        needs.sort_by_key(|&(began_by, version, _)| (began_by, version));
        let mut deletes = self.unknown_deletes.iter();
        for (began_by, version, zone) in needs {
            if deletes.next().is_none_or(|&began| began > began_by) {
                let fault = ViolationKind::UnexplainedTombstone { version };
                violations.push(Violation::new(self.key, zone.ops(), fault));
            }
        }
    }

    fn violation(&self, one: &Zone, other: &Zone, fault: ViolationKind) -> Violation {
        Violation::new(self.key, [one.ops(), other.ops()].concat(), fault)
    }
}

impl Zone {
    fn of_write(id: OpId, op: &Op) -> Self {
        let returned = op.acked().map_or(NEVER, |ack| late(ack.at_us));
        Self { first_return: (returned, Some(id)), last_start: (late(op.invoke_us), Some(id)) }
    }

    const fn is_forward(&self) -> bool {
        self.first_return.0 < self.last_start.0
    }

    fn ops(&self) -> Vec<OpId> {
        let mut ops: Vec<_> = self.first_return.1.into_iter().chain(self.last_start.1).collect();
        ops.dedup();
        ops
    }
}

const fn late(time_us: u64) -> u64 {
    time_us.saturating_add(1)
}
