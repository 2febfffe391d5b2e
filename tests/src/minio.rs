use std::{
    fs,
    net::{SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
    time::Duration,
};

use tempfile::TempDir;

use crate::{eventually, free_ports, skip};

const STARTED_WITHIN: Duration = Duration::from_mins(2);

/// A MinIO server on loopback, which is killed when it is dropped. It has the empty bucket `bucket`.
#[derive(Debug)]
pub struct Minio {
    process: Child,
    addr: SocketAddr,
    is_secure: bool,
    directory: TempDir,
}

impl Minio {
    /// The access key and the secret key.
    pub const CREDENTIALS: (&str, &str) = ("tester", "secret-of-the-test");

    /// Starts a server, with TLS if there are a certificate and its key. Returns `None` if the test must be [skipped](skip).
    ///
    /// It may still respond with 503 for a moment.
    ///
    /// # Panics
    /// If it does not start.
    #[must_use]
    pub fn start(tls: Option<(&str, &str)>) -> Option<Self> {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let path = |name: &str| directory.path().join(name);
        for name in ["data/bucket", "certs"] {
            fs::create_dir_all(path(name)).expect("the directory is writable");
        }
        for (name, pem) in
            tls.into_iter().flat_map(|it| [("certs/public.crt", it.0), ("certs/private.key", it.1)])
        {
            fs::write(path(name), pem).expect("the directory is writable");
        }
        let addr = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        let mut command = Command::new("minio");
        command.args(["server", "--quiet", "--address", &addr.to_string(), "--certs-dir"]);
        command
            .args([path("certs"), path("data")])
            .env("HOME", directory.path())
            .env("TMPDIR", directory.path())
            .envs([
                ("MINIO_ROOT_USER", Self::CREDENTIALS.0),
                ("MINIO_ROOT_PASSWORD", Self::CREDENTIALS.1),
                ("MINIO_UPDATE", "off"),
                ("MINIO_BROWSER", "off"),
                ("MINIO_CALLHOME_ENABLE", "off"),
                // This allows a data directory on the root file system.
                ("MINIO_CI_CD", "on"),
            ]);
        let Ok(process) = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn() else {
            skip("minio is not installed");
            return None;
        };
        let server = Self { process, addr, is_secure: tls.is_some(), directory };
        eventually("MinIO listens", STARTED_WITHIN, || TcpStream::connect(addr).is_ok());
        Some(server)
    }

    /// The address that it listens on.
    #[must_use]
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The variables with which a command uses this server, and no other.
    #[must_use]
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        let scheme = if self.is_secure { "https" } else { "http" };
        let own = |name: &str| self.directory.path().join(name).display().to_string();
        vec![
            ("AWS_ENDPOINT_URL_S3", format!("{scheme}://{}", self.addr)),
            ("AWS_ACCESS_KEY_ID", Self::CREDENTIALS.0.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", Self::CREDENTIALS.1.to_owned()),
            ("AWS_SESSION_TOKEN", String::new()),
            ("AWS_CA_BUNDLE", if self.is_secure { own("certs/public.crt") } else { String::new() }),
            ("AWS_CONFIG_FILE", "/dev/null".to_owned()),
            ("no_proxy", "*".to_owned()),
            ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
        ]
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
