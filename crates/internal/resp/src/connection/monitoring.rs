//! Reports the commands of a connection to the statistics, `CLIENT LIST`, `quorate top` and the log.

use quorate_listener::Request;
use quorate_redis::{CommandSpec, Database, Family, Reply};
use tokio::time::Instant;

use super::Connection;
use crate::statistics::Call;

impl Connection<'_> {
    pub(super) fn note_reply(&self, reply: &Reply, call: Call, now: Instant) {
        // This is the health check of a proxy, which has no token and expects `NOAUTH`.
        if call.is("ping") && reply.has_code("NOAUTH") {
            return;
        }
        self.service.count(call.spec.map(CommandSpec::family), reply);
        self.service.statistics.count(call, reply, now);
        let (Some(spec), entry) = (call.spec, &self.client.entry) else { return };
        entry.note_command(spec, now);
        if matches!(spec.family(), Family::Connection | Family::Transaction)
            || spec.changes_subscriptions()
        {
            entry.set_state(self.session.state(), self.client.principal().token_name().cloned());
        }
        if !call.has_operations {
            // The node counts the requests that reach it.
            if reply.exceeds_transaction_limits() {
                self.service.store.handle.note_oversized_transaction(spec.name().to_uppercase());
            }
            // These commands wait only for the replies before theirs.
            let is_instant = matches!(spec.family(), Family::Connection | Family::Transaction);
            let took = if is_instant { Default::default() } else { now - call.began };
            self.client.record(&Request {
                command_number: spec.index(),
                command: spec.name(),
                key: None,
                count: 1,
                bytes: 0,
                took,
            });
        }
        let results = match (spec.family(), reply) {
            (Family::Script, _) => std::slice::from_ref(reply),
            (Family::Transaction, Reply::Array(items)) => items,
            _ => return,
        };
        for _ in results.iter().filter(|it| it.is_script_timeout()) {
            self.service.events.script_timeouts.note("a script has timed out", &entry.describe());
        }
    }

    pub(super) fn note_flush(&self, databases: &[Database]) {
        let message = match databases {
            [database] => format!("flushing Redis database {}", database.index()),
            _ => "flushing all Redis databases".to_owned(),
        };
        self.service.events.flushes.note(&message, &self.client.entry.describe());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn redis_commands_and_http_methods_have_different_numbers() {
        assert!(super::CommandSpec::all().len() + 4 <= quorate_listener::LAST_COMMAND);
    }
}
