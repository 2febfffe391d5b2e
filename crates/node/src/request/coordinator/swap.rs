//! Runs CASPaxos: sends the requests of a [`Swap`] to the owners, and feeds it their responses.
//!
//! A swap runs for a [round](super::round) of client operations, or for this replica when it settles an open promise.

use std::time::{Duration, Instant};

use quorate_planted::planted;
use quorate_quorum::{
    Failure, Goal, Owners, Quorum, ReplicaRecord, Swap, SwapAction, SwapError, SwapEvent,
};
use quorate_record::{ClockError, Hint, HintKind, Key, NodeId, Record, Stamp, Timestamp, Version};

use super::{
    Coordinator, Report,
    expiry::{first_expiry_ms, without_expired},
    participants, replace_timer,
    round::Round,
    round_record::SentRecord,
    version_wait::VersionWait,
    write,
};
use crate::{
    OperationOutcome, PeerRequest, PeerResponse, PutOutcome, Refusal, RequestFailure,
    api::peer::Prepare,
    context::{
        Context, HintWaiter,
        clock::UnixTime,
        routing::{Timer, Waiter},
    },
    replica::promises::found,
    request::stored_results::{self, results_of},
};

/// A round waits this long for the local record. If the disk is slower, the other owners send theirs.
const OWN_READ_TIMEOUT: Duration = Duration::from_millis(20);

/// The timeout for settling a key.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a swap runs for.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The operations of clients.
    Round(Round),
    /// This node as a replica, which has made `promise`. It is being rebuilt without the owners in `gone`.
    Settle { promise: Version, gone: Vec<NodeId> },
}

#[derive(Debug)]
pub(super) struct RunningSwap {
    pub(super) purpose: Purpose,
    pub(super) key: Key,
    pub(super) swap: Swap<NodeId, Version, Record>,
    /// The record that was sent last.
    pub(super) sent: Option<SentRecord>,
    /// The promise from the previous round, during the attempt that uses it.
    held: Option<Version>,
    /// Whether the swap has begun at level 5.
    pub(super) stores_results: bool,
    /// Whether an owner's driver supports only the requests of level 4.
    pub(super) has_older_owner: bool,
    /// A record that the owners need not send.
    known: Option<(Stamp, Record)>,
    /// Whether the next first phase must look for such a record in the local store.
    needs_own_record: bool,
    /// The next version has to exceed this.
    exceed: Timestamp,
    /// The Unix time at the start. Values that had expired by then count as deleted.
    began_at: UnixTime,
    end: Instant,
    timer: Option<Instant>,
    calls: Vec<u64>,
    pub(super) reason: Option<Refusal>,
}

impl Coordinator {
    /// Writes the current value of a key again, which fulfills this replica's open promise for it. Ends in [`Report::Settled`].
    pub(crate) fn settle_key(
        &mut self,
        key: Key,
        promise: Version,
        gone: Vec<NodeId>,
        cx: &mut Context<'_>,
    ) {
        let (id, deadline) = (cx.fresh_id(), cx.now.instant + SETTLE_TIMEOUT);
        self.begin_swap(id, key, Purpose::Settle { promise, gone }, None, deadline, cx);
    }

