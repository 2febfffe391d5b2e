//! Reads all elements of a root in bounded memory, whatever their type is (`docs/design/archives.md`).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    address::PageAddress,
    layer::{self, Layer, Span},
    page::Page,
    part::Part,
    reader::Reader,
    root::Root,
    source::NeededPage,
};

/// The intended size of the pages of one window.
const WINDOW_BYTES: usize = 4 << 20;

/// Reads a sequence one window of positions at a time. It requests each page after its parent, and omits the elements of those that
/// are lost.
#[derive(Debug)]
pub struct Cursor {
    root: Root,
    position: usize,
    window_len: usize,
    pages: Arc<BTreeMap<PageAddress, Arc<Page>>>,
    lost_pages: BTreeSet<PageAddress>,
    /// The pages of the previous window.
    used: BTreeSet<PageAddress>,
    lost_elements: usize,
    /// The part that is being filled; `None` at the end.
    open: Option<Part>,
    ready: VecDeque<Part>,
}

/// Something that the caller of a [`Cursor`] must do.
#[derive(Debug)]
pub enum CursorAction {
    /// [Provide](Cursor::provide) each of these pages.
    Fetch(Vec<NeededPage>),
    /// Take the next elements.
    Part(Part),
}

impl Cursor {
    /// Starts at the first element.
    #[must_use]
    pub fn new(root: Root) -> Self {
        let bytes = usize::try_from(root.tree_bytes()).unwrap_or(usize::MAX);
        let windows = bytes.saturating_add(root.size_bytes()).div_ceil(WINDOW_BYTES);
        Self {
            position: 0,
            window_len: (root.sequence_len() / windows).max(1),
            pages: Arc::default(),
            lost_pages: BTreeSet::new(),
            used: BTreeSet::new(),
            lost_elements: 0,
            open: Some(Part::new(root.kind(), &root.header)),
            ready: VecDeque::new(),
            root,
        }
    }

    /// The number of elements that were omitted so far, because their pages are lost or damaged.
    #[must_use]
    pub const fn lost_elements(&self) -> usize {
        self.lost_elements
    }

    /// Adds a page that was requested; `None` if it does not exist.
    pub fn provide(&mut self, address: PageAddress, encoded: Option<Bytes>) {
        match encoded.and_then(|it| Page::decode(it).ok()) {
            Some(page) => _ = Arc::make_mut(&mut self.pages).insert(address, page.into()),
            None => _ = self.lost_pages.insert(address),
        }
    }

    /// The next action, or `None` at the end. A root without elements has one empty part.
    pub fn poll(&mut self) -> Option<CursorAction> {
        let len = self.root.sequence_len();
        while self.ready.is_empty() && self.position < len {
            let missing = self.read_window();
            if !missing.is_empty() {
                return Some(CursorAction::Fetch(missing));
            }
        }
        let last = || self.open.take().filter(|it| !it.is_empty() || len == 0);
        self.ready.pop_front().or_else(last).map(CursorAction::Part)
    }

    /// Reads the next window, or shrinks it, or returns the pages that it lacks.
    fn read_window(&mut self) -> Vec<NeededPage> {
        let end = self.position.saturating_add(self.window_len).min(self.root.sequence_len());
        let reader = Reader::new(self.pages.clone(), usize::MAX);
        let mut spans = Vec::new();
        layer::of_root(&self.root, Some(&reader)).read(self.position..end, &mut spans);

        let mut needed = reader.needed();
        let bytes: usize = needed.iter().map(|it| it.bytes).sum();
        if bytes > 2 * WINDOW_BYTES && self.window_len > 1 {
            self.window_len /= 2;
            return Vec::new();
        }
        let used = BTreeSet::from_iter(needed.iter().map(|it| it.address));
        needed.retain(|it| {
            !self.pages.contains_key(&it.address) && !self.lost_pages.contains(&it.address)
        });
        if !needed.is_empty() {
            return needed;
        }

        self.lost_elements += end - self.position - spans.iter().map(Span::len).sum::<usize>();
        let open = self.open.as_mut().expect("elements remain");
        self.ready
            .extend(spans.into_iter().flat_map(Span::elements).filter_map(|it| open.push(it)));
        drop(reader); // otherwise the pages would be copied
        self.forget_passed_pages(used);
        self.position = end;
        if bytes < WINDOW_BYTES / 2 {
            self.window_len = self.window_len.saturating_mul(2);
        }
        Vec::new()
    }

    /// Keeps the pages of this window, because the next one begins with its last path, and those that were fetched before it shrank.
    fn forget_passed_pages(&mut self, used: BTreeSet<PageAddress>) {
        for address in self.used.difference(&used) {
            Arc::make_mut(&mut self.pages).remove(address);
            self.lost_pages.remove(address);
        }
        self.used = used;
    }
}
