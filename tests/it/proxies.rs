//! Clusters behind HAProxy and nginx, with the configurations of `docs/proxies.md`.

mod from_init;

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpListener},
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use quorate_client::{Client, ClientError, ClientOptions, GetOptions, PutOptions};
use quorate_tests::{
    Cluster, PATIENCE, Reply, ReservedCore, eventually, exchange, free_ports, request,
    request_with, show_last_lines, signal,
};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::prefix_watch::Events;

const GUIDE: &str = include_str!("../../docs/proxies.md");
/// A test of the server checks that this document has every route.
const OPENAPI: &str = include_str!("../../docs/reference/openapi.yaml");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    HaProxy,
    Nginx,
}

/// A proxy process, which ends when this is dropped.
struct Proxy {
    addr: SocketAddr,
    child: Child,
    folder: TempDir,
}

impl Kind {
    fn program(self) -> &'static str {
        match self {
            Self::HaProxy => "haproxy",
            Self::Nginx => "nginx",
        }
    }

    /// Starts the proxy in front of three nodes, with the configuration of the guide.
    fn start(self, nodes: &[SocketAddr]) -> Proxy {
        self.start_with(snippet(self.program()), nodes)
    }

    /// Starts the proxy with another configuration, which must have the addresses of the guide.
    fn start_with(self, mut text: String, nodes: &[SocketAddr]) -> Proxy {
        let folder = tempfile::tempdir().unwrap();
        let addr = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        for (i, node) in nodes.iter().enumerate() {
            let documented = format!("10.0.0.{}:9001", i + 1);
            assert!(text.contains(&documented), "the configuration has three nodes");
            text = text.replace(&documented, &node.to_string());
        }
        let file = "proxy.conf";
        let path = folder.path().display();
        let mut command = Command::new(self.program());
        let text = match self {
            Self::HaProxy => {
                command.args(["-db", "-f", file]);
                text.replace("bind :80", &format!("bind {addr}"))
            }
            Self::Nginx => {
                command.args(["-p", &path.to_string(), "-c", file, "-e", "error.log"]);
                let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
                let temporary = kinds.map(|kind| format!("{kind}_temp_path {kind};\n")).concat();
                let text = text.replace("listen 80", &format!("listen {addr}"));
                format!(
                    "daemon off; master_process off; pid pid; events {{}}\n\
                     http {{ access_log off; {temporary}{text} }}\n"
                )
            }
        };
        fs::write(folder.path().join(file), text).unwrap();
        let log = fs::File::create(folder.path().join("log")).unwrap();
        command.current_dir(folder.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = command.spawn().unwrap();
        let proxy = Proxy { addr, child, folder };
        eventually(&format!("{self:?} serves"), PATIENCE, || {
            request(addr, "GET", "/ready", b"").is_ok_and(|reply| reply.status == 200)
        });
        proxy
    }
}

impl Proxy {
    fn call(&self, method: &str, path: &str, body: &str) -> Reply {
        request(self.addr, method, path, body.as_bytes()).unwrap()
    }

    /// The node that coordinated a write. The version has its id.
    fn used(&self) -> String {
        let written = self.call("PUT", "/kv/used", "x").expect_status(204);
        let version = written.header("quorate-version").to_owned();
        let writer = version.split_once('-').and_then(|(_, writer)| writer.rsplit_once('.'));
        writer.unwrap().0.to_owned()
    }

