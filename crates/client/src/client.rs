use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    Method, StatusCode,
    header::{HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH},
};
use quorate_backoff::Backoff;
use quorate_record::{Key, MAX_KEY_BYTES, MAX_VALUE_BYTES, NodeId, Version};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout_at},
};

use crate::{
    AddressError, ClientError, ClientOptions, Content, FoundContent, GetOptions, HeldKeys,
    PutOptions, Quorums,
    answer::{CallFailure, CallKind},
    bounds, held,
    idempotency::Idempotency,
    lock::LockQueues,
    members::Members,
    node::Endpoint,
    pool::{HttpAnswer, HttpCall, Pool, SendState},
    target, transaction, update, wait,
};

/// The timeout for finishing an upgrade. It must exceed the five seconds that the nodes have to
/// confirm the new protocol level.
pub(crate) const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a backup. The node responds only after it has copied its whole store.
const BACKUP_TIMEOUT: Duration = Duration::from_hours(24);
/// The initial retry delay, before jitter.
pub(crate) const MIN_BACKOFF: Duration = Duration::from_millis(10);
pub(crate) const BACKOFF: Backoff = Backoff::new(MIN_BACKOFF, Duration::from_millis(500));

/// A client for one Quorate cluster.
///
/// # Choosing a node
/// Calls go to the first node in the list, and move on to the next node after a failure. After a
/// delay of one second, the client also discovers the other nodes of the cluster. It then sends
/// each request directly to an owner of the key, which saves a network hop, and it keeps working
/// even if all of the initial nodes are lost. It discovers no nodes through a proxy that adds a
/// `Via` header to its responses. In a cluster with replica groups, it keeps to one member of each.
///
/// # Timeouts
/// While other nodes are left to try, a read attempt may use at most half of the remaining time,
/// which leaves time for a retry. A write that has been sent may use all of the remaining time. If
/// the write times out, it is not retried, but the next call goes to another node.
///
/// With [`with_safe_retries`](Self::with_safe_retries) or an [idempotency key](Self::with_idempotency_key),
/// writes are retried even after an unknown outcome.
/// The documentation of each method describes its behavior without them.
///
/// If a node has not accepted a connection after 250 ms, including its name lookup, the client also
/// connects to other nodes, starting with another host. It sends the request only to the first one
/// that accepts. This uses up no retry, but is off if `retries` is 0.
///
/// # Concurrency and cancellation
/// Calls may run concurrently. Each uses its own connection, which later calls reuse. Dropping a
/// call's future cancels the call, but a write may still take effect.
pub struct Client {
    members: Arc<Members>,
    options: ClientOptions,
    quorums: Quorums,
    pub(crate) lock_queues: LockQueues,
    pub(crate) idempotency: Idempotency,
}

/// The result of a successful write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The version of the written record.
    pub version: Version,
    /// A summary of the quorum that acknowledged the write, for example
    /// `w=2/3 acks=n1,n3 hinted=n2@n1 quorum=strict`.
    pub receipt: String,
}

/// The outcome of a conditional write.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conditional {
    /// The condition was met, and the write has taken effect.
    Written(Written),
    /// The condition was not met, and the write has not taken effect.
    Refused {
        /// The version of the key's current value, or `None` if the key has no value.
        current: Option<Version>,
    },
}

/// The result of a read that found a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// The version of the value.
    pub version: Version,
    /// A summary of the quorum that served the read, for example `r=2/3 from=n1,n3 quorum=strict`.
    pub receipt: String,
}

impl Client {
    /// Creates a client for the cluster that the nodes at `addrs` belong to. No connection is
    /// opened until the first call.
    ///
    /// Each address has the form `host:port`, optionally prefixed with `http://` (or `https://` if
    /// TLS is configured).
    ///
    /// # Errors
    /// [`AddressError`] if `addrs` is empty or an address is malformed.
    pub fn new(
        addrs: impl IntoIterator<Item = impl ToString>,
        options: ClientOptions,
    ) -> Result<Self, AddressError> {
        Ok(Self::of_members(Members::new(addrs, &options, true)?, options))
    }

