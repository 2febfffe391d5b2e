//! Tests of expiring values, and of their removal from the index and the disk.

use super::*;

const fn ms(ms: u64) -> u64 {
    ms << 16
}

/// Returns a record that was written at `at_ms` and expires at `expires_ms`.
fn expiring(at_ms: u64, expires_ms: u64) -> Record {
    let value = format!("until {expires_ms:0100}");
    Record { expires_ms: Some(expires_ms), ..Record::live(version(ms(at_ms)), value) }
}

fn write(store: &Store, number: u64, record: Record) {
    store.apply(0, key(number), record).unwrap();
    turn(store);
    assert_eq!(completions(store), [(0, Some(Applied::Stored))]);
}

fn purge(store: &Store, horizon_ms: u64) -> usize {
    keep(store, ms(horizon_ms), b"");
    store.drop_tombstones(None, 100).0
}

#[test]
fn a_value_is_purged_when_its_version_and_its_expiry_are_below_the_horizon() {
    let (_, store) = store();
    write(&store, 1, expiring(10, 20));
    write(&store, 2, expiring(10, 30));
    // This record's writer had a clock that was ahead.
    write(&store, 3, expiring(40, 20));
    assert!(!store.has_expired(19) && store.has_expired(20));
    assert_eq!(purge(&store, 19), 0);
    assert_eq!(get(&store, 1), Some(expiring(10, 20)), "only readers look at the time");
    assert_eq!(purge(&store, 20), 1);
    assert_eq!((get(&store, 1), get(&store, 2)), (None, Some(expiring(10, 30))));
    assert_eq!(purge(&store, 40), 1);
    assert_eq!(purge(&store, 41), 1);
    assert_eq!((store.stats().keys, store.has_expired(u64::MAX)), (0, false));
}

#[test]
fn expired_values_are_counted_until_they_are_replaced_or_purged() {
    let (_, store) = store();
    let expired = |at_ms| {
        let ExpiredValues { count, earliest_ms } = store.expired(at_ms, 100);
        (count, earliest_ms)
    };
    for number in 1..=3 {
        write(&store, number, expiring(10, 20 + number));
    }
    assert_eq!([expired(20), expired(22)], [(0, None), (2, Some(21))]);
    write(&store, 1, expiring(11, 90));
    assert_eq!(expired(30), (2, Some(22)));
    assert_eq!(store.expired(30, 0).earliest_ms, Some(22), "the limit applies only to the count");
    assert_eq!(purge(&store, 30), 2);
    assert_eq!([expired(30), expired(90)], [(0, None), (1, Some(90))]);
}

#[test]
fn a_horizon_that_is_ahead_of_unix_time_purges_no_value_early_even_after_a_restart() {
    let (fs, store) = store();
    write(&store, 1, expiring(1_000, 20));
    write(&store, 2, expiring(1_000, 30));
    keep(&store, ms(2_000), b"");
    assert_eq!(store.purge(None, 100, 19), (0, None));
    assert_eq!(store.purge(None, 100, 20), (1, None));
    for has_snapshot in [false, true] {
        if has_snapshot {
            store.snapshot().unwrap();
        }
        let (again, _) = open(&fs.crash(Crash::Everything));
        assert_eq!(get(&again, 2), Some(expiring(1_000, 30)));
    }
}

#[test]
fn a_restart_does_not_uncover_the_value_that_a_purged_one_had_replaced() {
    let (fs, store) = store();
    write(&store, 1, Record::live(version(ms(1)), "older"));
    (2..100).for_each(|number| write(&store, number, expiring(10, 1_000)));
    write(&store, 1, expiring(10, 20));
    assert_eq!(purge(&store, 20), 1);
    assert_eq!(get(&open(&fs.crash(Crash::Everything)).0, 1), Some(expiring(10, 20)));
    while purge(&store, 1_000) > 0 {}
    compact(&store);
    assert_eq!(get(&open(&fs.crash(Crash::Everything)).0, 1), None);
}

#[test]
fn a_value_that_was_written_again_stays_as_long_as_the_later_one_says() {
    let (_, store) = store();
    for at_ms in 10..500 {
        write(&store, 1, expiring(at_ms, at_ms + 20));
    }
    assert_eq!(store.core.shards.expiring(), 1, "earlier ones are forgotten");
    write(&store, 2, expiring(10, 20));
    write(&store, 2, Record::live(version(ms(11)), "for ever"));
    assert_eq!(purge(&store, 518), 0);
    assert!(get(&store, 1).is_some() && get(&store, 2).is_some());
    assert_eq!(purge(&store, 519), 1);
    assert!(get(&store, 1).is_none() && get(&store, 2).is_some());
}

