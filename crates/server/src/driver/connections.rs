//! Carries out what the node decides about the processes of its peers, and keeps the id of the cluster.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher, Hasher, RandomState},
    net::SocketAddr,
    path::Path,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use quorate_node::{ClusterId, Event, Facts, Instance, Node, Now, Process, Verdict};
use quorate_record::NodeId;
use quorate_storage::{ClusterNote, RealFs, fs::Fs};
use quorate_transport::{Introduction, Stream};
use tokio::sync::oneshot;

use super::{Driver, Inbound, State};
use crate::clock::now;

/// How long further refusals of a peer's second process are not logged.
const QUIET_FOR: Duration = Duration::from_secs(60);

/// The connections on whose processes the node decides.
#[derive(Default)]
pub(super) struct Connections {
    waiting: HashMap<u64, Waiting>,
    /// The one that this node has dialled to each peer.
    dialled: BTreeMap<NodeId, u64>,
    /// Peers whose process was replaced while the handshake with it was not complete.
    replaced: BTreeSet<NodeId>,
    /// When the refusal of a second process of a peer was logged last.
    logged: BTreeMap<NodeId, Instant>,
}

/// A connection without a verdict.
struct Waiting {
    verdict: oneshot::Sender<Result<(), Process>>,
    /// The stream, if a peer has opened it.
    inbound: Option<Inbound>,
}

/// The instance id of this process, the same for all nodes in it.
fn instance() -> Instance {
    static INSTANCE: OnceLock<u64> = OnceLock::new();
    Instance::new(*INSTANCE.get_or_init(random))
}

/// Each new [`RandomState`] has keys from the system's source of random numbers.
fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Gives the node its instance id and the id of the cluster to which the files in `dir` belong.
pub(crate) fn identify(node: &mut Node, addr: SocketAddr, fs: &dyn Fs, dir: &Path) {
    let cluster = match ClusterNote::read(fs, dir) {
        Some(ClusterNote { id, is_confirmed: true }) => ClusterId::confirmed(id),
        Some(ClusterNote { id, is_confirmed: false }) => ClusterId::provisional(id),
        None => ClusterId::provisional(random()),
    };
    node.identify(Process::new(instance(), Some(addr)), cluster);
}

impl Driver {
    /// What this process sends in a handshake.
    pub(crate) fn own_introduction(&self) -> Option<Introduction> {
        let own = self.look(|node| Some(Introduction::new(node.process()?, node.cluster_id()?)));
        let name = self.cluster_name.get().cloned().flatten();
        own.map(|own| own.with_cluster_name(name).with_extensions())
    }

    /// Sets the name of the cluster. Call it before peers can connect.
    pub(crate) fn name_cluster(&self, name: Option<String>) {
        let _ = self.cluster_name.set(name); // once is enough
    }

