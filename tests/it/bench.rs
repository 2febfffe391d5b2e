use std::fs;

use quorate_tests::{Cluster, Finished, run, run_in};
use serde_json::Value;

/// Runs `quorate bench` for a second, with the report as JSON on stdout. Quorums are strict, so that every read
/// finds the keys that were written before it.
fn bench(cluster: &Cluster, options: &[&str]) -> Finished {
    let usual = ["bench", "--config", "nodes.json", "--keys", "200", "--connections", "6"];
    let strict = ["--consistency", "quorum"];
    let brief = ["--secs", "1", "--warm-up", "100ms", "--timeout", "30s", "--json"];
    run_in(cluster.folder(), &[&usual[..], &strict, &brief, options].concat(), &[])
}

/// Returns the report after checking that it has no failures and consistent sums.
#[track_caller]
fn faultless(finished: &Finished) -> Value {
    assert_eq!((finished.code, finished.stderr.as_str()), (Some(0), ""));
    let report: Value = serde_json::from_str(&finished.stdout).unwrap();
    let count = |value: &Value| value.as_u64().unwrap();
    let operations: Vec<_> = report["operations"].as_object().unwrap().values().collect();
    let done: u64 = operations.iter().map(|operation| count(&operation["done"])).sum();
    assert!(done > 0);
    assert_eq!(count(&report["total"]["done"]), done);
    let seconds: Vec<_> = report["seconds"].as_array().unwrap().iter().collect();
    let in_time: u64 = seconds.iter().map(|second| count(&second["done"])).sum();
    // Each of the six connections may have an operation in progress at the start and at the end. In an open loop, any number
    // may be waiting for a connection.
    if report["setup"]["rate"].is_null() {
        assert!(in_time.abs_diff(done) <= 6, "{in_time} {done}");
    }
    for field in ["failed", "absent"] {
        assert_eq!(report["total"][field], 0, "{field}");
    }
    assert_eq!((report["shed"].as_u64(), &report["errors"]), (Some(0), &serde_json::json!({})));
    report
}

#[test]
#[ignore = "slow"]
fn writes_on_conditions_are_measured_and_refused_ones_counted() {
    let cluster = Cluster::of(3).start();
    let options = ["--mix", "f", "--load", "--conditions", "--distribution", "uniform"];
    let finished = bench(&cluster, &options);
    assert_eq!(finished.code, Some(0), "{finished:?}");
    let report: Value = serde_json::from_str(&finished.stdout).unwrap();
    assert!(report["operations"]["read-modify-write"]["done"].as_u64() > Some(0), "{report}");
    let errors = report["errors"].as_object().unwrap();
    assert!(errors.keys().all(|kind| ["refused", "indeterminate"].contains(&&**kind)), "{report}");
}

#[test]
#[ignore = "slow"]
fn a_closed_loop_measures_a_cluster() {
    let cluster = Cluster::of(3).start();
    let html = cluster.folder().join("report.html");
    let options = ["--mix", "a", "--load", "--value-bytes", "10-50", "--html", "report.html"];
    let report = faultless(&bench(&cluster, &options));
    let operations: Vec<_> = report["operations"].as_object().unwrap().keys().collect();
    assert_eq!(operations, ["get", "put"]);
    assert_eq!(report["setup"]["nodes"].as_array().unwrap().len(), 3);
    let value = cluster.node("n2").get("bench-0").expect_status(200).body;
    assert!((10..=50).contains(&value.len()));
    assert!(fs::read_to_string(html).unwrap().contains("<svg"));
}

#[test]
#[ignore = "slow"]
fn each_mix_measures_a_cluster_in_an_open_loop() {
    let cluster = Cluster::of(3).start();
    faultless(&bench(&cluster, &["--mix", "put", "--load"]));
    for mix in ["b", "c", "d", "f"] {
        faultless(&bench(&cluster, &["--mix", mix, "--rate", "200"]));
    }
}

#[test]
#[ignore = "slow"]
fn a_report_is_printed_although_the_html_file_cannot_be_written() {
    let cluster = Cluster::of(1).start();
    let finished = bench(&cluster, &["--load", "--html", "nowhere/report.html"]);
    assert_eq!(finished.code, Some(1));
    assert!(finished.stderr.contains("nowhere/report.html"), "{}", finished.stderr);
    let report: Value = serde_json::from_str(&finished.stdout).unwrap();
    assert!(report["total"]["done"].as_u64().unwrap() > 0);
}

#[test]
fn bench_fails_if_no_node_is_reachable() {
    let [port] = quorate_tests::free_ports(1)[..] else { panic!("one port is free") };
    let finished = run(&["bench", "--nodes", &format!("127.0.0.1:{port}"), "--secs", "1"]);
    assert_eq!((finished.code, finished.stdout.as_str()), (Some(1), ""));
    assert!(finished.stderr.contains("no node can be reached"), "{}", finished.stderr);
}

#[test]
fn bench_fails_if_all_operations_fail_and_reports_the_errors() {
    let cluster = Cluster::of(1).start();
    let finished = bench(&cluster, &["--mix", "put", "--w", "9"]);
    assert_eq!(finished.code, Some(1));
    let report: Value = serde_json::from_str(&finished.stdout).unwrap();
    assert_eq!(report["total"]["done"], 0);
    assert_eq!(report["errors"]["status 400"]["count"], report["total"]["failed"]);
}

#[test]
fn invalid_options_of_bench_are_usage_errors() {
    for (options, message) in [
        (&["--mix", "e"][..], "is none of a, b, c, d, f, get, put, insert, delete"),
        (&["--connections", "0"], "the connections must be from 1 to"),
        (&["--rate", "0"], "the rate must be 0.001 to"),
        (&["--rate", "1e-20"], "the rate must be 0.001 to"),
        (&["--nodes", "nowhere"], "\"nowhere\" is not an address"),
        (&["--config", "no-such-file.json"], "no-such-file.json"),
        (&["--secs", "soon"], "--secs"),
    ] {
        let finished = run(&[&["bench"], options].concat());
        assert_eq!(finished.code, Some(2), "{options:?}: {}", finished.stderr);
        assert!(finished.stderr.contains(message), "{}", finished.stderr);
    }
}

#[test]
fn many_keys_are_loaded_in_batches_and_none_is_left_out() {
    let cluster = Cluster::of(3).start();
    let bench = "bench --load --keys 1001 --connections 3 --mix get --secs 100ms --warm-up 0s --timeout 30s --consistency quorum";
    let finished = run_in(cluster.folder(), &bench.split(' ').collect::<Vec<_>>(), &[]);
    assert_eq!(finished.code, Some(0), "{finished:?}");
    assert_eq!(run_in(cluster.folder(), &["list", "bench-"], &[]).stdout.lines().count(), 1_001);
}
