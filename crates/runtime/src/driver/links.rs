//! Receives from peers: responses on the connections that this node opens, and requests on those that peers open.

use std::{io, sync::Arc};

use quorate_node::{Facts, Input, PeerMessage, PeerRequest, Process};
use quorate_record::{Key, NodeId};
use quorate_transport::{
    Accepting, Admission, DialError, Incoming, Introduction, PeerHandler, StreamEnd,
    internal::SendMeter,
};

use super::Driver;

impl PeerHandler for Driver {
    fn connected(&self, peer: NodeId, incarnation: u64) {
        if self.was_replaced(peer) {
            return;
        }
        // The peer may not know where to connect back to, and has missed the moves that were announced while this link was down.
        let addresses = Facts::of_addresses(self.known_addresses());
        if let Some(link) = self.links.get(peer) {
            let _ = link.try_send_facts(&addresses); // the first release does not support facts
        }
        self.report(Input::Connected { peer, incarnation });
    }

    fn lost(&self, peer: NodeId, _reason: &StreamEnd) {
        self.dialled_closed(peer);
    }

    fn unreachable(&self, peer: NodeId, _reason: &DialError) {
        self.dialled_closed(peer);
    }

    fn unresolved(&self, peer: NodeId, _reason: &io::Error) {
        self.report(Input::Lost { peer });
    }

    fn introduction(&self) -> Option<Introduction> {
        self.own_introduction()
    }

    fn admit(&self, peer: NodeId, process: Process) -> Admission<'_> {
        Box::pin(self.admit_dialled(peer, process))
    }

    fn send_meter(&self) -> Option<SendMeter> {
        Some(self.send_meter.clone())
    }

    fn received(&self, from: NodeId, incoming: Incoming) {
        match incoming {
            Incoming::Messages { epoch, mut messages, .. } => {
                messages.retain(|message| matches!(message, PeerMessage::Response { .. }));
                self.update(|state, now| {
                    for message in messages {
                        self.handle(state, Input::Received { from, via: 0, epoch, message }, now);
                    }
                });
            }
            Incoming::Facts(facts) => self.receive_facts(from, facts),
            _ => {}
        }
    }
}

impl Driver {
    /// Serves a stream that a peer has opened, until it ends.
    pub(crate) async fn serve_peer(self: Arc<Self>, accepting: Accepting) {
        let peer = accepting.peer().node;
        let stream = match accepting.stream().await {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%peer, %error, "a peer's stream did not start"),
        };
        let via = self.lock().fresh_id();
        let Some(stream) = self.greet(via, peer, stream).await else { return };
        // Connect back without delay: the peer may already report that it is ready, and in a
        // rolling restart the operator then stops the next node.
        match self.links.get(peer) {
            Some(link) => link.note_peer_is_up(),
            None => self.members_changed.notify_one(),
        }
        let reason = stream.serve(|incoming| self.requests_received(peer, via, incoming)).await;
        tracing::debug!(%peer, %reason, "a peer's stream has ended");
        self.lock().inbound.remove(&via);
        self.report(Input::ConnectionClosed { connection: via });
    }

    fn requests_received(&self, from: NodeId, via: u64, incoming: Incoming) {
        match incoming {
            Incoming::Messages { epoch, trace, mut messages } => {
                if let Some(trace) = trace {
                    tracing::debug!(%trace, peer = %from, "served a part of a request");
                }
                self.data_dir.store().prefetch(messages.iter().filter_map(key_of));
                messages.retain(|message| matches!(message, PeerMessage::Request { .. }));
                self.update(|state, now| {
                    // The stream is gone if another process of the peer has replaced this one.
                    if state.inbound.contains_key(&via) {
                        for message in messages {
                            self.handle(state, Input::Received { from, via, epoch, message }, now);
                        }
                        self.shed_if_congested(state, via, now);
                        self.drain(state, now);
                    }
                });
            }
            Incoming::Facts(facts) => self.receive_facts(from, facts),
            _ => {}
        }
    }
}

/// The key that a peer wants to read or write.
fn key_of(message: &PeerMessage) -> Option<&Key> {
    match message {
        PeerMessage::Request {
            body:
                PeerRequest::Get { key, .. }
                | PeerRequest::Version { key }
                | PeerRequest::Put { key, .. }
                | PeerRequest::PutAndPromise { key, .. }
                | PeerRequest::Announce { key, .. },
            ..
        } => Some(key),
        PeerMessage::Request { body: PeerRequest::Prepare(prepare), .. } => Some(&prepare.key),
        _ => None,
    }
}
