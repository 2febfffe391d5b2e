use quorate_record::Version;

use super::history::{History, Op, OpId, Seen};
use super::violation::{Violation, ViolationKind};

/// The write of the `value` that a read returned.
///
/// With any quorum, this must be a write of the same key that was not rejected and that began before the read
/// returned.
pub(crate) fn origin(
    history: &History,
    (read, op): (OpId, &Op),
    seen: &Seen,
    value: u64,
) -> Result<OpId, Violation> {
    let key = &op.request.key;
    let Some(write) = history.write_of_value(value).filter(|&it| !history.op(it).is_delete())
    else {
        return Err(Violation::new(key, [read], ViolationKind::Invented { value }));
    };
    let written = history.op(write);
    let fault = if written.request.key != *key {
        ViolationKind::OtherKey { value, written_for: written.request.key.clone() }
    } else if written.is_rejected() {
        ViolationKind::RejectedSeen
    } else if seen.at_us < written.invoke_us {
        ViolationKind::FromTheFuture
    } else {
        return Ok(write);
    };
    Err(Violation::new(key, [read, write], fault))
}

/// Whether a purged tombstone newer than `version` could explain a read that found no record. That requires a delete in
/// `ops` that began by `by_us` and may have written such a tombstone.
pub(crate) fn may_be_deleted(
    history: &History,
    ops: &[OpId],
    version: Version,
    by_us: u64,
) -> bool {
    let deletes = ops.iter().map(|&id| history.op(id)).filter(|op| op.is_delete());
    let mut begun = deletes.filter(|op| op.may_exist() && op.invoke_us <= by_us);
    begun.any(|op| op.version().is_none_or(|deleted| deleted > version))
}

/// The delete whose tombstone a read returned; `None` if it is unknown.
pub(crate) fn origin_of_tombstone(
    history: &History,
    (read, op): (OpId, &Op),
    seen: &Seen,
) -> Result<Option<OpId>, Violation> {
    let key = &op.request.key;
    let write = seen.version.and_then(|version| history.write_of_version(&version));
    let write = write.map(|write| (write, history.op(write)));
    match write.filter(|(_, written)| written.is_delete() && written.request.key == *key) {
        Some((write, written)) if seen.at_us < written.invoke_us => {
            Err(Violation::new(key, [read, write], ViolationKind::FromTheFuture))
        }
        delete => Ok(delete.map(|(write, _)| write)),
    }
}
