//! Coordinates client requests: sends them to the replicas, feeds the responses to the [`Put`](quorate_quorum::Put) and
//! [`Get`](quorate_quorum::Get) state machines, and replies.

mod contention;
mod erasure;
mod expiry;
mod extra_owners;
mod forward;
mod hedge;
mod hold;
mod issue;
mod leave_rounds;
mod pending;
mod queue;
mod read;
mod retry;
mod round;
mod round_record;
mod swap;
mod take_back;
mod version_wait;
mod wait_for_owners;
mod write;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use quorate_planted::{buggify, planted};
use quorate_quorum::{GetEvent, Owners, PutEvent, Quorum, SwapEvent, internal::Tickets};
use quorate_record::{Hint, Key, MAX_EXPIRY_MS, NodeId};
use quorate_ring::Ring;

use self::{
    erasure::Erasures,
    extra_owners::{ExtraOwners, exceeds_majority},
    forward::Forwarding,
    hedge::HedgePolicy,
    hold::Holds,
    issue::Issue,
    pending::PendingOperation,
    queue::KeyQueues,
    read::Read,
    swap::RunningSwap,
    take_back::Overdue,
    version_wait::VersionWait,
    wait_for_owners::OwnersWait,
    write::{Entry, Write},
};
pub(crate) use self::{
    expiry::{first_expiry_ms, without_expired},
    hedge::is_hanging,
    read::HandedOverRead,
    write::{HandedOverWrite, is_too_far_ahead},
};
use crate::{
    Expiry, Limits, Operation, Refusal, Reply, RoundCounters,
    context::{
        Context, HintWaiter,
        ids::IdMap,
        quorums::{Resize, adapted},
        routing::{Timer, Waiter},
    },
    request::KeyRequest,
};

/// The client requests that this node coordinates.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    writes: IdMap<Box<Write>>,
    reads: IdMap<Box<Read>>,
    /// Writes with a context that wait for their dot.
    issues: IdMap<Box<Issue>>,
    /// Writes that have met their quorum and whose clients wait for all owners.
    owners_waits: IdMap<OwnersWait>,
    /// The queued or forwarded writes that need more than a majority, by client request id.
    extra_owners: IdMap<ExtraOwners>,
    version_waits: VecDeque<VersionWait>,
    /// The runs of CASPaxos, by id.
    swaps: IdMap<Box<RunningSwap>>,
    queues: KeyQueues,
    forwarding: Forwarding,
    overdue: Overdue,
    tickets: Tickets,
    holds: Holds,
    erasures: Erasures,
    round_counters: RoundCounters,
    hedge: HedgePolicy,
    reports: VecDeque<Report>,
}

/// An event for other parts. The node polls these after each call of the coordinator.
#[derive(Debug, PartialEq)]
pub(crate) enum Report {
    /// A request no longer counts as running.
    Left,
    /// A request has succeeded after this time, not counting the distance to its replicas.
    Succeeded { took: Duration },
    /// A request has timed out.
    TimedOut,
    /// The response to a request that was sent to a peer at this time is overdue.
    Overdue { peer: NodeId, sent: Instant },
    /// An attempt to [settle a key](Coordinator::settle_key) has ended.
    Settled { key: Key, is_success: bool },
    /// A hint must be stored for a replica that did not respond.
    KeepHint { hint: Hint, waiter: HintWaiter },
}

impl Coordinator {
    /// `seed` must differ from that of every other start of any node.
    pub(crate) fn new(limits: &Limits, seed: u64) -> Self {
        Self {
            hedge: HedgePolicy::new(limits.hedge_burst),
            tickets: Tickets::new(seed),
            ..Self::default()
        }
    }

    pub(crate) fn poll_report(&mut self) -> Option<Report> {
        self.reports.pop_front()
    }

    /// The number of open requests, including those that are still finishing after their reply.
    pub(crate) fn open_requests(&self) -> usize {
        let running = self.writes.len() + self.reads.len() + self.issues.len();
        let waiting = self.version_waits.len();
        // A running round is counted by its operations.
        let swaps = self.swaps.len().saturating_sub(self.queues.rounds());
        let operations =
            self.queues.len() + self.forwarding.len() + self.overdue.waiting_operations();
        running + waiting + self.owners_waits.len() + swaps + operations
    }

    pub(crate) const fn round_counters(&self) -> RoundCounters {
        self.round_counters
    }

    /// The id of the client request that a call belongs to.
    pub(crate) fn client_request_of(&self, waiter: Waiter) -> Option<u64> {
        match waiter {
            Waiter::Write { id, .. } => self.writes.get(&id).map(|write| write.request),
            Waiter::Issue { id } | Waiter::IssuerPing { id } => {
                self.issues.get(&id).map(|issue| issue.request)
            }
            Waiter::Read { id } => self.reads.get(&id).map(|read| read.request),
            Waiter::Forward { id } => self.forwarding.request_of(id),
            _ => None,
        }
    }

