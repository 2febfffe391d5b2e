//! Signals at any time between the start and the end of a node.

use std::{
    assert_matches, fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use quorate_tests::{
    Cluster, PATIENCE, can_mount, captured_output, copy_folder, eventually, eventually_some,
    exchange, make_fifo, program, signal,
};
use rustix::process::Signal;

/// A configuration that a node reads from a pipe, so that the test can send signals during the start.
struct SlowConfig {
    pipe: PathBuf,
    text: Vec<u8>,
}

impl SlowConfig {
    fn new(id: &str, cluster: &mut Cluster) -> Self {
        let addrs: Vec<_> =
            cluster.nodes().iter().map(|node| (node.id().to_owned(), node.addr())).collect();
        cluster.route(id, |peer| addrs.iter().find(|(other, _)| other == peer).unwrap().1);
        let pipe = cluster.folder().join(format!("nodes-of-{id}.json"));
        let text = fs::read(&pipe).unwrap();
        fs::remove_file(&pipe).unwrap();
        make_fifo(&pipe);
        Self { pipe, text }
    }

    /// Runs `act` while the node waits for its configuration, and then writes the configuration.
    fn during_start(&self, act: impl FnOnce()) {
        let mut writer = fs::File::options().write(true).open(&self.pipe).unwrap();
        act();
        // The node may have ended.
        drop(std::io::Write::write_all(&mut writer, &self.text));
    }
}

fn wait_for_success(cluster: &mut Cluster, id: &str) {
    let status =
        eventually_some("the node ends", PATIENCE, || cluster.ended(id).ok_or("it still runs"));
    assert!(status.success(), "{status}: {}", cluster.node(id).log());
}

#[test]
fn a_node_without_files_to_reload_ignores_sighup_and_logs_that() {
    let mut cluster = Cluster::of(1).start();
    assert!(signal(cluster.node("n1").pid(), Signal::HUP));
    eventually("the signal is logged", PATIENCE, || {
        cluster.node("n1").log().contains("nothing to read again")
    });
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.stop("n1");
}

#[test]
fn a_sighup_during_the_start_does_not_end_a_node() {
    let mut cluster = Cluster::of(1).lay_out();
    let config = SlowConfig::new("n1", &mut cluster);
    cluster.spawn("n1");
    let pid = cluster.node("n1").pid();
    config.during_start(|| assert!(signal(pid, Signal::HUP)));
    eventually("the node is ready", PATIENCE, || cluster.node("n1").is_ready());
    cluster.stop("n1");
}

#[test]
fn a_sigterm_during_the_start_ends_a_node_with_success() {
    let mut cluster = Cluster::of(1).lay_out();
    let config = SlowConfig::new("n1", &mut cluster);
    cluster.spawn("n1");
    let pid = cluster.node("n1").pid();
    config.during_start(|| {
        assert!(signal(pid, Signal::TERM));
        wait_for_success(&mut cluster, "n1");
    });
}

#[test]
fn after_a_sigterm_a_node_is_not_ready_and_serves_requests() {
    let mut cluster = Cluster::of(1).field("shutdown_delay_s", 600).start();
    assert!(signal(cluster.node("n1").pid(), Signal::TERM));
    let node = cluster.node("n1");
    eventually("the node is not ready", PATIENCE, || !node.is_ready());
    let put = b"PUT /kv/cat HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx";
    let written = exchange(node.addr(), put).unwrap().expect_status(204);
    assert_eq!(written.header("connection"), "close");
    node.request("GET", "/health", "").expect_status(200);
    // A second signal skips the shutdown delay.
    cluster.stop("n1");
}

#[test]
fn ctrl_c_ends_a_node_without_the_shutdown_delay() {
    let mut cluster = Cluster::of(1).field("shutdown_delay_s", 600).start();
    assert!(signal(cluster.node("n1").pid(), Signal::INT));
    wait_for_success(&mut cluster, "n1");
}

#[test]
fn a_sigterm_ends_a_node_that_restarts_for_a_new_incarnation() {
    let mut cluster = Cluster::of(3).option("--anti-entropy-interval", "200ms").start();
    cluster.stop("n2");
    let data_dir = cluster.node("n2").data_dir().to_path_buf();
    let old = cluster.folder().join("old");
    copy_folder(&data_dir, &old);
    cluster.start("n2");
    let known_progress =
        |cluster: &Cluster| cluster.node("n1").json("/debug/peers")["n2"]["progress"].as_u64();
    eventually("n2 has reported its progress", PATIENCE, || known_progress(&cluster).is_some());
    let before = known_progress(&cluster).unwrap();
    for i in 0..50 {
        cluster.node("n1").put(format!("cat{i}"), "meow").expect_status(204);
    }
    eventually("n1 knows the progress of n2", PATIENCE, || {
        known_progress(&cluster) >= Some(before + 50)
    });
    cluster.kill("n2");
    fs::remove_dir_all(&data_dir).unwrap();
    fs::rename(&old, &data_dir).unwrap();

    let config = SlowConfig::new("n2", &mut cluster);
    cluster.spawn("n2");
    let pid = cluster.node("n2").pid();
    config.during_start(|| {});
    // The node finds that its data is old, and reads the configuration again for its new incarnation.
    config.during_start(|| {
        assert!(signal(pid, Signal::TERM));
        wait_for_success(&mut cluster, "n2");
    });
}

#[test]
fn long_commands_stop_on_sigterm_as_process_one() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::of(1).start();
    for line in
        ["import -", "ok-to-stop n1 --wait", "get cat --wait=60s", "backup --follow archive"]
    {
        let mut command = Command::new("unshare");
        command.args(["--pid", "--kill-child"]).arg(program()).args(line.split(' '));
        let mut parent = command
            .current_dir(cluster.folder())
            .stdin(Stdio::piped())
            .stderr(captured_output())
            .spawn()
            .unwrap();
        // The kernel discards a signal that arrives before the handler is installed.
        let status = eventually_some(line, PATIENCE, || {
            let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.id()));
            if let Ok(pid) = children.unwrap_or_default().trim().parse() {
                let _ = signal(pid, Signal::TERM);
            }
            parent.try_wait().unwrap().ok_or("it still runs")
        });
        assert_matches!(status.code(), Some(0 | 143), "{line}: {status}");
    }
}
