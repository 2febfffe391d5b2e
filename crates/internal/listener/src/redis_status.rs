//! The state of the Redis listener, for readiness and metrics.

use std::sync::atomic::AtomicBool;

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

/// What the Redis listener shares with the status pages.
#[derive(Debug, Default)]
pub struct RedisStatus {
    pub is_listening: AtomicBool,
    pub connections: Gauge,
    pub blocked_clients: Gauge,
    pub retries: Counter,
    pub commands: Family<CommandLabels, Counter>,
    pub disconnects: Counter,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct CommandLabels {
    pub family: &'static str,
    pub outcome: &'static str,
}

impl RedisStatus {
    pub fn register(&self, registry: &mut Registry) {
        registry.register("redis_connections", "Open Redis connections", self.connections.clone());
        registry.register("redis_commands", "Replies to Redis commands", self.commands.clone());
        let help = "Redis connections that wait in a blocking command";
        registry.register("redis_blocked_clients", help, self.blocked_clients.clone());
        let help = "Failed attempts of Redis commands that the node has retried";
        registry.register("redis_retries", help, self.retries.clone());
        let help = "Redis connections closed for exceeding a limit";
        registry.register("redis_disconnects", help, self.disconnects.clone());
    }
}
