//! The state machine of a quorum write. It is kept in one file because all of its steps work on the
//! same state.

mod event;
mod replica;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use quorate_planted::planted;

use crate::error::{Outcome, PutError};
use crate::owners::{Barred, Owners};
use crate::quorum::{InLayout, Layouts, Quorum, Quorums, are_distinct};
use crate::receipt::PutReceipt;
pub use event::{Failure, PutAction, PutEvent, Round};
use replica::{Answer, Replica};

/// The state machine of one quorum write. It runs until, for every replica, the record is stored
/// either on that replica or as a hint on another node.
///
/// The client gets a reply after `w` acks, and the write then continues for the remaining replicas.
/// If a replica fails or is slow, the next fallback stores a hint for it (Dynamo §4.6). If no
/// fallback is left, the coordinator stores the hint.
///
/// # Ordering after earlier writes
/// If some of the first `w` responses report a newer version, that version may belong to an
/// earlier, acknowledged write from a node with a faster clock. To avoid losing to that write, the
/// coordinator starts a second phase: it sends the record to all nodes again, with a version above
/// every reported one.
///
/// If `2w > n` and no fallbacks are counted, every previously acknowledged write is known to at
/// least one of the first `w` replicas to respond. Any record that supersedes the new version must
/// therefore be concurrent with this write, so `Superseded` counts as an ack in the second phase.
#[derive(Debug)]
pub struct Put<I, V> {
    quorums: Quorums,
    version: V,
    greatest: V, // the maximum of this write's version and all reported versions
    round: Round,
    atomic: bool, // the version is fixed once any node may have stored the record
    awaits_version: bool,
    floor_met: bool, // `w` replicas (not fallbacks) responded before the second version was issued
    clock_stuck: bool, // the clock cannot issue the next version
    replicas: Vec<Replica<I>>,
    waiting: Vec<Waiting<I>>, // removed on response, so that no response counts twice
    fallbacks: VecDeque<I>,
    barred: Barred<I>,
    may_be_stored: bool, // some node may have stored the record
    patience: Duration,
    deadline: Instant,
    after_majority: Option<Quorums>, // see `majority_first`
    phase_began: Instant,
    decide_at: Option<Instant>, // see `awaits_acks` and `awaits_rejections_until`
    end: Instant,
    armed: Option<Instant>,
    replied: bool,
    actions: VecDeque<PutAction<I, V>>,
}

#[derive(Debug)]
struct Waiting<I> {
    node: I,
    replica: usize,           // index into `Put::replicas`
    late_at: Option<Instant>, // `None` once the response is overdue
}

impl<I: Clone + Ord, V: Clone + Ord> Put<I, V> {
    /// Starts a write with the given `version`. `nodes` is the key's preference list: the first
    /// `quorum.n()` entries are the replicas, and the rest are fallbacks. If there are fewer than
    /// `quorum.w()` nodes, the write is rejected without sending a request.
    ///
    /// `patience` is a soft timeout for each node, and `timeout` limits the write as a whole.
    ///
    /// If `down` returns true for a replica, the record goes to the next fallback that is up
    /// instead. If there is none, the replica is skipped and the coordinator stores a hint for it.
    /// Nodes that are down are still tried as a last resort before the write fails, except by an
    /// atomic write that [lost a race](Self::is_contended).
    ///
    /// - After `patience`, a node that has not responded is replaced by a fallback. Its late
    ///   response still counts.
    /// - After `timeout`, the write fails if it has not reached its quorum.
    /// - After twice `timeout`, the coordinator stores a hint for each replica that has not
    ///   responded.
    ///
    /// # Panics
    /// If `nodes` contains a duplicate, whose acks would count twice, or if adding `patience` or
    /// twice `timeout` to `now` overflows [`Instant`].
    pub fn start(
        nodes: &[I],
        down: impl Fn(&I) -> bool,
        quorum: Quorum,
        version: V,
        patience: Duration,
        timeout: Duration,
        now: Instant,
    ) -> Self {
        assert!(are_distinct(nodes), "{TWICE}");
        let (replicas, rest) = nodes.split_at(quorum.n().min(nodes.len()));
        let nodes = (in_first(replicas), rest.iter().cloned(), Vec::new());
        let times = [patience, timeout];
        Self::begin(Round::First, nodes, down, Quorums::one(quorum), version, times, now)
    }

