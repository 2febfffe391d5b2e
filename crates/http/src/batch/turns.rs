//! Limits the batches that run at once, so that their items leave request slots to other requests (decision 63).
//!
//! A batch waits before it is parsed, because its items take far more memory than their JSON. So does a long transaction.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use quorate_node::internal::Sender;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::MAX_RUNNING;

/// No valid item is shorter.
const MIN_ITEM_BYTES: usize = r#"{"op":"get","key":"k"}"#.len();

/// The request slots that the items of batches may take: three quarters, and half for one queue.
pub(crate) struct Turns {
    all: Arc<Semaphore>,
    queue_slots: usize,
    /// Entries stay, because tokens map to only 4,096 senders.
    queues: Mutex<BTreeMap<Queue, Arc<Semaphore>>>,
}

/// Each token has two queues, so that its short requests do not wait behind long ones that contend for a key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Queue {
    sender: Sender,
    is_short: bool,
}

/// Lets a batch run until it is dropped.
pub(crate) struct Turn([OwnedSemaphorePermit; 2]);

impl Turns {
    pub(crate) fn new(max_in_flight: usize) -> Self {
        let quarters =
            |count: usize| (max_in_flight / 4 * count).clamp(MAX_RUNNING, Semaphore::MAX_PERMITS);
        Self {
            all: Arc::new(Semaphore::new(quarters(3))),
            queue_slots: quarters(2),
            queues: Mutex::default(),
        }
    }

    /// Waits until any batch with a body of this size may run.
    pub(crate) async fn take(&self, sender: Sender, body_bytes: usize) -> Turn {
        let slots = (body_bytes / MIN_ITEM_BYTES).min(MAX_RUNNING);
        let queue = Queue { sender, is_short: slots < MAX_RUNNING };
        let slots = u32::try_from(slots).expect("it is small");
        let own = self.slots_of(queue).acquire_many_owned(slots).await;
        let shared = Arc::clone(&self.all).acquire_many_owned(slots).await;
        Turn([own, shared].map(|it| it.expect("it is never closed")))
    }

    fn slots_of(&self, queue: Queue) -> Arc<Semaphore> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Semaphore::new(self.queue_slots));
        Arc::clone(queues.entry(queue).or_insert_with(new))
    }
}

impl Turn {
    /// Releases the slots that a batch with this many items does not need.
    pub(crate) fn shrink_to(&mut self, items: usize) {
        for permit in &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(items)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use futures_util::FutureExt;

    use super::*;

    fn take_all(turns: &Turns, token: &[u8]) -> Vec<Turn> {
        iter::from_fn(|| turns.take(Sender::with_token(token), 10_000).now_or_never()).collect()
    }

    #[test]
    fn batches_leave_slots_to_other_tokens_and_to_single_requests() {
        let turns = Turns::new(4_096);
        let (mut first, second) = (take_all(&turns, b"secret"), take_all(&turns, b"other"));
        assert_eq!([first.len(), second.len()], [64, 32]);
        first.iter_mut().for_each(|it| it.shrink_to(MAX_RUNNING / 2));
        assert_eq!(take_all(&turns, b"secret").len(), 32);
    }

    #[test]
    fn a_short_batch_does_not_wait_behind_the_long_ones_of_its_token() {
        let (turns, sender) = (Turns::new(4_096), Sender::with_token(b"secret"));
        let _running = take_all(&turns, b"secret");
        let mut waiting = Box::pin(turns.take(sender, 10_000));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(turns.take(sender, 200).now_or_never().is_some());
    }

    #[test]
    fn one_batch_runs_with_any_limit() {
        assert_eq!(take_all(&Turns::new(1), b"secret").len(), 1);
    }
}
