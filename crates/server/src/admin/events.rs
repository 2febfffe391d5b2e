//! Counts and logs the actions of clients that an operator should know of.

use prometheus_client::{metrics::counter::Counter, registry::Registry};
use quorate_client::internal::TopClient;
use quorate_runtime::now;

use crate::http::Throttle;

#[derive(Default)]
pub(crate) struct Events {
    pub(crate) failed_logins: Event,
    pub(crate) flushes: Event,
    pub(crate) script_timeouts: Event,
}

#[derive(Default)]
pub(crate) struct Event {
    count: Counter,
    log: Throttle,
}

impl Events {
    pub(super) fn register(&self, registry: &mut Registry) {
        for (name, help, event) in [
            (
                "failed_logins",
                "HTTP requests and Redis logins with an unknown token",
                &self.failed_logins,
            ),
            ("flushes", "FLUSHDB and FLUSHALL commands that were started", &self.flushes),
            ("script_timeouts", "Scripts that exceeded their time limit", &self.script_timeouts),
        ] {
            registry.register(name, help, event.count.clone());
        }
    }
}

impl Event {
    /// Logs at most ten lines per minute.
    pub(crate) fn note(&self, message: &str, client: &TopClient) {
        self.count.inc();
        if let Some(left_out) = self.log.pass(now().wall_ms / 60_000) {
            tracing::warn!(client = client.to_string(), left_out, "{message}");
        }
    }
}