    /// Starts a write to `owners`. It behaves like [`start_atomic`](Self::start_atomic) if
    /// `is_atomic` is set, and like [`start`](Self::start) otherwise.
    ///
    /// `patience` is a soft timeout for each node: after it, the record is also sent to a fallback.
    /// `timeout` limits the write as a whole.
    ///
    /// During a membership change, `owners` covers both the old and the new layout. The write then
    /// needs `w` acks in each layout, and a node that owns the key in both counts toward both.
    ///
    /// # Panics
    /// Under the same conditions as [`start`](Self::start) or [`start_atomic`](Self::start_atomic).
    pub fn start_in(
        owners: Owners<I>,
        is_atomic: bool,
        down: impl Fn(&I) -> bool,
        version: V,
        patience: Duration,
        timeout: Duration,
        now: Instant,
    ) -> Self {
        let round = if is_atomic { Round::Asking } else { Round::First };
        assert!(owners.are_distinct(), "{TWICE}");
        let Owners { owners, fallbacks, barred, quorums } = owners;
        assert!(!is_atomic || quorums.iter().all(|(_, it)| it.orders_writes()), "{STRICT}");
        let nodes = (owners.into_iter(), fallbacks.into_iter(), barred);
        Self::begin(round, nodes, down, quorums, version, [patience, timeout], now)
    }

    /// Turns a write that has just been [started](Self::start_in) into the second phase of an atomic
    /// write. The caller has queried a majority of the replicas itself, and has chosen a version above
    /// theirs.
    ///
    /// # Panics
    /// If `w` is not a majority.
    #[must_use]
    pub fn after_version_query(self) -> Self {
        assert!(self.quorums.iter().all(|(_, it)| it.orders_writes()), "{STRICT}");
        let (quorums, after_majority) = majority_first(self.quorums, true);
        Self { atomic: true, quorums, after_majority, ..self }
    }

    /// Starts an atomic write. It first queries `w` replicas for their versions, and then sends the
    /// record to all replicas with a newer version. That version is newer than those of all
    /// completed writes.
    ///
    /// If reads also use strict majorities and [`Repair::Blocking`](crate::Repair::Blocking), each
    /// key is a linearizable register: the multi-writer register of Attiya, Bar-Noy and Dolev
    /// (1995), as extended by Lynch and Shvartsman (1997).
    ///
    /// Unlike a write begun with [`start`](Self::start), an atomic write never stores its value
    /// under two versions. Otherwise a read could return the first copy, another write could
    /// replace it, and the second copy could then bring the old value back. The write is therefore
    /// retried with a newer version only if it is certain that no node has stored the record.
    ///
    /// The new version will be greater than `floor`, which can be the last version that the
    /// coordinator has seen. `patience` is a soft timeout for each node, and `timeout` limits the
    /// write as a whole. The other arguments are the same as for [`start`](Self::start). The
    /// version query does not use fallbacks. If the write fails during the query, no node has
    /// received the record.
    ///
    /// # Panics
    /// Under the same conditions as [`start`](Self::start). Also if the quorum is sloppy or `w` is
    /// not a majority, because the write would not be atomic.
    pub fn start_atomic(
        nodes: &[I],
        down: impl Fn(&I) -> bool,
        quorum: Quorum,
        floor: V,
        patience: Duration,
        timeout: Duration,
        now: Instant,
    ) -> Self {
        assert!(is_strict(quorum), "{STRICT}");
        assert!(are_distinct(nodes), "{TWICE}");
        let (replicas, rest) = nodes.split_at(quorum.n().min(nodes.len()));
        let nodes = (in_first(replicas), rest.iter().cloned(), Vec::new());
        let times = [patience, timeout];
        Self::begin(Round::Asking, nodes, down, Quorums::one(quorum), floor, times, now)
    }

    fn begin(
        round: Round,
        (replicas, rest, barred): (
            impl Iterator<Item = (I, Layouts)>,
            impl Iterator<Item = I>,
            Barred<I>,
        ),
        down: impl Fn(&I) -> bool,
        quorums: Quorums,
        version: V,
        [patience, timeout]: [Duration; 2],
        now: Instant,
    ) -> Self {
        let (absent, present): (VecDeque<I>, VecDeque<I>) = rest.partition(&down);
        let replicas: Vec<_> = replicas.map(|(id, layouts)| Replica::new(id, layouts)).collect();
        let (quorums, after_majority) = majority_first(quorums, round == Round::Asking);
        let mut put = Self {
            quorums,
            greatest: version.clone(),
            version,
            round,
            atomic: round == Round::Asking,
            awaits_version: false,
            floor_met: false,
            clock_stuck: false,
            waiting: Vec::with_capacity(replicas.len()),
            replicas,
            fallbacks: present,
            barred,
            may_be_stored: false,
            patience,
            deadline: now + timeout,
            after_majority,
            phase_began: now,
            decide_at: None,
            end: now + timeout + timeout,
            armed: None,
            replied: false,
            actions: VecDeque::new(),
        };
        put.send_to_all(&down, now);
        put.fallbacks.extend(absent);
        put.settle(now);
        put
    }

