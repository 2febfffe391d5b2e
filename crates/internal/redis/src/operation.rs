//! The commands for one key, and their effect on its value.

use std::time::Duration;

use bytes::Bytes;
use quorate_record::{MAX_VALUE_BYTES, Version};
use smallvec::SmallVec;

use crate::{
    Command, ErrorKind, Family, Reply, ScriptEngine, Value,
    collection::{Paging, ROOT_TOO_LARGE},
    error::{self, CommandError},
    family::{
        KeyState, keys,
        script::{self, OneKey},
        string,
    },
    transaction_limits::TransactionLimits,
    workload::TokenId,
};

/// The maximum [size](Reply::size_bytes) of the replies of one operation: the largest value, and a
/// few small replies.
pub const MAX_REPLY_BYTES: usize = MAX_VALUE_BYTES + (16 << 10);

/// The CPU time that commands have in addition to that of scripts, so that a low limit for scripts does not fail a large `MULTI`.
const COMMAND_TIME: Duration = Duration::from_millis(500);

const TOO_SLOW: Reply = error::typed(
    ErrorKind::TransactionLimit,
    "ERR the transaction ran for too long, and nothing was written; divide it, or raise \
     max_transaction_bytes or redis_script_time_limit_ms",
);
/// Aborts an operation that is too slow, but would have more time as a transaction. A pipeline then runs it as a transaction.
pub(crate) const TOO_SLOW_FOR_ONE_KEY: Reply = error::typed(
    ErrorKind::OneKeyLimit,
    "ERR the commands for one key exceed redis_script_time_limit_ms, and nothing was written",
);
/// Aborts an operation, which a pipeline then runs as a transaction.
pub(crate) const REPLY_TOO_LARGE: Reply = error::typed(
    ErrorKind::OneKeyLimit,
    "ERR the replies for one key exceed 8 MiB, and nothing was written",
);

/// Commands that apply to one key, in order and as one atomic step.
///
/// An operation is only data. To send it to another node, send its key, its public fields and the
/// [arguments](Command::args) of its commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    key: Bytes,
    pub(crate) commands: SmallVec<Command, 1>,
    /// The caller applies the operation only if the key is still in this state.
    pub watch: Option<Watch>,
    /// Whether the client may only read the key. A write in a script then fails with `NOPERM`.
    pub forbids_writes: bool,
    /// Whether the commands are separate requests. If the store fails one, the operation is aborted, so that no later one runs.
    pub is_batch: bool,
}

/// The state of a key when `WATCH` read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watch {
    /// The key had the value with this version.
    Value(Version),
    /// The key had no value.
    Absent {
        /// The version of its tombstone, if it had one.
        tombstone: Option<Version>,
        /// No later write has a version from before this time, in milliseconds since the Unix epoch.
        since_ms: u64,
    },
}

/// Enough to build the largest reply of a transaction from the shortest members.
const MAX_BUILT_BYTES: usize = 128 << 20;

/// Everything besides the value that the outcome of an [`Operation`] depends on.
#[derive(Clone, Copy)]
pub struct Environment<'a> {
    /// The time in milliseconds since the Unix epoch. A value that has expired by then is absent.
    pub now_ms: u64,
    /// Determines the choices of commands such as `SPOP`, and the random numbers of scripts.
    pub seed: u64,
    /// A command fails if it would make the value larger than this.
    pub max_value_bytes: usize,
    /// The interpreter. Without one, scripts fail.
    pub scripts: Option<&'a dyn ScriptEngine>,
    /// A monotonic clock, with which an operation that runs for too long is aborted.
    pub elapsed: &'a dyn Fn() -> Duration,
    /// The clock of `TIME` in scripts, in microseconds since the Unix epoch. The default is `now_ms`.
    pub clock_us: Option<&'a dyn Fn() -> u64>,
    /// Whether scripts may publish. Their replies are then [`Reply::Deferred`].
    pub has_pubsub: bool,
    /// Whether a script that uses another key aborts its whole operation, so that this can run again as a transaction. So does a
    /// command whose root, reply or time exceeds the limits of an operation.
    pub aborts_at_other_key: bool,
    /// The memory for the results that commands on several keys build. The collections that they keep decoded take as much again.
    pub max_built_bytes: usize,
    /// See [`Script::max_heap_bytes`](crate::Script::max_heap_bytes).
    pub max_heap_bytes: usize,
    /// The access to large collections.
    pub paging: Option<&'a Paging>,
    /// The limits that derive from `max_transaction_bytes`.
    pub limits: TransactionLimits,
    /// The CPU clock of the thread. With it, time that other threads take does not count against an operation.
    pub cpu_time: Option<&'a dyn Fn() -> Duration>,
    /// The value of `redis_script_time_limit_ms`.
    pub time_limit: Duration,
}

