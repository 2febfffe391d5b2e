//! Runs CASPaxos: sends the requests of a [`Swap`] to the owners, and feeds it their responses.
//!
//! A swap runs for a [round](super::round) of client operations, or for this replica when it settles an open promise.

use std::time::{Duration, Instant};

use quorate_quorum::{Goal, Owners, Quorum, Swap, SwapAction, SwapError, SwapEvent};
use quorate_record::{ClockError, Key, NodeId, Record, Stamp, Timestamp, Version};

use super::{
    Event, Proposer, deltas::Base, memory::AfterGrant, next_step::OnConflict, record::SentRecord,
    round::Round,
};
use crate::{
    OperationOutcome, PeerRequest, PeerResponse, Refusal, RequestFailure,
    api::peer::{Prepare, value_bytes},
    context::{
        Context,
        clock::UnixTime,
        waiters::{RoundsCall, RoundsTimer},
    },
    replica::promises::found,
    request::{
        participants::{is_too_far_ahead, majorities, participants},
        report::Report,
    },
    rounds::forwarder::Preference,
    timing::OWN_READ_TIMEOUT,
};

/// After losing this many races, a swap assumes that the winner's clock is ahead, and keeps its lead during the pause. The
/// winner's versions would otherwise pass each of its own before that is even issued. The lead comes from those versions and not
/// from the clocks of peers, because one fast clock would then move the versions of keys that it never writes.
const RACES_BEFORE_CATCHING_UP: u32 = 3;

/// The timeout for settling a key.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a swap runs for.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every swap is a round")]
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
    pub(super) base: Base,
    /// The promise from the previous round, during the attempt that uses it.
    held: Option<Version>,
    /// A record that the owners need not send.
    pub(super) known: Option<(Stamp, Record)>,
    /// Whether the next first phase must look for such a record in the local store.
    needs_own_record: bool,
    /// Whether the next attempt waits for this node to issue its versions.
    pub(super) needs_versions: bool,
    /// The next version has to exceed this.
    exceed: Timestamp,
    lost_races: u32,
    /// How far the versions that have outbid the latest attempt were ahead of this node's time.
    winner_lead_ms: u64,
    /// The time in the version with that lead, and when this node saw it.
    winner_seen: Option<(u64, Instant)>,
    /// The Unix time at the start. Values that had expired by then count as deleted.
    pub(super) began_at: UnixTime,
    end: Instant,
    timer: Option<Instant>,
    pub(super) calls: Vec<u64>,
    pub(super) reason: Option<Refusal>,
    /// When an owner last reported overload.
    pub(super) overloaded_at: Option<Instant>,
    /// Whether it has asked the ledger for memory.
    pub(super) has_reserved: bool,
    /// Whether it waits for that, or has got it too late.
    pub(super) lacks_memory: bool,
    /// While it waits for that: how it continues, and since when it has waited.
    pub(super) after_grant: Option<(AfterGrant, Instant)>,
}

