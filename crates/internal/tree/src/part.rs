//! Consecutive elements of a collection, as they travel to and from files (`docs/design/archives.md`).

use bytes::Bytes;

use crate::{
    codec::{DecodeError, require},
    collection::{MAX_ELEMENT_BYTES, MAX_LARGE_ELEMENT_BYTES},
    edits::{Element, is_in_order},
    root::{Kind, Root},
};

/// A part is full once its encoding exceeds this size.
const FULL_BYTES: u64 = 1 << 20;
/// The least that the encoding adds to an element.
const MIN_OVERHEAD_BYTES: u64 = 3;
/// The most that a type adds to an element of a client.
const TYPE_OVERHEAD_BYTES: usize = 1 << 10;

/// Some elements of a sequence, with the type and the header of their collection. It is encoded as a root without a tree.
#[derive(Clone, Debug)]
pub struct Part(Box<Root>);

impl Part {
    /// The maximum encoded size.
    pub const MAX_BYTES: usize = MAX_LARGE_ELEMENT_BYTES + Self::MAX_ORDINARY_BYTES;
    /// The maximum encoded size without a large element.
    const MAX_ORDINARY_BYTES: usize = 4 << 20;

    /// A part without elements.
    #[must_use]
    pub fn new(kind: Kind, header: &[u8]) -> Self {
        let mut root = Root::new(kind);
        root.header = header.into();
        Self(root.into())
    }

    /// The type of the collection.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.0.kind()
    }

    /// The state of the collection besides its elements.
    #[must_use]
    pub fn header(&self) -> &[u8] {
        &self.0.header
    }

    /// Replaces the [header](Self::header). That of a collection's last part counts.
    pub fn set_header(&mut self, header: &[u8]) {
        self.0.header = header.into();
    }

    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.sequence_len()
    }

    /// Whether it has no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The elements, in order.
    pub fn elements(&self) -> impl DoubleEndedIterator<Item = Element<'_>> {
        self.0.open.elements(0..self.len())
    }

    /// Adds an element, whose key must be in order. Returns the part once it is full, and continues with the next one.
    #[must_use]
    pub fn push(&mut self, element: Element<'_>) -> Option<Self> {
        self.0.open.push(element);
        let bytes = self.0.open.added().bytes + MIN_OVERHEAD_BYTES * self.len() as u64;
        (bytes > FULL_BYTES).then(|| self.take())
    }

    /// Returns the part, and continues with the next one.
    #[must_use]
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.kind(), self.header()))
    }

    /// The bytes to store or send.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.0.encode()
    }

    /// Decodes a part, which keeps `encoded` in memory.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid part. In particular, a part never names the pages of a tree.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let bytes = encoded.len();
        require(bytes <= Self::MAX_BYTES, "the part is too large")?;
        let part = Self(Root::decode(encoded)?.into());
        require(part.0.tree().is_none(), "the part has a tree")?;
        let may_be_large = matches!(part.kind(), Kind::Hash | Kind::Stream);
        let max_bytes = if may_be_large { MAX_LARGE_ELEMENT_BYTES } else { MAX_ELEMENT_BYTES };
        require(!part.has_element_above(max_bytes), "an element is too large")?;
        let is_too_large = bytes > Self::MAX_ORDINARY_BYTES && !part.has_large_element();
        require(!is_too_large, "the part is too large")?;
        Ok(part)
    }

    /// Whether it has an element above [`MAX_ELEMENT_BYTES`].
    #[must_use]
    pub fn has_large_element(&self) -> bool {
        self.has_element_above(MAX_ELEMENT_BYTES)
    }

    fn has_element_above(&self, bytes: usize) -> bool {
        self.elements().any(|it| it.key.len() + it.value.len() > bytes + TYPE_OVERHEAD_BYTES)
    }

    /// Adds the elements to the end of a root, or makes them a new one. This reads no page, so the order of their keys is checked only
    /// against the open edits.
    ///
    /// # Errors
    /// [`DecodeError`] if they cannot follow that root.
    pub fn append_to(self, root: Option<Root>) -> Result<Root, DecodeError> {
        let Some(mut root) = root else { return Ok(*self.0) };
        require(root.kind() == self.kind(), "the part has another type")?;
        let last = root.open.elements(0..root.open.added().count).next_back();
        let mut neighbors = last.into_iter().zip(self.elements());
        require(neighbors.all(|(a, b)| is_in_order(a.key, b.key)), "the keys do not ascend")?;
        self.elements().for_each(|element| root.open.push(element));
        root.header = self.header().into();
        Ok(root)
    }
}
