//! The memory that transactions reserve, and the limit on the steps that an attempt has open (`docs/design/memory.md`).
//!
//! Looking up the sizes of small values would cost as much as reading them, so each key counts as the largest small value. A transaction
//! has reserved for its large values before it was admitted. If it finds more than fits, it gives everything back and starts again.

use std::collections::{BTreeMap, VecDeque};

use quorate_record::Key;
use quorate_redis::is_large_built_reply;

use super::{Purpose, Runner};
use crate::{
    Capacity, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_READ_BYTES, Rejection,
    api::step::Step,
    context::{
        Context,
        memory::{SMALL_VALUES, Share},
    },
    request::{TimeoutScale, report::Report},
    transactions::{
        member::{Member, Place},
        pass::{MemberResult, Run},
        waiting::is_large,
    },
};

const MAX_KEY_BYTES: usize = 64 << 10;
/// Each key counts as at least this much, for the state of its step.
const MIN_KEY_BYTES: usize = 16 << 10;
/// An attempt opens no further step while the large values of its open ones have this size.
const MAX_OPEN_BYTES: usize = 4 << 20;
/// The most steps that an attempt has open while it locks or reads, if memory allows.
const MAX_OPEN_STEPS: usize = 1_024;
/// The same for a large attempt within one data center. More would only lengthen the queues in which other requests wait.
const MAX_NEARBY_STEPS: usize = 256;
/// The limits for a large attempt while other requests are slow, with and without distant peers.
const MAX_THROTTLED_STEPS: usize = 256;
const MAX_THROTTLED_NEARBY_STEPS: usize = 32;

/// The locks and reads of an attempt that are open, or wait until fewer are.
#[derive(Debug, Default)]
pub(super) struct StepWindow {
    open: usize,
    /// The sizes of the large values of the open steps.
    large: BTreeMap<Key, usize>,
    waiting: VecDeque<(Key, Step)>,
}

impl StepWindow {
    pub(super) fn push(&mut self, key: Key, step: Step) {
        self.waiting.push_back((key, step));
    }

    pub(super) fn step_ended(&mut self, key: &Key) {
        self.open -= 1;
        self.large.remove(key);
    }

    /// Opens the next step, if there is room for it.
    fn pop(&mut self, keys: usize, cx: &Context<'_>) -> Option<(Key, Step)> {
        self.waiting.front()?;
        if self.open >= window_steps(is_large(keys), cx)
            || self.large.values().sum::<usize>() >= MAX_OPEN_BYTES
        {
            return None;
        }
        let (key, step) = self.waiting.pop_front()?;
        self.open += 1;
        self.note_size(&key, cx);
        Some((key, step))
    }

    /// Notes the size of the value of an open step. Returns whether it is large, and was not known to be.
    pub(super) fn note_size(&mut self, key: &Key, cx: &Context<'_>) -> bool {
        let bytes = cx.large_bytes(key);
        bytes > 0 && self.large.insert(key.clone(), bytes).is_none()
    }

    /// The keys whose steps have not been sent.
    pub(super) fn waiting_keys(&self) -> impl Iterator<Item = &Key> {
        self.waiting.iter().map(|(key, _)| key)
    }
}

fn key_bytes(cx: &Context<'_>) -> usize {
    cx.memory.sizes.max_small_bytes().clamp(MIN_KEY_BYTES, MAX_KEY_BYTES)
}

pub(super) fn max_open_steps(cx: &Context<'_>) -> usize {
    (cx.memory.capacity_bytes(Share::Readers) / key_bytes(cx)).clamp(2, MAX_OPEN_STEPS)
}

/// The number of steps that an attempt has open at once.
pub(super) fn window_steps(is_large: bool, cx: &Context<'_>) -> usize {
    let is_nearby = is_large && cx.distances.are_due_to_load(cx.load.is_slow);
    let limit = match (is_large, is_nearby, cx.load.is_slow) {
        (false, ..) | (true, false, false) => MAX_OPEN_STEPS,
        (true, false, true) => MAX_THROTTLED_STEPS,
        (true, true, false) => MAX_NEARBY_STEPS,
        (true, true, true) => MAX_THROTTLED_NEARBY_STEPS,
    };
    max_open_steps(cx).min(limit)
}

/// A token starts no further wide transaction while those in progress have this many keys. Only distant peers need more.
pub(super) fn max_wide_keys(cx: &Context<'_>) -> usize {
    match (cx.distances.are_due_to_load(cx.load.is_slow), cx.load.is_slow) {
        (false, _) => usize::MAX,
        (true, false) => MAX_OPEN_STEPS,
        (true, true) => MAX_THROTTLED_STEPS,
    }
}

