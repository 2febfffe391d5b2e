//! The time by which a command decides that a value has expired.

use std::time::UNIX_EPOCH;

use quorate_client::{Client, internal::response_date};

use crate::entry::now_ms;

/// A response has the time only to a second, so this machine's clock counts as right within this.
const TOLERANCE_MS: u64 = 2_000;

/// This machine's clock, corrected if the cluster's contradicts it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExpiryClock {
    offset_ms: i64,
}

impl ExpiryClock {
    /// Makes no correction if the cluster does not tell its time. This writes nothing.
    pub(crate) async fn read(client: &Client) -> Self {
        let sent_ms = now_ms();
        let date =
            response_date(client).await.ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        date.map(|it| Self::between(sent_ms, 1_000 * it.as_secs() + 500, now_ms()))
            .unwrap_or_default()
    }

    fn between(sent_ms: u64, cluster_ms: u64, received_ms: u64) -> Self {
        let offset_ms =
            cluster_ms.wrapping_sub(cluster_ms.min(received_ms).max(sent_ms)).cast_signed();
        Self { offset_ms: if offset_ms.unsigned_abs() > TOLERANCE_MS { offset_ms } else { 0 } }
    }

    pub(crate) fn now_ms(self) -> u64 {
        now_ms().saturating_add_signed(self.offset_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_difference_that_no_delay_explains_is_corrected() {
        let offset_ms = |cluster_ms| ExpiryClock::between(10_000, cluster_ms, 20_000).offset_ms;
        assert_eq!([3_000, 9_000, 15_000, 21_000, 25_000].map(offset_ms), [-7_000, 0, 0, 0, 5_000]);
    }
}
