use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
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
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::{
    Access, Answer, Backend, DebugPage, HttpSettings,
    admit::{self, Class},
    batch,
    body::{Received, Upload},
    budget::{Budget, Share},
    connection::{Ambiguity, Pace, Spread},
    exposition,
    hosts::Hosts,
    index, internal, kv,
    listeners::Scope,
    lists, operator, page,
    problem::Problem,
    throttle::Throttle,
    trace, waits,
};
use crate::clock::now;

/// Everything that the connections of one listener share.
pub(super) struct Service {
    backend: Arc<dyn Backend>,
    /// What the settings say; the backend may know better.
    access: Arc<Access>,
    hosts: Hosts,
    requests: Budget,
    body_bytes: Budget,
    answer_bytes: Arc<Budget>,
    log: Throttle,
    spread: Spread,
    is_closed: AtomicBool,
    /// Requests that wait for a change, which take no part of the others.
    waits: Budget,
    closing: Notify,
}

/// Shorter answers are not counted: there is memory for one on each connection.
pub(crate) const FREE_ANSWER_BYTES: usize = 64 << 10;

/// The facts about a request that its connection knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    /// The part of the request that has two meanings.
    pub(super) ambiguity: Option<Ambiguity>,
    /// The paths that its listener serves.
    pub(super) scope: Scope,
    /// `false` if `max_connections` other connections are busy.
    pub(super) has_slot: bool,
}

