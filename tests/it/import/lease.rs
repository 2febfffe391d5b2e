//! The lease of imports, undos and `backup --keep`.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
};

use quorate_client::{Client, ClientOptions};
use quorate_tests::{Cluster, PATIENCE, eventually, run_in};
use quorate_transfer::QuietPeriod;

use super::{finish, import, line, quorate, spawn};

const BACKUP: &[&str] = &["backup", "--all", "--quick", "--keep", "1", "backups"];

#[test]
#[ignore = "slow"]
fn an_import_that_blocks_for_longer_than_its_lease_keeps_backups_and_other_imports_out() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    import(&cluster, &[], &line("cat", "saved", 1, None));
    let saved = quorate(&cluster, BACKUP);
    let mut first = spawn(&cluster, &["import", "--overwrite"]);
    first
        .stdin
        .as_mut()
        .unwrap()
        .write_all(line("cat", "first", 1, None).repeat(100).as_bytes())
        .unwrap();
    let status =
        |name| node.request("GET", &format!("/kv/quorate-import/%FFquorate/{name}"), "").status;
    eventually("the import has the lease", PATIENCE, || status("lease") == 200);

    let mut second = spawn(&cluster, &["import", "--overwrite", saved.trim()]);
    let mut log = BufReader::new(second.stderr.take().unwrap()).lines();
    assert!(log.any(|it| it.unwrap().contains("waiting until another import")));
    let backup = run_in(cluster.folder(), BACKUP, &[]);
    assert!(backup.code == Some(1) && backup.stderr.contains("an import or an undo"), "{backup:?}");
    assert!(fs::exists(cluster.folder().join(saved.trim())).unwrap());
    assert!(!quorate(&cluster, &["export", "--quick"]).contains("key_base64"));

    assert_eq!(finish(first, "").code, Some(0));
    assert!(second.wait().unwrap().success());
    assert_eq!((node.get("cat").text(), status("lease")), ("saved".into(), 404));
    quorate(&cluster, BACKUP);
    assert!(!fs::exists(cluster.folder().join(saved.trim())).unwrap());
}

#[test]
fn a_backup_notices_an_import_that_begins_and_ends_within_it() {
    let cluster = Cluster::of(1).start();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::fixed([cluster.node("n1").addr()], ClientOptions::default()).unwrap();
        for options in [&[][..], &["--dry-run"], &[]] {
            let quiet = QuietPeriod::begin(&client).await.unwrap();
            import(&cluster, options, &line("cat", "meow", 1, None));
            assert_eq!(quiet.check(&client).await.is_err(), options.is_empty());
        }
        let quiet = QuietPeriod::begin(&client).await.unwrap();
        assert_eq!(run_in(cluster.folder(), &["import", "typo.jsonl"], &[]).code, Some(1));
        quiet.check(&client).await.unwrap();
    });
}

#[test]
fn a_killed_import_suspends_pruning_until_it_is_repeated() {
    let cluster = crate::expiry::cluster(1);
    let saved = cluster.folder().join(quorate(&cluster, BACKUP).trim());
    let mut killed = spawn(&cluster, &["import"]);
    let lines = line("cat", "meow", 1, None).repeat(100);
    killed.stdin.as_mut().unwrap().write_all(lines.as_bytes()).unwrap();
    let status = |method, name| {
        cluster
            .node("n1")
            .request(method, &format!("/kv/quorate-import/%FFquorate/{name}"), "")
            .status
    };
    eventually("the import has begun", PATIENCE, || status("GET", "last-change") == 200);
    killed.kill().unwrap();
    killed.wait().unwrap();
    status("DELETE", "lease");

    import(&cluster, &["--prefix", "c"], &lines);
    let backup = run_in(cluster.folder(), BACKUP, &[]);
    assert!(backup.stderr.contains("has not finished: import.") && saved.exists(), "{backup:?}");
    import(&cluster, &[], &lines);
    quorate(&cluster, BACKUP);
    assert!(!saved.exists());
}
