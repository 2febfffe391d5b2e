use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The maximum number of log lines per period.
const MOST: u64 = 10;

/// Rate-limits the log lines about failed requests. An overloaded node rejects thousands per
/// second.
#[derive(Debug, Default)]
pub struct Throttle {
    period: AtomicU64,
    lines: AtomicU64,
}

impl Throttle {
    pub const fn new() -> Self {
        Self { period: AtomicU64::new(0), lines: AtomicU64::new(0) }
    }

    /// Returns `None` if the limit for this period is reached. Otherwise returns the number of
    /// suppressed lines that have not been reported yet.
    pub fn pass(&self, period: u64) -> Option<u64> {
        if self.period.swap(period, Relaxed) != period {
            return Some(self.lines.swap(1, Relaxed).saturating_sub(MOST));
        }
        (self.lines.fetch_add(1, Relaxed) < MOST).then_some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_lines_a_second_pass_and_the_others_are_counted() {
        let throttle = Throttle::default();
        let passed = |second| (0..25).filter_map(|_| throttle.pass(second)).collect::<Vec<_>>();
        assert_eq!(passed(7), [0; 10]);
        assert_eq!(passed(8)[..2], [15, 0]);
        assert_eq!(passed(12)[..2], [15, 0]);
    }
}
