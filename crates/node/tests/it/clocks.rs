//! Wall clocks that are wrong, and that are set right again.

use std::time::Duration;

use quorate_node::{NodeOptions, Refusal, Rejection, Reply};
use quorate_record::Timestamp;

use crate::world::{World, id, key, quorum, without_anti_entropy, written};

const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;

/// Three nodes whose clocks are all ahead by so much, and a record from that time. The delete of another one is not
/// forgotten yet.
fn all_ahead(by_ms: i64) -> (World, Timestamp) {
    let mut world = World::new(3, NodeOptions::default());
    let right = written(world.put(id(1), "cat", "old", quorum(false))).version.timestamp;
    set_clocks(&mut world, by_ms);
    world.run(3 * SECOND);
    written(world.put(id(2), "dog", "woof", quorum(false)));
    written(world.delete(id(2), "dog", quorum(false)));
    let ahead = written(world.put(id(1), "cat", "ahead", quorum(false))).version.timestamp;
    assert!(ahead.wall_ms() >= right.wall_ms() + by_ms.unsigned_abs());
    (world, ahead)
}

fn set_clocks(world: &mut World, offset_ms: i64) {
    (1..=3).for_each(|node| world.set_clock(id(node), offset_ms));
}

/// Every node writes every key, above what was there, and deletes end.
fn assert_that_all_goes_on(world: &mut World, ahead: Timestamp) {
    let mut greatest = ahead;
    for node in 1..=3 {
        for name in ["cat", "cow"] {
            let version = written(world.put(id(node), name, "now", quorum(false))).version;
            assert!(version.timestamp > greatest);
            greatest = version.timestamp;
        }
        assert!(world.can_issue(id(node)));
    }
    for name in ["cat", "cow"] {
        written(world.delete(id(2), name, quorum(false)));
    }
    world.run(90 * SECOND);
    assert_eq!([1, 2, 3].map(|node| world.count(id(node))), [0; 3], "tombstones stay");
}

#[test]
fn writes_go_on_when_all_clocks_were_ahead_and_are_corrected_at_once() {
    for by_ms in [60_000, HOUR_MS, YEAR_MS] {
        let (mut world, ahead) = all_ahead(by_ms);
        set_clocks(&mut world, 0);
        assert_that_all_goes_on(&mut world, ahead);
    }
}

#[test]
fn writes_go_on_while_clocks_are_corrected_one_by_one_with_restarts() {
    let (mut world, mut ahead) = all_ahead(YEAR_MS);
    for node in 1..=3 {
        world.kill(id(node));
        world.set_clock(id(node), 0);
        world.start(id(node));
        for coordinator in 1..=3 {
            let reply = world.put(id(coordinator), "cat", "meanwhile", quorum(false));
            let version = written(reply).version.timestamp;
            assert!(version > ahead);
            ahead = version;
        }
        world.run(SECOND);
    }
    assert_that_all_goes_on(&mut world, ahead);
}

#[test]
fn writes_go_on_when_all_nodes_are_restarted_with_corrected_clocks() {
    let (mut world, ahead) = all_ahead(YEAR_MS);
    (1..=3).for_each(|node| world.kill(id(node)));
    set_clocks(&mut world, 0);
    (1..=3).for_each(|node| world.start(id(node)));
    world.run(2 * SECOND);
    assert_that_all_goes_on(&mut world, ahead);
}

#[test]
fn a_node_that_returns_with_an_old_clock_adopts_the_time_of_the_others_before_it_writes() {
    let mut world = World::new(3, without_anti_entropy());
    world.kill(id(3));
    let before = written(world.put(id(1), "cat", "meow", quorum(true))).version;
    world.set_clock(id(3), -YEAR_MS);
    world.start(id(3));
    let receipt = written(world.put(id(3), "dog", "woof", quorum(false)));
    assert!(receipt.version > before);
    world.run(SECOND);
    written(world.put(id(1), "cow", "moo", quorum(false)));
    world.run(SECOND);
    assert!(world.held(id(3), &key("cow")).is_some(), "it accepts the versions of the others");
}

