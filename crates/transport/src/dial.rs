use std::{io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    client::conn::http1,
    header::{CONNECTION, HOST, HeaderMap, HeaderValue, UPGRADE},
};
use hyper_util::rt::TokioIo;
use quorate_record::NodeId;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::{
    Address, HandshakeError, Hello, Identity, Introduction, NotLoopback, STREAM_PATH, Stream,
    StreamOptions, Trust,
    accept::{
        HANDSHAKE_TIMEOUT, UPGRADE_PROTOCOL, asks_for_upgrade, bare_socket, stream_over, tune,
    },
    hello::{read_nonce, read_proof, write_proof},
    introduction::{OTHER_CLUSTER, covered},
    proof::{End, HexBytes, Transcript},
    seal::Seals,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of bytes to read from the body of a peer's error response.
const MAX_REFUSAL_BYTES: usize = 4096;

/// The reason why connecting to a peer failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The address is not a loopback address, and [`Trust::Loopback`] allows no others.
    #[error(transparent)]
    NotLoopback(#[from] NotLoopback),
    /// The TCP connection could not be established.
    #[error("cannot connect to {addr}: {source}")]
    Connect {
        /// The peer's address.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// Connecting or the handshake timed out.
    #[error("{addr} did not {step} within {after:?}")]
    TimedOut {
        /// The peer's address.
        addr: SocketAddr,
        /// The step that timed out.
        step: &'static str,
        /// The timeout of that step.
        after: Duration,
    },
    /// The HTTP exchange of the handshake failed: the connection broke, or the other side does not
    /// speak HTTP.
    #[error("the handshake with {addr} failed: {source}")]
    Http {
        /// The peer's address.
        addr: SocketAddr,
        /// The underlying error.
        source: hyper::Error,
    },
    /// The TLS handshake failed: the nodes have incompatible TLS settings, or one rejected the
    /// other's certificate.
    #[error("no TLS with {addr}: the handshake failed: {source}")]
    Tls {
        /// The peer's address.
        addr: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The connection was lost during the handshake.
    #[error("{addr} dropped the connection during the handshake: {source}")]
    Lost {
        /// The peer's address.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The connection was rejected, either by the peer or because two processes run with the same
    /// node id.
    #[error("{addr} refused with {status}: {detail}")]
    Refused {
        /// The peer's address.
        addr: SocketAddr,
        /// The HTTP status code of the rejection.
        status: u16,
        /// The reason for the rejection.
        detail: String,
    },
    /// The peer accepted the connection, but its handshake response failed this node's checks.
    #[error("{addr}: {source}")]
    Disagreed {
        /// The peer's address.
        addr: SocketAddr,
        /// The check that failed.
        source: HandshakeError,
    },
}

/// A [`DialError`] with its code, for which that type has no field.
pub(crate) struct DialFailure {
    pub(crate) error: Box<DialError>,
    pub(crate) is_other_cluster: bool,
}

impl From<DialError> for DialFailure {
    fn from(error: DialError) -> Self {
        let is_other_cluster =
            matches!(&error, DialError::Disagreed { source, .. } if source.is_other_cluster());
        Self { error: Box::new(error), is_other_cluster }
    }
}

/// Connects to the node `to` at `addr` and performs the handshake.
///
/// Connecting times out after one second, and the handshake after three more.
///
/// # Errors
/// [`DialError`] if either step fails. If the cause is a misconfiguration, the message explains
/// what to change.
pub async fn dial(
    addr: SocketAddr,
    to: NodeId,
    identity: &Identity,
    trust: &Trust,
    options: StreamOptions,
) -> Result<Stream, DialError> {
    dial_at(addr, &addr.into(), to, (identity, None), trust, options).await.map_err(|it| *it.error)
}

/// Connects to a peer like [`dial`], and also sends an introduction if one is given. `host` is the
/// peer's configured address, and `addr` is what it resolved to.
pub(crate) async fn dial_at(
    addr: SocketAddr,
    host: &Address,
    to: NodeId,
    own: (&Identity, Option<&Introduction>),
    trust: &Trust,
    options: StreamOptions,
) -> Result<Stream, DialFailure> {
    trust.check_addr(addr).map_err(DialError::from)?;
    let timed_out = |step, after| move |_| DialError::TimedOut { addr, step, after };
    let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(addr))
        .await
        .map_err(timed_out("accept the connection", CONNECT_TIMEOUT))?
        .map_err(|source| DialError::Connect { addr, source })?;
    let handshake = async {
        let Some(tls) = trust.tls() else {
            return shake_hands(socket, addr, host, to, own, trust, options).await;
        };
        // Tune the socket now, because it is not accessible once TLS wraps it.
        let _ = tune(&socket, options.stall);
        match tls.connect(socket, to).await {
            Ok(socket) => shake_hands(socket, addr, host, to, own, trust, options).await,
            Err(error) if tls.falls_back_after(&error) => {
                let socket = TcpStream::connect(addr)
                    .await
                    .map_err(|source| DialError::Connect { addr, source })?;
                shake_hands(socket, addr, host, to, own, trust, options).await
            }
            Err(source) => Err(DialError::Tls { addr, source }.into()),
        }
    };
    timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .map_err(timed_out("finish the handshake", HANDSHAKE_TIMEOUT))?
}

async fn shake_hands(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    addr: SocketAddr,
    host: &Address,
    to: NodeId,
    (identity, own): (&Identity, Option<&Introduction>),
    trust: &Trust,
    options: StreamOptions,
) -> Result<Stream, DialFailure> {
    let failed = |source| failed(addr, source);
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await.map_err(failed)?;
    let exchange = async move {
        let hello = identity.hello(to);
        let nonce = trust.secrets().map(|_| HexBytes::random());
        let mut request = request(host, &hello, nonce);
        if let Some(own) = own {
            own.write_headers(request.headers_mut());
        }
        let said = covered(request.headers());
        let response = sender.send_request(request).await.map_err(failed)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(refused(addr, response).await);
        }
        let disagreed = |source| DialFailure::from(DialError::Disagreed { addr, source });
        if !asks_for_upgrade(response.headers()) {
            let problem = "the peer switched to a protocol other than quorate/1".into();
            return Err(disagreed(HandshakeError::BadHeader { name: "Upgrade", problem }));
        }
        let answer = Hello::read_headers(response.headers()).map_err(disagreed)?;
        let peer = answer.check(identity, |node| node == to).map_err(disagreed)?;
        let theirs = own.map(|_| Introduction::read_headers(response.headers())).transpose();
        let theirs = theirs.map_err(disagreed)?.flatten();
        if let (Some(own), Some(theirs)) = (own, &theirs) {
            theirs.check(own, peer.node, identity.node).map_err(disagreed)?;
        }
        let said = theirs.is_some().then_some(&*said);
        let proven = nonce
            .map(|nonce| check_proof(response.headers(), trust, (&hello, said), nonce, &answer))
            .transpose()
            .map_err(disagreed)?;
        let mut upgraded = TokioIo::new(hyper::upgrade::on(response).await.map_err(failed)?);
        let seals = match proven {
            None => None,
            Some((proof, seals)) => {
                let lost = |source| DialError::Lost { addr, source };
                upgraded.write_all(&proof.0).await.map_err(lost)?;
                upgraded.flush().await.map_err(lost)?;
                Some(seals)
            }
        };
        Ok(stream_over(bare_socket(upgraded.into_inner()), (peer, theirs), seals, options))
    };
    // The connection future only drives the I/O. Its errors surface through `exchange`.
    let (_, stream) = tokio::join!(connection.with_upgrades(), exchange);
    stream
}

/// Classifies an HTTP error from the handshake. In TLS 1.3, the peer's rejection of this node's
/// certificate arrives only after the local TLS handshake has finished, so it first shows up as an
/// HTTP error.
fn failed(addr: SocketAddr, source: hyper::Error) -> DialError {
    let alert = std::error::Error::source(&source)
        .and_then(|cause| cause.downcast_ref::<io::Error>())
        .filter(|cause| cause.kind() == io::ErrorKind::InvalidData)
        .map(|cause| io::Error::new(cause.kind(), cause.to_string()));
    match alert {
        Some(source) => DialError::Tls { addr, source },
        None => DialError::Http { addr, source },
    }
}

/// Verifies that the accepting peer knows one of this node's secrets. Returns this node's proof of
/// the same secret, and the frame authentication keys derived from it.
fn check_proof(
    headers: &HeaderMap,
    trust: &Trust,
    (hello, introduction): (&Hello, Option<&[u8]>),
    nonce: HexBytes,
    answer: &Hello,
) -> Result<(HexBytes, Seals), HandshakeError> {
    let is = answer.node;
    let of = hello.node;
    let secrets = trust.secrets().expect("a nonce is sent only with secrets").current();
    let (Some(peer_nonce), Some(proof)) = (read_nonce(headers)?, read_proof(headers)?) else {
        return Err(HandshakeError::NoProof { is, of });
    };
    let mut transcript = Transcript::new(hello, nonce, answer, peer_nonce);
    if let Some(said) = introduction {
        transcript = transcript.with_introductions(said, &covered(headers));
    }
    let known = secrets.iter().find(|known| known.is_proof(End::Acceptor, &transcript, &proof));
    let secret = known.ok_or(HandshakeError::WrongProof { is, of })?;
    Ok((secret.prove(End::Dialer, &transcript), secret.seals(End::Dialer, &transcript)))
}

/// Builds the upgrade request. `host` must be the address as written in `nodes.json`, because a
/// node rejects requests with an unknown `Host` header.
fn request(host: &Address, hello: &Hello, nonce: Option<HexBytes>) -> Request<Empty<Bytes>> {
    let mut request = Request::post(STREAM_PATH)
        .header(HOST, host.to_string())
        .header(CONNECTION, HeaderValue::from_static("upgrade"))
        .header(UPGRADE, UPGRADE_PROTOCOL)
        .body(Empty::new())
        .expect("the parts are well-formed");
    hello.write_headers(request.headers_mut());
    if let Some(nonce) = nonce {
        write_proof(request.headers_mut(), nonce, None);
    }
    request
}

/// Makes untrusted text safe for a log line: replaces control characters and truncates it.
fn legible(text: &str) -> String {
    const MOST_CHARS: usize = 256;
    let chars = text.chars().map(|it| if it.is_control() { ' ' } else { it });
    chars.take(MOST_CHARS).collect()
}

async fn refused(addr: SocketAddr, response: Response<Incoming>) -> DialFailure {
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), MAX_REFUSAL_BYTES).collect().await;
    let problem = body.ok().and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    let problem: serde_json::Value = problem.unwrap_or_default();
    let detail = legible(problem["detail"].as_str().unwrap_or("no reason given"));
    let error = Box::new(DialError::Refused { addr, status, detail });
    DialFailure { error, is_other_cluster: problem["reason"] == OTHER_CLUSTER }
}
