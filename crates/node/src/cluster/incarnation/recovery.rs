//! Rebuilds a node that is new or has lost its data. It does not vote until it has received the data of its co-owners.
//!
//! A replica votes for a key once its current incarnation has completed an exchange with N−W+1 other voting owners, or with all
//! other owners in any state. Fewer than N−W+1 voting owners lack an acknowledged write, so at least one of those has it.
//!
//! A new cluster has no voting owners, and an empty disk may be a lost one, so each node waits for all others. If an operator
//! declares the cluster new, the replica has lost nothing. It then needs only a quorum of owners, including itself, that were
//! started with the same declaration.
//!
//! That quorum is max(W, N−W+1) owners, which must also have exchanged their data. The declaration may have been forgotten in a
//! unit file, so a node stops treating the cluster as new when it learns that a peer may have lost data, or meets a voting peer
//! that does not consider the cluster new.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Timestamp};

use super::Incarnations;
use crate::{
    Standing,
    context::{Context, zone_in},
    replica::ReplicaStatus,
};

/// The pause after a failed exchange.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The progress of a recovering node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryStatus {
    /// The co-owners with which it has completed an exchange.
    pub done: Vec<NodeId>,
    /// The remaining co-owners that are unreachable, and the unreachable members whose vote on the layout it has not received.
    pub away: Vec<NodeId>,
    /// The remaining co-owners that are up.
    pub waiting: Vec<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The latest status of each peer that has sent one in this incarnation of the node.
    statuses: BTreeMap<NodeId, Source>,
    /// The highest purge horizon in these statuses.
    horizon: Timestamp,
    /// The peers with a completed exchange that began after that horizon was known, each with its status before the exchange.
    done: BTreeMap<NodeId, Source>,
    /// Running exchanges: their ids, and the status of the peer before them.
    begun: BTreeMap<NodeId, (u64, Source)>,
    /// The nodes that an operator has declared permanently gone for this recovery, and that have not returned.
    gone: BTreeSet<NodeId>,
    retry_at: Option<Instant>,
    /// The peers whose promises this node has adopted; `None` if it has forgotten none.
    promises: Option<BTreeSet<NodeId>>,
    /// The end of the recovery is being persisted.
    is_ending: bool,
}

/// The status of a peer from which this node is rebuilt.
#[derive(Clone, Copy, Debug)]
struct Source {
    /// Whether the peer votes.
    votes: bool,
    /// Whether the peer was started in a cluster that was declared new, and has seen no evidence to the contrary.
    is_new: bool,
}

