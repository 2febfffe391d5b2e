//! The cluster's time, and expiry times in terms of it. The wall clock of this machine plays no part.

use std::time::{Instant, UNIX_EPOCH};

use quorate_client::{Client, internal::response_date};
use quorate_record::{MAX_EXPIRY_MS, Timestamp};

use crate::{TransferError, error::failed, patience::patiently};

/// If the clocks of the two stores differ by more, keys keep their remaining time instead of their expiry time.
pub(super) const MAX_SKEW_MS: u64 = 3_000;
/// The error of [`ClusterClock::now_ms`] that decisions allow for.
pub(super) const MARGIN_MS: u64 = 1_000;
/// The error of adding the replies to `TIME` and `PTTL`, which run one after the other.
pub(super) const SUM_ERROR_MS: u64 = 100;

#[expect(clippy::disallowed_methods, reason = "a migration runs in real time")]
pub(super) fn now() -> Instant {
    Instant::now()
}

/// A reading of the cluster's clock, which the monotonic clock carries forward.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterClock {
    unix_ms: u64,
    read_at: Instant,
}

impl ClusterClock {
    /// Takes the time from a version that the cluster has just issued.
    pub(super) fn of_version(version: Timestamp) -> Self {
        Self { unix_ms: version.wall_ms(), read_at: now() }
    }

    /// Takes the time from a response, to half a second. This writes nothing.
    pub(super) async fn read(client: &Client) -> Result<Self, TransferError> {
        let date = patiently(|| response_date(client)).await;
        let date = date.map_err(|source| failed("read", &"the cluster's time", source))?;
        let seconds = date.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Ok(Self { unix_ms: seconds * 1000 + 500, read_at: now() })
    }

    pub(super) fn now_ms(self) -> u64 {
        let elapsed = now().duration_since(self.read_at).as_millis();
        self.unix_ms.saturating_add(elapsed.try_into().unwrap_or(u64::MAX))
    }

    /// Whether a key with this expiry time may already be missing in one store. The two do not expire it at the same instant.
    pub(super) fn is_expiring(self, expires_ms: Option<u64>) -> bool {
        expires_ms.is_some_and(|ms| ms <= self.now_ms() + MAX_SKEW_MS + MARGIN_MS)
    }
}

/// What Redis has replied about a key that expires.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteExpiry {
    /// `PTTL`.
    pub(super) remaining_ms: u64,
    /// `PEXPIRETIME`, which came with Redis 7.
    pub(super) at_ms: Option<u64>,
    /// `TIME`, in its place.
    pub(super) server_ms: Option<u64>,
}

/// When a key must expire in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub(super) at_ms: u64,
    /// By how much two readings of an unchanged key may differ.
    pub(super) tolerance_ms: u64,
    /// Whether `at_ms` was corrected, because the clocks of the stores differ.
    pub(super) is_shifted: bool,
}

impl RemoteExpiry {
    /// Converts the expiry. Redis has replied between the two given times of the cluster.
    pub(super) fn in_cluster(self, [sent_ms, received_ms]: [u64; 2]) -> Expiry {
        let [earliest, latest] =
            [sent_ms, received_ms].map(|ms| ms.saturating_add(self.remaining_ms));
        let sum = self.server_ms.map(|ms| (ms.saturating_add(self.remaining_ms), SUM_ERROR_MS));
        let absolute = self.at_ms.map(|ms| (ms, 0)).or(sum);
        let slack_ms = 2 * MARGIN_MS + (received_ms - sent_ms);
        let (at_ms, tolerance_ms, is_shifted) = match absolute {
            None => (latest, slack_ms, false),
            Some((ms, error_ms)) => match ms.abs_diff(ms.clamp(earliest, latest)) {
                skew_ms if skew_ms <= MAX_SKEW_MS - MARGIN_MS => (ms, error_ms, false),
                // Another reading may have been on the other side of the threshold.
                skew_ms if skew_ms <= MAX_SKEW_MS => (ms, MAX_SKEW_MS + slack_ms, false),
                skew_ms if skew_ms <= MAX_SKEW_MS + MARGIN_MS => {
                    (latest, MAX_SKEW_MS + slack_ms, true)
                }
                _ => (latest, slack_ms, true),
            },
        };
        Expiry { at_ms: at_ms.min(MAX_EXPIRY_MS), tolerance_ms, is_shifted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_expiry_time_if_the_clocks_agree_and_otherwise_its_remaining_time() {
        const NOW: u64 = 10_000_000;
        for (at_ms, server_ms, expected) in [
            (Some(NOW + 60_400), None, (NOW + 60_400, 0, false)),
            (None, Some(NOW - 300), (NOW + 59_700, SUM_ERROR_MS, false)),
            (None, None, (NOW + 60_005, 2_005, false)),
            (Some(NOW - 7_140_000), None, (NOW + 60_005, 2_005, true)),
            (None, Some(NOW + 7_200_000), (NOW + 60_005, 2_005, true)),
        ] {
            let it =
                RemoteExpiry { remaining_ms: 60_000, at_ms, server_ms }.in_cluster([NOW, NOW + 5]);
            assert_eq!((it.at_ms, it.tolerance_ms, it.is_shifted), expected);
        }
    }
}
