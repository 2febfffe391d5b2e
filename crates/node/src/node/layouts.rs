//! The layout of the cluster and its changes, as the driver and operators see them, and what they mean for all parts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_layout::{
    ChangeError, Epoch, EpochAction, EpochState, Epochs, LayoutChange, Placement, Question,
};
use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_quorum::{Failure, Quorum};
use quorate_record::NodeId;

use super::Node;
use crate::{
    ExtensionAction, ExtensionMessage, ExtensionRequest, ExtensionResponse, ExtensionStoreRequest,
    LayoutStatus, Level, Message, Now, Refusal, Request, Response, Usage,
    context::{Change, PresentEpoch},
    fast::is_fast,
    layout::{AnyMessage, FORGOTTEN_AT_ONCE, Later, planted::is_of_request},
    quorums::Resize,
    routing::{Answer, Origin, StoreWaiter, Waiter},
};

/// A node that takes longer to answer a question about epochs is asked again.
const ANSWER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

impl Node {
    /// Has the node follow changes of the layout from now on. `state` is what its data folder says of epochs, `addr` where it
    /// listens. To be called after [`extend`](Self::extend), and before any event.
    ///
    /// A driver that calls this states the [epoch](Self::epoch) of each message that it sends, and passes on what it receives
    /// with [`receive`](Self::receive) and [`receive_extension`](Self::receive_extension).
    pub fn follow_layout(&mut self, state: EpochState, addr: Option<String>, now: Now) {
        let writer = self.environment.clock.writer();
        let epoch = Arc::clone(&state.epoch);
        let is_founding = epoch.number == 0 && state.is_member(writer.node);
        self.layout.start(Epochs::new(writer, addr, state, now.instant), now.instant);
        if !is_founding {
            self.adopt(&epoch, true, now);
        }
        self.settle(now);
    }

