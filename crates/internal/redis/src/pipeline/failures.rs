//! Keeps commands from running after one that the store has failed, or after their client has given up.
//!
//! Redis would have executed the failed command, so the later ones may depend on it. The protocol does not mark the end of a pipeline, so
//! a failure is remembered until the client may know of it. An unordered pipeline cancels only the announcements after a write of data.

use quorate_planted::planted;

use super::{MAX_COMMANDS, Pipeline, State, unordered::Role};
use crate::{CommandSpec, Reply, error};

const CANCELLED: Reply = error::fixed(
    "TRYAGAIN an earlier command of this pipeline has failed, so this one was not executed",
);
const GIVEN_UP: Reply = error::fixed(
    "TRYAGAIN the client has closed the connection after a timeout, so this command was not executed",
);

#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The slot of the newest command that has failed, while further commands may have been sent without knowing that.
    failed: Option<u64>,
    has_given_up: bool,
}

impl<T> Pipeline<T> {
    /// Notes the reply that is about to be [added](Self::push_reply), in case the store has failed its command. `spec` is `None` if the
    /// request was not parsed.
    #[inline]
    pub fn note_rejection(&mut self, spec: Option<&CommandSpec>, reply: &Reply) {
        if reply.is_store_error() && ![CANCELLED, GIVEN_UP].contains(reply) {
            let writes_data = spec.is_none_or(|it| it.is_write() || it.name() == "exec");
            self.note_failure(self.next_slot(), writes_data);
        }
    }

    /// The error for a command that uses keys outside the pipeline, such as `FLUSHDB`, if it must not run now.
    #[must_use]
    pub fn cancellation(&self) -> Option<Reply> {
        self.cancellation_of(|| false)
    }

    /// The error for a request that is added now, if it must not run.
    #[inline]
    pub(super) fn cancellation_of(&self, announces: impl FnOnce() -> bool) -> Option<Reply> {
        if self.failures.has_given_up {
            return Some(GIVEN_UP);
        }
        let failed = self.failures.failed?;
        // Other commands of an unordered pipeline still run, so on a connection that many threads share, the input may never run dry.
        let is_recent = self.next_slot() - failed <= MAX_COMMANDS as u64;
        if self.is_ordered || (is_recent && announces()) { Some(CANCELLED) } else { None }
    }

    /// Whether commands are cancelled because of an error that has been taken. The caller must then call
    /// [`forget_failure`](Self::forget_failure) as soon as no further command has begun to arrive, and no `MULTI` is open.
    #[inline]
    #[must_use]
    pub fn has_reported_failure(&self) -> bool {
        self.failures.failed.is_some_and(|it| it < self.first)
    }

    /// Lets the commands run that arrive from now on, because their client may know of the failure.
    pub const fn forget_failure(&mut self) {
        self.failures.failed = None;
    }

    /// Cancels all requests that have not started, now and later, because the client has given up. It may have sent them again on another
    /// connection. The caller must keep the running jobs from starting to commit.
    pub fn give_up(&mut self) {
        self.failures.has_given_up = true;
        self.stop_retries();
        self.cancel_waiting();
    }

    /// Whether a request that may write has no outcome yet.
    #[must_use]
    pub fn has_open_write(&self) -> bool {
        self.slots.iter().any(|it| it.state.request().is_some_and(|it| !it.plan.is_read_only()))
    }

    pub(super) const fn has_given_up(&self) -> bool {
        self.failures.has_given_up
    }

    #[cold]
    pub(super) fn cancel_waiting(&mut self) {
        self.cancel_from(self.first, &GIVEN_UP, |_| true);
    }

    /// Cancels the requests that may depend on the one in this slot.
    #[cold]
    pub(super) fn note_failure(&mut self, number: u64, writes_data: bool) {
        planted!(CommandFollowsFailure, return);
        let is_ordered = self.is_ordered;
        // The attempt of a blocking command may be repeated.
        if self.blocked.is_some() || !(is_ordered || writes_data) {
            return;
        }
        self.failures.failed = self.failures.failed.max(Some(number));
        let announces = |state: &State| match state.request() {
            Some(request) => Role::of(&request.plan).announces,
            None => state.publishes(),
        };
        self.cancel_from(number + 1, &CANCELLED, |it| is_ordered || announces(it));
    }

    /// Fails the selected requests from a slot on that have not begun to take effect.
    fn cancel_from(&mut self, from: u64, error: &Reply, is_selected: impl Fn(&State) -> bool) {
        for number in from..self.next_slot() {
            let slot = self.slot(number);
            let is_waiting = match &slot.state {
                State::Open(request) => !request.is_running,
                State::Done(reply) => reply.publishes() && !slot.may_have_written,
                State::Executed(_, replies) => replies.is_empty(),
                State::Blocked { .. } => false,
            };
            if is_waiting && is_selected(&slot.state) {
                self.set_state(number, State::Done(error.clone()));
                self.ready.clear();
            }
        }
    }
}
