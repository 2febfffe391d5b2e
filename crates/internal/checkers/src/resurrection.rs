use std::collections::BTreeMap;

use quorate_record::{Key, Version};

use super::durable::Last;
use super::earlier::Earlier;
use super::history::{History, OpId};
use super::violation::{Violation, ViolationKind};

/// Checks that deleted keys stay deleted: after an acknowledged delete without a later write of the key, no read
/// returns an older value, and the final record is not older.
///
/// A value is older if it has a lower version, or if it was acknowledged before the delete began and both writes were
/// strict with `2w > n`.
///
/// Only operations that `claimed` selects are checked. A read is checked if both it and the delete are strict and their
/// quorums intersect (`r + w > n`). From `settled_us` on, when all replicas have converged, every read is checked.
///
/// Runs in `O(m log m)` time for `m` operations.
pub fn resurrection(
    history: &History,
    last: &BTreeMap<Key, Last>,
    settled_us: Option<u64>,
    claimed: impl Fn(OpId) -> bool,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, ops) in history.keys() {
        let deletes = Deletes::new(history, ops, &claimed);
        if let Some(end) = last.get(key)
            && let Some(value) = end.value
            && let Some(delete) = deletes.all.newer_delete(history, end.version, value, u64::MAX, 0)
        {
            let ops: Vec<_> = [delete].into_iter().chain(history.write_of_value(value)).collect();
            violations.push(Violation::new(key, ops, ViolationKind::Resurrected));
        }
        for &read in ops.iter().filter(|&&id| claimed(id)) {
            let op = history.op(read);
            let Some(seen) = op.seen() else { continue };
            let (Some(value), Some(version)) = (seen.value, seen.version) else { continue };
            let weight = (history.n() + 1).saturating_sub(op.request.needed);
            let met = seen.strict.then(|| {
                deletes.strict.newer_delete(history, version, value, op.invoke_us, weight)
            });
            let settled = settled_us
                .filter(|&settled_us| settled_us <= op.invoke_us)
                .map(|time| deletes.all.newer_delete(history, version, value, time, 0));
            if let Some(delete) = met.flatten().or(settled.flatten()) {
                let write = history.write_of_value(value);
                let ops: Vec<_> = [delete, read].into_iter().chain(write).collect();
                violations.push(Violation::new(key, ops, ViolationKind::Resurrected));
            }
        }
    }
    violations
}

/// The deletes of a key that no write followed.
struct Deletes {
    all: DeleteIndex,
    strict: DeleteIndex,
}

/// Finds deletes that returned before a given time.
struct DeleteIndex {
    by_version: Earlier<Version>,
    by_start: Earlier<u64>, // only those that replace all writes acknowledged before their start
}

impl Deletes {
    fn new(history: &History, ops: &[OpId], claimed: impl Fn(OpId) -> bool) -> Self {
        let writes = ops.iter().map(|&id| history.op(id)).filter(|op| op.may_exist());
        let last_start = writes.map(|op| op.invoke_us).max().unwrap_or(0);
        let deletes = ops.iter().copied().filter(|&id| history.op(id).is_delete() && claimed(id));
        let deletes: Vec<_> = deletes
            .filter(|&id| history.op(id).acked().is_some_and(|ack| ack.at_us >= last_start))
            .collect();
        let strict = |id: &OpId| history.op(*id).acked().is_some_and(|ack| ack.strict);
        let strict_ones: Vec<_> = deletes.iter().copied().filter(strict).collect();
        Self {
            all: DeleteIndex::new(history, &deletes),
            strict: DeleteIndex::new(history, &strict_ones),
        }
    }
}

impl DeleteIndex {
    fn new(history: &History, deletes: &[OpId]) -> Self {
        let by_version = deletes.iter().filter_map(|&id| {
            let op = history.op(id);
            let ack = history.op(id).acked()?;
            Some((ack.at_us, op.request.needed, ack.version, id))
        });
        let by_start = deletes.iter().filter_map(|&id| {
            let op = history.op(id);
            let ack = history.op(id).acked()?;
            let orders = ack.strict && 2 * op.request.needed > history.n();
            orders.then_some((ack.at_us, op.request.needed, op.invoke_us, id))
        });
        Self { by_version: Earlier::new(by_version), by_start: Earlier::new(by_start) }
    }

    /// Finds a delete that is newer than the value, returned before `time_us`, and had a quorum size of at least
    /// `weight`.
    fn newer_delete(
        &self,
        history: &History,
        version: Version,
        value: u64,
        time_us: u64,
        weight: usize,
    ) -> Option<OpId> {
        let newer =
            self.by_version.greatest(time_us, weight).filter(|&(deleted, _)| version < deleted);
        let ended_us = history.write_of_value(value).and_then(|id| {
            let op = history.op(id);
            let orders = 2 * op.request.needed > history.n();
            op.acked().filter(|ack| ack.strict && orders).map(|ack| ack.at_us)
        });
        let later = self.by_start.greatest(time_us, weight);
        let later = later.filter(|&(start_us, _)| ended_us.is_some_and(|end| end < start_us));
        newer.map(|(_, id)| id).or(later.map(|(_, id)| id))
    }
}
