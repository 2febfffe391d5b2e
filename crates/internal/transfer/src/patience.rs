//! Retries, batching and concurrency limits, which let a transfer continue while the cluster is
//! busy or a node is down.

use std::time::Duration;

use bytes::Bytes;
use quorate_backoff::Backoff;
use quorate_client::{
    BatchItem, BatchResult, Client, ClientError, Consistency, GetOptions, PutOptions,
    internal::{ItemOperation, batch_of_stored, with_plain_majorities},
};
use quorate_record::{Key, MediaType, Sibling, Version};
use tokio::{task::JoinSet, time::sleep};

use crate::{TransferError, error::failed};

/// The maximum number of concurrent calls.
const AT_ONCE: usize = 32;
/// The maximum number of requests in a batch.
const BATCH_ITEMS: usize = 64;
/// The timeout of a batch, or of a request for a value that may be large.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const ATTEMPTS: u32 = 12;

/// Runs an idempotent call, and retries transient errors with exponential backoff for about 15
/// seconds.
pub(crate) async fn patiently<T, F>(mut call: impl FnMut() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    for _ in 1..ATTEMPTS {
        match call().await {
            Err(
                ClientError::Unavailable { .. }
                | ClientError::TimedOut { .. }
                | ClientError::Rejected { .. }
                | ClientError::Indeterminate { .. },
            ) => {}
            outcome => return outcome,
        }
        sleep(backoff.next_delay()).await;
    }
    call().await
}

/// Uses strict quorums, so that reads see all acknowledged writes even if the cluster's default
/// consistency is weaker.
pub(crate) fn strict_get() -> GetOptions {
    GetOptions { consistency: Some(Consistency::Quorum), ..GetOptions::default() }
}

/// The client and the options for reads at a consistency level.
///
/// Reads at `Quorum` are sent as plain reads of majorities. Transfers read many keys, and must neither wait for their locks nor cause
/// writes, as an atomic read of an expired value does. They use conditions where the order matters.
fn reader(client: &Client, consistency: Consistency) -> (Client, GetOptions) {
    let mut options = read_options(consistency);
    if consistency == Consistency::Quorum {
        options.consistency = None;
        options.sloppy = Some(false);
    }
    (with_plain_majorities(client), options)
}

pub(crate) fn read_options(consistency: Consistency) -> GetOptions {
    GetOptions { consistency: Some(consistency), timeout: Some(CALL_TIMEOUT), ..Default::default() }
}

pub(crate) fn write_options(consistency: Consistency) -> PutOptions {
    PutOptions { consistency: Some(consistency), timeout: Some(CALL_TIMEOUT), ..Default::default() }
}

/// Runs `call` for each item, with bounded concurrency. The results are in no particular order.
pub(crate) async fn at_once<T, O, F>(
    items: impl IntoIterator<Item = T>,
    call: impl FnMut(T) -> F,
) -> Result<Vec<O>, TransferError>
where
    O: Send + 'static,
    F: Future<Output = Result<O, TransferError>> + Send + 'static,
{
    at_most(AT_ONCE, items, call).await
}

/// Like [`at_once`], with `limit` concurrent calls.
pub(crate) async fn at_most<T, O, F>(
    limit: usize,
    items: impl IntoIterator<Item = T>,
    mut call: impl FnMut(T) -> F,
) -> Result<Vec<O>, TransferError>
where
    O: Send + 'static,
    F: Future<Output = Result<O, TransferError>> + Send + 'static,
{
    let mut running = JoinSet::new();
    let mut outcomes = Vec::new();
    for item in items {
        if running.len() == limit
            && let Some(outcome) = running.join_next().await
        {
            outcomes.push(outcome.expect("a call does not panic")?);
        }
        running.spawn(call(item));
    }
    while let Some(outcome) = running.join_next().await {
        outcomes.push(outcome.expect("a call does not panic")?);
    }
    Ok(outcomes)
}

