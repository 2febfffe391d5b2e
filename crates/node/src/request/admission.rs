//! Admission control: limits how many client requests run at once, and queues or rejects the others.

mod background;
mod limiter;
mod queue;

use std::time::{Duration, Instant};

use quorate_histogram::Histogram;
use quorate_membership::{Membership, PeerState};
use quorate_planted::buggify;
use quorate_record::NodeId;

use self::{
    limiter::Limiter,
    queue::{Queue, Queued},
};
use crate::{
    Capacity, Limits, NodeOptions, Refusal,
    context::{Context, Load, ids::IdMap, quorums::Resize, routing::Timer},
    request::{Action, KeyRequest},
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
    queue: Queue,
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
            queue: Queue::default(),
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
        self.queue.resize(resize);
    }

    pub(crate) fn queued(&self) -> usize {
        self.queue.len()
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
        if open >= cx.options.max_requests || buggify!(RefuseClient) {
            refuse(request, cx);
            return None;
        }
        if self.queue.len() == 0 && !buggify!(QueueClient) && self.limiter.enter(now) {
            self.waits.add(Duration::ZERO);
            self.note_start(request, &body, cx);
            return Some(body);
        }
        if self.limiter.is_at_minimum() {
            cx.note_full(Capacity::MinAdmitted);
        }
        // Cap the timeout, so that clients with long timeouts cannot build up a long queue that delays everyone else.
        let time = body.timeout.min(TIMEOUT_IN_TARGETS * cx.options.target_latency);
        // A write that starts too late to finish would have an unknown outcome.
        let needed = body.round_trips() * cx.distances.to_majority(cx.id);
        let max_wait = MAX_WAIT.of(time.min(body.timeout.saturating_sub(needed)));
        let queued = Queued { request, body, arrived: now, until: now + max_wait };
        let is_too_large = self.queue.bytes_with(&queued) > cx.limits.queued_bytes;
        if is_too_large {
            cx.note_full(Capacity::QueuedBytes);
        }
        let is_full =
            is_too_large || self.limiter.running() + self.queue.len() >= cx.options.max_in_flight;
        if is_full || self.expected_wait(now) > MAX_EXPECTED_WAIT.of(time) {
            refuse(request, cx);
            return None;
        }
        let id = cx.fresh_id();
        cx.set_timer(queued.until, Timer::Queued(id));
        self.queue.push(id, queued);
        None
    }

    /// Admits as many of `wanted` requests as may start now, and returns their number. The others go to [`admit`](Self::admit).
    pub(crate) fn admit_many(&mut self, wanted: usize, now: Instant) -> usize {
        if self.queue.len() > 0 {
            return 0;
        }
        let admitted = self.limiter.enter_many(wanted, now);
        (0..admitted).for_each(|_| self.waits.add(Duration::ZERO));
        admitted
    }

    /// Estimates how long a new request would be queued: the greater of the oldest queued request's wait so far, and
    /// the time that the limiter needs to work off the current queue.
    fn expected_wait(&self, now: Instant) -> Duration {
        let waited =
            self.queue.first().map(|(_, first)| now.saturating_duration_since(first.arrived));
        waited.unwrap_or_default().max(self.limiter.time_for(self.queue.len()))
    }

    /// Whether a read is next in the queue, and too few slots are free for a batch.
    pub(crate) fn lacks_slots_for_batch(&self) -> bool {
        let wanted = SLOTS_FOR_BATCH.min(self.limit() / 8).min(self.queue.len());
        let free = self.limit().saturating_sub(self.limiter.running());
        (1..wanted).contains(&free)
            && self.queue.first().is_some_and(|(_, first)| first.body.action == Action::Read)
    }

    /// Dequeues the next request if a slot is free, and subtracts its queue time from its timeout. Rejects requests
    /// that have waited too long.
    pub(crate) fn next(&mut self, cx: &mut Context<'_>) -> Option<(u64, KeyRequest)> {
        let now = cx.now.instant;
        while let Some((id, first)) = self.queue.first() {
            let until = first.until;
            let is_late = until <= now;
            if !is_late && (buggify!(QueueClient) || !self.limiter.enter(now)) {
                return None;
            }
            cx.clear_timer(until, Timer::Queued(id));
            if is_late {
                self.waited_too_long(id, cx);
                continue;
            }
            let Queued { request, mut body, arrived, .. } = self.queue.remove(id)?;
            let waited = now.saturating_duration_since(arrived);
            self.waits.add(waited);
            body.timeout -= waited;
            self.note_start(request, &body, cx);
            return Some((request, body));
        }
        None
    }

    /// Rejects a request that has reached its maximum wait.
    pub(crate) fn waited_too_long(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(Queued { request, .. }) = self.queue.remove(id) {
            refuse(request, cx);
        }
    }

    /// Records that this node is taking part in a client request, even if a peer coordinates it.
    pub(crate) fn serves(&mut self, now: Instant) {
        self.limiter.serves(now);
    }

    fn note_start(&mut self, request: u64, body: &KeyRequest, cx: &mut Context<'_>) {
        if body.has_script() {
            let at = cx.now.instant + cx.options.target_latency / 2;
            cx.set_timer(at, Timer::SlowScript(request));
            self.scripts.insert(request, Some(at));
        }
    }

    /// Releases the slot of a script that is still running. It may wait for a worker for seconds, which costs the event loop nothing,
    /// and a few dozen such requests would keep all others out. It still counts as open.
    pub(crate) fn release_slow_script(&mut self, request: u64) {
        if self.scripts.get_mut(&request).and_then(Option::take).is_some() {
            self.left();
        }
    }

    /// Releases the slot of a request that has ended, unless it has given that up.
    pub(crate) fn ended(&mut self, request: u64, cx: &mut Context<'_>) {
        match self.scripts.remove(&request) {
            Some(None) => return,
            Some(Some(at)) => cx.clear_timer(at, Timer::SlowScript(request)),
            None => {}
        }
        self.left();
    }

    /// Releases a slot. A request that may have a script needs [`ended`](Self::ended).
    pub(crate) fn left(&mut self) {
        self.limiter.left();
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
        if self.queue.len() > 0 && peers.iter().all(|(_, state)| state == PeerState::Up) {
            self.limiter.timed_out();
        }
    }

    /// Records the lag of the driver's event loop.
    pub(crate) fn lagged(&mut self, by: Duration) {
        self.limiter.lagged(by);
    }
}

