//! Commands that involve several parts of one node. The tests play its store and its peers.

use std::{assert_matches, time::Duration};

use bytes::Bytes;
use quorate_layout::{Epoch, EpochState, Layout, LayoutNode};
use quorate_quorum::Condition;
use quorate_record::{CausalContext, Record, SiblingSet, Writer};
use quorate_ring::{Ring, RingNode};

use super::*;
use crate::{
    Capacity, Command, Expiry, KeyList, ListCommand, NotReady, PeerRequest, PollCommand,
    ReadCommand, Rejection, Replicas, Reply, RequestOptions, TraceId, WriteCommand,
    testing::{MS, START_MS, id, key, record, start, version},
};

const LONG: Duration = Duration::from_secs(60);

/// The voting node n1 of a cluster, with a store for the one key `cat`. Peers never respond.
struct Case {
    node: Node,
    now: Now,
    stored: Option<Record>,
    /// Writes that the store has not completed.
    syncing: Vec<(u64, Record)>,
    reads: usize,
    sent: Vec<Output>,
    replies: Vec<(u64, Reply)>,
}

impl Case {
    /// A node that has just started, and is not connected to its peers.
    fn starting(nodes: usize, adjust: impl FnOnce(&mut NodeConfig)) -> Self {
        let ids = (1..=nodes).map(|number| RingNode::new(id(&format!("n{number}"))));
        let ring = Ring::new(ids.collect(), 8, nodes).unwrap();
        let mut config = NodeConfig::new(Writer { node: id("n1"), incarnation: 1 }, ring);
        config.notes.counted = 1;
        // This store has no promises, which the rounds of atomic requests need.
        config.requests.is_plain_by_default = true;

        adjust(&mut config);
        let now = start();
        let node = Node::start(config, now);
        let syncing = Vec::new();
        let sent = Vec::new();
        Self { node, now, stored: None, syncing, reads: 0, sent, replies: Vec::new() }
    }

    /// A node that is connected to its peers and holds no commands.
    fn new(nodes: usize) -> Self {
        let mut case = Self::starting(nodes, |_| ());
        case.node.startup = Startup::default();
        case.connect(nodes);
        case
    }

    fn connect(&mut self, nodes: usize) {
        for number in 2..=nodes {
            self.input(Input::Connected { peer: id(&format!("n{number}")), incarnation: 1 });
        }
    }

    fn command(&mut self, request: u64, command: Command) {
        self.input(Input::Command { request, command: Box::new(command) });
    }

    fn input(&mut self, input: Input) {
        self.node.handle_input(input, self.now);
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Store { id, op } => self.store(id, op),
                Output::Reply { request, reply } => self.replies.push((request, *reply)),
                other => self.sent.push(other),
            }
        }
    }

    fn store(&mut self, id: u64, op: StoreOp) {
        let result = match op {
            StoreOp::Write { record, .. }
            | StoreOp::Merge { record, .. }
            | StoreOp::WriteBack { record, .. } => return self.syncing.push((id, record)),
            StoreOp::Get { .. } | StoreOp::Version { .. } => {
                self.reads += 1;
                StoreResult::Read(PeerResponse::Found(self.stored.clone()))
            }
            StoreOp::ReserveClock { .. } => StoreResult::Written(PutOutcome::Stored),
            StoreOp::ListKeys { .. } => StoreResult::Keys(Ok((Vec::new(), false))),
            _ => return,
        };
        self.node.handle_input(Input::Stored { id, result }, self.now);
    }

    /// Completes all pending writes.
    fn sync(&mut self) {
        assert!(!self.syncing.is_empty(), "no write is pending");
        for (id, record) in std::mem::take(&mut self.syncing) {
            self.stored = Some(record);
            self.input(Input::Stored { id, result: StoreResult::Written(PutOutcome::Stored) });
        }
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now.instant + time;
        while self.now.instant < end {
            self.now = Now { instant: self.now.instant + MS * 50, wall_ms: self.now.wall_ms + 50 };
            self.input(Input::Woken);
        }
    }

    fn reply(&self, request: u64) -> Option<&Reply> {
        self.replies.iter().find(|(other, _)| *other == request).map(|(_, reply)| reply)
    }

    /// The record that a read or poll has returned.
    #[track_caller]
    fn found(&self, request: u64) -> Option<&Record> {
        match self.reply(request) {
            Some(Reply::Read(read)) => read.receipt.found.as_ref(),
            other => panic!("{other:?}"),
        }
    }

    /// Starts a long poll while a write of its key is pending, and checks that the write ends it.
    #[track_caller]
    fn assert_pending_write_ends_a_poll(mut self, known: Condition<quorate_record::Version>) {
        self.command(9, poll(known, LONG));
        assert_eq!(self.reply(9), None, "readers do not see the write yet");
        self.sync();
        self.pass(MS * 50);
        assert_eq!(self.found(9), self.stored.as_ref());
    }
}

