//! Transactions over several keys. Their items and their function form are those of `quorate-client`.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    Consistency, GetOptions, ItemResult, PutOptions, TransactionItem,
    internal::{ItemOperation, ItemParts, TransactionSource, transact},
};
use quorate_node::{
    Command, Condition, ItemAction, ItemError, Reply, TransactionCommand, UpdateError,
};
use quorate_record::Version;

use super::{
    Node, NodeError,
    execute::to_key,
    updates::{bounded, expiry},
    writes,
};

/// The keys as one run of the function of [`Node::transact`] sees them. It has the methods of [`quorate_client::Transaction`].
pub type Transaction<'a> = quorate_client::Transaction<'a, Node>;

/// Why a transaction has failed.
pub type TransactionError = quorate_client::TransactionError<NodeError>;

impl Node {
    /// Runs up to 10,240 items in order and atomically, and returns their results. A key may appear more than once. A conflict with
    /// another transaction makes this one wait, not fail.
    ///
    /// Transactions are always atomic, so `options` should set only a timeout.
    ///
    /// # Errors
    /// [`TransactionError`]. After [`NodeError::Indeterminate`], either all of the writes take effect or none.
    pub async fn transaction(
        &self,
        items: impl IntoIterator<Item = TransactionItem>,
        options: &PutOptions,
    ) -> Result<Vec<ItemResult>, TransactionError> {
        if options.wait_for_owners {
            let reason = "a transaction cannot wait for all owners";
            return Err(NodeError::BadRequest(reason.to_owned()).into());
        }
        let items = items.into_iter().map(|it| item(it.parts())).collect::<Result<_, _>>()?;
        let mut command = TransactionCommand::new(items);
        let consistency = options.consistency.or(Some(Consistency::Atomic));
        command.options = self.write_options(&PutOptions { consistency, ..*options });
        match self.execute(Command::Transaction(command)).await? {
            Reply::Committed(results) => Ok(results.into_iter().map(result).collect()),
            Reply::ItemFailed { index, error: ItemError::ConditionFailed { current } } => {
                Err(TransactionError::ConditionFailed { index, current })
            }
            Reply::ItemFailed {
                index,
                error:
                    ItemError::NotUpdated(it @ (UpdateError::BelowMinimum | UpdateError::AboveMaximum)),
            } => Err(TransactionError::OutOfBounds { index, detail: it.to_string() }),
            Reply::ItemFailed { index, error } => {
                Err(TransactionError::ItemFailed { index, detail: error.to_string() })
            }
            other => unreachable!("{other:?} is no reply to a transaction"),
        }
    }

    /// Runs a function that reads and writes keys through a [`Transaction`], and commits its writes if nothing that it has read has
    /// changed. Otherwise the function runs again after a short pause, so it should have no other effects. No run starts after
    /// `timeout`.
    ///
    /// A run can read values that never existed together. Its result or error is returned only if its reads were consistent.
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorate_kv::{Node, TransactionError};
    ///
    /// /// Creates a user, unless the name is taken.
    /// async fn register(node: &Node, id: &str, name: &str) -> Result<bool, TransactionError> {
    ///     node.transact(Duration::from_secs(10), |keys| async move {
    ///         if keys.get(format!("name/{name}")).await?.is_some() {
    ///             return Ok(false);
    ///         }
    ///         keys.put(format!("name/{name}"), id.to_owned());
    ///         keys.put(format!("user/{id}"), name.to_owned());
    ///         Ok(true)
    ///     }).await
    /// }
    /// ```
    ///
    /// # Errors
    /// The function's error, in which case nothing was written, or a [`TransactionError`]. A commit with an unknown outcome is
    /// retried only [with safe retries](Self::with_safe_retries).
    pub async fn transact<'a, T, E, F>(
        &'a self,
        timeout: Duration,
        function: impl FnMut(Transaction<'a>) -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<TransactionError>,
    {
        transact(self, timeout, function).await
    }
}

impl TransactionSource for Node {
    type Error = NodeError;

    async fn read(&self, key: &[u8]) -> Result<Option<(Bytes, Version)>, NodeError> {
        let options = GetOptions { consistency: Some(Consistency::Atomic), ..Default::default() };
        Ok(self.get_content(key, &options).await?.map(|it| (it.found.value, it.found.version)))
    }

    async fn commit(&self, items: Vec<TransactionItem>) -> Result<(), TransactionError> {
        if self.has_own_idempotency_key() {
            let reason = "`transact` cannot have an idempotency key, because each run can commit different items";
            return Err(NodeError::BadRequest(reason.to_owned()).into());
        }
        self.transaction(items, &PutOptions::default()).await.map(drop)
    }
}

fn item(parts: &ItemParts) -> Result<quorate_node::TransactionItem, NodeError> {
    let ItemParts { key, operation, context, .. } = parts;
    if context.is_some() {
        let reason = "a transaction cannot write siblings; use if_match instead of a context";
        return Err(NodeError::BadRequest(reason.to_owned()));
    }
    let (action, expiry) = match operation {
        ItemOperation::Get => (ItemAction::Get, None),
        ItemOperation::Check => (ItemAction::Check, None),
        ItemOperation::Put(content) => {
            let write = writes::put(key, content)?;
            let value = content.value().clone();
            (ItemAction::Put { value, media_type: write.media_type }, write.expiry)
        }
        ItemOperation::TakeStaged(len) => (ItemAction::TakeStaged { elements: *len }, None),
        ItemOperation::PutStaged(content) => {
            (ItemAction::PutStaged, writes::put(key, content)?.expiry)
        }
        ItemOperation::Delete => (ItemAction::Delete, None),
        ItemOperation::Add(by, expires) => (bounded(*by, parts.bounds).into(), expiry(*expires)?),
        ItemOperation::Expire(expires) => (ItemAction::Expire, expiry(*expires)?),
    };
    let mut item = quorate_node::TransactionItem::new(to_key(key)?, action);
    item.expiry = expiry;
    item.condition = condition(parts);
    Ok(item)
}

pub(super) fn condition(parts: &ItemParts) -> Option<Condition<Version>> {
    match (parts.if_match, parts.if_absent) {
        (None, false) => parts.bounds.if_present.then_some(Condition::Present),
        (None, true) if !parts.bounds.if_present => {
            Some(parts.absent_since.map_or(Condition::Absent, Condition::AbsentSince))
        }
        (Some(version), false) => Some(Condition::AnyOf(vec![version])),
        // No key is both absent and has a value.
        (_, true) => Some(Condition::AnyOf(Vec::new())),
    }
}

fn result(result: quorate_node::ItemResult) -> ItemResult {
    let mut shown = ItemResult::default();
    match result {
        quorate_node::ItemResult::Found { version, value, expires_ms, media_type } => {
            shown.version = Some(version);
            shown.value = Some(value);
            shown.expires_ms = expires_ms;
            shown.media_type = media_type;
        }
        quorate_node::ItemResult::Written { version, expires_ms, value } => {
            shown.version = Some(version);
            shown.value = value;
            shown.expires_ms = expires_ms;
        }
        _ => {}
    }
    shown
}
