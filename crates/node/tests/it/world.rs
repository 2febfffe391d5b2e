//! A small cluster in one thread: perfect disks, virtual time, links that a test may cut.

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_node::{
    ClockStatus, Command, Consistency, Envelope, Input, Node, NodeConfig, NodeOptions, Notes, Now,
    Operation, Output, PeerMessage, PeerRequest, PeerResponse, ReadCommand, Replicas, Reply,
    RequestOptions, StoreOp, WriteCommand,
};
use quorate_quorum::{GetReceipt, PutReceipt, Quorum};
use quorate_record::{Key, MediaType, NodeId, Record, Timestamp, Version, Writer};
use quorate_ring::{Ring, RingNode};

use crate::disk::Disk;

pub(crate) const START_MS: u64 = 1_700_000_000_000;
const LINK_DELAY: Duration = Duration::from_millis(1);
/// The deadline of every request.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(800);

pub(crate) struct World {
    nodes: BTreeMap<NodeId, Machine>,
    replies: BTreeMap<u64, Vec<Reply>>,
    in_flight: VecDeque<(Instant, NodeId, Input)>,
    cut: BTreeSet<NodeId>,
    now: Instant,
    started: Instant,
    next_request: u64,
    link_delay: Duration,
    records_found: usize,
    /// The requests for reads that nodes have sent.
    pub(crate) read_requests: Vec<(NodeId, PeerRequest)>,
    renewals: Vec<(NodeId, String)>,
    options: NodeOptions,
    ring: Ring<NodeId>,
    has_fast_path: bool,
}

struct Machine {
    node: Option<Node>,
    disk: Disk,
    clock_offset_ms: i64,
    read_delay: Duration,
    damaged_segments: u64,
}

pub(crate) fn id(number: usize) -> NodeId {
    NodeId::new(&format!("n{number}")).expect("a good id")
}

pub(crate) fn key(text: &str) -> Key {
    Key::new(text.to_owned()).expect("a good key")
}

pub(crate) fn quorum(sloppy: bool) -> Quorum {
    Quorum::new(3, 2, 2, sloppy).expect("a good quorum")
}

pub(crate) fn without_anti_entropy() -> NodeOptions {
    NodeOptions { anti_entropy_interval: None, ..NodeOptions::default() }
}

#[track_caller]
pub(crate) fn written(reply: Reply) -> PutReceipt<NodeId, Version> {
    let Reply::Written(written) = reply else { panic!("{reply:?}") };
    written.receipt
}

#[track_caller]
pub(crate) fn read(reply: Reply) -> GetReceipt<NodeId, Record> {
    let Reply::Read(read) = reply else { panic!("{reply:?}") };
    read.receipt
}

fn request_options(quorum: Quorum) -> RequestOptions {
    RequestOptions {
        r: Some(Replicas::Count(quorum.r())),
        w: Some(Replicas::Count(quorum.w())),
        sloppy: Some(quorum.sloppy()),
        timeout: Some(TIMEOUT),
        ..RequestOptions::default()
    }
}

fn put_command(name: &str, value: impl Into<Bytes>, quorum: Quorum) -> WriteCommand {
    let mut write = WriteCommand::new(key(name), Some(value.into()));
    write.options = request_options(quorum);
    write
}

#[expect(clippy::disallowed_methods, reason = "the one instant from which virtual time counts")]
pub(crate) fn some_instant() -> Instant {
    Instant::now()
}

impl World {
    /// `nodes` nodes n1, n2, …, three owners a key, all connected and settled.
    pub(crate) fn new(nodes: usize, options: NodeOptions) -> Self {
        Self::settled(Self::before_start(nodes, options), nodes)
    }

    /// A settled cluster whose nodes do not use the fast path.
    pub(crate) fn without_fast_path(nodes: usize, options: NodeOptions) -> Self {
        let world = Self { has_fast_path: false, ..Self::before_start(nodes, options) };
        Self::settled(world, nodes)
    }

    /// A settled cluster whose nodes no longer hold commands.
    pub(crate) fn after_startup(nodes: usize, options: NodeOptions) -> Self {
        let mut world = Self::new(nodes, options);
        // This driver reports no wall clocks, so a node holds commands for as long as it may. The next one ends its startup, and
        // is invalid so that no counter includes it.
        world.run(Duration::from_secs(10));
        let reply =
            world.get(id(1), "key", Quorum::new(99, 99, 99, false).expect("it is consistent"));
        assert_matches!(reply, Reply::Rejected(_));
        world
    }

