//! Which nodes own which keys in an epoch.

use std::{collections::BTreeSet, ops::RangeInclusive};

use quorate_planted::planted;
use quorate_record::{NodeId, Writer};
use quorate_ring::Ring;

use crate::{Epoch, Layout, Suspension};

/// Maps tokens to their owners in an epoch. During a layout change it covers both layouts.
#[derive(Clone, Debug)]
pub struct Placement {
    before: Ring<NodeId>,
    after: Option<Ring<NodeId>>,
    /// The nodes that are lost or suspended.
    lost: BTreeSet<NodeId>,
    fenced: Vec<NodeId>,
    /// Whether N, R, W or a failure domain changes, or a member is suspended. If so, every owner in the new layout must stream data from the
    /// previous owners.
    is_resized: bool,
    has_zones: bool,
}

impl Placement {
    /// Computes the placement for `epoch`.
    #[must_use]
    pub fn new(epoch: &Epoch) -> Self {
        let sizes = |layout: &Layout| (layout.n(), layout.r(), layout.w());
        let mut is_resized =
            epoch.after.as_ref().is_some_and(|after| sizes(after) != sizes(&epoch.before));
        planted!(ResizedWithoutExchanges, is_resized = false);
        // A write may be on one owner only, and otherwise on a node that is fenced, or that a suspended one replaces.
        let mut has_suspended = epoch.suspended().next().is_some();
        planted!(SealedWithoutExchanges, has_suspended = false);
        let before = epoch.before.ring();
        let after = epoch.after.as_ref().map(Layout::ring);
        // An earlier sloppy write may have two copies in one of the new domains, until its hints are delivered.
        let changes_domains = after.as_ref().filter(|it| it.has_domains()).is_some_and(|after| {
            let mut staying = after.nodes().iter().filter(|it| epoch.before.has(it.id));
            staying.any(|it| before.domain_of(&it.id) != after.domain_of(&it.id))
        });
        Self {
            before,
            after,
            lost: epoch.lost.iter().copied().chain(epoch.suspended()).collect(),
            fenced: epoch.all_fenced().collect(),
            has_zones: epoch
                .after
                .iter()
                .chain([&epoch.before])
                .flat_map(Layout::nodes)
                .any(|it| it.place.zone.is_some()),
            is_resized: is_resized || has_suspended || changes_domains,
        }
    }

    /// The ring of the current layout; during a change, that of the old layout.
    #[must_use]
    pub const fn before(&self) -> &Ring<NodeId> {
        &self.before
    }

    /// The ring of the new layout; `None` if no change is in progress.
    #[must_use]
    pub const fn after(&self) -> Option<&Ring<NodeId>> {
        self.after.as_ref()
    }

    /// Whether an operator has declared `node` permanently lost, or it is suspended. Such a node owns nothing.
    #[must_use]
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.lost.contains(&node)
    }

    /// The distinct owners of `token` in either layout, excluding lost nodes.
    pub fn owners(&self, token: u64) -> impl Iterator<Item = NodeId> {
        let before = self.before.owners_of(token).copied();
        let is_new = move |owner: &NodeId| !self.before.owns(owner, token);
        let after = self.after.iter().flat_map(move |ring| ring.owners_of(token).copied());
        before.chain(after.filter(is_new)).filter(|owner| !self.lost.contains(owner))
    }

    /// Whether `node` owns `token` in either layout and is not lost.
    #[must_use]
    pub fn owns(&self, node: NodeId, token: u64) -> bool {
        let is_owner = self.before.owns(&node, token)
            || self.after.as_ref().is_some_and(|after| after.owns(&node, token));
        is_owner && !self.lost.contains(&node)
    }

    /// Whether `node` must receive the records at `token` before the layout change can complete.
    #[must_use]
    pub fn receives(&self, node: NodeId, token: u64) -> bool {
        let Some(after) = &self.after else { return false };
        !self.lost.contains(&node)
            && after.owns(&node, token)
            && (self.is_resized
                || !self.before.owns(&node, token)
                || self.changes_local_quorums(token))
    }

    /// Whether a zone's number of owners changes, or an owner moves to another zone. A majority of a zone's later owners could
    /// then miss a write that a majority of its earlier ones has acknowledged.
    fn changes_local_quorums(&self, token: u64) -> bool {
        let Some(after) = self.after.as_ref().filter(|_| self.has_zones) else { return false };
        let [before, after] = [&self.before, after].map(|ring| {
            let mut owners: Vec<_> =
                ring.owners_of(token).places().map(|it| &ring.nodes()[it]).collect();
            owners.sort_by_key(|node| &node.zone);
            owners
        });
        before.iter().map(|it| &it.zone).ne(after.iter().map(|it| &it.zone))
            || before
                .iter()
                .any(|old| after.iter().any(|new| new.id == old.id && new.zone != old.zone))
    }

    /// Whether the owners of a token change.
    #[must_use]
    pub fn moves(&self, token: u64) -> bool {
        let Some(after) = &self.after else { return false };
        let owners = |ring: &Ring<NodeId>| ring.owners_of(token).copied().collect::<BTreeSet<_>>();
        owners(&self.before) != owners(after)
    }

    /// The token ranges that both nodes own, in ascending order, with adjacent ranges merged.
    #[must_use]
    pub fn co_owned(&self, a: NodeId, b: NodeId) -> Vec<RangeInclusive<u64>> {
        self.ranges(|token| self.owns(a, token) && self.owns(b, token))
    }

    /// The token ranges that `node` must receive during the layout change.
    #[must_use]
    pub fn received_by(&self, node: NodeId) -> Vec<RangeInclusive<u64>> {
        self.ranges(|token| self.receives(node, token))
    }

    /// The nodes from which `node` must stream data: all previous owners of the ranges that it
    /// receives, except itself and lost nodes.
    #[must_use]
    pub fn sources_of(&self, node: NodeId) -> BTreeSet<NodeId> {
        let ends = self.ends().into_iter().filter(|end| self.receives(node, *end));
        let owners = ends.flat_map(|end| self.before.owners_of(end).copied());
        owners.filter(|owner| *owner != node && !self.lost.contains(owner)).collect()
    }

    /// The nodes that must receive data during the layout change.
    #[must_use]
    pub fn receivers(&self) -> BTreeSet<NodeId> {
        let Some(after) = &self.after else { return BTreeSet::new() };
        let receive = |end: &u64| {
            let after = after.owners_of(*end).copied();
            let end = *end;
            after.filter(move |owner| self.receives(*owner, end)).collect::<Vec<_>>()
        };
        self.ends().iter().flat_map(receive).collect()
    }

    /// The highest number of lost owners of any range in the old layout.
    #[must_use]
    pub fn most_lost(&self) -> usize {
        let lost = |end: &u64| {
            self.before.owners_of(*end).filter(|owner| self.lost.contains(*owner)).count()
        };
        self.ends().iter().map(lost).max().unwrap_or(0)
    }

    /// The token ranges for which the predicate `holds` is true. It is called once per range, so
    /// its result must depend only on a token's owners.
    pub fn ranges(&self, holds: impl Fn(u64) -> bool) -> Vec<RangeInclusive<u64>> {
        ranges_between(self.ends(), holds)
    }

    /// The last token of each range with the same owners.
    fn ends(&self) -> Vec<u64> {
        ends([&self.before].into_iter().chain(&self.after))
    }
}

