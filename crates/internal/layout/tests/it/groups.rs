//! The planner of replica groups.
//!
//! A node's zone is the first letter of its id, except that `n` means no zone. `|` separates the groups g1, g2 and so on.

use std::collections::{BTreeMap, BTreeSet};

use quorate_layout::{
    Epoch, Grouping, GroupingError, Layout, LayoutNode, Placement, initial_groups,
};
use quorate_record::NodeId;
use quorate_ring::RingNode;

const ON: Grouping = Grouping::On(BTreeMap::new());

fn id(name: &str) -> NodeId {
    NodeId::new(name).expect("a valid id")
}

fn place(name: &str) -> RingNode<NodeId> {
    RingNode { id: id(name), zone: Some(name[..1].to_owned()).filter(|it| it != "n"), weight: 1.0 }
}

fn layout(text: &str, n: usize) -> Layout {
    let nodes = (1..).zip(text.split('|')).flat_map(|(number, members)| {
        let group = text.contains('|').then(|| format!("g{number}"));
        members.split_whitespace().map(move |it| LayoutNode::new(place(it)).in_group(group.clone()))
    });
    Layout::new(nodes.collect(), 8, n, n, n).expect("a valid layout")
}

fn groups(layout: &Layout) -> BTreeMap<&str, Vec<&str>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for node in layout.nodes() {
        groups.entry(node.group.as_deref().unwrap_or("")).or_default().push(node.place.id.as_str());
    }
    groups
}

/// Checks the plan that leads from `before` to the nodes of `expected`.
#[track_caller]
fn assert_plan(before: &str, grouping: &Grouping, expected: &str) {
    let after = layout(&expected.replace('|', " "), 3).regrouped(&layout(before, 3), grouping);
    assert_eq!(groups(&after.expect("a plan")), groups(&layout(expected, 3)));
}

#[track_caller]
fn assert_change(before: &str, expected: &str) {
    assert_plan(before, &Grouping::Keep, expected);
}

fn chosen(pairs: &[(&str, &str)]) -> Grouping {
    Grouping::On(pairs.iter().map(|&(node, group)| (id(node), group.to_owned())).collect())
}

/// The ids of zones a, b and so on with these numbers of nodes.
fn zones(sizes: &[usize]) -> String {
    let nodes = |(zone, size): (char, &usize)| (1..=*size).map(move |it| format!("{zone}{it} "));
    ('a'..).zip(sizes).flat_map(nodes).collect()
}

#[test]
fn a_new_cluster_on_three_hosts_groups_the_nodes_with_the_same_number() {
    let of =
        |sizes| initial_groups(&zones(sizes).split_whitespace().map(place).collect::<Vec<_>>(), 3);
    let groups = of(&[12; 3]);
    assert!(groups.len() == 36 && groups.iter().all(|(id, group)| id.as_str()[1..] == group[1..]));
    assert!(of(&[2, 2, 1]).is_empty() && of(&[4, 4, 1]).is_empty());
}

#[test]
fn groups_are_adopted_and_dropped_only_on_request() {
    let ring = "n1 n2 n3 n4 n5 n6";
    let grouped = "n1 n2 n3 | n4 n5 n6";
    assert_change("n1 n2 n3", ring);
    assert_plan(ring, &ON, grouped);
    assert_plan(grouped, &Grouping::Off, ring);
    assert!(!layout(ring, 3).places_like(&layout(grouped, 3)));
    assert_eq!(Layout::of_ring(&layout(grouped, 3).ring(), 3, 3), Ok(layout(grouped, 3)));
}

#[test]
fn a_new_node_takes_the_place_of_one_that_leaves_and_no_other_data_moves() {
    let before = "a1 b1 c1 | a2 b2 c2";
    let after = "a1 b3 c1 | a3 b2 c2";
    assert_change(before, after);
    assert_change(before, "a1 b1 c1 | a2 b2 d1");
    let mut epoch = Epoch::founding(layout(before, 3));
    epoch.after = Some(layout(after, 3));
    assert_eq!(Placement::new(&epoch).receivers(), [id("a3"), id("b3")].into());
}

#[test]
fn new_nodes_form_a_group_if_they_are_from_enough_zones_and_otherwise_join_one() {
    let before = "a1 b1 c1 | a2 b2 c2";
    assert_change(before, "a1 b1 c1 | a2 b2 c2 | a3 b3 c3");
    assert_change(before, "a1 b1 c1 d1 d3 | a2 b2 c2 d2");
    assert_change("n1 n2 n3 | n4 n5 n6 n7", "n1 n2 n3 | n4 n5 n6 n7 n8");
}

