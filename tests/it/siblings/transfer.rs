//! Siblings in backups, exports and imports.

use std::fs;

use quorate_tests::Cluster;
use serde_json::{Value, json};

use super::{add, context, read, send, start, values, write};
use crate::import::{import, interrupt::import_until, quorate};

/// A line of an export with these values, newest first. `age` orders the lines of one key.
pub(crate) fn line(key: &str, values: &[&str], age: usize) -> String {
    let sibling =
        |(at, value)| json!({"value": value, "version": format!("{:016x}-old.1", 100 * age - at)});
    let siblings: Vec<_> = values.iter().enumerate().map(sibling).collect();
    format!("{}\n", json!({"key": key, "siblings": siblings}))
}

/// The siblings of a key without their versions.
fn contents(cluster: &Cluster, key: &str) -> Value {
    let mut siblings = read(cluster.node("n1"), key).expect_status(300).json()["siblings"].take();
    for sibling in siblings.as_array_mut().unwrap() {
        sibling["version"].take();
    }
    siblings
}

#[test]
fn a_restored_node_has_all_siblings_and_accepts_an_earlier_context() {
    let mut cluster = start(Cluster::of(1));
    add(cluster.node("n1"), "k", &["a"]);
    let only_a = context(cluster.node("n1"), "k");
    cluster.node("n1").request("POST", "/admin/snapshot", "").expect_status(200);
    add(cluster.node("n1"), "k", &["b", "c"]);
    let addr = cluster.node("n1").addr().to_string();
    quorate(&cluster, &["backup", "--node", &addr, "monday"]);
    cluster.stop("n1");
    fs::rename(cluster.folder().join("n1"), cluster.folder().join("old")).unwrap();
    quorate(&cluster, &["restore", "old/backups/monday", "n1"]);
    cluster.start("n1");
    let node = cluster.node("n1");
    assert_eq!(values(node, "k"), ["c", "b", "a"]);
    write(node, "PUT", "k", &only_a, "d").expect_status(204);
    assert_eq!(values(node, "k"), ["d", "c", "b"]);
}

#[test]
#[ignore = "slow"]
fn an_export_carries_all_siblings_and_a_second_import_adds_none() {
    let [from, to] = [1, 3].map(|nodes| start(Cluster::of(nodes).brief_write_grace()));
    let source = from.node("n1");
    let target = to.node("n2");
    send(source, "PUT", "cart?ttl_ms=3600000", &[], "expires").expect_status(204);
    add(source, "cart", &["a"]);
    send(source, "PUT", "cart", &["Quorate-Context: none", "Content-Type: a/b"], "b")
        .expect_status(204);
    add(source, "single", &["meow"]);
    let version = source.get("single").header("quorate-version").to_owned();
    let single = format!("{{\"key\":\"single\",\"value\":\"meow\",\"version\":\"{version}\"}}\n");
    assert_eq!(quorate(&from, &["export", "--quick", "--prefix", "single"]), single);

    let backup = quorate(&from, &["backup", "--all", "-"]);
    assert_eq!(import(&to, &[], &backup), "2 created");
    for options in [&[][..], &["--overwrite"]] {
        assert_eq!(import(&to, options, &backup), "2 kept");
        assert_eq!(contents(&to, "cart"), contents(&from, "cart"));
    }

    // A newer export replaces the imported siblings, although no condition matches them.
    write(source, "PUT", "cart", &context(source, "cart"), "merged").expect_status(204);
    assert_eq!(import(&to, &[], &quorate(&from, &["export", "--quick"])), "1 replaced, 1 kept");
    assert_eq!(values(target, "cart"), ["merged"]);
    assert_eq!(import(&to, &["--overwrite"], &backup), "1 replaced, 1 kept");
    assert_eq!(values(target, "cart"), ["b", "a", "expires"]);

    add(target, "cart", &["client"]);
    assert_eq!(import(&to, &[], &line("cart", &["x", "y"], usize::MAX / 200)), "1 kept");
    assert_eq!(values(target, "cart"), ["client", "b", "a", "expires"]);
}

#[test]
fn an_import_that_failed_between_two_siblings_is_completed_by_the_next() {
    let cluster = start(Cluster::of(1));
    let input = line("k", &["third value", "b", "a"], 1);
    import_until(&cluster, &input, "third value");
    assert_eq!(values(cluster.node("n1"), "k"), ["b", "a"]);
    for counts in ["1 replaced", "1 kept"] {
        assert_eq!(import(&cluster, &[], &input), counts);
        assert_eq!(values(cluster.node("n1"), "k"), ["third value", "b", "a"]);
    }
}
