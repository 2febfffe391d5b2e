//! Directories of backup files, and piped configurations.

use std::fs;

use quorate_tests::{Cluster, run_in};

use super::{finish, import, line, quorate, spawn, try_import};

#[test]
fn a_directory_with_a_truncated_backup_fails_verification() {
    let cluster = crate::expiry::cluster(1);
    cluster.node("n1").put("cat", "meow").expect_status(204);
    let name = quorate(&cluster, &["backup", "--all", "--quick", "--keep", "1", "backups"]);
    let path = cluster.folder().join(name.trim());
    let text = fs::read_to_string(&path).unwrap();
    for (text, is_truncated) in [(&text[..], false), (&text[..text.len() / 2], true)] {
        fs::write(&path, text).unwrap();
        let verified = run_in(cluster.folder(), &["backup", "--verify", "backups"], &[]);
        assert_eq!(verified.code, Some(is_truncated.into()), "{verified:?}");
    }
}

#[test]
fn a_backup_reads_a_piped_configuration_once() {
    let cluster = Cluster::of(1).start();
    let config = fs::read_to_string(cluster.folder().join("nodes.json")).unwrap();
    let args = ["backup", "--all", "--quick", "--keep", "1", "--config", "/dev/stdin", "backups"];
    let done = finish(spawn(&cluster, &args), &config);
    assert_eq!(done.code, Some(0), "{done:?}");
}

#[test]
fn a_damaged_backup_in_a_pipe_or_after_another_file_does_not_begin_the_import() {
    let cluster = crate::expiry::cluster(1);
    let node = cluster.node("n1");
    node.put("cat", "meow").expect_status(204);
    let backup = quorate(&cluster, &["backup", "--all", "--quick", "-"]);
    node.delete("cat").expect_status(204);
    let damaged = backup.replace("meow", "meov");
    fs::write(cluster.folder().join("damaged"), &damaged).unwrap();
    fs::write(cluster.folder().join("good"), line("dog", "woof", 1, None)).unwrap();

    let piped = try_import(&cluster, &["--once", "first"], &damaged);
    let second = run_in(cluster.folder(), &["import", "--once", "first", "good", "damaged"], &[]);
    for stopped in [piped, second] {
        assert!(stopped.code == Some(1) && stopped.stderr.contains("checksum"), "{stopped:?}");
    }
    assert_eq!(["cat", "dog"].map(|key| node.get(key).status), [404; 2]);
    // The name is still unused, and an entry before a backup is not lost.
    let options = ["--once", "first", "--accept", "edited-backup"];
    let input = line("dog", "woof", 1, None) + &backup.replace("\"cat\"", "\"kitten\"");
    assert_eq!(import(&cluster, &options, &input), "2 created");
}
