//! The operations that this node coordinates, in one queue per key.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use quorate_record::{Key, internal::Lock};

use super::locks::Rank;
use crate::{
    Capacity,
    api::step::Step,
    context::{Context, ids::IdMap, waiters::RoundsTimer},
    request::TimeoutScale,
    rounds::pending::PendingOperation,
};

/// The operations that this node coordinates, from their arrival to their outcome. Their ids give their order.
#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    operations: IdMap<QueuedOperation>,
    /// The ids of the operations that wait for a round. A key has an entry while one of its rounds is running.
    waiting: BTreeMap<Key, BTreeSet<u64>>,
    /// The size of the values of those operations.
    waiting_bytes: usize,
    /// The number of steps of transactions among all operations.
    steps: usize,
}

#[derive(Debug)]
struct QueuedOperation {
    pending: PendingOperation,
    /// The id of the swap that runs its round; `None` while it waits.
    swap: Option<u64>,
}

impl KeyQueues {
    /// The number of operations that wait for a round, or are part of one.
    pub(super) fn len(&self) -> usize {
        self.operations.len()
    }

    /// The number of keys that have a queue.
    pub(super) fn keys(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn has_queue(&self, key: &Key) -> bool {
        self.waiting.contains_key(key)
    }

    pub(super) fn get(&self, id: u64) -> Option<&PendingOperation> {
        self.operations.get(&id).map(|it| &it.pending)
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut PendingOperation> {
        self.operations.get_mut(&id).map(|it| &mut it.pending)
    }

    /// The swap whose round an operation is a member of.
    pub(super) fn swap_of(&self, id: u64) -> Option<u64> {
        self.operations.get(&id)?.swap
    }

    /// All operations with their ids, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&u64, &PendingOperation)> {
        self.operations.iter().map(|(id, it)| (id, &it.pending))
    }

    /// The operations that wait for the next round of a key, oldest first.
    pub(super) fn waiting_for(&self, key: &Key) -> impl Iterator<Item = (u64, &PendingOperation)> {
        self.waiting.get(key).into_iter().flatten().map(|id| (*id, &self.operations[id].pending))
    }

    pub(super) fn waiting_count(&self, key: &Key) -> usize {
        self.waiting.get(key).map_or(0, BTreeSet::len)
    }

    /// The operations among `ids` that have no outcome yet.
    pub(super) fn open<'a>(
        &'a self,
        ids: &'a [u64],
    ) -> impl Iterator<Item = (u64, &'a PendingOperation)> + Clone {
        ids.iter().filter_map(|id| Some((*id, &self.operations.get(id)?.pending)))
    }

    pub(super) fn latest_deadline(&self, ids: &[u64]) -> Option<Instant> {
        self.open(ids).map(|(_, pending)| pending.deadline).max()
    }

    /// Extends the default timeouts of the operations among `ids` that have not timed out.
    pub(super) fn extend_timeouts(
        &mut self,
        ids: &[u64],
        needed: TimeoutScale,
        cx: &mut Context<'_>,
    ) {
        for &id in ids {
            if let Some(pending) = self.get_mut(id)
                && pending.scale < needed
                && pending.deadline > cx.now.instant
            {
                cx.clear_timer(pending.deadline, RoundsTimer::Operation(id));
                pending.deadline += pending.scale.raise(needed, cx.requests.timeout);
                cx.set_timer(pending.deadline, RoundsTimer::Operation(id));
            }
        }
    }

    /// Extends an operation that has timed out to the deadline of its Redis command. Returns whether that has added time.
    pub(super) fn use_commit_time(&mut self, id: u64, cx: &mut Context<'_>) -> bool {
        let Some(pending) = self.get_mut(id) else { return false };
        let is_extended = pending.use_commit_time(cx);
        if is_extended {
            cx.set_timer(pending.deadline, RoundsTimer::Operation(id));
        }
        is_extended
    }

    /// Takes all further time from the operation of a client's request, and returns its id.
    pub(super) fn end_time_of(&mut self, request: u64, cx: &mut Context<'_>) -> Option<u64> {
        let (&id, _) = self.iter().find(|(_, it)| it.client_request() == Some(request))?;
        let pending = self.get_mut(id)?;
        cx.clear_timer(pending.deadline, RoundsTimer::Operation(id));
        pending.end_time(cx.now.instant);
        Some(id)
    }

    /// Whether an operation may wait. The first one of a key never has to.
    ///
    /// Those that wait for a lock must not keep it from being released, so only a request for a lock can be rejected among the steps.
    pub(super) fn has_room_for(&self, pending: &PendingOperation, cx: &mut Context<'_>) -> bool {
        let Some(waiting) = self.waiting.get(&pending.key) else { return true };
        if pending.operation.step().is_some_and(|it| !matches!(it, Step::Lock(_))) {
            return true;
        }
        let bytes = pending.operation.value_bytes();
        if bytes > 0 && self.waiting_bytes + bytes > cx.limits.queued_operation_bytes {
            cx.note_full(Capacity::QueuedOperationBytes);
            return false;
        }
        !cx.is_full(Capacity::QueuedOperations, waiting.len())
    }

