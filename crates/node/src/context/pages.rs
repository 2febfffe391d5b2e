//! The pages that this node has in memory, and the *loads* that wait for others (`docs/design/collections.md`).
//!
//! A load belongs to one round, attempt, read, flush or sweep, and has its id. It holds the pages that its user has needed so far, so
//! that each repetition gets further even if they do not fit in the cache.

mod access;
mod cache;

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Instant,
};

use quorate_record::Key;
use quorate_redis::{MAX_COLLECTION_BYTES, Threshold};
use quorate_tree::{NeededPage, Page, PageAddress, PageId, TreeId};

pub(crate) use self::access::{Absence, PageAccess, PageFault, PageUsage, Validity};
use self::{access::Source, cache::PageCache};
use super::{Context, ids::IdMap, memory::Share, routing::Internal};
use crate::{
    Capacity, TreeCounters,
    context::{trees::Event, waiters::Timer},
};

/// A page is reserved at this many times its stored size, which it reaches in memory if its elements are empty. Most take a tenth more
/// than their stored size.
const DECODED_COPIES: usize = 2;
/// The number of pages that one load fetches at a time, so that a large one does not delay the others.
const OPEN_FETCHES: usize = 32;
/// The number of trees with lost pages that are remembered for the status.
const MAX_DAMAGED: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Pages {
    pub(crate) cache: PageCache,
    loads: IdMap<Load>,
    /// The pages that are being fetched, with the loads that wait for each.
    fetching: BTreeMap<PageAddress, Vec<u64>>,
    /// The keys whose flushes a transaction is waiting for, because it would be too large with their elements.
    pub(crate) paging_out: BTreeSet<Key>,
    /// See [`Home::era`](crate::internal::Home::era).
    pub(crate) era: u32,
    /// The trees whose lost pages have failed a request or a flush, newest first.
    pub(crate) damaged: Vec<DamagedTree>,
    pub(crate) counters: TreeCounters,
}

#[derive(Debug)]
pub(crate) struct DamagedTree {
    pub(crate) tree: TreeId,
    pub(crate) failed_at: Instant,
    /// The top page of a root that cannot be flushed.
    broken_top: Option<PageId>,
}

/// The part that continues once its load is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageUser {
    Round,
    Attempt,
    Read,
    /// A flush or a sweep. These are few, and never wait for memory, because requests may be waiting for them.
    Background,
}

#[derive(Debug)]
struct Load {
    user: PageUser,
    /// When it is dropped, because its user may have gone without notice.
    deadline: Option<Instant>,
    held: Arc<BTreeMap<PageAddress, Arc<Page>>>,
    absent: BTreeMap<PageAddress, Absence>,
    /// The pages that it has not asked for yet, last first.
    wanted: Vec<PageAddress>,
    open_fetches: usize,
}

impl Pages {
    pub(crate) fn has_load(&self, id: u64) -> bool {
        self.loads.contains_key(&id)
    }

    fn note_damage(&mut self, tree: TreeId, top: Option<PageId>, now: Instant) {
        let earlier = self.damaged.iter().find(|it| it.tree == tree).and_then(|it| it.broken_top);
        self.damaged.retain(|it| it.tree != tree);
        self.damaged.truncate(MAX_DAMAGED - 1);
        self.damaged.insert(0, DamagedTree { tree, failed_at: now, broken_top: top.or(earlier) });
    }
}

