//! Commands that read or replace all keys, when the first listed address is the wrong one to use.

use std::{fs, path::Path};

use quorate_tests::{Cluster, Node, PATIENCE, eventually, eventually_some, free_ports, run_in};
use serde_json::{Value, json};

/// Returns the output of a command. It is retried, because it passes over nodes that respond slowly.
#[track_caller]
fn output(cluster: &Cluster, args: &[&str]) -> String {
    eventually_some(args[0], PATIENCE, || {
        let finished = run_in(cluster.folder(), args, &[]);
        if finished.code == Some(0) { Ok(finished.stdout) } else { Err(finished.stderr) }
    })
}

#[test]
fn exports_backups_and_restores_use_the_cluster_that_has_most_of_the_addresses() {
    let [cluster, foreign] = [2, 1].map(|nodes| Cluster::of(nodes).start());
    let nodes = [foreign.node("n1"), cluster.node("n1"), cluster.node("n2")];
    eventually("the clusters have ids", PATIENCE, || {
        nodes.iter().all(|node| node.json("/cluster")["cluster_id"].is_string())
    });
    foreign.node("n1").put("cat", "woof").expect_status(204);
    cluster.node("n1").put("cat", "meow").expect_status(204);
    let addrs = nodes.map(|node| node.addr().to_string());
    let all = addrs.join(",");
    let tied = addrs[..2].join(",");

    let exported = output(&cluster, &["export", "--quick", "--node", &all]);
    assert!(exported.contains("meow") && !exported.contains("woof"), "{exported}");
    eventually("an export fails on a tie", PATIENCE, || {
        let tie = run_in(cluster.folder(), &["export", "--quick", "--node", &tied], &[]);
        tie.code == Some(1) && tie.stderr.contains("belong to different clusters")
    });

    let directory = tempfile::tempdir().unwrap();
    let back_up = ["backup", "--all", "--quick", "--keep", "1", directory.path().to_str().unwrap()];
    let foreign_backup = output(&foreign, &back_up);
    let backup = output(&cluster, &[&back_up[..], &["--node", &all]].concat());
    assert!(Path::new(foreign_backup.trim()).exists());

    cluster.node("n1").put("cat", "purr").expect_status(204);
    output(&cluster, &["import", "--overwrite", backup.trim(), "--node", &all]);
    let value = |node: &Node| node.get("cat").expect_status(200).text();
    assert_eq!(nodes.map(value), ["woof", "meow", "meow"]);
}

#[test]
fn an_export_passes_over_a_first_node_that_is_cut_off_from_its_peers() {
    const OPERATOR: &str = "operator-0123456789abcdef0123456789abcdef";
    let mut cluster = Cluster::of(3)
        .separate_addrs()
        .field("cluster_secret", "secret-0123456789abcdef0123456789abcdef")
        .field("operator_tokens", json!([OPERATOR]))
        .start();
    cluster.kill("n1");
    cluster.node("n2").put("cat", "meow").expect_status(204);

    // Without the secret, the command has to list the keys through one node.
    let path = cluster.folder().join("nodes.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let listed = json!({ "nodes": config["nodes"] });
    fs::write(cluster.folder().join("listed.json"), listed.to_string()).unwrap();

    // n1 restarts with peer addresses that no other node uses.
    for (node, port) in config["nodes"].as_array_mut().unwrap().iter_mut().zip(free_ports(3)) {
        node["peer_addr"] = format!("127.0.0.1:{port}").into();
    }
    fs::write(&path, config.to_string()).unwrap();
    let _ = fs::remove_file(cluster.node("n1").data_dir().join("addresses"));
    cluster.spawn("n1");
    eventually("n1 responds", PATIENCE, || cluster.node("n1").answers());

    let exported = output(
        &cluster,
        &["export", "--quick", "--config", "listed.json", "--operator-token", OPERATOR],
    );
    assert!(exported.contains("meow"), "{exported}");
    assert!(!cluster.node("n1").is_ready());
}
