//! Admits peer connections. If two processes claim the same node id, the node decides which one to
//! accept, and this module applies that decision to the connections.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher, Hasher, RandomState},
    net::SocketAddr,
    sync::OnceLock,
    time::{Duration, Instant},
};

use quorate_node::{Facts, Input, Instance, Node, Now, Process, Verdict};
use quorate_record::NodeId;
use quorate_transport::{Introduction, Stream};
use tokio::sync::oneshot;

use super::{Driver, Inbound, State};
use crate::clock::now;

/// The minimum interval between log lines about a rejected process of the same peer.
const QUIET_FOR: Duration = Duration::from_secs(60);

/// The maximum number of streams from one peer. It needs one, but may open another before the first is known to be dead.
const MAX_STREAMS: usize = 4;

/// The admission state of peer connections.
#[derive(Default)]
pub(super) struct Connections {
    waiting: HashMap<u64, Waiting>,
    /// This node's outgoing connection to each peer.
    dialled: BTreeMap<NodeId, u64>,
    /// Peers whose process was replaced during the handshake.
    replaced: BTreeSet<NodeId>,
    /// When a rejected process was last logged, for each peer.
    logged: BTreeMap<NodeId, Instant>,
}

/// A connection that is waiting for the node to accept or reject it.
struct Waiting {
    verdict: oneshot::Sender<Result<(), Process>>,
    /// The stream, if the connection is inbound.
    inbound: Option<Inbound>,
}

/// The identity of this process, for a node that listens at `addr`. All nodes in one process share
/// the same instance id.
#[must_use]
pub fn this_process(addr: Option<SocketAddr>) -> Process {
    static INSTANCE: OnceLock<u64> = OnceLock::new();
    Process::new(Instance::new(*INSTANCE.get_or_init(random)), addr)
}

/// Returns a random number. [`RandomState`] is seeded from the operating system's random source.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

impl Driver {
    /// The identity that this process sends in a handshake.
    pub(crate) fn own_introduction(&self) -> Option<Introduction> {
        let has_records = self.data_dir.store().stats().keys > 0;
        let own = self.inspect(|node| {
            let own = Introduction::new(node.process()?, node.cluster_id()?);
            Some(own.serving_data(has_records && node.is_settled()))
        });
        let name = self.cluster.name.clone();
        own.map(|own| own.with_cluster_name(name).with_extensions())
    }

    /// Waits for the node to accept or reject a connection to `process` of `peer`. On rejection,
    /// the error is the process that the node accepts instead.
    async fn admit_process(
        &self,
        connection: u64,
        peer: NodeId,
        process: Process,
        inbound: Option<Inbound>,
    ) -> Result<(), Process> {
        let (sender, verdict) = oneshot::channel();
        self.update(|state, now| {
            let is_dialled = inbound.is_none();
            state.connections.waiting.insert(connection, Waiting { verdict: sender, inbound });
            self.handle(
                state,
                Input::ConnectionOpened { connection, peer, process, is_dialled },
                now,
            );
        });
        verdict.await.unwrap_or(Ok(())) // the sender is kept until the verdict
    }

    /// Waits for the node to accept or reject an outgoing connection.
    pub(super) async fn admit_dialled(
        &self,
        peer: NodeId,
        process: Process,
    ) -> Result<(), Process> {
        let (connection, before) = {
            let mut state = self.lock();
            let connection = state.fresh_id();
            state.connections.replaced.remove(&peer);
            (connection, state.connections.dialled.insert(peer, connection))
        };
        // If a peer with several addresses rejects this process at one, the next is dialled, so an
        // earlier connection may still be registered.
        if let Some(connection) = before {
            self.report(Input::ConnectionClosed { connection });
        }
        self.admit_process(connection, peer, process, None).await
    }

    /// Waits for the node to accept or reject an inbound stream, and sends that decision to the
    /// peer. Returns the stream if it is accepted, after which the node can respond on it.
    pub(super) async fn greet(
        &self,
        connection: u64,
        peer: NodeId,
        stream: Stream,
    ) -> Option<Stream> {
        let outbox = stream.outbox();
        outbox.count_in(self.send_meter.clone());
        let inbound = Inbound { peer, outbox: outbox.clone() };
        let Some(introduction) = stream.introduction() else {
            if self.inspect(Node::epoch) > 0 {
                if self.may_log(peer) {
                    tracing::warn!(%peer, "refused a peer whose version does not support layout changes; upgrade it");
                }
                return None;
            }
            self.lock().open_inbound(connection, inbound);
            return Some(stream);
        };
        let process = introduction.process;
        let Err(rival) = self.admit_process(connection, peer, process, Some(inbound)).await else {
            let facts = self.lock().node.facts(now());
            for facts in [facts, Facts::of_addresses(self.known_addresses())] {
                let _ = outbox.try_send_facts(&facts); // the stream may have ended
            }
            return Some(stream);
        };
        if self.may_log(peer) {
            tracing::warn!(
                %peer, refused = %process, accepted = %rival,
                "refused a second process of a peer, because the first one still responds; stop one of the two"
            );
        }
        let refusal = Facts { rival: Some(rival), ..Facts::default() };
        let _ = outbox.try_send_facts(&refusal); // the stream may have ended
        outbox.close();
        stream.serve(drop).await;
        None
    }

