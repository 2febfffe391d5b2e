//! Schedules the commands of one connection, and orders their replies (`docs/design/redis.md`).

pub(crate) mod blocked;
mod failures;
pub(crate) mod job;
mod ordered;
mod outcome;
pub(crate) mod reads;
mod resend;
mod retries;
pub(crate) mod scripts;
mod unordered;

use std::{collections::VecDeque, mem, sync::Arc, time::Instant};

use self::{
    blocked::Blocked,
    failures::Failures,
    job::Members,
    resend::{Delivery, Effects},
    retries::Retries,
    scripts::ScriptHistory,
    unordered::Role,
};
use crate::{
    Command, Job, Plan, Protocol, Reply,
    plan::{Body, Steps},
};

/// The number of jobs that an unordered pipeline runs at once.
const MAX_RUNNING: usize = 64;
/// The number of commands that have no reply yet, or whose reply waits for an earlier one.
const MAX_COMMANDS: usize = 1024;
/// An idle pipeline keeps room for this many commands.
const KEPT_COMMANDS: usize = 32;
/// The size of those commands and replies above which only one job runs at a time.
const MAX_BYTES: usize = 8 << 20;

/// Decides which requests of a connection run together and when, and returns the replies in order.
///
/// It has one *batch* running. The next one is chosen among the requests that have arrived meanwhile. In an ordered pipeline, a batch
/// is a single [`Job`]. In an unordered one, it has a job for each key.
///
/// `T` is a label that is returned with each reply.
#[derive(Debug)]
pub struct Pipeline<T> {
    slots: VecDeque<Slot<T>>,
    /// The number of the first slot.
    first: u64,
    is_ordered: bool,
    /// The jobs of the batch that have not started.
    ready: VecDeque<Members>,
    /// The number of jobs that have started, including those that wait for another attempt.
    running: usize,
    max_running: usize,
    /// The most requests in the next job. It drops to one after a job has failed, and doubles with each success.
    max_members: usize,
    scripts: Arc<ScriptHistory>,
    failures: Failures,
    retries: Retries,
    /// The blocking command, which has the only slot.
    blocked: Option<Box<Blocked>>,
    bytes: usize,
    discards_replies: bool,
    /// The slot of the first command of the client's current pipeline.
    start: Option<u64>,
    has_more_input: bool,
    effects: Effects,
}

#[derive(Debug)]
struct Slot<T> {
    label: T,
    protocol: Protocol,
    bytes: usize,
    may_have_written: bool,
    state: State,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation per command")]
enum State {
    Open(Request),
    Done(Reply),
    /// A `MULTI` with the replies of the store. Its other commands are executed when its reply is taken.
    Executed(Steps, Vec<Reply>),
    /// A blocking command of this size, between its attempts.
    Blocked {
        bytes: usize,
    },
}

/// A request that waits for the store.
#[derive(Debug)]
struct Request {
    plan: Plan,
    /// The start of its deadline.
    arrived: Instant,
    is_running: bool,
    /// Whether it is an operation with a script that has never run, and so may turn out to need a transaction.
    has_new_script: bool,
}

impl<T> Pipeline<T> {
    /// With `is_ordered`, commands take effect in order. Otherwise only those of one key do, and an addition to a queue waits for the
    /// earlier writes of its data.
    #[must_use]
    pub fn new(is_ordered: bool) -> Self {
        Self {
            slots: VecDeque::new(),
            first: 0,
            is_ordered,
            ready: VecDeque::new(),
            running: 0,
            max_running: MAX_RUNNING,
            max_members: MAX_COMMANDS,
            scripts: Arc::default(),
            failures: Failures::default(),
            retries: Retries::default(),
            blocked: None,
            bytes: 0,
            discards_replies: false,
            start: None,
            has_more_input: false,
            effects: Effects::default(),
        }
    }

    /// Stops keeping the results of requests, because the client cannot receive them. Writes still run, and reads are skipped.
    /// The caller must go on taking the replies, which are meaningless.
    pub fn discard_replies(&mut self) {
        self.discards_replies = true;
        self.ready.clear();
        for number in self.first..self.next_slot() {
            if self.blocked.is_none() && self.slot(number).state.is_only_for_client() {
                self.set_state(number, State::Done(Reply::Null));
            }
        }
    }

