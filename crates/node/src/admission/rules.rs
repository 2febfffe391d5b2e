//! Validates client commands and fills in their defaults.

mod idempotency;
mod transactions;

use std::time::Duration;

use quorate_planted::planted;
use quorate_quorum::{Condition, Quorum, QuorumError};
use quorate_record::{CausalContext, Key, MAX_EXPIRY_MS, MediaType, Version, internal::JournalId};
use quorate_redis::Command as RedisCommand;
use quorate_redis::is_root;

use crate::{
    BoundedAdd, Command, Consistency, Expiry, ListCommand, ListRequest, MAX_LISTED, PollCommand,
    ReadCommand, Refusal, Rejection, Replicas, RequestOptions, RequestSettings, Update,
    UpdateCommand, WatchCommand, WriteCommand,
    api::{idempotency::is_marker, tree_keys::TreeKey},
    request::{Action, KeyRequest, MAX_TTL_MS, TimeoutScale, WriteExtras, header::Mode, timeout},
    timing::MAX_REQUEST_DURATION,
};

/// The default timeout of a list, which may have to scan all keys.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

/// The year 1973 in milliseconds, and 5138 in seconds. A smaller expiry time is in the wrong unit.
const MIN_EXPIRES_MS: u64 = 100_000_000_000;

/// The maximum number of versions in a condition.
const MAX_VERSIONS: usize = 16;

/// The rules by which a node resolves commands, given its current defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestRules {
    settings: RequestSettings,
}

impl RequestRules {
    /// The longest timeout, and the longest wait of a long poll.
    pub const MAX_DURATION: Duration = MAX_REQUEST_DURATION;

    /// The rules of a node with these settings.
    #[must_use]
    pub const fn new(settings: RequestSettings) -> Self {
        Self { settings }
    }

    /// The level of a request: its own, or `Atomic` if that is the node's default.
    #[doc(hidden)]
    #[must_use]
    pub fn consistency(&self, options: &RequestOptions) -> Option<Consistency> {
        options.consistency.or(self.settings.is_atomic_by_default.then_some(Consistency::Atomic))
    }

    /// The quorum of a request without options. An atomic default raises the layout's R and W to majorities, and never lowers them.
    #[doc(hidden)]
    #[must_use]
    pub fn default_quorum(&self) -> Quorum {
        let quorum = self.settings.quorum;
        if !self.settings.is_atomic_by_default {
            return quorum;
        }
        let [r, w] = [quorum.r(), quorum.w()].map(|it| it.max(Quorum::majority(quorum.n())));
        Quorum::new(quorum.n(), r, w, false).expect("a majority is a quorum")
    }

    /// The mode of a read or an unconditional write that waits for this many `replicas`.
    fn mode(&self, options: &RequestOptions, replicas: usize) -> Mode {
        let is_level_atomic = match self.consistency(options) {
            Some(Consistency::Atomic) => return Mode::Atomic,
            Some(Consistency::Plain | Consistency::Local | Consistency::Eventual) => false,
            Some(Consistency::Quorum) => true,
            None => !self.settings.is_plain_by_default && options.sloppy != Some(true),
        };
        let has_majority = replicas >= Quorum::majority(self.settings.quorum.n());
        Mode::atomic_if(is_level_atomic && has_majority)
    }

    /// The mode of a read with these options and this quorum.
    pub(crate) fn read_mode(&self, options: &RequestOptions, quorum: Quorum) -> Mode {
        let mode = self.mode(options, quorum.r());
        planted!(
            DefaultReadIsPlain,
            return Mode::atomic_if(self.consistency(options) == Some(Consistency::Atomic))
        );
        mode
    }

    /// Whether reads with these options are linearizable.
    #[doc(hidden)]
    #[must_use]
    pub fn is_read_atomic(&self, options: &RequestOptions) -> bool {
        self.quorum(options, false).is_ok_and(|it| self.read_mode(options, it).is_atomic())
    }

    /// Whether writes with these options, and without a context, are linearizable.
    #[doc(hidden)]
    #[must_use]
    pub fn is_write_atomic(&self, options: &RequestOptions) -> bool {
        self.quorum(options, false).is_ok_and(|it| self.mode(options, it.w()).is_atomic())
    }

    /// The current defaults and limits.
    #[must_use]
    pub const fn settings(&self) -> &RequestSettings {
        &self.settings
    }

