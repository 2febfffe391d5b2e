//! Executes the operations of Redis clients: a read as an atomic read, a plain `SET` as an atomic write, and anything else as an
//! update (`docs/design/redis.md`).

use std::{sync::Arc, time::Duration};

use quorate_quorum::{GetError, Outcome, PutError};
use quorate_record::{Key, MediaType, Record};
use quorate_redis::{
    Completion, Environment, Operation, Reply as RedisReply, Value, Waited, Watch, Workload,
};

use crate::{
    Command, Consistency, Expiry, MAX_TTL_MS, NoSpace, ReadCommand, ReadReply, RedisTransaction,
    Refusal, Rejection, Reply, RequestOptions, RootRead, Update, UpdateCommand, WriteCommand,
    operation::HOLD, options::age_ms,
};

/// An operation of a Redis client on a stored key.
///
/// A driver executes its [`command`](Self::command), and converts the reply with [`completion`](Self::completion).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisCall {
    /// The key under which the value is stored.
    pub key: Key,
    /// The commands on that key.
    pub operation: Arc<Operation>,
    /// Why the operation may not write, if it runs as a read.
    pub no_space: Option<Box<NoSpace>>,
    /// The part of its command's deadline that is used.
    pub age_ms: u16,
}

/// Operations that pass over more bytes than this are not applied on the event loop. It is about 2 ms of work on a collection.
pub const MAX_INLINE_BYTES: usize = 128 << 10;

impl RedisCall {
    /// A call of `operation` on the value that is stored under `key`.
    #[must_use]
    pub const fn new(key: Key, operation: Arc<Operation>) -> Self {
        Self { key, operation, no_space: None, age_ms: 0 }
    }

    /// Notes that its command has used `age` of its deadline, which may leave its script less time.
    #[doc(hidden)]
    pub fn set_age(&mut self, age: Duration) {
        self.age_ms = age_ms(age);
    }

    /// See [`set_age`](Self::set_age).
    #[doc(hidden)]
    #[must_use]
    pub fn age(&self) -> Duration {
        Duration::from_millis(self.age_ms.into())
    }

    /// The call to execute next if a script was rejected for lack of space. A script often leaves its key as it is, such as one
    /// that releases a lock which has expired. A read is enough for that, and if the script writes after all, the rejection stands.
    #[doc(hidden)]
    #[must_use]
    pub fn retry_as_read(&self, reply: &Reply) -> Option<Self> {
        let Reply::Rejected(Rejection::NoSpace(cause)) = reply else { return None };
        (self.operation.has_script() && self.operation.watch.is_none())
            .then(|| Self { no_space: Some(Box::new(cause.clone())), ..self.clone() })
    }

    /// The cheapest command that executes the operation. Its consistency is always atomic. `max_value_bytes` is the node's
    /// limit (`RequestSettings::max_value_bytes`).
    ///
    /// The caller must check the client's rights first. They apply to the key that the client has sent, not to the stored key.
    #[must_use]
    pub fn command(&self, mut options: RequestOptions, max_value_bytes: usize) -> Command {
        options.consistency = Some(Consistency::Atomic);
        let key = self.key.clone();
        let needs_no_round = self.operation.is_read_only() && self.operation.watch.is_none();
        if needs_no_round || self.no_space.is_some() {
            let of_root = RootRead::Redis(Box::new(self.clone()));
            return Command::Read(ReadCommand { options, of_root, ..ReadCommand::new(key) });
        }
        if let Some((value, ttl_ms @ (None | Some(..=MAX_TTL_MS)))) =
            self.operation.as_plain_set(max_value_bytes)
        {
            let write = WriteCommand::new(key, Some(value.clone()));
            let expiry = ttl_ms.map(Expiry::AfterMs);
            options.command_age_ms = Some(self.age_ms);
            return Command::Write(WriteCommand { expiry, options, ..write });
        }
        self.update_on(key, options)
    }

    /// The command that executes the operation in a round, even if it only reads. A round reserves memory for a large reply.
    #[doc(hidden)]
    #[must_use]
    pub fn update(&self, options: RequestOptions) -> Command {
        self.update_on(self.key.clone(), options)
    }

    fn update_on(&self, key: Key, mut options: RequestOptions) -> Command {
        options.command_age_ms = Some(self.age_ms);
        let update = Update::Redis(Arc::clone(&self.operation));
        Command::Update(UpdateCommand { key, update, expiry: None, condition: None, options })
    }

