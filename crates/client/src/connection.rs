use std::{
    fmt,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Method, Request,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use tokio::time::{Sleep, sleep, timeout};

use crate::{
    AddressError, ClientError, ClientOptions, Counter, Expires, Found, GetOptions, PutOptions,
    Quorums, Token, Written,
    answer::{CallFailure, CallKind},
    client::{check, check_value, found, instant_after},
    node::{Endpoint, MAX_ANSWER_BYTES},
    pool::{ConnectionError, HttpAnswer, SendState},
    socket::Socket,
    target, update,
};

/// The number of timer ticks per timeout period.
const TICKS: u32 = 4;
/// The minimum time limit for a name lookup, however short the timeout of a call is.
const MIN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// A single connection to one node, for one call at a time.
///
/// Unlike a [`Client`](crate::Client), it does not retry or fail over to other nodes. The first
/// call opens the connection, and the next call after a failure reopens it. The calling task drives
/// the connection itself, which minimizes the CPU time per call.
///
/// A call times out after 1 to 1.25 times [`ClientOptions::timeout`]. A timeout in the options of
/// an individual call is only passed on to the node, and is not enforced locally. Opening the
/// connection takes additional time: its name lookup may take as long as that timeout, and at least
/// one second.
///
/// ```no_run
/// use quorate_client::{ClientOptions, Connection, PutOptions};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut connection = Connection::new("127.0.0.1:9001", &ClientOptions::default())?;
/// for i in 0..1000 {
///     connection.put(format!("key-{i}").as_bytes(), "meow", &PutOptions::default()).await?;
/// }
/// # Ok(())
/// # }
/// ```
pub struct Connection {
    node: Endpoint,
    token: Option<Token>,
    timeout: Duration,
    open_connection: Option<Box<OpenConnection>>,
    /// A shared timer that ticks [`TICKS`] times per timeout period. Calls detect a timeout by
    /// counting its ticks, which is cheaper than creating a timer for each call.
    timer: Pin<Box<Sleep>>,
}

/// An open connection.
struct OpenConnection {
    sender: SendRequest<Full<Bytes>>,
    /// The future that drives the socket. It is dropped once it completes, so that `sender` sees
    /// that the connection is closed.
    driver: Option<http1::Connection<TokioIo<Socket>, Full<Bytes>>>,
}

/// A call received no response within its timeout.
struct CallTimedOut;

impl Connection {
    /// Creates a connection to the node at `addr`, given as `host:port`. The connection is not
    /// opened until the first call.
    ///
    /// # Errors
    /// [`AddressError`] if the address is malformed.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn new(addr: &str, options: &ClientOptions) -> Result<Self, AddressError> {
        let node = Endpoint::new(addr, options)?;
        let timer = Box::pin(sleep(options.timeout / TICKS));
        let token = options.token.clone();
        Ok(Self { node, token, timeout: options.timeout, open_connection: None, timer })
    }

    /// The address of the node.
    #[must_use]
    pub fn addr(&self) -> &str {
        self.node.authority()
    }

    /// Whether the connection is open. The node may have closed it without this side having noticed
    /// yet.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.open_connection
            .as_ref()
            .is_some_and(|open_connection| !open_connection.sender.is_closed())
    }

    /// Opens the connection if it is not open.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if the node cannot be reached.
    pub async fn open(&mut self) -> Result<(), ClientError> {
        let opened = self.reopen().await;
        opened
            .map_err(|broken| CallFailure::broken(broken, CallKind::Read, SendState::NotSent).error)
    }

    /// Writes a value.
    ///
    /// # Errors
    /// [`ClientError`] if the write fails. After [`Indeterminate`](ClientError::Indeterminate), it
    /// may still have taken effect.
    pub async fn put(
        &mut self,
        key: &[u8],
        value: impl Into<Bytes>,
        options: &PutOptions,
    ) -> Result<Written, ClientError> {
        let value = value.into();
        check_value(&value)?;
        self.write(Method::PUT, key, value, options).await
    }

    /// Deletes a key, whether or not it exists.
    ///
    /// # Errors
    /// [`ClientError`] if the delete fails. After [`Indeterminate`](ClientError::Indeterminate), it
    /// may still have taken effect.
    pub async fn delete(
        &mut self,
        key: &[u8],
        options: &PutOptions,
    ) -> Result<Written, ClientError> {
        self.write(Method::DELETE, key, Bytes::new(), options).await
    }

    /// Adds `by` to a counter, like [`Client::add`](crate::Client::add).
    ///
    /// # Errors
    /// [`ClientError`] if the add fails. After [`Indeterminate`](ClientError::Indeterminate), it may
    /// still have taken effect.
    pub async fn add(
        &mut self,
        key: &[u8],
        by: i64,
        expires: Expires,
        options: &PutOptions,
    ) -> Result<Counter, ClientError> {
        check(key)?;
        let target = update::add_target(key, by, expires, options, Quorums::default());
        Counter::read(&self.call(Method::POST, &target, Bytes::new(), CallKind::Write).await?)
    }

    /// Reads the value of a key. Returns `None` if a quorum reports that the key has no value.
    ///
    /// # Errors
    /// [`ClientError`], but never [`Indeterminate`](ClientError::Indeterminate) or
    /// [`Rejected`](ClientError::Rejected).
    pub async fn get(
        &mut self,
        key: &[u8],
        options: &GetOptions,
    ) -> Result<Option<Found>, ClientError> {
        check(key)?;
        let target = target::of_read(key, options, Quorums::default());
        found(&self.call(Method::GET, &target, Bytes::new(), CallKind::Read).await?)
    }

    async fn write(
        &mut self,
        method: Method,
        key: &[u8],
        body: Bytes,
        options: &PutOptions,
    ) -> Result<Written, ClientError> {
        check(key)?;
        let target = target::of_write(key, options, Quorums::default(), None);
        self.call(method, &target, body, CallKind::Write).await?.written()
    }

    async fn call(
        &mut self,
        method: Method,
        target: &str,
        body: Bytes,
        kind: CallKind,
    ) -> Result<HttpAnswer, ClientError> {
        let mut progress = SendState::NotSent;
        match self.exchange(method, target, body, &mut progress).await {
            Ok(Ok(answer)) => answer.into_success(kind, self.timeout),
            Ok(Err(broken)) => Err(CallFailure::broken(broken, kind, progress)),
            Err(CallTimedOut) => Err(CallFailure::timed_out(self.timeout, kind, progress)),
        }
        .map_err(|failure| failure.error)
    }

    async fn exchange(
        &mut self,
        method: Method,
        target: &str,
        body: Bytes,
        progress: &mut SendState,
    ) -> Result<Result<HttpAnswer, ConnectionError>, CallTimedOut> {
        let mut request = match self.node.request(method, target, body, self.token.as_ref()) {
            Ok(request) => request,
            Err(broken) => return Ok(Err(broken)),
        };
        loop {
            let fresh = !self.is_open();
            if let Err(broken) = self.reopen().await {
                return Ok(Err(broken));
            }
            // Take the connection and put it back only on success, so that a canceled call closes
            // it.
            let mut open_connection = self.open_connection.take().expect("`reopen` succeeded");
            let outcome = open_connection.exchange(
                request,
                &self.node,
                progress,
                &mut self.timer,
                self.timeout,
            );
            match outcome.await? {
                Ok(answer) => {
                    self.open_connection = Some(open_connection);
                    return Ok(Ok(answer));
                }
                // The request was not sent. The node may have closed an idle connection, so use a new one.
                Err((_, Some(unsent))) if !fresh => request = unsent,
                Err((broken, _)) => return Ok(Err(broken)),
            }
        }
    }

    async fn reopen(&mut self) -> Result<(), ConnectionError> {
        if !self.is_open() {
            let lookup = self.node.resolver().resolve();
            let addrs = timeout(self.timeout.max(MIN_LOOKUP_TIMEOUT), lookup).await;
            addrs
                .unwrap_or_else(|_| Err(io::Error::other("the name lookup timed out")))
                .map_err(|error| self.node.broken("is unreachable", &error))?;
            let (sender, driver) = self.node.connect().await?;
            self.open_connection = Some(Box::new(OpenConnection { sender, driver: Some(driver) }));
        }
        Ok(())
    }
}

