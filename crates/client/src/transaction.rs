//! Transactions, which read and write several keys atomically: `POST /transaction`.

mod function;

use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode, header::CONTENT_TYPE};
use quorate_record::{MediaType, Version};
use serde::Deserialize;

pub use self::function::{Transaction, TransactionSource, transact};
use crate::{
    BatchItem, BatchResult, Client, ClientError, Consistency, GetOptions, Match, PutOptions,
    answer::{CallFailure, CallKind},
    batch, bounds,
    pool::{HttpAnswer, HttpCall},
    target,
};

/// A transaction gets the default timeout once for each this many items, as it does on the node.
const ITEMS_PER_TIMEOUT: usize = 1_024;

/// One item of a [transaction](Client::transaction). Transactions and batches have the same items.
pub type TransactionItem = BatchItem;

/// The result of one item of a transaction that has committed.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ItemResult {
    /// The version that was read or written. All writes of a transaction have the same one. It is `None` for a check, and for a get
    /// of an absent key.
    pub version: Option<Version>,
    /// The value that a get has found, or the new value of a counter in decimal.
    pub value: Option<Bytes>,
    /// The media type of the value that a get has found, if it has one.
    pub media_type: Option<MediaType>,
    /// When the value expires, in milliseconds since the Unix epoch, or `None` if it never expires.
    pub expires_ms: Option<u64>,
}

/// Why a transaction has failed. Only [`Failed`](Self::Failed) can leave it unknown whether the writes took effect.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError<E = ClientError> {
    /// The condition of an item does not hold. Nothing was written.
    #[error("item {index}: the condition does not hold")]
    ConditionFailed {
        /// The position of the item, from 0.
        index: usize,
        /// The version of the key's current value, or `None` if the key has no value.
        current: Option<Version>,
    },
    /// An item does not apply to its key: an add to a value that is not an integer or would overflow, an expire of an absent key,
    /// or any item whose key was written with a context. Nothing was written.
    #[error("item {index}: {detail}")]
    ItemFailed {
        /// The position of the item, from 0.
        index: usize,
        /// The cause.
        detail: String,
    },
    /// Other clients kept changing the keys that the function of `transact` read, until its timeout. Nothing was written.
    #[error("the keys that the transaction reads kept changing until its timeout")]
    Contended,
    /// The request has failed. If it is indeterminate, either all of the writes take effect or none.
    #[error(transparent)]
    Failed(#[from] E),
    /// The sum of an add would be below its minimum or above its maximum. Nothing was written.
    #[error("item {index}: {detail}")]
    OutOfBounds {
        /// The position of the item, from 0.
        index: usize,
        /// Which bound it is.
        detail: String,
    },
}

/// The fields of a response that names an item.
#[derive(Deserialize)]
struct ItemProblem {
    item: usize,
    detail: String,
    current: Option<String>,
}

impl ItemResult {
    /// For a get, the condition that its key has not changed since. Pass it to [`if_unchanged`](BatchItem::if_unchanged).
    #[must_use]
    pub fn to_match(&self) -> Match {
        self.version.map_or(Match::Absent, Match::Version)
    }

    /// The [`value`](Self::value) as a counter, or `None` if it is missing or not an integer.
    #[must_use]
    pub fn counter(&self) -> Option<i64> {
        str::from_utf8(self.value.as_ref()?).ok()?.parse().ok()
    }
}

impl Client {
    /// Runs up to 10,240 items in order and atomically, and returns their results. A key may appear more than once. A conflict with
    /// another transaction makes this one wait, not fail.
    ///
    /// ```no_run
    /// use quorate_client::{Bounds, Client, Expires, PutOptions, TransactionError, TransactionItem};
    ///
    /// async fn transfer(client: &Client) -> Result<(), TransactionError> {
    ///     let account = Bounds::default().if_present();
    ///     let items = [
    ///         TransactionItem::add_within(b"alice", -10, account.with_min(0), Expires::Never),
    ///         TransactionItem::add_within(b"bob", 10, account, Expires::Never),
    ///     ];
    ///     client.transaction(items, &PutOptions::default()).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// Transactions are always atomic, so set only the timeout in `options`. The default is the client's timeout for each 1,024 items.
    ///
    /// # Errors
    /// [`TransactionError`]. Without an idempotency key, the client never retries after [`ClientError::Indeterminate`].
    pub async fn transaction(
        &self,
        items: impl IntoIterator<Item = TransactionItem>,
        options: &PutOptions,
    ) -> Result<Vec<ItemResult>, TransactionError> {
        let items: Vec<_> = items.into_iter().collect();
        let first_write = items.iter().find(|item| item.is_write());
        let kind = if first_write.is_some() { CallKind::Write } else { CallKind::Read };
        let call =
            self.client_call(Method::POST, target::of_transaction(options), batch::body(&items)?);
        let mut call = HttpCall { is_update: true, ..call };
        // Transactions with a common key share their round trips if they arrive at the same node.
        if let Some(item) = first_write.or(items.first()) {
            call = call.of_key(&item.parts().key);
        }
        let count = u32::try_from(items.len().div_ceil(ITEMS_PER_TIMEOUT)).unwrap_or(u32::MAX);
        let retry_time = self.idempotency.retry_time().filter(|_| kind == CallKind::Write);
        let default = self.timeout().saturating_mul(count.max(1));
        let timeout = options.timeout.unwrap_or(default.max(retry_time.unwrap_or_default()));
        let response = self.call(&call, kind, Some(timeout)).await?;
        if response.status != StatusCode::OK {
            return Err(item_error(&response, kind));
        }
        let result = |BatchResult { version, value, media_type, expires_ms, .. }| ItemResult {
            version,
            value,
            media_type,
            expires_ms,
        };
        Ok(batch::results(&response.body, items.len())?.into_iter().map(result).collect())
    }

