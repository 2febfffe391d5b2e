//! Coordinates reads.
//!
//! An atomic read joins the key's queue of rounds if it finds a lock or an expired value, or if its write-back is blocked. A promise
//! blocks any write-back. A newer record also blocks the write-back of a round's record, because an operation may have joined that round
//! after the newer write was acknowledged.

mod memory;
#[cfg(test)]
mod tests;

use std::{
    mem,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::{
    Failure, Get, GetAction, GetError, GetEvent, GetReceipt, Quorum, ReadOptions, Repair,
};
use quorate_record::{NodeId, Record, Version};

use super::{Direct, Event, max_wait_for_node, patience, was_sent};
use crate::{
    Capacity, KeyAction, KeyOperation, PeerRequest, PeerResponse, PutOutcome, ReadReply, Refusal,
    Reply, RequestFailure,
    api::{
        peer::value_bytes,
        step::{Step, StepFailure, StepReply},
    },
    context::{
        Context,
        hedge::is_hanging,
        quorums::Resize,
        waiters::{DirectCall, DirectTimer},
    },
    request::{
        expiry::{first_visible_expiry_ms, without_expired},
        header::{ClientOperation, Earlier, Header, Mode},
        participants::participants,
        report::Report,
        steps::{early_delivery, failed_read, refused_step},
        stored_results::may_be_from_round,
    },
    timing::DELAY_WITHOUT_BUDGET,
};

/// A read repair gets at least this time, since it may be sent at the deadline of the read.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest wait for the remaining replicas, once one has rejected the write-back of an atomic read.
const MIN_BLOCKED_WAIT: Duration = Duration::from_millis(10);
/// A step replaces a slow replica this much sooner, because its attempt may hold locks, and others wait for those in turn.
const STEP_PATIENCE_DIVISOR: u32 = 8;

#[derive(Debug)]
pub(super) struct Read {
    pub(super) header: Header,
    get: Get<NodeId, Record>,
    /// Whether this is a [`Step::Read`] of a transaction, and not a client's read.
    pub(super) is_step: bool,
    /// The client has its reply, or will get it from the round that has taken over.
    pub(super) has_replied: bool,
    timer: Option<Instant>,
    /// The read hedges this long after `asked`; see [`Own`].
    hedge_after: Duration,
    asked: Instant,
    calls: Vec<u64>,
    reason: Option<Refusal>,
    own: Own,
    /// The replicas that have no record but a purge horizon.
    absent: Vec<NodeId>,
    /// The greatest version that was sent as a repair.
    repair_version: Option<Version>,
    /// The record that this read [writes back](Self::writes_back) before it replies.
    written_back: Option<Record>,
    /// Whether replicas cannot store the record that was found, usually because of a promise or a newer record.
    is_blocked: bool,
    /// When such a read stops waiting for the remaining replicas.
    blocked_until: Option<Instant>,
    /// The nodes that the fast path has already contacted.
    already_sent: Vec<NodeId>,
    /// The owners that had no room to send the value, and are asked again after a pause.
    congested: Vec<NodeId>,
    /// How often that has happened.
    retries: u32,
    /// Only the planted bug `EarlierAnswersKept` uses this, to replay events in a later epoch.
    kept: Vec<GetEvent<NodeId, Record>>,
}

/// A read that the fast path hands over.
#[derive(Debug)]
pub(crate) struct HandedOverRead {
    pub(crate) header: Header,
    /// The local record.
    pub(crate) own: Record,
    /// The replica that was contacted, at the time `asked` and with the id `call`.
    pub(crate) to: NodeId,
    pub(crate) asked: Instant,
    pub(crate) call: u64,
    pub(crate) hedge_after: Duration,
    pub(crate) is_step: bool,
}

/// The local record of the key that is read.
///
/// The local read is quick, so the requests to peers wait for it. They then name its version, and a peer with the same version,
/// which is the usual case, need not send the value.
#[derive(Debug, Default)]
enum Own {
    /// There is no local record, or it was not requested.
    #[default]
    Unknown,
    Awaited {
        /// The peers to contact once the local read has ended.
        held_back: Vec<NodeId>,
    },
    Known(Record),
}

impl Own {
    /// The local record, if it has the version that a replica has reported.
    fn with_version(&self, version: Version) -> Option<&Record> {
        match self {
            Self::Known(record) if record.version == version => Some(record),
            _ => None,
        }
    }
}

impl Direct {
    /// Starts a read, or starts it again. Returns its id.
    pub(crate) fn start_read(&mut self, header: Header, cx: &mut Context<'_>) -> u64 {
        self.start_any_read(header, false, cx)
    }

    /// Starts a [`Step::Read`]. The request in its header is the id of the step.
    pub(crate) fn start_step_read(&mut self, header: Header, cx: &mut Context<'_>) {
        self.start_any_read(header, true, cx);
    }

    fn start_any_read(&mut self, header: Header, is_step: bool, cx: &mut Context<'_>) -> u64 {
        if !is_step && !self.reserve_or_return(&header, cx.large_bytes(&header.key), cx) {
            return cx.fresh_id();
        }
        let now = cx.now.instant;
        cx.hedge.earn();
        let hedge_after = cx.hedge.hedge_after(header.time_left(now));
        let read = Read::new(header, is_step, now, hedge_after, cx);
        let id = cx.fresh_id();
        self.run_read(id, Box::new(read), cx);
        id
    }

    /// Restarts a read with the new owners, unless the client already has its reply.
    pub(super) fn relocate_read(&mut self, id: u64, resize: Resize, cx: &mut Context<'_>) {
        let Some(read) = self.reads.remove(&id) else { return };
        if let Some(at) = read.timer {
            cx.clear_timer(at, DirectTimer::Read(id));
        }
        if !read.has_replied {
            let Read { header, is_step, kept, .. } = *read;
            let header = Header { quorum: resize.quorum(header.quorum), ..header };
            let id = self.start_any_read(header, is_step, cx);
            planted!(
                EarlierAnswersKept,
                kept.into_iter().for_each(|event| self.read_event(id, event, cx))
            );
        }
    }

    /// Continues a read from the fast path. Its pending call must already be registered for this `id`.
    pub(crate) fn take_over_read(&mut self, id: u64, taken: HandedOverRead, cx: &mut Context<'_>) {
        let HandedOverRead { header, own, to, asked, call, hedge_after, is_step } = taken;
        let began = header.began;
        let mut read = Read::new(header, is_step, began, hedge_after, cx);
        read.asked = asked;
        read.calls.push(call);
        read.already_sent = vec![cx.id, to];
        read.own = Own::Known(own.clone());
        let _ = cx.observe_version(own.version.timestamp); // as with any response
        read.get.handle(GetEvent::Answer { from: cx.id, found: Some(own) }, cx.now.instant);
        self.run_read(id, Box::new(read), cx);
    }

    pub(crate) fn read_responded(
        &mut self,
        id: u64,
        from: NodeId,
        sent: Instant,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        // A read from the fast path may prefer another replica by now, and ignores this response. It must be able to ask again.
        if let Some(read) = self.reads.get_mut(&id) {
            read.already_sent.retain(|node| *node != from);
        }
        if outcome.as_ref().is_ok_and(|it| !self.accepts_response(id, from, it, cx)) {
            return;
        }
        if from == cx.id {
            let own = match &outcome {
                Ok(PeerResponse::Found(Some(record))) if !record.version.is_buried() => {
                    Own::Known(record.clone())
                }
                _ => Own::Unknown,
            };
            self.send_held_back(id, own, cx);
        } else if outcome.is_ok() {
            cx.hedge.answered(sent, cx.now.instant);
        }
        let outcome = match outcome {
            Ok(PeerResponse::Version(Some(version))) => {
                let same = self.reads.get(&id).and_then(|read| read.own.with_version(version));
                same.cloned()
                    .map(|record| PeerResponse::Found(Some(record)))
                    .ok_or(Failure::Unknown)
            }
            outcome => outcome,
        };
        let event = match outcome {
            Ok(PeerResponse::Found(Some(record))) if self.has_passed_over(id, &record) => {
                GetEvent::Failed { from }
            }
            Ok(PeerResponse::Found(found)) => {
                if let Some(record) = &found {
                    // Keep later versions of this node above it. A version that is too far ahead is ignored.
                    let _ = cx.observe_version(record.version.timestamp);
                    if record.version.is_buried()
                        && let Some(read) = self.reads.get_mut(&id)
                    {
                        read.absent.push(from);
                    }
                }
                GetEvent::Answer { from, found }
            }
            Ok(PeerResponse::Refused(why)) => {
                // A fallback is asked only because the owners have failed, so their reason stays.
                if let Some(read) = self.reads.get_mut(&id)
                    && (read.reason.is_none() || cx.owns(from, &read.header.key))
                {
                    read.reason = Some(why);
                }
                GetEvent::Failed { from }
            }
            Ok(_) | Err(_) => GetEvent::Failed { from },
        };
        self.read_event(id, event, cx);
    }

    /// Contacts the peers that were waiting for the local read.
    fn send_held_back(&mut self, id: u64, own: Own, cx: &mut Context<'_>) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        let Own::Awaited { held_back } = &mut read.own else { return };
        let held_back = mem::take(held_back);
        read.own = own;
        read.asked = cx.now.instant;
        held_back.into_iter().for_each(|to| read.ask(id, to, false, cx));
    }

    pub(crate) fn read_repair_responded(
        &mut self,
        id: u64,
        from: NodeId,
        outcome: &Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        let outcome = match outcome {
            Ok(PeerResponse::Found(Some(found)))
                if found.version.is_buried() && Some(found.version) >= read.repair_version =>
            {
                return self.read_event(id, GetEvent::Repaired { from }, cx);
            }
            Ok(PeerResponse::Merged(outcomes)) if outcomes.len() == 1 => outcomes.first(),
            Ok(PeerResponse::Put(outcome)) => {
                if read.is_blocked_by(outcome) {
                    read.is_blocked = true;
                    return self.read_event(id, GetEvent::RepairFailed { from }, cx);
                }
                Some(outcome)
            }
            Ok(PeerResponse::Refused(why)) => {
                read.reason = Some(why.clone());
                None
            }
            _ => None,
        };
        let event = match outcome {
            Some(PutOutcome::Stored | PutOutcome::Superseded(_)) => GetEvent::Repaired { from },
            // The replica has made a promise, or has purged the key since it responded. In that case it needs no repair.
            Some(PutOutcome::Below(_)) if !read.has_replied => {
                let time_left = read.header.time_left(cx.now.instant);
                let body = PeerRequest::Get {
                    key: read.header.key.clone(),
                    from_hints: false,
                    known: None,
                };
                cx.call_within(time_left, from, body, DirectCall::ReadRepair { id });
                return;
            }
            Some(PutOutcome::Refused(why)) => {
                read.reason = Some(why.clone());
                // A delegate may not reach the remaining owners, although the client's node and the key's coordinator do.
                read.is_blocked |= read.is_step && *why == Refusal::DiskFull;
                GetEvent::RepairFailed { from }
            }
            _ => GetEvent::RepairFailed { from },
        };
        self.read_event(id, event, cx);
    }

    /// Whether this record is newer than the one that an atomic read is writing back. That does not prove that the older one ever
    /// took effect: a conditional write may have passed over it.
    fn has_passed_over(&mut self, id: u64, record: &Record) -> bool {
        let Some(read) = self.reads.get_mut(&id) else { return false };
        let is_greater = read.written_back.as_ref().is_some_and(|it| it.version < record.version);
        read.is_blocked |= is_greater;
        is_greater
    }

    pub(crate) fn read_timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(read) = self.reads.get_mut(&id) {
            read.timer = None;
        }
        // If the local read is still pending, the requests to peers no longer wait for it.
        self.send_held_back(id, Own::Unknown, cx);
        // Peers that were held back are not late yet, because they were contacted later.
        if let Some(read) = self.reads.get_mut(&id) {
            let max_wait = max_wait_for_node(read.header.time_left(read.asked));
            let mut late_at =
                (read.asked + read.hedge_after.min(max_wait)).min(read.header.deadline);
            if cx.now.instant >= late_at && !cx.hedge.may_spend() {
                self.reports.overdue(&read.calls, cx);
                late_at = (late_at + DELAY_WITHOUT_BUDGET)
                    .min(read.asked + max_wait)
                    .min(read.header.deadline);
            }
            if cx.now.instant < late_at {
                read.timer = Some(late_at);
                return cx.set_timer(late_at, DirectTimer::Read(id));
            }
        }
        self.read_event(id, GetEvent::TimerFired, cx);
    }

    pub(super) fn read_event(
        &mut self,
        id: u64,
        event: GetEvent<NodeId, Record>,
        cx: &mut Context<'_>,
    ) {
        if let Some(mut read) = self.reads.remove(&id) {
            planted!(EarlierAnswersKept, read.kept.push(event.clone()));
            read.get.handle(event, cx.now.instant);
            self.run_read(id, read, cx);
        }
    }

    /// Continues an atomic read as part of a round, instead of waiting for a replica that may never respond.
    pub(crate) fn blocked_read_timed_out(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(read) = self.reads.get_mut(&id).filter(|read| !read.has_replied) {
            self.events.extend(read.delivery(cx));
            self.events.push_back(read.continue_in_round(cx));
        }
    }

    /// Lets a read react to a peer that was marked down.
    pub(super) fn resume_read(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(read) = self.reads.remove(&id) {
            self.run_read(id, read, cx);
        }
    }

    fn run_read(&mut self, id: u64, mut read: Box<Read>, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        if read.is_blocked {
            read.skip_down_replicas(cx);
        }
        let mut continues_as_swap = read.is_blocked;
        planted!(ReadGivesUpAtPromise, continues_as_swap = false);
        if continues_as_swap && read.blocked_until.is_none() {
            let owners = cx.ring.owners_of_key(read.header.key.as_bytes());
            let wait = MIN_BLOCKED_WAIT.max(cx.distances.farthest(owners));
            cx.set_timer(*read.blocked_until.insert(now + wait), DirectTimer::BlockedRead(id));
        }
        let mut deletes_expired = read.header.mode.is_atomic();
        planted!(ExpiredLeftAsItIs, deletes_expired = false);
        let mut minds_locks = read.header.mode.is_atomic();
        planted!(ReadIgnoresLock, minds_locks = read.is_step);
        while let Some(action) = read.get.poll_action() {
            match action {
                GetAction::Send { to, .. } if read.is_blocked && cx.is_marked_down(to) => {
                    read.get.handle(GetEvent::Failed { from: to }, now);
                }
                // A hint cannot take part in a write-back.
                GetAction::Send { to, from_hints: true, .. }
                    if read.written_back.is_some() && read.is_blocked =>
                {
                    read.get.handle(GetEvent::Failed { from: to }, now);
                }
                GetAction::Send { to, hedge: true, .. }
                    if !cx.hedge.spend() && !read.has_hanging_replica(cx) =>
                {
                    cx.note_full(Capacity::HedgeBurst);
                    self.reports.overdue(&read.calls, cx);
                    read.get.handle(GetEvent::Declined { from: to }, now);
                }
                GetAction::Send { to, from_hints: false, hedge: false }
                    if was_sent(&mut read.already_sent, to) => {}
                GetAction::Send { to, from_hints, hedge } => {
                    if hedge {
                        cx.counters.hedges += 1;
                        self.reports.overdue(&read.calls, cx);
                    }
                    match &mut read.own {
                        Own::Unknown if to == cx.id && !from_hints => {
                            read.own = Own::Awaited { held_back: Vec::new() };
                        }
                        Own::Awaited { held_back } if !from_hints && !hedge => {
                            held_back.push(to);
                            continue;
                        }
                        _ => {}
                    }
                    read.ask(id, to, from_hints, cx);
                }
                // A replica without a record needs no implicit tombstone.
                GetAction::Repair { to, payload }
                    if payload.version.is_buried() && read.absent.contains(&to) =>
                {
                    read.get.handle(GetEvent::Repaired { from: to }, now);
                }
                // No client waits for this repair, so it does not wait for room.
                GetAction::Repair { to, payload }
                    if read.has_replied && !cx.has_room_at(to, value_bytes(&payload)) =>
                {
                    read.get.handle(GetEvent::RepairFailed { from: to }, now);
                }
                GetAction::Repair { to, payload } => {
                    read.repair_version = read.repair_version.max(Some(payload.version));
                    cx.counters.read_repairs += 1;
                    cx.counters.tombstone_repairs += u64::from(payload.is_tombstone());
                    let time_left = read.header.time_left(now);
                    let within = time_left.max(REPAIR_TIMEOUT);
                    let key = read.header.key.clone();
                    let body = if read.writes_back(&payload, cx) {
                        read.written_back = Some(payload.clone());
                        PeerRequest::WriteBack { key, record: payload }
                    } else {
                        PeerRequest::Merge { records: vec![(key, payload)] }
                    };
                    cx.call_within(within, to, body, DirectCall::ReadRepair { id });
                }
                GetAction::SetTimer { at } => {
                    cx.replace_timer(&mut read.timer, at, DirectTimer::Read(id));
                }
                GetAction::Reply(_) if read.has_replied => {}
                GetAction::Reply(Err(GetError::TooFewReplicas { .. })) if continues_as_swap => {
                    self.events.extend(read.delivery(cx));
                    self.events.push_back(read.continue_in_round(cx));
                }
                // The holder of a lock may have taken effect already. A step leaves the lock and the expiry to its transaction.
                GetAction::Reply(Ok(GetReceipt { found: Some(found), .. }))
                    if found.is_locked() && minds_locks =>
                {
                    self.events.push_back(if read.is_step {
                        read.end_step(Ok(Some(found)))
                    } else {
                        read.continue_in_round(cx)
                    });
                }
                // Delete the expired value. Otherwise a coordinator whose clock is behind would return it again.
                GetAction::Reply(Ok(receipt))
                    if deletes_expired
                        && has_expired(&receipt, cx) == Some(true)
                        && !receipt.found.as_ref().is_some_and(Record::is_sibling_set) =>
                {
                    self.events.push_back(read.continue_in_round(cx));
                }
                GetAction::Reply(result) if read.is_step => {
                    let result = match result {
                        Ok(receipt) if has_expired(&receipt, cx).is_none() => {
                            Err(refused_step(Refusal::ClockAhead, cx))
                        }
                        // Only a sibling set gets here with an expired value, and loses that with its next round.
                        Ok(receipt) if has_expired(&receipt, cx) == Some(true) => {
                            Ok(receipt.found.map(|it| without_expired(&it).unwrap_or(it)))
                        }
                        Ok(receipt) => Ok(receipt.found),
                        Err(error) => Err(failed_read(error, read.reason.clone())),
                    };
                    self.events.push_back(read.end_step(result));
                }
                GetAction::Reply(Ok(receipt)) => {
                    read.has_replied = true;
                    if has_expired(&receipt, cx).is_some() {
                        let took = now.saturating_duration_since(read.header.began);
                        let round_trips = 1 + u32::from(read.written_back.is_some());
                        let took = cx.distances.delay(took, round_trips, &receipt.from);
                        self.reports.push(Report::Succeeded { took });
                    } else {
                        cx.counters.refused_clock_ahead += 1;
                    }
                    self.reports.reply(read.header.request, read.reply_with(receipt, cx), cx);
                }
                GetAction::Reply(Err(error)) => {
                    read.has_replied = true;
                    if matches!(error, GetError::TimedOut { .. }) {
                        self.reports.push(Report::TimedOut);
                    }
                    let failure = RequestFailure::new(error, read.reason.clone(), false);
                    match read.first_reply(cx).filter(|_| !read.header.mode.is_atomic()) {
                        Some(reply) => self.reply_unrepaired(read.header.request, reply, cx),
                        None => {
                            self.reports.reply(read.header.request, Reply::ReadFailed(failure), cx)
                        }
                    }
                }
            }
        }
        // The reservation ends with the reply, so a large value is not kept for the repair of a replica that may never respond.
        if read.get.is_done() || (read.has_replied && cx.large_bytes(&read.header.key) > 0) {
            read.release(id, cx);
        } else {
            if read.has_replied {
                cx.give_up_waiting(&read.calls);
            }
            self.reads.insert(id, read);
        }
    }
}

