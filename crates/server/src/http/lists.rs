//! `GET /keys`: the keys that begin with a prefix, in pages.

use hyper::http::request::Parts;
use quorate_node::{KeyList, ListRequest, MAX_LISTED};
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Version};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use super::{
    Access, Answer, admit, answer,
    json::{self, ShownKey},
    params,
    problem::Problem,
    routes::Service,
};

/// Answers a request for a list.
pub(super) async fn call(
    service: &Service,
    access: &Access,
    parts: &Parts,
) -> Result<Answer, Problem> {
    let settings = service.settings();
    let query = parts.uri.query().unwrap_or_default();
    let (request, is_strict) = read(query, settings, service.backend().quorum())?;
    if !admit::allows_prefix(&request.prefix, parts, access) {
        return Err(admit::out_of_scope());
    }
    if !service.backend().has_expiry() {
        return Err(Problem::needs_upgrade("lists of keys"));
    }
    let needed = request.replicas;
    let stopping = |_| Problem::unavailable("the node is stopping");
    let list = service.backend().list_keys(request).await.map_err(stopping)?;
    if list.is_overloaded {
        let detail = "nodes are too busy to list their keys within the deadline";
        return Err(Problem::overloaded(detail).field("unreached", names(&list.unreached)));
    }
    if is_strict && !list.is_complete {
        let detail = format!("fewer than {needed} replicas of some keys have answered");
        return Err(Problem::unavailable(detail).field("unreached", names(&list.unreached)));
    }
    Ok(answer::json(&shown(&list)))
}

fn read(
    query: &str,
    settings: &super::HttpSettings,
    quorum: Quorum,
) -> Result<(ListRequest, bool), Problem> {
    let names = ["prefix", "after", "after_base64", "limit", "strict", "timeout_ms"];
    let [prefix, after, after_base64, limit, strict, timeout] = params::named(query, names)?;
    let timeout = timeout.map(|text| params::timeout_ms(&text)).transpose()?;
    let timeout = timeout.unwrap_or(settings.timeout.max(params::LONG_TIMEOUT));
    let prefix = prefix.unwrap_or_default();
    if prefix.len() > quorate_record::MAX_KEY_BYTES {
        return Err(Problem::bad("prefix", "longer than any key"));
    }
    let mut request = ListRequest::new(prefix.into(), quorum.r(), timeout);
    let after_base64 = after_base64.map(String::from_utf8).transpose();
    let after_base64 = after_base64.map_err(|_| Problem::bad("after_base64", "no base64"))?;
    let after_base64 = after_base64.map(|text| json::from_base64("after_base64", &text));
    let after = match (after, after_base64.transpose()?) {
        (Some(_), Some(_)) => return Err(Problem::bad("after_base64", "given beside after")),
        (after, after_base64) => after.or(after_base64).filter(|after| !after.is_empty()),
    };
    let after = after.map(Key::new).transpose();
    request.after = after.map_err(|error| Problem::bad("after", error.to_string()))?;
    if let Some(text) = limit {
        let limit = params::number(&text).and_then(|limit| usize::try_from(limit).ok());
        let limit = limit.filter(|limit| (1..=MAX_LISTED).contains(limit));
        request.limit =
            limit.ok_or_else(|| Problem::bad("limit", format!("not 1 to {MAX_LISTED}")))?;
    }
    let is_strict = strict.map(|text| params::flag("strict", &text)).transpose()?;
    Ok((request, is_strict.unwrap_or(false)))
}

/// A page as it is sent. As a tree of values it would take several times the memory.
#[derive(Serialize)]
struct ShownPage<'a> {
    complete: bool,
    #[serde(serialize_with = "entries")]
    keys: &'a [(Key, Version)],
    #[serde(flatten)]
    next: Map<String, Value>,
    unreached: Value,
}

#[derive(Serialize)]
struct ShownEntry {
    #[serde(flatten)]
    key: ShownKey,
    version: String,
}

fn entries<S: Serializer>(keys: &[(Key, Version)], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(
        keys.iter().map(|(key, version)| ShownEntry {
            key: ShownKey::new(key),
            version: version.to_string(),
        }),
    )
}

fn shown(list: &KeyList) -> ShownPage<'_> {
    let next = list.next.iter().map(|key| match ShownKey::new(key) {
        ShownKey::Key(text) => ("next".into(), text.into()),
        ShownKey::KeyBase64(text) => ("next_base64".into(), text.into()),
    });
    ShownPage {
        complete: list.is_complete,
        keys: &list.keys,
        next: next.collect(),
        unreached: names(&list.unreached),
    }
}

fn names(nodes: &[NodeId]) -> Value {
    json!(nodes.iter().map(NodeId::as_str).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::{super::HttpSettings, *};

    #[test]
    fn a_list_needs_as_many_replicas_as_reads_of_the_present_layout() {
        let quorum = |n, r| Quorum::new(n, r, n, false).unwrap();
        let settings = HttpSettings::new(NodeId::new("n1").unwrap(), quorum(3, 2));
        let (request, _) = read("prefix=a", &settings, quorum(5, 3)).unwrap();
        assert_eq!(request.replicas, 3);
    }
}
