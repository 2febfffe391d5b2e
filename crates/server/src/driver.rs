//! Runs a node: carries its actions out and reports what happens.

mod answers;
mod batch;
mod connections;
mod extensions;
mod large_reads;
mod links;
mod members;
mod memory;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, atomic::AtomicU64},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_layout::Placement;
use quorate_node::{
    Action, ClientReply, ConditionalReply, Event, ExtensionEvent, ExtensionStoreRequest, Facts,
    IdMap, KeyList, Level, Message, Node, Now, Request, Response, StoreRequest, TraceId,
    UpgradeError,
};
use quorate_record::{Key, NodeId};
use quorate_storage::{BackupError, DirLock, LayoutFile, Meta, MetaError, RealFs};
use quorate_transport::{Accepting, Outbox, PeerLinks, Received, SendError};
use serde_json::{Value, json};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    task::JoinSet,
};

pub(crate) use self::connections::identify;
use self::{
    batch::Batch,
    connections::Connections,
    large_reads::LargeReads,
    memory::{ValueMemory, large_value},
};
use crate::{
    backups::BACKUPS_DIR,
    clock::now,
    http::NoBackup,
    local::{Local, LocalReply},
};

/// A running node. The node makes all decisions; the driver carries them out and reports events.
pub(crate) struct Driver {
    state: Mutex<State>,
    pub(crate) local: Local,
    /// Dropped after the logs are closed: until then no other process may open them.
    _lock: DirLock,
    links: OnceLock<PeerLinks>,
    stored: Arc<Notify>,
    batch_opened: Notify,
    earlier_wake: Notify,
    value_memory: ValueMemory,
    /// A read has begun to wait for `value_memory`.
    read_deferred: Notify,
    /// Starts a measurement of how long tasks that are ready wait for their turn.
    busy: Notify,
    renewal: OnceLock<Renewal>,
    renewed: Notify,
    new_cluster_id: Notify,
    cluster_name: OnceLock<Option<String>>,
    file_requests: mpsc::UnboundedSender<(u64, ExtensionStoreRequest)>,
    layout_file: Mutex<LayoutFile>,
    /// The node has adopted an epoch, so it may have other peers.
    adopted: Notify,
    /// What the store has to look for, which may take long.
    searches: mpsc::UnboundedSender<(u64, ExtensionStoreRequest)>,
    /// N, R and W of the present epoch, 16 bits each; 0 before the first one that was decided.
    sizes: AtomicU64,
    /// The owners before and after the change of the layout that is in progress.
    change: Mutex<Option<Arc<Placement>>>,
}

/// The request of the node to be restarted in a new incarnation.
#[derive(Debug)]
pub(crate) struct Renewal {
    pub(crate) above: u64,
    pub(crate) why: String,
}

struct State {
    node: Node,
    clients: IdMap<oneshot::Sender<ClientReply>>,
    embedded_clients: IdMap<oneshot::Sender<ClientReply>>,
    /// The traces of open requests that have one.
    traces: IdMap<TraceId>,
    direct: IdMap<oneshot::Sender<Response>>,
    upgrades: IdMap<oneshot::Sender<Result<Level, UpgradeError>>>,
    conditional: IdMap<oneshot::Sender<ConditionalReply>>,
    lists: IdMap<oneshot::Sender<KeyList>>,
    waits: IdMap<oneshot::Sender<()>>,
    /// The streams that peers have opened, by connection number; later ones are greater.
    inbound: BTreeMap<u64, Inbound>,
    connections: Connections,
    /// The epoch that each peer has stated on the connection that this node has dialled.
    stated_epochs: BTreeMap<NodeId, u64>,
    next_number: u64,
    wake_at: Option<Instant>,
    batch: Batch,
    large_reads: LargeReads,
}

struct Inbound {
    peer: NodeId,
    outbox: Outbox,
}

/// Most streams that one peer may have open. It needs one; a second may come while the first has
/// not been noticed to be dead.
const MOST_STREAMS: usize = 4;

