//! Optional metadata of a value: its client-visible version, the versions it replaced, and its
//! media type.
//!
//! Attributes are encoded as a prefix of the value, and the top bit of [`Record::expires_ms`] marks
//! their presence. That bit is free because an expiry time needs only the lowest 48 bits. Code that
//! stores, sends or compares records can therefore ignore attributes. Only code that returns a
//! value to a client has to strip them.

use crate::{
    MAX_MEDIA_TYPE_BYTES, MAX_NODE_ID_BYTES, MAX_VALUE_BYTES, MediaType, Record, RecordView,
    SiblingSet, Version, codec, lock,
    results::{self, MAX_RESULTS_BYTES},
    siblings,
    stripped::{STRIPPED_EXPIRY_MS, is_stripped},
};

/// The bit in [`Record::expires_ms`] that is set if the value is prefixed with attributes.
pub(crate) const HAS_ATTRIBUTES: u64 = 1 << 63;
/// The bits of [`Record::expires_ms`] that hold the expiry time when attributes are present. A time
/// of 0 means that the value never expires.
pub(crate) const TIME_BITS: u64 = (1 << 48) - 1;

/// The latest expiry time that a record can hold, in milliseconds since the Unix epoch. It is in the
/// year 10889.
pub const MAX_EXPIRY_MS: u64 = TIME_BITS;

/// The maximum encoded size of a value's [`Attributes`], in bytes.
pub const MAX_ATTRIBUTE_BYTES: usize = 720;

/// The maximum number of replaced versions that are stored in [`Attributes::over`].
pub const MAX_REPLACED: usize = 8;

mod flag {
    pub(super) const NAME: u8 = 1;
    pub(super) const OVER: u8 = 2;
    pub(super) const MEDIA_TYPE: u8 = 4;
    pub(super) const ABSENT_SINCE: u8 = 8;
    pub(super) const ALL: u8 = NAME | OVER | MEDIA_TYPE | ABSENT_SINCE;
}

/// The maximum encoded size of a version, including its length prefix.
const MAX_VERSION_BYTES: usize = 1 + 8 + 8 + 1 + MAX_NODE_ID_BYTES;
const _: () = assert!(
    1 + (1 + MAX_REPLACED) * MAX_VERSION_BYTES + 1 + 1 + MAX_MEDIA_TYPE_BYTES
        <= MAX_ATTRIBUTE_BYTES
);

/// Optional metadata that is stored with a record's value.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The client-visible version of the value, if it differs from the record's version.
    ///
    /// The cluster sometimes writes an unchanged value back under a newer version, for example to
    /// complete an interrupted conditional write. This field keeps the version of the client's
    /// write, so that clients do not mistake the write-back for a change.
    pub name: Option<Version>,
    /// The recent versions that this record replaces, newest first. Each version in the list
    /// directly replaced the one that follows it. The list contains only versions that the writer
    /// knew for certain, and at most [`MAX_REPLACED`] of them.
    pub over: Vec<Version>,
    /// The media type that the client supplied with the value.
    pub media_type: Option<MediaType>,
    /// For a [repeated delete](Record::repeated_delete), the version since which the key has been absent. It takes the room of `over`.
    #[doc(hidden)]
    pub absent_since: Option<Version>,
}

