use std::{assert_matches, time::Duration};

use bytes::Bytes;
use quorate_quorum::Failure;
use quorate_record::Timestamp;

use super::*;
use crate::{
    KeyListEntry, LogChanges, LogPage, LogRead, LogStart, PeerRequest, PeerResponse, Refusal,
    Rejection, Reply, WatchCommand, WireFormat,
    context::{
        routing::Origin,
        waiters::{LogsStore, StoreWaiter},
    },
    testing::{MS, START_MS, Surroundings, id, key, version},
};

const TIMEOUT: Duration = Duration::from_secs(1);
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// One watch in a cluster of three nodes.
struct Case {
    surroundings: Surroundings,
    streams: Streams,
    command: WatchCommand,
    stream: u64,
}

/// A page at the end of a log, with these keys and versions.
fn page(records: &[(&str, u64)]) -> LogChanges {
    let entry = |&(name, ms)| KeyListEntry::new(key(name), version(ms), Some(version(ms)), None);
    let records = records.iter().map(entry).collect();
    let page = LogPage { records, is_end: true, ..LogPage::default() };
    LogChanges::new(page, 1, version(0).timestamp, Timestamp::ZERO)
}

/// A page after a removed segment, from a node with this purge horizon.
fn skipped(horizon_ms: u64) -> LogChanges {
    let page = LogPage { has_skipped: true, ..LogPage::default() };
    LogChanges::new(page, 1, version(0).timestamp, version(horizon_ms).timestamp)
}

impl Case {
    fn new() -> Self {
        let surroundings = Surroundings::new(3);
        let command = WatchCommand::new(Bytes::new());
        let mut case = Self { surroundings, streams: Streams::default(), command, stream: 0 };
        case.resume();
        case
    }

    fn open() -> Self {
        let mut case = Self::new();
        NODES.into_iter().for_each(|node| case.respond(node, page(&[])));
        assert_eq!(case.reply(), Some(Ok(vec![])));
        case
    }

    /// Continues the watch as another coordinator would.
    fn resume(&mut self) {
        self.streams = Streams::default();
        self.command.stream = None;
        self.stream = self.surroundings.context().fresh_id() + 1;
        self.next().unwrap();
    }

    fn next(&mut self) -> Result<(), Rejection> {
        self.surroundings.pass(10 * MS);
        self.streams.command(7, self.command.clone(), TIMEOUT, &mut self.surroundings.context())
    }

    fn end_call(&mut self, node: &str, outcome: Result<PeerResponse, Failure>) {
        self.streams.responded(self.stream, id(node), outcome, &mut self.surroundings.context());
    }

    fn respond(&mut self, node: &str, changes: LogChanges) {
        self.end_call(node, Ok(PeerResponse::Log(Box::new(changes))));
    }

    fn wait(&mut self, time: Duration) {
        self.surroundings.pass(time);
        self.streams.timer_fired(self.stream, &mut self.surroundings.context());
    }

    fn reply(&mut self) -> Option<Result<Vec<String>, Rejection>> {
        Some(match self.surroundings.replies().pop()?.1 {
            Reply::Changes(batch) => {
                self.command.continue_after(&batch);
                Ok(batch.changes.iter().map(|change| change.key.to_string()).collect())
            }
            Reply::Rejected(why) => Err(why),
            other => panic!("{other:?}"),
        })
    }
}

#[test]
fn a_change_is_reported_once_for_all_owners_and_internal_keys_are_hidden() {
    let mut case = Case::open();
    case.next().unwrap();
    case.respond("n1", page(&[("cat", 2), ("quorate-import/x", 2)]));
    assert_eq!(case.reply(), Some(Ok(vec![key("cat").to_string()])));
    case.respond("n2", page(&[("cat", 1), ("cat", 2), ("dog", 1)]));
    case.next().unwrap();
    assert_eq!(case.reply(), Some(Ok(vec![key("dog").to_string()])));
}

#[test]
fn a_value_that_is_stored_again_keeps_its_version_and_gets_a_later_order() {
    let mut case = Case::open();
    case.next().unwrap();
    let mut changes = page(&[("cat", 2), ("cat", 3)]);
    changes.page.records[1].name = Some(version(1));
    case.respond("n1", changes);
    let Some((_, Reply::Changes(batch))) = case.surroundings.replies().pop() else { panic!() };
    let reported: Vec<_> = batch.changes.iter().map(|it| (it.version, it.order)).collect();
    assert_eq!(reported, [(version(2), version(2)), (version(1), version(3))]);
}

#[test]
fn a_watch_starts_with_two_of_three_owners_and_later_reads_the_third_by_timestamp() {
    let mut case = Case::new();
    case.respond("n1", page(&[]));
    case.respond("n2", page(&[]));
    assert_eq!(case.reply(), None);
    case.wait(300 * MS);
    assert_eq!(case.reply(), Some(Ok(vec![])));
    case.next().unwrap();
    let (_, request) = case.surroundings.requests().pop().unwrap();
    let read = LogRead::new(Bytes::new(), LogStart::Since, version(0).timestamp);
    assert_eq!(request, PeerRequest::ReadLog(Box::new(read)));
}

#[test]
fn a_node_without_a_write_floor_does_not_lower_a_new_position() {
    let floor = version(9).timestamp;
    let horizon = version(5).timestamp;
    for rebuilt in NODES {
        let mut case = Case::new();
        for node in NODES {
            let intact = LogChanges { floor, horizon, ..page(&[]) };
            case.respond(node, if node == rebuilt { page(&[]) } else { intact });
        }
        assert_eq!(case.reply(), Some(Ok(vec![])));
        assert_eq!(case.command.after.unwrap().since(), floor, "{rebuilt}");
    }
}

