use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use quorate_tests::{Cluster, Node, PATIENCE, eventually};

#[test]
#[ignore = "slow"]
fn p1_acknowledged_writes_survive_a_crash_of_all_nodes_under_load() {
    let mut cluster = Cluster::of(3).start();
    let stop = AtomicBool::new(false);
    let acked = AtomicUsize::new(0);
    let written = thread::scope(|scope| {
        let writers: Vec<_> = ["n1", "n2", "n3"]
            .map(|id| {
                let addr = cluster.node(id).addr();
                let stop = &stop;
                let acked = &acked;
                scope.spawn(move || {
                    let mut written = Vec::new();
                    for i in 0.. {
                        let key = format!("{id}-{i}");
                        let reply = quorate_tests::request(
                            addr,
                            "PUT",
                            &format!("/kv/{key}"),
                            key.as_bytes(),
                        );
                        if reply.is_ok_and(|reply| reply.status == 204) {
                            acked.fetch_add(1, Ordering::Relaxed);
                            written.push(key);
                        } else if stop.load(Ordering::Relaxed) {
                            break;
                        }
                    }
                    written
                })
            })
            .into();
        eventually("300 writes", PATIENCE, || acked.load(Ordering::Relaxed) >= 300);
        stop.store(true, Ordering::Relaxed);
        cluster.kill_all();
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect::<Vec<_>>()
    });

    cluster.start_all();
    for key in &written {
        assert_eq!(cluster.node("n2").get(key).expect_status(200).body, key.as_bytes());
    }
}

#[test]
#[ignore = "slow"]
fn p7_a_node_truncates_a_torn_record_at_the_end_of_its_log() {
    let mut cluster = Cluster::of(1).start();
    for i in 0..100 {
        cluster.node("n1").put(format!("key-{i}"), format!("value-{i}")).expect_status(204);
    }
    cluster.kill("n1");
    tear(cluster.node("n1"));
    cluster.start("n1");

    let persist = cluster.node("n1").json("/debug/persist");
    assert!(persist["truncated_bytes"].as_u64().unwrap() > 0, "{persist}");
    for i in 0..99 {
        let reply = cluster.node("n1").get(format!("key-{i}")).expect_status(200);
        assert_eq!(reply.body, format!("value-{i}").into_bytes());
    }
    cluster.node("n1").put("after", "x").expect_status(204);
    cluster.kill("n1");
    cluster.start("n1");
    cluster.node("n1").get("after").expect_status(200);
}

/// Overwrites the last bytes of a node's log with zeros.
pub(crate) fn tear(node: &Node) {
    let mut segments: Vec<PathBuf> = fs::read_dir(node.data_dir().join("log"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "qlog"))
        .collect();
    segments.sort();
    let last = segments.last().expect("a log has a segment");
    let end =
        fs::read(last).unwrap().iter().rposition(|&byte| byte != 0).expect("the log has a record");
    let file = File::options().write(true).open(last).unwrap();
    file.write_all_at(&[0; 10], u64::try_from(end).unwrap() - 9).unwrap();
}

#[test]
#[ignore = "slow"]
fn the_largest_value_survives_a_restart_and_a_larger_one_is_refused() {
    let mut cluster = Cluster::of(3).start();
    let largest: Vec<u8> = (0..8 << 20).map(|i: u32| i.to_le_bytes()[i as usize % 3]).collect();
    cluster.node("n1").put("largest", &largest).expect_status(204);
    cluster.node("n1").put("larger", vec![7; 12 << 20]).expect_status(413);
    cluster.kill_all();
    cluster.start_all();
    assert!(cluster.node("n2").get("largest").expect_status(200).body == largest);
    cluster.node("n2").get("larger").expect_status(404);
}

#[test]
fn p1_a_clean_stop_loses_no_write_with_any_sync_policy() {
    for sync in ["always", "50ms", "os"] {
        let mut cluster = Cluster::of(1).option("--sync", sync).start();
        for i in 0..50 {
            cluster.node("n1").put(format!("key-{i}"), "x").expect_status(204);
        }
        cluster.stop("n1");
        cluster.start("n1");
        for i in 0..50 {
            cluster.node("n1").get(format!("key-{i}")).expect_status(200);
        }
    }
}

#[test]
fn p1_acknowledged_writes_survive_a_snapshot_and_a_crash() {
    let mut cluster = Cluster::of(1).start();
    for i in 0..50 {
        cluster.node("n1").put(format!("key-{i}"), "before").expect_status(204);
    }
    cluster.node("n1").request("POST", "/admin/snapshot", "").expect_status(200);
    for i in 25..75 {
        cluster.node("n1").put(format!("key-{i}"), "after").expect_status(204);
    }
    cluster.kill("n1");
    cluster.start("n1");
    for i in 0..75 {
        let expected = if i < 25 { "before" } else { "after" };
        assert_eq!(cluster.node("n1").get(format!("key-{i}")).expect_status(200).text(), expected);
    }
}
