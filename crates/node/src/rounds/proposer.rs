//! Decides the operations of each key in rounds of CASPaxos. A round applies all that are waiting, so throughput grows with the queue.
//!
//! A *round* is a batch of operations, its *members*. Its *swap* is the run of CASPaxos, which makes another *attempt* with a higher
//! version whenever it is outbid. A key with a [`queue`] is in exactly one state:
//!
//! | State | Until |
//! |---|---|
//! | Ready | [`Proposer::start_round`] starts a round, blocks or pauses the key, or removes its queue |
//! | Running | The swap has a result |
//! | Blocked | The lock that all its operations wait for may be gone, or one arrives that need not wait ([`locks`]) |
//! | Paused | The full root of its collection has had time for a flush, or an operation arrives ([`pages`], [`large_roots`]) |
//!
//! To follow a round, read in this order:
//!
//! 1. [`steps`] takes the members from the queue into a [`round`].
//! 2. [`swap`] asks the owners for promises, unless [`held_promises`] has one. [`responses`] interprets what they return.
//! 3. [`results`] finds the members that were already applied, and [`steps`] applies the others.
//! 4. [`record`] builds the write, or [`deltas`] a shorter form of it. Owners that miss it get hints.
//! 5. [`next_step`] decides what becomes of the members and the key, and [`ending`] carries that out.
//!
//! The other modules handle one special case each. The proposer never replies and never calls another part. An operation leaves it as
//! an [`Event`], and a round starts only in [`Proposer::start_round`].

mod busy_locks;
mod cut_off;
mod deltas;
mod ending;
mod erasure;
mod held_promises;
mod large_roots;
mod leave;
mod locks;
mod memory;
mod next_step;
mod pages;
mod queue;
mod record;
mod replies_ahead;
mod responses;
mod results;
mod round;
mod spare_versions;
mod steps;
mod swap;

use std::collections::{BTreeMap, VecDeque};

use quorate_quorum::SwapEvent;
use quorate_record::{Key, NodeId, Timestamp, internal::Lock};

pub(crate) use self::erasure::ERASURES_PER_TIMER;
use self::{
    busy_locks::BusyLocks, deltas::Misses, erasure::Erasures, held_promises::HeldPromises,
    large_roots::LargeRoots, queue::KeyQueues, spare_versions::SpareVersions, swap::RunningSwap,
};
use super::pending::{Obstacle, PendingOperation, Sender};
use crate::{
    Capacity, OperationOutcome, Refusal, Rejection, RoundCounters,
    context::{
        Context,
        ids::{IdMap, sorted},
        routing::Origin,
    },
    request::report::{Report, Reports},
};

/// The queues and the rounds of the keys that this node coordinates.
#[derive(Debug, Default)]
pub(crate) struct Proposer {
    queues: KeyQueues,
    /// The keys that have a queue but no running round.
    ready: VecDeque<ReadyKey>,
    /// The keys whose operations all wait for a lock. They have a queue, but no round.
    blocked: BTreeMap<Key, Lock>,
    /// The keys whose operations all wait for a flush. They have a queue, but no round.
    paused: BTreeMap<Key, ReadyKey>,
    /// Whether the timer for [`end_pauses`](Self::end_pauses) is set.
    has_pause_timer: bool,
    large_roots: LargeRoots,
    busy_locks: BusyLocks,
    /// The runs of CASPaxos, by id.
    swaps: IdMap<Box<RunningSwap>>,
    held_promises: HeldPromises,
    spare_versions: SpareVersions,
    erasures: Erasures,
    delta_misses: Misses,
    /// Whether the timer for [`check_rounds`](Self::check_rounds) is set.
    is_checking_rounds: bool,
    counters: RoundCounters,
    events: VecDeque<Event>,
    reports: Reports,
}

/// A key whose next round can start.
#[derive(Debug)]
pub(crate) struct ReadyKey {
    key: Key,
    /// Whether to reserve versions for operations that arrive while the owners persist their promises.
    expects_more: bool,
    /// Whether its last round has applied all its members, and those were only reads and unconditional writes.
    may_leave: bool,
    /// The lock that its last round has found or granted.
    lock: Option<Box<Lock>>,
}

impl ReadyKey {
    const fn new(key: Key, expects_more: bool) -> Self {
        Self { key, expects_more, may_leave: false, lock: None }
    }
}

/// Something that another part of the coordinator must handle.
#[derive(Debug)]
pub(crate) enum Event {
    /// An operation has its outcome on this node. A refusal means that the last attempt has no effect.
    Ended(PendingOperation, Result<OperationOutcome, Refusal>),
    /// An operation has left its queue without an outcome.
    Returned(PendingOperation, Return),
    /// A round gives way to this peer, so the peer should no longer be passed over.
    Yields { to: NodeId },
    /// A swap waits for [`Proposer::issue_versions`].
    NeedsVersions { swap: u64 },
    /// All operations of a key wait for this lock, until [`Proposer::unblock`]. Some may belong to an older attempt than its holder.
    Blocked { key: Key, lock: Lock, older_waits: bool },
}

