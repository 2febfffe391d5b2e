//! What holds whatever happens to messages, processes and disks.

use crate::world::World;

/// What a run of this seed has found, how many epochs there were, and how many disks were lost.
fn explore(seed: u64) -> (Option<String>, u64, usize) {
    let mut world = World::new(seed);
    for _ in 0..2_000 {
        world.step();
        if world.fault.is_some() {
            break;
        }
    }
    if world.fault.is_none() {
        world.heal();
    }
    let epochs = world.decided.keys().next_back().copied().unwrap_or(0);
    (world.fault, epochs, world.lost_disks)
}

/// `SEEDS` sets how many seeds there are.
#[test]
fn each_epoch_has_one_document_and_every_change_ends() {
    let seeds = std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(150);
    let mut epochs = 0;
    let mut lost_disks = 0;
    for seed in 0..seeds {
        let (fault, decided, lost) = explore(seed);
        assert_eq!(fault, None, "seed {seed}");
        epochs += decided;
        lost_disks += lost;
    }
    assert!(epochs > seeds && lost_disks > 20, "{epochs} epochs, {lost_disks} lost disks");
}
