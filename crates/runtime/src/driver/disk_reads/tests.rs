use std::time::Duration;

use quorate_layout::{Layout, LayoutNode};
use quorate_local::{DataDir, LocalOptions, StartConfig};
use quorate_node::{PeerResponse, Refusal};
use quorate_record::{NodeId, Record, Timestamp, Version, Writer};
use quorate_ring::RingNode;
use quorate_storage::{Drive, fault::FaultFs};

use super::*;
use crate::{clock::now, this_process};

fn data_dir() -> DataDir {
    let id = NodeId::new("n1").unwrap();
    let layout = Layout::new(vec![LayoutNode::new(RingNode::new(id))], 8, 1, 1, 1).unwrap();
    let mut files = LocalOptions::default();
    for log in [&mut files.store.log, &mut files.hints.log] {
        log.drive = Drive::Manual;
        log.prepare_ahead_bytes = 4096;
        log.prepare_chunk_bytes = 4096;
    }
    let config = StartConfig::new(id, layout, this_process(None), files);
    quorate_local::start(Arc::new(FaultFs::new()), "/data".as_ref(), config, now, || {})
        .unwrap()
        .data_dir
}

fn cat() -> Key {
    Key::new("cat").unwrap()
}

/// Stores a record of the key `cat`.
fn put(data_dir: &DataDir, timestamp: u64) -> Record {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
    let record =
        Record::live(Version { timestamp: Timestamp::from_bits(timestamp), writer }, "meow");
    data_dir.store().apply(0, cat(), record.clone()).unwrap();
    data_dir.store().turn(Duration::ZERO);
    record
}

fn get(data_dir: &DataDir) -> DiskRead {
    DiskRead::forced(data_dir, &StoreOp::Get { key: cat(), known: None }).unwrap()
}

fn fetch(data_dir: &DataDir, max_bytes: usize) -> DiskRead {
    DiskRead::forced(data_dir, &StoreOp::Fetch { tokens: Vec::new(), max_bytes }).unwrap()
}

fn start_all(reads: &mut DiskReads) -> Vec<u64> {
    std::iter::from_fn(|| reads.start_next()).map(|(id, _)| id).collect()
}

#[test]
fn reads_wait_for_a_thread_in_order_and_a_full_queue_rejects() {
    let mut reads = DiskReads::new(8);
    let read = fetch(&data_dir(), 1);
    let threads = 8;
    let limit = MAX_PENDING as u64;
    assert!((0..limit).all(|id| reads.queue(id, read.clone()).is_none()));
    assert_eq!(start_all(&mut reads), Vec::from_iter(0..threads));
    let overloaded = StoreResult::Read(PeerResponse::Refused(Refusal::Overloaded));
    assert_eq!(reads.queue(limit, read.clone()), Some(overloaded));

    assert_eq!(reads.end(7, &read), [7]);
    assert_eq!(start_all(&mut reads), [threads]);
    assert_eq!(reads.queue(limit, read), None);
}

#[test]
fn the_cached_reads_of_a_long_step_take_at_most_half_of_the_queue() {
    let mut reads = DiskReads::new(8);
    let read = fetch(&data_dir(), 1);
    assert!(!reads.takes_cached_read(MAX_STEP_BYTES));
    for id in 0..MAX_PENDING as u64 / 2 {
        assert!(reads.takes_cached_read(MAX_STEP_BYTES + 1));
        reads.queue(id, read.clone());
    }
    assert!(!reads.takes_cached_read(MAX_STEP_BYTES + 1));
}

#[test]
fn large_reads_run_a_few_at_a_time() {
    let mut reads = DiskReads::new(MAX_RUNNING);
    let read = fetch(&data_dir(), MAX_RUNNING_BYTES / 2);
    assert!((0..4).all(|id| reads.queue(id, read.clone()).is_none()));
    assert_eq!(start_all(&mut reads), [0, 1]);
    reads.end(1, &read);
    assert_eq!(start_all(&mut reads), [2]);
}

#[test]
fn reads_of_a_key_share_a_result_unless_it_was_written_between_them() {
    let mut reads = DiskReads::new(MAX_RUNNING);
    let data_dir = data_dir();
    put(&data_dir, 1);
    let first = get(&data_dir);
    reads.queue(1, first.clone());
    assert_eq!(start_all(&mut reads), [1]);
    reads.queue(2, get(&data_dir));
    put(&data_dir, 2);
    reads.queue(3, get(&data_dir));
    assert_eq!(start_all(&mut reads), [3]);
    assert_eq!(reads.end(1, &first), [1, 2]);
    assert_eq!(reads.end(3, &get(&data_dir)), [3]);
    assert!(reads.by_record.is_empty() && reads.pending == 0 && reads.running_bytes == 0);
}

#[test]
fn a_key_that_was_absent_is_read_again_if_it_has_been_written_since() {
    let data_dir = data_dir();
    put(&data_dir, 1);
    let read = get(&data_dir);
    data_dir.store().forget(&[0..=u64::MAX], usize::MAX).unwrap();
    let absent = read.run(&data_dir);
    assert_eq!(read.clone().finish(&data_dir, absent.clone()).unwrap(), absent);
    let record = put(&data_dir, 2);
    let again = read.finish(&data_dir, absent).unwrap_err();
    assert_eq!(again.run(&data_dir), StoreResult::Read(PeerResponse::Found(Some(record))));
}
