//! Makes requests with large values wait for their memory before they are admitted (`docs/design/memory.md`).
//!
//! A request that waits here has had no effect, and takes no slot from the small ones.

mod need;
mod pace;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use quorate_planted::planted;

pub(crate) use self::need::Need;
use self::pace::Pace;
use crate::{
    Capacity, Output, Rejection, Reply,
    api::{
        memory::{Buffer, BufferChange, Sender},
        permits::Quota,
    },
    context::{
        Context,
        memory::{Claim, Holder, Ledger, Share},
        quorums::Resize,
        waiters::AdmissionTimer,
    },
    request::{Action, KeyRequest, TimeoutScale},
};

/// The shares that requests and buffers wait for here.
const SHARES: [Share; 3] = [Share::Writes, Share::Values, Share::Requests];
/// The queue has at least this length, which a few batches need.
const MIN_QUEUE_LEN: usize = 256;
/// A timeout may leave no time to wait, and its timer must not fire again at once.
const MIN_RENEWAL: Duration = Duration::from_millis(1);

/// The requests that wait for memory.
#[derive(Debug, Default)]
pub(crate) struct LargeRequests {
    /// Those that have a place in a queue of the ledger, by id.
    waiting: BTreeMap<u64, Waiting>,
    /// Each pipeline has at most one of those, so that connections take turns. These are its later requests, whose timeouts
    /// have not started.
    pipelines: BTreeMap<Sender, VecDeque<LargeRequest>>,
    /// The pipelines whose next request may ask for memory.
    unblocked: VecDeque<Sender>,
    /// Those that have their memory.
    ready: VecDeque<(u64, KeyRequest)>,
    pace: Pace,
}

#[derive(Debug)]
struct LargeRequest {
    request: u64,
    body: KeyRequest,
    need: Need,
}

#[derive(Debug)]
struct Waiting {
    large: LargeRequest,
    since: Instant,
    until: Instant,
}

impl LargeRequests {
    /// Adds a request, which [`poll_ready`](Self::poll_ready) returns unless it is rejected. It first gives back any memory that it has.
    pub(crate) fn push(
        &mut self,
        request: u64,
        body: KeyRequest,
        need: Need,
        cx: &mut Context<'_>,
    ) {
        self.release(request, cx);
        if let Err(why) = cx.check_fits(need.min_bytes(&body, cx)) {
            if let Action::Transaction(program) = &body.action
                && let Some(operation) = program.redis()
            {
                cx.note_oversized(operation, true);
            }
            return cx.reply(request, why);
        }
        let large = LargeRequest { request, body, need };
        let sender = Sender::of(request);
        if !sender.is_pipeline() {
            return self.begin_waiting(large, cx);
        }
        if !self.pipelines.contains_key(&sender) {
            self.unblocked.push_back(sender);
        }
        self.pipelines.entry(sender).or_default().push_back(large);
    }

    /// Adds a request that has found that it needs `bytes`. That of a neighbor goes back, and waits there.
    pub(crate) fn restart(
        &mut self,
        request: u64,
        body: KeyRequest,
        bytes: usize,
        cx: &mut Context<'_>,
    ) {
        if !cx.can_hold_reply(request) {
            self.release(request, cx);
            return cx.reply(request, Reply::Postponed);
        }
        let need = Need::with_values(&body, bytes, cx);
        self.push(request, body, need, cx);
    }

    /// Starts timing a running request whose writes have turned out to be large.
    pub(crate) fn write_grew(&mut self, request: u64, cx: &mut Context<'_>) {
        self.pace.begin(cx);
        self.pace.track_grown(request, cx);
    }

    /// Whether [`poll_ready`](Self::poll_ready) has something to do.
    #[inline]
    pub(crate) fn has_work(&self, memory: &Ledger) -> bool {
        !self.ready.is_empty() || !self.unblocked.is_empty() || memory.may_grant(&SHARES)
    }

    /// Returns the next request that has its memory. Its timeout is the time that is left.
    pub(crate) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Option<(u64, KeyRequest)> {
        loop {
            if let Some(ready) = self.ready.pop_front() {
                return Some(ready);
            }
            if let Some(holder) = cx.memory.poll_granted(&SHARES) {
                self.granted(holder, cx);
                continue;
            }
            let sender = self.unblocked.pop_front()?;
            match self.pipelines.get_mut(&sender).and_then(VecDeque::pop_front) {
                Some(large) => self.begin_waiting(large, cx),
                None => _ = self.pipelines.remove(&sender),
            }
        }
    }

