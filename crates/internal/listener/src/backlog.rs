//! Closes a listener without losing the connections in its backlog.
//!
//! The kernel establishes connections before they are accepted, and resets those still in the
//! backlog when the listener closes. Such a client may already have sent a write, and cannot know
//! that it was never read. A client whose connection is refused does know, and can retry on another
//! node.

use std::{io, time::Duration};

use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};

/// How long to wait for TCP handshakes in progress to complete.
const HANDSHAKE_WAIT: Duration = Duration::from_millis(50);

/// Closes `listener`, and returns up to `most` connections that were established and not accepted.
pub(super) async fn close(listener: TcpListener, most: usize) -> Vec<TcpStream> {
    sleep(HANDSHAKE_WAIT).await;
    let mut sockets = Vec::new();
    if let Err(error) = accept_all(listener, most, &mut sockets) {
        tracing::warn!(%error, "cannot accept the last connections");
    }
    sockets
}

fn accept_all(listener: TcpListener, most: usize, sockets: &mut Vec<TcpStream>) -> io::Result<()> {
    // tokio accepts only after a readiness event, so it could miss connections in the backlog.
    for accepted in listener.into_std()?.incoming().take(most) {
        let socket = match accepted {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            accepted => accepted?,
        };
        socket.set_nonblocking(true)?;
        sockets.push(TcpStream::from_std(socket)?);
    }
    Ok(())
}

/// Makes the kernel refuse new connections while keeping those already in progress. This is
/// irreversible, and affects every file descriptor of the socket.
///
/// There is no system call for this, so the socket is bound to an interface that does not exist. A
/// bound socket receives only that interface's packets (socket(7)), and Linux accepts an unused
/// index (`sock_bindtoindex`). Since Linux 5.7 this needs no privileges.
#[cfg(target_os = "linux")]
pub(super) fn refuse_new(listener: &TcpListener) -> io::Result<()> {
    let no_interface = std::num::NonZeroU32::new(i32::MAX.unsigned_abs());
    // On Linux this is `SO_BINDTOIFINDEX`, which is the same for IPv6.
    socket2::SockRef::from(listener).bind_device_by_index_v4(no_interface)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn refuse_new(_: &TcpListener) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn connections_that_wait_to_be_accepted_outlive_the_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut clients = Vec::new();
        for number in 0..3 {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_u8(number).await.unwrap();
            clients.push(client);
        }
        let mut sockets = close(listener, 10).await;
        assert_eq!(sockets.len(), 3);
        for socket in &mut sockets {
            let number = socket.read_u8().await.unwrap();
            socket.write_u8(number).await.unwrap();
        }
        for (number, client) in (0..).zip(&mut clients) {
            assert_eq!(client.read_u8().await.unwrap(), number);
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn refusing_new_connections_keeps_those_that_wait() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut early = TcpStream::connect(address).await.unwrap();
        refuse_new(&listener).expect("this needs Linux 5.7");
        let error = TcpStream::connect(address).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        let [mut socket] = close(listener, 10).await.try_into().unwrap();
        socket.write_u8(7).await.unwrap();
        assert_eq!(early.read_u8().await.unwrap(), 7);
    }
}
