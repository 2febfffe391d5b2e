//! The key browser.

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_tests::{Cluster, Node, PATIENCE, eventually_some, request_with};

use super::Console;
use crate::{expiry, siblings};

/// A GIF of one pixel.
const IMAGE: &str = "R0lGODlhAQABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw==";

fn put_with(node: &Node, path: &str, header: &str, value: impl AsRef<[u8]>) {
    let path = format!("/kv/{path}");
    request_with(node.addr(), "PUT", &path, &[header], value.as_ref()).unwrap().expect_status(204);
}

#[test]
#[ignore = "slow"]
fn keys_are_browsed_and_shown_without_being_interpreted() {
    let cluster = expiry::cluster(1);
    let node = cluster.node("n1");
    let Some(mut console) = Console::start(format!("http://{}", node.addr())) else { return };
    folders_are_paged_searched_and_updated_live(&mut console, node);
    values_are_shown_in_their_format(&mut console, node);
    markup_stays_text(&mut console, node);
    console.assert_clean();

    // A stored script has the page's origin, but the policy does not allow it.
    put_with(node, "script", "Content-Type: text/javascript", "export {}");
    let load = "new Promise((done) => document.head.append(Object.assign(document.createElement('link'), {
        rel: 'modulepreload', href: '/kv/script', onload: () => done('loaded'), onerror: () => done('blocked'),
    })))";
    assert_eq!(console.browser.evaluate(load), "blocked");
}

fn folders_are_paged_searched_and_updated_live(console: &mut Console, node: &Node) {
    // The folder `big/` has more keys than one list request of the console returns.
    let keys = (10..61).map(|it| format!("dir/{it}")).chain((0..205).map(|it| format!("big/{it}")));
    let items = keys.map(|key| serde_json::json!({ "op": "put", "key": key, "value": "bWVvdw==" }));
    let batch = serde_json::json!({ "items": items.collect::<Vec<_>>() });
    node.request("POST", "/batch", batch.to_string()).expect_status(200);
    node.put(b"dir/\xff/../x", "binary key").expect_status(204);

    console.open("/ui#/keys/");
    console.wait_for("#keys", "big/ folder dir/ folder 2 folders and 0 keys");
    console.click("#keys a[href='#/keys/dir/']");
    console.wait_for("#keys", "59 4 B none never");
    console.click("#next");
    console.wait_for("#keys", r"\xff/ folder 1 folder and 1 key on this page");
    console.wait_until_visible("#live .ok");
    put_with(node, "dir/61?ttl_ms=7000000", "Content-Type: text/plain", "new");
    console.wait_for("#keys", "61 3 B text/plain in 11");
    node.delete("dir/60").expect_status(204);
    console.wait_until("#keys tbody", "starts with 61", |text| text.trim().starts_with("61"));
    console.click("#previous");
    console.wait_for("#keys", "50 keys on this page");

    console.fill("#prefix", r"dir/\xff/../");
    console.browser.press_enter();
    console.click("#keys a[href='#/key/dir/%FF/../x']");
    console.wait_for("#value", "binary key");
}

fn values_are_shown_in_their_format(console: &mut Console, node: &Node) {
    let hash = b"\x01\x01\0\0\0\x04\0\0\0name\x03\0\0\0Ada";
    let values: [(&str, &str, &[u8], &str); 4] = [
        (
            "json",
            "application/json",
            br#"{"id":9007199254740993}"#,
            r#"{ "id": 9007199254740993 }"#,
        ),
        ("hash", "application/vnd.quorate.hash", hash, "Field Value name Ada"),
        ("cut", "application/vnd.quorate.hash", &hash[..12], "000000 01 01 00"),
        ("bytes", "text/plain", b"\xff\x00a", "000000 ff 00 61 ..a"),
    ];
    for (key, media_type, value, shown) in values {
        put_with(node, key, &format!("Content-Type: {media_type}"), value);
        console.open(&format!("/ui#/key/{key}"));
        console.wait_for("#value", shown);
    }
    put_with(node, "image", "Content-Type: image/gif", BASE64_STANDARD.decode(IMAGE).unwrap());
    console.open("/ui#/key/image");
    console.wait_until_visible(".value img");
    assert_eq!(console.get(".value img", "decode().then(() => true)"), true);
}

fn markup_stays_text(console: &mut Console, node: &Node) {
    let markup = "<svg onload=alert(1)><img src=x onerror=alert(2)>";
    let encoded = markup.replace('<', "%3C").replace('>', "%3E").replace(' ', "%20");
    for (folder, media_type) in [("a", "image/svg+xml"), ("b", "text/html"), ("c", markup)] {
        put_with(
            node,
            &format!("{folder}/{encoded}"),
            &format!("Content-Type: {media_type}"),
            markup,
        );
        console.open(&format!("/ui#/keys/{folder}/"));
        console.wait_for("#keys", &format!("{markup} 49 B {media_type}"));
        console.click("#keys a");
        console.wait_for("h1", markup);
        console.wait_for(".value", markup);
        assert!(console.get("main img, main [onload]", "tagName").is_null());
    }
    assert!(console.browser.dialogs().is_empty());
}

#[test]
fn edits_replace_only_what_the_user_has_seen() {
    let cluster = expiry::cluster(1);
    let node = cluster.node("n1");
    let Some(mut console) = Console::start(format!("http://{}", node.addr())) else { return };
    a_key_is_created_edited_and_deleted_with_the_keyboard(&mut console, node);
    a_concurrent_change_is_not_overwritten(&mut console, node);
    a_value_that_is_not_plain_text_keeps_its_bytes(&mut console, node);
    siblings_are_resolved(&mut console, node);
    console.assert_clean();
}