    fn settled(mut world: Self, nodes: usize) -> Self {
        (1..=nodes).for_each(|number| world.start(id(number)));
        for _ in 0..100 {
            world.run(Duration::from_millis(50));
            if world.running().all(|(_, node)| node.is_settled()) {
                return world;
            }
        }
        panic!("the nodes of a new cluster do not find out that they are new");
    }

    /// A cluster with empty disks, in which no node has started yet.
    pub(crate) fn before_start(nodes: usize, options: NodeOptions) -> Self {
        let ids = (1..=nodes).map(|number| RingNode::new(id(number))).collect();
        let ring = Ring::new(ids, 64, 3).expect("a good ring");
        let now = some_instant();
        let mut world = Self {
            nodes: BTreeMap::new(),
            replies: BTreeMap::new(),
            in_flight: VecDeque::new(),
            cut: BTreeSet::new(),
            now,
            started: now,
            next_request: 0,
            link_delay: LINK_DELAY,
            records_found: 0,
            read_requests: Vec::new(),
            renewals: Vec::new(),
            options,
            ring,
            has_fast_path: true,
        };
        for number in 1..=nodes {
            let machine = Machine {
                node: None,
                disk: Disk::default(),
                clock_offset_ms: 0,
                read_delay: Duration::ZERO,
                damaged_segments: 0,
            };
            world.nodes.insert(id(number), machine);
        }
        world
    }

    /// Says that the cluster is new, to a node with an empty disk that has yet to be started.
    pub(crate) fn declare_new_cluster(&mut self, node: NodeId) {
        let disk = &mut self.machine(node).disk;
        disk.notes = Notes::for_new_cluster(Writer { node, incarnation: disk.incarnation });
    }

    pub(crate) fn ring(&self) -> &Ring<NodeId> {
        &self.ring
    }

    pub(crate) fn node(&self, node: NodeId) -> &Node {
        self.nodes[&node].node.as_ref().expect("it is running")
    }

    /// How long every message takes from now on.
    pub(crate) fn set_link_delay(&mut self, delay: Duration) {
        self.link_delay = delay;
    }

    /// How many records have crossed the network as answers to reads.
    pub(crate) fn records_found(&self) -> usize {
        self.records_found
    }

    pub(crate) fn held(&self, node: NodeId, key: &Key) -> Option<&Record> {
        self.nodes[&node].disk.records.get(key)
    }

    pub(crate) fn count(&self, node: NodeId) -> usize {
        self.nodes[&node].disk.records.len()
    }

    pub(crate) fn plant(&mut self, node: NodeId, key: Key, record: Record) {
        self.machine(node).disk.records.insert(key, record);
    }

    /// How long a node's disk takes to find a record from now on.
    pub(crate) fn set_read_delay(&mut self, node: NodeId, delay: Duration) {
        self.machine(node).read_delay = delay;
    }

    /// Makes what a node holds for a key unreadable, until it is written anew.
    pub(crate) fn damage(&mut self, node: NodeId, key: Key) {
        self.machine(node).disk.damaged.insert(key);
    }

    /// Tells a node of all records that it cannot read.
    pub(crate) fn report_damage(&mut self, node: NodeId) {
        let damaged = &self.nodes[&node].disk.damaged;
        let tokens = damaged.iter().map(|key| quorate_ring::token(key.as_bytes())).collect();
        self.report(node, Input::Damaged { tokens });
    }

    /// Tells a node that its driver is slow to get to what is ready.
    pub(crate) fn lag(&mut self, node: NodeId, by: Duration) {
        self.report(node, Input::Lagged { by });
    }

    /// Sets the number of damaged segments that a node finds when it starts.
    pub(crate) fn set_damaged_segments(&mut self, node: NodeId, segments: u64) {
        self.machine(node).damaged_segments = segments;
    }

    pub(crate) fn is_damaged(&self, node: NodeId, key: &Key) -> bool {
        self.nodes[&node].disk.damaged.contains(key)
    }

    pub(crate) fn fill_disk(&mut self, node: NodeId, full: bool) {
        self.machine(node).disk.full = full;
    }

    pub(crate) fn fill_store(&mut self, node: NodeId, full: bool) {
        self.machine(node).disk.store_full = full;
    }

