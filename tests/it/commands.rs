use std::{
    assert_matches,
    io::Write,
    process::{Command, Stdio},
    time::Duration,
};

use quorate_tests::{Cluster, Finished, now, program, root, run, run_in};

#[test]
fn put_get_and_delete_work_at_any_node() {
    let cluster = Cluster::of(3).start();
    let at = |id: &str| cluster.node(id).addr().to_string();
    let quorate = |args: &[&str], id: &str| run(&[args, &["--node", &at(id)]].concat());

    assert_eq!(quorate(&["put", "cat", "meow"], "n1").code, Some(0));
    let found = quorate(&["get", "cat"], "n2");
    assert_eq!((found.code, found.stdout.as_str()), (Some(0), "meow"));
    assert_eq!(quorate(&["delete", "cat"], "n3").code, Some(0));
    let found = quorate(&["get", "cat"], "n1");
    assert_eq!((found.code, found.stdout.as_str()), (Some(1), ""));
    assert_eq!(quorate(&["delete", "cat"], "n3").code, Some(0), "deleting an absent key succeeds");
    assert_eq!(quorate(&["put", "", "x"], "n1").code, Some(2), "an empty key is invalid");
}

#[test]
fn a_dash_reads_the_value_from_stdin() {
    let cluster = Cluster::of(1).start();
    let value: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    let mut put = Command::new(program())
        .args(["put", "bytes", "-", "--node", &cluster.node("n1").addr().to_string()])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    put.stdin.take().unwrap().write_all(&value).unwrap();
    assert!(put.wait().unwrap().success());
    assert_eq!(cluster.node("n1").get("bytes").expect_status(200).body, value);
}

#[test]
fn the_environment_can_name_the_node() {
    let cluster = Cluster::of(1).start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    let addr = cluster.node("n1").addr().to_string();
    let found = run_in(root(), &["get", "cat"], &[("QUORATE_NODE", &addr)]);
    assert_eq!(found.stdout, "meow");
}

#[test]
#[ignore = "slow"]
fn the_option_config_beats_a_variable_with_the_nodes_of_another_cluster() {
    let production = Cluster::of(1).start();
    let mut staging = Cluster::of(1).start();
    let addr = production.node("n1").addr().to_string();
    let file = staging.folder().join("nodes.json");
    let file = file.to_str().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let quorate = |line: &str, env: &[(&str, &str)]| {
        let args: Vec<_> = line.split(' ').map(|it| if it == "FILE" { file } else { it }).collect();
        run_in(folder.path(), &args, &[&[("QUORATE_NODE", addr.as_str())], env].concat())
    };
    production.node("n1").put("cat", "real").expect_status(204);
    assert_eq!(quorate("put cat test --config FILE", &[]).code, Some(0));
    assert_eq!(staging.node("n1").get("cat").text(), "test");
    assert_eq!(quorate("get cat", &[("QUORATE_GET_CONFIG", file)]).stdout, "test");
    assert_eq!(quorate("get cat", &[("QUORATE_CONFIG", file)]).stdout, "real");
    assert_eq!(quorate(&format!("get cat --config FILE --node {addr}"), &[]).stdout, "real");

    staging.kill("n1");
    for line in [
        "delete --prefix cat --yes",
        "delete cat",
        "put cat test",
        "status",
        "layout change --weight n1=2 --yes",
        "bench --secs 100ms --keys 1",
    ] {
        let done = quorate(&format!("{line} --config FILE"), &[]);
        assert_matches!(done.code, Some(1 | 2), "{line}: {done:?}");
    }
    let probe = quorate("probe --config FILE --ca missing.crt", &[]);
    assert!(probe.code == Some(2) && probe.stderr.contains("--node"), "{probe:?}");
    let local = staging.folder().to_str().unwrap();
    let done = quorate(&format!("cluster remove n1 --data-dir {local}"), &[]);
    assert!(done.stderr.contains("no node answers"), "{done:?}");
    assert_eq!(quorate("list --values", &[]).stdout, "cat\treal\n");
    assert_eq!(quorate("bench --secs 500ms --keys 1 --mix put", &[]).code, Some(0));
    assert_eq!(quorate("list", &[]).stdout.lines().count(), 2);
}

#[test]
fn a_bulk_command_does_not_move_on_to_another_cluster() {
    let mut staging = Cluster::of(1).field("cluster", "staging").start();
    let production = Cluster::of(1).field("cluster", "production").start();
    production.node("n1").put("user/1", "real").expect_status(204);
    let addrs = [&staging, &production].map(|it| it.node("n1").addr().to_string());
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("input"), r#"{"key": "cat", "value": "meow"}"#).unwrap();
    let split = run_in(directory.path(), &["import", "input", "--node", &addrs.join(",")], &[]);
    assert!(split.code == Some(1) && split.stderr.contains("different clusters"), "{split:?}");

    staging.kill("n1");
    let nodes = [("n0", &addrs[0]), ("n1", &addrs[1])];
    let nodes = nodes.map(|(id, addr)| serde_json::json!({"id": id, "addr": addr}));
    let stale = serde_json::json!({"cluster": "staging", "nodes": nodes});
    std::fs::write(directory.path().join("nodes.json"), stale.to_string()).unwrap();
    let deleted = run_in(directory.path(), &["delete", "--prefix", "user/", "--yes"], &[]);
    assert_eq!(deleted.code, Some(1), "{deleted:?}");
    production.node("n1").get("user/1").expect_status(200);
}

