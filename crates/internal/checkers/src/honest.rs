use std::collections::BTreeSet;

use quorate_record::{Key, NodeId};

use super::history::{Call, History, Op, OpOutcome};
use super::violation::{Violation, ViolationKind};

/// Checks that each request gets exactly one response, and that its receipt (the nodes that counted toward the quorum)
/// is valid:
///
/// - The receipt of a success, including "not found", lists at least the required number of distinct nodes.
/// - All nodes of a strict receipt own the key, and so do those of a request that excludes fallbacks.
/// - The receipt of "not found" lists only owners, and fallbacks that may hold a hint for the key. Such a fallback can
///   be listed because its hint may be older than a delete whose tombstone the owners have purged.
///
/// A request that was neither answered nor [abandoned](History::abandon) is a violation.
pub fn honest(history: &History, owners: impl Fn(&Key) -> Vec<NodeId>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, ops) in history.keys() {
        let owners = owners(key);
        for &id in ops {
            let may_hold_hint = |node| {
                let mut ops = ops.iter().map(|&id| history.op(id));
                ops.any(|write| may_leave_hint(write, node, history.op(id)))
            };
            let faults = faults(history.op(id), &owners, may_hold_hint).into_iter();
            violations.extend(faults.map(|fault| Violation::new(key, [id], fault)));
        }
    }
    violations
}

/// Whether `node` may have a hint with this write when `read` is answered.
fn may_leave_hint(write: &Op, node: NodeId, read: &Op) -> bool {
    let is_before = read.answers().iter().any(|answer| write.invoke_us < answer.at_us);
    let asks_node = write.request.sloppy || write.request.coordinator == node;
    write.may_exist() && is_before && asks_node
}

fn faults(
    op: &Op,
    owners: &[NodeId],
    may_hold_hint: impl Fn(NodeId) -> bool,
) -> Vec<ViolationKind> {
    let mut faults = Vec::new();
    match op.answers().len() {
        0 if !op.is_abandoned() => faults.push(ViolationKind::Unanswered),
        0 | 1 => {}
        answers => faults.push(ViolationKind::AnsweredAgain { answers }),
    }
    for answer in op.answers() {
        if !fits(op.request.call, &answer.outcome) {
            faults.push(ViolationKind::WrongAnswer);
        }
        if let OpOutcome::Acked { strict, acks: nodes, .. }
        | OpOutcome::Found { strict, from: nodes, .. }
        | OpOutcome::Absent { strict, from: nodes, .. } = &answer.outcome
        {
            receipt_faults(op, *strict, nodes, owners, &mut faults);
        }
        if let OpOutcome::Absent { version: None, strict: false, from } = &answer.outcome {
            let others = from.iter().filter(|node| !owners.contains(node));
            let others = others.filter(|node| !may_hold_hint(**node));
            faults.extend(others.map(|&node| ViolationKind::NotAnOwner { node }));
        }
    }
    faults
}

fn fits(call: Call, outcome: &OpOutcome) -> bool {
    match outcome {
        OpOutcome::Acked { .. } | OpOutcome::Rejected | OpOutcome::Indeterminate { .. } => {
            call != Call::Get
        }
        OpOutcome::Found { .. } | OpOutcome::Absent { .. } | OpOutcome::Failed => call == Call::Get,
    }
}

fn receipt_faults(
    op: &Op,
    strict: bool,
    nodes: &[NodeId],
    owners: &[NodeId],
    faults: &mut Vec<ViolationKind>,
) {
    let mut distinct = BTreeSet::new();
    for &node in nodes {
        if !distinct.insert(node) {
            faults.push(ViolationKind::CountedTwice { node });
        } else if strict && !owners.contains(&node) {
            faults.push(ViolationKind::NotAnOwner { node });
        }
    }
    let counted = distinct.len();
    let needed = op.request.needed;
    if counted < needed {
        faults.push(ViolationKind::TooFew { counted, needed });
    }
    // A read whose blocking repair fails gets a sloppy receipt, even if only owners count.
    let may_lack_repair = op.request.call == Call::Get
        && needed > owners.len() / 2
        && nodes.iter().all(|it| owners.contains(it));
    if !strict && !op.request.sloppy && !may_lack_repair {
        faults.push(ViolationKind::Sloppy);
    }
}
