use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use crate::{LoadOperation, latency::Latencies};

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OperationOutcome {
    /// It succeeded.
    Done,
    /// It was a successful read of an absent key.
    Absent,
    Failed(OperationFailure),
}

/// A failed operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OperationFailure {
    /// The error's category in the report, from a small set.
    pub(crate) kind: String,
    /// The description of the error.
    pub(crate) detail: String,
    /// The time since the request was sent.
    pub(crate) took: Duration,
}

impl OperationFailure {
    /// The error category for writes whose outcome is unknown.
    pub(crate) const INDETERMINATE: &str = "indeterminate";

    pub(crate) fn is_indeterminate(&self) -> bool {
        self.kind == Self::INDETERMINATE
    }
}

/// The results of one second of the measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Second {
    /// The number of the second, from 0.
    pub second: usize,
    /// Operations that succeeded in this second.
    pub done: u64,
    /// Operations that failed in this second.
    pub failed: u64,
    /// Operations due in this second that were shed.
    pub shed: u64,
    /// The median latency of successful operations, excluding those scheduled during the warm-up.
    pub p50_us: u64,
    /// The 99th percentile latency of successful operations.
    pub p99_us: u64,
    /// The maximum latency of successful operations.
    pub max_us: u64,
}

/// The counters of one kind of operation.
#[derive(Clone)]
pub(crate) struct OperationTally {
    pub(crate) done: u64,
    /// Operations that succeeded during the measurement, including those that were due in the warm-up.
    /// The throughput follows from this number.
    pub(crate) done_in_time: u64,
    pub(crate) failed: u64,
    pub(crate) absent: u64,
    pub(crate) latencies: Latencies,
}

/// The failed operations with one kind of error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Errors {
    /// The number of operations that failed with this kind of error.
    pub count: u64,
    /// The description of the first error.
    pub first: String,
    /// The median time to failure. Even in an open loop it is measured from when the request was
    /// sent, so that it shows how quickly a node rejects requests.
    pub p50_us: u64,
    /// The 99th percentile of the time to failure.
    pub p99_us: u64,
    /// The maximum time to failure.
    pub max_us: u64,
}

/// The counters of one kind of error.
struct ErrorTally {
    count: u64,
    first: String,
    latencies: Latencies,
}

/// The outcomes of all operations of a run, including its warm-up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RunTotals {
    pub(crate) acknowledged: u64,
    pub(crate) indeterminate: u64,
}

/// The counters of a run. Durations are measured from the start of the run.
///
/// Latencies and totals include the operations that were due in the measurement, even if they end after it.
/// Throughput includes the operations that ended in the measurement, even if they were due in the warm-up.
pub(crate) struct Tally {
    from: Duration,
    to: Duration,
    pub(crate) operations: BTreeMap<LoadOperation, OperationTally>,
    errors: BTreeMap<String, ErrorTally>,
    pub(crate) shed: u64,
    pub(crate) not_begun: u64,
    pub(crate) totals: RunTotals,
    seconds: Vec<Second>,
    /// The latencies of the last element of `seconds`.
    current: Latencies,
}

impl OperationTally {
    fn new() -> Self {
        let latencies = Latencies::new();
        Self { done: 0, done_in_time: 0, failed: 0, absent: 0, latencies }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.done += other.done;
        self.done_in_time += other.done_in_time;
        self.failed += other.failed;
        self.absent += other.absent;
        self.latencies.merge(&other.latencies);
    }
}

impl Tally {
    /// Measures from `from` to `to`.
    pub(crate) fn new(from: Duration, to: Duration) -> Self {
        Self {
            from,
            to,
            operations: BTreeMap::new(),
            errors: BTreeMap::new(),
            shed: 0,
            not_begun: 0,
            totals: RunTotals::default(),
            seconds: Vec::new(),
            current: Latencies::new(),
        }
    }

