//! How does the time of a command grow with its collection? Each command decodes the root. A write also encodes it, and pays for
//! its share of the flushes. All pages are in memory, reads find a root without edits, and sweeps are not measured.

use std::{
    collections::BTreeMap,
    hint::black_box,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput};
use quorate_tree::{
    Collection, End, Flush, FlushAction, FlushId, Hash, List, Page, PageAddress, Reader, Root,
    Sizes, SortedSet, Sweep, TreeId,
};

const TREE: TreeId = TreeId(1);
const COMMANDS_PER_SWEEP: u64 = 10_000;

struct Store {
    root: Bytes,
    pages: Arc<BTreeMap<PageAddress, Arc<Page>>>,
    flushes: u128,
}

impl Store {
    fn new(collection: impl Collection) -> Self {
        let mut store = Self { root: collection.encode(), pages: Arc::default(), flushes: 0 };
        store.flush_if_needed();
        store
    }

    fn root(&self) -> Root {
        Root::decode(self.root.clone()).expect("it was encoded here")
    }

    fn run<C: Collection, T>(&self, command: impl FnOnce(&mut C) -> T) -> C {
        let reader = Reader::new(self.pages.clone(), usize::MAX);
        let mut collection = C::open(self.root(), &reader).expect("it has this type");
        black_box(command(&mut collection));
        reader.check().expect("all pages are in memory");
        collection
    }

    fn write<C: Collection, T>(&mut self, command: impl FnOnce(&mut C) -> T) {
        self.root = self.run(command).encode();
        self.flush_if_needed();
    }

    fn flush_if_needed(&mut self) {
        let mut root = self.root();
        if !root.needs_flush(Sizes::DEFAULT) {
            return;
        }
        self.flushes += 1;
        root.seal(TREE, FlushId(self.flushes));
        let mut flush = Flush::new(&root, Sizes::DEFAULT).expect("the root is sealed");
        let pages = Arc::make_mut(&mut self.pages);
        let publication = loop {
            match flush.poll(pages).expect("all pages are in memory") {
                FlushAction::Store(address, page) => pages.insert(address, page),
                FlushAction::Publish(publication) => break publication,
            };
        };
        assert!(root.publish(&publication));
        self.root = root.encode();
    }

    fn sweep(&mut self) {
        let listed = self.pages.keys().map(|address| address.id).collect();
        let mut sweep = Sweep::new(listed, &self.root());
        let garbage = sweep.poll(&*self.pages).expect("all pages are in memory");
        Arc::make_mut(&mut self.pages).retain(|address, _| !garbage.contains(&address.id));
    }
}

fn mixed(bits: u64) -> u64 {
    let bits = (bits ^ (bits >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (bits ^ (bits >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 16
}

fn name(number: u64) -> [u8; 16] {
    u128::from(number).to_be_bytes()
}

fn list(len: u64) -> Store {
    Store::new(List::from_iter((0..len).map(|_| &[0; 100][..])))
}

fn hash(len: u64) -> Store {
    let names = Vec::from_iter((0..len).map(name));
    Store::new(Hash::from_iter(names.iter().map(|name| (&name[..], &[0; 80][..]))))
}

fn sorted_set(len: u64) -> Store {
    let members = Vec::from_iter((0..len).map(|number| (mixed(!number) as f64, name(number))));
    Store::new(SortedSet::from_iter(members.iter().map(|(score, name)| (*score, &name[..]))))
}

/// `command` gets the name of a random element, and a random number.
#[expect(clippy::disallowed_methods, reason = "sweeps are excluded from the time")]
fn measure(
    criterion: &mut Criterion,
    title: &str,
    build: fn(u64) -> Store,
    command: fn(&mut Store, &[u8], u64),
) {
    let mut group = criterion.benchmark_group(title);
    group.throughput(Throughput::Elements(1));
    for len in [10, 10_000, 1_000_000] {
        let mut store = None;
        let mut commands = 0;
        group.bench_function(BenchmarkId::from_parameter(len), |b| {
            let store = store.get_or_insert_with(|| build(len));
            b.iter_custom(|iterations| {
                let start = Instant::now();
                let mut sweeping = Duration::ZERO;
                for _ in 0..iterations {
                    commands += 1;
                    command(store, &name(mixed(commands) % len), mixed(commands));
                    if commands % COMMANDS_PER_SWEEP == 0 {
                        let start = Instant::now();
                        store.sweep();
                        sweeping += start.elapsed();
                    }
                }
                start.elapsed() - sweeping
            });
        });
    }
}

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    measure(&mut criterion, "push and pop", list, |store, _, _| {
        store.write(|list: &mut List| list.push(End::Back, &[0; 100]));
        store.write(|list: &mut List| list.pop(End::Front, 1));
    });
    measure(&mut criterion, "HSET", hash, |store, field, random| {
        store.write(|hash: &mut Hash| hash.insert(field, [name(random); 5].as_flattened()));
    });
    measure(&mut criterion, "HGET", hash, |store, field, _| {
        store.run(|hash: &mut Hash| hash.get(field).map(Bytes::copy_from_slice));
    });
    measure(&mut criterion, "ZADD", sorted_set, |store, member, random| {
        store.write(|set: &mut SortedSet| set.insert(random as f64, member));
    });
    measure(&mut criterion, "ZRANK", sorted_set, |store, member, _| {
        store.run(|set: &mut SortedSet| set.rank(member));
    });
    criterion.final_summary();
}
