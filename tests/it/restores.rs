//! Restoring one node or a whole cluster from node backups.

use std::{fs, net::TcpListener, path::PathBuf};

use quorate_tests::{
    Cluster, Finished, PATIENCE, copy_folder, eventually, request_with, run, run_in,
};

use crate::{
    layout::{change, layout},
    moves::{free_addr, grown, join_through, list_nodes, wait_until_all_are_connected},
};

const KEYS: usize = 60;
const FOUNDERS: [&str; 3] = ["n1", "n2", "n3"];

fn write_keys(cluster: &Cluster) {
    for i in 0..KEYS {
        let addr = cluster.node("n1").addr();
        let path = format!("/kv/k{i}?w=all&ttl_ms=3600000");
        let headers = ["Content-Type: text/plain"];
        request_with(addr, "PUT", &path, &headers, b"value").unwrap().expect_status(204);
    }
}

#[track_caller]
fn assert_has_keys(cluster: &Cluster, id: &str) {
    for i in 0..KEYS {
        let got = cluster.node(id).get(format!("k{i}")).expect_status(200);
        assert_eq!((&*got.text(), got.header("content-type")), ("value", "text/plain"));
        assert!(got.header("quorate-expires").parse::<u64>().is_ok());
    }
}

/// Backs up a node, and moves the backup out of its data directory.
fn back_up(cluster: &Cluster, id: &str, name: &str) {
    let node = cluster.node(id);
    node.request("POST", &format!("/admin/backup?dir={name}"), "").expect_status(200);
    fs::rename(node.data_dir().join("backups").join(name), backup_dir(cluster, id, name)).unwrap();
}

fn backup_dir(cluster: &Cluster, id: &str, name: &str) -> PathBuf {
    cluster.folder().join(format!("{id}-{name}"))
}

/// Replaces the data directory of a stopped node.
fn restore(cluster: &Cluster, id: &str, name: &str) -> Finished {
    restore_with(cluster, id, name, &[])
}

fn restore_with(cluster: &Cluster, id: &str, name: &str, options: &[&str]) -> Finished {
    let backup = backup_dir(cluster, id, name);
    let dir = cluster.node(id).data_dir();
    fs::remove_dir_all(dir).unwrap();
    let restored =
        run(&[&["restore", backup.to_str().unwrap(), dir.to_str().unwrap()], options].concat());
    assert_eq!(restored.code, Some(0), "{restored:?}");
    restored
}

fn wait_for_reason(cluster: &Cluster, id: &str, reason: &str) {
    eventually(reason, PATIENCE, || {
        let ready = cluster.node(id).try_request("GET", "/ready", b"");
        ready.is_ok_and(|ready| ready.status == 503 && ready.text().contains(reason))
    });
}

#[test]
#[ignore = "slow"]
fn a_cluster_is_restored_at_new_addresses_and_never_dials_the_old_ones() {
    let ids = ["n1", "n2", "n3", "n4", "n5"];
    let mut cluster = grown(&ids[3..]);
    write_keys(&cluster);
    ids.iter().for_each(|id| back_up(&cluster, id, "monday"));
    cluster.kill_all();
    let production = ids.map(|id| TcpListener::bind(cluster.node(id).addr()).unwrap());

    for id in ids {
        assert_eq!(restore(&cluster, id, "monday").stderr, "");
        cluster.move_to(id, free_addr());
    }
    list_nodes(&cluster, "nodes.json", &FOUNDERS);
    // The members that they name are not up yet.
    for (id, member) in [("n4", "n1"), ("n5", "n4")] {
        join_through(&mut cluster, id, member);
    }
    ["n5", "n4", "n1", "n2"].into_iter().for_each(|id| cluster.spawn(id));
    wait_for_reason(&cluster, "n1", "restore and start n3 too");
    cluster.spawn("n3");
    wait_until_all_are_connected(&cluster);

    assert_has_keys(&cluster, "n5");
    let lock = ["If-None-Match: *"];
    request_with(cluster.node("n2").addr(), "PUT", "/kv/lock", &lock, b"")
        .unwrap()
        .expect_status(204);
    change(cluster.node("n4"), &["--remove", "n1"]);
    assert_has_keys(&cluster, "n4");
    for listener in production {
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err(), "a restored node has dialed {listener:?}");
    }
}

