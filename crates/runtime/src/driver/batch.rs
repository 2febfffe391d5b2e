//! Groups the commands and writes of tasks that are ready at the same time, so that they share system calls and syncs.
//!
//! On a single thread, a batch closes once the tasks that were ready when it opened have run. With
//! several threads it may close earlier. While a batch keeps growing, the sockets are polled again
//! before it closes, because one sync or packet costs as much as several requests. There is no
//! timer, so a lone request is not delayed.

use std::{
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_node::{
    Command, Input, Node, Now, ReadCommand, RequestOptions, Scope,
    internal::{MAX_BATCHED_READS, Sender},
};
use quorate_record::Key;

use super::{Driver, State, handover::large_key};
use crate::{
    Stopped,
    mailbox::ReplyTo,
    process::{Request, Work},
    routes::routing_key,
};

/// The maximum number of commands that are started while holding the node's lock once. They share
/// one reading of the clock.
const MAX_IN_A_ROW: usize = 32;

/// The number of commands and writes at which a batch stops waiting for more.
const ENOUGH: usize = 64;

/// The maximum number of times that a batch lets tokio poll the sockets.
const MAX_POLLS: usize = 4;

/// A command that reaches the node this late has met a hang of the process. Shorter delays are ignored, because the fast path needs equal
/// timeouts.
const HANG: Duration = Duration::from_millis(100);

/// The number of recent groups that a read is compared with. Most clients use the same options.
const OPEN_GROUPS: usize = 4;

#[derive(Default)]
pub(super) struct Batch {
    is_corked: bool,
    /// The number of commands and writes; 0 while no batch is open.
    size: usize,
    arrived: Vec<Arrived>,
    reads: Vec<ReadGroup>,
}

/// Reads with the same options, which the node gets as one input (`docs/design/ring-and-quorums.md`).
struct ReadGroup {
    reads: Vec<(u64, Key)>,
    options: Box<RequestOptions>,
}

impl Batch {
    /// The list to which a read with these options is added.
    fn reads_with(&mut self, options: &RequestOptions) -> &mut Vec<(u64, Key)> {
        // No two requests have been queued for exactly the same time.
        let mut options = *options;
        options.elapsed =
            Duration::new(options.elapsed.as_secs(), options.elapsed.subsec_millis() * 1_000_000);
        let has_room =
            |it: &ReadGroup| it.reads.len() < MAX_BATCHED_READS && *it.options == options;
        let age = self.reads.iter().rev().take(OPEN_GROUPS).position(has_room);
        if age.is_none() {
            self.reads
                .push(ReadGroup { reads: Vec::with_capacity(16), options: Box::new(options) });
        }
        let index = self.reads.len() - 1 - age.unwrap_or(0);
        &mut self.reads[index].reads
    }
}

/// A command that the node has not received yet.
struct Arrived {
    request: u64,
    command: Box<Command>,
    /// See [`ReplyTo::began`].
    began: Option<Instant>,
}

impl Arrived {
    fn key(&self) -> Option<&Key> {
        match self.command.scope() {
            Scope::ReadKey(key) | Scope::WriteKey(key) => Some(key),
            _ => None,
        }
    }
}

impl Driver {
    /// Adds a command to the batch, or hands it over to a neighbor. Returns the id with which a long poll is cancelled.
    pub(crate) fn submit(&self, sender: Sender, command: Box<Command>, reply_to: ReplyTo) -> u64 {
        let state = &mut *self.lock();
        let request = sender.id(state.fresh_id());
        if state.is_shut_down {
            reply_to.send(Err(Stopped), None);
            return request;
        }
        if let Some(handover) = &mut state.handover
            && let Some(to) = routing_key(&command).and_then(|key| handover.neighbor_for(key))
            && large_key(&state.node, &command).is_none()
        {
            handover.submit(to, Request { sender, work: Work::Command(command), reply_to });
            return request;
        }
        let began = reply_to.began();
        state.replies.insert(request, reply_to);
        self.add_command(&mut state.node, &mut state.batch, Arrived { request, command, began });
        request
    }

    pub(super) fn add_work(
        &self,
        node: &mut Node,
        batch: &mut Batch,
        request: u64,
        work: Work,
        began: Option<Instant>,
    ) {
        match work {
            Work::Command(command) => {
                self.add_command(node, batch, Arrived { request, command, began })
            }
            Work::Read(key, options) => {
                batch.reads_with(&options).push((request, key));
                self.add_to(batch, 1);
            }
        }
    }

    #[inline]
    fn add_command(&self, node: &mut Node, batch: &mut Batch, arrived: Arrived) {
        let Arrived { request, command, began } = arrived;
        match *command {
            Command::Read(ReadCommand { key, siblings: false, ref options, of_root, .. }) => {
                node.read_root_as(request, of_root);
                batch.reads_with(options).push((request, key));
            }
            _ => batch.arrived.push(Arrived { request, command, began }),
        }
        self.add_to(batch, 1);
    }

    /// Like [`submit`](Self::submit), for several reads.
    pub(crate) fn submit_reads(
        &self,
        sender: Sender,
        reads: impl Iterator<Item = (ReplyTo, Key)>,
        options: &RequestOptions,
    ) {
        let State { batch, replies, last_id, handover, is_shut_down, .. } = &mut *self.lock();
        if *is_shut_down {
            return reads.for_each(|(reply_to, _)| reply_to.send(Err(Stopped), None));
        }
        let reads = reads.filter_map(|(reply_to, key)| {
            if let Some(handover) = handover.as_deref_mut()
                && let Some(to) = handover.neighbor_for(&key)
            {
                handover.submit(to, Request { sender, work: Work::Read(key, *options), reply_to });
                return None;
            }
            Some((reply_to, key))
        });
        let mut reads = reads.peekable();
        let mut count = 0;
        while reads.peek().is_some() {
            let group = batch.reads_with(options);
            for (reply_to, key) in reads.by_ref().take(MAX_BATCHED_READS - group.len()) {
                *last_id += 1;
                replies.insert(sender.id(*last_id), reply_to);
                group.push((sender.id(*last_id), key));
                count += 1;
            }
        }
        self.add_to(batch, count);
    }

    /// Adds a write to the batch: the store holds it back until the batch is closed.
    pub(super) fn cork(&self, state: &mut State) {
        if !mem::replace(&mut state.batch.is_corked, true) {
            self.data_dir.store().cork();
        }
        self.add_to(&mut state.batch, 1);
    }

    fn add_to(&self, batch: &mut Batch, count: usize) {
        batch.size += count;
        if batch.size == count && count > 0 {
            self.batch_opened.notify_one();
        }
    }

    pub(super) async fn close_batches(self: Arc<Self>) {
        let mut arrived = Vec::new();
        let mut reads = Vec::new();
        loop {
            self.batch_opened.notified().await;
            while_growing(|| self.lock().batch.size).await;
            {
                let state = &mut *self.lock();
                mem::swap(&mut arrived, &mut state.batch.arrived);
                mem::swap(&mut reads, &mut state.batch.reads);
                if state.node.has_large_values() {
                    restore_order(&state.node, &mut reads, &mut arrived);
                }
            }
            self.begin_all(&mut arrived);
            reads.drain(..).for_each(|group| self.begin_reads(group));
            let is_corked = {
                let batch = &mut self.lock().batch;
                // Commands that other threads added in the meantime start the next batch.
                batch.size = batch.arrived.len() + batch.reads.len();
                if batch.size > 0 {
                    self.batch_opened.notify_one();
                }
                mem::take(&mut batch.is_corked)
            };
            if is_corked {
                self.data_dir.store().uncork();
            }
        }
    }

    fn begin_all(&self, arrived: &mut Vec<Arrived>) {
        let mut rest = arrived.drain(..);
        while !rest.as_slice().is_empty() {
            let next = rest.as_slice().iter().take(MAX_IN_A_ROW);
            self.data_dir.store().prefetch(next.filter_map(Arrived::key));
            self.update(|state, now| {
                for arrived in rest.by_ref().take(MAX_IN_A_ROW) {
                    self.begin(state, arrived, now);
                }
                if state.node.is_busy() {
                    self.busy.notify_one();
                }
            });
        }
    }

    fn begin_reads(&self, group: ReadGroup) {
        self.update(|state, now| {
            self.handle(state, Input::Reads { reads: group.reads, options: group.options }, now);
            if state.node.is_busy() {
                self.busy.notify_one();
            }
        });
    }

    /// Passes a command to the node.
    fn begin(&self, state: &mut State, arrived: Arrived, now: Now) {
        let Arrived { request, mut command, began } = arrived;
        if let Some(began) = began.filter(|at| now.instant > *at + HANG)
            && let Some(options) = command.options_mut()
        {
            options.elapsed += now.instant - began;
        }
        if matches!(*command, Command::Poll(_) | Command::Wait(_))
            && !state.replies.contains_key(&request)
        {
            // It was cancelled before it reached the node.
            return;
        }
        self.handle(state, Input::Command { request, command }, now);
    }
}

/// Takes the reads of large values out of their groups, so that they ask for memory in the order of their arrival. An application that
/// awaits its replies in order holds the later values meanwhile, so a read that was overtaken could wait for that memory in vain.
fn restore_order(node: &Node, groups: &mut [ReadGroup], arrived: &mut Vec<Arrived>) {
    if arrived.is_empty() && groups.len() < 2 {
        return;
    }
    for ReadGroup { reads, options } in groups {
        arrived.extend(reads.extract_if(.., |(_, key)| node.is_large(key)).map(
            |(request, key)| {
                let mut read = ReadCommand::new(key);
                read.options = **options;
                Arrived { request, command: Box::new(Command::Read(read)), began: None }
            },
        ));
    }
    // Serial numbers wrap around, and commands of pub/sub must keep their order.
    let first = arrived.first().map_or(0, |it| it.request);
    arrived.sort_by_key(|it| (it.request.wrapping_sub(first) << 32).cast_signed());
}

/// Yields to other tasks and to socket polling for as long as the batch is small and still growing.
///
/// It does not yield the thread. `sched_yield` before a sync helps on dedicated cores, but more than halves throughput on shared ones.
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

    /// Counts how often a batch yields when it has these successive sizes.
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