    /// `held` is a promise from the previous round, and the record of that round.
    pub(super) fn begin_swap(
        &mut self,
        id: u64,
        key: Key,
        purpose: Purpose,
        held: Option<(Version, Record)>,
        deadline: Instant,
        cx: &mut Context<'_>,
    ) {
        let now = cx.now.instant;
        let timeout = deadline.saturating_duration_since(now);
        let (goal, above) = match purpose {
            Purpose::Round(_) if cx.stores_results => (Goal::Round, None),
            Purpose::Round(_) => (Goal::Update, None),
            Purpose::Settle { promise, .. } => (Goal::Settle, Some(promise)),
        };
        let jitter = quorate_ring::token(cx.id.as_str().as_bytes()) ^ id;
        let needs_own_record = goal == Goal::Round && cx.owns(cx.id, &key);
        let mut swap =
            Swap::start_in(owners(&key, &purpose, cx), goal, above, jitter, timeout, now).merging(
                |one, other| Record::merge_siblings(&one.payload, &other.payload).map(found),
            );
        swap.set_enough_voters(enough_voters(&key, cx));
        swap.set_distance(
            cx.distances.farthest(cx.ring.owners_of(quorate_ring::token(key.as_bytes()))),
        );

        let held_promise = held.as_ref().map(|(promise, _)| *promise);
        if let Some((promise, record)) = held {
            swap.set_down(|owner| cx.is_marked_down(*owner), now);
            swap.use_promise(promise, found(record));
        }
        let swapping = RunningSwap {
            purpose,
            key,
            swap,
            sent: None,
            held: held_promise,
            stores_results: cx.stores_results,
            has_older_owner: false,
            known: None,
            needs_own_record,
            exceed: Timestamp::ZERO,
            began_at: cx.unix_time(Quorum::majority(cx.ring.owners())),
            end: now + 2 * timeout,
            timer: None,
            calls: Vec::new(),
            reason: None,
        };
        self.run_swap(id, Box::new(swapping), cx);
    }

    /// Continues a swap with the new owners. It takes a higher version, and checks whether its last write has taken effect.
    pub(super) fn relocate_swap(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(mut swapping) = self.swaps.remove(&id) else { return };
        swapping.calls.clear();
        swapping.swap.set_enough_voters(enough_voters(&swapping.key, cx));
        swapping.swap.relocate(
            owners(&swapping.key, &swapping.purpose, cx),
            Version::buried(cx.epoch.floor),
        );
        self.run_swap(id, swapping, cx);
    }

    /// Continues a round once the local store has returned its record, or has failed to.
    pub(crate) fn own_record_read(
        &mut self,
        id: u64,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        if let Some(swapping) = self.swaps.get_mut(&id)
            && let Some(PeerResponse::Found(Some(record))) = response
            && !record.version.is_buried()
        {
            swapping.known = Some((record.stamp(), record));
        }
        self.issue_swap_version(id, cx);
    }

    /// A request for a promise has ended.
    pub(crate) fn promise_responded(
        &mut self,
        id: u64,
        from: NodeId,
        round: u32,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        if let (Ok(PeerResponse::Taken(promise)), Some(swapping)) =
            (&outcome, self.swaps.get_mut(&id))
        {
            cx.recent_rounds.note_promise(&swapping.key, *promise, None, cx.now.instant);
            swapping.swap.give_way();
        }
        let event = outcome.map(|response| self.swap_event_of(id, from, round, response));
        self.swap_responded(id, from, round, event, cx);
    }

    /// A request to store the record of a conditional write has ended.
    pub(crate) fn swap_write_responded(
        &mut self,
        id: u64,
        from: NodeId,
        round: u32,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let event = outcome.map(|response| self.write_event_of(id, from, round, response));
        self.swap_responded(id, from, round, event, cx);
    }

    fn swap_responded(
        &mut self,
        id: u64,
        from: NodeId,
        round: u32,
        event: Result<SwapEvent<NodeId, Version, Record>, Failure>,
        cx: &mut Context<'_>,
    ) {
        let event = event.unwrap_or_else(|failure| SwapEvent::Failed {
            from,
            round,
            is_certain: failure == Failure::Refused,
        });
        if let SwapEvent::Below { by, .. } = &event {
            cx.counters.below += 1;
            // Keep later versions of this node above it. A version that is too far ahead is ignored.
            let _ = cx.observe_version(by.timestamp);
            self.yield_to_first_choice(id, cx);
        }
        self.swap_event(id, event, cx);
    }