/// Options with which n1 needs no peer.
fn alone() -> RequestOptions {
    let one = Some(Replicas::Count(1));
    RequestOptions { r: one, w: one, timeout: Some(LONG), ..RequestOptions::default() }
}

#[test]
fn a_poll_waits_while_its_key_is_a_sibling_set_without_values() {
    let mut case = Case::new(1);
    let mut set = SiblingSet::default();
    set.write(&CausalContext::default(), Record::tombstone(version(1)));
    case.stored = Some(set.to_record());
    case.command(1, poll(Condition::Absent, LONG));
    case.pass(MS * 500);
    assert_eq!(case.reply(1), None);
}

fn read() -> ReadCommand {
    ReadCommand { options: alone(), ..ReadCommand::new(key("cat")) }
}

fn write(value: Option<&'static str>) -> WriteCommand {
    WriteCommand { options: alone(), ..WriteCommand::new(key("cat"), value.map(Bytes::from)) }
}

fn poll(known: Condition<quorate_record::Version>, wait: Duration) -> Command {
    Command::Poll(PollCommand::new(read(), known, wait))
}

fn list(timeout: Duration) -> Command {
    let options = RequestOptions { timeout: Some(timeout), ..RequestOptions::default() };
    Command::List(ListCommand { options, ..ListCommand::new(Bytes::new()) })
}

#[test]
fn a_poll_sees_a_record_from_a_peer_that_was_being_synced_when_it_began() {
    for record in [record(5), Record::tombstone(version(5))] {
        // Writes, conditional or not, arrive as `Put`. Hints, repairs and exchanges arrive as `Merge`.
        let put = PeerRequest::Put { key: key("cat"), record: record.clone(), hint_for: None };
        let write_back = PeerRequest::WriteBack { key: key("cat"), record: record.clone() };
        for body in [put, write_back, PeerRequest::Merge { records: vec![(key("cat"), record)] }] {
            let mut case = Case::new(1);
            case.stored = Some(crate::testing::record(1));
            let message = PeerMessage::Request { id: 1, time_left: LONG, body };
            case.input(Input::Received { from: id("n2"), via: 1, epoch: 0, message });
            case.assert_pending_write_ends_a_poll(Condition::AnyOf(vec![version(1)]));
        }
    }
}

#[test]
fn a_poll_sees_a_fast_path_write_that_was_being_synced_when_it_began() {
    let mut case = Case::new(1);
    // The first write waits for the clock's ceiling.
    case.command(1, Command::Write(write(None)));
    case.sync();
    case.command(2, Command::Write(write(Some("meow"))));
    assert_eq!(case.node.fast.ids().len(), 1);
    case.assert_pending_write_ends_a_poll(Condition::Absent);
}

#[test]
fn an_atomic_write_leaves_the_fast_path_if_a_round_begins_during_its_version_query() {
    let mut case = Case::new(1);
    case.command(1, Command::Write(write(None)));
    case.sync();
    let mut atomic = write(Some("meow"));
    atomic.options.consistency = Some(crate::Consistency::Atomic);
    let conditional = WriteCommand { condition: Some(Condition::Absent), ..atomic.clone() };
    let command = Command::Write(atomic);
    case.node.handle_input(Input::Command { request: 2, command: Box::new(command) }, case.now);
    assert_eq!(case.node.fast.ids().len(), 1);
    case.command(3, Command::Write(conditional));
    assert!(case.node.fast.ids().is_empty(), "the coordinator has both writes");
}

