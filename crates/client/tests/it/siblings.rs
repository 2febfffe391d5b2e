//! Reading siblings, and the retries of writes with a context.

use std::{assert_matches, time::Duration};

use quorate_client::{
    CausalContext, Client, ClientError, ClientOptions, Content, GetOptions, PutOptions, Written,
};

use crate::server::{Reply, Server};

const TWO: &str = r#"{"siblings":[{"version":"0000000000000002-n2.1","value":"Yg==","content_type":"a/b"},
    {"version":"0000000000000001-n1.1","value":"YQ==","expires_ms":7}]}"#;
const FULL: Reply = Reply::Problem(409, r#"{"detail":"too many"}"#);
const DONE: Reply = Reply::Decided(204, "");
const READ: &str = "GET /kv/k?siblings=true";
const WRITE: &str = "PUT /kv/k?siblings=true none";

fn client(server: &Server) -> Client {
    let options = ClientOptions { timeout: Duration::from_secs(30), ..ClientOptions::default() };
    Client::fixed([server.addr], options).unwrap()
}

/// Runs a `merge` that concatenates the values. Returns its result and the requests that the server received.
async fn concatenate(replies: Vec<Reply>) -> (Result<Written, ClientError>, Vec<String>) {
    let server = Server::start(replies).await;
    let result = client(&server)
        .merge(b"k", &PutOptions::default(), |values| {
            let bytes: Vec<u8> = values.iter().flat_map(|it| it.value.clone()).collect();
            Ok((!bytes.is_empty()).then(|| Content::new(bytes)))
        })
        .await;
    let requests = server.asked().into_iter();
    (result, requests.map(|(head, body)| format!("{head}:{}", body.escape_ascii())).collect())
}

#[tokio::test]
async fn a_read_returns_no_value_one_value_or_several() {
    let replies = [(404, ""), (200, "a"), (300, TWO), (300, "{}")];
    let server =
        Server::start(replies.map(|(status, body)| Reply::WithContext(status, body))).await;
    let client = client(&server);
    let options = GetOptions::default();
    assert_eq!(client.get_siblings(b"k", &options).await.unwrap().values, []);
    assert_eq!(client.get_siblings(b"k", &options).await.unwrap().values[0].value, "a");
    let [b, a] = client.get_siblings(b"k", &options).await.unwrap().values.try_into().unwrap();
    assert_eq!((&a.value[..], a.expires_ms), (&b"a"[..], Some(7)));
    assert_eq!((&b.value[..], b.media_type.unwrap().as_str()), (&b"b"[..], "a/b"));
    let malformed = client.get_siblings(b"k", &options).await;
    assert_matches!(malformed, Err(ClientError::BadAnswer { .. }));
}

#[tokio::test]
async fn a_merge_reads_again_if_the_key_has_too_many_siblings() {
    let replies = vec![Reply::WithContext(200, "a"), FULL, Reply::WithContext(300, TWO), DONE];
    // Spawning also checks that the future is `Send`.
    let (result, requests) = tokio::spawn(concatenate(replies)).await.unwrap();
    result.unwrap();
    let read = format!("{READ}:");
    assert_eq!(requests, [read.clone(), format!("{WRITE}:a"), read, format!("{WRITE}:ba")]);
}

#[tokio::test]
async fn a_merge_resends_its_write_after_an_unknown_outcome_and_does_not_merge_again() {
    for (last, succeeds) in [(DONE, true), (FULL, false)] {
        let (result, requests) =
            concatenate(vec![Reply::WithContext(200, "a"), Reply::Break, last]).await;
        match result {
            Ok(_) => assert!(succeeds),
            Err(error) => assert!(!succeeds && matches!(error, ClientError::Indeterminate { .. })),
        }
        assert_eq!(requests, [format!("{READ}:"), format!("{WRITE}:a"), format!("{WRITE}:a")]);
    }
}

#[tokio::test]
async fn a_merge_without_a_result_deletes() {
    let (result, requests) = concatenate(vec![Reply::WithContext(404, ""), DONE]).await;
    result.unwrap();
    assert_eq!(requests[1], "DELETE /kv/k?siblings=true none:");
}

#[tokio::test]
async fn a_single_write_with_a_context_is_not_resent() {
    let server = Server::start([Reply::Break, FULL]).await;
    let client = client(&server);
    let none = CausalContext::default();
    let options = PutOptions::default();
    let unknown = client.put_with_context(b"k", &none, "a", &options).await;
    assert_matches!(unknown, Err(ClientError::Indeterminate { .. }));
    let full = client.put_with_context(b"k", &none, "a", &options).await;
    assert!(full.unwrap_err().is_too_many_siblings());
}
