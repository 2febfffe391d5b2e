//! Immutable pages, and the references to them.

use std::ops::Range;

use bytes::Bytes;

use crate::{
    address::{FlushId, PageId},
    codec::{DecodeError, Decoder, Encoder, require},
    edits::{Edits, is_in_order},
    extent::Extent,
};

/// Limits the recursion of reads.
const MAX_HEIGHT: u8 = 64;
/// The typical encoded size of a [`Child`].
pub(crate) const CHILD_BYTES: usize = 48;

/// Edits over the concatenation of other pages. A leaf has no children.
#[derive(Clone, Debug)]
pub struct Page {
    pub(crate) children: Vec<Child>,
    pub(crate) edits: Edits,
    pub(crate) summary: Summary,
    encoded: Bytes,
}

/// A reference to a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Child {
    pub(crate) id: PageId,
    /// The keys of this child are at least this, and those of earlier children are lower. It is empty in lists, and for the
    /// first child of a page.
    pub(crate) bound: Bytes,
    pub(crate) summary: Summary,
}

/// The facts about a page that its parent stores. A page is used only if it matches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    /// 0 for a leaf. All children of a page have the same height.
    pub(crate) height: u8,
    pub(crate) extent: Extent,
    /// The encoded size of the page.
    pub(crate) page_bytes: usize,
    /// The encoded size of the page and of all pages below it.
    pub(crate) tree_bytes: u64,
    /// The CRC-32 of the encoded page.
    checksum: u32,
}

impl Page {
    /// Encodes the number of children, the children and the edits. Decoding the result ensures that readers will accept it.
    pub(crate) fn build(children: &[Child], edits: &Edits) -> Result<Self, DecodeError> {
        let edit_bytes = usize::try_from(edits.size_bytes()).unwrap_or(0);
        let mut out = Encoder::with_capacity((children.len() + 1) * CHILD_BYTES + edit_bytes);
        out.count(children.len());
        children.iter().for_each(|child| child.encode(&mut out));
        edits.encode(&mut out);
        Self::decode(out.finish())
    }

    /// Decodes a page, which keeps `encoded` in memory.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid page.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let (children, edits) = Decoder::whole(&encoded, |input| {
            let children = (0..input.number::<u8>()?).map(|_| Child::decode(input));
            let children = children.collect::<Result<Vec<_>, _>>()?;
            Edits::decode(input, Child::total(&children)).map(|edits| (children, edits))
        })?;
        for (left, right) in children.iter().zip(children.iter().skip(1)) {
            require(left.summary.height == right.summary.height, "the heights differ")?;
            require(is_in_order(&left.bound, &right.bound), "the bounds do not ascend")?;
        }
        let lower_bytes: u64 = children.iter().map(|child| child.summary.tree_bytes).sum();
        let summary = Summary {
            height: children.first().map_or(0, |child| child.summary.height + 1),
            extent: edits.extent(),
            page_bytes: encoded.len(),
            tree_bytes: encoded.len() as u64 + lower_bytes,
            checksum: crc32fast::hash(&encoded),
        };
        Ok(Self { children, edits, summary, encoded })
    }

    /// The bytes to store.
    #[must_use]
    pub const fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// The pages directly below this one.
    pub fn children(&self) -> impl Iterator<Item = PageId> {
        self.children.iter().map(|child| child.id)
    }

    /// The memory that the page takes in a cache.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let children_bytes = self.children.capacity() * size_of::<Child>();
        size_of::<Self>() + self.encoded.len() + children_bytes + self.edits.memory_bytes()
    }
}

impl PartialEq for Page {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for Page {}

impl Child {
    /// The extent of the concatenation of children.
    pub(crate) fn total(children: &[Self]) -> Extent {
        children.iter().map(|child| child.summary.extent).sum()
    }

    /// Each child with the offsets at which it starts and ends in their concatenation.
    pub(crate) fn windows(children: &[Self]) -> impl Iterator<Item = (&Self, Range<Extent>)> {
        children.iter().scan(Extent::ZERO, |end, child| {
            let start = *end;
            *end = start + child.summary.extent;
            Some((child, start..*end))
        })
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        let Summary { height, extent, page_bytes, tree_bytes, checksum } = self.summary;
        out.id(self.id.flush.0);
        out.count(self.id.number);
        out.string(&self.bound);
        out.raw(&[height]);
        out.extent(extent);
        out.count(page_bytes);
        out.number(tree_bytes);
        out.raw(&checksum.to_le_bytes());
    }

    pub(crate) fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let id = PageId { flush: FlushId(input.id()?), number: input.number()? };
        let bound = input.string()?;
        let summary = Summary {
            height: input.byte()?,
            extent: input.extent()?,
            page_bytes: input.number()?,
            tree_bytes: input.number()?,
            checksum: u32::from_le_bytes(input.array()?),
        };
        require(summary.height <= MAX_HEIGHT, "the tree is too high")?;
        require(summary.extent.count > 0, "a child is empty")?;
        Ok(Self { id, bound, summary })
    }
}
