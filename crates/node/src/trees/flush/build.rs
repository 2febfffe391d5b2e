//! A flush from its seal to its end.

use std::{collections::BTreeMap, sync::Arc};

use quorate_planted::planted;
use quorate_record::{Key, Timestamp, Version};
use quorate_tree::{
    Flush, FlushAction, FlushId, Page, PageAddress, PageError, PageId, Publication, Root, TreeId,
};

use crate::{
    api::{
        roots::sole_root,
        step::{Step, StepResult},
        tree_keys::{Home, TreeKey},
    },
    context::{Context, pages::PageFault, trees::Job},
    trees::{
        deletion::Garbage,
        io::{Completion, Io, value_of},
    },
};

/// A flush builds further pages only while fewer than this many are being written, with less than this size.
const OPEN_WRITES: usize = 64;
const OPEN_BYTES: usize = 1 << 20;
/// The number of pages after which a flush syncs them, which bounds that request.
const UNSYNCED_PAGES: usize = 2_048;

#[derive(Debug)]
pub(super) struct Build {
    /// The id of its job and of its load.
    job: u64,
    key: Key,
    pub(super) tree: TreeId,
    pub(super) id: FlushId,
    flush: Flush,
    /// The top page of the root that it has sealed.
    pub(super) top: Option<PageId>,
    /// Whether a page below that is gone. Another flush may have replaced it.
    pub(super) lacks_page: bool,
    era: u32,
    /// Whether no other key has a root of this tree; `None` until the home has been read. Only a restore leaves two.
    is_only_root: Option<bool>,
    /// Whether it waits for a request other than the write of a page.
    is_waiting: bool,
    /// Whether it must create the home before its first page, because a sweep must find the home of every page.
    needs_home: bool,
    /// The size of each page that is being written.
    open_writes: BTreeMap<Key, usize>,
    unsynced: Vec<(Key, Version)>,
    /// Whether replicas may acknowledge writes before they sync them.
    is_sync_relaxed: bool,
    greatest: Timestamp,
    pub(super) pages_written: usize,
    publication: Option<Publication>,
    is_published: bool,
}

/// How a flush has ended.
pub(super) enum Ending {
    /// With the pages that it has replaced, unless only a survey can tell that they are unused.
    Published(Option<Garbage>),
    /// The root has this open flush, or is gone or has none.
    Unpublished(Option<FlushId>),
}

impl Build {
    /// Returns `None` if the root has no open flush.
    pub(super) fn new(job: u64, key: Key, root: &Root, cx: &Context<'_>) -> Option<Box<Self>> {
        let (tree, id) = root.tree().zip(root.open_flush())?;
        Some(Box::new(Self {
            job,
            key,
            tree,
            id,
            flush: Flush::new(root, cx.requests.trees.sizes)?,
            top: root.top(),
            lacks_page: false,
            era: cx.pages.era,
            is_only_root: (Home::absent(tree).era == cx.pages.era).then_some(true),
            is_waiting: false,
            needs_home: root.top().is_none(),
            open_writes: BTreeMap::new(),
            unsynced: Vec::new(),
            is_sync_relaxed: true,
            greatest: Timestamp::ZERO,
            pages_written: 0,
            publication: None,
            is_published: false,
        }))
    }

    /// Returns an ending once the flush is over.
    pub(super) fn complete(
        &mut self,
        completion: Completion,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) -> Option<Ending> {
        match completion {
            _ if self.is_published => return self.confirm(completion, io, cx),
            Completion::Read(_, home) => {
                let home = Home::of(self.tree, value_of(home).map(|it| it.1).as_deref());
                self.is_only_root = Some(home.era == self.era && home.keys.iter().eq([&self.key]));
                planted!(FlushIgnoresOtherRoots, self.is_only_root = Some(true));
                self.is_waiting = false;
            }
            Completion::Written(key, version) | Completion::Kept(key, Some(version)) => {
                self.is_waiting &= self.open_writes.remove(&key).is_some();
                self.greatest = self.greatest.max(version.timestamp);
                self.unsynced.push((key, version));
            }
            Completion::Loaded => self.is_waiting = false,
            Completion::Synced { was_needed } => {
                (self.is_waiting, self.is_sync_relaxed) = (false, was_needed)
            }
            Completion::Applied(StepResult::Published(_)) if !self.is_sync_relaxed => {
                return Some(self.published(true, cx));
            }
            Completion::Applied(StepResult::Published(version)) => {
                self.is_published = true;
                io.sync(Job::Flush(self.job), vec![(self.key.clone(), version)], cx);
                return None;
            }
            _ => return Some(Ending::Unpublished(Some(self.id))),
        }
        self.resume(io, cx)
    }

