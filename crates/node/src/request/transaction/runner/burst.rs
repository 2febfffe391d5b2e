//! Lets small transactions that reach a busy node in a burst share an attempt, and with it a pass and a commit.

use std::time::Duration;

use super::Runner;
use crate::context::{Context, routing::Timer};

/// With fewer open attempts, every transaction starts at once.
const BUSY_ATTEMPTS: usize = 4;
/// A transaction belongs to a burst if an attempt has begun within this time. It waits for at most as long.
const BURST_TIME: Duration = Duration::from_millis(1);
/// With these limits, a burst fits into one attempt that is exempt from the write budget.
const MAX_TRANSACTIONS: usize = 32;
const MAX_KEYS_EACH: usize = 16;
const MAX_BYTES_EACH: usize = 2 << 10;

impl Runner {
    /// Starts a new transaction that needs locks, or lets it wait for the rest of its burst.
    pub(super) fn start_writer(&mut self, request: u64, cx: &mut Context<'_>) {
        let (member, now) = (&self.members[&request], cx.now.instant);
        // Under contention, a larger attempt would hold more keys while it waits for one.
        let may_wait = member.keys.len() <= MAX_KEYS_EACH
            && member.write_bytes() <= MAX_BYTES_EACH
            && !member.program.has_script()
            && self.contended.is_empty()
            && self.waiting.requests().nth(MAX_TRANSACTIONS - 1).is_none();
        let is_burst = self.locking.len() + self.awaited().count() >= BUSY_ATTEMPTS
            && self.locking.values().any(|id| now < self.running[id].began + BURST_TIME);
        let age = member.age;
        if may_wait && is_burst && self.burst_until.is_none() {
            cx.replace_timer(&mut self.burst_until, now + BURST_TIME, Timer::Burst);
        } else if !may_wait {
            // It must not overtake the transactions that are waiting.
            self.end_burst(cx);
        }
        self.wait(request, cx);
        if self.burst_until.is_none() {
            self.start_attempt(age, cx);
        }
    }

    /// Starts the transactions that wait for the rest of their burst.
    pub(in crate::request::transaction) fn end_burst(&mut self, cx: &mut Context<'_>) {
        if self.burst_until.is_some() {
            self.dispatch(cx);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use quorate_redis::{
        Command, Database,
        internal::{MultiOperation, Rights},
    };

    use super::*;
    use crate::{
        api::step::{JournalState, Step, StepResult},
        request::{
            TimeoutScale,
            transaction::{
                StepReply,
                program::{Body, Program},
            },
        },
        testing::{MS, Surroundings},
    };

    /// Starts an `MSET` of two keys, and returns the number of locks that are requested.
    fn start(runner: &mut Runner, request: u64, cx: &mut Context<'_>) -> usize {
        let line = format!("MSET a{request} 1 b{request} 1");
        let command =
            Command::new(line.split(' ').map(|it| Bytes::from(it.to_owned())).collect()).unwrap();
        let scope = (Database::default(), Rights { prefix: Bytes::new(), may_write: true });
        let body = Body::Redis(Arc::new(MultiOperation::new(scope, vec![command], Vec::new())));
        runner.start(request, Program::new(body), 800 * MS, TimeoutScale::FIXED, cx);
        count_locks(runner, cx)
    }

    /// Lets the runner take its journals, and counts the locks that it then requests.
    fn count_locks(runner: &mut Runner, cx: &mut Context<'_>) -> usize {
        let mut locks = 0;
        while let Some(step) = runner.poll_step() {
            locks += usize::from(matches!(step.operation.step(), Some(Step::Lock(_))));
            if matches!(step.operation.step(), Some(Step::Take)) {
                let taken = StepReply::Applied(StepResult::Journal(JournalState::default()));
                runner.step_ended(step.header.request, Ok(taken), cx);
            }
        }
        locks
    }

    #[test]
    fn a_burst_shares_one_attempt_once_the_node_is_busy() {
        let (mut surroundings, mut runner) = (Surroundings::new(3), Runner::default());
        let cx = &mut surroundings.context();
        let locks: Vec<_> = (0..8).map(|request| start(&mut runner, request, cx)).collect();
        assert_eq!(locks, [2, 2, 2, 2, 0, 0, 0, 0]);
        runner.end_burst(cx);
        assert_eq!((count_locks(&mut runner, cx), runner.counters().attempts), (8, 5));
        surroundings.pass(BURST_TIME);
        assert_eq!(start(&mut runner, 8, &mut surroundings.context()), 2, "it arrives alone");
        runner.verify();
    }
}
