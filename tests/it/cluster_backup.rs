//! `quorate backup --all` and `quorate export`: files, pipes, and finding the members.

use std::{
    fs::{self, File},
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::PathBuf,
    process::{Command, Stdio},
    thread,
};

use quorate_tests::{Cluster, PATIENCE, eventually, free_ports, program, run_in};
use serde_json::{Value, json};

use crate::{
    import::{finish, quorate, spawn},
    warnings::set_field,
};

fn cluster_with_a_value() -> Cluster {
    let cluster = Cluster::of(1).brief_write_grace().start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster
}

/// The number in the trailer of a backup.
pub(crate) fn values_in(backup: &str) -> Option<u64> {
    serde_json::from_str::<Value>(backup.lines().last()?).ok()?["backup_values"].as_u64()
}

#[test]
#[ignore = "slow"]
fn files_are_private_and_a_failure_leaves_the_previous_one() {
    let mut cluster = cluster_with_a_value();
    let directory = cluster.folder().join("out");
    fs::create_dir(&directory).unwrap();
    quorate(&cluster, &["export", "--output", "out/export"]);
    quorate(&cluster, &["backup", "--all", "--quick", "out/backup"]);
    let files = || ["export", "backup"].map(|name| fs::read(directory.join(name)).unwrap());
    let before = files();
    cluster.stop("n1");
    for args in [
        &["export", "--output", "out/export"][..],
        &["export", "--compact", "--output", "out/new"],
        &["backup", "--all", "--quick", "out/new"],
    ] {
        assert_eq!(run_in(cluster.folder(), args, &[]).code, Some(1), "{args:?}");
    }
    assert_eq!(files(), before);
    let mode = |file: fs::DirEntry| file.metadata().unwrap().permissions().mode() & 0o777;
    let modes: Vec<_> = fs::read_dir(&directory).unwrap().flatten().map(mode).collect();
    assert_eq!(modes, [0o600; 2]);
}

#[test]
#[ignore = "slow"]
fn a_changed_value_in_a_kept_backup_is_neither_verified_nor_imported() {
    let cluster = Cluster::of(1).brief_write_grace().start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    let run = |args: &[&str]| run_in(cluster.folder(), args, &[]);
    let name = run(&["backup", "--all", "--keep", "2", "daily"]).stdout.trim().to_owned();
    quorate(&cluster, &["backup", "--verify", &name]);
    let path = cluster.folder().join(&name);
    let original = fs::read_to_string(&path).unwrap();

    fs::write(&path, original.replace("meow", "meov")).unwrap();
    for args in [&["backup", "--verify", "daily"][..], &["import", "--overwrite", &name]] {
        let failed = run(args);
        assert!(failed.code == Some(1) && failed.stderr.contains("checksum"), "{failed:?}");
    }
    assert_eq!(cluster.node("n1").get("cat").text(), "meow");

    for line in ["\n", "{\"key\":\"dog\",\"value\":\"woof\"}\n"] {
        fs::write(&path, original.clone() + line).unwrap();
        assert_eq!(run(&["backup", "--verify", "daily"]).code, Some(1), "{line}");
    }

    fs::write(&path, original.replace("meow", "purring")).unwrap();
    let edited = run(&["import", "--overwrite", "--yes", &name]);
    assert!(
        edited.code == Some(1) && edited.stderr.contains("--accept edited-backup"),
        "{edited:?}"
    );
    quorate(&cluster, &["import", "--overwrite", "--accept", "edited-backup", &name]);
    assert_eq!(cluster.node("n1").get("cat").text(), "purring");
}

