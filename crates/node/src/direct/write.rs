//! Coordinates unconditional writes.
//!
//! A coordinator never advances its clock by more than `max_clock_skew_ms`. If the second phase of a plain write would need that,
//! it keeps waiting for the first, and succeeds if W replicas store that version. This is safe, because one of them has each
//! earlier acknowledged write, and stores only higher versions. Failing at once would let one replica with a record from the far
//! future block all writes of its key.

mod announce;
mod pending_write;
mod resend;

use std::time::{Duration, Instant};

use quorate_planted::planted;
use quorate_quorum::{Failure, Outcome, Put, PutAction, PutError, PutEvent, PutReceipt, Round};
use quorate_record::{Hint, HintKind, NodeId, Record, Timestamp, Version};

pub(crate) use self::pending_write::Unprotected;
use self::{pending_write::Unconfirmed, resend::Resends};
use super::{Direct, Event, patience, was_sent};
use crate::{
    PeerRequest, PeerResponse, PutOutcome, Refusal, Reply, RequestFailure, WriteReply,
    api::peer::value_bytes,
    context::{
        Context,
        quorums::Resize,
        waiters::{DirectCall, DirectTimer, HintWaiter},
    },
    request::{
        header::{ClientOperation, Earlier, Header, Mode},
        participants::{exceeds_majority, is_too_far_ahead, participants},
        record_of,
        report::Report,
        stored_results::marked_as_write,
    },
};

/// A plain write exceeds the promise that has rejected its first version by this many versions, which is eight full rounds. Much
/// more could make a busy key advance the clock faster than time passes.
const FIRST_LEAD: u64 = 2_048;

#[derive(Debug)]
pub(super) struct Write {
    pub(super) header: Header,
    record: Record,
    put: Put<NodeId, Version>,
    /// The next version has to exceed this.
    exceed: Timestamp,
    timer: Option<Instant>,
    calls: Vec<u64>,
    reason: Option<Refusal>,
    wait_for_owners: bool,
    /// The replicas that the fast path has already sent the record to.
    already_sent: Vec<NodeId>,
    /// Whether its outcome is decided, possibly on the fast path. Only a pending write or further owners can delay the reply.
    pub(super) has_replied: bool,
    entry: Entry,
    /// Whether it is an atomic write in its first phase.
    is_querying: bool,
    /// Whether the write continues in a round because its key is contended. Its first phase then only checks that W owners respond.
    is_bound_for_round: bool,
    /// Whether a promise or a write floor has rejected its sibling set.
    is_set_outbid: bool,
    /// Set while it has its quorum, but no majority.
    unconfirmed: Option<Box<Unconfirmed>>,
    /// The phase in which it has last sent its record.
    phase: Option<Round>,
    resends: Resends,
}

/// How a write has come to the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    New,
    /// It is an atomic write, which announces its version in the first phase, and joins any round that it meets.
    Announced,
    /// Its first version was too low. The second is above all writes that had completed when it began.
    AnnouncedAgain,
    /// It is announced after its key has left the rounds. If it joins a round after all, it stays there.
    LeftRounds,
    /// It is a plain write that starts again. Its earlier attempt may take effect too.
    Repeated,
}

impl Entry {
    /// Whether the write has been counted before.
    pub(crate) const fn is_restart(self) -> bool {
        matches!(self, Self::AnnouncedAgain | Self::LeftRounds | Self::Repeated)
    }

    const fn is_in_doubt(self) -> bool {
        matches!(self, Self::Repeated)
    }

    pub(crate) const fn is_announced(self) -> bool {
        matches!(self, Self::Announced | Self::AnnouncedAgain | Self::LeftRounds)
    }
}

/// A write that the fast path hands over.
#[derive(Debug)]
pub(crate) struct HandedOverWrite {
    pub(crate) header: Header,
    pub(crate) record: Record,
    /// All owners, each with its pending call, or `None` if it has stored the record.
    pub(crate) owners: Vec<(NodeId, Option<u64>)>,
    pub(crate) has_replied: bool,
}

