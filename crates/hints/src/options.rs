//! The options of a `HintBook`.

use std::time::Duration;

/// The limits of a [`HintBook`](crate::HintBook).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintOptions {
    /// The maximum total size of all hints, as measured by [`hint_bytes`](crate::hint_bytes).
    pub max_bytes: u64,
    /// The time to live of best-effort hints. Zero disables best-effort hints. Required hints never
    /// expire.
    pub ttl: Duration,
}

impl Default for HintOptions {
    /// A size limit of 1 GiB and a time to live of 3 hours.
    fn default() -> Self {
        Self { max_bytes: 1 << 30, ttl: Duration::from_hours(3) }
    }
}
