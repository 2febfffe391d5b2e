//! Executes a command, and retries it as long as it is certain that the failed attempts had no
//! effect, or it has an idempotency key.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Consistency, GetOptions, PutOptions, Replicas};
use quorate_node::{
    Command, Rejection, Reply, RequestOptions, RequestRules, Scope, TransactionItem,
};
use quorate_quorum::Outcome;
use quorate_record::Key;
use quorate_runtime::Principal;
use quorate_server::internal::{self as metrics, Operation};
use quorate_transfer::Retry;
use tokio::time::Instant;

use super::{Node, NodeError, error::Cause};

/// How long a request without a timeout is retried, for example while a new cluster is starting.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(10);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) const NOT_RUNNING: &str = "the node is not running";

impl Node {
    /// Executes a command with retries, and returns its reply. A failed condition and a lost
    /// watch position count as replies, not as errors. The timeout in the command's options applies to all attempts
    /// together.
    pub(super) async fn execute(&self, command: Command) -> Result<Reply, NodeError> {
        let timeout = command.options().and_then(|options| options.timeout);
        let started = Instant::now();
        let (command, limit) = self.prepare_retries(command)?;
        let attempts = self.retry(limit, |time_left| {
            let mut command = command.clone();
            if let Some(options) = command.options_mut() {
                options.timeout = timeout.map(|_| within_limits(time_left));
            }
            command
        });
        let result = attempts.await;
        if let Some(operation) = operation(command.without_idempotency_key()) {
            self.node.record_request(operation, outcome(&result), started.elapsed());
        }
        result
    }

    /// Executes an operator's command once. Returns `None` if the node is not running.
    pub(super) async fn operate(&self, command: Command) -> Option<Reply> {
        self.node.execute(&Principal::operator(), command)?.await.ok()
    }

    /// Retries for up to `limit`. `command` builds each attempt from the time that is left.
    pub(super) async fn retry(
        &self,
        limit: Duration,
        command: impl Fn(Duration) -> Command,
    ) -> Result<Reply, NodeError> {
        let retry = Retry::start(limit, RETRY_INTERVAL);
        let mut indeterminate = None;
        loop {
            let command = command(retry.time_left());
            let is_idempotent = matches!(command, Command::Idempotent(_));
            let has_time = || retry.has_time_for_pauses(1);
            match self.attempt(command).await {
                Ok(reply) => return Ok(reply),
                Err(NodeError::Unavailable(_)) if has_time() => {}
                Err(error @ NodeError::Indeterminate(_)) if is_idempotent && has_time() => {
                    indeterminate = Some(error);
                }
                // If any attempt has an unknown outcome, so has the request.
                Err(error) => return Err(indeterminate.unwrap_or(error)),
            }
            retry.pause().await;
        }
    }

    async fn attempt(&self, command: Command) -> Result<Reply, NodeError> {
        let is_write = match command.scope() {
            Scope::Items(items) => items.iter().any(TransactionItem::is_write),
            scope => matches!(scope, Scope::WriteKey(_)),
        };
        let pending = self.node.execute(&Principal::client(), command);
        match pending.ok_or_else(|| unavailable(NOT_RUNNING))?.await {
            Ok(Reply::Replayed(first)) => Ok(*first),
            Ok(Reply::WriteFailed { failure, .. }) => {
                let cause = failure.to_string().into();
                Err(match failure.error.outcome() {
                    Outcome::Rejected => NodeError::Unavailable(cause),
                    Outcome::Indeterminate => NodeError::Indeterminate(cause),
                })
            }
            Ok(Reply::ReadFailed(failure)) => Err(unavailable(failure.to_string())),
            Ok(Reply::Listed(page)) if page.is_overloaded => {
                Err(unavailable("the nodes are too busy to list their keys"))
            }
            Ok(reply @ Reply::Rejected(Rejection::PositionGone)) => Ok(reply),
            Ok(Reply::Rejected(rejection)) => Err(rejected(rejection)),
            Ok(reply) => Ok(reply),
            Err(stopped) if is_write => Err(NodeError::Indeterminate(stopped.into())),
            Err(stopped) => Err(unavailable(stopped)),
        }
    }

