use std::{
    fs::{self, File},
    net::{SocketAddr, TcpListener},
    path::Path,
    process::{Child, Command, Stdio},
};

use quorate_tests::{
    Finished, PATIENCE, eventually, eventually_some, free_ports, program, request, run_in, signal,
};
use rustix::process::Signal;
use tempfile::TempDir;

mod kill_and_start;

/// A running `quorate cluster`.
struct ClusterProcess {
    child: Child,
    addrs: [SocketAddr; 3],
    nodes: Vec<u32>,
    folder: TempDir,
}

impl ClusterProcess {
    fn start() -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), three_ports(), 3)
    }

    /// Starts a cluster that has so many nodes.
    fn start_in(folder: TempDir, base_port: u16, count: usize) -> Self {
        let output = File::create(folder.path().join("output")).unwrap();
        let mut child = Command::new(program())
            .args(["cluster", "--base-port", &base_port.to_string()])
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap();
        let addrs = [0, 1, 2].map(|i| ([127, 0, 0, 1], base_port + i).into());
        eventually("all nodes are ready", PATIENCE, || {
            assert!(child.try_wait().unwrap().is_none(), "{}", read(folder.path()));
            read(folder.path()).contains(&format!("all {count} nodes are ready"))
        });
        let nodes = children(child.id());
        assert_eq!(nodes.len(), count, "each node has a process");
        Self { child, addrs, nodes, folder }
    }

    fn output(&self) -> String {
        read(self.folder.path())
    }

    fn wait_for_nodes_to_end(&self) {
        eventually("all nodes have ended", PATIENCE, || {
            !self.nodes.iter().any(|&pid| is_running(pid))
        });
    }
}

impl Drop for ClusterProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn read(folder: &Path) -> String {
    String::from_utf8_lossy(&fs::read(folder.join("output")).unwrap()).into_owned()
}

/// The first of three consecutive free ports. No other test gets the next one either, which `cluster add` takes.
fn three_ports() -> u16 {
    eventually_some("three consecutive ports", PATIENCE, || {
        let ports = free_ports(4);
        let are_consecutive = ports.windows(2).all(|pair| pair[1] == pair[0] + 1);
        if are_consecutive { Ok(ports[0]) } else { Err(ports) }
    })
}

fn children(pid: u32) -> Vec<u32> {
    let mut children = Vec::new();
    for task in fs::read_dir(format!("/proc/{pid}/task")).unwrap() {
        let list = fs::read_to_string(task.unwrap().path().join("children")).unwrap();
        children.extend(list.split_whitespace().map(|pid| pid.parse::<u32>().unwrap()));
    }
    children
}

