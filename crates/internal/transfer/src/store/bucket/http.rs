//! Sends one HTTP request from blocking code, over a connection that is kept for the next one.

use std::{
    convert::Infallible,
    io::{self, ErrorKind},
    pin::{Pin, pin},
    sync::{
        Arc, LazyLock, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{
    Request, Uri,
    body::{Body, Frame, SizeHint},
    client::conn::http1::{self, SendRequest},
};
use hyper_util::{
    client::proxy::matcher::{Intercept, Matcher},
    rt::TokioIo,
};
use rustls::ClientConfig;
use tokio::{
    runtime::{self, Runtime},
    task::AbortHandle,
    time::timeout,
};

use super::{
    connector::{Stream, connect, is_secure, with_causes},
    now,
    response::Response,
};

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
    proxies: Option<Matcher>,
    idle: Mutex<Vec<Connection>>,
}

struct Connection {
    /// The URL of its first request.
    origin: Uri,
    sender: SendRequest<Frames>,
    task: AbortHandle,
    used_at: Instant,
}

/// The body of a request. It sets `has_moved` whenever the connection takes a frame.
struct Frames {
    rest: Bytes,
    has_moved: Arc<AtomicBool>,
}

impl Http {
    pub(super) const fn new(tls: Option<Arc<ClientConfig>>, proxies: Option<Matcher>) -> Self {
        Self { tls, proxies, idle: Mutex::new(Vec::new()) }
    }

    /// A client for the agents on this machine, whose credentials must not pass through a proxy.
    pub(super) fn without_proxy(&self) -> Self {
        Self::new(self.tls.clone(), None)
    }

    /// Fails if nothing is sent or received for `stall`, so a large body on a slow link has time. A retry is useless after
    /// [`ErrorKind::PermissionDenied`].
    pub(super) fn send(
        &self,
        (method, url): (&str, &str),
        headers: &[(&str, &str)],
        body: Bytes,
        stall: Duration,
    ) -> io::Result<Response> {
        let has_moved = Arc::new(AtomicBool::new(false));
        let frames = Frames { rest: body, has_moved: Arc::clone(&has_moved) };
        let invalid = || permanent("a URL or a credential has invalid characters");
        let origin: Uri = url.parse().map_err(|_| invalid())?;
        let proxy = self.proxies.as_ref().and_then(|it| it.intercept(&origin));
        let request =
            request(method, &origin, proxy.as_ref(), headers, frames).ok_or_else(invalid)?;
        let mut server = origin.authority().ok_or_else(invalid)?.to_string();
        server.extend(proxy.as_ref().map(|it| format!(" through the proxy {}", it.uri())));
        let connection = self.take_idle(&origin);
        let tls = self.tls.clone();
        let (sender, outcome) = mpsc::channel();
        RUNTIME.as_ref().map_err(|error| io::Error::other(error.to_string()))?.spawn(async move {
            let mut exchange = pin!(async {
                let connection = match connection {
                    Some(connection) => connection,
                    None => {
                        let stream = connect(&origin, proxy, tls, stall * 3 / 4).await?;
                        Connection::over(origin, stream).await?
                    }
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

    fn take_idle(&self, origin: &Uri) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|it| !it.sender.is_closed() && now() < it.used_at + MAX_IDLE);
        let index = idle.iter().rposition(|it| {
            it.origin.scheme() == origin.scheme() && it.origin.authority() == origin.authority()
        })?;
        Some(idle.remove(index))
    }
}

fn request(
    method: &str,
    uri: &Uri,
    proxy: Option<&Intercept>,
    headers: &[(&str, &str)],
    body: Frames,
) -> Option<Request<Frames>> {
    // With TLS, the proxy only provides a tunnel.
    let proxy = proxy.filter(|_| !is_secure(uri));
    let mut request = Request::builder()
        .method(method)
        .uri(if proxy.is_some() { uri.clone() } else { uri.path_and_query()?.clone().into() })
        .header("host", uri.authority()?.as_str())
        .header("user-agent", concat!("quorate/", env!("CARGO_PKG_VERSION")));
    if let Some(password) = proxy.and_then(Intercept::basic_auth) {
        request = request.header("proxy-authorization", password);
    }
    if ["PUT", "POST"].contains(&method) {
        request = request.header("content-length", body.rest.len());
    }
    let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
    request.body(body).ok()
}

impl Connection {
    async fn over(origin: Uri, stream: Box<dyn Stream>) -> io::Result<Self> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(with_causes)?;
        Ok(Self { origin, sender, task: tokio::spawn(driver).abort_handle(), used_at: now() })
    }

    async fn exchange(
        mut self,
        request: Request<Frames>,
        has_moved: &AtomicBool,
    ) -> io::Result<(Response, Self)> {
        self.sender.ready().await.map_err(with_causes)?;
        let (head, mut frames) =
            self.sender.send_request(request).await.map_err(with_causes)?.into_parts();
        let mut body = Vec::new();
        while let Some(frame) = frames.frame().await {
            has_moved.store(true, Ordering::Relaxed);
            body.extend_from_slice(&frame.map_err(with_causes)?.into_data().unwrap_or_default());
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(permanent(
                    "the response is too large; a proxy may be dropping the Range header",
                ));
            }
        }
        self.used_at = now();
        Ok((
            Response {
                status: head.status.as_u16(),
                headers: head.headers,
                body: body.into(),
                follows_timeout: false,
            },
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

/// An error that remains until the operator changes something.
pub(super) fn permanent(reason: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, reason.to_string())
}
