use std::sync::atomic::Ordering;

use quorate_node::{PeerRequest, PeerResponse, PutOutcome, Refusal};
use quorate_record::{Key, Record};
use serde_json::json;

use super::{fake::version, id, start, start_with};

fn key(bytes: &[u8]) -> Key {
    Key::new(bytes.to_vec()).unwrap()
}

#[tokio::test]
async fn a_record_is_stored_on_this_node_as_it_is_given() {
    let server = start().await;
    let body = json!({
        "record": {"key": "cat", "value": "bWVvdw==", "ts": 7, "writer_id": "n1",
                   "incarnation": 0x5f, "deleted": false},
        "hint_for": "n2",
    });
    let reply = server.call("POST /internal/put", "", body.to_string()).await;
    assert_eq!((reply.status, reply.json()), (200, json!({"ok": true, "stored": true})));
    let put = PeerRequest::Put {
        key: key(b"cat"),
        record: Record::live(version(7), "meow"),
        hint_for: Some(id("n2")),
    };
    assert_eq!(*server.node.asked_locally.lock().unwrap(), [put]);
}

#[tokio::test]
async fn a_record_that_is_superseded_or_too_old_is_not_stored() {
    let server = start().await;
    let outcome = PeerResponse::Put(PutOutcome::Superseded(version(9)));
    *server.node.local_reply.lock().unwrap() = outcome;
    let body = json!({"record": {"key": "cat", "ts": 7, "writer_id": "n1", "deleted": true}});
    let reply = server.call("POST /internal/put", "", body.to_string()).await;
    let superseded_by = "0000000000000009-n1.5f";
    assert_eq!(reply.json(), json!({"ok": true, "stored": false, "superseded_by": superseded_by}));

    let below = PeerResponse::Put(PutOutcome::Below(version(9).timestamp));
    *server.node.local_reply.lock().unwrap() = below;
    let reply = server.call("POST /internal/put", "", body.to_string()).await;
    assert_eq!(reply.json(), json!({"ok": true, "stored": false, "below": "0000000000000009"}));
}

#[tokio::test]
async fn a_refusal_has_a_status_of_its_own() {
    let server = start().await;
    let body = json!({"record": {"key": "cat", "ts": 7, "writer_id": "n1"}}).to_string();
    for (refusal, status) in [
        (Refusal::NotOwner, 421),
        (Refusal::TooFarAhead, 400),
        (Refusal::Malformed, 400),
        (Refusal::NoHintRoom, 503),
        (Refusal::DiskFull, 503),
        (Refusal::LogFailed, 503),
        (Refusal::Overloaded, 503),
        (Refusal::Damaged, 503),
        (Refusal::TooLate, 504),
    ] {
        let put = PeerResponse::Put(PutOutcome::Refused(refusal.clone()));
        for response in [put, PeerResponse::Refused(refusal.clone())] {
            *server.node.local_reply.lock().unwrap() = response;
            let reply = server.call("POST /internal/put", "", &body).await;
            reply.assert_problem(status, &[]);
            assert_eq!(reply.json()["detail"], refusal.to_string());
        }
    }
}

#[tokio::test]
async fn a_form_that_is_wrong_changes_nothing() {
    let server = start_with(|settings| settings.max_value_bytes = 2).await;
    let record = json!({"key": "cat", "ts": 7, "writer_id": "n1"});
    for (path, body, parameter) in [
        ("put", json!({"record": record, "hint_for": "n9"}), "hint_for"),
        ("put", json!({"record": record, "hint": "n2"}), "hint"),
        ("put", json!({"record": {"key": "cat", "when": 7}}), "when"),
        ("put", json!({}), "record"),
        ("get", json!({}), "key"),
        ("get", json!({"key": "a".repeat(1025)}), "key"),
        ("keys", json!({"limit": 0}), "limit"),
        ("keys", json!({"limit": 1001}), "limit"),
        ("keys", json!({"after": "a", "after_base64": "YQ=="}), "after_base64"),
    ] {
        let reply = server.call(&format!("POST /internal/{path}"), "", body.to_string()).await;
        reply.assert_problem(400, &[("parameter", json!(parameter))]);
    }
    for body in ["", "{", "nonsense", "{\"key\":\"a\"} x", &"[".repeat(10_000)] {
        let reply = server.call("POST /internal/get", "", body).await;
        reply.assert_problem(400, &[("parameter", json!("body"))]);
    }
    let long = json!({"record": {"key": "cat", "value": "YWFh", "ts": 7, "writer_id": "n1"}});
    let reply = server.call("POST /internal/put", "", long.to_string()).await;
    reply.assert_problem(413, &[("limit_bytes", json!(2))]);
    let reply = server.call("POST /internal/get", "", vec![b' '; 65 * 1024]).await;
    reply.assert_problem(413, &[("limit_bytes", json!(65_536))]);
    server.node.assert_not_asked();
}

