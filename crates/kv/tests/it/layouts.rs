//! Layout changes through the methods of a node.

use std::{assert_matches, time::Duration};

use quorate_kv::{Config, Layout, LayoutChange, LayoutError};
use tokio::time::{sleep, timeout};

use crate::{
    clusters::{IDS, LONG, SECRET, founder, start},
    node::free_addrs,
};

fn ids(layout: &Layout) -> Vec<&str> {
    layout.nodes.iter().map(|node| node.id.as_str()).collect()
}

#[tokio::test]
async fn a_cluster_without_a_client_api_grows_and_then_loses_its_founder() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let first = start(dir.path(), "n1", founder("n1", &addrs[..1]).without_client_api()).await;
    first.put("cat", "meow").await.unwrap();
    let joining = |at: usize| {
        Config::join(IDS[at], &addrs[at], &addrs[0]).with_secret(SECRET).without_client_api()
    };
    let second = start(dir.path(), "n2", joining(1)).await;
    let third = start(dir.path(), "n3", joining(2)).await;
    assert!(second.readiness().is_err());

    let grow = LayoutChange::new().add_node("n2").add_node("n3").with_n(2);
    first.change_layout(&grow.with_zone("n3", "b").with_weight("n3", 2.0)).await.unwrap();
    let layout = first.wait_for_layout(LONG).await.unwrap();
    assert_eq!((ids(&layout), layout.n, layout.r, layout.w), (IDS.to_vec(), 2, 2, 2));
    assert_eq!((layout.nodes[2].zone.as_deref(), layout.nodes[2].weight), (Some("b"), 2.0));

    second.wait_until_ready(LONG).await.unwrap();
    third.wait_until_ready(LONG).await.unwrap();
    first
        .change_layout(&LayoutChange::new().remove_node("n1").on_epoch(layout.epoch))
        .await
        .unwrap();
    let released = async {
        while !first.layout().unwrap().may_stop {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, released).await.unwrap();
    first.stop().await.unwrap();
    assert_eq!(ids(&second.wait_for_layout(LONG).await.unwrap()), ["n2", "n3"]);
    assert_eq!(third.get("cat").await.unwrap().unwrap(), "meow");
}

#[tokio::test]
async fn a_change_that_waits_for_a_stopped_node_times_out_and_is_aborted() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let first = start(dir.path(), "n1", founder("n1", &addrs)).await;
    let second = start(dir.path(), "n2", founder("n2", &addrs)).await;
    let third = start(dir.path(), "n3", founder("n3", &addrs)).await;
    for node in [&first, &second, &third] {
        node.create("cat", "meow", &Default::default()).await.unwrap();
    }
    third.stop().await.unwrap();

    let begun =
        first.change_layout(&LayoutChange::new().remove_node("n3").with_n(2)).await.unwrap();
    assert_eq!(begun.next_nodes.unwrap().len(), 2);
    assert_matches!(first.wait_for_layout(Duration::ZERO).await, Err(LayoutError::TimedOut(_)));
    let aborted = first.abort_layout_change().await.unwrap();
    assert_eq!((ids(&aborted), aborted.n), (IDS.to_vec(), 3));
}

#[tokio::test]
async fn an_invalid_change_is_rejected_with_its_reason() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), "n1", Config::single()).await;
    let before = node.layout().unwrap().epoch;
    for (change, reason) in [
        (LayoutChange::new(), "the same as the current one"),
        (LayoutChange::new().add_node("not an id"), "is not a node id"),
        (LayoutChange::new().add_node("n1"), "in the layout already"),
        (LayoutChange::new().remove_lost_node("n9"), "not in the layout"),
        (LayoutChange::new().with_n(2), "need 2 nodes"),
        (LayoutChange::new().with_weight("n1", 2.0).on_epoch(7), "epoch 7"),
    ] {
        let error = node.change_layout(&change).await.unwrap_err();
        assert_matches!(&error, LayoutError::Rejected(text) if text.contains(reason));
    }
    assert_matches!(node.abort_layout_change().await, Err(LayoutError::Rejected(_)));
    assert_eq!(node.layout().unwrap().epoch, before);
}
