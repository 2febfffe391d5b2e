//! `export`, `import` and `backup --all`.

use std::{
    assert_matches, fs,
    io::{BufRead, BufReader, Read},
    process::{Command, Stdio},
};

use quorate_kv::{BackupOptions, Config, ImportOptions, NodeError};
use quorate_tests::{PATIENCE, captured_output, eventually, program, request_with};
use serde_json::json;

use super::{
    add, cluster, content, contents, fill, internal_keys, lose_leaf, quorate, wait_for_flush,
    write_paged_list,
};
use crate::redis::metric;

#[test]
#[ignore = "slow"]
fn an_export_restores_every_type_and_an_import_keeps_its_usual_conditions() {
    let mut source = cluster(3).start();
    let target = cluster(1).start();
    fill(&mut source.node("n1").redis());
    let original = contents(&mut source.node("n1").redis());
    source.kill("n3");
    let path = source.folder().join("export").display().to_string();
    assert!(
        quorate(&source, &format!("export --quick --output {path}"), 0)
            .stderr
            .contains("exported 5 values")
    );
    let lines = fs::read_to_string(&path).unwrap();
    assert_eq!(lines.lines().filter(|it| it.contains(r#""paged""#)).count(), 1);

    let mut redis = target.node("n1").redis();
    let import = |options: &str| quorate(&target, &format!("import {options}{path}"), 0).stdout;
    assert!(import("--dry-run ").contains("5 created"));
    redis.expect("DBSIZE", ":0");
    assert!(import("").contains("5 created"));
    assert_eq!(contents(&mut redis), original);
    assert_eq!(internal_keys(target.node("n1"), "staging/").len(), 0);

    redis.expect("DEL set; LSET list 7 changed", "+OK");
    assert!(import("--merge ").contains("0 created, 0 replaced, 4 kept, 1 skipped as deleted"));
    assert!(import("--overwrite ").contains("1 created, 1 replaced, 3 kept"));
    assert_eq!(contents(&mut redis), original);
    redis.expect("RPUSH list next; HSET hash new 1; ZSCORE zset low", "$-inf");

    // Nothing is written unless the file has every part.
    let without_part = lines.lines().filter(|it| !it.contains(r#""list","part":1"#));
    fs::write(&path, Vec::from_iter(without_part).join("\n")).unwrap();
    assert!(
        quorate(&target, &format!("import --overwrite {path}"), 1)
            .stderr
            .contains("list lacks its part 1")
    );
    redis.expect("LINDEX list -1", "$next");
}

#[test]
fn a_list_with_values_continues_after_a_large_collection() {
    let source = cluster(1).start();
    let mut redis = source.node("n1").redis();
    add(&mut redis, "RPUSH a", 0..1_500);
    redis.expect("SET b small", "+OK");
    let listed = quorate(&source, "list --values", 0);
    assert_eq!(listed.stdout, "a\nb\tsmall\n");
    assert!(listed.stderr.contains("a is a large Redis collection"), "{}", listed.stderr);
}

#[test]
fn an_export_omits_a_collection_under_a_key_that_is_reserved_for_imports() {
    let source = cluster(1).start();
    let mut request = vec![b"RPUSH".to_vec(), b"quorate-import/\xffquorate/000".to_vec()];
    request.extend((0..1_500).map(|it| format!("{it:<1000}").into_bytes()));
    assert_eq!(source.node("n1").redis().call(&request).kind, b':');
    assert!(quorate(&source, "export --quick", 0).stderr.contains("exported 0 values"));
}

#[test]
#[ignore = "slow"]
fn collections_and_siblings_replace_each_other_and_max_value_bytes_limits_no_collection() {
    let source = cluster(1).start();
    let target = cluster(1).field("max_value_bytes", 100_000).start();
    let add_siblings = |cluster: &quorate_tests::Cluster, key: &str| {
        for value in ["a", "b"] {
            let addr = cluster.node("n1").addr();
            let path = format!("/kv/{key}?siblings=true");
            request_with(addr, "PUT", &path, &["Quorate-Context: none"], value.as_bytes())
                .unwrap()
                .expect_status(204);
        }
    };
    let mut original = source.node("n1").redis();
    let mut redis = target.node("n1").redis();
    add_siblings(&target, "list");
    add(&mut redis, "RPUSH cart", 0..200);
    add(&mut original, "RPUSH list", 0..1_200);
    add(&mut original, "RPUSH paged", 0..200);
    add_siblings(&source, "cart");
    let path = source.folder().join("export").display().to_string();
    quorate(&source, &format!("export --quick --output {path}"), 0);

    for options in ["--merge ", "--overwrite "] {
        assert!(
            quorate(&target, &format!("import {options}{path}"), 0)
                .stdout
                .contains("1 created, 2 replaced")
        );
        for key in ["list", "paged"] {
            assert_eq!(content(&mut redis, key), content(&mut original, key));
        }
        assert_eq!(target.node("n1").get("cart").header("quorate-siblings"), "2");
        redis.expect("DEL list paged cart", ":3");
        add_siblings(&target, "list");
        add(&mut redis, "RPUSH cart", 0..1_200);
    }
}

#[test]
#[ignore = "slow"]
fn a_slow_export_with_a_read_only_token_saves_a_list_that_is_deleted_meanwhile() {
    let tokens = json!(["writer", {"token": "reader", "read_only": true}, {"token": "narrow", "key_prefix": "l"}]);
    let source = cluster(1).field("client_auth", "token").field("client_tokens", tokens).start();
    let mut redis = source.node("n1").redis();
    redis.expect("AUTH writer", "+OK");
    add(&mut redis, "RPUSH list", 0..9_000);
    let denied = quorate(&source, "export --quick --token narrow --prefix l", 1).stderr;
    assert!(denied.contains("requires a token for all keys"), "{denied}");

    let mut command = Command::new(program());
    command.args(["export", "--quick", "--token", "reader"]).current_dir(source.folder());
    let mut export = command.stdout(Stdio::piped()).stderr(captured_output()).spawn().unwrap();
    let mut output = BufReader::new(export.stdout.take().unwrap());
    let mut lines = String::new();
    output.read_line(&mut lines).unwrap();
    // A sweep deletes the pages of a later list. Without the hold, it would have deleted those of the first.
    let deleted = || metric(source.node("n1"), "quorate_collection_pages_deleted_total");
    let before = deleted();
    redis.expect("DEL list", ":1");
    add(&mut redis, "RPUSH later", 0..1_000);
    wait_for_flush(source.node("n1"), &["Authorization: Bearer writer"], "later");
    redis.expect("DEL later", ":1");
    eventually("a sweep has run", PATIENCE, || deleted() > before + 30);
    output.read_to_string(&mut lines).unwrap();
    assert!(export.wait().unwrap().success());

    fs::write(source.folder().join("export"), lines).unwrap();
    quorate(&source, "import --overwrite --token writer export", 0);
    redis.expect("LLEN list", ":9000");
}

#[test]
#[ignore = "slow"]
fn the_rest_of_a_collection_with_a_lost_page_is_saved_and_every_tool_names_its_key() {
    let mut source = cluster(1).brief_write_grace().start();
    write_paged_list(&source, "queue");
    quorate(&source, "export --quick --output whole", 0);
    lose_leaf(&mut source);
    let mut redis = source.node("n1").redis();
    assert!(redis.run("LRANGE queue 0 -1").text.starts_with(b"ERR a page of 'queue' is lost"));
    let is_reported = || quorate(&source, "status", 0).stdout.contains("Its key is 'queue'");
    eventually("the status names the key", PATIENCE, is_reported);

    redis.expect("SET other 1", "+OK");
    for line in [
        "export --quick --output export",
        "backup --all --quick quick",
        "backup --all backup",
        "backup --verify backup",
    ] {
        assert!(
            quorate(&source, line, 1).stderr.contains("elements are missing from: queue"),
            "{line}"
        );
    }
    // It is small enough for one value now, but still cannot be read.
    redis.expect("LTRIM queue 0 999", "+OK");
    assert_eq!(source.node("n1").get("queue").expect_status(409).json()["reason"], "lost_page");
    assert!(quorate(&source, "export --quick", 1).stdout.contains("lost_elements"));

    let imported = quorate(&source, "import --overwrite export", 1);
    assert!(imported.stdout.contains("1 replaced, 1 kept") && imported.stderr.contains("queue"));
    assert!((1_480..1_500).contains(&content(&mut redis, "queue").1));
    eventually("the warning has ended", PATIENCE, || !is_reported());

    // The whole collection of the same version replaces the rest, but not the other way around.
    let target = cluster(1).start();
    for (command, file, code, is_whole) in [
        ("import", "export", 1, false),
        ("import --merge", "whole", 0, true),
        ("import --overwrite", "export", 1, true),
    ] {
        quorate(&target, &format!("{command} {}", source.folder().join(file).display()), code);
        let len = content(&mut target.node("n1").redis(), "queue").1;
        assert_eq!(len == 1_500, is_whole, "{command} {file}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backup_goes_through_an_embedded_node() {
    let source = cluster(1).brief_write_grace().start();
    let target = cluster(1).start();
    fill(&mut source.node("n1").redis());
    quorate(&source, "backup --all backup", 0);
    assert!(quorate(&source, "backup --verify backup", 0).stdout.contains("has 5 values"));
    assert!(quorate(&source, "backup node-backup", 0).stderr.contains("can lose\nelements"));
    let path = source.folder().join("backup");

    let config = Config::single().without_client_api();
    let node = quorate_kv::Node::start(source.folder().join("embedded"), config).await.unwrap();
    assert_eq!(node.import_backup(&path, &ImportOptions::default()).await.unwrap().created, 5);
    assert_matches!(node.get("list").await, Err(NodeError::LargeCollection(_)));
    let backup = node.backup(target.folder().join("backup"), &BackupOptions::default()).await;
    assert_eq!(backup.unwrap().values, 5);
    node.stop().await.unwrap();

    quorate(&target, "import backup", 0);
    assert_eq!(contents(&mut target.node("n1").redis()), contents(&mut source.node("n1").redis()));
}