    pub(super) fn read_options(&self, options: &GetOptions) -> RequestOptions {
        let mut all = self.options(options.consistency);
        all.r = options.r.map(replicas);
        all.sloppy = options.sloppy;
        all.timeout = options.timeout;
        global_if_sized(all)
    }

    pub(super) fn write_options(&self, options: &PutOptions) -> RequestOptions {
        let mut all = self.options(options.consistency);
        all.w = options.w.map(replicas);
        all.sloppy = options.sloppy;
        all.timeout = options.timeout;
        global_if_sized(all)
    }

    fn options(&self, consistency: Option<Consistency>) -> RequestOptions {
        let mut options = RequestOptions { needs_ready_cluster: true, ..RequestOptions::default() };
        options.consistency = consistency
            .map(|level| match level {
                Consistency::Eventual => quorate_node::Consistency::Eventual,
                Consistency::Quorum => quorate_node::Consistency::Quorum,
                Consistency::Atomic => quorate_node::Consistency::Atomic,
            })
            .or(self.consistency);
        options
    }
}

/// The label of a command in the metrics, which is that of its HTTP request. Lists and watches have none.
fn operation(command: &Command) -> Option<Operation> {
    match command {
        Command::Read(_) => Some(Operation::Get),
        Command::Write(write) if write.value.is_some() => Some(Operation::Put),
        Command::Write(_) => Some(Operation::Delete),
        Command::Transaction(it) if !it.items.iter().any(TransactionItem::is_write) => {
            Some(Operation::Get)
        }
        Command::Update(_) | Command::Transaction(_) => Some(Operation::Update),
        _ => None,
    }
}

const fn outcome(result: &Result<Reply, NodeError>) -> metrics::Outcome {
    match result {
        Err(NodeError::Unavailable(_) | NodeError::Indeterminate(_)) => metrics::Outcome::Failed,
        Err(_)
        | Ok(Reply::ConditionFailed { .. } | Reply::NotUpdated(_) | Reply::ItemFailed { .. }) => {
            metrics::Outcome::Refused
        }
        Ok(_) => metrics::Outcome::Answered,
    }
}

/// Drops the default of a local quorum, for a request that involves all zones.
pub(super) fn global(mut options: RequestOptions) -> RequestOptions {
    options.consistency.take_if(|it| *it == quorate_node::Consistency::Local);
    options
}

fn global_if_sized(options: RequestOptions) -> RequestOptions {
    let has_quorum = options.r.is_some() || options.w.is_some() || options.sloppy == Some(true);
    if has_quorum { global(options) } else { options }
}

pub(super) fn to_key(bytes: impl AsRef<[u8]>) -> Result<Key, NodeError> {
    Ok(Key::new(Bytes::copy_from_slice(bytes.as_ref()))?)
}

/// Clamps `duration` to the range that a node accepts as a command's timeout or long-poll wait.
pub(super) fn within_limits(duration: Duration) -> Duration {
    duration.clamp(Duration::from_millis(1), RequestRules::MAX_DURATION)
}

const fn replicas(count: Replicas) -> quorate_node::Replicas {
    match count {
        Replicas::Count(count) => quorate_node::Replicas::Count(count),
        Replicas::One => quorate_node::Replicas::Count(1),
        Replicas::Quorum => quorate_node::Replicas::Majority,
        Replicas::All => quorate_node::Replicas::All,
    }
}

fn rejected(rejection: Rejection) -> NodeError {
    match rejection {
        Rejection::ValueTooLarge { bytes, limit_bytes } => {
            NodeError::ValueTooLong { bytes, limit_bytes }
        }
        Rejection::TooManySiblings { .. } => NodeError::TooManySiblings(rejection.to_string()),
        Rejection::LargeCollection(_) => NodeError::LargeCollection(rejection.to_string()),
        Rejection::Invalid { .. }
        | Rejection::LostPage(_)
        | Rejection::IdempotencyKeyReused
        | Rejection::ResponseTooLarge { .. } => NodeError::BadRequest(rejection.to_string()),
        _ => unavailable(rejection),
    }
}

pub(super) fn unavailable(cause: impl Into<Cause>) -> NodeError {
    NodeError::Unavailable(cause.into())
}
