//! Executes the commands of clients and operators.

use std::{mem, time::Duration};

use quorate_planted::planted;
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Version};

use super::{Node, readiness::KeyShare};
use crate::{
    Command, Fullness, ListRequest, Now, PeerRequest, PollCommand, Rejection, Reply,
    RequestOptions, Scope, SiblingCounts, WriteCommand,
    admission::{memory::Need, rules::RequestRules},
    api::memory::Sender,
    cluster::{founding::Founding, shared_scripts::SharedScripts},
    context::{Environment, routing::Origin, waiters::StepWaiter},
    request::KeyRequest,
    waiting::polls::PollStep,
};

impl Node {
    /// The rules by which commands are resolved now.
    #[must_use]
    pub fn rules(&self) -> RequestRules {
        RequestRules::new(self.environment.requests)
    }

    /// Checks a command without running it, for example before its value has been received.
    ///
    /// # Errors
    /// Those of [`RequestRules::check`].
    pub fn check(&self, command: &Command, now: Now) -> Result<(), Rejection> {
        self.rules().check(command, || self.unix_ms(now))
    }

    /// Whether a batch may start, whose items run in this many `stages`, one after another. Admission then rejects none of them on
    /// arrival, so the caller must bound their number.
    #[doc(hidden)]
    #[must_use]
    pub fn admits_batch(&self, sender: Sender, stages: usize, timeout: Duration) -> bool {
        let time = timeout / u32::try_from(stages.max(1)).unwrap_or(u32::MAX);
        let options = &self.environment.options;
        let open = self.open_requests();
        self.admission.admits_batch(sender, time, open, options, self.now.instant)
    }

    /// How many long polls are open.
    #[must_use]
    pub fn open_polls(&self) -> usize {
        self.polls.len()
    }

    /// How many values the writes with a context have left in their keys, for the writes that this node has executed as
    /// an owner.
    #[must_use]
    pub const fn sibling_counts(&self) -> &SiblingCounts {
        self.issuer.counts()
    }

    /// The scripts of Redis clients that this node or its peers could not store.
    #[doc(hidden)]
    #[must_use]
    pub const fn shared_scripts(&self) -> &SharedScripts {
        &self.scripts
    }

    /// How many prefix watches this node coordinates.
    #[must_use]
    pub fn open_watches(&self) -> usize {
        self.streams.len()
    }

    /// Returns whether the command concerns one key and nothing else.
    pub(super) fn command(&mut self, request: u64, mut command: Box<Command>, now: Now) -> bool {
        if let Some(options) = command.options() {
            if options.trace.is_some() {
                self.environment.routing.delivery(request).trace = options.trace;
            }
            if self.is_starting(now) {
                let time_left = self.rules().timeout(options).saturating_sub(options.elapsed);
                match self.startup.hold(request, command, time_left, context!(self, now)) {
                    Some(not_held) => command = not_held,
                    None => return false,
                }
            } else if self.startup.is_holding() {
                self.end_hold(now);
            }
        }
        self.execute(request, command, now)
    }

    fn execute(&mut self, request: u64, command: Box<Command>, now: Now) -> bool {
        self.try_execute(request, command, now).unwrap_or_else(|rejection| {
            self.environment.routing.reply(request, rejection.into());
            false
        })
    }

