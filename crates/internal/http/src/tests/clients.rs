use std::time::Duration;

use quorate_node::{Condition, Consistency, Refusal, Reply, RequestFailure};
use quorate_quorum::{GetError, Holder, Outcome, PutError, Quorum};
use quorate_record::Record;
use serde_json::json;

use super::{
    super::NodeApi,
    HttpSettings, Server,
    fake::{get_receipt, put_receipt, read, value_of, version, write_failed, written},
    id, start, start_with,
};

#[tokio::test]
async fn a_put_is_acknowledged_with_its_version_and_receipt() {
    let server = start().await;
    let reply = server.call("PUT /kv/cat", "", "meow").await;
    assert_eq!((reply.status, reply.body.len()), (204, 0));
    assert_eq!(reply.header("etag"), "\"0000000000000001-n1.5f\"");
    assert_eq!(reply.header("quorate-version"), "0000000000000001-n1.5f");
    assert_eq!(reply.header("quorate-receipt"), "w=2/3 acks=n1,n3 quorum=strict");
    let request = server.node.only_request();
    assert_eq!(request.key.as_bytes(), b"cat");
    assert_eq!(&value_of(&request)[..], b"meow");
    assert_eq!(server.node.quorum_of(&request), Quorum::new(3, 2, 2, true).unwrap());
    assert_eq!(server.node.rules().timeout(&request.options), Duration::from_millis(800));
}

#[tokio::test]
async fn a_receipt_names_who_holds_the_hints_and_whether_they_counted() {
    let server = start().await;
    let mut receipt = put_receipt();
    receipt.acks = vec![id("n1"), id("n4"), id("n3")];
    receipt.hinted = vec![(id("n2"), Holder::Fallback(id("n4"))), (id("n5"), Holder::Coordinator)];
    receipt.sloppy = true;
    server.node.says(written(receipt));
    let reply = server.call("DELETE /kv/cat", "", "").await;
    assert_eq!(reply.status, 204);
    let expected = "w=3/3 acks=n1,n4,n3 hinted=n2@n4,n5@n1 quorum=sloppy";
    assert_eq!(reply.header("quorate-receipt"), expected);
    assert_eq!(server.node.only_request().value, None);
}

#[tokio::test]
async fn a_write_that_waits_for_its_owners_is_told_which_of_them_lack_it() {
    let server = start().await;
    let reply = server.call("PUT /kv/cat?wait=owners&w=1", "", "meow").await;
    assert_eq!(reply.status, 504);
    assert_eq!(reply.header("etag"), "\"0000000000000001-n1.5f\"");
    assert_eq!(reply.header("quorate-receipt"), "w=2/3 acks=n1,n3 lacking=n2 quorum=strict");
    let problem = reply.json();
    assert_eq!(problem["outcome"], "acknowledged");
    assert_eq!(problem["lacking"], json!(["n2"]));
    assert_eq!((&problem["needed"], &problem["acked"]), (&json!(2), &json!(2)));
    assert!(server.node.only_request().wait_for_owners);

    let mut receipt = put_receipt();
    receipt.lacking.clear();
    server.node.says(written(receipt));
    let reply = server.call("DELETE /kv/cat?wait=owners", "", "").await;
    assert_eq!(reply.status, 204);
    assert_eq!(reply.header("quorate-receipt"), "w=2/3 acks=n1,n3 owners=all quorum=strict");

    let reply = server.call("GET /kv/cat?wait=owners", "", "").await;
    assert_eq!((reply.status, &reply.json()["parameter"]), (400, &json!("wait")));
}