    /// Creates a client that uses only the given addresses and does not discover other nodes. Use
    /// this when the cluster is behind a load balancer.
    ///
    /// # Errors
    /// [`AddressError`] if `addrs` is empty or an address is malformed.
    pub fn fixed(
        addrs: impl IntoIterator<Item = impl ToString>,
        options: ClientOptions,
    ) -> Result<Self, AddressError> {
        Ok(Self::of_members(Members::new(addrs, &options, false)?, options))
    }

    /// Creates a client for a node in this process. `open_pipe` opens a connection to it.
    #[doc(hidden)]
    pub fn in_process(
        open_pipe: impl Fn() -> std::io::Result<tokio::io::DuplexStream> + Send + Sync + 'static,
        options: ClientOptions,
    ) -> Self {
        let node = Endpoint::in_process(Box::new(open_pipe));
        Self::of_members(Members::only(node, &options), options)
    }

    fn of_members(members: Members, options: ClientOptions) -> Self {
        let members = Arc::new(members);
        let lock_queues = LockQueues::default();
        Self {
            members,
            options,
            quorums: Quorums::default(),
            lock_queues,
            idempotency: Idempotency::default(),
        }
    }

    /// Sets the default consistency level and quorums for all of this client's requests. Any option
    /// that is set on an individual call overrides the corresponding default.
    ///
    /// Nodes reject a conditional write unless these settings allow atomic consistency with
    /// majority quorums.
    ///
    /// ```
    /// use quorate_client::{Client, ClientOptions, Consistency, Quorums};
    ///
    /// let mut quorums = Quorums::default();
    /// quorums.consistency = Some(Consistency::Atomic);
    /// let client = Client::new(["127.0.0.1:9001"], ClientOptions::default())?.with_quorums(quorums);
    /// # Ok::<(), quorate_client::AddressError>(())
    /// ```
    #[must_use]
    pub fn with_quorums(self, quorums: Quorums) -> Self {
        if quorums.local {
            self.members.prefer_first_zone();
        }
        Self { quorums, ..self }
    }

    /// Prefers the nodes in `zone`, once the client has discovered them. Requests go to another zone only if they keep failing.
    /// List a node of this zone first, because it serves the calls until then. A [`fixed`](Self::fixed) client is not affected.
    #[must_use]
    pub fn with_zone(self, zone: impl Into<String>) -> Self {
        self.members.prefer_zone(zone.into());
        self
    }

    /// Returns the default consistency level and quorums that were set with
    /// [`with_quorums`](Self::with_quorums).
    #[must_use]
    pub const fn quorums(&self) -> Quorums {
        self.quorums
    }

    /// The addresses of the nodes that the client currently knows: the initial ones, plus those
    /// that it has discovered and successfully contacted.
    #[must_use]
    pub fn nodes(&self) -> Vec<String> {
        self.members.known().addrs()
    }

    /// Discovers the other nodes now, starting at `addr`, which is one of [`nodes`](Self::nodes).
    ///
    /// Discovery otherwise runs in the background after a completed call, which is too late if the
    /// first call is a long wait. This does nothing if discovery is disabled, and finds no nodes
    /// through a proxy that adds a `Via` header.
    pub async fn discover(&self, addr: &str) {
        self.members.learn_from(addr).await;
    }

    /// Writes a value.
    ///
    /// A failed write is retried only if it is certain that it did not take effect, unless
    /// [`ClientOptions::retry_indeterminate`] is set.
    ///
    /// # Errors
    /// [`ClientError`] if the write fails. After [`Indeterminate`](ClientError::Indeterminate), it
    /// may still have taken effect.
    pub async fn put(
        &self,
        key: &[u8],
        value: impl Into<Content>,
        options: &PutOptions,
    ) -> Result<Written, ClientError> {
        self.write(Method::PUT, key, value.into(), options).await
    }

    /// Deletes a key, whether or not it exists.
    ///
    /// # Errors
    /// [`ClientError`] if the delete fails. After [`Indeterminate`](ClientError::Indeterminate), it
    /// may still have taken effect.
    pub async fn delete(&self, key: &[u8], options: &PutOptions) -> Result<Written, ClientError> {
        self.write(Method::DELETE, key, Content::new(Bytes::new()), options).await
    }

