//! `POST /transaction`: the items of a batch, run in order and atomically.
//!
//! Once a transaction with writes has committed, nothing may fail: a client would retry it, and repeat its writes.

use std::{mem, time::Duration};

use hyper::{Method, StatusCode, http::request::Parts};
use quorate_node::{
    Command, Condition, ItemError, ItemResult, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_ITEMS,
    Rejection, Reply, RequestOptions, Scope, TransactionCommand, TransactionItem,
    internal::IdempotencyKey,
};
use quorate_quorum::Outcome;
use quorate_runtime::{Principal, Stopped};

use super::{
    Answer,
    batch::{self, RecordForm, ValueMemory},
    body::Upload,
    connection::Pace,
    failure::{self, with_outcome},
    idempotency,
    items::{self, Form, ItemForm},
    json,
    problem::Problem,
    sender::Observed,
    service::{Service, no_memory, status_of},
    siblings::QUORATE_CONTEXT,
    trace, update,
    value_form::Encoding,
};

/// The maximum size of the request body. It has room for the largest writes in base64.
const MAX_BODY_BYTES: usize = 12 << 20;
const _: () = assert!(MAX_TRANSACTION_BYTES / 3 * 4 + (1 << 20) < MAX_BODY_BYTES);
/// A transaction with a longer body takes turns with batches, because it may have many items.
const MAX_SHORT_BODY_BYTES: usize = 2 << 10;
/// This many items count as one running item of a batch, so that a full batch and a transaction of its size count the same.
const ITEMS_PER_SLOT: usize = 8;

/// Executes a transaction, after waiting out any backoff on its connection.
pub(super) async fn call(
    service: &Service,
    parts: &Parts,
    upload: &mut Upload,
    pace: &Pace,
) -> Result<Answer, Problem> {
    let params = items::options(parts, "transaction")?;
    params.check_not_stored()?;
    if params.siblings {
        return Err(Problem::bad("siblings", "a transaction cannot read or write siblings"));
    }
    if parts.headers.contains_key(QUORATE_CONTEXT) {
        let detail = "a transaction cannot write siblings; set `if_match` on an item instead";
        return Err(Problem::bad(QUORATE_CONTEXT.as_str(), detail));
    }
    let key = idempotency::key(parts, service)?;
    let timeout = params.options.timeout.unwrap_or(service.settings().timeout);
    let (came, elapsed) = service.turn(timeout, pace).await;

    let mut has_writes = true;
    let result = async {
        service.check_member().map_err(rejected)?;
        let _slot = service.request_slots(upload.token, 1).map_err(rejected)?;
        // The body is freed after parsing, but its memory reservation is kept to cover the items.
        let mut received =
            service.collect_items(upload, MAX_BODY_BYTES, Some(timeout)).await.map_err(rejected)?;
        let mut turn = None;
        if received.bytes.len() > MAX_SHORT_BODY_BYTES {
            let bytes = received.bytes.len() / ITEMS_PER_SLOT;
            turn = Some(service.batch_turn(upload.token, bytes, timeout).await.map_err(rejected)?);
        }
        let form = json::parse(&mem::take(&mut received.bytes))?;
        let command = command(form, params.options, elapsed)?;
        if let Some(turn) = &mut turn {
            turn.shrink_to(command.items.len() / ITEMS_PER_SLOT);
        }
        has_writes = command.items.iter().any(TransactionItem::is_write);
        let Committed { results, is_replayed } =
            execute(service, &service.current_rights(parts)?, command, key).await?;
        drop(received);
        let memory = ValueMemory::new(service, upload.sender(), params.encoding);
        let mut response = response(memory, results, has_writes)?;
        response.headers_mut().extend(idempotency::replayed(is_replayed));
        Ok(response)
    }
    .await;
    let method = if has_writes { Method::POST } else { Method::GET };
    let took = service.served(result.as_ref(), &method, came, pace);
    trace::log(parts, status_of(result.as_ref()), took);
    result
}

fn command(
    form: Form<MAX_TRANSACTION_ITEMS>,
    options: RequestOptions,
    elapsed: Duration,
) -> Result<TransactionCommand, Problem> {
    let parse = |(index, mut item): (usize, ItemForm)| {
        if item.context.is_some() {
            let detail = "a transaction cannot write siblings; use if_match instead of a context";
            return Err(Problem::bad("context", detail).of_item(index));
        }
        item.parse().map_err(|problem| rejected(problem).of_item(index))
    };
    let mut items: Vec<_> =
        form.items.into_iter().enumerate().map(parse).collect::<Result<_, _>>()?;
    items.shrink_to_fit(); // `collect` reuses the allocation of the forms, which are much larger
    let mut command = TransactionCommand::new(items);
    command.options = options;
    command.options.elapsed = elapsed;
    Ok(command)
}

struct Committed {
    results: Vec<ItemResult>,
    /// Whether these are the results of an earlier request with the same idempotency key.
    is_replayed: bool,
}

