//! Admission control: limits how many client requests run at once, and queues or rejects the others.
//!
//! Tokens share the slots and the queue by the rule of [`Permits`].
//!
//! A request passes these modules before it starts:
//!
//! | module | job |
//! |---|---|
//! | `startup` | holds commands while the node connects to its peers |
//! | `rules` | validates a command, and fills in its defaults |
//! | `space` | rejects writes while an owner is short of disk or memory |
//! | `memory` | makes requests with large values wait for their memory |
//! | `limiter`, `queue` | adapt the number of slots to latency, and hold the requests beyond it |
//! | `recent` | estimates each token's share of the open requests |
//!
//! `background` throttles background work to protect the latency of clients.
//!
//! # Invariants
//!
//! - A request that waits or is rejected here has had no effect, so it is safe to retry.
//! - A request that waits for memory takes no slot.
//! - The time in the queue counts toward the timeout. A request must never start so late that it has no time to run, because a
//!   write would then have an unknown outcome.
//! - One token cannot shut out another.
//!
//! See `docs/design/memory.md`.

mod background;
mod limiter;
pub(crate) mod memory;
mod queue;
mod recent;
pub(crate) mod rules;
pub(crate) mod space;
pub(crate) mod startup;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use quorate_histogram::Histogram;
use quorate_membership::{Membership, PeerState};
use quorate_planted::buggify;
use quorate_record::{Key, NodeId};

use self::{
    limiter::Limiter,
    queue::{QueueUsage, Queued},
    recent::RecentRequests,
};
use crate::{
    Capacity, Limits, NodeOptions, Refusal,
    api::{
        memory::Sender,
        permits::{Holder, Holdings, Lane, Permits, Quota, Waiter},
    },
    context::{Context, Load, ids::IdMap, quorums::Resize, waiters::AdmissionTimer},
    request::{Action, KeyRequest, TimeoutScale},
};

/// A request is rejected immediately if its expected time in the queue exceeds this fraction of its timeout.
const MAX_EXPECTED_WAIT: Fraction = Fraction(5, 8);
/// A request is rejected after it has been queued for this fraction of its timeout, because it needs the rest to run.
const MAX_WAIT: Fraction = Fraction(6, 8);
/// The typical request timeout, as a multiple of the target latency. Longer timeouts are capped at this when the
/// allowed queue time is computed.
const TIMEOUT_IN_TARGETS: u32 = 4;
/// Queued reads wait for this many free slots, or for an eighth of the limit if that is less.
const SLOTS_FOR_BATCH: usize = 64;
/// Long enough for the exchanges of a purge round.
const BACKGROUND_RUNS_FOR: Duration = Duration::from_secs(5);

const _: () = assert!(MAX_EXPECTED_WAIT.0 * MAX_WAIT.1 < MAX_WAIT.0 * MAX_EXPECTED_WAIT.1);
const _: () = assert!(MAX_WAIT.0 * TIMEOUT_IN_TARGETS <= MAX_WAIT.1 * (TIMEOUT_IN_TARGETS - 1));

/// A fraction of a timeout: numerator and denominator.
#[derive(Clone, Copy)]
struct Fraction(u32, u32);

impl Fraction {
    fn of(self, time: Duration) -> Duration {
        time * self.0 / self.1
    }
}

/// Admits, queues or rejects client requests.
#[derive(Debug)]
pub(crate) struct Admission {
    limiter: Limiter,
    slots: Permits<Queued>,
    queue: QueueUsage,
    /// The number of running scripts that have given up their slots.
    slow_scripts: Holdings,
    recent: RecentRequests,
    waits: Histogram,
    /// The running requests with a script, and when each gives up its slot; `None` once it has.
    scripts: IdMap<Option<Instant>>,
    /// Until this time, overload slows background work down but does not stop it.
    background_until: Option<Instant>,
}

impl Admission {
    pub(crate) fn new(options: &NodeOptions, limits: &Limits) -> Self {
        let limiter =
            Limiter::new(limits.min_admitted, options.max_in_flight, options.target_latency);
        Self {
            limiter,
            slots: Permits::default(),
            queue: QueueUsage::default(),
            slow_scripts: Holdings::default(),
            recent: RecentRequests::default(),
            waits: Histogram::default(),
            scripts: IdMap::default(),
            background_until: None,
        }
    }