impl Direct {
    /// Starts an unconditional write. If it `is_bound_for_round`, it only checks that enough owners respond.
    pub(crate) fn start_write(
        &mut self,
        new: ClientOperation,
        entry: Entry,
        is_bound_for_round: bool,
        cx: &mut Context<'_>,
    ) {
        if is_too_far_ahead(&new.header.key, new.header.quorum, cx) {
            cx.counters.refused_clock_ahead += 1;
            return self.reject_write(new.header.request, entry, Refusal::ClockAhead, cx);
        }
        let mut mode = new.header.mode;
        planted!(NoFirstPhase, mode = Mode::Plain);
        let atomic = mode.is_atomic();
        // Other atomic writes get their version after the replicas have reported theirs.
        let version = match atomic {
            false => cx.issue_plain_version(),
            true if entry.is_announced() => cx.issue_version(),
            true => Some(cx.clock().greatest_version()),
        };
        // Another node could run the write in a round at once, but that costs more than waiting, and leaves promises on an idle key.
        let Some(version) = version else {
            return self.events.push_back(Event::NeedsFirstVersion(Box::new(new), entry));
        };
        cx.counters.writes += u64::from(!entry.is_restart());
        let ClientOperation { header, operation, wait_for_owners } = new;
        let record = if entry.is_announced() {
            marked_as_write(record_of(operation, version.to_atomic()))
        } else {
            record_of(operation, version)
        };
        let write = Write::new(Header { mode, ..header }, record, wait_for_owners, entry, cx);
        self.begin_write(Write { is_bound_for_round: is_bound_for_round && atomic, ..write }, cx);
    }

    /// Rejects a write whose client has given up, unless its record has been sent. It then gets no further attempt.
    pub(crate) fn abandon_write(&mut self, request: u64, cx: &mut Context<'_>) {
        let is_it = |it: &Write| it.header.request == request && !it.has_replied;
        let Some((&id, write)) = self.writes.iter_mut().find(|(_, it)| is_it(it)) else { return };
        write.header.deadline = write.header.deadline.min(cx.now.instant);
        write.header.commit_time = Duration::ZERO;
        if write.is_querying {
            write.release(id, cx);
            let entry = write.entry;
            self.writes.remove(&id);
            self.reject_write(request, entry, Refusal::TooLate, cx);
        }
    }

    /// Fails a write whose current attempt has not begun.
    pub(crate) fn reject_write(
        &mut self,
        request: u64,
        entry: Entry,
        why: Refusal,
        cx: &mut Context<'_>,
    ) {
        if !entry.is_in_doubt() {
            return self.reject(request, why, cx);
        }
        let needed = cx.requests.quorum.w();
        let outcome = Outcome::Indeterminate;
        let error = match why {
            Refusal::TooLate => PutError::TimedOut { needed, acked: 0, outcome },
            _ => PutError::TooFewReplicas { needed, acked: 0, outcome },
        };
        let failure = RequestFailure::new(error, Some(why), false);
        self.reports.reply(
            request,
            Reply::WriteFailed { failure, version: None, is_conditional: false },
            cx,
        );
    }

    pub(super) fn begin_write(&mut self, write: Write, cx: &mut Context<'_>) {
        let key = write.header.key.clone();
        let version = write.record.version;
        self.events.push_back(Event::Writes { key, version });
        self.run_write(cx.fresh_id(), Box::new(write), cx);
    }

    /// Continues a write from the fast path, with the same version. Its pending calls must already be registered for this `id`.
    pub(crate) fn take_over_write(
        &mut self,
        id: u64,
        taken: HandedOverWrite,
        cx: &mut Context<'_>,
    ) {
        let HandedOverWrite { header, record, owners, has_replied } = taken;
        let was_sent = |node: &NodeId| owners.iter().any(|(owner, _)| owner == node);
        let is_down = |node: &NodeId| !was_sent(node) && cx.is_down(*node);
        let nodes = participants(&header.key, header.write_quorum(), true, cx);
        let timeout = header.timeout();
        let version = record.version;
        let patience = patience(timeout);
        let mut put =
            Put::start_in(nodes, false, is_down, version, patience, timeout, header.began);
        let atomic = header.mode.is_atomic();
        if atomic {
            put = put.after_version_query();
        }
        for (owner, _) in owners.iter().filter(|(_, call)| call.is_none()) {
            let stored = PutEvent::Stored { from: *owner, round: Round::First };
            put.handle(stored, cx.now.instant);
        }
        let entry = if atomic { Entry::Announced } else { Entry::New };
        let write = Write {
            calls: owners.iter().filter_map(|(_, call)| *call).collect(),
            already_sent: owners.into_iter().map(|(owner, _)| owner).collect(),
            has_replied,
            ..Write::with_put(header, record, put, entry)
        };
        self.run_write(id, Box::new(write), cx);
    }

