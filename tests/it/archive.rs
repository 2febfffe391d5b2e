//! `quorate backup --follow`, and the commands that read its archive.

mod damage;
mod faulty_stores;
mod later_deletes;
mod off_site;
mod s3_requests;
mod stores;
mod transactions;
mod volume;

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    os::unix::fs::PermissionsExt,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use quorate_tests::{
    Cluster, Finished, PATIENCE, captured_output, eventually, program, run_in, signal,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{durability::tear, import::quorate};

/// The first base needs two write grace periods and several passes.
const ARCHIVED_WITHIN: Duration = Duration::from_mins(2);

/// A follower that writes to `archive` in the cluster's directory, and is killed when it is dropped.
pub(crate) struct Follower(Child);

impl Follower {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        Self::with(cluster, &["archive"], &[])
    }

    /// Starts one with another place, further options and variables.
    pub(crate) fn with(cluster: &Cluster, args: &[&str], env: &[(&str, &str)]) -> Self {
        let mut command = Command::new(program());
        command
            .args(["backup", "--follow"])
            .args(args)
            .envs(env.iter().copied())
            .current_dir(cluster.folder());
        Self(command.stdin(Stdio::null()).stderr(captured_output()).spawn().unwrap())
    }

    pub(crate) fn stop(mut self) {
        assert!(signal(self.0.id(), Signal::TERM));
        assert_eq!(self.0.wait().unwrap().code(), Some(0));
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn run(cluster: &Cluster, args: &[&str]) -> Finished {
    run_in(cluster.folder(), args, &[("TZ", "UTC")])
}

#[expect(clippy::disallowed_methods, reason = "an archive is restored by the wall clock")]
pub(crate) fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Waits for the next second. The writes so far precede it, and later ones follow it.
pub(crate) fn next_second() -> u64 {
    let next = now_s() + 1;
    eventually("the next second", ARCHIVED_WITHIN, || now_s() >= next);
    next
}

fn spans(cluster: &Cluster) -> Vec<(u64, u64)> {
    let listed = run(cluster, &["history", "--json", "archive"]).stdout;
    let listed: Value = serde_json::from_str(&listed).unwrap_or_default();
    let spans = listed["restorable"].as_array().into_iter().flatten();
    spans.map(|span| (span["from"].as_u64().unwrap(), span["to"].as_u64().unwrap())).collect()
}

pub(crate) fn wait_for_archive(cluster: &Cluster, at_s: u64) {
    eventually("the archive reaches the time", ARCHIVED_WITHIN, || {
        thread::sleep(Duration::from_millis(200));
        spans(cluster).last().is_some_and(|(_, to_s)| *to_s >= at_s)
    });
}

/// The keys and values in the lines of an export.
fn values(lines: &str) -> BTreeMap<String, String> {
    let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines
        .filter_map(|it| Some((it["key"].as_str()?.to_owned(), it["value"].as_str()?.to_owned())))
        .collect()
}

fn exported(cluster: &Cluster) -> Vec<String> {
    let finished = run(cluster, &["export", "--quick"]);
    assert_eq!(finished.code, Some(0), "{finished:?}");
    values(&finished.stdout).iter().map(|(key, value)| format!("{key}={value}")).collect()
}

#[test]
fn each_second_is_restored_across_kills_of_the_follower_and_of_a_node() {
    let mut cluster = Cluster::of(3).brief_write_grace().start();
    let put =
        |cluster: &Cluster, key, value| _ = cluster.node("n1").put(key, value).expect_status(204);
    put(&cluster, "old", "1");
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    let second = run(&cluster, &["backup", "--follow", "archive"]);
    assert!(second.code == Some(1) && second.stderr.contains("another follower"), "{second:?}");

    put(&cluster, "a", "1");
    let first = next_second();
    drop(follower);
    put(&cluster, "a", "2");
    cluster.node("n1").delete("old").expect_status(204);
    let during_outage = next_second();
    cluster.kill("n3");
    put(&cluster, "a", "3");
    put(&cluster, "b", "1");
    let follower = Follower::start(&cluster);
    let last = next_second();
    wait_for_archive(&cluster, last);
    follower.stop();
    assert_eq!(spans(&cluster).len(), 1);

    let history = run(&cluster, &["history", "archive", "old"]).stdout;
    let history: Vec<_> = history.lines().map(|line| line.split_once('\t').unwrap().1).collect();
    assert_eq!(history, ["put\t1", "delete"]);

    let target = Cluster::of(1).start();
    let archive = cluster.folder().join("archive");
    for (at_s, expected) in
        [(last, &["a=3", "b=1"][..]), (first, &["a=1", "old=1"]), (during_outage, &["a=2"])]
    {
        quorate(
            &target,
            &["import", "--overwrite", "--as-of", &at_s.to_string(), archive.to_str().unwrap()],
        );
        assert_eq!(exported(&target), expected);
    }
    let undone = run(
        &target,
        &["undo", "--from", &first.to_string(), "--to", "latest", archive.to_str().unwrap()],
    );
    assert!(
        undone.code == Some(1) && undone.stderr.contains("belong to the cluster"),
        "{undone:?}"
    );
    let too_early =
        run(&target, &["import", "--as-of", "2001-09-09 01:46:40", archive.to_str().unwrap()]);
    let expected = "cannot restore 2001-09-09T01:46:40Z; the earliest time that can be restored is";
    assert!(too_early.code == Some(1) && too_early.stderr.contains(expected), "{too_early:?}");
}

#[test]
#[ignore = "slow"]
fn torn_writes_on_a_majority_leave_no_gap() {
    let mut cluster = Cluster::of(3).brief_write_grace().start();
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    follower.stop();
    cluster.node("n1").put("kept", "1").expect_status(204);
    let before_crash = next_second();
    cluster.node("n1").put("torn", "1").expect_status(204);
    for id in ["n1", "n2"] {
        eventually("the write arrives", PATIENCE, || cluster.node(id).held("torn").is_some());
        cluster.kill(id);
        tear(cluster.node(id));
        cluster.start(id);
        assert_ne!(cluster.node(id).json("/debug/persist")["truncated_bytes"], 0);
    }

    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, next_second());
    follower.stop();
    assert_eq!(spans(&cluster).len(), 1);
    let target = Cluster::of(1).start();
    let archive = cluster.folder().join("archive");
    quorate(&target, &["import", "--as-of", &before_crash.to_string(), archive.to_str().unwrap()]);
    assert_eq!(exported(&target), ["kept=1"]);
}

#[test]
#[ignore = "slow"]
fn a_later_restore_removes_a_value_that_has_expired_and_warns_that_deletes_are_not_applied() {
    let cluster = Cluster::of(1).brief_write_grace().start();
    let node = cluster.node("n1");
    for key in ["changed", "deleted", "expiring"] {
        node.put(key, "1").expect_status(204);
    }
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    let first = next_second();
    node.put("changed", "2").expect_status(204);
    node.delete("deleted").expect_status(204);
    quorate(&cluster, &["put", "--ttl", "500ms", "expiring", "2"]);
    next_second();
    let second = next_second();
    wait_for_archive(&cluster, second);
    follower.stop();

    let target = Cluster::of(1).start();
    let archive = cluster.folder().join("archive");
    let has_warned = |at_s: u64| {
        let args = ["import", "--merge", "--as-of", &at_s.to_string(), archive.to_str().unwrap()];
        let finished = run(&target, &args);
        assert_eq!(finished.code, Some(0), "{finished:?}");
        finished.stderr.contains("keeps 1 keys")
    };
    assert_eq!([first, second].map(has_warned), [false, true]);
    assert_eq!(exported(&target), ["changed=2", "deleted=1"]);

    // On a terminal, the deletes need a confirmation.
    let id = target.node("n1").json("/cluster")["cluster_id"].take();
    for (answer, code, keys) in [("n\n", 1, 2), ("y\n", 0, 1)] {
        let (mut terminal, inner) = crate::outputs::open_terminal();
        let mut command = Command::new(program());
        command.args(["import", "--overwrite", "--as-of", &second.to_string()]).arg(&archive);
        let log = target.folder().join("import.log");
        command.current_dir(target.folder()).stderr(fs::File::create(&log).unwrap());
        let mut child = command.stdin(inner).stdout(Stdio::null()).spawn().unwrap();
        let question = format!("delete 1 keys of the cluster {}", id.as_str().unwrap());
        eventually("the question", ARCHIVED_WITHIN, || {
            fs::read_to_string(&log).unwrap().contains(&question)
        });
        // The open question does not hold the lease.
        quorate(&target, &["backup", "--all", "--quick", "--keep", "1", "backups"]);
        terminal.write_all(answer.as_bytes()).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(code));
        assert_eq!(exported(&target).len(), keys);
    }
}

