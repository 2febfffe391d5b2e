//! Elements, their order, and their encoding.

use crate::{
    codec::{DecodeError, Encoder, take_bytes, take_number},
    extent::Extent,
};

/// An element of a sequence. Either all keys of a sequence are empty, or they ascend strictly.
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    /// The key, by which the element is ordered.
    pub key: &'a [u8],
    /// The rest of the element.
    pub value: &'a [u8],
}

impl Element<'_> {
    pub(crate) const fn extent(self) -> Extent {
        Extent::of_element(self.key.len() + self.value.len())
    }
}

/// An element that edits add to their base.
#[derive(Clone, Copy, Debug)]
pub(super) struct Added<'a> {
    /// The number of elements of the base before this one. Anchors never descend. All those in or next to a gap are equivalent.
    pub(super) anchor: usize,
    pub(super) element: Element<'a>,
}

impl<'a> Added<'a> {
    /// Writes the distance of the anchor from the previous one, both lengths, the key and the value.
    pub(super) fn encode(self, previous_anchor: usize, out: &mut Encoder) {
        let Element { key, value } = self.element;
        out.count(self.anchor - previous_anchor);
        out.count(key.len());
        out.count(value.len());
        out.raw(key);
        out.raw(value);
    }

    /// Takes an element from the front of `bytes`.
    #[inline(always)]
    pub(super) fn decode(
        bytes: &mut &'a [u8],
        previous_anchor: usize,
    ) -> Result<Self, DecodeError> {
        let distance: usize = take_number(bytes)?;
        let key_bytes = take_number(bytes)?;
        let value_bytes = take_number(bytes)?;
        let key = take_bytes(bytes, key_bytes)?;
        let value = take_bytes(bytes, value_bytes)?;
        Ok(Self { anchor: previous_anchor + distance, element: Element { key, value } })
    }
}

/// Whether `key` may follow `previous` in a sequence.
#[inline]
pub(crate) fn is_in_order(previous: &[u8], key: &[u8]) -> bool {
    previous.is_empty() || is_below(previous, key)
}

/// `left < right`. Most keys start with a hash or a score, so their first bytes decide, and a call of `memcmp` would cost more.
#[inline]
pub(crate) fn is_below(left: &[u8], right: &[u8]) -> bool {
    let head = |key: &[u8]| key.first_chunk().copied().map(u64::from_be_bytes);
    match (head(left), head(right)) {
        (Some(left), Some(right)) if left != right => left < right,
        _ => left < right,
    }
}
