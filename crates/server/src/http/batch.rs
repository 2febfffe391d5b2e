//! `POST /batch`: many requests of a client in one. Items are independent: they run concurrently, and some may fail.
//!
//! A batch can be rejected as a whole only before its first item starts. From then on the response is `200`, because
//! clients retry a rejected batch and would repeat its writes.

use std::{collections::VecDeque, fmt, mem, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{
    Method, StatusCode,
    header::{HeaderMap, HeaderValue, IF_MATCH, IF_NONE_MATCH},
    http::request::Parts,
};
use quorate_node::{ClientRequest, Operation, WriteDetails};
use quorate_record::Key;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, IgnoredAny, SeqAccess, Visitor},
};
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::{
    Access, Answer, admit, answer,
    body::Upload,
    budget::{Budget, Held, Share},
    json,
    kv::{self, Begun, Done},
    params,
    problem::Problem,
    routes::{FREE_ANSWER_BYTES, Service, no_room},
    value::{self, Expiry},
};

const MAX_ITEMS: usize = 256;
/// Most bytes of the body, and of all values in the answer.
const MAX_BYTES: usize = 8 << 20;
/// Most items that run at once.
const MAX_BEGUN: usize = 32;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    #[serde(deserialize_with = "limited_items")]
    items: Vec<ItemForm>,
}

