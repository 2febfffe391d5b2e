//! Starting, aborting and completing layout changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::NodeId;

use super::{ASK_AGAIN, Epochs, attempt::Aim, suspending::check_quorums};
use crate::{Epoch, Layout, LayoutError, Placement, Question, epoch::FORCED_STEP, vote::majority};

/// A joining node counts as ready for this long after its last announcement.
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// A layout change requested by an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayoutChange {
    /// The number of the epoch that the change was planned against.
    pub on_epoch: u64,
    /// The layout after the change.
    pub after: Layout,
    /// Nodes whose data is permanently lost.
    pub lost: BTreeSet<NodeId>,
}

/// Why a layout change was rejected. The layout is unchanged.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ChangeError {
    /// The layout has changed since the change was planned.
    #[error(
        "the change was planned on epoch {planned}, but the cluster is at epoch {now}; check the layout and plan the change again"
    )]
    OtherEpoch {
        /// The epoch that the change was planned against.
        planned: u64,
        /// The current epoch.
        now: u64,
    },
    /// Another change is in progress.
    #[error("another change is in progress; wait for it to finish, or abort it")]
    InProgress,
    /// There is no change in progress to abort.
    #[error("no change is in progress")]
    NoChange,
    /// The requested layout is the same as the current one.
    #[error("the requested layout is the same as the current one")]
    Same,
    /// This node cannot propose changes, because it is not a voting member or has lost its data.
    #[error("this node cannot change the layout right now; try another one")]
    NoVoter,
    /// These new nodes have not recently announced that they are ready to join.
    #[error("{} not ready to join: start {} with an empty data directory and --join or --join-as", list(.0), if .0.len() == 1 { "it" } else { "them" })]
    NotReady(Vec<NodeId>),
    /// A node was declared lost, but it is not in the current layout or is still in the new one.
    #[error(
        "{0} cannot be declared lost: a lost node must be a current member that the change removes"
    )]
    NotLost(NodeId),
    /// Too many owners of a range are lost.
    #[error(
        "{lost} owners of some keys would be lost, but the limit is {limit}: acknowledged writes may be lost. \
             If these nodes really are permanently lost, see `quorate layout force`"
    )]
    TooManyLost {
        /// The highest number of lost owners of any range.
        lost: usize,
        /// The maximum that is safe: `min(r, w) - 1`.
        limit: usize,
    },
    /// No node can be declared lost now, because these other nodes are down or are still being
    /// rebuilt after losing data.
    #[error("{} down or still recovering, and an absent node may have the only other copy of a write: wait until \
             all remaining nodes are up and have recovered", list(.0))]
    Recovering(Vec<NodeId>),
    /// These nodes cannot be removed by force, because they are not known to be down.
    #[error("{} not down: only permanently lost nodes can be removed by force", list(.0))]
    StillUp(Vec<NodeId>),
    /// Force is unnecessary: a majority of voters and enough copies of the data remain, so a normal
    /// change works.
    #[error(
        "force is not needed, because a majority and enough copies remain without these nodes: use `quorate \
             layout change --lost`, or list all lost nodes"
    )]
    NoForce,
    /// The layout is invalid.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The node to suspend is not in the layout.
    #[error("{0} is not a member of the cluster")]
    NotAMember(NodeId),
    /// The node to suspend still responds.
    #[error("{0} is not down: only an absent member can be suspended")]
    NotDown(NodeId),
    /// Some keys would have too few owners besides these suspended members.
    #[error("some keys would have fewer owners than r, w or a majority while {} suspended", list(.0))]
    NoQuorumWithout(Vec<NodeId>),
}

fn list(nodes: &[NodeId]) -> String {
    let names: Vec<_> = nodes.iter().map(NodeId::as_str).collect();
    let verb = if nodes.len() == 1 { "is" } else { "are" };
    format!("{} {verb}", names.join(", "))
}

/// Checks that every acknowledged write survives on at least one owner that is not lost.
fn check_lost(next: &Epoch) -> Result<(), ChangeError> {
    let lost = Placement::new(next).most_lost();
    let limit = next.before.r().min(next.before.w()) - 1;
    if lost > limit { Err(ChangeError::TooManyLost { lost, limit }) } else { Ok(()) }
}

impl LayoutChange {
    /// Creates a change to the layout `after`, planned against the epoch `on_epoch`.
    #[must_use]
    pub const fn new(on_epoch: u64, after: Layout) -> Self {
        Self { on_epoch, after, lost: BTreeSet::new() }
    }

    /// Sets the nodes that the change declares permanently lost.
    #[must_use]
    pub fn without(self, lost: impl IntoIterator<Item = NodeId>) -> Self {
        Self { lost: lost.into_iter().collect(), ..self }
    }
}

