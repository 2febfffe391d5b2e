use std::sync::Arc;

use quorate_node::{Rejection, Reply};
use quorate_record::Record;
use serde_json::{Value, json};

use super::{
    super::{Access, ClientToken},
    Server,
    fake::{get_receipt, put_receipt, read, version, write_of, written},
    start, start_with,
};

async fn results(server: &Server, headers: &str, items: Value) -> Value {
    let body = json!({ "items": items }).to_string();
    let mut reply = server.call("POST /batch", headers, body).await.json();
    reply["results"].take()
}

#[tokio::test]
async fn each_item_has_the_result_that_it_would_have_by_itself() {
    let server = start().await;
    let known = version(1).to_string();
    let items = json!([
        {"op": "put", "key": "cat", "value": "bWVvdw=="},
        {"op": "delete", "key_base64": "/w=="},
    ]);
    let acked = json!({"status": 204, "version": known});
    assert_eq!(results(&server, "", items).await, json!([acked, acked]));
    let asked = std::mem::take(&mut *server.node.asked.lock().unwrap());
    assert_eq!(write_of(&asked[0]).value, Some("meow".into()));
    assert_eq!(
        (&write_of(&asked[1]).value, write_of(&asked[1]).key.as_bytes()),
        (&None, &b"\xff"[..])
    );

    let found = get_receipt(Some(Record::live(version(1), "meow")));
    server.node.says(read(found));
    let item = json!([{"op": "get", "key": "cat"}]);
    let value = json!([{"status": 200, "version": known, "match": known, "value": "bWVvdw=="}]);
    assert_eq!(results(&server, "", item.clone()).await, value);
    server.node.says(read(get_receipt(None)));
    assert_eq!(
        results(&server, "", item).await,
        json!([{"status": 404, "version": null, "match": "absent"}])
    );

    let failed = Reply::ConditionFailed { current: None };
    *server.node.conditional_reply.lock().unwrap() = Some(failed);
    server.node.says(written(put_receipt()));
    let items = json!([
        {"op": "put", "key": "a", "value": "", "if_match": known},
        {"op": "put", "key": "b", "value": ""},
    ]);
    let both = results(&server, "", items).await;
    assert_eq!((&both[0]["status"], &both[0]["current"]), (&json!(412), &json!(null)));
    assert_eq!(both[1], acked);
    let asked = server.node.asked.lock().unwrap();
    let atomic: Vec<_> = asked[asked.len() - 2..]
        .iter()
        .map(|request| !server.node.quorum_of(write_of(request)).sloppy())
        .collect();
    assert_eq!(atomic, [true, false]);
}

