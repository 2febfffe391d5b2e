//! A disk that runs full fails what does not fit, breaks nothing, and is used again when there is room.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{assert_matches, io::ErrorKind};

use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};
use quorate_storage::fault::{Allocation, Crash, Fault, FaultFs, FaultKind};
use quorate_storage::fs::Fs;
use quorate_storage::{
    Log, LogError, LogOptions, Meta, Step, Store, StoreOptions, SyncPolicy, restore,
};

use crate::scene::{DIR, append, genuine, kind_of, open, payload, segments, small, submit};

#[test]
fn what_does_not_fit_fails_without_poisoning_and_fits_again_when_space_is_back() {
    let fs = FaultFs::new();
    let log = open(&fs, &small()).log;
    append(&log, 1..=10);
    fs.set_capacity(Some(fs.used_bytes()));
    let mut last = 10;
    let error = loop {
        match log.append(kind_of(last + 1), &payload(last + 1)) {
            Ok(seq) => last = seq,
            Err(error) => break error,
        }
        assert!(last < 1000, "the disk never ran full");
    };
    assert_matches!(error, LogError::NoSpace);
    for _ in 0..3 {
        assert_matches!(log.append(1, &[0; 600]), Err(LogError::NoSpace));
    }
    assert!(log.poisoned().is_none());
    fs.set_capacity(None);
    append(&log, last + 1..=last + 60);
    drop(log);
    let seqs = genuine(&open(&fs, &small()).frames);
    assert!(seqs.into_iter().eq(1..=last + 60));
}

#[test]
fn each_frame_of_a_batch_on_a_full_disk_gets_its_own_outcome() {
    let fs = FaultFs::new();
    let log = open(&fs, &small()).log;
    append(&log, 1..=3);
    fs.set_capacity(Some(fs.used_bytes() + 4096));
    let mut tickets = Vec::new();
    for seq in 4..=80 {
        tickets.push(log.submit(kind_of(seq), &payload(seq)).unwrap());
    }
    log.turn(Duration::ZERO);
    let outcomes: Vec<_> = tickets.iter().map(|ticket| log.wait(*ticket).ok()).collect();
    let stored: Vec<u64> = outcomes.iter().flatten().copied().collect();
    let count = stored.len();
    assert!(stored.iter().copied().eq(4..4 + count as u64), "{stored:?}");
    assert!(
        outcomes[count..].iter().all(Option::is_none),
        "an ack after a refusal in one batch: {outcomes:?}"
    );
    assert!(count < 77);
    fs.set_capacity(None);
    let next = 4 + count as u64;
    append(&log, next..=next + 5);
    // Old tickets keep their outcomes, although later frames have used the numbers.
    let again: Vec<_> = tickets.iter().map(|ticket| log.wait(*ticket).ok()).collect();
    assert_eq!(again, outcomes);
}

#[test]
fn recycling_makes_room_on_a_full_disk() {
    for allocation in [Allocation::OnWrite, Allocation::CopyOnWriteByDefault] {
        let fs = FaultFs::new();
        fs.set_allocation(allocation);
        let log = open(&fs, &small()).log;
        append(&log, 1..=100);
        fs.set_capacity(Some(fs.used_bytes()));
        let mut last = 100;
        while let Ok(seq) = log.append(kind_of(last + 1), &payload(last + 1)) {
            last = seq;
        }
        log.recycle_below(last).unwrap();
        append(&log, last + 1..=last + 40);
        assert_eq!(log.stats().segments, 2, "what was full, and where the freed space went");
    }
}

#[test]
fn with_default_options_a_log_needs_no_more_space_than_it_prepares() {
    let fs = FaultFs::new();
    fs.set_capacity(Some(16 << 20));
    let options = LogOptions { drive: quorate_storage::Drive::Manual, ..LogOptions::default() };
    let log = open(&fs, &options).log;
    let payload = vec![7; 64 << 10];
    let mut appended = 0;
    while log.append(1, &payload).is_ok() {
        appended += 1;
    }
    assert!(appended > 200, "{appended} frames of 64 KiB fit into 16 MiB");
    assert!(log.poisoned().is_none());
}