    /// Whether all replies have been taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The number of commands whose replies have not been taken.
    #[must_use]
    pub fn command_count(&self) -> usize {
        self.slots.len()
    }

    /// Whether another command may be added.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.slots.len() < MAX_COMMANDS && self.bytes < MAX_BYTES && self.blocked.is_none()
    }

    /// The approximate size of the commands and replies.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// The part of [`size_bytes`](Self::size_bytes) that the client has sent. This takes a pass over the commands.
    #[must_use]
    pub fn request_bytes(&self) -> usize {
        let of_slot = |slot: &Slot<T>| match &slot.state {
            State::Open(_) | State::Done(Reply::Deferred(_)) | State::Blocked { .. } => slot.bytes,
            State::Executed(steps, _) => steps.size_bytes(),
            State::Done(_) => 0,
        };
        self.slots.iter().map(of_slot).sum()
    }

    /// The number of jobs that are running, and the number that would be without [a limit](Self::limit_running).
    pub fn running_and_wanted(&mut self) -> (usize, usize) {
        if !self.is_ordered {
            self.choose_batch();
        }
        (self.running, MAX_RUNNING.min(self.running + self.ready.len()))
    }

    /// Starts no job while this many are running.
    pub const fn limit_running(&mut self, count: usize) {
        self.max_running = count;
    }

    /// Adds a command that has its reply already.
    pub fn push_reply(&mut self, reply: Reply, protocol: Protocol, label: T) {
        let cancellation = if reply.publishes() { self.cancellation_of(|| true) } else { None };
        self.push(State::Done(cancellation.unwrap_or(reply)), protocol, label);
    }

    /// Adds the plan of an [`Action::Run`](crate::Action::Run), whose command has arrived at `now`.
    pub fn push_plan(&mut self, plan: Plan, protocol: Protocol, label: T, now: Instant) {
        let state = match self.cancellation_of(|| Role::of(&plan).announces) {
            Some(error) => State::Done(error),
            None => self.open(plan, now),
        };
        self.push(state, protocol, label);
    }

    /// The first state of a request.
    fn open(&self, mut plan: Plan, arrived: Instant) -> State {
        if let Plan { body: Body::NoKey, steps: Some(steps), .. } = plan {
            return State::Executed(steps, Vec::new());
        }
        let has_new_script = self.scripts.prepare(&mut plan);
        State::Open(Request { plan, arrived, is_running: false, has_new_script })
    }

    /// The next job to start, if there is one that may.
    pub fn next_job(&mut self) -> Option<Job> {
        let is_full = self.bytes >= MAX_BYTES;
        if is_full && self.running == 0 {
            // While replies pile up, the oldest request runs next, because no reply can be sent before its own.
            self.ready.clear();
        }
        self.choose_batch();
        let max_running = if is_full { 1 } else { self.max_running };
        if self.running >= max_running || self.is_abandoned() {
            return None;
        }
        let members = self.ready.pop_front()?;
        self.running += 1;
        members.iter().for_each(|it| self.request_mut(*it).is_running = true);
        Some(self.job_of(members))
    }

    /// Chooses the next batch, once the previous one has ended.
    #[inline]
    fn choose_batch(&mut self) {
        if self.running > 0 || !self.ready.is_empty() {
            return;
        }
        if self.is_ordered || self.slots.len() <= 1 {
            self.ready.extend(self.ordered_batch());
        } else {
            self.ready.extend(self.unordered_batch());
        }
    }

    /// Whether the oldest command has completed.
    #[must_use]
    pub fn has_reply(&self) -> bool {
        self.delivery().is_some_and(|it| it != Delivery::Delayed)
    }

