//! The per-node state machine that tracks the current epoch, votes on the next one and completes
//! layout changes.

mod answering;
mod attempt;
mod change;
mod restoring;
mod suspending;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::{NodeId, Timestamp, Writer};

use self::{attempt::Attempt, restoring::Restores};
pub use self::{
    change::{ChangeError, LayoutChange},
    restoring::RestoreWait,
};
use crate::{
    ChangeProgress, Epoch, EpochAnswer, EpochState, Letter, Placement, Question, Vote, lacks_data,
};

/// How often a node checks on pending work.
const TICK: Duration = Duration::from_millis(250);
/// How long a node waits for a response before it retries a request.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// Each voter acts this much later than the previous one in id order, so that competing proposals
/// are rare.
const STAGGER: Duration = Duration::from_secs(1);
/// If a vote stays undecided for longer than this, the other voters take over and finish it.
const MAX_OPEN_VOTE: Duration = Duration::from_secs(10);

/// An input to the [`Epochs`] state machine.
#[derive(Clone, Debug)]
pub enum EpochEvent {
    /// A request arrived. It results in one [`EpochAction::Answer`], unless this node stops first.
    Asked {
        /// The sender.
        from: NodeId,
        /// An id that the driver chooses to match the response to this request.
        call: u64,
        /// The request.
        letter: Letter<Question>,
    },
    /// A response arrived.
    Answered {
        /// The sender.
        from: NodeId,
        /// The response.
        letter: Letter<EpochAnswer>,
    },
    /// A peer runs an older version of Quorate that does not support voting on epochs.
    Unsupported {
        /// The peer.
        from: NodeId,
    },
    /// The last [`EpochAction::Persist`] finished: `true` if the state is durable, `false` if the
    /// write failed.
    Persisted(bool),
    /// The time given by [`Epochs::next_wake`] has come.
    Woken,
}

/// Something that the driver of [`Epochs`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EpochAction {
    /// Send a request, possibly to this node itself. Delivery need not be reliable: requests that
    /// matter are retried.
    Ask {
        /// The recipient.
        to: NodeId,
        /// The request.
        letter: Letter<Question>,
    },
    /// Send the response to a request.
    Answer {
        /// The request's id, from [`EpochEvent::Asked`].
        call: u64,
        /// The response.
        letter: Letter<EpochAnswer>,
    },
    /// Durably replace the stored state with this one, then report [`EpochEvent::Persisted`].
    Persist(Box<EpochState>),
    /// A newer epoch was decided. For the ranges that this node [gains](crate::gained), the driver
    /// must delete any data left from an earlier time when it owned them, and then call
    /// [`Epochs::learn`].
    Found(Arc<Epoch>),
    /// The node has durably recorded this epoch. From now on it must not complete requests from
    /// earlier epochs.
    Adopted(Arc<Epoch>),
}

/// One node's view of the cluster's epochs (numbered versions of its membership), and its part in
/// deciding the next one.
///
/// The voters of an epoch decide the next epoch by single-decree Paxos, so only one of several
/// competing proposals wins. The proposer has no special role afterwards: a node can learn the new
/// epoch from any node that knows it, and then stops serving requests from earlier epochs.
///
/// This state machine does no I/O and reads no clock: it takes events and returns
/// [actions](Self::poll_action). A message is released only after the state that it depends on is
/// durable. Requests and responses may be lost, duplicated or delayed.
#[derive(Debug)]
pub struct Epochs {
    own: Writer,
    addr: Option<String>,
    state: EpochState,
    /// Counts state changes. `saved` is the count that is durable, and `saving` the count being
    /// persisted.
    changes: u64,
    saved: u64,
    saving: Option<u64>,
    save_again_at: Option<Instant>,
    /// Actions that are held back, each with the change count that must be durable before it is
    /// released.
    held: VecDeque<(u64, EpochAction)>,
    actions: VecDeque<EpochAction>,
    /// The recovery flag in the latest durable state; see [`is_recovering`](Self::is_recovering).
    is_recovering_on_disk: bool,
    floor: Timestamp,
    found: Option<Arc<Epoch>>,
    attempt: Option<Attempt>,
    /// The voters that have reported their votes, and whether each one's vote is intact (not lost
    /// with its data).
    told_votes: BTreeMap<NodeId, bool>,
    has_any_voted: bool,
    /// The nodes that an operator has declared permanently gone.
    gone: BTreeSet<NodeId>,
    restores: Restores,
    /// When the current undecided vote began.
    voting_since: Option<Instant>,
    awaited: BTreeSet<NodeId>,
    reports: BTreeMap<NodeId, (u64, ChangeProgress)>,
    /// The highest epoch number seen in each node's messages.
    noted: BTreeMap<NodeId, u64>,
    joining: BTreeMap<NodeId, Joining>,
    adopted_at: Instant,
    ticked_at: Instant,
    asked_at: Option<Instant>,
    /// When this node last requested a newer epoch from a peer that mentioned one.
    looked_at: Option<Instant>,
}