impl Driver {
    /// `stored` is to be notified whenever the store has replies. The node works as long as `tasks` run.
    pub(crate) fn start(
        node: Node,
        local: Local,
        lock: DirLock,
        layout_file: LayoutFile,
        stored: Arc<Notify>,
        tasks: &mut JoinSet<()>,
    ) -> Arc<Self> {
        let state = State {
            node,
            clients: IdMap::default(),
            embedded_clients: IdMap::default(),
            traces: IdMap::default(),
            direct: IdMap::default(),
            upgrades: IdMap::default(),
            conditional: IdMap::default(),
            lists: IdMap::default(),
            waits: IdMap::default(),
            inbound: BTreeMap::new(),
            connections: Connections::default(),
            stated_epochs: BTreeMap::new(),
            next_number: 0,
            wake_at: None,
            batch: Batch::default(),
            large_reads: LargeReads::default(),
        };
        let (file_requests, requested) = mpsc::unbounded_channel();
        let (searches, searched) = mpsc::unbounded_channel();
        let driver = Arc::new(Self {
            file_requests,
            layout_file: Mutex::new(layout_file),
            adopted: Notify::new(),
            searches,
            sizes: AtomicU64::new(0),
            change: Mutex::new(None),
            state: Mutex::new(state),
            local,
            _lock: lock,
            links: OnceLock::new(),
            stored,
            batch_opened: Notify::new(),
            earlier_wake: Notify::new(),
            value_memory: ValueMemory::default(),
            read_deferred: Notify::new(),
            renewal: OnceLock::new(),
            renewed: Notify::new(),
            new_cluster_id: Notify::new(),
            cluster_name: OnceLock::new(),
            busy: Notify::new(),
        });
        tasks.spawn(Arc::clone(&driver).report_stored());
        tasks.spawn(Arc::clone(&driver).close_batches());
        tasks.spawn(Arc::clone(&driver).resume_large_reads());
        tasks.spawn(Arc::clone(&driver).report_time());
        tasks.spawn(Arc::clone(&driver).report_lag());
        tasks.spawn(Arc::clone(&driver).keep_cluster_id());
        tasks.spawn(Arc::clone(&driver).keep_files(requested));
        tasks.spawn(Arc::clone(&driver).search(searched));
        driver
    }

    /// Sets the links to the peers. Requests made earlier find no peer connected.
    pub(crate) fn connect(&self, links: PeerLinks) {
        assert!(self.links.set(links).is_ok(), "a driver is connected once");
    }

    pub(crate) fn links(&self) -> Option<&PeerLinks> {
        self.links.get()
    }

    fn measure_lag_if_busy(&self, state: &State) {
        if state.node.is_busy() {
            self.busy.notify_one();
        }
    }

