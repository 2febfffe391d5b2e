//! The delivery of hints to one target.

use std::fmt;
use std::time::{Duration, Instant};

use quorate_record::{HintPlace, Key, NodeId, Record};

/// The maximum number of records in the first batch after a target comes back up.
pub const FIRST_WINDOW: usize = 8;
/// The maximum number of records in a batch.
pub const MAX_WINDOW: usize = 256;
/// The maximum number of records in a batch while handoff is throttled by
/// [`set_pause`](crate::HintBook::set_pause). Small batches shorten the time that more urgent work
/// has to wait behind one.
pub const GENTLE_WINDOW: usize = 64;
/// The maximum total size of a batch, as measured by [`hint_bytes`](crate::hint_bytes). A hint that
/// is larger than this is sent in a batch of its own.
pub const MAX_BATCH_BYTES: u64 = 1 << 20;
/// How long the delivery of a batch of hints is delayed when this node has more urgent work or the
/// target is overloaded.
pub const POSTPONED_FOR: Duration = Duration::from_millis(100);
/// The retry delay after the first failed batch. Jitter shortens it by up to half.
pub const SHORTEST_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum retry delay after repeated failures. Jitter shortens it by up to half.
pub const LONGEST_BACKOFF: Duration = Duration::from_secs(30);

/// The number of records by which the batch size grows after each successful batch, once the target
/// has reported overload. Until then, the batch size doubles.
const SLOW_GROWTH: usize = 8;

/// A target accepts no more records in one message.
const MAX_MESSAGE_RECORDS: usize = 1_024;

const _: () = assert!(FIRST_WINDOW <= GENTLE_WINDOW && GENTLE_WINDOW <= MAX_WINDOW);

/// The state of hint delivery to one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HandoffState {
    /// The target is down.
    Waiting,
    /// The target is up, and there are no hints for it.
    Idle,
    /// A batch of hints is being delivered.
    Delivering,
    /// The next batch is delayed, because the previous one failed or there is more urgent work.
    BackingOff,
}

impl fmt::Display for HandoffState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Waiting => "waiting",
            Self::Idle => "idle",
            Self::Delivering => "delivering",
            Self::BackingOff => "backing off",
        })
    }
}

#[derive(Clone, Debug)]
enum Step {
    Ready,
    Reading { batch: u64 },
    Delivering { batch: u64, sent: Vec<(Key, Record)> },
    BackingOff { until: Instant },
}

/// The state of hint delivery to one target. One batch is in flight at a time. The batch size (the
/// *window*) grows after a success and shrinks after a failure.
#[derive(Clone, Debug)]
pub(crate) struct Handoff {
    up: bool,
    step: Step,
    pub(crate) batches_at_once: usize,
    window: usize,
    slow_from: usize, // at or above this size, the window grows linearly
    failures: u32,    // consecutive
    last_place: Option<HintPlace>,
    last_error: Option<String>,
}

impl Handoff {
    pub(crate) fn new() -> Self {
        Self {
            up: false,
            step: Step::Ready,
            batches_at_once: 1,
            window: FIRST_WINDOW,
            slow_from: MAX_WINDOW,
            failures: 0,
            last_place: None,
            last_error: None,
        }
    }

    pub(crate) fn state(&self) -> HandoffState {
        match self.step {
            _ if !self.up => HandoffState::Waiting,
            Step::Ready => HandoffState::Idle,
            Step::Reading { .. } | Step::Delivering { .. } => HandoffState::Delivering,
            Step::BackingOff { .. } => HandoffState::BackingOff,
        }
    }

    pub(crate) fn window(&self) -> usize {
        self.window
    }

    /// The number of hints to send next, if a window may have `max`.
    pub(crate) fn batch_len(&self, max: usize) -> usize {
        (self.window.min(max) * self.batches_at_once).min(MAX_MESSAGE_RECORDS)
    }

    pub(crate) fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// The queue position of the last hint in the previous batch. The next batch starts after it,
    /// so that a record that is always rejected does not block the others.
    pub(crate) fn last_place(&self) -> Option<HintPlace> {
        self.last_place
    }

    pub(crate) fn up(&mut self) {
        if !self.up {
            *self = Self {
                up: true,
                last_place: self.last_place,
                last_error: self.last_error.take(),
                ..Self::new()
            };
        }
    }

    /// Cancels the batch in progress and returns its records, which are delivered again later.
    pub(crate) fn down(&mut self) -> Vec<(Key, Record)> {
        self.up = false;
        self.end()
    }

    pub(crate) fn may_begin(&self, now: Instant) -> bool {
        self.up
            && match self.step {
                Step::Ready => true,
                Step::Reading { .. } | Step::Delivering { .. } => false,
                Step::BackingOff { until } => until <= now,
            }
    }

    /// Starts reading a batch, and limits the window to `max`.
    pub(crate) fn begin_reading(&mut self, batch: u64, max: usize) {
        self.window = self.window.min(max);
        self.step = Step::Reading { batch };
    }

    pub(crate) fn is_reading(&self, batch: u64) -> bool {
        matches!(self.step, Step::Reading { batch: current } if current == batch)
    }

    pub(crate) fn begin(&mut self, batch: u64, sent: Vec<(Key, Record)>, last: Option<HintPlace>) {
        self.last_place = last;
        self.step = Step::Delivering { batch, sent };
    }

