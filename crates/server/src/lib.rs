//! The Quorate server: configuration, HTTP routes and the driver of a node.

mod backend;
mod backups;
mod clock;
pub mod config;
mod driver;
mod embed;
mod host;
pub mod http;
mod join;
mod layouts;
mod levels;
mod live_access;
pub mod log;
mod metrics;
mod moves;
mod open_files;
mod overview;
mod pages;
mod required_auth;
mod run;
mod scrub;
mod serve_config;
mod size;
mod startup;

pub use quorate_local as local;

#[cfg(feature = "test-clock")]
pub use clock::set_clock_offset_ms;
pub use embed::EmbeddedNode;
pub use join::JoinInfo;
pub use live_access::{LiveAccess, NeedsRestart};
pub use quorate_transport::{Address, Tls, TlsFiles};
pub use required_auth::RequiredAuth;
#[expect(deprecated, reason = "programs that were written for it keep working")]
pub use run::ServeOptions;
pub use run::{Ended, ServeError, fingerprint, run};
pub use serve_config::ServeConfig;
pub use size::size;
