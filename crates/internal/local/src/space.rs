//! Measures how full a node is, and protects the reserve that lets it be emptied (`docs/design/memory.md`).
//!
//! Coordinators stop writes first. The limits here catch what they cannot: a disk that is full on a minority of the owners, and
//! repair of a node that is smaller than the others.

use std::{
    num::NonZeroU32,
    path::Path,
    sync::{MutexGuard, PoisonError},
};

use quorate_node::{Fullness, Refusal, Shortage, StoreOp, Usage, internal::is_part_of_tree};
use quorate_record::{HintKind, Key, MAX_VALUE_BYTES, Record};
use quorate_storage::{
    fs::{DiskSpace, Fs},
    internal::{DiskPressure, Footprint},
};

use crate::{DataDir, LocalOptions, disk_id::disk_id_of};

const HINT_MEMORY_BYTES: u64 = 32;
/// A frame without its key and value.
const FRAME_BYTES: u64 = 64;
/// More than a stripped record with the longest key.
const SMALL_BYTES: u64 = 2 << 10;
/// A record that finishes a transaction is accepted on any full disk if it is at most this large.
const MAX_FINAL_STEP_BYTES: u64 = 64 << 10;
/// Room for a few writes of the largest size, which may be under way when the disk becomes full.
const MIN_RESERVE_BYTES: u64 = 64 << 20;
/// The node is measured again once it has written this much, or a sixteenth of its memory for keys.
const MEASURE_EVERY_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Space {
    pub(crate) max_key_memory_bytes: Option<u64>,
    usage: Usage,
    /// Whether even the records of other replicas no longer fit.
    is_disk_closed: bool,
    is_disk_reserve_low: bool,
    /// Whether large records still fit if they finish a transaction.
    has_room_to_finish: bool,
    is_memory_closed: bool,
    written_bytes: u64,
    measurements: u64,
    /// `None` if the file system did not report its size at the last measurement.
    total_bytes: Option<u64>,
    /// The state that the driver has seen.
    reported: Shortage,
}

