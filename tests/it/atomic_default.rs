//! `"consistency": "atomic"` in `nodes.json`.

use std::fs;

use quorate_tests::{Cluster, PATIENCE, eventually, run_in};

#[test]
fn without_a_majority_only_requests_that_name_a_weaker_mode_succeed() {
    let mut cluster =
        Cluster::of(3).field("consistency", "atomic").field("r", 1).field("w", 1).start();
    eventually("a write reaches all nodes", PATIENCE, || {
        cluster.node("n1").request("PUT", "/kv/k?w=all", "v").status == 204
    });
    cluster.kill("n2");
    cluster.kill("n3");
    let node = cluster.node("n1");
    eventually("the node is not ready", PATIENCE, || !node.is_ready());
    for (method, path) in [
        ("GET", "/kv/k"),
        ("GET", "/kv/k?siblings=true"),
        ("GET", "/kv/k?wait_ms=1"),
        ("GET", "/keys?strict=true"),
        ("PUT", "/kv/other"),
        ("DELETE", "/kv/other"),
    ] {
        assert!(node.request(method, path, "").status >= 503, "{method} {path}");
    }
    let items = r#"{"items": [{"op": "get", "key": "k"}, {"op": "delete", "key": "other"}]}"#;
    let batch = node.request("POST", "/batch", items).expect_status(200).json();
    for index in 0..2 {
        assert!(batch["results"][index]["status"].as_u64() >= Some(503), "{batch}");
    }
    for weaker in ["r=1", "w=1", "sloppy=true"] {
        let rejected = node.request("GET", &format!("/kv/k?{weaker}"), "").expect_status(400);
        assert!(rejected.text().contains("add consistency=plain"));
        node.request("GET", &format!("/kv/k?{weaker}&consistency=plain"), "").expect_status(200);
    }
}

#[test]
fn the_commands_work_and_status_shows_the_default() {
    let cluster = Cluster::of(3).field("consistency", "atomic").start();
    let quorate = |line: &str| {
        let done = run_in(cluster.folder(), &line.split(' ').collect::<Vec<_>>(), &[]);
        assert_eq!(done.code, Some(0), "{line}: {done:?}");
        done.stdout
    };
    quorate("put old meow");
    fs::write(
        cluster.folder().join("keys"),
        quorate("export --quick").replace("\"old\"", "\"new\""),
    )
    .unwrap();
    quorate("import --merge keys");
    quorate("delete old");
    assert_eq!(quorate("list"), "new\n");
    assert_eq!(quorate("get new"), "meow");
    let status = run_in(cluster.folder(), &["status"], &[]).stdout;
    assert!(status.contains(", consistency: atomic\n"), "{status}");
}

#[test]
fn init_writes_the_default_of_a_new_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let init = |last| run_in(directory.path(), &["init", "--consistency", "atomic", last], &[]);
    init("db1");
    let config = fs::read_to_string(directory.path().join("cluster/n1/nodes.json")).unwrap();
    assert!(config.contains(r#""consistency": "atomic""#), "{config}");
    assert!(init("update").stderr.contains("only to a new cluster"));
}
