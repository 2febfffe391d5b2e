//! The event loop of a node: passes inputs to it under one lock, and executes its outputs.

mod batch;
mod blocking;
mod connections;
mod disk_reads;
mod handover;
mod job_batches;
mod job_threads;
mod links;
mod members;
pub(crate) mod memory;
pub(crate) mod pubsub;
mod send_queues;
mod shares;
mod space_log;
mod timers;
pub(crate) mod transaction_limits;
mod workers;

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Instant,
};

use quorate_local::{DataDir, DiskRead, Lane, Started};
use quorate_node::{
    Envelope, IdMap, Input, Node, Now, Output, PeerMessage, PeerResponse, Reader, Refusal, Reply,
    StoreOp, StoreResult,
    internal::{Buffer, Delivery},
};
use quorate_record::NodeId;
use quorate_redis::ScriptEngine;
use quorate_storage::DirLock;
use quorate_transport::{Outbox, PeerLinks, SendError, internal::SendMeter};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    task::JoinSet,
};

pub(crate) use self::connections::random;
use self::{
    batch::Batch, blocking::Lanes, connections::Connections, disk_reads::DiskReads,
    handover::Handover, memory::Releases, space_log::SpaceLog, transaction_limits::CachedLimits,
    workers::Workers,
};
pub use self::{connections::this_process, members::ready_to_join, memory::SMALL_VALUE_BYTES};
use crate::{
    Stopped,
    addresses::AddressBook,
    clock::now,
    mailbox::{Inbox, ReplyTo},
    scrub::Scrub,
};

pub(crate) struct Driver {
    state: Mutex<State>,
    pub(crate) data_dir: DataDir,
    /// The directory lock. It is declared after `data_dir`, so that it is released only after the
    /// logs are closed.
    _lock: DirLock,
    pub(crate) links: PeerLinks,
    send_meter: SendMeter,
    addresses: Mutex<AddressBook>,
    pub(crate) scrub: Scrub,
    pub(crate) cluster: Cluster,
    lanes: Lanes,
    pub(crate) workers: Workers,
    pub(crate) transaction_limits: CachedLimits,
    releases: Releases,
    pub(crate) renewal: OnceLock<Renewal>,

    // Each of these wakes one task.
    pub(crate) renewed: Notify,
    batch_opened: Notify,
    earlier_wake: Notify,
    read_missed: Notify,
    busy: Notify,
    members_changed: Notify,
}

/// The settings that the driver keeps.
pub(crate) struct Settings {
    pub(crate) cluster_name: Option<String>,
    pub(crate) scripts: Option<Arc<dyn ScriptEngine>>,
    pub(crate) max_disk_reads: usize,
    pub(crate) max_scripts: usize,
    pub(crate) heap_bytes: RangeInclusive<usize>,
}

/// The settings by which nodes recognize their cluster.
pub(crate) struct Cluster {
    pub(crate) name: Option<String>,
    pub(crate) fingerprint: u64,
}

/// The node's request to be restarted in a new incarnation.
#[derive(Debug)]
pub(crate) struct Renewal {
    pub(crate) above: u64,
    pub(crate) why: String,
}

struct State {
    node: Node,
    /// The receivers of the replies to the commands in progress, by request id.
    replies: IdMap<ReplyTo>,
    subscribers: IdMap<mpsc::UnboundedSender<Delivery>>,
    /// The streams that peers have opened, by connection number.
    inbound: BTreeMap<u64, Inbound>,
    connections: Connections,
    /// The last id given to a command or a connection.
    last_id: u64,
    /// When the timer task will wake the node.
    wake_at: Option<Instant>,
    batch: Batch,
    /// The receivers of the grants that buffers wait for, by the id of the buffer.
    grants: IdMap<oneshot::Sender<usize>>,
    disk_reads: DiskReads,
    space_log: SpaceLog,
    /// `None` if the node is alone in its process.
    handover: Option<Box<Handover>>,
    is_shut_down: bool,
}

struct Inbound {
    peer: NodeId,
    outbox: Outbox,
}

