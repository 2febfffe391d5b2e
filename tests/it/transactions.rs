//! Transactions through HTTP, the Rust client and the command line.

use std::{fs::File, process::Command, sync::Arc, thread, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_client::{
    Client, ClientOptions, Expires, PutOptions, TransactionError, TransactionItem,
};
use quorate_tests::{
    Builder, Cluster, Node, PATIENCE, Reply, eventually, eventually_some, program, request_with,
    run,
};
use serde_json::{Value, json};

/// Starts a cluster whose requests do not time out on a busy machine.
pub(crate) fn start(builder: Builder) -> Cluster {
    builder.field("timeout_ms", 30_000).flag("--new-cluster").start()
}

fn send(node: &Node, headers: &[&str], items: impl Into<Value>) -> Reply {
    let body = json!({ "items": items.into() }).to_string();
    request_with(node.addr(), "POST", "/transaction", headers, body.as_bytes()).unwrap()
}

fn put(key: &str, value: impl AsRef<[u8]>) -> Value {
    json!({"op": "put", "key": key, "value": STANDARD.encode(value)})
}

fn add(key: &str, by: i64) -> Value {
    json!({"op": "add", "key": key, "by": by})
}

fn get(key: &str) -> Value {
    json!({"op": "get", "key": key})
}

#[test]
fn items_run_in_order_and_a_failed_one_is_named_and_undoes_the_others() {
    let cluster = start(Cluster::of(3));
    let [n1, n2, n3] = cluster.nodes() else { unreachable!() };
    let absent = json!({"op": "check", "key": "none", "if_none_match": "*"});
    let items = [add("n", 5), add("n", 2), put("text", "a"), get("text"), get("none"), absent];
    let results = send(n1, &[], items).expect_status(200).json()["results"].take();
    let version = &results[0]["version"];
    let expected = json!([
        {"status": 200, "version": version, "value": "NQ=="},
        {"status": 200, "version": version, "value": "Nw=="},
        {"status": 204, "version": version},
        {"status": 200, "version": version, "match": version, "value": "YQ=="},
        {"status": 404, "version": null, "match": "absent"},
        {"status": 204, "version": null},
    ]);
    assert_eq!(results, expected);

    request_with(n1.addr(), "PUT", "/kv/cart", &["Quorate-Context: none"], b"1").unwrap();
    for (item, status, field, value) in [
        (json!({"op": "delete", "key": "text", "if_none_match": "*"}), 412, "current", version),
        (add("text", 1), 409, "reason", &json!("not_an_integer")),
        (add("cart", 1), 409, "reason", &json!("siblings")),
        (json!({"op": "expire", "key": "none", "ttl_ms": 1}), 404, "outcome", &json!("rejected")),
    ] {
        let problem = send(n2, &[], [add("n", 1), item]).expect_status(status).json();
        assert_eq!((&problem["item"], &problem[field]), (&json!(1), value), "{problem}");
    }
    let read = n3.get("n");
    assert_eq!((read.text(), &json!(read.header("quorate-version"))), ("7".into(), version));

    // Clients see neither the journals nor the absent key that was locked.
    let addr = n3.addr().to_string();
    assert_eq!(run(&["list", "--node", &addr]).stdout, "cart\nn\ntext\n");
    let export = run(&["export", "--quick", "--node", &addr]);
    assert_eq!((export.code, export.stdout.lines().count()), (Some(0), 3), "{export:?}");
    let metrics = n2.request("GET", "/metrics", b"").text();
    assert!(metrics.contains("quorate_transactions_item_failed_total 4\n"), "{metrics}");
}

#[test]
fn a_token_must_allow_every_item() {
    let tokens = json!([
        {"token": "app", "key_prefix": "app/"},
        {"token": "reader", "read_only": true},
    ]);
    let cluster =
        start(Cluster::of(1).field("client_auth", "token").field("client_tokens", tokens));
    let node = &cluster.nodes()[0];
    let check = json!({"op": "check", "key": "other", "if_none_match": "*"});
    let app = &["Authorization: Bearer app"];
    let reader = &["Authorization: Bearer reader"];
    send(node, &[], [get("app/n")]).expect_status(401);
    for (token, items) in
        [(app, [add("app/n", 1), check.clone()]), (reader, [check.clone(), add("app/n", 1)])]
    {
        assert_eq!(send(node, token, items).expect_status(403).json()["item"], 1);
    }
    assert_eq!(send(node, app, [add("app/n", 1)]).json()["results"][0]["value"], "MQ==");
    send(node, reader, [get("app/n"), check]).expect_status(200);
}

#[test]
#[ignore = "slow"]
fn transactions_work_up_to_their_limits_and_write_nothing_beyond_them() {
    let cluster = start(Cluster::of(1).redis());
    let node = &cluster.nodes()[0];
    let adds = |count: usize| (0..count).map(|i| add(&i.to_string(), 1)).collect::<Vec<_>>();
    assert_eq!(send(node, &[], adds(10_241)).expect_status(400).json()["parameter"], "items");
    assert_eq!(send(node, &[], adds(10_240)).json()["results"][10_239]["value"], "MQ==");

    let largest = vec![7; 8 << 20];
    send(node, &[], [put("large", &largest), put("more", [7; 8 << 10])]).expect_status(413);
    node.get("more").expect_status(404);
    send(node, &[], [put("large", &largest)]).expect_status(200);
    let problem = send(node, &[], [add("more", 1), get("large"), get("large")]).expect_status(413);
    assert_eq!(problem.json()["item"], 2);
    node.get("more").expect_status(404);
    node.redis().expect("KEYS *[a-z]*", "*1 $large");
}

#[test]
#[ignore = "slow"]
fn concurrent_transfers_keep_the_total_and_top_names_the_contended_key() {
    let cluster = start(Cluster::of(3));
    let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
    let client = |node: &Node| Arc::new(Client::fixed([node.addr()], options.clone()).unwrap());
    let clients: Vec<_> = cluster.nodes().iter().map(client).collect();
    let number = |value: Option<bytes::Bytes>| {
        value.map_or(0, |it| str::from_utf8(&it).unwrap().parse::<i64>().unwrap())
    };
    let work = move |client: Arc<Client>| async move {
        let add = |key: &[u8], by| TransactionItem::add(key, by, Expires::Never);
        client.transaction([add(b"a", -3), add(b"b", 3)], &PutOptions::default()).await?;
        let total = client.transact(Duration::MAX, |keys| async move {
            let a = number(keys.get("a").await?);
            let b = number(keys.get("b").await?);
            keys.put("a", (a + 1).to_string());
            keys.put("b", (b - 1).to_string());
            Ok::<_, TransactionError>(a + b)
        });
        total.await
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut rounds = 0;
    eventually_some("a key is contended", PATIENCE, || {
        let tasks: Vec<_> = clients.iter().map(|it| runtime.spawn(work(Arc::clone(it)))).collect();
        tasks.into_iter().for_each(|task| assert_eq!(runtime.block_on(task).unwrap(), Ok(0)));
        rounds += 1;
        let top = cluster.node("n1").json("/admin/top");
        let key = &top["contended_keys"][0]["key"];
        if key == "a" || key == "b" { Ok(()) } else { Err(top) }
    });
    assert_eq!(cluster.node("n2").get("b").text(), (rounds * 3 * 2).to_string());
}

#[test]
fn the_command_prints_what_it_reads_and_names_the_item_that_fails() {
    let cluster = start(Cluster::of(1));
    let addr = cluster.nodes()[0].addr().to_string();
    let transaction = |line: &str| {
        let words = ["transaction", "--timeout", "30s", "--node", &addr];
        run(&words.into_iter().chain(line.split(' ')).collect::<Vec<_>>())
    };
    let done = transaction(r"--escaped add n -5 put get a\tb ttl 600s if-absent get get get none");
    assert_eq!(done.stdout, "n\t-5\nget\ta\\tb\nnone\n", "{done:?}");
    let read: Value = serde_json::from_str(&transaction("--json get get").stdout).unwrap();
    assert!(read["expires_ms"].is_u64(), "{read}");
    let delete = format!("add n 1 delete get if-match {}", read["version"].as_str().unwrap());
    assert_eq!(transaction(&delete).stdout, "n\t-4\n");
    for (line, code, message) in [
        (&*delete, 1, "nothing has changed: item 1 (get): the key has no value"),
        ("add n 1 expire none 5s", 1, "item 1 (none): no value under this key"),
        ("add n 1 add n -1 max 9 min -3", 1, "item 1 (n): the sum would be below the minimum"),
        ("add n 1 add typo 1 if-present", 1, "item 1 (typo): the key has no value"),
        ("add n 1 min", 2, "item 0: the minimum is missing"),
        ("add n 1 check n", 2, "item 1: a check needs"),
        ("add n 1 put n", 2, "item 1: VALUE is missing"),
        ("add n 1 put n if-absent", 2, r"pass --escaped and write 'if\x2dabsent'"),
        ("add n 1 delete if-absent", 2, "item 1: KEY is missing before if-absent"),
        ("put n 1 type if-absent", 2, "item 0: MEDIA_TYPE is missing before if-absent"),
        ("set n 1", 2, "item 0: expected get"),
    ] {
        let failed = transaction(line);
        assert!(failed.code == Some(code) && failed.stderr.contains(message), "{failed:?}");
    }
    assert_eq!(transaction(r"--escaped put v if\x2dabsent get v").stdout, "v\tif-absent\n");
    assert_eq!(transaction("--db 1 get n").stdout, "n\n");
    assert_eq!(transaction("get n").stdout, "n\t-4\n");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn a_command_that_cannot_print_reports_that_its_write_took_effect() {
    let cluster = start(Cluster::of(1));
    let node = cluster.node("n1");
    for (line, message) in [("transaction add n 1", "has committed"), ("add n 1", "was changed")] {
        let mut command = Command::new(program());
        command.args(line.split(' ')).args([
            "--timeout",
            "30s",
            "--node",
            &node.addr().to_string(),
        ]);
        let full = File::options().write(true).open("/dev/full").unwrap();
        let done = command.stdout(full).output().unwrap();
        let stderr = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.code() == Some(1) && stderr.contains(message), "{done:?}");
    }
    assert_eq!(node.get("n").text(), "2");
}

/// The number of keys in each transaction of [`crash_during_transactions`].
const KEYS: usize = 40;

/// Restarts three nodes while each runs transactions that increment keys with its id as their prefix.
fn crash_during_transactions() -> Cluster {
    let mut cluster = kill_during_transactions();
    cluster.start_all();
    cluster
}

fn kill_during_transactions() -> Cluster {
    let mut cluster = start(Cluster::of(3));
    let writers = cluster.nodes().iter().map(|node| {
        let items: Vec<_> = (0..KEYS).map(|n| add(&format!("{}/{n}", node.id()), 1)).collect();
        let addr = node.addr();
        let body = json!({ "items": items }).to_string();
        thread::spawn(move || {
            while request_with(addr, "POST", "/transaction", &[], body.as_bytes()).is_ok() {}
        })
    });
    let writers: Vec<_> = writers.collect();
    eventually("every writer has committed, and keys are locked", PATIENCE, || {
        cluster.nodes().iter().all(|node| node.get(format!("{}/0", node.id())).status == 200)
            && unfinished(cluster.node("n1")) >= Some(KEYS as u64)
    });
    cluster.kill_all();
    writers.into_iter().for_each(|writer| writer.join().unwrap());
    cluster
}

fn unfinished(node: &Node) -> Option<u64> {
    node.json("/cluster?unfinished=true")["unfinished_records"].as_u64()
}

#[test]
#[ignore = "slow"]
fn a_restore_after_a_crash_waits_for_unfinished_transactions() {
    let cluster = crash_during_transactions();
    let file = cluster.folder().join("backup");
    let addr = cluster.node("n1").addr().to_string();
    std::fs::write(&file, r#"{"key": "other", "value": "1"}"#).unwrap();
    eventually("a restore succeeds", PATIENCE, || {
        run(&["import", "--overwrite", file.to_str().unwrap(), "--node", &addr]).code == Some(0)
    });
    assert!(cluster.nodes().iter().all(|node| unfinished(node) == Some(0)));
}

#[test]
fn a_restore_stops_beside_transactions_that_stay_unfinished() {
    // Without a majority, the node cannot finish them. It has none if the kill came between two transactions.
    let cluster = eventually_some("a node has unfinished transactions", PATIENCE * 4, || {
        let mut cluster = kill_during_transactions();
        cluster.spawn("n1");
        eventually("the node responds", PATIENCE, || cluster.node("n1").answers());
        if unfinished(cluster.node("n1")) > Some(0) { Ok(cluster) } else { Err("it has none") }
    });
    let addr = cluster.node("n1").addr().to_string();
    let done = run(&["import", "--overwrite", "--yes", "--node", &addr]);
    assert!(done.code == Some(1) && done.stderr.contains("nothing was imported"), "{done:?}");
    assert!(done.stderr.contains("--accept unfinished-transactions"), "{done:?}");
}

#[test]
#[ignore = "slow"]
fn a_delete_by_prefix_after_a_crash_deletes_locked_keys() {
    let cluster = crash_during_transactions();
    let node = cluster.node("n1");
    let addr = cluster.node("n1").addr().to_string();
    eventually("a delete succeeds", PATIENCE, || {
        run(&["delete", "--yes", "--prefix", "n", "--node", &addr]).code == Some(0)
    });
    eventually("all transactions have ended", PATIENCE, || {
        cluster.nodes().iter().all(|node| unfinished(node) == Some(0))
    });
    assert_eq!(node.json("/keys?prefix=n")["keys"], json!([]));
}

#[test]
#[ignore = "slow"]
fn a_backup_after_a_crash_contains_only_whole_transactions() {
    let cluster = crash_during_transactions();
    let addr = cluster.node("n1").addr().to_string();
    let backup = eventually_some("a backup ends without a warning", PATIENCE, || {
        let done = run(&["backup", "--all", "--quick", "-", "--node", &addr]);
        let is_clean = done.code == Some(0) && !done.stderr.contains("unfinished");
        if is_clean { Ok(done.stdout) } else { Err(done.stderr) }
    });
    let lines: Vec<Value> = backup.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    for node in cluster.nodes() {
        assert_eq!(unfinished(node), Some(0));
        let own = lines.iter().filter(|it| it["key"].as_str().unwrap_or("").starts_with(node.id()));
        let values: Vec<_> = own.map(|it| &it["value"]).collect();
        assert_eq!(values, [values[0]; KEYS]);
    }
}

#[test]
fn the_match_of_a_get_is_a_condition_also_for_an_absent_key() {
    let cluster = start(Cluster::of(1));
    let node = cluster.node("n1");
    let addr = cluster.node("n1").addr().to_string();
    let put_if =
        |found: &Value| json!({"op": "put", "key": "seat", "value": "", "if_match": found});
    for _absent_then_present in 0..2 {
        let found = send(node, &[], [get("seat")]).json()["results"][0]["match"].take();
        send(node, &[], [put_if(&found)]).expect_status(200);
        send(node, &[], [put_if(&found)]).expect_status(412);
    }
    send(node, &[], [put_if(&Value::Null)]).expect_status(200);

    let quorate = |line: &str| run(&line.split(' ').chain(["--node", &addr]).collect::<Vec<_>>());
    let found: Value = serde_json::from_str(&quorate("transaction --json get a").stdout).unwrap();
    assert_eq!(found["match"], "absent");
    for line in ["transaction put a 1 if-match absent", "put b 1 --if-match absent"] {
        assert_eq!([quorate(line).code, quorate(line).code], [Some(0), Some(1)], "{line}");
    }
}

#[test]
fn concurrent_bounded_adds_take_exactly_what_the_counter_has() {
    let cluster = start(Cluster::of(3));
    let first = &cluster.nodes()[0];
    send(first, &[], [put("stock", "20")]).expect_status(200);
    let take = |node: &Node, number: usize| {
        let item = json!({"op": "add", "key": "stock", "by": -1, "min": 0, "if_match": "*"});
        let reply = match number % 2 {
            0 => node.request("POST", "/kv/stock?add=-1&min=0", b""),
            _ => send(node, &[], [add("orders", 1), item]),
        };
        if reply.status == 200 {
            return Some(number % 2);
        }
        assert_eq!(reply.expect_status(409).json()["reason"], "below_minimum");
        None
    };
    let taken: Vec<usize> = thread::scope(|scope| {
        let client =
            |node| scope.spawn(move || Vec::from_iter((0..10).filter_map(|it| take(node, it))));
        let clients: Vec<_> = cluster.nodes().iter().map(client).collect();
        clients.into_iter().flat_map(|it| it.join().unwrap()).collect()
    });
    assert_eq!((taken.len(), first.get("stock").text()), (20, "0".into()));
    assert_eq!(first.get("orders").text(), taken.iter().sum::<usize>().to_string());

    first.request("POST", "/kv/stock?add=1&min=2&max=1", b"").expect_status(400);
    first.request("PUT", "/kv/stock?min=0", b"-1").expect_status(400);
    let addr = first.addr().to_string();
    for (key, option, message) in
        [("stock", "--max=0", "above the maximum"), ("typo", "--if-present", "no value")]
    {
        let failed = run(&["add", key, option, "--timeout", "30s", "--node", &addr]);
        assert!(failed.code == Some(1) && failed.stderr.contains(message), "{failed:?}");
    }
}

#[test]
fn values_can_be_sent_and_returned_as_text() {
    let cluster = start(Cluster::of(1));
    let node = &cluster.nodes()[0];
    for path in ["/batch?text=true", "/transaction?text=true"] {
        let post = |items: Value| {
            node.request("POST", path, json!({ "items": items }).to_string().as_bytes())
        };
        post(json!([{"op": "put", "key": "n", "text": "1000"}, put("binary", [0xff])]))
            .expect_status(200);
        assert_eq!(post(json!([add("n", 1)])).json()["results"][0]["text"], "1001");
        let results = post(json!([get("n"), get("binary")])).json()["results"].take();
        let fields = [0, 1].map(|it| [&results[it]["text"], &results[it]["value"]]);
        assert_eq!(json!(fields), json!([["1001", null], [null, "/w=="]]));
        post(json!([{"op": "put", "key": "n", "text": "1", "value": "MQ=="}])).expect_status(400);
    }
}

#[test]
fn the_command_reads_one_value_from_stdin() {
    let cluster = start(Cluster::of(1));
    let input = tempfile::NamedTempFile::new().unwrap();
    let node = &cluster.nodes()[0];
    std::fs::write(&input, "two\nlines").unwrap();
    for (items, code) in [("put a -", 0), ("put b - put a -", 2)] {
        let mut command = Command::new(program());
        command.args(["transaction", "--timeout", "30s", "--node", &node.addr().to_string()]);
        let output =
            command.args(items.split(' ')).stdin(input.reopen().unwrap()).output().unwrap();
        assert_eq!((output.status.code(), node.get("a").text()), (Some(code), "two\nlines".into()));
    }
}
