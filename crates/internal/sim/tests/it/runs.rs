use quorate_simulator::{
    Coverage, Fault, Profile, RunReport, Scenario, Tally, run, run_liveness_with, run_with,
};

fn report_of(profile: &str, seed: u64, liveness: bool) -> RunReport {
    let profile = Profile::named(profile).expect("a profile");
    let scenario = Scenario::draw(seed, &profile);
    let settings = profile.settings();
    (if liveness { run_liveness_with } else { run_with })(&scenario, settings, false)
}

fn report(profile: &str, seed: u64) -> RunReport {
    report_of(profile, seed, false)
}

fn assert_no_violations(profile: &str, seed: u64, liveness: bool) {
    let report = report_of(profile, seed, liveness);
    let tables = report.tables.join("\n");
    assert!(report.is_ok(), "{profile} {seed}: {:#?}\n{tables}", report.violations);
}

#[test]
fn a_seed_determines_the_run_of_every_profile_and_has_no_violations() {
    for profile in Profile::all() {
        let [one, other] = [(); 2].map(|()| report(profile.name, 100));
        assert_eq!((one.hash, one.events), (other.hash, other.events), "{}", profile.name);
        assert!(
            one.is_ok(),
            "{} 100: {:#?}\n{}",
            profile.name,
            one.violations,
            one.tables.join("\n")
        );
    }
}

#[test]
fn recording_a_log_does_not_change_the_run() {
    let scenario = Scenario::draw(3, &Profile::default());
    let without_log = run(&scenario, false);
    let with_log = run(&scenario, true);
    assert_eq!(without_log.hash, with_log.hash);
    assert!(without_log.log.is_empty() && with_log.log.len() > 1_000);
}

#[test]
fn different_seeds_have_different_runs() {
    assert_ne!(report("default", 1).hash, report("default", 2).hash);
}

#[test]
fn another_seed_of_every_profile_has_no_violations() {
    for profile in Profile::all() {
        assert_no_violations(profile.name, 101, false);
    }
}

#[test]
#[ignore = "slow: `.ci/run full` runs it"]
fn replica_groups_are_adopted_split_and_dissolved_without_violations() {
    let profile = Profile { sites: 0.0, ..Profile::named("forced").unwrap() };
    let mut settings = profile.settings();
    settings.has_groups = true;
    let mut missing = vec!["state: groups adopted", "state: group split", "state: group dissolved"];
    for seed in 0..30 {
        let report =
            run_with(&Scenario::draw(seed, &profile).with_nodes_for(settings), settings, false);
        assert_eq!(report.violations, [""; 0], "seed {seed}");
        missing.retain(|name| report.coverage.of(name) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("no seed reaches {missing:?}");
}

#[test]
fn a_connected_majority_serves_requests() {
    for seed in 0..5 {
        assert_no_violations("default", seed, true);
    }
}

#[test]
fn the_profile_migration_migrates_used_directories() {
    let migrations = |seed| report("migration", seed).coverage.of("state: data directory migrated");
    assert!((0..10).any(|seed| migrations(seed) > 0));
}

#[test]
fn no_request_fails_without_faults() {
    let report = report("calm", 1);
    assert_eq!(report.told.failed, 0);
    assert!(report.told.succeeded >= 500);
}

#[test]
fn the_profile_memory_rejects_some_writes() {
    let rejected =
        |seed| report("memory", seed).coverage.of("state: write rejected for a shortage");
    assert!((0..30).any(|seed| rejected(seed) > 0));
}

#[test]
fn a_scenario_without_faults_has_none() {
    let mut scenario = Scenario::draw(8, &Profile::default());
    scenario.faults.clear();
    let report = run(&scenario, false);
    assert!(Fault::ALL.iter().all(|fault| report.coverage.of(fault.name()) == 0));
}

#[test]
#[ignore = "slow: `.ci/run full` runs it"]
fn available_checks_most_requests_with_a_healthy_quorum_and_excuses_few() {
    for profile in ["updates", "redis", "conditions", "failover"] {
        let mut coverage = Coverage::default();
        (0..30).for_each(|seed| coverage.merge(&report(profile, seed).coverage));
        assert_eq!(Tally::of(&coverage).check(profile), Ok(()));
    }
}
