//! Collections of more than 1 MiB, which are read and written in parts.

use std::{
    io::{self, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::mpsc::{self, Receiver, Sender},
    thread,
};

use quorate_tests::{
    PATIENCE, Relay,
    resp::{Frame, multibulk},
};

use super::{
    access::documented_rules,
    follow::{Follower, arrives},
    server::{Redis, assert_has, quorate},
};
use crate::redis::{
    cluster_of,
    large::{add, content, contents, fill},
    streams,
};

#[test]
#[ignore = "slow"]
fn large_collections_move_in_and_out_with_the_documented_permissions() {
    let Some((source, target)) = Redis::start("").zip(Redis::start("")) else { return };
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let mut app = source.connect();
    let mut rules = documented_rules();
    if app.run("PEXPIRETIME key").code() == "ERR" {
        rules = rules.replace(" +pexpiretime", "");
    }
    if app.run("HPTTL key FIELDS 1 field").code().is_empty() {
        rules += " +hpttl";
    }
    app.expect(&format!("ACL SETUSER migration on >pw {rules}"), "+OK");
    fill(&mut app);
    let url = format!("redis://migration:pw@{}", source.addr);
    let import = |options: &str, code| quorate(&cluster, &format!("import {options}{url}"), code);

    assert_has(&import("--dry-run ", 0), &["5 created"]);
    assert_has(&import("", 0), &["5 created"]);
    assert_eq!(contents(&mut cluster.node("n1").redis()), contents(&mut app));
    import("--verify ", 0);
    app.expect("ZADD zset 7 low", ":0");
    assert_has(&import("--verify ", 1), &["zset", "the values differ"]);
    assert_has(&import("", 0), &["1 replaced, 4 kept"]);

    let mut copied = target.connect();
    copied.expect("SET list old EX 999", "+OK");
    let export = format!("export {}", target.url());
    assert_has(&quorate(&cluster, &export, 1), &["list in database 0: the server already has"]);
    let output = quorate(&cluster, &format!("{export} --quick --accept existing-keys"), 0);
    assert_has(&output, &["exported 5 values"]);
    assert_eq!(contents(&mut copied), contents(&mut app));
    copied.expect("DBSIZE", ":5");

    app.call(&["RPUSH", "list", &"x".repeat((1 << 20) + 1)]);
    assert_has(&import("", 1), &["cannot copy list", "at most 1 MiB"]);
}

#[test]
#[ignore = "slow"]
fn a_follower_copies_a_large_list_again_when_it_changes() {
    let Some(source) = Redis::start("") else { return };
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let mut app = source.connect();
    add(&mut app, "RPUSH jobs", 0..6_000);
    let follower = Follower::start(&cluster, &source.url());
    app.expect("LTRIM jobs 3000 -1; RPUSH jobs last", ":3001");
    arrives(&cluster, 0, "LINDEX jobs -1", "$last");
    follower.stop(0);
    assert_eq!(content(&mut cluster.node("n1").redis(), "jobs"), content(&mut app, "jobs"));
}

#[test]
#[ignore = "slow"]
fn other_keys_arrive_while_a_follower_copies_a_large_collection() {
    let Some(source) = Redis::start("") else { return };
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let mut app = source.connect();
    let relay = Relay::start();
    relay.forward_to(source.addr);
    let follower = Follower::start(&cluster, &format!("redis://{}", relay.addr()));
    // The connection for the collection goes through a second relay, which withholds the scan.
    let (gate, scan_began, open) = gate(source.addr, "ZSCAN");
    relay.forward_to(gate);
    source.repeat(1_500, "redis.call('ZADD', 'board', i, i .. string.rep('x', 1000))");
    scan_began.recv_timeout(PATIENCE).unwrap();
    app.expect("ZADD board -1 newcomer; SET session 1", "+OK");
    arrives(&cluster, 0, "GET session", "$1");
    cluster.node("n1").redis().expect("EXISTS board", ":0");

    relay.forward_to(source.addr);
    drop(open);
    follower.stop(0);
    cluster.node("n1").redis().expect("ZCARD board", ":1501");
}

/// Forwards one connection to `target`. It reports the first request with the command `name`, and holds that until the sender is dropped.
fn gate(target: SocketAddr, name: &'static str) -> (SocketAddr, Receiver<()>, Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let (report, reported) = mpsc::channel();
    let (open, opened) = mpsc::channel();
    thread::spawn(move || -> io::Result<()> {
        let (client, _) = listener.accept()?;
        let mut server = TcpStream::connect(target)?;
        let mut replies = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut replies.0, &mut replies.1));
        let mut requests = BufReader::new(client);
        loop {
            let args =
                Vec::from_iter(Frame::try_read(&mut requests)?.items.into_iter().map(|it| it.text));
            if args[0] == name {
                _ = report.send(());
                _ = opened.recv();
            }
            server.write_all(&multibulk(&args))?;
        }
    });
    (addr, reported, open)
}

