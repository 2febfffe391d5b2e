//! Passes the outcome of a job to its requests.
//!
//! A job with several requests that fails without effect does not say which of them is at fault. They then run again, first one alone,
//! and twice as many after each success. So the earlier ones succeed, and only the cause gets the error.

use std::time::Instant;

use quorate_planted::planted;

use super::{MAX_COMMANDS, Pipeline, State, unordered::Role};
use crate::{Command, Completion, Job, Reply, Work, error, retry::is_temporary};

/// Unlike [`Reply::NO_MEMORY`], this is retried: a pop holds no memory between its attempts, and an error would end its worker.
const POP_LACKS_MEMORY: Reply =
    error::fixed("TRYAGAIN overloaded: the memory for this queue did not become free in time");

/// The size of replies that a job aims at, estimated from the previous job. Larger jobs would often exceed the limit on replies.
const TARGET_REPLY_BYTES: usize = 2 << 20;

impl<T> Pipeline<T> {
    /// Records how a job has ended. Returns `false` if its requests will run again.
    pub fn end_job(&mut self, job: Job, mut completion: Completion, now: Instant) -> bool {
        planted!(UnknownOutcomeRetried, {
            if let Completion::Unknown(_) = completion {
                completion = Completion::Rejected(Reply::error("TRYAGAIN", "unknown"));
            }
        });
        let commands = job.work.commands();
        if matches!(&completion, Completion::Rejected(error) if *error == Reply::NO_MEMORY)
            && !commands.is_empty()
            && commands.iter().all(Command::is_pop)
        {
            completion = Completion::Rejected(POP_LACKS_MEMORY);
        }
        let is_shared = job.members.len() > 1;
        let runs_again = match &completion {
            Completion::Applied(_) => {
                self.note_script_run(&job);
                false
            }
            Completion::WatchFailed | Completion::Unknown(_) => false,
            Completion::Rejected(error) if is_temporary(error) => {
                // Any key can have failed a merged transaction, so its requests are retried in smaller jobs until their deadline.
                let is_of_any_key = is_shared && matches!(job.work, Work::Transaction(_));
                if !is_of_any_key || self.is_out_of_time(&job, now) {
                    return self.retry_or_fail(job, error.clone(), now);
                }
                true
            }
            Completion::Rejected(_) => is_shared,
            Completion::Aborted(error) => is_shared || self.widen(&job, error),
        };
        if runs_again {
            self.take_back(&job.members);
            if is_shared {
                self.max_members = 1;
            }
        } else {
            self.finish(&job, completion);
        }
        if self.has_given_up() {
            self.cancel_waiting();
        }
        !runs_again
    }

    /// Gives the requests of a job their replies.
    pub(super) fn finish(&mut self, job: &Job, completion: Completion) {
        let Completion::Applied(replies) = completion else {
            self.running -= 1;
            return job.members.iter().for_each(|it| self.fail(*it, &completion));
        };
        let reply_bytes: usize = replies.iter().map(Reply::size_bytes).sum();
        let mut replies = replies.into_iter();
        let mut answered = 0;
        // A batch of reads can end early.
        while let Some(&number) = job.members.get(answered)
            && let count = self.request(number).plan.commands().len()
            && count <= replies.len()
        {
            self.succeed(number, replies.by_ref().take(count));
            answered += 1;
        }
        self.take_back(&job.members[answered..]);
        let proven = if answered < job.members.len() { answered } else { self.max_members };
        let by_size = answered * TARGET_REPLY_BYTES / reply_bytes.max(1);
        self.max_members = (2 * proven).min(by_size).clamp(1, MAX_COMMANDS);
    }

    fn succeed(&mut self, number: u64, mut replies: impl Iterator<Item = Reply>) {
        let plan = &mut self.request_mut(number).plan;
        let may_have_written = !plan.is_read_only();
        // `Role::of` cannot recognize a `MULTI` once its steps have been taken.
        let is_multi = plan.steps.is_some();
        let state = match plan.steps.take() {
            Some(steps) => State::Executed(steps, replies.collect()),
            None => State::Done(replies.next().expect("one reply per command")),
        };
        let has_failed = match &state {
            State::Executed(_, replies) => replies.iter().any(Reply::is_store_error),
            State::Done(reply) => reply.is_store_error(),
            State::Open(_) | State::Blocked { .. } => false,
        };
        if has_failed {
            let writes_data = if is_multi { may_have_written } else { Role::of(plan).writes_data };
            self.note_failure(number, writes_data);
        }
        self.complete(number, state, may_have_written);
    }

    fn fail(&mut self, number: u64, completion: &Completion) {
        let plan = &self.request(number).plan;
        let is_in_doubt = matches!(completion, Completion::Unknown(_)) && !plan.is_read_only();
        let reply = match completion {
            Completion::Applied(_) => unreachable!("the job has failed"),
            Completion::WatchFailed => Reply::NullArray,
            Completion::Aborted(error) | Completion::Rejected(error) => error.clone(),
            Completion::Unknown(cause) if is_in_doubt => Reply::indeterminate(cause),
            // A read may have been merged with a write.
            Completion::Unknown(cause) => Reply::error("TRYAGAIN", cause),
        };
        if *completion != Completion::WatchFailed {
            self.note_failure(number, Role::of(plan).writes_data);
        }
        self.complete(number, State::Done(reply), is_in_doubt);
    }

    fn complete(&mut self, number: u64, mut state: State, may_have_written: bool) {
        if self.discards_replies && self.blocked.is_none() && state.is_only_for_client() {
            state = State::Done(Reply::Null);
        }
        self.slot_mut(number).may_have_written = may_have_written;
        self.set_state(number, state);
    }
}
