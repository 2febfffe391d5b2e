//! Deletes that clients make while `quorate undo` runs.

use std::{
    assert_matches,
    io::Read,
    iter,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use quorate_client::{Client, ClientOptions, WatchEvent};
use quorate_tests::{Cluster, captured_output, eventually, program, request_with};
use serde_json::{Value, json};

use super::{ARCHIVED_WITHIN, Follower, next_second, run, wait_for_archive};
use crate::redis::metric;

#[test]
#[ignore = "slow"]
fn undo_keeps_the_deletes_that_clients_make_while_it_runs_without_a_follower() {
    delete_during_undo(Trouble::FollowerStops);
}

#[test]
#[ignore = "slow"]
fn undo_finds_purged_deletes_in_the_archive_before_it_writes() {
    delete_during_undo(Trouble::Purge);
}

#[test]
#[ignore = "slow"]
fn undo_leaves_the_keys_whose_deletes_neither_the_cluster_nor_the_archive_would_show() {
    delete_during_undo(Trouble::PurgeWithoutFollower);
}

#[test]
#[ignore = "slow"]
fn undo_restores_absent_keys_only_once_a_stopped_follower_has_caught_up() {
    let cluster = Cluster::of(1).brief_write_grace().start();
    let follower = Follower::start(&cluster);
    let node = cluster.node("n1");
    let keys = ["absent", "changed", "twice"];
    keys.iter().for_each(|key| _ = node.put(key, "good").expect_status(204));
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    node.put("changed", "bad").expect_status(204);
    ["absent", "twice"].iter().for_each(|key| _ = node.delete(key).expect_status(204));
    let to = next_second().to_string();
    wait_for_archive(&cluster, next_second());
    follower.stop();
    node.delete("twice").expect_status(204);
    eventually("the tombstone is purged", ARCHIVED_WITHIN, || node.held("twice").is_none());

    let undo_with = |options: &[&str]| {
        run(&cluster, &[&["undo", "--from", &from, "--to", &to, "archive"], options].concat())
    };
    let undo = || undo_with(&[]);
    let predicted = undo_with(&["--dry-run"]);
    assert!(
        predicted.stdout.ends_with("restore 1 keys and delete 0; 0 already undone, 2 conflicts\n"),
        "{predicted:?}"
    );
    let undone = undo();
    assert!(undone.code == Some(1) && undone.stderr.contains("2 keys were left"), "{undone:?}");
    assert!(undone.stderr.contains("the archive lacks changes after"), "{undone:?}");
    assert_eq!(keys.map(|key| node.get(key).status), [404, 200, 404]);
    assert_eq!(node.get("changed").text(), "good");

    let _follower = Follower::start(&cluster);
    wait_for_archive(&cluster, next_second());
    assert!(undo().stdout.starts_with("conflict\ttwice\tchanged again\nrestored 1 keys"));
    assert_eq!(keys.map(|key| node.get(key).status), [200, 200, 404]);
}

#[test]
#[ignore = "slow"]
fn undo_without_a_follower_predicts_unconfirmed_keys_and_restores_them_on_request() {
    let cluster = Cluster::of(1).redis().brief_write_grace().start();
    let follower = Follower::start(&cluster);
    let node = cluster.node("n1");
    let keys = ["single", "left", "right", "twice"];
    node.redis().expect("MSET single good left good right good twice good", "+OK");
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    ["single", "twice"].iter().for_each(|key| _ = node.delete(key).expect_status(204));
    node.redis().expect("DEL left right", ":2");
    let to = next_second().to_string();
    wait_for_archive(&cluster, next_second());
    follower.stop();
    node.delete("other").expect_status(204);
    eventually("the tombstone is purged", ARCHIVED_WITHIN, || node.held("other").is_none());

    let undo = |options: &[&str]| {
        let args = ["undo", "--json", "--from", &from, "--to", &to, "archive"];
        let dry = run(&cluster, &[&args, options, &["--dry-run"]].concat());
        assert_eq!(keys.map(|key| node.get(key).status), [404; 4]);
        let real = run(&cluster, &[&args, options].concat());
        assert_eq!(dry.stdout.replace("\"dry_run\":true", "\"dry_run\":false"), real.stdout);
        assert_eq!(dry.code, real.code);
        real
    };
    let left = undo(&[]);
    assert!(left.stderr.contains("4 keys were left"), "{left:?}");
    assert!(left.stderr.contains("--restore-unconfirmed"), "{left:?}");

    // The option does not override a delete that a tombstone still shows.
    node.delete("twice").expect_status(204);
    let restored = undo(&["--restore-unconfirmed"]);
    assert!(restored.stderr.contains("may be restored"), "{restored:?}");
    assert_eq!(keys.map(|key| node.get(key).status), [200, 200, 200, 404]);
}

#[test]
#[ignore = "slow"]
fn undo_keeps_redis_deletes_of_absent_keys_and_watchers_do_not_see_them() {
    let cluster = Cluster::of(3).redis().brief_write_grace().start();
    let _follower = Follower::start(&cluster);
    let node = cluster.node("n1");
    let keys = ["once", "del", "getdel", "several", "script", "unrecorded"];
    keys.iter().for_each(|key| _ = node.put(key, "good").expect_status(204));
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    keys.iter().for_each(|key| _ = node.delete(key).expect_status(204));
    let to = next_second().to_string();

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = Client::new([node.addr().to_string()], ClientOptions::default()).unwrap();
    let mut watch = runtime.block_on(client.watch(b"new")).unwrap();
    let mut watcher = cluster.node("n2").redis();
    watcher.expect("WATCH del several new", "+OK");
    node.redis().expect("DEL del; DEL del; DEL new; UNLINK several new", ":0");
    node.redis().expect("GETDEL getdel", "nil");
    // A pipeline is recorded in full, even if it exceeds the limit for one request.
    let deletes: Vec<_> =
        (0..300).map(|it| vec!["DEL".into(), format!("absent{it}").into()]).collect();
    assert!(node.redis().pipeline(&deletes).iter().all(|it| it.text == "0"));
    node.redis().expect("EVAL return(redis.call('del','script')) 0", ":0");
    watcher.expect("MULTI; SET newer 1; EXEC", "*1 +OK");
    let mut events = iter::from_fn(|| runtime.block_on(watch.next())).map(Result::unwrap);
    let change =
        events.find(|it| matches!(it, WatchEvent::Put { .. } | WatchEvent::Deleted { .. }));
    assert_matches!(change, Some(WatchEvent::Put { .. }));

    let undo = |prefix, options: &[&str]| {
        let args = ["undo", "--from", &from, "--to", &to, "--prefix", prefix, "archive"];
        run(&cluster, &[&args, options].concat())
    };
    let predicted = run(&cluster, &["undo", "--dry-run", "--from", &from, "--to", &to, "archive"]);
    assert_eq!(predicted.stdout.matches("changed again").count(), 4, "{predicted:?}");
    assert_eq!(undo("once", &[]).code, Some(0));

    // One transaction does not record this many deletes.
    let absent: String = (0..65).map(|it| format!(" absent{it}")).collect();
    node.redis().expect(&format!("DEL{absent}"), ":0");
    let left = undo("unrecorded", &[]);
    assert!(left.code == Some(1) && left.stdout.contains("an unrecorded DEL"), "{left:?}");
    let restored =
        run(&cluster, &["undo", "--restore-unconfirmed", "--from", &from, "--to", &to, "archive"]);
    assert_eq!(
        keys.map(|key| node.get(key).status),
        [200, 404, 404, 404, 404, 200],
        "{restored:?}"
    );
}

#[test]
#[ignore = "slow"]
fn undo_restores_deleted_keys_while_a_node_is_low_on_memory() {
    let builder = Cluster::of(1).redis().field("max_memory_bytes", "32MiB").field("sync", "os");
    let cluster = builder.field("anti_entropy_interval_ms", 200).brief_write_grace().start();
    let _follower = Follower::start(&cluster);
    let node = cluster.node("n1");
    let keys = ["s-once", "s-twice"];
    keys.iter().for_each(|key| _ = node.put(key, "good").expect_status(204));
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    keys.iter().for_each(|key| _ = node.delete(key).expect_status(204));
    let to = next_second().to_string();
    let max_bytes = metric(node, "quorate_key_memory_max_bytes");
    let is_low = |batch: u32| {
        let put =
            |index| json!({"op": "put", "key": format!("{batch}:{index:01000}"), "value": ""});
        let body = json!({ "items": (0..64).map(put).collect::<Vec<_>>() }).to_string();
        node.request("POST", "/batch?consistency=plain", body).expect_status(200);
        metric(node, "quorate_key_memory_bytes") * 100 > max_bytes * 83
    };
    assert!((0..4_000).any(is_low));
    eventually("the node is low", ARCHIVED_WITHIN, || {
        node.json("/admin/status").to_string().contains("running out")
    });
    node.delete("s-twice").expect_status(204);

    let undone = thread::scope(|scope| {
        let args = ["undo", "--from", &from, "--to", &to, "--prefix", "s-", "archive"];
        let cluster = &cluster;
        let undo = scope.spawn(move || run(cluster, &args));
        // The horizon rises only while there is something to purge.
        for number in (0..).take_while(|_| !undo.is_finished()) {
            node.delete(format!("other{number}")).expect_status(204);
            thread::sleep(Duration::from_millis(100));
        }
        undo.join().unwrap()
    });
    assert!(
        undone.stdout.starts_with("conflict\ts-twice\tchanged again\nrestored 1 keys"),
        "{undone:?}"
    );
    assert_eq!(keys.map(|key| node.get(key).status), [200, 404]);
    // With little memory, this is not recorded, so nothing proves any longer that a key was not deleted again.
    let from = next_second().to_string();
    node.delete("s-once").expect_status(204);
    let to = next_second().to_string();
    node.redis().expect("DEL s-once", ":0");
    let left = run(&cluster, &["undo", "--from", &from, "--to", &to, "--prefix", "s-", "archive"]);
    assert!(left.code == Some(1) && left.stderr.contains("--restore-unconfirmed"), "{left:?}");
    node.get("s-once").expect_status(404);
    // This is much sooner than the 7 minutes of a cluster with room.
    node.delete("last").expect_status(204);
    eventually("the tombstone is purged", ARCHIVED_WITHIN, || node.held("last").is_none());
}

/// What happens while an undo runs.
#[derive(Clone, Copy, PartialEq)]
enum Trouble {
    FollowerStops,
    Purge,
    PurgeWithoutFollower,
}

#[test]
fn absent_since_fails_after_another_delete_on_every_node() {
    let cluster = Cluster::of(3).start();
    let n1 = cluster.node("n1");
    // A watch delays purging.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new([n1.addr().to_string()], ClientOptions::default()).unwrap();
        drop(client.watch(b"").await.unwrap());
    });
    let delete =
        || format!("absent-since:{}", n1.delete("k").expect_status(204).header("quorate-version"));
    for node in ["n1", "n2", "n3"].map(|id| cluster.node(id)) {
        let put = |tag: &str| {
            let header = format!("If-Match: {tag}");
            request_with(node.addr(), "PUT", "/kv/k", &[&header], b"1").unwrap().status
        };
        let add = |tag: &str| {
            let item = json!({"op": "add", "key": "k", "by": 1, "if_match": tag});
            node.request("POST", "/transaction", json!({"items": [item]}).to_string()).status
        };
        let first = delete();
        let second = delete();
        assert_eq!([put(&first), add(&first), put(&second), put(&second)], [412, 412, 204, 412]);
        assert_eq!([add(&delete()), put("absent-since:x")], [200, 400]);
    }
}

