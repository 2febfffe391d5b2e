//! The shapes that flushes leave, and the decisions of sweeps.

use quorate_tree::*;

use crate::store::{Pages, Store, TREE, hash, list, name};

#[test]
fn a_tree_gets_small_and_low_again() {
    let mut store = Store::flushed(&hash(10_000), Sizes::DEFAULT);
    for hundred in 0..100 {
        store.round(|it| (1..100).for_each(|n| assert!(it.remove(&name(100 * hundred + n)))));
    }
    store.flush();
    store.sweep();
    assert!(store.pages.len() <= 6 && store.stored_bytes() < 30_000, "{}", store.pages.len());
    assert!(store.cost(|it| it.get(&name(0)).is_some()).fetched_pages <= 2);
}

#[test]
fn a_queue_that_has_become_short_needs_no_flushes() {
    let mut store = Store::flushed(&list(10), Sizes::DEFAULT);
    for number in 0..1_000 {
        store.round(|it| it.push(End::Back, &name(number)));
        store.round(|it| _ = it.pop(End::Front, 1));
    }
    assert_eq!(store.costs.written_pages, 0);
}

#[test]
fn removing_one_large_element_among_small_ones_frees_its_page() {
    let mut elements = list(1_000);
    elements.insert(500, &vec![0; MAX_ELEMENT_BYTES]);
    let mut store = Store::flushed(&elements, Sizes::DEFAULT);
    store.warm(|it| it.set(500, b""));
    assert!(store.root().needs_flush(Sizes::DEFAULT));
    store.flush();
    store.sweep();
    assert!(store.stored_bytes() < 20_000);
}

#[test]
fn long_bounds_make_neither_large_pages_nor_a_high_tree() {
    let member = |number| [&[0; 1_000][..], &name(number)].concat();
    let mut store = Store::new(&SortedSet::default(), Sizes::TINY);
    (0..256).rev().for_each(|number| store.round(|it| _ = it.insert(0.0, &member(number))));
    assert!(store.pages.values().all(|page| page.encoded().len() < 2_500));
    assert!(store.cost(|it| it.at(0).is_some()).fetched_pages <= 10);
}

#[test]
fn a_flush_is_published_only_in_its_own_tree() {
    let mut store = Store::new(&list(10), Sizes::TINY);
    let mut recreated = store.root();
    let mut flush = store.seal();
    let id = store.root().open_flush().unwrap();
    recreated.seal(TreeId(99), FlushId(99));
    recreated.seal(TREE, id);
    assert!(!recreated.publish(&store.build(&mut flush)));
}

#[test]
fn a_sweep_that_restarts_with_a_later_root_reads_no_finished_subtree_again() {
    let mut store = Store::flushed(&list(500), Sizes::TINY);
    store.sweep();
    let listed = store.listed();
    let earlier = store.root();
    let top = PageAddress { tree: TREE, id: earlier.top().unwrap() };
    let mut cache = Pages::from([(top, store.pages[&top].clone())]);
    store.warm(|it| it.trim(0..300));
    store.flush();
    store.sweep();
    let mut sweep = Sweep::new(listed, &earlier);
    let mut restarts = 0;
    let mut reads = Vec::new();
    let unused = loop {
        match sweep.poll(&cache) {
            Ok(unused) => break unused,
            Err(PageError::Missing(needed)) => match store.pages.get(&needed[0].address) {
                Some(page) => {
                    reads.push(needed[0].address);
                    cache = Pages::from([(needed[0].address, page.clone())]);
                }
                None => {
                    restarts += 1;
                    sweep.restart(&store.root());
                }
            },
            Err(error) => panic!("{error}"),
        }
    };
    assert_eq!(restarts, 1);
    assert!(unused.is_disjoint(&store.reached()));
    assert_eq!(reads.len(), std::collections::BTreeSet::from_iter(&reads).len());
}

#[test]
fn a_sweep_reads_only_inner_pages() {
    let mut store = Store::flushed(&list(100_000), Sizes::DEFAULT);
    store.sweep();
    assert_eq!((store.pages.len(), store.costs.fetched_pages), (145, 10));
}
