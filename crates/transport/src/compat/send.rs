//! Sends the legacy message types. In this API, a message's layout epoch, trace id and cluster
//! metadata are sent with separate calls.

use quorate_node::{ExtensionMessage, Message, TraceId};
use quorate_record::NodeId;

use crate::{Link, Outbox, PeerLinks, SendError};

impl Outbox {
    /// Queues a legacy message, labeled with the layout epoch (the version number of the cluster's
    /// membership) that was most recently announced on this connection.
    ///
    /// # Errors
    /// [`SendError`] if the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send(&self, message: &Message) -> Result<(), SendError> {
        self.queue_message(&message.clone().into())
    }

    /// Queues a legacy message, labeled with the given layout epoch (the version number of the
    /// cluster's membership).
    ///
    /// # Errors
    /// [`SendError`] if the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_in(&self, epoch: u64, message: &Message) -> Result<(), SendError> {
        self.announce_epoch(epoch)?;
        self.try_send(message)
    }

    /// Queues a legacy extension message, labeled with the layout epoch (the version number of the
    /// cluster's membership) that was most recently announced on this connection.
    ///
    /// # Errors
    /// [`SendError`] if the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_extension(&self, message: &ExtensionMessage) -> Result<(), SendError> {
        self.queue_message(&message.clone().into())
    }

    /// Queues a legacy extension message, labeled with the given layout epoch (the version number
    /// of the cluster's membership).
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
    /// Queues a legacy message on the link's current connection. See [`Outbox::try_send`].
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send(&self, message: &Message) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send(message))
    }

    /// Queues a legacy message on the link's current connection, labeled with `epoch`, the version
    /// number of the cluster's membership. See [`Outbox::try_send_in`].
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_in(&self, epoch: u64, message: &Message) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send_in(epoch, message))
    }

    /// Queues a trace id on the link's current connection. The peer attaches it to the next
    /// message. See [`Outbox::try_send_trace`].
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the trace id cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_trace(&self, trace: TraceId) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send_trace(trace))
    }

    /// Queues a legacy extension message on the link's current connection. See
    /// [`Outbox::try_send_extension`].
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the message cannot be queued.
    #[deprecated = "use `Outbox::send` or `Link::send` with an `Envelope`"]
    pub fn try_send_extension(&self, message: &ExtensionMessage) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send_extension(message))
    }

    /// Queues a legacy extension message on the link's current connection, labeled with `epoch`,
    /// the version number of the cluster's membership. See [`Outbox::try_send_extension_in`].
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
