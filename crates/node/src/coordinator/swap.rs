//! Coordinates conditional writes (compare-and-swap).
//!
//! Two other operations use the same protocol: an atomic read whose write-back is blocked by a promise, and a replica that
//! settles an open promise.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::{
    Failure, GetError, GetReceipt, Goal, Outcome, Owners, PutError, PutReceipt, Quorum,
    ReplicaRecord, Round, Swap, SwapAction, SwapError, SwapEvent, SwapOutcome, SwapReceipt,
    SwapRecord,
};
use quorate_record::{
    Attributes, Hint, HintKind, Key, MAX_REPLACED, NodeId, Record, SiblingSet, Timestamp, Version,
};

use super::{
    Coordinator, Report,
    expiry::{first_expiry_ms, without_expired},
    participants,
    read::Read,
    replace_timer,
    version_wait::VersionWait,
    write,
};
use crate::{
    Operation, PeerRequest, PeerResponse, PutOutcome, ReadReply, Refusal, Reply, RequestFailure,
    WriteReply,
    clock::UnixTime,
    context::Context,
    handoff::HintWaiter,
    promises::found,
    request::{KeyRequest, WriteExtras},
    routing::{Timer, Waiter},
};

/// A value lists the version that it replaced, and earlier versions up to this age.
const REPLACED_WITHIN_MS: u64 = 10_000;

/// The timeout for settling a key.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The operation that a swap runs for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A client's conditional write.
    Write(u64),
    /// A client's atomic read.
    Read(u64),
    /// This node as a replica.
    Replica,
}

#[derive(Debug)]
pub(super) struct RunningSwap {
    purpose: Purpose,
    key: Key,
    /// The value to write; `None` for a delete.
    value: Option<bytes::Bytes>,
    extras: Box<WriteExtras>,
    swap: Swap<NodeId, Version, Record>,
    /// The record that was sent last.
    sent: Option<Record>,
    /// Whether the client's value or tombstone has been sent.
    has_sent_new: bool,
    /// The next version has to exceed this.
    exceed: Timestamp,
    began: Instant,
    /// The Unix time at the start. Values that had expired by then count as deleted.
    began_at: UnixTime,
    end: Instant,
    timer: Option<Instant>,
    calls: Vec<u64>,
    reason: Option<Refusal>,
}

/// A conditional write that waits for the reply to an earlier one on the same key. Run concurrently, they would only reject each
/// other.
#[derive(Debug)]
pub(super) struct QueuedSwap {
    request: u64,
    body: KeyRequest,
    deadline: Instant,
}

impl Coordinator {
    /// Starts a conditional write, or queues it if this node is running another one on the same key.
    pub(super) fn start_swap(&mut self, request: u64, body: KeyRequest, cx: &mut Context<'_>) {
        let deadline = cx.now.instant + body.timeout;
        if let Some(queue) = self.swap_queues.get_mut(&body.key) {
            let id = cx.fresh_id();
            queue.push_back(id);
            cx.set_timer(deadline, Timer::SwapWait(id));
            let waiting = QueuedSwap { request, body, deadline };
            self.swap_waits.insert(id, waiting);
            return;
        }
        self.swap_queues.insert(body.key.clone(), VecDeque::new());
        self.begin_client_swap(request, body, deadline, cx);
    }

    fn begin_client_swap(
        &mut self,
        request: u64,
        body: KeyRequest,
        deadline: Instant,
        cx: &mut Context<'_>,
    ) {
        cx.counters.writes += 1;
        let KeyRequest { key, operation, extras, .. } = body;
        let extras = extras.unwrap_or_default();
        let value = match operation {
            Operation::Put(value) => Some(value),
            Operation::Delete | Operation::Get => None,
        };
        let condition = extras.condition.clone().expect("it has a condition");
        let timeout = deadline.saturating_duration_since(cx.now.instant);
        let asked = (Purpose::Write(request), key, value, extras);
        self.begin_swap(asked, Goal::Write { condition }, None, timeout, cx);
    }

    /// Continues an atomic read as a swap, which determines the current value despite promises.
    pub(super) fn read_by_swap(&mut self, read: &Read, time_left: Duration, cx: &mut Context<'_>) {
        let purpose = Purpose::Read(read.request);
        let asked = (purpose, read.key.clone(), None, Box::default());
        self.begin_swap(asked, Goal::Read, None, time_left, cx);
    }

    /// Writes the current value of a key again, which fulfills this replica's open promise for it. Ends in [`Report::Settled`].
    pub(crate) fn settle_key(&mut self, key: Key, promise: Version, cx: &mut Context<'_>) {
        let asked = (Purpose::Replica, key, None, Box::default());
        self.begin_swap(asked, Goal::Settle, Some(promise), SETTLE_TIMEOUT, cx);
    }

