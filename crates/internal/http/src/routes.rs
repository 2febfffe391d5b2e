//! The route table. Authenticates each request, and passes it to its handler.

use hyper::{
    Method, Request, StatusCode,
    body::Incoming,
    header::{ALLOW, HeaderValue, WWW_AUTHENTICATE},
    http::request::Parts,
};
use quorate_node::{Command, Rejection};

use super::{
    Answer, DebugPage,
    admit::{self, Class},
    batch,
    body::Upload,
    cluster, collection_page, collections, conditions,
    connection::{Activity, Ambiguity, Drain, Pace},
    exposition, history,
    hosts::Hosts,
    idempotency, index, kv,
    listeners::Scope,
    lists, operator, page, peers,
    problem::Problem,
    revocation,
    service::{Service, status_of},
    trace, transaction, watch,
};

/// Information about a request that comes from its connection.
#[derive(Clone, Copy)]
pub(super) struct Arrival<'a> {
    /// The part of the request that is ambiguous, if any.
    pub(super) ambiguity: Option<Ambiguity>,
    /// The paths that its listener serves.
    pub(super) scope: Scope,
    /// The names of the node that the client has connected to.
    pub(super) hosts: &'a Hosts,
    /// `false` if `max_connections` other connections are busy.
    pub(super) has_slot: bool,
    pub(super) activity: &'a Activity,
}

