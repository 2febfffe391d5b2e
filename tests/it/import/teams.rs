//! Exports and imports with a client token that has no operator rights.

use std::{
    io::{BufRead, BufReader, Write},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use quorate_tests::{Builder, Cluster, Finished, PATIENCE, Reply, eventually, request_with, run};
use serde_json::{Value, json};

use super::{counts, finish, line, spawn};

const SHOP: &str = "token-of-the-shop";
const BLOG: &str = "token-of-the-blog";
const READER: &str = "token-that-reads-the-shop";
const ALL: &str = "token-for-all-keys";

fn start(builder: Builder) -> Cluster {
    let tokens = json!([
        ALL,
        {"token": SHOP, "key_prefix": "shop/"},
        {"token": BLOG, "key_prefix": "blog/"},
        {"token": READER, "key_prefix": "shop/", "read_only": true},
    ]);
    let builder = builder.field("client_auth", "token").field("client_tokens", tokens);
    let builder = builder.field("timeout_ms", 30_000).flag("--new-cluster");
    builder.field("cluster_secret", "s".repeat(40)).start()
}

fn send(cluster: &Cluster, method: &str, path: &str, body: &str) -> Reply {
    let bearer = format!("Authorization: Bearer {ALL}");
    let headers = [&*bearer, "Content-Type: application/json"];
    request_with(cluster.node("n1").addr(), method, path, &headers, body.as_bytes()).unwrap()
}

fn transaction(cluster: &Cluster, items: impl IntoIterator<Item = Value>) {
    let body = json!({"items": Vec::from_iter(items)}).to_string();
    send(cluster, "POST", "/transaction", &body).expect_status(200);
}

/// Runs outside the cluster's directory, so that it has only the address and the token.
fn export(cluster: &Cluster, token: &str, options: &[&str]) -> Finished {
    let addr = cluster.node("n1").addr().to_string();
    run(&[&["export", "--node", &addr, "--token", token], options].concat())
}

fn import(cluster: &Cluster, token: &str, options: &[&str], input: &str) -> Finished {
    finish(spawn(cluster, &[&["import", "--token", token], options].concat()), input)
}

/// The keys and values of a successful export.
#[track_caller]
fn entries(export: &Finished) -> Vec<String> {
    assert_eq!(export.code, Some(0), "{export:?}");
    let lines = export.stdout.lines().map(|it| serde_json::from_str::<Value>(it).unwrap());
    let values = lines.filter(|it| it.get("version").is_some());
    let shown = values.map(|it| format!("{}={}", it["key"], it["value"]).replace('"', ""));
    let mut entries = Vec::from_iter(shown);
    entries.sort_unstable();
    entries
}

#[track_caller]
fn assert_fails(finished: &Finished, text: &str) {
    assert!(finished.code == Some(1) && finished.stderr.contains(text), "{finished:?}");
    assert!(!finished.stderr.contains("run it again"), "{finished:?}");
}

#[test]
#[ignore = "slow"]
fn a_team_moves_its_prefix_to_another_cluster() {
    let from = start(Cluster::of(3).separate_addrs());
    let to = start(Cluster::of(1));
    for key in ["shop/cat", "shop/dog", "blog/cow"] {
        send(&from, "PUT", &format!("/kv/{key}"), "1").expect_status(204);
    }
    let shop = ["--prefix", "shop/"];
    let expected = ["shop/cat=1", "shop/dog=1"];
    let file = export(&from, READER, &shop);
    assert_eq!(entries(&file), expected);
    assert_eq!(entries(&export(&from, SHOP, &["--prefix", "shop/", "--quick"])), expected);
    assert_eq!(entries(&export(&from, ALL, &shop)), expected);
    assert_fails(&export(&from, SHOP, &[]), "--prefix");
    assert_fails(&export(&from, BLOG, &["--prefix", "shop/", "--quick"]), "--prefix");

    let file = file.stdout;
    assert_fails(&import(&to, SHOP, &shop, &file.replace("cat", "cot")), "edited-backup");
    assert_fails(&import(&to, SHOP, &[], ""), "--prefix");
    assert_fails(&import(&to, READER, &shop, ""), "a token that may write");
    let once = ["--prefix", "shop/", "--once", "move"];
    assert_eq!(counts(&import(&to, SHOP, &once, &file)), "2 created");
    assert!(import(&to, SHOP, &once, "").stdout.contains("has already run"));
    assert_fails(&import(&to, SHOP, &shop, &file), "already has keys");

    // A narrower selection finds the same ledger.
    send(&to, "DELETE", "/kv/shop/cat", "").expect_status(204);
    let again = import(&to, SHOP, &["--prefix", "shop/c", "--merge"], &file);
    assert_eq!(counts(&again), "1 skipped as deleted, 1 outside the prefix");
    for options in [&[][..], &["--quick"]] {
        assert_eq!(entries(&export(&to, ALL, options)), ["shop/dog=1"]);
    }
}

#[test]
fn an_import_waits_for_those_of_its_team_only() {
    let cluster = start(Cluster::of(1));
    let args = |prefix| ["import", "--overwrite", "--token", SHOP, "--prefix", prefix];
    let mut first = spawn(&cluster, &args("shop/"));
    let lines = line("shop/cat", "meow", 1, None).repeat(100);
    first.stdin.as_mut().unwrap().write_all(lines.as_bytes()).unwrap();
    eventually("the import has the lease", PATIENCE, || {
        send(&cluster, "GET", "/kv/shop/%FFquorate-import/%FFquorate/lease", "").status == 200
    });

    let options = ["--prefix", "blog/"];
    let other = import(&cluster, BLOG, &options, &line("blog/cow", "moo", 1, None));
    assert_eq!(counts(&other), "1 created");
    let mut second = spawn(&cluster, &args("shop/c"));
    second.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    let mut log = BufReader::new(second.stderr.take().unwrap()).lines();
    assert!(log.any(|it| it.unwrap().contains("waiting until another import")));
    assert_eq!(finish(first, "").code, Some(0));
    assert!(second.wait().unwrap().success());
}

#[test]
#[ignore = "slow"]
fn the_export_of_a_team_has_whole_transactions() {
    const ACCOUNTS: usize = 50;
    let cluster = start(Cluster::of(1));
    let add = |number| json!({"op": "add", "key": format!("shop/{number}"), "by": 1});
    transaction(&cluster, (0..ACCOUNTS).map(add));
    let is_done = AtomicBool::new(false);
    let exports = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                transaction(&cluster, (0..ACCOUNTS).map(add));
            }
        });
        let exports = [(); 3].map(|()| export(&cluster, SHOP, &["--prefix", "shop/"]));
        is_done.store(true, Ordering::Relaxed);
        exports
    });
    for entries in exports.iter().map(entries) {
        let values = Vec::from_iter(entries.iter().map(|it| it.split_once('=').unwrap().1));
        assert_eq!(values, [values[0]; ACCOUNTS]);
    }
}

