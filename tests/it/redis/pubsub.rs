//! Pub/sub across nodes.

use std::{thread, time::Duration};

use quorate_tests::{
    Node, PATIENCE, ReservedCore, eventually,
    resp::{Connection, multibulk, words},
    run_in,
};
use serde_json::json;

use super::cluster_of;

fn subscribe(node: &Node, channel: &str) -> Connection {
    let mut redis = node.redis();
    redis.expect(&format!("SUBSCRIBE {channel}"), &format!("*3 $subscribe ${channel} :1"));
    redis
}

#[track_caller]
fn expect_message(redis: &mut Connection, payload: &str) {
    assert_eq!(redis.reply().items[2].text, payload);
}

fn await_subscribers(node: &Node, count: usize) {
    eventually("the subscribers are counted", PATIENCE, || {
        node.redis().run("PUBSUB NUMSUB c").items[1].text == count.to_string()
    });
}

#[test]
#[ignore = "slow"]
fn subscribers_on_all_nodes_get_the_messages_of_all_nodes_in_order() {
    const MESSAGES: usize = 2_000;
    let mut cluster = cluster_of(3).start();
    let mut subscribers: Vec<_> = cluster.running().map(|node| subscribe(node, "c")).collect();
    cluster.running().for_each(|node| await_subscribers(node, 3));
    thread::scope(|scope| {
        for (publisher, mut redis) in cluster.running().map(Node::redis).enumerate() {
            let requests: Vec<_> =
                (0..MESSAGES).map(|i| words(&format!("PUBLISH c {publisher}{i}"))).collect();
            scope
                .spawn(move || assert!(redis.pipeline(&requests).iter().all(|it| it.kind == b':')));
        }
    });
    for redis in &mut subscribers {
        let mut next = [0; 3];
        for _ in 0..3 * MESSAGES {
            let text = redis.reply().items.remove(2).text;
            let expected = &mut next[usize::from(text[0] - b'0')];
            assert_eq!(text.slice(1..), expected.to_string());
            *expected += 1;
        }
    }

    // The restart of a node does not disturb the subscribers of the others.
    cluster.kill("n3");
    await_subscribers(cluster.node("n1"), 2);
    subscribers[2] = subscribe(cluster.node("n2"), "c");
    cluster.start("n3");
    await_subscribers(cluster.node("n3"), 3);
    cluster.node("n3").redis().expect("PUBLISH c back", ":3");
    subscribers.iter_mut().for_each(|redis| expect_message(redis, "back"));
}

#[test]
fn a_subscriber_that_misses_messages_is_disconnected() {
    let cluster = cluster_of(3).start();
    let [mut reading, _stuck, mut hung] =
        ["n1", "n1", "n3"].map(|id| subscribe(cluster.node(id), "c"));
    await_subscribers(cluster.node("n1"), 3);
    cluster.pause("n3");
    let mut publisher = cluster.node("n1").redis();
    let payload = "x".repeat(1 << 20);
    for _ in 0..64 {
        assert_eq!(publisher.call(&["PUBLISH", "c", &payload]).kind, b':');
        assert_eq!(reading.reply().items[2].text.len(), payload.len());
    }
    cluster.resume("n3");
    eventually("n3 closes the connection", PATIENCE, || hung.try_call(&["PING"]).is_err());
    await_subscribers(cluster.node("n1"), 1);
}

#[test]
fn transactions_and_scripts_publish_once_and_only_if_they_are_applied() {
    const SCRIPT: &str = "EVAL redis.call('PUBLISH','c',redis.call('INCR',KEYS[1]))";
    let cluster = cluster_of(3).field("timeout_ms", 10_000).start();
    let mut subscriber = subscribe(cluster.node("n1"), "c");
    let mut redis = cluster.node("n2").redis();
    cluster.running().for_each(|node| await_subscribers(node, 1));
    thread::scope(|scope| {
        for mut redis in cluster.running().map(Node::redis) {
            scope
                .spawn(move || (0..20).for_each(|_| redis.expect(&format!("{SCRIPT} 1 n"), "nil")));
        }
    });
    let counts: std::collections::BTreeSet<_> =
        (0..60).map(|_| subscriber.reply().items.remove(2).text).collect();
    assert_eq!(counts.len(), 60);
    redis.expect("WATCH n; INCR n; MULTI; PUBLISH c failed; EXEC", "*-1");
    redis.expect(&format!("{SCRIPT}redis.call('SORT','other') 1 n"), "-ERR");
    redis.expect("MULTI; PUBLISH c applied; INCR n; EXEC", "*2 :1 :62");
    expect_message(&mut subscriber, "applied");

    // This client does not wait for its replies.
    redis.send(b"SET data 1\r\nPUBLISH c written\r\n");
    drop(redis);
    expect_message(&mut subscriber, "written");
    cluster.node("n3").redis().expect("GET data", "$1");
}

#[test]
fn a_failed_publish_is_retryable_only_on_its_own() {
    let cluster = cluster_of(4).start();
    let [mut redis, mut script] = [(); 2].map(|()| cluster.node("n4").redis());
    let change = ["layout", "change", "--yes", "--remove", "n4"];
    assert_eq!(run_in(cluster.folder(), &change, &[]).code, Some(0));
    eventually("n4 has left", PATIENCE, || redis.run("PUBLISH c x").code() == "CLUSTERDOWN");
    let exec = redis.pipeline(&["MULTI", "PUBLISH c x", "EXEC"].map(words)).remove(2);
    script.send(&multibulk(&words("EVAL redis.call('PUBLISH','c','x') 0")));
    redis.send(b"PUBLISH c x\r\nINCR n\r\n");
    // Clients that have closed their side get their errors at once.
    script.close_write_side();
    redis.close_write_side();
    assert_eq!(script.reply().code(), "CLUSTERDOWN", "its transaction is rejected before it runs");
    let first = redis.reply();
    for reply in [&exec.items[0], &first] {
        let text = reply.to_string();
        assert!(text.starts_with("-INDETERMINATE the message was not published"), "{text}");
    }
}

