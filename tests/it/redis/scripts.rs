//! The time of scripts, the script cache, and the settings for scripts.

use bytes::Bytes;
use quorate_redis::Script;
use quorate_tests::{
    Node, PATIENCE, eventually,
    resp::{Connection, words},
};
use serde_json::Value;

use super::cluster_of;

#[test]
fn the_time_advances_from_script_to_script() {
    let cluster = cluster_of(3).start();
    let script =
        "local now = redis.call('TIME') redis.call('INCR', KEYS[1]) return now[1] * 1e6 + now[2]";
    let read_only = script.replace("INCR", "GET");
    let mut times: Vec<u64> = Vec::new();
    for node in cluster.nodes() {
        for (name, script) in [("EVAL", script), ("EVAL_RO", &read_only)] {
            let request = [name, script, "1", "k"].map(|it| Bytes::from(it.to_owned())).to_vec();
            let replies = node.redis().pipeline(&vec![request; 50]);
            times.extend(replies.iter().map(|it| it.to_string()[1..].parse::<u64>().unwrap()));
        }
    }
    assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");
}

/// A BullMQ flow adds each of its jobs with a script of 24 KB.
#[test]
fn a_transaction_counts_the_text_of_a_script_once() {
    let cluster = cluster_of(3).start();
    let mut redis = cluster.node("n1").redis();
    let script = format!("return redis.call('INCR', KEYS[1]) --{}", "-".repeat(200_000));
    let digest = redis.call(&["SCRIPT", "LOAD", &script]).to_string();
    for keys in [&["a", "b"][..], &["c"]] {
        redis.expect("MULTI", "+OK");
        for key in keys.iter().cycle().take(100) {
            redis.expect(&format!("EVALSHA {} 1 {key}", &digest[1..]), "+QUEUED");
        }
        let replies = redis.run("EXEC").to_string();
        assert!(replies.starts_with("*100 :1 "), "{replies}");
        redis.expect(&format!("GET {}", keys[0]), &format!("${}", 100 / keys.len()));
    }
}

#[test]
fn using_a_script_extends_its_expiry() {
    let cluster = cluster_of(1).start();
    let node = cluster.node("n1");
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let path = format!("/kv/%FFquorate/scripts/{digest}?consistency=atomic");
    node.request("PUT", &format!("{path}&ttl_ms=600000"), "return 1").expect_status(204);
    let expires_ms =
        || node.request("GET", &path, "").header("quorate-expires").parse::<u64>().unwrap();
    let before_ms = expires_ms();
    eventually("the expiry is extended", PATIENCE, || {
        node.redis().expect(&format!("EVALSHA {digest} 0"), ":1");
        expires_ms() > before_ms + 23 * 3_600_000
    });
}

fn stored_scripts(node: &Node) -> usize {
    node.json("/keys?prefix=%FFquorate/scripts/")["keys"].as_array().unwrap().len()
}

#[test]
#[ignore = "slow"]
fn scripts_beyond_the_quota_run_but_are_not_stored() {
    let cluster = cluster_of(2).start();
    let mut first = cluster.node("n1").redis();
    let mut load = |number: usize| {
        let script = format!("return {number} --{}", "x".repeat(250_000));
        let digest = first.call(&["SCRIPT", "LOAD", &script]).text;
        assert_eq!(first.call(&[&b"SCRIPT"[..], b"EXISTS", &digest]).to_string(), "*1 :1");
        assert_eq!(first.call(&[&b"EVALSHA"[..], &digest, b"0"]).text, number.to_string());
    };
    (0..70).for_each(&mut load);
    // A loaded script that does not fit is stored under the quota of `EVAL` when it is used.
    eventually("both quotas are used up", PATIENCE, || {
        stored_scripts(cluster.node("n2")) == 2 * ((8 << 20) / 250_000)
    });
    cluster.node("n2").redis().expect("SCRIPT FLUSH", "+OK");
    eventually("a flush on another node frees the quota", PATIENCE, || {
        load(70);
        stored_scripts(cluster.node("n2")) > 0
    });
}

