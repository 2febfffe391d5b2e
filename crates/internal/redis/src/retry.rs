//! The deadline of a command, and the attempts that it gets until then (`docs/design/redis.md`).
//!
//! If one attempt has the timeout *t*, the last attempt starts after *t* + 3 s, and the deadline is 2*t* + 3 s. A node that is not ready
//! stops listening, and closes its open connections *t* + 3 s later. HAProxy must wait longer than the deadline before it cuts them, so
//! its `fastinter` is 5 s.
//!
//! The deadline counts from the command's arrival, when the node reads it, because go-redis has one timeout for a whole pipeline.
//! An attempt may exceed its timeout to run a script or to finish a commit, but not the deadline.
//!
//! Only the attempt of a large request can outlast the deadline, because the node extends it. If a command fails more than a second
//! after its deadline, its client evidently has a longer timeout, so the command gets one more deadline.
//!
//! Nothing is retried once the client has left or the node drains. After a command has failed at its deadline, the other commands of
//! its connection are not retried either, until none has failed for 3 s.

use std::time::{Duration, Instant};

use crate::Reply;

/// How long a command is retried after its first attempt has timed out. It exceeds the time in which a node notices that it is cut off,
/// so that the node closes the connection instead of sending the error.
const PATIENCE: Duration = Duration::from_secs(3);
/// The part of [`PATIENCE`] that the runs of a script leave for its commit.
const COMMIT_TIME: Duration = Duration::from_secs(1);
/// A client's own timeout needs to exceed the deadline by no more than this.
const CLIENT_MARGIN: Duration = Duration::from_secs(1);
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// How long a command may take: the timeouts of a first and a last attempt, and some patience between them. With the default timeout
/// that is 4.6 s, because redis-py and go-redis silently send a command again after 5 s.
///
/// All durations count from the start of the command. The default is for attempts that take no time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deadline {
    timeout: Duration,
    script_time: Duration,
}

impl Deadline {
    /// `timeout` is that of one attempt. `script_time` is for all runs of the command's script in one attempt, or zero.
    #[must_use]
    pub const fn new(timeout: Duration, script_time: Duration) -> Self {
        Self { timeout, script_time }
    }

    /// The time by which the command has ended, unless the node extends an attempt because it is large.
    #[must_use]
    pub fn total(self) -> Duration {
        self.last_start() + self.timeout
    }

    /// The latest start of an attempt. Each gets a whole timeout, because a shorter one would more often have an unknown outcome.
    #[must_use]
    pub fn last_start(self) -> Duration {
        self.timeout + PATIENCE.max(self.script_time + COMMIT_TIME)
    }

    /// The time that an attempt which starts at `age` gets for its script, in addition to its timeout.
    #[must_use]
    pub fn script_time(self, age: Duration) -> Duration {
        self.script_time.min(self.last_start().saturating_sub(age))
    }

    /// The time until the deadline that an attempt which starts at `age` has beyond its timeout and its script. It uses that only to
    /// wait for a commit that has begun.
    #[must_use]
    pub fn commit_time(self, age: Duration) -> Duration {
        self.last_start().saturating_sub(age).saturating_sub(self.script_time)
    }

    /// Whether a command of this age was extended for its size, or its node has hung. A client that still waits has a long timeout.
    fn is_overrun(self, age: Duration) -> bool {
        age >= self.total() + CLIENT_MARGIN
    }
}

/// The attempts of one command. With `default`, its deadline counts from its first failure.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retry {
    start: Option<Instant>,
    pause: Duration,
    is_renewed: bool,
}

impl Retry {
    /// For a command whose deadline counts from `start`.
    #[must_use]
    pub fn since(start: Instant) -> Self {
        Self { start: Some(start), ..Self::default() }
    }

    /// The pause before the next attempt; `None` if the command has failed. One that has overrun its deadline gets a second one, or
    /// a large request would never be retried.
    pub fn after(&mut self, error: &Reply, deadline: Deadline, now: Instant) -> Option<Duration> {
        if !self.is_renewed && deadline.is_overrun(self.elapsed(now)) {
            self.start = Some(now);
            self.is_renewed = true;
        }
        if !is_temporary(error) || self.is_lasting(deadline, now) {
            return None;
        }
        Some(self.next_pause(now).min(deadline.last_start() - self.elapsed(now)))
    }

    /// The part of the deadline that is used when an attempt starts.
    pub(crate) fn age(&self, deadline: Deadline, now: Instant) -> Duration {
        let elapsed = self.elapsed(now);
        if deadline.is_overrun(elapsed) { Duration::ZERO } else { elapsed }
    }

    /// Whether it is too late for another attempt.
    pub(crate) fn is_lasting(&self, deadline: Deadline, now: Instant) -> bool {
        self.elapsed(now) >= deadline.last_start()
    }

    /// Notes a failure.
    pub(crate) fn next_pause(&mut self, now: Instant) -> Duration {
        self.start.get_or_insert(now);
        self.pause = (2 * self.pause).clamp(FIRST_PAUSE, MAX_PAUSE);
        self.pause
    }

    fn elapsed(&self, now: Instant) -> Duration {
        self.start.map_or(Duration::ZERO, |it| now.saturating_duration_since(it))
    }
}

/// A command that has waited for memory in vain is not retried, because others need the memory that it holds.
pub(crate) fn is_temporary(error: &Reply) -> bool {
    error.is_retryable() && *error != Reply::NO_MEMORY
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// When a command fails whose attempts each fail after `attempt(age)`, and how many it gets.
    #[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
    fn failure(deadline: Deadline, attempt: impl Fn(Duration) -> Duration) -> (Duration, u32) {
        let start = Instant::now();
        let mut retry = Retry::since(start);
        let mut now = start;
        for attempts in 1.. {
            now += attempt(retry.age(deadline, now));
            match retry.after(&Reply::error("TRYAGAIN", "timed out"), deadline, now) {
                Some(pause) => now += pause,
                None => return (now - start, attempts),
            }
        }
        unreachable!("the attempts end")
    }

    #[test]
    fn no_attempt_outlasts_the_deadline_even_with_a_script_and_a_late_commit() {
        for (timeout_ms, script_ms) in [(800, 0), (800, 2_000), (5_000, 2_000), (100, 40_000)] {
            let deadline = Deadline::new(MS * timeout_ms, MS * script_ms);
            let with_script = |age| MS * timeout_ms + deadline.script_time(age);
            for age in (0..=100).map(|percent| deadline.last_start() * percent / 100) {
                assert_eq!(age + with_script(age) + deadline.commit_time(age), deadline.total());
            }
            assert_eq!(deadline.script_time(Duration::ZERO), MS * script_ms);
            let (took, attempts) = failure(deadline, with_script);
            assert!(took <= deadline.total() && attempts > 1, "{took:?} {attempts}");
        }
    }

    #[test]
    fn a_longer_timeout_gives_more_time_for_retries() {
        let fails_after = |timeout_ms| {
            failure(Deadline::new(MS * timeout_ms, Duration::ZERO), |_| Duration::ZERO).0
        };
        assert_eq!([800, 801, 5_000].map(fails_after), [3_800, 3_801, 8_000].map(|it| MS * it));
    }

    #[test]
    fn a_command_that_the_node_extends_beyond_its_deadline_is_retried_once() {
        let deadline = Deadline::new(MS * 800, Duration::ZERO);
        assert_eq!(failure(deadline, |_| MS * 8_000).1, 2);
        // Its client may be about to send it again.
        assert_eq!(failure(deadline, |_| MS * 4_900).1, 1);
    }
}