impl Context<'_> {
    /// The size above which a collection may be paged out. `None` if the cluster keeps collections in one record as long as they fit.
    pub(crate) fn page_out_bytes(&self) -> Option<u32> {
        let is_allowed = self.requests.collection_record_bytes < MAX_COLLECTION_BYTES;
        is_allowed.then_some(self.requests.trees.page_out_bytes)
    }

    /// The pages for the next evaluation of the user with this id.
    pub(crate) fn page_access(&self, id: u64) -> PageAccess {
        let load = self.pages.loads.get(&id);
        let (held, absent) =
            load.map(|it| (Arc::clone(&it.held), it.absent.clone())).unwrap_or_default();
        let threshold = Some(Threshold {
            bytes: self.requests.collection_record_bytes,
            elements: self.requests.trees.record_elements,
            whole_scan_bytes: self.requests.trees.whole_scan_bytes,
        });
        PageAccess {
            source: Arc::new(Source { cached: self.pages.cache.snapshot().clone(), held, absent }),
            max_bytes: self
                .limits
                .request_page_bytes
                .min(self.memory.pool_bytes() / (2 * DECODED_COPIES)),
            threshold,
            broken_tops: self.pages.damaged.iter().filter_map(|it| it.broken_top).collect(),
            full_root_bytes: self.requests.trees.full_root_bytes,
            limits: self.transaction_limits(),
        }
    }

    /// Makes the load `id` hold exactly these pages. Its user gets [`Event::Loaded`] once each is in memory or absent.
    pub(crate) fn load_pages(
        &mut self,
        id: u64,
        user: PageUser,
        needed: impl IntoIterator<Item = NeededPage>,
        deadline: Option<Instant>,
    ) {
        let earlier = self.take_load(id);
        let mut held = BTreeMap::new();
        let mut wanted = Vec::new();
        let mut bytes = 0;
        for NeededPage { address, bytes: page_bytes } in needed {
            let known = earlier.as_ref().and_then(|it| it.held.get(&address));
            match self.pages.cache.get(&address).or(known) {
                Some(page) => _ = held.insert(address, Arc::clone(page)),
                None => wanted.push(address),
            }
            bytes += DECODED_COPIES * page_bytes;
        }
        let absent = earlier.map(|it| it.absent).unwrap_or_default();
        wanted.retain(|it| !absent.contains_key(it));
        wanted.reverse();
        let has_memory = match user {
            PageUser::Background => {
                self.memory.set((Share::Pages, id), bytes);
                true
            }
            _ => self.reserve_memory((Share::Pages, id), bytes),
        };
        if !has_memory {
            wanted.extend(std::mem::take(&mut held).into_keys());
        }
        deadline.inspect(|at| self.set_timer(*at, Timer::Load(id)));
        let load = Load { user, deadline, held: Arc::new(held), absent, wanted, open_fetches: 0 };
        self.pages.loads.insert(id, load);
        if has_memory {
            self.continue_load(id);
        }
        self.grant_page_memory();
    }

    /// If an evaluation has failed for a missing page: the missing pages that a flush may have replaced since its roots were read.
    /// The `earlier` ones were already gone before that.
    pub(crate) fn unconfirmed_losses<'a>(
        &self,
        id: u64,
        usage: &PageUsage,
        earlier: impl Iterator<Item = &'a PageAddress>,
    ) -> Vec<PageAddress> {
        if usage.lost.is_none() {
            return Vec::new();
        }
        let earlier = BTreeSet::from_iter(earlier);
        self.page_access(id).deleted().filter(|it| !earlier.contains(it)).collect()
    }

    /// Ends the load of an evaluation that has not missed a page, and notes the pages that it has used.
    pub(crate) fn end_page_usage(&mut self, id: u64, usage: &PageUsage) {
        usage.needed.iter().for_each(|it| _ = self.pages.cache.get(&it.address));
        self.pages.counters.pages_used += usage.needed.len() as u64;
        if usage.has_too_many {
            self.note_full(Capacity::RequestPageBytes);
        }
        self.release_pages(id);
    }

    pub(crate) fn release_pages(&mut self, id: u64) {
        if self.take_load(id).is_some() {
            self.grant_page_memory();
        }
    }

    fn take_load(&mut self, id: u64) -> Option<Load> {
        let load = self.pages.loads.remove(&id)?;
        load.deadline.inspect(|at| self.clear_timer(*at, Timer::Load(id)));
        self.memory.release((Share::Pages, id));
        if load.open_fetches > 0 {
            self.pages.fetching.values_mut().for_each(|loads| loads.retain(|it| *it != id));
        }
        Some(load)
    }

    /// Starts the loads whose memory has become free.
    pub(crate) fn grant_page_memory(&mut self) {
        while let Some((_, id)) = self.memory.poll_granted(&[Share::Pages]) {
            self.continue_load(id);
        }
    }

    fn continue_load(&mut self, id: u64) {
        let Pages { cache, loads, fetching, .. } = &mut *self.pages;
        let load = loads.get_mut(&id).expect("it is open");
        while load.open_fetches < OPEN_FETCHES
            && let Some(address) = load.wanted.pop()
        {
            if let Some(page) = cache.get(&address) {
                Arc::make_mut(&mut load.held).insert(address, Arc::clone(page));
                continue;
            }
            load.open_fetches += 1;
            let waiting = fetching.entry(address);
            if let Entry::Vacant(_) = waiting {
                self.routing.report(Internal::Tree(Event::Fetch(address).into()));
            }
            waiting.or_default().push(id);
        }
        if load.open_fetches == 0 {
            self.routing.report(Internal::Tree(Event::Loaded { id, user: load.user }.into()));
        }
    }

    /// Passes the result of an [`Event::Fetch`] to the loads that wait for it.
    pub(crate) fn page_fetched(&mut self, address: PageAddress, page: Result<Arc<Page>, Absence>) {
        self.pages.counters.pages_fetched += 1;
        if let Ok(page) = &page {
            self.cache_page(address, Arc::clone(page));
        }
        for id in self.pages.fetching.remove(&address).unwrap_or_default() {
            let load = self.pages.loads.get_mut(&id).expect("an ended load does not wait");
            match &page {
                Ok(page) => _ = Arc::make_mut(&mut load.held).insert(address, Arc::clone(page)),
                Err(absence) => _ = load.absent.insert(address, *absence),
            }
            load.open_fetches -= 1;
            self.continue_load(id);
        }
    }

    pub(crate) fn cache_page(&mut self, address: PageAddress, page: Arc<Page>) {
        let max_bytes = self.page_cache_bytes();
        if self.pages.cache.bytes() + page.memory_bytes() > max_bytes {
            self.note_full(Capacity::PageCacheBytes);
        }
        self.pages.cache.insert(address, page, max_bytes);
    }

    /// The capacity of the cache, which it borrows from the ledger.
    pub(crate) fn page_cache_bytes(&self) -> usize {
        self.limits.page_cache_bytes.min(self.memory.spare_bytes() / 4)
    }

    /// Notes the page for which an evaluation has failed, if any. Its root must have been current after the page was found missing.
    pub(crate) fn note_lost_page(&mut self, usage: &PageUsage) {
        if let Some(page) = usage.lost {
            self.pages.note_damage(page.tree, None, self.now.instant);
        }
    }

    /// Notes that a lost page keeps the root with this top page from being flushed.
    pub(crate) fn note_broken_root(&mut self, tree: TreeId, top: PageId) {
        self.pages.note_damage(tree, Some(top), self.now.instant);
    }

    /// Reports an event to the trees, after the current step.
    pub(crate) fn report_to_trees(&mut self, event: Event) {
        self.routing.report(Internal::Tree(event.into()));
    }
}
