//! Complete runs against mock servers.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

mod runs;
mod server;
