//! Backups, and imports from backups and stores.

use std::{assert_matches, error::Error, fs, os::unix::fs::PermissionsExt, path::Path, sync::Arc};

use quorate_kv::{
    BackupOptions, CausalContext, Config, Content, ImportOptions, Node, PutOptions, Store,
    TransferError,
};

use crate::{
    clusters::{founder, start},
    node::free_addrs,
};

const UNFINISHED_TASKS: &[u8] = b"quorate-import/\xffquorate/last-change";

async fn single(dir: &Path, name: &str) -> Node {
    start(dir, name, Config::single().without_client_api()).await
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backup_of_a_cluster_with_a_node_down_restores_every_kind_of_value() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let config = |id| founder(id, &addrs).without_client_api().new_cluster();
    let first = Arc::new(start(dir.path(), "n1", config("n1")).await);
    let second = start(dir.path(), "n2", config("n2")).await;
    let put = PutOptions::default();
    let large = vec![0xff; 1 << 20];
    second.put(b"\xff\n", &large).await.unwrap();
    second
        .put_content("typed", Content::new("{}").with_type("application/json"), &put)
        .await
        .unwrap();
    for value in ["a", "b"] {
        second.put_with_context("cart", &CausalContext::default(), value, &put).await.unwrap();
    }
    second.put("deleted", "value").await.unwrap();
    second.delete("deleted").await.unwrap();

    let path = dir.path().join("backup");
    let node = Arc::clone(&first);
    let to = path.clone();
    let backup = tokio::spawn(async move { node.backup(to, &BackupOptions::default()).await });
    let backup = backup.await.unwrap().unwrap();
    let file = path.metadata().unwrap();
    assert_eq!(
        (backup.values, backup.bytes, file.permissions().mode() & 0o777),
        (3, file.len(), 0o600)
    );
    let metrics = first.metrics().await.unwrap();
    let time =
        metrics.lines().find_map(|it| it.strip_prefix("quorate_last_backup_timestamp_seconds "));
    assert!(time.unwrap().parse::<f64>().unwrap() > 0.0);

    let node = single(dir.path(), "restored").await;
    assert_eq!(node.import_backup(&path, &ImportOptions::default()).await.unwrap().written, 3);
    assert_eq!(node.get(b"\xff\n").await.unwrap().unwrap(), large);
    let typed = node.get_content("typed", &Default::default()).await.unwrap().unwrap();
    assert_eq!(typed.media_type.unwrap().as_str(), "application/json");
    assert_eq!(node.get_siblings("cart", &Default::default()).await.unwrap().values.len(), 2);
    assert_eq!(node.get("deleted").await.unwrap(), None);
}

#[tokio::test]
async fn files_are_replaced_and_keys_are_rolled_back_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let node = single(dir.path(), "node").await;
    let path = dir.path().join("backup");
    node.put("cat", "meow").await.unwrap();
    fs::write(&path, "other").unwrap();
    let mut options = BackupOptions::default();
    for path in [&path, &dir.path().join("missing/backup"), &dir.path().join("backup.age")] {
        assert_matches!(node.backup(path, &options).await, Err(TransferError::File { .. }));
    }
    assert_eq!(fs::read(&path).unwrap(), b"other");
    options.replace = true;
    node.backup(&path, &options).await.unwrap();
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "no temporary file is left");

    node.put("cat", "purr").await.unwrap();
    let mut options = ImportOptions::default();
    for (overwrite, expected) in [(false, "purr"), (true, "meow")] {
        options.overwrite = overwrite;
        node.import_backup(&path, &options).await.unwrap();
        assert_eq!(node.get("cat").await.unwrap().unwrap(), expected);
    }
}

