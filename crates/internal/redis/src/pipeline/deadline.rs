//! The deadline of a read that runs key by key. Each of its keys has a timeout, but those add up.
//!
//! A request that writes has no such deadline, because it would be left half done. The caller can make its late keys conditional.

use std::time::{Duration, Instant};

use super::{Batch, Pipeline, State};
use crate::{Reply, error};

const TIMED_OUT: Reply =
    error::fixed("TRYAGAIN the keys were not all read in time; read fewer keys at once");

impl<T> Pipeline<T> {
    /// Whether the oldest command is reading several keys separately, and has no effect.
    #[must_use]
    pub fn is_reading_key_by_key(&self) -> bool {
        matches!(self.slots.front().map(|it| &it.state), Some(State::Running(it)) if it.is_split_read())
    }

    /// Whether the oldest command has several operations, of which writes are left.
    #[must_use]
    pub fn is_writing_key_by_key(&self) -> bool {
        matches!(self.slots.front().map(|it| &it.state), Some(State::Running(it)) if it.is_split_write())
    }

    /// The label of [that command](Self::is_writing_key_by_key), if this batch sets or deletes one of its keys.
    #[must_use]
    pub fn split_write_of(&self, batch: &Batch) -> Option<&T> {
        let is_its_write = self.is_writing_key_by_key()
            && batch.parts[0].slot == self.first
            && batch.operation.watch.is_none()
            && batch.operation.replaces_value();
        self.slots.front().filter(|_| is_its_write).map(|it| &it.label)
    }

    /// Fails [a read](Self::is_reading_key_by_key) and frees its values if `limit` has passed since the first call for it. `None`
    /// resets that time.
    pub fn limit_read_time(&mut self, limit: Option<Duration>, now: Instant) {
        let Some(limit) = limit.filter(|_| self.is_reading_key_by_key()) else {
            self.timed_read = None;
            return;
        };
        self.timed_read.take_if(|(slot, _)| *slot != self.first);
        let (slot, since) = *self.timed_read.get_or_insert((self.first, now));
        if now - since >= limit {
            self.update(slot, |progress| progress.abandon(TIMED_OUT));
        }
    }
}
