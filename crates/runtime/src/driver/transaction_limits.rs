//! Gives front ends the limits of a transaction, and reports the requests that exceed them (`docs/design/transactions.md`).
//!
//! A worker repeats a rejected request forever, and some libraries hide the error. The operator must therefore learn of it from the node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use quorate_node::Node;
use quorate_redis::TransactionLimits;

use super::Driver;
use crate::clock::now;

const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A recent copy of the node's limits, which can be read without its lock. The node itself enforces the current ones.
pub(crate) struct CachedLimits {
    bytes: AtomicUsize,
    stored_bytes: AtomicUsize,
}

/// The latest request that a node has rejected for its size.
#[derive(Clone, Debug)]
pub struct OversizedReport {
    /// When it was rejected.
    pub at: Instant,
    /// Describes the request, without control characters. It can contain a key.
    pub request: String,
    /// The limit and what to do about it, in whole sentences.
    pub advice: String,
}

impl CachedLimits {
    pub(super) const fn new(limits: TransactionLimits) -> Self {
        Self {
            bytes: AtomicUsize::new(limits.bytes),
            stored_bytes: AtomicUsize::new(limits.stored_bytes),
        }
    }

    pub(crate) fn get(&self) -> TransactionLimits {
        let bytes = self.bytes.load(Ordering::Relaxed);
        // The two may come from different refreshes.
        let stored_bytes = self.stored_bytes.load(Ordering::Relaxed).min(bytes);
        TransactionLimits { bytes, stored_bytes }
    }

    fn set(&self, limits: TransactionLimits) {
        self.bytes.store(limits.bytes, Ordering::Relaxed);
        self.stored_bytes.store(limits.stored_bytes, Ordering::Relaxed);
    }
}

impl OversizedReport {
    /// `None` if the node has rejected no such request.
    #[must_use]
    pub fn of(node: &Node) -> Option<Self> {
        let latest = node.oversized_transactions().latest.as_ref()?;
        let advice = advice(node.transaction_limits(), latest.needs_memory);
        Some(Self { at: latest.at, request: printable(&latest.request), advice })
    }
}

impl Driver {
    pub(crate) fn note_oversized_transaction(&self, request: String) {
        self.lock().node.note_oversized_transaction(request);
    }

    /// Refreshes the [`CachedLimits`], and logs new rejections.
    pub(super) async fn watch_transaction_limits(self: Arc<Self>) {
        let mut logged_count = 0;
        let mut next_log = now().instant;
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            let (limits, count) = self
                .inspect(|node| (node.transaction_limits(), node.oversized_transactions().count));
            self.transaction_limits.set(limits);
            if count > logged_count
                && next_log <= now().instant
                && let Some(OversizedReport { request, advice, .. }) =
                    self.inspect(OversizedReport::of)
            {
                let rejections = count - logged_count;
                // The description has keys, which are often session ids.
                let request = tracing::enabled!(tracing::Level::DEBUG).then_some(request);
                tracing::warn!(rejections, request, "a Redis request is too large. {advice}");
                logged_count = count;
                next_log = now().instant + LOG_INTERVAL;
            }
        }
    }
}

fn advice(limits: TransactionLimits, needs_memory: bool) -> String {
    let remedy = if needs_memory {
        ", but the node has too little memory for the request. Add memory, or raise max_memory_bytes."
    } else if limits.bytes >= TransactionLimits::MAX_BYTES {
        ", which is the maximum. Divide the request into smaller ones."
    } else {
        ". Raise it on all nodes, up to 64 MiB, and restart them one at a time."
    };
    let writes = if limits.stored_bytes < limits.bytes {
        " Writes are limited to 8 MiB while a node is short of disk space, so correct that first."
    } else {
        ""
    };
    format!("max_transaction_bytes is {} MiB{remedy}{writes}", limits.bytes >> 20)
}

/// Escapes whatever could forge a log line or control a terminal.
fn printable(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character == ' ' || character.is_ascii_graphic() {
            escaped.push(character);
        } else {
            escaped.extend(character.escape_default());
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_the_setting_and_whatever_else_limits_the_request() {
        let limits = TransactionLimits::new(16 << 20);
        for (text, expected) in [
            (advice(limits, false), "is 16 MiB. Raise it on all nodes"),
            (advice(limits, true), "raise max_memory_bytes"),
            (advice(limits.without_large_records(), false), "disk space"),
            (advice(TransactionLimits::new(64 << 20), false), "64 MiB, which is the maximum"),
        ] {
            assert!(text.starts_with("max_transaction_bytes") && text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_key_cannot_add_a_line_or_an_escape_sequence() {
        assert_eq!(printable("GET 'a\n\x1b[2J'"), r"GET 'a\n\u{1b}[2J'");
    }
}
