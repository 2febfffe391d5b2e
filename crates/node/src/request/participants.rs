//! The nodes that take part in a request for a key, and whether there are enough of them.

use quorate_planted::planted;
use quorate_quorum::{Owners, Quorum};
use quorate_record::{Key, NodeId};
use quorate_ring::Ring;

use crate::context::{Context, quorums::adapted};

/// The owners, fallbacks and quorum for a request. During a layout change, the request needs a quorum in both layouts.
pub(crate) fn participants(
    key: &Key,
    quorum: Quorum,
    is_write: bool,
    cx: &Context<'_>,
) -> Owners<NodeId> {
    let nodes = candidates(key, quorum, is_write, cx);
    if !is_write || !cx.rings().any(Ring::has_domains) {
        return nodes;
    }
    // If a host is down, so are all fallbacks of its owner. A write that does not need them must not wait for each in turn.
    let has_quorum = nodes.has_write_quorum(|it| !cx.is_marked_down(*it));
    nodes.with_stand_ins(|&fallback, &owner| {
        let is_futile = has_quorum && cx.is_marked_down(owner) && cx.is_marked_down(fallback);
        !is_futile && may_stand_in(fallback, owner, cx)
    })
}

/// Whether a fallback may store a write for an owner. This keeps the copies of a write in different failure
/// domains (`docs/design/hosts.md`).
pub(crate) fn may_stand_in(fallback: NodeId, owner: NodeId, cx: &Context<'_>) -> bool {
    cx.rings().all(|ring| ring.domain_of(&fallback) == ring.domain_of(&owner))
}

/// The owners and the quorum, with the fallbacks that may stand in for at least one of them.
fn candidates(key: &Key, quorum: Quorum, is_write: bool, cx: &Context<'_>) -> Owners<NodeId> {
    if quorum.is_local() {
        return cx.local_participants(quorate_ring::token(key.as_bytes()), is_write);
    }
    let Some(change) = &cx.epoch.change else {
        return Owners::of_one(&preference(key, cx), adapted(quorum, cx.ring.owners()))
            .without(&cx.epoch.suspended);
    };
    let token = quorate_ring::token(key.as_bytes());
    let owners = |ring: &Ring<NodeId>| -> Vec<NodeId> {
        let owners = ring.owners_of(token).copied();
        owners.filter(|owner| !change.placement.is_lost(*owner)).collect()
    };
    let rings = [cx.ring, change.placement.after().unwrap_or(cx.ring)];
    let [before, after] = rings.map(owners);
    let is_fallback = |node: &NodeId| {
        change.keepers.contains(node)
            && !before.contains(node)
            && !after.contains(node)
            && before.iter().chain(&after).any(|owner| may_stand_in(*node, *owner, cx))
    };
    let mut ring = cx.ring;
    planted!(JoiningHoldsHints, ring = rings[1]);
    let fallbacks = ring.preference(token).copied().filter(is_fallback);
    let fallbacks: Vec<NodeId> = fallbacks.take(2 * cx.ring.owners()).collect();
    let before = (&before[..], adapted(quorum, cx.ring.owners()));
    let after = (&after[..], change.resize.quorum(quorum));
    planted!(
        ReadsOfEarlierOwners,
        if !is_write {
            return Owners::of_one(before.0, before.1);
        }
    );
    planted!(
        WritesOfEarlierOwners,
        if is_write {
            return Owners::of_one(before.0, before.1);
        }
    );
    planted!(
        WritesOfLaterOwners,
        if is_write {
            return Owners::of_one(after.0, after.1);
        }
    );
    planted!(OneQuorumForBoth, {
        let new = after.0.iter().filter(|owner| !before.0.contains(owner));
        let all: Vec<NodeId> = before.0.iter().chain(new).copied().collect();
        let majority = Quorum::majority(all.len());
        if let Ok(quorum) = Quorum::new(all.len(), majority, majority, before.1.sloppy()) {
            return Owners::of_one(&all, quorum);
        }
    });
    Owners::of_two(before, after, fallbacks)
}

/// The owners of a key, then fallbacks in ring order: enough to replace every owner twice. Listing all nodes of a large cluster
/// would cost more than the request.
fn preference(key: &Key, cx: &Context<'_>) -> Vec<NodeId> {
    let owners = cx.ring.owners();
    let mut nodes: Vec<NodeId> = Vec::with_capacity(cx.ring.nodes().len().min(3 * owners));
    let mut usable = 0;
    for &node in cx.ring.preference_of_key(key.as_bytes()) {
        if usable == 3 * owners {
            break;
        }
        planted!(
            OnlyOneFallback,
            if nodes.len() > owners {
                break;
            }
        );
        let is_fallback = || {
            !cx.is_suspended(node) && nodes[..owners].iter().any(|it| may_stand_in(node, *it, cx))
        };
        if nodes.len() >= owners && !is_fallback() {
            continue;
        }
        usable += usize::from(nodes.len() < owners || !cx.is_marked_down(node));
        nodes.push(node);
    }
    nodes
}

/// Whether too many of a key's nodes would reject the next version for a write to succeed.
///
/// Such a write must not start. Only this node would hold the record, and it would hide the writes that the others acknowledge
/// until their clocks catch up.
pub(crate) fn is_too_far_ahead(key: &Key, quorum: Quorum, cx: &Context<'_>) -> bool {
    if cx.clock().is_accepted_by_all(cx.now) {
        return false;
    }
    let refuses = |node: &NodeId| cx.clock().is_refused_by(*node, cx.now);
    let is_up = |node| node == cx.id || cx.peers.is_up(node);
    let mut nodes = preference(key, cx);
    if !quorum.sloppy() {
        nodes.truncate(quorum.n());
    }
    let accept = |node: &&NodeId| is_up(**node) && !refuses(node);
    nodes.iter().any(refuses)
        && cx.ring.count_domains(nodes.iter().filter(accept).copied()) < quorum.w()
}

/// The quorum of a round.
pub(crate) fn majorities(cx: &Context<'_>) -> Quorum {
    let n = cx.ring.owners();
    let majority = Quorum::majority(cx.ring.owners());
    Quorum::new(n, majority, majority, false).expect("a majority is a quorum")
}

pub(crate) fn exceeds_majority(quorum: Quorum) -> bool {
    quorum.w() > Quorum::majority(quorum.n())
}

/// Whether a majority of a key's owners is not marked down.
pub(crate) fn sees_majority(key: &Key, cx: &Context<'_>) -> bool {
    let owners = cx.ring.owners_of(quorate_ring::token(key.as_bytes()));
    owners.filter(|owner| !cx.is_marked_down(**owner)).count() >= Quorum::majority(cx.ring.owners())
}