    /// Writes a value only if the key has no value.
    ///
    /// Conditional writes always use atomic consistency with majority quorums, so set only the
    /// timeout in `options`. Other writes to the same key should use
    /// [`Consistency::Atomic`](crate::Consistency::Atomic) too.
    ///
    /// # Errors
    /// [`ClientError`] if the request fails. A failed condition is not an error: it returns
    /// [`Conditional::Refused`].
    ///
    /// The client never retries after [`Indeterminate`](ClientError::Indeterminate), because the
    /// condition could then fail on the value from the first attempt. To find out whether the write
    /// took effect, read the key with atomic consistency.
    pub async fn create(
        &self,
        key: &[u8],
        value: impl Into<Content>,
        options: &PutOptions,
    ) -> Result<Conditional, ClientError> {
        let absent = (IF_NONE_MATCH, HeaderValue::from_static("*"));
        self.write_if(Method::PUT, key, value.into(), options, absent).await
    }

    /// Writes a value only if the key's current value has the version `expected`
    /// (compare-and-swap). See [`create`](Self::create) for the options and retry behavior of
    /// conditional writes.
    ///
    /// # Errors
    /// [`ClientError`] if the request fails. A failed condition is not an error: it returns
    /// [`Conditional::Refused`].
    pub async fn replace(
        &self,
        key: &[u8],
        expected: &Version,
        value: impl Into<Content>,
        options: &PutOptions,
    ) -> Result<Conditional, ClientError> {
        self.write_if(Method::PUT, key, value.into(), options, has_version(expected)).await
    }

    /// Deletes a key only if its current value has the version `expected`. See
    /// [`create`](Self::create) for the options and retry behavior of conditional writes.
    ///
    /// # Errors
    /// [`ClientError`] if the request fails. A failed condition is not an error: it returns
    /// [`Conditional::Refused`].
    pub async fn delete_if(
        &self,
        key: &[u8],
        expected: &Version,
        options: &PutOptions,
    ) -> Result<Conditional, ClientError> {
        let expected = has_version(expected);
        self.write_if(Method::DELETE, key, Content::new(Bytes::new()), options, expected).await
    }

    /// Reads the value of a key. Returns `None` if a quorum reports that the key has no value.
    ///
    /// # Errors
    /// [`ClientError`], but never [`Indeterminate`](ClientError::Indeterminate) or
    /// [`Rejected`](ClientError::Rejected).
    pub async fn get(
        &self,
        key: &[u8],
        options: &GetOptions,
    ) -> Result<Option<Found>, ClientError> {
        check(key)?;
        let target = target::of_read(key, options, self.quorums);
        let call = self.client_call(Method::GET, target, Bytes::new()).of_key(key);
        found(&self.call(&call, CallKind::Read, options.timeout).await?)
    }

    /// Reads the value of a key along with its media type and expiry time. Returns `None` if the
    /// key has no value.
    ///
    /// # Errors
    /// [`ClientError`], as for [`get`](Self::get).
    pub async fn get_content(
        &self,
        key: &[u8],
        options: &GetOptions,
    ) -> Result<Option<FoundContent>, ClientError> {
        check(key)?;
        let target = target::of_read(key, options, self.quorums);
        let call = self.client_call(Method::GET, target, Bytes::new()).of_key(key);
        let answer = self.call(&call, CallKind::Read, options.timeout).await?;
        let found = found(&answer)?;
        Ok(found.map(|found| FoundContent::read(found, &answer)))
    }

