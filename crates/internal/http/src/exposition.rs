//! The two text formats that Prometheus reads.

use hyper::{StatusCode, header::HeaderMap};
use prometheus_client::{
    encoding::{prometheus_text, text},
    registry::Registry,
};

use super::{Answer, accept, answer};

const OPEN_METRICS: &str = "application/openmetrics-text";

/// Builds the `/metrics` response.
///
/// Clients get OpenMetrics only if `Accept` prefers it. The default is the Prometheus text format
/// 0.0.4, which browsers display and `promtool check metrics` reads.
pub(super) fn answer(metrics: &Registry, headers: &HeaderMap) -> Answer {
    let (kind, body) = match accept::preferred(headers, &["text/plain", OPEN_METRICS]) {
        OPEN_METRICS => {
            ("application/openmetrics-text; version=1.0.0; charset=utf-8", open_metrics(metrics))
        }
        _ => (prometheus_text::CONTENT_TYPE, metrics_text(metrics)),
    };
    answer::with_body(StatusCode::OK, Some(kind), body.into())
}

/// Renders metrics in the Prometheus text format.
#[must_use]
pub fn metrics_text(metrics: &Registry) -> String {
    let mut body = String::new();
    prometheus_text::encode(&mut body, metrics).expect("writing to a String cannot fail");
    body
}

fn open_metrics(metrics: &Registry) -> String {
    let mut body = String::new();
    text::encode(&mut body, metrics).expect("writing to a String cannot fail");
    body
}