#[test]
fn a_poll_returns_at_once_if_the_key_differs_and_otherwise_after_its_wait() {
    let mut case = Case::new(1);
    case.stored = Some(record(1));
    case.command(1, poll(Condition::Absent, LONG));
    case.command(2, poll(Condition::AnyOf(vec![version(0)]), LONG));
    case.command(3, poll(Condition::Present, MS * 500));
    assert_eq!([case.found(1), case.found(2)], [Some(&record(1)); 2]);

    let reads = case.reads;
    case.pass(MS * 450);
    assert_eq!((case.reply(3), case.reads), (None, reads), "an unchanged key is not read again");
    case.pass(MS * 50);
    assert_eq!((case.found(3), case.node.open_polls()), (Some(&record(1)), 0));
}

#[test]
fn a_poll_ends_when_the_value_expires() {
    let mut case = Case::new(1);
    let expiry = Some(Expiry::AfterMs(300));
    case.command(1, Command::Write(WriteCommand { expiry, ..write(Some("meow")) }));
    case.sync();
    let expires_ms = Some(START_MS + 300);
    assert_matches!(case.reply(1), Some(Reply::Written(it)) if it.expires_ms == expires_ms);
    case.command(2, poll(Condition::Present, LONG));
    case.pass(MS * 250);
    assert_eq!(case.reply(2), None);
    case.pass(MS * 100);
    assert_eq!(case.found(2), None);
}

#[test]
fn a_read_only_transaction_frees_its_memory_when_its_client_leaves() {
    let mut case = Case::starting(3, |_| ());
    case.node.startup = Startup::default();
    case.connect(3);
    let items =
        ["cat", "dog"].map(|it| crate::TransactionItem::new(key(it), crate::ItemAction::Get));
    case.command(1, Command::Transaction(crate::TransactionCommand::new(items.into())));
    assert!(case.reply(1).is_none() && case.node.reserved_bytes() > 0, "{:?}", case.reply(1));
    case.input(Input::Cancel { request: 1 });
    assert_eq!(
        (case.reply(1), case.node.reserved_bytes()),
        (Some(&Rejection::Cancelled.into()), 0)
    );
}

#[test]
fn polls_beyond_the_limit_are_rejected_until_one_is_cancelled() {
    let mut case = Case::starting(1, |config| config.limits.polls = 1);
    case.command(1, poll(Condition::Absent, LONG));
    case.command(2, poll(Condition::Absent, LONG));
    case.input(Input::Cancel { request: 1 });
    case.command(3, poll(Condition::Absent, LONG));
    let expected = [(2, Rejection::TooManyPolls.into()), (1, Rejection::Cancelled.into())];
    assert_eq!((&case.replies[..], case.node.open_polls()), (&expected[..], 1));
    assert_eq!(case.node.times_full(Capacity::Polls), 1);
}

#[test]
fn the_coordinator_runs_the_writes_that_find_no_fast_path_slot() {
    let mut case = Case::starting(1, |config| config.limits.fast_slots = 1);
    // The first write waits for the clock's ceiling.
    case.command(1, Command::Write(write(None)));
    case.sync();
    (2..=3).for_each(|request| case.command(request, Command::Write(write(Some("meow")))));
    assert_eq!((case.node.fast.ids().len(), case.node.times_full(Capacity::FastSlots)), (1, 1));
    case.sync();
    assert!((1..=3).all(|request| matches!(case.reply(request), Some(Reply::Written(_)))));
}

#[test]
fn a_node_with_all_limits_at_zero_serves_reads_writes_and_lists() {
    let mut case = Case::starting(1, |config| {
        Capacity::ALL.iter().for_each(|&capacity| config.limits.set(capacity, 0));
    });
    case.command(1, Command::Write(write(Some("meow"))));
    case.sync();
    case.command(2, Command::Read(read()));
    case.command(3, list(LONG));
    assert_matches!(case.reply(1), Some(Reply::Written(_)));
    assert_eq!(case.found(2), case.stored.as_ref());
    assert_matches!(case.reply(3), Some(Reply::Listed(list)) if list.is_complete);
}

#[test]
fn a_poll_whose_watch_is_rejected_sees_a_change_by_reading_again() {
    let mut case = Case::starting(1, |config| config.limits.watches = 0);
    case.command(1, poll(Condition::Absent, LONG));
    case.pass(MS * 1_000);
    assert_eq!(case.reply(1), None);
    case.stored = Some(record(1));
    case.pass(MS * 250);
    assert_eq!(case.found(1), Some(&record(1)));
}