    /// Counts an operation that was due at `due` and ended at `now`.
    pub(crate) fn ended(
        &mut self,
        operation: LoadOperation,
        due: Duration,
        now: Duration,
        outcome: OperationOutcome,
    ) {
        match &outcome {
            OperationOutcome::Done | OperationOutcome::Absent => self.totals.acknowledged += 1,
            OperationOutcome::Failed(failure) => {
                self.totals.indeterminate += u64::from(failure.is_indeterminate());
            }
        }
        if now < self.from {
            return;
        }
        let was_due = due >= self.from;
        let in_time = now < self.to;
        if in_time {
            self.extend_to(now);
        }
        let second = self.seconds.last_mut().filter(|_| in_time);
        let tally = self.operations.entry(operation).or_insert_with(OperationTally::new);
        if let OperationOutcome::Failed(failure) = outcome {
            if let Some(second) = second {
                second.failed += 1;
            }
            if !was_due {
                return;
            }
            tally.failed += 1;
            let errors = self.errors.entry(failure.kind).or_insert_with(|| ErrorTally {
                count: 0,
                first: failure.detail,
                latencies: Latencies::new(),
            });
            errors.count += 1;
            errors.latencies.record(failure.took);
            return;
        }
        if let Some(second) = second {
            tally.done_in_time += 1;
            second.done += 1;
        }
        if !was_due {
            return;
        }
        let latency = now.saturating_sub(due);
        tally.done += 1;
        tally.absent += u64::from(outcome == OperationOutcome::Absent);
        tally.latencies.record(latency);
        if in_time {
            self.current.record(latency);
        }
    }

    /// Counts an operation that was due at `due` and was shed.
    pub(crate) fn shed(&mut self, due: Duration) {
        if due < self.from || due >= self.to {
            return;
        }
        self.shed += 1;
        self.extend_to(due);
        // The call may come after the second in which the operation was due.
        let second = usize::try_from((due - self.from).as_secs()).unwrap_or(usize::MAX);
        if let Some(second) = self.seconds.get_mut(second) {
            second.shed += 1;
        }
    }

    /// Counts an operation that was due at `due` and had not started at the end of the run.
    pub(crate) fn not_begun(&mut self, due: Duration) {
        self.not_begun += u64::from(due >= self.from);
    }

    /// Ends the measurement early, at `now`.
    pub(crate) fn cut(&mut self, now: Duration) {
        self.to = self.to.min(now.max(self.from));
    }

    /// The duration of the measurement.
    pub(crate) fn measured(&self) -> Duration {
        self.to - self.from
    }

    /// The per-second results that are complete at `now`, or all of them once the measurement has
    /// ended.
    pub(crate) fn seconds(&mut self, now: Duration) -> &[Second] {
        if now >= self.to {
            let last = self.to.saturating_sub(Duration::from_nanos(1));
            if last >= self.from {
                self.extend_to(last);
            }
            self.close_second();
            return &self.seconds;
        }
        if now >= self.from {
            self.extend_to(now);
        }
        &self.seconds[..self.seconds.len().saturating_sub(1)]
    }

    /// The failed operations by kind of error.
    pub(crate) fn errors(&self) -> BTreeMap<String, Errors> {
        let errors = self.errors.iter().map(|(kind, ErrorTally { count, first, latencies })| {
            let p50_us = latencies.at(0.5);
            let p99_us = latencies.at(0.99);
            let count = *count;
            let first = first.clone();
            let max_us = latencies.max();
            (kind.clone(), Errors { count, first, p50_us, p99_us, max_us })
        });
        errors.collect()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.operations.values().map(|tally| tally.failed).sum()
    }

    /// Appends seconds up to that of `now`.
    fn extend_to(&mut self, now: Duration) {
        let second = usize::try_from(now.saturating_sub(self.from).as_secs());
        let second = second.unwrap_or(usize::MAX);
        while self.seconds.len() <= second {
            self.close_second();
            self.current.clear();
            self.seconds.push(Second { second: self.seconds.len(), ..Second::default() });
        }
    }