/// Whether a process exists and is not a zombie.
fn is_running(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_cluster_serves_requests_and_ctrl_c_ends_all_nodes() {
    let mut cluster = ClusterProcess::start();
    let [n1, n2, n3] = cluster.addrs;
    request(n1, "PUT", "/kv/cat", b"meow").unwrap().expect_status(204);
    for addr in [n2, n3] {
        assert_eq!(request(addr, "GET", "/kv/cat", b"").unwrap().expect_status(200).body, b"meow");
    }
    let output = cluster.output();
    let lines: Vec<_> = output.lines().collect();
    assert_eq!(lines.len(), 4, "{output}");
    assert_eq!(lines[1], format!("http://{n1} http://{n2} http://{n3}"));
    let data = cluster.folder.path().join("data");
    assert!(lines[2].ends_with(data.canonicalize().unwrap().to_str().unwrap()), "{output}");
    let log = fs::read_to_string(data.join("n2/quorate.log")).unwrap();
    assert!(log.contains(&format!("n2 listening on http://{n2}")), "{log}");

    // The last line is a command for a shell in the same folder.
    let copied =
        Command::new("sh").args(["-c", lines[3]]).current_dir(cluster.folder.path()).output();
    let copied: Finished = copied.unwrap().into();
    assert_eq!(copied.code, Some(0), "{copied:?}");
    assert!(copied.stdout.starts_with("meowAll 3 nodes are up"), "{copied:?}");

    assert!(signal(cluster.child.id(), Signal::INT));
    let status = eventually_some("the cluster ends", PATIENCE, || {
        cluster.child.try_wait().unwrap().ok_or("it still runs")
    });
    assert_eq!(status.code(), Some(0), "{}", cluster.output());
    assert!(!cluster.nodes.iter().any(|&pid| is_running(pid)), "nodes end before the command");
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn a_node_is_added_and_removed_and_the_present_ones_start_again() {
    let mut cluster = ClusterProcess::start();
    let addrs = cluster.addrs;
    request(addrs[0], "PUT", "/kv/cat", b"meow").unwrap().expect_status(204);
    let call = |cluster: &ClusterProcess, args: &[&str]| {
        let done = run_in(cluster.folder.path(), &[&["cluster"], args].concat(), &[]);
        assert_eq!(done.code, Some(0), "{args:?}: {done:?}");
        done.stdout
    };
    let added = call(&cluster, &["add"]);
    assert!(added.contains("n1, n2, n3, n4"), "{added}");
    let removed = call(&cluster, &["remove", "n1"]);
    assert!(removed.contains("n1 has left"), "{removed}");
    eventually("n1 is stopped", PATIENCE, || children(cluster.child.id()).len() == 3);

    assert!(signal(cluster.child.id(), Signal::INT));
    eventually("the cluster ends", PATIENCE, || cluster.child.try_wait().unwrap().is_some());
    let folder = std::mem::replace(&mut cluster.folder, tempfile::tempdir().unwrap());
    let again = ClusterProcess::start_in(folder, addrs[0].port(), 3);
    assert_eq!(request(addrs[1], "GET", "/kv/cat", b"").unwrap().expect_status(200).body, b"meow");
    assert!(request(addrs[0], "GET", "/health", b"").is_err(), "{}", again.output());

    for founder in ["n2", "n3"] {
        call(&again, &["add"]);
        call(&again, &["remove", founder]);
    }
    let added = call(&again, &["add"]);
    assert!(added.contains("n4, n5, n6, n7"), "without any node of nodes.json: {added}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn nodes_end_if_the_cluster_command_is_killed() {
    let mut cluster = ClusterProcess::start();
    cluster.child.kill().unwrap();
    cluster.child.wait().unwrap();
    cluster.wait_for_nodes_to_end();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_node_that_dies_is_reported_with_the_command_that_starts_it_again() {
    let cluster = ClusterProcess::start();
    assert!(signal(cluster.nodes[1], Signal::KILL));
    let command = eventually_some("the end of the node is reported", PATIENCE, || {
        let output = cluster.output();
        let command = output.split_once("start it again with: ").map(|(_, rest)| rest.to_owned());
        command.filter(|command| command.ends_with('\n')).ok_or(output)
    });
    assert_eq!(children(cluster.child.id()).len(), 2, "{}", cluster.output());
    request(cluster.addrs[0], "PUT", "/kv/cat", b"meow").unwrap().expect_status(204);

    // The node ends with the pipe, and so with this test.
    let mut again = Command::new("sh")
        .args(["-c", &format!("exec {} --exit-with-stdin", command.trim())])
        .current_dir(cluster.folder.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    eventually("the node is ready again", PATIENCE, || {
        request(cluster.addrs[1], "GET", "/ready", b"").is_ok_and(|reply| reply.status == 200)
    });
    drop(again.stdin.take());
    assert!(again.wait().unwrap().success());
}

#[test]
fn a_port_in_use_is_reported_before_any_node_starts() {
    let folder = tempfile::tempdir().unwrap();
    let base_port = three_ports();
    let taken = TcpListener::bind(("127.0.0.1", base_port + 1)).unwrap();
    let finished = run_in(folder.path(), &["cluster", "--base-port", &base_port.to_string()], &[]);
    assert_eq!(finished.code, Some(1), "{finished:?}");
    assert!(finished.stderr.contains(&format!("port {} is taken", base_port + 1)), "{finished:?}");
    assert!(finished.stderr.contains("--base-port"), "{finished:?}");
    assert!(!folder.path().join("data").exists(), "no node was started");
    drop(taken);
}

#[test]
fn a_node_that_cannot_start_ends_the_cluster_with_its_error() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("data")).unwrap();
    fs::write(folder.path().join("data/n2"), "a file where a folder should be").unwrap();
    let base_port = three_ports();
    let finished = run_in(folder.path(), &["cluster", "--base-port", &base_port.to_string()], &[]);
    assert_eq!(finished.code, Some(1), "{finished:?}");
    assert!(finished.stderr.contains("n2 could not start"), "{finished:?}");
    assert!(finished.stderr.contains("n2 | "), "the node's log is shown: {finished:?}");
}

#[test]
fn show_logs_prints_the_logs_of_the_nodes_at_the_chosen_level() {
    let folder = tempfile::tempdir().unwrap();
    let output = File::create(folder.path().join("output")).unwrap();
    let mut child = Command::new(program())
        .args(["--log", "debug", "cluster", "--show-logs", "--nodes", "1", "--base-port"])
        .arg(free_ports(1)[0].to_string())
        .current_dir(folder.path())
        .stdin(Stdio::null())
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .spawn()
        .unwrap();
    eventually("the node is ready", PATIENCE, || read(folder.path()).contains("all 1 nodes"));
    let logs = read(folder.path());
    assert!(logs.contains("n1 | n1 listening on") && logs.contains("DEBUG"), "{logs}");
    assert!(!folder.path().join("data/n1/quorate.log").exists());
    assert!(signal(child.id(), Signal::TERM));
    assert!(child.wait().unwrap().success());
}