    /// Restarts the current phase of a write with the new owners and the same version.
    pub(super) fn relocate_write(&mut self, id: u64, resize: Resize, cx: &mut Context<'_>) {
        let Some(mut write) = self.writes.remove(&id) else { return };
        write.calls.clear();
        write.resends.clear();
        write.header.quorum = resize.quorum(write.header.quorum);
        let owners = participants(&write.header.key, write.header.write_quorum(), true, cx);
        write.put.relocate(owners, |node| cx.is_down(*node), cx.now.instant);
        self.relocate_pending_write(id, &mut write, cx);
        self.run_write(id, write, cx);
    }

    pub(crate) fn write_responded(
        &mut self,
        id: u64,
        from: NodeId,
        phase: Round,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        if outcome.as_ref().is_ok_and(|it| self.schedule_resend(id, (from, phase), it, cx)) {
            return;
        }
        self.owner_responded(id, from, phase, &outcome, cx);
        let event = match outcome {
            Ok(PeerResponse::Version(holds)) => {
                let is_final =
                    self.writes.get(&id).is_some_and(|it| it.entry == Entry::AnnouncedAgain);
                PutEvent::Told { from, holds: holds.filter(|_| !is_final) }
            }
            Ok(response @ (PeerResponse::Contended | PeerResponse::Unsupported))
                if phase == Round::Asking =>
            {
                return self.version_withheld(id, from, &response, cx);
            }
            Ok(PeerResponse::Put(PutOutcome::Below(floor))) => {
                observe_floor(floor, cx);
                let Some(write) = self.writes.get(&id) else { return };
                if write.entry.is_announced() && !write.has_replied {
                    return self.continue_in_round(id, cx);
                }
                let by =
                    if write.header.mode.is_atomic() { floor } else { with_lead(floor, phase) };
                PutEvent::Below { from, round: phase, by: Version::buried(by) }
            }
            Ok(PeerResponse::Uncounted(response)) => match *response {
                PeerResponse::Put(PutOutcome::Stored | PutOutcome::Superseded(_))
                | PeerResponse::Version(_) => PutEvent::Uncounted { from, round: phase },
                // The node has not stored the record, whether it votes or not.
                PeerResponse::Put(PutOutcome::Below(floor)) => {
                    observe_floor(floor, cx);
                    PutEvent::Failed { from, round: phase, failure: Failure::Refused }
                }
                PeerResponse::Put(PutOutcome::Refused(why)) | PeerResponse::Refused(why) => {
                    self.refused(id, from, phase, why)
                }
                _ => PutEvent::Failed { from, round: phase, failure: Failure::Unknown },
            },
            Ok(PeerResponse::Put(PutOutcome::Stored)) => PutEvent::Stored { from, round: phase },
            Ok(PeerResponse::Put(PutOutcome::Superseded(by))) => {
                // An atomic write has one version only.
                let plain =
                    self.writes.get(&id).is_some_and(|write| !write.header.mode.is_atomic());
                let again = plain && phase > Round::First;
                cx.counters.superseded_again += u64::from(again);
                PutEvent::Superseded { from, round: phase, by }
            }
            Ok(PeerResponse::Put(PutOutcome::Refused(why)) | PeerResponse::Refused(why)) => {
                self.refused(id, from, phase, why)
            }
            Ok(_) => PutEvent::Failed { from, round: phase, failure: Failure::Unknown },
            Err(failure) => PutEvent::Failed { from, round: phase, failure },
        };
        self.write_event(id, event, cx);
    }

    fn refused(
        &mut self,
        id: u64,
        from: NodeId,
        phase: Round,
        why: Refusal,
    ) -> PutEvent<NodeId, Version> {
        let failure = certainty(&why);
        self.note_refusal(id, why);
        PutEvent::Failed { from, round: phase, failure }
    }

    /// The hints that running writes below `floor` may still leave: their targets and timestamps, in no particular order.
    pub(crate) fn possible_hints(
        &self,
        floor: Timestamp,
        cx: &Context<'_>,
    ) -> Vec<(NodeId, Timestamp)> {
        let late = self.writes.values().filter(|it| it.record.version.timestamp < floor);
        late.flat_map(|write| {
            let owners = cx.owners(quorate_ring::token(write.header.key.as_bytes())).into_iter();
            let lacking = owners.filter(move |it| !write.put.is_confirmed_by(it));
            lacking.map(move |owner| (owner, write.record.version.timestamp))
        })
        .collect()
    }