    /// The number of the epoch that this node is in, and to which the messages belong that it sends.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.environment.epoch.number
    }

    /// The layout, and how far its change is; `None` before [`follow_layout`](Self::follow_layout).
    #[must_use]
    pub fn layout(&self) -> Option<LayoutStatus> {
        self.layout.status()
    }

    /// Sets how much room and data this node has, for the plans of operators. The driver tells it from time to time.
    pub fn set_usage(&mut self, usage: Usage) {
        self.layout.usages.set_own(usage);
    }

    /// Asks the other nodes how much room and data they have. Ends in [`ExtensionAction::Woken`] with this `request`.
    pub fn ask_usage(&mut self, request: u64, now: Now) {
        self.layout.usages.ask(request, context!(self, now));
        self.settle(now);
    }

    /// What the nodes have told of themselves in the last seconds; this one is among them.
    #[must_use]
    pub fn usages(&self, now: Now) -> BTreeMap<NodeId, Usage> {
        let own = self.layout.usages.own(self.replica.received_bytes(), now.instant);
        let own = own.map(|own| (self.environment.id, own));
        self.layout.usages.latest(now.instant).chain(own).collect()
    }

    /// Bytes of the records that changes of the layout have brought this node since it was started.
    #[must_use]
    pub fn moved_bytes(&self) -> u64 {
        self.replica.moved_bytes()
    }

    /// Begins a change of the layout. Of rival changes one is decided, which the next epoch shows.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn change_layout(&mut self, change: LayoutChange, now: Now) -> Result<(), ChangeError> {
        if self.level() < Level::LAYOUTS {
            return Err(ChangeError::NotUpgraded);
        }
        // Of a node that is down it is not known whether it has its data.
        let peers = self.environment.peers.iter().filter(|(peer, state)| {
            *state != PeerState::Up || self.incarnations.is_recovering(*peer)
        });
        let mut recovering: Vec<NodeId> = peers.map(|(peer, _)| peer).collect();
        if !self.incarnations.is_voting() {
            recovering.push(self.environment.id);
        }
        let epochs = self.layout.epochs_mut().ok_or(ChangeError::NotUpgraded)?;
        let outcome = epochs.change(change, &recovering, now.instant);
        self.settle(now);
        outcome
    }

    /// Begins a change although a majority of the nodes, or of the owners of some keys, is permanently lost, as an operator knows.
    /// If a majority still runs elsewhere, there are two clusters from then on.
    ///
    /// # Errors
    /// [`ChangeError`]; [`ChangeError::StillUp`] if one of them answers.
    pub fn force_layout(&mut self, change: LayoutChange, now: Now) -> Result<(), ChangeError> {
        let is_up = |node: &NodeId| {
            *node == self.environment.id
                || self.environment.peers.state(*node) != Some(PeerState::Down)
        };
        let up: Vec<NodeId> = change.lost.iter().copied().filter(is_up).collect();
        if !up.is_empty() {
            return Err(ChangeError::StillUp(up));
        }
        // A vote would end the upgrade on each voter, whatever version the other nodes run.
        let nodes = self.environment.ring.nodes().len();
        if self.level() < Level::LAYOUTS && nodes >= change.lost.len() + Quorum::majority(nodes) {
            return Err(ChangeError::NotUpgraded);
        }
        let epochs = self.layout.epochs_mut().ok_or(ChangeError::NotUpgraded)?;
        let outcome = epochs.force(change, now.instant);
        self.settle(now);
        outcome
    }

    /// Aborts the change in progress, which was planned on the epoch before this one.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn abort_layout_change(&mut self, on_epoch: u64, now: Now) -> Result<(), ChangeError> {
        let epochs = self.layout.epochs_mut().ok_or(ChangeError::NoChange)?;
        let outcome = epochs.abort(on_epoch, now.instant);
        self.settle(now);
        outcome
    }

    /// A message of a peer has arrived that belongs to this epoch; see [`Event::Received`](crate::Event::Received).
    pub fn receive(&mut self, epoch: u64, from: NodeId, via: u64, message: Message, now: Now) {
        match self.receive_in(epoch, from, via, message, now) {
            true => self.settle_request(now),
            false => self.settle(now),
        }
    }

    /// An extension message of a peer has arrived that belongs to this epoch; see
    /// [`ExtensionEvent::Received`](crate::ExtensionEvent::Received).
    pub fn receive_extension(
        &mut self,
        epoch: u64,
        from: NodeId,
        via: u64,
        message: ExtensionMessage,
        now: Now,
    ) {
        self.receive_extension_in(epoch, from, via, message, now);
        self.settle(now);
    }

    /// The same as [`Self::receive_in`]. What is asked of epochs and levels belongs to none.
    pub(super) fn receive_extension_in(
        &mut self,
        epoch: u64,
        from: NodeId,
        via: u64,
        message: ExtensionMessage,
        now: Now,
    ) {
        let own = self.environment.epoch.number;
        let waiter = |id| self.environment.routing.call_with(id).map(|call| call.waiter);
        let is_of_none = match &message {
            ExtensionMessage::Request { body, .. } => {
                matches!(
                    body,
                    ExtensionRequest::Layout(_)
                        | ExtensionRequest::RaiseLevel { .. }
                        | ExtensionRequest::Usage { .. }
                )
            }
            ExtensionMessage::Response { id, .. } => {
                let waiter = waiter(*id);
                matches!(
                    waiter,
                    Some(Waiter::Layout | Waiter::RaiseLevel { .. } | Waiter::Usage { .. })
                )
            }
        };
        let is_of_client = || match &message {
            ExtensionMessage::Request { body, .. } => body.is_of_client(),
            ExtensionMessage::Response { .. } => false,
        };
        let is_known = self.layout.epochs().is_none()
            || self.environment.peers.state(from).is_some()
            || is_of_client();
        if is_of_none || (epoch == own && is_known) {
            return self.extension_received(from, via, message, now);
        }
        self.hear_of_epoch(from, epoch, now);
        match message {
            message @ ExtensionMessage::Request { .. } if epoch > own => {
                let message = AnyMessage::Extension(message);
                self.layout.hold(Later { epoch, from, via, message });
            }
            ExtensionMessage::Request { id, .. } => {
                let origin = Origin::Peer { node: from, via, id };
                let refused = ExtensionResponse::Refused(Refusal::NotOwner);
                self.environment.routing.respond_extension(origin, refused);
            }
            ExtensionMessage::Response { .. } => {}
        }
    }

    fn hear_of_epoch(&mut self, from: NodeId, epoch: u64, now: Now) {
        if epoch > self.environment.epoch.number
            && let Some(epochs) = self.layout.epochs_mut()
        {
            epochs.heard_of(from, epoch, now.instant);
        }
    }

    /// A message counts in its own epoch only. One of an earlier epoch has no effect, and one of a later epoch waits until this
    /// node has adopted that. Returns whether the message was part of a client's request and nothing else.
    pub(super) fn receive_in(
        &mut self,
        epoch: u64,
        from: NodeId,
        via: u64,
        message: Message,
        now: Now,
    ) -> bool {
        let own = self.environment.epoch.number;
        // The fast path asks only peers, and knows which one has to answer.
        let is_of_fast_path = || matches!(&message, Message::Response { id, .. } if is_fast(*id));
        // A node that has left the cluster completes the requests that it began as a member.
        let is_of_client =
            || matches!(&message, Message::Request { body, .. } if body.is_of_client());
        let is_known =
            || is_of_fast_path() || is_of_client() || self.environment.peers.state(from).is_some();
        let epoch =
            if planted!(AnswersOfAnyEpoch) && is_of_request(&message) { own } else { epoch };
        if epoch == own && (self.layout.epochs().is_none() || is_known()) {
            return self.received(from, via, message, now);
        }
        self.hear_of_epoch(from, epoch, now);
        match message {
            // Which nodes are up, and what their clocks show, belongs to no epoch.
            Message::Request { body: Request::Ping { .. } | Request::Meet { .. }, .. } => {
                return self.received(from, via, message, now);
            }
            Message::Response {
                id,
                notes: _,
                body: Response::Met { wall_ms, .. } | Response::Pong { wall_ms },
            } => {
                self.environment.peers.heard(from, now.instant);
                self.answered(from, id, Answer::Message(Response::Pong { wall_ms }), now);
            }
            message @ Message::Request { .. } if epoch > own => {
                let message = AnyMessage::Plain(message);
                self.layout.hold(Later { epoch, from, via, message });
            }
            Message::Request { id, .. } => {
                let origin = Origin::Peer { node: from, via, id };
                self.environment.routing.respond(origin, Response::Refused(Refusal::NotOwner));
            }
            Message::Response { .. } => {}
        }
        false
    }

    /// Does what the layout asks for.
    pub(super) fn run_layout(&mut self, now: Now) {
        if self.layout.epochs().is_none() {
            return;
        }
        self.update_layout();
        if self.level.reached() >= Level::LAYOUTS
            && let Some(epoch) = self.layout.take_above_level()
        {
            self.carry_out_layout(EpochAction::Found(epoch), now);
        }
        if let Some(epoch) = self.layout.take_unprepared(now.instant) {
            self.carry_out_layout(EpochAction::Found(epoch), now);
        }
        self.layout.wake(now.instant);
        while let Some(action) = self.layout.poll_action() {
            self.carry_out_layout(action, now);
            self.update_layout();
        }
        if self.layout.take_forgetting(now.instant) {
            let Some(epochs) = self.layout.epochs() else { return };
            let (id, placement) = (self.environment.id, Placement::new(epochs.epoch()));
            let ranges = placement.ranges(|token| {
                !placement.owns(id, token)
                    || (planted!(DroppedDuringChange) && placement.after().is_some())
            });
            let request = ExtensionStoreRequest::Forget { ranges, limit: FORGOTTEN_AT_ONCE };
            let epoch = self.environment.epoch.number;
            self.environment.routing.store_extension(request, StoreWaiter::Forgotten { epoch });
        }
    }

    fn update_layout(&mut self) {
        if let Some(change) = &mut self.environment.epoch.change {
            let is_voting = self.incarnations.is_voting();
            let is_filled = self.layout.update_progress(self.handoff.count(), is_voting);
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
        }
        if self.environment.has_promises {
            self.incarnations.expect_promises();
        }
    }

    fn carry_out_layout(&mut self, action: EpochAction, now: Now) {
        let cx = context!(self, now);
        match action {
            EpochAction::Ask { to, letter } => {
                if let Question::Join(_) = letter.body
                    && let Some(own) = self.layout.usages.own(0, now.instant)
                {
                    let body = ExtensionRequest::Usage { own: Some(own) };
                    cx.call_extension_within(ANSWER_TIMEOUT, to, body, Waiter::Usage { id: 0 });
                }
                let body = ExtensionRequest::Layout(Box::new(letter));
                cx.call_extension_within(ANSWER_TIMEOUT, to, body, Waiter::Layout);
            }
            EpochAction::Answer { call, letter } => {
                if let Some(origin) = self.layout.take_call(call) {
                    cx.respond_extension(origin, ExtensionResponse::Layout(Box::new(letter)));
                }
            }
            EpochAction::Persist(state) => {
                let request = ExtensionStoreRequest::KeepLayout { state: state.encode() };
                cx.store_extension(request, StoreWaiter::Layout);
            }
            // What holds in later epochs needs a level that older programs do not know.
            EpochAction::Found(epoch) if self.level.reached() < Level::LAYOUTS => {
                self.level.want(Level::LAYOUTS);
                self.layout.wait_for_level(epoch);
            }
            EpochAction::Found(epoch) => {
                let ranges = self.layout.prepare(cx.id, Arc::clone(&epoch));
                if ranges.is_empty() {
                    return self.layout.learn_pending(now.instant);
                }
                let request = ExtensionStoreRequest::Forget { ranges, limit: usize::MAX };
                cx.store_extension(request, StoreWaiter::Forgotten { epoch: epoch.number });
            }
            EpochAction::Adopted(epoch) => self.adopt(&epoch, false, now),
            other => debug_assert!(false, "{other:?} is not known"),
        }
    }

    /// Records that this node does not own were removed, or could not be.
    pub(super) fn forgotten(&mut self, epoch: u64, outcome: Result<bool, Refusal>, now: Now) {
        match self.layout.pending() {
            Some(pending) if pending.number == epoch && outcome == Ok(true) => {
                self.layout.learn_pending(now.instant);
            }
            Some(pending) if pending.number == epoch => self.layout.prepare_later(now.instant),
            _ if epoch == self.environment.epoch.number => {
                self.layout.forgotten(outcome.ok(), now.instant);
            }
            _ => {}
        }
    }

    /// From now on this node completes nothing of earlier epochs.
    fn adopt(&mut self, epoch: &Arc<Epoch>, is_start: bool, now: Now) {
        self.hand_over_all(now);
        for id in self.environment.routing.begin_epoch() {
            let waiter = self.environment.routing.call_with(id).map(|call| call.waiter);
            match waiter {
                // These are repeated.
                Some(
                    Waiter::Write { .. }
                    | Waiter::Read { .. }
                    | Waiter::ReadRepair { .. }
                    | Waiter::WaitForOwners { .. }
                    | Waiter::Swap { .. }
                    | Waiter::List { .. },
                ) => drop(self.environment.routing.end_call(id)),
                _ => self.end_call(id, Err(Failure::Unknown), now),
            }
        }
        self.replica.begin_epoch();
        self.adoptions.begin_epoch();
        self.layout.usages.begin_epoch(now.instant);
        self.purge.give_up(now.instant);

        let (id, placement) = (self.environment.id, Placement::new(epoch));
        let members = epoch.members();
        let is_member = self.layout.epochs().is_some_and(Epochs::is_member);
        let resize = self.layout.begin_epoch(id, epoch, &placement, is_start, now.instant);
        let connected = self.layout.connected();
        let others: BTreeSet<NodeId> = members.iter().copied().filter(|it| *it != id).collect();
        let environment = &mut self.environment;
        environment.ring = epoch.before.ring();
        environment.options.write_quorum = epoch.before.w();
        environment.epoch = PresentEpoch {
            number: epoch.number,
            floor: epoch.floor,
            is_member,
            is_keeper: is_member && epoch.is_keeper(id),
            change: epoch.after.as_ref().map(|after| Change {
                placement: placement.clone(),
                resize: Resize::new(&epoch.before, after),
                keepers: members.iter().copied().filter(|it| epoch.is_keeper(*it)).collect(),
                is_filled: false,
            }),
        };
        environment.peers.set_peers(others.iter().copied(), now.instant);
        for &peer in &connected {
            environment.peers.connected(peer, now.instant);
        }
        environment.clock.set_nodes(members.len().max(1), &environment.peers, now);

        self.note_level();
        self.incarnations.begin_epoch(epoch.floor, context!(self, now));
        self.update_layout();
        let shared = |peer| match is_member {
            true => placement.co_owned(id, peer),
            false => Vec::new(),
        };
        self.anti_entropy.begin_epoch(others.iter().copied(), shared, context!(self, now));
        self.handoff.begin_epoch(|node| members.contains(&node), now);
        self.admission.resize(resize);
        self.coordinate(now, |it, cx| it.relocate(resize, cx));
        self.lists.relocate(resize, context!(self, now));
        for peer in connected.into_iter().filter(|peer| others.contains(peer)) {
            self.incarnations.request_status(peer, context!(self, now));
        }
        let adopted = ExtensionAction::EpochAdopted(Arc::clone(epoch));
        self.environment.routing.act_extension(adopted);
        for Later { epoch, from, via, message } in self.layout.take_later() {
            match message {
                AnyMessage::Plain(message) => {
                    self.receive_in(epoch, from, via, message, now);
                }
                AnyMessage::Extension(message) => {
                    self.receive_extension_in(epoch, from, via, message, now);
                }
            }
        }
    }
}
