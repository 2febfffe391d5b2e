//! Deletes the pages that no current or future root reaches. Nothing else deletes a page.
//!
//! Whatever is dropped here, for lack of room or after a failure, is found again by a [survey](super::survey).

use std::collections::{BTreeMap, btree_map::Entry};

use quorate_planted::planted;
use quorate_tree::{PageAddress, PageError, PageId, TreeId, Walk};

use super::io::{Completion, Io, value_of};
use crate::{
    Capacity,
    api::tree_keys::TreeKey,
    context::{Context, ids::IdMap, trees::Job},
};

/// The number of deletes that one tree has open.
const OPEN_DELETES: usize = 64;
/// An unfinished walk counts as this many pages toward the limit of the queue.
const WALK_PAGES: usize = 256;

/// Unused pages of one tree. No power failure can bring back a root that reaches them.
#[derive(Debug)]
pub(super) struct Garbage {
    tree: TreeId,
    pages: Vec<PageId>,
    /// These have further pages.
    walks: Vec<Walk>,
    /// The era in which the pages were found unused. A forced recovery can bring back a root that reaches them.
    era: u32,
}

/// By tree and era.
type Trees = BTreeMap<(TreeId, u32), Garbage>;

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// Readers of earlier roots may still need these pages. They move on at each [`Job::Ripening`].
    new: Trees,
    waiting: Trees,
    ready: Trees,
    /// The total [size](Garbage::len) of those.
    len: usize,
    has_timer: bool,
    running: IdMap<Deletion>,
}

#[derive(Debug)]
struct Deletion {
    garbage: Garbage,
    open_deletes: usize,
    is_loading: bool,
    has_failed: bool,
}

impl Garbage {
    pub(super) fn new(
        tree: TreeId,
        pages: impl IntoIterator<Item = PageId>,
        walk: Option<Walk>,
        cx: &Context<'_>,
    ) -> Self {
        let pages = Vec::from_iter(pages);
        let walks = Vec::from_iter(walk);
        Self { tree, pages, walks, era: cx.pages.era }
    }

    /// The pages that a flush has replaced. It has just read most of them, so they are listed now, and leave the cache.
    pub(super) fn replaced(tree: TreeId, mut walk: Walk, cx: &mut Context<'_>) -> Self {
        let mut pages = Vec::new();
        let is_complete = loop {
            match walk.poll(cx.pages.cache.snapshot()) {
                Ok(Some(page)) => pages.push(page.id),
                end => break end.is_ok(),
            }
        };
        pages.iter().for_each(|&id| cx.pages.cache.remove(&PageAddress { tree, id }));
        Self::new(tree, pages, (!is_complete).then_some(walk), cx)
    }

    const fn len(&self) -> usize {
        self.pages.len() + WALK_PAGES * self.walks.len()
    }

    fn join(self, all: &mut Trees) {
        match all.entry((self.tree, self.era)) {
            Entry::Vacant(entry) => _ = entry.insert(self),
            Entry::Occupied(mut joined) => {
                joined.get_mut().pages.extend(self.pages);
                joined.get_mut().walks.extend(self.walks);
            }
        }
    }
}

impl Deletions {
    /// Whether surveys and reviews may look for more.
    pub(super) fn has_room(&self, cx: &Context<'_>) -> bool {
        self.len <= cx.limits.unused_pages / 2
    }

    pub(super) fn add(&mut self, garbage: Garbage, cx: &mut Context<'_>) {
        if garbage.len() > 0 && !cx.is_full(Capacity::UnusedPages, self.len) {
            self.len += garbage.len();
            garbage.join(&mut self.new);
            self.set_timer(cx);
        }
    }

    pub(super) fn ripen(&mut self, cx: &mut Context<'_>) {
        let ripe = std::mem::replace(&mut self.waiting, std::mem::take(&mut self.new));
        ripe.into_values().for_each(|garbage| garbage.join(&mut self.ready));
        self.has_timer = false;
        if !self.waiting.is_empty() {
            self.set_timer(cx);
        }
    }

    fn set_timer(&mut self, cx: &mut Context<'_>) {
        if !std::mem::replace(&mut self.has_timer, true) {
            cx.set_timer(cx.now.instant + cx.requests.trees.sweep_delay, Job::Ripening.timer());
        }
    }

    pub(super) fn start_ready(&mut self, io: &mut Io, cx: &mut Context<'_>) {
        while !self.ready.is_empty() && !cx.is_full(Capacity::RunningSweeps, self.running.len()) {
            let id = cx.fresh_id();
            let ((tree, _), garbage) = self.ready.pop_first().expect("there is one");
            self.len -= garbage.len();
            // An export writes its hold before it reads a root, and these pages were found unused before this read.
            io.read(Job::Deletion(id), TreeKey::Hold(tree).key(), cx);
            let deletion =
                Deletion { garbage, open_deletes: 0, is_loading: false, has_failed: false };
            self.running.insert(id, deletion);
        }
    }

    pub(super) fn complete(
        &mut self,
        id: u64,
        completion: Completion,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) {
        let Some(mut deletion) = self.running.remove(&id) else { return };
        let is_running = match completion {
            _ if deletion.garbage.era != cx.pages.era => false,
            Completion::Read(_, hold) => {
                let mut is_held = value_of(hold).is_some();
                planted!(SweepIgnoresHold, is_held = false);
                deletion.has_failed = is_held;
                !is_held && deletion.resume(id, io, cx)
            }
            Completion::Loaded => {
                deletion.is_loading = false;
                deletion.resume(id, io, cx)
            }
            Completion::Written(..) => {
                cx.pages.counters.pages_deleted += 1;
                deletion.open_deletes -= 1;
                deletion.resume(id, io, cx)
            }
            _ => {
                deletion.has_failed = true;
                false
            }
        };
        if is_running {
            self.running.insert(id, deletion);
            return;
        }
        io.release(id, cx);
        if deletion.has_failed && cx.epoch.is_member {
            self.add(deletion.garbage, cx);
        }
    }
}

impl Deletion {
    /// Starts further deletes. Returns whether it waits for anything.
    fn resume(&mut self, id: u64, io: &mut Io, cx: &mut Context<'_>) -> bool {
        while self.open_deletes < OPEN_DELETES
            && let Some(page) = self.next_page(id, io, cx)
        {
            let address = PageAddress { tree: self.garbage.tree, id: page };
            cx.pages.cache.remove(&address);
            io.write(Job::Deletion(id), TreeKey::Page(address).key(), None, cx);
            self.open_deletes += 1;
        }
        self.open_deletes > 0 || self.is_loading
    }

    fn next_page(&mut self, id: u64, io: &mut Io, cx: &mut Context<'_>) -> Option<PageId> {
        while self.garbage.pages.is_empty() && !self.is_loading {
            let pages = cx.page_access(id);
            match self.garbage.walks.last_mut()?.poll(&pages) {
                Ok(Some(page)) => return Some(page.id),
                Err(ref error @ PageError::Missing(ref needed)) if pages.judge(error).is_ok() => {
                    self.is_loading = true;
                    io.load(Job::Deletion(id), id, needed.clone(), cx);
                }
                // After an error, another node may be deleting the same pages.
                Ok(None) | Err(_) => _ = self.garbage.walks.pop(),
            }
        }
        self.garbage.pages.pop()
    }
}
