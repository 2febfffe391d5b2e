//! Formats layouts, and the plans of layout changes.

use std::fmt::Write as _;

use quorate_client::internal::{LayoutEntry, LayoutPlan, LayoutView, Quorum};
use quorate_server::size;

use crate::ok_to_stop::essential_zones;

/// Formats a plan for the operator: the old and new layouts, any risks, and the data that will move.
pub(super) fn describe(present: &LayoutView, plan: &LayoutPlan) -> String {
    let from = shown(&present.nodes, &present.quorum);
    let to = shown(&plan.after_nodes, &plan.quorum);
    let mut text = format!("from: {from}\nto:   {to}\n");
    let Quorum { n, r, w } = plan.quorum;
    if r + w <= n {
        text += "r + w is not greater than n, so a read may miss an acknowledged write\n";
    }
    if plan.share_at_risk > 0.0 {
        let percent = (plan.share_at_risk * 100.0).ceil();
        let _ = writeln!(
            text,
            "{percent} % of the keys may lose acknowledged writes: a write quorum of their owners is lost"
        );
    }
    for part in &plan.moves {
        let percent = part.share_of_copies * 100.0;
        let node = &part.to;
        let _ = write!(text, "{node} receives {percent:.1} % of all copies");
        if let Some(bytes) = part.bytes {
            let from = part.from.iter().map(|from| {
                let bytes = from.bytes.unwrap_or_default();
                format!("{} from {}", size(bytes), from.node)
            });
            let from = from.collect::<Vec<_>>().join(", ");
            let _ = write!(text, ", about {}: {from}", size(bytes));
        }
        text.push('\n');
    }
    if present.nodes.iter().chain(&plan.after_nodes).any(|node| node.group.is_some()) {
        text.extend(peak(plan));
    }
    text + &warnings(plan)
}

/// Formats the highest usage of a receiving node. A change of replica groups can replace all of a node's keys.
fn peak(plan: &LayoutPlan) -> Option<String> {
    let fullest = plan.moves.iter().max_by_key(|part| part.peak_bytes)?;
    Some(format!(
        "peak: nodes keep their old data until the change ends, so {} will hold about {}, with {} of memory for its keys\n",
        fullest.to,
        size(fullest.peak_bytes?),
        size(fullest.peak_key_memory_bytes?),
    ))
}

/// Warns if the present layout survives the loss of any one zone, and the planned one does not.
pub(super) fn zone_warning(
    present: &LayoutView,
    plan: &LayoutPlan,
    spread_zones: Option<bool>,
) -> Option<String> {
    let has_zones = present.nodes.iter().any(|node| node.zone.is_some());
    if !has_zones || present.after.is_some() || !essential_zones(present).ok()?.is_empty() {
        return None;
    }
    let planned = LayoutView {
        nodes: plan.after_nodes.clone(),
        quorum: plan.quorum.clone(),
        spread_zones: spread_zones.unwrap_or(present.spread_zones),
        ..present.clone()
    };
    let zones = Vec::from_iter(essential_zones(&planned).ok()?);
    (!zones.is_empty()).then(|| {
        format!(
            "the cluster will no longer survive the loss of zone {}: some keys would have no quorum",
            zones.join(" or ")
        )
    })
}

/// Formats the warnings in a plan, one per line.
pub(super) fn warnings(plan: &LayoutPlan) -> String {
    plan.warnings.iter().map(|warning| format!("warning: {warning}\n")).collect()
}

/// Formats a layout on one line: `n1, n2 (weight 2, zone "b"), n3 with n=3 r=2 w=2`.
pub(super) fn shown(nodes: &[LayoutEntry], sizes: &Quorum) -> String {
    let nodes = nodes.iter().map(|node| {
        let id = &node.id;
        let weight = (node.weight != 1.0).then(|| format!("weight {}", node.weight));
        let zone = node.zone.as_ref().map(|zone| format!("zone {zone:?}"));
        let group = node.group.as_ref().map(|group| format!("group {group:?}"));
        let details: Vec<_> = weight.into_iter().chain(zone).chain(group).collect();
        if details.is_empty() { id.to_owned() } else { format!("{id} ({})", details.join(", ")) }
    });
    let nodes = nodes.collect::<Vec<_>>().join(", ");
    format!("{nodes} with n={} r={} w={}", sizes.n, sizes.r, sizes.w)
}

#[cfg(test)]
mod tests {
    use quorate_client::internal::Vnodes;

    use super::*;

    /// Each letter is the zone of one node.
    fn warning(before: &str, after: &str) -> Option<String> {
        let node = |(number, zone): (usize, char)| LayoutEntry {
            id: format!("n{number}"),
            addr: None,
            zone: Some(zone.into()),
            weight: 1.0,
            group: None,
        };
        let [nodes, after_nodes] = [before, after].map(|it| it.char_indices().map(node).collect());
        let quorum = Quorum { n: 3, r: 2, w: 2 };
        let present = LayoutView {
            nodes,
            quorum: quorum.clone(),
            vnodes: Vnodes::Count(64),
            ..LayoutView::default()
        };
        zone_warning(&present, &LayoutPlan { after_nodes, quorum, ..LayoutPlan::default() }, None)
    }

    #[test]
    fn a_plan_warns_if_it_ends_the_tolerance_of_a_lost_zone() {
        assert!(warning("aabbcc", "aabb").unwrap().contains("zone a or b:"));
        assert!(warning("abc", "aaa").unwrap().contains("zone a:"));
        assert_eq!(warning("aabbcc", "aabbc"), None);
        assert_eq!(warning("aabb", "aab"), None);
    }
}