impl DataDir {
    /// Measures the node's disk and memory. A driver reports this as [`Input::Usage`](quorate_node::Input::Usage) about once a
    /// second.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.measure(&mut self.space());
        self.last_usage()
    }

    /// Like [`usage`](Self::usage), but from the last measurement, so it never blocks.
    #[must_use]
    pub fn last_usage(&self) -> Usage {
        let held_bytes = self.store().stats().live_bytes;
        let archival = self.holds().archival();
        let mut space = self.space();
        space.usage.archival = archival;
        space.reported = space.usage.shortage;
        space.usage.held_bytes = held_bytes;
        space.usage
    }

    /// The usage, if writes have changed how full the node is since it was last returned. A driver asks with each batch of
    /// completions.
    #[must_use]
    pub fn changed_usage(&self) -> Option<Usage> {
        let space = &mut *self.space();
        (std::mem::replace(&mut space.reported, space.usage.shortage) != space.usage.shortage)
            .then_some(space.usage)
    }

    /// Keeps writes from asking the file system for its free space, which can block. They call `request` instead, and the driver
    /// then runs [`measure_unlocked`](Self::measure_unlocked) on another thread. Only the first call has an effect.
    pub fn measure_in_background(&self, request: impl Fn() + Send + Sync + 'static) {
        self.request_measurement.get_or_init(|| Box::new(request));
    }

    /// Finds the id of the real file system, which all later usages include. This can block.
    pub fn identify_disk(&self) {
        let id = disk_id_of(self.path());
        self.space().usage.disk_id = id;
    }

    /// The id that [`identify_disk`](Self::identify_disk) has found.
    #[must_use]
    pub fn disk_id(&self) -> Option<NonZeroU32> {
        self.space().usage.disk_id
    }

    /// Counts a write, and rejects it if it would take the reserve.
    pub(crate) fn check_space(&self, op: &StoreOp) -> Result<(), Refusal> {
        let (key, record) = match op {
            StoreOp::Write { key, record, .. }
            | StoreOp::Merge { key, record, .. }
            | StoreOp::WriteBack { key, record, .. } => (key, record),
            StoreOp::PersistHint { hint } => (&hint.key, &hint.record),
            _ => return Ok(()),
        };
        let mut space = self.space();
        space.written_bytes += FRAME_BYTES + payload_bytes(key, record);
        if space.written_bytes
            >= space.max_key_memory_bytes.map_or(u64::MAX, |max| max / 16).min(MEASURE_EVERY_BYTES)
        {
            match self.request_measurement.get() {
                Some(request) => {
                    space.written_bytes = 0;
                    self.judge_memory(&mut space, self.store().footprint().index_bytes);
                    request();
                }
                None => self.measure(&mut space),
            }
        }
        let Shortage { disk, memory, .. } = space.usage.shortage;
        let is_short = disk.max(memory) >= Fullness::Exhausted;
        let stored_bytes = || self.store().record_bytes(key);
        let grows = || stored_bytes() < Some(payload_bytes(key, record));
        // An unlock can be repeated, or reach a replica that has missed the lock.
        let is_unlock = || {
            !matches!(op, StoreOp::Merge { .. })
                && !record.is_locked()
                && record.name().is_of_transaction()
        };
        // The peer protocol has no refusal for memory. A peer retries after `Overloaded`.
        match op {
            StoreOp::PersistHint { hint } => {
                let limit = match hint.kind {
                    HintKind::BEST_EFFORT => Fullness::Low,
                    _ if record.is_tombstone() => Fullness::Exhausted,
                    _ => Fullness::Full,
                };
                match (disk >= limit, memory >= limit) {
                    (true, _) => Err(Refusal::DiskFull),
                    (false, true) => Err(Refusal::NoHintRoom),
                    (false, false) => Ok(()),
                }
            }
            // Purging waits until replicas agree on the keys that it is about to remove.
            StoreOp::Merge { .. }
                if disk.max(memory) >= Fullness::Full && self.awaits_purge(key, record) =>
            {
                Ok(())
            }
            // A lock must be released even on a full node, and its journal must decide that.
            _ if is_short
                && (space.has_room_to_finish
                    || payload_bytes(key, record) <= MAX_FINAL_STEP_BYTES)
                && (record.is_journal() || self.store().is_unfinished(key) || is_unlock()) =>
            {
                Ok(())
            }
            // A delete of several keys must first lock them. Coordinators decide whether the transaction may add data.
            _ if is_short
                && space.has_room_to_finish
                && record.is_locked()
                && stored_bytes().is_some() =>
            {
                Ok(())
            }
            _ if space.is_memory_closed && stored_bytes().is_none() => Err(Refusal::Overloaded),
            _ if record.is_tombstone() => Ok(()),
            _ if space.is_disk_closed && !self.store().holds(key, &record.stamp()) => {
                Err(Refusal::DiskFull)
            }
            // Removing elements frees their pages only after a flush, which first writes new ones.
            _ if is_short && is_part_of_tree(key, record) => Ok(()),
            StoreOp::Write { .. } if disk >= Fullness::Exhausted && grows() => {
                Err(Refusal::DiskFull)
            }
            StoreOp::Write { .. } if memory >= Fullness::Exhausted && stored_bytes().is_none() => {
                Err(Refusal::Overloaded)
            }
            _ => Ok(()),
        }
    }

    /// Whether a record is a tombstone, or an expired value that is hardly larger.
    fn awaits_purge(&self, key: &Key, record: &Record) -> bool {
        record.is_tombstone()
            || payload_bytes(key, record) <= SMALL_BYTES
                && record.has_expired(self.store().expired_ms().max(1))
    }

    pub(crate) fn space(&self) -> MutexGuard<'_, Space> {
        self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The file system's size and free space at the last measurement.
    #[must_use]
    pub fn disk_space(&self) -> Option<DiskSpace> {
        let space = self.space();
        Some(DiskSpace { total_bytes: space.total_bytes?, free_bytes: space.usage.free_bytes })
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.space().usage.shortage.disk >= Fullness::Full
    }

    /// Measures without making writes wait for the file system.
    pub fn measure_unlocked(&self) {
        let measurements = self.space().measurements;
        let earlier = self.store().footprint();
        let disk = self.fs.space(self.path());
        let mut space = self.space();
        // A later measurement wins.
        if space.measurements == measurements {
            self.judge(&mut space, disk, earlier);
        }
    }

    fn measure(&self, space: &mut Space) {
        let earlier = self.store().footprint();
        space.written_bytes = 0;
        self.judge(space, self.fs.space(self.path()), earlier);
    }

    /// `earlier` must be read before `disk`. Otherwise, space that is allocated in between would count twice, and a segment that
    /// compaction frees in between would count neither as free nor as dead.
    fn judge(&self, space: &mut Space, disk: Option<DiskSpace>, earlier: Footprint) {
        let store = self.store().footprint();
        let usage = &mut space.usage;
        space.measurements += 1;
        space.total_bytes = disk.as_ref().map(|it| it.total_bytes);
        usage.free_bytes = u64::MAX;
        space.has_room_to_finish = true;
        if let Some(disk) = disk {
            // Compaction copies up to a segment and writes a snapshot before it frees anything. Deletes and repair need room meanwhile.
            let reserve = (4 * store.segment_bytes + 3 * store.snapshot_bytes)
                .max(MIN_RESERVE_BYTES)
                .min(disk.total_bytes / 3);
            let free = disk.free_bytes.saturating_add(earlier.preallocated_bytes);
            // The workers of a queue mostly replace records, and must not be stopped by space that compaction is about to free.
            // The node always keeps the room that compaction itself needs.
            let compaction_bytes = store.segment_bytes * 5 / 4 + store.snapshot_bytes;
            let log_bytes = store.log_bytes.max(earlier.log_bytes);
            let dead_bytes = if free < reserve {
                log_bytes.saturating_sub(self.store().stats().live_bytes)
            } else {
                0
            };
            let usable = free + dead_bytes.min((reserve * 5 / 8).saturating_sub(compaction_bytes));
            let (fullness, pressure) = match free {
                _ if usable < reserve * 3 / 4 => (Fullness::Exhausted, DiskPressure::Full),
                _ if free < reserve => (Fullness::Full, DiskPressure::Full),
                _ if free - reserve < (store.log_bytes / 4).max(reserve / 2) => {
                    (Fullness::Low, DiskPressure::Low)
                }
                _ => (Fullness::Ample, DiskPressure::None),
            };
            self.store().set_disk_pressure(pressure);
            usage.free_bytes = disk.free_bytes;
            usage.shortage.disk = fullness;
            space.is_disk_reserve_low = usable < reserve * 7 / 8;
            space.is_disk_closed = usable < reserve * 5 / 8;
            space.has_room_to_finish = free >= reserve / 4;
        }
        self.judge_memory(space, store.index_bytes);
    }

    fn judge_memory(&self, space: &mut Space, index_bytes: u64) {
        let usage = &mut space.usage;
        usage.key_memory_bytes = index_bytes + self.hints().stats().hints * HINT_MEMORY_BYTES;
        usage.max_key_memory_bytes = space.max_key_memory_bytes;
        let percent =
            space.max_key_memory_bytes.map_or(0, |max| 100 * usage.key_memory_bytes / max.max(1));
        usage.shortage.memory = match percent {
            ..80 => Fullness::Ample,
            80..100 => Fullness::Low,
            100..110 => Fullness::Full,
            110.. => Fullness::Exhausted,
        };
        usage.shortage.is_reserve_low = space.is_disk_reserve_low || percent >= 105;
        space.is_memory_closed = percent >= 130;
    }
}

/// Shrinks the segments on a small disk. Only a sealed segment can be compacted, and its copy must fit in the reserve.
pub(crate) fn fit_to_disk(options: &LocalOptions, fs: &dyn Fs, dir: &Path) -> LocalOptions {
    let mut options = options.clone();
    if let Some(disk) = fs.space(dir) {
        for log in [&mut options.store.log, &mut options.hints.log] {
            // A segment should hold the largest value of a client. Larger records get segments of their own.
            let payload_bytes = log.max_payload_bytes.min(MAX_VALUE_BYTES as u64 + (64 << 10));
            let bytes = (disk.total_bytes / 16).max(payload_bytes + (64 << 10));
            log.segment_bytes = log.segment_bytes.min(bytes.next_multiple_of(1 << 20));
        }
    }
    options
}

fn payload_bytes(key: &Key, record: &Record) -> u64 {
    (key.as_bytes().len() + record.value.as_ref().map_or(0, |value| value.len())) as u64
}
