//! Waits for the reply to a read or a write, and renders every reply other than a success as a [`Problem`].

use hyper::StatusCode;

use quorate_node::{
    Command, Condition, ReadReply, Refusal, Rejection, Reply, RequestFailure, RequestOptions,
    UpdateError, UpdateReply, WriteReply,
};
use quorate_quorum::{GetError, Outcome, PutError};
use quorate_record::{NodeId, Version};
use quorate_runtime::{PendingReply, Principal, Stopped};

use super::{idempotency, problem::Problem, receipt, sender::Observed, service::Service, update};

pub(super) const NO_MATCH: &str =
    "the value's version is not among those in If-Match, or the key has siblings";

/// The reply to a read or a write that has succeeded.
pub(super) struct Success {
    reply: Box<Reply>,
    /// Set if another node of the process has coordinated the request.
    pub(super) coordinator: Option<NodeId>,
    /// Whether it is the reply to an earlier request with the same idempotency key.
    pub(super) is_replayed: bool,
}

/// The contents of a [`Success`].
#[derive(Clone, Copy)]
pub(super) enum SuccessRef<'a> {
    Read(&'a ReadReply),
    Written(&'a WriteReply),
    Updated(&'a UpdateReply),
}

impl Success {
    pub(super) fn contents(&self) -> SuccessRef<'_> {
        match &*self.reply {
            Reply::Read(read) => SuccessRef::Read(read),
            Reply::Written(written) => SuccessRef::Written(written),
            Reply::Updated(updated) => SuccessRef::Updated(updated),
            _ => unreachable!("the reply is a success"),
        }
    }
}

/// A read or a write that the node is executing.
pub(super) struct Submitted {
    reply: PendingReply,
    request: Summary,
    observed: Option<Observed>,
}

/// The details of a command that are needed to build its error response.
struct Summary {
    options: RequestOptions,
    is_write: bool,
    /// Whether it is atomic whatever its options say.
    needs_majority: bool,
    /// Whether `consistency=plain` is valid for it.
    can_be_plain: bool,
    needs_absence: bool,
    has_idempotency_key: bool,
}

impl Submitted {
    pub(super) fn new(
        service: &Service,
        principal: &Principal,
        command: impl Into<Box<Command>>,
    ) -> Self {
        let command = command.into();
        Self {
            request: Summary::of(&command),
            observed: Observed::start(&command, principal),
            reply: service.node().execute(principal, command),
        }
    }

    pub(super) async fn reply(&mut self, service: &Service) -> Result<Success, Problem> {
        let reply = self.reply.boxed().await;
        if let (Some(observed), Ok(reply)) = (&self.observed, &reply) {
            observed.end(reply, service);
        }
        match reply {
            Ok(reply) => match (&*reply, self.request.is_write) {
                (Reply::Read(_), false) | (Reply::Written(_) | Reply::Updated(_), true) => {
                    Ok(Success { reply, coordinator: self.reply.coordinator(), is_replayed: false })
                }
                (Reply::Replayed(first), true) => self.request.replayed(first.clone(), service),
                _ => Err(self.request.failed(*reply, service)),
            },
            Err(Stopped) if self.request.is_write => {
                Err(with_outcome(Problem::failed(Stopped.to_string()), Outcome::Indeterminate))
            }
            Err(Stopped) => Err(Problem::unavailable(Stopped.to_string())),
        }
    }

    /// Like [`reply`](Self::reply), for the read of a [`RedisCall`](quorate_node::RedisCall), which then converts the reply.
    pub(super) async fn redis_reply(&mut self, service: &Service) -> Result<Box<Reply>, Problem> {
        let reply = self.reply.boxed().await.map_err(|it| Problem::unavailable(it.to_string()))?;
        if let Some(observed) = &self.observed {
            observed.end(&reply, service);
        }
        match *reply {
            Reply::Read(_) | Reply::Redis(_) => Ok(reply),
            failure => Err(self.request.failed(failure, service)),
        }
    }
}

impl Summary {
    fn of(command: &Command) -> Self {
        let has_idempotency_key = matches!(command, Command::Idempotent(_));
        let command = command.without_idempotency_key();
        let (is_write, condition) = match command {
            Command::Write(write) => (true, write.condition.as_ref()),
            Command::Update(update) => (true, update.condition.as_ref()),
            _ => (false, None),
        };
        let needs_majority = condition.is_some() || matches!(command, Command::Update(_));
        Self {
            options: command.options().copied().unwrap_or_default(),
            is_write,
            needs_majority,
            can_be_plain: !needs_majority && !has_idempotency_key,
            needs_absence: matches!(condition, Some(Condition::Absent)),
            has_idempotency_key,
        }
    }

    #[cold]
    fn replayed(&self, reply: Box<Reply>, service: &Service) -> Result<Success, Problem> {
        match *reply {
            Reply::Written(_) | Reply::Updated(_) => {
                Ok(Success { reply, coordinator: None, is_replayed: true })
            }
            _ => Err(self.failed(*reply, service).headers(idempotency::replayed(true))),
        }
    }

    fn failed(&self, reply: Reply, service: &Service) -> Problem {
        match reply {
            Reply::ReadFailed(failure) if !self.is_write => {
                self.naming_plain(read_error(&failure), service)
            }
            Reply::WriteFailed { failure, version, is_conditional } if self.is_write => {
                let version = version.map(|version| version.to_string());
                let problem = write_error(&failure);
                if is_conditional {
                    problem.field("version", version)
                } else if failure.is_contended() {
                    problem
                } else {
                    self.naming_plain(problem, service)
                }
            }
            Reply::ConditionFailed { current } => condition_failed(current, self.needs_absence),
            // Such a write runs as a transaction, which cannot lock a key that was written with a context, even if it has one value.
            Reply::NotUpdated(UpdateError::Siblings) if self.has_idempotency_key => {
                let detail = "the key was written with a context; replace its value without a context \
                              and without an idempotency key first";
                let problem =
                    Problem::new(StatusCode::CONFLICT, detail).field("reason", "siblings");
                with_outcome(problem, Outcome::Rejected)
            }
            Reply::NotUpdated(error) => update::not_updated(error),
            Reply::Rejected(
                why @ (Rejection::Invalid { .. }
                | Rejection::Forbidden
                | Rejection::IdempotencyKeyReused
                | Rejection::LargeCollection(_)
                | Rejection::LostPage(_)),
            ) => rejection(&why),
            Reply::Rejected(why @ Rejection::NotReady { .. }) => {
                self.not_started(self.naming_plain(rejection(&why), service), service)
            }
            Reply::Rejected(why) => self.not_started(rejection(&why), service),
            _ => unexpected_reply(),
        }
    }

    /// Names the alternative for an atomic request that has reached too few owners.
    fn naming_plain(&self, problem: Problem, service: &Service) -> Problem {
        let rules = service.node().rules();
        let is_atomic = if self.is_write {
            rules.is_write_atomic(&self.options)
        } else {
            rules.is_read_atomic(&self.options)
        };
        if !(is_atomic && self.can_be_plain) {
            return problem;
        }
        problem.with_advice(
            "an atomic request needs a majority of the key's owners, and consistency=plain can use other nodes, without ordering",
        )
    }

    /// Adds the response fields that tell the client that no replica has seen the request.
    fn not_started(&self, mut problem: Problem, service: &Service) -> Problem {
        if let Ok(quorum) = service.node().rules().quorum(&self.options, self.needs_majority) {
            problem = with_acks(problem, if self.is_write { quorum.w() } else { quorum.r() }, 0);
        }
        if self.is_write { with_outcome(problem, Outcome::Rejected) } else { problem }
    }
}

/// Adds the quorum and outcome fields to a `503` for a command that never reached the node. Other
/// statuses are returned unchanged.
pub(super) fn not_started(problem: Problem, command: &Command, service: &Service) -> Problem {
    match problem.status() {
        StatusCode::SERVICE_UNAVAILABLE => Summary::of(command).not_started(problem, service),
        _ => problem,
    }
}

/// The error response for a command that the node rejected.
pub(super) fn rejection(rejection: &Rejection) -> Problem {
    let detail = rejection.to_string();
    match rejection {
        Rejection::Invalid { option, .. } => Problem::bad(option, detail),
        Rejection::ValueTooLarge { limit_bytes, .. } => Problem::too_large(*limit_bytes),
        Rejection::Forbidden => Problem::new(StatusCode::FORBIDDEN, detail),
        Rejection::TooManySiblings { .. } => Problem::new(StatusCode::CONFLICT, detail),
        Rejection::NotAMember => Problem::unavailable(detail).field("reason", "not_a_member"),
        Rejection::TooManyPolls | Rejection::TooManyWatches | Rejection::NoMemory => {
            Problem::overloaded(detail)
        }
        Rejection::Refused(why) => refusal(why),
        Rejection::LargeCollection(collection) => large_collection(detail)
            .field("version", collection.version.to_string())
            .field("content_type", collection.media_type.as_ref().map(|it| it.as_str()))
            .field("expires_ms", collection.expires_ms)
            .field("elements", collection.elements)
            .field("bytes", collection.bytes)
            .headers(receipt::version(&collection.version))
            .headers(super::value::expires(collection.expires_ms)),
        Rejection::LostPage(_) => {
            Problem::new(StatusCode::CONFLICT, detail).field("reason", "lost_page")
        }
        Rejection::IdempotencyKeyReused => Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
            .field("reason", "idempotency_key_reused"),
        Rejection::ResponseTooLarge { limit_bytes } => {
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail).field("limit_bytes", *limit_bytes)
        }
        Rejection::NoSpace(_) | Rejection::ExceedsMemory { .. } => {
            Problem::new(StatusCode::INSUFFICIENT_STORAGE, detail)
        }
        _ => Problem::unavailable(detail),
    }
}