    /// Handles the outcome of storing a hint for a write.
    pub(crate) fn hint_completed(
        &mut self,
        id: u64,
        replica: NodeId,
        phase: Round,
        outcome: &PutOutcome,
        cx: &mut Context<'_>,
    ) {
        let event = match outcome {
            PutOutcome::Stored | PutOutcome::Superseded(_) => {
                PutEvent::HintKept { replica, round: phase }
            }
            PutOutcome::Refused(_) | PutOutcome::Below(_) => {
                PutEvent::HintRefused { replica, round: phase }
            }
        };
        self.write_event(id, event, cx);
    }

    pub(crate) fn write_timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(write) = self.writes.get_mut(&id) {
            write.timer = None;
            self.reports.overdue(&write.calls, cx);
        }
        self.write_event(id, PutEvent::TimerFired, cx);
    }

    /// Notes the reason for a possible failure. Clock skew stays the reason, because it is why fallbacks were needed at all.
    fn note_refusal(&mut self, id: u64, why: Refusal) {
        if let Some(write) = self.writes.get_mut(&id)
            && write.reason != Some(Refusal::TooFarAhead)
        {
            write.reason = Some(why);
        }
    }

    pub(super) fn write_event(
        &mut self,
        id: u64,
        event: PutEvent<NodeId, Version>,
        cx: &mut Context<'_>,
    ) {
        if let Some(mut write) = self.writes.remove(&id) {
            let event = write.interpret(event);
            write.put.handle(event, cx.now.instant);
            self.run_write(id, write, cx);
        }
    }

    /// Gives the write its next version, which exceeds all that replicas have reported.
    pub(crate) fn issue_next_version(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(exceed) = self.writes.get(&id).map(|write| write.exceed) else { return };
        if cx.observe_version(exceed).is_err() {
            return self.deny_version(id, Refusal::TooFarAhead, cx);
        }
        if self
            .writes
            .get(&id)
            .is_some_and(|write| write.header.mode.is_atomic() && write.entry.is_announced())
        {
            return self.end_announcement(id, cx);
        }
        // The clock may have been set since the write began.
        let too_far_ahead =
            |write: &Write| is_too_far_ahead(&write.header.key, write.header.quorum, cx);
        if self.writes.get(&id).is_some_and(|write| too_far_ahead(write)) {
            return self.deny_version(id, Refusal::ClockAhead, cx);
        }
        let is_atomic = self.writes.get(&id).is_some_and(|write| write.header.mode.is_atomic());
        let version = if is_atomic { cx.issue_version() } else { cx.issue_plain_version() };
        let Some(version) = version else {
            return self.events.push_back(Event::NeedsNextVersion { write: id });
        };
        if let Some(write) = self.writes.get_mut(&id) {
            cx.counters.second_rounds += u64::from(!write.header.mode.is_atomic());
            write.record.version = version;
        }
        self.write_event(id, PutEvent::Restamped { version }, cx);
    }

    /// Fails a write that cannot get its next version.
    pub(crate) fn deny_version(&mut self, id: u64, why: Refusal, cx: &mut Context<'_>) {
        self.note_refusal(id, why);
        self.write_event(id, PutEvent::RestampFailed, cx);
    }

    fn run_write(&mut self, id: u64, mut write: Box<Write>, cx: &mut Context<'_>) {
        let mut needs_version = false;
        while let Some(action) = write.put.poll_action() {
            match action {
                PutAction::Send { to, hint_for: None, round: phase }
                    if was_sent(&mut write.already_sent, to) =>
                {
                    write.phase = Some(phase)
                }
                PutAction::Reply(_) if write.has_replied => {}
                PutAction::Send { to, hint_for, round: phase } => {
                    let key = write.header.key.clone();
                    let record = write.record.clone();
                    let body = match phase {
                        Round::Asking => write.version_request(),
                        _ => PeerRequest::Put { key, record, hint_for },
                    };
                    write.phase = Some(phase).filter(|it| *it != Round::Asking);
                    let time_left = write.call_timeout(cx);
                    write.calls.push(cx.call(time_left, to, body, DirectCall::Write { id, phase }));
                }
                PutAction::Restamp { above } => {
                    write.exceed = above.timestamp;
                    write.is_querying = false;
                    needs_version = true;
                }
                PutAction::KeepHint { replica, round: phase } => {
                    let hint = Hint {
                        target: replica,
                        key: write.header.key.clone(),
                        record: write.record.clone(),
                        kind: HintKind::Courtesy,
                        added_ms: cx.now.wall_ms,
                    };
                    let waiter = HintWaiter::Write { id, replica, phase };
                    self.reports.push(Report::KeepHint { hint, waiter });
                }
                PutAction::SetTimer { at } => {
                    cx.replace_timer(&mut write.timer, at, DirectTimer::Write(id));
                }
                PutAction::Reply(Err(error)) if write.joins_round_after(error, cx) => {
                    write.release(id, cx);
                    return self
                        .events
                        .push_back(Event::NeedsRound(write.into_operation(), Earlier::Outbid));
                }
                PutAction::Reply(Err(error)) if write.may_learn_outcome(error, cx) => {
                    if matches!(error, PutError::TimedOut { .. }) {
                        self.reports.push(Report::TimedOut);
                    }
                    self.writes.insert(id, write);
                    return self.continue_in_round(id, cx);
                }
                PutAction::Reply(result) => {
                    write.has_replied = true;
                    write.is_querying = false;
                    match result {
                        Ok(receipt) => self.quorum_reached(id, &mut write, receipt, cx),
                        Err(error) => {
                            if matches!(error, PutError::TimedOut { .. }) {
                                self.reports.push(Report::TimedOut);
                            }
                            self.reports.reply(write.header.request, write.failed(error), cx)
                        }
                    }
                }
            }
        }
        self.end_pending_write_if_confirmed(id, &mut write, cx);
        if write.put.is_done() && !write.awaits_holder() {
            return write.release(id, cx);
        }
        if write.has_replied && !write.awaits_holder() && !self.owners_waits.contains_key(&id) {
            cx.give_up_waiting(&write.calls);
        }
        self.writes.insert(id, write);
        if needs_version {
            self.issue_next_version(id, cx);
        }
    }

    /// Replies to a write that has met its quorum, unless its client waits for further owners.
    fn write_succeeded(
        &mut self,
        id: u64,
        write: &Write,
        receipt: PutReceipt<NodeId, Version>,
        cx: &mut Context<'_>,
    ) {
        let Header { mode, began, .. } = write.header;
        let took = cx.now.instant.saturating_duration_since(began);
        let took = cx.distances.delay(took, 1 + u32::from(mode.is_atomic()), &receipt.acks);
        self.reports.push(Report::Succeeded { took });
        // The expiry of a set is that of other values.
        let expires_ms = write.record.expiry_ms().filter(|_| !write.record.is_sibling_set());
        let changing_owners = cx.changing_owners(&write.header.key);
        let written = WriteReply {
            receipt,
            expires_ms,
            changing_owners,
            is_local: write.header.quorum.is_local(),
        };
        if write.wait_for_owners && !written.receipt.lacking.is_empty() {
            return self.wait_for_owners(id, &write.header, written, cx);
        }
        self.reports.reply(write.header.request, Reply::Written(written), cx);
    }
}

