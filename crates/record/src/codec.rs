//! The canonical encoding of records, on disk and on the wire.
//!
//! This is the only module in the crate that uses bincode. Integers are little-endian and
//! fixed-width, so for given key and value lengths every field has a fixed offset.

mod counted;

use bincode::{
    BorrowDecode, Encode,
    config::{Configuration, Fixint, Limit, LittleEndian},
    enc::write::Writer as Output,
    error::EncodeError,
};
use bytes::Bytes;

use self::counted::Counted;
use crate::attributes::MAX_ATTRIBUTE_BYTES;
use crate::large::{MAX_LARGE_ENCODED_BYTES, max_stored_value_bytes};
use crate::results::MAX_RESULTS_BYTES;
use crate::sharing::share_or_copy;
use crate::{
    Hint, HintKind, Key, MAX_KEY_BYTES, MAX_VALUE_BYTES, NodeId, Record, RecordView, Timestamp,
    Version, Writer,
};

/// The maximum size of an encoded record or hint, in bytes. Only the internal records of large transactions and collections exceed it.
pub const MAX_ENCODED_BYTES: usize = MAX_VALUE_BYTES + MAX_RESULTS_BYTES + 2048;
const _: () = assert!(
    MAX_VALUE_BYTES + MAX_ATTRIBUTE_BYTES + MAX_RESULTS_BYTES + MAX_KEY_BYTES + 256
        < MAX_ENCODED_BYTES
);

const CONFIG: Configuration<LittleEndian, Fixint, Limit<MAX_LARGE_ENCODED_BYTES>> =
    bincode::config::standard()
        .with_little_endian()
        .with_fixed_int_encoding()
        .with_limit::<MAX_LARGE_ENCODED_BYTES>();

/// An error from decoding a record, version or hint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is truncated, is too long, or contains an invalid length or tag.
    #[error("malformed bytes: {0}")]
    Malformed(String),
    /// The input continues after the end of the encoded item.
    #[error("{count} unexpected trailing bytes")]
    TrailingBytes {
        /// The number of trailing bytes.
        count: usize,
    },
    /// The key is empty or too long, the value is too long, or a node id is invalid.
    #[error("bad field: {0}")]
    BadField(String),
}

type NodeForm<'a> = Counted<'a, 1>;

#[derive(Encode, BorrowDecode)]
struct VersionForm<'a> {
    timestamp: u64,
    incarnation: u64,
    node: NodeForm<'a>,
}

#[derive(Encode, BorrowDecode)]
struct RecordForm<'a> {
    version: VersionForm<'a>,
    key: Counted<'a, 2>,
    expires_ms: Option<u64>,
    value: Option<Counted<'a, 4>>,
}

#[derive(Encode, BorrowDecode)]
struct HintForm<'a> {
    added_ms: u64,
    owed: bool,
    target: NodeForm<'a>,
    record: RecordForm<'a>,
}

/// Encodes a record and its key, and appends them to `out`.
pub fn encode_record(key: &Key, record: &Record, out: &mut Vec<u8>) {
    const MARGIN_BYTES: usize = 16 << 10;
    // A large value would fill the buffer exactly, and the next byte would move it to one of twice the size.
    if let Some(value) = record.value.as_ref().filter(|value| value.len() > MARGIN_BYTES) {
        out.reserve(value.len() + MARGIN_BYTES);
    }
    encode(&RecordForm::of(key, record), out);
}

/// Decodes a record and its key. The key and value share memory with `bytes`.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not exactly one record as written by [`encode_record`]. Lengths
/// are checked against the input before anything is allocated.
pub fn decode_record(bytes: &Bytes) -> Result<(Key, Record), DecodeError> {
    decode::<RecordForm<'_>>(bytes)?.into_record(bytes)
}

/// Decodes a record as a view that borrows from `bytes`, without copying or allocating.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not exactly one record as written by [`encode_record`].
pub fn decode_record_view(bytes: &[u8]) -> Result<RecordView<'_>, DecodeError> {
    decode::<RecordForm<'_>>(bytes)?.into_view()
}

/// Encodes a version and appends it to `out`.
pub fn encode_version(version: &Version, out: &mut Vec<u8>) {
    encode(&VersionForm::of(version), out);
}

/// Appends a version like [`encode_version`], preceded by its length as one byte.
pub fn encode_version_with_length(version: &Version, out: &mut Vec<u8>) {
    let length_at = out.len();
    out.push(0);
    encode_version(version, out);
    out[length_at] = u8::try_from(out.len() - length_at - 1).expect("node ids are short");
}

/// Decodes a version.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not exactly one version as written by [`encode_version`].
pub fn decode_version(bytes: &[u8]) -> Result<Version, DecodeError> {
    decode::<VersionForm<'_>>(bytes)?.into_version()
}

