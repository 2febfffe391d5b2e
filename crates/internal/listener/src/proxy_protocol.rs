//! The PROXY protocol, with which a TCP proxy passes on the address of its client. A header of version 1 or 2 precedes all other
//! bytes of a connection, including the TLS handshake.
//!
//! The specification requires the header on every connection of a port. Here it is optional, because peers, commands and
//! applications may share an address with a proxy, and because a proxy and its nodes cannot be reconfigured at the same moment.
//! That is safe, because only trusted addresses may send one, and no right depends on a client's address.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use proxy_header::{ParseConfig, ProxyHeader};
use quorate_config::TrustedProxies;
use quorate_runtime::now;
use tokio::{
    io::AsyncReadExt,
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::{bound::describe_peer, throttle::Throttle};

/// The first bytes of the two versions.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];
/// The version and the command of a connection that the proxy has opened for itself.
const V2_LOCAL: u8 = 0x20;

/// How long a trusted address has for the start of a header, and again for its rest. It covers several retransmissions.
const TRUSTED_WAIT: Duration = Duration::from_secs(10);
/// How long to look for a header from any other address, only to report it.
const UNTRUSTED_WAIT: Duration = Duration::from_millis(100);
/// A socket with unread bytes is always readable, so the rest of a signature has to be polled for.
const PEEK_EVERY: Duration = Duration::from_millis(10);

/// Why a connection that starts with a PROXY header cannot be served.
#[derive(Debug, thiserror::Error)]
enum HeaderError {
    #[error("its address is not in trusted_proxies")]
    Untrusted,
    #[error("the header is malformed")]
    Malformed,
    #[error("the header is incomplete")]
    Incomplete,
}

/// Consumes the header of a new connection, if it has one, and returns the address of its client. `None` means that the
/// connection must be closed.
pub(crate) async fn client_addr(
    proxies: &TrustedProxies,
    socket: &mut TcpStream,
) -> Option<SocketAddr> {
    static LOG: Throttle = Throttle::new();
    let peer = socket.peer_addr().ok()?;
    let error = match read_header(proxies, socket, peer.ip()).await {
        Ok(client) => return Some(client.unwrap_or(peer)),
        Err(error) => error,
    };
    if let Some(left_out) = LOG.pass(now().wall_ms / 60_000) {
        let from = describe_peer(Some(peer));
        tracing::warn!(from, %error, left_out, "rejected a connection with a PROXY header");
    }
    None
}

/// Returns `None` without a header, and for a header without an address, such as that of a health check.
async fn read_header(
    proxies: &TrustedProxies,
    socket: &mut TcpStream,
    peer: IpAddr,
) -> Result<Option<SocketAddr>, HeaderError> {
    let is_trusted = proxies.contains(peer);
    let wait = if is_trusted { TRUSTED_WAIT } else { UNTRUSTED_WAIT };
    if !timeout(wait, has_signature(socket)).await.unwrap_or(false) {
        return Ok(None);
    }
    if !is_trusted {
        return Err(HeaderError::Untrusted);
    }
    timeout(wait, consume_header(socket)).await.unwrap_or(Err(HeaderError::Incomplete))
}

async fn has_signature(socket: &TcpStream) -> bool {
    let mut buffer = [0; SIGNATURES[1].len()];
    // After an error, the next read reports it again, or finds the end of the stream.
    while let Ok(len @ 1..) = socket.peek(&mut buffer).await {
        let start = &buffer[..len];
        if SIGNATURES.iter().any(|signature| start.starts_with(signature)) {
            return true;
        }
        if !SIGNATURES.iter().any(|signature| signature.starts_with(start)) {
            break;
        }
        sleep(PEEK_EVERY).await;
    }
    false
}

/// Leaves the bytes after the header in the socket.
async fn consume_header(socket: &mut TcpStream) -> Result<Option<SocketAddr>, HeaderError> {
    let incomplete = |_: io::Error| HeaderError::Incomplete;
    let mut received = Vec::new();
    let mut chunk = vec![0; 512];
    loop {
        let consumed = received.len();
        match socket.peek(&mut chunk).await.map_err(incomplete)? {
            0 => return Err(HeaderError::Incomplete),
            len => received.extend(&chunk[..len]),
        }
        // The specification ignores the family of a `LOCAL` header, but the parser would expect its addresses.
        if received.starts_with(SIGNATURES[1])
            && let [V2_LOCAL, family, ..] = &mut received[SIGNATURES[1].len()..]
        {
            *family = 0;
        }
        let (header, end) = match ProxyHeader::parse(&received, ParseConfig::default()) {
            Ok((header, len)) => (Some(header), len),
            Err(proxy_header::Error::BufferTooShort) => (None, received.len()),
            Err(_) => return Err(HeaderError::Malformed),
        };
        socket.read_exact(&mut chunk[..end - consumed]).await.map_err(incomplete)?;
        if let Some(header) = header {
            return Ok(header.proxied_address().map(|it| it.source));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncWriteExt, net::TcpListener, task::yield_now};

    use super::*;

    const V1: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 6379\r\n";
    const ADDRESSES: &[u8] = &[192, 0, 2, 7, 192, 0, 2, 1, 0x0f, 0xa0, 0x18, 0xeb];

    fn v2(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let len = u16::try_from(body.len()).unwrap().to_be_bytes();
        [SIGNATURES[1], &[command, family], &len, body].concat()
    }

    /// Sends `bytes` in pieces. Returns the client's IP address and the bytes that are left, unless the connection is rejected.
    async fn accept(network: &str, bytes: &[u8], piece_bytes: usize) -> Option<(String, Vec<u8>)> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut socket, _) = listener.accept().await.unwrap();
        client.set_nodelay(true).unwrap();
        let send = async move {
            for piece in bytes.chunks(piece_bytes) {
                drop(client.write_all(piece).await); // it fails after a rejection
                yield_now().await;
            }
        };
        let receive = async move {
            let addr =
                client_addr(&[network.parse().unwrap()].into_iter().collect(), &mut socket).await?;
            let mut rest = Vec::new();
            socket.read_to_end(&mut rest).await.unwrap();
            Some((addr.ip().to_string(), rest))
        };
        tokio::join!(send, receive).1
    }

    #[tokio::test]
    async fn exactly_the_header_is_consumed_however_it_is_fragmented() {
        let padding = [&[4, 4, 0][..], &[0; 1024]].concat();
        for (header, ip) in [
            (V1.to_vec(), "192.0.2.7"),
            (b"PROXY TCP6 2001:db8::7 2001:db8::1 4000 6379\r\n".to_vec(), "2001:db8::7"),
            (b"PROXY UNKNOWN\r\n".to_vec(), "127.0.0.1"),
            (v2(0x21, 0x11, ADDRESSES), "192.0.2.7"),
            (v2(0x21, 0x11, &[ADDRESSES, &padding].concat()), "192.0.2.7"),
            (v2(0x21, 0x31, &[0; 216]), "127.0.0.1"),
            (v2(0x20, 0x00, &[]), "127.0.0.1"),
            (v2(0x20, 0x11, &[]), "127.0.0.1"),
            (v2(0x20, 0x11, ADDRESSES), "127.0.0.1"),
        ] {
            for piece_bytes in [1, 4096] {
                // The second header stands for one that the proxy's client has sent.
                let found = accept("127.0.0.0/8", &[&header, V1].concat(), piece_bytes).await;
                assert_eq!(found, Some((ip.to_owned(), V1.to_vec())), "{}", header.escape_ascii());
            }
        }
    }

    #[tokio::test]
    async fn a_direct_client_loses_no_bytes_even_on_the_host_of_a_proxy() {
        for bytes in [&b""[..], b"PING\r\n", b"PROPFIND /", b"\r\n\r\nGET /", b"\x16\x03\x01"] {
            for network in ["127.0.0.1/32", "192.0.2.1/32"] {
                let found = accept(network, bytes, 1).await;
                assert_eq!(found, Some(("127.0.0.1".to_owned(), bytes.to_vec())));
            }
        }
    }

    #[tokio::test]
    async fn untrusted_malformed_and_truncated_headers_are_rejected() {
        for (network, bytes) in [
            ("192.0.2.1/32", V1),
            ("192.0.2.0/24", &v2(0x20, 0x00, &[])),
            ("127.0.0.1/32", &V1[..20]),
            ("127.0.0.1/32", b"PROXY TCP4 db1 db2 4000 6379\r\n"),
            ("127.0.0.1/32", &v2(0x22, 0x11, ADDRESSES)),
            ("127.0.0.1/32", &v2(0x21, 0x21, ADDRESSES)),
        ] {
            assert_eq!(accept(network, bytes, 4096).await, None, "{}", bytes.escape_ascii());
        }
    }
}
