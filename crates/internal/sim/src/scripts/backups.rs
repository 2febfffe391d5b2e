//! Rare combinations of node backups.

use quorate_node::Operation;

use super::{MACHINES, Scripted};
use crate::{layout, world::backups::Backup};

/// The owners of a key are restored from backups that were taken before they received it, and then from later ones.
pub(crate) fn owners_have_outdated_backups(cluster: &mut Scripted) {
    cluster.begin(3, 3);
    cluster.submit(0, Operation::Put("value".into()));
    cluster.wait_ms(100);
    let mut outdated = back_up_all(cluster);
    cluster.change(0, layout(3..6, 3), None);
    (0..MACHINES).for_each(|node| cluster.wait_for_epoch(node, 2));
    cluster.wait_ms(100);
    outdated[0] = cluster.world.back_up(0).expect("the disk works");
    cluster.wait_ms(100);
    let current = back_up_all(cluster);
    for backups in [outdated, current] {
        cluster.world.restore_all(&backups, |_| true);
        cluster.world.start_all(0..MACHINES);
        cluster.wait_ms(5_000);
    }
}

pub(super) fn back_up_all(cluster: &mut Scripted) -> Vec<Backup> {
    (0..MACHINES).map(|node| cluster.world.back_up(node).expect("the disk works")).collect()
}
