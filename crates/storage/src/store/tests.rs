use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
};

use quorate_record::{NodeId, Writer};

use super::{
    snapshot::{BadSnapshot, publish, snapshot_number, unfinished_path},
    *,
};
use crate::{
    fault::{Crash, Fault, FaultFs, FaultKind, last_frame},
    log::{LogOptions, SyncPolicy, queue::LogAddress},
};

mod changes;
mod compaction;
mod cost;
mod damage;
mod expiries;
mod list;
mod promises;
mod siblings;
mod snapshots;
mod tombstones;

const DIR: &str = "/data";

/// Spreads short keys over the token space.
fn token_of(key: &[u8]) -> u64 {
    key.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Returns options with small segments, so that tests cross many segment boundaries, and with no background threads.
fn options() -> StoreOptions {
    let log = LogOptions {
        drive: Drive::Manual,
        segment_bytes: 2048,
        max_payload_bytes: 1024,
        prepare_ahead_bytes: 512,
        prepare_chunk_bytes: 512,
        ..LogOptions::default()
    };
    StoreOptions {
        log,
        snapshot_after_bytes: 1024,
        compact_at_percent: 36,
        secret: Some([7; 16]),
        ..StoreOptions::new(token_of)
    }
}

const LIST_LIMITS: [(StoreCapacity, usize); 4] = [
    (StoreCapacity::NewKeyBytes, 650),
    (StoreCapacity::ListMemoryBytes, 240),
    (StoreCapacity::ListFiles, 3),
    (StoreCapacity::ListRemovedKeys, 10),
];

fn open(fs: &FaultFs) -> (Store, Recovered) {
    let opened =
        Store::open(Arc::new(fs.clone()), DIR.as_ref(), &options(), Box::new(|| {})).unwrap();
    // A few keys are enough to reach the limits of the list index.
    LIST_LIMITS
        .into_iter()
        .for_each(|(capacity, limit)| opened.0.capacities().set(capacity, limit));
    opened
}

fn store() -> (FaultFs, Store) {
    let fs = FaultFs::new();
    let store = open(&fs).0;
    (fs, store)
}

fn key(number: u64) -> Key {
    Key::new(format!("key{number}")).unwrap()
}

fn version(timestamp: u64) -> Version {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
    Version { timestamp: Timestamp::from_bits(timestamp), writer }
}

/// Returns a test record. Every seventh timestamp gives a tombstone.
fn record(timestamp: u64) -> Record {
    match timestamp % 7 {
        0 => Record::tombstone(version(timestamp)),
        _ => Record::live(version(timestamp), format!("value {timestamp:0100}")),
    }
}

fn turn(store: &Store) {
    store.turn(Duration::ZERO);
}

/// Stores a record, and waits until it is durable.
fn put(store: &Store, number: u64, timestamp: u64) {
    store.apply(0, key(number), record(timestamp)).unwrap();
    turn(store);
    assert!(completions(store).iter().all(|(_, outcome)| outcome.is_some()));
}

fn get(store: &Store, number: u64) -> Option<Record> {
    store.get(&key(number)).unwrap()
}

/// Takes the completions as ids and results. `None` is a failure.
fn completions(store: &Store) -> Vec<(u64, Option<Applied>)> {
    let mut out = Vec::new();
    store.take_completions(&mut out);
    out.into_iter().map(|completion| (completion.id, completion.outcome.ok())).collect()
}

/// Compacts on the caller's thread until there is nothing left to do.
fn compact(store: &Store) {
    for _ in 0..10_000 {
        match store.compact(600).unwrap() {
            Step::Idle => return,
            Step::Waiting => turn(store),
            Step::Moved { .. } | Step::Kept { .. } | Step::Released { .. } => {}
        }
    }
    panic!("compaction does not end");
}

fn contents(store: &Store) -> BTreeMap<Key, Record> {
    let scanned = store.scan(None, usize::MAX).unwrap();
    assert_eq!(scanned.damaged, 0);
    scanned.records.into_iter().collect()
}

fn snapshots(fs: &FaultFs) -> Vec<PathBuf> {
    let dir = Path::new(DIR).join("snapshot");
    let names = fs.list(&dir).unwrap();
    names.iter().filter(|name| snapshot_number(name).is_some()).map(|name| dir.join(name)).collect()
}

#[test]
fn a_record_is_seen_when_it_is_durable_and_not_before() {
    let (_, store) = store();
    store.apply(1, key(1), record(1)).unwrap();
    assert_eq!((get(&store, 1), completions(&store)), (None, vec![]));
    turn(&store);
    assert_eq!(get(&store, 1), Some(record(1)));
    assert_eq!(completions(&store), [(1, Some(Applied::Stored))]);
}

#[test]
fn what_needs_no_write_is_answered_at_once() {
    let calls = Arc::new(AtomicU64::new(0));
    let counter = calls.clone();
    let count = Box::new(move || {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    let (store, _) =
        Store::open(Arc::new(FaultFs::new()), DIR.as_ref(), &options(), count).unwrap();
    put(&store, 1, 5);
    store.apply(2, key(1), record(4)).unwrap();
    store.apply(3, key(1), record(5)).unwrap();
    let answers = [(2, Some(Applied::Superseded(version(5)))), (3, Some(Applied::Stored))];
    assert_eq!(completions(&store), answers);
    assert_eq!(calls.load(Ordering::Relaxed), 3);
    assert_eq!(store.stats().wal_ops, 1);
}

#[test]
fn a_large_batch_is_taken_in_like_many_small_ones() {
    // Many writes per shard in random order, with repeated keys, so that some wait for others.
    let writes: Vec<(u64, u64)> =
        (1..4000_u64).map(|id| (id * 7919 % 500, id * 104_729 % 9001 + 1)).collect();
    let apply = |store: &Store, at_once: usize| {
        let mut ids = BTreeSet::new();
        for (id, &(number, timestamp)) in (1..).zip(&writes) {
            store.apply(id, key(number), record(timestamp)).unwrap();
            if ids.len() % at_once == 0 {
                turn(store);
            }
            ids.insert(id);
        }
        store.reserve_clock(0, Timestamp::from_bits(77)).unwrap();
        turn(store);
        for (id, outcome) in completions(store) {
            assert!(outcome.is_some());
            assert!(id == 0 || ids.remove(&id), "{id} completes once");
        }
        assert_eq!(ids, BTreeSet::new());
    };
    let [(_, large), (fs, small)] = [store(), store()];
    apply(&large, usize::MAX);
    apply(&small, 5);
    assert_eq!(contents(&large), contents(&small));
    assert_eq!(large.digest(0..=u64::MAX), small.digest(0..=u64::MAX));
    assert_eq!(large.stats().live_bytes, small.stats().live_bytes);
    drop(small);
    assert_eq!(contents(&open(&fs).0), contents(&large));
}

#[test]
fn an_answer_that_rests_on_a_write_in_flight_waits_for_it() {
    let (_, store) = store();
    store.apply(1, key(1), record(5)).unwrap();
    store.apply(2, key(1), record(5)).unwrap();
    store.apply(3, key(1), record(4)).unwrap();
    store.apply(4, key(1), record(6)).unwrap();
    assert_eq!(completions(&store), []);
    turn(&store);
    let mut answers = completions(&store);
    answers.sort_by_key(|answer| answer.0);
    let superseded = Applied::Superseded(version(5));
    let stored = Some(Applied::Stored);
    assert_eq!(answers, [(1, stored), (2, stored), (3, Some(superseded)), (4, stored)]);
    assert_eq!(get(&store, 1), Some(record(6)));
}

#[test]
fn an_answer_that_rests_on_a_write_fails_with_it() {
    let (fs, store) = store();
    put(&store, 1, 1);
    store.apply(1, key(1), record(5)).unwrap();
    store.apply(2, key(1), record(4)).unwrap();
    fs.set_fault(Some(Fault { at: fs.operations(), kind: FaultKind::Io, sticky: true, seed: 0 }));
    turn(&store);
    fs.set_fault(None);
    assert_eq!(completions(&store), [(1, None), (2, None)]);
    assert_eq!(get(&store, 1), Some(record(1)));
    assert_matches!(store.apply(3, key(1), record(6)), Err(LogError::Poisoned { .. }));
    // Records that are already durable are still acknowledged.
    store.apply(4, key(1), record(1)).unwrap();
    assert_eq!(completions(&store), [(4, Some(Applied::Stored))]);
}

#[test]
fn a_full_disk_fails_what_does_not_fit_until_there_is_room() {
    let (fs, store) = store();
    put(&store, 1, 1);
    fs.set_capacity(Some(fs.used_bytes()));
    let failed = (2..200).find(|&timestamp| {
        store.apply(timestamp, key(timestamp), record(timestamp)).unwrap();
        turn(&store);
        completions(&store) == [(timestamp, None)]
    });
    let failed = failed.expect("the disk runs full");
    assert_eq!(get(&store, failed), None);
    assert_eq!(get(&store, 1), Some(record(1)));
    fs.set_capacity(None);
    put(&store, failed, failed);
    assert_eq!(get(&store, failed), Some(record(failed)));
    let before = contents(&store);
    drop(store);
    assert_eq!(contents(&open(&fs.crash(Crash::Nothing)).0), before);
}

#[test]
fn a_value_above_the_limit_is_refused_before_anything_is_promised() {
    let (_, store) = store();
    let large = Record::live(version(1), vec![0; 2000]);
    assert_matches!(store.apply(1, key(1), large), Err(LogError::TooLarge { .. }));
    turn(&store);
    assert_eq!(completions(&store), []);
    put(&store, 1, 2);
}

#[test]
fn prefetching_takes_any_keys_and_waits_for_no_lock() {
    let (_, store) = store();
    (1..=20).for_each(|number| put(&store, number, number));
    let before = contents(&store);
    // Some keys are absent, and each appears twice.
    let keys: Vec<Key> = (2..100).map(|number| key(number / 2)).collect();
    let locked = store.core.shards.part(crate::store::index::shard_of(store.token(&keys[0])));
    (0..keys.len()).for_each(|count| store.prefetch(&keys[..count]));
    (0..keys.len()).for_each(|count| store.prefetch_records(&keys[..count]));
    drop(locked);
    assert_eq!(contents(&store), before);
}

#[test]
fn a_reopened_store_is_the_same() {
    let (fs, store) = store();
    (1..100).for_each(|timestamp| put(&store, timestamp % 13, timestamp));
    let before = contents(&store);
    let digest = store.digest(0..=u64::MAX);
    drop(store);
    let (store, recovered) = open(&fs.crash(Crash::Nothing));
    assert_eq!((contents(&store), store.digest(0..=u64::MAX)), (before, digest));
    assert_eq!(
        (recovered.records, recovered.corrupt_frames(), recovered.clock_ceiling),
        (99, 0, None)
    );
}

#[test]
fn the_greatest_ceiling_comes_back_from_log_and_snapshot() {
    let (fs, store) = store();
    let ceiling = Timestamp::from_bits;
    for bits in [7, 9] {
        store.reserve_clock(bits, ceiling(bits)).unwrap();
    }
    turn(&store);
    store.reserve_clock(3, ceiling(8)).unwrap();
    let stored = Some(Applied::Stored);
    assert_eq!(completions(&store), [(7, stored), (9, stored), (3, stored)]);
    assert_eq!(open(&fs.crash(Crash::Nothing)).1.clock_ceiling, Some(ceiling(9)));
    store.snapshot().unwrap();
    (1..60).for_each(|timestamp| put(&store, 1, timestamp));
    compact(&store);
    assert!(store.stats().compacted_segments > 1);
    let fs = fs.crash(Crash::Nothing);
    assert_eq!(open(&fs).1.clock_ceiling, Some(ceiling(9)));
    fs.remove(&snapshots(&fs)[0]).unwrap();
    assert_eq!(open(&fs).1.clock_ceiling, Some(ceiling(9)));
}

fn segments(fs: &FaultFs) -> Vec<PathBuf> {
    let dir = Path::new(DIR).join("log");
    let names = fs.list(&dir).unwrap();
    names.iter().filter(|name| name.ends_with(".qlog")).map(|name| dir.join(name)).collect()
}

/// Returns the segment file and offset of a key's record.
fn place(store: &Store, number: u64) -> (PathBuf, usize) {
    let entry = store.core.shards.get(store.core.position(key(number).as_bytes())).unwrap();
    let LogAddress { segment, offset } = entry.place();
    let path = Path::new(DIR).join("log").join(format!("{segment:016x}.qlog"));
    (path, usize::try_from(offset).unwrap())
}

/// Flips a bit in the value of a key's record.
fn damage(fs: &FaultFs, store: &Store, number: u64) {
    let (path, offset) = place(store, number);
    fs.tamper(&path, |bytes| bytes[offset + 40] ^= 1).unwrap();
}

#[test]
fn many_threads_recover_what_one_does() {
    let (fs, store) = store();
    (0..400).for_each(|id| put(&store, id * 7919 % 60, id * 101 % 997 + 1));
    store.reserve_clock(0, Timestamp::from_bits(77)).unwrap();
    turn(&store);
    for _ in 0..20 {
        // This leaves some records in the log twice.
        store.compact(600).unwrap();
        turn(&store);
    }
    let alone = open(&fs.crash(Crash::Nothing));
    let mut options = options();
    options.log.drive = Drive::Threads;
    let fs = Arc::new(fs.crash(Crash::Nothing));
    let together = Store::open(fs, DIR.as_ref(), &options, Box::new(|| {})).unwrap();
    let said = |(store, found): &(Store, Recovered)| {
        (store.digest(0..=u64::MAX), store.stats().live_bytes, found.records, found.clock_ceiling)
    };
    assert_eq!(said(&together), said(&alone));
    assert_eq!(contents(&together.0), contents(&alone.0));
}

#[test]
fn keys_are_listed_in_pages_of_so_many_bytes_without_their_values() {
    let (_, store) = store();
    (1..6).for_each(|number| put(&store, number, number));
    let all = store.scan(None, 9).unwrap().records;
    for (max_bytes, len) in [(0, 1), (1, 1), (u64::MAX, 2)] {
        let mut listed = Vec::new();
        let mut after = None;
        loop {
            let (page, may_go_on) = store.scan_keys(after.as_ref(), 2, max_bytes).unwrap();
            assert!(page.records.len() == len || !may_go_on);
            after = page.records.last().map(|(key, _)| key.clone());
            listed.extend(page.records);
            if !may_go_on {
                break;
            }
        }
        let emptied = |(key, record): &(Key, Record)| {
            let value = record.value.as_ref().map(|_| bytes::Bytes::new());
            (key.clone(), Record { value, ..record.clone() })
        };
        assert_eq!(listed, all.iter().map(emptied).collect::<Vec<_>>());
    }
}

/// Creates a partly compacted store with frames both before and after its snapshot.
fn with_snapshot() -> (FaultFs, BTreeMap<Key, Record>) {
    let (fs, store) = store();
    for timestamp in 1..150 {
        put(&store, timestamp % 40, timestamp);
        if timestamp == 50 || timestamp == 110 {
            compact(&store);
            store.snapshot().unwrap();
        }
    }
    compact(&store);
    assert!(store.stats().compacted_segments > 5);
    (fs.crash(Crash::Nothing), contents(&store))
}

fn keep(store: &Store, horizon: u64, text: &[u8]) {
    store.keep_notes(0, Timestamp::from_bits(horizon), text).unwrap();
    turn(store);
    assert_eq!(completions(store), [(0, Some(Applied::Stored))]);
}

/// Creates a store whose newest snapshot is damaged. The older snapshot still has records whose tombstones were
/// purged at `horizon` before the newer one was written.
fn only_an_older_snapshot(horizon: u64) -> FaultFs {
    let (fs, store) = store();
    for number in 1..=60 {
        put(&store, number, number * 7 + 1);
    }
    store.snapshot().unwrap();
    for number in 1..=30 {
        put(&store, number, number * 7 + 7);
        put(&store, 60, 500 + number);
    }
    keep(&store, horizon, b"");
    let dropped = if horizon > 0 { 30 } else { 0 };
    assert_eq!(store.drop_tombstones(None, usize::MAX), (dropped, None));
    store.snapshot().unwrap();
    compact(&store);
    let fs = fs.crash(Crash::Nothing);
    let newest = snapshots(&fs).into_iter().max().unwrap();
    fs.tamper(&newest, |bytes| bytes[50] ^= 1).unwrap();
    fs
}

#[test]
fn kept_sketches_are_those_of_the_records() {
    let fs = FaultFs::new();
    let options = StoreOptions { sketch_cells: 16, ..options() };
    let open = || {
        let open = Store::open(Arc::new(fs.clone()), DIR.as_ref(), &options, Box::new(|| {}));
        open.unwrap().0
    };
    // Ranges that cover half a bucket force a scan instead of using the maintained sketches.
    let halves = || (0..8_192_u64).map(|half| half << 51..=(half << 51 | u64::MAX >> 13));
    let sum = |store: &Store| {
        let sums = store.sketches(&[vec![0..=u64::MAX], halves().collect()], 16);
        assert_eq!(sums[0], sums[1]);
        sums[0].clone()
    };
    let store = open();
    (0..300).for_each(|timestamp| put(&store, timestamp % 200, timestamp + 1));
    let before = sum(&store);
    store.snapshot().unwrap();
    put(&store, 7, 1_000);
    let after = sum(&store);
    drop(store);
    assert_eq!(sum(&open()), after);
    let mut changed = after;
    changed.subtract(&before);
    let changed = changed.decode().expect("one key in sixteen cells");
    assert_eq!((changed.local.len(), changed.remote.len()), (1, 1));
    assert_eq!((changed.local[0].timestamp, changed.remote[0].timestamp), (1_000, 208));
}

#[test]
fn buckets_are_digested_as_far_as_ranges_go() {
    let (_fs, store) = store();
    (0..300).for_each(|timestamp| put(&store, timestamp, timestamp + 1));
    let bucket = |number: u64| number << 52..=(number << 52 | u64::MAX >> 12);
    let all: Vec<_> = (0..4_096).map(|number| vec![bucket(number)]).collect();
    assert_eq!(store.bucket_digests(&[0..=u64::MAX]), store.digests(&all));
    let third = (u64::MAX >> 12) / 3;
    let [low, high] = [0_u64, 2_000].map(|number| *bucket(number).start());
    let ranges = [low..=low + third, low + 2 * third..=high + third];
    let digests = store.bucket_digests(&ranges);
    assert_eq!(digests.len(), 2_001);
    let first = store.digest(ranges[0].clone());
    let first = first.combine(store.digest(low + 2 * third..=*bucket(0).end()));
    assert_eq!((digests[0], digests[2_000]), (first, store.digest(high..=high + third)));
}
