//! One key with its value, as an export writes it and an import reads it.

mod reader;
mod siblings;

use std::{
    collections::BTreeSet,
    time::{SystemTime, UNIX_EPOCH},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_client::Content;
use quorate_record::{
    CausalContext, Key, KeyError, MAX_EXPIRY_MS, MAX_VALUE_BYTES, MediaType, Sibling, Timestamp,
    Version, VersionError,
};
use quorate_redis::ValueType;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use self::siblings::SiblingForm;
pub(crate) use self::siblings::{sibling_digest, siblings_from_json};
pub use self::{reader::EntryReader, siblings::siblings_to_json};
use crate::collection::{Assembled, Collection, is_valid};

/// A key's value or deletion at a point in time, as read from an export or another store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Key,
    /// The value; `None` if the key was deleted.
    pub value: Option<Bytes>,
    /// When the entry was written in the source cluster.
    pub at: Timestamp,
    /// The write time in nanoseconds, or 0 if the source does not record it at that precision.
    pub(crate) at_ns: u64,
    /// When the value expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// The value's media type.
    pub media_type: Option<MediaType>,
    /// The key's other values, newest first, if it has siblings.
    pub(crate) older: Vec<Sibling>,
    /// The elements of a large collection, whose summary is in `value`.
    pub(crate) collection: Option<Box<Collection>>,
    /// Whether the value is the rest of a collection that has lost pages. If there is no value, all of it is lost.
    pub(crate) is_partial: bool,
}

/// The write time that orders the entries of a key. It includes nanoseconds, because a timestamp
/// has a resolution of 15 ns and the Go store's is 1 ns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WrittenAt {
    pub(crate) timestamp: Timestamp,
    pub(crate) ns: u64,
}

impl WrittenAt {
    /// The write time of a line without a version.
    pub(crate) const UNKNOWN: Self = Self { timestamp: Timestamp::ZERO, ns: 0 };
}

/// Orders the entries of one key in an input. The greatest is imported, or the first of several.
///
/// A newer entry wins even if it has expired: the key had then expired in the source, and an older
/// value must not come back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) at: WrittenAt,
    pub(crate) is_live: bool,
}

/// Why a line could not be parsed as an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The line is not a JSON object with the expected fields.
    #[error("{0}")]
    Json(String),
    /// The named field is not valid base64.
    #[error("{0} is not valid base64")]
    Base64(&'static str),
    /// The named field is missing, or is given both as text and as base64.
    #[error("needs either {0} or {0}_base64")]
    Form(&'static str),
    /// The key is invalid.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The version is malformed.
    #[error(transparent)]
    Version(#[from] VersionError),
    /// The media type is invalid.
    #[error("{0:?} is not a valid media type")]
    MediaType(String),
    /// The value, whose length in bytes is given, is larger than any cluster accepts.
    #[error("a value of {0} bytes exceeds the limit of {MAX_VALUE_BYTES}")]
    TooLarge(usize),
    /// The `siblings` field is invalid for the given reason.
    #[error("{0}")]
    Siblings(&'static str),
    /// The key has this many different values, which is more than any cluster accepts.
    #[error(
        "{0} different siblings exceed the limit of {limit}; merge some of them in the input",
        limit = CausalContext::MAX_RESTORED_SIBLINGS
    )]
    TooManySiblings(usize),
    /// The lines of a large collection are incomplete or damaged.
    #[error("{0}")]
    Collection(String),
    /// The temporary file for a large collection cannot be used.
    #[error("cannot store a large collection in {0}; set TMPDIR to a directory with enough space")]
    Scratch(String),
}

#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    version: Option<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    /// All values of a key that has several, in place of the fields of a single value.
    #[serde(skip_serializing_if = "Option::is_none")]
    siblings: Option<Vec<SiblingForm>>,
}

impl Entry {
    /// Creates an entry written at time `at`. A `value` of `None` represents a deletion.
    #[must_use]
    pub fn new(key: Key, value: Option<Bytes>, at: Timestamp) -> Self {
        Self {
            key,
            value,
            at,
            at_ns: 0,
            expires_ms: None,
            media_type: None,
            older: Vec::new(),
            collection: None,
            is_partial: false,
        }
    }