#[tokio::test]
async fn nothing_is_imported_from_an_incomplete_backup() {
    let dir = tempfile::tempdir().unwrap();
    let node = single(dir.path(), "node").await;
    let path = dir.path().join("backup");
    let header = "{\"backup_began_ms\":7}\n";
    let cat = "{\"key\":\"cat\",\"value\":\"meow\"}\n";
    for (text, expected) in [
        (String::new(), 1),
        (cat.to_owned(), 1),
        (format!("{header}{cat}"), 3),
        (format!("{header}{cat}{{\"key\":"), 3),
        (format!("{header}{cat}{{\"backup_values\":2}}\n"), 3),
        (format!("{header}{cat}{{\"backup_values\":1}}\n{cat}"), 4),
    ] {
        fs::write(&path, &text).unwrap();
        let error = node.import_backup(&path, &ImportOptions::default()).await.unwrap_err();
        assert_matches!(error, TransferError::InvalidBackup { line, .. } if line == expected, "{text}: {error}");
    }
    let trailer = r#"{"backup_values":1,"checksum":"00000000"}"#;
    fs::write(&path, format!("{header}{cat}{trailer}")).unwrap();
    let error = node.import_backup(&path, &ImportOptions::default()).await.unwrap_err();
    assert!(error.source().unwrap().to_string().contains("checksum"), "{error:?}");
    assert_eq!(node.get("cat").await.unwrap(), None);
    assert_eq!(node.get(UNFINISHED_TASKS).await.unwrap().unwrap_or_default(), "");
}

#[tokio::test]
async fn a_store_is_imported_and_a_second_import_undoes_no_write() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let options = ImportOptions::default();
    let store = Store::open(&path).unwrap();
    for number in 0..40 {
        store.put(format!("key-{number}"), number.to_string()).unwrap();
    }
    store.delete("key-0").unwrap();

    let node = single(dir.path(), "node").await;
    // A store that is open, a mistyped path, and a node's directory.
    for name in ["store", "stor", "node"] {
        let result = node.import_store(dir.path().join(name), &options).await;
        assert_matches!(result, Err(TransferError::File { .. }), "{name}");
    }
    assert!(!dir.path().join("stor").exists());
    drop(store);
    let error = Node::start(&path, Config::single()).await.err().unwrap();
    assert!(error.source().unwrap().to_string().contains("Node::import_store"));

    assert_eq!(node.import_store(&path, &options).await.unwrap().written, 39);
    node.put("key-1", "new").await.unwrap();
    node.delete("key-2").await.unwrap();
    assert_eq!(node.import_store(&path, &options).await.unwrap().written, 0);
    for (key, expected) in
        [("key-0", None), ("key-1", Some("new")), ("key-2", None), ("key-39", Some("39"))]
    {
        assert_eq!(node.get(key).await.unwrap(), expected.map(Into::into), "{key}");
    }
    let mut keys = node.list("");
    let mut count = 0;
    while keys.next().await.transpose().unwrap().is_some() {
        count += 1;
    }
    assert_eq!(count, 38, "the import's own keys are hidden");
    assert_eq!(Store::open(&path).unwrap().iter().count(), 39);
}

#[tokio::test]
async fn an_import_is_listed_as_unfinished_until_a_run_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let [path, settings] = ["monday", "nodes.json"].map(|name| dir.path().join(name));
    let addr = free_addrs().remove(0);
    let nodes = format!(r#""nodes": [{{"id": "n1", "addr": "{addr}"}}], "n": 1, "r": 1, "w": 1"#);
    fs::write(&settings, format!(r#"{{{nodes}, "max_value_bytes": 100000}}"#)).unwrap();
    let node = start(dir.path(), "node", Config::load("n1", settings)).await;
    for (value, unfinished) in [("x".repeat(100_001), "import monday"), ("meow".into(), "")] {
        let cat = format!("{{\"key\":\"cat\",\"value\":\"{value}\"}}");
        fs::write(&path, format!("{{\"backup_began_ms\":7}}\n{cat}\n{{\"backup_values\":1}}\n"))
            .unwrap();
        let imported = node.import_backup(&path, &ImportOptions::default()).await;
        assert_eq!(imported.is_ok(), unfinished.is_empty());
        let tasks = node.get(UNFINISHED_TASKS).await.unwrap();
        assert_eq!(tasks.unwrap(), unfinished);
    }
}