/// Why an operation has left its queue without an outcome.
#[derive(Clone, Debug)]
pub(crate) enum Return {
    /// Another coordinator is using the key.
    GaveWay,
    /// The key's stored results do not reach back to the lower bound of this forwarded copy.
    Outdated { since: Timestamp },
    /// It was not applied, and its sender should execute it.
    Declined,
    /// It would write a large value of this size, and must wait for its turn like other large writes. It has had no effect.
    NeedsMemory { bytes: usize },
    /// It is a client's script whose value would not fit even if it ran alone. It has had no effect.
    ExceedsMemory { request: u64, why: Rejection },
    /// It must wait for this much memory for its reply. It has had no effect.
    NeedsReplyMemory { bytes: usize },
    /// This node cannot tell its outcome. Without a refusal, concurrent writes are the cause.
    Undecided(Option<Refusal>),
}

impl Proposer {
    /// Adds an operation to the queue of its key, and returns its id there; `None` if it is rejected. With `expects_more`, the key's
    /// first round has room for further operations.
    pub(crate) fn enqueue(
        &mut self,
        pending: PendingOperation,
        expects_more: bool,
        cx: &mut Context<'_>,
    ) -> Option<u64> {
        // The next version of this node must reach the operation's lower bound.
        let refusal = if pending.valid_from() > cx.clock().greatest_version().timestamp
            && cx.observe_version(pending.valid_from()).is_err()
        {
            Refusal::ClockAhead
        } else if !self.queues.has_room_for(&pending, cx) {
            cx.counters.refused_overloaded += 1;
            Refusal::Overloaded
        } else {
            if !self.is_busy(&pending.key) {
                self.ready.push_back(ReadyKey::new(pending.key.clone(), expects_more));
            }
            self.join_blocked(&pending);
            self.end_pause(&pending.key);
            self.watch_round_of(&pending, cx);
            return Some(self.queues.insert(pending, cx));
        };
        self.events.push_back(Event::Ended(pending, Err(refusal)));
        None
    }

    /// Takes an operation out of its queue or its round. An attempt that has applied it may still succeed.
    pub(crate) fn remove(&mut self, id: u64, cx: &mut Context<'_>) -> Option<PendingOperation> {
        let pending = self.queues.remove(id, cx)?;
        self.unblock_if_empty(&pending.key, cx);
        Some(pending)
    }

    /// Ends an operation, unless it has ended already.
    fn end(&mut self, id: u64, outcome: Result<OperationOutcome, Refusal>, cx: &mut Context<'_>) {
        let pending = self.remove(id, cx);
        self.events.extend(pending.map(|it| Event::Ended(it, outcome)));
    }

    fn give_back(&mut self, id: u64, why: Return, cx: &mut Context<'_>) {
        let pending = self.remove(id, cx);
        self.events.extend(pending.map(|it| Event::Returned(it, why)));
    }

    /// Fails an operation at its deadline. Its round continues for the other members.
    pub(crate) fn operation_timed_out(&mut self, id: u64, cx: &mut Context<'_>) {
        let outcome = match self.queues.swap_of(id) {
            Some(swap) => {
                let swapping = self.swaps.get(&swap).expect("a round ends all its members");
                // Only the round knows its attempts, so an operation that leaves it now could not be retried.
                let has_written = swapping.round().is_some_and(|it| it.has_written(id));
                if has_written && self.queues.use_commit_time(id, cx) {
                    return;
                }
                let failure = swapping.failure_of(id, swapping.swap.timeout_error());
                if swapping.lacks_memory {
                    self.note_obstacle(id, Obstacle::Memory);
                }
                Ok(failure)
            }
            None => {
                self.outcome_behind_lock(id, cx).map_or_else(|| self.outcome_in_queue(id, cx), Ok)
            }
        };
        self.end(id, outcome, cx);
    }

    /// Ends the operation of a request whose client has given up, as if it had timed out.
    pub(crate) fn abandon(&mut self, request: u64, cx: &mut Context<'_>) {
        if let Some(id) = self.queues.end_time_of(request, cx) {
            self.operation_timed_out(id, cx);
        }
    }

    /// The outcome of an operation that has waited for a round until its deadline. A short queue means slow rounds, and not overload.
    fn outcome_in_queue(&self, id: u64, cx: &mut Context<'_>) -> Result<OperationOutcome, Refusal> {
        let waiting = self.queues.get(id).map_or(0, |it| self.queues.waiting_count(&it.key));
        if waiting <= cx.limits.round_operations {
            return Ok(super::pending::timed_out(cx));
        }
        cx.note_full(Capacity::RoundOperations);
        cx.counters.refused_overloaded += 1;
        Err(Refusal::Overloaded)
    }

