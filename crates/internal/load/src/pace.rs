use std::{collections::VecDeque, fmt, str::FromStr, time::Duration};

use serde::Serialize;

use crate::{UnknownName, mix::named, random::Random};

/// Determines when operations start: in a closed or an open loop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Closed loop: each connection starts the next operation when the previous one has ended, so a slow
    /// cluster gets fewer requests.
    Closed,
    /// Open loop: operations are scheduled independently of how fast the cluster responds. Latency
    /// is measured from an operation's scheduled time, even if no connection was free then.
    Open {
        /// The target rate in operations per second. Must be positive.
        rate: f64,
        /// How operations are spaced over time.
        arrivals: Arrivals,
        /// The maximum number of operations that are queued or running at once. Operations beyond
        /// this limit are shed: they are counted, but never sent.
        max_outstanding: usize,
    },
}

/// The distribution of the arrival times of an open loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Arrivals {
    /// Operations arrive at equal intervals.
    Constant,
    /// Operations arrive independently, as if from many users, at exponentially distributed
    /// intervals.
    Poisson,
}

const NAMES: [(&str, Arrivals); 2] =
    [("constant", Arrivals::Constant), ("poisson", Arrivals::Poisson)];

impl FromStr for Arrivals {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        named(name, &NAMES)
    }
}

impl fmt::Display for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(_, known)| known == self).map_or("", |(name, _)| name);
        f.write_str(name)
    }
}

/// The arrival schedule of an open loop. Durations are measured from the start of the run.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    arrivals: Arrivals,
    rate: f64,
    random: Random,
    /// When the next operation is due.
    next: Duration,
    /// The number of operations that have arrived so far.
    arrived: u64,
    end: Duration,
    /// The scheduled times of the operations waiting for a connection, oldest first.
    waiting: VecDeque<Duration>,
    running: usize,
    max_outstanding: usize,
}

impl Schedule {
    pub(crate) fn new(
        arrivals: Arrivals,
        rate: f64,
        max_outstanding: usize,
        end: Duration,
        seed: u64,
    ) -> Self {
        let mut schedule = Self {
            arrivals,
            rate,
            random: Random::new(seed.rotate_left(32)),
            next: Duration::ZERO,
            arrived: 0,
            end,
            waiting: VecDeque::new(),
            running: 0,
            max_outstanding,
        };
        if arrivals == Arrivals::Poisson {
            schedule.step();
        }
        schedule
    }

    /// When to call [`advance`](Self::advance) next; `None` after the last arrival.
    pub(crate) fn next_at(&self) -> Option<Duration> {
        (self.next < self.end).then_some(self.next)
    }

    /// Queues the operations that are due at `now`, and returns their number. Calls `shed` for each
    /// operation above the limit, with the time at which it was due.
    pub(crate) fn advance(&mut self, now: Duration, mut shed: impl FnMut(Duration)) -> usize {
        let waited = self.waiting.len();
        while let Some(at) = self.next_at().filter(|&at| at <= now) {
            if self.waiting.len() + self.running < self.max_outstanding {
                self.waiting.push_back(at);
            } else {
                shed(at);
            }
            self.step();
        }
        self.waiting.len() - waited
    }

    /// The number of operations that are due and have not started.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Starts the operation that has waited longest; returns the time at which it was due.
    pub(crate) fn begin(&mut self) -> Option<Duration> {
        let due = self.waiting.pop_front()?;
        self.running += 1;
        Some(due)
    }

    /// Reports the end of an operation.
    pub(crate) fn ended(&mut self) {
        self.running -= 1;
    }

    /// Ends the schedule, and returns the scheduled times of the operations that are still waiting.
    pub(crate) fn stop(&mut self) -> VecDeque<Duration> {
        self.end = Duration::ZERO;
        std::mem::take(&mut self.waiting)
    }

