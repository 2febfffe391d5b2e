//! `quorate ok-to-stop`. `scripts/check/guide.py` runs it with TLS and tokens.

use std::{fs, process::Command, thread};

use quorate_tests::{
    Cluster, Finished, Node, PATIENCE, eventually, eventually_some, free_ports, make_fifo, run_in,
    signal,
};
use rustix::process::Signal;

use crate::warnings::await_warning;

fn check(cluster: &Cluster, args: &str) -> Finished {
    let args: Vec<_> = ["ok-to-stop"].into_iter().chain(args.split(' ')).collect();
    run_in(cluster.folder(), &args, &[])
}

#[track_caller]
fn await_ok(cluster: &Cluster, id: &str) {
    let done = check(cluster, &format!("{id} --wait --timeout {}", PATIENCE.as_secs()));
    assert!(done.code == Some(0) && done.stdout.starts_with("ok to stop "), "{done:?}");
}

#[track_caller]
fn assert_objects(cluster: &Cluster, args: &str, text: &str) {
    let done = check(cluster, args);
    assert!(done.code == Some(1) && done.stdout.contains(text), "{done:?}");
}

/// Takes n1 through a shutdown, and checks that n2 cannot be spared from the signal until n1 is back.
fn n2_waits_for_a_restart_of_n1(mut cluster: Cluster) {
    await_ok(&cluster, "n2");
    assert!(signal(cluster.node("n1").pid(), Signal::TERM));
    eventually("n1 is draining", PATIENCE, || !cluster.node("n1").is_ready());
    assert_objects(&cluster, "n2", "n1 is not ready: the node is stopping");
    cluster.kill("n1");
    assert_objects(&cluster, "n2 --wait --timeout 1s", "n1 is down");
    await_ok(&cluster, "n1");

    let directory = cluster.folder().to_owned();
    let waiting = thread::spawn(move || run_in(&directory, &["ok-to-stop", "n2", "--wait"], &[]));
    cluster.spawn("n1");
    assert_eq!(waiting.join().unwrap().code, Some(0));
    cluster.kill("n2");
    for id in ["n1", "n3"] {
        cluster.node(id).request("PUT", "/kv/cat?consistency=quorum", id).expect_status(204);
    }
}

#[test]
fn a_node_is_needed_from_the_shutdown_of_another_until_its_return() {
    n2_waits_for_a_restart_of_n1(Cluster::of(3).field("shutdown_delay_s", 60).start());
}

#[test]
fn a_node_that_hangs_or_is_being_rebuilt_does_not_count() {
    let mut cluster = Cluster::of(3).start();
    cluster.pause("n3");
    assert_objects(&cluster, "n1", "\n  n3 ");
    cluster.kill("n2");
    fs::remove_dir_all(cluster.node("n2").data_dir()).unwrap();
    cluster.spawn("n2");
    eventually("n2 responds", PATIENCE, || cluster.node("n2").answers());
    assert_objects(&cluster, "n3", "n2 is not ready: waiting for the other replicas");
    cluster.resume("n3");
    await_ok(&cluster, "n1");
}

#[test]
fn mistakes_end_the_wait_at_once() {
    let cluster = Cluster::of(1).secret("0123456789abcdef0123456789abcdef").start();
    let secret = "--cluster-secret 0123456789abcdef0123456789abcdef";
    let unknown = check(&cluster, &format!("n1,n9 --wait {secret}"));
    assert!(
        unknown.code == Some(2) && unknown.stderr.contains("n9 is not a member"),
        "{unknown:?}"
    );
    let rejected = check(&cluster, "n1 --wait --operator-token wrong");
    assert!(rejected.code == Some(1) && rejected.stderr.contains("401"), "{rejected:?}");
    assert_objects(&cluster, &format!("n1 {secret}"), "If no node can be spared");
}