fn refuse(request: u64, cx: &mut Context<'_>) {
    cx.counters.refused_overloaded += 1;
    cx.reply(request, Refusal::Overloaded);
}

#[cfg(test)]
mod tests {
    use quorate_quorum::Quorum;

    use super::*;
    use crate::{
        request::Action,
        testing::{MS, Surroundings, key},
    };

    fn read() -> KeyRequest {
        KeyRequest {
            key: key("cat"),
            action: Action::Read,
            quorum: Quorum::new(3, 2, 2, true).unwrap(),
            mode: crate::request::header::Mode::Plain,
            wait_for_owners: false,
            scale: crate::request::TimeoutScale::FIXED,
            extras: None,
            timeout: MS * 800,
        }
    }

    /// Creates an `Admission` whose two slots are both taken. `max_in_flight` limits running and queued requests
    /// together.
    fn admission(surroundings: &mut Surroundings, max_in_flight: usize) -> Admission {
        let mut admission = Admission::new(
            &NodeOptions { max_in_flight: 2, ..NodeOptions::default() },
            &Limits::default(),
        );
        surroundings.options().max_in_flight = max_in_flight;
        for request in [1, 2] {
            assert!(admission.admit(request, read(), 0, &mut surroundings.context()).is_some());
        }
        admission
    }

    #[test]
    fn a_slow_script_gives_up_its_slot_once() {
        let mut surroundings = Surroundings::new(3);
        let mut admission = admission(&mut surroundings, 9);
        let cx = &mut surroundings.context();
        let eval = quorate_redis::Command::new(["EVAL", "", "1", "k"].map(Into::into).into());
        let operation = quorate_redis::Operation::new("k".into(), vec![eval.unwrap()]).unwrap();
        let action = Action::Update(crate::Update::Redis(operation.into()));
        for (request, body) in [(3, KeyRequest { action, ..read() }), (4, read()), (5, read())] {
            admission.admit(request, body, 0, cx);
        }
        admission.ended(1, cx);
        assert_eq!(admission.next(cx).map(|it| it.0), Some(3));
        assert!(admission.next(cx).is_none());
        admission.release_slow_script(3);
        assert_eq!(admission.next(cx).map(|it| it.0), Some(4));
        admission.ended(3, cx);
        assert!(admission.next(cx).is_none());
    }

    #[test]
    fn requests_wait_for_their_turn_and_get_what_is_left_of_their_time() {
        let mut surroundings = Surroundings::new(3);
        let mut admission = admission(&mut surroundings, 4);
        for request in [3, 4] {
            assert!(admission.admit(request, read(), 0, &mut surroundings.context()).is_none());
        }
        assert_eq!((admission.queued(), surroundings.actions()), (2, vec![]));
        assert!(admission.next(&mut surroundings.context()).is_none(), "two are running");
        surroundings.pass(MS * 10);
        admission.left();
        let (request, body) = admission.next(&mut surroundings.context()).expect("there is room");
        assert_eq!((request, body.timeout), (3, MS * 790));
        let waits = admission.waits();
        assert_eq!((waits.count(), waits.sum()), (3, MS * 10), "two did not wait");
        assert!(admission.next(&mut surroundings.context()).is_none());
    }

    #[test]
    fn a_request_without_room_in_the_queue_is_refused_at_once() {
        let mut surroundings = Surroundings::new(3);
        let mut admission = admission(&mut surroundings, 2);
        assert!(admission.admit(3, read(), 0, &mut surroundings.context()).is_none());
        let reply = Box::new(Refusal::Overloaded.into());
        assert_eq!(surroundings.actions(), [crate::Output::Reply { request: 3, reply }]);
        assert_eq!(surroundings.counters().refused_overloaded, 1);
    }

    #[test]
    fn a_write_is_refused_while_the_queued_values_leave_no_room_for_it() {
        let mut surroundings = Surroundings::new(3);
        let mut admission = admission(&mut surroundings, 10);
        surroundings.limits().queued_bytes = 7;
        let write = || KeyRequest { action: Action::Put("meow".into()), ..read() };
        for (request, body) in [(3, write()), (4, write()), (5, read())] {
            admission.admit(request, body, 0, &mut surroundings.context());
        }
        assert_eq!(surroundings.replies(), [(4, Refusal::Overloaded.into())]);
        assert_eq!(surroundings.times_full(Capacity::QueuedBytes), 1);

        admission.left();
        assert!(admission.next(&mut surroundings.context()).is_some());
        admission.admit(6, write(), 0, &mut surroundings.context());
        assert_eq!((admission.queued(), surroundings.replies()), (2, vec![]));
    }

    #[test]
    fn a_request_that_has_waited_too_long_is_refused() {
        let mut surroundings = Surroundings::new(3);
        let mut admission = admission(&mut surroundings, 4);
        admission.admit(3, read(), 0, &mut surroundings.context());
        surroundings.pass(MS * 600);
        admission.left();
        assert!(admission.next(&mut surroundings.context()).is_none());
        assert_eq!((admission.queued(), surroundings.actions().len()), (0, 1));
    }
}