    /// Lets an operation that is about to fail name its cause.
    fn note_obstacle(&mut self, id: u64, obstacle: Obstacle) {
        if let Some(pending) = self.queues.get_mut(id) {
            pending.retry.obstacle = Some(obstacle);
        }
    }

    /// Declines the operations that were forwarded over a connection, unless their round has begun to apply them.
    pub(crate) fn reject_forwarded(&mut self, connection: u64, cx: &mut Context<'_>) {
        let rejected = self.queues.iter().filter(|(id, pending)| {
            let round = self.queues.swap_of(**id).and_then(|swap| self.swaps[&swap].round());
            matches!(pending.sender, Sender::Peer(Origin::Peer { via, .. }) if via == connection)
                && pending.retry.attempts.is_empty()
                && round.is_none_or(|it| it.attempt.is_none())
        });
        for id in sorted(rejected.map(|(id, _)| id)) {
            self.give_back(id, Return::Declined, cx);
        }
    }

    /// Continues each swap with the new owners.
    pub(crate) fn relocate(&mut self, cx: &mut Context<'_>) {
        for id in sorted(self.swaps.keys()) {
            self.step(id, cx, |swapping, cx| swapping.relocate(cx));
        }
    }

    pub(crate) fn void_responses(&mut self, node: NodeId, cx: &mut Context<'_>) {
        self.forget_held_promises();
        for id in sorted(self.swaps.keys()) {
            self.step(id, cx, |swapping, cx| swapping.handle(SwapEvent::Void { from: node }, cx));
        }
    }

    /// Stops waiting for owners that are marked down, and for the flushes that they may have been running.
    pub(crate) fn peer_down(&mut self, cx: &mut Context<'_>) {
        self.large_roots.end_waits(cx.now.instant);
        for id in sorted(self.swaps.keys()) {
            self.step(id, cx, |swapping, cx| swapping.skip_down_owners(cx));
        }
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// The next key for [`start_round`](Self::start_round).
    pub(crate) fn poll_ready(&mut self) -> Option<ReadyKey> {
        self.ready.pop_front()
    }

    pub(crate) fn poll_report(&mut self) -> Option<Report> {
        self.reports.poll()
    }
}

/// Queries.
impl Proposer {
    /// The number of operations, plus the swaps that run for none.
    pub(crate) fn len(&self) -> usize {
        let running = self.queues.keys() - self.blocked.len() - self.paused.len();
        self.queues.len() + self.swaps.len().saturating_sub(running)
    }

    pub(crate) const fn counters(&self) -> RoundCounters {
        self.counters
    }

    /// Whether a round of this key is running, or about to start.
    pub(crate) fn is_busy(&self, key: &Key) -> bool {
        self.queues.has_queue(key)
    }

    pub(crate) fn operation(&self, id: u64) -> Option<&PendingOperation> {
        self.queues.get(id)
    }

    /// All operations, in no particular order.
    pub(crate) fn operations(&self) -> impl Iterator<Item = &PendingOperation> {
        self.queues.iter().map(|(_, pending)| pending)
    }

    /// Whether a peer has sent any of the operations.
    pub(crate) fn has_forwarded(&self) -> bool {
        self.operations().any(PendingOperation::is_from_peer)
    }

    /// Checks that each queue has one running round, or is blocked or paused, that each operation waits or is a member of that round, and that
    /// the byte counts match.
    pub(crate) fn verify(&self) {
        assert!(self.events.is_empty() && self.ready.is_empty(), "an event of a round is left");
        let running = self.swaps.values().filter(|it| it.round().is_some_and(|it| !it.has_ended));
        let mut keys: Vec<&Key> = running
            .map(|it| &it.key)
            .chain(self.blocked.keys())
            .chain(self.paused.keys())
            .collect();
        keys.sort_unstable();
        self.queues.verify(&keys, |swap, id| {
            self.swaps
                .get(&swap)
                .and_then(|it| it.round())
                .is_some_and(|it| it.members.contains(&id))
        });
        self.held_promises.verify();
    }
}

#[cfg(test)]
impl Proposer {
    pub(crate) fn swap_ids(&self) -> Vec<u64> {
        sorted(self.swaps.keys())
    }

    pub(crate) fn operation_ids(&self) -> Vec<u64> {
        sorted(self.queues.iter().map(|(id, _)| id))
    }

    /// The condition of a swap's round.
    pub(crate) fn condition(
        &self,
        swap: u64,
    ) -> Option<&crate::Condition<quorate_record::Version>> {
        self.swaps[&swap].round()?.condition.as_ref()
    }

    pub(crate) fn yield_round(&mut self, swap: u64, cx: &mut Context<'_>) {
        self.step(swap, cx, |swapping, _| swapping.yield_round());
    }
}