    pub(crate) fn load(&self, now: Instant) -> Load {
        Load {
            is_overloaded: self.limiter.is_overloaded(now)
                && self.background_until.is_none_or(|until| until <= now),
            is_slow: self.limiter.is_slow(now),
            pause: self.limiter.pause(now),
            limit: self.limiter.limit(),
        }
    }

    /// Keeps hints and exchanges running for a while, because purging needs them. Clients can keep a node busy for ever.
    pub(crate) fn keep_background_running(&mut self, now: Instant) {
        self.background_until = Some(now + BACKGROUND_RUNS_FOR);
    }

    /// Whether a request was recently queued or rejected.
    pub(crate) fn is_overloaded(&self, now: Instant) -> bool {
        self.limiter.is_overloaded(now)
    }

    /// The current limit on concurrent requests.
    pub(crate) fn limit(&self) -> usize {
        self.limiter.limit()
    }

    /// Adapts the quorums of queued requests to a new layout.
    pub(crate) fn resize(&mut self, resize: Resize) {
        for Queued { body, .. } in self.slots.values_mut() {
            body.quorum = resize.quorum(body.quorum);
        }
    }

    pub(crate) fn queued(&self) -> usize {
        self.slots.waiting()
    }

    /// A histogram of the time that requests were queued before they were admitted.
    pub(crate) fn waits(&self) -> &Histogram {
        &self.waits
    }

    /// Whether enough requests are running that the driver should report the lag of its event loop.
    pub(crate) fn is_busy(&self) -> bool {
        self.limiter.is_busy()
    }

    /// Returns the request if it may start now. Otherwise returns `None`, and either rejects the request or queues it
    /// until [`next`](Self::next) returns it. `open` is the number of requests that the node has open.
    pub(crate) fn admit(
        &mut self,
        request: u64,
        body: KeyRequest,
        open: usize,
        cx: &mut Context<'_>,
    ) -> Option<KeyRequest> {
        let now = cx.now.instant;
        let holder = holder_of(request, body.has_script());
        if (!self.may_open(holder, open, cx.options) || buggify!(RefuseClient))
            && !Sender::of(request).is_batch()
        {
            refuse(request, cx);
            return None;
        }
        if self.queued() == 0 && !buggify!(QueueClient) {
            let quota = self.quota(holder, now);
            if self.slots.held.check(quota, holder, 1).is_ok() {
                self.slots.held.add(holder, 1);
                self.note_start(request, &body, Duration::ZERO, cx);
                return Some(body);
            }
            self.limiter.denied(now);
        }
        self.enqueue(holder, Queued { request, body, arrived: now, until: now }, cx);
        None
    }

    /// The quota for running requests, if `holder` is next.
    #[inline]
    fn quota(&mut self, holder: Holder, now: Instant) -> Quota {
        self.slots.held.soft_quota(self.limiter.limit_at(now), holder)
    }

    /// Whether the limit on open requests leaves room for one of `holder`.
    #[inline]
    fn may_open(&self, holder: Holder, open: usize, options: &NodeOptions) -> bool {
        if open < options.max_requests {
            return true;
        }
        let known = [&self.slots.held, &self.queue.requests, &self.slow_scripts];
        let own: usize = known.iter().map(|it| it.of(holder)).sum();
        let others = open.saturating_sub(known.iter().map(|it| it.total()).sum());
        // A fixed reserve is not enough: admitted transactions can exhaust it with their per-key operations.
        own + self.recent.share_of(holder, others)
            < self.slots.held.assured(options.max_requests, holder)
    }

    /// Queues a request and sets the end of its wait, or rejects it.
    fn enqueue(&mut self, holder: Holder, mut queued: Queued, cx: &mut Context<'_>) {
        if self.limiter.is_at_minimum() {
            cx.note_full(Capacity::MinAdmitted);
        }
        let timeout = queued.body.timeout;
        let now = cx.now.instant;
        // A write that starts too late to finish would have an unknown outcome.
        let spare =
            timeout.saturating_sub(queued.body.round_trips() * cx.distances.to_majority(cx.id));
        queued.until += if queued.keeps_timeout() {
            TimeoutScale::MAX.timeout(timeout)
        } else if queued.is_batch_item() {
            MAX_WAIT.of(spare)
        } else if self.has_room(holder, queued.bytes(), cx)
            && self.is_wait_short(holder, timeout, cx.options, now)
        {
            MAX_WAIT.of(capped(spare, cx.options))
        } else {
            return refuse(queued.request, cx);
        };
        let waiter = Waiter { id: cx.fresh_id(), holder, amount: 1, value: queued };
        cx.set_timer(waiter.value.until, AdmissionTimer::Queued(waiter.id));
        self.queue.add(&waiter);
        self.slots.push(waiter);
    }

