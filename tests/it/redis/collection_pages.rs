//! `GET /collections/page`.

use quorate_tests::{Cluster, Node, Reply, request_with};
use serde_json::{Value, json};

use super::large::add;

fn get(node: &Node, query: &str) -> Reply {
    node.request("GET", &format!("/collections/page?{query}"), "")
}

/// The number with which the field `name` begins, in each row of all pages.
fn walk(node: &Node, query: &str, name: &str) -> Vec<usize> {
    let mut numbers = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = get(node, &format!("{query}&limit=100{cursor}")).expect_status(200).json();
        let rows = page["rows"].as_array().unwrap();
        assert!((1..=100).contains(&rows.len()), "{query}{cursor}: {} rows", rows.len());
        let number = |row: &Value| row[name].as_str()?.split([' ', '-']).next()?.parse().ok();
        numbers.extend(rows.iter().map(|row| -> usize { number(row).unwrap() }));
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return numbers,
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_pages_of_small_and_large_collections_have_each_element_once() {
    let cluster = Cluster::of(3).redis().field("timeout_ms", 5_000).start();
    let node = cluster.node("n1");
    let mut redis = cluster.node("n2").redis();
    for length in [3, 1_200] {
        for command in ["RPUSH list", "ZADD zset", "HSET hash", "SADD set"] {
            add(&mut redis, &format!("{command}{length}"), 1..length + 1);
        }
        let entries = (1..=length).map(|id| format!("XADD stream{length} {id}-0 job {id:0100}"));
        redis.expect(&entries.collect::<Vec<_>>().join("; "), &format!("${length}-0"));

        let ascending = Vec::from_iter(1..=length);
        let query = |view| format!("key={view}{length}&view={view}");
        for (view, name) in [("list", "element"), ("zset", "member"), ("stream", "id")] {
            assert_eq!(walk(node, &query(view), name), ascending, "{view}");
            let descending = walk(node, &format!("{}&reverse=true", query(view)), name);
            assert!(descending.iter().eq(ascending.iter().rev()), "{view}");
        }
        for (view, name) in [("hash", "field"), ("set", "member")] {
            let mut numbers = walk(node, &query(view), name);
            numbers.sort_unstable();
            assert_eq!(numbers, ascending, "{view}");
        }
    }

    let empty = |length| json!({ "length": length, "rows": [], "next": null });
    for view in ["list", "zset"] {
        for reverse in [false, true] {
            let query = format!("key={view}3&view={view}&cursor=3&reverse={reverse}");
            assert_eq!(get(node, &query).json(), empty(3), "{query}");
        }
    }
    for view in ["list", "zset", "hash", "set", "stream"] {
        assert_eq!(get(node, &format!("key=absent&view={view}")).json(), empty(0), "{view}");
    }
    for (query, reason) in [
        ("key=list1200&view=hash", "wrong_type"),
        ("key=stream3&view=pending&group=none", "no_group"),
        ("key=absent&view=groups", "command_failed"),
    ] {
        assert_eq!(get(node, query).expect_status(409).json()["reason"], reason, "{query}");
    }
}

#[test]
fn a_page_needs_the_right_to_read_its_key_and_truncates_long_elements() {
    let cluster = Cluster::of(1)
        .redis()
        .field("client_auth", "token")
        .field(
            "client_tokens",
            json!(["app", { "token": "shop", "key_prefix": "shop/", "read_only": true }]),
        )
        .start();
    let node = cluster.node("n1");
    let mut redis = node.redis();
    redis.expect("AUTH app; RPUSH secret x; ZADD shop/scores -inf low 0.1 high", ":2");
    redis.call(&[&b"RPUSH"[..], b"shop/jobs", b"\xff", &[0; 9_000]]);
    redis.expect(&format!("XADD shop/log 1-0{}", " a b".repeat(70)), "$1-0");
    let get = |token: &str, query: &str| {
        let path = format!("/collections/page?{query}");
        let token = format!("Authorization: Bearer {token}");
        request_with(node.addr(), "GET", &path, &[&token], b"").unwrap()
    };

    get("app", "key=secret&view=list").expect_status(200);
    get("wrong", "key=shop/jobs&view=list").expect_status(401);
    for key in ["secret", "absent", "%FFquorate/db1/secret"] {
        get("shop", &format!("key={key}&view=list")).expect_status(403);
    }
    let rows = |query| get("shop", query).expect_status(200).json()["rows"].take();
    assert_eq!(
        rows("key=shop/jobs&view=list"),
        json!([
            { "index": 0, "element": { "base64": "/w==", "bytes": 1 } },
            { "index": 1, "element": { "base64": "A".repeat(5_462) + "==", "bytes": 9_000 } },
        ])
    );
    assert_eq!(
        rows("key=shop/scores&view=zset&reverse=true"),
        json!([
            { "index": 1, "member": "high", "score": 0.1 },
            { "index": 0, "member": "low", "score": "-inf" },
        ])
    );
    let entry = &rows("key=shop/log&view=stream")[0];
    assert_eq!(
        (entry["fields"].as_array().unwrap().len(), &entry["field_count"]),
        (64, &json!(70))
    );
}
