//! This node's part in layout changes: voting on epochs, receiving the data that moves to it, and removing the data that left.

mod deferred;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_layout::{
    ChangeProgress, Epoch, EpochAction, EpochAnswer, EpochEvent, Epochs, Joining, Letter,
    Placement, Question, RestoreWait,
};
use quorate_planted::planted;
use quorate_record::{NodeId, Timestamp};

use self::deferred::Queue;
pub(crate) use self::deferred::{DeferredRequest, EarlyMessage};
use crate::{
    cluster::usage::Usages,
    context::{Context, ids::IdMap, quorums::Resize, routing::Origin},
};

/// The pause between two batches of removed records, in which the store does other work.
const PAUSE: Duration = Duration::from_millis(50);
/// The delay after a change before a node removes the records that it no longer owns. A restart may have interrupted that, so
/// it also applies after each start.
const FORGET_AFTER: Duration = Duration::from_secs(5);
/// The same delay in the first epoch. Nothing has moved then, unless the node has lost its layout and must still learn it.
const FORGET_LATE: Duration = Duration::from_hours(1);
/// The delay before a failed adoption of promises is retried.
const LIST_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// The delay before a failed removal of records is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The layout of the cluster, as a node knows it.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct LayoutStatus {
    /// The epoch that the node is in.
    pub epoch: Arc<Epoch>,
    /// Whether the node is a member.
    pub is_member: bool,
    /// Whether the node was removed.
    pub is_removed: bool,
    /// Whether the node was removed and may be stopped for good.
    pub may_stop: bool,
    /// For a removed node, the voters that have not confirmed the epoch to it. Empty for other nodes.
    pub unconfirmed: Vec<NodeId>,
    /// The nodes that the change in progress waits for.
    pub waits_for: Vec<NodeId>,
    /// The progress that each node has reported for the current change.
    pub progress: Vec<(NodeId, ChangeProgress)>,
    /// Nodes that are ready to join.
    pub joining: Vec<(NodeId, Joining)>,
    /// What the node waits for while the whole cluster is being restored from backups.
    pub restore_wait: Option<RestoreWait>,
}

#[derive(Debug, Default)]
pub(crate) struct ClusterLayout {
    /// `None` if the driver does not support layout changes.
    epochs: Option<Epochs>,
    /// The senders of the open requests about epochs.
    calls: IdMap<Origin>,
    next_call: u64,
    /// An epoch that this node enters once it has removed leftovers from an earlier ownership.
    pending: Option<Arc<Epoch>>,
    /// When to retry that removal after a failure.
    prepare_at: Option<Instant>,
    /// The epoch that the other parts are in.
    adopted: Option<Arc<Epoch>>,
    filling: Filling,
    connected: BTreeSet<NodeId>,
    later: Queue<EarlyMessage>,
    deferred: Queue<DeferredRequest>,
    forget_at: Option<Instant>,
    is_forgetting: bool,
    pub(crate) usages: Usages,
}

/// This node's progress in receiving the data that moves to it.
#[derive(Debug, Default)]
struct Filling {
    receives: bool,
    is_leaving: bool,
    /// The earlier owners of the ranges that this node receives.
    sources: BTreeSet<NodeId>,
    /// When to retry a failed adoption of promises.
    list_at: Option<Instant>,
    /// The sources whose promises were adopted.
    listed: BTreeSet<NodeId>,
    /// The write floors that those sources have reported since, and whether they vote.
    floors: BTreeMap<NodeId, (Timestamp, bool)>,
    /// This node's durable write floor, and whether it was filled, when deferred requests were last served. `None` if `floors`
    /// has changed since.
    served_at: Option<(Timestamp, bool)>,
    begun: BTreeMap<NodeId, u64>,
    done: BTreeSet<NodeId>,
}

impl ClusterLayout {
    pub(crate) fn start(&mut self, epochs: Epochs, now: Instant) {
        self.adopted = Some(Arc::clone(epochs.epoch()));
        self.epochs = Some(epochs);
        self.forget_at = Some(now + FORGET_LATE);
    }

    pub(crate) fn epochs(&self) -> Option<&Epochs> {
        self.epochs.as_ref()
    }

    pub(crate) fn epochs_mut(&mut self) -> Option<&mut Epochs> {
        self.epochs.as_mut()
    }

