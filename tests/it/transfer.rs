use std::{fs, sync::Arc, time::Duration};

use quorate_client::{Client, ClientOptions};
use quorate_record::{Key, Timestamp};
use quorate_tests::{Cluster, request_with, run};
use quorate_transfer::{Entry, Import};

/// Runs `quorate` against a cluster; fails unless it succeeds.
fn quorate(cluster: &Cluster, args: &[&str]) -> String {
    let addr = cluster.node("n1").addr().to_string();
    let finished = run(&[args, &["--node", &addr]].concat());
    assert_eq!(finished.code, Some(0), "{args:?}: {finished:?}");
    finished.stdout
}

#[test]
#[ignore = "slow"]
fn values_move_into_a_cluster_of_another_size_and_a_second_import_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("all.jsonl");
    let file = file.to_str().unwrap();
    let from = Cluster::of(3).start();
    let keys: Vec<String> = (0..300).map(|i| format!("user/{i}")).chain(["%FF".into()]).collect();
    for key in &keys {
        from.node("n1").put(key, format!("value of {key}")).expect_status(204);
    }
    from.node("n2").put(b"\xff", "\0").expect_status(204);
    from.node("n3").delete("user/7").expect_status(204);
    quorate(&from, &["export", "--quick", "--output", file]);
    assert_eq!(fs::read_to_string(file).unwrap().lines().count(), 301);
    assert_eq!(quorate(&from, &["export", "--quick", "--prefix", "user/1"]).lines().count(), 111);

    let to = Cluster::of(1).start();
    let node = to.node("n1");
    node.put("user/8", "newer").expect_status(204);
    quorate(&to, &["import", "--merge", file]);
    for key in &keys {
        match key.as_str() {
            "user/7" => _ = node.get(key).expect_status(404),
            "user/8" => assert_eq!(node.get(key).body, b"newer"),
            _ => assert_eq!(node.get(key).body, format!("value of {key}").into_bytes()),
        }
    }
    assert_eq!(node.get(b"\xff").body, b"\0");

    node.delete("user/1").expect_status(204);
    node.put("user/2", "changed").expect_status(204);
    let said = quorate(&to, &["import", "--merge", file]);
    assert!(said.starts_with("imported 0 entries; 301 were"), "{said}");
    node.get("user/1").expect_status(404);
    assert_eq!(node.get("user/2").body, b"changed");
    assert_eq!(
        quorate(&to, &["export", "--quick"]).lines().count(),
        300,
        "what imports note is left out"
    );
}

#[test]
fn folders_of_the_go_store_can_come_in_any_order() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, file: &str, text: &str| {
        let folder = folder.path().join(name);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(file), text).unwrap();
        folder.to_str().unwrap().to_owned()
    };
    let old = write(
        "n1",
        "kv_n1.wal",
        r#"{"key":"cat","value":"b2xk","ts":1700000000000000001,"writer_id":"n1"}
{"key":"dog","value":"d29vZg==","ts":1700000000000000001,"writer_id":"n1"}
{"key":"cow","value":"bW9v","ts":1700000000000000001,"writer_id":"n1"}
"#,
    );
    write(
        "n1",
        "hints_n1.wal",
        r#"{"op":"add","target":"n3","record":{"key":"fox","value":"Pw==","ts":1700000000000000001,"writer_id":"n1"}}
"#,
    );
    let new = write(
        "n2",
        "kv_n2.wal",
        r#"{"key":"cat","value":"bWVvdw==","ts":1700000000000000002,"writer_id":"n2"}
{"key":"dog","ts":1700000000900000000,"writer_id":"n2","deleted":true}
{"key":"torn","va"#,
    );
    for folders in [[&old, &new], [&new, &old]] {
        let cluster = Cluster::of(1).start();
        for folder in folders.into_iter().chain(folders) {
            quorate(&cluster, &["import", "--merge", "--from-reference", folder]);
        }
        let node = cluster.node("n1");
        assert_eq!(node.get("cat").body, b"meow");
        node.get("dog").expect_status(404);
        assert_eq!((node.get("cow").body, node.get("fox").body), (b"moo".into(), b"?".into()));
    }
}

#[test]
fn a_mini_dynamo_directory_with_an_unreadable_record_is_imported_only_if_that_is_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let log = "{\"key\":\"dog\",\"va\n{\"key\":\"cat\",\"value\":\"bWVvdw==\",\"ts\":1}\n";
    fs::write(folder.path().join("kv_n1.wal"), log).unwrap();
    let cluster = Cluster::of(1).start();
    let node = cluster.node("n1");
    let import = ["import", "--from-reference", folder.path().to_str().unwrap()];
    let stopped = run(&[&import[..], &["--node", &node.addr().to_string()]].concat());
    assert!(stopped.code == Some(1) && stopped.stderr.contains("damaged-source"), "{stopped:?}");
    node.get("cat").expect_status(404);
    quorate(&cluster, &[&import[..], &["--accept", "damaged-source"]].concat());
    assert_eq!(node.get("cat").text(), "meow");
}

