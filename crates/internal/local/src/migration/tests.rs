use std::{assert_matches, sync::Arc, time::Instant};

use quorate_layout::{Layout, LayoutNode};
use quorate_node::{Instance, Now, Process};
use quorate_record::{Key, Record, Timestamp, Version, Writer};
use quorate_ring::RingNode;
use quorate_storage::{
    Drive,
    fault::{Crash, Fault, FaultFs, FaultKind},
};

use super::*;
use crate::{
    Local, LocalOptions, StartConfig, Started,
    layout_file::{self, Initial, Stored},
};

const WALL_MS: u64 = 1_700_000_000_000;

fn dir() -> &'static Path {
    Path::new("/data")
}

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn layout() -> Layout {
    let nodes = ["n1", "n2", "n3"].map(|it| LayoutNode::new(RingNode::new(id(it))));
    Layout::new(nodes.into(), 8, 3, 2, 2).unwrap()
}

fn options() -> LocalOptions {
    let mut options = LocalOptions::default();
    for log in [&mut options.store.log, &mut options.hints.log] {
        log.drive = Drive::Manual;
        log.segment_bytes = 1 << 16;
    }
    options
}

fn hint(key: &str, kind: HintKind) -> Hint {
    let writer = Writer { node: id("n3"), incarnation: 1 };
    let version = Version { timestamp: Timestamp::from_wall_ms(WALL_MS), writer };
    let key = Key::new(key.to_owned()).unwrap();
    Hint { target: id("n2"), key, record: Record::live(version, "v"), kind, added_ms: WALL_MS }
}

/// A directory at this level with `required` such hints, and one best-effort hint.
fn old_directory(level: Level, required: usize) -> FaultFs {
    let fs = FaultFs::new();
    let shared: Arc<dyn Fs> = Arc::new(fs.clone());
    let ring = layout().ring();
    let opened = Local::open(shared.clone(), dir(), id("n1"), &ring, &options(), WALL_MS, || {});
    let hints = opened.unwrap().local.hints;
    for number in 0..required {
        hints.add(0, &hint(&number.to_string(), HintKind::Owed)).unwrap();
    }
    hints.add(0, &hint("best-effort", HintKind::Courtesy)).unwrap();
    hints.sync().unwrap();
    if level >= LAYOUTS {
        layout_file::open(shared, dir(), id("n1"), Initial::Founding(layout())).unwrap();
    }
    if level > FIRST_LEVEL {
        level_file::save(&fs, dir(), Levels::new(level, level)).unwrap();
    }
    fs
}

#[expect(clippy::disallowed_methods, reason = "any instant will do")]
fn start(fs: &FaultFs) -> Result<Started, StartError> {
    let process = Process::new(Instance::new(1), None);
    let config = StartConfig::new(id("n1"), layout(), process, options());
    let now = Now { instant: Instant::now(), wall_ms: WALL_MS };
    crate::start(Arc::new(fs.clone()), dir(), config, || now, || {})
}

fn pending_writes(started: &Started) -> usize {
    let found = started.data_dir.hints().next(NodeId::of_pending_writes(), None, 1 << 20, 1 << 30);
    found.unwrap().hints.len()
}

fn stored_layout(fs: &FaultFs) -> Stored {
    let levels = level_file::open(fs, dir()).unwrap();
    layout_file::read(Arc::new(fs.clone()), dir(), levels).unwrap()
}

#[test]
fn a_crash_at_any_step_leaves_a_directory_that_migrates() {
    for (level, expected) in [(1, 2), (2, 2), (6, 2), (9, 0)] {
        let old = old_directory(Level::new(level), 2);
        let whole = old.fork();
        let first = whole.operations();
        start(&whole).unwrap();
        for step in 0..whole.operations() - first {
            for crash in [Crash::Nothing, Crash::Everything, Crash::Random(step)] {
                let fs = old.fork();
                let at = fs.operations() + step;
                fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: step }));
                drop(start(&fs));
                let fs = fs.crash(crash);
                let case = format!("level {level}, step {step}, {crash:?}");
                assert_ne!(stored_layout(&fs), Stored::Lost, "{case}");

                let started = start(&fs).unwrap();
                assert_eq!(started.node.level(), Level::OLDEST, "{case}");
                assert_eq!(pending_writes(&started), expected, "{case}");
                assert_eq!(Meta::version(&fs, dir()), Some(CURRENT_META), "{case}");
                assert_matches!(stored_layout(&fs), Stored::State(_), "{case}");
                assert_eq!(awaits_migration(&fs, dir()).unwrap(), None, "{case}");
            }
        }
    }
}

#[test]
fn every_required_hint_of_a_long_queue_is_protected() {
    let count = 2 * HINTS_PER_SYNC + 1;
    let started = start(&old_directory(Level::new(6), count)).unwrap();
    assert_eq!(pending_writes(&started), count);
}

#[test]
fn asking_for_a_migration_changes_nothing() {
    let fs = old_directory(FIRST_LEVEL, 1);
    let before = fs.list(dir()).unwrap();
    assert_eq!(awaits_migration(&fs, dir()).unwrap().unwrap().node, id("n1"));
    assert_eq!(fs.list(dir()).unwrap(), before);
}

#[test]
fn a_migrated_directory_stays_so_without_its_level_file_and_notices_a_lost_layout() {
    let fs = old_directory(FIRST_LEVEL, 1);
    start(&fs).unwrap();
    fs.remove(&dir().join("level")).unwrap();
    assert_eq!(awaits_migration(&fs, dir()).unwrap(), None);
    fs.remove(&dir().join("layout")).unwrap();
    assert_eq!(stored_layout(&fs), Stored::Lost);
}
