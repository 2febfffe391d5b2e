//! The way back.

use super::server::{assert_has, pair, quorate};

#[test]
fn an_export_writes_only_the_database_of_the_url() {
    let Some((redis, cluster)) = pair("") else { return };
    let (export, mut target) = (format!("export {}", redis.url()), redis.connect());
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
    let (export, mut client) = (format!("export {}", redis.url()), cluster.node("n1").redis());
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
fn a_comparison_after_an_export_ignores_the_order_of_fields() {
    let Some((redis, cluster)) = pair("--hash-max-ziplist-entries 0") else { return };
    cluster.node("n1").redis().expect("HSET user a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8", ":8");
    quorate(&cluster, &format!("export {}", redis.url()), 0);
    quorate(&cluster, &format!("import --verify {}", redis.url()), 0);
}
