//! The state that all routes share: the node, the limits, and the log of failed requests.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::{
    Method, StatusCode,
    body::Body as _,
    header::{CACHE_CONTROL, CONNECTION, HeaderValue, X_CONTENT_TYPE_OPTIONS},
    http::request::Parts,
};
use quorate_listener::{Limit, Outage, Permit, Threads, Throttle};
use quorate_node::{
    Rejection,
    internal::{Buffer, Denied, Holder, Lane, Quota, ReadyFor, Sender, TokenId},
};
use quorate_runtime::{Principal, SMALL_VALUE_BYTES};
use tokio::time::{self, Instant, sleep_until};

use super::{
    Answer, HttpSettings, NodeApi, admit, batch,
    body::{Received, Upload},
    connection::{Pace, Spread},
    failure,
    hosts::Hosts,
    memory::{Memory, SHORT_PARTS},
    problem::Problem,
    revocation, sender,
    trace::{self, ShownPath},
};

/// The state that all connections share.
pub(crate) struct Service {
    node: Arc<dyn NodeApi>,
    hosts: Hosts,
    requests: Limit,
    batches: Limit,
    polls: Limit,
    watches: Limit,
    inspections: Limit,
    memory: Memory,
    log: Throttle,
    outage: Mutex<Outage>,
    started: Instant,
    spread: Spread,
    threads: Option<Threads>,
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

/// The `Cache-Control` value of responses. They must not be cached, because values and node status
/// can change at any time.
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

impl Service {
    pub(super) fn new(node: Arc<dyn NodeApi>) -> Self {
        let settings = node.settings();
        Self {
            hosts: Hosts::new(&settings.allowed_hosts),
            requests: Limit::new(Quota::above(settings.max_in_flight)),
            batches: batch::slots::limit(settings.max_in_flight),
            polls: Limit::new(Quota::within(max_polls(settings.max_connections))),
            watches: Limit::new(Quota::within(MAX_WATCHES)),
            inspections: Limit::new(Quota::within(MAX_INSPECTIONS)),
            memory: Memory::new(&*node),
            log: Throttle::default(),
            outage: Mutex::default(),
            started: Instant::now(),
            spread: Spread::default(),
            threads: node.clients().and_then(|it| Some(it.process.as_ref()?.threads::<Self>())),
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

    /// `None` if the node is alone in its process.
    pub(super) fn threads(&self) -> Option<&Threads> {
        self.threads.as_ref()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.node.is_stopping()
    }

    /// Receives a body. A large one waits for memory, for at most three quarters of the request's `timeout`.
    pub(super) async fn collect(
        &self,
        upload: &mut Upload,
        most_bytes: usize,
        timeout: Option<Duration>,
    ) -> Result<Received, Problem> {
        let memory = (&self.memory, timeout.unwrap_or(self.settings().timeout) * 3 / 4);
        upload
            .collect(most_bytes, &self.settings().limits, memory, |it| self.evicts_upload(it))
            .await
    }

    /// Like [`collect`](Self::collect), for a body that will be parsed. One whose announced size can never fit is not buffered.
    pub(super) async fn collect_items(
        &self,
        upload: &mut Upload,
        most_bytes: usize,
        timeout: Option<Duration>,
    ) -> Result<Received, Problem> {
        if let Some(bytes) = upload.announced_bytes().filter(|it| *it <= most_bytes)
            && let Err(why) = self.memory.check_items_fit(bytes)
        {
            upload.drop_for_memory();
            return Err(failure::rejection(&why));
        }
        self.collect(upload, most_bytes, timeout).await
    }

    /// The client that has sent a request, as the holder of permits; `None` if it lacks a client token.
    pub(super) fn holder(&self, parts: &Parts) -> Option<Holder> {
        let access = self.node.access();
        let client = admit::client(parts, &access);
        (client != Principal::nobody()).then(|| access.holder(&client))
    }

    /// How many connections beyond `max_connections` operators and light tokens may keep. Most extra ones remain for probes and peers.
    pub(super) fn reserved_connections(&self) -> usize {
        self.light_connections() + self.light_connections() / 4
    }

    /// The part of the reserved connections that light tokens may use. The rest stays free for operators.
    pub(super) fn light_connections(&self) -> usize {
        self.settings().limits.max_refusals / 4
    }

    /// Takes `count` of the `max_in_flight` request slots, or fails with `503`.
    pub(super) fn request_slots(&self, token: TokenId, count: usize) -> Result<Permit, Problem> {
        let permit = self.requests.try_take(Holder::new(token, Lane::Ordinary), count);
        permit.map_err(|_| Problem::overloaded("too many requests at once"))
    }

    /// Waits until a batch may run, or fails with `503` after three quarters of its `timeout`.
    pub(super) async fn batch_turn(
        &self,
        token: TokenId,
        body_bytes: usize,
        timeout: Duration,
    ) -> Result<Permit, Problem> {
        // Boxed to keep the futures of all other requests small.
        Box::pin(time::timeout(
            timeout * 3 / 4,
            batch::slots::take(&self.batches, token, body_bytes),
        ))
        .await
        .map_err(|_| Problem::overloaded("too many batches and transactions at once"))
    }

    /// Takes one of the slots for long polls, or fails with `503`.
    pub(super) fn poll_place(&self, parts: &Parts) -> Result<Permit, Problem> {
        self.slot_of(&self.polls, parts, &Rejection::TooManyPolls)
    }

    /// Takes a slot for a watch and one for a long poll, or fails with `503`.
    pub(super) fn watch_place(&self, parts: &Parts) -> Result<[Permit; 2], Problem> {
        let take = |slots| self.slot_of(slots, parts, &Rejection::TooManyWatches);
        Ok([take(&self.watches)?, take(&self.polls)?])
    }

    fn slot_of(&self, slots: &Limit, parts: &Parts, full: &Rejection) -> Result<Permit, Problem> {
        let token = admit::bearer_token(&parts.headers);
        let access = self.node.access();
        slots.try_take(access.holder(&access.client(token)), 1).map_err(|cause| match cause {
            Denied::Full => Problem::overloaded(full.to_string()),
            Denied::ShareUsed => {
                let text = "this token has too many long polls and watches on this node";
                sender::note_limited(self, token, text);
                Problem::overloaded(text)
            }
        })
    }

    /// Decides whether a stalled upload must end because others need its memory or its request slot, and logs that.
    fn evicts_upload(&self, is_memory_needed: bool) -> bool {
        let slots = self.settings().max_in_flight;
        let is_needed = is_memory_needed || self.requests.used() > slots - slots / SHORT_PARTS;
        if is_needed {
            sender::note_limited(
                self,
                None,
                "ending a stalled HTTP upload, because others need its memory or its slot",
            );
        }
        is_needed
    }

    /// Logs that a stalled response ends because others need its memory.
    pub(super) fn note_evicted_response(&self) {
        sender::note_limited(
            self,
            None,
            "closing an HTTP connection that does not read its response, because others need its memory",
        );
    }

    /// Takes one of the slots for comparing the replicas of a key, or fails with `503`.
    pub(super) fn inspection_place(&self) -> Result<Permit, Problem> {
        self.inspections
            .try_take(Holder::SOLE, 1)
            .map_err(|_| Problem::overloaded("too many requests for replicas"))
    }

    pub(super) async fn ignore(&self, upload: &mut Upload) -> Result<(), Problem> {
        self.collect_unexpected(upload).await.map(drop)
    }

    /// Receives the body of a request that should have none.
    pub(super) async fn collect_unexpected(&self, upload: &mut Upload) -> Result<Bytes, Problem> {
        upload
            .collect_unexpected(&self.settings().limits, &self.memory, |it| self.evicts_upload(it))
            .await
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

    pub(super) const fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Reserves memory for a large response until it is written, so that slow readers cannot
    /// exhaust the node's memory.
    ///
    /// # Errors
    /// `503` with `Retry-After` if the memory is exceeded. Clients retry on that header, so use
    /// this only for requests that have changed nothing.
    pub(super) fn with_room(&self, mut answer: Answer, sender: Sender) -> Result<Answer, Problem> {
        let bytes = answer.body().size_hint().exact().and_then(|len| usize::try_from(len).ok());
        if let Some(bytes) = bytes.filter(|bytes| *bytes > FREE_ANSWER_BYTES) {
            let mut held = self.memory.reservation(Buffer::Replies, sender);
            if !held.set(bytes) {
                return Err(no_memory());
            }
            answer.extensions_mut().insert(Arc::new(held));
        }
        Ok(answer)
    }

    /// Like [`with_room`](Self::with_room), for the response to a long poll. The polls that a write wakes send one copy of its value.
    pub(super) fn with_shared_room(
        &self,
        mut answer: Answer,
        sender: Sender,
    ) -> Result<Answer, Problem> {
        // The body is a single frame, and its clone refers to the same bytes.
        let frame = answer.body().clone().frame().now_or_never().flatten();
        let body = frame.and_then(|it| it.ok()?.into_data().ok());
        if let Some(body) = body.filter(|it| it.len() > FREE_ANSWER_BYTES) {
            let held = self.memory.reserve_shared(body, sender).ok_or_else(no_memory)?;
            answer.extensions_mut().insert(held);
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
    pub(super) fn check_member(&self) -> Result<(), Problem> {
        match self.node.elsewhere() {
            Some(elsewhere) => Err(Problem::unavailable("").instead_at(elsewhere)),
            None => Ok(()),
        }
    }

    /// Logs server errors, with rate limiting. A readiness probe that reports "not ready" is not
    /// logged.
    fn log(&self, problem: &Problem, parts: &Parts) {
        let status = problem.status();
        let path = parts.uri.path();
        if status == StatusCode::UNAUTHORIZED && admit::bearer_token(&parts.headers).is_some() {
            sender::note_failed_login(self);
        }
        if status.is_server_error()
            && status != StatusCode::NOT_IMPLEMENTED
            && !matches!(path, "/ready" | "/")
            && let Some(left_out) = self.log.pass(self.started.elapsed().as_secs())
        {
            let status = status.as_u16();
            let path = ShownPath::without_key(path);
            let method = &parts.method;
            let detail = problem.detail();
            let trace = trace::of(&parts.headers).map(tracing::field::display);
            tracing::warn!(status, %method, %path, detail, left_out, trace, "request failed");
        }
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
    pub(super) fn set_pace(&self, result: Result<&Answer, &Problem>, pace: &Pace) {
        match result {
            Err(problem) if problem.is_overload() => {
                pace.refuse(Instant::now(), self.spread.next());
            }
            _ => pace.forget(),
        }
    }

    pub(super) fn client(&self, parts: &Parts) -> Principal {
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

pub(super) fn status_of(result: Result<&Answer, &Problem>) -> StatusCode {
    result.map_or_else(Problem::status, Answer::status)
}

pub(super) fn no_memory() -> Problem {
    Problem::overloaded(Rejection::NoMemory.to_string())
}

/// How many connections may wait in a long poll.
fn max_polls(max_connections: usize) -> usize {
    max_connections - max_connections.div_ceil(4).min(MAX_RESERVED_CONNECTIONS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_polls_never_get_all_connections() {
        assert_eq!([0, 1, 2, 8, 1024, 4096].map(max_polls), [0, 0, 1, 6, 768, 3840]);
    }
}