/// The most that the values of this many keys take: those of the open steps, and those that are kept.
pub(crate) fn reservation_bytes(keys: usize, cx: &Context<'_>) -> usize {
    (keys * key_bytes(cx)).min(max_open_steps(cx) * key_bytes(cx) + MAX_TRANSACTION_READ_BYTES)
}

/// The most keys of the next attempt, if only the share's reserve for small ones has room. A larger one would wait for memory, and hold
/// up the small transactions in it and behind it.
pub(super) fn max_keys_in_reserve(cx: &Context<'_>) -> Option<usize> {
    let has_room = |keys: &usize| cx.memory.has_room(Share::Attempts, reservation_bytes(*keys, cx));
    if has_room(&MAX_OPEN_STEPS) { None } else { (1..MAX_OPEN_STEPS).take_while(has_room).last() }
}

impl Runner {
    /// Starts a transaction that needs no locks yet, or lets it wait for memory.
    pub(super) fn start_reader(&mut self, request: u64, cx: &mut Context<'_>) {
        let bytes = reservation_bytes(self.members[&request].keys.len(), cx);
        if cx.reserve_memory((Share::Readers, request), bytes) {
            self.begin_reading(request, cx);
        }
    }

    /// Starts a reader that has waited for memory, unless it is too late.
    pub(crate) fn memory_granted(&mut self, request: u64, cx: &mut Context<'_>) {
        if self.members[&request].has_time_to_read(cx.requests.timeout, cx.now.instant) {
            return self.begin_reading(request, cx);
        }
        cx.note_full(Capacity::RequestBytes);
        self.end(request, Rejection::NoMemory.into(), cx);
    }

    /// Notes that the client of a transaction has left. A read-only one ends at once, so that others get its memory.
    pub(crate) fn cancel(&mut self, request: u64, cx: &mut Context<'_>) {
        if self.is_reader(request) && !self.members[&request].program.may_write() {
            self.abandon(request, cx);
        }
    }

    /// Whether an attempt with locks may start for these transactions.
    pub(super) fn has_memory_for(&self, requests: &[u64], cx: &mut Context<'_>) -> bool {
        let keys = requests.iter().map(|it| self.members[it].keys.len()).sum();
        let has_room = cx.memory.has_room(Share::Attempts, reservation_bytes(keys, cx));
        if !has_room {
            cx.note_full(Capacity::RequestBytes);
        }
        has_room
    }

    /// Reserves memory for the keys that the scripts of an attempt have found. If there is none, the attempt gives back all that it
    /// has, and its transactions wait.
    pub(super) fn reserve_for_found_keys(&mut self, id: u64, cx: &mut Context<'_>) {
        self.reserve_large_values(id, cx);
        let Some(running) = self.running.get(&id) else { return };
        let bytes = reservation_bytes(running.keys.len(), cx);
        let first = running.requests[0];
        if running.holder.is_some() {
            if !cx.memory.try_resize((Share::Attempts, id), bytes) {
                self.requeue(id, |_| {}, cx);
            }
        } else if !cx.memory.try_resize((Share::Readers, first), bytes) {
            self.members.get_mut(&first).expect("it is open").place = Place::Queued;
            self.members_left(id, cx);
            cx.memory.release((Share::Readers, first));
            self.start_reader(first, cx);
        }
    }

    /// Reserves memory for the large values that the transactions of an attempt are now known to have.
    pub(super) fn reserve_large_values(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(running) = self.running.get(&id).filter(|_| cx.memory.sizes.has_large_values())
        else {
            return;
        };
        for request in running.requests.clone() {
            let Some(member) = self.members.get(&request) else { continue };
            if let bytes @ 1.. = member.keys.keys().map(|key| cx.large_bytes(key)).sum() {
                self.hold_values(request, bytes, cx);
            }
        }
    }

    /// Reserves memory for the values that a transaction has read or built, if they add up to much. Returns whether it continues.
    #[inline]
    pub(super) fn hold_total(&mut self, request: u64, bytes: usize, cx: &mut Context<'_>) -> bool {
        !cx.memory.sizes.is_large(bytes / SMALL_VALUES) || self.hold_values(request, bytes, cx)
    }