    /// Starts a request that was admitted.
    pub(crate) fn start(&mut self, request: u64, mut body: KeyRequest, cx: &mut Context<'_>) {
        if let Err(why) = resolve_ttl(&mut body, cx) {
            cx.counters.refused_clock_ahead += 1;
            return self.reply(request, why, cx);
        }
        if let Some(context) = body.extras.as_mut().and_then(|extras| extras.context.take()) {
            return self.start_issue(request, body, context, cx);
        }
        if body.operation == Operation::Get {
            return self.start_read(request, body, cx);
        }
        let extras = body.extras.as_ref();
        let needs_round = extras.is_some_and(|it| it.condition.is_some() || it.update.is_some());

        if needs_round {
            cx.counters.writes += 1;
            return self.route(PendingOperation::of(request, body, cx.now.instant), cx);
        }
        let may_join = forward::may_join_round(&body, cx);
        if may_join && !exceeds_majority(body.quorum) && self.is_contended(&body.key, cx) {
            cx.counters.writes += 1;
            return self.start_in_round(request, body, Entry::Announced, cx);
        }
        let entry = match may_join {
            true if cx.stores_results => Entry::Announced,
            true if !cx.owns(cx.id, &body.key) => Entry::MaybeContended,
            _ => Entry::New,
        };
        let deadline = cx.now.instant + body.timeout;
        self.start_write(request, body, deadline, entry, cx);
    }

    /// Counts a new read, which adds to the hedging budget.
    pub(crate) fn count_read(&mut self) {
        self.hedge.earn();
    }

    /// How long a read with this much time left waits for a response before it hedges.
    pub(crate) fn hedge_after(&self, time_left: Duration) -> Duration {
        let delay = self.hedge.delay(time_left);
        if buggify!(HedgeAtOnce) { Duration::ZERO } else { delay }
    }

    /// Whether a read may hedge now.
    pub(crate) fn may_hedge(&self) -> bool {
        self.hedge.may_spend()
    }

    /// Takes a hedge from the budget, for a request that the fast path starts again with all replicas.
    pub(crate) fn spend_hedge(&mut self) {
        self.hedge.spend();
    }

    /// Records the response time of a fast-path read.
    pub(crate) fn compared(&mut self, took: Duration) {
        self.hedge.answered(took);
    }

    /// Stops using the promises of earlier rounds, because the owners change.
    pub(crate) fn forget_held_promises(&mut self) {
        self.holds.forget_records();
    }

    /// Restarts the current round of each open request with the new owners. Deadlines do not change.
    pub(crate) fn relocate(&mut self, resize: Resize, cx: &mut Context<'_>) {
        for wait in &mut self.version_waits {
            if let VersionWait::First { body, .. } = wait {
                body.quorum = resize.quorum(body.quorum);
            }
        }
        self.extra_owners.values_mut().for_each(|it| it.resize(resize));
        for id in sorted(self.issues.keys()) {
            self.relocate_issue(id, resize, cx);
        }
        for id in sorted(self.writes.keys()) {
            self.relocate_write(id, resize, cx);
        }
        for id in sorted(self.reads.keys()) {
            self.relocate_read(id, resize, cx);
        }
        for id in sorted(self.owners_waits.keys()) {
            self.relocate_owners_wait(id, resize, cx);
        }
        for id in sorted(self.swaps.keys()) {
            self.relocate_swap(id, cx);
        }
    }

    /// Discards the responses that open requests have received from `node`.
    pub(crate) fn void_responses(&mut self, node: NodeId, cx: &mut Context<'_>) {
        self.holds.forget_records();
        self.owners_waits.values_mut().for_each(|wait| wait.recount(cx));
        for id in sorted(self.writes.keys()) {
            self.write_event(id, PutEvent::Void { from: node }, cx);
        }
        for id in sorted(self.reads.keys()) {
            self.read_event(id, GetEvent::Void { from: node }, cx);
        }
        for id in sorted(self.swaps.keys()) {
            self.swap_event(id, SwapEvent::Void { from: node }, cx);
        }
    }

    /// A peer was marked down. Contended requests continue without it.
    pub(crate) fn peer_down(&mut self, cx: &mut Context<'_>) {
        for id in sorted(self.swaps.keys()) {
            self.skip_down_owners(id, cx);
        }
        for id in sorted(self.reads.keys()) {
            self.resume_read(id, cx);
        }
    }

    /// Replies to an admitted request.
    fn reply(&mut self, request: u64, reply: impl Into<Reply>, cx: &mut Context<'_>) {
        self.reports.push_back(Report::Left);
        cx.reply(request, reply);
    }

    /// Reports the peers of these pending calls as overdue. Reads contact them last until they respond again.
    fn report_overdue(&mut self, calls: &[u64], cx: &Context<'_>) {
        let unanswered = calls.iter().filter_map(|&call| cx.unanswered(call));
        self.reports.extend(unanswered.map(|(peer, sent)| Report::Overdue { peer, sent }));
    }
}