    /// Makes sure that the publication is durable. A power failure may have undone it before the sync, which has then found a later
    /// record that still has the old pages.
    fn confirm(
        &mut self,
        completion: Completion,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) -> Option<Ending> {
        let is_durable = match completion {
            Completion::Synced { was_needed: true } => {
                planted!(FlushIgnoresPowerFailure, return Some(self.published(true, cx)));
                io.read(Job::Flush(self.job), self.key.clone(), cx);
                return None;
            }
            Completion::Synced { was_needed: false } => true,
            Completion::Read(_, Some(record)) => sole_root(&record)
                .zip(self.publication.as_ref())
                .is_some_and(|(root, it)| it.is_in(&root)),
            _ => false,
        };
        Some(self.published(is_durable, cx))
    }

    fn published(&self, is_durable: bool, cx: &mut Context<'_>) -> Ending {
        let is_unused = is_durable && self.is_only_root == Some(true) && self.era == cx.pages.era;
        let replaced = self.flush.replaced().filter(|_| is_unused);
        Ending::Published(replaced.map(|it| Garbage::replaced(self.tree, it, cx)))
    }

    /// Starts the next requests. Returns an ending if the flush cannot continue.
    pub(super) fn resume(&mut self, io: &mut Io, cx: &mut Context<'_>) -> Option<Ending> {
        let job = Job::Flush(self.job);
        while !self.is_waiting {
            planted!(PagesNotSynced, self.unsynced.retain(|_| self.pages_written == 0));
            planted!(
                PublishedBeforePages,
                self.open_writes.retain(|_, _| self.publication.is_none())
            );
            // A page that outlasts its home would look unused.
            let must_sync = self.pages_written == 0
                || self.publication.is_some()
                || self.unsynced.len() >= UNSYNCED_PAGES;
            let is_busy = self.open_writes.len() >= OPEN_WRITES
                || self.open_writes.values().sum::<usize>() >= OPEN_BYTES;
            if is_busy || (must_sync && !self.open_writes.is_empty()) {
                break;
            }
            self.is_waiting = true;
            if std::mem::take(&mut self.needs_home) {
                let home = Home { keys: vec![self.key.clone()], ..Home::absent(self.tree) };
                // A rename may have written the home already.
                io.replace(job, (TreeKey::Home(self.tree).key(), None), Some(home.encode()), cx);
            } else if self.is_only_root.is_none() {
                io.read(job, TreeKey::Home(self.tree).key(), cx);
            } else if must_sync && !self.unsynced.is_empty() {
                io.sync(job, std::mem::take(&mut self.unsynced), cx);
            } else if let Some(publication) = self.publication.clone() {
                io.release(self.job, cx);
                io.step(
                    job,
                    self.key.clone(),
                    Step::Publish { publication, above: self.greatest },
                    cx,
                );
            } else {
                self.is_waiting = false;
                match self.build_page(io, cx) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(fault) => {
                        self.lacks_page = fault == PageFault::Lost;
                        return Some(Ending::Unpublished(Some(self.id)));
                    }
                }
            }
        }
        None
    }

    /// Returns whether the flush can continue without waiting.
    fn build_page(&mut self, io: &mut Io, cx: &mut Context<'_>) -> Result<bool, PageFault> {
        let pages = cx.page_access(self.job);
        let action = self.flush.poll(&pages);
        action.as_ref().err().map(|error| pages.judge(error)).transpose()?;
        drop(pages); // otherwise the cache would be copied when it changes
        match action {
            Ok(FlushAction::Store(address, page)) => self.store(address, page, io, cx),
            Ok(FlushAction::Publish(publication)) => self.publication = Some(publication),
            Err(PageError::Missing(needed)) => {
                // It may need one of its own pages again, which is in no store yet.
                let is_unwritten =
                    |it: &PageAddress| self.open_writes.contains_key(&TreeKey::Page(*it).key());
                if !needed.iter().any(|it| is_unwritten(&it.address)) {
                    self.is_waiting = true;
                    io.load(Job::Flush(self.job), self.job, needed, cx);
                }
                return Ok(false);
            }
            Err(_) => unreachable!("it was judged"),
        }
        Ok(true)
    }

    fn store(&mut self, address: PageAddress, page: Arc<Page>, io: &mut Io, cx: &mut Context<'_>) {
        let key = TreeKey::Page(address).key();
        let value = page.encoded().clone();
        cx.pages.counters.pages_written += 1;
        self.pages_written += 1;
        self.open_writes.insert(key.clone(), value.len());
        io.write(Job::Flush(self.job), key, Some(value), cx);
        cx.cache_page(address, page);
    }
}