/// Whether a value that a read has found has expired; `None` if that depends on which clock is right.
fn has_expired(receipt: &GetReceipt<NodeId, Record>, cx: &Context<'_>) -> Option<bool> {
    match receipt.found.as_ref().and_then(first_visible_expiry_ms) {
        None => Some(false),
        expiry_ms => cx.unix_time(receipt.r).has_expired(expiry_ms),
    }
}

/// Whether this is certainly the original record of a plain put or delete.
fn is_plain_write(record: &Record) -> bool {
    record.name() == record.version
        && !(record.version.is_atomic() || record.version.is_buried() || record.is_sibling_set())
        && !record.has_results()
}

impl Read {
    /// Whether the repair must show that no round will pass over the record. A merge would accept any newer record as proof, also
    /// one in which a round has stored the previous value again.
    fn writes_back(&self, record: &Record, cx: &Context<'_>) -> bool {
        if self.header.mode.is_atomic() {
            return true;
        }
        let quorum = self.header.quorum;
        cx.options.read_repair == Repair::Blocking
            && !self.has_replied
            && quorum.r() >= Quorum::majority(quorum.n())
            && !quorum.is_local()
            && !record.is_sibling_set()
            && self.get.unrepaired_receipt().is_some_and(|it| !it.sloppy)
    }

