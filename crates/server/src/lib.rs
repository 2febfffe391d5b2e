#![doc = include_str!("../README.md")]

mod admin;
mod compat;
pub mod config;
mod embed;
mod handshakes;
pub mod http;
mod join;
mod listen;
mod live_access;
pub mod log;
mod memory;
mod open_files;
mod outage;
mod own_addresses;
mod process;
mod proxy_protocol;
#[cfg(feature = "redis")]
mod redis;
mod required_auth;
mod run;
mod serve_config;
mod size;
mod stall;
mod time_slices;
mod token_slots;

pub use quorate_local as local;

pub use compat::serve_options::*;
pub use embed::{EmbeddedHandle, EmbeddedNode};
pub use join::{JoinError, JoinInfo};
pub use live_access::{LiveAccess, NeedsRestart};
#[cfg(feature = "test-clock")]
pub use quorate_runtime::set_clock_offset_ms;
pub use quorate_transport::{Address, Tls, TlsFiles};
pub use required_auth::RequiredAuth;
pub use run::{Ended, ServeError, fingerprint, run};
pub use serve_config::ServeConfig;
pub use size::size;

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::admin::{Operation, Outcome};
    pub use crate::config::snapshot::ConfigSnapshot;
    pub use crate::memory::has_small_memory_limit;
    pub use crate::process::SharedProcess;
    pub use quorate_runtime::internal::watch_for_hang;
}
