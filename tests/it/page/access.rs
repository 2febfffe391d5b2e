//! Tokens, TLS and separate addresses.

use quorate_tests::{Cluster, request_with};
use serde_json::json;

use super::Console;
use crate::tls;

const SECRET: &str = "0123456789abcdef0123456789abcdef";
const MONITOR: &str = "fedcba9876543210fedcba9876543210";
const WRITER: &str = "token-for-writers";
const READER: &str = "token-for-readers";

fn enter_token(console: &mut Console, field: &str, token: &str) {
    console.fill(field, token);
    console.browser.press_enter();
}

#[test]
#[ignore = "slow"]
fn the_console_works_with_tls_and_tokens_and_never_needs_the_secret() {
    let cluster = Cluster::of(3)
        .field("cluster_secret", SECRET)
        .field("client_auth", "token")
        .field("client_tokens", json!([WRITER, { "token": READER, "read_only": true }]))
        .field("monitoring_tokens", json!([MONITOR]));
    let (mut cluster, _ca) = tls::lay_out_with(cluster);
    tls::start(&mut cluster);
    let origin = format!("https://{}", cluster.node("n1").addr());
    let Some(mut console) = Console::start(origin) else { return };
    console.open("/ui");
    console.wait_for("#token-prompt", "requires a client token");
    enter_token(&mut console, "#client-token", "wrong");
    console.wait_for("#token-prompt", "was rejected");
    enter_token(&mut console, "#client-token", READER);
    console.wait_for("#sentence", "All 3 nodes are up");
    console.wait_for("main", "enter a monitoring or an operator token");
    console.click("#show-tokens");
    enter_token(&mut console, "#monitor-token", MONITOR);
    console.wait_for("#nodes [data-id=n3]", env!("CARGO_PKG_VERSION"));

    console.open("/ui#/new/cat");
    console.fill("#text", "meow");
    console.click("#save");
    console.wait_for("#message", "this token is read-only");
    // The draft survives the change of the token.
    console.click("#show-tokens");
    enter_token(&mut console, "#client-token", WRITER);
    console.click("#save");
    console.wait_for(".value", "meow");
    console.wait_for("#receipt", "Bearer $TOKEN");
    console.wait_until_visible("#live .ok");

    let page = console.get("html", "outerHTML").to_string();
    for text in console.assert_clean().iter().chain([&page]) {
        assert!(![WRITER, READER, MONITOR].iter().any(|token| text.contains(token)), "{text}");
    }
}

#[test]
#[ignore = "slow"]
fn each_token_is_judged_alone_and_can_be_replaced_or_forgotten() {
    let limited = json!({ "token": READER, "key_prefix": "shop/" });
    let cluster = Cluster::of(1)
        .field("client_auth", "token")
        .field("client_tokens", json!([WRITER, limited]))
        .field("operator_tokens", json!([MONITOR]))
        .start();
    let addr = cluster.node("n1").addr();
    let Some(mut console) = Console::start(format!("http://{addr}")) else { return };
    let put = |value: &str| {
        let token = format!("Authorization: Bearer {WRITER}");
        let reply = request_with(addr, "PUT", "/kv/session-7", &[&token], value.as_bytes());
        reply.unwrap().expect_status(204);
    };
    let replace_token = |console: &mut Console, field, token| {
        console.click("#show-tokens");
        enter_token(console, field, token);
        console.wait_for("#served", "via n1");
    };

    console.open("/ui");
    enter_token(&mut console, "#monitor-token", "wrong");
    console.wait_for("#token-prompt", "operator token was rejected");
    enter_token(&mut console, "#client-token", "wrong");
    console.wait_for("#token-prompt", "client token was rejected");
    enter_token(&mut console, "#monitor-token", MONITOR);
    console.wait_for("#nodes", "n1");
    console.wait_until("#token-prompt", "names only the client token", |text| {
        text == "The client token was rejected."
    });
    enter_token(&mut console, "#client-token", WRITER);
    console.wait_for("#served", "via n1");

    // The page outlives its token while the editor is open.
    put("first");
    console.open_key("session-7");
    console.click("#edit");
    replace_token(&mut console, "#client-token", READER);
    console.wait_for("main", "This token may not read here");
    console.wait_for("#live", "not live");
    replace_token(&mut console, "#client-token", WRITER);
    console.wait_until_visible("#live .ok");
    put("second");
    console.wait_for(".value", "second");

    replace_token(&mut console, "#monitor-token", "wrong");
    console.wait_for("#token-prompt", "operator token was rejected");

    console.fill("#text", "my-draft");
    console.click("#forget-tokens");
    console.wait_for("main", "A valid client token is required");
    assert!(console.get("#editor", "id").is_null());
    let page = console.browser.evaluate("location.href + document.body.innerHTML").to_string();
    assert!(!page.contains("session-7") && !page.contains("second"), "{page}");
    console.assert_clean();
}

#[test]
fn figures_are_served_at_the_admin_address_and_replicas_only_within_a_tokens_prefix() {
    let cluster = Cluster::of(2)
        .separate_addrs()
        .secret(SECRET)
        .field("client_auth", "token")
        .field("client_tokens", json!([{ "token": READER, "key_prefix": "shop/" }]))
        .start();
    let node = cluster.node("n1");
    let other = super::overview::figures_of(node, "n2");
    assert_eq!(other["admin_addr"], cluster.node("n2").admin_addr().to_string());

    let token = format!("Authorization: Bearer {READER}");
    for (path, status) in [
        ("/cluster?key=shop/cat&replicas=true", 200),
        ("/cluster?key=cat&replicas=true", 403),
        ("/cluster?replicas=true", 400),
        ("/admin/overview", 404),
        ("/ui/app.js", 200),
        ("/ui/missing.js", 404),
    ] {
        request_with(node.addr(), "GET", path, &[&token], b"").unwrap().expect_status(status);
    }
}