#[test]
#[ignore = "slow"]
fn a_rotating_list_of_mostly_equal_elements_is_copied_at_one_point_in_time() {
    let Some(source) = Redis::start("") else { return };
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let mut app = source.connect();
    let push = format!("RPUSH ring mark{}", format!(" {}", "x".repeat(1_000)).repeat(99));
    (0..60).for_each(|_| _ = app.run(&push));
    let writer = thread::spawn(move || while app.run("RPOPLPUSH ring ring").code().is_empty() {});
    let output = quorate(&cluster, &format!("import {}", source.url()), 0);
    // The writer ends at its `WRONGTYPE`.
    source.connect().expect("SET ring done", "+OK");
    writer.join().unwrap();

    assert!(!output.contains("can mix"), "{output}");
    let copy = cluster.node("n1").redis().run("LRANGE ring 0 -1").items;
    assert_eq!(copy.len(), 6_000);
    assert!(copy.iter().zip(&copy[100..]).all(|(first, next)| first.text == next.text));
}

#[test]
fn a_collection_that_changes_while_it_is_read_in_parts_is_left_out() {
    let Some(source) = Redis::start("") else { return };
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    source.repeat(1_500, "redis.call('HSET', 'hash', i, string.rep('v', 1000))");
    let (addr, reached, open) = gate(source.addr, "HSCAN");
    let output = thread::scope(|scope| {
        let mut app = source.connect();
        scope.spawn(move || {
            reached.recv().unwrap();
            app.expect("HSET hash 1 changed", ":0");
            drop(open);
        });
        quorate(&cluster, &format!("import redis://{addr}"), 1)
    });
    assert_has(&output, &["cannot copy hash", "--accept lossy-copy"]);
    cluster.node("n1").redis().expect("EXISTS hash", ":0");
}

#[test]
#[ignore = "slow"]
fn streams_move_in_and_out_with_their_groups() {
    let Some((source, target)) = Redis::start("").zip(Redis::start("")) else { return };
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let mut app = source.connect();
    if app.run("PEXPIRETIME key").code() == "ERR" {
        return; // the test's streams need Redis 7
    }
    app.expect(&format!("ACL SETUSER migration on >pw {}", documented_rules()), "+OK");
    let keys = [("tiny", 5), ("large", 1_500)];
    keys.iter().for_each(|(key, count)| streams::fill(&mut app, key, *count));
    let import = format!("import redis://migration:pw@{}", source.addr);
    assert_has(&quorate(&cluster, &import, 0), &["2 created"]);
    quorate(&cluster, &format!("{import} --verify"), 0);
    quorate(&cluster, &format!("export --quick {}", target.url()), 0);
    for (key, _) in keys {
        let original = streams::content(&mut app, key);
        assert!(streams::content(&mut cluster.node("n1").redis(), key) == original, "{key}");
        assert!(streams::content(&mut target.connect(), key) == original, "{key}");
    }

    cluster.node("n1").redis().expect("XDEL large 1", ":1");
    target.connect().expect("FLUSHALL", "+OK");
    let output = quorate(&cluster, &format!("export --quick {}", target.url()), 1);
    assert_has(&output, &["cannot copy large in database 0: Redis would drop 1 pending entries"]);
    target.connect().expect("EXISTS large", ":0");
    target.connect().expect("DBSIZE", ":1");
    let output = quorate(
        &cluster,
        &format!("export --quick --accept lossy-copy,existing-keys {}", target.url()),
        0,
    );
    assert_has(&output, &["large in database 0 loses 1 pending entries"]);
}

#[test]
fn a_large_hash_with_binary_fields_is_imported() {
    let Some(source) = Redis::start("") else { return };
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let fill =
        r"for i = 1, 1500 do redis.call('HSET', 'hash', '\255' .. i, string.rep('v', 1000)) end";
    source.connect().call(&["EVAL", fill, "0"]);
    quorate(&cluster, &format!("import {}", source.url()), 0);
    cluster.node("n1").redis().expect("HLEN hash", ":1500");
}

#[test]
#[ignore = "slow"]
fn following_ends_with_the_latest_positions_of_consumer_groups() {
    let Some(source) = Redis::start("") else { return };
    let cluster = cluster_of(1).field("timeout_ms", 5_000).start();
    let mut app = source.connect();
    // The final comparison has only a sample of these.
    let mut for_each_stream = |calls: &str| {
        let script = format!("for key = 1, 1100 do {calls} end return 1");
        assert_eq!(app.call(&["EVAL", &script, "0"]).text, "1");
    };
    for_each_stream(
        "redis.call('XADD', key, 1, 'f', 'v') redis.call('XGROUP', 'CREATE', key, 'g', 0)",
    );
    let follower = Follower::start(&cluster, &source.url());
    for_each_stream("redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', key, '>')");
    follower.stop(0);
    quorate(&cluster, &format!("import --verify {}", source.url()), 0);
}
