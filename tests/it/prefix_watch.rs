//! `GET /watch`, as a plain HTTP client sees it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    thread,
    time::Duration,
};

use quorate_record::Version;
use quorate_tests::{Cluster, Node, PATIENCE, eventually, eventually_some, now};
use serde_json::{Value, json};

use crate::{
    expiry::cluster,
    layout::{change, wait_until_ready_to_join},
};

/// A stream of server-sent events.
pub(crate) struct Events {
    lines: BufReader<TcpStream>,
    /// The last id that was received.
    id: String,
}

impl Events {
    /// Opens a stream and reads its first event, or returns the status of the error.
    fn try_open(addr: SocketAddr, query: &str, headers: &str) -> Result<Self, u16> {
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        // A response to HTTP/1.0 is not chunked.
        let request = format!("GET /watch?{query} HTTP/1.0\r\nHost: {addr}\r\n{headers}\r\n");
        socket.write_all(request.as_bytes()).unwrap();
        let mut lines = BufReader::new(socket);
        let head = lines.by_ref().lines().map(Result::unwrap).take_while(|it| !it.is_empty());
        let head: Vec<String> = head.map(|line| line.to_lowercase()).collect();
        match head[0][9..12].parse().unwrap() {
            200 => assert!(head.contains(&"content-type: text/event-stream".to_owned())),
            status => return Err(status),
        }
        let mut events = Self { lines, id: String::new() };
        assert_eq!(events.next(), Some(("position".to_owned(), json!({}))));
        assert!(!events.id.is_empty());
        Ok(events)
    }

    /// Starts a watch, or resumes one if `id` is not empty. Retries while the node is unavailable.
    pub(crate) fn open(addr: SocketAddr, prefix: &str, id: &str) -> Self {
        let query = format!("prefix={prefix}");
        let header = format!("Last-Event-ID: {id}\r\n");
        eventually_some("the watch opens", PATIENCE, || {
            Self::try_open(addr, &query, &header).inspect_err(|status| assert_eq!(*status, 503))
        })
    }

    /// The type and the data of the next event; `None` at the end of the stream.
    fn next(&mut self) -> Option<(String, Value)> {
        let mut kind = String::new();
        let mut data = Value::Null;
        let mut id = self.id.clone();
        loop {
            let mut line = String::new();
            // A node that disconnects a slow client may do so within a line.
            self.lines.read_line(&mut line).ok()?;
            match line.strip_suffix('\n')?.split_once(": ") {
                Some(("event", text)) => text.clone_into(&mut kind),
                Some(("id", text)) => text.clone_into(&mut id),
                Some(("data", text)) => data = serde_json::from_str(text).unwrap(),
                Some(other) => panic!("{other:?}"),
                None => break,
            }
        }
        self.id = id;
        assert_ne!(kind, "gone");
        Some((kind, data))
    }

    /// Reads until the change of `key`, and returns it.
    pub(crate) fn change_of(&mut self, key: &str) -> Value {
        let began = now();
        loop {
            assert!(began.elapsed() < PATIENCE, "{key} is not reported");
            let (_, data) = self.next().expect("the stream continues");
            if data["key"] == key {
                return data;
            }
        }
    }

    /// Reads the next event that is not a keep-alive.
    fn change(&mut self) -> Value {
        let mut events = std::iter::from_fn(|| self.next()).take(20);
        events.find(|(kind, _)| kind.is_empty()).expect("a change is reported").1
    }
}

fn write(node: &Node, method: &str, target: &str) -> String {
    let written = eventually_some("the write succeeds", PATIENCE, || {
        let reply = node.request(method, &format!("/kv/{target}"), b"");
        if reply.status == 204 { Ok(reply) } else { Err(reply.text()) }
    });
    written.header("quorate-version").to_owned()
}

