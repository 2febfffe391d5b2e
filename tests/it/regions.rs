//! Zones and local quorums.

use std::assert_matches;

use quorate_client::{Client, ClientOptions, Conditional, PutOptions, Quorums};
use quorate_tests::{Cluster, PATIENCE, eventually, run};

/// Three nodes in the zones a, b and c.
fn three_zones() -> Cluster {
    let cluster = Cluster::of(3).start();
    let addr = cluster.node("n1").addr().to_string();
    let change = run(&[
        "layout",
        "change",
        "--zone",
        "n1=a,n2=b,n3=c",
        "--spread-zones",
        "--yes",
        "--node",
        &addr,
    ]);
    eventually(&format!("the layout has changed: {}", change.stderr), PATIENCE, || {
        cluster.running().all(|node| node.json("/cluster")["spread_zones"] == true)
    });
    cluster
}

#[test]
fn p14_local_requests_continue_without_the_other_zones() {
    let mut cluster = three_zones();
    let addr = cluster.node("n1").addr().to_string();
    let status = run(&["status", "--node", &addr]).stdout;
    assert!(
        status.contains("zone b: n2") && status.contains("survives the loss of any one zone"),
        "{status}"
    );
    cluster.kill("n2");
    cluster.kill("n3");
    let node = cluster.node("n1");
    eventually("n1 is not ready", PATIENCE, || node.request("GET", "/ready", "").status == 503);
    node.request("GET", "/ready?consistency=local", "").expect_status(200);
    let written = node.request("PUT", "/kv/cat?consistency=local", "meow").expect_status(204);
    let receipt = written.header("quorate-receipt");
    assert!(receipt.starts_with("w=1/1 acks=n1") && receipt.ends_with("quorum=local"), "{receipt}");
    assert_eq!(
        run(&["get", "cat", "--consistency", "local", "--node", &addr]).stdout.trim(),
        "meow"
    );
    node.request("POST", "/kv/count?add=1&consistency=local", "").expect_status(400);
    cluster.start("n2");
    eventually("n2 has the write", PATIENCE, || cluster.node("n2").held("cat").is_some());
}

#[tokio::test]
async fn a_local_client_uses_its_zone_and_keeps_conditional_writes_global() {
    let cluster = three_zones();
    let addr = cluster.node("n1").addr().to_string();
    let options = PutOptions::default();
    let mut quorums = Quorums::default();
    quorums.local = true;
    let client = Client::new([&addr], ClientOptions::default())
        .unwrap()
        .with_quorums(quorums)
        .with_zone("c");
    client.discover(&addr).await;
    let written = client.put(b"cat", "meow", &options).await.unwrap();
    assert!(written.version.to_string().contains("-n3."), "n3 coordinates: {written:?}");
    // Other zones are listed too if they acknowledge first.
    let receipt = written.receipt;
    assert!(receipt.starts_with("w=1/1 acks=n3") && receipt.ends_with("quorum=local"), "{receipt}");
    let created = client.create(b"lock", "mine", &options).await.unwrap();
    assert_matches!(created, Conditional::Written(it) if it.receipt.ends_with("quorum=strict"));
}
