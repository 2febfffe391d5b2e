//! Detects that the disk does not store writes, and why (`docs/design/hints-and-repair.md`).

use std::{
    collections::VecDeque,
    error::Error,
    io::{self, ErrorKind},
    path::PathBuf,
    sync::{MutexGuard, PoisonError},
};

use quorate_node::{Fullness, PutOutcome, Refusal, StoreOp};
use quorate_storage::{LogError, RealFs};

use crate::{
    DataDir,
    open::HINTS_DIR,
    pins::{FileId, NEWEST_FILE, file_id},
    replaced::{self, Owner},
};

/// Writes count as rejected once this many checks have found failures, or this many probes have failed, and nothing was stored meanwhile.
const FAILED_CHECKS: u8 = 2;
/// Inodes are low if fewer than this are free, and less than a tenth of all.
const LOW_INODES: u64 = 1_000;
/// The number of permitted writes to remember. A node has fewer clock reservations and notes in flight.
const MAX_PERMITTED: usize = 16;

/// Why a node's disk does not store writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The log has failed with this error, and takes no writes until it is reopened.
    LogFailed(String),
    /// The log's directory or active segment is gone or replaced, so its open files do not survive the process.
    Deleted,
    /// An operation does not finish.
    Hung,
    /// Writes keep failing with this error, although the file system reports free space.
    Rejecting(String),
    /// The hint log has failed with this error. The node still stores records.
    HintLogFailed(String),
    /// This earlier segment of a log is gone. The node still stores writes, and can read the file while it is open.
    SegmentDeleted(PathBuf),
}

#[derive(Debug, Default)]
pub(crate) struct FaultWatch {
    /// The error of a write since the last check.
    failure: Option<String>,
    failed_checks: u8,
    last_seq: u64,
    rejecting: Option<String>,
    /// The number of probes in a row that have failed, and the last one's error.
    failed_probes: Option<(u8, String)>,
    /// The result of the last [`DataDir::check_replacement`].
    is_deleted: bool,
    missing_segment: Option<PathBuf>,
    /// The latest writes that were accepted although the directory was known to be gone.
    permitted: VecDeque<u64>,
    /// The file `LOCK` that this process holds. It stays in place if only other files are replaced.
    own_lock: Option<FileId>,
    pub(crate) owner: Option<Owner>,
    has_mark_failed: bool,
    /// The number of the driver's checks that hang.
    hung_checks: usize,
    inodes: Fullness,
}

impl FaultWatch {
    pub(crate) fn write_failed(&mut self, error: &LogError) {
        match error {
            LogError::Busy { .. } | LogError::TooLarge { .. } | LogError::Closed => {}
            // This is one damaged record.
            LogError::Exhausted { cause } if cause.kind() == ErrorKind::InvalidData => {}
            _ => _ = self.failure.get_or_insert_with(|| cause_of(error)),
        }
    }

    fn check_writes(&mut self, last_seq: u64, is_full: bool) {
        let has_stored = std::mem::replace(&mut self.last_seq, last_seq) != last_seq;
        let failure = self.failure.take();
        // A full disk has its own warning, and its node must stay ready for deletes.
        if is_full || (has_stored && failure.is_none()) {
            self.failed_checks = 0;
            self.rejecting = None;
            self.failed_probes = None;
        } else if failure.is_some() {
            self.failed_checks = if has_stored { 1 } else { self.failed_checks.saturating_add(1) };
            if self.failed_checks >= FAILED_CHECKS && self.rejecting.is_none() {
                self.rejecting = failure;
            }
        }
    }

    /// A successful probe says nothing about failed writes to the log, which may need new blocks or files.
    fn probed(&mut self, outcome: &io::Result<()>) {
        let earlier = self.failed_probes.take().map_or(0, |(count, _)| count);
        self.failed_probes =
            outcome.as_ref().err().map(|error| (earlier.saturating_add(1), error.to_string()));
    }

