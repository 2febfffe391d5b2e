//! `undo` and `history` with transactions, and with times that have milliseconds.

use std::{collections::BTreeMap, thread};

use quorate_tests::{Cluster, Finished, run_in};
use serde_json::{Value, json};

use super::{Follower, exported, next_second, run, wait_for_archive};

fn send(cluster: &Cluster, lines: &[&str]) {
    let mut redis = cluster.node("n1").redis();
    lines.iter().for_each(|line| assert_eq!(redis.run(line).code(), "", "{line}"));
}

fn transfer(cluster: &Cluster, from: &str, to: &str, amount: i64) {
    let add = |key, by| json!({"op": "add", "key": key, "by": by});
    let body = json!({"items": [add(from, -amount), add(to, amount)]}).to_string();
    cluster.node("n1").request("POST", "/transaction", body).expect_status(200);
}

fn json_lines(finished: &Finished) -> Vec<Value> {
    finished.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The keys with this prefix, as `key=value` without the prefix.
fn state(cluster: &Cluster, prefix: &str) -> String {
    let all = exported(cluster);
    all.iter().filter_map(|it| it.strip_prefix(prefix)).collect::<Vec<_>>().join(" ")
}

/// The cases have their own prefixes, and share an archive because each one takes some seconds.
#[test]
#[ignore = "slow"]
fn undo_takes_back_whole_transactions_and_exactly_the_window() {
    let cluster = Cluster::of(1).redis().brief_write_grace().start();
    let _follower = Follower::start(&cluster);
    send(
        &cluster,
        &[
            "MSET chain/a 100 chain/b 100 chain/c 100 chain/old x",
            "SET chain/session x EX 1000",
            "MSET later/a 100 later/b 100 later/c 100 later/d 100 cut/in/a 100 cut/out 100",
        ],
    );
    wait_for_archive(&cluster, 0);

    let from = next_second().to_string();
    transfer(&cluster, "chain/a", "chain/b", 30);
    transfer(&cluster, "chain/b", "chain/c", 30);
    send(
        &cluster,
        &["MULTI", "INCR chain/c", "DEL chain/session", "RENAME chain/old chain/new", "EXEC"],
    );
    transfer(&cluster, "later/a", "later/b", 30);
    transfer(&cluster, "later/b", "later/c", 5);
    transfer(&cluster, "cut/in/a", "cut/out", 30);
    // These wait for each other, and so share attempts.
    thread::scope(|scope| {
        for client in 0..8 {
            let cluster = &cluster;
            let own = move |round| format!("busy/{client}.{round}");
            scope.spawn(move || (0..5).for_each(|it| transfer(cluster, "busy/hot", &own(it), 1)));
        }
    });
    let to = next_second().to_string();
    transfer(&cluster, "later/c", "later/d", 5);
    transfer(&cluster, "busy/hot", "busy/other", 1);
    for (key, value) in [("a", "good"), ("a", "bad"), ("b", "bad"), ("c", "good")] {
        // Each write gets a millisecond of its own.
        thread::sleep(std::time::Duration::from_millis(5));
        cluster.node("n1").put(format!("time/{key}"), value).expect_status(204);
    }
    wait_for_archive(&cluster, next_second());

    let undo = |prefix: &str, more: &[&str]| {
        let args = ["undo", "--from", &from, "--to", &to, "--prefix", prefix, "archive"];
        run(&cluster, &[&args, more].concat())
    };
    a_chain_is_undone_once(&cluster, &undo);
    a_group_with_a_conflict_is_left(&cluster, &undo);
    history_names_each_commit(&cluster, &from, &to);
    a_window_has_the_milliseconds_that_history_prints(&cluster);
}

type Undo<'a> = &'a dyn Fn(&str, &[&str]) -> Finished;

fn a_chain_is_undone_once(cluster: &Cluster, undo: Undo<'_>) {
    let dry_run = undo("chain/", &["--dry-run"]);
    let expected = "restore\tchain/a\nrestore\tchain/c\ndelete\tchain/new\nrestore\tchain/old\nrestore\tchain/session\n\
                    dry run: would restore 4 keys and delete 1; 0 already undone, 0 conflicts\n";
    assert_eq!((dry_run.code, &*dry_run.stdout), (Some(0), expected), "{dry_run:?}");
    assert_eq!(state(cluster, "chain/"), "a=70 b=100 c=131 new=x");
    for expected in
        ["restored 4 keys and deleted 1; 0 already", "restored 0 keys and deleted 0; 5 already"]
    {
        let undone = undo("chain/", &[]);
        assert!(undone.code == Some(0) && undone.stdout.starts_with(expected), "{undone:?}");
        assert_eq!(state(cluster, "chain/"), "a=100 b=100 c=100 old=x session=x");
    }
    let version = |key| cluster.node("n1").get(key).header("etag").to_owned();
    assert_eq!(version("chain/a"), version("chain/session"), "one transaction has written both");
    cluster.node("n1").redis().expect("PERSIST chain/session", ":1");
}

fn a_group_with_a_conflict_is_left(cluster: &Cluster, undo: Undo<'_>) {
    let before = exported(cluster);
    for (prefix, expected) in [
        // The later transfer has returned c to its earlier balance.
        (
            "later/",
            "conflict\tlater/a\ttransaction with later/c: changed again\n\
             conflict\tlater/b\ttransaction with later/c: changed again\nconflict\tlater/c\tchanged again\n",
        ),
        (
            "cut/in/",
            "conflict\tcut/in/a\ttransaction with cut/out: outside the prefix or database\n",
        ),
        ("busy/", "conflict\tbusy/0.0\ttransaction with busy/hot: changed again\n"),
    ] {
        for more in [&["--dry-run"][..], &[]] {
            let left = undo(prefix, more);
            assert!(left.code == Some(1) && left.stdout.starts_with(expected), "{left:?}");
        }
    }
    assert_eq!(exported(cluster), before);
    let blocked_by = json!({"key": "later/c", "reason": "changed again"});
    assert_eq!(
        json_lines(&undo("later/", &["--json"]))[0],
        json!({"key": "later/a", "action": "conflict", "reason": "transaction", "group": 1, "blocked_by": blocked_by})
    );

    assert_eq!(undo("cut/in/", &["--key-by-key"]).code, Some(0));
    assert_eq!(state(cluster, "cut/"), "in/a=100 out=130");
}

fn history_names_each_commit(cluster: &Cluster, from: &str, to: &str) {
    let history = |prefix, more: &[&str]| {
        let args = ["history", "--from", from, "--to", to, "--prefix", prefix, "archive"];
        run(cluster, &[&args, more].concat())
    };
    let commits = |prefix| {
        let mut commits = BTreeMap::<String, Vec<String>>::new();
        for line in json_lines(&history(prefix, &["--json"])) {
            let [id, key] = ["transaction", "key"].map(|it| line[it].as_str().unwrap().to_owned());
            commits.entry(id).or_default().push(key);
        }
        commits
    };
    let (chain, text) = (commits("chain/"), history("chain/", &[]).stdout);
    let mut sizes = Vec::from_iter(chain.values().map(Vec::len));
    sizes.sort_unstable();
    assert_eq!(sizes, [2, 2, 4], "{text}");
    for (id, keys) in &chain {
        assert_eq!(text.matches(&format!("\ttransaction {id}\n")).count(), keys.len(), "{text}");
    }
    let busy = commits("busy/");
    assert!(busy.values().all(|keys| keys.iter().any(|it| it == "busy/hot")), "{busy:?}");
    assert_eq!(busy.values().flatten().filter(|it| *it != "busy/hot").count(), 40);
}

fn a_window_has_the_milliseconds_that_history_prints(cluster: &Cluster) {
    let versions =
        json_lines(&run(cluster, &["history", "--json", "--prefix", "time/", "archive"]));
    assert!(versions.iter().all(|it| it["transaction"].is_null()));
    // These are the two bad writes. Without the zone, the command needs TZ, but no zone data.
    let [from, to] = [1, 2].map(|it| versions[it]["time"].as_str().unwrap().trim_end_matches('Z'));
    let with_window = |command| {
        let args = [command, "--from", from, "--to", to, "--prefix", "time/", "archive"];
        run_in(cluster.folder(), &args, &[("TZ", "UTC"), ("TZDIR", "missing")])
    };
    assert_eq!(with_window("history").stdout.lines().count(), 2);
    let undone = with_window("undo");
    assert!(undone.code == Some(0) && !undone.stderr.contains("warning"), "{undone:?}");
    assert_eq!(state(cluster, "time/"), "a=good c=good");
}

#[test]
fn a_conflict_does_not_block_the_unrelated_transactions_of_its_attempt() {
    let cluster = Cluster::of(1).brief_write_grace().start();
    let _follower = Follower::start(&cluster);
    let node = cluster.node("n1");
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    // The key that they all read makes them wait for each other, and so share attempts.
    thread::scope(|scope| {
        for client in 0..8 {
            let add = |key: String| json!({"op": "add", "key": key, "by": 1});
            let items = [
                json!({"op": "get", "key": "shared"}),
                add(format!("a{client}")),
                add(format!("b{client}")),
            ];
            let body = json!({ "items": items }).to_string();
            scope.spawn(move || {
                for _ in 0..10 {
                    node.request("POST", "/transaction", body.clone()).expect_status(200);
                }
            });
        }
    });
    let to = next_second().to_string();
    node.put("a0", "later").expect_status(204);
    let undone = run(&cluster, &["undo", "--from", &from, "--to", &to, "archive"]);
    assert_eq!(exported(&cluster), ["a0=later", "b0=10"], "{undone:?}");
}
