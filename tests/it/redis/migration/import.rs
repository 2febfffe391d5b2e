//! What an import and a comparison do with the keys, and what their exit codes promise.

use std::{fs, process::Command};

use quorate_tests::{program, run_in, skip};

use super::server::{Redis, assert_has, pair, quorate};
use crate::redis::cluster_of;

#[test]
fn each_key_is_counted_once_and_only_changed_ones_are_written_again() {
    let Some((redis, cluster)) = pair("--databases 20") else { return };
    let import = format!("import {}", redis.url());
    let node = cluster.node("n1");
    redis.connect().expect(
        "SET same 1 EX 999; HSET changed f 1; SELECT 3; SETRANGE log 9000000 x; SELECT 17; SET far 1",
        "+OK",
    );
    let output = quorate(&cluster, &import, 1);
    assert_has(
        &output,
        &["imported 2 entries; 2 were left out", "log in database 3", "far in database 17"],
    );
    let version = || node.json("/keys?prefix=same")["keys"][0]["version"].to_string();
    let before = version();
    redis.connect().expect("HSET changed f 2", ":0");
    assert_has(
        &quorate(&cluster, &format!("{import} --db 0"), 0),
        &["0 created, 1 replaced, 1 kept"],
    );
    assert_eq!(version(), before);

    assert_has(&quorate(&cluster, &format!("{import}/17"), 2), &["--db"]);
    quorate(&cluster, &format!("{import}/17 --db 5"), 0);
    node.redis().expect("SELECT 5; KEYS *", "*1 $far");
    assert!(!quorate(&cluster, "export --quick", 0).contains("quorate-import"));
}

#[test]
fn the_changes_of_clients_are_kept_and_named_but_a_flush_starts_over() {
    let Some((redis, cluster)) = pair("") else { return };
    let import = format!("import {}", redis.url());
    let mut client = cluster.node("n1").redis();
    redis.connect().expect("MSET a 1 b 1 c 1", "+OK");
    quorate(&cluster, &import, 0);
    client.expect("SET a mine; DEL b", ":1");
    let output = quorate(&cluster, &import, 1);
    assert_has(
        &output,
        &["a in database 0: a client has written", "b in database 0: a client has deleted"],
    );
    client.expect("MGET a b", "*2 $mine nil");
    quorate(&cluster, &format!("{import} --overwrite"), 0);
    client.expect("MGET a b", "*2 $1 $1");

    client.expect("FLUSHALL; SET unrelated 1", "+OK");
    assert_has(&quorate(&cluster, &format!("{import} --dry-run"), 0), &["would import 3 entries"]);
    assert_has(&quorate(&cluster, &import, 0), &["3 created"]);
}