#[test]
#[ignore = "slow"]
fn the_export_of_a_team_misses_no_key_that_exists_only_briefly() {
    let cluster = start(Cluster::of(1));
    let add = |key: &str, by: i64| json!({"op": "add", "key": key, "by": by});
    transaction(&cluster, [add("shop/balance", 100)]);
    let is_done = AtomicBool::new(false);
    let exported = thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let hold = format!("shop/hold/{number}");
                transaction(&cluster, [add("shop/balance", -7), add(&hold, 7)]);
                transaction(
                    &cluster,
                    [add("shop/balance", 7), json!({"op": "delete", "key": hold})],
                );
            }
        });
        let exported = export(&cluster, SHOP, &["--prefix", "shop/"]);
        is_done.store(true, Ordering::Relaxed);
        exported
    });
    if exported.code == Some(0) {
        let value = |entry: &String| entry.split_once('=').unwrap().1.parse::<i64>().unwrap();
        assert_eq!(entries(&exported).iter().map(value).sum::<i64>(), 100);
    } else {
        assert_fails(&exported, "--quick");
    }
}

#[test]
#[ignore = "slow"]
fn an_export_beyond_one_transaction_names_quick() {
    let cluster = start(Cluster::of(1));
    let large = "x".repeat(1 << 20);
    for number in 0..9 {
        send(&cluster, "PUT", &format!("/kv/blog/{number}"), &large).expect_status(204);
    }
    let put = |number| json!({"op": "put", "key": format!("shop/{number}"), "text": "1"});
    for thousand in 0..11 {
        transaction(&cluster, (1_000 * thousand..1_000 * (thousand + 1)).map(put));
    }
    for (token, prefix, count) in [(BLOG, "blog/", 9), (SHOP, "shop/", 11_000)] {
        let failed = export(&cluster, token, &["--prefix", prefix]);
        assert_fails(&failed, "--quick");
        assert!(!failed.stdout.contains("backup_values"));
        let quick = export(&cluster, token, &["--prefix", prefix, "--quick"]);
        assert_eq!(entries(&quick).len(), count);
    }
}
