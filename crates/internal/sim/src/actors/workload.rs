//! The clients of a run: the commands that they send, and the history of the replies.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_node::{Command, Consistency, ReadCommand, Reply, RequestOptions, WriteCommand};
use quorate_quorum::{Outcome, Quorum};
use quorate_record::{Key, MediaType, Record};

use super::Actor;
use crate::{
    CommandResult, Deadline, Fault, NoReply, Random, Scenario, Settings, World,
    actors::{
        polls::{KeyWrite, Polls},
        swaps::Swaps,
    },
    check::{Call, History, OpId, OpOutcome, OpRequest},
    name,
    network::micros,
    options,
    value::Values,
};

/// The id of a value that no client wrote.
const UNKNOWN: u64 = u64::MAX;

/// The sender of batches of reads, which does not wait for their replies.
const BATCH_CLIENT: usize = usize::MAX;

/// Clients start after the nodes have connected.
const START_US: u64 = 300_000;

/// The clients of a run. Each has one request open at a time.
///
/// The first `scenario.clients` clients share the scenario's operations. Any further clients send long polls until
/// those operations are done.
pub(crate) struct Workload {
    random: Random,
    scenario: Scenario,
    stresses_polls: bool,
    /// The chance that a batch of reads follows an operation.
    batch_chance: f64,
    /// How many operations have not been started.
    left: u64,
    /// The idle clients by the time of their next request, each with the write that it will retry.
    due: BTreeMap<(u64, usize), Option<Attempt>>,
    /// The end of the one-time pause in which clients wait for replayed messages; `None` until it begins.
    rest_until_us: Option<u64>,
    /// Until when only polls are sent.
    quiet_until_us: u64,
    waiting: BTreeMap<u64, Waiting>,
    values: Values,
    polls: Polls,
    pub(crate) swaps: Swaps,
    pub(crate) history: History,
    pub(crate) told: Told,
}

/// The numbers of requests that succeeded and failed, not counting long polls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// Reads and writes that succeeded.
    pub succeeded: u64,
    /// Reads and writes that failed, or whose outcome is unknown.
    pub failed: u64,
}

struct Waiting {
    client: usize,
    op: OpId,
    /// Whether the client has disconnected.
    is_gone: bool,
    /// Set for a write of a value.
    attempt: Option<Attempt>,
}

/// A write of a value that may be retried. Each retry goes to another node, so the writer of a version identifies the attempt.
struct Attempt {
    number: u64,
    tried: BTreeSet<usize>,
    request: Request,
}

/// A read or write, with the guarantee that its options request.
#[derive(Clone)]
struct Request {
    node: usize,
    key: Key,
    call: Call,
    quorum: Quorum,
    command: Command,
}

impl Actor for Workload {
    fn next_us(&self) -> Option<u64> {
        self.due.first_key_value().filter(|_| self.left > 0).map(|(&(at_us, _), _)| at_us)
    }

