//! Archives whose files are missing, truncated, corrupt or of an earlier release.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use quorate_tests::{Cluster, copy_folder, remove_folder, root};

use super::{Follower, exported, next_second, run, spans, wait_for_archive};

#[test]
fn a_damaged_file_is_named_by_every_command_and_nothing_is_imported() {
    let cluster = Cluster::of(1).start();
    cluster.node("n1").put("old", "1").expect_status(204);
    let follower = Follower::start(&cluster);
    wait_for_archive(&cluster, 0);
    cluster.node("n1").put("new", "1").expect_status(204);
    let at_s = next_second();
    wait_for_archive(&cluster, at_s);
    follower.stop();
    cluster.node("n1").delete("old").expect_status(204);

    let (archive, copy) = (cluster.folder().join("archive"), cluster.folder().join("copy"));
    let mut names: Vec<_> = fs::read_dir(&archive)
        .unwrap()
        .map(|it| it.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert!(mode(&archive) == 0o700 && names.iter().all(|it| mode(&archive.join(it)) == 0o600));
    let (base, changes) = (&names[0], names[0].replace("base", "changes").replace(".jsonl", ""));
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
            &["import", "--dry-run", "--as-of", &at, "copy"],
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
    fs::remove_file(archive.join(&changes)).unwrap();
    let _follower = Follower::start(&cluster);
    wait_for_archive(&cluster, next_second());
    assert!(spans(&cluster).last().unwrap().0 > at_s);
}

fn flip(path: &Path, mut bytes: Vec<u8>, place: fn(usize) -> usize) {
    let place = place(bytes.len());
    bytes[place] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

#[test]
fn an_archive_of_format_1_is_restored() {
    let cluster = Cluster::of(1).start();
    let archive = root().join("crates/transfer/tests/golden/archive-1");
    let finished = run(&cluster, &["import", "--as-of", "latest", archive.to_str().unwrap()]);
    assert_eq!(finished.code, Some(0), "{finished:?}");
    assert_eq!(exported(&cluster), ["alice=90", "bob=10", "kept=1"]);
}
