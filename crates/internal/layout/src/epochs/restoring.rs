//! Restarts voting in a cluster whose members were all restored from backups.
//!
//! A backup may be older than the node's last vote, so a restored node must recover its vote from
//! peers that know theirs. If the whole cluster was restored, there is no such peer. The nodes then
//! start without votes in the latest epoch of their backups, but only when every member has reported
//! that it was restored: a member that is unreachable or has an empty disk may have decided a later
//! epoch.
//!
//! Such a restart abandons the epochs that no restored backup had, and reuses their numbers. So before
//! a restored node recovers its vote from a peer, it checks that they have the same epoch and not just
//! the same number.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::NodeId;

use super::{EpochAction, Epochs};
use crate::{Epoch, Question, Restore, restore::outdated};

/// How long a report stays valid. Its sender repeats it until it has recovered.
const MAX_REPORT_AGE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Restores {
    own: Option<Restore>,
    /// The reports of other members in the current epoch, with their arrival times.
    reports: BTreeMap<NodeId, (Restore, Instant)>,
    wait: Option<RestoreWait>,
    /// Whether a peer that knows its vote has the same epoch; `None` until one has sent it.
    is_same_epoch: Option<bool>,
    /// Whether a peer has an epoch with another number, which was decided after a restore that has abandoned this one.
    is_abandoned: bool,
}

/// The reason why a restored node has not resumed voting on its own. It does not matter if some
/// peer has kept its vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreWait {
    /// These members have not reported that they were restored.
    Unreported(BTreeSet<NodeId>),
    /// The backups of these members predate a layout change, and too few other backups have the
    /// ranges that they lack.
    Outdated(BTreeSet<NodeId>),
    /// The running cluster has a different history of epochs, because it was itself restored
    /// from older backups. This backup cannot be used in it.
    OtherHistory,
}

impl Restores {
    pub(super) fn begin_epoch(&mut self, node: NodeId, known: &Epoch, next: &Epoch) {
        if let Some(own) = &mut self.own {
            own.enter_epoch(node, known, next);
        }
        *self = Self { own: self.own.take(), ..Self::default() };
    }
}

impl Epochs {
    /// Records that this node's data directory was created from a backup. This has no effect once
    /// the cluster has decided an epoch after the restore.
    pub fn set_restore(&mut self, restore: Restore) {
        self.restores.own = Some(restore);
    }

    /// What this node waits for if the whole cluster is being restored; `None` if it was not
    /// restored, or if some voter is known to have its vote.
    #[must_use]
    pub fn restore_wait(&self) -> Option<&RestoreWait> {
        let is_abandoned = self.restores.is_abandoned && !self.knows_vote();
        if is_abandoned || self.restores.is_same_epoch == Some(false) {
            return Some(&RestoreWait::OtherHistory);
        }
        let is_known = self.knows_vote() || self.told_votes.values().any(|knows| *knows);
        self.restores.wait.as_ref().filter(|_| !is_known)
    }

    /// This node's restore, until an epoch has been decided after it. Epoch 0 needs none of this,
    /// because no vote has led to it.
    fn open_restore(&self) -> Option<&Restore> {
        let epoch = &self.state.epoch;
        let id = self.own.node;
        let is_open = epoch.number > 0 && self.is_member();
        self.restores.own.as_ref().filter(|restore| is_open && restore.follows(id, epoch))
    }

    /// Whether this node must compare its epoch with that of a peer before it takes over the peer's vote.
    pub(super) fn needs_comparison(&self) -> bool {
        self.open_restore().is_some() && self.restores.is_same_epoch != Some(true)
    }

    /// Requests the epoch of a peer, which has this number. Every release responds with it to a request from an earlier one.
    pub(super) fn request_document(&mut self, to: NodeId, number: u64) {
        let mut letter = self.letter(Question::Latest);
        letter.epoch = number - 1;
        self.release(EpochAction::Ask { to, letter });
    }

    /// Compares a peer's epoch with the own one. If they are equal, adopts the
    /// peer's copy, because that has the addresses that the restore removed.
    pub(super) fn compare_document(&mut self, theirs: &Arc<Epoch>) {
        if !self.needs_comparison() {
            return;
        }
        let own = &self.state.epoch;
        let node = &self.own.node;
        if theirs.number != own.number {
            let (earlier, later) =
                if own.number < theirs.number { (own, theirs) } else { (theirs, own) };
            let is_after_restore = theirs.incarnations.get(node) > own.incarnations.get(node);
            self.restores.is_abandoned |= is_after_restore && !later.may_follow(earlier);
            return;
        }
        let is_same = theirs.without_addresses() == self.state.epoch.without_addresses();
        self.restores.is_same_epoch = Some(is_same);
        if is_same {
            self.state.epoch = Arc::clone(theirs);
            self.changes += 1;
        }
    }

    pub(super) fn report_restore(&mut self) {
        let Some(restore) = self.open_restore().cloned() else { return };
        let own = self.own.node;
        for to in self.state.epoch.voters().filter(|it| *it != own).collect::<Vec<_>>() {
            self.ask(to, Question::Restored(Box::new(restore.clone())));
        }
    }

    pub(super) fn restore_reported(&mut self, from: NodeId, restore: Restore, now: Instant) {
        if self.open_restore().is_some() && self.state.epoch.is_member(from) {
            self.restores.reports.insert(from, (restore, now));
        }
    }

    /// Checks whether all members were restored from backups that together hold all ranges.
    pub(super) fn is_cluster_restored(&mut self, now: Instant) -> bool {
        self.restores.reports.retain(|_, (_, at)| now < *at + MAX_REPORT_AGE);
        let Some(own) = self.open_restore() else { return false };
        planted!(RestoredVotesAtOnce, return true);
        let reports = self.restores.reports.iter().map(|(&node, (restore, _))| (node, restore));
        let mut restores: BTreeMap<_, _> = reports.chain([(self.own.node, own)]).collect();
        restores.retain(|node, _| !self.gone.contains(node));
        let mut unreported = self.state.epoch.members();
        unreported.retain(|node| !restores.contains_key(node) && !self.gone.contains(node));
        let wait = if unreported.is_empty() {
            let mut nodes = outdated(&self.state.epoch, &restores);
            planted!(OutdatedBackupsAccepted, nodes.clear());
            (!nodes.is_empty()).then_some(RestoreWait::Outdated(nodes))
        } else {
            Some(RestoreWait::Unreported(unreported))
        };
        self.restores.wait = wait;
        self.restores.wait.is_none()
    }
}
