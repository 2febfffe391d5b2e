//! A private `redis-server` on a Unix socket.

use std::{
    env,
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixStream,
    process::{Child, Command, Stdio},
    time::Duration,
};

use bytes::Bytes;
use tempfile::TempDir;

use crate::frame::{Frame, multibulk, words};

pub(super) struct Server {
    connection: BufReader<UnixStream>,
    _process: Process,
    _directory: TempDir,
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Server {
    /// Starts a server. If Redis 7.0 is not installed, panics with `CI=true` and otherwise returns
    /// `None`.
    pub(super) fn start() -> Option<Self> {
        let binary = env::var_os("QUORATE_REDIS_SERVER").unwrap_or("redis-server".into());
        let version = Command::new(&binary).arg("--version").output();
        if !version.is_ok_and(|it| String::from_utf8_lossy(&it.stdout).contains(" v=7.0.")) {
            let reason = "redis-server 7.0 is missing; install it, or set QUORATE_REDIS_SERVER";
            let is_ci = env::var_os("CI").is_some_and(|ci| ci == "true");
            assert!(!is_ci, "cannot skip with CI=true: {reason}");
            eprintln!("skipped: {reason}");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new(binary);
        command.args(["--port", "0", "--unixsocket", "socket", "--save", ""]);
        // Quorate's limit for strings.
        command.args(["--proto-max-bulk-len", "8mb"]);
        // In this encoding, Redis keeps the order of fields, and scans everything at once.
        command.args(["--hash-max-listpack-value", "1mb", "--zset-max-listpack-value", "1mb"]);
        command.current_dir(&directory).stdout(Stdio::piped());
        let mut process = Process(command.spawn().unwrap());
        let mut log = BufReader::new(process.0.stdout.as_mut().unwrap()).lines();
        let is_ready = log.any(|line| line.unwrap().to_lowercase().contains("ready to accept"));
        assert!(is_ready, "redis-server has exited during startup");
        let stream = UnixStream::connect(directory.path().join("socket")).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        Some(Self { connection: BufReader::new(stream), _process: process, _directory: directory })
    }

    pub(super) fn pipeline(&mut self, requests: &[Vec<Bytes>]) -> Vec<Frame> {
        let bytes: Vec<_> = requests.iter().map(|request| multibulk(request)).collect();
        self.send(&bytes.concat(), requests.len())
    }

    pub(super) fn run(&mut self, line: &str) -> Frame {
        self.pipeline(&[words(line)]).remove(0)
    }

    pub(super) fn send(&mut self, bytes: &[u8], replies: usize) -> Vec<Frame> {
        self.connection.get_mut().write_all(bytes).unwrap();
        (0..replies).map(|_| Frame::read(&mut self.connection)).collect()
    }
}
