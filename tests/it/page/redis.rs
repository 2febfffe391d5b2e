//! Redis databases, and the view Top.

use quorate_tests::{Cluster, PATIENCE, eventually_some};
use serde_json::json;

use super::Console;
use crate::redis::top::{OPERATOR_TOKEN, cluster_with_hidden_load};

#[test]
#[ignore = "slow"]
fn top_names_the_hot_key_the_large_hash_and_the_slow_script_with_their_clients() {
    let (cluster, mut send_load) = cluster_with_hidden_load();
    send_load();
    let Some(mut console) = Console::start(format!("http://{}", cluster.node("n1").addr())) else {
        return;
    };
    console.open("/ui");
    console.fill("#monitor-token", OPERATOR_TOKEN);
    console.click("#tokens .primary");
    console.wait_for("#nodes", "n1");
    console.click("#nav-top");
    console.wait_for("#slow_requests", "script database 1");
    console.wait_for("#slow_requests", "EVAL slow");
    console.wait_until("#large_keys tbody tr", "names the hash", |row| {
        row.contains("hash") && row.contains("large")
    });
    eventually_some("the hot key is listed first", PATIENCE, || {
        send_load();
        let row = console.get("#hot_keys tbody tr", "innerText").to_string();
        if row.contains("celebrity") && row.contains("hot") { Ok(()) } else { Err(row) }
    });
    console.click("#show-tokens");
    console.click("#forget-tokens");
    assert!(console.get("#hot_keys", "id").is_null());
    console.assert_clean();
}

#[test]
#[ignore = "slow"]
fn an_operator_finds_the_load_and_a_client_the_keys_of_another_database() {
    let operator = "o".repeat(32);
    let cluster = Cluster::of(1)
        .redis()
        .field("client_auth", "token")
        .field("client_tokens", json!(["app"]))
        .field("operator_tokens", json!([operator]))
        .start();
    let Some(mut console) = Console::start(format!("http://{}", cluster.node("n1").addr())) else {
        return;
    };
    console.open("/ui");
    console.fill("#monitor-token", &operator);
    console.click("#tokens .primary");
    console.wait_for("#nodes", "n1");
    console.click("#nav-top");
    cluster
        .node("n1")
        .redis()
        .expect("AUTH app; CLIENT SETNAME shop; SELECT 1; HSET user:<b> name Ada", ":1");
    console.wait_for("#large_keys", "user:<b> database 1");
    console.wait_for("#slow_requests", "HSET shop");

    console.click("#show-tokens");
    console.fill("#client-token", "app");
    console.click("#tokens .primary");
    console.click("#nav-keys");
    console.wait_for("#keys", "There are keys in database 1.");
    console.click("#keys a");
    console.wait_for("#keys", "1 folder and 0 keys");
    assert_eq!(console.get("#database", "value"), "1");
    console.click("#keys .entry");
    console.wait_for("#keys", "<b>");
    console.assert_clean();
}

#[test]
#[ignore = "slow"]
fn a_large_collection_shows_its_size_and_is_deleted_only_after_a_warning() {
    let cluster = Cluster::of(1).redis().field("timeout_ms", 5_000).start();
    let mut redis = cluster.node("n1").redis();
    crate::redis::large::add(&mut redis, "RPUSH jobs", 0..1_200);
    let Some(mut console) = Console::start(format!("http://{}", cluster.node("n1").addr())) else {
        return;
    };
    console.open("/ui");
    console.wait_for("#sentence", "The only node is up");
    console.click("#nav-keys");
    console.wait_for("#keys", "Redis list");
    console.click("#keys .entry");
    console.wait_for("#value", "in 1,200 elements");
    assert_eq!(console.get("#edit", "innerText"), "Edit expiry");
    console.browser.accept_dialogs(true);
    console.click("#delete");
    console.wait_for("#message", "Deleted");
    assert!(console.browser.dialogs()[0].starts_with("Delete all 1,200 elements"));
    redis.expect("EXISTS jobs", ":0");
}