    /// Returns the status of the node at `addr` and of its peers, as JSON.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn status(&self, addr: &str) -> Result<serde_json::Value, ClientError> {
        json(&self.page(addr, Method::GET, "/admin/status", self.options.timeout).await?)
    }

    /// Tells the node at `addr` to write a backup to the directory `name` under its data directory,
    /// and waits up to a day for it to finish. Returns JSON with the backup's path, the number of
    /// files and the number of bytes copied.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn backup(&self, addr: &str, name: &str) -> Result<serde_json::Value, ClientError> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let escape = |byte: u8| match byte {
            byte if is_plain(byte) => char::from(byte).to_string(),
            byte => format!("%{byte:02X}"),
        };
        let dir: String = name.bytes().map(escape).collect();
        let path = format!("/admin/backup?dir={dir}");
        json(&self.page(addr, Method::POST, &path, BACKUP_TIMEOUT).await?)
    }

    /// Tells the recovering node at `addr` that `node` is permanently lost, so that recovery stops
    /// waiting for `node`.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn declare_gone(&self, addr: &str, node: NodeId) -> Result<(), ClientError> {
        let path = format!("/admin/gone?node={node}");
        self.page(addr, Method::POST, &path, self.options.timeout).await.map(drop)
    }

    /// Tells the node at `addr` to compare its records with all other replicas now, without waiting
    /// for the next scheduled anti-entropy run.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn compare_replicas(&self, addr: &str) -> Result<(), ClientError> {
        self.page(addr, Method::POST, "/admin/convergence", self.options.timeout).await.map(drop)
    }

    /// Finishes a rolling upgrade of the cluster, through the node at `addr`. Afterward, nodes can
    /// no longer be downgraded to an older version.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried. The request is rejected while any node is down or
    /// still runs an older version.
    pub async fn finish_upgrade(&self, addr: &str) -> Result<(), ClientError> {
        crate::internal::finish_upgrade(self, addr).await.map_err(|(error, _)| error)
    }

    /// Requests a membership change through the node at `addr`, and returns a JSON description of
    /// the data that moves. `query` is the percent-encoded query string for `POST /admin/layout`.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn change_layout(
        &self,
        addr: &str,
        query: &str,
    ) -> Result<serde_json::Value, ClientError> {
        let path = format!("/admin/layout?{query}");
        json(&self.page(addr, Method::POST, &path, self.options.timeout).await?)
    }

    /// Proposes, through the node at `addr`, to suspend a member that is down. A write that only that member holds is lost.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn suspend(&self, addr: &str, node: NodeId) -> Result<(), ClientError> {
        let path = format!("/admin/suspend?node={node}");
        self.page(addr, Method::POST, &path, self.options.timeout).await.map(drop)
    }

    /// Aborts the membership change with the given `epoch`, through the node at `addr`.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn abort_layout_change(&self, addr: &str, epoch: u64) -> Result<(), ClientError> {
        let path = format!("/admin/layout?epoch={epoch}");
        self.page(addr, Method::DELETE, &path, self.options.timeout).await.map(drop)
    }

    /// Returns the version of a key's value without downloading the value, or `None` if a quorum
    /// reports that the key has no value.
    ///
    /// # Errors
    /// [`ClientError`], as for [`get`](Self::get).
    pub async fn version(
        &self,
        key: &[u8],
        options: &GetOptions,
    ) -> Result<Option<Version>, ClientError> {
        check(key)?;
        let target = target::of_read(key, options, self.quorums);
        let call = self.client_call(Method::HEAD, target, Bytes::new()).of_key(key);
        let answer = self.call(&call, CallKind::Read, options.timeout).await?;
        (answer.status != StatusCode::NOT_FOUND).then(|| answer.version()).transpose()
    }

    /// Returns one page of the keys stored locally on the node at `addr`, including deleted keys.
    /// Pages are ordered by key hash. The page starts after the key `after`, or at the beginning if
    /// that is `None`.
    ///
    /// If the cluster has a secret, this call requires it as the
    /// [`operator_token`](ClientOptions::operator_token).
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn held_keys(
        &self,
        addr: &str,
        after: Option<&Key>,
    ) -> Result<HeldKeys, ClientError> {
        let path = "/internal/keys";
        let body = held::question(after);
        let answer = self.ask(addr, Method::POST, path, body, self.options.timeout);
        held::keys(&answer.await.map_err(|failure| failure.error)?.body)
    }

    /// Fetches `path` from the node at `addr` and returns the response body as text. Use this for
    /// endpoints such as `/health`, `/metrics` and `/debug/hints`.
    ///
    /// # Errors
    /// [`ClientError`]; the call is not retried.
    pub async fn get_text(&self, addr: &str, path: &str) -> Result<String, ClientError> {
        let answer = self.page(addr, Method::GET, path, self.options.timeout).await?;
        Ok(String::from_utf8_lossy(&answer.body).into_owned())
    }

    async fn write(
        &self,
        method: Method,
        key: &[u8],
        content: Content,
        options: &PutOptions,
    ) -> Result<Written, ClientError> {
        check(key)?;
        let call = self.write_call(method, key, content, options, self.quorums)?;
        self.call(&call, CallKind::Write, options.timeout).await?.written()
    }

    pub(crate) async fn write_if(
        &self,
        method: Method,
        key: &[u8],
        content: Content,
        options: &PutOptions,
        condition: (HeaderName, HeaderValue),
    ) -> Result<Conditional, ClientError> {
        check(key)?;
        let mut call = self.write_call(method, key, content, options, self.quorums.global())?;
        call.condition = Some(condition);
        conditional(&self.call(&call, CallKind::Write, options.timeout).await?)
    }

    pub(crate) fn write_call(
        &self,
        method: Method,
        key: &[u8],
        content: Content,
        options: &PutOptions,
        defaults: Quorums,
    ) -> Result<HttpCall, ClientError> {
        let target = target::of_write(key, options, defaults, content.expiry);
        let (body, media_type) = content.into_parts()?;
        Ok(HttpCall { media_type, ..self.client_call(method, target, body).of_key(key) })
    }

    pub(crate) async fn page(
        &self,
        addr: &str,
        method: Method,
        path: &str,
        after: Duration,
    ) -> Result<HttpAnswer, ClientError> {
        self.ask(addr, method, path, Bytes::new(), after).await.map_err(|failure| failure.error)
    }

    pub(crate) async fn ask(
        &self,
        addr: &str,
        method: Method,
        path: &str,
        body: Bytes,
        after: Duration,
    ) -> Result<HttpAnswer, CallFailure> {
        let other;
        let known = self.members.known();
        let node = match known.at(addr) {
            Some(member) => &member.pool,
            None => {
                let node = Endpoint::new(addr, &self.options);
                let detail = |error: AddressError| error.to_string();
                other = node.map(|node| Pool::new(node, 0)).map_err(|error| {
                    CallFailure::without_answer(ClientError::Unavailable {
                        detail: detail(error),
                        acks: None,
                    })
                })?;
                &other
            }
        };
        let is_for_clients = path.split('?').next() == Some("/cluster");
        let token = self.options.token.clone().filter(|_| is_for_clients);
        let token = token.or_else(|| self.options.operator_token.clone());
        let is_follower = path.starts_with("/admin/log?");
        let client_token = self.options.token.clone().filter(|_| is_follower);
        let archive_format = is_follower.then_some(crate::internal::ARCHIVE_FORMAT);
        let call = HttpCall {
            token,
            client_token,
            archive_format,
            ..self.client_call(method, path.to_owned(), body)
        };
        Self::attempt(node, None, &call, CallKind::Read, instant_after(after), after).await
    }

    /// The default timeout, for calls that do not set their own.
    pub(crate) const fn timeout(&self) -> Duration {
        self.options.timeout
    }

    /// Creates a client that shares this one's nodes and connections, but not its default quorums and idempotency keys.
    pub(crate) fn share(&self) -> Self {
        let members = Arc::clone(&self.members);
        let options = self.options.clone();
        Self {
            members,
            options,
            quorums: Quorums::default(),
            lock_queues: self.lock_queues.clone(),
            idempotency: Idempotency::default(),
        }
    }

    pub(crate) const fn members(&self) -> &Arc<Members> {
        &self.members
    }

    pub(crate) fn client_call(&self, method: Method, target: String, body: Bytes) -> HttpCall {
        let token = self.options.token.clone();
        HttpCall { token, ..HttpCall::new(method, target, body) }
    }

    pub(crate) async fn call(
        &self,
        call: &HttpCall,
        kind: CallKind,
        timeout: Option<Duration>,
    ) -> Result<HttpAnswer, ClientError> {
        if kind == CallKind::Write
            && let Some(retry_time) = self.idempotency.retry_time()
            && let Some(answer) =
                Box::pin(self.call_idempotent(call, timeout.unwrap_or(retry_time))).await?
        {
            return Ok(answer);
        }
        let timeout = timeout.unwrap_or(self.options.timeout);
        self.call_with_retries(call, kind, timeout).await
    }

    pub(crate) async fn call_with_retries(
        &self,
        call: &HttpCall,
        kind: CallKind,
        after: Duration,
    ) -> Result<HttpAnswer, ClientError> {
        let deadline = instant_after(after);
        let mut known = self.members.known();
        let mut at = known.first(call.place);
        // Without a key, never retry an indeterminate conditional write: its condition could fail on the value
        // from the first attempt. Nor an update: a second add would count twice.
        let is_idempotent = call.idempotency_key.is_some();
        let may_repeat = is_idempotent
            || call.retries_indeterminate
            || (self.options.retry_indeterminate && call.condition.is_none() && !call.is_update);
        let retries = if is_idempotent { usize::MAX } else { self.options.retries as usize };
        // How long an idempotent write waits for one node. It doubles, so that a slow write can finish too.
        let mut patience = self.options.timeout.min(after) / 2;
        let mut indeterminate = None;
        let mut backoff = BACKOFF;
        let mut attempts = 0;
        let mut tried = Vec::new();
        loop {
            let has_others = attempts + 1 < known.len() && attempts < retries;
            let mut dialed = Ok(None);
            if known.len() > 1 && retries > 0 && known.member(at).pool.needs_connection() {
                // Boxed to keep the futures of calls small.
                dialed = match Box::pin(timeout_at(deadline, known.dial(at, &tried))).await {
                    Ok(Ok((accepted, socket))) => {
                        if accepted != at {
                            tried.push(std::mem::replace(&mut at, accepted));
                            self.members.ask_soon();
                        }
                        Ok(Some(socket))
                    }
                    Ok(Err(error)) => Err(CallFailure::broken(error, kind, SendState::NotSent)),
                    Err(_) => Err(CallFailure::timed_out(after, kind, SendState::NotSent)),
                };
            }
            let poll = call.poll_until.map(|end| wait::poll(call, end, deadline, has_others));
            let (call, until) = match (&poll, kind) {
                (Some((poll, until)), _) => (poll, *until),
                (None, CallKind::Read) if has_others => (call, halfway(deadline)),
                (None, CallKind::Write) if is_idempotent => {
                    (call, instant_after(patience).min(deadline))
                }
                (None, CallKind::Read | CallKind::Write) => (call, deadline),
            };
            let node = &known.member(at).pool;
            let outcome = match dialed {
                Ok(socket) => Self::attempt(node, socket, call, kind, until, after).await,
                Err(failure) => Err(failure),
            };
            let failure = match outcome {
                Ok(answer) => {
                    known.answered(at, attempts > 0);
                    self.members.learn_if_due();
                    return Ok(answer);
                }
                Err(failure) => failure,
            };
            if Instant::now() >= until {
                known.timed_out(at);
                patience = patience.saturating_mul(2);
            }
            // Another zone might miss this client's local writes, which a moment of overload does not justify.
            let is_busy = failure.retry_after.is_some() && failure.members.is_empty();
            let near = known.next_in_zone(at).filter(|_| {
                self.quorums.local && is_busy && attempts + 1 < self.options.retries as usize
            });
            if failure.is_node_failure && near.is_none() {
                known.failed(at);
                self.members.ask_soon();
            }
            tried.push(at);
            at = near.unwrap_or_else(|| known.next(at, &tried));
            if !failure.members.is_empty() {
                known = self.members.told(&failure.members);
                at = known.first(None);
            }
            // The cluster stores these errors with the idempotency key, so no earlier attempt has taken effect either.
            if is_idempotent
                && matches!(failure.error, ClientError::BadRequest { status: 409 | 412, .. })
            {
                return Err(failure.error);
            }
            let is_indeterminate = matches!(failure.error, ClientError::Indeterminate { .. });
            let retriable = failure.retriable || (is_indeterminate && may_repeat);
            if is_indeterminate {
                indeterminate = Some(failure.error.clone());
            }
            // If any attempt is indeterminate, so is the call.
            let error = indeterminate.clone().unwrap_or_else(|| failure.error.clone());
            attempts += 1;
            if !retriable || attempts > retries {
                return Err(error);
            }
            let tried_all = attempts.is_multiple_of(known.len());
            let mut pause = backoff.next_jittered();
            // After a timeout, try the next node at once: the timeout was delay enough.
            if !tried_all && matches!(failure.error, ClientError::TimedOut { .. }) {
                pause = Duration::ZERO;
            }
            if let Some(retry_after) = failure.retry_after.filter(|_| tried_all) {
                pause = pause.max(retry_after);
            }
            if instant_after(pause) >= deadline {
                return Err(error);
            }
            sleep(pause).await;
        }
    }

    async fn attempt(
        node: &Pool,
        dialed: Option<TcpStream>,
        call: &HttpCall,
        kind: CallKind,
        deadline: Instant,
        after: Duration,
    ) -> Result<HttpAnswer, CallFailure> {
        let mut progress = SendState::NotSent;
        match timeout_at(deadline, node.call(call, dialed, &mut progress)).await {
            Ok(Ok(answer))
                if call.condition.is_some()
                    && matches!(
                        answer.status,
                        StatusCode::PRECONDITION_FAILED | StatusCode::NOT_MODIFIED
                    ) =>
            {
                Ok(answer)
            }
            Ok(Ok(answer)) if update::found_no_value(call, &answer) => Ok(answer),
            Ok(Ok(answer)) if bounds::violation(&answer).is_some() => Ok(answer),
            Ok(Ok(answer)) if transaction::may_name_item(call, &answer) => Ok(answer),
            Ok(Ok(answer)) => answer.into_success(kind, after),
            Ok(Err(broken)) => Err(CallFailure::broken(broken, kind, progress)),
            Err(_) => Err(CallFailure::timed_out(after, kind, progress)),
        }
    }
}