    /// Asks for the delivery of a plain write that cannot be written back, if R is large enough to promise the writes of a minority.
    fn delivery(&self, cx: &mut Context<'_>) -> Option<Event> {
        let quorum = self.header.quorum;
        let write = self.written_back.as_ref().filter(|it| is_plain_write(it))?;
        (quorum.r() > Quorum::majority(quorum.n())).then(|| {
            let step = early_delivery(self.header.key.clone(), write.clone(), cx);
            Event::NeedsRound(step, Earlier::Nothing)
        })
    }

    /// Passes this read to a round, which determines the current value despite promises.
    fn continue_in_round(&mut self, cx: &Context<'_>) -> Event {
        self.has_replied = true;
        let action =
            if self.is_step { KeyAction::Step(Box::new(Step::Read)) } else { KeyAction::Read };
        let header = self.header.clone();
        let operation = KeyOperation::new(action);
        let read = ClientOperation { header, operation, wait_for_owners: false };
        let first = self.first_reply(cx).map(Box::new);
        Event::NeedsRound(Box::new(read), first.map_or(Earlier::Nothing, Earlier::Read))
    }

    /// The reply from the first R responses, without a repair, if it is needed after a round.
    ///
    /// A plain read returns it if promises block its repair. An atomic one only adds the owners above the majority to its receipt.
    fn first_reply(&self, cx: &Context<'_>) -> Option<Reply> {
        let quorum = self.header.quorum;
        let is_needed = match self.header.mode {
            Mode::Plain => self.is_blocked,
            Mode::Atomic => !self.is_step && quorum.r() > Quorum::majority(quorum.n()),
        };
        let receipt = is_needed.then(|| self.get.unrepaired_receipt())?;
        Some(self.reply_with(receipt?, cx))
    }

