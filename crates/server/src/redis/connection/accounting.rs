//! Reports the memory of a connection, and closes the connections that hold what others need.

use quorate_redis::Command;
use tokio::time::Instant;

use super::{Cause, Connection};
use crate::redis::memory::Holding;

/// The memory that a connection may use without taking it from the shared budget.
const OWN_BYTES: usize = 64 << 10;

impl Connection<'_> {
    /// Updates this connection's part of the shared memory. If that runs short, this or another connection is closed.
    pub(super) fn account(&mut self) {
        let bytes = self.shared_bytes();
        if bytes == 0 && self.memory.bytes == 0 {
            return;
        }
        let (now, id) = (Instant::now(), self.client.entry.id);
        let waits_for_client = !self.output.is_empty() || self.is_idle();
        let stalled_since = waits_for_client.then(|| *self.stalled_since.get_or_insert(now));
        let is_closing = !self.is_replying && !self.input.has_request();
        self.memory = Holding { bytes, stalled_since, is_closing };
        for victim in self.service.memory.update(id, self.memory, now) {
            match victim == id {
                true => self.disconnect(&Cause::NoMemory),
                false => self.service.registry.evict(victim),
            }
        }
    }

    /// Closes this stalled connection if other reads may be waiting for the memory of its values.
    pub(super) fn check_values(&mut self) {
        self.values_checked = Some(Instant::now());
        if self.service.store.handle.is_value_memory_short() {
            self.disconnect(&Cause::NoMemory);
        }
    }

    fn shared_bytes(&self) -> usize {
        let requests = self.input.memory_bytes()
            + self.held.as_ref().map_or(0, Command::size_bytes)
            + self.session.queued_bytes();
        let bytes = requests
            + self.pipeline.size_bytes()
            + self.output.memory_bytes()
            + self.pubsub.as_ref().map_or(0, |it| it.memory_bytes());
        bytes.saturating_sub(OWN_BYTES)
    }
}
