//! Delivers the commands of clients and operators, and collects the replies. Nothing here depends on the kind of a command.

use std::{cmp::Reverse, time::Duration};

use quorate_node::{
    Command, Input, ReadCommand, Rejection, Reply, Scope, UpdateReply, internal::Sender,
};
use quorate_record::Key;
use quorate_redis::Wait;

use super::{
    World,
    agenda::{Happening, Planned},
    name,
};
use crate::{
    describe::{describe_command, describe_reply},
    network::micros,
};

/// How late a reply may be, because a node is woken at its deadline and not before.
const LATENESS_US: u64 = 1_000;

/// A command that has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandResult {
    /// The id that [`World::submit`] returned.
    pub request: u64,
    /// When it ended, since the start of the world.
    pub at: Duration,
    /// The node's reply.
    pub reply: Result<Reply, NoReply>,
}

/// Why a command got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoReply {
    /// No process was running, so the command had no effect.
    #[error("the node is down")]
    Unreachable,
    /// The process ended before it replied. The command may have taken effect.
    #[error("the node ended before it replied")]
    Lost,
}

/// How long a node may take to reply, counted from the arrival of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    timeout: Duration,
    wait: Duration,
}

impl Deadline {
    /// The reply is due after `timeout`.
    #[must_use]
    pub const fn after(timeout: Duration) -> Self {
        Self { timeout, wait: Duration::ZERO }
    }

    /// Adds time in which the command waits for an event. It must stop waiting when it is cancelled or its node is stopping.
    #[must_use]
    pub const fn with_wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }
}

/// A command on its way to a node.
pub(super) struct Submission {
    request: u64,
    command: Command,
    deadline: Option<Deadline>,
    /// Further reads with the options of `command`, which arrive with it as one [`Input::Reads`].
    batched: Vec<(u64, Key)>,
}

/// A command that a node is executing.
pub(super) struct OpenCommand {
    node: usize,
    deadline: Option<Deadline>,
    due_us: u64,
    written_key: Option<Key>,
    earliest_date_us: u64,
}

impl OpenCommand {
    fn end_wait(&mut self, now_us: u64) {
        if let Some(Deadline { timeout, .. }) = self.deadline {
            self.due_us = self.due_us.min(now_us + micros(timeout) + LATENESS_US);
        }
    }
}

impl World {
    /// Sends a command to a node, and returns the id of its [result](Self::take_results).
    pub fn submit(&mut self, node: usize, command: Command) -> u64 {
        self.send_command(node, command, None)
    }

    /// Like [`submit`](Self::submit), but a late or missing reply is a [violation](Self::broken).
    pub fn submit_with_deadline(
        &mut self,
        node: usize,
        command: Command,
        deadline: Deadline,
    ) -> u64 {
        self.send_command(node, command, Some(deadline))
    }

    /// Like [`submit_with_deadline`](Self::submit_with_deadline), for a client with a token and a connection.
    pub(crate) fn submit_as(
        &mut self,
        sender: Sender,
        node: usize,
        command: Command,
        deadline: Deadline,
    ) -> u64 {
        let delay = self.command_delay();
        self.plan_command(delay, sender, node, command, Some(deadline))
    }

    /// Puts a blocking command into the lines of its node. It comes from the node's own process, so it is not delayed.
    pub(crate) fn submit_wait(&mut self, sender: Sender, node: usize, wait: Wait) -> u64 {
        let request = self.plan_command(Duration::ZERO, sender, node, Command::Wait(wait), None);
        self.arriving_waits.insert(request);
        request
    }

    /// Reports that the attempt after such a wait has been submitted.
    pub(crate) fn report_attempt(&mut self, node: usize, request: u64) {
        self.plan(self.now_us, Happening::AttemptStarted { node, request });
    }

    /// Ends such a wait, or the turn that has followed it. One that has not reached its node gets no result.
    pub(crate) fn end_wait(&mut self, node: usize, request: u64) {
        if !self.arriving_waits.remove(&request) {
            self.plan(self.now_us, Happening::EndWait { node, request });
        }
    }

    /// Sends `read` in one batch with reads of the `others` keys. Returns the ids of their results, starting with that of `read`.
    pub(crate) fn submit_reads(
        &mut self,
        node: usize,
        read: ReadCommand,
        others: &[Key],
        deadline: Deadline,
    ) -> Vec<u64> {
        let request = self.next_request + 1;
        self.next_request = request + others.len() as u64;
        let batched = (request + 1..).zip(others.iter().cloned()).collect();
        let command = Command::Read(read);
        let deadline = Some(deadline);
        let submission = Box::new(Submission { request, command, deadline, batched });
        let at_us = self.now_us + micros(self.command_delay());
        self.plan(at_us, Happening::Command { node, submission });
        (request..=self.next_request).collect()
    }

