use std::{
    io::{Read, Write},
    net::TcpStream,
    thread,
    time::Duration,
};

use quorate_tests::{Cluster, now};

/// The time within which the node must close the connection of a slow client.
const MAX_SLOW: Duration = Duration::from_secs(60);

/// Sends `start` and then single bytes. Returns the answer of the node after it closed the connection.
fn send_slowly(cluster: &Cluster, start: &str) -> String {
    let mut stream = TcpStream::connect(cluster.node("n1").addr()).unwrap();
    stream.write_all(start.as_bytes()).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(250))).unwrap();
    let deadline = now() + MAX_SLOW;
    let mut answer = Vec::new();
    let mut buffer = [0; 1024];
    while now() < deadline {
        // The timeout of the read determines the rate at which bytes are sent.
        match stream.read(&mut buffer) {
            Ok(0) => return String::from_utf8_lossy(&answer).into_owned(),
            Ok(len) => answer.extend_from_slice(&buffer[..len]),
            Err(error)
                if matches!(
                    error.kind(),
                    std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
                ) =>
            {
                drop(stream.write_all(b"x"));
            }
            Err(_) => return String::from_utf8_lossy(&answer).into_owned(),
        }
    }
    panic!("still open after {MAX_SLOW:?}; answer {:?}", String::from_utf8_lossy(&answer));
}

#[test]
#[ignore = "slow"]
fn p8_connections_that_send_too_slowly_are_closed() {
    let cluster = Cluster::of(1).start();
    let host = cluster.node("n1").addr();
    thread::scope(|scope| {
        let headers = scope.spawn(|| send_slowly(&cluster, "GET /kv/cat HTTP/1.1\r\nX-Slow: "));
        let body =
            format!("PUT /kv/cat HTTP/1.1\r\nHost: {host}\r\nContent-Length: 1000000\r\n\r\n");
        let answer = send_slowly(&cluster, &body);
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 408"), "{answer}");
        let answer = headers.join().unwrap();
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 4"), "{answer}");
    });
    cluster.node("n1").get("cat").expect_status(404);
}

#[test]
fn an_incomplete_body_is_not_stored() {
    let cluster = Cluster::of(1).start();
    let addr = cluster.node("n1").addr();
    let mut stream = TcpStream::connect(addr).unwrap();
    let message = format!("PUT /kv/cat HTTP/1.1\r\nHost: {addr}\r\nContent-Length: 10\r\n\r\nhalf");
    stream.write_all(message.as_bytes()).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    drop(stream.read_to_end(&mut Vec::new()));
    cluster.node("n1").get("cat").expect_status(404);
}

#[test]
fn p8_large_headers_and_foreign_hosts_are_refused() {
    let cluster = Cluster::of(1).start();
    let addr = cluster.node("n1").addr();
    let get = |headers: &str| {
        let message = format!("GET /kv/cat HTTP/1.1\r\n{headers}Connection: close\r\n\r\n");
        quorate_tests::exchange(addr, message.as_bytes()).unwrap().status
    };
    assert_eq!(get(&format!("Host: {addr}\r\n")), 404);
    assert_eq!(get(&format!("Host: {addr}\r\nX: {}\r\n", "x".repeat(20_000))), 431);
    assert_eq!(get("Host: rebound.example\r\n"), 421);
    assert_eq!(get(""), 400);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the long accept queue of Linux")]
fn p8_a_burst_of_connections_is_queued_and_not_refused() {
    const BURST: usize = 300;
    let system = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    if system.trim().parse::<usize>().is_ok_and(|max| max < BURST) {
        eprintln!("SKIPPED: net.core.somaxconn is only {}", system.trim());
        return;
    }
    let cluster = Cluster::of(1).start();
    let addr = cluster.node("n1").addr();
    cluster.pause("n1");
    // A connection beyond the accept queue would be retried after a second.
    let connect = |_| TcpStream::connect_timeout(&addr, Duration::from_millis(900)).unwrap();
    let burst: Vec<_> = (0..BURST).map(connect).collect();
    cluster.resume("n1");
    drop(burst);
    cluster.node("n1").get("cat").expect_status(404);
}
