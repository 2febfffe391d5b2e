use crate::{
    Attributes, DecodeError, MAX_KEY_BYTES, Version, attributes, decode_version, lock::hides_value,
    record::is_flagged_as_deleted, results,
};

/// An upper bound, in bytes, on the part of an encoded record that precedes the client's value.
/// This includes the [`Attributes`].
pub const MAX_HEAD_BYTES: usize = 2048;

/// The metadata of a record, without its value. It can be decoded from the first [`MAX_HEAD_BYTES`]
/// bytes of the encoded record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHead<'a> {
    /// The bytes of the key.
    pub key: &'a [u8],
    /// The version, which orders the records of a key.
    pub version: Version,
    /// The client-visible version, or `None` for a tombstone. It differs from `version` if the
    /// cluster has written the unchanged value back internally; see
    /// [`Record::name`](crate::Record::name).
    pub name: Option<Version>,
    /// The time at which the value expires, in milliseconds since the Unix epoch, or `None` if it
    /// never expires.
    pub expiry_ms: Option<u64>,
}

/// The first byte of a value that has a media type. It tells the formats of one media type apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormatByte {
    /// The record has no value, an empty one, or one without a media type.
    Absent,
    /// The value starts with this byte.
    Known(u8),
    /// The value starts after the bytes that were read, because stored results precede it.
    Unknown,
}

/// Decodes the metadata of a record. `bytes` may be the whole encoded record or a prefix of it.
///
/// # Errors
/// [`DecodeError`] if `bytes` ends within the metadata or is not the start of a valid record.
pub fn decode_record_head(bytes: &[u8]) -> Result<RecordHead<'_>, DecodeError> {
    decode_head_and_format(bytes).map(|(head, _)| head)
}

/// Like [`decode_record_head`], and also returns the first byte of the value.
///
/// # Errors
/// See [`decode_record_head`].
pub fn decode_head_and_format(bytes: &[u8]) -> Result<(RecordHead<'_>, FormatByte), DecodeError> {
    let malformed = || DecodeError::Malformed("invalid or truncated record header".into());
    parse(bytes).ok_or_else(malformed)
}

fn parse(bytes: &[u8]) -> Option<(RecordHead<'_>, FormatByte)> {
    // A version is the timestamp (8 bytes), the incarnation (8 bytes) and the length-prefixed node
    // id.
    let version_len = 17 + usize::from(*bytes.get(16)?);
    let (version, rest) = bytes.split_at_checked(version_len)?;
    let version = decode_version(version).ok()?;
    let (key_len, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*key_len)))?;
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        return None;
    }
    let (expires_ms, rest) = match rest.split_first()? {
        (0, rest) => (None, rest),
        (1, rest) => {
            let (bits, rest) = rest.split_first_chunk()?;
            (Some(u64::from_le_bytes(*bits)), rest)
        }
        _ => return None,
    };
    let tombstone = RecordHead { key, version, name: None, expiry_ms: None };
    match rest.split_first()? {
        (0, []) => Some((tombstone, FormatByte::Absent)),
        (1, _) if is_flagged_as_deleted(version, expires_ms) || hides_value(expires_ms) => {
            Some((tombstone, FormatByte::Absent))
        }
        (1, rest) => {
            let (len, stored) = rest.split_first_chunk()?;
            let is_complete = stored.len() as u64 >= u64::from(u32::from_le_bytes(*len));
            let (attributes, rest) = Attributes::split_off(stored, expires_ms);
            let format = match first_byte(rest, expires_ms) {
                _ if attributes.media_type.is_none() => FormatByte::Absent,
                Some(byte) => FormatByte::Known(byte),
                None if is_complete => FormatByte::Absent,
                None => FormatByte::Unknown,
            };
            let name = Some(attributes.name.unwrap_or(version));
            let expiry_ms = attributes::expiry_ms(expires_ms);
            Some((RecordHead { key, version, name, expiry_ms }, format))
        }
        _ => None,
    }
}

/// The first byte of the client's value, given the bytes after the attributes.
fn first_byte(mut bytes: &[u8], expires_ms: Option<u64>) -> Option<u8> {
    if results::has_results(expires_ms) {
        (_, bytes) = results::split(bytes, expires_ms)?;
    }
    bytes.first().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, MediaType, NodeId, Record, Timestamp, Writer, encode_record};

    #[test]
    fn the_format_byte_follows_the_attributes_and_the_results() {
        let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
        let version = Version { timestamp: Timestamp::from_bits(9), writer };
        let typed = Attributes { media_type: MediaType::new("a/b"), ..Attributes::default() };
        let record = Record::live(version, vec![7; 10_000]);
        for (record, expected) in [
            (record.clone(), FormatByte::Absent),
            (Record::tombstone(version).with_results(&typed, &[1; 9]), FormatByte::Absent),
            (Record::live(version, "").with_attributes(&typed), FormatByte::Absent),
            (record.clone().with_attributes(&typed), FormatByte::Known(7)),
            (record.clone().with_results(&typed, &[1; 9]), FormatByte::Known(7)),
            (record.with_results(&typed, &[1; MAX_HEAD_BYTES]), FormatByte::Unknown),
        ] {
            let mut bytes = Vec::new();
            encode_record(&Key::new("k").unwrap(), &record, &mut bytes);
            bytes.truncate(MAX_HEAD_BYTES);
            assert_eq!(decode_head_and_format(&bytes).unwrap().1, expected);
        }
    }

    #[test]
    fn the_beginning_of_a_record_says_all_but_its_value() {
        let writer = Writer { node: NodeId::new(&"n".repeat(32)).unwrap(), incarnation: 1 };
        let version = |bits| Version { timestamp: Timestamp::from_bits(bits), writer };
        let attributes = Attributes {
            name: Some(version(2)),
            over: (0..8).map(version).collect(),
            media_type: MediaType::new(&"x".repeat(255)),
            absent_since: None,
        };
        let value = vec![7; 10_000];
        let plain = Record::live(version(9), value);
        let expiring = Record { expires_ms: Some(5), ..plain.clone() };
        for record in [
            plain.clone(),
            expiring.clone(),
            expiring.with_attributes(&attributes),
            plain.with_attributes(&attributes),
            Record::live(version(9), ""),
            Record::tombstone(version(9)),
        ] {
            let key = Key::new("k".repeat(1024)).unwrap();
            let mut bytes = Vec::new();
            encode_record(&key, &record, &mut bytes);
            let head = decode_record_head(&bytes[..bytes.len().min(MAX_HEAD_BYTES)]).unwrap();
            let name = record.value.is_some().then(|| record.name());
            assert_eq!((head.key, head.version), (key.as_bytes(), record.version));
            assert_eq!((head.name, head.expiry_ms), (name, record.expiry_ms()));
            for len in 0..1077 {
                assert!(decode_record_head(&bytes[..len]).is_err(), "{len}");
            }
        }
    }
}
