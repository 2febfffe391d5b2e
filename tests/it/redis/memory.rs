//! Requests that need much memory, on a node that has little.

use std::time::Duration;

use quorate_tests::{
    Cluster, ReservedCore, now,
    resp::{multibulk, words},
};

use super::cluster_of;

const LIMIT_MIB: usize = 320;
/// A subscriber that reads nothing for this long may be disconnected.
const MAX_STALL: Duration = Duration::from_secs(1);

fn start() -> Cluster {
    cluster_of(1).field("max_memory_bytes", LIMIT_MIB << 20).field("timeout_ms", 60_000).start()
}

#[test]
#[ignore = "slow"]
fn p8_short_commands_on_large_values_succeed_within_the_memory_limit() {
    let _core = ReservedCore::wait();
    let cluster = start();
    let mut redis = cluster.node("n1").redis();
    for (name, args, expected) in [("SETBIT", "24000000 1", ":0"), ("EXPIRE", "1000", ":1")] {
        let requests: Vec<_> = (0..60).map(|key| words(&format!("{name} k{key} {args}"))).collect();
        redis.pipeline(&requests).iter().for_each(|it| assert_eq!(it.to_string(), expected));
    }
    #[cfg(target_os = "linux")]
    assert!(crate::memory::peak_mib(cluster.node("n1")) <= LIMIT_MIB);

    // Together, the replies are larger than the memory for reads, and than that of all connections.
    let keys: String = (0..20).map(|key| format!(" k{key}")).collect();
    redis.expect(&format!("MGET{keys}"), "-ERR");
    let values = redis.pipeline(&Vec::from_iter((0..20).map(|key| words(&format!("GET k{key}")))));
    assert_eq!(values.iter().map(|it| it.text.len()).collect::<Vec<_>>(), [3_000_001; 20]);
}

#[test]
#[ignore = "slow"]
fn later_replies_of_a_pipeline_do_not_take_the_memory_that_its_first_read_needs() {
    const VALUE_BYTES: usize = 7 << 20;
    let _core = ReservedCore::wait();
    let cluster = cluster_of(1).field("sync", "os").field("timeout_ms", 60_000).start();
    let mut redis = cluster.node("n1").redis();
    // Together, they exceed the memory for reads and the replies that a connection copies.
    for key in 0..30 {
        redis.run(&format!("SETRANGE k{key} {} x", VALUE_BYTES - 1));
    }
    let later = (1..30).map(|key| words(&format!("GETRANGE k{key} 0 -1")));
    let requests: Vec<_> = [words("GET k0")].into_iter().chain(later).collect();
    let lengths: Vec<_> = redis.pipeline(&requests).iter().map(|it| it.text.len()).collect();
    assert_eq!(lengths, [VALUE_BYTES; 30]);
}

#[test]
fn a_script_gets_only_the_heap_that_fits_in_the_memory_limit() {
    let cluster = start();
    let error = format!("-ERR script exceeded the memory limit of {} bytes", (LIMIT_MIB << 20) / 8);
    cluster.node("n1").redis().expect("EVAL return(#string.rep('x',5e7)) 1 k", &error);
}

#[test]
fn a_watch_that_does_not_fit_fails_its_transaction_until_another_client_has_made_room() {
    let cluster = start();
    let keys: String = (0..1_000).map(|it| format!(" {it:01000}")).collect();
    let watch = format!("WATCH{keys}");
    let mut clients: Vec<_> = (0..2).map(|_| cluster.node("n1").redis()).collect();
    clients.iter_mut().for_each(|it| it.expect(&watch, "+OK"));
    let mut late = cluster.node("n1").redis();
    late.expect(&watch, "-TRYAGAIN");
    late.expect("MULTI; SET a 1; EXEC; EXISTS a", ":0");
    late.expect("WATCH a; MULTI; SET a 1; EXEC", "*1 +OK");
    clients[0].expect("UNWATCH", "+OK");
    late.expect(&watch, "+OK");
}

#[test]
fn a_pool_of_clients_can_count_the_keys_at_once() {
    let cluster = start();
    let mut clients: Vec<_> = (0..40).map(|_| cluster.node("n1").redis()).collect();
    clients[0].expect("SET cat meow", "+OK");
    clients.iter_mut().for_each(|it| it.send(&multibulk(&["INFO", "keyspace"])));
    for client in &mut clients {
        let reply = client.reply().to_string();
        assert!(reply.contains("db0:keys=1,"), "{reply}");
    }
}

#[test]
#[ignore = "slow"]
fn p8_stuck_subscribers_are_disconnected_and_logged_while_other_clients_continue() {
    let _core = ReservedCore::wait();
    let cluster = start();
    let node = cluster.node("n1");
    let payload = "x".repeat(500_000);
    let mut stuck: Vec<_> = (0..8).map(|_| node.redis()).collect();
    for (number, redis) in stuck.iter_mut().enumerate() {
        redis.run(&format!("SUBSCRIBE {number}"));
    }
    let mut redis = node.redis();
    redis.call(&["SET", "page", &payload]);
    // Each subscriber stays below its own limit.
    let mut receivers = Vec::new();
    for number in (0..8).cycle().take(8 * 40) {
        receivers.push(redis.call(&["PUBLISH", &number.to_string(), &payload]).to_string());
        assert_eq!(redis.run("GET page").text.len(), payload.len());
    }
    assert!(receivers.iter().any(|it| it == ":0"));
    node.wait_for_log("closing a Redis connection: the node is short of memory");
}

