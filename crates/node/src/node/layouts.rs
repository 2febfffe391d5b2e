//! Layout changes: the commands and status for operators, and the effects of a new epoch on all parts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use quorate_layout::{
    ChangeError, Epoch, EpochAction, EpochState, Epochs, LayoutChange, Placement, Question, Restore,
};
use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_quorum::{Failure, Quorum};
use quorate_record::NodeId;

use super::Node;
use crate::{
    Capacity, Now, Output, PeerRequest, PeerResponse, Refusal, StoreOp, Usage,
    cluster::{
        founding::Founding,
        layout::{EarlyMessage, LayoutStatus},
    },
    context::{
        CurrentEpoch,
        waiters::{
            ClusterCall, ClusterStore, DirectCall, ListsCall, RoundsCall, StoreWaiter, Waiter,
        },
    },
};

/// The timeout of a request about epochs. The request is then retried.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

impl Node {
    /// Starts to follow layout changes, from the persisted `state`. `addr` is where peers reach this node.
    pub(crate) fn start_layout(
        &mut self,
        state: EpochState,
        addr: Option<String>,
        restore: Option<Restore>,
        now: Now,
    ) {
        let writer = self.environment.clock.writer();
        let epoch = Arc::clone(&state.epoch);
        let is_founding = epoch.number == 0 && state.is_member(writer.node);
        let mut epochs = Epochs::new(writer, addr, state, now.instant);
        if let Some(restore) = restore {
            epochs.set_restore(restore);
        }
        self.layout.start(epochs, now.instant);
        if !is_founding {
            self.adopt(&epoch, now);
        }
        self.settle(now);
    }