    /// The error with which the disk rejects writes.
    fn rejection(&self) -> Option<String> {
        let of_probes = self.failed_probes.as_ref().filter(|(count, _)| *count >= FAILED_CHECKS);
        self.rejecting.as_ref().or(of_probes.map(|(_, error)| error)).cloned()
    }
}

fn judge_inodes(free: u64, total: u64) -> Fullness {
    match free {
        0 => Fullness::Full,
        _ if free < LOW_INODES.min(total / 10) => Fullness::Low,
        _ => Fullness::Ample,
    }
}

fn cause_of(error: &LogError) -> String {
    error.source().map_or_else(|| error.to_string(), ToString::to_string)
}

impl DataDir {
    /// Measures the disk and looks for faults. This can block. A driver calls it about once a second.
    pub fn check_disk(&self) {
        self.measure_unlocked();
        self.check_replacement();
        let last_seq = self.store().last_seq();
        let is_full = self.is_disk_full();
        self.fault_watch().check_writes(last_seq, is_full);
        let inodes = RealFs::inodes(self.path()).map(|(free, total)| judge_inodes(free, total));
        let missing_segment = self.fs.pins.missing_segment();
        let mut watch = self.fault_watch();
        watch.inodes = inodes.unwrap_or_default();
        watch.missing_segment = missing_segment;
    }

    /// How short the disk was of inodes at the last check. This never blocks.
    #[must_use]
    pub fn inodes(&self) -> Fullness {
        self.fault_watch().inodes
    }

    /// Checks that the directory still has the open log, and marks a copy that has taken its place. This can block.
    pub fn check_replacement(&self) {
        let log_dir = self.store().stats().log_dir;
        let pins = &self.fs.pins;
        let pinned = pins.pin(&log_dir, &self.path().join(HINTS_DIR));
        let Ok(is_deleted) = pinned.and_then(|()| pins.check()) else { return };
        let lock = file_id(&self.path().join("LOCK")).ok().flatten();
        let mut watch = self.fault_watch();
        let was_deleted = std::mem::replace(&mut watch.is_deleted, is_deleted);
        watch.own_lock = watch.own_lock.or(lock);
        let owner = watch.owner;
        let holds_lock = watch.own_lock == lock;
        drop(watch);
        let updated = match owner {
            // A directory that is being emptied must get no new file.
            Some(owner) if is_deleted && log_dir.join(NEWEST_FILE).exists() => {
                owner.mark(self.path(), holds_lock)
            }
            _ if was_deleted && !is_deleted => replaced::unmark(self.path()),
            _ => return,
        };
        let had_failed =
            std::mem::replace(&mut self.fault_watch().has_mark_failed, updated.is_err());
        if !had_failed && let Err(error) = updated {
            tracing::error!(%error, "cannot update the file `replaced`; do not start the node on a copy of its data directory");
        }
    }

    /// Notes that one of the driver's checks has begun to hang, or that such a check has finished.
    pub fn note_hung_check(&self, hangs: bool) {
        let mut watch = self.fault_watch();
        watch.hung_checks = watch.hung_checks.saturating_add_signed(if hangs { 1 } else { -1 });
    }

    /// Notes the outcome of a probe, which a driver makes while nothing else is written.
    pub fn note_probe(&self, outcome: &io::Result<()>) {
        self.fault_watch().probed(outcome);
    }