#[test]
#[ignore = "slow"]
fn a_restarted_follower_reports_no_second_of_a_lost_cluster_to_a_new_one() {
    let mut cluster = Cluster::of(1).brief_write_grace().start();
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    follower.stop();
    let (_, lost_s) = spans(&cluster)[0];
    cluster.kill("n1");
    fs::remove_dir_all(cluster.node("n1").data_dir()).unwrap();
    cluster.start("n1");

    let _follower = Follower::start(&cluster);
    let reported_s =
        || cluster.node("n1").json("/cluster")["summary"]["archive"]["complete_s"].as_u64();
    eventually("the follower reports", ARCHIVED_WITHIN, || {
        reported_s().inspect(|it| assert!(*it > lost_s, "{it} is of the lost cluster")).is_some()
    });
}

#[test]
#[ignore = "slow"]
fn undo_takes_back_one_window_of_one_database_and_lists_conflicts() {
    let cluster = Cluster::of(1).redis().brief_write_grace().start();
    let _follower = Follower::start(&cluster);
    let mut redis = cluster.node("n1").redis();
    let mut send = |lines: &[&str]| {
        lines.iter().for_each(|line| assert_eq!(redis.run(line).code(), "", "{line}"))
    };
    send(&[
        "SELECT 1",
        "MSET deleted 1 again 1 fixed 1 gone 1",
        "HSET hash a 1",
        "SET session 1 EX 1000",
    ]);
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    send(&["FLUSHDB", "SET created bad", "SELECT 0", "SET other good", "SELECT 1"]);
    let to = next_second().to_string();
    wait_for_archive(&cluster, next_second());
    // The archive has the window, but not these changes yet.
    send(&["SET again later", "SET fixed 1", "SET gone later", "DEL gone"]);

    let undo = |more: &[&str]| {
        run(
            &cluster,
            &[&["undo", "--from", &from, "--to", &to, "--db", "1", "archive"], more].concat(),
        )
    };
    let missed =
        run(&cluster, &["undo", "--from", &from, "--to", &to, "--prefix", "sess", "archive"]);
    assert!(missed.stderr.contains("undo them with --db 1"), "{missed:?}");
    let dry_run = undo(&["--dry-run"]);
    let expected = "conflict\tagain\tchanged again\ndelete\tcreated\nrestore\tdeleted\nconflict\tgone\tchanged again\nrestore\thash\nrestore\tsession\n\
                    dry run: would restore 3 keys and delete 1; 1 already undone, 2 conflicts\n";
    assert_eq!((dry_run.code, &*dry_run.stdout), (Some(1), expected), "{dry_run:?}");
    for (restored, deleted, unchanged) in [(3, 1, 1), (0, 0, 5)] {
        let last: Value =
            serde_json::from_str(undo(&["--json"]).stdout.lines().last().unwrap()).unwrap();
        assert_eq!(
            last["totals"],
            json!({"restored": restored, "deleted": deleted, "unchanged": unchanged, "conflicts": 2})
        );
    }
    for (line, reply) in [("HGET hash a", "1"), ("GET deleted", "1"), ("GET again", "later")] {
        redis.expect(line, &format!("${reply}"));
    }
    let history = run(&cluster, &["history", "--db", "1", "archive", "session"]).stdout;
    assert!(history.contains("\tput\t1\texpires 2"), "{history}");
    redis.expect("EXISTS created", ":0");
    redis.expect("PERSIST session", ":1");
    assert_eq!(cluster.node("n1").get("other").expect_status(200).text(), "good");
}