    pub(crate) fn status(&self) -> Option<LayoutStatus> {
        let epochs = self.epochs.as_ref()?;
        let progress = epochs.reports().map(|(node, progress)| (node, progress.clone()));
        Some(LayoutStatus {
            epoch: Arc::clone(epochs.epoch()),
            is_member: epochs.is_member(),
            is_removed: epochs.is_removed(),
            may_stop: epochs.may_stop(),
            unconfirmed: epochs.unconfirmed().filter(|_| epochs.is_removed()).collect(),
            waits_for: epochs.waits_for().collect(),
            progress: progress.collect(),
            joining: epochs.joining().map(|(node, joining)| (node, joining.clone())).collect(),
            restore_wait: epochs.restore_wait().cloned(),
        })
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        let epochs = self.epochs.as_ref()?;
        let forget_at = self.forget_at.filter(|_| !self.is_forgetting);
        let list_at = self.filling.list_at;
        epochs.next_wake().into_iter().chain(forget_at).chain(list_at).chain(self.prepare_at).min()
    }

    /// Wakes the epoch state machine if its timer has expired.
    pub(crate) fn wake(&mut self, now: Instant) {
        if let Some(epochs) = &mut self.epochs
            && epochs.next_wake().is_some_and(|at| at <= now)
        {
            epochs.handle(EpochEvent::Woken, now);
        }
    }

    pub(crate) fn poll_action(&mut self) -> Option<EpochAction> {
        self.epochs.as_mut()?.poll_action()
    }

    /// Handles a request about epochs. Returns `false` if this node does not support them.
    pub(crate) fn asked(
        &mut self,
        from: NodeId,
        origin: Origin,
        letter: Letter<Question>,
        now: Instant,
    ) -> bool {
        let Some(epochs) = &mut self.epochs else { return false };
        self.next_call += 1;
        self.calls.insert(self.next_call, origin);
        epochs.handle(EpochEvent::Asked { from, call: self.next_call, letter }, now);
        true
    }

    pub(crate) fn take_call(&mut self, call: u64) -> Option<Origin> {
        self.calls.remove(&call)
    }

    pub(crate) fn answered(&mut self, from: NodeId, letter: Letter<EpochAnswer>, now: Instant) {
        if let Some(epochs) = &mut self.epochs {
            epochs.handle(EpochEvent::Answered { from, letter }, now);
        }
    }

    /// Notes that a peer does not support epochs.
    pub(crate) fn unsupported(&mut self, from: NodeId, now: Instant) {
        if let Some(epochs) = &mut self.epochs {
            epochs.handle(EpochEvent::Unsupported { from }, now);
        }
    }

    pub(crate) fn persisted(&mut self, is_saved: bool, now: Instant) {
        if let Some(epochs) = &mut self.epochs {
            epochs.handle(EpochEvent::Persisted(is_saved), now);
        }
    }

    /// This node votes again for all of its keys.
    pub(crate) fn recovered(&mut self) {
        if let Some(epochs) = &mut self.epochs {
            epochs.recovered();
        }
    }

    pub(crate) fn set_connected(&mut self, peer: NodeId, is_connected: bool) {
        if is_connected {
            self.connected.insert(peer)
        } else {
            self.connected.remove(&peer)
        };
    }

    pub(crate) fn connected(&self) -> Vec<NodeId> {
        self.connected.iter().copied().collect()
    }

    /// Holds a message until its epoch is adopted. If the queue is full, the message is dropped and its sender retries.
    pub(crate) fn hold(&mut self, later: EarlyMessage, cx: &mut Context<'_>) {
        let value_bytes = later.message.value_bytes();
        self.later.push(later, value_bytes, cx);
    }

    pub(crate) fn take_later(&mut self) -> VecDeque<EarlyMessage> {
        self.later.take()
    }
}

/// Entering new epochs.
impl ClusterLayout {
    /// Makes an epoch pending, and returns the ranges that this node gains in it.
    ///
    /// Their records must be removed first: they are left from an earlier ownership, and may have been deleted since.
    pub(crate) fn prepare(&mut self, id: NodeId, epoch: Arc<Epoch>) -> Vec<RangeInclusive<u64>> {
        let Some(epochs) = &self.epochs else { return Vec::new() };
        let known = Placement::new(epochs.epoch());
        let next = Placement::new(&epoch);
        self.pending = Some(epoch);
        self.prepare_at = None;
        quorate_layout::gained(id, &known, &next)
    }

