//! The way back.

use super::server::{Redis, assert_has, pair, quorate};
use crate::{import::import, redis::cluster_of, siblings::transfer::line};

#[test]
#[ignore = "slow"]
fn an_export_writes_only_the_database_of_the_url() {
    let Some(redis) = Redis::start("") else { return };
    let cluster = cluster_of(1).brief_write_grace().start();
    let export = format!("export {}", redis.url());
    let mut target = redis.connect();
    cluster.node("n1").redis().expect("SET a 1; SELECT 1; SET settings ours EX 999", "+OK");
    target.expect("SELECT 1; SET settings theirs", "+OK");
    assert_has(
        &quorate(&cluster, &format!("{export}/0"), 0),
        &["exported 1 values", "1 keys are in databases"],
    );
    assert_has(&quorate(&cluster, &format!("{export}/5"), 1), &["--db"]);
    quorate(&cluster, &format!("{export}/5 --db 1"), 0);
    target.expect("GET settings", "$theirs");
    quorate(&cluster, &format!("import --verify {}/5 --db 1", redis.url()), 0);
}

#[test]
fn an_export_stops_before_the_server_evicts_and_reports_a_full_server_once() {
    let Some((redis, cluster)) = pair("--maxmemory-policy allkeys-lru") else { return };
    let export = format!("export --quick {}", redis.url());
    let mut client = cluster.node("n1").redis();
    for key in 0..40 {
        client.call(&["SET", &key.to_string(), &"x".repeat(50_000)]);
    }
    redis.connect().expect("SET theirs 1", "+OK");
    redis.limit_memory(150);
    assert_has(&quorate(&cluster, &export, 1), &["would evict"]);
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
    redis.connect().expect("CONFIG SET maxmemory-policy noeviction", "+OK");
    assert_eq!(quorate(&cluster, &export, 1).matches("OOM").count(), 1);
}

#[test]
#[ignore = "slow"]
fn an_export_of_a_large_collection_evicts_nothing_wherever_the_memory_ends() {
    let Some((redis, cluster)) = pair("--maxmemory-policy allkeys-lru") else { return };
    let mut source = cluster.node("n1").redis();
    let mut target = redis.connect();
    for batch in 0..14 {
        let members: Vec<_> = (0..10_000).map(|it| format!("{batch}:{it:05}")).collect();
        let add = ["SADD", "set"].into_iter().chain(members.iter().map(String::as_str));
        source.call(&add.collect::<Vec<_>>());
        source.call(&["RPUSH", "list", &"x".repeat(100_000)]);
    }
    target.expect("SET theirs 1", "+OK");
    let used: u64 = redis.info("used_memory").unwrap().parse().unwrap();
    // The set's table doubles to 2 MiB when the set has about 5 MiB.
    for (key, free_kib) in [("list", 1_200), ("list", 1_400), ("set", 5_500), ("set", 6_600)] {
        target.expect(&format!("CONFIG SET maxmemory {}", used + (free_kib << 10)), "+OK");
        let output =
            quorate(&cluster, &format!("export --quick {} --prefix {key}", redis.url()), 1);
        assert_has(&output, &["would evict"]);
        target.expect("EXISTS theirs", ":1");
    }
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
}

#[test]
fn an_export_replaces_no_key_of_the_server_unless_that_is_accepted() {
    let Some((redis, cluster)) = pair("") else { return };
    cluster.node("n1").redis().expect("SET shared ours", "+OK");
    let mut target = redis.connect();
    target.expect("SET shared theirs", "+OK");
    let export = format!("export --quick {}", redis.url());
    assert_has(&quorate(&cluster, &export, 1), &["already has this key"]);
    target.expect("GET shared", "$theirs");
    quorate(&cluster, &format!("{export} --accept existing-keys"), 0);
    target.expect("GET shared", "$ours");
}

#[test]
fn a_comparison_after_an_export_ignores_the_order_of_fields() {
    let Some((redis, cluster)) = pair("--hash-max-ziplist-entries 0") else { return };
    cluster.node("n1").redis().expect("HSET user a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8", ":8");
    quorate(&cluster, &format!("export --quick {}", redis.url()), 0);
    quorate(&cluster, &format!("import --verify {}", redis.url()), 0);
}

#[test]
#[ignore = "slow"]
fn the_groups_of_small_and_large_streams_keep_their_lag() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut target = redis.connect();
    if target.run("PEXPIRETIME key").code() == "ERR" {
        return; // an export of streams needs Redis 7
    }
    target.expect("ACL SETUSER default -xgroup|setid", "+OK");
    let mut source = cluster.node("n1").redis();
    let streams = [("small", "x".to_owned()), ("large", "x".repeat(50_000))];
    for (key, body) in &streams {
        (1..=40).for_each(|id| _ = source.run(&format!("XADD {key} {id} body {body}")));
        source
            .expect(&format!("XGROUP CREATE {key} busy 0; XGROUP CREATE {key} unknown 20"), "+OK");
        source.run(&format!("XREADGROUP GROUP busy ann COUNT 38 NOACK STREAMS {key} >"));
        source.expect(&format!("XTRIM {key} MAXLEN 30"), ":10");
    }
    quorate(&cluster, &format!("export --quick {}", redis.url()), 0);
    for (key, _) in streams {
        let groups = format!("XINFO GROUPS {key}");
        assert_eq!(target.run(&groups), source.run(&groups), "{key}");
    }
}

#[test]
#[ignore = "slow"]
fn a_large_stream_without_entries_is_exported_and_a_forbidden_command_is_named() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut target = redis.connect();
    if target.run("PEXPIRETIME key").code() == "ERR" {
        return; // an export of streams needs Redis 7
    }
    let mut source = cluster.node("n1").redis();
    source.expect("XGROUP CREATE jobs g 0 MKSTREAM", "+OK");
    for index in 0..1_100 {
        source.expect(&format!("XGROUP CREATECONSUMER jobs g {index:01000}"), ":1");
    }
    let export = format!("export --quick {}", redis.url());
    quorate(&cluster, &export, 0);
    assert_eq!(target.run("XINFO GROUPS jobs"), source.run("XINFO GROUPS jobs"));
    target.expect("FLUSHALL; ACL SETUSER default -xgroup|create", "+OK");
    assert_has(&quorate(&cluster, &export, 1), &["rejected XGROUP"]);
}

#[test]
fn an_export_drops_siblings_or_risks_evictions_only_on_request() {
    let Some((redis, cluster)) = pair("") else { return };
    import(&cluster, &[], &line("cart", &["milk", "eggs"], 1));
    cluster.node("n1").redis().expect("SET other 1", "+OK");
    let export = format!("export --quick {}", redis.url());
    let mut target = redis.connect();
    assert_has(&quorate(&cluster, &export, 1), &["cannot copy cart", "--accept lossy-copy"]);
    target.expect("KEYS *", "*1 $other");

    target.expect("ACL SETUSER default -info", "+OK");
    assert_has(&quorate(&cluster, &export, 1), &["does not allow INFO", "--accept lossy-copy"]);
    quorate(&cluster, &format!("{export} --accept lossy-copy,existing-keys"), 0);
    target.expect("GET cart", "$milk");
}
