//! Invariants of the nodes' states, checked directly so that they do not depend on a client reading the key.

mod returns;

use std::collections::BTreeSet;

use quorate_layout::Suspension;
use quorate_quorum::Quorum;
use quorate_record::{Key, Version};

use self::returns::Returns;
use super::{Actor, carts::is_cart, plain::is_plain};
use crate::{Scenario, Settings, World, name};

/// Checks the nodes' states at short intervals while the layout changes.
pub(crate) struct Audit {
    next_us: Option<u64>,
    interval_us: u64,
    /// Whether files are corrupted, so that a quorum may miss a write until it is repaired.
    rots: bool,
    returns: Returns,
}

impl Audit {
    pub(crate) fn new(scenario: &Scenario, settings: Settings) -> Self {
        Self {
            next_us: settings.layout_changes.map(|_| 0),
            interval_us: 25_000,
            rots: scenario.rots(),
            returns: Returns::default(),
        }
    }
}

impl Actor for Audit {
    fn next_us(&self) -> Option<u64> {
        self.next_us
    }

    fn act(&mut self, world: &mut World) {
        world.check_epochs();
        check_required(world, self.rots);
        check_required_in_zones(world);
        self.returns.check(world);
        // A violation would be reported again each time.
        self.next_us = world.broken().is_empty().then(|| world.now_us() + self.interval_us);
    }

    /// The invariants must also hold while the cluster recovers, but less happens then.
    fn stop(&mut self) {
        self.interval_us = 100_000;
    }
}

/// Checks that every acknowledged write is stored, and that no quorum can miss it.
fn check_required(world: &mut World, rots: bool) {
    let voting_in: Vec<Option<u64>> = (0..world.nodes())
        .map(|node| world.epoch_of_member(node).filter(|_| world.counts(node)))
        .collect();
    let epochs: BTreeSet<u64> = voting_in.iter().flatten().copied().collect();
    for (key, acknowledged) in &world.required {
        if let Some(version) = acknowledged.strictly.filter(|_| !rots)
            && let Some(epoch) =
                epochs.iter().find(|epoch| may_miss(world, **epoch, &voting_in, key, version))
        {
            let held: Vec<_> = (0..world.nodes())
                .map(|node| world.version(node, key).map(|it| it.to_string()))
                .collect();
            return world.breaks(format!(
                "[any_quorum] in epoch {epoch}, a read of {key} may miss {version}: {held:?}"
            ));
        }
        if let Some(version) = acknowledged.at_all.filter(|it| !is_held(world, key, *it)) {
            return world.breaks(format!("[held] no owner and no hint has {key} {version}"));
        }
    }
}

/// Checks that a majority of a zone's owners holds each write of a local quorum, or does not vote. The write then survives the
/// loss of a disk, and no local quorum misses it.
fn check_required_in_zones(world: &mut World) {
    let epoch = world.latest_epoch();
    let missed = world.required_in_zones.iter().find(|((zone, key), version)| {
        world.owners_in(epoch, key).all(|(layout, owners)| {
            let zone_of = |node: usize| layout.node(name(node))?.place.zone.as_ref();
            let local: Vec<usize> = owners.filter(|it| zone_of(*it) == Some(zone)).collect();
            let misses = |it: &&usize| {
                world.votes_in_latest_epoch(**it) && lacks(world, **it, key, **version)
            };
            !local.is_empty() && 2 * local.iter().filter(misses).count() >= local.len()
        })
    });
    if let Some(((zone, key), version)) = missed {
        world.breaks(format!("[local_quorum] too few owners in {zone} hold {key} {version}"));
    }
}

/// Whether a node would return something older than an acknowledged version. Clients cannot distinguish between
/// deletes, so any tombstone or missing record can stand in for a later delete.
pub(crate) fn lacks(world: &World, node: usize, key: &Key, version: Version) -> bool {
    let is_deleted = || world.record(node, key).is_none_or(|record| record.is_tombstone());
    world.version(node, key) < Some(version)
        && !(world.last_delete(key) >= Some(version) && is_deleted())
}

