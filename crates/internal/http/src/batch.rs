//! `POST /batch`: several reads and writes in one request. The batch is not atomic: its items run
//! concurrently, and each can fail independently. A batch that only reads is a [snapshot] if possible.
//!
//! A batch can be rejected as a whole only before its first item starts. From then on the response is `200`, because
//! clients retry a rejected batch and would repeat its writes. So overload is judged once, before the first item (`docs/design/memory.md`).

mod forecast;
pub(super) mod slots;
mod snapshot;

use std::{collections::VecDeque, mem, sync::Arc, time::Duration};

use hyper::{Method, StatusCode, http::request::Parts};
use quorate_listener::Permit;
use quorate_node::{
    Command, ItemAction, ReadCommand, ReadReply, Refusal, Scope, TransactionItem, UpdateCommand,
    UpdateReply, WriteCommand, WriteReply,
    internal::{Buffer, RootRead, Sender},
};
use quorate_record::Version;
use quorate_runtime::Principal;
use serde::Serialize;
use serde_json::{Map, Value};
use tokio::time::Instant;

use self::forecast::Forecast;
use super::{
    Answer, answer,
    body::Upload,
    conditions,
    failure::{self, Submitted, SuccessRef},
    items::{self, Form, ItemForm},
    json,
    memory::Reservation,
    params::KeyParams,
    problem::Problem,
    service::{FREE_ANSWER_BYTES, Service, no_memory},
    siblings::{self, QUORATE_CONTEXT, SiblingForm},
    update,
    value_form::{Encoding, ValueForm},
};

const MAX_ITEMS: usize = 256;
/// The maximum size of the request body, and of all values in the response combined.
const MAX_BYTES: usize = 8 << 20;
/// The maximum number of items that run concurrently.
const MAX_RUNNING: usize = 32;

#[derive(Serialize)]
struct Results {
    results: Vec<ItemResult>,
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<bool>,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum ItemResult {
    Done {
        status: u16,
        #[serde(flatten)]
        record: RecordForm,
    },
    Failed(Map<String, Value>),
}

impl ItemResult {
    /// Whether the item has failed for a reason other than its own content.
    fn is_degraded(&self) -> bool {
        match self {
            Self::Done { .. } => false,
            Self::Failed(fields) => fields.get("status").and_then(Value::as_u64) >= Some(500),
        }
    }

    fn new(result: Result<(StatusCode, RecordForm), Problem>, service: &Service) -> Self {
        match result {
            Ok((status, record)) => Self::Done { status: status.as_u16(), record },
            Err(problem) => Self::Failed(service.with_members(problem).shown()),
        }
    }
}

#[derive(Default, Serialize)]
pub(super) struct RecordForm {
    pub(super) version: Option<String>,
    /// For a get: the `if_match` that holds while the key is unchanged.
    #[serde(rename = "match", skip_serializing_if = "Option::is_none")]
    if_match: Option<String>,
    #[serde(flatten)]
    pub(super) value: Option<ValueForm>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sibling_count: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    siblings: Vec<SiblingForm>,
    /// Whether the receipt of a single request would say `quorum=sloppy`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    sloppy: bool,
}

impl RecordForm {
    /// The result of a get that has found a value with this version, without the value.
    pub(super) fn found(version: Version) -> Self {
        let version = Some(version.to_string());
        Self { if_match: version.clone(), version, ..Self::default() }
    }

    /// The result of a get that has found no value.
    pub(super) fn absent() -> Self {
        Self { if_match: Some(conditions::ABSENT.to_owned()), ..Self::default() }
    }
}

/// Tracks the memory of the values in a response. It is reserved before each value is encoded.
pub(super) struct ValueMemory<'a> {
    service: &'a Service,
    sender: Sender,
    pub(super) encoding: Encoding,
    /// Bytes of the values so far, before encoding.
    value_bytes: usize,
    /// Their length in the response.
    encoded_bytes: usize,
    forecast: Forecast,
    /// It covers all but the first [`FREE_ANSWER_BYTES`].
    held: Option<Reservation>,
}

impl<'a> ValueMemory<'a> {
    pub(super) const fn new(service: &'a Service, sender: Sender, encoding: Encoding) -> Self {
        let forecast = Forecast::new();
        Self { service, sender, encoding, value_bytes: 0, encoded_bytes: 0, forecast, held: None }
    }