impl Attributes {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let over = &self.over[..self.over.len().min(MAX_REPLACED)];
        let flags = [
            (self.name.is_some(), flag::NAME),
            (self.absent_since.is_some(), flag::ABSENT_SINCE),
            (!over.is_empty(), flag::OVER),
            (self.media_type.is_some(), flag::MEDIA_TYPE),
        ];
        out.push(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum());
        for version in self.name.iter().chain(&self.absent_since).chain(over) {
            codec::encode_version_with_length(version, out);
        }
        if !over.is_empty() {
            out.push(0); // a zero length terminates the list
        }
        if let Some(media_type) = &self.media_type {
            let text = media_type.as_str().as_bytes();
            out.push(u8::try_from(text.len()).expect("a media type is short"));
            out.extend_from_slice(text);
        }
    }

    /// Decodes the attributes at the start of `value`, and returns them with the rest. They are
    /// empty if the flag in `expires_ms` is not set or they are malformed.
    pub(crate) fn split_off(value: &[u8], expires_ms: Option<u64>) -> (Self, &[u8]) {
        let has_attributes = expires_ms.is_some_and(|bits| bits & HAS_ATTRIBUTES != 0);
        let decoded = has_attributes.then(|| Self::decode(value)).flatten();
        let (attributes, len) = decoded.unwrap_or_default();
        (attributes, &value[len..])
    }

    /// Decodes the attributes at the start of `bytes`, and returns them with their encoded length.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, usize)> {
        let (&flags, mut rest) = bytes.split_first()?;
        let mut attributes = Self::default();
        // Returns `Some(None)` at the list terminator, and `None` for malformed input.
        let mut version = || {
            let (&len, more) = rest.split_first()?;
            let (version, more) = more.split_at_checked(usize::from(len))?;
            rest = more;
            if len == 0 { Some(None) } else { codec::decode_version(version).ok().map(Some) }
        };
        if flags & flag::NAME != 0 {
            attributes.name = Some(version()??);
        }
        if flags & flag::ABSENT_SINCE != 0 {
            attributes.absent_since = Some(version()??);
        }
        if flags & flag::OVER != 0 {
            while let Some(version) = version()? {
                attributes.over.push(version);
            }
        }
        if flags & flag::MEDIA_TYPE != 0 {
            let (&len, more) = rest.split_first()?;
            let (text, more) = more.split_at_checked(usize::from(len))?;
            rest = more;
            attributes.media_type = Some(MediaType::new(str::from_utf8(text).ok()?)?);
        }
        (flags & !flag::ALL == 0).then_some((attributes, bytes.len() - rest.len()))
    }
}

/// Returns the maximum size of [`Record::value`] in bytes, given the record's raw
/// [`Record::expires_ms`] field.
///
/// That field doubles as a format flag: if its top bit is set, the value starts with encoded
/// attributes (metadata such as the media type). The limit then includes room for them, so that
/// they do not reduce the space for the client's data.
#[must_use]
pub fn max_value_bytes(expires_ms: Option<u64>) -> usize {
    let has_attributes = expires_ms.is_some_and(|bits| bits & HAS_ATTRIBUTES != 0);
    // A journal has no results. It uses their room for the keys of its writes, and a sibling set for its lock.
    let has_room = results::has_results(expires_ms)
        || lock::is_journal(expires_ms)
        || lock::is_locked(expires_ms);
    let results_bytes = if has_room { 2 + MAX_RESULTS_BYTES } else { 0 };
    MAX_VALUE_BYTES + results_bytes + if has_attributes { MAX_ATTRIBUTE_BYTES } else { 0 }
}

/// Extracts the expiry time from a raw [`Record::expires_ms`] field. Returns `None` if the record
/// never expires.
pub(crate) fn expiry_ms(expires_ms: Option<u64>) -> Option<u64> {
    match expires_ms? {
        bits if bits & HAS_ATTRIBUTES == 0 => Some(bits),
        bits => Some(bits & TIME_BITS).filter(|ms| *ms > 0),
    }
}

/// Like [`expiry_ms`], for callers that may go on to use the value.
fn value_expiry_ms(expires_ms: Option<u64>) -> Option<u64> {
    if is_stripped(expires_ms) { Some(STRIPPED_EXPIRY_MS) } else { expiry_ms(expires_ms) }
}

/// The time after which a record may be removed. A locked one must stay.
fn stored_expiry_ms(expires_ms: Option<u64>) -> Option<u64> {
    value_expiry_ms(expires_ms).filter(|_| !lock::is_locked(expires_ms))
}

impl RecordView<'_> {
    /// The time at which the value expires, in milliseconds since the Unix epoch. Returns `None`
    /// for a tombstone or a value that never expires.
    #[must_use]
    pub fn expiry_ms(&self) -> Option<u64> {
        self.value.and_then(|_| stored_expiry_ms(self.expires_ms))
    }
}

impl Record {
    /// The time at which the value expires, in milliseconds since the Unix epoch. Readers treat an
    /// expired value as deleted. Returns `None` for a tombstone or a value that never expires.
    ///
    /// It is also `None` while a transaction has locked the record, which must then be kept. Use
    /// [`visible_expiry_ms`](Self::visible_expiry_ms) to decide what a client sees.
    #[must_use]
    pub fn expiry_ms(&self) -> Option<u64> {
        self.value.as_ref().and_then(|_| stored_expiry_ms(self.expires_ms))
    }

