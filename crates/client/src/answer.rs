use std::time::Duration;

use hyper::{
    StatusCode,
    header::{HeaderMap, RETRY_AFTER},
};
use quorate_record::Version;
use serde_json::Value;

use crate::{
    Acks, ClientError, Written,
    internal::{ErrorCode, from_json},
    pool::{ConnectionError, HttpAnswer, SendState},
};

/// A failed attempt at a call.
#[derive(Debug)]
pub(crate) struct CallFailure {
    pub(crate) error: ClientError,
    pub(crate) code: Option<ErrorCode>,
    /// Whether the call can be retried on another node without the risk of applying it twice.
    pub(crate) retriable: bool,
    /// Whether the failure was caused by the node or its replicas, as opposed to an invalid
    /// request.
    pub(crate) is_node_failure: bool,
    /// The delay that the node requested in its `Retry-After` header.
    pub(crate) retry_after: Option<Duration>,
    /// The addresses of cluster members to use instead, if the node has left the cluster or has not
    /// joined it yet.
    pub(crate) members: Vec<String>,
}

/// Whether a call changes data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Read,
    Write,
}

impl CallFailure {
    /// Creates the failure for a connection that broke before the response arrived.
    pub(crate) fn broken(
        ConnectionError(detail): ConnectionError,
        kind: CallKind,
        progress: SendState,
    ) -> Self {
        let acks = None;
        let error = match (kind, progress) {
            (CallKind::Write, SendState::Sent) => ClientError::Indeterminate { detail, acks },
            _ => ClientError::Unavailable { detail, acks },
        };
        Self::without_answer(error)
    }

    /// Creates the failure for an attempt that timed out.
    pub(crate) fn timed_out(after: Duration, kind: CallKind, progress: SendState) -> Self {
        let error = match (kind, progress) {
            (CallKind::Write, SendState::Sent) => {
                let detail = format!("no answer within {after:?}");
                ClientError::Indeterminate { detail, acks: None }
            }
            _ => ClientError::TimedOut { after },
        };
        Self::without_answer(error)
    }

    pub(crate) fn without_answer(error: ClientError) -> Self {
        let retriable = !matches!(error, ClientError::Indeterminate { .. });
        Self {
            error,
            code: None,
            retriable,
            is_node_failure: true,
            retry_after: None,
            members: Vec::new(),
        }
    }

    /// Creates the failure for a response with an unexpected status.
    pub(crate) fn of(answer: &HttpAnswer, kind: CallKind, after: Duration) -> Self {
        let problem = serde_json::from_slice::<Value>(&answer.body).unwrap_or_default();
        let number = |field: &str| problem.get(field).and_then(Value::as_u64);
        let acks = number("needed").zip(number("acked"));
        let acks = acks.map(|(needed, acked)| Acks { needed, acked });
        let mut detail = detail(answer, &problem);
        if problem["reason"] == "large_collection" {
            detail += crate::collections::LARGE_COLLECTION_MARK;
        }
        let status = answer.status;
        let lacking = problem.get("lacking").and_then(Value::as_array).map(|ids| names(ids));
        let lacking: Vec<_> = lacking.unwrap_or_default();
        let members = problem.get("members").and_then(Value::as_array).map(|addrs| names(addrs));
        let members = members.filter(|_| !answer.is_proxied());
        let rejected = problem.get("outcome").and_then(Value::as_str) == Some("rejected");
        let (error, retriable) = match (status, kind) {
            (StatusCode::PAYLOAD_TOO_LARGE, _) => {
                (ClientError::TooLarge { detail, limit_bytes: number("limit_bytes") }, false)
            }
            (_, CallKind::Write) if status.is_server_error() && rejected => {
                // Every node would find the same owners full.
                (ClientError::Rejected { detail, acks }, status != StatusCode::INSUFFICIENT_STORAGE)
            }
            (StatusCode::GATEWAY_TIMEOUT, CallKind::Write) if !lacking.is_empty() => {
                (ClientError::Lacking { lacking }, false)
            }
            // The node runs an older version that does not support this kind of write, so nothing
            // was written.
            (StatusCode::NOT_IMPLEMENTED, CallKind::Write) => {
                (ClientError::BadRequest { status: status.as_u16(), detail }, false)
            }
            // Unless the node reports the write as rejected, it may have taken effect.
            (_, CallKind::Write) if status.is_server_error() => {
                let version = problem.get("version").and_then(Value::as_str);
                let named =
                    |version| format!("{detail}; the value would have the version {version}");
                let detail = version.map_or_else(|| detail.clone(), named);
                (ClientError::Indeterminate { detail, acks }, false)
            }
            (StatusCode::GATEWAY_TIMEOUT, CallKind::Read) => {
                (ClientError::TimedOut { after }, true)
            }
            (_, CallKind::Read) if status.is_server_error() => {
                (ClientError::Unavailable { detail, acks }, true)
            }
            _ if status.is_client_error() => {
                (ClientError::BadRequest { status: status.as_u16(), detail }, false)
            }
            _ => {
                let detail = format!("unexpected status {status}");
                (ClientError::BadAnswer { detail }, false)
            }
        };
        let is_node_failure = retriable || matches!(error, ClientError::Indeterminate { .. });
        let retry_after = retry_after(&answer.headers);
        let members = members.unwrap_or_default();
        let code = problem.get("reason").and_then(|it| from_json(it).ok());
        Self { error, code, retriable, is_node_failure, retry_after, members }
    }
}

