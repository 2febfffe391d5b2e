//! The state machine of a read.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use quorate_planted::{buggify, planted};

use crate::error::GetError;
use crate::owners::Owners;
use crate::quorum::{InLayout, Layouts, Quorum, Quorums, are_distinct};
use crate::receipt::GetReceipt;

/// When a read repairs the stale replicas that it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Repair {
    /// Reply to the client first, and repair in the background.
    Async,
    /// Repair first, and reply to the client only once `r` nodes hold the payload that was read. If
    /// `r` is a majority of the replicas, no later read can return an older payload.
    Blocking,
}

/// The options of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// Whether stale replicas are repaired before or after the reply to the client.
    pub repair: Repair,
    /// How long to wait before sending a hedged request: one extra request to another replica, to
    /// reduce tail latency. `None` disables hedging.
    pub hedge_after: Option<Duration>,
    /// The per-node soft timeout: if a node has not responded after this long, the read also tries
    /// another node. A late response from the first node still counts.
    pub patience: Duration,
    /// How long the read may take before it fails with [`GetError::TimedOut`].
    pub timeout: Duration,
}

/// An event that the caller reports to a running [`Get`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GetEvent<I, P> {
    /// A node responded to a read request.
    Answer {
        /// The node that responded.
        from: I,
        /// The payload that the node holds, or `None` if it has no record of the key. A tombstone
        /// counts as a payload.
        found: Option<P>,
    },
    /// The request to `from` failed or timed out.
    Failed {
        /// The node that did not respond.
        from: I,
    },
    /// `from` has lost its data since the request was sent, so its earlier responses no longer
    /// count.
    Void {
        /// The node that lost its data.
        from: I,
    },
    /// The caller did not send the hedged (speculative extra) request to `from`, because it has
    /// reached its limit on such requests. The read will not hedge again, but may still send this
    /// node a regular request.
    Declined {
        /// The node that the hedged [`GetAction::Send`] was addressed to.
        from: I,
    },
    /// `from` has durably stored the payload of a [`GetAction::Repair`], or a newer one.
    Repaired {
        /// The repaired node.
        from: I,
    },
    /// `from` could not be repaired.
    RepairFailed {
        /// The node that is still stale.
        from: I,
    },
    /// The timer set by [`GetAction::SetTimer`] has fired.
    TimerFired,
}

/// An I/O action that a [`Get`] asks its caller (the driver) to execute. Actions must be executed
/// in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GetAction<I, P> {
    /// Send a read request to `to`. Report the result as [`GetEvent::Answer`] or
    /// [`GetEvent::Failed`]. A hedged request may instead be reported as [`GetEvent::Declined`].
    Send {
        /// The node to read from.
        to: I,
        /// Whether `to` is a fallback node, which stands in for a replica and should look for the
        /// key in its hints instead of its own records.
        from_hints: bool,
        /// Whether this is a hedged request, which the driver may decline to limit the extra load.
        hedge: bool,
    },
    /// Send the payload to `to`, which merges it into its store. Report the result as
    /// [`GetEvent::Repaired`] or [`GetEvent::RepairFailed`], unless the read is already done.
    Repair {
        /// The stale replica.
        to: I,
        /// The newest payload that the read found.
        payload: P,
    },
    /// Report [`GetEvent::TimerFired`] at or after `at`. This replaces any earlier timer.
    SetTimer {
        /// When the timer should fire.
        at: Instant,
    },
    /// Send the result to the client. Emitted exactly once. Repair actions may follow it.
    Reply(Result<GetReceipt<I, P>, GetError>),
}

