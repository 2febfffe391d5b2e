//! Batches, which send many operations in one request: `POST /batch`.

use std::{collections::BTreeMap, fmt};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::Method;
use quorate_record::{CausalContext, MediaType, Sibling, Version};
use serde_json::{Value, json};

use crate::{
    Bounds, Client, ClientError, Content, Expires, PutOptions, answer::CallKind, client::check,
    content::Expiry, internal::ABSENT_SINCE, pool::HttpCall, siblings, target,
};

/// One operation in a [batch](Client::batch) or a [transaction](Client::transaction).
#[derive(Clone, Debug, PartialEq)]
pub struct BatchItem(ItemParts);

/// The contents of a [`BatchItem`].
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq)]
pub struct ItemParts {
    pub key: Vec<u8>,
    pub operation: ItemOperation,
    /// Only an add has any.
    pub bounds: Bounds,
    pub if_absent: bool,
    /// Only with `if_absent`.
    pub absent_since: Option<Version>,
    pub if_match: Option<Version>,
    pub context: Option<CausalContext>,
}

#[doc(hidden)]
#[derive(Clone, Debug, PartialEq)]
pub enum ItemOperation {
    Get,
    Check,
    Put(Content),
    Delete,
    Add(i64, Expires),
    Expire(Expires),
    /// With the number of elements.
    TakeStaged(usize),
    /// Only the expiry of the content counts.
    PutStaged(Content),
}

/// The state in which a get has found its key, as a condition for [`BatchItem::if_unchanged`]. Unlike a version, it also exists for
/// an absent key.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Match {
    /// The key has no value.
    Absent,
    /// The key's value has this version.
    Version(Version),
}

impl fmt::Display for Match {
    /// Formats it like the field `match` of the HTTP API.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => f.write_str("absent"),
            Self::Version(version) => version.fmt(f),
        }
    }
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
    /// Whether the operation had a sloppy quorum.
    pub is_sloppy: bool,
    /// Whether the batch only reads, and all of its results are from one snapshot.
    pub is_snapshot: bool,
}

impl BatchItem {
    /// Creates an operation that reads the value of `key`.
    #[must_use]
    pub fn get(key: &[u8]) -> Self {
        Self::new(ItemOperation::Get, key)
    }

    /// Creates an item that only has a condition, which [`if_absent`](Self::if_absent) or [`if_match`](Self::if_match) must set. Only
    /// a [transaction](Client::transaction) accepts it.
    #[must_use]
    pub fn check(key: &[u8]) -> Self {
        Self::new(ItemOperation::Check, key)
    }

    /// Creates an operation that deletes `key`.
    #[must_use]
    pub fn delete(key: &[u8]) -> Self {
        Self::new(ItemOperation::Delete, key)
    }

    /// Creates an operation that writes `content` to `key`.
    pub fn put(key: &[u8], content: impl Into<Content>) -> Self {
        Self::new(ItemOperation::Put(content.into()), key)
    }

    /// Creates an operation that adds `by` to a counter, like [`Client::add`]. The new value is in
    /// [`BatchResult::counter`].
    #[must_use]
    pub fn add(key: &[u8], by: i64, expires: Expires) -> Self {
        Self::new(ItemOperation::Add(by, expires), key)
    }

    /// Creates an operation that adds `by` to a counter if that meets `bounds`, like [`Client::add_within`]. Otherwise it fails, and so does
    /// its transaction.
    #[must_use]
    pub fn add_within(key: &[u8], by: i64, bounds: Bounds, expires: Expires) -> Self {
        Self(ItemParts { bounds, ..Self::add(key, by, expires).0 })
    }

    /// Creates an operation that changes when the value of `key` expires, like [`Client::expire`].
    #[must_use]
    pub fn expire(key: &[u8], expires: Expires) -> Self {
        Self::new(ItemOperation::Expire(expires), key)
    }

    /// Makes the write conditional: it takes effect only if the key has no value.
    #[must_use]
    pub fn if_absent(self) -> Self {
        Self(ItemParts { if_absent: true, ..self.0 })
    }

    /// Makes the write conditional: it takes effect only if the key's current value has this
    /// version.
    #[must_use]
    pub fn if_match(self, version: &Version) -> Self {
        Self(ItemParts { if_match: Some(*version), ..self.0 })
    }

    /// Makes the write conditional: it takes effect only if the key is still in the state that a get has found, with or without a value.
    #[must_use]
    pub fn if_unchanged(self, found: Match) -> Self {
        match found {
            Match::Absent => self.if_absent(),
            Match::Version(version) => self.if_match(&version),
        }
    }

    /// Makes the write replace only the values that `context` has seen, as
    /// [`Client::put_with_context`] does.
    #[must_use]
    pub fn with_context(self, context: &CausalContext) -> Self {
        Self(ItemParts { context: Some(context.clone()), ..self.0 })
    }

