//! The fast path answers as the coordinator does, and gives up what is not usual.

use std::time::Duration;

use quorate_node::Reply;
use quorate_quorum::Quorum;

use crate::world::{World, id, key, quorum, without_anti_entropy, written};

const MS: Duration = Duration::from_millis(1);

/// Reads and writes with and without faults, and what was answered.
fn answers(mut world: World) -> Vec<Reply> {
    let mut answers = Vec::new();
    for round in 0..4 {
        match round {
            1 => world.cut(id(3)),
            2 => world.run(Duration::from_secs(3)),
            3 => {
                world.reconnect(id(3));
                world.fill_store(id(1), true);
            }
            _ => {}
        }
        for number in 0..10 {
            let name = format!("k{number}");
            answers.push(world.put(id(1), &name, "meow", quorum(true)));
            answers.push(world.get(id(1), &name, quorum(true)));
            answers.push(world.get(id(2), &name, quorum(false)));
            answers.push(world.get(id(1), "absent", quorum(true)));
            if number % 3 == 0 {
                answers.push(world.delete(id(2), &name, quorum(true)));
                answers.push(world.get(id(1), &name, quorum(true)));
            }
            world.run(MS * 20);
        }
    }
    answers
}

#[test]
fn both_ways_give_the_same_answers() {
    let fast = answers(World::new(3, without_anti_entropy()));
    let full = answers(World::without_fast_path(3, without_anti_entropy()));
    for (place, (fast, full)) in fast.iter().zip(&full).enumerate() {
        assert_eq!(fast, full, "answer {place}");
    }
}

#[test]
fn usual_requests_stay_on_the_fast_path_and_leave_nothing_open() {
    let mut world = World::new(3, without_anti_entropy());
    written(world.put(id(1), "first", "meow", quorum(true))); // waits for the clock's ceiling
    let before = world.node(id(1)).answered_on_fast_path();
    for number in 0..50 {
        let name = format!("k{number}");
        written(world.put(id(1), &name, "meow", quorum(true)));
        world.run(MS * 5);
        world.get(id(1), &name, quorum(true));
    }
    assert_eq!(world.node(id(1)).answered_on_fast_path() - before, 100);
    world.run(Duration::from_secs(2));
    assert_eq!(world.node(id(1)).open_requests(), 0);
    assert_eq!(world.node(id(1)).hints().stats(0).count, 0);
}

#[test]
fn a_receipt_names_w_owners_although_its_write_has_waited_for_a_majority() {
    let mut world = World::new(3, without_anti_entropy());
    written(world.put(id(1), "first", "meow", quorum(true))); // waits for the clock's ceiling
    let before = world.node(id(1)).answered_on_fast_path();
    let one = Quorum::new(3, 1, 1, true).unwrap();
    assert_eq!(written(world.put(id(1), "cat", "meow", one)).acks.len(), 1);
    assert_eq!(world.node(id(1)).answered_on_fast_path() - before, 1);
}

#[test]
fn a_value_with_a_media_type_takes_the_fast_path() {
    let run = |mut world: World| {
        written(world.put(id(1), "first", "meow", quorum(true))); // waits for the clock's ceiling
        let before = world.node(id(1)).answered_on_fast_path();
        let put = written(world.put_typed(id(1), "cat"));
        world.run(MS * 5);
        let got = world.get(id(1), "cat", quorum(false));
        let held = world.held(id(2), &key("cat")).cloned().expect("it was written");
        assert!(held.attributes().media_type.is_some());
        ((put, got, held), world.node(id(1)).answered_on_fast_path() - before)
    };
    let (full, _) = run(World::without_fast_path(3, without_anti_entropy()));
    assert_eq!(run(World::new(3, without_anti_entropy())), (full, 2));
}

#[test]
fn simultaneous_writes_of_one_key_succeed_and_the_replicas_agree() {
    let mut world = World::new(3, without_anti_entropy());
    for number in 0..50 {
        let name = format!("k{number}");
        let requests = [1, 2, 3].map(|node| world.begin_put(id(node), &name, node, MS * 800));
        for request in requests {
            written(world.answer_to(request));
        }
        world.run(MS * 100);
        let held = [1, 2, 3].map(|node| world.held(id(node), &key(&name)).cloned());
        assert!(held[0].is_some() && held[0] == held[1] && held[1] == held[2], "{held:?}");
    }
}
