//! Readiness and metrics.

use std::time::Duration;

use quorate_kv::{Config, Node, PutOptions};

use crate::{
    clusters::{LONG, founder, start},
    node::free_addrs,
};

#[tokio::test]
async fn a_node_is_ready_once_its_cluster_has_formed() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let first = start(dir.path(), "n1", founder("n1", &addrs[..2])).await;
    assert!(first.readiness().is_err());
    assert!(first.wait_until_ready(Duration::from_millis(1)).await.is_err());
    assert!(first.finish_upgrade().await.is_err());

    let _second = start(dir.path(), "n2", founder("n2", &addrs[..2])).await;
    first.wait_until_ready(LONG).await.unwrap();
    first.put("cat", "meow").await.unwrap();
    first.finish_upgrade().await.unwrap();
}

#[tokio::test]
async fn the_metrics_count_the_requests_of_the_application() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&dir, Config::single().without_client_api()).await.unwrap();
    node.put("cat", "meow").await.unwrap();
    node.put("dog", "woof").await.unwrap();
    node.create("cat", "purr", &PutOptions::default()).await.unwrap();
    node.get("bird").await.unwrap();

    let metrics = node.metrics().await.unwrap();
    for (operation, outcome, count) in
        [("put", "answered", 2), ("put", "refused", 1), ("get", "answered", 1)]
    {
        let labels = format!("_count{{operation=\"{operation}\",outcome=\"{outcome}\"}} {count}\n");
        assert!(metrics.contains(&labels), "{labels} is not in {metrics}");
    }
    assert!(!metrics.contains("# EOF"), "an application can append its own metrics");
}
