use quorate_client::internal::from_json;
use serde_json::{Value, json};

use super::*;
use crate::status::entry::{Entries, Entry};

/// Reads the output of `--json`.
fn entries(status: &Value) -> Entries {
    let entry = |node: &Value| Entry {
        target: None,
        status: from_json(node).unwrap(),
        response: node.get("peers").map(|_| node.clone()),
        error: String::new(),
        is_down: node["state"] == "down",
        lag: node["lag"].as_u64(),
        held_by: from_json(&node["held_by"]).unwrap_or_default(),
    };
    status["nodes"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(id, node)| (id.clone(), entry(node)))
        .collect()
}

/// The status of three healthy nodes, each of which claims in its own summary that all is well.
fn healthy() -> Value {
    let node = |id: &str| {
        let others = ["n1", "n2", "n3"].into_iter().filter(|other| *other != id);
        let peers: serde_json::Map<_, _> =
            others.map(|id| (id.to_owned(), json!({ "state": "up", "last_seen_ms": 5 }))).collect();
        json!({
            "addr": format!("{id}:9001"), "state": "ready", "keys": 1200, "bytes": 34_000, "hints": 0,
            "lag": 0, "differs": 0, "compared_ms": 2_000, "n": 3, "r": 2, "w": 2, "epoch": 2,
            "summary": { "level": "ok", "text": "All 3 nodes are up; all replicas were equal 2 s ago." },
            "peers": peers, "member": true,
        })
    };
    json!({ "nodes": { "n1": node("n1"), "n2": node("n2"), "n3": node("n3") } })
}

/// Makes n1 and n3 consider n2 down, for at least `last_seen_ms`.
fn lose_contact(status: &mut Value, last_seen_ms: u64) {
    for (id, ms) in [("n1", last_seen_ms + 9_000), ("n3", last_seen_ms)] {
        status["nodes"][id]["peers"]["n2"] =
            json!({ "state": "down", "last_seen_ms": ms, "last_error": "connection refused" });
    }
}

/// A status in which n2 is down, and n1 holds 7 hints for it.
fn one_down(last_seen_ms: u64) -> Value {
    let mut status = healthy();
    lose_contact(&mut status, last_seen_ms);
    status["nodes"]["n1"]["hints"] = 7.into();
    status["nodes"]["n2"] = json!({
        "addr": "n2:9001", "state": "down", "lag": 7, "member": true,
        "held_by": { "n1": { "count": 7, "state": "waiting", "last_error": null } },
    });
    status
}

fn text(status: &Value) -> String {
    render(&Report::new(&entries(status)))
}

fn first_line(status: &Value) -> String {
    summary(&Report::new(&entries(status)))
}

#[test]
fn the_summary_the_table_and_the_notes_agree_about_a_node_that_is_down() {
    let mut status = one_down(75_345);
    status["nodes"]["n1"]["differs"] = 3.into();
    let expected = "n2 has been down for 75 s: reads and writes continue, 7 hints are waiting for delivery.\n\
        3 nodes, N=3 R=2 W=2, consistency: default\n\n\
        node  address  state  keys    size  hints  lag  differs\n\
        n1    n1:9001  ready  1200  33 KiB      7    0        3\n\
        n2    n2:9001  down      -       -      -    7        -\n\
        n3    n3:9001  ready  1200  33 KiB      0    0        0\n\n\
        n1 found 3 differences when it last compared its keys with its peers; repair runs in the background\n\
        n2 is down: connection refused; last seen 75 s ago\n\
        n2 is missing 7 writes that n1 holds as hints (waiting)\n";
    assert_eq!(text(&status), expected);
}

