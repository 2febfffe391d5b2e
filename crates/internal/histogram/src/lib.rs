#![doc = include_str!("../README.md")]

use std::{
    ops::RangeInclusive,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

const BUCKETS_PER_DOUBLING: usize = 4;
/// Durations below 2^5 µs (32 µs) fall into the first bucket.
const MIN_DOUBLING: usize = 5;
/// Durations of 2^25 µs (about 33 s) or more fall into the last bucket.
const MAX_DOUBLING: usize = 25;
const BUCKETS: usize = 2 + (MAX_DOUBLING - MIN_DOUBLING) * BUCKETS_PER_DOUBLING;

/// A histogram of durations, with four buckets per power of two from 32 µs to about 33 s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; BUCKETS],
    sum_us: u64,
}

/// A lock-free [`Histogram`] that several threads can add to concurrently.
#[derive(Debug)]
pub struct SharedHistogram {
    counts: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], sum_us: 0 }
    }
}

impl Default for SharedHistogram {
    fn default() -> Self {
        Self { counts: [const { AtomicU64::new(0) }; BUCKETS], sum_us: AtomicU64::new(0) }
    }
}

impl SharedHistogram {
    /// Adds one duration.
    pub fn add(&self, duration: Duration) {
        let us = micros(duration);
        self.counts[bucket_of(us)].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
    }

    /// Returns a snapshot of the durations recorded so far.
    #[must_use]
    pub fn read(&self) -> Histogram {
        let counts = self.counts.each_ref().map(|count| count.load(Relaxed));
        Histogram { counts, sum_us: self.sum_us.load(Relaxed) }
    }
}

impl Histogram {
    /// Adds one duration.
    pub fn add(&mut self, duration: Duration) {
        let us = micros(duration);
        self.counts[bucket_of(us)] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// The number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of the recorded durations.
    #[must_use]
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_us)
    }

    /// Returns a histogram that combines `self` and `other`.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        self.with(other, u64::saturating_add)
    }

    /// Returns a histogram of the durations recorded since `earlier`, which is an older snapshot of
    /// this histogram.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        self.with(earlier, u64::saturating_sub)
    }

    /// The quantile at `per_mille` thousandths (990 for p99), rounded up to the upper bound of its
    /// bucket; `None` if the histogram is empty.
    #[must_use]
    pub fn quantile(&self, per_mille: u64) -> Option<Duration> {
        let count = self.count();
        let rank = (count * per_mille).div_ceil(1000).max(1);
        let mut below = 0;
        let at = self.counts.iter().position(|in_bucket| {
            below += in_bucket;
            below >= rank
        });
        at.filter(|_| count > 0).map(|at| Duration::from_micros(upper_bound_us(at)))
    }

    /// Regroups the histogram into coarser buckets, and yields the exclusive upper bound and the
    /// non-cumulative count of each. The bounds are 2^n µs for each `n` in `doublings`, followed by
    /// [`Duration::MAX`].
    pub fn by_doubling(
        &self,
        doublings: RangeInclusive<usize>,
    ) -> impl Iterator<Item = (Duration, u64)> {
        let mut from = 0;
        let ends = doublings.map(|doubling| {
            let end = 1 + doubling.saturating_sub(MIN_DOUBLING) * BUCKETS_PER_DOUBLING;
            (Duration::from_micros(1 << doubling), end.min(BUCKETS))
        });
        ends.chain([(Duration::MAX, BUCKETS)]).map(move |(bound, end)| {
            let count = self.counts[from..end].iter().sum();
            from = end;
            (bound, count)
        })
    }

    fn with(&self, other: &Self, join: fn(u64, u64) -> u64) -> Self {
        let counts = std::array::from_fn(|i| join(self.counts[i], other.counts[i]));
        Self { counts, sum_us: join(self.sum_us, other.sum_us) }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The bucket index for a duration in microseconds. Bucket 0 ends at 2^[`MIN_DOUBLING`], each later
/// power of two is split into four equal buckets, and the last bucket is unbounded.
fn bucket_of(us: u64) -> usize {
    let doubling = us.checked_ilog2().unwrap_or(0) as usize;
    if doubling < MIN_DOUBLING {
        return 0;
    }
    let quarter = (us >> (doubling - 2)) % BUCKETS_PER_DOUBLING as u64;
    let quarter = usize::try_from(quarter).expect("a doubling has few buckets");
    (1 + (doubling - MIN_DOUBLING) * BUCKETS_PER_DOUBLING + quarter).min(BUCKETS - 1)
}

fn upper_bound_us(bucket: usize) -> u64 {
    let doubling = bucket / BUCKETS_PER_DOUBLING;
    let quarter = bucket % BUCKETS_PER_DOUBLING;
    ((BUCKETS_PER_DOUBLING + quarter) as u64) << (MIN_DOUBLING + doubling - 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_below_the_bound_of_its_bucket_and_not_below_that_of_the_one_before() {
        for us in (0..200).chain([1_000, 1_023, 1_024, 5_000, 999_999, 33_000_000]) {
            let bucket = bucket_of(us);
            assert!(us < upper_bound_us(bucket), "{us}");
            assert!(bucket == 0 || us >= upper_bound_us(bucket - 1), "{us}");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_are_off_by_a_quarter_at_most_and_absent_without_durations() {
        let shared = SharedHistogram::default();
        let mut own = Histogram::default();
        assert_eq!(own.quantile(500), None);
        for ms in 1..=1_000 {
            shared.add(Duration::from_millis(ms));
            own.add(Duration::from_millis(ms));
        }
        assert_eq!(shared.read(), own);
        for (per_mille, exact_ms) in [(500, 500), (990, 990), (1_000, 1_000)] {
            let found = own.quantile(per_mille);
            let exact = Duration::from_millis(exact_ms);
            assert!(found.is_some_and(|it| it >= exact && it < exact * 5 / 4), "{found:?}");
        }
        assert_eq!(own.since(&own), Histogram::default());
        assert_eq!(own.plus(&own).sum(), Duration::from_millis(1_001_000));
    }

    #[test]
    fn each_duration_is_below_one_power_of_two() {
        let mut times = Histogram::default();
        for us in [1, 100, 128, 3_000, 60_000_000] {
            times.add(Duration::from_micros(us));
        }
        let shown: Vec<_> = times.by_doubling(7..=12).filter(|(_, count)| *count > 0).collect();
        let below = Duration::from_micros;
        assert_eq!(shown, [(below(128), 2), (below(256), 1), (below(4096), 1), (Duration::MAX, 1)]);
    }
}