    fn may_log(&self, peer: NodeId) -> bool {
        let at = now().instant;
        let logged = &mut self.lock().connections.logged;
        let is_due = logged.get(&peer).is_none_or(|&last| at > last + QUIET_FOR);
        if is_due {
            logged.insert(peer, at);
        }
        is_due
    }

    /// Whether the process at the other end of the outgoing connection to `peer` was replaced. If
    /// so, this reconnects.
    pub(super) fn was_replaced(&self, peer: NodeId) -> bool {
        let was_replaced = self.lock().connections.replaced.remove(&peer);
        if was_replaced {
            self.reconnect(peer);
        }
        was_replaced
    }

    fn reconnect(&self, peer: NodeId) {
        if let Some(link) = self.links.get(peer) {
            link.reconnect();
        }
    }

    /// Reports that the outgoing connection to `peer` has closed or could not be opened.
    pub(super) fn dialled_closed(&self, peer: NodeId) {
        self.report(Input::Lost { peer });
        let dialled = self.lock().connections.dialled.remove(&peer);
        if let Some(connection) = dialled {
            self.report(Input::ConnectionClosed { connection });
        }
    }

    /// Passes cluster metadata from `peer` to the node.
    pub(super) fn receive_facts(&self, peer: NodeId, facts: Facts) {
        if let Some(addresses) = &facts.addresses {
            return self.receive_addresses(peer, addresses);
        }
        self.log_copy(peer, &facts);
        self.report(Input::Facts { from: peer, facts });
    }

    /// Logs a warning if a peer has seen another process running as this node. Otherwise only the
    /// rejected process would report it.
    fn log_copy(&self, peer: NodeId, facts: &Facts) {
        let (id, own) = self.inspect(|node| (node.writer().node, node.process()));
        let Some(own) = own else { return };
        let mut claims = facts.claims.iter().flatten().filter(|claim| claim.node == id);
        let copy = claims.find(|claim| claim.process.instance() != own.instance());
        if let Some(copy) = copy
            && self.may_log(id)
        {
            tracing::warn!(
                this = %own, other = %copy.process, seen_by = %peer,
                "another process runs as this node; stop one of the two"
            );
        }
    }

    pub(super) fn apply_verdict(&self, state: &mut State, verdict: Verdict, now: Now) {
        let (connection, outcome) = match verdict {
            Verdict::Accepted { connection } => (connection, Ok(())),
            Verdict::Refused { connection, rival } => (connection, Err(rival)),
            Verdict::Replaced { connection, by } => {
                return self.replace(state, connection, by, now);
            }
        };
        let Some(waiting) = state.connections.waiting.remove(&connection) else { return };
        if let (Ok(()), Some(inbound)) = (outcome, waiting.inbound) {
            state.open_inbound(connection, inbound);
        }
        let _ = waiting.verdict.send(outcome); // the connection may have ended
    }

    /// Closes a connection whose process stayed unresponsive after another process connected as the
    /// same node.
    fn replace(&self, state: &mut State, connection: u64, by: Process, now: Now) {
        if let Some(inbound) = state.inbound.remove(&connection) {
            tracing::warn!(peer = %inbound.peer, accepted = %by, "closed a connection to a process that does not answer");
            return inbound.outbox.close();
        }
        let mut dialled = state.connections.dialled.iter();
        let peer = dialled.find(|(_, number)| **number == connection).map(|(&peer, _)| peer);
        if let Some(peer) = peer {
            state.connections.dialled.remove(&peer);
            state.connections.replaced.insert(peer);
            self.reconnect(peer);
            state.node.handle_input(Input::Lost { peer }, now);
        }
    }
}

impl State {
    /// Registers a peer's new stream, and closes its oldest one if it has too many.
    fn open_inbound(&mut self, via: u64, inbound: Inbound) {
        let peer = inbound.peer;
        self.inbound.insert(via, inbound);
        let mut same = self.inbound.iter().filter(|(_, other)| other.peer == peer);
        let oldest = same.next().map(|(&oldest, _)| oldest);
        if same.count() >= MAX_STREAMS
            && let Some(closed) = oldest.and_then(|oldest| self.inbound.remove(&oldest))
        {
            tracing::warn!(%peer, "a peer has too many streams; closed the oldest");
            closed.outbox.close();
        }
    }
}
