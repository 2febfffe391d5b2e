//! What a cluster shows about its archive.

use std::fs;

use quorate_tests::{Cluster, Finished, Node, PATIENCE, eventually, run, run_in};
use serde_json::{Value, json};

use crate::{
    archive::{Follower, now_s},
    warnings::{await_no_warning, await_warning},
};

/// Around 2020-09-13.
pub(crate) const LONG_AGO_S: u64 = 1_599_994_800;

fn follow_at(cluster: &Cluster, node: &Node) -> Follower {
    Follower::with(cluster, &["archive", "--node", &node.addr().to_string()], &[])
}

fn run_at(node: &Node, args: &[&str]) -> Finished {
    run(&[args, &["--node", &node.addr().to_string()]].concat())
}

fn archive(node: &Node) -> Value {
    node.json("/cluster")["summary"]["archive"].take()
}

fn metric(node: &Node, name: &str) -> f64 {
    let text = node.request("GET", "/metrics", "").text();
    let prefix = format!("quorate_{name}_timestamp_seconds ");
    text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

pub(crate) fn report(node: &Node, complete_s: impl std::fmt::Display) -> u16 {
    node.request("POST", &format!("/admin/last-backup?complete_s={complete_s}"), "").status
}

#[test]
#[ignore = "slow"]
fn all_nodes_warn_of_a_stalled_archive_until_its_follower_is_retired() {
    let mut cluster = Cluster::of(2).field("max_backup_age_s", 3600).start();
    let n1 = cluster.node("n1");
    for invalid in ["", "0", "-1", "soon", "1599994800000"] {
        assert_eq!(report(n1, invalid), 400, "{invalid}");
    }
    assert!(!run_at(n1, &["status"]).stdout.contains("archive"));
    assert_eq!((archive(n1), metric(n1, "archive_complete")), (Value::Null, 0.0));

    assert_eq!(report(n1, LONG_AGO_S), 200);
    let n2 = cluster.node("n2");
    await_warning(n2, "archive_stalled", "quorate backup --unfollow");
    await_warning(n2, "backup_old", "max_backup_age_s");
    assert_eq!(
        ["archive_complete", "last_backup"].map(|it| metric(n2, it)),
        [LONG_AGO_S as f64, 0.0]
    );
    assert!(run_at(n2, &["status"]).stdout.contains("The archive is complete up to 2020-09-1"));
    let status: Value = serde_json::from_str(&run_at(n2, &["status", "--json"]).stdout).unwrap();
    assert_eq!(status["archive"]["complete_s"], LONG_AGO_S);
    assert_eq!(status["archive"]["is_stalled"], true);

    // n2 misses the command, and comes back with the old report.
    eventually("n2 has saved the report", PATIENCE, || {
        n2.data_dir().join("archive-report").exists()
    });
    cluster.stop("n2");
    let n1 = cluster.node("n1");
    for wrong in
        [&["backup"][..], &["backup", "--unfollow", "a"], &["backup", "--unfollow", "--all"]]
    {
        assert_eq!(run_at(n1, wrong).code, Some(2), "{wrong:?}");
    }
    let retired = run_at(n1, &["backup", "--unfollow"]);
    assert_eq!((retired.code, archive(n1)), (Some(0), Value::Null), "{retired:?}");
    cluster.start("n2");
    await_no_warning(cluster.node("n2"), "archive_stalled");
    assert_eq!(archive(cluster.node("n1")), Value::Null);

    assert_eq!(report(cluster.node("n2"), LONG_AGO_S + 1), 200);
    await_warning(cluster.node("n1"), "archive_stalled", "The archive has stalled");
}

#[test]
#[ignore = "slow"]
fn a_saved_time_in_the_future_causes_a_warning_until_a_follower_reports() {
    // The first base waits for the write grace period, which is twice the timeout.
    let mut cluster = Cluster::of(1).field("timeout_ms", 1000).start();
    cluster.stop("n1");
    let data_dir = cluster.node("n1").data_dir();
    let future_s = 9_000_000_000_u64;
    let saved = json!({ "noted_ms": future_s * 1000, "complete_s": future_s });
    fs::write(data_dir.join("archive-report"), saved.to_string()).unwrap();
    fs::write(data_dir.join("last-backup"), format!("{future_s}\n")).unwrap();
    cluster.start("n1");
    let node = cluster.node("n1");
    await_warning(node, "archive_stalled", "The archive has stalled");
    assert_eq!(metric(node, "last_backup"), 0.0);

    let _follower = follow_at(&cluster, node);
    await_no_warning(node, "archive_stalled");
    let first_s = metric(node, "archive_complete");
    assert!(first_s < future_s as f64);
    eventually("the archive advances", PATIENCE, || metric(node, "archive_complete") > first_s);
    assert_eq!(metric(node, "last_backup"), 0.0);
}

#[test]
fn a_follower_without_a_base_causes_a_warning_at_once() {
    // With this timeout, the base waits for more than a minute.
    let cluster = Cluster::of(1).field("timeout_ms", 40_000).start();
    let node = cluster.node("n1");
    let follower = follow_at(&cluster, node);
    await_warning(node, "archive_stalled", "has not completed its first base");
    assert_eq!(run_at(node, &["status", "--check"]).code, Some(0));
    drop(follower);

    assert_eq!(report(node, LONG_AGO_S), 200);
    let _follower = follow_at(&cluster, node);
    await_warning(node, "archive_stalled", "The archive has a gap");
    assert_eq!(run_at(node, &["status", "--check"]).code, Some(1));
    assert_eq!(archive(node)["complete_s"], LONG_AGO_S);
}

#[test]
#[ignore = "slow"]
fn a_failing_base_fails_the_check_on_all_nodes_until_its_follower_has_a_new_one() {
    let cluster = Cluster::of(2).start();
    let n1 = cluster.node("n1");
    let n2 = cluster.node("n2");
    let report_base =
        |base, follower| report(n1, format!("{}&base={base}&follower={follower}", now_s()));
    assert_eq!([report_base("broken", "7"), report_base("ok", "x")], [400, 400]);
    assert_eq!([report_base("failing", "7"), report_base("ok", "8")], [200, 200]);
    await_warning(n2, "archive_base_failing", "cannot export a new base");
    let checked = run_at(n2, &["status", "--check"]);
    assert!(checked.code == Some(1) && checked.stderr.contains("a new base"), "{checked:?}");

    assert_eq!(report_base("ok", "7"), 200);
    await_no_warning(n2, "archive_base_failing");
    assert_eq!(run_at(n2, &["status", "--check"]).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn each_archive_is_watched_until_it_is_retired() {
    let cluster = Cluster::of(2).start();
    let n1 = cluster.node("n1");
    let n2 = cluster.node("n2");
    let report_of = |name, at_s| assert_eq!(report(n1, format!("{at_s}&archive={name}")), 200);
    let retire = |name| assert_eq!(run_at(n1, &["backup", "--unfollow", name]).code, Some(0));
    report_of("s3://bucket/old", LONG_AGO_S);
    report_of("/local", now_s());
    await_warning(n2, "archive_stalled", "--unfollow s3://bucket/old`");
    let checked = run_at(n2, &["status", "--check"]);
    assert!(
        checked.code == Some(1) && checked.stdout.contains("/local is complete"),
        "{checked:?}"
    );
    assert_eq!(metric(n2, "archive_complete"), LONG_AGO_S as f64);

    retire("/local");
    await_warning(n2, "archive_stalled", "The archive has stalled");
    report_of("/local", now_s());
    retire("s3://bucket/old");
    eventually("only the healthy archive is left", PATIENCE, || archive(n2)["is_stalled"] == false);
    assert_eq!(run_at(n2, &["status", "--check"]).code, Some(0));
}

#[test]
fn a_url_names_only_the_archive_in_the_store_of_the_profile() {
    let cluster = Cluster::of(1).start();
    for port in [1, 2] {
        let query = format!("{}&archive=s3://b/p@127.0.0.1:{port}", now_s());
        assert_eq!(report(cluster.node("n1"), query), 200);
    }
    fs::write(cluster.folder().join("aws"), "[default]\nendpoint_url = http://127.0.0.1:1\n")
        .unwrap();
    let env = [("AWS_CONFIG_FILE", "aws"), ("AWS_PROFILE", ""), ("AWS_ENDPOINT_URL", "")];
    let [first, second] =
        [(); 2].map(|()| run_in(cluster.folder(), &["backup", "--unfollow", "s3://b/p"], &env));
    assert!(first.stdout.contains("@127.0.0.1:1"), "{first:?}");
    assert!(second.stderr.contains("knows s3://b/p@127.0.0.1:2"), "{second:?}");
}
