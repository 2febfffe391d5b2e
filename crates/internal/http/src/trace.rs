//! Logging of requests that carry a W3C Trace Context `traceparent` header.

use std::{fmt, time::Duration};

use hyper::{HeaderMap, StatusCode, http::request::Parts};
use quorate_node::TraceId;

/// The trace id in the request's `traceparent` header, if any.
pub(super) fn of(headers: &HeaderMap) -> Option<TraceId> {
    if headers.is_empty() {
        return None; // skips the cost of parsing the header name
    }
    headers.get("traceparent")?.to_str().ok().and_then(TraceId::from_traceparent)
}

/// Logs a completed client request at debug level, if it has a trace id.
pub(super) fn log(parts: &Parts, status: StatusCode, took: Duration) {
    if let Some(trace) = of(&parts.headers) {
        let method = &parts.method;
        let path = ShownPath(parts.uri.path());
        let status = status.as_u16();
        let took_ms = took.as_millis();
        tracing::debug!(%trace, %method, %path, status, took_ms, "answered a request");
    }
}

/// Formats a request path for the log: escaped, and truncated to 128 bytes.
pub(super) struct ShownPath<'a>(pub(super) &'a str);

impl<'a> ShownPath<'a> {
    /// Leaves out the key unless the log level is `debug`, because keys are often session ids.
    pub(super) fn without_key(path: &'a str) -> Self {
        let is_hidden = path.contains("/kv/") && !tracing::enabled!(tracing::Level::DEBUG);
        Self(if is_hidden { "/kv/{key}" } else { path })
    }
}

impl fmt::Display for ShownPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_BYTES: usize = 128;
        let bytes = self.0.as_bytes();
        write!(f, "{}", bytes[..bytes.len().min(SHOWN_BYTES)].escape_ascii())?;
        if bytes.len() > SHOWN_BYTES {
            write!(f, "… ({} bytes)", bytes.len())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_in_a_log_line_is_escaped_and_short() {
        assert_eq!(ShownPath("/kv/a\u{7f}é").to_string(), r"/kv/a\x7f\xc3\xa9");
        assert!(ShownPath(&"\0".repeat(4000)).to_string().len() < 600);
    }
}
