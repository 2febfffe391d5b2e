//! Batches that only read.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_tests::{Cluster, Node, request_with};
use serde_json::{Value, json};

use crate::{load::StopOnDrop, transactions::start};

fn get(node: &Node, keys: &[&str]) -> Value {
    let items: Vec<_> = keys.iter().map(|key| json!({"op": "get", "key": key})).collect();
    node.request("POST", "/batch", json!({ "items": items }).to_string()).expect_status(200).json()
}

#[test]
#[ignore = "slow"]
fn the_gets_of_a_batch_never_see_half_of_a_transfer() {
    let cluster = start(Cluster::of(3));
    let stop = AtomicBool::new(false);
    let add = |key, by| json!({"op": "add", "key": key, "by": by});
    let body = json!({"items": [add("a", -1), add("b", 1)]}).to_string();
    let transfer = || cluster.node("n1").request("POST", "/transaction", &body).expect_status(200);
    let balance = |result: &Value| -> i64 {
        let value = STANDARD.decode(result["value"].as_str().unwrap()).unwrap();
        String::from_utf8(value).unwrap().parse().unwrap()
    };
    transfer();
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                transfer();
            }
        });
        for _ in 0..100 {
            let response = get(cluster.node("n2"), &["a", "b"]);
            let sum: i64 = response["results"].as_array().unwrap().iter().map(balance).sum();
            assert!(sum == 0 && response["snapshot"] == true, "{response}");
        }
    });
}

#[test]
fn a_snapshot_has_the_results_of_separate_reads_and_siblings_prevent_it() {
    let cluster = start(Cluster::of(3));
    let node = cluster.node("n1");
    let put = |path, header| request_with(node.addr(), "PUT", path, &[header], b"1").unwrap();
    put("/kv/typed?ttl_ms=3600000", "Content-Type: text/plain").expect_status(204);
    let deleted = node.delete("deleted").expect_status(204);
    for _sibling in 0..2 {
        put("/kv/cart", "Quorate-Context: none").expect_status(204);
    }

    let snapshot = get(node, &["typed", "deleted", "unknown"]);
    let separate = get(node, &["typed", "deleted", "unknown", "cart"]);
    assert_eq!([&snapshot["snapshot"], &separate["snapshot"]], [true, false]);
    let results = separate["results"].as_array().unwrap();
    assert_eq!(snapshot["results"], json!(results[..3]));
    assert_eq!(results[1]["version"], deleted.header("quorate-version"));
    assert_eq!(results[3]["sibling_count"], 2);
}