    /// Adds an operation to the end of its queue, and returns its id.
    pub(super) fn insert(&mut self, pending: PendingOperation, cx: &mut Context<'_>) -> u64 {
        let id = cx.fresh_id();
        cx.set_timer(pending.deadline, RoundsTimer::Operation(id));
        self.waiting.entry(pending.key.clone()).or_default().insert(id);
        self.waiting_bytes += pending.operation.value_bytes();
        self.steps += usize::from(pending.operation.step().is_some());
        self.operations.insert(id, QueuedOperation { pending, swap: None });
        id
    }

    /// Moves the oldest `limit` operations that wait for a key into a round, and returns their ids. Steps go before
    /// all others. `lock` is the one that the key is known to have.
    pub(super) fn take(
        &mut self,
        key: &Key,
        limit: usize,
        lock: Option<&Lock>,
        swap: u64,
    ) -> Vec<u64> {
        let Some(waiting) = self.waiting.get_mut(key) else { return Vec::new() };
        let mut ids = Vec::new();
        if self.steps > 0 {
            let pending = |id: &u64| &self.operations[id].pending;
            ids.extend(waiting.iter().filter(|id| pending(id).operation.step().is_some()));
            ids.sort_by_key(|id| Rank::of(pending(id)));
            if let Some(lock) = lock.filter(|_| ids.len() > limit) {
                // Older requests for the lock could fill every round, and keep out the holder's own.
                ids.sort_by_key(|id| pending(id).operation.waits_for(lock));
            }
            ids.truncate(limit);
            ids.iter().for_each(|id| _ = waiting.remove(id));
        }
        ids.extend(std::iter::from_fn(|| waiting.pop_first()).take(limit - ids.len()));
        for id in &ids {
            let queued = self.operations.get_mut(id).expect("it is waiting");
            queued.swap = Some(swap);
            self.waiting_bytes -= queued.pending.operation.value_bytes();
        }
        ids
    }

    /// Sorts the members of a round into the order in which it applies them.
    pub(super) fn sort(&self, members: &mut [u64]) {
        if self.steps > 0 {
            members.sort_by_key(|id| self.get(*id).map(Rank::of));
        }
    }

    /// Returns an operation that its round has not applied to the queue, unless it has timed out. Returns whether it has.
    pub(super) fn put_back(&mut self, id: u64, now: Instant) -> bool {
        let Some(queued) = self.operations.get_mut(&id).filter(|it| it.pending.deadline > now)
        else {
            return false;
        };
        queued.swap = None;
        self.waiting.entry(queued.pending.key.clone()).or_default().insert(id);
        self.waiting_bytes += queued.pending.operation.value_bytes();
        true
    }

    pub(super) fn remove(&mut self, id: u64, cx: &mut Context<'_>) -> Option<PendingOperation> {
        let QueuedOperation { pending, swap } = self.operations.remove(&id)?;
        cx.clear_timer(pending.deadline, RoundsTimer::Operation(id));
        self.steps -= usize::from(pending.operation.step().is_some());
        if swap.is_none() {
            if let Some(waiting) = self.waiting.get_mut(&pending.key) {
                waiting.remove(&id);
            }
            self.waiting_bytes -= pending.operation.value_bytes();
        }
        Some(pending)
    }

    /// Removes the queue of a key whose round has ended, and returns its operations.
    pub(super) fn close(&mut self, key: &Key, cx: &mut Context<'_>) -> Vec<PendingOperation> {
        let ids = self.waiting.remove(key).unwrap_or_default();
        ids.into_iter().filter_map(|id| self.remove(id, cx)).collect()
    }

    /// Checks that exactly the sorted `keys` have a queue, and that each operation waits in one or `is_member` of its swap.
    pub(super) fn verify(&self, keys: &[&Key], is_member: impl Fn(u64, u64) -> bool) {
        assert!(self.waiting.keys().eq(keys.iter().copied()), "a queue does not have one round");
        let waiting = || self.waiting.values().flatten().map(|id| &self.operations[id]);
        assert!(waiting().all(|it| it.swap.is_none()), "a member of a round is also waiting");
        let bytes: usize = waiting().map(|it| it.pending.operation.value_bytes()).sum();
        assert_eq!(bytes, self.waiting_bytes, "the size of the queues is miscounted");
        let members = self
            .operations
            .iter()
            .filter(|(id, it)| it.swap.is_some_and(|swap| is_member(swap, **id)));
        assert_eq!(
            waiting().count() + members.count(),
            self.len(),
            "an operation is in no queue or round"
        );
    }
}
