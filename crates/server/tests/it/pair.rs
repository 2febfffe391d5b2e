//! Two nodes that own everything together, with stores on a disk and encoded messages between them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_layout::{Layout, LayoutNode};
use quorate_local::{DataDir, LocalOptions, StartConfig};
use quorate_node::{
    Input, Instance, Node, NodeConfig, Now, Output, PeerMessage, PeerRequest, PeerResponse, Process,
};
use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};
use quorate_ring::RingNode;
use quorate_storage::{Drive, HintLogOptions, RealFs, StoreOptions, SyncPolicy};
use quorate_transport::encode_peer_frame;

const START_MS: u64 = 1_700_000_000_000;
const INTERVAL: Duration = Duration::from_millis(1_500);
/// Records that are applied before the log writes them.
const GATHERED: u64 = 4_096;

/// What one exchange sent, in frames as they are on the wire.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// Bytes that say what is there.
    pub(crate) metadata_bytes: usize,
    /// Questions of that kind.
    pub(crate) round_trips: usize,
    /// Bytes that move records.
    pub(crate) record_bytes: usize,
    /// Time that the side took that began it, and the other.
    pub(crate) took: [Duration; 2],
}

pub(crate) struct Pair {
    sides: [Side; 2],
    _folder: tempfile::TempDir,
    started: Instant,
    passed: Duration,
    in_flight: VecDeque<(usize, Input)>,
    cost: Cost,
}

struct Side {
    node: Node,
    data_dir: DataDir,
}

fn key(number: u64) -> Key {
    Key::new(format!("key{number:012}")).expect("it is short")
}

fn record(time_ms: u64) -> Record {
    let writer = Writer { node: id(0), incarnation: 1 };
    let timestamp = Timestamp::from_wall_ms(START_MS - 1_000_000 + time_ms);
    Record::live(Version { timestamp, writer }, vec![7; 100])
}

fn id(side: usize) -> NodeId {
    NodeId::new(["n1", "n2"][side]).expect("a short id")
}

impl Pair {
    /// Two nodes, and in both stores the same so many records.
    pub(crate) fn with_keys(keys: u64) -> Self {
        let folder = tempfile::tempdir().expect("a folder for the test");
        let nodes = [0, 1].map(|side| LayoutNode::new(RingNode::new(id(side))));
        let layout = Layout::new(nodes.into(), 64, 2, 2, 2).expect("two nodes");
        #[expect(clippy::disallowed_methods, reason = "a driver has a clock")]
        let started = Instant::now();
        let now = Now { instant: started, wall_ms: START_MS };
        let sides = [0, 1].map(|side| {
            let mut store = StoreOptions::new(quorate_ring::token);
            store.sketch_cells = quorate_node::MAX_CELLS;
            let mut hints = HintLogOptions::default();
            for log in [&mut store.log, &mut hints.log] {
                log.drive = Drive::Manual;
                log.sync = SyncPolicy::Os;
            }
            let options = LocalOptions { store, hints };
            let dir = folder.path().join(id(side).as_str());
            let process = Process::new(Instance::new(1), None);
            let config = StartConfig::new(id(side), layout.clone(), process, options);
            let started = quorate_local::start(Arc::new(RealFs), &dir, config, || now, || {});
            let data_dir = started.expect("a new folder").data_dir;

            // A node with a fixed ring sends no messages about layouts, which would count as costs.
            let writer = Writer { node: id(side), incarnation: START_MS };
            let mut config = NodeConfig::new(writer, layout.ring());
            config.options.anti_entropy_interval = (side == 0).then_some(INTERVAL);
            config.options.anti_entropy_max_per_tick = 1_024;
            Side { node: Node::start(config, now), data_dir }
        });
        let passed = Duration::ZERO;
        let in_flight = VecDeque::new();
        let cost = Cost::default();
        let mut pair = Self { sides, _folder: folder, started, passed, in_flight, cost };
        for side in 0..2 {
            pair.fill(side, 0..keys, 0);
        }
        for side in 0..2 {
            pair.report(side, Input::Connected { peer: id(1 - side), incarnation: START_MS });
        }
        pair.run();
        pair
    }

