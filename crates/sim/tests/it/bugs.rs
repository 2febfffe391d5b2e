//! The simulator finds all planted bugs.

use std::{
    io::{self, Write},
    thread,
};

use quorate_planted::Bug;
use quorate_simulator::{
    Profile,
    bugs::{hunt, hunt_in_profile, known},
};

/// How many seeds to try per bug. The recorded seed finds it at once, unless the simulator or the node has changed
/// since.
const MAX_SEEDS: u64 = 2_000;

fn is_missed(bug: &Bug) -> bool {
    let (profile, seed) = known(*bug);
    let found = hunt(*bug, &profile, seed..seed + MAX_SEEDS);
    if found.as_ref().is_some_and(|found| found.seed != seed) {
        // Unlike `eprintln!`, this is not captured if the test passes.
        let _ = writeln!(io::stderr(), "the recorded seed of {bug} is stale; run `just seeds`");
    }
    found.is_none()
}

#[test]
fn every_planted_bug_is_found() {
    // Planted bugs are thread-local, so two threads can search for different bugs at once.
    let missed: Vec<Bug> = thread::scope(|scope| {
        let hunts = [0, 1].map(|first| {
            let bugs = Bug::ALL.iter().copied().skip(first).step_by(2);
            scope.spawn(|| bugs.filter(is_missed).collect::<Vec<_>>())
        });
        hunts.into_iter().flat_map(|hunt| hunt.join().unwrap()).collect()
    });
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// These bugs also have scripts, which say nothing about the faults and workloads of a profile.
#[test]
fn random_profiles_find_bugs_of_suspensions_and_local_quorums() {
    /// `scripts/sim` runs this many seeds of each profile.
    const CI_SEEDS: u64 = 30;
    for (bug, name, seeds) in [
        (Bug::SealedWithoutExchanges, "suspensions", CI_SEEDS),
        (Bug::ResumedWithOldRecords, "suspensions", CI_SEEDS),
        (Bug::ResumedWithoutRebuild, "suspensions", CI_SEEDS),
        (Bug::LocalQuorumOfOne, "local", CI_SEEDS),
        // This one is rarer, so an unrelated change can move it out of CI's seeds.
        (Bug::RebuiltFromOtherZones, "local", 5 * CI_SEEDS),
    ] {
        let profile = Profile::named(name).unwrap();
        assert!(hunt_in_profile(bug, &profile, 0..seeds).is_some(), "{name} misses {bug}");
    }
}

#[test]
fn available_alone_finds_an_indeterminate_race_within_the_seeds_of_ci() {
    let found = ["updates", "redis", "counters"].into_iter().find_map(|name| {
        hunt(Bug::OutbidWriteNotRetried, &Profile::named(name).expect("a profile"), 0..30)
    });
    assert_eq!(Vec::from_iter(found.expect("the bug is found").by), ["available"]);
}