    /// Starts a phase by sending a request for every replica. If a replica is `down`, the record
    /// goes to a fallback instead.
    fn send_to_all(&mut self, down: impl Fn(&I) -> bool, now: Instant) {
        let is_enough =
            |(layout, quorum): (InLayout, Quorum)| self.owners_in(layout).count() >= quorum.w();
        if !self.quorums.iter().all(is_enough) {
            return;
        }
        for at in 0..self.replicas.len() {
            self.replicas[at].is_down = down(&self.replicas[at].id);
            if !self.replicas[at].is_down {
                self.send(self.replicas[at].id.clone(), at, now);
            } else if self.round != Round::Asking
                && let Some(fallback) = self.take_fallback(at)
            {
                self.send(fallback, at, now);
            }
        }
    }

    /// Redirects the write to new owners after the cluster layout has changed. All responses so far
    /// are discarded, and the current phase restarts with the same version.
    ///
    /// If the record was already sent, a previous owner may have stored it. The write is then never
    /// reported as rejected, and an atomic write keeps its version. If `owners` is empty, the write
    /// fails unless it has already sent its result to the client.
    ///
    /// # Panics
    /// If `owners` contains a duplicate.
    pub fn relocate(&mut self, owners: Owners<I>, down: impl Fn(&I) -> bool, now: Instant) {
        if self.is_done() {
            return;
        }
        assert!(owners.are_distinct(), "{TWICE}");
        self.may_be_stored = !self.is_certainly_not_stored();
        self.waiting.clear();
        let Owners { owners, fallbacks, barred, quorums } = owners;
        (self.quorums, self.after_majority) = majority_first(quorums, self.atomic);
        let replica = |(id, layouts)| Replica::new(id, layouts);
        self.replicas = owners.into_iter().map(replica).collect();
        let (absent, present): (VecDeque<I>, VecDeque<I>) = fallbacks.into_iter().partition(&down);
        self.fallbacks = present;
        self.barred = barred;
        self.floor_met = false;
        if self.awaits_version {
            // Register the new owners, so that the next phase sends the record to them.
            self.replicas.iter_mut().for_each(|replica| replica.asked(replica.id.clone()));
        } else {
            self.send_to_all(&down, now);
        }
        self.fallbacks.extend(absent);
        self.settle(now);
    }

    /// Handles an event. Late, duplicate and unexpected events are ignored.
    ///
    /// # Panics
    /// If the version in a [`PutEvent::Restamped`] is not greater than the `above` of the
    /// [`PutAction::Restamp`] that requested it.
    pub fn handle(&mut self, event: PutEvent<I, V>, now: Instant) {
        if self.is_done() {
            return;
        }
        match event {
            PutEvent::Stored { from, round } => {
                if let Some(replica) = self.remove_waiting(&from, round) {
                    self.may_be_stored = true;
                    self.replicas[replica].answered(from, Answer::Stored);
                }
            }
            PutEvent::Superseded { from, round, by } => {
                if let Some(replica) = self.remove_waiting(&from, round) {
                    // While a new version is being issued, its lower bound must not change.
                    if !self.awaits_version {
                        self.greatest = self.greatest.clone().max(by);
                    }
                    self.replicas[replica].answered(from, Answer::Superseded);
                }
            }
            PutEvent::Below { from, round, by } => {
                if let Some(replica) = self.remove_waiting(&from, round) {
                    if !self.awaits_version {
                        self.greatest = self.greatest.clone().max(by);
                    }
                    self.replicas[replica].answered(from, Answer::Below);
                }
            }
            PutEvent::Uncounted { from, round } => {
                if let Some(replica) = self.remove_waiting(&from, round) {
                    self.may_be_stored |= self.round != Round::Asking;
                    self.replicas[replica].answered(from, Answer::Uncounted);
                }
            }
            PutEvent::Void { from } => {
                for replica in 0..self.replicas.len() {
                    if self.replicas[replica].void(&from) {
                        self.replace(replica, now);
                    }
                }
            }
            PutEvent::Told { from, holds } => {
                if let Some(replica) = self.remove_waiting(&from, Round::Asking) {
                    if let Some(version) = holds.filter(|_| !self.awaits_version) {
                        self.greatest = self.greatest.clone().max(version);
                    }
                    self.replicas[replica].answered(from, Answer::Told);
                }
            }
            PutEvent::Failed { from, round, failure } => {
                if let Some(replica) = self.remove_waiting(&from, round) {
                    let stored = failure == Failure::Unknown && self.round != Round::Asking;
                    self.may_be_stored |= stored;
                    self.replicas[replica].failed(&from);
                    planted!(HintDroppedWithFallback, {
                        if from != self.replicas[replica].id {
                            self.replicas[replica].keep_asked();
                            self.replicas[replica].keep_ended(false);
                        }
                    });
                    self.replace(replica, now);
                }
            }
            PutEvent::Restamped { version } => self.start_next_round(version, now),
            PutEvent::RestampFailed => {
                self.clock_stuck |= self.awaits_version;
                self.awaits_version = false;
            }
            PutEvent::HintKept { replica, round } => self.hint_ended(&replica, round, true),
            PutEvent::HintRefused { replica, round } => self.hint_ended(&replica, round, false),
            PutEvent::TimerFired => self.tick(now),
        }
        self.settle(now);
    }

