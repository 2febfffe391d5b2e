//! Requests that involve several parts of one node. The tests play its store and its peers.

use std::time::Duration;

use bytes::Bytes;
use quorate_quorum::Quorum;
use quorate_record::Record;
use quorate_ring::RingNode;

use super::*;
use crate::{
    ClientRequest, ExtensionAction, ExtensionEvent, ExtensionRequest, ExtensionStoreReply,
    ExtensionStoreRequest, KeyList, Levels, ListRequest, Operation, StoreReply, StoreRequest,
    WaitRequest,
    testing::{MS, id, key, record, start, version},
};

const LONG: Duration = Duration::from_secs(60);

/// The voting node n1, connected to the other nodes of a cluster of `nodes`.
struct Case {
    node: Node,
    now: Now,
    /// Writes that the store has not completed.
    syncing: Vec<u64>,
    writing_back: Vec<u64>,
    extensions: Vec<ExtensionAction>,
    replies: Vec<(u64, ClientReply)>,
}

impl Case {
    fn new(nodes: usize) -> Self {
        let now = start();
        let ids: Vec<NodeId> = (1..=nodes).map(|number| id(&format!("n{number}"))).collect();
        let ring = Ring::new(ids.iter().copied().map(RingNode::new).collect(), 8, nodes).unwrap();
        let writer = Writer { node: ids[0], incarnation: 1 };
        let (options, notes) = (NodeOptions::default(), Notes { counted: 1, ..Notes::default() });
        let hints = HintSummary::default();
        let mut node = Node::new(writer, ring, options, Timestamp::ZERO, notes, &hints, now);
        node.extend(Levels::new(Level::EXPIRY, Level::EXPIRY));
        for &peer in &ids[1..] {
            node.handle(Event::Connected { peer, incarnation: 1 }, now);
        }
        let (syncing, writing_back) = (Vec::new(), Vec::new());
        Self { node, now, syncing, writing_back, extensions: Vec::new(), replies: Vec::new() }
    }

    /// Carries out all actions with a store that is empty until [`sync`](Self::sync). Peers never respond.
    fn run(&mut self) {
        loop {
            if let Some(action) = self.node.poll_action() {
                self.carry_out(action);
            } else if let Some(action) = self.node.poll_extension() {
                self.carry_out_extension(action);
            } else {
                return;
            }
        }
    }

    fn carry_out(&mut self, action: Action) {
        let (id, reply) = match action {
            Action::Store { id, request: StoreRequest::Apply { .. } } => {
                return self.syncing.push(id);
            }
            Action::Store { id, request: StoreRequest::Get { .. } } => {
                (id, StoreReply::Read(Response::Found(None)))
            }
            Action::Store { id, request: StoreRequest::ReserveClock { .. } } => {
                (id, StoreReply::Persisted(Ok(())))
            }
            Action::Reply { request, reply } => return self.replies.push((request, *reply)),
            _ => return,
        };
        self.node.handle(Event::Store { id, reply }, self.now);
    }

    fn carry_out_extension(&mut self, action: ExtensionAction) {
        match action {
            ExtensionAction::Store { id, request: ExtensionStoreRequest::WriteBack { .. } } => {
                self.writing_back.push(id);
            }
            ExtensionAction::Store { id, request: ExtensionStoreRequest::ListKeys { .. } } => {
                let reply = ExtensionStoreReply::Keys(Ok((Vec::new(), false)));
                self.node.handle_extension(ExtensionEvent::Stored { id, reply }, self.now);
            }
            action => self.extensions.push(action),
        }
    }

    /// Completes all pending writes.
    fn sync(&mut self) {
        assert!(self.syncing.len() + self.writing_back.len() > 0, "no write is pending");
        for id in std::mem::take(&mut self.syncing) {
            let reply = StoreReply::Applied(PutOutcome::Stored);
            self.node.handle(Event::Store { id, reply }, self.now);
        }
        for id in std::mem::take(&mut self.writing_back) {
            let reply = ExtensionStoreReply::Applied(PutOutcome::Stored);
            self.node.handle_extension(ExtensionEvent::Stored { id, reply }, self.now);
        }
        self.run();
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now.instant + time;
        while self.now.instant < end {
            self.now = Now { instant: self.now.instant + MS * 50, wall_ms: self.now.wall_ms + 50 };
            self.node.handle(Event::Woken, self.now);
            self.run();
        }
    }

    fn lists(&self) -> Vec<(u64, &KeyList)> {
        let lists = self.extensions.iter().filter_map(|action| match action {
            ExtensionAction::Listed { request, list } => Some((*request, list)),
            _ => None,
        });
        lists.collect()
    }

