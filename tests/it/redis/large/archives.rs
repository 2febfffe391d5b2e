//! `backup --follow`, and the commands that read its archive.

use std::{fs, path::PathBuf};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use quorate_tests::{Cluster, PATIENCE, eventually, request_with};

use super::{add, cluster, content, contents, fill, lose_leaf, quorate, write_paged_list};
use crate::{
    archive::{Follower, next_second, wait_for_archive},
    redis::metric,
};

fn base_of(cluster: &Cluster) -> PathBuf {
    let files =
        fs::read_dir(cluster.folder().join("archive")).unwrap().map(|it| it.unwrap().path());
    files.into_iter().find(|it| it.to_str().unwrap().contains("/base-")).unwrap()
}

#[test]
#[ignore = "slow"]
fn each_second_is_restored_although_its_pages_have_been_deleted_and_a_base_imports_alone() {
    let source = cluster(1).brief_write_grace().start();
    let target = cluster(1).start();
    let mut redis = source.node("n1").redis();
    fill(&mut redis);
    let follower = Follower::start(&source);
    wait_for_archive(&source, 0);
    let original = contents(&mut redis);
    let first = next_second();

    // The later roots refer to pages of the base, and to new ones.
    add(&mut redis, "RPUSH list", 5_000..5_600);
    add(&mut redis, "HSET hash", 5_000..5_100);
    redis.expect(
        "LTRIM list 700 -1; RENAME set swap; RENAME zset set; RENAME swap zset; RPUSH paged x",
        ":201",
    );
    let changed = contents(&mut redis);
    let second = next_second();
    let before = metric(source.node("n1"), "quorate_collection_pages_deleted_total");
    redis.expect("DEL list hash set zset", ":4");
    redis.expect("DEL paged", ":1");
    let is_swept =
        || metric(source.node("n1"), "quorate_collection_pages_deleted_total") > before + 300;
    eventually("the pages are deleted", PATIENCE, is_swept);
    wait_for_archive(&source, next_second());
    follower.stop();

    let archive = source.folder().join("archive");
    let mut restored = target.node("n1").redis();
    quorate(&target, &format!("import {}", base_of(&source).display()), 0);
    assert_eq!(contents(&mut restored), original);
    for (at_s, expected) in [(second, changed), (first, original)] {
        quorate(&target, &format!("import --overwrite --as-of {at_s} {}", archive.display()), 0);
        assert_eq!(contents(&mut restored), expected);
    }
    restored.expect("DBSIZE", ":5");

    // Flushes are not versions, and the keys of trees are not shown.
    let history = quorate(&source, "history archive paged", 0).stdout;
    let history = Vec::from_iter(
        history.lines().map(|it| it.split('\t').take(3).skip(1).collect::<String>()),
    );
    assert_eq!(
        history,
        [
            "put(list of 200 elements, 200805 bytes)",
            "put(list of 201 elements, 200810 bytes)",
            "delete"
        ]
    );
    assert!(!quorate(&source, "history --json --prefix= archive", 0).stdout.contains("key_base64"));
}

#[test]
#[ignore = "slow"]
fn an_undo_restores_collections_alone_and_in_groups_and_keeps_later_changes() {
    let source = cluster(1).brief_write_grace().start();
    let mut redis = source.node("n1").redis();
    let follower = Follower::start(&source);
    fill(&mut redis);
    add(&mut redis, "RPUSH busy", 0..1_200);
    add(&mut redis, "RPUSH same", 0..1_200);
    wait_for_archive(&source, 0);
    let original = contents(&mut redis);
    let from = next_second();
    redis.expect(
        "DEL list; LSET paged 0 x; LPOP busy; RPUSH same x; RPOP same; RENAME set moved",
        "+OK",
    );
    redis.expect("MULTI; HSET hash f v; ZREM zset low; EXEC", "*2 :1 :1");
    let to = next_second();
    redis.expect("RPUSH busy later", ":1200");
    wait_for_archive(&source, to);
    assert!(quorate(&source, "backup --verify archive", 0).stdout.contains("restored 6 keys"));

    let undo = format!("undo --from {from} --to {to} --yes archive");
    let undone = quorate(&source, &undo, 1);
    let output = undone.stdout + &undone.stderr;
    assert!(
        output.contains("restored 5 keys and deleted 1; 0 already undone, 1 conflicts"),
        "{output}"
    );
    assert_eq!(contents(&mut redis), original);
    redis.expect("EXISTS moved", ":0");
    redis.expect("LINDEX busy -1", "$later");
    let repeated = quorate(&source, &undo, 1);
    assert!((repeated.stdout + &repeated.stderr).contains("6 already undone, 1 conflicts"));
    drop(follower);
}

