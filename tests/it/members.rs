//! Clients learn which nodes a cluster has, and which of them own a key.

use std::collections::BTreeSet;

use quorate_client::{Client, ClientOptions, GetOptions, PutOptions};
use quorate_tests::{Cluster, Node, PATIENCE, eventually};

/// How many reads of clients a node has begun.
fn reads(node: &Node) -> u64 {
    let metrics = node.request("GET", "/metrics", "").text();
    let line = metrics.lines().find_map(|line| line.strip_prefix("quorate_reads_total "));
    line.expect("there is such a metric").parse().expect("a whole number")
}

#[test]
fn a_client_learns_the_nodes_asks_owners_and_survives_the_loss_of_those_it_began_with() {
    let mut cluster = Cluster::of(5).start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let all: BTreeSet<String> =
        cluster.nodes().iter().map(|node| node.addr().to_string()).collect();
    let first = cluster.node("n1").addr();
    // A read that times out is retried at another node, and would be counted twice.
    let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
    let client = Client::new([first], options.clone()).expect("an address");
    let fixed = Client::fixed([first], options).expect("an address");
    let get = |client: &Client, key: &str| {
        let found = runtime.block_on(client.get(key.as_bytes(), &GetOptions::default()));
        found.expect("the cluster serves")
    };
    eventually("the client knows all nodes", PATIENCE, || {
        get(&client, "cat");
        get(&fixed, "cat");
        client.nodes().into_iter().collect::<BTreeSet<_>>() == all
    });
    assert_eq!(fixed.nodes(), [first.to_string()]);

    // Of some key, n1 is no owner.
    let owners_of = |key: &str| -> Vec<usize> {
        let place = cluster.node("n1").json(&format!("/cluster?key={key}"))["place"].clone();
        serde_json::from_value(place["owners"].clone()).expect("places in the list of nodes")
    };
    let key = (0..).map(|i| format!("key{i}")).find(|key| !owners_of(key).contains(&0));
    let key = key.expect("n1 does not own all keys");
    let before: Vec<u64> = cluster.nodes().iter().map(reads).collect();
    (0..10).for_each(|_| assert_eq!(get(&client, &key), None));
    let after: Vec<u64> = cluster.nodes().iter().map(reads).collect();
    let asked = |node: &usize| after[*node] - before[*node];
    assert_eq!(owners_of(&key).iter().map(asked).sum::<u64>(), 10, "{before:?} {after:?}");

    cluster.kill("n1");
    // A read is repeated elsewhere, whatever came of the first attempt.
    (0..20).for_each(|i| assert_eq!(get(&client, &format!("key{i}")), None));
    for i in 0..20 {
        let key = format!("key{i}");
        let options = PutOptions::default();
        let put = client.put(key.as_bytes(), "x", &options);
        runtime.block_on(put).expect("the others serve");
    }
}
