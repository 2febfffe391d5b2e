//! Siblings on a single node.

use std::{assert_matches, time::Duration};

use quorate_kv::{CausalContext, Content, GetOptions, Node, NodeError, PutOptions};

use crate::requests::start;

async fn values(node: &Node) -> Vec<String> {
    let read = node.get_siblings("k", &GetOptions::default()).await.unwrap();
    read.values.iter().map(|it| it.value.escape_ascii().to_string()).collect()
}

#[tokio::test]
async fn a_write_with_a_context_replaces_only_what_it_has_read() {
    let (node, _dir) = start().await;
    let get = GetOptions::default();
    let put = PutOptions::default();
    assert_eq!(values(&node).await, [""; 0]);
    node.put("k", "old").await.unwrap();
    assert_eq!(node.get_content("k", &get).await.unwrap().unwrap().sibling_count, 1);
    let old = node.get_siblings("k", &get).await.unwrap().context;
    node.put_with_context("k", &old, "a", &put).await.unwrap();
    let a = node.get_siblings("k", &get).await.unwrap().context;
    node.put_with_context("k", &old, "b", &put).await.unwrap();
    assert_eq!(values(&node).await, ["b", "a"]);
    let newest = node.get_content("k", &get).await.unwrap().unwrap();
    assert_eq!((&newest.found.value[..], newest.sibling_count), (&b"b"[..], 2));

    node.delete_with_context("k", &a, &put).await.unwrap();
    assert_eq!(values(&node).await, ["b"]);
    let expiring = Content::new("c").with_ttl(Duration::from_secs(60));
    let rejected = node.put_with_context("k", &a, expiring, &put).await;
    assert_matches!(rejected, Err(NodeError::BadRequest(_)));
}

#[tokio::test]
async fn a_merge_replaces_all_values_of_a_full_key() {
    let (node, _dir) = start().await;
    let none = CausalContext::default();
    let put = PutOptions::default();
    for _ in 0..32 {
        node.put_with_context("k", &none, "a", &put).await.unwrap();
    }
    let full = node.put_with_context("k", &none, "a", &put).await;
    assert_matches!(full, Err(NodeError::TooManySiblings(_)));

    let failed = node.merge("k", &put, |_| Err(NodeError::BadRequest("no".into()))).await;
    assert_eq!(failed.unwrap_err().to_string(), "no");
    let count = node.merge("k", &put, |all| Ok::<_, NodeError>(Some(all.len().to_string().into())));
    count.await.unwrap();
    assert_eq!(values(&node).await, ["32"]);
    // Spawning also checks that the future is `Send`.
    let delete =
        async move { node.merge("k", &put, |_| Ok::<_, NodeError>(None)).await.map(|_| node) };
    let node = tokio::spawn(delete).await.unwrap().unwrap();
    assert_eq!(node.get("k").await.unwrap(), None);
}