/// Parses the response to a conditional write.
pub(crate) fn conditional(answer: &HttpAnswer) -> Result<Conditional, ClientError> {
    if answer.status != StatusCode::PRECONDITION_FAILED {
        return answer.written().map(Conditional::Written);
    }
    let has_value = answer.headers.contains_key("quorate-version");
    Ok(Conditional::Refused { current: has_value.then(|| answer.version()).transpose()? })
}

/// Builds the `If-Match` header for a version.
pub(crate) fn has_version(version: &Version) -> (HeaderName, HeaderValue) {
    let tag = HeaderValue::try_from(format!("\"{version}\""));
    (IF_MATCH, tag.expect("a version is plain ASCII"))
}

fn json(answer: &HttpAnswer) -> Result<serde_json::Value, ClientError> {
    serde_json::from_slice(&answer.body)
        .map_err(|error| ClientError::BadAnswer { detail: format!("invalid JSON: {error}") })
}

pub(crate) fn check(key: &[u8]) -> Result<(), ClientError> {
    // `Key::new` needs a copy of the key, so call it only to get the error for an invalid key.
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
        Key::new(Bytes::copy_from_slice(key))?;
    }
    Ok(())
}

pub(crate) fn check_value(value: &[u8]) -> Result<(), ClientError> {
    if value.len() <= MAX_VALUE_BYTES {
        return Ok(());
    }
    let detail = format!("{} bytes exceed the limit of {MAX_VALUE_BYTES}", value.len());
    Err(ClientError::TooLarge { detail, limit_bytes: Some(MAX_VALUE_BYTES as u64) })
}

/// Parses the response to a successful read. Returns `None` if the key has no value.
pub(crate) fn found(answer: &HttpAnswer) -> Result<Option<Found>, ClientError> {
    if answer.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let version = answer.version()?;
    let receipt = answer.receipt()?;
    Ok(Some(Found { value: answer.body.clone(), version, receipt }))
}

/// The instant that is `after` from now. The duration is capped, because adding [`Duration::MAX`]
/// would overflow.
pub(crate) fn instant_after(after: Duration) -> Instant {
    const MAX_AFTER: Duration = Duration::from_hours(30 * 365 * 24);
    Instant::now() + after.min(MAX_AFTER)
}

/// The instant halfway between now and `deadline`.
fn halfway(deadline: Instant) -> Instant {
    deadline - deadline.saturating_duration_since(Instant::now()) / 2
}
