//! Values with a TTL in a cluster of three whose clocks are or were wrong.

use std::time::Duration;

use quorate_node::{
    ClientReply, ClientRequest, Condition, ConditionalReply, ListRequest, Operation, Refusal,
    WriteDetails,
};
use quorate_quorum::Quorum;
use quorate_record::Key;

use super::{Answer, World, WorldOptions};
use crate::Loss;

const SECOND: Duration = Duration::from_secs(1);
const HOUR_US: i64 = 3_600_000_000;
const TTL_MS: u64 = 120_000;

fn lock() -> Key {
    Key::new("lock").expect("a short key")
}

fn cluster() -> World {
    let mut world = World::new(WorldOptions::default());
    world.extend_nodes();
    world.run_for(SECOND);
    world
}

fn request(operation: Operation, atomic: bool) -> ClientRequest {
    let quorum = Quorum::new(3, 2, 2, false).expect("majorities");
    let (key, timeout) = (lock(), 2 * SECOND);
    ClientRequest { key, operation, quorum, atomic, wait_for_owners: false, timeout }
}

fn answer(world: &mut World) -> Answer {
    world.run_until_answered();
    assert_eq!(world.broken(), [""; 0]);
    world.take_answered().pop().expect("the request is answered").answer
}

/// Tries to take the lock through `node`. Returns whether it was free.
fn acquire(world: &mut World, node: usize) -> Result<bool, Option<Refusal>> {
    let mut details = WriteDetails::default();
    (details.condition, details.ttl_ms) = (Some(Condition::Absent), Some(TTL_MS));
    let id = world.ask_with(node, request(Operation::Put("mine".into()), true), details);
    match (answer(world), world.take_conditional_reply(id)) {
        (Answer::Reply(ClientReply::Written(Ok(_))), _) => Ok(true),
        (Answer::Reply(ClientReply::Refused(why)), _) => Err(Some(why)),
        (_, Some(ConditionalReply::Failed { .. })) => Ok(false),
        (_, Some(ConditionalReply::Unfinished { failure, .. })) => Err(failure.reason),
        other => panic!("{other:?}"),
    }
}

/// Whether a read through `node` finds a value.
fn read(world: &mut World, node: usize, atomic: bool) -> Result<bool, Refusal> {
    world.ask(node, request(Operation::Get, atomic));
    match answer(world) {
        Answer::Reply(ClientReply::Read(Ok(receipt))) => {
            Ok(receipt.found.is_some_and(|record| !record.is_tombstone()))
        }
        Answer::Reply(ClientReply::Refused(why)) => Err(why),
        other => panic!("{other:?}"),
    }
}

/// Asserts that lists, reads and atomic reads through every node find the lock, or that none does.
#[track_caller]
fn assert_is_held(world: &mut World, is_held: bool) {
    for node in 0..3 {
        let id = world.ask_list(node, ListRequest::new("".into(), 2, SECOND));
        answer(world);
        let keys = world.take_list(id).expect("a list").keys;
        assert_eq!(keys.len(), usize::from(is_held), "list at {node}");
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
    world.ask(0, request(Operation::Delete, false));
    answer(&mut world);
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
    // Half an hour ahead is behind the versions of the corrected cluster, so replicas have no reason to reject its writes.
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
    let mut details = WriteDetails::default();
    details.condition = Some(Condition::Absent);
    let id = world.ask_with(0, request(Operation::Put("no TTL".into()), true), details);
    answer(&mut world);
    let Some(ConditionalReply::Unfinished { failure, .. }) = world.take_conditional_reply(id)
    else {
        panic!("the condition depends on which clock is right");
    };
    assert_eq!(failure.reason, Some(Refusal::ClockAhead));
    assert_eq!(read(&mut world, 1, true), Ok(true));
    world.run_for(120 * SECOND);
    assert_eq!(acquire(&mut world, 1), Ok(true));
}
