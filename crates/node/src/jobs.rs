//! The work that a driver may run on another thread: a round's operations, a pass of transactions, or the read of a tree.
//!
//! Its types wrap the state of those three parts, and appear in inputs and outputs. So this file stands outside the order of the parts.

use std::time::{Duration, Instant};

use quorate_redis::{Environment, ScriptClock, ScriptEngine, Workload};

use crate::{
    KeyOperation,
    context::{clock::NodeClock, trees::ReadResult},
    rounds::evaluation::{Attempt, Evaluation},
    transactions::{Pass, Run},
    trees::reads::ReadWork,
};

/// The limit of [`EvaluationJob::delay`]. Nodes whose clocks differ by more follow the majority's clock.
const MAX_DELAY_MS: u64 = 50;

/// The work of an [`Output::Evaluate`](crate::Output::Evaluate).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvaluationJob {
    pub(crate) work: Work,
    pub(crate) deadline: Instant,
    delay: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Round { attempt: Box<Attempt>, operations: Vec<(u64, KeyOperation)> },
    Transactions(Box<Pass>),
    Read(Box<ReadWork>),
}

/// The result of an [`EvaluationJob`], for [`Input::Evaluated`](crate::Input::Evaluated).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evaluated(pub(crate) WorkResult);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WorkResult {
    Round(Box<Attempt>, Evaluation),
    Transactions(Run),
    Read(ReadResult),
}

impl EvaluationJob {
    pub(crate) fn new(
        attempt: Attempt,
        operations: Vec<(u64, KeyOperation)>,
        deadline: Instant,
        clock: &NodeClock,
    ) -> Self {
        let mut redis = operations.iter().filter_map(|(_, it)| it.redis());
        let previous = attempt.recent_other_writer().filter(|_| redis.any(|it| it.calls_time()));
        // Offsets are measured in whole milliseconds, by two clocks.
        let delay_ms = previous.map_or(0, |node| {
            clock.offset_ms(node).map_or(MAX_DELAY_MS, |ms| ms.unsigned_abs() + 2).min(MAX_DELAY_MS)
        });
        let work = Work::Round { attempt: Box::new(attempt), operations };
        Self { work, deadline, delay: Duration::from_millis(delay_ms) }
    }

    pub(crate) fn of_pass(pass: Pass, deadline: Instant, clock: &NodeClock) -> Self {
        // Any node may have run the previous transaction of these keys.
        let calls_time = pass.redis_operations().any(|it| it.calls_time());
        let delay_ms = if calls_time { clock.max_offset_ms().min(MAX_DELAY_MS) } else { 0 };
        Self {
            work: Work::Transactions(Box::new(pass)),
            deadline,
            delay: Duration::from_millis(delay_ms),
        }
    }

    pub(crate) fn of_read(read: ReadWork, deadline: Instant) -> Self {
        Self { work: Work::Read(Box::new(read)), deadline, delay: Duration::ZERO }
    }

    /// How long the driver waits before it runs the job. When the coordinator of a key changes, this lets the new one's clock
    /// pass the `TIME` that scripts have seen on the previous one.
    #[doc(hidden)]
    #[must_use]
    pub const fn delay(&self) -> Duration {
        self.delay
    }

    /// The client and the script whose share of the workers the job uses.
    #[doc(hidden)]
    #[must_use]
    pub fn workload(&self) -> Workload {
        match &self.work {
            Work::Round { operations, .. } => Workload::of(
                operations.iter().filter_map(|(_, it)| it.redis()).flat_map(|it| it.commands()),
            ),
            Work::Transactions(pass) => {
                Workload::of(pass.redis_operations().flat_map(|it| it.commands()))
            }
            Work::Read(read) => read.workload(),
        }
    }

    /// The key of the job's Redis commands; `None` if they are transactions.
    #[doc(hidden)]
    #[must_use]
    pub fn redis_key(&self) -> Option<&[u8]> {
        let Work::Round { operations, .. } = &self.work else { return None };
        operations.iter().find_map(|(_, it)| Some(it.redis()?.key().as_ref()))
    }

    /// After this time, all operations of the job have timed out, and the driver may drop it.
    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Does the work. `elapsed` returns the time since the call began.
    #[must_use]
    pub fn run(
        self,
        scripts: Option<&dyn ScriptEngine>,
        elapsed: &dyn Fn() -> Duration,
    ) -> Evaluated {
        let time = match &self.work {
            Work::Round { attempt, .. } => attempt.time,
            Work::Transactions(pass) => pass.time,
            Work::Read(read) => read.time,
        };
        let clock = ScriptClock::default();
        let now_us = time.earliest_ms().saturating_mul(1000);
        let clock_us = || clock.next_us(now_us);
        let mut environment = Environment::new(0, 0);
        environment.scripts = scripts;
        environment.elapsed = elapsed;
        environment.clock_us = Some(&clock_us);
        self.run_in(&environment)
    }

    /// Does the work with the interpreter and the clocks of `environment`.
    #[doc(hidden)]
    #[must_use]
    pub fn run_in(self, environment: &Environment<'_>) -> Evaluated {
        Evaluated(match self.work {
            Work::Round { mut attempt, operations } => {
                let operations = operations.iter().map(|(id, operation)| (*id, operation));
                let evaluation = attempt.evaluate(operations, Some(environment));
                attempt.pages = None;
                WorkResult::Round(attempt, evaluation)
            }
            Work::Transactions(pass) => WorkResult::Transactions(pass.run(Some(environment))),
            Work::Read(read) => WorkResult::Read(read.run(Some(environment))),
        })
    }
}