/// How many of the nodes n4 and n5 own a key.
fn failing_owners(node: &Node, key: &str) -> usize {
    let found = node.json(&format!("/cluster?key={key}"));
    let owners = found["place"]["owners"].as_array().unwrap().iter();
    let id =
        |owner: &Value| &found["nodes"][usize::try_from(owner.as_u64().unwrap()).unwrap()]["id"];
    owners.filter(|owner| id(owner) == "n4" || id(owner) == "n5").count()
}

#[test]
#[ignore = "slow"]
fn a_script_needs_only_the_owners_of_its_key() {
    let mut cluster = cluster_of(5).start();
    let node = cluster.node("n1");
    let mut keys = (0..1000).map(|number| format!("k{number}"));
    let key = keys.find(|key| failing_owners(node, key) == 0).unwrap();
    // Texts and digests of scripts that will be stored under keys without a majority.
    let mut scripts = (0..1000).filter_map(|number| {
        let body = format!("return(redis.call('INCR',KEYS[1]))--{number}");
        let digest = Script::digest(body.as_bytes());
        (failing_owners(node, &format!("%FFquorate/scripts/{digest}")) == 2)
            .then_some((body, digest))
    });
    let [stored, evaluated, loaded] = [(); 3].map(|()| scripts.next().unwrap());
    let [mut first, mut second, mut third] = ["n1", "n2", "n3"].map(|id| cluster.node(id).redis());
    let path = format!("/kv/%FFquorate/scripts/{}?w=3", stored.1);
    node.request("PUT", &path, &stored.0).expect_status(204);
    cluster.kill("n4");
    cluster.kill("n5");

    second.expect(&format!("EVALSHA {} 1 {key}", stored.1), ":1");
    first.expect(&format!("EVAL {} 1 {key}", evaluated.0), ":2");
    first.expect(&format!("MULTI; EVALSHA {} 1 {key}; EXEC", evaluated.1), "*1 :3");
    // Behind a load balancer, each step of a client's reload may reach another node.
    first.expect(&format!("EVALSHA {} 1 {key}", loaded.1), "-NOSCRIPT");
    first.expect(&format!("SCRIPT EXISTS {} {}", loaded.1, evaluated.1), "*2 :0 :1");
    eventually("the loaded script reaches another node", PATIENCE, || {
        second.expect(&format!("SCRIPT LOAD {}", loaded.0), &format!("${}", loaded.1));
        third.run(&format!("EVALSHA {} 1 {key}", loaded.1)).to_string() == ":4"
    });

    cluster.start_all();
    eventually("a script in use is stored later", PATIENCE, || {
        third.run(&format!("EVALSHA {} 1 {key}", loaded.1));
        let path = format!("/kv/%FFquorate/scripts/{}", loaded.1);
        cluster.node("n1").request("GET", &path, "").status == 200
    });
    eventually("a flush reaches the copies of all nodes", PATIENCE, || {
        third.run("SCRIPT FLUSH");
        first.run(&format!("SCRIPT EXISTS {} {}", loaded.1, evaluated.1)).to_string() == "*2 :0 :0"
    });
}

#[test]
fn scripts_can_be_disabled() {
    let cluster = cluster_of(1).field("redis_allow_scripts", false).start();
    let mut redis = cluster.node("n1").redis();
    for line in ["EVAL return(1) 0", "EVAL_RO return(1) 1 k", "EVALSHA 0 0", "SCRIPT LOAD return"] {
        redis.expect(line, "-NOPERM scripts are disabled");
    }
    let replies = redis.pipeline(&["MULTI", "SET k 1", "EVAL return(1) 1 k", "EXEC"].map(words));
    assert_eq!(replies[3].code(), "EXECABORT");
    redis.expect("INCR k", ":1");
}

