//! What the tasks that are ready at the same time do together: their clients' requests begin in a row, and their writes share a
//! sync.
//!
//! With one thread, a batch is closed behind the tasks that were ready when it was opened. With more it may be closed earlier. No
//! timer is involved, so a single request does not wait.

use std::{mem, sync::Arc};

use quorate_node::{
    ClientReply, ClientRequest, ConditionalReply, Event, IdMap, TraceId, WriteDetails,
};
use tokio::sync::oneshot;

use super::{Driver, State};

/// Most requests that begin under one lock and at one time.
const MAX_IN_A_ROW: usize = 32;

#[derive(Default)]
pub(super) struct Batch {
    is_open: bool,
    is_corked: bool,
    arrived: Vec<Arrived>,
}

/// A client's request that the node has yet to learn of.
struct Arrived {
    request: u64,
    body: ClientRequest,
    kind: Kind,
}

enum Kind {
    Plain,
    ReadWhole,
    WriteWith(Box<WriteDetails>),
}

impl Driver {
    /// Has the node coordinate a client's request.
    pub(crate) fn client(
        &self,
        body: ClientRequest,
        trace: Option<TraceId>,
    ) -> oneshot::Receiver<ClientReply> {
        self.enqueue(body, Kind::Plain, trace, |state| &mut state.clients)
    }

    /// Has the node coordinate a client's read. The record that is found has its attributes.
    pub(crate) fn read(
        &self,
        body: ClientRequest,
        trace: Option<TraceId>,
    ) -> oneshot::Receiver<ClientReply> {
        self.enqueue(body, Kind::ReadWhole, trace, |state| &mut state.clients)
    }

    /// Has the node coordinate a client's write with details.
    pub(crate) fn write_with(
        &self,
        body: ClientRequest,
        details: WriteDetails,
        trace: Option<TraceId>,
    ) -> oneshot::Receiver<ConditionalReply> {
        self.enqueue(body, Kind::WriteWith(Box::new(details)), trace, |state| {
            &mut state.conditional
        })
    }

    /// Adds a request to the batch. Its client waits among `waiting`.
    fn enqueue<T>(
        &self,
        body: ClientRequest,
        kind: Kind,
        trace: Option<TraceId>,
        waiting: impl FnOnce(&mut State) -> &mut IdMap<oneshot::Sender<T>>,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        let state = &mut *self.lock();
        let request = state.fresh_number();
        waiting(state).insert(request, sender);
        trace.and_then(|trace| state.traces.insert(request, trace));
        state.batch.arrived.push(Arrived { request, body, kind });
        self.open(&mut state.batch);
        receiver
    }

    /// Holds the store's writes back until the batch is closed.
    pub(super) fn cork(&self, state: &mut State) {
        if !mem::replace(&mut state.batch.is_corked, true) {
            self.local.store.cork();
            self.open(&mut state.batch);
        }
    }

    fn open(&self, batch: &mut Batch) {
        if !mem::replace(&mut batch.is_open, true) {
            self.batch_opened.notify_one();
        }
    }

    pub(super) async fn close_batches(self: Arc<Self>) {
        let mut arrived = Vec::new();
        loop {
            self.batch_opened.notified().await;
            mem::swap(&mut arrived, &mut self.lock().batch.arrived);
            self.begin_all(&mut arrived);
            let is_corked = {
                let batch = &mut self.lock().batch;
                batch.is_open = false;
                // Other threads have added these meanwhile.
                if !batch.arrived.is_empty() {
                    self.open(batch);
                }
                mem::take(&mut batch.is_corked)
            };
            if is_corked {
                self.local.store.uncork();
            }
        }
    }

    fn begin_all(&self, arrived: &mut Vec<Arrived>) {
        let mut rest = arrived.drain(..);
        while !rest.as_slice().is_empty() {
            let next = rest.as_slice().iter().take(MAX_IN_A_ROW);
            self.local.store.prefetch(next.map(|it| &it.body.key));
            self.update(|state, now| {
                for Arrived { request, body, kind } in rest.by_ref().take(MAX_IN_A_ROW) {
                    match kind {
                        Kind::Plain => state.node.handle(Event::Client { request, body }, now),
                        Kind::ReadWhole => state.node.read_whole(request, body, now),
                        Kind::WriteWith(details) => {
                            state.node.write_with(request, body, *details, now)
                        }
                    }
                    self.carry_out(state, now);
                }
                self.measure_lag_if_busy(state);
            });
        }
    }
}
