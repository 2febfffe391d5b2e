//! `POST /batch`: several reads and writes in one request. The batch is not atomic: its items run
//! concurrently, and each can fail independently.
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
use quorate_node::{Command, ReadCommand, ReadReply, Scope, UpdateReply, WriteCommand, WriteReply};
use quorate_runtime::{Budget, Held, Principal, Share};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, IgnoredAny, SeqAccess, Visitor},
};
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::{
    Answer, answer,
    body::Upload,
    conditions,
    failure::{self, Submitted, SuccessRef},
    json,
    params::{self, KeyParams},
    problem::Problem,
    service::{FREE_ANSWER_BYTES, Service, no_room},
    siblings::{self, SiblingForm},
    trace, update,
    value::{self, Ttl},
};

const MAX_ITEMS: usize = 256;
/// The maximum size of the request body, and of all values in the response combined.
const MAX_BYTES: usize = 8 << 20;
/// The maximum number of items that run concurrently.
const MAX_RUNNING: usize = 32;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    #[serde(deserialize_with = "limited_items")]
    items: Vec<ItemForm>,
}

/// Deserializes at most [`MAX_ITEMS`] items, and fails at the next one. A body can hold 600,000
/// items, which would take ten times its size once parsed.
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
    by: Option<i64>,
    ttl_ms: Option<Ttl>,
    expires_ms: Option<u64>,
    copied_expires_ms: Option<u64>,
    content_type: Option<String>,
    context: Option<String>,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Op {
    Get,
    Put,
    Delete,
    Add,
    Expire,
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
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sibling_count: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    siblings: Vec<SiblingForm>,
}

