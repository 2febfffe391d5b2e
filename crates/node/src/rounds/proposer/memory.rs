//! Makes the round of a large value wait for the memory of its copies (`docs/design/memory.md`).
//!
//! A round reserves by the expected size before each attempt. If it then reads or builds a larger value for which there is no room,
//! it drops that value, and gets it again once it has the memory.

use std::time::Instant;

use quorate_quorum::ReplicaRecord;
use quorate_record::{Record, Timestamp, Version};
use quorate_redis::{is_large_built_reply, is_large_reply};
use quorate_tree::MAX_ELEMENT_BYTES;

use super::{Proposer, Return, swap::RunningSwap};
use crate::{
    Capacity, PeerResponse, Refusal,
    api::peer::value_bytes,
    context::{
        Context,
        memory::{READ_COPIES, Share},
    },
    request::TimeoutScale,
    rounds::evaluation::{Attempt, Evaluation},
};

/// The record that was found, the result of the evaluation, and the record that is sent.
const COPIES: usize = 3;
/// Rounds that need at most this fraction of the share reserve nothing. The limits on requests bound their number.
const UNCOUNTED_DIVISOR: usize = 16_384;

/// What a round does once it has its memory.
#[derive(Debug)]
pub(super) enum AfterGrant {
    RequestVersions,
    ReadOwnRecord,
    EvaluateAgain(Box<Attempt>),
    Evaluate { phase: u32, version: Version, found: Option<Box<ReplicaRecord<Version, Record>>> },
}

/// The size of the value for which the swap `id` holds memory.
pub(super) fn reserved_value_bytes(id: u64, cx: &Context<'_>) -> usize {
    cx.memory.held_bytes((Share::Rounds, id)).unwrap_or(0) / COPIES
}

impl Proposer {
    pub(crate) fn memory_granted(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(mut swapping) = self.swaps.remove(&id) else { return };
        self.extend_timeouts(id, &mut swapping, cx);
        let next = swapping
            .after_grant
            .take()
            .filter(|(_, since)| self.has_time(id, &swapping, *since, cx));
        if next.is_some() {
            swapping.lacks_memory = false;
            swapping.reason.take_if(|it| *it == Refusal::Overloaded);
        }
        match next.map(|(next, _)| next) {
            Some(AfterGrant::RequestVersions) => swapping.needs_versions = true,
            Some(AfterGrant::ReadOwnRecord) => swapping.read_own_record_again(),
            Some(AfterGrant::EvaluateAgain(attempt)) => self.evaluate(*attempt, &mut swapping, cx),
            Some(AfterGrant::Evaluate { phase, version, found }) => {
                self.begin_evaluation((id, phase), &mut swapping, version, found.map(|it| *it), cx);
            }
            None => swapping.release_memory(id, cx),
        }
        self.run_swap(id, swapping, cx);
    }

    /// Returns the scripts that have unexpectedly built a large value to their senders, so that they wait like other large writes,
    /// or are rejected like them.
    pub(super) fn return_large_scripts(
        &mut self,
        swapping: &RunningSwap,
        attempt: &Attempt,
        evaluation: &Evaluation,
        cx: &mut Context<'_>,
    ) {
        let bytes = evaluation.record.as_ref().map_or(0, value_bytes);
        let is_large = cx.memory.sizes.is_large(bytes) && !cx.memory.is_small(Share::Writes, bytes);
        let Some(round) = swapping.round().filter(|_| is_large) else { return };
        let has_grown = bytes > 2 * attempt.found.as_ref().map_or(0, value_bytes);
        // The size may be another writer's doing.
        let is_sole_cause = has_grown
            && self
                .queues
                .open(&round.members)
                .filter(|(id, _)| evaluation.written_by(*id).is_some())
                .count()
                == 1;
        let fits = if is_sole_cause { cx.check_fits(cx.memory_for_write(bytes)) } else { Ok(()) };
        let writers = self.queues.open(&round.members).filter(|(id, it)| {
            let may_have_effect = round.has_written(*id) || it.is_in_doubt();
            it.operation.redis().is_some_and(|it| it.has_script())
                && evaluation.written_by(*id).is_some()
                && !may_have_effect
        });
        let returned = writers.filter_map(|(id, it)| match (it.client_request(), fits.clone()) {
            (Some(request), Err(why)) => Some((id, Return::ExceedsMemory { request, why })),
            (Some(request), Ok(())) => (cx.memory.held_bytes((Share::Values, request)).is_none())
                .then_some((id, Return::NeedsMemory { bytes })),
            (None, _) => has_grown.then_some((id, Return::Declined)),
        });
        for (id, why) in returned.collect::<Vec<_>>() {
            self.give_back(id, why, cx);
        }
    }