#[tokio::test]
async fn what_this_node_holds_is_shown_tombstones_included() {
    let server = start().await;
    let found = |record| *server.node.local_reply.lock().unwrap() = PeerResponse::Found(record);
    let get = async |body: &str| server.call("POST /internal/get", "", body).await.json();

    found(None);
    assert_eq!(get(r#"{"key":"cat"}"#).await, json!({"found": false}));
    found(Some(Record::live(version(7), "meow")));
    let stamp = json!({"ts": 7, "writer_id": "n1", "incarnation": 0x5f,
                       "version": "0000000000000007-n1.5f", "deleted": false});
    let mut record = stamp.clone();
    record["key"] = "cat".into();
    record["value"] = "bWVvdw==".into();
    assert_eq!(get(r#"{"key":"cat"}"#).await, json!({"found": true, "record": record}));
    found(Some(Record::tombstone(version(7))));
    let mut record = stamp;
    record["key_base64"] = "/w==".into();
    record["value"] = "".into();
    record["deleted"] = true.into();
    assert_eq!(get(r#"{"key_base64":"/w=="}"#).await, json!({"found": true, "record": record}));
}

#[tokio::test]
async fn keys_are_listed_in_pages_whatever_bytes_they_are() {
    let server = start().await;
    let record = Record::live(version(7), "");
    let keys = [&b"cat"[..], b"\xff", b"ant", b"bee"].map(|name| (key(name), record.clone()));
    *server.node.keys.lock().unwrap() = keys.into();
    let page = async |body: &str| server.call("POST /internal/keys", "", body).await.json();

    let first = page(r#"{"limit":2}"#).await;
    assert_eq!(first["keys"]["cat"]["ts"], 7);
    assert_eq!(first["keys"]["cat"]["deleted"], false);
    assert_eq!(first["keys_base64"][0]["key_base64"], "/w==");
    assert_eq!(first["next_base64"], "/w==");
    assert!(first.get("next").is_none());

    let second = page(r#"{"limit":1,"after_base64":"/w=="}"#).await;
    assert_eq!(second["next"], "ant");
    assert!(second.get("keys_base64").is_none());
    let last = page(r#"{"after":"ant"}"#).await;
    assert_eq!(last["keys"].as_object().unwrap().len(), 1);
    assert!(last.get("next").is_none() && last.get("next_base64").is_none());
    assert_eq!(page("").await["keys"].as_object().unwrap().len(), 3);
}

#[tokio::test]
async fn a_stream_is_handed_over_with_its_connection() {
    let server = start().await;
    let mut wire = server.connect().await;
    let upgrade = "Connection: upgrade\r\nUpgrade: quorate/1\r\n";
    assert_eq!(wire.call("POST /internal/stream", upgrade, "").await.status, 101);
    wire.send("ping").await;
    assert_eq!(wire.bytes(4).await, b"ping");
    assert!(wire.ends().await);
    assert_eq!(server.call("POST /internal/stream", "", "").await.status, 426);
}

#[tokio::test]
async fn probes_and_pages_are_answered() {
    let server = start().await;
    let reply = server.call("GET /health", "", "").await;
    assert_eq!((reply.status, &reply.body[..]), (200, &b"ok\n"[..]));
    assert_eq!(server.call("GET /ready", "", "").await.status, 200);
    *server.node.not_ready.lock().unwrap() = Some("1 of 2 peers answer".into());
    let reply = server.call("GET /ready", "", "").await;
    reply.assert_problem(503, &[]);
    assert_eq!(reply.json()["detail"], "1 of 2 peers answer");

    for (path, page) in [
        ("/debug/hints", "Hints"),
        ("/debug/ae", "AntiEntropy"),
        ("/debug/persist", "Persist"),
        ("/debug/ring", "Ring { key: None }"),
        ("/debug/ring?key=a%2F%00", "Ring { key: Some(Key(a/\\x00)) }"),
        ("/debug/peers", "Peers"),
        ("/admin/status", "Status"),
        ("/admin/convergence", "Convergence"),
    ] {
        let reply = server.call(&format!("GET {path}"), "", "").await;
        assert_eq!(reply.header("content-type"), "application/json");
        assert_eq!(reply.json(), json!({"page": page}));
    }
    let reply = server.call("GET /debug/ring?key=", "", "").await;
    reply.assert_problem(400, &[("parameter", json!("key"))]);
    let reply = server.call("GET /debug/ring?key=two+words", "", "").await;
    reply.assert_problem(400, &[("parameter", json!("key"))]);
    let reply = server.call("GET /debug/peers?all", "", "").await;
    reply.assert_problem(400, &[("parameter", json!("all"))]);
    let reply = server.call("POST /admin/snapshot", "", "").await;
    assert_eq!(reply.json(), json!({"path": "snapshot/1", "bytes": 7}));
}

#[tokio::test]
async fn the_root_says_what_this_is_and_where_to_look() {
    let server = start().await;
    let reply = server.call("GET /", "Accept: */*\r\n", "").await;
    assert_eq!(reply.header("content-type"), "text/plain; charset=utf-8");
    let text = String::from_utf8(reply.body).unwrap();
    assert!(text.contains("Quorate") && text.contains("/kv/") && text.contains("/ready"));
    let browser = "Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8\r\n";
    for path in ["/", "/ui"] {
        let reply = server.call(&format!("GET {path}"), browser, "").await;
        assert_eq!(reply.header("content-type"), "text/html; charset=utf-8");
    }
    let reply = server.call("GET /", "Accept: application/json\r\n", "").await;
    assert_eq!(reply.json()["paths"]["ready"], "/ready");
}

#[tokio::test]
async fn options_of_the_root_answers_as_ready_does() {
    let server = start().await;
    let mut wire = server.connect().await;
    wire.send("OPTIONS / HTTP/1.0\r\n\r\n").await; // as HAProxy does by default
    assert_eq!(wire.reply().await.status, 200);
    *server.node.not_ready.lock().unwrap() = Some("1 of 2 peers answer".into());
    server.call("OPTIONS /", "", "").await.assert_problem(503, &[]);
    assert_eq!(server.call("GET /", "", "").await.status, 200);
}

#[tokio::test]
async fn a_node_that_will_stop_serves_requests_and_says_so() {
    let server = start().await;
    let mut wire = server.connect().await;
    assert_eq!(wire.call("DELETE /kv/cat", "", "").await.status, 204);
    server.node.is_stopping.store(true, Ordering::Relaxed);
    server.call("GET /ready", "", "").await.assert_problem(503, &[]);
    server.call("OPTIONS /", "", "").await.assert_problem(503, &[]);
    let reply = wire.call("DELETE /kv/cat", "", "").await;
    assert_eq!((reply.status, reply.header("connection")), (204, "close"));
    assert!(wire.ends().await);
    assert_eq!(server.call("GET /health", "", "").await.status, 200);
}

#[tokio::test]
async fn metrics_come_in_the_format_that_is_asked_for() {
    let server = start().await;
    let open_metrics = "application/openmetrics-text;version=1.0.0,text/plain;q=0.5,*/*;q=0.1";
    for (accept, kind, name) in [
        (open_metrics, "application/openmetrics-text; version=1.0.0; charset=utf-8", "writes"),
        ("text/plain", "text/plain; version=0.0.4; charset=utf-8", "writes_total"),
        ("text/html,*/*;q=0.8", "text/plain; version=0.0.4; charset=utf-8", "writes_total"),
    ] {
        let reply = server.call("GET /metrics", &format!("Accept: {accept}\r\n"), "").await;
        assert_eq!(reply.header("content-type"), kind);
        let text = String::from_utf8_lossy(&reply.body);
        assert!(text.contains(&format!("# TYPE {name} counter\nwrites_total 3\n")), "{text}");
    }
}

#[tokio::test]
async fn a_backup_has_a_name_and_no_path() {
    let server = start().await;
    let reply = server.call("POST /admin/backup?dir=monday-1", "", "").await;
    assert_eq!(reply.json(), json!({"path": "backups/monday-1", "files": 3, "bytes": 7}));
    server.call("POST /admin/backup?dir=there", "", "").await.assert_problem(409, &[]);
    server.call("POST /admin/backup?dir=full", "", "").await.assert_problem(503, &[]);
    let long = format!("?dir={}", "x".repeat(65));
    for query in ["", "?dir=", "?dir=..", "?dir=a/b", "?dir=a%2Fb", "?dir=.a", "?dir=a%00", &long] {
        let reply = server.call(&format!("POST /admin/backup{query}"), "", "").await;
        reply.assert_problem(400, &[("parameter", json!("dir"))]);
    }
}

#[tokio::test]
async fn a_declared_time_is_a_number_of_milliseconds_that_leaves_room_for_later_ones() {
    let server = start().await;
    let reply = server.call("POST /admin/clock?unix_ms=1800000000000", "", "").await;
    assert_eq!(reply.json(), json!({"unix_ms": 1_800_000_000_000_u64}));
    for query in ["", "?unix_ms=", "?unix_ms=-1", "?unix_ms=2030-01-01", "?unix_ms=140737488355328"]
    {
        let reply = server.call(&format!("POST /admin/clock{query}"), "", "").await;
        reply.assert_problem(400, &[("parameter", json!("unix_ms"))]);
    }
}

#[tokio::test]
async fn with_a_secret_peers_and_operators_must_show_it() {
    let secrets = vec!["s".repeat(32), "t".repeat(32)];
    let server = start_with(|settings| settings.cluster_secrets = secrets.clone()).await;
    let body = r#"{"key":"cat"}"#;
    let calls = [
        ("POST /internal/get", body),
        ("POST /internal/put", "{}"),
        ("POST /internal/keys", ""),
        ("GET /debug/hints", ""),
        ("GET /metrics", ""),
        ("GET /admin/status", ""),
        ("POST /admin/backup?dir=x", ""),
        ("POST /admin/clock?unix_ms=1", ""),
        ("POST /admin/last-backup?complete_s=none", ""),
        ("POST /admin/log?request=AA", ""),
    ];
    let wrong = ["", "Authorization: Bearer ssss\r\n", "Authorization: Basic c3M6\r\n"];
    for (line, body) in calls {
        let mut replies = Vec::new();
        for headers in wrong {
            let reply = server.call(line, headers, body).await;
            reply.assert_problem(401, &[]);
            assert!(reply.header("www-authenticate").starts_with("Bearer"));
            replies.push(reply.json());
        }
        assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
    }
    server.node.assert_not_asked();
    *server.node.local_reply.lock().unwrap() = PeerResponse::Found(None);
    for secret in &secrets {
        let right = format!("Authorization: Bearer {secret}\r\n");
        assert_eq!(server.call("POST /internal/get", &right, body).await.status, 200);
        assert_eq!(server.call("GET /debug/hints", &right, "").await.status, 200);
    }
    for open in ["GET /health", "GET /ready", "GET /kv/cat"] {
        assert_ne!(server.call(open, "", "").await.status, 401, "{open}");
    }
}