/// Tracks the memory of the values in a response. It is reserved before each value is encoded.
struct ValueMemory {
    /// Bytes of the values so far, before encoding.
    value_bytes: usize,
    /// The length of those values in base64. The reservation `held` covers all but the first
    /// [`FREE_ANSWER_BYTES`].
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

/// An item that has been started, or was rejected before it could start.
enum Running<'a> {
    Started { submitted: Submitted, method: Method, since: Instant, _share: Share<&'a Budget> },
    Rejected(Problem),
}

/// Executes a batch. If any item is invalid, none is started.
pub(super) async fn call(
    service: &Service,
    parts: &Parts,
    upload: &mut Upload,
) -> Result<Answer, Problem> {
    let came = Instant::now();
    let mut params = params::of_key(parts.uri.query().unwrap_or_default())?;
    params.options.trace = trace::of(&parts.headers);
    service
        .node()
        .rules()
        .quorum(&params.options, false)
        .map_err(|why| failure::rejection(&why))?;
    params.check_no_update()?;
    if params.wait_for_owners {
        return Err(Problem::bad("wait", "a batch cannot wait for all owners"));
    }
    if params.poll_wait.is_some() {
        return Err(Problem::bad("wait_ms", "a batch cannot wait for changes"));
    }
    if let Some(expiry) = params.expiry {
        return Err(Problem::bad(value::name_of(expiry), "set it on each put of the batch"));
    }

    // The body is freed after parsing, but its memory reservation is kept to cover the parsed
    // items.
    let mut received = service.collect(upload, MAX_BYTES).await?;
    let form: Form = json::parse(&mem::take(&mut received.bytes))?;
    let items = form.items.into_iter().map(|item| item.command(service, &params));
    let items: Vec<Command> = items.collect::<Result<_, _>>()?;
    let key = |item| match Command::scope(item) {
        Scope::ReadKey(key) | Scope::WriteKey(key) => Some(key),
        _ => None,
    };
    let mut keys: Vec<_> = items.iter().filter_map(key).collect();
    keys.sort_unstable();
    if keys.windows(2).any(|two| two[0] == two[1]) {
        return Err(Problem::bad("items", "a key appears more than once"));
    }

    let principal = &service.current_rights(parts)?;

    // No error may be returned from here on.
    let (mut results, mut running) = (Vec::with_capacity(items.len()), VecDeque::new());
    let mut memory = ValueMemory::new(service);
    for item in items {
        if running.len() == MAX_RUNNING {
            results.extend(end(service, running.pop_front(), &mut memory).await);
        }
        running.push_back(start(service, principal, item, came.elapsed()));
    }
    while !running.is_empty() {
        results.extend(end(service, running.pop_front(), &mut memory).await);
    }
    Ok(response(results, memory))
}

/// Builds the response, which holds the `memory` reservation until it is written.
fn response(results: Vec<ItemResult>, memory: ValueMemory) -> Answer {
    /// The buffer space to reserve for a typical result, excluding its value. Growing the buffer
    /// later would copy the values and double its size.
    const RESULT_BYTES: usize = 128;
    let capacity = memory.encoded_bytes + (results.len() + 1) * RESULT_BYTES;
    let body = answer::json_line_with_capacity(&Results { results }, capacity);
    let mut response = answer::with_body(StatusCode::OK, Some("application/json"), body);
    response.extensions_mut().insert(Arc::new(memory.held));
    response
}

impl ItemForm {
    fn command(self, service: &Service, params: &KeyParams) -> Result<Command, Problem> {
        let Self {
            op,
            key,
            key_base64,
            value,
            if_match,
            if_none_match,
            by,
            ttl_ms,
            expires_ms,
            copied_expires_ms,
            content_type,
            context,
        } = self;
        let key = json::key(["key", "key_base64"], key, key_base64)?
            .ok_or_else(|| Problem::bad("key", "missing"))?;
        let value = match (op, value) {
            (Op::Put, Some(value)) => Some(json::from_base64("value", &value)?.into()),
            (Op::Put, None) => return Err(Problem::bad("value", "missing")),
            (_, Some(_)) => return Err(Problem::bad("value", "allowed only in a put")),
            (_, None) => None,
        };
        let mut headers = HeaderMap::new();
        for (name, text) in [(IF_MATCH, if_match), (IF_NONE_MATCH, if_none_match)] {
            let Some(text) = text else { continue };
            if op == Op::Get {
                return Err(Problem::bad(
                    name.as_str(),
                    "allowed only in a put or a delete, or in an add or an expire",
                ));
            }
            let value = HeaderValue::try_from(text);
            let value =
                value.map_err(|_| Problem::bad(name.as_str(), "not a valid header value"))?;
            headers.insert(name, value);
        }
        let (expiry, removes_expiry) = value::expiry(ttl_ms, expires_ms, copied_expires_ms)?;
        if let Some(expiry) = expiry.filter(|_| matches!(op, Op::Get | Op::Delete)) {
            return Err(Problem::bad(
                value::name_of(expiry),
                "allowed only in a put, an add or an expire",
            ));
        }
        if removes_expiry && op != Op::Expire {
            return Err(Problem::bad("ttl_ms", "`none` is allowed only in an expire"));
        }
        if content_type.is_some() && op != Op::Put {
            return Err(Problem::bad("content_type", "allowed only in a put"));
        }
        if by.is_some() != (op == Op::Add) {
            return Err(Problem::bad(
                "by",
                if by.is_some() { "allowed only in an add" } else { "missing" },
            ));
        }
        if context.is_some() && !matches!(op, Op::Put | Op::Delete) {
            return Err(Problem::bad("context", "allowed only in a put or a delete"));
        }
        if op == Op::Get {
            let mut read = ReadCommand::new(key);
            (read.options, read.siblings) = (params.options, params.siblings);
            return Ok(Command::Read(read));
        }

        let command = if matches!(op, Op::Add | Op::Expire) {
            let method = if op == Op::Add { Method::POST } else { Method::PATCH };
            let params = KeyParams { expiry, removes_expiry, add: by, ..*params };
            Command::Update(update::command(&method, key, params, &headers)?)
        } else {
            let mut write = WriteCommand::new(key, value);
            (write.options, write.expiry) = (params.options, expiry);
            write.context = context.map(|text| siblings::context("context", &text)).transpose()?;
            write.media_type = value::media_type(content_type.as_deref(), service)?;
            write.condition = conditions::of_write(&headers)?;
            Command::Write(write)
        };
        match service.node().check(&command) {
            Ok(()) => Ok(command),
            Err(why) => Err(failure::not_started(failure::rejection(&why), &command, service)),
        }
    }
}

/// Starts an item. `elapsed` is the time since the batch arrived, and counts against the item's
/// timeout.
fn start<'a>(
    service: &'a Service,
    principal: &Principal,
    mut command: Command,
    elapsed: Duration,
) -> Running<'a> {
    let _share = match service.request_place() {
        Ok(share) => share,
        Err(problem) => return Running::Rejected(failure::not_started(problem, &command, service)),
    };
    let method = match &command {
        Command::Write(write) if write.value.is_some() => Method::PUT,
        Command::Write(_) => Method::DELETE,
        Command::Update(command) => update::method(command),
        _ => Method::GET,
    };
    if let Some(options) = command.options_mut() {
        options.elapsed = elapsed;
    }
    let submitted = Submitted::new(service, principal, command);
    Running::Started { submitted, method, since: Instant::now(), _share }
}

