//! Tests of compaction, and of reads and writes during it.

use std::assert_matches;

use super::*;

#[test]
fn compaction_keeps_the_log_short_and_everything_in_it() {
    let (fs, store) = store();
    (0..40).for_each(|number| put(&store, number, number + 1));
    let mut most = 0;
    let mut expected = contents(&store);
    for timestamp in 100..1000 {
        let number = timestamp * timestamp % 37;
        put(&store, number, timestamp);
        expected.insert(key(number), record(timestamp));
        compact(&store);
        most = most.max(store.stats().segments);
    }
    // Forty records fill less than four segments.
    assert!((4..9).contains(&most), "{most}");
    let stats = store.stats();
    assert!(stats.compacted_segments > 50 && stats.compacted_bytes > 0);
    assert_eq!(contents(&store), expected);
    let digest = store.digest(0..=u64::MAX);
    let (store, recovered) = open(&fs.crash(Crash::Nothing));
    assert_eq!((contents(&store), store.digest(0..=u64::MAX)), (expected, digest));
    assert_eq!((recovered.corrupt_frames(), recovered.lost_records), (0, 0));
}

#[test]
fn in_the_background_a_small_store_copies_less_and_its_log_stays_short() {
    let copied_bytes = |threshold| {
        let (_, store) = store();
        for timestamp in 1..500 {
            put(&store, timestamp % 6, timestamp);
            while store.core.compact(600, threshold).unwrap() != Step::Idle {
                turn(&store);
            }
            assert!(store.stats().segments <= 2);
        }
        store.stats().compacted_bytes
    };
    let on_request = copied_bytes(Threshold::of(&options()));
    for is_quiet in [false, true] {
        let in_background = copied_bytes(Threshold::in_background(&options(), is_quiet));
        assert!(in_background < on_request / 2, "{in_background} and {on_request}");
    }
}

#[test]
fn a_record_overwritten_while_it_moves_stays_overwritten() {
    let (fs, store) = store();
    (0..40).for_each(|number| put(&store, number, number + 1));
    (0..40).filter(|number| number % 3 > 0).for_each(|number| put(&store, number, number + 100));
    let mut expected = contents(&store);
    let mut timestamp = 1000;
    for _ in 0..60 {
        store.compact(600).unwrap();
        // These writes land before or after the copied frames in the log, and may or may not have completed.
        for number in (0..40).step_by(13) {
            timestamp += 1;
            store.apply(timestamp, key(number), record(timestamp)).unwrap();
            expected.insert(key(number), record(timestamp));
        }
        if timestamp % 2 == 0 {
            turn(&store);
        }
    }
    turn(&store);
    let moved = store.stats().compacted_bytes;
    assert!(moved > 500, "{moved}");
    compact(&store);
    assert_eq!(contents(&store), expected);
    let fs = fs.crash(Crash::Nothing);
    assert_eq!(contents(&open(&fs).0), expected);
}

#[test]
fn a_reader_follows_a_record_that_moved() {
    let (_, store) = store();
    (0..40).for_each(|number| put(&store, number, number + 1));
    (0..40).filter(|number| number % 3 > 0).for_each(|number| put(&store, number, number + 100));
    let old = || (0..40).step_by(3);
    let before: Vec<_> = old().map(|number| place(&store, number)).collect();
    compact(&store);
    let moved = old().zip(&before).filter(|(number, at)| place(&store, *number) != **at).count();
    assert!(moved > 5, "{moved}");
    old().for_each(|number| assert_eq!(get(&store, number), Some(record(number + 1))));
}

#[test]
fn what_compaction_cannot_read_is_damaged_and_the_rest_is_kept() {
    let (fs, store) = store();
    (0..40).for_each(|number| put(&store, number, number + 1));
    (0..40).filter(|number| number % 4 > 0).for_each(|number| put(&store, number, number + 100));
    let bad = [8, 20];
    bad.iter().for_each(|&number| damage(&fs, &store, number));
    compact(&store);
    assert_eq!(store.stats().damaged, 2);
    for number in (0..40).filter(|number| !bad.contains(number)) {
        assert!(get(&store, number).is_some());
    }
    for number in bad {
        assert_matches!(store.get(&key(number)), Err(ReadError::Damaged));
    }
    // Their segments are kept, so that a full replay reports the loss.
    let crashed = fs.crash(Crash::Nothing);
    crashed.remove(&snapshots(&crashed)[0]).unwrap();
    assert!(open(&crashed).1.corrupt_frames() >= 2);
    store.snapshot().unwrap();
    let (store, _) = open(&fs.crash(Crash::Nothing));
    assert_matches!(store.get(&key(8)), Err(ReadError::Damaged));
    assert_eq!(store.scan(None, usize::MAX).unwrap().damaged, 2);
    // Once the records are rewritten, their old segments can be removed.
    bad.iter().for_each(|&number| put(&store, number, number + 1));
    compact(&store);
    assert_eq!((store.stats().damaged, contents(&store).len()), (0, 40));
    let (_, recovered) = open(&fs.crash(Crash::Nothing));
    assert_eq!(recovered.corrupt_frames(), 0);
    snapshots(&fs).iter().for_each(|path| fs.remove(path).unwrap());
    assert_eq!(open(&fs.crash(Crash::Nothing)).1.corrupt_frames(), 0);
}