    /// Enters the pending epoch, after the leftovers were removed.
    pub(crate) fn learn_pending(&mut self, now: Instant) {
        if let (Some(epochs), Some(epoch)) = (&mut self.epochs, self.pending.take()) {
            epochs.learn(epoch, now);
        }
    }

    /// The epoch that waits for the removal of leftovers.
    pub(crate) fn pending(&self) -> Option<&Arc<Epoch>> {
        self.pending.as_ref()
    }

    /// Schedules a retry after the removal of leftovers has failed.
    pub(crate) fn prepare_later(&mut self, now: Instant) {
        self.prepare_at = Some(now + RETRY_AFTER);
    }

    /// The pending epoch, if it is time for another attempt.
    pub(crate) fn take_unprepared(&mut self, now: Instant) -> Option<Arc<Epoch>> {
        self.prepare_at.take_if(|at| *at <= now).and_then(|_| self.pending.clone())
    }

    /// Resets the state for an epoch that this node has adopted or started in. Returns the conversion for the quorums of open
    /// requests.
    pub(crate) fn begin_epoch(
        &mut self,
        id: NodeId,
        epoch: &Arc<Epoch>,
        placement: &Placement,
        now: Instant,
    ) -> Resize {
        self.filling = Filling {
            receives: !placement.received_by(id).is_empty(),
            is_leaving: epoch.after.as_ref().is_some_and(|after| !after.has(id)),
            sources: placement.sources_of(id),
            ..Filling::default()
        };
        self.forget_at =
            (!epoch.is_changing() && epoch.is_member(id)).then_some(now + FORGET_AFTER);
        self.is_forgetting = false;
        self.deferred.take(); // their coordinators retry in this epoch
        let earlier = self.adopted.replace(Arc::clone(epoch));
        Resize::new(&earlier.as_ref().unwrap_or(epoch).before, &epoch.before)
    }

    /// Whether to remove a batch of records that this node does not own now. If so, the caller must start it.
    pub(crate) fn take_forgetting(&mut self, now: Instant) -> bool {
        let mut is_due = !self.is_forgetting && self.forget_at.is_some_and(|at| at <= now);
        planted!(DroppedDuringChange, {
            let mut reports = self.epochs.iter().flat_map(|epochs| epochs.reports());
            let has_exchange = reports.any(|(_, progress)| !progress.done.is_empty());
            is_due = is_due || (has_exchange && std::mem::take(&mut self.filling.is_leaving));
        });
        self.is_forgetting |= is_due;
        is_due
    }

    /// Handles the end of a batch: `Some(true)` if it was the last one, and `None` if it has failed.
    pub(crate) fn forgotten(&mut self, is_all: Option<bool>, now: Instant) {
        self.is_forgetting = false;
        self.forget_at = match is_all {
            Some(true) => None,
            Some(false) => Some(now + PAUSE),
            None => Some(now + RETRY_AFTER),
        };
    }
}

/// The transfer of promises from the earlier owners to the new ones.
///
/// A new owner counts in the later layout at once, so it must not accept a record that an earlier owner has promised to reject.
/// It defers such requests until it has adopted the promises of enough earlier owners. It adopts their write floors too, because
/// these cover the promises that they have fulfilled and forgotten.
impl ClusterLayout {
    /// The earlier owners whose promises should be requested now.
    pub(crate) fn unlisted(&mut self, now: Instant) -> Vec<NodeId> {
        self.filling.list_at.take_if(|at| *at <= now);
        if self.filling.list_at.is_some() {
            return Vec::new();
        }
        self.filling.sources.difference(&self.filling.listed).copied().collect()
    }

    /// Schedules a retry after an adoption of promises has failed.
    pub(crate) fn listing_failed(&mut self, now: Instant) {
        let is_filled = self.filling.sources.is_empty();
        self.filling.list_at = (!is_filled).then_some(now + LIST_AGAIN_AFTER);
    }

    /// The promises of a node were adopted.
    pub(crate) fn promises_listed(&mut self, from: NodeId) {
        if self.filling.sources.contains(&from) {
            self.filling.listed.insert(from);
        }
    }

