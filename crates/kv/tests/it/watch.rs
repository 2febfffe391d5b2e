//! Watching a prefix on a single node.

use quorate_kv::{Config, Node, WatchEvent, WatchStream};

/// Describes the next event that is not a keep-alive.
async fn next(events: &mut WatchStream<'_>) -> String {
    for _ in 0..20 {
        match events.next().await.unwrap().unwrap() {
            WatchEvent::Put { key, .. } => return format!("put {}", key.as_bytes().escape_ascii()),
            WatchEvent::Deleted { key, .. } => {
                return format!("delete {}", key.as_bytes().escape_ascii());
            }
            WatchEvent::Synced => return "synced".to_owned(),
            _ => {}
        }
    }
    panic!("nothing is reported");
}

#[tokio::test]
async fn a_watch_lists_follows_and_resumes_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    node.put("user/1", "a").await.unwrap();
    let mut events = node.list_and_watch("user/").await.unwrap();
    assert_eq!([next(&mut events).await, next(&mut events).await], ["put user/1", "synced"]);
    node.put("other", "b").await.unwrap();
    node.put("user/2", "c").await.unwrap();
    assert_eq!(next(&mut events).await, "put user/2");
    let position = events.position().unwrap().clone();
    drop(events);

    node.delete("user/1").await.unwrap();
    node.stop().await.unwrap();
    let node = Node::start(&dir, Config::single()).await.unwrap();
    let mut events = node.watch_after("user/", &position).await.unwrap();
    assert_eq!(next(&mut events).await, "delete user/1");
}
