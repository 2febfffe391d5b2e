//! Scripts of the kinds that lock and rate-limit libraries use.

use crate::store::Store;

#[test]
fn only_the_owner_releases_a_lock() {
    let acquire = "return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', 1000)";
    let release = "
        local owner = redis.call('get', KEYS[1])
        return owner == ARGV[1] and redis.call('del', KEYS[1]) or 0";
    let mut store = Store::default();
    assert_eq!(store.eval(acquire, &["a"]), "+OK|");
    assert_eq!(store.eval(acquire, &["b"]), "_|");
    assert_eq!(store.eval(release, &["b"]), ":0|");
    assert_eq!(store.eval(release, &["a"]), ":1|");
}

#[test]
fn a_sliding_window_admits_two_requests_per_second() {
    let admit = "
        local now = tonumber(ARGV[1])
        redis.call('zremrangebyscore', KEYS[1], '-inf', '(' .. now - 1000)
        if redis.call('zcard', KEYS[1]) >= 2 then return false end
        redis.call('zadd', KEYS[1], now, now)
        redis.call('pexpire', KEYS[1], 1000)
        return true";
    let mut store = Store::default();
    let times = ["1700000000000", "1700000000400", "1700000000800", "1700000001200"];
    assert_eq!(times.map(|now| store.eval(admit, &[now])), [":1|", ":1|", "_|", ":1|"]);
}
