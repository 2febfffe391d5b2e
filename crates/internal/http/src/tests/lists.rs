use quorate_node::{KeyList, Reply};

use super::start;

#[tokio::test]
async fn a_list_that_may_lack_keys_fails_unless_the_request_allows_that() {
    let server = start().await;
    for (is_complete, unresolved_locks) in [(false, 0), (true, 1)] {
        let list = KeyList { is_complete, unresolved_locks, ..KeyList::default() };
        server.node.says(Reply::Listed(list));
        for (query, status) in [
            ("", 503),
            ("strict=false", 200),
            ("consistency=plain", 200),
            ("consistency=plain&strict=true", 503),
        ] {
            let response = server.call(&format!("GET /keys?{query}"), "", "").await;
            assert_eq!(response.status, status, "{query} with {unresolved_locks} locks");
        }
    }
}
