//! `quorate import`: repeated imports, `--overwrite`, and internal keys.

mod backups;
mod damaged;
pub(crate) mod interrupt;
mod lease;
mod occupied;
mod once;
mod round_trip;
mod teams;

use std::{
    io::Write,
    process::{Child, Command, Stdio},
};

use quorate_client::{Client, ClientOptions};
use quorate_record::Timestamp;
use quorate_tests::{
    Cluster, Finished, PATIENCE, eventually, program, request, request_with, run_in,
};
use serde_json::{Value, json};

/// Starts `quorate` in the cluster's directory, with pipes for all three streams.
pub(crate) fn spawn(cluster: &Cluster, args: &[&str]) -> Child {
    let mut command = Command::new(program());
    command.args(args).current_dir(cluster.folder());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

pub(crate) fn finish(mut child: Child, input: &str) -> Finished {
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap().into()
}

/// Imports from a pipe. It merges, unless `options` has `--overwrite`.
pub(crate) fn try_import(cluster: &Cluster, options: &[&str], input: &str) -> Finished {
    let mode = if options.contains(&"--overwrite") { &[][..] } else { &["--merge"] };
    finish(spawn(cluster, &[&["import", "-"], mode, options].concat()), input)
}

/// Imports after a dry run, and checks that both have the same exit code, counts and error.
#[track_caller]
fn predicted(cluster: &Cluster, options: &[&str], input: &str) -> Finished {
    let dry = try_import(cluster, &[options, &["--dry-run"]].concat(), input);
    let real = try_import(cluster, options, input);
    assert_eq!(
        (dry.code, dry.stdout.lines().nth(1)),
        (real.code, real.stdout.lines().nth(1)),
        "{dry:?} {real:?}"
    );
    assert!(real.stderr.ends_with(dry.stderr.trim_start_matches("quorate: ")), "{dry:?} {real:?}");
    real
}

/// Imports from a pipe, and returns the counts of the summary.
#[track_caller]
pub(crate) fn import(cluster: &Cluster, options: &[&str], input: &str) -> String {
    counts(&try_import(cluster, options, input))
}

/// The counts of a summary that are not zero.
#[track_caller]
fn counts(finished: &Finished) -> String {
    assert_eq!(finished.code, Some(0), "{finished:?}");
    let counts = finished.stdout.lines().nth(1).unwrap().split(", ");
    counts.filter(|count| !count.starts_with("0 ")).collect::<Vec<_>>().join(", ")
}

#[track_caller]
pub(crate) fn quorate(cluster: &Cluster, args: &[&str]) -> String {
    let finished = run_in(cluster.folder(), args, &[]);
    assert_eq!(finished.code, Some(0), "{args:?}: {finished:?}");
    finished.stdout
}

fn line(key: &str, value: &str, written_ms: u64, expires_ms: Option<u64>) -> String {
    let version = format!("{:016x}-old.1", Timestamp::from_wall_ms(written_ms).bits());
    format!(
        "{}\n",
        json!({"key": key, "value": value, "version": version, "expires_ms": expires_ms})
    )
}

fn now_ms(cluster: &Cluster) -> u64 {
    cluster.node("n1").json("/admin/status")["clock"]["wall_unix_ms"].as_u64().unwrap()
}

#[test]
fn a_second_pass_renews_expired_values_and_reports_deleted_ones() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    let now = now_ms(&cluster);
    let first = [
        line("session", "first", 1, Some(now + 4_000)),
        line("deleted", "first", 1, Some(now + 3_600_000)),
        line("changed", "first", 1, None),
        line("updated", "first", 1, None),
    ];
    import(&cluster, &[], &first.concat());
    node.delete("deleted").expect_status(204);
    node.put("changed", "client").expect_status(204);
    eventually("the session expires", PATIENCE, || node.get("session").status == 404);

    let keys = ["session", "deleted", "changed", "updated", "updated"];
    let second =
        keys.map(|key| line(key, "second", 2, None)).concat() + &line("x", "", 2, Some(now));
    let expected = "1 created, 1 replaced, 1 kept, 1 skipped as deleted, 1 expired, 1 duplicates";
    assert_eq!(import(&cluster, &["--dry-run"], &second), expected);
    node.get("session").expect_status(404);
    assert_eq!(import(&cluster, &[], &second), expected);
    assert_eq!(["session", "changed"].map(|key| node.get(key).text()), ["second", "client"]);
    assert_eq!(import(&cluster, &[], &line("deleted", "third", 3, None)), "1 skipped as deleted");
}