    /// Creates the entry of a collection, with the attributes of `root`.
    pub(crate) fn of_collection(
        key: Key,
        root: Sibling,
        elements: Option<Assembled>,
        is_partial: bool,
    ) -> Self {
        let Sibling { version, media_type, expires_ms, .. } = root;
        let (value, large) = elements.map(|it| (it.value, it.large)).unzip();
        let collection = large.flatten().map(Box::new);
        Self {
            expires_ms,
            media_type,
            collection,
            is_partial,
            ..Self::new(key, value, version.timestamp)
        }
    }

    /// Whether the entry has only some elements of its collection, because that had lost pages.
    #[must_use]
    pub const fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Creates an entry from a key's values, newest first. Returns it with the version of the
    /// newest, or `None` if there are no values.
    pub(crate) fn of_siblings(key: Key, values: Vec<Sibling>) -> Option<(Self, Version)> {
        let mut values = values.into_iter();
        let Sibling { version, value, media_type, expires_ms, .. } = values.next()?;
        let entry = Self::new(key, Some(value), version.timestamp);
        Some((Self { expires_ms, media_type, older: values.collect(), ..entry }, version))
    }

    /// Formats the entry as a line of an export, including the trailing newline. A large collection from an [`EntryReader`] has no such
    /// line, and no cluster accepts the result for one.
    #[must_use]
    pub fn to_line(&self, version: &Version) -> Vec<u8> {
        line(self, version)
    }

    pub(crate) const fn written(&self) -> WrittenAt {
        WrittenAt { timestamp: self.at, ns: self.at_ns }
    }

    pub(crate) fn rank(&self) -> Rank {
        Rank { at: self.written(), is_live: !self.has_expired(now_ms()) }
    }

    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|ms| ms <= now_ms)
    }

    /// The type of the first value that has the media type of a collection, but is not one.
    pub(crate) fn damaged_type(&self) -> Option<ValueType> {
        let newest = ValueType::of(self.media_type.as_ref());
        let is_newest_valid = match &self.collection {
            // Its parts were checked when they were read.
            Some(large) => ValueType::of_kind(large.kind) == newest,
            None => self.value.as_ref().is_none_or(|it| is_valid(it, self.media_type.as_ref())),
        };
        if !is_newest_valid {
            return Some(newest);
        }
        let damaged = self.older.iter().find(|it| !is_valid(&it.value, it.media_type.as_ref()));
        damaged.map(|it| ValueType::of(it.media_type.as_ref()))
    }

    /// The latest expiry time of any value.
    pub(crate) fn latest_expiry_ms(&self) -> Option<u64> {
        self.older.iter().filter_map(|sibling| sibling.expires_ms).chain(self.expires_ms).max()
    }

    /// The size of all values together.
    pub(crate) fn value_bytes(&self) -> usize {
        let older: usize = self.older.iter().map(|sibling| sibling.value.len()).sum();
        self.value.as_ref().map_or(0, Bytes::len) + older
    }

    /// The [`digest`] of each value.
    pub(crate) fn digests(&self) -> BTreeSet<u64> {
        let newest =
            self.value.iter().map(|it| digest(it, self.media_type.as_ref(), self.expires_ms));
        newest.chain(self.older.iter().map(sibling_digest)).collect()
    }

    /// The [`combined_digest`] of the values; `None` if the entry is a deletion or has expired.
    pub(crate) fn digest(&self, now_ms: u64) -> Option<u64> {
        let is_live = self.value.is_some() && !self.has_expired(now_ms);
        is_live.then(|| combined_digest(&self.digests()))
    }

    /// The value with its type and expiry.
    pub(crate) fn content(&self) -> Content {
        content(self.value.clone().unwrap_or_default(), self.media_type.as_ref(), self.expires_ms)
    }

    /// Parses one line of an export. A line without a `version` is treated as older than any other
    /// write. If it has `siblings`, the entry keeps all different ones, and its public fields
    /// describe the newest. The lines of a Redis collection of more than 1 MiB need an [`EntryReader`].
    ///
    /// # Errors
    /// [`EntryError`] if the line is malformed or a field is invalid.
    pub fn from_line(line: &[u8]) -> Result<Self, EntryError> {
        let line: Line<'_> =
            serde_json::from_slice(line).map_err(|error| EntryError::Json(error.to_string()))?;
        let key = bytes("key", line.key, line.key_base64)?;
        if let Some(forms) = line.siblings {
            let texts = [&line.value, &line.value_base64, &line.content_type];
            if texts.iter().any(|it| it.is_some())
                || line.version.is_some()
                || line.expires_ms.is_some()
            {
                return Err(EntryError::Siblings("only the key can be given beside siblings"));
            }
            let entry = Self::of_siblings(Key::new(key)?, siblings::importable(forms)?);
            return Ok(entry.ok_or(EntryError::Siblings("siblings is empty"))?.0);
        }
        let value = value(line.value, line.value_base64)?;
        let version = line.version.map(|text| text.parse::<Version>()).transpose()?;
        let at = version.map_or(Timestamp::ZERO, |version| version.timestamp);
        let expires_ms = line.expires_ms;
        let media_type = media_type(line.content_type)?;
        Ok(Self { expires_ms, media_type, ..Self::new(Key::new(key)?, Some(value), at) })
    }
}