/// The state machine of one quorum read, including read repair.
///
/// The read returns the greatest payload among the responses, or their [merge](Self::merging). Any payload wins over a missing
/// record.
///
/// It starts with as few requests as the quorum needs. It sends one more when the hedge timer
/// fires, and one more for each node that fails or is slow, also during a blocking repair.
///
/// With a sloppy quorum, the read also asks fallbacks for their hints, but only after it has tried
/// all replicas that are up. A fallback without a hint cannot know whether the key exists, so its
/// response does not count: a key is reported as absent only if `r` replicas report it absent.
///
/// A read repairs at most `n - 1` replicas, each at most once.
#[derive(Debug)]
pub struct Get<I, P> {
    quorums: Quorums,
    options: ReadOptions,
    merge: fn(&P, &P) -> Option<P>,
    replicas: Vec<(I, Layouts)>,
    most_repairs: usize,
    candidates: VecDeque<Candidate<I>>, // nodes not yet contacted, next first
    waiting: Vec<Waiting<I>>,           // removed on response, so that no response counts twice
    answers: Vec<(I, Option<P>)>,       // in order of arrival
    read: Option<Read<I, P>>,
    repairs: BTreeMap<I, RepairState>,
    hedge_at: Option<Instant>,
    deadline: Instant,
    armed: Option<Instant>,
    replied: bool,
    closed: bool, // all repairs are sent; further responses are ignored
    actions: VecDeque<GetAction<I, P>>,
}

#[derive(Debug)]
struct Candidate<I> {
    node: I,
    layouts: Layouts,
    from_hints: bool,
    down: bool,
}

#[derive(Debug)]
struct Waiting<I> {
    node: I,
    late_at: Option<Instant>, // `None` once the response is overdue
    hedge: bool,
}

/// The result of the first `r` responses. A blocking read writes back this result and ignores newer
/// ones, so that it terminates even if the key is written continuously.
#[derive(Debug)]
struct Read<I, P> {
    from: Vec<I>,
    found: Option<P>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepairState {
    Sent { late_at: Instant },
    Overdue,
    Done,
    Failed,
}

impl RepairState {
    const fn is_pending(self) -> bool {
        matches!(self, Self::Sent { .. } | Self::Overdue)
    }

    const fn late_at(self) -> Option<Instant> {
        if let Self::Sent { late_at } = self { Some(late_at) } else { None }
    }
}

impl<I: Clone + Ord, P: Clone + Ord> Get<I, P> {
    /// Starts a read. The first `quorum.n()` entries of `nodes` are the replicas, nearest first.
    /// The rest are fallbacks, in preference list order.
    ///
    /// Nodes for which `down` returns true are tried last. If there are fewer than `quorum.r()`
    /// nodes, the read fails without sending a request.
    ///
    /// # Panics
    /// If `nodes` contains a duplicate, whose responses would count twice, or if adding one of the
    /// durations in `options` to `now` overflows [`Instant`].
    pub fn start(
        nodes: &[I],
        down: impl Fn(&I) -> bool,
        quorum: Quorum,
        options: ReadOptions,
        now: Instant,
    ) -> Self {
        assert!(are_distinct(nodes), "{TWICE}");
        let replicas = if quorum.sloppy() { nodes.len() } else { quorum.n().min(nodes.len()) };
        Self::begin(Owners::of_one(&nodes[..replicas], quorum), down, options, now)
    }

    /// Starts a read from `owners`, which are tried in order and should be sorted nearest first.
    ///
    /// During a membership change, `owners` covers both the old and the new layout. The read then
    /// needs `r` responses in each layout, and a node that owns the key in both counts toward both.
    ///
    /// # Panics
    /// If `owners` contains a duplicate, or if adding one of the durations in `options` to `now`
    /// overflows [`Instant`].
    pub fn start_in(
        owners: Owners<I>,
        down: impl Fn(&I) -> bool,
        options: ReadOptions,
        now: Instant,
    ) -> Self {
        assert!(owners.are_distinct(), "{TWICE}");
        Self::begin(owners, down, options, now)
    }