#[test]
fn one_clock_that_is_ahead_moves_neither_the_others_nor_the_versions_of_its_own_node() {
    let mut world = World::new(3, without_anti_entropy());
    world.set_clock(id(1), YEAR_MS);
    let version = written(world.put(id(1), "cat", "meow", quorum(false))).version.timestamp;
    let right = written(world.put(id(2), "dog", "woof", quorum(false))).version.timestamp;
    assert!(version.wall_ms() < right.wall_ms() + 1_000);
    world.kill(id(1));
    world.start(id(1));
    let version = written(world.put(id(1), "cat", "purr", quorum(false))).version.timestamp;
    assert!(version.wall_ms() < right.wall_ms() + 2_000, "not after a restart either");
    world.set_clock(id(1), 0);
    written(world.put(id(1), "cat", "yawn", quorum(false)));
}

#[test]
fn writes_go_on_if_few_nodes_hold_versions_from_the_time_when_all_clocks_were_ahead() {
    let mut world = World::new(7, NodeOptions::default());
    (1..=7).for_each(|node| world.set_clock(id(node), HOUR_MS));
    world.run(3 * SECOND);
    let mut greatest = written(world.put(id(1), "cat", "ahead", quorum(false))).version;
    (1..=7).for_each(|node| world.set_clock(id(node), 0));
    for node in 1..=7 {
        let version = written(world.put(id(node), "cat", "now", quorum(false))).version;
        assert!(version > greatest);
        greatest = version;
        world.run(SECOND);
    }
}

/// n1 with a clock that is a year ahead, n2 with a right one, and n3 away: no majority knows who is right.
fn one_ahead_without_a_majority() -> World {
    let mut world = World::new(3, without_anti_entropy());
    world.kill(id(3));
    world.run(5 * SECOND);
    world.set_clock(id(1), YEAR_MS);
    world
}

#[test]
fn a_wrong_clock_leaves_no_trace_in_a_node_that_only_stored_versions_of_others() {
    let mut world = one_ahead_without_a_majority();
    written(world.put(id(2), "cat", "meow", quorum(false)));
    world.run(2 * SECOND);
    written(world.put(id(2), "cat", "purr", quorum(false)));
    world.kill(id(1));
    world.set_clock(id(1), 0);
    world.start(id(1));
    world.run(SECOND);
    written(world.put(id(1), "cat", "yawn", quorum(false)));
}

#[test]
fn a_node_whose_clock_is_ahead_begins_no_write_right_after_its_start_or_after_a_silence() {
    let mut world = one_ahead_without_a_majority();
    let refused = Reply::Rejected(Rejection::Refused(Refusal::ClockAhead));
    assert_eq!(world.put(id(1), "cat", "at once", quorum(false)), refused);
    world.kill(id(1));
    world.start(id(1));
    assert_eq!(world.put(id(1), "cat", "after a restart", quorum(false)), refused);
    world.set_clock(id(1), 0);
    world.run(SECOND);
    written(world.put(id(1), "cat", "meow", quorum(false)));
}

#[test]
fn a_node_alone_with_versions_from_the_future_says_so_until_their_time_is_declared() {
    let mut world = World::new(3, without_anti_entropy());
    world.kill(id(1));
    let ahead = Timestamp::from_wall_ms(world.wall_ms(id(1)) + YEAR_MS.unsigned_abs());
    world.set_ceiling(id(1), ahead);
    world.start(id(1));
    world.run(SECOND);
    let reply = world.put(id(1), "cat", "from the future", quorum(false));
    assert_eq!(reply, Reply::Rejected(Rejection::Refused(Refusal::ClockAhead)));
    assert_eq!([1, 2, 3].map(|node| world.can_issue(id(node))), [false, true, true]);
    written(world.put(id(2), "cat", "meow", quorum(false)));

    let time_ms = world.clock(id(1)).version_ms;
    assert!(time_ms >= ahead.wall_ms());
    (1..=3).for_each(|node| world.declare_time(id(node), time_ms));
    world.run(SECOND);
    for node in 1..=3 {
        let version = written(world.put(id(node), "cat", "now", quorum(false))).version;
        assert!(version.timestamp > ahead);
        assert!(world.can_issue(id(node)));
    }
}
