use std::collections::BTreeMap;

use quorate_tests::{Cluster, PATIENCE, eventually};
use serde_json::Value;

fn five_nodes() -> Cluster {
    Cluster::of(5).field("n", 3).option("--anti-entropy-interval", "200ms").start()
}

/// The preference list of a key.
fn preference(cluster: &Cluster, key: &str) -> Vec<String> {
    let ring = cluster.running().next().unwrap().json(&format!("/debug/ring?key={key}"));
    ring["preference"]
        .as_array()
        .unwrap()
        .iter()
        .map(|id| id.as_str().unwrap().to_owned())
        .collect()
}

fn holders(cluster: &Cluster, key: &str) -> Vec<String> {
    cluster
        .running()
        .filter(|node| node.held(key).is_some())
        .map(|node| node.id().to_owned())
        .collect()
}

#[test]
#[ignore = "slow"]
fn each_key_is_stored_by_exactly_its_three_owners() {
    let cluster = five_nodes();
    let keys: Vec<_> = (0..100).map(|i| format!("key-{i}")).collect();
    for (i, key) in keys.iter().enumerate() {
        cluster.nodes()[i % 5].put(key, "x").expect_status(204);
    }
    let owners: BTreeMap<&String, Vec<String>> = keys
        .iter()
        .map(|key| {
            let mut owners = preference(&cluster, key)[..3].to_vec();
            owners.sort();
            (key, owners)
        })
        .collect();
    eventually("all owners have their keys", PATIENCE, || {
        owners.iter().all(|(key, owners)| holders(&cluster, key) == *owners)
    });

    let rounds = |id: &str| cluster.node(id).json("/debug/ae")["rounds"].as_u64().unwrap();
    let ids = ["n1", "n2", "n3", "n4", "n5"];
    let before = ids.map(rounds);
    eventually("further exchanges have run", PATIENCE, || {
        ids.iter().zip(before).all(|(id, before)| rounds(id) > before + 3)
    });
    for (key, owners) in &owners {
        assert_eq!(holders(&cluster, key), *owners, "{key} is stored by other nodes too");
    }
    for node in cluster.nodes() {
        assert_eq!(node.get("key-7").expect_status(200).text(), "x", "each node can read each key");
    }
}

#[test]
fn p5_with_two_of_three_owners_down_plain_requests_succeed_and_default_ones_fail() {
    let mut cluster = five_nodes();
    let order = preference(&cluster, "cat");
    cluster.kill(&order[0]);
    cluster.kill(&order[1]);
    let owner = order[2].clone();
    let outsider = order[3].clone();

    for coordinator in [&owner, &outsider] {
        let node = cluster.node(coordinator);
        let value = format!("through {coordinator}");
        let written = node.request("PUT", "/kv/cat?consistency=plain", value).expect_status(204);
        assert!(written.header("quorate-receipt").contains("quorum=sloppy"), "{written:?}");
        for reader in [&owner, &outsider] {
            let found =
                cluster.node(reader).request("GET", "/kv/cat?sloppy=true", "").expect_status(200);
            assert_eq!(found.text(), format!("through {coordinator}"));
            assert!(found.header("quorate-receipt").contains("quorum=sloppy"), "{found:?}");
        }
        let refused =
            node.request("PUT", "/kv/cat?sloppy=false", "strict").expect_status(503).json();
        assert!(refused["outcome"].is_string(), "{refused}");
        assert_eq!(refused["needed"], 2, "{refused}");
        node.request("GET", "/kv/cat?sloppy=false", "").expect_status(503);
        for method in ["PUT", "DELETE", "GET"] {
            let failed = node.request(method, "/kv/cat", "").expect_status(503);
            assert!(failed.text().contains("consistency=plain"), "{failed:?}");
        }
        node.request("GET", "/keys", "").expect_status(503);
        let list = node.request("GET", "/keys?strict=false", "").expect_status(200).json();
        assert_eq!(list["complete"], false);
    }
}

#[test]
fn a_fallback_counts_toward_a_w_above_the_majority() {
    let mut cluster = five_nodes();
    let order = preference(&cluster, "cat");
    cluster.kill(&order[2]);
    let node = cluster.node(&order[0]);
    for is_contended in [false, true] {
        if is_contended {
            node.request("POST", "/kv/cat?add=1", "").expect_status(200);
        }
        let written = node.request("PUT", "/kv/cat?w=all", "5").expect_status(204);
        let hinted = format!("hinted={}@{}", order[2], order[3]);
        assert!(written.header("quorate-receipt").contains(&hinted), "{written:?}");
    }
    let strict = node.request("PUT", "/kv/cat?w=all&sloppy=false&timeout_ms=500", "6");
    assert!([503, 504].contains(&strict.status), "{strict:?}");
}

#[test]
fn p5_a_read_without_a_quorum_does_not_report_a_key_as_absent() {
    let mut cluster = Cluster::of(3).start();
    cluster.kill("n2");
    cluster.kill("n3");
    let reply = cluster.node("n1").get("cat");
    assert!([503, 504].contains(&reply.status), "{reply:?}");
}

#[test]
fn all_nodes_have_similar_shares_of_the_ring() {
    let cluster = Cluster::of(3).start();
    let ring = cluster.node("n1").json("/debug/ring");
    let shares: Vec<f64> = ring["nodes"]
        .as_object()
        .unwrap()
        .values()
        .map(|node| node["share"].as_f64().unwrap())
        .collect();
    assert_eq!(shares.len(), 3);
    assert!((shares.iter().sum::<f64>() - 1.0).abs() < 1e-6, "{shares:?}");
    assert!(shares.iter().all(|share| (0.2..0.5).contains(share)), "{shares:?}");
    let fingerprints: Vec<Value> = cluster
        .nodes()
        .iter()
        .map(|node| node.json("/debug/ring")["fingerprint"].clone())
        .collect();
    assert!(
        fingerprints.iter().all(|fingerprint| *fingerprint == fingerprints[0]),
        "{fingerprints:?}"
    );
}
