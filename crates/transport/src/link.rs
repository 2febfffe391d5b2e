use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate_backoff::Backoff;
use quorate_protocol::{Envelope, Facts, Process};
use quorate_record::NodeId;
use tokio::{sync::Notify, task::JoinHandle};

use crate::{
    Address, DialError, Identity, Incoming, Introduction, Outbox, Resolver, SendError, Stream,
    StreamEnd, StreamOptions, SystemResolver, Trust,
    dial::{DialFailure, dial_at},
    send_meter::SendMeter,
};

/// The maximum number of a host name's addresses to try before resolving it again.
const MAX_ADDRS: usize = 16;

/// The connection limits and reconnect delays of a [`Link`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkOptions {
    /// The limits of each connection.
    pub stream: StreamOptions,
    /// The delay before the first reconnection attempt. It doubles after each failure, and jitter
    /// shortens it by up to half. Defaults to 50 ms.
    pub first_wait: Duration,
    /// The maximum delay between connection attempts. Defaults to 2 seconds.
    pub longest_wait: Duration,
}

impl Default for LinkOptions {
    fn default() -> Self {
        Self {
            stream: StreamOptions::default(),
            first_wait: Duration::from_millis(50),
            longest_wait: Duration::from_secs(2),
        }
    }
}

/// Receives the events on the links to peers.
///
/// For each peer, `connected` is called first, then `received` any number of times, and then
/// `lost`. This repeats for each connection. The methods run on the task that reads the connection,
/// so they should return quickly. They may send messages.
pub trait PeerHandler: Send + Sync + 'static {
    /// Called when a connection to `peer` is ready for use, with the peer's incarnation number.
    fn connected(&self, peer: NodeId, incarnation: u64);

    /// Called when the connection has ended. Requests that were pending on it will get no response.
    fn lost(&self, peer: NodeId, reason: &StreamEnd);

    /// Called with messages or cluster metadata (`Facts`) from `peer`. The first metadata arrives
    /// before `connected` is called, and states whether the peer accepts this process.
    fn received(&self, peer: NodeId, incoming: Incoming);

    /// Called when a connection attempt has failed. The link will retry.
    fn unreachable(&self, _peer: NodeId, _reason: &DialError) {}

    /// Called when the peer's host name does not resolve. The link will retry.
    fn unresolved(&self, _peer: NodeId, _reason: &io::Error) {}

    /// Returns the introduction, the part of the handshake that identifies this process and its
    /// cluster. If this returns `None`, `admit` is not called, and the connection carries only
    /// messages in the original wire format, and no cluster metadata (`Facts`).
    fn introduction(&self) -> Option<Introduction> {
        None
    }

    /// Decides whether to use a new connection to `peer`, given the `process` at the other end. To
    /// reject the connection, return the process that is already running with that node id. A call
    /// to `connected` or `unreachable` follows.
    fn admit(&self, _peer: NodeId, _process: Process) -> Admission<'_> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The meter in which the send queues of the links count.
    #[doc(hidden)]
    fn send_meter(&self) -> Option<SendMeter> {
        None
    }
}

/// Creates [`Link`]s to peers, and holds the settings that they share.
#[non_exhaustive]
#[derive(Clone)]
pub struct Dialer {
    /// The identity of the local node.
    pub identity: Identity,
    /// How peers are authenticated.
    pub trust: Trust,
    /// The handler that receives the events of all links.
    pub handler: Arc<dyn PeerHandler>,
    /// Limits and retry intervals.
    pub options: LinkOptions,
    /// The resolver that looks up a peer's host name before each connection attempt. Every address
    /// that it returns is tried.
    pub resolver: Arc<dyn Resolver>,
}

impl Dialer {
    /// Creates a dialer with the default options and the system's resolver.
    #[must_use]
    pub fn new(identity: Identity, trust: Trust, handler: Arc<dyn PeerHandler>) -> Self {
        let options = LinkOptions::default();
        let resolver = Arc::new(SystemResolver);
        Self { identity, trust, handler, options, resolver }
    }

    /// Creates a link to `peer` at `addr`, which starts connecting in the background.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[must_use]
    pub fn link(&self, peer: NodeId, addr: Address) -> Link {
        self.link_any(peer, vec![addr])
    }