/// A node that is ready to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joining {
    /// The node's incarnation.
    pub incarnation: u64,
    /// The address that the node listens on.
    pub addr: Option<String>,
    /// When the node last announced that it is ready to join.
    pub at: Instant,
}

impl Epochs {
    /// Creates the state machine for the node `own`, which listens on `addr` and starts from
    /// `state`.
    #[must_use]
    pub fn new(own: Writer, addr: Option<String>, state: EpochState, now: Instant) -> Self {
        let mut epochs = Self {
            own,
            addr,
            changes: 0,
            saved: 0,
            saving: None,
            save_again_at: None,
            held: VecDeque::new(),
            actions: VecDeque::new(),
            is_recovering_on_disk: state.is_recovering,
            floor: Timestamp::ZERO,
            found: None,
            attempt: None,
            told_votes: BTreeMap::new(),
            has_any_voted: false,
            gone: BTreeSet::new(),
            restores: Restores::default(),
            voting_since: state.vote.promised.map(|_| now),
            awaited: BTreeSet::new(),
            reports: BTreeMap::new(),
            noted: BTreeMap::new(),
            joining: BTreeMap::new(),
            adopted_at: now,
            ticked_at: now,
            asked_at: None,
            looked_at: None,
            state,
        };
        // If the epoch does not know this incarnation, the node may have lost data since the epoch
        // was decided.
        let epoch = &epochs.state.epoch;
        let is_later = epoch.number > 0 && epoch.is_member(own.node) && !epoch.names(own);
        if is_later && epochs.state.votes_in != own.incarnation && !epochs.state.is_recovering {
            epochs.state.is_recovering = true;
            epochs.changes += 1;
        }
        epochs.awaited = awaited(&epochs.state.epoch);
        epochs.save();
        epochs
    }

    /// The latest epoch that this node knows. It may not be durable yet; see [`EpochAction::Adopted`].
    #[must_use]
    pub const fn epoch(&self) -> &Arc<Epoch> {
        &self.state.epoch
    }

    /// This node's current epoch and voting state, which may not be durable yet.
    #[must_use]
    pub const fn state(&self) -> &EpochState {
        &self.state
    }