async fn execute(
    service: &Service,
    principal: &Principal,
    command: TransactionCommand,
    key: Option<IdempotencyKey>,
) -> Result<Committed, Problem> {
    let items = command.items.clone();
    let command = match key {
        Some(key) => Command::Transaction(command).with_idempotency_key(key),
        None => Command::Transaction(command),
    };
    let observed = Observed::start(&command, principal);
    let reply = service.node().execute(principal, command.into()).await;
    if let (Some(observed), Ok(reply)) = (&observed, &reply) {
        observed.end(reply, service);
    }
    let (reply, is_replayed) = match reply {
        Ok(Reply::Replayed(first)) => (Ok(*first), true),
        reply => (reply, false),
    };
    Err(match reply {
        Ok(Reply::Committed(results)) => return Ok(Committed { results, is_replayed }),
        Ok(Reply::ItemFailed { index, error }) if index < items.len() => {
            let problem = item_error(error, &items[index]).of_item(index);
            problem.headers(idempotency::replayed(is_replayed))
        }
        Ok(Reply::WriteFailed { failure, .. }) => failure::write_error(&failure),
        Ok(Reply::Rejected(why)) => rejection(service, principal, &why, items),
        Ok(_) => failure::unexpected_reply(),
        Err(Stopped) if items.iter().any(TransactionItem::is_write) => {
            with_outcome(Problem::failed(Stopped.to_string()), Outcome::Indeterminate)
        }
        Err(Stopped) => rejected(Problem::unavailable(Stopped.to_string())),
    })
}

/// The error response for a transaction that has not started. It names the item that would be rejected by itself, if there is one.
fn rejection(
    service: &Service,
    principal: &Principal,
    why: &Rejection,
    items: Vec<TransactionItem>,
) -> Problem {
    let is_cause = |item: TransactionItem| match why {
        Rejection::Forbidden => !principal.allows(Scope::Items(&[item])),
        Rejection::Invalid { .. } | Rejection::ValueTooLarge { .. } => {
            let alone = Command::Transaction(TransactionCommand::new(vec![item]));
            service.node().check(&alone).is_err_and(|it| it == *why)
        }
        _ => false,
    };
    let index = items.into_iter().position(is_cause);
    let problem = match why {
        Rejection::ValueTooLarge { bytes, limit_bytes } if index.is_none() => too_large(
            format!("the writes take {bytes} bytes, and the limit is {limit_bytes}"),
            *limit_bytes,
        ),
        Rejection::ValueTooLarge { limit_bytes, .. } => too_large(why.to_string(), *limit_bytes),
        _ => rejected(service.with_members(failure::rejection(why))),
    };
    index.into_iter().fold(problem, Problem::of_item)
}

/// The response that the single request for an item would get.
fn item_error(error: ItemError, item: &TransactionItem) -> Problem {
    let problem = match error {
        ItemError::ConditionFailed { current } => {
            failure::condition_failed(current, item.condition == Some(Condition::Absent))
        }
        ItemError::NotUpdated(error) => update::not_updated(error),
        ItemError::TooLarge { limit_bytes } => too_large(error.to_string(), limit_bytes),
        ItemError::LargeCollection => failure::large_collection(error.to_string()),
        _ => Problem::new(StatusCode::CONFLICT, error.to_string())
            .field("reason", (error == ItemError::Siblings).then_some("siblings")),
    };
    with_outcome(problem, Outcome::Rejected)
}

fn too_large(detail: String, limit_bytes: usize) -> Problem {
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail).field("limit_bytes", limit_bytes)
}

/// Tells the client that nothing was written, if the status leaves that open.
fn rejected(problem: Problem) -> Problem {
    if problem.status().is_server_error() {
        return with_outcome(problem, Outcome::Rejected);
    }
    problem
}

/// Counts the values, for which the node has reserved memory, and only then encodes them.
fn response(
    mut memory: ValueMemory<'_>,
    results: Vec<ItemResult>,
    has_writes: bool,
) -> Result<Answer, Problem> {
    let encoding = memory.encoding;
    let encoded = |result: &ItemResult| match result {
        ItemResult::Found { value, .. } => encoding.size_bytes(value),
        _ => 0,
    };
    if !memory.set(results.iter().map(encoded).sum()) && !has_writes {
        return Err(rejected(no_memory()));
    }
    Ok(batch::response(results.into_iter().map(|it| shown(it, encoding)).collect(), None, memory))
}

fn shown(result: ItemResult, encoding: Encoding) -> batch::ItemResult {
    let mut record = RecordForm::default();
    let status = match result {
        ItemResult::Found { version, value, expires_ms, media_type } => {
            record = RecordForm::found(version);
            record.value = Some(encoding.encode(&value));
            record.expires_ms = expires_ms;
            record.content_type = media_type.map(|it| it.as_str().to_owned());
            StatusCode::OK
        }
        ItemResult::Written { version, expires_ms, value } => {
            record.version = Some(version.to_string());
            record.expires_ms = expires_ms;
            record.value = value.map(|value| encoding.encode(&value));
            if record.value.is_some() { StatusCode::OK } else { StatusCode::NO_CONTENT }
        }
        ItemResult::NotFound => {
            record = RecordForm::absent();
            StatusCode::NOT_FOUND
        }
        _ => StatusCode::NO_CONTENT,
    };
    batch::ItemResult::Done { status: status.as_u16(), record }
}