    /// Creates a link like [`link`](Self::link), for a peer that has several possible addresses.
    /// The addresses are tried in order.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[must_use]
    pub fn link_any(&self, peer: NodeId, addrs: Vec<Address>) -> Link {
        let shared = Arc::new(Shared { addrs: Mutex::new(addrs), ..Shared::default() });
        let Self { identity, trust, handler, options, resolver } = self.clone();
        let keeper =
            Keeper { peer, identity, trust, handler, options, resolver, shared: shared.clone() };
        Link { peer, shared, task: tokio::spawn(keeper.keep()) }
    }
}

/// The result of [`PeerHandler::admit`].
pub type Admission<'a> = Pin<Box<dyn Future<Output = Result<(), Process>> + Send + 'a>>;

/// A persistent connection to one peer, which reconnects with backoff whenever it is lost.
///
/// Dropping the link closes the connection immediately.
pub struct Link {
    peer: NodeId,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    addrs: Mutex<Vec<Address>>,
    was_refused: AtomicBool,
    outbox: Mutex<Option<Outbox>>,
    last_error: Mutex<Option<String>>,
    is_other_cluster: AtomicBool,
    is_retired: AtomicBool,
    peer_is_up: Notify,
}

impl Link {
    /// The id of the peer.
    #[must_use]
    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Queues a message for the peer. Delivery is not guaranteed: the message is lost if the
    /// connection fails.
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected or the message cannot be queued.
    ///
    /// # Panics
    /// Under the same conditions as [`encode_peer_message`](crate::encode_peer_message).
    pub fn send(&self, envelope: &Envelope) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.send(envelope))
    }

    /// Queues cluster metadata for the peer.
    ///
    /// # Errors
    /// [`SendError`] if the link is not connected, its queue is full, or the peer does not support metadata.
    pub fn try_send_facts(&self, facts: &Facts) -> Result<(), SendError> {
        self.with_outbox(|outbox| outbox.try_send_facts(facts))
    }

    /// Replaces the addresses to try. An open connection is kept; otherwise new addresses are tried without delay.
    pub fn set_addresses(&self, addrs: Vec<Address>) {
        let mut current = locked(&self.shared.addrs);
        if *current != addrs {
            *current = addrs;
            self.note_peer_is_up();
        }
    }

    /// Whether the latest connection attempt reached a running node but was rejected during the
    /// handshake.
    #[must_use]
    pub fn was_refused(&self) -> bool {
        self.shared.was_refused.load(Ordering::Relaxed)
    }

    pub(crate) fn with_outbox(
        &self,
        send: impl FnOnce(&Outbox) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        match locked(&self.shared.outbox).as_ref().map(send) {
            None | Some(Err(SendError::Closed)) => Err(SendError::NotConnected),
            Some(sent) => sent,
        }
    }

    /// Closes the current connection, if any, which makes the link reconnect.
    pub fn reconnect(&self) {
        if let Some(outbox) = locked(&self.shared.outbox).as_ref() {
            outbox.close();
        }
    }

    /// Tells the link that the peer is up, for example because the peer has connected to this node.
    /// A disconnected link then retries without waiting for the rest of its backoff delay.
    pub fn note_peer_is_up(&self) {
        self.shared.peer_is_up.notify_one();
    }

    /// The number of bytes that are queued for the peer and not yet written.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        locked(&self.shared.outbox).as_ref().map_or(0, Outbox::queued_bytes)
    }

    /// Whether the link is currently connected.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        locked(&self.shared.outbox).is_some()
    }

    /// The reason why the last connection ended or the last attempt failed, or `None` if neither
    /// has happened yet.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        locked(&self.shared.last_error).clone()
    }

    /// Whether the [last error](Self::last_error) is that the peer belongs to another cluster. Peers up to release 0.1.4 do not report that.
    #[doc(hidden)]
    #[must_use]
    pub fn is_other_cluster(&self) -> bool {
        self.shared.is_other_cluster.load(Ordering::Relaxed)
    }

    fn is_retired(&self) -> bool {
        self.shared.is_retired.load(Ordering::Relaxed)
    }

    /// Whether the link has permanently stopped connecting, which happens if the handler panics.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.task.is_finished()
    }

    /// Closes the connection and stops the link. The handler is not called again after this
    /// returns.
    pub async fn stop(mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The links to all peers of a node.
pub struct PeerLinks {
    links: BTreeMap<NodeId, Link>,
    /// Links added with `add`, as an append-only list.
    more: OnceLock<Box<Self>>,
}

impl FromIterator<Link> for PeerLinks {
    fn from_iter<I: IntoIterator<Item = Link>>(links: I) -> Self {
        let links = links.into_iter().map(|link| (link.peer, link)).collect();
        Self { links, more: OnceLock::new() }
    }
}

impl PeerLinks {
    /// Adds links, either to new peers or to peers whose previous link was [retired](Self::retire).
    pub fn add(&self, links: Self) {
        let mut last = self;
        let mut links = Box::new(links);
        loop {
            match last.more.get() {
                Some(next) => last = next,
                None => match last.more.set(links) {
                    Ok(()) => return,
                    Err(others_were_first) => links = others_were_first,
                },
            }
        }
    }

    /// Stops the link to a node that is no longer a peer. The handler is not notified.
    pub fn retire(&self, peer: NodeId) {
        if let Some(link) = self.get(peer) {
            link.shared.is_retired.store(true, Ordering::Relaxed);
            link.task.abort();
        }
    }

    fn parts(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |part| part.more.get().map(|more| &**more))
    }

    /// Returns the link to `peer`, if there is one.
    #[must_use]
    pub fn get(&self, peer: NodeId) -> Option<&Link> {
        self.parts().filter_map(|part| part.links.get(&peer)).find(|link| !link.is_retired())
    }

    /// Iterates over all links, ordered by peer id.
    pub fn iter(&self) -> impl Iterator<Item = &Link> {
        let links = self.parts().flat_map(|part| part.links.values());
        let present = links.filter(|link| !link.is_retired());
        present.map(|link| (link.peer, link)).collect::<BTreeMap<_, _>>().into_values()
    }

    /// Closes all connections and stops the links. The handler is not called again after this
    /// returns.
    pub async fn stop(self) {
        let mut next = Some(self);
        while let Some(Self { links, more }) = next {
            for (_, link) in links {
                link.stop().await;
            }
            next = more.into_inner().map(|more| *more);
        }
    }
}

