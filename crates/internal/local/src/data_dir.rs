//! The open data directory of a running node.

use std::{
    io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use quorate_layout::{Epoch, EpochState, Layout};
use quorate_node::{Refusal, StoreOp, StoreResult, internal::RecordSizes};
use quorate_record::NodeId;
use quorate_storage::{
    ClusterNote, HintLog, LayoutFile, LogError, Meta, SnapshotError, Store, StoreCapacity,
};

use crate::{
    Local, disk_fault::FaultWatch, execute::rejection, level_file, log_holds::LogHolds,
    pinned_fs::PinnedFs, purges::Purges, space::Space,
};

/// The open data directory of a running node, which executes its [`StoreOp`]s.
pub struct DataDir {
    local: Local,
    pub(crate) fs: Arc<PinnedFs>,
    path: PathBuf,
    /// The file `layout`, and the state that was last written to it.
    layout_file: Mutex<(LayoutFile, Vec<u8>)>,
    /// The node, if its directory was restored from a backup.
    pub(crate) restored_node: Option<NodeId>,
    pub(crate) purges: Mutex<Purges>,
    pub(crate) log_holds: Mutex<LogHolds>,
    pub(crate) space: Mutex<Space>,
    pub(crate) request_measurement: OnceLock<Box<dyn Fn() + Send + Sync>>,
    pub(crate) fault_watch: Mutex<FaultWatch>,
}

/// The kind of thread on which a driver with an event loop should [execute](DataDir::execute) a
/// store operation, depending on how long the operation can block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// On the event loop. The operation never waits for a disk sync. It may have to read from the disk, which
    /// [`DataDir::try_execute`] leaves to another thread.
    Inline,
    /// On a thread that may block, and in order: the operation replaces a small file.
    Files,
    /// On a thread that may block, and one at a time: the operation may read every key.
    Scan,
    /// On a dedicated thread: the operation may rewrite a large part of the store.
    Bulk,
}

impl Lane {
    /// Returns the kind of thread on which `op` should be executed.
    #[must_use]
    pub const fn of(op: &StoreOp) -> Self {
        match op {
            StoreOp::SaveLevels { .. }
            | StoreOp::SaveLayout { .. }
            | StoreOp::SaveClusterId { .. } => Self::Files,
            StoreOp::ListKeys { .. }
            | StoreOp::ReadLog { .. }
            | StoreOp::ReadHistory { .. }
            | StoreOp::ListOpenWork => Self::Scan,
            StoreOp::Forget { .. } => Self::Bulk,
            _ => Self::Inline,
        }
    }
}

impl DataDir {
    pub(crate) fn new(
        local: Local,
        fs: Arc<PinnedFs>,
        path: &Path,
        layout: (LayoutFile, Vec<u8>),
    ) -> Self {
        Self {
            local,
            fs,
            path: path.to_owned(),
            layout_file: Mutex::new(layout),
            restored_node: None,
            purges: Mutex::default(),
            log_holds: Mutex::default(),
            space: Mutex::default(),
            request_measurement: OnceLock::new(),
            fault_watch: Mutex::default(),
        }
    }

    /// The encoded [`EpochState`](quorate_layout::EpochState) that the node last persisted.
    pub(crate) fn saved_layout(&self) -> Vec<u8> {
        self.layout_file.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    /// The records that the node holds as a replica.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.local.store
    }

    /// The view of the index with which the node reserves memory for large values.
    #[must_use]
    pub fn record_sizes(&self) -> RecordSizes {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let record_bytes = self.store().record_sizes();
        RecordSizes {
            of_key: Box::new(move |key| record_bytes(key).map_or(0, size)),
            largest_bytes: size(self.store().largest_record_bytes()),
        }
    }

    /// The hints that the node holds for other replicas.
    #[must_use]
    pub const fn hints(&self) -> &HintLog {
        &self.local.hints
    }

