//! The upgrade from a running cluster of release 0.1, which `scripts/upgrade` builds. `releases.rs` opens recorded data instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    net::SocketAddr,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use quorate_tests::{
    Cluster, PATIENCE, earlier_release, eventually, eventually_some,
    resp::{Connection, words},
    run, run_in,
};

const IDS: [&str; 3] = ["n1", "n2", "n3"];

/// Sets the program that a node runs from its next start on: the one at `path`, or else the one under test.
fn set_program(cluster: &mut Cluster, id: &str, path: Option<&str>) {
    // The harness appends the path of the program under test to the launcher's arguments. The shell drops it.
    let launcher = |path: &str| {
        ["sh", "-c", r#"program=$1; shift 2; exec "$program" "$@""#, "sh", path]
            .map(str::to_owned)
            .to_vec()
    };
    cluster.launch_by(id, path.map(launcher).unwrap_or_default());
}

fn start_release(path: &str) -> Cluster {
    let mut cluster = Cluster::of(IDS.len()).redis().lay_out();
    for id in IDS {
        set_program(&mut cluster, id, Some(path));
    }
    cluster.start_all();
    eventually("the cluster has all features of its release", PATIENCE, || {
        let mut statuses = cluster.nodes().iter().map(|node| node.json("/admin/status"));
        statuses.all(|status| status["level"] == status["newest_level"])
    });
    cluster
}

/// Queues jobs and counts them under two keys, in one transaction each, until the node is gone. Returns the acknowledged jobs.
fn produce(addr: SocketAddr, producer: usize, total: &AtomicUsize) -> Vec<String> {
    let script = "redis.call('RPUSH',KEYS[1],ARGV[1]);redis.call('INCR',KEYS[2]);return(redis.call('INCR',KEYS[3]))";
    let mut redis = Connection::open(addr, PATIENCE).unwrap();
    let mut acknowledged = Vec::new();
    for number in 0.. {
        // The padding makes the queue grow into pages.
        let job = format!("{producer}-{number:0400}");
        let command = format!("EVAL {script} 3 jobs queued seen {job}");
        let Ok(reply) = redis.try_call(&words(&command)) else { break };
        if reply.code().is_empty() {
            acknowledged.push(job);
            total.fetch_add(1, Ordering::Relaxed);
        }
    }
    acknowledged
}

#[test]
fn a_cluster_that_is_killed_under_load_restarts_with_every_acknowledged_write() {
    let Some(earlier) = earlier_release() else { return };
    let mut cluster = start_release(&earlier);
    let total = &AtomicUsize::new(0);
    let acknowledged: Vec<String> = thread::scope(|scope| {
        let spawn = |producer: usize| {
            let addr = cluster.node(IDS[producer % IDS.len()]).redis_addr();
            scope.spawn(move || produce(addr, producer, total))
        };
        let producers: Vec<_> = (0..6).map(spawn).collect();
        eventually("jobs are queued", 4 * PATIENCE, || total.load(Ordering::Relaxed) > 500);
        cluster.kill_all();
        producers.into_iter().flat_map(|it| it.join().unwrap()).collect()
    });

    for id in IDS {
        set_program(&mut cluster, id, None);
    }
    cluster.start_all();
    let mut redis = cluster.node("n2").redis();
    let queue = eventually_some("the open transactions are resolved", PATIENCE, || {
        let reply = redis.run("LRANGE jobs 0 -1");
        if reply.is_retryable() { Err(reply) } else { Ok(reply.items) }
    });
    let jobs: BTreeSet<&[u8]> = queue.iter().map(|job| &job.text[..]).collect();
    assert_eq!(jobs.len(), queue.len(), "a job is queued twice");
    assert!(acknowledged.iter().all(|job| jobs.contains(job.as_bytes())));
    for counter in ["queued", "seen"] {
        redis.expect(&format!("INCR {counter}"), &format!(":{}", queue.len() + 1));
    }
}

/// The contents of the files directly in `dir`, which are all that a migration rewrites.
fn small_files(dir: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    // Every process writes its id into the lock file.
    let files = entries.filter(|entry| entry.path().is_file() && entry.file_name() != "LOCK");
    files.map(|file| (file.file_name(), fs::read(file.path()).unwrap())).collect()
}

#[track_caller]
fn assert_start_fails(cluster: &mut Cluster, id: &str) {
    let before = small_files(cluster.node(id).data_dir());
    cluster.spawn(id);
    let status = eventually_some("the node exits", PATIENCE, || cluster.ended(id).ok_or(()));
    assert!(!status.success());
    assert!(small_files(cluster.node(id).data_dir()) == before, "the directory has changed");
}

#[test]
fn a_rolling_restart_changes_nothing_and_a_full_one_has_no_way_back() {
    let Some(earlier) = earlier_release() else { return };
    let mut cluster = start_release(&earlier);
    cluster.node("n1").put("cat", "meow").expect_status(204);

    cluster.stop("n1");
    set_program(&mut cluster, "n1", None);
    assert_start_fails(&mut cluster, "n1");
    cluster.node("n1").wait_for_log("Quorate 0.1 still runs on n2, n3");
    set_program(&mut cluster, "n1", Some(&earlier));
    cluster.start("n1");

    for id in IDS {
        cluster.stop(id);
        set_program(&mut cluster, id, None);
    }
    cluster.start_all();
    assert_eq!(cluster.node("n1").get("cat").text(), "meow");

    cluster.stop("n1");
    set_program(&mut cluster, "n1", Some(&earlier));
    assert_start_fails(&mut cluster, "n1");
}

#[test]
fn a_command_says_that_a_cluster_runs_the_earlier_release() {
    let Some(earlier) = earlier_release() else { return };
    let cluster = start_release(&earlier);
    let addr = cluster.node("n1").addr().to_string();
    for command in [&["status"][..], &["export"], &["ok-to-stop", "n1", "--wait"]] {
        let failed = run(&[command, &["--node", &addr]].concat());
        assert_ne!(failed.code, Some(0), "{failed:?}");
        assert!(failed.stderr.contains("runs Quorate 0.1"), "{failed:?}");
        assert!(!failed.stderr.contains("waiting"), "{failed:?}");
    }
}

#[test]
fn commands_pass_over_a_host_that_was_missed() {
    let Some(earlier) = earlier_release() else { return };
    let mut cluster = start_release(&earlier);
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.kill_all();
    for id in ["n2", "n3"] {
        set_program(&mut cluster, id, None);
        cluster.spawn(id);
    }
    eventually("n2 and n3 are ready", PATIENCE, || cluster.running().all(|node| node.is_ready()));
    cluster.spawn("n1");
    eventually("n1 responds", PATIENCE, || cluster.node("n1").answers());
    for (command, expected) in [(&["status"][..], "n1 "), (&["export", "--quick"], "meow")] {
        let done = run_in(cluster.folder(), command, &[]);
        assert!(done.code == Some(0) && done.stdout.contains(expected), "{done:?}");
    }
}
