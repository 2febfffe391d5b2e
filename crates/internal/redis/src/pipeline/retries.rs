//! Gives jobs that have had no effect further attempts, so that clients do not see a brief failure (`docs/design/redis.md`).
//!
//! A job counts as running during its pause, so nothing overtakes it.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use super::Pipeline;
use crate::{
    Completion, Job, Reply,
    retry::{Deadline, Retry},
};

#[derive(Debug, Default)]
pub(super) struct Retries {
    pub(super) is_enabled: bool,
    pub(super) deadline: Deadline,
    /// The requests that have failed, by slot. A job counts for its oldest request.
    failing: BTreeMap<u64, Retry>,
    paused: Vec<Paused>,
    /// When a request last failed at its deadline. While failures keep coming, they are final at once, because each would otherwise
    /// delay all later replies by another deadline.
    gave_up: Option<Instant>,
}

/// A job between two attempts.
#[derive(Debug)]
struct Paused {
    until: Instant,
    job: Job,
    error: Reply,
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

    /// Whether a command that has no reply yet has had a failed attempt.
    #[inline]
    #[must_use]
    pub fn is_retrying(&self) -> bool {
        self.retries.failing.last_key_value().is_some_and(|(slot, _)| *slot >= self.first)
    }

    /// The part of its deadline that the oldest request of a job has used, for its wait and for earlier attempts.
    #[must_use]
    pub fn age_of(&self, job: &Job, now: Instant) -> Duration {
        self.retry_of(job).age(self.retries.deadline, now)
    }

    pub(super) fn is_out_of_time(&self, job: &Job, now: Instant) -> bool {
        self.retry_of(job).is_lasting(self.retries.deadline, now)
    }

    fn retry_of(&self, job: &Job) -> Retry {
        let oldest = job.members[0];
        let first = || Retry::since(self.request(oldest).arrived);
        self.retries.failing.get(&oldest).copied().unwrap_or_else(first)
    }

    /// Pauses a job that has failed with a temporary error, or else returns `true` and lets its requests fail.
    #[cold]
    pub(super) fn retry_or_fail(&mut self, job: Job, error: Reply, now: Instant) -> bool {
        let Some(pause) = self.next_pause(&job, &error, now) else {
            self.finish(&job, Completion::Rejected(error));
            return true;
        };
        self.retries.paused.push(Paused { until: now + pause, job, error });
        false
    }

    fn next_pause(&mut self, job: &Job, error: &Reply, now: Instant) -> Option<Duration> {
        // A blocked command gives up its turn before it tries again.
        if !self.retries.is_enabled || self.blocked.is_some() {
            return None;
        }
        let retry = self.retry_of(job);
        let retries = &mut self.retries;
        retries.failing = retries.failing.split_off(&self.first);
        let pause = if retries.gave_up.is_some_and(|at| now < at + Deadline::default().total()) {
            None
        } else {
            retries.failing.entry(job.members[0]).or_insert(retry).after(
                error,
                retries.deadline,
                now,
            )
        };
        retries.gave_up = pause.is_none().then_some(now);
        pause
    }

    /// When the next pause or timeout ends.
    #[inline]
    #[must_use]
    pub fn next_wake(&self) -> Option<Instant> {
        match &self.blocked {
            Some(blocked) => blocked.next_wake(),
            None => self.retries.paused.iter().map(|it| it.until).min(),
        }
    }

    /// Makes the jobs whose pause has ended ready again. They go first, or they would miss their deadline behind a long pipeline.
    pub fn resume_retries(&mut self, now: Instant) {
        let due = Vec::from_iter(self.retries.paused.extract_if(.., |it| it.until <= now));
        due.into_iter().rev().for_each(|it| self.postpone(it.job));
    }

    /// Disables retries, and fails the jobs that are waiting for one.
    pub fn stop_retries(&mut self) {
        self.retries.is_enabled = false;
        for Paused { job, error, .. } in mem::take(&mut self.retries.paused) {
            self.finish(&job, Completion::Rejected(error));
        }
    }
}
