//! The order of fields and members by the hashes of their names. A hash serves as a cursor that no change invalidates.

use std::ops::Range;

use siphasher::sip::SipHasher13;

use super::{Buffer, concat};
use crate::sequence::Sequence;

/// Lua and JavaScript keep cursors in doubles, which hold this many bits exactly.
const HASH_BITS: u32 = 52;
pub(super) const HASH_BYTES: usize = 7;

/// One step of a scan. A scan returns each element that exists from its start to its end exactly once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan<T> {
    /// The elements. There are more than requested if their hashes collide.
    pub elements: Vec<T>,
    /// The cursor of the next step, or 0 at the end.
    pub cursor: u64,
}

/// SipHash has no shortcut to many collisions, even with a known key.
fn hash(name: &[u8]) -> u64 {
    SipHasher13::new().hash(name) >> (u64::BITS - HASH_BITS)
}

pub(super) fn key(name: &[u8]) -> Buffer {
    key_with(hash(name), name)
}

pub(super) fn key_with(hash: u64, name: &[u8]) -> Buffer {
    concat(&[&hash.to_be_bytes()[size_of::<u64>() - HASH_BYTES..], name])
}

pub(super) fn name(key: &[u8]) -> Option<&[u8]> {
    key.get(HASH_BYTES..)
}

/// Puts names in this order, each after its hash. Of equal names, the first remains.
pub(super) fn sorted<'a, T>(items: impl Iterator<Item = (&'a [u8], T)>) -> Vec<(u64, &'a [u8], T)> {
    let mut items = Vec::from_iter(items.map(|(name, item)| (hash(name), name, item)));
    items.sort_by_key(|&(hash, name, _)| (hash, name));
    items.dedup_by_key(|&mut (hash, name, _)| (hash, name));
    items
}

/// The positions of a step of a scan through the first `len` elements, and the next cursor.
pub(super) fn step(
    sequence: &Sequence,
    len: usize,
    cursor: u64,
    count: usize,
) -> (Range<usize>, u64) {
    let rank = |hash: u64| sequence.rank(&key_with(hash.min(1 << HASH_BITS), &[]));
    let step = rank(cursor).and_then(|start| {
        let end = start.saturating_add(count.max(1));
        if end >= len {
            return Some((start..len, 0));
        }
        let last = sequence.range(end - 1..end).next()?;
        let hash = last.key.iter().take(HASH_BYTES).fold(0, |it, &byte| it << 8 | u64::from(byte));
        Some((start..rank(hash + 1)?, hash + 1))
    });
    step.unwrap_or_default()
}

/// Like [`step`], for names that are in another order. Its cursors are the same.
pub(super) fn step_unordered<'a>(
    names: impl Iterator<Item = &'a [u8]>,
    cursor: u64,
    count: usize,
) -> Scan<&'a [u8]> {
    let mut rest = Vec::from_iter(names.map(|it| (hash(it), it)).filter(|it| it.0 >= cursor));
    let mut next = 0;
    if count.max(1) < rest.len() {
        let (_, &mut (last, _), _) = rest.select_nth_unstable(count.max(1) - 1);
        rest.retain(|it| it.0 <= last);
        next = last + 1;
    }
    rest.sort_unstable();
    Scan { elements: rest.into_iter().map(|(_, name)| name).collect(), cursor: next }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::root::Kind;

    #[test]
    fn a_step_never_ends_between_equal_hashes() {
        let mut sequence = Sequence::new(Kind::Set);
        for (hash, name) in [(0, b"a"), (5, b"b"), (5, b"c"), (5, b"d"), (6, b"e")] {
            sequence.push(&key_with(hash, name), &[]);
        }
        assert_eq!(step(&sequence, 5, 0, 1), (0..1, 1));
        assert_eq!(step(&sequence, 5, 1, 1), (1..4, 6));
        assert_eq!(step(&sequence, 5, 6, 1), (4..5, 0));
        assert_eq!(step(&sequence, 5, u64::MAX, usize::MAX), (5..5, 0));
    }
}