    /// Whether [`completion`](Self::completion) reads the time of its environment for this reply.
    #[must_use]
    pub fn needs_time(&self, reply: &Reply) -> bool {
        matches!(reply, Reply::Read(_)) && self.operation.uses_time()
    }

    /// Whether [`completion`](Self::completion) is quick enough for the event loop, given this reply.
    #[must_use]
    pub fn is_quick(&self, reply: &Reply) -> bool {
        let Reply::Read(read) = reply else { return true };
        is_quick([&*self.operation], read.receipt.found.as_ref())
    }

    /// Whether applying the operation to this root is quick enough for the event loop.
    pub fn is_quick_on_root(&self, root: &Value) -> bool {
        is_quick_on_root([&*self.operation], root)
    }

    /// The key as the client has sent it.
    pub fn name(&self) -> &[u8] {
        self.operation.key()
    }

    /// Whether the result depends on the time.
    pub fn uses_time(&self) -> bool {
        self.operation.uses_time()
    }

    /// Whether one of the commands is a script.
    pub fn has_script(&self) -> bool {
        self.operation.has_script()
    }

    /// The client and the script whose share of the workers a slow [`completion`](Self::completion) uses.
    #[doc(hidden)]
    #[must_use]
    pub fn workload(&self) -> Workload {
        Workload::of(self.operation.commands())
    }

    /// How the operation has ended, given the reply to its command.
    #[must_use]
    pub fn completion(&self, reply: Box<Reply>, environment: &Environment<'_>) -> Completion {
        let commands = self.operation.commands().len();
        match *reply {
            Reply::Redis(reply) => reply.completion,
            Reply::Written(_) => Completion::Applied(vec![RedisReply::OK; commands]),
            Reply::WriteFailed { failure, is_conditional: false, .. }
                if failure.lacks_only_version() =>
            {
                Completion::Applied(vec![RedisReply::OK; commands])
            }
            Reply::Read(ReadReply { receipt, media_type, .. }) => {
                let value = receipt.found.and_then(|record| value(record, media_type));
                // The read has decided that the value is alive, and a later one may do so again.
                let last_ms = value.as_ref().and_then(|it| it.expires_ms?.checked_sub(1));
                let mut environment = *environment;
                environment.aborts_at_other_key = true;
                environment.now_ms = environment.now_ms.min(last_ms.unwrap_or(u64::MAX));
                match (self.operation.apply(value, &environment), &self.no_space) {
                    (Ok(outcome), Some(cause)) if outcome.change.is_visible() => {
                        let rejection = Rejection::NoSpace(NoSpace::clone(cause));
                        Completion::Rejected(Self::error(&rejection.into()))
                    }
                    (Ok(outcome), _) => Completion::Applied(outcome.replies),
                    (Err(error), _) => Completion::Aborted(error),
                }
            }
            Reply::WriteFailed { failure, .. }
                if failure.error.outcome() == Outcome::Indeterminate =>
            {
                Completion::Unknown(failure.to_string())
            }
            failure => Completion::Rejected(Self::error(&failure)),
        }
    }

    /// The value in the reply to an atomic read, or the [error](Self::error) for the client.
    #[doc(hidden)]
    pub fn value(mut reply: Box<Reply>) -> Result<Option<Value>, RedisReply> {
        match &mut *reply {
            Reply::Read(read) => Ok(read
                .receipt
                .found
                .take()
                .and_then(|record| value(record, read.media_type.take()))),
            // The commands that get here need only the type of a collection.
            Reply::Rejected(Rejection::LargeCollection(it)) => {
                Ok(Some(Value::new(Default::default(), it.media_type.take(), it.expires_ms)))
            }
            _ => Err(Self::error(&reply)),
        }
    }

    /// The result in the reply to a [`Command::Wait`], or the [error](Self::error) for the client.
    #[doc(hidden)]
    pub fn waited(reply: Reply) -> Result<Waited, RedisReply> {
        match reply {
            Reply::Waited(waited) => Ok(waited),
            failure => Err(Self::error(&failure)),
        }
    }

