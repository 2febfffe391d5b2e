//! Opens a data directory and builds its node.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::Arc,
    time::Duration,
};

use quorate_layout::{Epoch, Layout};
use quorate_node::{
    ClusterId, Level, Limits, Node, NodeConfig, NodeOptions, Now, Process, RequestSettings,
};
use quorate_quorum::Quorum;
use quorate_record::{NodeId, Timestamp};
use quorate_storage::{
    ClusterNote, DEFAULT_MAX_PROMISES, HintsRecovered, Meta, Recovered, StoreCapacity, SyncPolicy,
    fs::{Fs, create_dir_durably},
};

use crate::{
    DataDir, Local, LocalOptions, OpenError, Opened, backup,
    layout_file::{self, Initial, Stored},
    level_file,
    log_holds::LogHolds,
    migration,
    pinned_fs::PinnedFs,
    purges::Purges,
    replaced::Owner,
};

/// The clock ceiling is a second ahead. It is further ahead only if clocks are wrong, and waiting would not help then.
const MAX_CEILING_WAIT: Duration = Duration::from_millis(1_100);

/// The settings of a node. Everything else comes from its data directory.
#[derive(Clone, Debug)]
pub struct StartConfig {
    /// The node's id.
    pub id: NodeId,
    /// The configured layout, which need not contain this node. It must be the cluster's initial
    /// layout, unless the data directory has a later one or `fingerprint` is set.
    pub founding: Layout,
    /// The fingerprint of the cluster's initial layout, which identifies the cluster, as reported
    /// by a member.
    pub fingerprint: Option<u64>,
    /// The cluster's current layout and its epoch number, as reported by a member. It is used only
    /// if the data directory has no saved layout.
    pub reported_epoch: Option<Epoch>,
    /// The address at which peers reach the node.
    pub addr: Option<String>,
    /// The identity of this process, which lets peers detect two processes running as the same
    /// node.
    pub process: Process,
    /// A random number, which the node proposes as the cluster id if the directory has none.
    pub proposed_cluster_id: u64,
    /// The options of the store and the hint queue.
    pub files: LocalOptions,
    /// The maximum number of stored promises. A promise is a replica's commitment, made for a
    /// conditional write, to reject older writes of a key.
    pub max_promises: usize,
    /// Overrides for the size limits of the store and the hint queue. They take precedence over the
    /// defaults and over `max_promises`.
    pub store_limits: BTreeMap<StoreCapacity, usize>,
    /// See [`NodeConfig::options`].
    pub options: NodeOptions,
    /// See [`NodeConfig::requests`].
    pub requests: RequestSettings,
    /// See [`NodeConfig::limits`].
    pub limits: Limits,
    /// See [`NodeConfig::has_fast_path`].
    pub has_fast_path: bool,
    /// See [`NodeConfig::suspend_after`].
    pub suspend_after: Option<Duration>,
    /// The memory for the index of keys and hints, in bytes. Beyond it, new keys are rejected. `None` for no limit.
    pub max_key_memory_bytes: Option<u64>,
    /// Blocks the thread. With it, a node that may have a follower starts only when its versions are no longer ahead of its clock.
    pub sleep: Option<fn(Duration)>,
}

/// A node that has just started, with its data directory.
pub struct Started {
    /// The node. It may already have outputs for the caller to execute.
    pub node: Node,
    /// The open data directory.
    pub data_dir: DataDir,
    /// The fingerprint of the cluster's initial layout.
    pub fingerprint: u64,
    /// The result of recovering the store.
    pub store_found: Recovered,
    /// The result of recovering the hint queue.
    pub hints_found: HintsRecovered,
}

