//! Tests of following the log.

use quorate_record::internal::{JournalId, Lock, LockHolder};

use super::*;

/// Reads to the end of the log in small pages. Returns the newest timestamp of each key, and whether a segment was skipped.
fn follow(store: &Store, mark: &mut LogMark, prefix: &str) -> (BTreeMap<Key, u64>, bool) {
    let mut newest = BTreeMap::new();
    let mut has_skipped = false;
    loop {
        let page = store.changes(*mark, prefix.as_bytes(), 3, 1_000).unwrap().unwrap();
        assert!(page.records.len() <= 3 && !page.is_damaged);
        newest.extend(page.records.into_iter().map(|it| (it.key, it.version.timestamp.bits())));
        *mark = page.next;
        has_skipped = has_skipped || page.has_skipped;
        if page.is_end {
            return (newest, has_skipped);
        }
    }
}

#[test]
fn a_reader_can_start_before_the_first_write() {
    let (_, store) = store();
    let mut mark = store.end_mark().unwrap();
    assert_eq!(follow(&store, &mut mark, ""), (BTreeMap::new(), false));
    put(&store, 1, 200);
    assert_eq!(follow(&store, &mut mark, ""), ([(key(1), 200)].into(), false));
}

#[test]
fn a_reader_gets_the_records_with_its_prefix_after_its_mark_also_after_a_restart() {
    let (fs, store) = store();
    (0..30).for_each(|number| put(&store, number, number + 1));
    let mut mark = store.end_mark().unwrap();
    (15..45).for_each(|number| put(&store, number, number + 100));
    let store = open(&fs.crash(Crash::Nothing)).0;
    let expected = (20..30).map(|number| (key(number), number + 100)).collect();
    assert_eq!(follow(&store, &mut mark, "key2"), (expected, false));

    let mut end = store.end_mark().unwrap();
    put(&store, 1, 200);
    for mark in [&mut mark, &mut end] {
        assert_eq!(follow(&store, mark, ""), ([(key(1), 200)].into(), false));
    }
}

#[test]
fn a_reader_that_compaction_overtakes_gets_the_last_record_of_every_key() {
    let (_, store) = store();
    let mut mark = store.end_mark().unwrap();
    let mut expected = BTreeMap::new();
    for timestamp in 1..400 {
        let number = if timestamp < 20 { timestamp } else { 20 + timestamp % 5 };
        put(&store, number, timestamp);
        expected.insert(key(number), timestamp);
        compact(&store);
    }
    assert_eq!(follow(&store, &mut mark, ""), (expected, true));
}

#[test]
fn a_mark_in_a_lost_tail_is_rejected_even_after_the_log_has_grown_past_it() {
    let (fs, store) = store();
    put(&store, 1, 1);
    let earlier = fs.crash(Crash::Nothing);
    put(&store, 2, 2);
    let mark = store.end_mark().unwrap();
    let store = open(&earlier).0;
    for number in 3..6 {
        assert_eq!(store.changes(mark, b"", 10, 1_000).unwrap(), None);
        put(&store, number, number);
    }
}

#[test]
fn a_reader_can_start_at_a_timestamp() {
    let (_, store) = store();
    (1..60).for_each(|number| put(&store, number, number));
    for since in [1, 37, 60] {
        let mut mark = store.mark_before(Timestamp::from_bits(since)).unwrap();
        let expected = (since..60).map(|number| (key(number), number)).collect();
        assert_eq!(follow(&store, &mut mark, "").0, expected);
    }
}

#[test]
fn a_lock_is_a_change_only_if_it_carries_a_value_or_a_delete() {
    let (_, store) = store();
    let mut mark = store.end_mark().unwrap();
    let journal = JournalId { node: NodeId::new("n1").unwrap(), number: 0 };
    let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
    let lock = Lock { version: version(9), holder };
    let never_written = Record::tombstone(Version::buried(Timestamp::ZERO));
    for (number, before) in (0..).zip([never_written, Record::tombstone(version(1)), record(1)]) {
        store.apply(number, key(number), before.rewritten(lock.version, Some(&lock))).unwrap();
        turn(&store);
    }
    assert_eq!(completions(&store).len(), 3);
    assert_eq!(follow(&store, &mut mark, "").0, [(key(1), 9), (key(2), 9)].into());
}
