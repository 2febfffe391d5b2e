//! A client workload in which a request may fail only if its node is down.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use quorate_client::{Client, ClientOptions, GetOptions, PutOptions};
use quorate_tests::{Cluster, Node, PATIENCE, eventually};

use crate::FOUNDERS;

const KEYS_OF_A_CLIENT: usize = 50;

/// One client for each founding node, which sends requests only to that node.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    requests: Arc<AtomicUsize>,
    /// For each node, a counter of outage starts and ends. It is odd while the node is down.
    outages: BTreeMap<&'static str, Arc<AtomicU64>>,
    clients: Vec<(&'static str, JoinHandle<Vec<usize>>)>,
}

impl Load {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let requests = Arc::new(AtomicUsize::new(0));
        let mut load = Self { stop, requests, outages: BTreeMap::new(), clients: Vec::new() };
        for id in FOUNDERS {
            let options =
                ClientOptions { timeout: Duration::from_secs(10), ..ClientOptions::default() };
            let client = Client::fixed([cluster.node(id).addr()], options).expect("an address");
            let outages = Arc::new(AtomicU64::new(0));
            load.outages.insert(id, Arc::clone(&outages));
            let stop = Arc::clone(&load.stop);
            let requests = Arc::clone(&load.requests);
            let client = thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread();
                let runtime = { runtime }.enable_all().build().expect("a runtime");
                runtime.block_on(count_up(&client, id, &outages, &stop, &requests))
            });
            load.clients.push((id, client));
        }
        load
    }

    /// Records that an outage of a node begins or ends.
    pub(crate) fn change_outage(&self, id: &str) {
        if let Some(outages) = self.outages.get(id) {
            outages.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Waits until more requests have succeeded. Panics if a client got an error that no outage explains.
    pub(crate) fn served(&self) {
        let before = self.requests.load(Ordering::Relaxed);
        eventually("clients are served", PATIENCE, || {
            let has_failed = self.clients.iter().any(|(_, client)| client.is_finished());
            assert!(!has_failed, "a request failed at a node that was up");
            self.requests.load(Ordering::Relaxed) > before + 60
        });
    }

    /// Stops the clients, and checks that `node` returns the last acknowledged number of each key, or a later one.
    pub(crate) fn end(mut self, node: &Node) {
        self.stop.store(true, Ordering::Relaxed);
        for (name, client) in std::mem::take(&mut self.clients) {
            for (key, count) in client.join().expect("no request failed").into_iter().enumerate() {
                let got = node.get(format!("{name}/{key}"));
                let got = if got.status == 404 { 0 } else { number(&got.body) };
                assert!(got >= count, "{name}/{key} is {got}, not {count}");
            }
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Writes increasing numbers and reads each back. A request may fail only while the client's node is down.
async fn count_up(
    client: &Client,
    name: &str,
    outages: &AtomicU64,
    stop: &AtomicBool,
    requests: &AtomicUsize,
) -> Vec<usize> {
    let mut acknowledged = vec![0; KEYS_OF_A_CLIENT];
    for count in 1.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = count % KEYS_OF_A_CLIENT;
        let before = outages.load(Ordering::SeqCst);
        let path = format!("{name}/{key}");
        let excuse = |what: String| {
            let is_excused = before % 2 == 1 || outages.load(Ordering::SeqCst) != before;
            assert!(is_excused, "{name} is up: {what}");
        };
        let put = client.put(path.as_bytes(), count.to_string(), &PutOptions::default()).await;
        match put {
            Ok(_) => acknowledged[key] = count,
            Err(error) => excuse(format!("PUT {path} {count}: {error}")),
        }
        match client.get(path.as_bytes(), &GetOptions::default()).await {
            Ok(found) => {
                let found = found.map_or(0, |found| number(&found.value));
                let is_known = (acknowledged[key]..=count).contains(&found);
                assert!(is_known, "{path} is {found}, and {} was acknowledged", acknowledged[key]);
                requests.fetch_add(2, Ordering::Relaxed);
            }
            Err(error) => {
                excuse(format!("GET {path}: {error}"));
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    acknowledged
}

fn number(value: &[u8]) -> usize {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).expect("a number")
}
