//! Tests of the cost of operations, measured in index entries visited, which is deterministic, unlike time.

use super::*;
use crate::store::index::VISITED;

/// More than the size of a leaf: enough visits to find and remove one entry.
const FEW: u64 = 300;

/// Returns the number of index entries that `work` visits.
fn visited(work: impl FnOnce()) -> u64 {
    let before = VISITED.get();
    work();
    VISITED.get() - before
}

/// Creates a store with this many live records, starting at key 1.
fn filled(records: u64) -> (FaultFs, Store) {
    let fs = FaultFs::new();
    let log = LogOptions { drive: Drive::Manual, ..LogOptions::default() };
    let options = StoreOptions { log, ..options() };
    let (store, _) =
        Store::open(Arc::new(fs.clone()), DIR.as_ref(), &options, Box::new(|| {})).unwrap();
    for number in 1..=records {
        store.apply(0, key(number), Record::live(version(number), "value")).unwrap();
        if number % 1000 == 0 {
            turn(&store);
        }
    }
    turn(&store);
    completions(&store);
    (fs, store)
}

fn delete(store: &Store, number: u64, timestamp: u64) {
    store.apply(0, key(number), Record::tombstone(version(timestamp))).unwrap();
    turn(store);
}

fn keep_horizon(store: &Store, horizon: u64) {
    store.keep_notes(0, Timestamp::from_bits(horizon), b"").unwrap();
    turn(store);
}

#[test]
fn a_purge_looks_at_what_it_drops_and_not_at_all_keys() {
    const RECORDS: u64 = 30_000;
    let (_fs, store) = filled(RECORDS);
    let deleted = |at: u64| 1 + at * 499;
    (0..40).for_each(|at| delete(&store, deleted(at), 100_000 + at));
    assert_eq!(visited(|| assert_eq!(store.tombstones(), 40)), 0);

    keep_horizon(&store, 100_010);
    let cost = visited(|| assert_eq!(store.drop_tombstones(None, 100), (10, None)));
    assert!(cost <= 10 * FEW, "{cost} entries for 10 tombstones");

    // The remaining tombstones are newer than the horizon, so there is nothing to purge.
    let cost = visited(|| assert_eq!(store.drop_tombstones(None, 100), (0, None)));
    assert_eq!(cost, 0);

    // Rewriting a deleted key removes its tombstone, and costs at most one more scan of its leaf.
    (10..20).for_each(|at| put(&store, deleted(at), 200_001));
    keep_horizon(&store, 100_020);
    let cost = visited(|| assert_eq!(store.drop_tombstones(None, 100), (0, None)));
    assert!(cost <= 10 * FEW, "{cost} entries for 10 keys that were written again");
    assert_eq!(visited(|| assert_eq!(store.drop_tombstones(None, 100), (0, None))), 0);

    assert_eq!((store.tombstones(), store.stats().keys), (20, RECORDS - 10));
}

#[test]
fn damaged_records_are_listed_without_a_look_at_the_others() {
    let (fs, store) = filled(3_000);
    damage(&fs, &store, 1_234);
    assert!(store.get(&key(1_234)).is_err());
    let tokens = [store.token(&key(1_234))];
    assert_eq!(visited(|| assert_eq!(store.damaged_tokens(None, 10), tokens)), 0);
}

#[test]
fn expired_values_are_found_without_a_look_at_the_others() {
    const EXPIRING: u64 = 40;
    let (_fs, store) = filled(30_000);
    for number in 0..EXPIRING {
        let record = Record::live(version(1), "value");
        let record = Record { expires_ms: Some(2 + number), ..record };
        store.apply(0, key(100_000 + number), record).unwrap();
    }
    turn(&store);
    keep_horizon(&store, 11 << 16);
    let cost = visited(|| assert_eq!(store.drop_tombstones(None, 100), (10, None)));
    assert!(cost <= 10 * FEW, "{cost} entries for 10 values");
    let cost = visited(|| assert_eq!(store.drop_tombstones(None, 100), (0, None)));
    assert_eq!(cost, 0);
}
