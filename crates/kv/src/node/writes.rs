//! Writing and deleting keys, with and without a condition.

use bytes::Bytes;
use quorate_client::{Content, PutOptions};
use quorate_node::{Command, Condition, Expiry, Reply, WriteCommand};
use quorate_record::{MediaType, Version};

use super::{
    Node, NodeError,
    execute::{global, to_key},
};

/// The result of a successful write.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The version of the write.
    pub version: Version,
    /// When the value expires, in milliseconds since the Unix epoch, or `None` if it never expires.
    pub expires_ms: Option<u64>,
}

/// The result of a conditional write.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conditional {
    /// The condition held, and the write has taken effect.
    Written(Written),
    /// The condition did not hold, and nothing was written.
    Refused {
        /// The version of the key's current value, or `None` if the key is absent.
        current: Option<Version>,
    },
}

impl Node {
    /// Writes a value, and returns its version.
    ///
    /// # Errors
    /// [`NodeError`] if the write fails.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, NodeError> {
        let value = Bytes::copy_from_slice(value.as_ref());
        Ok(self.put_content(key, value, &PutOptions::default()).await?.version)
    }

    /// Writes a value like [`put`](Self::put), but takes options, and a [`Content`] that can carry
    /// a time to live and a media type.
    ///
    /// # Errors
    /// [`NodeError`] if the write fails.
    pub async fn put_content(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Content>,
        options: &PutOptions,
    ) -> Result<Written, NodeError> {
        self.write(put(key, &value.into())?, options).await
    }

    /// Deletes a key, whether or not it exists, and returns the version of the delete.
    ///
    /// # Errors
    /// [`NodeError`] if the delete fails.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Version, NodeError> {
        Ok(self.delete_with(key, &PutOptions::default()).await?.version)
    }

    /// Deletes a key like [`delete`](Self::delete), but takes options.
    ///
    /// # Errors
    /// [`NodeError`] if the delete fails.
    pub async fn delete_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Written, NodeError> {
        self.write(WriteCommand::new(to_key(key)?, None), options).await
    }

    /// Writes a value if the key is absent.
    ///
    /// Conditional writes are always atomic, so `options` should set only a timeout. All other
    /// writes to the same key must use atomic consistency too.
    ///
    /// # Errors
    /// [`NodeError`]. After [`NodeError::Indeterminate`], an atomic read shows whether the write has taken effect.
    pub async fn create(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Content>,
        options: &PutOptions,
    ) -> Result<Conditional, NodeError> {
        self.write_if(put(key, &value.into())?, Some(Condition::Absent), options).await
    }

    /// Writes a value only if the key's current value has the version `expected`. See also
    /// [`create`](Self::create).
    ///
    /// # Errors
    /// The same as for [`create`](Self::create).
    pub async fn replace(
        &self,
        key: impl AsRef<[u8]>,
        expected: &Version,
        value: impl Into<Content>,
        options: &PutOptions,
    ) -> Result<Conditional, NodeError> {
        let condition = Condition::AnyOf(vec![*expected]);
        self.write_if(put(key, &value.into())?, Some(condition), options).await
    }

    /// Deletes a key if its value has the version `expected`. See also [`create`](Self::create).
    ///
    /// # Errors
    /// The same as for [`create`](Self::create).
    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        expected: &Version,
        options: &PutOptions,
    ) -> Result<Conditional, NodeError> {
        let condition = Condition::AnyOf(vec![*expected]);
        self.write_if(WriteCommand::new(to_key(key)?, None), Some(condition), options).await
    }

    pub(super) async fn write(
        &self,
        write: WriteCommand,
        options: &PutOptions,
    ) -> Result<Written, NodeError> {
        match self.write_if(write, None, options).await? {
            Conditional::Written(written) => Ok(written),
            Conditional::Refused { .. } => unreachable!("the write has no condition"),
        }
    }

    pub(super) async fn write_if(
        &self,
        mut write: WriteCommand,
        condition: Option<Condition<Version>>,
        options: &PutOptions,
    ) -> Result<Conditional, NodeError> {
        write.condition = condition;
        write.wait_for_owners = options.wait_for_owners;
        write.options = self.write_options(options);
        if write.condition.is_some() {
            write.options = global(write.options);
        }
        let reply = match self.execute(Command::Write(write)).await? {
            Reply::Written(reply) => reply,
            Reply::ConditionFailed { current } => return Ok(Conditional::Refused { current }),
            // With an idempotency key, a write cannot replace siblings.
            Reply::NotUpdated(error) => return Err(NodeError::NotUpdated(error)),
            _ => unreachable!("a successful write has a write reply"),
        };
        let version = reply.receipt.version;
        let owners = reply.receipt.lacking;
        if options.wait_for_owners && !owners.is_empty() {
            return Err(NodeError::Lacking { version, owners });
        }
        Ok(Conditional::Written(Written { version, expires_ms: reply.expires_ms }))
    }
}

pub(super) fn put(key: impl AsRef<[u8]>, content: &Content) -> Result<WriteCommand, NodeError> {
    let mut write = WriteCommand::new(to_key(key)?, Some(content.value().clone()));
    let at = if content.has_copied_expiry() { Expiry::CopiedAtMs } else { Expiry::AtMs };
    write.expiry = content.ttl_ms().map(Expiry::AfterMs).or(content.expires_ms().map(at));
    if let Some(text) = content.media_type() {
        let invalid = || NodeError::BadRequest(format!("{text:?} is not a media type"));
        write.media_type = Some(MediaType::new(text).ok_or_else(invalid)?);
    }
    Ok(write)
}