#[test]
#[ignore = "slow"]
fn an_undo_restores_a_group_of_collections_that_are_too_large_only_together() {
    let source = cluster(1).brief_write_grace().start();
    let mut redis = source.node("n1").redis();
    let follower = Follower::start(&source);
    let keys = Vec::from_iter((0..12).map(|it| format!("list{it}")));
    keys.iter().for_each(|key| add(&mut redis, &format!("RPUSH {key}"), 0..750));
    wait_for_archive(&source, 0);
    let original = content(&mut redis, &keys[0]);
    let from = next_second();
    redis.expect(&format!("DEL {}", keys.join(" ")), ":12");
    let to = next_second();
    wait_for_archive(&source, to);
    quorate(&source, &format!("undo --from {from} --to {to} --yes archive"), 0);
    for key in &keys {
        assert_eq!(content(&mut redis, key), original, "{key}");
    }
    drop(follower);
}

#[test]
#[ignore = "slow"]
fn a_lost_page_fails_the_verification_of_an_archive_but_not_its_other_keys() {
    let mut source = cluster(1).brief_write_grace().start();
    let target = cluster(1).start();
    write_paged_list(&source, "queue");
    lose_leaf(&mut source);
    source.node("n1").redis().expect("SET other 1", "+OK");
    let follower = Follower::start(&source);
    wait_for_archive(&source, 0);
    follower.stop();
    assert!(quorate(&source, "backup --verify archive", 1).stderr.contains("missing from: queue"));
    let restore = format!("import --as-of latest {}", source.folder().join("archive").display());
    assert!(quorate(&target, &restore, 1).stderr.contains("missing from: queue"));
    let mut redis = target.node("n1").redis();
    redis.expect("GET other", "$1");
    assert!((1_480..1_500).contains(&content(&mut redis, "queue").1));
}

#[test]
#[ignore = "slow"]
fn a_page_that_the_latest_base_lacks_is_restored_from_an_earlier_one() {
    let mut source = cluster(1).brief_write_grace().start();
    let target = cluster(1).start();
    let archive = source.folder().join("archive");
    let earlier = source.folder().join("earlier");
    let write_archive = |source: &Cluster| {
        let follower = Follower::start(source);
        wait_for_archive(source, next_second());
        follower.stop();
    };
    write_paged_list(&source, "queue");
    let original = content(&mut source.node("n1").redis(), "queue");
    write_archive(&source);
    // A follower in an empty directory exports a new base.
    fs::rename(&archive, &earlier).unwrap();
    lose_leaf(&mut source);
    let files = Vec::from_iter(fs::read_dir(earlier).unwrap().map(Result::unwrap));
    let number = |file: &fs::DirEntry| {
        file.file_name().to_str()?.split(['-', '.']).nth(1)?.parse::<u64>().ok()
    };
    let last = files.iter().filter_map(number).max().unwrap();
    eventually("new files get higher numbers", PATIENCE, || next_second() > last + 1);
    write_archive(&source);
    for file in files {
        fs::rename(file.path(), archive.join(file.file_name())).unwrap();
    }

    quorate(
        &target,
        &format!("import --as-of latest --accept archive-gap {}", archive.display()),
        0,
    );
    assert_eq!(content(&mut target.node("n1").redis(), "queue"), original);
}

#[test]
fn a_follower_with_an_earlier_archive_format_is_rejected() {
    let source = cluster(1).start();
    let node = source.node("n1");
    // A request for the records from the beginning; see "Messages of a follower" in `docs/format.md`.
    let status = |headers: &[&str]| {
        let request = BASE64_URL_SAFE_NO_PAD.encode([&[1, 1][..], &[0; 25]].concat());
        request_with(node.addr(), "POST", &format!("/admin/log?request={request}"), headers, b"")
            .unwrap()
            .status
    };
    assert_eq!(status(&[]), 403);
    assert_eq!(status(&["Quorate-Archive-Format: 1"]), 403);
    assert_eq!(status(&["Quorate-Archive-Format: 1000"]), 200);
}