    /// Checks a command without running it. `unix_ms` returns the current time; it is called only for [`Expiry::AtMs`].
    ///
    /// # Errors
    /// [`Rejection::Invalid`] or [`Rejection::ValueTooLarge`].
    pub fn check(&self, command: &Command, unix_ms: impl FnOnce() -> u64) -> Result<(), Rejection> {
        match command {
            Command::Write(write) => self.check_write(write, unix_ms).map(drop),
            Command::Update(update) => self.check_update(update, unix_ms).map(drop),
            Command::Transaction(it) => self.check_transaction(it, unix_ms).map(drop),
            Command::Idempotent(it) => self.check_idempotent(it, unix_ms).map(drop),
            Command::Poll(poll) => self.check_poll(poll),
            Command::List(list) => self.check_list(list).map(drop),
            Command::Watch(watch) => self.check_watch(watch),
            _ => command.options().map_or(Ok(()), |options| self.quorum(options, false).map(drop)),
        }
    }

    /// The quorum of a request with these options.
    ///
    /// # Errors
    /// [`Rejection::Invalid`] if an option is out of range, or the options contradict each other.
    pub fn quorum(
        &self,
        options: &RequestOptions,
        has_condition: bool,
    ) -> Result<Quorum, Rejection> {
        self.quorum_of(options, has_condition.then_some("a conditional write"))
    }

    /// `always_atomic` is the name of the request for error messages, if it is atomic whatever its options are.
    fn quorum_of(
        &self,
        options: &RequestOptions,
        always_atomic: Option<&str>,
    ) -> Result<Quorum, Rejection> {
        let RequestOptions { consistency, r, w, sloppy, timeout, .. } = *options;
        timeout.map(|timeout| check_duration("timeout_ms", timeout)).transpose()?;
        let default = self.settings.quorum;
        if always_atomic.is_none()
            && matches!((consistency, r, w, sloppy), (None, None, None, None))
        {
            return Ok(self.default_quorum());
        }

        let n = default.n();
        let majority = Quorum::majority(default.n());
        let count = |replicas| match replicas {
            Replicas::Count(count) => count,
            Replicas::Majority => majority,
            Replicas::All => n,
        };
        let r = r.map(count);
        let w = w.map(count);
        if let Some(request) = always_atomic
            && consistency.is_some_and(|it| it != Consistency::Atomic)
        {
            return Err(Rejection::invalid("consistency", format!("{request} is always atomic")));
        }
        if let Some(request) = always_atomic
            && w.is_some_and(|w| w != majority)
        {
            return Err(Rejection::invalid("w", format!("{request} always waits for a majority")));
        }

        let consistency = always_atomic.map(|_| Consistency::Atomic).or(consistency);
        let (default_r, default_w, default_sloppy) = match consistency {
            None => {
                let default = self.default_quorum();
                (default.r(), default.w(), default.sloppy())
            }
            Some(Consistency::Plain) => (default.r(), default.w(), default.sloppy()),
            Some(Consistency::Local) => return self.local_quorum(options),
            Some(Consistency::Eventual) => (1, 1, default.sloppy()),
            Some(Consistency::Quorum | Consistency::Atomic) => (majority, majority, false),
        };
        let r = r.unwrap_or(default_r);
        let w = w.unwrap_or(default_w);
        let quorum = Quorum::new(n, r, w, sloppy.unwrap_or(default_sloppy)).map_err(|error| {
            let is_w = matches!(error, QuorumError::WriteOutOfRange { .. });
            Rejection::invalid(if is_w { "w" } else { "r" }, error.to_string())
        })?;

        let (name, is_enough, needs) = match consistency.or(self.consistency(options)) {
            None | Some(Consistency::Eventual | Consistency::Local | Consistency::Plain) => {
                return Ok(quorum);
            }
            Some(Consistency::Quorum) => ("quorum", r + w > n, "r + w > n"),
            Some(Consistency::Atomic) => ("atomic", r.min(w) >= majority, "majorities as r and w"),
        };
        let hint = match consistency {
            None => "; it is this cluster's default, so add consistency=plain for a weaker request",
            Some(_) => "",
        };
        if quorum.sloppy() {
            let reason = format!("consistency={name} does not allow a sloppy quorum{hint}");
            return Err(Rejection::invalid("sloppy", reason));
        }
        if !is_enough {
            let reason = format!("consistency={name} needs {needs}{hint}");
            return Err(Rejection::invalid("consistency", reason));
        }
        Ok(quorum)
    }

