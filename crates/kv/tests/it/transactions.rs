//! Transactions on a single node.

use std::{assert_matches, sync::Arc, time::Duration};

use quorate_kv::{Config, Content, Expires, Node, PutOptions, TransactionError, TransactionItem};

const LONG: Duration = Duration::from_mins(10);

#[tokio::test]
async fn items_run_in_order_and_a_failed_one_undoes_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let put = &PutOptions::default();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    let add = |key: &[u8]| TransactionItem::add(key, 2, Expires::Never);
    let text = TransactionItem::put(b"text", Content::new("a").with_ttl(LONG).with_type("a/b"));
    let items = [add(b"n"), add(b"n"), text, TransactionItem::get(b"text")];
    let results = node.transaction(items, put).await.unwrap();
    assert_eq!(results[1].counter(), Some(4));
    assert!(results[3].expires_ms.is_some() && results[3].media_type.is_some());

    let failed = node.transaction([add(b"n"), add(b"text")], put).await;
    assert_matches!(failed, Err(TransactionError::ItemFailed { index: 1, .. }));
    let items = [add(b"n"), TransactionItem::check(b"text").if_absent()];
    let Err(TransactionError::ConditionFailed { index: 1, current }) =
        node.transaction(items, put).await
    else {
        panic!("the key has a value");
    };
    assert_eq!(current, results[2].version);
    assert_eq!(node.get("n").await.unwrap().unwrap(), "4");
}

#[tokio::test]
async fn concurrent_functions_lose_no_write() {
    let dir = tempfile::tempdir().unwrap();
    let node = Arc::new(Node::start(&dir, Config::single()).await.unwrap());
    let append = |node: Arc<Node>| async move {
        node.transact(LONG, |keys| async move {
            for key in ["a", "b"] {
                let old = keys.get(key).await?.unwrap_or_default();
                keys.put(key, [&old[..], b"x"].concat());
            }
            Ok::<_, TransactionError>(())
        })
        .await
    };
    for task in [(); 4].map(|()| tokio::spawn(append(Arc::clone(&node)))) {
        task.await.unwrap().unwrap();
    }
    for key in ["a", "b"] {
        assert_eq!(node.get(key).await.unwrap().unwrap(), "xxxx");
    }
}

#[tokio::test]
async fn a_write_with_an_idempotency_key_counts_once() {
    let dir = tempfile::tempdir().unwrap();
    let put = &PutOptions::default();
    let node = Node::start(&dir, Config::single()).await.unwrap().with_safe_retries(LONG);
    let once = node.with_idempotency_key("a");
    for _ in 0..2 {
        assert_eq!(once.add("n", 1, Expires::Never, put).await.unwrap().value, 1);
    }
    assert_matches!(once.delete("n").await, Err(quorate_kv::NodeError::BadRequest(_)));
    for sum in [2, 3] {
        assert_eq!(node.add("n", 1, Expires::Never, put).await.unwrap().value, sum);
    }
    // It cannot have a key, and so gets none.
    node.put_content("n", "0", &PutOptions { wait_for_owners: true, ..*put }).await.unwrap();
}
