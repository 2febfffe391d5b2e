//! A message with the metadata that travels beside it.

use crate::{Facts, PeerMessage, TraceId};

/// An outgoing message with the data that precedes it on the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender's layout epoch. Most messages are valid only in the epoch in which they were
    /// sent.
    pub epoch: u64,
    /// Cluster metadata, which the receiver reports as `Input::Facts`. Only
    /// status messages carry it.
    pub facts: Option<Box<Facts>>,
    /// The trace of the client request that the message belongs to, for the receiver's log.
    pub trace: Option<TraceId>,
    /// The message.
    pub message: PeerMessage,
}

impl From<PeerMessage> for Envelope {
    /// A message of epoch 0, without facts or a trace.
    fn from(message: PeerMessage) -> Self {
        Self { epoch: 0, facts: None, trace: None, message }
    }
}