    fn act(&mut self, world: &mut World) {
        while let Some(entry) =
            self.due.first_entry().filter(|due| self.left > 0 && due.key().0 <= world.now_us())
        {
            let ((_, client), attempt) = entry.remove_entry();
            if self.is_poller(client) {
                self.poll(client, world);
                continue;
            }
            self.left -= 1;
            if self.scenario.has_conditions() {
                let node = self.random.index(world.nodes());
                self.swaps.submit_any(client, node, world, &mut self.random, &mut self.values);
            } else {
                self.submit(client, attempt, world);
            }
            if self.batch_chance > 0.0 && self.random.chance(self.batch_chance) {
                self.submit_batch(world);
            }
            if self.left == 0 {
                self.cancel_polls(world);
            } else if self.random.chance(self.scenario.of(Fault::Cancel)) {
                let open: Vec<u64> = self.polls.open().collect();
                open.get(self.random.index(4)).inspect(|request| world.cancel(**request));
            }
        }
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        if !self.waiting.contains_key(&result.request) && !self.swaps.has_sent(result.request) {
            return false;
        }
        world.check_accepted_as_valid(result);
        self.polls.take_result(result, world);
        let at_us = micros(result.at);
        if let Some((client, has_succeeded)) = self.swaps.take_result(result, world, &self.values) {
            self.request_ended(client, has_succeeded, at_us, None);
            return true;
        }
        let waiting = self.waiting.remove(&result.request).filter(|waiting| !waiting.is_gone);
        let Some(Waiting { client, op, attempt, .. }) = waiting else { return true };
        let outcome = self.outcome(op, &result.reply, world);
        let has_succeeded = matches!(
            outcome,
            Some(OpOutcome::Acked { .. } | OpOutcome::Found { .. } | OpOutcome::Absent { .. })
        );
        let is_unknown = matches!(outcome, None | Some(OpOutcome::Indeterminate { .. }));
        match outcome {
            Some(outcome) => self.history.answer(op, at_us, outcome),
            None => self.history.abandon(op),
        }
        let retries = is_unknown && self.random.chance(self.scenario.of(Fault::Retry));
        self.request_ended(client, has_succeeded, at_us, attempt.filter(|_| retries));
        true
    }

    fn stop(&mut self) {
        self.left = 0;
    }
}

impl Workload {
    pub(crate) fn new(scenario: &Scenario, settings: Settings) -> Self {
        let pollers: &[usize] =
            if settings.stresses_polls { &[2, 4, 8] } else { &[0, 0, 0, 0, 1, 3] };
        let pollers = *Random::stream(scenario.seed, "pollers").pick(pollers);
        Self {
            random: Random::stream(scenario.seed, "workload"),
            stresses_polls: settings.stresses_polls,
            batch_chance: *Random::stream(scenario.seed, "batches").pick(&[0.0, 0.0, 0.05, 0.2]),
            left: if settings.has_transactions { 0 } else { scenario.operations },
            due: (0..scenario.clients + pollers).map(|client| ((START_US, client), None)).collect(),
            rest_until_us: None,
            quiet_until_us: 0,
            waiting: BTreeMap::new(),
            values: Values::default(),
            polls: Polls::default(),
            swaps: Swaps::new(scenario),
            history: History::new(scenario.owners),
            told: Told::default(),
            scenario: scenario.clone(),
        }
    }

    /// Whether all operations have ended.
    pub(crate) fn is_over(&self) -> bool {
        self.left == 0 && self.are_answered()
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.waiting.is_empty() && self.swaps.are_answered()
    }

    /// Cancels all open long polls, and returns whether there were any.
    pub(crate) fn cancel_polls(&self, world: &mut World) -> bool {
        self.polls.open().for_each(|request| world.cancel(request));
        self.polls.open().next().is_some()
    }

    /// Sends an atomic read that is not one of the scenario's operations.
    pub(crate) fn read_atomically(&mut self, node: usize, key: Key, world: &mut World) {
        self.swaps.submit_read((0, node), key, world);
    }

    /// Sends an atomic write that is not one of the scenario's operations. Its condition, if any, is that the key is unchanged.
    pub(crate) fn write_atomically(
        &mut self,
        node: usize,
        key: Key,
        has_condition: bool,
        world: &mut World,
    ) {
        let (value, bytes) = self.values.make(&key, 8);
        let mut write = WriteCommand::new(key, Some(bytes));
        write.condition = has_condition.then(|| self.swaps.condition(&write.key));
        self.swaps.submit_write((0, node), value, write, world);
    }

    fn is_poller(&self, client: usize) -> bool {
        client >= self.scenario.clients
    }

