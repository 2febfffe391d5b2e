//! The pages of Redis collections and streams.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
};

use quorate_tests::{Cluster, resp::Connection};
use serde_json::json;

use super::Console;
use crate::redis::large::add;

const MARKUP: &str = "<img/src=x/onerror=alert(1)>";

impl Console {
    fn press(&mut self, table: &str, action: &str) {
        self.click(&format!("{table} [data-action={action}]:not([aria-disabled])"));
    }

    fn wait_for_first_row(&mut self, table: &str, start: &str) {
        let selector = format!("{table} tbody tr");
        self.wait_until(&selector, &format!("starts with {start:?}"), |it| it.starts_with(start));
    }
}

#[test]
#[ignore = "slow"]
fn large_collections_are_shown_in_pages_while_they_change() {
    let cluster = Cluster::of(1).redis().field("timeout_ms", 5_000).start();
    let node = cluster.node("n1");
    let Some(mut console) = Console::start(format!("http://{}", node.addr())) else { return };
    let mut redis = node.redis();
    a_list_is_paged_from_both_ends(&mut console, &mut redis);
    a_list_shrinks_vanishes_and_returns_as_another_type(&mut console, &mut redis);
    sorted_sets_start_at_the_top_and_scans_go_back(&mut console, &mut redis);
    elements_of_any_size_and_content_stay_text(&mut console, &mut redis);
    a_stream_shows_why_its_group_is_stuck(&mut console, &mut redis);
    assert!(console.browser.dialogs().is_empty());
    console.assert_clean();
}

fn a_list_is_paged_from_both_ends(console: &mut Console, redis: &mut Connection) {
    add(redis, "RPUSH jobs", 0..1_200);
    console.open_key("jobs");
    console.wait_for("#elements", "1,200 elements, 50 on this page");
    console.wait_for_first_row("#elements", "0 0 ");
    console.wait_for("#receipt", "GET returned 200");
    console.tab_to("#elements [data-action=next]");
    for row in ["50 50 ", "100 100 "] {
        console.browser.press_enter();
        console.wait_for_first_row("#elements", row);
    }
    redis.expect("RPUSH jobs last", ":1201");
    console.wait_for("#elements", "1,201 elements");
    assert_eq!(console.get(":focus", "innerText"), "Next");
    console.press("#elements", "previous");
    console.wait_for_first_row("#elements", "50 50 ");

    console.press("#elements", "reverse");
    console.wait_for_first_row("#elements", "1,200 last");
    console.click("#elements summary");
    redis.expect("RPOP jobs", "$last");
    console.wait_for("#elements", "paused while an element is open");
    console.wait_for_first_row("#elements", "1,200 last");
    console.click("#elements summary");
    console.wait_for_first_row("#elements", "1,199 1199 ");
}

fn a_list_shrinks_vanishes_and_returns_as_another_type(
    console: &mut Console,
    redis: &mut Connection,
) {
    console.press("#elements", "next");
    console.wait_for_first_row("#elements", "1,149 1149 ");
    redis.expect("LTRIM jobs 0 2", "+OK");
    console.wait_for("#elements", "There is nothing at this position now");
    redis.expect("DEL jobs", ":1");
    console.wait_for("#value", "This key has no value");
    redis.expect("RPUSH jobs old new", ":2");
    console.wait_for_first_row("#elements", "1 new");
    console.click(".stored summary");
    console.wait_for(".value", "000000 01 02 00");
    redis.expect("DEL jobs; HSET jobs state done", ":1");
    console.wait_for_first_row("#elements", "state done");
    redis.expect("SET jobs text", "+OK");
    console.wait_for(".value", "text");
}

fn sorted_sets_start_at_the_top_and_scans_go_back(console: &mut Console, redis: &mut Connection) {
    add(redis, "ZADD scores", 0..1_200);
    console.open_key("scores");
    console.wait_for_first_row("#elements", "1,199 1199.5 1199 ");
    console.press("#elements", "forward");
    console.wait_for_first_row("#elements", "0 0.5 0 ");

    for (command, key, length) in
        [("HSET", "hash", "1,200 fields"), ("SADD", "set", "1,200 members")]
    {
        add(redis, &format!("{command} {key}"), 0..1_200);
        console.open_key(key);
        console.wait_for("#elements", length);
        let first = console.get("#elements td", r"innerText.replace(/\s+/g, ' ')");
        console.press("#elements", "next");
        console.wait_until("#elements td", "changes", |it| first != it);
        console.press("#elements", "previous");
        console.wait_until("#elements td", "returns", |it| first == it);
    }
}

