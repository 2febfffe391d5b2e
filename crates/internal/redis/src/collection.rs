//! Hashes, sets, lists, sorted sets and streams as stored values. A small one is [flat], and a large one is the root of a tree
//! (`docs/design/collections.md`).

mod field;
mod flat;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_record::MAX_VALUE_BYTES;
use quorate_tree::{self as tree, MAX_ELEMENT_BYTES, Reader, Root};
pub(crate) use quorate_tree::{End, Hash, List, Set, SortedSet, Stream};

pub use self::flat::MAX_COLLECTION_BYTES;
pub(crate) use self::{field::EncodedField, flat::Flat};
use crate::{
    ErrorKind, Reply, Value, ValueType,
    error::{self, CommandError},
};

/// The maximum size of a root outside a transaction, and of a collection in `DUMP` and `RESTORE`.
pub(crate) const MAX_ROOT_BYTES: usize = MAX_VALUE_BYTES;
/// By how much an element of a hash or a sorted set may exceed its nominal limit. Workers move a job from a list into those types,
/// together with an id or an envelope.
pub const ENVELOPE_BYTES: usize = 512;

pub(crate) const TOO_LARGE: CommandError = CommandError::SizeLimit(error::of_store(
    "ERR collection would exceed the maximum size of 1 MiB; split it over several keys",
));
pub(crate) const ROOT_EXCEEDS_SETTING: Reply = error::typed(
    ErrorKind::TransactionRootLimit,
    "ERR the request adds or copies more of a collection than max_transaction_bytes allows; do it in parts",
);
/// If it aborts an operation, a pipeline runs that as a transaction.
pub(crate) const ROOT_TOO_LARGE: Reply = error::typed(
    ErrorKind::OneKeyRootLimit,
    "ERR a request can add, copy or dump at most 8 MiB of a collection; do it in parts",
);
const ELEMENT_TOO_LARGE: CommandError = CommandError::SizeLimit(error::of_store(
    "ERR an element of a collection, or a field with its value, can have at most 1 MiB",
));
const FIELD_TOO_LARGE: CommandError =
    CommandError::SizeLimit(error::of_store("ERR a field with its value can have at most 8 MiB"));
const ENTRY_TOO_LARGE: CommandError =
    CommandError::SizeLimit(error::of_store("ERR a stream entry can have at most 8 MiB"));
const NO_PAGES: Reply =
    error::fixed("ERR the collection is stored in pages, which only a node can read");

/// Evaluates `$body` with `$C` as the collection of a [`ValueType`]. The result is `None` for a string.
macro_rules! with_type {
    ($value_type:expr, $C:ident => $body:expr) => {
        with_type!($value_type, $C => $body, for Hash Set List SortedSet Stream)
    };
    ($value_type:expr, $C:ident => $body:expr, for $($name:ident)+) => {
        match $value_type {
            ValueType::String => None,
            $(ValueType::$name => {
                type $C = $name;
                Some($body)
            })+
        }
    };
}

/// The access of commands to large collections. Without it, they can neither read nor create one.
#[derive(Clone)]
pub struct Paging {
    /// The outcome of the commands counts only if its check succeeds.
    pub reader: Reader,
    /// `None` if some node of the cluster may not know roots.
    pub threshold: Option<Threshold>,
}

/// A write turns a collection into a root if it exceeds both `bytes` and `elements`, or does not fit in the flat form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threshold {
    /// The size of the flat form.
    pub bytes: usize,
    /// The number of elements.
    pub elements: usize,
    /// The size of the flat form above which a scan of a root takes steps, however few elements it has.
    pub whole_scan_bytes: usize,
}

/// The choice between the two forms.
#[derive(Clone, Copy)]
pub(crate) struct Form {
    pub(crate) threshold: Option<Threshold>,
    pub(crate) max_value_bytes: usize,
    pub(crate) max_root_bytes: usize,
}

impl Form {
    /// For callers without [`Paging`].
    pub(crate) const FLAT: Self =
        Self { threshold: None, max_value_bytes: MAX_VALUE_BYTES, max_root_bytes: MAX_ROOT_BYTES };

