//! Converts the responses of owners to the events of a swap.

use std::time::{Duration, Instant};

use quorate_planted::planted;
use quorate_quorum::{Failure, ReplicaRecord, SwapEvent};
use quorate_record::{NodeId, Record, Timestamp, Version};

use super::{Event, Proposer, swap::RunningSwap};
use crate::{
    PeerResponse, PutOutcome, Refusal,
    context::Context,
    replica::promises::found,
    request::{
        expiry::{first_expiry_ms, without_expired},
        stored_results::{
            results_of, {self},
        },
    },
    rounds::{
        forwarder::Preference,
        pending::{PendingOperation, Route},
    },
};

/// An owner's report of overload says nothing about operations that begin this much later.
const MAX_OVERLOAD_AGE: Duration = Duration::from_millis(1_500);

type OwnerEvent = SwapEvent<NodeId, Version, Record>;

impl Proposer {
    /// Handles the end of a request for a promise, which was sent to `from` in this `phase` of the swap.
    pub(crate) fn promise_responded(
        &mut self,
        id: u64,
        (from, phase): (NodeId, u32),
        outcome: Result<PeerResponse, Failure>,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) {
        let Some(swapping) = self.swaps.get_mut(&id) else { return };
        if let Ok(PeerResponse::Taken(promise)) = &outcome {
            cx.recent_rounds.note_promise(&swapping.key, *promise, None, cx.now.instant);
            swapping.swap.give_way();
        }
        swapping.note_overload(&outcome, cx.now.instant);
        let outcome = outcome.map(|response| swapping.limit_response(id, response, cx));
        let event = outcome.map(|response| swapping.promise_event(from, phase, response));
        self.owner_responded(
            id,
            event.unwrap_or_else(|it| failed(from, phase, it)),
            preference,
            cx,
        );
    }

    /// Handles the end of a request to store the record of a swap.
    pub(crate) fn write_responded(
        &mut self,
        id: u64,
        (from, phase): (NodeId, u32),
        outcome: Result<PeerResponse, Failure>,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) {
        if matches!(outcome, Ok(PeerResponse::BaseMissing | PeerResponse::Unsupported))
            && self.resend_whole(id, from, phase, cx)
        {
            return;
        }
        let Some(swapping) = self.swaps.get_mut(&id) else { return };
        swapping.note_overload(&outcome, cx.now.instant);
        let event = outcome.map(|response| swapping.write_event(from, phase, response));
        self.owner_responded(
            id,
            event.unwrap_or_else(|it| failed(from, phase, it)),
            preference,
            cx,
        );
    }

    fn owner_responded(
        &mut self,
        id: u64,
        event: OwnerEvent,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) {
        if let SwapEvent::Below { by, .. } = &event {
            cx.counters.below += 1;
            // Keep later versions of this node above it. A version that is too far ahead is ignored.
            let _ = cx.observe_version(by.timestamp);
            self.yield_to_first_choice(id, preference, cx);
            self.undo_take_back(id, preference, cx);
        }
        self.step(id, cx, |swapping, cx| swapping.handle(event, cx));
    }

    /// Makes the current attempt of a round its last, if it competes with the key's first coordinator over a long distance. They could
    /// outbid each other until their deadlines, and the timeouts would keep peers from agreeing on one.
    fn yield_to_first_choice(&mut self, id: u64, preference: &Preference, cx: &Context<'_>) {
        let Some(swapping) = self.swaps.get_mut(&id) else { return };
        let (key, Some(round)) = (&swapping.key, swapping.round()) else { return };
        let is_near = cx.distances.farthest(cx.ring.owners_of_key(key.as_bytes())).is_zero();
        let mut members = self.queues.open(&round.members);
        if is_near || !members.all(|(_, it)| it.is_retryable() && it.retry.route != Route::Local) {
            return;
        }
        drop(members);
        let first = Preference::first_choice(key, cx);
        self.events.extend(first.map(|to| Event::Yields { to }));
        if preference.preferred_with(first, key, cx) != cx.id {
            swapping.yield_round();
        }
    }

    /// Lets the operations that were taken back return to the preferred coordinator, if their round keeps losing races. That
    /// coordinator was only slow, and its rounds could outbid this one until the deadline.
    fn undo_take_back(&mut self, id: u64, preference: &Preference, cx: &Context<'_>) {
        let Some(swapping) = self.swaps.get_mut(&id).filter(|it| it.keeps_losing()) else { return };
        let Some(round) = swapping.round() else { return };
        let members = || self.queues.open(&round.members);
        let is_local = |it: &PendingOperation| it.retry.route == Route::Local;
        let local: Vec<u64> = members().filter(|(_, it)| is_local(it)).map(|(id, _)| id).collect();
        let can_move = members()
            .all(|(_, it)| it.is_retryable() && (it.retry.was_taken_back || !is_local(it)));
        let to = preference.preferred(&swapping.key, cx);
        if local.is_empty() || !can_move || to == cx.id || !cx.health.is_healthy(to) {
            return;
        }
        for member in local {
            self.queues.get_mut(member).expect("it is open").retry.route = Route::Preferred;
        }
        swapping.yield_round();
    }
}

fn failed(from: NodeId, phase: u32, failure: Failure) -> OwnerEvent {
    SwapEvent::Failed { from, round: phase, is_certain: failure == Failure::Refused }
}

/// Whether the sender of a response votes, and the response itself.
fn with_vote(response: PeerResponse) -> (bool, PeerResponse) {
    match response {
        PeerResponse::Uncounted(response) => (false, *response),
        response => (true, response),
    }
}

