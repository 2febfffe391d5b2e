//! Rings with replica groups.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_ring::{GroupError, Ring, RingNode, token};

/// Nodes with ids like `g1-2`, in groups of these sizes.
fn nodes(sizes: &[usize]) -> Vec<RingNode<String>> {
    let members =
        |(group, size): (u32, &usize)| (1..=*size).map(move |it| format!("g{group}-{it}"));
    (1..).zip(sizes).flat_map(members).map(RingNode::new).collect()
}

fn group_by_id(ring: Ring<String>) -> Result<Ring<String>, GroupError> {
    ring.with_groups(|id| Some(id.split_once('-')?.0.to_owned()))
}

fn grouped(sizes: &[usize]) -> Ring<String> {
    group_by_id(Ring::new(nodes(sizes), 64, 3).expect("a valid ring")).expect("valid groups")
}

#[test]
fn placement_is_frozen() {
    let mut nodes = nodes(&[3, 4, 5]);
    nodes[4].weight = 2.5;
    nodes[7..].iter_mut().zip("aaabb".chars()).for_each(|(it, zone)| it.zone = Some(zone.into()));
    let ring = group_by_id(Ring::new(nodes, 64, 3).unwrap()).unwrap();
    let owners = (0..1_024).flat_map(|it| ring.owners_of(it << 54)).map(String::as_str);
    let found = [ring.fingerprint(), token(owners.collect::<String>().as_bytes())];
    assert_eq!(found, [0xe20b_d84d_12de_711c, 0x153e_b4d5_210c_849f]);
}

#[test]
fn each_kind_of_bad_input_has_its_error() {
    let error = |change: fn(&mut RingNode<String>)| {
        let mut nodes = nodes(&[3, 3]);
        change(&mut nodes[0]);
        group_by_id(Ring::new(nodes, 4_096, 3).unwrap()).unwrap_err()
    };
    assert_eq!(error(|it| it.id = "x".into()), GroupError::Missing { id: "x".into() });
    assert_eq!(error(|it| it.id = "-x".into()), GroupError::NameLength { len_bytes: 0 });
    let too_small = GroupError::TooSmall { group: "g1".into(), members: 2, owners: 3 };
    assert_eq!(error(|it| it.id = "g2-4".into()), too_small);
    assert_eq!(error(|it| it.weight = 1e-6), GroupError::NoPartitions { group: "g1".into() });
}

#[test]
fn the_fullest_node_is_close_to_the_mean() {
    for (sizes, limit) in
        [(&[3; 4][..], 1.01), (&[3; 16], 1.01), (&[4, 3, 3, 3], 1.15), (&[5, 3, 3, 3], 1.15)]
    {
        let ring = grouped(sizes);
        let fullest = ring.nodes().iter().map(|it| ring.ownership(&it.id)).fold(0.0, f64::max);
        let ratio = fullest * ring.nodes().len() as f64 / 3.0;
        assert!(ratio <= limit, "{sizes:?}: {ratio}");
    }
}

#[test]
fn the_members_of_a_group_are_first_equally_often() {
    let ring = grouped(&[3; 4]);
    assert!(ring.nodes().iter().all(|it| (85.0..=86.0).contains(&(ring.share(&it.id) * 1_024.0))));
}

#[test]
fn a_new_group_moves_little_more_than_its_share() {
    let before = grouped(&[3; 3]);
    let after = grouped(&[3; 4]);
    let moved = (0..1_024).filter(|it| !after.owns(before.primary(it << 54), it << 54)).count();
    assert!((256..300).contains(&moved), "{moved}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    #[ignore = "slow"]
    fn owners_follow_the_ring_of_one_group_and_fallbacks_that_of_all_nodes(
        owners in 1..7_usize, spares in prop::collection::vec(0..3_usize, 1..4), zones in 1..5_usize, spreads: bool,
    ) {
        let sizes: Vec<usize> = spares.iter().map(|it| owners + it).collect();
        let nodes = nodes(&sizes).into_iter().enumerate().map(|(i, it)| it.with_zone((i % zones).to_string()));
        let ordinary = Ring::new(nodes.collect(), 4, owners).unwrap();
        let ring = group_by_id(ordinary.clone()).unwrap().with_spread_zones(spreads);
        let mut next = Some(0);
        for (tokens, found) in ring.arcs() {
            let (start, end) = tokens.into_inner();
            prop_assert_eq!((next, start << 10), (Some(start), 0));
            next = end.checked_add(1);

            let members = ring.nodes().iter().filter(|it| ring.group_of(&it.id) == ring.group_of(ring.primary(start)));
            let group = Ring::new(members.cloned().collect(), 4, owners).unwrap().with_spread_zones(spreads);
            prop_assert_eq!(found.clone().collect::<BTreeSet<_>>(), group.owners_of(end).collect());
            let fallbacks = ordinary.preference(end).filter(|id| !group.owns(id, end));
            prop_assert!(ring.preference(start).eq(found.chain(fallbacks)));
        }
        prop_assert_eq!(next, None);

        let ordinary = ordinary.with_spread_zones(spreads);
        prop_assert_ne!(ring.fingerprint(), ordinary.fingerprint());
        for (one, other) in [(group_by_id(ordinary.clone()), &ring), (ring.clone().with_groups(|_| None), &ordinary)] {
            let one = one.unwrap();
            prop_assert!(one.fingerprint() == other.fingerprint() && one.moved_to(other).is_empty());
        }
    }
}

/// Puts the nodes into these zones, in order. A dot means no zone.
fn in_zones(sizes: &[usize], zones: &str) -> Ring<String> {
    let mut nodes = nodes(sizes);
    for (node, zone) in nodes.iter_mut().zip(zones.chars()) {
        node.zone = (zone != '.').then(|| zone.into());
    }
    group_by_id(Ring::new(nodes, 8, 3).expect("a valid ring")).expect("valid groups")
}

#[test]
fn a_failure_domain_needs_groups_and_several_nodes_that_share_no_key() {
    let domains = |ring: Ring<String>| -> String {
        ring.nodes().iter().map(|it| ring.domain_of(&it.id).unwrap_or(".")).collect()
    };
    assert_eq!(domains(in_zones(&[3, 4], "abcabca")), "abcabca");
    assert_eq!(domains(in_zones(&[3, 3], "abcaab")), ".b...b");
    assert_eq!(domains(in_zones(&[3, 3], "abcabc").with_groups(|_| None).unwrap()), "......");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn the_owners_of_a_key_are_in_different_failure_domains(zones in "[a-d.]{9}", spreads: bool) {
        let ring = in_zones(&[4, 5], &zones).with_spread_zones(spreads);
        for (_, owners) in ring.arcs() {
            prop_assert_eq!(ring.count_domains(owners.cloned()), 3);
        }
    }
}
