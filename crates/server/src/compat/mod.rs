//! APIs kept for compatibility with earlier releases. Nothing outside this directory depends on
//! them.

#![expect(deprecated, reason = "this module defines the deprecated items")]

pub(crate) mod config;
mod embed;
pub(crate) mod serve_options;