impl Driver {
    /// Spawns the tasks of the event loop into `tasks`. `stored` is notified whenever the store may have completions.
    pub(crate) fn start(
        Started { mut node, data_dir, fingerprint, .. }: Started,
        lock: DirLock,
        scrub: Scrub,
        Settings { cluster_name, scripts, max_scripts, heap_bytes, max_disk_reads }: Settings,
        addresses: AddressBook,
        stored: Arc<Notify>,
        tasks: &mut JoinSet<()>,
    ) -> Arc<Self> {
        node.count_large_values(data_dir.record_sizes());
        let transaction_limits = CachedLimits::new(node.transaction_limits());
        let state = State {
            node,
            replies: IdMap::default(),
            subscribers: IdMap::default(),
            inbound: BTreeMap::new(),
            connections: Connections::default(),
            last_id: 0,
            wake_at: None,
            batch: Batch::default(),
            grants: IdMap::default(),
            disk_reads: DiskReads::new(max_disk_reads),
            space_log: SpaceLog::default(),
            handover: None,
            is_shut_down: false,
        };
        let (lanes, files, scans) = Lanes::new();
        let (workers, jobs) = Workers::new(scripts, max_scripts, heap_bytes);
        let (releases, released) = mpsc::unbounded_channel();
        let driver = Arc::new(Self {
            state: Mutex::new(state),
            data_dir,
            _lock: lock,
            links: PeerLinks::from_iter([]),
            send_meter: SendMeter::default(),
            addresses: Mutex::new(addresses),
            scrub,
            cluster: Cluster { name: cluster_name, fingerprint },
            lanes,
            workers,
            transaction_limits,
            releases,
            renewal: OnceLock::new(),
            renewed: Notify::new(),
            batch_opened: Notify::new(),
            earlier_wake: Notify::new(),
            read_missed: Notify::new(),
            busy: Notify::new(),
            members_changed: Notify::new(),
        });
        tasks.spawn(Arc::clone(&driver).report_completions(stored));
        tasks.spawn(Arc::clone(&driver).close_batches());
        tasks.spawn(Arc::clone(&driver).report_releases(released));
        tasks.spawn(Arc::clone(&driver).report_send_queues());
        tasks.spawn(Arc::clone(&driver).run_disk_reads());
        tasks.spawn(Arc::clone(&driver).report_time());
        tasks.spawn(Arc::clone(&driver).report_lag());
        tasks.spawn(Arc::clone(&driver).write_files(files));
        tasks.spawn(Arc::clone(&driver).scan(scans));
        tasks.spawn(Arc::clone(&driver).evaluate(jobs));
        tasks.spawn(Arc::clone(&driver).watch_transaction_limits());
        driver
    }

    pub(crate) fn inspect<T>(&self, inspect: impl FnOnce(&Node) -> T) -> T {
        inspect(&self.lock().node)
    }

    /// Passes one input to the node, and executes its outputs.
    pub(crate) fn report(&self, input: Input) {
        self.update(|state, now| self.handle(state, input, now));
    }

    /// Tells the node whether the data directory has found a fault of the disk.
    pub(crate) fn report_disk_fault(&self) {
        let has_fault = self.data_dir.disk_fault(false).is_some();
        self.update(|state, now| {
            state.node.set_disk_fault(has_fault, now);
            self.drain(state, now);
        });
    }

    /// Cancels a long poll or a read-only transaction whose client has disconnected.
    pub(crate) fn cancel(&self, request: u64) {
        self.update(|state, now| {
            if state.replies.remove(&request).is_some() {
                self.handle(state, Input::Cancel { request }, now);
            }
        });
    }

    /// Abandons the open commands of a client, on this node and on the other nodes of the process.
    pub(crate) fn abandon(&self, inbox: &Arc<Inbox>) {
        self.update(|state, now| {
            state.handover.iter_mut().for_each(|it| it.abandon(inbox));
            let own = state.replies.iter().filter(|(_, reply_to)| reply_to.is_inbox(inbox));
            for request in Vec::from_iter(own.map(|(request, _)| *request)) {
                self.handle(state, Input::Abandon { request }, now);
            }
        });
    }

    /// Ends the wait of a blocking command, or the turn for which it was released.
    pub(crate) fn end_wait(&self, request: u64) {
        self.update(|state, now| {
            state.replies.remove(&request);
            self.handle(state, Input::Cancel { request }, now);
        });
    }

    /// Closes the streams that peers have opened.
    pub(crate) fn close_inbound(&self) {
        self.lock().inbound.values().for_each(|inbound| inbound.outbox.close());
    }

    /// Closes all connections and drops the commands in progress. The link tasks hold references to
    /// the driver, so it cannot be freed before this is called.
    pub(crate) fn shut_down(&self) {
        self.close_inbound();
        self.links.iter().for_each(|link| self.links.retire(link.peer()));
        let state = &mut *self.lock();
        state.is_shut_down = true;
        state.grants.clear();
        if let Some(mut handover) = state.handover.take() {
            handover.shut_down(&state.node);
        }
        #[expect(clippy::iter_over_hash_type, reason = "clients cannot tell the order")]
        for (_, reply_to) in state.replies.drain() {
            reply_to.send(Err(Stopped), None);
        }
    }

    /// Runs `work` with the lock and the current time, and then reschedules the node's timer.
    fn update<T>(&self, work: impl FnOnce(&mut State, Now) -> T) -> T {
        let state = &mut *self.lock();
        let outcome = work(state, now());
        self.reschedule(state);
        outcome
    }

    fn handle(&self, state: &mut State, input: Input, now: Now) {
        state.node.handle_input(input, now);
        self.drain(state, now);
    }

