//! The feed of a [`Client`]: one response to `GET /watch`.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::{
    Method, Response, StatusCode,
    body::Incoming,
    header::{ACCEPT, CONTENT_TYPE, HeaderValue},
};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use quorate_record::Key;
use serde_json::{Map, Value};
use tokio::{net::TcpStream, time::timeout};

use super::{
    FeedChange, FeedItem, Position, WatchError, WatchSource,
    sse::{Event, MAX_EVENT_BYTES, Parser, TooLarge},
};
use crate::{
    Client, ClientError, KeyPage,
    answer::{CallFailure, CallKind},
    keys,
    pool::{ConnectionError, HttpAnswer, Pool},
};

/// The minimum time that a node has to send its first position.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection that is silent for this long is dead. Nodes send a keep-alive every 5 seconds.
const MAX_SILENCE: Duration = Duration::from_secs(15);
const MAX_PROBLEM_BYTES: usize = 1024 * 1024;
const EVENT_STREAM: &str = "text/event-stream";

/// An open response to `GET /watch`.
pub struct HttpFeed {
    addr: String,
    body: Incoming,
    unparsed: Bytes,
    parser: Parser,
}

/// The reason why one node did not start a feed.
enum OpenError {
    /// The node runs a version without watches.
    Unsupported,
    /// Another node may succeed. `members` are the nodes that this one refers to, if any.
    Transient {
        error: ClientError,
        members: Vec<String>,
    },
    Final(WatchError),
}

impl WatchSource for Client {
    type Feed = HttpFeed;

    /// Tries each known node once.
    async fn open_feed(
        &self,
        prefix: Bytes,
        after: Option<Position>,
    ) -> Result<(HttpFeed, Position), WatchError> {
        let limit = OPEN_TIMEOUT.max(self.timeout());
        let mut tried = Vec::new();
        let mut unsupported = Vec::new();
        let mut last_error = None;
        loop {
            let known = self.members().known();
            let addr_of = |at: usize| known.member(at).pool.authority().to_owned();
            let first = known.first(None);
            let mut nodes = (0..known.len()).map(|i| (first + i) % known.len());
            let Some(mut at) = nodes.find(|&at| !tried.contains(&addr_of(at))) else {
                return Err(no_feed(&unsupported, last_error).into());
            };
            let opening = async {
                let mut dialed = None;
                if known.len() > 1 {
                    let last: Vec<_> =
                        (0..known.len()).filter(|&at| tried.contains(&addr_of(at))).collect();
                    let outcome = known.dial(at, &last).await;
                    let (accepted, socket) = outcome.map_err(|it| OpenError::unavailable(it.0))?;
                    if !last.contains(&accepted) {
                        at = accepted;
                        dialed = Some(socket);
                    }
                }
                self.open_at(&known.member(at).pool, dialed, &prefix, after.as_ref()).await
            };
            let timed_out = |_| Err(OpenError::transient(ClientError::TimedOut { after: limit }));
            let outcome = timeout(limit, opening).await.unwrap_or_else(timed_out);
            match outcome {
                Ok(opened) => {
                    known.answered(at, !tried.is_empty());
                    // The stream needs the other nodes as soon as this one fails.
                    self.members().learn_now();
                    return Ok(opened);
                }
                Err(OpenError::Final(error)) => return Err(error),
                Err(OpenError::Unsupported) => unsupported.push(addr_of(at)),
                Err(OpenError::Transient { error, members }) => {
                    known.failed(at);
                    if !members.is_empty() {
                        self.members().told(&members);
                    }
                    last_error = Some(error);
                }
            }
            tried.push(addr_of(at));
        }
    }

    async fn read_feed(&self, feed: &mut HttpFeed) -> Result<Option<FeedItem>, WatchError> {
        let item = feed.read().await?;
        if item.is_some() {
            self.members().learn_if_due();
        } else {
            let known = self.members().known();
            if let Some(at) = known.addrs().iter().position(|addr| *addr == feed.addr) {
                known.failed(at);
            }
        }
        Ok(item)
    }

    fn is_transient(error: &ClientError) -> bool {
        matches!(error, ClientError::Unavailable { .. } | ClientError::TimedOut { .. })
    }

    /// With `strict`, a node that reaches too few replicas fails, and the next node is tried.
    async fn complete_page(
        &self,
        prefix: Bytes,
        after: Option<Key>,
    ) -> Result<KeyPage, ClientError> {
        self.fetch_page(keys::target(&prefix, after.as_ref()) + "&strict=true").await
    }
}

