//! A driver that is written against the deprecated `handle` and `poll_action` still runs a cluster.

#![expect(deprecated, reason = "these tests cover the adapters in compat/")]

use std::{collections::VecDeque, time::Duration};

use quorate_node::{
    Action, ClientReply, ClientRequest, Event, Node, NodeOptions, Notes, Now, Operation,
    PutOutcome, Refusal, StoreReply, StoreRequest, StoreResult,
};
use quorate_record::{HintSummary, Record, Timestamp, Writer};
use quorate_ring::{Ring, RingNode};

use crate::{
    disk::Disk,
    world::{START_MS, TIMEOUT, id, key, quorum, some_instant},
};

/// The nodes n0, n1 and n2, with no delay between them.
struct Cluster {
    machines: Vec<(Node, Disk)>,
    now: Now,
    requests: u64,
    reply: Option<ClientReply>,
}

impl Cluster {
    fn new() -> Self {
        let ids = (0..3).map(|number| RingNode::new(id(number))).collect();
        let ring = Ring::new(ids, 8, 3).expect("a valid ring");
        let now = Now { instant: some_instant(), wall_ms: START_MS };
        let machine = |number| {
            let writer = Writer { node: id(number), incarnation: 1 };
            let (options, notes) = (NodeOptions::default(), Notes::default());
            let hints = HintSummary::default();
            let node =
                Node::new(writer, ring.clone(), options, Timestamp::ZERO, notes, &hints, now);
            (node, Disk::default())
        };
        let mut cluster =
            Self { machines: (0..3).map(machine).collect(), now, requests: 0, reply: None };
        for (at, peer) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
            cluster.handle(at, Event::Connected { peer: id(peer), incarnation: 1 });
        }
        cluster.run(5);
        cluster
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now.instant += Duration::from_millis(100);
            self.now.wall_ms += 100;
            (0..3).for_each(|at| self.handle(at, Event::Woken));
        }
    }

    fn request(&mut self, at: usize, operation: Operation, atomic: bool) -> ClientReply {
        let (key, quorum, timeout) = (key("cat"), quorum(false), TIMEOUT);
        let body =
            ClientRequest { key, operation, quorum, atomic, wait_for_owners: false, timeout };
        self.requests += 1;
        self.handle(at, Event::Client { request: self.requests, body });
        self.run(1);
        self.reply.take().expect("every request gets a reply")
    }

    /// Handles an event, and all events that follow from it.
    fn handle(&mut self, at: usize, event: Event) {
        let mut events = VecDeque::from([(at, event)]);
        while let Some((at, event)) = events.pop_front() {
            let (node, disk) = &mut self.machines[at];
            node.handle(event, self.now);
            let received = |message| Event::Received { from: id(at), via: at as u64, message };
            while let Some(action) = node.poll_action() {
                match action {
                    Action::Send { to, message } => {
                        let to = (0..3).find(|number| id(*number) == to).expect("a member");
                        events.push_back((to, received(message)));
                    }
                    Action::Respond { via, message } => {
                        events.push_back((via.try_into().expect("a member"), received(message)));
                    }
                    Action::Store { id, request } => {
                        events.push_back((at, Event::Store { id, reply: execute(disk, request) }));
                    }
                    Action::ForgetHint { target, key, version } => {
                        disk.forget_hint(target, key, version)
                    }
                    Action::Reply { reply, .. } => self.reply = Some(*reply),
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    fn record_counts(&self) -> Vec<usize> {
        self.machines.iter().map(|(_, disk)| disk.records.len()).collect()
    }
}

fn execute(disk: &mut Disk, request: StoreRequest) -> StoreReply {
    let is_record = matches!(request, StoreRequest::Apply { .. });
    match disk.execute(request.into()) {
        StoreResult::Written(outcome) if is_record => StoreReply::Applied(outcome),
        StoreResult::Written(PutOutcome::Refused(why)) => StoreReply::Persisted(Err(why)),
        StoreResult::Written(_) => StoreReply::Persisted(Ok(())),
        StoreResult::Read(response) => {
            StoreReply::Read(response.try_into().expect("it has the base format"))
        }
        StoreResult::Counted(count) => StoreReply::Counted(count),
        StoreResult::Purged { next } => StoreReply::Dropped { next },
        StoreResult::Hint(hint) => StoreReply::Hint(hint.map(|hint| hint.map(|hint| *hint))),
        StoreResult::Hints(hints) => StoreReply::Hints(hints),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_value_is_written_read_deleted_and_purged() {
    for atomic in [false, true] {
        let mut cluster = Cluster::new();
        let reply = cluster.request(0, Operation::Put("meow".into()), atomic);
        let ClientReply::Written(Ok(written)) = reply else { panic!("{reply:?}") };
        let reply = cluster.request(1, Operation::Get, atomic);
        let ClientReply::Read(Ok(read)) = reply else { panic!("{reply:?}") };
        assert_eq!(read.found, Some(Record::live(written.version, "meow")));
        cluster.request(2, Operation::Delete, atomic);
        cluster.run(90);
        assert_eq!(cluster.record_counts(), [0; 3]);
    }
}

#[test]
fn a_failed_write_reports_the_reason_and_spreads_later() {
    let mut cluster = Cluster::new();
    cluster.machines[1..].iter_mut().for_each(|(_, disk)| disk.store_full = true);
    let reply = cluster.request(0, Operation::Put("meow".into()), false);
    let ClientReply::Written(Err(failure)) = reply else { panic!("{reply:?}") };
    assert_eq!(failure.reason, Some(Refusal::DiskFull));
    cluster.machines.iter_mut().for_each(|(_, disk)| disk.store_full = false);
    cluster.run(60);
    assert_eq!(cluster.record_counts(), [1; 3]);
}