    /// Converts the response to a request for a promise.
    fn swap_event_of(
        &mut self,
        id: u64,
        from: NodeId,
        round: u32,
        response: PeerResponse,
    ) -> SwapEvent<NodeId, Version, Record> {
        let (votes, response) = match response {
            PeerResponse::Uncounted(response) => (false, *response),
            response => (true, response),
        };
        let known = || Some(self.swaps.get(&id)?.known.as_ref()?.1.clone());
        let response = match response {
            PeerResponse::Known { has_promised } => match known() {
                Some(record) if has_promised => PeerResponse::Promised(Some(record)),
                Some(record) => PeerResponse::ConditionFailed(Some(record)),
                None => PeerResponse::Unknown,
            },
            response => response,
        };
        match response {
            PeerResponse::Promised(Some(record)) | PeerResponse::ConditionFailed(Some(record))
                if self.is_expiry_disputed(id, &record) =>
            {
                self.note_swap_refusal(id, Refusal::ClockAhead);
                SwapEvent::Failed { from, round, is_certain: true }
            }
            PeerResponse::Promised(held) => {
                let found = held.map(|record| self.seen(id, record));
                SwapEvent::Promised { from, round, votes, found }
            }
            // Replicas do not judge expiry, so the promise must be requested again without the condition.
            PeerResponse::ConditionFailed(Some(record)) if self.has_expired(id, &record) => {
                SwapEvent::Below { from, round, by: record.version }
            }
            PeerResponse::ConditionFailed(held) => {
                SwapEvent::Holds { from, round, votes, found: held.map(found) }
            }
            PeerResponse::Unsupported => self.older_owner_found(id, from, round),
            PeerResponse::Below(at) | PeerResponse::Taken(at) => {
                SwapEvent::Below { from, round, by: Version::buried(at) }
            }
            PeerResponse::Refused(why) => {
                self.note_swap_refusal(id, why);
                SwapEvent::Failed { from, round, is_certain: true }
            }
            _ => SwapEvent::Failed { from, round, is_certain: true },
        }
    }

    fn older_owner_found(
        &mut self,
        id: u64,
        from: NodeId,
        round: u32,
    ) -> SwapEvent<NodeId, Version, Record> {
        if let Some(swapping) = self.swaps.get_mut(&id) {
            swapping.has_older_owner = true;
        }
        SwapEvent::Failed { from, round, is_certain: true }
    }

    /// Whether a value had expired when the request began.
    fn has_expired(&self, id: u64, record: &Record) -> bool {
        let swapping = self.swaps.get(&id);
        swapping.and_then(|it| it.began_at.has_expired(first_expiry_ms(record))) == Some(true)
    }

    /// Whether the outcome of a client's request would depend on which clock is right. A replica that settles a key has no
    /// outcome to report, and keeps such a value.
    fn is_expiry_disputed(&self, id: u64, record: &Record) -> bool {
        let swapping = self.swaps.get(&id).filter(|it| it.round().is_some());
        swapping.is_some_and(|it| it.began_at.has_expired(first_expiry_ms(record)).is_none())
    }

    /// Interprets a replica's record. An expired value is rewritten as a tombstone: otherwise a coordinator whose clock is behind
    /// would return it again.
    fn seen(&mut self, id: u64, record: Record) -> ReplicaRecord<Version, Record> {
        if !self.has_expired(id, &record) {
            return found(record);
        }
        if let Some(rest) = without_expired(&record) {
            return found(rest);
        }
        let payload =
            stored_results::tombstone(record.version, &results_of(Some(&record), Timestamp::ZERO));
        let deleted = ReplicaRecord { name: None, is_held: false, payload, ..found(record) };
        planted!(ExpiredLeftAsItIs, return deleted);
        if let Some(swapping) = self.swaps.get_mut(&id) {
            swapping.swap.write_in_any_case();
        }
        deleted
    }