    /// Reserves memory for the large replies that a run has built. Returns `false` if a transaction has left the attempt instead.
    pub(super) fn hold_replies(&mut self, run: &Run, cx: &mut Context<'_>) -> bool {
        let mut all_fit = true;
        for MemberResult { request, reply, .. } in &run.results {
            let bytes = reply.value_bytes();
            if cx.memory.sizes.is_large(bytes / SMALL_VALUES)
                && let Some(operation) = self.members.get(request).and_then(|it| it.program.redis())
                && (is_large_built_reply(operation.commands(), bytes, 0)
                    || !run.pages.needed.is_empty())
            {
                all_fit &= self.hold_or_leave(*request, bytes, cx.can_hold_reply(*request), cx);
            }
        }
        all_fit
    }

    /// Counts the large writes of scripts, and of commands such as `COPY`, among those in progress. Returns `false` if one has left the attempt to wait instead.
    pub(super) fn hold_writes(&mut self, run: &Run, cx: &mut Context<'_>) -> bool {
        let mut all_fit = true;
        for result in &run.results {
            if cx.memory.sizes.is_large(result.write_bytes) {
                all_fit &= self.hold_write(result.request, result.write_bytes, cx);
            }
        }
        all_fit
    }

    fn hold_write(&mut self, request: u64, bytes: usize, cx: &mut Context<'_>) -> bool {
        let holder = (Share::Writes, request);
        let held_bytes = cx.memory.held_bytes(holder).unwrap_or(0);
        let is_uncounted = |it: &Member| {
            (it.program.has_script() || bytes > MAX_TRANSACTION_BYTES)
                && matches!(it.place, Place::Running { .. })
                && bytes / 2 > it.write_bytes().max(held_bytes)
        };
        if !self.members.get(&request).is_some_and(is_uncounted) {
            return true;
        }
        if self.decline(request, cx) {
            return false;
        }
        // New values go to the journal and to their keys.
        if cx.check_fits(cx.memory_for_write(2 * bytes)).is_ok()
            && cx.memory.try_resize(holder, held_bytes + 2 * bytes)
        {
            cx.count_until_reply(request);
            self.reports.push(Report::WriteGrew { request });
            return true;
        }
        let mut member = self.remove(request, cx).expect("it is open");
        self.leave_place(&member.place, cx);
        member.expect_writes(bytes);
        let bytes = cx.memory.held_bytes((Share::Values, request)).unwrap_or(0);
        let body = Box::new(member.into_request(cx));
        self.reports.push(Report::NeedsMemory { request, body, bytes });
        false
    }

    fn hold_values(&mut self, request: u64, value_bytes: usize, cx: &mut Context<'_>) -> bool {
        self.hold_or_leave(request, value_bytes, true, cx)
    }

    /// Unless the transaction `may_hold` memory here and there is room, it leaves its attempt and goes back to the node.
    ///
    /// This runs after each step, so it must not visit all keys or commands unless the transaction leaves.
    fn hold_or_leave(
        &mut self,
        request: u64,
        value_bytes: usize,
        may_hold: bool,
        cx: &mut Context<'_>,
    ) -> bool {
        let Some(member) = self.members.get(&request) else { return false };
        let takes_locks = match member.place {
            Place::Running { attempt } => {
                self.running.get(&attempt).is_some_and(|it| it.holder.is_some())
            }
            Place::Reading { .. } => false,
            // The attempt may have committed already, when another transaction left it.
            _ => return true,
        };
        let copies = member.read_copies();
        if self.decline(request, cx) {
            return false;
        }
        let max_bytes = cx.max_read_bytes();
        let needed = |bytes: usize| copies * bytes.min(max_bytes);
        if may_hold && cx.hold_values(request, needed(value_bytes)) {
            self.extend_timeout(request, TimeoutScale::for_bytes(value_bytes), cx);
            if takes_locks {
                self.note_work(value_bytes, cx);
            }
            return true;
        }
        let member = self.remove(request, cx).expect("it is open");
        self.leave_place(&member.place, cx);
        // It may have read only a part, and should not have to wait yet again.
        let size = |key| cx.expected_bytes(key);
        let bytes = needed(member.keys.keys().map(size).sum::<usize>().max(2 * value_bytes));
        let body = Box::new(member.into_request(cx));
        self.reports.push(Report::NeedsMemory { request, body, bytes });
        false
    }

