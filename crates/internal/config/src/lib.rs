#![doc = include_str!("../README.md")]

mod access;
mod build;
mod checks;
mod cluster;
mod credentials;
mod differences;
mod fields;
mod founding;
mod live_access;
mod load;
mod memory;
mod node;
mod outline;
mod overrides;
mod problem;
mod required_auth;
mod size;
mod snapshot;
mod syntax;
#[cfg(test)]
mod tests;
mod text;
mod tokens_in_code;
mod trusted_proxies;
mod values;
mod zones;

pub use self::{
    cluster::{DEFAULT_MAX_CONNECTIONS, DEFAULT_TIMEOUT},
    founding::{founding_layout, ring_without_groups},
    live_access::ReloadOutcome,
    memory::{
        plan::{MemoryPlan, PlanInput},
        plan_memory,
        resident::{machine_bytes, peak_resident_share, resident_bytes, resident_share},
        small_memory_limit,
    },
    snapshot::ConfigSnapshot,
    trusted_proxies::TrustedProxies,
};
pub use build::addr_beside;
pub use cluster::{
    ClusterConfig, MAX_CONFIG_BYTES, MIN_SECRET_CHARS, ReadRepair, Secret, SyncPolicy,
    credentials_in_file,
};
pub use founding::fingerprint;
pub use live_access::{LiveAccess, NeedsRestart};
pub use node::ClusterNode;
pub use overrides::Overrides;
pub use problem::{ConfigErrors, Place, Problem};
pub use required_auth::RequiredAuth;
pub use size::size;
pub use values::{
    ValueError, check_loopback, parse_addr, parse_duration, parse_listen_addr, parse_size,
};
