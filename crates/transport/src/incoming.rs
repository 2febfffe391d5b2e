//! The items that a stream receives from a peer.

use quorate_protocol::{Facts, PeerMessage, TraceId};

/// Data received from a peer: the contents of the [envelopes](quorate_protocol::Envelope) that it sent.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    /// Messages that arrived together, in order.
    Messages {
        /// The layout epoch (the version number of the cluster's membership) that the peer was
        /// using when it sent the messages.
        epoch: u64,
        /// The trace id of the first message, if it has one.
        trace: Option<TraceId>,
        /// The messages.
        messages: Vec<PeerMessage>,
    },
    /// Cluster metadata that the peer sent between messages.
    Facts(Facts),
}

/// The epoch and the trace that the peer has announced for its next messages.
#[derive(Debug, Default)]
pub(crate) struct Announced {
    epoch: u64,
    trace: Option<TraceId>,
}

impl Announced {
    /// Records any layout epoch or trace id that the peer announces in `facts`. Returns the
    /// metadata for delivery to the node, or `None` if it contains nothing else.
    pub(crate) fn facts(&mut self, facts: Facts) -> Option<Incoming> {
        self.epoch = facts.epoch.unwrap_or(self.epoch);
        self.trace = facts.trace.or(self.trace);
        let is_announcement =
            facts.trace.is_some() || facts.epoch.is_some_and(|it| facts == epoch_facts(it));
        (!is_announcement).then_some(Incoming::Facts(facts))
    }

    pub(crate) fn messages(&mut self, messages: Vec<PeerMessage>) -> Incoming {
        Incoming::Messages { epoch: self.epoch, trace: self.trace.take(), messages }
    }
}

/// Builds the metadata frame that announces a layout epoch.
pub(crate) fn epoch_facts(epoch: u64) -> Facts {
    Facts { epoch: Some(epoch), ..Facts::default() }
}