struct Keeper {
    peer: NodeId,
    identity: Identity,
    trust: Trust,
    handler: Arc<dyn PeerHandler>,
    options: LinkOptions,
    resolver: Arc<dyn Resolver>,
    shared: Arc<Shared>,
}

impl Keeper {
    async fn keep(self) {
        let mut backoff = Backoff::new(self.options.first_wait, self.options.longest_wait);
        loop {
            if let Some((addr, stream)) = self.connect().await
                && self.serve(&addr, stream).await
            {
                backoff.reset();
            }
            let wait = backoff.next_jittered();
            // Always wait a minimum time. Otherwise two nodes whose connections fail immediately
            // would wake each other and redial in a tight loop.
            let least = wait.min(self.options.first_wait / 2);
            tokio::time::sleep(least).await;
            // Wait for the rest of the delay, unless the peer is reported to be up.
            let _ = tokio::time::timeout(wait - least, self.shared.peer_is_up.notified()).await;
        }
    }

    /// Resolves each of the peer's addresses, and tries the results in turn until one connects.
    async fn connect(&self) -> Option<(Address, Stream)> {
        let hosts = locked(&self.shared.addrs).clone();
        let mut reasons = Vec::new();
        let mut errors = Vec::new();
        let mut unresolved = None;
        self.shared.was_refused.store(false, Ordering::Relaxed);
        let mut is_other_cluster = false;
        for host in &hosts {
            let addrs = host.resolve(&*self.resolver).await.unwrap_or_else(|error| {
                reasons.push(format!("{host} has no address: {error}"));
                unresolved = Some(error);
                Vec::new()
            });
            for addr in addrs.into_iter().take(MAX_ADDRS) {
                match self.dial(host, addr).await {
                    Ok(stream) => return Some((host.clone(), stream)),
                    Err(failure) => {
                        is_other_cluster |= failure.is_other_cluster;
                        errors.push(*failure.error);
                    }
                }
            }
        }
        let was_refused = errors.iter().any(|error| matches!(error, DialError::Refused { .. }));
        self.shared.was_refused.store(was_refused, Ordering::Relaxed);
        // Sort the errors, so that the text does not depend on the resolver's order. It is logged
        // only when it changes.
        reasons.extend(errors.iter().map(DialError::to_string));
        reasons.sort_unstable();
        self.failed(hosts.first()?, reasons.join("; "), "cannot reach a peer");
        self.shared.is_other_cluster.store(is_other_cluster, Ordering::Relaxed);
        if let Some(error) = unresolved {
            self.handler.unresolved(self.peer, &error);
        }
        for error in &errors {
            self.handler.unreachable(self.peer, error);
        }
        None
    }