/// The result of applying an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The write that must be stored before the replies are sent.
    pub change: Change,
    /// One reply for each command.
    pub replies: Vec<Reply>,
}

/// The effect of an [`Operation`] on its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// No command has written the key.
    Keep,
    /// The key has this value. It may equal the old one, and still counts as a change for `WATCH`.
    Put(Value),
    /// The key is deleted.
    Delete,
    /// A command has deleted the key, which was absent. That is no change for `WATCH`, but an undo must not restore the key.
    DeleteAgain,
}

impl Change {
    /// Whether clients can tell it from [`Keep`](Self::Keep).
    #[must_use]
    pub const fn is_visible(&self) -> bool {
        matches!(self, Self::Put(_) | Self::Delete)
    }
}

/// How an [`Operation`] has ended in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completion {
    /// It was applied, and has one reply for each command.
    Applied(Vec<Reply>),
    /// It was not applied, because the watched key has changed.
    WatchFailed,
    /// Its commands cannot be applied together to this value. Nothing was written.
    Aborted(Reply),
    /// The store could not execute it. Nothing was written.
    Rejected(Reply),
    /// It may have been applied, or may still be. The text is the cause.
    Unknown(String),
}

impl Completion {
    /// The error for a write that would discard siblings that it has not seen.
    pub const SIBLINGS: Reply = error::of_store(
        "ERR the key has several values; replace them with SET, or resolve its siblings over HTTP",
    );

    /// Whether a command has failed because a root would be too large.
    #[must_use]
    pub fn exceeds_root(&self) -> bool {
        let is_it = |reply: &Reply| {
            matches!(
                reply.error_kind(),
                Some(ErrorKind::OneKeyRootLimit | ErrorKind::TransactionRootLimit)
            )
        };
        match self {
            Self::Applied(replies) => replies.iter().any(is_it),
            Self::Aborted(error) => is_it(error),
            _ => false,
        }
    }

    /// Whether it has a rejection whose remedy is a higher `max_transaction_bytes`. An operation that will run again as a
    /// transaction has none.
    #[must_use]
    pub fn exceeds_transaction_limits(&self) -> bool {
        match self {
            Self::Applied(replies) => replies.iter().any(Reply::exceeds_transaction_limits),
            Self::Aborted(error) | Self::Rejected(error) => error.exceeds_transaction_limits(),
            Self::WatchFailed | Self::Unknown(_) => false,
        }
    }

    /// Appends `note` to each error that names `max_transaction_bytes`.
    pub fn annotate_size_errors(&mut self, note: &str) {
        let replies = match self {
            Self::Applied(replies) => &mut replies[..],
            Self::Aborted(error) | Self::Rejected(error) => std::slice::from_mut(error),
            Self::WatchFailed | Self::Unknown(_) => return,
        };
        for reply in replies.iter_mut().filter(|it| it.exceeds_transaction_limits()) {
            if let Reply::Error(error) = reply {
                error.text = [&error.text[..], note.as_bytes()].concat().into();
            }
        }
    }

    /// Whether a script has stopped at a command that this release does not have.
    #[must_use]
    pub fn has_unknown_command(&self) -> bool {
        let is_it = |reply: &Reply| reply.error_kind() == Some(ErrorKind::UnknownCommand);
        matches!(self, Self::Applied(replies) if replies.iter().any(is_it))
    }
}