#[tokio::test]
async fn a_batch_with_an_item_that_makes_no_sense_does_nothing() {
    let server = start().await;
    let put = |key: &str| json!({"op": "put", "key": key, "value": ""});
    for (items, parameter) in [
        (json!([put("a"), put("a")]), "items"),
        (json!((0..257).map(|i| put(&i.to_string())).collect::<Vec<_>>()), "items"),
        (json!([put("a"), {"op": "put", "key": "b"}]), "value"),
        (json!([put("a"), {"op": "get", "key": "b", "value": ""}]), "value"),
        (json!([put("a"), {"op": "get", "key": "b", "if_match": "*"}]), "if-match"),
        (json!([put("a"), {"op": "delete", "key": "b", "if_match": "W/\"x\""}]), "if-match"),
        (json!([put("a"), {"op": "get"}]), "key"),
        (json!([put("")]), "key"),
        (
            json!([put("a"), {"op": "put", "key": "b", "value": "", "expires_ms": 1_800_000_000}]),
            "expires_ms",
        ),
    ] {
        let body = json!({ "items": items }).to_string();
        let reply = server.call("POST /batch", "", body).await;
        reply.assert_problem(400, &[("parameter", json!(parameter))]);
    }
    for query in ["wait=owners", "w=9", "x=1"] {
        let reply = server.call(&format!("POST /batch?{query}"), "", r#"{"items":[]}"#).await;
        assert_eq!(reply.status, 400, "{query}");
    }
    server.node.assert_not_asked();
}

#[tokio::test]
async fn parsing_stops_at_the_first_item_beyond_the_limit() {
    let server = start().await;
    let items: Vec<_> = (0..257).map(|i| json!({"op": "delete", "key": i.to_string()})).collect();
    assert_eq!(results(&server, "", json!(items[..256])).await.as_array().unwrap().len(), 256);
    let body = json!({ "items": items }).to_string().replace("]}", ", and no JSON from here on");
    let reply = server.call("POST /batch", "", body).await;
    reply.assert_problem(400, &[("parameter", json!("items"))]);
}

#[tokio::test]
async fn without_memory_for_the_response_only_large_reads_of_a_batch_fail() {
    let server = start_with(|settings| settings.limits.max_answer_bytes_in_flight = 0).await;
    let found = get_receipt(Some(Record::live(version(1), vec![b'x'; 30 << 10])));
    server.node.says(read(found));
    let written = written(put_receipt());
    *server.node.conditional_reply.lock().unwrap() = Some(written);
    let items = json!([
        {"op": "put", "key": "lock", "value": "", "if_none_match": "*"},
        {"op": "get", "key": "fits"},
        {"op": "get", "key": "does not fit"},
    ]);
    let results = results(&server, "", items).await;
    let statuses: Vec<_> = (0..3).map(|i| &results[i]["status"]).collect();
    assert_eq!(statuses, [204, 200, 503]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_batch_response_is_counted_until_it_is_read() {
    const LEN: usize = 8 << 20; // more than the socket buffers hold
    let server = start_with(|settings| settings.limits.max_answer_bytes_in_flight = 2 * LEN).await;
    let found = get_receipt(Some(Record::live(version(1), vec![b'x'; LEN])));
    server.node.says(read(found));
    let item = json!([{"op": "get", "key": "cat"}]);
    let body = json!({ "items": item }).to_string();
    let mut slow = server.connect().await;
    let head = format!("Host: localhost\r\nContent-Length: {}", body.len());
    slow.send(format!("POST /batch HTTP/1.1\r\n{head}\r\n\r\n{body}")).await;
    server.node.asked_for(1).await;
    assert_eq!(results(&server, "", item).await[0]["status"], 503);
    assert_eq!(slow.reply().await.json()["results"][0]["status"], 200);
}

#[tokio::test]
async fn an_item_says_that_the_node_has_left_the_cluster_during_the_batch() {
    let server = start().await;
    server.node.says(Rejection::NotAMember.into());
    let item = &results(&server, "", json!([{"op": "delete", "key": "cat"}])).await[0];
    let found = [&item["status"], &item["reason"], &item["outcome"]];
    assert_eq!(found, [&json!(503), &json!("not_a_member"), &json!("rejected")]);
}

#[tokio::test]
async fn a_limited_token_is_limited_in_a_batch() {
    let server = start().await;
    let reader = ClientToken::new("reader").read_only().with_key_prefix("app/");
    let mut access = Access::default();
    access.clients = Some(vec![reader, ClientToken::new("app").with_key_prefix("app/")]);
    access.operators = vec!["operator".into()];
    *server.node.access.lock().unwrap() = Arc::new(access);
    let items = json!([
        {"op": "put", "key": "app/cat", "value": ""},
        {"op": "put", "key": "cat", "value": ""},
    ]);
    for (token, expected) in [("app", [204, 403]), ("reader", [403, 403])] {
        let header = format!("Authorization: Bearer {token}\r\n");
        let results = results(&server, &header, items.clone()).await;
        assert_eq!(
            [&results[0]["status"], &results[1]["status"]],
            expected.map(|it| json!(it)).each_ref()
        );
    }
    for (header, status) in [
        ("", 401),
        ("Authorization: Bearer x\r\n", 401),
        ("Authorization: Bearer operator\r\n", 403),
    ] {
        let body = json!({ "items": items }).to_string();
        assert_eq!(server.call("POST /batch", header, body).await.status, status, "{header}");
    }
}