/// Whether enough voting owners lack `version` to form a read quorum in `epoch`, so that a read could miss it. An owner
/// whose suspension is sealed counts as one of them, because rebuilds assume that no write relies on it.
fn may_miss(
    world: &World,
    epoch: u64,
    voting_in: &[Option<u64>],
    key: &Key,
    version: Version,
) -> bool {
    world.owners_in(epoch, key).all(|(layout, owners)| {
        // Atomic requests use majorities, regardless of R and W.
        let r = if is_plain(key) { layout.r() } else { Quorum::majority(layout.n()) };
        let misses = |node: &usize| {
            epoch == world.latest_epoch() && world.suspension(*node) == Some(Suspension::Sealed)
                || voting_in[*node] == Some(epoch) && lacks(world, *node, key, version)
        };
        owners.filter(misses).nth(r - 1).is_some()
    })
}

/// Whether an owner, or a hint on some member, holds `version` or a newer one. Also returns `true` if that cannot be
/// checked: during a layout change, or while a node is down or its hints are unreadable.
fn is_held(world: &World, key: &Key, version: Version) -> bool {
    let holds = |node: usize| !world.is_running(node) || !lacks(world, node, key, version);
    let has_hint = |node: usize| {
        world.readable_hints(node).is_none_or(|hints| {
            hints.iter().any(|hint| hint.key == *key && hint.record.version >= version)
        })
    };
    let epoch = world.latest_epoch();
    // The owners' backups may be too old to have the key. The owners must then not count toward quorums.
    let awaits_backups = || {
        let counts = |owner: usize| world.votes_in_latest_epoch(owner);
        world.is_in_restored_epoch() && !world.owners_of(key).into_iter().any(counts)
    };
    world.epoch(epoch).is_changing()
        || awaits_backups()
        || world.owners_in(epoch, key).any(|(_, mut owners)| owners.any(holds))
        || world.members().into_iter().any(has_hint)
}

/// Describes a member that does not vote in the latest epoch yet.
pub(crate) fn lagging_member(world: &World) -> Option<String> {
    let node = world.members().into_iter().find(|node| !world.votes_in_latest_epoch(*node))?;
    Some(format!("[ends] {} does not vote in epoch {}", name(node), world.latest_epoch()))
}

/// Describes why the cluster has not converged yet after the last fault; `None` if it has.
pub(crate) fn unsettled(world: &World) -> Option<String> {
    let epoch = world.latest()?;
    let members = world.members();
    let number = epoch.number;
    if epoch.is_changing() {
        let progress = |node: &usize| {
            let mut reports = world.node(*node)?.layout()?.progress.into_iter();
            reports.find(|(id, progress)| *id == name(*node) && !progress.is_ready)
        };
        let waits: Vec<_> = members.iter().filter_map(progress).collect();
        return Some(format!("[ends] the change of epoch {number} does not end: {waits:?}"));
    }
    let first = |is: &dyn Fn(usize) -> bool| members.iter().copied().find(|it| is(*it)).map(name);
    if let Some(why) = lagging_member(world) {
        return Some(why);
    }
    if let Some(node) = first(&|node| !world.hints(node).is_empty()) {
        return Some(format!("[hints] {node} never delivers its hints"));
    }
    if let Some(node) = first(&|node| world.tombstones(node) > 0) {
        return Some(format!("[forgotten] {node} keeps tombstones or expired values"));
    }
    if let Some(node) = first(&|node| world.horizon(node) < epoch.floor) {
        return Some(format!("[horizon] {node} never learns what earlier owners have purged"));
    }
    world.newest_versions().into_keys().find_map(|key| {
        let owners = world.owners_of(&key).into_iter();
        // Sibling sets with the same version can differ.
        let content =
            |owner| is_cart(&key).then(|| Some(world.record(owner, &key)?.content_hash()));
        let held: BTreeSet<_> =
            owners.map(|owner| (world.version(owner, &key), content(owner))).collect();
        (held.len() > 1).then(|| format!("[converged] owners differ in {key}: {held:?}"))
    })
}

/// Checks that the converged replicas hold at least the acknowledged version of each key.
pub(crate) fn check_settled(world: &mut World) {
    for (key, acknowledged) in &world.required.clone() {
        let owner = world.owners_of(key)[0];
        if let Some(version) = acknowledged.at_all.filter(|it| lacks(world, owner, key, *it)) {
            let held = world.version(owner, key);
            world.breaks(format!("[resurrection] {key} ends as {held:?}, below {version}"));
        }
    }
}