    /// Notes the write floor that a node has reported. Returns whether this node must adopt it.
    pub(crate) fn floor_reported(&mut self, from: NodeId, floor: Timestamp, votes: bool) -> bool {
        let is_new = self.filling.listed.contains(&from) && !self.filling.done.contains(&from);
        if is_new && self.filling.floors.insert(from, (floor, votes)) != Some((floor, votes)) {
            self.filling.served_at = None;
        }
        is_new
    }

    /// Whether this node has adopted both the promises and the write floor of a peer. `floor` is its own durable write floor.
    fn has_adopted(&self, peer: NodeId, floor: Timestamp) -> bool {
        self.filling.floors.get(&peer).is_some_and(|(theirs, _)| *theirs <= floor)
    }

    /// Whether this node is a new owner of a token, and has adopted the promises of too few earlier owners.
    pub(crate) fn lacks_promises(&self, token: u64, floor: Timestamp, cx: &Context<'_>) -> bool {
        if !cx.is_new_owner(token) {
            return false;
        }
        let earlier = || cx.ring.owners_of(token).copied().filter(|owner| !cx.is_lost(*owner));
        let votes = |owner: &NodeId| {
            self.has_adopted(*owner, floor) && self.filling.floors.get(owner).is_some_and(|it| it.1)
        };
        earlier().filter(votes).count() < cx.enough_owners()
            && !earlier().all(|owner| self.has_adopted(owner, floor))
    }

    /// Defers a request that [`Self::lacks_promises`] applies to.
    pub(crate) fn defer(&mut self, request: DeferredRequest, cx: &mut Context<'_>) {
        let value_bytes = request.body.value_bytes();
        self.deferred.push(request, value_bytes, cx);
    }

    /// Returns the deferred requests if [`Self::lacks_promises`] may have changed since they were deferred, and none otherwise. This
    /// is called after every event, so serving them each time would cost the square of their number.
    pub(crate) fn take_deferred(
        &mut self,
        floor: Timestamp,
        is_filled: bool,
    ) -> VecDeque<DeferredRequest> {
        let progress = Some((floor, is_filled));
        let has_changed = std::mem::replace(&mut self.filling.served_at, progress) != progress;
        if has_changed { self.deferred.take() } else { VecDeque::new() }
    }
}