#[test]
fn a_host_with_the_majority_of_a_key_causes_a_warning_and_cannot_be_spared() {
    let ports = free_ports(3).into_iter();
    let addrs = [1, 1, 2].into_iter().zip(ports).map(|(it, port)| ([127, 0, 0, it], port).into());
    let cluster = Cluster::of(3).addrs(addrs.collect()).start();
    await_warning(cluster.node("n3"), "shared_host", "if 127.0.0.1 fails");
    await_ok(&cluster, "--host 127.0.0.2");
    assert_objects(&cluster, "--host 127.0.0.1", "not ok to stop n1 and n2:");
    assert_objects(&cluster, "n1 --host 127.0.0.2", "not ok to stop n1 and n3:");
    assert_eq!(check(&cluster, "--host 127.0.0.3 --wait").code, Some(2));
}

#[test]
#[ignore = "slow"]
fn a_node_is_checked_with_the_others_of_its_process() {
    let cluster = Cluster::of(6).nodes_per_process(2).start();
    await_ok(&cluster, "n1");
    // These two are in different groups, so only their neighbors make the check fail.
    let text = "not ok to stop n1, n2, n3 and n4:\n  n1 and n2 share a process";
    assert_objects(&cluster, "n1,n4", text);
}

fn hook(cluster: &Cluster, id: &'static str) -> thread::JoinHandle<Finished> {
    let directory = cluster.folder().to_owned();
    let args = ["ok-to-stop", "--wait", "--pre-stop"];
    thread::spawn(move || run_in(&directory, &args, &[("POD_NAME", id)]))
}

#[track_caller]
fn assert_gives_up(hook: thread::JoinHandle<Finished>, reason: &str) {
    let done = hook.join().unwrap();
    assert!(done.code == Some(1) && done.stdout.contains(reason), "{done:?}");
}

#[test]
#[ignore = "slow"]
fn hooks_take_turns_unless_the_whole_cluster_is_being_stopped() {
    let mut cluster = Cluster::of(3).start();
    // Announcements need a cluster that has enabled expiry.
    eventually("n2 sees the hook of n1", PATIENCE, || {
        assert_eq!(hook(&cluster, "n1").join().unwrap().code, Some(0));
        cluster.node("n2").request("GET", "/kv/%FFquorate/stopping/n1", "").status == 200
    });
    assert_objects(&cluster, "n2 --pre-stop", "not ok to stop n1 and n2");
    let second = hook(&cluster, "n2");
    cluster.kill("n1");
    cluster.start("n1");
    assert_eq!(second.join().unwrap().code, Some(0));

    cluster.kill("n2");
    for hook in ["n1", "n3"].map(|id| hook(&cluster, id)) {
        assert_gives_up(hook, "all other nodes are down or being stopped");
    }
}

#[test]
fn a_hook_gives_up_if_its_node_can_never_be_spared() {
    let cluster = Cluster::of(1).start();
    assert_gives_up(hook(&cluster, "n1"), "can never spare");
    assert_eq!(check(&cluster, "n1 n2 --pre-stop").code, Some(2));
}

/// Checks that every report shows the fault of n3's disk.
fn assert_n3_stores_nothing(mut cluster: Cluster, cause: &str) {
    await_warning(cluster.node("n1"), "disk_failed", cause);
    assert!(!cluster.node("n3").is_ready());
    assert_objects(&cluster, "n2", cause);
    cluster.kill("n2");
    eventually("status reports the outage", PATIENCE, || {
        let done = run_in(cluster.folder(), &["status", "--check"], &[]);
        done.code == Some(1) && (done.stdout + &done.stderr).contains("no key can be written")
    });
}

#[test]
fn a_node_whose_data_directory_is_deleted_does_not_count() {
    let cluster = Cluster::of(3).start();
    await_ok(&cluster, "n2");
    eventually("the directory is deleted", PATIENCE, || {
        fs::remove_dir_all(cluster.node("n3").data_dir()).is_ok()
    });
    assert_n3_stores_nothing(cluster, "has been deleted");
}

