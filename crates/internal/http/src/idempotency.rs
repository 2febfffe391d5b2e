//! The header `Quorate-Idempotency-Key`, with which a write can be retried on any node.
//!
//! The plain `Idempotency-Key` is ignored. Callers have always been able to send it, and must get no new errors.

use hyper::{
    header::{HeaderMap, HeaderName, HeaderValue},
    http::request::Parts,
};
use quorate_node::internal::{IDEMPOTENCY_OPTION, IdempotencyKey, is_marker};
use quorate_record::Key;

use super::{admit::bearer_token, failure, problem::Problem, service::Service};

const KEY: HeaderName = HeaderName::from_static(IDEMPOTENCY_OPTION);
const REPLAYED: HeaderName = HeaderName::from_static("quorate-replayed");

/// The idempotency key of a request, if it has one.
///
/// # Errors
/// `400` if the header is empty, too long or repeated.
pub(super) fn key(parts: &Parts, service: &Service) -> Result<Option<IdempotencyKey>, Problem> {
    let mut values = parts.headers.get_all(KEY).iter();
    let Some(name) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Problem::bad(
            IDEMPOTENCY_OPTION,
            "a request can have only one idempotency key",
        ));
    }
    let key =
        service.node().access().idempotency_key(bearer_token(&parts.headers), name.as_bytes());
    key.map(Some).map_err(|why| failure::rejection(&why))
}

/// Rejects the header where ignoring it would make a retry unsafe.
///
/// # Errors
/// `400` if the request has it.
pub(super) fn check_absent(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(KEY) {
        let detail = "only a write of one key or a transaction can have an idempotency key; \
                      send the items of a batch to /transaction";
        return Err(Problem::bad(IDEMPOTENCY_OPTION, detail));
    }
    Ok(())
}

/// Keeps clients from reading a marker, which stores the response to another client's write.
///
/// # Errors
/// `400` if `key` is a marker.
pub(super) fn check_no_marker(key: &Key) -> Result<(), Problem> {
    if is_marker(key) {
        return Err(Problem::bad(
            "key",
            "this key is reserved for the markers of idempotency keys",
        ));
    }
    Ok(())
}

/// The header that marks a response as that of an earlier request, if it is.
pub(super) fn replayed(is_replayed: bool) -> Option<(HeaderName, HeaderValue)> {
    is_replayed.then(|| (REPLAYED, HeaderValue::from_static("true")))
}
