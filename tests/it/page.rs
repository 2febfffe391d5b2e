//! The page at `/ui` in a browser.

use std::{env, fs, path::PathBuf};

use quorate_tests::{Browser, Cluster, PATIENCE, eventually_some, request_with, skip};
use serde_json::json;

use crate::tls;

fn browser() -> Option<Browser> {
    let browser = Browser::start();
    if browser.is_none() {
        skip("chromium is not installed; QUORATE_CHROMIUM may have its path");
    }
    browser
}

/// Waits until the text of an element contains `part`.
fn wait_for_text(browser: &mut Browser, id: &str, part: &str) {
    eventually_some(&format!("#{id} shows {part:?}"), PATIENCE, || {
        let text = browser.evaluate(&format!("document.getElementById('{id}')?.textContent"));
        if text.as_str().is_some_and(|text| text.contains(part)) { Ok(()) } else { Err(text) }
    });
}

fn fill(browser: &mut Browser, id: &str, text: &str) {
    browser.evaluate(&format!("document.getElementById('{id}').value = {}", json!(text)));
}

fn click(browser: &mut Browser, method: &str) {
    browser.evaluate(&format!("document.querySelector('#try button[value={method}]').click()"));
}

/// Writes screenshots in both themes, wide and narrow, to the folder `QUORATE_SCREENSHOTS` if that is set.
fn take_screenshots(browser: &mut Browser, name: &str) {
    let Some(folder) = env::var_os("QUORATE_SCREENSHOTS").map(PathBuf::from) else { return };
    fs::create_dir_all(&folder).unwrap();
    for theme in ["light", "dark"] {
        let features = json!([{ "name": "prefers-color-scheme", "value": theme }]);
        browser.call("Emulation.setEmulatedMedia", json!({ "features": features }));
        for width in [1280, 360] {
            let size = json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 500 });
            browser.call("Emulation.setDeviceMetricsOverride", size);
            browser.screenshot(&folder.join(format!("{name}-{theme}-{width}.png")));
        }
    }
}

#[test]
fn the_page_shows_that_writes_succeed_with_a_dead_node() {
    let Some(mut browser) = browser() else { return };
    let mut cluster = Cluster::of(3).start();
    let origin = format!("http://{}/", cluster.node("n1").addr());
    browser.open(&origin);
    wait_for_text(&mut browser, "sentence", "All 3 nodes are up");
    wait_for_text(&mut browser, "nodes", "n3");
    click(&mut browser, "PUT");
    wait_for_text(&mut browser, "answer", "Done (204");
    click(&mut browser, "GET");
    wait_for_text(&mut browser, "answer", "meow");
    take_screenshots(&mut browser, "healthy");

    cluster.kill("n2");
    wait_for_text(&mut browser, "sentence", "n2 has been down for");
    click(&mut browser, "PUT");
    wait_for_text(&mut browser, "answer", "2 of 3 replicas have it: n1, n3");
    take_screenshots(&mut browser, "degraded");

    cluster.start("n2");
    wait_for_text(&mut browser, "sentence", "All 3 nodes are up");

    let (errors, addresses) = browser.errors_and_addresses();
    assert_eq!(errors, Vec::<String>::new());
    assert!(addresses.iter().all(|address| address.starts_with(&origin)), "{addresses:?}");
}

#[test]
fn keys_and_values_are_not_interpreted_as_html() {
    let Some(mut browser) = browser() else { return };
    let cluster = Cluster::of(1).start();
    let html = "<img src=x onerror=alert(1)>";
    browser.open(&format!("http://{}/ui", cluster.node("n1").addr()));
    wait_for_text(&mut browser, "sentence", "The only node is up");
    fill(&mut browser, "key", html);
    fill(&mut browser, "value", "<script>alert(2)</script>");
    click(&mut browser, "PUT");
    wait_for_text(&mut browser, "answer", "Done (204");
    click(&mut browser, "GET");
    wait_for_text(&mut browser, "answer", "<script>alert(2)</script>");
    wait_for_text(&mut browser, "placement", html);
    assert_eq!(cluster.node("n1").get(html).text(), "<script>alert(2)</script>");
    assert_eq!(browser.evaluate("document.querySelectorAll('img').length"), 0);
    assert_eq!(browser.evaluate("document.querySelectorAll('script').length"), 1);
}

#[test]
fn keys_are_listed_a_page_at_a_time_read_by_a_click_and_replaced_on_a_condition() {
    let Some(mut browser) = browser() else { return };
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    for number in 10..61 {
        node.put(format!("a <b>/{number}"), format!("value {number}")).expect_status(204);
    }
    browser.open(&format!("http://{}/ui", node.addr()));
    wait_for_text(&mut browser, "sentence", "The only node is up");
    fill(&mut browser, "prefix", "a <");
    browser.evaluate("document.querySelector('#list button').click()");
    wait_for_text(&mut browser, "keys", "a <b>/59next page");
    take_screenshots(&mut browser, "keys");
    browser.evaluate("document.querySelector('#keys > div > button').click()");
    wait_for_text(&mut browser, "keys", "a <b>/60");
    browser.evaluate("document.querySelector('#keys button').click()");
    wait_for_text(&mut browser, "answer", "value 60");

    fill(&mut browser, "condition", "match");
    fill(&mut browser, "ttl", "600");
    click(&mut browser, "PUT");
    wait_for_text(&mut browser, "answer", "Done (204");
    assert_ne!(node.get("a <b>/60").header("quorate-expires"), "");
    click(&mut browser, "PUT");
    wait_for_text(&mut browser, "answer", "(412");
}