#[test]
fn a_write_during_an_import_is_kept_even_if_the_entry_is_from_the_future() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    let child = spawn(&cluster, &["import", "--merge"]);
    eventually("the import has started", PATIENCE, || node.held("quorate-import/probe").is_some());
    node.put("cat", "client").expect_status(204);
    let finished = finish(child, &line("cat", "import", now_ms(&cluster) + 3_600_000, None));
    assert_eq!((counts(&finished), node.get("cat").text()), ("1 kept".into(), "client".into()));
}

#[test]
fn a_delete_during_an_import_is_kept() {
    let mut cluster = crate::expiry::cluster(3);
    cluster.kill("n3"); // so that no tombstone is purged
    let node = cluster.node("n1");
    node.put("cat", "newer").expect_status(204);
    let child = spawn(&cluster, &["import", "--merge"]);
    eventually("the import has started", PATIENCE, || node.held("quorate-import/probe").is_some());
    node.delete("cat").expect_status(204);
    assert_eq!(counts(&finish(child, &line("cat", "old", 1, None))), "1 skipped as deleted");
    node.get("cat").expect_status(404);
}

/// Starts a cluster that accepts values of up to `max_bytes`.
fn limited(max_bytes: u64) -> Cluster {
    let cluster = Cluster::of(1).field("max_value_bytes", max_bytes).flag("--new-cluster").start();
    let accepts_ttl = || cluster.node("n1").request("PUT", "/kv/x?ttl_ms=1", b"").status == 204;
    eventually("TTLs work", PATIENCE, accepts_ttl);
    cluster
}

/// Runs an import that writes the few entries of `input`, and stops before it can record that.
#[track_caller]
fn interrupt_import(cluster: &Cluster, input: &str) {
    // A large value is written after the others.
    let input = input.to_owned() + &line("large", &"x".repeat(70_000), 1, None);
    interrupt::import_until(cluster, &input, "PUT /kv/large");
}

#[test]
fn newer_exports_replace_the_values_of_interrupted_imports_and_keep_those_of_clients() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    let keys = ["a", "b", "changed"];
    let export = |day: &str, at| keys.map(|key| line(key, day, at, None)).concat();
    import(&cluster, &[], &export("monday", 1));
    interrupt_import(&cluster, &export("tuesday", 2));
    assert_eq!(keys.map(|key| node.get(key).text()), ["tuesday"; 3]);
    node.put("changed", "client").expect_status(204);
    interrupt_import(&cluster, &line("a", "wednesday", 3, None));
    for options in [&["--dry-run"][..], &[]] {
        assert_eq!(import(&cluster, options, &export("friday", 5)), "2 replaced, 1 kept");
    }
    assert_eq!(keys.map(|key| node.get(key).text()), ["friday", "friday", "client"]);
}

#[test]
fn changes_after_an_interrupted_first_import_are_kept() {
    let mut cluster = crate::expiry::cluster(3);
    cluster.kill("n3"); // so that no tombstone is purged
    let node = cluster.node("n1");
    let export = |day: &str, at| ["a", "changed", "deleted"].map(|key| line(key, day, at, None));
    interrupt_import(&cluster, &export("monday", 1).concat());
    node.put("changed", "client").expect_status(204);
    node.delete("deleted").expect_status(204);
    let counts = import(&cluster, &[], &export("tuesday", 2).concat());
    assert_eq!(counts, "1 replaced, 1 kept, 1 skipped as deleted");
    assert_eq!(["a", "changed"].map(|key| node.get(key).text()), ["tuesday", "client"]);
}