    fn begin(
        owners: Owners<I>,
        down: impl Fn(&I) -> bool,
        options: ReadOptions,
        now: Instant,
    ) -> Self {
        let Owners { owners: replicas, fallbacks, quorums, .. } = owners;
        let fallbacks = if quorums.sloppy() { fallbacks } else { Vec::new() };
        let with_hints = fallbacks.into_iter().map(|node| (node, Layouts::BOTH, true));
        let all = replicas.iter().map(|(node, layouts)| (node.clone(), *layouts, false));
        let all = all.chain(with_hints).map(|(node, layouts, from_hints)| {
            let down = down(&node);
            Candidate { node, layouts, from_hints, down }
        });
        let mut candidates: VecDeque<_> = all.collect();
        candidates.make_contiguous().sort_by_key(|candidate| candidate.down);
        let is_enough = |(layout, quorum): (InLayout, Quorum)| {
            replicas.iter().filter(|(_, layouts)| layouts.has(layout)).count() >= quorum.r()
        };
        if !quorums.iter().all(is_enough) {
            candidates.clear();
        }
        let mut get = Self {
            most_repairs: quorums.first().n().max(replicas.len()) - 1,
            quorums,
            options,
            merge: |_, _| None,
            waiting: Vec::with_capacity(replicas.len()),
            answers: Vec::with_capacity(replicas.len()),
            replicas,
            candidates,
            read: None,
            repairs: BTreeMap::new(),
            hedge_at: options.hedge_after.map(|after| now + after),
            deadline: now + options.timeout,
            armed: None,
            replied: false,
            closed: false,
            actions: VecDeque::new(),
        };
        get.settle(now);
        get
    }

    /// Makes the read merge payloads that do not replace each other, instead of choosing the
    /// greatest. `merge` returns `None` for two payloads whose merge is the greater one.
    #[must_use]
    pub fn merging(self, merge: fn(&P, &P) -> Option<P>) -> Self {
        Self { merge, ..self }
    }

    /// Handles an event. Late, duplicate and unexpected events are ignored.
    pub fn handle(&mut self, event: GetEvent<I, P>, now: Instant) {
        if self.is_done() {
            return;
        }
        match event {
            GetEvent::Answer { from, found } => {
                if self.remove_waiting(&from).is_some() {
                    self.answers.push((from, found));
                }
            }
            GetEvent::Failed { from } => {
                planted!(ReadKeepsItsReplicas, self.candidates.clear());
                self.remove_waiting(&from);
            }
            GetEvent::Void { from } => {
                self.answers.retain(|(node, _)| *node != from);
                self.end_repair(&from, RepairState::Failed);
                let was_counted = |read: &mut Read<I, P>| read.from.contains(&from);
                if !self.replied {
                    self.read.take_if(was_counted);
                }
            }
            GetEvent::Declined { from } => {
                if self.waiting.iter().any(|waiting| waiting.hedge && waiting.node == from) {
                    self.remove_waiting(&from);
                    let layouts = self.layouts_of(&from).unwrap_or(Layouts::BOTH);
                    let candidate =
                        Candidate { node: from, layouts, from_hints: false, down: false };
                    self.candidates.push_front(candidate);
                }
            }
            GetEvent::Repaired { from } => self.end_repair(&from, RepairState::Done),
            GetEvent::RepairFailed { from } => self.end_repair(&from, RepairState::Failed),
            GetEvent::TimerFired => self.tick(now),
        }
        self.settle(now);
    }

    /// Contacts another node in place of one that cannot respond yet. A later response of that node still counts.
    #[doc(hidden)]
    pub fn mark_late(&mut self, node: &I, now: Instant) {
        if let Some(waiting) = self.waiting.iter_mut().find(|it| it.node == *node) {
            waiting.late_at = None;
            self.settle(now);
        }
    }

    /// Returns the next action for the caller to execute, or `None` if no action is pending.
    pub fn poll_action(&mut self) -> Option<GetAction<I, P>> {
        self.actions.pop_front()
    }