    /// Puts records of this time into one store, behind its node's back.
    pub(crate) fn fill(&self, side: usize, keys: impl IntoIterator<Item = u64>, time_ms: u64) {
        let store = self.sides[side].data_dir.store();
        let mut done = Vec::new();
        let mut count = 0;
        for number in keys {
            store.apply(1, key(number), record(time_ms)).expect("there is room");
            count += 1;
            if count % GATHERED == 0 {
                store.turn(self.passed);
                store.take_completions(&mut done);
                done.clear();
            }
        }
        store.turn(self.passed);
        store.take_completions(&mut done);
    }

    /// Lets the exchange take place that is due next, and says what it cost. Only the first side
    /// begins any.
    pub(crate) fn exchange(&mut self) -> Cost {
        let ended =
            |pair: &Self| pair.sides[0].node.anti_entropy().map_or(0, |stats| stats.exchanges);
        let before = ended(self);
        while ended(self) == before {
            self.passed += INTERVAL;
            self.cost = Cost::default();
            self.report(0, Input::Woken);
            self.run();
        }
        self.cost
    }

    /// What came of the exchanges so far, in words.
    pub(crate) fn stats(&self) -> String {
        format!("{:?}", self.sides[0].node.anti_entropy())
    }

    /// Whether both stores hold the same.
    pub(crate) fn is_equal(&self) -> bool {
        let [one, other] =
            self.sides.each_ref().map(|side| side.data_dir.store().digest(0..=u64::MAX));
        one == other
    }

    fn run(&mut self) {
        while let Some((side, input)) = self.in_flight.pop_front() {
            self.report(side, input);
        }
    }

    fn report(&mut self, to: usize, input: Input) {
        let wall_ms = START_MS + u64::try_from(self.passed.as_millis()).expect("a short test");
        let now = Now { instant: self.started + self.passed, wall_ms };
        #[expect(clippy::disallowed_methods, reason = "a driver has a clock")]
        let began = Instant::now();
        let Side { node, data_dir } = &mut self.sides[to];
        node.handle_input(input, now);
        loop {
            let Some(output) = node.poll_output() else {
                data_dir.store().turn(self.passed);
                data_dir.hints().turn(self.passed);
                let results: Vec<_> = data_dir.completions().collect();
                if results.is_empty() {
                    break;
                }
                for (id, result) in results {
                    node.handle_input(Input::Stored { id, result }, now);
                }
                continue;
            };
            match output {
                Output::Send { envelope, .. } | Output::Respond { envelope, .. } => {
                    let message = envelope.message;
                    self.cost.count(&message);
                    let input = Input::Received { from: id(to), via: 1, epoch: 0, message };
                    self.in_flight.push_back((1 - to, input));
                }
                Output::Store { id, op } => {
                    if let Some(result) = data_dir.execute(id, op) {
                        node.handle_input(Input::Stored { id, result }, now);
                    }
                }
                other => panic!("nothing asked for {other:?}"),
            }
        }
        self.cost.took[to] += began.elapsed();
    }
}

impl Cost {
    fn count(&mut self, message: &PeerMessage) {
        let mut bytes = Vec::new();
        encode_peer_frame(message, &mut bytes).expect("it fits in a frame");
        match message {
            PeerMessage::Request { body: PeerRequest::Status { .. }, .. }
            | PeerMessage::Response { body: PeerResponse::Status { .. }, .. } => {}
            PeerMessage::Request {
                body: PeerRequest::Fetch { .. } | PeerRequest::Merge { .. },
                ..
            }
            | PeerMessage::Response {
                body: PeerResponse::Fetched(_) | PeerResponse::Merged(_),
                ..
            } => {
                self.record_bytes += bytes.len();
            }
            PeerMessage::Request { .. } => {
                self.metadata_bytes += bytes.len();
                self.round_trips += 1;
            }
            PeerMessage::Response { .. } => self.metadata_bytes += bytes.len(),
        }
    }
}
