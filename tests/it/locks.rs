//! The lock of the Rust client, against real nodes.

use std::{
    assert_matches,
    collections::BTreeSet,
    future::poll_fn,
    net::SocketAddr,
    sync::{Arc, Mutex},
    task::Poll,
    time::Duration,
};

use quorate_client::{
    Client, ClientError, ClientOptions, Consistency, Expires, GetOptions, LeaseLost, LockError,
    LockOptions, PutOptions,
};
use quorate_tests::{Cluster, Node, PATIENCE};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};

/// A TTL that outlasts the test.
const LONG: Duration = Duration::from_mins(10);

fn client(addrs: impl IntoIterator<Item = SocketAddr>) -> Client {
    let options =
        ClientOptions { timeout: PATIENCE, retry_indeterminate: true, ..ClientOptions::default() };
    Client::fixed(addrs, options).unwrap()
}

fn options(ttl: Duration) -> LockOptions {
    LockOptions::default().with_ttl(ttl).with_timeout(2 * PATIENCE)
}

fn atomic() -> GetOptions {
    GetOptions { consistency: Some(Consistency::Atomic), ..GetOptions::default() }
}

/// Starts a proxy that passes the first write of each method on to `node`, and then closes the
/// connection instead of responding. Returns its address, and the methods that it has cut off.
async fn lossy_proxy(node: SocketAddr) -> (SocketAddr, Arc<Mutex<BTreeSet<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let cut = Arc::<Mutex<BTreeSet<String>>>::default();
    let forward = move |mut from: TcpStream, cut: Arc<Mutex<BTreeSet<String>>>| async move {
        let mut to = TcpStream::connect(node).await?;
        let mut request = [0; 4096];
        let mut response = [0; 4096];
        let mut method = None;
        loop {
            tokio::select! {
                Ok(len @ 1..) = from.read(&mut request) => {
                    let text = String::from_utf8_lossy(&request[..len]);
                    method = text.split_once(" /kv/").map(|it| it.0.to_owned()).or(method);
                    to.write_all(&request[..len]).await?;
                }
                Ok(len @ 1..) = to.read(&mut response) => {
                    let write = method.take().filter(|method| method != "GET");
                    if write.is_some_and(|method| cut.lock().unwrap().insert(method)) {
                        return Ok(());
                    }
                    from.write_all(&response[..len]).await?;
                }
                else => return std::io::Result::Ok(()),
            }
        }
    };
    let shared = Arc::clone(&cut);
    tokio::spawn(async move {
        while let Ok((from, _)) = listener.accept().await {
            tokio::spawn(forward(from, Arc::clone(&shared)));
        }
    });
    (addr, cut)
}

#[tokio::test]
async fn holders_exclude_each_other_and_get_increasing_tokens() {
    let cluster = Cluster::of(3).start();
    let tokens = Arc::new(Mutex::new(Vec::new()));
    let mut workers = JoinSet::new();
    for node in cluster.nodes().iter().cycle().take(6) {
        let client = client([node.addr()]);
        let tokens = Arc::clone(&tokens);
        workers.spawn(async move {
            for _ in 0..4 {
                let lock = client.lock(b"lock", &options(LONG)).await.unwrap();
                tokens.lock().unwrap().push(lock.token());
                for (by, holders) in [(1, 1), (-1, 0)] {
                    let put = PutOptions::default();
                    let counter = client.add(b"holders", by, Expires::Never, &put).await;
                    assert_eq!(counter.unwrap().value, holders);
                }
                lock.release().await.unwrap();
            }
        });
    }
    workers.join_all().await;
    let tokens = tokens.lock().unwrap();
    assert!(tokens.len() == 24 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[tokio::test]
async fn the_lease_is_lost_while_the_cluster_is_unreachable() {
    let cluster = Cluster::of(3).start();
    let client = client(cluster.nodes().iter().map(Node::addr));
    let lock = client.lock(b"lock", &options(Duration::from_secs(1))).await.unwrap();
    cluster.nodes().iter().for_each(|node| cluster.pause(node.id()));
    let lost = timeout(PATIENCE, lock.lost()).await.unwrap();
    assert!(matches!(lost, LeaseLost::NotRenewed { .. }) && !lock.is_held(), "{lost:?}");

    cluster.nodes().iter().for_each(|node| cluster.resume(node.id()));
    let next = client.lock(b"lock", &options(LONG)).await.unwrap();
    assert!(next.token() > lock.token() && !lock.is_held());
    assert_matches!(lock.release().await, Err(LockError::Lost(_)));
    assert_eq!(next.release().await, Ok(()), "the first holder has not deleted the key");
}

#[tokio::test]
async fn a_lock_survives_lost_responses_and_an_add_is_not_repeated() {
    let cluster = Cluster::of(1).start();
    let direct = client([cluster.node("n1").addr()]);
    let (proxy, cut) = lossy_proxy(cluster.node("n1").addr()).await;
    let client = client([proxy]);
    let put = PutOptions::default();

    let lock = client.lock(b"lock", &options(LONG).with_timeout(PATIENCE)).await.unwrap();
    let current = direct.version(b"lock", &atomic()).await.unwrap().unwrap();
    assert!(lock.is_held() && lock.token() < current, "renewals do not change the token");
    lock.release().await.unwrap();
    assert_eq!(direct.get(b"lock", &atomic()).await, Ok(None));

    let added = client.add(b"n", 1, Expires::Never, &put).await;
    assert_matches!(added, Err(ClientError::Indeterminate { .. }));
    assert_eq!(direct.add(b"n", 0, Expires::Never, &put).await.unwrap().value, 1);
    assert!(cut.lock().unwrap().iter().eq(["DELETE", "PATCH", "POST", "PUT"]));
}

#[tokio::test]
async fn a_lock_renews_itself_and_notices_that_its_key_was_deleted() {
    let cluster = Cluster::of(1).start();
    let client = client([cluster.node("n1").addr()]);
    let lock = client.lock(b"lock", &options(Duration::from_secs(6))).await.unwrap();
    let first = client.get_content(b"lock", &atomic()).await.unwrap().unwrap();
    let renewed = client.wait_for_content(b"lock", Some(&first.found.version), PATIENCE).await;
    assert!(renewed.unwrap().unwrap().expires_ms > first.expires_ms && lock.is_held());

    let put = PutOptions { consistency: Some(Consistency::Atomic), ..PutOptions::default() };
    client.delete(b"lock", &put).await.unwrap();
    assert_eq!(timeout(PATIENCE, lock.lost()).await, Ok(LeaseLost::Removed));
}

#[tokio::test]
async fn an_abandoned_acquisition_leaves_the_lock_free() {
    let cluster = Cluster::of(1).start();
    let client = client([cluster.node("n1").addr()]);
    let options = options(LONG);
    let mut acquiring = Box::pin(client.lock(b"lock", &options));
    assert!(poll_fn(|cx| Poll::Ready(acquiring.as_mut().poll(cx))).await.is_pending());
    assert!(client.wait_for_content(b"lock", None, PATIENCE).await.unwrap().is_some());
    drop(acquiring);
    client.lock(b"lock", &options).await.unwrap().release().await.unwrap();
}
