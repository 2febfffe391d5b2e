//! Warnings about layout changes that are allowed but probably not what the operator wants.

use std::collections::{BTreeMap, BTreeSet};

use quorate_http::NodeChanges;
use quorate_layout::{Epoch, GroupingError, Layout, Placement};
use quorate_membership::PeerState;
use quorate_record::NodeId;

use super::layouts::{USUAL_COPIES, listed};

/// Returns the warnings for a change from `epoch` to `after`. `peers` has the state of every member
/// except this node.
pub(super) fn of_change(
    epoch: &Epoch,
    after: &Layout,
    lost: &[NodeId],
    peers: &BTreeMap<NodeId, PeerState>,
) -> Vec<String> {
    let is_running = |node: &&NodeId| match peers.get(*node) {
        Some(state) => *state != PeerState::Down,
        None => epoch.is_member(**node),
    };
    let running = lost.iter().filter(is_running).map(|node| {
        format!(
            "{node} is running, but --lost discards its data, including writes that no other node has; use \
             --remove {node} to move its data instead"
        )
    });
    let down = peers.iter().filter(|(node, state)| {
        **state != PeerState::Up && !lost.contains(node) && epoch.suspended().all(|it| it != **node)
    });
    let down: Vec<NodeId> = down.map(|(node, _)| *node).collect();
    let involved = if down.is_empty() { BTreeSet::new() } else { involved(epoch, after, lost) };
    let down = down.into_iter().filter_map(|node| if after.has(node) {
involved
            .contains(&node)
            .then(|| format!("{node} is down, and the change cannot finish until it is back"))
} else {
Some(format!(
            "{node} is down, and cannot be removed until it is back; start it, or use --lost {node} if its \
             data is permanently lost"
        ))
});
    running
        .chain(down)
        .chain(missing_zones(after))
        .chain(few_zones_in_groups(after))
        .chain(few_copies(&epoch.before, after))
        .collect()
}

/// The nodes that send or receive data in the change.
fn involved(epoch: &Epoch, after: &Layout, lost: &[NodeId]) -> BTreeSet<NodeId> {
    let lost = lost.iter().copied().collect();
    let changing = epoch.followed_by(epoch.before.clone(), Some(after.clone()), lost);
    let placement = Placement::new(&changing);
    let receivers = placement.receivers();
    let sources = receivers.iter().flat_map(|node| placement.sources_of(*node));
    sources.chain(receivers.iter().copied()).collect()
}

/// Warns if the cluster grows, but the operator has chosen too few copies to survive the loss of a node.
fn few_copies(before: &Layout, after: &Layout) -> Option<String> {
    let nodes = after.nodes().len();
    let wanted = after.nodes().len().min(USUAL_COPIES);
    let consequence = match after.n() {
        1 => "only one copy, which is lost with its node",
        _ => "only two copies, and atomic requests need both",
    };
    (nodes > before.nodes().len() && after.n() < wanted).then(|| {
        format!("each key will have {consequence}. For more copies, use --n {wanted}, now or in a later change")
    })
}

/// Warns if replica groups that an operator has chosen make the layout less tolerant of zone failures.
fn few_zones_in_groups(layout: &Layout) -> Option<String> {
    let groups = layout.groups_with_few_zones();
    (!groups.is_empty()).then(|| {
        format!("too many replicas of a key can be in one zone in group {}", groups.join(" and "))
    })
}

/// The lasting warning about the zones of a layout with replica groups.
pub(super) fn of_group_zones(layout: &Layout) -> Option<String> {
    if let Some(cause) = few_zones_in_groups(layout) {
        return Some(format!(
            "The zones are uneven: {cause}. Run `quorate layout change --groups`."
        ));
    }
    let cause = missing_zones(layout).filter(|_| layout.has_groups())?;
    Some(format!(
        "{cause} to `quorate layout change`. Otherwise the loss of one host can leave a gap in the archive."
    ))
}

/// Warns if a change ends the replica groups although the operator has not requested that.
pub(super) fn lost_groups(
    before: &Layout,
    after: &Layout,
    changes: &NodeChanges,
) -> Option<String> {
    (before.has_groups() && !after.has_groups() && changes.has_groups.is_none()).then(|| {
        format!("the new layout has no groups, so most data moves; {}", GroupingError::UnevenZones)
    })
}

/// Warns if only some nodes of `layout` have a zone.
fn missing_zones(layout: &Layout) -> Option<String> {
    let without = layout.nodes().iter().filter(|node| node.place.zone.is_none());
    let without: Vec<NodeId> = without.map(|node| node.place.id).collect();
    let first = *without.first().filter(|_| without.len() < layout.nodes().len())?;
    Some(format!(
        "{} {} no zone, although other nodes have one. A node without a zone counts as a zone of its own, so \
         several copies of a key may end up in one location; add --zone {first}=ZONE",
        listed(without.iter().copied()),
        if without.len() == 1 { "has" } else { "have" },
    ))
}

