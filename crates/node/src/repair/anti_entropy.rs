//! Anti-entropy: runs exchanges with the peers that share ranges with this node, one at a time with each.

mod moving;
mod running;
mod serving;

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_antientropy::{
    Differing, ExchangeAction, ExchangeOutcome, ExchangeReport, Limits, Ranges, Rounds,
    RoundsStats, SKETCH_CELLS, Summary, bucket_span,
};
use quorate_planted::planted;
use quorate_quorum::Failure;
use quorate_record::{NodeId, Timestamp};
use quorate_ring::Ring;

use self::running::{Direction, Running, Step};
pub(crate) use self::serving::buckets_digested;
use crate::{
    Capacity, MAX_ITEMS, NodeOptions, PeerRequest, PeerResponse, Refusal, StoreOp,
    context::{
        Context,
        waiters::{Question, RepairStore},
    },
};

/// The timeout of one request of an exchange. After it, the exchange is aborted.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long no exchange is prioritised after one was aborted.
const HELD_FOR: Duration = Duration::from_millis(200);
/// The interval for the exchanges that other parts need, if anti-entropy is disabled.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);

/// The first pause of an exchange when one side is overloaded. It doubles up to [`MAX_WAIT`].
const MIN_WAIT: Duration = Duration::from_millis(50);
const MAX_WAIT: Duration = Duration::from_secs(1);

/// An exchange is aborted after this many consecutive pauses.
const MAX_WAITS: u32 = 30;

#[derive(Debug)]
pub(crate) struct AntiEntropy {
    co_owned: BTreeMap<NodeId, CoOwned>,
    schedule: Rounds<NodeId>,
    /// Whether exchanges start periodically, and not only when another part needs one.
    is_on: bool,
    /// No exchange is prioritised before this.
    held_until: Option<Instant>,
    limits: Limits,
    running: BTreeMap<NodeId, Running>,
    compared: BTreeMap<NodeId, Comparison>,
}

/// The ranges that this node and a peer both own.
#[derive(Clone, Debug)]
struct CoOwned(Arc<Ranges>);

/// The result of the latest exchange with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The time of the result, in milliseconds since the Unix epoch.
    pub as_of_ms: u64,
    /// Since when every exchange has had the same value of `equal`, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Whether nothing differed.
    pub equal: bool,
    /// The number of keys that were found to differ. They are transferred next, or already have been.
    pub differing: u64,
    /// Whether `differing` is complete; if not, more keys may differ.
    pub complete: bool,
}

/// Peers that other parts need an exchange with.
#[derive(Debug)]
pub(crate) struct Wanted {
    /// To recover this node. These begin even if the node is overloaded.
    pub(crate) for_recovery: Vec<NodeId>,
    /// To purge tombstones.
    pub(crate) for_purge: Vec<NodeId>,
}

/// An exchange that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) peer: NodeId,
    pub(crate) id: u64,
    /// Both sides now have the same records.
    pub(crate) is_complete: bool,
    /// The exchange was aborted.
    pub(crate) is_aborted: bool,
    /// The exchange has covered all ranges that the two nodes share.
    pub(crate) covers_all_ranges: bool,
}

impl CoOwned {
    fn within(&self, span: &RangeInclusive<u64>) -> Vec<RangeInclusive<u64>> {
        self.0.within(span).collect()
    }

    fn everything(&self) -> Vec<RangeInclusive<u64>> {
        self.within(&(0..=u64::MAX))
    }

    fn of_buckets(&self, buckets: &[u16]) -> Vec<RangeInclusive<u64>> {
        buckets.iter().flat_map(|bucket| self.within(&bucket_span(*bucket))).collect()
    }
}

/// The ranges that this node shares with each of these peers.
fn co_owned(
    peers: impl Iterator<Item = NodeId>,
    shared: impl Fn(NodeId) -> Vec<RangeInclusive<u64>>,
) -> BTreeMap<NodeId, CoOwned> {
    peers
        .map(|peer| {
            planted!(PushToNonOwner, return (peer, Ranges::new([0..=u64::MAX])));
            (peer, Ranges::new(shared(peer)))
        })
        .filter(|(_, ranges)| !ranges.is_empty())
        .map(|(peer, ranges)| (peer, CoOwned(Arc::new(ranges))))
        .collect()
}