    /// Checks the size of an element, of a field with its value, or of a stream entry.
    pub(crate) const fn check_element(
        self,
        of: ValueType,
        bytes: usize,
    ) -> Result<(), CommandError> {
        const LARGE_BYTES: usize = MAX_VALUE_BYTES + ENVELOPE_BYTES;
        const WRAPPED_BYTES: usize = MAX_ELEMENT_BYTES + ENVELOPE_BYTES;
        match (of, bytes) {
            (_, ..=MAX_ELEMENT_BYTES)
            | (ValueType::Hash | ValueType::SortedSet, ..=WRAPPED_BYTES)
            | (ValueType::Hash | ValueType::Stream, ..=LARGE_BYTES) => Ok(()),
            (ValueType::Hash, _) => Err(FIELD_TOO_LARGE),
            (ValueType::Stream, _) => Err(ENTRY_TOO_LARGE),
            _ => Err(ELEMENT_TOO_LARGE),
        }
    }

    /// Whether a collection of this size becomes a root.
    pub(crate) fn needs_root(self, flat_bytes: usize, len: usize) -> bool {
        self.threshold.is_some_and(|it| {
            flat_bytes > MAX_COLLECTION_BYTES.min(self.max_value_bytes)
                || (flat_bytes > it.bytes && len > it.elements)
        })
    }

    /// The maximum size of a stored collection.
    pub(crate) const fn max_bytes(self) -> usize {
        if self.threshold.is_some() { self.max_root_bytes } else { MAX_COLLECTION_BYTES }
    }

    /// The error for exceeding [that](Self::max_bytes).
    pub(crate) fn too_large(self) -> CommandError {
        if self.threshold.is_some() {
            CommandError::SizeLimit(ROOT_EXCEEDS_SETTING)
        } else {
            TOO_LARGE
        }
    }
}

/// A decoded collection. An absent key is the empty collection.
pub(crate) trait Collection: Flat {
    const TYPE: ValueType;
    /// The size of the flat form above which no [`Threshold`] keeps it in that form.
    const MAX_THRESHOLD_BYTES: usize = MAX_COLLECTION_BYTES;

    /// The same elements, wholly in memory.
    fn copied(&self) -> Self;

    /// Decodes either form.
    fn decode(bytes: &Bytes, reader: Option<&Reader>) -> Result<Self, Reply> {
        let decoded = if Root::is_root(bytes) {
            Root::decode(bytes.clone())
                .ok()
                .map(|root| reader.map(|reader| Self::open(root, reader).ok()).ok_or(NO_PAGES))
        } else {
            Some(Ok(Self::from_flat(bytes)))
        };
        decoded.transpose()?.flatten().ok_or_else(|| {
            error::formatted(format!(
                "ERR the stored {} is damaged or has an unknown encoding; replace or delete the key",
                Self::TYPE.name()
            ))
        })
    }

    /// Encodes a collection that is wholly in memory. A root may exceed its maximum size.
    fn encode_as(&self, mut form: Form) -> Result<Bytes, CommandError> {
        form.threshold.iter_mut().for_each(|it| it.bytes = it.bytes.min(Self::MAX_THRESHOLD_BYTES));
        match self.flat_bytes() {
            bytes if form.needs_root(bytes, self.len()) => Ok(self.encode()),
            ..=MAX_COLLECTION_BYTES => Ok(self.to_flat()),
            _ => Err(TOO_LARGE),
        }
    }

    /// The value of a new key with these elements.
    fn to_value(&self, form: Form) -> Result<Value, CommandError> {
        let bytes = Some(self.encode_as(form)?).filter(|it| it.len() <= form.max_root_bytes);
        Ok(Value::new(bytes.ok_or(form.too_large())?, Self::TYPE.media_type(), None))
    }

    /// Fails if all elements together are too large for `DUMP`.
    fn check_whole(&self) -> Result<&Self, CommandError> {
        let fits = self.flat_bytes() <= MAX_ROOT_BYTES;
        fits.then_some(self).ok_or(CommandError::SizeLimit(ROOT_TOO_LARGE))
    }
}

impl Collection for List {
    const TYPE: ValueType = ValueType::List;

    fn copied(&self) -> Self {
        self.iter().collect()
    }
}

impl Collection for Set {
    const TYPE: ValueType = ValueType::Set;

    fn copied(&self) -> Self {
        self.range(0..tree::Collection::len(self)).collect()
    }
}

impl Collection for Hash {
    const TYPE: ValueType = ValueType::Hash;

    fn copied(&self) -> Self {
        self.iter().collect()
    }
}

impl Collection for SortedSet {
    const TYPE: ValueType = ValueType::SortedSet;

    fn copied(&self) -> Self {
        self.iter().collect()
    }
}

