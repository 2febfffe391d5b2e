//! The time by which a command decides that a value has expired.

use std::time::UNIX_EPOCH;

use quorate_client::{Client, internal::response_date};

use crate::entry::now_ms;

/// The `Date` header has whole seconds, so this machine's clock is corrected only if it is further ahead than this.
const TOLERANCE_MS: u64 = 2_000;

/// The earlier of this machine's clock and that of a node. Either can be wrong, and writing a value that has expired is
/// harmless, whereas skipping a live one loses it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExpiryClock {
    ahead_ms: u64,
}

impl ExpiryClock {
    /// Makes no correction if the cluster does not report its time. This writes nothing.
    pub(crate) async fn read(client: &Client) -> Self {
        let sent_ms = now_ms();
        let date =
            response_date(client).await.ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        date.map(|it| Self::new(sent_ms, 1_000 * it.as_secs())).unwrap_or_default()
    }

    fn new(own_ms: u64, node_ms: u64) -> Self {
        let ahead_ms = own_ms.saturating_sub(node_ms);
        Self { ahead_ms: if ahead_ms > TOLERANCE_MS { ahead_ms } else { 0 } }
    }

    pub(crate) fn now_ms(self) -> u64 {
        now_ms().saturating_sub(self.ahead_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earlier_clock_counts() {
        let ahead_ms = |node_ms| ExpiryClock::new(10_000, node_ms).ahead_ms;
        assert_eq!([3_000, 9_000, 25_000].map(ahead_ms), [7_000, 0, 0]);
    }
}