impl Client {
    /// Requests a feed from one node, and waits for its first position.
    async fn open_at(
        &self,
        node: &Pool,
        dialed: Option<TcpStream>,
        prefix: &[u8],
        after: Option<&Position>,
    ) -> Result<(HttpFeed, Position), OpenError> {
        let target = format!("/watch?prefix={}", percent_encode(prefix, NON_ALPHANUMERIC));
        let call = self.client_call(Method::GET, target, Bytes::new());
        let mut headers = hyper::HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static(EVENT_STREAM));
        if let Some(after) = after {
            let id = HeaderValue::from_str(after.as_str()).expect("a position is plain ASCII");
            headers.insert("last-event-id", id);
        }
        let response = node.stream(&call, headers, dialed).await;
        let response =
            response.map_err(|ConnectionError(detail)| OpenError::unavailable(detail))?;
        if response.status() != StatusCode::OK {
            return Err(OpenError::of(response, OPEN_TIMEOUT.max(self.timeout())).await);
        }
        let media_type = response.headers().get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
        let essence = media_type.and_then(|it| it.split(';').next()).unwrap_or_default();
        if !essence.trim().eq_ignore_ascii_case(EVENT_STREAM) {
            return Err(OpenError::Final(bad_answer("expected an event stream")));
        }
        let addr = node.authority().to_owned();
        let body = response.into_body();
        let mut feed = HttpFeed { addr, body, unparsed: Bytes::new(), parser: Parser::default() };
        match feed.read().await.map_err(OpenError::Final)? {
            Some(FeedItem { change: None, position: Some(position) }) => Ok((feed, position)),
            Some(_) => Err(OpenError::Final(bad_answer("the first event is not a position"))),
            None => Err(OpenError::unavailable(format!("{} ended the stream", feed.addr))),
        }
    }
}

impl OpenError {
    const fn transient(error: ClientError) -> Self {
        Self::Transient { error, members: Vec::new() }
    }

    const fn unavailable(detail: String) -> Self {
        Self::transient(ClientError::Unavailable { detail, acks: None })
    }

    async fn of(response: Response<Incoming>, after: Duration) -> Self {
        let (head, body) = response.into_parts();
        match head.status {
            StatusCode::GONE => return Self::Final(WatchError::Gone),
            StatusCode::NOT_IMPLEMENTED => return Self::Unsupported,
            _ => {}
        }
        // The status is enough to classify the failure if the body is lost.
        let body = Limited::new(body, MAX_PROBLEM_BYTES).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        let answer = HttpAnswer { status: head.status, headers: head.headers, body };
        match CallFailure::of(&answer, CallKind::Read, after) {
            CallFailure { error, retriable: true, members, .. } => {
                Self::Transient { error, members }
            }
            CallFailure { error, .. } => Self::Final(error.into()),
        }
    }
}

/// The error after every node has failed. It is final only if no node supports watches.
fn no_feed(unsupported: &[String], last_error: Option<ClientError>) -> ClientError {
    let detail =
        format!("watches require a newer version of Quorate on {}", unsupported.join(", "));
    match last_error {
        None => ClientError::BadRequest { status: StatusCode::NOT_IMPLEMENTED.as_u16(), detail },
        Some(error) if unsupported.is_empty() => error,
        Some(error) => {
            ClientError::Unavailable { detail: format!("{detail}; {error}"), acks: None }
        }
    }
}

impl HttpFeed {
    /// Waits for the next item. Returns `None` if the response ends, breaks or stays silent.
    async fn read(&mut self) -> Result<Option<FeedItem>, WatchError> {
        loop {
            let too_large =
                |TooLarge| bad_answer(&format!("an event exceeds {MAX_EVENT_BYTES} bytes"));
            if let Some(event) = self.parser.parse(&mut self.unparsed).map_err(too_large)? {
                return item(&event).map(Some);
            }
            let Ok(Some(Ok(frame))) = timeout(MAX_SILENCE, self.body.frame()).await else {
                return Ok(None);
            };
            self.unparsed = frame.into_data().unwrap_or_default();
        }
    }
}

/// Interprets an event. One of an unknown type only advances the position.
fn item(event: &Event) -> Result<FeedItem, WatchError> {
    let change = match (event.kind.as_str(), &event.data) {
        ("gone", Some(_)) => return Err(WatchError::Gone),
        ("" | "message", Some(data)) => {
            Some(change(data).ok_or_else(|| bad_answer("an event is not a valid change"))?)
        }
        _ => None,
    };
    let position = event.id.as_deref().map(str::parse).transpose();
    Ok(FeedItem { change, position: position.map_err(|_| bad_answer("invalid event id"))? })
}

fn change(data: &str) -> Option<FeedChange> {
    let fields: Map<String, Value> = serde_json::from_str(data).ok()?;
    let version = fields.get("version")?;
    Some(FeedChange {
        key: keys::key(&fields, "key")??,
        version: version.as_str()?.parse().ok()?,
        order: fields.get("order").unwrap_or(version).as_str()?.parse().ok()?,
        is_deleted: fields.get("deleted")?.as_bool()?,
        expires_ms: match fields.get("expires_ms") {
            Some(ms) => Some(ms.as_u64()?),
            None => None,
        },
    })
}

fn bad_answer(detail: &str) -> WatchError {
    ClientError::BadAnswer { detail: detail.to_owned() }.into()
}