#[test]
fn events_describe_the_writes_and_deletes_under_the_prefix() {
    let mut cluster = cluster(3);
    let watched = cluster.node("n1");
    let other = cluster.node("n2");
    other.request("PUT", "/kv/user/old?wait=owners", b"").expect_status(204);
    let mut events = Events::open(watched.addr(), "user%2F", "");
    assert!(watched.request("GET", "/metrics", b"").text().contains("quorate_open_watches 1\n"));

    write(other, "PUT", "other");
    let version = write(other, "PUT", "user/1");
    assert_eq!(events.change(), json!({"key": "user/1", "version": version, "deleted": false}));
    let version = write(other, "DELETE", "user/1");
    assert_eq!(events.change(), json!({"key": "user/1", "version": version, "deleted": true}));
    let put = other.request("PUT", "/kv/user/%FF?ttl_ms=60000", b"").expect_status(204);
    let expires_ms: u64 = put.header("quorate-expires").parse().unwrap();
    let change = events.change();
    assert_eq!(change["key_base64"], "dXNlci//");
    assert_eq!(change["expires_ms"], expires_ms);
    assert_eq!(events.next().unwrap().0, "position", "a keep-alive");

    let truncated = format!("after={}", &events.id[..events.id.len() - 4]);
    assert_eq!(Events::try_open(watched.addr(), &truncated, "").err(), Some(400));
    cluster.stop("n1");
    while events.next().is_some() {}
}

#[test]
#[ignore = "slow"]
fn a_position_survives_restarts_and_an_owner_that_is_down() {
    let mut cluster = cluster(3);
    cluster.kill("n3");
    let id = Events::open(cluster.node("n1").addr(), "k", "").id;
    write(cluster.node("n1"), "PUT", "k1");
    cluster.kill_all();
    cluster.spawn("n2");
    eventually("n2 listens", PATIENCE, || cluster.node("n2").answers());
    let alone = Events::try_open(cluster.node("n2").addr(), &format!("after={id}"), "");
    assert_eq!(alone.err(), Some(503));

    cluster.start("n3");
    write(cluster.node("n3"), "DELETE", "k2");
    let mut events = Events::open(cluster.node("n3").addr(), "k", &id);
    events.change_of("k1");
    let mut events = Events::open(cluster.node("n2").addr(), "k", &id);
    assert_eq!(events.change_of("k2")["deleted"], true);
}

#[test]
fn a_position_of_another_cluster_is_gone() {
    let id = Events::open(cluster(1).node("n1").addr(), "", "").id;
    let other = cluster(1);
    let resumed = Events::try_open(other.node("n1").addr(), &format!("after={id}"), "");
    assert_eq!(resumed.err(), Some(410));
}

