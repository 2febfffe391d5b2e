//! Helpers for the unit tests of this crate.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use quorate_membership::Membership;
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};
use quorate_ring::{Ring, RingNode};

use crate::{
    Capacity, Counters, Envelope, Limits, NodeOptions, Now, Output, PeerMessage, PeerRequest,
    PeerResponse, Reply, RequestSettings, StoreOp,
    api::TimesFull,
    context::{
        Context, CurrentEpoch, Environment, Load,
        clock::NodeClock,
        distances::Distances,
        memory::RecordSizes,
        recent_rounds::RecentRounds,
        routing::{Internal, Routing},
        waiters::StoreWaiter,
    },
};

pub(crate) const MS: Duration = Duration::from_millis(1);
pub(crate) const START_MS: u64 = 1_700_000_000_000;

#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
pub(crate) fn origin() -> Instant {
    Instant::now()
}

pub(crate) fn start() -> Now {
    Now { instant: origin(), wall_ms: START_MS }
}

pub(crate) fn id(text: &str) -> NodeId {
    NodeId::new(text).unwrap()
}

pub(crate) fn key(text: &str) -> Key {
    Key::new(text.to_owned()).unwrap()
}

/// A version that n2 has issued `ms` milliseconds after the start.
pub(crate) fn version(ms: u64) -> Version {
    let writer = Writer { node: id("n2"), incarnation: 1 };
    Version { timestamp: Timestamp::from_wall_ms(START_MS + ms), writer }
}

pub(crate) fn record(ms: u64) -> Record {
    Record::live(version(ms), "value")
}

/// The size that the store's index reports for every key.
#[derive(Clone, Default)]
pub(crate) struct StoredSize(Arc<AtomicUsize>);

impl StoredSize {
    pub(crate) fn set_mib(&self, mib: usize) {
        self.0.store(mib << 20, Ordering::Relaxed);
    }
}

/// The environment of one part of the node n1, in a cluster in which every node owns every key. All peers are connected.
pub(crate) struct Surroundings {
    environment: Environment,
    pub(crate) now: Now,
    pub(crate) is_voting: bool,
    pub(crate) load: Load,
}

impl Surroundings {
    pub(crate) fn new(nodes: usize) -> Self {
        let now = start();
        let ids: Vec<NodeId> = (1..=nodes).map(|number| id(&format!("n{number}"))).collect();
        let ring = Ring::new(ids.iter().copied().map(RingNode::new).collect(), 8, nodes).unwrap();
        let options = NodeOptions::default();
        let writer = Writer { node: ids[0], incarnation: 1 };
        // Versions need not wait, neither for the store nor for the clocks of peers.
        let ceiling = Timestamp::from_wall_ms(START_MS - 1_000);
        let mut clock = NodeClock::new(writer, 1, 1, 10_000, ceiling, Timestamp::ZERO, now.instant);
        clock.reserved(Timestamp::from_wall_ms(START_MS + 1_000_000), true);
        let mut peers = Membership::new(ids[1..].to_vec(), options.membership, now.instant);
        ids[1..].iter().for_each(|peer| peers.connected(*peer, now.instant));
        while peers.poll_action().is_some() {}
        let routing = Routing::new(ids[0], &options);
        let counters = Counters::default();
        let environment = Environment {
            health: crate::context::health::Health::new(id("n1")),
            id: ids[0],
            options,
            requests: RequestSettings::new(Quorum::new(nodes, 1, 1, true).unwrap()),
            limits: Limits::default(),
            times_full: TimesFull::default(),
            ring,
            hedge: crate::context::hedge::HedgePolicy::default(),
            epoch: CurrentEpoch::default(),
            distances: Distances::default(),
            pages: Default::default(),
            absent_deletes: Default::default(),
            memory: crate::context::memory::Ledger::new(Limits::default().request_bytes),
            peers,
            clock,
            counters,
            routing,
            recent_rounds: RecentRounds::new(800 * MS, now.instant),
        };
        let load =
            Load { is_overloaded: false, is_slow: false, pause: Duration::ZERO, limit: 4_096 };
        Self { environment, now, is_voting: true, load }
    }