    /// Returns whether the command concerns one key and nothing else.
    fn try_execute(
        &mut self,
        request: u64,
        command: Box<Command>,
        now: Now,
    ) -> Result<bool, Rejection> {
        let rules = self.rules();
        if !matches!(self.founding, Founding::Done) {
            self.admit_while_founding(&command, now)?;
        }
        if let Some(options) = command.options().filter(|it| it.needs_ready_cluster) {
            self.check_ready(&command, options, now)?;
        }
        if let Command::Read(read) | Command::Poll(PollCommand { read, .. }) = &*command
            && read.siblings
        {
            self.environment.routing.delivery(request).siblings_of = Some(read.key.clone());
        }
        let reply = match *command {
            Command::Read(mut read) => {
                self.read_root_as(request, mem::take(&mut read.of_root));
                return Ok(self.submit(request, rules.read(read)?, now));
            }
            Command::Write(write) => {
                let limit = if write.is_move { Fullness::Exhausted } else { Fullness::Full };
                let body = rules.write(write, || self.unix_ms(now))?;
                return Ok(self.submit_write(request, body, limit, now));
            }
            Command::Update(update) => {
                let body = rules.update(update, || self.unix_ms(now))?;
                return Ok(self.submit_write(request, body, Fullness::Full, now));
            }
            Command::Transaction(it) => return self.submit_transaction(request, it, now),
            Command::RedisTransaction(it) => {
                return self.submit_redis_transaction(request, it, now);
            }
            Command::Idempotent(it) => return self.submit_idempotent(request, *it, now),
            Command::Poll(poll) => {
                self.start_poll(request, poll, now)?;
                None
            }
            Command::Wait(wait) => {
                self.waiters.join(request, wait, context!(self, now))?;
                None
            }
            Command::List(_) | Command::Watch(_) | Command::ReadHistory { .. }
                if !self.environment.epoch.is_member =>
            {
                return Err(Rejection::NotAMember);
            }
            Command::List(list) => {
                self.start_list(request, rules.list(list)?, now);
                None
            }
            Command::Watch(watch) => {
                rules.check_watch(&watch)?;
                let timeout = rules.time_left(&watch.options)?;
                self.streams.command(request, watch, timeout, context!(self, now))?;
                None
            }
            Command::Replica(body) => {
                self.serve_directly(request, body, now);
                None
            }
            Command::InspectReplica { node, key } => {
                crate::cluster::inspection::start(request, node, key, context!(self, now));
                None
            }
            Command::ReadHistory { node, request: body } => {
                let node = node.unwrap_or(self.environment.id);
                crate::logs::follower::relay(request, node, body, context!(self, now));
                None
            }
            Command::FinishUpgrade => {
                self.level.finish(request, context!(self, now));
                None
            }
            Command::PubSub { subscriber, token, command } => {
                self.pubsub.command(request, subscriber, token, command, context!(self, now));
                None
            }
            Command::SetReport { kind, report } => {
                self.reports.own.insert(kind, report);
                Some(Reply::Done)
            }
            Command::CollectReports { kind } => {
                self.reports.collect(request, kind, context!(self, now));
                None
            }
            Command::ChangeScripts(change) => {
                self.scripts.broadcast(request, &change, context!(self, now));
                None
            }
            Command::CollectUsage => {
                self.layout.usages.ask(request, context!(self, now));
                None
            }
            Command::ChangeLayout(change) => Some(Reply::Layout(self.start_change(*change, now))),
            Command::ForceLayout(change) => Some(Reply::Layout(self.force_change(*change, now))),
            Command::AbortLayoutChange { on_epoch } => {
                Some(Reply::Layout(self.abort_change(on_epoch, now)))
            }
            Command::Suspend(node) => Some(Reply::Layout(self.suspend(node, now))),
            Command::CompareReplicas => Some(Reply::Comparing(self.schedule_exchanges(now))),
            Command::DeclareGone(node) => {
                self.mark_gone(node, now);
                Some(Reply::Done)
            }
            Command::DeclareTime { time_ms } => {
                self.advance_time(time_ms, now);
                Some(Reply::Done)
            }
        };
        if let Some(reply) = reply {
            self.environment.routing.reply(request, reply);
        }
        Ok(false)
    }

    /// Continues a command after one of its steps. See [`Context::capture_replies`](crate::context::Context::capture_replies).
    pub(super) fn step_ended(&mut self, request: u64, waiter: StepWaiter, reply: Reply, now: Now) {
        match waiter {
            StepWaiter::HeldWrite => {
                self.large_requests.release(request, context!(self, now));
                self.judge_held_write(request, reply, now);
            }
            StepWaiter::Tree => self.tree_request_ended(request, reply, now),
            StepWaiter::Idempotent(single) => self.idempotent_write_ended(request, single, reply),
            StepWaiter::SkippedDeletes => self.skip_report_ended(request, &reply),
            StepWaiter::Line => self.line_step_ended(request, reply, now),
            StepWaiter::Poll => {
                let steps = self.polls.step_ended(request, reply, context!(self, now));
                // A poll that continues has dropped the value. If it later shares a read, only the leader counts that value.
                if self.environment.routing.holds_memory(request) {
                    self.environment.routing.delivery(request).holds_memory = false;
                    self.large_requests.release(request, context!(self, now));
                }
                for (poll, step) in steps {
                    self.run_poll(poll, step, now);
                }
            }
        }
    }