#[test]
fn tokens_and_limits_apply_to_channels() {
    let tokens = json!(["all", {"token": "reader", "read_only": true}, {"token": "app", "key_prefix": "app/"}]);
    let cluster =
        cluster_of(1).field("client_auth", "token").field("client_tokens", tokens).start();
    let mut other = cluster.node("n1").redis();
    let mut redis = cluster.node("n1").redis();
    other.expect("AUTH reader; SUBSCRIBE secret", "*3 $subscribe $secret :1");
    for (lines, expected) in [
        ("SUBSCRIBE a", "-NOAUTH"),
        ("AUTH reader; PUBLISH a x", "-NOPERM"),
        ("AUTH app; PUBLISH app/a x", ":0"),
        ("SUBSCRIBE app/a secret", "-NOPERM"),
        ("PSUBSCRIBE app?*", "-NOPERM"),
        ("PUBSUB NUMSUB secret", "-NOPERM"),
        ("PUBSUB CHANNELS", "*0"),
        ("EVAL redis.call('PUBLISH','secret','x') 0", "-NOPERM"),
        ("MULTI; SUBSCRIBE app/a; EXEC", "-EXECABORT"),
        ("PSUBSCRIBE app/*", "*3 $psubscribe $app/* :1"),
        ("RESET; AUTH all; PUBLISH secret first", ":1"),
        (&format!("SUBSCRIBE {}", "c".repeat(1025)), "-ERR channel is longer"),
        (&format!("PUBLISH c {}", "x".repeat((8 << 20) + 1)), "-ERR message exceeds"),
        (&format!("PSUBSCRIBE{}", " p".repeat(20_000)), "-ERR the subscriptions"),
        ("PUBSUB NUMPAT", ":0"),
    ] {
        redis.expect(lines, expected);
    }
    expect_message(&mut other, "first");
}

#[test]
#[ignore = "slow"]
fn a_large_message_reaches_many_subscribers_before_their_next_reply() {
    let cluster = cluster_of(1).start();
    let node = cluster.node("n1");
    let payload = "x".repeat(4 << 20);
    let subscribers: Vec<_> = (0..80).map(|_| subscribe(node, "c")).collect();
    let mut by_pattern = node.redis();
    by_pattern.expect("HELLO 3; PSUBSCRIBE n?w*", ">3 $psubscribe $n?w* :1");
    for message in [&payload, &payload, "last"] {
        assert_eq!(node.redis().call(&["PUBLISH", "c", message]).text, "80");
    }
    for mut redis in subscribers {
        redis.send(b"QUIT\r\n");
        assert_eq!([(); 3].map(|()| redis.reply().items[2].text.len()), [4 << 20, 4 << 20, 4]);
        assert_eq!(redis.reply().text, "OK");
    }
    node.redis().expect("SPUBLISH news no; PUBLISH news yes", ":1");
    assert_eq!(by_pattern.reply().to_string(), ">4 $pmessage $n?w* $news $yes");
}

#[test]
#[ignore = "slow"]
fn a_slow_subscriber_survives_a_burst_from_all_nodes() {
    let _core = ReservedCore::wait();
    let cluster = cluster_of(3).start();
    cluster.running().for_each(|node| node.redis().expect("SET started 1", "+OK"));
    let mut subscriber = subscribe(cluster.node("n1"), "c");
    cluster.running().for_each(|node| await_subscribers(node, 1));
    let requests = &vec![words(&format!("PUBLISH c {}", "x".repeat(1 << 20))); 40];
    thread::scope(|scope| {
        for mut redis in cluster.running().map(Node::redis) {
            scope.spawn(move || assert!(redis.pipeline(requests).iter().all(|it| it.kind == b':')));
        }
        for _ in 0..3 * requests.len() {
            assert_eq!(subscriber.reply().items[2].text.len(), 1 << 20);
            thread::sleep(Duration::from_millis(30)); // it is slower than the publishers
        }
    });
}

#[test]
fn reset_follows_the_earlier_messages_in_their_protocol() {
    let cluster =
        cluster_of(1).field("client_auth", "token").field("client_tokens", json!(["all"])).start();
    let [mut subscriber, mut publisher] = [(); 2].map(|()| cluster.node("n1").redis());
    subscriber.expect("AUTH all; HELLO 3; SUBSCRIBE c", ">3 $subscribe $c :1");
    publisher.expect("AUTH all", "+OK");
    // They do not fit in the buffers of the sockets.
    let payload = "x".repeat(20_000);
    publisher.pipeline(&vec![words(&format!("PUBLISH c {payload}")); 500]);
    subscriber.send(b"RESET\r\n");
    for _ in 0..500 {
        let message = subscriber.reply();
        assert_eq!((message.kind, message.items.len()), (b'>', 3));
    }
    assert_eq!(subscriber.reply().text, "RESET");
    publisher.expect("PUBLISH c late", ":0");
    subscriber.expect("GET k", "-NOAUTH");
}