#[test]
#[ignore = "slow"]
fn undo_lists_a_renewed_key_after_its_first_expiry_and_continues_past_a_value_that_is_too_large() {
    let mut cluster = Cluster::of(1).brief_write_grace().start();
    let follower = Follower::start(&cluster);
    let node = cluster.node("n1");
    node.put("large", "0".repeat(2_000)).expect_status(204);
    for key in ["small", "lapsed", "twice"] {
        node.put(key, "good").expect_status(204);
    }
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    for key in ["renewed", "expiring"] {
        quorate(&cluster, &["put", "--ttl", "5s", key, "bad"]);
    }
    quorate(&cluster, &["put", "--ttl", "1s", "lapsed", "bad"]);
    ["large", "small", "twice"].iter().for_each(|key| _ = node.delete(key).expect_status(204));
    let to = next_second();
    node.put("renewed", "bad").expect_status(204);
    node.delete("twice").expect_status(204);
    // These requests store tombstones too, but delete nothing.
    eventually("the expiry", ARCHIVED_WITHIN, || node.get("lapsed").status == 404);
    node.request("PATCH", "/kv/small?ttl_ms=1000", "").expect_status(404);
    wait_for_archive(&cluster, next_second());
    eventually("the first expiry", ARCHIVED_WITHIN, || node.get("expiring").status == 404);
    cluster.stop("n1");
    crate::warnings::set_field(&cluster, "max_value_bytes", json!(1_024));
    cluster.start("n1");

    let undone = run(&cluster, &["undo", "--from", &from, "--to", &to.to_string(), "archive"]);
    let expected = "conflict\tlarge\ttoo large\nconflict\trenewed\tchanged again\n\
                    conflict\ttwice\tchanged again\nrestored 2 keys and deleted 0; 1 already undone, 3 conflicts\n";
    assert_eq!((undone.code, &*undone.stdout), (Some(1), expected), "{undone:?}");
    follower.stop();
}

