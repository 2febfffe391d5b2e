//! Finds the requests that would lack a quorum if only some nodes counted.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use quorate_client::internal::{self as wire, LayoutEntry, LayoutView};
use quorate_node::Resize;
use quorate_quorum::Quorum;
use quorate_ring::{Ring, RingNode};

/// A zone with fewer replicas of a key loses its local quorum with any one of them.
const TOLERANT_FROM_OWNERS: usize = 3;

/// The nodes that count toward the quorums of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Voters<'a> {
    pub(super) readers: BTreeSet<&'a str>,
    /// The nodes whose disks are full. They count only toward reads.
    pub(super) full: BTreeSet<&'a str>,
}

impl Voters<'_> {
    fn can_read(&self, id: &str) -> bool {
        self.readers.contains(id)
    }

    fn can_write(&self, id: &str) -> bool {
        self.can_read(id) && !self.full.contains(id)
    }
}

/// The current layout, and the new one during a change. A request needs a quorum in each.
pub(super) struct Layouts(Vec<Layout>);

struct Layout {
    ring: Ring<String>,
    /// The default quorum.
    quorum: Quorum,
    /// Names the layout in messages, if there are two.
    suffix: &'static str,
}

/// The local requests of one zone that would lack a quorum.
#[derive(Default)]
pub(super) struct LocalShortfalls {
    /// The shortfalls of keys that have enough replicas in the zone to tolerate a failure.
    pub(super) avoidable: Vec<String>,
    /// The shortfalls of keys that need all of their replicas in the zone.
    pub(super) inherent: Vec<String>,
}

impl Layouts {
    /// Builds the rings. With `is_sloppy`, fallback nodes count toward the default write quorum.
    pub(super) fn new(view: &LayoutView, is_sloppy: bool) -> Result<Self> {
        let quorum = |it: &wire::Quorum, is_sloppy| Quorum::new(it.n, it.r, it.w, is_sloppy);
        let layout = |nodes: &[LayoutEntry], quorum: Quorum, spreads_zones, suffix| {
            let ring = Ring::new(nodes.iter().map(ring_node).collect(), view.vnodes(), quorum.n())?
                .with_spread_zones(spreads_zones)
                .with_groups(|id| nodes.iter().find(|it| it.id == *id)?.group.clone())?;
            anyhow::Ok(Layout { ring, quorum, suffix })
        };
        let layouts = || -> Result<_> {
            if view.after.is_none() {
                let quorum = quorum(&view.quorum, is_sloppy)?;
                return Ok(vec![layout(&view.nodes, quorum, view.spread_zones, "")?]);
            }
            // Few nodes can be fallbacks during a change, so none is counted on.
            let (nodes, sizes) = view.target();
            let before = quorum(&view.quorum, false)?;
            let after = Resize::between(before, quorum(sizes, false)?).quorum(before);
            let spreads_zones = view.after_spread_zones.unwrap_or(view.spread_zones);
            Ok(vec![
                layout(&view.nodes, before, view.spread_zones, " in the old layout")?,
                layout(nodes, after, spreads_zones, " in the new layout")?,
            ])
        };
        layouts().map(Self).context("the layout is invalid")
    }

    /// The nodes of all layouts.
    pub(super) fn ids(&self) -> BTreeSet<&str> {
        self.nodes().map(|node| node.id.as_str()).collect()
    }

    /// The zone of a node. It is `None` for all nodes if they are in one zone, where a local quorum is an ordinary majority.
    pub(super) fn zone_of(&self, id: &str) -> Option<&str> {
        let zone = self.nodes().find(|node| node.id == id)?.zone.as_deref();
        zone.filter(|_| self.nodes().any(|node| node.zone.as_deref() != zone))
    }

    fn nodes(&self) -> impl Iterator<Item = &RingNode<String>> {
        self.0.iter().flat_map(|layout| layout.ring.nodes())
    }

    /// Describes the default and atomic requests that lack a quorum among `voters`.
    pub(super) fn shortfalls(&self, voters: &Voters<'_>) -> Vec<String> {
        self.0.iter().flat_map(|layout| layout.shortfalls(voters)).collect()
    }

