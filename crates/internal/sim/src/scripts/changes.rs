//! Rare schedules of reads, writes and hints while the layout changes.

use quorate_layout::Layout;
use quorate_node::{NodeOptions, Operation, PeerRequest};
use quorate_record::Key;

use super::{Acks, Scripted, delivers_pending_write, moves_records, plain_keys};
use crate::{Loss, layout, name};

/// New owners respond to a read before they have received their data, and the layout change completes while the read
/// waits for the old owners.
pub(crate) fn read_outlasts_a_change(cluster: &mut Scripted) {
    cluster.begin(3, 3);
    cluster.submit(0, Operation::Put("value".into()));
    cluster.wait_ms(100);
    cluster.change(0, layout(3..6, 3), None);
    cluster.wait_for_epoch(2, 1);
    cluster.part(&[2], &[0, 1]);
    cluster.submit(2, Operation::Get);
    cluster.wait_ms(200);
}

/// A layout change completes and the key is written, while a majority of the old owners is unaware of both.
pub(crate) fn earlier_owners_miss_the_end(cluster: &mut Scripted) {
    cluster.begin(3, 3);
    cluster.change(0, layout(3..6, 3), None);
    cluster.wait_for_epoch(0, 2);
    cluster.holds_back().tagged = |from, to, _| matches!(from, 1 | 2) || matches!(to, 1 | 2);
    cluster.wait_ms(50);
    cluster.submit(3, Operation::Put("value".into()));
    cluster.wait_ms(50);
    cluster.submit(1, Operation::Get);
    cluster.wait_ms(200);
}

/// A node that was declared lost keeps running in its old epoch, and reads from an owner that missed the last write.
pub(crate) fn lost_node_reads(cluster: &mut Scripted) {
    cluster.begin(3, 2);
    cluster.holds_back().tagged = |from, to, _| from == 2 || to == 2;
    cluster.change(0, layout([0, 3, 4], 3), Some(2));
    cluster.wait_for_epoch(3, 2);
    cluster.holds_back().base = |_, to, request| to < 3 && moves_records(request);
    cluster.submit(3, Operation::Put("value".into()));
    cluster.wait_ms(50);
    cluster.submit(2, Operation::Get);
    cluster.wait_ms(200);
}

/// Only one of the old owners has some acknowledged writes, and its anti-entropy exchanges are delayed.
pub(crate) fn one_owner_has_the_writes(cluster: &mut Scripted) {
    // A hint or a pending write would be a further copy.
    cluster.configure(&NodeOptions { hint_max_bytes: 0, ..NodeOptions::default() });
    cluster.begin(3, 3);
    cluster.holds_back().base =
        |from, to, request| (from == 2 || to == 2) && moves_records(request);
    cluster.write_with_one_ack(2);
    cluster.wait_ms(50);
    cluster.change(0, layout(3..6, 3), None);
    cluster.wait_ms(15_000);
}

/// Writes reach only nodes that are about to join, and the change is aborted.
pub(crate) fn only_joining_nodes_are_reached(cluster: &mut Scripted) {
    cluster.begin(3, 3);
    cluster.holds_back().base = |_, _, request| moves_records(request);
    cluster.change(0, layout(0..6, 3), None);
    cluster.wait_ms(100);
    cluster.write_with_one_ack(3);
    cluster.wait_ms(2_000);
    assert!(cluster.world.abort_layout_change(0));
    cluster.wait_ms(200);
}

/// A node is removed while its hints are the only copies of some writes.
pub(crate) fn leaving_node_has_the_hints(cluster: &mut Scripted) {
    cluster.begin(4, 0);
    cluster.holds_back().base = |from, _, request| {
        from == 3 && matches!(request, PeerRequest::Put { .. } | PeerRequest::Merge { .. })
    };
    cluster.write_with_one_ack(3);
    cluster.wait_ms(2_000);
    cluster.change(0, layout(0..3, 3), None);
    cluster.wait_ms(3_000);
}

