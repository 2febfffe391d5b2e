//! Reads one state of a few keys with only a client token: it lists them, reads them in a read-only transaction, and lists them again.
//!
//! A transaction cannot lock a prefix, so the second listing shows whether keys were created meanwhile. A watch shows those that
//! were deleted again, or have expired, before it.

use std::{collections::BTreeSet, time::Duration};

use quorate_client::{
    BatchItem, Client, Consistency, ItemResult, TransactionError, WatchError, WatchEvent,
    WatchStream,
};
use quorate_protocol::MAX_TRANSACTION_ITEMS;
use quorate_record::Key;
use tokio::time::{Instant, timeout_at};

use super::KeyPages;
use crate::{
    Entry, TransferError,
    archive::Selection,
    entry::now_ms,
    error::failed,
    ledger::is_ledger_data,
    patience::{only_value, patiently, write_options},
    retry::Retry,
};

/// How long to try again while clients create keys.
const MAX_WAIT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);
/// How long to wait for the events of writes that have completed. A watch does not say when it has reported all of them.
const WATCH_DELAY: Duration = Duration::from_secs(1);
/// How far this machine's clock may be behind those of the nodes.
const MAX_CLOCK_ERROR_MS: u64 = 10_000;

/// Why the keys cannot be read in one transaction.
#[derive(Debug, thiserror::Error)]
pub enum TransactionReadError {
    /// There are too many.
    #[error("one transaction can read at most {MAX_TRANSACTION_ITEMS} keys")]
    TooManyKeys,
    /// A key has siblings or a large collection, or the values are too large.
    #[error("one transaction cannot read {key}: {detail}")]
    Unreadable {
        /// The key.
        key: String,
        /// The node's reason.
        detail: String,
    },
    /// Each attempt would have missed a key.
    #[error("clients keep creating keys, or a transaction is unfinished")]
    Changing,
    /// The keys cannot be watched.
    #[error("cannot watch the keys")]
    Watch(#[from] WatchError),
    /// A request has failed.
    #[error(transparent)]
    Cluster(#[from] TransferError),
}

/// Returns a line for each selected key.
pub(crate) async fn read_lines(
    client: &Client,
    selection: &Selection,
) -> Result<Vec<Vec<u8>>, TransactionReadError> {
    let retry = Retry::start(MAX_WAIT, PAUSE);
    loop {
        let watch = client.watch(&selection.prefix).await?;
        if let Some(listed) = list(client, selection).await? {
            let keys = Vec::from_iter(listed.iter().cloned());
            let results = read(client, &keys).await?;
            let mut found = Vec::from_iter(keys.into_iter().zip(results));
            // A key that is absent here, and listed again, may have been moved to an unlisted key and back.
            found.retain(|(_, result)| result.value.is_some());
            let was_read = |key: &Key| found.binary_search_by(|(it, _)| it.cmp(key)).is_ok();
            if list(client, selection).await?.is_some_and(|keys| keys.iter().all(was_read))
                && !sees_brief_key(watch, selection, &listed).await?
            {
                return Ok(found.into_iter().filter_map(|(key, it)| line(key, it)).collect());
            }
        }
        if !retry.wait().await {
            return Err(TransactionReadError::Changing);
        }
    }
}

/// Whether a selected key that is not `listed` has been deleted, or may have expired. It may have had a value when the others were read.
async fn sees_brief_key(
    mut watch: WatchStream<'_>,
    selection: &Selection,
    listed: &BTreeSet<Key>,
) -> Result<bool, WatchError> {
    let deadline = Instant::now() + WATCH_DELAY;
    let latest_ms = now_ms() + MAX_CLOCK_ERROR_MS;
    let is_unlisted =
        |key: &Key| selection.contains(key) && !listed.contains(key) && !is_ledger_data(key, &[]);
    while let Ok(Some(event)) = timeout_at(deadline, watch.next()).await {
        match event? {
            WatchEvent::Deleted { key, .. } if is_unlisted(&key) => return Ok(true),
            WatchEvent::Put { key, expires_ms: Some(expires_ms), .. }
                if expires_ms <= latest_ms && is_unlisted(&key) =>
            {
                return Ok(true);
            }
            // The stream is delayed, so nothing can be concluded from it.
            WatchEvent::Retrying { .. } => return Ok(true),
            _ => {}
        }
    }
    Ok(false)
}

/// Returns `None` if the keys depend on a transaction whose outcome is unknown.
async fn list(
    client: &Client,
    selection: &Selection,
) -> Result<Option<BTreeSet<Key>>, TransactionReadError> {
    let mut pages = KeyPages::new(&selection.prefix);
    let mut keys = BTreeSet::new();
    while let Some(listed) = pages.next(client).await? {
        if listed.has_unresolved_locks {
            return Ok(None);
        }
        let nodes = client.nodes().len().max(listed.unreached.len());
        let listed = listed.into_keys(nodes, nodes)?.into_iter();
        // Most records of imports are known by their keys, and then need not count toward the limit.
        keys.extend(listed.filter(|key| selection.contains(key) && !is_ledger_data(key, &[])));
        if keys.len() > MAX_TRANSACTION_ITEMS {
            return Err(TransactionReadError::TooManyKeys);
        }
    }
    Ok(Some(keys))
}

async fn read(client: &Client, keys: &[Key]) -> Result<Vec<ItemResult>, TransactionReadError> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let options = write_options(Consistency::Atomic);
    let transaction = || async {
        let items = Vec::from_iter(keys.iter().map(|key| BatchItem::get(key.as_bytes())));
        match client.transaction(items, &options).await {
            Err(TransactionError::Failed(error)) => Err(error),
            result => Ok(result),
        }
    };
    let result = patiently(transaction).await;
    result.map_err(|source| failed("read", &"the keys in one transaction", source))?.map_err(
        |error| match error {
            TransactionError::ItemFailed { index, detail } if index < keys.len() => {
                TransactionReadError::Unreadable { key: keys[index].to_string(), detail }
            }
            error => TransactionReadError::Unreadable {
                key: "the keys".into(),
                detail: error.to_string(),
            },
        },
    )
}

fn line(key: Key, found: ItemResult) -> Option<Vec<u8>> {
    let mut values = only_value(found.version.zip(found.value), found.media_type, found.expires_ms);
    values.retain(|it| !is_ledger_data(&key, &it.value));
    Entry::of_siblings(key, values).map(|(entry, version)| entry.to_line(&version))
}
