//! What the tasks that are ready at the same time do together: their clients' requests begin in a row, and their writes share a
//! sync.
//!
//! With one thread, a batch is closed behind the tasks that were ready when it was opened. With more it may be closed earlier. While
//! it grows, the sockets are polled again first: a sync or a packet costs as much as several requests. No timer is involved, and a
//! single request does not wait.

use std::{mem, sync::Arc};

use quorate_node::{
    ClientReply, ClientRequest, ConditionalReply, Event, IdMap, Now, TraceId, WriteDetails,
};
use tokio::sync::oneshot;

use super::{Driver, State};

/// Most requests that begin under one lock and at one time.
const MAX_IN_A_ROW: usize = 32;

/// A batch of so many requests and writes waits for no more.
const ENOUGH: usize = 64;

/// Most times that a batch lets the runtime poll the sockets.
const MAX_POLLS: usize = 4;

#[derive(Default)]
pub(super) struct Batch {
    is_corked: bool,
    /// How many requests and writes it has; 0 while none is open.
    size: usize,
    arrived: Vec<Arrived>,
}

/// A client's request that the node has yet to learn of.
pub(super) struct Arrived {
    pub(super) request: u64,
    pub(super) body: ClientRequest,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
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

    /// Submits a request from the application that embeds this node.
    pub(crate) fn embedded_client(&self, body: ClientRequest) -> oneshot::Receiver<ClientReply> {
        self.enqueue(body, Kind::Plain, None, |state| &mut state.embedded_clients)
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
        self.add_to(&mut state.batch);
        receiver
    }

    /// Adds a write to the batch: the store holds it back until the batch is closed.
    pub(super) fn cork(&self, state: &mut State) {
        if !mem::replace(&mut state.batch.is_corked, true) {
            self.local.store.cork();
        }
        self.add_to(&mut state.batch);
    }

    fn add_to(&self, batch: &mut Batch) {
        batch.size += 1;
        if batch.size == 1 {
            self.batch_opened.notify_one();
        }
    }

    pub(super) async fn close_batches(self: Arc<Self>) {
        let mut arrived = Vec::new();
        loop {
            self.batch_opened.notified().await;
            while_growing(|| self.lock().batch.size).await;
            mem::swap(&mut arrived, &mut self.lock().batch.arrived);
            self.begin_all(&mut arrived);
            let is_corked = {
                let batch = &mut self.lock().batch;
                // Other threads have added these meanwhile.
                batch.size = batch.arrived.len();
                if batch.size > 0 {
                    self.batch_opened.notify_one();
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
                for arrived in rest.by_ref().take(MAX_IN_A_ROW) {
                    self.begin_or_defer(state, arrived, now);
                }
                self.measure_lag_if_busy(state);
            });
        }
    }

    /// Passes a client's request to the node.
    pub(super) fn begin(&self, state: &mut State, arrived: Arrived, now: Now) {
        let Arrived { request, body, kind } = arrived;
        match kind {
            Kind::Plain => state.node.handle(Event::Client { request, body }, now),
            Kind::ReadWhole => state.node.read_whole(request, body, now),
            Kind::WriteWith(details) => state.node.write_with(request, body, *details, now),
        }
        self.carry_out(state, now);
    }
}

/// Lets other tasks run, and those that the sockets wake meanwhile, for as long as that adds to a small batch.
async fn while_growing(mut size: impl FnMut() -> usize) {
    let mut before = 1;
    for _ in 0..MAX_POLLS {
        let now = size();
        if now <= before || now >= ENOUGH {
            return;
        }
        before = now;
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::*;

    /// How often a batch yields that has these sizes, one after the other.
    fn polls(sizes: impl IntoIterator<Item = usize>) -> usize {
        let mut sizes = sizes.into_iter();
        let mut waiting = pin!(while_growing(|| sizes.next().unwrap()));
        let cx = &mut Context::from_waker(Waker::noop());
        (0..).take_while(|_| waiting.as_mut().poll(cx).is_pending()).count()
    }

    #[test]
    fn a_single_request_and_a_large_batch_do_not_wait() {
        assert_eq!(polls([1]), 0);
        assert_eq!(polls([ENOUGH]), 0);
    }

    #[test]
    fn a_small_batch_waits_while_it_grows_but_not_for_ever() {
        assert_eq!(polls([2, 2]), 1);
        assert_eq!(polls([2, 5, 5]), 2);
        assert_eq!(polls([2, ENOUGH]), 1);
        assert_eq!(polls(2..), MAX_POLLS);
    }
}
