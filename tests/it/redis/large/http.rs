//! What HTTP clients and operators see.

use quorate_client::{Client, ClientOptions, GetOptions, PutOptions};
use quorate_record::CausalContext;
use quorate_tests::{PATIENCE, eventually, eventually_some, request_with};
use serde_json::{Value, json};

use super::{add, cluster, internal_keys, quorate};

#[tokio::test]
#[ignore = "slow"]
async fn a_large_collection_fails_only_the_requests_that_need_it_as_a_value() {
    let cluster = cluster(3).start();
    let node = cluster.node("n1");
    let mut redis = cluster.node("n2").redis();
    let client = Client::new([node.addr().to_string()], ClientOptions::default()).unwrap();
    let mut watch = client.watch(b"").await.unwrap();
    add(&mut redis, "RPUSH list", 0..1_200);
    add(&mut redis, "RPUSH paged", 0..200);
    eventually("the lists are in pages", PATIENCE, || internal_keys(node, "tree/").len() > 80);
    node.put("cat", "meow").expect_status(204);
    loop {
        let quorate_client::WatchEvent::Put { key, .. } = watch.next().await.unwrap().unwrap()
        else {
            continue;
        };
        match key.as_bytes() {
            b"cat" => break,
            name => assert!(name == b"list" || name == b"paged", "{key}"),
        }
    }

    let response = node.get("list").expect_status(409);
    let problem = response.json();
    let version = response.header("quorate-version");
    assert_eq!(
        [&problem["reason"], &problem["content_type"], &problem["elements"], &problem["bytes"]],
        [
            &json!("large_collection"),
            &json!("application/vnd.quorate.list"),
            &json!(1_200),
            &json!(1_204_805)
        ]
    );
    assert_eq!(
        node.request("HEAD", "/kv/list", "").expect_status(409).header("quorate-version"),
        version
    );
    let known = format!("If-None-Match: \"{version}\"");
    let poll =
        || request_with(node.addr(), "GET", "/kv/list?wait_ms=50", &[&known], b"").unwrap().status;
    assert_eq!(poll(), 304);
    redis.expect("RPUSH list x", ":1201");
    assert_eq!(poll(), 409);

    let gets =
        json!({"items": (["cat", "list", "paged"].map(|key| json!({"op": "get", "key": key})))})
            .to_string();
    let results = node.request("POST", "/batch", &gets).expect_status(200).json()["results"].take();
    let statuses =
        Vec::from_iter(results.as_array().unwrap().iter().map(|it| it["status"].as_u64().unwrap()));
    assert_eq!(statuses, [200, 409, 200]);
    assert_eq!(results[2]["value"].as_str().unwrap().len(), 200_805 / 3 * 4);
    let problem = node.request("POST", "/transaction", &gets).expect_status(409).json();
    assert_eq!((&problem["reason"], &problem["item"]), (&json!("large_collection"), &json!(1)));

    let none = CausalContext::default();
    let options = PutOptions::default();
    for key in [&b"list"[..], b"paged"] {
        let error = client.put_with_context(key, &none, "sibling", &options).await.unwrap_err();
        assert!(error.is_large_collection() && !error.is_too_many_siblings(), "{error}");
    }
    assert!(client.get(b"list", &GetOptions::default()).await.unwrap_err().is_large_collection());
    assert!(quorate(&cluster, "get list", 1).stderr.contains("with a Redis client"));
    redis.expect("LLEN list", ":1201");
}

#[test]
fn a_transaction_moves_only_a_whole_collection_from_a_staging_key() {
    let cluster = cluster(1).start();
    let node = cluster.node("n1");
    // A list with the element `job`.
    let part = b"\x02\0\0\0\0\0\0\0\0\x01\0\0\x03job";
    let stage = |offset| {
        node.request("POST", &format!("/collections/stage?id=7&offset={offset}"), part).status
    };
    assert_eq!([0, 1, 1, 3].map(stage), [204, 204, 204, 412]);
    assert_eq!(node.request("POST", "/collections/stage?id=7&offset=2", "").status, 400);

    let staging = base64::Engine::encode(
        &base64::prelude::BASE64_STANDARD,
        &internal_keys(node, "staging/")[0],
    );
    let take = |elements| json!({"op": "take_staged", "key_base64": staging, "elements": elements});
    let put = |key| json!({"op": "put_staged", "key": key});
    let run = |items: Value| {
        node.request("POST", "/transaction", json!({ "items": items }).to_string()).status
    };
    assert_eq!(run(json!([take(3), put("jobs")])), 412);
    assert_eq!(run(json!([take(2), put("jobs"), put("copy")])), 400);
    assert_eq!(run(json!([take(2), put("jobs")])), 200);
    assert_eq!(run(json!([{"op": "take_staged", "key": "jobs", "elements": 2}, put("copy")])), 400);
    node.redis().expect("LRANGE jobs 0 -1", "*2 $job $job");
    node.redis().expect("TTL jobs", ":-1");
}

#[test]
fn pages_count_toward_the_size_of_their_key_and_not_as_keys() {
    let cluster = cluster(1).start();
    let node = cluster.node("n1");
    let mut redis = cluster.node("n1").redis();
    add(&mut redis, "RPUSH list", 0..3_000);
    redis.expect("SET cat meow; DBSIZE", ":2");
    assert!(redis.run("INFO keyspace").to_string().contains("db0:keys=2,"));
    let usage: usize = redis.run("MEMORY USAGE list").to_string()[1..].parse().unwrap();
    assert!(usage > 3_000_000);
    eventually_some("the status counts two keys", PATIENCE, || {
        let keys = [
            node.json("/admin/status")["keys"].take(),
            node.json("/admin/overview")["totals"]["distinct_keys"].take(),
        ];
        if keys.iter().all(|it| it.as_f64() == Some(2.0)) { Ok(()) } else { Err(keys) }
    });
    eventually_some("top has the whole size", PATIENCE, || {
        redis.expect("LLEN list", ":3000");
        let row = node.json("/admin/top")["large_keys"][0].take();
        if row["key"] == "list" && row["amount"].as_f64() > Some(3e6) { Ok(()) } else { Err(row) }
    });
}
