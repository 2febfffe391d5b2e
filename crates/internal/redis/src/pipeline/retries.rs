//! Gives operations that have had no effect further attempts, so that clients do not see a brief failure (`docs/design/redis.md`).
//!
//! An operation counts as running during its pause, so nothing overtakes it.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use quorate_planted::planted;

use super::{Batch, Pipeline, reads::KeyRead, transactions::TransactionBatch};
use crate::{
    Completion, Reply, Value,
    retry::{Deadline, Retry, is_temporary},
    split::{Cause, Ending},
};

/// An attempt of an operation, with its result.
#[derive(Debug)]
pub enum Attempt {
    /// See [`Pipeline::complete_read`].
    Read(KeyRead, Result<Option<Value>, Reply>),
    /// See [`Pipeline::complete`].
    Batch(Batch, Completion, Cause),
    /// See [`Pipeline::complete_transaction`].
    Transaction(TransactionBatch, Ending),
}

#[derive(Debug, Default)]
pub(super) struct Retries {
    pub(super) is_enabled: bool,
    pub(super) deadline: Deadline,
    /// The commands that have failed, by slot. Merged operations count for their oldest command.
    failing: BTreeMap<u64, Retry>,
    /// The failed attempts, each with the time of the next one.
    paused: Vec<(Instant, Attempt)>,
    /// When a command last failed at its deadline. While failures keep coming, they are final at once, because each would otherwise
    /// delay all later replies by another deadline.
    gave_up: Option<Instant>,
}

impl Attempt {
    /// Whether it runs a script.
    #[must_use]
    pub fn has_script(&self) -> bool {
        match self {
            Self::Read(..) => false,
            Self::Batch(batch, ..) => batch.operation.has_script(),
            Self::Transaction(batch, _) => batch.operation.has_script(),
        }
    }

    /// The slot of its oldest command and the error, if it has certainly had no effect.
    #[inline]
    fn rejection(&self) -> Option<(u64, &Reply)> {
        match self {
            Self::Read(read, Err(error)) => Some((read.slot(), error)),
            Self::Batch(batch, Completion::Rejected(error), _) => {
                Some((batch.parts[0].slot, error))
            }
            Self::Transaction(batch, Ending::Failed(it)) => Some((batch.slot(), &it.error)),
            _ => None,
        }
    }
}

impl Retries {
    /// The time of the next attempt of the command in `slot`, if it gets one. `first` is the oldest slot.
    fn schedule(&mut self, slot: u64, first: u64, error: &Reply, now: Instant) -> Option<Instant> {
        self.failing = self.failing.split_off(&first);
        if !self.is_enabled || !is_temporary(error) {
            return None;
        }
        let pause = if self.gave_up.is_some_and(|at| now < at + Deadline::default().total()) {
            None
        } else {
            self.failing.entry(slot).or_default().after(error, self.deadline, now)
        };
        self.gave_up = pause.is_none().then_some(now);
        Some(now + pause?)
    }
}

impl<T> Pipeline<T> {
    /// Enables further attempts. The caller must then call [`resume_retries`](Self::resume_retries) at
    /// [`next_wake`](Self::next_wake).
    #[must_use]
    pub const fn with_retries(mut self, is_enabled: bool) -> Self {
        self.retries.is_enabled = is_enabled;
        self
    }

    /// Whether a command that fails now may get another attempt.
    #[must_use]
    pub const fn has_retries(&self) -> bool {
        self.retries.is_enabled
    }

    /// Sets the deadline for the failures that are recorded next. It varies with the distance between the nodes, and with scripts.
    pub const fn set_deadline(&mut self, deadline: Deadline) {
        self.retries.deadline = deadline;
    }

    /// Lets the deadline of an attempt's command count from `start`, instead of from its first failure. Call it before
    /// [`end_attempt`](Self::end_attempt).
    pub fn date_back(&mut self, attempt: &Attempt, start: impl FnOnce(&T) -> Instant) {
        if let Some((slot, _)) = attempt.rejection().filter(|_| self.may_retry()) {
            let retry = self.retry_of(slot, start);
            self.retries.failing.insert(slot, retry);
        }
    }

