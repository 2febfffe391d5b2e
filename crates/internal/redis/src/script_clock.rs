//! The clock behind `TIME`.

use std::sync::atomic::{AtomicU64, Ordering};

/// A greater step backward is the correction of a wrong clock. Hiding it would stop the time for as long.
const MAX_HIDDEN_STEP_US: u64 = 1_000_000;

/// Makes readings of the time strictly increasing. Scripts use them as unique members of sorted sets.
#[derive(Debug, Default)]
pub struct ScriptClock {
    last_us: AtomicU64,
}

impl ScriptClock {
    /// Returns `now_us`, or one microsecond after the previous result if that is later.
    pub fn next_us(&self, now_us: u64) -> u64 {
        let next = |last_us: u64| match last_us.checked_sub(now_us) {
            Some(..=MAX_HIDDEN_STEP_US) => last_us.saturating_add(1),
            _ => now_us,
        };
        let (Ok(last_us) | Err(last_us)) =
            self.last_us.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| Some(next(it)));
        next(last_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_always_advances_unless_a_wrong_clock_is_corrected() {
        let clock = ScriptClock::default();
        let times = [50, 50, 20, 90, 5_000_000, 100, 100].map(|now_us| clock.next_us(now_us));
        assert_eq!(times, [50, 51, 52, 90, 5_000_000, 100, 101]);
    }
}
