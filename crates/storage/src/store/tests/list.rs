//! Tests of listing keys by prefix.

use super::*;

fn listed(store: &Store, prefix: &str, after: Option<&str>, limit: usize) -> (Vec<String>, bool) {
    let after = after.map(str::as_bytes);
    let (keys, has_more) = store.list_keys(prefix.as_bytes(), after, limit).unwrap();
    let text = |held: StoredKey| String::from_utf8(held.key.as_bytes().to_vec()).unwrap();
    (keys.into_iter().map(text).collect(), has_more)
}

#[test]
fn keys_are_listed_in_order_and_in_pages() {
    let (_, store) = store();
    (0..60).for_each(|number| put(&store, number, 7 * number + 1));
    let expected = |numbers: &[u64]| -> Vec<String> {
        numbers.iter().map(|number| format!("key{number}")).collect()
    };
    assert_eq!(listed(&store, "key5", None, 3), (expected(&[5, 50, 51]), true));
    assert_eq!(listed(&store, "key5", Some("key57"), 3), (expected(&[58, 59]), false));
    assert_eq!(listed(&store, "key5", Some("key"), 100).0.len(), 11);
    assert_eq!(listed(&store, "", None, 100).0.len(), 60);
    assert_eq!(listed(&store, "other", None, 100), (vec![], false));
}

#[test]
fn a_list_says_what_is_known_of_each_key() {
    let (_, store) = store();
    put(&store, 1, 7); // a tombstone
    let value = Record::live(version(9), vec![0; 900]);
    let expiring = Record { expires_ms: Some(5), ..value.clone() };
    store.apply(0, key(2), expiring).unwrap();
    let mut attributes = quorate_record::Attributes::default();
    attributes.name = Some(version(8));
    store.apply(0, key(3), value.with_attributes(&attributes)).unwrap();
    turn(&store);
    let keys = store.list_keys(b"key", None, 10).unwrap().0;
    let known: Vec<_> = keys.iter().map(|it| (it.version, it.name, it.expiry_ms)).collect();
    let expected = [
        (version(7), None, None),
        (version(9), Some(version(9)), Some(5)),
        (version(9), Some(version(8)), None),
    ];
    assert_eq!(known, expected);
}

#[test]
fn a_damaged_record_is_not_taken_for_none() {
    let (fs, store) = store();
    (0..20).for_each(|number| put(&store, number, 7 * number + 1));
    damage(&fs, &store, 3);
    assert!(store.list_keys(b"other", None, 10).is_err());
}

#[test]
fn a_list_knows_of_changes_since_the_last_page() {
    let (_, store) = store();
    let mut expected = std::collections::BTreeSet::new();
    // Add more names than fit in memory, and more at once than the buffer of new keys holds.
    for numbers in [0..30, 30..33, 33..100, 100..101] {
        for number in numbers {
            put(&store, number, 7 * number + 1);
            expected.insert(format!("key{number}"));
        }
        let mut all = Vec::new();
        let mut after = None::<String>;
        loop {
            let (page, has_more) = listed(&store, "key", after.as_deref(), 7);
            after = page.last().cloned();
            all.extend(page);
            if !has_more {
                break;
            }
        }
        assert!(all.iter().eq(&expected), "{all:?}");
    }
    assert_eq!(listed(&store, "key99", None, 7), (vec!["key99".to_owned()], false));
}

