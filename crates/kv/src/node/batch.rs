//! Batches, whose items run concurrently and independently. The items are those of `quorate-client`.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate_client::{
    BatchItem, GetOptions, PutOptions,
    internal::{ItemOperation, ItemParts},
};
use quorate_node::{Reply, UpdateCommand, UpdateError, WriteCommand};
use quorate_record::Version;

use super::{
    Conditional, Counter, FoundContent, Node, NodeError, Written, execute::to_key,
    transactions::condition, updates, writes,
};

/// The limit of `POST /batch`. All items run at once, so that the timeout applies to the whole batch.
const MAX_ITEMS: usize = 256;

/// The result of an item of [`Node::batch`] that has not failed.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// A get has found this value.
    Found(FoundContent),
    /// A get or an expire has found no value.
    Absent,
    /// A put, a delete or an expire has taken effect.
    Written(Written),
    /// An add has taken effect.
    Added(Counter),
    /// The item's condition did not hold, and nothing was written.
    Refused {
        /// The version of the key's current value, or `None` if the key is absent.
        current: Option<Version>,
    },
}

impl Node {
    /// Runs up to 256 items on different keys concurrently, and returns their results in the same order. Their writes share disk syncs.
    ///
    /// Items are independent: the batch is not atomic, and each item can fail like a separate request. Use a
    /// [`transaction`](Self::transaction) to change several keys atomically. `options` applies to all writes, and its `consistency`,
    /// `sloppy` and `timeout` also apply to reads.
    ///
    /// ```
    /// use quorate_kv::{BatchItem, BatchOutcome, Config, Expires, Node, PutOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = Node::start(dir.path(), Config::single().without_client_api()).await?;
    /// let items = [BatchItem::get(b"cat"), BatchItem::add(b"visits", 1, Expires::Never)];
    /// for result in node.batch(items, &PutOptions::default()).await? {
    ///     match result? {
    ///         BatchOutcome::Found(content) => println!("{:?}", content.found.value),
    ///         BatchOutcome::Added(counter) => assert_eq!(counter.value, 1),
    ///         other => assert_eq!(other, BatchOutcome::Absent),
    ///     }
    /// }
    /// # node.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`NodeError::BadRequest`] if there are too many items, or a key appears twice. No item has run in that case.
    pub async fn batch(
        &self,
        items: impl IntoIterator<Item = BatchItem>,
        options: &PutOptions,
    ) -> Result<Vec<Result<BatchOutcome, NodeError>>, NodeError> {
        if self.has_own_idempotency_key() {
            return Err(bad_request("a batch cannot have an idempotency key; use a transaction"));
        }
        let items: Vec<_> = items.into_iter().take(MAX_ITEMS + 1).collect();
        if items.len() > MAX_ITEMS {
            return Err(bad_request(&format!("a batch can have at most {MAX_ITEMS} items")));
        }
        if items.iter().map(|item| &item.parts().key).collect::<BTreeSet<_>>().len() < items.len() {
            return Err(bad_request("a key appears more than once in the batch"));
        }
        let running: Vec<_> = items.iter().map(|it| self.run_item(it.parts(), options)).collect();
        Ok(join_all(running).await)
    }

    async fn run_item(
        &self,
        item: &ItemParts,
        options: &PutOptions,
    ) -> Result<BatchOutcome, NodeError> {
        let key = &item.key;
        let condition = condition(item);
        let (mut update, expires) = match &item.operation {
            ItemOperation::Put(content) => {
                return self.run_write(writes::put(key, content)?, item, options).await;
            }
            ItemOperation::Delete => {
                return self.run_write(WriteCommand::new(to_key(key)?, None), item, options).await;
            }
            _ if item.context.is_some() => {
                return Err(bad_request("only a put or a delete can have a context"));
            }
            ItemOperation::Get if condition.is_none() => {
                let PutOptions { sloppy, consistency, timeout, .. } = *options;
                let options = GetOptions { r: None, sloppy, consistency, timeout };
                let found = self.get_content(key, &options).await?;
                return Ok(found.map_or(BatchOutcome::Absent, BatchOutcome::Found));
            }
            ItemOperation::Get | ItemOperation::Check => {
                return Err(bad_request("only a transaction can check a key without writing it"));
            }
            ItemOperation::TakeStaged(_) | ItemOperation::PutStaged(_) => {
                return Err(bad_request("only a transaction can move a staged collection"));
            }
            ItemOperation::Add(by, expires) => (
                UpdateCommand::add_within(to_key(key)?, updates::bounded(*by, item.bounds)),
                *expires,
            ),
            ItemOperation::Expire(expires) => (UpdateCommand::expire(to_key(key)?, None), *expires),
        };
        update.condition = condition;
        match self.update(update, expires, options).await {
            Ok(Reply::Updated(reply)) => Ok(match item.operation {
                ItemOperation::Add(..) => BatchOutcome::Added(updates::counter(&reply)),
                _ => BatchOutcome::Written(updates::written(&reply)),
            }),
            Ok(Reply::ConditionFailed { current }) => Ok(BatchOutcome::Refused { current }),
            Ok(other) => unreachable!("{other:?} is no reply to an update"),
            Err(NodeError::NotUpdated(UpdateError::NotFound)) => Ok(BatchOutcome::Absent),
            Err(error) => Err(error),
        }
    }

    async fn run_write(
        &self,
        mut write: WriteCommand,
        item: &ItemParts,
        options: &PutOptions,
    ) -> Result<BatchOutcome, NodeError> {
        write.context.clone_from(&item.context);
        Ok(match self.write_if(write, condition(item), options).await? {
            Conditional::Written(written) => BatchOutcome::Written(written),
            Conditional::Refused { current } => BatchOutcome::Refused { current },
        })
    }
}

fn bad_request(reason: &str) -> NodeError {
    NodeError::BadRequest(reason.to_owned())
}
