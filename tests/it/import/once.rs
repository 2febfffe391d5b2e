//! `quorate import --once`.

use quorate_tests::{Cluster, PATIENCE, eventually, run_in};

use super::{finish, quorate, spawn, try_import};

const CAT: &str = "{\"key\": \"cat\", \"value\": \"meow\"}\n";
const ONCE: &[&str] = &["--overwrite", "--once", "monday"];

#[test]
fn a_named_import_runs_once_in_each_cluster() {
    let cluster = Cluster::of(1).start();
    let node = cluster.node("n1");
    // None of these uses up the name.
    assert_eq!(try_import(&cluster, &ONCE[1..], "").code, Some(1));
    let mistyped = [&ONCE[1..], &["--prefix", "typo"]].concat();
    assert_eq!(try_import(&cluster, &mistyped, CAT).code, Some(1));
    assert_eq!(try_import(&cluster, ONCE, &format!("{CAT}nonsense\n")).code, Some(1));
    assert_eq!(try_import(&cluster, &[ONCE, &["--dry-run"]].concat(), CAT).code, Some(0));
    assert_eq!(try_import(&cluster, ONCE, CAT).code, Some(0));
    assert_eq!(node.get("cat").body, b"meow");

    quorate(&cluster, &["delete", "--prefix", "", "--yes", "--accept", "all-keys"]);
    node.put("cat", "purr").expect_status(204);
    let again = quorate(&cluster, &[&["import", "--as-of", "latest", "deleted"], ONCE].concat());
    assert!(again.contains("has already run"), "{again}");
    let backup = quorate(&cluster, &["export", "--quick"]);
    assert_eq!(backup.lines().count(), 1, "{backup}");

    let mut new = Cluster::of(1).lay_out();
    let early = spawn(&new, &[&["import"], ONCE].concat());
    new.start_all();
    assert_eq!(finish(early, &backup).code, Some(0));
    assert_eq!(new.node("n1").get("cat").body, b"purr");
}

#[test]
fn a_named_import_that_has_stopped_halfway_is_not_repeated() {
    let cluster = Cluster::of(1).start();
    assert_eq!(try_import(&cluster, &ONCE[1..], &format!("{CAT}nonsense\n")).code, Some(1));
    let again = run_in(cluster.folder(), &[&["import"], ONCE].concat(), &[]);
    assert!(again.code == Some(1) && again.stderr.contains("another name"), "{again:?}");
    assert_eq!(try_import(&cluster, &["--once", "tuesday"], CAT).code, Some(0));
}

#[test]
fn only_one_of_two_concurrent_imports_writes() {
    let cluster = Cluster::of(1).start();
    let node = cluster.node("n1");
    let slow = spawn(&cluster, &[&["import"], ONCE].concat());
    eventually("it has started", PATIENCE, || node.held("quorate-import/probe").is_some());
    assert_eq!(try_import(&cluster, ONCE, CAT).code, Some(0));
    node.put("cat", "purr").expect_status(204);
    assert_eq!(finish(slow, CAT).code, Some(1));
    assert_eq!(node.get("cat").body, b"purr");
}

#[test]
fn a_named_import_fails_if_it_has_run_from_another_source() {
    let cluster = Cluster::of(1).start();
    let import = |file: &str| {
        std::fs::write(cluster.folder().join(file), CAT).unwrap();
        run_in(cluster.folder(), &[&["import", file], ONCE].concat(), &[])
    };
    assert_eq!([import("wrong").code, import("./wrong").code], [Some(0); 2]);
    let corrected = import("right");
    assert!(corrected.code == Some(1) && corrected.stderr.contains("/wrong;"), "{corrected:?}");
    assert_eq!(quorate(&cluster, &["export", "--quick"]).lines().count(), 1);
}
