//! Holds client commands while a node that has just started connects to its peers.
//!
//! Load balancers without health checks, such as nginx, send requests as soon as a node listens. Without the hold, these
//! would fail.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use crate::{
    Capacity, Command, WriteCommand,
    context::{Context, waiters::AdmissionTimer},
};

/// How long after its start a node holds commands. A node that is not ready by then may stay so for a long time.
const MAX_HOLD: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Startup {
    /// When the hold ends at the latest; `None` once it has ended.
    until: Option<Instant>,
    /// By timer id, which is the order of arrival.
    held: BTreeMap<u64, Held>,
    /// The size of all values that have been held. The hold is short, so it is never reduced.
    value_bytes: usize,
    /// The largest quorum that half of the keys have had at some time since the start.
    largest_quorum: usize,
}

#[derive(Debug)]
struct Held {
    request: u64,
    command: Box<Command>,
    since: Instant,
    until: Instant,
}

impl Startup {
    pub(crate) fn new(now: Instant) -> Self {
        Self { until: Some(now + MAX_HOLD), ..Self::default() }
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.until.is_some()
    }

    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    pub(crate) fn len(&self) -> usize {
        self.held.len()
    }

    /// Holds a command for at most half of the time that it has left. Returns it if there is no room.
    pub(crate) fn hold(
        &mut self,
        request: u64,
        command: Box<Command>,
        time_left: Duration,
        cx: &mut Context<'_>,
    ) -> Option<Box<Command>> {
        let Some(end) = self.until else { return Some(command) };
        if cx.is_full(Capacity::HeldCommands, self.held.len())
            || cx.is_full(Capacity::QueuedBytes, self.value_bytes)
        {
            return Some(command);
        }
        if let Command::Write(WriteCommand { value: Some(value), .. }) = &*command {
            self.value_bytes += value.len();
        }
        let id = cx.fresh_id();
        let since = cx.now.instant;
        let until = since + (time_left / 2).min(end.saturating_duration_since(since));
        cx.set_timer(until, AdmissionTimer::Held(id));
        self.held.insert(id, Held { request, command, since, until });
        None
    }

    /// Releases the command whose timer has fired.
    pub(crate) fn release(&mut self, id: u64, now: Instant) -> Option<(u64, Box<Command>)> {
        self.held.remove(&id).map(|held| held.release(now))
    }

    /// Drops a command if it is a held long poll or watch, and returns whether it was.
    pub(crate) fn cancel_poll(&mut self, request: u64, cx: &mut Context<'_>) -> bool {
        let is_it = |held: &Held| {
            held.request == request && matches!(*held.command, Command::Poll(_) | Command::Watch(_))
        };
        let Some((&id, held)) = self.held.iter().find(|(_, held)| is_it(held)) else {
            return false;
        };
        cx.clear_timer(held.until, AdmissionTimer::Held(id));
        self.held.remove(&id).is_some()
    }

    /// Ends the hold, and releases all commands in the order of arrival.
    pub(crate) fn end(&mut self, cx: &mut Context<'_>) -> Vec<(u64, Box<Command>)> {
        self.until = None;
        let release = |(id, held): (u64, Held)| {
            cx.clear_timer(held.until, AdmissionTimer::Held(id));
            held.release(cx.now.instant)
        };
        mem::take(&mut self.held).into_iter().map(release).collect()
    }

    /// Whether half of the keys have had `replicas` voting owners at some time since the start.
    pub(crate) const fn has_had_quorum(&self, replicas: usize) -> bool {
        self.largest_quorum >= replicas
    }

    pub(crate) fn note_quorum(&mut self, replicas: usize) {
        self.largest_quorum = self.largest_quorum.max(replicas);
    }
}

impl Held {
    fn release(mut self, now: Instant) -> (u64, Box<Command>) {
        if let Some(options) = self.command.options_mut() {
            options.elapsed += now.saturating_duration_since(self.since);
        }
        (self.request, self.command)
    }
}
