//! `import --follow`.

use std::{
    fs::{self, File},
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use quorate_tests::{
    Cluster, PATIENCE, Relay, ReservedCore, eventually, eventually_some, program, signal,
};
use rustix::process::Signal;
use tempfile::NamedTempFile;

use super::{
    access::documented_rules,
    server::{Process, Redis, assert_has, pair, quorate},
};
use crate::redis::cluster_of;

const COPIED: &str = "all keys are copied";

pub(super) struct Follower {
    process: Process,
    output: NamedTempFile,
}

impl Follower {
    /// Starts following, and waits for the end of the first copy.
    pub(super) fn start(cluster: &Cluster, url: &str) -> Self {
        let output = NamedTempFile::new().unwrap();
        let file = || File::options().append(true).open(&output).unwrap();
        let mut command = Command::new(program());
        command.args(["import", "--follow", url, "--node", &cluster.node("n1").addr().to_string()]);
        let follower = Self {
            process: Process(command.stdout(file()).stderr(file()).spawn().unwrap()),
            output,
        };
        follower.wait_for(COPIED, 1);
        follower
    }

    fn wait_for(&self, text: &str, times: usize) {
        eventually_some(text, PATIENCE, || {
            let output = fs::read_to_string(&self.output).unwrap();
            if output.matches(text).count() >= times { Ok(()) } else { Err(output) }
        });
    }

    /// Waits until it has compared all keys after a flush.
    fn wait_for_flush(&self) {
        eventually_some("the flush is applied", PATIENCE, || {
            let output = fs::read_to_string(&self.output).unwrap();
            let since = output.rsplit_once("comparing all keys again");
            if since.is_some_and(|(_, rest)| rest.contains(COPIED)) { Ok(()) } else { Err(output) }
        });
    }

    #[track_caller]
    pub(super) fn stop(self, code: i32) -> String {
        assert!(signal(self.process.0.id(), Signal::INT));
        self.exit(code)
    }

    #[track_caller]
    fn exit(mut self, code: i32) -> String {
        let status =
            eventually_some("it exits", PATIENCE, || self.process.0.try_wait().unwrap().ok_or(()));
        let output = fs::read_to_string(&self.output).unwrap();
        assert_eq!(status.code(), Some(code), "{output}");
        output
    }
}

/// Waits until the cluster replies `expected` to `line` in a database.
pub(super) fn arrives(cluster: &Cluster, database: u8, line: &str, expected: &str) {
    let mut client = cluster.node("n1").redis();
    client.run(&format!("SELECT {database}"));
    eventually(line, PATIENCE, || client.run(line).to_string() == expected);
}

#[test]
fn every_kind_of_change_arrives_with_the_documented_permissions() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut app = redis.connect();
    let url = format!("redis://migration:pw@{}", redis.addr);
    let is_old = app.run("PEXPIRETIME key").code() == "ERR";
    let rules =
        if is_old { documented_rules().replace(" +pexpiretime", "") } else { documented_rules() };
    app.expect(&format!("ACL SETUSER migration on >pw {rules}"), "+OK");
    app.expect(
        "MSET deleted 1 moved 1 renamed 1 expired 1; SET renewed 1 EX 999; HSET hash a 1",
        ":1",
    );
    let follower = Follower::start(&cluster, &url);
    app.expect("DEL deleted; MOVE moved 4; RENAME renamed new; PEXPIRE expired 1; PERSIST renewed; HSET hash b 2", ":1");
    arrives(&cluster, 0, "KEYS *", "*3 $hash $new $renewed");
    arrives(&cluster, 4, "GET moved", "$1");
    app.expect("SET deleted again; SWAPDB 4 5", "+OK");
    arrives(&cluster, 5, "GET moved", "$1");
    app.expect("SELECT 5; FLUSHDB; SET last 1", "+OK");
    follower.wait_for_flush();
    let output = follower.stop(0);
    assert!(!output.contains("warning"), "{output}");
    assert_has(&quorate(&cluster, &format!("import --verify {url}"), 0), &["5 keys are equal"]);
}

