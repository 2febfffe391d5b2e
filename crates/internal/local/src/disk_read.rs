//! Separates the reads that have to wait for the disk from those that an event loop can execute (`docs/design/log.md`).

use quorate_node::{PeerResponse, Refusal, StoreOp, StoreResult};
use quorate_record::{Key, Stamp};

use crate::{
    DataDir,
    execute::{found_hint, read, version},
    read_batch::read_batch,
};

/// A read that has to wait for the disk.
///
/// [Run](Self::run) it on a thread that may block, and then [finish](Self::finish) it on the event loop. Reads may run
/// concurrently and finish in any order.
#[derive(Clone, Debug)]
pub struct DiskRead {
    op: StoreOp,
    /// For a [`StoreOp::Get`], the stamp of the key's record when the read was issued.
    stamp: Option<Stamp>,
    bytes: usize,
}

impl DataDir {
    /// Executes an operation of [`Lane::Inline`](crate::Lane::Inline) like [`execute`](Self::execute), unless it is a
    /// read that would wait for the disk.
    ///
    /// # Errors
    /// The read that remains to be done.
    pub fn try_execute(&self, id: u64, op: &StoreOp) -> Result<Option<StoreResult>, Box<DiskRead>> {
        let store = self.store();
        let hints = self.hints();
        let cached = match op {
            StoreOp::Get { key, known: Some(stamp) } if store.holds(key, stamp) => {
                Some(StoreResult::Read(PeerResponse::Version(Some(stamp.version))))
            }
            StoreOp::Get { key, .. } => {
                store.get_cached(key).map(|it| read(it.map(PeerResponse::Found)))
            }
            StoreOp::Version { key } => Some(version(store, key)),
            StoreOp::ReadBatch(lookups) => Some(read_batch(store, lookups)),
            StoreOp::FindHint { key } => {
                hints.find_cached(key).map(|it| read(it.map(PeerResponse::Found)))
            }
            StoreOp::Fetch { tokens, max_bytes } => {
                let found = store.records_at_cached(tokens, *max_bytes);
                found.map(|it| read(it.map(|it| PeerResponse::Fetched(it.records))))
            }
            StoreOp::LookUpHint { target, key } => hints.get_cached(*target, key).map(found_hint),
            StoreOp::Sync(_) if !store.syncs_each_write() => None,
            // No client waits for these, and they read the oldest hints.
            StoreOp::ReadHints { .. } | StoreOp::ReadBestEffortHints { .. } => None,
            _ => return Ok(self.execute(id, op.clone())),
        };
        cached.map(Some).ok_or_else(|| Box::new(DiskRead::of(self, op.clone())))
    }
}

impl DiskRead {
    /// Treats `op` as a cache miss, whether or not it is one. Returns `None` if [`DataDir::try_execute`] never defers
    /// such an operation.
    #[must_use]
    pub fn forced(data_dir: &DataDir, op: &StoreOp) -> Option<Self> {
        let may_read = match op {
            StoreOp::Get { key, known } => {
                data_dir.store().stamp(key).is_some_and(|stamp| Some(stamp) != *known)
            }
            StoreOp::FindHint { .. }
            | StoreOp::Fetch { .. }
            | StoreOp::LookUpHint { .. }
            | StoreOp::ReadHints { .. }
            | StoreOp::ReadBestEffortHints { .. } => true,
            _ => false,
        };
        may_read.then(|| Self::of(data_dir, op.clone()))
    }

    fn of(data_dir: &DataDir, mut op: StoreOp) -> Self {
        let store = data_dir.store();
        let mut stamp = None;
        let bytes = match &mut op {
            StoreOp::Get { key, known } => {
                // Always return the record, so that reads with different `known` stamps can share the result.
                stamp = store.stamp(key);
                *known = None;
                // The key must not keep a receive buffer alive while the read waits.
                *key = key.detached();
                store.record_bytes(key).unwrap_or(0)
            }
            StoreOp::Fetch { max_bytes, .. } => *max_bytes as u64,
            StoreOp::ReadHints { max_bytes, .. } => *max_bytes,
            _ => 0,
        };
        Self { op, stamp, bytes: usize::try_from(bytes).unwrap_or(usize::MAX) }
    }

    /// The approximate size of the result; 0 if it is not known.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The key and stamp of the record, if this reads a single one. Reads of the same record can share one result,
    /// because no write of the key has completed between them.
    #[must_use]
    pub fn record(&self) -> Option<(Key, Stamp)> {
        let StoreOp::Get { key, .. } = &self.op else { return None };
        Some((key.clone(), self.stamp?))
    }

    /// Reads from the disk.
    #[must_use]
    pub fn run(&self, data_dir: &DataDir) -> StoreResult {
        data_dir.execute(0, self.op.clone()).expect("a read has a result")
    }

    /// Checks the result of [`run`](Self::run). The node must get the returned result before any other input.
    ///
    /// The node interprets an absent key with its current purge horizon, so "absent" must still be true when it arrives.
    /// A record may be outdated, like one in a delayed message.
    ///
    /// # Errors
    /// The read that has to run instead, if the key was purged and then written again.
    #[expect(clippy::result_large_err, reason = "the result of a read is as large")]
    pub fn finish(self, data_dir: &DataDir, result: StoreResult) -> Result<StoreResult, Self> {
        match (&self.op, &result) {
            (StoreOp::Get { key, .. }, StoreResult::Read(PeerResponse::Found(None)))
                if data_dir.store().stamp(key).is_some() =>
            {
                Err(Self::of(data_dir, self.op))
            }
            _ => Ok(result),
        }
    }

    /// The result for a read that is not run, because too many others are waiting.
    #[must_use]
    pub const fn overloaded(&self) -> StoreResult {
        match self.op {
            StoreOp::LookUpHint { .. } => StoreResult::Hint(Err(Refusal::Overloaded)),
            StoreOp::ReadHints { .. } | StoreOp::ReadBestEffortHints { .. } => {
                StoreResult::Hints(Err(Refusal::Overloaded))
            }
            _ => StoreResult::Read(PeerResponse::Refused(Refusal::Overloaded)),
        }
    }
}
