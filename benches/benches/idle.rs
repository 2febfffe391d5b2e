//! How much CPU and traffic does an idle node need, by cluster size?
//!
//! One node runs in virtual time. Its peers are simulated: each responds to the node's requests,
//! and sends it the same requests in return. The reported CPU share is the median over many
//! simulated seconds. It includes the node's logic and message encoding, but not system calls.

#![expect(clippy::disallowed_methods, reason = "a bench measures time")]

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_layout::{Epoch, EpochState, Layout, LayoutNode};
use quorate_node::{
    ClusterId, Envelope, Facts, Input, Instance, Level, Levels, Node, NodeConfig, Now, Output,
    Overview, PeerMessage, PeerRequest, PeerResponse, Process, PromiseTable, PutOutcome, Standing,
    StoreOp, StoreResult, Verdict, WireFormat,
};
use quorate_record::{Digest, NodeId, Timestamp, Writer};
use quorate_ring::RingNode;
use quorate_transport::{encode_facts_frame, encode_peer_frame};

const WARM_UP: Duration = Duration::from_secs(40);
const SECONDS: usize = 60;
const START_MS: u64 = 1_700_000_000_000;
const ROUND_TRIP: Duration = Duration::from_millis(1);
/// The delay after which a peer sends the node's request back.
const LATER: Duration = Duration::from_millis(137);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLUSTER: ClusterId = ClusterId::confirmed(1);

struct Idle {
    node: Node,
    started: Instant,
    passed: Duration,
    levels: Levels,
    /// Incoming messages, by arrival time.
    agenda: BTreeMap<(Duration, u64), (NodeId, Option<Facts>, PeerMessage)>,
    next_id: u64,
    /// The digest of the incarnations that the node has sent to each peer.
    told: BTreeMap<NodeId, u64>,
    /// The incarnations that every node reports.
    incarnations: Vec<(NodeId, u64)>,
    spent: Duration,
    bytes: usize,
    wakes: u32,
}

impl Idle {
    fn new(nodes: u16) -> Self {
        let ids: Vec<NodeId> =
            (1..=nodes).map(|it| NodeId::new(&format!("n{it}")).expect("a good name")).collect();
        let placed = ids.iter().map(|id| LayoutNode::new(RingNode::new(*id))).collect();
        let layout = Layout::new(placed, 256, 3, 2, 2).expect("a good layout");
        let writer = Writer { node: ids[0], incarnation: 1 };
        let incarnations: Vec<_> = ids.iter().map(|id| (*id, 1)).collect();
        let now = Now { instant: Instant::now(), wall_ms: START_MS };
        let levels = Levels::new(Level::NEWEST, Level::NEWEST);
        let mut config = NodeConfig::new(writer, layout.ring());
        config.notes.counted = 1;
        config.notes.lives = incarnations[1..].iter().copied().collect();
        config.ceiling = Timestamp::from_wall_ms(START_MS - 1);
        config.identity = Some((Process::new(Instance::new(1), None), CLUSTER));
        config.levels = levels;
        let mut state = EpochState::new(Epoch::founding(layout));
        state.votes_in = 1; // otherwise the node asks its peers for a vote that it may have lost
        config.layout = Some(state);
        let node = Node::start(config, now);
        let mut idle = Self {
            node,
            started: now.instant,
            passed: Duration::ZERO,
            levels,
            agenda: BTreeMap::new(),
            next_id: 0,
            told: BTreeMap::new(),
            incarnations,
            spent: Duration::ZERO,
            bytes: 0,
            wakes: 0,
        };
        for (number, &peer) in (2..).zip(&ids[1..]) {
            let process = Process::new(Instance::new(number), None);
            for (connection, is_dialled) in [(2 * number, true), (2 * number + 1, false)] {
                idle.input(Input::ConnectionOpened { connection, peer, process, is_dialled });
            }
            idle.input(Input::Connected { peer, incarnation: 1 });
        }
        idle
    }