    /// Runs a function that reads and writes keys through a [`Transaction`], and commits its writes if nothing that it has read has
    /// changed. Otherwise the function runs again after a short pause, so it should have no other effects. No run starts after
    /// `timeout`.
    ///
    /// A run can read values that never existed together. Its result or error is returned only if its reads were consistent.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use quorate_client::{Client, TransactionError};
    ///
    /// /// Renames a key. Returns whether it had a value.
    /// async fn rename(client: &Client, from: &str, to: &str) -> Result<bool, TransactionError> {
    ///     client.transact(Duration::from_secs(10), |keys| async move {
    ///         let Some(value) = keys.get(from).await? else { return Ok(false) };
    ///         keys.delete(from);
    ///         keys.put(to, value);
    ///         Ok(true)
    ///     }).await
    /// }
    /// ```
    ///
    /// # Errors
    /// The function's error, in which case nothing was written, or a [`TransactionError`] other than
    /// [`ConditionFailed`](TransactionError::ConditionFailed). A commit with an unknown outcome is retried only
    /// [with safe retries](Self::with_safe_retries).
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

impl TransactionSource for Client {
    type Error = ClientError;

    async fn read(&self, key: &[u8]) -> Result<Option<(Bytes, Version)>, ClientError> {
        // The client's default quorums may not allow an atomic read.
        let client = self.share();
        let options = GetOptions { consistency: Some(Consistency::Atomic), ..Default::default() };
        Ok(client.get(key, &options).await?.map(|found| (found.value, found.version)))
    }

    async fn commit(&self, items: Vec<TransactionItem>) -> Result<(), TransactionError> {
        if self.idempotency.has_own_key() {
            let detail = "`transact` cannot have an idempotency key, because each run can commit different items";
            return Err(ClientError::BadRequest { status: 400, detail: detail.into() }.into());
        }
        self.transaction(items, &PutOptions::default()).await.map(drop)
    }
}

/// Whether a node has responded to a transaction with a status that can be about one of its items.
pub(crate) fn may_name_item(call: &HttpCall, response: &HttpAnswer) -> bool {
    call.target.starts_with(target::TRANSACTION_PATH)
        && matches!(response.status.as_u16(), 404 | 409 | 412)
        && response.headers.get(CONTENT_TYPE).is_some_and(|it| it == "application/problem+json")
}

fn item_error(response: &HttpAnswer, kind: CallKind) -> TransactionError {
    match serde_json::from_slice(&response.body) {
        Ok(ItemProblem { item, current, .. })
            if response.status == StatusCode::PRECONDITION_FAILED =>
        {
            let current = current.and_then(|text| text.parse().ok());
            TransactionError::ConditionFailed { index: item, current }
        }
        Ok(ItemProblem { item, detail, .. }) => {
            let detail = detail.strip_prefix(&format!("item {item}: ")).unwrap_or(&detail).into();
            match bounds::violation(response) {
                Some(_) => TransactionError::OutOfBounds { index: item, detail },
                None => TransactionError::ItemFailed { index: item, detail },
            }
        }
        Err(_) if response.status == StatusCode::NOT_FOUND => {
            let detail = "this address does not serve transactions; they need a newer release, \
                          and the node's address for clients";
            ClientError::BadRequest { status: 404, detail: detail.into() }.into()
        }
        Err(_) => CallFailure::of(response, kind, Duration::ZERO).error.into(),
    }
}
