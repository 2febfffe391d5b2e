//! Clients that list keys, and the check that each list agrees with the writes.
//!
//! A complete list must contain every key that exists throughout the request, and no key that was deleted before it.
//! Keys that are or may be written during the request are not checked.

use std::collections::BTreeMap;

use quorate_node::{KeyList, ListCommand};
use quorate_record::Key;

use crate::actors::swaps::{ABSENT, Op};

/// A list, and when it was requested and returned.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) command: ListCommand,
    pub(crate) start_us: u64,
    pub(crate) end_us: u64,
    pub(crate) list: KeyList,
}

impl Listing {
    /// Whether `key` is in the range that this list covers completely, so that the list must contain it if it exists.
    fn covers(&self, key: &Key) -> bool {
        let is_behind = self.command.after.as_ref().is_none_or(|after| key > after);
        let is_before_end = self.list.next.as_ref().is_none_or(|next| key <= next);
        self.list.is_complete
            && is_behind
            && is_before_end
            && key.as_bytes().starts_with(&self.command.prefix)
    }
}

/// Returns the violations in these lists. `expires` tells whether a value of a key expires.
pub(crate) fn judge(
    lists: &[Listing],
    ops: &BTreeMap<Key, Vec<Op>>,
    expires: impl Fn(&Key, u64) -> bool,
) -> Vec<(Key, String)> {
    let mut wrong = Vec::new();
    for listing in lists {
        for (key, ops) in ops.iter().filter(|(key, _)| listing.covers(key)) {
            let is_listed = listing.list.keys.iter().any(|(listed, _)| listed == key);
            let may_vanish = |value| value == ABSENT || expires(key, value);
            if let Some(why) = contradiction(listing, is_listed, ops, may_vanish) {
                let at_us = listing.start_us;
                wrong.push((key.clone(), format!("[listed] key {key}, list from {at_us}: {why}")));
            }
        }
    }
    wrong
}

/// Describes how the key's presence in a list, or absence from it, contradicts its writes; `None` if it does not.
fn contradiction(
    listing: &Listing,
    is_listed: bool,
    ops: &[Op],
    may_vanish: impl Fn(u64) -> bool,
) -> Option<&'static str> {
    let writes =
        || ops.iter().filter_map(|op| op.may_write(listing.start_us).map(|value| (op, value)));
    let before = || writes().filter(|(op, _)| op.is_done() && op.end_us < listing.start_us);
    // Whether a write whose value satisfies `is_kind` may have taken effect after `earlier` and before the list
    // returned.
    let is_followed = |earlier: &Op, is_kind: &dyn Fn(u64) -> bool| {
        let mut others = writes().filter(|(op, _)| !std::ptr::eq(*op, earlier));
        others.any(|(op, value)| {
            let end_us = if op.is_done() { op.end_us } else { u64::MAX };
            is_kind(value) && op.start_us < listing.end_us && end_us > earlier.start_us
        })
    };
    let exists = || {
        let mut written = before().filter(|(_, value)| !may_vanish(*value));
        written.any(|(op, _)| !is_followed(op, &may_vanish))
    };
    let was_deleted = || {
        let mut deleted = before().filter(|(_, value)| *value == ABSENT);
        deleted.any(|(op, _)| !is_followed(op, &|value| value != ABSENT))
    };
    if is_listed {
        was_deleted().then_some("it was deleted before")
    } else {
        exists().then_some("it exists throughout, and is missing")
    }
}