    /// Begins a long poll while a write of its key is pending, and checks that the write ends it.
    #[track_caller]
    fn assert_pending_write_ends_a_poll(mut self) {
        let woken = ExtensionAction::Woken { request: 9 };
        self.run();
        self.node.wait_for_change(9, &WaitRequest::new(key("cat"), None, LONG), self.now);
        self.run();
        assert!(!self.extensions.contains(&woken), "readers do not see the write yet");
        self.sync();
        assert!(self.extensions.contains(&woken));
    }
}

fn request(operation: Operation) -> ClientRequest {
    let (key, quorum) = (key("cat"), Quorum::new(1, 1, 1, false).unwrap());
    ClientRequest { key, operation, quorum, atomic: false, wait_for_owners: false, timeout: LONG }
}

#[test]
fn a_poll_sees_a_record_from_a_peer_that_was_being_synced_when_it_began() {
    for record in [record(0), Record::tombstone(version(0))] {
        // Writes, conditional or not, arrive as `Put`. Hints, repairs and exchanges arrive as `Merge`.
        let put = Request::Put { key: key("cat"), record: record.clone(), hint_for: None };
        for body in [put, Request::Merge { records: vec![(key("cat"), record)] }] {
            let mut case = Case::new(3);
            let message = Message::Request { id: 1, time_left: LONG, body };
            case.node.handle(Event::Received { from: id("n2"), via: 1, message }, case.now);
            case.assert_pending_write_ends_a_poll();
        }
    }
}

#[test]
fn a_poll_sees_a_write_back_that_was_being_synced_when_it_began() {
    let mut case = Case::new(1);
    let body = ExtensionRequest::WriteBack { key: key("cat"), record: record(0) };
    case.node.serve_extension(Origin::Own { call: 0 }, body, case.now);
    case.assert_pending_write_ends_a_poll();
}

#[test]
fn a_poll_sees_a_fast_path_write_that_was_being_synced_when_it_began() {
    let mut case = Case::new(1);
    // The first write waits for the clock's ceiling.
    for number in [1, 2] {
        let body = request(Operation::Put("meow".into()));
        case.node.handle(Event::Client { request: number, body }, case.now);
        case.run();
        if number == 1 {
            case.sync();
        }
    }
    assert_eq!(case.node.fast.ids().len(), 1);
    case.assert_pending_write_ends_a_poll();
}

#[test]
fn a_list_ends_when_the_nodes_that_it_waits_for_are_marked_down() {
    let mut case = Case::new(3);
    case.node.list_keys(7, ListRequest::new(Bytes::new(), 2, LONG), case.now);
    case.run();
    assert_eq!(case.lists(), []);
    case.pass(LONG / 2);
    let unreached = vec![id("n2"), id("n3")];
    assert_eq!(case.lists(), [(7, &KeyList { unreached, ..KeyList::default() })]);
}

#[test]
fn a_queued_list_is_rejected_at_its_deadline() {
    let mut case = Case::new(3);
    for number in 0..20 {
        let timeout = if number == 19 { MS * 100 } else { LONG };
        case.node.list_keys(number, ListRequest::new(Bytes::new(), 2, timeout), case.now);
    }
    case.pass(MS * 100);
    assert_eq!(case.lists(), [(19, &KeyList { is_overloaded: true, ..KeyList::default() })]);
}

#[test]
fn a_node_that_leaves_the_cluster_serves_its_queued_requests_and_rejects_new_ones() {
    let mut case = Case::new(1);
    // A lagging driver lowers the limit of running requests, so that others are queued.
    for _ in 0..2 {
        case.node.handle(Event::Client { request: 0, body: request(Operation::Get) }, case.now);
        case.node.handle(Event::Lagged { by: MS * 100 }, case.now);
        case.pass(MS * 150);
    }
    case.replies.clear();
    let mut last = 0;
    while case.node.admission.queued() == 0 {
        last += 1;
        let body = request(Operation::Delete);
        case.node.handle(Event::Client { request: last, body }, case.now);
        case.run();
        assert_eq!(case.replies, []);
    }
    case.node.environment.epoch.is_member = false;
    case.node.handle(Event::Client { request: 0, body: request(Operation::Get) }, case.now);
    case.run();
    assert_eq!(case.replies, [(0, ClientReply::Refused(Refusal::NotOwner))]);
    while !case.syncing.is_empty() {
        case.sync();
    }
    let (_, reply) = case.replies.iter().find(|(request, _)| *request == last).unwrap();
    assert!(matches!(reply, ClientReply::Written(Ok(_))), "{reply:?}");
}
