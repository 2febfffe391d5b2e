//! The adaptive limit on concurrent client requests.

use std::time::{Duration, Instant};

use super::background::Background;

/// Latencies are averaged over this period.
const WINDOW: Duration = Duration::from_millis(100);
/// Background work keeps pausing for this long after a client request.
const SERVING_FOR: Duration = Duration::from_millis(100);
/// Background work stops for this long after a request was not admitted.
const OVERLOADED_FOR: Duration = Duration::from_millis(200);
/// Large transactions hold back for this long after the mean latency was above its target.
const SLOW_FOR: Duration = Duration::from_secs(5);
/// If the driver's event loop lags by more than this on average, the node admits fewer requests. The lag delays rejections too.
const MAX_LOOP_DELAY: Duration = Duration::from_millis(15);

/// Derives the limit on concurrent client requests from their latency.
///
/// Beyond a node's capacity, more concurrency adds only waiting time, until all requests miss their deadlines. So the limit drops
/// when the mean latency of successful requests exceeds `target`, and rises otherwise. This is additive increase and
/// multiplicative decrease, as in TCP's congestion control (Chiu and Jain, 1989).
///
/// The latencies do not include the round trips to distant replicas, which no limit can shorten.
///
/// Failures are ignored: they are also slow when replicas are down, and then a lower limit would not help. A timeout counts as a
/// slow request only if others are queued and all peers are up.
///
/// The limit also drops when the driver's event loop lags, because rejections have to be quick.
#[derive(Clone, Debug)]
pub(super) struct Limiter {
    target: Duration,
    min: usize,
    max: usize,
    limit: usize,
    running: usize,
    window: Window,
    /// The recent number of completed requests per window, in windows that reached the limit.
    pace: usize,
    /// The node counts as overloaded until this time. Comparing instants is much cheaper than subtracting them.
    overloaded_until: Option<Instant>,
    serving_until: Option<Instant>,
    slow_until: Option<Instant>,
    background: Background,
}

#[derive(Clone, Copy, Debug, Default)]
struct Window {
    end: Option<Instant>,
    total: Duration,
    count: u32,
    loop_delay: Duration,
    loop_delays: u32,
    /// The number of requests that have ended, successfully or not.
    left: usize,
    peak: usize,
}

impl Limiter {
    /// Admits at most `max` requests at once, and fewer, down to `min`, when they take longer than `target`.
    pub(super) fn new(min: usize, max: usize, target: Duration) -> Self {
        Self {
            target,
            min,
            max,
            limit: max,
            running: 0,
            window: Window::default(),
            pace: 0,
            overloaded_until: None,
            serving_until: None,
            slow_until: None,
            background: Background::new(),
        }
    }

    /// The limit for a request that wants to start now.
    pub(super) fn limit_at(&mut self, now: Instant) -> usize {
        self.turn(now);
        self.serves(now);
        self.limit
    }

    /// Counts requests as running, each until [`left`](Self::left).
    pub(super) fn entered(&mut self, count: usize) {
        self.running += count;
        self.window.peak = self.window.peak.max(self.running);
    }

    /// Notes that the limit has kept a request from starting.
    pub(super) fn denied(&mut self, now: Instant) {
        self.overloaded_until = Some(now + OVERLOADED_FOR);
    }

    /// Notes that this node takes part in a client request, which a peer may coordinate.
    pub(super) fn serves(&mut self, now: Instant) {
        self.serving_until = Some(now + SERVING_FOR);
    }

    /// How long hint deliveries and exchanges pause after each batch. Zero if there were no recent requests.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        if self.running > 0 || self.serving_until.is_some_and(|until| now < until) {
            self.background.pause(now)
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn running(&self) -> usize {
        self.running
    }

    /// Counts the end of a running request.
    pub(super) fn left(&mut self) {
        self.running = self.running.saturating_sub(1);
        self.window.left += 1;
    }

