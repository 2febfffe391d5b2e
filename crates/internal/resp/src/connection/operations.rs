//! Runs the jobs of a connection's pipeline on the node.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::BoxFuture,
    stream::{FuturesUnordered, StreamExt},
};
use quorate_listener::{Operation, Outcome, Request, value_bytes};
use quorate_node::{
    Command, Consistency, RedisCall, RedisTransaction, Rejection, Reply as NodeReply,
    RequestOptions,
};
use quorate_record::Key;
use quorate_redis::{
    Command as RedisCommand, Completion, Grouping, Job, MultiOperation, Reply, Value, Work,
};
use quorate_runtime::{
    Principal, Stopped,
    internal::{Mailbox, MemoryGuard, TaggedReply},
};
use tokio::time::Instant;

use super::Connection;
use crate::{
    keyspace::add_listings,
    store::{Store, options},
};

/// The jobs that a connection has started.
pub(super) struct Operations<'a> {
    mailbox: Mailbox,
    /// The jobs that wait for the node, by their tags in the mailbox.
    started: Vec<Option<Started>>,
    free_tags: Vec<usize>,
    /// The reads that are being collected, and the replies that are being handled. The buffers are kept for reuse.
    reads: Vec<(usize, Key)>,
    replies: Vec<TaggedReply>,
    /// The operations whose replies are converted on a worker thread, or need another read.
    converting: FuturesUnordered<BoxFuture<'a, (Executed, Completion)>>,
    converted: Option<(Executed, Completion)>,
    /// The transaction that waits for the listings of its scripts. A connection runs one transaction at a time.
    listing: Option<BoxFuture<'a, Listed>>,
    listed: Option<Listed>,
    /// These keep the large replies in the ledger until the connection has reported them as its own.
    guards: Vec<(usize, MemoryGuard)>,
    /// Whether the client has given up.
    is_abandoned: bool,
}

/// A transaction, and whether it has got its listings.
type Listed = (Started, Result<(), Completion>);

struct Started {
    job: Job,
    /// How it counts in the metrics.
    kind: Operation,
    began: Instant,
    /// See [`RedisCall::age`].
    age: Duration,
}

/// An operation that the node has replied to.
struct Executed {
    started: Started,
    value_bytes: usize,
    /// Whether the node has rejected it for lack of space.
    lacks_space: bool,
    guard: Option<(usize, MemoryGuard)>,
}

impl Started {
    fn call(&self) -> RedisCall {
        let Work::Operation(key, operation) = &self.job.work else {
            unreachable!("only an operation has a call");
        };
        let mut call = RedisCall::new(key.clone(), Arc::clone(operation));
        call.set_age(self.age);
        call
    }
}

impl Operations<'_> {
    /// The commands have full rights, because the session has checked the client's.
    pub(super) fn new(store: &Store) -> Self {
        Self {
            mailbox: Mailbox::new(store.handle.clone(), Principal::client()),
            started: Vec::new(),
            free_tags: Vec::new(),
            reads: Vec::new(),
            replies: Vec::new(),
            converting: FuturesUnordered::new(),
            converted: None,
            listing: None,
            listed: None,
            guards: Vec::new(),
            is_abandoned: false,
        }
    }

    /// Completes when [`Connection::complete_operations`] has work.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(Poll::Ready(listed)) = self.listing.as_mut().map(|it| it.poll_unpin(cx)) {
            self.listing = None;
            self.listed = Some(listed);
            return Poll::Ready(());
        }
        if !self.converting.is_empty()
            && let Poll::Ready(converted) = self.converting.poll_next_unpin(cx)
        {
            self.converted = converted;
            return Poll::Ready(());
        }
        if self.is_idle() {
            return Poll::Pending;
        }
        self.mailbox.poll_with_guards(cx, &mut self.replies, &mut self.guards)
    }

    /// Submits all further commands to another node. Returns `false`, and changes nothing, if a command is running.
    pub(super) fn move_to(&mut self, store: &Store) -> bool {
        let is_idle = self.is_idle();
        if is_idle {
            self.mailbox = Mailbox::new(store.handle.clone(), Principal::client());
        }
        is_idle
    }

    /// Whether no command waits for the node.
    pub(super) const fn is_idle(&self) -> bool {
        self.free_tags.len() == self.started.len()
    }

    /// Keeps the jobs from starting to commit, because the client has given up.
    pub(super) fn abandon(&mut self) {
        self.is_abandoned = true;
        if !self.is_idle() {
            self.mailbox.abandon();
        }
    }

    pub(super) fn release_replies(&mut self) {
        self.guards.clear();
    }

    /// Returns the tag for the job's command.
    fn insert(&mut self, started: Started) -> usize {
        let tag = self.free_tags.pop().unwrap_or_else(|| {
            self.started.push(None);
            self.started.len() - 1
        });
        self.started[tag] = Some(started);
        tag
    }

    fn submit(&mut self, started: Started, command: Command, now: Instant) {
        let tag = self.insert(started);
        self.mailbox.execute(tag, Box::new(command), now.into_std());
    }

    fn submit_reads(&mut self, options: &RequestOptions) {
        if !self.reads.is_empty() {
            self.mailbox.read_all(self.reads.drain(..), options);
        }
    }

    fn remove(&mut self, tag: usize) -> Started {
        self.free_tags.push(tag);
        self.started[tag].take().expect("a command has one reply")
    }
}

