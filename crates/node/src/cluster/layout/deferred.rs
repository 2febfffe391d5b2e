//! Requests of peers that have to wait until this node knows more about a layout change.

use std::{collections::VecDeque, mem};

use quorate_record::NodeId;

use crate::{
    Capacity, PeerMessage, PeerRequest,
    context::{Context, routing::Origin},
};

/// A message of an epoch that this node does not know yet.
#[derive(Debug)]
pub(crate) struct EarlyMessage {
    pub(crate) epoch: u64,
    pub(crate) from: NodeId,
    pub(crate) via: u64,
    pub(crate) message: PeerMessage,
}

/// A request for a key whose promises this node has not yet adopted from the previous owners.
#[derive(Debug)]
pub(crate) struct DeferredRequest {
    pub(crate) origin: Origin,
    pub(crate) body: PeerRequest,
}

/// A queue that is bounded in length and in the size of its values.
#[derive(Debug)]
pub(super) struct Queue<T> {
    items: VecDeque<T>,
    value_bytes: usize,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { items: VecDeque::new(), value_bytes: 0 }
    }
}

impl<T> Queue<T> {
    /// Adds an item, or drops it if the queue is full. The sender treats that like a lost message.
    pub(super) fn push(&mut self, item: T, value_bytes: usize, cx: &mut Context<'_>) {
        if cx.is_full(Capacity::DeferredRequests, self.items.len()) {
            return;
        }
        if self.value_bytes + value_bytes > cx.limits.deferred_bytes {
            return cx.note_full(Capacity::DeferredBytes);
        }
        self.value_bytes += value_bytes;
        self.items.push_back(item);
    }

    pub(super) fn take(&mut self) -> VecDeque<T> {
        mem::take(self).items
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Surroundings;

    #[test]
    fn a_full_queue_drops_new_items_until_it_is_emptied() {
        let mut queue = Queue::default();
        let mut surroundings = Surroundings::new(3);
        let limits = surroundings.limits();
        limits.deferred_requests = 3;
        limits.deferred_bytes = 10;
        let cx = &mut surroundings.context();
        (0..4).for_each(|item| queue.push(item, 0, cx));
        assert_eq!(queue.take(), [0, 1, 2]);
        (0..3).for_each(|item| queue.push(item, 5, cx));
        assert_eq!(queue.take(), [0, 1]);
        queue.push(3, 10, cx);
        assert_eq!(queue.take(), [3]);
        let all = [Capacity::DeferredRequests, Capacity::DeferredBytes];
        assert_eq!(all.map(|capacity| surroundings.times_full(capacity)), [1, 1]);
    }
}