impl HttpAnswer {
    /// Returns the response if it indicates success, and converts it to a failure otherwise.
    /// `after` is the call's timeout, for use in the error.
    pub(crate) fn into_success(self, kind: CallKind, after: Duration) -> Result<Self, CallFailure> {
        let absent = self.status == StatusCode::NOT_FOUND
            && kind == CallKind::Read
            && self.headers.contains_key("quorate-receipt");
        let done = self.status == StatusCode::OK || self.status == StatusCode::NO_CONTENT;
        let several = self.status == StatusCode::MULTIPLE_CHOICES
            && kind == CallKind::Read
            && self.headers.contains_key("quorate-context");
        if done || absent || several { Ok(self) } else { Err(CallFailure::of(&self, kind, after)) }
    }

    /// Whether the response came through a proxy. A client that was given a proxy's address must
    /// not bypass it, so it takes no addresses from such a response.
    pub(crate) fn is_proxied(&self) -> bool {
        self.headers.contains_key(hyper::header::VIA)
    }

    pub(crate) fn version(&self) -> Result<Version, ClientError> {
        let version = self.text("quorate-version")?;
        version.parse().map_err(|error| ClientError::BadAnswer {
            detail: format!("invalid header quorate-version {version:?}: {error}"),
        })
    }

    /// Parses the response to a successful write.
    pub(crate) fn written(&self) -> Result<Written, ClientError> {
        Ok(Written { version: self.version()?, receipt: self.receipt()? })
    }

    pub(crate) fn receipt(&self) -> Result<String, ClientError> {
        self.text("quorate-receipt").map(str::to_owned)
    }

    pub(crate) fn text(&self, header: &str) -> Result<&str, ClientError> {
        let value = self.headers.get(header).and_then(|value| value.to_str().ok());
        value.ok_or_else(|| ClientError::BadAnswer { detail: format!("no header {header}") })
    }
}

fn names(ids: &[Value]) -> Vec<String> {
    ids.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Extracts the error description from a node's response.
fn detail(answer: &HttpAnswer, problem: &Value) -> String {
    const SHOWN_CHARS: usize = 200;
    let stated = ["detail", "title"].iter().find_map(|field| problem.get(field)?.as_str());
    match stated {
        Some(text) => text.to_owned(),
        None if answer.body.is_empty() => {
            answer.status.canonical_reason().unwrap_or("no reason given").to_owned()
        }
        None => String::from_utf8_lossy(&answer.body).trim().chars().take(SHOWN_CHARS).collect(),
    }
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const AFTER: Duration = Duration::from_secs(2);

    fn failure_of(status: u16, body: &'static str, kind: CallKind) -> CallFailure {
        let status = StatusCode::from_u16(status).unwrap();
        let answer = HttpAnswer { status, headers: HeaderMap::new(), body: body.into() };
        answer.into_success(kind, AFTER).unwrap_err()
    }

    #[test]
    fn a_failed_write_is_indeterminate_unless_the_node_reports_it_as_rejected() {
        for status in [500, 503, 504] {
            let body = r#"{"outcome":"rejected","detail":"why","needed":2,"acked":0}"#;
            let failure = failure_of(status, body, CallKind::Write);
            let acks = Some(Acks { needed: 2, acked: 0 });
            assert_eq!(failure.error, ClientError::Rejected { detail: "why".into(), acks });
            assert!(failure.retriable);
            for body in [r#"{"outcome":"indeterminate"}"#, "{}", "", "Bad gateway"] {
                let failure = failure_of(status, body, CallKind::Write);
                assert_matches!(failure.error, ClientError::Indeterminate { .. }, "{body}");
                assert!(!failure.retriable);
            }
        }
    }

    #[test]
    fn a_write_that_some_owners_lack_is_not_retried() {
        let body = r#"{"outcome":"acknowledged","needed":2,"acked":2,"lacking":["n3"]}"#;
        let failure = failure_of(504, body, CallKind::Write);
        let lacking = ClientError::Lacking { lacking: vec!["n3".into()] };
        assert_eq!((failure.error, failure.retriable), (lacking, false));
    }

    #[test]
    fn the_reason_of_a_response_is_its_code() {
        let code = |body| failure_of(409, body, CallKind::Read).code;
        assert_eq!(code(r#"{"reason":"upgrade_rejected"}"#), Some(ErrorCode::UpgradeRejected));
        assert_eq!(code(r#"{"reason":"new"}"#), Some(ErrorCode::Unknown));
        assert_eq!(code("{}"), None);
    }

    #[test]
    fn a_failed_read_may_be_retried() {
        let failure = failure_of(503, "", CallKind::Read);
        let unavailable =
            ClientError::Unavailable { detail: "Service Unavailable".into(), acks: None };
        assert_eq!((failure.error, failure.retriable), (unavailable, true));
        let failure = failure_of(504, "", CallKind::Read);
        assert_eq!(
            (failure.error, failure.retriable),
            (ClientError::TimedOut { after: AFTER }, true)
        );
    }

    #[test]
    fn client_errors_are_not_retried() {
        let failure = failure_of(413, r#"{"limit_bytes":100,"detail":"long"}"#, CallKind::Write);
        let too_large = ClientError::TooLarge { detail: "long".into(), limit_bytes: Some(100) };
        assert_eq!((failure.error, failure.retriable), (too_large, false));
        for status in [400, 401, 403, 405, 421, 431, 501] {
            let failure = failure_of(status, r#"{"title":"why"}"#, CallKind::Write);
            let bad = ClientError::BadRequest { status, detail: "why".into() };
            assert_eq!((failure.error, failure.retriable), (bad, false));
        }
    }

    #[test]
    fn a_404_without_a_receipt_is_an_error() {
        let failure = failure_of(404, "<html>", CallKind::Read);
        assert_matches!(failure.error, ClientError::BadRequest { status: 404, .. });
        assert_matches!(failure_of(302, "", CallKind::Read).error, ClientError::BadAnswer { .. });
    }
}
