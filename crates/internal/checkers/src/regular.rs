use super::earlier::Earlier;
use super::history::{History, Op, OpId, Seen};
use super::origin::{origin, origin_of_tombstone};
use super::violation::{Violation, ViolationKind};

/// Checks that every key is a regular register: a read returns the value of a write that was not yet replaced
/// when the read began, or that was concurrent (Lamport, "On Interprocess Communication", 1986, for several
/// writers).
///
/// Precisely: a read may return the value of write `w` if `w` began before the read returned, and no other acknowledged
/// write lies completely between the end of `w` and the start of the read. An unacknowledged write never ends. A read
/// that finds no record has read either the initial value or the result of any delete.
///
/// A write counts as replacing another only if both are selected by `claimed`, were acknowledged by a strict quorum,
/// and have `2w > n`. A read must observe the replacement only if it is selected by `claimed`, is strict, and has `r +
/// w > n`. The value of any other read must still come from an earlier write of the same key that was not rejected.
///
/// Runs in `O(m log m)` time for `m` operations.
pub fn regular(history: &History, claimed: impl Fn(OpId) -> bool) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (_, ops) in history.keys() {
        let register = Register::new(history, ops, &claimed);
        for &read in ops {
            let op = history.op(read);
            if let Some(seen) = op.seen() {
                violations.extend(register.judge((read, op), &seen, claimed(read)).err());
            }
        }
    }
    violations
}

/// The writes of one key.
struct Register<'h, F> {
    history: &'h History,
    claimed: F,
    replacing: Earlier<u64>, // start times of the writes that replace others, indexed by end time
    loose_delete: Option<u64>, // the start of the first delete that no write replaces
    firm_deletes: Vec<(u64, u64)>, // (start, greatest end up to here) of the other deletes
}

impl<'h, F: Fn(OpId) -> bool> Register<'h, F> {
    fn new(history: &'h History, ops: &[OpId], claimed: F) -> Self {
        let mut replacing = Vec::new();
        let mut loose_delete = None;
        let mut firm_deletes = Vec::new();
        for &id in ops {
            let op = history.op(id);
            let end = claimed(id).then(|| end_us(history, op)).flatten();
            if let Some(end) = end {
                replacing.push((end, op.request.needed, op.invoke_us, id));
            }
            if op.is_delete() && op.may_exist() {
                match end {
                    Some(end) => firm_deletes.push((op.invoke_us, end)),
                    None => loose_delete = earliest(loose_delete, op.invoke_us),
                }
            }
        }
        firm_deletes.sort_unstable();
        for index in 1..firm_deletes.len() {
            firm_deletes[index].1 = firm_deletes[index].1.max(firm_deletes[index - 1].1);
        }
        let replacing = Earlier::new(replacing);
        Self { history, claimed, replacing, loose_delete, firm_deletes }
    }

    fn judge(&self, read: (OpId, &Op), seen: &Seen, claimed: bool) -> Result<(), Violation> {
        let (id, op) = read;
        let key = &op.request.key;
        let write = match seen.value {
            Some(value) => Some(origin(self.history, read, seen, value)?),
            None => origin_of_tombstone(self.history, read, seen)?,
        };
        let weight = (self.history.n() + 1).saturating_sub(op.request.needed);
        let latest = self.replacing.greatest(op.invoke_us, weight);
        let Some((latest_began_us, latest)) = latest.filter(|_| claimed && seen.strict) else {
            return Ok(());
        };
        match write {
            Some(write) => {
                let end = end_us(self.history, self.history.op(write));
                match end.filter(|&end| (self.claimed)(write) && end < latest_began_us) {
                    Some(_) => {
                        Err(Violation::new(key, [id, write, latest], ViolationKind::Overridden))
                    }
                    None => Ok(()),
                }
            }
            // The read is valid if the last of the possible deletes was not replaced.
            None if self.loose_delete.is_some_and(|began| began <= seen.at_us) => Ok(()),
            None => {
                let begun = self.firm_deletes.partition_point(|&(began, _)| began <= seen.at_us);
                let last_end = begun.checked_sub(1).map(|last| self.firm_deletes[last].1);
                match last_end {
                    Some(end) if end >= latest_began_us => Ok(()),
                    _ => Err(Violation::new(key, [id, latest], ViolationKind::MissedPut)),
                }
            }
        }
    }
}

/// The end of a write that replaces all writes which ended before its start; `None` if it does not replace any.
fn end_us(history: &History, op: &Op) -> Option<u64> {
    let majority = 2 * op.request.needed > history.n();
    op.acked().filter(|ack| ack.strict && majority).map(|ack| ack.at_us)
}

fn earliest(one: Option<u64>, other: u64) -> Option<u64> {
    Some(one.map_or(other, |one| one.min(other)))
}
