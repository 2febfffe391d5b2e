//! Schedules in which one of three hosts with two nodes each fails after sloppy writes (`docs/design/hosts.md`).

use std::time::Duration;

use quorate_layout::{ChangeError, Grouping, Suspension};
use quorate_node::Operation;
use quorate_record::Key;

use super::{
    Acks, Scripted,
    history::{acknowledge, catch_up, check_kept, follow, write},
    plain_keys,
};
use crate::{Loss, name};

const HOST: [usize; 2] = [2, 5];
const OTHERS: [usize; 4] = [0, 1, 3, 4];

/// The host is cut off while both sides take writes. It is then suspended and returns, all within one chain of the archive.
pub(crate) fn host_is_suspended_and_returns(cluster: &mut Scripted) {
    begin(cluster, true);
    follow(cluster);
    cut_off_and_stop(cluster);
    let (key, acked_ms) = write_and_archive(cluster);
    assert_eq!(cluster.propose_suspension(HOST[0]), Ok(()));
    wait_for_seal(cluster);
    catch_up(cluster);
    restart(cluster);
    check_kept(cluster, &key, acked_ms);
}

/// A follower starts and takes its base while the host is down. The host returns without its disks.
pub(crate) fn archive_begins_without_a_host(cluster: &mut Scripted) {
    begin(cluster, true);
    cut_off_and_stop(cluster);
    follow(cluster);
    let (key, acked_ms) = write_and_archive(cluster);
    HOST.into_iter().for_each(|node| cluster.world.lose_disk(node));
    restart(cluster);
    check_kept(cluster, &key, acked_ms);
}

/// Before the groups are adopted, the host acknowledges writes by itself. Afterward it is suspended automatically.
pub(crate) fn host_has_both_copies_before_groups(cluster: &mut Scripted) {
    cluster.world.config.suspend_after = Some(Duration::from_secs(10));
    begin(cluster, false);
    assert!(write_while_cut_off(cluster) > 0);
    cluster.world.join_all();
    let before = &cluster.world.epoch(0).before;
    let after = before.regrouped(before, &Grouping::On([].into())).expect("the zones are equal");
    cluster.change(0, after, None);
    cluster.wait_for_epoch(0, 2);
    stop(cluster, &HOST);
    cluster.wait_ms(10_000);
    wait_for_seal(cluster);
    restart(cluster);
}

/// Two nodes of different hosts can have both copies of a write, even if they are in different groups.
pub(crate) fn nodes_of_two_hosts_are_absent(cluster: &mut Scripted) {
    begin(cluster, true);
    stop(cluster, &[2, 4]);
    assert_eq!(cluster.propose_suspension(2), Err(ChangeError::Recovering(vec![name(4)])));
    cluster.world.start_all([2, 4]);
}

/// Two owners of a group are down, and the other nodes of their hosts stand in.
pub(crate) fn fallbacks_stand_in_on_their_hosts(cluster: &mut Scripted) {
    begin(cluster, true);
    stop(cluster, &[1, 2]);
    assert_eq!(write_sloppily(cluster, 0, plain_keys()), 12);
    cluster.world.start_all([1, 2]);
}

fn begin(cluster: &mut Scripted, has_groups: bool) {
    cluster.world.has_hosts = true;
    cluster.world.founds_with_groups = has_groups;
    cluster.begin(6, 0);
}

/// Writes the first twelve keys, and returns the number of writes that have succeeded.
fn write_sloppily(cluster: &mut Scripted, node: usize, keys: impl Iterator<Item = Key>) -> u64 {
    let before = cluster.actors.plain.told.succeeded;
    for key in keys.take(12) {
        let put = Operation::Put("value".into());
        cluster.actors.plain.submit(&mut cluster.world, node, key, put, Acks::Sloppy);
    }
    cluster.wait_ms(2_500);
    cluster.actors.plain.told.succeeded - before
}

fn write_while_cut_off(cluster: &mut Scripted) -> u64 {
    cluster.part(&HOST, &OTHERS);
    cluster.wait_ms(3_000);
    write_sloppily(cluster, HOST[0], plain_keys())
}

fn cut_off_and_stop(cluster: &mut Scripted) {
    assert_eq!(write_while_cut_off(cluster), 0, "both copies are on one host");
    assert_eq!(write_sloppily(cluster, 0, plain_keys().skip(12)), 12);
    stop(cluster, &HOST);
    cluster.world.join_all();
}

/// Writes a key, and waits until that second can be restored. Returns the key and the time of the reply.
fn write_and_archive(cluster: &mut Scripted) -> (Key, u64) {
    let key = Key::new("plain").expect("a short key");
    let acked_ms = acknowledge(cluster, write(&key, 1, true));
    catch_up(cluster);
    (key, acked_ms)
}

fn stop(cluster: &mut Scripted, nodes: &[usize]) {
    nodes.iter().for_each(|node| cluster.world.end(*node, Loss::Process));
    cluster.wait_ms(1_000);
}

fn wait_for_seal(cluster: &mut Scripted) {
    run_until(cluster, |it, node| it.world.suspension(node) == Some(Suspension::Sealed));
}

fn restart(cluster: &mut Scripted) {
    cluster.world.start_all(HOST);
    run_until(cluster, |it, node| {
        !it.world.is_suspended(node) && it.world.votes_in_latest_epoch(node)
    });
}

/// Runs the world and the follower until a condition holds for all nodes of the host.
#[track_caller]
fn run_until(cluster: &mut Scripted, holds: fn(&Scripted, usize) -> bool) {
    let until = cluster.world.now() + Duration::from_secs(20);
    while !HOST.iter().all(|node| holds(cluster, *node)) {
        assert!(cluster.world.now() < until, "not in time");
        cluster.wait_ms(100);
    }
}