    /// Admits, queues or rejects a read or a write. Returns whether it has started.
    pub(crate) fn submit(&mut self, request: u64, body: KeyRequest, now: Now) -> bool {
        // Requests that arrived while this node was a member, including queued ones, continue with the new owners.
        if !self.environment.epoch.is_member {
            self.environment.routing.reply(request, Rejection::NotAMember.into());
            return false;
        }
        let cx = context!(self, now);
        if let Some(need) = Need::of(&body, cx) {
            self.large_requests.push(request, body, need, cx);
            return false;
        }
        self.admit(request, body, now)
    }

    /// Like [`submit`](Self::submit), for a request that has its memory.
    #[inline]
    pub(super) fn admit(&mut self, request: u64, body: KeyRequest, now: Now) -> bool {
        let open = self.open_requests();
        let admitted = self.admission.admit(request, body, open, context!(self, now));
        admitted.map(|body| self.begin(request, body, now)).is_some()
    }

    pub(crate) fn start_list(&mut self, request: u64, list: ListRequest, now: Now) {
        self.lists.start(request, list, context!(self, now));
    }

    pub(crate) fn serve_directly(&mut self, request: u64, body: PeerRequest, now: Now) {
        self.serve(Origin::Outside { request }, body, now);
    }

    pub(crate) fn mark_gone(&mut self, node: NodeId, now: Now) {
        self.incarnations.declare_gone(node, context!(self, now));
        if let Some(epochs) = self.layout.epochs_mut() {
            epochs.declare_gone(node, now.instant);
        }
    }

    pub(crate) fn advance_time(&mut self, time_ms: u64, now: Now) {
        let Environment { peers, clock, routing, .. } = &mut self.environment;
        clock.declare(time_ms, now, routing);
        clock.compare(peers, now);
    }

    /// The time by which values expire, in milliseconds since the Unix epoch: that of a majority of the nodes' clocks, or else
    /// this node's.
    #[must_use]
    pub fn unix_ms(&self, now: Now) -> u64 {
        self.environment.clock.unix_ms(now)
    }

    /// A lower bound for the time in the version of any write that starts from now on, given the measured clock offsets.
    /// A key that was updated within the last second can get a version from the time of that update.
    ///
    /// The write floor lags this bound by `write_grace`, so the purge horizon does not reach it for at least that long.
    #[must_use]
    pub fn oldest_new_version_ms(&self, now: Now) -> u64 {
        let Environment { clock, options, .. } = &self.environment;
        let offset_ms = clock.max_offset_ms().min(options.max_clock_skew_ms);
        clock.agreed_ms(now).saturating_sub(2 * offset_ms)
    }
}

/// Startup.
impl Node {
    /// Whether the node can serve requests with the default quorum, or has held them for long enough.
    fn has_started(&self, now: Now) -> bool {
        let quorum = self.rules().default_quorum();
        self.startup.is_overdue(now.instant)
            || (self.is_settled()
                && !self.may_lack_members(now)
                && self.can_read(quorum.r().max(quorum.w()))
                && self.clock(now).expiry_ms.is_some()
                && !self.environment.clock.awaits_deciding_clock(now))
    }

    /// Whether the node still holds the commands of clients.
    pub(super) fn is_starting(&self, now: Now) -> bool {
        self.startup.is_holding() && !self.has_started(now)
    }

    pub(super) fn run_startup(&mut self, now: Now) {
        if self.startup.len() > 0 && self.has_started(now) {
            self.end_hold(now);
        }
    }

    fn end_hold(&mut self, now: Now) {
        for (request, command) in self.startup.end(context!(self, now)) {
            self.execute(request, command, now);
        }
    }