    /// Rejects an operation that a quorum may rely on if the directory is deleted. The open files would still accept it.
    pub(crate) fn check_directory(&self, id: u64, op: &StoreOp) -> Result<(), Refusal> {
        if !self.fs.pins.is_replaced() {
            return Ok(());
        }
        match op {
            StoreOp::Write { .. }
            | StoreOp::Merge { .. }
            | StoreOp::WriteBack { .. }
            | StoreOp::Promise { .. }
            | StoreOp::AdoptPromise { .. }
            | StoreOp::PromiseAhead { .. }
            | StoreOp::PersistHint { .. } => return Err(Refusal::LogFailed),
            // These let the node keep coordinating. Losing them is safe, because it then restarts as a new incarnation.
            StoreOp::ReserveClock { .. } | StoreOp::SaveNotes { .. } => {
                let permitted = &mut self.fault_watch().permitted;
                permitted.truncate(MAX_PERMITTED - 1);
                permitted.push_front(id);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns a check for the writes that have completed. It fails those that were in flight when the directory was deleted.
    pub(crate) fn completion_check(&self) -> impl Fn(u64, PutOutcome) -> PutOutcome + use<> {
        let permitted = self.fs.pins.is_replaced().then(|| self.fault_watch().permitted.clone());
        move |id, outcome| match &permitted {
            Some(ids) if !ids.contains(&id) => PutOutcome::Refused(Refusal::LogFailed),
            _ => outcome,
        }
    }

    /// The most severe fault of the disk, given whether the node finds that it `hangs`. This never blocks.
    #[must_use]
    pub fn disk_fault(&self, hangs: bool) -> Option<DiskFault> {
        let poison = self.store().poisoned();
        let of_hints = self.hints().poisoned().map(|it| DiskFault::HintLogFailed(cause_of(&it)));
        let watch = self.fault_watch();
        match poison {
            _ if self.fs.pins.is_replaced() => Some(DiskFault::Deleted),
            Some(error) => Some(DiskFault::LogFailed(cause_of(&error))),
            None if hangs || watch.hung_checks > 0 => Some(DiskFault::Hung),
            None => {
                let of_segments = watch.missing_segment.clone().map(DiskFault::SegmentDeleted);
                watch.rejection().map(DiskFault::Rejecting).or(of_hints).or(of_segments)
            }
        }
    }

    pub(crate) fn fault_watch(&self) -> MutexGuard<'_, FaultWatch> {
        self.fault_watch.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether writes count as rejected after each check, given whether one has failed and the log's last sequence number.
    fn verdicts<const N: usize>(is_full: bool, checks: [(bool, u64); N]) -> [bool; N] {
        let mut watch = FaultWatch::default();
        checks.map(|(has_failed, last_seq)| {
            if has_failed {
                watch.write_failed(&LogError::NoSpace);
            }
            watch.check_writes(last_seq, is_full);
            watch.rejection().is_some()
        })
    }

    #[test]
    fn repeated_failures_are_a_fault_until_writes_succeed() {
        let checks = [(true, 1), (true, 1), (false, 1), (true, 2), (false, 3)];
        assert_eq!(verdicts(false, checks), [false, true, true, true, false]);
    }

    #[test]
    fn single_failures_and_a_full_disk_are_no_fault() {
        assert_eq!(verdicts(false, [(true, 1), (false, 1), (true, 2), (true, 3)]), [false; 4]);
        assert_eq!(verdicts(true, [(true, 1); 4]), [false; 4]);
    }

    #[test]
    fn failed_probes_are_a_fault_until_a_probe_or_a_write_succeeds() {
        let mut watch = FaultWatch::default();
        let mut is_fault_after = |is_stored: bool, last_seq| {
            watch.probed(&is_stored.then_some(()).ok_or(ErrorKind::ReadOnlyFilesystem.into()));
            watch.check_writes(last_seq, false);
            watch.rejection().is_some()
        };
        let probes = [(false, 0), (false, 0), (true, 0), (false, 0), (false, 0), (false, 1)];
        let verdicts = probes.map(|(is_stored, last_seq)| is_fault_after(is_stored, last_seq));
        assert_eq!(verdicts, [false, true, false, false, true, false]);
    }

    #[test]
    fn inodes_are_low_if_few_are_free_both_in_number_and_in_share() {
        let judged = [(0, 100), (9, 100), (10, 100), (1_000, 1 << 20)]
            .map(|(free, total)| judge_inodes(free, total));
        assert_eq!(judged, [Fullness::Full, Fullness::Low, Fullness::Ample, Fullness::Ample]);
    }
}
