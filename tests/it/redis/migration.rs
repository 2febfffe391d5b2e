//! Copying from and to a Redis server. In this file, a second cluster stands in for it.

mod access;
mod eviction;
mod export;
mod follow;
mod import;
mod large;
mod server;
mod source;
mod unknown_dump;

use quorate_tests::{Cluster, Finished, run};

use super::cluster_of;

/// Runs a command of `cluster` against the Redis port of `other`.
fn copy(command: &[&str], cluster: &Cluster, other: &Cluster) -> Finished {
    let addr = cluster.node("n1").addr().to_string();
    let url = format!("redis://{}", other.node("n1").redis_addr());
    run(&[command, &[&url, "--node", &addr]].concat())
}

#[test]
#[ignore = "slow"]
fn all_types_and_databases_move_in_and_out_with_their_expiries() {
    let [source, cluster, target] = [1, 3, 1].map(|nodes| cluster_of(nodes).start());
    let mut original = source.node("n1").redis();
    original.expect("SET s 1 EX 999; RPUSH l a b; SELECT 3; HSET h f v; SADD t a; ZADD z 1.5 a; PFADD p a; EXPIRE z 999", ":1");
    assert_eq!(copy(&["import", "--dry-run"], &cluster, &source).code, Some(0));
    cluster.node("n2").redis().expect("DBSIZE", ":0");
    for (command, other) in [
        (&["import"][..], &source),
        (&["import", "--merge"], &source),
        (&["export"], &target),
        (&["export", "--quick", "--accept", "existing-keys"], &target),
    ] {
        let copied = copy(command, &cluster, other);
        assert_eq!(copied.code, Some(0), "{}", copied.stderr);
    }
    let mut copied = target.node("n1").redis();
    let lines = "SELECT 0,DBSIZE,DUMP s,PEXPIRETIME s,DUMP l,SELECT 3,DBSIZE,DUMP h,DUMP t,DUMP z,PEXPIRETIME z,PFCOUNT p";
    for line in lines.split(',') {
        assert_eq!(copied.run(line), original.run(line), "{line}");
    }
    let info = cluster.node("n3").redis().run("INFO keyspace").to_string();
    assert!(
        info.contains("db0:keys=2,expires=1") && info.contains("db3:keys=4,expires=1"),
        "{info}"
    );
    assert!(copied.run("INFO commandstats").to_string().contains("cmdstat_restore:calls=12,"));
}

#[test]
fn a_key_that_does_not_fit_is_named_and_the_others_are_copied() {
    let cluster = cluster_of(1).brief_write_grace().start();
    let target = cluster_of(1).field("max_value_bytes", 5).start();
    cluster.node("n1").redis().expect("MSET small 1 large 123456", "+OK");
    let copied = copy(&["export"], &cluster, &target);
    assert!(
        copied.code == Some(1) && copied.stderr.contains("cannot copy large"),
        "{}",
        copied.stderr
    );
    target.node("n1").redis().expect("EXISTS small large", ":1");
}

#[test]
fn deleting_all_keys_keeps_the_start_times_of_imports_into_other_databases() {
    let [source, cluster] = [1, 1].map(|nodes| cluster_of(nodes).start());
    source.node("n1").redis().expect("SET a 1; SELECT 3; SET b 1", "+OK");
    let copied = copy(&["import"], &cluster, &source);
    assert_eq!(copied.code, Some(0), "{}", copied.stderr);
    let status =
        |db: u8| cluster.node("n1").get(format!("quorate-import/redis/started/{db}")).status;
    assert_eq!([0, 3, 10].map(status), [200; 3]);
    crate::import::quorate(&cluster, &["delete", "--prefix", "", "--yes", "--accept", "all-keys"]);
    assert_eq!([0, 3, 10].map(status), [404, 200, 200]);
}

#[test]
fn the_clusters_own_address_is_rejected() {
    let cluster = cluster_of(1).start();
    for command in [&["import"][..], &["import", "--verify"], &["export"]] {
        let copied = copy(command, &cluster, &cluster);
        assert!(copied.code == Some(1) && copied.stderr.contains("itself"), "{}", copied.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn an_export_warns_of_the_databases_and_options_that_it_ignores() {
    let [cluster, target] = [1, 1].map(|nodes| cluster_of(nodes).brief_write_grace().start());
    cluster.node("n1").redis().expect("SET app:a 1; SELECT 3; MSET app:b 1 other 1", "+OK");
    let command = ["export", "--prefix", "app:", "--output", "unused.jsonl", "--compact"];
    let copied = copy(&command, &cluster, &target);
    assert_eq!(copied.code, Some(0), "{}", copied.stderr);
    let warnings = ["warning: 1 keys with this prefix", "warning: --output", "warning: --compact"];
    server::assert_has(&copied.stderr, &warnings);
}
