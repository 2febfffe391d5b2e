//! The server's side of one connection: it does what `quorate-server` does between the parser and the node.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use quorate_node::{
    Command as NodeCommand, Consistency, ReadCommand, RedisCall, RedisTransaction, RequestOptions,
    internal::{MAX_BATCHED_RECORD_BYTES, Sender},
};
use quorate_record::MAX_VALUE_BYTES;
use quorate_redis::{
    Action, Batch, Command, Environment, Host, Pipeline, Protocol, ServerInfo, Session,
    internal::{KeyRead, Rights, TransactionBatch},
};

use super::check::{self, Request};
use crate::{CommandResult, Deadline, World};

const SPLIT: &str = "redis: a request runs key by key";
const MERGED: &str = "redis: operations of a pipeline are merged";

/// More than the operations that a connection runs at once, which is one for each key and a transaction.
const MAX_RUNNING: u32 = 16;

pub(super) struct Connection {
    pub(super) number: usize,
    node: usize,
    timeout: Duration,
    session: Session,
    /// The label is the id of the request that the reply ends.
    pipeline: Pipeline<Option<usize>>,
    /// The commands that the session has not handled yet, with their labels.
    input: VecDeque<(Command, Option<usize>)>,
    /// By the id of the node's request.
    started: BTreeMap<u64, Started>,
    /// The writes of several keys that were seen to run key by key, and the number of requests that the pipeline has counted as split.
    split: (BTreeSet<usize>, u64),
    /// Whether its node has stopped. The requests without a reply then get none.
    is_lost: bool,
}

enum Started {
    Read(KeyRead),
    Batch(Batch, RedisCall),
    Transaction(TransactionBatch),
}

/// A server with transactions, for a client that may do anything.
struct OpenHost;

