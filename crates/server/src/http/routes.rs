//! The route table, and what all routes share: authentication, limits and logging.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use hyper::{
    Method, Request, StatusCode,
    body::{Body as _, Incoming},
    header::{
        ALLOW, CACHE_CONTROL, CONNECTION, HeaderValue, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
    },
    http::request::Parts,
};
use quorate_node::{Command, Rejection, internal::ReadyFor};
use quorate_runtime::{Budget, Held, Principal, SMALL_VALUE_BYTES, Share};
use tokio::time::{Instant, sleep_until};

use super::{
    Answer, DebugPage, HttpSettings, NodeApi,
    admit::{self, Class},
    batch,
    body::{Received, Upload},
    cluster,
    connection::{Ambiguity, Pace, Spread},
    exposition, failure,
    hosts::Hosts,
    index, internal, kv,
    listeners::Scope,
    lists, operator, page,
    problem::Problem,
    revocation,
    throttle::Throttle,
    trace, watch,
};
use crate::outage::Outage;

/// The state that all connections share.
pub(super) struct Service {
    node: Arc<dyn NodeApi>,
    hosts: Hosts,
    requests: Budget,
    polls: Arc<Budget>,
    watches: Arc<Budget>,
    inspections: Budget,
    body_bytes: Budget,
    answer_bytes: Arc<Budget>,
    log: Throttle,
    outage: Mutex<Outage>,
    started: Instant,
    spread: Spread,
}

/// The maximum number of connections that are reserved for requests other than long polls. Below
/// this cap, a quarter of the connections is reserved.
const MAX_RESERVED_CONNECTIONS: usize = 256;

/// The maximum number of watch responses. The node's own limit does not bound their memory, because it forgets a watch whose
/// client has stopped reading, while the connection still holds a batch.
const MAX_WATCHES: usize = 64;

/// The maximum number of requests that compare the replicas of a key. Each holds up to N values in memory.
const MAX_INSPECTIONS: usize = 8;

/// The size up to which responses do not count against the memory budget. The connection limit
/// already bounds the memory that they can use.
pub(super) const FREE_ANSWER_BYTES: usize = SMALL_VALUE_BYTES;

/// Information about a request that comes from its connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    /// The part of the request that is ambiguous, if any.
    pub(super) ambiguity: Option<Ambiguity>,
    /// The paths that its listener serves.
    pub(super) scope: Scope,
    /// `false` if `max_connections` other connections are busy.
    pub(super) has_slot: bool,
}

