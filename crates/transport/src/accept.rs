use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode,
    header::{CONNECTION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, UPGRADE},
    upgrade::{OnUpgrade, Upgraded},
};
use hyper_util::rt::TokioIo;
use quorate_record::NodeId;
use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};

use crate::{
    Accepted, HandshakeError, Hello, Identity, Introduction, PeerCertificate, Stream,
    StreamOptions, Trust,
    hello::{read_nonce, write_proof},
    introduction::{OTHER_CLUSTER, covered},
    pending::{Pending, Place},
    proof::{End, HexBytes, PROOF_BYTES, Secret, Transcript},
    refusals::Refusals,
    seal::Seals,
};

/// The HTTP path to which a peer sends a `POST` request to open a stream.
pub const STREAM_PATH: &str = "/internal/stream";

/// The protocol name in the `Upgrade` header.
pub(crate) const UPGRADE_PROTOCOL: HeaderValue = HeaderValue::from_static("quorate/1");

/// The handshake timeout, for both the dialing and the accepting side.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of concurrent handshakes whose peer has not yet authenticated.
const MAX_UNPROVEN: usize = 32;

/// The server side of the peer handshake. It handles the HTTP requests with which peers open a
/// [`Stream`].
pub struct Acceptor {
    identity: Identity,
    peers: BTreeSet<NodeId>,
    takes_others: bool,
    trust: Trust,
    options: StreamOptions,
    refusals: Refusals,
    unproven: Pending,
}

/// An accepted connection whose handshake is not yet complete. The stream starts once the `101`
/// response has been sent and, if the cluster has a secret, the peer has authenticated. Call
/// [`stream`](Self::stream) to wait for that.
pub struct Accepting {
    upgrade: OnUpgrade,
    unwrap: fn(Upgraded) -> Result<(TcpStream, Bytes), Upgraded>,
    peer: Accepted,
    introduction: Option<Introduction>,
    expected: Option<Expected>,
    options: StreamOptions,
}

/// The outcome of a handshake.
struct Agreed {
    peer: Accepted,
    /// The peer's introduction, if both sides sent one.
    introduction: Option<Introduction>,
    expected: Option<Expected>,
}

/// The state needed to verify the peer's proof of the cluster secret when it arrives.
struct Expected {
    secrets: Arc<[Secret]>,
    transcript: Transcript,
    place: Place,
    refusals: Refusals,
}

