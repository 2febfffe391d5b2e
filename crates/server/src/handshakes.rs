//! Logs the TLS handshakes that fail, because their clients often cannot be told why.

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering},
};

use quorate_runtime::now;

const WARN_EVERY_MS: u64 = 10_000;

/// Warns of a protocol or certificate error, at a limited rate. Health checks that only connect are no error.
pub(crate) fn log_failure(error: &io::Error) {
    static LAST_PERIOD: AtomicU64 = AtomicU64::new(0);
    let period = now().wall_ms / WARN_EVERY_MS;
    if error.kind() == io::ErrorKind::InvalidData
        && LAST_PERIOD.swap(period, Ordering::Relaxed) != period
    {
        tracing::warn!(%error, "a client's TLS handshake failed");
    } else {
        tracing::debug!(%error, "a client's TLS handshake failed");
    }
}