#[test]
fn subscribers_without_a_backlog_get_more_large_messages_than_their_share_holds() {
    let cluster = start();
    let node = cluster.node("n1");
    let payload = "x".repeat(4 << 20);
    let publish_to_new_subscriber = |number: usize| {
        let mut subscriber = node.redis();
        subscriber.run(&format!("SUBSCRIBE {number}"));
        let published = now();
        assert_eq!(node.redis().call(&["PUBLISH", &number.to_string(), &payload]).text, "1");
        (subscriber, published)
    };
    let subscribers: Vec<_> = (0..7).map(publish_to_new_subscriber).collect();
    // On a busy machine, the first subscribers may already have exceeded the stall timeout.
    for (mut subscriber, published) in subscribers.into_iter().rev() {
        match subscriber.try_reply() {
            Ok(message) => assert_eq!(message.items[2].text.len(), payload.len()),
            Err(error) => assert!(now() >= published + MAX_STALL, "disconnected early: {error}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_rest_of_a_pipeline_that_does_not_fit_is_rejected_and_its_writes_are_not_repeated() {
    let _core = ReservedCore::wait();
    let cluster = start();
    let value = "x".repeat(1 << 20);
    let mut redis = cluster.node("n1").redis();
    redis.call(&["SET", "page", &value]);
    let commands =
        [multibulk(&["GET", "page"]), multibulk(&["ECHO", &value]), multibulk(&["INCR", "n"])];
    // Like most blocking clients, it sends everything before it reads.
    (0..200).for_each(|_| redis.send(&commands.concat()));
    let counts: Vec<_> = (0..600).map(|_| redis.reply()).skip(2).step_by(3).collect();
    let applied = counts.iter().take_while(|it| it.to_string().starts_with(':')).count();
    assert!((1..200).contains(&applied));
    assert!(counts[applied..].iter().all(|it| it.code() == "OOM"));
    redis.expect_closed();
    assert_eq!(cluster.node("n1").redis().run("GET n").text, applied.to_string());
}

#[test]
fn stalled_uploads_make_room_for_others_and_get_an_error_that_allows_a_retry() {
    let _core = ReservedCore::wait();
    let cluster = start();
    let value = "x".repeat(6 << 20);
    let set = multibulk(&["SET", "page", &value]);
    let (start, end) = set.split_at(set.len() - 10);
    let watch = multibulk(&words(&format!("WATCH{}", " key".repeat(20_000))));
    let mut watcher = cluster.node("n1").redis();
    let cut = watch.len() - 3;
    watcher.send(&watch[..cut]);
    let mut clients: Vec<_> = (0..12).map(|_| cluster.node("n1").redis()).collect();
    for redis in &mut clients {
        redis.expect("MULTI", "+OK");
        redis.send(start);
    }
    cluster.node("n1").wait_for_log("rejecting a stalled Redis request");
    let mut rejected = 0;
    for redis in &mut clients {
        redis.send(end);
        let queued = redis.reply();
        let executed = redis.run("EXEC");
        if queued.text != "QUEUED" {
            assert_eq!(executed.code(), "TRYAGAIN", "{queued} {executed}");
            rejected += 1;
        }
    }
    assert!(rejected > 0);

    // A transaction must not run without the condition of a rejected `WATCH`.
    watcher.send(&watch[cut..]);
    let expected = if watcher.reply().text == "OK" { ":1" } else { ":0" };
    watcher.expect("MULTI; SET key 1; EXEC; EXISTS key", expected);
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn p8_many_replies_of_small_values_stay_within_the_memory_limit() {
    let _core = ReservedCore::wait();
    let cluster = start();
    let value = "x".repeat(9_000);
    let node = cluster.node("n1");
    let keys = || (0..64).map(|key| format!("k{key}"));
    let mut redis = node.redis();
    redis.call(&["HSET", "hash", "f", &value]);
    keys().for_each(|key| _ = redis.call(&["SET", &key, &value]));
    let gets: Vec<_> = keys().cycle().take(640).flat_map(|key| multibulk(&["GET", &key])).collect();
    let fields = multibulk(&words(&format!("HMGET hash{}", " f".repeat(800))));
    for request in [gets, fields, multibulk(&words("HGET hash f")).repeat(800)] {
        let mut clients: Vec<_> = (0..100).map(|_| node.redis()).collect();
        clients.iter_mut().for_each(|it| it.send(&request));
        // Those that have not read in time are disconnected.
        let served = clients.into_iter().filter_map(|mut it| it.try_call(&["PING"]).ok());
        assert!(served.count() > 0);
    }
    assert!(crate::memory::peak_mib(node) <= LIMIT_MIB);
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn p8_commands_that_follow_a_rejected_one_stay_within_the_memory_limit() {
    let _core = ReservedCore::wait();
    // With a short timeout, many of the writes are rejected. Their connections then search the rest for further writes.
    let cluster =
        cluster_of(1).field("max_memory_bytes", LIMIT_MIB << 20).field("timeout_ms", 500).start();
    let node = cluster.node("n1");
    let set = multibulk(&["SET", "page", &"x".repeat(900_000)]);
    let exists = multibulk(&words(&format!("EXISTS{}", " a".repeat(10_000))));
    let pipeline = &[set, exists].concat();
    let clients: Vec<_> = (0..400).map(|_| node.redis()).collect();
    std::thread::scope(|scope| {
        for mut redis in clients {
            scope.spawn(move || {
                redis.send(pipeline);
                let _ = (redis.reply(), redis.reply());
                redis.expect("PING", "+PONG");
            });
        }
    });
    assert!(crate::memory::peak_mib(node) <= LIMIT_MIB);
}
