//! Tests that clusters keep their guarantees while the layout changes.

use std::time::Duration;

use quorate_membership::PeerState;
use quorate_simulator::{
    World, WorldOptions, layout, name, run_elastic, run_elastic_watched, run_elastic_with_siblings,
    run_restore,
};

/// Two seeds of each mix; `quorate-sim layouts` runs more.
#[test]
fn nodes_join_leave_and_are_replaced_while_clients_are_served() {
    let mut epochs = 0;
    let mut succeeded = 0;
    let mut lost_disks = 0;
    for seed in 0..16 {
        let (report, _) = run_elastic(seed, false);
        assert_eq!(report.violations, [""; 0], "seed {seed}");
        epochs += report.epochs;
        succeeded += report.requests.0;
        lost_disks += report.lost_disks;
    }
    assert!(epochs > 50 && succeeded > 500 && lost_disks > 5, "{epochs} {succeeded} {lost_disks}");
}

/// `quorate-sim layouts --watchers` runs more seeds.
#[test]
fn watchers_are_told_the_last_changes_while_the_layout_changes() {
    let mut told = 0;
    for seed in 0..16 {
        let (report, mut world) = run_elastic_watched(seed, false);
        assert_eq!(report.violations, [""; 0], "seed {seed}");
        told += world.coverage().of("state: watcher told everything");
    }
    assert!(told > 8, "{told}");
}

/// `quorate-sim restores` runs more seeds.
#[test]
fn a_cluster_is_restored_from_node_backups_of_different_ages() {
    for seed in 0..6 {
        assert_eq!(run_restore(seed, false).0.violations, [""; 0], "seed {seed}");
    }
}

/// `quorate-sim layouts --siblings` runs more seeds.
#[test]
fn siblings_are_kept_while_the_layout_changes() {
    let mut reads = 0;
    for seed in 0..4 {
        let (report, mut world) = run_elastic_with_siblings(seed, false);
        assert_eq!(report.violations, [""; 0], "seed {seed}");
        reads += world.coverage().of("state: siblings read");
    }
    assert!(reads > 10, "{reads}");
}

#[test]
fn an_unresponsive_peer_stays_down_in_a_new_epoch() {
    let mut world = World::before_start(WorldOptions::default());
    world.change_layouts(3, 3);
    world.run_for(Duration::from_secs(2));
    world.hold_up(2, 0, Duration::from_secs(60));
    world.run_for(Duration::from_secs(3));
    assert_eq!(world.change_layout(1, layout(0..3, 2), []), Ok(()));
    world.run_for(Duration::from_millis(500));
    let node = world.node(0).expect("it is running");
    assert!(node.epoch() > 0);
    assert_eq!(node.peers().find(|it| it.id == name(2)).map(|it| it.state), Some(PeerState::Down));
}