#[test]
fn a_guard_that_has_no_effect_stops_a_command() {
    let cluster = Cluster::of(1).start();
    cluster.node("n1").put("k", "1").expect_status(204);
    std::fs::write(cluster.folder().join("input"), r#"{"key": "k", "value": "2"}"#).unwrap();
    std::fs::write(cluster.folder().join("empty"), "").unwrap();
    for (line, variable, message) in [
        ("delete --prefix= --yes", None, "--accept all-keys"),
        ("delete --prefix k --yes", Some("QUORATE_DB"), "QUORATE_DELETE_DB"),
        ("import --overwrite input", Some("QUORATE_DRY_RUN"), "QUORATE_IMPORT_DRY_RUN"),
        ("import --overwrite input --prefix=", None, "--prefix is empty"),
        ("import --overwrite input --prefix typo", None, "--accept empty-input"),
        ("import --merge empty", None, "--accept empty-input"),
    ] {
        let env = Vec::from_iter(variable.map(|name| (name, "1")));
        let done = run_in(cluster.folder(), &line.split(' ').collect::<Vec<_>>(), &env);
        assert!(done.code != Some(0) && done.stderr.contains(message), "{line}: {done:?}");
        assert_eq!(cluster.node("n1").get("k").text(), "1", "{line}");
    }
}

#[test]
fn an_invalid_default_configuration_stops_a_command() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("nodes.json"), "{ broken").unwrap();
    // Without a change to make, this command would not connect to the default addresses either.
    let done = run_in(folder.path(), &["layout", "change"], &[]);
    assert!(done.code == Some(2) && done.stderr.contains("nodes.json"), "{done:?}");
    assert!(!done.stderr.contains("say what to change"), "{done:?}");
}

#[test]
fn an_empty_variable_that_guards_a_command_stops_it() {
    let cluster = Cluster::of(1).start();
    cluster.node("n1").put("k", "1").expect_status(204);
    let quorate = |line: &str, env: &[(&str, &str)]| {
        run_in(cluster.folder(), &line.split(' ').collect::<Vec<_>>(), env)
    };
    for (line, name) in [
        ("put k 2", "QUORATE_NODE"),
        ("put k 2", "QUORATE_CONFIG"),
        ("put k 2", "QUORATE_IF_MATCH"),
        ("put k 2", "QUORATE_IF_ABSENT"),
        ("put k 2", "QUORATE_PUT_CONTEXT"),
        ("put k 2", "QUORATE_PUT_DB"),
        ("delete k", "QUORATE_DELETE_IF_MATCH"),
        ("add k 5", "QUORATE_ADD_MAX"),
        ("export", "QUORATE_PREFIX"),
        ("import", "QUORATE_IMPORT_PREFIX"),
        ("import", "QUORATE_IMPORT_AS_OF"),
        ("backup --all file", "QUORATE_BACKUP_RECIPIENT"),
        ("restore old new", "QUORATE_RESTORE_CLUSTER"),
        ("layout change --weight n1=2 --yes", "QUORATE_ON_EPOCH"),
        ("bench --secs 100ms", "QUORATE_NODE"),
    ] {
        let done = quorate(line, &[(name, "")]);
        let is_named = done.stderr.contains(&format!("{name} is empty"));
        assert!(done.code == Some(2) && is_named, "{line}: {done:?}");
    }
    // These are overridden, belong to another command, or guard nothing.
    let unused = ["QUORATE_NODE", "QUORATE_IF_MATCH", "QUORATE_TOKEN"].map(|name| (name, ""));
    assert_eq!(quorate("get k --config nodes.json", &unused).stdout, "1");
    assert_eq!(quorate("get k --db 0", &[("QUORATE_GET_DB", "")]).stdout, "1");
}

#[test]
fn a_probe_says_whether_a_node_is_ready() {
    let mut cluster = Cluster::of(3).start();
    let addr = cluster.node("n1").addr().to_string();
    let probe = |what| run(&["probe", what, "--node", &addr]).code;
    assert_eq!((probe("ready"), probe("health")), (Some(0), Some(0)));
    cluster.kill("n2");
    cluster.kill("n3");
    let is_unready = || run(&["probe", "--node", &addr]).code == Some(1);
    quorate_tests::eventually("n1 misses its peers", quorate_tests::PATIENCE, is_unready);
    assert_eq!(probe("health"), Some(0));
    cluster.kill("n1");
    assert_eq!(probe("health"), Some(1));
}

