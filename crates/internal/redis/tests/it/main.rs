//! Tests that use only the public API.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

mod codec;
mod collections;
#[cfg(unix)]
mod differential;
mod frame;
mod operations;
mod pages;
mod pipelines;
mod scripts;
mod server;
mod sessions;
mod shared_work;
mod store;
mod transactions;
mod waiting;

#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
fn origin() -> std::time::Instant {
    std::time::Instant::now()
}
