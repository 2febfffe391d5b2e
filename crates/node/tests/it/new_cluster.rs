//! New clusters of which not all nodes are there.

use std::time::Duration;

use quorate_node::{NodeOptions, Reply};

use crate::world::{World, id, key, quorum};

const A_WHILE: Duration = Duration::from_secs(20);

fn is_ok(reply: &Reply) -> bool {
    matches!(reply, Reply::Written(_) | Reply::Read(_))
}

/// Three machines whose nodes have yet to be started, `flagged` ones with the option for new clusters.
fn machines(flagged: &[usize]) -> World {
    let mut world = World::before_start(3, NodeOptions::default());
    flagged.iter().for_each(|node| world.declare_new_cluster(id(*node)));
    world
}

fn start(world: &mut World, node: usize) {
    world.start(id(node));
    world.run(Duration::from_secs(1));
}

#[test]
fn two_nodes_of_a_new_cluster_serve_and_the_third_is_filled_when_it_comes() {
    for flagged in [&[1, 2, 3][..], &[1, 2]] {
        let mut world = machines(flagged);
        start(&mut world, 1);
        assert!(!is_ok(&world.put(id(1), "cat", "meow", quorum(false))), "one is too few");
        start(&mut world, 2);
        assert!(is_ok(&world.put(id(1), "cat", "meow", quorum(false))));
        start(&mut world, 3);
        assert!(world.node(id(3)).is_settled());
        assert!(world.held(id(3), &key("cat")).is_some());
    }
}

#[test]
fn without_the_option_for_new_clusters_nodes_wait_for_all() {
    let mut world = machines(&[]);
    start(&mut world, 1);
    start(&mut world, 2);
    assert!(!is_ok(&world.put(id(1), "cat", "meow", quorum(false))));
    start(&mut world, 3);
    assert!(is_ok(&world.put(id(1), "cat", "meow", quorum(false))));
}

#[test]
fn a_node_that_ends_after_the_cluster_has_begun_delays_no_other() {
    let mut world = machines(&[1, 2, 3]);
    start(&mut world, 1);
    start(&mut world, 2);
    assert!(is_ok(&world.put(id(1), "cat", "meow", quorum(false))));
    world.kill(id(2));
    start(&mut world, 3);
    assert!(is_ok(&world.get(id(3), "cat", quorum(false))));
    assert!(is_ok(&world.put(id(3), "cat", "purr", quorum(false))));
}

#[test]
fn a_node_that_is_restarted_before_the_cluster_begins_still_knows_that_it_is_new() {
    let mut world = machines(&[1, 2]);
    start(&mut world, 1);
    world.kill(id(1));
    start(&mut world, 1);
    start(&mut world, 2);
    assert!(is_ok(&world.put(id(1), "cat", "meow", quorum(false))));
}

#[test]
fn p1_a_node_that_lost_its_disk_recovers_although_it_is_started_as_in_a_new_cluster() {
    let mut world = machines(&[1, 2, 3]);
    (1..=3).for_each(|node| start(&mut world, node));
    world.cut(id(2));
    assert!(is_ok(&world.put(id(1), "cat", "meow", quorum(false))));
    // n1 and n3 have it. n3 loses it, n1 is down, and n2 never had it.
    world.kill(id(1));
    world.kill(id(3));
    world.wipe(id(3));
    world.declare_new_cluster(id(3));
    world.reconnect(id(2));
    start(&mut world, 3);
    world.run(A_WHILE);
    assert!(!world.node(id(3)).is_settled());
    assert!(!is_ok(&world.get(id(2), "cat", quorum(false))));
    start(&mut world, 1);
    world.run(A_WHILE);
    assert!(world.node(id(3)).is_settled());
    assert!(world.held(id(3), &key("cat")).is_some());
}
