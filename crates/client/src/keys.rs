//! Listing keys by prefix: `GET /keys`.

use std::{
    collections::BTreeSet,
    future::{Future, poll_fn},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
    vec,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_core::Stream;
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use quorate_record::{Key, Version};
use serde_json::{Map, Value};

use crate::{Client, ClientError, answer::CallKind};

/// The minimum timeout for fetching one page, which can be slow on nodes with many keys.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// A key returned by [`Client::list`], with its current version.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedKey {
    /// The key.
    pub key: Key,
    /// The version of the key's value. It can be passed to [`Client::replace`] or
    /// [`Client::delete_if`].
    pub version: Version,
}

/// A [`Stream`] of the keys that start with a prefix, in lexicographic byte order. Created by
/// [`Client::list`].
///
/// The stream ends after the first error, which is a [`ClientError`]. The type parameter lets the
/// embedded node of `quorate-kv` return the same stream with its own error type.
pub struct KeyStream<'a, S: PageSource = Client> {
    source: &'a S,
    prefix: Bytes,
    after: Option<Key>,
    page: vec::IntoIter<(Key, Version)>,
    fetching: Option<Fetching<'a, S::Error>>,
    is_over: bool,
    is_strict: bool,
    is_complete: bool,
    unresolved_locks: u64,
    unreached: BTreeSet<String>,
}

type Fetching<'a, E> = Pin<Box<dyn Future<Output = Result<KeyPage, E>> + Send + 'a>>;

/// Fetches the pages of a [`KeyStream`]. It is public only for `quorate-kv`, and may change.
#[doc(hidden)]
pub trait PageSource {
    type Error;

    /// Fetches the next keys that start with `prefix` and sort after `after`. If `is_strict`, an incomplete page is an error.
    fn page_of_keys(
        &self,
        prefix: Bytes,
        after: Option<Key>,
        is_strict: bool,
    ) -> impl Future<Output = Result<KeyPage, Self::Error>> + Send;
}

/// One page from a [`PageSource`].
#[doc(hidden)]
pub struct KeyPage {
    pub keys: Vec<(Key, Version)>,
    /// The key after which the next page starts, or `None` if this is the last page.
    pub next: Option<Key>,
    pub is_complete: bool,
    pub unresolved_locks: u64,
    pub unreached: Vec<String>,
}

impl Client {
    /// Lists the keys that start with `prefix`, fetching them page by page. An empty prefix lists
    /// all keys.
    ///
    /// The listing is not a point-in-time snapshot. A key that exists throughout is listed exactly
    /// once, but one that is created or deleted during the listing may or may not appear. The listing
    /// fails if too few replicas of some keys respond, unless you [allow that](KeyStream::allow_incomplete).
    #[must_use]
    pub fn list(&self, prefix: &[u8]) -> KeyStream<'_> {
        KeyStream::new(self, prefix)
    }

    pub(crate) async fn fetch_page(&self, target: String) -> Result<KeyPage, ClientError> {
        let call = self.client_call(Method::GET, target, Bytes::new());
        let timeout = PAGE_TIMEOUT.max(self.timeout());
        let answer = self.call(&call, CallKind::Read, Some(timeout)).await?;
        read(&answer.body)
            .ok_or_else(|| ClientError::BadAnswer { detail: "expected a list of keys".into() })
    }
}

impl PageSource for Client {
    type Error = ClientError;

    async fn page_of_keys(
        &self,
        prefix: Bytes,
        after: Option<Key>,
        is_strict: bool,
    ) -> Result<KeyPage, ClientError> {
        self.fetch_page(format!("{}&strict={is_strict}", target(&prefix, after.as_ref()))).await
    }
}

/// The path and query of the page that starts after `after`.
pub(crate) fn target(prefix: &[u8], after: Option<&Key>) -> String {
    let mut target = format!("/keys?prefix={}", percent_encode(prefix, NON_ALPHANUMERIC));
    if let Some(after) = after {
        target += &format!("&after={}", percent_encode(after.as_bytes(), NON_ALPHANUMERIC));
    }
    target
}

impl<'a, S: PageSource> KeyStream<'a, S> {
    /// Lists the keys of `source` that start with `prefix`.
    #[doc(hidden)]
    #[must_use]
    pub fn new(source: &'a S, prefix: &[u8]) -> Self {
        Self {
            source,
            prefix: Bytes::copy_from_slice(prefix),
            after: None,
            page: Vec::new().into_iter(),
            fetching: None,
            is_over: false,
            is_strict: true,
            is_complete: true,
            unresolved_locks: 0,
            unreached: BTreeSet::new(),
        }
    }