    /// Converts the response to a write. A newer record on the replica is not an ack, because the condition has not seen it.
    fn write_event_of(
        &mut self,
        id: u64,
        from: NodeId,
        round: u32,
        response: PeerResponse,
    ) -> SwapEvent<NodeId, Version, Record> {
        let (votes, response) = match response {
            PeerResponse::Uncounted(response) => (false, *response),
            response => (true, response),
        };
        match response {
            PeerResponse::Put(PutOutcome::Stored) => SwapEvent::Stored { from, round, votes },
            PeerResponse::Known { has_promised } => {
                let sent = self.swaps.get_mut(&id).and_then(|swapping| swapping.sent.as_mut());
                if let Some(sent) = sent.filter(|sent| sent.phase == round && votes && has_promised)
                {
                    sent.promised_by.push(from);
                }
                SwapEvent::Stored { from, round, votes }
            }
            PeerResponse::Unsupported => self.older_owner_found(id, from, round),
            // The replica has merged the record into a sibling set.
            PeerResponse::Put(PutOutcome::Superseded(by)) if by.is_dot() => {
                let sent = self.swaps.get(&id).and_then(|swapping| swapping.sent.as_ref());
                match sent.is_some_and(|sent| sent.record.is_sibling_set()) {
                    true => SwapEvent::Stored { from, round, votes },
                    false => SwapEvent::Failed { from, round, is_certain: false },
                }
            }
            PeerResponse::Put(PutOutcome::Superseded(by)) => SwapEvent::Below { from, round, by },
            PeerResponse::Put(PutOutcome::Below(at)) => {
                SwapEvent::Below { from, round, by: Version::buried(at) }
            }
            // A damaged record cannot be merged with a sibling set. Its repair fetches what the other owners have stored, and
            // another attempt would only block that with a greater promise.
            PeerResponse::Put(PutOutcome::Refused(Refusal::Damaged))
                if self.swaps.get(&id).is_some_and(|it| it.round().is_none()) =>
            {
                SwapEvent::Stored { from, round, votes: false }
            }
            PeerResponse::Put(PutOutcome::Refused(why)) | PeerResponse::Refused(why) => {
                self.note_swap_refusal(id, why);
                // A duplicate of the message may still be accepted.
                SwapEvent::Failed { from, round, is_certain: false }
            }
            _ => SwapEvent::Failed { from, round, is_certain: false },
        }
    }

    pub(super) fn note_swap_refusal(&mut self, id: u64, why: Refusal) {
        if let Some(swap) = self.swaps.get_mut(&id) {
            // Further attempts would fail in the same way, and leave no time for a coordinator with another clock.
            if is_about_clocks(&why) && swap.round().is_some_and(|it| it.gives_way) {
                swap.swap.give_way();
            }
            swap.reason = Some(why);
        }
    }

