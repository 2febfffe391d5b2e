//! Finding the keys and the clients that cause load.

use quorate_tests::{Cluster, PATIENCE, eventually_some, exchange, resp::words, run, signal};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{cluster_of, metric};
use crate::warnings::set_field;

pub(crate) const OPERATOR_TOKEN: &str = "operator-token-of-32-characters-";
const MONITORING_TOKEN: &str = "monitoring-token-of-32-characters";

/// Starts three nodes, and sends a large hash and a slow script to n3. The returned function sends ordinary load, and reads a hot key.
pub(crate) fn cluster_with_hidden_load() -> (Cluster, impl FnMut()) {
    let cluster = cluster_of(3)
        .field("client_auth", "token")
        .field("client_tokens", json!([{"token": "password", "name": "shop"}]))
        .field("operator_tokens", json!([OPERATOR_TOKEN]))
        .field("monitoring_tokens", json!([MONITORING_TOKEN]))
        .field("redis_script_time_limit_ms", 100)
        .field("max_transaction_bytes", "8MiB")
        .start();
    let [mut ordinary, mut hot, mut large, mut slow] =
        ["ordinary", "hot", "large", "slow"].map(|name| {
            let mut redis = cluster.node(if name == "hot" { "n2" } else { "n3" }).redis();
            redis.expect(&format!("AUTH password; CLIENT SETNAME {name}; SELECT 1"), "+OK");
            redis
        });
    large.expect(&format!("HSET hash field {}", "private".repeat(20_000)), ":1");
    assert_eq!(slow.call(&["EVAL", "while true do end", "1", "script"]).code(), "ERR");
    let send_load = move || {
        ordinary
            .pipeline(&(0..200).map(|i| words(&format!("SET key{i} private"))).collect::<Vec<_>>());
        (0..40).for_each(|_| hot.expect("GET celebrity", "nil"));
    };
    (cluster, send_load)
}

#[test]
#[ignore = "slow"]
fn top_names_the_hot_key_the_large_hash_and_the_slow_script_of_other_nodes() {
    let (cluster, mut send_load) = cluster_with_hidden_load();
    let addr = cluster.node("n1").addr().to_string();
    let top =
        |token: &str, form| run(&["top", form, "--node", &addr, "--operator-token", token]).stdout;
    eventually_some("all three are listed", PATIENCE, || {
        send_load();
        let page: Value = serde_json::from_str(&top(OPERATOR_TOKEN, "--json")).unwrap_or_default();
        let is = |row: &Value, key: &str, client: &str| {
            row["key"] == key && row["db"] == 1 && row["client"]["name"] == client
        };
        let is_complete = is(&page["hot_keys"][0], "celebrity", "hot")
            && is(&page["large_keys"][0], "hash", "large")
            && page["slow_requests"].as_array().unwrap().iter().any(|it| is(it, "script", "slow"))
            && page["tokens"][0]["client"]["token"] == "shop";
        if is_complete { Ok(()) } else { Err(page) }
    });
    let full = top(OPERATOR_TOKEN, "--once");
    let restricted = top(MONITORING_TOKEN, "--once");
    assert!(
        full.contains("hash (db 1)") && !full.contains("private") && !full.contains("password"),
        "{full}"
    );
    assert!(restricted.contains("token shop") && !restricted.contains("(db 1)"), "{restricted}");
}

#[test]
fn clients_are_listed_logged_and_killed() {
    let tokens = json!([{"token": "all", "name": "admin"}, {"token": "app", "key_prefix": "app/", "name": "shop"}]);
    let cluster = cluster_of(1)
        .field("client_auth", "token")
        .field("client_tokens", tokens)
        .field("redis_script_time_limit_ms", 100)
        .field("max_transaction_bytes", "8MiB")
        .start();
    let node = cluster.node("n1");
    let mut admin = node.redis();
    let mut app = node.redis();
    app.expect("AUTH guessed; AUTH app; CLIENT SETNAME web; SELECT 2", "+OK");
    for line in ["CLIENT LIST", "CLIENT KILL TYPE normal", "SLOWLOG GET"] {
        app.expect(line, "-NOPERM");
    }
    app.call(&["EVAL", "while true do end", "1", "app/key", "private"]);
    admin.expect("AUTH all", "+OK");
    let entry = admin.run("SLOWLOG GET 1").items.remove(0).items;
    assert_eq!([3, 5].map(|at| entry[at].to_string()), ["*2 $EVAL $app/key", "$web"]);
    admin.expect("SLOWLOG RESET; SLOWLOG LEN", ":0");
    let list = admin.run("CLIENT LIST").to_string();
    assert!(list.contains("name=web") && list.contains("db=2 cmd=eval user=shop"), "{list}");
    admin.expect("CLIENT KILL USER admin", ":0");
    admin.expect("CLIENT KILL USER shop", ":1");
    app.expect_closed();
    admin.expect("SELECT 3; FLUSHDB", "+OK");
    for (name, line) in [
        ("failed_logins", "unknown token"),
        ("script_timeouts", "token shop"),
        ("flushes", "flushing Redis database 3"),
    ] {
        assert_eq!(metric(node, &format!("quorate_{name}_total")), 1);
        node.wait_for_log(line);
    }
    assert!(!node.log().contains("guessed"));
}

#[test]
fn only_a_subscription_without_memory_counts_as_a_limited_client() {
    let cluster = cluster_of(1).start();
    let node = cluster.node("n1");
    // The first has too long a name, and the second more patterns than the node can hold.
    for (names, bytes, limited) in [(1, 2_000, 0), (20_000, 8, 1)] {
        let names = (0..names).map(|number| format!("{number:0bytes$}"));
        let args: Vec<_> = ["PSUBSCRIBE".to_owned()].into_iter().chain(names).collect();
        assert_eq!(node.redis().call(&args).code(), "ERR");
        assert_eq!(metric(node, "quorate_limited_clients_total"), limited);
    }
    node.wait_for_log("rejecting a subscription");
}

#[test]
fn top_tells_the_tokens_of_a_rotation_apart_and_shows_clients_behind_a_proxy() {
    let token = |text| json!({"token": text, "name": "shop"});
    let cluster = cluster_of(1)
        .field("client_auth", "token")
        .field("client_tokens", json!([token("old")]))
        .field("trusted_proxies", json!(["127.0.0.1"]))
        .start();
    let node = cluster.node("n1");
    let mut old = node.redis();
    let mut direct = node.redis();
    old.send(b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 6379\r\n");
    old.expect("AUTH old", "+OK");
    set_field(&cluster, "client_tokens", json!([token("old"), token("new")]));
    assert!(signal(node.pid(), Signal::HUP));
    node.wait_for_log("read the tokens");
    let request = b"PROXY TCP6 2001:db8::7 2001:db8::1 4000 9001\r\n\
        GET /kv/a HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer new\r\n\r\n";
    eventually_some("both tokens are listed", PATIENCE, || {
        old.expect("GET a", "nil");
        assert_eq!(exchange(node.addr(), request).unwrap().status, 404);
        let top = run(&["top", "--once", "--node", &node.addr().to_string()]).stdout;
        let rows =
            ["192.0.2.7:4000, token shop (1 of 2)", "[2001:db8::7]:4000, token shop (2 of 2)"];
        if rows.iter().all(|row| top.contains(row)) { Ok(()) } else { Err(top) }
    });
    direct.expect("AUTH new; CLIENT KILL ADDR 192.0.2.7:4000 USER shop", ":1");
}