impl AntiEntropy {
    pub(crate) fn new(
        id: NodeId,
        ring: &Ring<NodeId>,
        options: &NodeOptions,
        max_running: usize,
        now: Instant,
    ) -> Self {
        let shared = |peer: NodeId| ring.co_owned(&id, &peer);
        let peers = ring.nodes().iter().map(|node| node.id).filter(|&peer| peer != id);
        let co_owned = co_owned(peers, shared);
        let limits = Limits { max_records: options.anti_entropy_max_per_tick, ..Limits::default() };
        let interval = options.anti_entropy_interval.unwrap_or(DEFAULT_INTERVAL);
        let mut schedule = Rounds::new(interval, now);
        schedule.set_max_running(max_running);
        Self {
            co_owned,
            schedule,
            is_on: options.anti_entropy_interval.is_some(),
            held_until: None,
            limits,
            running: BTreeMap::new(),
            compared: BTreeMap::new(),
        }
    }

    /// Switches to the owners of a new epoch. Running exchanges are aborted, and their results do not count.
    pub(crate) fn begin_epoch(
        &mut self,
        peers: impl Iterator<Item = NodeId>,
        shared: impl Fn(NodeId) -> Vec<RangeInclusive<u64>>,
        cx: &mut Context<'_>,
    ) {
        for peer in self.running.keys().copied().collect::<Vec<_>>() {
            if let Some(running) = self.running.get_mut(&peer) {
                running.abort("the layout has changed");
            }
            if let Some(summary) = self.advance(peer, cx) {
                self.end(peer, summary, cx);
            }
        }
        debug_assert!(self.running.is_empty(), "an exchange that is given up ends");
        self.held_until = None;
        self.co_owned = co_owned(peers, shared);
        self.compared.retain(|peer, _| self.co_owned.contains_key(peer));
    }

    /// The statistics of anti-entropy; `None` if it is disabled.
    pub(crate) fn stats(&self) -> Option<&RoundsStats<NodeId>> {
        self.is_on.then(|| self.schedule.stats())
    }

    /// The result of the latest exchange with each peer that shares ranges with this node; `None` if there was none.
    pub(crate) fn comparisons(&self) -> impl Iterator<Item = (NodeId, Option<Comparison>)> {
        self.co_owned.keys().map(|peer| (*peer, self.compared.get(peer).copied()))
    }

    /// The peers that share ranges with this node.
    pub(crate) fn co_owners(&self) -> impl Iterator<Item = NodeId> {
        self.co_owned.keys().copied()
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        let begin = self.schedule.next_wake();
        let advance = self.running.values().filter_map(|running| running.paused_until);
        advance.chain(begin).min()
    }

