//! Connections of processes, and the id of the cluster, as the driver reports them.

use quorate_record::NodeId;

use super::Node;
use crate::{ClusterId, Facts, Level, Message, Now, Process, Response, Verdict};

impl Node {
    /// Says which process this is, and which cluster its files belong to. A driver that calls this tells instances apart:
    /// it reports each connection with [`connection_opened`](Self::connection_opened), carries out the [verdicts](Self::poll_verdict), and
    /// sends [`facts_before`](Self::facts_before) messages.
    pub fn identify(&mut self, process: Process, cluster: ClusterId) {
        let is_alone =
            self.environment.ring.nodes().iter().all(|node| node.id == self.environment.id);
        let cluster = if is_alone { ClusterId::confirmed(cluster.number()) } else { cluster };
        self.instances.identify(process, cluster);
    }

    /// The process that runs this node; `None` before [`identify`](Self::identify).
    #[must_use]
    pub fn process(&self) -> Option<Process> {
        self.instances.process()
    }

    /// The process of a peer that this node has accepted.
    #[must_use]
    pub fn process_of(&self, peer: NodeId) -> Option<Process> {
        self.instances.process_of(peer)
    }

    /// Another process that runs as this node, and the peer that has accepted it. While there is one, this node counts in
    /// no quorum.
    #[must_use]
    pub fn rival(&self) -> Option<(NodeId, Process)> {
        let id = self.environment.id;
        if self.is_disputed(id) { self.instances.rival(id) } else { None }
    }

    /// Whether different nodes have accepted different processes of `node`, so that it counts in no quorum.
    #[must_use]
    pub fn is_disputed(&self, node: NodeId) -> bool {
        self.environment.routing.is_disputed(node)
    }

    /// A connection to a process of `peer` has been made. It is not to be used before its verdict. `is_dialled` says
    /// whether this node has made it, to the address at which it expects the peer. `connection` is a number that is never
    /// used twice.
    pub fn connection_opened(
        &mut self,
        connection: u64,
        peer: NodeId,
        process: Process,
        is_dialled: bool,
        now: Now,
    ) {
        // It may be another process, which knows nothing yet.
        self.incarnations.note_knowledge(peer, 0);
        let cx = context!(self, now);
        self.instances.arrived(connection, peer, process, is_dialled, cx);
        self.settle(now);
    }

    /// A connection that was reported with [`connection_opened`](Self::connection_opened) has ended.
    pub fn connection_closed(&mut self, connection: u64, now: Now) {
        self.instances.departed(connection);
        self.settle(now);
    }

    /// What is to be done with a connection; `None` until another event has been handled.
    pub fn poll_verdict(&mut self) -> Option<Verdict> {
        self.instances.poll_verdict()
    }

    /// What is to be told to a peer just before this message, over the same connection.
    pub fn facts_before(&mut self, message: &Message, now: Now) -> Option<Facts> {
        let is_status = matches!(message, Message::Response { body: Response::Met { .. }, .. });
        let wall_ms = is_status.then_some(now.wall_ms);
        let Some(facts) =
            self.instances.facts_before(message, &self.environment.peers, now.instant)
        else {
            // Expiry needs the wall clocks of peers even if the driver does not tell processes apart.
            let is_needed = is_status && self.environment.level >= Level::EXPIRY;
            return is_needed.then(|| Facts { wall_ms, ..Facts::default() });
        };
        self.parts_wake.take();
        let known = match message {
            Message::Request { id, .. } => {
                let call = self.environment.routing.call_with(*id);
                call.map(|call| self.incarnations.told_by(call.to))
            }
            Message::Response { .. } => None,
        };
        Some(Facts { levels: self.level.levels(), known, wall_ms, ..facts })
    }

    /// What a peer is told when a connection begins.
    pub fn facts(&mut self, now: Now) -> Facts {
        let facts = self.instances.facts(&self.environment.peers, now.instant);
        self.parts_wake.take();
        Facts { levels: self.level.levels(), ..facts }
    }

    /// `from` has told this over a connection that was accepted, or refuses one that this node has dialled.
    pub fn facts_received(&mut self, from: NodeId, facts: Facts, now: Now) {
        if let Some(wall_ms) = facts.wall_ms {
            self.environment.clock.wall_clock_announced(from, wall_ms);
        }
        if self.instances.process().is_none() {
            return;
        }
        if let Some(levels) = facts.levels {
            self.level.told(from, levels, now.instant);
            self.note_level();
        }
        if let Some(known) = facts.known {
            self.incarnations.note_knowledge(from, known);
        }
        let cx = context!(self, now);
        let news = self.instances.told(from, facts, cx);
        if news.is_accepted_again && cx.is_voting {
            let why = format!("{from} accepts this process after another one has run as this node");
            self.incarnations.start_incarnation(why, cx);
        }
        for node in news.unproven {
            self.incarnations.request_status(node, cx);
        }
        self.settle(now);
    }

    /// The id of the cluster as far as it is known; `None` before [`identify`](Self::identify).
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.instances.cluster_id()
    }

    /// The id of the cluster, once after each change, for the driver to write down. A node that loses it takes it over
    /// from its peers again.
    pub fn take_new_cluster_id(&mut self) -> Option<ClusterId> {
        self.instances.take_new_cluster_id()
    }
}

#[cfg(test)]
mod tests;
