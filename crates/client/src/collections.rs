//! Large Redis collections: the error for a request that needs one as a value, and the requests of the tools that copy them.

use bytes::Bytes;
use hyper::Method;

use crate::{
    BatchItem, BatchResult, Client, ClientError, PutOptions, answer::CallKind, pool::HttpCall,
};

/// Ends the description of an error with this reason, because [`ClientError`] cannot get a field for a code.
pub(crate) const LARGE_COLLECTION_MARK: &str = " (large_collection)";

impl ClientError {
    /// Whether the key has a Redis collection that is too large to be read as one value, or to get a sibling (status 409). Nothing was
    /// written. Use a Redis client for its elements. A put or a delete without a context replaces the whole collection.
    #[must_use]
    pub const fn is_large_collection(&self) -> bool {
        let Self::BadRequest { status: 409, detail } = self else { return false };
        // `ends_with` is not `const`.
        let mut text = detail.as_bytes();
        let mut mark = LARGE_COLLECTION_MARK.as_bytes();
        while let ([text_rest @ .., a], [mark_rest @ .., b]) = (text, mark)
            && *a == *b
        {
            text = text_rest;
            mark = mark_rest;
        }
        mark.is_empty()
    }
}

/// Like [`Client::batch`], but a read returns the root of a collection as it is stored.
pub async fn batch_of_stored(
    client: &Client,
    items: Vec<BatchItem>,
    options: &PutOptions,
) -> Result<Vec<BatchResult>, ClientError> {
    let stored = |target: String| {
        let separator = if target.contains('?') { '&' } else { '?' };
        format!("{target}{separator}stored=true")
    };
    client.send_batch(items, options, stored).await
}

/// Keeps the pages of a tree from being deleted for a while.
pub async fn hold_tree(client: &Client, tree: u128) -> Result<(), ClientError> {
    let target = format!("/collections/hold?tree={tree:032x}");
    let call = client.client_call(Method::POST, target, Bytes::new());
    client.call(&call, CallKind::Write, None).await.map(drop)
}

/// Adds a part to the staged collection `id`, which must have `offset` elements. It is safe to repeat this.
pub async fn stage_part(
    client: &Client,
    id: u128,
    offset: usize,
    part: Bytes,
    timeout: std::time::Duration,
) -> Result<(), ClientError> {
    let timeout_ms = timeout.as_millis();
    let target = format!("/collections/stage?id={id:x}&offset={offset}&timeout_ms={timeout_ms}");
    let call = HttpCall { is_update: true, ..client.client_call(Method::POST, target, part) };
    client.call(&call, CallKind::Write, Some(timeout)).await.map(drop)
}
