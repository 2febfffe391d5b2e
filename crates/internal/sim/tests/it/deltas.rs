//! Small updates of a large value travel as deltas, and reach the owners that lack the base too.

use std::{assert_matches, time::Duration};

use quorate_node::{Command, Expiry, NodeOptions, Reply, Update, UpdateCommand, WriteCommand};
use quorate_record::Key;
use quorate_simulator::{Loss, World, WorldOptions};

const MS: Duration = Duration::from_millis(1);

fn key() -> Key {
    Key::new("large").unwrap()
}

/// Three owners with the same large value, and without anti-entropy.
fn world(nodes: usize) -> World {
    let node = NodeOptions { anti_entropy_interval: None, ..NodeOptions::default() };
    let mut world = World::before_start(WorldOptions { nodes, node, ..WorldOptions::default() });
    (0..nodes).for_each(|node| world.start(node).unwrap());
    world.run_for(2_000 * MS);
    let value = (0..10_000_u32).flat_map(u32::to_le_bytes).collect();
    execute(&mut world, 0, Command::Write(WriteCommand::new(key(), Some(value))));
    world.run_for(50 * MS);
    world.keep_log();
    world
}

/// Runs a command until its reply, which may come before the last owner has its record.
fn execute(world: &mut World, node: usize, command: Command) {
    world.submit(node, command);
    world.run_until_answered();
    let reply = world.take_results().pop().unwrap().reply;
    assert_matches!(reply, Ok(Reply::Written(_) | Reply::Updated(_)));
}

fn extend_expiry(world: &mut World, node: usize) {
    let mut update = UpdateCommand::add(key(), 0);
    update.update = Update::Expire;
    update.expiry = Some(Expiry::AfterMs(60_000));
    execute(world, node, Command::Update(update));
}

/// The number of delivered messages with this text.
fn count(world: &World, text: &str) -> usize {
    world.trace().lines().iter().filter(|line| line.contains(text)).count()
}

fn assert_same_record(world: &mut World, owners: &[usize]) {
    world.run_for(500 * MS);
    let record = world.record(owners[0], &key());
    assert!(record.as_ref().is_some_and(|it| it.expiry_ms().is_some()));
    assert!(owners.iter().all(|owner| world.record(*owner, &key()) == record));
    assert_eq!(world.broken(), [""; 0]);
}

#[test]
fn a_small_change_of_a_large_value_is_sent_as_a_delta() {
    let mut world = world(3);
    (0..5).for_each(|_| extend_expiry(&mut world, 0));
    assert_same_record(&mut world, &[0, 1, 2]);
    assert_eq!(count(&world, "as a delta"), 10);
}

#[test]
fn a_node_that_is_no_owner_fetches_the_value_once() {
    let mut world = world(4);
    let owners = world.owners_of(&key());
    let outsider = (0..4).find(|node| !owners.contains(node)).unwrap();
    (0..5).for_each(|_| extend_expiry(&mut world, outsider));
    assert_same_record(&mut world, &owners);
    assert_eq!((count(&world, "promised, with"), count(&world, "as a delta")), (3, 15));
}

#[test]
fn an_owner_that_reports_an_older_record_gets_the_whole_one_at_once() {
    let mut world = world(3);
    world.cut(1, 2);
    extend_expiry(&mut world, 1);
    world.end(1, Loss::Process);
    world.join_all();
    extend_expiry(&mut world, 0);
    assert_same_record(&mut world, &[0, 2]);
    assert_eq!((count(&world, "as a delta"), count(&world, "BaseMissing")), (1, 0));
}

#[test]
fn a_slow_owner_that_has_missed_a_round_of_a_busy_key_returns_to_deltas() {
    let mut world = world(3);
    world.slow_down(2, 40);
    (0..20).for_each(|_| extend_expiry(&mut world, 0));
    world.cut(0, 2);
    extend_expiry(&mut world, 0);
    world.join_all();
    (0..60).for_each(|_| extend_expiry(&mut world, 0));
    let misses = count(&world, "BaseMissing");
    assert!(misses > 0);
    (0..60).for_each(|_| extend_expiry(&mut world, 0));
    assert_same_record(&mut world, &[0, 1, 2]);
    assert_eq!(count(&world, "BaseMissing"), misses);
}
