//! The *era*: a number that changes whenever acknowledged records may have been lost.
//!
//! A majority has each such record, and any two majorities share a node. So a read can miss the record only if that node has lost
//! data, or if the owners have changed. The era is a hash of everything that shows one of these:
//!
//! | input | changes with |
//! |---|---|
//! | the epoch | any change of the owners, including a forced one |
//! | the incarnations of the members | a loss that the node or a peer has noticed |
//! | the latest start of any node | a loss that nobody can notice, such as a disk that is rolled back while all nodes are stopped |
//! | the cluster's id | a restore from node backups |
//!
//! Most of these events lose nothing, but no node can tell which do. A needless era costs one search. A node that disagrees with the
//! others about the era only frees fewer pages.
//!
//! Flushes and rounds free pages only if the home is of the current era. A flush also requires that its key is the home's only one.
//! A tree's id contains the era in which it began, so a flush need not read the home during that era. Pages that were found unused
//! in an earlier era are not deleted.

use quorate_planted::planted;

use crate::{ClusterId, cluster::incarnation::Incarnations, context::Context, internal::EraReport};

/// Keeps the era up to date.
#[derive(Debug)]
pub(crate) struct Era {
    known: EraReport,
    /// The inputs from which the era was last computed, because that takes a step for each member.
    computed_for: Option<Inputs>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Inputs {
    cluster: u64,
    epoch: u64,
    latest_start_ms: u64,
    incarnation_changes: u64,
}

impl Era {
    pub(super) const fn new(start_ms: u64) -> Self {
        let known = EraReport { latest_start_ms: start_ms, has_seen_trees: false };
        Self { known, computed_for: None }
    }

    pub(crate) const fn report(&self) -> EraReport {
        self.known
    }

    /// Adds the report of a peer.
    pub(crate) fn merge(&mut self, report: EraReport) {
        self.known.latest_start_ms = self.known.latest_start_ms.max(report.latest_start_ms);
        self.known.has_seen_trees |= report.has_seen_trees;
    }

    pub(super) const fn note_trees(&mut self) {
        self.known.has_seen_trees = true;
    }

    pub(crate) fn update(
        &mut self,
        cluster: Option<ClusterId>,
        incarnations: &Incarnations,
        cx: &mut Context<'_>,
    ) {
        let inputs = Inputs {
            cluster: cluster.map_or(0, ClusterId::number),
            epoch: cx.epoch.number,
            latest_start_ms: self.known.latest_start_ms,
            incarnation_changes: incarnations.changes(),
        };
        if self.computed_for.replace(inputs) == Some(inputs) {
            return;
        }
        let mut epoch = inputs.epoch;
        let mut start_ms = inputs.latest_start_ms;
        let mut members = Vec::from_iter(cx.peers.iter().map(|(peer, _)| peer).chain([cx.id]));
        members.sort_unstable();
        // The inputs overlap, so each bug must also hide those that would make up for it.
        planted!(EraIgnoresEpoch, epoch = cx.epoch.forced_changes);
        planted!(EraIgnoresEpoch | EraIgnoresIncarnations, members.clear());
        planted!(EraIgnoresEpoch | EraIgnoresIncarnations | EraIgnoresStarts, start_ms = 0);
        planted!(FlushIgnoresPowerFailure | SweepIgnoresPowerFailure, start_ms = 0);
        let numbers = [inputs.cluster, epoch, start_ms].into_iter();
        let numbers = numbers.chain(members.into_iter().map(|it| incarnations.latest(it)));
        let hash = quorate_ring::token(&Vec::from_iter(numbers.flat_map(u64::to_le_bytes)));
        cx.pages.era = u32::try_from(hash >> 32).expect("it has 32 bits");
    }
}
