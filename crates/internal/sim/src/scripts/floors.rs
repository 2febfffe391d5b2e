//! Rare schedules in which a node with a slow clock issues a version below the purge horizon of the old owners.

use quorate_node::{Operation, PeerRequest};
use quorate_record::Key;

use super::{Acks, Scripted, is_accept, moves_records, without_grace};
use crate::layout;

/// A write from a slow clock is resent when the layout change completes, and the new owners form its quorum.
pub(crate) fn slow_write_meets_new_owners(cluster: &mut Scripted) {
    write_at_the_end_of_a_change(cluster);
    cluster.wait_ms(200);
}

/// A write from a slow clock is resent, and reaches a new owner only after a purge round has raised that owner's write
/// floor.
pub(crate) fn slow_write_is_repeated_below_a_floor(cluster: &mut Scripted) {
    write_at_the_end_of_a_change(cluster);
    cluster.holds_back().base = |_, _, request| moves_records(request);
    cluster.wait_ms(1_700);
    cluster.holds_back().base = |_, to, request| {
        moves_records(request) && !matches!((to, request), (4, PeerRequest::Put { .. }))
    };
    cluster.wait_ms(200);
}

/// Sends a write from a slow clock that reaches only the two new owners, after they have received their data.
fn write_at_the_end_of_a_change(cluster: &mut Scripted) {
    cluster.configure(&without_grace());
    cluster.world.set_clock_ahead(3, -4_900_000);
    cluster.begin(3, 2);
    cluster.delete_and_purge();
    cluster.change(0, layout([0, 3, 4], 3), None);
    cluster.wait_for_epoch(3, 1);
    cluster.holds_back().tagged = |_, _, request| is_accept(request);
    cluster.wait_ms(800);
    cluster.holds_back().base = |from, to, request| (from < 3 || to < 3) && moves_records(request);
    let key = Key::new("plain-late").expect("a short key");
    cluster.actors.plain.submit(
        &mut cluster.world,
        3,
        key,
        Operation::Put("value".into()),
        Acks::Strict,
    );
    cluster.wait_ms(50);
    cluster.holds_back().tagged = |_, _, _| false;
}
