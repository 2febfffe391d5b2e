//! Loads and validates `nodes.json`. [`ClusterConfig`] is the parsed file.

#[doc(hidden)]
pub use quorate_config::credentials_in_file;
#[doc(inline)]
pub use quorate_config::{
    ClusterConfig, ClusterNode, ConfigErrors, MAX_CONFIG_BYTES, MIN_SECRET_CHARS, Overrides, Place,
    Problem, ReadRepair, Secret, SyncPolicy, ValueError, addr_beside, check_loopback, parse_addr,
    parse_duration, parse_listen_addr, parse_size,
};
