//! The expiry of a record that may be a sibling set.
//!
//! Only ordinary writes expire, and each replaces all earlier ones, so a set has at most one value that expires.

use quorate_planted::planted;
use quorate_record::{Record, SiblingSet};

/// The time at which a value in the record expires and may be deleted. A locked one may not.
pub(crate) fn first_expiry_ms(record: &Record) -> Option<u64> {
    planted!(
        LockExpires,
        if record.is_locked() {
            return record.visible_expiry_ms();
        }
    );
    if record.is_sibling_set() && !record.is_locked() {
        SiblingSet::from(record).first_expiry_ms()
    } else {
        record.expiry_ms()
    }
}

/// The time from which reads no longer return a value of the record.
pub(crate) fn first_visible_expiry_ms(record: &Record) -> Option<u64> {
    if record.is_locked() { record.visible_expiry_ms() } else { first_expiry_ms(record) }
}

/// The rest of a sibling set whose expiring value has expired; `None` for an ordinary record.
pub(crate) fn without_expired(record: &Record) -> Option<Record> {
    record.is_sibling_set().then(|| {
        let mut set = SiblingSet::from(record);
        set.remove_expired(u64::MAX);
        set.to_record()
    })
}