/// A line of a base.
#[cfg(feature = "history")]
pub(crate) enum BaseLine {
    /// All values of a key, with their versions. A large collection has its root.
    Values(Key, Vec<Sibling>),
    Page(quorate_tree::PageAddress, Bytes),
}

#[cfg(feature = "history")]
impl BaseLine {
    pub(crate) fn parse(line: &[u8]) -> Result<Self, EntryError> {
        use crate::collection::lines::TreeLine;

        match exported_values(line) {
            Ok((key, values)) => Ok(Self::Values(key, values)),
            Err(error) => match TreeLine::parse(line, error.clone())? {
                TreeLine::Root(key, root) => Ok(Self::Values(key, vec![root])),
                TreeLine::Page(address, page) => Ok(Self::Page(address, page)),
                _ => Err(error),
            },
        }
    }
}

#[cfg(feature = "history")]
fn exported_values(line: &[u8]) -> Result<(Key, Vec<Sibling>), EntryError> {
    let line: Line<'_> =
        serde_json::from_slice(line).map_err(|error| EntryError::Json(error.to_string()))?;
    let key = Key::new(bytes("key", line.key, line.key_base64)?)?;
    if let Some(forms) = line.siblings {
        return Ok((
            key,
            forms.into_iter().map(SiblingForm::into_sibling).collect::<Result<_, _>>()?,
        ));
    }
    let version = line.version.unwrap_or_default().parse()?;
    let mut only = Sibling::new(version, value(line.value, line.value_base64)?);
    only.media_type = media_type(line.content_type)?;
    only.expires_ms = line.expires_ms;
    Ok((key, vec![only]))
}

/// How far ahead an ordinary expiry time may be: ten years, less a minute for clock skew.
const DISTANT_EXPIRY_MS: u64 = 315_360_000_000 - 60_000;

/// Whether an expiry time is too far ahead for an ordinary write.
pub(crate) fn is_distant(expires_ms: u64) -> bool {
    expires_ms > now_ms() + DISTANT_EXPIRY_MS
}

/// Builds the content of a write.
pub(crate) fn content(
    value: Bytes,
    media_type: Option<&MediaType>,
    expires_ms: Option<u64>,
) -> Content {
    let content = Content::new(value);
    let content = media_type.into_iter().fold(content, |it, text| it.with_type(text.as_str()));
    match expires_ms {
        None => content,
        // Only distant times use the newer parameter, so that an import into an earlier release works.
        Some(ms) if ms <= MAX_EXPIRY_MS && is_distant(ms) => content.with_copied_expiry(ms),
        Some(ms) => content.expiring_at(ms),
    }
}

/// Combines the digests of a key's values. The result for a single value is its own digest.
pub(crate) fn combined_digest(digests: &BTreeSet<u64>) -> u64 {
    let combine = |all, next: u64| XxHash3_64::oneshot_with_seed(all, &next.to_be_bytes()).max(2);
    digests.iter().copied().reduce(combine).unwrap_or_default()
}

/// The media type that a read returns. It cannot distinguish the default type from none.
fn served_type(media_type: Option<&MediaType>) -> &str {
    media_type.map_or("application/octet-stream", MediaType::as_str)
}