#[test]
#[ignore = "slow"]
fn backups_of_different_epochs_restore_unless_too_many_lack_keys() {
    let mut cluster = grown(&["n4", "n5"]);
    write_keys(&cluster);
    FOUNDERS.iter().for_each(|id| back_up(&cluster, id, "monday"));
    change(cluster.node("n1"), &["--remove", "n4,n5"]);
    for id in FOUNDERS {
        eventually("the change has ended", PATIENCE, || {
            cluster.node(id).json("/admin/status")["epoch"] == 4
        });
        back_up(&cluster, id, "tuesday");
    }
    cluster.kill_all();

    for (id, name) in [("n1", "monday"), ("n2", "monday"), ("n3", "tuesday")] {
        restore(&cluster, id, name);
        cluster.spawn(id);
    }
    wait_for_reason(&cluster, "n3", "The backups of n1, n2 are from before a layout change");
    cluster.stop("n2");
    restore(&cluster, "n2", "tuesday");
    cluster.spawn("n2");
    wait_until_all_are_connected(&cluster);
    assert_has_keys(&cluster, "n1");
}

#[test]
#[ignore = "slow"]
fn a_backup_from_before_a_change_catches_up_in_a_running_cluster() {
    let mut cluster = Cluster::of(3).start();
    back_up(&cluster, "n2", "monday");
    cluster.start_to_join_at("n4", "n1");
    crate::layout::wait_until_ready_to_join(cluster.node("n1"), "n4");
    change(cluster.node("n1"), &["--add", "n4"]);
    write_keys(&cluster);

    cluster.stop("n2");
    restore(&cluster, "n2", "monday");
    list_nodes(&cluster, "nodes.json", &["n1", "n2", "n3", "n4"]);
    cluster.start("n2");
    assert_eq!(cluster.node("n2").json("/admin/layout")["epoch"], 2);
    assert_has_keys(&cluster, "n2");
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_restored_from_another_cluster_does_not_join() {
    let [mut production, staging] = [(); 2].map(|()| Cluster::of(3).start());
    for (cluster, value) in [(&production, "production"), (&staging, "staging")] {
        cluster.node("n1").request("PUT", "/kv/k?w=all", value).expect_status(204);
        eventually("the backups will have a cluster id", PATIENCE, || {
            let note = |id| fs::read_to_string(cluster.node(id).data_dir().join("cluster"));
            FOUNDERS.into_iter().all(|id| note(id).is_ok_and(|it| it.contains("confirmed")))
        });
    }
    back_up(&production, "n1", "own");
    back_up(&staging, "n1", "other");
    fs::rename(backup_dir(&staging, "n1", "other"), backup_dir(&production, "n1", "other"))
        .unwrap();

    production.stop("n1");
    let id = staging.node("n1").json("/admin/status")["cluster_id"].clone();
    assert!(restore(&production, "n1", "other").stdout.contains(id.as_str().unwrap()));
    production.spawn("n1");
    production.node("n1").wait_for_log("node n1 has data from a backup of another cluster");
    production.node("n2").wait_for_log("node n1 has data from a backup of another cluster");
    production.node("n1").request("GET", "/ready", "").expect_status(503);
    assert_eq!(production.node("n2").get("k").expect_status(200).text(), "production");
    eventually("status names the cause", PATIENCE, || {
        let done = run_in(production.folder(), &["status", "--check"], &[]);
        done.code == Some(1)
            && done.stdout.starts_with("n1 is rejected")
            && done.stderr.contains("backup of another cluster")
    });

    // Nor does it join a restore of the whole cluster.
    ["n2", "n3"].iter().for_each(|id| back_up(&production, id, "own"));
    for id in ["n2", "n3"] {
        production.stop(id);
        restore(&production, id, "own");
    }
    ["n2", "n3"].into_iter().for_each(|id| production.spawn(id));
    production.node("n2").wait_for_log("node n2 has data from a backup of another cluster");
    wait_for_reason(&production, "n2", "not up: n1");

    production.stop("n1");
    restore(&production, "n1", "own");
    production.spawn("n1");
    wait_until_all_are_connected(&production);
    let got = production.node("n1").request("GET", "/kv/k?r=all", "").expect_status(200);
    assert_eq!(got.text(), "production");
}

#[test]
fn a_backup_of_a_one_node_cluster_does_not_start_as_a_member_of_a_larger_one() {
    let mut production = Cluster::of(3).start();
    let staging = Cluster::of(1).start();
    staging.node("n1").put("k", "staging").expect_status(204);
    back_up(&staging, "n1", "other");
    fs::rename(backup_dir(&staging, "n1", "other"), backup_dir(&production, "n1", "other"))
        .unwrap();
    production.stop("n1");
    restore(&production, "n1", "other");

    production.spawn("n1");
    production.node("n1").wait_for_log("restored from a backup of a one-node cluster");
    eventually("the node has failed", PATIENCE, || {
        production.ended("n1").is_some_and(|status| !status.success())
    });

    production.kill_all();
    list_nodes(&production, "nodes.json", &["n1"]);
    production.start("n1");
    assert_eq!(production.node("n1").get("k").expect_status(200).text(), "staging");
}

#[test]
#[ignore = "slow"]
fn the_only_restored_member_restarts_after_the_others_are_given_up() {
    let mut cluster = Cluster::of(3).start();
    write_keys(&cluster);
    back_up(&cluster, "n1", "monday");
    cluster.kill_all();
    restore(&cluster, "n1", "monday");
    cluster.spawn("n1");
    let addr = cluster.node("n1").addr().to_string();
    let succeeds = |args: &[&str]| run(&[args, &["--node", &addr]].concat()).code == Some(0);
    for id in ["n2", "n3"] {
        eventually("the member is declared gone", PATIENCE, || succeeds(&["gone", id]));
    }
    eventually("the change is forced", PATIENCE, || {
        succeeds(&["layout", "force", "--lost", "n2,n3", "--yes"])
    });
    layout(cluster.node("n1"), &["wait", "--timeout", "1m"]);

    cluster.stop("n1");
    cluster.start("n1");
    assert_has_keys(&cluster, "n1");
}

#[test]
#[ignore = "slow"]
fn an_empty_founder_and_a_restored_node_rejoin_the_intact_member() {
    let mut cluster = Cluster::of(1).start();
    write_keys(&cluster);
    for id in ["n2", "n3"] {
        cluster.start_to_join_at(id, "n1");
        crate::layout::wait_until_ready_to_join(cluster.node("n1"), id);
    }
    change(cluster.node("n1"), &["--add", "n2,n3", "--n", "3"]);
    back_up(&cluster, "n2", "monday");
    cluster.kill_all();
    fs::remove_dir_all(cluster.node("n1").data_dir()).unwrap();
    restore(&cluster, "n2", "monday");

    ["n1", "n2"].into_iter().for_each(|id| cluster.spawn(id));
    eventually("n1 has the layout", PATIENCE, || {
        cluster.node("n1").try_json("GET", "/admin/status", b"").is_ok_and(|it| it["n"] == 3)
    });
    cluster.spawn("n3");
    wait_until_all_are_connected(&cluster);
    assert_has_keys(&cluster, "n1");
}

#[test]
fn a_repaired_copy_keeps_the_level_and_the_layout() {
    let mut cluster = Cluster::of(1).start();
    eventually("the node can vote", PATIENCE, || {
        cluster.node("n1").request("POST", "/admin/layout?weight=n1=2", "").status < 300
    });
    eventually("the change has ended", PATIENCE, || {
        cluster.node("n1").json("/admin/status")["epoch"] == 2
    });
    write_keys(&cluster);
    cluster.stop("n1");
    let dir = cluster.node("n1").data_dir();
    assert_eq!(run(&["doctor", dir.to_str().unwrap(), "--repair"]).code, Some(0));
    fs::remove_dir_all(dir).unwrap();
    fs::rename(dir.with_extension("repaired"), dir).unwrap();
    cluster.start("n1");
    assert_eq!(cluster.node("n1").json("/admin/layout")["epoch"], 2);
    assert_has_keys(&cluster, "n1");
}

/// Stops a node, copies its data directory, and starts it again.
fn copy_directory(cluster: &mut Cluster, id: &str) {
    cluster.stop(id);
    copy_folder(cluster.node(id).data_dir(), &backup_dir(cluster, id, "copy"));
    cluster.start(id);
}

/// Exchanges the data directory of a node with its copy.
fn swap_directory(cluster: &Cluster, id: &str) {
    let [copy, aside] = ["copy", "aside"].map(|name| backup_dir(cluster, id, name));
    let dir = cluster.node(id).data_dir();
    fs::rename(dir, &aside).unwrap();
    fs::rename(&copy, dir).unwrap();
    fs::rename(&aside, &copy).unwrap();
}

#[test]
fn a_node_whose_directory_was_replaced_is_rebuilt_before_it_votes() {
    let mut cluster = Cluster::of(3).start();
    wait_until_all_are_connected(&cluster);
    copy_directory(&mut cluster, "n3");
    cluster.stop("n2");
    eventually("n1 and n3 store a write", PATIENCE, || {
        cluster.node("n1").request("PUT", "/kv/cat?sloppy=false", "black").status == 204
    });
    cluster.stop("n1");
    swap_directory(&cluster, "n3");
    cluster.stop("n3");

    ["n2", "n3"].into_iter().for_each(|id| cluster.spawn(id));
    wait_for_reason(&cluster, "n3", "not up: n1");
    cluster.spawn("n1");
    eventually("n3 is rebuilt", PATIENCE, || cluster.node("n3").is_ready());
    assert!(cluster.node("n3").held_value("cat").is_some());
}

#[test]
fn a_replaced_directory_that_is_moved_back_keeps_its_incarnation() {
    let mut cluster = Cluster::of(1).start();
    copy_directory(&mut cluster, "n1");
    let incarnation = |it: &Cluster| it.node("n1").json("/admin/status")["incarnation"].as_u64();
    let before = incarnation(&cluster);
    swap_directory(&cluster, "n1");
    eventually("the copy is marked", PATIENCE, || {
        cluster.node("n1").data_dir().join("replaced").exists()
    });
    swap_directory(&cluster, "n1");
    cluster.stop("n1");
    cluster.start("n1");
    assert_eq!(incarnation(&cluster), before);

    // A single node has nobody to wait for.
    cluster.stop("n1");
    swap_directory(&cluster, "n1");
    cluster.start("n1");
    assert!(incarnation(&cluster) > before);
}

#[test]
#[ignore = "slow"]
fn a_cluster_resumes_after_all_directories_were_replaced() {
    let ids = ["n1", "n2", "n3", "n4"];
    let mut cluster = grown(&ids[3..]);
    write_keys(&cluster);
    ids.iter().for_each(|id| copy_directory(&mut cluster, id));
    for id in ids {
        swap_directory(&cluster, id);
        cluster.stop(id);
        assert!(cluster.node(id).data_dir().join("replaced").exists());
    }
    ids.iter().for_each(|id| cluster.spawn(id));
    wait_until_all_are_connected(&cluster);
    assert_has_keys(&cluster, "n1");
}

#[test]
fn a_backup_of_an_unexpected_or_unknown_cluster_is_not_restored() {
    let mut cluster = Cluster::of(3).flag("--new-cluster").lay_out();
    ["n1", "n2"].into_iter().for_each(|id| cluster.spawn(id));
    eventually("n1 is ready", PATIENCE, || cluster.node("n1").is_ready());
    back_up(&cluster, "n1", "early");
    cluster.start("n3");
    wait_until_all_are_connected(&cluster);
    back_up(&cluster, "n1", "late");
    let id = cluster.node("n1").json("/admin/status")["cluster_id"].take();
    let id = id.as_str().unwrap();
    let restore = ["restore", "n1-early", "accepted", "--accept", "unknown-cluster"];
    let stopped = run_in(cluster.folder(), &restore[..3], &[]);
    assert!(stopped.stderr.contains("--accept unknown-cluster"), "{stopped:?}");
    assert!(stopped.code == Some(1) && !cluster.folder().join("accepted").exists());
    assert_eq!(run_in(cluster.folder(), &restore, &[]).code, Some(0));
    for (backup, expected, is_restored) in [
        ("n1-early", id, false),
        ("n1-early", "unknown", true),
        ("n1-late", "12ab", false),
        ("n1-late", id, true),
    ] {
        let new = format!("{backup}.restored");
        let done = run_in(
            cluster.folder(),
            &["restore", backup, &new],
            &[("QUORATE_RESTORE_CLUSTER", expected)],
        );
        assert_eq!(
            [done.code == Some(0), cluster.folder().join(new).exists()],
            [is_restored; 2],
            "{done:?}"
        );
    }
}