    fn now(&self) -> Now {
        let passed_ms = u64::try_from(self.passed.as_millis()).unwrap_or(0);
        Now { instant: self.started + self.passed, wall_ms: START_MS + passed_ms }
    }

    /// Passes an input to the node, and executes its outputs.
    fn input(&mut self, input: Input) {
        let now = self.now();
        let mut sent = Vec::new();
        let began = Instant::now();
        let mut frames = Vec::new();
        self.node.handle_input(input, now);
        while let Some(output) = self.node.poll_output() {
            let (to, Envelope { facts, message, .. }) = match output {
                Output::Send { to, envelope } => (to, envelope),
                Output::Respond { via, envelope } => (peer_of(via), envelope),
                Output::Store { id, op } => {
                    if let Some(result) = stored(&op) {
                        self.node.handle_input(Input::Stored { id, result }, now);
                    }
                    continue;
                }
                Output::Verdict(Verdict::Accepted { .. }) => continue,
                other => panic!("an idle node outputs {other:?}"),
            };
            encode(facts.as_deref(), &message, &mut frames);
            sent.push((to, facts, message));
        }
        self.spent += began.elapsed();
        self.bytes += frames.len();
        for (to, facts, message) in sent {
            self.respond(to, facts.as_deref(), message);
        }
    }

    /// Simulates a peer that receives a message from the node.
    fn respond(&mut self, peer: NodeId, facts: Option<&Facts>, message: PeerMessage) {
        let wall_ms = self.now().wall_ms;
        let (id, body) = match message {
            PeerMessage::Request { id, body, .. } => (id, body),
            PeerMessage::Response { body: PeerResponse::Status { standing, .. }, .. } => {
                if standing.lives.len() > 1 {
                    self.told.insert(peer, standing.digest(self.incarnations[0].0));
                }
                return;
            }
            PeerMessage::Response { .. } => return,
        };
        let (response, mirrored) = match body {
            PeerRequest::Status { .. } => {
                let mut standing = Standing { noted: 1, notes: 1, ..Standing::default() };
                let others = self.incarnations.iter().filter(|(node, _)| *node != peer);
                standing.lives = others.copied().collect();
                if facts.and_then(|facts| facts.known) == Some(standing.digest(peer)) {
                    standing.lives.clear();
                }
                let mirrored = PeerRequest::Status { wall_ms, incarnation: 1, progress: 0 };
                (PeerResponse::Status { wall_ms, standing: Box::new(standing) }, mirrored)
            }
            PeerRequest::Overview { salt, whole } => {
                let equal = Overview { whole, short: Vec::new() };
                (PeerResponse::Overview(equal), PeerRequest::Overview { salt, whole })
            }
            other => panic!("an idle node asks for {other:?}"),
        };
        let facts = matches!(response, PeerResponse::Status { .. }).then(|| self.facts(None));
        let message =
            PeerMessage::Response { id, fence: 1, format: WireFormat::Base, body: response };
        self.plan(ROUND_TRIP, peer, facts, message);
        let known = self.told.get(&peer).copied().unwrap_or(0);
        let facts = matches!(mirrored, PeerRequest::Status { .. }).then(|| self.facts(Some(known)));
        let id = self.next_id;
        let time_left = RESPONSE_TIMEOUT;
        self.plan(LATER, peer, facts, PeerMessage::Request { id, time_left, body: mirrored });
    }

    fn facts(&self, known: Option<u64>) -> Facts {
        Facts {
            number: self.next_id,
            cluster: Some(CLUSTER),
            levels: Some(self.levels),
            known,
            ..Facts::default()
        }
    }

    fn plan(&mut self, after: Duration, from: NodeId, facts: Option<Facts>, message: PeerMessage) {
        self.next_id += 1;
        self.agenda.insert((self.passed + after, self.next_id), (from, facts, message));
    }

