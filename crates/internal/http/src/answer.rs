use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Response, StatusCode,
    header::{CONTENT_TYPE, HeaderMap, HeaderValue},
};
use serde::Serialize;

/// An HTTP response whose body is fully in memory.
pub type Answer = Response<Full<Bytes>>;

/// The number of headers in a typical response. Without this capacity, the map would be reallocated
/// twice.
const USUAL_HEADERS: usize = 8;

pub(super) fn empty(status: StatusCode) -> Answer {
    with_body(status, None, Bytes::new())
}

pub(super) fn text(body: impl Into<Bytes>) -> Answer {
    with_body(StatusCode::OK, Some("text/plain; charset=utf-8"), body.into())
}

/// A `200` response with `body` as one line of JSON.
pub(super) fn json(body: &impl Serialize) -> Answer {
    with_body(StatusCode::OK, Some("application/json"), json_line(body))
}

pub(super) fn json_line(body: &impl Serialize) -> Bytes {
    json_line_with_capacity(body, 256)
}

pub(super) fn json_line_with_capacity(body: &impl Serialize, capacity_bytes: usize) -> Bytes {
    // The serializer writes a few bytes at a time, which costs more with a `BytesMut`.
    let mut line = Vec::with_capacity(capacity_bytes);
    serde_json::to_writer(&mut line, body).expect("our response types have string keys");
    line.push(b'\n');
    line.into()
}

pub(super) fn with_body(
    status: StatusCode,
    content_type: Option<&'static str>,
    body: Bytes,
) -> Answer {
    let mut answer = Response::new(Full::new(body));
    *answer.headers_mut() = HeaderMap::with_capacity(USUAL_HEADERS);
    *answer.status_mut() = status;
    if let Some(content_type) = content_type {
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    answer
}
