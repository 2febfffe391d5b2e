//! A blocking command between its arrival and its reply (`docs/design/redis.md`).
//!
//! It is alone in its pipeline. It waits in the node's lines, and runs its non-blocking form when it is released. Nothing ends the
//! command during such an attempt, because the attempt may have taken an element.

use std::{mem, sync::Arc, time::Instant};

use quorate_planted::planted;

use super::{Pipeline, State, retries::Retries};
use crate::{
    Command, Plan, Protocol, Reply,
    blocking::Blocking,
    demand::{Demand, Wait, Waited, WaitedKey},
    error,
    plan::Body,
    retry::Retry,
};

const TIMED_OUT: Reply = Reply::NullArray;
const UNBLOCKED: Reply = error::fixed("UNBLOCKED client unblocked via CLIENT UNBLOCK");
const CLOSING: Reply = error::fixed("TRYAGAIN the node is closing this connection");

/// What the caller does for a blocked command.
#[derive(Debug, PartialEq, Eq)]
pub enum WaitStep {
    /// Join the node's lines, and pass the result to [`Pipeline::wait_ended`].
    Join(Wait),
    /// Cancel the latest [`Join`](Self::Join), and ignore its result. If it has ended in a release, this ends the turn.
    Leave,
    /// The command has had no effect, and gets no reply. Discard the later commands, and close the connection.
    Close,
}

/// An event that ends a blocked command early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// `CLIENT UNBLOCK`
    Timeout,
    /// `CLIENT UNBLOCK` with `ERROR`
    Error,
    /// The client has closed its side of the connection, or the node drains.
    Close,
    /// The node drains, but after a close the client might resend an earlier write of its pipeline.
    Reject,
}

#[derive(Debug)]
pub(super) struct Blocked {
    command: Blocking,
    /// Empty during a wait, because the node then owns the keys.
    keys: Vec<WaitedKey>,
    since: Instant,
    deadline: Option<Instant>,
    phase: Phase,
    /// Whether the node has the command in its lines, or keeps elements for its turn.
    has_joined: bool,
    /// Whether the keys were found to have nothing for it. Until then, a timeout would be a wrong reply.
    has_seen_nothing: bool,
    /// Whether its first reads and attempt have failed to end it.
    is_blocked: bool,
    /// Whether the node has rejected its latest wait for lack of memory.
    lacks_room: bool,
    retry: Retry,
    interruption: Option<Interruption>,
}

#[derive(Debug)]
enum Phase {
    Ready,
    Pausing {
        until: Instant,
    },
    /// The command waits in the node, which also ends the wait at its timeout. A failed wait does not return the keys, so this keeps
    /// a copy of their demands.
    InLine(Vec<Demand>),
    Released,
    Attempting,
    Done(Reply),
}

enum Step {
    Caller(WaitStep),
    Attempt,
    Reply(Reply),
}

impl Blocked {
    pub(super) fn next_wake(&self) -> Option<Instant> {
        match self.phase {
            Phase::Pausing { until } => Some(until),
            _ => None,
        }
    }

    fn has_unread_keys(&self) -> bool {
        self.keys.iter().any(|it| it.demand.is_new())
    }