    fn step(&mut self) {
        self.arrived += 1;
        self.next = match self.arrivals {
            // Computed from the count, because summing intervals would accumulate rounding errors.
            Arrivals::Constant => Duration::from_secs_f64(self.arrived as f64 / self.rate),
            Arrivals::Poisson => {
                let gap = -(1.0 - self.random.unit()).ln() / self.rate;
                self.next + Duration::from_secs_f64(gap)
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// The number of queued operations, and the times at which the shed ones were due.
    fn advance(schedule: &mut Schedule, now: Duration) -> (usize, Vec<Duration>) {
        let mut shed = Vec::new();
        (schedule.advance(now, |due| shed.push(due)), shed)
    }

    fn constant(rate: f64, max_outstanding: usize) -> Schedule {
        Schedule::new(Arrivals::Constant, rate, max_outstanding, SECOND, 1)
    }

    #[test]
    fn constant_arrivals_have_equal_gaps() {
        let mut schedule = constant(4.0, 10);
        assert_eq!(advance(&mut schedule, SECOND), (4, vec![]));
        assert_eq!(schedule.next_at(), None);
        let begun: Vec<_> = std::iter::from_fn(|| schedule.begin()).collect();
        assert_eq!(begun, [ms(0), ms(250), ms(500), ms(750)]);
    }

    #[test]
    fn poisson_arrivals_have_the_rate_and_exponential_gaps() {
        let end = SECOND * 10;
        let mut schedule = Schedule::new(Arrivals::Poisson, 1_000.0, usize::MAX, end, 1);
        advance(&mut schedule, end);
        let at: Vec<_> = std::iter::from_fn(|| schedule.begin()).collect();
        assert!((9_600..10_400).contains(&at.len()), "{}", at.len());
        // In a Poisson process, a fraction 1/e of the intervals is longer than the mean.
        let long = at.windows(2).filter(|pair| pair[1] - pair[0] > ms(1)).count();
        assert!((3_300..4_100).contains(&long), "{long}");
    }

    #[test]
    fn operations_above_the_limit_are_shed() {
        let mut schedule = constant(10.0, 3);
        assert_eq!(advance(&mut schedule, ms(100)), (2, vec![]));
        assert_eq!(schedule.begin(), Some(ms(0)));
        assert_eq!(advance(&mut schedule, ms(300)), (1, vec![ms(300)]));
        schedule.ended();
        assert_eq!(advance(&mut schedule, ms(500)), (1, vec![ms(500)]));
        assert_eq!(schedule.stop(), [ms(100), ms(200), ms(400)]);
        assert_eq!(advance(&mut schedule, SECOND), (0, vec![]));
    }

    /// The latencies with one connection to a server that takes a millisecond for an operation, and stalls once.
    fn latencies(stall: Duration) -> Vec<Duration> {
        let mut schedule = constant(500.0, 1_000);
        let mut now = Duration::ZERO;
        let mut latencies = Vec::new();
        loop {
            advance(&mut schedule, now);
            if let Some(due) = schedule.begin() {
                now += if latencies.len() == 100 { stall } else { ms(1) };
                schedule.ended();
                latencies.push(now - due);
            } else if let Some(next) = schedule.next_at() {
                now = next;
            } else {
                return latencies;
            }
        }
    }

    #[test]
    fn a_stall_delays_all_operations_that_were_due_during_it() {
        assert!(latencies(ms(1)).iter().all(|&latency| latency == ms(1)));
        let latencies = latencies(ms(200));
        assert_eq!(latencies.len(), 500, "no operation is missing");
        // In a closed loop one operation would be slow. Here 100 were due during the stall, and 100 more
        // before the backlog was done.
        let slow = latencies.iter().filter(|&&latency| latency > ms(1)).count();
        assert!((190..=210).contains(&slow), "{slow}");
        assert_eq!(latencies.iter().max(), Some(&ms(200)));
    }

    proptest! {
        #[test]
        fn every_arrival_is_queued_started_or_shed(
            poisson: bool,
            rate in 1.0..5_000.0f64,
            max_outstanding in 1..50usize,
            steps in prop::collection::vec((0..100u64, 0..10usize, 0..10usize), 0..50),
        ) {
            let arrivals = if poisson { Arrivals::Poisson } else { Arrivals::Constant };
            let mut schedule = Schedule::new(arrivals, rate, max_outstanding, SECOND, 5);
            let mut now = Duration::ZERO;
            let mut due = 0;
            let mut begun = 0;
            let mut running = 0;
            let mut shed = 0usize;
            for (pass, begin, end) in steps {
                now += ms(pass);
                due += schedule.advance(now, |_| shed += 1);
                for _ in 0..begin {
                    if let Some(at) = schedule.begin() {
                        prop_assert!(at <= now);
                        begun += 1;
                        running += 1;
                    }
                }
                for _ in 0..end.min(running) {
                    schedule.ended();
                    running -= 1;
                }
                prop_assert!(due - begun + running <= max_outstanding);
                prop_assert!(schedule.next_at().is_none_or(|at| at > now));
            }
            prop_assert_eq!(schedule.stop().len(), due - begun);
            prop_assert_eq!(schedule.arrived, (due + shed) as u64 + u64::from(poisson));
        }
    }
}