/// Stops at the first item beyond [`MAX_ITEMS`]: a body can hold 600,000, and parsed they take ten times its size.
fn limited_items<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<ItemForm>, D::Error> {
    struct Items;

    impl<'de> Visitor<'de> for Items {
        type Value = Vec<ItemForm>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
            let mut items = Vec::new();
            while items.len() < MAX_ITEMS {
                let Some(item) = seq.next_element()? else { return Ok(items) };
                items.push(item);
            }
            match seq.next_element::<IgnoredAny>()? {
                Some(_) => {
                    Err(de::Error::custom(format!("too many `items`: more than {MAX_ITEMS}")))
                }
                None => Ok(items),
            }
        }
    }

    from.deserialize_seq(Items)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ItemForm {
    op: Op,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    if_match: Option<String>,
    if_none_match: Option<String>,
    ttl_ms: Option<u64>,
    expires_ms: Option<u64>,
    content_type: Option<String>,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Op {
    Get,
    Put,
    Delete,
}

#[derive(Serialize)]
struct Results {
    results: Vec<ItemResult>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ItemResult {
    Done {
        status: u16,
        #[serde(flatten)]
        record: RecordForm,
    },
    Failed(Map<String, Value>),
}

#[derive(Default, Serialize)]
struct RecordForm {
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
}

struct Item {
    key: Key,
    operation: Operation,
    details: Option<WriteDetails>,
}

impl Item {
    fn has_condition(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.condition.is_some())
    }
}

/// The memory of the values in a response, reserved before each one is encoded.
struct ValueMemory {
    /// Bytes of the values so far, before encoding.
    value_bytes: usize,
    /// Their length in base64. `held` covers all but the first [`FREE_ANSWER_BYTES`].
    encoded_bytes: usize,
    held: Held,
}

impl ValueMemory {
    fn new(service: &Service) -> Self {
        let held = service.answer_bytes().hold(0).expect("an empty share always fits");
        Self { value_bytes: 0, encoded_bytes: 0, held }
    }

    /// Reserves memory for one more value.
    ///
    /// # Errors
    /// `413` if the values would exceed [`MAX_BYTES`], `503` if the memory for responses is used up.
    fn reserve(&mut self, value_bytes: usize) -> Result<(), Problem> {
        if self.value_bytes + value_bytes > MAX_BYTES {
            return Err(Problem::too_large(MAX_BYTES));
        }
        let encoded_bytes = self.encoded_bytes + value_bytes.div_ceil(3) * 4;
        let counted = |bytes: usize| bytes.saturating_sub(FREE_ANSWER_BYTES);
        if !self.held.grow(counted(encoded_bytes) - counted(self.encoded_bytes)) {
            return Err(no_room());
        }
        self.value_bytes += value_bytes;
        self.encoded_bytes = encoded_bytes;
        Ok(())
    }
}

/// An item that runs, or did not begin.
enum Running<'a> {
    Begun { begun: Begun, method: Method, since: Instant, _share: Share<&'a Budget> },
    Refused(Problem),
}

/// Answers a batch. Nothing is done if an item makes no sense.
pub(super) async fn call(
    service: &Service,
    access: &Access,
    parts: &Parts,
    upload: &mut Upload,
) -> Result<Answer, Problem> {
    let (came, settings) = (Instant::now(), service.settings());
    let query = parts.uri.query();
    let quorum = service.backend().quorum();
    let ask = params::ask(query, settings, quorum, false)?;
    if ask.wait {
        return Err(Problem::bad("wait", "a batch does not wait for all owners"));
    }
    if ask.for_change.is_some() {
        return Err(Problem::bad("wait_ms", "a batch does not wait for changes"));
    }
    if let Some(expiry) = ask.expiry {
        return Err(Problem::bad(expiry.name(), "each put of a batch has its own"));
    }
    // The body is freed once it is parsed, and its share of the memory then covers the items.
    let mut received = service.collect(upload, MAX_BYTES).await?;
    let form: Form = json::parse(&mem::take(&mut received.bytes))?;
    let items = form.items.into_iter().map(|item| item.read(service, ask));
    let items: Vec<Item> = items.collect::<Result<_, _>>()?;
    let mut keys: Vec<&Key> = items.iter().map(|item| &item.key).collect();
    keys.sort_unstable();
    if keys.windows(2).any(|two| two[0] == two[1]) {
        return Err(Problem::bad("items", "a key comes more than once"));
    }
    let has_condition = items.iter().any(Item::has_condition);
    let atomic = if has_condition { params::ask(query, settings, quorum, true)? } else { ask };

    // No error may be returned from here on.
    let (mut results, mut running) = (Vec::with_capacity(items.len()), VecDeque::new());
    let mut memory = ValueMemory::new(service);
    for item in items {
        if running.len() == MAX_BEGUN {
            results.extend(end(service, running.pop_front(), &mut memory).await);
        }
        let ask = if item.has_condition() { atomic } else { ask };
        let is_open = admit::allows(&item.key, item.operation != Operation::Get, parts, access);
        running.push_back(match is_open {
            true => item.begin(service, ask, came.elapsed(), parts),
            false => Running::Refused(admit::out_of_scope()),
        });
    }
    while !running.is_empty() {
        results.extend(end(service, running.pop_front(), &mut memory).await);
    }
    Ok(response(results, memory))
}

/// The response keeps `memory` until it is written.
fn response(results: Vec<ItemResult>, memory: ValueMemory) -> Answer {
    /// Enough for a typical result without its value. A buffer that grows would copy the values, and double in size.
    const RESULT_BYTES: usize = 128;
    let capacity = memory.encoded_bytes + (results.len() + 1) * RESULT_BYTES;
    let body = answer::json_line_with_capacity(&Results { results }, capacity);
    let mut response = answer::with_body(StatusCode::OK, Some("application/json"), body);
    response.extensions_mut().insert(Arc::new(memory.held));
    response
}

impl ItemForm {
    fn read(self, service: &Service, ask: params::Ask) -> Result<Item, Problem> {
        let Self {
            op,
            key,
            key_base64,
            value,
            if_match,
            if_none_match,
            ttl_ms,
            expires_ms,
            content_type,
        } = self;
        let key = json::key(["key", "key_base64"], key, key_base64)?
            .ok_or_else(|| Problem::bad("key", "missing"))?;
        let operation = match (op, value) {
            (Op::Put, Some(value)) => {
                let value = json::from_base64("value", &value)?;
                let most = service.settings().max_value_bytes;
                if value.len() > most {
                    return Err(Problem::too_large(most));
                }
                Operation::Put(value.into())
            }
            (Op::Put, None) => return Err(Problem::bad("value", "missing")),
            (_, Some(_)) => return Err(Problem::bad("value", "only a put has one")),
            (Op::Get, None) => Operation::Get,
            (Op::Delete, None) => Operation::Delete,
        };
        let mut headers = HeaderMap::new();
        for (name, text) in [(IF_MATCH, if_match), (IF_NONE_MATCH, if_none_match)] {
            let Some(text) = text else { continue };
            if op == Op::Get {
                return Err(Problem::bad(name.as_str(), "only a write has a condition here"));
            }
            let value = HeaderValue::try_from(text);
            let value = value.map_err(|_| Problem::bad(name.as_str(), "not plain text"))?;
            headers.insert(name, value);
        }
        let expiry = Expiry::read(ttl_ms, expires_ms)?;
        if op != Op::Put && (expiry.is_some() || content_type.is_some()) {
            let name = expiry.map_or("content_type", Expiry::name);
            return Err(Problem::bad(name, "only a put has one"));
        }
        let details = value::details(expiry, content_type.as_deref(), service)?;
        let condition = kv::condition(&headers, service, ask.quorum)?;
        Ok(Item { key, operation, details: kv::with_condition(details, condition) })
    }
}

impl Item {
    fn begin<'a>(
        self,
        service: &'a Service,
        ask: params::Ask,
        waited: Duration,
        parts: &Parts,
    ) -> Running<'a> {
        let Self { key, operation, details } = self;
        let params::Ask { quorum, atomic, timeout, .. } = ask.in_layout(service.backend().quorum());
        let method = match operation {
            Operation::Get => Method::GET,
            Operation::Put(_) => Method::PUT,
            Operation::Delete => Method::DELETE,
        };
        let left = timeout.checked_sub(waited).filter(|left| !left.is_zero());
        let (Some(timeout), Some(share)) = (left, service.share()) else {
            let detail = "too many requests at once, or no time was left for this one";
            let is_write = operation != Operation::Get;
            return Running::Refused(kv::not_begun(Problem::overloaded(detail), is_write, quorum));
        };
        let request =
            ClientRequest { key, operation, quorum, atomic, wait_for_owners: false, timeout };
        let begun = Begun::new(service, request, details, super::trace::of(&parts.headers));
        Running::Begun { begun, method, since: Instant::now(), _share: share }
    }
}

