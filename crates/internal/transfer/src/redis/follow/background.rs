//! Copies large collections while the changes of other keys keep arriving. A thread reads one at a time, and tasks write them.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Instant,
};

use tokio::task::JoinSet;

use super::Session;
use crate::{
    TransferError,
    redis::{
        RemoteKey,
        clock::now,
        cluster::Verdict,
        error::Result,
        server::source::{BackgroundRead, Reading},
    },
};

/// Each of these collections waits in a temporary file.
const WRITES_AT_ONCE: usize = 4;

/// Dropping this cancels all copies.
#[derive(Default)]
pub(super) struct Background {
    /// The keys that are queued, or being read or written.
    keys: BTreeSet<RemoteKey>,
    /// Those of them without which the pass over all keys is not complete.
    of_pass: BTreeSet<RemoteKey>,
    queue: VecDeque<RemoteKey>,
    /// The key that is being read, and since when.
    read: Option<(RemoteKey, Instant, BackgroundRead)>,
    writes: JoinSet<Written>,
}

struct Written {
    key: RemoteKey,
    /// The size of the value, if it was still a large collection.
    large_bytes: Option<usize>,
    verdicts: std::result::Result<Vec<(RemoteKey, Verdict)>, TransferError>,
}

impl Background {
    pub(super) fn contains(&self, key: &RemoteKey) -> bool {
        self.keys.contains(key)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Makes the pass wait for those of its keys that are being copied.
    pub(super) fn await_in_pass(&mut self, keys: &[RemoteKey]) {
        self.of_pass.extend(keys.iter().filter(|key| self.keys.contains(key)).cloned());
    }

    pub(super) fn await_all_in_pass(&mut self) {
        self.of_pass.clone_from(&self.keys);
    }

    pub(super) fn delays_pass(&self) -> bool {
        !self.of_pass.is_empty()
    }
}

impl Session<'_, '_> {
    pub(super) fn copy_in_background(&mut self, key: RemoteKey) {
        // The key may be gone by the time it is read.
        self.seen.insert(&key);
        self.pacer.hold(&key.name);
        self.background.keys.insert(key.clone());
        self.background.queue.push_back(key);
    }

    /// Collects the reads and writes that have ended, and starts the next ones.
    pub(super) async fn continue_background(&mut self) -> Result<()> {
        while let Some(written) = self.background.writes.try_join_next() {
            self.note_written(written.expect("a write does not panic"))?;
        }
        if let Some((key, began, read)) =
            self.background.read.take_if(|(_, _, it)| it.is_finished())
        {
            self.start_write(key, read.join()?, began).await?;
        }
        let background = &mut self.background;
        if background.read.is_none()
            && background.writes.len() < WRITES_AT_ONCE
            && let Some(key) = background.queue.pop_front()
        {
            let read = self.source.read_in_background(key.clone(), self.to.writer.clock)?;
            background.read = Some((key, now(), read));
        }
        Ok(())
    }

    async fn start_write(
        &mut self,
        key: RemoteKey,
        reading: Reading,
        began: Instant,
    ) -> Result<()> {
        let large = reading.iter().flatten().find(|it| it.large.is_some());
        let large_bytes = large.map(|it| it.size_bytes());
        let mut readings = vec![(key.clone(), reading)];
        self.note_readings(&mut readings, began).await?;
        let jobs = self.migration.accepted_jobs(self.to, readings).await?;
        let writer = self.to.writer.clone();
        let write = async move { Written { key, large_bytes, verdicts: writer.apply(jobs).await } };
        self.background.writes.spawn(write);
        Ok(())
    }

    fn note_written(&mut self, Written { key, large_bytes, verdicts }: Written) -> Result<()> {
        for (key, verdict) in verdicts? {
            self.migration.record(self.to, &key, verdict);
        }
        self.background.keys.remove(&key);
        self.background.of_pass.remove(&key);
        // Another database may have a large collection of the same name.
        if self.background.keys.iter().all(|it| it.name != key.name) {
            self.pacer.release(&key.name);
        }
        if let Some(bytes) = large_bytes {
            self.pacer.note_large_copied(key.name, bytes, now());
        }
        Ok(())
    }
}
