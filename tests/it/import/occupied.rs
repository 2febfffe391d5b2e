//! Imports into a cluster that already has keys.

use std::fs;

use quorate_tests::{Cluster, Finished, run_in};

use super::{finish, limited, line, quorate, spawn};

fn import_file(cluster: &Cluster, options: &[&str], input: &str) -> Finished {
    fs::write(cluster.folder().join("input"), input).unwrap();
    run_in(cluster.folder(), &[&["import", "input"], options].concat(), &[])
}

#[track_caller]
fn assert_stopped(finished: &Finished, key: &str) {
    assert_eq!(finished.code, Some(1), "{finished:?}");
    for part in ["nothing was imported", &format!("such as {key};"), "--merge", "--overwrite"] {
        assert!(finished.stderr.contains(part), "{finished:?}");
    }
}

#[test]
fn an_import_does_not_bring_back_a_deleted_key_until_it_is_told_to_merge() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    node.put("changed", "new").expect_status(204);
    let input = ["changed", "erased", "team/a"].map(|key| line(key, "old", 1, None)).concat();
    assert_stopped(&import_file(&cluster, &[], &input), "changed");
    assert_stopped(&finish(spawn(&cluster, &["import", "--yes"]), &input), "changed");
    quorate(&cluster, &["import", "--dry-run", "input"]);
    quorate(&cluster, &["import", "--prefix", "team/", "input"]);
    node.get("erased").expect_status(404);
    assert_stopped(&import_file(&cluster, &["--prefix", "team/"], &input), "team/a");

    quorate(&cluster, &["import", "--merge", "input"]);
    assert_eq!(["changed", "erased"].map(|key| node.get(key).text()), ["new", "old"]);
}

#[test]
fn an_unfinished_import_continues_unless_the_cluster_has_other_keys() {
    let cluster = limited(100_000);
    let node = cluster.node("n1");
    let input = |large: &str| line("cat", "meow", 1, None) + &line("large", large, 1, None);
    assert_eq!(import_file(&cluster, &[], &input(&"x".repeat(100_001))).code, Some(1));
    node.get("cat").expect_status(200);

    node.put("other", "client").expect_status(204);
    assert_stopped(&import_file(&cluster, &[], &input("fits")), "other");
    node.delete("other").expect_status(204);
    fs::create_dir(cluster.folder().join("later")).unwrap();
    fs::write(cluster.folder().join("later/input"), line("dog", "woof", 1, None)).unwrap();
    assert_stopped(&run_in(cluster.folder(), &["import", "later/input"], &[]), "cat");
    quorate(&cluster, &["import", "input"]);
    assert_eq!(node.get("large").text(), "fits");
}

#[test]
fn an_import_after_a_rehearsal_fails_if_it_skips_the_deleted_keys() {
    let cluster = crate::expiry::cluster(1);
    let input = line("cat", "meow", 1, None);
    assert_eq!(import_file(&cluster, &[], &input).code, Some(0));
    cluster.node("n1").delete("cat").expect_status(204);
    let skipped = import_file(&cluster, &[], &input);
    assert!(skipped.code == Some(1) && skipped.stderr.contains("1 deleted keys"), "{skipped:?}");
    assert_eq!(import_file(&cluster, &["--overwrite"], &input).code, Some(0));
    cluster.node("n1").get("cat").expect_status(200);
}