    /// The reply for a client, which sees neither implicit tombstones nor expired values.
    fn reply_with(&self, mut receipt: GetReceipt<NodeId, Record>, cx: &Context<'_>) -> Reply {
        let Some(has_expired) = has_expired(&receipt, cx) else {
            return Refusal::ClockAhead.into();
        };
        if receipt.found.take_if(|found| found.version.is_buried()).is_some() {
            receipt.repaired.retain(|node| !self.absent.contains(node));
        }
        if has_expired {
            receipt.found = receipt.found.as_ref().and_then(without_expired);
        }
        Reply::Read(ReadReply {
            changing_owners: cx.changing_owners(&self.header.key),
            is_local: self.header.quorum.is_local(),
            ..ReadReply::of_key(&self.header.key, receipt)
        })
    }

    fn end_step(&mut self, result: Result<Option<Record>, StepFailure>) -> Event {
        self.has_replied = true;
        let outcome = Box::new(result.map(StepReply::Found));
        Event::StepEnded { id: self.header.request, outcome }
    }

    /// A read whose current attempt started at `began`, and hedges after `hedge_after`.
    fn new(
        header: Header,
        is_step: bool,
        began: Instant,
        hedge_after: Duration,
        cx: &Context<'_>,
    ) -> Self {
        let time_left = header.time_left(began);
        let atomic = header.mode.is_atomic();
        // This node first, then prompt peers, then by distance, and stalled disks last. A stable sort keeps the ring order among equals.
        let owners =
            participants(&header.key, header.read_quorum(), false, cx).sorted_by_key(|&node| {
                let distance = (!cx.peers.is_prompt(node), cx.peers.rtt(node));
                (cx.health.is_stalled(node), (node != cx.id).then_some(distance))
            });
        let mut repair = if atomic { Repair::Blocking } else { cx.options.read_repair };
        planted!(
            NoWriteBack,
            if atomic {
                repair = Repair::Async
            }
        );
        let options = ReadOptions {
            repair,
            hedge_after: Some(hedge_after),
            patience: patience(time_left) / if is_step { STEP_PATIENCE_DIVISOR } else { 1 },
            timeout: time_left,
        };
        let get = Get::start_in(owners, |&node| cx.is_down(node), options, began);
        let get = get.merging(|one: &Record, other| {
            planted!(ReadKeepsGreaterSet, return None);
            one.merge_siblings(other)
        });
        Self {
            header,
            get,
            is_step,
            has_replied: false,
            timer: None,
            hedge_after,
            asked: began,
            calls: Vec::new(),
            reason: None,
            own: Own::default(),
            absent: Vec::new(),
            repair_version: None,
            written_back: None,
            is_blocked: false,
            blocked_until: None,
            already_sent: Vec::new(),
            congested: Vec::new(),
            retries: 0,
            kept: Vec::new(),
        }
    }

