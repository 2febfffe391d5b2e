//! Decides whether a decoded field shares the buffer that it came from.

use bytes::Bytes;

/// Buffers up to this size are always shared.
const MAX_ALWAYS_SHARED_BYTES: usize = 64 << 10;
/// A larger buffer is shared only if it is at most this many times the size of the part.
const MAX_FACTOR: usize = 16;

/// Returns `part`, which must lie within `buffer`. It is copied if it is a small part of a large buffer.
///
/// A slice keeps its whole buffer alive. Without the copy, a cached key could retain megabytes that no memory limit counts.
/// The result can still retain a small buffer, so code that keeps it for long calls `detached` as well.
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