#[test]
fn a_watch_is_rejected_if_too_few_nodes_support_it() {
    let mut case = Case::new();
    case.respond("n1", page(&[]));
    case.end_call("n2", Ok(PeerResponse::Unsupported));
    case.end_call("n3", Err(Failure::Unknown));
    case.wait(TIMEOUT);
    assert_eq!(case.reply(), Some(Err(Rejection::TooFewLogs { needed: 2 })));
}

#[test]
fn compaction_alone_does_not_invalidate_a_position() {
    let mut case = Case::open();
    case.resume();
    NODES.into_iter().for_each(|node| case.respond(node, skipped(0)));
    assert_eq!(case.reply(), Some(Ok(vec![])));
}

#[test]
fn a_position_is_gone_once_every_owner_has_removed_purged_records() {
    let mut case = Case::open();
    case.resume();
    case.respond("n1", skipped(5));
    case.respond("n2", skipped(5));
    case.respond("n3", page(&[]));
    assert_eq!(case.reply(), Some(Ok(vec![])));
    // The position remembers the first two gaps.
    case.resume();
    case.respond("n3", skipped(5));
    assert_eq!(case.reply(), Some(Err(Rejection::PositionGone)));
}

#[test]
fn a_client_that_does_not_ask_causes_no_reads_and_loses_its_place_in_the_table() {
    let mut case = Case::open();
    case.surroundings.limits().watch_streams = 1;
    case.command.stream = None;
    assert_eq!(case.next(), Err(Rejection::TooManyWatches));
    case.surroundings.requests();
    case.wait(5_000 * MS);
    assert_eq!((case.surroundings.requests(), case.streams.len()), (vec![], 0));
    assert_eq!(case.next(), Ok(()));
}

fn serve(reads: &mut LogReads, surroundings: &mut Surroundings) {
    let origin = Origin::Peer { node: id("n2"), via: 1, id: 2, format: WireFormat::Tagged };
    let mut read = LogRead::new("c".into(), LogStart::End, Timestamp::ZERO);
    read.wait = TIMEOUT;
    reads.serve(origin, read, &mut surroundings.context());
}

#[test]
fn a_replica_waits_at_the_end_of_its_log_until_it_stores_a_key_with_the_prefix() {
    let mut surroundings = Surroundings::new(3);
    let mut reads = LogReads::default();
    surroundings.limits().log_reads = 1;
    serve(&mut reads, &mut surroundings);
    let Some((_, StoreWaiter::Logs(LogsStore::Log { id }))) = surroundings.stores().pop() else {
        panic!()
    };
    let zero = Timestamp::ZERO;
    let bounds = Bounds { write_floor: zero, oldest_hint: None, horizon: zero };
    reads.page_read(id, Ok(page(&[]).page), bounds, &mut surroundings.context());
    reads.stored(&key("dog"), &mut surroundings.context());
    assert_eq!(surroundings.actions(), []);

    serve(&mut reads, &mut surroundings);
    assert_eq!(surroundings.responses(), [PeerResponse::Refused(Refusal::Overloaded)]);

    reads.stored(&key("cat"), &mut surroundings.context());
    assert_eq!(surroundings.stores().len(), 1);
    reads.page_read(id, Ok(page(&[("cat", 1)]).page), bounds, &mut surroundings.context());
    assert_matches!(surroundings.responses()[..], [PeerResponse::Log(_)]);
}

#[test]
fn a_watched_replica_delays_purging_for_the_retention() {
    let mut surroundings = Surroundings::new(3);
    let mut reads = LogReads::default();
    let report = version(0).timestamp;
    assert_eq!(reads.limit_report(report, TIMEOUT, false, &surroundings.context()), report);
    serve(&mut reads, &mut surroundings);
    let limited = reads.limit_report(report, TIMEOUT, false, &surroundings.context());
    assert_eq!(limited, Timestamp::from_wall_ms(START_MS - 1_000));
    surroundings.pass(TIMEOUT);
    assert_eq!(reads.limit_report(report, TIMEOUT, false, &surroundings.context()), report);
}

#[test]
fn a_repeated_delete_is_reported_only_if_the_client_may_not_know_that_its_key_is_absent() {
    let repeated = |names: &[&str], ms| {
        let entry = |name: &&str| KeyListEntry {
            absent_since: Some(Timestamp::ZERO),
            ..KeyListEntry::new(key(name), version(ms), None, None)
        };
        let mut changes = page(&[]);
        changes.page.records = names.iter().map(entry).collect();
        changes
    };
    let mut case = Case::open();
    case.next().unwrap();
    case.respond("n1", page(&[("failed", 1)]));
    assert_eq!(case.reply(), Some(Ok(vec![key("failed").to_string()])));
    case.respond("n2", repeated(&["failed", "never"], 2));
    case.respond("n3", repeated(&["failed"], 3));
    case.next().unwrap();
    assert_eq!(case.reply(), Some(Ok(vec![key("failed").to_string()])));

    case.resume();
    case.respond("n1", repeated(&["never"], 4));
    ["n2", "n3"].into_iter().for_each(|node| case.respond(node, page(&[])));
    assert_eq!(case.reply(), Some(Ok(vec![key("never").to_string()])));
}
