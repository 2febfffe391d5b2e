use std::thread;

use quorate_tests::{Cluster, Finished, PATIENCE, eventually, request_with, run};
use serde_json::{Value, json};

use crate::expiry::cluster;

fn list(cluster: &Cluster, id: &str, query: &str) -> Value {
    cluster.node(id).request("GET", &format!("/keys?{query}"), b"").expect_status(200).json()
}

fn names(list: &Value) -> Vec<String> {
    let keys = list["keys"].as_array().unwrap();
    keys.iter().map(|it| it["key"].as_str().unwrap().to_owned()).collect()
}

fn quorate(cluster: &Cluster, args: &[&str]) -> Finished {
    let addr = cluster.node("n1").addr().to_string();
    run(&[args, &["--node", &addr]].concat())
}

#[test]
fn keys_are_listed_in_order_whichever_nodes_have_them() {
    let cluster = cluster(5);
    for number in 0..60 {
        let id = format!("n{}", 1 + number % 5);
        cluster.node(&id).put(format!("user/{number:02}"), "x").expect_status(204);
    }
    cluster.node("n1").put("usual", "x").expect_status(204);
    cluster.node("n1").put(b"user/\xff", "x").expect_status(204);
    cluster.node("n2").delete("user/07").expect_status(204);
    let mut found = Vec::new();
    let mut after = String::new();
    loop {
        let page = list(&cluster, "n3", &format!("prefix=user%2F&limit=7&after={after}"));
        assert_eq!((&page["complete"], &page["unreached"]), (&json!(true), &json!([])));
        found.extend(page["keys"].as_array().unwrap().clone());
        match page["next"].as_str() {
            Some(next) => after = next.replace('/', "%2F"),
            None => break,
        }
    }
    let shown: Vec<&str> = found.iter().filter_map(|it| it["key"].as_str()).collect();
    let expected: Vec<String> =
        (0..60).filter(|it| *it != 7).map(|number| format!("user/{number:02}")).collect();
    assert_eq!(shown, expected);
    assert_eq!(found.last().unwrap()["key_base64"], "dXNlci//", "not UTF-8");
}

#[test]
fn a_version_from_a_list_can_be_replaced() {
    let cluster = cluster(3);
    let node = cluster.node("n1");
    let create = request_with(node.addr(), "PUT", "/kv/lock", &["If-None-Match: *"], b"a");
    create.unwrap().expect_status(204);
    let page = list(&cluster, "n2", "prefix=lock");
    let condition = format!("If-Match: \"{}\"", page["keys"][0]["version"].as_str().unwrap());
    let replace = request_with(node.addr(), "PUT", "/kv/lock", &[&condition], b"b");
    replace.unwrap().expect_status(204);
}

#[test]
fn a_list_says_when_keys_may_be_missing() {
    let mut cluster = cluster(3);
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.kill("n3");
    let page = list(&cluster, "n1", "prefix=cat");
    assert_eq!((names(&page), &page["complete"]), (vec!["cat".to_owned()], &json!(true)));
    assert_eq!(page["unreached"], json!(["n3"]));
    cluster.kill("n2");
    eventually("n1 knows that it is alone", PATIENCE, || {
        list(&cluster, "n1", "prefix=cat&strict=false&timeout_ms=500")["complete"] == false
    });
    let strict = cluster.node("n1").request("GET", "/keys?timeout_ms=500", b"");
    assert_eq!(strict.expect_status(503).json()["unreached"], json!(["n2", "n3"]));
    let listed = quorate(&cluster, &["list", "cat"]);
    assert_eq!((listed.code, listed.stdout.as_str()), (Some(1), "cat\n"), "{listed:?}");
    let deleted = quorate(&cluster, &["delete", "--prefix", "cat", "--yes"]);
    assert!(deleted.code == Some(1) && deleted.stderr.contains("nothing was deleted"));
}

#[test]
fn concurrent_lists_all_get_their_keys() {
    let cluster = cluster(3);
    for number in 0..50 {
        let path = format!("/kv/{number}?w=all");
        cluster.node("n1").request("PUT", &path, b"x").expect_status(204);
    }
    thread::scope(|scope| {
        for id in ["n1", "n2", "n3"].into_iter().cycle().take(32) {
            let cluster = &cluster;
            scope.spawn(move || {
                (0..3).for_each(|_| assert_eq!(names(&list(cluster, id, "")).len(), 50))
            });
        }
    });
}

#[test]
fn what_makes_no_sense_is_refused() {
    let cluster = cluster(1);
    for query in ["limit=0", "limit=1001", "after=a&after_base64=YQ==", "after_base64=%3F", "key=a"]
    {
        let path = format!("/keys?{query}");
        cluster.node("n1").request("GET", &path, b"").expect_status(400);
    }
}

#[test]
#[ignore = "slow"]
fn a_prefix_is_deleted_once_the_number_of_keys_is_accepted() {
    let cluster = cluster(3);
    (0..300).for_each(|number| {
        cluster.node("n1").put(format!("old/{number}"), "x").expect_status(204);
    });
    cluster.node("n1").put("new", "x").expect_status(204);
    let asked = quorate(&cluster, &["delete", "--prefix", "old/"]);
    assert!(asked.code == Some(1) && asked.stderr.contains("300 keys"), "{asked:?}");
    assert_eq!(quorate(&cluster, &["list", "old/"]).stdout.lines().count(), 300);
    let deleted = quorate(&cluster, &["delete", "--prefix", "old/", "--yes"]);
    assert_eq!((deleted.code, deleted.stderr.as_str()), (Some(0), "deleted 300 keys\n"));
    assert_eq!(quorate(&cluster, &["list"]).stdout, "new\n");
}

#[test]
fn a_limited_token_lists_the_keys_that_it_opens() {
    let tokens = json!([
        {"token": "all-keys-for-reading", "read_only": true},
        {"token": "keys-of-the-app-only", "key_prefix": "app/"},
    ]);
    let cluster = Cluster::of(1)
        .field("client_auth", "token")
        .field("client_tokens", tokens)
        .flag("--new-cluster")
        .start();
    let status = |token: &str, prefix: &str| {
        let header = format!("Authorization: Bearer {token}");
        let path = format!("/keys?prefix={prefix}");
        request_with(cluster.node("n1").addr(), "GET", &path, &[&header], b"").unwrap().status
    };
    eventually("lists are known", PATIENCE, || status("all-keys-for-reading", "") == 200);
    assert_eq!(status("keys-of-the-app-only", "app%2F"), 200);
    assert_eq!(status("keys-of-the-app-only", "app%2Fx"), 200);
    for prefix in ["", "app", "other"] {
        assert_eq!(status("keys-of-the-app-only", prefix), 403, "{prefix}");
    }
    assert_eq!(status("unknown", ""), 401);
}

#[test]
fn the_longest_prefix_and_key_fit_into_a_request_when_all_bytes_are_escaped() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    let escaped = "%C3%A9".repeat(511);
    let key = "é".repeat(511) + "b";
    node.put(&key, "x").expect_status(204);
    assert_eq!(
        node.json(&format!("/keys?prefix={escaped}&after={escaped}a"))["keys"][0]["key"],
        key
    );
}
