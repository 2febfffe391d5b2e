//! Servers that are full, large, loading or incomplete.

use std::fs;

use quorate_tests::{PATIENCE, eventually};

use super::server::{Redis, assert_has, pair, quorate};

#[test]
#[ignore = "slow"]
fn a_dry_run_evicts_nothing_dumps_no_large_key_and_reports_what_quorate_lacks() {
    let Some((redis, cluster)) = pair("--rdbcompression no --notify-keyspace-events Ex") else {
        return;
    };
    redis.repeat(120_000, "redis.call('HSET', 'long', i, 1)");
    redis.repeat(40, "redis.call('HSET', 'wide', i, string.rep('x', i == 7 and 9e6 or 1))");
    redis.repeat(400, "redis.call('SET', 'session:' .. i, string.rep('x', 20000), 'EX', 999)");
    redis.connect().expect("CONFIG SET maxmemory-policy volatile-lru; SORT none", "*0");
    redis.limit_memory(108);
    let output = quorate(&cluster, &format!("import --dry-run {}", redis.url()), 1);
    assert_has(&output, &["would import 401", "copy wide", "SORT", "notifications", "eviction"]);
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
    assert_has(&redis.info("cmdstat_dump").unwrap(), &["calls=400,"]);
    cluster.node("n1").redis().expect("DBSIZE", ":0");
}

#[test]
fn a_server_that_rejects_writes_is_copied() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut source = redis.connect();
    source.expect("SET key 1", "+OK");
    redis.limit_memory(50);
    source.expect("SET more 1", "-OOM");
    assert_has(&quorate(&cluster, &format!("import {}", redis.url()), 0), &["1 created"]);

    fs::create_dir(redis.directory.path().join("dump.rdb")).unwrap();
    source.call(&["CONFIG", "SET", "save", "3600 1"]);
    source.run("BGSAVE");
    eventually("the save fails", PATIENCE, || source.run("PING").code() == "MISCONF");
    assert_has(&quorate(&cluster, &format!("import {}", redis.url()), 0), &["1 kept"]);
}

#[test]
fn an_import_waits_until_the_server_has_its_data() {
    let Some((primary, cluster)) =
        pair("--repl-diskless-sync yes --repl-diskless-sync-delay 2 --rdbcompression no")
    else {
        return;
    };
    primary.repeat(20, "redis.call('SET', i, i)");
    // A server that is loading replies after every 2 MiB.
    primary.repeat(8, "redis.call('SELECT', 1) redis.call('SETRANGE', i, 2^21, 'x')");
    primary.connect().expect("SAVE", "+OK");
    let slowly = "--key-load-delay 50000";
    let loading =
        Redis::start(&format!("--dir {} {slowly}", primary.directory.path().display())).unwrap();
    assert_has(&quorate(&cluster, &format!("import {}/0", loading.url()), 0), &["20 created"]);

    let replica = Redis::start(&format!("--replicaof 127.0.0.1 {}", primary.addr.port())).unwrap();
    assert_has(&quorate(&cluster, &format!("import {}/0", replica.url()), 0), &["20 kept"]);
    replica.connect().expect("ACL SETUSER default -info", "+OK");
    assert_has(&quorate(&cluster, &format!("import {}/0", replica.url()), 1), &["replica"]);
}

#[test]
fn a_server_that_accepts_every_select_is_copied_once() {
    // `WATCH` replies OK to any argument.
    let renames =
        "--rename-command SELECT other --rename-command WATCH SELECT --rename-command INFO hidden";
    let Some((redis, cluster)) = pair(renames) else { return };
    redis.connect().expect("SET key 1; SELECT 99", "+OK");
    assert_has(
        &quorate(&cluster, &format!("import {}", redis.url()), 0),
        &["imported 1 entries; 0 were left out"],
    );
    cluster.node("n1").redis().expect("SELECT 1; SET other 1", "+OK");
    assert_has(
        &quorate(&cluster, &format!("export --quick --accept lossy-copy {}", redis.url()), 1),
        &["single key space"],
    );
}

#[test]
fn a_value_above_the_output_limit_is_named_and_the_others_are_copied() {
    let Some((redis, cluster)) = pair("--rdbcompression no") else { return };
    redis.repeat(40, "redis.call('SETRANGE', i, i == 7 and 900000 or 10000, 'x')");
    redis.connect().call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 100kb 0 0"]);
    let output = quorate(&cluster, &format!("import {}", redis.url()), 1);
    assert_has(&output, &["39 created", "cannot copy 7", "client-output-buffer-limit"]);
}