impl Environment<'_> {
    /// An environment without scripts, in which no time passes.
    #[must_use]
    pub const fn new(now_ms: u64, seed: u64) -> Self {
        let elapsed = &|| Duration::ZERO;
        Self {
            now_ms,
            seed,
            max_value_bytes: MAX_VALUE_BYTES,
            scripts: None,
            elapsed,
            clock_us: None,
            has_pubsub: false,
            aborts_at_other_key: false,
            max_built_bytes: MAX_BUILT_BYTES,
            max_heap_bytes: usize::MAX,
            paging: None,
            limits: TransactionLimits::MIN,
            cpu_time: None,
            time_limit: Duration::from_millis(100),
        }
    }

    /// Reads the clock of `TIME`.
    #[must_use]
    pub fn time_us(&self) -> u64 {
        self.clock_us.map_or(self.now_ms.saturating_mul(1000), |clock| clock())
    }
}

impl Operation {
    /// An operation from its parts, for example after they were received from another node.
    ///
    /// # Errors
    /// The reply for a command that an operation cannot execute, or that does not have `key` as its
    /// only key.
    pub fn new(key: Bytes, commands: Vec<Command>) -> Result<Self, Reply> {
        for command in &commands {
            if !command.is_for_keys() {
                return Err(not_for_one_key(command));
            }
            let has_only_key = match command.spec().family() {
                Family::Script => script::key_of(command)? == Some(&key),
                _ => command.keys().eq([&key]) && !command.needs_transaction(),
            };
            if !has_only_key {
                return Err(error::fixed("CROSSSLOT an atomic operation can access only one key"));
            }
        }
        Ok(Self { commands: commands.into(), ..Self::empty(key) })
    }

    /// The operation of a single command.
    ///
    /// # Errors
    /// Those of [`new`](Self::new).
    pub fn of_command(command: Command) -> Result<Self, Reply> {
        let key = command.keys().next().cloned().ok_or_else(|| not_for_one_key(&command))?;
        Self::new(key, vec![command])
    }

    pub(crate) fn empty(key: Bytes) -> Self {
        Self { key, commands: SmallVec::new(), watch: None, forbids_writes: false, is_batch: false }
    }

    /// The key, as the client has sent it. Its length is not checked.
    #[must_use]
    pub const fn key(&self) -> &Bytes {
        &self.key
    }

