//! Exponential backoff with jitter.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

/// The delays between attempts, which double up to a limit.
#[derive(Clone, Debug)]
pub struct Backoff {
    shortest: Duration,
    longest: Duration,
    next: Duration,
}

impl Backoff {
    /// Starts with the delay `shortest`.
    #[must_use]
    pub const fn new(shortest: Duration, longest: Duration) -> Self {
        Self { shortest, longest, next: shortest }
    }

    /// Starts with no delay, and continues with `shortest`.
    #[must_use]
    pub const fn from_zero(shortest: Duration, longest: Duration) -> Self {
        Self { shortest, longest, next: Duration::ZERO }
    }

    /// Returns the next delay, without jitter.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).max(self.shortest).min(self.longest);
        delay
    }

    /// Returns between half and all of the next delay, so that callers that have failed together do not retry together. The
    /// choice is random, so simulated code must not call this.
    pub fn next_jittered(&mut self) -> Duration {
        let half = self.next_delay() / 2;
        let share = RandomState::new().hash_one(()) % 1024;
        half + half.mul_f64(share as f64 / 1024.0)
    }

    /// Starts again with the shortest delay.
    pub const fn reset(&mut self) {
        self.next = self.shortest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_longest_and_start_again_after_a_reset() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::from_zero(ms(50), ms(300));
        assert_eq!([(); 6].map(|()| backoff.next_delay()), [0, 50, 100, 200, 300, 300].map(ms));
        backoff.reset();
        assert_eq!(backoff.next_delay(), ms(50));
    }

    #[test]
    fn jitter_spreads_delays_between_half_and_all() {
        let ms = Duration::from_millis;
        let delays = [(); 100].map(|()| Backoff::new(ms(50), ms(300)).next_jittered());
        assert!(delays.iter().all(|it| (ms(25)..=ms(50)).contains(it)), "{delays:?}");
        assert!(delays.iter().any(|it| *it != delays[0]));
    }
}
