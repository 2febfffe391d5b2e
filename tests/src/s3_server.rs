use std::{
    env, fs,
    net::{SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
    time::Duration,
};

use tempfile::TempDir;

use crate::{Minio, eventually, free_ports};

const STARTED_WITHIN: Duration = Duration::from_mins(2);
/// Runs `weed` with the current directory as `/tmp`, where it opens sockets with fixed names. The mount may hide the binary.
const WEED_WITH_PRIVATE_TMP: &str =
    r#"exec 3<"$(command -v weed)" && mount --bind . /tmp && cd /tmp && exec /proc/self/fd/3 "$@""#;

/// SeaweedFS or rclone on loopback, with [`Minio::CREDENTIALS`] and no bucket. It is killed when it is dropped.
#[derive(Debug)]
pub struct S3Server {
    process: Child,
    addr: SocketAddr,
    directory: TempDir,
}

impl S3Server {
    /// Starts `rclone serve s3`.
    ///
    /// # Panics
    /// If it is not installed, or does not start.
    #[must_use]
    pub fn rclone() -> Self {
        let port = free_ports(1)[0];
        let (key, secret) = Minio::CREDENTIALS;
        let mut command = Command::new("rclone");
        command.args([
            "serve",
            "s3",
            "data",
            &format!("--addr=127.0.0.1:{port}"),
            &format!("--auth-key={key},{secret}"),
        ]);
        Self::start(command, port)
    }

    /// Starts SeaweedFS in a mount namespace.
    ///
    /// # Panics
    /// If it is not installed, or does not start.
    #[must_use]
    pub fn seaweedfs() -> Self {
        let ports = free_ports(8);
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", WEED_WITH_PRIVATE_TMP, "-", "server", "-s3", "-dir=data"]);
        command.args([
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
            "-s3.port.iceberg=0",
        ]);
        command.args(["-master.peers=none", "-master.volumeSizeLimitMB=100", "-volume.max=30"]);
        for (service, pair) in ["s3", "master", "volume", "filer"].iter().zip(ports.chunks(2)) {
            command.arg(format!("-{service}.port={}", pair[0]));
            command.arg(format!("-{service}.port.grpc={}", pair[1]));
        }
        Self::start(command, ports[0])
    }

    fn start(mut command: Command, port: u16) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        fs::create_dir(directory.path().join("data")).expect("the directory is writable");
        let log =
            fs::File::create(directory.path().join("log")).expect("the directory is writable");
        command
            .current_dir(&directory)
            .env_clear()
            .envs(env::var_os("PATH").map(|it| ("PATH", it)));
        let (key, secret) = Minio::CREDENTIALS;
        command.envs([
            ("HOME", "."),
            ("TMPDIR", "."),
            ("AWS_ACCESS_KEY_ID", key),
            ("AWS_SECRET_ACCESS_KEY", secret),
        ]);
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let process = process.expect("the server is installed; see `.ci/run stores`");
        let mut server =
            Self { process, addr: SocketAddr::from(([127, 0, 0, 1], port)), directory };
        eventually("the server listens", STARTED_WITHIN, || {
            let is_running = matches!(server.process.try_wait(), Ok(None));
            assert!(is_running, "{:?}", fs::read_to_string(server.directory.path().join("log")));
            TcpStream::connect(server.addr).is_ok()
        });
        server
    }

    /// The address that it listens on.
    #[must_use]
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