    /// Notifies the node that the sender of a command has disconnected. The command still gets a result.
    pub fn cancel(&mut self, request: u64) {
        if let Some(&OpenCommand { node, .. }) = self.open.get(&request) {
            self.plan(self.now_us, Happening::Cancel { node, request });
        }
    }

    /// Notifies the node that the sender of a command has given up on it, so that it must not start to commit. It still gets a result.
    pub(crate) fn abandon(&mut self, request: u64) {
        if let Some(&OpenCommand { node, .. }) = self.open.get(&request) {
            self.plan(self.now_us, Happening::Abandon { node, request });
        }
    }

    /// Reports to a node that its process will stop soon.
    pub fn announce_stop(&mut self, node: usize) {
        if !self.is_running(node) || !self.paused_for(node).is_zero() {
            return;
        }
        self.remark(|| format!("{} is stopping", name(node)));
        let now_us = self.now_us;
        self.open.values_mut().filter(|it| it.node == node).for_each(|it| it.end_wait(now_us));
        self.machines[node].is_stopping = true;
        self.input(node, Input::Stopping);
    }

    pub(crate) fn is_stopping(&self, node: usize) -> bool {
        self.machines[node].is_stopping
    }

    /// Returns the commands that have ended since the last call.
    pub fn take_results(&mut self) -> Vec<CommandResult> {
        std::mem::take(&mut self.results)
    }

    /// Runs until every command has a result.
    pub fn run_until_answered(&mut self) {
        let is_command = |it: &Reverse<Planned>| matches!(it.0.what, Happening::Command { .. });
        while !self.open.is_empty() || self.agenda.iter().any(is_command) {
            let Some(at_us) = self.next_us() else { return };
            self.run_until_us(at_us);
        }
    }

    /// Executes a command that a node replies to without waiting. No time passes.
    pub(crate) fn execute_now(&mut self, node: usize, command: Command) -> Result<Reply, NoReply> {
        self.next_request += 1;
        let request = self.next_request;
        self.deliver_command(
            node,
            Submission { request, command, deadline: None, batched: Vec::new() },
        );
        self.take_result(request).expect("the node replies at once").reply
    }

    /// Returns the result of one command, if it has ended.
    pub(crate) fn take_result(&mut self, request: u64) -> Option<CommandResult> {
        let place = self.results.iter().position(|result| result.request == request)?;
        Some(self.results.remove(place))
    }

    fn send_command(&mut self, node: usize, command: Command, deadline: Option<Deadline>) -> u64 {
        let delay = self.command_delay();
        self.submit_after(delay, node, command, deadline)
    }

    fn command_delay(&mut self) -> Duration {
        if self.delays_commands { self.network.delay() } else { Duration::ZERO }
    }

    /// Submits a command that reaches its node after `delay`.
    pub(crate) fn submit_after(
        &mut self,
        delay: Duration,
        node: usize,
        command: Command,
        deadline: Option<Deadline>,
    ) -> u64 {
        self.plan_command(delay, Sender::ANONYMOUS, node, command, deadline)
    }

    fn plan_command(
        &mut self,
        delay: Duration,
        sender: Sender,
        node: usize,
        command: Command,
        deadline: Option<Deadline>,
    ) -> u64 {
        self.next_request += 1;
        let request = sender.id(self.next_request);
        let submission = Box::new(Submission { request, command, deadline, batched: Vec::new() });
        self.plan(self.now_us + micros(delay), Happening::Command { node, submission });
        request
    }

    pub(super) fn command_arrives(&mut self, node: usize, submission: Submission) {
        if matches!(submission.command, Command::Wait(_))
            && !self.arriving_waits.remove(&submission.request)
        {
            return;
        }
        self.deliver_command(self.entrance(node, submission.request), submission);
    }

    fn deliver_command(&mut self, node: usize, submission: Submission) {
        let Submission { request, command, deadline, batched } = submission;
        if !self.is_running(node) {
            self.finish(request, Err(NoReply::Unreachable));
            return batched.iter().for_each(|(it, _)| self.finish(*it, Err(NoReply::Unreachable)));
        }
        self.open_command(node, request, &command, deadline);
        let input = match command {
            Command::Read(first) if !batched.is_empty() => {
                for (request, key) in &batched {
                    let mut read = first.clone();
                    read.key = key.clone();
                    self.open_command(node, *request, &Command::Read(read), deadline);
                }
                let reads = [(request, first.key)].into_iter().chain(batched).collect();
                Input::Reads { reads, options: Box::new(first.options) }
            }
            command => Input::Command { request, command: Box::new(command) },
        };
        self.input(node, input);
    }

