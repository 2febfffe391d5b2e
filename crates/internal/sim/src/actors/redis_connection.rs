//! The server's side of one connection: it does what `quorate-resp` does between the parser and the node.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_node::{
    Command as NodeCommand, Consistency, ReadCommand, RedisCall, RedisTransaction,
    Reply as NodeReply, RequestOptions,
    internal::{MAX_BATCHED_RECORD_BYTES, Sender},
};
use quorate_record::MAX_VALUE_BYTES;
use quorate_redis::{
    Action, Command, Environment, Host, Interruption, Job, Pipeline, Protocol, Reply, Rights,
    ServerInfo, Session, WaitStep, Work,
};

use crate::{CommandResult, Deadline, World, network::micros};

const RETRIED: &str = "redis: an operation gets another attempt";
const MERGED: &str = "redis: operations of a pipeline are merged";

/// More than the operations that a connection runs at once, which is one for each key and a transaction.
const MAX_RUNNING: u32 = 16;

pub(super) struct Connection {
    pub(super) number: usize,
    pub(super) node: usize,
    timeout: Duration,
    session: Session,
    /// The label is the id of the request that the reply ends.
    pipeline: Pipeline<Option<usize>>,
    /// The commands that the session has not handled yet, with their labels.
    input: VecDeque<(Command, Option<usize>)>,
    /// By the id of the node's request.
    started: BTreeMap<u64, Job>,
    /// The wait or the turn of the blocking command.
    wait: Option<u64>,
    /// Whether that has no result yet.
    is_in_line: bool,
    /// When it must [advance](Self::advance) even without a result.
    pub(super) wake_us: Option<u64>,
    /// When it last started an operation.
    pub(super) last_start_us: u64,
    /// The replies that the client has not taken, with their labels.
    replies: Vec<(usize, Reply)>,
    /// Whether the client has closed its side, or the node drains.
    is_closing: bool,
    /// Whether the connection has ended. The requests without a reply then get none.
    is_lost: bool,
    /// Whether its node has stopped during an operation.
    pub(super) has_lost_operation: bool,
}

/// A server for a client that may do anything.
struct OpenHost;

/// Whether the commands of the connection with this number take effect in order, as they do by default.
pub(super) const fn is_ordered(number: usize) -> bool {
    number % 4 != 2
}

/// Runs one command on a new connection, while no other client uses the world. Returns its reply.
pub(crate) fn run_alone(world: &mut World, node: usize, line: &str) -> Reply {
    let mut connection = Connection::new(0, node, world.config.requests.timeout);
    connection.send(0, &[line.to_owned()]);
    connection.advance(world);
    while !connection.is_idle() {
        let mut requests = connection.started.keys().copied().chain(connection.wait);
        let Some(result) = requests.find_map(|it| world.take_result(it)) else {
            world.step();
            continue;
        };
        connection.complete(&result, world);
        connection.advance(world);
    }
    connection.replies.pop().expect("its node is running").1
}

impl Connection {
    /// A third of the connections get no retries, so that their clients see more errors.
    pub(super) fn new(number: usize, node: usize, timeout: Duration) -> Self {
        Self {
            number,
            node,
            timeout,
            session: Session::new(1),
            pipeline: Pipeline::new(is_ordered(number)).with_retries(!number.is_multiple_of(3)),
            input: VecDeque::new(),
            started: BTreeMap::new(),
            wait: None,
            is_in_line: false,
            wake_us: None,
            last_start_us: 0,
            replies: Vec::new(),

            is_closing: false,
            is_lost: false,
            has_lost_operation: false,
        }
    }

    /// Whether the client will get no further reply.
    pub(super) fn is_idle(&self) -> bool {
        self.started.is_empty() && (self.is_lost || self.pipeline.is_empty())
    }

    /// Whether it accepts no further requests.
    pub(super) const fn is_closed(&self) -> bool {
        self.is_lost || self.is_closing
    }

    pub(super) fn has_sent(&self, request: u64) -> bool {
        self.started.contains_key(&request) || self.wait == Some(request)
    }

