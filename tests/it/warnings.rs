//! The warnings about the setup of a cluster.

use std::fs;

use quorate_tests::{Cluster, Node, PATIENCE, eventually, run, signal};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Changes a field of the cluster's `nodes.json`.
pub(crate) fn set_field(cluster: &Cluster, name: &str, value: Value) {
    let path = cluster.folder().join("nodes.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    config[name] = value;
    config.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    fs::write(path, config.to_string()).unwrap();
}

fn warning(node: &Node, kind: &str) -> Option<String> {
    let page = node.json("/cluster");
    let found = page["summary"]["warnings"].as_array()?.iter().find(|it| it["kind"] == kind)?;
    found["text"].as_str().map(str::to_owned)
}

/// Waits until `/cluster`, the metrics and `quorate status` have a warning that contains `text`.
pub(crate) fn await_warning(node: &Node, kind: &str, text: &str) {
    eventually(&format!("{} warns of {kind}", node.id()), PATIENCE, || {
        warning(node, kind).is_some_and(|it| it.contains(text))
            && node
                .request("GET", "/metrics", "")
                .text()
                .contains(&format!("warning{{kind=\"{kind}\""))
            && run(&["status", "--node", &node.addr().to_string()]).stdout.contains(text)
    });
}

pub(crate) fn await_no_warning(node: &Node, kind: &str) {
    eventually(&format!("the warning {kind} ends"), PATIENCE, || warning(node, kind).is_none());
}

#[test]
#[ignore = "slow"]
fn other_nodes_warn_of_a_change_until_it_is_applied_everywhere() {
    let mut cluster = Cluster::of(2).field("n", 1).field("r", 1).field("w", 1).start();
    await_warning(cluster.node("n1"), "few_copies", "Add a third node");
    for (value, kind, text) in [
        (json!("many"), "reload_failed", "reload of n2"),
        (json!(1000), "restart_needed", "n2 has not applied the change of max_value_bytes."),
    ] {
        set_field(&cluster, "max_value_bytes", value);
        assert!(signal(cluster.node("n2").pid(), Signal::HUP));
        await_warning(cluster.node("n1"), kind, text);
    }
    await_no_warning(cluster.node("n1"), "reload_failed");
    cluster.stop("n2");
    cluster.start("n2");
    await_warning(cluster.node("n1"), "settings_differ", "1000 on n2");
    cluster.stop("n1");
    cluster.start("n1");
    await_no_warning(cluster.node("n2"), "settings_differ");
}

#[test]
fn all_nodes_remember_the_last_backup() {
    let mut cluster = Cluster::of(2).field("max_backup_age_s", 3600).start();
    cluster.stop("n2");
    let file = cluster.node("n2").data_dir().join("last-backup");
    fs::write(&file, "1000\n").unwrap();
    cluster.start("n2");
    await_warning(cluster.node("n1"), "backup_old", "quorate backup --all");
    assert!(
        !quorate_tests::run_in(
            cluster.folder(),
            &["backup", "--all", "--quick", "--keep", "1", "daily"],
            &[]
        )
        .stdout
        .is_empty()
    );
    cluster.running().for_each(|node| await_no_warning(node, "backup_old"));
    eventually("the time is saved", PATIENCE, || fs::read(&file).unwrap().len() > 10);
}

#[test]
#[ignore = "slow"]
fn a_token_that_only_one_node_accepts_causes_a_warning() {
    let cluster = Cluster::of(2).secret("a-secret-of-32-characters-or-more").start();
    set_field(&cluster, "monitoring_tokens", json!(["3f9a1c7e5b2d48606e1f0a9b8c7d6e5f"]));
    assert!(signal(cluster.node("n2").pid(), Signal::HUP));
    eventually("n1 warns", PATIENCE, || {
        let text = warning(cluster.node("n1"), "settings_differ");
        text.is_some_and(|it| it.contains("monitoring_tokens differs"))
    });
    assert!(signal(cluster.node("n1").pid(), Signal::HUP));
    await_no_warning(cluster.node("n1"), "settings_differ");
}