#[test]
fn expiries_take_no_room_from_the_ledger_and_a_full_ledger_does_not_stop_overwrite() {
    // One part of the ledger has room for three keys.
    let cluster = limited(121);
    let node = cluster.node("n1");
    let expires_ms = Some(now_ms(&cluster) + 3_600_000);
    let is_in_first_part = |key: &String| quorate_ring::token(key.as_bytes()) >> 54 == 0;
    let keys: Vec<_> =
        (0..u32::MAX).map(|key| key.to_string()).filter(is_in_first_part).take(4).collect();
    let export = |count: usize, at| {
        let lines: Vec<_> =
            keys.iter().map(|key| line(key, &format!("{at}"), at, expires_ms)).collect();
        lines[..count].concat()
    };
    assert_eq!(import(&cluster, &[], &export(3, 1)), "3 created");
    assert_eq!(import(&cluster, &[], &export(3, 2)), "3 replaced");
    let full = predicted(&cluster, &[], &export(4, 3));
    assert!(full.stderr.contains("cannot write quorate-import/000"), "{full:?}");
    assert_eq!(import(&cluster, &["--overwrite"], &export(4, 3)), "1 created, 3 replaced");
    keys.iter().for_each(|key| assert_eq!(node.get(key).text(), "3"));
}

#[test]
fn overwrite_leaves_a_key_alone_whose_newest_entry_has_expired() {
    let cluster = crate::expiry::cluster(1);
    cluster.node("n1").put("cat", "client").expect_status(204);
    let input = line("cat", "older", 1, None) + &line("cat", "newer", 2, Some(3));
    assert_eq!(import(&cluster, &["--overwrite"], &input), "1 expired, 1 duplicates");
    assert_eq!(cluster.node("n1").get("cat").text(), "client");
}

#[test]
#[ignore = "slow"]
fn writes_that_race_with_an_import_are_kept() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    let input: String = (0..2_000).map(|key| line(&key.to_string(), "import", 1, None)).collect();
    let mut child = spawn(&cluster, &["import", "--merge"]);
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let mut written = 0;
    while written < 2_000 && child.try_wait().unwrap().is_none() {
        let put = || node.put(written.to_string(), "client").status == 204;
        eventually("the write is acknowledged", PATIENCE, put);
        written += 1;
    }
    counts(&child.wait_with_output().unwrap().into());
    (0..written).for_each(|key| assert_eq!(node.get(key.to_string()).text(), "client", "{key}"));
}

#[test]
fn overwrite_restores_a_prefix_with_its_types_and_expiries() {
    let cluster = crate::expiry::cluster(3);
    let node = cluster.node("n1");
    let put = |key: &str, media_type: &str, value: &[u8]| {
        let path = format!("/kv/{key}?ttl_ms=3600000");
        let header = format!("Content-Type: {media_type}");
        request_with(node.addr(), "PUT", &path, &[&header], value).unwrap().expect_status(204)
    };
    let state = |key: &str| {
        let got = node.get(key).expect_status(200);
        (got.header("content-type").to_owned(), got.header("quorate-expires").to_owned(), got.body)
    };
    let keys = ["a/changed", "a/deleted", "a/retyped", "a/same", "a/large"];
    for key in keys.iter().chain(&["b"]) {
        put(key, "text/csv", &vec![b'x'; if *key == "a/large" { 100_000 } else { 1 }]);
    }
    let before = keys.map(state);
    let backup = quorate(&cluster, &["backup", "--all", "--quick", "-"]);
    for key in ["a/changed", "a/large", "a/new", "b"] {
        node.put(key, "mistake").expect_status(204);
    }
    node.delete("a/deleted").expect_status(204);
    put("a/retyped", "text/html", b"x");

    let expected = "1 created, 3 replaced, 1 kept, 1 outside the prefix";
    assert_eq!(import(&cluster, &["--overwrite", "--prefix=a/", "--dry-run"], &backup), expected);
    assert_eq!(import(&cluster, &["--overwrite", "--prefix=a/"], &backup), expected);
    assert_eq!(keys.map(state), before);
    assert_eq!(["a/new", "b"].map(|key| node.get(key).text()), ["mistake"; 2]);
}

