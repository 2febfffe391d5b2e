//! APIs kept for compatibility with earlier releases. Nothing outside this directory depends on
//! them.

#![expect(deprecated, reason = "this module defines the deprecated items")]

pub(crate) mod backend;
pub(crate) mod backend_adapter;
mod polls;