#[test]
fn a_stopping_node_ends_its_polls_but_still_reports_changes() {
    let mut case = Case::new(1);
    case.command(1, poll(Condition::Absent, LONG));
    case.input(Input::Stopping);
    case.command(2, poll(Condition::Absent, LONG));
    assert_eq!(case.replies, [1, 2].map(|request| (request, Rejection::Stopping.into())));
    case.command(3, poll(Condition::Present, LONG));
    assert_eq!(case.found(3), None);
}

#[test]
fn a_starting_node_holds_a_command_for_half_of_its_timeout() {
    let mut case = Case::starting(3, |_| ());
    let options = RequestOptions { timeout: Some(MS * 400), ..alone() };
    case.command(1, Command::Read(ReadCommand { options, ..read() }));
    case.pass(MS * 150);
    assert_eq!((case.reply(1), case.reads), (None, 0));
    case.pass(MS * 50);
    assert_eq!(case.found(1), None);
}

#[test]
fn a_starting_node_holds_a_limited_number_of_commands_for_a_limited_time() {
    let mut case = Case::starting(3, |config| config.limits.held_commands = 1);
    case.command(1, Command::Read(read()));
    case.command(2, Command::Read(read()));
    assert_eq!((case.reply(1), case.found(2)), (None, None));
    assert_eq!(case.node.times_full(Capacity::HeldCommands), 1);
    case.pass(MS * 2_000);
    case.command(3, Command::Read(read()));
    assert_eq!([case.found(1), case.found(3)], [None; 2]);
}

#[test]
fn a_poll_can_be_cancelled_while_a_starting_node_holds_it() {
    let mut case = Case::starting(3, |_| ());
    case.command(1, poll(Condition::Absent, LONG));
    case.input(Input::Cancel { request: 1 });
    case.pass(MS * 2_000);
    assert_eq!(case.replies, [(1, Rejection::Cancelled.into())]);
    assert_eq!((case.reads, case.node.open_polls()), (0, 0));
}

#[test]
fn a_command_that_needs_a_ready_cluster_is_not_attempted_before_the_first_quorum() {
    let mut case = Case::starting(3, |_| ());
    case.pass(MS * 2_000);
    let options = RequestOptions { needs_ready_cluster: true, ..RequestOptions::default() };
    case.command(1, Command::Write(WriteCommand { options, ..write(None) }));
    assert_eq!(case.replies, [(1, Rejection::NotReady { needed: 2 }.into())]);
    assert_eq!(case.syncing, []);

    let expiry = Some(Expiry::AfterMs(0));
    case.command(2, Command::Write(WriteCommand { options, expiry, ..write(Some("meow")) }));
    assert_matches!(case.reply(2), Some(Reply::Rejected(Rejection::Invalid { .. })));
    let options = RequestOptions { r: Some(Replicas::Count(1)), ..options };
    case.command(3, Command::Read(ReadCommand { options, ..read() }));
    assert_eq!(case.found(3), None, "a read does not need the write quorum");
}

#[test]
fn a_starting_node_holds_a_limited_size_of_values() {
    let mut case = Case::starting(3, |config| config.limits.queued_bytes = 4);
    case.command(1, Command::Write(write(Some("meow"))));
    case.command(2, Command::Write(write(Some("purr"))));
    assert_eq!(case.node.startup.len(), 1);
}

#[test]
fn the_polls_of_a_key_share_their_reads_after_a_change() {
    let mut case = Case::new(1);
    (1..=100).for_each(|request| case.command(request, poll(Condition::Absent, LONG)));
    case.pass(MS * 50);
    let reads = case.reads;
    case.command(0, Command::Write(write(Some("meow"))));
    case.sync();
    assert!((1..=100).all(|request| case.found(request) == case.stored.as_ref()));
    assert!(case.reads - reads <= 2, "{} reads", case.reads - reads);
    assert_eq!(case.node.open_polls(), 0);
}