    fn is_overdue(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|it| it <= now)
    }

    fn next_step(&mut self, now: Instant) -> Option<Step> {
        let is_due = self.next_wake().is_some_and(|it| it <= now);
        match (&self.phase, self.interruption) {
            (Phase::Attempting, _) => return None,
            (Phase::InLine(_), None) => return None,
            (Phase::Pausing { .. }, None) if !is_due => {
                return mem::take(&mut self.has_joined).then_some(Step::Caller(WaitStep::Leave));
            }
            (Phase::Released, None) => {
                self.phase = Phase::Attempting;
                return Some(Step::Attempt);
            }
            (Phase::Done(_), _) => {}
            _ => self.phase = Phase::Ready,
        }
        if mem::take(&mut self.has_joined) {
            return Some(Step::Caller(WaitStep::Leave));
        }
        Some(match (mem::replace(&mut self.phase, Phase::Ready), self.interruption) {
            (Phase::Done(reply), _) => Step::Reply(reply),
            (_, Some(Interruption::Close)) => Step::Caller(WaitStep::Close),
            (_, Some(Interruption::Reject)) => Step::Reply(CLOSING),
            (_, Some(Interruption::Error)) => Step::Reply(UNBLOCKED),
            (_, Some(Interruption::Timeout)) => Step::Reply(TIMED_OUT),
            _ if !self.is_overdue(now) => self.join(now),
            _ if self.has_seen_nothing => Step::Reply(TIMED_OUT),
            _ if self.has_unread_keys() && !self.lacks_room => self.join(now),
            // The lines have no room for it, or the elements were promised to others, who may not have taken them.
            _ => {
                self.phase = Phase::Attempting;
                Step::Attempt
            }
        })
    }

    fn join(&mut self, now: Instant) -> Step {
        self.is_blocked |= !self.has_unread_keys();
        let keys = mem::take(&mut self.keys);
        self.phase = Phase::InLine(keys.iter().map(|it| it.demand.clone()).collect());
        self.has_joined = true;
        self.lacks_room = false;
        let time_left = self.deadline.map(|it| it.saturating_duration_since(now));
        Step::Caller(WaitStep::Join(Wait {
            since: self.since,
            keys,
            time_left,
            is_blocked: self.is_blocked,
        }))
    }

    fn wait_ended(&mut self, Waited { is_released, has_seen_nothing, keys, .. }: Waited) {
        // Attempts that keep failing count as one failure, although a release precedes each.
        if !is_released || (has_seen_nothing && !self.has_seen_nothing) {
            self.retry = Retry::default();
        }
        self.has_seen_nothing |= has_seen_nothing;
        self.is_blocked |= !is_released;
        self.keys = keys;
        self.phase = if is_released { Phase::Released } else { Phase::Ready };
    }

    fn wait_failed(&mut self, error: Reply, retries: &Retries, now: Instant) {
        let Phase::InLine(demands) = mem::replace(&mut self.phase, Phase::Ready) else {
            unreachable!("the result of a wait is ignored after it has been left");
        };
        self.keys = self.command.waited_keys();
        self.keys.iter_mut().zip(demands).for_each(|(key, demand)| key.demand = demand);
        // An attempt needs no room in the lines, but would take the wrong id for `$`.
        self.lacks_room =
            error == Reply::TOO_MANY_WAITERS && !self.keys.iter().any(|it| it.demand.lacks_end());
        if !(self.lacks_room && self.is_overdue(now)) {
            self.failed(error, retries, now);
        }
    }

    /// Lets a transaction lock the first key that has had elements at once, instead of reading all keys twice to find it.
    fn expect_pop(&self, plan: &mut Plan) {
        let first = self.keys.iter().find(|it| !it.demand.is_new() && it.empty_at.is_none());
        if let (Body::Transaction(operation), Some(first)) = (&mut plan.body, first)
            && !operation.is_read_only()
        {
            Arc::make_mut(operation).expect_write(&first.key);
        }
    }

    fn attempt_ended(&mut self, reply: Reply, retries: &Retries, now: Instant) {
        if reply.is_retryable() {
            return self.failed(reply, retries, now);
        }
        self.phase = self.command.reply(reply, &self.keys).map_or(Phase::Ready, Phase::Done);
        planted!(
            TimeoutDropsElement,
            if self.is_overdue(now) {
                self.phase = Phase::Ready;
            }
        );
        self.keys.iter_mut().for_each(|it| it.demand.note_empty());
        self.has_seen_nothing = true;
        self.retry = Retry::default();
    }

    /// A read or an attempt has had no effect.
    fn failed(&mut self, error: Reply, retries: &Retries, now: Instant) {
        let is_lasting = self.retry.is_lasting(retries.deadline, now);
        let is_out_of_time =
            self.is_overdue(now) && !self.has_seen_nothing && (is_lasting || !retries.is_enabled);
        if is_out_of_time || !error.is_retryable() {
            self.phase = Phase::Done(error);
            return;
        }
        if is_lasting {
            // Commands that keep failing could otherwise hold on to an element in turns.
            self.since = now;
        }
        let until = now + self.retry.next_pause(now);
        let deadline =
            self.deadline.filter(|it| self.has_seen_nothing || (self.lacks_room && now < *it));
        self.phase = Phase::Pausing { until: deadline.map_or(until, |it| it.min(until)) };
        self.is_blocked = true;
    }
}