#[tokio::test]
async fn a_get_is_answered_with_the_value_and_what_a_browser_may_not_do_with_it() {
    let server = start().await;
    let mut receipt = get_receipt(Some(Record::live(version(2), "<b>meow</b>")));
    receipt.repaired = vec![id("n2")];
    server.node.says(read(receipt));
    let mut wire = server.connect().await;
    for method in ["HEAD", "GET"] {
        let reply = wire.call(&format!("{method} /kv/cat"), "", "").await;
        assert_eq!(reply.status, 200);
        assert_eq!(reply.header("content-length"), "11");
        assert_eq!(reply.header("content-type"), "application/octet-stream");
        assert_eq!(reply.header("x-content-type-options"), "nosniff");
        assert_eq!(reply.header("content-security-policy"), "sandbox");
        assert_eq!(reply.header("etag"), "\"0000000000000002-n1.5f\"");
        let receipt = "r=2/3 from=n1,n3 repaired=n2 quorum=strict";
        assert_eq!(reply.header("quorate-receipt"), receipt);
        assert_eq!(reply.body, if method == "GET" { &b"<b>meow</b>"[..] } else { b"" });
    }
}

#[tokio::test]
async fn an_absent_and_a_deleted_key_are_404_with_what_is_known() {
    let server = start().await;
    server.node.says(read(get_receipt(None)));
    let reply = server.call("GET /kv/cat", "", "").await;
    reply.assert_problem(404, &[]);
    assert_eq!(reply.header("quorate-receipt"), "r=2/3 from=n1,n3 quorum=strict");
    assert!(!reply.headers.contains_key("etag"));

    let tombstone = Record::tombstone(version(3));
    server.node.says(read(get_receipt(Some(tombstone))));
    let reply = server.call("GET /kv/cat", "", "").await;
    reply.assert_problem(404, &[]);
    assert_eq!(reply.header("quorate-version"), "0000000000000003-n1.5f");
    assert_eq!(server.call("HEAD /kv/cat", "", "").await.status, 404);
}

#[tokio::test]
async fn an_empty_value_is_a_value() {
    let server = start().await;
    assert_eq!(server.call("PUT /kv/cat", "Content-Length: 0\r\n", "").await.status, 204);
    assert!(value_of(&server.node.only_request()).is_empty());
    server.node.says(read(get_receipt(Some(Record::live(version(1), "")))));
    for line in ["GET /kv/cat", "HEAD /kv/cat"] {
        let reply = server.call(line, "", "").await;
        assert_eq!((reply.status, reply.header("content-length")), (200, "0"), "{line}");
    }
}

#[tokio::test]
async fn a_read_is_conditional_on_the_version_that_a_client_knows() {
    let server = start().await;
    let record = Record::live(version(2), "meow");
    server.node.says(read(get_receipt(Some(record))));
    let same = "\"0000000000000002-n1.5f\"";
    let other = "\"0000000000000001-n1.5f\"";
    let mut wire = server.connect().await;
    for (header, known, status) in [
        ("If-None-Match", same, 304),
        ("If-None-Match", "*", 304),
        ("If-None-Match", other, 200),
        ("If-Match", same, 200),
        ("If-Match", other, 412),
        ("If-None-Match", same.trim_matches('"'), 304),
        ("If-Match", same.trim_matches('"'), 200),
    ] {
        for method in ["GET", "HEAD"] {
            let line = format!("{method} /kv/cat");
            let reply = wire.call(&line, &format!("{header}: {known}\r\n"), "").await;
            assert_eq!(reply.status, status, "{method} {header}: {known}");
            assert_eq!(reply.header("etag"), same);
            assert_eq!(reply.header("cache-control"), "no-store");
        }
    }
    let reply = server.call("GET /kv/cat", &format!("If-Match: W/{same}\r\n"), "").await;
    reply.assert_problem(400, &[("parameter", json!("if-match"))]);
    server.node.says(read(get_receipt(None)));
    let reply = wire.call("GET /kv/cat", "If-Match: *\r\n", "").await;
    assert_eq!(reply.status, 404, "conditions are for what there is");
}

