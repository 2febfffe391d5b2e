//! The start of a connection: its PROXY header and its TLS handshake.

use std::{
    io,
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use quorate_config::TrustedProxies;
use quorate_runtime::now;
use quorate_transport::Tls;
use tokio::{net::TcpStream, time::timeout};

use crate::{
    bound::describe_peer,
    process::{MovableSocket, Placement},
    protocol::{Handler, Remote},
    proxy_protocol::client_addr,
};

const WARN_EVERY_MS: u64 = 10_000;

/// The type and the major version of a TLS handshake record (RFC 8446 §5.1).
const TLS_PREFIX: [u8; 2] = [22, 3];
/// How long a node without TLS looks for that prefix.
const TLS_PREFIX_WAIT: Duration = Duration::from_secs(1);

/// The settings for the handshakes of one connection.
pub(crate) struct Handshake {
    /// `None` for the fake node of the HTTP tests, which does not look for PROXY headers.
    pub(crate) proxies: Option<TrustedProxies>,
    pub(crate) tls: Option<Tls>,
    pub(crate) placement: Placement,
}

impl Handshake {
    /// Does the handshakes, and lets `handler` serve the connection.
    pub(crate) async fn run(self, mut socket: TcpStream, mut handler: impl Handler) {
        let detects_tls = handler.detects_tls();
        let inspected = tokio::select! {
            biased;
            inspected = self.inspect(&mut socket, detects_tls) => inspected,
            () = handler.gives_up() => None,
        };
        match inspected {
            Some((client, None)) => {
                handler.serve(MovableSocket::plain(socket, &self.placement), client).await
            }
            // Boxed, so that plaintext connections do not pay for the size of the TLS future.
            Some((client, Some(tls))) => {
                Box::pin(self.encrypted(tls, socket, client, handler)).await
            }
            None => {}
        }
    }

    /// Reads any PROXY header, and finds out whether TLS follows. `None` means that the connection must be closed.
    async fn inspect(
        &self,
        socket: &mut TcpStream,
        detects_tls: bool,
    ) -> Option<(Remote, Option<&Tls>)> {
        let addr = match &self.proxies {
            Some(proxies) => Some(client_addr(proxies, socket).await?),
            None => socket.peer_addr().ok(),
        };
        let (tls, expects_tls) = match &self.tls {
            Some(tls) => ((!tls.is_plaintext(socket).await).then_some(tls), false),
            None => (None, detects_tls && begins_tls(socket).await),
        };
        Some((Remote { addr, certificate: None, expects_tls }, tls))
    }

    async fn encrypted(
        &self,
        tls: &Tls,
        socket: TcpStream,
        client: Remote,
        mut handler: impl Handler,
    ) {
        let accepted = tokio::select! {
            biased;
            accepted = tls.accept(socket) => accepted,
            () = handler.gives_up() => return,
        };
        match accepted {
            Ok((stream, certificate)) => {
                let stream = MovableSocket::new(stream, Tls::socket_of, &self.placement);
                handler.serve(stream, Remote { certificate, ..client }).await;
            }
            Err(error) => log_failure(&error, client.addr),
        }
    }
}

async fn begins_tls(socket: &TcpStream) -> bool {
    let mut first = [0; TLS_PREFIX.len()];
    timeout(TLS_PREFIX_WAIT, socket.peek(&mut first)).await.is_ok() && first == TLS_PREFIX
}

/// Warns of a protocol or certificate error, at a limited rate, because its client often cannot be told.
/// Health checks that only connect are no error.
pub fn log_failure(error: &io::Error, client: Option<SocketAddr>) {
    static LAST_PERIOD: AtomicU64 = AtomicU64::new(0);
    let client = describe_peer(client);
    let period = now().wall_ms / WARN_EVERY_MS;
    if error.kind() == io::ErrorKind::InvalidData
        && LAST_PERIOD.swap(period, Ordering::Relaxed) != period
    {
        tracing::warn!(client, %error, "a client's TLS handshake failed");
    } else {
        tracing::debug!(client, %error, "a client's TLS handshake failed");
    }
}
