//! The two text formats that Prometheus reads.

use std::fmt::Write;

use hyper::{StatusCode, header::HeaderMap};

use super::{Answer, accept, answer};

const OPEN_METRICS: &str = "application/openmetrics-text";

/// Builds the `/metrics` response from `metrics`, which is in the OpenMetrics format.
///
/// Clients get OpenMetrics only if `Accept` prefers it. The default is the Prometheus text format
/// 0.0.4, which browsers display and `promtool check metrics` reads.
pub(super) fn answer(metrics: String, headers: &HeaderMap) -> Answer {
    let (kind, body) = match accept::preferred(headers, &["text/plain", OPEN_METRICS]) {
        OPEN_METRICS => ("application/openmetrics-text; version=1.0.0; charset=utf-8", metrics),
        _ => ("text/plain; version=0.0.4; charset=utf-8", older_format(&metrics)),
    };
    answer::with_body(StatusCode::OK, Some(kind), body.into())
}

/// Converts OpenMetrics to the Prometheus text format. Only the metadata differs: a counter's
/// `HELP` and `TYPE` lines use its sample name, which ends in `_total`, and there are no `UNIT` or
/// `EOF` lines.
pub fn older_format(metrics: &str) -> String {
    let mut text = String::with_capacity(metrics.len() + metrics.len() / 8);
    let mut help = None;
    for line in metrics.lines() {
        let mut words = line.splitn(4, ' ');
        match [words.next(), words.next(), words.next(), words.next()] {
            [Some("#"), Some("HELP"), Some(name), Some(about)] => help = Some((name, about)),
            [Some("#"), Some("TYPE"), Some(name), Some(kind)] => {
                let (kind, ending) = match kind {
                    "counter" => ("counter", "_total"),
                    "unknown" | "info" | "stateset" => ("untyped", ""),
                    kind => (kind, ""),
                };
                if let Some((_, about)) = help.take().filter(|(described, _)| *described == name) {
                    writeln!(text, "# HELP {name}{ending} {about}")
                        .expect("writing to a String cannot fail");
                }
                writeln!(text, "# TYPE {name}{ending} {kind}")
                    .expect("writing to a String cannot fail");
            }
            [Some("#"), ..] => {}
            _ => {
                text.push_str(line);
                text.push('\n');
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_described_under_the_name_of_its_sample() {
        let open_metrics = "\
# HELP quorate_writes Client writes begun.
# TYPE quorate_writes counter
quorate_writes_total 7
# HELP quorate_hints_bytes Bytes of the hints held.
# TYPE quorate_hints_bytes gauge
# UNIT quorate_hints_bytes bytes
quorate_hints_bytes{peer=\"n 2\"} 5
# EOF
";
        let older = "\
# HELP quorate_writes_total Client writes begun.
# TYPE quorate_writes_total counter
quorate_writes_total 7
# HELP quorate_hints_bytes Bytes of the hints held.
# TYPE quorate_hints_bytes gauge
quorate_hints_bytes{peer=\"n 2\"} 5
";
        assert_eq!(older_format(open_metrics), older);
    }
}
