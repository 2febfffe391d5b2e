//! Clients with safe retries add to counters and move money, while one node at a time is killed, paused or cut off.
//!
//! The check uses only what the clients saw: none may get an error, and every key must end with the sum of their successful writes.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use quorate_checkers::Random;
use quorate_client::{
    Bounds, Client, ClientOptions, Expires, PutOptions, TransactionError, TransactionItem,
};
use quorate_record::NodeId;
use quorate_tests::{Cluster, Node, PATIENCE, eventually, now};

use crate::{
    Options,
    clients::Clients,
    nemesis::Nemesis,
    network::Network,
    plan::Plan,
    run::{NODES, StopOnDrop, TICK},
    stores::{OWNERS, Placement, Scope, VNODES},
};

const CLIENTS: usize = 16;
const COUNTERS: usize = 4;
const ACCOUNTS: usize = 8;
const OPENING_BALANCE: i64 = 100;
const RETRY_TIME: Duration = Duration::from_secs(30);

/// What the clients of [`run_retries`] saw.
#[derive(Debug, Default)]
pub struct RetryReport {
    /// The number of writes that have taken effect.
    pub written: u64,
    /// The number of transfers that were declined for lack of funds.
    pub declined: u64,
    /// The number of faults by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// The errors of clients, and the keys with a wrong total.
    pub violations: Vec<String>,
    /// The sum of the successful writes of each key.
    totals: BTreeMap<String, i64>,
}

/// Starts a cluster, and injects faults while clients write. It uses all options but `kind` and `keys`.
///
/// # Panics
/// If the cluster does not start, or the operating system does not permit a fault to be injected.
#[must_use]
pub fn run_retries(options: &Options) -> RetryReport {
    let builder = Cluster::of(NODES).field("n", OWNERS).field("vnodes", VNODES);
    let (mut cluster, network) = Network::lay_out(&builder, NODES, options.namespaces);
    let addrs: Vec<_> = cluster.nodes().iter().map(Node::addr).collect();
    cluster.start_all();
    eventually("all nodes honor idempotency keys", PATIENCE, || {
        cluster.nodes().iter().all(|it| it.json("/cluster")["idempotency_ttl_ms"].is_u64())
    });
    let mut report = RetryReport::default();
    for account in (0..ACCOUNTS).map(account_key) {
        let client = connect(&addrs, 0);
        let options = PutOptions::default();
        block_on(client.add(account.as_bytes(), OPENING_BALANCE, Expires::Never, &options))
            .expect("the cluster has no fault yet");
        report.totals.insert(account, OPENING_BALANCE);
    }

    let ids = cluster.nodes().iter().map(|node| NodeId::new(node.id()).expect("nodes have ids"));
    let ids: Vec<NodeId> = ids.collect();
    let placement = Placement::new(ids.iter().copied());
    // These faults lose no data, so the nemesis need not know any key.
    let no_keys = Clients::new(ids.into_iter().zip(addrs.clone()).collect());
    let scope = Scope::ClientKeys(&no_keys);
    let plan = Plan::of_single_failures();
    let random = Random::stream(options.seed, "nemesis");
    let mut nemesis = Nemesis::new(&mut cluster, &network, &placement, scope, plan, random);
    let start = now();
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let spawn = |number: usize| {
            let random = Random::stream(options.seed, &format!("client {number}"));
            let client = connect(&addrs, number);
            let stop = &stop;
            scope.spawn(move || block_on(write_until_stopped(&client, random, stop)))
        };
        let threads: Vec<_> = (0..CLIENTS).map(spawn).collect();
        let stop = StopOnDrop(&stop);
        while now() < start + options.time && !options.stop.load(Ordering::Relaxed) {
            nemesis.act();
            thread::sleep(TICK);
        }
        nemesis.end_all_faults();
        drop(stop);
        threads.into_iter().for_each(|it| report.add(it.join().expect("threads do not fail")));
    });
    let faults = nemesis.into_report(start);
    report.faults = faults.counts;
    report.violations.extend(faults.violations);
    report.check_totals(&connect(&addrs, 0));
    report
}

impl RetryReport {
    fn add(&mut self, other: Self) {
        self.written += other.written;
        self.declined += other.declined;
        self.violations.extend(other.violations);
        for (key, amount) in other.totals {
            *self.totals.entry(key).or_default() += amount;
        }
    }

    fn check_totals(&mut self, client: &Client) {
        let gets = self.totals.keys().map(|key| TransactionItem::get(key.as_bytes()));
        let options = PutOptions { timeout: Some(RETRY_TIME), ..PutOptions::default() };
        let results = match block_on(client.transaction(gets, &options)) {
            Ok(results) => results,
            Err(error) => return self.violations.push(format!("the final read fails: {error}")),
        };
        for ((key, total), result) in self.totals.iter().zip(results) {
            if result.counter() != Some(*total) {
                self.violations.push(format!("{key} has {:?}, and not {total}", result.value));
            }
        }
    }
}

/// A client that starts with its own node. It discovers no addresses, because those that nodes announce may be proxies.
fn connect(addrs: &[SocketAddr], number: usize) -> Client {
    let addrs = addrs.iter().cycle().skip(number).take(addrs.len());
    let client = Client::fixed(addrs, ClientOptions::default()).expect("they are addresses");
    client.with_safe_retries(RETRY_TIME)
}

async fn write_until_stopped(
    client: &Client,
    mut random: Random,
    stop: &AtomicBool,
) -> RetryReport {
    let mut report = RetryReport::default();
    let options = &PutOptions::default();
    while !stop.load(Ordering::Relaxed) {
        let amount = 1 + random.below(80).cast_signed();
        let (amounts, result) = if random.chance(0.5) {
            let key = format!("counter/{}", random.index(COUNTERS));
            let added = client.add(key.as_bytes(), amount, Expires::Never, options).await;
            (vec![(key, amount)], added.map(drop).map_err(TransactionError::from))
        } else {
            let from = account_key(random.index(ACCOUNTS));
            let to = account_key(random.index(ACCOUNTS));
            let funds = Bounds::default().with_min(0);
            let items = [
                TransactionItem::add_within(from.as_bytes(), -amount, funds, Expires::Never),
                TransactionItem::add(to.as_bytes(), amount, Expires::Never),
            ];
            let moved = client.transaction(items, options).await;
            (vec![(from, -amount), (to, amount)], moved.map(drop))
        };
        match result {
            Ok(()) => {
                report.written += 1;
                for (key, amount) in amounts {
                    *report.totals.entry(key).or_default() += amount;
                }
            }
            Err(TransactionError::OutOfBounds { .. }) => report.declined += 1,
            Err(error) => report.violations.push(format!("{amounts:?} fails: {error}")),
        }
    }
    report
}

fn account_key(number: usize) -> String {
    format!("account/{number}")
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a thread can have a runtime").block_on(future)
}