fn value_field(browser: &mut Browser) -> serde_json::Value {
    browser.evaluate("document.getElementById('value').value")
}

#[test]
fn enter_reads_a_key_into_the_value_field_and_delete_asks_first() {
    let Some(mut browser) = browser() else { return };
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    let media_type = ["Content-Type: application/json"];
    request_with(node.addr(), "PUT", "/kv/dog", &media_type, b"[1]").unwrap().expect_status(204);
    browser.open(&format!("http://{}/ui", node.addr()));
    wait_for_text(&mut browser, "sentence", "The only node is up");
    fill(&mut browser, "key", "dog");
    browser.evaluate("document.getElementById('key').focus()");
    browser.press_enter();
    wait_for_text(&mut browser, "answer", "Done (");
    assert_eq!(node.get("dog").text(), "[1]");
    assert_eq!(value_field(&mut browser), "[1]");

    click(&mut browser, "DELETE");
    assert_eq!(browser.dialogs(), ["Delete “dog”?"]);
    fill(&mut browser, "condition", "match");
    fill(&mut browser, "value", "[2]");
    click(&mut browser, "PUT");
    wait_for_text(&mut browser, "answer", "[2]");
    let edited = node.get("dog");
    assert_eq!((&*edited.text(), edited.header("content-type")), ("[2]", "application/json"));

    browser.accept_dialogs(true);
    fill(&mut browser, "condition", "");
    click(&mut browser, "DELETE");
    wait_for_text(&mut browser, "answer", "-X DELETE");
    node.get("dog").expect_status(404);
}

#[test]
fn a_value_that_the_field_cannot_hold_is_overwritten_only_after_a_confirmation() {
    let Some(mut browser) = browser() else { return };
    let cluster = Cluster::of(1).start();
    let node = cluster.node("n1");
    browser.open(&format!("http://{}/ui", node.addr()));
    wait_for_text(&mut browser, "sentence", "The only node is up");
    let values: [(&str, &[u8]); 2] = [("binary", b"\xff\x00"), ("crlf", b"a\r\nb")];
    for (count, (key, value)) in (1..).zip(values) {
        node.put(key, value).expect_status(204);
        fill(&mut browser, "key", key);
        click(&mut browser, "GET");
        wait_for_text(&mut browser, "answer", &format!("/kv/{key}"));
        assert_eq!(value_field(&mut browser), "");
        click(&mut browser, "PUT");
        assert_eq!(browser.dialogs().len(), count);
    }
    for (key, value) in values {
        assert_eq!(node.get(key).body, value);
    }
}

/// Gives the page the token that it asks for.
fn give_token(browser: &mut Browser, asked_for: &str, token: &str) {
    wait_for_text(browser, "token-label", asked_for);
    fill(browser, "token", token);
    browser.evaluate("document.querySelector('#credentials button').click()");
}

#[test]
fn the_page_works_with_tls_and_tokens_and_never_needs_the_secret() {
    const OPERATOR: &str = "fedcba9876543210fedcba9876543210";
    let Some(mut browser) = browser() else { return };
    let cluster = Cluster::of(3)
        .field("cluster_secret", "0123456789abcdef0123456789abcdef")
        .field("client_auth", "token")
        .field("client_tokens", json!(["a-token-for-clients"]))
        .field("operator_tokens", json!([OPERATOR]));
    let (mut cluster, _ca) = tls::lay_out_with(cluster);
    tls::start(&mut cluster);
    // Chromium does not know the authority of the cluster.
    browser.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true }));
    let origin = format!("https://{}/", cluster.node("n1").addr());
    browser.open(&format!("{origin}ui"));
    give_token(&mut browser, "A client token", "a-token-for-clients");
    wait_for_text(&mut browser, "sentence", "All 3 nodes are up");
    give_token(&mut browser, "an operator or a monitoring token", OPERATOR);
    wait_for_text(&mut browser, "nodes", env!("CARGO_PKG_VERSION"));

    cluster.kill("n2");
    wait_for_text(&mut browser, "sentence", "n2 has been down for");
    click(&mut browser, "PUT");
    wait_for_text(&mut browser, "answer", "2 of 3 replicas have it: n1, n3");
    cluster.spawn("n2");
    wait_for_text(&mut browser, "sentence", "All 3 nodes are up");
    assert_eq!(browser.evaluate("document.getElementById('credentials').hidden"), true);

    let (errors, addresses) = browser.errors_and_addresses();
    // Browsers log each answer that asks for a token.
    let others: Vec<_> = errors.iter().filter(|error| !error.contains("status of 401")).collect();
    assert!(others.is_empty(), "{others:?}");
    assert!(addresses.iter().all(|address| address.starts_with(&origin)), "{addresses:?}");
}

#[test]
fn the_page_asks_for_a_missing_token() {
    let Some(mut browser) = browser() else { return };
    let cluster = Cluster::of(1)
        .secret("0123456789abcdef0123456789abcdef")
        .field("client_auth", "token")
        .field("client_tokens", json!(["a-token-for-clients"]))
        .start();
    browser.open(&format!("http://{}/ui", cluster.node("n1").addr()));
    give_token(&mut browser, "A client token", "a-token-for-clients");
    wait_for_text(&mut browser, "sentence", "The only node is up");
    wait_for_text(&mut browser, "token-label", "an operator or a monitoring token");
    click(&mut browser, "PUT");
    wait_for_text(&mut browser, "answer", "Done (204");
}