#[test]
fn restarts_know_what_expires_by_the_log_and_by_snapshots() {
    let (fs, store) = store();
    (0..20).for_each(|number| write(&store, number, expiring(10, 20 + number)));
    assert_eq!(purge(&store, 24), 5);
    for has_snapshot in [false, true] {
        if has_snapshot {
            store.snapshot().unwrap();
        }
        for crash in [Crash::Nothing, Crash::Everything] {
            let (again, found) = open(&fs.crash(crash));
            assert_eq!(found.snapshot.is_some(), has_snapshot);
            let replayed = if has_snapshot { 0 } else { 5 };
            assert_eq!(again.purge(None, 100, 24).0, replayed, "the log still has them");
            assert_eq!(contents(&again).len(), 15);
            assert_eq!(purge(&again, 29), 5);
            assert_eq!(contents(&again).len(), 10);
        }
    }
}

#[test]
fn what_has_expired_gives_its_room_on_the_disk_back() {
    let (fs, store) = store();
    write(&store, 1_000, Record::live(version(ms(1)), "stays"));
    (0..200).for_each(|number| write(&store, number, expiring(10, 20)));
    let before = store.stats().wal_bytes;
    while purge(&store, 20) > 0 {}
    compact(&store);
    assert!(store.stats().wal_bytes < before / 4, "{} of {before}", store.stats().wal_bytes);
    for crash in [Crash::Nothing, Crash::Everything] {
        assert_eq!(contents(&open(&fs.crash(crash)).0).len(), 1);
    }
}

#[test]
fn expiry_times_follow_their_keys_through_splits_merges_and_a_snapshot() {
    let (fs, store) = store();
    for number in 0..200 {
        write(&store, number, expiring(10, 20 + number % 4));
    }
    assert_eq!(store.expired(21, usize::MAX).count, 100);
    store.snapshot().unwrap();
    let store = open(&fs.crash(Crash::Everything)).0;
    assert_eq!([20, 21, 23].map(|ms| store.expired(ms, usize::MAX).count), [50, 100, 200]);
}

#[test]
fn compaction_strips_expired_values_and_keeps_their_digest() {
    let (fs, store) = store();
    for number in 0..200 {
        write(&store, number, Record { value: Some(vec![7; 900].into()), ..expiring(10, 20) });
    }
    let digest = store.digest(0..=u64::MAX);
    let live_bytes = store.stats().live_bytes;
    store.strip_expired(19);
    compact(&store);
    assert_eq!(store.stats().live_bytes, live_bytes);

    store.strip_expired(1_000);
    compact(&store);
    let store = open(&fs.crash(Crash::Everything)).0;
    assert!(store.stats().live_bytes < live_bytes / 3);
    assert_eq!(store.digest(0..=u64::MAX), digest);
    assert_eq!(store.expired(20, usize::MAX).count, 200);
}

#[test]
fn a_value_written_after_fast_clocks_were_corrected_is_not_stripped() {
    let (_, store) = store();
    store.strip_expired(1_000);
    let record = Record { value: Some(vec![7; 900].into()), ..expiring(10, 20) };
    for number in 0..200 {
        write(&store, number, record.clone());
    }
    compact(&store);
    assert!(store.stats().compacted_segments > 0);
    assert!((0..200).all(|number| get(&store, number).as_ref() == Some(&record)));
}

#[test]
fn a_locked_record_is_listed_and_never_purged_until_it_is_unlocked() {
    use quorate_record::internal::{JournalId, Lock, LockHolder};

    let (fs, store) = store();
    let journal = JournalId { node: version(1).writer.node, number: 0 };
    let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
    let lock = Lock { version: version(ms(11)), holder };
    let records = [expiring(10, 20), Record::tombstone(version(ms(10)))];
    let locked = records.map(|it| it.rewritten(lock.version, Some(&lock)));
    write(&store, 1, locked[0].clone());
    store.snapshot().unwrap();
    write(&store, 2, locked[1].clone());
    drop(store);

    let (store, _) = open(&fs);
    assert_eq!((purge(&store, 50), store.unfinished().len()), (0, 2));
    assert!(store.is_unfinished(&key(1)) && !store.has_expired(u64::MAX));
    let (listed, _) = store.list_keys(b"", None, 2).unwrap();
    assert_eq!(listed.iter().map(|it| it.is_locked).collect::<Vec<_>>(), [true, true]);
    for (number, record) in (1..).zip(locked) {
        write(&store, number, record.rewritten(version(ms(60)), None));
    }
    assert_eq!((store.unfinished(), purge(&store, 61)), (Vec::new(), 2));
}
