//! Rare schedules of conditional writes. The first three nodes own the key.

use quorate_node::{Operation, PeerRequest};
use quorate_record::Key;

use super::{Scripted, moves_records, votes};
use crate::{Loss, World, actors::swaps::Swaps, layout};

#[derive(Clone, Copy, PartialEq)]
enum Atomic {
    Read,
    Write,
    WriteIfUnchanged,
}

/// An atomic read finds a value that only a minority has, while a greater version is promised to a coordinator that has
/// crashed.
pub(crate) fn read_meets_an_open_promise(cluster: &mut Scripted) {
    promise_above_a_half_written_value(cluster);
    cluster.world.end(3, Loss::Process);
    cluster.world.start_all([3]);
    cluster.holds_back().base = |_, _, request| moves_records(request) && !is_write(request);
    let succeeded = cluster.actors.workload.told.succeeded;
    submit(cluster, 2, Atomic::Read);
    if cluster.actors.workload.told.succeeded == succeeded {
        cluster.world.breaks("[unblocked] a promise keeps a key from being read".to_owned());
    }
}

/// An owner loses its disk between promising a version and receiving the write. It is rebuilt from the one owner that
/// has an older, partially replicated value.
pub(crate) fn promise_is_lost_with_a_disk(cluster: &mut Scripted) {
    promise_above_a_half_written_value(cluster);
    cluster.holds_back().base = |from, _, request| from != 1 && moves_records(request);
    cluster.lose_disk(1);
    cluster.wait_ms(500);
    cluster.part(&[0], &[1, 2]);
    submit(cluster, 2, Atomic::Read);
    cluster.world.join_all();
    read_in_the_end(cluster);
}

/// An owner loses a promise with its disk. It copies an older, partially replicated value before it learns of that promise again.
pub(crate) fn record_is_copied_before_the_promise(cluster: &mut Scripted) {
    promise_above_a_half_written_value(cluster);
    cluster.holds_back().base = |from, _, request| from != 1 && moves_records(request);
    let before = std::mem::replace(&mut cluster.holds_back().tagged, |from, to, _| {
        matches!((from, to), (3, 2) | (1, 0))
    });
    cluster.lose_disk(1);
    cluster.wait_until("the value is copied", |world| world.record(1, &key(world)).is_some());
    cluster.holds_back().tagged = before;
    cluster.wait_ms(500);
    cluster.part(&[0], &[1, 2]);
    submit(cluster, 2, Atomic::Read);
    cluster.world.join_all();
    read_in_the_end(cluster);
}

/// An atomic read writes back a partially replicated value. The write-back arrives after a promise of a greater version
/// has been fulfilled and removed from the promise table.
pub(crate) fn write_back_is_late(cluster: &mut Scripted) {
    promise_above_a_half_written_value(cluster);
    cluster.holds_back().tagged = |_, _, request| matches!(request, PeerRequest::WriteBack { .. });
    submit(cluster, 2, Atomic::Read);
    cluster.holds_back().base =
        |from, _, request| from == 2 && matches!(request, PeerRequest::Get { .. });
    // Write floors rise while there is a tombstone to purge.
    cluster.submit(0, Operation::Delete);
    cluster.wait_ms(8_000);
    cluster.holds_back().tagged = |_, _, _| false;
    cluster.wait_ms(100);
    read_in_the_end(cluster);
}

/// A promise of a version above the current value stays unresolved, and then only one of the old owners still counts
/// toward quorums.
pub(crate) fn promise_outlasts_two_owners(cluster: &mut Scripted) {
    cluster.begin(3, 1);
    submit(cluster, 2, Atomic::Write);
    cluster.holds_back().base = |_, _, request| is_write(request);
    submit(cluster, 2, Atomic::WriteIfUnchanged);
    votes::replace_a_node_and_lose_a_disk(cluster);
}

/// The second phase of a conditional write reaches only the new owners, and the layout change is aborted.
pub(crate) fn earlier_owners_miss_the_write(cluster: &mut Scripted) {
    cluster.begin(3, 3);
    cluster.holds_back().base = |_, to, request| to < 3 && moves_records(request);
    cluster.change(0, layout(3..6, 3), None);
    cluster.wait_ms(100);
    submit(cluster, 3, Atomic::WriteIfUnchanged);
    assert!(cluster.world.abort_layout_change(0));
    cluster.wait_ms(200);
}

/// The second phase of a conditional write reaches only the old owners, just before the layout change completes.
pub(crate) fn later_owners_miss_the_write(cluster: &mut Scripted) {
    cluster.begin(3, 3);
    cluster.change(0, layout(3..6, 3), None);
    cluster.wait_ms(200);
    cluster.holds_back().base = |from, to, request| from.max(to) >= 3 && moves_records(request);
    submit(cluster, 0, Atomic::WriteIfUnchanged);
    cluster.wait_ms(1_000);
}

/// Leaves a value on only the third owner, and a promise of a greater version on the other two. The conditional write
/// that obtained the promise is held back in the network.
fn promise_above_a_half_written_value(cluster: &mut Scripted) {
    cluster.begin(4, 0);
    cluster.holds_back().base = |_, _, request| moves_records(request);
    cluster.holds_back().tagged = |from, to, _| (from, to) == (3, 2);
    submit(cluster, 2, Atomic::Write);
    cluster.world.end(2, Loss::Process);
    cluster.world.start_all([2]);
    cluster.wait_ms(200);
    submit(cluster, 3, Atomic::WriteIfUnchanged);
}

fn read_in_the_end(cluster: &mut Scripted) {
    cluster.world.holds_back = None;
    cluster.wait_ms(200);
    submit(cluster, 0, Atomic::Read);
}

/// Sends a request, and gives it time to get as far as it can.
fn submit(cluster: &mut Scripted, node: usize, what: Atomic) {
    let Scripted { world, actors, .. } = cluster;
    let key = key(world);
    match what {
        Atomic::Read => actors.workload.read_atomically(node, key, world),
        _ => actors.workload.write_atomically(node, key, what == Atomic::WriteIfUnchanged, world),
    }
    cluster.wait_ms(200);
}

fn key(world: &World) -> Key {
    let key = (0..u64::MAX).map(Swaps::key).find(|key| !world.owners_of(key).contains(&3));
    key.expect("the fourth node does not own all keys")
}

fn is_write(request: &PeerRequest) -> bool {
    matches!(request, PeerRequest::Put { .. } | PeerRequest::PutAndPromise { .. })
}