#[test]
#[ignore = "slow"]
fn a_backup_without_a_label_is_rejected_if_truncated_and_needs_accept_if_edited() {
    let cluster = cluster_with_a_value();
    let original = quorate(&cluster, &["backup", "--all", "--quick", "-"]);
    let (lines, _) = original.split_once(",\"checksum\"").unwrap();
    let added = "{\"key\":\"dog\",\"value\":\"woof\"}\n";
    let (values, trailer) = original.trim_end().rsplit_once('\n').unwrap();
    let checksum = &serde_json::from_str::<Value>(trailer).unwrap()["checksum"];
    for (text, verify_code, import_code, is_edited, value) in [
        (original.clone(), 0, 0, false, "meow"),
        (format!("{lines}}}\n"), 0, 0, false, "meow"),
        (original.replace("meow", "purr"), 1, 0, true, "purr"),
        (original.replace("meow", "purring"), 1, 0, true, "purring"),
        (original.replace("meow", "meov"), 1, 0, true, "meov"),
        (format!("{original}{added}"), 1, 0, true, "meow"),
        (format!("{added}{original}"), 1, 0, true, "meow"),
        (original.repeat(2), 0, 0, false, "meow"),
        (format!("{values}\n{{\"checksum\":{checksum},\"backup_values\":1}}"), 0, 0, false, "meow"),
        (lines.to_owned(), 1, 1, false, "before"),
    ] {
        cluster.node("n1").put("cat", "before").expect_status(204);
        fs::write(cluster.folder().join("file"), &text).unwrap();
        for name in ["file", "-"] {
            let run = |args: &[&str]| {
                finish(
                    spawn(&cluster, &[args, &[name]].concat()),
                    if name == "-" { &text } else { "" },
                )
            };
            assert_eq!(run(&["backup", "--verify"]).code, Some(verify_code), "{text}");
            if is_edited {
                cluster.node("n1").delete("cat").expect_status(204);
                for args in [
                    &["import", "--merge"][..],
                    &["import", "--overwrite"],
                    &["import", "--dry-run"],
                ] {
                    let stopped = run(args);
                    assert_eq!(stopped.code, Some(1), "{stopped:?}");
                    assert!(stopped.stderr.contains("--accept edited-backup"), "{stopped:?}");
                    cluster.node("n1").get("cat").expect_status(404);
                }
            }
            let accept = if is_edited { &["--accept", "edited-backup"][..] } else { &[] };
            let imported = run(&[&["import", "--overwrite"], accept].concat());
            assert_eq!(imported.code, Some(import_code), "{imported:?}");
            assert_eq!(cluster.node("n1").get("cat").text(), value);
        }
    }
}

#[test]
fn a_backup_has_a_checksum() {
    let cluster = Cluster::of(1).brief_write_grace().start();

    cluster.node("n1").put("cat", "meow").expect_status(204);
    let verify = |backup: &str| finish(spawn(&cluster, &["backup", "--verify", "-"]), backup);
    for args in [&["backup", "--all", "-"][..], &["backup", "--all", "--quick", "-"]] {
        let verified = verify(&quorate(&cluster, args));
        assert_eq!((verified.code, &*verified.stderr), (Some(0), ""));
    }
}

#[test]
fn a_backup_of_one_node_names_the_option_for_the_whole_cluster() {
    let cluster = cluster_with_a_value();
    for (name, code) in [("monday.jsonl", 0), ("backups/monday", 1)] {
        let done = run_in(cluster.folder(), &["backup", name], &[]);
        assert!(done.code == Some(code) && done.stderr.contains("--all"), "{done:?}");
    }
}

#[test]
fn an_export_does_not_pass_for_an_encrypted_file() {
    let cluster = cluster_with_a_value();
    for name in ["a.jsonl.age", "a.gpg", "a.AGE.gz"] {
        let done = run_in(cluster.folder(), &["export", "--quick", "--output", name], &[]);
        assert!(done.code == Some(1) && done.stderr.contains("--accept not-encrypted"), "{done:?}");
        assert!(!cluster.folder().join(name).exists());
        quorate(&cluster, &["export", "--quick", "--output", name, "--accept", "not-encrypted"]);
    }
}

#[test]
fn a_plain_backup_that_is_named_as_encrypted_is_reported_and_not_trusted() {
    let cluster = cluster_with_a_value();
    let run = |args: &[&str]| run_in(cluster.folder(), args, &[]);
    let saved = run(&["backup", "--all", "--quick", "a.gpg"]);
    assert!(saved.code == Some(0) && saved.stderr.contains("despite its name"), "{saved:?}");
    fs::rename(cluster.folder().join("a.gpg"), cluster.folder().join("a.age")).unwrap();
    for args in [&["import", "a.age"][..], &["backup", "--verify", "a.age"]] {
        let failed = run(args);
        assert!(failed.code == Some(1) && failed.stderr.contains("despite its name"), "{failed:?}");
    }
    quorate(&cluster, &["import", "--merge", "--accept", "not-encrypted", "a.age"]);
}

#[test]
fn fifos_and_dev_stdout_are_written_in_place() {
    let cluster = cluster_with_a_value();
    let fifo = cluster.folder().join("fifo");
    let log = cluster.folder().join("appended");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    for (args, lines) in
        [(&["export", "--quick", "--output"][..], 1), (&["backup", "--all", "--quick"], 3)]
    {
        let reader = thread::spawn({
            let fifo = fifo.clone();
            move || fs::read_to_string(fifo).unwrap()
        });
        quorate(&cluster, &[args, &["fifo"]].concat());
        assert_eq!(reader.join().unwrap().lines().count(), lines);
        assert!(fifo.metadata().unwrap().file_type().is_fifo());

        fs::write(&log, "earlier\n").unwrap();
        let mut command = Command::new(program());
        command.args(args).arg("/dev/stdout").current_dir(cluster.folder()).stderr(Stdio::null());
        let appended = File::options().append(true).open(&log).unwrap();
        assert!(command.stdout(appended).status().unwrap().success());
        assert_eq!(fs::read_to_string(&log).unwrap().lines().count(), 1 + lines);
    }
}

