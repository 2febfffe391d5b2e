//! The options of `get`, `put`, `delete` and `list`, and their environment variables.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, process::Command};

use quorate_tests::{Cluster, Finished, program, run_in};
use serde_json::{Value, json};

/// Runs a command, whose arguments are separated by spaces, against n1.
fn quorate(cluster: &Cluster, line: &str, env: &[(&str, &str)]) -> Finished {
    let addr = cluster.node("n1").addr().to_string();
    let args: Vec<_> = line.split(' ').chain(["--node", &addr]).collect();
    run_in(cluster.folder(), &args, env)
}

#[track_caller]
fn succeeded(finished: Finished) -> Finished {
    assert_eq!(finished.code, Some(0), "{finished:?}");
    finished
}

#[test]
fn quorum_options_reach_the_node_with_every_kind_of_request() {
    let cluster = Cluster::of(3).start();
    for (line, receipt) in [
        ("put -v k v --w all", "w=3/3"),
        ("put -v k v --consistency quorum --w 1 --r all", "w=1/3"),
        ("get -v k --r one", "r=1/3"),
        ("get -v k --consistency quorum --r 1 --w 3", "r=1/3"),
        ("get -v k --wait --r 3", "r=3/3"),
        ("get -v k --wait --consistency eventual", "r=1/3"),
        ("delete -v k --consistency eventual", "w=1/3"),
        ("put -v p/k v --if-absent --consistency atomic --w quorum", "w=2/3"),
    ] {
        let done = succeeded(quorate(&cluster, line, &[]));
        assert!(done.stderr.contains(receipt), "{line}: {done:?}");
    }
    for (line, reason) in [
        ("put new v --if-absent --consistency eventual", "always atomic"),
        ("put p/k v --if-absent", "put p/k: the key already exists, with the version "),
        ("get p/k --consistency quorum --r 1", "r + w > n"),
        ("delete --prefix p/ --yes --w 4", "w = 4"),
    ] {
        let done = quorate(&cluster, line, &[]);
        assert!(done.code == Some(1) && done.stderr.contains(reason), "{line}: {done:?}");
    }
    assert_eq!(quorate(&cluster, "get k --r most", &[]).code, Some(2));
    assert_eq!(quorate(&cluster, "list", &[]).stdout, "p/k\n");
}

#[test]
fn new_options_read_only_their_command_specific_variable() {
    let cluster = Cluster::of(1).start();
    let ignored = [
        ("QUORATE_R", "9"),
        ("QUORATE_W", "9"),
        ("QUORATE_CONSISTENCY", "none"),
        ("QUORATE_JSON", "true"),
        ("QUORATE_VALUES", "true"),
        ("QUORATE_PREFIX", "k"),
        ("QUORATE_GET_GET_JSON", "true"),
        ("QUORATE_PUT_W", ""),
    ];
    for (line, stdout) in [("put k v", ""), ("get k", "v"), ("list", "k\n"), ("delete other", "")] {
        assert_eq!(succeeded(quorate(&cluster, line, &ignored)).stdout, stdout, "{line}");
    }
    assert!(quorate(&cluster, "get k", &[("QUORATE_GET_JSON", "1")]).stdout.starts_with('{'));
    assert_eq!(quorate(&cluster, "list", &[("QUORATE_LIST_VALUES", "1")]).stdout, "k\tv\n");
    assert_eq!(quorate(&cluster, "put k v", &[("QUORATE_PUT_W", "9")]).code, Some(1));
    succeeded(quorate(&cluster, "put k v --w 1", &[("QUORATE_PUT_W", "9")]));
}

#[test]
fn status_shows_that_requests_are_plain_by_default() {
    let cluster = Cluster::of(1).field("consistency", "plain").start();
    let status = succeeded(quorate(&cluster, "status", &[])).stdout;
    assert!(status.contains("requests are plain by default"), "{status}");
}

#[test]
fn subcommands_follow_the_rules_for_variables() {
    let cluster = Cluster::of(1).start();
    succeeded(quorate(&cluster, "layout wait", &[("QUORATE_TIMEOUT", "")]));
    let env = [("QUORATE_DATA_DIR", "general"), ("QUORATE_CLUSTER_DATA_DIR", "specific")];
    let done = run_in(cluster.folder(), &["cluster", "kill", "n1"], &env);
    assert!(done.stderr.contains("no cluster is running in specific"), "{done:?}");
}

#[test]
fn get_json_prints_a_line_of_an_export() {
    let cluster = Cluster::of(1).start();
    let node = cluster.node("n1");
    succeeded(quorate(&cluster, "put größe 猫 --ttl 1h --type text/plain", &[]));
    let held = node.held("größe").unwrap();
    let expected = json!({
        "key": "größe", "value": "猫", "version": held["version"],
        "expires_ms": held["expires_ms"], "content_type": "text/plain",
    });
    for line in ["get größe --json", "get größe --json --wait"] {
        let printed = succeeded(quorate(&cluster, line, &[])).stdout;
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected, "{line}");
        assert!(printed.ends_with("}\n"), "{printed}");
    }
    let missing = quorate(&cluster, "get missing --json", &[]);
    assert_eq!((missing.code, missing.stdout.as_str()), (Some(1), ""));

    node.put(b"\xff", b"\xfe").expect_status(204);
    let mut get = Command::new(program());
    get.args(["get", "--json", "--node", &node.addr().to_string()]).arg(OsStr::from_bytes(b"\xff"));
    let mut binary: Value = serde_json::from_slice(&get.output().unwrap().stdout).unwrap();
    binary.as_object_mut().unwrap().remove("version").unwrap();
    assert_eq!(binary, json!({ "key_base64": "/w==", "value_base64": "/g==" }));
}

#[test]
fn conditions_take_an_etag_with_or_without_quotes() {
    let cluster = Cluster::of(1).start();
    let version = || cluster.node("n1").held("k").unwrap()["version"].as_str().unwrap().to_owned();
    succeeded(quorate(&cluster, "put k 1", &[]));
    let first = version();
    succeeded(quorate(&cluster, &format!("put k 2 --if-match \"{first}\""), &[]));
    let stale = quorate(&cluster, &format!("put k 3 --if-match \"{first}\""), &[]);
    assert!(stale.code == Some(1) && stale.stderr.contains(&version()), "{stale:?}");
    let changed = quorate(&cluster, &format!("get k --wait --if-none-match \"{first}\""), &[]);
    assert_eq!(changed.stdout, "2");
    succeeded(quorate(&cluster, &format!("put k 3 --if-match {}", version()), &[]));
    succeeded(quorate(&cluster, &format!("delete k --if-match \"{}\"", version()), &[]));
}

#[test]
#[ignore = "slow"]
fn list_values_prints_one_line_per_key_whatever_the_values_are() {
    let cluster = Cluster::of(1).start();
    let node = cluster.node("n1");
    let mut expected = String::new();
    // These values exceed the response of one batch.
    let large = "x".repeat(1 << 20);
    for i in 0..9 {
        node.put(format!("a{i}"), &large).expect_status(204);
        expected += &format!("a{i}\t{large}\n");
    }
    for i in 100..200 {
        node.put(format!("b{i}"), i.to_string()).expect_status(204);
        expected += &format!("b{i}\t{i}\n");
    }
    node.put("c", "").expect_status(204);
    node.put(b"d\t\xff", b"\xc3\xa9\n\0").expect_status(204);
    expected += "c\t\nd\\t\\xff\té\\n\\x00\n";
    let listed = succeeded(quorate(&cluster, "list --values", &[])).stdout;
    assert!(listed == expected, "{}", listed.replace(&large, "LARGE"));
}
