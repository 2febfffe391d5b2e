//! The data that each release has written opens whole. `scripts/record-release` makes the fixtures in `tests/releases`.

mod contents;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

use quorate_tests::{Cluster, PATIENCE, eventually_some, request_with, root, run_in, skip};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::contents::{Contents, Versions};
use crate::layout;

/// Declares a test for each fixture of each release.
macro_rules! releases {
    ($($module:ident $release:literal: $($fixture:ident)+;)+) => {
        const FIXTURES: &[(&str, &[&str])] = &[$(($release, &[$(stringify!($fixture)),+])),+];

        $(mod $module {
            $(#[test]
            fn $fixture() {
                super::$fixture(&super::Fixture::unpack($release, stringify!($fixture)));
            })+
        })+
    };
}

releases! {
    v0_1_0_level_1 "0.1.0-level-1": crash outage node_backups;
    v0_1_0_level_3 "0.1.0-level-3": crash outage node_backups export cluster_backup
        layout_change interrupted_import unfinished_upgrade;
    v0_1_1 "0.1.1-level-4": crash outage node_backups export cluster_backup
        layout_change interrupted_import unfinished_upgrade;
    v0_1_2 "0.1.2-level-5": crash outage node_backups export cluster_backup
        layout_change interrupted_import unfinished_upgrade suspension;
    v0_1_3 "0.1.3-level-6": crash outage node_backups export cluster_backup
        layout_change interrupted_import unfinished_upgrade suspension archive;
    v0_1_4 "0.1.4-level-7": crash outage node_backups export cluster_backup
        layout_change interrupted_import unfinished_upgrade suspension archive;
    v0_1_5 "0.1.5-level-8": crash outage node_backups export cluster_backup
        layout_change interrupted_import unfinished_upgrade suspension archive;
    v0_1_6 "0.1.6-level-9": crash outage node_backups export cluster_backup
        layout_change interrupted_import unfinished_upgrade suspension archive;
}

/// An unpacked fixture.
struct Fixture {
    folder: TempDir,
    expected: Value,
}

impl Fixture {
    fn path(release: &str, name: &str) -> PathBuf {
        let file = format!("{}.tar.xz", name.replace('_', "-"));
        root().join("tests/releases").join(release).join(file)
    }

    fn unpack(release: &str, name: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xmJf").arg(Self::path(release, name)).current_dir(folder.path());
        assert!(tar.status().expect("tar is installed").success(), "{tar:?}");
        let expected = fs::read(folder.path().join("expected.json")).unwrap();
        Self { folder, expected: serde_json::from_slice(&expected).unwrap() }
    }

    fn file(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().unwrap().to_owned()
    }

    /// Configures the recorded cluster on free ports, without any data.
    fn lay_out(&self) -> Cluster {
        let nodes = self.expected["nodes"].as_u64().unwrap();
        let mut builder = Cluster::of(nodes.try_into().unwrap()).redis();
        for (name, value) in self.expected["settings"].as_object().unwrap() {
            builder = builder.field(name, value.clone());
        }
        builder.lay_out()
    }

    /// Like [`lay_out`](Self::lay_out), with the recorded data directories.
    fn lay_out_with_data(&self) -> Cluster {
        let cluster = self.lay_out();
        for node in cluster.nodes() {
            // A copy would fill the holes of the segments.
            fs::rename(self.file(node.id()), node.data_dir()).unwrap();
        }
        cluster
    }
}

#[track_caller]
fn quorate(folder: &Path, args: &[&str]) {
    let done = run_in(folder, args, &[]);
    assert_eq!(done.code, Some(0), "quorate {args:?}: {}{}", done.stdout, done.stderr);
}

/// Compares all data, runs an `INCR`, a transaction and a layout change, and compares it again.
fn assert_whole_and_usable(mut cluster: Cluster, fixture: &Fixture, versions: Versions) {
    let node = cluster.node("n1");
    let mut contents = Contents::settle(&fixture.expected, versions, node);
    contents.assert_at(node);

    // Where a fixture has these keys, the release was writing them when it was killed.
    let counter = "load/counter";
    let sum = contents.counter(counter) + 1;
    node.redis().expect(&format!("INCR {counter}"), &format!(":{sum}"));
    contents.set(counter, &sum.to_string());

    let keys = ["load/transaction/0/a", "load/transaction/1/a", "load/transaction/2/a"];
    let items = keys.map(|key| json!({ "op": "add", "key": key, "by": 10 }));
    node.request("POST", "/transaction", json!({ "items": items }).to_string()).expect_status(200);
    for key in keys {
        contents.set(key, &(contents.counter(key) + 10).to_string());
    }

    cluster.start_to_join("new");
    layout::wait_until_ready_to_join(cluster.node("n1"), "new");
    layout::change(cluster.node("n1"), &["--add", "new"]);
    contents.assert_at(cluster.node("n1"));
}

/// Three nodes that were killed under load.
fn crash(fixture: &Fixture) {
    let mut cluster = fixture.lay_out_with_data();
    cluster.start_all();
    assert_whole_and_usable(cluster, fixture, Versions::Kept);
}

/// Writes with `w=1` that only the hints of one node have.
fn outage(fixture: &Fixture) {
    let mut cluster = fixture.lay_out_with_data();
    cluster.start_all();
    // No read has to see such a write before it is delivered.
    eventually_some("the hints are delivered", PATIENCE, || match cluster.hints() {
        0 => Ok(()),
        count => Err(count),
    });
    assert_whole_and_usable(cluster, fixture, Versions::Kept);
}