impl Proposer {
    /// Writes the current value of a key again, which fulfills this replica's open promise for it. Ends in [`Report::Settled`].
    pub(crate) fn settle_key(
        &mut self,
        key: Key,
        promise: Version,
        gone: Vec<NodeId>,
        cx: &mut Context<'_>,
    ) {
        let id = cx.fresh_id();
        let deadline = cx.now.instant + SETTLE_TIMEOUT;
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
            Purpose::Round(_) => (Goal::Round, None),
            Purpose::Settle { promise, .. } => (Goal::Settle, Some(promise)),
        };
        let jitter = quorate_ring::token(cx.id.as_ref()) ^ id;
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
            base: Base::default(),
            held: held_promise,
            known: None,
            needs_own_record,
            needs_versions: false,
            exceed: Timestamp::ZERO,
            lost_races: 0,
            winner_lead_ms: 0,
            winner_seen: None,
            began_at: cx.unix_time(Quorum::majority(cx.ring.owners())),
            end: now + 2 * timeout,
            timer: None,
            calls: Vec::new(),
            reason: None,
            overloaded_at: None,
            has_reserved: false,
            lacks_memory: false,
            after_grant: None,
        };
        self.run_swap(id, Box::new(swapping), cx);
    }

    /// Continues a round once the local store has returned its record, or has failed to.
    pub(crate) fn own_record_read(
        &mut self,
        id: u64,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        self.step(id, cx, |swapping, cx| {
            if let Some(PeerResponse::Found(Some(record))) = response
                && !record.version.is_buried()
            {
                if !swapping.reserve(id, value_bytes(&record), cx) {
                    return swapping.wait_for_memory(AfterGrant::ReadOwnRecord, cx);
                }
                swapping.known = Some((record.stamp(), record));
            }
            swapping.needs_versions = true;
        });
    }

    /// Continues a swap that has waited for the clock.
    pub(crate) fn issue_versions(&mut self, id: u64, cx: &mut Context<'_>) {
        self.step(id, cx, |swapping, _| swapping.needs_versions = true);
    }

    /// Fails a swap that cannot get its versions.
    pub(crate) fn deny_versions(&mut self, id: u64, why: Refusal, cx: &mut Context<'_>) {
        self.step(id, cx, |swapping, cx| swapping.deny_versions(why, cx));
    }

    /// Gives up a round that waits for versions, if a peer can take its operations. Returns whether the swap has stopped waiting.
    pub(crate) fn pass_round_on(
        &mut self,
        id: u64,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) -> bool {
        let Some(swapping) = self.swaps.get(&id) else { return true };
        let has_peer =
            swapping.round().is_some() && preference.preferred(&swapping.key, cx) != cx.id;
        if has_peer {
            self.step(id, cx, |swapping, cx| {
                swapping.yield_round();
                swapping.handle(SwapEvent::NotIssued, cx);
            });
        }
        has_peer
    }

    pub(crate) fn swap_timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        self.step(id, cx, |swapping, cx| {
            swapping.timer = None;
            swapping.handle(SwapEvent::TimerFired, cx);
        });
    }

    /// Applies a change to a swap, and carries out the actions that follow.
    pub(super) fn step(
        &mut self,
        id: u64,
        cx: &mut Context<'_>,
        change: impl FnOnce(&mut RunningSwap, &mut Context<'_>),
    ) {
        if let Some(mut swapping) = self.swaps.remove(&id) {
            change(&mut swapping, cx);
            self.run_swap(id, swapping, cx);
        }
    }

    /// Runs a swap that is not in the map until it has to wait, and then puts it back unless it is done.
    pub(super) fn run_swap(
        &mut self,
        id: u64,
        mut swapping: Box<RunningSwap>,
        cx: &mut Context<'_>,
    ) {
        loop {
            self.carry_out_actions(id, &mut swapping, cx);
            if swapping.swap.is_done() {
                return swapping.release(id, cx);
            }
            if !std::mem::take(&mut swapping.needs_versions) {
                if swapping.round().is_some_and(|it| it.has_ended) {
                    cx.give_up_waiting(&swapping.calls);
                }
                self.swaps.insert(id, swapping);
                return;
            }
            self.events.extend(swapping.request_versions(id, cx));
        }
    }

    fn carry_out_actions(&mut self, id: u64, swapping: &mut RunningSwap, cx: &mut Context<'_>) {
        let mut lacking = Vec::new();
        while let Some(action) = swapping.swap.poll_action() {
            match action {
                SwapAction::Issue { above } => {
                    swapping.stop_waiting(id, cx);
                    let above = above.map_or(Timestamp::ZERO, |above| above.timestamp);
                    swapping.exceed = swapping.exceed.max(above);
                    swapping.lost_races += u32::from(swapping.swap.is_contended());
                    if let (Some(unused), None) = (swapping.held.take(), &swapping.sent) {
                        self.held_promises.release(&swapping.key, unused, cx);
                    }
                    swapping.sent = None;
                    swapping.needs_versions = true;
                }
                SwapAction::Ask { to, round: phase, version, is_first } => {
                    let body = swapping.promise_request(version, is_first);
                    let waiter = RoundsCall::Promise { id, phase };
                    let time_left = swapping.end.saturating_duration_since(cx.now.instant);
                    swapping.calls.push(cx.call(time_left, to, body, waiter));
                }
                SwapAction::Evaluate { round: phase, version, found } => {
                    swapping.base.record = found.as_ref().map(|found| found.payload.clone());
                    let bytes = found.as_ref().map_or(0, |it| value_bytes(&it.payload));
                    if swapping.reserve(id, bytes, cx) {
                        self.begin_evaluation((id, phase), swapping, version, found, cx);
                    } else {
                        let found = found.map(Box::new);
                        swapping
                            .wait_for_memory(AfterGrant::Evaluate { phase, version, found }, cx);
                    }
                }
                SwapAction::Write { to, round: phase, record } => {
                    let body = self.write_request(swapping, to, phase, record, cx);
                    swapping.send_write(id, to, phase, body, cx);
                }
                SwapAction::Lacking { node } => lacking.push(node),
                SwapAction::SetTimer { at } => {
                    cx.replace_timer(&mut swapping.timer, at, RoundsTimer::Swap(id));
                }
                SwapAction::Reply(result) if swapping.round().is_some() => {
                    if result.is_ok() {
                        self.round_succeeded(swapping, cx);
                    }
                    swapping.release_memory(id, cx);
                    self.end_round(swapping, result, cx);
                }
                SwapAction::Reply(result) => {
                    let key = swapping.key.clone();
                    let is_success = result.is_ok();
                    self.reports.push(Report::Settled { key, is_success });
                }
                _ => {}
            }
        }
        if !lacking.is_empty() {
            self.leave_hints(id, swapping, &lacking, cx);
        }
    }
}

