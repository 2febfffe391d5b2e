use std::collections::BTreeMap;

use quorate_record::Key;

use super::durable::Last;
use super::earlier::Earlier;
use super::history::{History, Op, OpId, Seen};
use super::violation::{Violation, ViolationKind};

/// Checks that an unacknowledged write (a "ghost") never wins over an acknowledged write that began more than
/// `bound_us` later.
///
/// The bound follows from the clocks: an unacknowledged write got its version within the timeout of its request,
/// and two clocks differ by at most twice the greatest offset. So the bound is the timeout plus twice that offset.
///
/// An unacknowledged write has won if it is the final record of its key. It has also won if a strict read returned it,
/// provided that the read began after the acknowledged write ended and their quorums intersect (`r + w > n`).
///
/// Only operations that `claimed` selects are checked, and acknowledged writes only if they were strict. Runs in `O(m
/// log m)` time for `m` operations.
pub fn ghosts(
    history: &History,
    last: &BTreeMap<Key, Last>,
    bound_us: u64,
    claimed: impl Fn(OpId) -> bool,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, ops) in history.keys() {
        let acked = ops.iter().filter(|&&id| claimed(id)).filter_map(|&id| {
            let op = history.op(id);
            let ack = op.acked().filter(|ack| ack.strict)?;
            Some((ack.at_us, op.request.needed, op.invoke_us, id))
        });
        let acked = Earlier::new(acked);
        let mut judge = |ghost: Option<OpId>, time_us, weight, read: Option<OpId>| {
            let ghost = ghost.filter(|&it| claimed(it) && is_ghost(history.op(it)));
            let Some((ghost, (began_us, write))) = ghost.zip(acked.greatest(time_us, weight))
            else {
                return;
            };
            let later_us = began_us.saturating_sub(history.op(ghost).invoke_us);
            if later_us > bound_us {
                let ops: Vec<_> = [ghost, write].into_iter().chain(read).collect();
                violations.push(Violation::new(
                    key,
                    ops,
                    ViolationKind::LateGhost { later_us, bound_us },
                ));
            }
        };
        if let Some(&Last { version, value }) = last.get(key) {
            let end = Seen { at_us: u64::MAX, strict: true, value, version: Some(version) };
            judge(origin(history, &end), u64::MAX, 0, None);
        }
        for &read in ops.iter().filter(|&&id| claimed(id)) {
            let op = history.op(read);
            if let Some(seen) = op.seen().filter(|seen| seen.strict) {
                let weight = (history.n() + 1).saturating_sub(op.request.needed);
                judge(origin(history, &seen), op.invoke_us, weight, Some(read));
            }
        }
    }
    violations
}

/// The write that produced the value or tombstone that a read returned; `None` if it is unknown.
fn origin(history: &History, seen: &Seen) -> Option<OpId> {
    match (seen.value, seen.version) {
        (Some(value), _) => history.write_of_value(value),
        (None, version) => {
            let write = version.and_then(|version| history.write_of_version(&version));
            write.filter(|&id| history.op(id).is_delete())
        }
    }
}

fn is_ghost(op: &Op) -> bool {
    op.may_exist() && op.acked().is_none()
}