#[test]
#[ignore = "slow"]
fn a_backup_of_all_nodes_is_restored_into_another_layout_and_a_cut_one_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("monday");
    let name = file.to_str().unwrap();
    let from = Cluster::of(3).start();
    for i in 0..100 {
        from.node("n1").put(format!("key-{i}"), format!("value-{i}")).expect_status(204);
    }
    quorate(&from, &["backup", "--all", "--quick", name]);
    let addr = from.node("n1").addr().to_string();
    let again = run(&["backup", "--all", "--quick", name, "--node", &addr]);
    assert!(again.stderr.contains("is there already"), "{again:?}");

    let to = Cluster::of(5).start();
    let addr = to.node("n1").addr().to_string();
    let cut = folder.path().join("cut");
    let whole = fs::read(&file).unwrap();
    fs::write(&cut, &whole[..whole.len() - 54]).unwrap();
    let refused = run(&["import", cut.to_str().unwrap(), "--node", &addr]);
    assert!(refused.stderr.contains("only the beginning of a backup"), "{refused:?}");
    to.node("n1").get("key-0").expect_status(404);
    quorate(&to, &["import", name]);
    for i in 0..100 {
        assert_eq!(to.node("n2").get(format!("key-{i}")).body, format!("value-{i}").into_bytes());
    }
    let mistaken = run(&["restore", name, folder.path().join("new").to_str().unwrap()]);
    assert!(mistaken.stderr.contains("quorate import"), "{mistaken:?}");
}

#[test]
fn types_and_expiries_are_the_same_after_a_compact_export_and_a_cut_one_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("all");
    let name = file.to_str().unwrap();
    let [from, to] = [1, 1].map(crate::expiry::cluster);
    let addr = from.node("n1").addr();
    let value = [b'a'; 10_000];
    let put = request_with(addr, "PUT", "/kv/a?ttl_ms=600000", &["Content-Type: text/csv"], &value);
    let put = put.unwrap().expect_status(204);
    quorate(&from, &["export", "--quick", "--compact", "--output", name]);
    let whole = fs::read(&file).unwrap();
    assert!(whole.len() < 1_000);
    quorate(&to, &["import", name]);
    let got = to.node("n1").get("a").expect_status(200);
    assert_eq!((&got.body[..], got.header("content-type")), (&value[..], "text/csv"));
    assert_eq!(got.header("quorate-expires"), put.header("quorate-expires"));

    fs::write(&file, &whole[..whole.len() - 4]).unwrap();
    let refused = run(&["import", name, "--node", &to.node("n1").addr().to_string()]);
    assert!(refused.code == Some(1) && refused.stderr.contains("cannot read"), "{refused:?}");
}

#[test]
#[ignore = "slow"]
fn values_that_are_too_long_for_one_batch_move_as_well() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("all");
    let [from, to] = [1, 1].map(|nodes| Cluster::of(nodes).flag("--timeout=30s").start());
    let value = vec![b'a'; 1 << 20];
    (0..9).for_each(|key| drop(from.node("n1").put(key.to_string(), &value).expect_status(204)));
    quorate(&from, &["export", "--quick", "--output", file.to_str().unwrap()]);
    quorate(&to, &["import", file.to_str().unwrap()]);
    (0..9).for_each(|key| assert!(to.node("n1").get(key.to_string()).body == value, "{key}"));
}

#[tokio::test]
async fn finishing_an_import_writes_all_batches_that_wait() {
    let cluster = Cluster::of(1).flag("--timeout=30s").start();
    let options = ClientOptions { timeout: Duration::from_secs(60), ..ClientOptions::default() };
    let client = Client::new([cluster.node("n1").addr()], options).unwrap();
    let mut import = Import::new(Arc::new(client));
    // A batch has 16 of these.
    let value = vec![b'a'; 1 << 20];
    let keys = (0..17).map(|key| key.to_string());
    for key in keys.clone() {
        let key = Key::new(key.into_bytes()).unwrap();
        import.add(Entry::new(key, Some(value.clone().into()), Timestamp::ZERO)).await.unwrap();
    }
    assert_eq!(import.finish().await.unwrap().written, 17);
    keys.for_each(|key| assert!(cluster.node("n1").get(&key).body == value, "{key}"));
}

#[test]
fn lines_are_read_as_windows_saves_them_or_the_encoding_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("lines");
    let name = file.to_str().unwrap();
    let cluster = Cluster::of(1).start();
    let text = "\u{feff}{\"key\": \"cat\", \"value\": \"meow\"}\r\n\r\n";
    fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let refused = run(&["import", name, "--node", &cluster.node("n1").addr().to_string()]);
    assert!(refused.stderr.contains("UTF-16"), "{refused:?}");
    fs::write(&file, text).unwrap();
    quorate(&cluster, &["import", name]);
    assert_eq!(cluster.node("n1").get("cat").body, b"meow");
}

#[tokio::test]
async fn an_export_writes_values_before_it_has_read_all_of_a_page() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    for key in 10..30 {
        node.put(key.to_string(), vec![b'x'; 100_000]).expect_status(204);
    }
    let client = Client::new([node.addr()], ClientOptions::default()).unwrap().into();
    let exported = quorate_transfer::export_listed(&client, 1, 0, b"", |lines, _| {
        assert!(lines.len() < 200_000);
        node.delete("29").expect_status(204);
        Ok(())
    });
    assert_eq!(exported.await.unwrap().values, 19);
}