impl RunningSwap {
    fn note_overload(&mut self, outcome: &Result<PeerResponse, Failure>, now: Instant) {
        if let Ok(PeerResponse::Put(PutOutcome::Refused(why)) | PeerResponse::Refused(why)) =
            outcome.as_ref().map(PeerResponse::counted)
            && *why == Refusal::Overloaded
        {
            self.overloaded_at = Some(now);
        }
    }

    /// Whether the swap's reason is an overload from long before an operation `began`. The swap has waited for something else since.
    pub(super) fn is_reason_outdated(&self, began: Instant) -> bool {
        self.reason == Some(Refusal::Overloaded)
            && !self.lacks_memory
            && self.overloaded_at.is_some_and(|at| at + MAX_OVERLOAD_AGE < began)
    }

    /// Converts the response to a request for a promise.
    fn promise_event(&mut self, from: NodeId, phase: u32, response: PeerResponse) -> OwnerEvent {
        let (votes, response) = with_vote(response);
        let response = match (response, &self.known) {
            (PeerResponse::Known { has_promised: true }, Some((_, known))) => {
                PeerResponse::Promised(Some(known.clone()))
            }
            (PeerResponse::Known { has_promised: false }, Some((_, known))) => {
                PeerResponse::ConditionFailed(Some(known.clone()))
            }
            (response, _) => response,
        };
        let below = |by| SwapEvent::Below { from, round: phase, by };
        match response {
            PeerResponse::Promised(Some(record)) | PeerResponse::ConditionFailed(Some(record))
                if self.is_expiry_disputed(&record) =>
            {
                self.note_refusal(Refusal::ClockAhead);
            }
            PeerResponse::Promised(held) => {
                self.base.note_report(from, held.as_ref());
                let found = held.map(|record| self.seen(record));
                return SwapEvent::Promised { from, round: phase, votes, found };
            }
            // Replicas do not judge expiry, so the promise must be requested again without the condition.
            PeerResponse::ConditionFailed(Some(record)) if self.has_expired(&record) => {
                return below(record.version);
            }
            PeerResponse::ConditionFailed(held) => {
                return SwapEvent::Holds { from, round: phase, votes, found: held.map(found) };
            }
            PeerResponse::Below(at) | PeerResponse::Taken(at) => return below(Version::buried(at)),
            PeerResponse::Refused(why) => self.note_refusal(why),
            _ => {}
        }
        failed(from, phase, Failure::Refused)
    }

    /// Converts the response to a write. A newer record on the replica is not an ack, because the condition has not seen it.
    fn write_event(&mut self, from: NodeId, phase: u32, response: PeerResponse) -> OwnerEvent {
        let (votes, response) = with_vote(response);
        let stored = |votes| SwapEvent::Stored { from, round: phase, votes };
        let below = |by| SwapEvent::Below { from, round: phase, by };
        match response {
            PeerResponse::Put(PutOutcome::Stored) => stored(votes),
            PeerResponse::Known { has_promised } => {
                let sent =
                    self.sent.as_mut().filter(|it| it.phase == phase && votes && has_promised);
                if let Some(sent) = sent {
                    sent.promised_by.push(from);
                }
                stored(votes)
            }
            // The replica has merged the record into a sibling set.
            PeerResponse::Put(PutOutcome::Superseded(by)) if by.is_dot() => {
                if self.sent.as_ref().is_some_and(|sent| sent.record.is_sibling_set()) {
                    stored(votes)
                } else {
                    failed(from, phase, Failure::Unknown)
                }
            }
            PeerResponse::Put(PutOutcome::Superseded(by)) => below(by),
            PeerResponse::Put(PutOutcome::Below(at)) => below(Version::buried(at)),
            // A damaged record cannot be merged with a sibling set. Its repair fetches what the other owners have stored, and
            // another attempt would only block that with a greater promise.
            PeerResponse::Put(PutOutcome::Refused(Refusal::Damaged)) if self.round().is_none() => {
                stored(false)
            }
            PeerResponse::Put(PutOutcome::Refused(why)) | PeerResponse::Refused(why) => {
                self.note_refusal(why);
                // A duplicate of the message may still be accepted.
                failed(from, phase, Failure::Unknown)
            }
            _ => failed(from, phase, Failure::Unknown),
        }
    }

    /// Whether a value had expired when the swap began.
    fn has_expired(&self, record: &Record) -> bool {
        self.began_at.has_expired(first_expiry_ms(record)) == Some(true)
    }

    /// Whether the outcome of a client's request would depend on which clock is right. A replica that settles a key has no
    /// outcome to report, and keeps such a value.
    fn is_expiry_disputed(&self, record: &Record) -> bool {
        self.round().is_some() && self.began_at.has_expired(first_expiry_ms(record)).is_none()
    }

    /// Interprets a replica's record. An expired value is rewritten as a tombstone: otherwise a coordinator whose clock is behind
    /// would return it again.
    fn seen(&mut self, record: Record) -> ReplicaRecord<Version, Record> {
        if !self.has_expired(&record) {
            return found(record);
        }
        if let Some(rest) = without_expired(&record) {
            return found(rest);
        }
        let name = Some(record.name().to_expired());
        let results = results_of(Some(&record), Timestamp::ZERO);
        let payload = stored_results::tombstone(record.version, name, &results);
        let deleted = ReplicaRecord { name: None, is_held: false, payload, ..found(record) };
        planted!(ExpiredLeftAsItIs, return deleted);
        self.swap.write_in_any_case();
        deleted
    }
}
