#![doc = include_str!("../README.md")]

mod compat;
mod discovery;
mod embed;
mod open_files;
mod own_addresses;
mod run;
mod serve_config;

#[doc(inline)]
pub use quorate_admin::{JoinError, JoinInfo, log};
#[doc(inline)]
pub use quorate_config::{LiveAccess, NeedsRestart, RequiredAuth, fingerprint, size};
#[doc(inline)]
pub use quorate_http as http;
pub use quorate_local as local;
#[cfg(feature = "test-clock")]
pub use quorate_runtime::set_clock_offset_ms;
pub use quorate_transport::{Address, Tls, TlsFiles};

pub use compat::serve_options::*;
pub use embed::{EmbeddedHandle, EmbeddedNode};
pub use run::{Ended, ServeError, run};
pub use serve_config::ServeConfig;

/// Loads and validates `nodes.json`. [`ClusterConfig`](config::ClusterConfig) is the parsed file.
pub mod config {
    #[doc(hidden)]
    pub use quorate_config::credentials_in_file;
    #[doc(inline)]
    #[expect(deprecated, reason = "released items stay exported")]
    pub use quorate_config::{
        ClusterConfig, ClusterNode, Config, ConfigErrors, MAX_CONFIG_BYTES, MIN_SECRET_CHARS,
        NodeConfig, Overrides, Place, Problem, ReadRepair, Secret, SyncPolicy, ValueError,
        addr_beside, check_loopback, parse_addr, parse_duration, parse_listen_addr, parse_size,
    };
}

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use quorate_config::internal::{ConfigSnapshot, has_small_memory_limit};
    pub use quorate_listener::internal::{Operation, Outcome, SharedProcess};
    pub use quorate_runtime::internal::watch_for_hang;
}
