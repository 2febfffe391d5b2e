//! Sends the legacy message types. In this API, a message's layout epoch, trace id and cluster
//! metadata are sent with separate calls.

use quorate_node::{ExtensionMessage, Message, TraceId};
use quorate_record::NodeId;

use crate::{Link, Outbox, PeerLinks, SendError};

impl Outbox {
    /// Queues a legacy message, labeled with the layout epoch that was most recently announced on
    /// this connection.
    ///
    /// # Errors
    /// [`SendError`] if the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send(&self, message: &Message) -> Result<(), SendError> {
        self.queue_message(&message.clone().into())
    }

    /// Queues a legacy message, labeled with the given layout epoch.
    ///
    /// # Errors
    /// [`SendError`] if the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_in(&self, epoch: u64, message: &Message) -> Result<(), SendError> {
        self.announce_epoch(epoch)?;
        self.try_send(message)
    }

    /// Queues a legacy extension message, labeled with the layout epoch that was most recently
    /// announced on this connection.
    ///
    /// # Errors
    /// [`SendError`] if the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_extension(&self, message: &ExtensionMessage) -> Result<(), SendError> {
        self.queue_message(&message.clone().into())
    }

    /// Queues a legacy extension message, labeled with the given layout epoch.
    ///
    /// # Errors
    /// [`SendError`] if the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_extension_in(
        &self,
        epoch: u64,
        message: &ExtensionMessage,
    ) -> Result<(), SendError> {
        self.announce_epoch(epoch)?;
        self.try_send_extension(message)
    }

    /// Queues a trace id, which the peer attaches to the next message.
    ///
    /// # Errors
    /// [`SendError`] if the trace id cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_trace(&self, trace: TraceId) -> Result<(), SendError> {
        self.announce_trace(trace)
    }
}

impl Link {
    /// Calls [`Outbox::try_send`] on the current connection.
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send(&self, message: &Message) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send(message))
    }

    /// Calls [`Outbox::try_send_in`] on the current connection.
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_in(&self, epoch: u64, message: &Message) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send_in(epoch, message))
    }

    /// Calls [`Outbox::try_send_trace`] on the current connection.
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the trace id cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_trace(&self, trace: TraceId) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send_trace(trace))
    }

    /// Calls [`Outbox::try_send_extension`] on the current connection.
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_extension(&self, message: &ExtensionMessage) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send_extension(message))
    }

    /// Calls [`Outbox::try_send_extension_in`] on the current connection.
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_extension_in(
        &self,
        epoch: u64,
        message: &ExtensionMessage,
    ) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send_extension_in(epoch, message))
    }
}

impl PeerLinks {
    /// Queues a legacy message for the peer `to`.
    ///
    /// # Errors
    /// [`SendError`] if the message cannot be queued. If `to` is not a peer, the error is
    /// [`SendError::NotConnected`].
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send(&self, to: NodeId, message: &Message) -> Result<(), SendError> {
        self.get(to).ok_or(SendError::NotConnected)?.try_send(message)
    }
}
