//! Values that have the media type of a Redis collection, but are not one.

use quorate_tests::request_with;
use serde_json::{Value, json};

use super::{import, predicted, quorate};
use crate::redis::cluster_of;

fn line(key: &str, type_name: &str, value: &str) -> String {
    let content_type = format!("application/vnd.quorate.{type_name}");
    format!("{}\n", json!({"key": key, "value": value, "content_type": content_type}))
}

#[test]
#[ignore = "slow"]
fn a_damaged_collection_of_any_type_is_rejected_also_by_a_dry_run() {
    let cluster = cluster_of(1).start();
    let mut redis = cluster.node("n1").redis();
    redis.expect(
        "RPUSH list a; HSET hash a 1; SADD set a; ZADD zset 1 a; XADD stream 1 a 1",
        "$1-0",
    );
    redis.expect("XGROUP CREATE stream g 0; XGROUP CREATE empty g 0 MKSTREAM", "+OK");
    redis.run("XREADGROUP GROUP g ann STREAMS stream >");
    let before = quorate(&cluster, &["export", "--quick"]);
    assert_eq!(import(&cluster, &["--dry-run"], &before), "6 kept");

    let truncated = "\x01\x01\0\0\0\x09\0\0\0a";
    let mut inputs =
        Vec::from(["list", "hash", "set", "zset", "stream"].map(|it| line(it, it, truncated)));
    inputs.push(line("set", "set", "\x01\x02\0\0\0\x01\0\0\0b\x01\0\0\0a"));
    let sibling = |value, version| json!({"value": value, "version": version, "content_type": "application/vnd.quorate.list"});
    let siblings: [Value; 2] = [
        sibling("\x01\x01\0\0\0\x01\0\0\0a", "0000000000000002-n1.1"),
        sibling(truncated, "0000000000000001-n1.1"),
    ];
    inputs.push(json!({"key": "list", "siblings": siblings}).to_string());
    for input in inputs {
        for options in [&[][..], &["--overwrite"]] {
            let finished = predicted(&cluster, options, &input);
            assert!(
                finished.code == Some(1) && finished.stderr.contains("is not a valid"),
                "{finished:?}"
            );
        }
    }
    assert_eq!(quorate(&cluster, &["export", "--quick"]), before);
}

#[test]
fn a_damaged_value_that_a_client_has_stored_does_not_block_the_rest_of_an_export() {
    let [source, target] = [1, 1].map(|nodes| cluster_of(nodes).start());
    let node = source.node("n1");
    let list_type = ["Content-Type: application/vnd.quorate.list"];
    request_with(node.addr(), "PUT", "/kv/junk", &list_type, b"junk").unwrap().expect_status(204);
    node.put("cat", "meow").expect_status(204);
    let exported = quorate(&source, &["export", "--quick"]);
    assert_eq!(import(&source, &["--overwrite"], &exported), "2 kept");

    let finished = predicted(&target, &[], &exported);
    assert!(
        finished.code == Some(1) && finished.stderr.contains("cannot import junk"),
        "{finished:?}"
    );
    target.node("n1").redis().expect("KEYS *", "*1 $cat");
}
