//! The invariant `returned`: a suspended member returns empty, and does not vote before it is rebuilt (`docs/design/membership.md`).

use std::collections::BTreeMap;

use quorate_layout::Suspension;
use quorate_record::{Key, Record, Version};

use super::lacks;
use crate::{World, actors::plain::is_plain, name};

/// The members that have been sealed, and have not voted since.
#[derive(Default)]
pub(super) struct Returns(BTreeMap<usize, Sealed>);

struct Sealed {
    /// The writes that strict quorums had acknowledged when it was last seen sealed.
    writes: BTreeMap<Key, Version>,
    /// The number of lost disks when it was first seen sealed.
    lost_disks: u64,
}

impl Returns {
    pub(super) fn check(&mut self, world: &mut World) {
        for node in 0..world.nodes() {
            if world.suspension(node) == Some(Suspension::Sealed) {
                let new = Sealed { writes: BTreeMap::new(), lost_disks: world.lost_disks };
                let writes = world.required.iter();
                self.0.entry(node).or_insert(new).writes =
                    writes.filter_map(|(key, it)| Some((key.clone(), it.strictly?))).collect();
                continue;
            }
            let Some(sealed) = self.0.get(&node) else { continue };
            if world.epoch_of_member(node) != Some(world.latest_epoch()) {
                continue;
            }
            // An old copy of a disk may have purged values, and a rebuild removes them only in its course.
            let purged =
                purged_value(world, node).filter(|_| sealed.lost_disks == world.lost_disks);
            if let Some(key) = purged {
                world.breaks(format!("[returned] {} brings back the purged {key}", name(node)));
            } else if world.counts(node) {
                if let Some(key) = sealed.missing_write(world, node) {
                    world.breaks(format!("[returned] {} votes without {key}", name(node)));
                }
                world.coverage().count("state: resumed member votes");
                self.0.remove(&node);
            }
        }
    }
}

impl Sealed {
    fn missing_write(&self, world: &World, node: usize) -> Option<&Key> {
        let mut owned = self.writes.iter().filter(|(key, _)| world.owners_of(key).contains(&node));
        let missing = owned.find(|(key, version)| {
            // An old copy of another disk may pass it a purged value. That is like a missed delete, which `any_quorum` covers.
            let may_be_outdated =
                self.lost_disks != world.lost_disks && world.last_delete(key) >= Some(**version);
            lacks(world, node, key, **version) && !may_be_outdated
        });
        missing.map(|(key, _)| key)
    }
}

/// A key of which `node` holds a value, although another owner has purged its tombstone.
fn purged_value(world: &World, node: usize) -> Option<Key> {
    let is_purged = |(key, record): &(Key, Record)| {
        let has_purged = |owner: &usize| {
            world.counts(*owner)
                && world.version(*owner, key).is_none()
                && record.version.timestamp < world.horizon(*owner)
        };
        let owners = world.owners_of(key);
        is_plain(key)
            && !record.is_tombstone()
            && owners.contains(&node)
            && owners.iter().any(has_purged)
    };
    world.records(node).into_iter().find(is_purged).map(|(key, _)| key)
}