    /// Connects to `addr`. If both sides send an introduction, also waits until each has accepted
    /// the other's process.
    async fn dial(&self, host: &Address, addr: SocketAddr) -> Result<Stream, DialFailure> {
        let Self { peer, identity, trust, options, .. } = self;
        let peer = *peer;
        let own = self.handler.introduction();
        let identity = (identity, own.as_ref());
        let mut stream = dial_at(addr, host, peer, identity, trust, options.stream).await?;
        let (Some(own), Some(theirs)) = (own, stream.introduction()) else { return Ok(stream) };
        let refused = |detail| DialFailure::from(DialError::Refused { addr, status: 409, detail });
        let process = Process::new(theirs.process.instance(), Some(addr));
        let admission = self.handler.admit(peer, process);
        let (admitted, greeting) = tokio::join!(admission, stream.greeting());
        let facts = greeting.map_err(|end| refused(end.to_string()))?;
        let rival = facts.rival;
        self.handler.received(peer, Incoming::Facts(facts));
        if let Some(rival) = rival {
            let node = self.identity.node;
            let own = own.process;
            return Err(refused(format!(
                "another process runs as node {node} at {rival}, and this one is at {own}; stop one of them"
            )));
        }
        match admitted {
            Ok(()) => Ok(stream),
            Err(rival) => Err(refused(format!(
                "another process runs as node {peer} at {rival}; stop one of them"
            ))),
        }
    }

    /// Serves a connection until it ends, and returns whether the peer sent any message. Only then
    /// is the backoff reset, so a peer that accepts connections and drops them at once is dialed no
    /// more often than one that is down.
    async fn serve(&self, addr: &Address, stream: Stream) -> bool {
        self.shared.is_other_cluster.store(false, Ordering::Relaxed);
        let incarnation = stream.peer().incarnation;
        tracing::info!(peer = %self.peer, %addr, "connected to a peer");
        if let Some(meter) = self.handler.send_meter() {
            stream.outbox().count_in(meter);
        }
        // Publish the outbox first, so that the handler can send from `connected`.
        *locked(&self.shared.outbox) = Some(stream.outbox());
        let disconnect = DisconnectOnDrop(&self.shared);
        self.handler.connected(self.peer, incarnation);
        let mut heard = false;
        let on_incoming = |incoming| {
            heard |= matches!(incoming, Incoming::Messages { .. });
            self.handler.received(self.peer, incoming);
        };
        let reason = stream.serve(on_incoming).await;
        drop(disconnect);
        self.failed(addr, reason.to_string(), "lost a peer");
        self.handler.lost(self.peer, &reason);
        heard
    }

    /// Stores `reason` as the last error, and logs it if it differs from the previous one.
    fn failed(&self, addr: &Address, reason: String, what: &'static str) {
        let mut last_error = locked(&self.shared.last_error);
        if last_error.as_ref() != Some(&reason) {
            tracing::warn!(peer = %self.peer, %addr, %reason, "{what}");
        }
        *last_error = Some(reason);
    }
}

struct DisconnectOnDrop<'a>(&'a Shared);

impl Drop for DisconnectOnDrop<'_> {
    fn drop(&mut self) {
        *locked(&self.0.outbox) = None;
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