#[cfg(test)]
mod tests {
    use quorate_layout::LayoutNode;
    use quorate_ring::RingNode;

    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    /// Builds a layout from `id` and `id=zone` words.
    fn layout(nodes: &str) -> Layout {
        let nodes = nodes.split(' ').map(|node| match node.split_once('=') {
            Some((name, zone)) => RingNode::new(id(name)).with_zone(zone),
            None => RingNode::new(id(node)),
        });
        Layout::new(nodes.map(LayoutNode::new).collect(), 16, 3, 2, 2).unwrap()
    }

    /// The first clause of each warning that n1 gives for a change of n1 to n4.
    fn warnings(after: &str, lost: &[&str], down: &[&str]) -> Vec<String> {
        let state = |name| if down.contains(&name) { PeerState::Down } else { PeerState::Up };
        let peers = ["n2", "n3", "n4"].map(|name| (id(name), state(name))).into();
        let lost: Vec<_> = lost.iter().map(|name| id(name)).collect();
        let epoch = Epoch::founding(layout("n1 n2 n3 n4"));
        let warnings = of_change(&epoch, &layout(after), &lost, &peers);
        warnings.iter().map(|text| text.split(',').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn a_node_must_be_up_to_be_removed_and_down_to_be_lost() {
        assert!(warnings("n1 n2 n3", &[], &[]).is_empty());
        assert!(warnings("n1 n2 n3", &["n4"], &["n4"]).is_empty());
        assert_eq!(warnings("n1 n2 n3", &[], &["n4"]), ["n4 is down"]);
        assert_eq!(warnings("n1 n2 n3", &["n4"], &[]), ["n4 is running"]);
        assert_eq!(warnings("n2 n3 n4", &["n1"], &[]), ["n1 is running"]);
    }

    #[test]
    fn a_remaining_node_that_is_down_matters_only_if_it_sends_or_receives_data() {
        assert_eq!(warnings("n1 n2 n3 n4 n5", &[], &["n2"]), ["n2 is down"]);
        assert!(warnings("n1 n2 n3 n4", &[], &["n2"]).is_empty());
    }

    #[test]
    fn a_cluster_that_grows_should_have_three_copies() {
        let sized = |nodes, n| {
            Layout::new(layout("n1 n2 n3 n4").nodes()[..nodes].to_vec(), 16, n, n, n).unwrap()
        };
        let warning = |before, after| few_copies(&before, &after).unwrap_or_default();
        assert!(warning(sized(1, 1), sized(2, 1)).contains("--n 2"));
        assert!(warning(sized(1, 1), sized(4, 1)).contains("--n 3"));
        assert!(warning(sized(2, 2), sized(3, 2)).contains("--n 3"));
        assert_eq!(warning(sized(1, 1), sized(4, 3)), "");
        assert_eq!(warning(sized(4, 1), sized(3, 1)), "");
    }

    #[test]
    fn groups_should_span_the_zones_and_end_only_on_request() {
        let plain = layout("x1=a x2=a x3=b y1=b y2=c y3=d");
        let ring = plain.ring().with_groups(|id| Some(id.as_str()[..1].into())).unwrap();
        let grouped = Layout::of_ring(&ring, 2, 2).unwrap();
        assert!(few_zones_in_groups(&grouped).unwrap().ends_with("in group x"));
        let warns = |has_groups| {
            let changes = NodeChanges { has_groups, ..NodeChanges::default() };
            lost_groups(&grouped, &plain, &changes).is_some()
        };
        assert!(warns(None) && !warns(Some(false)));
    }

    #[test]
    fn with_groups_the_warning_about_a_missing_zone_lasts() {
        let warning = |nodes| {
            let ring = layout(nodes).ring().with_groups(|id| Some(id.as_str()[..1].into()));
            of_group_zones(&Layout::of_ring(&ring.unwrap(), 2, 2).unwrap())
        };
        assert!(warning("x1=a x2=b x3 y1=a y2=b y3").unwrap().contains("--zone x3=ZONE"));
        assert_eq!(warning("x1=a x2=b x3=c y1=a y2=b y3=c"), None);
    }

    #[test]
    fn all_nodes_should_have_a_zone_or_none() {
        assert_eq!(warnings("n1=a n2=b n3=c n4", &[], &[]), ["n4 has no zone"]);
        assert!(warnings("n1=a n2=b n3=c n4=a", &[], &[]).is_empty());
    }
}