/// R becomes 1 while an owner lacks the last write.
pub(crate) fn reads_shrink(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.holds_back().base = |_, to, request| {
        (to == 2 || !matches!(request, PeerRequest::Put { .. })) && moves_records(request)
    };
    cluster.submit(0, Operation::Put("value".into()));
    cluster.wait_ms(50);
    let after = Layout::of_ring(cluster.world.ring(), 1, 3).expect("there are three owners");
    cluster.change(0, after, None);
    cluster.wait_ms(2_000);
}

/// A fallback replaces the only owner that has a write. It then loses its disk, and with it both its copy and its hint.
pub(crate) fn new_owner_has_the_hints(cluster: &mut Scripted) {
    fn is_fetching(from: usize, request: &PeerRequest) -> bool {
        from == 3 && !matches!(request, PeerRequest::Put { .. } | PeerRequest::Merge { .. })
    }

    cluster.begin(4, 0);
    let before = cluster.world.ring().clone();
    let after = cluster.with_double_weight(3).ring();
    let passes_on = |key: &Key| {
        let token = quorate_ring::token(key.as_bytes());
        !before.owns(&name(3), token) && !after.owns(&name(0), token)
    };
    let key = plain_keys().take(1_000).find(passes_on).expect("the node gains from each other one");
    // The delivery of its pending write would make further copies.
    cluster.holds_back().tagged = |from, _, request| from == 3 && delivers_pending_write(request);
    cluster.holds_back().base = |_, to, request| {
        (to != 0 || !matches!(request, PeerRequest::Put { .. })) && moves_records(request)
    };
    cluster.actors.plain.submit(
        &mut cluster.world,
        3,
        key,
        Operation::Put("value".into()),
        Acks::Sloppy,
    );
    cluster.wait_ms(2_000);
    // The remaining owners exchange with the new owner before it has the record, so they do not receive it.
    cluster.holds_back().base =
        |from, to, request| moves_records(request) && (to == 0 || !is_fetching(from, request));
    cluster.change_weight(3);
    cluster.wait_ms(15_000);
    cluster.holds_back().base =
        |from, _, request| moves_records(request) && !is_fetching(from, request);
    cluster.wait_ms(15_000);
    cluster.lose_disk(3);
    cluster.wait_ms(200);
}

/// A node that was declared lost starts with an empty disk, and its replacement is aborted.
pub(crate) fn lost_node_is_empty_at_an_abort(cluster: &mut Scripted) {
    cluster.begin(3, 1);
    cluster.holds_back().base = |_, to, request| {
        (to == 1 || !matches!(request, PeerRequest::Put { .. })) && moves_records(request)
    };
    cluster.submit(0, Operation::Put("value".into()));
    cluster.wait_ms(8_000); // until the write has ended, because an open write is resent in each epoch
    cluster.world.end(2, Loss::Process);
    cluster.change(0, layout([0, 1, 3], 3), Some(2));
    cluster.wait_for_epoch(1, 1);
    cluster.lose_disk(2);
    cluster.wait_ms(2_000);
    assert!(cluster.world.abort_layout_change(0));
    cluster.wait_ms(2_000);
}

/// A new owner reports that it is filled, and loses its disk before the other new owner is filled.
pub(crate) fn filled_owner_loses_its_disk(cluster: &mut Scripted) {
    cluster.begin(3, 2);
    cluster.submit(0, Operation::Put("value".into()));
    cluster.wait_ms(100);
    cluster.holds_back().base =
        |from, to, request| (from == 4 || to == 4) && moves_records(request);
    cluster.change(0, layout([0, 3, 4], 3), None);
    cluster.wait_ms(8_000);
    cluster.holds_back().base = |from, to, request| from.max(to) >= 3 && moves_records(request);
    cluster.holds_back().tagged = |_, to, request| to == 3 && super::asks_for_progress(request);
    cluster.lose_disk(3);
    cluster.wait_ms(2_000);
    cluster.holds_back().base =
        |from, to, request| (from == 3 || to == 3) && moves_records(request);
    cluster.wait_ms(20_000);
}
