use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use quorate_tests::{Cluster, PATIENCE, eventually, run};

/// Writes the keys 0, 1, 2… one after the other until `stop` is set. `acked` is the number of acknowledged writes.
fn write(cluster: &Cluster, stop: &AtomicBool, acked: &AtomicUsize) {
    while !stop.load(Ordering::Relaxed) {
        let i = acked.load(Ordering::Relaxed);
        cluster.node("n1").put(format!("key-{i}"), format!("value-{i}")).expect_status(204);
        acked.store(i + 1, Ordering::Relaxed);
    }
}

/// Stops a writer when an assertion fails, because its scope would otherwise wait forever.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_backup_under_load_has_all_writes_acknowledged_before_it() {
    let mut cluster = Cluster::of(1).start();
    let stop = AtomicBool::new(false);
    let acked = AtomicUsize::new(0);
    let before = thread::scope(|scope| {
        let writer = scope.spawn(|| write(&cluster, &stop, &acked));
        let _stop = SetOnDrop(&stop);
        eventually("100 writes", PATIENCE, || acked.load(Ordering::Relaxed) >= 100);
        cluster.node("n1").request("POST", "/admin/snapshot", "").expect_status(200);
        let before = acked.load(Ordering::Relaxed);
        let addr = cluster.node("n1").addr().to_string();
        let finished = run(&["backup", "--node", &addr, "monday"]);
        assert_eq!(finished.code, Some(0), "{finished:?}");
        assert!(finished.stdout.trim().ends_with("backups/monday"), "{finished:?}");
        let again = run(&["backup", "--node", &addr, "monday"]);
        assert_eq!(again.code, Some(1), "{again:?}");
        assert!(again.stderr.contains("there already"), "{again:?}");
        stop.store(true, Ordering::Relaxed);
        writer.join().unwrap();
        before
    });
    let node = cluster.node("n1");
    node.request("POST", "/admin/backup?dir=monday", "").expect_status(409);
    node.request("POST", "/admin/backup?dir=../monday", "").expect_status(400);
    let dir = node.data_dir().to_path_buf();
    let old = dir.with_file_name("old");

    let refused = run(&["restore", "nowhere", dir.to_str().unwrap()]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("in use by process"), "{refused:?}");
    cluster.stop("n1");
    fs::rename(&dir, &old).unwrap();
    fs::create_dir_all(dir.join("lost+found")).unwrap();
    let backup = old.join("backups/monday");
    let finished = run(&["restore", backup.to_str().unwrap(), dir.to_str().unwrap()]);
    assert_eq!(finished.code, Some(0), "{finished:?}");
    assert_eq!(run(&["doctor", dir.to_str().unwrap()]).code, Some(0));
    let again = run(&["restore", backup.to_str().unwrap(), dir.to_str().unwrap()]);
    assert!(again.stderr.contains("is not empty"), "{again:?}");
    cluster.start("n1");
    for i in 0..before {
        let reply = cluster.node("n1").get(format!("key-{i}")).expect_status(200);
        assert_eq!(reply.body, format!("value-{i}").into_bytes());
    }
    cluster.node("n1").put("key-0", "newer").expect_status(204);
}

#[test]
fn an_unfinished_backup_is_removed_at_the_next_start() {
    let mut cluster = Cluster::of(1).start();
    cluster.node("n1").request("POST", "/admin/backup?dir=whole", "").expect_status(200);
    let backups = cluster.node("n1").data_dir().join("backups");
    cluster.stop("n1");
    let cut = backups.join("cut");
    fs::create_dir_all(cut.join("log")).unwrap();
    for name in ["unfinished", "log/0000000000000001.qlog"] {
        fs::write(cut.join(name), "x").unwrap();
    }
    cluster.start("n1");
    assert!(!cut.exists() && backups.join("whole/backup").exists());
}

#[test]
fn restoring_a_damaged_backup_fails_without_writing_a_file() {
    let cluster = Cluster::of(1).start();
    for i in 0..20 {
        cluster.node("n1").put(format!("key-{i}"), "x").expect_status(204);
    }
    cluster.node("n1").request("POST", "/admin/backup?dir=b", "").expect_status(200);
    let backup = cluster.node("n1").data_dir().join("backups/b");
    let new = cluster.folder().join("new");
    for name in ["backup", "log/0000000000000001.qlog", "log/newest", "log/released"] {
        let path = backup.join(name);
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, 20).unwrap();
        file.write_all_at(&[byte[0] ^ 1], 20).unwrap();
        let refused = run(&["restore", backup.to_str().unwrap(), new.to_str().unwrap()]);
        assert_eq!(refused.code, Some(1), "{name}: {refused:?}");
        assert!(refused.stderr.contains(path.to_str().unwrap()), "{name}: {refused:?}");
        assert!(!new.exists(), "{name}: the folder was created");
        file.write_all_at(&byte, 20).unwrap();
    }
    let restored = run(&["restore", backup.to_str().unwrap(), new.to_str().unwrap(), "--id", "n1"]);
    assert!(restored.code == Some(0) && !restored.stderr.contains("damaged"), "{restored:?}");
}

#[test]
fn a_restore_stops_at_a_record_that_was_corrupt_before_the_backup() {
    let cluster = Cluster::of(1).start();
    let node = cluster.node("n1");
    let segment = "log/0000000000000001.qlog";
    for value in ["corrupt", "second", "third"] {
        node.put(value, value).expect_status(204);
    }
    let path = node.data_dir().join(segment);
    let offset = fs::read(&path).unwrap().windows(7).position(|it| it == b"corrupt").unwrap();
    File::options().write(true).open(path).unwrap().write_all_at(b"C", offset as u64).unwrap();
    node.request("POST", "/admin/backup?dir=b", "").expect_status(200);
    let backup = node.data_dir().join("backups/b");
    let new = cluster.folder().join("new");
    let restore = ["restore", backup.to_str().unwrap(), new.to_str().unwrap()];
    let stopped = run(&restore);
    let explains =
        ["--accept damaged-backup", segment].iter().all(|it| stopped.stderr.contains(it));
    assert!(stopped.code == Some(1) && explains && !new.join("meta").exists(), "{stopped:?}");
    let restored = run(&[&restore[..], &["--accept", "damaged-backup"]].concat());
    assert!(restored.code == Some(0) && new.join("meta").exists(), "{restored:?}");
}