#[test]
fn replicas_are_equal_only_if_no_node_reports_a_difference_or_holds_hints() {
    let mut status = healthy();
    assert_eq!(first_line(&status), "All 3 nodes are up; all replicas were equal 2 s ago.");
    status["nodes"]["n3"]["differs"] = 1.into();
    assert!(first_line(&status).contains("some keys differ"));
    status["nodes"]["n2"]["hints"] = 1.into();
    assert_eq!(first_line(&status), "All 3 nodes are up; 1 hint is waiting for delivery.");
    status["nodes"]["n1"]["pending_writes"] = 2.into();
    assert!(first_line(&status).ends_with(", and 2 pending writes are waiting for a majority."));
}

#[test]
fn the_summary_names_every_node_that_is_not_ready() {
    let mut status = one_down(1_000);
    status["nodes"]["n3"]["state"] = "not ready".into();
    assert!(first_line(&status).starts_with("n2 has been down for 1 s; n3 is not ready: "));
    status["nodes"]["n3"]["standing"] = json!({ "state": "recovering" });
    assert!(first_line(&status).contains("; n3 is being rebuilt"));
    status["nodes"]["n1"]["state"] = "not ready".into();
    assert!(first_line(&status).starts_with("No node is ready. Start n2."));
    assert_eq!(Report::new(&entries(&status)).failures(), [first_line(&status)]);
}

#[test]
fn a_node_that_its_peers_cannot_reach_is_neither_down_nor_ready() {
    let mut status = healthy();
    lose_contact(&mut status, 300_000);
    let shown = text(&status);
    assert!(shown.starts_with("n2 is running, but unreachable for the other nodes"), "{shown}");
    assert!(shown.contains("n2:9001  isolated") && !shown.contains("down"), "{shown}");
    assert!(shown.contains("n1 cannot reach n2: connection refused"), "{shown}");
    status["nodes"]["n3"] = healthy()["nodes"]["n3"].take();
    assert_eq!(first_line(&status), "All 3 nodes are up, but some cannot reach each other.");
}

#[test]
fn a_node_of_another_cluster_fails_the_check_although_a_rebuild_does_not() {
    let mut status = healthy();
    lose_contact(&mut status, 1_000);
    status["nodes"]["n2"]["state"] = "not ready".into();
    status["nodes"]["n2"]["standing"] = json!({ "state": "recovering" });
    assert!(Report::new(&entries(&status)).failures().is_empty());
    for error in [
        "node n2 has data from a backup of another cluster than node n1",
        "node n1 belongs to cluster a, node n2 to cluster b",
        "node n1 has another cluster fingerprint than node n2",
    ] {
        for (id, peer) in [("n1", "n2"), ("n2", "n1")] {
            status["nodes"][id]["peers"][peer] =
                json!({ "state": "down", "last_error": error, "last_error_code": "other_cluster" });
        }
        assert!(first_line(&status).starts_with("n2 is rejected for having the data"));
        let failure = format!("n2 is rejected by its peers: {error}");
        assert_eq!(Report::new(&entries(&status)).failures(), [failure]);
    }
}

#[test]
fn a_removed_node_is_neither_counted_nor_believed() {
    let mut status = one_down(1_000);
    let mut removed = healthy()["nodes"]["n1"].take();
    removed["member"] = false.into();
    removed["n"] = 5.into();
    removed["reason"] = "n0 has left the cluster".into();
    status["nodes"]["n0"] = removed;
    assert_eq!(text(&status), text(&one_down(1_000)) + "n0 has left the cluster\n");
}

#[test]
fn nodes_that_differ_in_the_tokens_that_they_require_are_named() {
    let both = json!({ "required_auth": { "clients": true, "operators": true } });
    let mut status = json!({ "nodes": { "n1": both, "n2": both, "unknown": {} } });
    assert!(auth_differences(&Report::new(&entries(&status))).is_empty());
    status["nodes"]["n4"] = json!({ "required_auth": { "clients": false } });
    let warning =
        "warning: clients need a token at n1, n2, but none at n4; set client_auth on all nodes";
    assert_eq!(auth_differences(&Report::new(&entries(&status))), [warning]);
}

