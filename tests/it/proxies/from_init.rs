//! HAProxy with the configuration from `quorate init`, which uses the PROXY protocol.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    process::Command,
};

use quorate_tests::{Cluster, PATIENCE, eventually, free_ports, resp::Connection, run_in, signal};
use rustix::process::Signal;
use rustls::{
    ClientConnection, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::json;

use super::{Kind, Proxy, installed};
use crate::warnings::set_field;

const PROXY: [u8; 4] = [127, 0, 0, 10];
const MAX_CONNECTIONS: usize = 8;

type Stream = StreamOwned<ClientConnection, TcpStream>;

/// One node behind HAProxy. The name of a second one does not resolve.
struct Setup {
    proxy: Proxy,
    cluster: Cluster,
    http: SocketAddr,
    redis: SocketAddr,
}

impl Setup {
    fn start(max_connections: usize) -> Self {
        let [port, redis_port] = free_ports(2)[..] else { unreachable!() };
        let tls = json!({"cert": "cluster/{id}/tls/{id}.crt", "key": "cluster/{id}/tls/{id}.key", "ca": "cluster/tls/ca.crt"});
        let mut cluster = Cluster::of(1)
            .addrs(vec![([127, 0, 0, 2], port).into()])
            .field("tls", tls)
            .field("redis_addr", format!(":{redis_port}"))
            .field("client_auth", "token")
            .field("client_tokens", json!(["password"]))
            .field("max_connections", max_connections)
            .field("trusted_proxies", json!(["127.0.0.10"]))
            .lay_out();
        let init =
            format!("init 127.0.0.2 --proxy 127.0.0.10 --port {port} --redis-port {redis_port}");
        assert_eq!(
            run_in(cluster.folder(), &init.split(' ').collect::<Vec<_>>(), &[]).code,
            Some(0)
        );
        cluster.spawn("n1");
        cluster.node("n1").wait_for_log("accepting Redis connections");

        let file = cluster.folder().join("cluster/proxy/haproxy.cfg");
        let text = fs::read_to_string(&file).unwrap();
        // The resolver rejects a name that starts with a dash without sending a query.
        let text = text.replace("user haproxy", "").replace("group haproxy", "")
            + "    server n2 -lost.invalid:1\n";
        fs::write(&file, text).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let log = fs::File::create(folder.path().join("log")).unwrap();
        let mut command = Command::new("haproxy");
        command
            .args(["-db", "-n", "100", "-f"])
            .arg(file)
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let http = (PROXY, port).into();
        let redis = (PROXY, redis_port).into();
        let proxy = Proxy { addr: http, child: command.spawn().unwrap(), folder };
        eventually("HAProxy listens", PATIENCE, || TcpStream::connect(redis).is_ok());
        Self { proxy, cluster, http, redis }
    }

    /// Opens a TLS connection that trusts only `browser-ca.crt`, and returns it with its local address.
    fn connect(&self, addr: SocketAddr) -> (Stream, SocketAddr) {
        let file = self.cluster.folder().join("cluster/browser-ca.crt");
        let config = crate::tls::client_config(CertificateDer::from_pem_file(file).unwrap());
        let socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let own = socket.local_addr().unwrap();
        let session = ClientConnection::new(config, addr.ip().into()).unwrap();
        (StreamOwned::new(session, socket), own)
    }

    /// Waits until a client is served through the proxy.
    fn log_in(&self) -> (Connection<Stream>, SocketAddr) {
        quorate_tests::eventually_some("a client logs in", PATIENCE, || {
            let (stream, own) = self.connect(self.redis);
            let mut redis = Connection::new(stream);
            match redis.try_call(&["AUTH", "password"]) {
                Ok(reply) if reply.kind == b'+' => Ok((redis, own)),
                other => Err(other),
            }
        })
    }
}

#[test]
fn clients_are_served_while_all_hosts_are_too_slow_for_the_usual_checks() {
    if !installed().contains(&Kind::HaProxy) {
        return;
    }
    // The health checks that queue up during the pause all take a connection afterward.
    let setup = Setup::start(1000);
    let pid = setup.cluster.node("n1").pid();
    let log = setup.proxy.folder.path().join("log");
    // A server that has not passed a check yet is dropped after one failure, but even that takes the slower checks 10 s.
    assert!(signal(pid, Signal::STOP));
    eventually("HAProxy drops the node", PATIENCE, || {
        let log = fs::read_to_string(&log).unwrap();
        ["http", "redis"].iter().all(|it| log.contains(&format!("'{it}' has no server available")))
    });
    let [mut http, redis] = [setup.http, setup.redis].map(|addr| setup.connect(addr).0);
    assert!(signal(pid, Signal::CONT));
    assert_eq!(Connection::new(redis).run("AUTH password").to_string(), "+OK");
    http.write_all(b"GET /ready HTTP/1.0\r\n\r\n").unwrap();
    http.read_exact(&mut [0; 12]).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_node_sees_the_addresses_of_clients_and_still_serves_them_without_trusting_the_proxy() {
    if !installed().contains(&Kind::HaProxy) {
        return;
    }
    let setup = Setup::start(MAX_CONNECTIONS);
    let node = setup.cluster.node("n1");
    let (mut redis, own) = setup.log_in();
    let list = redis.run("CLIENT LIST").to_string();
    assert!(list.contains(&format!(" addr={own} ")), "{list}");

    let (mut http, own) = setup.connect(setup.http);
    http.write_all(b"GET /kv/a HTTP/1.0\r\nAuthorization: Bearer wrong\r\n\r\n").unwrap();
    http.read_exact(&mut [0; 12]).unwrap();
    node.wait_for_log(&own.to_string());

    // The health checks must neither count as errors, nor fail while the node is full.
    let mut statistic = |name: &str| -> u64 {
        let info = String::from_utf8(redis.run("INFO stats").text.to_vec()).unwrap();
        info.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap()
    };
    let before = statistic("total_connections_received");
    eventually("HAProxy checks", PATIENCE, || statistic("total_connections_received") > before + 2);
    assert_eq!(statistic("total_error_replies"), 0);
    let others: Vec<_> = (1..MAX_CONNECTIONS).map(|_| setup.log_in()).collect();
    let reply = Connection::new(setup.connect(setup.redis).0).run("PING").to_string();
    assert_eq!(reply, "-ERR max number of clients reached");
    drop(others);

    set_field(&setup.cluster, "trusted_proxies", json!([]));
    assert!(signal(node.pid(), Signal::HUP));
    node.wait_for_log("not in trusted_proxies");
    let (mut redis, own) = setup.log_in();
    assert!(!redis.run("CLIENT LIST").to_string().contains(&format!(" addr={own} ")));
}
