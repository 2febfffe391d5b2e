//! Tests of the contents of snapshots, and of recovery without one.

use std::assert_matches;

use super::*;

#[test]
fn an_interrupted_snapshot_gives_its_room_back_at_the_next_opening() {
    let (fs, store) = store();
    put(&store, 1, 1);
    drop(store);
    let before = fs.used_bytes();
    let interrupted = unfinished_path(&Path::new(DIR).join("snapshot"));
    fs.create(&interrupted).unwrap().write_at(&[1; 100_000], 0).unwrap();
    let (store, found) = open(&fs);
    assert_eq!((get(&store, 1), found.bad_snapshots.len()), (Some(record(1)), 0));
    assert!(fs.used_bytes() < before + 100_000);
}

#[test]
fn a_snapshot_that_does_not_fit_leaves_everything_as_it_was() {
    let (fs, store) = store();
    (1..60).for_each(|timestamp| put(&store, timestamp, timestamp));
    fs.set_capacity(Some(fs.used_bytes()));
    assert_matches!(store.snapshot(), Err(SnapshotError::NoSpace));
    let used = fs.used_bytes();
    assert_matches!(store.snapshot(), Err(SnapshotError::NoSpace));
    assert_eq!(fs.used_bytes(), used);
    fs.set_capacity(None);
    assert_eq!(store.snapshot().unwrap().records, 59);
}

#[test]
fn a_snapshot_that_could_not_be_read_once_covers_nothing_later() {
    let (fs, store) = store();
    (0..4).for_each(|number| put(&store, number, number + 1));
    store.snapshot().unwrap();
    drop(store);
    // The log loses its tail, which the snapshot covers, and the snapshot is temporarily unreadable.
    let segment = Path::new(DIR).join("log/0000000000000001.qlog");
    fs.tamper(&segment, |bytes| {
        let from = bytes.windows(10).rposition(|it| it == b"value 0000").unwrap() - 80;
        bytes[from..from + 300].fill(0);
    })
    .unwrap();
    let reads_snapshot = (0..).find(|at| {
        let fs = fs.fork();
        let at = fs.operations() + at;
        fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: false, seed: 1 }));
        let opened = Store::open(Arc::new(fs), DIR.as_ref(), &options(), Box::new(|| {}));
        opened.is_ok_and(|(_, found)| found.snapshot.is_none())
    });
    let at = fs.operations() + reads_snapshot.unwrap();
    fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: false, seed: 1 }));
    let (store, found) = open(&fs);
    assert_eq!((found.snapshot, found.bad_snapshots.len()), (None, 1));
    put(&store, 9, 100);
    drop(store);
    let (store, found) = open(&fs);
    assert_eq!((get(&store, 9), found.bad_snapshots.len()), (Some(record(100)), 0));
}

#[test]
fn writes_during_a_snapshot_are_kept() {
    let (fs, store) = store();
    (0..600).for_each(|timestamp| put(&store, timestamp, timestamp + 1));
    let syncs = std::cell::Cell::new(0);
    let dir = Path::new(DIR).join("snapshot");
    // These writes are in flight while the index is copied, and become durable when the snapshot syncs the log.
    (0..600).step_by(7).for_each(|number| {
        store.apply(0, key(number), record(number + 2000)).unwrap();
    });
    let sync = || {
        syncs.set(syncs.get() + 1);
        store.sync()
    };
    let info = publish(&fs, &dir, 1, &store.core.shards, sync).unwrap();
    assert_eq!((info.records, syncs.get()), (600, 1));
    let before = contents(&store);
    assert_eq!(before[&key(7)], record(2007));
    let (store, recovered) = open(&fs.crash(Crash::Nothing));
    assert_eq!(recovered.snapshot.unwrap(), info);
    assert_eq!((recovered.records, contents(&store)), (600 + 86, before));
}

#[test]
fn a_snapshot_names_nothing_that_is_not_durable() {
    let mut options = options();
    options.log.sync = SyncPolicy::Os;
    let fs = FaultFs::new();
    let reopen = |fs: &FaultFs| {
        Store::open(Arc::new(fs.clone()), DIR.as_ref(), &options, Box::new(|| {})).unwrap().0
    };
    let store = reopen(&fs);
    (1..30).for_each(|number| put(&store, number, number));
    store.snapshot().unwrap();
    let before = contents(&store);
    for seed in 0..20 {
        assert_eq!(contents(&reopen(&fs.crash(Crash::Random(seed)))), before);
    }
}

#[test]
fn a_snapshot_shortens_the_replay_and_the_one_before_is_kept() {
    let (fs, store) = store();
    for timestamp in 1..400 {
        put(&store, timestamp % 40, timestamp);
        if store.snapshot_due() {
            store.snapshot().unwrap();
        }
    }
    assert!(store.stats().snapshots > 10);
    assert_eq!(snapshots(&fs).len(), 2);
    let before = contents(&store);
    store.close().unwrap();
    let (store, recovered) = open(&fs.crash(Crash::Nothing));
    assert_eq!((contents(&store), recovered.records), (before, 40));
}