    /// The error for a Redis client, given the reply to a command that has failed. Clients retry after `LOADING`, `TRYAGAIN` and
    /// `CLUSTERDOWN`, so those are used only if nothing was written.
    #[must_use]
    pub fn error(reply: &Reply) -> RedisReply {
        let code = |is_down| if is_down { "CLUSTERDOWN" } else { "TRYAGAIN" };
        match reply {
            Reply::WriteFailed { failure, .. }
                if failure.error.outcome() == Outcome::Indeterminate =>
            {
                RedisReply::indeterminate(failure)
            }
            Reply::WriteFailed { failure, .. } => {
                let is_down = matches!(failure.error, PutError::TooFewReplicas { .. });
                RedisReply::error(code(is_down && failure.reason.is_none()), failure)
            }
            Reply::ReadFailed(failure) => {
                let is_down = matches!(failure.error, GetError::TooFewReplicas { .. });
                RedisReply::error(code(is_down && failure.reason.is_none()), failure)
            }
            Reply::Rejected(why) => match why {
                Rejection::ValueTooLarge { bytes, limit_bytes } => {
                    RedisReply::value_too_large(*bytes, *limit_bytes)
                }
                Rejection::NotReady { .. } => RedisReply::error("LOADING", why),
                Rejection::NoSpace(_) | Rejection::ExceedsMemory { .. } => {
                    RedisReply::error("OOM", why)
                }
                Rejection::NotAMember | Rejection::StuckLock => {
                    RedisReply::error("CLUSTERDOWN", why)
                }
                Rejection::NoMemory => RedisReply::NO_MEMORY,
                Rejection::TooManyWaiters => RedisReply::TOO_MANY_WAITERS,
                Rejection::Refused(_) | Rejection::Stopping => RedisReply::error("TRYAGAIN", why),
                _ => RedisReply::store_error(why),
            },
            _ => RedisReply::indeterminate("the node returned an unexpected reply"),
        }
    }
}

impl RedisTransaction {
    /// How the transaction has ended, given the reply to the command.
    #[must_use]
    pub fn completion(reply: Reply) -> Completion {
        match reply {
            Reply::Redis(reply) => reply.completion,
            Reply::WriteFailed { failure, .. }
                if failure.error.outcome() == Outcome::Indeterminate =>
            {
                Completion::Unknown(failure.to_string())
            }
            Reply::WriteFailed { failure, .. } if failure.reason == Some(Refusal::DiskFull) => {
                Completion::Rejected(RedisReply::error("OOM", failure))
            }
            failure => Completion::Rejected(RedisCall::error(&failure)),
        }
    }
}

impl ReadReply {
    /// The state that a Redis client's `WATCH` has seen with this atomic read. `since_ms` is `Node::oldest_new_version_ms` from
    /// before the read.
    #[must_use]
    pub fn watch(&self, since_ms: u64) -> Watch {
        match &self.receipt.found {
            Some(record) if !record.is_absent() => Watch::Value(record.version),
            found => {
                let tombstone = found.as_ref().map(|it| it.version);
                // The coordinator of a recent round may hold a promise, and write with that older version.
                let deleted_ms = tombstone.map(|it| it.timestamp.wall_ms());
                let recent_ms = deleted_ms
                    .filter(|ms| Duration::from_millis(since_ms.saturating_sub(*ms)) <= 2 * HOLD);
                let hold_ms = HOLD.as_secs() * 1_000;
                let held_ms = recent_ms.map(|ms| ms.max(since_ms.saturating_sub(hold_ms)));
                Watch::Absent {
                    tombstone,
                    since_ms: held_ms.map_or(since_ms, |ms| ms.min(since_ms)),
                }
            }
        }
    }
}

/// Whether applying these operations to a record is quick enough for the event loop.
pub fn is_quick<'a>(
    operations: impl IntoIterator<Item = &'a Operation>,
    record: Option<&Record>,
) -> bool {
    let mut passes = 0_usize;
    let mut operation_bytes = 0;
    for operation in operations {
        let Some(more) = operation.passes_over_value() else { return false };
        passes += more;
        // A long argument is copied or parsed once, but many commands take time too.
        operation_bytes +=
            if more > 0 { operation.size_bytes() } else { 128 * operation.commands().len() };
    }
    let value_bytes = record.and_then(|it| it.value.as_ref()).map_or(0, |value| value.len());
    passes.saturating_mul(value_bytes + operation_bytes).max(operation_bytes) <= MAX_INLINE_BYTES
}

/// Like [`is_quick`], for a root.
pub fn is_quick_on_root<'a>(
    operations: impl IntoIterator<Item = &'a Operation>,
    root: &Value,
) -> bool {
    let bytes = |it: &Operation| it.is_independent_of_size().then(|| it.size_bytes());
    let bytes: Option<usize> = operations.into_iter().map(bytes).sum();
    bytes.is_some_and(|bytes| bytes + root.bytes.len() <= MAX_INLINE_BYTES)
}

/// The value of a record in its client-visible form.
pub fn value(record: Record, media_type: Option<MediaType>) -> Option<Value> {
    Some(Value::new(record.value?, media_type, record.expires_ms))
}