    /// Like [`expiry_ms`](Self::expiry_ms), but also for a locked record.
    #[must_use]
    pub fn visible_expiry_ms(&self) -> Option<u64> {
        self.value.as_ref().and_then(|_| value_expiry_ms(self.expires_ms))
    }

    /// Whether the value is small enough to be stored and sent. A merge of large sibling sets may
    /// not be.
    #[must_use]
    pub fn is_within_limit(&self) -> bool {
        self.value.as_ref().is_none_or(|value| value.len() <= max_value_bytes(self.expires_ms))
    }

    /// Whether the value has expired at `wall_ms`, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn has_expired(&self, wall_ms: u64) -> bool {
        self.expires_ms.is_some() && self.expiry_ms().is_some_and(|expiry_ms| expiry_ms <= wall_ms)
    }

    /// Whether the record holds a value that never expires and has no attributes other than an
    /// optional media type.
    #[must_use]
    pub fn is_plain_value(&self) -> bool {
        self.value.as_ref().is_some_and(|value| match self.expires_ms {
            None => true,
            Some(bits) => bits == HAS_ATTRIBUTES && value.first() == Some(&flag::MEDIA_TYPE),
        })
    }

    /// Attaches `attributes` to the record's value. A tombstone cannot have attributes and is
    /// returned unchanged.
    #[must_use]
    pub fn with_attributes(self, attributes: &Attributes) -> Self {
        let Some(value) = self.value.as_ref().filter(|_| *attributes != Attributes::default())
        else {
            return self;
        };
        let mut front = Vec::with_capacity(MAX_ATTRIBUTE_BYTES);
        attributes.encode(&mut front);
        let mut bytes = Vec::with_capacity(front.len() + value.len());
        bytes.extend_from_slice(&front);
        bytes.extend_from_slice(value);
        let expires_ms = Some(self.expires_ms.unwrap_or(0) & TIME_BITS | HAS_ATTRIBUTES);
        Self { expires_ms, value: Some(bytes.into()), ..self }
    }

    /// Decodes the record's attributes. Returns empty attributes if the record has none.
    #[must_use]
    pub fn attributes(&self) -> Attributes {
        self.split().map(|(attributes, _)| attributes).unwrap_or_default()
    }

    /// Returns the client-visible version: the version that the client's write was given.
    ///
    /// This normally equals [`version`](Self::version). The two differ if the cluster has since
    /// written the unchanged value back under a newer version, for example to complete an
    /// interrupted conditional write. Clients must not mistake that internal write-back for a
    /// change.
    #[must_use]
    pub fn name(&self) -> Version {
        self.attributes().name.unwrap_or(self.version)
    }

    /// Converts the record to the form that clients see: strips the attributes from the value, and
    /// replaces the stored version with the client-visible one.
    #[must_use]
    pub fn as_written(self) -> Self {
        self.into_written().0
    }

    /// Converts the record to the form that clients see, like [`as_written`](Self::as_written), and
    /// also returns the value's media type. A sibling set becomes its newest value.
    #[must_use]
    pub fn into_written(self) -> (Self, Option<MediaType>) {
        if self.is_sibling_set() {
            let newest = siblings::decode_set(&self).map(SiblingSet::into_newest);
            return newest.unwrap_or(Self::tombstone(self.version)).into_written();
        }
        if results::is_tombstone_with_results(self.expires_ms) || lock::hides_value(self.expires_ms)
        {
            return (Self::tombstone(self.name()), None);
        }
        let Some((attributes, value)) = self.split() else { return (self, None) };
        let value = self.value.as_ref().map(|whole| whole.slice_ref(value));
        let Attributes { name, media_type, .. } = attributes;
        let version = name.unwrap_or(self.version);
        let expires_ms = self.visible_expiry_ms();
        (Self { version, expires_ms, value }, media_type)
    }

    fn split(&self) -> Option<(Attributes, &[u8])> {
        let has_attributes = self.expires_ms? & HAS_ATTRIBUTES != 0;
        let value = self.value.as_ref().filter(|_| has_attributes)?;
        let (attributes, len) = Attributes::decode(value)?;
        let mut rest = &value[len..];
        if results::has_results(self.expires_ms) {
            (_, rest) = results::split(rest, self.expires_ms)?;
        }
        Some((attributes, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, NodeId, Timestamp, Writer, decode_record, encode_record};

    fn version(timestamp: u64) -> Version {
        let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
        Version { timestamp: Timestamp::from_bits(timestamp), writer }
    }

    #[test]
    fn a_client_gets_what_it_has_written() {
        let versions = [vec![], vec![version(2)], (0..8).map(version).collect()];
        let names = [None, Some(version(2))];
        let all = names.iter().flat_map(|name| versions.iter().map(|over| (*name, over.clone())));
        for (name, over) in all {
            for (expires_ms, text) in [(None, None), (Some(9), None), (None, Some("text/plain"))] {
                let media_type = text.and_then(MediaType::new);
                let plain = Record { expires_ms, ..Record::live(version(7), "meow") };
                let over = over.clone();
                let attributes =
                    Attributes { name, over, media_type: media_type.clone(), absent_since: None };
                let record = plain.clone().with_attributes(&attributes);
                assert_eq!(record.attributes(), attributes);
                assert_eq!(record.name(), name.unwrap_or(version(7)));
                assert_eq!(record.expiry_ms(), expires_ms);
                let expected = Record { version: name.unwrap_or(version(7)), ..plain };
                let is_plain = name.is_none() && attributes.over.is_empty() && expires_ms.is_none();
                assert_eq!(record.is_plain_value(), is_plain);
                assert_eq!(record.into_written(), (expected, media_type));
            }
        }
        let tombstone = Record::tombstone(version(7));
        let attributes = Attributes { name: Some(version(2)), ..Attributes::default() };
        assert_eq!(tombstone.clone().with_attributes(&attributes), tombstone);
    }

    #[test]
    fn a_value_expires_at_the_time_that_its_client_has_set() {
        let expiring = |expires_ms| Record { expires_ms, ..Record::live(version(7), "meow") };
        let attributes =
            Attributes { media_type: MediaType::new("text/plain"), ..Attributes::default() };
        for record in [expiring(Some(9)), expiring(Some(9)).with_attributes(&attributes)] {
            assert!(!record.has_expired(8) && record.has_expired(9));
        }
        for record in [expiring(None), expiring(None).with_attributes(&attributes)] {
            assert!(!record.has_expired(u64::MAX));
        }
        let tombstone = Record { expires_ms: Some(9), ..Record::tombstone(version(7)) };
        assert_eq!(tombstone.expiry_ms(), None, "it has no value");
    }

    #[test]
    fn the_bytes_are_frozen_and_the_longest_value_has_room_for_them() {
        let media_type = MediaType::new("a/b");
        let attributes = Attributes {
            name: Some(version(2)),
            over: vec![version(1)],
            media_type,
            absent_since: None,
        };
        let record = Record::live(version(7), "meow").with_attributes(&attributes);
        let version = |timestamp: u8| {
            let mut bytes = vec![19, timestamp];
            bytes.extend([0; 7]);
            bytes.extend([1, 0, 0, 0, 0, 0, 0, 0, 2]);
            bytes.extend(b"n1");
            bytes
        };
        let expected = [&[7][..], &version(2), &version(1), &[0, 3], b"a/b", b"meow"].concat();
        assert_eq!(record.value.as_deref(), Some(&expected[..]));
        assert_eq!(record.expires_ms, Some(1 << 63));
        let longest = Record::live(record.version, vec![0; MAX_VALUE_BYTES]);
        let longest = longest.with_attributes(&attributes);
        let key = Key::new("k").unwrap();
        let mut bytes = Vec::new();
        encode_record(&key, &longest, &mut bytes);
        assert_eq!(decode_record(&bytes.into()), Ok((key, longest)));
    }

    #[test]
    fn a_value_that_only_claims_to_have_attributes_is_left_as_it_is() {
        for value in ["", "\u{1}", "\u{8}x", "\u{1}\u{1}x", "\u{4}\u{2}x", "\u{4}\u{0}x"] {
            let record =
                Record { expires_ms: Some(HAS_ATTRIBUTES), ..Record::live(version(7), value) };
            assert_eq!(record.clone().as_written(), record);
        }
    }
}