    fn run(&mut self, until: Duration) {
        loop {
            let wakes_at =
                self.node.next_wake().map(|at| at.saturating_duration_since(self.started));
            let arrives_at = self.agenda.first_key_value().map(|((at, _), _)| *at);
            let next = wakes_at.into_iter().chain(arrives_at).min().unwrap_or(until);
            if next >= until {
                self.passed = until;
                return;
            }
            self.passed = self.passed.max(next);
            if arrives_at == Some(next)
                && let Some((_, (from, facts, message))) = self.agenda.pop_first()
            {
                let mut frames = Vec::new();
                encode(facts.as_ref(), &message, &mut frames);
                self.bytes += frames.len();
                if let Some(facts) = facts {
                    self.input(Input::Facts { from, facts });
                }
                let via =
                    if matches!(message, PeerMessage::Request { .. }) { via_of(from) } else { 0 };
                self.input(Input::Received { from, via, epoch: 0, message });
            } else {
                self.wakes += 1;
                self.input(Input::Woken);
            }
        }
    }
}

/// The number of the connection that a peer has opened.
fn via_of(peer: NodeId) -> u64 {
    peer.as_str()[1..].parse().expect("names have numbers")
}

fn peer_of(via: u64) -> NodeId {
    NodeId::new(&format!("n{via}")).expect("a good name")
}

fn encode(facts: Option<&Facts>, message: &PeerMessage, frames: &mut Vec<u8>) {
    if let Some(facts) = facts {
        encode_facts_frame(facts, frames).expect("facts are short");
    }
    encode_peer_frame(message, frames).expect("the messages of an idle node are short");
}

/// The result of an operation on an empty store.
fn stored(op: &StoreOp) -> Option<StoreResult> {
    Some(match op {
        StoreOp::ReserveClock { .. }
        | StoreOp::SaveNotes { .. }
        | StoreOp::SaveLevels { .. }
        | StoreOp::SaveLayout { .. } => StoreResult::Written(PutOutcome::Stored),
        StoreOp::LastSequence | StoreOp::CountPurgeable { .. } => StoreResult::Counted(0),
        StoreOp::Digests { sets } => {
            StoreResult::Read(PeerResponse::Digests(vec![Digest::default(); sets.len()]))
        }
        StoreOp::ReviewPromises { .. } => {
            let mut table = PromiseTable::default();
            table.limit = Some(usize::MAX);
            StoreResult::PromiseTable(Box::new(table))
        }
        StoreOp::Forget { .. } => StoreResult::Forgotten(Ok(true)),
        StoreOp::SaveClusterId { .. } => return None,
        other => panic!("an idle node executes {other:?}"),
    })
}

fn main() {
    println!(
        "{:>6}{:>12}{:>10}{:>12}{:>12}",
        "nodes", "% of a core", "KB/s", "wakes/s", "ready, µs"
    );
    for nodes in [3, 50, 1_000] {
        let mut idle = Idle::new(nodes);
        idle.run(WARM_UP);
        idle.bytes = 0;
        idle.wakes = 0;
        let mut shares: Vec<f64> = (1..=SECONDS)
            .map(|second| {
                idle.spent = Duration::ZERO;
                idle.run(WARM_UP + Duration::from_secs(second as u64));
                idle.spent.as_secs_f64() * 100.0
            })
            .collect();
        shares.sort_by(f64::total_cmp);
        let rate = |count: f64| count / SECONDS as f64;
        let kilobytes = rate(idle.bytes as f64) / 1_000.0;
        // Two nodes are down, so a key may have too few owners.
        for peer in [2, 3].map(peer_of) {
            idle.input(Input::Lost { peer });
        }
        let can_read = idle.node.can_read(2);
        let began = Instant::now();
        assert_eq!(idle.node.can_read(2), can_read);
        let ready = began.elapsed().as_secs_f64() * 1e6;
        let share = shares[SECONDS / 2];
        let wakes = rate(f64::from(idle.wakes));
        println!("{nodes:>6}{share:>12.2}{kilobytes:>10.1}{wakes:>12.0}{ready:>12.0}");
    }
}
