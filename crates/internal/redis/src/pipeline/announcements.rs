//! Keeps a command that announces data, such as the push of a job's id, from overtaking the write of that data (`docs/design/redis.md`).
//!
//! A write of data only sets a flag in its slot. When an announcement is next for its key, it searches for the oldest incomplete write
//! of data, starting where the last search ended. If that write is earlier, the announcement waits outside the ready queue. Commands for
//! other keys continue.
//!
//! If the store fails a write of data, or its outcome is unknown, the later announcements are cancelled. The protocol does not mark the
//! end of a pipeline, so the failure is remembered until its reply has been taken and no input is left. A connection that many threads
//! share may always have input, so the failure is also forgotten after 1,024 commands. A cancelled transaction is not a new failure.

use std::{collections::BTreeMap, mem};

use quorate_planted::planted;

use super::{MAX_COMMANDS, Part, Pipeline, Ready, Slot, State, lanes::Lane};
use crate::{
    Command, CommandSpec, Completion, Family, Operation, Plan, Reply, error, plan::AcrossKeys,
};

const CANCELLED: Reply = error::fixed(
    "TRYAGAIN an earlier write of this pipeline has failed, so this command was not executed",
);

/// Whether a request writes data, announces it, or neither. A transaction can do both.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Role {
    /// It writes a string or a hash, or is a transaction that writes.
    pub(super) writes_data: bool,
    /// It adds to a list, stream, set or sorted set, runs a script, or publishes.
    pub(super) announces: bool,
}

#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// The operations that are next in their lanes and wait for data, by their slots and indexes.
    waiting: BTreeMap<(u64, usize), (Lane, Part)>,
    /// No write of data before this slot is incomplete. It advances only when an announcement needs that.
    written_before: u64,
    /// The slot of the newest write of data that has failed, while further commands may have been sent without knowing that.
    failed: Option<u64>,
}

impl Role {
    /// The role of a plan. The caller also sets `writes_data` if it runs the plan as a transaction that writes.
    #[inline]
    pub(super) fn of(plan: &Plan) -> Self {
        let mut role = Self::default();
        if let Some(AcrossKeys::Atomic(transaction)) = &plan.across_keys {
            role.add(transaction.commands());
        }
        plan.operations.iter().for_each(|operation| role.add(operation.commands()));
        if plan.is_transaction {
            role.writes_data = !plan.operations.iter().all(Operation::is_read_only);
            role.announces |= plan.publishes();
        }
        role
    }

    #[inline]
    fn add(&mut self, commands: &[Command]) {
        for command in commands {
            let spec = command.spec();
            match spec.family() {
                // This leaves out deletes and expiry, also as `GETDEL` and `GETEX`.
                Family::String | Family::Key => {
                    self.writes_data |= spec.may_create || spec.name() == "bitop";
                }
                Family::Hash => self.writes_data |= spec.is_write(),
                Family::List | Family::Stream | Family::Set | Family::SortedSet => {
                    self.announces |= command.may_grow() || adds_from_other_key(spec);
                }
                Family::Script => self.announces = true,
                _ => {}
            }
        }
    }
}

fn adds_from_other_key(spec: &CommandSpec) -> bool {
    matches!(spec.name(), "lmove" | "blmove" | "rpoplpush" | "brpoplpush" | "smove")
        || spec.name().ends_with("store")
}

impl Announcements {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn wait(&mut self, lane: Lane, part: Part) {
        self.waiting.insert((part.slot, part.index), (lane, part));
    }
}

impl<T> Slot<T> {
    const fn is_writing_data(&self) -> bool {
        matches!(&self.state, State::Running(it) if it.role.writes_data && it.remaining > 0)
    }
}

impl<T> Pipeline<T> {
    /// Notes the reply that is about to be [added](Self::push_reply), in case it rejects a write that later commands announce.
    /// `spec` is `None` if the request was not parsed.
    #[inline]
    pub fn note_rejection(&mut self, spec: Option<&CommandSpec>, reply: &Reply) {
        if reply.is_store_error() && spec.is_none_or(|it| it.is_write() || it.name() == "exec") {
            self.announcements.failed = Some(self.next_slot());
        }
    }

    /// The error for an announcement that is added now, if its data may be missing.
    pub(super) fn cancellation(&mut self) -> Option<Reply> {
        self.forget_reported_failure();
        // The input of a connection that many threads share may never run dry.
        let is_recent = |failed: u64| self.next_slot() - failed <= MAX_COMMANDS as u64;
        planted!(PushFollowsFailedWrite, return None);
        self.announcements.failed.is_some_and(is_recent).then_some(CANCELLED)
    }