/// The result of an item, once it has ended.
async fn end(
    service: &Service,
    running: Option<Running<'_>>,
    memory: &mut ValueMemory,
) -> Option<ItemResult> {
    let result = match running? {
        Running::Refused(problem) => Err(problem),
        Running::Begun { begun, method, since, _share } => {
            let result = begun.done().await.and_then(|done| shown(done, memory));
            let status = result.as_ref().map_or_else(Problem::status, |(status, _)| *status);
            service.backend().answered(&method, status, since.elapsed());
            result
        }
    };
    Some(match result {
        Ok((status, record)) => ItemResult::Done { status: status.as_u16(), record },
        Err(problem) => ItemResult::Failed(service.with_members(problem).shown()),
    })
}

fn shown(done: Done, memory: &mut ValueMemory) -> Result<(StatusCode, RecordForm), Problem> {
    match done {
        Done::Written(receipt, expires_ms, _) => {
            let version = Some(receipt.version.to_string());
            Ok((
                StatusCode::NO_CONTENT,
                RecordForm { version, expires_ms, ..RecordForm::default() },
            ))
        }
        Done::Read(receipt, media_type, _) => {
            let expires_ms = receipt.found.as_ref().and_then(|record| record.expires_ms);
            let version = receipt.found.as_ref().map(|record| record.version.to_string());
            let Some(value) = receipt.found.and_then(|record| record.value) else {
                return Ok((
                    StatusCode::NOT_FOUND,
                    RecordForm { version, ..RecordForm::default() },
                ));
            };
            memory.reserve(value.len())?;
            let value = Some(STANDARD.encode(value));
            let content_type = media_type.map(|it| it.as_str().to_owned());
            Ok((StatusCode::OK, RecordForm { version, value, expires_ms, content_type }))
        }
    }
}
