//! The interface between the listener and a front end.

use std::net::SocketAddr;

use quorate_transport::PeerCertificate;
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream},
    net::TcpStream,
    sync::watch,
};

use crate::process::Placement;

/// A front end's rules for the connections of one address.
pub trait Protocol: Send {
    /// The name in log lines.
    const NAME: &str;

    type Handler: Handler;

    /// Whether another connection may be accepted while this many are open. Otherwise it waits in the backlog.
    fn has_room(&mut self, open: usize) -> bool;

    /// Returns the handler of a new connection, or `None` to close it at once. `drain` changes when the connection must drain.
    fn admit(
        &mut self,
        socket: &TcpStream,
        drain: watch::Receiver<()>,
        placement: &Placement,
    ) -> Option<Self::Handler>;

    /// Called after a connection could not be accepted, usually for lack of file descriptors.
    fn accept_failed(&mut self) {}

    /// Called before the socket is closed, and the connections in its backlog are admitted.
    fn closing(&mut self) {}
}

/// A front end's side of one connection.
pub trait Handler: Send + 'static {
    /// Whether to wait for the client's first bytes, in order to set [`Remote::expects_tls`].
    fn detects_tls(&self) -> bool {
        false
    }

    /// Completes if the connection must close although its handshakes have not ended.
    fn gives_up(&mut self) -> impl Future<Output = ()> + Send;

    /// Serves the connection after its handshakes.
    fn serve(self, stream: impl Stream, client: Remote) -> impl Future<Output = ()> + Send;
}

/// A socket, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {
    /// Limits the kernel's memory for input. That also limits the throughput over long distances, so peers are exempt.
    fn limit_received(&mut self, bytes: usize);
}

impl Stream for DuplexStream {
    fn limit_received(&mut self, _: usize) {} // a pipe has a fixed size
}

/// The other end of a connection, as its handshakes describe it.
#[derive(Default)]
pub struct Remote {
    /// The client's address, also behind a trusted proxy; `None` for a connection within the process.
    pub addr: Option<SocketAddr>,
    pub certificate: Option<PeerCertificate>,
    /// Whether the client has begun a TLS handshake, although the node has no TLS.
    pub expects_tls: bool,
}