/// Hashes a value with its type and expiry. The ledger stores the result, and reserves 0 and 1.
pub(crate) fn digest(value: &[u8], media_type: Option<&MediaType>, expires_ms: Option<u64>) -> u64 {
    let media_type = served_type(media_type).as_bytes();
    let seed = XxHash3_64::oneshot_with_seed(expires_ms.unwrap_or(0), media_type);
    XxHash3_64::oneshot_with_seed(seed, value).max(2)
}

/// The current time, in milliseconds since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "expiry times are wall-clock times")]
pub(crate) fn now_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

/// Serializes an entry and its version as a line of JSON, including the trailing newline.
pub(crate) fn line(entry: &Entry, version: &Version) -> Vec<u8> {
    let (key, key_base64) = text(entry.key.as_bytes());
    let mut line = Line { key, key_base64, ..Line::default() };
    if entry.older.is_empty() {
        (line.value, line.value_base64) = text(entry.value.as_deref().unwrap_or_default());
        line.version = Some(version.to_string().into());
        line.expires_ms = entry.expires_ms;
        line.content_type = entry.media_type.as_ref().map(|it| it.as_str().to_owned());
    } else {
        let mut newest = Sibling::new(*version, entry.value.clone().unwrap_or_default());
        newest.media_type = entry.media_type.clone();
        newest.expires_ms = entry.expires_ms;
        line.siblings =
            Some([&newest].into_iter().chain(&entry.older).map(SiblingForm::from).collect());
    }
    let mut line = serde_json::to_vec(&line).expect("texts can be written as JSON");
    line.push(b'\n');
    line
}

/// Returns `(text, base64)` with one of the two set: text if the bytes are valid UTF-8, base64
/// otherwise.
pub(crate) fn text(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

fn value(text: Option<String>, base64: Option<String>) -> Result<Bytes, EntryError> {
    match bytes("value", text, base64)? {
        value if value.len() > MAX_VALUE_BYTES => Err(EntryError::TooLarge(value.len())),
        value => Ok(value.into()),
    }
}

pub(crate) fn media_type(text: Option<String>) -> Result<Option<MediaType>, EntryError> {
    text.map(|text| MediaType::new(&text).ok_or(EntryError::MediaType(text))).transpose()
}

pub(crate) fn bytes(
    name: &'static str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Vec<u8>, EntryError> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => STANDARD.decode(base64).map_err(|_| EntryError::Base64(name)),
        _ => Err(EntryError::Form(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_can_be_read() {
        let version: Version = "01a29fd82a870000-n1.1a".parse().unwrap();
        for (key, value) in [
            (&b"cat"[..], &b"meow"[..]),
            (b"a\"\n\\", b""),
            ("\u{e9}".as_bytes(), b"\r\n\0"),
            (b"\xff\0", b"\xfe"),
        ] {
            let key = Key::new(key.to_vec()).unwrap();
            let plain = Entry::new(key, Some(Bytes::copy_from_slice(value)), version.timestamp);
            let media_type = MediaType::new("text/plain");
            for entry in [Entry { expires_ms: Some(9), media_type, ..plain.clone() }, plain] {
                let line = line(&entry, &version);
                assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
                assert_eq!(Entry::from_line(&line), Ok(entry));
            }
        }
    }

    #[test]
    fn a_line_needs_a_key_and_a_value_and_may_have_a_version() {
        let read = |line: &str| Entry::from_line(line.as_bytes());
        assert_eq!(read(r#"{"key": "a", "value": "b"}"#).unwrap().at, Timestamp::ZERO);
        assert_eq!(read(r#"{"key": "a"}"#), Err(EntryError::Form("value")));
        assert_eq!(
            read(r#"{"key": "a", "key_base64": "YQ==", "value": ""}"#),
            Err(EntryError::Form("key"))
        );
        assert_eq!(read(r#"{"key_base64": "?", "value": ""}"#), Err(EntryError::Base64("key")));
        let bad_type = r#"{"key": "a", "value": "", "content_type": ""}"#;
        assert_eq!(read(bad_type), Err(EntryError::MediaType(String::new())));
        for bad in ["", "[]", r#"{"key": "", "value": ""}"#, r#"{"key": "a", "value": "", "x": 1}"#]
        {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