    pub(crate) fn set_clock(&mut self, node: NodeId, offset_ms: i64) {
        self.machine(node).clock_offset_ms = offset_ms;
    }

    pub(crate) fn wall_ms(&self, node: NodeId) -> u64 {
        self.now_at(node).wall_ms
    }

    pub(crate) fn clock(&self, node: NodeId) -> ClockStatus {
        self.node(node).clock(self.now_at(node))
    }

    /// Whether clocks let two owners of every key accept what this node writes.
    pub(crate) fn can_issue(&self, node: NodeId) -> bool {
        self.node(node).can_issue(2, self.now_at(node))
    }

    /// Tells a node the time that the cluster is to go on from.
    pub(crate) fn declare_time(&mut self, node: NodeId, time_ms: u64) {
        assert_eq!(self.execute(node, Command::DeclareTime { time_ms }), Reply::Done);
    }

    /// Has a node find this clock ceiling when it starts.
    pub(crate) fn set_ceiling(&mut self, node: NodeId, ceiling: Timestamp) {
        self.machine(node).disk.ceiling = Some(ceiling);
    }

    /// Ends a node's process; its disk stays.
    pub(crate) fn kill(&mut self, node: NodeId) {
        self.machine(node).node = None;
        self.in_flight.retain(|(_, to, _)| *to != node);
        for other in self.others(node) {
            self.report(other, Input::Lost { peer: node });
        }
    }

    pub(crate) fn start(&mut self, node: NodeId) {
        let now = self.now_at(node);
        let machine = &self.nodes[&node];
        let incarnation = machine.disk.incarnation;
        let mut config = NodeConfig::new(Writer { node, incarnation }, self.ring.clone());
        config.options = self.options.clone();
        config.has_fast_path = self.has_fast_path;
        // These tests are about the Dynamo core, and their stores have no promises.
        config.requests.is_plain_by_default = true;

        config.ceiling = machine.disk.ceiling.unwrap_or(Timestamp::ZERO);
        config.notes = machine.disk.notes.clone();
        config.hints = machine.disk.hint_summary();
        config.damaged_segments = machine.damaged_segments;
        self.machine(node).node = Some(Node::start(config, now));
        self.report(node, Input::Woken);
        for other in self.others(node) {
            if self.nodes[&other].node.is_some() && !self.cut.contains(&other) {
                let of_other = self.nodes[&other].disk.incarnation;
                self.report(other, Input::Connected { peer: node, incarnation });
                self.report(node, Input::Connected { peer: other, incarnation: of_other });
            }
        }
    }

    /// Takes a node's disk away while it is down, so that it starts a new incarnation.
    pub(crate) fn wipe(&mut self, node: NodeId) {
        let incarnation = self.nodes[&node].disk.incarnation + 1;
        let disk = &mut self.machine(node).disk;
        *disk = Disk::default();
        disk.incarnation = incarnation;
    }

    /// What a node's disk holds, to be put back some time.
    pub(crate) fn copy_disk(&self, node: NodeId) -> Disk {
        self.nodes[&node].disk.clone()
    }

    /// Puts an old copy in the place of a node's disk while it is down.
    pub(crate) fn restore_disk(&mut self, node: NodeId, disk: Disk) {
        self.machine(node).disk = disk;
    }

    /// Tells a node that another one will never come back.
    pub(crate) fn declare_gone(&mut self, at: NodeId, node: NodeId) {
        assert_eq!(self.execute(at, Command::DeclareGone(node)), Reply::Done);
    }

    /// The nodes that had to start a new incarnation, and why.
    pub(crate) fn renewals(&self) -> &[(NodeId, String)] {
        &self.renewals
    }

    pub(crate) fn horizon(&self, node: NodeId) -> Timestamp {
        self.nodes[&node].disk.notes.horizon
    }

    /// Drops what is sent to and from a node, and reports nothing (a stopped process, a broken switch).
    pub(crate) fn cut(&mut self, node: NodeId) {
        self.cut.insert(node);
    }

    pub(crate) fn reconnect(&mut self, node: NodeId) {
        self.cut.remove(&node);
    }

    pub(crate) fn put(&mut self, at: NodeId, key: &str, value: &str, quorum: Quorum) -> Reply {
        self.execute(at, Command::Write(put_command(key, value.to_owned(), quorum)))
    }

    pub(crate) fn delete(&mut self, at: NodeId, key: &str, quorum: Quorum) -> Reply {
        self.operate(at, key, Operation::Delete, request_options(quorum))
    }