    /// Whether a command that has no reply yet has had a failed attempt.
    #[inline]
    #[must_use]
    pub fn is_retrying(&self) -> bool {
        self.retries.failing.last_key_value().is_some_and(|(slot, _)| *slot >= self.first)
    }

    /// The part of its deadline that a batch has used for earlier attempts.
    #[must_use]
    pub fn age_of_batch(&self, batch: &Batch, now: Instant) -> Duration {
        let retry = self.retries.failing.get(&batch.parts[0].slot);
        retry.map_or(Duration::ZERO, |it| it.age(self.retries.deadline, now))
    }

    /// The part of its deadline that a transaction has used, including its waits and any earlier run as an operation on one key.
    /// `start` returns the start of a command's deadline, given its label.
    #[must_use]
    pub fn age_of_transaction(
        &self,
        batch: &TransactionBatch,
        start: impl FnOnce(&T) -> Instant,
        now: Instant,
    ) -> Duration {
        // The deadline of a blocking command starts with each turn.
        if self.has_blocking() {
            return Duration::ZERO;
        }
        self.retry_of(batch.slot(), start).age(self.retries.deadline, now)
    }

    fn retry_of(&self, slot: u64, start: impl FnOnce(&T) -> Instant) -> Retry {
        let first = || Retry::since(start(&self.slots[self.index_of(slot)].label));
        self.retries.failing.get(&slot).copied().unwrap_or_else(first)
    }

    const fn may_retry(&self) -> bool {
        self.retries.is_enabled && self.blocked.is_none()
    }

    /// Records how an attempt has ended. Returns `false` if the operation will get another one.
    #[inline]
    pub fn end_attempt(&mut self, mut attempt: Attempt, now: Instant) -> bool {
        planted!(UnknownOutcomeRetried, {
            if let Attempt::Batch(_, unknown @ Completion::Unknown(_), _) = &mut attempt {
                *unknown = Completion::Rejected(Reply::error("TRYAGAIN", "unknown"));
            }
        });
        // A blocked command gives up its turn before it tries again.
        let rejection = attempt.rejection().filter(|_| self.blocked.is_none());
        let next =
            rejection.and_then(|(slot, error)| self.retries.schedule(slot, self.first, error, now));
        match next {
            Some(at) => self.retries.paused.push((at, attempt)),
            None => self.complete_attempt(attempt),
        }
        next.is_none()
    }

    /// When the next pause or timeout ends.
    #[inline]
    #[must_use]
    pub fn next_wake(&self) -> Option<Instant> {
        match &self.blocked {
            Some(blocked) => blocked.next_wake(),
            None => self.retries.paused.iter().map(|(at, _)| *at).min(),
        }
    }

    /// Makes the operations whose pause has ended ready again.
    pub fn resume_retries(&mut self, now: Instant) {
        let due: Vec<_> = self.retries.paused.extract_if(.., |(at, _)| *at <= now).collect();
        let queued = if self.running >= self.max_running { self.ready.len() } else { 0 };
        for (_, attempt) in due {
            match attempt {
                Attempt::Read(read, _) => self.postpone_read(read),
                Attempt::Batch(batch, ..) => self.postpone(batch),
                Attempt::Transaction(batch, _) => self.postpone_transaction(batch),
            }
        }
        // The retries go first. Behind the rest of a long pipeline, they would miss their deadline.
        self.ready.rotate_left(queued);
    }

    /// Fails the operations that wait for another attempt, and allows no further ones.
    pub fn stop_retries(&mut self) {
        self.retries.is_enabled = false;
        for (_, attempt) in mem::take(&mut self.retries.paused) {
            self.complete_attempt(attempt);
        }
    }

    #[inline]
    fn complete_attempt(&mut self, attempt: Attempt) {
        match attempt {
            Attempt::Read(read, value) => self.complete_read(read, value),
            Attempt::Batch(batch, completion, cause) => {
                self.complete(batch, completion, cause);
            }
            Attempt::Transaction(batch, ending) => self.complete_transaction(batch, ending),
        }
    }
}
