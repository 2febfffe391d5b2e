//! Finishes a write that runs key by key after its client has left (`docs/design/redis.md`).
//!
//! That client has probably timed out, and its application goes on writing. Stopping would leave the request half done, and simply
//! continuing would undo those writes.

use std::time::Duration;

use quorate_node::{Consistency, RedisCall};
use quorate_redis::{Batch, Completion};
use quorate_runtime::{Stopped, now};
use tokio::time::Instant;

use super::Connection;
use crate::store::{Store, options};

impl Connection<'_> {
    /// How long a batch of such a write is overdue. It may take one timeout, so that a small difference between clocks does not make
    /// an earlier write look like a later one.
    #[cold]
    pub(super) fn delay_of(&self, batch: &Batch, now: Instant) -> Option<Duration> {
        let call = self.pipeline.split_write_of(batch)?;
        now.into_std().checked_duration_since(self.start_of()(call) + self.service.timeout)
    }

    #[cold]
    pub(super) fn start_overdue(&mut self, batch: Batch, delay: Duration, began: Instant) {
        let store = self.service.store.for_sender(self.client.sender());
        let now_ms = store.handle.inspect(|node| node.oldest_new_version_ms(now()));
        let due_ms = now_ms.saturating_sub(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        let call = RedisCall::new(batch.key.clone(), batch.operation.clone());
        let key = batch.key.clone();
        let update = async move {
            match store.watch(key).await.map(|seen| call.unless_changed_since(due_ms, seen)) {
                Ok(Ok(conditional)) => execute(conditional, &store).await,
                Ok(Err(completion)) => completion,
                Err(error) => Completion::Rejected(error),
            }
        };
        self.operations.add_update(batch, began, update);
    }
}

async fn execute(call: RedisCall, store: &Store) -> Completion {
    let skipped = call.skipped();
    match store.run_atomic(call.update(options(Consistency::Atomic))).await {
        Ok(reply) => match store.handle.complete_redis(call, Box::new(reply)).await {
            Completion::WatchFailed => skipped,
            completion => completion,
        },
        Err(_) => Completion::Unknown(Stopped.to_string()),
    }
}
