//! Reserves memory for a large value before the store reads it (decision 41).
//!
//! The index knows the size of each record. A client's read or update of a large one waits here until the coordinator has memory for it.
//! A peer's read needs room in the queue of its stream instead, so the clients of this node cannot starve it.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_node::{
    Command, MAX_TRANSACTION_READ_BYTES, Now, PeerResponse, ReadCommand, Reader, RedisTransaction,
    Refusal, Scope, StoreOp, StoreResult, UpdateCommand,
};
use quorate_record::Key;

use super::{
    Driver, State,
    batch::{Arrived, ReadGroup},
    memory::{Reservation, SMALL_VALUE_BYTES, ValueMemory, large_value},
};
use crate::mailbox::ReplyTo;

const _: () = assert!(quorate_node::internal::MAX_BATCHED_RECORD_BYTES <= SMALL_VALUE_BYTES);

/// The maximum number of reads that wait for memory, including those whose clients have disconnected.
const MAX_WAITING: usize = 4_096;

/// The number of bytes of large reads after which the driver yields to probes, peers and small
/// requests. This is needed because copying a cached value blocks the thread.
const ROUND_BYTES: usize = 4 << 20;

/// The reads of large values that have not reached the store yet.
#[derive(Default)]
pub(super) struct LargeReads {
    /// Whether to look up record sizes before reads. Set once the store has had a large value,
    /// so that nodes without large values pay nothing.
    is_active: bool,
    /// Bytes of the reads that have started since the driver last let other tasks run.
    round_bytes: usize,
    /// Reads that wait for memory, oldest first.
    waiting: VecDeque<Waiting>,
    /// Reads that were passed to the node, and whose value the store has not returned yet.
    admitted: VecDeque<Admitted>,
}

/// A command that reads large values.
struct LargeRead {
    arrived: Arrived,
    /// Their keys and sizes. A transaction gets memory for all at once, because several that each had a part would block each other.
    values: Vec<(Key, usize)>,
    time_left: Duration,
}

struct Waiting {
    read: LargeRead,
    since: Instant,
    /// When to give up waiting. It leaves a quarter of the timeout for the read itself, as the
    /// node's own queue does.
    until: Instant,
}

struct Admitted {
    request: u64,
    key: Key,
    _reservation: Reservation,
}

/// Whether to start or reject a read.
enum Turn {
    Start(Arrived),
    Reject { request: u64 },
}