#[test]
fn a_broken_pipe_fails_a_backup_but_not_an_export() {
    let cluster = Cluster::of(1).flag("--timeout=30s").start();
    // More than a pipe holds, so that the command cannot finish before the pipe is closed.
    cluster.node("n1").put("large", vec![b'x'; 2 << 20]).expect_status(204);
    for (args, code) in [
        (&["backup", "--all", "--quick", "-"][..], 1),
        (&["export", "--quick"], 0),
        (&["export"], 0),
    ] {
        let mut child = spawn(&cluster, args);
        drop(child.stdout.take());
        assert_eq!(child.wait().unwrap().code(), Some(code), "{args:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_backup_finds_all_keys_with_tls_tokens_and_separate_addresses_after_layout_changes() {
    const TOKEN: &str = "client-0123456789abcdef0123456789abcdef";
    const OPERATOR: &str = "operator-0123456789abcdef0123456789abcdef";
    const SECRET: &str = "secret-0123456789abcdef0123456789abcdef";
    let ports = free_ports(3);
    let builder = Cluster::of(4)
        .addrs((1..=4).map(|host| ([127, 0, 0, host], ports[0]).into()).collect())
        .field("peer_addr", format!(":{}", ports[1]))
        .field("admin_addr", format!(":{}", ports[2]))
        .brief_write_grace()
        .field("cluster_secret", SECRET)
        .field("operator_tokens", json!([OPERATOR]))
        .field("client_auth", "token")
        .field("client_tokens", json!([TOKEN]));
    let (mut cluster, _ca) = crate::tls::lay_out_with(builder);
    for id in ["n1", "n2", "n3", "n4"] {
        cluster.spawn(id);
    }
    let directory = cluster.folder().to_owned();
    let run = |args: &[&str]| run_in(&directory, args, &[("QUORATE_TOKEN", TOKEN)]);
    let succeeds = |args: &[&str]| eventually(args[0], PATIENCE, || run(args).code == Some(0));
    let lines = (0..200).map(|key| json!({"key": key.to_string(), "value": "v"}).to_string());
    fs::write(directory.join("input"), lines.collect::<String>()).unwrap();
    succeeds(&["import", "input"]);
    let check = |args: &[&str]| {
        let finished = run(&[&["backup", "--all", "-"], args].concat());
        assert!(values_in(&finished.stdout) == Some(200), "{}", finished.stderr);
    };
    check(&["--quick"]);

    succeeds(&["layout", "change", "--remove", "n1", "--yes"]);
    check(&[]);
    let second = format!("127.0.0.2:{}", ports[2]);
    succeeds(&["layout", "wait", "--node", &second]);
    check(&["--quick"]);
    check(&["--node", &cluster.node("n1").addr().to_string()]);
    cluster.kill("n1");
    check(&["--quick"]);
    check(&["--quick", "--node", &cluster.node("n2").addr().to_string()]);
    check(&["--quick", "--node", &second]);
    cluster.kill("n3");
    check(&[]);
}

#[test]
fn an_export_needs_no_more_rights_than_a_client_has() {
    const OPERATOR: &str = "operator-0123456789abcdef0123456789abcdef";
    let cluster = Cluster::of(1)
        .secret("secret-0123456789abcdef0123456789abcdef")
        .field("operator_tokens", json!([OPERATOR]))
        .flag("--new-cluster")
        .start();
    let node = cluster.node("n1");
    eventually("TTLs work", PATIENCE, || {
        node.request("PUT", "/kv/cat?ttl_ms=3600000", b"meow").status == 204
    });
    let elsewhere = tempfile::tempdir().unwrap();
    let addr = node.addr().to_string();
    for token in ["", "wrong", OPERATOR] {
        let env = [("QUORATE_OPERATOR_TOKEN", token)];
        let finished = run_in(elsewhere.path(), &["export", "--quick", "--node", &addr], &env);
        assert_eq!((finished.code, finished.stdout.lines().count()), (Some(0), 1), "{finished:?}");
    }
}

#[test]
fn clusters_that_share_a_directory_prune_only_their_own_backups() {
    let directory = tempfile::tempdir().unwrap();
    let earlier = directory.path().join("quorate-20200101T000000.000Z.jsonl");
    fs::write(&earlier, "").unwrap();
    let back_up = |cluster: &Cluster| {
        let args =
            ["backup", "--all", "--quick", "--keep", "1", directory.path().to_str().unwrap()];
        let finished = run_in(cluster.folder(), &args, &[]);
        assert!(finished.code == Some(0) && finished.stderr.contains("unknown"), "{finished:?}");
        PathBuf::from(finished.stdout.trim())
    };
    let mut one = cluster_with_a_value();
    let other = cluster_with_a_value();
    let first = back_up(&one);
    let foreign = back_up(&other);
    one.stop("n1");
    one.start("n1");
    let paths = [first, foreign, back_up(&one), earlier];
    assert_eq!(paths.map(|path| path.exists()), [false, true, true, true]);
}

#[test]
#[ignore = "slow"]
fn a_backup_that_could_have_parts_of_transactions_needs_quick() {
    let mut cluster = Cluster::of(6).brief_write_grace().lay_out();
    let config = fs::read(cluster.folder().join("nodes.json")).unwrap();
    let mut nodes = serde_json::from_slice::<Value>(&config).unwrap()["nodes"].take();
    (0..6).for_each(|at| nodes[at]["group"] = json!(format!("g{}", at / 3)));
    set_field(&cluster, "nodes", nodes);
    cluster.start_all();
    eventually("a write", PATIENCE, || cluster.node("n1").put("cat", "meow").status == 204);
    let daily = ["backup", "--all", "--keep", "1", "daily"];
    let good = quorate(&cluster, &daily);

    // Every key keeps its majority.
    cluster.kill("n2");
    cluster.kill("n6");
    let run = |args: &[&str]| run_in(cluster.folder(), args, &[]);
    for args in
        [&daily[..], &["backup", "--all", "daily/other"], &["backup", "--all", "-"], &["export"]]
    {
        let failed = run(args);
        assert!(failed.code == Some(1) && !failed.stdout.contains("backup_values"), "{failed:?}");
        assert!(["n2", "n6", "--quick"].iter().all(|it| failed.stderr.contains(it)), "{failed:?}");
    }
    let files = fs::read_dir(cluster.folder().join("daily")).unwrap();
    assert_eq!(files.count(), 2, "only the good backup and its label");
    quorate(&cluster, &["backup", "--verify", good.trim()]);
    eventually("a quick backup", PATIENCE, || {
        values_in(&run(&["backup", "--all", "--quick", "-"]).stdout) == Some(1)
    });
}

#[test]
#[ignore = "slow"]
fn an_export_has_whole_transactions_of_its_prefix_and_is_rejected_if_truncated() {
    let cluster = Cluster::of(3).brief_write_grace().start();
    let node = cluster.node("n1");
    let transfer = |from: u64| {
        let add = |key: String, by: i64| json!({"op": "add", "key": key, "by": by});
        let account = |number: u64| format!("account{}", number % 40);
        let items = [add(account(from), -7), add(account(from + 17), 7), add("other".into(), 1)];
        node.request("POST", "/transaction", json!({"items": items}).to_string()).status
    };
    (0..40).for_each(|from| eventually("a transfer", PATIENCE, || transfer(from) == 200));
    let export = thread::scope(|scope| {
        let export = scope.spawn(|| quorate(&cluster, &["export", "--prefix", "account"]));
        (0..).take_while(|_| !export.is_finished()).for_each(|from| _ = transfer(from));
        export.join().unwrap()
    });
    let lines = export.lines().map(|it| serde_json::from_str::<Value>(it).unwrap());
    let total: i64 = lines.filter_map(|it| it["value"].as_str()?.parse::<i64>().ok()).sum();
    assert_eq!((values_in(&export), total), (Some(40), 0), "{export}");

    let target = Cluster::of(1).start();
    let start: String = export.split_inclusive('\n').take(20).collect();
    let truncated = finish(spawn(&target, &["import"]), &start);
    assert!(truncated.code == Some(1) && truncated.stderr.contains("truncated"), "{truncated:?}");
    assert!(finish(spawn(&target, &["import"]), &export).stdout.contains("40 created"));
}

#[test]
#[ignore = "slow"]
fn a_backup_without_room_to_sort_fails() {
    let cluster = Cluster::of(1).brief_write_grace().start();
    // These do not fit into the memory of the sort.
    for key in 0..6 {
        cluster.node("n1").put(key.to_string(), "0".repeat(1 << 20)).expect_status(204);
    }
    let failed = run_in(cluster.folder(), &["backup", "--all", "-"], &[("TMPDIR", "missing")]);
    assert!(failed.code == Some(1) && failed.stderr.contains("--quick"), "{}", failed.stderr);
}
