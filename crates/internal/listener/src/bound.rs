//! Opens a node's listening sockets in two steps: they are bound first, and accept connections only once the node can serve.
//!
//! While a node recovers its files, connections are therefore refused, and clients fail over at once. If the kernel accepted
//! them, a client would send its write, time out, and not know whether the write was applied.

use std::{fs, io, net::SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

/// The error from binding an address or listening on it.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {addr}")]
pub struct ListenError {
    pub addr: SocketAddr,
    pub source: io::Error,
}

/// A socket that is bound but does not listen yet.
pub struct Bound {
    socket: TcpSocket,
    pub addr: SocketAddr,
}

/// Formats the address of a client. A dual-stack socket reports IPv4 addresses in their IPv6 form.
pub fn describe_peer(addr: Option<SocketAddr>) -> String {
    addr.map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()).to_string())
        .unwrap_or_default()
}

impl Bound {
    /// Fails if another process listens on `addr`.
    pub fn new(addr: SocketAddr) -> Result<Self, ListenError> {
        let socket = bind(addr).map_err(|source| ListenError { addr, source })?;
        Ok(Self { addr: socket.local_addr().unwrap_or(addr), socket })
    }

    /// Starts to listen, with a backlog of at least `max_connections`. When the backlog is full, the kernel silently drops
    /// connection attempts, and clients retry a second later.
    pub fn listen(self, max_connections: usize) -> Result<TcpListener, ListenError> {
        let wanted = max_connections.min(i32::MAX as usize);
        let system = fs::read_to_string("/proc/sys/net/core/somaxconn");
        let most = system.ok().and_then(|text| text.trim().parse::<usize>().ok());
        if let Some(most) = most.filter(|&most| most < wanted) {
            tracing::warn!(
                "the listen backlog is limited to {most}, not {wanted} (max_connections): a larger burst of connections is \
                 delayed by a second; raise the limit with `sysctl net.core.somaxconn={wanted}`"
            );
        }
        let backlog = u32::try_from(listen_backlog(wanted)).unwrap_or(u32::MAX);
        self.socket.listen(backlog).map_err(|source| ListenError { addr: self.addr, source })
    }
}

/// The size of the listen backlog. The kernel drops connections beyond it, including probes and
/// peers, so a small `max_connections` does not shrink it below 1024. Connections in the backlog
/// use no file descriptors.
pub(crate) fn listen_backlog(max_connections: usize) -> usize {
    max_connections.clamp(1024, i32::MAX as usize)
}

fn bind(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        // The system's default may exclude IPv4 (`net.ipv6.bindv6only`, see ipv6(7)).
        SockRef::from(&socket).set_only_v6(false)?;
    }
    // Lets a restarted node bind its port again immediately.
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn connections_are_refused_until_the_socket_listens() {
        let bound = Bound::new(([127, 0, 0, 1], 0).into()).unwrap();
        let addr = bound.addr;
        assert!(TcpStream::connect(addr).await.is_err());
        let _listener = bound.listen(8).unwrap();
        TcpStream::connect(addr).await.unwrap();
        assert!(Bound::new(addr).is_err(), "the port is in use");
    }
}