    /// Asks the node itself, as a peer would.
    pub(crate) fn direct(&self, body: Request) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.lock();
        let request = state.fresh_number();
        state.direct.insert(request, sender);
        self.report(&mut state, [Event::Direct { request, body }]);
        receiver
    }

    /// Looks at the node between two events.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Node) -> T) -> T {
        look(&self.lock().node)
    }

    /// Writes a snapshot now, on a thread where it may block.
    pub(crate) async fn snapshot(self: &Arc<Self>) -> Result<Value, String> {
        let driver = Arc::clone(self);
        let made = tokio::task::spawn_blocking(move || driver.local.store.snapshot()).await;
        let made = made.map_err(|error| error.to_string())?;
        let info = made.map_err(|error| describe(&error))?;
        Ok(json!({ "path": info.path, "bytes": info.bytes, "records": info.records }))
    }

    /// Writes a backup among those of this node, on a thread where it may block.
    pub(crate) async fn backup(self: &Arc<Self>, name: String) -> Result<Value, NoBackup> {
        let driver = Arc::clone(self);
        let failed = |error: &dyn std::error::Error| NoBackup::Failed(describe(error));
        let made = tokio::task::spawn_blocking(move || {
            let (store, data_dir) = (&driver.local.store, driver.data_dir());
            let path = data_dir.join("meta");
            let missing = || BackupError::Meta(MetaError::Missing { path });
            let meta = Meta::read(&RealFs, &data_dir)?.ok_or_else(missing)?;
            store.backup(&data_dir.join(BACKUPS_DIR).join(name), meta, now().wall_ms)
        });
        match made.await.map_err(|error| failed(&error))? {
            Ok(info) => Ok(json!({ "path": info.path, "files": info.files, "bytes": info.bytes })),
            Err(BackupError::NotEmpty(path)) => {
                Err(NoBackup::Exists(format!("{} is there already", path.display())))
            }
            Err(error) => Err(failed(&error)),
        }
    }

    /// Reports records that the store cannot read to the node, those after the token `after`. Returns the
    /// token to continue after; `None` for the beginning.
    pub(crate) fn report_damage(&self, after: Option<u64>) -> Option<u64> {
        /// As many as the node has room for.
        const MOST_TOKENS: usize = 1024;
        let tokens = self.local.store.damaged_tokens(after, MOST_TOKENS);
        let last = tokens.last().copied().filter(|_| tokens.len() == MOST_TOKENS);
        if !tokens.is_empty() {
            self.handle_all([Event::Damaged { tokens }]);
        }
        last
    }

    /// Removes files of the hint queue that are no longer needed.
    pub(crate) async fn maintain_hints(self: &Arc<Self>) -> Result<(), String> {
        let driver = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || driver.local.hints.maintain()).await;
        done.map_err(|error| error.to_string())?.map(drop).map_err(|error| describe(&error))
    }

    /// Completes when the node has to restart in a new incarnation.
    pub(crate) async fn renewal(&self) {
        self.renewed.notified().await;
    }

    /// Why the node has to restart in a new incarnation, if it has to.
    pub(crate) fn why_renewed(&self) -> Option<&Renewal> {
        self.renewal.get()
    }

    /// Declares that a node is permanently lost.
    pub(crate) fn declare_gone(&self, node: NodeId) {
        self.handle_all([Event::Gone { node }]);
    }

    /// Has the node compare its records with those of all replicas soon, and returns with how many nodes.
    pub(crate) fn compare_replicas(&self) -> usize {
        self.update(|state, now| state.node.compare_replicas(now))
    }

    /// Says that versions have reached this time, and that the cluster is to go on from there.
    pub(crate) fn declare_time(&self, time_ms: u64) {
        self.lock().node.declare_time(time_ms, now());
    }

    /// Closes the connections of peers.
    pub(crate) fn stop(&self) {
        for inbound in self.lock().inbound.values() {
            inbound.outbox.close();
        }
    }

    /// Serves the requests of a peer that has opened a stream, until it ends.
    pub(crate) async fn serve_peer(self: Arc<Self>, accepting: Accepting) {
        let peer = accepting.peer().node;
        let stream = match accepting.stream().await {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%peer, %error, "a peer's stream did not begin"),
        };
        let via = self.lock().fresh_number();
        let Some(stream) = self.greet(via, peer, stream).await else { return };
        // The peer says that it is ready by now, and its operator may go on to stop the next node.
        if let Some(link) = self.links().and_then(|links| links.get(peer)) {
            link.note_peer_is_up();
        }
        let on_messages = |epoch, mut messages: Vec<Message>| {
            self.local.store.prefetch(messages.iter().filter_map(key_of));
            messages.retain(|message| matches!(message, Message::Request { .. }));
            let mut state = self.lock();
            // It is gone once another process of the peer has replaced this one.
            if state.inbound.contains_key(&via) {
                self.receive(&mut state, epoch, (peer, via), messages);
            }
        };
        let (mut trace, mut epoch) = (None, 0);
        let on_received = |received| match received {
            Received::Facts(Facts { trace: announced @ Some(_), .. }) => trace = announced,
            Received::Facts(Facts { epoch: Some(stated), .. }) => epoch = stated,
            Received::Messages(messages) => {
                if let Some(trace) = trace.take() {
                    tracing::debug!(%trace, %peer, "served a part of a request");
                }
                on_messages(epoch, messages);
            }
            Received::Facts(facts) => self.receive_facts(peer, facts),
            Received::Extension(message) => self.receive_extension(epoch, (peer, via), message),
            _ => {}
        };
        let reason = stream.run_receiving(on_received).await;
        tracing::debug!(%peer, %reason, "a peer's stream has ended");
        self.lock().inbound.remove(&via);
        self.connection_closed(via);
    }

    fn data_dir(&self) -> PathBuf {
        let log_dir = self.local.store.stats().log_dir;
        log_dir.parent().expect("a store's log lies in its folder").to_owned()
    }

    fn handle_all(&self, events: impl IntoIterator<Item = Event>) {
        self.report(&mut self.lock(), events);
    }

    /// Reports events that arrived together, all with the same time.
    fn report(&self, state: &mut State, events: impl IntoIterator<Item = Event>) {
        let now = now();
        for event in events {
            self.handle(state, event, now);
        }
        self.wake_earlier(state);
    }

    /// Reports messages of a peer that belong to this epoch.
    fn receive(
        &self,
        state: &mut State,
        epoch: u64,
        (from, via): (NodeId, u64),
        messages: Vec<Message>,
    ) {
        let now = now();
        for message in messages {
            state.node.receive(epoch, from, via, message, now);
            self.carry_out(state, now);
        }
        self.wake_earlier(state);
    }

    /// Calls a method of the node that is no event, and carries out its actions.
    fn update<T>(&self, tell: impl FnOnce(&mut State, Now) -> T) -> T {
        let (state, now) = (&mut *self.lock(), now());
        let outcome = tell(state, now);
        self.carry_out(state, now);
        self.wake_earlier(state);
        outcome
    }

    fn handle(&self, state: &mut State, event: Event, now: Now) {
        state.node.handle(event, now);
        self.carry_out(state, now);
    }

    fn carry_out(&self, state: &mut State, now: Now) {
        loop {
            self.carry_out_actions(state, now);
            if let Some(action) = state.node.poll_extension() {
                self.carry_out_extension(state, action, now);
            } else if let Some(verdict) = state.node.poll_verdict() {
                self.carry_out_verdict(state, verdict, now);
            } else {
                return;
            }
        }
    }

    fn carry_out_actions(&self, state: &mut State, now: Now) {
        while let Some(action) = state.node.poll_action() {
            match action {
                Action::Send { to, message } => self.send(state, to, &message, now),
                Action::Respond { via, message } => {
                    let facts = state.node.facts_before(&message, now);
                    if let Some(inbound) = state.inbound.get(&via) {
                        // It fails for a peer of an older version, which does not know facts.
                        if let Some(facts) = &facts {
                            let _ = inbound.outbox.try_send_facts(facts);
                        }
                        answers::respond(&inbound.outbox, state.node.epoch(), &message);
                    }
                }
                Action::Store { id, request } => {
                    if let StoreRequest::Apply { .. } = request {
                        self.cork(state);
                    }
                    let reply = match request {
                        StoreRequest::Get { .. } | StoreRequest::FindHint { .. } => {
                            self.read_record(state, id, request)
                        }
                        _ => self.local.submit(id, request),
                    };
                    if let Some(reply) = reply {
                        state.node.handle(Event::Store { id, reply }, now);
                    }
                }
                Action::ForgetHint { target, key, version } => {
                    self.local.forget_hint(target, &key, &version);
                }
                Action::Renew { above, why } => {
                    let _ = self.renewal.set(Renewal { above, why }); // once is enough
                    self.renewed.notify_one();
                }
                Action::Reply { request, reply } => state.reply(request, reply),
                Action::Answer { request, response } => {
                    if let Some(asker) = state.direct.remove(&request) {
                        let _ = asker.send(response); // the asker may have gone
                    }
                }
            }
        }
    }

    /// Wakes the node earlier if it now asks for that.
    fn wake_earlier(&self, state: &mut State) {
        let wake_at = state.node.next_wake();
        let earlier = match (wake_at, state.wake_at) {
            (Some(new), Some(old)) => new < old,
            (new, old) => new.is_some() && old.is_none(),
        };
        if earlier {
            state.wake_at = wake_at;
            self.earlier_wake.notify_one();
        }
    }

    fn send(&self, state: &mut State, to: NodeId, message: &Message, now: Now) {
        let links = self.links.get();
        if let Some(facts) = state.node.facts_before(message, now)
            && let Some(link) = links.and_then(|links| links.get(to))
        {
            let _ = link.try_send_facts(&facts); // the same
        }
        if let Some(trace) = state.trace_of(message)
            && let Some(link) = links.and_then(|links| links.get(to))
        {
            let _ = link.try_send_trace(trace); // the same
        }
        let link = links.and_then(|links| links.get(to)).ok_or(SendError::NotConnected);
        let sent = link.and_then(|link| link.try_send_in(state.node.epoch(), message));
        let (Err(error), &Message::Request { id, .. }) = (sent, message) else { return };
        let event = match error {
            SendError::Unspoken => Event::Unspoken { to, id },
            _ => Event::Unsent { to, id },
        };
        state.node.handle(event, now);
    }

    /// Reports the store's replies, all that are ready at a time.
    async fn report_stored(self: Arc<Self>) {
        loop {
            self.stored.notified().await;
            let replies = self.local.take_all_replies();
            self.update(|state, now| {
                for (id, reply) in replies {
                    match reply {
                        LocalReply::Store(reply) => {
                            self.handle(state, Event::Store { id, reply }, now);
                        }
                        LocalReply::Extension(reply) => {
                            let event = ExtensionEvent::Stored { id, reply };
                            state.node.handle_extension(event, now);
                            self.carry_out(state, now);
                        }
                    }
                }
            });
        }
    }

    /// Wakes the node at the time that it asked for.
    async fn report_time(self: Arc<Self>) {
        loop {
            let wake_at = {
                let mut state = self.lock();
                state.wake_at = state.node.next_wake();
                state.wake_at
            };
            let due = async {
                match wake_at {
                    Some(at) => tokio::time::sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => self.update(|state, now| {
                    // Mostly the deadline was that of a request which has ended since.
                    if state.node.next_wake().is_some_and(|at| at <= now.instant) {
                        state.node.handle(Event::Woken, now);
                    }
                }),
                () = self.earlier_wake.notified() => {}
            }
        }
    }

    /// Reports how late tasks get their turn while the node is busy. Every request is delayed by as much.
    async fn report_lag(self: Arc<Self>) {
        const EVERY: Duration = Duration::from_millis(10);
        loop {
            self.busy.notified().await;
            let due = tokio::time::Instant::now() + EVERY;
            tokio::time::sleep_until(due).await;
            self.handle_all([Event::Lagged { by: due.elapsed() }]);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The key that a peer asks to read or write.
fn key_of(message: &Message) -> Option<&Key> {
    match message {
        Message::Request { body: Request::Get { key, .. } | Request::Put { key, .. }, .. } => {
            Some(key)
        }
        _ => None,
    }
}

/// An error with its causes.
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

impl State {
    /// Passes a reply to the client of a request, which may have gone.
    fn reply(&mut self, request: u64, mut reply: Box<ClientReply>) {
        self.traces.remove(&request);
        self.large_reads.end(request);
        if let Some(client) = self.clients.remove(&request) {
            let _ = client.send(*reply);
        } else if let Some(client) = self.conditional.remove(&request) {
            let _ = client.send(ConditionalReply::Plain(reply));
        } else if let Some(client) = self.embedded_clients.remove(&request) {
            // The application may keep the value for ever, so it gets a copy that is not counted.
            if let ClientReply::Read(Ok(receipt)) = &mut *reply
                && let Some(value) = receipt.found.as_mut().and_then(large_value)
            {
                *value = Bytes::copy_from_slice(value);
            }
            let _ = client.send(*reply);
        }
    }

    /// The trace of the client's request that a message is part of.
    fn trace_of(&self, message: &Message) -> Option<TraceId> {
        let Message::Request { id, .. } = message else { return None };
        if self.traces.is_empty() {
            return None;
        }
        self.traces.get(&self.node.client_request_of(*id)?).copied()
    }

    fn fresh_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Takes a peer's new stream in, and closes its oldest if it has too many.
    fn open_inbound(&mut self, via: u64, inbound: Inbound) {
        let peer = inbound.peer;
        self.inbound.insert(via, inbound);
        let mut same = self.inbound.iter().filter(|(_, other)| other.peer == peer);
        let oldest = same.next().map(|(&oldest, _)| oldest);
        if same.count() >= MOST_STREAMS
            && let Some(closed) = oldest.and_then(|oldest| self.inbound.remove(&oldest))
        {
            tracing::warn!(%peer, "closed the oldest of too many streams of a peer");
            closed.outbox.close();
        }
    }
}
