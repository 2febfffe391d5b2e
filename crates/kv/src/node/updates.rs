//! Adding to a counter, and changing when a value expires.

use quorate_client::{AddOutcome, Bounds, Expires, PutOptions};
use quorate_node::{
    BoundedAdd, Command, Condition, Expiry, Reply, UpdateCommand, UpdateError, UpdateReply,
};
use quorate_record::Version;

use super::{
    Conditional, Node, NodeError, Written,
    execute::{global, to_key},
};

/// A counter after a successful [`Node::add`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counter {
    /// The new value.
    pub value: i64,
    /// The version of the new value.
    pub version: Version,
    /// When the counter expires, in milliseconds since the Unix epoch, or `None` if it never expires.
    pub expires_ms: Option<u64>,
}

impl Node {
    /// Atomically adds `by` to a counter, and returns its new value. A counter is a signed 64-bit integer that is stored in
    /// decimal. An absent key counts as 0, and `expires` applies only if this call creates the key.
    ///
    /// Updates are always atomic, so `options` should set only a timeout. Other writes to the same key must be atomic or
    /// conditional.
    ///
    /// # Errors
    /// [`NodeError::NotUpdated`] if the value is not an integer, the sum would overflow, or the key has siblings. After
    /// [`NodeError::Indeterminate`], the number may or may not have been added, so a retry could count it twice.
    pub async fn add(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        expires: Expires,
        options: &PutOptions,
    ) -> Result<Counter, NodeError> {
        let reply = self.update(UpdateCommand::add(to_key(key)?, by), expires, options).await?;
        let Reply::Updated(reply) = reply else { unreachable!("the add has no condition") };
        Ok(counter(&reply))
    }

    /// Adds to a counter like [`add`](Self::add), but only if that meets `bounds`.
    ///
    /// # Errors
    /// As for [`add`](Self::add).
    pub async fn add_within(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        bounds: Bounds,
        expires: Expires,
        options: &PutOptions,
    ) -> Result<AddOutcome<Counter>, NodeError> {
        let mut command = UpdateCommand::add_within(to_key(key)?, bounded(by, bounds));
        command.condition = bounds.if_present.then_some(Condition::Present);
        match self.update(command, expires, options).await {
            Ok(Reply::Updated(reply)) => Ok(AddOutcome::Added(counter(&reply))),
            Ok(Reply::ConditionFailed { .. }) => Ok(AddOutcome::Absent),
            Ok(other) => unreachable!("{other:?} is no reply to an update"),
            Err(NodeError::NotUpdated(UpdateError::BelowMinimum)) => Ok(AddOutcome::BelowMinimum),
            Err(NodeError::NotUpdated(UpdateError::AboveMaximum)) => Ok(AddOutcome::AboveMaximum),
            Err(error) => Err(error),
        }
    }

    /// Changes when the value of a key expires. The value is unchanged, but gets a new version. Returns `None` if the key is
    /// absent. See [`add`](Self::add) for the options.
    ///
    /// # Errors
    /// [`NodeError`] if the update fails.
    pub async fn expire(
        &self,
        key: impl AsRef<[u8]>,
        expires: Expires,
        options: &PutOptions,
    ) -> Result<Option<Written>, NodeError> {
        match self.update(UpdateCommand::expire(to_key(key)?, None), expires, options).await {
            Ok(Reply::Updated(reply)) => Ok(Some(written(&reply))),
            Ok(_) => unreachable!("the expire has no condition"),
            Err(NodeError::NotUpdated(UpdateError::NotFound)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Changes when a value expires, like [`expire`](Self::expire), but only if it has the version `expected`. This renews a
    /// lease. The next renewal must expect the version that this one returns.
    ///
    /// # Errors
    /// [`NodeError`] if the update fails.
    pub async fn expire_if(
        &self,
        key: impl AsRef<[u8]>,
        expected: &Version,
        expires: Expires,
        options: &PutOptions,
    ) -> Result<Conditional, NodeError> {
        let mut command = UpdateCommand::expire(to_key(key)?, None);
        command.condition = Some(Condition::AnyOf(vec![*expected]));
        match self.update(command, expires, options).await? {
            Reply::Updated(reply) => Ok(Conditional::Written(written(&reply))),
            Reply::ConditionFailed { current } => Ok(Conditional::Refused { current }),
            other => unreachable!("{other:?} is no reply to an update"),
        }
    }

    pub(super) async fn update(
        &self,
        mut command: UpdateCommand,
        expires: Expires,
        options: &PutOptions,
    ) -> Result<Reply, NodeError> {
        if options.wait_for_owners {
            return Err(NodeError::BadRequest("an update cannot wait for all owners".to_owned()));
        }
        command.options = global(self.write_options(options));
        command.expiry = expiry(expires)?;
        match self.execute(Command::Update(command)).await? {
            Reply::NotUpdated(error) => Err(NodeError::NotUpdated(error)),
            reply => Ok(reply),
        }
    }
}

pub(super) fn bounded(by: i64, bounds: Bounds) -> BoundedAdd {
    BoundedAdd::new(by, bounds.min, bounds.max)
}

pub(super) fn expiry(expires: Expires) -> Result<Option<Expiry>, NodeError> {
    Ok(match expires {
        Expires::Never => None,
        Expires::After(ttl) => {
            Some(Expiry::AfterMs(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)))
        }
        Expires::AtMs(unix_ms) => Some(Expiry::AtMs(unix_ms)),
        other => return Err(NodeError::BadRequest(format!("{other:?} is not supported"))),
    })
}

pub(super) fn counter(reply: &UpdateReply) -> Counter {
    let value = reply.value.as_deref().and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    let Written { version, expires_ms } = written(reply);
    Counter { value: value.expect("an add computes an integer"), version, expires_ms }
}

pub(super) fn written(reply: &UpdateReply) -> Written {
    Written { version: reply.written.receipt.version, expires_ms: reply.written.expires_ms }
}
