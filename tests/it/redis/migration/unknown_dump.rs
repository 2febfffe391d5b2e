//! Servers whose `DUMP` has a format that this release does not know.

use super::{
    follow::Follower,
    server::{Redis, assert_has, pair, quorate},
};
use crate::redis::streams;

/// `ECHO` replies with the key's name, which is no known payload.
const UNKNOWN_DUMP: &str = "--rename-command DUMP other --rename-command ECHO DUMP";

#[test]
fn every_type_is_read_with_its_own_commands_and_compares_as_equal() {
    let Some((redis, cluster)) = pair(UNKNOWN_DUMP) else { return };
    let mut app = redis.connect();
    if app.run("PEXPIRETIME key").code() == "ERR" {
        return; // the test's streams need Redis 7
    }
    app.expect(
        "SET string 1 EX 999; RPUSH list b a; HSET hash b 1 a 2; SADD set 1 2; ZADD zset 1.5 a",
        ":1",
    );
    app.expect("XGROUP CREATE empty g 0 MKSTREAM; EXPIRE list 999", ":1");
    streams::fill(&mut app, "stream", 5);
    let import = format!("import {}", redis.url());
    assert_has(&quorate(&cluster, &import, 0), &["7 created"]);

    let mut copy = cluster.node("n1").redis();
    let lines = "GET string,PEXPIRETIME string,LRANGE list 0 -1,PEXPIRETIME list,HGETALL hash,SMEMBERS set,\
                 ZRANGE zset 0 -1 WITHSCORES,XINFO GROUPS empty";
    for line in lines.split(',') {
        assert_eq!(copy.run(line), app.run(line), "{line}");
    }
    assert_eq!(streams::content(&mut copy, "stream"), streams::content(&mut app, "stream"));
    // Like the error of a reading, this changes only the time of a pending entry.
    app.expect("XCLAIM stream workers ann 0 1 IDLE 5000 JUSTID", "*1 $1-0");
    quorate(&cluster, &format!("{import} --verify"), 0);
    assert_has(&quorate(&cluster, &import, 0), &["1 replaced, 6 kept"]);
    app.expect("XACK stream workers 1", ":1");
    assert_has(&quorate(&cluster, &format!("{import} --verify"), 1), &["stream in database 0"]);
}

#[test]
fn a_hash_with_expiring_fields_is_still_left_out() {
    let Some((redis, cluster)) = pair(UNKNOWN_DUMP) else { return };
    let mut app = redis.connect();
    app.expect("HSET hash f 1", ":1");
    if app.run("HEXPIRE hash 999 FIELDS 1 f").code() == "ERR" {
        return; // that needs Redis 7.4
    }
    assert_has(&quorate(&cluster, &format!("import {}", redis.url()), 1), &["expiring fields"]);
}

#[test]
fn a_set_with_expiring_members_is_left_out() {
    let Some(plain) = Redis::start("") else { return };
    let mut probe = plain.connect();
    let has_command = |reply: String| reply.contains("wrong number");
    if has_command(probe.run("SPTTL").to_string())
        || !has_command(probe.run("SMISMEMBER").to_string())
    {
        return; // the stand-in needs Redis 6.2 to 8.10
    }
    // Like `SPTTL` for expiring members, `SMISMEMBER` replies with an array of numbers that are not negative.
    let options = format!("{UNKNOWN_DUMP} --rename-command SMISMEMBER SPTTL");
    let Some((redis, cluster)) = pair(&options) else { return };
    let mut app = redis.connect();
    app.expect("SADD access guest", ":1");
    let output = quorate(&cluster, &format!("import {}", redis.url()), 1);
    assert_has(&output, &["cannot copy access", "expiring members"]);
    cluster.node("n1").redis().expect("EXISTS access", ":0");
}