#[test]
fn only_a_node_that_is_down_for_long_is_a_failure() {
    assert!(Report::new(&entries(&one_down(60_000))).failures().is_empty());
    assert_eq!(
        Report::new(&entries(&one_down(180_000))).failures(),
        ["n2 has been down for 3 min"]
    );
}

#[test]
fn keys_that_cannot_be_served_are_a_failure_unless_another_node_can_serve_them() {
    let mut status = one_down(1_000);
    let summary = json!({ "level": "failing", "text": "Too few replicas. Start n2 or n3.", "outage": "Too few replicas." });
    status["nodes"]["n1"]["summary"] = summary.clone();
    assert!(Report::new(&entries(&status)).failures().is_empty());
    status["nodes"]["n3"]["summary"] = summary;
    assert_eq!(Report::new(&entries(&status)).failures(), ["Too few replicas. Start n2."]);
}

#[test]
fn the_second_line_names_each_release_once() {
    let mut status = healthy();
    for (id, version, expected) in [
        ("n1", "0.1.1", "W=2 (version 0.1.1), consistency"),
        ("n2", "0.1.1", "W=2 (version 0.1.1), consistency"),
        ("n3", "0.1.0", "W=2 (version 0.1.0 on n3; version 0.1.1 on n1 and n2), consistency"),
    ] {
        status["nodes"][id]["version"] = version.into();
        assert!(text(&status).contains(expected), "{}", text(&status));
    }
}

#[test]
fn an_unfinished_upgrade_is_noted_once_all_nodes_are_upgraded_and_is_no_failure() {
    let is_noted = |level: u32, newest_levels: [u32; 3]| {
        let mut status = healthy();
        for (id, newest) in ["n1", "n2", "n3"].into_iter().zip(newest_levels) {
            status["nodes"][id]["level"] = level.into();
            status["nodes"][id]["newest_level"] = newest.into();
        }
        assert!(Report::new(&entries(&status)).failures().is_empty());
        text(&status).contains("quorate upgrade finish")
    };
    assert!(is_noted(5, [6, 6, 6]));
    assert!(!is_noted(5, [6, 6, 5]));
    assert!(!is_noted(6, [6, 6, 6]));
}

#[test]
fn plain_default_requests_are_noted_with_their_nodes_unless_all_agree() {
    let mut status = one_down(1_000);
    assert!(!text(&status).contains("plain"));
    status["nodes"]["n3"]["plain_by_default"] = true.into();
    assert!(text(&status).contains("\nrequests are plain by default at n3, and"));
    status["nodes"]["n1"]["plain_by_default"] = true.into();
    assert!(text(&status).contains("\nrequests are plain by default, and"));
}

#[test]
fn the_default_consistency_is_shown_with_its_nodes_unless_all_agree() {
    let mut status = one_down(1_000);
    status["nodes"]["n3"]["atomic_by_default"] = true.into();
    assert!(text(&status).contains(", consistency: atomic on n3; default on n1\n"));
    status["nodes"]["n1"]["atomic_by_default"] = true.into();
    assert!(text(&status).contains(", consistency: atomic\n"));
}

#[test]
fn an_outage_that_only_a_node_with_an_atomic_default_has_fails_the_check() {
    let mut status = one_down(1_000);
    let outage = "Too few replicas: no key can be written.";
    status["nodes"]["n3"]["atomic_by_default"] = true.into();
    status["nodes"]["n3"]["summary"] =
        json!({ "level": "failing", "text": outage, "outage": outage });
    let expected = format!("{outage} This applies to n3, whose default is atomic. Start n2.");
    assert_eq!(Report::new(&entries(&status)).failures(), [expected]);

    // A node that is cut off does not describe the cluster.
    status["nodes"]["n3"]["peers"]["n1"]["state"] = "down".into();
    assert!(first_line(&status).contains("reads and writes continue"));
}