    /// Whether no exchange is due or can continue.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        self.schedule.next_wake().is_none_or(|at| at > now)
            && !self.running.values().any(|running| running.can_continue(now))
    }

    /// Schedules an exchange with `peer` soon, because one side may lack records. Returns `false` if anti-entropy is disabled.
    pub(crate) fn compare_soon(&mut self, peer: NodeId, now: Instant) -> bool {
        if self.is_on {
            self.prioritise(peer, now);
        }
        self.is_on
    }

    /// Schedules the next exchange with `peer` at `at`, ahead of its turn.
    fn prioritise(&mut self, peer: NodeId, at: Instant) {
        if self.co_owned.contains_key(&peer) {
            self.schedule.hurry(peer, at);
        }
    }

    /// Starts the exchanges that are due, and returns their peers and ids. `horizons` returns the purge horizons of this node and
    /// of a peer.
    pub(crate) fn begin(
        &mut self,
        wanted: Wanted,
        horizons: impl Fn(NodeId) -> (Timestamp, Timestamp),
        cx: &mut Context<'_>,
    ) -> Vec<(NodeId, u64)> {
        let now = cx.now.instant;
        self.running.values_mut().for_each(|running| running.set_horizons(horizons(running.peer)));
        let Wanted { for_recovery, for_purge } = wanted;
        let mut prioritised = Vec::new();
        if self.held_until.is_none_or(|until| until <= now) {
            prioritised.extend(for_recovery.iter().copied());
            prioritised.extend(for_purge.into_iter().filter(|peer| cx.peers.is_up(*peer)));
            prioritised.retain(|peer| !self.running.contains_key(peer));
            prioritised.sort_unstable();
            prioritised.dedup();
        }
        for &peer in &prioritised {
            self.prioritise(peer, now);
        }
        if self.schedule.next_wake().is_none_or(|at| at > now) {
            return Vec::new();
        }
        // An overloaded node gives priority to its clients. Only its recovery continues.
        let peers: Vec<NodeId> = match cx.load.is_overloaded {
            true => for_recovery,
            false if self.is_on => self.co_owners().filter(|peer| cx.peers.is_up(*peer)).collect(),
            false => prioritised,
        };
        let mut begun = Vec::new();
        while let Some((peer, resume_at)) = self.schedule.begin(peers.iter().copied(), now) {
            let id = cx.fresh_id();
            let ranges = &self.co_owned[&peer].0;
            let running = Running::start(id, (peer, ranges), horizons(peer), resume_at, cx);
            self.running.insert(peer, running);
            begun.push((peer, id));
            if cx.is_full(Capacity::Exchanges, self.running.len()) {
                break;
            }
        }
        begun
    }

    /// Executes the actions of the running exchanges, until one of them ends or all wait.
    pub(crate) fn run(&mut self, cx: &mut Context<'_>) -> Option<Ended> {
        let now = cx.now.instant;
        while let Some((&peer, _)) = self.running.iter().find(|(_, it)| it.can_continue(now)) {
            if let Some(summary) = self.advance(peer, cx) {
                return self.end(peer, summary, cx);
            }
        }
        None
    }

    /// Executes the next action of the exchange with `peer`, which must not be waiting for a response. Returns a summary if the
    /// exchange has ended.
    fn advance(&mut self, peer: NodeId, cx: &mut Context<'_>) -> Option<Summary> {
        let running = self.running.get_mut(&peer)?;
        if running.paused_until.take().is_some() {
            if let Some(asked) = running.asked.take() {
                running.ask(asked, cx);
                return None;
            }
            if let Step::Move { .. } = running.step {
                running.fetch_next(self.limits, cx);
                return None;
            }
        }
        if cx.load.is_overloaded && running.error.is_none() {
            running.wait(cx.now.instant);
            return None;
        }
        let Some(action) = running.next_action() else {
            debug_assert!(false, "an exchange that waits for nothing asks for something");
            running.abort("it asks for nothing");
            return None;
        };
        let shared = &self.co_owned[&peer];
        match action {
            ExchangeAction::Overview { salt } => {
                running.step = Step::Whole { salt };
                let sets = vec![shared.everything()];
                let id = running.id;
                cx.store(StoreOp::Digests { sets }, RepairStore::Exchange { id });
            }
            ExchangeAction::Sketches { groups } => {
                let sets = groups.iter().map(|group| shared.of_buckets(group)).collect();
                let local = StoreOp::Sketches { sets, cells: SKETCH_CELLS };
                running.ask_both(local, PeerRequest::Sketches { groups }, cx);
            }
            ExchangeAction::Digests { spans } => {
                let sets = spans.iter().map(|span| shared.within(span)).collect();
                let local = StoreOp::Digests { sets };
                running.ask_both(local, PeerRequest::Digests { spans }, cx);
            }
            ExchangeAction::List { span, limit } => {
                let ranges = shared.within(&span);
                let local = StoreOp::ListStamps { ranges, limit: limit.min(MAX_ITEMS) };
                running.ask_both(local, PeerRequest::ListStamps { span }, cx);
            }
            ExchangeAction::Pull { tokens } => {
                running.move_records(Direction::Pull, tokens, self.limits, cx);
            }
            ExchangeAction::Push { tokens } => {
                running.move_records(Direction::Push, tokens, self.limits, cx);
            }
            ExchangeAction::Done(summary) => return Some(summary),
        }
        None
    }

    /// Handles a response to an exchange from the peer, this node or its store.
    pub(crate) fn answered(
        &mut self,
        id: u64,
        question: Question,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(running) = self.running.values_mut().find(|running| running.id == id) else {
            return;
        };
        let peer = running.peer;
        let is_local = question == Question::Local;
        let response = match outcome {
            Ok(PeerResponse::Refused(Refusal::Overloaded)) if !is_local => {
                return running.wait(cx.now.instant);
            }
            Ok(PeerResponse::Refused(why)) if !is_local => {
                return running.abort(&format!("refused: {why}"));
            }
            Ok(response) => response,
            Err(Failure::Refused) if cx.peers.is_up(peer) => return running.wait(cx.now.instant),
            Err(_) => return running.abort("no answer"),
        };
        running.waits = 0;
        if question == Question::Remote {
            running.bytes_received += serving::response_bytes(&response);
        }
        match (question, response) {
            (Question::Local, response) => running.local_responded(response, cx),
            (Question::Remote, PeerResponse::Overview(overview)) => {
                let ranges = self.co_owned[&peer].everything();
                running.overview_received(overview, ranges, cx);
            }
            (Question::Remote, response) => running.remote_responded(response),
            (Question::Fetch, PeerResponse::Fetched(records)) => {
                running.forward(records, self.limits, cx);
            }
            (Question::Merge { records }, PeerResponse::Merged(outcomes)) => {
                running.moved(records, &outcomes, self.limits, cx);
            }
            _ => running.abort("an answer to something else"),
        }
        let differing = running.exchange.differing();
        if differing != running.noted {
            running.noted = differing;
            if let Some(differing) = differing {
                self.note(peer, differing, cx.now.wall_ms);
            }
        }
    }

    /// Records the difference between this node and a peer, as far as it is known.
    fn note(&mut self, peer: NodeId, differing: Differing, wall_ms: u64) {
        let equal = differing.keys == 0 && differing.counted;
        let before = self.compared.get(&peer).filter(|before| before.equal == equal);
        let comparison = Comparison {
            as_of_ms: wall_ms,
            since_ms: before.map_or(wall_ms, |before| before.since_ms),
            equal,
            differing: differing.keys,
            complete: differing.counted,
        };
        self.compared.insert(peer, comparison);
    }

    fn end(&mut self, peer: NodeId, summary: Summary, cx: &Context<'_>) -> Option<Ended> {
        let running = self.running.remove(&peer)?;
        let now = cx.now.instant;
        let is_aborted = summary.outcome == ExchangeOutcome::Aborted;
        let is_truncated = summary.outcome == ExchangeOutcome::Truncated;
        let ended = Ended {
            peer,
            id: running.id,
            is_complete: summary.outcome == ExchangeOutcome::Complete,
            is_aborted,
            covers_all_ranges: !is_aborted && !is_truncated,
        };
        // `quorate converge` counts results, so one comparison must not appear as two.
        let is_noted = !is_truncated && running.noted.is_some_and(|it| it.counted);
        if !is_aborted && !is_noted {
            let moved = (summary.pulled + summary.pushed).max(summary.left) as u64;
            let keys = running.noted.filter(|it| it.counted).map_or(moved, |it| it.keys);
            self.note(peer, Differing { keys, counted: !is_truncated }, cx.now.wall_ms);
        }
        let Running { bytes_sent, bytes_received, error, .. } = running;
        let error =
            error.or_else(|| is_aborted.then(|| format!("{peer}: an answer that cannot be")));
        let report = ExchangeReport { summary, bytes_sent, bytes_received, error };
        self.schedule.finish(peer, report, now, cx.now.wall_ms);
        if is_truncated {
            self.prioritise(peer, now + MIN_WAIT);
        }
        if is_aborted {
            self.held_until = Some(now + HELD_FOR);
        }
        Some(ended)
    }
}

#[cfg(test)]
mod tests;