#[tokio::test]
async fn a_write_on_a_condition_tells_what_it_has_failed_on() {
    let server = start().await;
    let says = |reply| *server.node.conditional_reply.lock().unwrap() = Some(reply);
    says(written(put_receipt()));
    let known = "0000000000000002-n1.5f";
    let header = format!("If-Match: \"{known}\"\r\n");
    let reply = server.call("PUT /kv/cat", &header, "meow").await;
    assert_eq!((reply.status, reply.header("etag")), (204, "\"0000000000000001-n1.5f\""));
    let request = server.node.only_request();
    assert_eq!(server.node.quorum_of(&request), Quorum::new(3, 2, 2, false).unwrap());
    let condition = Condition::AnyOf(vec![version(2)]);
    assert_eq!(request.condition, Some(condition));

    says(Reply::ConditionFailed { current: Some(version(2)) });
    let reply = server.call("PUT /kv/cat", "If-None-Match: *\r\n", "meow").await;
    reply.assert_problem(412, &[("current", json!(known))]);
    assert_eq!(reply.header("quorate-version"), known);
    says(Reply::ConditionFailed { current: None });
    let reply = server.call("DELETE /kv/cat", &header, "").await;
    reply.assert_problem(412, &[("current", json!(null))]);

    let error = PutError::TimedOut { needed: 2, acked: 1, outcome: Outcome::Indeterminate };
    let failure = RequestFailure { error, reason: None };
    says(Reply::WriteFailed { failure, version: Some(version(2)), is_conditional: true });
    let reply = server.call("PUT /kv/cat", &header, "meow").await;
    let outcome = ("outcome", json!("indeterminate"));
    let acks = [("needed", json!(2)), ("acked", json!(1))];
    reply.assert_problem(
        504,
        &[outcome, ("version", json!(known)), acks[0].clone(), acks[1].clone()],
    );
}

#[tokio::test]
async fn caches_keep_no_answer() {
    let server = start().await;
    for line in
        ["PUT /kv/cat", "GET /kv/%zz", "GET /", "GET /ready", "GET /metrics", "GET /nothing"]
    {
        let reply = server.call(line, "", "").await;
        assert_eq!(reply.header("cache-control"), "no-store", "{line}");
    }
}

#[tokio::test]
async fn a_failed_write_says_how_far_it_got_and_whether_it_may_appear() {
    let server = start().await;
    for (error, status, acked, outcome) in [
        (
            PutError::TimedOut { needed: 2, acked: 1, outcome: Outcome::Indeterminate },
            504,
            1,
            "indeterminate",
        ),
        (
            PutError::TooFewReplicas { needed: 2, acked: 0, outcome: Outcome::Rejected },
            503,
            0,
            "rejected",
        ),
        (
            PutError::ClockTooFar { needed: 2, acked: 1, outcome: Outcome::Indeterminate },
            503,
            1,
            "indeterminate",
        ),
    ] {
        let failure = RequestFailure { error, reason: Some(Refusal::DiskFull) };
        server.node.says(write_failed(failure));
        let reply = server.call("PUT /kv/cat", "", "meow").await;
        let fields = [("needed", json!(2)), ("acked", json!(acked)), ("outcome", json!(outcome))];
        reply.assert_problem(status, &fields);
        let detail = reply.json()["detail"].to_string();
        assert!(detail.contains("the disk is full") && !detail.contains("reached"), "{detail}");
        // A client that obeys it would repeat the write, perhaps over a newer one.
        assert_eq!(reply.headers.contains_key("retry-after"), outcome == "rejected", "{error}");
    }
}

#[tokio::test]
async fn a_write_that_lost_a_race_does_not_blame_unreachable_replicas() {
    let server = start().await;
    let error = PutError::TooFewReplicas { needed: 2, acked: 1, outcome: Outcome::Indeterminate };
    let failure = RequestFailure { error, reason: Some(Refusal::TooLate) };
    server.node.says(write_failed(failure));
    let reply = server.call("PUT /kv/cat?consistency=atomic", "", "meow").await;
    let detail = "concurrent writes of the key kept this request from being decided";
    assert_eq!((reply.status, &reply.json()["detail"]), (503, &json!(detail)));
}