impl Collection for Stream {
    const TYPE: ValueType = ValueType::Stream;
    /// An upgraded cluster keeps other types flat for longer, because its node backups have restored those so far.
    const MAX_THRESHOLD_BYTES: usize = 32 << 10;

    /// A run that lacks a page gets an empty stream.
    fn copied(&self) -> Self {
        Self::from_elements(&self.header().encode(), self.elements()).unwrap_or_default()
    }
}

/// The size of a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CollectionSize {
    /// The number of elements, members or fields.
    pub elements: usize,
    /// The size of the flat form, even if the collection is too large for that.
    pub bytes: usize,
}

impl CollectionSize {
    /// Whether clients can read and write the collection as one value.
    #[must_use]
    pub const fn has_flat_form(self) -> bool {
        self.bytes <= MAX_COLLECTION_BYTES
    }
}

impl Value {
    /// The value of a key with this root.
    #[must_use]
    pub fn of_root(root: &Root, expires_ms: Option<u64>) -> Self {
        Self::new(root.encode(), ValueType::of_kind(root.kind()).media_type(), expires_ms)
    }

    /// A collection in its flat form as a root without a tree. `None` for any other value.
    #[must_use]
    pub fn unflattened(&self) -> Option<Bytes> {
        with_type!(self.value_type(), C => tree::Collection::encode(&C::from_flat(&self.bytes)?))
    }

    /// Whether this is the root of a collection, which clients never see.
    #[must_use]
    pub fn is_root(&self) -> bool {
        is_root(&self.bytes, self.media_type.as_ref())
    }

    /// The decoded root, if this is a valid one.
    #[must_use]
    pub fn root(&self) -> Option<Root> {
        self.is_root().then(|| Root::decode(self.bytes.clone()).ok())?
    }

    /// The size of a collection in either form. This reads no page. `None` for a string, or if the collection is damaged.
    #[must_use]
    pub fn collection_size(&self) -> Option<CollectionSize> {
        fn of_root<C: Collection>(root: &Bytes) -> Option<CollectionSize> {
            let collection = C::decode(root, Some(&without_pages())).ok()?;
            Some(CollectionSize { elements: collection.len(), bytes: collection.flat_bytes() })
        }
        with_type!(self.value_type(), C => if self.is_root() { of_root::<C>(&self.bytes)? } else { CollectionSize { elements: flat::element_count(&self.bytes)?, bytes: self.bytes.len() } })
    }

    /// The flat form of a root. `None` if it is too large for that, or damaged. The result counts only if the check of `reader` succeeds.
    #[must_use]
    pub fn flattened(&self, reader: &Reader) -> Option<Bytes> {
        with_type!(self.value_type(), C => {
            let collection = C::decode(&self.bytes, Some(reader)).ok()?;
            (collection.flat_bytes() <= MAX_COLLECTION_BYTES).then(|| collection.to_flat())?
        })
    }

    /// The header of a stream in either form. This reads no page.
    pub(crate) fn stream_header(&self) -> Option<tree::StreamHeader> {
        (self.value_type() == ValueType::Stream).then_some(())?;
        match self.root() {
            Some(root) => tree::StreamHeader::decode(root.header()),
            None => tree::StreamHeader::decode(flat::stream_parts(&self.bytes)?.0),
        }
    }

    /// A value for another key. No two keys may share a tree, so the copy of a root has its elements.
    pub(crate) fn copied(self, reader: Option<&Reader>, form: Form) -> Result<Self, CommandError> {
        let copy = with_type!(self.value_type(), C => if self.is_root() {
            let collection = C::decode(&self.bytes, reader)?;
            if collection.flat_bytes() > form.max_root_bytes {
                return Err(CommandError::SizeLimit(ROOT_EXCEEDS_SETTING));
            }
            collection.copied().to_value(form)?.bytes
        } else { self.bytes.clone() });
        Ok(Self { bytes: copy.unwrap_or(self.bytes), ..self })
    }
}

/// Like [`Value::is_root`], for the parts of a value.
#[must_use]
pub fn is_root(bytes: &[u8], media_type: Option<&quorate_record::MediaType>) -> bool {
    Root::is_root(bytes) && ValueType::of(media_type) != ValueType::String
}

/// The number of elements of a collection, without reading them; 0 for a string.
#[must_use]
pub fn element_count(value: &Value) -> u32 {
    value.collection_size().map_or(0, |it| u32::try_from(it.elements).unwrap_or(u32::MAX))
}

fn without_pages() -> Reader {
    Reader::new(Arc::new(BTreeMap::new()), 0)
}
