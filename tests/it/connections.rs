//! Clients that occupy all connections lock out neither probes nor peers.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    sync::mpsc,
    thread,
};

use quorate_tests::{Cluster, PATIENCE, eventually};
use rustls::{
    ClientConnection, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};

use crate::tls;

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

fn has_tls(cluster: &Cluster) -> bool {
    cluster.folder().join("ca.crt").exists()
}

/// Sends a request without a body to n1, over TLS if the cluster has certificates.
fn send(cluster: &Cluster, line: &str, headers: &str) -> Box<dyn Stream> {
    let addr = cluster.node("n1").addr();
    let socket = TcpStream::connect_timeout(&addr, PATIENCE).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut stream: Box<dyn Stream> = if has_tls(cluster) {
        let pem = fs::read(cluster.folder().join("ca.crt")).unwrap();
        let config = crate::tls::client_config(CertificateDer::from_pem_slice(&pem).unwrap());
        let connection = ClientConnection::new(config, addr.ip().into()).unwrap();
        Box::new(StreamOwned::new(connection, socket))
    } else {
        Box::new(socket)
    };
    let head = format!("{line} HTTP/1.1\r\nHost: {addr}\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    stream
}

/// `None` if the connection ends without a response.
fn status(stream: &mut dyn Stream) -> Option<u16> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).ok()?;
    line.split(' ').nth(1)?.parse().ok()
}

fn call(cluster: &Cluster, line: &str) -> Option<u16> {
    status(&mut *send(cluster, line, "Content-Length: 0\r\n"))
}

/// Fills n1 with long polls, and then with uploads. It must have fewer than `clients` connections.
fn assert_nobody_is_starved(cluster: &mut Cluster, clients: usize) {
    eventually("the cluster has long polls", PATIENCE, || {
        call(cluster, "GET /kv/cat?wait_ms=1") == Some(404)
    });
    let (sender, statuses) = mpsc::channel();
    for _ in 0..clients {
        let mut poll = send(cluster, "GET /kv/cat?wait_ms=60000", "");
        let sender = sender.clone();
        thread::spawn(move || sender.send(status(&mut *poll)));
    }
    assert_eq!(statuses.recv_timeout(PATIENCE), Ok(Some(503)), "a poll beyond the limit");
    assert_eq!(call(cluster, "PUT /kv/dog"), Some(204));
    assert_eq!(call(cluster, "GET /kv/dog"), Some(200));
    assert_eq!(call(cluster, "GET /health"), Some(200));
    assert_eq!(call(cluster, "PUT /kv/cat"), Some(204));
    drop(sender);
    assert!(statuses.iter().collect::<Vec<_>>().contains(&Some(200)), "polls were waiting");

    // The node asks for a body only on a connection that has a slot.
    let mut uploads = Vec::new();
    loop {
        let headers = "Content-Length: 1000000\r\nExpect: 100-continue\r\n";
        let mut upload = send(cluster, "PUT /kv/slow", headers);
        match status(&mut *upload) {
            Some(100) => upload.write_all(&[0; 30 << 10]).unwrap(), // earns the whole body timeout
            status => break assert_eq!(status, Some(503)),
        }
        uploads.push(upload);
    }
    assert_eq!(call(cluster, "GET /health"), Some(200));
    assert_eq!(call(cluster, "GET /ready"), Some(200));
    // Without n3, n2 is ready only if n1 accepts its stream.
    cluster.kill("n3");
    cluster.kill("n2");
    cluster.spawn("n2");
    if has_tls(cluster) {
        tls::wait_until_ready(cluster, "n2")
    } else {
        eventually("n2 is ready", PATIENCE, || cluster.node("n2").is_ready())
    }
    assert_eq!(call(cluster, "GET /kv/dog"), Some(503), "n1 was busy all the time");
}

#[test]
fn p8_busy_connections_starve_no_probes_or_peers() {
    let mut cluster = Cluster::of(3).flag("--new-cluster").field("max_connections", 8).start();
    assert_nobody_is_starved(&mut cluster, 20);
}

#[test]
#[ignore = "slow"]
fn p8_busy_connections_starve_no_probes_or_peers_with_tls() {
    let builder = Cluster::of(3).flag("--new-cluster").field("max_connections", 8);
    let (mut cluster, _ca) = tls::lay_out_with(builder);
    tls::start(&mut cluster);
    assert_nobody_is_starved(&mut cluster, 20);
}

#[test]
fn p8_busy_connections_starve_no_probes_or_peers_with_few_open_files() {
    let mut cluster = Cluster::of(3).flag("--new-cluster").lay_out();
    let launcher = ["sh", "-c", r#"ulimit -n 128 && exec "$@""#, "sh"];
    cluster.launch_by("n1", launcher.map(str::to_owned).into());
    cluster.start_all();
    assert_nobody_is_starved(&mut cluster, 150);
    let log = cluster.node("n1").log();
    assert!(log.contains("the limit of 128 open files allows"), "{log}");
    assert!(!log.contains("cannot accept"), "{log}");
}