    /// The number of this node's current epoch. The messages that it sends belong to that epoch.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.environment.epoch.number
    }

    /// The layout and the progress of its change; `None` without [`NodeConfig::layout`](crate::NodeConfig::layout).
    #[must_use]
    pub fn layout(&self) -> Option<LayoutStatus> {
        self.layout.status()
    }

    /// Whether a layout change is in progress. On this node, it lasts until the epoch that ends it is durable.
    #[must_use]
    pub fn is_changing_layout(&self) -> bool {
        self.environment.epoch.change.is_some()
            || self.layout.epochs().is_some_and(|epochs| epochs.epoch().is_changing())
    }

    /// The disk usage that each node, including this one, has reported in the last few seconds.
    #[must_use]
    pub fn usages(&self, now: Now) -> BTreeMap<NodeId, Usage> {
        let own = self.layout.usages.own(self.replica.received_bytes(), now.instant);
        let own = own.map(|own| (self.environment.id, own));
        self.layout.usages.latest(now.instant).chain(own).collect()
    }

    /// When the latest report of a peer's [usage](Self::usages) arrived.
    #[must_use]
    pub fn usage_received_at(&self, peer: NodeId) -> Option<Instant> {
        self.layout.usages.received_at(peer)
    }

    /// The bytes of records that this node has received in layout changes since it started.
    #[must_use]
    pub fn moved_bytes(&self) -> u64 {
        self.replica.moved_bytes()
    }

    /// See [`Command::ChangeLayout`](crate::Command::ChangeLayout).
    pub(crate) fn start_change(
        &mut self,
        change: LayoutChange,
        now: Now,
    ) -> Result<(), ChangeError> {
        let recovering = self.unavailable_members();
        let epochs = self.layout.epochs_mut().ok_or(ChangeError::NoVoter)?;
        epochs.change(change, &recovering, now.instant)
    }

    /// The members that are being rebuilt, or are down and may have lost their data.
    pub(super) fn unavailable_members(&self) -> Vec<NodeId> {
        let peers = self.environment.peers.iter().filter(|(peer, state)| {
            *state != PeerState::Up || self.incarnations.is_recovering(*peer)
        });
        let own = (!self.incarnations.is_voting()).then_some(self.environment.id);
        peers.map(|(peer, _)| peer).chain(own).collect()
    }

    /// See [`Command::ForceLayout`](crate::Command::ForceLayout).
    pub(crate) fn force_change(
        &mut self,
        change: LayoutChange,
        now: Now,
    ) -> Result<(), ChangeError> {
        let is_up = |node: &NodeId| {
            *node == self.environment.id
                || self.environment.peers.state(*node) != Some(PeerState::Down)
        };
        let up: Vec<NodeId> = change.lost.iter().copied().filter(is_up).collect();
        if !up.is_empty() {
            return Err(ChangeError::StillUp(up));
        }
        let epochs = self.layout.epochs_mut().ok_or(ChangeError::NoVoter)?;
        epochs.force(change, now.instant)
    }

    /// See [`Command::AbortLayoutChange`](crate::Command::AbortLayoutChange).
    pub(crate) fn abort_change(&mut self, on_epoch: u64, now: Now) -> Result<(), ChangeError> {
        let epochs = self.layout.epochs_mut().ok_or(ChangeError::NoChange)?;
        epochs.abort(on_epoch, now.instant)
    }

    /// Runs the epoch state machine, and removes records that this node no longer owns.
    pub(super) fn run_layout(&mut self, now: Now) {
        if self.layout.epochs().is_none() {
            return;
        }
        self.update_layout(now);
        if let Some(epoch) = self.layout.take_unprepared(now.instant) {
            self.carry_out_layout(EpochAction::Found(epoch), now);
        }
        self.run_suspensions(now);
        self.layout.wake(now.instant);
        while let Some(action) = self.layout.poll_action() {
            self.carry_out_layout(action, now);
            self.update_layout(now);
        }
        if self.layout.take_forgetting(now.instant) {
            let Some(epochs) = self.layout.epochs() else { return };
            let id = self.environment.id;
            let placement = Placement::new(epochs.epoch());
            let mut ranges = placement.ranges(|token| !placement.owns(id, token));
            planted!(
                DroppedDuringChange,
                if placement.after().is_some() {
                    ranges = placement.ranges(|_| true)
                }
            );
            let request = StoreOp::Forget { ranges, limit: self.environment.limits.forget_batch };
            let epoch = self.environment.epoch.number;
            self.environment
                .routing
                .store(request, StoreWaiter::Cluster(ClusterStore::Forgotten { epoch }));
        }
    }

    fn update_layout(&mut self, now: Now) {
        if let Some(change) = &mut self.environment.epoch.change {
            let hints = self.handoff.count();
            let is_voting = self.incarnations.is_voting();
            let expects_follower =
                self.history.expects_follower(self.environment.epoch.number, now.instant);
            let pending_writes = self.handoff.pending_writes(0).map_or(0, |it| it.count);
            let is_filled =
                self.layout.update_progress((hints, pending_writes), is_voting, expects_follower);
            change.is_filled = is_filled.unwrap_or(change.is_filled);
        }
        if let Some(epochs) = self.layout.epochs_mut() {
            epochs.set_floor(self.incarnations.latest_floor());
            // A new cluster has neither votes nor data that this node could have lost.
            let is_new = epochs.epoch().number == 0 && self.incarnations.is_new_cluster();
            let voters = self.environment.ring.nodes().len();
            if is_new && self.incarnations.new_nodes() >= Quorum::majority(voters) {
                epochs.begin_new_cluster();
            }
            // A node outside of the cluster owns nothing that it could lack. So it counts as soon as a change adds it.
            let is_outside = !self.environment.epoch.is_member && !epochs.is_member();
            let may_rejoin = is_new || is_outside || epochs.may_rejoin();
            self.incarnations.set_standing(epochs.is_recovering(), may_rejoin);
            epochs.retain_gone(|node| self.incarnations.is_declared_gone(node));
        }
        self.incarnations.expect_promises();
    }

    fn carry_out_layout(&mut self, action: EpochAction, now: Now) {
        let cx = context!(self, now);
        match action {
            EpochAction::Ask { to, letter } => {
                if let Question::Join(_) = letter.body
                    && let Some(own) = self.layout.usages.own(0, now.instant)
                {
                    let body = PeerRequest::Usage { own: Some(own) };
                    cx.call_within(RESPONSE_TIMEOUT, to, body, ClusterCall::Usage { id: 0 });
                }
                let body = PeerRequest::Layout(Box::new(letter));
                cx.call_within(RESPONSE_TIMEOUT, to, body, ClusterCall::Layout);
            }
            EpochAction::Answer { call, letter } => {
                if let Some(origin) = self.layout.take_call(call) {
                    cx.respond(origin, PeerResponse::Layout(Box::new(letter)));
                }
            }
            EpochAction::Persist(state) => {
                let request = StoreOp::SaveLayout { state: state.encode() };
                cx.store(request, ClusterStore::Layout);
            }
            EpochAction::Found(epoch) => {
                let ranges = self.layout.prepare(cx.id, Arc::clone(&epoch));
                if ranges.is_empty() {
                    return self.layout.learn_pending(now.instant);
                }
                // A restart has brought back hints that this node discarded before it asked to be resumed.
                if cx.epoch.is_sealed(cx.id) && self.handoff.count() > 0 {
                    return self.layout.prepare_later(now.instant);
                }
                let request = StoreOp::Forget { ranges, limit: usize::MAX };
                cx.store(request, ClusterStore::Forgotten { epoch: epoch.number });
            }
            EpochAction::Adopted(epoch) => self.adopt(&epoch, now),
        }
    }

    /// Handles the result of removing records that this node does not own.
    pub(super) fn forgotten(&mut self, epoch: u64, outcome: Result<bool, Refusal>, now: Now) {
        match self.layout.pending() {
            Some(pending) if pending.number == epoch && outcome == Ok(true) => {
                self.layout.learn_pending(now.instant);
            }
            Some(pending) if pending.number == epoch => self.layout.prepare_later(now.instant),
            _ if epoch == self.environment.epoch.number => {
                if outcome == Ok(false) {
                    self.environment.times_full.add(Capacity::ForgetBatch);
                }
                self.layout.forgotten(outcome.ok(), now.instant);
            }
            _ => {}
        }
    }

    /// Switches all parts to a new epoch. No work from an earlier epoch completes after this.
    fn adopt(&mut self, epoch: &Arc<Epoch>, now: Now) {
        // Ending a call can start a round.
        self.coordinator.forget_held_promises();
        self.hand_over_all(now);
        for id in self.environment.routing.begin_epoch() {
            let waiter = self.environment.routing.call_with(id).map(|call| call.waiter);
            match waiter {
                // Their requests restart in the new epoch.
                Some(
                    Waiter::Direct(
                        DirectCall::Write { .. }
                        | DirectCall::Read { .. }
                        | DirectCall::ReadRepair { .. }
                        | DirectCall::WaitForOwners { .. },
                    )
                    | Waiter::Rounds(RoundsCall::Promise { .. } | RoundsCall::SwapWrite { .. })
                    | Waiter::Lists(ListsCall::Page { .. } | ListsCall::Key { .. }),
                ) => drop(self.environment.routing.end_call(id)),
                _ => self.end_call(id, Err(Failure::Unknown), now),
            }
        }
        self.founding = Founding::Done;
        self.reachability.begin_epoch(epoch.number);
        self.replica.begin_epoch();
        self.issuer.change_writer();
        self.adoptions.begin_epoch();
        self.layout.usages.begin_epoch(now.instant);
        self.purge.give_up(now.instant);

        let id = self.environment.id;
        let placement = Placement::new(epoch);
        let members = epoch.members();
        let is_member = self.layout.epochs().is_some_and(Epochs::is_member);
        let resize = self.layout.begin_epoch(id, epoch, &placement, now.instant);
        let connected = self.layout.connected();
        let others: BTreeSet<NodeId> = members.iter().copied().filter(|it| *it != id).collect();
        let environment = &mut self.environment;
        environment.ring = epoch.before.ring();
        environment.options.write_quorum = epoch.before.w();
        let layout = &epoch.before;
        let sloppy = environment.requests.quorum.sloppy();
        environment.requests.quorum = Quorum::new(layout.n(), layout.r(), layout.w(), sloppy)
            .expect("a layout has a valid quorum");
        environment.epoch =
            CurrentEpoch::new(epoch, &placement, environment.clock.writer(), is_member);
        // Known peers keep their state: one that is connected can still be unresponsive.
        let is_new = |peer: &NodeId| environment.peers.state(*peer).is_none();
        let new: Vec<NodeId> = connected.iter().copied().filter(is_new).collect();
        environment.peers.set_peers(others.iter().copied(), now.instant);
        for peer in new {
            environment.peers.connected(peer, now.instant);
        }
        environment.clock.set_nodes(members.len().max(1), &environment.peers, now);

        self.review_transaction_limits();
        self.incarnations.begin_epoch(epoch.floor, context!(self, now));
        self.update_layout(now);
        let shared = |peer| if is_member { placement.co_owned(id, peer) } else { Vec::new() };
        self.anti_entropy.begin_epoch(others.iter().copied(), shared, context!(self, now));
        self.handoff.begin_epoch(|node| members.contains(&node), &*context!(self, now));
        self.absences.begin_epoch(now.instant);
        self.admission.resize(resize);
        self.large_requests.resize(resize);
        self.polls.resize(resize);
        self.shortages
            .held
            .values_mut()
            .for_each(|it| it.body.quorum = resize.quorum(it.body.quorum));
        // The driver learns of the epoch before the replies and requests that follow from it.
        self.environment.routing.output(Output::EpochAdopted(Arc::clone(epoch)));
        self.coordinate(now, |it, cx| it.relocate(resize, cx));
        self.lists.relocate(resize, context!(self, now));
        for peer in connected.into_iter().filter(|peer| others.contains(peer)) {
            self.incarnations.request_status(peer, context!(self, now));
        }
        for EarlyMessage { epoch, from, via, message } in self.layout.take_later() {
            self.receive_message(epoch, from, via, message, now);
        }
    }
}
