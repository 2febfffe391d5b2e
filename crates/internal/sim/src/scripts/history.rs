//! Rare schedules in which a follower could list a second although it lacks a write, or a part of a transaction.

use std::{assert_matches, time::Duration};

use quorate_node::{Command, PeerRequest, ReadCommand, Reply, WriteCommand};
use quorate_record::Key;

use super::{
    Scripted, moves_records, plain_keys,
    transactions::{begin, commit_without_late_unlock, hold, is_for, put, transaction},
};
use crate::{Loss, actors::Actor, cost::atomic};

/// Longer than the write grace period, a whole second and a few passes.
const SETTLED_MS: u64 = 8_000;

/// A write reaches its owners long after it got its version.
pub(crate) fn write_arrives_after_the_floor(cluster: &mut Scripted) {
    let key = begin_following(cluster, 4);
    hold(cluster, |_, _, request| moves_records(request));
    let request = cluster.world.submit(3, write(&key, 1, false));
    cluster.wait_ms(SETTLED_MS);
    cluster.world.holds_back = None;
    if cluster.reply_to(request).is_none() {
        cluster.execute(3, write(&key, 1, false)).expect("the write succeeds");
    }
    let acked_ms = cluster.world.true_ms();
    check_kept(cluster, &key, acked_ms);
}

/// One copy of a write is lost with a disk, and the other one is on a node that cannot be read.
pub(crate) fn unread_node_has_the_last_copy(cluster: &mut Scripted) {
    let key = begin_following(cluster, 3);
    cluster.actors.archiving.set_unreachable(&[0, 1]);
    cluster.wait_ms(500);
    hold(cluster, |_, to, request| to == 2 && moves_records(request));
    let acked_ms = acknowledge(cluster, write(&key, 1, false));
    hold(cluster, |_, _, request| moves_records(request));
    cluster.lose_disk(1);
    cluster.actors.archiving.set_unreachable(&[0]);
    cluster.wait_ms(SETTLED_MS);
    check_kept(cluster, &key, acked_ms);
}

/// A write has one copy on a node that cannot be read. The other one is a hint, which is delivered between the reads of one pass.
pub(crate) fn hint_moves_during_a_pass(cluster: &mut Scripted) {
    let key = begin_following(cluster, 4);
    cluster.actors.archiving.set_unreachable(&[0]);
    cluster.part(&[0], &[1, 2]);
    cluster.wait_ms(3_000);
    hold(cluster, |_, to, request| to != 3 && moves_records(request));
    let acked_ms = acknowledge(cluster, write(&key, 1, true));
    cluster.wait_ms(SETTLED_MS);
    cluster.actors.archiving.set_delay(3, Duration::from_secs(20));
    cluster.wait_ms(600);
    cluster.world.holds_back = None;
    cluster.actors.archiving.set_delay(3, Duration::ZERO);
    cluster.wait_ms(21_000);
    check_kept(cluster, &key, acked_ms);
}

/// A follower starts while a committed transaction has released only one of its locks.
pub(crate) fn lock_precedes_the_follower(cluster: &mut Scripted) {
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    hold(cluster, |_, _, request| is_for(request, b"late"));
    cluster.actors.archiving.begin_script(&mut cluster.world);
    cluster.wait_ms(2 * SETTLED_MS);
    let found = finish(cluster, [&keys.early, &keys.late]);
    if found.iter().any(|(_, found)| *found != [true; 2]) {
        cluster.world.breaks("[restored] a second has a part of a transaction".to_owned());
    }
}

/// Only the node of a transaction stores its commit, and the others abort it.
pub(crate) fn commit_is_stored_in_vain(cluster: &mut Scripted) {
    let keys = begin(cluster);
    follow(cluster);
    cluster.execute(0, transaction([put(&keys.other)]));
    hold(cluster, |from, to, request| {
        let is_first_phase = matches!(request, PeerRequest::Prepare(_));
        let is_for_journal = is_for(request, b"\xff");
        (from == 0 && is_for_journal && !is_first_phase)
            || (to == 0 && (is_for_journal || moves_records(request)))
    });
    cluster.world.submit(0, transaction([put(&keys.early), put(&keys.late)]));
    cluster.wait_ms(600);
    cluster.world.end(0, Loss::Process);
    cluster.wait_ms(600);
    for key in [&keys.early, &keys.late] {
        cluster.execute(keys.bystanders[0], atomic(Command::Read(ReadCommand::new(key.clone()))));
    }
    let aborted_ms = cluster.world.true_ms();
    cluster.world.start_all([0]);
    let found = finish(cluster, [&keys.early, &keys.late]);
    if found.iter().any(|(at_ms, found)| *at_ms <= aborted_ms && *found != [false; 2]) {
        cluster.world.breaks("[restored] a second has an attempt that was aborted".to_owned());
    }
}

/// A key is overwritten until compaction has work, while no log can be read.
pub(crate) fn logs_are_due_for_compaction(cluster: &mut Scripted) {
    let key = begin_following(cluster, 3);
    cluster.actors.archiving.set_unreachable(&[0, 1, 2]);
    cluster.wait_ms(500);
    let acked_ms = acknowledge(cluster, write(&key, 1, false));
    for _ in 0..100 {
        cluster.execute(0, write(&key, 8 << 10, false));
        (0..3).for_each(|node| cluster.world.keep_house(node, true));
        cluster.wait_ms(50);
    }
    check_kept(cluster, &key, acked_ms);
}

/// Starts a cluster and its follower. Returns a key of the first three nodes.
fn begin_following(cluster: &mut Scripted, members: usize) -> Key {
    cluster.begin(members, 0);
    follow(cluster);
    plain_keys().find(|key| !cluster.world.owners_of(key).contains(&3)).expect("there is one")
}

pub(super) fn follow(cluster: &mut Scripted) {
    cluster.actors.archiving.begin_script(&mut cluster.world);
    catch_up(cluster);
}

pub(super) fn catch_up(cluster: &mut Scripted) {
    let now_ms = cluster.world.true_ms();
    for _ in 0..60 {
        if cluster.actors.archiving.has_reached(now_ms + 1_000) {
            return;
        }
        cluster.wait_ms(1_000);
    }
    cluster.world.breaks("[followed] the archive does not catch up".to_owned());
}

/// Ends all faults, and then the follower. Returns what it has restored.
fn finish<const N: usize>(cluster: &mut Scripted, keys: [&Key; N]) -> Vec<(u64, [bool; N])> {
    cluster.world.holds_back = None;
    cluster.world.join_all();
    cluster.actors.archiving.set_unreachable(&[]);
    catch_up(cluster);
    cluster.actors.archiving.stop();
    cluster.actors.archiving.found(keys)
}

pub(super) fn check_kept(cluster: &mut Scripted, key: &Key, acked_ms: u64) {
    if finish(cluster, [key]).iter().any(|(at_ms, [is_found])| *at_ms > acked_ms && !is_found) {
        cluster.world.breaks("[restored] a second lacks a write that was acknowledged".to_owned());
    }
}

pub(super) fn write(key: &Key, bytes: usize, is_sloppy: bool) -> Command {
    let mut write = WriteCommand::new(key.clone(), Some(vec![b'1'; bytes].into()));
    write.options.sloppy = Some(is_sloppy);
    write.options.timeout = Some(Duration::from_secs(20));
    Command::Write(write)
}

/// Writes through the first node, and returns the time of the reply.
pub(super) fn acknowledge(cluster: &mut Scripted, write: Command) -> u64 {
    assert_matches!(cluster.execute(0, write), Some(Reply::Written(_)), "the write fails");
    cluster.world.true_ms()
}