/// The last token of each range that has the same owners in all `rings`.
pub(crate) fn ends<'r>(rings: impl Iterator<Item = &'r Ring<NodeId>>) -> Vec<u64> {
    let ranges = rings.flat_map(|ring| ring.arcs().map(|(range, _)| *range.end()));
    let mut ends: Vec<u64> = ranges.collect();
    ends.sort_unstable();
    ends.dedup();
    ends
}

fn ranges_between(ends: Vec<u64>, holds: impl Fn(u64) -> bool) -> Vec<RangeInclusive<u64>> {
    let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
    let mut start = 0;
    for end in ends {
        let range = start..=end;
        start = end.wrapping_add(1); // the last end is the greatest token
        if !holds(end) {
            continue;
        }
        match ranges.last_mut() {
            Some(last) if last.end().checked_add(1) == Some(*range.start()) => {
                *last = *last.start()..=end;
            }
            _ => ranges.push(range),
        }
    }
    ranges
}

/// The token ranges that `node` owns in `next` (in either layout) but not in `known`, the placement
/// of the last epoch that it knew. If the node owned such a range in the past, it may still hold
/// records that the other owners have since deleted.
#[must_use]
pub fn gained(node: NodeId, known: &Placement, next: &Placement) -> Vec<RangeInclusive<u64>> {
    let rings = [known, next].into_iter().flat_map(|it| [&it.before].into_iter().chain(&it.after));
    let mut keeps_data = known.fenced.contains(&node);
    planted!(ResumedWithOldRecords, keeps_data |= known.is_lost(node));
    let had = |token| known.owns(node, token) || keeps_data && known.before.owns(&node, token);
    ranges_between(ends(rings), |token| next.owns(node, token) && !had(token))
}

/// Whether `node` is missing data when it moves from the epoch `known` to the epoch `next`.
///
/// It is if its suspension was sealed, if it has lost data since `next` was decided, or if it owns a range in `next` that it
/// neither owned in `known` nor received. `is_filled` is whether the node finished streaming its
/// new ranges in `known`.
#[must_use]
pub fn lacks_data(node: Writer, known: &Epoch, is_filled: bool, next: &Epoch) -> bool {
    let id = node.node;
    if !next.is_member(id) {
        return false;
    }
    let mut is_void = matches!(next.suspension(id), Some(Suspension::Sealed | Suspension::Resumed));
    planted!(ResumedWithoutRebuild, is_void = false);
    if is_void || !next.names(node) {
        return true;
    }
    let had = Placement::new(known);
    let has = Placement::new(next);
    let after = had.after.as_ref().filter(|_| is_filled);
    let had_it = |token| {
        let is_owner = had.before.owns(&id, token) || after.is_some_and(|it| it.owns(&id, token));
        planted!(LostNodeCountsEmpty, return is_owner);
        is_owner && known.is_member(id)
    };
    let rings = [&had.before, &has.before].into_iter().chain(&had.after);
    !ranges_between(ends(rings), |token| has.before.owns(&id, token) && !had_it(token)).is_empty()
}
