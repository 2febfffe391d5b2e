use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Method, StatusCode,
    client::conn::http1::SendRequest,
    header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue},
};
use tokio::time::Instant;

use crate::{
    Token,
    node::{Endpoint, MAX_ANSWER_BYTES},
};

/// Connections that were idle for longer are not reused. The node may be closing them, and a write
/// would be indeterminate.
const MAX_IDLE: Duration = Duration::from_secs(5);

/// One node and the idle connections to it.
pub(crate) struct Pool {
    node: Endpoint,
    idle: Mutex<Vec<Idle>>,
    max_idle: usize,
}

struct Idle {
    sender: SendRequest<Full<Bytes>>,
    since: Instant,
}

/// A request to a node.
#[derive(Clone, Debug)]
pub(crate) struct HttpCall {
    pub(crate) method: Method,
    /// Path and query.
    pub(crate) target: String,
    pub(crate) body: Bytes,
    pub(crate) token: Option<Token>,
    /// What has to hold for a write to take effect.
    pub(crate) condition: Option<(HeaderName, HeaderValue)>,
    /// What the body is.
    pub(crate) media_type: Option<HeaderValue>,
    /// The token of its key on the ring, if it has one.
    pub(crate) place: Option<u64>,
    /// For a long poll: the end of the wait. Each attempt asks for the time that remains.
    pub(crate) poll_until: Option<Instant>,
}

impl HttpCall {
    pub(crate) const fn new(method: Method, target: String, body: Bytes) -> Self {
        Self {
            method,
            target,
            body,
            token: None,
            condition: None,
            media_type: None,
            place: None,
            poll_until: None,
        }
    }

    /// The same for this key, so that an owner of it can be asked.
    pub(crate) fn of_key(self, key: &[u8]) -> Self {
        Self { place: Some(quorate_ring::token(key)), ..self }
    }
}

/// The answer of a node.
#[derive(Debug)]
pub(crate) struct HttpAnswer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The reason why a request got no answer.
#[derive(Debug)]
pub(crate) struct ConnectionError(pub(crate) String);

/// Whether a request was sent. A write that was sent may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendState {
    NotSent,
    Sent,
}

impl Pool {
    pub(crate) fn new(node: Endpoint, max_idle: usize) -> Self {
        Self { node, idle: Mutex::default(), max_idle }
    }

    pub(crate) fn authority(&self) -> &str {
        self.node.authority()
    }

    /// Sends a request and waits for the answer. `progress` is correct even if this future is dropped.
    pub(crate) async fn call(
        &self,
        call: &HttpCall,
        progress: &mut SendState,
    ) -> Result<HttpAnswer, ConnectionError> {
        let Self { node, .. } = self;
        let mut request = node.request(
            call.method.clone(),
            &call.target,
            call.body.clone(),
            call.token.as_ref(),
        )?;
        request.headers_mut().extend(call.condition.clone());
        request.headers_mut().extend(call.media_type.clone().map(|value| (CONTENT_TYPE, value)));
        loop {
            let (mut sender, fresh) = match self.reuse().await {
                Some(sender) => (sender, false),
                None => (self.connect().await?, true),
            };
            *progress = SendState::Sent;
            let response = match sender.try_send_request(request).await {
                Ok(response) => response,
                Err(mut error) => match error.take_message() {
                    // The request was not sent. The node may have closed an idle connection, so use a new one.
                    Some(unsent) => {
                        *progress = SendState::NotSent;
                        if fresh {
                            return Err(node.broken("closed the connection", error.error()));
                        }
                        request = unsent;
                        continue;
                    }
                    None => return Err(node.broken("broke off", error.error())),
                },
            };
            let (head, body) = response.into_parts();
            let body = Limited::new(body, MAX_ANSWER_BYTES)
                .collect()
                .await
                .map_err(|error| node.broken("broke off within its answer", &*error))?;
            self.keep(sender);
            return Ok(HttpAnswer {
                status: head.status,
                headers: head.headers,
                body: body.to_bytes(),
            });
        }
    }

    async fn reuse(&self) -> Option<SendRequest<Full<Bytes>>> {
        loop {
            let Idle { mut sender, since } = self.idle().pop()?;
            if since.elapsed() <= MAX_IDLE && sender.ready().await.is_ok() {
                return Some(sender);
            }
        }
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, ConnectionError> {
        let (sender, connection) = self.node.connect().await?;
        // The task ends when the sender is dropped. The sender reports errors.
        tokio::spawn(connection);
        Ok(sender)
    }

    fn keep(&self, sender: SendRequest<Full<Bytes>>) {
        let mut idle = self.idle();
        if idle.len() < self.max_idle && !sender.is_closed() {
            idle.push(Idle { sender, since: Instant::now() });
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