#[tokio::test]
async fn only_reads_and_rejected_writes_invite_clients_to_repeat_them() {
    let server = start().await;
    let lost = |outcome| PutError::TooFewReplicas { needed: 2, acked: 1, outcome };
    for (outcome, invited) in [(Outcome::Rejected, true), (Outcome::Indeterminate, false)] {
        let failure = RequestFailure { error: lost(outcome), reason: None };
        server.node.says(write_failed(failure));
        for line in ["PUT /kv/cat", "DELETE /kv/cat"] {
            let reply = server.call(line, "", "").await;
            assert_eq!(reply.headers.contains_key("retry-after"), invited, "{line}: {reply:?}");
        }
    }
    let error = GetError::TooFewReplicas { needed: 2, answered: 1 };
    server.node.says(Reply::ReadFailed(RequestFailure { error, reason: None }));
    assert_eq!(server.call("GET /kv/cat", "", "").await.header("retry-after"), "1");
}

#[tokio::test]
async fn a_failed_read_says_how_far_it_got() {
    let server = start().await;
    for (error, status) in [
        (GetError::TimedOut { needed: 2, answered: 1 }, 504),
        (GetError::TooFewReplicas { needed: 2, answered: 1 }, 503),
    ] {
        server.node.says(Reply::ReadFailed(RequestFailure { error, reason: None }));
        let reply = server.call("GET /kv/cat", "", "").await;
        reply.assert_problem(status, &[("needed", json!(2)), ("acked", json!(1))]);
    }
}

#[tokio::test]
async fn what_was_not_begun_is_rejected() {
    let server = start().await;
    server.node.says(Refusal::Overloaded.into());
    let reply = server.call("PUT /kv/cat?w=3", "", "meow").await;
    let fields = [("needed", json!(3)), ("acked", json!(0)), ("outcome", json!("rejected"))];
    reply.assert_problem(503, &fields);
    assert_eq!(reply.header("retry-after"), "1");
    let reply = server.call("GET /kv/cat", "", "").await;
    reply.assert_problem(503, &[("needed", json!(2)), ("acked", json!(0))]);
}

#[tokio::test]
async fn parameters_reach_the_node_and_bad_ones_stop_the_request() {
    let server = start().await;
    let query = "r=all&w=one&sloppy=false&timeout_ms=5";
    assert_eq!(server.call(&format!("PUT /kv/cat?{query}"), "", "x").await.status, 204);
    let request = server.node.only_request();
    assert_eq!(server.node.quorum_of(&request), Quorum::new(3, 3, 1, false).unwrap());
    assert_eq!(server.node.rules().timeout(&request.options), Duration::from_millis(5));

    let reply = server.call("PUT /kv/cat?w=4", "", "x").await;
    reply.assert_problem(400, &[("parameter", json!("w"))]);
    server.node.assert_not_asked();
}

#[tokio::test]
async fn an_atomic_request_goes_to_strict_majorities() {
    let server = start().await;
    assert_eq!(server.call("PUT /kv/cat?consistency=atomic", "", "x").await.status, 204);
    let request = server.node.only_request();
    assert_eq!(server.node.quorum_of(&request), Quorum::new(3, 2, 2, false).unwrap());
    assert_eq!(request.options.consistency, Some(Consistency::Atomic));
}

#[track_caller]
fn assert_key_asked(server: &Server, bytes: &[u8]) {
    assert_eq!(server.node.only_request().key.as_bytes(), bytes);
}

#[tokio::test]
async fn keys_are_bytes_and_never_paths() {
    let server = start().await;
    for (path, bytes) in [
        ("/kv/a//b", &b"a//b"[..]),
        ("/kv//", b"/"),
        ("/kv/..", b".."),
        ("/kv/../health", b"../health"),
        ("/kv/..%2f..%2Fadmin", b"../../admin"),
        ("/kv/%00%ff", b"\0\xff"),
        ("/kv/a%3Fb?w=2", b"a?b"),
        ("/kv/a+b%2525", b"a+b%25"),
    ] {
        assert_eq!(server.call(&format!("PUT {path}"), "", "x").await.status, 204, "{path}");
        assert_key_asked(&server, bytes);
    }
    for path in [
        "/kv/%zz".into(),
        "/kv/a%2".into(),
        "/kv/".into(),
        format!("/kv/{:1025}", 0).replace(' ', "a"),
    ] {
        let reply = server.call(&format!("PUT {path}"), "", "x").await;
        reply.assert_problem(400, &[("parameter", json!("key"))]);
    }
    server.node.assert_not_asked();
}

