//! The simulator finds all planted bugs.

use std::thread;

use quorate_planted::Bug;
use quorate_simulator::{
    Profile,
    bugs::{hunt, hunt_in_profile, known},
};

/// The bugs that this many seeds do not find, starting with the recorded one.
fn missed_bugs(seeds: u64) -> Vec<Bug> {
    let is_missed = |bug: &Bug| {
        let (profile, seed) = known(*bug);
        hunt(*bug, &profile, seed..seed + seeds).is_none()
    };
    // Planted bugs are thread-local, so two threads can search for different bugs at once.
    thread::scope(|scope| {
        let hunts = [0, 1].map(|first| {
            let bugs = Bug::ALL.iter().copied().skip(first).step_by(2);
            scope.spawn(|| bugs.filter(is_missed).collect::<Vec<_>>())
        });
        hunts.into_iter().flat_map(|hunt| hunt.join().unwrap()).collect()
    })
}

#[test]
fn every_planted_bug_is_found_by_its_recorded_seed() {
    assert_eq!(missed_bugs(1), [], "these seeds are stale: run `just seeds`");
}

/// This tells a stale seed from a bug that the checkers can no longer find.
#[test]
#[ignore = "slow: `.ci/run full` runs it"]
fn every_planted_bug_is_found_by_a_search() {
    assert_eq!(missed_bugs(2_000), []);
}

/// These bugs also have scripts, which say nothing about the faults and workloads of a profile.
#[test]
#[ignore = "slow: `.ci/run full` runs it"]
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
#[ignore = "slow: `.ci/run full` runs it"]
fn available_alone_finds_an_indeterminate_race_within_the_seeds_of_ci() {
    let found = ["updates", "redis", "counters"].into_iter().find_map(|name| {
        hunt(Bug::OutbidWriteNotRetried, &Profile::named(name).expect("a profile"), 0..30)
    });
    assert_eq!(Vec::from_iter(found.expect("the bug is found").by), ["available"]);
}
