//! Compares the settings of two nodes, or of one node before and after a reload.

use std::collections::BTreeMap;

use super::ClusterConfig;

macro_rules! described {
    ($($name:literal => $value:expr,)*) => { [$(($name.to_owned(), format!("{:?}", $value))),*] };
}

impl ClusterConfig {
    /// The settings that make a request behave differently unless all nodes agree on them.
    pub fn shared_settings(&self) -> BTreeMap<String, String> {
        let consistency = match (self.is_atomic_by_default, self.is_plain_by_default) {
            (true, _) => "atomic",
            (_, true) => "plain",
            _ => "default",
        };
        let transaction_bytes =
            self.max_transaction_bytes.map_or("default".to_owned(), |it| it.to_string());
        BTreeMap::from(described! {
            "sloppy" => self.sloppy,
            "consistency" => format_args!("{consistency}"),
            "read_repair" => self.read_repair,
            "timeout_ms" => self.timeout.as_millis(),
            "anti_entropy" => self.anti_entropy,
            "sync" => self.sync,
            "max_value_bytes" => self.max_value_bytes,
            "max_transaction_bytes" => format_args!("{transaction_bytes}"),
            "idempotency_ttl_s" => self.idempotency_ttl.as_secs(),
            "max_clock_skew_ms" => self.max_clock_skew_ms,
            "suspend_after_s" => self.suspend_after.unwrap_or_default().as_secs(),
            "redis_allow_flush" => self.redis_allow_flush,
            "redis_allow_scripts" => self.redis_allow_scripts,
            "redis_script_time_limit_ms" => self.redis_script_time_limit.as_millis(),
            "redis_collection_record_bytes" => self.redis_collection_record_bytes.to_string(),
            "redis_ordered_pipelines" => self.redis_ordered_pipelines,

        })
    }

    /// The settings that differ in `new`, and that a reload does not apply. The layout is left out, because a file that has been
    /// updated after a layout change needs no restart.
    #[must_use]
    pub fn changes_needing_restart(&self, new: &Self, id: quorate_record::NodeId) -> Vec<String> {
        let settings = |config: &Self| {
            let own = config.node(id).filter(|_| self.node(id).and(new.node(id)).is_some());
            config.shared_settings().into_iter().chain(described! {
                "addr" => own.map(|it| &it.addr),
                "peer_addr" => own.map(|it| &it.peer_addr),
                "admin_addr" => own.map(|it| &it.admin_addr),
                "client_addr" => own.map(|it| &it.client_addr),
                "redis_addr" => (own.map(|it| &it.redis_addr), &config.default_redis_addr),
                "hint_ttl_s" => config.hint_ttl,
                "hint_max_bytes" => config.hint_max_bytes,
                "anti_entropy_interval_ms" => config.anti_entropy_interval,
                "anti_entropy_max_per_tick" => config.anti_entropy_max_per_tick,
                "snapshot_interval_s" => config.snapshot_interval,
                "scrub_interval_s" => config.scrub_interval,
                "max_in_flight" => config.max_in_flight,
                "max_connections" => config.explicit_max_connections(),
                "max_promises" => config.max_promises,
                "max_memory_bytes" => config.max_memory_bytes,
                "max_backup_age_s" => config.max_backup_age,
                "idle_timeout_s" => config.idle_timeout,
                "shutdown_delay_s" => config.shutdown_delay,
                "cluster" => config.cluster,
                "allowed_hosts" => config.allowed_hosts,
                "tls" => config.tls,
                "tls_optional" => config.tls_optional,
            })
        };
        settings(self)
            .zip(settings(new))
            .filter(|(old, new)| old != new)
            .map(|((name, _), _)| name)
            .collect()
    }
}
