use quorate_node::{ItemResult, Reply};
use serde_json::{Value, json};

use super::{fake::version, start, start_with};

fn body(items: impl Into<Value>) -> String {
    json!({ "items": items.into() }).to_string()
}

#[tokio::test]
async fn an_invalid_item_is_named_and_nothing_starts() {
    let server = start().await;
    for (item, parameter) in [
        (json!({"op": "put", "key": "b"}), "value"),
        (json!({"op": "check", "key": "b"}), "if-match"),
        (json!({"op": "check", "key": "b", "if_match": "*", "ttl_ms": 1}), "ttl_ms"),
        (json!({"op": "delete", "key": "b", "context": "none"}), "context"),
        (json!({"op": "expire", "key": "b", "ttl_ms": 0}), "ttl_ms"),
    ] {
        let items = body([json!({"op": "delete", "key": "a"}), item]);
        let reply = server.call("POST /transaction", "", items).await;
        reply.assert_problem(400, &[("parameter", json!(parameter)), ("item", json!(1))]);
    }
    for query in ["siblings=true", "wait=owners", "consistency=eventual", "ttl_ms=1"] {
        let reply = server.call(&format!("POST /transaction?{query}"), "", body(json!([]))).await;
        assert_eq!(reply.status, 400, "{query}");
    }
    let check = body([json!({"op": "check", "key": "b", "if_match": "*"})]);
    server.call("POST /batch", "", check).await.assert_problem(400, &[("parameter", json!("op"))]);
    server.node.assert_not_asked();
}

#[tokio::test]
async fn a_condition_in_a_header_is_rejected_and_nothing_starts() {
    let server = start().await;
    for (line, header, value, field) in [
        ("POST /transaction", "if-match", "*", "`if_match`"),
        ("POST /transaction", "if-none-match", "*", "`if_none_match`"),
        ("POST /transaction", "quorate-context", "none", "`if_match`"),
        ("POST /transaction", "if-unmodified-since", "today", "`if_match`"),
        ("POST /batch", "if-match", "*", "`if_match`"),
        ("POST /batch", "quorate-context", "none", "`context`"),
        ("POST /internal/put", "if-match", "*", "does not support"),
        ("POST /admin/snapshot", "if-none-match", "*", "does not support"),
        ("POST /batch", "if-none-match", "*", "`if_none_match`"),
    ] {
        let items = body([json!({"op": "delete", "key": "a"})]);
        let reply = server.call(line, &format!("{header}: {value}\r\n"), items).await;
        reply.assert_problem(400, &[("parameter", json!(header))]);
        assert!(reply.json()["detail"].as_str().unwrap().contains(field), "{line}: {header}");
    }
    server.node.assert_not_asked();
}

#[tokio::test]
async fn a_transaction_is_rejected_before_the_upgrade_and_indeterminate_if_the_node_stops() {
    let server = start().await;
    let delete =
        || server.call("POST /transaction", "", body([json!({"op": "delete", "key": "a"})]));
    server.node.says_nothing();
    let (reply, ()) = tokio::join!(delete(), async {
        server.node.asked_for(1).await;
        server.node.forget_all();
    });
    reply.assert_problem(503, &[("outcome", json!("indeterminate"))]);
}

#[tokio::test]
#[ignore = "slow"]
async fn without_memory_a_committed_write_gets_its_response_and_a_read_is_rejected() {
    const LEN: usize = 8 << 20; // more than the socket buffers hold
    let server = start_with(|settings| settings.limits.max_answer_bytes_in_flight = 2 * LEN).await;
    let version = version(1);
    let value = vec![b'x'; LEN].into();
    let found = ItemResult::Found { version, value, expires_ms: None, media_type: None };
    server.node.says(Reply::Committed(vec![found]));
    let get = json!({"op": "get", "key": "a"});
    let read = body([get.clone()]);
    let mut slow = server.connect().await;
    let head = format!("Host: localhost\r\nContent-Length: {}", read.len());
    slow.send(format!("POST /transaction HTTP/1.1\r\n{head}\r\n\r\n{read}")).await;
    server.node.asked_for(1).await;
    let reply = server.call("POST /transaction", "", read).await;
    reply.assert_problem(503, &[("outcome", json!("rejected"))]);

    let write = body([get, json!({"op": "delete", "key": "a"})]);
    let (reply, earlier) = tokio::join!(server.call("POST /transaction", "", write), async {
        server.node.asked_for(3).await;
        slow.reply().await
    });
    assert_eq!([reply.status, earlier.status], [200, 200]);
}