    /// Whether the queue has room for a request of `holder` with this size.
    fn has_room(&self, holder: Holder, bytes: usize, cx: &mut Context<'_>) -> bool {
        if self.queue.bytes.check(Quota::above(cx.limits.queued_bytes), holder, bytes).is_err() {
            cx.note_full(Capacity::QueuedBytes);
            return false;
        }
        let running = &self.slots.held;
        let queued = &self.queue.requests;
        let max = cx.options.max_in_flight;
        running.total() + queued.total() < max
            || running.of(holder) + queued.of(holder) < queued.assured(max, holder)
    }

    /// Applies the rules for a new request to a whole batch, whose items each have this much `time`.
    pub(crate) fn admits_batch(
        &self,
        sender: Sender,
        time: Duration,
        open: usize,
        options: &NodeOptions,
        now: Instant,
    ) -> bool {
        let holder = Holder::new(sender.token(), Lane::Batch);
        self.may_open(holder, open, options) && self.is_wait_short(holder, time, options, now)
    }

    /// Admits a request of the node itself, whatever the load is.
    pub(crate) fn admit_at_once(&mut self, request: u64) {
        self.slots.held.add(holder_of(request, false), 1);
        self.limiter.entered(1);
    }

    /// Admits as many of `reads` as may start now, and returns their number. The others go to [`admit`](Self::admit).
    pub(crate) fn admit_many(
        &mut self,
        reads: &[(u64, Key)],
        options: &NodeOptions,
        now: Instant,
    ) -> usize {
        if self.queued() > 0 {
            return 0;
        }
        let free = self.limiter.limit_at(now).saturating_sub(self.limiter.running());
        let admitted = &reads[..free.min(reads.len())];
        for alike in admitted.chunk_by(|(a, _), (b, _)| Sender::of(*a) == Sender::of(*b)) {
            let holder = holder_of(alike[0].0, false);
            self.slots.held.add(holder, alike.len());
            self.recent.add(holder, alike.len(), options.max_requests);
        }
        self.limiter.entered(admitted.len());
        admitted.iter().for_each(|_| self.waits.add(Duration::ZERO));
        admitted.len()
    }

    /// Whether a new request would start early enough for its `timeout`. Its expected wait is the greater of the longest current
    /// wait of its holder, and the time that the limiter needs to work off the requests ahead of it.
    fn is_wait_short(
        &self,
        holder: Holder,
        timeout: Duration,
        options: &NodeOptions,
        now: Instant,
    ) -> bool {
        let waited =
            self.slots.oldest_of(holder).map(|it| now.saturating_duration_since(it.arrived));
        let expected =
            waited.unwrap_or_default().max(self.limiter.time_for(self.slots.ahead_of(holder)));
        expected <= MAX_EXPECTED_WAIT.of(capped(timeout, options))
    }

    /// Whether a read is next in the queue, and too few slots are free for a batch.
    pub(crate) fn lacks_slots_for_batch(&self) -> bool {
        let wanted = SLOTS_FOR_BATCH.min(self.limit() / 8).min(self.slots.waiting());
        let free = self.limit().saturating_sub(self.limiter.running());
        (1..wanted).contains(&free)
            && self.slots.next().is_some_and(|next| next.value.body.action == Action::Read)
    }

    /// Dequeues the next request if a slot is free, and subtracts its queue time from its timeout. Rejects requests
    /// that have waited too long.
    pub(crate) fn next(&mut self, cx: &mut Context<'_>) -> Option<(u64, KeyRequest)> {
        let now = cx.now.instant;
        while let Some(&Waiter { id, holder, value: Queued { until, .. }, .. }) = self.slots.next()
        {
            if until <= now {
                cx.clear_timer(until, AdmissionTimer::Queued(id));
                self.waited_too_long(id, cx);
                continue;
            }
            if buggify!(QueueClient) {
                return None;
            }
            let quota = self.quota(holder, now);
            let Some(waiter) = self.slots.grant(quota) else {
                self.limiter.denied(now);
                return None;
            };
            cx.clear_timer(until, AdmissionTimer::Queued(id));
            self.queue.release(&waiter);
            let mut queued = waiter.value;
            let waited = now.saturating_duration_since(queued.arrived);
            if !queued.keeps_timeout() {
                queued.body.timeout -= waited;
            }
            self.note_start(queued.request, &queued.body, waited, cx);
            return Some((queued.request, queued.body));
        }
        None
    }