    /// Whether this node is a member.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.state.is_member(self.own.node)
    }

    /// Whether this node was removed from the cluster: it is not a member in the latest epoch that
    /// it knows, and it is not waiting to join.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        !self.is_member() && self.state.epoch.number >= self.state.named_from
    }

    /// Whether a removed node may shut down. It may once the change is complete and a majority of
    /// the remaining nodes has recorded the new epoch.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        let has_left = self.is_removed() && !self.state.epoch.is_changing();
        planted!(StopsAtOnce, return has_left);
        has_left && self.is_majority(self.state.epoch.voters().count() - self.unconfirmed().count())
    }

    /// The voters that this node has not seen in the current epoch. A removed node [may
    /// stop](Self::may_stop) once they are a minority.
    pub fn unconfirmed(&self) -> impl Iterator<Item = NodeId> {
        let epoch = &self.state.epoch;
        epoch.voters().filter(|node| self.noted.get(node).is_none_or(|noted| *noted < epoch.number))
    }

    /// Whether this node is missing data that it owns in this epoch. If so, it does not count
    /// toward quorums until it is rebuilt.
    #[must_use]
    pub const fn is_recovering(&self) -> bool {
        self.state.is_recovering || self.is_recovering_on_disk
    }

    /// Whether this node has made a Paxos promise in the vote on the next epoch. Until that vote is
    /// decided, the node must not raise its write floor for other nodes, because they could base a
    /// purge horizon on it.
    #[must_use]
    pub const fn has_promised(&self) -> bool {
        self.state.vote.promised.is_some()
    }

    /// Whether this node may count toward quorums again after losing data. A voter must first
    /// recover its vote and find no accepted proposal in it; otherwise the next epoch may already
    /// have been decided without this node.
    #[must_use]
    pub fn may_rejoin(&self) -> bool {
        self.is_member()
            && self.state.epoch.suspended().all(|node| node != self.own.node)
            && (!self.state.is_voter(self.own.node)
                || (self.knows_vote() && self.state.vote.accepted.is_none()))
    }

    /// Records that the cluster is new, as declared by an operator and confirmed by a majority of
    /// its nodes. No earlier incarnation of this node can have voted, so it can vote without first
    /// recovering its vote from peers.
    pub fn begin_new_cluster(&mut self) {
        if self.state.epoch.number == 0 && self.is_member() && !self.knows_vote() {
            self.state.votes_in = self.own.incarnation;
            self.changes += 1;
            self.save();
        }
    }

    /// Records an operator's declaration that `node` will never return. If this node is recovering
    /// its own lost vote from its peers, it stops waiting for `node`.
    pub fn declare_gone(&mut self, node: NodeId, now: Instant) {
        self.gone.insert(node);
        if !self.knows_vote() {
            self.take_over_votes(now);
            self.save();
        }
    }

    /// Withdraws each [declaration](Self::declare_gone) for which `is_gone` returns `false`, for example because that node has
    /// returned. It may have voted since, so a recovery must not skip it.
    pub fn retain_gone(&mut self, is_gone: impl Fn(NodeId) -> bool) {
        self.gone.retain(|node| is_gone(*node));
    }

    /// Whether this node has finished streaming the ranges that it receives in this epoch.
    #[must_use]
    pub fn is_filled(&self) -> bool {
        self.state.filled_for == Some(self.state.epoch.number)
    }

    /// The progress that each node has reported for the current layout change.
    pub fn reports(&self) -> impl Iterator<Item = (NodeId, &ChangeProgress)> {
        self.reports.iter().map(|(&node, (_, progress))| (node, progress))
    }

    /// The nodes that must still become ready before the layout change can complete.
    pub fn waits_for(&self) -> impl Iterator<Item = NodeId> {
        self.awaited.iter().copied().filter(|node| !self.is_ready(*node, &self.state.known))
    }

    /// Nodes that are ready to join.
    pub fn joining(&self) -> impl Iterator<Item = (NodeId, &Joining)> {
        self.joining.iter().map(|(&node, joining)| (node, joining))
    }

    /// Sets the write floor of this node, below which it accepts no new version.
    pub fn set_floor(&mut self, floor: Timestamp) {
        self.floor = self.floor.max(floor);
    }

    /// Records an incarnation of `node` that the driver has observed. The highest one is kept.
    pub fn note_incarnation(&mut self, node: NodeId, incarnation: u64) {
        let known = self.state.known.entry(node).or_default();
        *known = incarnation.max(*known);
    }

    /// Records the epoch number in a message of any kind from `from`. If that epoch is newer than
    /// any known here, requests it from the sender (rate-limited).
    pub fn heard_of(&mut self, from: NodeId, epoch: u64, now: Instant) {
        let is_known = epoch <= self.found.as_ref().unwrap_or(&self.state.epoch).number;
        if is_known || self.looked_at.is_some_and(|at| now < at + TICK) {
            return;
        }
        self.looked_at = Some(now);
        self.ask(from, Question::Latest);
    }

    /// Records that this node has finished streaming the ranges that it receives in this epoch.
    pub fn filled(&mut self) {
        if !self.is_filled() {
            self.state.filled_for = Some(self.state.epoch.number);
            self.changes += 1;
            self.save();
        }
    }

    /// Records that this node has been rebuilt and is no longer missing data.
    pub fn recovered(&mut self) {
        if self.state.is_recovering {
            self.state.is_recovering = false;
            self.changes += 1;
            self.save();
        }
    }

    /// Sets this node's progress in the current layout change.
    pub fn set_progress(&mut self, progress: ChangeProgress) {
        self.reports.insert(self.own.node, (self.own.incarnation, progress));
    }

    /// Adopts an epoch that was [found](EpochAction::Found). [`EpochAction::Adopted`] follows once
    /// it is durable.
    pub fn learn(&mut self, epoch: Arc<Epoch>, now: Instant) {
        let known = Arc::clone(&self.state.epoch);
        if epoch.number <= known.number {
            return;
        }
        let is_filled = self.is_filled();
        if self.still_waits_after(&epoch) {
            self.state.named_from = epoch.number + 1;
        }
        self.state.hear(self.own.node, &epoch);
        let lacks = self.state.named_from <= epoch.number
            && lacks_data(self.own, &known, is_filled, &epoch);
        self.state.learn(self.own, Arc::clone(&epoch), lacks);
        self.found.take_if(|found| found.number <= epoch.number);
        self.attempt = None;
        self.told_votes.clear();
        self.has_any_voted = false;
        self.restores.begin_epoch(self.own.node, &known, &epoch);
        self.voting_since = None;
        self.reports.clear();
        self.joining.retain(|node, _| !epoch.is_member(*node));
        self.awaited = awaited(&epoch);
        self.adopted_at = now;
        self.ticked_at = now;
        self.asked_at = None;
        self.looked_at = None;
        self.changes += 1;
        self.release(EpochAction::Adopted(epoch));
        self.save();
    }

    /// Whether this node should keep waiting to join after the epoch `later`, in which it is not a
    /// member. It should if it was waiting already, or if the change that was adding it was
    /// aborted. If that change may have completed instead, the node is treated as a former member
    /// that was removed.
    fn still_waits_after(&self, later: &Epoch) -> bool {
        let known = &self.state.epoch;
        let node = self.own.node;
        if later.is_member(node) {
            return false;
        }
        let has_waited = known.number < self.state.named_from;
        let was_joining = self.is_member() && !known.before.has(node);
        // The change cannot have completed before this node finished streaming its data.
        let is_aborted = later.number == known.number + 1 || !self.is_filled();
        has_waited || (was_joining && is_aborted)
    }

    /// Handles one event.
    pub fn handle(&mut self, event: EpochEvent, now: Instant) {
        match event {
            EpochEvent::Asked { from, call, letter } => self.asked(from, call, letter, now),
            EpochEvent::Answered { from, letter } => self.answered(from, letter, now),
            // A node of an older version has never voted, and takes no part in later epochs.
            EpochEvent::Unsupported { from } if self.state.epoch.number == 0 => {
                self.told_votes(from, Vote::default(), true, now);
            }
            EpochEvent::Unsupported { .. } => {}
            EpochEvent::Persisted(is_saved) => self.persisted(is_saved, now),
            EpochEvent::Woken => {}
        }
        if self.next_wake().is_some_and(|at| at <= now) {
            self.tick(now);
        }
        self.save();
    }

    /// The next action; `None` until another event has been handled.
    pub fn poll_action(&mut self) -> Option<EpochAction> {
        self.actions.pop_front()
    }

    /// When to report [`EpochEvent::Woken`]; `None` if no timer is needed.
    #[must_use]
    pub fn next_wake(&self) -> Option<Instant> {
        let is_voter = self.state.is_voter(self.own.node);
        let is_open = self.attempt.is_some()
            || (is_voter && !self.knows_vote())
            || (is_voter && self.voting_since.is_some())
            || self.state.epoch.is_changing()
            || !self.is_member();
        let tick = is_open.then(|| self.ticked_at + TICK);
        tick.into_iter().chain(self.save_again_at).min()
    }

    /// Releases `action` once all state changes so far are durable.
    fn release(&mut self, action: EpochAction) {
        if self.saved >= self.changes {
            self.actions.push_back(action);
        } else {
            self.held.push_back((self.changes, action));
        }
    }

    fn save(&mut self) {
        if self.saving.is_none() && self.save_again_at.is_none() && self.saved < self.changes {
            self.saving = Some(self.changes);
            self.actions.push_back(EpochAction::Persist(Box::new(self.state.clone())));
        }
    }

    fn persisted(&mut self, is_saved: bool, now: Instant) {
        let Some(changes) = self.saving.take() else { return };
        if !is_saved {
            self.save_again_at = Some(now + ASK_AGAIN);
            return;
        }
        self.saved = changes;
        if self.saved == self.changes {
            self.is_recovering_on_disk = self.state.is_recovering;
        }
        while self.held.front().is_some_and(|(needed, _)| *needed <= changes) {
            self.actions.extend(self.held.pop_front().map(|(_, action)| action));
        }
    }

    /// Runs periodic work: retries requests, finishes stalled votes, and completes the layout
    /// change if possible.
    fn tick(&mut self, now: Instant) {
        self.ticked_at = now;
        self.save_again_at.take_if(|at| *at <= now);
        let may_ask = self.asked_at.is_none_or(|at| now >= at + ASK_AGAIN);
        if !self.state.is_voter(self.own.node) {
            if may_ask {
                self.asked_at = Some(now);
                self.announce();
                self.report_restore();
            }
            return;
        }
        if !self.knows_vote() {
            if may_ask {
                self.asked_at = Some(now);
                self.ask_voters(&Question::Votes, false);
                self.report_restore();
                self.take_over_votes(now);
            }
            return;
        }
        if self.attempt.is_some() {
            return self.try_again(now);
        }
        if self.voting_since.is_some_and(|since| now >= since + MAX_OPEN_VOTE + self.stagger()) {
            return self.end_vote(now);
        }
        self.seek_end(now);
    }

    /// Contacts the voters on behalf of a non-voter. A node that is waiting to join announces that
    /// it is ready; one that was removed, or is being added, polls for newer epochs.
    fn announce(&mut self) {
        let is_waiting = self.state.epoch.number < self.state.named_from;
        let question =
            if is_waiting { Question::Join(self.addr.clone()) } else { Question::Latest };
        for node in self.state.epoch.voters().collect::<Vec<_>>() {
            self.ask(node, question.clone());
        }
    }

    /// A delay proportional to this node's position among the voters.
    fn stagger(&self) -> Duration {
        let place = self.state.epoch.voters().position(|voter| voter == self.own.node);
        STAGGER * u32::try_from(place.unwrap_or(0)).unwrap_or(u32::MAX).min(60)
    }

    /// Whether this node's vote is intact, or has been recovered from peers after a loss of data.
    fn knows_vote(&self) -> bool {
        planted!(VotesAtOnce, return true);
        self.state.votes_in == self.own.incarnation
    }

    fn is_majority(&self, count: usize) -> bool {
        count >= crate::vote::majority(self.state.epoch.voters().count())
    }

    fn letter<B>(&self, body: B) -> Letter<B> {
        let mut known = self.state.known.clone();
        known.insert(self.own.node, self.own.incarnation);
        let epoch = self.state.epoch.number;
        let incarnation = self.own.incarnation;
        Letter { epoch, incarnation, known, body }
    }

    fn ask(&mut self, to: NodeId, question: Question) {
        let letter = self.letter(question);
        self.release(EpochAction::Ask { to, letter });
    }

    fn ask_voters(&mut self, question: &Question, with_own: bool) {
        let own = self.own.node;
        let voters: Vec<NodeId> = self.state.epoch.voters().collect();
        for to in voters.into_iter().filter(|voter| with_own || *voter != own) {
            self.ask(to, question.clone());
        }
    }

    /// Passes a decided epoch to the driver, if it is newer than any known so far.
    fn find(&mut self, epoch: Arc<Epoch>) {
        let latest = self.found.as_ref().unwrap_or(&self.state.epoch);
        if epoch.number > latest.number && epoch.may_follow(latest) {
            self.found = Some(Arc::clone(&epoch));
            self.actions.push_back(EpochAction::Found(epoch));
        }
    }
}

/// The nodes that must be ready before a layout change can complete: those that receive data, join
/// or leave.
fn awaited(epoch: &Epoch) -> BTreeSet<NodeId> {
    let Some(after) = &epoch.after else { return BTreeSet::new() };
    let joining = after.ids().filter(|node| !epoch.before.has(*node));
    let leaving = epoch.voters().filter(|node| !after.has(*node));
    let mut awaited = Placement::new(epoch).receivers();
    awaited.extend(joining.chain(leaving));
    epoch.suspended().for_each(|node| _ = awaited.remove(&node));
    awaited
}
