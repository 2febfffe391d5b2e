//! Tests of notes, the purge horizon, and the purging of tombstones.

use std::assert_matches;

use super::*;

#[test]
fn the_latest_notes_come_back_from_log_and_snapshot_and_survive_compaction() {
    let (fs, store) = store();
    assert_eq!(open(&fs.crash(Crash::Nothing)).1.notes, None);
    keep(&store, 3, b"first");
    keep(&store, 2, b"second");
    assert_eq!(store.horizon().bits(), 3, "it never goes back");
    let found = open(&fs.crash(Crash::Nothing)).1;
    assert_eq!(found.notes.as_deref(), Some(&b"second"[..]));
    for round in 1..40 {
        (1..8).for_each(|number| put(&store, number, 100 * round + number));
        compact(&store);
    }
    assert!(store.stats().compacted_segments > 0);
    let (again, found) = open(&fs.crash(Crash::Nothing));
    assert_eq!(found.notes.as_deref(), Some(&b"second"[..]));
    assert_eq!(again.horizon().bits(), 3);
    again.snapshot().unwrap();
    let (again, found) = open(&fs.crash(Crash::Nothing));
    assert_eq!((found.notes.as_deref(), again.horizon().bits()), (Some(&b"second"[..]), 3));
}

#[test]
fn notes_that_are_too_long_are_refused() {
    let (_, store) = store();
    let error = store.keep_notes(0, Timestamp::ZERO, &[0; MAX_NOTES_BYTES + 1]).unwrap_err();
    assert_matches!(error, LogError::TooLarge { .. });
}

#[test]
fn what_is_absent_and_below_the_horizon_is_refused_and_what_is_held_is_not() {
    let (_, store) = store();
    put(&store, 1, 5);
    let below = |timestamp| Some(Applied::Below(Timestamp::from_bits(timestamp)));
    let apply = |number, timestamp, floor| {
        let [floor, horizon] = [floor, 10].map(Timestamp::from_bits);
        let bounds = Bounds { floor, horizon };
        store.apply_within(bounds, timestamp, key(number), record(timestamp)).unwrap();
        turn(&store);
        completions(&store).pop().unwrap().1
    };
    assert_eq!(apply(1, 6, 0), Some(Applied::Stored), "a newer one of a key that is held");
    assert_eq!(apply(2, 9, 0), below(10));
    assert_eq!(apply(2, 10, 0), Some(Applied::Stored));
    assert_eq!(apply(1, 8, 20), below(20));
    assert_eq!(apply(1, 6, 20), Some(Applied::Stored), "it is held already");
    assert_eq!(apply(1, 5, 20), Some(Applied::Superseded(version(6))));
    assert_eq!(get(&store, 1), Some(record(6)));
}

#[test]
fn tombstones_below_the_horizon_go_and_what_they_hid_does_not_come_back() {
    let (fs, store) = store();
    for number in 1..=30 {
        put(&store, number, number * 7 + 1);
        put(&store, number, number * 7 + 7);
    }
    assert_eq!(store.stats().tombstones, 30);
    keep(&store, 7 * 20 + 8, b"");
    let mut dropped = 0;
    let mut from = None;
    loop {
        let (some, next) = store.drop_tombstones(from, 3);
        dropped += some;
        from = next;
        if from.is_none() {
            break;
        }
    }
    assert_eq!((dropped, store.stats().tombstones), (20, 10));
    let bytes_before = store.stats().wal_bytes;
    compact(&store);
    assert!(store.stats().wal_bytes < bytes_before);
    // Recover from the snapshot that compaction wrote, then from the log alone.
    for crash in [Crash::Nothing, Crash::Everything] {
        let (again, found) = open(&fs.crash(crash));
        assert_eq!((contents(&again).len(), found.is_doubtful), (10, false));
    }
    let fs = fs.crash(Crash::Nothing);
    for path in snapshots(&fs) {
        fs.tamper(&path, |bytes| bytes[50] ^= 1).unwrap();
    }
    assert!(open(&fs).1.is_doubtful, "a scan may find what tombstones had hidden");
}

#[test]
fn a_store_that_had_no_snapshot_yet_is_not_doubtful() {
    for horizon_at_compaction in [0, 1] {
        let (fs, store) = store();
        keep(&store, horizon_at_compaction, b"");
        (0..40).for_each(|number| put(&store, number, number + 1));
        (0..40)
            .filter(|number| number % 3 > 0)
            .for_each(|number| put(&store, number, number + 100));
        compact(&store);
        assert!(store.stats().compacted_segments > 0);
        keep(&store, 1, b"");
        let (again, found) = open(&fs.crash(Crash::Everything));
        assert_eq!((contents(&again).len(), found.is_doubtful), (40, false));
    }
}

#[test]
fn a_store_that_falls_back_to_an_older_snapshot_is_doubtful_once_tombstones_were_forgotten() {
    for (horizon, is_doubtful) in [(0, false), (1_000, true)] {
        let (again, found) = open(&only_an_older_snapshot(horizon));
        assert!(found.snapshot.is_some(), "the older one is good");
        let stats = again.stats();
        assert_eq!(stats.keys - stats.tombstones > 30, is_doubtful, "deleted keys are back");
        assert_eq!((found.bad_snapshots.len(), found.is_doubtful), (1, is_doubtful));
    }
}

/// A store whose next two compaction steps select the first segment and copy its only live record, that of key 1.
fn about_to_copy() -> (FaultFs, Store) {
    let (fs, store) = store();
    put(&store, 1, 1);
    (1..)
        .take_while(|_| store.stats().segments < 2)
        .for_each(|timestamp| put(&store, 2, timestamp));
    (fs, store)
}

#[test]
fn compaction_waits_for_a_delete_in_flight_instead_of_copying_its_value() {
    let (_, store) = about_to_copy();
    store.apply(0, key(1), Record::tombstone(version(2))).unwrap();
    let steps = [(); 3].map(|()| store.compact(2048).unwrap());
    assert_eq!(steps[1..], [Step::Moved { bytes: 0 }, Step::Released { segment: 1 }]);
}

#[test]
fn a_record_that_is_forgotten_while_compaction_copies_it_stays_forgotten() {
    let (fs, store) = about_to_copy();
    let steps = [(); 2].map(|()| store.compact(2048).unwrap());
    assert_matches!(steps[1], Step::Moved { bytes: 1.. });
    let token = store.token(&key(1));
    assert!(store.forget(&[token..=token], 10).unwrap());
    assert_eq!(get(&open(&fs.crash(Crash::Nothing)).0, 1), None);
}
