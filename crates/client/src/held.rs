//! Lists the keys stored locally on one node: `/internal/keys`.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_record::{Key, Version};
use serde_json::{Map, Value, json};

use crate::ClientError;

/// One page of the keys stored locally on a node, as returned by
/// [`Client::held_keys`](crate::Client::held_keys).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldKeys {
    /// The keys on this page, in no particular order.
    pub keys: Vec<(Key, HeldKey)>,
    /// The key to pass as `after` to get the next page, or `None` if this is the last page. It is
    /// this page's last key in key hash order.
    pub next: Option<Key>,
}

/// The metadata of the record that a node stores for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldKey {
    /// The version of the record.
    pub version: Version,
    /// Whether the record is a tombstone, which marks the key as deleted.
    pub is_deleted: bool,
}

/// Builds the request body for the page that starts after the key `after`.
pub(crate) fn question(after: Option<&Key>) -> Bytes {
    let after = after.map(|key| json!({ "after_base64": STANDARD.encode(key.as_bytes()) }));
    after.unwrap_or_else(|| json!({})).to_string().into()
}

/// Parses a page of keys from a response body.
pub(crate) fn keys(body: &[u8]) -> Result<HeldKeys, ClientError> {
    let read = || {
        let mut page: Map<String, Value> = serde_json::from_slice(body).ok()?;
        let mut keys = Vec::new();
        if let Some(Value::Object(named)) = page.remove("keys") {
            for (key, held) in named {
                keys.push((Key::new(key.into_bytes()).ok()?, held_key(&held)?));
            }
        }
        if let Some(Value::Array(unnamed)) = page.remove("keys_base64") {
            for held in unnamed {
                keys.push((from_base64(&held["key_base64"])?, held_key(&held)?));
            }
        }
        let next = match (page.get("next"), page.get("next_base64")) {
            (Some(next), _) => Some(Key::new(next.as_str()?.to_owned()).ok()?),
            (None, Some(next)) => Some(from_base64(next)?),
            (None, None) => None,
        };
        Some(HeldKeys { keys, next })
    };
    read().ok_or_else(|| ClientError::BadAnswer { detail: "expected a list of keys".into() })
}

fn from_base64(text: &Value) -> Option<Key> {
    Key::new(STANDARD.decode(text.as_str()?).ok()?).ok()
}

fn held_key(held: &Value) -> Option<HeldKey> {
    let version = held["version"].as_str()?.parse().ok()?;
    Some(HeldKey { version, is_deleted: held["deleted"].as_bool()? })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn keys_of_any_bytes_are_read() {
        let page = keys(
            br#"{"keys": {"cat": {"deleted": false, "version": "0000000000000001-n1.1"}},
                 "keys_base64": [{"key_base64": "/w==", "deleted": true, "version": "0000000000000002-n1.1"}],
                 "next_base64": "/w=="}"#,
        );
        let page = page.unwrap();
        let key = |bytes: &[u8]| Key::new(bytes.to_vec()).unwrap();
        assert_eq!(page.next, Some(key(b"\xff")));
        let deleted: Vec<_> = page.keys.iter().map(|(key, held)| (key, held.is_deleted)).collect();
        assert_eq!(deleted, [(&key(b"cat"), false), (&key(b"\xff"), true)]);
        assert_eq!(question(page.next.as_ref()), r#"{"after_base64":"/w=="}"#);
    }

    #[test]
    fn something_else_is_no_list() {
        for body in [&b"<html>"[..], br#"{"keys": {"": {}}}"#, br#"{"keys": {"a": {}}}"#] {
            assert_matches!(keys(body), Err(ClientError::BadAnswer { .. }));
        }
    }
}
