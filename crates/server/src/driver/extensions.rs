//! Carries out what the node asks for by extension actions.

use std::sync::Arc;

use quorate_node::{
    ExtensionAction, ExtensionEvent, ExtensionMessage, ExtensionStoreReply, ExtensionStoreRequest,
    KeyList, Level, ListRequest, Now, UpgradeError, WaitRequest,
};
use quorate_record::NodeId;
use quorate_storage::RealFs;
use quorate_transport::SendError;
use tokio::sync::{mpsc, oneshot};

use super::{Driver, State};
use crate::levels;

/// What is to be written to small files, one after the other.
pub(super) type FileRequests = mpsc::UnboundedReceiver<(u64, ExtensionStoreRequest)>;

impl Driver {
    /// Has the cluster rise to the newest level.
    pub(crate) fn finish_upgrade(&self) -> oneshot::Receiver<Result<Level, UpgradeError>> {
        let (sender, receiver) = oneshot::channel();
        self.update(|state, now| {
            let request = state.fresh_number();
            state.upgrades.insert(request, sender);
            state.node.finish_upgrade(request, now);
        });
        receiver
    }

    /// Has the node say when something may have changed for a key.
    pub(crate) fn wait_for_change(&self, asked: &WaitRequest) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.update(|state, now| {
            let request = state.fresh_number();
            state.waits.insert(request, sender);
            state.node.wait_for_change(request, asked, now);
        });
        receiver
    }

    /// Has the node list keys.
    pub(crate) fn list_keys(&self, asked: ListRequest) -> oneshot::Receiver<KeyList> {
        let (sender, receiver) = oneshot::channel();
        self.update(|state, now| {
            let request = state.fresh_number();
            state.lists.insert(request, sender);
            state.node.list_keys(request, asked, now);
        });
        receiver
    }

    pub(super) fn carry_out_extension(&self, state: &mut State, action: ExtensionAction, now: Now) {
        let epoch = state.node.epoch();
        match action {
            ExtensionAction::Send { to, message } => {
                let link = self.links.get().and_then(|links| links.get(to));
                let sent = link.ok_or(SendError::NotConnected);
                let sent = sent.and_then(|link| link.try_send_extension_in(epoch, &message));
                let (Err(error), ExtensionMessage::Request { id, .. }) = (sent, message) else {
                    return;
                };
                let event = match error {
                    SendError::Unspoken => ExtensionEvent::Unsupported { to, id },
                    _ => ExtensionEvent::Unsent { to, id },
                };
                state.node.handle_extension(event, now);
            }
            ExtensionAction::Respond { via, message } => {
                if let Some(inbound) = state.inbound.get(&via)
                    && let Err(error) = inbound.outbox.try_send_extension_in(epoch, &message)
                {
                    // The asker gives up at its deadline.
                    tracing::debug!(%error, "an answer was not sent");
                }
            }
            ExtensionAction::Store {
                id,
                request:
                    request @ (ExtensionStoreRequest::KeepLevels { .. }
                    | ExtensionStoreRequest::KeepLayout { .. }
                    | ExtensionStoreRequest::Forget { .. }),
            } => {
                let _ = self.file_requests.send((id, request)); // the node may be stopping
            }
            ExtensionAction::Store {
                id,
                request: request @ ExtensionStoreRequest::ListKeys { .. },
            } => {
                let _ = self.searches.send((id, request)); // the same
            }
            ExtensionAction::Woken { request } => {
                if let Some(client) = state.waits.remove(&request) {
                    let _ = client.send(()); // the client may have gone
                }
            }
            ExtensionAction::Listed { request, list } => {
                if let Some(client) = state.lists.remove(&request) {
                    let _ = client.send(list); // the client may have gone
                }
            }
            ExtensionAction::Store { id, request } => {
                if let Some(reply) = self.local.submit_extension(id, request) {
                    state.node.handle_extension(ExtensionEvent::Stored { id, reply }, now);
                }
            }
            ExtensionAction::Reply { request, reply } => {
                state.traces.remove(&request);
                if let Some(client) = state.conditional.remove(&request) {
                    let _ = client.send(reply); // the client may have gone
                }
            }
            ExtensionAction::UpgradeEnded { request, outcome } => {
                if let Some(operator) = state.upgrades.remove(&request) {
                    let _ = operator.send(outcome); // the operator may have gone
                }
            }
            ExtensionAction::EpochAdopted(epoch) => {
                self.note_epoch(&epoch);
                let nodes: Vec<_> = epoch.members().iter().map(NodeId::to_string).collect();
                let (epoch, is_changing) = (epoch.number, epoch.is_changing());
                tracing::info!(epoch, is_changing, nodes = nodes.join(", "), "a new layout holds");
                if state.node.layout().is_some_and(|layout| layout.is_removed) {
                    tracing::warn!(
                        "this node has left the cluster and serves no clients any more; `quorate layout` at its address says when it may \
                         be stopped"
                    );
                }
                self.adopted.notify_one();
            }
            other => tracing::error!(?other, "the driver does not know this action"),
        }
    }

    /// An extension message has come from a peer: a request over a stream that the peer has opened, or an answer.
    /// It belongs to this epoch.
    pub(super) fn receive_extension(
        &self,
        epoch: u64,
        (from, via): (NodeId, u64),
        message: ExtensionMessage,
    ) {
        self.update(|state, now| {
            // A stream is gone once another process of the peer has replaced this one.
            let is_expected = match message {
                ExtensionMessage::Request { .. } => state.inbound.contains_key(&via),
                _ => via == 0,
            };
            if is_expected {
                state.node.receive_extension(epoch, from, via, message, now);
            }
        });
    }

    /// Writes small files, on a thread that may block.
    pub(super) async fn keep_files(self: Arc<Self>, mut requests: FileRequests) {
        while let Some((id, request)) = requests.recv().await {
            let may_take_long = matches!(request, ExtensionStoreRequest::Forget { .. });
            let kept = Arc::clone(&self).carry_out_on_files(id, request);
            match may_take_long {
                true => drop(tokio::spawn(kept)),
                false => kept.await,
            }
        }
    }

    async fn carry_out_on_files(self: Arc<Self>, id: u64, request: ExtensionStoreRequest) {
        let driver = Arc::clone(&self);
        let kept = tokio::task::spawn_blocking(move || driver.keep_file(&request));
        if let Ok(Some(reply)) = kept.await {
            self.update(|state, now| {
                state.node.handle_extension(ExtensionEvent::Stored { id, reply }, now);
            });
        }
    }

    /// Has the store look for keys, on a thread that may block.
    pub(super) async fn search(self: Arc<Self>, mut requests: FileRequests) {
        // One thread for all of them: the allocator keeps megabytes for each thread that has made a page.
        let (searches, searched) = std::sync::mpsc::channel();
        let thread = tokio::task::spawn_blocking(move || {
            for (id, request) in searched {
                let Some(reply) = self.local.submit_extension(id, request) else { continue };
                self.update(|state, now| {
                    state.node.handle_extension(ExtensionEvent::Stored { id, reply }, now);
                });
            }
        });
        // The thread ends when this task is dropped, and the sender with it.
        let pass_on = async move {
            while let Some(request) = requests.recv().await {
                let _ = searches.send(request); // the thread has panicked, see below
            }
        };
        tokio::select! {
            () = pass_on => {}
            Err(error) = thread => {
                if let Ok(panic) = error.try_into_panic() {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }

    fn keep_file(&self, request: &ExtensionStoreRequest) -> Option<ExtensionStoreReply> {
        match request {
            ExtensionStoreRequest::KeepLevels { levels } => {
                let kept = levels::keep(&RealFs, &self.data_dir(), *levels);
                if kept.is_ok() && levels.reached > Level::OLDEST {
                    self.local.store.expect_promises();
                }
                Some(ExtensionStoreReply::Persisted(kept))
            }
            ExtensionStoreRequest::KeepLayout { state } => Some(self.keep_layout(state)),
            ExtensionStoreRequest::Forget { ranges, limit } => Some(self.forget(ranges, *limit)),
            _ => None,
        }
    }
}