    /// Executes outputs until the node has none left.
    fn drain(&self, state: &mut State, now: Now) {
        let mut read_bytes = 0;
        loop {
            // Outputs are large, so the frequent ones are used in place.
            let mut next = state.node.poll_output();
            match next {
                None => return,
                Some(Output::Send { to, ref envelope }) => self.send(state, to, envelope, now),
                Some(Output::Respond { via, ref mut envelope }) => {
                    if let Some(inbound) = state.inbound.get(&via) {
                        respond(&inbound.outbox, envelope);
                    }
                    if envelope.message.value_bytes() > 0 {
                        self.shed_if_congested(state, via, now);
                    }
                }
                Some(Output::Store {
                    id,
                    op: ref op @ (StoreOp::Get { .. } | StoreOp::FindHint { .. }),
                }) => {
                    if let Some(result) = self.read_record(state, id, op, read_bytes) {
                        if let StoreResult::Read(PeerResponse::Found(Some(record))) = &result {
                            read_bytes += record.value.as_ref().map_or(0, |it| it.len());
                        }
                        state.node.handle_input(Input::Stored { id, result }, now);
                    }
                }
                Some(Output::Store { id, op }) => self.store(state, id, op, now),
                Some(Output::Evaluate(job)) => self.workers.queue(job),
                Some(Output::Reply { request, reply }) => self.reply(state, request, reply),
                Some(Output::MemoryGranted { id, bytes }) => {
                    if let Some(grant) = state.grants.remove(&id) {
                        let _ = grant.send(bytes); // the client may have gone
                    }
                }
                Some(Output::Deliver { subscribers, delivery }) => {
                    state.deliver(&subscribers, &delivery)
                }
                Some(Output::Verdict(verdict)) => self.apply_verdict(state, verdict, now),
                Some(Output::EpochAdopted(epoch)) => self.adopted(&state.node, &epoch),
                Some(Output::Renew { above, why }) => {
                    let _ = self.renewal.set(Renewal { above, why }); // keep the first request
                    self.renewed.notify_one();
                }
                Some(other) => unreachable!("the driver does not know {other:?}"),
            }
        }
    }

    fn send(&self, state: &mut State, to: NodeId, envelope: &Envelope, now: Now) {
        let link = self.links.get(to).ok_or(SendError::NotConnected);
        let sent = link.and_then(|link| link.send(envelope));
        let (Err(error), &PeerMessage::Request { id, .. }) = (sent, &envelope.message) else {
            return;
        };
        let input = match error {
            SendError::Unspoken => Input::Unsupported { to, id },
            _ => Input::Unsent { to, id },
        };
        state.node.handle_input(input, now);
    }

    fn reply(&self, state: &mut State, request: u64, reply: Box<Reply>) {
        let guard = state
            .node
            .counts_reply(request)
            .then(|| Box::new(self.guard(Buffer::Replies, request)));
        if let Some(reply_to) = state.replies.remove(&request) {
            reply_to.send(Ok(reply), guard);
        } else if let Some(handover) = &mut state.handover {
            handover.reply(request, reply, guard);
        }
    }

    /// Executes a store operation that returns one record, unless that would not fit in the send queues. The current step has
    /// already read `read_bytes`.
    fn read_record(
        &self,
        state: &mut State,
        id: u64,
        op: &StoreOp,
        read_bytes: usize,
    ) -> Option<StoreResult> {
        let store = self.data_dir.store();
        if state.node.has_large_values()
            && let StoreOp::Get { key, known } = op
            && let Some(Reader::Peer { via }) = state.node.reader_of(id)
            && let Some(bytes) = store.record_bytes(key).and_then(|it| usize::try_from(it).ok())
            && bytes > SMALL_VALUE_BYTES
            && known.as_ref().is_none_or(|stamp| !store.holds(key, stamp))
            && !self.has_room_to_respond(state, via, bytes)
        {
            return Some(StoreResult::Read(PeerResponse::Refused(Refusal::Overloaded)));
        }
        if state.disk_reads.takes_cached_read(read_bytes)
            && let Some(read) = DiskRead::forced(&self.data_dir, op)
        {
            return self.queue_read(state, id, read);
        }
        self.execute_or_queue(state, id, op)
    }

    fn store(&self, state: &mut State, id: u64, op: StoreOp, now: Now) {
        let result = match op {
            StoreOp::Write { .. } | StoreOp::Merge { .. } => {
                self.cork(state);
                self.data_dir.execute(id, op)
            }
            _ if Lane::of(&op) == Lane::Inline => self.execute_or_queue(state, id, &op),
            _ => return self.lanes.queue(id, op),
        };
        if let Some(result) = result {
            state.node.handle_input(Input::Stored { id, result }, now);
        }
    }

    async fn report_completions(self: Arc<Self>, stored: Arc<Notify>) {
        loop {
            stored.notified().await;
            let completions = self.data_dir.completions();
            let usage = self.data_dir.changed_usage();
            self.update(|state, now| {
                if let Some(usage) = usage {
                    self.handle_usage(state, usage, now);
                }
                for (id, result) in completions {
                    self.handle(state, Input::Stored { id, result }, now);
                }
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends a response to a peer. If the queue is full, tries a small overload response instead. If
/// that fails too, the peer's request times out.
fn respond(outbox: &Outbox, envelope: &mut Envelope) {
    let Err(error) = outbox.send(envelope) else { return };
    tracing::debug!(%error, "a response was not sent");
    if let SendError::Full { .. } = error
        && let Some(substitute) = envelope.message.overload_substitute()
    {
        envelope.message = substitute;
        envelope.facts = None;
        let _ = outbox.send(envelope);
    }
}

impl State {
    fn fresh_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}