    /// Whether this outcome of a write-back leaves it open if the record ever takes effect.
    ///
    /// A write that is superseded can be ordered just before the newer one, because it began before that one ended. The record of
    /// a round cannot: an operation may have joined the round after the newer write was acknowledged.
    fn is_blocked_by(&self, outcome: &PutOutcome) -> bool {
        match outcome {
            PutOutcome::Below(_) => true,
            PutOutcome::Superseded(_) => {
                planted!(NewerRecordAcksWriteBack, return false);
                self.written_back
                    .as_ref()
                    .is_some_and(|it| may_be_from_round(it) && !is_plain_write(it))
            }
            PutOutcome::Stored | PutOutcome::Refused(_) => false,
        }
    }

    /// Drops the read's calls and its timer.
    fn release(&self, id: u64, cx: &mut Context<'_>) {
        self.calls.iter().for_each(|call| cx.drop_call(*call));
        if let Some(at) = self.timer {
            cx.clear_timer(at, DirectTimer::Read(id));
        }
    }

    fn has_hanging_replica(&self, cx: &Context<'_>) -> bool {
        let mut pending = self.calls.iter().filter_map(|call| cx.unanswered(*call));
        pending.any(|(peer, asked)| is_hanging(cx.peers, peer, asked, cx.now.instant))
    }

    /// Gives up on pending requests to replicas that are marked down. A read that has met a promise does not need them: it
    /// continues as a conditional write among the others.
    fn skip_down_replicas(&mut self, cx: &Context<'_>) {
        let pending = self.calls.iter().filter_map(|call| cx.unanswered(*call));
        for (from, _) in pending.filter(|(replica, _)| cx.is_marked_down(*replica)) {
            self.get.handle(GetEvent::Failed { from }, cx.now.instant);
        }
    }

    fn ask(&mut self, id: u64, to: NodeId, from_hints: bool, cx: &mut Context<'_>) {
        let known = match &self.own {
            Own::Known(record) if !from_hints && to != cx.id => Some(record.stamp()),
            _ => None,
        };
        let time_left = self.header.time_left(cx.now.instant);
        let body = PeerRequest::Get { key: self.header.key.clone(), from_hints, known };
        self.calls.push(cx.call(time_left, to, body, DirectCall::Read { id }));
    }
}
