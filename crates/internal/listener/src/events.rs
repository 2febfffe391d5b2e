//! Counts and logs the actions of clients that an operator should know of.

use prometheus_client::{metrics::counter::Counter, registry::Registry};
use quorate_client::internal::TopClient;
use quorate_runtime::now;

use crate::throttle::Throttle;

#[derive(Default)]
pub struct Events {
    pub failed_logins: Event,
    pub flushes: Event,
    pub script_timeouts: Event,
    pub limited_clients: Event,
    pub interrupted_subscribers: Event,
}

#[derive(Default)]
pub struct Event {
    count: Counter,
    log: Throttle,
}

impl Events {
    pub fn register(&self, registry: &mut Registry) {
        for (name, help, event) in [
            (
                "failed_logins",
                "HTTP requests and Redis logins with an unknown token",
                &self.failed_logins,
            ),
            ("flushes", "FLUSHDB and FLUSHALL commands that were started", &self.flushes),
            ("script_timeouts", "Scripts that exceeded their time limit", &self.script_timeouts),
            (
                "limited_clients",
                "Clients that were disconnected or rejected for holding too much of a shared limit",
                &self.limited_clients,
            ),
            (
                "interrupted_subscribers",
                "Subscribers that were disconnected after a gap in their messages, or for lack of rights",
                &self.interrupted_subscribers,
            ),
        ] {
            registry.register(name, help, event.count.clone());
        }
    }
}

impl Event {
    /// Logs at most ten lines per minute.
    pub fn note(&self, message: &str, client: &TopClient) {
        self.count.inc();
        if let Some(left_out) = self.log.pass(now().wall_ms / 60_000) {
            tracing::warn!(client = client.to_string(), left_out, "{message}");
        }
    }
}