    pub(crate) fn get(&mut self, at: NodeId, key: &str, quorum: Quorum) -> Reply {
        self.operate(at, key, Operation::Get, request_options(quorum))
    }

    /// Runs an operation with atomic consistency.
    pub(crate) fn atomically(&mut self, at: NodeId, key: &str, operation: Operation) -> Reply {
        let mut options = request_options(quorum(false));
        options.consistency = Some(Consistency::Atomic);
        self.operate(at, key, operation, options)
    }

    fn operate(
        &mut self,
        at: NodeId,
        name: &str,
        operation: Operation,
        options: RequestOptions,
    ) -> Reply {
        let mut command = match operation {
            Operation::Get => Command::Read(ReadCommand::new(key(name))),
            Operation::Put(value) => Command::Write(WriteCommand::new(key(name), Some(value))),
            Operation::Delete => Command::Write(WriteCommand::new(key(name), None)),
        };
        *command.options_mut().expect("reads and writes have options") = options;
        self.execute(at, command)
    }

    /// Begins a write whose reply waits for all owners.
    pub(crate) fn begin_put_to_owners(&mut self, at: NodeId, key: &str, value: &str) -> u64 {
        let mut write = put_command(key, value.to_owned(), quorum(true));
        write.wait_for_owners = true;
        self.begin(at, Command::Write(write))
    }

    /// Begins a write of a value of this size.
    pub(crate) fn begin_put(
        &mut self,
        at: NodeId,
        key: &str,
        bytes: usize,
        timeout: Duration,
    ) -> u64 {
        let mut write = put_command(key, vec![0; bytes], quorum(false));
        write.options.timeout = Some(timeout);
        self.begin(at, Command::Write(write))
    }

    /// Writes a value with a media type.
    pub(crate) fn put_typed(&mut self, at: NodeId, key: &str) -> Reply {
        let mut write = put_command(key, "meow", quorum(false));
        write.media_type = MediaType::new("text/plain");
        self.execute(at, Command::Write(write))
    }

    /// Sends reads as one input, and returns their replies.
    pub(crate) fn get_all(&mut self, at: NodeId, keys: &[Key]) -> Vec<Reply> {
        let first = self.next_request + 1;
        self.next_request += keys.len() as u64;
        let reads = (first..).zip(keys.iter().cloned()).collect();
        // A default read would delete an expired value in a round, and these stores have no promises.
        let mut options = Box::new(request_options(quorum(false)));
        options.consistency = Some(quorate_node::Consistency::Plain);
        self.report(at, Input::Reads { reads, options });
        (first..=self.next_request).map(|request| self.answer_to(request)).collect()
    }

    /// Begins a command, and runs the cluster until its reply arrives.
    fn execute(&mut self, at: NodeId, command: Command) -> Reply {
        let request = self.begin(at, command);
        self.answer_to(request)
    }

    fn begin(&mut self, at: NodeId, command: Command) -> u64 {
        self.next_request += 1;
        let request = self.next_request;
        self.report(at, Input::Command { request, command: Box::new(command) });
        request
    }

    /// Whether a request that was begun is answered.
    pub(crate) fn is_answered(&self, request: u64) -> bool {
        self.replies.contains_key(&request)
    }