    fn submit(&mut self, client: usize, retry: Option<Attempt>, world: &mut World) {
        let retry = retry.and_then(|attempt| self.retry(attempt, world));
        let (request, attempt) = match retry {
            Some(attempt) => (attempt.request.clone(), Some(attempt)),
            None => self.draw_request(world),
        };
        let op = self.invoke(request.node, (request.key, request.call), request.quorum, world);
        let deadline = Deadline::after(self.scenario.timeout);
        let id = world.submit_with_deadline(request.node, request.command, deadline);
        let is_gone = self.random.chance(self.scenario.of(Fault::Cancel));
        self.waiting.insert(id, Waiting { client, op, is_gone, attempt });
        if is_gone {
            world.coverage().count(Fault::Cancel.name());
            self.history.abandon(op);
            self.schedule(client, world.now_us(), None);
        }
    }

    /// Sends reads of several keys, which may repeat, as one batch.
    fn submit_batch(&mut self, world: &mut World) {
        let node = self.random.index(world.nodes());
        let quorum = self.draw_quorum();
        let keys: Vec<Key> = (0..2 + self.random.index(5))
            .map(|_| Swaps::key(self.random.below(self.scenario.keys)))
            .collect();
        let mut read = ReadCommand::new(keys[0].clone());
        read.options = self.options(quorum);
        let ids =
            world.submit_reads(node, read, &keys[1..], Deadline::after(self.scenario.timeout));
        for (id, key) in ids.into_iter().zip(keys) {
            self.add_read(id, (BATCH_CLIENT, node), key, quorum, world);
        }
    }

    fn poll(&mut self, client: usize, world: &mut World) {
        let node = self.random.index(world.nodes());
        let mut read = ReadCommand::new(Swaps::key(client as u64 % self.scenario.keys));
        let key = read.key.clone();
        let quorum = self.draw_quorum();
        read.options = self.options(quorum);
        let read = (read, self.scenario.timeout);
        let id = self.polls.submit((client, node), read, world, &mut self.random);
        self.add_read(id, (client, node), key, quorum, world);
    }

    /// Adds a read that was just submitted to the history.
    fn add_read(
        &mut self,
        id: u64,
        (client, node): (usize, usize),
        key: Key,
        quorum: Quorum,
        world: &World,
    ) {
        if self.scenario.has_conditions() {
            self.swaps.add_read(id, (client, node), key, world);
        } else {
            let op = self.invoke(node, (key, Call::Get), quorum, world);
            self.waiting.insert(id, Waiting { client, op, is_gone: false, attempt: None });
        }
    }

    fn invoke(
        &mut self,
        node: usize,
        (key, call): (Key, Call),
        quorum: Quorum,
        world: &World,
    ) -> OpId {
        let needed = if call == Call::Get { quorum.r() } else { quorum.w() };
        let request =
            OpRequest { key, coordinator: name(node), call, needed, sloppy: quorum.sloppy() };
        self.history.invoke(request, world.now_us())
    }

    fn request_ended(
        &mut self,
        client: usize,
        has_succeeded: bool,
        at_us: u64,
        retry: Option<Attempt>,
    ) {
        const POLL_BACKOFF_US: u64 = 200_000;
        if client == BATCH_CLIENT {
            return;
        }
        let mut next_us = at_us;
        match (self.is_poller(client), has_succeeded) {
            (false, true) => self.told.succeeded += 1,
            (false, false) => self.told.failed += 1,
            (true, true) => {}
            (true, false) => next_us += POLL_BACKOFF_US,
        }
        self.schedule(client, next_us, retry);
    }

    fn schedule(&mut self, client: usize, now_us: u64, retry: Option<Attempt>) {
        // Messages are replayed after a minute. Pause the clients once, so that the workload is still running by then.
        const REST: Duration = Duration::from_secs(65);
        if self.scenario.of(Fault::Replay) > 0.0 && self.left < self.scenario.operations / 2 {
            self.rest_until_us.get_or_insert(now_us + micros(REST));
        }
        let think = self.random.span(self.scenario.think);
        let mut at_us = (now_us + 1 + micros(think)).max(self.rest_until_us.unwrap_or(0));
        if self.stresses_polls && !self.is_poller(client) {
            if now_us >= self.quiet_until_us && self.random.chance(0.2) {
                self.quiet_until_us = now_us + 4 * micros(self.scenario.timeout);
            }
            at_us = at_us.max(self.quiet_until_us + micros(think));
        }
        self.due.insert((at_us, client), retry);
    }