    /// Rejects a request that has reached its maximum wait.
    pub(crate) fn waited_too_long(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(waiter) = self.slots.remove(id) {
            self.queue.release(&waiter);
            refuse(waiter.value.request, cx);
        }
    }

    /// Records that this node is taking part in a client request, even if a peer coordinates it.
    pub(crate) fn serves(&mut self, now: Instant) {
        self.limiter.serves(now);
    }

    #[inline]
    fn note_start(
        &mut self,
        request: u64,
        body: &KeyRequest,
        waited: Duration,
        cx: &mut Context<'_>,
    ) {
        self.limiter.entered(1);
        self.recent.add(holder_of(request, body.has_script()), 1, cx.options.max_requests);
        self.waits.add(waited);
        if body.has_script() {
            let at = cx.now.instant + cx.options.target_latency / 2;
            cx.set_timer(at, AdmissionTimer::SlowScript(request));
            self.scripts.insert(request, Some(at));
        }
    }

    /// Releases the slot of a script that is still running. It may wait for a worker for seconds, which costs the event loop nothing,
    /// and a few dozen such requests would keep all others out. It still counts as open.
    pub(crate) fn release_slow_script(&mut self, request: u64) {
        if self.scripts.get_mut(&request).and_then(Option::take).is_some() {
            self.slow_scripts.add(holder_of(request, true), 1);
            self.release(holder_of(request, true));
        }
    }

    /// Releases the slot of a request that has ended, unless it has given that up.
    pub(crate) fn ended(&mut self, request: u64, cx: &mut Context<'_>) {
        match self.scripts.remove(&request) {
            Some(None) => self.slow_scripts.release(holder_of(request, true), 1),
            Some(Some(at)) => {
                cx.clear_timer(at, AdmissionTimer::SlowScript(request));
                self.release(holder_of(request, true));
            }
            None => self.left(request),
        }
    }

    /// Releases a slot. A request that may have a script needs [`ended`](Self::ended).
    #[inline]
    pub(crate) fn left(&mut self, request: u64) {
        self.release(holder_of(request, false));
    }

    #[inline]
    fn release(&mut self, holder: Holder) {
        self.slots.held.release(holder, 1);
        self.limiter.left();
    }

    pub(crate) fn verify(&self) {
        assert_eq!(
            self.slots.held.total(),
            self.limiter.running(),
            "a slot was released for the wrong holder"
        );
        assert!(
            self.queue.requests.total() <= self.queued(),
            "a place in the queue was not released"
        );
    }

    /// Records the latency of a successful request.
    pub(crate) fn succeeded(&mut self, took: Duration) {
        self.limiter.succeeded(took);
    }

    /// Records a timeout. It counts as a sign of overload only if requests are queued and all peers are up.
    ///
    /// The latencies of successful requests would not reveal that overload: a request that was queued has little time
    /// left, so only the fast ones succeed.
    pub(crate) fn timed_out(&mut self, peers: &Membership<NodeId>) {
        if self.slots.waiting() > 0 && peers.iter().all(|(_, state)| state == PeerState::Up) {
            self.limiter.timed_out();
        }
    }

    /// Records the lag of the driver's event loop.
    pub(crate) fn lagged(&mut self, by: Duration) {
        self.limiter.lagged(by);
    }
}

const fn holder_of(request: u64, has_script: bool) -> Holder {
    let sender = Sender::of(request);
    let lane = match (has_script, sender.is_batch()) {
        (true, _) => Lane::Script,
        (false, true) => Lane::Batch,
        (false, false) => Lane::Ordinary,
    };
    Holder::new(sender.token(), lane)
}

/// Caps a timeout, so that clients with long timeouts cannot build up a long queue that delays everyone else.
fn capped(timeout: Duration, options: &NodeOptions) -> Duration {
    timeout.min(TIMEOUT_IN_TARGETS * options.target_latency)
}

fn refuse(request: u64, cx: &mut Context<'_>) {
    cx.counters.refused_overloaded += 1;
    cx.reply(request, Refusal::Overloaded);
}
