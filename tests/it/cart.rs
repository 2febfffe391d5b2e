//! Eight clients add items to one cart while nodes are killed, paused and partitioned.
//!
//! Each kind of fault hits one node. With `QUORATE_CART_SECONDS`, the faults are repeated on the
//! following nodes for at least that long.

use std::{
    collections::BTreeSet,
    env,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use quorate_client::{
    Client, ClientError, ClientOptions, Consistency, GetOptions, PutOptions, Replicas, Sibling,
};
use quorate_record::MAX_SIBLINGS;
use quorate_tests::{Cluster, PATIENCE, Relay, eventually, eventually_some, now};
use tokio::runtime::{Builder, Runtime};

use crate::{load::StopOnDrop, siblings::wait_for_siblings};

const CLIENTS: usize = 8;
const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// The number of items that each client adds during a fault, and after it, if it can.
const ITEMS_PER_PHASE: usize = 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A cart is a list of item numbers.
type Items = BTreeSet<u32>;

#[derive(Default)]
struct Progress {
    stop: AtomicBool,
    next_item: AtomicUsize,
    /// The number of acknowledged items of each client.
    added: [AtomicUsize; CLIENTS],
    most_siblings: AtomicUsize,
}

/// A relay for each direction between two nodes.
struct Network(Vec<(&'static str, &'static str, Relay)>);

impl Network {
    fn new(cluster: &mut Cluster) -> Self {
        let pairs = NODES.into_iter().flat_map(|from| NODES.map(|to| (from, to)));
        let relays =
            pairs.filter(|(from, to)| from != to).map(|(from, to)| (from, to, Relay::start()));
        let network = Self(relays.collect());
        for id in NODES {
            let relay =
                |peer: &str| network.0.iter().find(|(from, to, _)| (*from, *to) == (id, peer));
            cluster.route(id, |peer| relay(peer).unwrap().2.addr());
        }
        network.heal(cluster);
        network
    }

    fn isolate(&self, id: &str) {
        let links = self.0.iter().filter(|(from, to, _)| [*from, *to].contains(&id));
        links.for_each(|(.., relay)| relay.disconnect());
    }

    fn heal(&self, cluster: &Cluster) {
        self.0.iter().for_each(|(_, to, relay)| relay.forward_to(cluster.node(to).addr()));
    }
}

/// The node that a client sends its requests to.
const fn node_of(client: usize) -> &'static str {
    NODES[client % NODES.len()]
}

/// Whether a client needs only one replica, and so continues on the minority side of a partition.
/// The others use the default quorums.
const fn is_eventual(client: usize) -> bool {
    client < NODES.len()
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn union(carts: &[Sibling], progress: &Progress) -> Items {
    progress.most_siblings.fetch_max(carts.len(), Ordering::Relaxed);
    let items = carts.iter().flat_map(|cart| cart.value.chunks(size_of::<u32>()));
    items.map(|item| u32::from_be_bytes(item.try_into().unwrap())).collect()
}

/// Adds new items until the test stops, and returns those that were acknowledged.
async fn add_items(client: &Client, number: usize, progress: &Progress) -> Items {
    let consistency = is_eventual(number).then_some(Consistency::Eventual);
    let options = PutOptions { consistency, timeout: Some(CALL_TIMEOUT), ..PutOptions::default() };
    let mut acknowledged = Items::new();
    while !progress.stop.load(Ordering::Relaxed) {
        let item = u32::try_from(progress.next_item.fetch_add(1, Ordering::Relaxed)).unwrap();
        let added = client.merge(b"cart", &options, |carts| {
            let items = union(carts, progress).into_iter().chain([item]);
            Ok(Some(items.flat_map(u32::to_be_bytes).collect::<Vec<_>>().into()))
        });
        match added.await {
            Ok(_) => {
                acknowledged.insert(item);
                progress.added[number].fetch_add(1, Ordering::Relaxed);
            }
            Err(error @ (ClientError::BadRequest { .. } | ClientError::BadAnswer { .. })) => {
                assert!(error.is_too_many_siblings(), "{error}");
            }
            Err(_) => {}
        }
    }
    acknowledged
}

impl Progress {
    /// Waits until each of the selected clients has added more items.
    fn wait(&self, phase: &str, selects: impl Fn(usize) -> bool) {
        let added = |client: usize| self.added[client].load(Ordering::Relaxed);
        let clients = (0..CLIENTS).filter(|client| selects(*client));
        let goals: Vec<_> =
            clients.map(|client| (client, added(client) + ITEMS_PER_PHASE)).collect();
        eventually(&format!("clients add items {phase}"), PATIENCE, || {
            goals.iter().all(|(client, goal)| added(*client) >= *goal)
        });
    }
}

/// Partitions, pauses and kills a node, each until the clients have made progress.
fn inject_faults(cluster: &mut Cluster, network: &Network, progress: &Progress, round: usize) {
    let [isolated, paused, killed] = [0, 1, 2].map(|fault| NODES[(round + fault) % NODES.len()]);
    network.isolate(isolated);
    progress
        .wait("during a partition", |client| is_eventual(client) || node_of(client) != isolated);
    network.heal(cluster);
    progress.wait("after a partition", |_| true);

    cluster.pause(paused);
    progress.wait("during a pause", |client| node_of(client) != paused);
    cluster.resume(paused);
    progress.wait("after a pause", |_| true);

    cluster.kill(killed);
    progress.wait("while a node is down", |client| node_of(client) != killed);
    cluster.start(killed);
    progress.wait("after a restart", |_| true);
}

#[test]
#[ignore = "slow"]
fn a_cart_keeps_every_acknowledged_item_through_kills_pauses_and_partitions() {
    let seconds = env::var("QUORATE_CART_SECONDS").map_or(0, |text| text.parse().unwrap());
    let mut cluster = Cluster::of(NODES.len()).lay_out();
    let network = Network::new(&mut cluster);
    cluster.start_all();
    wait_for_siblings(&cluster);
    let connect = |cluster: &Cluster, id| {
        Client::fixed([cluster.node(id).addr()], ClientOptions::default()).unwrap()
    };

    let progress = Progress::default();
    let (acknowledged, rounds) = thread::scope(|scope| {
        let clients: [_; CLIENTS] = std::array::from_fn(|number| {
            let client = connect(&cluster, node_of(number));
            let progress = &progress;
            scope.spawn(move || runtime().block_on(add_items(&client, number, progress)))
        });
        let stop = StopOnDrop(&progress.stop);
        let end = now() + Duration::from_secs(seconds);
        let mut rounds = 0;
        while rounds == 0 || now() < end {
            inject_faults(&mut cluster, &network, &progress, rounds);
            rounds += 1;
        }
        drop(stop);
        (clients.into_iter().flat_map(|client| client.join().unwrap()).collect::<Items>(), rounds)
    });

    let runtime = runtime();
    let all = GetOptions { r: Some(Replicas::All), ..GetOptions::default() };
    for id in NODES {
        let client = connect(&cluster, id);
        let read = || runtime.block_on(client.get_siblings(b"cart", &all));
        let cart =
            union(&eventually_some("all replicas respond", PATIENCE, read).values, &progress);
        let lost: Vec<_> = acknowledged.difference(&cart).collect();
        assert!(lost.is_empty(), "{id} lacks {lost:?}");
    }
    let most = progress.most_siblings.into_inner();
    println!(
        "{} acknowledged items, {} faults, at most {most} siblings",
        acknowledged.len(),
        3 * rounds
    );
    assert!((2..=MAX_SIBLINGS).contains(&most), "{most} siblings");
}