    fn local_quorum(&self, options: &RequestOptions) -> Result<Quorum, Rejection> {
        let given = [
            ("r", options.r.is_some()),
            ("w", options.w.is_some()),
            ("sloppy", options.sloppy == Some(true)),
        ];
        if let Some((option, _)) = given.into_iter().find(|(_, is_given)| *is_given) {
            return Err(Rejection::invalid(
                option,
                "consistency=local always waits for a majority of the owners in this zone",
            ));
        }
        Ok(Quorum::local(self.settings.quorum.n()))
    }

    /// The whole timeout of a request with these options.
    #[must_use]
    pub fn timeout(&self, options: &RequestOptions) -> Duration {
        options.timeout.unwrap_or(self.settings.timeout)
    }

    /// The part of [`timeout`](Self::timeout) that is left.
    ///
    /// # Errors
    /// [`Refusal::Overloaded`] if none is: the request has spent all of its time in queues.
    pub fn time_left(&self, options: &RequestOptions) -> Result<Duration, Rejection> {
        let left = self.timeout(options).saturating_sub(options.elapsed);
        if left.is_zero() { Err(Refusal::Overloaded.into()) } else { Ok(left) }
    }

    /// The time that a request gets in addition to the default timeout, if it has a script.
    #[doc(hidden)]
    #[must_use]
    pub fn script_allowance(&self, options: &RequestOptions, has_script: bool) -> Duration {
        if !has_script || options.timeout.is_some() {
            return Duration::ZERO;
        }
        let deadline = timeout::command_deadline(&self.settings, self.settings.timeout, true);
        deadline.script_time(options.command_age().unwrap_or_default())
    }

    /// The time that an attempt of a Redis command gets beyond its timeout, if its outcome would otherwise be unknown.
    ///
    /// Clients resend a command that outlasts its deadline. That is harmless for a pop, whose reply may be the only copy of a job.
    fn commit_time(&self, options: &RequestOptions, commands: &[RedisCommand]) -> Duration {
        let Some(age) = options.command_age().filter(|_| options.timeout.is_none()) else {
            return Duration::ZERO;
        };
        let has_script = commands.iter().any(RedisCommand::is_script);
        let deadline = timeout::command_deadline(&self.settings, self.settings.timeout, has_script);
        let mut time = deadline.commit_time(age);
        if commands.iter().any(RedisCommand::is_pop) {
            time += MAX_REQUEST_DURATION.saturating_sub(deadline.total());
        }
        time
    }

    pub(crate) fn read(&self, read: ReadCommand) -> Result<KeyRequest, Rejection> {
        let ReadCommand { key, options, siblings, .. } = read;
        let quorum = self.quorum(&options, false)?;
        let mode = match self.read_mode(&options, quorum) {
            // A round would hide the concurrent values that the client is about to merge.
            _ if siblings && self.consistency(&options) != Some(Consistency::Atomic) => Mode::Plain,
            mode => mode,
        };
        Ok(KeyRequest {
            key,
            action: Action::Read,
            quorum,
            mode,
            wait_for_owners: false,
            timeout: self.time_left(&options)?,
            scale: TimeoutScale::of(&options),
            commit_time: Duration::ZERO,
            extras: None,
        })
    }