    /// Whether the read has replied to the client and needs no more events. The caller can then
    /// execute the remaining actions from [`poll_action`](Self::poll_action) and drop the state
    /// machine.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        self.replied && self.closed
    }

    /// The result of the first `r` responses, whether or not a blocking repair has completed; `None` until they have arrived.
    #[doc(hidden)]
    pub fn unrepaired_receipt(&self) -> Option<GetReceipt<I, P>> {
        self.read.as_ref().map(|_| self.receipt())
    }

    fn remove_waiting(&mut self, from: &I) -> Option<Waiting<I>> {
        let place = self.waiting.iter().position(|waiting| waiting.node == *from)?;
        Some(self.waiting.remove(place))
    }

    fn tick(&mut self, now: Instant) {
        self.armed = None; // even if the timer fired early
        if now >= self.deadline {
            if !self.replied {
                let (needed, answered) = self.shortfall();
                self.reply(Err(GetError::TimedOut { needed, answered }));
            }
            self.waiting.clear();
            return;
        }
        for waiting in &mut self.waiting {
            waiting.late_at = waiting.late_at.filter(|at| *at > now);
        }
        for repair in self.repairs.values_mut() {
            if repair.late_at().is_some_and(|at| at <= now) {
                *repair = RepairState::Overdue;
            }
        }
        if self.hedge_at.is_some_and(|at| at <= now) {
            if self.may_hedge()
                && let Some(next) = self.candidates.pop_front()
            {
                self.send(next, true, now);
            }
            self.hedge_at = None;
        }
    }

    fn settle(&mut self, now: Instant) {
        if !self.replied {
            self.decide(now);
        }
        if self.replied && !self.closed && self.waiting.is_empty() {
            self.closed = true;
            let merged = self.merged(self.answers.iter());
            if let Some(merged) = merged.filter(|_| !buggify!(SkipRepair)) {
                self.send_repairs(&merged, now);
            }
        }
        self.arm();
    }

    /// Replies to the client if further responses cannot change the result. Otherwise sends any
    /// requests that are still needed.
    fn decide(&mut self, now: Instant) {
        let has_quorum =
            |(layout, quorum): (InLayout, Quorum)| self.counted(layout).count() >= quorum.r();
        if self.read.is_none() && self.quorums.iter().all(has_quorum) {
            let from = self.all_counted().map(|(node, _)| node.clone()).collect();
            let found = self.merged(self.all_counted());
            self.read = Some(Read { from, found });
        }
        if let Some(winner) = self.written_back().cloned() {
            self.send_repairs(&winner, now);
        }
        for (layout, quorum) in self.quorums.iter() {
            let answered = self.secured(layout);
            while answered + self.in_time(layout) < quorum.r() && self.send_next_in(layout, now) {}
        }
        if self.quorums.iter().all(|(layout, quorum)| self.secured(layout) >= quorum.r()) {
            let receipt = self.receipt();
            return self.reply(Ok(receipt));
        }
        let is_lost = |(layout, quorum): (InLayout, Quorum)| {
            let waiting = self.waiting.iter().filter(|it| self.is_in(&it.node, layout)).count();
            let repairing = self.repairs_in(layout).filter(|it| it.is_pending()).count();
            self.secured(layout) + waiting + repairing < quorum.r()
        };
        if self.quorums.iter().any(is_lost) {
            let (needed, answered) = self.shortfall();
            self.reply(Err(GetError::TooFewReplicas { needed, answered }));
        }
    }