    /// Reserves memory for the large replies that a round has built, before anything is stored. An operation that gets none leaves the
    /// round. So does a forwarded one, because only its client's node can reserve for it.
    pub(super) fn hold_replies(
        &mut self,
        swapping: &RunningSwap,
        attempt: &Attempt,
        evaluation: &mut Evaluation,
        cx: &mut Context<'_>,
    ) {
        let Some(round) = swapping.round() else { return };
        let found_bytes = attempt.found.as_ref().map_or(0, value_bytes);
        evaluation.results.retain(|(id, result)| {
            let (Some(pending), Ok(result)) = (self.queues.get(*id), result) else { return true };
            let Some(operation) = pending.operation.redis() else { return true };
            let request = pending.client_request();
            let reply_bytes = result.value_bytes();
            // A script that only returns the large value of a contended key stays at the preferred coordinator.
            let known_bytes = if request.is_some() { 0 } else { found_bytes };
            let is_large = match evaluation.pages.needed.is_empty() {
                true => is_large_built_reply(operation.commands(), reply_bytes, known_bytes),
                // So does the pop of one large element.
                false if request.is_none() => {
                    is_large_reply(operation.commands(), reply_bytes, MAX_ELEMENT_BYTES / 2)
                }
                false => is_large_reply(operation.commands(), reply_bytes, 0),
            };
            let bytes = READ_COPIES * reply_bytes;
            if !is_large
                || request.is_some_and(|it| cx.can_hold_reply(it) && cx.hold_values(it, bytes))
                || round.has_written(*id)
                || pending.is_in_doubt()
            {
                return true;
            }
            let why = request.map_or(Return::Declined, |_| Return::NeedsReplyMemory { bytes });
            self.give_back(*id, why, cx);
            // The write of a member that has left makes the caller discard the whole evaluation.
            result.written().is_some()
        });
    }

    /// Extends the default timeouts of a round's members to match the size of its reservation.
    pub(super) fn extend_timeouts(
        &mut self,
        id: u64,
        swapping: &mut RunningSwap,
        cx: &mut Context<'_>,
    ) {
        let Some(round) = swapping.round().filter(|_| swapping.has_reserved) else { return };
        let bytes = reserved_value_bytes(id, cx);
        self.queues.extend_timeouts(&round.members, TimeoutScale::for_bytes(bytes), cx);
        if let Some(deadline) = self.queues.latest_deadline(&round.members) {
            swapping.extend_deadline(deadline);
        }
    }

    /// Whether a round that has waited `since` then can still finish. If not, it times out without writing, and so without an unknown outcome.
    fn has_time(&self, id: u64, swapping: &RunningSwap, since: Instant, cx: &Context<'_>) -> bool {
        let now = cx.now.instant;
        let held = cx.memory.held_bytes((Share::Rounds, id)).unwrap_or(0);
        let deadline = swapping.round().and_then(|it| self.queues.latest_deadline(&it.members));
        cx.memory.is_small(Share::Rounds, held)
            || deadline
                .is_none_or(|it| now + (3 * (now - since)).min(cx.requests.timeout / 2) <= it)
    }