    /// The estimated time for `count` more requests to complete; zero if there is no estimate yet.
    pub(super) fn time_for(&self, count: usize) -> Duration {
        let of = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        WINDOW.saturating_mul(of(count)).checked_div(of(self.pace)).unwrap_or_default()
    }

    /// Records the latency of a successful request.
    pub(super) fn succeeded(&mut self, took: Duration) {
        // Cap the sample, so that one request with a long timeout does not dominate the mean.
        self.window.total += took.min(2 * self.target);
        self.window.count += 1;
    }

    /// Records a timeout that was caused by overload.
    pub(super) fn timed_out(&mut self) {
        self.succeeded(2 * self.target);
    }

    /// Records the lag of the driver's event loop.
    pub(super) fn lagged(&mut self, by: Duration) {
        // Cap the sample: one long pause of the whole process says little about the window.
        self.window.loop_delay += by.min(4 * MAX_LOOP_DELAY);
        self.window.loop_delays += 1;
    }

    /// Whether at least the minimum limit of requests is running.
    pub(super) fn is_busy(&self) -> bool {
        self.running >= self.min
    }

    /// Whether the limit is at its minimum and used up.
    pub(super) fn is_at_minimum(&self) -> bool {
        self.limit <= self.min && self.running >= self.limit
    }

