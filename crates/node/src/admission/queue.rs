//! Client requests that wait until fewer are running.
//!
//! A rejection costs about as much as a small read, and the client then retries. So a request that can still finish in time is
//! queued, and only one that would wait in vain is rejected.
//!
//! With immediate rejections, a node reaches only 40 to 60% of its peak write throughput, and with a queue about 80%. A
//! request is rejected on arrival if its expected wait reaches five eighths of its timeout, and later if it is still queued
//! after three quarters. A timeout above the default does not lengthen that wait.

use std::time::Instant;

use crate::{
    api::{
        memory::Sender,
        permits::{Holdings, Waiter},
    },
    request::{Action, KeyRequest, TimeoutScale},
};

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) request: u64,
    pub(super) body: KeyRequest,
    pub(super) arrived: Instant,
    pub(super) until: Instant,
}

impl Queued {
    pub(super) fn bytes(&self) -> usize {
        match &self.body.action {
            Action::Update(update) => update.size_bytes(),
            Action::Put(value) => value.len(),
            Action::Transaction(program) => program.write_bytes(),
            Action::Read | Action::Delete => 0,
        }
    }

    pub(super) const fn is_batch_item(&self) -> bool {
        Sender::of(self.request).is_batch()
    }

    /// Whether its timeout starts only when it leaves the queue.
    pub(super) fn keeps_timeout(&self) -> bool {
        self.is_batch_item() && self.body.scale != TimeoutScale::FIXED
    }
}

/// The number and the size of the queued requests. The items of batches do not count, because their front end bounds them.
#[derive(Debug, Default)]
pub(super) struct QueueUsage {
    pub(super) requests: Holdings,
    pub(super) bytes: Holdings,
}

impl QueueUsage {
    pub(super) fn add(&mut self, waiter: &Waiter<Queued>) {
        if !waiter.value.is_batch_item() {
            self.requests.add(waiter.holder, 1);
            self.bytes.add(waiter.holder, waiter.value.bytes());
        }
    }

    pub(super) fn release(&mut self, waiter: &Waiter<Queued>) {
        if !waiter.value.is_batch_item() {
            self.requests.release(waiter.holder, 1);
            self.bytes.release(waiter.holder, waiter.value.bytes());
        }
    }
}
