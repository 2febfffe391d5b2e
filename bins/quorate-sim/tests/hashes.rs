//! Tests that a seed produces the same run in different processes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::process::{Child, Command, Output, Stdio};

fn hashes(seeds: usize) -> Child {
    Command::new(env!("CARGO_BIN_EXE_quorate-sim"))
        .args(["hashes", "--seeds", &format!("0..{seeds}")])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program was just built")
}

fn assert_same_hashes(seeds: usize) {
    let both = [hashes(seeds), hashes(seeds)].map(|child| {
        let Output { status, stdout, .. } = child.wait_with_output().unwrap();
        assert!(status.success());
        String::from_utf8(stdout).unwrap()
    });
    let [first, second] = both.each_ref().map(|text| text.lines().collect::<Vec<_>>());
    assert_eq!(first.len(), seeds);
    assert_eq!(first, second);
}

#[test]
fn a_seed_does_the_same_in_two_processes() {
    assert_same_hashes(10);
}

#[test]
#[ignore = "slow: `.ci/run full` runs it"]
fn many_seeds_do_the_same_in_two_processes() {
    assert_same_hashes(200);
}
