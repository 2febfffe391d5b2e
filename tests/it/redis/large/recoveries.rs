//! A collection that has survived the loss of records stays whole.

use std::fs;

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_tests::{Cluster, PATIENCE, eventually};
use serde_json::json;

use super::{add, cluster, content, internal_keys, wait_for_flush};
use crate::layout::layout;

/// The first name with this prefix whose owners include `wanted`.
fn key_on(cluster: &Cluster, prefix: &str, wanted: &[&str]) -> String {
    let has_owners = |key: &String| {
        let ring = cluster.node("n3").json(&format!("/debug/ring?key={key}"));
        let owners = &ring["preference"].as_array().unwrap()[..3];
        wanted.iter().all(|id| owners.contains(&json!(id)))
    };
    (0..).map(|number| format!("{prefix}{number}")).find(has_owners).unwrap()
}

fn write_list(cluster: &Cluster, key: &str) {
    add(&mut cluster.node("n3").redis(), &format!("RPUSH {key}"), 0..200);
    wait_for_flush(cluster.node("n3"), &[], key);
}

/// Deletes a new list, and waits until its pages are gone. By then, the sweeps of earlier deletes have run too.
fn wait_for_sweeps(cluster: &Cluster) {
    let node = cluster.node("n3");
    let earlier = internal_keys(node, "tree/");
    write_list(cluster, "canary");
    node.redis().expect("DEL canary", ":1");
    eventually("the pages of the new list are gone", 2 * PATIENCE, || {
        internal_keys(node, "tree/").iter().all(|it| earlier.contains(it) || !is_page(it))
    });
}

/// A page is `\xffquorate/tree/TREE/FLUSH/NUMBER`, and its home is `\xffquorate/tree/TREE`.
fn is_page(key: &[u8]) -> bool {
    key.split(|it| *it == b'/').count() == 5
}

/// Restarts the running nodes, which empties their caches.
fn restart(cluster: &mut Cluster) {
    for id in Vec::from_iter(cluster.running().map(|node| node.id().to_owned())) {
        cluster.stop(&id);
        cluster.start(&id);
    }
}

#[test]
#[ignore = "slow"]
fn deleting_a_name_that_a_recovery_has_revived_leaves_the_new_one_whole() {
    for is_forced in [true, false] {
        let mut cluster = cluster(5).field("sync", "always").start();
        let old = key_on(&cluster, "inbox", &["n1", "n2", "n5"]);
        let new = key_on(&cluster, "batch", &["n3", "n4"]);
        write_list(&cluster, &old);
        super::quorate(&cluster, "converge --wait", 0);
        let whole = content(&mut cluster.node("n3").redis(), &old);
        cluster.kill("n5");
        cluster.node("n1").redis().expect(&format!("RENAME {old} {new}"), "+OK");
        // A read of each name waits for its unlock.
        cluster.node("n1").redis().expect(&format!("EXISTS {old}; EXISTS {new}"), ":1");
        for id in ["n1", "n2"] {
            cluster.kill(id);
            fs::remove_dir_all(cluster.node(id).data_dir()).unwrap();
        }
        // It is not ready while some of its keys have no majority.
        cluster.spawn("n5");
        if is_forced {
            let peers = || cluster.node("n3").json("/debug/peers");
            eventually("n5 is up, and n1 and n2 are down", PATIENCE, || {
                peers()["n5"]["state"] == "up"
                    && ["n1", "n2"].iter().all(|id| peers()[id]["state"] == "down")
            });
            layout(cluster.node("n3"), &["force", "--lost", "n1,n2", "--yes"]);
            layout(cluster.node("n3"), &["wait"]);
        } else {
            cluster.spawn("n1");
            cluster.start("n2");
        }
        let mut redis = cluster.node("n4").redis();
        eventually("the old name is back", PATIENCE, || {
            redis.run(&format!("LLEN {old}")).to_string() == ":200"
        });
        redis.expect(&format!("DEL {old}"), ":1");
        wait_for_sweeps(&cluster);
        restart(&mut cluster);
        assert_eq!(content(&mut cluster.node("n4").redis(), &new), whole);
    }
}

#[test]
fn a_survey_restores_a_lost_home_and_frees_only_the_pages_of_a_deleted_list() {
    let mut cluster = cluster(3).start();
    write_list(&cluster, "kept");
    let kept = internal_keys(cluster.node("n1"), "tree/");
    let whole = content(&mut cluster.node("n1").redis(), "kept");
    write_list(&cluster, "deleted");
    // The marker comes first, and a home precedes its pages.
    let ts = ((crate::archive::now_s() + 1) * 1_000) << 16;
    let key = BASE64_STANDARD.encode(&kept[1]);
    let record =
        json!({"record": {"key_base64": key, "ts": ts, "writer_id": "n9", "deleted": true}});
    for node in cluster.running() {
        node.request("POST", "/internal/put", record.to_string()).expect_status(200);
    }
    // No round sees this delete, so only a survey finds the pages.
    cluster.node("n1").request("DELETE", "/kv/deleted?consistency=plain", "").expect_status(204);
    restart(&mut cluster);
    // Once any node has seen a tree, all start a survey within 10 s.
    assert_eq!(content(&mut cluster.node("n1").redis(), "kept"), whole);
    eventually("only the other list has pages", 2 * PATIENCE, || {
        let keys = internal_keys(cluster.node("n1"), "tree/");
        keys.contains(&kept[1]) && keys.iter().all(|it| kept.contains(it) || !is_page(it))
    });
    restart(&mut cluster);
    assert_eq!(content(&mut cluster.node("n2").redis(), "kept"), whole);
}
