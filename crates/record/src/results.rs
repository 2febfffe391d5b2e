//! The results of recent operations, which the record of a round stores between its attributes and its value.
//!
//! They are opaque here. Flags in [`Record::expires_ms`] announce them, as for [attributes](crate::Attributes).

use bytes::Bytes;

use crate::{
    Attributes, MAX_ATTRIBUTE_BYTES, Record,
    attributes::TIME_BITS,
    lock::{LOCKED, Lock, is_locked_value},
    sharing::share_or_copy,
};

/// The maximum size of the results in a record, in bytes.
pub const MAX_RESULTS_BYTES: usize = 56 << 10;

/// The flags of a value with results. The top bit announces attributes.
const VALUE: u64 = 0x9000 << 48;
/// The flags of a tombstone with results.
const TOMBSTONE: u64 = 0xb000 << 48;

pub(crate) const fn has_results(expires_ms: Option<u64>) -> bool {
    matches!(expires_ms, Some(bits) if bits & !TIME_BITS == VALUE || bits == TOMBSTONE)
        || is_locked_value(expires_ms)
}

pub(crate) const fn is_tombstone_with_results(expires_ms: Option<u64>) -> bool {
    matches!(expires_ms, Some(TOMBSTONE))
}

/// Splits the bytes after the attributes into the results and the value. It skips a lock.
pub(crate) fn split(mut bytes: &[u8], expires_ms: Option<u64>) -> Option<(&[u8], &[u8])> {
    if is_locked_value(expires_ms) {
        Lock::decode(&mut bytes)?;
    }
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::from(u16::from_le_bytes(*len)))
}

impl Record {
    /// Attaches `attributes` and `results` to a value or a tombstone in its client-visible form.
    ///
    /// # Panics
    /// If `results` is longer than `MAX_RESULTS_BYTES`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_results(self, attributes: &Attributes, results: &[u8]) -> Self {
        self.with_lock_and_results(attributes, None, results)
    }

    /// Like [`with_results`](Self::with_results). A lock takes the room of [`Attributes::over`], which must then be empty.
    #[doc(hidden)]
    #[must_use]
    pub fn with_lock_and_results(
        self,
        attributes: &Attributes,
        lock: Option<&Lock>,
        results: &[u8],
    ) -> Self {
        assert!(results.len() <= MAX_RESULTS_BYTES, "the results were not trimmed");
        let value = self.value.as_deref().unwrap_or_default();
        let mut front = Vec::with_capacity(MAX_ATTRIBUTE_BYTES);
        attributes.encode(&mut front);
        lock.into_iter().for_each(|lock| lock.encode(&mut front));
        let mut bytes = Vec::with_capacity(front.len() + 2 + results.len() + value.len());
        bytes.extend_from_slice(&front);
        bytes.extend(u16::try_from(results.len()).expect("the limit fits").to_le_bytes());
        bytes.extend_from_slice(results);
        bytes.extend_from_slice(value);
        let bits = match self.value {
            Some(_) => VALUE | self.expires_ms.unwrap_or(0) & TIME_BITS,
            None => TOMBSTONE,
        };
        let bits = if lock.is_some() { bits | LOCKED } else { bits };
        Self { version: self.version, expires_ms: Some(bits), value: Some(bytes.into()) }
    }

    /// The results that [`with_results`](Self::with_results) has attached.
    #[doc(hidden)]
    #[must_use]
    pub fn results(&self) -> Option<Bytes> {
        Some(share_or_copy(self.value.as_ref()?, self.borrowed_results()?))
    }

    /// Whether the record has [`results`](Self::results). This never copies them.
    #[doc(hidden)]
    #[must_use]
    pub fn has_results(&self) -> bool {
        self.borrowed_results().is_some()
    }

    fn borrowed_results(&self) -> Option<&[u8]> {
        let bytes = self.value.as_ref().filter(|_| has_results(self.expires_ms))?;
        let (results, _) = split(&bytes[Attributes::decode(bytes)?.1..], self.expires_ms)?;
        Some(results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Key, MAX_HEAD_BYTES, MAX_VALUE_BYTES, MediaType, SiblingSet, Version, decode_record,
        decode_record_head, decode_record_view, encode_record,
    };

    fn version() -> Version {
        "0000000000000007-n1.1".parse().unwrap()
    }

    fn encoded(record: &Record) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_record(&Key::new("k").unwrap(), record, &mut bytes);
        bytes
    }

    #[test]
    fn the_bytes_are_frozen() {
        let written = Record { expires_ms: Some(9), ..Record::live(version(), "meow") };
        let record = written.with_results(&Attributes::default(), b"abc");
        assert_eq!(record.expires_ms, Some(0x9000_0000_0000_0009));
        assert_eq!(record.value.unwrap(), &b"\0\x03\0abcmeow"[..]);
    }

    #[test]
    fn the_longest_value_has_room_for_results_and_clients_do_not_see_them() {
        let media_type = MediaType::new("a/b");
        let results = vec![1; MAX_RESULTS_BYTES];
        let attributes = Attributes { media_type: media_type.clone(), ..Attributes::default() };
        let written =
            Record { expires_ms: Some(9), ..Record::live(version(), vec![0; MAX_VALUE_BYTES]) };
        let bytes = encoded(&written.clone().with_results(&attributes, &results));
        let head = decode_record_head(&bytes[..MAX_HEAD_BYTES]).unwrap();
        assert_eq!((head.name, head.expiry_ms), (Some(version()), Some(9)));
        let (_, record) = decode_record(&bytes.into()).unwrap();
        assert!(record.results().unwrap() == results);
        assert!(record.into_written() == (written, media_type));
    }

    #[test]
    fn a_tombstone_with_results_is_a_tombstone_in_every_form() {
        let record = Record::tombstone(version()).with_results(&Attributes::default(), b"abc");
        assert_eq!(record.expires_ms, Some(0xb000 << 48));
        assert_eq!(record.results().unwrap(), "abc");
        assert!(record.is_tombstone() && record.stamp().is_tombstone());
        assert!(SiblingSet::from(&record).is_empty());
        let bytes = encoded(&record);
        assert!(decode_record_view(&bytes).unwrap().is_tombstone());
        assert_eq!(decode_record_head(&bytes).unwrap().name, None);
        assert_eq!(record.as_written(), Record::tombstone(version()));
    }
}