#[tokio::test]
async fn other_paths_and_methods_are_refused_by_name() {
    let server = start().await;
    server.call("GET /kv", "", "").await.assert_problem(404, &[]);
    for (line, allow) in [
        ("POST /kv/cat", "GET, HEAD, PUT, DELETE"),
        ("OPTIONS /kv/cat", "GET, HEAD, PUT, DELETE, POST, PATCH"),
        ("PUT /health", "GET, HEAD"),
        ("PUT /", "GET, HEAD, OPTIONS"),
        ("GET /internal/put", "POST"),
        ("GET /admin/snapshot", "POST"),
        ("GET /admin/backup?dir=a", "POST"),
    ] {
        let reply = server.call(line, "", "").await;
        reply.assert_problem(405, &[]);
        assert_eq!(reply.header("allow"), allow);
    }
    server.call("GET /watch/cat", "", "").await.assert_problem(501, &[]);
    server.node.assert_not_asked();
}

#[tokio::test]
async fn a_write_that_asks_for_more_than_a_write_is_refused() {
    let server = start().await;
    for (header, status, parameter) in [
        ("Content-Encoding: gzip", 415, "content-encoding"),
        ("Content-Encoding: identity, br", 415, "content-encoding"),
        ("Content-Range: bytes 0-3/9", 400, "content-range"),
        ("If-Match: x", 400, "if-match"),
        ("If-None-Match: \"x\"", 400, "if-none-match"),
    ] {
        let reply = server.call("PUT /kv/cat", &format!("{header}\r\n"), "meow").await;
        reply.assert_problem(status, &[("parameter", json!(parameter))]);
    }
    server.node.assert_not_asked();
    for coding in ["identity", "Identity", "IDENTITY, identity", ""] {
        let header = format!("Content-Encoding: {coding}\r\n");
        assert_eq!(server.call("PUT /kv/cat", &header, "meow").await.status, 204, "{coding}");
    }
}

/// So long a pause that a test ends before it.
fn pausing_for_ever(settings: &mut HttpSettings) {
    settings.limits.first_pause = Duration::from_hours(1);
    settings.limits.longest_pause = settings.limits.first_pause;
}

#[tokio::test]
async fn p8_who_asks_again_at_once_after_a_refusal_is_not_listened_to_and_others_are() {
    let server = start_with(pausing_for_ever).await;
    *server.node.client_reply.lock().unwrap() = Some(Refusal::Overloaded.into());
    let mut hasty = server.connect().await;
    let refused = hasty.call("GET /kv/hasty", "", "").await;
    assert_eq!((refused.status, refused.header("retry-after")), (503, "1"));
    hasty.send("GET /kv/again HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    for _ in 0..10 {
        assert_eq!(server.call("GET /kv/other", "", "").await.status, 503);
    }
    let asked = server.node.asked.lock().unwrap();
    assert_eq!(asked.len(), 11, "{asked:?}");
}

#[tokio::test]
async fn a_failure_that_is_no_overload_delays_no_request() {
    let server = start_with(pausing_for_ever).await;
    let error = GetError::TooFewReplicas { needed: 2, answered: 1 };
    let failure = Reply::ReadFailed(RequestFailure { error, reason: None });
    *server.node.client_reply.lock().unwrap() = Some(failure);
    let mut wire = server.connect().await;
    for _ in 0..3 {
        assert_eq!(wire.call("GET /kv/cat", "", "").await.status, 503);
    }
}