/// Encodes a hint and appends it to `out`.
pub fn encode_hint(hint: &Hint, out: &mut Vec<u8>) {
    let form = HintForm {
        added_ms: hint.added_ms,
        owed: hint.kind == HintKind::REQUIRED,
        target: Counted(hint.target.as_ref()),
        record: RecordForm::of(&hint.key, &hint.record),
    };
    encode(&form, out);
}

/// Decodes a hint. Its key and value share memory with `bytes`.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not exactly one hint as written by [`encode_hint`].
pub fn decode_hint(bytes: &Bytes) -> Result<Hint, DecodeError> {
    let HintForm { added_ms, owed, target, record } = decode(bytes)?;
    let (key, record) = record.into_record(bytes)?;
    let kind = if owed { HintKind::REQUIRED } else { HintKind::BEST_EFFORT };
    Ok(Hint { target: node_id(target)?, key, record, kind, added_ms })
}

impl<'a> VersionForm<'a> {
    fn of(version: &'a Version) -> Self {
        let Version { timestamp, writer } = version;
        Self {
            timestamp: timestamp.bits(),
            incarnation: writer.incarnation,
            node: Counted(writer.node.as_ref()),
        }
    }

    fn into_version(self) -> Result<Version, DecodeError> {
        Ok(Version {
            timestamp: Timestamp::from_bits(self.timestamp),
            writer: Writer { node: node_id(self.node)?, incarnation: self.incarnation },
        })
    }
}

impl<'a> RecordForm<'a> {
    fn of(key: &'a Key, record: &'a Record) -> Self {
        Self {
            version: VersionForm::of(&record.version),
            key: Counted(key.as_bytes()),
            expires_ms: record.expires_ms,
            value: record.value.as_deref().map(Counted),
        }
    }

    fn into_view(self) -> Result<RecordView<'a>, DecodeError> {
        let Self { version, key: Counted(key), expires_ms, value } = self;
        let value = value.map(|Counted(value)| value);
        let key_bytes = key.len();
        let value_bytes = value.map_or(0, <[u8]>::len);
        if key_bytes == 0 || key_bytes > MAX_KEY_BYTES {
            return Err(DecodeError::BadField(format!("a key of {key_bytes} bytes")));
        }
        if value_bytes > MAX_VALUE_BYTES && value_bytes > max_stored_value_bytes(key, expires_ms) {
            return Err(DecodeError::BadField(format!("a value of {value_bytes} bytes")));
        }
        Ok(RecordView { key, version: version.into_version()?, expires_ms, value })
    }

    /// Converts to an owned key and record. `bytes` must be the buffer that `self` borrows from.
    fn into_record(self, bytes: &Bytes) -> Result<(Key, Record), DecodeError> {
        let RecordView { key, version, expires_ms, value } = self.into_view()?;
        let key = Key::new(share_or_copy(bytes, key))
            .map_err(|error| DecodeError::BadField(error.to_string()))?;
        let value = value.map(|value| share_or_copy(bytes, value));
        Ok((key, Record { version, expires_ms, value }))
    }
}

fn node_id(Counted(bytes): NodeForm<'_>) -> Result<NodeId, DecodeError> {
    NodeId::from_bytes(bytes).ok_or_else(|| {
        DecodeError::BadField(format!("{} is not a valid node id", bytes.escape_ascii()))
    })
}

struct Append<'a>(&'a mut Vec<u8>);

impl Output for Append<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

fn encode(form: &impl Encode, out: &mut Vec<u8>) {
    bincode::encode_into_writer(form, Append(out), CONFIG)
        .expect("writing into memory cannot fail");
}