/// The reason why an accepted connection failed to become a [`Stream`].
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// The connection closed before the HTTP upgrade completed.
    #[error("the connection ended before it was upgraded")]
    Lost(#[from] hyper::Error),
    /// The handshake timed out while sending the response or waiting for the peer's proof of the
    /// cluster secret.
    #[error("the handshake did not finish within {after:?}")]
    TimedOut {
        /// The handshake timeout.
        after: Duration,
    },
    /// The peer disconnected instead of proving that it knows the cluster secret. It probably has a
    /// different secret, or none.
    #[error("the peer ended the handshake when it was to prove that it knows the cluster secret")]
    NoProof(#[source] io::Error),
    /// The peer's proof of the cluster secret is invalid. The connection is closed without an
    /// explanation.
    #[error("the peer sent an invalid proof of the cluster secret")]
    WrongProof,
    /// The handshake was aborted to make room for a newer one, because too many unauthenticated
    /// handshakes were in progress.
    #[error("aborted because more than {MAX_UNPROVEN} unauthenticated handshakes are in progress")]
    Crowded,
}

impl Acceptor {
    /// Creates an acceptor that accepts streams only from the nodes in `peers`.
    #[must_use]
    pub fn new(
        identity: Identity,
        peers: impl IntoIterator<Item = NodeId>,
        trust: Trust,
        options: StreamOptions,
    ) -> Self {
        let peers = peers.into_iter().collect();
        let unproven = Pending::new(MAX_UNPROVEN);
        let refusals = Refusals::default();
        Self { identity, peers, takes_others: false, trust, options, refusals, unproven }
    }

    /// Makes the acceptor also accept streams from nodes that are not in its peer list, such as
    /// nodes that want to join the cluster.
    #[must_use]
    pub fn taking_others(self) -> Self {
        Self { takes_others: true, ..self }
    }

    fn may_enter(&self, node: NodeId) -> bool {
        self.peers.contains(&node) || (self.takes_others && node != self.identity.node)
    }

    /// Handles a `POST` request to [`STREAM_PATH`]. Returns the HTTP response to send and, if the
    /// peer is accepted, the pending stream.
    ///
    /// | Status | Meaning |
    /// |---|---|
    /// | `101` | The peer is accepted. |
    /// | `400` | A handshake header is missing or invalid. |
    /// | `401` | The peer lacks the required cluster secret or certificate. |
    /// | `421` | The nodes disagree on ids, cluster or protocol version, or only the peer has a secret. |
    /// | `426` | The request is not an upgrade request. |
    ///
    /// An error response explains the reason. Failed handshakes are also logged, at most once a
    /// minute per peer and kind of error. If the cluster has a secret, error responses omit the
    /// cluster fingerprint, because the peer has not authenticated.
    ///
    /// With TLS, the request must have arrived over a TLS connection, and the caller must put that
    /// connection's [`PeerCertificate`] in the request's extensions.
    pub fn accept<B>(
        &self,
        request: &mut Request<B>,
    ) -> (Response<Full<Bytes>>, Option<Accepting>) {
        self.accept_as(request, None)
    }

    /// Handles a stream request like [`accept`](Self::accept), and also exchanges introductions,
    /// which identify each side's process and cluster. `own` is this node's introduction, and is
    /// sent only to peers that send theirs. The exchange rejects nodes of another cluster even if
    /// their layout fingerprint is the same.
    ///
    /// If both sides sent an introduction, the caller must send [`Facts`](quorate_protocol::Facts) as
    /// the first frame of the stream. That frame tells the peer whether its process is accepted, in
    /// case two processes run with the same node id.
    pub fn accept_as<B>(
        &self,
        request: &mut Request<B>,
        own: Option<&Introduction>,
    ) -> (Response<Full<Bytes>>, Option<Accepting>) {
        let headers = request.headers();
        let shown = request.extensions().get();
        if !asks_for_upgrade(headers) {
            return (upgrade_required(), None);
        }
        let mut response = Response::new(Full::default());
        let agreed = self.agree(headers, shown, own, response.headers_mut());
        let Agreed { peer, introduction, expected } = match agreed {
            Ok(agreed) => agreed,
            Err(error) => {
                // All unknown callers share one rate-limit entry. They can claim any node id, and
                // memory use must stay bounded.
                let peer = Hello::read_headers(headers).map(|hello| hello.node).ok();
                let peer = peer.filter(|node| self.peers.contains(node));
                self.refusals.log(peer, &error);
                return (refusal(&error, self.trust.secrets().is_some()), None);
            }
        };
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, UPGRADE_PROTOCOL);
        let upgrade = hyper::upgrade::on(request);
        let unwrap = bare_socket as fn(_) -> _;
        let options = self.options;
        let accepting = Accepting { upgrade, unwrap, peer, introduction, expected, options };
        (response, Some(accepting))
    }

    /// Validates the peer's handshake headers and writes this node's to `answer_headers`. The
    /// result includes the proof that the peer still has to send, if any.
    fn agree(
        &self,
        headers: &HeaderMap,
        shown: Option<&PeerCertificate>,
        own: Option<&Introduction>,
        answer_headers: &mut HeaderMap,
    ) -> Result<Agreed, HandshakeError> {
        let hello = Hello::read_headers(headers)?;
        let peer = hello.check(&self.identity, |node| self.may_enter(node))?;
        let is_named = || shown.is_some_and(|certificate| certificate.names(peer.node));
        if self.trust.tls().is_some_and(|tls| shown.is_some() || !tls.allows_plaintext())
            && !is_named()
        {
            return Err(HandshakeError::NoCertificate { is: peer.node, of: self.identity.node });
        }
        let answer = Hello::answer(peer, &self.identity);
        answer.write_headers(answer_headers);
        let is = peer.node;
        let of = self.identity.node;
        let mut introduction = None;
        if let Some(own) = own
            && let Some(theirs) = Introduction::read_headers(headers)?
        {
            theirs.check(own, is, of)?;
            own.write_headers(answer_headers);
            introduction = Some(theirs);
        }
        let (peer_nonce, secrets) = match (read_nonce(headers)?, self.trust.secrets()) {
            (Some(nonce), Some(secrets)) => (nonce, secrets.current()),
            (None, Some(_)) => return Err(HandshakeError::NoProof { is, of }),
            (Some(_), None) => return Err(HandshakeError::NoSecret { is, of }),
            (None, None) => return Ok(Agreed { peer, introduction, expected: None }),
        };
        let nonce = HexBytes::random();
        let mut transcript = Transcript::new(&hello, peer_nonce, &answer, nonce);
        if introduction.is_some() {
            transcript = transcript.with_introductions(&covered(headers), &covered(answer_headers));
        }
        let proof = secrets[0].prove(End::Acceptor, &transcript);
        write_proof(answer_headers, nonce, Some(proof));
        let expected = Expected {
            secrets,
            transcript,
            place: self.unproven.enter(),
            refusals: self.refusals.clone(),
        };
        Ok(Agreed { peer, introduction, expected: Some(expected) })
    }
}