/// Splits the items into groups of at most one batch each.
pub(crate) fn groups<T>(items: impl IntoIterator<Item = T>) -> Vec<Vec<T>> {
    let mut items = items.into_iter();
    let next = || {
        Some(items.by_ref().take(BATCH_ITEMS).collect::<Vec<_>>()).filter(|group| !group.is_empty())
    };
    std::iter::from_fn(next).collect()
}

/// Sends the requests as one batch, without retries.
///
/// A result of `None` means that the request failed, although it may have taken effect. The caller
/// should then send that request individually, which reveals the error and also works with nodes
/// that do not support batches.
pub(crate) async fn batch(
    client: &Client,
    items: Vec<BatchItem>,
    consistency: Consistency,
) -> Vec<Option<BatchResult>> {
    let count = items.len();
    if count == 0 {
        return Vec::new();
    }
    let (reader, read) = reader(client, consistency);
    let mut client = client;
    let mut options = write_options(consistency);
    if items.iter().all(|item| item.parts().operation == ItemOperation::Get) {
        client = &reader;
        options.consistency = read.consistency;
        options.sloppy = read.sloppy;
    }
    match client.batch(items, &options).await {
        Ok(results) => results.into_iter().map(succeeded).collect(),
        Err(_) => vec![None; count],
    }
}

fn succeeded(result: BatchResult) -> Option<BatchResult> {
    matches!(result.status, 200 | 204 | 404).then_some(result)
}

/// Reads `keys` like a [`batch`], but returns the roots of collections.
async fn batch_stored(
    client: &Client,
    keys: &[Key],
    consistency: Consistency,
) -> Result<Vec<BatchResult>, ClientError> {
    let (client, GetOptions { consistency, sloppy, timeout, .. }) = reader(client, consistency);
    let items = keys.iter().map(|key| BatchItem::get(key.as_bytes())).collect();
    batch_of_stored(
        &client,
        items,
        &PutOptions { consistency, sloppy, timeout, ..Default::default() },
    )
    .await
}

/// Like [`batch_read`], but returns the roots of collections.
pub(crate) async fn batch_read_stored(client: &Client, keys: &[Key]) -> Vec<Option<BatchResult>> {
    match batch_stored(client, keys, Consistency::Quorum).await {
        Ok(results) => results.into_iter().map(succeeded).collect(),
        Err(_) => vec![None; keys.len()],
    }
}

/// The newest value of a key as it is stored, if there is one.
pub(crate) async fn read_stored(
    client: &Client,
    key: &Key,
    consistency: Consistency,
) -> Result<Vec<Sibling>, TransferError> {
    let read = || async {
        let result = batch_stored(client, std::slice::from_ref(key), consistency).await?.remove(0);
        let detail = result.detail.clone().unwrap_or_default();
        succeeded(result).ok_or(ClientError::Unavailable { detail, acks: None })
    };
    let found = patiently(read).await.map_err(|source| failed("read", key, source))?;
    Ok(only_value(found.version.zip(found.value), found.media_type, found.expires_ms))
}

/// The values of a key that has at most one.
pub(crate) fn only_value(
    found: Option<(Version, Bytes)>,
    media_type: Option<MediaType>,
    expires_ms: Option<u64>,
) -> Vec<Sibling> {
    let Some((version, value)) = found else { return Vec::new() };
    let mut only = Sibling::new(version, value);
    only.media_type = media_type;
    only.expires_ms = expires_ms;
    vec![only]
}

/// Reads `keys` in one [`batch`].
pub(crate) async fn batch_read(client: &Client, keys: &[Key]) -> Vec<Option<BatchResult>> {
    let items = keys.iter().map(|key| BatchItem::get(key.as_bytes())).collect();
    batch(client, items, Consistency::Quorum).await
}

/// Returns all values of a key, newest first. It uses the result of a `batched` read if that has
/// them, and otherwise reads the key. For a collection that cannot be read as one value, it returns only the root.
pub(crate) async fn read_values(
    client: &Client,
    key: &Key,
    batched: Option<BatchResult>,
    consistency: Consistency,
) -> Result<Vec<Sibling>, TransferError> {
    match read_flat_values(client, key, batched, consistency).await {
        // The collection is too large, or has lost a page.
        Err(TransferError::Client {
            source: ClientError::BadRequest { status: 409, .. }, ..
        }) => read_stored(client, key, consistency).await,
        values => values,
    }
}

