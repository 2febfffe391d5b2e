//! Opens the files of a node.

use std::{io, path::Path, sync::Arc};

use quorate_node::{Notes, NotesError};
use quorate_record::{NodeId, Writer};
use quorate_ring::Ring;
use quorate_storage::{
    Damage, HintLog, HintLogOptions, HintsRecovered, Meta, MetaError, OpenError as LogOpenError,
    Recovered, Store, StoreOptions,
    fs::{Fs, create_dir_durably},
};

use crate::{Local, log_holds::LogHolds, purges::Purges};

/// The directory of the hint queue, in the data directory.
pub const HINTS_DIR: &str = "hints";

/// A marker file that declares the cluster new. It is removed once the node has recorded that fact
/// in its persisted state.
const NEW_CLUSTER_FILE: &str = "new-cluster";

/// The storage options of a node.
#[derive(Clone, Debug)]
pub struct LocalOptions {
    /// The options of the record store.
    pub store: StoreOptions,
    /// The options of the hint queue.
    pub hints: HintLogOptions,
}

impl Default for LocalOptions {
    /// The storage engine's defaults, plus the settings that anti-entropy needs.
    fn default() -> Self {
        let mut store = StoreOptions::new(quorate_ring::token);
        store.sketch_cells = quorate_node::MAX_CELLS;
        Self { store, hints: HintLogOptions::default() }
    }
}

/// Why the files of a node could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory belongs to another node or cluster, or its `meta` file is missing or
    /// unreadable.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The records or the hints cannot be read.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// The node's persisted state (its [`Notes`]) cannot be decoded.
    #[error(transparent)]
    Notes(#[from] NotesError),
}

/// The open files of a node, with the results of recovery.
pub struct Opened {
    /// The store and the hint queue.
    pub local: Local,
    /// The node id and incarnation that go into the versions of this node's writes.
    pub writer: Writer,
    /// The node's persisted state, such as its purge horizon and whether it counts toward quorums.
    pub notes: Notes,
    /// The result of recovering the store.
    pub store_found: Recovered,
    /// The result of recovering the hint queue.
    pub hints_found: HintsRecovered,
}