impl RunningSwap {
    pub(super) fn handle(&mut self, event: SwapEvent<NodeId, Version, Record>, cx: &Context<'_>) {
        if let (SwapEvent::Void { from }, Some(sent)) = (&event, &mut self.sent) {
            sent.promised_by.retain(|owner| owner != from);
        }
        if let SwapEvent::Below { by, .. } = &event {
            let lead_ms = by.timestamp.wall_ms().saturating_sub(cx.clock().now_ms(cx.now));
            if lead_ms > self.winner_lead_ms {
                self.winner_lead_ms = lead_ms;
                self.winner_seen = Some((by.timestamp.wall_ms(), cx.now.instant));
            }
        }
        self.skip_down_owners(cx);
        self.swap.handle(event, cx.now.instant);
    }

    pub(super) fn send_write(
        &mut self,
        id: u64,
        to: NodeId,
        phase: u32,
        body: PeerRequest,
        cx: &mut Context<'_>,
    ) {
        let time_left = self.end.saturating_duration_since(cx.now.instant);
        self.calls.push(cx.call(time_left, to, body, RoundsCall::SwapWrite { id, phase }));
    }

    pub(super) fn skip_down_owners(&mut self, cx: &Context<'_>) {
        self.swap.set_down(|owner| cx.is_marked_down(*owner), cx.now.instant);
    }

    /// Continues with the new owners. The swap takes a higher version, and checks whether its last write has taken effect.
    pub(super) fn relocate(&mut self, cx: &Context<'_>) {
        self.calls.clear();
        self.swap.set_enough_voters(enough_voters(&self.key, cx));
        self.swap.relocate(owners(&self.key, &self.purpose, cx), Version::buried(cx.epoch.floor));
    }

    pub(super) const fn read_own_record_again(&mut self) {
        self.needs_own_record = true;
        self.needs_versions = true;
    }

    /// Gets the versions for the next attempt. Before the first, it reads the local record.
    fn request_versions(&mut self, id: u64, cx: &mut Context<'_>) -> Option<Event> {
        if !self.reserve(id, cx.large_bytes(&self.key), cx) {
            self.wait_for_memory(AfterGrant::RequestVersions, cx);
            return None;
        }
        if std::mem::take(&mut self.needs_own_record) {
            let read = PeerRequest::Get { key: self.key.clone(), from_hints: false, known: None };
            cx.call_within(OWN_READ_TIMEOUT, cx.id, read, RoundsCall::OwnRecord { id });
            return None;
        }
        let lead_ms = std::mem::take(&mut self.winner_lead_ms);
        if let Some((seen_ms, at)) = self.winner_seen.take().filter(|_| self.keeps_losing()) {
            // If this node's clock has been set forward since, the lead would count twice.
            let passed_ms =
                u64::try_from((cx.now.instant - at).as_millis() + 1).unwrap_or(u64::MAX);
            let winner_ms = cx
                .clock()
                .now_ms(cx.now)
                .saturating_add(lead_ms)
                .min(seen_ms.saturating_add(passed_ms));
            self.exceed = self.exceed.max(Timestamp::from_wall_ms(winner_ms));
        }
        let is_too_far = is_too_far_ahead(&self.key, majorities(cx), cx)
            || cx.observe_version(self.exceed).is_err();
        match (!is_too_far).then(|| self.next_versions(cx)) {
            Some(Ok(Some((first, last)))) => self.handle(SwapEvent::Reserved { first, last }, cx),
            Some(Ok(None)) => return Some(Event::NeedsVersions { swap: id }),
            Some(Err(_)) | None => self.deny_versions(Refusal::ClockAhead, cx),
        }
        None
    }