#[test]
fn a_reopened_full_disk_serves_what_it_has() {
    let fs = FaultFs::new();
    let log = open(&fs, &small()).log;
    submit(&log, 1..=30);
    drop(log);
    fs.set_capacity(Some(0));
    let opened = open(&fs, &small());
    assert_eq!(genuine(&opened.frames).len(), 30);
    // Room that was prepared earlier is still used.
    let mut last = 30;
    let error = loop {
        match opened.log.append(kind_of(last + 1), &payload(last + 1)) {
            Ok(seq) => last = seq,
            Err(error) => break error,
        }
    };
    assert_matches!(error, LogError::NoSpace);
    fs.set_capacity(None);
    append(&opened.log, [last + 1]);
}

/// All frames of a log whose kind is 1, by sequence number.
fn frames(fs: &FaultFs, options: &LogOptions) -> Vec<(u64, Vec<u8>)> {
    let mut frames = Vec::new();
    let keep = |frame: quorate_storage::Frame<'_>| frames.push((frame.seq, frame.payload.to_vec()));
    let (_, found) =
        Log::open(Arc::new(fs.clone()), Path::new(DIR), options, |_| {}, keep).unwrap();
    assert_eq!(found.damages, []);
    frames
}

/// Whether a submission failed because the disk is full, whatever is on it of the submission.
fn is_full(error: &LogError) -> bool {
    match error {
        LogError::NoSpace => true,
        LogError::Poisoned { cause } => cause.kind() == ErrorKind::StorageFull,
        _ => false,
    }
}

/// The files as the next process finds them if this one ends now.
fn restarted(fs: &FaultFs) -> FaultFs {
    let fs = fs.fork();
    fs.set_fault(None);
    fs.set_capacity(None);
    fs
}

fn no_space(fs: &FaultFs, skip: u64, sticky: bool) {
    let at = fs.operations() + skip;
    fs.set_fault(Some(Fault { at, kind: FaultKind::NoSpace, sticky, seed: at }));
}

#[test]
fn whichever_operation_finds_no_room_the_log_takes_writes_again_and_keeps_what_it_acknowledged() {
    let interval = SyncPolicy::Interval(Duration::from_secs(3));
    for sync in [SyncPolicy::Always, interval, SyncPolicy::Os] {
        let options = LogOptions { sync, segment_bytes: 4096, max_payload_bytes: 2048, ..small() };
        for (at, sticky) in (0..).flat_map(|at| [(at, false), (at, true)]) {
            let fs = FaultFs::new();
            let log = open(&fs, &options).log;
            no_space(&fs, at, sticky);
            let first = fs.operations();
            let context = format!("{sync:?}, operation {at}, sticky {sticky}");
            let mut acked = Vec::new();
            let mut refused_late = 0;
            for name in 1..=50 {
                if name == 30 {
                    fs.set_fault(None);
                }
                log.turn(Duration::from_secs(name));
                match log.append(1, &payload(name)) {
                    Ok(seq) => acked.push((seq, payload(name))),
                    Err(error) => {
                        assert!(is_full(&error), "{context}: {error}");
                        refused_late += u64::from(name >= 30);
                        if matches!(error, LogError::NoSpace) {
                            let found = frames(&restarted(&fs), &options);
                            let is_there = found.iter().any(|(_, found)| *found == payload(name));
                            assert!(!is_there, "{context}: a refused frame may not be found");
                        }
                    }
                }
            }
            assert!(refused_late <= 1, "{context}: an error is reported to the writer once");
            log.turn(Duration::from_secs(60));
            log.sync().unwrap();
            for crash in [Crash::Nothing, Crash::Everything, Crash::Random(at)] {
                assert!(frames(&fs.crash(crash), &options) == acked, "{context}, {crash:?}");
            }
            if fs.operations() - first < at {
                assert!(at > 100 && acked.len() == 50);
                break;
            }
        }
    }
}

#[test]
fn a_length_that_a_full_disk_did_not_save_is_set_again_before_the_file_becomes_a_segment() {
    let options = LogOptions { segment_bytes: 64 << 10, ..small() };
    for (at, seed) in (0..30).flat_map(|at| (0..4).map(move |seed| (at, seed))) {
        let fs = FaultFs::new();
        let log = open(&fs, &options).log;
        let at = fs.operations() + at;
        fs.set_fault(Some(Fault { at, kind: FaultKind::NoSpace, sticky: false, seed }));
        let acked = (0..9).filter(|_| log.append(1, b"short").is_ok()).count();
        assert!(acked >= 7, "operation {at}");
        assert_eq!(frames(&fs.crash(Crash::Nothing), &options).len(), acked, "operation {at}");
    }
}

