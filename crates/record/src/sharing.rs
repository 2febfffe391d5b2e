//! Decides whether a decoded field shares the buffer that it came from.

use bytes::Bytes;

/// Any part may share a buffer of this size.
const MAX_ALWAYS_SHARED_BYTES: usize = 64 << 10;
/// A part shares a larger buffer if that has at most this many times its size.
const MAX_FACTOR: usize = 16;

/// Returns `part`, which must lie within `buffer`. It is copied if it is a small part of a large buffer.
///
/// Tables are limited by their entries or by the lengths of those. A key that kept the megabytes of its value alive would escape both limits.
#[inline]
#[must_use]
pub fn share_or_copy(buffer: &Bytes, part: &[u8]) -> Bytes {
    if buffer.len() <= MAX_ALWAYS_SHARED_BYTES || buffer.len() / MAX_FACTOR <= part.len() {
        buffer.slice_ref(part)
    } else {
        Bytes::copy_from_slice(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, Record, Timestamp, Version, decode_record, encode_record};

    #[test]
    fn only_the_value_keeps_the_buffer_of_a_large_record_alive() {
        let record = Record::live(Version::buried(Timestamp::ZERO), vec![0; 1 << 20]);
        let mut bytes = Vec::new();
        encode_record(&Key::new("k").unwrap(), &record, &mut bytes);
        let buffer = Bytes::from(bytes);
        let (key, record) = decode_record(&buffer).unwrap();
        assert!(!buffer.is_unique());
        drop(record);
        assert!(buffer.is_unique() && key.as_bytes() == b"k");
    }
}
