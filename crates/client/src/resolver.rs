//! Name lookups that outlive the attempt that started them.
//!
//! A lookup may take longer than one attempt can wait. It keeps running, and concurrent calls and
//! retries share its result instead of starting over.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

/// How long the addresses of a name are reused. This is short, because nodes can move.
const ADDRESSES_FRESH_FOR: Duration = Duration::from_secs(1);
/// How long a failed lookup is reused: long enough for the attempt that waited for it to report it.
const FAILURE_FRESH_FOR: Duration = Duration::from_millis(100);

/// Resolves the `host:port` of one node. At most one lookup runs at a time.
pub(crate) enum Resolver {
    /// The host is an IP address.
    Literal(SocketAddr),
    Name {
        authority: String,
        latest: Mutex<Option<Lookup>>,
    },
}

/// A lookup, which holds `None` while it runs.
type Lookup = watch::Receiver<Option<Resolved>>;

/// The result of a lookup.
pub(crate) struct Resolved {
    addrs: Result<Vec<SocketAddr>, Arc<io::Error>>,
    fresh_until: Instant,
}

impl Resolver {
    pub(crate) fn new(authority: &str) -> Self {
        let name = |_| Self::Name { authority: authority.to_owned(), latest: Mutex::default() };
        authority.parse().map_or_else(name, Self::Literal)
    }

    pub(crate) const fn is_literal(&self) -> bool {
        matches!(self, Self::Literal(_))
    }

    /// Returns the node's addresses. It has no timeout of its own, and is safe to cancel.
    pub(crate) async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let mut lookup = match self {
            Self::Literal(addr) => return Ok(vec![*addr]),
            Self::Name { authority, latest } => {
                let mut latest = latest.lock().unwrap_or_else(PoisonError::into_inner);
                match latest.as_ref().filter(|lookup| is_usable(lookup)) {
                    Some(lookup) => lookup.clone(),
                    None => latest.insert(start(authority.clone())?).clone(),
                }
            }
        };
        let resolved = lookup.wait_for(Option::is_some).await.map_err(io::Error::other)?;
        let resolved = resolved.as_ref().expect("the lookup has finished");
        resolved.addrs.clone().map_err(io::Error::other)
    }
}

/// Whether a lookup is still running, or has a fresh result.
fn is_usable(lookup: &Lookup) -> bool {
    lookup.borrow().as_ref().is_none_or(|resolved| Instant::now() < resolved.fresh_until)
}

/// Starts a lookup on its own thread. On tokio's blocking pool, a lookup that hangs would block the
/// shutdown of the runtime.
fn start(authority: String) -> io::Result<Lookup> {
    let (sender, lookup) = watch::channel(None);
    thread::Builder::new().name("quorate-lookup".into()).spawn(move || {
        #[cfg(test)]
        let authority = tests::delay(authority);
        let addrs = authority.to_socket_addrs().map(Iterator::collect).map_err(Arc::new);
        let fresh_for = if addrs.is_ok() { ADDRESSES_FRESH_FOR } else { FAILURE_FRESH_FOR };
        sender.send_replace(Some(Resolved { addrs, fresh_until: Instant::now() + fresh_for }));
    })?;
    Ok(lookup)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use crate::{Client, ClientError, ClientOptions, Connection, GetOptions, PutOptions};

    /// Simulates a slow name server: `MS.slow.test` resolves to 127.0.0.1 after `MS` milliseconds.
    pub(super) fn delay(authority: String) -> String {
        let Some((ms, port)) = authority.split_once(".slow.test:") else { return authority };
        thread::sleep(Duration::from_millis(ms.parse().unwrap()));
        format!("127.0.0.1:{port}")
    }

    /// Starts a node that responds to every request without a body with success. Returns its port.
    async fn node() -> u16 {
        const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nquorate-version: 0000000000000001-n1.1\r\n\
            quorate-receipt: r\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            loop {
                let (mut socket, _) = listener.accept().await.unwrap();
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(socket.read_u8().await.unwrap());
                }
                socket.write_all(RESPONSE).await.unwrap();
            }
        });
        port
    }

    fn options(timeout: Duration) -> ClientOptions {
        ClientOptions { timeout, ..ClientOptions::default() }
    }

    #[tokio::test]
    async fn a_lookup_may_take_longer_than_the_connect_timeout() {
        let addr = format!("1200.slow.test:{}", node().await);
        let options = ClientOptions { retries: 0, ..options(Duration::from_secs(30)) };
        let mut connection = Connection::new(&addr, &options).unwrap();
        let client = Client::fixed([addr], options).unwrap();
        let put = PutOptions::default();
        let (pooled, single) =
            tokio::join!(client.delete(b"k", &put), connection.delete(b"k", &put));
        assert_eq!((pooled.err(), single.err()), (None, None));
    }

    #[tokio::test]
    async fn a_read_may_spend_more_than_half_of_its_time_on_a_lookup() {
        let addr = format!("3100.slow.test:{}", node().await);
        let client = Client::fixed([&addr; 3], options(Duration::from_secs(6))).unwrap();
        assert!(client.get(b"k", &GetOptions::default()).await.unwrap().is_some());
    }

    #[tokio::test]
    async fn a_write_goes_to_another_node_while_a_lookup_hangs() {
        let port = node().await;
        let addrs = [format!("600000.slow.test:{port}"), format!("0.slow.test:{port}")];
        let client = Client::fixed(addrs, options(Duration::from_secs(30))).unwrap();
        client.delete(b"k", &PutOptions::default()).await.unwrap();
    }

    #[tokio::test]
    async fn a_slow_lookup_is_resumed_if_the_other_node_is_down() {
        let down = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let addrs = [format!("2000.slow.test:{}", node().await), down.to_string()];
        let client = Client::fixed(addrs, options(Duration::from_secs(30))).unwrap();
        client.delete(b"k", &PutOptions::default()).await.unwrap();
    }

    #[tokio::test]
    async fn a_lookup_that_hangs_ends_with_the_call_and_writes_nothing() {
        let addr = "600000.slow.test:1";
        let after = Duration::from_millis(50);
        let client = Client::fixed([addr, addr], options(after)).unwrap();
        let put = PutOptions::default();
        assert_eq!(client.delete(b"k", &put).await, Err(ClientError::TimedOut { after }));
        let error = Connection::new(addr, &options(after)).unwrap().delete(b"k", &put).await;
        assert_matches!(error, Err(ClientError::Unavailable { .. }));
    }
}