    /// Takes the reply to the oldest command, if it has completed. `execute` is that of [`Plan::reply`].
    pub fn pop_reply(
        &mut self,
        execute: impl FnMut(&Command) -> Reply,
    ) -> Option<(Reply, Protocol, T)> {
        let delivery = self.delivery().filter(|it| *it != Delivery::Delayed)?;
        let Slot { label, protocol, bytes, may_have_written, state } = self.slots.pop_front()?;
        self.first += 1;
        self.bytes -= bytes;
        self.effects.may_have_written |= may_have_written;
        self.release_capacity();
        let reply = match state {
            State::Done(reply) => reply,
            State::Executed(steps, replies) => steps.reply(replies, execute),
            State::Open(_) | State::Blocked { .. } => unreachable!("it has completed"),
        };
        Some((delivery.apply(reply), protocol, label))
    }

    /// Frees the room that a long pipeline has needed. No limit counts it, and every connection could keep it.
    #[inline]
    fn release_capacity(&mut self) {
        if self.slots.capacity() > KEPT_COMMANDS.max(3 * self.slots.len()) {
            self.slots.shrink_to(KEPT_COMMANDS);
            self.ready.shrink_to(KEPT_COMMANDS);
        }
    }

    fn push(&mut self, mut state: State, protocol: Protocol, label: T) {
        if self.discards_replies && state.is_only_for_client() {
            state = State::Done(Reply::Null);
        }
        let bytes = state.memory_bytes();
        self.bytes += bytes;
        self.slots.push_back(Slot { label, protocol, bytes, may_have_written: false, state });
    }

    /// Returns the previous state of the slot.
    fn set_state(&mut self, number: u64, state: State) -> State {
        let bytes = state.memory_bytes();
        let slot = self.slot_mut(number);
        let old_bytes = mem::replace(&mut slot.bytes, bytes);
        let old = mem::replace(&mut slot.state, state);
        self.bytes = self.bytes - old_bytes + bytes;
        old
    }

    fn next_slot(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// The slots with their numbers.
    fn numbered(&self) -> impl Iterator<Item = (u64, &Slot<T>)> {
        (self.first..).zip(&self.slots)
    }

    fn slot(&self, number: u64) -> &Slot<T> {
        &self.slots[self.index_of(number)]
    }

    fn slot_mut(&mut self, number: u64) -> &mut Slot<T> {
        let index = self.index_of(number);
        &mut self.slots[index]
    }

    fn request(&self, number: u64) -> &Request {
        self.slot(number).state.request().expect("a member of a job is open")
    }

    fn request_mut(&mut self, number: u64) -> &mut Request {
        match &mut self.slot_mut(number).state {
            State::Open(request) => request,
            _ => unreachable!("a member of a job is open"),
        }
    }

    fn index_of(&self, number: u64) -> usize {
        usize::try_from(number - self.first).expect("there are few slots")
    }
}

impl State {
    const fn request(&self) -> Option<&Request> {
        match self {
            Self::Open(request) => Some(request),
            _ => None,
        }
    }

    /// Whether taking its reply publishes a message.
    fn publishes(&self) -> bool {
        match self {
            Self::Done(reply) => reply.publishes(),
            Self::Executed(steps, replies) => {
                steps.publishes() || replies.iter().any(Reply::publishes)
            }
            Self::Open(_) | Self::Blocked { .. } => false,
        }
    }

    /// Whether nothing but the client's reply is left to do.
    fn is_only_for_client(&self) -> bool {
        match self {
            Self::Open(Request { plan, is_running, .. }) => {
                !is_running && plan.is_read_only() && !plan.has_script() && !plan.publishes()
            }
            Self::Done(_) | Self::Executed(..) => !self.publishes(),
            Self::Blocked { .. } => false,
        }
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Self::Open(request) => request.plan.memory_bytes(),
            Self::Done(reply) => reply.memory_bytes(),
            Self::Executed(steps, replies) => {
                steps.size_bytes() + replies.iter().map(Reply::memory_bytes).sum::<usize>()
            }
            Self::Blocked { bytes } => *bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_pipeline_frees_its_room_before_it_is_empty() {
        let mut pipeline = Pipeline::new(true);
        (0..MAX_COMMANDS).for_each(|_| pipeline.push_reply(Reply::OK, Protocol::Resp2, ()));
        while pipeline.command_count() > 1 {
            pipeline.pop_reply(|_| unreachable!()).unwrap();
        }
        assert!(pipeline.slots.capacity() <= KEPT_COMMANDS);
    }
}