#[test]
fn writes_that_a_full_sync_refused_are_not_acknowledged_by_the_next_one() {
    let fs = FaultFs::new();
    // All the room is there already, so that the next write is followed by its sync.
    let options = LogOptions { prepare_ahead_bytes: 1, prepare_chunk_bytes: 5632, ..small() };
    let log = open(&fs, &options).log;
    for name in 1..=3 {
        log.append(1, &payload(name)).unwrap();
    }
    no_space(&fs, 1, false);
    let tickets: Vec<_> = (4..=6).map(|name| log.submit(1, &payload(name)).unwrap()).collect();
    for ticket in tickets {
        // Not `NoSpace`, which says that nothing was written: after a restart they would be found.
        let outcome = log.wait(ticket);
        assert_matches!(&outcome, Err(error @ LogError::Poisoned { .. }) if is_full(error));
    }
    assert!(log.poisoned().is_none());
    assert_eq!(log.stats().last_seq, 3);
    assert_eq!(frames(&restarted(&fs), &options).len(), 6);
    for name in 7..=8 {
        assert_eq!(log.append(1, &payload(name)).unwrap(), name - 3);
    }
    for crash in [Crash::Nothing, Crash::Everything] {
        let kept = [(1, 1), (2, 2), (3, 3), (4, 7), (5, 8)].map(|(seq, name)| (seq, payload(name)));
        assert_eq!(frames(&fs.crash(crash), &options), kept, "{crash:?}");
    }
}

#[test]
fn acknowledged_writes_that_the_kernel_dropped_after_a_full_sync_end_the_log() {
    let fs = FaultFs::new();
    let options = LogOptions { sync: SyncPolicy::Os, prepare_ahead_bytes: 1, ..small() };
    let log = open(&fs, &options).log;
    log.append(1, b"synced").unwrap();
    log.sync().unwrap();
    log.append(1, b"dropped").unwrap();
    no_space(&fs, 0, false);
    assert_matches!(log.sync(), Err(LogError::NoSpace));
    assert_matches!(log.append(1, b"refused"), Err(LogError::NoSpace));
    let segment = &segments(&fs)[0];
    fs.tamper(segment, |bytes| bytes[512 + 32..].fill(0)).unwrap();
    assert_matches!(log.sync(), Err(LogError::Poisoned { .. }));
    assert!(log.poisoned().is_some());
}

#[test]
fn holes_in_a_recycled_segment_are_filled_before_frames_are_written_there() {
    // Two large frames leave room that a third does not fit into, and that nothing was written to.
    let options = LogOptions { segment_bytes: 24 << 10, max_payload_bytes: 9000, ..small() };
    for is_reopened in [false, true] {
        let fs = FaultFs::new();
        let mut log = open(&fs, &options).log;
        for _ in 0..6 {
            log.append(1, &[7; 9000]).unwrap();
        }
        if is_reopened {
            drop(log);
            let replayed = |_: quorate_storage::Frame<'_>| {};
            (log, _) = Log::open(Arc::new(fs.clone()), Path::new(DIR), &options, |_| {}, replayed)
                .unwrap();
        }
        log.recycle_below(5).unwrap();
        fs.set_capacity(Some(fs.used_bytes()));
        for _ in 0..2 {
            log.append(1, &[8; 9000]).expect("the recycled segment has room for it");
        }
        let refused = (0..10).find_map(|_| log.append(1, &[9; 500]).err());
        assert_matches!(refused, Some(LogError::NoSpace));
        fs.set_capacity(None);
        log.append(1, &[9; 500]).unwrap();
    }
}

#[test]
fn where_overwriting_takes_room_a_full_disk_refuses_writes_and_takes_them_again() {
    let options = LogOptions { segment_bytes: 24 << 10, max_payload_bytes: 9000, ..small() };
    for free_pages in 0..8 {
        let fs = FaultFs::new();
        fs.set_allocation(Allocation::CopyOnWrite);
        let log = open(&fs, &options).log;
        let mut acked = Vec::new();
        let mut append = |log: &Log, name: u64| {
            let payload = payload(name).repeat(1 + usize::try_from(name % 20).unwrap());
            let outcome = log.append(1, &payload);
            acked.extend(outcome.iter().map(|seq| (*seq, payload.clone())));
            outcome
        };
        assert!((1..=20).all(|name| append(&log, name).is_ok()));
        fs.set_capacity(Some(fs.used_bytes() + free_pages * 4096));
        let refused: Vec<_> = (21..=80).filter_map(|name| append(&log, name).err()).collect();
        assert!(refused.len() > 10, "{free_pages}");
        assert!(refused.iter().all(is_full), "{free_pages}: {refused:?}");
        fs.set_capacity(None);
        assert!((81..=100).all(|name| append(&log, name).is_ok()));
        assert!(frames(&fs.crash(Crash::Nothing), &options) == acked, "{free_pages}");
    }
}