    /// Like [`if_absent`](Self::if_absent), and the key must not have changed after `since`.
    #[doc(hidden)]
    #[must_use]
    pub fn if_absent_since(self, since: Version) -> Self {
        Self(ItemParts { if_absent: true, absent_since: Some(since), ..self.0 })
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn parts(&self) -> &ItemParts {
        &self.0
    }

    #[doc(hidden)]
    #[must_use]
    pub fn new(operation: ItemOperation, key: &[u8]) -> Self {
        let key = key.to_vec();
        let bounds = Bounds::default();
        Self(ItemParts {
            key,
            operation,
            bounds,
            if_absent: false,
            absent_since: None,
            if_match: None,
            context: None,
        })
    }

    pub(crate) const fn is_write(&self) -> bool {
        !matches!(self.0.operation, ItemOperation::Get | ItemOperation::Check)
    }

    const fn is_update(&self) -> bool {
        matches!(self.0.operation, ItemOperation::Add(..) | ItemOperation::Expire(_))
    }

    const fn is_always_atomic(&self) -> bool {
        self.is_update() || self.0.if_absent || self.0.if_match.is_some()
    }

    fn to_json(&self) -> Value {
        let ItemParts { key, operation, bounds, if_absent, absent_since, if_match, context } =
            &self.0;
        let (mut item, expiry) = match operation {
            ItemOperation::Get => (json!({"op": "get"}), None),
            ItemOperation::Check => (json!({"op": "check"}), None),
            ItemOperation::Put(Content { value, expiry, media_type }) => {
                let mut item = json!({"op": "put"});
                item["value"] = STANDARD.encode(value).into();
                media_type.iter().for_each(|text| item["content_type"] = text.as_str().into());
                (item, *expiry)
            }
            ItemOperation::TakeStaged(len) => (json!({"op": "take_staged", "elements": len}), None),
            ItemOperation::PutStaged(content) => (json!({"op": "put_staged"}), content.expiry),
            ItemOperation::Delete => (json!({"op": "delete"}), None),
            ItemOperation::Add(by, expires) => (json!({"op": "add", "by": by}), expires.expiry()),
            ItemOperation::Expire(Expires::Never) => {
                (json!({"op": "expire", "ttl_ms": "none"}), None)
            }
            ItemOperation::Expire(expires) => (json!({"op": "expire"}), expires.expiry()),
        };
        item["key_base64"] = STANDARD.encode(key).into();
        if let Some((name, ms)) = expiry.map(Expiry::parameter) {
            item[name] = ms.into();
        }
        bounds.parameters().for_each(|(name, bound)| item[name] = bound.into());
        if bounds.if_present {
            item["if_match"] = "*".into();
        }
        if *if_absent {
            item["if_none_match"] = "*".into();
        }
        if let Some(since) = absent_since {
            item["if_match"] = format!("{ABSENT_SINCE}{since}").into();
        }
        if_match.iter().for_each(|version| item["if_match"] = version.to_string().into());
        context.iter().for_each(|context| item["context"] = context.to_string().into());
        item
    }
}

impl BatchResult {
    /// For a get, the condition that its key has not changed since. `None` if the get has failed.
    #[must_use]
    pub fn to_match(&self) -> Option<Match> {
        match self.status {
            404 => Some(Match::Absent),
            200 | 300 => self.version.map(Match::Version),
            _ => None,
        }
    }

    /// The [`value`](Self::value) as a counter, or `None` if it is missing or not an integer.
    #[must_use]
    pub fn counter(&self) -> Option<i64> {
        str::from_utf8(self.value.as_ref()?).ok()?.parse().ok()
    }
}

impl Client {
    /// Runs up to 256 operations concurrently, and returns their results in the same order.
    /// `options` applies to all of them, except for `wait_for_owners`, which a batch does not support.
    ///
    /// Items are independent: the batch is not atomic, and some items may fail while others
    /// succeed. Check the [`status`](BatchResult::status) of each result. A batch that only
    /// reads is a [snapshot](BatchResult::is_snapshot) if possible.
    ///
    /// # Errors
    /// [`ClientError`] if the request as a whole fails. After
    /// [`Indeterminate`](ClientError::Indeterminate), any of the writes may have taken effect.
    pub async fn batch(
        &self,
        items: impl IntoIterator<Item = BatchItem>,
        options: &PutOptions,
    ) -> Result<Vec<BatchResult>, ClientError> {
        self.send_batch(items.into_iter().collect(), options, |target| target).await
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
        self.send_batch(items.into_iter().collect(), options, siblings::with_siblings).await
    }

    pub(crate) async fn send_batch(
        &self,
        items: Vec<BatchItem>,
        options: &PutOptions,
        add_parameters: fn(String) -> String,
    ) -> Result<Vec<BatchResult>, ClientError> {
        let mut quorums = self.quorums();
        quorums.plain &= !items.iter().any(BatchItem::is_always_atomic);
        let target = add_parameters(target::of_batch(options, quorums));
        let is_update = items.iter().any(BatchItem::is_update);
        let call = HttpCall { is_update, ..self.client_call(Method::POST, target, body(&items)?) };
        let is_write = items.iter().any(BatchItem::is_write);
        let kind = if is_write { CallKind::Write } else { CallKind::Read };
        results(&self.call(&call, kind, options.timeout).await?.body, items.len())
    }
}

/// The request body of a batch or a transaction.
pub(crate) fn body(items: &[BatchItem]) -> Result<Bytes, ClientError> {
    items.iter().try_for_each(|item| check(&item.0.key))?;
    let items: Vec<Value> = items.iter().map(BatchItem::to_json).collect();
    Ok(serde_json::to_vec(&BTreeMap::from([("items", items)])).expect("all keys are text").into())
}

/// Parses the response to a batch or a transaction with `count` items.
pub(crate) fn results(body: &[u8], count: usize) -> Result<Vec<BatchResult>, ClientError> {
    read(body).filter(|results| results.len() == count).ok_or_else(|| ClientError::BadAnswer {
        detail: "expected one result for each batch item".into(),
    })
}

fn read(body: &[u8]) -> Option<Vec<BatchResult>> {
    let answer: Value = serde_json::from_slice(body).ok()?;
    let is_snapshot = answer["snapshot"] == true;
    answer.get("results")?.as_array()?.iter().map(|it| result(it, is_snapshot)).collect()
}

fn result(result: &Value, is_snapshot: bool) -> Option<BatchResult> {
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
        is_sloppy: result["sloppy"] == true,
        is_snapshot,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
            assert_eq!(item.to_json(), expected);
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