/// The error response for a peer request that this replica rejected.
pub(super) fn refusal(refusal: &Refusal) -> Problem {
    let detail = refusal.to_string();
    match refusal {
        Refusal::NotOwner => Problem::new(StatusCode::MISDIRECTED_REQUEST, detail),
        Refusal::TooFarAhead | Refusal::Malformed => Problem::new(StatusCode::BAD_REQUEST, detail),
        Refusal::TooLate => Problem::new(StatusCode::GATEWAY_TIMEOUT, detail),
        Refusal::Overloaded => Problem::overloaded(detail),
        _ => Problem::unavailable(detail),
    }
}

pub(super) fn large_collection(detail: String) -> Problem {
    Problem::new(StatusCode::CONFLICT, detail).field("reason", "large_collection")
}

pub(super) fn unexpected_reply() -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the node returned an unexpected reply")
}

pub(super) fn with_acks(problem: Problem, needed: usize, acked: usize) -> Problem {
    problem.field("needed", needed).field("acked", acked)
}

pub(super) fn with_outcome(problem: Problem, outcome: Outcome) -> Problem {
    let outcome = match outcome {
        Outcome::Rejected => "rejected",
        Outcome::Indeterminate => "indeterminate",
    };
    problem.field("outcome", outcome)
}

pub(super) fn condition_failed(current: Option<Version>, needs_absence: bool) -> Problem {
    let detail = match current {
        Some(_) if needs_absence => "the key already has a value",
        Some(_) => NO_MATCH,
        None => "the key has no value",
    };
    Problem::new(StatusCode::PRECONDITION_FAILED, detail)
        .field("current", current.map(|version| version.to_string()))
        .headers(current.iter().flat_map(receipt::version))
}