    /// The commands that write, and wait for the node.
    pub(super) fn running_writes(&self) -> impl Iterator<Item = &Command> {
        let commands = self.started.values().flat_map(|job| job.work.commands());
        commands.filter(|it| it.spec().is_write())
    }

    /// Adds the commands of a request. The reply to the last one has the label `id`.
    pub(super) fn send(&mut self, id: usize, lines: &[String]) {
        for (place, line) in lines.iter().enumerate() {
            let args = line.split(' ').map(|it| Bytes::copy_from_slice(it.as_bytes())).collect();
            let label = (place + 1 == lines.len()).then_some(id);
            self.input.push_back((Command::new(args).expect("a known command"), label));
        }
    }

    pub(super) fn take_replies(&mut self) -> Vec<(usize, Reply)> {
        mem::take(&mut self.replies)
    }

    /// The client closes its side, and still reads the replies.
    pub(super) const fn close(&mut self) {
        self.is_closing = true;
    }

    /// The client closes its side after a timeout.
    pub(super) fn give_up(&mut self, world: &mut World) {
        self.close();
        self.pipeline.give_up();
        self.started.keys().for_each(|request| world.abandon(*request));
    }

    /// Like `CLIENT UNBLOCK` with `ERROR`.
    pub(super) fn unblock(&mut self) {
        if self.pipeline.is_blocked() {
            self.pipeline.interrupt(Interruption::Error);
        }
    }

    /// Takes the result of a command that it [has sent](Self::has_sent). The caller must then [advance](Self::advance) it.
    pub(super) fn complete(&mut self, result: &CommandResult, world: &mut World) {
        let started = self.started.remove(&result.request);
        self.is_lost |= result.reply.is_err();
        self.has_lost_operation |= self.is_lost && started.is_some();
        let Some(reply) = result.reply.clone().ok().filter(|_| !self.is_lost) else { return };
        let Some(job) = started else {
            self.is_in_line = false;
            return self.pipeline.wait_ended(RedisCall::waited(reply), world.instant());
        };
        let completion = match &job.work {
            _ if reply == NodeReply::Postponed => return self.pipeline.postpone(job),
            Work::Read(_, read) => read.completion(RedisCall::value(reply.into())),
            Work::Operation(key, operation) => RedisCall::new(key.clone(), Arc::clone(operation))
                .completion(reply.into(), &Environment::new(world.true_ms(), 0)),
            Work::Transaction(_) => RedisTransaction::completion(reply),
        };
        let is_final = self.pipeline.end_job(job, completion, world.instant());
        world.coverage().add(RETRIED, u64::from(!is_final));
    }

    /// Collects the replies that are ready, and starts all commands that may start.
    pub(super) fn advance(&mut self, world: &mut World) {
        self.is_closing |= world.is_stopping(self.node);
        self.wake_us = None;
        while !self.is_lost {
            self.advance_waiting(world);
            self.pipeline.set_more_input(!self.input.is_empty());
            while let Some((reply, _, label)) =
                self.pipeline.pop_reply(|it| self.session.execute_local(it, &mut OpenHost))
            {
                self.replies.extend(label.map(|id| (id, reply)));
            }
            if let Some((command, label)) = self.next_command() {
                self.handle(command, label, world);
                continue;
            }
            if self.pipeline.has_reported_failure() && self.input.is_empty() {
                self.pipeline.forget_failure();
            }
            let was_idle = self.started.is_empty();
            self.start_operations(world);
            if let Some(request) = self.wait.filter(|_| was_idle && !self.started.is_empty()) {
                world.report_attempt(self.node, request);
            }
            if !self.pipeline.has_reply() {
                let wait = self.pipeline.next_wake().map(|at| at - world.instant());
                self.wake_us = wait.map(|it| world.now_us() + micros(it) + 1);
                return self.check_progress(world);
            }
        }
        self.leave_lines(world);
    }

    fn check_progress(&mut self, world: &mut World) {
        let is_waiting = self.wake_us.is_some()
            || !self.started.is_empty()
            || (self.wait.is_some() && self.is_in_line);
        if !(is_waiting || (self.input.is_empty() && self.pipeline.is_empty())) {
            world.breaks(format!("[pipelines] connection {} is stuck", self.number));
            self.is_lost = true;
        }
    }