impl Connection {
    pub(super) fn new(number: usize, node: usize, timeout: Duration) -> Self {
        Self {
            number,
            node,
            timeout,
            session: Session::new(1),
            pipeline: Pipeline::default(),
            input: VecDeque::new(),
            started: BTreeMap::new(),
            split: Default::default(),
            is_lost: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.started.is_empty()
    }

    pub(super) const fn is_lost(&self) -> bool {
        self.is_lost
    }

    pub(super) fn has_sent(&self, request: u64) -> bool {
        self.started.contains_key(&request)
    }

    pub(super) fn send(&mut self, request: &Request) {
        let lines = request.lines();
        for (place, line) in lines.iter().enumerate() {
            let args = line.split(' ').map(|it| Bytes::copy_from_slice(it.as_bytes())).collect();
            let label = (place + 1 == lines.len()).then_some(request.id);
            self.input.push_back((Command::new(args).expect("a known command"), label));
        }
    }

    pub(super) fn complete(
        &mut self,
        result: &CommandResult,
        requests: &mut [Request],
        world: &mut World,
    ) {
        let started = self.started.remove(&result.request).expect("this connection has sent it");
        self.is_lost |= result.reply.is_err();
        let Some(reply) = result.reply.clone().ok().filter(|_| !self.is_lost) else { return };
        let is_postponed = reply == quorate_node::Reply::Postponed;
        match started {
            Started::Read(read) if is_postponed => self.pipeline.postpone_read(read),
            Started::Batch(batch, _) if is_postponed => self.pipeline.postpone(batch),
            Started::Read(read) => {
                self.pipeline.complete_read(read, RedisCall::value(reply.into()))
            }
            Started::Batch(batch, call) => {
                let rejection = RedisCall::rejection_cause(&reply);
                let completion =
                    call.completion(reply.into(), &Environment::new(world.true_ms(), 0));
                self.pipeline.complete_with_cause(batch, completion, rejection);
            }
            Started::Transaction(batch) => {
                self.pipeline.complete_transaction(batch, RedisTransaction::ending(reply))
            }
        }
        self.advance(requests, world);
    }

    /// Delivers the replies that are ready, and starts all commands that may start.
    pub(super) fn advance(&mut self, requests: &mut [Request], world: &mut World) {
        loop {
            while let Some((reply, _, label)) =
                self.pipeline.pop_reply(|it| self.session.execute_local(it, &mut OpenHost))
            {
                if let Some(id) = label {
                    requests[id].reply = Some((reply, world.now_us()));
                }
            }
            if let Some((command, label)) = self.next_command() {
                self.handle(command, label);
                continue;
            }
            self.start_operations(requests, world);
            if !self.pipeline.has_reply() {
                break;
            }
        }
        if self.is_idle() && !(self.input.is_empty() && self.pipeline.is_empty()) {
            world.breaks(format!("[pipelines] connection {} is stuck", self.number));
            self.is_lost = true;
        }
    }

    fn next_command(&mut self) -> Option<(Command, Option<usize>)> {
        let (command, _) = self.input.front().filter(|_| self.pipeline.has_room())?;
        let must_wait = !self.pipeline.is_empty() && self.session.must_wait_at(command, &OpenHost);
        if must_wait { None } else { self.input.pop_front() }
    }

    fn handle(&mut self, command: Command, label: Option<usize>) {
        if let Some(read) = self.session.plain_read(&command, &OpenHost) {
            return self.pipeline.push_read(read, command, Protocol::Resp2, label);
        }
        match self.session.handle(Ok(command), &mut OpenHost) {
            Action::Reply(reply) => self.pipeline.push_reply(reply, Protocol::Resp2, label),
            Action::Run(database, plan) => {
                self.pipeline.push_plan(database, plan, Protocol::Resp2, label)
            }
            other => unreachable!("no client sends a command that needs {other:?}"),
        }
    }

    fn start_operations(&mut self, requests: &[Request], world: &mut World) {
        let mut options = RequestOptions::default();
        (options.consistency, options.timeout) = (Some(Consistency::Atomic), Some(self.timeout));
        if let Some(batch) = self.pipeline.next_transaction() {
            let transaction = RedisTransaction { operation: batch.operation.clone(), options };
            self.start(
                NodeCommand::RedisTransaction(transaction),
                Started::Transaction(batch),
                world,
            );
        }
        self.split.1 += self.pipeline.take_split_count();
        loop {
            if let Some(read) = self.pipeline.next_read() {
                let mut command = ReadCommand::new(read.key().clone());
                command.options = options;
                self.start(NodeCommand::Read(command), Started::Read(read), world);
                continue;
            }
            let Some(batch) = self.pipeline.next_batch() else { return };
            self.check_split(&batch, requests, world);
            let call = RedisCall::new(batch.key.clone(), batch.operation.clone());
            self.start(call.command(options, MAX_VALUE_BYTES), Started::Batch(batch, call), world);
        }
    }

    fn start(&mut self, command: NodeCommand, started: Started, world: &mut World) {
        let number = u32::try_from(self.number).expect("there are few connections");
        let sender =
            Sender::with_token(&(number % 2).to_le_bytes()).on_connection(number).pipelined();
        // The timeout of a large request starts once those before it have started.
        let mut deadline = Deadline::after(self.timeout);
        if world.node(self.node).is_some_and(|it| it.max_small_bytes() < MAX_BATCHED_RECORD_BYTES) {
            deadline = deadline.with_wait(self.timeout * MAX_RUNNING);
        }
        let request = world.submit_as(sender, self.node, command, deadline);
        self.started.insert(request, started);
    }

    /// Checks that a write of several keys becomes an operation on one of them only if it is counted as split.
    fn check_split(&mut self, batch: &Batch, requests: &[Request], world: &mut World) {
        let commands = batch.operation.commands();
        world.coverage().add(MERGED, u64::from(commands.len() > 1));
        let values =
            commands.iter().filter(|it| it.spec().is_write()).filter_map(|it| it.args().last());
        for id in
            values.flat_map(|it| check::ids(it)).filter(|id| requests[*id].writes_several_keys())
        {
            world.coverage().add(SPLIT, u64::from(self.split.0.insert(id)));
            if self.split.0.len() as u64 > self.split.1 {
                world.breaks(format!(
                    "[pipelines] {} runs key by key, and is not counted",
                    requests[id]
                ));
            }
        }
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

    fn splits_transactions(&self) -> bool {
        false
    }

    fn transaction_rights(&self) -> Option<Rights> {
        Some(Rights { prefix: Bytes::new(), may_write: true })
    }

    fn info(&self) -> ServerInfo {
        ServerInfo::default()
    }
}
