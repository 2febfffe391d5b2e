//! Kills nodes during layout changes, under load and with enough data that a change takes a while.
//!
//! `scripts/check/layout-faults` runs these tests with an optimized binary.

mod load;
mod trial;

use std::thread;

use self::trial::{Step, Trial};

const FOUNDERS: [&str; 3] = ["n1", "n2", "n3"];

#[test]
#[ignore = "takes minutes: scripts/check/layout-faults"]
fn manual_three_nodes_become_five_then_four_and_a_dead_one_is_replaced() {
    let mut trial = Trial::start();
    trial.start_to_join("n4");
    trial.start_to_join("n5");
    let each = ["n1", "n2", "n3", "n4", "n5"].map(|id| (Step::Begun, id));
    trial.change("add=n4,n5", &each, "n1 n2 n3 n4 n5");
    trial.change("remove=n4", &each, "n1 n2 n3 n5");
    trial.stop_removed("n4");
    trial.start_to_join("n6");
    trial.kill("n3");
    // Kill only the new node: with n3 lost, killing another member would leave some keys without a quorum.
    trial.change("add=n6&lost=n3", &[(Step::Filling, "n6")], "n1 n2 n5 n6");
    trial.end();
}

#[test]
#[ignore = "takes minutes: scripts/check/layout-faults"]
fn manual_each_node_may_be_killed_at_each_step_of_a_change() {
    let mut trial = Trial::start();
    // In round 0, the first victim is the node that received the change request.
    let kills = |id: &'static str, round: usize| {
        let victims = ["n1", "n2", "n3", id].into_iter().cycle().skip(round);
        Step::ALL.into_iter().zip(victims).collect::<Vec<_>>()
    };
    for (round, id) in [(0, "n4"), (2, "n5")] {
        trial.start_to_join(id);
        trial.change(&format!("add={id}"), &kills(id, round), &format!("n1 n2 n3 {id}"));
        trial.change(&format!("remove={id}"), &kills(id, round + 1), "n1 n2 n3");
        trial.stop_removed(id);
    }
    trial.end();
}

#[test]
#[ignore = "takes minutes: scripts/check/layout-faults"]
fn manual_of_two_changes_at_once_one_is_made() {
    let mut trial = Trial::start();
    trial.start_to_join("n4");
    trial.start_to_join("n5");
    thread::scope(|scope| {
        scope.spawn(|| trial.ask("n1", 0, "add=n4"));
        scope.spawn(|| trial.ask("n2", 0, "add=n5"));
    });
    let members = trial.members_after(0);
    assert!(members == "n1 n2 n3 n4" || members == "n1 n2 n3 n5", "{members}");
    trial.end();
}
