//! The memory that transactions reserve, and the limit on the steps that an attempt has open (decision 63).
//!
//! The size of a value is known only once it has been read, so each key counts as the largest value that the driver does not count.

use std::collections::VecDeque;

use quorate_record::Key;

use super::{Purpose, Runner};
use crate::{
    Capacity, MAX_TRANSACTION_READ_BYTES,
    api::step::Step,
    context::{Context, memory::Share},
    request::transaction::member::Place,
};

const KEY_BYTES: usize = 64 << 10;
/// The most steps that an attempt has open while it locks or reads, if memory allows.
const MAX_OPEN_STEPS: usize = 1_024;

/// The locks and reads of an attempt that are open, or wait until fewer are.
#[derive(Debug, Default)]
pub(super) struct StepWindow {
    open: usize,
    waiting: VecDeque<(Key, Step)>,
}

impl StepWindow {
    pub(super) fn push(&mut self, key: Key, step: Step) {
        self.waiting.push_back((key, step));
    }

    pub(super) const fn step_ended(&mut self) {
        self.open -= 1;
    }

    /// The keys whose steps have not been sent.
    pub(super) fn waiting_keys(&self) -> impl Iterator<Item = &Key> {
        self.waiting.iter().map(|(key, _)| key)
    }
}

pub(super) fn max_open_steps(cx: &Context<'_>) -> usize {
    (cx.memory.capacity_bytes(Share::Readers) / KEY_BYTES).clamp(2, MAX_OPEN_STEPS)
}

/// The most that the values of this many keys take: those of the open steps, and those that are kept.
pub(super) fn reservation_bytes(keys: usize, cx: &Context<'_>) -> usize {
    (keys * KEY_BYTES).min(max_open_steps(cx) * KEY_BYTES + MAX_TRANSACTION_READ_BYTES)
}

impl Runner {
    /// Starts a transaction that needs no locks yet, or lets it wait for memory.
    pub(super) fn start_reader(&mut self, request: u64, cx: &mut Context<'_>) {
        let bytes = reservation_bytes(self.members[&request].keys.len(), cx);
        if cx.reserve_memory((Share::Readers, request), bytes) {
            self.begin_reading(request, cx);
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
        let running = &self.running[&id];
        let (bytes, first) = (reservation_bytes(running.keys.len(), cx), running.requests[0]);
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

    /// Sends the locks and reads for which the attempt's window has room.
    pub(super) fn send_waiting_steps(&mut self, id: u64, cx: &mut Context<'_>) {
        let max_open = max_open_steps(cx);
        while let Some(running) = self.running.get_mut(&id).filter(|it| it.window.open < max_open)
            && let Some((key, step)) = running.window.waiting.pop_front()
        {
            running.window.open += 1;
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
