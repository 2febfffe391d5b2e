//! Siblings: reading all concurrent values of a key, and writing with a context.

use quorate_client::{Content, GetOptions, PutOptions};
use quorate_node::{Command, ReadCommand, WriteCommand};
use quorate_record::{CausalContext, Sibling};
use quorate_transfer::Retry;

use super::{
    Node, NodeError, Written,
    execute::{RETRY_INTERVAL, RETRY_TIME, to_key},
    reads::read_reply,
    writes::put,
};

/// How often [`Node::merge`] sends a write again whose outcome is unknown. Each attempt may leave a
/// sibling, so they are few.
const MAX_RESENDS: usize = 3;

/// The result of [`Node::get_siblings`]: all values of a key.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Siblings {
    /// The values, newest first. It is empty if the key has no value.
    pub values: Vec<Sibling>,
    /// The context for a write that replaces exactly these values.
    pub context: CausalContext,
}

impl Node {
    /// Reads all values of a key, and the context for a write that replaces them.
    ///
    /// # Errors
    /// The same as for [`get`](Self::get).
    pub async fn get_siblings(
        &self,
        key: impl AsRef<[u8]>,
        options: &GetOptions,
    ) -> Result<Siblings, NodeError> {
        let mut read = ReadCommand::new(to_key(key)?);
        read.options = self.read_options(options);
        read.siblings = true;
        let reply = read_reply(self.execute(Command::Read(read)).await?);
        let all = reply.siblings.expect("the read requested siblings");
        Ok(Siblings { values: all.values, context: all.context })
    }

    /// Writes a value that replaces the values that `context` has seen. Any other values of the key
    /// remain as its siblings. [`CausalContext::default`] has seen nothing. The value cannot have an
    /// expiry.
    ///
    /// It is safe to write the same value and context again after [`NodeError::Indeterminate`], but
    /// that may leave a duplicate sibling.
    ///
    /// # Errors
    /// [`NodeError`] if the write fails, including [`NodeError::TooManySiblings`].
    pub async fn put_with_context(
        &self,
        key: impl AsRef<[u8]>,
        context: &CausalContext,
        value: impl Into<Content>,
        options: &PutOptions,
    ) -> Result<Written, NodeError> {
        self.write(context_write(key, context, Some(&value.into()))?, options).await
    }

    /// Deletes the values that `context` has seen. Any other values of the key remain.
    ///
    /// # Errors
    /// [`NodeError`] if the delete fails.
    pub async fn delete_with_context(
        &self,
        key: impl AsRef<[u8]>,
        context: &CausalContext,
        options: &PutOptions,
    ) -> Result<Written, NodeError> {
        self.write(context_write(key, context, None)?, options).await
    }

    /// Reads all values of a key, and replaces them with the result of `merge`. A result of `None`
    /// deletes them. Values that other clients write in the meantime remain as siblings.
    ///
    /// `merge` gets the values newest first, and must tolerate duplicates and values that are
    /// already included in another one. After [`NodeError::TooManySiblings`], the call reads again
    /// and calls `merge` again. If the outcome of the write is unknown, the same write is sent again,
    /// without another call of `merge`.
    ///
    /// The timeout applies to the whole call. `consistency` and `sloppy` also apply to the read.
    ///
    /// ```
    /// use quorate_kv::{Config, Node, NodeError, PutOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = Node::start(dir.path(), Config::single()).await?;
    /// // Keep the greatest score that any client has written.
    /// node.merge("high-score", &PutOptions::default(), |scores| {
    ///     let best = scores.iter().map(|score| &score.value[..]).fold(&b"0042"[..], Ord::max);
    ///     Ok::<_, NodeError>(Some(best.to_vec().into()))
    /// })
    /// .await?;
    /// # node.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of `merge`, in which case nothing is written, or a [`NodeError`]. After
    /// [`NodeError::Indeterminate`], the write may still have taken effect.
    pub async fn merge<E: From<NodeError>>(
        &self,
        key: impl AsRef<[u8]>,
        options: &PutOptions,
        mut merge: impl FnMut(&[Sibling]) -> Result<Option<Content>, E>,
    ) -> Result<Written, E> {
        let key = key.as_ref();
        let retry = Retry::start(options.timeout.unwrap_or(RETRY_TIME), RETRY_INTERVAL);
        let may_retry = || retry.has_time_for_pauses(2);
        let PutOptions { sloppy, consistency, .. } = *options;
        loop {
            let read =
                GetOptions { r: None, sloppy, consistency, timeout: Some(retry.time_left()) };
            let read = self.get_siblings(key, &read).await?;
            let write = context_write(key, &read.context, merge(&read.values)?.as_ref())?;
            let send = || {
                let options = PutOptions { timeout: Some(retry.time_left()), ..*options };
                let write = write.clone();
                async move { self.write(write, &options).await }
            };
            match send().await {
                Err(NodeError::TooManySiblings(_)) if may_retry() => retry.pause().await,
                Err(unknown @ NodeError::Indeterminate(_)) => {
                    for _ in 0..MAX_RESENDS {
                        if !may_retry() {
                            break;
                        }
                        retry.pause().await;
                        if let done @ (Ok(_) | Err(NodeError::Lacking { .. })) = send().await {
                            return Ok(done?);
                        }
                    }
                    return Err(unknown.into());
                }
                result => return Ok(result?),
            }
        }
    }
}

/// Builds a write with a context; a delete if `content` is `None`.
fn context_write(
    key: impl AsRef<[u8]>,
    context: &CausalContext,
    content: Option<&Content>,
) -> Result<WriteCommand, NodeError> {
    let mut write = match content {
        Some(content) => put(key, content)?,
        None => WriteCommand::new(to_key(key)?, None),
    };
    write.context = Some(context.clone());
    Ok(write)
}