    /// Counts a response whose values have this length once encoded. Returns `false` if the memory is exceeded.
    pub(super) fn set(&mut self, encoded_bytes: usize) -> bool {
        self.encoded_bytes = encoded_bytes;
        let new = || self.service.memory().reservation(Buffer::Replies, self.sender);
        (encoded_bytes <= FREE_ANSWER_BYTES && self.held.is_none())
            || self
                .held
                .get_or_insert_with(new)
                .set(encoded_bytes.saturating_sub(FREE_ANSWER_BYTES) + self.forecast.bytes())
    }

    /// Reserves memory for the small values that this many further `reads` are expected to find. Returns `false` if that takes
    /// more than `max_wait`.
    async fn reserve_ahead(&mut self, reads: usize, max_wait: Duration) -> bool {
        let Some(held) = &mut self.held else { return true };
        if !self.forecast.renew(reads) {
            return true;
        }
        let bytes = self.encoded_bytes.saturating_sub(FREE_ANSWER_BYTES) + self.forecast.bytes();
        let is_granted = held.receive(bytes, bytes, max_wait).await;
        if !is_granted {
            self.release_unused();
        }
        is_granted
    }

    /// Releases the memory that was reserved ahead, or ends the wait for it.
    fn release_unused(&mut self) {
        self.forecast = Forecast::new();
        self.set(self.encoded_bytes);
    }

    /// Reserves memory for the values of one more result.
    ///
    /// # Errors
    /// `413` if the values would exceed [`MAX_BYTES`] together, `503` if the memory for responses is used up.
    fn reserve(&mut self, values: &[&[u8]]) -> Result<(), Problem> {
        let value_bytes: usize = values.iter().map(|it| it.len()).sum();
        // A root or a page can exceed the limit by itself, and backups have no other way to read a root.
        let is_only_value = self.value_bytes == 0 && values.len() == 1;
        if self.value_bytes + value_bytes > MAX_BYTES && !is_only_value {
            return Err(Problem::too_large(MAX_BYTES));
        }
        let earlier_bytes = self.encoded_bytes;
        let encoded_bytes: usize = values.iter().map(|it| self.encoding.size_bytes(it)).sum();
        if !self.service.memory().counts_body(value_bytes) {
            self.forecast.note(encoded_bytes);
        }
        if !self.set(earlier_bytes + encoded_bytes) {
            self.set(earlier_bytes);
            return Err(no_memory());
        }
        self.value_bytes += value_bytes;
        Ok(())
    }
}

/// An item that has been started, or was rejected before it could start.
#[expect(clippy::large_enum_variant, reason = "nearly all items are started")]
enum Running {
    Started { submitted: Submitted, method: Method, since: Instant },
    Rejected(Problem),
}

/// A batch that has been accepted.
struct Batch<'a> {
    service: &'a Service,
    principal: &'a Principal,
    came: Instant,
    timeout: Duration,
    encoding: Encoding,
}

/// The results of a batch's items.
struct Finished<'a> {
    results: Vec<ItemResult>,
    memory: ValueMemory<'a>,
    is_snapshot: bool,
}

/// Executes a batch. If any item is invalid, none is started.
pub(super) async fn call(
    service: &Service,
    parts: &Parts,
    upload: &mut Upload,
) -> Result<Answer, Problem> {
    let params = items::options(parts, "batch")?;
    let rules = service.node().rules();
    rules.quorum(&params.options, false).map_err(|why| failure::rejection(&why))?;

    // The body is freed after parsing, but its memory reservation is kept to cover the parsed
    // items.
    let mut received = service.collect_items(upload, MAX_BYTES, params.options.timeout).await?;
    let timeout = rules.timeout(&params.options);
    let mut turn = service.batch_turn(upload.token, received.bytes.len(), timeout).await?;
    let came = Instant::now();
    let form: Form<MAX_ITEMS> = json::parse(&mem::take(&mut received.bytes))?;
    // Commands are large, and `collect` would move them each time that the vector grows.
    let mut items = Vec::with_capacity(form.items.len());
    for item in form.items {
        items.push(command(item, service, &params)?);
    }
    turn.shrink_to(items.len());
    let key = |item| match Command::scope(item) {
        Scope::ReadKey(key) | Scope::WriteKey(key) => Some(key),
        _ => None,
    };
    let mut keys: Vec<_> = items.iter().filter_map(key).collect();
    keys.sort_unstable();
    if keys.windows(2).any(|two| two[0] == two[1]) {
        return Err(Problem::bad("items", "a key appears more than once"));
    }
    let has_writes = items.iter().any(|item| !matches!(item, Command::Read(_)));
    if has_writes && parts.headers.contains_key(QUORATE_CONTEXT) {
        let detail = "a batch cannot have this header; set `context` on an item";
        return Err(Problem::bad(QUORATE_CONTEXT.as_str(), detail));
    }

    let principal = &mut service.current_rights(parts)?;
    if params.is_stored {
        super::collections::check_reads_all(principal)?;
    }
    principal.sender = service.memory().batch_of(principal.sender);
    let _slots = admit(service, upload, items.len(), timeout)?;

    // No error may be returned from here on.
    let batch = Batch { service, principal, came, timeout, encoding: params.encoding };
    let Finished { results, memory, is_snapshot } = if snapshot::applies(&items, &params, &rules) {
        // Boxed to keep the futures of all other requests small.
        Box::pin(batch.read_snapshot(items)).await
    } else {
        batch.run(items).await
    };
    Ok(response(results, Some(is_snapshot), memory))
}