#[test]
#[ignore = "slow"]
fn a_watcher_that_keeps_moving_sees_the_last_change_of_10_000_keys_while_a_node_joins() {
    const KEYS: usize = 10_000;
    let mut cluster = cluster(3);
    cluster.start_to_join("n4");
    wait_until_ready_to_join(cluster.node("n1"), "n4");
    let node = |number: usize| cluster.node(["n1", "n2", "n3"][number % 3]);
    let write_batch = |op: &str, first: usize| {
        let item = |number| match op {
            "put" => json!({"op": op, "key": format!("k{number}"), "value": ""}),
            _ => json!({"op": op, "key": format!("k{number}")}),
        };
        let body = json!({"items": (first..first + 50).map(item).collect::<Vec<_>>()}).to_string();
        let results = eventually_some("the batch succeeds", PATIENCE, || {
            let reply = node(first).request("POST", "/batch?timeout_ms=20000", &body).json();
            let results = reply["results"].as_array().cloned().unwrap_or_default();
            let is_done = !results.is_empty() && results.iter().all(|it| it["status"] == 204);
            if is_done { Ok(results) } else { Err(reply) }
        });
        let version = |result: Value| result["version"].as_str().unwrap().parse().unwrap();
        (first..).map(|number| format!("k{number}")).zip(results.into_iter().map(version))
    };

    let mut events = Events::open(node(0).addr(), "k", "");
    thread::scope(|scope| {
        let mut writer = Some(scope.spawn(|| {
            let batches = |op, keys: std::ops::Range<usize>| {
                keys.step_by(50).flat_map(move |first| write_batch(op, first))
            };
            let mut last: BTreeMap<String, Version> = batches("put", 0..KEYS / 2).collect();
            thread::scope(|scope| {
                scope.spawn(|| change(node(0), &["--add", "n4"]));
                last.extend(batches("delete", 0..KEYS / 10));
                last.extend(batches("put", KEYS / 2..KEYS));
            });
            last
        }));
        let mut told: BTreeMap<String, Version> = BTreeMap::new();
        let mut written = None;
        for round in 1.. {
            let opened = now();
            while opened.elapsed() < Duration::from_secs(2)
                && let Some((_, data)) = events.next()
            {
                let Some(key) = data["key"].as_str() else { continue };
                let version = data["version"].as_str().unwrap().parse().unwrap();
                let known = told.entry(key.to_owned()).or_insert(version);
                *known = version.max(*known);
            }
            if let Some(writer) = writer.take_if(|writer| writer.is_finished()) {
                written = Some((writer.join().unwrap(), now()));
            }
            if let Some((last, ended)) = &written {
                let missing = last.iter().filter(|(key, it)| told.get(*key) < Some(it)).count();
                if missing == 0 {
                    return assert_eq!(last.len(), KEYS);
                }
                assert!(ended.elapsed() < PATIENCE, "{missing} changes are not reported");
            }
            events = Events::open(node(round).addr(), "k", &events.id);
        }
    });
    let mut events = Events::open(cluster.node("n4").addr(), "k", &events.id);
    write(node(0), "PUT", "k-last");
    events.change_of("k-last");
}

#[test]
#[ignore = "slow"]
fn a_client_that_stops_reading_does_not_hold_up_writes_and_can_catch_up() {
    let cluster = cluster(1);
    let node = cluster.node("n1");
    let mut events = Events::open(node.addr(), "k", "");
    let is_served = || node.request("GET", "/metrics", b"").text().contains("open_watches 1\n");
    assert!(is_served());
    // Once the socket's buffers are full, the node stops reading its log for this client.
    let mut keys = 0;
    let key = |number: usize| format!("k{number:01000}");
    eventually("the node sets the watch aside", 4 * PATIENCE, || {
        let items = (keys..keys + 100).map(|it| json!({"op": "delete", "key": key(it)}));
        let body = json!({"items": items.collect::<Vec<_>>()}).to_string();
        let reply = node.request("POST", "/batch?timeout_ms=20000", body).expect_status(200).json();
        assert!(reply["results"].as_array().unwrap().iter().all(|it| it["status"] == 204));
        keys += 100;
        !is_served()
    });
    let mut told = BTreeSet::new();
    let began = now();
    while told.len() < keys {
        assert!(began.elapsed() < 4 * PATIENCE, "{} of {keys} are reported", told.len());
        match events.next() {
            Some((_, data)) => told.extend(data["key"].as_str().map(str::to_owned)),
            None => events = Events::open(node.addr(), "k", &events.id),
        }
    }
}

#[test]
fn a_token_limits_the_prefix_of_a_watch() {
    let tokens = json!([{"token": "keys-of-the-app-only", "key_prefix": "app/"}]);
    let cluster = Cluster::of(1).field("client_auth", "token").field("client_tokens", tokens);
    let cluster = cluster.flag("--new-cluster").start();
    let error = |token: &str, query: &str| {
        let header = format!("Authorization: Bearer {token}\r\n");
        Events::try_open(cluster.node("n1").addr(), query, &header).err()
    };
    eventually("it opens", PATIENCE, || error("keys-of-the-app-only", "prefix=app/x").is_none());
    assert_eq!(error("keys-of-the-app-only", "prefix=app"), Some(403));
    assert_eq!(error("unknown", "prefix=app/"), Some(401));
}