#[test]
#[ignore = "slow"]
fn a_node_reports_that_an_earlier_segment_is_deleted_and_gets_its_records_after_a_restart() {
    let mut cluster = Cluster::of(3).flag("--timeout=30s").start();
    await_ok(&cluster, "n2");
    let log = cluster.node("n3").data_dir().join("log");
    let [first, second] = [1, 2].map(|number| log.join(format!("{number:016x}.qlog")));
    let put = |key: &str, bytes| {
        let path = format!("/kv/{key}?w=all");
        cluster.node("n1").request("PUT", &path, vec![b'x'; bytes]).expect_status(204);
    };
    put("cat", 1);
    let mut keys = 0..100;
    while !second.exists() {
        put(&keys.next().unwrap().to_string(), 1 << 20);
    }
    fs::remove_file(first).unwrap();
    await_warning(cluster.node("n1"), "disk_failed", "0000000000000001.qlog");
    assert_objects(&cluster, "n2", "n3");
    assert!(cluster.node("n3").is_ready());

    cluster.stop("n3");
    cluster.start("n3");
    await_ok(&cluster, "n2");
    eventually("n3 has the record", PATIENCE, || cluster.node("n3").held_value("cat").is_some());
}

#[test]
#[cfg(target_os = "linux")]
fn a_node_whose_log_has_failed_does_not_count() {
    let mut cluster = Cluster::of(3).lay_out();
    let launcher = ["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"];
    cluster.launch_by("n3", launcher.map(str::to_owned).into());
    cluster.start_all();
    await_ok(&cluster, "n2");
    let pid = format!("--pid={}", cluster.node("n3").pid());
    assert!(Command::new("prlimit").args([&pid, "--fsize=1"]).status().unwrap().success());
    eventually("the log has failed", PATIENCE, || {
        let _ = cluster.node("n3").request("PUT", "/kv/cat", "black");
        !cluster.node("n3").is_ready()
    });
    assert_n3_stores_nothing(cluster, "(os error 27)");
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn an_idle_node_reports_that_its_disk_rejects_writes() {
    let cluster = Cluster::of(3).start();
    await_ok(&cluster, "n2");
    let [link, probe] = ["link", "probe"].map(|name| cluster.node("n3").data_dir().join(name));
    std::os::unix::fs::symlink("/dev/full", &link).unwrap();
    fs::rename(link, &probe).unwrap();
    await_warning(cluster.node("n1"), "disk_failed", "(os error 28)");
    fs::remove_file(probe).unwrap();
    await_ok(&cluster, "n2");
}

#[test]
fn a_node_acknowledges_no_write_while_its_data_directory_is_gone() {
    let cluster = Cluster::of(3).start();
    let first = cluster.node("n1");
    let dir = cluster.node("n3").data_dir();
    let all_store =
        || first.request("PUT", "/kv/cat?consistency=plain&w=all", "black").status == 204;
    await_ok(&cluster, "n2");
    fs::rename(dir, dir.with_extension("moved")).unwrap();
    await_warning(first, "disk_failed", "has been deleted");
    assert!(!all_store());
    first.put("dog", "brown").expect_status(204);
    fs::rename(dir.with_extension("moved"), dir).unwrap();
    eventually("n3 stores writes again", PATIENCE, all_store);
}

/// Blocks the probes of an idle node with a pipe that has no reader, and waits until the node notices that.
pub(crate) fn hang_probes(node: &Node) {
    let pipe = node.data_dir().join("pipe");
    make_fifo(&pipe);
    fs::rename(pipe, node.data_dir().join("probe")).unwrap();
    eventually("the disk counts as hung", PATIENCE, || {
        node.json("/cluster")["summary"]["warnings"].to_string().contains("disk_hung")
    });
}

/// Checks that SIGTERM ends the process of `id` after [`hang_probes`].
pub(crate) fn assert_ends_despite_hung_disk(mut cluster: Cluster, id: &str) {
    assert!(signal(cluster.node(id).pid(), Signal::TERM));
    let status = eventually_some("it exits", 2 * PATIENCE, || cluster.ended(id).ok_or("it runs"));
    assert_eq!(status.code(), Some(1));
    cluster.node(id).wait_for_log("because its disk hangs");
}

#[test]
#[ignore = "slow"]
fn an_idle_node_with_a_hung_disk_does_not_count_and_can_be_stopped() {
    let cluster = Cluster::of(3).start();
    await_ok(&cluster, "n2");
    hang_probes(cluster.node("n3"));
    await_warning(cluster.node("n1"), "disk_hung", "The disk of n3 hangs");
    assert_objects(&cluster, "n2", "n3");
    assert_ends_despite_hung_disk(cluster, "n3");
}