    pub(crate) fn context(&mut self) -> Context<'_> {
        self.environment.context(self.is_voting, self.load, self.now)
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        self.now.instant += time;
        self.now.wall_ms += u64::try_from(time.as_millis()).unwrap();
    }

    /// Marks a peer down without ending the calls to it, like one that has stopped responding.
    pub(crate) fn mark_down(&mut self, peer: NodeId) {
        self.environment.peers.lost(peer, self.now.instant);
    }

    /// A node announces that it works on a large transaction for the next minute.
    pub(crate) fn announce_busy(&mut self, node: &str) {
        self.environment.memory.transactions.note_busy(id(node), self.now.instant + 60_000 * MS);
    }

    /// Provides an index in which all records are empty at first.
    pub(crate) fn enable_index(&mut self) -> StoredSize {
        let size = StoredSize::default();
        let shared = size.clone();
        let of_key = Box::new(move |_: &Key| shared.0.load(Ordering::Relaxed));
        self.environment.memory.sizes.enable(RecordSizes { of_key, largest_bytes: 0 }, 1 << 30);
        size
    }

    /// Ends an attempt to persist the clock's ceiling.
    pub(crate) fn persist_ceiling(&mut self, is_persisted: bool) {
        let ceiling = Timestamp::from_wall_ms(START_MS + 1_000_000);
        self.environment.clock.reserved(ceiling, is_persisted);
    }

    pub(crate) fn enable_scripts(&mut self) {
        self.environment.requests.runs_scripts = true;
    }

    /// A peer reports the same wall clock as this node has.
    pub(crate) fn hear_wall_clock(&mut self, peer: &str) {
        let Environment { clock, peers, .. } = &mut self.environment;
        let now = self.now;
        clock.wall_clock_announced(id(peer), now.wall_ms);
        clock.peer_reported(id(peer), now.wall_ms, now.instant, peers, now);
    }

    pub(crate) fn options(&mut self) -> &mut NodeOptions {
        &mut self.environment.options
    }

    pub(crate) fn distances(&mut self) -> &mut Distances {
        &mut self.environment.distances
    }

    pub(crate) fn limits(&mut self) -> &mut Limits {
        &mut self.environment.limits
    }

    pub(crate) fn times_full(&self, capacity: Capacity) -> u64 {
        self.environment.times_full.get(capacity)
    }

    pub(crate) fn counters(&self) -> Counters {
        self.environment.counters
    }

    /// The outputs since the last call.
    pub(crate) fn actions(&mut self) -> Vec<Output> {
        std::iter::from_fn(|| self.environment.routing.poll_output()).collect()
    }

    /// The requests since the last call, those to this node first. Other outputs are dropped.
    pub(crate) fn requests(&mut self) -> Vec<(NodeId, PeerRequest)> {
        let own = self.environment.id;
        let internal = std::iter::from_fn(|| self.environment.routing.poll_internal());
        let mut requests: Vec<_> = internal
            .filter_map(|internal| match internal {
                Internal::Request { body, .. } => Some((own, body)),
                _ => None,
            })
            .collect();
        requests.extend(self.actions().into_iter().filter_map(|action| match action {
            Output::Send {
                to,
                envelope: Envelope { message: PeerMessage::Request { body, .. }, .. },
            } => Some((to, body)),
            _ => None,
        }));
        requests
    }

    /// The store operations since the last call, with their waiters. Other outputs are dropped.
    pub(crate) fn stores(&mut self) -> Vec<(StoreOp, StoreWaiter)> {
        let mut stores = Vec::new();
        for action in self.actions() {
            // An operation without a result has the id 0.
            if let Output::Store { id: id @ 1.., op: request } = action {
                let waiter = self.environment.routing.end_store(id).expect("it is asked once");
                stores.push((request, waiter));
            }
        }
        stores
    }

    /// The responses to peers since the last call. Other outputs are dropped.
    pub(crate) fn responses(&mut self) -> Vec<PeerResponse> {
        let response = |output| match output {
            Output::Respond {
                envelope: Envelope { message: PeerMessage::Response { body, .. }, .. },
                ..
            } => Some(body),
            _ => None,
        };
        self.actions().into_iter().filter_map(response).collect()
    }

    /// The replies to commands since the last call. Other outputs are dropped.
    pub(crate) fn replies(&mut self) -> Vec<(u64, Reply)> {
        let reply = |output| match output {
            Output::Reply { request, reply } => Some((request, *reply)),
            _ => None,
        };
        self.actions().into_iter().filter_map(reply).collect()
    }

    /// The store operations since the last call. Other outputs are dropped.
    pub(crate) fn store_requests(&mut self) -> Vec<StoreOp> {
        self.stores().into_iter().map(|(request, _)| request).collect()
    }

    pub(crate) fn internal(&mut self) -> Vec<Internal> {
        std::iter::from_fn(|| self.environment.routing.poll_internal()).collect()
    }
}