    /// Sends the locks and reads for which the attempt's window has room.
    pub(super) fn send_waiting_steps(&mut self, id: u64, cx: &mut Context<'_>) {
        while let Some(running) = self.running.get_mut(&id)
            && let Some((key, step)) = running.window.pop(running.keys.len(), cx)
        {
            let timeout = running.timeout;
            self.send(timeout, key, step, Purpose::Prepare(id), cx);
        }
    }

    /// Whether this request is a transaction that reads without locks, or waits for the memory for that.
    pub(crate) fn is_reader(&self, request: u64) -> bool {
        self.members.get(&request).is_some_and(|member| match member.place {
            Place::Queued | Place::Reading { .. } => true,
            Place::Running { attempt } => self.running[&attempt].holder.is_none(),
            _ => false,
        })
    }

    /// Whether this is the id of an attempt that is locking or reading.
    pub(crate) fn is_running(&self, attempt: u64) -> bool {
        self.running.contains_key(&attempt)
    }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, sync::Arc};

    use quorate_redis::{Command, Database, MultiOperation, Rights};

    use super::*;
    use crate::{
        admission::memory::LargeRequests,
        api::delegation::Body,
        context::memory::RecordSizes,
        request::program::Program,
        testing::{MS, Surroundings},
    };

    fn two_running_scripts(cx: &mut Context<'_>) -> Runner {
        let mut runner = Runner::default();
        cx.memory.sizes.enable(RecordSizes { of_key: Box::new(|_| 0), largest_bytes: 0 }, 1 << 30);
        for request in [1, 2] {
            let command =
                Command::new(["EVAL", "return", "2", "a", "b"].map(Into::into).into()).unwrap();
            let scope = (Database::default(), Rights { prefix: "".into(), may_write: true });
            let body = Body::Redis(Arc::new(MultiOperation::new(scope, vec![command], Vec::new())));
            let member =
                runner.add_member(request, Program::new(body), MS * 800, TimeoutScale::FIXED, cx);
            member.place = Place::Running { attempt: request };
        }
        runner
    }

    #[test]
    fn a_waiting_transaction_blames_memory_only_if_it_would_not_fit() {
        let mut node = Surroundings::new(3);
        let cx = &mut node.context();
        let mut runner = two_running_scripts(cx);
        let capacity_bytes = cx.memory.capacity_bytes(Share::Attempts);
        let mut blames_memory = |request, cx: &mut Context<'_>| {
            let mut member = runner.remove(request, cx).unwrap();
            member.place = Place::Waiting;
            member.into_late_reply(false, cx) == Rejection::NoMemory.into()
        };
        cx.memory.set((Share::Attempts, 100), capacity_bytes);
        assert!(!blames_memory(1, cx));
        // These use up the reserve for small attempts.
        (0..32).for_each(|id| cx.memory.set((Share::Attempts, id), capacity_bytes / 64));
        assert!(blames_memory(2, cx));
    }

    #[test]
    fn a_script_whose_writes_can_never_fit_is_rejected() {
        let mut node = Surroundings::new(3);
        let cx = &mut node.context();
        let mut runner = two_running_scripts(cx);
        let available_bytes = 40 << 20;
        cx.memory.plan.ledger_bytes = Some(available_bytes);
        assert!(!runner.hold_write(1, 4 << 20, cx));
        let Some(Report::NeedsMemory { request: 1, body, bytes }) = runner.poll_report() else {
            panic!("it leaves its attempt")
        };
        LargeRequests::default().restart(1, *body, bytes, cx);
        let why = crate::Rejection::ExceedsMemory { needed_bytes: 48 << 20, available_bytes };
        assert_eq!(node.replies(), [(1, why.into())]);
    }

    #[test]
    fn a_script_that_writes_megabytes_waits_until_an_earlier_one_has_ended() {
        let mut node = Surroundings::new(3);
        let mut large = LargeRequests::default();
        let cx = &mut node.context();
        let mut runner = two_running_scripts(cx);
        assert!(runner.hold_write(1, 4 << 20, cx));
        assert_eq!(runner.poll_report(), Some(Report::WriteGrew { request: 1 }));
        large.write_grew(1, cx);

        assert!(!runner.hold_write(2, 4 << 20, cx));
        let Some(Report::NeedsMemory { request: 2, body, bytes }) = runner.poll_report() else {
            panic!("it starts again")
        };
        large.restart(2, *body, bytes, cx);
        assert_eq!(large.poll_ready(cx), None);
        large.replied(1, 0, cx);
        assert_matches!(large.poll_ready(cx), Some((2, _)));
        assert_eq!(cx.memory.used_bytes(Share::Writes), 8 << 20);
    }
}