    fn begin_waiting(&mut self, large: LargeRequest, cx: &mut Context<'_>) {
        let timeout = large.body.timeout;
        let since = cx.now.instant;
        let distance = large.body.round_trips() * cx.distances.to_majority(cx.id);
        let until = since + timeout.saturating_sub(distance) * 3 / 4;
        self.advance(Waiting { large, since, until }, cx);
    }

    fn granted(&mut self, (share, id): Holder, cx: &mut Context<'_>) {
        match self.waiting.remove(&id) {
            Some(waiting) => {
                cx.clear_timer(waiting.until, AdmissionTimer::Memory(id));
                self.advance(waiting, cx);
            }
            None => report_grant((share, id), cx),
        }
    }

    /// Acquires a request's remaining reservations and starts it, or queues it if one is unavailable.
    fn advance(&mut self, mut waiting: Waiting, cx: &mut Context<'_>) {
        let LargeRequest { request, ref mut body, need } = waiting.large;
        self.pace.begin(cx);
        let write_bytes = self.pace.write_bytes(&body.key, need);
        for (share, bytes) in [(Share::Values, need.value_bytes), (Share::Writes, write_bytes)] {
            if bytes > 0
                && cx.memory.held_bytes((share, request)).is_none()
                && !cx.reserve_memory((share, request), bytes)
            {
                return self.queue(waiting, cx);
            }
        }
        // The timeout is extended after the wait, so that the extension does not delay a rejection. A write shares the links and the
        // disks with all that are in progress.
        let shared_bytes = if write_bytes > 0 { cx.memory.used_bytes(Share::Writes) } else { 0 };
        let scale = need.timeout_scale().max(TimeoutScale::for_bytes(shared_bytes));
        body.timeout += body.scale.raise(scale, cx.requests.timeout);
        let waited = cx.now.instant - waiting.since;
        if cx.now.instant > waiting.until || !self.pace.try_start(request, body, need, waited, cx) {
            return self.reject(request, cx);
        }
        body.timeout = body.timeout.saturating_sub(waited);
        cx.count_until_reply(request);
        self.ready.push_back((request, waiting.large.body));
        self.continue_pipeline(Sender::of(request), cx);
    }

    /// Lets the next request of a pipeline ask for memory. If replies are piling up, its reads go back to it instead, because only the
    /// pipeline knows whether its client is reading, and which reply is due first.
    fn continue_pipeline(&mut self, sender: Sender, cx: &mut Context<'_>) {
        let Some(later) = self.pipelines.get_mut(&sender) else { return };
        if cx.memory.holds_many_replies(sender) {
            later.retain(|LargeRequest { request, body, need }| {
                let stays = need.value_bytes == 0 || matches!(body.action, Action::Transaction(_));
                if !stays {
                    cx.reply(*request, Reply::Postponed);
                }
                stays
            });
        }
        self.unblocked.push_back(sender);
    }

    /// Front ends have `max_in_flight` slots for requests, so the queue takes only half as many.
    fn queue(&mut self, waiting: Waiting, cx: &mut Context<'_>) {
        let request = waiting.large.request;
        let limit = (cx.options.max_in_flight / 2).max(MIN_QUEUE_LEN);
        let token = |id: &u64| Sender::of(*id).token();
        let held = 1 + self.waiting.keys().filter(|it| token(it) == token(&request)).count();
        if Quota::within(limit).check(self.waiting.len() + 1, held).is_err() {
            return self.reject(request, cx);
        }
        self.pace.note_wait(cx.now.instant);
        cx.set_timer(waiting.until, AdmissionTimer::Memory(request));
        self.waiting.insert(request, waiting);
    }

    /// Rejects a request, and those behind it in its pipeline, which would each wait as long.
    fn reject(&mut self, request: u64, cx: &mut Context<'_>) {
        let mut releases_memory = true;
        planted!(RejectionKeepsMemory, releases_memory = false);
        if releases_memory {
            self.release(request, cx);
        }
        cx.note_full(Capacity::RequestBytes);
        let later = self.pipelines.remove(&Sender::of(request)).into_iter().flatten();
        for request in [request].into_iter().chain(later.map(|it| it.request)) {
            cx.counters.refused_overloaded += 1;
            cx.reply(request, Rejection::NoMemory);
        }
    }

