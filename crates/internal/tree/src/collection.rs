//! The types of collections. Each chooses the keys and values of its sequence.
//!
//! | type | key | value |
//! |---|---|---|
//! | list | empty | the element |
//! | set | the hash of the member, the member | empty |
//! | hash | the hash of the field, the field | the number of its insertion, the value |
//! | sorted set, first half | the hash of the member, the member | the score |
//! | sorted set, second half | `0x20`, the score, the member | empty |
//! | stream | its section, then an id or a name | depends on the section |
//!
//! Numbers are big-endian here, so that keys compare as bytes. A type with several orders gives each a prefix.

mod hash;
mod hash_order;
mod item;
mod list;
mod set;
mod sorted_set;
pub(crate) mod stream;

use bytes::Bytes;
use smallvec::SmallVec;

pub use self::{
    hash::Hash,
    hash_order::Scan,
    item::{Checker, Fingerprint, Item},
    list::List,
    set::Set,
    sorted_set::SortedSet,
};
use crate::{codec::DecodeError, reader::Reader, root::Root};

/// The limit that callers must enforce for an element, a member, or a field with its value. [`MAX_LARGE_ELEMENT_BYTES`] has the exceptions.
pub const MAX_ELEMENT_BYTES: usize = 1 << 20;

/// The limit for a stream's entry, or a hash's field with its value: the largest string, and room for a field.
pub const MAX_LARGE_ELEMENT_BYTES: usize = (8 << 20) + (64 << 10);

/// A collection of any size. None of these methods reads a page.
///
/// One that comes from [`Default`] or [`FromIterator`] is wholly in memory. The results of one that was [opened](Self::open) count
/// only if its [`Reader`] says so. All types ignore the positions of a range that lie past their end.
pub trait Collection: Clone + Default + 'static {
    /// Opens a stored collection for a run.
    ///
    /// # Errors
    /// [`DecodeError`] if the root has another type.
    fn open(root: Root, reader: &Reader) -> Result<Self, DecodeError>;

    /// The number of elements, members or fields.
    fn len(&self) -> usize;

    /// Whether there are none.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The exact total size of the elements, members, fields and values, without scores.
    fn data_bytes(&self) -> u64;

    /// The memory that the collection takes, besides its pages and the bytes that its root was decoded from.
    fn memory_bytes(&self) -> usize;

    /// The approximate size of the encoded root.
    fn root_bytes(&self) -> usize;

    /// The encoded [`Root`], with all changes.
    fn encode(&self) -> Bytes;
}

/// A key or a value while it is put together.
type Buffer = SmallVec<u8, 128>;

fn concat(parts: &[&[u8]]) -> Buffer {
    let mut buffer = Buffer::new();
    parts.iter().for_each(|part| buffer.extend(*part));
    buffer
}
