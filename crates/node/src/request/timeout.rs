//! Scales the default timeout with the size of a request, so that a large one succeeds wherever a small one does
//! (`docs/design/memory.md`), and
//! with the distance between the nodes (`docs/design/hosts.md`).

use std::time::Duration;

use quorate_redis::Deadline;

use crate::{MAX_TRANSACTION_ITEMS, RequestOptions, RequestSettings, timing::MAX_REQUEST_DURATION};

/// A request gets the default timeout once for each this many keys, or for each this many bytes of values.
const KEYS_PER_TIMEOUT: usize = 1_024;
const BYTES_PER_TIMEOUT: usize = 256 << 10;
const MAX_SCALE: u8 = 10;
/// A request has time for this many runs of its script at the time limit. A forwarded one is taken back after half of its timeout,
/// and a transaction runs again if it has lost its locks.
const SCRIPT_RUNS: u32 = 2;
/// A contended transaction takes about 15 round trips, and can lose 30 more if its delegate fails.
const ROUND_TRIPS_PER_TIMEOUT: u32 = 48;
const _: () = assert!(MAX_TRANSACTION_ITEMS <= MAX_SCALE as usize * KEYS_PER_TIMEOUT);

/// The default timeout of a cluster whose nodes need this round trip to reach a majority.
pub(crate) fn for_distance(configured: Duration, round_trip: Duration) -> Duration {
    round_trip
        .saturating_mul(ROUND_TRIPS_PER_TIMEOUT)
        .clamp(configured, TimeoutScale::MAX.timeout(configured))
}

/// The deadline of a Redis command whose attempts have this timeout (`docs/design/redis.md`).
pub(crate) fn command_deadline(
    settings: &RequestSettings,
    timeout: Duration,
    has_script: bool,
) -> Deadline {
    let runs = if has_script { SCRIPT_RUNS } else { 0 };
    let room = MAX_REQUEST_DURATION.saturating_sub(timeout);
    Deadline::new(timeout, settings.script_time_limit.saturating_mul(runs).min(room))
}

/// Takes the next part of a request's [commit time](super::header::Header::commit_time), given the time that is left until its deadline.
///
/// A pop has a minute, but its steps must not: they could then start long after its node has hung, or wait that long for a lost message.
pub(crate) fn take_commit_time(
    commit_time: &mut Duration,
    time_left: Duration,
    settings: &RequestSettings,
) -> Duration {
    let usual = command_deadline(settings, settings.timeout, false).last_start();
    let taken = usual.saturating_sub(time_left).min(*commit_time);
    *commit_time -= taken;
    taken
}

/// The multiple of the default timeout that a request gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimeoutScale(u8);

impl TimeoutScale {
    /// For a timeout that never grows, such as one that the client has chosen.
    pub(crate) const FIXED: Self = Self(u8::MAX);
    pub(crate) const MAX: Self = Self(MAX_SCALE);
    pub(crate) const DEFAULT: Self = Self(1);

    /// The scale with which a client's request starts.
    pub(crate) const fn of(options: &RequestOptions) -> Self {
        if options.timeout.is_some() { Self::FIXED } else { Self::DEFAULT }
    }

    pub(crate) fn for_keys(keys: usize) -> Self {
        Self::clamped(keys.div_ceil(KEYS_PER_TIMEOUT))
    }

    pub(crate) fn for_bytes(bytes: usize) -> Self {
        Self::clamped(bytes.div_ceil(BYTES_PER_TIMEOUT))
    }

    /// This many timeouts, but at least one and at most ten.
    pub(crate) fn clamped(scale: usize) -> Self {
        Self(u8::try_from(scale).unwrap_or(MAX_SCALE).clamp(1, MAX_SCALE))
    }

    /// The whole timeout at this scale.
    pub(crate) fn timeout(self, default: Duration) -> Duration {
        default.saturating_mul(self.0.min(MAX_SCALE).into()).min(MAX_REQUEST_DURATION).max(default)
    }

    /// Raises the scale to at least `needed`, and returns the time that this adds.
    pub(crate) fn raise(&mut self, needed: Self, default: Duration) -> Duration {
        let earlier = self.timeout(default);
        *self = needed.max(*self);
        self.timeout(default) - earlier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_timeout_grows_once_for_each_size_and_at_most_tenfold() {
        let mut scale = TimeoutScale::DEFAULT;
        let added = [256, 1_024, 1_024, 0, 1 << 20]
            .map(|kib| scale.raise(TimeoutScale::for_bytes(kib << 10), SECOND).as_secs());
        assert_eq!(added, [0, 3, 0, 0, 6]);
        assert_eq!(scale.timeout(20 * SECOND), MAX_REQUEST_DURATION);
    }

    #[test]
    fn a_timeout_that_the_client_has_chosen_does_not_grow() {
        let options = RequestOptions { timeout: Some(SECOND), ..RequestOptions::default() };
        let added = TimeoutScale::of(&options).raise(TimeoutScale::for_keys(10_000), SECOND);
        assert_eq!(added, Duration::ZERO);
    }
}
