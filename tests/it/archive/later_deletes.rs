//! Deletes that clients make while `quorate undo` runs.

use std::{
    io::Read,
    process::{Command, Stdio},
};

use quorate_tests::{Cluster, eventually, program};
use serde_json::{Value, json};

use super::{ARCHIVED_WITHIN, Follower, next_second, wait_for_archive};

#[test]
fn undo_keeps_the_deletes_that_clients_make_while_it_runs() {
    let cluster = Cluster::of(1).redis().brief_write_grace().start();
    let _follower = Follower::start(&cluster);
    let node = cluster.node("n1");
    // The lines of one step, which has 128 keys, do not fit into a pipe.
    let singles: Vec<_> = (0..131).map(|it| format!("{it:01000}")).collect();
    singles.iter().for_each(|key| _ = node.put(key, "good").expect_status(204));
    node.redis().expect("MSET grouped good partner good", "+OK");
    wait_for_archive(&cluster, 0);
    let from = next_second().to_string();
    singles.iter().for_each(|key| _ = node.delete(key).expect_status(204));
    node.redis().expect("DEL grouped partner", ":2");
    let to = next_second().to_string();
    wait_for_archive(&cluster, next_second());

    let mut undo = Command::new(program())
        .args(["undo", "--json", "--yes", "--from", &from, "--to", &to, "archive"])
        .current_dir(cluster.folder())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The command now blocks after its first step.
    undo.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let (restored, waiting): (Vec<_>, Vec<_>) =
        singles.iter().map(String::as_str).partition(|key| node.get(key).status == 200);
    let [purged, recent, untouched] = waiting[..] else { panic!("{} keys wait", waiting.len()) };
    node.put(purged, "later").expect_status(204);
    for key in [purged, "grouped", restored[0]] {
        node.delete(key).expect_status(204);
    }
    eventually("the tombstones are purged", ARCHIVED_WITHIN, || {
        [purged, "grouped"].into_iter().all(|key| node.held(key).is_none())
    });
    node.delete(recent).expect_status(204);

    let output = undo.wait_with_output().unwrap();
    let lines = String::from_utf8(output.stdout).unwrap();
    let last: Value = serde_json::from_str(lines.lines().last().unwrap()).unwrap();
    let totals = json!({"restored": 130, "deleted": 0, "unchanged": 0, "conflicts": 3});
    assert_eq!((output.status.code(), &last["totals"]), (Some(1), &totals));
    let keys = [purged, recent, "grouped", restored[0], untouched, "partner"];
    assert_eq!(keys.map(|key| node.get(key).status), [404, 404, 404, 404, 200, 200]);
}