    fn merged<'a>(&self, answers: impl Iterator<Item = &'a (I, Option<P>)>) -> Option<P>
    where
        Self: 'a,
    {
        let payloads = answers.filter_map(|(_, found)| found.as_ref()).map(Cow::Borrowed);
        let merge = |one: Cow<'a, P>, other: Cow<'a, P>| {
            (self.merge)(&one, &other).map_or_else(|| one.max(other), Cow::Owned)
        };
        payloads.reduce(merge).map(Cow::into_owned)
    }

    /// Whether a node that has responded with `found` holds `payload`, or something that replaces it.
    fn holds(&self, found: Option<&P>, payload: &P) -> bool {
        found.is_some_and(|found| {
            (self.merge)(found, payload).map_or_else(|| found >= payload, |merged| merged == *found)
        })
    }

    /// The layouts in which a node is an owner; `None` for a fallback.
    fn layouts_of(&self, node: &I) -> Option<Layouts> {
        self.replicas.iter().find(|(replica, _)| replica == node).map(|(_, layouts)| *layouts)
    }

    /// Whether a response from `node` can count toward the quorum of `layout`. A fallback counts in
    /// every layout.
    fn is_in(&self, node: &I, layout: InLayout) -> bool {
        self.layouts_of(node).is_none_or(|layouts| layouts.has(layout))
    }

    /// Returns the required and the actual number of responses in the first layout that has too
    /// few.
    fn shortfall(&self) -> (usize, usize) {
        let mut all = self.quorums.iter().map(|(layout, it)| (it.r(), self.secured(layout)));
        let first = all.next().expect("there is always one");
        let is_short = |(needed, answered): &(usize, usize)| answered < needed;
        if is_short(&first) { first } else { all.find(is_short).unwrap_or(first) }
    }

    /// Sends a request to the next candidate that counts toward `layout`. Returns `false` if there
    /// is none.
    fn send_next_in(&mut self, layout: InLayout, now: Instant) -> bool {
        let mut candidates = self.candidates.iter();
        let place = candidates.position(|candidate| candidate.layouts.has(layout));
        let next = place.and_then(|place| self.candidates.remove(place));
        let is_found = next.is_some();
        next.into_iter().for_each(|candidate| self.send(candidate, false, now));
        is_found
    }

    fn send(
        &mut self,
        Candidate { node, from_hints, .. }: Candidate<I>,
        hedge: bool,
        now: Instant,
    ) {
        let late_at = Some(now + self.options.patience);
        self.waiting.push(Waiting { node: node.clone(), late_at, hedge });
        self.actions.push_back(GetAction::Send { to: node, from_hints, hedge });
    }

    /// Whether a hedged request could help. Its only purpose is to reduce latency, so the next
    /// candidate must be a replica that is up.
    fn may_hedge(&self) -> bool {
        let next = self.candidates.front();
        self.read.is_none() && !self.replied && next.is_some_and(|c| !c.from_hints && !c.down)
    }

    fn send_repairs(&mut self, payload: &P, now: Instant) {
        for to in self.stale(payload) {
            let late_at = now + self.options.patience;
            self.repairs.insert(to.clone(), RepairState::Sent { late_at });
            self.actions.push_back(GetAction::Repair { to, payload: payload.clone() });
        }
    }

    /// The replicas that need repair: those that returned something older than `payload` and have
    /// not been sent a repair yet.
    fn stale(&self, payload: &P) -> Vec<I> {
        let holds_less = |(node, found): &&(I, Option<P>)| {
            self.layouts_of(node).is_some() && !self.holds(found.as_ref(), payload)
        };
        let stale = self.answers.iter().filter(holds_less).map(|(node, _)| node);
        let stale = stale.filter(|node| !self.repairs.contains_key(node)).cloned();
        // If all n replicas are stale because the payload came from a fallback, hinted handoff repairs the last one. Nobody holds
        // a merged payload, so the reply can need all n repairs.
        let is_held = || self.answers.iter().any(|(_, found)| self.holds(found.as_ref(), payload));
        let most = self.most_repairs + usize::from(!self.replied && !is_held());
        stale.take(most.saturating_sub(self.repairs.len())).collect()
    }

    fn end_repair(&mut self, from: &I, state: RepairState) {
        if let Some(repair) = self.repairs.get_mut(from).filter(|it| it.is_pending()) {
            *repair = state;
        }
    }

    fn arm(&mut self) {
        if self.is_done() {
            return;
        }
        let hedge = self.hedge_at.filter(|_| self.may_hedge());
        let replaceable = !self.replied && !self.candidates.is_empty();
        let reads = self.waiting.iter().filter_map(|it| it.late_at);
        let repairs = self.repairs.values().filter_map(|it| it.late_at());
        let late = reads.chain(repairs).min().filter(|_| replaceable);
        let next = [Some(self.deadline), hedge, late].into_iter().flatten().min();
        // Keep an existing earlier timer: firing early is harmless.
        if let Some(at) = next.filter(|next| self.armed.is_none_or(|armed| *next < armed)) {
            self.armed = Some(at);
            self.actions.push_back(GetAction::SetTimer { at });
        }
    }

    fn all_counted(&self) -> impl Iterator<Item = &(I, Option<P>)> {
        self.answers.iter().filter(|(node, found)| {
            planted!(AbsentFromFallback, return true);
            found.is_some() || self.layouts_of(node).is_some()
        })
    }

    fn counted(&self, layout: InLayout) -> impl Iterator<Item = &(I, Option<P>)> {
        self.all_counted().filter(move |(node, _)| self.is_in(node, layout))
    }

    /// The progress toward the read quorum of `layout`: the number of responses that count toward
    /// it. During blocking read repair, this is instead the number of nodes that hold the payload.
    fn secured(&self, layout: InLayout) -> usize {
        let Some(winner) = self.written_back() else { return self.counted(layout).count() };
        let holders = self
            .answers
            .iter()
            .filter(|(node, found)| self.holds(found.as_ref(), winner) && self.is_in(node, layout));
        let done = |(node, state): &(&I, &RepairState)| {
            planted!(RepairNotAwaited, return self.is_in(node, layout));
            **state == RepairState::Done && self.is_in(node, layout)
        };
        holders.count() + self.repairs.iter().filter(done).count()
    }

    /// The payload that `r` nodes must hold before a blocking read can reply.
    fn written_back(&self) -> Option<&P> {
        let read = self.read.as_ref().filter(|_| self.options.repair == Repair::Blocking)?;
        read.found.as_ref()
    }

    fn in_time(&self, layout: InLayout) -> usize {
        let in_time = self.waiting.iter().filter(|waiting| waiting.late_at.is_some());
        in_time.filter(|waiting| self.is_in(&waiting.node, layout)).count()
            + self.repairs_in(layout).filter_map(RepairState::late_at).count()
    }

    fn repairs_in(&self, layout: InLayout) -> impl Iterator<Item = RepairState> {
        self.repairs.iter().filter(move |(node, _)| self.is_in(node, layout)).map(|(_, it)| *it)
    }

    fn receipt(&self) -> GetReceipt<I, P> {
        let read = self.read.as_ref().expect("the read has its answers");
        let is_fallback = |node: &I| self.layouts_of(node).is_none();
        let (repaired, sloppy) = if let Some(winner) = self.written_back() {
            let done = self.repairs.iter().filter(|(_, state)| **state == RepairState::Done);
            let holds = |(node, found): &(I, Option<P>)| {
                is_fallback(node) && self.holds(found.as_ref(), winner)
            };
            (done.map(|(node, _)| node.clone()).collect(), self.answers.iter().any(holds))
        } else {
            (read.found.as_ref().map(|found| self.stale(found)).unwrap_or_default(), false)
        };
        GetReceipt {
            found: read.found.clone(),
            r: self.quorums.first().r(),
            n: self.quorums.first().n(),
            sloppy: sloppy || read.from.iter().any(is_fallback),
            from: read.from.clone(),
            repaired,
        }
    }

    fn reply(&mut self, result: Result<GetReceipt<I, P>, GetError>) {
        assert!(!self.replied, "the client must get only one reply");
        self.replied = true;
        self.actions.push_back(GetAction::Reply(result));
    }
}

const TWICE: &str = "preference list repeats a node";