    /// The commands.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// The approximate size in memory. No encoding of the operation needs more.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.commands.iter().map(Command::size_bytes).sum()
    }

    /// The length to which `SETBIT` or `SETRANGE` extends a string, which the size of the request does not show.
    #[must_use]
    pub fn padded_bytes(&self) -> usize {
        self.commands.iter().filter_map(Command::padded_bytes).max().unwrap_or(0)
    }

    /// Whether the change is [`Change::Keep`] for every value, so that a read is enough.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.forbids_writes || !self.commands.iter().any(|command| command.spec().is_write())
    }

    /// Whether the commands have the same outcome for every value, as a plain `SET` has.
    #[must_use]
    pub fn is_blind_write(&self) -> bool {
        !self.commands.is_empty() && self.commands.iter().all(Command::is_blind_write)
    }

    /// Whether any command sets or deletes the whole value, with or without a condition.
    #[must_use]
    pub fn replaces_value(&self) -> bool {
        self.commands.iter().any(Command::replaces_value)
    }

    /// Whether a command gives [`Change::DeleteAgain`] for an absent key. Scripts do not count.
    #[must_use]
    pub fn has_delete(&self) -> bool {
        self.commands.iter().any(|it| matches!(it.spec().name(), "del" | "unlink" | "getdel"))
    }

    /// Whether a write may depend on the content of the value that the operation finds. On a key
    /// with siblings, such a write would discard the values that it has not seen.
    #[must_use]
    pub fn edits_value(&self) -> bool {
        // A `SET` may fail and leave the old value to later commands, but a delete cannot.
        let is_delete = |command: &Command| matches!(command.spec().name(), "del" | "unlink");
        let mut before_delete = self.commands.iter().take_while(|it| !is_delete(it));
        !self.forbids_writes && before_delete.any(|it| it.spec().is_write() && !it.is_blind_write())
    }

    /// Whether the operation may write a key that is absent.
    #[must_use]
    pub fn may_create(&self) -> bool {
        self.commands.iter().any(|command| match command.spec().name() {
            "set" => !string::needs_existing_key(&command.args()[2..]),
            _ => command.spec().may_create,
        })
    }

    /// Whether the operation may make the value larger.
    #[must_use]
    pub fn may_grow(&self) -> bool {
        self.commands.iter().any(Command::may_grow)
    }

    /// If the operation consists only of unconditional `SET`s, returns the last value and its time to live in milliseconds.
    /// Storing that value executes the operation, and each command replies with [`Reply::OK`].
    ///
    /// Returns `None` if there are several `SET`s and one exceeds `max_value_bytes`, because that one must fail alone. The
    /// caller checks the size of a single `SET`.
    #[must_use]
    pub fn as_plain_set(&self, max_value_bytes: usize) -> Option<(&Bytes, Option<u64>)> {
        let (last, earlier) = self.commands.split_last().filter(|_| self.watch.is_none())?;
        // A very long time to live may overflow.
        let cannot_fail = |command| {
            string::as_plain_set(command).is_some_and(|(value, ttl_ms)| {
                value.len() <= max_value_bytes && ttl_ms < Some(1 << 48)
            })
        };
        string::as_plain_set(last)
            .filter(|_| earlier.is_empty() || self.commands.iter().all(cannot_fail))
    }

    /// Whether the operation runs a script.
    #[must_use]
    pub fn has_script(&self) -> bool {
        self.commands.iter().any(|command| command.spec().family() == Family::Script)
    }

    /// The token whose share of the workers the scripts of the operation use.
    #[must_use]
    pub fn token(&self) -> Option<TokenId> {
        self.commands.iter().find_map(|command| command.token)
    }

    /// Counts the scripts of the operation toward a token.
    pub fn set_token(&mut self, token: Option<TokenId>) {
        let scripts = self.commands.iter_mut().filter(|it| it.spec().family() == Family::Script);
        scripts.for_each(|script| script.token = token);
    }

    /// Whether a script of the operation has the name of the `TIME` command in a string.
    #[must_use]
    pub fn calls_time(&self) -> bool {
        self.commands.iter().any(script::calls_time)
    }

    /// Whether the outcome may depend on the time, apart from whether the value has expired.
    #[must_use]
    pub fn uses_time(&self) -> bool {
        self.commands.iter().any(Command::uses_time)
    }

    /// How many commands take time in proportion to the size of the value, as those on collections
    /// do. `None` if the sizes of the value and of the operation do not bound the time.
    #[must_use]
    pub fn passes_over_value(&self) -> Option<usize> {
        self.commands.iter().map(Command::passes_over_value).sum()
    }

    /// Whether each command takes about the same time however large its collection is.
    #[must_use]
    pub fn is_independent_of_size(&self) -> bool {
        self.commands.iter().all(Command::is_independent_of_size)
    }

    /// Applies the commands to the current value of the key. A command that fails changes nothing,
    /// and the later ones still run. This does not check [`watch`](Self::watch).
    ///
    /// # Errors
    /// The reply for the whole operation, if it takes too long or its replies exceed
    /// [`MAX_REPLY_BYTES`].
    pub fn apply(
        &self,
        current: Option<Value>,
        environment: &Environment<'_>,
    ) -> Result<Outcome, Reply> {
        let mut state = KeyState::new(current, environment);
        state.limits = environment.limits.for_one_key();
        let max_root_bytes = state.limits.root_bytes();
        let limit = ReplyLimit {
            max_bytes: MAX_REPLY_BYTES,
            error: REPLY_TOO_LARGE,
            is_batch: self.is_batch,
        };
        // The deadline of an operation and the write grace period cover only one time limit. A transaction can extend its own.
        let time_factor = 1;
        let may_rerun_for_time =
            || environment.aborts_at_other_key && environment.limits.time_factor() > time_factor;
        let replies = run_commands(&self.commands, limit, time_factor, environment, |command| {
            if command.spec().family() != Family::Script {
                return keys::execute(&mut state, command).or_else(|error| {
                    match abort_for_size(&error).filter(|_| environment.aborts_at_other_key) {
                        Some(abort) => Err(abort),
                        None => error.into_reply_among(self.commands.len()),
                    }
                });
            }
            let mut key = OneKey::new(command, &mut state, self.forbids_writes);
            match (script::eval(&mut key, command, time_factor, environment), key.abort) {
                (Err(CommandError::OtherKey(reply)), _) | (_, Some(reply))
                    if environment.aborts_at_other_key =>
                {
                    Err(reply)
                }
                (Err(CommandError::Other(reply)), _)
                    if reply.is_script_timeout() && may_rerun_for_time() =>
                {
                    Err(TOO_SLOW_FOR_ONE_KEY)
                }
                (result, _) => result.or_else(|it| it.into_reply_among(self.commands.len())),
            }
        })
        .map_err(|error| {
            if error == TOO_SLOW && may_rerun_for_time() { TOO_SLOW_FOR_ONE_KEY } else { error }
        })?;
        match state.into_change() {
            Change::Put(value) if value.bytes.len() > max_root_bytes && value.is_root() => {
                Err(ROOT_TOO_LARGE)
            }
            change => Ok(Outcome { change, replies }),
        }
    }
}