#[test]
fn the_keys_of_clients_and_of_other_servers_are_left_alone() {
    let Some((redis, cluster)) = pair("") else { return };
    let other = Redis::start("").unwrap();
    let mut app = redis.connect();
    let mut client = cluster.node("n1").redis();
    other.connect().expect("SET foreign 1", "+OK");
    quorate(&cluster, &format!("import {}", other.url()), 0);
    client.expect("MSET before mine own mine", "+OK");
    app.expect("MSET before 1 changed 1 same 1 logout 1 plain 1", "+OK");
    let follower = Follower::start(&cluster, &redis.url());
    client.expect("SET changed mine; SET same 1; DEL logout", ":1");
    app.expect("MSET changed 2 logout 2", "+OK");
    follower.wait_for("cannot copy logout", 1);
    app.expect("FLUSHALL", "+OK");
    follower.wait_for_flush();
    assert_has(&follower.stop(1), &["copy before", "copy changed", "copy same", "another address"]);
    client.expect(
        "MGET before changed same own foreign logout plain",
        "*7 $mine $mine $1 $mine $1 nil nil",
    );
}

#[test]
fn a_lost_connection_is_recovered_and_a_stop_without_one_fails() {
    let Some((redis, cluster)) = pair("") else { return };
    let relay = Relay::start();
    let mut app = redis.connect();
    relay.forward_to(redis.addr);
    app.expect("MSET deleted 1 changed 1", "+OK");
    let first = Follower::start(&cluster, &format!("redis://{}", relay.addr()));
    let follower = Follower::start(&cluster, &format!("redis://{}", relay.addr()));
    assert_has(&first.exit(1), &["taken over"]);
    relay.disconnect();
    follower.wait_for("copying all keys again", 1);
    app.expect("DEL deleted; SET changed 2", "+OK");
    relay.forward_to(redis.addr);
    follower.wait_for(COPIED, 2);
    cluster.node("n1").redis().expect("MGET deleted changed", "*2 nil $2");
    relay.disconnect();
    assert_has(&follower.stop(1), &["not caught up"]);
}

#[test]
#[ignore = "slow"]
fn killing_the_command_or_a_node_during_writes_leaves_no_difference() {
    let Some(redis) = Redis::start("") else { return };
    let mut cluster = cluster_of(3).start();
    let is_done = AtomicBool::new(false);
    redis.repeat(100, "redis.call('SET', i, 0)");
    let write = || {
        let mut app = redis.connect();
        let began = quorate_tests::now();
        for turn in
            (0..).take_while(|_| !is_done.load(Relaxed) && quorate_tests::now() - began < PATIENCE)
        {
            app.run(&format!("{} {}", if turn % 3 == 0 { "DEL" } else { "INCR" }, turn % 50));
            thread::sleep(std::time::Duration::from_millis(1));
        }
    };
    let follower = thread::scope(|scope| {
        scope.spawn(write);
        for _ in 0..3 {
            drop(Follower::start(&cluster, &redis.url()));
        }
        let follower = Follower::start(&cluster, &redis.url());
        cluster.kill("n2");
        redis.connect().expect("SET after 1", "+OK");
        arrives(&cluster, 0, "GET after", "$1");
        is_done.store(true, Relaxed);
        follower
    });
    follower.stop(0);
    quorate(&cluster, &format!("import --verify {}", redis.url()), 0);
}

#[test]
fn a_key_is_deleted_only_by_a_follower_of_the_database_that_it_came_from() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut app = redis.connect();
    let mut client = cluster.node("n1").redis();
    app.expect("SET zero 1; SELECT 1; SET one 1; SELECT 2; MSET two 1 logout 1", "+OK");
    quorate(&cluster, &format!("import {}/1 --db 0", redis.url()), 0);
    assert_has(&Follower::start(&cluster, &format!("{}/0", redis.url())).stop(0), &["or database"]);
    client.expect("KEYS *", "*2 $one $zero");

    quorate(&cluster, &format!("import {}/2", redis.url()), 0);
    quorate(&cluster, "delete --prefix  --yes --accept all-keys", 0);
    app.expect("DEL logout", ":1");
    Follower::start(&cluster, &redis.url()).stop(0);
    client.expect("SELECT 2; KEYS *", "*1 $two");
}

