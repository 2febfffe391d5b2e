//! Pages read and bytes written, with default sizes and 16 commands per round. The bytes include every version of the root.

use std::ops::Bound::{Excluded, Included};

use quorate_tree::*;

use crate::store::{Costs, Store, hash, list, name, sorted_set};

const ROUND_LEN: usize = 16;

/// The bytes and pages that a command writes, once as many have filled the inner pages. `command` gets a random number.
fn written<C: Collection>(
    store: &mut Store<C>,
    commands: usize,
    command: impl Fn(&mut C, usize),
) -> (usize, f64) {
    let mut state = 1_u64;
    let mut random = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize
    };
    for _ in ["warm-up", "measurement"] {
        store.costs = Costs::default();
        for _ in 0..commands / ROUND_LEN {
            store.round(|it| (0..ROUND_LEN).for_each(|_| command(it, random())));
        }
        store.sweep();
    }
    (store.costs.written_bytes / commands, store.costs.written_pages as f64 / commands as f64)
}

#[test]
#[ignore = "slow"]
fn a_push_of_500_bytes_writes_less_than_4_kb_at_any_length() {
    for len in [10, 10_000, 1_000_000] {
        let mut store = Store::flushed(&list(len), Sizes::DEFAULT);
        for end in [End::Front, End::Back] {
            let (bytes, pages) = written(&mut store, 1_600, |it, _| it.push(end, &[0; 500]));
            assert!(bytes < 3_500 && pages < 0.15, "{len}: {bytes} bytes, {pages} pages");
        }
        let (bytes, pages) = written(&mut store, 1_600, |it, _| {
            it.push(End::Back, &[0; 500]);
            it.pop(End::Front, 1);
        });
        assert!(bytes < 3_500 && pages < 0.15, "{len}: {bytes} bytes, {pages} pages");
    }
}

#[test]
fn a_push_reads_no_page_a_pop_one_path_and_a_trim_two() {
    let mut store = Store::flushed(&list(1_000_000), Sizes::DEFAULT);
    assert_eq!(store.cost(|it| (it.len(), it.data_bytes())).fetched_pages, 0);
    assert_eq!(store.cost(|it| it.push(End::Back, b"new")).fetched_pages, 0);
    assert_eq!(store.cost(|it| it.pop(End::Back, 1)).fetched_pages, 0);
    assert_eq!(store.cost(|it| it.pop(End::Front, 1)).fetched_pages, 4);
    let trim = store.cost(|it| it.trim(250_001..650_001));
    assert!(trim.fetched_pages == 7 && trim.written_bytes < 100, "{trim:?}");
    store.flush();
    assert!(store.costs.written_pages <= 9, "{:?}", store.costs);
    assert!(store.root().tree_bytes() < 400_000 * 19 + (2 << 20));
}

#[test]
#[ignore = "slow"]
fn a_random_field_costs_one_path_and_a_tenth_of_a_page() {
    for (len, path) in [(10_000, 3), (100_000, 4)] {
        let mut store = Store::flushed(&hash(len), Sizes::DEFAULT);
        let (bytes, pages) = written(&mut store, 6_400, |it, random| {
            it.insert(&name(random % len), &[name(random); 6].as_flattened()[..84]);
        });
        assert!(bytes < 2_800 && pages < 0.1, "{len}: {bytes} bytes, {pages} pages");
        assert_eq!(store.cost(|it| it.get(&name(5)).is_some()).fetched_pages, path);
        assert!(store.stored_bytes() < 145 * len as u64);
    }
}

#[test]
#[ignore = "slow"]
fn a_random_score_costs_three_paths_and_a_tenth_of_a_page() {
    for (len, path) in [(10_000, 3), (100_000, 4)] {
        let mut store = Store::flushed(&sorted_set(len), Sizes::DEFAULT);
        let (bytes, pages) = written(&mut store, 6_400, |it, random| {
            it.insert((random / 7_919 % len) as f64, &name(random % len));
        });
        assert!(bytes < 2_000 && pages < 0.1, "{len}: {bytes} bytes, {pages} pages");
        assert!(store.cost(|it| it.rank(&name(5))).fetched_pages < 2 * path);
        assert!(store.cost(|it| it.insert(5e3, &name(5))).fetched_pages < 3 * path);
    }
}

#[test]
#[ignore = "slow"]
fn any_part_of_200_000_short_members_can_be_removed_at_once() {
    let whole = Store::flushed(&sorted_set(200_000), Sizes::DEFAULT);
    // Half of the members is the worst case.
    for (end, max_run_bytes) in [(100_005, 10 << 20), (199_995, 1 << 20)] {
        let mut store = whole.clone();
        store.max_run_bytes = max_run_bytes;
        let min = Included(5.0);
        let max = Excluded(end as f64);
        assert_eq!(store.warm(|it| it.remove_range(it.ranks_by_score(min, max))), end - 5);
        assert!(store.root.len() < 256 << 10, "{}", store.root.len());
        store.flush();
        let ranks = store.warm(|it| [4, 5, end - 1, end].map(|number| it.rank(&name(number))));
        assert_eq!(ranks, [Some(4), None, None, Some(5)]);
    }
}