#[test]
fn without_a_good_snapshot_the_log_gives_the_same() {
    let (fs, before) = with_snapshot();
    let newest = snapshots(&fs).pop().unwrap();
    let digest = open(&fs.fork()).0.digest(0..=u64::MAX);
    for bad in [None, Some(100)] {
        let fs = fs.fork();
        match bad {
            None => snapshots(&fs).iter().for_each(|path| fs.remove(path).unwrap()),
            Some(at) => fs.tamper(&newest, |bytes| bytes[at] ^= 1).unwrap(),
        }
        let (store, recovered) = open(&fs);
        assert_eq!((contents(&store), store.digest(0..=u64::MAX)), (before.clone(), digest));
        assert_eq!(recovered.bad_snapshots.len(), usize::from(bad.is_some()));
        assert_eq!((recovered.damages.len(), recovered.lost_records), (0, 0));
        store.snapshot().unwrap();
        assert_eq!(contents(&open(&fs.crash(Crash::Nothing)).0), before);
    }
}

#[test]
fn a_snapshot_of_another_version_is_refused() {
    let (fs, _) = with_snapshot();
    fs.tamper(&snapshots(&fs).pop().unwrap(), |bytes| {
        bytes[8] = 9;
        let crc = crate::log::frame::checksum(0, &bytes[..40]);
        bytes[40..44].copy_from_slice(&crc.to_le_bytes());
    })
    .unwrap();
    let error = Store::open(Arc::new(fs), DIR.as_ref(), &options(), Box::new(|| {})).err().unwrap();
    assert_matches!(error, OpenError::Version { found: 9, supported: 5, .. });
}

#[test]
fn a_snapshot_cut_anywhere_or_with_any_bit_flipped_is_never_believed() {
    let (fs, store) = store();
    (1..6).for_each(|timestamp| put(&store, timestamp, timestamp));
    let info = store.snapshot().unwrap();
    let whole = fs.contents(&info.path).unwrap();
    let read = |bytes: &[u8]| {
        fs.tamper(&info.path, |file| *file = bytes.to_vec()).unwrap();
        snapshot::read(&fs, &info.path, info.number, &mut |_| {}).map(|contents| contents.info)
    };
    assert_eq!(read(&whole).unwrap(), info);
    for len in 0..whole.len() {
        assert_matches!(read(&whole[..len]), Err(BadSnapshot::Damaged { .. }), "{len} bytes");
    }
    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_matches!(read(&bytes), Err(BadSnapshot::Damaged { .. }), "bit {bit}");
    }
    assert!(read(&[&whole[..], &[0]].concat()).is_err());
}

#[test]
fn the_bytes_of_a_snapshot_are_frozen() {
    let (fs, store) = store();
    store.reserve_clock(0, Timestamp::from_bits(0x0102)).unwrap();
    put(&store, 1, 0x0705);
    store.keep_notes(1, Timestamp::from_bits(0x0304), b"hi").unwrap();
    turn(&store);
    let bytes = fs.contents(&store.snapshot().unwrap().path).unwrap();
    assert_eq!(bytes[..24], *b"QUORSNAP\x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0");
    assert_eq!(bytes[24..40], [7; 16]);
    let mut chain = crate::log::frame::checksum(0, &bytes[..40]);
    assert_eq!(bytes[40..48], [chain.to_le_bytes(), [0; 4]].concat());
    let position = store.core.position(key(1).as_bytes());
    let [token, check] = [position.token, position.check].map(u64::to_le_bytes);
    let content = record(0x0705).content_hash().to_le_bytes();
    let mut frame = Vec::new();
    encode_record(&key(1), &record(0x0705), &mut frame);
    let units = u8::try_from((24 + frame.len()).div_ceil(8)).unwrap();
    let size = [units << 2]; // no flags
    let entry = [&token[..7], &check, &content, &[0], &[0], &[1], &[68], &size];
    let blocks: [Vec<u8>; 4] = [
        [&[1], &[1, 0, 0, 0, 0, 0, 0, 0][..], b"\x02n1"].concat(),
        [&[2], &token[7..], &[5, 7, 0, 0, 0, 0, 0, 0], &entry.concat()].concat(),
        [
            &[4],
            &[1, 512 + 32 + u64::from(units) * 8, 1, 0x0304_u64].map(u64::to_le_bytes).concat()[..],
            b"hi",
        ]
        .concat(),
        [&[3], &[3, 0x0102, 1, 512, 1_u64].map(u64::to_le_bytes).concat()[..]].concat(),
    ];
    let mut at = 48;
    for (number, block) in blocks.iter().enumerate() {
        let len = u32::try_from(block.len()).unwrap().to_le_bytes();
        chain = crate::log::frame::checksum(crate::log::frame::checksum(chain, &len), block);
        let expected = [&len[..], &chain.to_le_bytes(), block].concat();
        assert_eq!(bytes[at..at + expected.len()], expected, "block {number}");
        at += expected.len();
    }
    assert_eq!(bytes.len(), at);
}

#[test]
fn a_snapshot_that_was_loaded_survives_a_power_failure() {
    let (fs, store) = store();
    put(&store, 1, 1);
    let info = store.close().unwrap();
    // The process is killed between renaming the snapshot and syncing its directory.
    let dir = Path::new(DIR).join("snapshot");
    fs.rename(&info.path, &unfinished_path(&dir)).unwrap();
    fs.sync_dir(&dir).unwrap();
    fs.rename(&unfinished_path(&dir), &info.path).unwrap();
    assert_eq!(open(&fs).1.snapshot.as_ref(), Some(&info));
    assert_eq!(open(&fs.crash(Crash::Nothing)).1.snapshot, Some(info));
}
