//! One key and its pages, driven as a node does it.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    marker::PhantomData,
    sync::Arc,
};

use bytes::Bytes;
use quorate_tree::*;

pub(crate) const TREE: TreeId = TreeId(7);

pub(crate) type Pages = BTreeMap<PageAddress, Arc<Page>>;

#[derive(Clone)]
pub(crate) struct Store<C> {
    pub(crate) root: Bytes,
    pub(crate) pages: Arc<Pages>,
    pub(crate) max_run_bytes: usize,
    pub(crate) costs: Costs,
    sizes: Sizes,
    seals: u128,
    collection: PhantomData<C>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Costs {
    pub(crate) runs: usize,
    pub(crate) fetched_pages: usize,
    pub(crate) written_pages: usize,
    /// Of roots and pages.
    pub(crate) written_bytes: usize,
}

impl<C: Collection> Store<C> {
    pub(crate) fn new(collection: &C, sizes: Sizes) -> Self {
        let (pages, costs, seals) = Default::default();
        let root = collection.encode();
        let max_run_bytes = 64 << 20;
        Self { root, pages, max_run_bytes, costs, sizes, seals, collection: PhantomData }
    }

    pub(crate) fn flushed(collection: &C, sizes: Sizes) -> Self {
        let mut store = Self::new(collection, sizes);
        store.flush();
        Self { costs: Costs::default(), ..store }
    }

    pub(crate) fn root(&self) -> Root {
        Root::decode(self.root.clone()).unwrap()
    }

    fn set_root(&mut self, root: Bytes) {
        self.costs.written_bytes += root.len();
        self.root = root;
    }

    /// Starts with an empty cache, and repeats the run until it has its pages.
    pub(crate) fn try_cold<T>(&mut self, command: impl Fn(&mut C) -> T) -> Result<T, RunError> {
        let mut cache = Pages::new();
        loop {
            self.costs.runs += 1;
            let reader = Reader::new(Arc::new(cache), self.max_run_bytes);
            let mut collection = C::open(self.root(), &reader).unwrap();
            let result = command(&mut collection);
            match reader.check() {
                Ok(()) => {
                    self.set_root(collection.encode());
                    return Ok(result);
                }
                Err(RunError::Page(PageError::Missing(missing)))
                    if self.pages.contains_key(&missing[0].address) =>
                {
                    self.costs.fetched_pages += missing.len();
                    cache = self.fetch(&reader.needed());
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The costs of one command with an empty cache.
    pub(crate) fn cost<T>(&mut self, command: impl Fn(&mut C) -> T) -> Costs {
        self.costs = Costs::default();
        self.try_cold(command).unwrap();
        self.costs
    }

    pub(crate) fn warm<T>(&mut self, command: impl FnOnce(&mut C) -> T) -> T {
        let reader = Reader::new(self.pages.clone(), self.max_run_bytes);
        let mut collection = C::open(self.root(), &reader).unwrap();
        let result = command(&mut collection);
        reader.check().unwrap();
        self.set_root(collection.encode());
        result
    }

    pub(crate) fn round(&mut self, commands: impl FnOnce(&mut C)) {
        self.warm(commands);
        if self.root().needs_flush(self.sizes) {
            self.flush();
        }
    }

    pub(crate) fn seal(&mut self) -> Flush {
        let mut root = self.root();
        self.seals += 1;
        root.seal(TREE, FlushId(self.seals));
        self.set_root(root.encode());
        Flush::new(&self.root(), self.sizes).unwrap()
    }

    /// Stores the pages of a flush.
    pub(crate) fn build(&mut self, flush: &mut Flush) -> Publication {
        loop {
            match self.feed(|cache| flush.poll(cache)) {
                FlushAction::Store(address, page) => {
                    self.costs.written_pages += 1;
                    self.costs.written_bytes += page.encoded().len();
                    assert!(Arc::make_mut(&mut self.pages).insert(address, page).is_none());
                }
                FlushAction::Publish(it) => return Publication::decode(it.encode()).unwrap(),
            }
        }
    }

    pub(crate) fn publish(&mut self, publication: &Publication) -> bool {
        let mut root = self.root();
        let is_published = root.publish(publication);
        self.set_root(root.encode());
        is_published
    }

    pub(crate) fn flush(&mut self) {
        let unused = |it: &Self| (it.pages.len() < 1_000).then(|| &it.listed() - &it.reached());
        let before = unused(self);
        let mut flush = self.seal();
        let publication = self.build(&mut flush);
        assert!(self.publish(&publication));
        // The flush names exactly the pages that it has left unused.
        if let Some((before, after)) = before.zip(unused(self)) {
            let mut walk = flush.replaced().unwrap();
            let replaced = iter::from_fn(|| walk.poll(&*self.pages).unwrap()).map(|it| it.id);
            assert_eq!(BTreeSet::from_iter(replaced), &after - &before);
        }
    }

    pub(crate) fn listed(&self) -> BTreeSet<PageId> {
        self.pages.keys().map(|address| address.id).collect()
    }

    pub(crate) fn reached(&self) -> BTreeSet<PageId> {
        let mut walk = Walk::new(&self.root());
        iter::from_fn(|| walk.poll(&*self.pages).unwrap()).map(|address| address.id).collect()
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.pages.values().map(|page| page.encoded().len() as u64).sum()
    }

    pub(crate) fn sweep(&mut self) {
        let mut sweep = Sweep::new(self.listed(), &self.root());
        let garbage = self.feed(|cache| sweep.poll(cache));
        Arc::make_mut(&mut self.pages).retain(|address, _| !garbage.contains(&address.id));
    }

    /// Gives a flush or a sweep only the pages that it has last requested.
    fn feed<T>(&mut self, mut poll: impl FnMut(&Pages) -> Result<T, PageError>) -> T {
        let mut cache = Pages::new();
        loop {
            match poll(&cache) {
                Err(PageError::Missing(missing)) => {
                    self.costs.fetched_pages += missing.len();
                    cache = self.fetch(&missing);
                    assert!(cache.contains_key(&missing[0].address), "a page is lost");
                }
                result => return result.unwrap(),
            }
        }
    }

    fn fetch(&self, needed: &[NeededPage]) -> Pages {
        let fetch = |it: &NeededPage| Some((it.address, self.pages.get(&it.address)?.clone()));
        needed.iter().filter_map(fetch).collect()
    }
}

/// A name of 16 bytes. Names ascend with their numbers.
pub(crate) fn name(number: usize) -> [u8; 16] {
    (number as u128).to_be_bytes()
}

pub(crate) fn list(len: usize) -> List {
    Vec::from_iter((0..len).map(name)).iter().map(|name| &name[..]).collect()
}

/// Each field has 100 bytes with its value.
pub(crate) fn hash(len: usize) -> Hash {
    Vec::from_iter((0..len).map(name)).iter().map(|name| (&name[..], &[0; 84][..])).collect()
}

/// The score of a member is its number.
pub(crate) fn sorted_set(len: usize) -> SortedSet {
    let names = Vec::from_iter((0..len).map(name));
    names.iter().enumerate().map(|(number, name)| (number as f64, &name[..])).collect()
}
