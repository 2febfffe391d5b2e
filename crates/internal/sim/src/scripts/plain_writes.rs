//! Keys that get only unconditional atomic writes after an update.

#[cfg(test)]
use std::assert_matches;

use quorate_node::{Command, Reply, UpdateCommand, WriteCommand};
use quorate_record::Key;

use super::Scripted;
use crate::cost::atomic;

const NODES: usize = 5;

/// Every node always has two writes of the key open.
#[cfg(test)]
pub(crate) fn hot_key_leaves_its_rounds(cluster: &mut Scripted) {
    leave_rounds(cluster, |cluster| {
        let until = cluster.world.now() + std::time::Duration::from_secs(1);
        let mut open: Vec<_> = (0..2 * NODES).map(|it| (it % NODES, None)).collect();
        while cluster.world.now() < until {
            for (node, request) in &mut open {
                let result = request.map(|it| cluster.world.take_result(it));
                if let Some(Some(result)) = &result {
                    assert_matches!(result.reply, Ok(Reply::Written(_)), "{result:?}");
                }
                if !matches!(result, Some(None)) {
                    *request = Some(cluster.world.submit(*node, set()));
                }
            }
            cluster.world.step();
        }
        cluster.world.run_until_answered();
    });
}

/// The nodes write in turn, and each promise has lapsed before the next write.
#[cfg(test)]
pub(crate) fn slow_key_leaves_its_rounds(cluster: &mut Scripted) {
    leave_rounds(cluster, |cluster| {
        for node in 0..NODES {
            // The first write of an idle node would run in a round, because it has to wait for the clock ceiling.
            cluster.execute(node, Command::Write(WriteCommand::new(key(1), None)));
            assert_matches!(cluster.execute(node, set()), Some(Reply::Written(_)));
            cluster.wait_ms(1_200);
        }
    });
}

/// The reply to an add is lost, and plain writes follow it before it is retried.
pub(crate) fn result_outlasts_plain_writes(cluster: &mut Scripted) {
    cluster.begin(NODES, 0);
    let key = (0..).map(key).find(|it| cluster.world.owners_of(it) == [0, 1, 2]);
    let key = key.expect("the ring has all orders");
    cluster.execute(0, add(key.clone()));
    cluster.wait_ms(20);
    cluster.holds_back().responses = |from, to| (from, to) == (0, 2);
    let request = cluster.world.submit(2, add(key.clone()));
    cluster.wait_ms(15);
    for _ in 0..3 {
        cluster.execute(0, write(key.clone()));
    }
    let reply = cluster.reply_to(request);
    if !matches!(reply, Some(Reply::Updated(_))) {
        cluster.world.breaks(format!("[available] an add ends with {reply:?}"));
    }
}

/// Updates a key, and checks that `load` soon runs without rounds.
#[cfg(test)]
fn leave_rounds(cluster: &mut Scripted, load: fn(&mut Scripted)) {
    let in_rounds = |cluster: &Scripted| -> u64 {
        let nodes = (0..NODES).filter_map(|it| cluster.world.node(it));
        nodes.map(|it| it.round_counters().operations).sum()
    };
    cluster.begin(NODES, 0);
    cluster.execute(0, add(key(0)));
    let until = cluster.world.now() + std::time::Duration::from_secs(8);
    while cluster.world.now() < until {
        load(cluster);
    }
    let before = in_rounds(cluster);
    assert!(before > 1, "the first writes join rounds");
    load(cluster);
    assert_eq!(in_rounds(cluster), before);
}

fn key(number: usize) -> Key {
    Key::new(format!("set{number}")).expect("a short key")
}

#[cfg(test)]
fn set() -> Command {
    write(key(0))
}

fn write(key: Key) -> Command {
    atomic(Command::Write(WriteCommand::new(key, Some("7".into()))))
}

fn add(key: Key) -> Command {
    Command::Update(UpdateCommand::add(key, 1))
}
