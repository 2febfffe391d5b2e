//! The state machine of a lock, from the first attempt to acquire it until it is released or lost. It
//! does no I/O and reads no clock.
//!
//! The lock is a key with a TTL and a value that is unique to one attempt. A renewal changes the key's
//! version. After a write with an unknown outcome the current version is therefore unknown, and an
//! atomic read shows whether the value is still this lock's.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use bytes::Bytes;
use quorate_backoff::Backoff;
use quorate_record::Version;
use tokio::time::Instant;

use super::LeaseLost;

/// The minimum time between two attempts on a lock that is taken. A long poll can return at once if
/// it reads a stale replica.
const MIN_ATTEMPT_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum duration of one long poll. Polls are not atomic, and can miss a release.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// The delay after a failed request. It doubles up to [`MAX_BACKOFF`], or a tenth of the TTL.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// The limit of the random pause after another client was faster to take a free lock. It doubles with every lost
/// race, so that only some of many waiters compete at each release.
const MIN_RACE_PAUSE: Duration = Duration::from_millis(100);
const MAX_RACE_PAUSE: Duration = Duration::from_secs(1);
/// The number of requests that may start after a timeout in order to settle an unknown outcome: one
/// read, and one renewal or delete.
const LATE_REQUESTS: u8 = 2;

/// A request for the key of a lock.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockRequest {
    /// Writes the value if the key has none.
    Create { value: Bytes, ttl: Duration },
    /// Waits until the key's version is not `known`, or until the request's timeout.
    Wait { known: Version },
    /// Reads the key with atomic consistency.
    Read,
    /// Sets the TTL if the value has the version `expected`.
    Renew { expected: Version, ttl: Duration },
    /// Deletes the value if it has the version `expected`.
    Delete { expected: Version },
}

/// The response to a [`LockRequest`].
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockResponse {
    /// A write has taken effect.
    Written(Version),
    /// The condition of a write has failed, because the value has this version.
    Refused(Version),
    /// A read or a wait has found a value.
    Found(Bytes, Version),
    /// A read, a wait or a conditional write has found no value.
    Absent,
    /// A wait has ended without a change.
    Waited,
}

/// The variant of a [`LockFailure`](super::LockFailure).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    Transient,
    Indeterminate,
    Permanent,
}

/// The next thing that the driver must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a request with this timeout, and pass its result to [`LockMachine::handle`].
    Send(LockRequest, Duration),
    /// Poll again at this time.
    SleepUntil(Instant),
    Stop,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Acquiring { until: Instant },
    Held { deadline: Instant },
    Releasing { until: Instant },
    Ended(Outcome),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Released,
    Lost(LeaseLost),
    TimedOut,
    /// The last failed request is the cause.
    Failed,
}

/// The request that is in flight, or else the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    Wait(Version),
    Read,
    /// Renews the claim, or deletes it if the lock is being released.
    Renew,
    Delete,
}

/// A value that this lock has stored.
#[derive(Debug)]
struct Claim {
    value: Bytes,
    /// The version with which the value was created.
    token: Version,
    /// The latest version that is known.
    version: Version,
}

#[derive(Debug)]
pub(super) struct LockMachine {
    /// The prefix of this lock's values. The number of the attempt follows it, so that a delayed
    /// create is never mistaken for the value that has the token.
    id: String,
    ttl: Duration,
    request_timeout: Duration,
    phase: Phase,
    step: Step,
    /// The earliest time for `step`.
    due: Instant,
    /// When the latest create or renewal was sent.
    sent: Instant,
    attempts: u64,
    claim: Option<Claim>,
    /// The token of the claim, once the lock has been acquired.
    token: Option<Version>,
    has_unknown_create: bool,
    has_unknown_delete: bool,
    /// The description of the last failure, unless a write or a read of a value has completed since.
    last_error: Option<String>,
    backoff: Backoff,
    /// Whether the latest wait has found the lock free.
    was_free: bool,
    race_pause: Backoff,
    late_requests: u8,
    needs_poll: bool,
}

