//! The cache of checked and indexed pages.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate_tree::{Page, PageAddress, PageSource};

/// A change to a snapshot that a job still holds copies the list of shards, and one shard.
const SHARDS: usize = 128;

/// Recently used pages. A page that was used since its last turn gets another one, as with the clock algorithm.
#[derive(Debug, Default)]
pub(crate) struct PageCache {
    pages: Snapshot,
    /// The next page to evict comes first. It may also have pages that were removed.
    turns: VecDeque<PageAddress>,
    len: usize,
    bytes: usize,
}

/// The pages of the cache at one time. Taking one is cheap, so that a job can use it on another thread.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot(Arc<Vec<Arc<Shard>>>);

type Shard = BTreeMap<PageAddress, Arc<Entry>>;

#[derive(Debug)]
struct Entry {
    page: Arc<Page>,
    /// Only the node sets and reads it, through shards that snapshots may share.
    is_used: AtomicBool,
}

impl PageCache {
    pub(crate) const fn snapshot(&self) -> &Snapshot {
        &self.pages
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a page, and notes its use.
    pub(crate) fn get(&self, address: &PageAddress) -> Option<&Arc<Page>> {
        let entry = self.pages.entry(address)?;
        entry.is_used.store(true, Ordering::Relaxed);
        Some(&entry.page)
    }

    pub(crate) fn insert(&mut self, address: PageAddress, page: Arc<Page>, max_bytes: usize) {
        self.remove(&address);
        self.len += 1;
        self.bytes += page.memory_bytes();
        let entry = Arc::new(Entry { page, is_used: AtomicBool::new(false) });
        self.pages.shard_mut(&address).insert(address, entry);
        self.turns.push_back(address);
        if self.turns.len() > 2 * self.len + SHARDS {
            self.turns.retain(|it| self.pages.entry(it).is_some());
        }
        self.shrink_to(max_bytes);
    }

    pub(crate) fn remove(&mut self, address: &PageAddress) {
        if let Some(bytes) = self.pages.entry(address).map(|it| it.page.memory_bytes()) {
            self.pages.shard_mut(address).remove(address);
            self.len -= 1;
            self.bytes -= bytes;
        }
    }

    pub(crate) fn shrink_to(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes
            && let Some(address) = self.turns.pop_front()
        {
            match self.pages.entry(&address).map(|it| it.is_used.swap(false, Ordering::Relaxed)) {
                Some(true) => self.turns.push_back(address),
                _ => self.remove(&address),
            }
        }
    }
}

impl Snapshot {
    fn index(PageAddress { id, .. }: &PageAddress) -> usize {
        let [.., low] = (id.flush.0 ^ id.flush.0 >> 64).to_be_bytes();
        (usize::from(low) ^ id.number) % SHARDS
    }

    fn entry(&self, address: &PageAddress) -> Option<&Entry> {
        self.0[Self::index(address)].get(address).map(Arc::as_ref)
    }

    fn shard_mut(&mut self, address: &PageAddress) -> &mut Shard {
        Arc::make_mut(&mut Arc::make_mut(&mut self.0)[Self::index(address)])
    }
}

impl Default for Snapshot {
    fn default() -> Self {
        Self(Arc::new((0..SHARDS).map(|_| Arc::default()).collect()))
    }
}

impl PageSource for Snapshot {
    fn page(&self, address: &PageAddress) -> Option<&Page> {
        self.entry(address).map(|it| &*it.page)
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::*;

    use super::*;

    fn page() -> Arc<Page> {
        let mut root = Root::decode(List::from_iter([&b"a"[..]]).encode()).unwrap();
        root.seal(TreeId(1), FlushId(1));
        match Flush::new(&root, Sizes::DEFAULT).unwrap().poll(&BTreeMap::new()) {
            Ok(FlushAction::Store(_, page)) => page,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_unused_page_is_evicted_first_and_stays_in_earlier_snapshots() {
        let at = |number| PageAddress { tree: TreeId(1), id: PageId { flush: FlushId(1), number } };
        let mut cache = PageCache::default();
        let max_bytes = 2 * page().memory_bytes();
        (0..2).for_each(|number| cache.insert(at(number), page(), max_bytes));
        let before = cache.snapshot().clone();
        assert!(cache.get(&at(0)).is_some());
        cache.insert(at(2), page(), max_bytes);
        let held = |pages: &Snapshot| [0, 1, 2].map(|it| pages.page(&at(it)).is_some());
        assert_eq!(
            (held(&before), held(cache.snapshot())),
            ([true, true, false], [true, false, true])
        );
        assert_eq!(cache.bytes(), max_bytes);
    }
}