    pub(crate) fn is_delivering(&self, batch: u64) -> bool {
        matches!(self.step, Step::Delivering { batch: current, .. } if current == batch)
    }

    /// Ends the batch and returns its records.
    pub(crate) fn end(&mut self) -> Vec<(Key, Record)> {
        match std::mem::replace(&mut self.step, Step::Ready) {
            Step::Delivering { sent, .. } => sent,
            Step::Ready | Step::Reading { .. } | Step::BackingOff { .. } => Vec::new(),
        }
    }

    /// Records that the target accepted the whole batch: grows the window and delays the next batch
    /// by `pause`.
    pub(crate) fn succeeded(&mut self, pause: Duration, now: Instant) {
        let grown = if self.window < self.slow_from { self.window } else { SLOW_GROWTH };
        self.window = (self.window + grown).min(MAX_WINDOW);
        self.failures = 0;
        if !pause.is_zero() {
            self.step = Step::BackingOff { until: now + pause };
        }
    }

    /// Records a failed batch: halves the window and backs off. `progress` is whether the target
    /// accepted some of the records, which resets the backoff.
    pub(crate) fn failed(&mut self, target: NodeId, error: String, progress: bool, now: Instant) {
        self.window = (self.window / 2).max(1);
        self.failures = if progress { 1 } else { self.failures.saturating_add(1) };
        self.step = Step::BackingOff { until: now + backoff(target, self.failures) };
        self.last_error = Some(error);
    }

    /// Delays the next batch without counting a failure.
    pub(crate) fn postpone(&mut self, now: Instant) {
        self.step = Step::BackingOff { until: now + POSTPONED_FOR };
    }

    /// Records that the target is overloaded: delays the next batch and halves the window. The
    /// window then grows linearly, as in TCP congestion avoidance.
    pub(crate) fn overloaded(&mut self, error: String, now: Instant) {
        self.window = (self.window / 2).max(1);
        self.slow_from = self.window;
        self.last_error = Some(error);
        self.postpone(now);
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        match self.step {
            Step::BackingOff { until } if self.up => Some(until),
            _ => None,
        }
    }
}

/// The retry delay after `failures` consecutive failures: exponential backoff with jitter. The
/// jitter is derived from the target's id, so that targets that failed together are retried at
/// different times while runs stay reproducible.
fn backoff(target: NodeId, failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(16);
    let longest = (SHORTEST_BACKOFF * (1 << doublings)).min(LONGEST_BACKOFF);
    let mut hash = 0xcbf2_9ce4_8422_2325_u64; // FNV-1a
    for &byte in target.as_ref().iter().chain(&failures.to_le_bytes()) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    let jitter_64ths = u32::try_from((hash ^ (hash >> 32)) % 33).expect("a remainder of 33");
    longest - longest * jitter_64ths / 64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
    fn origin() -> Instant {
        Instant::now()
    }

    fn target() -> NodeId {
        NodeId::new("n2").unwrap()
    }

    #[test]
    fn pauses_double_from_100_ms_to_30_s_less_up_to_a_half() {
        for (failures, longest_ms) in [(1, 100), (2, 200), (9, 25_600), (10, 30_000), (99, 30_000)]
        {
            let longest = Duration::from_millis(longest_ms);
            let pause = backoff(target(), failures);
            assert!((longest / 2..=longest).contains(&pause), "{failures}: {pause:?}");
            assert_eq!(pause, backoff(target(), failures));
        }
    }

    #[test]
    fn targets_that_fail_together_have_different_pauses() {
        let pauses: std::collections::BTreeSet<Duration> =
            (0..20).map(|i| backoff(NodeId::new(&format!("n{i}")).unwrap(), 5)).collect();
        assert!(pauses.len() >= 10, "{pauses:?}");
    }

    #[test]
    fn the_window_doubles_to_256_and_halves_to_1() {
        let mut handoff = Handoff::new();
        let mut windows = Vec::new();
        for _ in 0..6 {
            windows.push(handoff.window());
            handoff.succeeded(Duration::ZERO, origin());
        }
        assert_eq!(windows, [8, 16, 32, 64, 128, 256]);
        assert_eq!(handoff.window(), 256);
        for _ in 0..9 {
            handoff.failed(target(), String::new(), false, origin());
        }
        assert_eq!(handoff.window(), 1);
    }

    #[test]
    fn the_window_grows_slowly_after_an_overload() {
        let mut handoff = Handoff::new();
        (0..6).for_each(|_| handoff.succeeded(Duration::ZERO, origin()));
        handoff.overloaded("overloaded".to_owned(), origin());
        assert_eq!(handoff.window(), 128);
        (0..3).for_each(|_| handoff.succeeded(Duration::ZERO, origin()));
        assert_eq!(handoff.window(), 152);
    }

    #[test]
    fn a_target_that_is_up_again_gets_a_small_batch_without_a_pause() {
        let now = origin();
        let mut handoff = Handoff::new();
        handoff.up();
        (0..5).for_each(|_| handoff.succeeded(Duration::ZERO, origin()));
        handoff.failed(target(), "lost".to_owned(), false, now);
        assert!(!handoff.may_begin(now));
        handoff.up();
        assert!(!handoff.may_begin(now), "the target was not down");
        handoff.down();
        handoff.up();
        assert!(handoff.may_begin(now));
        assert_eq!((handoff.window(), handoff.last_error()), (FIRST_WINDOW, Some("lost")));
    }
}