/// Receiving data.
impl ClusterLayout {
    /// The sources with which this node has not completed an exchange yet.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = NodeId> {
        self.filling.sources.difference(&self.filling.done).copied()
    }

    /// The [wanted](Self::wanted) sources with which an exchange would count now; see [`Self::exchange_begun`].
    pub(crate) fn comparable(&self, floor: Timestamp) -> impl Iterator<Item = NodeId> {
        self.wanted().filter(move |peer| self.has_adopted(*peer, floor))
    }

    /// Notes the start of an exchange with a voting peer. It counts only if that peer's promises were adopted before. `floor` is
    /// this node's durable write floor.
    pub(crate) fn exchange_begun(&mut self, peer: NodeId, id: u64, floor: Timestamp) {
        if self.filling.sources.contains(&peer) && self.has_adopted(peer, floor) {
            self.filling.begun.insert(peer, id);
        }
    }

    pub(crate) fn exchange_ended(&mut self, peer: NodeId, id: u64, is_complete: bool) {
        if self.filling.begun.remove(&peer) == Some(id) && is_complete {
            self.filling.done.insert(peer);
        }
    }

    /// Updates this node's progress in the change, given the number of hints that it holds. Returns whether it has all its data.
    /// A node does not leave while it `expects_follower`.
    ///
    /// Returns `None` while a later epoch is being persisted, because the exchanges so far do not count for that one.
    pub(crate) fn update_progress(
        &mut self,
        (hints, pending_writes): (u64, u64),
        is_voting: bool,
        expects_follower: bool,
    ) -> Option<bool> {
        let missing: Vec<NodeId> = self.wanted().collect();
        let adopted = self.adopted.as_ref()?.number;
        let epochs = self.epochs.as_mut().filter(|epochs| epochs.epoch().number == adopted)?;
        let Filling { receives, is_leaving, done, .. } = &self.filling;
        let mut is_compared = missing.is_empty();
        planted!(FilledAfterOneExchange, is_compared |= !done.is_empty());
        planted!(FilledByAQuorum, is_compared |= missing.len() < epochs.epoch().before.w());
        // A hint would be on the same disk as this node's own copy, so two acks could depend on one disk. A pending write is no ack.
        let mut may_be_filled = *receives && is_voting && hints == pending_writes;
        planted!(FilledWithHints, may_be_filled = *receives && is_voting);
        if may_be_filled && is_compared {
            epochs.filled();
        }
        let is_filled = !receives || epochs.is_filled();
        let mut progress = ChangeProgress {
            is_ready: is_filled && is_voting && (!is_leaving || (hints == 0 && !expects_follower)),
            hints,
            done: done.iter().copied().collect(),
            missing,
            ..ChangeProgress::default()
        };
        planted!(LeavesWithHints, progress.is_ready = is_filled && is_voting);
        epochs.set_progress(progress);
        Some(is_filled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Surroundings, id, origin};

    #[test]
    fn an_exchange_counts_only_if_it_began_in_this_epoch_and_is_complete() {
        let mut layout = ClusterLayout::default();
        let floor = Timestamp::from_wall_ms(7);
        layout.filling.sources = ["n2", "n3"].map(id).into();
        layout.exchange_ended(id("n2"), 1, true);
        assert_eq!(layout.wanted().count(), 2, "it began before");
        layout.exchange_begun(id("n2"), 2, floor);
        layout.exchange_ended(id("n2"), 2, true);
        assert_eq!(layout.wanted().count(), 2, "its promises are not known");
        assert!(!layout.floor_reported(id("n2"), floor, true), "that was before its promises");
        layout.promises_listed(id("n2"));
        assert!(layout.floor_reported(id("n2"), floor, true));
        layout.exchange_begun(id("n2"), 2, Timestamp::ZERO);
        layout.exchange_ended(id("n2"), 2, true);
        assert_eq!(layout.wanted().count(), 2, "its write floor does not hold here yet");
        layout.exchange_begun(id("n2"), 2, floor);
        layout.exchange_ended(id("n2"), 2, false);
        assert_eq!(layout.wanted().count(), 2, "it was given up");
        layout.exchange_begun(id("n2"), 3, floor);
        layout.exchange_ended(id("n2"), 3, true);
        assert_eq!(layout.wanted().collect::<Vec<_>>(), [id("n3")]);
    }

    #[test]
    fn deferred_requests_are_served_again_only_after_progress() {
        let mut layout = ClusterLayout::default();
        layout.filling.sources = [id("n2")].into();
        let floor = Timestamp::from_wall_ms(7);
        let request = || DeferredRequest {
            origin: Origin::Own { call: 1 },
            body: crate::PeerRequest::RaiseFloor,
        };
        // Like the node, defers again what it was given.
        let serve = |layout: &mut ClusterLayout, floor, is_filled| {
            let served = layout.take_deferred(floor, is_filled);
            let count = served.len();
            served
                .into_iter()
                .for_each(|request| layout.defer(request, &mut Surroundings::new(3).context()));
            count
        };
        assert_eq!(serve(&mut layout, Timestamp::ZERO, false), 0);
        layout.defer(request(), &mut Surroundings::new(3).context());
        assert_eq!(serve(&mut layout, Timestamp::ZERO, false), 0);
        layout.promises_listed(id("n2"));
        assert!(layout.floor_reported(id("n2"), floor, true));
        assert_eq!(serve(&mut layout, Timestamp::ZERO, false), 1, "a floor was reported");
        layout.floor_reported(id("n2"), floor, true);
        assert_eq!(serve(&mut layout, Timestamp::ZERO, false), 0, "the same floor again");
        assert_eq!(serve(&mut layout, floor, false), 1, "the floor is durable");
        assert_eq!(serve(&mut layout, floor, true), 1, "the node is filled");
        assert_eq!(serve(&mut layout, floor, true), 0);
    }

    #[test]
    fn records_are_removed_in_batches_with_pauses() {
        let mut layout = ClusterLayout::default();
        let now = origin();
        layout.forget_at = Some(now);
        assert!(layout.take_forgetting(now));
        assert!(!layout.take_forgetting(now), "a batch is under way");
        layout.forgotten(Some(false), now);
        assert!(!layout.take_forgetting(now));
        assert!(layout.take_forgetting(now + PAUSE));
        layout.forgotten(Some(true), now);
        assert!(!layout.take_forgetting(now + FORGET_LATE));
    }
}