#[test]
fn what_is_kept_in_memory_is_what_is_on_disk() {
    let fs = FaultFs::new();
    let options = StoreOptions { cache_bytes: 64 << 20, ..options() };
    let open = || Store::open(Arc::new(fs.clone()), DIR.as_ref(), &options, Box::new(|| {}));
    let (store, _) = open().unwrap();
    (0..40).for_each(|number| put(&store, number, number + 1));
    let reads = |store: &Store| {
        let before = fs.operations();
        (0..40).for_each(|number| drop(get(store, number)));
        fs.operations() - before
    };
    assert_eq!((reads(&store), reads(&store)), (40, 0));
    // Overwritten and deleted records must be read again. Records moved by compaction stay cached.
    (0..40).filter(|number| number % 4 > 0).for_each(|number| put(&store, number, number + 100));
    compact(&store);
    for number in 0..40 {
        let timestamp = if number % 4 > 0 { number + 100 } else { number + 1 };
        assert_eq!(get(&store, number), Some(record(timestamp)));
    }
    assert_eq!(reads(&store), 0);
    // Reads are served from the cache. Only scrubbing reads the file again.
    damage(&fs, &store, 8);
    assert_eq!(get(&store, 8), Some(record(9)));
    assert_eq!(store.scrub(None, u64::MAX).unwrap().damaged, 1);
    assert_matches!(store.get(&key(8)), Err(ReadError::Damaged));
    drop(store);
    fs.remove(&snapshots(&fs)[0]).unwrap();
    assert_eq!(reads(&open().unwrap().0), 39, "all but the damaged one");
}

#[test]
fn a_segment_goes_on_a_full_disk_though_there_is_no_room_for_a_first_snapshot() {
    let (fs, store) = store();
    keep(&store, 1, b"");
    (0..40).for_each(|number| put(&store, number, number + 1));
    (0..40).for_each(|number| put(&store, number, number + 100));
    fs.set_capacity(Some(fs.used_bytes()));
    while store.stats().compacted_segments == 0 {
        assert_ne!(store.compact(600).unwrap(), Step::Idle);
        turn(&store);
    }
    assert!(store.stats().snapshot.is_none());
}

#[test]
fn a_segment_that_is_being_read_is_not_recycled() {
    let (_fs, store) = store();
    put(&store, 0, 1);
    let entry = store.core.shards.get(store.core.position(key(0).as_bytes())).unwrap();
    let place = entry.place();
    let bytes = read::len(entry.bytes());
    // A reader has looked up the file, and then waits for the device while many segments are written and released.
    let file = store.core.log.segments.file(place.segment).unwrap().unwrap();
    for timestamp in 100..300 {
        put(&store, 1, timestamp);
        compact(&store);
    }
    assert!(!store.core.log.segments.has(place.segment));
    let read_at = |buf: &mut [u8], offset| file.read_at(buf, offset);
    crate::log::read::read_frame(read_at, place, bytes, &mut Vec::new()).unwrap();
    assert_eq!(get(&store, 0), Some(record(1)));
}

#[test]
fn a_cached_read_gives_up_instead_of_opening_a_segment() {
    let mut options = options();
    options.log.max_open_files = 1;
    let (store, _) =
        Store::open(Arc::new(FaultFs::new()), DIR.as_ref(), &options, Box::new(|| {})).unwrap();
    (0..60).for_each(|number| put(&store, number, number + 1));
    let tokens = [store.token(&key(0))];
    for _ in 0..3 {
        assert!(
            store.get_cached(&key(0)).is_none() && store.records_at_cached(&tokens, 1).is_none()
        );
    }
    assert_eq!(store.get_cached(&key(60)).unwrap().unwrap(), None);
    assert_eq!(get(&store, 0), Some(record(1)), "a miss is not damage");
    assert_eq!(store.get_cached(&key(0)).unwrap().unwrap(), Some(record(1)));
}
