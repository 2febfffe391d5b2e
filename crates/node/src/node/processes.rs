//! The processes of peers and the cluster id, as the driver reports them.

use std::{num::NonZeroU32, time::Duration};

use quorate_record::NodeId;

use super::Node;
use crate::{
    ClusterId, Command, Facts, Now, PeerMessage, PeerResponse, Process, Rejection, Scope,
    cluster::founding::{AWAIT_MEMBERS, Founding},
    context::waiters::AdmissionTimer,
};

impl Node {
    pub(crate) fn set_identity(&mut self, process: Process, cluster: ClusterId) {
        self.instances.identify(process, cluster);
        if self.is_alone() {
            self.instances.confirm_cluster_id();
        }
    }

    /// Like [`set_identity`](Self::set_identity), but a new node that is alone first waits for the members of an existing cluster.
    pub(super) fn start_identity(&mut self, process: Process, cluster: ClusterId, now: Now) {
        let is_new = self.epoch() == 0 && !self.is_settled() && !cluster.is_confirmed();
        if !(is_new && self.is_alone() && self.layout.epochs().is_some()) {
            return self.set_identity(process, cluster);
        }
        self.instances.identify(process, cluster);
        // A request is held for at most half of its timeout.
        let holds_until =
            now.instant + AWAIT_MEMBERS.min(self.environment.requests.timeout * 3 / 8);
        self.founding = Founding::Alone { holds_until };
        let cx = context!(self, now);
        let timer = AdmissionTimer::Held(cx.fresh_id()); // of no command: it ends the hold of all
        cx.set_timer(holds_until, timer);
    }

    /// Whether the cluster may have members that this node does not know yet; see [`founding`](crate::cluster::founding).
    pub(super) fn may_lack_members(&self, now: Now) -> bool {
        let has_joining_peer =
            || self.layout.epochs().is_some_and(|it| it.joining().next().is_some());
        self.founding.awaits_members(now.instant)
            || self.founding.awaits_layout(has_joining_peer, now.instant)
    }

    /// Rejects a client's request if the cluster may exist already. The first write founds a new one.
    pub(super) fn admit_while_founding(
        &mut self,
        command: &Command,
        now: Now,
    ) -> Result<(), Rejection> {
        if command.options().is_some() && self.may_lack_members(now) {
            return Err(Rejection::NotReady { needed: 1 });
        }
        if matches!(command.scope(), Scope::WriteKey(_)) {
            self.instances.confirm_cluster_id();
            self.founding = Founding::Done;
        }
        Ok(())
    }

    fn is_alone(&self) -> bool {
        self.environment.ring.nodes().iter().all(|node| node.id == self.environment.id)
    }

    /// The process that runs this node; `None` without [`NodeConfig::identity`](crate::NodeConfig::identity).
    #[must_use]
    pub fn process(&self) -> Option<Process> {
        self.instances.process()
    }

    /// The process of a peer that this node has accepted.
    #[must_use]
    pub fn process_of(&self, peer: NodeId) -> Option<Process> {
        self.instances.process_of(peer)
    }

    /// Another process that runs as this node, and the peer that has accepted it. While there is one, this node does not count
    /// toward quorums.
    #[must_use]
    pub fn rival(&self) -> Option<(NodeId, Process)> {
        let id = self.environment.id;
        if self.is_disputed(id) { self.instances.rival(id) } else { None }
    }

    /// Whether different nodes have accepted different processes as `node`. If so, it does not count toward quorums.
    #[must_use]
    pub fn is_disputed(&self, node: NodeId) -> bool {
        self.environment.routing.is_disputed(node)
    }

    /// The peers that are ignored, because their release does not support the cluster's level.
    #[doc(hidden)]
    pub fn outdated_peers(&self) -> impl Iterator<Item = NodeId> {
        self.level.outdated_peers()
    }

    /// The facts that must precede this message on its connection.
    pub(crate) fn facts_for(&mut self, message: &PeerMessage, now: Now) -> Option<Facts> {
        let is_status =
            matches!(message, PeerMessage::Response { body: PeerResponse::Status { .. }, .. });
        let wall_ms = is_status.then_some(now.wall_ms);
        let Some(facts) =
            self.instances.facts_before(message, &self.environment.peers, now.instant)
        else {
            // Expiry needs the wall clocks of peers even if the driver does not tell processes apart.
            return is_status.then(|| Facts { wall_ms, ..Facts::default() });
        };
        self.parts_wake.take();
        let known = match message {
            PeerMessage::Request { id, .. } => {
                let call = self.environment.routing.call_with(*id);
                call.map(|call| self.incarnations.incarnations_digest_of(call.to))
            }
            PeerMessage::Response { .. } => None,
        };
        Some(Facts { known, wall_ms, ..self.with_own_state(facts, now) })
    }