impl Epochs {
    /// Proposes a layout change. If proposals compete, only one wins; the next epoch shows which.
    /// `recovering` lists the nodes that have lost data and are not yet rebuilt.
    ///
    /// # Errors
    /// [`ChangeError`] if the change is invalid, or is not possible in the cluster's current state.
    pub fn change(
        &mut self,
        change: LayoutChange,
        recovering: &[NodeId],
        now: Instant,
    ) -> Result<(), ChangeError> {
        self.check_epoch(change.on_epoch)?;
        let epoch = &self.state.epoch;
        if epoch.is_changing() {
            return Err(ChangeError::InProgress);
        }
        let LayoutChange { after, lost, .. } = change;
        if after.places_like(&epoch.before) && lost.is_empty() {
            return Err(ChangeError::Same);
        }
        self.check_nodes(&after, &lost, now)?;
        let next = epoch.followed_by(epoch.before.clone(), Some(after), lost);
        check_quorums(&next)?;
        if !next.lost.is_empty() {
            check_lost(&next)?;
            let others = recovering
                .iter()
                .filter(|node| !next.lost.contains(node) && next.suspension(**node).is_none());
            let others: Vec<NodeId> = others.copied().collect();
            if !others.is_empty() {
                return Err(ChangeError::Recovering(others));
            }
        }
        self.propose(Aim::Layout(Box::new(next)), now, now);
        self.save();
        Ok(())
    }

    /// Forces a layout change when too many nodes are permanently lost for a normal one.
    /// Acknowledged writes may be lost.
    ///
    /// If a majority of the voters remains, the change is voted on as usual. Otherwise it takes
    /// effect without a vote, and any change in progress is abandoned. If the nodes declared lost
    /// are in fact still running, the cluster splits in two; when the two parts reconnect, the
    /// forced epoch supersedes the other part's epochs.
    ///
    /// # Errors
    /// [`ChangeError`] if the change is invalid, is not possible now, or does not need force.
    pub fn force(&mut self, change: LayoutChange, now: Instant) -> Result<(), ChangeError> {
        self.check_epoch(change.on_epoch)?;
        let LayoutChange { after, lost, .. } = change;
        let epoch = &self.state.epoch;
        self.check_nodes(&after, &lost, now)?;
        let left = epoch.voters().filter(|voter| !lost.contains(voter)).count();
        let mut next = epoch.followed_by(epoch.before.clone(), Some(after), lost);
        if left < majority(epoch.voters().count()) {
            next.number = (epoch.number / FORCED_STEP + 1) * FORCED_STEP;
            self.announce_decided(self.completed(next, self.floor));
        } else if check_lost(&next).is_ok() {
            return Err(ChangeError::NoForce);
        } else if epoch.is_changing() {
            return Err(ChangeError::InProgress);
        } else {
            self.propose(Aim::Layout(Box::new(next)), now, now);
        }
        self.save();
        Ok(())
    }

    /// Checks that the change removes every lost node, and that every new node is ready to join.
    fn check_nodes(
        &self,
        after: &Layout,
        lost: &BTreeSet<NodeId>,
        now: Instant,
    ) -> Result<(), ChangeError> {
        let epoch = &self.state.epoch;
        let is_wrong = |node: &&NodeId| !epoch.before.has(**node) || after.has(**node);
        if let Some(node) = lost.iter().find(is_wrong) {
            return Err(ChangeError::NotLost(*node));
        }
        let is_silent = |node: &NodeId| {
            self.joining.get(node).is_none_or(|joining| now > joining.at + MAX_SILENCE)
        };
        let new = after.ids().filter(|node| !epoch.before.has(*node));
        let silent: Vec<NodeId> = new.filter(is_silent).collect();
        if silent.is_empty() { Ok(()) } else { Err(ChangeError::NotReady(silent)) }
    }

    /// Proposes to abort the change in progress and return to the old layout.
    ///
    /// # Errors
    /// [`ChangeError`] if `on_epoch` is not the current epoch, this node cannot vote, or no change
    /// is in progress.
    pub fn abort(&mut self, on_epoch: u64, now: Instant) -> Result<(), ChangeError> {
        self.check_epoch(on_epoch)?;
        if !self.state.epoch.is_changing() {
            return Err(ChangeError::NoChange);
        }
        self.propose(Aim::Layout(Box::new(self.state.epoch.repeated())), now, now);
        self.save();
        Ok(())
    }

    pub(super) fn check_epoch(&self, planned: u64) -> Result<(), ChangeError> {
        let now = self.state.epoch.number;
        if planned != now {
            return Err(ChangeError::OtherEpoch { planned, now });
        }
        if !self.state.is_voter(self.own.node) || !self.knows_vote() {
            return Err(ChangeError::NoVoter);
        }
        Ok(())
    }

    /// Proposes to complete the change if all nodes are ready; otherwise polls the others for their
    /// progress.
    pub(super) fn seek_end(&mut self, now: Instant) {
        let is_voter = self.state.is_voter(self.own.node) && self.knows_vote();
        let is_turn = now >= self.adopted_at + self.stagger();
        if !self.state.epoch.is_changing() || !is_voter || !is_turn || self.attempt.is_some() {
            return;
        }
        let missing: Vec<NodeId> = self.waits_for().collect();
        if missing.is_empty() {
            return self.propose(Aim::End, now, now);
        }
        if self.asked_at.is_none_or(|at| now >= at + ASK_AGAIN + self.stagger()) {
            self.asked_at = Some(now);
            let own = self.own.node;
            missing.into_iter().filter(|node| *node != own).for_each(|node| {
                self.ask(node, Question::Progress);
            });
        }
    }

    /// Whether a node has reported that it is ready and, according to `known`, has lost no data since.
    pub(super) fn is_ready(&self, node: NodeId, known: &BTreeMap<NodeId, u64>) -> bool {
        self.reports.get(&node).is_some_and(|(incarnation, progress)| {
            planted!(PastFillingCounts, return progress.is_ready);
            let is_latest = known.get(&node).is_none_or(|latest| incarnation >= latest);
            progress.is_ready && is_latest
        })
    }
}
