//! The value of a collection's key, and the two steps by which a flush changes it.

use bytes::Bytes;
use quorate_planted::planted;
use smallvec::SmallVec;

use crate::{
    address::{FlushId, PageId, TreeId},
    codec::{DecodeError, Decoder, Encoder, FORMAT, require},
    edits::Edits,
    page::{CHILD_BYTES, Child},
    sizes::Sizes,
};

/// The typical encoded size of a root without edits.
const FIXED_BYTES: usize = 2 * CHILD_BYTES;

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Elements by position.
    List = 0,
    /// Fields with values.
    Hash = 1,
    /// Distinct members.
    Set = 2,
    /// Distinct members with scores.
    SortedSet = 3,
    /// Entries with ascending ids, and consumer groups.
    Stream = 4,
}

/// Open edits, over sealed edits, over at most one page.
#[derive(Clone, Debug)]
pub struct Root {
    kind: Kind,
    /// State of the collection besides its elements, which flushes leave alone.
    pub(crate) header: SmallVec<u8, 16>,
    tree: Option<TreeId>,
    flush: Option<FlushId>,
    pub(crate) top: Option<Child>,
    /// Empty unless a flush is open.
    pub(crate) sealed: Edits,
    pub(crate) open: Edits,
}

/// The result of a flush: a top page with the same elements as the sealed edits over the old one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    pub(crate) tree: TreeId,
    pub(crate) flush: FlushId,
    pub(crate) top: Option<Child>,
}

impl Root {
    pub(crate) fn new(kind: Kind) -> Self {
        let (header, sealed, open) = Default::default();
        Self { kind, header, tree: None, flush: None, top: None, sealed, open }
    }

    /// The type of the collection.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// The state of the collection besides its elements.
    #[must_use]
    pub fn header(&self) -> &[u8] {
        &self.header
    }

    /// The id of the tree, from the first seal on.
    #[must_use]
    pub const fn tree(&self) -> Option<TreeId> {
        self.tree
    }

    /// The only flush that can still be published.
    #[must_use]
    pub const fn open_flush(&self) -> Option<FlushId> {
        self.flush
    }

    /// The top page. Roots with the same one reach the same pages.
    #[must_use]
    pub fn top(&self) -> Option<PageId> {
        self.top.as_ref().map(|top| top.id)
    }

    /// The number of elements of the sequence. An item of a sorted set has two.
    #[must_use]
    pub fn sequence_len(&self) -> usize {
        self.open.extent().count
    }

    /// The encoded size of all pages that the root reaches.
    #[must_use]
    pub fn tree_bytes(&self) -> u64 {
        self.top.as_ref().map_or(0, |top| top.summary.tree_bytes)
    }

    /// The approximate encoded size of the root.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let edit_bytes = usize::try_from(self.sealed.size_bytes() + self.open.size_bytes());
        FIXED_BYTES + self.header.len() + edit_bytes.expect("the edits are in memory")
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.sealed.memory_bytes() + self.open.memory_bytes()
    }

    /// Whether the open edits are large, or remove much. Another flush may [still be open](Self::open_flush).
    #[must_use]
    pub const fn needs_flush(&self, sizes: Sizes) -> bool {
        // A short queue loses half of its elements all the time.
        let frees_much =
            self.open.removes_much(sizes) && self.open.removed_bytes() >= sizes.open_bytes;
        frees_much || self.open.size_bytes() >= sizes.open_bytes
    }

    /// Whether a flush would change anything.
    #[must_use]
    pub fn has_edits(&self) -> bool {
        self.flush.is_some() || !self.open.is_empty()
    }

    /// Merges the open edits into the sealed ones, and opens a flush in place of any earlier one. Only the first seal uses
    /// `new_tree`.
    pub fn seal(&mut self, new_tree: TreeId, flush: FlushId) {
        let extent = self.open.extent();
        let open = std::mem::replace(&mut self.open, Edits::over(extent));
        if self.sealed.is_empty() {
            self.sealed = open
        } else {
            self.sealed.apply(&open)
        }
        self.tree = self.tree.or(Some(new_tree));
        self.flush = Some(flush);
    }

    /// Replaces the sealed edits with the pages of their flush. The base of the open edits keeps its elements, so they stay valid.
    ///
    /// Returns `false`, and changes nothing, if that flush is not the open one.
    #[must_use]
    pub fn publish(&mut self, Publication { tree, flush, top }: &Publication) -> bool {
        let extent = Child::total(top.as_slice());
        let mut has_seal = self.flush == Some(*flush);
        planted!(PublishIgnoresSeal, has_seal = self.flush.is_some());
        let matches = self.tree == Some(*tree) && has_seal && extent == self.open.base();
        if matches {
            self.top = top.clone();
            self.sealed = Edits::over(extent);
            self.flush = None;
        }
        matches
    }

    /// Whether the value of a collection has the format of a root. This reads only its first byte.
    #[must_use]
    pub fn is_root(value: &[u8]) -> bool {
        value.first() == Some(&FORMAT)
    }

    /// The bytes to store.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_with(&self.header)
    }

    pub(crate) fn encode_with(&self, header: &[u8]) -> Bytes {
        let mut out = Encoder::with_capacity(self.size_bytes() + header.len());
        out.raw(&[self.kind as u8]);
        out.string(header);
        out.option(self.tree, |tree, out| out.id(tree.0));
        out.option(self.flush, |flush, out| out.id(flush.0));
        out.option(self.top.as_ref(), Child::encode);
        self.sealed.encode(&mut out);
        self.open.encode(&mut out);
        out.finish()
    }

    /// Decodes a root, which keeps `encoded` in memory.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid root.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        Decoder::whole(&encoded, |input| {
            let kind = Kind::decode(input)?;
            let header = SmallVec::from(&input.string()?[..]);
            let tree = input.option(Decoder::id)?.map(TreeId);
            let flush = input.option(Decoder::id)?.map(FlushId);
            let top = input.option(Child::decode)?;
            let sealed = Edits::decode(input, Child::total(top.as_slice()))?;
            let open = Edits::decode(input, sealed.extent())?;
            require(tree.is_some() || (flush.is_none() && top.is_none()), "the tree has no id")?;
            require(flush.is_some() || sealed.is_empty(), "sealed edits have no flush")?;
            Ok(Self { kind, header, tree, flush, top, sealed, open })
        })
    }
}

impl Kind {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let byte = input.byte()?;
        let all = [Self::List, Self::Hash, Self::Set, Self::SortedSet, Self::Stream];
        all.into_iter().find(|kind| *kind as u8 == byte).ok_or(DecodeError("the type is unknown"))
    }
}

impl Publication {
    /// Whether a root has exactly these pages, and no longer the seal of their flush.
    #[must_use]
    pub fn is_in(&self, root: &Root) -> bool {
        root.tree == Some(self.tree) && root.top == self.top && root.flush != Some(self.flush)
    }

    /// The bytes to send to the node that publishes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(FIXED_BYTES);
        out.id(self.tree.0);
        out.id(self.flush.0);
        out.option(self.top.as_ref(), Child::encode);
        out.finish()
    }

    /// Decodes a publication.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid publication.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        Decoder::whole(&encoded, |input| {
            let tree = TreeId(input.id()?);
            let flush = FlushId(input.id()?);
            Ok(Self { tree, flush, top: input.option(Child::decode)? })
        })
    }
}
