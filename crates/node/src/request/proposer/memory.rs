//! Makes the round of a large value wait for the memory of its copies (decision 63).
//!
//! The size is known only once a record has been read. An owner reads its own record first, and drops it while it waits. Any other
//! round waits after the owners have reported theirs.

use quorate_quorum::ReplicaRecord;
use quorate_record::{Record, Version};

use super::{Proposer, swap::RunningSwap};
use crate::{
    Refusal,
    api::peer::value_bytes,
    context::{Context, memory::Share},
};

/// The record that was found, the result of the evaluation, and the record that is sent.
const COPIES: usize = 3;
/// Rounds that need at most this fraction of the share reserve nothing. The limits on requests bound their number.
const UNCOUNTED_DIVISOR: usize = 16_384;

/// What a round does once it has its memory.
#[derive(Debug)]
pub(super) enum AfterGrant {
    ReadOwnRecord,
    Evaluate { phase: u32, version: Version, found: Option<Box<ReplicaRecord<Version, Record>>> },
}

impl Proposer {
    pub(in crate::request) fn memory_granted(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(mut swapping) = self.swaps.remove(&id) else { return };
        swapping.reason.take_if(|it| *it == Refusal::Overloaded);
        match swapping.after_grant.take() {
            Some(AfterGrant::ReadOwnRecord) => swapping.read_own_record_again(),
            Some(AfterGrant::Evaluate { phase, version, found }) => {
                self.begin_evaluation((id, phase), &mut swapping, version, found.map(|it| *it), cx);
            }
            None => {}
        }
        self.run_swap(id, swapping, cx);
    }

    /// Whether this is the id of a round that has not ended.
    pub(in crate::request) fn is_running(&self, id: u64) -> bool {
        self.swaps.get(&id).and_then(|it| it.round()).is_some_and(|it| !it.has_ended)
    }
}

impl RunningSwap {
    /// Reserves the memory for a round on this record. Returns `false` if the caller must [wait](Self::wait_for_memory).
    pub(super) fn reserve(
        &mut self,
        id: u64,
        record: Option<&Record>,
        cx: &mut Context<'_>,
    ) -> bool {
        let (holder, bytes) = ((Share::Rounds, id), COPIES * record.map_or(0, value_bytes));
        if bytes <= cx.memory.capacity_bytes(Share::Rounds) / UNCOUNTED_DIVISOR
            || self.round().is_none_or(|it| it.has_ended)
        {
            return true;
        }
        self.stop_waiting(id, cx);
        self.has_reserved = true;
        // It has had its turn. Waiting again could starve the round of a value that keeps growing.
        if cx.memory.holds(holder) {
            cx.memory.set(holder, bytes);
            return true;
        }
        cx.reserve_memory(holder, bytes)
    }

    pub(super) fn wait_for_memory(&mut self, next: AfterGrant) {
        self.after_grant = Some(next);
        self.reason.get_or_insert(Refusal::Overloaded);
    }

    /// Gives up the round's place in the queue, because its attempt is over.
    pub(super) fn stop_waiting(&mut self, id: u64, cx: &mut Context<'_>) {
        if self.after_grant.take().is_some() {
            cx.memory.release((Share::Rounds, id));
        }
    }

    /// Call this when the round ends. An owner that is slow or hangs must not hold its memory.
    pub(super) fn release_memory(&mut self, id: u64, cx: &mut Context<'_>) {
        self.after_grant = None;
        if std::mem::take(&mut self.has_reserved) {
            cx.memory.release((Share::Rounds, id));
        }
    }
}