#[test]
#[ignore = "slow"]
fn a_script_may_outlast_the_timeout_of_other_requests() {
    let builder =
        cluster_of(3).field("timeout_ms", 800).field("redis_script_time_limit_ms", 20_000);
    let cluster = builder.start();
    let script = "local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end
        local stop = now() + 0.9
        repeat until now() > stop
        return redis.call('INCR', KEYS[#KEYS])";
    for (node, count) in cluster.nodes().iter().zip(1..) {
        let mut redis = node.redis();
        eventually("the node runs transactions", PATIENCE, || {
            redis.run("EVAL return(1) 2 a b").to_string() == ":1"
        });
        assert_eq!(redis.call(&["EVAL", script, "1", "a"]).to_string(), format!(":{count}"));
        redis.expect("MULTI", "+OK");
        redis.call(&["EVAL", script, "2", "a", "b"]);
        redis.expect("GET b; EXEC", &format!("*2 :{count} ${count}"));
    }
}

#[test]
fn the_time_limit_is_a_setting() {
    let cluster = cluster_of(1)
        .field("max_transaction_bytes", "8MiB")
        .field("redis_script_time_limit_ms", 30)
        .start();
    let reply = cluster.node("n1").redis().call(&["EVAL", "while true do end", "1", "k"]);
    assert_eq!(reply.to_string(), "-ERR script exceeded the time limit of 30 ms");
}

#[test]
fn a_script_on_one_key_gets_the_time_of_a_transaction() {
    let cluster = cluster_of(1)
        .field("max_transaction_bytes", "64MiB")
        .field("timeout_ms", 10_000)
        .field("redis_script_time_limit_ms", 30)
        .start();
    let mut redis = cluster.node("n1").redis();
    let script = "redis.call('SET', KEYS[1], 1) while true do end";
    let reply = redis.call(&["EVAL", script, "1", "k"]);
    assert_eq!(reply.to_string(), "-ERR script exceeded the time limit of 240 ms");
    redis.expect("EXISTS k", ":0");
}

#[test]
#[ignore = "slow"]
fn a_script_lists_the_keys_with_a_prefix_and_deletes_thousands_of_absent_ones() {
    // The last script takes an unoptimized binary many seconds.
    let builder = cluster_of(1).field("timeout_ms", 60_000);
    let cluster = builder.field("redis_script_time_limit_ms", 10_000).start();
    let mut redis = Connection::open(cluster.node("n1").redis_addr(), 3 * PATIENCE).unwrap();
    let mut eval = |script: &str| redis.call(&["EVAL", script, "1", "other"]).to_string();
    eval("redis.call('MSET', 'taken.a', 1, 'taken.b', 1, 'taken.cc', 1, 'took', 1)");
    let change =
        "redis.call('DEL', 'taken.a') redis.call('SET', 'taken.d', 1) redis.call('INCR', KEYS[1])";
    assert_eq!(
        eval(&format!("{change} return redis.call('KEYS', 'taken.?')")),
        "*2 $taken.b $taken.d"
    );
    assert_eq!(eval("return redis.call('GET', KEYS[1])"), "$1");
    assert!(eval(&format!("{change} return redis.call('KEYS', '*')")).contains("a fixed prefix"));
    let per_worker = "for i = 1, 500 do redis.call('KEYS', 'taken.' .. i .. '.*') end";
    assert_eq!(
        eval(&format!("{per_worker} return redis.call('KEYS', 'taken.c*')")),
        "*1 $taken.cc"
    );

    eval("for i = 1, 1025 do redis.call('SET', 'job.' .. i, 1) end");
    assert!(
        eval(&format!("{change} return redis.call('KEYS', 'job.*')")).contains("at most 1024 keys")
    );
    assert_eq!(eval("return redis.call('GET', KEYS[1])"), "$1");
    let drain = "local count = 0 for i = 1, 11000 do count = count + redis.call('DEL', 'job.' .. i) end return count";
    assert_eq!(eval(drain), ":1025");
}
