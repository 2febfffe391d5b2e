//! Tests of the public API.

mod conversion;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod differential;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
#[path = "../../../redis/tests/it/frame.rs"]
#[expect(dead_code, clippy::unwrap_used, reason = "shared with the tests of `quorate-redis`")]
mod frame;
mod libraries;
mod limits;
mod recipes;
mod sandbox;
mod store;