    /// Starts the listing after `key`, which does not have to exist.
    #[must_use]
    pub fn starting_after(self, key: Key) -> Self {
        Self { after: Some(key), ..self }
    }

    /// Continues if too few replicas of some keys respond. Check [`is_complete`](Self::is_complete) at the end.
    #[must_use]
    pub fn allow_incomplete(self) -> Self {
        Self { is_strict: false, ..self }
    }

    /// Returns the next key, or `None` at the end of the listing.
    pub async fn next(&mut self) -> Option<Result<ListedKey, S::Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Whether every page so far was served by enough replicas. If not, the listing may omit
    /// existing keys or include deleted ones.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The number of locked keys so far whose journals could not be read. They are listed as they were before their transactions.
    #[doc(hidden)]
    #[must_use]
    pub const fn unresolved_locks(&self) -> u64 {
        self.unresolved_locks
    }

    /// The ids of the nodes that have failed to respond to at least one page request so far.
    pub fn unreached(&self) -> impl Iterator<Item = &str> {
        self.unreached.iter().map(String::as_str)
    }
}

impl<S: PageSource> Stream for KeyStream<'_, S> {
    type Item = Result<ListedKey, S::Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some((key, version)) = self.page.next() {
                return Poll::Ready(Some(Ok(ListedKey { key, version })));
            }
            if self.is_over {
                return Poll::Ready(None);
            }
            let source = self.source;
            let prefix = self.prefix.clone();
            let after = self.after.clone();
            let is_strict = self.is_strict;
            let fetching = self
                .fetching
                .get_or_insert_with(|| Box::pin(source.page_of_keys(prefix, after, is_strict)));
            let page = ready!(fetching.as_mut().poll(cx));
            self.fetching = None;
            match page {
                Ok(page) => {
                    self.is_over = page.next.is_none();
                    self.after = page.next;
                    self.is_complete &= page.is_complete;
                    self.unresolved_locks += page.unresolved_locks;
                    self.unreached.extend(page.unreached);
                    self.page = page.keys.into_iter();
                }
                Err(error) => {
                    self.is_over = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

fn read(body: &[u8]) -> Option<KeyPage> {
    let page: Map<String, Value> = serde_json::from_slice(body).ok()?;
    let keys = page.get("keys")?.as_array()?.iter().map(|listed| {
        let listed = listed.as_object()?;
        let version = listed.get("version")?.as_str()?.parse().ok()?;
        Some((key(listed, "key")??, version))
    });
    let unreached = page.get("unreached").and_then(Value::as_array);
    let names = unreached.into_iter().flatten().filter_map(Value::as_str);
    Some(KeyPage {
        keys: keys.collect::<Option<_>>()?,
        next: key(&page, "next")?,
        is_complete: page.get("complete")?.as_bool()?,
        unresolved_locks: page.get("unresolved_locks").map_or(Some(0), |it| it.as_u64())?,
        unreached: names.map(str::to_owned).collect(),
    })
}

/// Reads a key from the JSON field `name` or `{name}_base64`. Returns `Some(None)` if neither field
/// exists, and `None` if the field is malformed.
pub(crate) fn key(object: &Map<String, Value>, name: &str) -> Option<Option<Key>> {
    let bytes = match (object.get(name), object.get(&format!("{name}_base64"))) {
        (Some(text), _) => text.as_str()?.as_bytes().to_vec(),
        (None, Some(text)) => STANDARD.decode(text.as_str()?).ok()?,
        (None, None) => return Some(None),
    };
    Key::new(bytes).ok().map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_read_with_keys_of_any_bytes() {
        let page = read(
            br#"{"keys": [{"key": "cat", "version": "0000000000000001-n1.1"},
                 {"key_base64": "/w==", "version": "0000000000000002-n1.1"}],
                 "next_base64": "/w==", "complete": false, "unreached": ["n3"]}"#,
        );
        let page = page.unwrap();
        let key = |bytes: &[u8]| Key::new(bytes.to_vec()).unwrap();
        let keys: Vec<&Key> = page.keys.iter().map(|(key, _)| key).collect();
        assert_eq!((keys, page.next), (vec![&key(b"cat"), &key(b"\xff")], Some(key(b"\xff"))));
        assert_eq!((page.is_complete, page.unreached), (false, vec!["n3".to_owned()]));
        for body in ["{}", "[]", r#"{"keys": [{}], "complete": true}"#] {
            assert!(read(body.as_bytes()).is_none(), "{body}");
        }
    }
}
