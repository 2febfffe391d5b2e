//! Compares a cluster with the contents that the clients of a release saw acknowledged.
//!
//! In `expected.json`, `keys` maps each key to its state. `outcomes` has a list for each client that was still writing at the
//! crash. Each item is such a map, and one of them must apply as a whole. A state is one of these:
//!
//! - `null`: the key is absent.
//! - A `value`, with any `content_type` and `expires_ms`, and its `version` if the client has noted it.
//! - The values of its `siblings`, sorted.
//! - `reads` of a Redis collection: each has a `command`, and the strings and numbers in its `reply`.
//!
//! In keys and values, each character stands for one byte.

use std::{
    collections::BTreeSet,
    time::{SystemTime, UNIX_EPOCH},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_tests::{Node, resp::Frame};
use serde_json::{Map, Value, json};

/// Whether values still have the versions that their clients saw. An import assigns new ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Versions {
    Kept,
    New,
}

/// The state that each key of a cluster must have.
pub(super) struct Contents {
    keys: Map<String, Value>,
    versions: Versions,
}

impl Contents {
    /// Reads the expected contents. Where an outcome was unknown, it is from now on the one that `node` shows.
    pub(super) fn settle(expected: &Value, versions: Versions, node: &Node) -> Self {
        let mut contents = Self { keys: object(&expected["keys"]).clone(), versions };
        for outcomes in expected["outcomes"].as_array().into_iter().flatten() {
            let mut rejected = Vec::new();
            let outcome = array(outcomes).iter().map(object).find(|outcome| {
                let differences = differences(outcome, versions, node);
                rejected.extend_from_slice(&differences);
                differences.is_empty()
            });
            let outcome = outcome.unwrap_or_else(|| panic!("no outcome applies: {rejected:#?}"));
            contents.keys.extend(outcome.clone());
        }
        contents
    }

    /// The value of a counter, which is 0 if the fixture does not have it.
    pub(super) fn counter(&self, key: &str) -> i64 {
        let value = self.keys.get(key).and_then(|state| state["value"].as_str());
        value.map_or(0, |value| value.parse().expect("a counter is a number"))
    }

    /// Notes a write of the test.
    pub(super) fn set(&mut self, key: &str, value: &str) {
        self.keys.insert(key.to_owned(), json!({ "value": value }));
    }

    /// Reads every key, and checks that the cluster has no others.
    #[track_caller]
    pub(super) fn assert_at(&self, node: &Node) {
        let differences = differences(&self.keys, self.versions, node);
        assert!(differences.is_empty(), "{differences:#?}");

        let present = self.keys.iter().filter(|(_, state)| is_present(state));
        let present: BTreeSet<_> = present.map(|(key, _)| key.clone()).collect();
        let listed = list(node);
        let wrong: Vec<_> = listed.symmetric_difference(&present).collect();
        assert!(wrong.is_empty(), "either listed or expected, but not both: {wrong:?}");
    }
}

fn differences(keys: &Map<String, Value>, versions: Versions, node: &Node) -> Vec<String> {
    let mut differences = Vec::new();
    for (key, state) in keys {
        let mut expected = if is_present(state) { state.clone() } else { Value::Null };
        if let Some(fields) = expected.as_object_mut()
            && versions == Versions::New
        {
            fields.remove("version");
        }
        let found = read(node, key, &expected);
        if found != expected {
            // Some values have a megabyte.
            let expected = expected.to_string();
            let found = found.to_string();
            differences.push(format!("{key}: expected {expected:.300}, found {found:.300}"));
        }
    }
    differences
}

/// A TTL has at most ten years, so the fixtures outlive some of their values.
#[expect(clippy::disallowed_methods, reason = "the nodes expire values by this clock")]
fn is_present(state: &Value) -> bool {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    let has_expired = state["expires_ms"].as_u64().is_some_and(|ms| u128::from(ms) <= now_ms);
    !state.is_null() && !has_expired
}

/// Reads the state of a key, in the form that `expected` has.
fn read(node: &Node, key: &str, expected: &Value) -> Value {
    if let Some(reads) = expected["reads"].as_array() {
        return read_collection(node, reads);
    }
    if expected["siblings"].is_array() {
        return read_siblings(node, key);
    }
    let reply = node.get(key.chars().map(|char| u8::try_from(char).unwrap()).collect::<Vec<_>>());
    match reply.status {
        200 => {}
        404 => return Value::Null,
        status => panic!("GET {key}: {status} {}", reply.text()),
    }
    let mut state = json!({ "value": latin1(&reply.body) });
    if expected["version"].is_string() {
        state["version"] = reply.header("quorate-version").into();
    }
    if reply.header("content-type") != "application/octet-stream" {
        state["content_type"] = reply.header("content-type").into();
    }
    if let Ok(expires_ms) = reply.header("quorate-expires").parse::<u64>() {
        state["expires_ms"] = expires_ms.into();
    }
    if let Ok(count) = reply.header("quorate-siblings").parse::<u64>() {
        state["sibling_count"] = count.into();
    }
    state
}

fn read_siblings(node: &Node, key: &str) -> Value {
    let reply = node.request("GET", &format!("/kv/{key}?siblings=true"), "");
    if reply.status != 300 {
        return json!({ "status": reply.status, "body": reply.text() });
    }
    let mut values: Vec<_> =
        array(&reply.json()["siblings"]).iter().map(|sibling| decode(&sibling["value"])).collect();
    values.sort();
    json!({ "siblings": values })
}

fn read_collection(node: &Node, reads: &[Value]) -> Value {
    let mut connection = node.redis();
    let reads = reads.iter().map(|read| {
        let command: Vec<_> = array(&read["command"]).iter().filter_map(Value::as_str).collect();
        json!({ "command": command, "reply": flatten(&connection.call(&command)) })
    });
    json!({ "reads": reads.collect::<Vec<_>>() })
}

fn flatten(frame: &Frame) -> Vec<String> {
    match frame.kind {
        b'*' => frame.items.iter().flat_map(flatten).collect(),
        _ => vec![latin1(&frame.text)],
    }
}

fn list(node: &Node) -> BTreeSet<String> {
    let page = node.json("/keys");
    assert!(page["next"].is_null() && page["next_base64"].is_null(), "a fixture fits one page");
    let name = |entry: &Value| match entry["key"].as_str() {
        Some(key) => latin1(key.as_bytes()),
        None => decode(&entry["key_base64"]),
    };
    array(&page["keys"]).iter().map(name).collect()
}

fn decode(base64: &Value) -> String {
    latin1(&BASE64_STANDARD.decode(base64.as_str().unwrap()).unwrap())
}

fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn array(value: &Value) -> &[Value] {
    value.as_array().expect("an array")
}

fn object(value: &Value) -> &Map<String, Value> {
    value.as_object().expect("an object")
}
