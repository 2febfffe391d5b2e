//! Rare schedules in which a value arrives after a purge horizon has passed its version.

use quorate_node::{NodeOptions, Operation, PeerRequest};
use quorate_record::Key;

use super::{Acks, Scripted, plain_keys, without_grace};

/// An old copy of a disk brings back a value whose tombstone all owners have purged.
pub(crate) fn old_copy_has_a_deleted_value(cluster: &mut Scripted) {
    cluster.configure(&without_grace());
    cluster.begin(3, 0);
    cluster.submit(0, Operation::Put("value".into()));
    cluster.wait_ms(200);
    let copy = cluster.world.copy_disk(2);
    cluster.delete_and_purge();
    cluster.world.restore_disk(2, copy);
    cluster.world.start_all([2]);
    cluster.wait_ms(2_000);
}

/// Writes are in flight while only the first node raises its purge horizon above their versions. They reach only the
/// other owners.
pub(crate) fn writes_arrive_after_a_purge_round(cluster: &mut Scripted) {
    cluster.configure(&without_grace());
    cluster.begin(4, 0);
    cluster.holds_back().base = |_, _, request| matches!(request, PeerRequest::RaiseFloor);
    delete_some(cluster);
    cluster.holds_back().base =
        |_, _, request| matches!(request, PeerRequest::RaiseFloor | PeerRequest::Put { .. });
    write_others(cluster);
    cluster.holds_back().base = |from, _, request| {
        matches!((from, request), (1.., PeerRequest::RaiseFloor) | (_, PeerRequest::Put { .. }))
    };
    cluster.wait_until("the first node has purged", |world| world.tombstones(0) == 0);
    cluster.holds_back().base = |from, to, request| {
        matches!(
            (from, to, request),
            (1.., _, PeerRequest::RaiseFloor) | (_, 0, PeerRequest::Put { .. })
        )
    };
    cluster.wait_ms(200);
}

/// The first node is being rebuilt. After two peers have streamed their data to it, it misses some writes, and no hints
/// are kept for them. The last peer streams its data only after a node that does not own those keys may have raised its
/// purge horizon.
pub(crate) fn horizon_rises_during_a_recovery(cluster: &mut Scripted) {
    cluster.configure(&NodeOptions { hint_max_bytes: 0, ..without_grace() });
    cluster.begin(5, 0);
    cluster.holds_back().base =
        |from, to, request| matches!((from, to, request), (0, 4, PeerRequest::Overview { .. }));
    cluster.lose_disk(0);
    cluster.wait_ms(1_500);
    cluster.holds_back().base = |from, to, request| {
        is_missed(from, to, request)
            || matches!((from, to, request), (0, 4, PeerRequest::Overview { .. }))
    };
    write_others(cluster);
    delete_some(cluster);
    cluster.wait_ms(4_000);
    cluster.holds_back().base = is_missed;
    cluster.wait_ms(3_000);
}

/// Whether a request would bring the first node a new write, or records from the second or third node.
fn is_missed(from: usize, to: usize, request: &PeerRequest) -> bool {
    matches!(
        (from, to, request),
        (_, 0, PeerRequest::Put { .. })
            | (0, 1 | 2, PeerRequest::Overview { .. })
            | (1 | 2, 0, PeerRequest::Overview { .. })
    )
}

/// Enough keys to cover every combination of owners among five nodes.
const KEYS: usize = 64;

/// Gives every node a tombstone, so that it begins purge rounds.
fn delete_some(cluster: &mut Scripted) {
    submit_all(cluster, plain_keys().take(KEYS), &Operation::Delete);
}

fn write_others(cluster: &mut Scripted) {
    submit_all(cluster, plain_keys().skip(KEYS).take(KEYS), &Operation::Put("value".into()));
}

/// Sends the requests to the fourth node.
fn submit_all(cluster: &mut Scripted, keys: impl Iterator<Item = Key>, operation: &Operation) {
    for key in keys {
        cluster.actors.plain.submit(&mut cluster.world, 3, key, operation.clone(), Acks::Strict);
    }
    cluster.wait_ms(50);
}