/// The `Cache-Control` value of responses. They must not be cached, because values and node status
/// can change at any time.
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// The endpoint that a path selects. Paths are compared exactly as sent, without normalization.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Route<'a> {
    Index,
    Ui,
    UiFile { name: &'a str },
    Cluster,
    Overview,
    Kv { raw_key: &'a str },
    Batch,
    KeyList,
    Watch,
    Health,
    Ready,
    Metrics,
    Page(DebugPage),
    Ring,
    Snapshot,
    Backup,
    Gone,
    Clock,
    FinishUpgrade,
    Layout,
    Put,
    Get,
    Keys,
    Stream,
    Join,
    Node,
    Planned(&'static str),
}

/// Every path except `/kv/{key}` and `/ui/{file}`.
static PATHS: [(&str, Route<'static>); 29] = [
    ("/", Route::Index),
    ("/ui", Route::Ui),
    ("/cluster", Route::Cluster),
    ("/health", Route::Health),
    ("/ready", Route::Ready),
    ("/metrics", Route::Metrics),
    ("/debug/hints", Route::Page(DebugPage::Hints)),
    ("/debug/ae", Route::Page(DebugPage::AntiEntropy)),
    ("/debug/persist", Route::Page(DebugPage::Persist)),
    ("/debug/peers", Route::Page(DebugPage::Peers)),
    ("/debug/ring", Route::Ring),
    ("/admin/overview", Route::Overview),
    ("/admin/status", Route::Page(DebugPage::Status)),
    ("/admin/convergence", Route::Page(DebugPage::Convergence)),
    ("/admin/snapshot", Route::Snapshot),
    ("/admin/backup", Route::Backup),
    ("/admin/gone", Route::Gone),
    ("/admin/clock", Route::Clock),
    ("/admin/upgrade/finish", Route::FinishUpgrade),
    ("/admin/layout", Route::Layout),
    ("/internal/put", Route::Put),
    ("/internal/get", Route::Get),
    ("/internal/keys", Route::Keys),
    ("/internal/stream", Route::Stream),
    ("/internal/join", Route::Join),
    ("/internal/node", Route::Node),
    ("/batch", Route::Batch),
    ("/keys", Route::KeyList),
    ("/watch", Route::Watch),
];

impl Service {
    pub(super) fn new(node: Arc<dyn NodeApi>) -> Self {
        let settings = node.settings();
        Self {
            hosts: Hosts::new(&settings.allowed_hosts),
            requests: Budget::new(settings.max_in_flight),
            polls: Arc::new(Budget::new(max_polls(settings.max_connections))),
            watches: Arc::new(Budget::new(MAX_WATCHES)),
            inspections: Budget::new(MAX_INSPECTIONS),
            body_bytes: Budget::new(settings.limits.max_body_bytes_in_flight),
            answer_bytes: Arc::new(Budget::new(settings.limits.max_answer_bytes_in_flight)),
            log: Throttle::default(),
            outage: Mutex::default(),
            started: Instant::now(),
            spread: Spread::default(),
            node,
        }
    }

    pub(super) fn node(&self) -> &dyn NodeApi {
        &*self.node
    }

    pub(super) fn shared_node(&self) -> Arc<dyn NodeApi> {
        Arc::clone(&self.node)
    }

    pub(super) fn settings(&self) -> &HttpSettings {
        self.node.settings()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.node.is_stopping()
    }

    pub(super) async fn collect(
        &self,
        upload: &mut Upload,
        most_bytes: usize,
    ) -> Result<Received<'_>, Problem> {
        upload.collect(most_bytes, &self.settings().limits, &self.body_bytes).await
    }

    /// Takes one of the `max_in_flight` request slots, or fails with `503`.
    pub(super) fn request_place(&self) -> Result<Share<&Budget>, Problem> {
        self.requests.take(1).ok_or_else(|| Problem::overloaded("too many requests at once"))
    }

    /// Takes one of the slots for long polls, or fails with `503`.
    pub(super) fn poll_place(&self) -> Result<Share<&Budget>, Problem> {
        self.polls.take(1).ok_or_else(|| failure::rejection(&Rejection::TooManyPolls))
    }

    /// Takes a slot for a watch and one for a long poll, or fails with `503`.
    pub(super) fn watch_place(&self) -> Result<(Held, Held), Problem> {
        let slots = self.watches.hold(1).zip(self.polls.hold(1));
        slots.ok_or_else(|| failure::rejection(&Rejection::TooManyWatches))
    }

    /// Takes one of the slots for comparing the replicas of a key, or fails with `503`.
    pub(super) fn inspection_place(&self) -> Result<Share<&Budget>, Problem> {
        self.inspections
            .take(1)
            .ok_or_else(|| Problem::overloaded("too many requests for replicas"))
    }

    pub(super) async fn ignore(&self, upload: &mut Upload) -> Result<(), Problem> {
        upload.ignore(&self.settings().limits, &self.body_bytes).await
    }

    /// Handles one request. `pace` is the backoff state of its connection.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        Arrival { ambiguity, scope, has_slot }: Arrival,
        pace: &Pace,
    ) -> Answer {
        let (parts, incoming) = request.into_parts();
        let opened = self.open(&parts, ambiguity, scope);
        if let Ok(Route::Stream) = opened {
            return with_challenge(self.node.accept_stream(Request::from_parts(parts, incoming)));
        }
        let mut upload = Upload::new(&parts.headers, incoming);
        let result = match opened {
            Ok(route) if !has_slot && matches!(route.class(), Class::Client | Class::Peer) => {
                let problem = Problem::unavailable("too many connections");
                Err(problem.field("outcome", "rejected").closing())
            }
            Ok(route) => self.carry_out(route, &parts, &mut upload, pace).await,
            Err(problem) => Err(problem),
        };
        self.finish(result, upload, &parts)
    }

    /// Finalizes a response: drains any unread request body, logs failures, and adds the common
    /// headers.
    pub(super) fn finish(
        &self,
        result: Result<Answer, Problem>,
        upload: Upload,
        parts: &Parts,
    ) -> Answer {
        let is_withheld = upload.is_withheld();
        upload.linger(&self.settings().limits);
        let mut answer = result.unwrap_or_else(|problem| {
            let is_for_key = parts.uri.path().starts_with("/kv/");
            let problem = if is_for_key { self.with_members(problem) } else { problem };
            self.log(&problem, parts);
            problem.into_answer()
        });
        let nosniff = HeaderValue::from_static("nosniff");
        answer.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, nosniff);
        answer.headers_mut().insert(CACHE_CONTROL, NO_STORE);
        let should_move = answer.status().is_server_error() && self.has_lasting_outage();
        if is_withheld || should_move || self.is_stopping() {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        answer
    }

    fn has_lasting_outage(&self) -> bool {
        let mut outage = self.outage.lock().unwrap_or_else(PoisonError::into_inner);
        outage.is_lasting(Instant::now(), || self.node.ready(ReadyFor::Requests).is_ok())
    }

    /// The memory budget for large responses that have not been written yet.
    pub(super) fn answer_bytes(&self) -> &Arc<Budget> {
        &self.answer_bytes
    }

    /// Reserves memory for a large response until it is written, so that slow readers cannot
    /// exhaust the node's memory.
    ///
    /// # Errors
    /// `503` with `Retry-After` if the budget is exhausted. Clients retry on that header, so use
    /// this only for requests that have changed nothing.
    pub(super) fn with_room(&self, mut answer: Answer) -> Result<Answer, Problem> {
        let bytes = answer.body().size_hint().exact().and_then(|len| usize::try_from(len).ok());
        if let Some(bytes) = bytes.filter(|bytes| *bytes > FREE_ANSWER_BYTES) {
            let held = self.answer_bytes.hold(bytes).ok_or_else(no_room)?;
            answer.extensions_mut().insert(Arc::new(held));
        }
        Ok(answer)
    }

    /// If this node is not a cluster member, adds the addresses of the members to a `503`.
    pub(super) fn with_members(&self, problem: Problem) -> Problem {
        if problem.status() != StatusCode::SERVICE_UNAVAILABLE {
            return problem;
        }
        match self.node.elsewhere() {
            Some(elsewhere) => problem.instead_at(elsewhere),
            None => problem,
        }
    }

    /// Fails with `503` if this node is not a cluster member, since its result would come from too
    /// few replicas.
    fn check_member(&self) -> Result<(), Problem> {
        match self.node.elsewhere() {
            Some(elsewhere) => Err(Problem::unavailable("").instead_at(elsewhere)),
            None => Ok(()),
        }
    }

    /// Logs server errors, with rate limiting. A readiness probe that reports "not ready" is not
    /// logged.
    fn log(&self, problem: &Problem, parts: &Parts) {
        let (status, path) = (problem.status(), parts.uri.path());
        if status.is_server_error()
            && status != StatusCode::NOT_IMPLEMENTED
            && !matches!(path, "/ready" | "/")
            && let Some(left_out) = self.log.pass(self.started.elapsed().as_secs())
        {
            let (status, path) = (status.as_u16(), ShownPath(path));
            let (method, detail) = (&parts.method, problem.detail());
            let trace = trace::of(&parts.headers).map(tracing::field::display);
            tracing::warn!(status, %method, %path, detail, left_out, trace, "request failed");
        }
    }

    /// Validates the headers, resolves the route, and checks the caller's authorization and the
    /// method.
    fn open<'a>(
        &self,
        parts: &'a Parts,
        ambiguity: Option<Ambiguity>,
        scope: Scope,
    ) -> Result<Route<'a>, Problem> {
        if let Some(ambiguity) = ambiguity {
            return Err(ambiguous(ambiguity));
        }
        let access = self.node.access();
        let route = Route::of(parts.uri.path());
        let class = route.as_ref().map_or(Class::Operator, Route::class);
        let has_tls = self.settings().tls.is_some();
        let needs_known_host = admit::needs_known_host(class, parts, &access, has_tls);
        admit::check_head(parts, &self.hosts, needs_known_host)?;
        let route = route.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "no such path"))?;
        if !scope.serves(class) {
            let detail = "this path is served on another address of this node";
            return Err(Problem::new(StatusCode::NOT_FOUND, detail));
        }
        let raw_key = if let Route::Kv { raw_key } = route { Some(raw_key) } else { None };
        match route {
            Route::Batch | Route::KeyList | Route::Watch | Route::Cluster => {
                admit::admit_client(parts, &access)?;
            }
            _ => admit::admit(class, raw_key, parts, &access, has_tls)?,
        }
        if let Route::Planned(what) = route {
            return Err(Problem::not_yet(what));
        }
        if route == Route::Watch && !self.node.has_watches() {
            return Err(Problem::not_yet("/watch"));
        }
        let methods = route.methods();
        if !methods.split(", ").any(|method| method == parts.method.as_str()) {
            return Err(Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                format!("the method must be one of {methods}"),
            )
            .header(ALLOW, HeaderValue::from_static(methods)));
        }
        Ok(route)
    }

    async fn carry_out(
        &self,
        route: Route<'_>,
        parts: &Parts,
        upload: &mut Upload,
        pace: &Pace,
    ) -> Result<Answer, Problem> {
        if let Route::Kv { raw_key } = route {
            return self.paced(raw_key, parts, upload, pace).await;
        }
        if let Route::Batch = route {
            self.check_member()?;
            // The batch takes no request slot, because each of its items takes one.
            return batch::call(self, parts, upload).await;
        }
        let _share = match route.class() {
            Class::Client | Class::Peer | Class::Stream => Some(self.request_place()?),
            // These take no request slot, so that an overloaded node can still be diagnosed.
            Class::Open | Class::Discovery | Class::Monitor | Class::Operator => {
                self.ignore(upload).await?;
                // The token may have been revoked while the body arrived.
                let has_tls = self.settings().tls.is_some();
                admit::admit(route.class(), None, parts, &self.node.access(), has_tls)?;
                None
            }
        };
        let query = parts.uri.query().unwrap_or_default();
        match route {
            // HAProxy's default HTTP health check is `OPTIONS /`.
            Route::Index if parts.method == Method::OPTIONS => operator::ready(self, query),
            Route::Index => Ok(index::index(&parts.headers)),
            Route::Ui => Ok(page::page()),
            Route::UiFile { name } => page::file(name),
            Route::KeyList => {
                self.check_member()?;
                let answer = lists::call(self, &self.client(parts), parts).await?;
                self.with_room(answer)
            }
            Route::Watch => {
                self.check_member()?;
                watch::call(self, parts).await
            }
            Route::Cluster => cluster::call(self, &self.client(parts), query).await,
            Route::Overview => operator::overview(self, query).await,
            Route::Health => Ok(operator::health()),
            Route::Ready => operator::ready(self, query),
            Route::Metrics => {
                if self.node.is_changing_layout() {
                    operator::collect_usage(self).await; // for the bytes still to be moved
                }
                Ok(exposition::answer(self.node.metrics(), &parts.headers))
            }
            Route::Page(DebugPage::Convergence) if parts.method == Method::POST => {
                operator::compare(self, query).await
            }
            Route::Page(page) => operator::page(self, page, query),
            Route::Ring => operator::ring(self, query),
            Route::Snapshot => operator::snapshot(self).await,
            Route::Backup => operator::backup(self, query).await,
            Route::Gone => operator::gone(self, query).await,
            Route::Clock => operator::clock(self, query).await,
            Route::FinishUpgrade => operator::finish_upgrade(self, query).await,
            Route::Layout => operator::layout(self, &parts.method, query).await,
            Route::Put => internal::put(self, upload).await,
            Route::Get => internal::get(self, upload).await.and_then(|it| self.with_room(it)),
            Route::Keys => internal::keys(self, upload).await,
            Route::Join => internal::join(self, query),
            Route::Node => internal::node(self, query),
            Route::Kv { .. } | Route::Batch | Route::Stream | Route::Planned(_) => {
                unreachable!("handled earlier")
            }
        }
    }

    /// Executes a `/kv/{key}` request, after waiting out any backoff on its connection.
    async fn paced(
        &self,
        raw_key: &str,
        parts: &Parts,
        upload: &mut Upload,
        pace: &Pace,
    ) -> Result<Answer, Problem> {
        let command = kv::command(raw_key, parts, self)?;
        let polled_key =
            if let Command::Poll(poll) = &command { Some(poll.read.key.clone()) } else { None };
        let has_waited = matches!(&command, Command::Write(write) if write.wait_for_owners);
        let timeout = command.options().and_then(|options| options.timeout);
        let (came, elapsed) = self.turn(timeout.unwrap_or(self.settings().timeout), pace).await;

        let (method, this) = (&parts.method, self.settings().node);
        let execution =
            kv::execute(self, || self.current_rights(parts), command.into(), upload, elapsed);
        let success = match &polled_key {
            Some(key) => {
                let token = admit::bearer_token(&parts.headers);
                let poll =
                    revocation::while_readable(self.node(), token, key.as_bytes(), execution);
                // Boxed to keep the futures of all other requests small.
                Box::pin(poll).await?
            }
            None => execution.await,
        };
        let mut result = success.and_then(|it| kv::response(&it, &parts.headers, this, has_waited));
        if method != Method::HEAD {
            result = result.and_then(|response| self.with_room(response));
        }
        if polled_key.is_some() {
            // The duration of a long poll is not recorded as latency.
            self.set_pace(result.as_ref(), pace);
            return result;
        }
        let took = self.served(result.as_ref(), method, came, pace);
        trace::log(parts, status_of(result.as_ref()), took);
        result
    }

    /// Waits out the connection's backoff, for at most `timeout`. Returns the request's arrival
    /// time and how long it waited.
    pub(super) async fn turn(&self, timeout: Duration, pace: &Pace) -> (Instant, Duration) {
        let came = Instant::now();
        match pace.due(came) {
            Some(due) => {
                // Boxed to keep the timer out of the future, since most requests never need it.
                Box::pin(sleep_until(due.min(came + timeout))).await;
                (came, came.elapsed())
            }
            None => (came, Duration::ZERO),
        }
    }

    /// Records the result of a client request in the metrics and the backoff state, and returns its
    /// latency.
    pub(super) fn served(
        &self,
        result: Result<&Answer, &Problem>,
        method: &Method,
        came: Instant,
        pace: &Pace,
    ) -> Duration {
        self.set_pace(result, pace);
        let took = came.elapsed();
        self.node.answered(method, status_of(result), took);
        took
    }

    /// Delays the next request on the connection if this one was rejected for overload.
    fn set_pace(&self, result: Result<&Answer, &Problem>, pace: &Pace) {
        match result {
            Err(problem) if problem.is_overload() => {
                pace.refuse(Instant::now(), self.spread.next());
            }
            _ => pace.forget(),
        }
    }

    fn client(&self, parts: &Parts) -> Principal {
        admit::client(parts, &self.node.access())
    }

    /// The current rights of a client whose request was admitted earlier, or `401`.
    pub(super) fn current_rights(&self, parts: &Parts) -> Result<Principal, Problem> {
        revocation::current_rights(self.node(), admit::bearer_token(&parts.headers))
    }

    pub(super) fn hosts(&self) -> &Hosts {
        &self.hosts
    }
}

