//! Clusters of embedded nodes in one process.

use std::{assert_matches, path::Path, time::Duration};

use quorate_client::{Client, ClientOptions, Token};
use quorate_kv::{
    Change, Conditional, Config, Consistency, GetOptions, Node, NodeError, PutOptions, Replicas,
    StartError,
};
use tokio::time::{sleep, timeout};

use crate::{node::free_addrs, requests::written};

pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";
pub(crate) const IDS: [&str; 3] = ["n1", "n2", "n3"];
pub(crate) const LONG: Duration = Duration::from_secs(60);

pub(crate) fn founder(id: &str, addrs: &[String]) -> Config {
    Config::new(id, IDS.into_iter().zip(addrs)).with_secret(SECRET)
}

pub(crate) async fn start(dir: &Path, id: &str, config: Config) -> Node {
    Node::start(dir.join(id), config).await.unwrap()
}

/// Changes the layout as an operator would, and waits until the change is complete.
async fn change_layout(addr: &str, query: &str) {
    let options = ClientOptions { operator_token: Token::new(SECRET), ..ClientOptions::default() };
    let client = Client::fixed([addr], options).unwrap();
    let layout = async || {
        let page = client.get_text(addr, "/admin/layout").await.unwrap();
        serde_json::from_str::<serde_json::Value>(&page).unwrap()
    };
    let epoch = layout().await["epoch"].as_u64();
    let change = async {
        while let Err(error) = client.change_layout(addr, query).await {
            eprintln!("{error}");
            sleep(Duration::from_millis(50)).await;
        }
        loop {
            let page = layout().await;
            if page["epoch"].as_u64() > epoch && page["after"].is_null() {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LONG, change).await.unwrap();
}

#[tokio::test]
async fn a_new_cluster_serves_all_requests_before_its_last_node_has_started() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let first = start(dir.path(), "n1", founder("n1", &addrs).new_cluster()).await;
    let second = start(dir.path(), "n2", founder("n2", &addrs).new_cluster()).await;
    let options = PutOptions::default();
    let (change, created) = tokio::join!(
        second.wait_for_change("lock", None, LONG),
        first.create("lock", "n1", &options)
    );
    let version = written(created);
    assert_matches!(change.unwrap(), Change::Found(found) if found.version == version);
    let taken = Conditional::Refused { current: Some(version) };
    assert_eq!(second.create("lock", "n2", &options).await.unwrap(), taken);

    let mut list = second.list("");
    assert_eq!(list.next().await.unwrap().unwrap().version, version);
    assert!(list.is_complete());

    let timeout = Some(Duration::from_millis(300));
    let all = GetOptions { r: Some(Replicas::All), timeout, ..GetOptions::default() };
    assert_matches!(first.get_content("lock", &all).await, Err(NodeError::Unavailable(_)));
    let timeout = Some(Duration::from_secs(2));
    let everywhere = PutOptions { wait_for_owners: true, timeout, ..options };
    let lacking = first.put_content("cat", "meow", &everywhere).await;
    assert_matches!(lacking, Err(NodeError::Lacking { owners, .. }) if owners.len() == 1);
}

#[tokio::test]
async fn a_node_that_has_lost_its_disk_cannot_declare_the_cluster_new() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let config = |id| founder(id, &addrs).new_cluster();
    let first = start(dir.path(), "n1", config("n1")).await;
    let _second = start(dir.path(), "n2", config("n2")).await;
    first.put("cat", "meow").await.unwrap();
    first.stop().await.unwrap();

    let restarted = Node::start(dir.path().join("empty"), config("n1")).await;
    let Err(StartError::Config(cause)) = restarted else { panic!("the node has started") };
    assert_eq!(cause.to_string(), "the cluster is not new: n2 knows an earlier run of n1");
}

#[tokio::test]
async fn nodes_join_and_requests_follow_the_new_layout() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let first = start(dir.path(), "n1", founder("n1", &addrs[..1])).await;
    first.put("cat", "meow").await.unwrap();

    let joining = |at: usize| Config::join(IDS[at], &addrs[at], &addrs[0]).with_secret(SECRET);
    let second = start(dir.path(), "n2", joining(1)).await;
    let third = start(dir.path(), "n3", joining(2)).await;
    change_layout(&addrs[0], "add=n2,n3&n=3&r=2&w=3").await;
    assert_eq!(third.get("cat").await.unwrap().unwrap(), "meow");
    first.put("dog", "woof").await.unwrap();

    // The founder started with W = 1, and now needs all three replicas.
    third.stop().await.unwrap();
    let brief = PutOptions { timeout: Some(Duration::from_millis(500)), ..PutOptions::default() };
    let error = first.put_content("bird", "tweet", &brief).await.unwrap_err();
    assert_matches!(error, NodeError::Unavailable(_) | NodeError::Indeterminate(_));
    let quorum = PutOptions { consistency: Some(Consistency::Quorum), ..PutOptions::default() };
    first.put_content("bird", "tweet", &quorum).await.unwrap();

    // A node that has joined restarts without the member that it joined through.
    first.stop().await.unwrap();
    let third = start(dir.path(), "n3", joining(2)).await;
    assert_eq!(third.get("dog").await.unwrap().unwrap(), "woof");
    assert_eq!(second.get("bird").await.unwrap().unwrap(), "tweet");
}

#[tokio::test]
async fn joining_fails_without_a_member_the_secret_or_a_new_id() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let join = async |config| Node::start(dir.path().join("new"), config).await.err().unwrap();
    let config = |id| Config::join(id, &addrs[1], &addrs[0]);
    assert_matches!(join(config("n2").with_secret(SECRET)).await, StartError::Join { .. });

    let _first = start(dir.path(), "n1", founder("n1", &addrs[..1])).await;
    assert_matches!(join(config("n2")).await, StartError::Join { .. });
    assert_matches!(join(config("n1").with_secret(SECRET)).await, StartError::Config(_));
    let new = config("n2").with_secret(SECRET).new_cluster();
    assert_matches!(join(new).await, StartError::Config(_));
}