    fn open_command(
        &mut self,
        node: usize,
        request: u64,
        command: &Command,
        deadline: Option<Deadline>,
    ) {
        self.trace.note(&[self.now_us, 5, node as u64, request]);
        self.remark(|| format!("client → {} #{request} {}", name(node), describe_command(command)));
        let due_us = deadline
            .map_or(u64::MAX, |it| self.now_us + micros(it.timeout + it.wait) + LATENESS_US);
        let written_key = match command.scope() {
            Scope::WriteKey(key) => Some(key.clone()),
            _ => None,
        };
        let earliest_date_us = self.earliest_date_us(command);
        self.open
            .insert(request, OpenCommand { node, deadline, due_us, written_key, earliest_date_us });
        self.note_request(node, request, command);
        self.count_variant(command.variant());
    }

    pub(super) fn cancel_arrives(&mut self, node: usize, request: u64) {
        let Some(open) = self.open.get_mut(&request) else { return };
        open.end_wait(self.now_us);
        self.remark(|| format!("client → {} #{request} cancelled", name(node)));
        self.input(node, Input::Cancel { request });
    }

    pub(super) fn abandonment_arrives(&mut self, node: usize, request: u64) {
        if self.open.contains_key(&request) {
            self.remark(|| format!("client → {} #{request} abandoned", name(node)));
            self.note_abandoned(request);
            self.input(node, Input::Abandon { request });
        }
    }

    pub(super) fn start_of_attempt_arrives(&mut self, node: usize, request: u64) {
        if self.is_running(node) {
            self.input(node, Input::AttemptStarted { request });
        }
    }

    pub(super) fn end_of_wait_arrives(&mut self, node: usize, request: u64) {
        if self.is_running(node) {
            self.remark(|| format!("client → {} #{request} leaves its lines", name(node)));
            self.input(node, Input::Cancel { request });
        }
    }

    /// Records a node's reply, and checks that it is neither a duplicate nor late.
    pub(super) fn replied(&mut self, node: usize, request: u64, reply: Reply) {
        self.trace.note(&[self.now_us, 9, node as u64, request]);
        let id = name(node);
        self.remark(|| format!("client ← {id} #{request} {}", describe_reply(&reply)));
        let Some(OpenCommand { due_us, written_key, earliest_date_us, .. }) =
            self.open.remove(&request)
        else {
            return self.breaks(format!("[answers] {id} replies to #{request} twice"));
        };
        if self.now_us > due_us {
            let late_us = self.now_us - due_us + LATENESS_US;
            self.breaks(format!("[answers] {id} replies to #{request} {late_us} µs late"));
        }
        self.check_date(request, earliest_date_us, &reply);
        self.count_reply(&reply);
        if let (Reply::Written(written) | Reply::Updated(UpdateReply { written, .. }), Some(key)) =
            (&reply, written_key)
        {
            self.note_acknowledged(&key, written.receipt.version, &written.receipt.acks);
        }
        self.finish(request, Ok(reply));
    }

    /// Reports a violation if a node has rejected a command that the caller knows to be valid.
    pub(crate) fn check_accepted_as_valid(&mut self, result: &CommandResult) {
        if let Ok(Reply::Rejected(why @ Rejection::Invalid { .. })) = &result.reply {
            self.breaks(format!("[options] #{} is valid, and rejected: {why}", result.request));
        }
    }

    /// Fails the open commands of a process that has ended with [`NoReply::Lost`].
    pub(super) fn lose_commands(&mut self, node: usize) {
        let lost = self.open.iter().filter(|(_, open)| open.node == node);
        let lost: Vec<(u64, u64)> = lost.map(|(&request, open)| (request, open.due_us)).collect();
        for (request, due_us) in lost {
            if self.now_us > due_us {
                self.breaks(format!("[answers] {} never replies to #{request}", name(node)));
            }
            self.open.remove(&request);
            self.finish(request, Err(NoReply::Lost));
        }
    }

    /// Extends the deadlines of a node that is paused until `until_us`.
    pub(super) fn postpone_deadlines(&mut self, node: usize, until_us: u64) {
        for open in self.open.values_mut().filter(|open| open.node == node) {
            open.due_us = match open.deadline {
                // A long poll's wait, or its last attempt, may start only after the pause.
                Some(Deadline { timeout, wait }) if !wait.is_zero() => {
                    open.due_us + (until_us - self.now_us) + micros(timeout)
                }
                _ => open.due_us.max(until_us),
            };
        }
    }

    fn finish(&mut self, request: u64, reply: Result<Reply, NoReply>) {
        self.check_available(request, reply.as_ref().ok());
        self.results.push(CommandResult { request, at: self.now(), reply });
    }
}