#[test]
fn the_ledger_of_earlier_imports_still_tells_their_values_from_those_of_clients() {
    let Some((redis, cluster)) = pair("") else { return };
    let file = redis.directory.path().join("earlier.jsonl");
    fs::write(
        &file,
        ["a", "b", "c"].map(|key| format!(r#"{{"key":"{key}","value":"old"}}"#)).join("\n"),
    )
    .unwrap();
    quorate(&cluster, &format!("import {}", file.display()), 0);
    let mut client = cluster.node("n1").redis();
    client.expect("SET a mine; DEL b", ":1");
    redis.connect().expect("MSET a new b new c new", "+OK");
    quorate(&cluster, &format!("import {}", redis.url()), 1);
    client.expect("MGET a b c", "*3 $mine nil $new");
}

#[test]
fn a_comparison_lists_each_difference_and_writes_nothing() {
    let Some((redis, cluster)) = pair("") else { return };
    let verify = format!("import --verify {}", redis.url());
    let node = cluster.node("n1");
    redis
        .connect()
        .expect("MSET value 1 ttl 1 missing 1; SELECT 2; SADD same b a; EXPIRE same 999", ":1");
    quorate(&cluster, &format!("import {}", redis.url()), 0);
    assert_has(&quorate(&cluster, &verify, 0), &["4 keys are equal; 0 differ"]);
    node.redis().expect("SET value 2; EXPIRE ttl 999; DEL missing; SELECT 9; SET extra 1", "+OK");
    let before = quorate(&cluster, "export --quick", 0);
    let differences = [
        "value in database 0: the values differ",
        "ttl in database 0: the expiry times differ",
        "missing in database 0: only in Redis",
        "extra in database 9: only in Quorate",
        "1 keys are equal; 4 differ",
    ];
    assert_has(&quorate(&cluster, &verify, 1), &differences);
    assert_eq!(quorate(&cluster, "export --quick", 0), before);
}

#[test]
fn the_clock_of_the_importing_machine_does_not_matter() {
    if Command::new("faketime").arg("--version").output().is_err() {
        return skip("faketime is not installed");
    }
    let Some(redis) = Redis::start("") else { return };
    let cluster = cluster_of(1).start();
    redis.connect().expect("SET session 1 EX 3600", "+OK");
    let mut command = Command::new("faketime");
    command.args(["-m", "-f", "+2h"]).env("DONT_FAKE_MONOTONIC", "1").arg(program());
    let output = command
        .args(["import", &redis.url(), "--node", &cluster.node("n1").addr().to_string()])
        .output();
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    assert_has(
        &quorate(&cluster, &format!("import --verify {}", redis.url()), 0),
        &["1 keys are equal"],
    );
}

#[test]
fn an_import_of_one_prefix_after_a_flush_does_not_block_the_other_keys() {
    let Some((redis, cluster)) = pair("") else { return };
    let import = format!("import {}", redis.url());
    redis.connect().expect("MSET config 1 user 1", "+OK");
    quorate(&cluster, &import, 0);
    cluster.node("n1").redis().expect("FLUSHALL", "+OK");
    quorate(&cluster, &format!("{import} --prefix config"), 0);
    assert_has(&quorate(&cluster, &import, 0), &["1 created"]);
}

#[test]
fn a_value_without_a_marker_is_kept_if_it_is_newer_than_the_first_import() {
    let Some((redis, cluster)) = pair("") else { return };
    let import = format!("import {}", redis.url());
    let mut client = cluster.node("n1").redis();
    redis.connect().expect("MSET other 1 session 1", "+OK");
    quorate(&cluster, &import, 0);
    quorate(&cluster, &import, 0);
    client.expect("SET session mine", "+OK");
    // This stands in for the expiry of the marker, which takes a minute.
    quorate(&cluster, "delete --prefix quorate-import/redis/0/session --yes", 0);
    assert_has(&quorate(&cluster, &import, 1), &["session in database 0: a client has written"]);
    client.expect("GET session", "$mine");

    client.expect("FLUSHALL; SET session rehearsal", "+OK");
    quorate(&cluster, "delete --prefix quorate-import/redis/0/session --yes", 0);
    assert_has(&quorate(&cluster, &import, 0), &["1 created, 1 replaced"]);
}

#[test]
fn a_key_that_two_servers_have_is_replaced_only_on_request() {
    let Some((redis, cluster)) = pair("") else { return };
    let other = Redis::start("").unwrap();
    redis.connect().expect("SET counter 100", "+OK");
    other.connect().expect("SET counter 7", "+OK");
    let output = quorate(&cluster, &format!("import {} {}", redis.url(), other.url()), 1);
    assert_has(&output, &["cannot copy counter in database 0", "--accept lossy-copy"]);
    let mut client = cluster.node("n1").redis();
    client.expect("GET counter", "$100");
    let output = quorate(&cluster, &format!("import --accept lossy-copy {}", other.url()), 0);
    assert_has(&output, &["another address or database: counter in database 0"]);
    client.expect("GET counter", "$7");
    quorate(&cluster, &format!("import --overwrite {}", redis.url()), 0);
    client.expect("GET counter", "$100");
}

#[test]
fn an_import_needs_a_mode_if_its_databases_have_keys_other_than_those_of_its_unfinished_run() {
    let Some((redis, cluster)) = pair("") else { return };
    let import = |more: &[&str]| run_in(cluster.folder(), &[&["import"], more].concat(), &[]);
    redis.connect().expect("SELECT 3; SET theirs 1", "+OK");
    let mut client = cluster.node("n1").redis();
    client.expect("SELECT 2; SET ours 1", "+OK");
    let stopped = import(&[&redis.url()]);
    assert!(stopped.code == Some(1) && stopped.stderr.contains("--merge"), "{stopped:?}");
    client.expect("SELECT 3; DBSIZE", ":0");

    // The second server rejects the connection, which leaves the import unfinished.
    let other = Redis::start("").unwrap();
    let mut admin = other.connect();
    admin.expect("CONFIG SET requirepass secret", "+OK");
    let [first, second] = [&redis, &other].map(|it| format!("{}/3", it.url()));
    assert_eq!(import(&[&first, &second]).code, Some(1));
    client.expect("DBSIZE", ":1");
    assert_eq!(admin.call(&["CONFIG", "SET", "requirepass", ""]).code(), "");
    let resumed = import(&[&first, &second]);
    assert_eq!(resumed.code, Some(0), "{resumed:?}");
    assert_has(&import(&[&first]).stderr, &["already has keys"]);
}
