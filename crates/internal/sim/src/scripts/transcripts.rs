//! Checks the message transcripts in `docs/design/rounds.md` against the nodes.

use std::time::Duration;

use quorate_node::{Command, UpdateCommand, WriteCommand};
use quorate_record::Key;

use crate::{
    World,
    cost::{atomic, quiet_world},
};

const CHAPTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/design/rounds.md");
const MS: Duration = Duration::from_millis(1);

/// How a transcript names the messages and replies whose line in the log has this text. It omits all others.
const NAMES: [(&str, &str); 17] = [
    ("Add(1)", "INCR"),
    ("consistency=Atomic", "SET"),
    ("and promise", "store the record, and promise the next round"),
    ("unless taken", "promise, unless another node uses the key"),
    (" promise ", "promise"),
    (" put ", "store the record"),
    (" announce ", "announce"),
    (" ping", "ping"),
    ("Forwarded(Decided", "result"),
    ("Updated(", "result"),
    ("Known { has_promised: true }", "promised"),
    (" promised", "promised"),
    ("Promised(", "promised"),
    ("Taken(", "taken"),
    ("Contended", "contended"),
    (" below ", "too low"),
    (" stored", "stored"),
];

/// Three nodes, and a key that they own in the order of their names.
fn cluster() -> (World, Key) {
    let mut world = quiet_world(3, false);
    let mut keys = (0..).map(|number| Key::new(format!("k{number}")).expect("a short key"));
    let key = keys.find(|it| world.owners_of(it) == [0, 1, 2]).expect("the ring has all orders");
    // The first write of a node waits for its clock ceiling.
    for node in 0..3 {
        let other = Key::new("other").expect("a short key");
        world.submit(node, Command::Write(WriteCommand::new(other, Some("1".into()))));
    }
    world.run_for(50 * MS);
    (world, key)
}

fn add(world: &mut World, node: usize, key: &Key) {
    world.submit(node, Command::Update(UpdateCommand::add(key.clone(), 1)));
}

/// Runs until all commands have their replies, and compares the messages since the log began with the chapter.
fn check(mut world: World) {
    world.run_until_answered();
    let step = |line: &String| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let name = if line.contains("ForwardWithTicket") {
            "forward"
        } else {
            NAMES.iter().find(|(text, _)| line.contains(text))?.1
        };
        let (from, to) = match words[1..4] {
            [from, "→", to] | [to, "←", from] => (from, to),
            _ => return None,
        };
        Some(format!("{:<16}{name}\n", format!("{from} → {to}")))
    };
    let transcript: String = world.trace().lines().iter().filter_map(step).collect();
    let chapter = std::fs::read_to_string(CHAPTER).expect("the manual is in the workspace");
    assert!(chapter.contains(&format!("```text\n{transcript}```")), "it is now:\n{transcript}");
}

#[test]
fn two_nodes_race() {
    let (mut world, key) = cluster();
    world.keep_log();
    add(&mut world, 0, &key);
    world.run_for(MS / 4);
    add(&mut world, 1, &key);
    check(world);
}

#[test]
fn an_operation_is_taken_back() {
    let (mut world, key) = cluster();
    add(&mut world, 0, &key);
    world.run_for(20 * MS);
    world.keep_log();
    add(&mut world, 2, &key);
    // The coordinator hangs once it has sent its record.
    world.run_for(7 * MS / 2);
    world.pause(0, 1_000 * MS);
    check(world);
}

#[test]
fn a_set_meets_a_round() {
    let (mut world, key) = cluster();
    world.keep_log();
    add(&mut world, 0, &key);
    world.run_for(MS / 4);
    world.submit(2, atomic(Command::Write(WriteCommand::new(key, Some("0".into())))));
    check(world);
}