    /// A client without retries. Only the `Via` header keeps it from discovering the nodes.
    fn client(&self) -> Client {
        let timeout = Duration::from_secs(30);
        let options = ClientOptions { timeout, retries: 0, ..ClientOptions::default() };
        Client::new([self.addr], options).unwrap()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if thread::panicking() {
            // HAProxy writes the first, nginx the second.
            for file in ["log", "error.log"] {
                let log = fs::read_to_string(self.folder.path().join(file)).unwrap_or_default();
                show_last_lines(&format!("the proxy's {file}"), &log);
            }
        }
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The installed proxies.
fn installed() -> Vec<Kind> {
    let mut kinds = vec![Kind::HaProxy, Kind::Nginx];
    kinds.retain(|kind| {
        let found = Command::new(kind.program()).arg("-v").output().is_ok();
        if !found {
            quorate_tests::skip(&format!(
                "{0} is not installed (apt-get install {0})",
                kind.program()
            ));
        }
        found
    });
    kinds
}

/// The code block with this language in the guide.
fn snippet(language: &str) -> String {
    let (_, rest) = GUIDE.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

fn addrs(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes().iter().map(|node| node.addr()).collect()
}

/// An operation of the OpenAPI document.
#[derive(Debug)]
struct Operation {
    method: String,
    path: &'static str,
    tag: &'static str,
}

fn operations() -> Vec<Operation> {
    let (_, paths) = OPENAPI.split_once("\npaths:\n").unwrap();
    let mut path = "";
    let mut method = "";
    let mut operations = Vec::new();
    for line in paths.lines().take_while(|line| line.is_empty() || line.starts_with(' ')) {
        let text = line.trim_start();
        match (line.len() - text.len(), text.split_once(':')) {
            (2, Some((name, _))) => path = name,
            (4, Some((name, _))) => method = name,
            (6, Some(("tags", tags))) => {
                let tag = tags.trim_matches([' ', '[', ']']);
                operations.push(Operation { method: method.to_uppercase(), path, tag });
            }
            _ => {}
        }
    }
    assert_eq!(operations.len(), paths.matches("operationId:").count(), "each has a tag");
    operations
}

#[test]
#[ignore = "slow"]
fn a_proxy_forwards_every_client_route_and_no_other() {
    let cluster = Cluster::of(3).start();
    let batch = r#"{"items": [{"op": "put", "key": "dog", "value": "d29vZg=="}]}"#;
    for kind in installed() {
        let proxy = kind.start(&addrs(&cluster));
        for Operation { method, path, tag } in operations() {
            if tag != "values" && !["/health", "/ready"].contains(&path) {
                let reply = proxy.call(&method, path, "");
                assert_eq!(reply.status, 404, "{kind:?} {method} {path}");
                assert!(!reply.text().contains("detail"), "{kind:?} forwards {method} {path}");
                continue;
            }
            if path == "/watch" {
                let mut events = Events::open(proxy.addr, "watched", "");
                cluster.node("n1").put("watched", "x").expect_status(204);
                assert_eq!(events.change_of("watched")["deleted"], false, "{kind:?}");
                continue;
            }
            if path.starts_with("/collections/") {
                let reply = proxy.call(&method, path, "");
                assert!(reply.status == 400 && reply.text().contains("detail"), "{kind:?} {path}");
                continue;
            }
            let (query, body) = match (&*method, path) {
                ("PUT", "/kv/{key}") => ("?timeout_ms=20000", "meow"),
                ("POST", "/kv/{key}") => ("?add=1&timeout_ms=20000", ""),
                ("PATCH", "/kv/{key}") => ("?ttl_ms=60000&timeout_ms=20000", ""),
                (_, "/kv/{key}") => ("?timeout_ms=20000", ""),
                (_, "/batch" | "/transaction") => ("?timeout_ms=20000", batch),
                (_, "/keys") => ("?prefix=c&limit=5", ""),
                (_, "/cluster") => ("?key=cat", ""),
                (_, "/health" | "/ready") => ("?", ""),
                _ => panic!("add a request for {method} {path} here, and the path to the guide"),
            };
            let methods = if method == "GET" { vec!["GET", "HEAD"] } else { vec![&*method] };
            // An update is not valid without its query.
            let is_update = path == "/kv/{key}" && ["POST", "PATCH"].contains(&&*method);
            for method in methods {
                for query in ["", query].into_iter().skip(is_update.into()) {
                    cluster.node("n1").put("cat", "9").expect_status(204);
                    let target = path.replace("{key}", "cat") + query;
                    let direct = cluster.node("n1").request(method, &target, body);
                    assert!(direct.status < 300, "{method} {target}: {}", direct.text());
                    let status = proxy.call(method, &target, body).status;
                    assert_eq!(status, direct.status, "{kind:?} {method} {target}");
                }
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_proxy_forwards_the_largest_requests_conditions_and_long_polls() {
    let cluster = Cluster::of(3).start();
    for kind in installed() {
        let proxy = kind.start(&addrs(&cluster));
        // Each byte of this key takes three in the URL.
        let key = "%FF".repeat(1024);
        proxy.call("PUT", &format!("/kv/{key}"), "x").expect_status(204);
        let list = proxy.call("GET", &format!("/keys?prefix={key}"), "").expect_status(200);
        assert_eq!(list.json()["keys"].as_array().unwrap().len(), 1, "{kind:?}");
        proxy.call("GET", &format!("/keys?prefix={key}&after={key}"), "").expect_status(200);

        let items = r#"{"items": [{"op": "put", "key": "dog", "value": "d29vZg=="}]}"#;
        let padded = items.to_owned() + &" ".repeat((8 << 20) - items.len());
        let batch = proxy.call("POST", "/batch", &padded).expect_status(200);
        assert_eq!(batch.json()["results"][0]["status"], 204, "{kind:?}");

        let padded = items.replace("dog", "cow") + &" ".repeat((12 << 20) - items.len());
        proxy.call("POST", "/transaction?timeout_ms=20000", &padded).expect_status(200);

        let read = proxy.call("GET", "/kv/dog", "").expect_status(200);
        let with_etag = |method, path, header| {
            let header = format!("{header}: {}", read.header("etag"));
            request_with(proxy.addr, method, path, &[&header], b"").unwrap().status
        };
        assert_eq!(with_etag("GET", "/kv/dog?wait_ms=50", "If-None-Match"), 304, "{kind:?}");
        assert_eq!(with_etag("PUT", "/kv/dog", "If-Match"), 204, "{kind:?}");
        assert_eq!(with_etag("PUT", "/kv/dog", "If-Match"), 412, "{kind:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_proxy_forwards_all_keys_and_no_paths_of_peers_or_operators() {
    let _core = ReservedCore::wait();
    let cluster = Cluster::of(3).start();
    for kind in installed() {
        let proxy = kind.start(&addrs(&cluster));
        let mut keys = vec![
            ("cat", &b"cat"[..]),
            ("a//b/", b"a//b/"),
            ("a/../b", b"a/../b"),
            ("dir%2F..%2Fother", b"dir/../other"),
            ("%20%3F%23%25%2B+&=;%ff", b" ?#%++&=;\xff"),
            ("../metrics", b"../metrics"),
        ];
        if kind == Kind::HaProxy {
            keys.push(("%00", b"\0"));
            keys.push(("..%2F..%2Fx", b"../../x"));
        }
        for (path, key) in keys {
            let (path, value) = (format!("/kv/{path}"), format!("{kind:?} {path}"));
            assert_eq!(proxy.call("PUT", &path, &value).status, 204, "{kind:?} {path}");
            assert_eq!(cluster.node("n2").get(key).body, value.as_bytes(), "{kind:?} {path}");
            assert_eq!(proxy.call("GET", &path, "").text(), value);
            assert_eq!(proxy.call("DELETE", &path, "").status, 204);
        }
        assert_eq!(proxy.call("PUT", "/kv/empty", "").status, 204);
        assert_eq!(proxy.call("GET", "/kv/empty", "").status, 200);

        assert_eq!(proxy.call("GET", "/health", "").status, 200);
        for path in [
            "/",
            "/metrics",
            "/admin/status",
            "/debug/peers",
            "/internal/keys",
            "/kv",
            "//metrics",
            "/health/../metrics",
            "/kv/../../metrics",
            "/%6detrics",
            "/keys/../metrics",
            "/metrics?/keys",
        ] {
            for method in ["GET", "POST"] {
                let status = proxy.call(method, path, "").status;
                let is_a_key = path.starts_with("/kv/") && kind == Kind::HaProxy;
                let closed = if is_a_key { [404, 405] } else { [404, 400] };
                assert!(closed.contains(&status), "{kind:?} {method} {path}: {status}");
            }
        }
        // This comes last, because it can delay the proxy's health checks on a busy machine.
        assert_eq!(proxy.call("PUT", "/kv/large", &"x".repeat(8 << 20)).status, 204);
    }
}

const PLAIN_HAPROXY: &str = "
defaults
    mode http
    timeout connect 5s
    timeout client 50s
    timeout server 50s
frontend web
    bind :80
    default_backend nodes
backend nodes
    option httpchk
    server n1 10.0.0.1:9001 check
    server n2 10.0.0.2:9001 check
    server n3 10.0.0.3:9001 check
";

/// This configuration replaces the client's `Host` header by `Host: kv`.
const PLAIN_NGINX: &str = "
upstream kv { server 10.0.0.1:9001; server 10.0.0.2:9001; server 10.0.0.3:9001; }
server { listen 80; location / { proxy_pass http://kv; } }
";

#[test]
fn a_proxy_with_default_settings_serves_only_clients_with_tokens() {
    let cluster = Cluster::of(3)
        .field("client_auth", "token")
        .field("client_tokens", serde_json::json!(["sesame"]))
        .start();
    for kind in installed() {
        let text = if kind == Kind::HaProxy { PLAIN_HAPROXY } else { PLAIN_NGINX };
        let proxy = kind.start_with(text.to_owned(), &addrs(&cluster));
        let call = |method: &str, path: &str, headers: &str| {
            let request = format!(
                "{method} {path} HTTP/1.1\r\nHost: shop.example\r\nContent-Length: 0\r\n{headers}\r\n"
            );
            exchange(proxy.addr, request.as_bytes()).unwrap().status
        };
        let bearer = "Authorization: Bearer sesame\r\n";
        assert_eq!(call("PUT", "/kv/cat", bearer), 204, "{kind:?}");
        assert_eq!(call("GET", "/kv/cat", bearer), 200, "{kind:?}");
        assert_eq!(call("GET", "/kv/cat", ""), 401, "{kind:?}");
        // The check of the host name protects these paths from pages of other sites.
        for (method, path) in
            [("POST", "/internal/keys"), ("GET", "/admin/status"), ("GET", "/metrics")]
        {
            assert_eq!(call(method, path, bearer), 421, "{kind:?} {path}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn no_request_fails_while_nodes_behind_a_proxy_are_restarted_one_by_one() {
    for kind in installed() {
        let mut cluster = Cluster::of(3).field("shutdown_delay_s", 3).start();
        let proxy = kind.start(&addrs(&cluster));
        let load = Load::start(&proxy);
        for id in ["n1", "n2", "n3"] {
            load.wait_for_progress();
            cluster.stop(id);
            load.wait_for_progress();
            cluster.start(id);
            eventually(&format!("{kind:?} uses {id} again"), PATIENCE, || proxy.used() == id);
        }
        load.wait_for_progress();
        let failures = load.stop();
        assert!(failures.is_empty(), "{kind:?}: {failures:?}");
    }
}

#[test]
fn a_proxy_sends_no_requests_to_a_node_that_is_shutting_down() {
    if !installed().contains(&Kind::HaProxy) {
        return;
    }
    let mut cluster = Cluster::of(3).field("shutdown_delay_s", 600).start();
    let proxy = Kind::HaProxy.start(&addrs(&cluster));
    eventually("n1 is used", PATIENCE, || proxy.used() == "n1");
    assert!(signal(cluster.node("n1").pid(), Signal::TERM));
    eventually("the others are used", PATIENCE, || (0..9).all(|_| proxy.used() != "n1"));
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.kill("n1");
}

#[test]
#[ignore = "slow"]
fn no_read_fails_when_a_node_behind_a_proxy_is_killed() {
    for kind in installed() {
        let mut cluster = Cluster::of(3).start();
        let proxy = kind.start(&addrs(&cluster));
        let load = Load::start(&proxy);
        load.wait_for_progress();
        cluster.kill("n2");
        load.wait_for_progress();
        let failures = load.stop();
        let reads = failures.iter().filter(|failure| failure.is_read).count();
        assert_eq!(reads, 0, "{kind:?}: {failures:?}");
        // A write in progress at the killed node is indeterminate. The others go to another node.
        assert!(failures.len() <= Load::CLIENTS, "{kind:?}: {failures:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_proxy_retries_reads_but_not_writes_after_a_lost_answer() {
    for kind in installed() {
        let cluster = Cluster::of(3).start();
        cluster.node("n1").put("cat", "meow").expect_status(204);
        let dying = DyingNode::start();
        let nodes = addrs(&cluster);
        let proxy = kind.start(&[dying.addr, nodes[1], nodes[2]]);
        // One kind of request at a time: in a mix, the proxy's rotation may never give that kind to the dying node.
        eventually(&format!("{kind:?} sends it a read"), PATIENCE, || {
            assert_eq!(proxy.call("GET", "/kv/cat", "").text(), "meow", "{kind:?}");
            dying.has_seen("GET /kv/cat ")
        });
        let mut attempts = 0;
        eventually(&format!("{kind:?} sends it a write"), PATIENCE, || {
            attempts += 1;
            let key = format!("/kv/{kind:?}-{attempts}");
            let status = proxy.call("PUT", &key, "x").status;
            let was_lost = dying.has_seen(&format!("PUT {key} "));
            assert_eq!(status == 204, !was_lost, "{kind:?}: {status}");
            // If the proxy had retried the write, another node would have stored it.
            let expected = if was_lost { 404 } else { 200 };
            assert_eq!(cluster.node("n1").request("GET", &key, "").status, expected);
            was_lost
        });
        eventually(&format!("{kind:?} sends it a batch"), PATIENCE, || {
            attempts += 1;
            let key = format!("{kind:?}-batch-{attempts}");
            let batch = format!(r#"{{"items": [{{"op": "put", "key": "{key}", "value": ""}}]}}"#);
            let target = format!("/batch?timeout_ms={}", 20_000 + attempts);
            let status = proxy.call("POST", &target, &batch).status;
            let was_lost = dying.has_seen(&format!("POST {target} "));
            assert_eq!(status == 200, !was_lost, "{kind:?}: {status}");
            assert_eq!(cluster.node("n1").get(&key).status, if was_lost { 404 } else { 200 });
            was_lost
        });
    }
}

/// Clients that read and write continuously.
struct Load {
    is_over: Arc<AtomicBool>,
    done: Arc<Mutex<usize>>,
    failures: Arc<Mutex<Vec<Failed>>>,
    clients: Vec<thread::JoinHandle<()>>,
}

#[derive(Debug)]
struct Failed {
    is_read: bool,
    #[expect(dead_code, reason = "shown when a test fails")]
    error: ClientError,
}

impl Load {
    const CLIENTS: usize = 4;

    fn start(proxy: &Proxy) -> Self {
        let (is_over, done, failures) = <(Arc<AtomicBool>, Arc<Mutex<usize>>, Arc<_>)>::default();
        let clients = (0..Self::CLIENTS).map(|i| {
            let client = proxy.client();
            let is_over = Arc::clone(&is_over);
            let done = Arc::clone(&done);
            let failures: Arc<Mutex<Vec<Failed>>> = Arc::clone(&failures);
            thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.unwrap().block_on(async {
                    let put = PutOptions::default();
                    let get = GetOptions::default();
                    let key = format!("client-{i}");
                    while !is_over.load(Ordering::Relaxed) {
                        let written = client.put(key.as_bytes(), "x", &put).await.err();
                        let read = client.get(key.as_bytes(), &get).await.err();
                        for (is_read, error) in [(false, written), (true, read)] {
                            let failed = error.map(|error| Failed { is_read, error });
                            failures.lock().unwrap().extend(failed);
                        }
                        *done.lock().unwrap() += 1;
                        // Pace the load, so that it does not starve other tests.
                        tokio::time::sleep(Duration::from_millis(10)).await;
                    }
                });
            })
        });
        let clients = clients.collect();
        Self { is_over, done, failures, clients }
    }

    /// Waits until the clients have completed more requests.
    fn wait_for_progress(&self) {
        let before = *self.done.lock().unwrap();
        eventually("more requests are complete", PATIENCE, || {
            *self.done.lock().unwrap() > before + 50
        });
    }

    fn stop(self) -> Vec<Failed> {
        self.is_over.store(true, Ordering::Relaxed);
        self.clients.into_iter().for_each(|client| client.join().unwrap());
        std::mem::take(&mut *self.failures.lock().unwrap())
    }
}

/// A server that reports that it is ready, and closes all other connections after reading the request.
struct DyingNode {
    addr: SocketAddr,
    seen: Arc<Mutex<String>>,
}

impl DyingNode {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let seen = Arc::<Mutex<String>>::default();
        let requests = Arc::clone(&seen);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut request = vec![0; 16 << 10];
                let len = stream.read(&mut request).unwrap_or(0);
                let request = String::from_utf8_lossy(&request[..len]);
                requests.lock().unwrap().push_str(&request);
                if request.starts_with("GET /ready") {
                    let answer =
                        "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
                    drop(stream.write_all(answer.as_bytes()));
                }
            }
        });
        Self { addr, seen }
    }

    fn has_seen(&self, line: &str) -> bool {
        self.seen.lock().unwrap().contains(line)
    }
}
