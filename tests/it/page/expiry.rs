//! Changes of the expiry, and deletes, of keys that other clients write.

use std::{
    sync::mpsc::{self, TryRecvError},
    thread,
};

use quorate_tests::{Cluster, Node};

use super::Console;
use crate::redis::large::add;

impl Console {
    fn choose_expiry(&mut self, option: &str) {
        self.wait_until_visible("#expiry");
        self.get(&format!("#expiry [value={option}]"), "toggleAttribute('selected', true)");
        self.get("#expiry", "dispatchEvent(new Event('change'))");
        assert_eq!(self.get("#expiry", "value"), option);
    }

    fn save(&mut self, message: &str) {
        self.click("#save");
        self.wait_for("#message", message);
    }
}

fn has_expiry(node: &Node, key: &str) -> bool {
    !node.get(key).header("quorate-expires").is_empty()
}

#[test]
#[ignore = "slow"]
fn an_edit_writes_no_content_that_the_user_has_left_alone() {
    let cluster = Cluster::of(1).redis().field("timeout_ms", 5_000).start();
    let node = cluster.node("n1");
    let Some(mut console) = Console::start(format!("http://{}", node.addr())) else { return };
    console.browser.accept_dialogs(true);
    a_ttl_keeps_the_current_elements(&mut console, node);
    a_ttl_or_a_type_keeps_the_current_value(&mut console, node);
    a_value_that_has_replaced_a_collection_is_left_alone(&mut console, node);
    an_expiry_that_has_passed_is_not_saved(&mut console, node);
    busy_collections_get_a_ttl_and_are_deleted(&mut console, node);
    console.assert_clean();
}

fn a_ttl_keeps_the_current_elements(console: &mut Console, node: &Node) {
    let mut redis = node.redis();
    redis.expect("RPUSH queue a b c", ":3");
    console.open_key("queue");
    console.click("#edit");
    console.choose_expiry("ttl");
    redis.expect("RPUSH queue d; LPOP queue", "$a");
    console.click("#rebase");
    redis.expect("RPUSH queue e", ":4");
    console.save("Saved");
    assert!(has_expiry(node, "queue"));
    redis.expect("LINDEX queue 0", "$b");
    redis.expect("LLEN queue", ":4");
}

fn a_ttl_or_a_type_keeps_the_current_value(console: &mut Console, node: &Node) {
    node.put("cat", "old").expect_status(204);
    console.open_key("cat");
    console.click("#edit");
    console.save("the form has no changes");
    console.choose_expiry("ttl");
    node.put("cat", "new").expect_status(204);
    console.save("someone else has changed this key");
    assert!(!has_expiry(node, "cat"));
    console.click("#rebase");
    console.save("Saved");
    assert_eq!(node.get("cat").text(), "new");
    assert!(has_expiry(node, "cat"));

    console.click("#edit");
    console.fill("#type", "text/csv");
    node.put("cat", "newer").expect_status(204);
    console.click("#rebase");
    console.save("Saved");
    let saved = node.get("cat");
    assert_eq!((&*saved.text(), saved.header("content-type")), ("newer", "text/csv"));

    console.click("#edit");
    console.choose_expiry("never");
    node.delete("cat").expect_status(204);
    console.click("#rebase");
    console.save("has expired or was deleted");
    node.get("cat").expect_status(404);
    console.click("#cancel");
}

fn a_value_that_has_replaced_a_collection_is_left_alone(console: &mut Console, node: &Node) {
    node.redis().expect("RPUSH replaced a", ":1");
    console.open_key("replaced");
    console.click("#edit");
    console.choose_expiry("ttl");
    node.put("replaced", "text").expect_status(204);
    console.save("someone else has changed this key");
    assert!(!has_expiry(node, "replaced"));
    console.click("#cancel");
}

fn an_expiry_that_has_passed_is_not_saved(console: &mut Console, node: &Node) {
    node.put("session", "old").expect_status(204);
    console.open_key("session");
    // The editor must open before the value expires, so a longer TTL is tried if it has not.
    let mut ttl_ms = 2_000;
    loop {
        node.request("PUT", &format!("/kv/session?ttl_ms={ttl_ms}"), "old").expect_status(204);
        console.wait_until("#value", "changes", |text| !text.contains("never"));
        console.click("#edit");
        if console.get("#expiry", "value") == "keep" {
            break;
        }
        console.click("#cancel");
        node.put("session", "old").expect_status(204);
        console.wait_for("#value", "never");
        ttl_ms *= 2;
    }
    console.fill("#text", "new");
    console.wait_for("#value", "This key has no value");
    console.click("#rebase");
    console.save("the kept expiry has passed");
    console.choose_expiry("never");
    console.save("Saved");
    assert_eq!(node.get("session").text(), "new");
}

fn busy_collections_get_a_ttl_and_are_deleted(console: &mut Console, node: &Node) {
    for (key, length) in [("small", 3), ("paged", 100), ("large", 1_200)] {
        let mut redis = node.redis();
        add(&mut redis, &format!("RPUSH {key}"), 0..length);
        thread::scope(|scope| {
            // Dropping the sender stops the writer, also after a failed assertion.
            let (_running, stopped) = mpsc::channel::<()>();
            scope.spawn(move || {
                while stopped.try_recv() == Err(TryRecvError::Empty) {
                    redis.run(&format!("LMOVE {key} {key} LEFT RIGHT"));
                }
            });
            console.open_key(key);
            for option in ["ttl", "never"] {
                console.click("#edit");
                console.choose_expiry(option);
                console.wait_for("#conflict", "keeps its current elements");
                console.save("Saved");
                assert_eq!(has_expiry(node, key), option == "ttl", "{key}");
                node.redis().expect(&format!("LLEN {key}"), &format!(":{length}"));
            }
            console.click("#delete");
            console.wait_for("#message", "Deleted");
            node.get(key).expect_status(404);
        });
    }
}