    /// Redirects a write to a node that has not been tried yet; `None` if all have been.
    fn retry(&mut self, mut attempt: Attempt, world: &mut World) -> Option<Attempt> {
        let untried: Vec<usize> =
            (0..world.nodes()).filter(|node| !attempt.tried.contains(node)).collect();
        if untried.is_empty() {
            return None;
        }
        let node = *self.random.pick(&untried);
        attempt.tried.insert(node);
        attempt.request.node = node;
        let id = match &mut attempt.request.command {
            // Another node may coordinate an atomic write, so only its value can identify the attempt.
            Command::Write(WriteCommand { key, value: Some(value), options, .. })
                if !world.config.requests.is_plain_by_default
                    || matches!(
                        options.consistency,
                        Some(Consistency::Atomic | Consistency::Quorum)
                    ) =>
            {
                let (id, other) = self.values.make(key, value.len());
                *value = other;
                id
            }
            _ => self.values.again(attempt.number, name(node)),
        };
        attempt.request.call = Call::Put { id };
        world.coverage().count(Fault::Retry.name());
        Some(attempt)
    }

    fn draw_request(&mut self, world: &World) -> (Request, Option<Attempt>) {
        let quorum = self.draw_quorum();
        let options = self.options(quorum);
        let random = &mut self.random;
        let scenario = &self.scenario;
        let node = random.index(world.nodes());
        let key =
            Swaps::key(if random.chance(scenario.hot) { 0 } else { random.below(scenario.keys) });
        if random.chance(scenario.reads) {
            let mut read = ReadCommand::new(key.clone());
            read.options = options;
            return (
                Request { node, key, call: Call::Get, quorum, command: Command::Read(read) },
                None,
            );
        }
        let (call, value) = if random.chance(scenario.deletes) {
            (Call::Delete { id: self.values.number() }, None)
        } else {
            let len = match random.below(100) {
                _ if random.chance(scenario.huge) => 100 << 10,
                0..5 => 0,
                5..10 => random.index(4_000),
                _ => 8 + random.index(60),
            };
            let (id, value) = self.values.make(&key, len);
            (Call::Put { id }, Some(value))
        };
        let mut write = WriteCommand::new(key.clone(), value);
        write.options = options;
        write.media_type = MediaType::new("text/plain").filter(|_| random.chance(0.1));
        write.wait_for_owners = random.chance(0.01);
        let request = Request { node, key, call, quorum, command: Command::Write(write) };
        let Call::Put { id: number } = call else { return (request, None) };
        (request.clone(), Some(Attempt { number, tried: BTreeSet::from([node]), request }))
    }

    fn draw_quorum(&mut self) -> Quorum {
        let random = &mut self.random;
        let scenario = &self.scenario;
        let n = scenario.owners;
        let mut r = scenario.quorum.r();
        let mut w = scenario.quorum.w();
        if random.chance(scenario.odd_quorums) {
            r = random.index(n) + 1;
            w = random.index(n) + 1;
        }
        let sloppy = random.chance(scenario.sloppy);
        Quorum::new(n, r, w, sloppy).expect("between 1 and n")
    }

    fn options(&mut self, quorum: Quorum) -> RequestOptions {
        let random = &mut self.random;
        let scenario = &self.scenario;
        let mut options = if scenario.atomic || scenario.has_conditions() {
            options::atomic(false, scenario.timeout, random)
        } else {
            options::for_quorum(
                quorum,
                (options::default_quorum(scenario), scenario.timeout),
                random,
            )
        };
        options.needs_ready_cluster = random.chance(0.02);
        options
    }