fn delete_during_undo(trouble: Trouble) {
    let purges = trouble != Trouble::FollowerStops;
    let mut cluster = Cluster::of(1).redis().brief_write_grace().start();
    let follower = Follower::start(&cluster);
    let node = cluster.node("n1");
    // The lines of one step, which has 128 keys, do not fit into a pipe.
    let singles: Vec<_> = (0..131).map(|it| format!("{it:01000}")).collect();
    singles.iter().for_each(|key| _ = node.put(key, "good").expect_status(204));
    node.redis().expect("MSET grouped good partner good; MSET left good right good", "+OK");
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    singles.iter().for_each(|key| _ = node.delete(key).expect_status(204));
    node.redis().expect("DEL grouped partner", ":2");
    node.redis().expect("DEL left right", ":2");
    let to = next_second().to_string();
    wait_for_archive(&cluster, next_second());

    let mut undo = Command::new(program())
        .args(["undo", "--json", "--yes", "--from", &from, "--to", &to, "archive"])
        .current_dir(cluster.folder())
        .stdout(Stdio::piped())
        .stderr(captured_output())
        .spawn()
        .unwrap();
    // The command now blocks after its first step.
    undo.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let (restored, waiting): (Vec<_>, Vec<_>) =
        singles.iter().map(String::as_str).partition(|key| node.get(key).status == 200);
    let [purged, recent, untouched] = waiting[..] else { panic!("{} keys wait", waiting.len()) };
    if matches!(trouble, Trouble::FollowerStops | Trouble::PurgeWithoutFollower) {
        follower.stop();
    }
    if purges {
        // A restart ends the delay of purging.
        cluster.stop("n1");
        cluster.start("n1");
    }
    let node = cluster.node("n1");
    node.put(purged, "later").expect_status(204);
    for key in [purged, "grouped", restored[0]] {
        node.delete(key).expect_status(204);
    }
    eventually("the tombstones are purged", ARCHIVED_WITHIN, || {
        !purges || [purged, "grouped"].into_iter().all(|key| node.held(key).is_none())
    });
    node.delete(recent).expect_status(204);

    let output = undo.wait_with_output().unwrap();
    let lines = String::from_utf8(output.stdout).unwrap();
    let last: Value = serde_json::from_str(lines.lines().last().unwrap()).unwrap();
    // A delete that is seen before the write keeps its whole group.
    let (count, others, partner) = match trouble {
        Trouble::FollowerStops | Trouble::Purge => (131, 200, 404),
        Trouble::PurgeWithoutFollower => (128, 404, 404),
    };
    let totals = json!({"restored": count, "deleted": 0, "unchanged": 0, "conflicts": 135 - count});
    assert_eq!((output.status.code(), &last["totals"]), (Some(1), &totals));
    let keys = [purged, recent, "grouped", restored[0], untouched, "left", "partner"];
    assert_eq!(keys.map(|key| node.get(key).status), [404, 404, 404, 404, others, others, partner]);
    assert_eq!(lines.contains("perhaps deleted"), trouble == Trouble::PurgeWithoutFollower);
}
