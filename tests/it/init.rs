//! `quorate init`. `scripts/check/guide.py` installs and operates the result.

use std::fs;

use quorate_tests::{Cluster, PATIENCE, eventually, run_in};
use serde_json::json;

#[test]
fn mistakes_write_nothing_and_an_existing_directory_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let init = |line: &str| {
        run_in(directory.path(), &format!("init {line}").split(' ').collect::<Vec<_>>(), &[])
    };
    for (line, message) in [
        ("db1:9001", "--port"),
        ("db1 DB1", "has a node already"),
        ("$(reboot)", "is not the IP address"),
        ("../x=db1", "cannot be the id"),
        ("ca=db1", "cannot be the id"),
        ("db1 --proxy db1", "same ports"),
        ("db1 --port 6379", "redis_addr"),
        ("renew", "--dir"),
    ] {
        assert!(init(line).stderr.contains(message), "{line}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "{line}");
    }
    assert!(
        init("fd00::1")
            .stdout
            .contains("scp -r cluster/n1 root@[fd00::1]: && ssh root@fd00::1 n1/install")
    );
    let read = |name| fs::read_to_string(directory.path().join("cluster").join(name)).unwrap();
    let secret = read("secret");
    assert!(init("db1").stderr.contains("is not overwritten"));
    assert!(init("revoke client").stderr.contains("has only one token"));
    assert_eq!(read("n1/secret"), secret);
}

#[test]
fn a_certificate_that_expires_soon_causes_a_warning_until_it_is_renewed() {
    let tls = json!({"cert": "cluster/{id}/tls/{id}.crt", "key": "cluster/{id}/tls/{id}.key", "ca": "cluster/tls/ca.crt"});
    let mut cluster = Cluster::of(1).field("tls", tls).lay_out();
    assert!(
        !run_in(cluster.folder(), &["init", "127.0.0.1", "--days", "3"], &[]).stdout.is_empty()
    );
    cluster.spawn("n1");
    let status = || run_in(cluster.folder(), &["status"], &[]).stdout;
    eventually("status warns", PATIENCE, || {
        status().contains("certificate of n1 or its CA expires within 3 days")
    });
    assert!(!run_in(cluster.folder(), &["init", "renew"], &[]).stdout.is_empty());
    assert!(quorate_tests::signal(cluster.node("n1").pid(), rustix::process::Signal::HUP));
    cluster.node("n1").wait_for_log("reloaded the certificates");
    let status = status();
    assert!(status.contains("n1") && !status.contains("certificate"), "{status}");
}
