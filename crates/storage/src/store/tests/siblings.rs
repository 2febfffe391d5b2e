use std::assert_matches;

use quorate_record::{CausalContext, MAX_VALUE_BYTES, SiblingSet};

use super::*;

/// The set with one value that `node` has written at this time, for a client that had seen nothing.
fn set(node: &str, timestamp: u64) -> Record {
    set_of(node, timestamp, timestamp.to_string())
}

fn set_of(node: &str, timestamp: u64, value: String) -> Record {
    let mut version = version(timestamp);
    version.writer.node = NodeId::new(node).unwrap();
    let mut set = SiblingSet::default();
    set.write(&CausalContext::default(), Record::live(version, value));
    set.to_record()
}

fn merged(records: impl IntoIterator<Item = Record>) -> Option<Record> {
    records.into_iter().reduce(Record::merge)
}

fn outcome(store: &Store) -> Option<Applied> {
    turn(store);
    completions(store).pop().unwrap().1
}

fn apply(store: &Store, record: Record) -> Option<Applied> {
    store.apply(0, key(1), record).unwrap();
    outcome(store)
}

#[test]
fn sets_and_older_records_are_merged_and_a_newer_record_replaces_them() {
    let (_, store) = store();
    let superseded = Some(Applied::Superseded(set("a", 9).version));
    assert_eq!(apply(&store, set("a", 9)), Some(Applied::Stored));
    assert_eq!(apply(&store, set("b", 8)), superseded);
    assert_eq!(apply(&store, record(2)), superseded);
    assert_eq!(get(&store, 1), merged([set("a", 9), set("b", 8), record(2)]));
    let seq = store.last_seq();
    assert_eq!((apply(&store, set("b", 8)), store.last_seq()), (superseded, seq));
    assert_eq!(apply(&store, record(10)), Some(Applied::Stored));
    assert_eq!(apply(&store, set("c", 9)), Some(Applied::Superseded(version(10))));
    assert_eq!(get(&store, 1), Some(record(10)));
}

#[test]
fn records_wait_for_a_write_in_flight_and_share_the_next_one() {
    let (_, store) = store();
    let records = [record(2), set("a", 9), set("b", 8), set("c", 5)];
    (0..).zip(&records).for_each(|(id, it)| store.apply(id, key(1), it.clone()).unwrap());
    assert_eq!(store.turn(Duration::ZERO), Some(Duration::ZERO), "the merge is queued");
    assert_eq!(completions(&store), [(0, Some(Applied::Stored))]);
    turn(&store);
    assert_eq!(completions(&store).len(), 3);
    assert_eq!((get(&store, 1), store.last_seq()), (merged(records), 2));
}

#[test]
fn the_last_merge_survives_restarts_and_compaction_although_its_version_is_unchanged() {
    let (fs, store) = store();
    let mut expected = None;
    for number in 0..12 {
        let record = set(&format!("n{number}"), 100 - number);
        expected = merged(expected.into_iter().chain([record.clone()]));
        (0..20).for_each(|step| put(&store, 2, 1_000 + 20 * number + step));
        store.apply(0, key(1), record).unwrap();
        // Compaction finds the previous set while the merge is in flight.
        (0..20).for_each(|_| _ = store.compact(600).unwrap());
        turn(&store);
        compact(&store);
        if number % 4 == 3 {
            store.snapshot().unwrap();
        }
        assert_eq!(get(&open(&fs.crash(Crash::Nothing)).0, 1), expected, "{number}");
    }
}

#[test]
fn a_set_without_values_is_purged_like_a_tombstone_and_purged_values_do_not_return() {
    let (_, store) = store();
    let mut deleted = SiblingSet::from(&set("a", 1));
    deleted.write(&deleted.context(&key(1)), Record::tombstone(version(2)));
    apply(&store, deleted.to_record());
    assert_eq!(store.tombstones(), 1);
    let horizon = Timestamp::from_bits(5);
    store.keep_notes(0, horizon, b"").unwrap();
    outcome(&store);
    assert_eq!((store.purge(None, 9, 0).0, get(&store, 1)), (1, None));

    let bounds = Bounds { horizon, ..Bounds::default() };
    store.apply_within(bounds, 0, key(1), set("a", 1)).unwrap();
    assert_eq!(outcome(&store), Some(Applied::Below(horizon)));
    store.apply_within(bounds, 0, key(1), set("a", 1).merge(set("b", 6))).unwrap();
    outcome(&store);
    assert_eq!(SiblingSet::from(&get(&store, 1).unwrap()).len(), 1);
}

#[test]
fn a_write_below_a_promise_is_rejected_even_if_another_set_has_brought_its_value() {
    let (_, store) = store();
    store.expect_promises();
    store.promise(0, &key(1), &version(5), Timestamp::ZERO).unwrap();
    outcome(&store);
    assert_eq!(apply(&store, set("a", 3)), None, "the promise blocks it");
    assert_eq!(apply(&store, set("a", 3).merge(set("b", 6))), Some(Applied::Stored));
    store.write(Bounds::default(), 0, &key(1), &set("a", 3)).unwrap();
    assert_eq!(outcome(&store), Some(Applied::Below(Timestamp::from_bits(6))));
}

#[test]
fn a_damaged_set_is_replaced_only_by_itself_or_by_a_repair() {
    let (fs, store) = store();
    apply(&store, set("a", 9));
    for repairs in [false, true] {
        damage(&fs, &store, 1);
        assert_eq!(apply(&store, set("b", 10)), None);
        assert_matches!(store.get(&key(1)), Err(ReadError::Damaged));
        if repairs {
            store.repair(0, &key(1), &set("b", 8)).unwrap()
        } else {
            store.apply(0, key(1), set("a", 9)).unwrap()
        }
        assert!(outcome(&store).is_some());
    }
    let repaired = get(&open(&fs.crash(Crash::Nothing)).0, 1).unwrap();
    assert_eq!((repaired.version, repaired.name()), (set("a", 9).version, set("b", 8).version));
}

#[test]
fn a_merge_that_is_too_large_is_rejected_and_loses_nothing() {
    let mut options = StoreOptions::new(token_of);
    options.log.drive = Drive::Manual;
    let fs = Arc::new(FaultFs::new());
    let store = Store::open(fs, DIR.as_ref(), &options, Box::new(|| {})).unwrap().0;
    let large = |node, timestamp| set_of(node, timestamp, "x".repeat(MAX_VALUE_BYTES / 2 + 999));
    assert_eq!(apply(&store, large("a", 1)), Some(Applied::Stored));
    assert_eq!(apply(&store, large("b", 2)), None);
    assert_eq!(get(&store, 1), Some(large("a", 1)));
}
