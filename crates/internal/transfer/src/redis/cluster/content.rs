//! Compares values as a Redis client sees them.

use bytes::Bytes;
use quorate_record::MediaType;
use quorate_redis::ValueType;
use twox_hash::XxHash3_64;

use crate::collection::stream_fingerprint;

/// A digest of a value and its Redis type.
///
/// It omits the media type of a string, which Redis lacks, and the order of a hash's fields, which changes when Redis
/// rehashes or restarts.
pub(super) fn content_digest(value: &[u8], media_type: Option<&MediaType>) -> u64 {
    let kind = ValueType::of(media_type);
    let seed = XxHash3_64::oneshot(kind.name().as_bytes());
    let of_fields = (kind == ValueType::Hash).then(|| fields_digest(value, seed)).flatten();
    of_fields.unwrap_or_else(|| XxHash3_64::oneshot_with_seed(seed, value))
}

/// A digest of a flat stream that omits the times in its groups, as the summary of a large one does. `None` for any other value.
pub(super) fn timeless_digest(value: &Bytes, media_type: Option<&MediaType>) -> Option<u128> {
    if ValueType::of(media_type) != ValueType::Stream {
        return None;
    }
    stream_fingerprint(value).map(|it| it.digest)
}

/// `None` if the bytes are not a hash as `docs/format.md` specifies it.
fn fields_digest(hash: &[u8], seed: u64) -> Option<u64> {
    let (header, mut rest) = hash.split_first_chunk::<5>()?;
    let mut sum = XxHash3_64::oneshot_with_seed(seed, header);
    while !rest.is_empty() {
        let after = skip_string(skip_string(rest)?)?;
        sum = sum.wrapping_add(XxHash3_64::oneshot(&rest[..rest.len() - after.len()]));
        rest = after;
    }
    Some(sum)
}

fn skip_string(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.get(usize::try_from(u32::from_le_bytes(*length)).ok()?..)
}

#[cfg(test)]
mod tests {
    use quorate_redis::{from_dump, seal_dump};

    use super::*;

    /// The digest of a `DUMP` payload without its trailer.
    fn of_dump(body: &[u8]) -> u64 {
        let value = from_dump(&seal_dump(body.to_vec())).unwrap();
        content_digest(&value.bytes, value.media_type.as_ref())
    }

    #[test]
    fn order_matters_in_a_list_but_not_in_a_hash() {
        let hash = of_dump(b"\x04\x02\x01a\x011\x01b\x012");
        assert_eq!(hash, of_dump(b"\x04\x02\x01b\x012\x01a\x011"));
        assert_ne!(hash, of_dump(b"\x04\x02\x01a\x012\x01b\x011"));
        let list = of_dump(b"\x01\x02\x01a\x01b");
        assert_ne!(list, of_dump(b"\x01\x02\x01b\x01a"));
        assert_ne!(list, of_dump(b"\x02\x02\x01a\x01b"));
    }

    #[test]
    fn the_media_type_of_a_string_does_not_matter() {
        let json = MediaType::new("application/json");
        assert_eq!(content_digest(b"1", json.as_ref()), content_digest(b"1", None));
    }
}