#[test]
fn the_requests_of_a_traced_command_carry_its_trace() {
    let mut case = Case::new(3);
    let options = RequestOptions { trace: TraceId::new(7), ..RequestOptions::default() };
    case.command(1, Command::Read(ReadCommand { options, ..read() }));
    let traced = case.sent.iter().filter_map(|output| match output {
        Output::Send { envelope, .. } => envelope.trace.map(|trace| (trace, &envelope.message)),
        _ => None,
    });
    let traced: Vec<_> = traced.collect();
    let is_read = |it: &PeerMessage| matches!(it, PeerMessage::Request { body, .. } if body.is_read_or_write());
    assert_matches!(traced[..], [(trace, message)] if trace.number() == 7 && is_read(message));
}

#[test]
fn a_list_ends_when_the_nodes_that_it_waits_for_are_marked_down() {
    let mut case = Case::new(3);
    case.command(7, list(LONG));
    assert_eq!(case.replies, []);
    case.pass(LONG / 2);
    let unreached = vec![id("n2"), id("n3")];
    assert_eq!(case.replies, [(7, Reply::Listed(KeyList { unreached, ..KeyList::default() }))]);
}

#[test]
fn a_queued_list_is_rejected_at_its_deadline() {
    let mut case = Case::new(3);
    for number in 0..20 {
        case.command(number, list(if number == 19 { MS * 100 } else { LONG }));
    }
    case.pass(MS * 100);
    let overloaded = KeyList { is_overloaded: true, ..KeyList::default() };
    assert_eq!(case.replies, [(19, Reply::Listed(overloaded))]);
}

#[test]
fn a_node_that_leaves_the_cluster_serves_its_queued_requests_and_rejects_new_ones() {
    let mut case = Case::new(1);
    // A lagging driver lowers the limit of running requests, so that others are queued.
    for _ in 0..2 {
        case.node.handle_input(
            Input::Command { request: 0, command: Command::Read(read()).into() },
            case.now,
        );
        case.node.handle_input(Input::Lagged { by: MS * 100 }, case.now);
        case.pass(MS * 150);
    }
    case.replies.clear();
    let mut last = 0;
    while case.node.admission.queued() == 0 {
        last += 1;
        case.command(last, Command::Write(write(None)));
        assert_eq!(case.replies, []);
    }

    case.node.environment.epoch.is_member = false;
    case.command(0, Command::Read(read()));
    assert_eq!(case.replies, [(0, Rejection::NotAMember.into())]);
    while !case.syncing.is_empty() {
        case.sync();
    }
    assert_matches!(case.reply(last), Some(Reply::Written(_)), "{:?}", case.reply(last));
}

/// The initial epoch of a cluster that has only n2, and the epoch that starts to add n1.
fn epochs_of_a_join() -> (Epoch, Epoch) {
    let layout = |ids: &[&str]| {
        let nodes = ids.iter().map(|node| LayoutNode::new(RingNode::new(id(node))));
        Layout::new(nodes.collect(), 8, 1, 1, 1).unwrap()
    };
    let founding = Epoch::founding(layout(&["n2"]));
    let mut joining = founding.repeated();
    joining.after = Some(layout(&["n1", "n2"]));
    (founding, joining)
}

#[test]
fn a_layout_change_lasts_until_its_end_is_durable() {
    let (_, joining) = epochs_of_a_join();
    let ended = joining.ended().unwrap();
    let mut case = Case::starting(2, |config| config.layout = Some(EpochState::new(joining)));
    case.node.layout.epochs_mut().unwrap().learn(ended.into(), case.now.instant);
    // The store never completes the write of the layout.
    case.pass(MS * 50);
    assert!(!case.node.layout().unwrap().epoch.is_changing());
    assert!(case.node.is_changing_layout());
}

#[test]
fn a_joining_node_is_not_ready_before_its_membership_is_durable() {
    let (founding, joining) = epochs_of_a_join();
    let mut case = Case::starting(2, |config| config.layout = Some(EpochState::joining(founding)));
    case.connect(2);
    case.node.layout.epochs_mut().unwrap().learn(joining.into(), case.now.instant);
    // The store never completes the write of the layout.
    case.pass(Duration::from_secs(3));
    assert!(case.node.layout().unwrap().is_member);
    case.command(1, Command::Read(read()));
    assert_eq!(case.replies, [(1, Rejection::NotAMember.into())]);
    assert_eq!(case.node.readiness(case.now), Err(NotReady::NotAMember));
}
