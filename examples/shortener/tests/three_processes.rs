//! Runs three instances as processes, with a secret and TLS between their nodes.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use quorate_kv::{Config, ImportOptions, Node};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustix::process::{Pid, Signal, kill_process};

const IDS: [&str; 3] = ["n1", "n2", "n3"];
const URL: &str = "https://example.com/docs";

struct Instance {
    process: Child,
    links: String,
    admin: String,
}

impl Instance {
    fn start(dir: &Path, id: &str, nodes: &str) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_shortener"))
            .envs([("NODE_ID", id), ("NODES", nodes)])
            .envs([("LISTEN", "127.0.0.1:0"), ("ADMIN_LISTEN", "127.0.0.1:0")])
            .envs([("DATA_DIR", &*dir.join(id)), ("CREDENTIALS_DIR", dir)])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The test harness captures what this thread prints, and shows it only if the test fails.
        let log = BufReader::new(process.stderr.take().unwrap());
        std::thread::spawn(|| {
            log.lines().map_while(Result::ok).for_each(|line| eprintln!("{line}"))
        });
        let mut instance = Self { process, links: String::new(), admin: String::new() };
        for line in BufReader::new(instance.process.stdout.as_mut().unwrap()).lines().take(2) {
            match line.unwrap().split_once(": http://").unwrap() {
                ("links", addr) => instance.links = addr.to_owned(),
                (_, addr) => instance.admin = addr.to_owned(),
            }
        }
        assert!(!instance.links.is_empty() && !instance.admin.is_empty(), "{id} has not started");
        instance
    }

    fn wait_for_readiness(&self, status: u16) {
        for _ in 0..3000 {
            if request(&self.admin, "GET /ready", "").0 == status {
                return;
            }
            thread::sleep(Duration::from_millis(20));
        }
        panic!("/ready never returns {status}");
    }

    fn visit(&self, name: &str) {
        let (status, response) = request(&self.links, &format!("GET /{name}"), "");
        assert!(status == 307 && response.contains(&format!("location: {URL}\r\n")), "{response}");
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the status and the whole response.
fn request(addr: &str, target: &str, body: &str) -> (u16, String) {
    let mut socket = TcpStream::connect(addr).unwrap();
    let text = format!("{target} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(text.as_bytes()).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    (response.split(' ').nth(1).unwrap().parse().unwrap(), response)
}

/// Writes the files that `quorate init` would.
fn write_credentials(dir: &Path) {
    fs::create_dir(dir.join("tls")).unwrap();
    let write = |name: &str, text: &str| {
        fs::write(dir.join(name), text).unwrap();
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o600)).unwrap();
    };
    write("secret", "0123456789abcdef0123456789abcdef\n");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    write("tls/ca.crt", &ca.pem());
    for id in IDS {
        let params = CertificateParams::new([id.into()]).unwrap();
        let key = KeyPair::generate().unwrap();
        write(&format!("tls/{id}.crt"), &params.signed_by(&key, &ca).unwrap().pem());
        write(&format!("tls/{id}.key"), &key.serialize_pem());
    }
}

#[test]
#[ignore = "slow"]
fn three_instances_share_their_links_and_survive_the_loss_of_one() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    write_credentials(dir);
    let addrs =
        IDS.map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).map(|it| it.local_addr().unwrap());
    let nodes = [0, 1, 2].map(|at| format!("{}={}", IDS[at], addrs[at])).join(",");

    let first = Instance::start(dir, "n1", &nodes);
    assert_eq!(request(&first.admin, "GET /ready", "").0, 503);
    let [mut second, third] = ["n2", "n3"].map(|id| Instance::start(dir, id, &nodes));
    let all = [&first, &second, &third];
    all.iter().for_each(|instance| instance.wait_for_readiness(200));
    let plaintext = request(&addrs[0].to_string(), "GET /kv/url%2Fdocs", "").1;
    assert!(plaintext.contains("TLS only"), "{plaintext}");

    // All instances try to take the same name.
    let mut statuses = thread::scope(|scope| {
        let create = all.map(|it| scope.spawn(|| request(&it.links, "PUT /links/docs", URL).0));
        create.map(|thread| thread.join().unwrap())
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 409, 409]);
    assert_eq!(request(&first.links, "PUT /links/bad", "no url").0, 400);
    all.iter().for_each(|instance| instance.visit("docs"));

    drop(third);
    assert_eq!(request(&second.links, "PUT /links/later", URL).0, 201);
    assert!(request(&first.links, "GET /links/docs", "").1.ends_with(&format!("{URL}\n3\n")));
    assert!(request(&first.admin, "POST /backup", "").1.contains("\r\n4 keys in "));
    assert!(request(&first.admin, "GET /metrics", "").1.contains("\nquorate_"));

    // The third instance has lost its disk too. Once it is rebuilt, the first is not needed.
    fs::remove_dir_all(dir.join("n3")).unwrap();
    let third = Instance::start(dir, "n3", &nodes);
    third.wait_for_readiness(200);
    drop(first);
    third.visit("later");
    assert_eq!(request(&third.links, "DELETE /links/docs", "").0, 204);
    assert_eq!(request(&second.links, "GET /docs", "").0, 404);

    kill_process(Pid::from_child(&second.process), Signal::TERM).unwrap();
    assert!(second.process.wait().unwrap().success());
    third.wait_for_readiness(503);

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let config = Config::single().without_client_api();
        let node = Node::start(dir.join("restored"), config).await.unwrap();
        node.import_backup(dir.join("n1/backup.jsonl"), &ImportOptions::default()).await.unwrap();
        assert_eq!(node.get("visits/docs").await.unwrap().unwrap(), "3");
        node.stop().await.unwrap();
    });
}
