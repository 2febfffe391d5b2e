//! Client requests that wait until fewer are running.

use std::{collections::BTreeMap, time::Instant};

use crate::{
    context::quorums::Resize,
    request::{Action, KeyRequest},
};

/// Requests in the order of arrival.
///
/// A rejection costs about as much as a small read, and the client then retries. So a request that can still finish in time is
/// queued, and only one that would wait in vain is rejected.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: BTreeMap<u64, Queued>,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) request: u64,
    pub(super) body: KeyRequest,
    pub(super) arrived: Instant,
    pub(super) until: Instant,
}

impl Queued {
    fn bytes(&self) -> usize {
        match &self.body.action {
            Action::Update(update) => update.size_bytes(),
            Action::Put(value) => value.len(),
            Action::Transaction(program) => program.write_bytes(),
            Action::Read | Action::Delete => 0,
        }
    }
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// The total size of the queued values, if this request were added.
    pub(super) fn bytes_with(&self, queued: &Queued) -> usize {
        self.bytes + queued.bytes()
    }

    pub(super) fn first(&self) -> Option<(u64, &Queued)> {
        self.waiting.first_key_value().map(|(&id, queued)| (id, queued))
    }

    pub(super) fn push(&mut self, id: u64, queued: Queued) {
        self.bytes += queued.bytes();
        self.waiting.insert(id, queued);
    }

    pub(super) fn resize(&mut self, resize: Resize) {
        for Queued { body, .. } in self.waiting.values_mut() {
            body.quorum = resize.quorum(body.quorum);
        }
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Queued> {
        let queued = self.waiting.remove(&id)?;
        self.bytes -= queued.bytes();
        Some(queued)
    }
}
