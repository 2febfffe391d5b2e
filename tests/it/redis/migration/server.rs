//! A real Redis server next to a cluster. `QUORATE_MIGRATION_SERVER` selects another version, or Valkey.

use std::{
    env,
    net::SocketAddr,
    process::{Child, Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use quorate_tests::{
    Cluster, Finished, PATIENCE, eventually_some, free_ports,
    resp::{Connection, words},
    root, run_in, skip,
};
use tempfile::TempDir;

use crate::redis::cluster_of;

/// A process that is killed at the end of the test.
pub(super) struct Process(pub(super) Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) struct Redis {
    pub(super) addr: SocketAddr,
    _process: Process,
    pub(super) directory: TempDir,
}

impl Redis {
    /// Starts a server with options that are separated by spaces; `None` if none is installed.
    pub(super) fn start(options: &str) -> Option<Self> {
        let port = free_ports(1)[0];
        let directory = tempfile::tempdir().unwrap();
        let mut command =
            Command::new(env::var_os("QUORATE_MIGRATION_SERVER").unwrap_or("redis-server".into()));
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
        command.args(options.split_whitespace()).current_dir(&directory).stdout(Stdio::null());
        let Ok(child) = command.spawn() else {
            skip("redis-server is not installed");
            return None;
        };
        let redis =
            Self { addr: ([127, 0, 0, 1], port).into(), _process: Process(child), directory };
        drop(redis.connect());
        Some(redis)
    }

    pub(super) fn connect(&self) -> Connection {
        eventually_some("Redis listens", PATIENCE, || Connection::open(self.addr, PATIENCE))
    }

    pub(super) fn url(&self) -> String {
        format!("redis://{}", self.addr)
    }

    /// Runs a Lua statement for `i` from 1 to `count`.
    pub(super) fn repeat(&self, count: usize, statement: &str) {
        let reply =
            self.connect().call(&["EVAL", &format!("for i = 1, {count} do {statement} end"), "0"]);
        assert_eq!(reply.code(), "", "{reply}");
    }

    /// Repeats commands that are separated by `; ` until `during` returns, and runs them once before it starts.
    pub(super) fn while_running<T>(&self, lines: &str, during: impl FnOnce() -> T) -> T {
        let mut app = self.connect();
        let requests: Vec<_> = lines.split("; ").map(words).collect();
        app.pipeline(&requests);
        // A panic drops the sender too.
        let (_running, ended) = mpsc::channel::<()>();
        thread::spawn(move || {
            while ended.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                if requests.iter().any(|it| app.try_call(it).is_err()) {
                    return;
                }
            }
        });
        during()
    }

    /// A field of `INFO`.
    pub(super) fn info(&self, name: &str) -> Option<String> {
        let text = String::from_utf8(self.connect().run("INFO all").text.to_vec()).unwrap();
        text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned()))
    }

    /// Sets `maxmemory` to a percentage of the memory in use.
    pub(super) fn limit_memory(&self, percent: u64) {
        let used: u64 = self.info("used_memory").unwrap().parse().unwrap();
        self.connect().expect(&format!("CONFIG SET maxmemory {}", used * percent / 100), "+OK");
    }
}

/// Starts a server and a cluster of one node.
pub(super) fn pair(options: &str) -> Option<(Redis, Cluster)> {
    Some((Redis::start(options)?, cluster_of(1).field("redis_allow_flush", true).start()))
}

/// Runs a command whose arguments are separated by spaces, and checks its exit code. Returns all of its output. An import without
/// another mode merges.
#[track_caller]
pub(super) fn quorate(cluster: &Cluster, line: &str, code: i32) -> String {
    quorate_with(cluster, line, &[], code)
}

#[track_caller]
pub(super) fn quorate_with(
    cluster: &Cluster,
    line: &str,
    variables: &[(&str, &str)],
    code: i32,
) -> String {
    let is_copy = line.starts_with("import ")
        && !["--overwrite", "--follow", "--verify"].iter().any(|it| line.contains(it));
    let mode = if is_copy { " --merge" } else { "" };
    let line = format!("{line}{mode} --node {}", cluster.node("n1").addr());
    let Finished { code: actual, stdout, stderr } =
        run_in(root(), &line.split(' ').collect::<Vec<_>>(), variables);
    assert_eq!(actual, Some(code), "{line}: {stdout}{stderr}");
    stdout + &stderr
}

#[track_caller]
pub(super) fn assert_has(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "no {part:?} in {output}");
    }
}
