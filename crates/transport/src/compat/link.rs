//! Starts links that report to the legacy [`LinkHandler`] trait.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use quorate_node::{ExtensionMessage, Facts, Message, Process};
use quorate_record::NodeId;

use super::{Received, receive::split};
use crate::{
    Address, Admission, DialError, Dialer, Identity, Incoming, Introduction, Link, LinkOptions,
    PeerHandler, PeerLinks, Resolver, StreamEnd, SystemResolver, Trust,
};

/// Receives the events on the links to peers, using the legacy message types. New code should
/// implement [`PeerHandler`].
///
/// For each peer, `connected` is called first, then `messages` any number of times, and then
/// `lost`. This repeats for each connection. The methods run on the task that reads the connection,
/// so they should return quickly. They may send messages.
#[deprecated = "use `PeerHandler`"]
pub trait LinkHandler: Send + Sync + 'static {
    /// Called when a connection to `peer` is established, with the peer's incarnation number.
    fn connected(&self, peer: NodeId, incarnation: u64);

    /// Called when the connection has ended. Requests that were pending on it will get no response.
    fn lost(&self, peer: NodeId, reason: &StreamEnd);

    /// Called with messages from `peer`, in the order in which they were sent.
    fn messages(&self, peer: NodeId, messages: Vec<Message>);

    /// Called when a connection attempt has failed. The link will retry.
    fn unreachable(&self, _peer: NodeId, _reason: &DialError) {}

    /// Called when the peer's host name does not resolve. The link will retry.
    fn unresolved(&self, _peer: NodeId, _reason: &io::Error) {}

    /// Returns the introduction, the part of the handshake that identifies this process and its
    /// cluster. If this returns `None`, the methods `admit`, `facts` and `extension` are never
    /// called.
    fn introduction(&self) -> Option<Introduction> {
        None
    }

    /// Decides whether to use a new connection to `peer`, given the `process` at the other end. To
    /// reject the connection, return the process that is already running with that node id. A call
    /// to `connected` or `unreachable` follows.
    fn admit(&self, _peer: NodeId, _process: Process) -> Admission<'_> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Called with cluster metadata (`Facts`) from `peer`. The first such call comes before
    /// `connected`, and states whether the peer has accepted this process.
    fn facts(&self, _peer: NodeId, _facts: Facts) {}

    /// Called with an extension message from `peer`. It is delivered in order with the other
    /// messages.
    fn extension(&self, _peer: NodeId, _message: ExtensionMessage) {}
}

/// Adapts a [`LinkHandler`] to [`PeerHandler`] for one link.
struct Adapter {
    handler: Arc<dyn LinkHandler>,
    /// The last epoch that was reported to the handler.
    epoch: AtomicU64,
}

impl PeerHandler for Adapter {
    fn connected(&self, peer: NodeId, incarnation: u64) {
        self.epoch.store(0, Ordering::Relaxed);
        self.handler.connected(peer, incarnation);
    }

    fn lost(&self, peer: NodeId, reason: &StreamEnd) {
        self.handler.lost(peer, reason);
    }

    fn received(&self, peer: NodeId, incoming: Incoming) {
        let mut epoch = self.epoch.load(Ordering::Relaxed);
        split(incoming, &mut epoch, |received| match received {
            Received::Messages(messages) => self.handler.messages(peer, messages),
            Received::Facts(facts) => self.handler.facts(peer, facts),
            Received::Extension(message) => self.handler.extension(peer, message),
        });
        self.epoch.store(epoch, Ordering::Relaxed);
    }

    fn unreachable(&self, peer: NodeId, reason: &DialError) {
        self.handler.unreachable(peer, reason);
    }

    fn unresolved(&self, peer: NodeId, reason: &io::Error) {
        self.handler.unresolved(peer, reason);
    }

    fn introduction(&self) -> Option<Introduction> {
        self.handler.introduction()
    }

    fn admit(&self, peer: NodeId, process: Process) -> Admission<'_> {
        self.handler.admit(peer, process)
    }
}

fn dialer(
    identity: Identity,
    trust: Trust,
    handler: Arc<dyn LinkHandler>,
    options: LinkOptions,
) -> Dialer {
    let mut dialer = Dialer::new(identity, trust, Arc::new(Adapter { handler, epoch: 0.into() }));
    dialer.options = options;
    dialer
}

impl Link {
    /// Starts connecting to `peer` at `addr` in the background. New code should use
    /// [`Dialer::link`].
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[deprecated = "use `Dialer`"]
    pub fn start(
        peer: NodeId,
        addr: SocketAddr,
        identity: Identity,
        trust: Trust,
        handler: Arc<dyn LinkHandler>,
        options: LinkOptions,
    ) -> Self {
        dialer(identity, trust, handler, options).link(peer, addr.into())
    }
}

impl PeerLinks {
    /// Starts connecting to each of `peers` in the background.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[deprecated = "use `Dialer`"]
    pub fn start(
        peers: impl IntoIterator<Item = (NodeId, SocketAddr)>,
        identity: Identity,
        trust: &Trust,
        handler: &Arc<dyn LinkHandler>,
        options: LinkOptions,
    ) -> Self {
        let peers = peers.into_iter().map(|(peer, addr)| (peer, addr.into()));
        Self::resolving(peers, identity, trust, handler, options, &(Arc::new(SystemResolver) as _))
    }

    /// Starts connecting to each of `peers` in the background, using `resolver` to look up their
    /// host names.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[deprecated = "use `Dialer`"]
    pub fn resolving(
        peers: impl IntoIterator<Item = (NodeId, Address)>,
        identity: Identity,
        trust: &Trust,
        handler: &Arc<dyn LinkHandler>,
        options: LinkOptions,
        resolver: &Arc<dyn Resolver>,
    ) -> Self {
        let link = |(peer, addr)| {
            let mut dialer = dialer(identity, trust.clone(), Arc::clone(handler), options);
            dialer.resolver = Arc::clone(resolver);
            dialer.link(peer, addr)
        };
        peers.into_iter().map(link).collect()
    }
}