    fn advance_waiting(&mut self, world: &mut World) {
        if self.is_closing {
            self.pipeline.stop_retries();
            self.pipeline.interrupt(Interruption::Close);
        }
        self.pipeline.resume_retries(world.instant());
        while let Some(step) = self.pipeline.next_wait_step(world.instant(), |blocking, attempt| {
            self.session.plan_attempt(blocking, attempt, &OpenHost)
        }) {
            match step {
                WaitStep::Join(wait) => {
                    let request = world.submit_wait(self.sender(), self.node, wait);
                    self.wait = Some(request);
                    self.is_in_line = true;
                }
                WaitStep::Leave => self.leave_lines(world),
                WaitStep::Close => self.input.clear(),
            }
        }
    }

    fn leave_lines(&mut self, world: &mut World) {
        if let Some(request) = self.wait.take() {
            world.end_wait(self.node, request);
        }
    }

    fn next_command(&mut self) -> Option<(Command, Option<usize>)> {
        let (command, _) = self.input.front().filter(|_| self.pipeline.has_room())?;
        let must_wait = !self.pipeline.is_empty() && self.session.must_wait(command);
        if must_wait { None } else { self.input.pop_front() }
    }

    fn handle(&mut self, command: Command, label: Option<usize>, world: &World) {
        if let Some(blocking) = self.session.blocking(&command, &OpenHost) {
            let blocking = blocking.expect("its arguments are valid");
            return self.pipeline.push_blocking(blocking, Protocol::Resp2, label, world.instant());
        }
        match self.session.handle(Ok(command), &mut OpenHost) {
            Action::Reply(reply) => self.pipeline.push_reply(reply, Protocol::Resp2, label),
            Action::Run(plan) => {
                self.pipeline.push_plan(plan, Protocol::Resp2, label, world.instant())
            }
            other => unreachable!("no client sends a command that needs {other:?}"),
        }
    }

    fn start_operations(&mut self, world: &mut World) {
        let options = RequestOptions {
            consistency: Some(Consistency::Atomic),
            timeout: Some(self.timeout),
            ..RequestOptions::default()
        };
        while let Some(job) = self.pipeline.next_job() {
            let command = match &job.work {
                Work::Read(key, _) => {
                    let mut command = ReadCommand::new(key.clone());
                    command.options = options;
                    NodeCommand::Read(command)
                }
                Work::Operation(key, operation) => {
                    world.coverage().add(MERGED, u64::from(operation.commands().len() > 1));
                    RedisCall::new(key.clone(), Arc::clone(operation))
                        .command(options, MAX_VALUE_BYTES)
                }
                Work::Transaction(operation) => {
                    let operation = Arc::clone(operation);
                    NodeCommand::RedisTransaction(RedisTransaction { operation, options })
                }
            };
            self.start(command, job, world);
        }
    }

    fn start(&mut self, command: NodeCommand, job: Job, world: &mut World) {
        // The timeout of a large request starts once those before it have started.
        let mut deadline = Deadline::after(self.timeout);
        if world.node(self.node).is_some_and(|it| it.max_small_bytes() < MAX_BATCHED_RECORD_BYTES) {
            deadline = deadline.with_wait(self.timeout * MAX_RUNNING);
        }
        let request = world.submit_as(self.sender(), self.node, command, deadline);
        self.started.insert(request, job);
        self.last_start_us = world.now_us();
    }

    fn sender(&self) -> Sender {
        let number = u32::try_from(self.number).expect("there are few connections");
        Sender::with_token(&(number % 2).to_le_bytes()).on_connection(number).pipelined()
    }
}

impl Host for OpenHost {
    fn requires_password(&self) -> bool {
        false
    }

    fn is_authenticated(&self) -> bool {
        true
    }

    fn authenticate(&mut self, _: Option<&Bytes>) -> bool {
        true
    }

    fn allows(&self, _: &[u8], _: bool) -> bool {
        true
    }

    fn allows_flush(&self) -> bool {
        false
    }

    fn rights(&self) -> Rights {
        Rights { prefix: Bytes::new(), may_write: true }
    }

    fn info(&self) -> ServerInfo {
        ServerInfo::default()
    }
}