/// `no-store`: a value may change at any time, and what a node says of itself does.
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// What a path names. Paths are compared as they were sent, without any normalisation.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Route<'a> {
    Index,
    Ui,
    Cluster,
    Overview,
    Kv { raw_key: &'a str },
    Batch,
    KeyList,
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
    Planned(&'static str),
}

/// All paths but those of keys.
static PATHS: [(&str, Route<'static>); 27] = [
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
    ("/batch", Route::Batch),
    ("/keys", Route::KeyList),
    ("/watch", Route::Planned("/watch")),
];

impl Service {
    pub(super) fn new(backend: Arc<dyn Backend>) -> Self {
        let settings = backend.settings();
        Self {
            access: Arc::new(Access::of(settings)),
            hosts: Hosts::new(&settings.allowed_hosts),
            requests: Budget::new(settings.max_in_flight),
            body_bytes: Budget::new(settings.limits.max_body_bytes_in_flight),
            answer_bytes: Arc::new(Budget::new(settings.limits.max_answer_bytes_in_flight)),
            log: Throttle::default(),
            spread: Spread::default(),
            is_closed: AtomicBool::new(false),
            waits: Budget::new(waits::limit(settings.max_connections)),
            closing: Notify::new(),
            backend,
        }
    }

    pub(super) fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    pub(super) fn settings(&self) -> &HttpSettings {
        self.backend.settings()
    }

    /// Has every connection end with its next answer.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.closing.notify_waiters();
    }

    /// The places for requests that wait for a change.
    pub(super) fn waits(&self) -> &Budget {
        &self.waits
    }

    /// Completes when connections are to end.
    pub(super) async fn closing(&self) {
        self.closing.notified().await;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed) || self.backend.is_stopping()
    }

    pub(super) async fn collect(
        &self,
        upload: &mut Upload,
        most_bytes: usize,
    ) -> Result<Received<'_>, Problem> {
        upload.collect(most_bytes, &self.settings().limits, &self.body_bytes).await
    }

    /// A place among the requests that run at once; `None` if there is none left.
    pub(super) fn share(&self) -> Option<Share<&Budget>> {
        self.requests.take(1)
    }

    pub(super) async fn ignore(&self, upload: &mut Upload) -> Result<(), Problem> {
        upload.ignore(&self.settings().limits, &self.body_bytes).await
    }

    /// Answers one request. `pace` knows whether its connection was rejected before.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        Arrival { ambiguity, scope, has_slot }: Arrival,
        pace: &Pace,
    ) -> Answer {
        let (parts, incoming) = request.into_parts();
        let opened = self.open(&parts, ambiguity, scope);
        if let Ok(Route::Stream) = opened {
            return with_challenge(
                self.backend.accept_stream(Request::from_parts(parts, incoming)),
            );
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

    /// Reads on what is left of a body, logs failures, and adds what all answers have.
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
        if is_withheld || self.is_stopping() {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        answer
    }

    /// The memory for large responses that have not been written yet.
    pub(super) fn answer_bytes(&self) -> &Arc<Budget> {
        &self.answer_bytes
    }

    /// Counts the memory of a large response until it is written, so that slow readers cannot use up all memory.
    ///
    /// # Errors
    /// `503` with `Retry-After` if there is no room. So this is only for requests that have written nothing.
    pub(super) fn with_room(&self, mut answer: Answer) -> Result<Answer, Problem> {
        let bytes = answer.body().size_hint().exact().and_then(|len| usize::try_from(len).ok());
        if let Some(bytes) = bytes.filter(|bytes| *bytes > FREE_ANSWER_BYTES) {
            let held = self.answer_bytes.hold(bytes).ok_or_else(no_room)?;
            answer.extensions_mut().insert(Arc::new(held));
        }
        Ok(answer)
    }

    /// A client whose request fails because this node is not in the cluster is told where to go on.
    pub(super) fn with_members(&self, problem: Problem) -> Problem {
        if problem.status() != StatusCode::SERVICE_UNAVAILABLE {
            return problem;
        }
        match self.backend.elsewhere() {
            Some(elsewhere) => problem.instead_at(elsewhere),
            None => problem,
        }
    }

    /// Refuses what this node would answer from too few replicas while it is not in the cluster.
    fn check_member(&self) -> Result<(), Problem> {
        match self.backend.elsewhere() {
            Some(elsewhere) => Err(Problem::unavailable("").instead_at(elsewhere)),
            None => Ok(()),
        }
    }

    /// Logs failures of the cluster and of this node. A probe that says "not ready" has not failed.
    fn log(&self, problem: &Problem, parts: &Parts) {
        let (status, path) = (problem.status(), parts.uri.path());
        if status.is_server_error()
            && status != StatusCode::NOT_IMPLEMENTED
            && !matches!(path, "/ready" | "/")
            && let Some(left_out) = self.log.pass(now().wall_ms / 1000)
        {
            let (status, path) = (status.as_u16(), ShownPath(path));
            let (method, detail) = (&parts.method, problem.detail());
            let trace = trace::of(&parts.headers).map(tracing::field::display);
            tracing::warn!(status, %method, %path, detail, left_out, trace, "request failed");
        }
    }

    /// Finds what is called, and whether it may be.
    fn open<'a>(
        &self,
        parts: &'a Parts,
        ambiguity: Option<Ambiguity>,
        scope: Scope,
    ) -> Result<Route<'a>, Problem> {
        if let Some(ambiguity) = ambiguity {
            return Err(ambiguous(ambiguity));
        }
        let access = self.backend.access().unwrap_or_else(|| Arc::clone(&self.access));
        let route = Route::of(parts.uri.path());
        let class = route.as_ref().map_or(Class::Operator, Route::class);
        let needs_known_host = admit::needs_known_host(class, parts, &access);
        admit::check_head(parts, &self.hosts, needs_known_host)?;
        let route = route.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "no such path"))?;
        if !scope.serves(class) {
            let detail = "this path is served on another address of this node";
            return Err(Problem::new(StatusCode::NOT_FOUND, detail));
        }
        let raw_key = if let Route::Kv { raw_key } = route { Some(raw_key) } else { None };
        match route {
            Route::Batch | Route::KeyList | Route::Cluster => {
                admit::admit_client(parts, &access)?;
            }
            _ => admit::admit(class, raw_key, parts, &access, self.settings().tls.is_some())?,
        }
        if let Route::Planned(what) = route {
            return Err(Problem::not_yet(what));
        }
        let methods = route.methods();
        if !methods.split(", ").any(|method| method == parts.method.as_str()) {
            return Err(Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                format!("not one of {methods}"),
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
            // Its items are counted instead.
            let access = self.backend.access().unwrap_or_else(|| Arc::clone(&self.access));
            return batch::call(self, &access, parts, upload).await;
        }
        let _share = match route.class() {
            Class::Client | Class::Peer | Class::Stream => {
                Some(self.requests.take(1).ok_or_else(too_many)?)
            }
            // An overloaded node must still answer those who look for the reason.
            Class::Open | Class::Monitor | Class::Operator => {
                self.ignore(upload).await?;
                None
            }
        };
        let query = parts.uri.query().unwrap_or_default();
        match route {
            // What HAProxy asks where nothing else is configured.
            Route::Index if parts.method == Method::OPTIONS => operator::ready(self),
            Route::Index => Ok(index::index(&parts.headers)),
            Route::Ui => Ok(page::page()),
            Route::KeyList => {
                self.check_member()?;
                let access = self.backend.access().unwrap_or_else(|| Arc::clone(&self.access));
                let answer = lists::call(self, &access, parts).await?;
                self.with_room(answer)
            }
            Route::Cluster => operator::cluster(self, query),
            Route::Overview => operator::overview(self, query),
            Route::Health => Ok(operator::health()),
            Route::Ready => operator::ready(self),
            Route::Metrics => {
                if self.backend.layout_change().is_some() {
                    let _ = self.backend.ask_usage().await; // for the bytes that are left
                }
                Ok(exposition::answer(self.backend.metrics(), &parts.headers))
            }
            Route::Page(DebugPage::Convergence) if parts.method == Method::POST => {
                operator::compare(self, query)
            }
            Route::Page(page) => operator::page(self, page, query),
            Route::Ring => operator::ring(self, query),
            Route::Snapshot => operator::snapshot(self).await,
            Route::Backup => operator::backup(self, query).await,
            Route::Gone => operator::gone(self, query),
            Route::Clock => operator::clock(self, query),
            Route::FinishUpgrade => operator::finish_upgrade(self, query).await,
            Route::Layout => operator::layout(self, &parts.method, query).await,
            Route::Put => internal::put(self, upload).await,
            Route::Get => internal::get(self, upload).await.and_then(|it| self.with_room(it)),
            Route::Keys => internal::keys(self, upload).await,
            Route::Kv { .. } | Route::Batch | Route::Stream | Route::Planned(_) => {
                unreachable!("answered before")
            }
        }
    }

    /// Carries out a client's request, later if its connection was refused just before.
    async fn paced(
        &self,
        raw_key: &str,
        parts: &Parts,
        upload: &mut Upload,
        pace: &Pace,
    ) -> Result<Answer, Problem> {
        let (key, ask) = kv::asked(raw_key, parts, self.settings(), self.backend().quorum())?;
        let (came, waited) = self.turn(ask.timeout, pace).await;
        let (method, headers) = (&parts.method, &parts.headers);
        if let Some(wait) = ask.for_change {
            let done = waits::read(self, key, (ask, wait), parts, upload).await;
            let answer = done.and_then(|done| kv::answer(done, headers, self.settings(), false));
            let result = answer.and_then(|answer| self.with_room(answer));
            self.set_pace(result.as_ref(), pace);
            return result;
        }
        let result = match self.share() {
            Some(_share) => {
                let done = kv::call(self, key, ask, (method, headers), upload, waited).await;
                let answer =
                    done.and_then(|done| kv::answer(done, headers, self.settings(), ask.wait));
                match *method {
                    Method::HEAD => answer, // nothing of the value is sent
                    _ => answer.and_then(|answer| self.with_room(answer)),
                }
            }
            None => Err(kv::not_begun(too_many(), !method.is_safe(), ask.quorum)),
        };
        let took = self.served(result.as_ref(), method, came, pace);
        trace::log(parts, status_of(result.as_ref()), took);
        result
    }

    /// Waits while the connection has to pause after a refusal. Returns when the request came, and how long it has waited.
    pub(super) async fn turn(&self, timeout: Duration, pace: &Pace) -> (Instant, Duration) {
        let came = Instant::now();
        match pace.due(came) {
            Some(due) => {
                // Boxed, so that other requests do not have the state of a timer.
                Box::pin(sleep_until(due.min(came + timeout))).await;
                (came, came.elapsed())
            }
            None => (came, Duration::ZERO),
        }
    }

    /// Notes what came of a client's request, and returns how long it took.
    pub(super) fn served(
        &self,
        result: Result<&Answer, &Problem>,
        method: &Method,
        came: Instant,
        pace: &Pace,
    ) -> Duration {
        self.set_pace(result, pace);
        let took = came.elapsed();
        self.backend.answered(method, status_of(result), took);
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

    /// Whether the sender of a request for this key may call it, as far as `Host` does not matter.
    pub(super) fn admits(&self, raw_key: &str, parts: &Parts) -> bool {
        let access = self.backend.access();
        let (access, has_tls) =
            (access.as_ref().unwrap_or(&self.access), self.settings().tls.is_some());
        admit::admit(Class::Client, Some(raw_key), parts, access, has_tls).is_ok()
    }

    pub(super) fn hosts(&self) -> &Hosts {
        &self.hosts
    }
}

