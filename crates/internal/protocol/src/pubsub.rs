//! The peer messages and the outputs of pub/sub.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_redis::{Message, TopicKind};

/// A connection reports its progress whenever its client has read this much.
#[doc(hidden)]
pub const SUBSCRIBER_PROGRESS_BYTES: usize = 256 << 10;
/// Publishers stop waiting for a subscriber that has reported no progress for this long.
#[doc(hidden)]
pub const MAX_SUBSCRIBER_STALL: Duration = Duration::from_secs(1);

/// An entry of the ordered stream from one node to another.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelayEvent {
    /// The sender now has `count` subscribers of a channel or a pattern.
    Subscribers {
        kind: TopicKind,
        name: Bytes,
        count: usize,
    },
    /// The stream has listed all subscriptions of the sender.
    Listed,
    Message(Arc<Message>),
    /// The topics whose publishers are to wait for the sender's subscribers. It replaces the previous list, and expires.
    Paused(Vec<(TopicKind, Bytes)>),
}

/// Consecutive events of a stream. Positions only rise during the life of the sender.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayBatch {
    /// Differs between the starts of the sender.
    pub process: u64,
    /// The position at which the stream begins, which identifies it.
    pub start: u64,
    /// The position of the first event.
    pub first: u64,
    /// The age of the newest message that was dropped with an earlier stream.
    pub dropped_age: Option<Duration>,
    pub events: Vec<RelayEvent>,
}

/// The response to a [`RelayBatch`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelayAck {
    /// Differs between the starts of the responder.
    pub process: u64,
    /// The position of the next event; `None` if the responder lacks the beginning of the stream.
    pub next: Option<u64>,
    /// The age of the newest message that the responder did not send to this node, because it knew of no subscriber.
    pub filtered_age: Option<Duration>,
}

/// An event for the connection of a subscriber.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// `pattern` is the one that has matched. `receivers` connections share the message.
    Message { message: Arc<Message>, pattern: Option<Bytes>, receivers: usize },
    /// The place among the messages for the reply to a command that changes subscriptions. Each such command has one.
    Changed { is_subscribed: bool },
    /// The subscriber may have missed a message. Its connection must be closed.
    Gap,
}

impl RelayEvent {
    /// No encoding needs more.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Subscribers { name, .. } => name.len(),
                Self::Listed => 0,
                Self::Paused(topics) => topics.iter().map(|it| size_of_val(it) + it.1.len()).sum(),
                Self::Message(message) => message.size_bytes(),
            }
    }
}
