//! Seeds reach every input, every command and every capacity of a node.

use quorate_node::{Command, Input};
use quorate_simulator::{Coverage, Profile, Scenario, capacity_names, run_elastic, run_with};

use crate::disasters;

/// The variants that no seed reaches.
const EXCEPTIONS: [&str; 1] = [
    // It needs a peer that runs another release.
    "Input::Unsupported",
];

/// The maximum number of seeds per test. A test stops early once it has reached everything.
const MAX_SEEDS: u64 = 300;
/// These seeds are tried first. Only about one in 200 reaches `HintsAwaitingSpace`.
const RARE_SEEDS: [u64; 1] = [192];

/// Runs seeds of these profiles and of layout changes until all `wanted` names are counted. Returns those that are not.
fn missing(
    mut wanted: Vec<&'static str>,
    profiles: &[&str],
    is_plain_by_default: bool,
) -> Vec<&'static str> {
    for seed in RARE_SEEDS.into_iter().chain(0..MAX_SEEDS) {
        let (report, mut world) = run_elastic(seed, false);
        assert_eq!(report.violations, [""; 0], "layouts {seed}");
        let mut coverage = world.coverage().clone();
        for name in profiles {
            let profile = Profile::named(name).expect("a profile");
            let mut settings = profile.settings();
            settings.is_plain_by_default = is_plain_by_default;
            let report = run_with(&Scenario::draw(seed, &profile), settings, false);
            assert_eq!(report.violations, [""; 0], "{name} {seed}");
            coverage.merge(&report.coverage);
        }
        wanted.retain(|name| coverage.of(name) == 0);
        if wanted.is_empty() {
            break;
        }
    }
    wanted
}

#[test]
#[ignore = "slow: `.ci/run full` runs it"]
fn seeds_reach_every_input_and_command() {
    let mut coverage = Coverage::default();
    coverage.merge(disasters::declare_a_node_gone(0).coverage());
    coverage.merge(disasters::force_a_layout(0).coverage());
    coverage.merge(disasters::declare_the_time(0).coverage());
    coverage.merge(disasters::inspect_replicas(0).coverage());
    coverage.merge(disasters::collect_reports(0).coverage());
    coverage.merge(disasters::share_a_script(0).coverage());
    let variants = [Input::VARIANTS, Command::VARIANTS].concat();
    assert!(EXCEPTIONS.iter().all(|name| variants.contains(name)));
    let wanted = variants.into_iter().filter(|it| !EXCEPTIONS.contains(it) && coverage.of(it) == 0);
    assert_eq!(
        missing(
            wanted.collect(),
            &[
                "polls",
                "migration",
                "queues",
                "watches",
                "updates",
                "redis",
                "suspensions",
                "pubsub",
                "history-calm",
                "transactions",
                "retries",
                "blocking"
            ],
            false
        ),
        [""; 0]
    );
}

#[test]
#[ignore = "slow: `.ci/run full` runs it"]
fn seeds_reach_every_capacity() {
    assert_eq!(
        missing(
            capacity_names().collect(),
            &[
                "queues",
                "tables",
                "watches",
                "carts",
                "counters",
                "blocking-limits",
                "collection-limits"
            ],
            true
        ),
        [""; 0]
    );
}
