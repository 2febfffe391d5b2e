//! A node that joins a cluster is never more open than its members.

use std::{fs, path::Path};

use quorate_tests::{Cluster, PATIENCE, eventually, free_ports, request, run_in, signal};
use rustix::process::Signal;
use serde_json::{Value, json};

const OPERATOR: &str = "an-operator-token-of-32-characters";

fn client_tokens() -> Value {
    json!({ "client_auth": "token", "client_tokens": ["sesame"] })
}

fn with_client_tokens() -> Cluster {
    Cluster::of(1).field("client_auth", "token").field("client_tokens", json!(["sesame"])).start()
}

fn write(path: &Path, config: &Value) {
    fs::write(path, config.to_string()).unwrap();
}

/// Lays out n4 with this configuration, to join at n1 or, without `--join`, by the nodes of the configuration.
fn lay_out_n4(cluster: &mut Cluster, config: &Value, has_join: bool) {
    let addr = ([127, 0, 0, 1], free_ports(1)[0]).into();
    let mut options = vec![format!("--join-as={addr}")];
    options.extend(has_join.then(|| format!("--join={}", cluster.node("n1").addr())));
    cluster.lay_out_node("n4", addr, config);
    cluster.give_options("n4", &options);
}

#[track_caller]
fn assert_n4_does_not_start(cluster: &mut Cluster, error: &str) {
    let errors = |cluster: &Cluster| cluster.node("n4").log().matches(error).count();
    let before = errors(cluster);
    cluster.spawn("n4");
    eventually("n4 exits", PATIENCE, || {
        assert!(!cluster.node("n4").answers(), "n4 has started");
        cluster.ended("n4").is_some_and(|status| !status.success())
    });
    assert_eq!(errors(cluster), before + 1, "{}", cluster.node("n4").log());
}

fn start_n4(cluster: &mut Cluster) {
    cluster.spawn("n4");
    eventually("n4 responds", PATIENCE, || cluster.node("n4").answers());
}

#[test]
fn a_node_without_client_tokens_cannot_join_restart_or_reload_while_the_cluster_requires_them() {
    let mut cluster = with_client_tokens();
    let config = cluster.folder().join("n4.json");
    lay_out_n4(&mut cluster, &json!({}), true);
    assert_n4_does_not_start(&mut cluster, "client_tokens");

    write(&config, &client_tokens());
    start_n4(&mut cluster);
    write(&config, &json!({}));
    assert!(signal(cluster.node("n4").pid(), Signal::HUP));
    cluster.node("n4").wait_for_log("client_tokens has none");
    cluster.node("n4").get("cat").expect_status(401);

    cluster.kill("n4");
    cluster.kill("n1");
    assert_n4_does_not_start(&mut cluster, "client_tokens");

    // The cluster gives up tokens.
    let nodes = json!([{ "id": "n1", "addr": cluster.node("n1").addr().to_string() }]);
    write(&cluster.folder().join("nodes.json"), &json!({ "nodes": nodes }));
    cluster.start("n1");
    start_n4(&mut cluster);
}

#[test]
fn a_node_cannot_join_by_a_list_of_nodes_that_lacks_the_tokens() {
    let for_operators = Cluster::of(1).field("operator_tokens", json!([OPERATOR])).start();
    for (mut cluster, missing) in
        [(with_client_tokens(), "client_tokens"), (for_operators, "operator_tokens")]
    {
        let nodes = json!([{ "id": "n1", "addr": cluster.node("n1").addr().to_string() }]);
        lay_out_n4(&mut cluster, &json!({ "nodes": nodes }), false);
        assert_n4_does_not_start(&mut cluster, missing);
    }
}

#[test]
fn a_node_that_started_while_no_member_was_up_stops_when_it_learns_that_tokens_are_required() {
    let mut cluster = with_client_tokens();
    let nodes = json!([{ "id": "n1", "addr": cluster.node("n1").addr().to_string() }]);
    lay_out_n4(&mut cluster, &json!({ "nodes": nodes }), false);
    cluster.kill("n1");
    start_n4(&mut cluster);
    cluster.start("n1");
    eventually("n4 exits", PATIENCE, || cluster.ended("n4").is_some_and(|it| !it.success()));
    assert!(cluster.node("n4").log().contains("client_tokens"), "{}", cluster.node("n4").log());
}

#[test]
fn a_node_joins_with_an_operator_token_and_cannot_restart_without_one() {
    let mut cluster = Cluster::of(1).field("operator_tokens", json!([OPERATOR])).start();
    lay_out_n4(&mut cluster, &json!({ "operator_tokens": [OPERATOR] }), true);
    start_n4(&mut cluster);
    request(cluster.node("n4").addr(), "GET", "/metrics", b"").unwrap().expect_status(401);
    cluster.kill("n4");
    write(&cluster.folder().join("n4.json"), &json!({}));
    assert_n4_does_not_start(&mut cluster, "operator_tokens");
}

#[test]
fn status_warns_if_only_some_nodes_require_client_tokens() {
    let mut cluster = Cluster::of(2).start();
    let status = |cluster: &Cluster| run_in(cluster.folder(), &["status"], &[]).stdout;
    assert!(!status(&cluster).contains("warning"));

    let path = cluster.folder().join("nodes.json");
    let mut config = client_tokens();
    config["nodes"] =
        serde_json::from_slice::<Value>(&fs::read(&path).unwrap()).unwrap()["nodes"].take();
    write(&path, &config);
    cluster.stop("n1");
    cluster.start("n1");
    let status = status(&cluster);
    assert!(status.contains("clients need a token at n1, but none at n2"), "{status}");
}