/// A change from two replicas to three, which was waiting for n3.
fn layout_change(fixture: &Fixture) {
    let mut cluster = fixture.lay_out_with_data();
    cluster.start_all();
    layout::layout(cluster.node("n1"), &["wait", "--timeout", "2m"]);
    assert_eq!(cluster.node("n1").json("/admin/layout")["n"], 3);
    // The writes during the change were sloppy.
    quorate(cluster.folder(), &["converge", "--wait"]);
    assert_whole_and_usable(cluster, fixture, Versions::Kept);
}

/// n3 is suspended, and has values whose tombstones the others have purged.
fn suspension(fixture: &Fixture) {
    let mut cluster = fixture.lay_out_with_data();
    cluster.start_all();
    // If n3 had kept those values, this would spread them.
    quorate(cluster.folder(), &["converge", "--wait"]);
    assert_whole_and_usable(cluster, fixture, Versions::Kept);
}

/// A crash of a cluster that was still at the level of the release before.
fn unfinished_upgrade(fixture: &Fixture) {
    crash(fixture);
}

/// An import that was killed, and whose input has a key that a client has deleted since an earlier import.
fn interrupted_import(fixture: &Fixture) {
    let mut cluster = fixture.lay_out_with_data();
    cluster.start_all();
    let input = fixture.file("input.jsonl");
    let mut args = vec!["import", &input];
    // Before 0.1.5, an import did not store that it was unfinished, so the next one sees only a cluster with keys.
    let states = fixture.expected["states"].as_array().unwrap();
    if !states.contains(&json!("import marked as unfinished")) {
        args.push("--merge");
    }
    quorate(cluster.folder(), &args);
    assert_whole_and_usable(cluster, fixture, Versions::New);
}

/// All nodes are restored, because running peers would make up for anything that a backup has lost.
fn node_backups(fixture: &Fixture) {
    let mut cluster = fixture.lay_out();
    for node in cluster.nodes() {
        let backup = fixture.file(&format!("{}/backups/backup", node.id()));
        let mut args = vec!["restore", &backup, node.id()];
        // Backups have had the cluster's id since 0.1.3.
        if !Path::new(&backup).join("snapshot/node-cluster").exists() {
            args.extend(["--accept", "unknown-cluster"]);
        }
        quorate(cluster.folder(), &args);
    }
    cluster.start_all();
    assert_whole_and_usable(cluster, fixture, Versions::Kept);
}

fn export(fixture: &Fixture) {
    import(fixture, &[&fixture.file("export.jsonl.gz")]);
}

fn cluster_backup(fixture: &Fixture) {
    let backup = fixture.file("backup.jsonl");
    quorate(fixture.folder.path(), &["backup", "--verify", &backup]);
    import(fixture, &[&backup]);
}

fn archive(fixture: &Fixture) {
    let archive = fixture.file("archive");
    quorate(fixture.folder.path(), &["backup", "--verify", &archive]);
    import(fixture, &["--as-of", "latest", &archive]);
}

fn import(fixture: &Fixture, args: &[&str]) {
    let cluster = Cluster::of(1).redis().start();
    quorate(cluster.folder(), &[&["import"], args].concat());
    assert_whole_and_usable(cluster, fixture, Versions::New);
}

/// A marker lasts 30 days at most, so the nodes' clocks are set back to an hour after its write.
#[test]
#[expect(clippy::disallowed_methods, reason = "the nodes run on this clock")]
fn a_write_with_an_idempotency_key_is_replayed() {
    if Command::new("faketime").arg("--version").output().is_err() {
        return skip("faketime is not installed");
    }
    let fixture = Fixture::unpack("0.1.6-level-9", "crash");
    let write = &fixture.expected["idempotent"];
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let offset_s = write["time_s"].as_i64().unwrap() + 3600 - now_s.cast_signed();
    let launcher = format!("env DONT_FAKE_MONOTONIC=1 faketime -m -f {offset_s:+}");
    let mut cluster = fixture.lay_out_with_data();
    for id in ["n1", "n2", "n3"] {
        cluster.launch_by(id, launcher.split(' ').map(str::to_owned).collect());
    }
    cluster.start_all();

    let header = format!("Quorate-Idempotency-Key: {}", write["key"].as_str().unwrap());
    let path = write["path"].as_str().unwrap();
    let reply = request_with(cluster.node("n2").addr(), "POST", path, &[&header], b"").unwrap();
    let reply = reply.expect_status(200);
    assert_eq!(reply.header("quorate-replayed"), "true");
    assert_eq!(reply.text(), write["reply"]);
}

#[test]
fn every_release_has_fixtures_and_every_fixture_has_a_test() {
    let script = fs::read_to_string(root().join("scripts/lib/build.sh")).unwrap();
    let commits = script.lines().find_map(|line| line.strip_prefix("releases=(")).unwrap();
    assert_eq!(commits.split_whitespace().count(), FIXTURES.len(), "see scripts/record-release");

    let entries = |folder: PathBuf| fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    for path in entries(root().join("tests/releases")).filter(|it| it.is_dir()).flat_map(entries) {
        let is_tested = FIXTURES
            .iter()
            .any(|(release, names)| names.iter().any(|name| Fixture::path(release, name) == path));
        assert!(is_tested, "{} has no test", path.display());
    }
}
