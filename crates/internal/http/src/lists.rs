//! `GET /keys`: the keys that begin with a prefix, in pages.

use hyper::http::request::Parts;
use quorate_node::{Command, KeyList, ListCommand, Reply};
use quorate_record::{Key, NodeId, Version};
use quorate_runtime::Principal;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use super::{
    Answer, answer, failure,
    json::{self, ShownKey},
    params,
    problem::Problem,
    service::Service,
};

pub(super) async fn call(
    service: &Service,
    principal: &Principal,
    parts: &Parts,
) -> Result<Answer, Problem> {
    let (command, is_strict) = parse(parts.uri.query().unwrap_or_default())?;
    let list = match service.node().execute(principal, Command::List(command).into()).await {
        Ok(Reply::Listed(list)) => list,
        Ok(Reply::Rejected(why)) => return Err(failure::rejection(&why)),
        Ok(_) => return Err(failure::unexpected_reply()),
        Err(stopped) => return Err(Problem::unavailable(stopped.to_string())),
    };
    if list.is_overloaded {
        let detail = "nodes are too busy to list their keys within the deadline";
        return Err(Problem::overloaded(detail).field("unreached", names(&list.unreached)));
    }
    if is_strict && !list.is_complete {
        let needed = service.node().rules().default_quorum().r();
        let detail = format!(
            "fewer than {needed} replicas of some keys have responded; with strict=false, the list can be incomplete"
        );
        return Err(Problem::unavailable(detail).field("unreached", names(&list.unreached)));
    }
    // Such a transaction may have committed, and then the list lacks its writes.
    if is_strict && list.unresolved_locks > 0 {
        let detail = "keys are locked by transactions whose journals cannot be read; with strict=false, the list can be incomplete";
        return Err(Problem::unavailable(detail).field("unreached", names(&list.unreached)));
    }
    Ok(answer::json(&shown(&list)))
}

/// Parses the query string. Returns the command and the `strict` flag, which makes an incomplete
/// list an error. It is set unless the request has `consistency=plain`.
fn parse(query: &str) -> Result<(ListCommand, bool), Problem> {
    let names = ["prefix", "after", "after_base64", "limit", "strict", "timeout_ms", "consistency"];
    let [prefix, after, after_base64, limit, strict, timeout, consistency] =
        params::named(query, names)?;
    if consistency.as_ref().is_some_and(|text| text != b"plain") {
        return Err(Problem::bad("consistency", "a list is always `plain`"));
    }
    let mut request = ListCommand::new(prefix.unwrap_or_default().into());
    request.options.timeout =
        timeout.map(|text| params::duration("timeout_ms", &text)).transpose()?;
    let after_base64 = after_base64.map(String::from_utf8).transpose();
    let after_base64 = after_base64.map_err(|_| Problem::bad("after_base64", "invalid base64"))?;
    let after_base64 = after_base64.map(|text| json::from_base64("after_base64", &text));
    let after = match (after, after_base64.transpose()?) {
        (Some(_), Some(_)) => {
            return Err(Problem::bad("after_base64", "cannot be combined with after"));
        }
        (after, after_base64) => after.or(after_base64).filter(|after| !after.is_empty()),
    };
    let after = after.map(Key::new).transpose();
    request.after = after.map_err(|error| Problem::bad("after", error.to_string()))?;
    if let Some(text) = limit {
        let limit = params::number(&text).and_then(|limit| usize::try_from(limit).ok());
        request.limit = limit.ok_or_else(|| Problem::bad("limit", "must be a number"))?;
    }
    let is_strict = strict.map(|text| params::flag("strict", &text)).transpose()?;
    Ok((request, is_strict.unwrap_or(consistency.is_none())))
}

/// The JSON body of one page. It is serialized directly, because a `Value` tree would take several
/// times the memory.
#[derive(Serialize)]
struct ShownPage<'a> {
    complete: bool,
    #[serde(serialize_with = "entries")]
    keys: &'a [(Key, Version)],
    #[serde(flatten)]
    next: Map<String, Value>,
    unreached: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    unresolved_locks: Option<usize>,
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
        unresolved_locks: Some(list.unresolved_locks).filter(|count| *count > 0),
    }
}

fn names(nodes: &[NodeId]) -> Value {
    json!(nodes.iter().map(NodeId::as_str).collect::<Vec<_>>())
}
