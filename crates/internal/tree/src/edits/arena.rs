//! The memory that holds encoded elements.

use std::ops::Range;

use bytes::Bytes;

use crate::codec::Encoder;

/// An encoded root or page, followed by the elements that were added since. Decoding thus copies no element.
///
/// A *place* is a range of bytes in one of the two parts.
#[derive(Clone, Debug, Default)]
pub(super) struct Arena {
    encoded: Bytes,
    appended: Encoder,
}

impl Arena {
    pub(super) fn over(encoded: Bytes) -> Self {
        Self { encoded, appended: Encoder::default() }
    }

    pub(super) const fn appended_bytes(&self) -> usize {
        self.appended.written().len()
    }

    #[inline]
    pub(super) fn get(&self, place: &Range<usize>) -> &[u8] {
        match place.start.checked_sub(self.encoded.len()) {
            Some(start) => &self.appended.written()[start..place.end - self.encoded.len()],
            None => &self.encoded[place.clone()],
        }
    }

    /// Whether a place and the bytes that are appended next will form one place.
    pub(super) fn can_extend(&self, place: &Range<usize>) -> bool {
        place.start >= self.encoded.len() && place.end == self.len()
    }

    /// Returns the place of the bytes that `write` appends.
    pub(super) fn append(&mut self, write: impl FnOnce(&mut Encoder)) -> Range<usize> {
        let start = self.len();
        write(&mut self.appended);
        start..self.len()
    }

    fn len(&self) -> usize {
        self.encoded.len() + self.appended_bytes()
    }
}