    /// Runs a command that has been held for half of its timeout.
    pub(super) fn hold_ended(&mut self, id: u64, now: Now) {
        if let Some((request, command)) = self.startup.release(id, now.instant) {
            self.execute(request, command, now);
        }
    }

    /// Rejects a request that cannot get a quorum, until the node has reached one for half of the keys.
    ///
    /// A request that asks for more replicas than the default quorum does not wait for those.
    fn check_ready(
        &mut self,
        command: &Command,
        options: &RequestOptions,
        now: Now,
    ) -> Result<(), Rejection> {
        let default = self.rules().default_quorum();
        let max_needed = default.r().max(default.w());
        if self.startup.has_had_quorum(max_needed) {
            return Ok(());
        }
        let quorum = self.rules().quorum(options, false)?;
        let needed = match command {
            Command::Update(_)
            | Command::Transaction(_)
            | Command::RedisTransaction(_)
            | Command::Idempotent(_)
            | Command::Write(WriteCommand { condition: Some(_), .. }) => {
                Quorum::majority(quorum.n())
            }
            _ if matches!(command.scope(), Scope::WriteKey(_)) => quorum.w(),
            _ => quorum.r(),
        };
        let needed = needed.min(max_needed);
        if self.startup.has_had_quorum(needed)
            || self.share_with_voters(needed) >= KeyShare::AtLeastHalf
        {
            self.startup.note_quorum(needed);
            return Ok(());
        }
        if let Scope::ReadKey(key) | Scope::WriteKey(key) = command.scope() {
            let owners = self.environment.ring.owners_of_key(key.as_bytes());
            if owners.filter(|owner| self.is_voter(**owner)).count() >= needed {
                return Ok(());
            }
        }
        Err(match self.check(command, now) {
            Ok(()) => Rejection::NotReady { needed },
            Err(invalid) => invalid,
        })
    }
}

/// Long polls.
impl Node {
    fn start_poll(&mut self, request: u64, poll: PollCommand, now: Now) -> Result<(), Rejection> {
        let rules = self.rules();
        rules.check_poll(&poll)?;
        let PollCommand { read, known, wait } = poll;
        let timeout = rules.timeout(&read.options);
        let wait = wait.saturating_sub(read.options.elapsed);
        let first = rules.read(read)?;
        let later = KeyRequest { timeout, ..first.clone() };
        self.polls.open(request, later, known, wait, context!(self, now))?;
        self.submit(request, first, now);
        Ok(())
    }

    pub(super) fn run_poll(&mut self, request: u64, step: PollStep, now: Now) {
        match step {
            PollStep::Read(read) => _ = self.submit(request, read, now),
            PollStep::Watch { key, above, timeout } => {
                self.start_watch(request, &key, above, timeout, now);
            }
        }
    }

    pub(crate) fn start_watch(
        &mut self,
        request: u64,
        key: &Key,
        above: Option<Version>,
        timeout: Duration,
        now: Now,
    ) {
        self.waits.start(request, key, above, timeout, context!(self, now));
    }

    pub(super) fn cancel(&mut self, request: u64, now: Now) {
        let cx = context!(self, now);
        if self.startup.cancel_poll(request, cx) {
            return self.environment.routing.reply(request, Rejection::Cancelled.into());
        }
        self.polls.cancel(request, cx);
        self.waiters.cancel(request, cx);
        self.streams.cancel(request, cx);
        self.waits.finish(request, cx);
        self.large_requests.cancel(request, cx);
        self.coordinate(now, |it, cx| it.cancel(request, cx));
    }

    pub(super) fn abandon(&mut self, request: u64, now: Now) {
        planted!(AbandonedRequestCommits, return);
        self.large_requests.abandon(request, context!(self, now));
        self.coordinate(now, |it, cx| it.abandon(request, cx));
    }

    pub(super) fn stop_polls(&mut self, now: Now) {
        let cx = context!(self, now);
        self.streams.stop(cx);
        for request in self.polls.stop(cx) {
            self.waits.finish(request, cx);
        }
    }
}
