//! What happens on the connections that this node dials.

use std::io;

use quorate_node::{Event, ExtensionMessage, Facts, Message, Process};
use quorate_record::NodeId;
use quorate_transport::{Admission, DialError, Introduction, LinkHandler, StreamEnd};

use super::Driver;

impl LinkHandler for Driver {
    fn connected(&self, peer: NodeId, incarnation: u64) {
        self.lock().stated_epochs.remove(&peer);
        if !self.was_replaced(peer) {
            self.handle_all([Event::Connected { peer, incarnation }]);
        }
    }

    fn lost(&self, peer: NodeId, _reason: &StreamEnd) {
        self.handle_all([Event::Lost { peer }]);
        self.dialled_closed(peer);
    }

    fn unreachable(&self, peer: NodeId, _reason: &DialError) {
        self.handle_all([Event::Lost { peer }]);
        self.dialled_closed(peer);
    }

    fn introduction(&self) -> Option<Introduction> {
        self.own_introduction()
    }

    fn admit(&self, peer: NodeId, process: Process) -> Admission<'_> {
        Box::pin(self.admit_dialled(peer, process))
    }

    fn facts(&self, peer: NodeId, facts: Facts) {
        if let Some(epoch) = facts.epoch {
            self.lock().stated_epochs.insert(peer, epoch);
            return;
        }
        self.receive_facts(peer, facts);
    }

    fn extension(&self, peer: NodeId, mut message: ExtensionMessage) {
        if let ExtensionMessage::Response { body, .. } = &mut message {
            self.value_memory.count_extension(body);
        }
        let epoch = self.lock().stated_epochs.get(&peer).copied().unwrap_or(0);
        self.receive_extension(epoch, (peer, 0), message);
    }

    fn unresolved(&self, peer: NodeId, _reason: &io::Error) {
        self.handle_all([Event::Lost { peer }]);
    }

    /// On a connection that this node has opened, peers send only answers.
    fn messages(&self, peer: NodeId, mut messages: Vec<Message>) {
        messages.retain_mut(|message| {
            let Message::Response { body, .. } = message else { return false };
            self.value_memory.count(body);
            true
        });
        let mut state = self.lock();
        let epoch = state.stated_epochs.get(&peer).copied().unwrap_or(0);
        self.receive(&mut state, epoch, (peer, 0), messages);
    }
}