/// Adds the `WWW-Authenticate` header, which every `401` must have (RFC 9110 §15.5.2), if it is
/// missing.
fn with_challenge(mut answer: Answer) -> Answer {
    if answer.status() == StatusCode::UNAUTHORIZED {
        let challenge = answer.headers_mut().entry(WWW_AUTHENTICATE);
        challenge.or_insert(HeaderValue::from_static("Bearer"));
    }
    answer
}

fn ambiguous(ambiguity: Ambiguity) -> Problem {
    match ambiguity {
        Ambiguity::Length => Problem::bad("content-length", "the length is given more than once"),
        Ambiguity::Target => Problem::bad("target", "a # in a URL must be encoded as %23"),
        Ambiguity::Body => {
            let detail = "a body needs Content-Length or Transfer-Encoding: chunked";
            Problem::new(StatusCode::LENGTH_REQUIRED, detail)
        }
    }
    .closing()
}

fn status_of(result: Result<&Answer, &Problem>) -> StatusCode {
    result.map_or_else(Problem::status, Answer::status)
}

pub(super) fn no_room() -> Problem {
    Problem::overloaded("too many large responses are waiting to be read")
}

/// How many connections may wait in a long poll.
fn max_polls(max_connections: usize) -> usize {
    max_connections - max_connections.div_ceil(4).min(MAX_RESERVED_CONNECTIONS)
}

