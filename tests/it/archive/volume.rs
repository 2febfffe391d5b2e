//! A follower whose volume fills up or disappears.

use std::{
    fs::{self, File},
    io::Write,
    process::{Command, Stdio},
};

use quorate_tests::{Cluster, eventually, program};

use super::{ARCHIVED_WITHIN, Follower, next_second, run, spans, wait_for_archive};
use crate::full_disk::SmallDisk;

#[test]
#[ignore = "slow"]
fn a_follower_waits_for_its_volume_and_loses_no_second() {
    let Ok(disk) = SmallDisk::mount(1).inspect_err(|why| eprintln!("skipped: {why}")) else {
        return;
    };
    let cluster = Cluster::of(1).brief_write_grace().start();
    let place = cluster.folder().join("archive");
    let log = cluster.folder().join("follower.log");
    let mount = |program: &str, args: &[&str]| {
        assert!(Command::new(program).args(args).arg(&place).status().unwrap().success());
    };
    let attach = || mount("mount", &["--bind", disk.path().to_str().unwrap()]);
    let wait_for_log = |text: &str| {
        eventually(text, ARCHIVED_WITHIN, || fs::read_to_string(&log).unwrap().contains(text));
    };
    fs::create_dir(&place).unwrap();
    attach();
    let mut command = Command::new(program());
    command
        .args(["backup", "--follow", "archive"])
        .current_dir(cluster.folder())
        .stdin(Stdio::null());
    let follower = Follower(command.stderr(File::create(&log).unwrap()).spawn().unwrap());
    wait_for_archive(&cluster, 0);

    let filler = place.join("filler");
    assert!(File::create(&filler).unwrap().write_all(&[0; 2 << 20]).is_err());
    cluster.node("n1").put("k", "while full").expect_status(204);
    wait_for_log("No space left");
    fs::remove_file(filler).unwrap();
    wait_for_archive(&cluster, next_second());

    mount("umount", &["--lazy"]);
    cluster.node("n1").put("k", "while unmounted").expect_status(204);
    wait_for_log("no longer mounted");
    assert_eq!(fs::read_dir(&place).unwrap().count(), 0);
    attach();
    wait_for_archive(&cluster, next_second());
    follower.stop();
    let history = run(&cluster, &["history", "archive", "k"]);
    let spans = spans(&cluster);
    mount("umount", &["--lazy"]);
    assert_eq!(
        (history.code, history.stdout.lines().count(), spans.len()),
        (Some(0), 2, 1),
        "{history:?}"
    );
}
