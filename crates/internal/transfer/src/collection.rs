//! Redis collections that are too large for one value (`docs/design/archives.md`).
//!
//! Such a collection travels as *parts*, each with about 1 MiB of its elements, and waits in a temporary file. In place of its value, an
//! entry has a short *summary* of its contents, so that it is compared like any other value.
//!
//! | module | job |
//! |---|---|
//! | `lines` | the lines of parts, roots and pages in exports and bases |
//! | `live` | reads a tree from a cluster |
//! | `pages` | reads a tree from a temporary file |
//! | `assembler` | checks parts, and makes a value of them |
//! | `sorter` | brings items that come in any order into the order of their type |
//! | `staging` | writes a collection to a cluster |

mod assembler;
pub(crate) mod lines;
pub(crate) mod live;
pub(crate) mod pages;
pub(crate) mod sorter;
pub(crate) mod staging;

use std::{collections::BTreeMap, fmt, io, iter, sync::Arc};

use bytes::{BufMut, Bytes};
use quorate_client::Content;
use quorate_record::MediaType;
use quorate_redis::{MAX_COLLECTION_BYTES, Value, ValueType};
use quorate_tree::{Checker, Fingerprint, Kind, Part, Reader};

pub(crate) use self::assembler::{Assembled, Assembler, AssemblyError};
use crate::tape::{Recording, Tape};

/// A summary begins like a root, which no cluster accepts as a value, and names no type.
const SUMMARY_MAGIC: [u8; 2] = [0x02, 0xff];

/// The parts of a whole collection.
#[derive(Clone)]
pub(crate) struct Collection {
    pub(crate) kind: Kind,
    /// The number of items, and their size.
    pub(crate) items: usize,
    pub(crate) data_bytes: u64,
    parts: Recording,
}

impl Collection {
    /// Converts a collection in its flat form, for a cluster whose `max_value_bytes` is below its size.
    pub(crate) fn of_flat(content: &Content) -> Option<Self> {
        let media_type = MediaType::new(content.media_type()?);
        let value = Value::new(content.value().clone(), media_type, None);
        let (size, part) = value.collection_size().zip(value.unflattened())?;
        Some(Self {
            kind: Part::decode(part.clone()).ok()?.kind(),
            items: size.elements,
            data_bytes: size.bytes as u64,
            parts: Tape::of_item(&part),
        })
    }

    /// The encoded parts, each also decoded.
    pub(crate) fn parts(&self) -> impl Iterator<Item = io::Result<(Bytes, Part)>> + use<> {
        read_parts(&self.parts)
    }
}

/// An entry also has the summary, which stands for the contents.
impl PartialEq for Collection {
    fn eq(&self, other: &Self) -> bool {
        (self.kind, self.items, self.data_bytes) == (other.kind, other.items, other.data_bytes)
    }
}

impl Eq for Collection {}

impl fmt::Debug for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {} items", self.kind, self.items)
    }
}

fn read_parts(parts: &Recording) -> impl Iterator<Item = io::Result<(Bytes, Part)>> + use<> {
    let mut items = parts.items();
    let decode = |it: Bytes| Ok((it.clone(), Part::decode(it).map_err(io::Error::other)?));
    iter::from_fn(move || items.next().transpose()).map(move |it| decode(it?))
}

/// The value that stands for a collection in comparisons.
fn summary(Fingerprint { items, data_bytes, digest }: Fingerprint) -> Bytes {
    let mut summary = SUMMARY_MAGIC.to_vec();
    summary.put_u64(items as u64);
    summary.put_u64(data_bytes);
    summary.put_u128(digest);
    summary.into()
}

/// The number of items of the collection that a summary stands for.
fn summarized_items(value: &[u8]) -> Option<usize> {
    u64::from_be_bytes(*value.strip_prefix(&SUMMARY_MAGIC)?.first_chunk()?).try_into().ok()
}

/// Whether a collection with items of this number and size can have a flat form.
const fn may_be_flat(items: usize, data_bytes: u64) -> bool {
    data_bytes + items as u64 <= MAX_COLLECTION_BYTES as u64
}

/// Whether a value is what its media type says. Only the media types of collections restrict their values.
pub(crate) fn is_valid(value: &Bytes, media_type: Option<&MediaType>) -> bool {
    match ValueType::of(media_type) {
        ValueType::String => true,
        // Decoding a stream does not compare the two orders of its pending entries.
        ValueType::Stream => stream_fingerprint(value).is_some(),
        _ => Value::new(value.clone(), media_type.cloned(), None).unflattened().is_some(),
    }
}

/// The fingerprint of a stream in its flat form; `None` if that is invalid.
pub(crate) fn stream_fingerprint(flat: &Bytes) -> Option<Fingerprint> {
    let part = Value::new(flat.clone(), ValueType::Stream.media_type(), None).unflattened()?;
    let mut checker = Checker::new(Kind::Stream);
    checker.add(&Part::decode(part).ok()?).ok()?;
    checker.finish().ok()
}

/// The flat form of the collection with these parts, if it has one.
pub(crate) fn flattened(parts: impl IntoIterator<Item = Part>) -> Option<Bytes> {
    let root = parts.into_iter().try_fold(None, |root, part| part.append_to(root).map(Some));
    Value::of_root(&root.ok()??, None).flattened(&Reader::new(Arc::new(BTreeMap::new()), 0))
}
