//! Batches, which send many operations in one request: `POST /batch`.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::Method;
use quorate_record::{CausalContext, MediaType, Sibling, Version};
use serde_json::{Map, Value};

use crate::{
    Client, ClientError, Content, Expires, PutOptions, answer::CallKind, client::check,
    content::Expiry, pool::HttpCall, siblings, target,
};

/// One operation in a [batch](Client::batch).
#[derive(Clone, Debug, PartialEq)]
pub struct BatchItem {
    key: Vec<u8>,
    fields: Map<String, Value>,
    is_write: bool,
}

/// The result of one [`BatchItem`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchResult {
    /// The HTTP status that the operation would have returned as a separate request, such as 200,
    /// 204, 404 or 412.
    pub status: u16,
    /// The version that was read or written. If a condition failed, this is the key's current
    /// version.
    pub version: Option<Version>,
    /// The value that a read found, or the new value of a counter in decimal.
    pub value: Option<Bytes>,
    /// The media type that the value was written with, if any.
    pub media_type: Option<MediaType>,
    /// The time at which the value expires, in milliseconds since the Unix epoch, or `None` if it
    /// never expires.
    pub expires_ms: Option<u64>,
    /// The error description, if the operation failed.
    pub detail: Option<String>,
    /// Whether the operation is a write that failed but may still have taken effect.
    pub is_indeterminate: bool,
    /// The number of values that a read found. If it is more than 1, the key has siblings.
    pub sibling_count: usize,
    /// For a read in [`Client::batch_with_siblings`], all values of the key, newest first.
    pub siblings: Vec<Sibling>,
    /// For a read in [`Client::batch_with_siblings`], the context for a write that replaces
    /// `siblings`.
    pub context: Option<CausalContext>,
}

impl BatchItem {
    /// Creates an operation that reads the value of `key`.
    #[must_use]
    pub fn get(key: &[u8]) -> Self {
        Self::new("get", key)
    }

    /// Creates an operation that deletes `key`.
    #[must_use]
    pub fn delete(key: &[u8]) -> Self {
        Self::new("delete", key)
    }

    /// Creates an operation that writes `content` to `key`.
    pub fn put(key: &[u8], content: impl Into<Content>) -> Self {
        let Content { value, expiry, media_type } = content.into();
        let item = Self::new("put", key).with("value", STANDARD.encode(value)).with_expiry(expiry);
        media_type.into_iter().fold(item, |item, text| item.with("content_type", text))
    }

    /// Creates an operation that adds `by` to a counter, like [`Client::add`]. The new value is in
    /// [`BatchResult::counter`].
    #[must_use]
    pub fn add(key: &[u8], by: i64, expires: Expires) -> Self {
        Self::new("add", key).with("by", by).with_expiry(expires.expiry())
    }

    /// Creates an operation that changes when the value of `key` expires, like [`Client::expire`].
    #[must_use]
    pub fn expire(key: &[u8], expires: Expires) -> Self {
        match expires.expiry() {
            None => Self::new("expire", key).with("ttl_ms", "none"),
            expiry => Self::new("expire", key).with_expiry(expiry),
        }
    }

    /// Makes the write conditional: it takes effect only if the key has no value.
    #[must_use]
    pub fn if_absent(self) -> Self {
        self.with("if_none_match", "*")
    }

    /// Makes the write conditional: it takes effect only if the key's current value has this
    /// version.
    #[must_use]
    pub fn if_match(self, version: &Version) -> Self {
        self.with("if_match", version.to_string())
    }

    /// Makes the write replace only the values that `context` has seen, as
    /// [`Client::put_with_context`] does.
    #[must_use]
    pub fn with_context(self, context: &CausalContext) -> Self {
        self.with("context", context.to_string())
    }

    fn new(op: &str, key: &[u8]) -> Self {
        let item = Self { key: key.to_vec(), fields: Map::new(), is_write: op != "get" };
        item.with("op", op).with("key_base64", STANDARD.encode(key))
    }

    fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(name.to_owned(), value.into());
        self
    }

    fn with_expiry(self, expiry: Option<Expiry>) -> Self {
        let expiry = expiry.map(Expiry::parameter);
        expiry.into_iter().fold(self, |item, (name, ms)| item.with(name, ms))
    }

    fn is_update(&self) -> bool {
        matches!(self.fields["op"].as_str(), Some("add" | "expire"))
    }
}

impl BatchResult {
    /// The [`value`](Self::value) as a counter, or `None` if it is missing or not an integer.
    #[must_use]
    pub fn counter(&self) -> Option<i64> {
        str::from_utf8(self.value.as_ref()?).ok()?.parse().ok()
    }
}

impl Client {
    /// Runs up to 256 operations concurrently, and returns their results in the same order.
    /// `options` applies to all of them.
    ///
    /// Items are independent: the batch is not atomic, and some items may fail while others
    /// succeed. Check the [`status`](BatchResult::status) of each result.
    ///
    /// # Errors
    /// [`ClientError`] if the request as a whole fails. After
    /// [`Indeterminate`](ClientError::Indeterminate), any of the writes may have taken effect.
    pub async fn batch(
        &self,
        items: impl IntoIterator<Item = BatchItem>,
        options: &PutOptions,
    ) -> Result<Vec<BatchResult>, ClientError> {
        let target = target::of_batch(options, self.quorums());
        self.send_batch(target, items.into_iter().collect(), options).await
    }