impl Write {
    /// A write that sends `record` to the owners, after a first phase if it is atomic.
    pub(super) fn new(
        header: Header,
        record: Record,
        wait_for_owners: bool,
        entry: Entry,
        cx: &Context<'_>,
    ) -> Self {
        let now = cx.now.instant;
        // The time before a restart does not count as latency.
        let header = Header { began: now.min(header.deadline), ..header };
        let atomic = header.mode.is_atomic();
        let timeout = header.timeout();
        let version = if atomic && entry.is_announced() {
            Version::buried(Timestamp::ZERO)
        } else {
            record.version
        };
        let owners = participants(&header.key, header.write_quorum(), true, cx);
        let is_down = |node: &NodeId| cx.is_down(*node);
        let put = Put::start_in(owners, atomic, is_down, version, patience(timeout), timeout, now);
        Self { wait_for_owners, is_querying: atomic, ..Self::with_put(header, record, put, entry) }
    }

    fn with_put(header: Header, record: Record, put: Put<NodeId, Version>, entry: Entry) -> Self {
        Self {
            header,
            record,
            put,
            exceed: Timestamp::ZERO,
            timer: None,
            calls: Vec::new(),
            reason: None,
            wait_for_owners: false,
            already_sent: Vec::new(),
            has_replied: false,
            entry,
            is_querying: false,
            is_bound_for_round: false,
            is_set_outbid: false,
            unconfirmed: None,
            phase: None,
            resends: Resends::default(),
        }
    }