/// Adds what a `401` must have (RFC 9110 §15.5.2) to an answer that was made elsewhere.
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
        Ambiguity::Target => Problem::bad("target", "a # in an address is written as %23"),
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

pub(super) fn too_many() -> Problem {
    Problem::overloaded("too many requests at once")
}

impl<'a> Route<'a> {
    fn of(path: &'a str) -> Option<Self> {
        if let Some(raw_key) = path.strip_prefix("/kv/") {
            return Some(Self::Kv { raw_key });
        }
        let is_below =
            |planned: &str| path.strip_prefix(planned).is_some_and(|rest| rest.starts_with('/'));
        let found = PATHS.iter().find(|(known, route)| {
            *known == path || (*route == Route::Planned("/watch") && is_below(known))
        });
        found.map(|(_, route)| route.clone())
    }

    fn class(&self) -> Class {
        match self {
            Self::Index | Self::Ui | Self::Health | Self::Ready => Class::Open,
            Self::Kv { .. }
            | Self::Batch
            | Self::KeyList
            | Self::Cluster
            | Self::Planned("/watch") => Class::Client,
            Self::Put | Self::Get | Self::Keys => Class::Peer,
            Self::Stream => Class::Stream,
            Self::Metrics | Self::Overview | Self::Page(DebugPage::Status) => Class::Monitor,
            Self::Page(_)
            | Self::Ring
            | Self::Snapshot
            | Self::Backup
            | Self::Gone
            | Self::Clock
            | Self::FinishUpgrade
            | Self::Layout
            | Self::Planned(_) => Class::Operator,
        }
    }

    fn methods(&self) -> &'static str {
        match self {
            Self::Index => "GET, HEAD, OPTIONS",
            Self::Kv { .. } => "GET, HEAD, PUT, DELETE",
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

/// Escaped, and cut where a long key goes on.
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
