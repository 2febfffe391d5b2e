//! Random choices. The runtime seeds those of a read, and the node those of a round.

use std::collections::BTreeSet;

use quorate_tests::{PATIENCE, eventually, resp::words};

use super::cluster_of;

#[test]
fn every_way_to_pick_a_member_picks_each_of_them() {
    let cluster = cluster_of(3).start();
    let mut redis = cluster.node("n1").redis();
    redis.expect("SADD s a b c; HSET h a 1 b 2 c 3; ZADD z 1 a 2 b 3 c", ":3");
    for lines in [
        "RANDOMKEY",
        "SRANDMEMBER s",
        "SRANDMEMBER s 1",
        "HRANDFIELD h",
        "HRANDFIELD h -1 WITHVALUES",
        "ZRANDMEMBER z",
        "MULTI; SRANDMEMBER s; EXEC",
        "WATCH s; MULTI; SRANDMEMBER s; EXEC",
        "MULTI; SPOP s; SADD s a b c; EXEC",
        "EVAL return(redis.call('SRANDMEMBER',KEYS[1])) 1 s",
        "EVAL_RO return(redis.call('HRANDFIELD',KEYS[1])) 1 h",
        "EVAL return(math.random(3)) 1 absent",
        "EVAL return(math.random(3)) 0",
    ] {
        let requests: Vec<_> = lines.split("; ").map(words).collect();
        let mut seen = BTreeSet::new();
        eventually(lines, PATIENCE, || {
            seen.extend((0..5).map(|_| redis.pipeline(&requests).pop().unwrap().to_string()));
            seen.len() >= 3
        });
        assert_eq!(seen.len(), 3, "{lines}: {seen:?}");
    }
}

#[test]
#[ignore = "slow"]
fn randomkey_reaches_all_of_a_large_database_and_skips_deleted_keys() {
    let cluster = cluster_of(3).start();
    let mut redis = cluster.node("n1").redis();
    redis.expect("SET other 1; SELECT 1; RANDOMKEY", "nil");
    let for_all_keys = |line: &str| -> Vec<_> {
        (0..1500).map(|index| words(&line.replace('#', &format!("{index:04}")))).collect()
    };
    redis.pipeline(&for_all_keys("SET k# 1"));
    let mut fifths = BTreeSet::new();
    eventually("a key of each fifth is chosen", PATIENCE, || {
        let key = redis.run("RANDOMKEY").to_string();
        fifths.insert(key.strip_prefix("$k").unwrap().parse::<usize>().unwrap() / 300);
        fifths.len() == 5
    });
    redis.pipeline(&for_all_keys("DEL k#"));
    redis.expect("RANDOMKEY", "nil");
    redis.expect("SET last 1; RANDOMKEY", "$last");
    redis.expect("SELECT 0; RANDOMKEY", "$other");
    redis.expect("MULTI; RANDOMKEY; EXEC", "-EXECABORT");
    redis.expect("EVAL return(redis.call('RANDOMKEY')) 0", "-ERR");
}