#[test]
fn a_group_of_twice_n_members_splits_and_one_half_keeps_the_name() {
    assert_change("a1 b1 c1 a3 b3 | a2 b2 c2", "a1 b1 c1 | a2 b2 c2 | a3 b3 c3");
}

#[test]
fn a_group_below_n_takes_a_spare_member_or_is_dissolved() {
    assert_change("a1 b1 c1 | a2 b2 c2 c3", "a1 b1 c2 | a2 b2 c3");
    assert_change("a1 b1 c1 | a2 b2 c2", "| a1 b1 a2 b2 c2");
    assert_change("n1 n2 n3 | n4 n5 n6 | n7 n8 n9", "| n1 n4 n5 | n7 n8 n9");
}

#[test]
fn zones_that_allow_no_groups_keep_the_ring() {
    let uneven = "a1 a2 a3 b1 b2 c1";
    assert_change("a1 b1 c1 | a2 a3 b2 c2", uneven);
    let uneven = layout(uneven, 3);
    assert_eq!(uneven.regrouped(&uneven, &ON), Err(GroupingError::UnevenZones));
}

#[test]
fn another_n_forms_new_groups_with_equal_parts_of_each_region() {
    let before = layout(&zones(&[6; 3]), 3);
    let before = before.regrouped(&before, &ON).unwrap();
    let after =
        layout(&zones(&[6; 3]), 9).with_spread_zones(true).regrouped(&before, &Grouping::Keep);
    let expected = layout("a1 a3 a5 b1 b3 b5 c1 c3 c5 | a2 a4 a6 b2 b4 b6 c2 c4 c6", 9);
    assert_eq!(after, Ok(expected.with_spread_zones(true)));
}

#[test]
fn chosen_groups_override_the_plan() {
    let before = "a1 b1 c1 | a2 b2 c2";
    let weak = "a1 a2 c1 | b1 b2 c2";
    assert_plan(before, &chosen(&[("a1", "g2")]), "a2 b1 c1 | a1 b2 c2");
    assert_plan(before, &chosen(&[("a2", "g1"), ("b1", "g2")]), weak);
    assert_change(weak, weak);

    let weak = layout(weak, 3);
    assert_eq!(weak.groups_with_few_zones(), ["g1", "g2"]);
    assert!(weak.regrouped(&weak, &ON).unwrap().groups_with_few_zones().is_empty());
    let error = |pairs| weak.regrouped(&weak, &chosen(pairs)).unwrap_err().to_string();
    assert_eq!(error(&[("d1", "g1")]), "d1 is not in the new layout");
    assert!(error(&[("a1", "x"), ("a2", "y"), ("b1", "z")]).contains("needs 3 members"));
}

#[test]
#[ignore = "slow"]
fn every_change_between_small_clusters_keeps_sizes_and_zones() {
    let shapes = (0..200).map(|it| [it % 5, it / 5 % 5, it / 25 % 4, it / 100 * 2]);
    let layouts: Vec<Layout> = shapes
        .filter(|it| it.iter().sum::<usize>() >= 3)
        .map(|it| layout(&zones(&it), 3))
        .collect();
    let zones = |ids: &[&str]| ids.iter().map(|id| &id[..1]).collect::<BTreeSet<_>>().len().min(3);
    for before in layouts.iter().filter_map(|it| it.regrouped(it, &ON).ok()) {
        for plain in &layouts {
            let after = plain.regrouped(&before, &Grouping::Keep).unwrap();
            assert_eq!(after.has_groups(), plain.regrouped(plain, &ON).is_ok());
            for members in groups(&after).values().filter(|_| after.has_groups()) {
                let is_valid =
                    (3..6).contains(&members.len()) && zones(members) == zones(&groups(plain)[""]);
                assert!(is_valid, "{:?} to {:?}", groups(&before), groups(&after));
            }
        }
    }
}

#[test]
fn a_change_of_failure_domains_waits_for_the_hints_of_all_nodes() {
    let receivers = |before: &str, after: &str| {
        let epoch = Epoch::founding(layout(before, 3));
        let next = epoch.followed_by(epoch.before.clone(), Some(layout(after, 3)), BTreeSet::new());
        Placement::new(&next).receivers().len()
    };
    assert_eq!(receivers("a1 b1 c1 | a2 b2 c2", "a1 b1 c1 | a2 b2 c3"), 1);
    assert_eq!(receivers("a1 b1 c1 | a2 b2 d1", "a1 b1 c1 | a2 b2 c2"), 6);
}
