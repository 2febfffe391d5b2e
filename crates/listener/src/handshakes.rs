//! Logs the TLS handshakes that fail, because their clients often cannot be told why.

use std::{
    io,
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering},
};

use quorate_runtime::now;

use crate::listen::describe_peer;

const WARN_EVERY_MS: u64 = 10_000;

/// Warns of a protocol or certificate error, at a limited rate. Health checks that only connect are no error.
pub fn log_failure(error: &io::Error, client: Option<SocketAddr>) {
    static LAST_PERIOD: AtomicU64 = AtomicU64::new(0);
    let client = describe_peer(client);
    let period = now().wall_ms / WARN_EVERY_MS;
    if error.kind() == io::ErrorKind::InvalidData
        && LAST_PERIOD.swap(period, Ordering::Relaxed) != period
    {
        tracing::warn!(client, %error, "a client's TLS handshake failed");
    } else {
        tracing::debug!(client, %error, "a client's TLS handshake failed");
    }
}