/// Takes the request slots for all of a batch's items, or fails with `503`.
fn admit(
    service: &Service,
    upload: &Upload,
    items: usize,
    timeout: Duration,
) -> Result<Permit, Problem> {
    let stages = items.div_ceil(MAX_RUNNING);
    if let Some(handle) = service.node().handle()
        && !handle.inspect(|node| node.admits_batch(upload.sender(), stages, timeout))
    {
        return Err(failure::rejection(&Refusal::Overloaded.into()));
    }
    service
        .request_slots(upload.token, items.min(MAX_RUNNING).min(service.settings().max_in_flight))
}

/// Builds the response, which keeps its memory until it is written.
pub(super) fn response(
    results: Vec<ItemResult>,
    snapshot: Option<bool>,
    ValueMemory { encoded_bytes, held, .. }: ValueMemory<'_>,
) -> Answer {
    /// The buffer space to reserve for a typical result, excluding its value. Growing the buffer
    /// later would copy the values and double its size.
    const RESULT_BYTES: usize = 192;
    let capacity = encoded_bytes + (results.len() + 1) * RESULT_BYTES;
    let body = answer::json_line_with_capacity(&Results { results, snapshot }, capacity);
    let mut response = answer::with_body(StatusCode::OK, Some("application/json"), body);
    if let Some(held) = held {
        response.extensions_mut().insert(Arc::new(held));
    }
    response
}

/// The single request for an item.
fn command(mut form: ItemForm, service: &Service, params: &KeyParams) -> Result<Command, Problem> {
    let TransactionItem { key, action, condition, expiry, .. } = form.parse()?;
    let mut command = match action {
        ItemAction::Get => {
            let mut read = ReadCommand::new(key);
            read.options = params.options;
            read.siblings = params.siblings;
            if params.is_stored {
                read.of_root = RootRead::Stored;
            }
            return Ok(Command::Read(read));
        }
        ItemAction::Put { value, media_type } => {
            let mut write = WriteCommand::new(key, Some(value));
            write.media_type = media_type;
            Command::Write(write)
        }
        ItemAction::Delete => Command::Write(WriteCommand::new(key, None)),
        ItemAction::Add(by) => Command::Update(UpdateCommand::add(key, by)),
        ItemAction::BoundedAdd(add) => Command::Update(UpdateCommand::add_within(key, add)),
        ItemAction::Expire => Command::Update(UpdateCommand::expire(key, None)),
        _ => return Err(Problem::bad("op", "this operation is allowed only in POST /transaction")),
    };
    match &mut command {
        Command::Write(write) => {
            write.options = params.options;
            write.condition = condition;
            write.expiry = expiry;
            let context = form.context.map(|text| siblings::context("context", &text));
            write.context = context.transpose()?;
        }
        Command::Update(update) => {
            update.options = params.options;
            update.condition = condition;
            update.expiry = expiry;
        }
        _ => {}
    }
    match service.node().check(&command) {
        Ok(()) => Ok(command),
        Err(why) => Err(failure::not_started(failure::rejection(&why), &command, service)),
    }
}