/// The endpoint that a path selects. Paths are compared exactly as sent, without normalization.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Route<'a> {
    Index,
    Ui,
    UiFile { name: &'a str },
    Cluster,
    Overview,
    AdminCluster,
    Top,
    Kv { raw_key: &'a str },
    Batch,
    Transaction,
    KeyList,
    Watch,
    CollectionPage,
    Hold,
    Stage,
    Health,
    Ready,
    Metrics,
    Page(DebugPage),
    Ring,
    Snapshot,
    Backup,
    LastBackup,
    Log,
    Gone,
    Suspend,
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
static PATHS: [(&str, Route<'static>); 38] = [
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
    ("/admin/cluster", Route::AdminCluster),
    ("/admin/top", Route::Top),
    ("/admin/status", Route::Page(DebugPage::Status)),
    ("/admin/convergence", Route::Page(DebugPage::Convergence)),
    ("/admin/snapshot", Route::Snapshot),
    ("/admin/backup", Route::Backup),
    ("/admin/last-backup", Route::LastBackup),
    ("/admin/log", Route::Log),
    ("/admin/gone", Route::Gone),
    ("/admin/suspend", Route::Suspend),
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
    ("/transaction", Route::Transaction),
    ("/keys", Route::KeyList),
    ("/watch", Route::Watch),
    ("/collections/page", Route::CollectionPage),
    ("/collections/hold", Route::Hold),
    ("/collections/stage", Route::Stage),
];

impl Service {
    /// Handles one request. `pace` is the backoff state of its connection.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        Arrival { ambiguity, scope, hosts, has_slot, activity }: Arrival<'_>,
        pace: &Pace,
    ) -> Answer {
        let (parts, incoming) = request.into_parts();
        let opened = self.open(&parts, ambiguity, scope, hosts);
        if let Ok(Route::Stream) = opened {
            return with_challenge(self.node().accept_stream(Request::from_parts(parts, incoming)));
        }
        if opened.as_ref().is_ok_and(|it| matches!(it.class(), Class::Monitor | Class::Operator)) {
            // Without a slot, a long request would be evicted.
            activity.set_busy_with_reserve(self.reserved_connections());
        }
        let has_slot = has_slot
            || (self.holder(&parts).is_some_and(|it| activity.is_light(it))
                && activity.set_busy_with_reserve(self.light_connections()));
        let mut upload = Upload::new(&parts.headers, incoming);
        let result = match opened {
            Ok(route) if !has_slot && matches!(route.class(), Class::Client | Class::Peer) => {
                let max = self.settings().max_connections;
                let problem =
                    Problem::unavailable(format!("too many connections: max_connections is {max}"));
                Err(problem.field("outcome", "rejected").closing())
            }
            Ok(route) => self.carry_out(route, &parts, &mut upload, pace).await,
            Err(problem) => Err(problem),
        };
        self.finish(result, upload, &parts)
    }

    /// Validates the headers, resolves the route, and checks the caller's authorization and the
    /// method.
    fn open<'a>(
        &self,
        parts: &'a Parts,
        ambiguity: Option<Ambiguity>,
        scope: Scope,
        hosts: &Hosts,
    ) -> Result<Route<'a>, Problem> {
        if let Some(ambiguity) = ambiguity {
            return Err(ambiguous(ambiguity));
        }
        let access = self.node().access();
        let route = Route::of(parts.uri.path());
        let class = route.as_ref().map_or(Class::Operator, Route::class);
        let has_tls = self.settings().tls.is_some();
        let needs_known_host = admit::needs_known_host(class, parts, &access, has_tls);
        admit::check_head(parts, hosts, needs_known_host)?;
        let route = route.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "no such path"))?;
        if !scope.serves(class) {
            let detail = "this path is served on another address of this node";
            return Err(Problem::new(StatusCode::NOT_FOUND, detail));
        }
        let is_off = self.node().clients().is_some_and(|it| !it.are_served);
        if is_off && class == Class::Client && scope != Scope::InProcess {
            let detail = "the application that embeds this node has turned off its client API";
            return Err(Problem::new(StatusCode::NOT_FOUND, detail));
        }
        let raw_key = if let Route::Kv { raw_key } = route { Some(raw_key) } else { None };
        match route {
            Route::Batch
            | Route::Transaction
            | Route::KeyList
            | Route::Watch
            | Route::Cluster
            | Route::CollectionPage
            | Route::Hold
            | Route::Stage => {
                admit::admit_client(parts, &access)?;
            }
            _ => admit::admit(class, raw_key, parts, &access, has_tls)?,
        }
        if let Route::Planned(what) = route {
            return Err(Problem::not_yet(what));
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
            idempotency::check_absent(&parts.headers)?;
            self.check_member()?;
            self.turn(self.settings().timeout, pace).await;
            let result = batch::call(self, parts, upload).await;
            self.set_pace(result.as_ref(), pace);
            return result;
        }
        if let Route::Transaction = route {
            // Boxed to keep the futures of all other requests small.
            return Box::pin(transaction::call(self, parts, upload, pace)).await;
        }
        if !parts.method.is_safe() {
            conditions::check_unconditional(&parts.headers)?;
            idempotency::check_absent(&parts.headers)?;
        }
        let _share = match route.class() {
            Class::Client | Class::Peer | Class::Stream => {
                Some(self.request_slots(upload.token, 1)?)
            }
            // These take no request slot, so that an overloaded node can still be diagnosed.
            Class::Open | Class::Discovery | Class::Monitor | Class::Operator => {
                self.ignore(upload).await?;
                // The token may have been revoked while the body arrived.
                let has_tls = self.settings().tls.is_some();
                admit::admit(route.class(), None, parts, &self.node().access(), has_tls)?;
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
                self.with_room(answer, upload.sender())
            }
            Route::Watch => {
                self.check_member()?;
                watch::call(self, parts).await
            }
            Route::CollectionPage => {
                self.check_member()?;
                let answer = Box::pin(collection_page::call(self, parts, query)).await?;
                self.with_room(answer, upload.sender())
            }
            Route::Hold => collections::hold(self, parts, query).await,
            Route::Stage => Box::pin(collections::stage(self, parts, upload, query)).await,
            Route::Top => operator::top(self, parts, query).await,
            Route::Cluster | Route::AdminCluster => cluster::call(self, parts, query).await,
            Route::Overview => operator::overview(self, query).await,
            Route::Health => Ok(operator::health()),
            Route::Ready => operator::ready(self, query),
            Route::Metrics => {
                if self.node().is_changing_layout() {
                    operator::collect_usage(self).await; // for the bytes still to be moved
                }
                Ok(exposition::answer(&self.node().metrics(), &parts.headers))
            }
            Route::Page(DebugPage::Convergence) if parts.method == Method::POST => {
                operator::compare(self, query).await
            }
            Route::Page(page) => operator::page(self, page, parts, query),
            Route::Ring => operator::ring(self, query),
            Route::Snapshot => operator::snapshot(self).await,
            Route::Backup => operator::backup(self, query).await,
            Route::LastBackup => operator::last_backup(self, query),
            Route::Log => history::call(self, parts, query).await,
            Route::Suspend => operator::suspend(self, query).await,
            Route::Gone => operator::gone(self, query).await,
            Route::Clock => operator::clock(self, query).await,
            Route::FinishUpgrade => operator::finish_upgrade(self, query).await,
            Route::Layout => operator::layout(self, &parts.method, query).await,
            Route::Put => peers::put(self, upload).await,
            Route::Get => {
                peers::get(self, upload).await.and_then(|it| self.with_room(it, upload.sender()))
            }
            Route::Keys => peers::keys(self, upload).await,
            Route::Join => peers::join(self, query),
            Route::Node => peers::node(self, query),
            Route::Kv { .. }
            | Route::Batch
            | Route::Transaction
            | Route::Stream
            | Route::Planned(_) => {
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

        let method = &parts.method;
        let this = self.settings().node;
        let execution =
            kv::execute(self, || self.current_rights(parts), command.into(), upload, elapsed);
        let success = match &polled_key {
            Some(key) => {
                // A long poll occupies its connection for up to a minute, so it has a limit of its own.
                let _place =
                    self.poll_place(parts).inspect_err(|it| self.set_pace(Err(it), pace))?;
                let token = admit::bearer_token(&parts.headers);
                let poll =
                    revocation::while_readable(self.node(), token, key.as_bytes(), execution);
                // Boxed to keep the futures of all other requests small.
                let ended = Box::pin(Drain::interrupt(parts.extensions.get(), poll)).await;
                ended.ok_or_else(|| Problem::unavailable(Rejection::Stopping.to_string()))??
            }
            None => execution.await,
        };
        let poll = polled_key.as_ref().map(|key| (key, &self.memory().siblings));
        let mut result = match success {
            Ok(success) => kv::response(&success, &parts.headers, this, has_waited, poll),
            Err(problem) => kv::unless_not_modified(problem, &parts.headers),
        };
        if method != Method::HEAD {
            result = result.and_then(|response| match polled_key {
                Some(_) => self.with_shared_room(response, upload.sender()),
                None => self.with_room(response, upload.sender()),
            });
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
}

/// Whether a path reads or writes keys, so that any node can serve it. All other paths describe or change the addressed node.
pub(super) fn is_for_any_node(path: &str) -> bool {
    matches!(
        Route::of(path),
        Some(
            Route::Kv { .. }
                | Route::Batch
                | Route::Transaction
                | Route::KeyList
                | Route::Watch
                | Route::CollectionPage
                | Route::Hold
                | Route::Stage
        )
    )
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
            | Self::Transaction
            | Self::KeyList
            | Self::Cluster
            | Self::Watch
            | Self::CollectionPage
            | Self::Hold
            | Self::Stage
            | Self::Planned(_) => Class::Client,
            Self::Put | Self::Get | Self::Keys | Self::Join => Class::Peer,
            Self::Node => Class::Discovery,
            Self::Stream => Class::Stream,
            Self::Metrics
            | Self::Overview
            | Self::AdminCluster
            | Self::Top
            | Self::Page(DebugPage::Status) => Class::Monitor,
            Self::Page(_)
            | Self::Ring
            | Self::Snapshot
            | Self::Backup
            | Self::LastBackup
            | Self::Log
            | Self::Gone
            | Self::Suspend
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
            | Self::Transaction
            | Self::Hold
            | Self::Stage
            | Self::Put
            | Self::Get
            | Self::Keys
            | Self::Stream
            | Self::Snapshot
            | Self::Backup
            | Self::LastBackup
            | Self::Log
            | Self::Gone
            | Self::Suspend
            | Self::Clock
            | Self::FinishUpgrade => "POST",
            Self::Page(DebugPage::Convergence) => "GET, HEAD, POST",
            Self::Layout => "GET, HEAD, POST, DELETE",
            _ => "GET, HEAD",
        }
    }
}

#[cfg(test)]
mod tests;
