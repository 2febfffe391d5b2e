use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
};

use quorate_tests::{Cluster, Node, PATIENCE, eventually};

/// Flips a bit of a value in a node's log. Returns whether the log has the value.
fn damage(node: &Node, value: &str) -> bool {
    let files = fs::read_dir(node.data_dir().join("log")).unwrap();
    for path in files.map(|file| file.unwrap().path()) {
        // A running node renames the segments that it prepares.
        let Ok(bytes) = fs::read(&path) else { continue };
        let Some(at) = bytes.windows(value.len()).position(|it| it == value.as_bytes()) else {
            continue;
        };
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(&[bytes[at] ^ 1], u64::try_from(at).unwrap()).unwrap();
        return true;
    }
    false
}

fn value(number: usize) -> String {
    format!("the value of key number {number:04}")
}

fn write(cluster: &Cluster, keys: usize) {
    for i in 0..keys {
        let reply = cluster.node("n1").request("PUT", &format!("/kv/key-{i}?w=all"), value(i));
        reply.expect_status(204);
    }
}

#[track_caller]
fn count(node: &Node, field: &str) -> u64 {
    let page = node.json("/debug/persist");
    page[field].as_u64().unwrap_or_else(|| panic!("`{field}` is a number in {page}"))
}

/// A cluster without anti-entropy and scrubs, which repairs a record only when it is read.
fn without_background_repair() -> Cluster {
    Cluster::of(3).option("--anti-entropy", "false").field("scrub_interval_s", 0).start()
}

#[test]
fn p7_a_damaged_record_is_not_served_and_is_repaired_after_a_read() {
    let mut cluster = without_background_repair();
    write(&cluster, 3);
    assert!(damage(cluster.node("n2"), &value(1)));

    // The coordinator cannot read its own record, and needs the other replicas.
    let reply = cluster.node("n2").get("key-1").expect_status(200);
    assert_eq!(reply.text(), value(1));
    assert!(!reply.header("quorate-receipt").contains("n2"), "{reply:?}");
    eventually("n2 has repaired the record", PATIENCE, || {
        count(cluster.node("n2"), "healed_records") == 1
    });
    assert_eq!(count(cluster.node("n2"), "damaged"), 0);
    assert_eq!(cluster.node("n2").held_value("key-1"), Some(value(1).into_bytes()));

    cluster.kill("n2");
    cluster.start("n2");
    assert_eq!(cluster.node("n2").held_value("key-1"), Some(value(1).into_bytes()));
}

#[test]
fn a_damaged_record_without_a_good_copy_causes_a_warning_until_it_is_overwritten() {
    let mut cluster = Cluster::of(1).start();
    write(&cluster, 3);
    cluster.stop("n1");
    assert!(damage(cluster.node("n1"), &value(1)));
    cluster.start("n1");
    let node = cluster.node("n1");
    let warns =
        || node.json("/cluster")["summary"]["warnings"].to_string().contains("damaged_records");
    eventually("the node warns", PATIENCE, warns);
    // An atomic write cannot be ordered after a version that no owner can read.
    assert!(node.put("key-1", "new").expect_status(503).text().contains("consistency=plain"));
    node.request("PUT", "/kv/key-1?consistency=plain", "new").expect_status(204);
    assert!(!warns());
}

#[test]
fn p7_a_record_found_damaged_at_the_start_is_repaired_without_a_read() {
    let mut cluster = without_background_repair();
    write(&cluster, 3);
    cluster.stop("n2"); // writes a snapshot, which tells which record is damaged
    assert!(damage(cluster.node("n2"), &value(1)));
    cluster.start("n2");
    assert_eq!(count(cluster.node("n2"), "corrupt_frames"), 1);
    eventually("n2 has repaired the record", PATIENCE, || {
        count(cluster.node("n2"), "healed_records") == 1
    });
    assert_eq!(cluster.node("n2").held_value("key-1"), Some(value(1).into_bytes()));
}

#[test]
#[ignore = "slow"]
fn p7_a_scrub_finds_damaged_records_which_are_repaired_without_a_read() {
    let cluster =
        Cluster::of(3).option("--anti-entropy", "false").field("scrub_interval_s", 1).start();
    write(&cluster, 100);
    let node = cluster.node("n3");
    let passes = |node: &Node| node.json("/debug/persist")["scrub"]["passes"].as_u64().unwrap();
    eventually("a scrub has ended", PATIENCE, || passes(node) > 0);
    assert_eq!(node.json("/debug/persist")["scrub"]["damaged"], 0);

    // Other background work can find a damaged record first, and the scrub then does not count it.
    let scrub_has_counted_ten = |round: usize| {
        for i in (round..100).step_by(10) {
            assert!(damage(node, &value(i)), "{i}");
        }
        let damaged = 10 * (round as u64 + 1);
        eventually("all records are repaired", PATIENCE, || {
            count(node, "healed_records") == damaged
        });
        assert_eq!(count(node, "damaged"), 0);
        // A record can be repaired before the step of the scrub that found it has ended and is counted.
        let earlier = passes(node);
        eventually("the scrub has ended", PATIENCE, || passes(node) > earlier);
        let scrub = node.json("/debug/persist")["scrub"].take();
        scrub["damaged"].as_u64() >= Some(10) && scrub["records"].as_u64() > Some(100)
    };
    assert!((0..3).any(scrub_has_counted_ten));
    for i in 0..100 {
        assert_eq!(node.held_value(format!("key-{i}")), Some(value(i).into_bytes()));
    }
    assert_eq!(count(cluster.node("n1"), "healed_records"), 0);
}

#[test]
fn p7_a_restart_does_not_start_a_scrub_before_its_time() {
    let mut cluster = Cluster::of(1).field("scrub_interval_s", 1_000_000).start();
    let scrub = |cluster: &Cluster| cluster.node("n1").json("/debug/persist")["scrub"].clone();
    eventually("a scrub has ended", PATIENCE, || scrub(&cluster)["passes"] == 1);
    let start = scrub(&cluster)["last_began_unix_ms"].clone();
    eventually("the state of the scrub is on disk", PATIENCE, || {
        cluster.node("n1").data_dir().join("scrub").exists()
    });
    cluster.kill("n1");
    cluster.start("n1");
    let after = scrub(&cluster);
    assert_eq!((&after["last_began_unix_ms"], &after["running"]), (&start, &false.into()));
    assert_eq!(after["passes"], 0, "{after}");
}

#[test]
#[ignore = "slow"]
fn p7_the_lost_records_of_a_damaged_segment_are_restored_from_other_replicas() {
    let mut cluster = Cluster::of(3)
        .option("--anti-entropy-interval", "100ms")
        .field("scrub_interval_s", 0)
        .start();
    write(&cluster, 50);
    cluster.kill("n2"); // without a snapshot, so the log is read at the next start
    for i in [10, 20] {
        assert!(damage(cluster.node("n2"), &value(i)), "{i}");
    }
    cluster.start("n2");
    let page = cluster.node("n2").json("/debug/persist");
    assert_eq!(
        (&page["corrupt_frames"], &page["damaged_segments"]),
        (&2.into(), &1.into()),
        "{page}"
    );
    eventually("the segment is refilled", PATIENCE, || {
        count(cluster.node("n2"), "refilled_segments") == 1
    });
    for i in 0..50 {
        assert_eq!(cluster.node("n2").held_value(format!("key-{i}")), Some(value(i).into_bytes()));
    }
}