#[test]
fn status_shows_every_node() {
    let mut cluster = Cluster::of(3).start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.kill("n3");
    let addr = cluster.node("n1").addr().to_string();
    quorate_tests::eventually("n3 is shown as down", quorate_tests::PATIENCE, || {
        let status = run(&["status", "--node", &addr]);
        let lines: Vec<_> =
            status.stdout.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).collect();
        lines.len() > 6
            && lines[0][..2] == ["n3", "has"]
            && lines[1][..5] == ["3", "nodes,", "N=3", "R=2", "W=2"]
            && lines[3] == ["node", "address", "state", "keys", "size", "hints", "lag", "differs"]
            && lines[4][..4] == ["n1", &addr, "ready", "1"]
            && lines[6][0] == "n3"
            && lines[6][2] == "down"
            && status.stdout.contains("n3 is down: ")
    });
    let json = run(&["status", "--json", "--node", &addr]);
    assert!(serde_json::from_str::<serde_json::Value>(&json.stdout).is_ok(), "{}", json.stdout);

    assert_eq!(
        run(&["status", "--check", "--node", &addr]).code,
        Some(0),
        "two of three nodes are a quorum"
    );
    cluster.kill("n2");
    quorate_tests::eventually("no key can be read", quorate_tests::PATIENCE, || {
        let check = run(&["status", "--check", "--node", &addr]);
        check.code == Some(1) && check.stderr.contains("Too few replicas")
    });
}

#[test]
fn the_error_for_an_unreachable_node_has_its_address() {
    let addr = format!("127.0.0.1:{}", quorate_tests::free_ports(1)[0]);
    for args in [&["get", "cat"][..], &["put", "cat", "x"], &["delete", "cat"], &["status"]] {
        let Finished { code, stdout, stderr } = run(&[args, &["--node", &addr]].concat());
        assert_eq!((code, stdout.as_str()), (Some(1), ""), "{args:?}");
        assert!(stderr.contains(&addr), "{args:?}: {stderr}");
    }
}

#[test]
fn commands_use_nodes_json_and_try_the_next_node_if_one_is_down() {
    let mut cluster = Cluster::of(3).start();
    cluster.kill("n1");
    let quorate = |args: &[&str]| run_in(cluster.folder(), args, &[]);
    assert_eq!(quorate(&["put", "cat", "meow"]).code, Some(0));
    assert_eq!(quorate(&["get", "cat"]).stdout, "meow");
    let status = quorate(&["status"]);
    assert_eq!(status.code, Some(0), "{status:?}");
    let backup = quorate(&["backup", "monday"]);
    assert!(backup.stdout.contains("/n2/backups/monday"), "{backup:?}");
    cluster.kill_all();
    for args in [&["get", "cat"][..], &["put", "cat", "x"], &["status"]] {
        let Finished { code, stderr, .. } = run_in(cluster.folder(), args, &[]);
        assert_eq!(code, Some(1), "{args:?}");
        assert!(stderr.contains("Start a cluster with `quorate cluster`"), "{args:?}: {stderr}");
    }
}

#[test]
fn the_option_v_prints_the_receipt_and_may_also_be_a_value() {
    let cluster = Cluster::of(1).start();
    let addr = cluster.node("n1").addr().to_string();
    let quorate = |args: &[&str]| run_in(root(), args, &[("QUORATE_NODE", &addr)]);
    let put = quorate(&["put", "-v", "cat", "meow"]);
    assert!(put.stderr.contains("w=1/1 acks=n1 quorum=strict"), "{put:?}");
    let got = quorate(&["get", "cat", "-v"]);
    assert_eq!(got.stdout, "meow");
    assert!(got.stderr.contains("r=1/1 from=n1"), "{got:?}");
    assert_eq!(quorate(&["put", "cat", "-v"]).stderr, "");
    assert_eq!(quorate(&["get", "cat"]).stdout, "-v");
}

#[test]
fn the_timeout_of_servers_does_not_apply_to_commands() {
    let cluster = Cluster::of(1).start();
    let addr = cluster.node("n1").addr().to_string();
    cluster.pause("n1");
    let start = now();
    let put = |timeout| {
        let env = [("QUORATE_NODE", addr.as_str()), timeout];
        run_in(root(), &["put", "cat", "meow"], &env).code
    };
    assert_eq!(put(("QUORATE_TIMEOUT", "100ms")), Some(1));
    assert!(start.elapsed() >= Duration::from_secs(2));
    cluster.resume("n1");
}

#[test]
fn the_error_for_a_misspelt_command_suggests_the_right_one() {
    let finished = run(&["statsu"]);
    assert_eq!(finished.code, Some(2));
    assert!(finished.stderr.contains("'status'"), "{finished:?}");
}