    /// Gives up a large round whose evaluation has ended too late for its write, while other rounds compete with it. Returns whether
    /// it has. The round then times out like one that lacks [time](Self::has_time) after its wait.
    pub(super) fn give_up_if_late(
        &self,
        id: u64,
        swapping: &mut RunningSwap,
        cx: &mut Context<'_>,
    ) -> bool {
        let Some(held) = cx.memory.held_bytes((Share::Rounds, id)) else { return false };
        let arrival = swapping
            .round()
            .and_then(|it| self.queues.open(&it.members).map(|(_, it)| it.began).max());
        let is_late = cx.memory.used_bytes(Share::Rounds) >= 2 * held
            && arrival.is_some_and(|it| !self.has_time(id, swapping, it, cx));
        if is_late {
            cx.note_full(Capacity::RequestBytes);
            swapping.reason = Some(Refusal::Overloaded);
            swapping.lacks_memory = true;
            swapping.release_memory(id, cx);
        }
        is_late
    }

    /// Whether this is the id of a round that has not ended.
    pub(crate) fn is_running(&self, id: u64) -> bool {
        self.swaps.get(&id).and_then(|it| it.round()).is_some_and(|it| !it.has_ended)
    }
}

impl RunningSwap {
    /// Reserves the memory for a round on a value of this size. Returns `false` if the caller must [wait](Self::wait_for_memory).
    pub(super) fn reserve(&mut self, id: u64, value_bytes: usize, cx: &mut Context<'_>) -> bool {
        self.stop_waiting(id, cx);
        if self.try_reserve(id, value_bytes, cx) {
            return true;
        }
        cx.memory.release((Share::Rounds, id));
        cx.reserve_memory((Share::Rounds, id), COPIES * value_bytes)
    }

    fn try_reserve(&mut self, id: u64, value_bytes: usize, cx: &mut Context<'_>) -> bool {
        let holder = (Share::Rounds, id);
        let bytes = COPIES * value_bytes;
        if bytes <= cx.memory.capacity_bytes(Share::Rounds) / UNCOUNTED_DIVISOR
            || self.round().is_none_or(|it| it.has_ended)
        {
            return true;
        }
        self.has_reserved = true;
        // It has had its turn. Waiting again could starve the round of a value that keeps growing.
        if let Some(held) = cx.memory.held_bytes(holder).filter(|held| bytes <= 2 * held) {
            cx.memory.set(holder, bytes.max(held));
            return true;
        }
        self.after_grant.is_none() && cx.memory.try_resize(holder, bytes)
    }

    /// Replaces an owner's response to the first phase if either side has no room for the value. The round then makes another
    /// attempt, which waits for memory first.
    pub(super) fn limit_response(
        &mut self,
        id: u64,
        response: PeerResponse,
        cx: &mut Context<'_>,
    ) -> PeerResponse {
        let lacks_room = match response.counted() {
            PeerResponse::Promised(Some(record)) | PeerResponse::ConditionFailed(Some(record))
                if cx.memory.sizes.is_large(value_bytes(record)) =>
            {
                cx.learn_size(&self.key, value_bytes(record));
                !self.try_reserve(id, value_bytes(record), cx)
            }
            PeerResponse::Refused(Refusal::Overloaded) => {
                !self.has_reserved && self.round().is_some() && cx.guess_size(&self.key).is_some()
            }
            _ => false,
        };
        if !lacks_room {
            return response;
        }
        cx.note_full(Capacity::RequestBytes);
        self.reason.get_or_insert(Refusal::Overloaded);
        PeerResponse::Below(Timestamp::ZERO)
    }

    pub(super) fn wait_for_memory(&mut self, next: AfterGrant, cx: &Context<'_>) {
        self.after_grant = Some((next, cx.now.instant));
        self.lacks_memory = true;
        self.reason.get_or_insert(Refusal::Overloaded);
    }

    /// Gives up the round's place in the queue, because its attempt is over.
    pub(super) fn stop_waiting(&mut self, id: u64, cx: &mut Context<'_>) {
        self.lacks_memory = false;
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