impl Local {
    /// Opens the files of `node` in `dir`, and creates the directory if it does not exist.
    ///
    /// If the directory is new, or its store may have lost data, the node starts a new incarnation.
    /// The incarnation number is based on `wall_ms`, the current time in milliseconds since the
    /// Unix epoch.
    ///
    /// `on_progress` is called whenever there may be [completions](crate::DataDir::completions).
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        node: NodeId,
        ring: &Ring<NodeId>,
        options: &LocalOptions,
        wall_ms: u64,
        on_progress: impl Fn() + Clone + Send + Sync + 'static,
    ) -> Result<Opened, OpenError> {
        Self::open_in(fs, dir, node, ring.fingerprint(), options, wall_ms, on_progress)
    }

    /// Like [`open`](Self::open), for the cluster with this fingerprint.
    pub(crate) fn open_in(
        fs: Arc<dyn Fs>,
        dir: &Path,
        node: NodeId,
        fingerprint: u64,
        options: &LocalOptions,
        wall_ms: u64,
        on_progress: impl Fn() + Clone + Send + Sync + 'static,
    ) -> Result<Opened, OpenError> {
        // Incarnations are numbered by their wall-clock start time, so later ones are greater.
        let wanted = Meta { node, cluster: fingerprint, incarnation: wall_ms };
        let mut meta = Meta::open(&*fs, dir, wanted)?;
        let options = &crate::space::fit_to_disk(options, &*fs, dir);
        let before = meta.incarnation;
        let progress = Box::new(on_progress.clone());
        // The lost data may include the clock ceiling, and wall clocks can go backward, so only a
        // new incarnation is sure never to issue a version twice. It does not count toward quorums
        // until the lost data has been rebuilt.
        let mut begin_another_life = || {
            if meta.incarnation == before {
                meta = meta.renew(&*fs, dir, wall_ms).map_err(io::Error::other)?;
            }
            Ok(())
        };
        let (store, store_found) = Store::open_guarded(
            Arc::clone(&fs),
            dir,
            &options.store,
            progress,
            &mut begin_another_life,
        )?;
        let new_cluster_file = dir.join(NEW_CLUSTER_FILE);
        let (holds, (purges, mut notes)) = match &store_found.notes {
            Some(bytes) => {
                // Best effort: the notes have replaced the marker.
                let _ = fs.remove(&new_cluster_file);
                let (holds, bytes) = LogHolds::decode(bytes)?;
                store.spare_log_after(holds.spared_after(), None);
                (holds, Purges::decode(bytes)?)
            }
            None => (LogHolds::default(), (Purges::default(), first_notes(&store_found, before))),
        };
        purges.repeat(&store);
        let is_first_start = store_found.notes.is_none() && notes.counted == 0;
        let is_new_cluster = notes.is_new_cluster(Writer { node, incarnation: before })
            || (is_first_start && fs.open(&new_cluster_file).is_ok());
        let is_complete = store_found.damages.is_empty() && !store_found.is_doubtful;
        // A torn write at the end of the log was never acknowledged, so the node still counts.
        if notes.counted == before && is_complete {
            notes.counted = meta.incarnation;
        }
        if is_new_cluster && is_complete {
            notes.lives.insert(node, meta.incarnation);
        }
        // Write the notes before anything else, so that a later start does not mistake this node
        // for one from a release without notes. If the disk is full, the next start retries.
        let _ =
            store.keep_notes(0, notes.horizon, &[holds.encode(), purges.encode(&notes)].concat());
        let (hint_log, hints_found) =
            HintLog::open(fs, &dir.join(HINTS_DIR), &options.hints, Box::new(on_progress))?;
        let local = Local { store, hints: hint_log };
        let writer = Writer { node, incarnation: meta.incarnation };
        Ok(Opened { local, writer, notes, store_found, hints_found })
    }

    /// Records an operator's declaration that the cluster is new. Call it before
    /// [`open`](Self::open). Returns `false` and changes nothing if `dir` already contains a node's
    /// data.
    ///
    /// The declaration is persistent, so it need not be repeated if the node stops before the
    /// cluster has formed.
    ///
    /// # Errors
    /// Any file system error.
    pub fn declare_new_cluster(fs: &dyn Fs, dir: &Path) -> io::Result<bool> {
        create_dir_durably(fs, dir)?;
        let has_log = fs.list(&dir.join("log")).is_ok_and(|names| !names.is_empty());
        if has_log || fs.list(dir)?.iter().any(|name| name == "meta") {
            return Ok(false);
        }
        fs.create(&dir.join(NEW_CLUSTER_FILE))?.sync_data()?;
        fs.sync_dir(dir)?;
        Ok(true)
    }

    /// Makes the node start a new incarnation, with a number greater than `above`, the next time
    /// its data directory is opened. The directory must not be open during this call.
    ///
    /// # Errors
    /// [`MetaError`].
    pub fn renew(fs: &dyn Fs, dir: &Path, above: u64, wall_ms: u64) -> Result<(), OpenError> {
        if let Some(meta) = Meta::read(fs, dir)? {
            let incarnation = meta.incarnation.max(above);
            Meta { incarnation, ..meta }.renew(fs, dir, wall_ms)?;
        }
        Ok(())
    }
}

/// Returns the initial persisted state (`Notes`) for a node that has none. Either the node is new,
/// or its data comes from a release that did not persist this state, in which case it already
/// counts toward quorums.
fn first_notes(found: &Recovered, incarnation: u64) -> Notes {
    let is_old = found.records > 0 || found.clock_ceiling.is_some();
    let counted = if is_old { incarnation } else { 0 };
    Notes { counted, ..Notes::default() }
}

impl Opened {
    /// The number of bytes truncated from the ends of the logs, because of unfinished writes or a
    /// damaged last batch.
    #[must_use]
    pub fn truncated_bytes(&self) -> u64 {
        self.store_found.truncated_bytes + self.hints_found.truncated_bytes
    }

    /// The damage found in the logs. Acknowledged records or hints may have been lost.
    pub fn damages(&self) -> impl Iterator<Item = &Damage> {
        self.store_found.damages.iter().chain(&self.hints_found.damages)
    }
}
