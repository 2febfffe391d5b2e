#![doc = include_str!("../README.md")]

pub mod config;
mod discovery;
mod embed;
mod old_members;
mod open_files;
mod own_addresses;
mod run;
mod serve_config;

#[doc(inline)]
pub use quorate_admin::{JoinError, JoinInfo, log};
#[doc(inline)]
pub use quorate_config::{LiveAccess, NeedsRestart, RequiredAuth, fingerprint, size};
pub use quorate_local as local;
#[cfg(feature = "test-clock")]
pub use quorate_runtime::set_clock_offset_ms;
pub use quorate_transport::{Address, Tls, TlsFiles};

pub use embed::{EmbeddedHandle, EmbeddedNode};
pub use run::{Ended, ServeError, run};
pub use serve_config::ServeConfig;

/// The HTTP API of a node: its settings, limits and listeners.
pub mod http {
    #[doc(inline)]
    pub use quorate_http::*;
}

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use quorate_admin::{EarlierRun, check_first_run};
    pub use quorate_config::{ConfigSnapshot, small_memory_limit};
    pub use quorate_listener::{Operation, Outcome, SharedProcess};
    pub use quorate_runtime::internal::watch_for_hang;
}