    /// Runs a [`batch`](Self::batch) in which each read returns all
    /// [`siblings`](BatchResult::siblings) and a [`context`](BatchResult::context). A read that finds
    /// several values has status 300 and no [`value`](BatchResult::value).
    ///
    /// # Errors
    /// [`ClientError`], as for [`batch`](Self::batch).
    pub async fn batch_with_siblings(
        &self,
        items: impl IntoIterator<Item = BatchItem>,
        options: &PutOptions,
    ) -> Result<Vec<BatchResult>, ClientError> {
        let target = siblings::with_siblings(target::of_batch(options, self.quorums()));
        self.send_batch(target, items.into_iter().collect(), options).await
    }

    async fn send_batch(
        &self,
        target: String,
        items: Vec<BatchItem>,
        options: &PutOptions,
    ) -> Result<Vec<BatchResult>, ClientError> {
        items.iter().try_for_each(|item| check(&item.key))?;
        let is_write = items.iter().any(|item| item.is_write);
        let is_update = items.iter().any(BatchItem::is_update);
        let count = items.len();
        let items: Vec<Value> = items.into_iter().map(|item| item.fields.into()).collect();
        let body =
            serde_json::to_vec(&BTreeMap::from([("items", items)])).expect("all keys are text");
        let call = HttpCall { is_update, ..self.client_call(Method::POST, target, body.into()) };
        let kind = if is_write { CallKind::Write } else { CallKind::Read };
        let answer = self.call(&call, kind, options.timeout).await?;
        read(&answer.body).filter(|results| results.len() == count).ok_or_else(|| {
            ClientError::BadAnswer { detail: "expected one result for each batch item".into() }
        })
    }
}

fn read(body: &[u8]) -> Option<Vec<BatchResult>> {
    let answer: Value = serde_json::from_slice(body).ok()?;
    answer.get("results")?.as_array()?.iter().map(result).collect()
}

fn result(result: &Value) -> Option<BatchResult> {
    let text = |name: &str| result.get(name).and_then(Value::as_str);
    let status = u16::try_from(result.get("status")?.as_u64()?).ok()?;
    let value = text("value").map(|text| STANDARD.decode(text)).transpose().ok()?;
    let context = text("context").map(str::parse::<CausalContext>).transpose().ok()?;
    let siblings = match result.get("siblings") {
        Some(several) => siblings::from_json(several)?,
        None if context.is_some() => siblings::sibling_from_json(result).into_iter().collect(),
        None => Vec::new(),
    };
    let sibling_count = match result.get("sibling_count") {
        Some(count) => usize::try_from(count.as_u64()?).ok()?,
        None => siblings.len().max(value.is_some().into()),
    };
    Some(BatchResult {
        status,
        version: text("version").or_else(|| text("current")).and_then(|text| text.parse().ok()),
        value: value.map(Bytes::from),
        media_type: text("content_type").and_then(MediaType::new),
        expires_ms: result.get("expires_ms").and_then(Value::as_u64),
        detail: text("detail").or_else(|| text("title")).map(str::to_owned),
        is_indeterminate: text("outcome") == Some("indeterminate"),
        sibling_count,
        siblings,
        context,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn items_say_what_the_single_requests_would() {
        let version: Version = "0000000000000001-n1.1".parse().unwrap();
        let content = Content::new("a").with_ttl(Duration::from_secs(1)).with_type("text/plain");
        for (item, expected) in [
            (BatchItem::get(b"a"), json!({"op": "get", "key_base64": "YQ=="})),
            (
                BatchItem::delete(b"a").if_match(&version),
                json!({"op": "delete", "key_base64": "YQ==", "if_match": "0000000000000001-n1.1"}),
            ),
            (
                BatchItem::put(b"a", content).if_absent(),
                json!({"op": "put", "key_base64": "YQ==", "value": "YQ==", "ttl_ms": 1000,
                       "content_type": "text/plain", "if_none_match": "*"}),
            ),
        ] {
            assert_eq!(Value::Object(item.fields), expected);
        }
    }

    #[test]
    fn results_are_read_whether_they_are_good_or_bad() {
        let results = read(
            br#"{"results": [{"status": 200, "version": "0000000000000001-n1.1", "value": "YQ=="},
                 {"status": 504, "detail": "late", "outcome": "indeterminate"}]}"#,
        );
        let results = results.unwrap();
        assert_eq!((results[0].status, results[0].value.as_deref()), (200, Some(&b"a"[..])));
        assert!(results[0].version.is_some() && !results[0].is_indeterminate);
        assert_eq!(
            (results[1].detail.as_deref(), results[1].is_indeterminate),
            (Some("late"), true)
        );
    }
}