    /// Returns how many times the given size limit of the store or the hint queue has been reached
    /// since the directory was opened.
    #[must_use]
    pub fn times_full(&self, capacity: StoreCapacity) -> u64 {
        self.store().capacities().times_full(capacity)
            + self.hints().capacities().times_full(capacity)
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Assigns the directory of a node that has never held data to the cluster with this
    /// fingerprint. At its next start, the node asks the nodes of `layout` for the current epoch.
    ///
    /// # Errors
    /// Any file system error.
    pub fn assign_to_cluster(&self, fingerprint: u64, layout: Layout) -> io::Result<()> {
        let state = EpochState::untold(Epoch::founding(layout)).encode();
        self.layout_file.lock().unwrap_or_else(PoisonError::into_inner).0.write(&state)?;
        let meta = Meta::read(&*self.fs, &self.path).map_err(io::Error::other)?;
        let meta = Meta { cluster: fingerprint, ..meta.ok_or(io::ErrorKind::NotFound)? };
        meta.renew(&*self.fs, &self.path, 0).map(drop).map_err(io::Error::other)
    }

    /// Executes a store operation. Returns `None` if the result arrives later in
    /// [`completions`](Self::completions), or if the operation has no result. The call blocks
    /// unless the operation belongs to [`Lane::Inline`].
    #[must_use]
    pub fn execute(&self, id: u64, op: StoreOp) -> Option<StoreResult> {
        if let Err(why) = self.check_directory(id, &op) {
            return Some(StoreResult::Written(Err(why).into()));
        }
        match op {
            StoreOp::SaveLevels { levels } => {
                Some(written("level", level_file::save(&*self.fs, &self.path, levels)))
            }
            StoreOp::SaveLayout { state } => {
                let mut layout = self.layout_file.lock().unwrap_or_else(PoisonError::into_inner);
                let saved =
                    self.update_restore(&layout.1, &state).and_then(|()| layout.0.write(&state));
                // From now on, a missing file means that a vote is lost.
                let raise_version =
                    |()| Meta::raise_version(&*self.fs, &self.path).map_err(io::Error::other);
                let saved = saved.map(|()| layout.1 = state).and_then(raise_version);
                Some(written("layout", saved))
            }
            StoreOp::SaveClusterId { id } => {
                if let Some(owner) = &mut self.fault_watch().owner {
                    owner.cluster = id;
                }
                let note = ClusterNote { id: id.number(), is_confirmed: id.is_confirmed() };
                written("cluster", note.write(&*self.fs, &self.path));
                None
            }
            StoreOp::Forget { ranges, limit } => Some(self.forget(&ranges, limit)),
            StoreOp::NotePurge { horizon, at_ms } => {
                self.purges.lock().unwrap_or_else(PoisonError::into_inner).add(horizon, at_ms);
                None
            }
            StoreOp::ReadHistory { start, since, hold } => {
                Some(self.read_history(start, since, hold))
            }
            StoreOp::ListOpenWork => Some(self.list_open_work()),
            StoreOp::ExpireLogHolds { wall_ms } => {
                self.change_holds(|holds| holds.expire(wall_ms));
                None
            }
            StoreOp::SaveNotes { notes } => {
                let mut bytes = self.holds().encode();
                bytes.extend(
                    self.purges.lock().unwrap_or_else(PoisonError::into_inner).encode(&notes),
                );
                rejection(self.store().keep_notes(id, notes.horizon, &bytes))
            }
            op => match self.check_space(&op) {
                Ok(()) => self.local.execute(id, op),
                Err(why) => Some(StoreResult::Written(Err(why).into())),
            },
        }
    }

    /// The ids and results of the writes that have completed since the last call.
    pub fn completions(&self) -> impl Iterator<Item = (u64, StoreResult)> + use<> {
        let completions = self.local.completions(&|error| self.fault_watch().write_failed(error));
        let check = self.completion_check();
        completions.map(move |(id, outcome)| (id, StoreResult::Written(check(id, outcome))))
    }

    fn forget(&self, ranges: &[RangeInclusive<u64>], limit: usize) -> StoreResult {
        // The hints that a suspended node has discarded must stay gone like its records.
        let synced = if limit == usize::MAX {
            self.hints().sync().map_err(SnapshotError::Log)
        } else {
            Ok(())
        };
        StoreResult::Forgotten(synced.and_then(|()| self.store().forget(ranges, limit)).map_err(
            |error| {
                tracing::warn!(%error, "cannot remove records that have moved to other nodes");
                match error {
                    SnapshotError::NoSpace | SnapshotError::Log(LogError::NoSpace) => {
                        Refusal::DiskFull
                    }
                    _ => Refusal::LogFailed,
                }
            },
        ))
    }
}

/// The result of replacing a small file.
fn written(file: &str, result: io::Result<()>) -> StoreResult {
    let result = result.map_err(|error| {
        tracing::warn!(%error, "cannot write the file `{file}`");
        match error.kind() {
            io::ErrorKind::StorageFull => Refusal::DiskFull,
            _ => Refusal::LogFailed,
        }
    });
    StoreResult::Written(result.into())
}