    /// Describes the local requests in `zone` that lack a quorum among `voters`.
    pub(super) fn local_shortfalls(&self, zone: &str, voters: &Voters<'_>) -> LocalShortfalls {
        let mut found = LocalShortfalls::default();
        for Layout { ring, suffix, .. } in &self.0 {
            let mut by_owners = BTreeMap::<usize, u128>::new();
            for (tokens, owners) in ranges(ring) {
                let local = || owners.iter().filter(|it| it.zone.as_deref() == Some(zone));
                let count = local().count();
                let writers = local().filter(|it| voters.can_write(&it.id));
                if count > 0 && writers.count() < Quorum::majority(count) {
                    *by_owners.entry(count).or_default() += tokens;
                }
            }
            for (owners, tokens) in by_owners {
                let requests = format!("local requests in zone {zone}");
                let text = describe(&requests, tokens, Quorum::majority(owners), owners) + suffix;
                if owners >= TOLERANT_FROM_OWNERS {
                    found.avoidable.push(text)
                } else {
                    found.inherent.push(text)
                }
            }
        }
        found
    }
}

impl Layout {
    fn shortfalls(&self, voters: &Voters<'_>) -> Vec<String> {
        let n = self.quorum.n();
        let r = self.quorum.r();
        let w = self.quorum.w();
        let majority = Quorum::majority(n);
        let all_writers = self.ring.nodes().iter().filter(|it| voters.can_write(&it.id)).count();
        // With failure domains, an owner may have no fallback although other nodes are up.
        let has_fallbacks = self.quorum.sloppy() && !self.ring.has_domains() && all_writers >= w;
        let [mut unreadable, mut unwritable, mut without_majority] = [0; 3];
        for (tokens, owners) in ranges(&self.ring) {
            let readers = owners.iter().filter(|it| voters.can_read(&it.id)).count();
            let writers = owners.iter().filter(|it| voters.can_write(&it.id)).count();
            unreadable += tokens * u128::from(readers < r);
            unwritable += tokens * u128::from(writers < w && !has_fallbacks);
            without_majority += tokens * u128::from(writers < majority);
        }
        let kinds = [
            ("reads", unreadable, r),
            ("writes", unwritable, w),
            ("atomic requests and Redis commands", without_majority, majority),
        ];
        let failing = kinds.into_iter().filter(|(_, tokens, _)| *tokens > 0);
        failing
            .map(|(kind, tokens, needed)| describe(kind, tokens, needed, n) + self.suffix)
            .collect()
    }
}

/// The zones of a settled layout without which some keys have no quorum of their owners.
pub(crate) fn essential_zones(view: &LayoutView) -> Result<BTreeSet<&str>> {
    let layouts = Layouts::new(view, false)?;
    let mut zones: BTreeSet<_> = view.nodes.iter().filter_map(|it| it.zone.as_deref()).collect();
    zones.retain(|zone| {
        let others = view.nodes.iter().filter(|it| it.zone.as_deref() != Some(*zone));
        let readers = others.map(|it| it.id.as_str()).collect();
        !layouts.shortfalls(&Voters { readers, full: BTreeSet::new() }).is_empty()
    });
    Ok(zones)
}

fn ring_node(entry: &LayoutEntry) -> RingNode<String> {
    let node = RingNode::new(entry.id.clone()).with_weight(entry.weight);
    match &entry.zone {
        Some(zone) => node.with_zone(zone),
        None => node,
    }
}

/// The number of tokens in each range of the ring, and its owners.
fn ranges(ring: &Ring<String>) -> impl Iterator<Item = (u128, Vec<&RingNode<String>>)> {
    ring.arcs().map(|(tokens, owners)| {
        let owners = owners.places().map(|place| &ring.nodes()[place]).collect();
        (u128::from(tokens.end() - tokens.start()) + 1, owners)
    })
}

fn describe(requests: &str, tokens: u128, needed: usize, owners: usize) -> String {
    let keys = match (tokens * 100).div_ceil(1 << u64::BITS) {
        _ if tokens == 1 << u64::BITS => "all keys".to_owned(),
        percent => format!("{} % of the keys", percent.min(99)),
    };
    format!("{requests} would fail for {keys}: they need {needed} of {owners} replicas")
}