#[test]
#[ignore = "slow"]
fn a_backup_beside_transfers_has_their_total_even_without_a_temporary_directory() {
    const ACCOUNTS: u64 = 400;
    let cluster = Cluster::of(3).brief_write_grace().start();
    let transfer = |from: u64, to: u64| {
        let add = |account: u64, by: i64| json!({"op": "add", "key": format!("account/{}", account % ACCOUNTS), "by": by});
        cluster.node("n1").request(
            "POST",
            "/transaction",
            json!({"items": [add(from, -1), add(to, 1)]}).to_string(),
        )
    };
    (0..ACCOUNTS / 2).for_each(|it| _ = transfer(2 * it, 2 * it + 1).expect_status(200));
    // These do not fit into the memory of the sort.
    (0..6).for_each(|it| {
        _ = cluster.node("n1").put(format!("large/{it}"), "0".repeat(1 << 20)).expect_status(204)
    });
    let is_done = AtomicBool::new(false);
    let finished = thread::scope(|scope| {
        scope.spawn(|| {
            (0..).take_while(|_| !is_done.load(Ordering::Relaxed)).for_each(|it| {
                transfer(7 * it, 13 * it + 1);
                // Many transfers still overlap the backup, and other tests get the CPU.
                thread::sleep(Duration::from_millis(20));
            })
        });
        let finished =
            run_in(cluster.folder(), &["backup", "--all", "backup"], &[("TMPDIR", "missing")]);
        is_done.store(true, Ordering::Relaxed);
        finished
    });
    assert!(
        finished.code == Some(0) && finished.stderr.contains("has the state of"),
        "{finished:?}"
    );
    let saved = values(&fs::read_to_string(cluster.folder().join("backup")).unwrap());
    assert_eq!(saved.len(), 406);
    assert_eq!(saved.values().map(|it| it.parse::<i64>().unwrap()).sum::<i64>(), 0);
}

