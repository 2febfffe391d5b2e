//! Rare schedules of updates that share a round.

use std::{assert_matches, time::Duration};

use quorate_node::{
    Command, Consistency, PeerRequest, ReadCommand, Reply, UpdateCommand, WriteCommand,
};

use super::{Scripted, moves_records, plain_keys};

/// An add joins a round after a newer write was acknowledged. Only the round's coordinator stores its record, and a read
/// that began earlier finds it there.
pub(crate) fn add_joins_after_a_write(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    // The first node coordinates the key's rounds, and the second would take over.
    let counter = plain_keys().find(|it| cluster.world.owners_of(it) == [0, 1, 2]).expect("a key");
    let key = || counter.clone();
    let add = |by| Command::Update(UpdateCommand::add(key(), by));

    // The second node does not hear of the rounds, so its write does not become one.
    cluster.part(&[0], &[1]);
    let first = submit(cluster, 0, add(100));
    cluster.reply_to(first);
    // The round waits for the promise that the third node has made.
    cluster.holds_back().responses = |from, to| (from, to) == (2, 0);
    let early = submit(cluster, 0, add(1));
    cluster.holds_back().base = |from, _, request| {
        from == 2 && (matches!(request, PeerRequest::Get { .. }) || moves_records(request))
    };
    let read = submit(cluster, 2, Command::Read(ReadCommand::new(key())));
    // An atomic write would leave a promise, which rejects the read's write-back anyway.
    let mut reset = WriteCommand::new(key(), Some("0".into()));
    reset.options.consistency = Some(Consistency::Plain);
    let reset = cluster.world.submit(1, Command::Write(reset));
    assert_matches!(cluster.reply_to(reset), Some(Reply::Written(_)));
    let late = submit(cluster, 0, add(1_000));
    cluster.holds_back().responses = |_, _| false;
    cluster.holds_back().tagged = |from, _, _| from == 0;
    cluster.world.run_for(Duration::from_millis(60));
    cluster.holds_back().base =
        |from, to, request| (from, to) == (2, 1) && matches!(request, PeerRequest::Get { .. });
    cluster.world.run_for(Duration::from_millis(60));
    cluster.world.holds_back = None;

    let found = match cluster.reply_to(read) {
        Some(Reply::Read(read)) => read.receipt.found.and_then(|record| record.value),
        other => panic!("the read fails: {other:?}"),
    };
    if found.is_some_and(|value| value == "1101") {
        cluster.world.breaks("[updates] a read undoes an acknowledged write".to_owned());
    }
    cluster.reply_to(early);
    cluster.reply_to(late);
}

/// Sends an atomic request, and gives it time to get as far as it can.
fn submit(cluster: &mut Scripted, node: usize, mut command: Command) -> u64 {
    let options = command.options_mut().expect("it is a client's command");
    options.consistency = Some(Consistency::Atomic);
    options.timeout = Some(Duration::from_secs(5));
    let request = cluster.world.submit(node, command);
    cluster.world.run_for(Duration::from_millis(30));
    request
}
