//! Batches of independent items.

use std::{assert_matches, time::Duration};

use quorate_kv::{
    BatchItem, BatchOutcome, CausalContext, Config, Expires, Node, NodeError, PutOptions,
};

#[tokio::test]
async fn each_item_has_its_own_result() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    let options = PutOptions::default();
    for key in ["read", "deleted", "text", "expiring", "shared"] {
        node.put(key, "old").await.unwrap();
    }
    let taken = node.put("taken", "old").await.unwrap();
    let at = Expires::After(Duration::from_hours(1));
    let items = [
        BatchItem::get(b"read"),
        BatchItem::get(b"absent"),
        BatchItem::put(b"new", "value"),
        BatchItem::delete(b"deleted"),
        BatchItem::put(b"taken", "value").if_absent(),
        BatchItem::add(b"counter", 7, Expires::Never),
        BatchItem::add(b"text", 1, Expires::Never),
        BatchItem::add(b"unmatched", 1, Expires::Never).if_match(&taken),
        BatchItem::expire(b"expiring", at),
        BatchItem::expire(b"gone", at),
        BatchItem::put(b"shared", "new").with_context(&CausalContext::default()),
        BatchItem::check(b"checked").if_absent(),
        BatchItem::get(b""),
    ];
    let results = node.batch(items, &options).await.unwrap();
    use BatchOutcome::{Absent, Added, Found, Refused, Written};
    assert_matches!(&results[..], [
            Ok(Found(read)), Ok(Absent), Ok(Written(_)), Ok(Written(_)), Ok(Refused { current }),
            Ok(Added(counter)), Err(NodeError::NotUpdated(_)), Ok(Refused { current: None }),
            Ok(Written(expiring)), Ok(Absent), Ok(Written(_)),
            Err(NodeError::BadRequest(_)), Err(NodeError::Key(_)),
        ] if read.found.value == "old" && *current == Some(taken) && counter.value == 7
            && expiring.expires_ms.is_some(),
        "{results:#?}"
    );
    assert_eq!(node.get("new").await.unwrap().unwrap(), "value");
    assert_eq!(node.get("deleted").await.unwrap(), None);
    assert_eq!(node.get("taken").await.unwrap().unwrap(), "old");
    assert_eq!(node.get_siblings("shared", &Default::default()).await.unwrap().values.len(), 2);
}

#[tokio::test]
async fn a_batch_with_too_many_items_or_a_repeated_key_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    let options = PutOptions::default();
    let put = |number: u32| BatchItem::put(number.to_string().as_bytes(), "value");
    for numbers in [Vec::from_iter(0..257), vec![0, 1, 1]] {
        let result = node.batch(numbers.into_iter().map(put), &options).await;
        assert_matches!(result, Err(NodeError::BadRequest(_)));
    }
    assert_eq!(node.get("0").await.unwrap(), None);
    assert!(node.batch([], &options).await.unwrap().is_empty());
    let results = node.batch((0..256).map(put), &options).await.unwrap();
    assert_eq!(results.iter().flatten().count(), 256);
}
