//! Clusters so large that peers which answer are pinged seldom.

use std::time::Duration;

use quorate_membership::PeerState;
use quorate_record::NodeId;

use crate::world::{World, id, key, quorum, without_anti_entropy, written};

const NODES: usize = 20;

fn state_of(world: &World, peer: NodeId) -> PeerState {
    world.node(id(1)).peers().find(|it| it.id == peer).expect("it is a peer").state
}

#[test]
#[ignore = "slow"]
fn all_nodes_learn_soon_that_the_others_vote() {
    let mut world = World::new(NODES, without_anti_entropy());
    world.run(Duration::from_millis(1_500));
    for number in 1..=NODES {
        assert!(world.node(id(number)).can_read(3), "n{number}");
    }
}

#[test]
#[ignore = "slow"]
fn a_silent_owner_is_noticed_soon_by_a_node_that_only_writes() {
    // The peer is at another point of its rest each time.
    for seconds in [10, 12, 14] {
        let mut world = World::new(NODES, without_anti_entropy());
        world.run(Duration::from_secs(seconds));
        let mut owners = world.ring().preference_of_key(key("cat").as_bytes()).copied();
        let silent = owners.find(|owner| *owner != id(1)).expect("there are three");
        drop(owners);
        world.cut(silent);
        written(world.put(id(1), "cat", "meow", quorum(true)));
        world.run(Duration::from_secs(3));
        assert_eq!(state_of(&world, silent), PeerState::Down, "after {seconds} s");
    }
}
