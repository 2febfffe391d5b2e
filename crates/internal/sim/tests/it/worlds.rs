use std::{assert_matches, time::Duration};

use quorate_node::{Command, Replicas, Reply, WriteCommand};
use quorate_record::Key;
use quorate_simulator::{Deadline, Loss, NoReply, World, WorldOptions};
use quorate_storage::fault::Crash;

fn cat() -> Key {
    Key::new("cat").expect("a short key")
}

fn write(w: usize) -> WriteCommand {
    let mut write = WriteCommand::new(cat(), Some("meow".into()));
    write.options.w = Some(Replicas::Count(w));
    write.options.sloppy = Some(false);
    write
}

/// Three connected nodes, halfway between two pings.
fn world() -> World {
    let mut world = World::new(WorldOptions::default());
    world.run_for(Duration::from_millis(1_250));
    world
}

fn execute(world: &mut World, node: usize, write: WriteCommand) -> Result<Reply, NoReply> {
    world.submit(node, Command::Write(write));
    world.run_until_answered();
    let mut results = world.take_results();
    assert_eq!(results.len(), 1);
    results.swap_remove(0).reply
}

fn succeeds(reply: &Result<Reply, NoReply>) -> bool {
    matches!(reply, Ok(Reply::Written(_)))
}

#[test]
fn a_reply_after_its_deadline_is_a_violation() {
    let mut world = world();
    world.cut(0, 1);
    let deadline = Deadline::after(Duration::from_millis(100));
    world.submit_with_deadline(0, Command::Write(write(3)), deadline);
    world.run_until_answered();
    assert_matches!(world.broken(), [what] if what.starts_with("[answers]"));
}

#[test]
fn acknowledged_writes_survive_a_power_failure_of_all_nodes() {
    for crash in [Crash::Nothing, Crash::Everything, Crash::Prefix(1), Crash::Random(7)] {
        let mut world = world();
        assert!(succeeds(&execute(&mut world, 0, write(3))));
        (0..3).for_each(|node| world.end(node, Loss::Power(crash)));
        (0..3).for_each(|node| world.start(node).unwrap());
        assert!((0..3).all(|node| world.record(node, &cat()).is_some()), "{crash:?}");
        assert_eq!(world.broken(), [""; 0]);
    }
}

#[test]
fn requests_fail_if_the_node_is_down_or_dies() {
    let mut world = world();
    world.end(0, Loss::Process);
    assert_eq!(execute(&mut world, 0, write(1)), Err(NoReply::Unreachable));
    world.end_after_actions(1, 1, Loss::Process);
    assert_eq!(execute(&mut world, 1, write(3)), Err(NoReply::Lost));
    assert!(!world.is_running(1));
}

#[test]
fn a_node_recovers_from_a_power_failure_at_any_operation_of_its_start() {
    let mut world = world();
    assert!(succeeds(&execute(&mut world, 0, write(3))));
    world.end(0, Loss::Process);
    let mut failures = 0;
    while world.start_with_power_failing(0, failures, Crash::Random(failures)).unwrap() {
        failures += 1;
    }
    assert!(failures > 10, "a start takes more than {failures} operations");
    assert!(world.record(0, &cat()).is_some());
}

#[test]
fn a_paused_node_answers_after_the_pause() {
    let mut world = world();
    world.pause(0, Duration::from_secs(3));
    world.submit(0, Command::Write(write(1)));
    world.run_for(Duration::from_secs(2));
    assert!(world.take_results().is_empty());
    world.run_for(Duration::from_secs(3));
    assert_eq!(world.take_results().len(), 1);
}

#[test]
fn a_link_that_fails_in_one_direction_fails_a_write() {
    let mut world = world();
    world.cut(0, 1);
    world.cut(2, 0);
    assert!(!succeeds(&execute(&mut world, 0, write(3))));
    world.join_all();
    world.run_for(Duration::from_secs(10));
    assert!(succeeds(&execute(&mut world, 0, write(3))));
}

#[test]
fn a_node_with_a_full_disk_accepts_writes_again_when_there_is_space() {
    let mut world = world();
    for node in 0..3 {
        let used = world.files(node).used_bytes();
        world.files(node).set_capacity(Some(used));
    }
    let mut body = write(3);
    body.value = Some(vec![7; 100 << 10].into());
    assert!(!succeeds(&execute(&mut world, 0, body.clone())));
    (0..3).for_each(|node| world.files(node).set_capacity(None));
    world.run_for(Duration::from_secs(1));
    assert!(succeeds(&execute(&mut world, 0, body)));
}
