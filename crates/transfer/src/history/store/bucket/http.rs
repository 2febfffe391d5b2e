//! Sends one HTTP request from blocking code, over a connection that is kept for the next one.

use std::{
    borrow::Cow,
    convert::Infallible,
    error::Error,
    io::{self, ErrorKind},
    iter::successors,
    pin::{Pin, pin},
    sync::{
        Arc, LazyLock, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    task::{Context, Poll},
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{
    HeaderMap, Request, Uri,
    body::{Body, Frame, SizeHint},
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    runtime::{self, Runtime},
    task::AbortHandle,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::xml;
use crate::history::session::now;

/// Servers close idle connections. Amazon S3 does so after about 20 s.
const MAX_IDLE: Duration = Duration::from_secs(15);
const FRAME_BYTES: usize = 64 << 10;
/// Larger than any read, and than any page of a listing.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The callers block, and some of them are on a runtime of their own.
static RUNTIME: LazyLock<io::Result<Runtime>> =
    LazyLock::new(|| runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build());

pub(super) struct Http {
    /// `None` if no certificate is trusted, which only matters for `https`.
    tls: Option<Arc<ClientConfig>>,
    idle: Mutex<Vec<Connection>>,
}

#[derive(Default)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

struct Connection {
    origin: Origin,
    sender: SendRequest<Frames>,
    task: AbortHandle,
    used_at: Instant,
}

#[derive(Clone, PartialEq, Eq)]
struct Origin {
    is_secure: bool,
    host: String,
    port: u16,
}

/// The body of a request. It sets `has_moved` whenever the connection takes a frame.
struct Frames {
    rest: Bytes,
    has_moved: Arc<AtomicBool>,
}

impl Http {
    pub(super) const fn new(tls: Option<Arc<ClientConfig>>) -> Self {
        Self { tls, idle: Mutex::new(Vec::new()) }
    }

    /// Fails if nothing is sent or received for `stall`, so a large body on a slow link has time. No error has the URL, whose
    /// query has credentials. A retry is useless after [`ErrorKind::PermissionDenied`].
    pub(super) fn send(
        &self,
        (method, url): (&str, &str),
        headers: &[(&str, &str)],
        body: Bytes,
        stall: Duration,
    ) -> io::Result<Response> {
        let has_moved = Arc::new(AtomicBool::new(false));
        let frames = Frames { rest: body, has_moved: Arc::clone(&has_moved) };
        let (origin, request) = request(method, url, headers, frames)
            .ok_or_else(|| permanent("a URL or a credential has invalid characters"))?;
        let server = format!("{}:{}", origin.host, origin.port);
        let (connection, tls) = (self.take_idle(&origin), self.tls.clone());
        let (sender, outcome) = mpsc::channel();
        RUNTIME.as_ref().map_err(|error| io::Error::other(error.to_string()))?.spawn(async move {
            let mut exchange = pin!(async {
                let connection = match connection {
                    Some(connection) => connection,
                    None => Connection::open(origin, tls).await?,
                };
                connection.exchange(request, &has_moved).await
            });
            drop(sender.send(loop {
                match timeout(stall, &mut exchange).await {
                    Ok(outcome) => break outcome,
                    Err(_) if has_moved.swap(false, Ordering::Relaxed) => {}
                    Err(_) => break Err(io::Error::other(format!("no response for {stall:?}"))),
                }
            }));
        });
        let (response, connection) =
            outcome.recv().map_err(io::Error::other)?.map_err(|error| {
                let is_final =
                    error.get_ref().is_some() && error.kind() == ErrorKind::PermissionDenied;
                let kind = if is_final { ErrorKind::PermissionDenied } else { ErrorKind::TimedOut };
                io::Error::new(kind, format!("{server}: {error}"))
            })?;
        // A retry on a new connection may reach a healthy server.
        if !matches!(response.status, 408 | 429 | 500..) {
            self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
        }
        Ok(response)
    }

    fn take_idle(&self, origin: &Origin) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|it| !it.sender.is_closed() && now() < it.used_at + MAX_IDLE);
        let index = idle.iter().rposition(|it| it.origin == *origin)?;
        Some(idle.remove(index))
    }
}

fn request(
    method: &str,
    url: &str,
    headers: &[(&str, &str)],
    body: Frames,
) -> Option<(Origin, Request<Frames>)> {
    let uri: Uri = url.parse().ok()?;
    let is_secure = uri.scheme_str()? == "https";
    let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let host = uri.host()?.trim_matches(['[', ']']).to_owned();
    let mut request = Request::builder()
        .method(method)
        .uri(uri.path_and_query()?.as_str())
        .header("host", uri.authority()?.as_str())
        .header("user-agent", concat!("quorate/", env!("CARGO_PKG_VERSION")));
    if ["PUT", "POST"].contains(&method) {
        request = request.header("content-length", body.rest.len());
    }
    let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
    Some((Origin { is_secure, host, port }, request.body(body).ok()?))
}

impl Connection {
    async fn open(origin: Origin, tls: Option<Arc<ClientConfig>>) -> io::Result<Self> {
        let socket = TcpStream::connect((&*origin.host, origin.port)).await?;
        socket.set_nodelay(true)?;
        if !origin.is_secure {
            return Self::over(origin, socket).await;
        }
        let tls = tls.ok_or_else(|| {
            permanent("found no certificates to trust; set AWS_CA_BUNDLE to a PEM file")
        })?;
        let name = ServerName::try_from(origin.host.clone()).map_err(permanent)?;
        let stream = TlsConnector::from(tls).connect(name, socket).await.map_err(|error| {
            match error.get_ref().and_then(|it| it.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => {
                    permanent(format!("{error}; for a private CA, set AWS_CA_BUNDLE"))
                }
                _ => io::Error::other(format!("the TLS handshake has failed: {error}")),
            }
        })?;
        Self::over(origin, stream).await
    }

    async fn over(
        origin: Origin,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> io::Result<Self> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
        Ok(Self { origin, sender, task: tokio::spawn(driver).abort_handle(), used_at: now() })
    }

    async fn exchange(
        mut self,
        request: Request<Frames>,
        has_moved: &AtomicBool,
    ) -> io::Result<(Response, Self)> {
        self.sender.ready().await.map_err(failed)?;
        let (head, mut frames) =
            self.sender.send_request(request).await.map_err(failed)?.into_parts();
        let mut body = Vec::new();
        while let Some(frame) = frames.frame().await {
            has_moved.store(true, Ordering::Relaxed);
            body.extend_from_slice(&frame.map_err(failed)?.into_data().unwrap_or_default());
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(permanent("the response is too large"));
            }
        }
        self.used_at = now();
        Ok((
            Response { status: head.status.as_u16(), headers: head.headers, body: body.into() },
            self,
        ))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let length = self.rest.len().min(FRAME_BYTES);
        // A small body only fills a buffer, which is no sign of life.
        self.has_moved.fetch_or(length == FRAME_BYTES, Ordering::Relaxed);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

impl Response {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(super) fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }

    /// The time on the server's clock.
    pub(super) fn date(&self) -> Option<SystemTime> {
        httpdate::parse_http_date(self.header("date")?).ok()
    }

    /// How long before this response an RFC 3339 time was. It does not depend on the clock of this machine.
    pub(super) fn age_of(&self, time: &str) -> Option<Duration> {
        Some(self.date()?.duration_since(parse_time(time)?).unwrap_or_default())
    }

    /// The code of an error of S3 or STS, or an empty string.
    pub(super) fn code(&self) -> String {
        xml::text(&self.text(), "Code").unwrap_or_default()
    }

    /// The status, with the code and the message of an error. The rest of its body can repeat the credentials.
    pub(super) fn describe(&self) -> String {
        let message = xml::text(&self.text(), "Message").map(|it| format!(": {it}"));
        let text = format!("status {} {}{}", self.status, self.code(), message.unwrap_or_default());
        text.trim_end().chars().filter(|it| !it.is_control()).take(400).collect()
    }

    /// Fails unless the status is 2xx. Only a missing object or upload is [`ErrorKind::NotFound`].
    pub(super) fn success(self) -> io::Result<Self> {
        match self.status {
            200..300 => Ok(self),
            404 if ["NoSuchKey", "NoSuchUpload"].contains(&&*self.code()) => {
                Err(io::Error::new(ErrorKind::NotFound, self.describe()))
            }
            _ => Err(permanent(self.describe())),
        }
    }
}

/// Parses an RFC 3339 time.
pub(super) fn parse_time(text: &str) -> Option<SystemTime> {
    let second = text.parse::<jiff::Timestamp>().ok()?.as_second();
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(second.try_into().ok()?))
}

/// An error that remains until the operator changes something.
pub(super) fn permanent(reason: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, reason.to_string())
}

fn failed(error: hyper::Error) -> io::Error {
    let causes = successors(Some(&error as &dyn Error), |it| (*it).source());
    io::Error::other(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}