    fn close_second(&mut self) {
        if let Some(last) = self.seconds.last_mut().filter(|_| !self.current.is_empty()) {
            last.p50_us = self.current.at(0.5);
            last.p99_us = self.current.at(0.99);
            last.max_us = self.current.max();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// One second of warm-up, then three of measurement.
    fn tally() -> Tally {
        Tally::new(ms(1_000), ms(4_000))
    }

    fn failed(kind: &str, detail: &str) -> OperationOutcome {
        OperationOutcome::Failed(OperationFailure {
            kind: kind.to_owned(),
            detail: detail.to_owned(),
            took: ms(5),
        })
    }

    #[test]
    fn operations_due_in_the_warm_up_count_only_for_the_throughput() {
        let mut tally = tally();
        tally.ended(LoadOperation::Get, ms(900), ms(999), OperationOutcome::Done);
        tally.ended(LoadOperation::Get, ms(999), ms(1_500), OperationOutcome::Done);
        tally.ended(LoadOperation::Get, ms(999), ms(2_500), failed("rejected", ""));
        tally.ended(LoadOperation::Get, ms(999), ms(4_000), OperationOutcome::Done);
        tally.shed(ms(999));
        tally.not_begun(ms(999));
        let get = &tally.operations[&LoadOperation::Get];
        assert_eq!((get.done, get.done_in_time, get.failed, get.latencies.max()), (0, 1, 0, 0));
        assert_eq!((tally.errors().len(), tally.shed, tally.not_begun), (0, 0, 0));
        let seconds: Vec<_> =
            tally.seconds(ms(4_000)).iter().map(|it| (it.done, it.failed)).collect();
        assert_eq!(seconds, [(1, 0), (0, 1), (0, 0)]);
    }

    #[test]
    fn operations_that_end_after_the_measurement_count_in_the_total_only() {
        let mut tally = tally();
        tally.ended(LoadOperation::Get, ms(1_000), ms(1_002), OperationOutcome::Done);
        tally.ended(LoadOperation::Get, ms(3_999), ms(6_000), OperationOutcome::Absent);
        let get = &tally.operations[&LoadOperation::Get];
        assert_eq!((get.done, get.done_in_time, get.absent), (2, 1, 1));
        assert_eq!(get.latencies.max(), 2_001_000);
        let done: Vec<_> = tally.seconds(ms(6_000)).iter().map(|second| second.done).collect();
        assert_eq!(done, [1, 0, 0], "seconds without operations are listed");
    }

    #[test]
    fn each_second_has_its_own_latencies() {
        let mut tally = tally();
        tally.ended(LoadOperation::Get, ms(1_100), ms(1_101), OperationOutcome::Done);
        tally.ended(LoadOperation::Put, ms(1_000), ms(3_100), OperationOutcome::Done);
        tally.ended(LoadOperation::Put, ms(3_100), ms(3_105), failed("timed out", "late"));
        tally.shed(ms(2_950));
        let second = |second| Second { second, ..Second::default() };
        let one = |second, us| Second {
            done: 1,
            p50_us: us,
            p99_us: us,
            max_us: us,
            ..Second { second, ..Second::default() }
        };
        let expected = [one(0, 1_000), Second { shed: 1, ..second(1) }];
        assert_eq!(tally.seconds(ms(3_200)), expected, "the third second is not complete");
        let third = Second { failed: 1, max_us: 2_100_000, ..one(2, 2_100_000) };
        let seconds = tally.seconds(ms(4_000));
        assert_eq!((seconds.len(), seconds[2].failed, seconds[2].done), (3, third.failed, 1));
        assert_eq!(seconds[2].max_us, third.max_us);
    }

    #[test]
    fn errors_are_counted_by_kind_and_the_first_is_kept() {
        let mut tally = tally();
        for detail in ["one", "two"] {
            tally.ended(LoadOperation::Put, ms(1_000), ms(1_001), failed("rejected", detail));
        }
        let rejected = Errors {
            count: 2,
            first: "one".to_owned(),
            p50_us: 5_000,
            p99_us: 5_000,
            max_us: 5_000,
        };
        assert_eq!(tally.errors(), BTreeMap::from([("rejected".to_owned(), rejected)]));
        assert_eq!(tally.failed(), 2);
        assert!(tally.operations[&LoadOperation::Put].latencies.is_empty());
    }

    #[test]
    fn a_measurement_can_end_early() {
        let mut tally = tally();
        tally.cut(ms(2_500));
        assert_eq!(tally.measured(), ms(1_500));
        assert_eq!(tally.seconds(ms(2_500)).len(), 2);
        let mut tally = self::tally();
        tally.cut(ms(500));
        assert_eq!((tally.measured(), tally.seconds(ms(600)).len()), (Duration::ZERO, 0));
    }
}
