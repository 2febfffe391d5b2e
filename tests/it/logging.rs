//! A node keeps working if its log cannot be written.

use std::{
    fs::{self, File, OpenOptions},
    io::{Read, Write},
    net::TcpStream,
    path::Path,
};

use quorate_tests::{
    Cluster, Node, PATIENCE, ReservedCore, eventually, eventually_some, make_fifo, request_with,
};

/// The log lines of so many connections do not fit into the smallest pipe.
const LINES: usize = 200;

/// Three nodes, with the stderr of n1 in the file `to`.
fn three_with_stderr_of_n1(to: &str) -> Cluster {
    let mut cluster = Cluster::of(3).option("--log", "debug").lay_out();
    let redirect = format!("exec \"$@\" 2>'{to}'");
    cluster.launch_by("n1", ["sh", "-c", &redirect, "sh"].map(str::to_owned).into());
    cluster.start_all();
    cluster
}

/// Creates a named pipe with a capacity of 4 KiB on Linux, and opens it for reading.
fn pipe(path: &Path) -> File {
    make_fifo(path);
    // Opening only one end would block until the other one is opened.
    let pipe = OpenOptions::new().read(true).write(true).open(path).unwrap();
    #[cfg(target_os = "linux")]
    rustix::pipe::fcntl_setpipe_size(&pipe, 4096).unwrap();
    pipe
}

/// Sends invalid requests on many connections. The node logs a line for each.
fn cause_log_lines(node: &Node) {
    for _ in 0..LINES {
        let mut stream = TcpStream::connect(node.addr()).unwrap();
        stream.write_all(b"this is no request\r\n\r\n").unwrap();
        drop(stream.read_to_end(&mut Vec::new()));
    }
}

fn dropped_lines(node: &Node) -> u64 {
    let metrics = node.request("GET", "/metrics", "").expect_status(200);
    let name = "quorate_log_dropped_lines_total ";
    let line = metrics.text().lines().find_map(|line| line.strip_prefix(name).map(str::to_owned));
    line.expect("the metric exists").parse().unwrap()
}

/// Checks that n1 drops log lines, serves requests, and notices that a peer goes down and comes back.
fn assert_works(cluster: &mut Cluster) {
    cause_log_lines(cluster.node("n1"));
    eventually("lines are dropped", PATIENCE, || dropped_lines(cluster.node("n1")) > 0);
    let peer = |cluster: &Cluster| cluster.node("n1").json("/debug/peers")["n2"]["state"].clone();
    cluster.kill("n2");
    eventually("n1 sees that n2 is down", PATIENCE, || peer(cluster) == "down");
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.start("n2");
    eventually("n1 sees that n2 is up", PATIENCE, || peer(cluster) == "up");
    assert_eq!(cluster.node("n1").get("cat").expect_status(200).body, b"meow");
}

#[test]
fn a_node_works_with_a_closed_stderr() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("stderr");
    let reader = pipe(&path);
    let mut cluster = three_with_stderr_of_n1(path.to_str().unwrap());
    drop(reader);
    assert_works(&mut cluster);
    cluster.stop("n1");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn a_node_works_with_its_stderr_on_a_full_disk() {
    let mut cluster = three_with_stderr_of_n1("/dev/full");
    assert_works(&mut cluster);
    cluster.stop("n1");
}

#[test]
#[ignore = "slow"]
fn a_node_works_if_its_stderr_is_not_read_and_later_logs_how_many_lines_it_dropped() {
    let _core = ReservedCore::wait();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("stderr");
    let mut reader = pipe(&path);
    let mut cluster = three_with_stderr_of_n1(path.to_str().unwrap());
    // The node's queue of log lines fills up first.
    eventually("the queue is full", PATIENCE, || {
        cause_log_lines(cluster.node("n1"));
        dropped_lines(cluster.node("n1")) > 0
    });
    assert_works(&mut cluster);
    let mut log = Vec::new();
    eventually_some("the log has the number of dropped lines", PATIENCE, || {
        let mut buffer = [0; 4096];
        let read = reader.read(&mut buffer).unwrap();
        log.extend_from_slice(&buffer[..read]);
        let text = String::from_utf8_lossy(&log);
        if text.contains("log lines were dropped") { Ok(()) } else { Err("not yet") }
    });
    cluster.stop("n1");
}

#[test]
fn the_error_of_a_node_that_cannot_start_is_printed_even_with_logging_off() {
    let cluster = Cluster::of(1).lay_out();
    let config = cluster.folder().join("nodes.json");
    fs::write(cluster.folder().join("file"), "").unwrap();
    let finished = quorate_tests::run_in(
        cluster.folder(),
        &["serve", "--log", "off", "--id", "n1", "--data-dir", "file", "--config"]
            .into_iter()
            .chain(config.to_str())
            .collect::<Vec<_>>(),
        &[],
    );
    assert_eq!(finished.code, Some(1), "{finished:?}");
    assert!(finished.stderr.contains("cannot use the data folder file"), "{finished:?}");
}

#[test]
fn the_trace_of_a_request_is_in_the_log_of_every_node_that_served_it() {
    let cluster = Cluster::of(3).option("--log", "debug").start();
    let trace = |number: u8| format!("4bf92f3577b34da6a3ce929d0e0e47{number:02x}");
    let send = |method, number| {
        let parent = format!("00-{}-00f067aa0ba902b7-01", trace(number));
        let header = format!("traceparent: {parent}");
        let addr = cluster.node("n1").addr();
        request_with(addr, method, "/kv/cat", &[&header], b"meow").unwrap();
    };
    send("PUT", 1);
    for node in cluster.nodes() {
        eventually("the trace is in the log", PATIENCE, || node.log().contains(&trace(1)));
    }
    send("GET", 2);
    let logs = || cluster.nodes().iter().filter(|node| node.log().contains(&trace(2))).count();
    eventually("the trace is in the logs of the two replicas that were asked", PATIENCE, || {
        logs() >= 2
    });
}