/// The error that aborts an operation, if its command has failed at a limit that may be higher in a transaction.
#[cold]
pub(crate) fn abort_for_size(error: &CommandError) -> Option<Reply> {
    let CommandError::SizeLimit(reply) = error else { return None };
    match reply.error_kind()? {
        ErrorKind::TransactionRootLimit => Some(ROOT_TOO_LARGE),
        ErrorKind::TransactionLimit => Some(REPLY_TOO_LARGE),
        _ => None,
    }
}

/// The CPU time that the commands and scripts of one operation may take. It is checked only between them.
struct TimeBudget<'a> {
    environment: &'a Environment<'a>,
    limit: Duration,
    started: Duration,
    started_cpu: Option<Duration>,
}

impl<'a> TimeBudget<'a> {
    fn start(time_factor: u32, environment: &'a Environment<'a>) -> Self {
        let script_time = environment.time_limit.saturating_mul(time_factor);
        Self {
            environment,
            limit: script_time.saturating_add(COMMAND_TIME),
            started: (environment.elapsed)(),
            started_cpu: environment.cpu_time.map(|clock| clock()),
        }
    }

    fn is_spent(&self) -> bool {
        // The CPU clock takes a system call, and cannot run faster than the wall clock.
        if (self.environment.elapsed)().saturating_sub(self.started) <= self.limit {
            return false;
        }
        let cpu = self.environment.cpu_time.zip(self.started_cpu);
        cpu.is_none_or(|(clock, started)| clock().saturating_sub(started) > self.limit)
    }
}

/// The replies at which [`run_commands`] fails.
pub(crate) struct ReplyLimit {
    /// Their maximum total size, and the error for exceeding it.
    pub(crate) max_bytes: usize,
    pub(crate) error: Reply,
    /// See [`Operation::is_batch`].
    pub(crate) is_batch: bool,
}

/// Executes commands in order. Fails if they take too long, or if their replies exceed `limit`.
pub(crate) fn run_commands(
    commands: &[Command],
    limit: ReplyLimit,
    time_factor: u32,
    environment: &Environment<'_>,
    mut execute: impl FnMut(&Command) -> Result<Reply, Reply>,
) -> Result<Vec<Reply>, Reply> {
    let mut replies = Vec::with_capacity(commands.len());
    let mut reply_bytes = 0;
    let budget = (commands.len() > 1).then(|| TimeBudget::start(time_factor, environment));
    for command in commands {
        if !replies.is_empty() && budget.as_ref().is_some_and(TimeBudget::is_spent) {
            return Err(TOO_SLOW);
        }
        let reply = execute(command)?;
        if limit.is_batch && reply.is_store_error() {
            return Err(reply);
        }
        reply_bytes += reply.size_bytes();
        if reply_bytes > limit.max_bytes {
            return Err(limit.error);
        }
        replies.push(reply);
    }
    Ok(replies)
}

fn not_for_one_key(command: &Command) -> Reply {
    error::formatted(format!("ERR '{}' is not a command for one key", command.spec().name()))
}
