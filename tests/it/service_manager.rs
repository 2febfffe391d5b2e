//! What a node reports to systemd and to its journal when it starts.

use std::{io::ErrorKind, net::TcpListener, os::unix::net::UnixDatagram};

use quorate_tests::{Cluster, PATIENCE};

#[test]
fn a_start_is_reported_only_if_it_succeeds_and_without_waiting_for_peers() {
    let mut cluster = Cluster::of(3).lay_out();
    let path = cluster.folder().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    let mut message = [0; 64];
    cluster.launch_by("n1", vec!["env".into(), format!("NOTIFY_SOCKET={}", path.display())]);

    let rival = TcpListener::bind(cluster.node("n1").addr()).unwrap();
    cluster.spawn("n1");
    quorate_tests::eventually("n1 fails", PATIENCE, || cluster.ended("n1").is_some());
    manager.set_nonblocking(true).unwrap();
    assert_eq!(manager.recv(&mut message).unwrap_err().kind(), ErrorKind::WouldBlock);

    drop(rival);
    cluster.spawn("n1");
    manager.set_nonblocking(false).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    let length = manager.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1\n");
    assert!(cluster.node("n1").answers() && !cluster.node("n1").is_ready());
}

#[test]
fn the_memory_limit_is_logged_with_its_source() {
    let cluster = Cluster::of(1).field("max_memory_bytes", 256 << 20).start();
    cluster.node("n1").wait_for_log("memory limit: 256 MiB, from max_memory_bytes");
    cluster.node("n1").wait_for_log("memory plan: keys 128 MiB, requests ");
}
