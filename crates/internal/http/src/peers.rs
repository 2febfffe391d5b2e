use quorate_node::internal::{is_marker, serves_trees};
use quorate_node::{Command, PeerRequest, PeerResponse, PutOutcome, Reply};
use quorate_runtime::Principal;
use serde::Deserialize;
use serde_json::{Map, json};

use super::{
    Answer, KeysPage, answer,
    body::Upload,
    failure,
    json::{self, RecordForm, ShownKey},
    problem::Problem,
    service::Service,
};

/// The maximum size of a request body, not counting a value in it.
const MAX_BODY_BYTES: usize = 64 * 1024;

const MAX_PAGE_KEYS: usize = 1000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutForm {
    record: RecordForm,
    hint_for: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GetForm {
    key: Option<String>,
    key_base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeysForm {
    after: Option<String>,
    after_base64: Option<String>,
    limit: Option<usize>,
}

/// `POST /internal/put`: stores a record or a hint on this node only, without replication.
pub(super) async fn put(service: &Service, upload: &mut Upload) -> Result<Answer, Problem> {
    let settings = service.settings();
    let most_bytes = settings.max_value_bytes.saturating_mul(4) / 3 + MAX_BODY_BYTES;
    let received = service.collect(upload, most_bytes, None).await?;
    let form: PutForm = json::parse(&received.bytes)?;
    let hint_for = form
        .hint_for
        .map(|text| json::known_node("hint_for", &text, &settings.nodes))
        .transpose()?;
    let (key, record) = form.record.into_record(settings.max_value_bytes)?;
    match local(service, PeerRequest::Put { key, record, hint_for }).await? {
        PeerResponse::Put(PutOutcome::Stored) => {
            Ok(answer::json(&json!({"ok": true, "stored": true})))
        }
        PeerResponse::Put(PutOutcome::Superseded(by)) => {
            let by = by.to_string();
            Ok(answer::json(&json!({"ok": true, "stored": false, "superseded_by": by})))
        }
        PeerResponse::Put(PutOutcome::Below(floor)) => {
            let floor = format!("{:016x}", floor.bits());
            Ok(answer::json(&json!({"ok": true, "stored": false, "below": floor})))
        }
        PeerResponse::Put(PutOutcome::Refused(refusal)) => Err(failure::refusal(&refusal)),
        _ => Err(failure::unexpected_reply()),
    }
}

/// `POST /internal/get`: this node's own record for a key, which may be a tombstone.
pub(super) async fn get(service: &Service, upload: &mut Upload) -> Result<Answer, Problem> {
    let received = service.collect(upload, MAX_BODY_BYTES, None).await?;
    let form: GetForm = json::parse(&received.bytes)?;
    let key = json::key(["key", "key_base64"], form.key, form.key_base64)?
        .ok_or_else(|| Problem::bad("key", "missing"))?;
    match local(service, PeerRequest::Get { key: key.clone(), from_hints: false, known: None })
        .await?
    {
        PeerResponse::Found(Some(record)) => {
            let record = json::shown_record(&key, &record);
            Ok(answer::json(&json!({"found": true, "record": record})))
        }
        PeerResponse::Found(None) => Ok(answer::json(&json!({"found": false}))),
        _ => Err(failure::unexpected_reply()),
    }
}

/// `POST /internal/keys`: one page of this node's keys, in token order.
///
/// A key that is not valid UTF-8 cannot be a JSON object key. Such keys are listed in the array
/// `keys_base64`, each with a `key_base64` field. If the cursor is such a key, it is returned as
/// `next_base64` instead of `next`.
pub(super) async fn keys(service: &Service, upload: &mut Upload) -> Result<Answer, Problem> {
    let received = service.collect(upload, MAX_BODY_BYTES, None).await?;
    let body = if received.bytes.is_empty() { &b"{}"[..] } else { &received.bytes };
    let form: KeysForm = json::parse(body)?;
    let after = json::key(["after", "after_base64"], form.after, form.after_base64)?;
    let limit = form.limit.unwrap_or(MAX_PAGE_KEYS);
    if !(1..=MAX_PAGE_KEYS).contains(&limit) {
        return Err(Problem::bad("limit", format!("must be from 1 to {MAX_PAGE_KEYS}")));
    }
    let page = service.node().keys(after, limit).map_err(|refusal| failure::refusal(&refusal))?;
    let KeysPage { records: page, may_go_on } = page;
    let mut answer = Map::new();
    if may_go_on && let Some((last, _)) = page.last() {
        match ShownKey::new(last) {
            ShownKey::Key(text) => answer.insert("next".into(), text.into()),
            ShownKey::KeyBase64(text) => answer.insert("next_base64".into(), text.into()),
        };
    }
    let mut named = Map::new();
    let mut unnamed = Vec::new();
    // Pages and markers are not keys of users.
    for (key, record) in page.iter().filter(|(key, _)| !serves_trees(key) && !is_marker(key)) {
        let mut stamp = json::shown_stamp(record);
        match ShownKey::new(key) {
            ShownKey::Key(text) => {
                named.insert(text, stamp.into());
            }
            ShownKey::KeyBase64(_) => {
                json::name_key(&mut stamp, key);
                unnamed.push(stamp);
            }
        }
    }
    answer.insert("keys".into(), named.into());
    if !unnamed.is_empty() {
        answer.insert("keys_base64".into(), unnamed.into());
    }
    Ok(answer::json(&answer))
}

async fn local(service: &Service, request: PeerRequest) -> Result<PeerResponse, Problem> {
    // The route has already required the peer role.
    match service.node().execute(&Principal::operator(), Command::Replica(request).into()).await {
        Ok(Reply::Replica(PeerResponse::Refused(why))) => Err(failure::refusal(&why)),
        Ok(Reply::Replica(response)) => Ok(response),
        Ok(Reply::Rejected(why)) => Err(failure::rejection(&why)),
        Ok(_) => Err(failure::unexpected_reply()),
        Err(stopped) => Err(Problem::failed(stopped.to_string())),
    }
}

/// `GET /internal/join`: the cluster's description for a joining node.
pub(super) fn join(service: &Service, query: &str) -> Result<Answer, Problem> {
    let [] = super::params::named(query, [])?;
    supported(&service.node().join_info())
}

/// `GET /internal/node?caller=ID`: this node's description for a node that looks for its cluster.
pub(super) fn node(service: &Service, query: &str) -> Result<Answer, Problem> {
    let [caller] = super::params::named(query, ["caller"])?;
    let caller = caller.and_then(|id| str::from_utf8(&id).ok()?.parse().ok());
    supported(&service.node().description(caller))
}

fn supported(page: &serde_json::Value) -> Result<Answer, Problem> {
    if page.is_null() {
        Err(Problem::new(hyper::StatusCode::NOT_FOUND, "no such path"))
    } else {
        Ok(answer::json(page))
    }
}
