//! The roots of large collections in records: their settings, the steps of a flush, and what a client's read returns for them.

use std::time::Duration;

use bytes::Bytes;
use quorate_planted::planted;
use quorate_record::{Key, MediaType, Record, Sibling, Version, internal::FormatByte};
use quorate_redis::{MAX_COLLECTION_BYTES, Value};
use quorate_tree::{FlushId, Publication, Root, Sizes, TreeId};

use crate::{
    MAX_TRANSACTION_BYTES, RedisCall,
    operation::live,
    peer::value_bytes,
    step::{StepResult, journal_of},
    tree_keys::serves_trees,
};

/// The sizes and intervals of trees. Only tests change them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TreeSettings {
    /// The shape of pages.
    pub sizes: Sizes,
    /// A collection with at most this many elements stays in one record if it fits.
    pub record_elements: usize,
    /// Writes that would enlarge a root above this size wait for its flush.
    pub full_root_bytes: usize,
    /// A Redis transaction whose writes exceed this size has its collections paged out.
    pub transaction_bytes: usize,
    /// Smaller records are not paged out.
    pub page_out_bytes: u32,
    /// A scan of a larger root takes steps. Any collection that Redis returns whole has at most the default size.
    pub whole_scan_bytes: usize,
    /// How long unused pages stay, so that readers of an earlier root rarely have to start again.
    pub sweep_delay: Duration,
    /// The interval at which the nodes look for the unused pages of all trees.
    pub survey_interval: Duration,
}

impl TreeSettings {
    /// The settings for production.
    pub const DEFAULT: Self = Self {
        sizes: Sizes::DEFAULT,
        record_elements: 31,
        full_root_bytes: MAX_COLLECTION_BYTES,
        transaction_bytes: MAX_TRANSACTION_BYTES,
        page_out_bytes: 1 << 10,
        whole_scan_bytes: 72 << 10,
        sweep_delay: Duration::from_secs(2),
        survey_interval: Duration::from_mins(10),
    };
}

/// What a read returns if its key has a root.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RootRead {
    /// The collection as one value, or [`Rejection::LargeCollection`](crate::Rejection::LargeCollection).
    #[default]
    Elements,
    /// The root as it is stored.
    Stored,
    /// The result of these commands, as a [`Reply::Redis`](crate::Reply::Redis).
    Redis(Box<RedisCall>),
}

/// A Redis collection that is too large to be returned as one value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeCollection {
    /// The version that clients see.
    pub version: Version,
    /// The media type, which names the type of the collection.
    pub media_type: Option<MediaType>,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// The number of elements.
    pub elements: usize,
    /// The size that it would have as one value.
    pub bytes: usize,
}

impl LargeCollection {
    /// Describes the collection that has this root.
    pub fn of(root: Value, version: Version) -> Option<Self> {
        let size = root.collection_size()?;
        let Value { media_type, expires_ms, .. } = root;
        Some(Self { version, media_type, expires_ms, elements: size.elements, bytes: size.bytes })
    }
}

/// The value of a stored record, if that is a root. Of a sibling set, this takes the newest value.
#[must_use]
pub fn root_value(record: &Record) -> Option<Value> {
    // A root has a media type, and attributes are flagged in this field.
    record.expires_ms?;
    written_value(record).filter(Value::is_root)
}

/// Whether a value that starts like this may be a root.
#[must_use]
pub fn may_be_root(format: FormatByte) -> bool {
    match format {
        FormatByte::Absent => false,
        FormatByte::Known(byte) => Root::is_root(&[byte]),
        FormatByte::Unknown => true,
    }
}

/// The value of a stored record as Redis commands see it.
pub fn written_value(record: &Record) -> Option<Value> {
    let (written, media_type) = record.clone().into_written();
    Some(Value::new(written.value?, media_type, written.expires_ms))
}

/// The tree of a value, if it is a root that has one.
pub fn tree_of(value: &Value) -> Option<TreeId> {
    value.root()?.tree()
}

/// The root that a tool has read as the value of a key, if it is one.
#[must_use]
pub fn root_of(value: &Sibling) -> Option<Root> {
    quorate_redis::is_root(&value.value, value.media_type.as_ref())
        .then(|| Root::decode(value.value.clone()).ok())?
}

/// Whether a record is a root or a key of the trees, or a journal that writes a root.
#[must_use]
pub fn is_part_of_tree(key: &Key, record: &Record) -> bool {
    let writes = journal_of(record).map(|it| it.writes).unwrap_or_default();
    serves_trees(key)
        || root_value(record).is_some()
        || writes.iter().any(|it| root_value(&it.record).is_some())
}

/// The root that a flush or a sweep may rely on. Reads of a sibling set are not linearizable.
pub fn sole_root(record: &Record) -> Option<Root> {
    root_value(record).filter(|_| !record.is_sibling_set())?.root()
}

/// The root whose flush moves the elements of a record above `min_bytes` into pages. A flat collection becomes a root for that.
/// `None` if a flush would not shrink the record.
fn root_to_page_out(record: &Record, min_bytes: u32) -> Option<Root> {
    let value = collection_to_page_out(record, min_bytes)?;
    value.root().or_else(|| Root::decode(value.unflattened()?).ok())
}