impl<T> Pipeline<T> {
    /// Adds a command that [`Session::blocking`](crate::Session::blocking) has accepted. The caller must then follow
    /// [`next_wait_step`](Self::next_wait_step) after each event, and at [`next_wake`](Self::next_wake).
    ///
    /// # Panics
    /// If the pipeline is not empty.
    pub fn push_blocking(&mut self, command: Blocking, protocol: Protocol, label: T, now: Instant) {
        assert!(self.is_empty(), "a blocking command waits for all earlier ones");
        if let Some(error) = self.cancellation() {
            return self.push(State::Done(error), protocol, label);
        }
        self.push(State::Blocked { bytes: command.command.size_bytes() }, protocol, label);
        self.blocked = Some(Box::new(Blocked {
            keys: command.waited_keys(),
            since: now,
            deadline: command.timeout.and_then(|it| now.checked_add(it)),
            command,
            phase: Phase::Ready,
            has_joined: false,
            has_seen_nothing: false,
            is_blocked: false,
            lacks_room: false,
            retry: Retry::since(now),
            interruption: None,
        }));
    }

    /// Whether a blocking command has no reply yet.
    #[must_use]
    pub const fn has_blocking(&self) -> bool {
        self.blocked.is_some()
    }

    /// Whether that command could not be served on arrival.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.blocked.as_ref().is_some_and(|it| it.is_blocked)
    }

    /// Ends the blocking command, if there is one. An attempt that is running may still get an element or an error.
    pub fn interrupt(&mut self, interruption: Interruption) {
        if let Some(blocked) = &mut self.blocked {
            blocked.interruption.get_or_insert(interruption);
        }
    }

    /// Records the result of a [`WaitStep::Join`].
    ///
    /// # Panics
    /// If there is no blocking command.
    pub fn wait_ended(&mut self, result: Result<Waited, Reply>, now: Instant) {
        let blocked = self.blocked.as_mut().expect("a command has joined the lines");
        match result {
            Ok(waited) => blocked.wait_ended(waited),
            Err(error) => blocked.wait_failed(error, &self.retries, now),
        }
    }

    /// Continues the blocking command, if there is one. `plan` is [`Session::plan_attempt`](crate::Session::plan_attempt). If it
    /// succeeds, the caller must start the operation at once, because other waiters depend on that.
    pub fn next_wait_step(
        &mut self,
        now: Instant,
        mut plan: impl FnMut(&Blocking, Command) -> Result<Plan, Reply>,
    ) -> Option<WaitStep> {
        let mut blocked = self.blocked.take()?;
        let waiting = State::Blocked { bytes: blocked.command.command.size_bytes() };
        if matches!(blocked.phase, Phase::Attempting)
            && self.slots[0].state.request().is_none()
            && let State::Done(reply) = self.set_state(self.first, waiting)
        {
            self.slots[0].may_have_written = false;
            blocked.attempt_ended(reply, &self.retries, now);
        }
        let step = loop {
            match blocked.next_step(now) {
                None => break None,
                Some(Step::Attempt) => {
                    match plan(&blocked.command, blocked.command.attempt(&blocked.keys)) {
                        Ok(mut plan) => {
                            blocked.expect_pop(&mut plan);
                            // The deadline starts again with each turn.
                            self.set_state(self.first, self.open(plan, now));
                        }
                        Err(error) => blocked.failed(error, &self.retries, now),
                    }
                }
                Some(Step::Reply(reply)) => {
                    self.effects.may_have_written |= !reply.is_retryable();
                    if reply.is_store_error() {
                        self.note_failure(self.first, false);
                    }
                    self.set_state(self.first, State::Done(reply));
                    return None;
                }
                Some(Step::Caller(WaitStep::Close)) => {
                    self.slots.clear();
                    self.first += 1;
                    self.bytes = 0;
                    return Some(WaitStep::Close);
                }
                Some(Step::Caller(step)) => break Some(step),
            }
        };
        self.blocked = Some(blocked);
        step
    }
}
