use std::assert_matches;

use quorate_node::{Command, ItemResult, Reply};
use quorate_record::Record;
use serde_json::{Value, json};

use super::{
    Server,
    fake::{get_receipt, read, version},
    start,
};

async fn get(server: &Server, query: &str, count: usize) -> Value {
    let items: Vec<_> = (0..count).map(|i| json!({"op": "get", "key": i.to_string()})).collect();
    let body = json!({ "items": items }).to_string();
    server.call(&format!("POST /batch?{query}"), "", body).await.json()
}

fn found() -> Reply {
    read(get_receipt(Some(Record::live(version(1), "meow"))))
}

fn take_commands(server: &Server) -> Vec<Command> {
    std::mem::take(&mut *server.node.asked.lock().unwrap())
}

#[tokio::test]
async fn only_atomic_reads_of_majorities_try_a_transaction_and_they_succeed_without_it() {
    let server = start().await;
    server.node.says(found());
    for (query, has_transaction) in [
        ("", true),
        ("consistency=quorum", true),
        ("consistency=atomic", true),
        ("consistency=plain", false),
        ("r=1", false),
        ("r=all", false),
        ("siblings=true", false),
    ] {
        let response = get(&server, query, 2).await;
        let shown = (&response["snapshot"], &response["results"][1]["value"]);
        assert_eq!(shown, (&json!(false), &json!("bWVvdw==")), "{query}");
        let is_transaction = matches!(take_commands(&server)[0], Command::Transaction(_));
        assert_eq!(is_transaction, has_transaction, "{query}");
    }
}

#[tokio::test]
async fn one_read_is_a_snapshot_unless_it_is_sloppy() {
    let server = start().await;
    for sloppy in [false, true] {
        let mut receipt = get_receipt(None);
        receipt.sloppy = sloppy;
        server.node.says(read(receipt));
        let response = get(&server, "", 1).await;
        assert_eq!(response["snapshot"], !sloppy);
        assert_eq!(response["results"][0]["sloppy"] == true, sloppy);
        assert_matches!(take_commands(&server)[..], [Command::Read(_)]);
    }
}

#[tokio::test]
async fn a_key_that_is_created_after_the_snapshot_stays_absent_in_it() {
    let server = start().await;
    server.node.says_nothing();
    let (response, ()) = tokio::join!(get(&server, "timeout_ms=60000", 2), async {
        server.node.asked_for(1).await;
        server.node.says(found());
        server.node.answer_all(&Reply::Committed(vec![ItemResult::NotFound; 2]));
    });
    let absent = json!({"status": 404, "version": null, "match": "absent"});
    assert_eq!(response, json!({"results": [absent, absent], "snapshot": true}));
}

#[tokio::test]
async fn reads_do_not_wait_for_a_slow_transaction_and_late_ones_stay_atomic() {
    let server = start().await;
    server.node.says_nothing();
    let (response, ()) = tokio::join!(get(&server, "timeout_ms=100", 33), async {
        server.node.asked_for(1 + 32).await;
        tokio::time::sleep(std::time::Duration::from_millis(51)).await;
        server.node.says(found());
        server.node.answer_all(&found());
    });
    let last = &response["results"][32];
    assert_eq!(response["snapshot"], false);
    assert_eq!((&last["status"], &last["sloppy"]), (&json!(200), &json!(null)));
    let commands = take_commands(&server);
    assert_eq!(commands[33].options().unwrap().consistency, None);
}