    pub(crate) fn write(
        &self,
        write: WriteCommand,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<KeyRequest, Rejection> {
        let quorum = self.check_write(&write, unix_ms)?;
        let WriteCommand {
            key,
            value,
            condition,
            context,
            expiry,
            media_type,
            wait_for_owners,
            options,
            is_move: _,
        } = write;
        let mut mode = match (&condition, &context) {
            (Some(_), _) => Mode::Atomic,
            // With a context, `consistency=atomic` only selects strict majorities.
            (None, Some(_)) => Mode::Plain,
            (None, None) => self.mode(&options, quorum.w()),
        };
        planted!(
            DefaultWriteIsPlain,
            if condition.is_none() && options.consistency.is_none() {
                mode = Mode::Plain
            }
        );
        let media_type = media_type.filter(|_| value.is_some());
        let extras = WriteExtras { condition, context, expiry, media_type };
        Ok(KeyRequest {
            commit_time: self.commit_time(&options, &[]),
            key,
            action: value.map_or(Action::Delete, Action::Put),
            quorum,
            mode,
            wait_for_owners,
            timeout: self.time_left(&options)?,
            scale: TimeoutScale::of(&options),
            extras: extras.boxed(),
        })
    }

    pub(crate) fn update(
        &self,
        command: UpdateCommand,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<KeyRequest, Rejection> {
        let quorum = self.check_update(&command, unix_ms)?;
        let UpdateCommand { key, update, expiry, condition, options } = command;
        let commands = if let Update::Redis(it) = &update { it.commands() } else { &[] };
        let has_script = commands.iter().any(RedisCommand::is_script);
        let commit_time = self.commit_time(&options, commands);
        let extras = WriteExtras { condition, expiry, ..Default::default() };
        Ok(KeyRequest {
            key,
            action: Action::Update(update),
            quorum,
            mode: Mode::Atomic,
            wait_for_owners: false,
            timeout: self.time_left(&options)? + self.script_allowance(&options, has_script),
            scale: TimeoutScale::of(&options),
            commit_time,
            extras: extras.boxed(),
        })
    }

    /// A list with its defaults filled in.
    ///
    /// # Errors
    /// Like [`check`](Self::check) and [`time_left`](Self::time_left).
    pub fn list(&self, list: ListCommand) -> Result<ListRequest, Rejection> {
        let replicas = self.check_list(&list)?.r();
        let ListCommand { prefix, after, limit, mut options } = list;
        options.timeout.get_or_insert(self.settings.timeout.max(LIST_TIMEOUT));
        let timeout = self.time_left(&options)?;
        Ok(ListRequest { after, limit, ..ListRequest::new(prefix, replicas, timeout) })
    }

    fn check_write(
        &self,
        write: &WriteCommand,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<Quorum, Rejection> {
        let quorum = self.quorum(&write.options, write.condition.is_some())?;
        check_writable(&write.key)?;
        write
            .value
            .as_ref()
            .map(|it| self.check_value(it, write.media_type.as_ref()))
            .transpose()?;
        let bytes = write.value.as_ref().map_or(0, |value| value.len());
        let limit_bytes = self.settings.max_value_bytes;
        if bytes > limit_bytes {
            return Err(Rejection::ValueTooLarge { bytes, limit_bytes });
        }
        if let Some(context) = &write.context {
            check_context(context, write)?;
        }
        if let Some(expiry) = write.expiry {
            check_expiry(expiry, write.value.is_some(), unix_ms)?;
        }
        if let Some(condition) = &write.condition {
            if write.wait_for_owners {
                let reason = "a conditional write cannot wait for all owners";
                return Err(Rejection::invalid("wait", reason));
            }
            self.check_condition(condition)?;
        }
        Ok(quorum)
    }

    fn check_condition(&self, condition: &Condition<Version>) -> Result<(), Rejection> {
        match condition {
            Condition::AnyOf(versions) if versions.len() > MAX_VERSIONS => {
                let reason = format!("a condition can name at most {MAX_VERSIONS} versions");
                Err(Rejection::invalid("if-match", reason))
            }

            _ => Ok(()),
        }
    }

    fn check_staging(&self, key: &Key) -> Result<(), Rejection> {
        if !key.as_bytes().starts_with(crate::internal::STAGING_PREFIX) {
            return Err(Rejection::invalid("key", "this is not a staging key"));
        }
        Ok(())
    }

    /// A root that a client has made could name the pages of another key.
    fn check_value(&self, value: &[u8], media_type: Option<&MediaType>) -> Result<(), Rejection> {
        if is_root(value, media_type) {
            return Err(Rejection::invalid(
                "content-type",
                "the value is not a collection of this type",
            ));
        }
        Ok(())
    }

    fn check_update(
        &self,
        command: &UpdateCommand,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<Quorum, Rejection> {
        let quorum = self.quorum_of(&command.options, Some("an update"))?;
        check_writable(&command.key)?;
        command.expiry.map(|expiry| check_expiry(expiry, true, unix_ms)).transpose()?;
        command.condition.as_ref().map(|it| self.check_condition(it)).transpose()?;
        if let Update::Redis(_) = command.update
            && (command.condition.is_some() || command.expiry.is_some())
        {
            let reason = "a Redis operation cannot have a condition or an expiry";
            return Err(Rejection::invalid("update", reason));
        }
        if let Update::Append(_) = command.update {
            self.check_staging(&command.key)?;
        }
        if let Update::BoundedAdd(add) = command.update {
            self.check_bounds(add)?;
        }
        Ok(quorum)
    }

    fn check_bounds(&self, add: BoundedAdd) -> Result<(), Rejection> {
        if add.min > add.max {
            return Err(Rejection::invalid("min", "the minimum is above the maximum"));
        }
        Ok(())
    }

    pub(crate) fn check_poll(&self, poll: &PollCommand) -> Result<(), Rejection> {
        self.quorum(&poll.read.options, false)?;
        check_duration("wait_ms", poll.wait)
    }

    pub(crate) fn check_watch(&self, watch: &WatchCommand) -> Result<(), Rejection> {
        self.quorum(&watch.options, false)?;
        check_prefix(&watch.prefix)
    }

    fn check_list(&self, list: &ListCommand) -> Result<Quorum, Rejection> {
        if list.options.consistency == Some(Consistency::Local) {
            return Err(Rejection::invalid("consistency", "a list reads the nodes of all zones"));
        }
        let quorum = self.quorum(&list.options, false)?;
        check_prefix(&list.prefix)?;
        if !(1..=MAX_LISTED).contains(&list.limit) {
            return Err(Rejection::invalid("limit", format!("must be 1 to {MAX_LISTED}")));
        }
        Ok(quorum)
    }
}

fn check_writable(key: &Key) -> Result<(), Rejection> {
    let purpose = match TreeKey::parse(key) {
        None if JournalId::is_key(key) => "the journals of transactions",
        None if is_marker(key) => "the markers of idempotency keys",
        None | Some(TreeKey::Hold(_)) => return Ok(()),
        Some(_) => "the pages of collections",
    };
    Err(Rejection::invalid("key", format!("this key is reserved for {purpose}")))
}

fn check_context(context: &CausalContext, write: &WriteCommand) -> Result<(), Rejection> {
    let reason = if write.condition.is_some() {
        "a write cannot have both a context and a condition"
    } else if write.expiry.is_some() {
        "a write with a context cannot expire"
    } else if !context.is_for(&write.key) && !context.is_for_restore(&write.key) {
        "the context is damaged, or comes from a read of another key"
    } else {
        return Ok(());
    };
    Err(Rejection::invalid("context", reason))
}

fn check_prefix(prefix: &[u8]) -> Result<(), Rejection> {
    if prefix.len() > quorate_record::MAX_KEY_BYTES {
        return Err(Rejection::invalid("prefix", "longer than any key"));
    }
    Ok(())
}

fn check_duration(option: &'static str, duration: Duration) -> Result<(), Rejection> {
    if duration.is_zero() || duration > RequestRules::MAX_DURATION {
        let reason = format!("must be 1 to {} ms", RequestRules::MAX_DURATION.as_millis());
        return Err(Rejection::invalid(option, reason));
    }
    Ok(())
}

fn check_expiry(
    expiry: Expiry,
    has_value: bool,
    unix_ms: impl FnOnce() -> u64,
) -> Result<(), Rejection> {
    let reason = match expiry {
        _ if !has_value => "a delete cannot expire".to_owned(),
        Expiry::AfterMs(1..=MAX_TTL_MS) => return Ok(()),
        Expiry::AfterMs(_) => format!("ttl_ms must be 1 to {MAX_TTL_MS}"),
        Expiry::AtMs(..MIN_EXPIRES_MS) => {
            "expires_ms must be in milliseconds since the Unix epoch: multiply a time in \
                                           seconds by 1000, or use ttl_ms for a duration"
                .to_owned()
        }
        Expiry::AtMs(ms) => match ms.saturating_sub(unix_ms()) {
            ..=MAX_TTL_MS => return Ok(()),
            _ => "expires_ms must be in milliseconds since the Unix epoch, at most ten years ahead"
                .to_owned(),
        },
        Expiry::CopiedAtMs(MIN_EXPIRES_MS..=MAX_EXPIRY_MS) => return Ok(()),
        Expiry::CopiedAtMs(_) => {
            format!("copied_expires_ms must be {MIN_EXPIRES_MS} to {MAX_EXPIRY_MS}")
        }
    };
    let option = match expiry {
        Expiry::AfterMs(_) => "ttl_ms",
        Expiry::AtMs(_) => "expires_ms",
        Expiry::CopiedAtMs(_) => "copied_expires_ms",
    };
    Err(Rejection::Invalid { option, reason })
}

#[cfg(test)]
mod tests;
