//! Blocking commands, and commands that wait out a brief failure.

use std::{fs, net::SocketAddr, thread};

use quorate_tests::{
    Node, PATIENCE, eventually,
    resp::{Connection, multibulk, words},
    signal,
};
use rustix::process::Signal;
use serde_json::json;

use super::{cluster_of, metric};

fn expect_blocked(node: &Node, count: u64) {
    eventually(&format!("{count} clients are blocked"), PATIENCE, || {
        metric(node, "quorate_redis_blocked_clients") == count
    });
}

/// Sends a pipeline, and waits until its client is blocked.
fn block_on(node: &Node, mut redis: Connection, lines: &str) -> Connection {
    let before = metric(node, "quorate_redis_blocked_clients");
    redis.send(&lines.split("; ").flat_map(|it| multibulk(&words(it))).collect::<Vec<_>>());
    expect_blocked(node, before + 1);
    redis
}

pub(super) fn block(node: &Node, lines: &str) -> Connection {
    block_on(node, node.redis(), lines)
}

#[test]
#[ignore = "slow"]
fn waiters_get_the_elements_that_are_pushed_through_other_nodes() {
    let cluster = cluster_of(3).start();
    let node = cluster.node("n1");
    let mut redis = cluster.node("n2").redis();
    for (command, push, expected) in [
        ("BLPOP a b 0", "RPUSH b 1", "*2 $b $1"),
        ("BRPOP a 0", "RPUSH a 1 2", "*2 $a $2"),
        ("BLMOVE b c LEFT RIGHT 0", "RPOPLPUSH a b", "$1"),
        ("BRPOPLPUSH b c 0", "EVAL return(redis.call('RPUSH','b',3)) 0", "$3"),
        ("BLMPOP 0 2 a b LEFT COUNT 5", "RENAME c b", "*2 $b *2 $3 $1"),
        ("BZPOPMIN y z 0", "MULTI; ZADD z 1 m; EXEC", "*3 $z $m $1"),
        ("BZPOPMAX z 0", "ZADD z 1 m 2 n", "*3 $z $n $2"),
        ("BZMPOP 0 1 y MIN", "ZADD y 5 m", "*2 $y *1 *2 $m $5"),
    ] {
        let mut waiter = block(node, command);
        redis.pipeline(&push.split("; ").map(words).collect::<Vec<_>>());
        assert_eq!(waiter.reply().to_string(), expected, "{command}");
        expect_blocked(node, 0);
    }
    // Another type is an error only on arrival. The read for the second command also counts for the first.
    let mut waiter = block(node, "BLPOP a b 0");
    redis.expect("SET a text", "+OK");
    node.redis().expect("BLPOP a 0", "-WRONGTYPE");
    redis.expect("RPUSH b 4", ":1");
    assert_eq!(waiter.reply().to_string(), "*2 $b $4");
    for (lines, expected) in [
        ("BLPOP b c 0.01", "*-1"),
        ("BLMOVE b c LEFT LEFT 0.01", "*-1"),
        ("BZPOPMIN y z 0.001", "*3 $z $m $1"),
        ("BLPOP b -1", "-ERR timeout is negative"),
        ("MULTI; BLPOP b c 0; BLMOVE b c LEFT LEFT 0; EXEC", "*2 *-1 nil"),
        ("RPUSH b 5; EVAL return(redis.call('BLPOP','c','b',0)) 0", "*2 $b $5"),
    ] {
        redis.expect(lines, expected);
    }
    a_large_list_releases_all_waiters(node, &mut redis);
    the_oldest_waiter_that_is_still_connected_comes_first(node, &mut redis);
    one_push_serves_waiters_of_all_forms_in_order(node, &mut redis);
    another_client_can_see_and_end_a_wait(node);
}

