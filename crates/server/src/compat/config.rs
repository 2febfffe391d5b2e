//! The configuration types of the first release.

#[doc(inline)]
pub use quorate_config::{Config, NodeConfig};