    fn may_repeat_writes(&self, world: &World) -> bool {
        let repeats = [Fault::Duplication, Fault::Replay].map(|fault| self.scenario.of(fault));
        !world.writes_arrive_once && repeats.iter().any(|chance| *chance > 0.0)
    }

    /// Converts a reply to an outcome for the history; `None` if the client learns nothing from it.
    fn outcome(
        &self,
        op: OpId,
        reply: &Result<Reply, NoReply>,
        world: &mut World,
    ) -> Option<OpOutcome> {
        let op = self.history.op(op);
        Some(match reply {
            Err(NoReply::Lost) => return None,
            Err(NoReply::Unreachable) | Ok(Reply::Rejected(_)) if op.is_write() => {
                OpOutcome::Rejected
            }
            Err(NoReply::Unreachable) | Ok(Reply::Rejected(_) | Reply::ReadFailed(_)) => {
                OpOutcome::Failed
            }
            Ok(Reply::WriteFailed { failure, .. }) => match failure.error.outcome() {
                // A replica may reject one copy of a repeated request and store the other. Real connections never repeat one.
                Outcome::Rejected if !self.may_repeat_writes(world) => OpOutcome::Rejected,
                _ => OpOutcome::Indeterminate { version: None },
            },
            Ok(Reply::Written(written)) => OpOutcome::Acked {
                version: written.receipt.version,
                strict: !written.receipt.sloppy,
                acks: written.receipt.acks.clone(),
            },
            Ok(Reply::Read(read)) => {
                let strict = !read.receipt.sloppy;
                let from = read.receipt.from.clone();
                match &read.receipt.found {
                    Some(record @ Record { value: Some(_), version, .. }) => {
                        let id = self.value_of(&op.request.key, record).unwrap_or(UNKNOWN);
                        OpOutcome::Found { id, version: *version, strict, from }
                    }
                    Some(Record { value: None, version, .. }) => {
                        // An atomic read may write a tombstone back under a new, promised version, which matches no
                        // client's delete.
                        let version = Some(*version).filter(|it| !world.promised.contains(it));
                        OpOutcome::Absent { version, strict, from }
                    }
                    None => OpOutcome::Absent { version: None, strict, from },
                }
            }
            Ok(other) => {
                world.breaks(format!("[answers] {:?} ends in {other:?}", op.request));
                return None;
            }
        })
    }

    /// Checks that long polls have returned promptly.
    pub(crate) fn check_polls(&self, world: &mut World) {
        let writes_of = |key: &Key| {
            let ops = self.history.of_key(key).iter().map(|&op| self.history.op(op));
            let writes = ops.filter(|op| op.is_write()).filter_map(|op| {
                let (acked_us, version) = match (op.outcome(), op.answers()) {
                    (Some(OpOutcome::Rejected), _) => return None,
                    (Some(OpOutcome::Acked { version, .. }), [reply, ..]) => {
                        (reply.at_us, Some(*version))
                    }
                    _ => (u64::MAX, None),
                };
                let start_us = op.invoke_us;
                let is_lasting = !op.is_delete();
                Some(KeyWrite { start_us, acked_us, version, is_lasting })
            });
            writes.chain(self.swaps.writes_of(key)).collect()
        };
        self.polls.check_promptness(&self.scenario, writes_of, world);
    }

    /// The id of the write of a record; `None` for a tombstone, and [`UNKNOWN`] for a value that no client wrote.
    pub(crate) fn value_of(&self, key: &Key, record: &Record) -> Option<u64> {
        let record = record.clone().as_written();
        let value = record.value.as_ref()?;
        let number = self.values.number_of(key, value).unwrap_or(UNKNOWN);
        Some(self.values.try_of(number, record.version.writer.node))
    }

    /// An upper bound on the time that open requests need to finish.
    pub(crate) fn patience(&self) -> Duration {
        self.scenario.timeout * 4
    }
}