type Unsent = Option<Request<Full<Bytes>>>;

impl OpenConnection {
    async fn exchange(
        &mut self,
        request: Request<Full<Bytes>>,
        node: &Endpoint,
        progress: &mut SendState,
        timer: &mut Pin<Box<Sleep>>,
        timeout: Duration,
    ) -> Result<Result<HttpAnswer, (ConnectionError, Unsent)>, CallTimedOut> {
        let Self { sender, driver } = self;
        let mut exchange = pin!(async {
            if let Err(error) = sender.ready().await {
                return Err((node.broken("closed the connection", &error), Some(request)));
            }
            *progress = SendState::Sent;
            let response = match sender.try_send_request(request).await {
                Ok(response) => response,
                Err(mut error) => {
                    let unsent = error.take_message();
                    if unsent.is_some() {
                        *progress = SendState::NotSent;
                    }
                    return Err((node.broken("broke off the connection", error.error()), unsent));
                }
            };
            let (head, body) = response.into_parts();
            match Limited::new(body, MAX_ANSWER_BYTES).collect().await {
                Ok(body) => Ok(HttpAnswer {
                    status: head.status,
                    headers: head.headers,
                    body: body.to_bytes(),
                }),
                Err(error) => Err((
                    node.broken("broke off the connection during its response", &*error),
                    None,
                )),
            }
        });
        let mut ticks = 0;
        poll_fn(|cx: &mut Context<'_>| {
            if let Poll::Ready(outcome) = exchange.as_mut().poll(cx) {
                return Poll::Ready(Ok(outcome));
            }
            if let Some(connection) = driver {
                if Pin::new(connection).poll(cx).is_ready() {
                    // Any connection error is reported through `exchange`.
                    *driver = None;
                }
                if let Poll::Ready(outcome) = exchange.as_mut().poll(cx) {
                    return Poll::Ready(Ok(outcome));
                }
            }
            while timer.as_mut().poll(cx).is_ready() {
                ticks += 1;
                // Allow one extra tick: the timer keeps running between calls, so the first tick
                // may come immediately.
                if ticks > TICKS {
                    return Poll::Ready(Err(CallTimedOut));
                }
                timer.as_mut().reset(instant_after(timeout / TICKS));
            }
            Poll::Pending
        })
        .await
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("addr", &self.addr())
            .field("open", &self.is_open())
            .finish_non_exhaustive()
    }
}