#[test]
fn segments_that_copy_on_write_are_replaced_in_turn() {
    let fs = FaultFs::new();
    let log = open(&fs, &small()).log;
    append(&log, 1..=100);
    // The segments so far were written without the setting.
    fs.set_allocation(Allocation::CopyOnWriteByDefault);
    for round in 2..=4 {
        log.recycle_below(round * 100 - 20).unwrap();
        append(&log, round * 100 - 99..=round * 100);
    }
    for segment in segments(&fs) {
        assert!(fs.open(&segment).unwrap().avoid_copy_on_write(), "{}", segment.display());
    }
}

/// Fills the disk below a store, checks that it refuses writes, makes room, and checks that it takes them.
fn fill_and_empty(fs: &FaultFs, store: &Store, context: &str) {
    let put = |number: u64| {
        let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
        let version = Version { timestamp: Timestamp::from_wall_ms(1_000_000 + number), writer };
        let record = Record::live(version, vec![7; 512]);
        store.apply(number, Key::new(format!("s{}", number % 4)).unwrap(), record).unwrap();
        store.turn(Duration::ZERO);
        let mut done = Vec::new();
        store.take_completions(&mut done);
        done.pop().expect("a turn settles everything").outcome
    };
    fs.set_capacity(Some(fs.used_bytes()));
    let refused = (0..1000).find_map(|number| put(number).err());
    assert!(refused.as_ref().is_some_and(is_full), "{context}: {refused:?}");
    fs.set_capacity(None);
    for number in 1000..1100 {
        assert!(put(number).is_ok(), "{context}: write {number} with room");
    }
}

#[test]
fn a_store_writes_again_after_a_full_disk_whatever_its_segments_went_through() {
    let token_of = |key: &[u8]| key.iter().fold(7, |hash, byte| hash * 31 + u64::from(*byte));
    let log = LogOptions {
        segment_bytes: 32 << 10,
        max_payload_bytes: 9 << 10,
        prepare_ahead_bytes: 4096,
        prepare_chunk_bytes: 1024,
        ..small()
    };
    let options = StoreOptions { log, ..StoreOptions::new(token_of) };
    let open = |fs: &FaultFs, dir: &str| {
        Store::open(Arc::new(fs.clone()), dir.as_ref(), &options, Box::new(|| {})).unwrap().0
    };
    for allocation in [
        Allocation::OnWrite,
        Allocation::OnSync,
        Allocation::CopyOnWriteByDefault,
        Allocation::CopyOnWrite,
    ] {
        let fs = FaultFs::new();
        fs.set_allocation(allocation);
        let store = open(&fs, "/data");
        // Two fit into a segment, and the room behind them stays a hole.
        for number in 0..20 {
            let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
            let version = Version { timestamp: Timestamp::from_wall_ms(number), writer };
            let record = Record::live(version, vec![7; 8 << 10]);
            store.apply(number, Key::new("big").unwrap(), record).unwrap();
            store.turn(Duration::ZERO);
            while !matches!(store.compact(1 << 20).unwrap(), Step::Idle) {
                store.turn(Duration::ZERO);
            }
        }
        store.take_completions(&mut Vec::new());
        let meta = Meta { node: NodeId::new("n1").unwrap(), cluster: 9, incarnation: 1 };
        store.backup("/backup".as_ref(), meta, 1).unwrap();
        fill_and_empty(&fs, &store, &format!("{allocation:?}, large values"));
        drop(store);
        restore(&fs, "/backup".as_ref(), &fs, "/new".as_ref(), None, 77, &mut |_, _| {}).unwrap();
        fill_and_empty(&fs, &open(&fs, "/new"), &format!("{allocation:?}, restored"));
    }
}