    /// Lets time pass while a request is open.
    pub(crate) fn run_open(&mut self, span: Duration) {
        let end = self.now + span;
        while self.next_at().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Runs until there is an answer.
    pub(crate) fn answer_to(&mut self, request: u64) -> Reply {
        let answered_by = self.now + TIMEOUT + Duration::from_millis(100);
        while !self.replies.contains_key(&request) && self.now < answered_by {
            self.step();
        }
        let replies = self.replies.remove(&request).expect("every request is answered in time");
        assert_eq!(replies.len(), 1, "answered more than once");
        replies.into_iter().next().expect("just counted")
    }

    /// Lets virtual time pass.
    pub(crate) fn run(&mut self, span: Duration) {
        self.run_open(span);
        assert!(self.replies.is_empty(), "an answer without a request");
    }

    fn next_at(&self) -> Option<Instant> {
        let message = self.in_flight.front().map(|(at, ..)| *at);
        let timer = self.running().filter_map(|(_, node)| node.next_wake()).min();
        [message, timer].into_iter().flatten().min().map(|at| at.max(self.now))
    }

    fn running(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes.iter().filter_map(|(&id, machine)| Some((id, machine.node.as_ref()?)))
    }

    fn step(&mut self) {
        self.now = self.next_at().expect("pings never end");
        while self.in_flight.front().is_some_and(|(at, ..)| *at <= self.now) {
            if let Some((_, to, input)) = self.in_flight.pop_front() {
                self.report(to, input);
            }
        }
        let due: Vec<NodeId> = self
            .running()
            .filter(|(_, node)| node.next_wake().is_some_and(|at| at <= self.now))
            .map(|(id, _)| id)
            .collect();
        for id in due {
            self.report(id, Input::Woken);
        }
    }

    fn report(&mut self, to: NodeId, input: Input) {
        let now = self.now_at(to);
        let Some(machine) = self.nodes.get_mut(&to) else { return };
        let Some(node) = &mut machine.node else { return };
        node.handle_input(input, now);
        let mut sent = Vec::new();
        let mut late = Vec::new();
        while let Some(output) = node.poll_output() {
            match output {
                Output::Send { to: peer, envelope } => sent.push((peer, envelope)),
                // Connections are numbered after the node that opened them.
                Output::Respond { via, envelope } => {
                    let peer = id(usize::try_from(via).expect("a node's number"));
                    sent.push((peer, envelope));
                }
                Output::Store { op: StoreOp::ForgetHint { target, key, version }, .. } => {
                    machine.disk.forget_hint(target, key, version);
                }
                // These only save space.
                Output::Store {
                    op:
                        StoreOp::StripExpired { .. }
                        | StoreOp::NotePurge { .. }
                        | StoreOp::ExpireLogHolds { .. },
                    ..
                } => {}
                Output::Store { id, op } => {
                    let is_read = matches!(op, StoreOp::Get { .. } | StoreOp::Version { .. });
                    let completion = Input::Stored { id, result: machine.disk.execute(op) };
                    if is_read && !machine.read_delay.is_zero() {
                        late.push((now.instant + machine.read_delay, completion));
                    } else {
                        node.handle_input(completion, now);
                    }
                }
                Output::Reply { request, reply } => {
                    self.replies.entry(request).or_default().push(*reply);
                }
                Output::Renew { above, why } => {
                    machine.disk.incarnation = above.max(machine.disk.incarnation) + 1;
                    self.renewals.push((to, why));
                }
                other => panic!("this driver does not support {other:?}"),
            }
        }
        for (at, input) in late {
            self.report_at(at, to, input);
        }
        for (peer, envelope) in sent {
            self.send(to, peer, envelope);
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, envelope: Envelope) {
        let Envelope { epoch, message, .. } = envelope;
        if let PeerMessage::Request { body, .. } = &message
            && matches!(
                body,
                PeerRequest::Get { .. } | PeerRequest::Version { .. } | PeerRequest::ReadBatch(_)
            )
        {
            self.read_requests.push((to, body.clone()));
        }
        if self.cut.contains(&from) || self.cut.contains(&to) {
            return;
        }
        if self.nodes[&to].node.is_none() {
            if let PeerMessage::Request { id, .. } = message {
                self.report(from, Input::Unsent { to, id });
            }
            return;
        }
        if let PeerMessage::Response { body: PeerResponse::Found(Some(_)), .. } = message {
            self.records_found += 1;
        }
        let via = from.as_str()[1..].parse().expect("named after its number");
        let at = self.now + self.link_delay;
        self.report_at(at, to, Input::Received { from, via, epoch, message });
    }

    /// What comes at the same time comes in the order in which it was sent.
    fn report_at(&mut self, at: Instant, to: NodeId, input: Input) {
        let place = self.in_flight.partition_point(|(other, ..)| *other <= at);
        self.in_flight.insert(place, (at, to, input));
    }

    fn now_at(&self, node: NodeId) -> Now {
        let passed = self.now.saturating_duration_since(self.started).as_millis();
        let true_ms = START_MS + u64::try_from(passed).expect("short runs");
        let wall_ms = true_ms.saturating_add_signed(self.nodes[&node].clock_offset_ms);
        Now { instant: self.now, wall_ms }
    }

    fn machine(&mut self, node: NodeId) -> &mut Machine {
        self.nodes.get_mut(&node).expect("a node of this cluster")
    }

    fn others(&self, node: NodeId) -> Vec<NodeId> {
        self.nodes.keys().copied().filter(|&other| other != node).collect()
    }
}
