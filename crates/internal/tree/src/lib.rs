//! Collections of any size, as a small root over a tree of immutable pages, without I/O (`docs/design/collections.md`).
//!
//! Every collection is one sequence of elements. Each layer of the tree *edits* the sequence below it, its *base*: it adds
//! elements, and leaves gaps.
//!
//! ```text
//! root     open edits        the only layer that commands change
//!          sealed edits      a flush is moving these into new pages
//! pages    edits             the top page, over the concatenation of its children
//!          edits  edits  …   further inner pages
//!          leaf  leaf  …     edits over an empty base
//! ```
//!
//! A *run* of commands reads pages through a `Reader`. If it lacks one, it continues as if those elements were absent, to find
//! further missing pages. The caller then discards the run, fetches the pages, and repeats it.
//!
//! ```
//! use std::{collections::BTreeMap, sync::Arc};
//!
//! use quorate_tree::*;
//!
//! let list = List::from_iter([&b"first"[..], b"second"]);
//! let mut root = Root::decode(list.encode())?;
//!
//! // Move the elements into pages.
//! root.seal(TreeId(7), FlushId(1));
//! let mut flush = Flush::new(&root, Sizes::DEFAULT).expect("the root is sealed");
//! let mut pages = BTreeMap::new();
//! let publication = loop {
//!     match flush.poll(&pages)? {
//!         FlushAction::Store(address, page) => pages.insert(address, page),
//!         FlushAction::Publish(publication) => break publication,
//!     };
//! };
//! assert!(root.publish(&publication));
//!
//! // A run without the pages does not count.
//! let reader = Reader::new(Arc::new(BTreeMap::new()), 64 << 20);
//! assert_eq!(List::open(root.clone(), &reader)?.get(1), None);
//! assert!(matches!(reader.check(), Err(RunError::Page(PageError::Missing(_)))));
//!
//! let reader = Reader::new(Arc::new(pages), 64 << 20);
//! assert_eq!(List::open(root, &reader)?.get(1), Some(&b"second"[..]));
//! reader.check()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | module | job |
//! |---|---|
//! | `collection` | lists, hashes, sets, sorted sets and streams, each as an order of elements |
//! | `sequence` | reading and changing elements by position or by key |
//! | `layer` | the descent from a root through its pages |
//! | `reader`, `source` | the pages that a run has needed; where they come from |
//! | `root`, `page`, `edits` | the stored structures and their encodings |
//! | `flush` | builds new pages from sealed edits |
//! | `walk`, `sweep` | which pages a root reaches; which may be deleted |
//! | `cursor`, `part` | all elements of a root in pieces, for exports and imports |
//!
//! This crate has no stable API.

mod address;
mod codec;
mod collection;
mod cursor;
mod edits;
mod extent;
mod flush;
mod layer;
mod page;
mod part;
mod reader;
mod root;
mod sequence;
mod sizes;
mod source;
mod sweep;
mod walk;
pub use self::{
    address::{FlushId, PageAddress, PageId, TreeId},
    codec::DecodeError,
    collection::{
        Checker, Collection, Fingerprint, Hash, Item, List, MAX_ELEMENT_BYTES,
        MAX_LARGE_ELEMENT_BYTES, Scan, Set, SortedSet,
        stream::{
            Consumer, Entry, Group, MAX_STREAM_NAME_BYTES, Pending, Span, Stream, StreamHeader,
            StreamId, StreamItem,
        },
    },
    cursor::{Cursor, CursorAction},
    edits::Element,
    flush::{Flush, FlushAction},
    page::Page,
    part::Part,
    reader::{Reader, RunError},
    root::{Kind, Publication, Root},
    sequence::End,
    sizes::Sizes,
    source::{NeededPage, PageError, PageSource},
    sweep::Sweep,
    walk::Walk,
};