/// Whether a flush can shrink this record, so that a transaction has less to write (`docs/design/redis.md`).
pub fn pages_out(record: &Record, min_bytes: u32) -> bool {
    collection_to_page_out(record, min_bytes).is_some()
}

fn collection_to_page_out(record: &Record, min_bytes: u32) -> Option<Value> {
    let value = written_value(record)?;
    let is_large = value.bytes.len() > min_bytes as usize && !record.is_sibling_set();
    let has_elements =
        || value.collection_size().is_some() && value.root().is_none_or(|it| it.has_edits());
    (is_large && has_elements()).then_some(value)
}

/// Applies [`Step::Seal`](super::step::Step::Seal). Returns the new record, if any.
pub fn seal(
    record: Option<&Record>,
    replaces: Option<FlushId>,
    (salt, era): (u64, u32),
    page_out_bytes: Option<u32>,
    version: Version,
) -> (StepResult, Option<Record>) {
    let root = |record| match page_out_bytes {
        Some(min_bytes) => root_to_page_out(record, min_bytes),
        None => sole_root(record),
    };
    let Some((record, mut root)) = record.and_then(|it| Some((it, root(it)?))) else {
        return (StepResult::OtherFlush(None), None);
    };
    if root.open_flush() != replaces {
        return (StepResult::OtherFlush(root.open_flush()), None);
    }
    let hash = |text: String| u128::from(quorate_ring::token(text.as_bytes()));
    let timestamp = u128::from(version.timestamp.bits());
    // The nodes divide their sweeps by the highest bits.
    let random = hash(format!("{version} {salt}")) << 32 ^ hash(format!("{salt} {version}"));
    let tree = TreeId(random << 32 | u128::from(era));
    root.seal(tree, FlushId(timestamp << 64 | hash(version.to_string())));
    let sealed = root.encode();
    (StepResult::Sealed(sealed.clone()), Some(with_root(record, sealed, version)))
}

/// Applies [`Step::Publish`](super::step::Step::Publish). Returns the new record, if any.
pub fn publish(
    record: Option<&Record>,
    publication: &Publication,
    version: Version,
) -> (StepResult, Option<Record>) {
    let Some((record, mut root)) = record.and_then(|it| Some((it, sole_root(it)?))) else {
        return (StepResult::OtherFlush(None), None);
    };
    if root.publish(publication) {
        (StepResult::Published(version), Some(with_root(record, root.encode(), version)))
    } else {
        (StepResult::OtherFlush(root.open_flush()), None)
    }
}

/// Replaces a root by one with the same elements. Clients keep seeing the version of its last write.
fn with_root(record: &Record, root: Bytes, version: Version) -> Record {
    let (written, media_type) = record.clone().into_written();
    planted!(FlushChangesVersion, return live(version, root, written.expires_ms, media_type));
    live(written.version, root, written.expires_ms, media_type).rewritten(version, None)
}

/// Whether a write leaves more in a root than it has found there. The size of the root itself does not show that.
pub fn adds_elements(old: Option<&Value>, new: &Value) -> bool {
    let bytes = |value: &Value| value.collection_size().map_or(value.bytes.len(), |it| it.bytes);
    bytes(new) > old.map_or(0, bytes)
}

/// Whether a record has a large root that a flush will shrink.
pub fn has_full_root(record: &Record, full_bytes: usize) -> bool {
    let root =
        root_value(record).filter(|it| it.bytes.len() > full_bytes && !record.is_sibling_set());
    root.and_then(|it| it.root()).is_some_and(|it| it.has_edits())
}

/// The size above which a root is flushed before its next lock or update. With the default settings, that is the largest value.
pub const fn oversized_root_bytes(full_bytes: usize) -> usize {
    full_bytes.saturating_mul(8)
}

const _: () =
    assert!(oversized_root_bytes(MAX_COLLECTION_BYTES) == quorate_record::MAX_VALUE_BYTES);

/// Whether a record has a root above [`oversized_root_bytes`] that a flush will shrink.
pub fn has_oversized_root(record: &Record, full_bytes: usize) -> bool {
    let max_bytes = oversized_root_bytes(full_bytes);
    value_bytes(record) > max_bytes && has_full_root(record, max_bytes)
}

/// Whether a write must wait until a flush has made room in the `stored` root. One that removes elements never does.
pub fn must_wait_for_flush(stored: &Record, new: &Record, full_bytes: usize) -> bool {
    // The stored value also has attributes, which no flush removes.
    let may_be_full = |record: &&Record| value_bytes(record) > full_bytes;
    let root = |record| Some(record).filter(may_be_full).and_then(root_value);
    !stored.is_sibling_set()
        && root(stored).zip(root(new)).is_some_and(|(old, new)| {
            (full_bytes + 1..new.bytes.len()).contains(&old.bytes.len())
                && !adds_elements(Some(&new), &old)
        })
}