    pub(crate) fn swap_timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(swap) = self.swaps.get_mut(&id) {
            swap.timer = None;
        }
        self.swap_event(id, SwapEvent::TimerFired, cx);
    }

    pub(super) fn swap_event(
        &mut self,
        id: u64,
        event: SwapEvent<NodeId, Version, Record>,
        cx: &mut Context<'_>,
    ) {
        if let Some(mut swapping) = self.swaps.remove(&id) {
            if let (SwapEvent::Void { from }, Some(sent)) = (&event, &mut swapping.sent) {
                sent.promised_by.retain(|owner| owner != from);
            }
            swapping.swap.set_down(|owner| cx.is_marked_down(*owner), cx.now.instant);
            swapping.swap.handle(event, cx.now.instant);
            self.run_swap(id, swapping, cx);
        }
    }

    /// Stops waiting for owners that are marked down.
    pub(super) fn skip_down_owners(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(mut swapping) = self.swaps.remove(&id) {
            swapping.swap.set_down(|owner| cx.is_marked_down(*owner), cx.now.instant);
            self.run_swap(id, swapping, cx);
        }
    }

    /// Gives a swap the versions for its next attempt.
    pub(super) fn issue_swap_version(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(swapping) = self.swaps.get_mut(&id) else { return };
        if std::mem::take(&mut swapping.needs_own_record) {
            let read =
                PeerRequest::Get { key: swapping.key.clone(), from_hints: false, known: None };
            return cx.call_within(OWN_READ_TIMEOUT, cx.id, read, Waiter::OwnRecord { id });
        }
        let is_too_far = write::is_too_far_ahead(&swapping.key, majorities(cx), cx)
            || cx.observe_version(swapping.exceed).is_err();
        let count = swapping.round().map_or(1, |round| round.capacity);
        match (!is_too_far).then(|| reserve_versions(count, cx)) {
            Some(Ok(Some((first, last)))) => {
                self.swap_event(id, SwapEvent::Reserved { first, last }, cx)
            }
            Some(Ok(None)) => {
                self.version_waits.push_back(VersionWait::Swap { swap: id, since: cx.now.instant })
            }
            Some(Err(_)) | None => {
                self.note_swap_refusal(id, Refusal::ClockAhead);
                self.swap_event(id, SwapEvent::NotIssued, cx);
            }
        }
    }

    pub(super) fn run_swap(
        &mut self,
        id: u64,
        mut swapping: Box<RunningSwap>,
        cx: &mut Context<'_>,
    ) {
        let mut needs_version = false;
        while let Some(action) = swapping.swap.poll_action() {
            let time_left = swapping.end.saturating_duration_since(cx.now.instant);
            match action {
                SwapAction::Issue { above } => {
                    let above = above.map_or(Timestamp::ZERO, |above| above.timestamp);
                    swapping.exceed = swapping.exceed.max(above);
                    if let (Some(unused), None) = (swapping.held.take(), &swapping.sent) {
                        self.holds.release(&swapping.key, unused, cx);
                    }
                    (swapping.sent, needs_version) = (None, true);
                }
                SwapAction::Ask { to, round, version, is_first } => {
                    let body = swapping.promise_request(version, is_first);
                    let waiter = Waiter::Promise { id, round };
                    swapping.calls.push(cx.call(time_left, to, body, waiter));
                }
                SwapAction::Evaluate { round, version, found } => {
                    self.begin_evaluation((id, round), &mut swapping, version, found, cx);
                }
                SwapAction::Write { to, round, record } => {
                    let body = self.write_request(&mut swapping, round, record, cx);
                    let waiter = Waiter::SwapWrite { id, round };
                    swapping.calls.push(cx.call(time_left, to, body, waiter));
                }
                SwapAction::Lacking { node } => {
                    if let Some(record) = swapping.sent.as_ref().map(|sent| sent.record.clone()) {
                        let (key, kind, added_ms) =
                            (swapping.key.clone(), HintKind::BEST_EFFORT, cx.now.wall_ms);
                        let hint = Hint { target: node, key, record, kind, added_ms };
                        // No write has this id, so nothing waits for the outcome.
                        let round = quorate_quorum::Round::First;
                        let waiter = HintWaiter::Write { id, replica: node, round };
                        self.reports.push_back(Report::KeepHint { hint, waiter });
                    }
                }
                SwapAction::SetTimer { at } => {
                    replace_timer(swapping.timer.replace(at), at, Timer::Swap(id), cx);
                }
                SwapAction::Reply(result) if swapping.round().is_some() => {
                    if result.is_ok() {
                        self.round_succeeded(&swapping, cx);
                    }
                    self.end_round(&mut swapping, result, cx);
                }
                SwapAction::Reply(result) => {
                    let (key, is_success) = (swapping.key.clone(), result.is_ok());
                    self.reports.push_back(Report::Settled { key, is_success });
                }
                _ => {}
            }
        }
        if swapping.swap.is_done() {
            swapping.calls.iter().for_each(|call| cx.drop_call(*call));
            if let Some(at) = swapping.timer {
                cx.clear_timer(at, Timer::Swap(id));
            }
            return;
        }
        self.swaps.insert(id, swapping);
        if needs_version {
            self.issue_swap_version(id, cx);
        }
    }
}