#[test]
fn an_entry_that_its_consumer_has_released_can_be_claimed_at_once() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut app = redis.connect();
    app.expect("XADD jobs 1 f v; XGROUP CREATE jobs g 0", "+OK");
    app.run("XREADGROUP GROUP g ann STREAMS jobs >");
    if app.run("XNACK jobs g FAIL IDS 1 1-0").code() == "ERR" {
        return; // that needs Redis 8.8
    }
    quorate(&cluster, &format!("import {}", redis.url()), 0);
    cluster.node("n1").redis().expect("XCLAIM jobs g bob 3600000 1 JUSTID", "*1 $1-0");
}

#[test]
fn a_stream_loses_the_state_of_idempotent_producers_only_if_that_is_accepted() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut app = redis.connect();
    app.expect("XADD plain 1 f v; XADD tuned 1 f v", "$1-0");
    if app.run("XCFGSET tuned IDMP-DURATION 999").code() == "ERR" {
        return; // that needs Redis 8.6
    }
    app.run("XADD orders IDMP shop order-1 * f v");
    let import = format!("import {}", redis.url());
    let expected = ["cannot copy tuned", "cannot copy orders", "--accept lossy-copy"];
    assert_has(&quorate(&cluster, &format!("{import} --dry-run"), 1), &expected);
    assert_has(&quorate(&cluster, &import, 1), &expected);
    Follower::start(&cluster, &redis.url()).stop(1);
    cluster.node("n1").redis().expect("EXISTS plain tuned orders", ":1");
    quorate(&cluster, &format!("{import} --accept lossy-copy"), 0);
    cluster.node("n1").redis().expect("EXISTS plain tuned orders", ":3");
}

#[test]
fn a_follower_ends_with_the_latest_idle_times() {
    let Some((redis, cluster)) = pair(UNKNOWN_DUMP) else { return };
    let mut app = redis.connect();
    app.expect("XADD jobs 1 f v; XGROUP CREATE jobs g 0", "+OK");
    app.expect("XCLAIM jobs g ann 0 1 IDLE 7200000 FORCE JUSTID", "*1 $1-0");
    let follower = Follower::start(&cluster, &redis.url());
    app.expect("XCLAIM jobs g ann 0 1 JUSTID", "*1 $1-0");
    follower.stop(0);
    cluster.node("n1").redis().expect("XCLAIM jobs g bob 3600000 1 JUSTID", "*0");
}

#[test]
fn a_stream_is_copied_while_its_groups_are_destroyed() {
    let Some((redis, cluster)) = pair(UNKNOWN_DUMP) else { return };
    redis.connect().expect("XADD jobs 1 f v", "$1-0");
    let create = |name: &str| {
        format!(
            "redis.call('XGROUP', 'CREATE', 'jobs', {name}, 0) redis.call('XGROUP', 'CREATECONSUMER', 'jobs', {name}, 'ann')"
        )
    };
    redis.repeat(500, &create("i"));
    // Each run replaces the group that is read last.
    let script = format!(
        "local n = redis.call('INCR', 'n') redis.call('XGROUP', 'DESTROY', 'jobs', 'z' .. n - 1) {}",
        create("'z' .. n")
    );
    let import = format!("import --accept lossy-copy --prefix jobs {}", redis.url());
    let line = format!("EVAL {} 0", script.replace(' ', "\t"));
    redis.while_running(&line, || quorate(&cluster, &import, 0));
    cluster.node("n1").redis().expect("XLEN jobs", ":1");
}

#[test]
fn a_stream_that_could_not_be_read_is_tried_again_at_the_stop() {
    let Some((redis, cluster)) = pair(UNKNOWN_DUMP) else { return };
    let mut app = redis.connect();
    app.expect("XADD jobs 1 f v; ACL SETUSER default -xrange", "+OK");
    let follower = Follower::start(&cluster, &redis.url());
    app.expect("ACL SETUSER default +xrange", "+OK");
    follower.stop(0);
    cluster.node("n1").redis().expect("XLEN jobs", ":1");
}
