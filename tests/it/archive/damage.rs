//! Archives whose files are missing, truncated, corrupt or of an earlier release.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use quorate_tests::{Cluster, copy_folder, remove_folder, root};

use super::{Follower, exported, next_second, run, spans, wait_for_archive};

#[test]
#[ignore = "slow"]
fn a_damaged_file_is_named_by_every_command_and_nothing_is_imported() {
    let cluster = Cluster::of(1).brief_write_grace().start();
    cluster.node("n1").put("old", "1").expect_status(204);
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    cluster.node("n1").put("new", "1").expect_status(204);
    let at_s = next_second();
    wait_for_archive(&cluster, at_s);
    follower.stop();
    cluster.node("n1").delete("old").expect_status(204);

    let archive = cluster.folder().join("archive");
    let copy = cluster.folder().join("copy");
    let mut names: Vec<_> = fs::read_dir(&archive)
        .unwrap()
        .map(|it| it.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert!(mode(&archive) == 0o700 && names.iter().all(|it| mode(&archive.join(it)) == 0o600));
    let changes = names[0].replace("base", "changes").replace(".jsonl", "");
    let base = &names[0];
    let damages: [fn(&Path, Vec<u8>); 4] = [
        |path, _| fs::remove_file(path).unwrap(),
        |path, bytes| fs::write(path, &bytes[..bytes.len() - 1]).unwrap(),
        |path, bytes| flip(path, bytes, |_| 30),
        |path, bytes| flip(path, bytes, |length| length - 6),
    ];
    let at = at_s.to_string();
    for (name, damage) in [base, &changes].into_iter().flat_map(|name| damages.map(|it| (name, it)))
    {
        copy_folder(&archive, &copy);
        damage(&copy.join(name), fs::read(copy.join(name)).unwrap());
        for args in [
            &["history", "copy"][..],
            &["import", "--dry-run", "--as-of", "latest", "copy"],
            &["import", "--overwrite", "--as-of", &at, "copy"],
        ] {
            let finished = run(&cluster, args);
            assert!(
                finished.code == Some(1) && finished.stderr.contains(name),
                "{args:?}: {finished:?}"
            );
        }
        remove_folder(&copy);
    }
    assert_eq!(exported(&cluster), ["new=1"]);

    // A follower that starts on a damaged archive takes a new base.
    flip(&archive.join(base), fs::read(archive.join(base)).unwrap(), |length| length - 6);
    let _follower = Follower::start(&cluster);
    wait_for_archive(&cluster, next_second());
    assert!(spans(&cluster).last().unwrap().0 > at_s);
}

#[test]
#[ignore = "slow"]
fn a_follower_that_loses_its_directory_starts_an_archive_that_can_share_a_copy_with_the_old_one() {
    let cluster = Cluster::of(1).brief_write_grace().start();
    cluster.node("n1").put("k", "old").expect_status(204);
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    let archive = cluster.folder().join("archive");
    let old = cluster.folder().join("old");
    fs::rename(&archive, &old).unwrap();
    cluster.node("n1").put("k", "new").expect_status(204);
    wait_for_archive(&cluster, next_second());
    follower.stop();

    for file in fs::read_dir(old).unwrap().map(Result::unwrap) {
        fs::rename(file.path(), archive.join(file.file_name())).unwrap();
    }
    assert_eq!(run(&cluster, &["history", "archive"]).code, Some(0));
    let [(old_s, _), (new_s, _)] = spans(&cluster)[..] else { panic!("{:?}", spans(&cluster)) };
    for (at_s, expected) in [(old_s, "k=old"), (new_s, "k=new")] {
        run(&cluster, &["import", "--overwrite", "--as-of", &at_s.to_string(), "archive"]);
        assert_eq!(exported(&cluster), [expected]);
    }
}

fn flip(path: &Path, mut bytes: Vec<u8>, place: fn(usize) -> usize) {
    let place = place(bytes.len());
    bytes[place] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

#[test]
fn an_archive_of_format_1_is_restored() {
    let cluster = Cluster::of(1).brief_write_grace().start();
    let archive = root().join("crates/internal/transfer/tests/golden/archive-1");
    let finished = run(&cluster, &["import", "--as-of", "latest", archive.to_str().unwrap()]);
    assert_eq!(finished.code, Some(0), "{finished:?}");
    assert_eq!(exported(&cluster), ["alice=90", "bob=10", "kept=1"]);
}

#[test]
#[ignore = "slow"]
fn latest_is_not_restored_across_a_gap_unless_that_is_accepted() {
    // With W=1, one lost disk can have had the only copy of a write.
    let mut cluster = Cluster::of(2).field("w", 1).field("r", 2).brief_write_grace().start();
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    follower.stop();
    let before_gap_s = spans(&cluster)[0].1.to_string();

    cluster.node("n2").request("PUT", "/kv/unread?w=all", "1").expect_status(204);
    cluster.kill("n2");
    remove_folder(cluster.node("n2").data_dir());
    cluster.start("n2");
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, next_second());
    follower.stop();

    let import =
        |options: &[&str]| run(&cluster, &[&["import", "--dry-run", "archive"], options].concat());
    let stopped = import(&["--as-of", "latest"]);
    assert!(stopped.code == Some(1) && stopped.stderr.contains("archive-gap"), "{stopped:?}");
    assert_eq!(import(&["--as-of", "latest", "--accept", "archive-gap"]).code, Some(0));
    assert_eq!(import(&["--as-of", &before_gap_s]).code, Some(0));
}
