//! Exponential backoff with jitter. This crate has no stable API.

#[doc(hidden)]
pub mod internal;
