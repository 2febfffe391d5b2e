//! Runs the reads and operations of a connection's pipeline on the node.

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
    Command, Consistency, RedisCall, RedisTransaction, Reply as NodeReply, RequestOptions,
};
use quorate_record::Key;
use quorate_redis::{
    Attempt, Batch, Cause, Command as RedisCommand, Completion, Ending, Family, KeyRead, Reply,
    TransactionBatch, Value,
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

/// The work that a connection has started.
pub(super) struct Operations<'a> {
    mailbox: Mailbox,
    /// The commands that wait for the node, by their tags in the mailbox.
    started: Vec<Option<(Started, Instant)>>,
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
}

/// A transaction, the time at which it began, and whether it has got its listings.
type Listed = (TransactionBatch, Instant, Result<(), Ending>);

enum Started {
    Read(KeyRead),
    Batch(Batch, RedisCall, Operation),
    Transaction(TransactionBatch),
}

/// An operation that the node has replied to.
struct Executed {
    batch: Batch,
    kind: Operation,
    began: Instant,
    value_bytes: usize,
    /// The cause, if the node has rejected it.
    rejection: Cause,
    guard: Option<(usize, MemoryGuard)>,
}

impl<'a> Operations<'a> {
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

    /// Tells the node that the client of a transaction has closed its side. One that only reads would be cancelled, although that
    /// client may still want the reply.
    pub(super) fn note_departure(&self) {
        let is_write = |(started, _): &(Started, Instant)| matches!(started, Started::Transaction(it) if !it.operation.is_read_only());
        if self.started.iter().flatten().any(is_write) {
            self.mailbox.note_departure();
        }
    }

    /// Adds an update that runs outside the mailbox.
    pub(super) fn add_update(
        &mut self,
        batch: Batch,
        began: Instant,
        update: impl Future<Output = Completion> + Send + 'a,
    ) {
        let kind = Operation::Update;
        let rejection = Cause::Other;
        let executed = Executed { batch, kind, began, value_bytes: 0, rejection, guard: None };
        self.converting.push(update.map(|it| (executed, it)).boxed());
    }

    pub(super) fn release_replies(&mut self) {
        self.guards.clear();
    }

    /// Returns the tag for the command.
    fn insert(&mut self, started: Started, now: Instant) -> usize {
        let tag = self.free_tags.pop().unwrap_or_else(|| {
            self.started.push(None);
            self.started.len() - 1
        });
        self.started[tag] = Some((started, now));
        tag
    }

    fn submit_transaction(&mut self, batch: TransactionBatch, began: Instant, age: Duration) {
        let operation = batch.operation.clone();
        let options = options(Consistency::Atomic).with_command_age(age);
        let tag = self.insert(Started::Transaction(batch), began);
        let transaction = RedisTransaction { operation, options };
        self.mailbox.execute(tag, Box::new(Command::RedisTransaction(transaction)));
    }

    fn submit_reads(&mut self, options: &RequestOptions) {
        if !self.reads.is_empty() {
            self.mailbox.read_all(self.reads.drain(..), options);
        }
    }

    fn remove(&mut self, tag: usize) -> (Started, Instant) {
        self.free_tags.push(tag);
        self.started[tag].take().expect("a command has one reply")
    }
}

