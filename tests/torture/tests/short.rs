//! Short runs of `just torture`, and of Redis clients under the same faults.

use std::{env, path::Path, time::Duration};

use quorate_torture::{Kind, Options, RedisHistory, run, run_retries};

/// Checks the guarantees only, because availability depends on the load of the machine.
#[test]
#[ignore = "slow"]
fn no_guarantee_is_violated_by_kills_pauses_and_partitions() {
    let report = run(&Options {
        kind: Kind::Short,
        time: Duration::from_secs(15),
        seed: 1,
        ..Options::default()
    });
    println!("{report}");
    if !report.is_correct() {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let path = report.write(folder).expect("the history can be written");
        panic!("see {}:\n{report}", path.display());
    }
    for name in ["puts acked", "deletes acked", "reads answered"] {
        assert!(report.outcomes.get(name).is_some_and(|&count| count > 0), "no {name}:\n{report}");
    }
    assert!(!report.counts.is_empty(), "no faults:\n{report}");
}

/// `QUORATE_REDIS_OPERATIONS` sets the number of successful operations.
#[test]
#[ignore = "slow"]
fn redis_commands_transactions_and_atomic_http_requests_are_linearizable() {
    let operations = env::var("QUORATE_REDIS_OPERATIONS");
    let operations = operations.map_or(500, |text| text.parse().expect("a number"));
    let history = RedisHistory::record(operations, 1);
    let report = history.judge();
    let groups = history.judge_groups();
    println!(
        "{} operations on one key and {} on groups are linearizable, {} undecided; \
         {} have an unknown outcome; faults: {:?}",
        report.in_order,
        groups.in_order,
        report.undecided + groups.undecided,
        history.unknown(),
        history.faults
    );
    assert!(report.violations.is_empty(), "{}", report.tables.join("\n"));
    assert!(groups.violations.is_empty(), "{:?}\n{}", groups.violations, groups.tables.join("\n"));
    assert!(history.crashes.is_empty(), "{:?}", history.crashes);
    assert_eq!(report.undecided + groups.undecided, 0, "a history was too large to check");
    assert!(!history.corrupted().judge().violations.is_empty(), "a wrong reply was accepted");
}

#[test]
#[ignore = "slow"]
fn clients_with_safe_retries_see_no_error_and_exact_totals() {
    let report = run_retries(&Options { time: Duration::from_secs(20), ..Options::default() });
    println!("{report:#?}");
    assert_eq!(report.violations, [""; 0]);
    assert!(report.written > 0 && !report.faults.is_empty());
}