/// Waits for an item to finish and returns its result.
async fn end(
    service: &Service,
    running: Option<Running<'_>>,
    memory: &mut ValueMemory,
) -> Option<ItemResult> {
    let result = match running? {
        Running::Rejected(problem) => Err(problem),
        Running::Started { mut submitted, method, since, _share } => {
            let result = submitted.reply(service).await.and_then(|it| shown(it.contents(), memory));
            let status = result.as_ref().map_or_else(Problem::status, |(status, _)| *status);
            service.node().answered(&method, status, since.elapsed());
            result
        }
    };
    Some(match result {
        Ok((status, record)) => ItemResult::Done { status: status.as_u16(), record },
        Err(problem) => ItemResult::Failed(service.with_members(problem).shown()),
    })
}

fn shown(
    success: SuccessRef<'_>,
    memory: &mut ValueMemory,
) -> Result<(StatusCode, RecordForm), Problem> {
    match success {
        SuccessRef::Written(WriteReply { receipt, expires_ms, .. }) => {
            let version = Some(receipt.version.to_string());
            Ok((
                StatusCode::NO_CONTENT,
                RecordForm { version, expires_ms: *expires_ms, ..RecordForm::default() },
            ))
        }
        SuccessRef::Updated(UpdateReply { written, value, .. }) => {
            let (status, record) = shown(SuccessRef::Written(written), memory)?;
            // A number needs no reservation, and a lack of memory must not hide that the update has succeeded.
            let value = value.as_ref().map(|value| STANDARD.encode(value));
            let status = if value.is_some() { StatusCode::OK } else { status };
            Ok((status, RecordForm { value, ..record }))
        }
        SuccessRef::Read(ReadReply { receipt, media_type, sibling_count, siblings, .. }) => {
            let expires_ms = receipt.found.as_ref().and_then(|record| record.expires_ms);
            let version = receipt.found.as_ref().map(|record| record.version.to_string());
            let context = siblings.as_ref().map(|all| all.context.to_string());
            let form = RecordForm { version, context, ..RecordForm::default() };
            let Some(value) = receipt.found.as_ref().and_then(|record| record.value.as_ref())
            else {
                return Ok((StatusCode::NOT_FOUND, form));
            };
            if let Some(all) = siblings.as_ref().filter(|all| all.values.len() > 1) {
                memory.reserve(all.values.iter().map(|sibling| sibling.value.len()).sum())?;
                let siblings = all.values.iter().map(SiblingForm::from).collect();
                return Ok((StatusCode::MULTIPLE_CHOICES, RecordForm { siblings, ..form }));
            }
            memory.reserve(value.len())?;
            let value = Some(STANDARD.encode(value));
            let content_type = media_type.as_ref().map(|it| it.as_str().to_owned());
            let sibling_count = (*sibling_count > 1).then_some(*sibling_count);
            let form = RecordForm { value, expires_ms, content_type, sibling_count, ..form };
            Ok((StatusCode::OK, form))
        }
    }
}