async fn read_flat_values(
    client: &Client,
    key: &Key,
    batched: Option<BatchResult>,
    consistency: Consistency,
) -> Result<Vec<Sibling>, TransferError> {
    let bytes = key.as_bytes();
    let (client, options) = reader(client, consistency);
    let read_error = |source| failed("read", key, source);
    // Start with a read of the newest value, which a batch may already have returned.
    let (count, newest, media_type, expires_ms) = match batched {
        Some(it) => (it.sibling_count, it.version.zip(it.value), it.media_type, it.expires_ms),
        None => {
            let found = patiently(|| client.get_content(bytes, &options)).await;
            let Some(it) = found.map_err(read_error)? else { return Ok(Vec::new()) };
            (
                it.sibling_count,
                Some((it.found.version, it.found.value)),
                it.media_type,
                it.expires_ms,
            )
        }
    };
    if count > 1 {
        let all = patiently(|| client.get_siblings(bytes, &options)).await;
        return Ok(all.map_err(read_error)?.values);
    }
    Ok(only_value(newest, media_type, expires_ms))
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, future::ready, sync::Arc};

    use tokio::sync::Semaphore;

    use super::*;

    /// The result and the number of attempts of a call that fails `failures` times with `error`.
    async fn run(error: &ClientError, failures: u32) -> (Result<(), ClientError>, u32) {
        let mut attempts = 0;
        let call = || {
            attempts += 1;
            ready(if attempts > failures { Ok(()) } else { Err(error.clone()) })
        };
        (patiently(call).await, attempts)
    }

    #[tokio::test(start_paused = true)]
    async fn transient_errors_are_retried_until_the_attempts_run_out() {
        for error in [
            ClientError::Unavailable { detail: String::new(), acks: None },
            ClientError::Rejected { detail: String::new(), acks: None },
            ClientError::Indeterminate { detail: String::new(), acks: None },
            ClientError::TimedOut { after: CALL_TIMEOUT },
        ] {
            assert_eq!(run(&error, 2).await, (Ok(()), 3));
            assert_eq!(run(&error, ATTEMPTS).await, (Err(error.clone()), ATTEMPTS));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn permanent_errors_are_not_retried() {
        for error in [
            ClientError::BadRequest { status: 403, detail: String::new() },
            ClientError::TooLarge { detail: String::new(), limit_bytes: None },
        ] {
            assert_eq!(run(&error, 1).await, (Err(error.clone()), 1));
        }
    }

    #[tokio::test]
    async fn every_item_is_called_within_the_concurrency_limit() {
        let permits = Arc::new(Semaphore::new(3));
        let call = |item: u32| {
            let permit = Arc::clone(&permits).try_acquire_owned().unwrap();
            async move {
                drop(permit);
                Ok(item)
            }
        };
        let mut results = at_most(3, 0..10, call).await.unwrap();
        results.sort_unstable();
        assert_eq!(results, Vec::from_iter(0..10));
    }

    #[tokio::test]
    async fn no_call_starts_after_a_failure() {
        let mut calls = 0;
        let call = |_| {
            calls += 1;
            ready(Err::<(), _>(TransferError::Ledger(String::new())))
        };
        assert_matches!(at_most(2, 0..10, call).await, Err(TransferError::Ledger(_)));
        assert_eq!(calls, 2);
    }

    #[test]
    fn groups_keep_the_order_and_are_never_empty() {
        assert!(groups(0..0).is_empty());
        assert_eq!(groups(0..BATCH_ITEMS).len(), 1);
        assert_eq!(groups(0..=BATCH_ITEMS), [Vec::from_iter(0..BATCH_ITEMS), vec![BATCH_ITEMS]]);
    }
}
