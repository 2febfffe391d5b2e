//! `quorate cluster kill` and `start`, and nodes that were restarted by hand.

use super::*;

impl ClusterProcess {
    /// Runs a subcommand of `quorate cluster`, and checks its exit code and a part of its output.
    #[track_caller]
    fn expect(&self, line: &str, code: i32, text: &str) {
        let args: Vec<_> = ["cluster"].into_iter().chain(line.split(' ')).collect();
        let done = run_in(self.folder.path(), &args, &[]);
        let output = if code == 0 { &done.stdout } else { &done.stderr };
        assert!(done.code == Some(code) && output.contains(text), "{line}: {done:?}");
    }

    /// Starts the founder at index `at` with `quorate serve`. It stops when its stdin is dropped.
    fn start_by_hand(&self, at: usize) -> Child {
        let child = Command::new(program())
            .args(["serve", "--exit-with-stdin", "--id", &format!("n{}", at + 1)])
            .current_dir(self.folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        eventually("the node is ready", PATIENCE, || {
            request(self.addrs[at], "GET", "/ready", b"").is_ok_and(|reply| reply.status == 200)
        });
        child
    }
}

#[test]
fn all_nodes_can_be_killed_and_started_again() {
    let cluster = ClusterProcess::start();
    request(cluster.addrs[0], "PUT", "/kv/cat", b"meow").unwrap().expect_status(204);
    cluster.expect("start n1", 0, "n1 is already running");
    cluster.expect("kill n9", 1, "no node n9; its nodes are n1, n2, n3");
    cluster.expect("start n9", 1, "no node n9");
    for (id, pid) in ["n1", "n2", "n3"].into_iter().zip(&cluster.nodes) {
        cluster.expect(&format!("kill {id}"), 0, "was killed");
        assert!(!is_running(*pid));
    }
    cluster.expect("kill n1", 1, "n1 is not running");
    cluster.expect("start n1", 0, "not ready yet");
    cluster.expect("start n2", 0, "n2 is r");
    cluster.expect("start n3", 0, "n3 is ready");
    let found = request(cluster.addrs[2], "GET", "/kv/cat", b"").unwrap();
    assert_eq!(found.expect_status(200).body, b"meow");
    assert_eq!(children(cluster.child.id()).len(), 3);
}

#[test]
fn an_added_node_can_be_restarted_and_a_removed_one_cannot() {
    let cluster = ClusterProcess::start();
    cluster.expect("add", 0, "n4 is running");
    cluster.expect("remove n1", 0, "n1 has left, and is stopped");
    assert!(!is_running(cluster.nodes[0]));
    cluster.expect("start n1", 1, "because it was removed");
    cluster.expect("kill n1", 1, "because it was removed");
    cluster.expect("kill n4", 0, "was killed");
    cluster.expect("start n4", 0, "n4 is ready");

    cluster.expect("kill n4", 0, "was killed");
    let data_dir = cluster.folder.path().join("data/n4");
    fs::remove_dir_all(&data_dir).unwrap();
    cluster.expect("start n4", 0, "n4 is r");
    assert!(data_dir.join("quorate.log").exists());
}

#[test]
fn a_node_that_cannot_start_is_reported_and_the_cluster_keeps_running() {
    let cluster = ClusterProcess::start();
    cluster.expect("kill n2", 0, "was killed");
    let taken = TcpListener::bind(cluster.addrs[1]).unwrap();
    cluster.expect("start n2", 1, "in use");
    drop(taken);
    cluster.expect("start n2", 0, "n2 is ready");
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_started_by_hand_can_be_killed_but_remove_does_not_claim_to_stop_it() {
    let cluster = ClusterProcess::start();
    cluster.expect("kill n2", 0, "was killed");
    let mut first = cluster.start_by_hand(1);
    cluster.expect("start n2", 0, "already running");
    cluster.expect("kill n2", 0, "was killed");
    assert_eq!(first.wait().unwrap().code(), None, "it was ended by a signal");

    let mut second = cluster.start_by_hand(1);
    cluster.expect("add", 0, "n4 is running");
    cluster.expect("remove n2", 0, "n2 has left, but is still running");
    assert!(second.try_wait().unwrap().is_none());
    drop(second.stdin.take());
    second.wait().unwrap();
}

#[test]
fn the_socket_works_at_a_long_path_and_after_the_cluster_was_killed() {
    let folder = tempfile::Builder::new().prefix(&"long".repeat(30)).tempdir().unwrap();
    let data_dir = folder.path().join("data");
    let mut cluster = ClusterProcess::start_in(folder, three_ports(), 3);
    cluster.expect("kill n1 --data-dir elsewhere", 1, "no cluster is running in elsewhere");
    cluster.child.kill().unwrap();
    cluster.child.wait().unwrap();
    cluster.wait_for_nodes_to_end();
    cluster.expect("kill n1", 1, "no cluster is running in data");
    cluster.expect("start n1", 1, "no cluster is running in data");

    let folder = std::mem::replace(&mut cluster.folder, tempfile::tempdir().unwrap());
    let mut again = ClusterProcess::start_in(folder, cluster.addrs[0].port(), 3);
    again.expect(&format!("kill n1 --data-dir {}", data_dir.display()), 0, "was killed");
    again.expect("start n1", 0, "n1 is ready");
    let nodes = children(again.child.id());
    assert!(signal(again.child.id(), Signal::INT));
    assert!(again.child.wait().unwrap().success());
    assert!(!nodes.into_iter().any(is_running), "the restarted node stops too");
    assert!(!data_dir.join("cluster.sock").exists());
}