    /// The time until the state machine is done. It continues for another timeout after the client's deadline.
    fn call_timeout(&self, cx: &Context<'_>) -> Duration {
        (self.header.deadline + self.header.timeout()).saturating_duration_since(cx.now.instant)
    }

    /// The size of the record, if it is a sibling set.
    pub(super) fn sibling_bytes(&self) -> usize {
        if self.record.is_sibling_set() { value_bytes(&self.record) } else { 0 }
    }

    /// Drops the write's calls and its timer.
    fn release(&self, id: u64, cx: &mut Context<'_>) {
        self.calls.iter().for_each(|call| cx.drop_call(*call));
        if let Some(at) = self.timer {
            cx.clear_timer(at, DirectTimer::Write(id));
        }
    }

    /// Adapts an event to sibling sets. A replica merges a record into a newer set, so the record is stored there. And a set
    /// keeps its version: only its issuer could give the value another dot.
    fn interpret(&mut self, event: PutEvent<NodeId, Version>) -> PutEvent<NodeId, Version> {
        match event {
            PutEvent::Superseded { from, round, .. } if self.record.is_sibling_set() => {
                PutEvent::Stored { from, round }
            }
            PutEvent::Below { from, round, .. } if self.record.is_sibling_set() => {
                self.is_set_outbid = true;
                PutEvent::Failed { from, round, failure: Failure::Refused }
            }
            PutEvent::Superseded { by, .. } if by.is_dot() => {
                self.put.note_merged();
                event
            }
            event => event,
        }
    }

    /// Whether this is a plain write that rounds keep outbidding. Atomic requests cause such rounds, and must not make it fail.
    fn joins_round_after(&self, error: PutError, cx: &Context<'_>) -> bool {
        matches!(error, PutError::TooFewReplicas { .. })
            && self.put.is_contended()
            && !self.header.mode.is_atomic()
            && !self.record.is_sibling_set()
            && cx.now.instant < self.header.deadline
    }

    /// Whether this is an atomic write that may have taken effect, and has the time to find out in a round.
    fn may_learn_outcome(&self, error: PutError, cx: &Context<'_>) -> bool {
        planted!(WriteGivesUpEarly, return false);
        error.outcome() == Outcome::Indeterminate
            && self.entry.is_announced()
            && !exceeds_majority(self.header.quorum)
            && self.reason != Some(Refusal::DiskFull)
            && cx.now.instant < self.header.deadline + self.header.commit_time
    }

    fn failed(&self, mut error: PutError) -> Reply {
        // The issuer of a sibling set has stored it.
        if self.record.is_sibling_set() || self.entry.is_in_doubt() {
            error = error.with_outcome(Outcome::Indeterminate);
        }
        let is_contended = matches!(error, PutError::TooFewReplicas { .. })
            && (self.put.is_contended() || self.is_set_outbid);
        let failure = RequestFailure::new(error, self.reason.clone(), is_contended);
        Reply::WriteFailed { failure, version: None, is_conditional: false }
    }
}

/// Advances the clock past the floor of a replica that has rejected a write, even if this write is not retried. A floor that is
/// too far ahead is ignored.
fn observe_floor(floor: Timestamp, cx: &mut Context<'_>) {
    cx.counters.below += 1;
    let _ = cx.observe_version(floor);
}

/// The timestamp that a plain write must exceed after `floor` has rejected it in this phase.
///
/// While versions are ahead of the time, as after a restart, they only count up. The one directly above a promise would then be
/// below the promise of the key's next round on every attempt.
fn with_lead(floor: Timestamp, phase: Round) -> Timestamp {
    let lead = match phase {
        Round::Asking | Round::First => FIRST_LEAD,
        Round::Second => 2 * FIRST_LEAD,
        Round::Third | Round::Fourth => 4 * FIRST_LEAD,
    };
    Timestamp::from_bits(floor.bits().saturating_add(lead))
}

/// Whether a node that has rejected a record for this reason certainly does not hold it.
pub(super) fn certainty(why: &Refusal) -> Failure {
    match why {
        Refusal::LogFailed => Failure::Unknown,
        _ => Failure::Refused,
    }
}