impl RunningSwap {
    /// Lets the swap run until `deadline`, for an operation that has joined its round.
    pub(super) fn extend_deadline(&mut self, deadline: Instant) {
        self.swap.extend_deadline(deadline);
        self.end = self.end.max(deadline);
    }

    /// Makes the current attempt the last. If it fails, all operations go to another coordinator, including those of peers.
    pub(super) const fn yield_round(&mut self) {
        if let Purpose::Round(round) = &mut self.purpose {
            (round.gives_way, round.returns_copies) = (true, true);
            self.swap.give_way();
        }
    }

    /// The outcome of the operation `id` if the swap fails with `error`.
    pub(super) fn failure_of(&self, id: u64, error: SwapError<Version>) -> OperationOutcome {
        let SwapError { error, name } = self.round().map_or(error, |it| it.error_of(id, error));
        // An explicit refusal, such as a full disk, is the better explanation.
        let is_contended = self.swap.is_contended() && self.reason.is_none();
        let failure = RequestFailure::new(error, self.reason.clone(), is_contended);
        OperationOutcome::Failed { failure, version: name }
    }

    pub(super) const fn round(&self) -> Option<&Round> {
        match &self.purpose {
            Purpose::Round(round) => Some(round),
            Purpose::Settle { .. } => None,
        }
    }

    /// The request for a promise.
    fn promise_request(&self, version: Version, is_first: bool) -> PeerRequest {
        let key = self.key.clone();
        let Some(round) = self.round() else {
            return PeerRequest::PromiseToSettle { key, version };
        };
        let condition = round.condition.clone().filter(|_| is_first);
        if !self.stores_results || self.has_older_owner {
            return PeerRequest::Promise { key, version, condition };
        }
        let (known, gives_way) = (self.known.as_ref().map(|(stamp, _)| *stamp), round.gives_way);
        PeerRequest::Prepare(Box::new(Prepare { key, version, condition, known, gives_way }))
    }
}

pub(super) const fn is_about_clocks(why: &Refusal) -> bool {
    matches!(why, Refusal::ClockAhead | Refusal::TooFarAhead)
}

pub(super) fn majorities(cx: &Context<'_>) -> Quorum {
    let (n, majority) = (cx.ring.owners(), Quorum::majority(cx.ring.owners()));
    Quorum::new(n, majority, majority, false).expect("a majority is a quorum")
}

fn owners(key: &Key, purpose: &Purpose, cx: &Context<'_>) -> Owners<NodeId> {
    let owners = participants(key, majorities(cx), true, cx);
    match purpose {
        Purpose::Round(_) => owners,
        Purpose::Settle { gone, .. } => owners.without(gone),
    }
}

/// The number of voting owners from which another owner can be rebuilt; `None` during a layout change, which needs all of them.
fn enough_voters(key: &Key, cx: &Context<'_>) -> Option<usize> {
    let sealed = cx.ring.owners_of_key(key.as_bytes()).filter(|it| cx.epoch.is_sealed(**it));
    cx.epoch.change.is_none().then(|| cx.enough_owners().saturating_sub(sealed.count()).max(1))
}

/// Issues `count` consecutive versions, and returns the first and the last; `None` if the clock is not ready.
pub(super) fn reserve_versions(
    count: usize,
    cx: &mut Context<'_>,
) -> Result<Option<(Version, Version)>, ClockError> {
    let Some(first) = cx.issue_version() else { return Ok(None) };
    let Some(between) = (count as u64).checked_sub(2) else { return Ok(Some((first, first))) };
    cx.observe_version(Timestamp::from_bits(first.timestamp.bits().saturating_add(between)))?;
    Ok(cx.issue_version().map(|last| (first, last)))
}
