//! Hands commands over to the nodes of this process that own their keys, and runs theirs (`docs/design/hosts.md`).
//!
//! Long polls stay with their connection, which must be able to cancel them. So do reads and updates of large values.

#[cfg(test)]
mod tests;

use std::{mem, sync::Arc, time::Duration};

use quorate_node::{
    Command, IdMap, Input, Node, NotReady, Now, Reply, Update,
    internal::{ReadyFor, Sender},
};
use quorate_record::Key;
use quorate_redis::may_build_reply;
use tokio::{sync::Notify, task::JoinSet};

use super::{Driver, State};
use crate::{
    Stopped,
    clock::now,
    mailbox::{Inbox, ReplyGuard, ReplyTo},
    process::{Origin, Parcel, ProcessMember, Request, Work},
    routes::{Routes, routing_key},
};

/// How often a node reports its readiness, and reads that of its neighbors.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a node that has neighbors.
pub(super) struct Handover {
    member: ProcessMember,
    routes: Routes,
    /// The next parcel for each node of the process.
    outgoing: Vec<Parcel>,
    has_outgoing: bool,
    /// Wakes the task that sends the parcels. It runs after the tasks that are ready now.
    parcel_opened: Arc<Notify>,
    /// The neighbor and the client of each accepted command, by request id.
    accepted: IdMap<(usize, ReplyTo)>,
    /// Copies of the accepted commands that may build a large reply, in which case they are declined after all.
    returnable: IdMap<(Sender, Work)>,
    /// The epoch in which this node has last found itself ready.
    ready_in_epoch: Option<u64>,
    is_stopping: bool,
}

impl Handover {
    pub(super) fn neighbor_for(&self, key: &Key) -> Option<usize> {
        self.routes.neighbor_for(key, self.member.index())
    }

    pub(super) fn submit(&mut self, to: usize, request: Request) {
        self.parcel_for(to).requests.push(request);
    }

    /// Tells all neighbors that the client with this inbox has given up.
    pub(super) fn abandon(&mut self, inbox: &Arc<Inbox>) {
        let own = self.member.index();
        for to in (0..self.outgoing.len()).filter(|it| *it != own) {
            self.parcel_for(to).abandoned.push(Arc::clone(inbox));
        }
    }

    /// Returns a reply to the neighbor that has submitted its command, if one has.
    pub(super) fn reply(&mut self, request: u64, reply: Box<Reply>, guard: ReplyGuard) {
        let Some((to, reply_to)) = self.accepted.remove(&request) else { return };
        match self.returnable.remove(&request) {
            Some((sender, work)) if matches!(*reply, Reply::Postponed) => {
                self.parcel_for(to).declined.push(Request { sender, work, reply_to });
            }
            _ => self.parcel_for(to).replies.push((reply_to, reply, guard)),
        }
    }

    /// Declines the queued requests of the neighbors, and ends all other commands.
    pub(super) fn shut_down(&mut self, node: &Node) {
        for (Origin { index, .. }, parcel) in self.member.close() {
            self.outgoing[index].declined.extend(parcel.undeliverable(self.member.id_of(index)));
        }
        let unsent = self.send_parcels(node).into_iter().map(|it| it.reply_to);
        for reply_to in unsent.chain(self.accepted.drain().map(|(_, (_, reply_to))| reply_to)) {
            reply_to.send(Err(Stopped), None);
        }
    }

    fn parcel_for(&mut self, to: usize) -> &mut Parcel {
        if !mem::replace(&mut self.has_outgoing, true) {
            self.parcel_opened.notify_one();
        }
        &mut self.outgoing[to]
    }

    /// Returns the requests for neighbors that do not run.
    fn send_parcels(&mut self, node: &Node) -> Vec<Request> {
        self.has_outgoing = false;
        let mut unsent = Vec::new();
        for (to, parcel) in self.outgoing.iter_mut().enumerate().filter(|it| !it.1.is_empty()) {
            if let Err(parcel) = self.member.send(to, mem::take(parcel)) {
                unsent.extend(parcel.undeliverable(node.writer().node));
            }
        }
        unsent
    }
}

impl Driver {
    /// Connects the node to its neighbors, and spawns the tasks for that into `tasks`.
    pub(crate) fn start_handover(self: &Arc<Self>, member: ProcessMember, tasks: &mut JoinSet<()>) {
        let parcel_opened = Arc::new(Notify::new());
        self.lock().handover = Some(Box::new(Handover {
            member: member.clone(),
            routes: Routes::default(),
            outgoing: member.ids().map(|_| Parcel::default()).collect(),
            has_outgoing: false,
            parcel_opened: Arc::clone(&parcel_opened),
            accepted: IdMap::default(),
            returnable: IdMap::default(),
            ready_in_epoch: None,
            is_stopping: false,
        }));
        member.open();
        tasks.spawn(Arc::clone(self).send_parcels(parcel_opened));
        tasks.spawn(Arc::clone(self).receive_parcels(member));
        tasks.spawn(Arc::clone(self).follow_neighbors());
    }

    /// Declines all further requests of the neighbors.
    pub(crate) fn stop_accepting(&self) {
        let state = &mut *self.lock();
        if let Some(handover) = &mut state.handover {
            handover.is_stopping = true;
            self.refresh_routes(state, now());
        }
    }

    pub(crate) fn coordinates_for_neighbors(&self) -> bool {
        self.lock().handover.as_ref().is_some_and(|it| !it.accepted.is_empty())
    }

    async fn send_parcels(self: Arc<Self>, parcel_opened: Arc<Notify>) {
        loop {
            parcel_opened.notified().await;
            let state = &mut *self.lock();
            let Some(handover) = &mut state.handover else { return };
            let unsent = handover.send_parcels(&state.node);
            self.run_here(state, unsent);
        }
    }

