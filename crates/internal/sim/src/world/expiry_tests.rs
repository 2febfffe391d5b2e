//! Values with a TTL in a cluster of three whose clocks are or were wrong.

use std::time::Duration;

use quorate_node::{
    Command, Condition, Consistency, Expiry, ListCommand, ReadCommand, Refusal, Rejection, Reply,
    WriteCommand,
};
use quorate_record::Key;

use super::{Deadline, World, WorldOptions};
use crate::Loss;

const SECOND: Duration = Duration::from_secs(1);
const HOUR_US: i64 = 3_600_000_000;
const TTL_MS: u64 = 120_000;

fn lock() -> Key {
    Key::new("lock").expect("a short key")
}

fn cluster() -> World {
    let mut world = World::new(WorldOptions::default());
    world.run_for(SECOND);
    world
}

fn execute(
    world: &mut World,
    node: usize,
    mut command: Command,
    consistency: Consistency,
) -> Reply {
    let options = command.options_mut().expect("it is a client's command");
    options.consistency = Some(consistency);
    options.timeout = Some(2 * SECOND);
    world.submit_with_deadline(node, command, Deadline::after(2 * SECOND));
    world.run_until_answered();
    assert_eq!(world.broken(), [""; 0]);
    world.take_results().pop().expect("it has ended").reply.expect("the node is running")
}

/// Tries to create the lock through `node`. Returns whether it was free.
fn create(world: &mut World, node: usize, expiry: Option<Expiry>) -> Result<bool, Option<Refusal>> {
    let mut write = WriteCommand::new(lock(), Some("mine".into()));
    write.condition = Some(Condition::Absent);
    write.expiry = expiry;
    match execute(world, node, Command::Write(write), Consistency::Atomic) {
        Reply::Written(_) => Ok(true),
        Reply::ConditionFailed { .. } => Ok(false),
        Reply::Rejected(Rejection::Refused(why)) => Err(Some(why)),
        Reply::WriteFailed { failure, .. } => Err(failure.reason),
        other => panic!("{other:?}"),
    }
}

fn acquire(world: &mut World, node: usize) -> Result<bool, Option<Refusal>> {
    create(world, node, Some(Expiry::AfterMs(TTL_MS)))
}

/// Whether a read through `node` finds a value.
fn read(world: &mut World, node: usize, is_atomic: bool) -> Result<bool, Refusal> {
    let consistency = if is_atomic { Consistency::Atomic } else { Consistency::Quorum };
    match execute(world, node, Command::Read(ReadCommand::new(lock())), consistency) {
        Reply::Read(read) => Ok(read.receipt.found.is_some_and(|record| !record.is_tombstone())),
        Reply::Rejected(Rejection::Refused(why)) => Err(why),
        other => panic!("{other:?}"),
    }
}

/// Asserts that lists, reads and atomic reads through every node find the lock, or that none does.
#[track_caller]
fn assert_is_held(world: &mut World, is_held: bool) {
    for node in 0..3 {
        let list = Command::List(ListCommand::new("".into()));
        let Reply::Listed(list) = execute(world, node, list, Consistency::Quorum) else {
            panic!("no list at {node}");
        };
        assert_eq!(list.keys.len(), usize::from(is_held), "list at {node}");
        assert_eq!(read(world, node, false), Ok(is_held), "read at {node}");
    }
    for node in 0..3 {
        assert_eq!(read(world, node, true), Ok(is_held), "atomic read at {node}");
    }
}

fn restart(world: &mut World, node: usize) {
    world.end(node, Loss::Process);
    world.start(node).expect("it starts");
}

/// A cluster whose versions are an hour ahead of its clocks, which are right.
fn corrected_cluster() -> World {
    let mut world = cluster();
    (0..3).for_each(|node| world.set_clock_ahead(node, HOUR_US));
    world.run_for(2 * SECOND);
    execute(&mut world, 0, Command::Write(WriteCommand::new(lock(), None)), Consistency::Quorum);
    (0..3).for_each(|node| world.set_clock_ahead(node, 0));
    world.run_for(2 * SECOND);
    world
}

#[test]
fn a_value_outlasts_purges_restarts_and_a_rebuild_while_versions_are_ahead() {
    let mut world = corrected_cluster();
    assert_eq!(acquire(&mut world, 0), Ok(true));
    let version = world.version(0, &lock()).expect("it is stored");
    world.run_for(50 * SECOND);
    assert!((0..3).all(|node| world.horizon(node) > version.timestamp));
    (0..3).for_each(|node| restart(&mut world, node));
    world.run_for(5 * SECOND);
    world.lose_disk(2);
    restart(&mut world, 2);
    world.run_for(60 * SECOND);
    assert!((0..3).all(|node| world.record(node, &lock()).is_some()));
    assert_is_held(&mut world, true);
    assert_eq!(acquire(&mut world, 1), Ok(false));

    world.run_for(40 * SECOND);
    assert!((0..3).all(|node| world.record(node, &lock()).is_none()), "it is purged in the end");
    assert_is_held(&mut world, false);
}

#[test]
fn one_wrong_clock_neither_shortens_nor_extends_a_ttl() {
    // A clock that is half an hour ahead is still behind the versions of the corrected cluster, so replicas have no
    // reason to reject its writes.
    for ahead_us in [-HOUR_US, HOUR_US / 2, 2 * HOUR_US] {
        for (mut world, writer) in [(cluster(), 0), (cluster(), 1), (corrected_cluster(), 0)] {
            world.set_clock_ahead(0, ahead_us);
            world.run_for(SECOND);
            assert_eq!(acquire(&mut world, writer), Ok(true));
            world.run_for(118 * SECOND);
            assert_is_held(&mut world, true);
            assert_eq!(acquire(&mut world, 0), Ok(false));
            world.run_for(3 * SECOND);
            assert_is_held(&mut world, false);
            assert_eq!(acquire(&mut world, 0), Ok(true));
        }
    }
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_does_not_free_the_lock() {
    for wait_us in (0..6_000).step_by(500) {
        let mut world = corrected_cluster();
        assert_eq!(acquire(&mut world, 1), Ok(true));
        world.set_clock_ahead(0, HOUR_US / 2);
        restart(&mut world, 0);
        world.run_for(Duration::from_micros(wait_us));
        assert_ne!(acquire(&mut world, 0), Ok(true), "{wait_us} µs after the start");
        world.run_for(SECOND);
        assert_is_held(&mut world, true);
    }
}

#[test]
fn with_one_node_down_only_the_node_with_the_wrong_clock_rejects_requests() {
    let mut world = corrected_cluster();
    assert_eq!(acquire(&mut world, 1), Ok(true));
    world.end(2, Loss::Process);
    world.set_clock_ahead(0, HOUR_US / 2);
    world.run_for(5 * SECOND);
    assert_eq!(acquire(&mut world, 0), Err(Some(Refusal::ClockAhead)));
    assert_eq!(read(&mut world, 0, true), Err(Refusal::ClockAhead));
    // Whether the lock is free depends on which clock is right.
    assert_eq!(create(&mut world, 0, None), Err(Some(Refusal::ClockAhead)));
    assert_eq!(read(&mut world, 1, true), Ok(true));
    world.run_for(120 * SECOND);
    assert_eq!(acquire(&mut world, 1), Ok(true));
}
