//! Several nodes in one process.

use std::{
    fs,
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_tests::{
    Builder, Cluster, Node, PATIENCE, Reply, eventually, eventually_some,
    resp::{Connection, words},
    run_in, signal, talk,
};
use rustix::process::Signal;
use rustls::{ClientConnection, StreamOwned};
use serde_json::{Value, json};

use crate::{
    archive::{Follower, next_second, wait_for_archive},
    layout::change,
    load::StopOnDrop,
    ok_to_stop::{assert_ends_despite_hung_disk, hang_probes},
    redis::metric,
    tls,
    warnings::{await_warning, set_field},
};

const PER_HOST: usize = 4;
const HANDED_OVER: &str = "quorate_handed_over_commands_total";
const SPREAD: &str = "quorate_spread_connections";
/// Enough requests for a key of another node to make a connection move.
const TO_MOVE: usize = 10;

/// Three hosts, whose first nodes are n1, n5 and n9.
fn three_hosts() -> Builder {
    let builder = Cluster::of(3 * PER_HOST).nodes_per_process(PER_HOST).redis();
    builder.field("sync", "os").field("sloppy", false)
}

/// One process with two nodes, each of which owns half of the keys.
fn pair() -> Builder {
    let builder = Cluster::of(2).nodes_per_process(2).redis().field("sync", "os");
    builder.field("n", 1).field("r", 1).field("w", 1)
}

/// Returns a key of each node of a process, once each of them hands all of these keys to their owners.
fn keys_of(process: &[Node]) -> Vec<String> {
    let key_of = |owner: &Node| {
        let key = (0..).map(|it| format!("key{it}")).find(|it| owns(owner, it)).unwrap();
        for node in process {
            eventually("the owner coordinates", PATIENCE, || {
                let path = format!("/kv/{key}?consistency=plain&w=all");
                node.request("PUT", &path, "0").status == 204
                    && owner.held(&key).is_some_and(|it| it["writer_id"] == owner.id())
            });
        }
        key
    };
    process.iter().map(key_of).collect()
}

fn owns(node: &Node, key: &str) -> bool {
    let page = node.json(&format!("/cluster?key={key}"));
    let id_of = |it: &Value| &page["nodes"][usize::try_from(it.as_u64().unwrap()).unwrap()]["id"];
    page["place"]["owners"].as_array().unwrap().iter().any(|it| id_of(it) == node.id())
}

fn metrics(process: &[Node], name: &str) -> Vec<u64> {
    process.iter().map(|node| metric(node, name)).collect()
}

/// Opens a connection, and reads `key` until it would have moved.
fn redis_using(node: &Node, key: &str) -> Connection {
    let mut redis = node.redis();
    (0..TO_MOVE).for_each(|_| assert_eq!(redis.call(&["GET", key]).kind, b'$'));
    redis
}

/// Like [`redis_using`], for HTTP.
fn http_using(node: &Node, key: &str) -> TcpStream {
    let http = TcpStream::connect(node.addr()).unwrap();
    http.set_read_timeout(Some(PATIENCE)).unwrap();
    for _ in 0..TO_MOVE {
        send(&http, &format!("GET /kv/{key}"), "").expect_status(200);
    }
    http
}

fn send(http: &TcpStream, request: &str, body: &str) -> Reply {
    let host = http.peer_addr().unwrap();
    let length = body.len();
    let text =
        format!("{request} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {length}\r\n\r\n{body}");
    talk(http.try_clone().unwrap(), text.as_bytes()).unwrap()
}

#[test]
#[ignore = "slow"]
fn one_address_serves_all_groups_on_all_threads() {
    let mut cluster = three_hosts().start();
    let host = &cluster.nodes()[..PER_HOST];
    let first = cluster.node("n1");
    let keys = keys_of(host);

    let before = metrics(host, HANDED_OVER);
    let _at_owner = (redis_using(first, &keys[0]), http_using(first, &keys[0]));
    assert_eq!((&metrics(host, HANDED_OVER), metrics(host, SPREAD)), (&before, vec![0; PER_HOST]));
    for (at, key) in keys.iter().enumerate().skip(1) {
        let mut redis = first.redis();
        redis.expect(&format!("SET {key} 1"), "+OK");
        redis.expect(&format!("GET {key}"), "$1");
        assert_eq!(metric(&host[at], HANDED_OVER), before[at] + 2);
        let items = json!({"items": [{"op": "get", "key": key}, {"op": "get", "key": keys[0]}]});
        first.request("POST", "/transaction", items.to_string()).expect_status(200);
        assert_eq!(metric(&host[at], HANDED_OVER), before[at] + 3);
    }

    let mut redis = [(); PER_HOST].map(|()| redis_using(first, &keys[1]));
    let http = [(); PER_HOST].map(|()| http_using(first, &keys[1]));
    assert_eq!(metrics(host, SPREAD), [2; PER_HOST]);
    let script = first.redis().run("SCRIPT LOAD return(redis.call('INCR',KEYS[1]))").text;
    redis.iter_mut().for_each(|it| check_redis(it, &keys, str::from_utf8(&script).unwrap()));
    http.iter().for_each(|it| check_http(it, &keys));

    let [mut stayed, mut killed, drained, _] = redis;
    let id = killed.run("CLIENT ID").text;
    stayed.expect(&format!("CLIENT KILL ID {}", id.escape_ascii()), ":1");
    killed.expect_closed();
    cluster.stop("n1");
    drained.expect_closed();
    let log = cluster.node("n1").log();
    assert!(log.contains("node-n4") && !log.contains("drain timed out"), "{log}");
}

fn check_redis(redis: &mut Connection, keys: &[String], script: &str) {
    let mut requests = Vec::new();
    let mut expected = Vec::new();
    for (at, key) in keys.iter().cycle().take(40).enumerate() {
        let lines = [format!("SET {key} {at}"), format!("INCR {key}"), format!("GET {key}")];
        requests.extend(lines.map(|it| words(&it)));
        expected.extend(["+OK".to_owned(), format!(":{}", at + 1), format!("${}", at + 1)]);
    }
    let replies: Vec<_> = redis.pipeline(&requests).iter().map(ToString::to_string).collect();
    assert_eq!(replies, expected);
    redis.expect(&format!("MGET {}", keys.join(" ")), "*4 $37 $38 $39 $40");
    let a = &keys[3];
    let b = &keys[1];
    redis.expect(&format!("WATCH {a}; MULTI; INCR {a}; INCR {b}; EXEC"), "*2 :41 :39");
    for key in keys {
        redis.expect(&format!("SET {key} 1; EVALSHA {script} 1 {key}"), ":2");
    }
}

fn check_http(http: &TcpStream, keys: &[String]) {
    for key in keys {
        for value in [key.repeat(50_000), key.clone()] {
            send(http, &format!("PUT /kv/{key}"), &value).expect_status(204);
            assert!(send(http, &format!("GET /kv/{key}"), "").text() == value, "{key}");
        }
    }
    let status = send(http, "GET /admin/status", "").json();
    assert_eq!(status["node"], "n1");
    assert_eq!(status["process_nodes"], json!(["n1", "n2", "n3", "n4"]));
}

#[test]
fn a_connection_with_tls_keeps_its_rights_on_another_thread() {
    let tokens = json!(["all", {"token": "app", "key_prefix": "app/"}]);
    let builder = pair().field("client_auth", "token").field("client_tokens", tokens);
    let (mut cluster, ca) = tls::lay_out_with(builder);
    cluster.spawn("n1");
    ["n1", "n2"].into_iter().for_each(|id| tls::wait_until_ready(&cluster, id));
    let first = cluster.node("n1");
    let config = tls::client_config(ca.der().clone());

    let mut stayed = Vec::new();
    let mut moved = eventually_some("a connection moves", PATIENCE, || {
        let socket = TcpStream::connect(first.redis_addr()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let session = ClientConnection::new(Arc::clone(&config), "127.0.0.1".try_into().unwrap());
        let mut redis = Connection::new(StreamOwned::new(session.unwrap(), socket));
        redis.expect("AUTH app", "+OK");
        (0..100).for_each(|it| redis.expect(&format!("SET app/{it} {it}"), "+OK"));
        if redis.run("INFO server").to_string().contains(":n2") {
            return Ok(redis);
        }
        stayed.push(redis);
        Err("it has stayed")
    });
    for it in 0..20 {
        moved.expect(&format!("GET app/{it}"), &format!("${it}"));
        moved.expect(&format!("SET other/{it} 1"), "-NOPERM");
        moved.expect(&format!("MGET app/{it} other/{it}"), "-NOPERM");
    }
    set_field(&cluster, "client_tokens", json!(["all"]));
    assert!(signal(first.pid(), Signal::HUP));
    for redis in [&mut moved, &mut stayed[0]] {
        eventually("the token is revoked", PATIENCE, || redis.run("GET app/0").code() == "NOAUTH");
    }
}

#[test]
fn large_values_stay_with_their_connection_and_a_removed_node_gives_up_its_connections() {
    let cluster = pair().start();
    let first = cluster.node("n1");
    let second = cluster.node("n2");
    let key = &keys_of(cluster.nodes())[1];
    first.put(key, vec![b'x'; 500_000]).expect_status(204);
    eventually("the owner declines the read", PATIENCE, || {
        let before = metric(second, HANDED_OVER);
        assert_eq!(first.redis().call(&["GET", key]).text.len(), 500_000);
        metric(second, HANDED_OVER) == before
    });

    first.put(key, "small").expect_status(204);
    let [stayed, moved, _also_stayed, mut publisher] = [(); 4].map(|()| redis_using(first, key));
    publisher.expect("PUBLISH news a", ":0");
    change(first, &["--remove", "n2"]);
    publisher.expect_closed();
    for mut redis in [stayed, moved] {
        redis.expect(&format!("GET {key}"), "$small");
    }
    assert!(second.answers() && !second.is_ready());
}

#[test]
#[ignore = "slow"]
fn a_hung_disk_neither_closes_moved_connections_nor_keeps_the_process_alive() {
    let cluster = pair().start();
    let keys = keys_of(cluster.nodes());
    let [_stayed, mut moved] = [(); 2].map(|()| redis_using(cluster.node("n1"), &keys[1]));
    hang_probes(cluster.node("n2"));
    await_warning(cluster.node("n1"), "disk_hung", "The disk of n2 hangs");
    // This takes several times as long as a node needs to dismiss its connections.
    cluster.node("n2").request("GET", "/kv/none?wait_ms=2000", "").expect_status(404);
    moved.expect(&format!("INCR {}", keys[0]), ":1");
    assert_eq!(metrics(cluster.nodes(), SPREAD), [2, 0]);
    assert_ends_despite_hung_disk(cluster, "n1");
}

#[test]
fn neighbors_serve_the_ports_of_a_node_with_a_failed_disk() {
    let cluster = Cluster::of(3).nodes_per_process(3).redis().field("sync", "os").start();
    let first = cluster.node("n1");
    first.put("key", "0").expect_status(204);
    let open = (redis_using(first, "key"), http_using(first, "key"));
    let fail = |node: &Node| {
        fs::rename(node.data_dir(), node.data_dir().with_extension("moved")).unwrap();
        eventually("it is not ready", PATIENCE, || !node.is_ready());
    };
    fail(first);
    eventually("both connections move", PATIENCE, || {
        metrics(cluster.nodes(), SPREAD).iter().sum::<u64>() == 2
    });

    first.request("GET", "/ready", "").expect_status(503);
    first.request("GET", "/ready?scope=process", "").expect_status(200);
    for (mut redis, http) in [open, (first.redis(), TcpStream::connect(first.addr()).unwrap())] {
        assert!(!redis.run("INFO server").to_string().contains(":n1"));
        send(&http, "PUT /kv/key?consistency=plain&sloppy=false", "1").expect_status(204);
        redis.expect("INCR key", ":2");
        assert_eq!(send(&http, "GET /admin/status", "").json()["node"], "n1");
    }

    cluster.nodes()[1..].iter().for_each(fail);
    eventually("the process leaves its proxy", PATIENCE, || {
        first.request("GET", "/ready?scope=process", "").status == 503
            && TcpStream::connect(first.redis_addr()).is_err()
    });
}

#[test]
fn idle_connections_are_spread_again() {
    let cluster = pair().start();
    let first = cluster.node("n1");
    let key = &keys_of(cluster.nodes())[1];
    let all = [(); 4].map(|()| (redis_using(first, key), http_using(first, key)));
    assert_eq!(metrics(cluster.nodes(), SPREAD), [4, 4]);
    let moved: Vec<_> = all.into_iter().skip(1).step_by(2).collect();
    eventually("half of them move back", PATIENCE, || metrics(cluster.nodes(), SPREAD) == [2, 2]);
    for (mut redis, http) in moved {
        redis.expect(&format!("GET {key}"), "$0");
        send(&http, &format!("GET /kv/{key}"), "").expect_status(200);
    }
}

#[test]
fn a_node_that_cannot_start_ends_its_process() {
    let mut cluster = pair().lay_out();
    for (options, error) in [
        (["--id", "n1"], "lists n1 twice"),
        (["--data-dir", "data"], "must contain {id}"),
        (["--redis-addr", ":0"], "one address for each id"),
        (["--threads", "2"], "cannot be combined"),
    ] {
        let args = [&["serve", "--id", "n1,n2"][..], &options].concat();
        let finished = run_in(cluster.folder(), &args, &[]);
        assert!(finished.code == Some(2) && finished.stderr.contains(error), "{finished:?}");
    }
    let _taken = TcpListener::bind(cluster.node("n2").addr()).unwrap();
    cluster.spawn("n1");
    let status = eventually_some("it exits", PATIENCE, || cluster.ended("n1").ok_or("it runs"));
    assert_eq!(status.code(), Some(1));
    cluster.node("n1").wait_for_log("node n2: cannot listen");
}

#[test]
#[ignore = "slow"]
fn a_lost_host_stalls_neither_clients_nor_the_archive_nor_purging() {
    let mut cluster = three_hosts().brief_write_grace().start();
    keys_of(&cluster.nodes()[PER_HOST..2 * PER_HOST]);
    let keys = keys_of(&cluster.nodes()[..PER_HOST]);
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    kill_under_load(&mut cluster, &keys);

    let (kept, deleted) = keys.split_at(2);
    for key in kept {
        cluster.node("n1").put(key, "kept").expect_status(204);
    }
    for key in deleted {
        cluster.node("n1").delete(key).expect_status(204);
    }
    wait_for_archive(&cluster, next_second());
    follower.stop();
    for (keys, last) in [(kept, "put\tkept\n"), (deleted, "delete\n")] {
        for key in keys {
            let history = run_in(cluster.folder(), &["history", "archive", key], &[]).stdout;
            assert!(history.ends_with(last), "{history}");
        }
    }

    let addr = cluster.node("n1").addr().to_string();
    eventually_some("the host is suspended", PATIENCE, || {
        let finished = run_in(cluster.folder(), &["layout", "suspend", "n9", "--node", &addr], &[]);
        if finished.code == Some(0) { Ok(()) } else { Err(finished) }
    });
    let lacks_deleted =
        |node: &Node| deleted.iter().all(|key| node.try_held(key).is_ok_and(|it| it.is_none()));
    eventually("the tombstones are purged", 4 * PATIENCE, || {
        cluster.nodes()[..2 * PER_HOST].iter().all(lacks_deleted)
    });

    cluster.spawn("n9");
    let returned = &cluster.nodes()[2 * PER_HOST..];
    eventually("the host is rebuilt", 4 * PATIENCE, || {
        let is_current = |(node, key): (&Node, &String)| {
            node.try_held(key)
                .is_ok_and(|it| it.is_some_and(|it| it["value"] == BASE64_STANDARD.encode("kept")))
        };
        returned.iter().zip(kept).all(is_current)
            && returned.iter().all(|it| lacks_deleted(it) && it.is_ready())
    });
    returned[0].redis().expect(&format!("MGET {}", keys.join(" ")), "*4 $kept $kept nil nil");
}

/// Kills the third host while a client writes at the first, and reads at the second.
fn kill_under_load(cluster: &mut Cluster, keys: &[String]) {
    let [_stayed, mut redis] = [(); 2].map(|()| redis_using(cluster.node("n1"), &keys[1]));
    let [_also_stayed, http] = [(); 2].map(|()| http_using(cluster.node("n5"), &keys[1]));
    let stop = AtomicBool::new(false);
    let writes = AtomicUsize::new(0);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| {
            for key in keys.iter().cycle().take_while(|_| !stop.load(Relaxed)) {
                let before = writes.fetch_add(1, Relaxed);
                let value = (before + 1).to_string();
                redis.expect(&format!("SET {key} {before}"), "+OK");
                redis.expect(&format!("INCR {key}"), &format!(":{value}"));
                assert_eq!(send(&http, &format!("GET /kv/{key}"), "").text(), value);
            }
        });
        eventually("the load runs", PATIENCE, || writes.load(Relaxed) > 20);
        cluster.kill("n9");
        let at_kill = writes.load(Relaxed);
        eventually("the load continues", PATIENCE, || writes.load(Relaxed) > at_kill + 100);
    });
}
