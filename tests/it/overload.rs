use std::{
    io::{self, ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

use quorate_tests::{Builder, Cluster, PATIENCE, ReservedCore, eventually, now};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The number of idle connections, if the limit of open files allows them.
const IDLE: usize = 5_000;
/// The default of `max_connections`, which is less than [`IDLE`].
const MAX_CONNECTIONS: usize = 4_096;
/// The number of clients that send a head slowly, and of those that send a body slowly.
const SLOW: usize = 500;

/// Raises the limit of open files of this process as far as allowed, and returns it.
fn raise_file_limit() -> usize {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .expect("the limit can be raised");
    maximum.map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX))
}

/// A sync can take seconds while other programs write to the disk, which says nothing about connections.
fn without_syncs() -> Builder {
    Cluster::of(3).field("sync", "os")
}

fn connect(addr: SocketAddr) -> TcpStream {
    TcpStream::connect_timeout(&addr, PATIENCE).expect("the node accepts connections")
}

/// A connection that is idle after its first request.
fn connect_and_request(addr: SocketAddr) -> TcpStream {
    let mut stream = connect(addr);
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(format!("GET /health HTTP/1.1\r\nHost: {addr}\r\n\r\n").as_bytes()).unwrap();
    let mut answer = Vec::new();
    let mut buffer = [0; 512];
    while !answer.ends_with(b"ok\n") {
        let len = stream.read(&mut buffer).unwrap();
        assert!(len > 0, "closed: {}", String::from_utf8_lossy(&answer));
        answer.extend_from_slice(&buffer[..len]);
    }
    stream
}

/// Checks that a new client is served.
#[track_caller]
fn assert_served(cluster: &Cluster, key: &str) {
    cluster.node("n1").put(key, "purr").expect_status(204);
    assert_eq!(cluster.node("n1").get(key).expect_status(200).body, b"purr");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the open file limits of Linux")]
fn p8_idle_connections_beyond_the_limit_do_not_keep_new_clients_out() {
    let _core = ReservedCore::wait();
    let idle = IDLE.min(raise_file_limit() / 3);
    if idle < IDLE {
        eprintln!("only {idle} connections instead of {IDLE}: the limit of open files is too low");
    }
    let cluster = without_syncs().field("max_connections", idle * MAX_CONNECTIONS / IDLE).start();
    let addr = cluster.node("n1").addr();
    let mut streams = Vec::new();
    for i in 0..idle {
        streams.push(if i % 2 == 0 { connect(addr) } else { connect_and_request(addr) });
        if i % 250 == 0 {
            assert_served(&cluster, &format!("beside-{i}"));
        }
    }
    assert_served(&cluster, "beside-all");
    // The node closed the oldest connections, and kept the newest.
    let mut last = streams.pop().expect("there are connections");
    last.write_all(format!("GET /health HTTP/1.1\r\nHost: {addr}\r\n\r\n").as_bytes()).unwrap();
    assert!(last.read(&mut [0; 16]).unwrap() > 0);
    let mut first = streams.swap_remove(0);
    first.set_read_timeout(Some(PATIENCE)).unwrap();
    assert!(!matches!(first.read(&mut [0; 16]), Ok(1..)), "the oldest connection is open");
}

/// A client that sends single bytes at long intervals.
struct SlowClient {
    stream: TcpStream,
    since: Instant,
    closed_after: Option<Duration>,
}

impl SlowClient {
    fn start(addr: SocketAddr, beginning: &str) -> Self {
        let since = now();
        let mut stream = connect(addr);
        stream.write_all(beginning.as_bytes()).unwrap();
        stream.set_nonblocking(true).unwrap();
        Self { stream, since, closed_after: None }
    }

    /// Sends another byte, unless the node has closed the connection.
    fn step(&mut self) {
        let is_closed = |result: &io::Result<usize>| match result {
            Ok(len) => *len == 0,
            Err(error) => error.kind() != ErrorKind::WouldBlock,
        };
        if self.closed_after.is_none()
            && (is_closed(&self.stream.read(&mut [0; 512])) || is_closed(&self.stream.write(b"x")))
        {
            self.closed_after = Some(now() - self.since);
        }
    }
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn p8_five_hundred_slow_requests_are_closed_and_do_not_block_others() {
    let _core = ReservedCore::wait();
    let slow = SLOW.min(raise_file_limit() / 8);
    let cluster = without_syncs().start();
    let addr = cluster.node("n1").addr();
    let body = format!("PUT /kv/slow HTTP/1.1\r\nHost: {addr}\r\nContent-Length: 1000000\r\n\r\n");
    let head = format!("GET /kv/slow HTTP/1.1\r\nHost: {addr}\r\nX-Slow: ");
    let mut bodies: Vec<_> = (0..slow).map(|_| SlowClient::start(addr, &body)).collect();
    let mut heads: Vec<_> = (0..slow).map(|_| SlowClient::start(addr, &head)).collect();
    assert_served(&cluster, "beside");
    bodies.iter_mut().chain(&mut heads).for_each(SlowClient::step);
    assert!(
        heads.iter().any(|it| it.closed_after.is_none()),
        "the requests waited for the slow ones"
    );
    eventually("the slow requests are closed", 3 * PATIENCE, || {
        thread::sleep(Duration::from_secs(1)); // the rate of a slow sender
        assert_served(&cluster, "beside");
        bodies.iter_mut().chain(&mut heads).for_each(SlowClient::step);
        bodies.iter().chain(&heads).all(|it| it.closed_after.is_some())
    });
    for (what, slow, min_secs) in [("head", heads, 9), ("body", bodies, 4)] {
        for SlowClient { closed_after, .. } in slow {
            let after = closed_after.unwrap();
            assert!(
                after > Duration::from_secs(min_secs),
                "a {what} was closed after only {after:?}"
            );
        }
    }
    cluster.node("n1").get("slow").expect_status(404);
}

#[test]
#[ignore = "slow"]
fn p8_no_request_fails_at_other_nodes_while_one_node_is_suspended() {
    const CLIENTS: usize = 8;
    // An answer takes milliseconds. The timeout is long for the sake of busy machines.
    let cluster = Cluster::of(3).field("timeout_ms", 4_000).start();
    for i in 0..CLIENTS {
        cluster.node("n1").put(format!("key-{i}"), "0").expect_status(204);
    }
    cluster.pause("n3");
    let end = now() + Duration::from_secs(6);
    thread::scope(|scope| {
        for i in 0..CLIENTS {
            let node = cluster.node(["n1", "n2"][i % 2]);
            scope.spawn(move || {
                let key = format!("key-{i}");
                for round in 0.. {
                    if now() > end {
                        break;
                    }
                    node.put(&key, format!("{round}")).expect_status(204);
                    let found = node.get(&key).expect_status(200).text();
                    assert_eq!(found, format!("{round}"));
                }
            });
        }
    });
    cluster.resume("n3");
    quorate_tests::eventually("n3 gets the missed writes", PATIENCE, || {
        (0..CLIENTS).all(|i| {
            let key = format!("key-{i}");
            cluster.node("n3").held_value(&key) == cluster.node("n1").held_value(&key)
        })
    });
}