fn elements_of_any_size_and_content_stay_text(console: &mut Console, redis: &mut Connection) {
    // The average size does not show that the first page exceeds the limit of a reply.
    let large = MARKUP.repeat((1 << 20) / MARKUP.len());
    for _ in 0..9 {
        redis.call(&["RPUSH", "mixed", &large]);
    }
    add(redis, "RPUSH mixed", 0..1_200);
    redis.call(&[&b"LPUSH"[..], b"mixed", b"\x80\x04\0\xc3\xa9", b"", MARKUP.as_bytes()]);
    console.open_key("mixed");
    console.wait_for("#elements", "1,212 elements, 7 on this page");
    console.wait_for("#elements", &format!(r"0 {MARKUP} 1 (empty) 2 \x80\x04\x00é 3 {MARKUP}"));
    console.click("#elements summary");
    console.wait_for("#elements details", "Showing the first 4.0 KiB");
    assert!(console.get("main", "textContent.length").as_u64().unwrap() < 50_000);
    assert!(console.get("main img", "tagName").is_null());
    console.press("#elements", "next");
    console.wait_for_first_row("#elements", "7 <img");
}

fn a_stream_shows_why_its_group_is_stuck(console: &mut Console, redis: &mut Connection) {
    let entries = (1..=1_200).map(|id| format!("XADD orders {id}-0 job {id:x<1000}"));
    redis.expect(&entries.collect::<Vec<_>>().join("; "), "$1200-0");
    redis
        .expect(&format!("XGROUP CREATE orders billing 0; XGROUP CREATE orders {MARKUP} $"), "+OK");
    redis.run("XREADGROUP GROUP billing worker COUNT 60 STREAMS orders >");
    redis.expect("XACK orders billing 1-0 2-0", ":2");
    console.open_key("orders");
    console.wait_for("#elements", "1,200 entries");
    console.wait_for_first_row("#elements", "1-0 job 1xxx");
    console.wait_for("#groups", &format!("{MARKUP} 0 0 0 1200-0 billing 1,140 58 1 60-0"));
    console.wait_for("#consumers", "This group has no consumers");

    console.press("#groups tr:nth-child(2)", "select");
    console.wait_for_first_row("#consumers", "worker 58 ");
    console.wait_for_first_row("#pending", "3-0 worker ");
    console.press("#pending", "next");
    console.wait_for_first_row("#pending", "53-0 worker ");
    console.press("#pending", "entry");
    console.wait_for_first_row("#elements", "53-0 job 53xxx");
    console.press("#groups tr:nth-child(2)", "undelivered");
    console.wait_for_first_row("#elements", "61-0 job ");

    // Trimming does not shift the next page.
    redis.expect("XTRIM orders MINID 30", ":29");
    console.wait_for("#elements", "1,171 entries");
    console.press("#elements", "next");
    console.wait_for_first_row("#elements", "111-0 job ");
    console.press("#elements", "reverse");
    console.wait_for_first_row("#elements", "1200-0 job ");

    redis.expect("XDEL orders 500-0", ":1");
    console.wait_for("#groups", "billing unknown");
    redis.expect("XGROUP DESTROY orders billing", ":1");
    console.wait_for("#consumers", "This group has no consumers");
    assert!(console.get("main img", "tagName").is_null());
}

#[test]
#[ignore = "slow"]
fn a_limited_token_sees_only_its_own_collections_under_a_path_prefix() {
    let reader = json!({ "token": "shop", "key_prefix": "shop/", "read_only": true });
    let cluster = Cluster::of(1)
        .redis()
        .field("timeout_ms", 5_000)
        .field("client_auth", "token")
        .field("client_tokens", json!(["app", reader]))
        .start();
    let node = cluster.node("n1");
    let origin = format!("http://{}/quorate", proxy_under_path("/quorate", node.addr()));
    let Some(mut console) = Console::start(origin) else { return };
    let mut redis = node.redis();
    redis.expect("AUTH app", "+OK");
    add(&mut redis, "RPUSH shop/jobs", 0..1_200);
    add(&mut redis, "RPUSH secret", 0..1_200);

    console.open("/ui#/key/shop/jobs");
    console.wait_for("main", "A valid client token is required");
    console.fill("#client-token", "shop");
    console.browser.press_enter();
    console.press("#elements", "next");
    console.wait_for_first_row("#elements", "50 50 ");
    console.wait_for("#receipt", "/quorate/collections/page?key=shop%2Fjobs&view=list&cursor=50");
    console.open("/ui#/key/secret");
    console.wait_for("main", "This token may not read here");
    assert!(console.get("#elements", "id").is_null());
    console.assert_clean();
}

/// Starts a reverse proxy that serves `node` under `prefix`. It forwards one request without a body per connection.
fn proxy_under_path(prefix: &'static str, node: SocketAddr) -> SocketAddr {
    let forward = move |mut client: TcpStream| -> io::Result<u64> {
        let lines = BufReader::new(&client).lines().map_while(Result::ok);
        let mut head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let path = head.first().and_then(|it| it.strip_prefix("GET ")?.strip_prefix(prefix));
        head[0] = format!("GET {}", path.ok_or(io::ErrorKind::NotFound)?);
        head.retain(|line| !line.starts_with("Connection:"));
        let mut node = TcpStream::connect(node)?;
        write!(node, "{}\r\nConnection: close\r\n\r\n", head.join("\r\n"))?;
        io::copy(&mut node, &mut client)
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || forward(client));
        }
    });
    addr
}