    /// Ends the wait of a read-only transaction whose client has left.
    pub(crate) fn cancel(&mut self, request: u64, cx: &mut Context<'_>) {
        let only_reads = |it: &Waiting| matches!(&it.large.body.action, Action::Transaction(it) if !it.may_write());
        if self.waiting.get(&request).is_some_and(only_reads) {
            self.abandon(request, cx);
        }
    }

    /// Ends a request that waits for memory, because its client has given up.
    pub(crate) fn abandon(&mut self, request: u64, cx: &mut Context<'_>) {
        if let Some(Waiting { until, .. }) = self.waiting.get(&request) {
            cx.clear_timer(*until, AdmissionTimer::Memory(request));
            self.waiting.remove(&request);
            self.release(request, cx);
            cx.reply(request, Rejection::Cancelled);
            self.continue_pipeline(Sender::of(request), cx);
        }
    }

    pub(crate) fn timer_fired(&mut self, request: u64, cx: &mut Context<'_>) {
        match self.waiting.remove(&request) {
            Some(waiting) if self.pace.runs_pipeline(Sender::of(request)) => {
                self.renew(waiting, cx)
            }
            Some(_) => self.reject(request, cx),
            None if self.pace.end_pause(request, cx) => {
                self.renew_pipeline(Sender::of(request), cx)
            }
            None => self.pace.check_slow_write(request, cx),
        }
    }

    /// [Renews](Self::renew) the waiting request of a pipeline.
    fn renew_pipeline(&mut self, sender: Sender, cx: &mut Context<'_>) {
        if sender.is_pipeline()
            && let Some((&next, _)) = self.waiting.range(sender.ids()).next()
            && let Some(waiting) = self.waiting.remove(&next)
        {
            cx.clear_timer(waiting.until, AdmissionTimer::Memory(next));
            self.renew(waiting, cx);
        }
    }

    /// Starts the timeout of a request again, because it has waited behind its own pipeline. It keeps its place.
    fn renew(&mut self, Waiting { large, since, until }: Waiting, cx: &mut Context<'_>) {
        let until = cx.now.instant + (until - since).max(MIN_RENEWAL);
        cx.set_timer(until, AdmissionTimer::Memory(large.request));
        self.waiting.insert(large.request, Waiting { large, since: cx.now.instant, until });
    }

    /// Ends a request. Its reply stays in the ledger, as a buffer with the same id, until the driver has passed it on.
    pub(crate) fn replied(&mut self, request: u64, reply_bytes: usize, cx: &mut Context<'_>) {
        self.pace.write_ended(request, cx);
        self.renew_pipeline(Sender::of(request), cx);
        if cx.memory.sizes.is_large(reply_bytes) {
            cx.memory.set_buffer((Share::Values, request), reply_bytes)
        } else {
            cx.memory.release((Share::Values, request))
        }
    }

    /// Ends the reservations of a request that has no values any more.
    pub(crate) fn release(&mut self, request: u64, cx: &mut Context<'_>) {
        self.pace.forget(request, cx);
        cx.memory.release((Share::Values, request));
    }

    /// Adapts the quorums of the requests to a new layout.
    pub(crate) fn resize(&mut self, resize: Resize) {
        let waiting = self.waiting.values_mut().map(|it| &mut it.large);
        let bodies = waiting.chain(self.pipelines.values_mut().flatten()).map(|it| &mut it.body);
        for body in bodies.chain(self.ready.iter_mut().map(|(_, body)| body)) {
            body.quorum = resize.quorum(body.quorum);
        }
    }

    pub(crate) fn is_waiting(&self, request: u64) -> bool {
        self.waiting.contains_key(&request)
    }

    /// The number of requests whose timeouts are running.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}

/// Executes [`Input::Memory`](crate::Input::Memory).
pub(crate) fn change_buffer(buffer: Buffer, id: u64, change: BufferChange, cx: &mut Context<'_>) {
    let share = Share::from(buffer);
    match change {
        BufferChange::Set(0) => cx.memory.release((share, id)),
        BufferChange::Set(bytes) => cx.memory.set_buffer((share, id), bytes),
        BufferChange::Claim { bytes, final_bytes } => {
            if cx.claim_memory(share, Claim::of_buffer(id, bytes, final_bytes)) {
                report_grant((share, id), cx);
            }
        }
    }
}

fn report_grant((share, id): Holder, cx: &mut Context<'_>) {
    let bytes = cx.memory.held_bytes((share, id)).expect("it has just been granted");
    cx.output(Output::MemoryGranted { id, bytes });
}