fn a_large_list_releases_all_waiters(node: &Node, redis: &mut Connection) {
    let waiters = ["BLPOP large 0", "BRPOP none large 0"].map(|it| block(node, it));
    let element = "x".repeat(20_000);
    redis.expect(&format!("RPUSH large{}", format!(" {element}").repeat(100)), ":100");
    waiters.into_iter().for_each(|mut it| assert_eq!(it.reply().items[1].text, element));
    assert_eq!(redis.run("BLPOP large 0").items[1].text, element);
    redis.expect("LLEN large", ":97");
}

fn the_oldest_waiter_that_is_still_connected_comes_first(node: &Node, redis: &mut Connection) {
    // The end of its input follows a command that cannot start.
    let left = block(node, "BLPOP queue 0; SET later 1");
    let mut waiters = ["BLPOP queue 0; SET after 1", "BLPOP queue 0"].map(|it| block(node, it));
    drop(left);
    expect_blocked(node, 2);
    redis.expect("EXISTS later after", ":0");
    for (waiter, element) in waiters.iter_mut().zip(["1", "2"]) {
        redis.expect(&format!("RPUSH queue {element}"), ":1");
        assert_eq!(waiter.reply().to_string(), format!("*2 $queue ${element}"));
    }
    assert_eq!(waiters[0].reply().to_string(), "+OK");
}

fn one_push_serves_waiters_of_all_forms_in_order(node: &Node, redis: &mut Connection) {
    let waiters = [
        ("BLPOP urgent jobs 0", "*2 $jobs $1"),
        ("BLPOP jobs 0", "*2 $jobs $2"),
        ("BLMOVE jobs running LEFT LEFT 0", "$3"),
        ("BLMPOP 0 1 jobs LEFT COUNT 9", "*2 $jobs *2 $4 $5"),
    ];
    let waiters = waiters.map(|(command, expected)| (block(node, command), expected));
    redis.expect("RPUSH jobs 1 2 3 4 5", ":5");
    for (mut waiter, expected) in waiters {
        assert_eq!(waiter.reply().to_string(), expected);
    }
}

fn another_client_can_see_and_end_a_wait(node: &Node) {
    let mut waiter = node.redis();
    let mut redis = node.redis();
    let id = String::from_utf8(waiter.run("CLIENT ID").text.into()).unwrap();
    for (reason, expected) in [("TIMEOUT", "*-1"), ("ERROR", "-UNBLOCKED client unblocked")] {
        redis.expect(&format!("CLIENT UNBLOCK {id}"), ":0");
        waiter = block_on(node, waiter, "BLPOP queue 0");
        let line = redis.run(&format!("CLIENT LIST ID {id}")).to_string();
        assert!(line.contains("flags=b") && line.contains("cmd=blpop"), "{line}");
        assert!(redis.run("INFO clients").to_string().contains("blocked_clients:1"));
        redis.expect(&format!("CLIENT UNBLOCK {id} {reason}"), ":1");
        assert!(waiter.reply().to_string().starts_with(expected));
    }
}

#[test]
fn a_waiter_whose_token_is_revoked_leaves_its_element_to_the_next() {
    let builder = cluster_of(1).field("client_auth", "token");
    let cluster = builder.field("client_tokens", json!(["kept", "revoked"])).start();
    let node = cluster.node("n1");
    let connect = |token: &str| {
        let mut redis = node.redis();
        redis.expect(&format!("AUTH {token}"), "+OK");
        redis
    };
    let mut redis = connect("kept");
    let mut probe = connect("revoked");
    let mut count = 0;
    let mut waiters = ["revoked", "kept"].map(|token| {
        let mut waiter = connect(token);
        waiter.send(b"BLPOP queue 0\r\n");
        count += 1;
        eventually("it is blocked", PATIENCE, || {
            redis.run("INFO clients").to_string().contains(&format!("blocked_clients:{count}"))
        });
        waiter
    });
    let path = cluster.folder().join("nodes.json");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("revoked", "new")).unwrap();
    assert!(signal(node.pid(), Signal::HUP));
    eventually("the token is revoked", PATIENCE, || probe.run("GET a").code() == "NOAUTH");
    redis.expect("RPUSH queue job", ":1");
    assert_eq!(waiters[0].reply().code(), "NOAUTH");
    assert_eq!(waiters[1].reply().to_string(), "*2 $queue $job");
}

