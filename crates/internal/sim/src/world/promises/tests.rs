use std::ops::Range;

use quorate_node::{Command, Condition, Consistency, PeerRequest, Replicas, Reply, WriteCommand};
use quorate_record::{Key, Version};

use super::*;
use crate::{Loss, WorldOptions, world::HoldsBack};

const LIMIT: usize = 128;
const SECOND: Duration = Duration::from_secs(1);

/// Three nodes with small promise tables, of which the third is down.
fn two_of_three() -> World {
    let mut world = World::before_start(WorldOptions::default());
    world.config.max_promises = LIMIT;
    world.start_all(0..3);
    world.run_for(2 * SECOND);
    world.end(2, Loss::Process);
    world
}

fn key(number: usize) -> Key {
    Key::new(format!("key{number}")).expect("a short key")
}

fn send(world: &mut World, node: usize, number: usize, condition: Condition<Version>) {
    let mut write = WriteCommand::new(key(number), Some("value".into()));
    write.condition = Some(condition);
    world.submit(node, Command::Write(write));
}

/// Creates these keys at the first two nodes, at up to 500 per second. Returns how many were created.
fn create(world: &mut World, keys: Range<usize>) -> usize {
    for number in keys {
        send(world, number % 2, number, Condition::Absent);
        world.run_for(Duration::from_millis(2));
    }
    world.run_until_answered();
    world.take_results().iter().filter(|it| matches!(it.reply, Ok(Reply::Written(_)))).count()
}

fn set_limit(world: &mut World, limit: usize) {
    world.config.max_promises = limit;
    for process in world.machines.iter().filter_map(|machine| machine.process.as_ref()) {
        process.store().set_max_promises(limit);
    }
}

fn rebuild_third_node(world: &mut World) {
    world.lose_disk(2);
    world.start(2).expect("it starts");
    world.run_for(10 * SECOND);
    assert!(world.all_count());
}

#[test]
fn a_majority_creates_many_more_keys_than_its_tables_hold() {
    let mut world = two_of_three();
    for round in 0..20 {
        assert_eq!(create(&mut world, round * LIMIT..(round + 1) * LIMIT), LIMIT, "{round}");
        assert!(world.promise_counts().iter().all(|count| *count < LIMIT));
    }
    rebuild_third_node(&mut world);
    assert_eq!(world.records(2).len(), 20 * LIMIT);
    assert_eq!(world.broken(), [""; 0]);
}

#[test]
fn nodes_that_restart_with_overfull_tables_make_room() {
    let mut world = two_of_three();
    set_limit(&mut world, usize::MAX);
    assert_eq!(create(&mut world, 0..4 * LIMIT), 4 * LIMIT);
    set_limit(&mut world, LIMIT);
    for node in 0..2 {
        world.end(node, Loss::Process);
        world.start(node).expect("it starts");
    }
    assert_eq!(world.promise_counts(), [4 * LIMIT, 4 * LIMIT, 0]);
    world.check_room_for_promises();
    assert_eq!(create(&mut world, 4 * LIMIT..5 * LIMIT), LIMIT);
    assert_eq!(world.broken(), [""; 0]);
}

#[test]
fn a_rebuilt_node_adopts_more_promises_than_its_table_holds() {
    let mut world = two_of_three();
    set_limit(&mut world, usize::MAX);
    assert_eq!(create(&mut world, 0..4 * LIMIT), 4 * LIMIT);
    world.config.max_promises = LIMIT; // for the node that starts next
    rebuild_third_node(&mut world);
    assert_eq!(world.broken(), [""; 0]);
}

#[test]
fn two_nodes_whose_tables_are_full_of_different_open_promises_make_room() {
    let mut world = two_of_three();
    // The peer stays up, so each node keeps making promises until its table is full. The held-back requests are dropped
    // when the connections close.
    let tagged = |_, _, request: &_| matches!(request, PeerRequest::Prepare(_));
    world.holds_back = Some(HoldsBack { tagged, ..HoldsBack::default() });
    assert_eq!(create(&mut world, 0..3 * LIMIT), 0);
    assert_eq!(world.promise_counts(), [LIMIT, LIMIT, 0]);
    world.end(0, Loss::Process);
    world.holds_back = None;
    world.start(0).expect("it starts");
    world.check_room_for_promises();
    assert_eq!(create(&mut world, 0..2 * LIMIT), 2 * LIMIT);
    assert_eq!(world.broken(), [""; 0]);
}

#[test]
fn a_node_without_a_majority_does_not_fill_its_table() {
    let mut world = two_of_three();
    world.end(1, Loss::Process);
    world.run_for(10 * SECOND);
    assert_eq!(create(&mut world, 0..4 * LIMIT), 0);
    assert!(world.promise_counts()[0] < LIMIT, "{:?}", world.promise_counts());
}

#[test]
fn failed_conditions_on_absent_keys_do_not_fill_the_tables() {
    let mut world = two_of_three();
    // An unused promise is resolved only after a second, so the number of requests per second must stay well below the
    // table's limit.
    for number in 0..8 * LIMIT {
        send(&mut world, number % 2, number, Condition::Present);
        world.run_for(Duration::from_millis(30));
        assert!(world.promise_counts().iter().all(|count| *count < LIMIT), "{number}");
    }
    assert_eq!(world.broken(), [""; 0]);
}

/// The peers raise their write floors and drop promises after the rebuilt node has read their status, but before it
/// reads their promises. The node must not accept a write that one of the dropped promises forbids.
#[test]
fn a_rebuilt_node_adopts_a_floor_above_the_promises_that_it_missed() {
    let mut world = two_of_three();
    let tagged = |_, _, request: &_| matches!(request, PeerRequest::ListPromises { .. });
    world.holds_back = Some(HoldsBack { tagged, ..HoldsBack::default() });
    world.lose_disk(2);
    world.start(2).expect("it starts");
    world.run_for(SECOND);
    assert_eq!(create(&mut world, 0..LIMIT), LIMIT);
    let floor = |world: &World, node| world.node(node).expect("it runs").horizon().floor;
    let raised = floor(&world, 0);
    assert!(raised > floor(&world, 2));
    world.holds_back = None;
    let until = world.now() + 10 * SECOND;
    while !world.counts(2) {
        assert!(world.now() < until, "the node is not rebuilt");
        world.step();
    }
    assert!(floor(&world, 2) >= raised);
}

#[test]
fn a_write_to_all_owners_reaches_one_that_its_coordinator_cannot() {
    let mut options = WorldOptions::default();
    options.node.anti_entropy_interval = None;
    let mut world = World::before_start(options);
    world.start_all(0..3);
    world.run_for(2 * SECOND);
    world.cut(0, 2);
    world.cut(2, 0);
    world.run_for(5 * SECOND);
    for number in 0..10 {
        send(&mut world, 0, number, Condition::Absent);
        world.run_until_answered();
        let mut write = WriteCommand::new(key(number), Some("other".into()));
        write.options.consistency = Some(Consistency::Atomic);
        write.options.w = Some(Replicas::All);
        world.submit(1, Command::Write(write));
        world.run_until_answered();
    }
    let results = world.take_results();
    assert!(results.iter().all(|it| matches!(it.reply, Ok(Reply::Written(_)))), "{results:?}");
    assert_eq!(world.broken(), [""; 0]);
}