impl Accepting {
    /// The identity that the peer claims. If the cluster has a secret, the identity is not verified
    /// until [`stream`](Self::stream) succeeds.
    #[must_use]
    pub fn peer(&self) -> Accepted {
        self.peer
    }

    /// Sets a function that extracts the TCP socket from the upgraded connection, for servers that
    /// wrap their sockets. The stream can then use the socket directly and [`tune`] it.
    ///
    /// `unwrap` returns the socket and any bytes already read from it, or gives the connection back
    /// if it cannot be unwrapped. By default, only a `TcpStream` in a plain [`TokioIo`] is
    /// extracted.
    #[must_use]
    pub fn unwrapped_by(
        mut self,
        unwrap: fn(Upgraded) -> Result<(TcpStream, Bytes), Upgraded>,
    ) -> Self {
        self.unwrap = unwrap;
        self
    }

    /// Waits until the HTTP response has been sent and the peer has authenticated, and returns the
    /// stream. No message from the peer is processed before that.
    ///
    /// Run this in a separate task, because it cannot complete until the request handler has
    /// returned the response.
    ///
    /// # Errors
    /// [`AcceptError`] if the handshake fails or times out.
    pub async fn stream(self) -> Result<Stream, AcceptError> {
        let Self { upgrade, unwrap, peer, introduction, expected, options } = self;
        let peer_and_process = (peer, introduction);
        let after = HANDSHAKE_TIMEOUT;
        let in_time = |_| AcceptError::TimedOut { after };
        let Some(mut expected) = expected else {
            let upgraded = timeout(after, upgrade).await.map_err(in_time)??;
            return Ok(stream_over(unwrap(upgraded), peer_and_process, None, options));
        };
        let outcome = tokio::select! {
            outcome = timeout(after, proven(upgrade, &expected.secrets[0], &expected.transcript)) => {
                outcome.map_err(in_time).and_then(|outcome| outcome)
            }
            () = expected.place.taken_away() => Err(AcceptError::Crowded),
        };
        match outcome {
            Ok((upgraded, seals)) => {
                Ok(stream_over(unwrap(upgraded), peer_and_process, Some(seals), options))
            }
            Err(error) => {
                expected.refusals.log(Some(peer.node), &error);
                Err(error)
            }
        }
    }
}

/// Reads the peer's proof of the secret, which is the first thing it sends after the upgrade, and
/// verifies it.
async fn proven(
    upgrade: OnUpgrade,
    secret: &Secret,
    transcript: &Transcript,
) -> Result<(Upgraded, Seals), AcceptError> {
    let mut upgraded = TokioIo::new(upgrade.await?);
    let mut proof = HexBytes([0; PROOF_BYTES]);
    upgraded.read_exact(&mut proof.0).await.map_err(AcceptError::NoProof)?;
    // Check only the secret that this node proved. A peer that does not know that one has already
    // disconnected.
    if !secret.is_proof(End::Dialer, transcript, &proof) {
        return Err(AcceptError::WrongProof);
    }
    Ok((upgraded.into_inner(), secret.seals(End::Acceptor, transcript)))
}

/// Extracts the TCP socket and any bytes already read from it, unless the socket is wrapped in
/// another type.
pub(crate) fn bare_socket(upgraded: Upgraded) -> Result<(TcpStream, Bytes), Upgraded> {
    let parts = upgraded.downcast::<TokioIo<TcpStream>>()?;
    Ok((parts.io.into_inner(), parts.read_buf))
}

/// Creates the stream, directly on the TCP socket if one was extracted. Going through the wrappers
/// adds overhead to every read and write.
pub(crate) fn stream_over(
    upgraded: Result<(TcpStream, Bytes), Upgraded>,
    (peer, introduction): (Accepted, Option<Introduction>),
    seals: Option<Seals>,
    options: StreamOptions,
) -> Stream {
    match upgraded {
        Ok((socket, received)) => {
            let _ = tune(&socket, options.stall);
            let introduction = match socket.peer_addr() {
                Ok(remote) => introduction.map(|it| it.seen_at(remote)),
                Err(_) => introduction,
            };
            Stream::with_seals(socket, received, (peer, introduction), seals, options)
        }
        Err(upgraded) => {
            let io = TokioIo::new(upgraded);
            Stream::with_seals(io, Bytes::new(), (peer, introduction), seals, options)
        }
    }
}