    /// Waits for the node's decision on a connection to this process of `peer`. The error is the process that is accepted
    /// instead.
    pub(super) async fn admit_process(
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
            state.node.connection_opened(connection, peer, process, is_dialled, now);
        });
        verdict.await.unwrap_or(Ok(())) // the sender is kept until the verdict
    }

    /// The same for the connection that this node has dialled.
    pub(super) async fn admit_dialled(
        &self,
        peer: NodeId,
        process: Process,
    ) -> Result<(), Process> {
        let (connection, before) = {
            let mut state = self.lock();
            let connection = state.fresh_number();
            state.connections.replaced.remove(&peer);
            (connection, state.connections.dialled.insert(peer, connection))
        };
        // A peer with several addresses is dialled at the next one when it refuses this process at the first.
        before.into_iter().for_each(|before| self.connection_closed(before));
        self.admit_process(connection, peer, process, None).await
    }

    /// Waits for the verdict on a stream that a peer has opened, and sends it to the peer. If the stream is accepted, the node
    /// can answer over it.
    pub(super) async fn greet(
        &self,
        connection: u64,
        peer: NodeId,
        stream: Stream,
    ) -> Option<Stream> {
        let outbox = stream.outbox();
        let inbound = Inbound { peer, outbox: outbox.clone() };
        let Some(introduction) = stream.introduction() else {
            if self.look(Node::epoch) > 0 {
                if self.may_log(peer) {
                    tracing::warn!(%peer, "refused a peer whose version knows no changes of the layout; upgrade it");
                }
                return None;
            }
            self.lock().open_inbound(connection, inbound);
            return Some(stream);
        };
        let process = introduction.process;
        let Err(rival) = self.admit_process(connection, peer, process, Some(inbound)).await else {
            let facts = self.lock().node.facts(now());
            let _ = outbox.try_send_facts(&facts); // the stream may have ended
            return Some(stream);
        };
        if self.may_log(peer) {
            tracing::warn!(
                %peer, refused = %process, accepted = %rival,
                "refused a second process of a peer, since the first one answers; stop one of the two"
            );
        }
        let mut refusal = Facts::default();
        refusal.rival = Some(rival);
        let _ = outbox.try_send_facts(&refusal); // the same
        outbox.close();
        stream.run(|_| {}).await;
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

    /// A connection that the node has decided on has ended.
    pub(super) fn connection_closed(&self, connection: u64) {
        self.update(|state, now| state.node.connection_closed(connection, now));
    }

    /// Whether the process at the other end of a connection that this node has dialled was replaced. The connection is
    /// closed then.
    pub(super) fn was_replaced(&self, peer: NodeId) -> bool {
        let was_replaced = self.lock().connections.replaced.remove(&peer);
        if was_replaced {
            self.reconnect(peer);
        }
        was_replaced
    }

    fn reconnect(&self, peer: NodeId) {
        if let Some(link) = self.links().and_then(|links| links.get(peer)) {
            link.reconnect();
        }
    }

    /// The connection that this node has dialled has ended, or did not come about.
    pub(super) fn dialled_closed(&self, peer: NodeId) {
        let connection = self.lock().connections.dialled.remove(&peer);
        connection.into_iter().for_each(|connection| self.connection_closed(connection));
    }

    /// Passes facts from `peer` to the node.
    pub(super) fn receive_facts(&self, peer: NodeId, facts: Facts) {
        self.log_copy(peer, &facts);
        let has_changed = self.update(|state, now| {
            let before = state.node.cluster_id();
            state.node.facts_received(peer, facts, now);
            state.node.cluster_id() != before
        });
        if has_changed {
            self.new_cluster_id.notify_one();
        }
    }

    /// Logs that a peer has seen another process that runs as this node. Only the refused process would know otherwise.
    fn log_copy(&self, peer: NodeId, facts: &Facts) {
        let (id, own) = self.look(|node| (node.writer().node, node.process()));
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

    /// Writes the id of the cluster to its file whenever it changes, on a thread that may block.
    pub(super) async fn keep_cluster_id(self: Arc<Self>) {
        loop {
            let id = self.lock().node.take_new_cluster_id();
            if let Some(id) = id {
                let driver = Arc::clone(&self);
                let written =
                    tokio::task::spawn_blocking(move || driver.write_cluster_id(id)).await;
                if let Ok(Err(error)) = written {
                    tracing::warn!(%error, "cannot write the file `cluster`; after a restart the node takes the id over from its peers");
                }
            }
            self.new_cluster_id.notified().await;
        }
    }

    fn write_cluster_id(&self, id: ClusterId) -> std::io::Result<()> {
        let note = ClusterNote { id: id.number(), is_confirmed: id.is_confirmed() };
        note.write(&RealFs, &self.data_dir())
    }

    pub(super) fn carry_out_verdict(&self, state: &mut State, verdict: Verdict, now: Now) {
        let (connection, outcome) = match verdict {
            Verdict::Accepted { connection } => (connection, Ok(())),
            Verdict::Refused { connection, rival } => (connection, Err(rival)),
            Verdict::Replaced { connection, by } => {
                return self.replace(state, connection, by, now);
            }
            _ => return,
        };
        let Some(waiting) = state.connections.waiting.remove(&connection) else { return };
        if let (Ok(()), Some(inbound)) = (outcome, waiting.inbound) {
            state.open_inbound(connection, inbound);
        }
        let _ = waiting.verdict.send(outcome); // the connection may have ended
    }

    /// Closes a connection whose process was silent for too long after another one had connected.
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
            state.node.handle(Event::Lost { peer }, now);
        }
    }
}
