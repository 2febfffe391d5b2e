//! The requests of a single node.

use std::{assert_matches, time::Duration};

use quorate_kv::{
    Change, Conditional, Config, Consistency, Content, GetOptions, Key, Node, NodeError,
    PutOptions, Replicas, Version,
};
use tempfile::TempDir;

const LONG: Duration = Duration::from_secs(60);

pub(crate) async fn start() -> (Node, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Node::start(&dir, Config::single()).await.unwrap(), dir)
}

pub(crate) fn written(result: Result<Conditional, NodeError>) -> Version {
    let Ok(Conditional::Written(written)) = result else { panic!("{result:?}") };
    written.version
}

#[tokio::test]
async fn conditional_writes_take_effect_only_on_the_expected_version() {
    let (node, _dir) = start().await;
    let options = PutOptions::default();
    let first = written(node.create("lock", "a", &options).await);
    let taken = Conditional::Refused { current: Some(first) };
    assert_eq!(node.create("lock", "b", &options).await.unwrap(), taken);

    let second = written(node.replace("lock", &first, "c", &options).await);
    let found = node.get_content("lock", &GetOptions::default()).await.unwrap().unwrap().found;
    assert_eq!((&found.value[..], found.version), (&b"c"[..], second));
    let stale = Conditional::Refused { current: Some(second) };
    assert_eq!(node.replace("lock", &first, "d", &options).await.unwrap(), stale);
    assert_eq!(node.delete_if("lock", &first, &options).await.unwrap(), stale);

    written(node.delete_if("lock", &second, &options).await);
    let absent = Conditional::Refused { current: None };
    assert_eq!(node.delete_if("lock", &second, &options).await.unwrap(), absent);
}

#[tokio::test]
async fn a_value_keeps_its_type_and_expires() {
    let (node, _dir) = start().await;
    let options = PutOptions::default();
    let session = Content::new("{}").with_type("application/json").with_ttl(LONG);
    let written = node.put_content("session", session, &options).await.unwrap();
    let read = node.get_content("session", &GetOptions::default()).await.unwrap().unwrap();
    assert_eq!((&read.found.value[..], read.found.version), (&b"{}"[..], written.version));
    assert_eq!(read.media_type.unwrap().as_str(), "application/json");
    assert_eq!(read.expires_ms, Some(written.expires_ms.unwrap()));

    let latest_ms = (1 << 48) - 1;
    let copy = Content::new("a").with_copied_expiry(latest_ms);
    assert_eq!(node.put_content("copy", copy, &options).await.unwrap().expires_ms, Some(latest_ms));

    let brief = Content::new("a").with_ttl(Duration::from_millis(50));
    let version = node.put_content("brief", brief, &options).await.unwrap().version;
    assert_eq!(node.wait_for_change("brief", Some(&version), LONG).await.unwrap(), Change::Absent);
    assert_eq!(node.get("brief").await.unwrap(), None);
}

#[tokio::test]
async fn a_wait_ends_with_a_change_or_at_its_timeout() {
    let (node, _dir) = start().await;
    let brief = Duration::from_millis(20);
    assert_eq!(node.wait_for_change("cat", None, Duration::ZERO).await.unwrap(), Change::None);

    let (change, version) =
        tokio::join!(node.wait_for_change("cat", None, Duration::MAX), node.put("cat", "meow"));
    let (Change::Found(found), version) = (change.unwrap(), version.unwrap()) else { panic!() };
    assert_eq!((&found.value[..], found.version), (&b"meow"[..], version));
    assert_eq!(node.wait_for_change("cat", Some(&version), brief).await.unwrap(), Change::None);

    let (change, deleted) =
        tokio::join!(node.wait_for_change("cat", Some(&version), LONG), node.delete("cat"));
    assert_eq!(change.unwrap(), Change::Absent);
    for known in [None, Some(&deleted.unwrap())] {
        assert_eq!(node.wait_for_change("cat", known, brief).await.unwrap(), Change::None);
    }
}

#[tokio::test]
async fn a_list_returns_all_pages_in_order() {
    let node = start().await;
    let _dir = node.1;
    let node = std::sync::Arc::new(node.0);
    let keys: Vec<String> = (0..=quorate_node::MAX_LISTED).map(|it| format!("a/{it:05}")).collect();
    for keys in keys.chunks(100) {
        let mut writes = tokio::task::JoinSet::new();
        for key in keys.iter().cloned() {
            let node = std::sync::Arc::clone(&node);
            writes.spawn(async move { node.put(key, "").await.unwrap() });
        }
        writes.join_all().await;
    }
    node.put("b", "").await.unwrap();

    let mut list = node.list("a/");
    let mut listed = Vec::new();
    while let Some(next) = list.next().await {
        listed.push(String::from_utf8(next.unwrap().key.as_bytes().to_vec()).unwrap());
    }
    assert_eq!((listed, list.is_complete(), list.unreached().count()), (keys, true, 0));

    let mut rest = node.list("").starting_after(Key::new(&b"a0"[..]).unwrap());
    assert_eq!(rest.next().await.unwrap().unwrap().key.as_bytes(), b"b");
    assert!(rest.next().await.is_none());
}

#[tokio::test]
async fn invalid_requests_fail_with_their_cause() {
    let (node, _dir) = start().await;
    let default = PutOptions::default();
    let cause = |error| match error {
        NodeError::BadRequest(cause) => cause,
        error => panic!("{error:?}"),
    };
    let too_many = PutOptions { w: Some(Replicas::Count(2)), ..default };
    assert!(cause(node.delete_with("a", &too_many).await.unwrap_err()).contains('2'));
    let weak = PutOptions { consistency: Some(Consistency::Eventual), ..default };
    assert!(cause(node.create("a", "", &weak).await.unwrap_err()).contains("atomic"));
    for (content, part) in [
        (Content::new("").with_ttl(Duration::ZERO), "ttl_ms"),
        (Content::new("").expiring_at(1_800_000_000), "milliseconds"),
        (Content::new("").with_type("a\nb"), "media type"),
    ] {
        assert!(cause(node.put_content("a", content, &default).await.unwrap_err()).contains(part));
    }
    let large = node.put("a", vec![0; (8 << 20) + 1]).await;
    assert_matches!(large, Err(NodeError::ValueTooLong { .. }));
    assert_matches!(node.get("").await, Err(NodeError::Key(_)));
    assert_eq!(node.get("a").await.unwrap(), None);
}
