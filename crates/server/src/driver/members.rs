//! The nodes of the cluster: their changes, and the connections to those that join.

use std::{
    path::Path,
    sync::{Arc, PoisonError, Weak, atomic::Ordering},
    time::Duration,
};

use quorate_layout::{Epoch, LayoutChange, Placement};
use quorate_node::{Event, ExtensionStoreReply, Node, Refusal, Usage};
use quorate_quorum::Quorum;
use quorate_record::NodeId;
use quorate_storage::{LogError, SnapshotError};
use quorate_transport::{Address, PeerLinks};
use serde_json::Value;
use tokio::sync::oneshot;

use super::Driver;
use crate::{clock::now, host, http::NodeChanges, layouts};

/// How often the links are compared with the nodes that there are.
const LOOK_EVERY: Duration = Duration::from_secs(1);

impl Driver {
    /// Begins a change of the nodes, or only plans it.
    pub(crate) fn change_layout(&self, changes: &NodeChanges) -> Result<Value, String> {
        self.update(|state, now| {
            let status = state.node.layout().ok_or("the node does not know its cluster yet")?;
            let after = layouts::changed(changes, &status)?;
            let usages = state.node.usages(now);
            let (plan, moves) = layouts::plan(&status.epoch, &after, &changes.lost, &usages);
            if !changes.is_forced {
                moves.check_room(&usages)?;
            }
            if !changes.is_plan {
                let on_epoch = changes.on_epoch.unwrap_or(status.epoch.number);
                let change = LayoutChange::new(on_epoch, after).without(changes.lost.clone());
                let begun = match changes.is_forced {
                    true => state.node.force_layout(change, now),
                    false => state.node.change_layout(change, now),
                };
                begun.map_err(|error| error.to_string())?;
            }
            Ok(plan)
        })
    }

    /// Has the other nodes tell how much room and data they have.
    pub(crate) fn ask_usage(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.update(|state, now| {
            let request = state.fresh_number();
            state.waits.insert(request, sender);
            state.node.ask_usage(request, now);
        });
        receiver
    }

    /// Tells the node how much room and data it has itself.
    pub(crate) fn note_usage(&self, dir: &Path) {
        let held_bytes = self.local.store.stats().live_bytes;
        if let Some(free_bytes) = host::free_bytes(dir) {
            self.update(|state, _| state.node.set_usage(Usage::new(free_bytes, held_bytes)));
        }
    }

    /// The quorum of requests that name none.
    pub(crate) fn quorum(&self, configured: Quorum) -> Quorum {
        let sizes = self.sizes.load(Ordering::Relaxed);
        let [n, r, w] =
            [32, 16, 0].map(|shift| usize::try_from(sizes >> shift & 0xffff).unwrap_or(0));
        Quorum::new(n, r, w, configured.sloppy()).unwrap_or(configured)
    }

    /// See [`Backend::layout_change`](crate::http::Backend::layout_change).
    pub(crate) fn layout_change(&self) -> Option<Weak<Placement>> {
        self.change.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(Arc::downgrade)
    }

    /// Keeps what requests need of an epoch outside of the node's lock.
    pub(super) fn note_epoch(&self, epoch: &Epoch) {
        let change = epoch.is_changing().then(|| Arc::new(Placement::new(epoch)));
        *self.change.lock().unwrap_or_else(PoisonError::into_inner) = change;
        let layout = &epoch.before;
        let sizes = [layout.n(), layout.r(), layout.w()];
        let sizes = sizes.iter().fold(0, |sizes, size| sizes << 16 | (*size as u64 & 0xffff));
        self.sizes.store(sizes, Ordering::Relaxed);
    }

    /// Aborts the change of this epoch.
    pub(crate) fn abort_layout_change(&self, on_epoch: u64) -> Result<(), String> {
        let aborted = self.update(|state, now| state.node.abort_layout_change(on_epoch, now));
        aborted.map_err(|error| error.to_string())
    }

    /// Connects to nodes that have joined, and ends the links to those that have left.
    pub(crate) async fn follow_members(
        self: Arc<Self>,
        dial: impl Fn(NodeId, Address) -> PeerLinks + Send,
    ) {
        loop {
            self.update_links(&dial);
            // Fails if nothing has changed.
            let _ = tokio::time::timeout(LOOK_EVERY, self.adopted.notified()).await;
        }
    }

    fn update_links(&self, dial: &impl Fn(NodeId, Address) -> PeerLinks) {
        let (Some(status), Some(links)) = (self.look(Node::layout), self.links()) else { return };
        let (epoch, own) = (&status.epoch, self.look(|node| node.writer().node));
        let others = epoch.members().into_iter().filter(|node| *node != own);
        for node in others.filter(|node| links.get(*node).is_none()) {
            match epoch.addr_of(node).map(str::parse) {
                Some(Ok(addr)) => links.add(dial(node, addr)),
                _ => tracing::error!(%node, "a node has joined whose address is not known"),
            }
        }
        // Connected before the change begins: from then on, a key may need the new node if another one fails.
        let joining = layouts::joining(&status.joining, now().instant);
        for (node, addr) in &joining {
            if links.get(*node).is_none()
                && let Some(Ok(addr)) = addr.as_deref().map(str::parse)
            {
                links.add(dial(*node, addr));
            }
        }
        let is_joining = |peer: &NodeId| joining.iter().any(|(node, _)| node == peer);
        let has_left = |peer: &NodeId| !epoch.is_member(*peer) && !is_joining(peer);
        let idle = links.iter().filter(|link| !link.is_connected()).map(|link| link.peer());
        for peer in idle.filter(has_left).collect::<Vec<_>>() {
            links.retire(peer);
            self.handle_all([Event::Lost { peer }]);
            self.dialled_closed(peer);
        }
    }

    /// Persists what the node knows of epochs. Blocks.
    pub(super) fn keep_layout(&self, state: &[u8]) -> ExtensionStoreReply {
        let mut file = self.layout_file.lock().unwrap_or_else(PoisonError::into_inner);
        ExtensionStoreReply::Persisted(file.write(state).map_err(|error| {
            tracing::warn!(%error, "cannot write the file `layout`");
            match error.kind() {
                std::io::ErrorKind::StorageFull => Refusal::DiskFull,
                _ => Refusal::LogFailed,
            }
        }))
    }

    /// Removes records that the node does not own. Blocks.
    pub(super) fn forget(
        &self,
        ranges: &[std::ops::RangeInclusive<u64>],
        limit: usize,
    ) -> ExtensionStoreReply {
        ExtensionStoreReply::Forgotten(self.local.store.forget(ranges, limit).map_err(|error| {
            tracing::warn!(%error, "records that other nodes own now were not removed");
            match error {
                SnapshotError::NoSpace | SnapshotError::Log(LogError::NoSpace) => Refusal::DiskFull,
                _ => Refusal::LogFailed,
            }
        }))
    }
}