impl Batch<'_> {
    const fn value_memory(&self) -> ValueMemory<'_> {
        ValueMemory::new(self.service, self.principal.sender, self.encoding)
    }

    /// Executes the items independently.
    async fn run(&self, items: Vec<Command>) -> Finished<'_> {
        let mut results = Vec::with_capacity(items.len());
        let mut running = VecDeque::new();
        let mut memory = self.value_memory();
        let is_read = |item: &Command| matches!(item, Command::Read(_));
        let mut reads_left = items.iter().filter(|it| is_read(it)).count();
        let mut has_memory = true;
        // A default timeout starts with each item, because a batch must not time out behind itself. That ends with the first
        // failure, or else all further items could each wait for the same replica or lock.
        let mut is_renewed =
            items.first().and_then(Command::options).is_some_and(|it| it.timeout.is_none());
        let mut began = self.came;
        for item in items {
            if running.len() == MAX_RUNNING {
                results.extend(self.end(running.pop_front(), &mut memory).await);
                is_renewed &= !results.last().is_some_and(ItemResult::is_degraded);
                if is_renewed {
                    began = Instant::now();
                }
            }
            if is_read(&item) {
                let reads = running.len() + reads_left;
                reads_left -= 1;
                has_memory = has_memory && memory.reserve_ahead(reads, self.timeout / 2).await;
                if !has_memory {
                    running.push_back(Running::Rejected(no_memory()));
                    continue;
                }
            }
            running.push_back(self.start(item, began.elapsed()));
        }
        while !running.is_empty() {
            results.extend(self.end(running.pop_front(), &mut memory).await);
        }
        memory.release_unused();
        Finished { results, memory, is_snapshot: false }
    }

    /// Starts an item. `elapsed` counts against its timeout.
    fn start(&self, mut command: Command, elapsed: Duration) -> Running {
        let service = self.service;
        let method = match &command {
            Command::Write(write) if write.value.is_some() => Method::PUT,
            Command::Write(_) => Method::DELETE,
            Command::Update(command) => update::method(command),
            _ => Method::GET,
        };
        if let Some(options) = command.options_mut() {
            options.elapsed = elapsed;
        }
        let submitted = Submitted::new(service, self.principal, command);
        Running::Started { submitted, method, since: Instant::now() }
    }

    /// Waits for an item to finish and returns its result.
    async fn end(
        &self,
        running: Option<Running>,
        memory: &mut ValueMemory<'_>,
    ) -> Option<ItemResult> {
        let result = match running? {
            Running::Rejected(problem) => Err(problem),
            Running::Started { mut submitted, method, since } => {
                let result = submitted.reply(self.service).await.and_then(|success| {
                    let (status, record) = shown(success.contents(), memory)?;
                    let sloppy = is_sloppy(success.contents());
                    Ok((status, RecordForm { sloppy, ..record }))
                });
                let status = result.as_ref().map_or_else(Problem::status, |(status, _)| *status);
                self.service.node().answered(&method, status, since.elapsed());
                result
            }
        };
        Some(ItemResult::new(result, self.service))
    }
}

fn is_sloppy(success: SuccessRef<'_>) -> bool {
    match success {
        SuccessRef::Read(read) => read.receipt.sloppy,
        SuccessRef::Written(written) => written.receipt.sloppy,
        SuccessRef::Updated(_) => false,
    }
}

fn shown(
    success: SuccessRef<'_>,
    memory: &mut ValueMemory<'_>,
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
            let value = value.as_ref().map(|value| memory.encoding.encode(value));
            let status = if value.is_some() { StatusCode::OK } else { status };
            Ok((status, RecordForm { value, ..record }))
        }
        SuccessRef::Read(ReadReply { receipt, media_type, sibling_count, siblings, .. }) => {
            let expires_ms = receipt.found.as_ref().and_then(|record| record.expires_ms);
            let version = receipt.found.as_ref().map(|record| record.version.to_string());
            let context = siblings.as_ref().map(|all| all.context.to_string());
            let Some(value) = receipt.found.as_ref().and_then(|record| record.value.as_ref())
            else {
                let form = RecordForm { version, context, ..RecordForm::absent() };
                return Ok((StatusCode::NOT_FOUND, form));
            };
            let form =
                RecordForm { if_match: version.clone(), version, context, ..RecordForm::default() };
            if let Some(all) = siblings.as_ref().filter(|all| all.values.len() > 1) {
                memory.reserve(&Vec::from_iter(all.values.iter().map(|it| &it.value[..])))?;
                let siblings =
                    all.values.iter().map(|it| SiblingForm::new(it, memory.encoding)).collect();
                return Ok((StatusCode::MULTIPLE_CHOICES, RecordForm { siblings, ..form }));
            }
            memory.reserve(&[value])?;
            let value = Some(memory.encoding.encode(value));
            let content_type = media_type.as_ref().map(|it| it.as_str().to_owned());
            let sibling_count = (*sibling_count > 1).then_some(*sibling_count);
            let form = RecordForm { value, expires_ms, content_type, sibling_count, ..form };
            Ok((StatusCode::OK, form))
        }
    }
}
