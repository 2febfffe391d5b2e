use std::{
    fs::{self, File},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{
    PATIENCE, Reply, eventually, eventually_some, free_ports, log::show_last_lines, program,
    request_with, resp::Connection, signal,
};

/// A node of a [`Cluster`](crate::Cluster), running or not.
#[derive(Debug)]
pub struct Node {
    id: String,
    addr: SocketAddr,
    /// The addresses for peers and for operators, if they differ from `addr`.
    separate: Option<[SocketAddr; 2]>,
    redis_addr: Option<SocketAddr>,
    config: PathBuf,
    data_dir: PathBuf,
    log: PathBuf,
    options: Vec<String>,
    own_options: Vec<String>,
    secret: Option<String>,
    launcher: Vec<String>,
    /// The nodes that its process runs. Empty if it runs in the process of another node.
    process_nodes: Vec<String>,
    child: Option<Child>,
}

impl Node {
    pub(crate) fn new(id: &str, addr: SocketAddr, folder: &Path, options: &[String]) -> Self {
        Self {
            id: id.to_owned(),
            addr,
            separate: None,
            redis_addr: None,
            config: folder.join("nodes.json"),
            data_dir: folder.join(id),
            log: folder.join(format!("{id}.log")),
            options: options.to_vec(),
            own_options: Vec::new(),
            secret: None,
            launcher: Vec::new(),
            process_nodes: vec![id.to_owned()],
            child: None,
        }
    }

    /// The id of the node.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The address that the node listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The address at which the node serves peers.
    #[must_use]
    pub fn peer_addr(&self) -> SocketAddr {
        self.separate.map_or(self.addr, |[peer_addr, _]| peer_addr)
    }

    /// The address at which the node serves operators.
    #[must_use]
    pub fn admin_addr(&self) -> SocketAddr {
        self.separate.map_or(self.addr, |[_, admin_addr]| admin_addr)
    }

    /// Records the addresses for peers and for operators that the node's configuration has.
    pub(crate) fn set_separate_addrs(&mut self, addrs: [SocketAddr; 2]) {
        self.separate = Some(addrs);
    }

    /// Chooses a free port for the node's Redis listener, and returns its address.
    pub(crate) fn choose_redis_addr(&mut self) -> SocketAddr {
        *self.redis_addr.insert(SocketAddr::new(self.addr.ip(), free_ports(1)[0]))
    }

    /// The address at which the node serves Redis clients.
    ///
    /// # Panics
    /// Unless the cluster was built with [`Builder::redis`](crate::Builder::redis).
    #[must_use]
    pub fn redis_addr(&self) -> SocketAddr {
        self.redis_addr.expect("the node has a Redis listener")
    }

    /// Connects to the node's Redis listener.
    ///
    /// # Errors
    /// If the connection is refused.
    pub fn try_redis(&self) -> io::Result<Connection> {
        // The read timeout must exceed a command's deadline, which is 123 s in the tests with the highest `timeout_ms`.
        Connection::open(self.redis_addr(), 5 * PATIENCE)
    }

    /// Like [`try_redis`](Self::try_redis), but panics on failure.
    ///
    /// # Panics
    /// If the connection is refused.
    #[must_use]
    #[track_caller]
    pub fn redis(&self) -> Connection {
        self.try_redis().expect("the node accepts Redis connections")
    }

    /// The node's data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The node's log output so far, across all restarts.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Waits until the log contains `text`. The node logs from a background thread, so a line may
    /// appear only after the effects of the event are visible.
    ///
    /// # Panics
    /// If it does not appear.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        eventually(&format!("{} logs {text:?}", self.id), PATIENCE, || self.log().contains(text));
    }

    /// Sends a request, with the cluster secret if there is one. The path is sent verbatim, to the
    /// address that serves it.
    ///
    /// # Errors
    /// If the node does not respond.
    pub fn try_request(&self, method: &str, path: &str, body: &[u8]) -> io::Result<Reply> {
        let first = self.secret.as_ref().and_then(|secret| secret.split_whitespace().next());
        let header = first.map(|secret| format!("Authorization: Bearer {secret}"));
        let addr = match path.split(['/', '?']).nth(1) {
            Some("admin" | "debug" | "metrics") => self.admin_addr(),
            Some("internal") => self.peer_addr(),
            _ => self.addr,
        };
        request_with(addr, method, path, header.as_deref().as_slice(), body)
    }

    /// Sets the cluster secret, or two separated by a space, in the node's environment.
    pub(crate) fn give_secret(&mut self, secret: &str) {
        self.secret = Some(secret.to_owned());
    }

    pub(crate) fn drop_flag(&mut self, flag: &str) {
        self.options.retain(|option| option != flag);
    }

    /// Sets command-line options for this node only.
    pub(crate) fn give_options(&mut self, options: &[String]) {
        self.own_options = options.to_vec();
    }

    /// Makes `other` run in the process of this node.
    pub(crate) fn host(&mut self, other: &mut Self) {
        self.process_nodes.append(&mut other.process_nodes);
    }

    pub(crate) const fn has_own_process(&self) -> bool {
        !self.process_nodes.is_empty()
    }

    /// Sets a wrapper command that starts the node.
    pub(crate) fn launch_by(&mut self, launcher: Vec<String>) {
        self.launcher = launcher;
    }

    /// Sets the address on which the node listens after its next start.
    pub(crate) fn move_to(&mut self, addr: SocketAddr) {
        self.addr = addr;
    }

    /// Sets the configuration file of the node, instead of the cluster's nodes.json.
    pub(crate) fn configure(&mut self, config: PathBuf) {
        self.config = config;
    }

    /// Like [`try_request`](Self::try_request), but panics on failure.
    ///
    /// # Panics
    /// If the node does not respond.
    #[track_caller]
    pub fn request(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Reply {
        self.try_request(method, path, body.as_ref())
            .unwrap_or_else(|error| panic!("{}: {method} {path}: {error}", self.id))
    }

    /// Stores a value.
    #[track_caller]
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Reply {
        self.request("PUT", &kv(key), value)
    }

    /// Reads a value.
    #[track_caller]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Reply {
        self.request("GET", &kv(key), "")
    }

    /// Deletes a value.
    #[track_caller]
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Reply {
        self.request("DELETE", &kv(key), "")
    }

    /// Writes a value, or a tombstone for `None`, directly to this node without replicating it. All
    /// records written this way have the same version.
    ///
    /// # Panics
    /// If the node rejects the write.
    #[track_caller]
    pub fn plant(&self, key: &str, value: Option<&str>) {
        let ts = 1_700_000_000_000_u64 << 16;
        let mut record = json!({ "key": key, "ts": ts, "writer_id": "n9" });
        match value {
            Some(value) => record["value"] = BASE64_STANDARD.encode(value).into(),
            None => record["deleted"] = true.into(),
        }
        let body = json!({ "record": record }).to_string();
        let result = self.request("POST", "/internal/put", body).expect_status(200).json();
        assert!(result.get("below").is_none(), "{} has rejected {key}: {result}", self.id);
    }

    /// Sends a GET request and parses the response as JSON.
    ///
    /// # Panics
    /// Unless the response is a `200` with a JSON body.
    #[track_caller]
    pub fn json(&self, path: &str) -> Value {
        self.request("GET", path, "").expect_status(200).json()
    }

    /// Sends a request and parses the response as JSON.
    ///
    /// # Errors
    /// If there is no response, or it is not a `200` with a JSON body.
    pub fn try_json(&self, method: &str, path: &str, body: &[u8]) -> io::Result<Value> {
        let reply = self.try_request(method, path, body)?;
        match reply.status {
            200 => Ok(serde_json::from_slice(&reply.body)?),
            status => Err(io::Error::other(format!("{path} returned {status}: {}", reply.text()))),
        }
    }

    /// Reads the key's record or tombstone from this node's local store.
    ///
    /// # Panics
    /// If the request fails.
    #[track_caller]
    pub fn held(&self, key: impl AsRef<[u8]>) -> Option<Value> {
        self.try_held(key).unwrap_or_else(|error| panic!("{}: {error}", self.id))
    }

    /// Reads the key's record or tombstone from this node's local store.
    ///
    /// # Errors
    /// If the request fails.
    pub fn try_held(&self, key: impl AsRef<[u8]>) -> io::Result<Option<Value>> {
        let key = match std::str::from_utf8(key.as_ref()) {
            Ok(text) => json!({ "key": text }),
            Err(_) => json!({ "key_base64": BASE64_STANDARD.encode(key) }),
        };
        let mut answer = self.try_json("POST", "/internal/get", key.to_string().as_bytes())?;
        let found = answer["found"].as_bool();
        let found = found.ok_or_else(|| io::Error::other("the answer has no `found`"))?;
        Ok(found.then(|| answer["record"].take()))
    }

    /// Reads the key's value from this node's local store; `None` if the key is missing or deleted.
    ///
    /// # Panics
    /// If the request fails.
    #[track_caller]
    pub fn held_value(&self, key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        let record = self.held(key)?;
        let value = record["value"].as_str().unwrap_or_default();
        let live = record["deleted"] != json!(true);
        live.then(|| BASE64_STANDARD.decode(value).expect("values are base64"))
    }

    /// The number of hints on this node.
    ///
    /// # Panics
    /// If the request fails.
    #[track_caller]
    pub fn hints(&self) -> u64 {
        self.try_hints().unwrap_or_else(|error| panic!("{}: {error}", self.id))
    }

    /// The number of hints on this node.
    ///
    /// # Errors
    /// If the request fails.
    pub fn try_hints(&self) -> io::Result<u64> {
        let page = self.try_json("GET", "/debug/hints", b"")?;
        page["count"].as_u64().ok_or_else(|| io::Error::other("the answer has no `count`"))
    }

    /// Whether the node responds to requests, even if it is not ready.
    #[must_use]
    pub fn answers(&self) -> bool {
        self.try_request("GET", "/health", b"").is_ok()
    }

    /// Whether the node reports that it is ready.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.try_request("GET", "/ready?strict=true", b"").is_ok_and(|reply| reply.status == 200)
    }

    /// Starts a second process with this node's id, on a free port and with its data in `data_dir`.
    /// Dropping the returned value kills the process.
    #[must_use]
    pub fn start_second(&self, data_dir: &Path) -> Self {
        self.start_second_at(SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0])), data_dir)
    }

    /// Like [`start_second`](Self::start_second), but the process listens on `addr`.
    #[must_use]
    pub fn start_second_at(&self, addr: SocketAddr, data_dir: &Path) -> Self {
        let mut second = Self {
            id: self.id.clone(),
            addr,
            separate: None,
            redis_addr: None,
            config: self.config.clone(),
            data_dir: data_dir.to_owned(),
            log: data_dir.with_extension("second.log"),
            options: self.options.clone(),
            own_options: vec!["--listen".to_owned(), addr.to_string()],
            secret: self.secret.clone(),
            launcher: Vec::new(),
            process_nodes: vec![self.id.clone()],
            child: None,
        };
        second.spawn();
        second
    }

    /// Whether the node has a process, running or suspended.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// The node's process id.
    ///
    /// # Panics
    /// If the node is not running.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node runs").id()
    }

    pub(crate) fn spawn(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.id);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .expect("the log file can be opened");
        let mut command = match self.launcher.split_first() {
            None => Command::new(program()),
            Some((launcher, args)) => {
                let mut command = Command::new(launcher);
                command.args(args).arg(program());
                command
            }
        };
        let data_dir = match self.process_nodes.len() {
            1 => self.data_dir.clone(),
            _ => self.data_dir.with_file_name("{id}"),
        };
        let child = command
            .args(["serve", "--exit-with-stdin", "--id", &self.process_nodes.join(","), "--config"])
            .arg(&self.config)
            .arg("--data-dir")
            .arg(data_dir)
            .args(&self.options)
            .args(&self.own_options)
            .envs(self.secret.iter().map(|secret| ("QUORATE_CLUSTER_SECRET", secret)))
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("a file handle can be cloned"))
            .stderr(log)
            .spawn()
            .expect("quorate starts");
        self.child = Some(child);
    }

    /// The exit status, if the process has exited on its own.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().expect("the status of a child is known")?;
        self.child = None;
        Some(status)
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("a child that was not waited for can be killed");
            child.wait().expect("a child can be waited for");
        }
    }

    pub(crate) fn stop(&mut self) -> ExitStatus {
        assert!(self.signal(Signal::TERM), "{} runs", self.id);
        eventually_some(&format!("{} stops", self.id), PATIENCE, || {
            self.ended().ok_or("it still runs")
        })
    }

    pub(crate) fn signal(&self, what: Signal) -> bool {
        signal(self.pid(), what)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            show_last_lines(&format!("{} at {}", self.id, self.addr), &self.log());
        }
        self.kill();
    }
}

/// The path of a key, percent-encoded.
fn kv(key: impl AsRef<[u8]>) -> String {
    let escape = |&byte: &u8| match byte {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'/' => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    };
    format!("/kv/{}", key.as_ref().iter().map(escape).collect::<String>())
}
