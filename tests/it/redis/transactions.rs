//! Requests with several keys.

use quorate_tests::{Cluster, request_with, resp::words};

use super::cluster_of;

const TOO_MANY_WATCHES: &str = "-ERR the transaction watches more keys";
const TOO_LARGE: &str =
    "-ERR the transaction uses more keys or data than max_transaction_bytes allows";

#[test]
#[ignore = "slow"]
fn requests_with_several_keys_are_transactions() {
    let mut cluster =
        cluster_of(3).field("timeout_ms", 30_000).field("max_transaction_bytes", "8MiB").start();
    a_script_takes_effect_once_however_late_it_finds_its_keys(&cluster);
    a_script_may_name_keys_after_the_time_or_at_random(&cluster);
    readers_never_see_a_part_of_a_write(&cluster);
    a_request_beyond_the_limits_has_no_effect(&cluster);
    cluster.kill("n3");
    a_script_takes_effect_once_however_late_it_finds_its_keys(&cluster);
}

#[test]
fn watched_and_written_keys_are_limited_by_their_bytes() {
    let cluster =
        cluster_of(1).field("timeout_ms", 30_000).field("max_transaction_bytes", "8MiB").start();
    let mut redis = cluster.node("n1").redis();
    let keys =
        |count, bytes: usize| (0..count).map(|it| format!(" {it:0bytes$}")).collect::<String>();
    redis.expect(&format!("WATCH{}; MULTI; SET a 1; EXEC", keys(3_000, 8)), "*1 +OK");
    redis.expect(&format!("WATCH{}; MULTI; EXEC", keys(1_100, 1_000)), TOO_MANY_WATCHES);
    let pairs: String = (0..8_000).map(|it| format!(" {it:01000} v")).collect();
    redis.expect(&format!("MSETNX{pairs}"), TOO_LARGE);
}

#[test]
fn values_that_are_replaced_or_deleted_do_not_count_as_read() {
    let cluster =
        cluster_of(1).field("timeout_ms", 10_000).field("max_transaction_bytes", "8MiB").start();
    let mut redis = cluster.node("n1").redis();
    let value = "v".repeat(2 << 20);
    let each = |text: &str| (0..9).map(|it| text.replace('#', &it.to_string())).collect::<String>();
    for (request, reply, length) in [
        (format!("MSET{}", each(" k# v")), "+OK", ":1"),
        (format!("MULTI{}; EXEC; GET k0", each("; SET k# v XX KEEPTTL")), "$v", ":1"),
        (format!("DEL{}", each(" k#")), ":9", ":0"),
    ] {
        (0..9).for_each(|it| redis.expect(&format!("SET k{it} {value}"), "+OK"));
        redis.expect(&format!("MULTI{}; EXEC", each("; SET k# v GET")), TOO_LARGE);
        redis.expect(&request, reply);
        redis.expect("STRLEN k8", length);
    }
}

#[test]
fn a_simple_multi_is_aborted_at_a_size_limit() {
    let cluster = cluster_of(1).field("max_value_bytes", 1_024).start();
    let mut redis = cluster.node("n1").redis();
    let large = "v".repeat(2_000);
    let replies = ["MULTI", "SET a 1", &format!("SET b {large}"), "EXEC"].map(|it| redis.run(it));
    redis.expect("EXISTS a b", ":0");
    assert!(replies[3].items.is_empty(), "{}", replies[3]);
}

#[test]
fn a_transaction_treats_siblings_as_commands_on_one_key_do() {
    let cluster = cluster_of(1).start();
    let node = cluster.node("n1");
    for (key, value) in
        ["cart", "list", "note"].into_iter().flat_map(|key| [(key, b"1"), (key, b"2")])
    {
        request_with(node.addr(), "PUT", &format!("/kv/{key}"), &["Quorate-Context: none"], value)
            .unwrap();
    }
    let mut redis = node.redis();
    redis.expect("MULTI; INCR counter; INCR cart; EXEC", "-ERR");
    redis.expect("MGET counter cart", "*2 nil $2");
    redis.expect("MSET cart 5 counter 1", "+OK");
    redis.expect("INCR cart", ":6");
    redis.expect("RENAME counter list; GET list", "$1");
    redis.expect("DEL note list", ":2");
    node.get("note").expect_status(404);
}

fn a_script_takes_effect_once_however_late_it_finds_its_keys(cluster: &Cluster) {
    const FOLLOW: &str = "redis.call('INCR',KEYS[1])redis.call('PUBLISH','news','ran')\
        return(redis.call('INCR',redis.call('GET',redis.call('GET','first'))))";
    let mut redis = cluster.node("n1").redis();
    let mut subscriber = cluster.node("n2").redis();
    subscriber.run("SUBSCRIBE news");
    redis.expect("MSET runs 0 first second second third third 5", "+OK");
    redis.expect(&format!("EVAL {FOLLOW} 1 runs; MGET runs third"), "*2 $1 $6");
    redis.expect("PUBLISH news end", ":1");
    assert_eq!([(); 2].map(|()| subscriber.reply().items.remove(2).text), ["ran", "end"]);
    subscriber.run("UNSUBSCRIBE");
}

fn a_script_may_name_keys_after_the_time_or_at_random(cluster: &Cluster) {
    let mut redis = cluster.node("n1").redis();
    let members: String = (0..5_000).map(|it| format!(" {it}")).collect();
    redis.expect(&format!("SADD pool{members}"), ":5000");
    for name in [
        "redis.call('TIME')[2]",
        "math.random(1e9)",
        "table.concat(redis.call('SPOP','pool',5),':')",
    ] {
        redis.expect(&format!("EVAL return(redis.call('INCR','job:'..{name})) 0"), ":1");
    }
    redis.expect("SCARD pool", ":4995");
    assert_eq!(redis.run("KEYS job:*").items.len(), 3);
}

fn readers_never_see_a_part_of_a_write(cluster: &Cluster) {
    std::thread::scope(|scope| {
        let writers = ["n1", "n2"].map(|id| {
            let mut redis = cluster.node(id).redis();
            scope.spawn(move || {
                for round in 0..15 {
                    redis.expect(&format!("MSET x {round}{id} y {round}{id}"), "+OK");
                    redis.expect("MULTI; APPEND y z; APPEND x z; EXEC; UNLINK x y; PING", "+PONG");
                }
            })
        });
        let mut redis = cluster.node("n3").redis();
        while !writers.iter().all(|it| it.is_finished()) {
            let values = redis.run("MGET x y").items;
            assert_eq!(values[0], values[1]);
        }
    });
}

fn a_request_beyond_the_limits_has_no_effect(cluster: &Cluster) {
    let keys = (0..40_961).map(|it| format!(" k{it} k{it}")).collect::<String>();
    let mut redis = cluster.node("n1").redis();
    redis.expect(&format!("MSET{keys}"), TOO_LARGE);
    redis.expect(&format!("WATCH{keys}; MULTI; EXEC"), TOO_MANY_WATCHES);
    let large: String = (0..3).map(|it| format!(" k{it} {}", "v".repeat(2_900_000))).collect();
    redis.expect(&format!("MSET{large}"), TOO_LARGE);
    let keys: String = (0..10_241).map(|it| format!(" k{it}")).collect();
    let values = redis.call(&words(&format!("MGET{keys}"))).items;
    assert!(values.len() == 10_241 && values.iter().all(|it| it.to_string() == "nil"));
}