/// Pops until it gets `end`, and moves to the other node when its connection closes.
fn work(nodes: [SocketAddr; 2]) -> Vec<usize> {
    let mut jobs = Vec::new();
    for addr in nodes {
        let mut redis = Connection::open(addr, PATIENCE).unwrap();
        while let Ok(reply) = redis.try_call(&["BLPOP", "jobs", "other", "0"]) {
            assert_eq!(reply.items.len(), 2, "{reply}");
            let Ok(job) = str::from_utf8(&reply.items[1].text).unwrap().parse() else {
                return jobs;
            };
            jobs.push(job);
        }
    }
    panic!("the second node has closed the connection");
}

#[test]
#[ignore = "slow"]
fn a_planned_stop_closes_the_connections_of_workers_and_loses_no_element() {
    const WORKERS: usize = 4;
    const JOBS: usize = 120;
    let mut cluster = cluster_of(3).start();
    let mut redis = cluster.node("n2").redis();
    let idle = block(cluster.node("n1"), "BLPOP idle 0");
    let addrs = ["n1", "n3"].map(|id| cluster.node(id).redis_addr());
    let workers = [(); WORKERS].map(|()| thread::spawn(move || work(addrs)));
    expect_blocked(cluster.node("n1"), 1 + WORKERS as u64);
    for job in 0..JOBS {
        assert_eq!(redis.run(&format!("RPUSH jobs {job}")).kind, b':');
        assert!(job != JOBS / 2 || signal(cluster.node("n1").pid(), Signal::TERM));
    }
    idle.expect_closed();
    redis.run(&format!("RPUSH jobs{}", " end".repeat(WORKERS)));
    let mut jobs = workers.map(|it| it.join().unwrap()).concat();
    jobs.sort_unstable();
    assert_eq!(jobs, Vec::from_iter(0..JOBS));
    eventually("n1 exits", PATIENCE, || cluster.ended("n1").is_some());
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_one_process_serve_waiters_for_all_keys() {
    let cluster = cluster_of(6).nodes_per_process(2).start();
    let node = cluster.node("n1");
    let mut redis = cluster.node("n6").redis();
    let waiters: Vec<_> = (0..12).map(|it| block(node, &format!("BLPOP queue{it} 0"))).collect();
    for (number, mut waiter) in waiters.into_iter().enumerate() {
        redis.expect(&format!("RPUSH queue{number} job"), ":1");
        assert_eq!(waiter.reply().to_string(), format!("*2 $queue{number} $job"));
    }
    expect_blocked(node, 0);
}

#[test]
fn commands_wait_out_a_brief_loss_of_the_majority() {
    let cluster = cluster_of(3).field("timeout_ms", 800).start();
    let node = cluster.node("n1");
    node.redis().expect("RPUSH queue job", ":1");
    let mut clients = [
        ("BLPOP queue 0.1", "*2 $queue $job"),
        ("GET a", "nil"),
        ("WATCH a", "+OK"),
        ("MGET a b", "*2 nil nil"),
    ]
    .map(|(line, expected)| (node.redis(), line, expected));
    cluster.pause("n2");
    cluster.pause("n3");
    clients.iter_mut().for_each(|(redis, line, _)| redis.send(&multibulk(&words(line))));
    expect_blocked(node, 1);
    eventually("attempts fail", PATIENCE, || metric(node, "quorate_redis_retries_total") >= 2);
    cluster.resume("n2");
    cluster.resume("n3");
    for (mut redis, line, expected) in clients {
        assert_eq!(redis.reply().to_string(), expected, "{line}");
    }
}
