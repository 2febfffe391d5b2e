//! How a tool writes a large collection: it appends the parts to a *staging key*, and a transaction then moves that root to its key
//! (`docs/design/archives.md`).
//!
//! Staging keys are unique, and each step names the number of elements so far. A step can thus be repeated, and a collection that has
//! lost a part, or has expired in between, is never moved.

use std::time::Duration;

use bytes::Bytes;
use quorate_record::{Key, Record, Version};
use quorate_redis::Value;
use quorate_tree::{Part, Root};

use crate::{operation::live, roots::sole_root};

/// The prefix of staging keys.
pub const STAGING_PREFIX: &[u8] = b"\xffquorate/staging/";
/// The collection of an interrupted tool disappears after this time.
pub const STAGING_TTL: Duration = Duration::from_mins(2);

/// A part for the end of a staged collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The number of elements that the collection must have.
    pub offset: usize,
    /// An encoded [`Part`].
    pub part: Bytes,
}

/// The staging key with this id.
#[must_use]
pub fn staging_key(id: u128) -> Key {
    Key::new([STAGING_PREFIX, format!("{id:032x}").as_bytes()].concat()).expect("it is short")
}

/// The number of elements that a staging key has.
pub fn staged_len(record: Option<&Record>) -> Option<usize> {
    sole_root(record?).as_ref().map(Root::sequence_len)
}

impl Append {
    /// The new record; `None` if the part is invalid, or does not belong at the end of `record`.
    pub fn apply(
        &self,
        record: Option<&Record>,
        version: Version,
        expires_ms: Option<u64>,
    ) -> Option<Record> {
        let part = Part::decode(self.part.clone()).ok()?;
        let root = record.and_then(sole_root);
        let root = match root.as_ref().map_or(0, Root::sequence_len).checked_sub(self.offset)? {
            0 => part.append_to(root).ok()?,
            // An earlier try has added it.
            len if len == part.len() => root?,
            _ => return None,
        };
        let Value { bytes, media_type, .. } = Value::of_root(&root, None);
        Some(live(version, bytes, expires_ms, media_type))
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::Timestamp;
    use quorate_tree::{Element, Kind};

    use super::*;

    fn append(record: Option<&Record>, offset: usize, len: usize) -> Option<Record> {
        let mut part = Part::new(Kind::List, &[]);
        (0..len).for_each(|_| assert!(part.push(Element { key: &[], value: b"job" }).is_none()));
        Append { offset, part: part.encode() }.apply(record, Version::buried(Timestamp::ZERO), None)
    }

    #[test]
    fn a_part_is_added_once_and_only_after_all_earlier_ones() {
        let first = append(None, 0, 3);
        let second = append(first.as_ref(), 3, 2);
        assert_eq!(staged_len(second.as_ref()), Some(5));
        assert_eq!(append(second.as_ref(), 3, 2), second);
        assert_eq!(append(second.as_ref(), 0, 3), None, "a late copy");
        assert_eq!(append(first.as_ref(), 5, 2), None, "a part is missing");
        assert_eq!(append(None, 3, 2), None, "the key has expired");
    }
}