#[test]
#[ignore = "slow"]
fn a_node_with_a_follower_issues_no_version_ahead_of_its_clock_after_a_quick_restart() {
    let mut cluster = Cluster::of(1).brief_write_grace().start();
    let _follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    check_versions_after_restarts(&mut cluster);
}

/// Its peers may have a follower that has never read its log, as after it was added or got a new disk.
#[test]
fn a_node_with_peers_issues_no_version_ahead_of_its_clock_after_a_quick_restart() {
    check_versions_after_restarts(&mut Cluster::of(3).start());
}

fn check_versions_after_restarts(cluster: &mut Cluster) {
    for _ in 0..4 {
        let written = cluster.node("n1").put("k", "v").expect_status(204);
        let version_ms =
            u64::from_str_radix(&written.header("etag").trim_matches('"')[..12], 16).unwrap();
        #[expect(clippy::disallowed_methods, reason = "versions follow the wall clock")]
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
        assert!(u128::from(version_ms) <= now_ms, "{version_ms} is after {now_ms}");
        cluster.kill("n1");
        cluster.start("n1");
    }
}

#[test]
#[ignore = "slow"]
fn a_follower_picks_up_a_replaced_token() {
    let mut cluster = Cluster::of(1)
        .brief_write_grace()
        .field("client_auth", "token")
        .field("client_tokens", json!([{ "file": "token" }]))
        .field("operator_tokens", json!([{ "file": "token" }]))
        .lay_out();
    let file = cluster.folder().join("token");
    fs::write(&file, "a".repeat(32)).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    cluster.start("n1");
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    fs::write(&file, "b".repeat(32)).unwrap();
    cluster.node("n1").wait_for_log("reloaded the changed tokens");
    wait_for_archive(&cluster, next_second());
    follower.stop();
}

#[test]
#[ignore = "slow"]
fn an_undo_that_cannot_take_its_lock_changes_nothing() {
    let tokens = json!(["all", {"token": "shop", "key_prefix": "shop/"}]);
    let builder = Cluster::of(1).brief_write_grace().field("client_auth", "token");
    let cluster = builder.field("client_tokens", tokens).start();
    let follower = Follower::with(&cluster, &["archive", "--token", "all"], &[]);
    quorate(&cluster, &["put", "shop/cat", "meow", "--token", "all"]);
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    quorate(&cluster, &["put", "shop/cat", "mistake", "--token", "all"]);
    let to = next_second();
    wait_for_archive(&cluster, to);

    let to = to.to_string();
    let undo = |token| {
        let window = ["undo", "archive", "--from", &from, "--to", &to];
        run(&cluster, &[&window[..], &["--prefix", "shop/", "--token", token]].concat())
    };
    let value = || quorate(&cluster, &["get", "shop/cat", "--token", "all"]);
    // This token may write the key, but not the cluster's lock.
    let stopped = undo("shop");
    let message = "nothing was changed: cannot take the cluster's lock";
    assert!(stopped.code == Some(1) && stopped.stderr.contains(message), "{stopped:?}");
    assert_eq!(value(), "mistake");
    let window = ["undo", "archive", "--from", &from, "--to", &to, "--dry-run"];
    let predicted =
        run(&cluster, &[&window[..], &["--prefix", "shop/", "--token", "shop"]].concat());
    assert!(predicted.stdout.contains("would restore 1 keys"), "{predicted:?}");
    assert_eq!(undo("all").code, Some(0));
    assert_eq!(value(), "meow");
    follower.stop();
}
