//! The time of scripts, the script cache, and the setting that disables scripts.

use bytes::Bytes;
use quorate_tests::{PATIENCE, eventually, resp::words};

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

#[test]
fn using_a_script_extends_its_expiry() {
    let cluster = cluster_of(1).start();
    let (node, digest) = (cluster.node("n1"), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    let path = format!("/kv/%FFquorate/scripts/{digest}?consistency=atomic");
    node.request("PUT", &format!("{path}&ttl_ms=600000"), "return 1").expect_status(204);
    let expires_ms =
        || node.request("GET", &path, "").header("quorate-expires").parse::<u64>().unwrap();
    let before_ms = expires_ms();
    node.redis().expect(&format!("EVALSHA {digest} 0"), ":1");
    assert!(expires_ms() > before_ms + 23 * 3_600_000);
}

#[test]
fn scripts_beyond_the_quota_are_known_only_to_their_node() {
    let cluster = cluster_of(2).start();
    let [mut first, mut second] = ["n1", "n2"].map(|id| cluster.node(id).redis());
    let mut load = |number: usize| {
        let script = format!("return {number} --{}", "x".repeat(250_000));
        let digest = first.call(&["SCRIPT", "LOAD", &script]).text;
        let exists = [words("SCRIPT EXISTS"), vec![digest.clone()]].concat();
        assert_eq!(first.call(&exists).to_string(), "*1 :1");
        assert_eq!(first.call(&[&b"EVALSHA"[..], &digest, b"0"]).text, number.to_string());
        second.call(&exists).to_string() == "*1 :1"
    };
    // A loaded script that does not fit is stored under the quota of `EVAL` when it is used.
    assert_eq!((0..70).filter(|number| load(*number)).count(), 2 * ((8 << 20) / 250_000));
    cluster.node("n2").redis().expect("SCRIPT FLUSH", "+OK");
    eventually("a flush on another node frees the quota", PATIENCE, || load(70));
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
