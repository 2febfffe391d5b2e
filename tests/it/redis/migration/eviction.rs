//! Collections that take far less memory in Redis than in a reply. Reading them must not make the server evict keys.

use super::server::{Redis, assert_has, pair, quorate};

/// Adds a key that can be evicted, and leaves this much memory free. Whether a larger reply evicts that key depends on timing, so the
/// server also refuses to send one.
fn limit_replies(redis: &Redis, mib: u64) {
    let mut app = redis.connect();
    app.expect("SET session 1 EX 999; CONFIG SET maxmemory-policy volatile-lru", "+OK");
    let used: u64 = redis.info("used_memory").unwrap().parse().unwrap();
    app.expect(&format!("CONFIG SET maxmemory {}", used + (mib << 20)), "+OK");
    let limit = format!("normal {mib}mb 0 0");
    assert_eq!(app.call(&["CONFIG", "SET", "client-output-buffer-limit", &limit]).code(), "");
}

#[test]
#[ignore = "slow"]
fn a_changing_list_is_left_out_if_its_reply_does_not_fit() {
    for (options, count, element) in [
        ("", 500_000, "1000000 + i"),
        ("--list-compress-depth 1", 8_000, "i .. string.rep(' welcome', 110)"),
    ] {
        let Some((redis, cluster)) = pair(options) else { return };
        redis.repeat(count, &format!("redis.call('RPUSH', 'queue', {element})"));
        limit_replies(&redis, 5);
        let import = format!("import --dry-run {}", redis.url());
        let output = redis.while_running("RPOPLPUSH queue queue", || quorate(&cluster, &import, 1));
        assert_has(&output, &["cannot copy queue", "stop its writers"]);
        assert_eq!(redis.info("evicted_keys").unwrap(), "0");
    }
}

#[test]
#[ignore = "slow"]
fn parts_stay_small_if_elements_are_compressed_share_their_names_or_grow_suddenly() {
    let Some((redis, cluster)) = pair("--list-compress-depth 1 --stream-node-max-bytes 0") else {
        return;
    };
    redis.repeat(40, "redis.call('RPUSH', 'compressed', string.rep('x', 200000))");
    redis.repeat(5_040, "redis.call('RPUSH', 'uneven', string.rep('x', i > 5000 and 200000 or 1))");
    redis.repeat(300, "redis.call('XADD', 'stream', i, string.rep('f', 30000), 1)");
    limit_replies(&redis, 4);
    assert_has(&quorate(&cluster, &format!("import --dry-run {}", redis.url()), 0), &["4 created"]);
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
}

#[test]
#[ignore = "slow"]
fn a_compact_set_is_left_out_if_its_only_scan_does_not_fit() {
    let Some((redis, cluster)) = pair("--set-max-intset-entries 1000000") else { return };
    redis.repeat(300_000, "redis.call('SADD', 'ids', 1000000000 + i)");
    limit_replies(&redis, 4);
    let output = quorate(&cluster, &format!("import --dry-run {}", redis.url()), 1);
    assert_has(&output, &["cannot copy ids", "raise maxmemory"]);
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
}

#[test]
fn a_collection_is_not_dumped_because_a_sample_has_missed_its_large_elements() {
    let Some((redis, cluster)) = pair("--list-max-ziplist-size 1 --rdbcompression no") else {
        return;
    };
    redis.repeat(2_040, "redis.call('RPUSH', 'list', string.rep('x', i > 2000 and 200000 or 1))");
    limit_replies(&redis, 4);
    assert_has(&quorate(&cluster, &format!("import --dry-run {}", redis.url()), 0), &["2 created"]);
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
}

#[test]
#[ignore = "slow"]
fn a_collection_is_left_out_before_an_element_is_read_that_does_not_fit() {
    let Some((redis, cluster)) = pair("") else { return };
    redis.repeat(3, "redis.call('RPUSH', 'list', string.rep('x', i == 2 and 9e6 or 1))");
    redis.repeat(3, "redis.call('HSET', 'hash', i, string.rep('x', i == 2 and 5e7 or 1))");
    limit_replies(&redis, 4);
    let output = quorate(&cluster, &format!("import --dry-run {}", redis.url()), 1);
    assert_eq!(output.matches("raise maxmemory").count(), 2, "{output}");
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
}

#[test]
#[ignore = "slow"]
fn a_table_of_short_fields_is_not_taken_for_a_compact_hash() {
    let Some((redis, cluster)) = pair("") else { return };
    redis.repeat(200_000, "redis.call('HSET', 'votes', 100000 + i, i % 10)");
    redis.connect().expect("ACL SETUSER default -object", "+OK");
    limit_replies(&redis, 10);
    assert_has(&quorate(&cluster, &format!("import --dry-run {}", redis.url()), 0), &["2 created"]);
}

#[test]
#[ignore = "slow"]
fn the_parts_of_a_very_long_list_leave_room_for_large_elements() {
    let Some((redis, cluster)) = pair("") else { return };
    redis.repeat(400_100, "redis.call('RPUSH', 'list', i > 400000 and string.rep('x', 5e5) or i)");
    limit_replies(&redis, 16);
    assert_has(&quorate(&cluster, &format!("import --dry-run {}", redis.url()), 0), &["2 created"]);
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
}

#[test]
fn a_stream_is_left_out_if_the_consumers_of_a_group_do_not_fit() {
    let Some((redis, cluster)) = pair("") else { return };
    redis.connect().expect("XGROUP CREATE jobs g 0 MKSTREAM", "+OK");
    redis.repeat(100_000, "redis.call('XGROUP', 'CREATECONSUMER', 'jobs', 'g', 'worker-' .. i)");
    limit_replies(&redis, 4);
    let output = quorate(&cluster, &format!("import --dry-run {}", redis.url()), 1);
    assert_has(&output, &["cannot copy jobs", "raise maxmemory"]);
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
}

#[test]
fn the_values_of_a_hash_are_read_one_at_a_time_if_a_bucket_does_not_fit() {
    let Some((redis, cluster)) = pair("") else { return };
    let mut app = redis.connect();
    redis
        .repeat(30, r"redis.call('HSET', 'hash', string.rep('*[\\', i - 1), string.rep('x', 9e5))");
    if app.run("HSCAN hash 0 MATCH none NOVALUES").code() == "ERR" {
        return; // that needs Redis 7.4
    }
    limit_replies(&redis, 2);
    assert_has(&quorate(&cluster, &format!("import {}", redis.url()), 0), &["2 created"]);
    assert_eq!(redis.info("evicted_keys").unwrap(), "0");
    cluster.node("n1").redis().expect("HLEN hash", ":30");
}