    /// Whether a request was recently not admitted.
    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.overloaded_until.is_some_and(|until| now < until)
    }

    /// Whether the mean latency was recently above its target.
    pub(super) fn is_slow(&self, now: Instant) -> bool {
        self.slow_until.is_some_and(|until| now < until)
    }

    /// The current limit.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    fn turn(&mut self, now: Instant) {
        let Some(end) = self.window.end else {
            self.window.end = Some(now + WINDOW);
            return;
        };
        if now < end {
            return;
        }
        let Window { total, count, loop_delay, loop_delays, left, peak, .. } = self.window;
        // Below the limit, the count reflects the arrival rate and not the node's capacity.
        if peak >= self.limit {
            let before = if self.pace > 0 { self.pace } else { left };
            self.pace = (3 * before + left).div_ceil(4);
        }
        let is_late = count > 0 && total / count > self.target;
        if is_late {
            self.slow_until = Some(end + SLOW_FOR);
        }
        let is_lagging = loop_delays > 0 && loop_delay / loop_delays > MAX_LOOP_DELAY;
        if is_late || is_lagging {
            let least = self.min.min(self.max);
            let tried = self.limit.min(peak);
            self.limit = (tried - tried / 4).max(least);
        } else if count > 0 {
            self.limit = (self.limit + self.limit / 16 + 1).min(self.max);
        }
        self.background.learn(total, count, now);
        self.window = Window { end: Some(now + WINDOW), peak: self.running, ..Window::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, origin};

    const MIN_LIMIT: usize = 64;

    impl Limiter {
        fn enter(&mut self, now: Instant) -> bool {
            let has_room = self.running < self.limit_at(now);
            if has_room {
                self.entered(1)
            } else {
                self.denied(now)
            }
            has_room
        }
    }

    /// As many requests as are admitted, and a node that does ten of them each millisecond, the oldest first. Returns how
    /// long they took of late, and the limit.
    fn flood(limiter: &mut Limiter, start: Instant, times: u32) -> (Duration, usize) {
        let mut queue = std::collections::VecDeque::new();
        let mut took = Duration::ZERO;
        for i in 0..times {
            let now = start + MS * i;
            while limiter.enter(now) {
                queue.push_back(now);
            }
            for began in queue.drain(..queue.len().min(10)) {
                took = now - began;
                limiter.left();
                limiter.succeeded(took);
            }
        }
        queue.iter().for_each(|_| limiter.left());
        (took, limiter.limit())
    }

    #[test]
    fn a_few_requests_with_long_timeouts_do_not_lower_the_limit() {
        let mut limiter = Limiter::new(MIN_LIMIT, 4_096, MS * 200);
        let start = origin();
        for i in 0..1_000 {
            assert!(limiter.enter(start + MS * i));
            limiter.left();
            limiter.succeeded(if i % 100 == 0 { MS * 30_000 } else { MS });
        }
        assert_eq!(limiter.limit(), 4_096);
    }

    #[test]
    fn a_flood_is_cut_down_to_what_can_be_done_in_time() {
        let mut limiter = Limiter::new(MIN_LIMIT, 4_096, MS * 200);
        let start = origin();
        let (took, limit) = flood(&mut limiter, start, 10_000);
        assert!((MS * 100..MS * 300).contains(&took), "{took:?}");
        assert!((1_000..3_000).contains(&limit), "{limit}");
        assert!(limiter.is_overloaded(start + MS * 10_000));
        assert!(!limiter.is_overloaded(start + MS * 10_300), "also without further requests");
    }

    #[test]
    fn a_driver_that_gets_to_events_late_is_given_fewer_requests() {
        let mut limiter = Limiter::new(MIN_LIMIT, 4_096, MS * 200);
        let start = origin();
        let mut lag = |from: u32, times: u32, by| {
            for i in from..from + times {
                let now = start + MS * 10 * i;
                while limiter.enter(now) {}
                assert!(limiter.is_busy());
                for _ in 0..limiter.limit() {
                    limiter.left();
                    limiter.succeeded(MS * 30);
                }
                limiter.lagged(by);
            }
            limiter.limit()
        };
        assert_eq!(lag(0, 100, MS * 5), 4_096);
        assert_eq!(lag(100, 500, MS * 40), MIN_LIMIT);
        assert_eq!(lag(600, 2_000, MS * 5), 4_096);
    }

    #[test]
    fn background_work_pauses_while_there_are_clients() {
        let mut limiter = Limiter::new(MIN_LIMIT, 4_096, MS * 200);
        let start = origin();
        assert_eq!(limiter.pause(start), Duration::ZERO);
        assert!(limiter.enter(start));
        let later = start + MS * 5_000;
        assert!(!limiter.pause(later).is_zero(), "one waits");
        limiter.left();
        assert_eq!(limiter.pause(later), Duration::ZERO);
        limiter.serves(later);
        assert!(!limiter.pause(later + SERVING_FOR / 2).is_zero(), "one may wait for a peer");
        assert_eq!(limiter.pause(later + SERVING_FOR), Duration::ZERO);
    }

    #[test]
    fn after_a_flood_the_limit_comes_back() {
        let mut limiter = Limiter::new(MIN_LIMIT, 4_096, MS * 20);
        let start = origin();
        let (_, limit) = flood(&mut limiter, start, 10_000);
        assert!(limit < 500, "{limit}");
        for i in 0..10_000 {
            assert!(limiter.enter(start + MS * (10_000 + i)), "there is room for one");
            limiter.left();
            limiter.succeeded(MS);
        }
        assert_eq!(limiter.limit(), 4_096);
        assert!(!limiter.is_overloaded(start + MS * 20_000));
    }

    #[test]
    fn slow_requests_are_no_reason_to_refuse_a_few() {
        let mut limiter = Limiter::new(MIN_LIMIT, 4_096, MS * 20);
        let start = origin();
        for i in 0..1_000 {
            assert!((0..MIN_LIMIT).all(|_| limiter.enter(start + MS * 500 * i)));
            for _ in 0..MIN_LIMIT {
                limiter.left();
                limiter.succeeded(MS * 500);
            }
        }
    }

    #[test]
    fn a_late_window_counts_as_slow_for_a_while() {
        let start = origin();
        let mut limiter = Limiter::new(8, 64, WINDOW);
        limiter.enter(start);
        limiter.succeeded(WINDOW);
        limiter.enter(start + WINDOW);
        assert!(!limiter.is_slow(start + WINDOW));
        limiter.succeeded(2 * WINDOW);
        let end = start + 2 * WINDOW;
        limiter.enter(end);
        assert_eq!([end, end + SLOW_FOR].map(|now| limiter.is_slow(now)), [true, false]);
    }
}