fn decode<'a, T: BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let (form, read) = bincode::borrow_decode_from_slice(bytes, CONFIG)
        .map_err(|error| DecodeError::Malformed(error.to_string()))?;
    match bytes.len() - read {
        0 => Ok(form),
        count => Err(DecodeError::TrailingBytes { count }),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    fn hint() -> Hint {
        let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 0x5f0c_21aa };
        let timestamp = Timestamp::from_bits(0x0191_f3c2_a4b7_0003);
        Hint {
            target: NodeId::new("n2").unwrap(),
            key: Key::new("cat").unwrap(),
            record: Record::live(Version { timestamp, writer }, "meow"),
            kind: HintKind::REQUIRED,
            added_ms: 0x0102_0304,
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    const VERSION: &str = "0300b7a4c2f39101aa210c5f00000000026e31";

    #[test]
    fn the_bytes_of_a_record_are_frozen() {
        let Hint { key, mut record, .. } = hint();
        let mut bytes = Vec::new();
        encode_record(&key, &record, &mut bytes);
        assert_eq!(hex(&bytes), format!("{VERSION}0300636174{}{}", "00", "01040000006d656f77"));

        record.expires_ms = Some(0x0506_0708);
        bytes.clear();
        encode_record(&key, &record, &mut bytes);
        let expires = "010807060500000000";
        assert_eq!(hex(&bytes), format!("{VERSION}0300636174{expires}01040000006d656f77"));

        record = Record::tombstone(record.version);
        bytes.clear();
        encode_record(&key, &record, &mut bytes);
        assert_eq!(hex(&bytes), format!("{VERSION}0300636174{}{}", "00", "00"));

        bytes.clear();
        encode_version(&record.version, &mut bytes);
        assert_eq!(hex(&bytes), VERSION);
        assert_eq!(decode_version(&bytes), Ok(record.version));
    }

    #[test]
    fn the_bytes_of_a_hint_are_frozen() {
        let mut bytes = Vec::new();
        encode_hint(&hint(), &mut bytes);
        let head = "040302010000000001026e32";
        let record = format!("{VERSION}03006361740001040000006d656f77");
        assert_eq!(hex(&bytes), format!("{head}{record}"));
        assert_eq!(decode_hint(&bytes.into()), Ok(hint()));
    }

    #[test]
    fn every_shorter_and_every_longer_input_is_refused() {
        let mut bytes = Vec::new();
        encode_hint(&hint(), &mut bytes);
        for len in 0..bytes.len() {
            assert!(decode_hint(&Bytes::copy_from_slice(&bytes[..len])).is_err(), "{len}");
        }
        bytes.push(0);
        let too_long = DecodeError::TrailingBytes { count: 1 };
        assert_eq!(decode_hint(&bytes.into()), Err(too_long));
    }

    #[test]
    fn a_length_that_is_not_there_is_refused() {
        let Hint { key, record, .. } = hint();
        let mut bytes = Vec::new();
        encode_record(&key, &record, &mut bytes);
        for (count_at, count_bytes) in [(16, 1), (19, 2), (26, 4)] {
            let mut garbage = bytes.clone();
            garbage[count_at..count_at + count_bytes].fill(0xff);
            assert!(decode_record(&garbage.into()).is_err());
        }
    }

    #[test]
    fn what_breaks_a_limit_is_refused() {
        let Hint { key, record, .. } = hint();
        let form = |key, value| RecordForm {
            version: VersionForm::of(&record.version),
            key: Counted(key),
            expires_ms: None,
            value: Some(Counted(value)),
        };
        let long_key = vec![0; MAX_KEY_BYTES + 1];
        let long_value = vec![0; MAX_VALUE_BYTES + 1];
        for (key, value) in [(&b""[..], &b""[..]), (&long_key, b""), (key.as_bytes(), &long_value)]
        {
            let mut bytes = Vec::new();
            encode(&form(key, value), &mut bytes);
            let refused = decode_record_view(&bytes).unwrap_err();
            assert_matches!(refused, DecodeError::BadField(_));
        }
    }

    fn records() -> impl Strategy<Value = (Key, Record)> {
        let key = prop::collection::vec(any::<u8>(), 1..=64);
        let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..300));
        (key, "[A-Za-z0-9._-]{1,32}", any::<(u64, u64, Option<u64>)>(), value).prop_map(
            |(key, node, (timestamp, incarnation, expires_ms), value)| {
                let writer = Writer { node: NodeId::new(&node).expect("a good id"), incarnation };
                let version = Version { timestamp: Timestamp::from_bits(timestamp), writer };
                let record = Record { version, expires_ms, value: value.map(Bytes::from) };
                (Key::new(key).expect("a good key"), record)
            },
        )
    }

    proptest! {
        #[test]
        fn decoding_inverts_encoding((key, record) in records()) {
            let mut bytes = Vec::new();
            encode_record(&key, &record, &mut bytes);
            let view = decode_record_view(&bytes).expect("just encoded");
            prop_assert_eq!((view.key, view.value), (key.as_bytes(), record.value.as_deref()));
            prop_assert_eq!(view.expires_ms, record.expires_ms);
            prop_assert_eq!(view.stamp(), record.stamp());
            prop_assert_eq!(decode_record(&bytes.into()), Ok((key, record)));
        }

        #[test]
        fn any_bytes_are_refused_or_are_the_one_form_of_a_record(
            (key, record) in records(), at in any::<prop::sample::Index>(), flip in 1u8..,
        ) {
            let mut bytes = Vec::new();
            encode_record(&key, &record, &mut bytes);
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            let bytes = Bytes::from(bytes);
            if let Ok((key, record)) = decode_record(&bytes) {
                let mut again = Vec::new();
                encode_record(&key, &record, &mut again);
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