#[test]
fn overwrite_writes_nothing_unless_the_whole_input_is_acceptable() {
    let cluster = limited(100_000);
    let node = cluster.node("n1");
    node.put("cat", "client").expect_status(204);
    let good = line("cat", "import", 1, None);
    for (input, cause) in [
        (format!("{{\"backup_began_ms\":1}}\n{good}"), "truncated"),
        (format!("{good}{{\"key\":\"dog\"}}\n"), "line 2"),
        (good.clone() + &line("dog", &"x".repeat(100_001), 1, None), "too large"),
        (good.clone() + &line("dog", "", 1, Some(now_ms(&cluster) * 1_000)), "ten years"),
        (String::new(), "empty"),
    ] {
        let Finished { code, stderr, .. } = predicted(&cluster, &["--overwrite"], &input);
        assert!(stderr.contains(cause) && stderr.contains("nothing was imported"), "{stderr}");
        assert_eq!((code, node.get("cat").text()), (Some(1), "client".into()));
    }
}

#[test]
fn entries_beyond_the_limits_are_reported_and_all_others_are_imported() {
    let cluster = limited(100_000);
    let sibling =
        |letter: &str| json!({"value": letter.repeat(60_000), "version": "0000000000000001-old.1"});
    let input = [
        line("large", &"x".repeat(3 << 20), 1, None),
        line("late", "", 1, Some(u64::MAX)),
        json!({"key": "siblings", "siblings": [sibling("a"), sibling("b")]}).to_string(),
        line("fits", &"x".repeat(100_000), 1, None),
    ];
    let Finished { code, stdout, stderr, .. } = predicted(&cluster, &[], &input.concat());
    assert!(code == Some(1) && stdout.contains("3 rejected"), "{stdout} {stderr}");
    for key in ["large", "late", "siblings"] {
        assert!(stderr.contains(&format!("cannot import {key}")), "{stderr}");
        cluster.node("n1").get(key).expect_status(404);
    }
    cluster.node("n1").get("fits").expect_status(200);
    assert_eq!(import(&cluster, &[], &line("large", "corrected", 1, None)), "1 created");
}

#[test]
fn a_dry_run_with_a_read_only_token_says_what_it_does_not_check() {
    let writer = "all-keys-for-writing";
    let reader = "all-keys-for-reading";
    let cluster = Cluster::of(1)
        .field("client_auth", "token")
        .field("client_tokens", json!([writer, {"token": reader, "read_only": true}]))
        .flag("--new-cluster")
        .start();
    let cat = line("cat", "meow", 1, None);
    assert_eq!(counts(&predicted(&cluster, &["--token", writer], &cat)), "1 created");

    let siblings = ["a", "b"].map(|it| json!({"value": it, "version": "0000000000000001-old.1"}));
    let input = format!("{cat}{}\n", json!({"key": "dog", "siblings": siblings}));
    for mode in [&[][..], &["--overwrite"]] {
        let options = [mode, &["--dry-run", "--token", reader]].concat();
        let dry = try_import(&cluster, &options, &input);
        assert_eq!(counts(&dry), "1 created, 1 kept");
        assert!(dry.stderr.contains("does not check"), "{dry:?}");
    }
    let real = try_import(&cluster, &["--token", reader], "");
    assert!(real.code != Some(0) && real.stderr.contains("403"), "{real:?}");
}