#[test]
fn a_follower_fails_if_the_cluster_has_lost_its_keys_or_their_markers() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut app = redis.connect();
    let mut client = cluster.node("n1").redis();
    app.expect("MSET a 1 b 1", "+OK");
    let follower = Follower::start(&cluster, &redis.url());
    client.expect("FLUSHALL", "+OK");
    assert_has(&follower.stop(1), &["cannot copy a", "cannot copy b"]);

    let follower = Follower::start(&cluster, &redis.url());
    quorate(&cluster, "delete --prefix quorate-import/ --yes", 0);
    assert_has(&follower.exit(1), &["markers"]);

    let follower = Follower::start(&cluster, &redis.url());
    app.expect("DEL a", ":1");
    assert_has(&follower.stop(1), &["cannot copy a"]);
}

#[test]
fn keys_in_a_database_that_is_not_covered_are_reported() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut app = redis.connect();
    app.expect("ACL SETUSER limited on >pw ~* &* +@all -select", "+OK");
    let follower = Follower::start(&cluster, &format!("redis://limited:pw@{}", redis.addr));
    app.expect("SELECT 1; SET job 1", "+OK");
    assert_has(&follower.exit(1), &["SELECT 1"]);
    let verify = format!("import --verify --prefix job {}", redis.url());
    assert_has(&quorate(&cluster, &verify, 0), &["warning: 1 keys with this prefix"]);
}

#[test]
fn behind_a_load_balancer_changes_come_from_the_server_that_is_read() {
    let Some((redis, cluster)) = pair("") else { return };
    let other = Redis::start("").unwrap();
    let relay = Relay::start();
    relay.rotate_among(vec![redis.addr, other.addr]);
    let follower = Follower::start(&cluster, &format!("redis://{}", relay.addr()));
    let is_read = |it: &&Redis| it.info("cmdstat_scan").is_some();
    [&redis, &other].into_iter().find(is_read).unwrap().connect().expect("SET key 1", "+OK");
    follower.stop(0);
    cluster.node("n1").redis().expect("GET key", "$1");
}

#[test]
#[ignore = "slow"]
fn a_follower_has_not_caught_up_while_a_script_holds_changes_back() {
    let Some((redis, cluster)) = pair("--lua-time-limit 10") else { return };
    redis.connect().expect("ACL SETUSER limited on >pw ~* &* +@all -info -ping", "+OK");
    let follower = Follower::start(&cluster, &format!("redis://limited:pw@{}/0", redis.addr));
    let script = "redis.call('SET', 'key', 1) local start = redis.call('TIME')[1] \
                  while redis.call('TIME')[1] - start < 2 do end";
    thread::scope(|scope| {
        scope.spawn(|| redis.repeat(1, script));
        eventually("the script has started", PATIENCE, || {
            redis.connect().run("GET key").to_string() != "nil"
        });
        follower.stop(0);
    });
    cluster.node("n1").redis().expect("GET key", "$1");
}

#[test]
fn a_primary_that_becomes_a_replica_is_noticed_without_info() {
    let Some((redis, cluster)) = pair("") else { return };
    let primary = Redis::start("").unwrap();
    let mut app = redis.connect();
    app.expect("ACL SETUSER limited on >pw ~* &* +@all -@dangerous", "+OK");
    let follower = Follower::start(&cluster, &format!("redis://limited:pw@{}", redis.addr));
    app.expect(&format!("REPLICAOF 127.0.0.1 {}", primary.addr.port()), "+OK");
    assert_has(&follower.exit(1), &["this server is a replica"]);
}

#[test]
fn a_flush_after_the_stop_deletes_nothing() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut app = redis.connect();
    app.expect("MSET a 1 b 1", "+OK");
    let follower = Follower::start(&cluster, &redis.url());
    // The follower cannot finish while the cluster is paused.
    cluster.pause("n1");
    app.expect("SET a 2", "+OK");
    assert!(signal(follower.process.0.id(), Signal::INT));
    follower.wait_for("catching up", 1);
    app.expect("FLUSHALL", "+OK");
    cluster.resume("n1");
    assert_has(&follower.exit(1), &["not caught up"]);
    cluster.node("n1").redis().expect("EXISTS a b", ":2");
}

