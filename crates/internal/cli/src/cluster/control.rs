//! The Unix socket through which `quorate cluster kill` and `start` reach the running `quorate cluster`.
//!
//! The protocol has three lines. The supervisor sends a greeting, the command sends a request such as `kill n2`, and
//! the supervisor responds with `ok MESSAGE` or `error MESSAGE`, which may span lines, and closes the connection.
//! Because of the greeting, a command that has given up never leaves a request behind to be run later.

use std::{
    env, fs,
    io::{self, ErrorKind},
    os::unix::{
        fs::{FileTypeExt, PermissionsExt},
        net,
    },
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use quorate_record::NodeId;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};

use crate::{nodes::block_on, terminal::print};

const SOCKET: &str = "cluster.sock";
const GREETING: &str = "quorate cluster\n";
const MAX_REQUEST_BYTES: u64 = 256;
/// How long a command waits for the greeting. The supervisor sends none until its nodes have started.
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the supervisor waits for the request after its greeting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a connection could not be accepted, for example because no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A request to the supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Kill(NodeId),
    Start(NodeId),
}

impl Request {
    fn line(self) -> String {
        match self {
            Self::Kill(id) => format!("kill {id}\n"),
            Self::Start(id) => format!("start {id}\n"),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        match line.strip_suffix('\n')?.split_once(' ')? {
            ("kill", id) => NodeId::new(id).ok().map(Self::Kill),
            ("start", id) => NodeId::new(id).ok().map(Self::Start),
            _ => None,
        }
    }
}

/// Sends `request` to the supervisor of the cluster in `data_dir`, and prints its response.
pub(super) fn send(data_dir: &Path, request: Request) -> Result<ExitCode> {
    let socket = match at_socket(data_dir, |path| net::UnixStream::connect(path)) {
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) =>
        {
            bail!(
                "no cluster is running in {}; start one with `quorate cluster`, or pass its --data-dir",
                data_dir.display()
            )
        }
        socket => socket
            .with_context(|| format!("cannot connect to {}", data_dir.join(SOCKET).display()))?,
    };
    socket.set_nonblocking(true)?;
    let response = block_on(async {
        let mut socket = BufReader::new(UnixStream::from_std(socket)?);
        let mut greeting = String::new();
        let greeted = timeout(GREETING_TIMEOUT, socket.read_line(&mut greeting)).await;
        let greeted = greeted.map_err(|_| {
            anyhow!("`quorate cluster` does not respond; it may be suspended, or its nodes are still starting")
        })?;
        let mut response = String::new();
        if greeted.is_ok() && greeting == GREETING {
            socket.write_all(request.line().as_bytes()).await?;
            socket.read_to_string(&mut response).await?;
        }
        Ok(response)
    })?;
    match response.split_once(' ') {
        Some(("ok", message)) => print(message).map(|()| ExitCode::SUCCESS),
        Some(("error", message)) => bail!("{}", message.trim_end()),
        _ => bail!("`quorate cluster` stopped before it responded"),
    }
}

/// The supervisor's socket. Its file is removed when this value is dropped.
pub(super) struct Listener {
    listener: UnixListener,
    path: PathBuf,
}

impl Listener {
    /// Creates the socket in `data_dir`, replacing one that a killed supervisor has left behind.
    pub(super) fn bind(data_dir: &Path) -> Result<Self> {
        let path = data_dir.join(SOCKET);
        if at_socket(data_dir, |path| net::UnixStream::connect(path)).is_ok() {
            bail!("another cluster is listening on {}", path.display());
        }
        let bind = || {
            fs::create_dir_all(data_dir)?;
            if fs::symlink_metadata(&path).is_ok_and(|file| file.file_type().is_socket()) {
                fs::remove_file(&path)?;
            }
            let listener = at_socket(data_dir, |path| UnixListener::bind(path))?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
            io::Result::Ok(listener)
        };
        let listener = bind().with_context(|| format!("cannot listen on {}", path.display()))?;
        Ok(Self { listener, path })
    }

    /// Waits for the next connection. Safe to cancel.
    pub(super) async fn accept(&self) -> Caller {
        loop {
            match self.listener.accept().await {
                Ok((socket, _)) => return Caller(socket),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // A file that stays is replaced at the next start.
        drop(fs::remove_file(&self.path));
    }
}

/// The connection from one command.
pub(super) struct Caller(UnixStream);

impl Caller {
    /// Greets the command and reads its request. Returns `None` if it sends no valid one in time.
    pub(super) async fn request(&mut self) -> Option<Request> {
        self.0.write_all(GREETING.as_bytes()).await.ok()?;
        let mut line = String::new();
        let mut reader = BufReader::new((&mut self.0).take(MAX_REQUEST_BYTES));
        timeout(REQUEST_TIMEOUT, reader.read_line(&mut line)).await.ok()?.ok()?;
        Request::parse(&line)
    }

    pub(super) async fn respond(mut self, outcome: Result<String>) {
        let response = match outcome {
            Ok(message) => format!("ok {message}\n"),
            Err(error) => format!("error {error:#}\n"),
        };
        // This fails if the command was interrupted.
        drop(self.0.write_all(response.as_bytes()).await);
    }
}

/// Calls `open` with the path of the socket in `data_dir`.
///
/// The path of a socket is limited to about 100 bytes. If it is longer, `open` runs with `data_dir` as the process's
/// working directory, so no other thread may use relative paths at that time.
fn at_socket<T>(data_dir: &Path, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = data_dir.join(SOCKET);
    if net::SocketAddr::from_pathname(&path).is_ok() {
        return open(&path);
    }
    let previous = env::current_dir()?;
    env::set_current_dir(data_dir)?;
    let opened = open(Path::new(SOCKET));
    env::set_current_dir(previous)?;
    opened
}