fn a_key_is_created_edited_and_deleted_with_the_keyboard(console: &mut Console, node: &Node) {
    let activate = |console: &mut Console, selector| {
        console.tab_to(selector);
        console.browser.press_enter();
    };
    console.open("/ui");
    console.wait_for("#sentence", "The only node is up");
    activate(console, "#nav-keys");
    activate(console, "#new");
    for (field, text) in [("#key", "cat"), ("#text", "meow")] {
        console.tab_to(field);
        console.browser.type_text(text);
    }
    activate(console, "#save");
    console.wait_for("#receipt", "-H 'If-None-Match: *' --data-binary 'meow'");
    console.wait_for("#receipt", "1 of 1 replicas have it: n1");
    console.wait_for("#replicas", node.get("cat").header("quorate-version"));

    activate(console, "#edit");
    console.browser.type_text("!");
    activate(console, "#save");
    console.wait_for("#message", "Saved");
    assert_eq!(node.get("cat").text(), "meow!");

    activate(console, "#delete");
    assert_eq!(console.browser.dialogs(), ["Delete “cat”?"]);
    node.get("cat").expect_status(200);
    console.browser.accept_dialogs(true);
    activate(console, "#delete");
    console.wait_for("#value", "This key has no value");
    node.get("cat").expect_status(404);
}

fn a_concurrent_change_is_not_overwritten(console: &mut Console, node: &Node) {
    let json = "Content-Type: application/json";
    put_with(node, "dog?copied_expires_ms=281474976710655", json, "[1]");
    let expires = node.get("dog").header("quorate-expires").to_owned();
    console.open("/ui#/new/dog");
    console.click("#save");
    console.wait_for("#message", "dog already exists");
    console.click("#message a");
    console.click("#edit");
    console.fill("#text", "[2]");

    let expires = (expires.parse::<u64>().unwrap() - 60_000).to_string();
    put_with(node, &format!("dog?copied_expires_ms={expires}"), json, "[3]");
    console.click("#save");
    console.wait_for("#message", "someone else has changed this key");
    console.wait_for(".value", "[ 3 ]");
    assert_eq!(node.get("dog").text(), "[3]");

    console.click("#rebase");
    console.click("#save");
    console.wait_for("#message", "Saved");
    let saved = node.get("dog");
    assert_eq!((&*saved.text(), saved.header("content-type")), ("[2]", "application/json"));
    assert_eq!(saved.header("quorate-expires"), expires);
}

fn a_value_that_is_not_plain_text_keeps_its_bytes(console: &mut Console, node: &Node) {
    for (key, value) in [("binary", &b"\xff\x00"[..]), ("crlf", b"a\r\nb")] {
        node.put(key, value).expect_status(204);
        console.open(&format!("/ui#/key/{key}"));
        console.wait_for("h1", key);
        console.click("#edit");
        console.fill("#type", "text/csv");
        console.click("#save");
        console.wait_for("#message", "Saved");
        let saved = node.get(key);
        assert_eq!((&*saved.body, saved.header("content-type")), (value, "text/csv"));
    }
}

fn siblings_are_resolved(console: &mut Console, node: &Node) {
    let add = |value| put_with(node, "cart", "Quorate-Context: none", value);
    add("milk");
    add("tea");
    console.open("/ui#/keys/cart");
    console.wait_for("#keys", "2 siblings");
    console.click("#keys a");
    console.wait_for(".sibling:nth-child(1)", "tea");
    console.wait_for(".sibling:nth-child(2)", "milk");
    console.click(".merge");
    console.fill("#text", "milk, tea");
    add("eggs");
    console.click("#save");
    console.wait_for("#message", "Resolved");
    console.wait_for(".sibling:nth-child(1)", "milk, tea");
    console.wait_for(".sibling:nth-child(2)", "eggs");

    console.click(".sibling:nth-child(2) .keep");
    console.wait_until_visible("#edit");
    assert_eq!(node.request("GET", "/kv/cart?siblings=true", "").expect_status(200).text(), "eggs");
}

#[test]
#[ignore = "slow"]
fn an_edit_keeps_a_sibling_that_only_an_unreachable_owner_has() {
    let mut cluster = siblings::start(Cluster::of(3));
    let origin = format!("http://{}", cluster.node("n1").addr());
    let Some(mut console) = Console::start(origin) else { return };
    put_with(cluster.node("n1"), "cart?w=3", "Quorate-Context: none", "milk");
    put_with(cluster.node("n1"), "plain?w=3", "Content-Type: text/plain", "milk");
    let keys = ["cart", "plain", "absent"];
    cluster.kill("n1");
    cluster.kill("n2");
    for key in keys {
        put_with(cluster.node("n3"), &format!("{key}?w=1"), "Quorate-Context: none", "tea");
    }
    cluster.kill("n3");
    cluster.spawn("n2");
    cluster.start("n1");

    for key in keys {
        console.open(&format!("/ui#/key/{key}"));
        console.wait_for("h1", key);
        console.click("#edit");
        console.fill("#text", "eggs");
        console.click("#save");
        console.wait_for("#message", "Saved");
    }
    cluster.start("n3");
    for key in keys {
        let path = format!("/kv/{key}?siblings=true&r=3");
        let read = eventually_some("all owners respond", PATIENCE, || {
            let read = cluster.node("n3").request("GET", &path, "");
            if read.status < 500 { Ok(read) } else { Err(read.text()) }
        });
        let read = read.expect_status(300).json();
        let values: Vec<_> =
            read["siblings"].as_array().unwrap().iter().map(|it| it["value"].clone()).collect();
        assert_eq!(values, ["eggs", "tea"].map(|it| BASE64_STANDARD.encode(it)), "{key}");
    }
}