pub(super) fn write_error(failure: &RequestFailure<PutError>) -> Problem {
    let (has_timed_out, needed, acked) = match failure.error {
        PutError::TimedOut { needed, acked, .. } => (true, needed, acked),
        PutError::TooFewReplicas { needed, acked, .. }
        | PutError::ClockTooFar { needed, acked, .. } => (false, needed, acked),
    };
    let detail = if acked >= needed && !has_timed_out && !failure.is_contended() {
        // A conditional write can get promises from a majority and still have an unknown outcome.
        "the replicas responded, but the outcome of the write could not be determined".into()
    } else {
        failure.to_string()
    };
    let problem = match failure.error.outcome() {
        _ if has_timed_out => Problem::new(StatusCode::GATEWAY_TIMEOUT, detail),
        Outcome::Rejected => Problem::unavailable(detail),
        Outcome::Indeterminate => Problem::failed(detail),
    };
    with_outcome(with_acks(problem, needed, acked), failure.error.outcome())
}

fn read_error(failure: &RequestFailure<GetError>) -> Problem {
    let detail = failure.to_string();
    match failure.error {
        GetError::TimedOut { needed, answered } => {
            with_acks(Problem::new(StatusCode::GATEWAY_TIMEOUT, detail), needed, answered)
        }
        GetError::TooFewReplicas { needed, answered } => {
            with_acks(Problem::unavailable(detail), needed, answered)
        }
    }
}
