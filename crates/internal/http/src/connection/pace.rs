use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

/// Per-connection backoff: delays a request that arrives too soon after an overload rejection.
///
/// Rejecting a request costs about as much as a small read, so clients that ignore `Retry-After`
/// and retry immediately could consume all of a node's time. A request that arrives during the
/// backoff waits for it to end, and the backoff doubles each time. Clients that wait longer than
/// the backoff are not delayed.
#[derive(Debug)]
pub(crate) struct Pace {
    pauses: Pauses,
    refused: Mutex<Option<Refused>>,
}

/// The initial and the maximum backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pauses {
    pub(super) first: Duration,
    pub(super) most: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Refused {
    /// The end of the backoff. Earlier requests are delayed.
    until: Instant,
    pause: Duration,
    too_soon: bool,
}

impl Pace {
    pub(super) fn new(pauses: Pauses) -> Self {
        Self { pauses, refused: Mutex::new(None) }
    }

    /// The time until which a request that arrived at `now` must wait, or `None` if it can run now.
    pub(crate) fn due(&self, now: Instant) -> Option<Instant> {
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        let last = refused.as_mut()?;
        last.too_soon = now < last.until;
        last.too_soon.then_some(last.until)
    }

    /// Starts a backoff after a rejection at `now`. `spread` is a jitter value from 0 to 1, so that
    /// clients that were rejected together do not retry together.
    pub(crate) fn refuse(&self, now: Instant, spread: f64) {
        let Pauses { first, most } = self.pauses;
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = match *refused {
            Some(Refused { pause, too_soon: true, .. }) => (pause * 2).min(most),
            _ => first,
        };
        let until = now + pause.mul_f64(0.75 + spread / 2.0);
        *refused = Some(Refused { until, pause, too_soon: false });
    }

    /// Resets the backoff after a request was served.
    pub(crate) fn forget(&self) {
        *self.refused.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// A source of jitter: a sequence of numbers spread evenly between 0 and 1.
#[derive(Debug, Default)]
pub(crate) struct Spread(AtomicU64);

impl Spread {
    pub(crate) fn next(&self) -> f64 {
        // The fractional parts of multiples of the golden ratio, in units of 2⁻³².
        let turns = self.0.fetch_add(0x9e37_79b9, Relaxed);
        f64::from(u32::try_from(turns % (1 << 32)).unwrap_or(0)) / f64::from(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const PAUSES: Pauses =
        Pauses { first: Duration::from_millis(100), most: Duration::from_millis(400) };

    #[test]
    fn a_client_that_asks_again_at_once_waits_longer_each_time() {
        let pace = Pace::new(PAUSES);
        let mut now = Instant::now();
        assert_eq!(pace.due(now), None);
        for pause in [100, 200, 400, 400] {
            pace.refuse(now, 0.5);
            let due = pace.due(now + MS).expect("it is too soon");
            assert_eq!(due, now + MS * pause);
            now = due;
        }
    }

    #[test]
    fn a_client_that_waits_is_never_delayed() {
        let pace = Pace::new(PAUSES);
        let mut now = Instant::now();
        pace.refuse(now, 0.5);
        assert!(pace.due(now).is_some());
        for _ in 0..5 {
            pace.refuse(now, 1.0);
            now += MS * 250;
            assert_eq!(pace.due(now), None);
        }
    }

    #[test]
    fn a_served_request_ends_the_pauses() {
        let pace = Pace::new(PAUSES);
        let now = Instant::now();
        pace.refuse(now, 0.5);
        pace.due(now);
        pace.refuse(now, 0.5);
        pace.forget();
        assert_eq!(pace.due(now), None);
        pace.refuse(now, 0.5);
        assert_eq!(pace.due(now), Some(now + MS * 100));
    }

    #[test]
    fn pauses_differ() {
        let spread = Spread::default();
        let mut drawn: Vec<f64> = (0..100).map(|_| spread.next()).collect();
        assert!(drawn.iter().all(|number| (0.0..=1.0).contains(number)));
        drawn.sort_by(f64::total_cmp);
        assert!(drawn.windows(2).all(|two| two[1] - two[0] < 0.03), "{drawn:?}");
    }
}