impl LockMachine {
    /// Starts to acquire a lock, and gives up at `until`. `id` must be unique.
    pub(super) fn new(
        id: String,
        ttl: Duration,
        request_timeout: Duration,
        until: Instant,
        now: Instant,
    ) -> Self {
        Self {
            id,
            ttl,
            request_timeout,
            phase: Phase::Acquiring { until },
            step: Step::Create,
            due: now,
            sent: now,
            attempts: 0,
            claim: None,
            token: None,
            has_unknown_create: false,
            has_unknown_delete: false,
            last_error: None,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF.min(ttl / 10)),
            was_free: false,
            race_pause: Backoff::new(MIN_RACE_PAUSE, MAX_RACE_PAUSE),
            late_requests: 0,
            needs_poll: true,
        }
    }

    pub(super) const fn phase(&self) -> &Phase {
        &self.phase
    }

    /// The fencing token, or `None` if the lock has not been acquired.
    pub(super) const fn token(&self) -> Option<Version> {
        self.token
    }

    /// Whether the driver should interrupt a sleep or a [`LockRequest::Wait`], and poll again.
    pub(super) const fn needs_poll(&self) -> bool {
        self.needs_poll
    }

    /// Returns the deadline of an acquired lock's lease, or the reason why it was lost.
    pub(super) fn lease(&self, now: Instant) -> Result<Instant, LeaseLost> {
        match &self.phase {
            Phase::Held { deadline } if now < *deadline => Ok(*deadline),
            Phase::Ended(Outcome::Lost(lost)) => Err(lost.clone()),
            _ => Err(LeaseLost::NotRenewed { last_error: self.last_error.clone() }),
        }
    }

    /// Starts to release the lock, or abandons its acquisition. A request may be in flight.
    pub(super) fn release(&mut self, now: Instant) {
        self.check_deadline(now);
        if matches!(self.phase, Phase::Acquiring { .. } | Phase::Held { .. }) {
            self.phase = Phase::Releasing { until: now + self.request_timeout };
            self.due = now;
            self.late_requests = 0;
        }
        self.needs_poll = true;
    }

    /// Returns the next action. No request may be in flight.
    pub(super) fn poll(&mut self, now: Instant) -> Action {
        self.needs_poll = false;
        self.check_deadline(now);
        let (limit, timeout) = match (&self.phase, self.step) {
            (Phase::Ended(_), _) => return Action::Stop,
            (Phase::Releasing { .. }, Step::Create | Step::Wait(_)) => {
                self.phase = Phase::Ended(Outcome::Released);
                return Action::Stop;
            }
            (&Phase::Acquiring { until }, Step::Wait(_)) => {
                (until, until.saturating_duration_since(now).min(MAX_WAIT))
            }
            (&(Phase::Acquiring { until } | Phase::Releasing { until }), _) => {
                (until, self.request_timeout)
            }
            // An unresponsive node must leave time to renew through another one.
            (&Phase::Held { deadline }, _) => {
                (deadline, ((deadline - now) / 2).min(self.request_timeout))
            }
        };
        let due = self.due.min(limit);
        if now < due { Action::SleepUntil(due) } else { Action::Send(self.request(now), timeout) }
    }

    /// Takes in the result of the request in flight. A failure comes with its description.
    pub(super) fn handle(
        &mut self,
        result: Result<LockResponse, (FailureKind, String)>,
        now: Instant,
    ) {
        self.check_deadline(now);
        if matches!(self.phase, Phase::Ended(_)) {
            return;
        }
        let may_continue_late = matches!(result, Ok(_) | Err((FailureKind::Indeterminate, _)));
        self.due = now;
        match (self.step, result) {
            // The lock was renewed or has a new holder, so an attempt would fail.
            (Step::Wait(known), Ok(LockResponse::Found(_, version))) if version > known => {
                self.step = Step::Wait(version);
            }
            (Step::Wait(_), result) => {
                self.was_free = result == Ok(LockResponse::Absent);
                self.step = Step::Create;
                self.due = if result.is_ok() {
                    self.sent + MIN_ATTEMPT_INTERVAL
                } else {
                    now + MAX_BACKOFF
                };
            }
            (_, Ok(response)) => self.responded(response, now),
            (_, Err((kind, error))) => self.failed(kind, error, now),
        }
        if let Phase::Acquiring { until } | Phase::Releasing { until } = self.phase
            && now >= until
        {
            let is_settling = !matches!(self.step, Step::Create | Step::Wait(_));
            self.late_requests += 1;
            if !(may_continue_late && is_settling && self.late_requests <= LATE_REQUESTS) {
                let has_failed = self.last_error.is_some();
                self.phase =
                    Phase::Ended(if has_failed { Outcome::Failed } else { Outcome::TimedOut });
            }
        }
    }

    fn request(&mut self, now: Instant) -> LockRequest {
        if self.step == Step::Renew && matches!(self.phase, Phase::Releasing { .. }) {
            self.step = Step::Delete;
        }
        let ttl = self.ttl;
        match self.step {
            Step::Create => {
                self.sent = now;
                self.attempts += 1;
                LockRequest::Create { value: self.value(), ttl }
            }
            Step::Wait(known) => LockRequest::Wait { known },
            Step::Read => LockRequest::Read,
            Step::Renew => {
                self.sent = now;
                LockRequest::Renew { expected: self.claim().version, ttl }
            }
            Step::Delete => LockRequest::Delete { expected: self.claim().version },
        }
    }

    fn responded(&mut self, response: LockResponse, now: Instant) {
        if matches!(response, LockResponse::Written(_) | LockResponse::Refused(_)) {
            self.last_error = None;
            self.backoff.reset();
        }
        match (self.step, response) {
            (Step::Create, LockResponse::Written(version)) => {
                self.claim = Some(Claim { value: self.value(), token: version, version });
                self.extend_lease(now);
            }
            (Step::Renew, LockResponse::Written(version)) => {
                self.claim().version = version;
                self.extend_lease(now);
            }
            (_, LockResponse::Written(_)) => self.phase = Phase::Ended(Outcome::Released),
            (Step::Create, LockResponse::Refused(current)) if !self.has_unknown_create => {
                self.step = Step::Wait(current);
                if self.was_free {
                    self.pause_after_lost_race(now);
                }
            }
            // The other version may come from an earlier write of this lock.
            (_, LockResponse::Refused(_)) => self.step = Step::Read,
            (_, LockResponse::Found(value, version)) => self.found(value, version),
            (_, LockResponse::Absent) => self.drop_claim(Step::Create),
            (_, LockResponse::Waited) => unreachable!("no wait is in flight"),
        }
    }

    fn pause_after_lost_race(&mut self, now: Instant) {
        let Phase::Acquiring { until } = self.phase else { return };
        // Leave time for further attempts.
        let limit = self.race_pause.next_delay().min(until.saturating_duration_since(now) / 4);
        // The value contains the random id.
        let [random, ..] =
            BuildHasherDefault::<DefaultHasher>::new().hash_one(self.value()).to_le_bytes();
        self.due = now + limit * u32::from(random) / 256;
    }

    /// Handles a successful create or renewal.
    fn extend_lease(&mut self, now: Instant) {
        self.step = Step::Renew;
        let is_usable = match self.phase {
            // If the response was slow, renew before the application starts its work.
            Phase::Acquiring { .. } => now < self.sent + self.ttl / 2,
            Phase::Held { .. } => true,
            Phase::Releasing { .. } | Phase::Ended(_) => false,
        };
        if is_usable {
            // The node starts the TTL after the request was sent. The last tenth is a margin for
            // clocks that run at different rates.
            self.phase = Phase::Held { deadline: self.sent + self.ttl - self.ttl / 10 };
            self.token = Some(self.claim().token);
            self.due = self.sent + self.ttl / 3;
        }
    }

    /// Handles a value that an atomic read has found. The read does not extend the lease, because it
    /// does not show which write set the expiry time.
    fn found(&mut self, value: Bytes, version: Version) {
        self.step = Step::Renew;
        match &mut self.claim {
            Some(claim) if claim.value == value => claim.version = version,
            _ if self.token.is_none() && value.starts_with(self.id.as_bytes()) => {
                self.claim = Some(Claim { value, token: version, version });
            }
            _ => {
                self.last_error = None;
                self.drop_claim(Step::Wait(version));
            }
        }
    }

    /// Handles a key that does not have this lock's value. An acquisition continues with `next`.
    fn drop_claim(&mut self, next: Step) {
        self.claim = None;
        self.step = next;
        self.phase = match self.phase {
            Phase::Acquiring { .. } => return,
            _ if self.has_unknown_delete || self.token.is_none() => Phase::Ended(Outcome::Released),
            _ => Phase::Ended(Outcome::Lost(LeaseLost::Removed)),
        };
    }

    fn failed(&mut self, kind: FailureKind, error: String, now: Instant) {
        self.last_error = Some(error);
        self.due = now + self.backoff.next_delay();
        match kind {
            FailureKind::Indeterminate => {
                self.has_unknown_create |= self.step == Step::Create;
                self.has_unknown_delete |= self.step == Step::Delete;
                self.step = Step::Read;
            }
            // A lease stays valid until its deadline, whatever the error is.
            FailureKind::Permanent if !matches!(self.phase, Phase::Held { .. }) => {
                self.phase = Phase::Ended(Outcome::Failed);
            }
            FailureKind::Permanent | FailureKind::Transient => {}
        }
    }

    fn check_deadline(&mut self, now: Instant) {
        if let (Phase::Held { .. }, Err(lost)) = (&self.phase, self.lease(now)) {
            self.phase = Phase::Ended(Outcome::Lost(lost));
        }
    }

    /// The value of the latest attempt.
    fn value(&self) -> Bytes {
        format!("{}-{}", self.id, self.attempts).into()
    }

    fn claim(&mut self) -> &mut Claim {
        self.claim.as_mut().expect("only a lock with a claim renews or deletes")
    }
}

#[cfg(test)]
mod tests;
