//! Makes an import fail at a chosen request.

use std::{io, net::SocketAddr};

use quorate_client::{Client, ClientOptions};
use quorate_tests::Cluster;
use quorate_transfer::{Entry, Import};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::Builder,
    task::JoinSet,
};

/// Imports `input` through a proxy, and cancels the import when it sends `marker`. The node does not
/// get the rest of that request.
pub(crate) fn import_until(cluster: &Cluster, input: &str, marker: &'static str) {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // A client that learned the node's address could bypass the proxy.
        let client = Client::fixed([listener.local_addr().unwrap()], ClientOptions::default());
        let mut import = Import::new(client.unwrap().into());
        let import = async {
            for line in input.lines() {
                import.add(Entry::from_line(line.as_bytes()).unwrap()).await?;
            }
            import.finish().await
        };
        tokio::select! {
            outcome = import => panic!("the import was not interrupted: {outcome:?}"),
            () = proxy_until(listener, cluster.node("n1").addr(), marker) => {}
        }
    });
}

async fn proxy_until(listener: TcpListener, node: SocketAddr, marker: &'static str) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                connections.spawn(forward(accepted.unwrap().0, node, marker.as_bytes()));
            }
            Some(ended) = connections.join_next() => if matches!(ended, Ok(Ok(true))) { return },
        }
    }
}

/// Forwards one connection, and returns whether it ended at the marker.
async fn forward(mut client: TcpStream, node: SocketAddr, marker: &[u8]) -> io::Result<bool> {
    let mut node = TcpStream::connect(node).await?;
    let (mut requests, mut to_client) = client.split();
    let (mut responses, mut to_node) = node.split();
    let upstream = async {
        let mut received = Vec::new();
        let mut forwarded = 0;
        while requests.read_buf(&mut received).await? > 0 {
            if received.windows(marker.len()).any(|it| it == marker) {
                return Ok(true);
            }
            to_node.write_all(&received[forwarded..]).await?;
            forwarded = received.len();
        }
        Ok(false)
    };
    tokio::select! {
        found = upstream => found,
        _ = tokio::io::copy(&mut responses, &mut to_client) => Ok(false),
    }
}