impl<'a> Route<'a> {
    fn of(path: &'a str) -> Option<Self> {
        if let Some(raw_key) = path.strip_prefix("/kv/") {
            return Some(Self::Kv { raw_key });
        }
        if let Some(name) = path.strip_prefix("/ui/") {
            return Some(Self::UiFile { name });
        }
        if path.starts_with("/watch/") {
            return Some(Self::Planned("a path below /watch"));
        }
        let found = PATHS.iter().find(|(known, _)| *known == path);
        found.map(|(_, route)| route.clone())
    }

    fn class(&self) -> Class {
        match self {
            Self::Index | Self::Ui | Self::UiFile { .. } | Self::Health | Self::Ready => {
                Class::Open
            }
            Self::Kv { .. }
            | Self::Batch
            | Self::KeyList
            | Self::Cluster
            | Self::Watch
            | Self::Planned(_) => Class::Client,
            Self::Put | Self::Get | Self::Keys | Self::Join => Class::Peer,
            Self::Node => Class::Discovery,
            Self::Stream => Class::Stream,
            Self::Metrics | Self::Overview | Self::Page(DebugPage::Status) => Class::Monitor,
            Self::Page(_)
            | Self::Ring
            | Self::Snapshot
            | Self::Backup
            | Self::Gone
            | Self::Clock
            | Self::FinishUpgrade
            | Self::Layout => Class::Operator,
        }
    }

    fn methods(&self) -> &'static str {
        match self {
            Self::Index => "GET, HEAD, OPTIONS",
            Self::Kv { .. } => "GET, HEAD, PUT, DELETE, POST, PATCH",
            Self::Watch => "GET",
            Self::Batch
            | Self::Put
            | Self::Get
            | Self::Keys
            | Self::Stream
            | Self::Snapshot
            | Self::Backup
            | Self::Gone
            | Self::Clock
            | Self::FinishUpgrade => "POST",
            Self::Page(DebugPage::Convergence) => "GET, HEAD, POST",
            Self::Layout => "GET, HEAD, POST, DELETE",
            _ => "GET, HEAD",
        }
    }
}

/// Formats a request path for the log: escaped, and truncated to 128 bytes.
pub(super) struct ShownPath<'a>(pub(super) &'a str);

impl fmt::Display for ShownPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_BYTES: usize = 128;
        let bytes = self.0.as_bytes();
        write!(f, "{}", bytes[..bytes.len().min(SHOWN_BYTES)].escape_ascii())?;
        if bytes.len() > SHOWN_BYTES {
            write!(f, "… ({} bytes)", bytes.len())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
