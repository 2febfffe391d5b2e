//! Reading a key, and waiting for it to change.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::GetOptions;
use quorate_node::{Command, Condition, PollCommand, ReadCommand, ReadReply, Reply};
use quorate_record::{MediaType, Version};
use tokio::time::Instant;

use super::{
    Node, NodeError,
    execute::{to_key, within_limits},
};

/// The minimum time for which a wait for a change retries its read, however short its timeout is.
const MIN_RETRY_TIME: Duration = Duration::from_secs(1);

/// A value with its version.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// The version of the value. It can be passed to [`Node::replace`], [`Node::delete_if`] and
    /// [`Node::wait_for_change`].
    pub version: Version,
}

/// A value with its version, its expiry time and its media type.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundContent {
    /// The value and its version.
    pub found: Found,
    /// When the value expires, in milliseconds since the Unix epoch, or `None` if it never expires.
    pub expires_ms: Option<u64>,
    /// The media type that the value was written with, if any.
    pub media_type: Option<MediaType>,
    /// The number of values that the key has. If it is more than 1, `found` is the newest, and
    /// [`Node::get_siblings`] returns all of them.
    pub sibling_count: usize,
}

/// The result of [`Node::wait_for_change`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key now has this value.
    Found(Found),
    /// The value was deleted or has expired.
    Absent,
    /// The key did not change before the timeout.
    None,
}

impl Node {
    /// Reads the value of a key. Returns `None` if the key is absent.
    ///
    /// # Errors
    /// [`NodeError`], but never [`NodeError::Indeterminate`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, NodeError> {
        let content = self.get_content(key, &GetOptions::default()).await?;
        Ok(content.map(|content| content.found.value))
    }

    /// Reads a value like [`get`](Self::get), but takes options, and also returns the value's
    /// version, expiry time and media type.
    ///
    /// # Errors
    /// The same as for [`get`](Self::get).
    pub async fn get_content(
        &self,
        key: impl AsRef<[u8]>,
        options: &GetOptions,
    ) -> Result<Option<FoundContent>, NodeError> {
        let mut read = ReadCommand::new(to_key(key)?);
        read.options = self.read_options(options);
        Ok(content(read_reply(self.execute(Command::Read(read)).await?)))
    }

    /// Waits until the version of a key differs from `known`. If `known` is `None`, waits until the key has a value.
    ///
    /// Intermediate values may be skipped. To follow a key, call this again with the version that it returned.
    ///
    /// # Errors
    /// The same as for [`get`](Self::get). [`NodeError::Unavailable`] is returned only when the
    /// timeout has passed.
    pub async fn wait_for_change(
        &self,
        key: impl AsRef<[u8]>,
        known: Option<&Version>,
        timeout: Duration,
    ) -> Result<Change, NodeError> {
        let mut read = ReadCommand::new(to_key(key)?);
        read.options = self.read_options(&GetOptions::default());
        let unchanged = known.map_or(Condition::Absent, |known| Condition::AnyOf(vec![*known]));
        let started = Instant::now();
        let time_left = || timeout.saturating_sub(started.elapsed());
        let poll = |_| {
            let wait = within_limits(time_left());
            Command::Poll(PollCommand::new(read.clone(), unchanged.clone(), wait))
        };
        loop {
            let reply = read_reply(self.retry(time_left().max(MIN_RETRY_TIME), poll).await?);
            // A tombstone has a version too, which the caller knows if it deleted the key.
            let version = reply.receipt.found.as_ref().map(|record| record.version);
            match content(reply) {
                _ if version.as_ref() == known => {}
                Some(content) => return Ok(Change::Found(content.found)),
                None if known.is_some() => return Ok(Change::Absent),
                None => {}
            }
            if time_left().is_zero() {
                return Ok(Change::None);
            }
        }
    }
}

pub(super) fn read_reply(reply: Reply) -> ReadReply {
    let Reply::Read(reply) = reply else { unreachable!("a successful read has a read reply") };
    reply
}

fn content(reply: ReadReply) -> Option<FoundContent> {
    let record = reply.receipt.found?;
    let found = Found { value: record.value?, version: record.version };
    let media_type = reply.media_type;
    let sibling_count = reply.sibling_count.max(1);
    Some(FoundContent { found, expires_ms: record.expires_ms, media_type, sibling_count })
}
