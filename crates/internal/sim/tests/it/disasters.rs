//! Failures from which a cluster recovers only with the help of an operator.

use std::{assert_matches, time::Duration};

use quorate_layout::LayoutChange;
use quorate_node::{
    Command, PeerResponse, ReadCommand, Replicas, Reply, UpdateCommand, WriteCommand,
    internal::ScriptChange,
};
use quorate_record::Key;
use quorate_redis::Script;
use quorate_simulator::{Loss, World, WorldOptions, layout, name};

const KEYS: u64 = 20;

/// Long enough for nodes to be marked down, and for a recovery.
const SETTLE: Duration = Duration::from_secs(20);

fn key(number: u64) -> Key {
    Key::new(format!("key{number}")).expect("a short key")
}

fn execute(world: &mut World, node: usize, command: Command) -> Reply {
    world.submit(node, command);
    world.run_until_answered();
    world.take_results().remove(0).reply.expect("the node is running")
}

/// Three members, each of which has all keys, and two machines that are not started.
fn cluster(seed: u64) -> World {
    let mut world = World::before_start(WorldOptions { seed, nodes: 5, ..WorldOptions::default() });
    world.change_layouts(3, 3);
    world.run_for(Duration::from_secs(2));
    for number in 0..KEYS {
        let mut write = WriteCommand::new(key(number), Some("value".into()));
        write.options.w = Some(Replicas::All);
        let reply = execute(&mut world, 0, Command::Write(write));
        assert_matches!(reply, Reply::Written(_));
    }
    world
}

/// Leaves an open promise for each key on the first node, which must be the only one that is running.
fn fail_updates(world: &mut World) {
    for number in 0..KEYS {
        let reply = execute(world, 0, Command::Update(UpdateCommand::add(key(number), 1)));
        assert_matches!(reply, Reply::WriteFailed { .. });
    }
}

fn assert_serves_all_keys(world: &mut World, node: usize) {
    for number in 0..KEYS {
        let reply = execute(world, node, Command::Read(ReadCommand::new(key(number))));
        assert_matches!(&reply, Reply::Read(read) if read.receipt.found.is_some());
    }
    assert_eq!(world.broken(), [""; 0]);
}

/// One node is lost while another is rebuilt. The rebuild waits for it until it is declared gone.
pub(crate) fn declare_a_node_gone(seed: u64) -> World {
    let mut world = cluster(seed);
    world.end(2, Loss::Process);
    world.lose_disk(1);
    fail_updates(&mut world);
    world.start(1).expect("it starts");
    world.run_for(SETTLE);
    assert!(!world.counts(1), "the lost node may have had writes that the first one lacks");
    for node in 0..2 {
        assert_eq!(execute(&mut world, node, Command::DeclareGone(name(2))), Reply::Done);
    }
    world.run_for(SETTLE);
    assert!(world.counts(1));
    assert_serves_all_keys(&mut world, 1);
    world
}

/// The operator looks at each replica of a key while one of them is down.
pub(crate) fn inspect_replicas(seed: u64) -> World {
    let mut world = cluster(seed);
    world.end(2, Loss::Process);
    let replies = [0, 1, 2].map(|node| {
        execute(&mut world, 0, Command::InspectReplica { node: name(node), key: key(0) })
    });
    let found = Reply::Replica(PeerResponse::Found(world.record(0, &key(0))));
    assert_eq!(replies, [found.clone(), found, Reply::Done]);
    world
}

/// One node has a report, one has none, and one is down.
pub(crate) fn collect_reports(seed: u64) -> World {
    let mut world = cluster(seed);
    execute(&mut world, 1, Command::SetReport { kind: 7, report: "fine".into() });
    world.end(2, Loss::Process);
    let reply = execute(&mut world, 0, Command::CollectReports { kind: 7 });
    assert_eq!(reply, Reply::Reports(vec![(name(1), "fine".into())]));
    world
}

/// A script reaches the second node although the third hangs, and a flush on the second reaches the first.
pub(crate) fn share_a_script(seed: u64) -> World {
    let mut world = cluster(seed);
    world.pause(2, SETTLE);
    for (sender, change, expected) in
        [(0, ScriptChange::Add("text".into()), (true, 0)), (1, ScriptChange::Flush, (false, 1))]
    {
        let reply = execute(&mut world, sender, Command::ChangeScripts(change));
        assert_eq!(reply, Reply::ScriptsChanged { is_supported: true });
        for node in 0..2 {
            let scripts = world.node(node).expect("it is running").shared_scripts();
            let has_script = scripts.get(&Script::digest(b"text")).is_some();
            assert_eq!((has_script, scripts.flushes()), expected);
        }
    }
    world
}

/// Two of three nodes are lost, and new ones replace them without a vote.
pub(crate) fn force_a_layout(seed: u64) -> World {
    let mut world = cluster(seed);
    (1..3).for_each(|node| world.end(node, Loss::Process));
    fail_updates(&mut world);
    (3..5).for_each(|node| world.start(node).expect("it starts"));
    world.run_for(SETTLE);
    let after = layout([0, 3, 4], 3);
    let change = LayoutChange::new(0, after.clone()).without([name(1), name(2)]);
    let reply = execute(&mut world, 0, Command::ForceLayout(Box::new(change)));
    assert_eq!(reply, Reply::Layout(Ok(())));
    world.run_for(SETTLE);
    assert!(world.latest().is_some_and(|epoch| epoch.before == after && !epoch.is_changing()));
    assert_serves_all_keys(&mut world, 4);
    world
}

/// All clocks are a day ahead, and only one node has a version from that time when they are corrected.
pub(crate) fn declare_the_time(seed: u64) -> World {
    const DAY_US: i64 = 24 * 3_600 * 1_000_000;
    let mut world = cluster(seed);
    (1..3).for_each(|node| world.end(node, Loss::Process));
    (0..5).for_each(|node| world.set_clock_ahead(node, DAY_US));
    world.run_for(SETTLE);
    let mut write = WriteCommand::new(key(0), Some("from the future".into()));
    write.options.w = Some(Replicas::Count(1));
    let reply = execute(&mut world, 0, Command::Write(write));
    let Reply::Written(written) = reply else { panic!("{reply:?}") };
    let version = written.receipt.version;

    (0..5).for_each(|node| world.set_clock_ahead(node, 0));
    (1..3).for_each(|node| world.start(node).expect("it starts"));
    world.run_for(SETTLE);
    assert!(world.version(1, &key(0)) < Some(version), "it looks like the work of one wrong clock");
    world.declare_time(version.timestamp.wall_ms());
    world.run_for(2 * SETTLE);
    assert!((0..3).all(|node| world.version(node, &key(0)) == Some(version)));
    assert_serves_all_keys(&mut world, 1);
    world
}

#[test]
fn a_version_from_the_future_spreads_once_its_time_is_declared() {
    (0..10).for_each(|seed| drop(declare_the_time(seed)));
}

#[test]
fn a_rebuild_ends_once_the_node_that_it_waits_for_is_declared_gone() {
    (0..10).for_each(|seed| drop(declare_a_node_gone(seed)));
}

#[test]
fn a_forced_change_keeps_the_keys_of_the_last_node() {
    (0..10).for_each(|seed| drop(force_a_layout(seed)));
}

#[test]
fn a_hung_node_does_not_keep_a_script_or_a_flush_from_the_others() {
    (0..3).for_each(|seed| drop(share_a_script(seed)));
}
