//! A run: requests and faults, recovery, and the checks.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use quorate_checkers::{Call, OpRequest, Random};
use quorate_record::NodeId;
use quorate_tests::{Cluster, now};

use crate::{
    Kind, Report,
    clients::{Clients, RequestRecord},
    conditions::Timeline,
    judge::{self, Ended},
    nemesis::Nemesis,
    network::Network,
    registers::Registers,
    stores::{self, Dumps, OWNERS, Placement, Scope, VNODES},
};

pub(crate) const NODES: usize = 5;
const CLIENTS: usize = 20;

/// The number of clients that use the hot keys.
const REGISTER_CLIENTS: usize = 8;

/// How often the fault injector runs.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// How often to check whether the replicas have converged.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait for replicas to converge. This is longer than the limit in the report, so that a run that misses
/// the limit still shows the actual time.
const EQUAL_TIMEOUT: Duration = Duration::from_mins(2);

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The kind of faults.
    pub kind: Kind,
    /// How long faults are injected.
    pub time: Duration,
    /// The seed. The same seed gives the same faults in the same order, but not at the same times.
    pub seed: u64,
    /// The number of background keys to load first. Clients do not use them, but a rebuild must copy them.
    pub keys: u64,
    /// Whether to use network namespaces instead of proxies.
    pub namespaces: bool,
    /// Ends the faults early when it becomes true.
    pub stop: Arc<AtomicBool>,
}

impl Default for Options {
    /// Three minutes of all faults.
    fn default() -> Self {
        let time = Duration::from_mins(3);
        Self { kind: Kind::All, time, seed: 1, keys: 0, namespaces: false, stop: Arc::default() }
    }
}

/// Starts a cluster, injects faults while clients use it, and checks their history.
///
/// # Panics
/// If the cluster does not start, or the operating system does not permit a fault to be injected.
#[must_use]
pub fn run(options: &Options) -> Report {
    let builder = Cluster::of(NODES).field("n", OWNERS).field("vnodes", VNODES);
    let (mut cluster, network) = Network::lay_out(&builder, NODES, options.namespaces);
    let addrs: Vec<_> = cluster.nodes().iter().map(quorate_tests::Node::addr).collect();
    cluster.start_all();
    stores::fill(&cluster, options.keys);

    let ids = cluster.nodes().iter().map(|node| NodeId::new(node.id()).expect("nodes have ids"));
    let ids: Vec<NodeId> = ids.collect();
    let placement = Placement::new(ids.iter().copied());
    let clients = Clients::new(ids.into_iter().zip(addrs).collect());
    let registers = Registers::default();
    let mut timeline = Timeline::new(NODES);
    let random = Random::stream(options.seed, "nemesis");
    let scope = if options.keys == 0 { Scope::All } else { Scope::ClientKeys(&clients) };
    let plan = options.kind.plan();
    let mut nemesis = Nemesis::new(&mut cluster, &network, &placement, scope, plan, random);
    let (mut asked, end_us, faults_ended) = thread::scope(|scope| {
        let threads: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let random = Random::stream(options.seed, &format!("client {client}"));
                let clients = &clients;
                scope.spawn(move || clients.send_requests(random))
            })
            .collect();
        for client in 0..REGISTER_CLIENTS {
            let random = Random::stream(options.seed, &format!("register client {client}"));
            let clients = &clients;
            let registers = &registers;
            scope.spawn(move || registers.use_keys(clients, random));
        }
        // Ends the clients even if the nemesis panics.
        let stop = StopOnDrop(&clients.stop);
        let end = clients.start + options.time;
        while now() < end && !options.stop.load(Ordering::Relaxed) {
            nemesis.act();
            let conditions = nemesis.conditions();
            timeline.record(clients.now_us(), &conditions);
            clients.set_conditions(&conditions);
            thread::sleep(TICK);
        }
        nemesis.end_all_faults();
        let end_us = clients.now_us();
        let faults_ended = now();
        drop(stop);
        let asked: Vec<Vec<RequestRecord>> =
            threads.into_iter().map(|thread| thread.join().expect("threads do not fail")).collect();
        (asked.concat(), end_us, faults_ended)
    });
    let faults = nemesis.into_report(clients.start);

    let wait = |condition: &dyn Fn() -> bool| {
        while now() - faults_ended < EQUAL_TIMEOUT {
            if condition() {
                return Some(now() - faults_ended);
            }
            thread::sleep(POLL_INTERVAL);
        }
        None
    };
    let equal_after = wait(&|| {
        Dumps::take(&cluster, scope).is_ok_and(|dumps| {
            cluster.nodes().iter().all(stores::votes)
                && dumps.differences(&placement).is_empty()
                && stores::background_records(&cluster, &dumps) == Ok(OWNERS as u64 * options.keys)
        })
    });
    let hintless_after =
        wait(&|| cluster.nodes().iter().all(|node| node.try_hints().is_ok_and(|count| count == 0)));
    let settled_us = clients.now_us();
    asked.extend(read_all(&clients, &asked, options.seed));
    registers.read_all(&clients, Random::stream(options.seed, "final reads of registers"));
    let ended = Ended { end_us, settled_us, equal_after, hintless_after, faults };
    let dumps = Dumps::take(&cluster, scope);
    let mut report = judge::judge(options, &cluster, &placement, dumps, &timeline, asked, ended);
    let hot = registers.judge();
    report
        .outcomes
        .extend([("of hot keys in order", hot.in_order), ("of hot keys undecided", hot.undecided)]);
    report.violations.extend(hot.violations);
    report.tables.extend(hot.tables);
    report
}

/// Reads every key after the recovery, from a quorum and from a single node.
fn read_all(clients: &Clients, asked: &[RequestRecord], seed: u64) -> Vec<RequestRecord> {
    let keys: std::collections::BTreeSet<_> =
        asked.iter().map(|asked| asked.request.key.clone()).collect();
    let mut random = Random::stream(seed, "final reads");
    let mut reads = Vec::new();
    for key in keys {
        for needed in [2, 1] {
            let node = random.index(NODES);
            let key = key.clone();
            let coordinator = clients.nodes[node].0;
            let request = OpRequest { key, coordinator, call: Call::Get, needed, sloppy: false };
            reads.push(clients.ask(node, request));
        }
    }
    reads
}

pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
