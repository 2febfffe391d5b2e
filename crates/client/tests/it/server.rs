//! A server with scripted answers.

use std::{
    collections::VecDeque,
    future::pending,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Either, Full};
use hyper::{
    Request, Response,
    body::{Body, Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, task::JoinHandle};

pub(crate) const VERSION: &str = "0191f3c2a4b70003-n1.5f0c21aa";
pub(crate) const RECEIPT: &str = "w=2/3 acks=n1,n3 quorum=strict";

/// The reaction to one request.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// Answer with a version and a receipt.
    Decided(u16, &'static str),
    /// Respond with a version, a receipt and the context `none`.
    WithContext(u16, &'static str),
    /// Answer with a version alone.
    Versioned(u16),
    /// Answer without them, as for a problem.
    Problem(u16, &'static str),
    /// Respond like [`Problem`](Self::Problem), with a `Via` header.
    Proxied(u16, &'static str),
    /// Reject a write, with the greatest possible `Retry-After`.
    AskLater,
    /// Answer, then close the connection.
    LastOne(u16),
    /// Send an event stream, and end it.
    Events(String),
    /// Send the start of an event stream, and keep it open.
    OpenEvents(String),
    /// Close the connection instead of answering.
    Break,
    /// Never answer.
    Hang,
}

/// A received request: method and target, then the body.
pub(crate) type ReceivedRequest = (String, Bytes);

#[derive(Default)]
struct Script {
    replies: VecDeque<Reply>,
    asked: Vec<ReceivedRequest>,
    connections: usize,
}

pub(crate) struct Server {
    pub(crate) addr: SocketAddr,
    script: Arc<Mutex<Script>>,
    task: JoinHandle<()>,
}

impl Server {
    /// Starts a server that uses one of `replies` for each request, and closes the connection after the last.
    pub(crate) async fn start(replies: impl IntoIterator<Item = Reply>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let replies = replies.into_iter().collect();
        let script = Arc::new(Mutex::new(Script { replies, ..Script::default() }));
        let shared = Arc::clone(&script);
        let task = tokio::spawn(async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                shared.lock().unwrap().connections += 1;
                let script = Arc::clone(&shared);
                let service = service_fn(move |request| answer(Arc::clone(&script), request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
            }
        });
        Self { addr, script, task }
    }

    /// All received requests.
    pub(crate) fn asked(&self) -> Vec<ReceivedRequest> {
        self.script.lock().unwrap().asked.clone()
    }

    /// The number of accepted connections.
    pub(crate) fn connections(&self) -> usize {
        self.script.lock().unwrap().connections
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn answer(
    script: Arc<Mutex<Script>>,
    request: Request<Incoming>,
) -> io::Result<Response<Either<Full<Bytes>, Endless>>> {
    let condition = ["if-match", "if-none-match", "last-event-id", "quorate-context"]
        .iter()
        .find_map(|name| request.headers().get(*name));
    let condition = condition.map(|value| format!(" {}", value.to_str().unwrap()));
    let asked = format!("{} {}{}", request.method(), request.uri(), condition.unwrap_or_default());
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let reply = {
        let mut script = script.lock().unwrap();
        script.asked.push((asked, body));
        script.replies.pop_front().unwrap_or(Reply::Break)
    };
    let response = match reply {
        Reply::Decided(status, body) => decided(status).body(body),
        Reply::WithContext(status, body) => {
            decided(status).header("Quorate-Context", "none").body(body)
        }
        Reply::Versioned(status) => {
            Response::builder().status(status).header("Quorate-Version", VERSION).body("{}")
        }
        Reply::LastOne(status) => decided(status).header("connection", "close").body(""),
        Reply::Problem(status, body) => Response::builder().status(status).body(body),
        Reply::Proxied(status, body) => {
            Response::builder().status(status).header("Via", "1.1 proxy").body(body)
        }
        Reply::AskLater => Response::builder()
            .status(503)
            .header("Retry-After", u64::MAX)
            .body(r#"{"outcome":"rejected"}"#),
        Reply::Events(text) => return Ok(events(Either::Left(Full::from(text)))),
        Reply::OpenEvents(text) => return Ok(events(Either::Right(Endless(Some(text.into()))))),
        Reply::Break => return Err(io::ErrorKind::ConnectionAborted.into()),
        Reply::Hang => pending().await,
    };
    Ok(response.unwrap().map(|body| Either::Left(Full::from(body))))
}

fn events<B>(body: B) -> Response<B> {
    Response::builder()
        .header("Content-Type", "text/event-stream; charset=utf-8")
        .body(body)
        .unwrap()
}

/// A body that stays open after its bytes.
struct Endless(Option<Bytes>);

impl Body for Endless {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.take().map_or(Poll::Pending, |bytes| Poll::Ready(Some(Ok(Frame::data(bytes)))))
    }
}

fn decided(status: u16) -> hyper::http::response::Builder {
    Response::builder()
        .status(status)
        .header("Quorate-Version", VERSION)
        .header("Quorate-Receipt", RECEIPT)
}

/// An address that refuses connections.
pub(crate) async fn unused_addr() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap()
}