impl Progress {
    pub(super) fn next_wake(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Starts another recovery of a node that was voting. Earlier declarations that a peer is gone are dropped, because that
    /// peer may have returned, and may hold the only copies of this node's data.
    pub(super) fn begin(&mut self) {
        self.gone.clear();
    }

    /// The end of the recovery is durable.
    pub(super) fn end(&mut self) {
        self.is_ending = false;
    }

    /// Restarts the recovery, because the owners have changed.
    pub(super) fn begin_epoch(&mut self) {
        let gone = std::mem::take(&mut self.gone);
        let promises = self.promises.take().map(|_| BTreeSet::new());
        *self = Self { gone, promises, is_ending: self.is_ending, ..Self::default() };
    }

    fn is_done(&self, peer: NodeId) -> bool {
        self.done.contains_key(&peer) || self.gone.contains(&peer)
    }
}

impl Incarnations {
    /// The progress of the recovery from these peers; `None` if this node votes for all of its keys.
    pub(crate) fn recovery(
        &self,
        co_owners: impl Iterator<Item = NodeId>,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Option<RecoveryStatus> {
        if self.is_voting() {
            return None;
        }
        let missing = co_owners.filter(|peer| !self.recovery.is_done(*peer));
        let (waiting, away) = missing.partition(|peer| is_up(*peer));
        Some(RecoveryStatus { done: self.recovery.done.keys().copied().collect(), away, waiting })
    }

    /// Whether this node votes for a key.
    pub(crate) fn votes_for(&self, key: &Key, cx: &Context<'_>) -> bool {
        self.is_voting()
            || (!self.is_over && !self.lacks_data && cx.epoch.change.is_none() && {
                let owners = cx.ring.preference_of_key(key.as_bytes());
                self.is_filled(owners.copied().take(cx.ring.owners()), cx)
            })
    }

    /// The status with which this node promises a version to an owner that settles a key.
    ///
    /// A node that has just been resumed was part of no quorum since the other owners received all its data. Like an owner that
    /// was merely down, it has forgotten nothing that a majority relies on, so its promise counts before it is rebuilt.
    pub(crate) fn status_for_settling(
        &self,
        key: &Key,
        version: Timestamp,
        cx: &Context<'_>,
    ) -> ReplicaStatus {
        let status = self.replica_status(key, version, cx);
        planted!(ResumedNodeCannotSettle, return status);
        ReplicaStatus { votes: status.votes || (cx.epoch.is_resumed && !self.is_over), ..status }
    }

    /// Whether this node has completed exchanges with enough of these owners that it cannot lack an acknowledged write.
    fn is_filled(&self, owners: impl Iterator<Item = NodeId>, cx: &Context<'_>) -> bool {
        let (sealed, others): (Vec<_>, Vec<_>) =
            owners.filter(|&owner| owner != cx.id).partition(|it| cx.epoch.is_sealed(*it));
        let done = |is: fn(&Source) -> bool| {
            others.iter().filter(|peer| self.recovery.done.get(peer).is_some_and(is)).count()
        };
        let w = cx.options.write_quorum;
        let mut enough = enough_sources(sealed.len(), cx);
        planted!(OneExchangeIsEnough, enough = 1);
        // Fewer than W owners cannot acknowledge a write, so waiting for W costs no availability. If W is N, it keeps a node from
        // voting on its own that has lost its disk and is still started with the option for new clusters.
        let is_begun = || self.is_new_cluster() && 1 + done(|peer| peer.is_new) >= enough.max(w);
        others.iter().all(|peer| self.recovery.is_done(*peer))
            || (done(|peer| peer.votes) >= enough && self.has_local_writes(&others, cx))
            || is_begun()
    }

    /// Whether this node has the writes that only its zone has acknowledged: it has completed exchanges with all `others` in that
    /// zone, or with so many that one of them was part of every local majority.
    fn has_local_writes(&self, others: &[NodeId], cx: &Context<'_>) -> bool {
        planted!(RebuiltFromOtherZones, return true);
        // A node that was suspended has acknowledged nothing, and in a single zone a local majority is an ordinary one.
        if cx.epoch.is_resumed || others.iter().all(|it| zone_in(cx.ring, *it) == Some(cx.zone())) {
            return true;
        }
        let local = || others.iter().filter(|it| zone_in(cx.ring, **it) == Some(cx.zone()));
        let voting = local().filter(|it| self.recovery.done.get(it).is_some_and(|it| it.votes));
        let owners = local().count() + 1;
        local().all(|it| self.recovery.is_done(*it))
            || voting.count() > owners - Quorum::majority(owners)
    }

    /// The number of nodes, including this one, that were started in a cluster that was declared new.
    pub(crate) fn new_nodes(&self) -> usize {
        1 + self.recovery.statuses.values().filter(|source| source.is_new).count()
    }

    /// Notes the status of a peer from which this node may be rebuilt.
    pub(super) fn note_source(&mut self, peer: NodeId, status: &Standing, cx: &mut Context<'_>) {
        let incarnation = self.incarnation(peer);
        let names_itself =
            |(node, noted): &(NodeId, u64)| *node == peer && Some(*noted) == incarnation;
        let is_new = status.lives.iter().any(names_itself);
        let votes = !status.is_recovering;
        if votes {
            self.recovery.gone.remove(&peer);
        }
        if votes && !is_new {
            self.state.end_new_cluster(self.own, cx);
        }
        if self.is_voting() {
            return;
        }
        self.raise_floor(status.floor, cx);
        self.recovery.statuses.insert(peer, Source { votes, is_new });
        if status.horizon > self.recovery.horizon {
            self.recovery.horizon = status.horizon;
            planted!(HorizonOfAnyPeer, return);
            // All acknowledged writes below this horizon have reached their owners by now, but possibly after the exchanges so
            // far.
            self.recovery.done.clear();
            self.recovery.begun.clear();
        }
    }

    /// The write floor for a key. While the floor is unknown, the result is above `wanted`, so that the write is rejected.
    ///
    /// A node that has lost its disk has forgotten the write floor that it reported, and the purge horizons of other nodes rely
    /// on that floor. So unless it `votes` for the key, it accepts no new version until it knows the floors of N−W+1 voting
    /// owners, or of all owners.
    pub(crate) fn write_floor(
        &self,
        key: &Key,
        wanted: Timestamp,
        votes: bool,
        cx: &Context<'_>,
    ) -> Timestamp {
        let others = || {
            let owners = cx.ring.owners_of_key(key.as_bytes());
            owners.filter(|&&owner| owner != cx.id && !cx.is_lost(owner))
        };
        let Progress { statuses, gone, .. } = &self.recovery;
        let is_known = || {
            let told = |peer: &NodeId| statuses.get(peer).filter(|_| self.has_promises_of(*peer));
            let votes = |peer: &&NodeId| told(peer).is_some_and(|it| it.votes);
            let sealed =
                cx.ring.owners_of_key(key.as_bytes()).filter(|it| cx.epoch.is_sealed(**it));
            others().filter(votes).count() >= enough_sources(sealed.count(), cx)
                || others().all(|peer| told(peer).is_some() || gone.contains(peer))
        };
        let floor = self.state.write_floor();
        planted!(FloorNotAwaited | RecoveringCountsForHorizon, return floor);
        if votes || is_known() { floor } else { floor.max(wanted.next()) }
    }

    /// A recovering node has forgotten its promises, so it must adopt those of its co-owners before it accepts writes or exchanges count.
    pub(crate) fn expect_promises(&mut self) {
        if !self.is_voting() && self.recovery.promises.is_none() {
            self.recovery.promises = Some(BTreeSet::new());
            self.recovery.done.clear();
            self.recovery.begun.clear();
        }
    }

    fn has_promises_of(&self, peer: NodeId) -> bool {
        self.recovery.promises.as_ref().is_none_or(|told| told.contains(&peer))
    }

    /// Notes that the promises of a peer were adopted.
    pub(crate) fn promises_adopted(&mut self, peer: NodeId) {
        if let Some(told) = &mut self.recovery.promises {
            told.insert(peer);
        }
    }

    /// The co-owners whose promises should be adopted now.
    pub(crate) fn peers_to_adopt_from(
        &self,
        co_owners: impl Iterator<Item = NodeId>,
        cx: &Context<'_>,
    ) -> Vec<NodeId> {
        self.sources(co_owners, cx).filter(|peer| !self.has_promises_of(*peer)).collect()
    }

    /// The co-owners from which this node can recover now; none once it votes. They have persisted its incarnation, so they no
    /// longer count its earlier promises.
    fn sources(
        &self,
        co_owners: impl Iterator<Item = NodeId>,
        cx: &Context<'_>,
    ) -> impl Iterator<Item = NodeId> {
        let waits = self.recovery.retry_at.is_some_and(|at| at > cx.now.instant);
        let co_owners = (!self.is_voting() && !waits).then_some(co_owners);
        let can_help = |peer: &NodeId| cx.peers.is_up(*peer) && self.status(*peer).is_some();
        co_owners.into_iter().flatten().filter(can_help)
    }

    /// Whether this node may have forgotten its promises for a key, and has not adopted those of other owners yet.
    pub(crate) fn lacks_promises(&self, key: &Key, cx: &Context<'_>) -> bool {
        self.recovery.promises.is_some() && !self.votes_for(key, cx) && {
            let least = Timestamp::from_bits(u64::MAX - 1);
            self.write_floor(key, least, false, cx) > least
        }
    }

    /// The co-owners with which an exchange should start before any other anti-entropy work.
    pub(crate) fn wanted(
        &self,
        co_owners: impl Iterator<Item = NodeId>,
        cx: &Context<'_>,
    ) -> Vec<NodeId> {
        let is_ready = |peer: &NodeId| !self.recovery.is_done(*peer) && self.has_promises_of(*peer);
        self.sources(co_owners, cx).filter(is_ready).collect()
    }

    /// An exchange with `peer` has begun.
    pub(crate) fn exchange_begun(&mut self, peer: NodeId, id: u64) {
        if self.is_voting() {
            return;
        }
        if let Some(source) = self.recovery.statuses.get(&peer)
            && self.status(peer).is_some()
            && self.has_promises_of(peer)
        {
            self.recovery.begun.insert(peer, (id, *source));
        }
    }

    /// An exchange with `peer` has ended.
    pub(crate) fn exchange_ended(
        &mut self,
        peer: NodeId,
        id: u64,
        is_complete: bool,
        cx: &mut Context<'_>,
    ) {
        let begun = self.recovery.begun.remove(&peer).filter(|begun| begun.0 == id);
        if let Some((_, source)) = begun.filter(|_| is_complete) {
            self.recovery.done.insert(peer, source);
            self.end_recovery(cx);
        }
    }

    /// An exchange has failed. The next one starts after a pause.
    pub(crate) fn exchange_failed(&mut self, now: Instant) {
        if !self.is_voting() {
            self.recovery.retry_at = Some(now + RETRY_AFTER);
        }
    }

    /// Continues the recovery without `node`, which an operator has declared permanently gone.
    pub(crate) fn declare_gone(&mut self, node: NodeId, cx: &mut Context<'_>) {
        self.recovery.gone.insert(node);
        self.end_recovery(cx);
    }

    /// Whether `node` was [declared gone](Self::declare_gone) for the current recovery, and has not returned since.
    pub(crate) fn is_declared_gone(&self, node: NodeId) -> bool {
        self.recovery.gone.contains(&node)
    }

    /// The nodes that were declared gone for the recovery in progress.
    pub(crate) fn rebuilt_without(&self) -> Vec<NodeId> {
        self.recovery.gone.iter().copied().filter(|_| !self.is_voting()).collect()
    }

    /// Ends the recovery if enough exchanges are complete. The node then votes for all of its keys.
    pub(crate) fn end_recovery(&mut self, cx: &mut Context<'_>) {
        if self.recovery.retry_at.is_some_and(|at| at <= cx.now.instant) {
            self.recovery.retry_at = None;
        }
        let is_held =
            self.recovery.is_ending || self.recovery.retry_at.is_some() || !self.may_rejoin;
        if self.is_voting() || is_held || self.is_over {
            return;
        }
        let is_filled = match &cx.epoch.change {
            None => cx.ring.arcs().all(|(_, owners)| {
                let owners: Vec<NodeId> = owners.copied().collect();
                !owners.contains(&cx.id) || self.is_filled(owners.into_iter(), cx)
            }),
            // During a change, all earlier owners of the ranges that this node owns in either layout are required.
            Some(change) => {
                let is_done = |owner: &NodeId| {
                    *owner == cx.id || cx.is_lost(*owner) || self.recovery.is_done(*owner)
                };
                let is_missing = |token| {
                    change.placement.owns(cx.id, token) && !cx.ring.owners_of(token).all(is_done)
                };
                change.placement.ranges(is_missing).is_empty()
            }
        };
        if is_filled {
            self.recovery.is_ending = true;
            // The horizon applies only from now on. Before, a missing record may have been lost and not deleted.
            self.state.vote(self.own.incarnation, self.recovery.horizon, cx);
        }
    }

    /// Handles the result of persisting the end of the recovery.
    pub(crate) fn recovery_saved(&mut self, is_saved: bool, now: Instant) {
        // If the node lacks data in this epoch, the recovery ends only when the layout has cleared that as well.
        self.recovery.is_ending = is_saved && self.lacks_data;
        if !is_saved {
            self.recovery.retry_at = Some(now + RETRY_AFTER);
        }
    }
}

/// The number of voting owners that is sure to include one with any acknowledged write, if `sealed` other owners are suspended.
/// Those hold no such write, and neither did this node if it has just been resumed.
fn enough_sources(sealed: usize, cx: &Context<'_>) -> usize {
    cx.enough_owners().saturating_sub(sealed + usize::from(cx.epoch.is_resumed)).max(1)
}
