//! Blocks the queue of a locked key, so that waiting costs no rounds (`docs/design/transactions.md`).

use quorate_record::{
    Key, Version,
    internal::{Lock, LockHolder},
};

use super::{Event, Proposer, ReadyKey, Return};
use crate::{
    OperationOutcome, Refusal,
    api::step::Step,
    context::Context,
    request::participants::sees_majority,
    rounds::{
        forwarder::Preference,
        pending::{Obstacle, PendingOperation, contended, cut_off},
    },
};

/// The place of an operation in a round. An unlock comes first, so that the others need not wait for it. Requests for the lock come
/// last and by age, so that neither they nor the commands can starve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Unlock,
    Other,
    Lock(LockHolder),
}

impl Rank {
    pub(super) fn of(pending: &PendingOperation) -> Self {
        match pending.operation.step() {
            Some(Step::Unlock { .. }) => Self::Unlock,
            Some(Step::Lock(holder)) => Self::Lock(*holder),
            _ => Self::Other,
        }
    }
}

impl Proposer {
    /// Sends the operations that wait for another coordinator's lock to the key's first choice, even if that was being passed over.
    ///
    /// Each coordinator grants a lock to the oldest of its own requests, so requests that wait at two of them can starve. An
    /// operation moves only once, in case the first choice cannot serve it.
    pub(super) fn redirect_lock_waiters(
        &mut self,
        key: &Key,
        lock: &Lock,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) {
        let to = preference.first_responsive(key, cx);
        if to == cx.id || lock.version.writer.node == cx.id {
            return;
        }
        let moves = |it: &PendingOperation| {
            it.operation.waits_for(lock) && it.is_retryable() && !it.retry.has_followed_lock
        };
        let moving = self.queues.waiting_for(key).filter(|(_, it)| moves(it));
        let moving: Vec<u64> = moving.map(|(id, _)| id).collect();
        self.events.extend(moving.first().map(|_| Event::Yields { to }));
        for id in moving {
            let pending = self.queues.get_mut(id).expect("it is waiting");
            pending.retry.has_followed_lock = true;
            let why = if pending.is_from_peer() {
                Return::Undecided(Some(Refusal::NotOwner))
            } else {
                Return::GaveWay
            };
            self.give_back(id, why, cx);
        }
    }

    /// Blocks a queue if all its operations wait for `lock`. Returns whether it did.
    pub(super) fn block(&mut self, key: &Key, lock: Lock) -> bool {
        if !self.all_wait_for(key, &lock) {
            return false;
        }
        let older_waits = self.queues.waiting_for(key).any(|(_, it)| is_older(it, &lock));
        self.blocked.insert(key.clone(), lock);
        self.events.push_back(Event::Blocked { key: key.clone(), lock, older_waits });
        true
    }

    /// Whether a key has waiting operations, and all of them wait for `lock`.
    pub(super) fn all_wait_for(&self, key: &Key, lock: &Lock) -> bool {
        let mut waiting = self.queues.waiting_for(key).peekable();
        waiting.peek().is_some() && waiting.all(|(_, it)| it.operation.waits_for(lock))
    }

    /// Handles an operation that is about to join a blocked queue. It resumes the queue if it need not wait for the lock.
    pub(super) fn join_blocked(&mut self, pending: &PendingOperation) {
        let Some(&lock) = self.blocked.get(&pending.key) else { return };
        if !pending.operation.waits_for(&lock) {
            self.resume(&pending.key);
        } else if is_older(pending, &lock) {
            let key = pending.key.clone();
            self.events.push_back(Event::Blocked { key, lock, older_waits: true });
        }
    }

    /// Continues the rounds of a key if they wait for this lock, which may be gone.
    pub(crate) fn unblock(&mut self, key: &Key, lock: Version) {
        if self.is_blocked_by(key, lock) {
            // Another coordinator has written since.
            self.held_promises.give_up(key);
            self.busy_locks.remove(key);
            self.resume(key);
        }
    }

    /// Ends the operations that wait for any lock of an attempt whose journal this node does not reach. Its own keep waiting until the journal's owners
    /// are marked down. A peer may reach them, so forwarded ones return at once.
    pub(crate) fn journal_unreachable(&mut self, holder: LockHolder, cx: &mut Context<'_>) {
        let is_stuck = is_stuck(holder, cx);
        let keys = self.blocked.iter().filter(|(_, lock)| lock.holder == holder);
        let waiting = keys.flat_map(|(key, _)| self.queues.waiting_for(key));
        let ended = waiting.filter(|(_, it)| is_stuck || it.is_from_peer());
        for id in ended.map(|(id, _)| id).collect::<Vec<_>>() {
            self.note_obstacle(id, Obstacle::StuckLock);
            self.end(id, Ok(cut_off(cx)), cx);
        }
    }

    /// The outcome of an operation at its deadline; `None` unless it waits for a lock.
    pub(super) fn outcome_behind_lock(
        &mut self,
        id: u64,
        cx: &Context<'_>,
    ) -> Option<OperationOutcome> {
        if !is_stuck(self.blocked.get(&self.queues.get(id)?.key)?.holder, cx) {
            return Some(contended(cx));
        }
        self.note_obstacle(id, Obstacle::StuckLock);
        Some(cut_off(cx))
    }

    fn resume(&mut self, key: &Key) {
        self.blocked.remove(key);
        self.ready.push_back(ReadyKey::new(key.clone(), true));
    }

    /// Whether the queue of a key waits for a lock.
    pub(crate) fn is_blocked(&self, key: &Key) -> bool {
        self.blocked.contains_key(key)
    }

    fn is_blocked_by(&self, key: &Key, lock: Version) -> bool {
        self.blocked.get(key).is_some_and(|it| it.version == lock)
    }

    /// Whether operations may be waiting for this lock.
    pub(crate) fn may_wait_for(&self, key: &Key, lock: Version) -> bool {
        self.blocked.get(key).map_or_else(|| self.is_busy(key), |it| it.version == lock)
    }

    /// Whether all operations that wait for a key want its lock.
    pub(crate) fn only_attempts_wait_for(&self, key: &Key) -> bool {
        self.queues.waiting_for(key).all(|(_, it)| matches!(Rank::of(it), Rank::Lock(_)))
    }

    /// Resumes a blocked queue once its last operation has left, so that [`start_round`](Self::start_round) removes it.
    pub(super) fn unblock_if_empty(&mut self, key: &Key, cx: &Context<'_>) {
        if let Some(&lock) = self.blocked.get(key)
            && self.queues.waiting_for(key).next().is_none()
        {
            self.busy_locks.insert(key, lock, cx);
            self.resume(key);
        }
    }
}

fn is_stuck(holder: LockHolder, cx: &Context<'_>) -> bool {
    !sees_majority(&holder.journal.key(), cx)
}

fn is_older(pending: &PendingOperation, lock: &Lock) -> bool {
    matches!(Rank::of(pending), Rank::Lock(holder) if holder < lock.holder)
}