/// Why a node cannot start on a data directory.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory was upgraded by a newer release, to a feature level that this release
    /// does not support.
    #[error(
        "the upgrade of the cluster to a later version is finished: its data has level {reached}, and this binary supports \
         level {}; start the later version",
        Level::NEWEST
    )]
    TooNew {
        /// The feature level of the data directory.
        reached: Level,
    },
    /// The data directory was restored from a backup of a one-node cluster, but the node is configured as a member of a larger one.
    /// It would be its own majority, and serve clients without the others.
    #[error(
        "the directory was restored from a backup of a one-node cluster, but other members are configured; start with an empty \
         data directory to rebuild the node from them, or list only this node in the configuration to run that cluster"
    )]
    RestoredAlone,
    /// A directory of release 0.1 could not be migrated. No data is lost, and the next start tries again.
    #[error("cannot migrate the directory from release 0.1")]
    Migration(#[source] io::Error),
    /// The file `layout` is unreadable.
    #[error("cannot read the file `layout`")]
    Layout(#[source] io::Error),
    /// The directory belongs to another node or cluster, or its logs are unreadable.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A file system operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl StartConfig {
    /// Returns the default settings. Requests default to a sloppy quorum with the N, R and W of
    /// `founding`.
    #[must_use]
    pub fn new(id: NodeId, founding: Layout, process: Process, files: LocalOptions) -> Self {
        let quorum = Quorum::new(founding.n(), founding.r(), founding.w(), true);
        Self {
            id,
            fingerprint: None,
            reported_epoch: None,
            addr: None,
            process,
            proposed_cluster_id: process.instance().number(),
            files,
            max_promises: DEFAULT_MAX_PROMISES,
            store_limits: BTreeMap::new(),
            options: NodeOptions { write_quorum: founding.w(), ..NodeOptions::default() },
            requests: RequestSettings::new(quorum.expect("a layout has a valid quorum")),
            limits: Limits::default(),
            has_fast_path: true,
            suspend_after: None,
            max_key_memory_bytes: None,
            sleep: None,
            founding,
        }
    }

    fn use_quorums_of(&mut self, layout: &Layout) {
        let quorum = Quorum::new(layout.n(), layout.r(), layout.w(), self.requests.quorum.sloppy());
        self.requests.quorum = quorum.expect("a layout has a valid quorum");
        self.options.write_quorum = layout.w();
    }
}

/// Opens or creates the data directory `dir`, recovers it, and builds the node.
///
/// The caller must keep other processes out of the directory. `on_progress` is called whenever there may be new
/// [completions](DataDir::completions).
///
/// # Errors
/// [`StartError`].
pub fn start(
    fs: Arc<dyn Fs>,
    dir: &Path,
    mut config: StartConfig,
    clock: impl Fn() -> Now,
    on_progress: impl Fn() + Clone + Send + Sync + 'static,
) -> Result<Started, StartError> {
    let id = config.id;
    let mut ring = config.founding.ring();
    let pinned = Arc::new(PinnedFs::new(fs));
    let fs = Arc::clone(&pinned) as Arc<dyn Fs>;
    create_dir_durably(&*fs, dir)?;
    let mut levels = level_file::open(&*fs, dir)?;
    let meta = Meta::read(&*fs, dir).map_err(OpenError::from)?;
    let stored = meta.map(|_| layout_file::read(Arc::clone(&fs), dir, levels)).transpose()?;
    let restore = backup::read_restore(Arc::clone(&fs), dir)?;
    // Only a founder that is still in the initial layout takes that layout from its configuration.
    let has_own_layout = restore.is_some()
        || match &stored {
            Some(Stored::State(state)) => state.epoch.number > 0 || !state.is_member(id),
            Some(Stored::Lost) => true,
            Some(Stored::Absent) | None => false,
        };
    let own_fingerprint = meta.filter(|_| has_own_layout).map(|meta| meta.cluster);
    let fingerprint = config.fingerprint.or(own_fingerprint).unwrap_or(ring.fingerprint());
    let is_founding = fingerprint == ring.fingerprint();
    // The node may have forgotten a vote on a layout change, so it must not count toward quorums
    // until it is rebuilt.
    if stored == Some(Stored::Lost) {
        tracing::error!(
            "the file `layout` is missing or damaged, and with it the vote of this node on layout changes; the node is rebuilt from \
             its peers before it counts toward quorums"
        );
        Local::renew(&*fs, dir, 0, clock().wall_ms)?;
        let _ = fs.remove(&dir.join("layout")); // it may be missing
    }
    let opened = Local::open_in(
        Arc::clone(&fs),
        dir,
        id,
        fingerprint,
        &config.files,
        clock().wall_ms,
        on_progress,
    )?;
    log_recovery(&opened);
    let has_other_members = match &config.reported_epoch {
        Some(epoch) => epoch.members().iter().any(|member| *member != id),
        None => config.founding.nodes().len() > 1,
    };
    let initial = match config.reported_epoch.take() {
        Some(epoch) => Initial::Reported(epoch),
        None if is_founding => Initial::Founding(config.founding.clone()),
        None => Initial::Unknown(config.founding.clone()),
    };
    let (mut layout_file, layout) = layout_file::open(Arc::clone(&fs), dir, id, initial)?;
    if !is_founding {
        ring = layout.epoch.before.ring();
        config.use_quorums_of(&layout.epoch.before);
    }
    let cluster = match ClusterNote::try_read(&*fs, dir)? {
        Some(ClusterNote { id, is_confirmed: true }) => ClusterId::confirmed(id),
        Some(ClusterNote { id, is_confirmed: false }) => ClusterId::provisional(id),
        None => ClusterId::from_random(config.proposed_cluster_id),
    };
    let has_layout_of_backup = restore.as_ref().is_some_and(|it| it.epoch == layout.epoch.number);
    let is_newly_restored = has_layout_of_backup && !cluster.is_confirmed();
    if is_newly_restored && has_other_members && layout.epoch.members() == [id].into() {
        return Err(StartError::RestoredAlone);
    }

    let has_layout_file = fs.open(&dir.join("layout")).is_ok();
    if levels.reached < Level::OLDEST {
        // A vote that is lost must stay lost, and one that was never cast must not look like that afterward.
        let needs_file = !has_layout_file && stored != Some(Stored::Lost);
        let save_layout = || if needs_file { layout_file.write(&layout.encode()) } else { Ok(()) };
        levels = migration::migrate(&*fs, dir, levels, &opened.local.hints, save_layout)
            .map_err(StartError::Migration)?;
    } else if has_layout_file {
        // A failure is safe: this is repeated before the node votes.
        let _ = Meta::raise_version(&*fs, dir);
    }
    let layout_file = (layout_file, layout.encode());

    let is_alone = layout.epoch.members() == [id].into();

    let mut node = NodeConfig::new(opened.writer, ring);
    // With a relaxed `sync`, the truncated frames may have been acknowledged.
    let has_lost_nothing = opened.notes.counted == opened.writer.incarnation
        && config.files.store.log.sync == SyncPolicy::Always;
    node.continues_log_of = meta.filter(|_| has_lost_nothing).map(|it| it.incarnation);
    node.ceiling = opened.ceiling();
    node.damaged_segments = opened.damaged_segments();
    let Opened { local, notes, store_found, hints_found, .. } = opened;
    node.notes = notes;
    node.hints = local.hints.summary();
    node.levels = levels;
    node.layout = Some(layout);
    node.addr = config.addr;
    let restored_node = restore.is_some().then_some(id);
    node.restore = restore;
    node.identity = Some((config.process, cluster));
    node.options = config.options;
    node.requests = config.requests;
    node.limits = config.limits;
    node.has_fast_path = config.has_fast_path;
    node.suspend_after = config.suspend_after;
    let saved = LogHolds::decode(store_found.notes.as_deref().unwrap_or_default());
    let (holds, saved) = saved.map_err(OpenError::from)?;
    // Versions continue at the ceiling. After a quick restart, writes would be dated later than their acknowledgements.
    // A node with peers cannot know whether they have a follower: it may be new, or may have been down while that ran.
    let ahead = Duration::from_millis((node.ceiling.wall_ms() + 1).saturating_sub(clock().wall_ms));
    if let Some(sleep) = config.sleep.filter(|_| holds.was_followed || !is_alone) {
        sleep(ahead.min(MAX_CEILING_WAIT));
    }
    // Recovery may have taken seconds, which must not count against the time that the node gives its peers to connect.
    let node = Node::start(node, clock());

    local.store.expect_promises();
    local.store.set_max_promises(config.max_promises);
    for (capacity, limit) in config.store_limits {
        local.store.capacities().set(capacity, limit);
        local.hints.capacities().set(capacity, limit);
    }
    let mut data_dir = DataDir::new(local, pinned, dir, layout_file);
    data_dir.restored_node = restored_node;
    let meta = Meta { node: id, cluster: fingerprint, incarnation: node.writer().incarnation };
    data_dir.fault_watch().owner = Some(Owner { meta, cluster });
    data_dir.space().max_key_memory_bytes = config.max_key_memory_bytes;
    data_dir.log_holds = holds.into();
    if store_found.notes.is_some() {
        data_dir.purges = Purges::decode(saved).map_err(OpenError::from)?.0.into();
    }
    Ok(Started { node, data_dir, fingerprint, store_found, hints_found })
}

impl Opened {
    /// The highest clock ceiling that was persisted.
    pub(crate) fn ceiling(&self) -> Timestamp {
        self.store_found.clock_ceiling.unwrap_or(Timestamp::ZERO)
    }

    pub(crate) fn damaged_segments(&self) -> u64 {
        let damages = self.store_found.damages.iter();
        damages.map(|damage| damage.segment).collect::<BTreeSet<u64>>().len() as u64
    }
}

fn log_recovery(opened: &Opened) {
    let records = opened.store_found.records;
    let hints = opened.local.hints.stats().hints;
    tracing::info!(records, hints, "recovered");
    if opened.notes.counted != opened.writer.incarnation {
        tracing::info!(
            "the data directory is new or incomplete: waiting for the other replicas before serving reads"
        );
    }
    let truncated_bytes = opened.truncated_bytes();
    if truncated_bytes > 0 {
        tracing::warn!(
            truncated_bytes,
            "truncated the end of a log: an unfinished write, or damage in its last batch"
        );
    }
    for damage in opened.damages() {
        tracing::error!(
            ?damage,
            "a log is damaged; its records are fetched from the other replicas"
        );
    }
    for (path, why) in &opened.store_found.bad_snapshots {
        tracing::error!(path = %path.display(), %why, "a snapshot cannot be read");
    }
}

#[cfg(test)]
mod tests {
    use std::{
        assert_matches,
        time::{Duration, Instant},
    };

    use quorate_layout::LayoutNode;
    use quorate_node::{
        Command, Input, Instance, Output, ReadCommand, Refusal, StoreOp, StoreResult,
    };
    use quorate_record::{Hint, HintKind, Key, Record, Version};
    use quorate_ring::RingNode;
    use quorate_storage::{
        HintLogOptions, LevelNote, RealFs, StoreOptions,
        fault::{Fault, FaultFs, FaultKind},
    };

    use super::*;
    use crate::disk_fault::DiskFault;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an instant has no other source")]
    fn a_slow_recovery_does_not_shorten_the_wait_for_peers() {
        let dir = tempfile::tempdir().unwrap();
        let ids = ["n1", "n2", "n3"];
        let ids = ids.map(|id| NodeId::new(id).unwrap());
        let nodes = ids.map(|id| LayoutNode::new(RingNode::new(id))).into();
        let layout = Layout::new(nodes, 8, 3, 2, 2).unwrap();
        let process = Process::new(Instance::new(1), None);
        let config = StartConfig::new(ids[0], layout, process, LocalOptions::default());
        let before = Instant::now();
        let clock = || {
            let seconds = if dir.path().join("log").exists() { 60 } else { 0 };
            let wall_ms = 1_800_000_000_000 + seconds * 1_000;
            Now { instant: before + Duration::from_secs(seconds), wall_ms }
        };
        let mut node = start(Arc::new(RealFs), dir.path(), config, clock, || {}).unwrap().node;
        let mut is_attempted = |request, now| {
            let command = Command::Read(ReadCommand::new(Key::new("cat").unwrap()));
            node.handle_input(Input::Command { request, command: Box::new(command) }, now);
            let outputs: Vec<_> = std::iter::from_fn(|| node.poll_output()).collect();
            outputs.iter().any(|output| matches!(output, Output::Reply { .. }))
        };
        assert!(!is_attempted(1, clock()));
        let later = Now { instant: clock().instant + Duration::from_secs(3), ..clock() };
        assert!(is_attempted(2, later), "without its peers, the read fails");
    }

    const DIR: &str = "/data";

    fn start_on(fs: &FaultFs) -> Result<Started, StartError> {
        start_in(Arc::new(fs.clone()), Path::new(DIR))
    }

    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn start_in(fs: Arc<dyn Fs>, dir: &Path) -> Result<Started, StartError> {
        let ids = ["n1", "n2"].map(|name| NodeId::new(name).unwrap());
        let nodes = ids.map(|id| LayoutNode::new(RingNode::new(id)));
        let founding = Layout::new(nodes.into(), 8, 2, 1, 2).unwrap();
        let store = StoreOptions::new(quorate_ring::token);
        let mut files = LocalOptions { store, hints: HintLogOptions::default() };
        for log in [&mut files.store.log, &mut files.hints.log] {
            log.drive = quorate_storage::Drive::Manual;
            log.prepare_ahead_bytes = 0;
        }
        let config =
            StartConfig::new(ids[0], founding, Process::new(Instance::new(1), None), files);
        let now = Now { instant: Instant::now(), wall_ms: 1_700_000_000_000 };
        start(fs, dir, config, || now, || {})
    }

    #[test]
    fn nothing_is_stored_in_a_directory_that_replaces_the_own_between_two_checks() {
        let root = tempfile::tempdir().unwrap();
        let [dir, aside] = ["data", "aside"].map(|name| root.path().join(name));
        let Started { node, data_dir, .. } = start_in(Arc::new(RealFs), &dir).unwrap();
        let version = Version { timestamp: Timestamp::from_wall_ms(1), writer: node.writer() };
        let key = |id: u64| Key::new(id.to_string()).unwrap();
        let stores = |id| {
            let store = data_dir.store();
            let record = Record::live(version, vec![1_u8; 900_000]);
            store.apply(id, key(id), record).and_then(|()| store.sync()).is_ok()
        };
        let saves_level = || {
            let op = StoreOp::SaveLevels { levels: quorate_node::Levels::of_new_directory() };
            data_dir.execute(0, op) == Some(StoreResult::Written(Ok(()).into()))
        };
        assert!(stores(1));
        data_dir.check_replacement();

        std::fs::rename(&dir, &aside).unwrap();
        RealFs.create_dir_all(&dir.join("log")).unwrap();
        RealFs.create(&dir.join("log/newest")).unwrap();
        assert!(!saves_level());
        let rejected = (2..50).find(|id| !stores(*id)).expect("no segment can be started");
        assert!(RealFs.list(&dir).unwrap().is_empty());
        assert_eq!(RealFs.list(&dir.join("log")).unwrap(), ["newest"]);

        std::fs::remove_dir_all(&dir).unwrap();
        std::fs::rename(&aside, &dir).unwrap();
        assert!(saves_level());
        drop((node, data_dir));
        let restarted = start_in(Arc::new(RealFs), &dir).unwrap().data_dir;
        assert!((1..rejected).all(|id| restarted.store().get(&key(id)).unwrap().is_some()));
    }

    #[test]
    fn a_replaced_or_deleted_active_segment_is_a_disk_fault_and_marks_the_directory() {
        for (restarts, is_copied) in [(false, false), (false, true), (true, false), (true, true)] {
            let root = tempfile::tempdir().unwrap();
            let [dir, copy] = ["data", "copy"].map(|name| root.path().join(name));
            let Started { node, mut data_dir, .. } = start_in(Arc::new(RealFs), &dir).unwrap();
            data_dir.check_replacement();
            let version = Version { timestamp: Timestamp::from_wall_ms(1), writer: node.writer() };
            let key = Key::new("cat").unwrap();
            let record = Record::tombstone(version);
            data_dir.store().apply(1, key, record).unwrap();
            data_dir.store().sync().unwrap();
            if restarts {
                drop((node, data_dir));
                data_dir = start_in(Arc::new(RealFs), &dir).unwrap().data_dir;
                data_dir.check_replacement();
            }
            assert_eq!(data_dir.disk_fault(false), None);

            let segment = dir.join("log/0000000000000001.qlog");
            if is_copied {
                std::fs::write(&copy, "older").unwrap();
                std::fs::rename(&copy, &segment).unwrap();
            } else {
                std::fs::remove_file(&segment).unwrap();
            }
            data_dir.check_replacement();
            assert_eq!(data_dir.disk_fault(false), Some(DiskFault::Deleted));
            assert!(dir.join("replaced").exists());
        }
    }

    #[test]
    fn no_write_succeeds_once_the_directory_is_deleted_even_before_the_next_check() {
        for is_hint in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path().join("data");
            let Started { node, data_dir, .. } = start_in(Arc::new(RealFs), &dir).unwrap();
            let write = |ms| {
                let timestamp = Timestamp::from_wall_ms(ms);
                let record = Record::tombstone(Version { timestamp, writer: node.writer() });
                let key = Key::new("cat").unwrap();
                let target = NodeId::new("n2").unwrap();
                let kind = HintKind::BEST_EFFORT;
                let horizon = Timestamp::ZERO;
                if is_hint {
                    StoreOp::PersistHint { hint: Hint { target, key, record, kind, added_ms: 1 } }
                } else {
                    StoreOp::Merge { key, record, horizon }
                }
            };
            let outcome = |id, op| {
                assert_eq!(data_dir.execute(id, op), None);
                data_dir.store().sync().and_then(|()| data_dir.hints().sync()).unwrap();
                data_dir.completions().find(|it| it.0 == id).unwrap().1
            };
            let written = |result: Result<(), Refusal>| StoreResult::Written(result.into());
            assert_eq!(outcome(1, write(1)), written(Ok(())));
            data_dir.check_replacement();

            std::fs::remove_dir_all(&dir).unwrap();
            assert_eq!(outcome(2, write(2)), written(Err(Refusal::LogFailed)));
            assert_eq!(data_dir.disk_fault(false), Some(DiskFault::Deleted));
            let ceiling = Timestamp::from_wall_ms(1_800_000_000_000);
            assert_eq!(outcome(3, StoreOp::ReserveClock { ceiling }), written(Ok(())));
        }
    }

    #[test]
    fn a_failed_hint_log_is_a_disk_fault() {
        let fs = FaultFs::new();
        let Started { node, data_dir, .. } = start_on(&fs).unwrap();
        let version = Version { timestamp: Timestamp::from_wall_ms(1), writer: node.writer() };
        let fault_after_hint = |key: &'static str| {
            let target = NodeId::new("n2").unwrap();
            let key = Key::new(key).unwrap();
            let record = Record::tombstone(version);
            let kind = HintKind::BEST_EFFORT;
            data_dir.hints().add(1, &Hint { target, key, record, kind, added_ms: 1 }).unwrap();
            drop(data_dir.hints().sync());
            data_dir.disk_fault(false)
        };
        assert_eq!(fault_after_hint("cat"), None);
        let at = fs.operations();
        fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: 0 }));
        assert_matches!(fault_after_hint("dog"), Some(DiskFault::HintLogFailed(_)));
    }

    /// Starts on copies of `fs`, with one I/O error at each operation in turn. Checks each node that starts anyway or at the
    /// next attempt.
    fn with_each_error(fs: &FaultFs, check: impl Fn(&Node, &FaultFs)) {
        for operation in 0.. {
            let fs = fs.fork();
            let at = fs.operations() + operation;
            fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: false, seed: at }));
            let started = start_on(&fs);
            if fs.operations() <= at {
                return assert!(operation > 10 && started.is_ok());
            }
            check(&started.or_else(|_| start_on(&fs)).unwrap().node, &fs);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_read_error_is_not_taken_for_a_missing_level_or_cluster_file() {
        let fs = FaultFs::new();
        let dir = Path::new(DIR);
        let newest = Level::NEWEST;
        drop(start_on(&fs).unwrap());
        level_file::save(&fs, dir, quorate_node::Levels::new(newest, newest)).unwrap();
        ClusterNote { id: 7, is_confirmed: true }.write(&fs, dir).unwrap();
        with_each_error(&fs, |node, _| {
            assert_eq!((node.level(), node.cluster_id()), (newest, Some(ClusterId::confirmed(7))));
        });
    }

    #[test]
    fn a_read_error_does_not_make_a_new_directory_look_old() {
        with_each_error(&FaultFs::new(), |_, fs| {
            let note = LevelNote::read(fs, Path::new(DIR)).unwrap();
            assert_eq!(note.founded, Level::NEWEST.number());
        });
    }
}