impl LargeRead {
    fn bytes(&self) -> usize {
        self.values.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl LargeReads {
    /// Starts, rejects or queues a read. Returns `None` if it was queued for [`next`](Self::next).
    fn admit(&mut self, read: LargeRead, memory: &ValueMemory, now: Instant) -> Option<Turn> {
        if self.waiting.is_empty()
            && let Some(reservations) = self.reserve(&read, memory)
        {
            return Some(self.start(read, reservations));
        }
        if self.waiting.len() >= MAX_WAITING {
            return Some(Turn::Reject { request: read.arrived.request });
        }
        let until = now + read.time_left * 3 / 4;
        self.waiting.push_back(Waiting { read, since: now, until });
        None
    }

    /// Removes the reads that have timed out or were abandoned, and returns their request ids.
    fn expire(&mut self, now: Instant, is_abandoned: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut expired = Vec::new();
        self.waiting.retain(|Waiting { read, until, .. }| {
            let is_expired = *until <= now || is_abandoned(read.arrived.request);
            expired.extend(is_expired.then_some(read.arrived.request));
            !is_expired
        });
        expired
    }

    /// Starts the oldest waiting read if there is memory for it. The time it has waited counts
    /// against its timeout.
    fn next(&mut self, memory: &ValueMemory, now: Instant) -> Option<Turn> {
        let reservations = self.reserve(&self.waiting.front()?.read, memory)?;
        let Waiting { mut read, since, .. } = self.waiting.pop_front()?;
        if let Some(options) = read.arrived.command.options_mut() {
            options.elapsed += now - since;
        }
        Some(self.start(read, reservations))
    }

    fn reserve(&self, read: &LargeRead, memory: &ValueMemory) -> Option<Vec<Reservation>> {
        // Taking and releasing a part would wake the waiting reads again and again.
        if self.is_round_over() || !memory.can_reserve(read.bytes()) {
            return None;
        }
        read.values.iter().map(|(_, bytes)| memory.reserve(*bytes)).collect()
    }

    fn begin_round(&mut self) {
        self.round_bytes = 0;
    }

    fn is_round_over(&self) -> bool {
        self.round_bytes >= ROUND_BYTES
    }

    fn start(&mut self, read: LargeRead, reservations: Vec<Reservation>) -> Turn {
        let request = read.arrived.request;
        self.round_bytes += read.bytes();
        for ((key, _), reservation) in read.values.into_iter().zip(reservations) {
            self.admitted.push_back(Admitted { request, key, _reservation: reservation });
        }
        Turn::Start(read.arrived)
    }

    fn has_reservation(&self, key: &Key) -> bool {
        self.admitted.iter().any(|it| it.key == *key)
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.waiting.iter().map(|waiting| waiting.until).min()
    }

    /// Notes the size of a read that has to wait for the disk, so that reads reserve memory before the first large
    /// value arrives.
    pub(super) fn expect_value(&mut self, bytes: usize) {
        self.is_active |= bytes > SMALL_VALUE_BYTES;
    }

    /// Releases the reservations of a request that ended before it read the store.
    pub(super) fn end(&mut self, request: u64) {
        if !self.admitted.is_empty() {
            self.admitted.retain(|admitted| admitted.request != request);
        }
    }

    fn release(&mut self, matches: impl Fn(&Admitted) -> bool) {
        if let Some(place) = self.admitted.iter().position(matches) {
            self.admitted.remove(place);
        }
    }
}

impl Driver {
    /// Starts a client's request, unless it reads a large value and has to wait for memory.
    pub(super) fn begin_or_defer(&self, state: &mut State, arrived: Arrived, now: Now) {
        let key = match (&*arrived.command, arrived.command.scope()) {
            (Command::Transaction(_) | Command::RedisTransaction(_), _) => {
                return self.begin_or_defer_transaction(state, arrived, now);
            }
            (_, Scope::ReadKey(key)) => Some(key),
            // The updates of a key share a round, which reads the value once.
            (Command::Update(UpdateCommand { key, .. }), _) => {
                Some(key).filter(|key| !state.large_reads.has_reservation(key))
            }
            _ => None,
        };
        match key.and_then(|key| self.large_value_of(state, key)) {
            Some(value) => self.admit(state, arrived, vec![value], now),
            None => self.begin(state, arrived, now),
        }
    }

    fn begin_or_defer_transaction(&self, state: &mut State, arrived: Arrived, now: Now) {
        self.detect_large_values(state);
        let large = |key| self.large_value_of(state, key);
        let (mut values, may_split): (Vec<_>, _) = match &*arrived.command {
            _ if !state.large_reads.is_active => (Vec::new(), false),
            Command::Transaction(it) => {
                (it.items.iter().filter_map(|it| large(&it.key)).collect(), false)
            }
            Command::RedisTransaction(RedisTransaction { operation, .. }) => (
                operation.keys().iter().filter_map(|(key, _)| large(key)).collect(),
                operation.may_split(),
            ),
            _ => unreachable!("it is a transaction"),
        };
        values.sort_unstable();
        values.dedup();
        let mut total_bytes = 0;
        values.retain(|(_, bytes)| {
            total_bytes += bytes;
            total_bytes <= MAX_TRANSACTION_READ_BYTES
        });
        if may_split && total_bytes > MAX_TRANSACTION_READ_BYTES {
            // The node would find that out only by reading the values.
            return state.reply(arrived.request, Box::new(RedisTransaction::too_large()));
        }
        match values.is_empty() {
            true => self.begin(state, arrived, now),
            false => self.admit(state, arrived, values, now),
        }
    }

    fn admit(&self, state: &mut State, arrived: Arrived, values: Vec<(Key, usize)>, now: Now) {
        let rules = state.node.rules();
        let time_left = arrived.command.options().and_then(|options| {
            rules.quorum(options, false).ok()?; // the node rejects it without a read
            rules.time_left(options).ok()
        });
        let Some(time_left) = time_left else { return self.begin(state, arrived, now) };
        let read = LargeRead { arrived, values, time_left };
        match state.large_reads.admit(read, &self.value_memory, now.instant) {
            Some(turn) => self.take_turn(state, turn, now),
            None => self.read_deferred.notify_one(),
        }
    }

    /// Moves the reads of large values from their groups to the commands that [start or wait](Self::begin_or_defer) one by one.
    ///
    /// Those stay in the order of their arrival. A client that takes its replies in order holds the later values while it waits for
    /// an earlier one, so a read that was overtaken could wait for that memory until it times out.
    pub(super) fn separate_large_reads(
        &self,
        state: &mut State,
        groups: &mut [ReadGroup],
        arrived: &mut Vec<Arrived>,
    ) {
        if arrived.len() + groups.iter().map(|group| group.reads.len()).sum::<usize>() > 1 {
            self.detect_large_values(state);
        }
        if !state.large_reads.is_active {
            return;
        }
        for ReadGroup { reads, options } in groups {
            let is_large =
                |(_, key): &mut (u64, Key)| self.large_record_bytes(state, key).is_some();
            arrived.extend(reads.extract_if(.., is_large).map(|(request, key)| {
                let mut read = ReadCommand::new(key);
                read.options = **options;
                Arrived { request, command: Box::new(Command::Read(read)) }
            }));
        }
        arrived.sort_by_key(|it| it.request);
    }

    /// Checks whether the store has large values, before several reads start at once. Waiting for the first large result would
    /// leave the other reads without a reservation.
    fn detect_large_values(&self, state: &mut State) {
        if !state.large_reads.is_active {
            let bytes = self.data_dir.store().largest_record_bytes();
            state.large_reads.is_active = bytes > SMALL_VALUE_BYTES as u64;
        }
    }

    /// Starts waiting reads when memory is released, and rejects them at their deadlines.
    pub(super) async fn resume_large_reads(self: Arc<Self>) {
        loop {
            let (is_round_over, deadline) = self.update(|state, now| {
                let State { large_reads, replies, .. } = state;
                large_reads.begin_round();
                let is_abandoned = |request| replies.get(&request).is_none_or(ReplyTo::is_closed);
                for request in large_reads.expire(now.instant, is_abandoned) {
                    self.take_turn(state, Turn::Reject { request }, now);
                }
                while let Some(turn) = state.large_reads.next(&self.value_memory, now.instant) {
                    self.take_turn(state, turn, now);
                }
                (state.large_reads.is_round_over(), state.large_reads.next_deadline())
            });
            match deadline {
                None => self.read_deferred.notified().await,
                Some(_) if is_round_over => {}
                Some(deadline) => tokio::select! {
                    () = self.read_deferred.notified() => {}
                    () = self.value_memory.released() => {}
                    () = tokio::time::sleep_until(deadline.into()) => {}
                },
            }
            tokio::task::yield_now().await;
        }
    }

    fn take_turn(&self, state: &mut State, turn: Turn, now: Now) {
        match turn {
            Turn::Start(read) => self.begin(state, read, now),
            Turn::Reject { request } => {
                state.reply(request, Box::new(Refusal::Overloaded.into()));
            }
        }
    }

    /// Executes a store operation that returns one record. Rejects it if the value is large and
    /// there is no memory for it.
    pub(super) fn read_record(
        &self,
        state: &mut State,
        id: u64,
        op: &StoreOp,
    ) -> Option<StoreResult> {
        if let StoreOp::Get { key, known } = op
            && let Some(bytes) = self.large_record_bytes(state, key)
            && known.as_ref().is_none_or(|stamp| !self.data_dir.store().holds(key, stamp))
            && !self.has_room(state, id, key, bytes)
        {
            return Some(StoreResult::Read(PeerResponse::Refused(Refusal::Overloaded)));
        }
        let key = if let StoreOp::Get { key, .. } = op { Some(key) } else { None };
        let mut result = self.execute_or_queue(state, id, op)?;
        self.count_value(state, id, key, &mut result);
        Some(result)
    }

    /// Charges a large value that the store has read to the memory budget, in place of the reservation for `key`.
    pub(super) fn count_value(
        &self,
        state: &mut State,
        id: u64,
        key: Option<&Key>,
        result: &mut StoreResult,
    ) {
        if let StoreResult::Read(response) = result
            && let PeerResponse::Found(Some(record)) = response
            && large_value(record).is_some()
        {
            state.large_reads.is_active = true;
            if state.node.reader_of(id) == Some(Reader::Coordinator) {
                state.large_reads.release(|admitted| Some(&admitted.key) == key);
                self.value_memory.count(response);
            }
        }
    }

    /// Returns whether the receiver of the store request `id` has room for a record of this size.
    fn has_room(&self, state: &State, id: u64, key: &Key, bytes: usize) -> bool {
        match state.node.reader_of(id) {
            Some(Reader::Coordinator) => {
                state.large_reads.has_reservation(key) || self.value_memory.has(bytes)
            }
            Some(Reader::Peer { via }) => {
                state.inbound.get(&via).is_some_and(|inbound| inbound.outbox.has_room(bytes))
            }
            _ => true,
        }
    }

    fn large_value_of(&self, state: &State, key: &Key) -> Option<(Key, usize)> {
        self.large_record_bytes(state, key).map(|bytes| (key.clone(), bytes))
    }

    /// The size of the record of a key, if it is large.
    fn large_record_bytes(&self, state: &State, key: &Key) -> Option<usize> {
        let bytes =
            state.large_reads.is_active.then(|| self.data_dir.store().record_bytes(key))??;
        usize::try_from(bytes).ok().filter(|bytes| *bytes > SMALL_VALUE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::now;

    const MS: Duration = Duration::from_millis(1);
    /// A value size so large that only one read of it fits in the memory budget.
    const LARGE: usize = 100 << 20;

    fn read(request: u64, bytes: usize) -> LargeRead {
        let key = Key::new("cat").unwrap();
        let arrived =
            Arrived { request, command: Command::Read(ReadCommand::new(key.clone())).into() };
        LargeRead { arrived, values: vec![(key, bytes)], time_left: MS * 800 }
    }

    fn started(turn: Option<Turn>) -> Option<(u64, Duration)> {
        match turn? {
            Turn::Start(read) => Some((read.request, MS * 800 - read.command.options()?.elapsed)),
            Turn::Reject { request } => panic!("{request} was rejected"),
        }
    }

    #[test]
    fn reads_wait_for_memory_in_order_and_keep_the_rest_of_their_timeout() {
        let (mut reads, memory, now) =
            (LargeReads::default(), ValueMemory::default(), now().instant);
        assert_eq!(started(reads.admit(read(1, LARGE), &memory, now)), Some((1, MS * 800)));
        reads.begin_round();
        assert_eq!(started(reads.admit(read(2, LARGE), &memory, now)), None);
        assert_eq!(started(reads.admit(read(3, 1 << 20), &memory, now)), None, "it would overtake");
        assert_eq!(started(reads.next(&memory, now)), None);
        reads.end(1);
        assert_eq!(started(reads.next(&memory, now + MS * 10)), Some((2, MS * 790)));
        assert_eq!(started(reads.next(&memory, now + MS * 10)), None, "other tasks run first");
        reads.begin_round();
        assert_eq!(started(reads.next(&memory, now + MS * 10)), Some((3, MS * 790)));
    }

    #[test]
    fn a_transaction_gets_memory_for_all_its_values_or_for_none() {
        let (mut reads, memory, now) =
            (LargeReads::default(), ValueMemory::default(), now().instant);
        let of_two_keys = |request| {
            let values = ["a", "b"].map(|key| (Key::new(key).unwrap(), 40 << 20)).into();
            LargeRead { values, ..read(request, 0) }
        };
        assert!(started(reads.admit(of_two_keys(1), &memory, now)).is_some());
        reads.begin_round();
        assert_eq!(started(reads.admit(of_two_keys(2), &memory, now)), None);
        assert!(memory.can_reserve(40 << 20), "it holds nothing while it waits");
        reads.end(1);
        assert_eq!(started(reads.next(&memory, now)), Some((2, MS * 800)));
    }

    #[test]
    fn late_and_abandoned_reads_expire_and_a_full_queue_rejects() {
        let (mut reads, memory, now) =
            (LargeReads::default(), ValueMemory::default(), now().instant);
        let _used = memory.reserve(LARGE).unwrap();
        for request in 0..MAX_WAITING as u64 {
            assert!(reads.admit(read(request, LARGE), &memory, now).is_none());
        }
        let turn = reads.admit(read(u64::MAX, LARGE), &memory, now);
        assert!(matches!(turn, Some(Turn::Reject { request: u64::MAX })));
        assert_eq!(reads.next_deadline(), Some(now + MS * 600));
        assert_eq!(reads.expire(now + MS * 599, |request| request == 7), [7]);
        assert_eq!(reads.expire(now + MS * 600, |_| false).len(), MAX_WAITING - 1);
        assert_eq!(reads.next_deadline(), None);
    }
}