#[test]
fn lists_and_purges_work_with_all_limits_at_zero() {
    let (_, store) = store();
    StoreCapacity::ALL.iter().for_each(|&capacity| store.capacities().set(capacity, 0));
    for count in [10, 20] {
        (count - 10..count).for_each(|number| put(&store, number, 7 * number + 1));
        assert_eq!(listed(&store, "key", None, 100).0.len() as u64, count);
    }
    store.apply(0, key(3), Record::tombstone(version(1_000))).unwrap();
    store.keep_notes(0, Timestamp::from_bits(2_000), b"").unwrap();
    turn(&store);
    let batch = store.capacities().get(StoreCapacity::PurgeBatch);
    let (purged, next) = store.purge(None, batch, 0);
    assert_eq!((purged, store.purge(next, batch, 0)), (1, (0, None)));
    assert_eq!(listed(&store, "key", None, 100).0.len(), 19);
    for capacity in LIST_LIMITS.map(|(capacity, _)| capacity) {
        assert!(store.capacities().times_full(capacity) > 0, "{capacity:?}");
    }
    assert_eq!(store.capacities().times_full(StoreCapacity::PurgeBatch), 1);
}

#[test]
fn names_of_keys_that_were_purged_are_passed_over_once() {
    let (_, store) = store();
    let all = 0..40;
    all.clone().for_each(|number| put(&store, number, 7 * number + 1));
    assert_eq!(listed(&store, "key", None, 100).0.len(), 40);
    for number in all.filter(|number| number % 4 > 0) {
        store.apply(0, key(number), Record::tombstone(version(1_000))).unwrap();
    }
    store.keep_notes(0, Timestamp::from_bits(2_000), b"").unwrap();
    turn(&store);
    assert_eq!(store.drop_tombstones(None, 100), (30, None));
    assert_eq!(listed(&store, "key", None, 100).0.len(), 10);
    let mut names = store.core.names.lock().unwrap();
    let mut kept = names.as_mut().unwrap().from(b"").unwrap();
    let mut count = 0;
    while kept.next().unwrap().is_some() {
        count += 1;
    }
    assert_eq!(count, 10);
}

#[test]
fn names_are_collected_ahead_while_keys_are_added_and_the_first_list_reads_only_its_own() {
    let (fs, store) = store();
    (0..100).for_each(|number| put(&store, number, 7 * number + 1));
    store.expect_lists();
    let mut count = 100;
    while store.core.tend_names(count % 9 == 0) {
        put(&store, count, 7 * count + 1);
        count += 1;
    }
    damage(&fs, &store, 3); // a scan would fail on it
    assert_eq!(listed(&store, "key1", None, 1_000).0.len(), 111);
    assert_eq!(listed(&store, "key2", None, 1_000).0.len(), 111);
}

/// A store with enough keys that its first list reads the log in order.
fn large_store() -> (FaultFs, Store) {
    let (fs, store) = store();
    store.capacities().set(StoreCapacity::ListMemoryBytes, 2_000);
    (0..1_200).for_each(|number| put(&store, number, 7 * number + 1));
    (fs, store)
}

#[test]
fn a_scan_of_the_log_finds_keys_that_compaction_moves_and_omits_purged_ones() {
    let (_, store) = large_store();
    store.apply(0, key(1_199), Record::tombstone(version(10_000))).unwrap();
    store.keep_notes(0, Timestamp::from_bits(10_001), b"").unwrap();
    turn(&store);
    assert_eq!(store.drop_tombstones(None, 100), (1, None));
    store.expect_lists();
    assert!((0..20).all(|_| store.core.tend_names(false)));
    assert!(matches!(store.core.names.lock().unwrap().as_ref().unwrap().scan, names::Scan::Log(_)));
    (0..1_199).filter(|it| it % 4 > 0).for_each(|number| put(&store, number, 7 * number + 20_000));
    compact(&store);
    assert!(store.stats().compacted_segments > 20);
    let expected: BTreeSet<_> = (0..1_199).map(|number| format!("key{number}")).collect();
    assert!(listed(&store, "", None, 2_000).0.iter().eq(&expected));
}

#[test]
fn a_scan_of_the_log_fails_only_if_a_live_record_is_damaged() {
    let (fs, store) = large_store();
    damage(&fs, &store, 3);
    assert!(store.list_keys(b"other", None, 10).is_err());
    put(&store, 3, 20_000);
    assert_eq!(listed(&store, "", None, 2_000).0.len(), 1_200);
}
