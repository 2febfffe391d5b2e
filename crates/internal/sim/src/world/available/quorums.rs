//! Decides whether a request has had a healthy quorum.

use std::collections::BTreeSet;

use quorate_layout::{Epoch, Layout};
use quorate_node::Resize;
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId};
use quorate_ring::Ring;

use super::{Request, World, name};

/// The nodes that a healthy quorum needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reached {
    Owners,
    /// A sloppy write needs fallbacks too.
    WithFallbacks,
}

impl World {
    /// The healthy quorum that a request has had in every layout since it began, without the nodes that `is_excluded`.
    pub(super) fn healthy_quorum(
        &self,
        request: &Request,
        is_excluded: &dyn Fn(usize) -> bool,
    ) -> Option<Reached> {
        let epochs = || self.epochs_from(request.epoch);
        // A node may still be running when an operator declares it lost.
        let is_usable = |id: NodeId| {
            let node = self.number_of(id).filter(|it| !is_excluded(*it));
            node.is_some_and(|it| self.are_connected(request.node, it, request.since_us()))
                && !epochs().any(|it| self.epoch(it).lost.contains(&id))
        };
        let mut reached = Reached::Owners;
        for epoch in epochs() {
            for (layout, ring) in self.rings_in(epoch) {
                let in_layout = self.quorum_in((epoch, layout, ring), request, &is_usable)?;
                reached = reached.max(in_layout);
            }
        }
        Some(reached)
    }

    fn quorum_in(
        &self,
        (epoch, layout, ring): (u64, &Layout, &Ring<NodeId>),
        request: &Request,
        is_usable: &dyn Fn(NodeId) -> bool,
    ) -> Option<Reached> {
        let resize = Resize::between(sizes(&self.epoch(request.epoch).before), sizes(layout));
        let quorum = resize.quorum(request.quorum);
        let needed = if request.is_write { quorum.w() } else { quorum.r() };
        let Some(key) = &request.key else {
            let mut arcs = ring.arcs().map(|(_, owners)| owners.filter(|it| is_usable(**it)));
            return arcs.all(|usable| usable.count() >= needed).then_some(Reached::Owners);
        };
        let owners: Vec<NodeId> = ring.owners_of_key(key.as_bytes()).copied().collect();
        if quorum.is_local() {
            // A node that changes its zone uses the old one in both layouts.
            let own = self.zone_since(request.node, request.epoch);
            let (up, down): (Vec<NodeId>, Vec<NodeId>) = owners
                .into_iter()
                .filter(|it| layout.node(*it).is_some_and(|it| it.place.zone == own))
                .partition(|it| is_usable(*it));
            return (up.len() > down.len()).then_some(Reached::Owners);
        }
        let usable = owners.iter().filter(|it| is_usable(**it)).count();
        if usable >= needed {
            return Some(Reached::Owners);
        }
        // Only an owner can add a value to a sibling set, and no fallback stands in for one that is suspended or lost.
        let is_sloppy = request.is_write && quorum.sloppy() && (usable > 0 || !request.has_context);
        let document = self.epoch(epoch);
        // Fallbacks count only above the majority of an atomic write.
        (is_sloppy
            && (!request.is_atomic || usable > owners.len() / 2)
            && self.is_healthy(request.node, request.since_us())
            && owners.iter().filter(|it| has_place(document, **it)).count() >= needed
            && usable + self.fallbacks(epoch, key, &owners, is_usable) >= needed)
            .then_some(Reached::WithFallbacks)
    }

    /// The number of unusable `owners`, those of one layout, for which a usable fallback is left if the other layout's get theirs first.
    /// A fallback must be in the same failure domain as its owner.
    fn fallbacks(
        &self,
        epoch: u64,
        key: &Key,
        owners: &[NodeId],
        is_usable: &dyn Fn(NodeId) -> bool,
    ) -> usize {
        let rings: Vec<_> = self.rings_in(epoch).map(|(_, ring)| ring).collect();
        let all: BTreeSet<NodeId> =
            rings.iter().flat_map(|it| it.owners_of_key(key.as_bytes())).copied().collect();
        let domains = |node: &NodeId| rings.iter().map(|it| it.domain_of(node)).collect::<Vec<_>>();
        let document = self.epoch(epoch);
        let candidates = rings[0].preference_of_key(key.as_bytes()).copied().filter(|it| {
            !all.contains(it)
                && document.is_keeper(*it)
                && all.iter().any(|owner| domains(owner) == domains(it))
        });
        let mut left: Vec<NodeId> =
            candidates.take(2 * rings[0].owners()).filter(|it| is_usable(*it)).collect();
        let mut take = |owner: NodeId| {
            let index = left.iter().position(|it| domains(it) == domains(&owner));
            index.map(|it| left.remove(it))
        };
        let (own, others): (Vec<NodeId>, Vec<NodeId>) =
            all.iter().copied().filter(|it| !is_usable(*it)).partition(|it| owners.contains(it));
        for owner in others {
            take(owner);
        }
        own.into_iter().filter(|it| has_place(document, *it)).filter_map(take).count()
    }

    /// The owners of a request's key in all layouts since it began, and its own node. A list involves all nodes.
    pub(super) fn nodes_of(&self, request: &Request) -> BTreeSet<usize> {
        let Some(key) = &request.key else { return (0..self.nodes()).collect() };
        let layouts = self.epochs_from(request.epoch).flat_map(|it| self.owners_in(it, key));
        layouts.flat_map(|(_, owners)| owners).chain([request.node]).collect()
    }

    /// Whether a node delays the writes of a request's key because it is a new owner, and cannot get the promises of enough
    /// earlier ones (`docs/design/membership.md`).
    pub(super) fn is_cut_off_new_owner(&self, node: usize, request: &Request) -> bool {
        let Some(key) = &request.key else { return false };
        self.epochs_from(request.epoch).any(|epoch| {
            let mut layouts = self.owners_in(epoch, key);
            let (Some((layout, earlier)), Some((_, mut later))) = (layouts.next(), layouts.next())
            else {
                return false;
            };
            let lost = &self.epoch(epoch).lost;
            let earlier: Vec<usize> = earlier.filter(|it| !lost.contains(&name(*it))).collect();
            let reached =
                earlier.iter().filter(|it| self.are_connected(node, **it, request.since_us()));
            let enough = layout.n() + 1 - layout.w().min(Quorum::majority(layout.n()));
            // After a restart, it has to get the promises again, or the earlier owner may have lost them.
            let mut served =
                self.availability.keys.get(key).into_iter().flat_map(|it| &it.served_by);
            let has_promises = served.any(|&(by, in_epoch, at_us)| {
                (by, in_epoch) == (node, epoch)
                    && at_us <= request.start_us
                    && earlier.iter().chain([&node]).all(|it| self.machines[*it].started_us < at_us)
            });
            later.any(|it| it == node)
                && !earlier.contains(&node)
                && !has_promises
                && reached.count() < enough.min(earlier.len())
        })
    }
}

/// Whether an owner is neither lost nor suspended.
fn has_place(epoch: &Epoch, owner: NodeId) -> bool {
    !epoch.lost.contains(&owner) && epoch.suspended().all(|it| it != owner)
}

fn sizes(layout: &Layout) -> Quorum {
    Quorum::new(layout.n(), layout.r(), layout.w(), false).expect("a layout has a quorum")
}