    /// Notes that a node has stored the record although it reports [`PutEvent::Superseded`],
    /// because it has merged the record into a newer one. Call this before reporting that event.
    pub const fn note_merged(&mut self) {
        self.may_be_stored = true;
    }

    /// Returns the next action for the caller to execute, or `None` if no action is pending.
    pub fn poll_action(&mut self) -> Option<PutAction<I, V>> {
        self.actions.pop_front()
    }

    /// Whether the write has replied to the client and needs no more events. This is the case once
    /// every replica has the record or a hint, or it is certain that no node has stored the record.
    ///
    /// The caller can then execute the remaining actions from [`poll_action`](Self::poll_action)
    /// and drop the state machine.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.replied
            && (self.is_certainly_not_stored() || self.replicas.iter().all(Replica::is_covered))
    }

    /// Whether enough replicas are reachable but some rejected the write's version as too old,
    /// usually because of a concurrent conditional write. Use this to tell whether
    /// [`PutError::TooFewReplicas`] was caused by contention or by failed nodes.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        let is_reachable = |(layout, quorum): (InLayout, Quorum)| {
            self.answered(layout) + self.pending(layout) >= quorum.w()
        };
        self.replicas.iter().any(Replica::has_rejected_version)
            && self.quorums.iter().all(is_reachable)
    }

    /// Whether `node` is a voting owner that has the record of the current phase, or a newer one.
    #[doc(hidden)]
    pub fn is_confirmed_by(&self, node: &I) -> bool {
        self.replicas.iter().any(|replica| replica.id == *node && replica.has_confirmed())
    }

    /// The replicas that have not confirmed that they have the record or a newer one.
    fn lacking(&self) -> impl Iterator<Item = &I> {
        self.replicas.iter().filter(|replica| !replica.is_held()).map(|replica| &replica.id)
    }

    /// Whether it is certain that no node has stored the record or will store it.
    fn is_certainly_not_stored(&self) -> bool {
        let may_have_been_stored = self.may_be_stored || !self.waiting.is_empty();
        self.round == Round::Asking || !may_have_been_stored
    }

    /// The version that the record is sent with in the current phase.
    pub const fn version(&self) -> &V {
        &self.version
    }

    /// Sends the record to `node`, which is either the replica at index `at` or a fallback for it.
    fn send(&mut self, node: I, at: usize, now: Instant) {
        let replica = &mut self.replicas[at];
        let hint_for = (node != replica.id).then(|| replica.id.clone());
        replica.asked(node.clone());
        let late_at = Some(now + self.patience_for(hint_for.is_some(), now));
        self.waiting.push(Waiting { node: node.clone(), replica: at, late_at });
        self.actions.push_back(PutAction::Send { to: node, hint_for, round: self.round });
    }

    /// How long to wait for a node, so that its replacement can still respond before the deadline.
    fn patience_for(&self, is_fallback: bool, now: Instant) -> Duration {
        let time_left = self.deadline.saturating_duration_since(now);
        let is_late_phase = self.round > Round::First
            && time_left.saturating_sub(self.patience) < self.patience / 2;
        if is_fallback {
            self.patience.min(time_left / 4)
        } else if is_late_phase && self.quorums.sloppy() && !self.replied {
            time_left / 2
        } else {
            self.patience
        }
    }

    fn remove_waiting(&mut self, from: &I, round: Round) -> Option<usize> {
        let mut is_late = round != self.round;
        planted!(OldRoundCounts, is_late &= self.round <= Round::First);
        if is_late {
            return None;
        }
        let place = self.waiting.iter().position(|waiting| waiting.node == *from)?;
        Some(self.waiting.remove(place).replica)
    }

    /// Sends the record to a fallback for a replica that failed or is slow, unless another request
    /// for that replica is pending and not yet overdue.
    fn replace(&mut self, replica: usize, now: Instant) {
        let in_time = self
            .waiting
            .iter()
            .any(|waiting| waiting.replica == replica && waiting.late_at.is_some());
        // While an atomic write waits for its new version, no node may store the record under the
        // old one.
        let awaits_first_version =
            self.atomic && (self.round == Round::Asking || self.awaits_version);
        if !in_time && !self.replicas[replica].is_covered() && !awaits_first_version {
            self.send_to_fallback(replica, now);
        }
    }

    /// Sends the record to the next fallback for a replica. If no fallback is left, sends it to the
    /// replica itself, unless it has already been tried in this phase.
    fn send_to_fallback(&mut self, replica: usize, now: Instant) {
        if let Some(fallback) = self.take_fallback(replica) {
            self.send(fallback, replica, now);
        } else if !self.replicas[replica].is_asked {
            self.send(self.replicas[replica].id.clone(), replica, now);
        }
    }

    /// The index of the first unused fallback that may stand in for a replica.
    fn next_fallback(&self, replica: &Replica<I>) -> Option<usize> {
        let is_barred =
            |node: &I| self.barred.iter().any(|(it, owner)| it == node && *owner == replica.id);
        self.fallbacks.iter().position(|node| !is_barred(node))
    }

    fn take_fallback(&mut self, replica: usize) -> Option<I> {
        let index = self.next_fallback(&self.replicas[replica])?;
        self.fallbacks.remove(index)
    }

    fn start_next_round(&mut self, version: V, now: Instant) {
        if !self.awaits_version {
            return;
        }
        let Some(next) = self.round.next() else { return };
        assert!(version > self.greatest, "the new version is not above all reported ones");
        // Responses that are still pending will be ignored, so assume that those nodes stored the
        // record.
        self.may_be_stored = !self.is_certainly_not_stored();
        self.awaits_version = false;
        self.version = version;
        self.round = next;
        self.phase_began = now;
        let overdue: Vec<I> =
            self.waiting.drain(..).filter(|it| it.late_at.is_none()).map(|it| it.node).collect();
        for replica in 0..self.replicas.len() {
            let members = self.replicas[replica].restart();
            // Skip replicas that are down: a request pending on one would keep an atomic write from
            // retrying with a newer version.
            let is_skipped = self.atomic
                && self.replicas[replica].is_down
                && self.next_fallback(&self.replicas[replica]).is_none();
            if members.is_empty() && !is_skipped {
                self.send_to_fallback(replica, now);
            }
            for node in members {
                self.send(node, replica, now);
            }
        }
        // Waiting for these again would leave no time to replace their fallbacks.
        self.replace_late(|waiting| overdue.contains(&waiting.node), now);
    }

    fn hint_ended(&mut self, id: &I, round: Round, kept: bool) {
        if round == self.round {
            for replica in self.replicas.iter_mut().filter(|replica| replica.id == *id) {
                replica.keep_ended(kept);
            }
        }
    }

    fn tick(&mut self, now: Instant) {
        self.armed = None; // even if the timer fired early
        if now >= self.deadline && !self.replied {
            let (needed, acked, outcome) = self.shortfall(self.short_layout());
            self.reply(Err(PutError::TimedOut { needed, acked, outcome }));
        }
        if now >= self.end {
            self.may_be_stored = !self.is_certainly_not_stored();
            self.waiting.clear();
            return;
        }
        self.replace_late(|waiting| waiting.late_at.is_some_and(|at| at <= now), now);
    }

    /// Marks the requests that `is_late` selects as overdue, and sends the record to fallbacks instead.
    fn replace_late(&mut self, is_late: impl Fn(&Waiting<I>) -> bool, now: Instant) {
        let mut late = BTreeSet::new();
        for waiting in self.waiting.iter_mut().filter(|it| is_late(it)) {
            waiting.late_at = None;
            late.insert(waiting.replica);
        }
        for replica in late {
            self.replace(replica, now);
        }
    }

    fn settle(&mut self, now: Instant) {
        self.decide(now);
        self.keep_hints();
        self.arm();
    }

    /// Replies to the client, or requests a version for the next phase, as soon as further
    /// responses cannot change the decision.
    fn decide(&mut self, now: Instant) {
        let decide_at = self.decide_at.take();
        if self.replied || self.awaits_version {
            return;
        }
        if self.quorums.iter().all(|(layout, quorum)| self.acked(layout) >= quorum.w()) {
            if let Some(whole) = self.after_majority.take() {
                self.quorums = whole;
                return self.decide(now);
            }
            self.reply(Ok(self.receipt()));
        } else if self.quorums.iter().all(|(layout, quorum)| self.answered(layout) >= quorum.w())
            && self.may_restamp()
        {
            let at = decide_at.unwrap_or(now + now.duration_since(self.phase_began) / 2);
            if now < at && self.awaits_acks() {
                self.decide_at = Some(at);
                return;
            }
            self.awaits_version = true;
            self.floor_met |= self.quorums.iter().all(|(layout, quorum)| {
                let replicas = self.owners_in(layout);
                replicas.filter(|replica| replica.counted(false).is_some()).count() >= quorum.w()
            });
            self.actions.push_back(PutAction::Restamp { above: self.greatest.clone() });
        } else {
            for (layout, quorum) in self.quorums.iter() {
                // In the last phase only acks count.
                let is_last = self.is_last_round();
                let answered = if is_last { self.acked(layout) } else { self.answered(layout) };
                let possible = answered + self.pending(layout);
                if possible < quorum.w() && !self.replied {
                    self.send_to_skipped(layout, quorum.w() - possible, now);
                }
                self.replace_recovering(layout, quorum.w().saturating_sub(answered), now);
            }
        }
    }

    /// Whether a phase that some replica has rejected can still succeed, and is worth waiting for a little longer.
    ///
    /// A replica that runs conditional writes of the key rejects every version, and responds first because it syncs nothing.
    fn awaits_acks(&self) -> bool {
        self.replicas.iter().any(Replica::has_rejected_version)
            && self
                .quorums
                .iter()
                .all(|(it, quorum)| self.acked(it) + self.pending(it) >= quorum.w())
    }

    /// Until when a write that cannot succeed waits for the remaining nodes. If they reject it too, its outcome is certain.
    fn awaits_rejections_until(&self) -> Option<Instant> {
        let has_other_response = self.replicas.iter().any(|it| it.counted(true).is_some());
        if self.may_be_stored || self.round == Round::Asking || has_other_response {
            return None;
        }
        let late_at = |it: &Waiting<I>| {
            let replica = &self.replicas[it.replica];
            it.late_at.filter(|_| !(replica.is_down && it.node == replica.id))
        };
        self.waiting.iter().map(late_at).min()?.filter(|at| *at < self.deadline)
    }

    fn owners_in(&self, layout: InLayout) -> impl Iterator<Item = &Replica<I>> {
        self.replicas.iter().filter(move |replica| replica.layouts.has(layout))
    }

    fn acked(&self, layout: InLayout) -> usize {
        let acked = self.acks().filter(|(replica, _)| replica.layouts.has(layout)).count();
        planted!(AckCountedTwice, return acked + acked.min(1));
        acked
    }

    /// Tries to get `missing` more responses in `layout` from nodes that have not been contacted
    /// yet. Fails the write if there are not enough such nodes.
    fn send_to_skipped(&mut self, layout: InLayout, missing: usize, now: Instant) {
        let skipped = self.skipped(layout);
        let is_pending = |at: &usize| self.waiting.iter().any(|waiting| waiting.replica == *at);
        let fallbacks = self.without_vote(layout).filter(|at| !is_pending(at));
        let fallbacks: Vec<usize> =
            fallbacks.filter(|at| !skipped.contains(at)).take(self.fallbacks.len()).collect();
        // Replicas that are down are a last resort when other nodes fail. A write that lost a race
        // does not wait for them.
        let is_lost_race = self.atomic && self.is_contended();
        let is_usable = |at: &&usize| !(is_lost_race && self.replicas[**at].is_down);
        if skipped.iter().filter(is_usable).count() + fallbacks.len() < missing {
            self.decide_at = self.awaits_rejections_until().filter(|at| now < *at);
            if self.decide_at.is_some() {
                return;
            }
            let (needed, acked, outcome) = self.shortfall(layout);
            return self.reply(Err(if self.clock_stuck {
                PutError::ClockTooFar { needed, acked, outcome }
            } else {
                PutError::TooFewReplicas { needed, acked, outcome }
            }));
        }
        let still_missing = missing.saturating_sub(skipped.len());
        for replica in skipped {
            self.send(self.replicas[replica].id.clone(), replica, now);
        }
        for replica in fallbacks.into_iter().take(still_missing) {
            if let Some(fallback) = self.take_fallback(replica) {
                self.send(fallback, replica, now);
            }
        }
    }

    /// Sends the record to fallbacks for replicas [without a vote](Self::without_vote), until
    /// `missing` responses can be expected. Requests that are overdue, or went to a replica that is
    /// down, may still succeed, but waiting for them alone could cost the whole timeout.
    fn replace_recovering(&mut self, layout: InLayout, missing: usize, now: Instant) {
        if self.without_vote(layout).next().is_none() {
            return;
        }
        let is_expected = |at: &usize| {
            let replica = &self.replicas[*at];
            let mut requests = self.waiting.iter().filter(|waiting| waiting.replica == *at);
            replica.layouts.has(layout)
                && replica.counted(true).is_none()
                && requests
                    .any(|it| it.late_at.is_some() && !(replica.is_down && it.node == replica.id))
        };
        let expected = (0..self.replicas.len()).filter(is_expected).count();
        let open = self.without_vote(layout).filter(|at| !is_expected(at));
        for replica in open.take(missing.saturating_sub(expected)).collect::<Vec<_>>() {
            if let Some(fallback) = self.take_fallback(replica) {
                self.send(fallback, replica, now);
            }
        }
    }

    /// Whether the write may start another phase with a newer version.
    fn may_restamp(&self) -> bool {
        !self.is_last_round() && (!self.atomic || self.is_certainly_not_stored())
    }

    /// Whether the current phase is the last one, regardless of the responses that are still
    /// pending.
    fn is_last_round(&self) -> bool {
        let is_final = self.atomic && self.may_be_stored;
        self.clock_stuck || self.round.next().is_none() || is_final
    }

    /// The indices of the replicas for which only recovering nodes have stored the record, and for
    /// which a fallback can supply an ack instead.
    fn without_vote(&self, layout: InLayout) -> impl Iterator<Item = usize> {
        let is_open =
            move |replica: &Replica<I>| replica.layouts.has(layout) && self.may_get_vote(replica);
        (0..self.replicas.len()).filter(move |at| is_open(&self.replicas[*at]))
    }

    fn may_get_vote(&self, replica: &Replica<I>) -> bool {
        replica.lacks_vote()
            && self.quorums.sloppy()
            && self.round != Round::Asking
            && !self.replied
            && self.next_fallback(replica).is_some()
    }

    /// Asks the coordinator to store a hint for each replica that neither has the record nor has a
    /// request pending.
    ///
    /// No hint is stored until some node may have stored the record: before that, the write can
    /// still be rejected, and a hint would make it take effect anyway. No hint is stored while a
    /// new version is being issued either, because it would be obsolete at once.
    fn keep_hints(&mut self) {
        planted!(NoHintOnceAcked, {
            if self.replied {
                return;
            }
        });
        if !self.may_be_stored || self.awaits_version {
            return;
        }
        for (index, replica) in self.replicas.iter_mut().enumerate() {
            let is_awaited = || self.waiting.iter().any(|waiting| waiting.replica == index);
            if replica.needs_keeping(self.replied) && !is_awaited() {
                replica.keep_asked();
                let replica = replica.id.clone();
                self.actions.push_back(PutAction::KeepHint { replica, round: self.round });
            }
        }
    }

    fn arm(&mut self) {
        if self.is_done() {
            return;
        }
        let replaceable = |waiting: &&Waiting<I>| {
            let replica = &self.replicas[waiting.replica];
            self.may_get_vote(replica)
                || (!replica.is_covered()
                    && (self.next_fallback(replica).is_some() || !replica.is_asked))
        };
        let late = self.waiting.iter().filter(replaceable).filter_map(|w| w.late_at).min();
        let deadline = (!self.replied).then_some(self.deadline);
        let end = (!self.waiting.is_empty()).then_some(self.end);
        let next = [late, deadline, end, self.decide_at].into_iter().flatten().min();
        // Keep an existing earlier timer: firing early is harmless.
        if let Some(at) = next.filter(|next| self.armed.is_none_or(|armed| *next < armed)) {
            self.armed = Some(at);
            self.actions.push_back(PutAction::SetTimer { at });
        }
    }

    /// The replicas that count as acknowledged, each with the node that sent the ack: the replica
    /// itself or its fallback.
    fn acks(&self) -> impl Iterator<Item = (&Replica<I>, &I)> {
        let sloppy = self.quorums.sloppy();
        // Whether the version is known to be above those of all completed writes.
        let mut is_restamped = match self.round {
            Round::Asking => false,
            Round::First => self.atomic, // see `after_version_query`
            Round::Second | Round::Third | Round::Fourth => true,
        };
        planted!(NoSecondRound, is_restamped |= self.round == Round::First);
        let counts = move |answer| {
            planted!(BelowIsAnAck, {
                if matches!(answer, Answer::Below) {
                    return is_restamped;
                }
            });
            match answer {
                Answer::Stored => true,
                Answer::Superseded | Answer::Told => is_restamped,
                Answer::Below | Answer::Uncounted => false,
            }
        };
        self.replicas.iter().filter_map(move |replica| {
            let (node, answer) = replica.counted(sloppy)?;
            counts(answer).then_some((replica, node))
        })
    }

    fn answered(&self, layout: InLayout) -> usize {
        let sloppy = self.quorums.sloppy();
        self.owners_in(layout).filter(|replica| replica.counted(sloppy).is_some()).count()
    }

    /// The number of replicas in `layout` that have no counted response yet but have a pending
    /// request that could provide one.
    fn pending(&self, layout: InLayout) -> usize {
        let sloppy = self.quorums.sloppy();
        let is_pending = |(index, replica): &(usize, &Replica<I>)| {
            let mut awaited = self.waiting.iter().filter(|waiting| waiting.replica == *index);
            replica.layouts.has(layout)
                && replica.counted(sloppy).is_none()
                && awaited.any(|waiting| sloppy || waiting.node == replica.id)
        };
        self.replicas.iter().enumerate().filter(is_pending).count()
    }

    /// The indices of the replicas in `layout` that have not been contacted and whose response
    /// would count toward the quorum.
    fn skipped(&self, layout: InLayout) -> Vec<usize> {
        let sloppy = self.quorums.sloppy();
        let open = |replica: &Replica<I>| {
            replica.layouts.has(layout) && !replica.is_asked && replica.counted(sloppy).is_none()
        };
        let pending = |index| sloppy && self.waiting.iter().any(|waiting| waiting.replica == index);
        let replicas = self.replicas.iter().enumerate();
        replicas.filter(|&(i, replica)| open(replica) && !pending(i)).map(|(i, _)| i).collect()
    }

    /// Returns the required and the actual number of acks in `layout`, and the outcome to report if
    /// the write fails now.
    fn shortfall(&self, layout: InLayout) -> (usize, usize, Outcome) {
        let acked = self.acks().filter(|(replica, _)| replica.layouts.has(layout)).count();
        let mut rejected = self.is_certainly_not_stored();
        planted!(NoAckIsRejected, rejected |= acked == 0);
        let outcome = if rejected { Outcome::Rejected } else { Outcome::Indeterminate };
        let quorums = self.quorums.iter().filter(|(it, _)| *it == layout);
        (quorums.map(|(_, quorum)| quorum.w()).sum(), acked, outcome)
    }

    /// The first layout without enough acks.
    fn short_layout(&self) -> InLayout {
        let mut layouts = self.quorums.iter();
        let first = layouts.next().expect("there is always one");
        let is_short = |(layout, quorum): &(InLayout, Quorum)| self.acked(*layout) < quorum.w();
        if is_short(&first) { first.0 } else { layouts.find(is_short).unwrap_or(first).0 }
    }

    /// Returns the number of acks received and the number required in each cluster layout. There
    /// are two layouts during a membership change, and the old one comes first. Call this after the
    /// write has succeeded.
    pub fn tallies(&self) -> impl Iterator<Item = (usize, usize)> {
        self.quorums.iter().map(|(layout, quorum)| (self.acked(layout), quorum.w()))
    }

    fn receipt(&self) -> PutReceipt<I, V> {
        let acks: Vec<I> = self.acks().map(|(_, node)| node.clone()).collect();
        let hint = |replica: &Replica<I>| Some((replica.id.clone(), replica.holder()?));
        let by_fallback = acks.iter().any(|node| self.replicas.iter().all(|it| it.id != *node));
        // If the new version was chosen from responses that included a fallback's, a record that
        // supersedes it may have been acknowledged before this write began.
        let mut counted = self.replicas.iter().filter_map(|it| it.counted(self.quorums.sloppy()));
        let superseded =
            counted.any(|(_, answer)| answer == Answer::Superseded) && self.round > Round::First;
        PutReceipt {
            version: self.version.clone(),
            w: self.quorums.first().w(),
            n: self.quorums.first().n(),
            hinted: self.replicas.iter().filter_map(hint).collect(),
            sloppy: by_fallback || (superseded && !self.floor_met),
            acks,
            lacking: self.lacking().cloned().collect(),
            round: self.round,
        }
    }

    fn reply(&mut self, result: Result<PutReceipt<I, V>, PutError>) {
        assert!(!self.replied, "the client must get only one reply");
        self.replied = true;
        self.awaits_version = false;
        self.actions.push_back(PutAction::Reply(result));
    }
}

const TWICE: &str = "preference list repeats a node";
const STRICT: &str = "an atomic write needs a strict majority";

/// The quorums that a write needs first, and any that it needs after those.
///
/// Atomic reads do not see hints. So an atomic write with a sloppy quorum needs a majority of the owners first, and fallbacks count
/// only toward the rest of `w`.
fn majority_first(quorums: Quorums, is_atomic: bool) -> (Quorums, Option<Quorums>) {
    if is_atomic && quorums.sloppy() {
        (quorums.with_strict_write_majorities(), Some(quorums))
    } else {
        (quorums, None)
    }
}

fn is_strict(quorum: Quorum) -> bool {
    !quorum.sloppy() && quorum.orders_writes()
}

fn in_first<I: Clone>(replicas: &[I]) -> impl Iterator<Item = (I, Layouts)> {
    replicas.iter().map(|replica| (replica.clone(), Layouts::FIRST))
}
