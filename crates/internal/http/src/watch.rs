//! `GET /watch`: the changes of the keys that begin with a prefix, as server-sent events.

use std::{
    convert::Infallible,
    io::Write,
    sync::{Arc, Mutex, PoisonError},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    StatusCode,
    body::Frame,
    header::{CONNECTION, HeaderValue},
    http::request::Parts,
};
use quorate_listener::Permit;
use quorate_node::{ChangeBatch, Command, Rejection, Reply, WatchCommand, WatchPosition};
use serde::Serialize;

use super::{
    Answer, NodeApi, admit, answer, failure, json::ShownKey, params, problem::Problem, revocation,
    service::Service,
};

const GONE: &[u8] = b"event: gone\ndata: {}\n\n";

pub(super) type EventBody = UnsyncBoxBody<Bytes, Infallible>;

/// The body of a response, as an extension of its [`Answer`], which cannot hold a stream. Extensions must be `Clone`.
#[derive(Clone)]
struct Events(Arc<Mutex<Option<EventBody>>>);

/// An open stream. It asks for the next batch only when the connection has taken the previous one.
struct Watch {
    node: Arc<dyn NodeApi>,
    /// The request, whose token is checked again for every batch.
    parts: Parts,
    command: WatchCommand,
    _place: [Permit; 2],
}

#[derive(Serialize)]
struct ShownChange {
    #[serde(flatten)]
    key: ShownKey,
    version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    order: Option<String>,
    deleted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    /// Whether a later event with the same order may report another change.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    siblings: bool,
}

pub(super) async fn call(service: &Service, parts: &Parts) -> Result<Answer, Problem> {
    let command = parse(parts)?;
    let parts = parts.clone();
    let resumed = command.after.clone();
    let mut watch =
        Watch { node: service.shared_node(), _place: service.watch_place(&parts)?, parts, command };
    let batch = watch.next_batch().await?;

    // The first event must not have an id that is after changes that the client has not received.
    let mut first = Vec::new();
    if !batch.changes.is_empty() {
        resumed.iter().for_each(|position| write_position(position, &mut first));
    }
    write_batch(&batch, &mut first);
    let rest = stream::unfold(Some(watch), |watch| async {
        let mut watch = watch?;
        let mut events = Vec::new();
        match watch.next_batch().await {
            Ok(batch) => write_batch(&batch, &mut events),
            Err(problem) if problem.status() == StatusCode::GONE => {
                return Some((GONE.to_vec(), None));
            }
            Err(_) => return None,
        }
        Some((events, Some(watch)))
    });
    let frames = stream::iter([first]).chain(rest).map(|it| Ok(Frame::data(Bytes::from(it))));
    let body = StreamBody::new(frames).boxed_unsync();

    let mut answer = answer::with_body(StatusCode::OK, Some("text/event-stream"), Bytes::new());
    answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    // Without this header, nginx buffers the events.
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    answer.extensions_mut().insert(Events(Arc::new(Mutex::new(Some(body)))));
    Ok(answer)
}

/// Takes the stream that replaces the body of a response, if it has one.
pub(super) fn take_events(answer: &mut Answer) -> Option<EventBody> {
    let Events(body) = answer.extensions_mut().remove()?;
    body.lock().unwrap_or_else(PoisonError::into_inner).take()
}

fn parse(parts: &Parts) -> Result<WatchCommand, Problem> {
    let query = parts.uri.query().unwrap_or_default();
    let [prefix, after] = params::named(query, ["prefix", "after"])?;
    let mut command = WatchCommand::new(prefix.unwrap_or_default().into());
    let header = parts.headers.get("last-event-id").map(|id| ("last-event-id", id.as_bytes()));
    let ids = header.into_iter().chain(after.as_deref().map(|id| ("after", id)));
    if let Some((name, id)) = ids.into_iter().find(|(_, id)| !id.is_empty()) {
        let position = parse_event_id(id);
        command.after = Some(position.ok_or_else(|| Problem::bad(name, "not the id of an event"))?);
    }
    Ok(command)
}

impl Watch {
    async fn next_batch(&mut self) -> Result<ChangeBatch, Problem> {
        let principal = admit::client(&self.parts, &self.node.access());
        let reply = self.node.execute(&principal, Command::Watch(self.command.clone()).into());
        let token = admit::bearer_token(&self.parts.headers);
        match revocation::while_readable(&*self.node, token, &self.command.prefix, reply).await? {
            Ok(Reply::Changes(batch)) => {
                self.command.continue_after(&batch);
                Ok(batch)
            }
            Ok(Reply::Rejected(why @ Rejection::PositionGone)) => {
                Err(Problem::new(StatusCode::GONE, why.to_string()))
            }
            Ok(Reply::Rejected(why)) => Err(failure::rejection(&why)),
            Ok(_) => Err(failure::unexpected_reply()),
            Err(stopped) => Err(Problem::unavailable(stopped.to_string())),
        }
    }
}

/// Writes the events of a batch. Only the last one has an id, because the position is after all of them.
fn write_batch(batch: &ChangeBatch, out: &mut Vec<u8>) {
    if batch.changes.is_empty() {
        return write_position(&batch.position, out);
    }
    for (number, change) in batch.changes.iter().enumerate() {
        if number + 1 == batch.changes.len() {
            write_id(&batch.position, out);
        }
        let shown = ShownChange {
            key: ShownKey::new(&change.key),
            version: change.version.to_string(),
            order: (change.order != change.version).then(|| change.order.to_string()),
            deleted: change.is_deleted,
            expires_ms: change.expires_ms,
            siblings: change.order.is_dot(),
        };
        out.extend(b"data: ");
        serde_json::to_writer(&mut *out, &shown).expect("the fields have string names");
        out.extend(b"\n\n");
    }
}

fn write_position(position: &WatchPosition, out: &mut Vec<u8>) {
    out.extend(b"event: position\n");
    write_id(position, out);
    out.extend(b"data: {}\n\n");
}

fn write_id(position: &WatchPosition, out: &mut Vec<u8>) {
    writeln!(out, "id: {}", event_id(position)).expect("writing to a vector does not fail");
}

/// The id of the event after which a watch is at `position`.
#[must_use]
pub fn event_id(position: &WatchPosition) -> String {
    URL_SAFE_NO_PAD.encode(position.encode())
}

/// The inverse of [`event_id`].
#[must_use]
pub fn parse_event_id(id: &[u8]) -> Option<WatchPosition> {
    WatchPosition::decode(&URL_SAFE_NO_PAD.decode(id).ok()?)
}
