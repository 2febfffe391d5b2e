//! Rare schedules of votes on epochs, and of responses that a node forgets when it loses its disk.

use std::time::Duration;

use quorate_node::Operation;

use super::{Acks, Scripted, is_accept, moves_records, plain_keys};
use crate::{Loss, layout};

/// Two of three voters decide an epoch. One of them loses its disk, and then reaches only the third.
pub(crate) fn voter_forgets_a_decision(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.part(&[2], &[0, 1]);
    cluster.change_weight(0);
    cluster.wait_for_epoch(0, 1);
    cluster.world.join_all();
    cluster.part(&[0], &[1, 2]);
    cluster.lose_disk(1);
    cluster.wait_ms(1_000);
    cluster.change_weight(2);
    cluster.wait_ms(3_000);
}

/// One of five voters accepts a proposal and then loses its disk, before the vote that would complete a majority
/// arrives.
pub(crate) fn voter_forgets_an_open_vote(cluster: &mut Scripted) {
    let forgetful = 2;
    let late = 3;
    let proposer = 4;
    cluster.begin(5, 0);
    cluster.part(&[proposer], &[0, 1]);
    cluster.world.hold_up(forgetful, proposer, Duration::from_millis(100));
    cluster.change_weight(proposer);
    cluster.wait_ms(50);
    cluster.holds_back().tagged = |from, to, request| (from, to) == (4, 3) && is_accept(request);
    cluster.wait_ms(150);
    cluster.part(&[proposer], &[forgetful]);
    cluster.lose_disk(forgetful);
    cluster.wait_ms(1_200);
    cluster.part(&[late], &[0, 1, forgetful]);
    cluster.world.holds_back = None;
    cluster.wait_ms(300);
    cluster.change_weight(0);
    cluster.wait_ms(3_000);
}

/// While a lost node is replaced, one of the two remaining voters loses its disk.
pub(crate) fn second_disk_is_lost(cluster: &mut Scripted) {
    cluster.begin(3, 1);
    replace_a_node_and_lose_a_disk(cluster);
}

pub(super) fn replace_a_node_and_lose_a_disk(cluster: &mut Scripted) {
    cluster.world.end(2, Loss::Process);
    cluster.change(0, layout([0, 1, 3], 3), Some(2));
    cluster.wait_for_epoch(1, 1);
    cluster.lose_disk(1);
}

/// A vote on an epoch stays undecided while a tombstone is due to be purged.
pub(crate) fn purge_during_a_vote(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.submit(0, Operation::Delete);
    cluster.holds_back().tagged = |_, _, request| is_accept(request);
    cluster.change_weight(0);
    cluster.wait_ms(5_000);
    cluster.world.holds_back = None;
    cluster.wait_for_epoch(0, 1);
}

/// An owner acknowledges a write, loses its disk and is rebuilt from its peers, all before the write gets its second
/// ack.
pub(crate) fn owner_forgets_an_ack(cluster: &mut Scripted) {
    cluster.begin(4, 0);
    let key = plain_keys().find(|key| !cluster.world.owners_of(key).contains(&3));
    let key = key.expect("the fourth node does not own all keys");
    cluster.holds_back().base = |from, to, request| from == 3 && to != 1 && moves_records(request);
    cluster.actors.plain.submit(
        &mut cluster.world,
        3,
        key,
        Operation::Put("value".into()),
        Acks::Strict,
    );
    cluster.wait_ms(50);
    cluster.holds_back().base = |from, _, request| from == 3 && moves_records(request);
    cluster.lose_disk(1);
    cluster.wait_until("the owner is filled", |world| world.counts(1));
    cluster.holds_back().base = |from, to, request| (from, to) != (3, 0) && moves_records(request);
    cluster.wait_ms(100);
}