    /// The first and the last version of the next attempt; `None` if the clock is not ready.
    fn next_versions(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Result<Option<(Version, Version)>, ClockError> {
        let Purpose::Round(round) = &mut self.purpose else { return reserve_versions(1, cx) };
        match round.spare_version.take() {
            Some(spare) => Ok(Some((spare, spare))),
            None => reserve_versions(round.capacity, cx),
        }
    }

    /// Whether another coordinator has outbid several of its attempts.
    pub(super) const fn keeps_losing(&self) -> bool {
        self.lost_races >= RACES_BEFORE_CATCHING_UP
    }

    fn deny_versions(&mut self, why: Refusal, cx: &Context<'_>) {
        self.note_refusal(why);
        self.handle(SwapEvent::NotIssued, cx);
    }

    /// Notes the reason for a possible failure.
    pub(super) fn note_refusal(&mut self, why: Refusal) {
        // Further attempts would fail in the same way, and leave no time for a coordinator with another clock.
        if why.is_about_clocks() && self.round().is_some_and(|it| it.on_conflict.gives_way()) {
            self.swap.give_way();
        }
        if self.reason.as_ref().is_none_or(|earlier| !explains_more(earlier, &why)) {
            self.reason = Some(why);
        }
    }

    /// Drops the swap's calls and its timer.
    fn release(&self, id: u64, cx: &mut Context<'_>) {
        self.calls.iter().for_each(|call| cx.drop_call(*call));
        if let Some(at) = self.timer {
            cx.clear_timer(at, RoundsTimer::Swap(id));
        }
    }

    /// Lets the swap run until `deadline`, for an operation that has joined its round.
    pub(super) fn extend_deadline(&mut self, deadline: Instant) {
        self.swap.extend_deadline(deadline);
        self.end = self.end.max(deadline);
    }

    /// Makes the current attempt the last. If it fails, forwarded operations are also returned.
    pub(super) const fn yield_round(&mut self) {
        if let Purpose::Round(round) = &mut self.purpose {
            round.on_conflict = OnConflict::Yield;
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
        let known = self.known.as_ref().map(|(stamp, _)| *stamp);
        let gives_way = round.on_conflict.gives_way();
        PeerRequest::Prepare(Box::new(Prepare { key, version, condition, known, gives_way }))
    }
}

/// Whether one refusal explains the failure of a swap better than another. The swap states the latest of the best ones.
const fn explains_more(one: &Refusal, other: &Refusal) -> bool {
    // The overloaded owner could complete the majority later, whereas a full disk tells the client that a retry is futile.
    matches!((one, other), (Refusal::Overloaded, Refusal::DiskFull))
        || relevance(one) > relevance(other)
}

const fn relevance(why: &Refusal) -> u8 {
    match why {
        // Such an owner is like one that is down: the others could have formed a majority.
        Refusal::LogFailed => 0,
        // This node cannot judge an expiry or issue a version, whichever owners respond.
        Refusal::ClockAhead => 2,
        _ => 1,
    }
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
    let Some(first) = cx.issue_version().map(Version::to_round) else { return Ok(None) };
    let Some(between) = (count as u64).checked_sub(2) else { return Ok(Some((first, first))) };
    cx.observe_version(Timestamp::from_bits(first.timestamp.bits().saturating_add(between)))?;
    Ok(cx.issue_version().map(|last| (first, last.to_round())))
}