    async fn receive_parcels(self: Arc<Self>, member: ProcessMember) {
        let mut received = Vec::new();
        loop {
            member.receive(&mut received).await;
            let abandoned = received.iter().flat_map(|(_, parcel): &(_, Parcel)| &parcel.abandoned);
            abandoned.for_each(|inbox| self.abandon_accepted(inbox));
            let state = &mut *self.lock();
            for (origin, mut parcel) in received.drain(..) {
                parcel.deliver_replies(member.id_of(origin.index));
                for (key, bytes) in &parcel.sizes {
                    state.node.expect_size(key, *bytes, now());
                }
                self.run_here(state, parcel.declined);
                self.accept(state, origin, parcel.requests);
            }
        }
    }

    fn abandon_accepted(&self, inbox: &Arc<Inbox>) {
        self.update(|state, now| {
            let accepted = state.handover.iter().flat_map(|it| &it.accepted);
            let own = accepted.filter(|(_, (_, reply_to))| reply_to.is_inbox(inbox));
            for request in Vec::from_iter(own.map(|(request, _)| *request)) {
                self.handle(state, Input::Abandon { request }, now);
            }
        });
    }

    /// Adds requests of this node's own clients to its batch.
    fn run_here(&self, state: &mut State, requests: Vec<Request>) {
        for Request { sender, work, reply_to } in requests {
            let request = sender.id(state.fresh_id());
            let began = reply_to.began();
            state.replies.insert(request, reply_to);
            self.add_work(&mut state.node, &mut state.batch, request, work, began);
        }
    }

    /// Adds the requests of a neighbor to the batch, or declines them. A stale route must not make a request fail.
    fn accept(&self, state: &mut State, origin: Origin, requests: Vec<Request>) {
        let State { node, batch, last_id, handover: Some(handover), .. } = state else {
            return requests.into_iter().for_each(|it| it.reply_to.send(Err(Stopped), None));
        };
        let is_ready = handover.ready_in_epoch == Some(node.epoch());
        let first_id = *last_id;
        for request in requests {
            let large = match &request.work {
                Work::Read(key, _) => Some(key).filter(|key| node.is_large(key)),
                Work::Command(command) => large_key(node, command),
            };
            if !is_ready || large.is_some() {
                let parcel = handover.parcel_for(origin.index);
                parcel.sizes.extend(large.map(|key| (key.clone(), node.large_bytes(key))));
                parcel.declined.push(request);
                continue;
            }
            *last_id += 1;
            let id = request.sender.id(*last_id);
            if let Work::Command(command) = &request.work
                && may_have_large_reply(command)
            {
                node.mark_for_neighbor(id);
                handover.returnable.insert(id, (request.sender, Work::Command(command.clone())));
            }
            let began = request.reply_to.began();
            handover.accepted.insert(id, (origin.index, request.reply_to));
            self.add_work(node, batch, id, request.work, began);
        }
        handover.member.count_accepted(*last_id - first_id);
    }

    async fn follow_neighbors(self: Arc<Self>) {
        loop {
            self.refresh_routes(&mut self.lock(), now());
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    fn refresh_routes(&self, state: &mut State, now: Now) {
        let (node, Some(handover)) = (&state.node, state.handover.as_deref_mut()) else { return };
        let readiness = node.readiness_for(ReadyFor::AtomicRequests, now);
        let can_coordinate = !handover.is_stopping
            && matches!(readiness, Ok(()) | Err(NotReady::DiskHangs))
            && !is_leaving(node);
        handover.member.report_can_coordinate(can_coordinate);
        let is_ready =
            can_coordinate && readiness.is_ok() && self.data_dir.disk_fault(false).is_none();
        handover.ready_in_epoch = is_ready.then(|| node.epoch());
        let member = &handover.member;
        member.report_ready(is_ready, now.instant);

        let ready: Vec<_> = member
            .ids()
            .enumerate()
            .map(|(index, id)| member.is_ready(index).then_some(id))
            .collect();
        // A neighbor whose thread is blocked cannot decline.
        let not_ready = (0..ready.len()).filter(|index| ready[*index].is_none());
        let taken_back = not_ready.flat_map(|index| member.take_back(index)).collect();
        handover.routes.update(node.ring(), node.writer().node, member.index(), ready);
        self.run_here(state, taken_back);
    }
}

/// Whether the layout change in progress removes the node, which rejects all requests from the moment that it ends.
fn is_leaving(node: &Node) -> bool {
    let Some(status) = node.is_changing_layout().then(|| node.layout()).flatten() else {
        return false;
    };
    let id = node.writer().node;
    status
        .epoch
        .after
        .as_ref()
        .is_some_and(|after| after.nodes().iter().all(|it| it.place.id != id))
}

fn may_have_large_reply(command: &Command) -> bool {
    match command {
        Command::Update(command) => {
            matches!(&command.update, Update::Redis(it) if may_build_reply(it.commands()))
        }
        Command::RedisTransaction(it) => may_build_reply(it.operation.commands()),
        _ => false,
    }
}

/// The key of a command that reads or updates a large value.
///
/// Such work stays with its connection's node. Only the ledger there has the replies that the client has not read, and can hold
/// back the next value for them. A connection runs one transaction at a time, so those need no such limit.
pub(super) fn large_key<'a>(node: &Node, command: &'a Command) -> Option<&'a Key> {
    routing_key(command).filter(|key| {
        matches!(command, Command::Read(_) | Command::Update(_)) && node.is_large(key)
    })
}