/// Turns the TTL of a write into an expiry time.
///
/// # Errors
/// [`Refusal::ClockAhead`] if this node cannot tell the Unix time.
pub(crate) fn resolve_ttl(body: &mut KeyRequest, cx: &Context<'_>) -> Result<(), Refusal> {
    let Some(extras) = &mut body.extras else { return Ok(()) };
    if let Some(Expiry::AfterMs(ttl_ms)) = extras.expiry {
        let now_ms = cx.unix_time(body.quorum.w()).agreed_ms().ok_or(Refusal::ClockAhead)?;
        extras.expiry = Some(Expiry::AtMs(now_ms.saturating_add(ttl_ms).min(MAX_EXPIRY_MS)));
    }
    Ok(())
}

/// Whether the fast path has already sent this request to a node. Returns true only once for each node.
fn was_sent(already_sent: &mut Vec<NodeId>, node: NodeId) -> bool {
    let place = already_sent.iter().position(|asked| *asked == node);
    place.map(|place| already_sent.remove(place)).is_some()
}

/// The owners, fallbacks and quorum for a request. During a layout change, the request needs a quorum in both layouts.
fn participants(key: &Key, quorum: Quorum, is_write: bool, cx: &Context<'_>) -> Owners<NodeId> {
    if quorum.is_local() {
        return cx.local_participants(quorate_ring::token(key.as_bytes()), is_write);
    }
    let Some(change) = &cx.epoch.change else {
        return Owners::of_one(&preference(key, cx), adapted(quorum, cx.ring.owners()))
            .without(&cx.epoch.suspended);
    };
    let token = quorate_ring::token(key.as_bytes());
    let owners = |ring: &Ring<NodeId>| -> Vec<NodeId> {
        let owners = ring.owners_of(token).copied();
        owners.filter(|owner| !change.placement.is_lost(*owner)).collect()
    };
    let rings = [cx.ring, change.placement.after().unwrap_or(cx.ring)];
    let [before, after] = rings.map(owners);
    let is_fallback = |node: &NodeId| {
        change.keepers.contains(node) && !before.contains(node) && !after.contains(node)
    };
    let mut ring = cx.ring;
    planted!(JoiningHoldsHints, ring = rings[1]);
    let fallbacks = ring.preference(token).copied().filter(is_fallback);
    let fallbacks: Vec<NodeId> = fallbacks.take(2 * cx.ring.owners()).collect();
    let before = (&before[..], adapted(quorum, cx.ring.owners()));
    let after = (&after[..], change.resize.quorum(quorum));
    planted!(
        ReadsOfEarlierOwners,
        if !is_write {
            return Owners::of_one(before.0, before.1);
        }
    );
    planted!(
        WritesOfEarlierOwners,
        if is_write {
            return Owners::of_one(before.0, before.1);
        }
    );
    planted!(
        WritesOfLaterOwners,
        if is_write {
            return Owners::of_one(after.0, after.1);
        }
    );
    planted!(OneQuorumForBoth, {
        let new = after.0.iter().filter(|owner| !before.0.contains(owner));
        let all: Vec<NodeId> = before.0.iter().chain(new).copied().collect();
        let majority = Quorum::majority(all.len());
        if let Ok(quorum) = Quorum::new(all.len(), majority, majority, before.1.sloppy()) {
            return Owners::of_one(&all, quorum);
        }
    });
    Owners::of_two(before, after, fallbacks)
}

/// The owners of a key, then fallbacks in ring order: enough to replace every owner twice. Listing all nodes of a large cluster
/// would cost more than the request.
fn preference(key: &Key, cx: &Context<'_>) -> Vec<NodeId> {
    let owners = cx.ring.owners();
    let mut nodes = Vec::with_capacity(cx.ring.nodes().len().min(3 * owners));
    let mut usable = 0;
    for &node in cx.ring.preference_of_key(key.as_bytes()) {
        if usable == 3 * owners {
            break;
        }
        if nodes.len() >= owners && cx.is_suspended(node) {
            continue;
        }
        usable += usize::from(nodes.len() < owners || !cx.is_marked_down(node));
        nodes.push(node);
    }
    nodes
}

/// How long to wait for a node before a fallback is used: long enough that this is rare, and short enough that the fallback can
/// still respond in time.
fn patience(timeout: Duration) -> Duration {
    if buggify!(NoPatience) { Duration::from_millis(1) } else { max_wait_for_node(timeout) }
}

/// The longest wait for one node that leaves as much time for another.
pub(crate) fn max_wait_for_node(time_left: Duration) -> Duration {
    time_left / 2
}

fn replace_timer(earlier: Option<Instant>, at: Instant, timer: Timer, cx: &mut Context<'_>) {
    match earlier {
        Some(earlier) if earlier == at => return,
        Some(earlier) => cx.clear_timer(earlier, timer),
        None => {}
    }
    cx.set_timer(at, timer);
}

fn sorted<'a>(ids: impl Iterator<Item = &'a u64>) -> Vec<u64> {
    let mut ids: Vec<u64> = ids.copied().collect();
    ids.sort_unstable();
    ids
}

#[cfg(test)]
mod tests;