    /// Stops cancelling announcements once the client may know of the failure: its error has been taken, and no further command has
    /// begun to arrive.
    #[inline]
    pub(super) const fn forget_reported_failure(&mut self) {
        if let Some(slot) = self.announcements.failed
            && slot < self.first
            && !self.has_more_input
        {
            self.announcements.failed = None;
        }
    }

    /// Whether an earlier write of data keeps the announcement in `slot` from joining `batch`. A write in that batch does not,
    /// because the two take effect together.
    pub(super) fn awaits_data(&mut self, slot: u64, batch: &[Part]) -> bool {
        planted!(PushOvertakesData, return false);
        let written_before = self.find_first_unwritten();
        if slot <= written_before {
            return false;
        }
        // The slots before the batch's last announcement have been checked already.
        let checked = batch.iter().rfind(|it| self.progress(it.slot).role.announces);
        let from = checked.map_or(written_before, |it| it.slot.max(written_before));
        let is_in_batch = |slot: u64| {
            self.progress(slot).remaining == 1
                && batch.binary_search_by_key(&slot, |it| it.slot).is_ok()
        };
        (from..slot).any(|it| self.slots[self.index_of(it)].is_writing_data() && !is_in_batch(it))
    }

    /// Makes the announcements ready whose data has been written.
    pub(super) fn release_announcements(&mut self) {
        let written_before = self.find_first_unwritten();
        while let Some(next) = self.announcements.waiting.first_entry()
            && next.key().0 <= written_before
        {
            let (lane, part) = next.remove();
            self.ready.push_back(Ready::Operation(lane, part));
        }
    }

    /// Lets later announcements wait for a script that has turned out to be a transaction.
    pub(super) fn mark_as_data(&mut self, slot: u64) {
        let index = self.index_of(slot);
        if let State::Running(progress) = &mut self.slots[index].state {
            progress.role.writes_data = true;
        }
        self.announcements.written_before = self.announcements.written_before.min(slot);
    }

    /// Fails the later announcements if an operation of `slot` ends without its data. This must precede the record of that end,
    /// which would release them.
    #[inline]
    pub(super) fn note_completion(&mut self, slot: u64, completion: Option<&Completion>) {
        let has_failed = match completion {
            None | Some(Completion::WatchFailed) => false,
            Some(Completion::Applied(replies)) => replies.iter().any(Reply::is_store_error),
            Some(_) => true,
        };
        if has_failed && self.progress(slot).role.writes_data {
            self.cancel_announcements_after(slot);
        }
    }

    /// Fails the announcements after the slot `failed` that have not started.
    ///
    /// A transaction that is cancelled does not count as a failed write. On a busy connection, each would otherwise cancel the next.
    #[cold]
    fn cancel_announcements_after(&mut self, failed: u64) {
        planted!(PushFollowsFailedWrite, return);
        self.announcements.failed = self.announcements.failed.max(Some(failed));
        let mut slots = Vec::new();
        for (number, slot) in (self.first..).zip(&mut self.slots).filter(|it| it.0 > failed) {
            match &mut slot.state {
                State::Running(it) if it.role.announces && it.remaining > 0 => slots.push(number),
                State::Done(reply) if reply.publishes() => {
                    *reply = CANCELLED;
                    let bytes = slot.state.memory_bytes();
                    self.bytes = self.bytes - mem::replace(&mut slot.bytes, bytes) + bytes;
                }
                _ => {}
            }
        }
        if slots.is_empty() {
            return;
        }
        // All are taken out before any ends, because that can release others. Those that have started are not found.
        let is_cancelled = |slot: u64| slots.binary_search(&slot).is_ok();
        let mut parts = self.lanes.extract(is_cancelled);
        parts.extend(self.transactions.extract_held(is_cancelled));
        let transactions = self.transactions.extract_waiting(is_cancelled);
        let waiting = self.announcements.waiting.split_off(&(failed + 1, 0));
        let mut heads = Vec::from_iter(waiting.into_values());
        for ready in mem::take(&mut self.ready) {
            match ready {
                Ready::Operation(lane, part) if is_cancelled(part.slot) => heads.push((lane, part)),
                other => self.ready.push_back(other),
            }
        }
        for (lane, part) in heads {
            parts.push(part);
            self.release(lane);
        }
        for part in parts {
            self.update(part.slot, |progress| progress.abandon(CANCELLED));
            self.finish(&part, None);
        }
        for transaction in transactions {
            self.update(transaction.slot, |progress| progress.abandon(CANCELLED));
            self.end_transaction(transaction, None);
        }
    }

    /// The slot of the oldest write of data that is incomplete, or else the next slot.
    fn find_first_unwritten(&mut self) -> u64 {
        let from = self.announcements.written_before.max(self.first);
        let later = self.slots.range(self.index_of(from)..);
        let count = later.take_while(|slot| !slot.is_writing_data()).count();
        self.announcements.written_before = from + count as u64;
        self.announcements.written_before
    }
}