/// Sets the TCP options for a peer connection.
///
/// This enables `TCP_NODELAY`, because the stream already batches small messages. On Linux it also
/// sets `TCP_USER_TIMEOUT` to the duration in `patience`, so that the kernel closes the connection
/// if sent data stays unacknowledged for that long, instead of retransmitting for about 15 minutes.
///
/// # Errors
/// The operating system's error, for example if the socket is closed. A failure affects only
/// latency, so it is safe to ignore.
pub fn tune(socket: &TcpStream, patience: Duration) -> io::Result<()> {
    socket.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    {
        let patience_ms = u32::try_from(patience.as_millis()).unwrap_or(u32::MAX);
        rustix::net::sockopt::set_tcp_user_timeout(socket, patience_ms)?;
    }
    #[cfg(not(target_os = "linux"))]
    let _ = patience;
    Ok(())
}

pub(crate) fn asks_for_upgrade(headers: &HeaderMap) -> bool {
    let lists = |name: HeaderName, wanted: &[u8]| {
        headers.get_all(name).iter().any(|value| {
            let mut items = value.as_bytes().split(|&byte| byte == b',');
            items.any(|item| item.trim_ascii().eq_ignore_ascii_case(wanted))
        })
    };
    lists(CONNECTION, b"upgrade") && lists(UPGRADE, UPGRADE_PROTOCOL.as_bytes())
}

fn upgrade_required() -> Response<Full<Bytes>> {
    let detail = "this path is for peers, and requires Connection: upgrade and Upgrade: quorate/1";
    let mut response = problem(StatusCode::UPGRADE_REQUIRED, "Upgrade required", detail);
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
    response.headers_mut().insert(UPGRADE, UPGRADE_PROTOCOL);
    response
}

fn refusal(error: &HandshakeError, to_stranger: bool) -> Response<Full<Bytes>> {
    let detail = match error {
        HandshakeError::OtherCluster { is, of, .. } if to_stranger => format!(
            "node {is} has another cluster fingerprint than node {of}, whose log names both; all \
             nodes need the same ids, vnodes and n in nodes.json"
        ),
        _ => error.to_string(),
    };
    match error {
        _ if error.is_other_cluster() => {
            let status = StatusCode::MISDIRECTED_REQUEST;
            coded_problem(status, "The nodes do not agree", &detail, Some(OTHER_CLUSTER))
        }
        HandshakeError::BadHeader { .. } => problem(StatusCode::BAD_REQUEST, "Bad header", &detail),
        HandshakeError::OtherNode { .. }
        | HandshakeError::UnknownNode { .. }
        | HandshakeError::OtherCluster { .. }
        | HandshakeError::NoCommonProtocol { .. }
        | HandshakeError::NoSecret { .. } => {
            problem(StatusCode::MISDIRECTED_REQUEST, "The nodes do not agree", &detail)
        }
        HandshakeError::NoProof { .. } | HandshakeError::WrongProof { .. } => {
            problem(StatusCode::UNAUTHORIZED, "No proof of the cluster secret", &detail)
        }
        HandshakeError::NoCertificate { .. } => {
            problem(StatusCode::UNAUTHORIZED, "No certificate of the node", &detail)
        }
    }
}

/// Builds an error response with an RFC 9457 problem details body.
fn problem(status: StatusCode, title: &str, detail: &str) -> Response<Full<Bytes>> {
    coded_problem(status, title, detail, None)
}

fn coded_problem(
    status: StatusCode,
    title: &str,
    detail: &str,
    reason: Option<&str>,
) -> Response<Full<Bytes>> {
    let mut body = serde_json::json!({
        "type": "about:blank", "title": title, "status": status.as_u16(), "detail": detail,
    });
    if let Some(reason) = reason {
        body["reason"] = reason.into();
    }
    let mut response = Response::new(Full::from(body.to_string()));
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/problem+json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asks(connection: &'static str, upgrade: &'static str) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(CONNECTION, HeaderValue::from_static(connection));
        headers.insert(UPGRADE, HeaderValue::from_static(upgrade));
        asks_for_upgrade(&headers)
    }

    #[test]
    fn both_headers_must_ask_for_the_upgrade() {
        assert!(asks("Upgrade", "quorate/1"));
        assert!(asks("keep-alive, upgrade", "websocket, Quorate/1"));
        assert!(!asks("keep-alive", "quorate/1"));
        assert!(!asks("upgrade", "quorate/2"));
        assert!(!asks_for_upgrade(&HeaderMap::new()));
    }
}