impl Connection<'_> {
    /// Starts everything that the pipeline has ready.
    pub(super) fn start_operations(&mut self, now: impl Fn() -> Instant) {
        self.operations.mailbox.set_sender(self.client.sender());
        if let Some(batch) = self.pipeline.next_transaction() {
            self.start_transaction(batch, now(), now());
        }
        let options = options(Consistency::Atomic);
        if let count @ 1.. = self.pipeline.take_split_count() {
            self.service.status.split_requests.inc_by(count);
        }
        loop {
            if let Some(read) = self.pipeline.next_read() {
                let key = read.key().clone();
                let tag = self.operations.insert(Started::Read(read), now());
                self.operations.reads.push((tag, key));
                continue;
            }
            let Some(batch) = self.pipeline.next_batch() else { break };
            if !self.has_client()
                && let Some(delay) = self.delay_of(&batch, now())
            {
                self.start_overdue(batch, delay, now());
                continue;
            }
            let mut call = RedisCall::new(batch.key.clone(), batch.operation.clone());
            if self.pipeline.is_retrying() {
                call.set_age(self.pipeline.age_of_batch(&batch, now().into_std()));
            }
            let command = Box::new(call.command(options, self.service.store.max_value_bytes));
            let kind = match *command {
                Command::Read(_) => Operation::Get,
                Command::Write(_) => Operation::Put,
                _ => Operation::Update,
            };
            let tag = self.operations.insert(Started::Batch(batch, call, kind), now());
            // Large values get memory in the order of submission, and the earlier replies are sent first.
            self.operations.submit_reads(&options);
            self.operations.mailbox.execute(tag, command);
        }
        self.operations.submit_reads(&options);
    }

    fn start_transaction(&mut self, batch: TransactionBatch, began: Instant, now: Instant) {
        let age = self.pipeline.age_of_transaction(&batch, self.start_of(), now.into_std());
        self.operations.submit_transaction(batch, began, age);
        if !self.has_client() {
            self.operations.note_departure();
        }
    }

    /// Passes the results that have arrived to the pipeline.
    pub(super) fn complete_operations(&mut self, now: Instant) {
        if let Some((executed, completion)) = self.operations.converted.take() {
            self.complete_converted(executed, completion, now);
        }
        match self.operations.listed.take() {
            Some((batch, began, Ok(()))) => self.start_transaction(batch, began, now),
            Some((batch, began, Err(ending))) => {
                self.end_transaction(batch, ending, now - began, now)
            }
            None => {}
        }
        let mut replies = std::mem::take(&mut self.operations.replies);
        // Most reads have begun together, and subtracting instants is slow.
        let mut last = (now, Duration::ZERO);
        for (tag, reply) in replies.drain(..) {
            let is_postponed = matches!(reply.as_deref(), Ok(NodeReply::Postponed));
            match self.operations.remove(tag) {
                (Started::Read(read), _) if is_postponed => self.pipeline.postpone_read(read),
                (Started::Batch(batch, ..), _) if is_postponed => self.pipeline.postpone(batch),
                (Started::Read(read), began) => {
                    if began != last.0 {
                        last = (began, now - began);
                    }
                    self.complete_read(read, reply, last.1, now);
                }
                (Started::Transaction(batch), began) => {
                    self.complete_transaction(batch, reply, began, now)
                }
                (Started::Batch(batch, call, kind), began) => {
                    let args =
                        batch.operation.commands().iter().flat_map(|it| it.args().iter().skip(2));
                    let value_bytes =
                        reply.as_ref().map_or(0, |it| value_bytes(it, args.map(Bytes::len).sum()));
                    let rejection =
                        reply.as_deref().map_or(Cause::Other, RedisCall::rejection_cause);
                    // Converting the reply may have to wait for a worker.
                    let guards = &mut self.operations.guards;
                    let guard =
                        guards.iter().rposition(|it| it.0 == tag).map(|it| guards.swap_remove(it));
                    let executed = Executed { batch, kind, began, value_bytes, rejection, guard };
                    self.convert(executed, call, reply, now);
                }
            }
        }
        self.operations.replies = replies;
    }

    fn complete_read(
        &mut self,
        read: KeyRead,
        reply: Result<Box<NodeReply>, Stopped>,
        took: Duration,
        now: Instant,
    ) {
        let value = match reply {
            Ok(reply) => RedisCall::value(reply),
            Err(Stopped) => Err(Reply::error("TRYAGAIN", Stopped)),
        };
        let outcome = value.as_ref().map_or_else(outcome_of_rejection, |_| Outcome::Answered);
        let bytes = if let Ok(Some(Value { bytes, .. })) = &value { bytes.len() } else { 0 };
        let command_number = read.spec().index();
        let command = read.spec().name();
        let key = Some(read.key());
        self.client.record(&Request { command_number, command, key, count: 1, bytes, took });
        self.end_attempt(Attempt::Read(read, value), (Operation::Get, outcome), took, now);
    }

    fn convert(
        &mut self,
        executed: Executed,
        call: RedisCall,
        reply: Result<Box<NodeReply>, Stopped>,
        now: Instant,
    ) {
        let handle = &self.service.store.handle;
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
        self.complete_batch(executed, completion, now);
    }

    /// Completes an operation that a worker has applied to the result of a read. It has had no effect, so replies that do not fit are
    /// dropped. It then runs again as an update, which waits for their memory.
    fn complete_converted(&mut self, executed: Executed, completion: Completion, now: Instant) {
        let store = &self.service.store;
        let commands = executed.batch.operation.commands();
        let lacks_room = matches!(&completion, Completion::Applied(replies)
            if self.is_replying && !store.has_room_for(commands, replies, executed.value_bytes));
        if !lacks_room {
            return self.complete_batch(executed, completion, now);
        }
        // It was read because there is no space for an update.
        if executed.rejection == Cause::NoSpace {
            return self.complete_batch(executed, Completion::Rejected(Reply::NO_MEMORY), now);
        }
        let Executed { batch, kind, began, .. } = executed;
        let call = RedisCall::new(batch.key.clone(), batch.operation.clone());
        let command = Box::new(call.update(options(Consistency::Atomic)));
        let tag = self.operations.insert(Started::Batch(batch, call, kind), began);
        self.operations.mailbox.set_sender(self.client.sender());
        self.operations.mailbox.execute(tag, command);
    }

    fn complete_batch(&mut self, executed: Executed, completion: Completion, now: Instant) {
        let Executed { batch, kind, began, value_bytes: bytes, rejection, guard } = executed;
        self.operations.guards.extend(guard);
        let took = now - began;
        let outcome = outcome_of(&completion);
        self.record(batch.operation.commands(), Some(&batch.key), bytes, took);
        self.end_attempt(Attempt::Batch(batch, completion, rejection), (kind, outcome), took, now);
    }

    fn complete_transaction(
        &mut self,
        mut batch: TransactionBatch,
        reply: Result<Box<NodeReply>, Stopped>,
        began: Instant,
        now: Instant,
    ) {
        let ending = match reply {
            Ok(reply) => RedisTransaction::ending(*reply),
            Err(Stopped) => Ending::Unknown(Stopped.to_string()),
        };
        let Some(prefixes) = ending.unlisted_prefixes().map(<[_]>::to_vec) else {
            return self.end_transaction(batch, ending, now - began, now);
        };
        let store = &self.service.store;
        let listing = async move {
            let result = add_listings(Arc::make_mut(&mut batch.operation), prefixes, store).await;
            (batch, began, result)
        };
        self.operations.listing = Some(listing.boxed());
    }

    fn end_transaction(
        &mut self,
        batch: TransactionBatch,
        ending: Ending,
        took: Duration,
        now: Instant,
    ) {
        let operation = &batch.operation;
        let keys = batch.operation.keys();
        let kind = if operation.is_read_only() { Operation::Get } else { Operation::Update };
        let outcome = outcome_of_transaction(&ending);
        let named = keys.iter().find(|(_, it)| it.expects_write).or(keys.first());
        self.record(operation.commands(), named.map(|(key, _)| key), 0, took);
        self.end_attempt(Attempt::Transaction(batch, ending), (kind, outcome), took, now);
    }

    /// An attempt that is retried does not count as a failed request.
    #[inline]
    fn end_attempt(
        &mut self,
        attempt: Attempt,
        (kind, outcome): (Operation, Outcome),
        took: Duration,
        now: Instant,
    ) {
        if outcome == Outcome::Failed {
            self.note_failed_attempt(&attempt, now);
        }
        if self.pipeline.end_attempt(attempt, now.into_std()) {
            self.service.store.times.of(kind, outcome).add(took)
        } else {
            self.service.status.retries.inc();
        }
    }

    /// An operation is described by its script, or else by its first command.
    fn record(&self, commands: &[RedisCommand], key: Option<&Key>, bytes: usize, took: Duration) {
        let script = commands.iter().find(|it| it.spec().family() == Family::Script);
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
        Completion::Rejected(error) => outcome_of_rejection(error),
        Completion::Unknown(_) => Outcome::Failed,
    }
}

fn outcome_of_transaction(ending: &Ending) -> Outcome {
    match ending {
        Ending::Applied(_) | Ending::WatchFailed => Outcome::Answered,
        failure => outcome_of(&failure.clone().into()),
    }
}

fn outcome_of_rejection(error: &Reply) -> Outcome {
    if error.has_code("ERR") { Outcome::Refused } else { Outcome::Failed }
}
