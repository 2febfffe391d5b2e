//! Runs that lack pages, or need too many.

use std::{ops::Bound, sync::Arc};

use quorate_tree::*;

use crate::store::{Store, hash, list, name, sorted_set};

#[test]
fn a_run_requests_the_pages_of_all_its_lookups_at_once() {
    let mut store = Store::flushed(&hash(500), Sizes::TINY);
    let one = store.cost(|it| it.insert(&name(0), b""));
    let many = store.cost(|it| (1..200).filter(|n| it.insert(&name(*n), b"")).count());
    assert!(many.runs == one.runs && many.fetched_pages > 200, "{one:?} {many:?}");
}

#[test]
fn searches_and_loops_of_pops_double_their_requests() {
    let mut store = Store::flushed(&list(100_000), Sizes::DEFAULT);
    let near = store.cost(|it| it.remove(&name(9), End::Front, 1));
    assert_eq!(near.fetched_pages, 3);
    let far = store.cost(|it| it.positions_of(b"absent", End::Back, usize::MAX).next());
    assert!(far.runs <= 16 && far.fetched_pages > 130, "{far:?}");
    let pops = store.cost(|it| (0..200).all(|_| it.pop(End::Front, 400).len() == 400));
    assert!(pops.runs <= 16 && pops.fetched_pages > 100, "{pops:?}");
}

#[test]
fn a_loop_that_peeks_before_each_pop_doubles_its_requests_too() {
    let mut store = Store::flushed(&list(100_000), Sizes::DEFAULT);
    let take = |it: &mut List| !it.peek(End::Back, 1).is_empty() && it.pop(End::Back, 1).len() == 1;
    let moves = store.cost(|it| (0..40_000).all(|_| take(it)));
    assert!(moves.runs <= 16 && moves.fetched_pages > 50, "{moves:?}");
}

#[test]
fn a_range_that_is_too_large_fails_before_it_is_fetched() {
    let mut store = Store::flushed(&list(100_000), Sizes::DEFAULT);
    store.max_run_bytes = 1 << 20;
    let error = Err(RunError::TooManyPages { max_bytes: 1 << 20 });
    assert_eq!(store.try_cold(|it| it.iter().count()), error);
    assert_eq!(store.costs.fetched_pages, 0);
    assert_eq!(store.try_cold(|it| it.range(5..90_000).count()), error);
    assert_eq!(store.costs.fetched_pages, 5);
    assert_eq!(store.try_cold(|it| it.range(5..50_005).count()), Ok(50_000));
}

#[test]
fn only_the_pages_that_a_run_really_needs_can_exceed_its_limit() {
    let mut store = Store::flushed(&sorted_set(2_000), Sizes::TINY);
    store.max_run_bytes = 4_000;
    let all = |it: &mut SortedSet| (0..2_000).filter_map(|n| it.score(&name(n))).count();
    assert_eq!(store.try_cold(all), Err(RunError::TooManyPages { max_bytes: 4_000 }));
    assert_eq!(store.try_cold(|it| it.rank(&name(7)).unwrap_or_else(|| all(it))), Ok(7));
    let last = |it: &mut SortedSet| {
        it.range(it.ranks_by_score(Bound::Included(1_997.0), Bound::Unbounded)).count()
    };
    assert_eq!(store.try_cold(last), Ok(3));
}

#[test]
fn a_lost_page_fails_only_the_runs_that_need_it_and_the_rest_can_be_saved() {
    let whole = list(100);
    let mut store = Store::flushed(&whole, Sizes::TINY);
    let (address, page) = Arc::make_mut(&mut store.pages).pop_first().unwrap();
    let lost = PageError::Missing(vec![NeededPage { address, bytes: page.encoded().len() }]);
    assert_eq!(store.try_cold(|it| it.pop(End::Front, 1)), Err(lost.into()));
    assert_eq!(store.try_cold(|it| it.get(50) == whole.get(50)), Ok(true));

    let reader = Reader::new(store.pages.clone(), usize::MAX);
    assert!(List::open(store.root(), &reader).unwrap().iter().eq(whole.range(2..100)));
    assert!(!reader.is_valid());
}

#[test]
fn another_page_of_the_same_shape_is_detected() {
    let mut store = Store::flushed(&list(100), Sizes::TINY);
    let pages = Arc::make_mut(&mut store.pages);
    let (address, _) = pages.pop_first().unwrap();
    pages.insert(address, pages.values().next().unwrap().clone());
    assert_eq!(store.try_cold(|it| it.pop(End::Front, 1)), Err(PageError::Damaged(address).into()));
}

#[test]
fn replaced_elements_do_not_pile_up_in_memory() {
    let mut hash = hash(3);
    (0..=255).for_each(|byte| _ = hash.insert(b"field", &[byte; 10_000]));
    assert!(hash.memory_bytes() < 100_000);
    assert_eq!(hash.get(b"field"), Some(&[255; 10_000][..]));
}
