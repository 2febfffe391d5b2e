//! Large frames are written without zeros ahead of them, and are as safe as small ones.

use std::{assert_matches, path::Path, sync::Arc, thread};

use quorate_storage::{
    Drive, Log, LogError, LogOptions, RealFs,
    fault::{Crash, Fault, FaultFs, FaultKind},
    fs::Fs,
};

use crate::scene::DIR;

const LARGE_BYTES: usize = 600 << 10;

/// Opens a log whose segments hold three large frames, and returns it with its payloads.
fn open_in(fs: Arc<dyn Fs>, dir: &Path, drive: Drive) -> (Log, Vec<Vec<u8>>) {
    let options = LogOptions {
        drive,
        segment_bytes: 2 << 20,
        max_payload_bytes: 4 << 20,
        queue_bytes: 8 << 20,
        prepare_ahead_bytes: 256 << 10,
        prepare_chunk_bytes: 64 << 10,
        ..LogOptions::default()
    };
    let mut payloads = Vec::new();
    let (log, _) =
        Log::open(fs, dir, &options, |_| {}, |it| payloads.push(it.payload.to_vec())).unwrap();
    (log, payloads)
}

fn open(fs: &FaultFs) -> (Log, Vec<Vec<u8>>) {
    open_in(Arc::new(fs.clone()), Path::new(DIR), Drive::Manual)
}

fn large_and_small() -> Vec<Vec<u8>> {
    (1..=8).zip([LARGE_BYTES, 100].into_iter().cycle()).map(|(byte, len)| vec![byte; len]).collect()
}

#[test]
fn a_large_frame_takes_a_few_file_operations() {
    let fs = FaultFs::new();
    let (log, _) = open(&fs);
    log.append(1, b"small").unwrap();
    let before = fs.operations();
    log.append(1, &vec![1; LARGE_BYTES]).unwrap();
    // Its zeros alone would take about 30 writes.
    assert!(fs.operations() - before <= 10, "{}", fs.operations() - before);
}

#[test]
fn a_large_frame_that_does_not_fit_is_rejected_without_a_trace() {
    let fs = FaultFs::new();
    let (log, _) = open(&fs);
    log.append(1, b"first").unwrap();
    fs.set_capacity(Some(fs.used_bytes() + (100 << 10)));
    assert_matches!(log.append(1, &vec![1; LARGE_BYTES]), Err(LogError::NoSpace));
    log.append(1, b"later").unwrap();
    assert_eq!(open(&fs.crash(Crash::Nothing)).1, [b"first", b"later"]);
}

#[test]
fn acknowledged_frames_survive_a_power_failure_at_any_operation() {
    survive_power_failures(&large_and_small());
}

#[test]
fn frames_that_exceed_a_segment_survive_a_power_failure_at_any_operation() {
    survive_power_failures(&[vec![1; 100], vec![2; 2 << 20], vec![3; 3 << 20], vec![4; 100]]);
}

fn survive_power_failures(payloads: &[Vec<u8>]) {
    for operations in 0.. {
        let fs = FaultFs::new();
        let (log, _) = open(&fs);
        let at = fs.operations() + operations;
        fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: at }));
        let count = payloads.iter().take_while(|it| log.append(1, it).is_ok()).count();
        let (_, found) = open(&fs.crash(Crash::Random(at)));
        assert!(found.len() >= count && payloads.starts_with(&found), "operation {at}");
        if count == payloads.len() {
            break;
        }
    }
}

#[test]
fn the_preallocation_thread_overwrites_no_frame() {
    let dir = tempfile::tempdir().unwrap();
    let payloads = large_and_small();
    let open = || open_in(Arc::new(RealFs), dir.path(), Drive::Threads);
    let (log, _) = open();
    let mut written: Vec<_> = thread::scope(|scope| {
        let write = || {
            Vec::from_iter(
                payloads.iter().cycle().take(40).map(|it| (log.append(1, it).unwrap(), it)),
            )
        };
        [(); 3].map(|()| scope.spawn(write)).into_iter().flat_map(|it| it.join().unwrap()).collect()
    });
    drop(log);
    written.sort_by_key(|(seq, _)| *seq);
    assert!(open().1.iter().eq(written.into_iter().map(|(_, payload)| payload)));
}