    fn begin_swap(
        &mut self,
        (purpose, key, value, extras): (Purpose, Key, Option<bytes::Bytes>, Box<WriteExtras>),
        goal: Goal<Version>,
        above: Option<Version>,
        timeout: Duration,
        cx: &mut Context<'_>,
    ) {
        let now = cx.now.instant;
        let owners = owners(&key, cx);
        let id = cx.fresh_id();
        let jitter = quorate_ring::token(cx.id.as_str().as_bytes()) ^ id;
        let swap = Swap::start_in(owners, goal, above, jitter, timeout, now)
            .merging(|one, other| Record::merge_siblings(&one.payload, &other.payload).map(found));
        let swapping = RunningSwap {
            purpose,
            key,
            value,
            extras,
            swap,
            sent: None,
            has_sent_new: false,
            exceed: Timestamp::ZERO,
            began: now,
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
        swapping.swap.relocate(owners(&swapping.key, cx), Version::buried(cx.epoch.floor));
        self.run_swap(id, swapping, cx);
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
                SwapEvent::Failed { from, round, is_certain: true }
            }
            PeerResponse::ConditionFailed(held) => {
                SwapEvent::Holds { from, round, votes, found: held.map(found) }
            }
            PeerResponse::Below(at) => SwapEvent::Below { from, round, by: Version::buried(at) },
            PeerResponse::Refused(why) => {
                self.note_swap_refusal(id, why);
                SwapEvent::Failed { from, round, is_certain: true }
            }
            _ => SwapEvent::Failed { from, round, is_certain: true },
        }
    }

    /// Whether a value had expired when the request began.
    fn has_expired(&self, id: u64, record: &Record) -> bool {
        let swapping = self.swaps.get(&id);
        swapping.and_then(|it| it.began_at.has_expired(first_expiry_ms(record))) == Some(true)
    }

    /// Whether the outcome of a client's request would depend on which clock is right. A replica that settles a key has no
    /// outcome to report, and keeps such a value.
    fn is_expiry_disputed(&self, id: u64, record: &Record) -> bool {
        let swapping = self.swaps.get(&id).filter(|it| it.purpose != Purpose::Replica);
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
        let payload = Record::tombstone(record.version);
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
            // The replica has merged the record into a sibling set.
            PeerResponse::Put(PutOutcome::Superseded(by)) if by.is_dot() => {
                let sent = self.swaps.get(&id).and_then(|swapping| swapping.sent.as_ref());
                match sent.is_some_and(Record::is_sibling_set) {
                    true => SwapEvent::Stored { from, round, votes },
                    false => SwapEvent::Failed { from, round, is_certain: false },
                }
            }
            PeerResponse::Put(PutOutcome::Superseded(by)) => SwapEvent::Below { from, round, by },
            PeerResponse::Put(PutOutcome::Below(at)) => {
                SwapEvent::Below { from, round, by: Version::buried(at) }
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
            swap.reason = Some(why);
        }
    }

    pub(crate) fn swap_timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(swap) = self.swaps.get_mut(&id) {
            swap.timer = None;
        }
        self.swap_event(id, SwapEvent::TimerFired, cx);
    }

    /// Rejects a conditional write that is still queued at its deadline.
    pub(crate) fn swap_waited_too_long(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(QueuedSwap { request, body, .. }) = self.swap_waits.remove(&id) {
            if let Some(queue) = self.swap_queues.get_mut(&body.key) {
                queue.retain(|waiting| *waiting != id);
            }
            self.reply(request, Refusal::Overloaded, cx);
        }
    }

    pub(super) fn swap_event(
        &mut self,
        id: u64,
        event: SwapEvent<NodeId, Version, Record>,
        cx: &mut Context<'_>,
    ) {
        if let Some(mut swapping) = self.swaps.remove(&id) {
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

    /// Gives a conditional write its next version.
    pub(super) fn issue_swap_version(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(swapping) = self.swaps.get(&id) else { return };
        let is_too_far = write::is_too_far_ahead(&swapping.key, majorities(cx), cx);
        if is_too_far || cx.observe_version(swapping.exceed).is_err() {
            self.note_swap_refusal(id, Refusal::ClockAhead);
            return self.swap_event(id, SwapEvent::NotIssued, cx);
        }
        match cx.issue_version() {
            Some(version) => self.swap_event(id, SwapEvent::Issued { version }, cx),
            None => self.version_waits.push_back(VersionWait::Swap { swap: id }),
        }
    }

    fn run_swap(&mut self, id: u64, mut swapping: Box<RunningSwap>, cx: &mut Context<'_>) {
        let mut needs_version = false;
        while let Some(action) = swapping.swap.poll_action() {
            let time_left = swapping.end.saturating_duration_since(cx.now.instant);
            match action {
                SwapAction::Issue { above } => {
                    let above = above.map_or(Timestamp::ZERO, |above| above.timestamp);
                    swapping.exceed = swapping.exceed.max(above);
                    needs_version = true;
                }
                SwapAction::Ask { to, round, version, is_first } => {
                    let key = swapping.key.clone();
                    let condition = swapping.extras.condition.clone().filter(|_| is_first);
                    let body = match swapping.purpose {
                        Purpose::Replica => PeerRequest::PromiseToSettle { key, version },
                        _ => PeerRequest::Promise { key, version, condition },
                    };
                    let waiter = Waiter::Promise { id, round };
                    swapping.calls.push(cx.call(time_left, to, body, waiter));
                }
                SwapAction::Write { to, round, record } => {
                    swapping.has_sent_new |= matches!(record, SwapRecord::New { .. });
                    let record = swapping.record(record);
                    swapping.sent = Some(record.clone());
                    let body =
                        PeerRequest::Put { key: swapping.key.clone(), record, hint_for: None };
                    let waiter = Waiter::SwapWrite { id, round };
                    swapping.calls.push(cx.call(time_left, to, body, waiter));
                }
                SwapAction::Lacking { node } => {
                    if let Some(record) = swapping.sent.clone() {
                        let (key, kind, added_ms) =
                            (swapping.key.clone(), HintKind::BEST_EFFORT, cx.now.wall_ms);
                        let hint = Hint { target: node, key, record, kind, added_ms };
                        // No write has this id, so nothing waits for the outcome.
                        let waiter = HintWaiter::Write { id, replica: node, round: Round::First };
                        self.reports.push_back(Report::KeepHint { hint, waiter });
                    }
                }
                SwapAction::SetTimer { at } => {
                    replace_timer(swapping.timer.replace(at), at, Timer::Swap(id), cx);
                }
                SwapAction::Reply(result) => self.reply_to_swap(&swapping, result, cx),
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

    fn reply_to_swap(
        &mut self,
        swapping: &RunningSwap,
        result: Result<SwapReceipt<NodeId, Version, Record>, SwapError<Version>>,
        cx: &mut Context<'_>,
    ) {
        let now = cx.now.instant;
        let is_for_client = swapping.purpose != Purpose::Replica;
        match &result {
            Ok(_) if is_for_client => {
                let took = now.saturating_duration_since(swapping.began);
                self.reports.push_back(Report::Succeeded { took });
            }
            Err(SwapError { error: PutError::TimedOut { .. }, .. }) if is_for_client => {
                self.reports.push_back(Report::TimedOut);
            }
            _ => {}
        }
        match swapping.purpose {
            Purpose::Replica => {
                let (key, is_success) = (swapping.key.clone(), result.is_ok());
                self.reports.push_back(Report::Settled { key, is_success });
            }
            Purpose::Read(request) => self.reply(request, read(result, swapping, cx), cx),
            Purpose::Write(request) => {
                self.reply(request, written(result, swapping, cx), cx);
                self.start_next_swap(&swapping.key, cx);
            }
        }
    }

    /// Starts the oldest queued conditional write of a key.
    fn start_next_swap(&mut self, key: &Key, cx: &mut Context<'_>) {
        let Some(queue) = self.swap_queues.get_mut(key) else { return };
        let Some(id) = queue.pop_front() else {
            self.swap_queues.remove(key);
            return;
        };
        if let Some(QueuedSwap { request, body, deadline }) = self.swap_waits.remove(&id) {
            cx.clear_timer(deadline, Timer::SwapWait(id));
            self.begin_client_swap(request, body, deadline, cx);
        }
    }
}

impl RunningSwap {
    fn failure<E>(&self, error: E) -> RequestFailure<E> {
        // An explicit refusal, such as a full disk, is the better explanation.
        let is_contended = self.swap.is_contended() && self.reason.is_none();
        RequestFailure::new(error, self.reason.clone(), is_contended)
    }

    fn record(&self, record: SwapRecord<Version, Record>) -> Record {
        match record {
            SwapRecord::New { version, over } => match self.value.clone() {
                Some(value) => {
                    let mut attributes = Attributes::default();
                    attributes.over = replaced(version, over);
                    self.extras.describe(Record::live(version, value), attributes)
                }
                None => Record::tombstone(version),
            },
            // An ordinary record would replace the concurrent values that this majority lacks.
            SwapRecord::Again { version, found: Some(found) } if found.payload.is_sibling_set() => {
                let mut set = SiblingSet::from(&found.payload);
                set.raise_version(version);
                set.to_record()
            }
            SwapRecord::Again { version, found: Some(found) } if found.name.is_some() => {
                let mut attributes = Attributes::default();
                attributes.name = found.name;
                let (written, media_type) = found.payload.clone().into_written();
                attributes.media_type = media_type;
                attributes.over = replaced(version, found.replaced());
                Record { version, ..written }.with_attributes(&attributes)
            }
            SwapRecord::Again { version, .. } => Record::tombstone(version),
        }
    }
}

fn majorities(cx: &Context<'_>) -> Quorum {
    let (n, majority) = (cx.ring.owners(), Quorum::majority(cx.ring.owners()));
    Quorum::new(n, majority, majority, false).expect("a majority is a quorum")
}

fn owners(key: &Key, cx: &Context<'_>) -> Owners<NodeId> {
    participants(key, majorities(cx), true, cx)
}

/// The recent versions that a record replaces, newest first. Only requests that began before the replacement need them.
fn replaced(version: Version, by: impl IntoIterator<Item = Version>) -> Vec<Version> {
    let is_recent = |past: &Version| {
        let age_ms = version.timestamp.wall_ms().saturating_sub(past.timestamp.wall_ms());
        age_ms <= REPLACED_WITHIN_MS
    };
    let mut by = by.into_iter();
    let latest = by.next();
    let others = by.take(MAX_REPLACED - 1).take_while(is_recent);
    latest.into_iter().chain(others).collect()
}

fn written(
    result: Result<SwapReceipt<NodeId, Version, Record>, SwapError<Version>>,
    swapping: &RunningSwap,
    cx: &Context<'_>,
) -> Reply {
    match result {
        Ok(SwapReceipt { outcome: SwapOutcome::Written { name }, acks, needed, n }) => {
            let receipt = PutReceipt {
                version: name,
                w: needed,
                n,
                acks,
                hinted: Vec::new(),
                sloppy: false,
                lacking: Vec::new(),
                round: Round::First,
            };
            let expires_ms = swapping.extras.expires_ms();
            let changing_owners = cx.changing_owners(&swapping.key);
            Reply::Written(WriteReply { receipt, expires_ms, changing_owners })
        }
        // Writing a sibling set again does not replace an earlier attempt, so that may still appear.
        Ok(SwapReceipt { needed, .. })
            if swapping.has_sent_new
                && swapping.sent.as_ref().is_some_and(Record::is_sibling_set) =>
        {
            let error =
                PutError::TooFewReplicas { needed, acked: 0, outcome: Outcome::Indeterminate };
            let failure = RequestFailure::new(error, None, true);
            Reply::WriteFailed { failure, version: None, is_conditional: true }
        }
        Ok(SwapReceipt {
            outcome: SwapOutcome::Refused(found) | SwapOutcome::Read(found), ..
        }) => {
            let found = found.filter(|found| found.name.is_some());
            Reply::ConditionFailed { current: found.map(|found| found.payload.name()) }
        }
        Err(SwapError { error, name }) => {
            let failure = swapping.failure(error);
            Reply::WriteFailed { failure, version: name, is_conditional: true }
        }
    }
}

fn read(
    result: Result<SwapReceipt<NodeId, Version, Record>, SwapError<Version>>,
    swapping: &RunningSwap,
    cx: &Context<'_>,
) -> Reply {
    match result {
        Ok(SwapReceipt { outcome, acks: from, needed: r, n }) => {
            let found = match outcome {
                SwapOutcome::Refused(found) | SwapOutcome::Read(found) => found,
                SwapOutcome::Written { .. } => None,
            };
            let found = found.filter(|found| found.is_held).map(|found| found.payload);
            let receipt = GetReceipt { found, r, n, from, repaired: Vec::new(), sloppy: false };
            let changing_owners = cx.changing_owners(&swapping.key);
            Reply::Read(ReadReply { changing_owners, ..ReadReply::new(receipt) })
        }
        Err(SwapError { error, .. }) => {
            let error = match error {
                PutError::TimedOut { needed, acked: answered, .. } => {
                    GetError::TimedOut { needed, answered }
                }
                PutError::TooFewReplicas { needed, acked: answered, .. }
                | PutError::ClockTooFar { needed, acked: answered, .. } => {
                    GetError::TooFewReplicas { needed, answered }
                }
            };
            Reply::ReadFailed(swapping.failure(error))
        }
    }
}
