//! The client load, as background work sees it.

use std::time::Duration;

/// The current client load. Background work uses it to slow down in favor of clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Whether requests were recently queued or rejected, in which case background work waits.
    pub(crate) is_overloaded: bool,
    /// Whether recent requests were slow, in which case large transactions run fewer steps at once.
    pub(crate) is_slow: bool,
    /// How long background work pauses after each batch.
    pub(crate) pause: Duration,
    /// The current limit on concurrent client requests.
    pub(crate) limit: usize,
}
