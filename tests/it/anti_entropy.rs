use quorate_tests::{Cluster, PATIENCE, eventually};

/// A cluster without best-effort hints, so that only anti-entropy brings missed writes.
fn anti_entropy_only() -> Cluster {
    Cluster::of(3).option("--hint-ttl", "0").option("--anti-entropy-interval", "200ms").start()
}

#[test]
#[ignore = "slow"]
fn p2_a_replica_that_was_down_gets_all_writes_by_anti_entropy() {
    let mut cluster = anti_entropy_only();
    cluster.kill("n3");
    for i in 0..500 {
        cluster.node("n1").put(format!("key-{i}"), format!("value-{i}")).expect_status(204);
    }
    assert_eq!(cluster.hints(), 0, "best-effort hints are disabled");

    cluster.start("n3");
    let keys = |id: &str| {
        let page = cluster.node(id).request("POST", "/internal/keys", r#"{"limit":1000}"#);
        page.expect_status(200).json()["keys"].as_object().expect("`keys` is an object").len()
    };
    eventually("n3 has all keys", PATIENCE, || keys("n3") == 500);
    for i in 0..500 {
        let value = cluster.node("n3").held_value(format!("key-{i}"));
        assert_eq!(value, Some(format!("value-{i}").into_bytes()), "key-{i}");
    }
    let pulled = |id: &str| cluster.node(id).json("/debug/ae")["total_pulled"].as_u64().unwrap();
    let pushed = |id: &str| cluster.node(id).json("/debug/ae")["total_pushed"].as_u64().unwrap();
    // An exchange is counted when it ends, after its records have arrived.
    eventually("anti-entropy has counted the records", PATIENCE, || {
        ["n1", "n2", "n3"].iter().map(|id| pulled(id) + pushed(id)).sum::<u64>() >= 500
    });
}

#[test]
fn anti_entropy_transfers_keys_that_are_not_utf8() {
    let mut cluster = anti_entropy_only();
    let keys: [&[u8]; 4] = [b"\xff\xfe", b"\x00", b"a\xc3", b"\xed\xa0\x80//"];
    cluster.kill("n3");
    for key in keys {
        cluster.node("n1").put(key, key).expect_status(204);
    }
    cluster.start("n3");
    eventually("n3 has all keys", PATIENCE, || {
        keys.iter().all(|key| cluster.node("n3").held_value(key).as_deref() == Some(*key))
    });
}

#[test]
fn p2_two_values_with_the_same_version_converge_to_one() {
    let cluster = anti_entropy_only();
    cluster.node("n1").plant("tie", Some("heads"));
    cluster.node("n2").plant("tie", Some("tails"));
    let held = |id: &str| cluster.node(id).held_value("tie");
    eventually("all replicas are equal", PATIENCE, || {
        held("n1").is_some() && held("n1") == held("n2") && held("n2") == held("n3")
    });
    let winner = held("n1");
    for value in ["heads", "tails"] {
        cluster.node("n3").plant("tie", Some(value));
        assert_eq!(held("n3"), winner, "the order of arrival does not matter");
    }
}

#[test]
fn p2_a_tombstone_and_a_value_with_the_same_version_converge() {
    let cluster = anti_entropy_only();
    cluster.node("n2").plant("tie", Some("x"));
    cluster.node("n1").plant("tie", None);
    let held = |id: &str| cluster.node(id).held("tie").map(|record| record["deleted"].clone());
    eventually("all replicas are equal", PATIENCE, || {
        held("n1").is_some() && held("n1") == held("n2") && held("n2") == held("n3")
    });
}