#[test]
#[ignore = "slow"]
fn a_follower_fails_if_redis_is_written_after_the_stop() {
    let Some((redis, cluster)) = pair("") else { return };
    redis.repeat(20_000, "redis.call('XADD', 'events', i, 'f', 'v')");
    redis.connect().expect("XGROUP CREATE events g 0", "+OK");
    for (lines, key) in [
        ("INCR counter", "counter in database 0"),
        ("SELECT 3; RPUSH jobs a", "jobs in database 3"),
        ("XREADGROUP GROUP g ann COUNT 1 NOACK STREAMS events >", "events in database 0"),
    ] {
        let follower = Follower::start(&cluster, &redis.url());
        let output = redis.while_running(lines, || follower.stop(1));
        assert_has(&output, &["still being written", key]);
    }
}

#[test]
fn keys_that_expire_and_writes_outside_the_scope_do_not_count_as_writers() {
    let Some((redis, cluster)) = pair("") else { return };
    redis.connect().expect("SET counter 1", "+OK");
    redis.repeat(200, "redis.call('SET', i, 1, 'PX', 50 * i)");
    let follower = Follower::start(&cluster, &format!("{}/0", redis.url()));
    redis.while_running("SELECT 1; INCR counter", || follower.stop(0));
}

#[test]
#[ignore = "slow"]
fn writers_are_found_even_if_their_keys_are_short_lived_or_look_evicted() {
    let _core = ReservedCore::wait();
    let next = "local n = redis.call('INCR', 'n') redis.call('SELECT', 0)";
    let evict = "redis.call('SELECT', 1) redis.call('SET', n, string.rep('x', 20000), 'EX', 999)";
    for (statement, database, key) in [
        ("redis.call('SET', 'lock:' .. n, 1, 'EX', 3)", "/0", "lock:"),
        ("redis.call('LPUSH', 'queue', n) redis.call('RPOP', 'queue')", "/0", "queue"),
        ("redis.call('XCLAIM', 'jobs', 'g', 'bob', 0, n)", "/0", "jobs"),
        (&format!("redis.call('DEL', 'key:' .. n) {evict}"), "/0", "key:"),
        ("redis.call('SET', 'a' .. n, 1) redis.call('DEL', 'a' .. n)", "", "database"),
    ] {
        let Some((redis, cluster)) = pair("--maxmemory-policy volatile-lru") else { return };
        let mut app = redis.connect();
        redis.repeat(
            4_000,
            "redis.call('SET', 'key:' .. i, 1) redis.call('XADD', 'jobs', i, 'f', 1)",
        );
        app.expect("XGROUP CREATE jobs g 0; XGROUP CREATECONSUMER jobs g bob", ":1");
        app.run("XREADGROUP GROUP g ann STREAMS jobs >");
        let follower = Follower::start(&cluster, &format!("{}{database}", redis.url()));
        redis.limit_memory(150);
        // Tabs keep the script in one argument.
        let script = format!("{next} {statement}").replace(' ', "\t");
        let output =
            redis.while_running(&format!("SELECT 1; EVAL {script} 0"), || follower.stop(1));
        assert_has(&output, &["still being written", key]);
    }
}

#[test]
#[ignore = "slow"]
fn evictions_and_the_namesake_of_a_large_collection_do_not_count_as_writers() {
    let _core = ReservedCore::wait();
    let Some((redis, cluster)) = pair("--maxmemory-policy volatile-random") else { return };
    redis.repeat(6_000, "redis.call('RPUSH', 'large', string.rep('x', 1000))");
    redis.repeat(2_000, "redis.call('SET', i, string.rep('x', 1000), 'EX', 999)");
    let follower = Follower::start(&cluster, &format!("{}/0", redis.url()));
    redis.limit_memory(100);
    let write = format!("SELECT 5; RPUSH large {}", "x".repeat(200));
    redis.while_running(&write, || follower.stop(0));
    assert_ne!(redis.info("evicted_keys").unwrap(), "0");
}