impl Connection<'_> {
    /// Starts everything that the pipeline has ready.
    pub(super) fn start_operations(&mut self, now: impl Fn() -> Instant) {
        self.operations.mailbox.set_sender(self.client.sender());
        let options = options(Consistency::Atomic);
        while let Some(job) = self.pipeline.next_job() {
            let mut started =
                Started { job, kind: Operation::Get, began: now(), age: Duration::ZERO };
            match &started.job.work {
                Work::Read(key, _) => {
                    let key = key.clone();
                    let tag = self.operations.insert(started);
                    self.operations.reads.push((tag, key));
                }
                Work::Operation(..) => {
                    started.age = self.pipeline.age_of(&started.job, now().into_std());
                    let command =
                        started.call().command(options, self.service.store.max_value_bytes);
                    started.kind = match command {
                        Command::Read(_) => Operation::Get,
                        Command::Write(_) => Operation::Put,
                        _ => Operation::Update,
                    };
                    // Large values get memory in the order of submission, and the earlier replies are sent first.
                    self.operations.submit_reads(&options);
                    self.operations.submit(started, command, now());
                }
                Work::Transaction(_) => self.start_transaction(started, now()),
            }
        }
        self.operations.submit_reads(&options);
    }

    fn start_transaction(&mut self, mut started: Started, now: Instant) {
        let Work::Transaction(operation) = &started.job.work else { unreachable!("it is one") };
        let operation = Arc::clone(operation);
        started.kind = if operation.is_read_only() { Operation::Get } else { Operation::Update };
        let age = self.pipeline.age_of(&started.job, now.into_std());
        let options = options(Consistency::Atomic).with_command_age(age);
        let command = Command::RedisTransaction(RedisTransaction { operation, options });
        self.operations.submit(started, command, now);
    }

    /// Passes the results that have arrived to the pipeline.
    pub(super) fn complete_operations(&mut self, now: Instant) {
        if let Some((executed, completion)) = self.operations.converted.take() {
            self.complete_converted(executed, completion, now);
        }
        match self.operations.listed.take() {
            Some((started, Ok(()))) if self.operations.is_abandoned => {
                self.pipeline.postpone(started.job)
            }
            Some((started, Ok(()))) => self.start_transaction(started, now),
            Some((started, Err(completion))) => self.end_job(started, completion, 0, now),
            None => {}
        }
        let mut replies = std::mem::take(&mut self.operations.replies);
        for (tag, reply) in replies.drain(..) {
            let started = self.operations.remove(tag);
            match &started.job.work {
                _ if matches!(reply.as_deref(), Ok(NodeReply::Postponed)) => {
                    self.pipeline.postpone(started.job)
                }
                &Work::Read(_, read) => {
                    let value = match reply {
                        Ok(reply) => RedisCall::value(reply),
                        Err(Stopped) => Err(Reply::error("TRYAGAIN", Stopped)),
                    };
                    let bytes =
                        if let Ok(Some(Value { bytes, .. })) = &value { bytes.len() } else { 0 };
                    self.end_job(started, read.completion(value), bytes, now);
                }
                Work::Operation(_, operation) => {
                    let args = operation.commands().iter().flat_map(|it| it.args().iter().skip(2));
                    let value_bytes =
                        reply.as_ref().map_or(0, |it| value_bytes(it, args.map(Bytes::len).sum()));
                    let lacks_space =
                        matches!(reply.as_deref(), Ok(NodeReply::Rejected(Rejection::NoSpace(_))));
                    // Converting the reply may have to wait for a worker.
                    let guards = &mut self.operations.guards;
                    let guard =
                        guards.iter().rposition(|it| it.0 == tag).map(|it| guards.swap_remove(it));
                    self.convert(Executed { started, value_bytes, lacks_space, guard }, reply, now);
                }
                Work::Transaction(_) => self.complete_transaction(started, reply, now),
            }
        }
        self.operations.replies = replies;
    }

    fn convert(
        &mut self,
        executed: Executed,
        reply: Result<Box<NodeReply>, Stopped>,
        now: Instant,
    ) {
        let handle = &self.service.store.handle;
        let call = executed.started.call();
        let completion = match reply.map(|reply| handle.try_complete_redis(&call, reply)) {
            Ok(Ok(completion)) => completion,
            Ok(Err(reply)) => {
                let completion = handle.complete_redis(call, reply);
                return self
                    .operations
                    .converting
                    .push(completion.map(|it| (executed, it)).boxed());
            }
            Err(Stopped) => Completion::Unknown(Stopped.to_string()),
        };
        self.complete_operation(executed, completion, now);
    }

    /// Completes an operation that a worker has applied to the result of a read. It has had no effect, so replies that do not fit are
    /// dropped. It then runs again as an update, which waits for their memory.
    fn complete_converted(&mut self, executed: Executed, completion: Completion, now: Instant) {
        let store = &self.service.store;
        let commands = executed.started.job.work.commands();
        let lacks_room = matches!(&completion, Completion::Applied(replies)
            if self.is_replying && !store.has_room_for(commands, replies, executed.value_bytes));
        if !lacks_room {
            return self.complete_operation(executed, completion, now);
        }
        // It was read because there is no space for an update.
        if executed.lacks_space {
            return self.complete_operation(executed, Completion::Rejected(Reply::NO_MEMORY), now);
        }
        let command = executed.started.call().update(options(Consistency::Atomic));
        self.operations.mailbox.set_sender(self.client.sender());
        self.operations.submit(executed.started, command, now);
    }

    fn complete_operation(&mut self, executed: Executed, completion: Completion, now: Instant) {
        self.operations.guards.extend(executed.guard);
        self.end_job(executed.started, completion, executed.value_bytes, now);
    }

    fn complete_transaction(
        &mut self,
        mut started: Started,
        reply: Result<Box<NodeReply>, Stopped>,
        now: Instant,
    ) {
        let completion = match reply {
            Ok(reply) => RedisTransaction::completion(*reply),
            Err(Stopped) => Completion::Unknown(Stopped.to_string()),
        };
        let Some(prefixes) = completion.unlisted_prefixes().map(<[_]>::to_vec) else {
            return self.end_job(started, completion, 0, now);
        };
        let store = &self.service.store;
        let listing = async move {
            let Work::Transaction(operation) = &mut started.job.work else {
                unreachable!("it is one")
            };
            let result = add_listings(Arc::make_mut(operation), prefixes, store).await;
            (started, result)
        };
        self.operations.listing = Some(listing.boxed());
    }

    /// `bytes` is the size of the job's values. An attempt that is repeated does not count as a failed request.
    #[inline]
    fn end_job(&mut self, started: Started, completion: Completion, bytes: usize, now: Instant) {
        let Started { job, kind, began, .. } = started;
        let took = now - began;
        match &job.work {
            Work::Read(key, read) => {
                let command_number = read.spec().index();
                let command = read.spec().name();
                let key = Some(key);
                self.client.record(&Request {
                    command_number,
                    command,
                    key,
                    count: 1,
                    bytes,
                    took,
                });
            }
            Work::Operation(key, operation) => {
                self.record(operation.commands(), Some(key), bytes, took)
            }
            Work::Transaction(operation) => self.record_transaction(operation, &completion, took),
        }
        let outcome = outcome_of(&completion);
        if outcome == Outcome::Failed {
            self.note_failure(job.work.has_script(), now);
        }
        if self.pipeline.end_job(job, completion, now.into_std()) {
            self.service.store.times.of(kind, outcome).add(took);
        } else if outcome == Outcome::Failed {
            self.service.status.retries.inc();
        }
    }

    /// A request counts for the first key that it writes. The commands of a batch count one by one, or `top` would miss their keys.
    fn record_transaction(
        &self,
        operation: &MultiOperation,
        completion: &Completion,
        took: Duration,
    ) {
        if operation.grouping() == Grouping::Request {
            let keys = operation.keys();
            let named = keys.iter().find(|(_, it)| it.expects_write).or(keys.first());
            return self.record(operation.commands(), named.map(|(key, _)| key), 0, took);
        }
        let Completion::Applied(replies) = completion else { return };
        let (database, _) = operation.scope();
        // Only the first is listed as slow.
        let times = [took].into_iter().chain(std::iter::repeat(Duration::ZERO));
        for ((command, reply), took) in operation.commands().iter().zip(replies).zip(times) {
            let key = command.keys().next().and_then(|name| database.stored_key(name).ok());
            let read_bytes = if let Reply::Bulk(value) = reply { value.len() } else { 0 };
            let bytes = read_bytes + command.args().iter().skip(2).map(Bytes::len).sum::<usize>();
            self.record(std::slice::from_ref(command), key.as_ref(), bytes, took);
        }
    }

    /// An operation is described by its script, or else by its first command.
    fn record(&self, commands: &[RedisCommand], key: Option<&Key>, bytes: usize, took: Duration) {
        let script = commands.iter().find(|it| it.is_script());
        if let Some(spec) = script.or(commands.first()).map(RedisCommand::spec) {
            let command_number = spec.index();
            let command = spec.name();
            let count = commands.len();
            self.client.record(&Request { command_number, command, key, count, bytes, took });
        }
    }
}

fn outcome_of(completion: &Completion) -> Outcome {
    match completion {
        Completion::Applied(_) | Completion::WatchFailed => Outcome::Answered,
        Completion::Aborted(_) => Outcome::Refused,
        Completion::Rejected(error) if error.has_code("ERR") => Outcome::Refused,
        Completion::Rejected(_) | Completion::Unknown(_) => Outcome::Failed,
    }
}
