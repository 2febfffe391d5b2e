use crate::{
    Attributes, DecodeError, MAX_KEY_BYTES, Version, attributes, decode_version, lock::hides_value,
    record::is_flagged_as_deleted,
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

/// Decodes the metadata of a record. `bytes` may be the whole encoded record or a prefix of it.
///
/// # Errors
/// [`DecodeError`] if `bytes` ends within the metadata or is not the start of a valid record.
pub fn decode_record_head(bytes: &[u8]) -> Result<RecordHead<'_>, DecodeError> {
    let malformed = || DecodeError::Malformed("invalid or truncated record header".into());
    parse(bytes).ok_or_else(malformed)
}

fn parse(bytes: &[u8]) -> Option<RecordHead<'_>> {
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
    let (name, expiry_ms) = match rest.split_first()? {
        (0, []) => (None, None),
        (1, _) if is_flagged_as_deleted(version, expires_ms) || hides_value(expires_ms) => {
            (None, None)
        }
        (1, rest) => {
            let (_len, value) = rest.split_first_chunk::<4>()?;
            let attributes = Attributes::at_the_front_of(value, expires_ms);
            (Some(attributes.name.unwrap_or(version)), attributes::expiry_ms(expires_ms))
        }
        _ => return None,
    };
    Some(RecordHead { key, version, name, expiry_ms })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, MediaType, NodeId, Record, Timestamp, Writer, encode_record};

    #[test]
    fn the_beginning_of_a_record_says_all_but_its_value() {
        let writer = Writer { node: NodeId::new(&"n".repeat(32)).unwrap(), incarnation: 1 };
        let version = |bits| Version { timestamp: Timestamp::from_bits(bits), writer };
        let attributes = Attributes {
            name: Some(version(2)),
            over: (0..8).map(version).collect(),
            media_type: MediaType::new(&"x".repeat(255)),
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
            let (key, mut bytes) = (Key::new("k".repeat(1024)).unwrap(), Vec::new());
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
