//! Counters, expiry and locks on a single node.

use std::{assert_matches, time::Duration};

use quorate_kv::{
    Conditional, Config, Expires, GetOptions, LeaseLost, LockError, LockOptions, Node, NodeError,
    PutOptions, UpdateError,
};

use crate::requests::written;

const LONG: Duration = Duration::from_mins(10);

#[tokio::test]
async fn counters_keep_their_expiry_until_it_is_changed() {
    let dir = tempfile::tempdir().unwrap();
    let put = &PutOptions::default();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    assert_eq!(node.expire("n", Expires::Never, put).await.unwrap(), None);
    let first = node.add("n", 5, Expires::After(LONG), put).await.unwrap();
    let second = node.add("n", -7, Expires::Never, put).await.unwrap();
    assert_eq!((first.value, second.value, second.expires_ms), (5, -2, first.expires_ms));

    let stale = node.expire_if("n", &first.version, Expires::Never, put).await.unwrap();
    assert_eq!(stale, Conditional::Refused { current: Some(second.version) });
    let at = first.expires_ms.unwrap() + 1;
    let renewed = written(node.expire_if("n", &second.version, Expires::AtMs(at), put).await);
    let read = node.get_content("n", &GetOptions::default()).await.unwrap().unwrap();
    assert_eq!((read.found.version, read.expires_ms), (renewed, Some(at)));
    assert_eq!(node.expire("n", Expires::Never, put).await.unwrap().unwrap().expires_ms, None);

    let overflow = node.add("n", i64::MIN, Expires::Never, put).await;
    assert_matches!(overflow, Err(NodeError::NotUpdated(UpdateError::Overflow)));
    let no_ttl = node.add("n", 1, Expires::After(Duration::ZERO), put).await;
    assert_matches!(no_ttl, Err(NodeError::BadRequest(_)));
}

#[tokio::test]
async fn a_lock_passes_to_the_next_holder_when_it_is_released_or_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    let options = LockOptions::default().with_ttl(2 * LONG).with_timeout(LONG);
    let first = node.lock("lock", &options).await.unwrap();
    let taken = node.lock("lock", &options.with_timeout(Duration::ZERO)).await;
    assert_matches!(taken, Err(LockError::TimedOut));

    let token = first.token();
    let (second, released) = tokio::join!(node.lock("lock", &options), first.release());
    let second = second.unwrap();
    let () = released.unwrap();
    assert!(second.is_held() && second.token() > token);
    drop(second);
    node.lock("lock", &options).await.unwrap().release().await.unwrap();

    let no_key = node.lock("", &options).await;
    assert_matches!(no_key, Err(LockError::Failed(NodeError::Key(_))));
    let no_ttl = node.lock("lock", &options.with_ttl(Duration::ZERO)).await;
    assert_matches!(no_ttl, Err(LockError::InvalidTtl { .. }));
}

#[tokio::test]
async fn a_lock_does_not_keep_its_node_running_and_loses_its_lease() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    let options = LockOptions::default().with_ttl(Duration::from_secs(1));
    let lock = node.lock("lock", &options).await.unwrap();
    node.stop().await.unwrap();
    assert_matches!(lock.lost().await, LeaseLost::NotRenewed { .. });

    let node = Node::start(&dir, Config::single()).await.unwrap();
    assert!(node.lock("lock", &options).await.unwrap().token() > lock.token());
    assert_matches!(lock.release().await, Err(LockError::Lost(_)));
}

#[tokio::test]
async fn bounds_apply_alone_in_a_batch_and_in_a_transaction() {
    use quorate_kv::{AddOutcome, BatchItem, Bounds, TransactionError};

    let dir = tempfile::tempdir().unwrap();
    let put = &PutOptions::default();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    let bounds = Bounds::default().with_min(0).with_max(9).if_present();
    let add = |by| node.add_within("n", by, bounds, Expires::Never, put);
    let items = |by| [BatchItem::add_within(b"n", by, bounds, Expires::Never)];
    assert_eq!(add(1).await.unwrap(), AddOutcome::Absent);
    let absent = node.transaction(items(1), put).await;
    assert_matches!(absent, Err(TransactionError::ConditionFailed { .. }));

    node.add("n", 5, Expires::Never, put).await.unwrap();
    assert_eq!(add(-6).await.unwrap(), AddOutcome::BelowMinimum);
    let below = node.transaction(items(-6), put).await;
    assert_matches!(below, Err(TransactionError::OutOfBounds { index: 0, .. }));
    let above = node.batch(items(5), put).await.unwrap().remove(0);
    assert_matches!(above, Err(NodeError::NotUpdated(UpdateError::AboveMaximum)));
    assert_matches!(add(4).await.unwrap(), AddOutcome::Added(it) if it.value == 9);
}