    /// The facts to send first over a connection that a peer has opened, once it is [accepted](crate::Verdict::Accepted).
    pub fn facts(&mut self, now: Now) -> Facts {
        let facts = self.instances.facts(&self.environment.peers, now.instant);
        self.parts_wake.take();
        self.with_own_state(facts, now)
    }

    fn with_own_state(&mut self, facts: Facts, now: Now) -> Facts {
        let id = self.environment.id;
        let oldest_open = self.coordinator.oldest_open_write(now.instant);
        self.environment.recent_rounds.open_writes.note(id, oldest_open, now.instant);
        let bytes = self.environment.requests.max_transaction_bytes;
        let busy_for = self.environment.memory.transactions.busy_for(id, now.instant);
        Facts {
            levels: Some(self.level.levels()),
            shortage: self.shortage(id),
            to_majority: self.environment.distances.to_majority(id),
            health: Some(self.environment.health.report(&self.environment.peers))
                .filter(|it| *it != Default::default())
                .map(Box::new),
            era: Some(Box::new(self.trees.era.report())),
            max_transaction_bytes: NonZeroU32::new(u32::try_from(bytes).unwrap_or(u32::MAX)),
            busy_ms: u16::try_from(busy_for.as_millis()).unwrap_or(u16::MAX),
            archival: self.environment.absent_deletes.announcement(id, now.instant),
            oldest_open_ms: u16::try_from(oldest_open.as_millis()).unwrap_or(u16::MAX),
            ..facts
        }
    }

    pub(super) fn receive_facts(&mut self, from: NodeId, mut facts: Facts, now: Now) {
        if let Some(wall_ms) = facts.wall_ms {
            self.environment.clock.wall_clock_announced(from, wall_ms);
        }
        if self.instances.process().is_none() {
            return;
        }
        let is_foreign = self.cluster_id().zip(facts.cluster).is_some_and(|(a, b)| a.excludes(b));
        if let Some(levels) = facts.levels.filter(|_| !is_foreign) {
            self.shortages.set(from, facts.shortage);
            self.environment.absent_deletes.announce(from, facts.archival);
            self.review_absent_deletes();
            let sizes = &mut self.environment.memory.transactions;
            sizes.announce(from, facts.max_transaction_bytes.map(|it| it.get() as usize));
            sizes.note_busy(from, now.instant + Duration::from_millis(facts.busy_ms.into()));
            self.review_transaction_limits();
            let oldest_open = Duration::from_millis(facts.oldest_open_ms.into());
            self.environment.recent_rounds.open_writes.note(from, oldest_open, now.instant);
            self.environment.distances.reported(from, facts.to_majority);
            self.health_reported(from, facts.health.take().map(|it| *it).unwrap_or_default(), now);
            facts.era.as_deref().inspect(|report| self.trees.era.merge(**report));
            self.level.told(from, levels, now.instant);
        }
        if let Some(known) = facts.known {
            self.incarnations.note_knowledge(from, known);
        }
        let cluster = self.cluster_id().map(ClusterId::number);
        let cx = context!(self, now);
        let news = self.instances.told(from, facts, cx);
        let is_other_cluster = self.instances.cluster_id().map(ClusterId::number) != cluster;
        if is_other_cluster && matches!(self.founding, Founding::Alone { .. }) {
            self.founding = Founding::Rejoining { since: now.instant };
        }
        if news.is_accepted_again && cx.is_voting {
            let why = format!("{from} accepts this process after another one has run as this node");
            self.incarnations.start_incarnation(why, cx);
        }
        for node in news.unproven {
            self.incarnations.request_status(node, cx);
        }
        self.settle(now);
    }

    /// The id of the cluster as far as it is known; `None` without [`NodeConfig::identity`](crate::NodeConfig::identity).
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.instances.cluster_id()
    }
}

#[cfg(test)]
mod tests;
