//! The defaults, rejections and warnings in the plan of a layout change.

use quorate_tests::{PATIENCE, eventually, run};

use crate::{discovery::wait_until_ready_to_join, layout::change};

#[test]
fn a_plan_warns_about_changes_that_are_probably_mistakes() {
    let mut cluster = crate::expiry::cluster(4);
    let addr = cluster.node("n1").addr().to_string();
    // Without --yes and a terminal, the command stops after the plan.
    let plan = |change: &str| run(&["layout", "change", change, "--node", &addr]).stdout;
    eventually("a sound plan has no warning", PATIENCE, || {
        let plan = plan("--remove=n4");
        plan.starts_with("from: ") && !plan.contains("warning")
    });
    assert!(plan("--zone=n1=a,n2=b,n3=c").contains("warning: n4 has no zone"));
    cluster.kill("n4");
    eventually("n4 is down", PATIENCE, || {
        plan("--remove=n4").contains("warning: n4 is down")
            && plan("--lost=n4").starts_with("from: ")
            && !plan("--lost=n4").contains("warning")
    });
}

#[test]
fn a_running_node_is_declared_lost_only_if_that_is_accepted() {
    let cluster = crate::expiry::cluster(4);
    crate::moves::wait_until_all_are_connected(&cluster);
    let node = cluster.node("n1");
    let addr = node.addr().to_string();
    for id in ["n1", "n4"] {
        let done = run(&["layout", "change", "--yes", "--lost", id, "--node", &addr]);
        assert!(done.code == Some(1) && done.stderr.contains("--accept running-node"), "{done:?}");
    }
    node.request("POST", "/admin/layout?lost=n4", "").expect_status(409);
    node.request("POST", "/admin/layout?lost=n4&accept=all", "").expect_status(400);
    assert_eq!(node.json("/admin/layout")["epoch"], 0);
    let ended = change(node, &["--lost", "n4", "--accept", "running-node"]);
    assert!(ended.contains("epoch 2: n1, n2, n3"), "{ended}");
}

#[test]
#[ignore = "slow"]
fn a_cluster_that_grows_from_one_node_gets_more_copies() {
    let mut cluster = crate::expiry::cluster(1);
    for (id, copies) in [("n2", 2), ("n3", 3), ("n4", 3)] {
        cluster.start_to_join(id);
        wait_until_ready_to_join(&cluster, "n1", id);
        change(cluster.node("n1"), &["--add", id]);
        assert_eq!(cluster.node("n1").json("/admin/layout")["n"], copies);
    }
}

#[test]
fn a_cluster_grows_with_one_copy_only_on_request() {
    let mut cluster = crate::expiry::cluster(1);
    for id in ["n2", "n3"] {
        cluster.start_to_join(id);
        wait_until_ready_to_join(&cluster, "n1", id);
    }
    let node = cluster.node("n1");
    change(node, &["--add", "n2", "--n", "1"]);
    let rejected = node.request("POST", "/admin/layout?add=n3", "");
    assert!(rejected.status == 409 && rejected.text().contains("--n 3"), "{}", rejected.text());
}

#[test]
fn the_overview_counts_a_shared_disk_once() {
    let cluster = crate::expiry::cluster(3);
    eventually("the total is the free space of one disk", PATIENCE, || {
        let page = cluster.node("n1").request("GET", "/admin/overview", "").json();
        let free = |of: &serde_json::Value| of["disk_free_bytes"].as_u64();
        let lowest = page["nodes"].as_array().unwrap().iter().filter_map(free).min();
        page["totals"]["nodes"] == 3 && free(&page["totals"]) == lowest
    });
}