#[test]
fn the_ledger_makes_room_for_the_values_of_clients() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    let [restored, written] = ["cat", "dog"]
        .map(|key| format!("quorate-import/{:03x}", quorate_ring::token(key.as_bytes()) >> 54));
    let keys = [&*written, "quorate-import/probe", &restored];
    keys[..2].iter().for_each(|key| _ = node.put(key, "client").expect_status(204));
    let input = line("cat", "", 1, None) + &line("dog", "", 1, None);
    assert_eq!(import(&cluster, &[], &input), "2 created");
    assert_eq!(counts(&predicted(&cluster, &[], &line(&restored, "client", 1, None))), "1 created");

    quorate(&cluster, &["delete", "cat"]);
    quorate(&cluster, &["delete", "dog"]);
    assert_eq!(import(&cluster, &[], &input), "2 skipped as deleted");
    assert_eq!(keys.map(|key| node.get(key).text()), ["client"; 3]);
    assert_eq!(quorate(&cluster, &["export", "--quick"]).lines().count(), 3);
}

#[test]
fn a_prefix_that_misses_a_redis_database_shows_how_to_select_it() {
    let cluster = crate::expiry::cluster(1);
    let key = r"\xffquorate/db1/user:\x00";
    quorate(&cluster, &["put", "--escaped", key, "meow"]);
    let backup = quorate(&cluster, &["export", "--quick"]);
    quorate(&cluster, &["delete", "--escaped", key]);
    let missed = try_import(&cluster, &["--prefix", "user:"], &backup);
    assert!(missed.stderr.contains("with --db N"), "{missed:?}");
    let missed = try_import(&cluster, &["--db", "3"], &backup);
    assert!(missed.code == Some(1) && missed.stderr.contains("no selected key"), "{missed:?}");
    import(&cluster, &["--escaped", "--prefix", r"\xffquorate/db1/user:"], &backup);
    assert_eq!(cluster.node("n1").get(b"\xffquorate/db1/user:\0").text(), "meow");
    assert_eq!(
        quorate(&cluster, &["export", "--quick", "--db", "0", "--escaped", "--prefix", r"\xff"]),
        ""
    );
}

#[test]
fn a_node_backup_is_named_as_the_cause() {
    let cluster = Cluster::of(1).start();
    let directory = quorate(&cluster, &["backup", "monday"]);
    let finished = run_in(cluster.folder(), &["import", directory.trim()], &[]);
    assert!(finished.stderr.contains("is a node backup directory"), "{finished:?}");
}

/// Fails if the node and `quorate-transfer`, which each define the two prefixes, disagree on one.
#[tokio::test]
#[ignore = "slow"]
async fn internal_keys_are_hidden_and_only_the_reserved_ones_are_backed_up() {
    let cluster = crate::expiry::cluster(3);
    let node = cluster.node("n1");
    let input: String = (0..50).map(|key| line(&format!("k{key}"), "", 1, None)).collect();
    import(&cluster, &[], &input);
    node.put(b"\xffquorate/db1/cat", "meow").expect_status(204);
    let page =
        |query: &str| request(node.addr(), "GET", &format!("/keys?{query}"), b"").unwrap().json();
    let last = page("after=k8&limit=2");
    assert_eq!((last["keys"].as_array().unwrap().len(), &last["next"]), (1, &Value::Null));
    assert!(page("prefix=quorate-import/")["keys"].as_array().unwrap().len() > 40);

    let backup = quorate(&cluster, &["backup", "--all", "--quick", "-"]);
    assert_eq!(crate::cluster_backup::values_in(&backup), Some(51), "{backup}");
    let client = Client::new([node.addr()], ClientOptions::default()).unwrap().into();
    let listed = quorate_transfer::export_listed(&client, 3, 0, b"", |_, _| Ok(())).await;
    assert_eq!(listed.unwrap().values, 51);

    // Emptying the cluster also forgets earlier imports, so that it can be filled again.
    quorate(&cluster, &["delete", "--prefix", "", "--yes", "--accept", "all-keys"]);
    assert_eq!(node.get(b"\xffquorate/db1/cat").text(), "meow");
    node.delete(b"\xffquorate/db1/cat").expect_status(204);
    assert_eq!(import(&cluster, &[], &backup), "51 created");
}
